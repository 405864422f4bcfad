"""Tests for :mod:`pico.node.server.service`: the end of a node."""

from __future__ import annotations

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected, AgentLost
from pico.node.proxy.client_connections import DRAIN_IDLE
from pico.node.server.service import pluralize
from tests.unit.node.server.network import ADMIN, GET, GOSSIP, OK, PROXY, UPGRADE, UPSTREAM, NodeTestCase, Service


class DrainTests(NodeTestCase):
    def test_ports_close_after_the_drain_delay(self) -> None:
        node = self.begin(drain_delay=10)
        self.assertEqual(self.net.admin("/ready").status, 200)
        kept, idle = self.net.get(), self.net.get()
        self.assertEqual((kept.take()[-5:], idle.body), (b"hello", b"hello"))
        stopped = self.stop(node)
        self.assertEqual(self.net.admin("/ready").status, 503)
        self.assertEqual(self.net.admin("/health").status, 200)
        refused = self.net.request(UPGRADE % b"other", UPSTREAM)
        self.assertEqual((refused.status, refused.error), (503, "node is draining"))
        self.assertIn(b"\r\nRetry-After: ", refused.head)

        # The agent tries to reconnect, is refused, and keeps its tunnel, so requests are still served.
        for _ in range(9):
            self.net.advance(1)
            self.assertEqual(self.net.get().body, b"hello")
        self.assertIsNone(idle.lost)
        # The next response closes a kept connection.
        self.net.send(kept, GET)
        self.assertEqual((kept.body, b"\r\nConnection: close" in kept.head), (b"hello", True))
        self.assertIsNotNone(kept.lost)
        self.assertNoResult(stopped)
        self.assertGreater(self.net.metric('pico_upstreams_refused_total{status="503"}'), 1)

        self.assertEqual(self.open_ports, [PROXY, UPSTREAM, ADMIN, GOSSIP])
        self.net.advance(1)
        self.assertIsNotNone(idle.lost)
        self.assert_stopped(stopped)

    def test_ports_close_at_once_without_a_delay(self) -> None:
        node = self.begin()
        idle = self.net.client()
        stopped = self.stop(node)
        self.assertEqual(self.open_ports, [ADMIN, GOSSIP])
        self.net.advance(DRAIN_IDLE - 0.1)
        self.assertIsNone(idle.lost)
        self.net.advance(0.7)
        self.assertIsNotNone(idle.lost)
        self.assert_stopped(stopped)

    def test_drain_ends_at_once_without_clients(self) -> None:
        node = self.begin()
        with capturedLogs() as events:
            self.assert_stopped(self.stop(node))
        said = [formatEvent(event) for event in events if event.get("log_namespace") == "server"]
        self.assertEqual(said, ["draining: 0 requests in flight", "drained"])

    def test_distant_client_that_has_just_connected_has_time_for_its_first_request(self) -> None:
        node = self.begin(drain_delay=10)
        stopped = self.stop(node)
        self.net.advance(9.99)
        late = self.net.client()
        self.net.advance(0.01)
        self.assertEqual(self.open_ports, [ADMIN, GOSSIP])
        self.net.advance(DRAIN_IDLE - 0.1)
        self.net.send(late, GET)
        self.assertEqual(late.body, b"hello")
        self.net.advance(0.2)
        self.assert_stopped(stopped)

    def test_connection_in_use_is_closed_after_a_response_that_says_so_or_a_few_idle_seconds(self) -> None:
        node = self.begin()
        rarely_used = self.net.get()
        self.net.advance(DRAIN_IDLE)
        idle, used, used_late = (self.net.get() for _ in range(3))
        for client in (used, used_late):
            client.take()
        stopped = self.stop(node)
        self.assertIsNotNone(rarely_used.lost)
        post = b"POST / HTTP/1.1\r\nHost: e.h\r\nContent-Length: 0\r\n\r\n"
        for client, seconds in ((used, 0.0), (used_late, DRAIN_IDLE - 0.1)):
            self.net.advance(seconds)
            self.net.send(client, post)
            self.assertEqual((client.body, b"\r\nConnection: close" in client.head), (b"hello", True))
            self.assertIsNotNone(client.lost)
        self.assertIsNone(idle.lost)
        self.assertNoResult(stopped)
        self.net.advance(0.5)
        self.assertIsNotNone(idle.lost)
        self.assert_stopped(stopped)

    def test_idle_connections_are_not_cut_by_a_short_grace_period(self) -> None:
        node = self.begin(grace_period=1)
        self.net.get()
        with capturedLogs() as events:
            stopped = self.stop(node)
            self.net.advance(0.9)
            self.assert_stopped(stopped)
        self.assertNotIn(" cut", " ".join(str(formatEvent(event)) for event in events))

    def test_partly_received_request_is_answered(self) -> None:
        node = self.begin()
        kept, idle = self.net.get(), self.net.get()
        kept.take()
        self.net.send(kept, GET[:1])
        stopped = self.stop(node)
        self.net.advance(5)
        self.assertIsNotNone(idle.lost)
        self.assertIsNone(kept.lost)
        self.net.send(kept, GET[1:])
        self.assertEqual((kept.body, b"\r\nConnection: close" in kept.head), (b"hello", True))
        self.assertIsNotNone(kept.lost)
        self.net.advance(1)
        self.assert_stopped(stopped)

    def test_requests_in_flight_are_finished(self) -> None:
        node = self.begin(Service(b""))
        waiting, halfway, idle = self.net.get(), self.net.get(), self.net.get()
        first, second, third = self.service.connections
        self.net.send(third, OK)
        self.net.send(second, OK[:-2])
        stopped = self.stop(node)
        self.net.advance(25)
        self.assertIsNotNone(idle.lost)
        self.assertEqual((self.net.admin("/ready").status, self.net.admin("/health").status), (503, 200))
        self.assertEqual(node.status, "draining: 2 requests left")
        self.net.send(first, OK)
        self.assertIn(b"\r\nConnection: close", waiting.head)
        self.assertEqual(waiting.body, b"hello")
        self.assertIsNotNone(waiting.lost)
        self.assertNoResult(stopped)
        self.net.send(second, OK[-2:])
        self.assertEqual(halfway.body, b"hello")
        # Its head did not announce that the connection closes, so the client may already use it again.
        self.assertIsNone(halfway.lost)
        self.net.advance(DRAIN_IDLE + 0.5)
        self.assert_stopped(stopped)

    def test_upload_in_progress_is_finished(self) -> None:
        node = self.begin(Service(b""))
        client = self.net.request(b"POST / HTTP/1.1\r\nHost: e.h\r\nContent-Length: 4\r\n\r\nab")
        stopped = self.stop(node)
        self.net.advance(5)
        self.net.send(client, b"cd")
        (connection,) = self.service.connections
        self.assertTrue(connection.received.endswith(b"abcd"))
        self.net.send(connection, OK)
        self.assertEqual(client.body, b"hello")
        self.assert_stopped(stopped)

    def test_rest_is_cut_after_the_grace_period(self) -> None:
        node = self.begin(Service(b""), drain_delay=10, grace_period=15)
        waiting = self.net.get()
        stopped = self.stop(node)
        self.net.advance(10)
        self.assertEqual(node.status, "draining: 1 request left")
        self.net.advance(14.9)
        self.assertNoResult(stopped)
        self.assertIsNone(waiting.lost)
        with capturedLogs() as events:
            self.net.advance(0.2)
        self.assertIsNotNone(waiting.lost)
        self.assertIn("grace period over: 1 connection cut", [formatEvent(event) for event in events])
        self.assert_stopped(stopped)

    def test_stalled_client_is_cut_after_the_grace_period(self) -> None:
        node = self.begin(Service(b""), grace_period=15)
        client = self.net.get()
        client.transport.pauseProducing()
        size = 1_000_000
        self.net.send(
            self.service.connections[0], b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size + bytes(size)
        )
        stopped = self.stop(node)
        self.net.advance(14.9)
        self.assertNoResult(stopped)
        self.assertTrue(client.transport.peer.connected)
        self.net.advance(0.2)
        self.assertFalse(client.transport.peer.connected)
        self.assert_stopped(stopped)

    def test_websocket_is_cut_after_the_grace_period(self) -> None:
        node = self.begin(Service(b""), grace_period=20)
        client = self.net.get("/", "Connection: Upgrade", "Upgrade: websocket")
        (connection,) = self.service.connections
        self.net.send(
            connection, b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        )
        self.assertEqual(client.status, 101)
        stopped = self.stop(node)
        self.net.advance(19)
        client.take()
        connection.take()
        self.net.send(client, b"to the service")
        self.net.send(connection, b"to the client")
        self.assertEqual((connection.take(), client.take()), (b"to the service", b"to the client"))
        self.assertNoResult(stopped)
        self.net.advance(1.1)
        self.assertIsNotNone(client.lost)
        self.assertIsNotNone(connection.lost)
        self.assert_stopped(stopped)

    def test_agents_keep_their_tunnels_until_the_end(self) -> None:
        node = self.begin(Service(b""), grace_period=20)
        self.net.get()
        stopped = self.stop(node)
        self.net.advance(19)
        self.assertIsInstance(self.net.events[-1], AgentConnected)
        self.net.advance(2)
        self.assertIsInstance(self.net.events[-1], AgentLost)
        self.assert_stopped(stopped)


