"""The installations that the line creates, one for each fleet: where they are, and the files that they share with the
agent. :mod:`.setup` creates and removes them.

====================== =============== =====================================================================
``/opt/pico-fleets/N`` root            the program, and the settings, which the account can read
``/var/lib/pico-N``    the account     the identity, the instructions, downloaded versions and the status
``pico-N.service``     root            runs ``pico service run`` as the account ``pico-N``, and has no settings
====================== =============== =====================================================================

Root trusts nothing in the account's directory. It reads only the status there, without following a link, and leaves
everything else to a process of the account. A user's installation has the same parts in the home directory, and no
such boundary.
"""

from __future__ import annotations

import json
import os
import secrets
import shlex
import shutil
import stat
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import attrs
import msgspec
import yaml

from pico.agent.managed.limits import OUTSIDE, make_targets
from pico.agent.managed.owner import (
    APPROVALS_FILE,
    HEARTBEAT,
    OWNER_STATUS_FILE,
    OwnerStatus,
    parse_settings,
    read_approvals,
    read_settings,
)
from pico.agent.managed.timed import Approval, Moment, allow_command
from pico.base.standalone import INSTALLATION, RUNTIME
from pico.base.state_files import sync_directory, try_lock, write_private
from pico.config.directories import AGENT_FILE
from pico.config.targets import parse_target
from pico.errors import PicoError
from pico.installer.systemd import Manager, find_account, has_systemd, is_root
from pico.wire.check_in import MAX_TIMED_TARGETS, ServiceReport

if sys.platform == "win32":
    from pico.base.windows_files import let_service_read, service_directory
    from pico.installer import windows

#: The variable that the command on the PATH sets, because it stands for no particular installation.
ANY_FLEET: Final = "_PICO_ANY_FLEET"

#: The file that says to which fleet an installation belongs.
FLEET_FILE: Final = "fleet.json"

_MAX_STATUS_BYTES: Final = 256 * 1024

#: Seconds for which a command waits for another command, or for a program that has a file open.
_BUSY_TIMEOUT: Final = 10.0


class FleetRecord(msgspec.Struct, frozen=True):
    """The content of :data:`FLEET_FILE`.

    :ivar database: the ID of the fleet's database, which stays when the fleet moves.
    :ivar environment: the variables that name proxies and CAs.
    """

    database: str = ""
    environment: dict[str, str] = {}


def parent_folder(*, is_system: bool) -> Path:
    """Return the folder with the installations. ``install.sh`` and ``install.ps1`` download into the same folder."""
    if sys.platform == "win32":
        return Path(os.environ.get("PROGRAMW6432") or r"C:\Program Files", "pico-fleets")
    if is_system:
        return Path("/opt/pico-fleets")
    return Path(os.path.expanduser("~/.local/lib/pico-fleets"))


