"""Everything that the installed program and the versions that it starts know of each other.

The installed program is never updated, so nothing here may change. Fields may be added; both sides ignore unknown ones.

- A version is the unpacked archive of the standalone program, in a folder that is named after the version.
- It is started with the installed program's arguments and environment, and the variable ``_PICO_LAUNCHER``. That
  names two inherited descriptors, or handles on Windows: a pipe to read from, and a pipe to write to.
- It reads a :class:`LauncherBriefing` at its start and after each change, and drains and exits when that pipe ends.
- It writes a :class:`Pulse` every second. Each message is one line of JSON.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

#: The file in the directory of the versions with the latest :class:`~pico.wire.check_in.UpdateReport`. Only the
#: serving version writes it.
ATTEMPT_FILE: Final = "attempt.json"

#: The file in a version's folder with the fingerprints of the update keys that have signed it, one on each line.
SIGNERS_FILE: Final = "signers.txt"

#: The file in the directory of the versions in which a version on trial says why busy nodes turn it away. The serving
#: version then repeats the trial later.
TURNED_AWAY_FILE: Final = "turned-away.txt"

#: The roles of a process. A process on trial serves requests too, but opens no port. A retired process drains.
TRIAL: Final = "trial"
SERVING: Final = "serving"
RETIRED: Final = "retired"


class LauncherBriefing(msgspec.Struct, frozen=True, kw_only=True):
    """What the launcher tells the version of the agent that it has started.

    :ivar directory: where the versions are.
    :ivar previous: the lower version that served before the serving one; empty if there is none.
    :ivar floor: the lowest version that a node may request.
    :ivar running: the versions that have a process, and so need their folders, in the order of their start.
    :ivar ended: the version whose trial has just failed, or that was given up before this process started.
    :ivar problem: why that version has ended.
    :ivar unconnected: whether it ran, but did not connect in time, which an outage would also explain.
    :ivar ports: the serving process's own ports, which no managed service of a process on trial may reach.
    """

    role: str
    directory: str
    installed: str
    previous: str = ""
    floor: str = ""
    running: tuple[str, ...] = ()
    ended: str = ""
    problem: str = ""
    unconnected: bool = False
    ports: tuple[int, ...] = ()


class Pulse(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a running version of the agent tells its launcher about its state.

    :ivar status: one line for the service manager.
    :ivar started: whether each endpoint has tried to connect once.
    :ivar online: whether the process has checked in, and has a tunnel.
    :ivar endpoints: the endpoints that clients can reach through this process.
    :ivar ports: the numbers of its inspector's port and its health port.
    :ivar trial: asks for the trial of this version. The response is a briefing.
    """

    status: str = ""
    started: bool = False
    online: bool = False
    endpoints: frozenset[str] = frozenset()
    ports: tuple[int, ...] = ()
    trial: str = ""


def command_of(folder: Path) -> Sequence[str]:
    """Return the command that runs the version in a folder."""
    if sys.platform == "win32":
        python = next(folder.glob("pico/runtime-*/python.exe"), folder / "python.exe")
    else:
        python = folder / "pico/python"
    return python_command(str(python))


def python_command(python: str) -> Sequence[str]:
    return [python, *(["-X", "utf8"] if sys.flags.utf8_mode else []), "-P", "-m", "pico"]
