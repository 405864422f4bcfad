"""Carries out the fleet's requests for another version, in the process that serves.

Invariants:

- Nothing is unpacked before its checksum has matched a manifest that an update key has signed for this version.
- The agent goes back only to the version that it ran just before, and never below the launcher's floor.
- Only one step runs at a time, and a trial is never interrupted, so no folder is removed while the launcher needs it.
- A request that was refused or has failed is not tried again. A problem of the network or the nodes is neither.
- A download stays until its update has ended or another download begins, so a withdrawn request loses nothing.
- A service that was down before a trial counts against no version; ``docs/internals/updates.md`` explains how.
"""

from __future__ import annotations

import errno
import os
import random
import shutil
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

import attrs
import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.agent.check_in import CheckIn
from pico.agent.update import folders
from pico.agent.update.contract import ATTEMPT_FILE, SERVING, TRIAL, TURNED_AWAY_FILE, LauncherBriefing
from pico.agent.update.download import Downloader
from pico.base.state_files import write_private
from pico.config.kinds import parse_hours
from pico.dialing.identity import reason_of
from pico.dialing.machine import system_name
from pico.errors import PicoError
from pico.net.waiters import Waiters, background
from pico.tunnel.handshake import DialError
from pico.wire.check_in import (
    APPLIED,
    DOWNLOADING,
    FAILED,
    ON_TRIAL,
    OUTSIDE_WINDOW,
    REFUSED,
    WAITING,
    Instructions,
    Report,
    UpdateReport,
    UpdateRequest,
)
from pico.wire.releases import MANIFEST, SIGNATURE, BadRelease, ReleaseKey, archive_name, signers, verify, version_key

_log = Logger(namespace="update")

_T = TypeVar("_T")

#: The seconds before the first and before the latest repetition after a temporary problem.
_FIRST_DELAY: Final = 5.0
_LONGEST_DELAY: Final = 1800.0

#: Seconds between the check-ins that show, during a trial, that the nodes can be reached.
PROBE_INTERVAL: Final = 10.0

#: Seconds within which the nodes have recorded that a service fails.
_NOTICE_TIME: Final = 10.0

#: An update needs this many times the size of its archive on the disk.
_ROOM: Final = 5

#: An attempt fails when this many of its trials have ended together with the serving process.
_MAX_INTERRUPTIONS: Final = 3


class _Extras(msgspec.Struct):
    """What :data:`ATTEMPT_FILE` holds besides the report.

    :ivar omits_stale: whether the writer leaves stale endpoints out of its pulses. Versions up to 0.4.0 do not.
    """

    interruptions: int = 0
    omits_stale: bool = False


class _TrialFailed(Exception):
    """The version is bad."""


@attrs.frozen(kw_only=True)
class UpdateLimits:
    """What the agent's own configuration allows.

    :ivar window: see ``update_window``.
    """

    keys: Sequence[ReleaseKey]
    window: str = ""

    def is_open(self, now: time.struct_time) -> bool:
        if not self.window:
            return True
        start, end = parse_hours(self.window)
        return (now.tm_hour * 60 + now.tm_min - start) % 1440 < (end - start) % 1440


class Served(Protocol):
    """The part of :class:`pico.agent.service.AgentService` that an updater uses."""

    @property
    def ready_endpoints(self) -> frozenset[str]: ...
    @property
    def unresolved_endpoints(self) -> frozenset[str]: ...
    async def find_stale_endpoints(self) -> frozenset[str]: ...
    def has_dead_service(self) -> Deferred[bool]: ...


@attrs.frozen(kw_only=True)
class Tools:
    """What an updater uses of its process.

    :ivar in_thread: runs a function that blocks.
    :ivar ask_for_trial: asks the launcher to try a version.
    """

    clock: IReactorTime
    downloader: Downloader
    in_thread: Callable[[Callable[[], Any]], Deferred[Any]]
    ask_for_trial: Callable[[str], object]
    agent: Served
    local_time: Callable[[], time.struct_time] = time.localtime


