"""A transport that carries a byte stream in WebSocket messages.

It sits between an upgraded connection and a protocol, and passes back-pressure through in both directions. To close, it
sends a Close frame and then closes the connection. A Close frame from the peer is an orderly end, whatever happens to
the connection after it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, cast

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import (
    IAddress,
    IConsumer,
    IHalfCloseableDescriptor,
    IHalfCloseableProtocol,
    IProducer,
    IProtocol,
    IPushProducer,
    ITransport,
)
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.errors import PicoError
from pico.net.transport import StreamTransport
from pico.wire.events import Failed
from pico.wire.websocket.connection import END, GOING_AWAY, Bytes, ByteStream, Event, Notice

#: Close codes of an orderly end. The connection may still look broken, if the peer's process exits before it has read
#: everything.
_IN_ORDER = (1000, GOING_AWAY)


#: A placeholder that replaces the upper protocol after it was told that the connection is lost.
_NOBODY: Final = cast(IProtocol, Protocol())


class _Output:
    """The producer that is registered with a WebSocket's connection. It throttles the upper protocol and pong frames.

    While the write buffer is full, pings are not answered; only the last ping is answered once there is space again. So
    a peer that sends pings without reading consumes no memory.
    """

    __slots__ = ("full", "producer", "socket")

    def __init__(self, socket: WebSocketTransport) -> None:
        self.socket: WebSocketTransport | None = socket
        self.full = False
        self.producer: IPushProducer | None = None

    def pauseProducing(self) -> None:
        self.full = True
        if self.producer is not None:
            self.producer.pauseProducing()

    def resumeProducing(self) -> None:
        self.full = False
        if self.socket is not None:
            self.socket.send_replies()
        if self.producer is not None and not self.full:
            self.producer.resumeProducing()

    def stopProducing(self) -> None:
        if self.producer is not None:
            self.producer.stopProducing()


class WebSocketTransport:
    """The protocol of a connection, and the transport of the protocol above it.

    When the connection is lost, the protocol above gets ``ConnectionDone`` if the peer closed the stream in order, or
    the :class:`pico.errors.RemoteProtocolError` if the peer violated the protocol. In the latter case the peer first
    gets a Close frame; if it does not read, the connection stays open until ``abortConnection`` is called.

    :ivar on_notice: is given texts from the peer for the log.
    """

    __slots__ = ("_end", "_held", "_lost", "_open", "_output", "_stream", "_upper", "on_notice", "transport")

    transport: StreamTransport

    def __init__(self, upper: IProtocol, stream: ByteStream) -> None:
        self._upper = upper
        self._stream = stream
        #: Whether the protocol above may still send and receive.
        self._open = True
        #: Events that arrived while the protocol above is paused; ``None`` while it is not.
        self._held: list[Event] | None = None
        #: How the stream ended, if it ended before the connection.
        self._end: Exception | None = None
        #: Why the connection was lost, until the protocol above is told.
        self._lost: Failure | None = None
        self._output = _Output(self)
        self.on_notice: Callable[[bytes], object] | None = None

    # IProtocol, for the connection

    def makeConnection(self, transport: ITransport) -> None:
        self.transport = cast(StreamTransport, transport)
        self.connectionMade()

    def connectionMade(self) -> None:
        self.transport.registerProducer(self._output, True)
        self._upper.makeConnection(self)

    def dataReceived(self, data: bytes) -> None:
        events = self._stream.receive_data(data)
        if self._stream.replies and (not self._output.full or self._stream.closed):
            self.send_replies()
        self._deliver(events)

    def connectionLost(self, reason: Failure) -> None:
        """Report the loss to the upper protocol, once the events that are buffered for it have been delivered.

        A paused TCP connection does not report its end, but a paused TLS connection does.
        """
        if self._has_held() and self._open:
            self._lost = reason
        else:
            self._lose(reason)

    def send_replies(self) -> None:
        """Answer the last ping, and the peer's Close frame."""
        replies = self._stream.data_to_send()
        if replies:
            self.transport.write(replies)

    # ITransport, for the protocol above

    def write(self, data: bytes) -> None:
        """Send ``data`` as one message."""
        if data and self._open:
            self.transport.write(self._stream.send(data))

    def writeSequence(self, data: Iterable[bytes | memoryview]) -> None:
        """Send several pieces as one message. They are copied only if they need to be masked."""
        if self._open:
            self.transport.writeSequence(self._stream.send_pieces(list(data)))

    def notify(self, text: bytes) -> None:
        """Send a text message in a ping frame, for the peer to write to its log."""
        if self._open:
            self.transport.write(self._stream.notify(text))

    def loseConnection(self) -> None:
        """Close after sending what was written. Unlike other transports, do not wait for a paused producer."""
        if self._open:
            self._open = False
            self.transport.write(self._stream.close(GOING_AWAY))
            self._close()
            self._report_loss()

    def abortConnection(self) -> None:
        self._open = False
        self.transport.abortConnection()
        self._report_loss()

    def getPeer(self) -> IAddress:
        return self.transport.getPeer()

    def getHost(self) -> IAddress:
        return self.transport.getHost()

    def registerProducer(self, producer: IProducer, streaming: bool) -> None:
        """Register a producer, which must be a streaming one."""
        self._output.producer = cast(IPushProducer, producer)

    def unregisterProducer(self) -> None:
        self._output.producer = None

    def pauseProducing(self) -> None:
        if self._held is None:
            self._held = []
            self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        held = self._held
        self._held = None
        if held:
            self._deliver(held)
            if not self._has_held():
                self._report_loss()
        self._read_on()

    def stopProducing(self) -> None:
        self.loseConnection()

    def _has_held(self) -> bool:
        """Return whether received events are buffered instead of delivered. This is a method because code compiled by
        mypyc would not read ``_held`` again just after setting it to ``None``.
        """
        return bool(self._held)

    def _read_on(self) -> None:
        if self._held is None and self._open:
            self.transport.resumeProducing()

    def _deliver(self, events: list[Event]) -> None:
        for event in events:
            if not self._open:
                return
            if self._held is not None:
                self._held.append(event)
            elif isinstance(event, Bytes):
                self._upper.dataReceived(event.data)
            elif isinstance(event, Notice):
                if self.on_notice is not None:
                    self.on_notice(event.text)
            else:
                self._open = False
                if isinstance(event, Failed):
                    self._end = event.error
                elif event.code in _IN_ORDER:
                    self._end = ConnectionDone()
                self._close()

    def _report_loss(self) -> None:
        """Tell the upper protocol that the connection is lost, if that was postponed until buffered events had been
        delivered.
        """
        lost = self._lost
        self._lost = None
        if lost is not None:
            self._lose(lost)

    def _lose(self, reason: Failure) -> None:
        self._open = False
        # All of them refer to this transport.
        upper = self._upper
        self._upper = _NOBODY
        self._output.producer = self._output.socket = self.on_notice = None
        upper.connectionLost(reason if self._end is None else Failure(self._end))

    def _close(self) -> None:
        # A paused producer would keep the connection open.
        self.transport.unregisterProducer()
        self.transport.loseConnection()


