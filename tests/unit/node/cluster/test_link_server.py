"""Tests for :mod:`pico.node.cluster.link_server`."""

from __future__ import annotations

from twisted.logger import capturedLogs

from pico.base.names import NodeId
from pico.config.cluster import Links
from pico.node.cluster.link_client import LinkSettings
from pico.node.cluster.link_server import MAX_LINKS_PER_NODE
from pico.testing import RecordingProtocol
from pico.tunnel.session import TunnelSettings
from pico.wire.link_handshake import Handshake, HandshakeFailure, NodeInstance, Purpose, Role
from pico.wire.link_streams import Answer, Preamble, Verdict, encode_preamble
from pico.wire.yamux.stream import YamuxLimits
from tests.unit.node.cluster.links import SECRET, E, LinkFixture, LinkFixtureTestCase


class PortTests(LinkFixtureTestCase):
    def test_node_with_other_keys_is_refused_counted_and_logged_once(self) -> None:
        for keys, dialled_with, refusal in [
            ((SECRET,), (b"other",), HandshakeFailure.PROOF),
            ((SECRET,), (), HandshakeFailure.MODE),
            ((), (SECRET,), HandshakeFailure.MODE),
        ]:
            fixture = LinkFixture(keys=keys)
            with capturedLogs() as events:
                for _ in range(3):
                    dialler = fixture.dial(keys=dialled_with)
                    assert dialler.error is not None
                    self.assertIs(dialler.error.refusal, refusal)
            self.assertEqual((fixture.port.links, fixture.port.counters.refused[refusal]), (0, 3))
            self.assertEqual(len([event for event in events if event["log_namespace"] == "cluster"]), 1)
            refused = [event["reason"] for event in events if event["log_namespace"] == "audit"]
            self.assertEqual(refused, ["not a node of this cluster"] * 3)
            self.assertNotIn(SECRET.decode(), repr(events))
            fixture.end()

    def hello(self, keys: tuple[bytes, ...] = (SECRET,), name: str = "a") -> Handshake:
        own = NodeInstance(NodeId(name), 1)
        return Handshake(Role.CLIENT, own, keys, b"n" * 32, deadline=10.0, purpose=Purpose.LINK)

    def test_replayed_handshake_is_refused(self) -> None:
        handshake = self.hello()
        raw = self.fixture.connect()
        first = handshake.data_to_send()
        self.fixture.say(raw, first)
        handshake.receive_data(raw.received)
        second = handshake.data_to_send()
        self.fixture.say(raw, second)
        self.assertEqual(self.fixture.port.links, 1)
        again = self.fixture.connect()
        self.fixture.say(again, first + second)
        self.assertEqual(self.fixture.port.links, 1)
        self.assertEqual(self.fixture.port.counters.refused[HandshakeFailure.PROOF], 1)
        self.assertIsNotNone(again.lost)

    def test_reflected_handshake_is_refused(self) -> None:
        one, other = self.fixture.connect(), self.fixture.connect()
        self.fixture.say(one, self.hello().data_to_send())
        self.fixture.say(other, one.received)
        self.assertEqual((self.fixture.port.links, self.fixture.port.counters.refused[HandshakeFailure.ITSELF]), (0, 1))
        self.assertIsNotNone(other.lost)

    def test_handshake_times_out_after_two_seconds(self) -> None:
        raw, half = self.fixture.connect(), self.fixture.connect()
        self.fixture.say(half, self.hello().data_to_send())
        self.fixture.network.advance(1.9)
        self.assertEqual((raw.lost, half.lost), (None, None))
        self.fixture.network.advance(0.2)
        self.assertIsNotNone(raw.lost and half.lost)
        self.assertEqual(self.fixture.port.counters.refused[HandshakeFailure.TIMEOUT], 2)

    def test_address_with_the_most_handshakes_loses_one_if_there_are_too_many(self) -> None:
        fixture = self.fixture = LinkFixture(LinkSettings(Links(max_handshakes=4)))
        fixture.know("node")
        raws = [fixture.connect(name) for name in ("node", "x", "y", "y")]
        self.assertIsNone(fixture.dial().error)
        self.assertEqual([raw.lost is None for raw in raws], [True, True, False, True])
        for _ in range(4):
            self.assertIsNone(fixture.connect("node").lost)
        self.assertEqual([raw.lost is None for raw in raws], [False] * 4)
        self.assertEqual(fixture.port.counters.refused[HandshakeFailure.OVERLOADED], 4)

    def test_new_link_replaces_the_oldest_of_a_node_that_has_too_many(self) -> None:
        diallers = [self.fixture.dial("a") for _ in range(MAX_LINKS_PER_NODE + 2)]
        self.fixture.network.pump()
        self.assertEqual({dialler.error for dialler in diallers}, {None})
        self.assertEqual([dialler.session.open for dialler in diallers], [False, False, *[True] * MAX_LINKS_PER_NODE])

    def test_new_link_replaces_an_unused_link_rather_than_one_with_streams(self) -> None:
        self.fixture.tunnel()
        diallers = [self.fixture.dial("a") for _ in range(MAX_LINKS_PER_NODE)]
        diallers[0].ask()
        self.fixture.dial("a")
        self.fixture.network.pump()
        self.assertEqual([dialler.session.open for dialler in diallers[:3]], [True, False, True])

    def test_links_are_limited_in_total(self) -> None:
        fixture = self.fixture = LinkFixture(LinkSettings(Links(max_links=3)))
        diallers = [fixture.dial(name) for name in ("a", "a", "c", "d")]
        refused = [dialler.error is not None for dialler in diallers]
        self.assertEqual(refused, [False, False, False, True])
        for dialler in diallers:
            if dialler.error is not None:
                self.assertIs(dialler.error.refusal, HandshakeFailure.OVERLOADED)
        diallers[0].session.close()
        fixture.network.pump()
        self.assertIsNone(fixture.dial("d").error)

    def test_stream_beyond_the_limit_is_reset(self) -> None:
        settings = TunnelSettings(limits=YamuxLimits(max_streams=2))
        fixture = self.fixture = LinkFixture(LinkSettings(tunnel=settings))
        fixture.tunnel()
        dialler = fixture.dial()
        answers = [dialler.ask().answer for _ in range(3)]
        self.assertEqual(answers, [Answer(Verdict.ACCEPTED, 1)] * 2 + [None])
        self.assertEqual(dialler.closed, [])

    def test_restarted_node_replaces_its_former_links(self) -> None:
        old = self.fixture.dial("a", 5)
        new = self.fixture.dial("a", 6)
        self.assertEqual((len(old.closed), len(new.closed), self.fixture.port.links), (1, 0, 1))
        late = self.fixture.dial("a", 5)
        self.fixture.members.generations[NodeId("c")] = 3
        told = self.fixture.dial("c", 2)
        for dialler in (late, told):
            assert dialler.error is not None
            self.assertIs(dialler.error.refusal, HandshakeFailure.OLD_GENERATION)
        self.assertIsNone(self.fixture.dial("c", 3).error)

    def test_push_pull_connection_is_handed_over_or_refused(self) -> None:
        dialler = self.fixture.dial(purpose=Purpose.PUSH_PULL)
        assert dialler.error is not None
        self.assertIs(dialler.error.refusal, HandshakeFailure.PURPOSE)
        for protocol in (RecordingProtocol(), HandshakeFailure.OVERLOADED):
            self.fixture.end()
            self.fixture = LinkFixture(exchange=protocol)
            dialler = self.fixture.dial(purpose=Purpose.PUSH_PULL)
            if isinstance(protocol, RecordingProtocol):
                self.assertIsNone(dialler.error)
                assert protocol.transport is not None
                protocol.transport.loseConnection()
            else:
                assert dialler.error is not None
                self.assertIs(dialler.error.refusal, protocol)
            self.assertEqual(self.fixture.port.links, 0)
            self.fixture.network.pump()

    def test_when_quiet_waits_until_no_stream_is_in_use(self) -> None:
        self.successResultOf(self.fixture.port.when_quiet())
        _, agent = self.fixture.tunnel()
        self.fixture.dial().ask(behind=b"request")
        quiet = self.fixture.port.when_quiet()
        self.fixture.network.advance(5)
        self.assertNoResult(quiet)
        agent.offered[0].stream.write(b"response")
        self.fixture.network.advance(2.2)
        self.successResultOf(quiet)
        self.fixture.dial("c").ask(behind=b"request")
        quiet = self.fixture.port.when_quiet()
        self.assertNoResult(quiet)
        quiet.cancel()
        self.failureResultOf(quiet)

    def test_leaving_port_refuses_new_streams_and_closes_each_link_with_its_last_one(self) -> None:
        _, agent = self.fixture.tunnel()
        busy, idle = self.fixture.dial("a"), self.fixture.dial("c")
        stream, begun = busy.ask(behind=b"request"), busy.open(b"\x50")
        pending = self.hello()
        raw = self.fixture.connect()
        self.fixture.say(raw, pending.data_to_send())
        left = self.fixture.port.leave(30.0)
        self.fixture.network.pump()
        self.assertEqual((busy.goes_away, idle.goes_away), (1, 1))
        begun.protocol.stream.write(encode_preamble(Preamble(E))[1:])
        self.fixture.network.pump()
        self.assertEqual(begun.answer, Answer(Verdict.DRAINING))
        begun.protocol.stream.loseConnection()
        pending.receive_data(raw.received)
        self.fixture.say(raw, pending.data_to_send())
        self.assertEqual(raw.received[-1], HandshakeFailure.DRAINING)
        self.fixture.network.advance(3)
        self.assertEqual((len(busy.closed), len(idle.closed)), (0, 1))
        agent.offered[0].stream.write(b"response")
        agent.offered[0].stream.loseConnection()
        self.fixture.network.pump()
        stream.protocol.stream.loseConnection()
        self.fixture.network.advance(0.2)
        self.assertEqual((stream.behind, len(busy.closed)), (b"response", 1))
        self.successResultOf(left)

    def test_notice_stream_keeps_no_link_open(self) -> None:
        for stream_first in (True, False):
            _, agent = self.fixture.tunnel()
            dialler = self.fixture.dial()
            stream = dialler.ask(behind=b"request").protocol.stream
            agent.session.go_away()
            self.fixture.network.pump()
            (notices,) = dialler.offered
            if stream_first:
                stream.abortConnection()
                self.fixture.network.pump()
            left = self.fixture.port.leave(30.0)
            self.fixture.network.advance(2)
            self.assertNoResult(left)
            if not stream_first:
                self.assertEqual(notices.log[-1], "data")
                stream.abortConnection()
                self.fixture.network.pump()
            self.assertEqual(notices.log[-1], "read lost")
            notices.stream.loseConnection()
            self.fixture.network.advance(0.2)
            self.successResultOf(left)
            self.fixture.end()
            self.fixture = LinkFixture()

    def test_streams_are_cut_at_the_end_of_the_grace_period(self) -> None:
        self.fixture.tunnel()
        dialler = self.fixture.dial()
        dialler.ask(behind=b"request")
        left = self.fixture.port.leave(30.0)
        self.fixture.network.advance(10)
        again = self.fixture.port.leave(5.0)
        self.fixture.network.advance(4.9)
        self.assertNoResult(left)
        self.fixture.network.advance(0.3)
        self.successResultOf(left)
        self.successResultOf(again)
        self.assertEqual(len(dialler.closed), 1)

    def test_abort_drops_links_and_handshakes(self) -> None:
        dialler, raw = self.fixture.dial(), self.fixture.connect()
        dialler.open(b"\x50")
        self.fixture.port.abort()
        self.fixture.network.pump()
        self.assertEqual(self.fixture.clock.getDelayedCalls(), [])
        self.assertEqual((len(dialler.closed), self.fixture.port.links, self.fixture.port.streams), (1, 0, 0))
        self.assertIsNotNone(raw.lost)