class Updater:
    """The :class:`~pico.agent.check_in.InstructionHandler` for updates."""

    def __init__(
        self, version: str, limits: UpdateLimits, briefing: LauncherBriefing, check_in: CheckIn, tools: Tools
    ) -> None:
        """:param version: the version of this process.
        :param briefing: the launcher's first message.
        """
        self._version = version
        self._limits = limits
        self._briefing = briefing
        self._check_in = check_in
        self._tools = tools
        self._directory = Path(briefing.directory)
        self._request: UpdateRequest | None = None
        self._briefed: Waiters[None] = Waiters()
        self._work: Deferred[None] | None = None
        #: The wait that another request interrupts.
        self._step: Deferred[Any] | None = None
        self._is_stopped = False
        self._needs_download = True
        self._delay = _FIRST_DELAY
        #: The briefing that has ended a trial, until :meth:`_try` takes it.
        self._verdicts: list[LauncherBriefing] = []
        #: The open endpoints that the latest trial need not connect, because their names no longer resolve.
        self._stale: frozenset[str] = frozenset()
        self._attempt = UpdateReport()
        extras = _Extras()
        with suppress(OSError, ValueError):
            stored = (self._directory / ATTEMPT_FILE).read_bytes()
            self._attempt = msgspec.json.decode(stored, type=UpdateReport)
            extras = msgspec.json.decode(stored, type=_Extras)
        self._interruptions = extras.interruptions
        self._serving_omits_stale = extras.omits_stale
        if briefing.role == SERVING:
            self._begin_serving()

    @property
    def is_online(self) -> bool:
        """Whether this process has checked in, and has a tunnel."""
        return self._check_in.has_checked_in and any(each.tunnels for each in self._check_in.token.listeners)

    @property
    def endpoints(self) -> frozenset[str]:
        """The endpoints for a pulse. A trial succeeds when it has all the endpoints of the serving process."""
        agent = self._tools.agent
        # Without a connection, any endpoint would make the launcher count the process as connected.
        if self._briefing.role == TRIAL and self.is_online and not self._serving_omits_stale:
            return agent.ready_endpoints | agent.unresolved_endpoints
        return agent.ready_endpoints - self._stale

    def briefed(self, briefing: LauncherBriefing) -> None:
        former = self._briefing
        self._briefing = briefing
        if (former.role, briefing.role) == (TRIAL, SERVING):
            self._begin_serving()
            self.follow(self._check_in.instructions)
        elif briefing.role != SERVING:
            self.stop()
        elif briefing.ended:
            self._verdicts = [briefing]
        self._briefed.notify(None)

    def _begin_serving(self) -> None:
        """Record what has become of the latest attempt."""
        attempt = self._attempt
        briefing = self._briefing
        if attempt.version == self._version:
            self._report(attempt, APPLIED)
        elif attempt.version and attempt.version == briefing.ended:
            self._report(attempt, FAILED, f"version {attempt.version} {briefing.problem}")
        elif attempt.state == APPLIED and version_key(attempt.version) < version_key(briefing.installed):
            self._report(attempt, REFUSED, f"version {briefing.installed} has been installed since")
        elif attempt.state == APPLIED:
            self._report(attempt, FAILED, f"the agent has started version {self._version} instead")
        elif attempt.state == ON_TRIAL:
            self._interruptions += 1
            state = WAITING if self._interruptions < _MAX_INTERRUPTIONS else FAILED
            self._report(attempt, state, f"the agent was restarted during {self._interruptions} of the trials")

    # InstructionHandler

    def follow(self, instructions: Instructions) -> None:
        # Stored instructions may have been withdrawn long ago.
        if self._briefing.role != SERVING or not self._check_in.has_checked_in:
            return
        former = self._request
        self._request = instructions.update and replace(instructions.update, by="")
        if self._work is None:
            self._work = Deferred.fromCoroutine(self._run())
            background(self._work, _log, "updating the agent")
        elif self._request != former and self._step is not None:
            self._step.cancel()

    def add_to(self, report: Report) -> Report:
        keys = tuple(key.fingerprint for key in self._limits.keys)
        briefing = self._briefing
        previous = briefing.previous if briefing.previous == briefing.floor else ""
        return replace(
            report, update=replace(self._attempt, keys=keys, installed=briefing.installed, previous=previous)
        )

    def stop(self) -> None:
        self._is_stopped = True
        if self._work is not None:
            self._work.cancel()

    def _report(self, request: UpdateRequest | UpdateReport, state: str, problem: str = "") -> None:
        attempt = UpdateReport(version=request.version, attempt=request.attempt, state=state, problem=problem[:255])
        if attempt == self._attempt:
            return
        if attempt.attempt != self._attempt.attempt:
            self._interruptions = 0
        self._attempt = attempt
        self._needs_download = state not in (APPLIED, REFUSED, FAILED)
        log = _log.warn if state in (REFUSED, FAILED) else _log.info
        log("update to {version!r}: {state}", version=request.version, state=f"{state}: {problem}".removesuffix(": "))
        self._check_in.changed()
        if state not in (WAITING, DOWNLOADING):
            extras = _Extras(self._interruptions, omits_stale=True)
            stored = msgspec.to_builtins(attempt) | msgspec.to_builtins(extras)
            with suppress(OSError):  # After a restart, the agent then tries once more.
                write_private(self._directory / ATTEMPT_FILE, msgspec.json.encode(stored))

    # The steps

    async def _run(self) -> None:
        while not self._is_stopped:
            request = self._request
            with suppress(CancelledError):
                if request is not None:
                    await self._carry_out(request)
                elif self._attempt.state in (WAITING, DOWNLOADING):
                    self._attempt = UpdateReport()
                    self._check_in.changed()
                briefed = self._briefed.wait()  # A version that has drained no longer needs its folder.
                await self._tidy(downloads=not self._needs_download)
                await self._interruptible(request, briefed)

    async def _interruptible(self, request: UpdateRequest | None, step: Deferred[_T] | Coroutine[Any, Any, _T]) -> _T:
        """Wait for a step, and raise ``CancelledError`` if the request is replaced."""
        self._step = waiting = step if isinstance(step, Deferred) else Deferred.fromCoroutine(step)
        try:
            if request != self._request:
                waiting.cancel()
            result = await waiting
        finally:
            self._step = None
        if request != self._request or self._is_stopped:
            raise CancelledError
        return result

    async def _carry_out(self, request: UpdateRequest) -> None:
        attempt = self._attempt
        is_same = (attempt.version, attempt.attempt) == (request.version, request.attempt)
        if request.version == self._version:
            self._report(request, APPLIED)
        elif not (is_same and attempt.state in (REFUSED, FAILED)):
            try:
                await self._update(request)
            except BadRelease as error:
                self._report(request, REFUSED, str(error))
            except _TrialFailed as error:
                self._report(request, FAILED, str(error))
            except OSError as error:
                self._report(request, REFUSED, f"cannot write to {self._directory}: {reason_of(error)}")
            except CancelledError:
                raise
            except Exception as error:
                # Only another update can repair such a bug, so the next request must still be carried out.
                _log.failure("updating the agent failed")
                self._report(request, FAILED, f"internal error: {type(error).__name__}")

    async def _update(self, request: UpdateRequest) -> None:
        version = request.version
        briefing = self._briefing
        self._delay = _FIRST_DELAY
        if version_key(version) < version_key(briefing.installed):
            raise BadRelease(f"the agent does not go below its installed version, {briefing.installed}")
        if version_key(version) < version_key(self._version) and version != briefing.previous:
            raise BadRelease(f"the agent did not run {version} just before {self._version}, so it does not go back")
        if version_key(version) < version_key(briefing.floor or version):
            raise BadRelease(f"the agent has been updated from {briefing.floor}, so it does not go below that version")
        is_unpacked = version == briefing.previous
        nodes_left = self._tools.downloader.node_count
        while True:
            try:
                if not is_unpacked:
                    await self._wait_for_window(request)
                    await self._fetch(request)
                    is_unpacked = True
                await self._wait_for_window(request)
                await self._try(request)
            except BadRelease:  # Another node may have a good copy.
                self._tools.downloader.use_next_node()
                if (nodes_left := nodes_left - 1) <= 0:
                    raise
            except PicoError as error:
                self._report(request, WAITING, str(error))
                asked = error.retry_after if isinstance(error, DialError) else 0.0
                seconds = (asked or self._delay) * (1 + random.random() / 2)
                self._delay = min(2 * self._delay, _LONGEST_DELAY)
                await self._interruptible(request, deferLater(self._tools.clock, seconds))

    async def _wait_for_window(self, request: UpdateRequest) -> None:
        """Wait until an update may begin. Going back may begin at any time."""
        while request.version != self._briefing.previous and not self._limits.is_open(self._tools.local_time()):
            self._report(request, WAITING, f"{OUTSIDE_WINDOW} {self._limits.window}")
            await self._interruptible(request, deferLater(self._tools.clock, 30.0))

    def _tidy(self, *others: str, downloads: bool) -> Deferred[None]:
        if self._is_stopped:
            raise CancelledError
        keep = (self._version, self._briefing.previous, *self._briefing.running, *others)
        return self._tools.in_thread(partial(folders.tidy, self._directory, keep, downloads=downloads))

    async def _fetch(self, request: UpdateRequest) -> None:
        """Download, verify and unpack a version."""
        version = request.version
        name = archive_name(system_name())
        downloader = self._tools.downloader
        in_thread = self._tools.in_thread
        self._report(request, DOWNLOADING)
        files = [await self._interruptible(request, downloader.read(version, each)) for each in (MANIFEST, SIGNATURE)]
        manifest = verify(files[0], files[1], self._limits.keys)
        if manifest.version != version:
            raise BadRelease(f"the node has sent the signed manifest of version {manifest.version} instead")
        if (signed := manifest.files.get(name)) is None:
            raise BadRelease(f"the release has no {name}")
        archive = self._directory / f"{signed.sha256[:16]}.part"
        await self._tidy(archive.name, downloads=True)
        start = folders.size_of(archive)
        if shutil.disk_usage(self._directory).free + start < _ROOM * signed.size:
            raise OSError(
                errno.ENOSPC, f"{os.strerror(errno.ENOSPC)}; {_ROOM * signed.size // 10**6 + 1} MB are needed"
            )

        def store(piece: bytes) -> Deferred[None]:
            self._delay = _FIRST_DELAY if piece else self._delay
            return in_thread(partial(folders.append, archive, piece))

        await store(b"")
        if start < signed.size:
            await self._interruptible(request, downloader.stream(version, name, start, signed.size, store))
        if not await in_thread(partial(folders.matches, archive, signed)):
            archive.unlink()
            # A power cut may have damaged the first part.
            raise (PicoError if start else BadRelease)(f"{name} does not have the signed checksum")
        keys = [key.fingerprint for key in signers(files[0], files[1]) if key in self._limits.keys]
        await in_thread(partial(folders.unpack, archive, self._directory / version, keys, is_zip=name.endswith(".zip")))
        if (found := folders.version_in(self._directory / version)) not in ("", version):
            raise BadRelease(f"{name} contains version {found}; build the release again")

    async def _try(self, request: UpdateRequest) -> None:
        """Wait for a trial. If it succeeds, this process is retired, which cancels the wait.

        :raises PicoError: the trial has failed while the nodes were busy, or this process could not reach them either.
        """
        if await self._interruptible(request, self._tools.agent.has_dead_service()):
            # The nodes would otherwise blame the version for it.
            await self._interruptible(request, deferLater(self._tools.clock, _NOTICE_TIME))
        if not self.is_online:
            raise PicoError("the agent is not connected")
        self._report(request, ON_TRIAL)
        self._verdicts = []
        self._stale = frozenset()
        was_online = True
        turned_away = self._directory / TURNED_AWAY_FILE
        turned_away.unlink(missing_ok=True)
        self._tools.ask_for_trial(request.version)
        while not self._verdicts:
            if self._is_stopped:  # The lookups do not pass a cancellation on.
                raise CancelledError
            with suppress(DeferredTimeout):
                await self._briefed.wait().addTimeout(PROBE_INTERVAL, self._tools.clock)
            if all(each.unconnected for each in self._verdicts):
                was_online = was_online and await self._can_check_in()
            self._stale = await self._tools.agent.find_stale_endpoints()
        verdict = self._verdicts.pop()
        if verdict.unconnected and not was_online:
            raise PicoError("the nodes could not be reached during the trial")
        if verdict.unconnected and turned_away.exists() and (reason := turned_away.read_text("utf-8", "replace")):
            raise PicoError(f"the nodes have turned away the version on trial: {reason}")
        is_disk_full = verdict.problem.startswith("cannot be recorded")
        raise (BadRelease if is_disk_full else _TrialFailed)(f"version {request.version} {verdict.problem}")

    async def _can_check_in(self) -> bool:
        try:
            await self._check_in.token.joined.renew()
        except PicoError:
            return False
        return self.is_online
