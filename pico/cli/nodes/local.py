"""Finds the node on this machine for the commands that work on its files, and talks to it while it runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import attrs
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
from pico.config.text import decode_config
from pico.errors import PicoError
from pico.installer.drop_ins import with_drop_ins
from pico.installer.systemd import Manager, find_account
from pico.installer.units import UNIT_NAMES, InstalledService
from pico.maintenance.database_url import DatabaseChoice, check_url
from pico.maintenance.local_node import CONFIG_FILE, SYSTEM_DIRECTORY, NodeSetup, absolute_flags, explaining_errors
from pico.node.fleet.model import DatabaseStatus, KeysInUse
from pico.runtime.terminal import has_keyboard, printable

#: The settings that a container or a unit sets for every node, and that say nothing about this one.
_OF_SUPERVISOR = ("PICO_WORKERS", "PICO_PROTECTED_MODE")


#: Seconds to wait while the node tries all hosts of a database.
_DATABASE_TIMEOUT = 60

#: The unit in ``etc/systemd``, which the Debian package installs.
_PACKAGED_UNIT = "pico.service"


class LocalCommand(SettingsCommand, Command):
    """A command that receives the node on this machine as the parameter ``node``."""

    def __init__(
        self, *args: Any, check_usage: Callable[[Mapping[str, Any]], object] = lambda params: None, **kwargs: Any
    ) -> None:
        """:param check_usage: raises an error about the command's own flags, which comes before any about the node."""
        super().__init__(*args, **kwargs)
        self._check_usage = check_usage
        leaves = [leaf for leaf in keys_of(ServerConfig).leaves if leaf.dotted in ("domain", "state_dir")]
        self.params += options_of((*FILE_LEAVES, *leaves), section="The node, unless it is this machine's service")

    def invoke(self, ctx: click.Context) -> object:
        self._check_usage(ctx.params)
        with explaining_errors():
            ctx.obj = absolute_flags(settings_in(ctx.params), os.getcwd())
            ctx.params["node"] = node = _confirmed(find_node(ctx.obj))
            # The command has to reach the database in the same way as the node.
            os.environ.update({name: value for name, value in node.environment.items() if name.startswith("PG")})
            return super().invoke(ctx)


def find_node(flags: Mapping[str, str]) -> NodeSetup:
    """Load the settings of this machine's service, unless flags or variables describe another node."""
    named = dict(flags)
    if path := os.environ.get(FILE_LEAVES[0].variable):
        named.setdefault(FILE_LEAVES[0].dotted, path)
    if named and not keys_of(ServerConfig).by_variable.keys().isdisjoint(os.environ):
        return load_node(flags, os.environ)
    try:
        installed = _installed_node()
    except (PicoError, OSError, click.ClickException):
        if not named:
            raise
        installed = None
    if installed is not None and all(_agrees(installed, *each) for each in named.items()):
        return installed
    return load_node(flags, os.environ)


def _agrees(node: NodeSetup, dotted: str, value: str) -> bool:
    if dotted == "domain":
        return node.config.domain == value.lower()
    if dotted == FILE_LEAVES[1].dotted:
        return node.has_variables
    own = node.config.state_dir if dotted == "state_dir" else node.path
    return bool(own) and os.path.realpath(own) == os.path.realpath(value)


def find_service() -> InstalledService | None:
    """Return the node from ``pico service install server`` with its drop-ins. The user's comes before the system's."""
    from pico.installer.install import read_service

    for manager in (Manager(is_system=False), Manager(is_system=True)):
        if (service := read_service(UNIT_NAMES["server"], manager)) is not None:
            return with_drop_ins(service, UNIT_NAMES["server"], manager)
    return None


