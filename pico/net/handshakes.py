"""Gives new connections a bounded share of each turn of the reactor, so that a crowd of them delays nothing else.

A *step* of a handshake is the creation of a connection's protocol, or one of the connection's first reads. Steps run at
once unless a turn has become long. Further steps wait for later turns, in this order:

- Groups take turns. A group is a port and a TLS server name, so visitors, probes and other nodes do not wait behind
  thousands of agents, even on a shared port.
- Within a group, connections that have begun go before those that have not.
- Of the others, the oldest goes first. If it has waited for long, the newest does: in a queue that stays long, the
  oldest client is always about to give up, and would do so in the middle of its handshake.

A connection that has not begun is only an accepted socket. It has no timeout yet, and if its client gives up meanwhile,
it costs no TLS handshake.
"""

from __future__ import annotations

import select
import socket
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable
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

#: The newest client goes first while the oldest has waited between these numbers of seconds. After the second, the
#: oldest is served, or more likely skipped, so that its socket is closed at last.
LONG_WAIT: Final = 5.0
MAX_WAIT: Final = 30.0

#: How many reads of a connection count as its handshake. An SSH client needs about this many to log in.
HANDSHAKE_READS: Final = 8

#: The maximum number of accepted sockets that wait. Further clients stay in the kernel's backlog.
MAX_WAITING: Final = 20_000

#: First bytes after which a client must send more: a TLS handshake, or a request for a tunnel.
_DIALOGUES: Final = (b"\x16\x03", *(b"GET " + path for path in TUNNEL_PATHS))

#: The number of bytes that are searched for a server name.
_PEEKED: Final = 4096

_Step = Callable[[], object]

#: Steps, each with the time at which it was added.
_Steps = deque[tuple[float, _Step]]


class HandshakeQueue:
    """The steps of all handshakes of one reactor that wait for their turn.

    :ivar deadline: the time until which steps may run in this turn. The reactor sets it to 0 when a turn begins.
    :ivar room: how many more accepted sockets may wait.
    """

    def __init__(self, clock: IReactorTime, max_waiting: int = MAX_WAITING) -> None:
        self._clock = clock
        #: For each group, the steps of the connections that have begun, and of those that have not.
        self._groups: OrderedDict[Hashable, tuple[_Steps, _Steps]] = OrderedDict()
        self._is_paused = False
        self._paused_at = 0.0
        self.deadline = 0.0
        self.room = max_waiting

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

    def add(self, group: Hashable, step: _Step, *, has_begun: bool) -> None:
        """Run a step in a later turn."""
        steps = self._groups.get(group)
        if steps is None:
            steps = self._groups[group] = deque(), deque()
        steps[0 if has_begun else 1].append((self._clock.seconds(), step))
        self.room -= not has_begun

    def _pause(self) -> None:
        self._is_paused = True
        self._paused_at = self._clock.seconds()
        self._clock.callLater(0, self._continue)

    def _continue(self) -> None:
        groups, now = self._groups, self._clock.seconds()
        end = now + min(max(SHARE, (now - self._paused_at) / 2), MAX_SHARE)
        while groups and self._clock.seconds() < end:
            group, (begun, new) = groups.popitem(last=False)
            self.room += not begun
            is_late = not begun and LONG_WAIT < now - new[0][0] < MAX_WAIT
            _, step = new.pop() if is_late else (begun or new).popleft()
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
