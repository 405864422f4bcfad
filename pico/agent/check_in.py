"""Follows the instructions of an agent's fleet: stores them, passes them to their handlers, and reports.

A check-in is a renewal of the token; see :mod:`pico.wire.check_in`.

Invariants:

- Of the processes that share an identity, only the holder of a lock follows instructions, and its successor.
- Instructions are stored before a handler sees them, and belong to one agent ID.
- A revision is never replaced by a lower revision.
- Whatever nodes send, the number of check-ins stays below what a node allows.
"""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Callable
from functools import lru_cache
from math import inf
from pathlib import Path
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.logger import Logger

from pico.base.state_files import StateFile, json_file, try_lock
from pico.config.addresses import parse_node_url
from pico.config.targets import is_host
from pico.dialing.dialer import Tunnel
from pico.dialing.identity import reason_of
from pico.dialing.listener import Listener, Watcher
from pico.dialing.token import FleetToken
from pico.wire.check_in import CHECK_IN, MAX_SERVICES_BYTES, Instructions, Report
from pico.wire.fleet import JoinResponse

_log = Logger(namespace="client")

#: Seconds for which changes are gathered before they are reported, and for which the handlers may work on new
#: instructions before the first report about them.
_GATHER: Final = 0.05
_SETTLE: Final = 0.5

#: After a burst of this many check-ins, they are this many seconds apart. A node allows 60 in a minute.
_BURST: Final = 15
_GAP: Final = 1.5

#: Seconds between attempts to get the lock. A successor tries much more often, for a limited time.
_LOCK_INTERVAL: Final = 1.0
_HANDOVER_INTERVAL: Final = 0.002
_HANDOVER: Final = 10.0

#: The number of announced revisions that are remembered.
_REMEMBERED: Final = 16

#: Stands in for the reason why an agent is not connected, until an attempt has failed.
STILL_TRYING: Final = "still trying"

_NO_INSTRUCTIONS: Final = Instructions(revision=0)


class InstructionHandler(Protocol):
    """Carries out one kind of instruction. It calls :meth:`CheckIn.changed` when it has something new to report."""

    def follow(self, instructions: Instructions) -> None:
        """Called with the stored instructions when the process begins to follow them, and after every check-in."""

    def add_to(self, report: Report) -> Report:
        """Return the report with this handler's fields. They must not change by themselves, as the time does."""

    def stop(self) -> None:
        """Called when the agent stops."""