@attrs.frozen
class FleetInstallation:
    """One installation, which may not exist yet."""

    name: str
    is_system: bool

    @property
    def folder(self) -> Path:
        return parent_folder(is_system=self.is_system) / self.name

    @property
    def service(self) -> str:
        """The name of the service, and of its account."""
        return f"pico-{self.name}"

    @property
    def unit(self) -> str:
        return self.service if sys.platform == "win32" else f"{self.service}.service"

    @property
    def manager(self) -> Manager:
        return Manager(self.is_system)

    @property
    def state(self) -> Path:
        if sys.platform == "win32":
            return service_directory(self.service)
        return Path("/var/lib" if self.is_system else os.path.expanduser("~/.local/state"), self.service)

    @property
    def command(self) -> str:
        """What the administrator types in place of ``pico``."""
        if sys.platform == "win32":
            return f'& "{self.folder / "pico.exe"}"'
        program = shlex.quote(str(self.folder / "pico"))
        return f"sudo {program}" if self.is_system and shutil.which("sudo") else program

    @property
    def agent_arguments(self) -> list[str]:
        return ["agent", "managed", "-c", str(self.folder / AGENT_FILE)]

    def require_rights(self, words: str) -> None:
        """:raises PicoError: this user cannot use the installation."""
        if sys.platform != "win32" and self.is_system and not is_root():
            raise PicoError(f"{self.unit} is a system service; run this as root: {self.command} {words}")

    def record(self) -> FleetRecord:
        """:raises PicoError: the file cannot be used."""
        path = self.folder / FLEET_FILE
        try:
            return msgspec.json.decode(path.read_bytes(), type=FleetRecord)
        except (OSError, ValueError, RecursionError) as error:
            reason = error.strerror if isinstance(error, OSError) else "it is damaged"
            raise PicoError(f"cannot read {path}: {reason}; to repair it, run the install command again") from None

    def environment(self, network: Mapping[str, str]) -> dict[str, str]:
        """Return the agent's variables, given those that name proxies and CAs."""
        places = {"HOME": self.state, "STATE_DIRECTORY": self.state, "XDG_CONFIG_HOME": self.folder}
        return {**network, **{name: str(path) for name, path in places.items()}, INSTALLATION: str(self.folder)}

    def account(self) -> tuple[int, int] | None:
        """Return the user ID and the group ID of the account; ``None`` if no process has to switch to it."""
        if not (self.is_system and is_root()):
            return None
        if (entry := find_account(self.service)) is None:
            raise PicoError(f"the account {self.service} is missing; to repair it, run the install command again")
        return entry.uid, entry.gid

    def as_account(self, network: Mapping[str, str]) -> dict[str, Any]:
        """Return the arguments of :class:`subprocess.Popen` for a process with the agent's account and variables."""
        kept = ("SYSTEMROOT", "PROGRAMDATA", "TZ")
        variables = {**{name: os.environ[name] for name in kept if name in os.environ}, **self.environment(network)}
        if (account := self.account()) is None:
            return {"env": variables}
        # In root's session, the account could type into root's terminal.
        rights = {"user": account[0], "group": account[1], "extra_groups": [], "start_new_session": True}
        return {"env": variables, "cwd": "/", "umask": 0o077, **rights}

    def write(self, name: str, content: bytes) -> None:
        """Atomically replace a file of settings, which the account can read but not change."""
        draft = self.folder / f".{name}.new"
        deadline = time.monotonic() + _BUSY_TIMEOUT
        write_private(draft, content)
        if sys.platform == "win32":
            let_service_read(draft, self.service)
        elif (account := self.account()) is not None:
            os.chown(draft, 0, account[1])
            draft.chmod(0o640)
        while True:
            try:
                draft.replace(self.folder / name)
                break
            except PermissionError:  # Windows refuses while the agent reads the file.
                if os.name != "nt" or time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
        sync_directory(self.folder)

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Keep other commands out, with a lock that the account cannot take, and explain the errors of files."""
        try:
            deadline = time.monotonic() + _BUSY_TIMEOUT
            while (lock := try_lock(self.folder / ".lock")) is None:
                if time.monotonic() > deadline:
                    raise PicoError(f"another command is changing {self.folder}; try again when it has ended")
                time.sleep(0.1)
            try:
                yield
            finally:
                os.close(lock)
        except OSError as error:
            advice = f"the limits stay as they are, so to end all access now, stop the service {self.service}"
            advice = "run this command as an administrator" if isinstance(error, PermissionError) else advice
            raise PicoError(f"cannot change {error.filename or self.folder}: {error.strerror}; {advice}") from None

    def status(self) -> OwnerStatus | None:
        """Return the agent's own status, which is untrusted text; ``None`` if it has given no sign of life."""
        path = self.state / OWNER_STATUS_FILE
        flags = getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0)
        with suppress(OSError, ValueError, RecursionError):
            if stat.S_ISREG(path.lstat().st_mode):
                with os.fdopen(os.open(path, os.O_RDONLY | flags), "rb") as file:
                    if abs(time.time() - os.fstat(file.fileno()).st_mtime) < 3 * HEARTBEAT:
                        return msgspec.json.decode(file.read(_MAX_STATUS_BYTES) or b"", type=OwnerStatus)
        return None

    def allow(self, target: str, seconds: float) -> tuple[Approval | None, Sequence[str]]:
        """Add a target, or give a timed target another end. Return its approval if it has an end, and the other
        targets.

        :param seconds: 0 for a target without an end.
        :raises PicoError: nothing was changed.
        """
        with self.changing():
            (text, config) = read_settings(self.folder)
            now = Moment(time.time(), time.monotonic())
            former = read_approvals(self.folder)
            timed = [each for each in former if each.end > now.time and not _is_same(each.target, target)]
            is_permanent = any(_is_same(each, target) for each in config.targets)
            if seconds and is_permanent:
                raise PicoError(f"{target} is allowed without an end; to limit its time, disallow it first")
            if seconds and len(timed) >= MAX_TIMED_TARGETS:
                raise PicoError(f"at most {MAX_TIMED_TARGETS} targets can have an end; disallow one of them first")
            approval = Approval(id=secrets.token_hex(8), target=target, start=now, end=round(now.time + seconds))
            others = [*config.targets, *(each.target for each in timed)]
            if not is_permanent:
                make_targets([*others, target])
            if not (seconds or is_permanent):
                self._write_targets(text, [*config.targets, target])
            self.write(APPROVALS_FILE, msgspec.json.encode([*timed, approval] if seconds else timed))
        return approval if seconds else None, others

    def disallow(self, target: str) -> Sequence[str]:
        """Remove a target, and return the remaining ones.

        :raises PicoError: nothing was changed.
        """
        with self.changing():
            # A damaged file allows nothing, and must not keep a target in the other file open.
            text = ""
            written = list[str]()
            former = list[Approval]()
            damage = ""
            try:
                former += read_approvals(self.folder)
            except PicoError as error:
                damage = str(error)
            try:
                text, config = read_settings(self.folder)
                written += config.targets
            except PicoError as error:
                damage = str(error)
            targets = [each for each in written if not _is_same(each, target)]
            timed = [each for each in former if not _is_same(each.target, target)]
            remaining = [*targets, *(each.target for each in timed if each.end > time.time())]
            if (len(targets), len(timed)) == (len(written), len(former)):
                raise PicoError(
                    damage
                    or f"{target} is not one of the targets, so nothing was changed; name one of them as a whole: "
                    f"{', '.join(remaining) or 'there are none'}"
                )
            if len(timed) < len(former):
                self.write(APPROVALS_FILE, msgspec.json.encode(timed))
            if len(targets) < len(written):
                self._write_targets(text, targets)
        return remaining

    def _write_targets(self, text: str, targets: Sequence[str]) -> None:
        source = str(self.folder / AGENT_FILE)
        changed = with_targets(text, targets)
        if parse_settings(changed, source).targets != tuple(targets):
            raise PicoError(f"cannot change the targets in {source}; write them there as one plain list")
        self.write(AGENT_FILE, changed.encode())


