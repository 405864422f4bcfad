from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.agent.http.backend import MANY_WORKERS, WORKER_WAIT, ServiceBackend
from pico.agent.http.headers import header_rule
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.http.client import FRESH, FailureKind, HTTPClientProtocol
from pico.testing import MemoryNetwork, MemoryPipe
from pico.wire.http1.events import HTTP1Limits, RequestHead
from pico.wire.http1.headers import Header, HeaderCache
from tests.heads import request_head
from tests.unit.agent.agent_network import OK, SERVICE_PORT, Service
from tests.unit.net.http.intermediary import Peer
from tests.unit.net.http.requester import PLAIN, QuietRequester

UPGRADE = request_head(b"GET / HTTP/1.1\r\nHost: e\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n")


class Caller(QuietRequester):
    """An exchange that sends one GET and records what happens."""

    def __init__(self, backend: ServiceBackend, head: RequestHead = PLAIN, sends: int = 1) -> None:
        super().__init__(head)
        self.backend = backend
        self.attempts = sends
        self.failures: list[FailureKind] = []
        self.ended = False

    def connected(self, client: HTTPClientProtocol) -> None:
        if self.client is not None:
            raise AssertionError("connected twice")
        self.client = client
        client.send_request(self, b"GET", b"/", [b"Host: e"], length=0)
        client.send_end()
        client.flush()

    def unreachable(self, kind: FailureKind) -> None:
        self.failures.append(kind)

    def response_end(self, trailers: Sequence[Header]) -> None:
        self.ended = True
        self.give_back()

    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        self.failures.append(kind)
        self.give_back()

    def give_back(self) -> None:
        assert self.client is not None
        self.backend.release(self.client)


@implementer(IStreamClientEndpoint)
class FakeEndpoint:
    """Connects when the test says so."""

    factory: IProtocolFactory

    def __init__(self, canceller: Callable[[Deferred[IProtocol]], None] | None = None) -> None:
        self._canceller = canceller
        self.connecting: Deferred[IProtocol] = Deferred()

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        self.factory = protocolFactory
        self.connecting = Deferred(self._canceller)
        return self.connecting


class BackendCase(SynchronousTestCase):
    max_idle = 3
    idle_timeout = 90.0
    connect_timeout = 10.0

    def setUp(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.service = Service(self.network.host("service"))
        agent = self.network.host("agent")
        self.backend = self.make_backend(
            make_client_endpoint(agent, "service", SERVICE_PORT, self.connect_timeout),
        )

    def make_backend(self, endpoint: IStreamClientEndpoint) -> ServiceBackend:
        return ServiceBackend(
            endpoint,
            max_idle=self.max_idle,
            idle_timeout=self.idle_timeout,
            cache=HeaderCache(header_rule),
            limits=HTTP1Limits(),
            deadlines=Deadlines(self.clock),
        )

    def acquire(self, *, fresh: bool = False, head: RequestHead = PLAIN, sends: int = 1) -> Caller:
        """Ask for a connection."""
        exchange = Caller(self.backend, head, sends)
        self.backend.acquire(exchange, fresh)
        return exchange

    def answer(self, connection: int = -1, answer: bytes = OK) -> None:
        self.service.peers[connection].transport.write(answer)
        self.network.pump()

    def use(self, count: int = 1) -> None:
        """Send requests at the same time, on connections that are idle afterwards."""
        exchanges = [self.acquire() for _ in range(count)]
        self.network.pump()
        for connection in range(-count, 0):
            self.answer(connection)
        self.assertTrue(all(exchange.ended for exchange in exchanges))
        self.assertEqual(self.backend.in_flight, 0)

    def assert_kept(self, exchange: Caller, connections: int) -> None:
        self.assertIsNotNone(exchange.client)
        self.network.pump()
        self.assertEqual(len(self.service.peers), connections)

    def assert_new(self, exchange: Caller, connections: int) -> None:
        self.assertIsNone(exchange.client)
        self.network.pump()
        self.assertIsNotNone(exchange.client)
        self.assertEqual(len(self.service.peers), connections)

    def end(self) -> None:
        self.backend.stop()
        self.network.advance(1)
        self.assertEqual(self.service.open, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])


