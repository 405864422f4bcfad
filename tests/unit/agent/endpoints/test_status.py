from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.endpoints.status import MAX_ERROR
from pico.agent.events import AgentConnected, AgentLost, AgentRefused
from pico.tunnel.handshake import ProxyAddress
from tests.unit.agent.endpoints.fake_listener import FakeListener, FakeSession


class EndpointStatusTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.clock.advance(100)
        self.listener = FakeListener(clock=self.clock)
        self.status = self.listener.status

    def held(self) -> list[tuple[str, float]]:
        """Node and time of the tunnels."""
        return [(held.tunnel.node, held.since) for held in self.status.tunnels]

    def test_endpoint_is_ready_a_second_after_its_first_tunnel(self) -> None:
        self.assertEqual((self.held(), self.status.since, self.status.ready), ([], 100, False))
        self.clock.advance(1)
        self.listener.fail("refused")
        self.assertEqual((self.status.since, self.status.failed_dials, self.status.disconnects), (100, 1, 0))
        self.clock.advance(1)
        self.listener.connect("n1")
        self.assertEqual((self.held(), self.status.since), ([("n1", 102)], 102))
        self.assertEqual((self.status.last_error, self.status.last_error_at), ("refused", 101))
        self.assertEqual((self.status.connects, self.status.reconnects), (1, 0))
        for now, ready in ((102, False), (102.9, False), (103, True), (1, True)):
            self.clock.rightNow = now
            self.assertIs(self.status.ready, ready, now)

    def test_lost_tunnel_and_failed_attempts_are_counted_apart(self) -> None:
        tunnel = self.listener.connect("n1")
        self.clock.advance(1)
        self.listener.lose(tunnel)
        self.clock.advance(1)
        self.listener.fail("cannot connect")
        self.assertEqual((self.held(), self.status.since), ([], 101))
        self.assertEqual((self.status.disconnects, self.status.failed_dials), (1, 1))
        self.assertEqual((self.status.last_error, self.status.last_error_at), ("cannot connect", 102))
        self.listener.connect("n2")
        self.assertEqual((self.status.since, self.status.reconnects), (102, 1))

    def test_endpoint_stays_connected_while_one_of_two_tunnels_is_left(self) -> None:
        self.listener = FakeListener(wanted=2, clock=self.clock)
        status = self.status = self.listener.status
        first = self.listener.connect("n1")
        self.clock.advance(1)
        second = self.listener.connect("n2")
        self.assertEqual((status.since, status.nodes, status.reconnects), (100, 2, 0))
        self.listener.lose(first)
        self.listener.fail("cannot connect")
        self.assertEqual((self.held(), status.since), ([("n2", 101)], 100))
        self.assertEqual((status.disconnects, status.failed_dials), (1, 1))
        third = self.listener.connect("n2")
        self.assertEqual((status.nodes, status.reconnects), (1, 1))
        self.clock.advance(1)
        self.listener.lose(second)
        self.listener.lose(third)
        self.assertEqual((self.held(), status.since, status.disconnects), ([], 102, 3))

    def test_nodes_without_an_id_are_assumed_to_differ(self) -> None:
        for node, nodes in (("n1", 1), ("", 2), ("n1", 2), ("", 3)):
            self.listener.connect(node)
            self.assertEqual(self.status.nodes, nodes)

    def test_replaced_tunnel_is_no_disconnect(self) -> None:
        self.listener.connect("n1")
        self.clock.advance(7)
        self.listener.connect("n2", replace=True)
        self.assertEqual((self.held(), self.status.since), ([("n2", 107)], 100))
        self.assertEqual((self.status.reconnects, self.status.disconnects), (1, 0))

    def test_bytes_of_ended_tunnels_still_count(self) -> None:
        first = FakeSession(10, 20, 3)
        self.listener.connect(session=first)
        self.listener.connect(session=FakeSession(100, 200, 1), replace=True)
        first.bytes_received = 11
        status = self.status
        self.assertEqual((status.bytes_received, status.bytes_sent, status.streams), (111, 220, 4))
        first.closed, first.streams = True, 0
        for _ in range(3):
            self.listener.connect(session=FakeSession(1, 1, 0, closed=True), replace=True)
        self.assertEqual((status.bytes_received, status.bytes_sent, status.streams), (114, 223, 1))

    def test_errors_are_shortened(self) -> None:
        self.listener.fail("x" * 10_000)
        self.assertEqual(len(self.status.last_error), MAX_ERROR)

    def test_everything_is_reported(self) -> None:
        tunnel = self.listener.connect("n1")
        self.status.refused("e", "401: no")
        self.listener.lose(tunnel)
        self.assertEqual(
            self.listener.events,
            [
                AgentConnected("e", "http://node", "n1", ProxyAddress(8000), tunnels=1, wanted=1),
                AgentRefused("e", "401: no", tunnels=1),
                AgentLost("e", "gone", 0.5, tunnels=0),
            ],
        )
        self.assertEqual((self.status.refusals, self.status.failed_dials), (1, 0))
