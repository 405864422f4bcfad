"""An intermediary between clients and services that the test plays, over in-memory pipes."""

from __future__ import annotations

from typing import Literal

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.net.deadlines import Deadlines
from pico.net.http.client import Backend, FailureKind, HTTPClientProtocol, Pool, Requester
from pico.net.http.exchange import Exchange, Intermediary, Stage
from pico.net.http.responses import Response, error_response
from pico.net.http.server import HTTPServerProtocol, RequestHandler, ServerSettings
from pico.net.http1.client import HTTP1ClientProtocol
from pico.net.http1.server import HTTP1ServerProtocol
from pico.testing import MemoryPipe, MemoryTransport
from pico.testing.pipe import pump
from pico.wire.http1.events import HTTP1Limits, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache


@implementer(IHalfCloseableProtocol)
class Peer(Protocol):
    """The far end of a connection, which records what it receives."""

    transport: MemoryTransport

    def __init__(self) -> None:
        self.received = b""
        self.ended = False
        self.lost: Failure | None = None

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def readConnectionLost(self) -> None:
        self.ended = True

    def writeConnectionLost(self) -> None:
        pass

    def connectionLost(self, reason: Failure = Failure(ConnectionDone())) -> None:  # noqa: B008
        self.lost = reason

    @property
    def over(self) -> bool:
        """Whether the other end has closed."""
        return self.ended or self.lost is not None

    def take(self) -> bytes:
        """Return what was received since the last call."""
        received, self.received = self.received, b""
        return received


class Service(Backend):
    """A backend whose connections lead to :class:`Peer` objects.

    :ivar down: how connecting fails, if it does.
    :ivar slow: whether the test completes connections by calling :meth:`connect`.
    """

    def __init__(self, intermediary: MemoryIntermediary, name: str) -> None:
        self.intermediary = intermediary
        self.name = name
        self.down: FailureKind | None = None
        self.slow = False
        self.waiting: list[Exchange] = []
        self.peers: list[Peer] = []
        self.acquired = 0
        self.released = 0
        self.pool = Pool(size=4, idle_timeout=60, deadlines=intermediary.deadlines)

    def acquire(self, exchange: Requester, fresh: bool) -> None:
        if self.down is not None:
            exchange.unreachable(self.down)
            return
        self.acquired += 1
        client = None if fresh else self.pool.take()
        if client is not None:
            exchange.connected(client)
        elif self.slow:
            assert isinstance(exchange, Exchange)
            self.waiting.append(exchange)
        else:
            self._connect(exchange)

    def reacquire(self, exchange: Requester, client: HTTPClientProtocol) -> None:
        self.acquired += 1
        self.pool.discard(client)
        exchange.connected(client)

    def connect(self) -> None:
        """Connect the exchange that has waited longest."""
        self._connect(self.waiting.pop(0))

    def _connect(self, exchange: Requester) -> None:
        client = HTTP1ClientProtocol(self, cache=self.intermediary.cache, limits=HTTP1Limits())
        peer = Peer()
        self.peers.append(peer)
        self.intermediary.connect(client, peer)
        exchange.connected(client)

    def cancel(self, exchange: Requester) -> None:
        assert isinstance(exchange, Exchange)
        self.waiting.remove(exchange)
        self.released += 1

    def release(self, client: HTTPClientProtocol) -> None:
        self.released += 1
        if client.reusable:
            self.pool.put(client)
        else:
            client.close()

    def idle_lost(self, client: HTTPClientProtocol) -> None:
        self.pool.discard(client)


