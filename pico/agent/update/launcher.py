"""The installed program as the parent of the agent. It starts the newest good version, and tries new versions.

This code runs for years without an update, so it decides as little as possible, and never uses the network.

Invariants:

- A version becomes the current one on the disk only after its trial, and before the former version drains.
- A version is given up on the disk only when the version before it has started. A version that does not start is given
  up only if it fails once more after the installed version has started. So a problem that stops every version costs no
  update, however long it lasts.
- A stored version is started only while one of the keys that have signed it is configured.
- Time is counted in ticks of this process, so a machine that was suspended blames no version.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Final

import attrs
import msgspec
from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from pico.agent.update.contract import RETIRED, SERVING, SIGNERS_FILE, TRIAL, LauncherBriefing, Pulse, command_of
from pico.agent.update.pipes import Pipes, spawn
from pico.base.state_files import write_private
from pico.dialing.identity import reason_of
from pico.net.waiters import Waiters, background
from pico.wire.releases import version_key

_log = Logger(namespace="update")

VERSIONS_FILE: Final = "versions.json"

#: Seconds without a pulse after which a process is killed, and seconds within which a version has to pass its trial.
MAX_SILENCE: Final = 60
MAX_TRIAL: Final = 120

#: Seconds after which the launcher counts as ready in any case. A service manager that ended it for a slow start, as
#: systemd does after 160s, would start the same bad version again.
MAX_START: Final = 120

#: A version is given up if it fails within this many seconds after its trial, or three times within an hour.
PROBATION: Final = 600
_MAX_FAILURES: Final = 3
_FAILURE_MEMORY: Final = 3600

#: Seconds without a connection after which the previous version is started for comparison, and seconds for which it has
#: to be connected, so that the serving version has had its own chance after an outage.
MAX_OFFLINE: Final = 1800
_LEAD: Final = 90

#: Seconds beyond the grace period after which a process that drains is killed.
_EXIT_TIME: Final = 15


class Versions(msgspec.Struct, frozen=True):
    """The content of :data:`VERSIONS_FILE`, which only the launcher uses.

    :ivar floor: the highest version that has ever been ``previous``. Giving up a version does not lower it.
    """

    current: str
    previous: str = ""
    floor: str = ""


@attrs.define(eq=False)
class _Child:
    """:ivar deadline: the tick at which its trial or its drain ends.
    :ivar since: the tick at which it last gained or lost its connection.
    """

    version: str
    process: subprocess.Popen[bytes]
    pipes: Pipes[Pulse]
    heard: int
    since: int
    deadline: float = float("inf")
    pulse: Pulse = attrs.Factory(lambda: Pulse(status="starting"))
    hangs: bool = False

    @property
    def is_connected(self) -> bool:
        return self.pulse.online or bool(self.pulse.endpoints)


@attrs.frozen(kw_only=True)
class Installation:
    """The installed program, and how it was called.

    :ivar command: runs the installed version, without the ``arguments``.
    :ivar directory: where the downloaded versions are.
    :ivar keys: the fingerprints of the update keys.
    """

    version: str
    command: Sequence[str]
    arguments: Sequence[str]
    environment: Mapping[str, str]
    directory: Path
    keys: Collection[str]
    grace_period: float


class Launcher(Service):
    """Keeps one version serving.

    :ivar exited: fires with the exit status if the installed version has ended, which the service manager handles.
    """

    def __init__(self, installation: Installation, clock: IReactorTime, from_thread: Callable[..., object]) -> None:
        """:param from_thread: calls a function with arguments in the reactor's thread."""
        self.exited: Deferred[int] = Deferred()
        self._installation = installation
        self._from_thread = from_thread
        self._versions = self._stored = self._read()
        self._children: list[_Child] = []
        self._serving: _Child | None = None
        self._trial: _Child | None = None
        self._comparison: _Child | None = None
        self._is_last_attempt = False
        self._now = 0
        self._probation_end = 0
        self._failures: list[int] = []
        self._started: Waiters[None] = Waiters()
        self._stopped: Waiters[None] = Waiters()
        self._ticks = LoopingCall(self._tick)
        self._ticks.clock = clock

    @property
    def status(self) -> str:
        return self._serving.pulse.status if self._serving is not None else "stopping"

    def when_started(self) -> Deferred[None]:
        """Fires at the next pulse of a serving version that has started, or after :data:`MAX_START`."""
        return self._started.wait()

    def send_signal(self, number: int) -> None:
        for child in self._children:
            if child.pulse.started:
                child.process.send_signal(number)

    def startService(self) -> None:
        Service.startService(self)
        background(self._ticks.start(1.0, now=False), _log, "watching the agent")
        self._serve()

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        self._serving = self._trial = self._comparison = None
        for child in self._children:
            self._dismiss(child)
        stopped = self._stopped.wait() if self._children else succeed(None)
        return stopped.addCallback(lambda _: self._ticks.stop() if self._ticks.running else None)

    # The versions on the disk

    def _read(self) -> Versions:
        installed = self._installation.version
        directory = self._installation.directory
        keys = self._installation.keys

        def is_usable(version: str) -> bool:
            with suppress(OSError, ValueError):
                return version == installed or (
                    version_key(version) > version_key(installed)
                    and any(key in (directory / version / SIGNERS_FILE).read_text().split() for key in keys)
                )
            return False

        with suppress(OSError, ValueError):
            stored = msgspec.json.decode((directory / VERSIONS_FILE).read_bytes(), type=Versions)
            usable = [version for version in (stored.current, stored.previous) if is_usable(version)]
            current = usable[0] if usable else ""
            previous = usable[1] if len(usable) > 1 else ""
            floor = max(stored.floor or installed, installed, key=version_key)
            return Versions(current or installed, previous, floor)
        return Versions(installed, floor=installed)

    def _store(self, versions: Versions) -> None:
        write_private(self._installation.directory / VERSIONS_FILE, msgspec.json.encode(versions))
        self._versions = self._stored = versions

    # Processes

    def _spawn(self, version: str) -> _Child:
        installation = self._installation
        if version == installation.version:
            program = installation.command
        else:
            program = command_of(installation.directory / version)
        process, pipes = spawn([*program, *installation.arguments], installation.environment)
        child = _Child(version, process, pipes, heard=self._now, since=self._now)
        self._children.append(child)
        pipes.listen(partial(self._from_thread, self._heard, child))
        Thread(target=lambda: self._from_thread(self._ended, child, process.wait()), daemon=True).start()
        return child

    def _brief(self, child: _Child, role: str, ended: str = "", problem: str = "", unconnected: bool = False) -> None:
        briefing = LauncherBriefing(
            role=role,
            directory=str(self._installation.directory),
            installed=self._installation.version,
            previous=self._versions.previous,
            floor=self._versions.floor,
            running=tuple(each.version for each in self._children),
            ended=ended,
            problem=problem,
            unconnected=unconnected,
            ports=self._serving.pulse.ports if self._serving is not None else (),
        )
        child.pipes.send(briefing)

    def _dismiss(self, child: _Child) -> None:
        child.deadline = self._now + self._installation.grace_period + _EXIT_TIME
        child.pipes.close()

    def _tick(self) -> None:
        self._now += 1
        if self._now >= MAX_START:
            self._started.notify(None)
        self._compare()
        for child in self._children:
            if self._now - child.heard > MAX_SILENCE:
                child.hangs = True
                child.process.kill()
            elif self._now > child.deadline and child is self._trial:
                missing = sorted(self._missing(child))
                what = f"connect the endpoint {missing[0]}" if missing else "connect and check in"
                self._end_trial(child.version, f"did not {what} within {MAX_TRIAL}s", unconnected=True)
            elif self._now > child.deadline:
                child.process.kill()

    def _heard(self, child: _Child, pulse: Pulse) -> None:
        was_connected = child.is_connected
        child.heard = self._now
        child.pulse = pulse
        if child.is_connected != was_connected:
            child.since = self._now
        if child is self._trial and pulse.started and pulse.online and not self._missing(child):
            self._promote(child)
        elif child is self._comparison and pulse.started and self._serving is None:
            self._comparison = None
            self._dismiss(child)
            self._serve()
        elif child is self._serving and pulse.started:
            self._is_last_attempt = False
            self._started.notify(None)
            if self._versions != self._stored:
                with suppress(OSError):  # The next pulse tries again.
                    self._store(self._versions)
        if child is self._serving and pulse.trial and self._trial is None:
            self._try(pulse.trial)

    def _ended(self, child: _Child, status: int) -> None:
        self._children.remove(child)
        child.pipes.close()
        if status >= 0:
            problem = f"exited with status {status}"
        else:
            problem = f"was ended by signal {-status}"
        problem = f"did not respond for {MAX_SILENCE}s" if child.hangs else problem
        if child is self._comparison:
            self._comparison = None
            if self._serving is None:
                self._exit(problem, status)
        elif child is self._trial:
            self._end_trial(child.version, f"{problem} during its trial")
        elif child is self._serving:
            has_started = child.pulse.started
            self._failed(problem, status, is_final=child.hangs and not has_started, has_started=has_started)
        elif self._serving is not None:
            self._brief(self._serving, SERVING)
        elif not (self._children or self.running):
            self._stopped.notify(None)

    # Serving

    def _serve(self, ended: str = "", problem: str = "") -> None:
        try:
            self._serving = self._spawn(self._versions.current)
        except OSError as error:
            self._failed(f"cannot be started: {reason_of(error)}", 1)
        else:
            self._brief(self._serving, SERVING, ended, problem)

    def _failed(self, problem: str, status: int, *, is_final: bool = False, has_started: bool = False) -> None:
        """Restart the serving version, or go back to the version before it."""
        version = self._versions.current
        installed = self._installation.version
        trial = self._trial
        self._serving = None
        self._trial = None
        if trial is not None:  # It may have taken the memory. The serving version limits the repetitions.
            self._dismiss(trial)
        else:
            self._failures = [*(each for each in self._failures if each > self._now - _FAILURE_MEMORY), self._now]
        if version == installed:
            self._exit(problem, status)
        elif not is_final and (trial or (self._now >= self._probation_end and len(self._failures) < _MAX_FAILURES)):
            _log.warn("version {version} {problem}, and is restarted", version=version, problem=problem)
            self._serve()
        elif not (is_final or has_started or self._is_last_attempt) and self._start_comparison(installed):
            _log.warn("version {version} {problem}; trying the installed version", version=version, problem=problem)
            self._is_last_attempt = True
        else:
            if not is_final:
                problem += " soon after its trial" if self._now < self._probation_end else " and has failed repeatedly"
            self._versions = replace(self._versions, current=self._versions.previous or installed, previous="")
            self._failures = []
            self._probation_end = 0
            self._is_last_attempt = False
            _log.warn(
                "version {version} {problem}; going back to {former}",
                version=version,
                problem=problem,
                former=self._versions.current,
            )
            self._serve(version, problem)

    def _exit(self, problem: str, status: int) -> None:
        """Leave a failure of the installed version to the service manager."""
        _log.warn("the agent {problem}", problem=problem)
        self.exited.callback(status if status >= 0 else 1)

    def _start_comparison(self, version: str) -> bool:
        with suppress(OSError):
            self._comparison = self._spawn(version)
            self._brief(self._comparison, TRIAL)
        return self._comparison is not None

    def _compare(self) -> None:
        """Give up a version that stays without a connection while the version before it gets one."""
        serving = self._serving
        other = self._comparison
        installed = self._installation.version
        if serving is None:
            return
        if other is None:
            limit = MAX_OFFLINE if serving.pulse.started else MAX_START
            if serving.version != installed and not serving.is_connected and self._now - serving.since > limit:
                serving.since = self._now
                self._start_comparison(self._versions.previous or installed)
        elif serving.is_connected or self._now - other.since > _LEAD:
            self._comparison = None
            self._dismiss(other)
            if other.is_connected and not serving.is_connected and self._now - serving.since > _LEAD:
                serving.process.kill()  # It has no requests, and its successor needs its ports.
                self._failed(f"could not connect, but version {other.version} could", 1, is_final=True)

    # The trial

    def _try(self, version: str) -> None:
        try:
            version_key(version)
            self._trial = self._spawn(version)
        except (OSError, ValueError) as error:
            reason = reason_of(error) if isinstance(error, OSError) else error
            self._end_trial(version, f"cannot be started: {reason}")
        else:
            self._trial.deadline = self._now + MAX_TRIAL
            self._brief(self._trial, TRIAL)

    def _missing(self, trial: _Child) -> frozenset[str]:
        if self._serving is not None:
            return self._serving.pulse.endpoints - trial.pulse.endpoints
        return frozenset()

    def _end_trial(self, version: str, problem: str, *, unconnected: bool = False) -> None:
        trial = self._trial
        self._trial = None
        if trial is not None:
            self._dismiss(trial)
        if self._serving is not None:
            self._brief(self._serving, SERVING, version, problem, unconnected)

    def _promote(self, trial: _Child) -> None:
        current = self._versions.current
        floor = self._versions.floor
        previous = current if version_key(current) < version_key(trial.version) else ""
        try:
            self._store(Versions(trial.version, previous, max(floor, previous or floor, key=version_key)))
        except OSError as error:
            self._end_trial(trial.version, f"cannot be recorded in {self._installation.directory}: {reason_of(error)}")
            return
        _log.info("version {version} has passed its trial, and takes over", version=trial.version)
        former = self._serving
        self._serving = trial
        self._trial = None
        trial.deadline = float("inf")
        self._failures = []
        self._probation_end = self._now + PROBATION
        if former is not None:
            self._brief(former, RETIRED)
            self._dismiss(former)
        self._brief(trial, SERVING)
