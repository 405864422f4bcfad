"""The configuration of a node on this machine, and the files in which commands change it."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import attrs

from pico.base.state_files import replacing
from pico.config.addresses import is_local, parse_address
from pico.config.exposure import with_addresses
from pico.config.fleet import DatabaseAddress, parse_database
from pico.config.keys import keys_of
from pico.config.kinds import Kind
from pico.config.load import Loaded
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.maintenance.settings_file import Value, with_settings

#: The directory of a system's node, and the names of the files in it that commands write.
SYSTEM_DIRECTORY: Final = "/etc/pico"
CONFIG_FILE: Final = "pico.yaml"
SECRET_FILE: Final = "secret"
DATABASE_FILE: Final = "database"

NO_SECRET: Final = (
    "the node has no cluster secret; set cluster.secret_keys_file to a file with the output of 'openssl rand -hex 32', "
    "and restart the node; a service without a configuration file gets both from 'pico service install server'"
)


@attrs.frozen
class NodeSetup:
    """A node's settings, as the node itself would load them.

    :ivar path: its configuration file; empty if it has none.
    :ivar text: the content of that file.
    :ivar overrides: the settings from its flags and variables, by their dotted paths.
    :ivar has_variables: whether the file refers to environment variables.
    :ivar environment: its environment variables.
    :ivar of_supervisor: names what systemd gives to the node besides its settings.
    :ivar in_use: the names of the settings that the running node has; empty if it could not be asked.
    :ivar running_secrets: the fingerprints of the running node's secrets.
    :ivar is_service: whether this is the node that commands find without any flag.
    """

    path: str
    text: str = attrs.field(repr=False)
    loaded: Loaded[ServerConfig] = attrs.field(repr=False)
    overrides: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    has_variables: bool = False
    environment: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    of_supervisor: Sequence[str] = ()
    in_use: Sequence[str] = ()
    running_secrets: Sequence[str] = ()
    is_service: bool = False

    @property
    def config(self) -> ServerConfig:
        return self.loaded.config

    @property
    def state_dir(self) -> Path:
        """:raises PicoError: the node has none, or this user cannot read it."""
        path = self.config.state_dir
        if not path or not os.path.isdir(path):
            raise PicoError(f"no node has its state in {path or 'a directory'}; use sudo, or name its file with -c")
        if not os.access(path, os.R_OK | os.W_OK):
            raise PicoError(f"this user cannot use {path}; run this command with sudo")
        return Path(path)

    @property
    def names_state_dir(self) -> bool:
        """Whether ``state_dir`` is a setting, and not the default of whoever runs the command."""
        return self.loaded.origins.get("state_dir") not in ("HOME", "XDG_STATE_HOME")

    @property
    def database(self) -> DatabaseAddress | None:
        return parse_database(self.config.database.url, self.config.state_dir)

    @property
    def accepts_nodes(self) -> bool:
        """Whether other machines may be nodes of the same cluster."""
        cluster = with_addresses(self.config).cluster
        return bool(cluster.join) or not is_local(parse_address(cluster.gossip.bind_addr).host)

    def text_with(self, settings: Mapping[str, Value | None]) -> str:
        """Return the text of the configuration file with some settings changed or removed.

        :raises PicoError: the node would not use the result.
        """
        if not self.path:
            raise PicoError("the node has no configuration file; run 'pico service install server' again to get one")
        for dotted in settings:
            if dotted in self.overrides:
                raise PicoError(f"a flag or a variable of the node sets {dotted}; move that setting to {self.path}")
        return with_settings(self.text, settings, has_variables=self.has_variables)


def absolute_flags(flags: Mapping[str, str], directory: str) -> dict[str, str]:
    """Return the settings of a command line, with each relative path resolved against its working directory."""
    found = dict(flags)
    for dotted, text in flags.items():
        leaf = keys_of(ServerConfig).by_path.get(tuple(dotted.split(".")))
        kind = leaf.setting.kind if leaf is not None else None
        if text and (kind in (Kind.PATH, Kind.DIRECTORY) or dotted == "config.path"):
            found[dotted] = os.path.join(directory, text)
        elif text and kind is Kind.PATHS:
            found[dotted] = ",".join(os.path.join(directory, each.strip()) for each in text.split(","))
    return found


def rewrite(path: Path | str, text: str | bytes) -> None:
    """Atomically replace a file, which keeps its owner and its permissions. A new file is private.

    :raises PicoError: the file is unchanged.
    """
    target = Path(path).resolve()
    with explaining_errors(), replacing(target, target.stat() if target.exists() else None) as file:
        file.write(text.encode() if isinstance(text, str) else text)


@contextmanager
def explaining_errors() -> Iterator[None]:
    """Turn an error of the file system into a message that names the file."""
    try:
        yield
    except OSError as error:
        advice = "; run this command with sudo" if isinstance(error, PermissionError) else ""
        where = f"{error.filename}: " if error.filename else ""
        raise PicoError(f"{where}{(error.strerror or str(error)).lower()}{advice}") from None
