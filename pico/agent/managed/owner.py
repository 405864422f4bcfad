"""Connects a running agent to the commands of its machine's administrator, in an installation for one fleet.

The commands write two files in the installation's folder, and the agent only reads them. Timed targets have a file of
their own, so that a version that does not know them permits less. The agent writes its status in its state directory.

The agent looks at the files twice a second, instead of waiting for a reload. So a change also reaches a version that is
on trial or drains, and needs neither a service manager nor a socket between the two accounts.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from pico import __version__
from pico.agent.check_in import CheckIn
from pico.agent.managed.limits import make_targets
from pico.agent.managed.services import ManagedServices
from pico.agent.managed.timed import Approval, Approvals, Moment, Progress, advance
from pico.base.state_files import is_missing, json_file
from pico.config.agent import AgentConfig
from pico.config.directories import AGENT_FILE
from pico.config.load import load
from pico.config.targets import Targets, parse_target
from pico.config.text import format_time
from pico.dialing.identity import reason_of
from pico.dialing.settings import MAX_CONFIG, read_secret, read_text
from pico.errors import ConfigError, PicoError
from pico.net.waiters import background
from pico.wire.check_in import ENDINGS, MAX_TARGET_DURATION, Instructions, Report, ServiceReport, TimedTarget

_log: Final = Logger(namespace="client")

#: The administrator's file of timed targets, and the agent's files in its state directory.
APPROVALS_FILE: Final = "timed-targets.json"
PROGRESS_FILE: Final = "timed-targets-seen.json"
OWNER_STATUS_FILE: Final = "status.json"

#: Seconds between two looks at the files, and between two signs of life in the state directory.
_TICK: Final = 0.5
HEARTBEAT: Final = 5.0


class OwnerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What the running agent tells the administrator.

    :ivar connection: a sentence that says whether the agent is connected, or why not.
    :ivar problem: why the agent cannot use the administrator's files.
    """

    connected: bool
    connection: str
    version: str
    problem: str = ""
    targets: tuple[str, ...] = ()
    timed_targets: tuple[TimedTarget, ...] = ()
    services: tuple[ServiceReport, ...] = ()


def parse_settings(text: str, source: str) -> AgentConfig:
    """:raises ConfigError: the text is not a valid configuration."""
    return load(AgentConfig, yaml_text=text, yaml_source=source, read_secret=read_secret).config


def read_settings(folder: Path) -> tuple[str, AgentConfig]:
    """:raises ConfigError: the file cannot be used."""
    path = str(folder / AGENT_FILE)
    try:
        text = read_text(path, MAX_CONFIG)[0]
    except ValueError as error:
        raise ConfigError(f"cannot read {path}: {error}") from None
    return text, parse_settings(text, path)


def read_approvals(folder: Path) -> Sequence[Approval]:
    """:raises ConfigError: the file cannot be used."""
    path = folder / APPROVALS_FILE
    try:
        approvals: Sequence[Approval] = msgspec.json.decode(path.read_bytes(), type=Approvals)
        for each in approvals:
            parse_target(each.target)
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {reason_of(error)}") from None
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{path} is damaged: {error}; delete it") from None
    return approvals


