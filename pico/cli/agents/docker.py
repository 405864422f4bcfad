"""The command ``pico agent docker``, which exposes containers by their labels."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, cast

import click
from msgspec.structs import replace

from pico.cli.agents.output import output_flags, output_options
from pico.cli.options import TreeCommand, load_config, settings_in
from pico.config.agent import AgentConfig
from pico.config.docker import DEFAULT_HOST, parse_engine
from pico.errors import ConfigError
from pico.runtime.agent import run_agent

if TYPE_CHECKING:
    from twisted.application.service import Service
    from twisted.internet.interfaces import IReactorTCP, IStreamClientEndpoint

    from pico.agent.endpoints.endpoint_set import UseListeners


@click.command("docker", cls=TreeCommand, tree=AgentConfig)
@output_flags
def docker(**values: object) -> None:
    """Expose the containers that have the label pico.endpoint.

    The agent follows the containers of Docker or Podman as they start, stop and turn unhealthy. The label pico.port
    chooses the port, and pico.allow, pico.login and pico.password set access rules.

    \b
    Examples:
      pico agent docker
      pico agent docker --docker.host unix:///run/podman/podman.sock
    """
    loaded = load_config(AgentConfig, {**(click.get_current_context().obj or {}), **settings_in(values)})
    settings = loaded.config.docker
    host = settings.host or os.environ.get("DOCKER_HOST") or DEFAULT_HOST
    try:
        address = parse_engine(host)
    except ValueError as error:
        raise ConfigError(f"{'docker.host' if settings.host else 'DOCKER_HOST'}: {error}") from None
    if isinstance(address, str) and sys.platform == "win32":
        raise ConfigError("docker.host: Windows has no Unix sockets; write tcp://HOST:PORT")
    if settings.password_dir and not os.path.isdir(settings.password_dir):
        raise ConfigError(f"docker.password_dir: {settings.password_dir} is not a folder; create it, or correct it")
    config = replace(loaded.config, docker=replace(settings, host=host))

    def watch(use: UseListeners, reactor: IReactorTCP) -> Service:
        from twisted.internet.endpoints import UNIXClientEndpoint
        from twisted.internet.interfaces import IReactorTime

        from pico.agent.docker.engine import TIMEOUT, Engine
        from pico.agent.docker.machine import AgentMachine, CheckedImages
        from pico.agent.docker.watcher import ContainerWatcher
        from pico.dialing.settings import state_directory
        from pico.net.connecting import make_client_endpoint

        if isinstance(address, str):
            endpoint = cast("IStreamClientEndpoint", UNIXClientEndpoint(reactor, address))
        else:
            endpoint = make_client_endpoint(reactor, address.host, address.port, TIMEOUT)
        engine = Engine(endpoint, reactor, AgentMachine.find(), CheckedImages(state_directory(), host))
        return ContainerWatcher(config, engine, use, IReactorTime(reactor))

    run_agent(config, loaded.files, output_options(), source=watch)