#: The notice that this side is about to shut down, for clients that can open another WebSocket.
LEAVING: Final = b"leaving"

#: The beginning of the notice with the reason why this side is about to cut the connection.
CUT: Final = b"cut: "


class HalfCloseableWebSocket(WebSocketTransport):
    """A WebSocket whose directions end separately. Both sides must agree on :data:`pico.base.names.HALF_CLOSE`.

    Such a peer always announces its end. If the connection ends before that, the peer was killed or a proxy has given
    up, so the protocol above gets ``ConnectionLost`` even if TCP has ended in order.
    """

    __slots__ = ("_peer_has_ended",)

    def __init__(self, upper: IProtocol, stream: ByteStream) -> None:
        super().__init__(upper, stream)
        self._peer_has_ended = False
        self.on_notice = self._noticed

    def loseWriteConnection(self) -> None:
        """Tell the peer that nothing follows. It may go on sending."""
        self.notify(END)

    def readConnectionLost(self, reason: Failure) -> None:
        """Tell the upper protocol that the peer has half-closed, or close if that protocol does not support
        half-close.
        """
        upper: IHalfCloseableProtocol | None = IHalfCloseableProtocol(self._upper, None)
        if upper is not None:
            upper.readConnectionLost()
        else:
            self.loseConnection()

    def writeConnectionLost(self, reason: Failure) -> None:
        """Required by the interface; not called."""

    def _lose(self, reason: Failure) -> None:
        if self._open and not self._peer_has_ended and reason.check(ConnectionDone):
            reason = Failure(ConnectionLost())
        super()._lose(reason)

    def _noticed(self, text: bytes) -> None:
        if text == END:
            self._peer_has_ended = True
            self.readConnectionLost(Failure(ConnectionDone()))
        elif text.startswith(CUT):
            self._end = PicoError(text[len(CUT) :].decode("utf-8", "replace"))


classImplements(_Output, IPushProducer)
classImplements(WebSocketTransport, IProtocol, ITransport, IConsumer, IPushProducer)
classImplements(HalfCloseableWebSocket, IHalfCloseableDescriptor)
