"""Tests for :mod:`pico.node.cluster.handshake`."""

from __future__ import annotations

from twisted.internet.defer import CancelledError
from twisted.internet.protocol import Factory

from pico.base.names import NodeId
from pico.net.listening import listen_tcp
from pico.net.waiters import SingleProtocolFactory
from pico.node.cluster.handshake import Credentials, LinkError, NodeDialer
from pico.testing import RecordingProtocol
from pico.wire.link_handshake import Handshake, HandshakeFailure, NodeInstance, Purpose, Role
from tests.unit.node.cluster.links import PORT, SECRET, LinkFixtureTestCase, Raw


class DialTests(LinkFixtureTestCase):
    def dialer(self, name: str = "a") -> NodeDialer:
        host = self.fixture.network.host(name)
        return NodeDialer(Credentials(NodeInstance(NodeId(name), 1), (SECRET,)), reactor=host, clock=host, timeout=3.0)

    def listen_silently(self) -> None:
        listen_tcp(self.fixture.host, "", 1, Factory.forProtocol(RecordingProtocol), setting="")

    def test_connection_is_handed_over_after_the_handshake(self) -> None:
        dialler = self.fixture.dial(expected=NodeInstance(NodeId("b"), 1))
        self.assertEqual((dialler.peer, dialler.error), (NodeInstance(NodeId("b"), 1), None))
        dialler.session.close()
        self.fixture.network.pump()
        self.assertEqual((len(dialler.closed), self.fixture.port.links), (1, 0))

    def test_bytes_behind_the_handshake_reach_the_next_protocol(self) -> None:
        raw, protocol = Raw(), RecordingProtocol()
        listen_tcp(self.fixture.host, "", 1, SingleProtocolFactory(raw), setting="")
        acceptor = Handshake(Role.SERVER, NodeInstance(NodeId("b"), 1), (SECRET,), b"n" * 32, deadline=5.0)
        dial = self.dialer().dial("b", 1, Purpose.LINK, lambda _: protocol)
        self.fixture.network.pump()
        acceptor.receive_data(raw.received)
        raw.pieces.clear()
        self.fixture.say(raw, acceptor.data_to_send())
        acceptor.receive_data(raw.received)
        acceptor.accept()
        self.fixture.say(raw, acceptor.data_to_send() + b"early")
        self.assertEqual((self.successResultOf(dial).id, protocol.received), ("b", b"early"))
        raw.transport.loseConnection()
        self.fixture.network.pump()
        self.assertIsNotNone(protocol.lost)

    def test_error_says_where_and_why(self) -> None:
        for how, text in [
            (
                {"keys": (b"other",)},
                "handshake with the node at b:8003 failed: it has another cluster name, or not this node's first",
            ),
            ({"expected": NodeInstance(NodeId("c"), 1)}, "handshake with the node at b:8003 failed: it is b, not c"),
            (
                {"expected": NodeInstance(NodeId("b"), 2)},
                "handshake with the node at b:8003 failed: b has been restarted",
            ),
            ({"port": 2}, "cannot connect to b:2: "),
        ]:
            dialler = self.fixture.dial(**how)
            self.assertIn(text, str(dialler.error))
            self.assertNotIn("\n", str(dialler.error))
        self.assertEqual(self.fixture.port.links, 0)

    def test_timeout_covers_connecting_and_the_handshake(self) -> None:
        self.listen_silently()
        dialler = self.fixture.dial(port=1)
        self.fixture.network.advance(2.9)
        self.assertIsNone(dialler.error)
        self.fixture.network.advance(0.2)
        assert dialler.error is not None
        self.assertIs(dialler.error.refusal, HandshakeFailure.TIMEOUT)
        self.fixture.network.cut(self.fixture.host, self.fixture.network.host("a"))
        dialler = self.fixture.dial()
        self.fixture.network.advance(3.1)
        self.assertEqual(str(dialler.error), "cannot connect to b:8003: no response within 3s")

    def test_connection_closed_during_the_handshake(self) -> None:
        made: list[RecordingProtocol] = []

        def make() -> RecordingProtocol:
            made.append(RecordingProtocol())
            return made[0]

        listen_tcp(self.fixture.host, "", 1, Factory.forProtocol(make), setting="")
        dialler = self.fixture.dial(port=1)
        assert made[0].transport is not None
        made[0].transport.loseConnection()
        self.fixture.network.pump()
        assert dialler.error is not None
        self.assertIs(dialler.error.refusal, HandshakeFailure.CLOSED)

    def test_cancelled_dial_leaves_nothing_behind(self) -> None:
        self.listen_silently()
        self.fixture.network.cut(self.fixture.host, self.fixture.network.host("c"))
        for name, port, pumped in [("a", PORT, False), ("a", 1, True), ("c", PORT, True)]:
            made: list[NodeInstance] = []

            def make(peer: NodeInstance, made: list[NodeInstance] = made) -> RecordingProtocol:
                made.append(peer)
                return RecordingProtocol()

            dial = self.dialer(name).dial("b", port, Purpose.LINK, make)
            if pumped:
                self.fixture.network.pump()
            dial.cancel()
            self.failureResultOf(dial, CancelledError)
            self.fixture.network.pump()
            self.assertEqual((made, self.fixture.clock.getDelayedCalls()), ([], []))

    def test_invalid_address_is_a_link_error(self) -> None:
        dial = self.dialer().dial("nowhere", PORT, Purpose.LINK, lambda _: RecordingProtocol())
        self.fixture.network.pump()
        error = self.failureResultOf(dial, LinkError).value
        self.assertIn("cannot connect to nowhere:8003: ", str(error))
