"""Controls the units of the system's or the user's service manager, through ``systemctl``."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import attrs

from pico.errors import PicoError
from pico.installer.units import MARKERS

#: Exists only if systemd is the running init system, see sd_booted(3).
_BOOTED: Final = "/run/systemd/system"

#: The section of ``docs/howto/start-at-boot.md`` for each system without systemd.
_RECIPES: Final = {"darwin": "macos"}


def has_systemd() -> bool:
    return os.path.isdir(_BOOTED)


def require_systemd() -> None:
    """:raises PicoError: this machine does not run systemd. The message links to the recipe for its system."""
    if not has_systemd():
        section = _RECIPES.get(sys.platform, "linux-without-systemd")
        raise PicoError(f"this machine does not run systemd; see docs/howto/start-at-boot.md#{section} in the manual")


def is_root() -> bool:
    return sys.platform != "win32" and os.geteuid() == 0


@attrs.frozen
class Account:
    """An entry of the user database."""

    name: str
    uid: int
    gid: int
    home: str
    groups: Sequence[int]


if sys.platform == "win32":

    def find_account(name: str) -> Account | None:
        return None

else:
    import pwd

    def find_account(name: str) -> Account | None:
        """Return the account with a name, or for an empty name this process's account."""
        try:
            entry = pwd.getpwnam(name) if name else pwd.getpwuid(os.geteuid())
        except KeyError:
            return None
        groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
        return Account(entry.pw_name, entry.pw_uid, entry.pw_gid, entry.pw_dir, groups)


@attrs.frozen
class Manager:
    """The service manager of the system, or of the current user."""

    is_system: bool

    @property
    def directory(self) -> Path:
        """The directory of the administrator's, or the user's, unit files."""
        if self.is_system:
            return Path("/etc/systemd/system")
        return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config") / "systemd" / "user"

    def private_file(self, unit: str) -> Path:
        """Return the file for those variables of a unit that other users must not read."""
        return (self.directory / unit).with_suffix(".env")

    def has(self, unit: str) -> bool:
        """Whether ``pico service`` has written this unit."""
        try:
            return (self.directory / unit).read_text(encoding="utf-8", errors="replace").startswith(MARKERS)
        except OSError:
            return False

    def run(self, *arguments: str) -> str:
        """Run ``systemctl``, and return its output.

        :raises PicoError: the command has failed.
        """
        command = ["systemctl", *([] if self.is_system else ["--user"]), *arguments]
        done = run_program(command)
        if done.returncode:
            no_manager = not self.is_system and "connect to" in done.stderr
            advice = "; log in as this user, or install a system service with sudo" if no_manager else ""
            raise PicoError(f"{' '.join(command)}: {done.stderr.strip().partition(chr(10))[0]}{advice}")
        return done.stdout

    def properties(self, unit: str, *names: str) -> Mapping[str, str]:
        """Return properties of a unit, as ``systemctl show`` prints them."""
        lines = self.run("show", f"--property={','.join(names)}", unit).splitlines()
        return {name: value for name, _, value in (line.partition("=") for line in lines)}

    def describe(self, unit: str) -> Mapping[str, object]:
        """Return the state of a unit, for ``pico service status``."""
        found = self.properties(unit, "ActiveState", "StatusText", "UnitFileState", "MainPID")
        return {
            "unit": unit,
            "file": str(self.directory / unit),
            "state": found["ActiveState"],
            "status": found["StatusText"],
            "enabled": found["UnitFileState"] == "enabled",
            "pid": int(found["MainPID"]),
        }

    def journal(self, unit: str) -> Sequence[str]:
        """Return the command that prints the log of a unit."""
        return ["journalctl", "--no-pager", "--unit" if self.is_system else "--user-unit", unit]


def run_program(command: Sequence[str]) -> subprocess.CompletedProcess[str]:
    """Run one of systemd's programs, and capture its output.

    :raises PicoError: the program cannot be started.
    """
    try:
        return subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except OSError as error:
        raise PicoError(f"cannot run {command[0]}: {error.strerror}") from None
