"""A local service that speaks HTTP/2, controlled by the test."""

from __future__ import annotations

from collections.abc import Sequence

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import DataReceived, Event, RequestReceived, StreamEnded, StreamReset, TrailersReceived
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Protocol, ServerFactory
from twisted.python.failure import Failure

from pico.testing import MemoryTransport

Headers = Sequence[tuple[bytes, bytes]]


class Call:
    """A request at the service, and the way to respond to it.

    :ivar reset: the error code, if the stream was reset.
    """

    def __init__(self, connection: Connection, number: int, headers: Headers) -> None:
        self._connection = connection
        self.number = number
        self.headers = dict(headers)
        self.body = b""
        self.trailers: Headers = ()
        self.ended = False
        self.reset: int | None = None

    @property
    def path(self) -> bytes:
        return self.headers[b":path"]

    def begin(self, *headers: tuple[bytes, bytes], end: bool = False) -> None:
        """Send the head of the response."""
        self._connection.h2.send_headers(self.number, [(b":status", b"200"), *headers], end_stream=end)
        self._connection.flush()

    def send(self, data: bytes, *, end: bool = False) -> None:
        self._connection.h2.send_data(self.number, data, end_stream=end)
        self._connection.flush()

    @property
    def room(self) -> int:
        """Bytes that the client accepts now in one frame."""
        h2 = self._connection.h2
        return min(h2.local_flow_control_window(self.number), h2.max_outbound_frame_size)

    def end(self, *trailers: tuple[bytes, bytes]) -> None:
        self._connection.h2.send_headers(self.number, trailers, end_stream=True)
        self._connection.flush()

    def cancel(self, code: ErrorCodes) -> None:
        self._connection.h2.reset_stream(self.number, code)
        self._connection.flush()


class Connection(Protocol):
    """:ivar reading: whether the window is returned for what has arrived.
    :ivar silent: whether nothing is sent, not even settings.
    """

    transport: MemoryTransport

    def __init__(self, max_streams: int, silent: bool) -> None:
        self.h2 = H2Connection(H2Configuration(client_side=False, header_encoding=None))
        self.h2.local_settings[SettingCodes.MAX_CONCURRENT_STREAMS] = max_streams
        self.h2.local_settings.acknowledge()
        self.reading = True
        self.silent = silent
        self.calls: dict[int, Call] = {}
        self.lost: Failure | None = None

    def connectionMade(self) -> None:
        self.h2.initiate_connection()
        self.flush()

    def dataReceived(self, data: bytes) -> None:
        try:
            events = self.h2.receive_data(data)
        except ProtocolError:
            self.transport.loseConnection()
            return
        for event in events:
            self._handle(event)
        self.flush()

    def connectionLost(self, reason: Failure = Failure(ConnectionDone())) -> None:  # noqa: B008
        self.lost = reason

    def flush(self) -> None:
        if not self.silent:
            self.transport.write(self.h2.data_to_send())

    def allow(self, max_streams: int) -> None:
        """Change the number of streams that are accepted."""
        self.h2.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: max_streams})
        self.flush()

    def go_away(self, last: int) -> None:
        """Accept no more streams, and say which was the last that is processed."""
        frame = b"\0\0\x08\x07\0" + bytes(4) + last.to_bytes(4, "big") + bytes(4)
        self.transport.write(frame)

    def _handle(self, event: Event) -> None:
        if isinstance(event, RequestReceived):
            self.calls[event.stream_id] = Call(self, event.stream_id, event.headers)
        elif isinstance(event, DataReceived):
            self.calls[event.stream_id].body += event.data
            if self.reading:
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, TrailersReceived):
            self.calls[event.stream_id].trailers = event.headers
        elif isinstance(event, StreamEnded):
            self.calls[event.stream_id].ended = True
        elif isinstance(event, StreamReset):
            self.calls[event.stream_id].reset = int(event.error_code or 0)


class HTTP2Service(ServerFactory):
    """:ivar max_streams: accepted on each new connection.
    :ivar silent: see :class:`Connection`.
    """

    noisy = False

    def __init__(self, max_streams: int = 100) -> None:
        self.max_streams = max_streams
        self.silent = False
        self.connections: list[Connection] = []

    def buildProtocol(self, addr: IAddress | None) -> Connection:
        self.connections.append(Connection(self.max_streams, self.silent))
        return self.connections[-1]

    @property
    def calls(self) -> list[Call]:
        """All requests, by connection and in their order."""
        return [call for connection in self.connections for call in connection.calls.values()]
