"""Agents within the node's process, such as those of SSH clients, cannot move to another node."""

from __future__ import annotations

from twisted.internet.protocol import Factory

from pico.net.listening import listen_tcp
from tests.unit.dialing.memory_node import RecordingUser
from tests.unit.node.upstream.port import PORT, REQUEST, PortTestCase


class InternalAgentTests(PortTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.listening.stopListening()
        factory = Factory()
        factory.buildProtocol = self.port.build_internal
        self.listening = listen_tcp(self.network.host("node"), "", PORT, factory, setting="upstream.bind_addr")

    def test_agent_is_not_asked_to_move_and_not_waited_for(self) -> None:
        user = RecordingUser()
        self.dial(user=user)
        self.port.drain()
        self.network.pump()
        self.assertEqual(user.told, [])
        self.successResultOf(self.port.open_tunnels.when_moved())

    def test_further_agent_is_accepted_during_a_drain(self) -> None:
        self.port.drain()
        self.dial()
        self.assertEqual(self.port.open_tunnels.count, 1)

    def test_agent_is_refused_until_the_node_has_started(self) -> None:
        self.port.hold()
        self.assert_refused(REQUEST, 503, "node is starting")
