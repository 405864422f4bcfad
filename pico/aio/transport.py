"""A stream of a tunnel as an asyncio transport. It behaves like a TCP connection."""

from __future__ import annotations

import asyncio
import enum
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, cast

from pico.wire.link_streams import Answer, Kind, Preamble, PreambleReader, Verdict, encode_answer, split_client
from pico.wire.yamux.session import YamuxSession
from pico.wire.yamux.stream import State, Stream

#: The default limits of a stream's write buffer in bytes: writing pauses above the first and resumes at the second.
HIGH_WATER = 65_536
LOW_WATER = 16_384

#: The seconds that a closed stream waits for the node to accept more data or to close its side, before it is reset.
CLOSE_TIMEOUT = 300.0


class _PeerEnd(enum.Enum):
    NO = "the node can send more"
    HELD = "the node has ended its side; the protocol does not know yet"
    DELIVERED = "the protocol knows"


class StreamHost:
    """The interface of a tunnel that its stream transports use."""

    core: YamuxSession
    loop: asyncio.AbstractEventLoop

    @abstractmethod
    def flush_soon(self) -> None:
        """Schedule the queued data to be sent in the next iteration of the event loop."""


class StreamTransport(asyncio.Transport):
    """The asyncio transport for one incoming connection, which a node has opened as a stream of the tunnel.

    Call :meth:`accept` to attach a protocol, or ``abort`` to refuse the connection. The extra info ``peername`` is the
    client's address if the node reports it, and otherwise the node's address.

    :ivar kind: the kind of traffic on the stream. ``Kind.HTTP`` means requests that the node has validated and whose
        headers name the client. Otherwise, the stream carries a client's raw bytes.
    """

    def __init__(self, host: StreamHost, stream: Stream, extra: Mapping[str, Any]) -> None:
        super().__init__(dict(extra))
        self._host = host
        self._stream = stream
        self._protocol: asyncio.Protocol | None = None
        #: Whether the protocol is paused or not yet attached, and the data that is buffered for it meanwhile.
        self._paused = True
        self._held: deque[bytes] = deque()
        self._peer_end = _PeerEnd.NO
        #: While a preamble is expected: the reader for the preamble, and the function to call once it is complete.
        self._preamble: tuple[PreambleReader, Callable[[StreamTransport], None]] | None = None
        self._accepted = False
        self._peer: tuple[str, int] | None = None
        self._closing = False
        self._lost = False
        self._finished = False
        self._high = HIGH_WATER
        self._low = LOW_WATER
        self._full = False
        self._timer: asyncio.TimerHandle | None = None
        self.kind = Kind.HTTP

    def read_preamble(self, then: Callable[[StreamTransport], None]) -> None:
        """Read the stream's first message (the preamble), which identifies the client, and then call ``then`` with this
        transport.
        """
        self._host.core.accept(self._stream)
        self._accepted = True
        self._preamble = (PreambleReader(), then)

    def _read_preamble(self, reader: PreambleReader, then: Callable[[StreamTransport], None], data: bytes) -> None:
        preamble = reader.receive_data(data)
        if preamble is None:
            self._consumed(len(data))
            return
        self._preamble = None
        if not isinstance(preamble, Preamble):
            self.abort()
            return
        leftover = reader.take_leftover()
        self._consumed(len(data) - len(leftover))
        if leftover:
            self._held.append(leftover)
        self.kind = preamble.kind
        if preamble.client:
            self._peer = split_client(preamble.client)
        self._host.core.send(self._stream, encode_answer(Answer(Verdict.ACCEPTED)))
        self._host.flush_soon()
        then(self)

    def accept(self, protocol: asyncio.Protocol) -> asyncio.Transport:
        """Connect a protocol to the stream, deliver any buffered data, and return the transport."""
        self._protocol = protocol
        if self._lost:
            protocol.connection_made(self)
            self._host.loop.call_soon(protocol.connection_lost, None)
            return self
        if not self._accepted:
            self._host.core.accept(self._stream)
            self._host.flush_soon()
        protocol.connection_made(self)
        self.resume_reading()
        return self

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "peername" and self._peer is not None:
            return self._peer
        return super().get_extra_info(name, default)

    # Writing

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._closing or self._finished or not data:
            return
        stream = self._stream
        self._host.core.send(stream, bytes(data))
        self._host.flush_soon()
        if stream.queued > self._high and not self._full and self._protocol is not None:
            self._full = True
            self._host.core.notify(stream, self._low)
            self._protocol.pause_writing()

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not self._finished and not self._lost:
            self._finished = True
            self._host.core.finish(self._stream)
            self._host.flush_soon()

    def get_write_buffer_size(self) -> int:
        return self._stream.queued

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low, self._high

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if high is None:
            high = HIGH_WATER if low is None else 4 * low
        low = high // 4 if low is None else low
        if not high >= low >= 0:
            raise ValueError(f"high ({high}) must be >= low ({low}) must be >= 0")
        self._high = high
        self._low = low

    # Reading

    def is_reading(self) -> bool:
        return not self._paused and not self._closing

    def pause_reading(self) -> None:
        self._paused = True

    def resume_reading(self) -> None:
        if self._paused:
            self._paused = False
            self._host.loop.call_soon(self._deliver_held)

    # Closing

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        """Send what was written, then end the connection."""
        if self._closing:
            return
        self._closing = True
        self._discard()
        self.write_eof()
        if self._stream.state not in (State.FINISHING, State.CLOSING):
            self._lose_soon(None)
        else:
            self._timer = self._host.loop.call_later(CLOSE_TIMEOUT, self._closing_timed_out)

    def abort(self) -> None:
        """End the connection now. The client gets a reset."""
        self._stop_timer()
        if self._stream.state is not State.CLOSED:
            self._host.core.reset(self._stream)
            self._host.flush_soon()
        self._closing = True
        self._discard()
        self._lose_soon(None)

    def get_protocol(self) -> asyncio.BaseProtocol:
        return cast(asyncio.BaseProtocol, self._protocol)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = cast(asyncio.Protocol, protocol)

    # Events of the tunnel

    def data_received(self, data: bytes) -> None:
        """Deliver data from the tunnel to the protocol, or buffer the data while the protocol is paused."""
        if self._closing:
            self._consumed(len(data))
        elif self._preamble is not None:
            self._read_preamble(*self._preamble, data)
        elif self._paused or self._held:
            self._held.append(data)
        else:
            self._deliver(data)

    def peer_finished(self) -> None:
        """Handle the end of the node's data (FIN), which reaches the protocol after any buffered data."""
        self._peer_end = _PeerEnd.HELD
        if self._closing:
            self._stop_timer()
        elif self._preamble is not None:
            self.abort()
        elif not self._paused and not self._held:
            self._deliver_end()

    def finish_sent(self) -> None:
        """Called when all written data and the FIN have been sent. The connection closes if the peer has ended its side
        too.
        """
        if self._closing:
            if self._peer_end is not _PeerEnd.NO:
                self._stop_timer()
            self._lose_soon(None)
        elif self._peer_end is _PeerEnd.DELIVERED:
            self.close()

    def queue_drained(self) -> None:
        """Tell the protocol to resume writing, because the write buffer has drained."""
        if self._full and not self._lost and self._protocol is not None:
            self._full = False
            self._call(self._protocol.resume_writing)

    def connection_lost(self, error: Exception | None) -> None:
        """Discard buffered data and schedule the protocol's ``connection_lost``, because the stream was reset or the
        tunnel was lost.
        """
        self._closing = True
        self._held.clear()
        self._stop_timer()
        self._lose_soon(error)

    def _deliver_held(self) -> None:
        while self._held and not self._paused and not self._closing:
            self._deliver(self._held.popleft())
        if self._peer_end is _PeerEnd.HELD and not self._held and not self._paused and not self._closing:
            self._deliver_end()

    def _deliver(self, data: bytes) -> None:
        if self._protocol is not None:
            self._call(self._protocol.data_received, data)
        self._consumed(len(data))

    def _call(self, call: Callable[..., object], *arguments: object) -> object:
        """Call a method of the protocol. If the method raises, abort only this connection rather than the tunnel."""
        try:
            return call(*arguments)
        except Exception as error:
            context = {"message": "a protocol failed", "exception": error, "protocol": self._protocol}
            self._host.loop.call_exception_handler(context)
            self.abort()
            return None

    def _deliver_end(self) -> None:
        self._peer_end = _PeerEnd.DELIVERED
        keep_open = self._protocol is not None and self._call(self._protocol.eof_received)
        if not keep_open or self._finished:
            self.close()

    def _consumed(self, size: int) -> None:
        host = self._host
        host.core.consumed(self._stream, size, host.loop.time())
        if host.core.wants_to_send:
            host.flush_soon()

    def _discard(self) -> None:
        while self._held:
            self._consumed(len(self._held.popleft()))

    def _lose_soon(self, error: Exception | None) -> None:
        if self._lost:
            return
        self._lost = True
        if self._protocol is not None:
            self._host.loop.call_soon(self._protocol.connection_lost, error)

    def _closing_timed_out(self) -> None:
        loop = self._host.loop
        left = self._stream.accepted_at + CLOSE_TIMEOUT - loop.time()
        if left > 0:
            self._timer = loop.call_later(left, self._closing_timed_out)
        else:
            self.abort()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