class SecondStopTests(NodeTestCase):
    def test_second_stop_during_the_delay_ends_at_once(self) -> None:
        node = self.begin(Service(b""), drain_delay=10)
        waiting = self.net.get()
        first = self.stop(node)
        self.net.advance(1)
        second = self.stop(node)
        self.assertIsNotNone(waiting.lost)
        self.successResultOf(first)
        self.assert_stopped(second)

    def test_second_stop_during_the_grace_period_cuts_requests(self) -> None:
        node = self.begin(Service(b""))
        waiting = [self.net.get(), self.net.get()]
        first = self.stop(node)
        self.net.advance(1)
        with capturedLogs() as events:
            second = self.stop(node)
        self.assertIn("asked again to stop: 2 connections cut", [formatEvent(event) for event in events])
        self.assertTrue(all(each.lost for each in waiting))
        self.successResultOf(first)
        self.assert_stopped(second)

    def test_repeated_stops_end_together(self) -> None:
        node = self.begin(Service(b""), drain_delay=10)
        self.net.get()
        stops = [node.stopService() for _ in range(4)]
        self.net.pump()
        for stopped in stops[:2]:
            assert stopped is not None
            self.successResultOf(stopped)
        self.assertEqual(stops[2:], [None, None])
        self.agent.stopService()


class AmountTests(SynchronousTestCase):
    def test_nouns_are_pluralized(self) -> None:
        for number, what, text in [
            (0, "request", "0 requests"),
            (1, "request", "1 request"),
            (2, "stream of other nodes", "2 streams of other nodes"),
        ]:
            self.assertEqual(pluralize(number, what), text)
