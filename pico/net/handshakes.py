"""Gives new connections a bounded share of each turn of the reactor, so that a crowd of them delays nothing else.

A *step* of a handshake is the creation of a connection's protocol, or one of the connection's first reads. Steps run at
once unless a turn has become long. Further steps wait for later turns, in this order:

- Groups take turns. A group is a port and a TLS server name, so visitors, probes and other nodes do not wait behind
  thousands of agents, even on a shared port.
- Within a group, connections that have begun go before those that have not.
- Of the others, the oldest goes first. If it has waited for long, the newest does: in a queue that stays long, the
  oldest client is always about to give up, and would do so in the middle of its handshake.

A connection that has not begun is only an accepted socket. It has no timeout yet, and if its client gives up meanwhile,
it costs no TLS handshake. It is *shed*, which means closed, if it has waited for too long, or if it is the oldest of
the largest group while file descriptors are scarce. So every port keeps accepting, however large another crowd is.
"""

from __future__ import annotations

import select
import socket
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
from math import inf
from typing import Final

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from pico.base.names import TUNNEL_PATHS
from pico.wire.client_hello import ClientHello, ClientHelloReader

_log: Final = Logger(namespace="net")

#: Seconds after the first step of a turn from which steps wait. Waiting costs system calls, so it is only for crowds.
LONG_TURN: Final = 0.02

#: Seconds of each turn for waiting steps. If the rest of a turn is long, they get half as much as the rest, up to
#: :data:`MAX_SHARE`, so that a busy node still accepts connections.
SHARE: Final = 0.005
MAX_SHARE: Final = 0.05

#: The seconds after which the oldest client lets the newest go first, and after which it is shed.
LONG_WAIT: Final = 5.0
MAX_WAIT: Final = 10.0

#: How many reads of a connection count as its handshake. An SSH client needs about this many to log in.
HANDSHAKE_READS: Final = 8

#: The maximum number of accepted sockets that wait.
MAX_WAITING: Final = 20_000

#: The share of the file descriptors that waiting sockets leave to others. They count against no port's limit.
_RESERVE: Final = 0.05

#: This many sockets may always wait.
FEW: Final = 32

#: The maximum number of sockets that are shed for their age before each step.
_MAX_SHED: Final = 100

#: The minimum seconds between two warnings.
_WARNING_INTERVAL: Final = 60.0

#: First bytes after which a client must send more: a TLS handshake, or a request for a tunnel.
_DIALOGUES: Final = (b"\x16\x03", *(b"GET " + path for path in TUNNEL_PATHS))

#: The number of bytes that are searched for a server name.
_PEEKED: Final = 4096

_Step = Callable[[], object]

#: Steps, each with the time at which it was added and the function that closes its socket.
_Steps = deque[tuple[float, _Step, _Step]]


