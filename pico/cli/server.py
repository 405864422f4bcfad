"""The command ``pico server``, which runs a node."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from pico.cli.command import UsageError
from pico.cli.options import TreeCommand, settings_in, warn
from pico.config.addresses import UPSTREAM_PORT, Address, is_local, parse_address
from pico.config.exposure import with_addresses
from pico.config.server import ServerConfig, why_alone
from pico.node.parent.messages import FAILURE, FORMER_PROTECTION, Briefing

assert sys.platform != "win32"  # see pico.cli.main

if TYPE_CHECKING:
    from pico.base.log.start import Log


class _ServerCommand(TreeCommand):
    """``pico server``, which suggests ``pico status`` to users who try the equivalent of ``piko server status``."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args[:1] == ["status"]:
            words = takewhile(lambda arg: not arg.startswith("-"), args)
            raise UsageError(f"No such command 'status'. Did you mean 'pico {' '.join(words)}'?", ctx)
        return super().parse_args(ctx, args)


@click.command("server", cls=_ServerCommand, tree=ServerConfig)
def server(**values: object) -> None:
    """Run a node: accept tunnels from agents, and forward requests from clients to them.

    \b
    Examples:
      pico server
      pico server --domain example.com
    """
    flags = settings_in(values)
    briefing = Briefing.take(os.environ)
    try:
        config = _load(flags)
        if briefing is None and config.workers and sys.platform == "linux" and not why_alone(config):
            from pico.node.parent.run import become_parent

            become_parent()
        status = _serve(config, flags, briefing)
    except Exception as error:
        if briefing is not None:
            briefing.tell({FAILURE: str(error) or type(error).__name__})
        raise
    sys.exit(status)


def _load(flags: Mapping[str, str]) -> ServerConfig:
    """Load the node's configuration, and print its warnings.

    :raises ConfigError: the configuration is invalid; or this process replaces an earlier process of the node, and the
        file has become empty, so that the earlier process's access rules or token checks would be lost.
    """
    from pico.cli.sources import gather

    sources = gather(flags)
    loaded = sources.load(ServerConfig)
    if former := os.environ.pop(FORMER_PROTECTION, ""):
        from pico.cli.node_reload import check_not_emptied

        check_not_emptied(sources, loaded.config, set(former.split()))
    warn(loaded.warnings)
    return loaded.config


def _serve(config: ServerConfig, flags: Mapping[str, str], briefing: Briefing | None) -> int:
    """Run the node until it has stopped.

    :param briefing: the information from the parent process; ``None`` if the node runs without a parent.
    """
    from pico.cli.run import Supervisor, announce_stop, install, open_log, run_service

    reactor, tcp, clock = install()
    from twisted.logger import Logger

    from pico.base.metrics import Metrics
    from pico.cli.node_reload import accept_reloads, fit_to_file_limit, make_reload
    from pico.net.process import watch_log
    from pico.node.server.node import PORTS, make_server
    from pico.node.server.preload import import_all

    with closing(open_log(config.log, clock)) as log:
        supervisor = Supervisor(clock)
        child = None
        if briefing is not None and sys.platform == "linux":
            from pico.cli.child import Child, check

            check(config)
            child = Child(briefing, supervisor.kept_sockets(), reactor)
        elif config.workers:
            Logger(namespace="main").info("workers has no effect: {reason}", reason=why_alone(config))
        config = fit_to_file_limit(config)
        watch_log(metrics := Metrics(), log)
        node = make_server(
            config, tcp, clock=clock, metrics=metrics, inherited=supervisor.sockets(PORTS), briefing=briefing
        )
        import_all()
        if child is not None:
            child.watch(node)
        service = supervisor.watch(node, lambda: node.status, node.when_ready)
        hints = [next_step(node.reloader.config, node.agent_command), dashboard_hint(config)]
        if any(hints) and not (briefing is not None and briefing.join):
            node.when_ready().addCallback(lambda _: _show("\n".join(filter(None, hints)), log))
        if child is None:
            accept, on_stop = partial(accept_reloads, make_reload(flags, node.reloader, log), reactor), announce_stop
        else:
            accept, on_stop = partial(child.accept_signals, flags, log), child.stop
        return run_service(service, reactor, log, node.when_failed(), accept, on_stop)


def next_step(config: ServerConfig, path: str) -> str:
    """Return instructions for connecting an agent, or an empty string if no ready-made command would work.

    :param path: the file that holds an agent command with a newly generated token; empty if there is none.
    """
    if path:
        return f"Connect an agent, on any machine:\n\n  {Path(path).read_text(encoding='ascii')}{_ssh_hint(config)}"
    upstream = config.upstream
    if upstream.auth.required or upstream.tls.enabled or config.domain:
        return ""
    address = parse_address(with_addresses(config).upstream.bind_addr)
    if not address.port or (address.host and not is_local(address.host)):
        return ""
    url = f" --connect.url http://localhost:{address.port}" if address.port != UPSTREAM_PORT else ""
    return f"Next, on this machine, expose a service that listens on port 3000:\n\n  pico agent http 3000{url}\n"


def _ssh_hint(config: ServerConfig) -> str:
    """Return instructions for using ``ssh -R`` instead of an agent, or an empty string if the node does not accept
    SSH.
    """
    if not config.ssh.active:
        return ""
    port = parse_address(config.ssh.bind_addr or config.proxy.bind_addr).port
    command = f"ssh -p {port} -R myapp:80:localhost:3000 {config.domain}"
    return f"\nOr use ssh, which asks for the token above:\n\n  {command}\n"


def dashboard_hint(config: ServerConfig) -> str:
    """Return a line with the dashboard's URL, or an empty string if the admin port is configured as port 0."""
    address = parse_address(with_addresses(config).admin.bind_addr)
    if not address.port:
        return ""
    anywhere = address.host in ("", "0.0.0.0", "::") or is_local(address.host)
    shown = Address("localhost" if anywhere else address.host, address.port)
    return f"Dashboard: {'https' if config.admin.tls.enabled else 'http'}://{shown}\n"


def _show(text: str, log: Log) -> None:
    """Print start-up hints only on a terminal, because they may contain a token and other people may read the logs."""
    log.flush()
    terminal = next((stream for stream in (sys.stdout, sys.stderr) if stream.isatty()), None)
    if terminal is not None:
        click.echo(f"\n{text}", terminal)
