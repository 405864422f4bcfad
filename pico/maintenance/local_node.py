"""The configuration of a node on this machine, and the files in which commands change it."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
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
from pico.maintenance.settings_file import Value, with_setting

#: The directory of a system's node, and the names of the files in it that commands write.
SYSTEM_DIRECTORY: Final = "/etc/pico"
CONFIG_FILE: Final = "pico.yaml"
SECRET_FILE: Final = "secret"
DATABASE_FILE: Final = "database"

NO_SECRET: Final = (
    "the node has no cluster secret; run 'pico service install server' again, which adds one; without systemd, set "
    "cluster.secret_keys_file to a file with the output of 'openssl rand -hex 32', and restart the node"
)


@attrs.frozen
class NodeSetup:
    """A node's settings, as the node itself would load them.

    :ivar path: its configuration file; empty if it has none.
    :ivar text: the content of that file.
    :ivar overrides: the settings from its flags and variables, by their dotted paths.
    :ivar has_variables: whether the file refers to environment variables.
    """

    path: str
    text: str = attrs.field(repr=False)
    loaded: Loaded[ServerConfig] = attrs.field(repr=False)
    overrides: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    has_variables: bool = False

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
        text = self.text
        for dotted, value in settings.items():
            if dotted in self.overrides:
                raise PicoError(f"a flag or a variable of the node sets {dotted}; move that setting to {self.path}")
            text = with_setting(text, dotted, value)
        return text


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


def rewrite(path: Path | str, text: str) -> None:
    """Atomically replace a file, which keeps its owner and its permissions. A new file is private.

    :raises PicoError: the file is unchanged.
    """
    target = Path(path).resolve()
    with explaining_errors(), replacing(target, target.stat() if target.exists() else None) as file:
        file.write(text.encode())


@contextmanager
def explaining_errors() -> Iterator[None]:
    """Turn an error of the file system into a message that names the file."""
    try:
        yield
    except OSError as error:
        advice = "; run this command with sudo" if isinstance(error, PermissionError) else ""
        where = f"{error.filename}: " if error.filename else ""
        raise PicoError(f"{where}{(error.strerror or str(error)).lower()}{advice}") from None
