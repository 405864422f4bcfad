"""Push-pull: two members exchange their full state over a stream.

A stream carries a hundred thousand keys in the time in which datagrams carry a few thousand, which helps members that
have just joined or were disconnected for long. Both sides do the same: they send digests of all members, and then the
deltas that the other side is missing. A frame consists of a length (4 bytes) and messages. An empty frame ends the
digests, and a second empty frame ends the deltas. If the connection breaks, the changes received so far are kept.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable
from struct import Struct
from typing import cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IConsumer, IDelayedCall, IPushProducer, IReactorTime, ITCPTransport, ITransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.errors import PicoError, RemoteProtocolError
from pico.node.gossip import messages, sync
from pico.node.gossip.member import Member
from pico.node.gossip.messages import DatagramBuilder, Delta, Digest, Malformed
from pico.node.gossip.state import Event

_LENGTH = Struct("!I")

#: Maximum bytes of a received frame.
MAX_FRAME = 65_536

#: Maximum bytes of the frames that are sent.
_FRAME = 32_768

#: The fewest bytes in one read or write that count as progress.
_PROGRESS = 16_384


class _Phase(enum.IntEnum):
    DIGESTS = 0
    DELTAS = 1
    DONE = 2


class PushPull:
    """One side of a push-pull.

    After :meth:`receive_data`, call :meth:`data_to_send` until it returns nothing, which limits the memory used.

    :ivar error: the protocol error of the other side. Further input is ignored.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._digests = deque(member.peers.digests(_FRAME, limit=None))
        self._deltas: deque[sync.PendingDelta] = deque()
        self._buffer = b""
        self._receiving = _Phase.DIGESTS
        self._sending = _Phase.DIGESTS
        self._entries = 0
        self.error: RemoteProtocolError | None = None

    @property
    def done(self) -> bool:
        """Whether both sides have sent everything, and the stream can be closed."""
        return self._receiving is self._sending is _Phase.DONE

    def receive_data(self, data: bytes, now: float) -> list[Event]:
        """Process received data, split anywhere."""
        events: list[Event] = []
        self._member.counters.stream_bytes_in += len(data)
        if self.error is not None or self.done:
            return events
        buffer = self._buffer + data
        pos = 0
        while self.error is None and len(buffer) - pos >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, pos)
            end = pos + _LENGTH.size + length
            if length > MAX_FRAME:
                self._fail("a frame is too long")
            if length > MAX_FRAME or end > len(buffer):
                break
            events += self._receive_frame(buffer[pos + _LENGTH.size : end], now)
            pos = end
        self._buffer = buffer[pos:]
        return events

    def receive_eof(self) -> None:
        """Handle the end of the stream, which is an error unless the exchange is complete."""
        if not self.done and self.error is None:
            self._fail("the stream ended before everything was sent")

    def data_to_send(self, size: int = _FRAME) -> bytes:
        """Return at least one frame and about ``size`` bytes, or nothing if there is nothing to send for now."""
        made = bytearray()
        while len(made) < size and self.error is None and (frame := self._next_frame()) is not None:
            made += _LENGTH.pack(len(frame)) + frame
        self._member.counters.stream_bytes_out += len(made)
        return bytes(made)

    def _next_frame(self) -> bytes | None:
        if self._sending is _Phase.DIGESTS:
            if self._digests:
                return messages.write(self._digests.popleft())
            self._sending = _Phase.DELTAS
            return b""
        if self._sending is _Phase.DONE or self._receiving is _Phase.DIGESTS:
            return None
        builder = DatagramBuilder(_FRAME)
        while self._deltas and sync.add_deltas(builder, [self._deltas[0]], 1, self._member.counters):
            self._deltas.popleft()
        frames = builder.payloads()
        if frames:
            return frames[0]
        self._sending = _Phase.DONE
        return b""

    def _receive_frame(self, frame: bytes, now: float) -> list[Event]:
        events: list[Event] = []
        if not frame:
            self._receiving = _Phase(min(self._receiving + 1, _Phase.DONE))
            return events
        try:
            received = messages.read(frame)
        except Malformed as error:
            self._fail(str(error))
            return events
        for message in received:
            if isinstance(message, Delta) and self._receiving is _Phase.DELTAS:
                events += self._member.receive_delta(message, now)
            elif isinstance(message, Digest) and self._receiving is _Phase.DIGESTS:
                self._entries += len(message.entries) // messages.ENTRY_SIZE
                self._deltas += sync.compare(self._member.peers, message).deltas
            else:
                self._fail(f"unexpected {type(message).__name__}")
                return events
        if len(self._deltas) > 4 * len(self._member.peers) or self._entries > MAX_FRAME:
            self._fail("too many digests")
        return events

    def _fail(self, reason: str) -> None:
        self.error = RemoteProtocolError(0, reason)
        self._deltas.clear()


class PushPullFailed(PicoError):
    """A full exchange of gossip state with another member has failed. The changes received before the failure are
    kept.
    """


@implementer(IPushProducer)
class PushPullProtocol(Protocol):
    """Runs a push-pull over a connection, and closes it.

    The connection must have been authenticated. Made by :meth:`pico.node.gossip.udp.Gossip.push_pull`.

    :ivar done: fires when the connection is closed; fails with :class:`PushPullFailed` if the push-pull failed.
        Cancelling it aborts the connection.
    """

    def __init__(
        self, member: Member, clock: IReactorTime, on_events: Callable[[list[Event]], None], timeout: float
    ) -> None:
        """:param timeout: seconds without real progress after which the connection is aborted."""
        self._push_pull = PushPull(member)
        self._clock = clock
        self._on_events = on_events
        self._timeout = timeout
        self._timer: IDelayedCall | None = None
        self._more: IDelayedCall | None = None
        self._paused = False
        self.done: Deferred[None] = Deferred(lambda _: self._abort())

    def connectionMade(self) -> None:
        self._timer = self._clock.callLater(self._timeout, self._abort)
        cast(IConsumer, self.transport).registerProducer(self, True)
        self._send()

    def dataReceived(self, data: bytes) -> None:
        self._on_events(self._push_pull.receive_data(data, self._clock.seconds()))
        if len(data) >= _PROGRESS:
            self._made_progress()
        self._send()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        for timer in (self._timer, self._more):
            if timer is not None and timer.active():
                timer.cancel()
        self._push_pull.receive_eof()
        if self.done.called:
            return
        if self._push_pull.error is None:
            self.done.callback(None)
        else:
            self.done.errback(PushPullFailed(f"push-pull failed: {self._push_pull.error}"))

    def pauseProducing(self) -> None:
        self._paused = True

    def resumeProducing(self) -> None:
        self._paused = False
        self._send()

    def stopProducing(self) -> None:
        self._paused = True

    def _send(self) -> None:
        transport = cast(ITransport, self.transport)
        if self._more is not None and self._more.active() and self._push_pull.error is None:
            return
        while not self._paused and (data := self._push_pull.data_to_send()):
            transport.write(data)
            if len(data) >= _PROGRESS:
                self._made_progress()
                # The rest waits for the next turn, because the state of a large cluster takes seconds to encode.
                self._more = self._clock.callLater(0, self._send)
                return
        if self._push_pull.error is not None:
            self._abort()
        elif self._push_pull.done:
            # A paused producer would keep the connection open.
            cast(IConsumer, self.transport).unregisterProducer()
            transport.loseConnection()

    def _made_progress(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.reset(self._timeout)

    def _abort(self) -> None:
        self._paused = True
        if self.transport is not None:
            cast(ITCPTransport, self.transport).abortConnection()
