"""Clients that speak HTTP/2 to the intermediary of :mod:`tests.unit.net.http.intermediary`."""

from __future__ import annotations

from collections.abc import Sequence

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import (
    ConnectionTerminated,
    DataReceived,
    Event,
    InformationalResponseReceived,
    ResponseReceived,
    StreamEnded,
    StreamReset,
    TrailersReceived,
)
from twisted.internet.error import ConnectionDone
from twisted.internet.protocol import Protocol
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.net.http.client import HTTPClientProtocol
from pico.net.http.server import ServerSettings
from pico.net.http2.client import HTTP2ClientConnection
from pico.net.http2.server import HTTP2ServerConnection, UnreadBodies
from pico.net.http2.shares import ClientShares
from pico.testing import MemoryTransport
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import Header, HeaderCache
from pico.wire.http2.events import HTTP2Settings
from tests.unit.net.http.intermediary import MemoryIntermediary, Peer
from tests.unit.net.http.requester import QuietRequester
from tests.unit.wire.http2.oracle import StateMachine
from tests.unit.wire.http2.oracle import frame as frame

#: A GET of /, with indexed headers.
HEAD = b"\x82\x87\x84\x41\x01h"


class Answer:
    """What a client has received for one request.

    :ivar head: status and headers of the final response.
    :ivar interim: the statuses of earlier ones.
    :ivar reset: the error code, if the stream was reset.
    """

    def __init__(self) -> None:
        self.head: dict[bytes, bytes] = {}
        self.interim: list[bytes] = []
        self.body = b""
        self.trailers: list[tuple[bytes, bytes]] = []
        self.ended = False
        self.reset: int | None = None

    @property
    def status(self) -> bytes:
        return self.head.get(b":status", b"")


class HTTP2Client(Protocol):
    """A client that reads everything, unless ``reads`` is false for a stream.

    :ivar stalled: streams whose window is not enlarged.
    :ivar goodbyes: received GOAWAY frames: error codes and last streams.
    """

    transport: MemoryTransport

    def __init__(self) -> None:
        self.h2 = H2Connection(
            H2Configuration(client_side=True, validate_outbound_headers=False, normalize_outbound_headers=False)
        )
        self.h2.state_machine = StateMachine()
        self.answers: dict[int, Answer] = {}
        self.goodbyes: list[tuple[int, int]] = []
        self.lost: Failure | None = None
        self.stalled: set[int] = set()

    def connectionMade(self) -> None:
        self.h2.initiate_connection()
        self.flush()

    def dataReceived(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            self._handle(event)
        self.flush()

    def connectionLost(self, reason: Failure = Failure(ConnectionDone())) -> None:  # noqa: B008
        self.lost = reason

    def flush(self) -> None:
        self.transport.write(self.h2.data_to_send())

    def ask(
        self,
        path: bytes = b"/",
        *headers: tuple[bytes, bytes],
        method: bytes = b"GET",
        body: bytes | None = None,
        more: bool = False,
    ) -> Answer:
        """Send a request.

        :param more: whether the test sends more of the body.
        """
        number = self.h2.get_next_available_stream_id()
        lines = [(b":method", method), (b":scheme", b"https"), (b":authority", b"h"), (b":path", path), *headers]
        return self.ask_with(lines, body=body, more=more, number=number)

    def ask_with(
        self, headers: Sequence[tuple[bytes, bytes]], *, body: bytes | None = None, more: bool = False, number: int = 0
    ) -> Answer:
        """Send a request with exactly these headers."""
        number = number or self.h2.get_next_available_stream_id()
        answer = self.answers[number] = Answer()
        self.h2.send_headers(number, headers, end_stream=body is None and not more)
        if body is not None:
            self.h2.send_data(number, body, end_stream=not more)
        self.flush()
        return answer

    @property
    def last(self) -> int:
        """The number of the last request."""
        return max(self.answers)

    def _handle(self, event: Event) -> None:
        if isinstance(event, ConnectionTerminated):
            self.goodbyes.append((int(event.error_code or 0), event.last_stream_id or 0))
            return
        answer = self.answers.get(getattr(event, "stream_id", 0) or 0)
        if answer is None:
            return
        if isinstance(event, ResponseReceived):
            answer.head = dict(event.headers)
        elif isinstance(event, InformationalResponseReceived):
            answer.interim.append(dict(event.headers)[b":status"])
        elif isinstance(event, DataReceived):
            answer.body += event.data
            if event.stream_id not in self.stalled:
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, TrailersReceived):
            answer.trailers = [(bytes(name), bytes(value)) for name, value in event.headers]
        elif isinstance(event, StreamEnded):
            answer.ended = True
        elif isinstance(event, StreamReset):
            answer.reset = int(event.error_code or 0)