def with_targets(text: str, targets: Sequence[str]) -> str:
    """Replace the targets in the text of a valid configuration, and keep everything else, including comments."""
    root = yaml.compose(text, yaml.BaseLoader)
    line = f"targets: {json.dumps(targets)}"
    for key, value in root.value if isinstance(root, yaml.MappingNode) else ():
        if key.value == "targets":
            is_block = isinstance(value, yaml.SequenceNode) and not value.flow_style
            if is_block and targets:
                return _with_items(text, value.value, targets)
            last = value.value[-1] if is_block else value
            return text[: key.start_mark.index] + line + text[last.end_mark.index :]
    return f"{text.rstrip()}\n{line}\n"


def _with_items(text: str, items: Sequence[yaml.Node], targets: Sequence[str]) -> str:
    """Change a list that has one line for each target, so that each comment stays with its target."""
    lines = [f"{each}\n" for each in text.removesuffix("\n").split("\n")]
    known = [each.value for each in items]
    last = items[-1].start_mark
    dash = lines[last.line][: last.column]
    lines.insert(last.line + 1, "".join(f"{dash}{json.dumps(each)}\n" for each in targets if each not in known))
    removed = {each.start_mark.line for each in items if each.value not in targets}
    return "".join(line for number, line in enumerate(lines) if number not in removed)