class HandshakeQueue:
    """The steps of all handshakes of one reactor that wait for their turn.

    :ivar deadline: the time until which steps may run in this turn. The reactor sets it to 0 when a turn begins.
    :ivar waiting: the number of accepted sockets that wait.
    :ivar shed: the number of accepted sockets that were shed, or whose clients gave up while they waited.
    """

    def __init__(self, clock: IReactorTime, max_files: float = inf, max_waiting: int = MAX_WAITING) -> None:
        """:param max_files: the limit on the file descriptors of this process."""
        self._clock = clock
        #: For each group, the steps of the connections that have begun, and of those that have not.
        self._groups: OrderedDict[Hashable, tuple[_Steps, _Steps]] = OrderedDict()
        self._is_paused = False
        self._paused_at = 0.0
        self.deadline = 0.0
        self.waiting = self.shed = 0
        self._max_waiting = max_waiting
        #: How many sockets may wait. It shrinks while file descriptors are scarce, until the crowd has gone.
        self._room: float = max_waiting
        self._scarce = max_files * (1 - _RESERVE)
        #: The group that has had the most waiting sockets recently.
        self._largest: _Steps = deque()
        self._next_warning = -inf

    def has_time(self) -> bool:
        """Return whether a step may run at once. If not, the caller must :meth:`add` it."""
        if self._is_paused:
            return False
        if not self.deadline:
            self.deadline = self._clock.seconds() + LONG_TURN
        elif self._clock.seconds() >= self.deadline:
            self._pause()
            return False
        return True

    def add(self, group: Hashable, step: _Step) -> None:
        """Run a step of a connection that has begun in a later turn."""
        self._steps_of(group)[0].append((0.0, step, step))

    def add_socket(self, group: Hashable, number: int, begin: _Step, close: _Step) -> None:
        """Call ``begin`` for an accepted socket in a later turn, or else ``close``.

        :param number: the socket's file descriptor. The system uses the lowest free number, so a high number shows that
            few are left.
        """
        new = self._steps_of(group)[1]
        new.append((self._clock.seconds(), begin, close))
        self.waiting += 1
        if len(new) > len(self._largest):
            self._largest = new
        if number >= self._scarce:
            self._room = max(FEW, min(self._room, self.waiting - 1 - (number - self._scarce)))
        while self.waiting > self._room and self._largest:
            self._shed(self._largest)

    def count_shed(self) -> None:
        """Note a connection that the process could not serve in time."""
        self.shed += 1
        if self._clock.seconds() >= self._next_warning:
            self._next_warning = self._clock.seconds() + _WARNING_INTERVAL
            _log.warn(
                "overloaded: {waiting} new connections are waiting, and {shed} could not be served in time so far; "
                "their clients will try again. If this continues, add a node",
                waiting=self.waiting,
                shed=self.shed,
            )

    def _steps_of(self, group: Hashable) -> tuple[_Steps, _Steps]:
        steps = self._groups.get(group)
        if steps is None:
            steps = self._groups[group] = deque(), deque()
        return steps

    def _shed(self, new: _Steps) -> None:
        _, _, close = new.popleft()
        self.waiting -= 1
        close()
        self.count_shed()

    def _pause(self) -> None:
        self._is_paused = True
        self._paused_at = self._clock.seconds()
        self._clock.callLater(0, self._continue)

    def _continue(self) -> None:
        groups = self._groups
        now = self._clock.seconds()
        end = now + min(max(SHARE, (now - self._paused_at) / 2), MAX_SHARE)
        while groups and self._clock.seconds() < end:
            group, (begun, new) = groups.popitem(last=False)
            for _ in range(_MAX_SHED):
                if not new or now - new[0][0] < MAX_WAIT:
                    break
                self._shed(new)
            if not (begun or new):
                continue
            self.waiting -= not begun
            is_late = not begun and now - new[0][0] > LONG_WAIT
            _, step, _ = new.pop() if is_late else (begun or new).popleft()
            if begun or new:
                groups[group] = begun, new
            try:
                step()
            except Exception:
                _log.failure("a step of a handshake failed")
        if groups:
            self._pause()
        else:
            self._is_paused = False
            self._room = self._max_waiting


def server_name_of(accepted: socket.socket) -> str:
    """Return the TLS server name that a client has sent, without reading; empty if none has arrived."""
    hello = ClientHelloReader().receive_data(_peek(accepted))
    return hello.name if isinstance(hello, ClientHello) else ""


def has_given_up(accepted: socket.socket) -> bool:
    """Return whether a client has closed its connection in the middle of a handshake.

    Other clients that have closed their sending side may still wait for a response.
    """
    if sys.platform != "linux":
        return False
    poll = select.poll()
    poll.register(accepted, select.POLLRDHUP)
    return bool(poll.poll(0)) and _peek(accepted).startswith(_DIALOGUES)


def _peek(accepted: socket.socket) -> bytes:
    try:
        return accepted.recv(_PEEKED, socket.MSG_PEEK)
    except OSError:
        return b""