def _installed_node() -> NodeSetup | None:
    """Load the settings of the installed service, or else those of the system's configuration file."""
    from pico.installer.install import INHERITED, NETWORK

    service = find_service()
    if service is not None:
        environment = environment_of(service)
    else:
        path = os.path.join(SYSTEM_DIRECTORY, CONFIG_FILE)
        if not os.path.exists(path):
            return None
        packaged = InstalledService("pico", ["server", FILE_LEAVES[0].flag, path], {})
        service = with_drop_ins(packaged, _PACKAGED_UNIT, Manager(is_system=True))
        environment = {**os.environ, **service.environment}
    node = load_node(flags_of(service), environment)
    # A backup has the values of the variables that are settings, or that the file refers to.
    foreign = [name for name in service.environment if not name.startswith("PICO_") and name not in node.text]
    variables = [f"the service's variable {name}" for name in foreign if name in NETWORK or name not in INHERITED]
    return attrs.evolve(
        node, is_service=True, of_supervisor=[*variables, *(f"the drop-in {path}" for path in service.drop_ins)]
    )


def _confirmed(node: NodeSetup) -> NodeSetup:
    from pico.maintenance.state_check import confirm_state

    running = KeysInUse([], [])
    with suppress(PicoError):
        running = RunningNode(node).keys()
    return confirm_state(node, running)


def load_node(flags: Mapping[str, str], environment: Mapping[str, str]) -> NodeSetup:
    from pico.runtime.sources import gather

    sources = gather(flags, environment)
    variables = keys_of(ServerConfig).by_variable
    names = [name for name in environment if name in variables and name not in _OF_SUPERVISOR]
    overrides = absolute_flags({variables[name].dotted: environment[name] for name in names}, os.getcwd())
    overrides |= sources.flags
    loaded = sources.load(ServerConfig)
    return NodeSetup(sources.path, sources.text or "", loaded, overrides, sources.expand_env, environment)


def flags_of(service: InstalledService) -> dict[str, str]:
    """Return the settings in the command of an installed node."""
    from pico.cli.tools.service_command import examine

    command = examine(service.arguments, click.get_current_context().find_root(), {})
    return absolute_flags(command.flags, service.directory)


def environment_of(service: InstalledService) -> dict[str, str]:
    """Return the variables with which systemd starts an installed node."""
    from pico.installer.install import SYSTEM_STATE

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

    def check_database(self) -> bool:
        """Let the node try a database, as in :mod:`pico.node.server.database_check`. Return whether it could be asked.

        :raises PicoError: the node cannot use the database.
        """
        if not (self.is_running and self.keys().state_dir):
            return False
        found = call(self.url, "POST", route("fleet", "database", "check"), DatabaseStatus, timeout=_DATABASE_TIMEOUT)
        if found.problem:
            raise PicoError(f"the running node has tried the new database: {printable(found.problem)}")
        return True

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


def say(text: str) -> None:
    """Print a line that may contain names and paths."""
    click.echo(printable(text))


def read_database_flags(url: str, password_file: str) -> DatabaseChoice:
    """Check ``--database``, and read the password that ``--password-file`` names."""
    try:
        if url:
            check_url(url)
    except ValueError as error:
        raise click.UsageError(f"--database: {error}") from None
    if password_file == "-" and has_keyboard():
        return DatabaseChoice(url, click.prompt("The database's password", hide_input=True, err=True))
    if not password_file:
        return DatabaseChoice(url)
    data = sys.stdin.buffer.read() if password_file == "-" else Path(password_file).read_bytes()
    try:
        return DatabaseChoice(url, decode_config(data).removeprefix("\ufeff").rstrip("\r\n"))
    except UnicodeDecodeError:
        raise PicoError(f"--password-file: {password_file} is neither UTF-8 nor UTF-16; save it as UTF-8") from None


def use_database_variables(environment: Mapping[str, str]) -> None:
    """Replace PostgreSQL's variables of this command, so that a database works here only if it works for the node."""
    own = {name: value for name, value in environment.items() if name.startswith("PG")}
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]
    os.environ.update({"PGPASSFILE": os.path.join(environment.get("HOME", "/nonexistent"), ".pgpass"), **own})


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