class OwnerLink:
    """Applies the administrator's files until the process ends, and reports to the administrator and to the fleet."""

    def __init__(
        self,
        folder: Path,
        state: Path,
        services: ManagedServices,
        check_in: CheckIn,
        clock: IReactorTime,
        time_of_day: Callable[[], float],
        on_removed: Callable[[], object],
    ) -> None:
        """:param on_removed: is called when the installation's folder has been deleted."""
        self._on_removed = on_removed
        self._folder = folder
        self._services = services
        self._check_in = check_in
        self._clock = clock
        self._time_of_day = time_of_day
        self._status_file = json_file(state / OWNER_STATUS_FILE, OwnerStatus)
        self._progress_file = json_file(state / PROGRESS_FILE, dict[str, Progress])
        self._records = self._progress_file.load() or {}
        self._targets: Sequence[str] = ()
        self._approvals: Sequence[Approval] = ()
        #: The inodes, times and sizes of the files when they were last read without a problem.
        self._versions: object = None
        self._problem = ""
        self._has_failed = True
        self._next_heartbeat = 0.0
        ticks = LoopingCall(self._tick)
        ticks.clock = clock
        check_in.add(self)
        background(ticks.start(_TICK), _log, "following the administrator's targets")

    # InstructionHandler

    def follow(self, instructions: Instructions) -> None:
        pass

    def add_to(self, report: Report) -> Report:
        oldest = self._time_of_day() - MAX_TARGET_DURATION  # Nodes forget an event, and would then record it again.
        timed = tuple(each.timed for each in self._records.values() if each.timed.end > oldest)
        return replace(report, timed_targets=timed, takes_requests=True)

    def stop(self) -> None:
        if self._status_file.content is not None:
            with suppress(OSError):
                self._status_file.path.unlink()

    def _tick(self) -> None:
        with _log.failuresHandled("following the administrator's targets failed"):
            self._read()
            now = Moment(self._time_of_day(), self._clock.seconds())
            former = self._records
            self._records = advance(former, self._approvals, now)
            timed = tuple(each.timed for each in self._records.values() if not each.timed.ended)
            written = tuple(dict.fromkeys((*self._targets, *(each.target for each in timed))))
            self._services.use_targets(Targets(written))
            has_changed = self._announce({each.timed for each in former.values()})
            is_due = now.uptime >= self._next_heartbeat
            if is_due:
                self._next_heartbeat = now.uptime + HEARTBEAT
            if has_changed or (is_due and self._records):
                self._progress_file.save(self._merge, "a reboot may end a timed target early")
            if self._check_in.has_lock:
                self._write_status(timed, is_due)

    def _read(self) -> None:
        """Read the files if they have changed. A file that cannot be used twice in a row allows nothing."""
        versions = [_version_of(self._folder / name) for name in (APPROVALS_FILE, AGENT_FILE)]
        if versions == self._versions:
            return
        approvals: Sequence[Approval] = ()
        targets: Sequence[str] = ()
        problems = []
        # In this order, a timed target that becomes permanent is always in one of the two files.
        try:
            approvals = read_approvals(self._folder)
        except PicoError as error:
            problems += str(error).splitlines()
        try:
            written = read_settings(self._folder)[1].targets
            make_targets([*written, *(each.target for each in approvals if each.end > self._time_of_day())])
            targets = written
        except PicoError as error:
            problems += str(error).splitlines()
        may_be_written = bool(problems) and not self._has_failed
        self._has_failed = bool(problems)
        if may_be_written:
            return
        if problems and self._problem != "; ".join(problems):
            _log.error("{problem}; until that is corrected, the file allows nothing", problem="; ".join(problems))
        self._problem = "; ".join(problems)
        self._targets = targets
        self._approvals = approvals
        self._versions = None if problems else versions
        if is_missing(self._folder):
            self._on_removed()

    def _announce(self, known: set[TimedTarget]) -> bool:
        """Log and report each start and end, and return whether there was any."""
        changed = [each.timed for each in self._records.values() if each.timed not in known]
        for each in changed:
            if each.ended:
                text = f"the timed target {each.target} has ended, because {ENDINGS.get(each.ended, each.ended)}"
            else:
                text = f"the customer has allowed {each.target} until {format_time(each.end)}"
            _log.info("{text}", text=text, log_always=True)
            self._check_in.changed()
        return bool(changed)

    def _merge(self, stored: dict[str, Progress] | None) -> dict[str, Progress]:
        """Keep the ends that another process has seen. During an update, two processes share the file."""
        ended = {key: each for key, each in (stored or {}).items() if each.timed.ended}
        return {key: ended.get(key, each) for key, each in self._records.items()}

    def _write_status(self, timed: tuple[TimedTarget, ...], is_due: bool) -> None:
        status = OwnerStatus(
            connected=self._check_in.is_connected,
            connection=self._check_in.connection,
            version=__version__,
            problem=self._problem,
            targets=tuple(self._targets),
            timed_targets=timed,
            services=self._services.add_to(Report()).services,
        )
        with suppress(OSError):
            if not self._status_file.save(lambda _: status, "pico service status shows less"):
                self._status_file.path.unlink()  # No status is better than an outdated one.
            elif is_due:
                os.utime(self._status_file.path)


def _version_of(path: Path) -> tuple[int, ...]:
    try:
        found = path.stat()
    except OSError as error:
        return (error.errno or 0,)
    return found.st_ino, found.st_mtime_ns, found.st_ctime_ns, found.st_size
