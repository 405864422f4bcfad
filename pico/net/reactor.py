"""Twisted's epoll reactor with a shorter path from the kernel to ``doRead``.

Twisted sets up a logging context around each event, and looks for timed calls before each poll. Pico does not need this
at every event, and it costs several microseconds: more than a tenth of all time, at one event per request. Events other
than plain readability take Twisted's path.

The reactor also has a hook for the end of a turn, see :class:`pico.net.turn.Turn`. A turn ends after ``TURN_EVENTS``
events at the latest. Tunnels send at the end of a turn; if that waited for all events that are ready at once, all
requests in flight would travel in one convoy, and each process on the path would be idle while the next one works.
"""

from __future__ import annotations

import errno
import resource
import select
import sys
from collections.abc import Callable

from twisted.internet import epollreactor
from twisted.internet.main import installReactor
from twisted.logger import Logger

from pico.net.handshakes import HandshakeQueue
from pico.net.kept_ports import KeptPorts

assert sys.platform == "linux"

TURN_EVENTS = 16

_READABLE = select.EPOLLIN

#: Seconds; epoll has a limit.
_LONGEST_POLL = 3600.0

_log = Logger(namespace="reactor")


class ShortEPollReactor(epollreactor.EPollReactor):
    """An epoll reactor for programs that keep no state in Twisted's logging context.

    :ivar handshakes: shares each turn between new connections and everything else.
    :ivar kept_ports: the ports that outlive this process; ``None`` if all end with it.
    """

    kept_ports: KeptPorts | None = None

    def __init__(self) -> None:
        self._turn_ends: list[Callable[[], None]] = []
        epollreactor.EPollReactor.__init__(self)
        self.handshakes = HandshakeQueue(self, resource.getrlimit(resource.RLIMIT_NOFILE)[1])

    def call_at_turn_end(self, call: Callable[[], None]) -> None:
        """Run ``call`` once, at the end of this reactor iteration."""
        self._turn_ends.append(call)

    def _end_turn(self) -> None:
        calls = self._turn_ends
        self._turn_ends = []
        for call in calls:
            try:
                call()
            except Exception:
                _log.failure("a call at the end of the turn failed")

    def mainLoop(self) -> None:  # noqa: N802 - Twisted's name
        while self._started:
            try:
                self.runUntilCurrent()
                self.doPoll(self.timeout() if self.running else 0)
                # Poll again as long as the calls above would find nothing to do.
                while self.running and not (self._newTimedCalls or self.threadCallQueue or self._justStopped):
                    timed = self._pendingTimedCalls
                    timeout = timed[0].time - self.seconds() if timed else 0.0
                    if timeout <= 0 or timeout > _LONGEST_POLL:
                        break
                    self.doPoll(timeout)
            except BaseException:
                _log.failure("unexpected error in the main loop")

    def doPoll(self, timeout: float | None) -> None:
        selectables = self._selectables
        if self._turn_ends:
            # From timed calls, which run before this, or from the end of the last turn.
            self._end_turn()
            if self._turn_ends:
                timeout = 0
        try:
            events = self._poller.poll(-1 if timeout is None else timeout, len(selectables))
        except OSError as error:
            if error.errno == errno.EINTR:
                return
            raise
        self.handshakes.deadline = 0.0
        count = 0
        for fd, event in events:
            count += 1
            if count > TURN_EVENTS and self._turn_ends:
                count = 1
                self._end_turn()
            selectable = selectables.get(fd)
            if selectable is None:
                continue
            if event != _READABLE:
                self._doReadOrWrite(selectable, fd, event)  # type: ignore[no-untyped-call]  # Twisted's
                continue
            try:
                why = selectable.doRead()
            except BaseException as error:
                # As in Twisted's reactor: this connection is lost, the others continue.
                _log.failure("reading failed")
                why = error
            if why:
                self._disconnectSelectable(selectable, why, True)  # type: ignore[no-untyped-call]  # Twisted's

        if self._turn_ends:
            self._end_turn()

    doIteration = doPoll


def install() -> ShortEPollReactor:
    """Make this the reactor of the process. Must run before ``twisted.internet.reactor`` is imported."""
    reactor = ShortEPollReactor()
    installReactor(reactor)
    return reactor
