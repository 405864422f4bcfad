"""Tests for :mod:`pico.node.cluster.push_pulls`. ``tests/slow/node/server/test_cluster.py`` uses complete nodes."""

from __future__ import annotations

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, ServerFactory
from twisted.logger import capturedLogs, formatEvent

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId
from pico.net.connecting import make_client_endpoint
from pico.node.cluster.membership import Membership
from pico.node.cluster.published import Served
from pico.node.cluster.push_pulls import MAX_INCOMING, TIMEOUT
from pico.node.gossip.config import GossipLimits
from pico.node.gossip.push_pull import PushPullProtocol
from pico.testing import RecordingProtocol
from pico.wire.link_handshake import HandshakeFailure, NodeInstance
from tests.unit.node.cluster.membership_case import PORT, MembershipTestCase


class _PushPullFactory(ServerFactory):
    """Accepts push-pulls without a handshake."""

    noisy = False

    def __init__(self, membership: Membership) -> None:
        self._membership = membership

    def buildProtocol(self, addr: IAddress | None) -> PushPullProtocol | None:
        protocol = self._membership.push_pulls.accept(NodeInstance(NodeId("x"), 1))
        return None if isinstance(protocol, HandshakeFailure) else protocol


class PushPullTests(MembershipTestCase):
    def test_push_pulls_are_limited_and_time_out(self) -> None:
        membership = self.make()
        self.open(membership, "10.0.0.1")
        host = self.network.host("a")
        host.listenTCP(PORT, _PushPullFactory(membership))
        for _ in range(MAX_INCOMING + 2):
            self.dial()
        self.assertEqual(membership.push_pulls.incoming, MAX_INCOMING)
        self.network.advance(TIMEOUT + 1)
        self.assertEqual(membership.push_pulls.incoming, 0)
        self.dial()
        self.assertEqual(membership.push_pulls.incoming, 1)

    def dial(self) -> None:
        make_client_endpoint(self.network.host("x"), "a", PORT).connect(Factory.forProtocol(RecordingProtocol))
        self.network.pump()

    def test_push_pulls_end_with_the_membership(self) -> None:
        membership = self.make()
        self.open(membership, "10.0.0.1")
        self.network.host("a").listenTCP(PORT, _PushPullFactory(membership))
        self.dial()
        membership.close()
        self.network.pump()
        self.assertEqual(membership.push_pulls.incoming, 0)
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def test_node_that_is_far_behind_starts_one_push_pull(self) -> None:
        one, other = self.make("a"), self.make("b", seeds=["a"])
        self.open(one, "10.0.0.1")
        for number in range(2 * GossipLimits().push_pull_threshold):
            one.publish_served(EndpointKey(DEFAULT_TENANT, str(number)), Served(1, 0))
        self.network.pump()
        self.open(other, "10.0.0.2")
        with capturedLogs() as events:
            self.network.advance(1)
        said = [formatEvent(event) for event in events if "no push-pull" in formatEvent(event)]
        self.assertEqual(len(said), 1, said)
        self.assertIn("no push-pull with node a: cannot connect to 10.0.0.1:8003", said[0])
