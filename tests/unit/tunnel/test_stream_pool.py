"""Tests for :mod:`pico.tunnel.stream_pool`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.errors import TunnelBusy, TunnelError
from pico.net.http.client import FRESH, FailureKind, HTTPClientProtocol
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.headers import Header
from pico.wire.link_streams import Preamble
from tests.unit.net.http.requester import QuietRequester
from tests.unit.node.upstream.tunnels import Waiter
from tests.unit.tunnel.fake_pool import FakePool
from tests.unit.tunnel.sessions import HalfCloser
from tests.unit.wire.yamux.sessions import ack, data


class Consumer:
    """Requests a stream for another purpose, and records the outcome."""

    preamble = Preamble(EndpointKey(DEFAULT_TENANT, "e"))

    def __init__(self) -> None:
        self.stream: TunnelStream | None = None
        self.refused: FailureKind | None = None
        self.told = 0

    def stream_opened(self, stream: TunnelStream) -> None:
        self.stream = stream
        stream.attach(HalfCloser())

    def early_data(self):
        return None

    def stream_refused(self, kind: FailureKind) -> None:
        self.refused = kind

    def upstream_stalled(self) -> None:
        raise AssertionError("the session responds")

    def upstream_leaves(self) -> None:
        self.told += 1


class Receiver(QuietRequester):
    """Receives a complete response."""

    def __init__(self) -> None:
        super().__init__()
        self.ended = 0

    def response_end(self, trailers: Sequence[Header]) -> None:
        self.ended += 1

    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        raise AssertionError(kind)


class StreamPoolTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.stream_pool = FakePool(self.clock)

    def request(self, fresh: bool = False) -> Waiter:
        """Send a request to the pool."""
        waiter = Waiter()
        self.stream_pool.acquire(waiter, fresh)
        return waiter

    def serve(self, waiter: Waiter) -> HTTPClientProtocol:
        """Send a request, receive the response and release the stream."""
        client, receiver = self.send(waiter)
        self.answer(client, receiver)
        return client

    def send(self, waiter: Waiter) -> tuple[HTTPClientProtocol, Receiver]:
        client = waiter.client
        assert client is not None
        receiver = Receiver()
        client.send_request(receiver, b"GET", b"/", [b"Host: e"], length=0)
        client.send_end()
        client.flush()
        self.stream_pool.alone.sent()
        return client, receiver

    def answer(self, client: HTTPClientProtocol, receiver: Receiver) -> None:
        """Receive the response and release the stream."""
        stream = client.transport
        assert isinstance(stream, TunnelStream)
        self.stream_pool.alone.receive(
            ack(stream.id) + data(stream.id, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        )
        self.assertEqual(receiver.ended, 1)
        self.stream_pool.release(client)


class RequestTests(StreamPoolTestCase):
    def test_released_stream_serves_the_next_request(self) -> None:
        client = self.serve(self.request())
        again = self.request()
        self.assertIs(again.client, client)
        self.assertEqual((self.stream_pool.in_flight, self.stream_pool.idle), (1, 0))
        self.serve(again)
        self.assertIsNot(self.request(fresh=True).client, client)
        self.assertEqual(
            (
                self.stream_pool.requests,
                self.stream_pool.pool_hits,
                self.stream_pool.streams_opened,
            ),
            (3, 1, 2),
        )

    def test_request_that_must_not_be_repeated_uses_a_fresh_stream_if_the_agent_keeps_idle_ones(self) -> None:
        for keeps, idle, attempts, reused, left in (
            (True, FRESH, 1, True, 0),
            (True, FRESH + 0.01, 1, False, 1),
            (True, 0, 2, False, 1),
            (False, 0, 1, False, 0),
        ):
            self.setUp()
            self.stream_pool.keeps_streams = keeps
            client = self.serve(self.request())
            self.clock.advance(idle)
            waiter = Waiter()
            waiter.attempts = attempts
            self.stream_pool.acquire(waiter, True)
            self.assertEqual((waiter.client is client, self.stream_pool.idle), (reused, left))

    def test_private_stream_is_only_used_by_its_client(self) -> None:
        login = self.request()
        assert login.client is not None
        login.client.private = self.stream_pool.key
        client = self.serve(login)
        self.assertIsNot(self.request().client, client)
        again = Waiter()
        self.stream_pool.reacquire(again, client)
        self.assertIs(again.client, client)
        self.assertEqual((self.stream_pool.in_flight, self.stream_pool.idle), (2, 0))
        self.assertEqual((self.stream_pool.requests, self.stream_pool.pool_hits), (3, 1))
        self.serve(again)
        self.assertEqual((self.stream_pool.in_flight, self.stream_pool.idle), (1, 1))

    def test_most_recently_used_stream_is_used_first(self) -> None:
        waiters = [self.request() for _ in range(3)]
        clients = [self.serve(waiter) for waiter in waiters]
        self.assertTrue(self.stream_pool.drop_oldest())
        self.assertFalse(clients[0].reusable)
        self.assertEqual([self.request().client for _ in range(2)], [clients[2], clients[1]])
        self.assertFalse(self.stream_pool.drop_oldest())

    def test_idle_stream_is_closed_after_the_timeout(self) -> None:
        client = self.serve(self.request())
        self.clock.advance(11)
        self.assertEqual((self.stream_pool.idle, client.reusable), (0, False))

    def test_retired_stream_is_not_kept(self) -> None:
        client = self.serve(self.request())
        client.retire()
        self.assertEqual((self.stream_pool.idle, client.reusable), (0, False))
        busy, receiver = self.send(self.request())
        busy.retire()
        self.assertEqual(self.stream_pool.alone.sent(), b"")
        self.answer(busy, receiver)
        self.assertEqual((self.stream_pool.idle, self.stream_pool.in_flight), (0, 0))

    def test_request_learns_why_no_stream_could_be_opened(self) -> None:
        self.stream_pool.error = TunnelError()
        self.assertIs(self.request().failure, FailureKind.CONNECT_TIMEOUT)
        self.assertEqual((self.stream_pool.in_flight, self.stream_pool.streams_opened), (0, 0))

    def test_requests_wait_in_order_while_the_session_is_busy(self) -> None:
        self.stream_pool.error = TunnelBusy()
        first, second, third = (self.request() for _ in range(3))
        self.assertEqual((first.failure, second.failure, third.failure), (None, None, FailureKind.OVERLOADED))
        self.assertEqual(self.stream_pool.in_flight, 2)
        self.stream_pool.open_waiting()
        self.assertIsNone(first.client)
        self.stream_pool.error = None
        self.stream_pool.open_waiting()
        assert first.client is not None
        assert second.client is not None
        self.assertLess(cast(TunnelStream, first.client.transport).id, cast(TunnelStream, second.client.transport).id)

    def test_waiting_requests_are_refused_once_the_session_is_closed(self) -> None:
        self.stream_pool.error = TunnelBusy()
        first, second = self.request(), self.request()
        self.stream_pool.open_waiting()
        self.stream_pool.error = None
        self.stream_pool.alone.session.close()
        self.stream_pool.alone.turn()
        self.stream_pool.open_waiting()
        self.assertEqual((first.failure, second.failure), (FailureKind.CONNECT_TIMEOUT,) * 2)

    def test_cancelled_request_leaves_the_queue(self) -> None:
        self.stream_pool.error = TunnelBusy()
        waiter = self.request()
        self.stream_pool.cancel(waiter)
        self.stream_pool.cancel(waiter)
        self.stream_pool.error = None
        self.stream_pool.open_waiting()
        self.assertEqual((waiter.client, self.stream_pool.in_flight, self.stream_pool.streams_opened), (None, 0, 0))

    def test_refusal_of_one_request_may_cancel_another(self) -> None:
        class Canceller(Waiter):
            def unreachable(self, kind: FailureKind) -> None:
                super().unreachable(kind)
                stream_pool.cancel(second)

        stream_pool = self.stream_pool
        self.stream_pool.error = TunnelBusy()
        first = Canceller()
        stream_pool.acquire(first, False)
        second = self.request()
        stream_pool.reject_waiting(FailureKind.NODE_UNREACHABLE)
        self.assertEqual((first.failure, second.failure), (FailureKind.NODE_UNREACHABLE, None))
        self.assertEqual(stream_pool.in_flight, 0)


class ConsumerTests(StreamPoolTestCase):
    def take(self) -> Consumer:
        consumer = Consumer()
        self.stream_pool.open(consumer)
        return consumer

    def test_stream_of_a_consumer_is_in_flight_while_it_is_busy(self) -> None:
        consumer = self.take()
        self.assertIsNotNone(consumer.stream)
        self.assertEqual(self.stream_pool.in_flight, 1)
        for busy, expected in ((True, 1), (False, 0), (False, 0), (True, 1)):
            self.stream_pool.set_busy(consumer, busy)
            self.assertEqual(self.stream_pool.in_flight, expected)
        self.stream_pool.release_stream(consumer)
        self.stream_pool.release_stream(consumer)
        self.assertEqual(self.stream_pool.in_flight, 0)

    def test_idle_consumer_may_be_done(self) -> None:
        consumer = self.take()
        self.stream_pool.set_busy(consumer, False)
        self.stream_pool.release_stream(consumer)
        self.assertEqual(self.stream_pool.in_flight, 0)

    def test_consumer_learns_why_no_stream_could_be_opened(self) -> None:
        self.stream_pool.error = TunnelError()
        consumer = self.take()
        self.assertIs(consumer.refused, FailureKind.CONNECT_TIMEOUT)
        self.assertEqual(self.stream_pool.in_flight, 0)

    def test_consumers_and_requests_wait_in_one_queue(self) -> None:
        self.stream_pool.error = TunnelBusy()
        gone, waiter = self.take(), self.request()
        self.stream_pool.release_stream(gone)
        consumer = self.take()
        self.stream_pool.error = None
        self.stream_pool.open_waiting()
        self.assertIsNone(gone.stream)
        self.assertTrue(waiter.client and consumer.stream)
        self.assertEqual(self.stream_pool.in_flight, 2)

    def test_leaving_pool_closes_idle_streams_and_tells_consumers(self) -> None:
        client = self.serve(self.request())
        consumer = self.take()
        self.stream_pool.error = TunnelBusy()
        waiter, late = self.request(fresh=True), self.take()
        self.stream_pool.leave()
        self.assertEqual((client.reusable, consumer.told, late.told), (False, 1, 0))
        self.assertEqual((waiter.failure, late.refused), (FailureKind.UNREACHABLE,) * 2)
        self.assertEqual((self.stream_pool.available, self.stream_pool.in_flight), (False, 1))

    def test_stopped_pool_refuses_waiting_requests(self) -> None:
        self.stream_pool.error = TunnelBusy()
        waiter = self.request()
        self.stream_pool.stop()
        self.assertIs(waiter.failure, FailureKind.UNREACHABLE)
        self.assertEqual(self.clock.getDelayedCalls(), [])