def _is_same(one: str, other: str) -> bool:
    return parse_target(one) == parse_target(other)


def find_installations() -> list[FleetInstallation]:
    """Return the system's installations and those of this user, including those that have lost a file."""
    return [
        FleetInstallation(path.name, is_system)
        for is_system in ((True,) if sys.platform == "win32" or is_root() else (True, False))
        for path in sorted(parent_folder(is_system=is_system).glob("*"))
        if any(os.path.lexists(path / name) for name in (FLEET_FILE, AGENT_FILE))
    ]


def own_installation() -> FleetInstallation | None:
    """Return the installation whose own command this process runs."""
    folder = None
    if RUNTIME is not None and ANY_FLEET not in os.environ:
        folder = RUNTIME.parent.resolve()
    return next((each for each in find_installations() if each.folder.resolve() == folder), None)


def describe_unit(installation: FleetInstallation) -> Mapping[str, object]:
    """Return the service's state; see :meth:`pico.installer.systemd.Manager.describe`."""
    if sys.platform == "win32":
        return windows.describe(installation.service)
    if has_systemd():
        return installation.manager.describe(installation.unit)
    state = "active" if installation.status() is not None else "inactive"
    return {"unit": installation.unit, "file": "", "state": state, "status": "", "enabled": False, "pid": 0}


def status_lines(status: OwnerStatus) -> list[str]:
    """Say whether the agent is connected, what is allowed and open, and which requests are waiting."""
    lines = [f"{status.connection}, version {status.version}" if status.connected else status.connection]
    if status.problem:
        lines.append(f"problem: {status.problem}")
    nothing = "nothing permanently" if status.timed_targets else "nothing"
    lines.append(f"allowed: {', '.join(status.targets) or nothing}")
    lines += [f"allowed until {local_time(each.end)}: {each.target}" for each in status.timed_targets]
    return [*map(plain, lines), *map(_service_line, status.services)]


def allow_commands(status: OwnerStatus, now: float) -> dict[str, str]:
    """Map the status line of each waiting request to its ``service allow`` command."""
    commands = {}
    for each in status.services:
        if each.problem.startswith(OUTSIDE):
            target = plain(each.problem.removeprefix(OUTSIDE))
            commands[_service_line(each)] = allow_command(target, each.service.expires, now)
    return commands


def _service_line(report: ServiceReport) -> str:
    service = report.service
    is_waiting = report.problem.startswith(OUTSIDE)
    word = "waiting for you" if is_waiting else {"applied": "open", "": "opening"}.get(report.state, "not open")
    address = report.problem.removeprefix(OUTSIDE) if is_waiting else service.address
    parts = [f"{word}: {service.endpoint} \N{RIGHTWARDS ARROW} {address}"]
    if service.public:
        parts.append("public")
    if service.expires:
        parts.append(f"until {local_time(service.expires)}")
    if service.by:
        parts.append(f"asked by {service.by}")
    if report.problem and not is_waiting:
        parts.append(report.problem)
    return plain(", ".join(parts))


def plain(text: str) -> str:
    """Make text from the agent's account safe for a terminal."""
    return "".join(char if char.isprintable() else " " for char in text)


def local_time(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(seconds))


def run_pico(words: Sequence[str], options: Mapping[str, Any], text: str = "") -> subprocess.CompletedProcess[str]:
    """Run this program with a text as its input, and capture its output.

    :param options: see :meth:`FleetInstallation.as_account`.
    """
    command = [sys.executable, "-X", "utf8", "-P", "-m", "pico", *words]
    try:
        return subprocess.run(
            command, input=text, capture_output=True, encoding="utf-8", errors="replace", timeout=150, **options
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise PicoError(f"cannot run {sys.executable} as the service's account: {error}") from None