class KeptConnectionTests(BackendCase):
    def test_first_request_waits_for_a_connection(self) -> None:
        self.assert_new(self.acquire(), 1)
        self.assertEqual(self.backend.in_flight, 1)
        self.assertEqual(self.service.last.take(), b"GET / HTTP/1.1\r\nHost: e\r\n\r\n")
        self.answer()
        self.assertEqual(self.backend.in_flight, 0)
        self.end()

    def test_next_request_reuses_the_connection(self) -> None:
        self.use()
        self.network.advance(60)
        self.assert_kept(self.acquire(), 1)
        self.answer()
        self.end()

    def test_busy_connection_is_not_shared(self) -> None:
        self.use()
        self.assert_kept(self.acquire(), 1)
        self.assert_new(self.acquire(), 2)
        self.answer(0)
        self.answer(1)
        self.end()

    def test_request_that_must_not_be_repeated_reuses_a_fresh_connection(self) -> None:
        for idle in (0.0, FRESH / 2, FRESH):
            self.setUp()
            self.use()
            self.clock.advance(idle)
            self.assert_kept(self.acquire(fresh=True), 1)

    def test_request_that_must_not_be_repeated_avoids_older_connections(self) -> None:
        self.use()
        self.clock.advance(FRESH + 0.01)
        self.assert_new(self.acquire(fresh=True), 2)
        self.answer(1)
        self.end()

    def test_upgrade_gets_a_new_connection(self) -> None:
        self.use()
        self.assert_new(self.acquire(head=UPGRADE), 2)

    def test_private_connection_is_only_used_by_its_client(self) -> None:
        login = self.acquire()
        self.network.pump()
        assert login.client is not None
        login.client.private = EndpointKey(DEFAULT_TENANT, "e")
        self.answer()
        self.assert_new(self.acquire(), 2)
        again = Caller(self.backend)
        self.backend.reacquire(again, login.client)
        self.assertEqual((self.backend.in_flight, self.backend.idle), (2, 0))
        self.network.pump()
        self.answer(0)
        self.assertTrue(again.ended)
        self.assertEqual((self.backend.in_flight, self.backend.idle), (1, 1))

    def test_repeated_request_gets_a_new_connection(self) -> None:
        self.use()
        self.assert_new(self.acquire(sends=2), 2)

    def test_most_recently_used_connection_is_reused_first(self) -> None:
        self.use(2)
        exchange = self.acquire()
        assert exchange.client is not None
        self.network.pump()
        self.assertEqual(sorted(len(peer.take().split(b"GET")) - 1 for peer in self.service.peers), [1, 2])
        self.answer(1)
        again = self.acquire()
        self.assertIs(exchange.client, again.client)

    def test_idle_connections_are_limited(self) -> None:
        self.use(5)
        self.assertEqual(len(self.service.peers), 5)
        self.assertEqual(len(self.service.open), 3)
        self.end()

    def test_idle_connections_time_out(self) -> None:
        self.use(2)
        self.network.advance(60)
        self.use()
        self.network.advance(31)
        self.assertEqual(len(self.service.open), 1)
        self.network.advance(61)
        self.assertEqual(self.service.open, [])
        self.assert_new(self.acquire(), 3)

    def test_connection_closed_by_the_service_is_not_reused(self) -> None:
        for end in ("loseConnection", "abortConnection"):
            self.setUp()
            self.use()
            getattr(self.service.last.transport, end)()
            self.network.pump()
            self.assert_new(self.acquire(fresh=True), 2)
            self.assertEqual(self.backend.in_flight, 1)

    def test_connection_with_an_unsolicited_response_is_closed(self) -> None:
        self.use()
        self.answer()
        self.assertEqual(self.service.open, [])
        self.assert_new(self.acquire(), 2)

    def test_connection_is_closed_if_the_service_asks_for_it(self) -> None:
        self.acquire()
        self.network.pump()
        self.answer(answer=b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        self.assertEqual((self.service.open, self.backend.in_flight), ([], 0))
        self.assert_new(self.acquire(), 2)

    def test_lost_connection_is_released(self) -> None:
        exchange = self.acquire()
        self.network.pump()
        self.service.last.transport.abortConnection()
        self.network.pump()
        self.assertEqual((exchange.failures, self.backend.in_flight), ([FailureKind.LOST], 0))
        self.assert_new(self.acquire(), 2)


class MovedServiceTests(BackendCase):
    def test_kept_connection_without_a_response_closes_those_that_were_idle_for_longer(self) -> None:
        for end in (HTTPClientProtocol.abort, lambda client: client.transport.abortConnection()):
            self.setUp()
            self.use(3)
            lost = self.acquire()
            self.clock.advance(1)
            self.acquire()
            self.network.pump()
            self.answer(1)
            assert lost.client is not None
            end(lost.client)
            self.network.pump()
            if not lost.failures:
                lost.give_back()
            self.network.pump()
            self.assertEqual(len(self.service.open), 1)

    def test_other_connections_are_kept_if_the_response_has_begun_or_the_connection_was_new(self) -> None:
        for fresh, begun in ((False, OK[:-1]), (True, b"")):
            self.setUp()
            self.use(3)
            self.clock.advance(FRESH + 0.01)
            lost = self.acquire(fresh=fresh)
            self.network.pump()
            self.answer(answer=begun)
            assert lost.client is not None
            lost.client.abort()
            lost.give_back()
            self.network.pump()
            self.assertEqual(len(self.service.open), 2)


class FewWorkersTests(BackendCase):
    """Each connection, even an idle one, may occupy a worker of the service."""

    def test_new_connection_replaces_the_oldest_idle_one(self) -> None:
        for fresh, head, sends in ((True, PLAIN, 1), (True, UPGRADE, 1), (False, PLAIN, 2)):
            self.setUp()
            self.use(3)
            self.clock.advance(FRESH + 0.01)
            self.assert_new(self.acquire(fresh=fresh, head=head, sends=sends), 4)
            self.assertEqual(self.service.open, self.service.peers[1:])

    def test_idle_connection_is_closed_for_a_request_that_waits_for_its_worker(self) -> None:
        self.acquire()
        waiting = [self.acquire(), self.acquire()]
        self.network.pump()
        for served in range(2):
            self.answer(served)
            self.assertEqual(len(self.service.open), 3 - served)
            self.network.advance(2 * WORKER_WAIT)
            self.assertEqual(len(self.service.open), 2 - served)
        self.answer(2)
        self.assertTrue(all(exchange.ended for exchange in waiting))
        self.network.advance(2 * WORKER_WAIT)
        self.assertEqual(len(self.service.open), 1)
        self.end()

    def test_service_that_is_slow_keeps_its_connections_if_it_has_many_workers(self) -> None:
        self.max_idle = 2 * MANY_WORKERS
        self.setUp()
        for _ in range(2 * MANY_WORKERS):
            self.acquire()
        self.network.pump()
        for served in range(MANY_WORKERS + 1):
            self.answer(served)
        self.network.advance(2 * WORKER_WAIT)
        self.assertEqual(len(self.service.open), 2 * MANY_WORKERS)

    def test_slow_request_on_a_new_connection_costs_one_idle_connection_at_most(self) -> None:
        self.use(3)
        self.clock.advance(FRESH + 0.01)
        self.assert_new(self.acquire(fresh=True), 4)
        self.network.advance(2 * WORKER_WAIT)
        self.assertEqual(len(self.service.open), 3)

    def test_idle_connection_is_kept_once_the_response_has_begun(self) -> None:
        self.acquire()
        self.acquire()
        self.network.pump()
        self.answer(0)
        self.answer(1, OK[:-1])
        self.network.advance(2 * WORKER_WAIT)
        self.assertEqual(len(self.service.open), 2)


class UnreachableTests(BackendCase):
    def test_refused_connection_is_unreachable(self) -> None:
        self.service.stop_listening()
        exchange = self.acquire()
        self.network.pump()
        self.assertEqual(exchange.failures, [FailureKind.UNREACHABLE])
        self.assertEqual(self.backend.in_flight, 0)
        self.end()

    def test_unknown_host_is_unreachable(self) -> None:
        host = self.network.host("agent")
        self.backend = self.make_backend(make_client_endpoint(host, "nowhere", SERVICE_PORT, 10))
        exchange = self.acquire()
        self.network.pump()
        self.assertEqual(exchange.failures, [FailureKind.UNREACHABLE])
        self.assertEqual(self.backend.in_flight, 0)
        self.end()

    def test_connecting_times_out(self) -> None:
        self.network.cut(self.network.host("agent"), self.network.host("service"))
        exchange = self.acquire()
        self.network.advance(self.connect_timeout - 0.01)
        self.assertEqual((exchange.failures, self.backend.in_flight), ([], 1))
        self.network.advance(0.01)
        self.assertEqual((exchange.failures, self.backend.in_flight), ([FailureKind.CONNECT_TIMEOUT], 0))
        self.end()

    def test_failure_affects_only_its_own_request(self) -> None:
        here, there = self.network.host("agent"), self.network.host("service")
        self.network.cut(here, there)
        first = self.acquire()
        self.network.advance(4)
        self.network.heal(here, there)
        second = self.acquire()
        self.network.advance(6)
        self.assertEqual(first.failures, [FailureKind.CONNECT_TIMEOUT])
        self.assertEqual(second.failures, [])
        self.assertIsNotNone(second.client)
        self.assertEqual(self.backend.in_flight, 1)

    def test_only_a_timeout_is_reported_as_one(self) -> None:
        for error, kind in (
            (ConnectTimeout(), FailureKind.CONNECT_TIMEOUT),
            (ConnectError(), FailureKind.UNREACHABLE),
            (OSError(24, "Too many open files"), FailureKind.UNREACHABLE),
        ):
            endpoint = FakeEndpoint()
            self.backend = self.make_backend(endpoint)
            exchange = self.acquire()
            endpoint.connecting.errback(Failure(error))
            self.assertEqual((exchange.failures, self.backend.in_flight), ([kind], 0))


class CancelTests(BackendCase):
    def test_cancelled_request_makes_no_connection(self) -> None:
        exchange = self.acquire()
        self.backend.cancel(exchange)
        self.assertEqual(self.backend.in_flight, 0)
        self.network.advance(self.connect_timeout + 1)
        self.assertEqual((exchange.client, exchange.failures), (None, []))
        self.assertEqual(self.service.peers, [])
        self.end()

    def test_connecting_can_be_cancelled_without_a_response(self) -> None:
        self.network.cut(self.network.host("agent"), self.network.host("service"))
        exchange = self.acquire()
        self.network.advance(3)
        self.backend.cancel(exchange)
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.assertEqual((exchange.failures, self.backend.in_flight), ([], 0))
        self.end()

    def test_cancelling_does_not_affect_other_requests(self) -> None:
        first, second = self.acquire(), self.acquire()
        self.backend.cancel(first)
        self.network.pump()
        self.assertIsNone(first.client)
        self.assertIsNotNone(second.client)
        self.assertEqual(self.backend.in_flight, 1)

    def test_cancelling_after_the_connection_does_nothing(self) -> None:
        exchange = self.acquire()
        self.network.pump()
        for _ in range(2):
            self.backend.cancel(exchange)
        self.assertEqual(self.backend.in_flight, 1)
        self.answer()
        self.assertEqual((exchange.ended, self.backend.in_flight), (True, 0))

    def test_connection_made_while_cancelling_is_closed(self) -> None:
        peer = Peer()
        pipe = MemoryPipe()

        def connect(connecting: Deferred[IProtocol]) -> None:
            client = endpoint.factory.buildProtocol(pipe.right.getHost())
            assert client is not None
            pipe.connect(client, peer)
            connecting.callback(client)

        endpoint = FakeEndpoint(connect)
        self.backend = self.make_backend(endpoint)
        exchange = self.acquire()
        self.backend.cancel(exchange)
        pipe.pump()
        self.assertTrue(peer.over)
        self.assertEqual((exchange.client, self.backend.in_flight), (None, 0))

    def test_cancelled_attempts_log_nothing(self) -> None:
        def failing_with(error: Exception) -> Callable[[Deferred[IProtocol]], None]:
            return lambda connecting: connecting.errback(Failure(error))

        for error in (CancelledError(), ConnectError(), ConnectTimeout()):
            endpoint = FakeEndpoint(failing_with(error))
            self.backend = self.make_backend(endpoint)
            exchange = self.acquire()
            self.backend.cancel(exchange)
            self.assertEqual((exchange.failures, self.backend.in_flight), ([], 0))
            # An unhandled failure would be logged when its Deferred is deleted.
            endpoint.connecting = Deferred()
        self.assertEqual(self.flushLoggedErrors(), [])


class StopTests(BackendCase):
    def test_stopping_closes_idle_connections(self) -> None:
        self.use(2)
        self.assertEqual(len(self.service.open), 2)
        self.backend.stop()
        self.network.pump()
        self.assertEqual(self.service.open, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_stopping_lets_requests_finish(self) -> None:
        exchange = self.acquire()
        self.network.pump()
        self.backend.stop()
        self.network.pump()
        self.assertEqual(len(self.service.open), 1)
        self.answer()
        self.assertTrue(exchange.ended)
        self.assertEqual(self.service.open, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_stopping_lets_pending_connections_finish(self) -> None:
        exchange = self.acquire()
        self.backend.stop()
        self.network.pump()
        self.answer()
        self.assertTrue(exchange.ended)
        self.assertEqual(self.service.open, [])

    def test_stopping_twice_does_nothing(self) -> None:
        self.use()
        self.backend.stop()
        self.backend.stop()
        self.end()