class MemoryIntermediary(Intermediary):
    """An intermediary, its clients and its services, on one clock."""

    def __init__(self, services: int = 1, settings: ServerSettings | None = None) -> None:
        self.response_timeout = 30.0
        self.read_timeout = 0.0
        self.retry_buffer = 100
        self.max_attempts = 3
        self.max_body = 0
        self.clock = Clock()
        self.deadlines = Deadlines(self.clock, 0.1)
        self.cache = HeaderCache()
        self.pipes: list[MemoryPipe] = []
        self.settings = settings if settings is not None else ServerSettings()
        self.services = [Service(self, f"service {n}") for n in range(services)]
        self.finished_exchanges: list[Exchange] = []
        self.servers: list[HTTPServerProtocol] = []
        self.connections = 0
        self.pending: list[Exchange] = []

    def client(self) -> Peer:
        """Connect a client."""
        peer = Peer()
        server = HTTP1ServerProtocol(self, cache=self.cache, settings=self.settings, deadlines=self.deadlines)
        self.servers.append(server)
        self.connect(peer, server)
        return peer

    def connect(self, left: IProtocol, right: IProtocol) -> None:
        """Connect two protocols."""
        pipe = MemoryPipe()
        self.pipes.append(pipe)
        pipe.connect(left, right)

    def pump(self) -> None:
        """Deliver all data in transit, and call what is due."""
        pump(self.pipes, self.clock)

    def say(self, peer: Peer, data: bytes) -> None:
        """Send data from a peer and deliver everything that follows."""
        peer.transport.write(data)
        self.pump()

    def advance(self, seconds: float) -> None:
        """Advance the clock in steps shorter than any deadline."""
        for _ in range(int(seconds * 5)):
            self.clock.advance(0.2)
            self.pump()

    # Application

    def connection_made(self, server: object) -> None:
        self.connections += 1

    def connection_lost(self, server: object) -> None:
        self.connections -= 1

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        return Exchange(self, server, head, self.clock.seconds()).start()

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)

    # Intermediary

    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        if exchange.head.path == b"/pending":
            self.pending.append(exchange)
            return Stage.PENDING
        if exchange.head.path == b"/local":
            return error_response(404, "not found")
        return self.services[0]

    def reroute(self, exchange: Exchange, failed: Backend, kind: FailureKind) -> Backend | None:
        for service in self.services:
            if service not in exchange.tried:
                return service
        return None

    def pending_cancelled(self, exchange: Exchange) -> None:
        self.pending.remove(exchange)

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        return exchange.head.path, [b"Host: h"]

    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | None:
        lines = [h.line for h in head.headers if not h.role]
        return None if b"X-Down: 1" in lines else lines

    def failure_response(self, exchange: Exchange, kind: FailureKind) -> Response:
        return error_response(504 if kind is FailureKind.TIMEOUT else 502, kind.value)

    def refusal_response(self, exchange: Exchange, status: int, reason: str) -> Response:
        return error_response(status, reason, close=True)

    def finished(self, exchange: Exchange) -> None:
        self.finished_exchanges.append(exchange)


def request(*lines: bytes, body: bytes = b"") -> bytes:
    """A request with a Host."""
    return b"\r\n".join([lines[0], b"Host: h", *lines[1:], b"", body])


GET = request(b"GET / HTTP/1.1")
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
SENT_GET = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"


class ExchangeTestCase(SynchronousTestCase):
    services = 1
    settings: ServerSettings | None = None

    def setUp(self) -> None:
        self.intermediary = MemoryIntermediary(self.services, self.settings)

    def tearDown(self) -> None:
        """Disconnect all clients, after which no connection or timer may be left."""
        for server in self.intermediary.servers:
            if server.phase.name not in ("CLOSED", "SWITCHED"):
                server.abort()
        self.intermediary.pump()
        for service in self.intermediary.services:
            self.assertEqual(service.acquired, service.released)
            service.pool.stop()
        self.intermediary.pump()
        self.assertEqual(self.intermediary.clock.getDelayedCalls(), [])

    def peer(self, service: int = 0, connection: int = -1) -> Peer:
        return self.intermediary.services[service].peers[connection]

    def fetch(self, client: Peer, data: bytes = GET, response: bytes = OK, service: int = 0) -> bytes:
        """Send a request, let the service respond, and return what the client received."""
        self.intermediary.say(client, data)
        self.intermediary.say(self.peer(service), response)
        return client.take()
