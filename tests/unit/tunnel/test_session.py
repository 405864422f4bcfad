"""A tunnel's session: what it sends, when it closes, and what its owner learns."""

from __future__ import annotations

import random

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IProtocol, IPushProducer
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.errors import RemoteProtocolError, TunnelBusy, TunnelError
from pico.tunnel.errors import StreamRefused
from pico.tunnel.session import TunnelSettings
from pico.wire.yamux.stream import PING, WINDOW, YamuxLimits
from tests.unit.tunnel.sessions import HalfCloser, LoneSession, Producer, Recorder, SessionPair, Side
from tests.unit.wire.yamux.sessions import W, ack, data, fin, frames, go_away, ping, pong, rst, syn


class ConversationTests(SynchronousTestCase):
    def test_stream_in_bytes(self) -> None:
        tunnel = LoneSession()
        protocol = tunnel.open()
        protocol.stream.write(b"GET")
        opened = b"\x00\x01\x00\x01" + b"\x00\x00\x00\x02" + b"\x00\x00\x00\x00"  # a window update with SYN, stream 2
        self.assertEqual(
            tunnel.sent(), opened + b"\x00\x00\x00\x00" + b"\x00\x00\x00\x02" + b"\x00\x00\x00\x03" + b"GET"
        )
        # Data with ACK and FIN.
        tunnel.receive(b"\x00\x00\x00\x06" + b"\x00\x00\x00\x02" + b"\x00\x00\x00\x02" + b"ok")
        self.assertEqual((protocol.received, protocol.log), (b"ok", ["made", "data", "read lost"]))

    def test_request_and_response(self) -> None:
        pair = SessionPair()
        ours, theirs = pair.open()
        ours.stream.write(b"request")
        pair.settle()
        self.assertEqual(theirs.received, b"request")
        theirs.stream.write(b"response")
        theirs.stream.loseConnection()
        pair.settle()
        self.assertEqual((ours.received, ours.log), (b"response", ["made", "data", "read lost"]))
        ours.stream.loseConnection()
        pair.settle()
        self.assertEqual((ours.reason, theirs.reason), (ConnectionDone, ConnectionDone))
        self.assertEqual((pair.node.session.streams, pair.agent.session.streams), (0, 0))
        pair.end()

    def test_byte_counters_of_both_ends_agree(self) -> None:
        pair = SessionPair()
        ours, _ = pair.open()
        ours.stream.write(b"x" * 100_000)
        pair.settle()
        node, agent = pair.node.session, pair.agent.session
        self.assertEqual((node.bytes_sent, node.bytes_received), (agent.bytes_received, agent.bytes_sent))
        self.assertGreater(node.bytes_sent, 100_000)
        self.assertEqual((node.streams, agent.streams), (1, 1))
        pair.end()

    def test_little_is_buffered_when_the_connection_is_slow(self) -> None:
        pair = SessionPair(capacity=20_000)
        ours, theirs = pair.open()
        sent = 0

        def produce() -> None:
            """Write one piece more each turn, as from a socket, until paused."""
            nonlocal sent
            if sent < 3_000_000 and producer.calls[-1:] != ["pause"]:
                ours.stream.write(b"x" * 30_000)
                sent += 30_000
                pair.clock.callLater(0, produce)

        producer = Producer(produce)
        ours.stream.registerProducer(producer, True)
        produce()
        most = 0
        while pair.step():
            most = max(most, sent - len(theirs.received))
        self.assertEqual(len(theirs.received), 3_000_000)
        self.assertGreater(producer.calls.count("pause"), 10)
        self.assertLess(most, 20_000 + 2 * (65_536 + 30_000))
        pair.end()

    def test_streams_are_refused_without_on_stream(self) -> None:
        tunnel = LoneSession(takes_streams=False)
        tunnel.receive(syn(1) + data(1, b"abc") + fin(1) + syn(3))
        self.assertEqual(tunnel.sent(), rst(1) + rst(3))
        self.assertEqual(tunnel.session.streams, 0)
        tunnel.end()

    def test_session_that_was_never_connected_opens_no_streams(self) -> None:
        session = Side(clock=Clock()).session
        self.assertRaises(TunnelError, session.open_stream)
        self.assertRaises(TunnelError, session.get_peer)
        session.go_away()
        session.close()
        session.abort()

    def test_session_provides_its_interfaces(self) -> None:
        tunnel = LoneSession()
        self.assertTrue(verifyObject(IProtocol, tunnel.session))
        self.assertTrue(verifyObject(IPushProducer, tunnel.session))
        self.assertRaises(AttributeError, setattr, tunnel.session, "surplus", 1)
        self.assertEqual(tunnel.session.get_peer(), tunnel.transport.getPeer())


