"""Finds the node on this machine for the commands that work on its files, and talks to it while it runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from pico.base.state_files import replacing
from pico.cli.admin_client import AdminURL, find_admin_port, route
from pico.cli.command import Command
from pico.cli.fleet.client import call
from pico.cli.options import SettingsCommand, options_of, settings_in
from pico.config.addresses import parse_address
from pico.config.exposure import with_addresses
from pico.config.keys import FILE_LEAVES, keys_of
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.maintenance.local_node import CONFIG_FILE, SYSTEM_DIRECTORY, NodeSetup, absolute_flags, explaining_errors
from pico.node.fleet.model import KeysInUse
from pico.runtime.terminal import printable

if TYPE_CHECKING:
    from pico.installer.units import InstalledService

#: The settings that a container or a unit sets for every node, and that say nothing about this one.
_OF_SUPERVISOR = ("PICO_WORKERS", "PICO_PROTECTED_MODE")


class LocalCommand(SettingsCommand, Command):
    """A command that receives the node on this machine as the parameter ``node``."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        leaves = [leaf for leaf in keys_of(ServerConfig).leaves if leaf.dotted in ("domain", "state_dir")]
        self.params += options_of((*FILE_LEAVES, *leaves), section="The node, unless it is this machine's service")

    def invoke(self, ctx: click.Context) -> object:
        with explaining_errors():
            ctx.params["node"] = find_node(settings_in(ctx.params))
            return super().invoke(ctx)


def find_node(flags: Mapping[str, str]) -> NodeSetup:
    """Load the settings that flags or variables name, or else those of the installed service, or else the system's
    configuration file.
    """
    if not flags and FILE_LEAVES[0].variable not in os.environ:
        if (service := find_service()) is not None:
            return load_node(flags_of(service), environment_of(service))
        path = os.path.join(SYSTEM_DIRECTORY, CONFIG_FILE)
        if os.path.exists(path):
            flags = {FILE_LEAVES[0].dotted: path}
    return load_node(absolute_flags(flags, os.getcwd()), os.environ)


def find_service() -> InstalledService | None:
    """Return the node from ``pico service install server``; that of the user comes before that of the system."""
    from pico.installer.install import read_service
    from pico.installer.systemd import Manager
    from pico.installer.units import UNIT_NAMES

    services = (read_service(UNIT_NAMES["server"], Manager(is_system)) for is_system in (False, True))
    return next(filter(None, services), None)


def load_node(flags: Mapping[str, str], environment: Mapping[str, str]) -> NodeSetup:
    from pico.runtime.sources import gather

    sources = gather(flags, environment)
    variables = keys_of(ServerConfig).by_variable
    names = [name for name in environment if name in variables and name not in _OF_SUPERVISOR]
    overrides = absolute_flags({variables[name].dotted: environment[name] for name in names}, os.getcwd())
    overrides |= sources.flags
    return NodeSetup(sources.path, sources.text or "", sources.load(ServerConfig), overrides, sources.expand_env)


def flags_of(service: InstalledService) -> dict[str, str]:
    """Return the settings in the command of an installed node."""
    from pico.cli.tools.service_command import examine

    command = examine(service.arguments, click.get_current_context().find_root(), {})
    return absolute_flags(command.flags, service.directory)


def environment_of(service: InstalledService) -> dict[str, str]:
    """Return the variables with which systemd starts an installed node."""
    from pico.installer.install import SYSTEM_STATE
    from pico.installer.systemd import find_account

    account = find_account(service.user)
    environment = {"HOME": account.home if account is not None else "", **service.environment}
    if service.system_state:
        environment["STATE_DIRECTORY"] = str(SYSTEM_STATE)
    return environment


class RunningNode:
    """The process of a local node, as its admin port shows it.

    :ivar url: the admin port.
    """

    def __init__(self, node: NodeSetup) -> None:
        admin = with_addresses(node.config).admin
        address = parse_address(admin.bind_addr)
        self._address = (address.local_host, address.port)
        self.url = find_admin_port({"server.url": str(AdminURL(admin.tls.enabled, *self._address, ""))})

    @property
    def is_running(self) -> bool:
        import socket

        try:
            socket.create_connection(self._address, timeout=10).close()
        except ConnectionRefusedError:
            return False
        return True

    def keys(self) -> KeysInUse:
        return call(self.url, "GET", route("fleet", "keys"), KeysInUse)

    def reload(self) -> str:
        """Make the node read its files again, and return its answer.

        :raises PicoError: the node has refused them, or cannot be asked.
        """
        from pico.runtime.reload_socket import ask

        outcome = next(filter(None, map(ask, self.keys().processes)), None)
        if outcome is None:
            raise PicoError("cannot reload the node; reload it yourself, and repeat this command")
        if not outcome.applied:
            raise PicoError(f"{printable(outcome.text)}; correct that, and repeat this command")
        return outcome.text


@contextmanager
def secret_output(name: str) -> Iterator[IO[bytes]]:
    """Open a file that only its owner can read, and that appears only once it is complete; or standard output."""
    if name == "-":
        if sys.stdout.isatty():
            raise click.UsageError("the archive contains secrets and is not text; name a file, or add a pipe")
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    elif os.path.exists(name) and not os.path.isfile(name):
        with open(name, "wb") as pipe:
            yield pipe
    else:
        with replacing(Path(name)) as file:
            yield file
