"""Tests for :mod:`pico.node.cluster.relay`."""

from __future__ import annotations

from pico.tunnel.session import TunnelSettings
from pico.wire.link_streams import Answer, Kind, Notice, NoticeReader, NoticeType, Preamble, Verdict, encode_preamble
from pico.wire.yamux.stream import YamuxLimits
from tests.unit.node.cluster.links import Dialler, E, LinkFixture, LinkFixtureTestCase


class RelayTests(LinkFixtureTestCase):
    def notices(self, dialler: Dialler) -> list[Notice]:
        return NoticeReader().receive_data(b"".join(each.received for each in dialler.offered))

    def freeze_tunnels(self, frozen: bool) -> None:
        for pipe in self.fixture.network.pipes:
            if pipe.left.getHost().host == self.fixture.host.address:
                pipe.frozen = frozen

    def test_stream_is_joined_to_a_tunnel_including_both_ends(self) -> None:
        _, agent = self.fixture.tunnel()
        stream = self.fixture.dial().ask(behind=b"one")
        self.assertEqual(stream.answer, Answer(Verdict.ACCEPTED, 1))
        (served,) = agent.offered
        self.assertEqual(served.received, b"one")
        served.stream.write(b"two")
        self.fixture.network.pump()
        self.assertEqual(stream.behind, b"two")
        stream.protocol.stream.loseWriteConnection()
        self.fixture.network.pump()
        self.assertEqual(served.log[-1], "read lost")
        served.stream.write(b"three")
        served.stream.loseConnection()
        self.fixture.network.pump()
        self.assertEqual(stream.behind, b"twothree")
        self.assertEqual((self.fixture.port.streams, self.fixture.port.passed), (0, (3, 8)))

    def test_preamble_may_arrive_byte_by_byte(self) -> None:
        _, agent = self.fixture.tunnel()
        stream = self.fixture.dial().open(b"")
        for byte in encode_preamble(Preamble(E)) + b"rest":
            stream.protocol.stream.write(bytes([byte]))
            self.fixture.network.pump()
        self.assertEqual((stream.answer, agent.offered[0].received), (Answer(Verdict.ACCEPTED, 1), b"rest"))

    def test_end_that_comes_with_the_preamble_is_passed_on(self) -> None:
        _, agent = self.fixture.tunnel()
        dialler = self.fixture.dial()
        protocol = dialler.ask(behind=b"all").protocol
        protocol.stream.loseWriteConnection()
        self.fixture.network.pump()
        self.assertEqual((agent.offered[0].received, agent.offered[0].log[-1]), (b"all", "read lost"))

    def test_each_refusal_has_its_verdict(self) -> None:
        full = TunnelSettings(limits=YamuxLimits(max_streams=0))
        for case, first, verdict in [
            ("no tunnel", encode_preamble(Preamble(E)), Verdict.NO_ENDPOINT),
            ("nonsense", b"GET / HTTP/1.1\r\n\r\n", Verdict.BAD_PREAMBLE),
            ("full", encode_preamble(Preamble(E)), Verdict.OVERLOADED),
        ]:
            fixture = LinkFixture()
            if case == "full":
                fixture.tunnel(settings=full)
            dialler = fixture.dial()
            stream = dialler.open(first + b"behind")
            self.assertEqual(stream.answer, Answer(verdict), case)
            self.assertEqual(stream.protocol.log[-1], "read lost", case)
            stream.protocol.stream.loseConnection()
            fixture.network.pump()
            self.assertEqual((fixture.port.streams, fixture.port.counters.answers[verdict]), (0, 1), case)
            self.assertEqual(dialler.closed, [])
            fixture.end()

    def test_full_tunnels_are_skipped(self) -> None:
        full = TunnelSettings(limits=YamuxLimits(max_streams=0))
        for _ in range(2):
            self.fixture.tunnel(settings=full)
        _, agent = self.fixture.tunnel()
        stream = self.fixture.dial().ask(behind=b"x")
        self.assertEqual((stream.answer, agent.offered[0].received), (Answer(Verdict.ACCEPTED, 3), b"x"))

    def test_tunnel_listed_as_failed_is_avoided_for_a_second(self) -> None:
        for _ in range(2):
            self.fixture.tunnel()
        dialler = self.fixture.dial()
        chosen = [dialler.ask(Preamble(E, failed=(1,))).answer for _ in range(3)]
        self.assertEqual(chosen, [Answer(Verdict.ACCEPTED, 2)] * 3)
        self.fixture.network.advance(1)
        self.assertEqual(dialler.ask().answer, Answer(Verdict.ACCEPTED, 1))

    def test_stream_waits_for_a_busy_agent_until_its_link_is_gone(self) -> None:
        tunnel, agent = self.fixture.tunnel(settings=TunnelSettings(limits=YamuxLimits(max_unacked=1)))
        dialler = self.fixture.dial()
        self.freeze_tunnels(True)
        streams = [dialler.ask(behind=b"%d" % number) for number in range(3)]
        self.assertEqual([stream.answer for stream in streams], [Answer(Verdict.ACCEPTED, 1), None, None])
        self.assertEqual(tunnel.in_flight, 3)
        streams[2].protocol.stream.write(b" and more")
        streams[1].protocol.stream.abortConnection()
        self.fixture.network.pump()
        self.assertEqual(tunnel.in_flight, 2)
        self.freeze_tunnels(False)
        self.fixture.network.pump()
        self.assertEqual(streams[2].answer, Answer(Verdict.ACCEPTED, 1))
        self.assertEqual([served.received for served in agent.offered], [b"0", b"2 and more"])

    def test_waiting_stream_is_refused_when_the_tunnel_is_lost(self) -> None:
        tunnel, _ = self.fixture.tunnel(settings=TunnelSettings(limits=YamuxLimits(max_unacked=1)))
        dialler = self.fixture.dial()
        self.freeze_tunnels(True)
        dialler.ask()
        waiting = dialler.ask()
        assert tunnel.session is not None
        tunnel.session.abort()
        self.fixture.network.pump()
        self.assertEqual(waiting.answer, Answer(Verdict.FAILED))
        self.freeze_tunnels(False)

    def test_stream_without_preamble_times_out(self) -> None:
        stream = self.fixture.dial().open(b"\x50")
        self.fixture.network.advance(9.8)
        self.assertIsNone(stream.answer)
        self.fixture.network.advance(1.4)
        self.assertEqual(stream.answer, Answer(Verdict.BAD_PREAMBLE))

    def test_stream_that_ends_within_the_preamble_is_reset(self) -> None:
        stream = self.fixture.dial().open(b"\x50")
        stream.protocol.stream.loseWriteConnection()
        self.fixture.network.pump()
        self.assertEqual((stream.answer, stream.protocol.log[-1]), (None, "lost"))
        self.assertEqual(self.fixture.port.streams, 0)

    def test_other_node_is_notified_of_a_stream_refused_by_the_agent(self) -> None:
        for resets in (True, False):
            _, _ = self.fixture.tunnel(refuses=True)
            dialler = self.fixture.dial()
            stream = dialler.ask(behind=b"request")
            self.assertEqual(self.notices(dialler), [Notice(NoticeType.UNPROCESSED, stream.protocol.stream.id)])
            self.assertEqual(stream.protocol.log, ["made", "data"])
            if resets:
                stream.protocol.stream.abortConnection()
                self.fixture.network.pump()
            else:
                self.fixture.network.advance(11.2)
                self.assertEqual(stream.protocol.log[-1], "lost")
            self.assertEqual([upstream.in_flight for upstream in self.fixture.upstreams], [0])
            self.assertEqual(self.fixture.port.streams, 0)
            self.fixture.end()
            self.fixture = LinkFixture()

    def test_refused_stream_is_reset_if_the_other_node_accepts_no_notices(self) -> None:
        self.fixture.tunnel(refuses=True)
        dialler = self.fixture.dial()
        dialler.session.go_away()
        self.fixture.network.pump()
        stream = dialler.ask(behind=b"request")
        self.assertEqual((stream.protocol.log[-1], dialler.offered), ("lost", []))
        self.assertEqual((self.fixture.port.streams, self.fixture.upstreams[0].in_flight), (0, 0))

    def test_stream_broken_after_a_response_began_is_reset_without_notice(self) -> None:
        _, agent = self.fixture.tunnel()
        dialler = self.fixture.dial()
        stream = dialler.ask(behind=b"request")
        agent.offered[0].stream.write(b"response")
        self.fixture.network.pump()
        agent.offered[0].stream.abortConnection()
        self.fixture.network.pump()
        self.assertEqual((stream.behind, stream.protocol.log[-1]), (b"response", "lost"))
        self.assertEqual(dialler.offered, [])

    def test_draining_tunnel_retires_its_http_streams(self) -> None:
        _, agent = self.fixture.tunnel()
        dialler = self.fixture.dial()
        stream, _ = dialler.ask(), dialler.ask(Preamble(E, Kind.TCP))
        agent.session.go_away()
        self.fixture.network.pump()
        self.assertEqual(self.notices(dialler), [Notice(NoticeType.RETIRE, stream.protocol.stream.id)])
        self.assertEqual(dialler.ask().answer, Answer(Verdict.NO_ENDPOINT))

    def test_only_streams_in_use_count_towards_the_load(self) -> None:
        tunnel, agent = self.fixture.tunnel()
        dialler = self.fixture.dial()
        stream = dialler.ask(behind=b"request")
        self.fixture.network.advance(5)
        self.assertEqual((tunnel.in_flight, self.fixture.port.in_flight), (1, 1))
        agent.offered[0].stream.write(b"response")
        self.fixture.network.advance(2.2)
        self.assertEqual((tunnel.in_flight, self.fixture.port.in_flight), (0, 0))
        stream.protocol.stream.write(b"request")
        self.fixture.network.advance(1.2)
        self.assertEqual((tunnel.in_flight, self.fixture.port.in_flight), (1, 1))
        dialler.ask(Preamble(E, Kind.TCP))
        agent.offered[0].stream.write(b"response")
        agent.offered[1].stream.write(b"anything")
        self.fixture.network.advance(5)
        self.assertEqual((tunnel.in_flight, self.fixture.port.in_flight), (1, 1))