class StoredInstructions(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the file beside the identity.

    :ivar clock_error: the seconds by which the agent's clock was ahead of the node's when the instructions arrived.
    """

    agent: str
    instructions: Instructions = _NO_INSTRUCTIONS
    clock_error: float = 0.0


def instructions_file(identity: str) -> StateFile[StoredInstructions]:
    """Return the file with the instructions for the identity at a path."""
    return json_file(Path(f"{identity}.instructions"), StoredInstructions)


class CheckIn(Service):
    """The check-ins of one process. It follows no instructions until it has a handler.

    :ivar is_following: whether this process holds the lock.
    :ivar has_checked_in: whether a check-in has succeeded since it got the lock.
    :ivar is_guest: whether it follows without the lock, and then stores nothing, as a version on trial does, or an
        agent on a read-only disk.
    """

    def __init__(
        self,
        token: FleetToken,
        make_control: Callable[[Watcher], Listener],
        clock: IReactorTime,
        time_of_day: Callable[[], float],
    ) -> None:
        """:param make_control: creates a listener for the empty endpoint."""
        self.token = token
        self.is_following = self.has_checked_in = self.is_guest = False
        self._make_control = make_control
        self._clock = clock
        self._time_of_day = time_of_day
        self._file = instructions_file(token.joined.connect.identity)
        self._handlers: list[InstructionHandler] = []
        self._stored = StoredInstructions(agent="")
        #: What has to be added to the monotonic clock to get the time on the nodes' clocks.
        self._offset = time_of_day() - clock.seconds()
        self._lock: int | None = None
        self._lock_timer: IDelayedCall | None = None
        #: Whether another process had the lock at the latest attempt.
        self._was_locked = False
        #: When a successor stops being a guest.
        self._handover_end = inf
        self._warning = ""
        #: The revisions that nodes have announced since the latest check-in began, and before that.
        self._announced: deque[int] = deque(maxlen=_REMEMBERED)
        self._handled: deque[int] = deque(maxlen=_REMEMBERED)
        #: The report of the latest check-in, and whether a node has received it.
        self._sent: Report | None = None
        self._is_delivered = True
        self._due = inf
        self._not_before = -inf
        self._control: Listener | None = None
        self._control_log = _ControlLog()
        self._control_timer: IDelayedCall | None = None

    @property
    def instructions(self) -> Instructions:
        return self._stored.instructions

    @property
    def has_lock(self) -> bool:
        return self._lock is not None

    @property
    def is_connected(self) -> bool:
        return any(each.tunnels for each in self.token.listeners)

    @property
    def connection(self) -> str:
        """Says whether the agent is connected to its fleet, or why not."""
        joined = self.token.joined
        node = parse_node_url(joined.connect.url[0]).authority.decode()
        if self.is_connected:
            return f"connected to {node} as {joined.identity.full_name}"
        return f"not connected to {node}: {self._control_log.problem or STILL_TRYING}"

    @property
    def node_names(self) -> tuple[str, ...]:
        """The hostnames of the nodes, the one that clients usually send first."""
        return _names_of(self.instructions.node_names, self.token.joined.connect.url)

    def node_time(self) -> float:
        """Return the time on the nodes' clocks, in seconds since the epoch."""
        return self._clock.seconds() + self._offset

    def clock_error(self) -> float:
        """Return the seconds by which this machine's clock is ahead of the nodes' clocks."""
        return self._time_of_day() - self.node_time()

    def add(self, handler: InstructionHandler) -> None:
        """Add a handler, before or after the start."""
        self._handlers.append(handler)
        if self.is_following:
            self._tell(handler)
            self.changed()
        elif self.running and len(self._handlers) == 1:
            self.resume()

    def changed(self, *, settling: bool = False) -> None:
        """Check in soon, if the report differs from the report that the node has.

        :param settling: whether further changes are about to follow, so that the report should wait a little longer.
        """
        self._due = min(self._due, self._clock.seconds() + (_SETTLE if settling else _GATHER))
        self.token.reschedule()

    def startService(self) -> None:
        Service.startService(self)
        if self._handlers:
            self.resume()

    def stopService(self) -> Deferred[None]:
        Service.stopService(self)
        stopped = self.pause()
        for handler in self._handlers:
            handler.stop()
        return stopped

    # The lock

    def resume(self) -> None:
        """Follow instructions as soon as no other process does."""
        if self._lock is not None or (self._lock_timer is not None and self._lock_timer.active()):
            return
        identity = self.token.joined.connect.identity
        try:
            if self._clock.seconds() >= self._handover_end:
                self.is_guest = False
                self._handover_end = inf
            self._lock = self._try_lock(identity)
            was_locked = self._was_locked
            self._was_locked = self._lock is None
            if was_locked and self._lock is not None and not self.is_guest:
                self._unlock()  # The successor of the process that has stopped comes first.
            elif self._lock is None and not self.is_guest:
                self.pause()
                self._warn(
                    f"another process with the identity {identity} follows the fleet's instructions until it stops"
                )
            elif not self.is_following:
                self._take_over(self._file.read())
            else:
                self._save()
            if self._lock is not None:
                return
        except OSError as error:
            self._unlock()
            self._warn(
                f"cannot follow the fleet's instructions, because the files beside {identity} cannot be used: "
                f"{reason_of(error)}; set connect.identity to a file on a writable disk"
            )
        interval = _HANDOVER_INTERVAL if self._handover_end < inf else _LOCK_INTERVAL
        self._lock_timer = self._clock.callLater(interval, self.resume)

    def inherit(self) -> None:
        """As a guest, take the lock that a retired process is about to release, before any other process does."""
        self._handover_end = self._clock.seconds() + _HANDOVER
        if self._lock_timer is not None and self._lock_timer.active():
            self._lock_timer.reset(0)

    def _try_lock(self, identity: str) -> int | None:
        try:
            return try_lock(Path(f"{identity}.lock"))
        except OSError as error:
            if error.errno not in (errno.EROFS, errno.ENOSPC):
                raise
            if not self.is_guest:
                _log.warn(
                    "cannot write beside {identity}: {reason}; new instructions are lost when the agent restarts",
                    identity=identity,
                    reason=reason_of(error),
                )
            self.is_guest = True
            return None

    def pause(self) -> Deferred[None]:
        """Let another process follow the instructions, until :meth:`resume`. The handlers continue with what they have.

        :return: fires when the control tunnel has closed.
        """
        for timer in (self._lock_timer, self._control_timer):
            if timer is not None and timer.active():
                timer.cancel()
        self._unlock()
        if self.is_following:
            self.is_following = self.has_checked_in = False
            self.token.follower = self.token.joined.reporter = None
            self.token.unwatch(self.tunnels_changed)
        return self._stop_control()

    def _unlock(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _take_over(self, stored: StoredInstructions | None) -> None:
        if self._warning:
            _log.info("this process follows the fleet's instructions from now on")
        agent = self.token.joined.identity.id
        if stored is not None and stored.agent == agent:
            self._stored = stored
        else:
            self._stored = StoredInstructions(agent=agent)
        # A machine without a clock chip starts in the past.
        now = max(self._time_of_day() - self._stored.clock_error, self.instructions.now)
        self._offset = now - self._clock.seconds()
        self._warning = ""
        self._sent = None
        self._is_delivered = True
        self.is_following = True
        self.token.follower = self.token.joined.reporter = self
        for listener in self.token.listeners:
            if any(CHECK_IN not in tunnel.capabilities for tunnel in listener.tunnels):
                listener.replace()
        self.token.watch(self.tunnels_changed)
        for handler in self._handlers:
            self._tell(handler)
        self.tunnels_changed()
        self.changed(settling=True)

    def _warn(self, text: str) -> None:
        if text != self._warning:
            self._warning = text
            _log.warn("{text}", text=text)

    # When to check in

    def revision_announced(self, revision: int) -> None:
        if revision != self.instructions.revision and revision not in (*self._announced, *self._handled):
            self._announced.append(revision)
            self.changed()

    def next_check_in(self) -> float:
        # After a failure, the token's own plan decides when to try again.
        is_behind = any(revision != self.instructions.revision for revision in self._announced)
        if self._due < inf and not is_behind and (not self._is_delivered or self._build() == self._sent):
            self._due = inf
        return max(self._due, self._not_before)

    def begin(self) -> None:
        self._handled.extend(self._announced)
        self._announced.clear()
        self._is_delivered = False
        self._due = inf
        self._not_before = max(self._not_before, self._clock.seconds() - _BURST * _GAP) + _GAP

    # The exchange

    def report(self, agent: str) -> Report:
        self._sent = self._build()
        if agent != self._stored.agent:  # A new agent inherits nothing.
            self._sent = replace(self._sent, revision=0, services=(), diagnosis=None)
        return self._sent

    def _build(self) -> Report:
        report = Report(revision=self.instructions.revision, update=self.token.joined.update)
        for handler in self._handlers:
            report = handler.add_to(report)
        return report

    def granted(self, grant: JoinResponse) -> None:
        stored = self._stored if grant.id == self._stored.agent else StoredInstructions(agent=grant.id)
        new = grant.instructions
        if new is not None and new.now > 0:
            self._offset = new.now - self._clock.seconds()
        if new is not None:
            new = replace(
                new, services=tuple(each.completed_from(stored.instructions.services) for each in new.services)
            )
        if new is not None and self._accepts(new, stored.instructions):
            stored = replace(stored, instructions=new, clock_error=self.clock_error())
        self._stored = stored
        self._save()
        self._is_delivered = True
        self.has_checked_in = self._sent is not None
        self._due = inf
        self.changed(settling=True)
        for handler in self._handlers:
            self._tell(handler)

    def _save(self) -> None:
        if self._lock is not None:
            self._file.save(lambda _: self._stored, "the agent loses the fleet's new instructions when it restarts")

    def _accepts(self, new: Instructions, stored: Instructions) -> bool:
        if new.revision < stored.revision:
            self._warn(
                f"the fleet's instructions have revision {new.revision}, so the agent keeps revision "
                f"{stored.revision}; the fleet's database may have been restored from a backup"
            )
        elif len(msgspec.json.encode(new.services)) > MAX_SERVICES_BYTES:
            self._warn(f"revision {new.revision} of the fleet's instructions is too large, so the agent ignores it")
        else:
            self._warning = ""
        return not self._warning

    def _tell(self, handler: InstructionHandler) -> None:
        with _log.failuresHandled("following the fleet's instructions failed"):
            handler.follow(self.instructions)

    # The control tunnel

    def tunnels_changed(self) -> None:
        if self._control_timer is None or not self._control_timer.active():
            self._control_timer = self._clock.callLater(0, self._check_control)

    def _check_control(self) -> None:
        others = [each for each in self.token.listeners if each is not self._control]
        if any(CHECK_IN in tunnel.capabilities for each in others for tunnel in each.tunnels):
            self._control_log.problem = ""
            self._stop_control()
        elif self._control is None and not any(each.is_connecting for each in others):
            self._control = self._make_control(self._control_log)
            self._control.start()

    def _stop_control(self) -> Deferred[None]:
        control = self._control
        self._control = None
        if control is not None:
            return control.stop(0).addCallback(lambda _: control.close())
        return succeed(None)


@lru_cache(maxsize=1)
def _names_of(names: tuple[str, ...], urls: tuple[str, ...]) -> tuple[str, ...]:
    # A check sends the first name to a service, so a node must not be able to put a request into it.
    return (*filter(is_host, names), *(parse_node_url(each).host.lower() for each in urls))


class _ControlLog:
    """Logs the state of a control tunnel."""

    def __init__(self) -> None:
        self.problem = ""

    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        self.problem = ""
        _log.info("connected to {url}; waiting for the fleet's instructions", url=tunnel.url)

    def refused(self, endpoint: str, reason: str) -> None:
        self.lost(endpoint, reason, 0.0)

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        if reason != self.problem:
            self.problem = reason
            _log.warn("no connection for the fleet's instructions: {reason}", reason=reason)
