"""What ``pico service install server`` does with a node's files, before the unit is written."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from pico.base.state_files import make_directory, write_private
from pico.cli.command import Command, option
from pico.cli.nodes.local import environment_of, flags_of, load_node
from pico.cli.nodes.restore import read_options, restore_flags, unpack
from pico.cli.tools.service_command import examine
from pico.config.fields import flag_of
from pico.config.keys import FILE_LEAVES, keys_of
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.installer.drop_ins import with_drop_ins
from pico.installer.install import SYSTEM_STATE, InvokingUser, uses_system_state
from pico.installer.systemd import Manager, find_account
from pico.installer.units import UNIT_NAMES, InstalledService
from pico.maintenance.first_file import is_file_of_node, last_domain, settings_of, write_first_file
from pico.maintenance.local_node import (
    CONFIG_FILE,
    DATABASE_FILE,
    SECRET_FILE,
    SYSTEM_DIRECTORY,
    NodeSetup,
    absolute_flags,
    explaining_errors,
    rewrite,
)
from pico.maintenance.settings_file import with_settings
from pico.node.server.key_history import HISTORY, TOKEN_KEY

_PATH = FILE_LEAVES[0].dotted


@click.command("server", cls=Command)
@option("--from", "file", metavar="FILE", required=True, help="An archive from pico backup or pico cluster invite.")
@restore_flags
def _from_archive(file: str, **flags: Any) -> None:
    """Install a node from an archive."""


class ServerFiles:
    """Prepares the files of a node's service, and can take that back.

    :ivar notes: what the user should know once the service runs.
    """

    def __init__(
        self, caller: InvokingUser, own: Mapping[str, str], former: InstalledService | None, manager: Manager
    ) -> None:
        """:param own: the variables from which the service's variables are chosen."""
        self.notes: list[str] = []
        self._former = former
        self._account = find_account(caller.name) if manager.is_system else None
        self._directory = Path(SYSTEM_DIRECTORY if manager.is_system else caller.configuration_directory(own))
        self._path = self._directory / CONFIG_FILE
        self._environment = dict(caller.environment(own))
        if manager.is_system and uses_system_state(caller):
            self._environment["STATE_DIRECTORY"] = str(SYSTEM_STATE)
        added = with_drop_ins(InstalledService("pico", ["server"], {}), UNIT_NAMES["server"], manager)
        self._environment |= added.environment
        #: The earlier content of the files that are changed; ``None`` for a file that was missing.
        self._before: dict[Path, bytes | None] = {}

    def prepare(self, arguments: Sequence[str]) -> Sequence[str]:
        """Write the node's files, and return the arguments for its unit.

        :raises PicoError: nothing has changed, except that an archive may have been unpacked.
        """
        root = click.get_current_context().find_root()
        with explaining_errors():
            if any(word.partition("=")[0] == "--from" for word in arguments):
                return self._unpack(**_from_archive.make_context("server", list(arguments[1:]), root).params)
            given = absolute_flags(examine(arguments, root, self._environment).flags, os.getcwd())
            try:
                return self._apply(arguments, given)
            except BaseException:
                self.undo()
                raise

    def undo(self) -> None:
        """Give the files their earlier content."""
        for path, content in self._before.items():
            if content is None:
                path.unlink(missing_ok=True)
            elif path.parent == self._directory:
                rewrite(path, content)
            else:
                write_private(path, content)
        self._before.clear()

    def _unpack(self, file: str, **flags: Any) -> Sequence[str]:
        options = read_options(file, **flags)
        self._make_directory()
        done = unpack(file, self._directory, "", self._environment, options)
        state = self._load({_PATH: str(self._path)}).state_dir
        self._give_to_account([*done.config_files, state, *state.rglob("*")])
        return ["server", FILE_LEAVES[0].flag, str(self._path)]

    def _apply(self, arguments: Sequence[str], given: Mapping[str, str]) -> Sequence[str]:
        kept = self._kept_flags(given)
        flags = {**kept, **given}
        settings = {name: text for name, text in flags.items() if tuple(name.split(".")) in keys_of(ServerConfig)}
        has_other_file = flags.get(_PATH, str(self._path)) != str(self._path)
        is_new = bool(flags.get("domain")) and not flags.get(_PATH) and not os.path.lexists(self._path)
        is_named = _PATH in flags and self._path.exists()
        if has_other_file or not (is_new or is_named or is_file_of_node(self._path)):
            with suppress(_Unloadable):  # The service reports this when it starts, as the user that it runs as.
                self._check_domain(flags)
            words = [f"{flag_of(tuple(name.split('.')))}={text}" for name, text in kept.items()]
            if words:
                self.notes.append(f"it keeps {' '.join(words)}; an empty value removes such a flag")
            return [arguments[0], *words, *arguments[1:]]
        others = {name: text for name, text in flags.items() if name not in settings} | {_PATH: str(self._path)}
        if is_new:
            self._create(settings)
        else:
            self._edit(settings, others)
        self._check_domain(others, is_told="domain" in given)
        files = [self._directory / name for name in (CONFIG_FILE, SECRET_FILE, DATABASE_FILE)]
        self._give_to_account([path for path in files if path.exists() and not path.stat().st_mode & stat.S_IROTH])
        self.notes.append(f"its settings are in {self._path}; after a change, run 'pico reload'")
        return ["server", *(f"{flag_of(tuple(name.split('.')))}={text}" for name, text in others.items())]

    def _kept_flags(self, given: Mapping[str, str]) -> dict[str, str]:
        """Return the flags of the installed service that the new command neither repeats nor has in its file."""
        former: Mapping[str, str] = {}
        if self._former is not None:
            with suppress(click.ClickException):  # That service cannot start any more.
                former = flags_of(self._former)
        in_file: Mapping[str, str] = {}
        if former and given.get(_PATH):
            with suppress(_Unloadable):
                in_file = self._load({name: given[name] for name in given if name.startswith("config.")}).loaded.origins
        is_set = [name for name, origin in in_file.items() if origin.startswith(given[_PATH])]
        return {name: text for name, text in former.items() if text and name not in (*given, *is_set)}

    def _create(self, settings: Mapping[str, str]) -> None:
        config = self._load(settings).config
        state = Path(config.state_dir)
        # A node that gets a secret replaces its own key, even if it then fails to start.
        for path in (self._path, self._directory / SECRET_FILE, state / TOKEN_KEY, state / HISTORY):
            self._before[path] = path.read_bytes() if path.exists() else None
        self._make_directory()
        write_first_file(self._directory, settings, config)

    def _edit(self, settings: Mapping[str, str], others: Mapping[str, str]) -> None:
        node = self._load({**others, **{name: text for name, text in settings.items() if text}})
        changes = settings_of(settings)
        for variable, leaf in keys_of(ServerConfig).by_variable.items():
            if leaf.dotted in changes and variable in self._environment:
                raise PicoError(
                    f"a drop-in sets {variable}, which overrides the file; use 'systemctl edit pico-server'"
                )
        if settings.get("domain") and "former_domains" not in settings:
            with suppress(_Unloadable):  # The file is not complete without the flags.
                before = self._load(others).config
                if before.domain not in ("", node.config.domain):
                    changes["former_domains"] = [each for each in before.own_domains if each != node.config.domain]
                    self.notes.append(f"{before.domain} is now in former_domains, so that its agents can move")
        text = with_settings(node.text, changes, has_variables=node.has_variables)
        if text != node.text:
            self._before[self._path] = self._path.read_bytes()
            rewrite(self._path, text)

    def _check_domain(self, flags: Mapping[str, str], *, is_told: bool = False) -> None:
        """Refuse settings that would silently take the domain from an installed node."""
        config = self._load(flags).config
        if self._former is None or config.domain or is_told or "domain" in flags:
            return
        domain = last_domain(config.state_dir)
        with suppress(PicoError, click.ClickException):
            domain = load_node(flags_of(self._former), environment_of(self._former)).config.domain or domain
        if domain:
            raise PicoError(
                f"the node would lose its domain {domain} and all its agents, so nothing was changed; add 'domain: "
                f"{domain}' to {flags.get(_PATH)}, or add --domain= to the command 'server' to run without one"
            )

    def _load(self, flags: Mapping[str, str]) -> NodeSetup:
        try:
            return load_node(flags, self._environment)
        except PicoError as error:
            raise _Unloadable(str(error)) from None

    def _make_directory(self) -> None:
        if not self._directory.exists():
            make_directory(self._directory)
            self._give_to_account([self._directory])

    def _give_to_account(self, paths: Sequence[Path]) -> None:
        """Let the service read its files itself, because a reload would not refresh copies from systemd."""
        account = self._account
        if account is None or sys.platform == "win32":
            return
        for path in filter(os.path.lexists, paths):
            os.lchown(path, account.uid, account.gid)
        if not self._directory.stat().st_mode & 0o001:
            os.lchown(self._directory, account.uid, account.gid)


class _Unloadable(PicoError):
    """A node's settings have an error."""


def explain_remains(service: InstalledService) -> Sequence[str]:
    """Say what stays on a server after its service is removed."""
    try:
        node = load_node(flags_of(service), environment_of(service))
    except (PicoError, click.ClickException):
        return []
    paths = [node.path, *node.loaded.files.values(), node.config.state_dir]
    database = node.database
    places = [*filter(os.path.exists, paths), *([repr(database)] if node.config.database.url and database else [])]
    return ["these remain, with the node's secrets and the fleet's records:", *(f"  {each}" for each in places)]