class Request(QuietRequester):
    """A GET of /, and what has arrived of the response."""

    def __init__(self) -> None:
        super().__init__()
        self.body = b""
        self.ended = False

    def connected(self, client: HTTPClientProtocol) -> None:
        super().connected(client)
        client.send_request(self, b"GET", b"/", [b"Host: h"], length=0)
        client.send_end()
        client.flush()

    def response_data(self, data: bytes) -> None:
        self.body += data

    def response_end(self, trailers: Sequence[Header]) -> None:
        self.ended = True
        assert self.client is not None
        self.client.close()


class _Owner:
    def connection_ready(self, connection: HTTP2ClientConnection) -> None:
        pass

    def connection_closed(self, connection: HTTP2ClientConnection) -> None:
        pass


class HTTP2Intermediary(MemoryIntermediary):
    """A intermediary whose clients use HTTP/2.

    :ivar idle: connections without a request in progress.
    """

    def __init__(
        self, services: int = 1, settings: ServerSettings | None = None, http2: HTTP2Settings | None = None
    ) -> None:
        super().__init__(services, settings)
        self.http2 = http2 or HTTP2Settings()
        self.idle: set[HTTP2ServerConnection] = set()
        self.open: set[HTTP2ServerConnection] = set()
        self.unread = UnreadBodies()
        self.shares = ClientShares(self.deadlines, 5000, lambda host: False)

    def http2_client(self, host: str = "192.0.2.1") -> HTTP2Client:
        """Connect a client, and exchange settings."""
        client = HTTP2Client()
        self.connect(client, self.http2_server(host))
        self.pump()
        return client

    def requester(self) -> HTTP2ClientConnection:
        """Make the end of a connection that Pico itself opens."""
        return HTTP2ClientConnection(
            _Owner(),
            scheme=b"http",
            cache=HeaderCache(),
            limits=HTTP1Limits(),
            settings=self.http2,
            timeout=10,
            idle_timeout=10,
            deadlines=self.deadlines,
        )

    def http2_server(self, host: str = "192.0.2.1") -> HTTP2ServerConnection:
        return HTTP2ServerConnection(
            self,
            self,
            peer_host=host,
            cache=self.cache,
            unread=self.unread,
            shares=self.shares,
            server_settings=self.settings,
            settings=self.http2,
            deadlines=self.deadlines,
        )

    # ConnectionCounter

    def connection_idle(self, connection: HTTP2ServerConnection) -> None:
        self.open.add(connection)
        self.idle.add(connection)

    def connection_busy(self, connection: HTTP2ServerConnection) -> None:
        self.idle.discard(connection)

    def connection_closed(self, connection: HTTP2ServerConnection) -> None:
        self.idle.discard(connection)
        self.open.discard(connection)


class HTTP2TestCase(SynchronousTestCase):
    settings: ServerSettings | None = None
    http2: HTTP2Settings | None = None

    def setUp(self) -> None:
        self.intermediary = HTTP2Intermediary(1, self.settings, self.http2)
        self.client = self.intermediary.http2_client()

    def tearDown(self) -> None:
        """Disconnect all clients, after which no connection or timer may be left."""
        for connection in list(self.intermediary.open):
            connection.abort()
        self.intermediary.pump()
        self.assertEqual(self.intermediary.open, set())
        for service in self.intermediary.services:
            self.assertEqual(service.acquired, service.released)
            service.pool.stop()
        self.intermediary.pump()
        self.assertEqual(self.intermediary.clock.getDelayedCalls(), [])

    def peer(self, connection: int = -1) -> Peer:
        return self.intermediary.services[0].peers[connection]

    def respond(self, data: bytes, connection: int = -1) -> None:
        self.intermediary.say(self.peer(connection), data)