class WriteTests(SynchronousTestCase):
    def test_frames_of_one_turn_are_sent_together(self) -> None:
        tunnel = LoneSession(serve=HalfCloser)
        tunnel.session.dataReceived(ping(1) + syn(1))
        tunnel.session.dataReceived(data(1, b"x" * (W // 2)))
        self.assertEqual(tunnel.transport.writes, 0)
        tunnel.turn()
        self.assertEqual(tunnel.transport.writes, 1)
        self.assertEqual({kind for kind, _, _, _ in frames(tunnel.sent())}, {PING, WINDOW})
        tunnel.end()

    def test_nothing_is_scheduled_without_frames_to_send(self) -> None:
        tunnel = LoneSession()
        tunnel.open()
        tunnel.sent()
        timers = tunnel.clock.getDelayedCalls()
        tunnel.session.dataReceived(ack(2))
        self.assertEqual(tunnel.clock.getDelayedCalls(), timers)

    def test_large_output_is_sent_in_several_writes(self) -> None:
        tunnel = LoneSession()
        for _ in range(5):
            tunnel.open().stream.write(b"x" * W)
        tunnel.turn()
        self.assertEqual(tunnel.session.bytes_sent, 5 * (W + 12 + 4 * 12))
        self.assertGreaterEqual(tunnel.transport.writes, 5)

    def test_streams_take_turns_after_the_connection_was_full(self) -> None:
        tunnel = LoneSession(capacity=100)
        first, second = tunnel.open(), tunnel.open()
        first.stream.write(b"1" * 1000)
        tunnel.turn()
        first.stream.write(b"a" * 100_000)
        second.stream.write(b"b" * 100_000)
        tunnel.receive(ping(5))
        self.assertEqual(tunnel.transport.writes, 1)
        order = [stream_id for _, _, stream_id, _ in frames(tunnel.sent())]
        self.assertEqual(order, [2, 4, 2, 0, 2, 4, 2, 4])
        tunnel.end()

    def test_connection_is_not_paused_while_a_stream_holds_data(self) -> None:
        tunnel = LoneSession()
        tunnel.open().stream.pauseProducing()
        tunnel.receive(data(2, b"x" * W))
        self.assertTrue(tunnel.transport.reading)


class GoAwayTests(SynchronousTestCase):
    def test_streams_continue_after_our_goaway_and_new_ones_are_refused(self) -> None:
        tunnel = LoneSession(serve=HalfCloser)
        tunnel.receive(syn(1))
        tunnel.sent()
        tunnel.session.go_away()
        tunnel.session.go_away()
        self.assertTrue(tunnel.session.going_away)
        # The ping shows when the peer has read the GOAWAY.
        self.assertEqual(tunnel.sent(), go_away() + ping(2**32 - 1))
        tunnel.receive(data(1, b"old") + syn(3))
        self.assertEqual((tunnel.served[0].received, tunnel.sent()), (b"old", rst(3)))
        self.assertFalse(tunnel.session.go_away_received)
        tunnel.receive(pong(2**32 - 1))
        self.assertTrue(tunnel.session.go_away_received)
        tunnel.open()
        self.assertEqual(tunnel.sent(), syn(2))
        tunnel.end()

    def test_peers_goaway_is_reported_once_and_ends_new_streams(self) -> None:
        tunnel = LoneSession()
        old = tunnel.open()
        tunnel.receive(ack(2) + go_away() + go_away() + data(2, b"on"))
        self.assertEqual(tunnel.goodbyes, 1)
        self.assertRaises(TunnelError, tunnel.session.open_stream)
        self.assertEqual(old.received, b"on")
        tunnel.end()

    def test_error_of_the_owner_is_logged(self) -> None:
        class Failing(LoneSession):
            def peer_goes_away(self) -> None:
                raise ZeroDivisionError

        tunnel = Failing()
        protocol = tunnel.open()
        tunnel.receive(go_away() + data(2, b"on"))
        self.assertEqual(protocol.received, b"on")
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        tunnel.end()

    def test_only_an_open_stream_that_a_leaving_peer_has_not_accepted_counts_as_refused(self) -> None:
        for ended, accepted, reason in [
            (False, b"", StreamRefused),
            (False, ack(2), ConnectionLost),
            (True, b"", ConnectionLost),
        ]:
            tunnel = LoneSession()
            protocol = tunnel.open()
            protocol.stream.write(b"POST /")
            if ended:
                protocol.stream.loseWriteConnection()
            tunnel.receive(accepted + go_away())
            tunnel.end()
            self.assertIs(protocol.reason, reason)


class BusyTests(SynchronousTestCase):
    def test_owner_learns_once_that_there_is_room_for_streams_again(self) -> None:
        for accepted in (ack(2), rst(2), data(4, b"x")):
            tunnel = LoneSession(settings=TunnelSettings(limits=YamuxLimits(max_unacked=2)))
            tunnel.open()
            tunnel.open()
            tunnel.receive(ack(99))
            self.assertEqual(tunnel.room, 0)
            self.assertRaises(TunnelBusy, tunnel.session.open_stream)
            tunnel.receive(ping(1))
            self.assertEqual(tunnel.room, 0)
            tunnel.receive(accepted)
            self.assertEqual(tunnel.room, 1)
            tunnel.session.open_stream()
            tunnel.receive(ping(2))
            self.assertEqual(tunnel.room, 1)
            tunnel.end()

    def test_aborting_a_stream_makes_room_for_another(self) -> None:
        tunnel = LoneSession(settings=TunnelSettings(limits=YamuxLimits(max_unacked=1)))
        protocol = tunnel.open()
        self.assertRaises(TunnelBusy, tunnel.session.open_stream)
        protocol.stream.abortConnection()
        tunnel.turn()
        self.assertEqual(tunnel.room, 1)
        tunnel.end()

    def test_no_stream_is_opened_after_the_last_id(self) -> None:
        self.assertEqual(LoneSession().session.ids_left, 2**31 - 2)
        tunnel = LoneSession(settings=TunnelSettings(limits=YamuxLimits(last_stream_id=4)))
        self.assertEqual(tunnel.session.ids_left, 1)
        protocol = tunnel.open()
        self.assertEqual(tunnel.session.ids_left, 0)
        self.assertRaises(TunnelError, tunnel.session.open_stream)
        tunnel.receive(data(2, b"on"))
        self.assertEqual(protocol.received, b"on")
        tunnel.end()


class Watched(LoneSession):
    """Adds the end of the session to the log of its only protocol."""

    def session_closed(self, reason: Failure) -> None:
        super().session_closed(reason)
        self.protocol.log.append("session closed")

    def open(self, protocol: Recorder | None = None) -> Recorder:
        self.protocol = super().open(protocol)
        return self.protocol


class CloseTests(SynchronousTestCase):
    def test_close_sends_what_is_queued_and_tells_the_streams_first(self) -> None:
        tunnel = Watched()
        protocol = tunnel.open()
        protocol.stream.write(b"last")
        tunnel.session.close()
        tunnel.session.close()
        self.assertEqual(protocol.log, ["made"])
        self.assertRaises(TunnelError, tunnel.session.open_stream)
        tunnel.session.dataReceived(syn(1))
        self.assertEqual(tunnel.offered, [])
        self.assertEqual(tunnel.sent(), syn(2) + data(2, b"last"))
        self.assertEqual(protocol.log, ["made", "lost", "session closed"])
        self.assertIs(protocol.reason, ConnectionLost)
        self.assertEqual([reason.type for reason in tunnel.closed], [ConnectionDone])

    def test_close_with_a_code_sends_goaway_after_all_data(self) -> None:
        tunnel = LoneSession()
        tunnel.open().stream.write(b"last")
        tunnel.session.close(2)
        self.assertEqual(tunnel.sent(), syn(2) + data(2, b"last") + go_away(2))

    def test_close_waits_for_a_full_connection(self) -> None:
        tunnel = LoneSession(capacity=10)
        protocol = tunnel.open()
        protocol.stream.write(b"a" * 100)
        tunnel.turn()
        protocol.stream.write(b"b" * 100)
        tunnel.session.close()
        tunnel.turn()
        self.assertEqual((protocol.log, tunnel.closed), (["made", "lost"], []))
        self.assertEqual(tunnel.sent(), syn(2) + data(2, b"a" * 100) + data(2, b"b" * 100))
        self.assertEqual(len(tunnel.closed), 1)

    def test_connection_that_does_not_close_is_aborted(self) -> None:
        for full in (True, False):
            tunnel = LoneSession(capacity=10 if full else 1000)
            if not full:
                # As with TLS, which waits for the peer.
                self.patch(tunnel.transport, "loseConnection", lambda: None)
            tunnel.open().stream.write(b"a" * 100)
            tunnel.turn()
            tunnel.session.close()
            tunnel.advance(9.9)
            self.assertEqual(tunnel.closed, [])
            tunnel.advance(0.1)
            self.assertEqual((len(tunnel.closed), tunnel.clock.getDelayedCalls()), (1, []))

    def test_abort_drops_the_connection_at_once(self) -> None:
        tunnel = LoneSession()
        protocol = tunnel.open()
        protocol.stream.write(b"never sent")
        tunnel.session.abort()
        tunnel.session.abort()
        self.assertEqual(protocol.log, ["made"])
        self.assertEqual(tunnel.sent(), b"")
        self.assertEqual(protocol.log, ["made", "lost"])
        self.assertEqual([reason.type for reason in tunnel.closed], [ConnectionAborted])
        self.assertEqual(tunnel.clock.getDelayedCalls(), [])

    def test_owner_learns_of_a_lost_connection_before_the_streams_and_methods_do_nothing_after_it(self) -> None:
        tunnel = Watched()
        protocol = tunnel.open()
        stream, session = protocol.stream, tunnel.session
        tunnel.sent()
        tunnel.end()
        session.connectionLost(Failure(ConnectionLost()))
        self.assertEqual(protocol.log, ["made", "session closed", "lost"])
        stream.write(b"x")
        stream.loseConnection()
        stream.abortConnection()
        stream.pauseProducing()
        stream.resumeProducing()
        session.go_away()
        session.close()
        session.abort()
        session.dataReceived(syn(1))
        session.pauseProducing()
        session.resumeProducing()
        tunnel.turn()
        self.assertEqual((session.streams, tunnel.transport.writes), (0, 1))
        self.assertEqual(tunnel.clock.getDelayedCalls(), [])

    def test_protocol_error_closes_the_session(self) -> None:
        tunnel = LoneSession()
        protocol = tunnel.open()
        protocol.stream.write(b"not sent any more")
        tunnel.receive(data(2, b"before") + b"\x01" * 12 + data(2, b"after"))
        self.assertEqual((protocol.received, protocol.log), (b"before", ["made", "data", "lost"]))
        self.assertEqual(tunnel.sent(), go_away(1))
        (reason,) = tunnel.closed
        self.assertIs(reason.type, RemoteProtocolError)
        self.assertEqual(reason.getErrorMessage(), "invalid protocol version")

    def test_peer_that_exceeds_its_window_violates_the_protocol(self) -> None:
        tunnel = LoneSession()
        tunnel.open().stream.pauseProducing()
        tunnel.receive(data(2, b"x" * W))
        self.assertEqual(tunnel.sent(), syn(2))
        tunnel.receive(data(2, b"y"))
        self.assertEqual(tunnel.sent(), go_away(1))

    def test_goaway_with_an_error_closes_the_session(self) -> None:
        tunnel = LoneSession()
        protocol = tunnel.open()
        tunnel.sent()
        tunnel.receive(go_away(1))
        self.assertEqual((protocol.log, tunnel.sent()), (["made", "lost"], b""))
        self.assertEqual([reason.type for reason in tunnel.closed], [RemoteProtocolError])


class UseTests(SynchronousTestCase):
    def test_closed_streams_are_forgotten(self) -> None:
        pair = SessionPair()
        for _ in range(50):
            ours, theirs = pair.open()
            ours.stream.write(b"x" * 100_000)
            ours.stream.loseConnection()
            pair.settle()
            theirs.stream.loseConnection()
            pair.settle()
        for side in (pair.node, pair.agent):
            self.assertEqual((side.session.streams, side.session.full), (0, []))
        self.assertEqual(len(pair.clock.getDelayedCalls()), 2)
        pair.end()

    @given(st.integers(0, 2**32))
    @settings(derandomize=True, deadline=None, max_examples=40)
    def test_random_use_delivers_every_byte_and_leaves_nothing_behind(self, seed: int) -> None:
        source = random.Random(seed)
        pair = SessionPair(capacity=source.choice([10_000, 100_000, 1 << 30]))
        #: By stream: the node's protocol and the agent's, what each has sent, and which have ended their side.
        streams: list[tuple[list[Recorder], list[bytes], set[int]]] = []
        aborted: set[int] = set()
        for _ in range(source.randrange(20, 120)):
            verb = source.choice(["open", "write", "write", "write", "end", "pause", "resume", "step", "step", "abort"])
            pair.pipe.read_size = source.choice([1 << 30, 50_000, 20_000])
            if verb == "open" and len(streams) < 20:
                streams.append(([*pair.open()], [b"", b""], set()))
            elif verb == "step":
                pair.step()
            elif streams:
                number = source.randrange(len(streams))
                protocols, sent, ended = streams[number]
                side = source.randrange(2)
                stream = protocols[side].stream
                if protocols[side].lost is not None:
                    continue
                if verb == "write" and side not in ended and number not in aborted:
                    piece = source.randbytes(source.choice([1, 100, 30_000, 300_000]))
                    stream.write(piece)
                    sent[side] += piece
                elif verb == "end":
                    stream.loseWriteConnection()
                    ended.add(side)
                elif verb == "pause":
                    stream.pauseProducing()
                elif verb == "resume":
                    stream.resumeProducing()
                elif verb == "abort" and source.random() < 0.3:
                    stream.abortConnection()
                    aborted.add(number)
        for protocols, _, _ in streams:
            for protocol in protocols:
                if protocol.lost is None:
                    protocol.stream.resumeProducing()
        pair.settle()
        for number, (protocols, sent, _) in enumerate(streams):
            for protocol, expected in zip(protocols, reversed(sent), strict=True):
                if number in aborted:
                    self.assertTrue(expected.startswith(protocol.received))
                else:
                    self.assertEqual(protocol.received, expected)
        pair.end()
        for protocols, _, _ in streams:
            self.assertEqual([protocol.log.count("lost") for protocol in protocols], [1, 1])
        self.assertEqual((len(pair.node.closed), len(pair.agent.closed)), (1, 1))
