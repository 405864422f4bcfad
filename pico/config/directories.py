"""Finds the user's configuration and state directories, following the conventions of each operating system."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from pathlib import PurePath
from typing import Final

import attrs


@attrs.frozen
class _Files:
    """The conventional locations of one kind of file.

    :ivar variable: the XDG variable that names the parent directory, on every system.
    :ivar windows: the variable that names the default parent directory on Windows.
    :ivar home: the path below the home directory on Linux. Earlier versions used it on macOS too.
    :ivar names: file names by which a directory that is in use is recognized.
    """

    variable: str
    windows: str
    home: str
    names: tuple[str, ...]


_CONFIGURATION: Final = _Files("XDG_CONFIG_HOME", "APPDATA", ".config/pico", ("profiles.yaml", "agent.yaml"))
_STATE: Final = _Files("XDG_STATE_HOME", "LOCALAPPDATA", ".local/state/pico", ("access", "agents", "format-version"))

#: The name of an agent's default configuration file in the configuration directory.
AGENT_FILE: Final = "agent.yaml"

#: The state directory of root, and of the unit in ``etc/systemd``.
SYSTEM_STATE: Final = "/var/lib/pico"

_MACOS: Final = "Library/Application Support/pico"


def configuration_directory(
    environment: Mapping[str, str], exists: Callable[[str], bool], platform: str = sys.platform
) -> str:
    """Return the directory of the user's configuration files, such as ``~/.config/pico``; empty if there is none.

    :param exists: returns whether a path exists.
    """
    return _find(_CONFIGURATION, environment, exists, platform)[0]


def state_directory(
    environment: Mapping[str, str], exists: Callable[[str], bool], platform: str = sys.platform
) -> tuple[str, str]:
    """Return the state directory and the variable that it is derived from; both are empty if there is none.

    Root gets the directory of the unit in ``etc/systemd``, so the service finds the files of ``sudo pico server``.
    """
    first = environment.get("STATE_DIRECTORY", "").partition(";" if platform == "win32" else ":")[
        0
    ]  # of systemd.exec(5)
    if first:
        return first, "STATE_DIRECTORY"
    if platform == "linux" and environment.get("HOME") == "/root":
        return SYSTEM_STATE, "HOME"
    return _find(_STATE, environment, exists, platform)


def _find(
    files: _Files, environment: Mapping[str, str], exists: Callable[[str], bool], platform: str
) -> tuple[str, str]:
    usual = (files.windows, "pico") if platform == "win32" else ("HOME", files.home)
    for variable, below in ((files.variable, "pico"), usual):
        above = PurePath(environment.get(variable, ""))
        if above.is_absolute():
            found = above / below
            if platform == "darwin" and variable == "HOME":
                new = above / _MACOS
                # An earlier version that still runs now and then may make its directory later.
                if not exists(str(found)) or any(exists(str(new / name)) for name in files.names):
                    found = new
            return str(found), variable
    return "", ""
