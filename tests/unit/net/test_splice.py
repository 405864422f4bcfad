"""Tests for :mod:`pico.net.splice`."""

from __future__ import annotations

from functools import partial

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol, IPushProducer, ISSLTransport, ITransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides
from zope.interface.verify import verifyObject

from pico.net.splice import Splice, can_half_close
from pico.testing import (
    HalfCloseRecordingProtocol,
    MemoryPipe,
    MemoryTransport,
    RecordingProducer,
    RecordingProtocol,
    pump,
)
from tests.unit.testing.transports import read_ends, write_ends

#: More than both pipes hold together.
MUCH = bytes(range(256)) * 2048

#: The capacity between the outer protocols: both pipes, the splice's queue and one read.
ROOM = 3 * 65536 + 2 * 65536


class SpliceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.ended: list[tuple[int, int]] = []
        self.splice = Splice(lambda left, right: self.ended.append((left, right)))
        self.near: RecordingProtocol = HalfCloseRecordingProtocol()
        self.far: RecordingProtocol = HalfCloseRecordingProtocol()
        self.near_pipe = MemoryPipe()
        self.far_pipe = MemoryPipe()

    def join(self) -> None:
        self.connect_near()
        self.connect_far()

    def connect_near(self) -> None:
        self.near_pipe.connect(self.near, self.splice.left)

    def connect_far(self) -> None:
        self.far_pipe.connect(self.splice.right, self.far)

    def pump(self) -> None:
        pump([self.near_pipe, self.far_pipe])

    @property
    def near_end(self) -> MemoryTransport:
        return self.near_pipe.left

    @property
    def far_end(self) -> MemoryTransport:
        return self.far_pipe.right

    def assert_over(self, from_near: int, from_far: int) -> None:
        """Check that the splice ended once and left nothing behind."""
        self.assertEqual(self.ended, [(from_near, from_far)])
        self.assertTrue(self.near_pipe.closed and self.far_pipe.closed)
        self.assertEqual((len(self.near.reasons), len(self.far.reasons)), (1, 1))

    def test_end_provides_the_interfaces(self) -> None:
        self.join()
        for interface in (IProtocol, IHalfCloseableProtocol, IPushProducer):
            verifyObject(interface, self.splice.left)

    # Bytes

    def test_data_flows_both_ways(self) -> None:
        self.join()
        self.near_end.write(b"ping")
        self.far_end.write(b"pong!")
        self.pump()
        self.assertEqual((self.near.received, self.far.received), (b"pong!", b"ping"))
        self.assertEqual((self.splice.left.received, self.splice.right.received), (4, 5))
        self.assertEqual(self.ended, [])

    def test_nothing_is_read_until_both_sides_are_connected(self) -> None:
        self.connect_near()
        self.near_end.write(b"early")
        self.pump()
        self.assertEqual(self.splice.left.received, 0)
        self.connect_far()
        self.pump()
        self.assertEqual(self.far.received, b"early")

    def test_data_read_before_the_splice_is_sent_first(self) -> None:
        self.connect_near()
        self.splice.left.dataReceived(b"first, ")
        self.near_end.write(b"second")
        self.connect_far()
        self.splice.right.dataReceived(b"to the near side")
        self.pump()
        self.assertEqual((self.near.received, self.far.received), (b"to the near side", b"first, second"))

    def test_either_side_may_connect_first(self) -> None:
        self.connect_far()
        self.far_end.write(b"hello")
        self.splice.right.dataReceived(b"oh, ")
        self.connect_near()
        self.pump()
        self.assertEqual(self.near.received, b"oh, hello")

    # Back-pressure

    def test_reader_that_stalls_pauses_the_sender(self) -> None:
        for direction in (0, 1):
            self.setUp()
            self.join()
            from_end, to_end = (self.near_end, self.far_end)[:: 1 - 2 * direction]
            middle = (self.near_pipe.right, self.far_pipe.left)[direction]
            reader = (self.far, self.near)[direction]
            sender = RecordingProducer()
            from_end.registerProducer(sender, True)
            to_end.pauseProducing()
            from_end.write(MUCH)
            self.pump()
            self.assertEqual(sender.calls, ["pause"])
            self.assertFalse(middle.reading)
            self.assertLess(len(MUCH) - from_end.queued, ROOM)
            to_end.resumeProducing()
            self.pump()
            self.assertEqual(reader.received, MUCH)
            self.assertEqual(sender.calls, ["pause", "resume"])
            self.assertTrue(middle.reading)

    def test_directions_are_paused_independently(self) -> None:
        self.join()
        self.far_end.pauseProducing()
        self.near_end.write(MUCH)
        self.far_end.write(b"still heard")
        self.pump()
        self.assertEqual(self.near.received, b"still heard")

    def test_large_leftover_data_pauses_the_sender(self) -> None:
        self.connect_near()
        self.splice.left.dataReceived(MUCH)
        self.far_pipe.right.pauseProducing()
        self.connect_far()
        self.far_end.pauseProducing()
        self.pump()
        self.assertFalse(self.near_pipe.right.reading)
        self.far_end.resumeProducing()
        self.pump()
        self.assertTrue(self.near_pipe.right.reading)
        self.assertEqual(self.far.received, MUCH)

    # Ends

    def test_half_close_is_passed_on_after_the_last_byte(self) -> None:
        self.join()
        self.near_end.write(MUCH)
        self.near_end.loseWriteConnection()
        self.pump()
        self.assertEqual((self.far.received, read_ends(self.far)), (MUCH, 1))
        self.far_end.write(MUCH)
        self.pump()
        self.assertEqual((self.near.received, read_ends(self.near)), (MUCH, 0))
        self.assertEqual(self.ended, [])

    def test_both_connections_close_when_both_directions_have_ended(self) -> None:
        for first, second in ((0, 1), (1, 0)):
            self.setUp()
            self.join()
            ends = (self.near_end, self.far_end)
            ends[first].write(MUCH)
            ends[first].loseWriteConnection()
            self.pump()
            ends[second].write(b"bye")
            ends[second].loseWriteConnection()
            self.pump()
            counts = (len(MUCH), 3)
            self.assertEqual(self.ended, [(counts[first], counts[second])])
            self.near_end.loseConnection()
            self.far_end.loseConnection()
            self.pump()
            self.assert_over(counts[first], counts[second])
            self.assertEqual((self.near.lost, self.far.lost), (ConnectionDone, ConnectionDone))

    def test_finished_side_does_not_wait_for_a_stalled_one(self) -> None:
        for slow, quick in ((0, 1), (1, 0)):
            for last in (0, 1):
                self.setUp()
                self.join()
                ends = (self.near_end, self.far_end)
                middle = (self.near_pipe.right, self.far_pipe.left)
                ends[slow].pauseProducing()
                ends[quick].write(bytes(100_000))
                self.pump()
                for end in (ends[1 - last], ends[last]):
                    end.loseWriteConnection()
                    self.pump()
                self.assertFalse(middle[quick].connected)
                self.assertTrue(middle[slow].connected)
                ends[slow].resumeProducing()
                self.pump()
                self.assertFalse(middle[slow].connected)
                self.assertEqual((self.near, self.far)[slow].received, bytes(100_000))

    def test_break_after_both_have_ended_takes_nothing_from_the_other_side(self) -> None:
        self.join()
        ends = (self.near_end, self.far_end)
        for end in ends:
            end.pauseProducing()
            end.write(bytes(100_000))
            end.loseWriteConnection()
        self.pump()
        self.near_end.abortConnection()
        self.pump()
        self.far_end.resumeProducing()
        self.pump()
        self.assertEqual(len(self.far.received), 100_000)
        self.assertEqual(self.ended, [(100_000, 100_000)])

    def test_half_close_waits_for_queued_data(self) -> None:
        self.join()
        self.far_end.pauseProducing()
        self.near_end.write(MUCH)
        self.near_end.loseWriteConnection()
        self.pump()
        self.assertEqual(read_ends(self.far), 0)
        self.far_end.resumeProducing()
        self.pump()
        self.assertEqual((self.far.received, read_ends(self.far)), (MUCH, 1))

    def test_half_close_before_the_other_side_connects_is_delivered(self) -> None:
        self.connect_near()
        self.splice.left.dataReceived(b"all")
        self.splice.left.readConnectionLost()
        self.connect_far()
        self.pump()
        self.assertEqual((self.far.received, read_ends(self.far)), (b"all", 1))
        self.far_end.write(b"answer")
        self.pump()
        self.assertEqual(self.near.received, b"answer")

    def test_much_data_and_half_close_before_the_other_side_connects_is_delivered(self) -> None:
        self.connect_near()
        self.splice.left.dataReceived(MUCH)
        self.splice.left.readConnectionLost()
        self.connect_far()
        self.pump()
        self.assertEqual((self.far.received, read_ends(self.far)), (MUCH, 1))

    def test_repeated_half_close_is_passed_on_once(self) -> None:
        self.join()
        calls: list[str] = []
        lose = self.far_pipe.left.loseWriteConnection

        def tell_end() -> None:
            calls.append("end")
            lose()

        self.patch(self.far_pipe.left, "loseWriteConnection", tell_end)
        self.near_end.loseWriteConnection()
        self.pump()
        self.splice.left.readConnectionLost()
        self.splice.left.resumeProducing()
        self.assertFalse(self.near_pipe.right.reading)
        self.far_end.write(b"answer")
        self.pump()
        self.assertEqual((self.near.received, read_ends(self.far), calls), (b"answer", 1, ["end"]))

    def test_stalled_side_still_gets_what_a_closing_side_sent(self) -> None:
        self.far = RecordingProtocol()
        self.join()
        self.far_end.pauseProducing()
        self.near_end.write(MUCH)
        self.pump()
        self.near_pipe.right.loseConnection()
        self.pump()
        self.assertEqual(self.ended, [])
        self.far_end.resumeProducing()
        self.pump()
        self.assertEqual(len(self.far.received), self.splice.left.received)
        self.assertEqual(self.far.lost, ConnectionDone)
        self.assertEqual(len(self.ended), 1)

    def test_only_the_first_connection_loss_counts(self) -> None:
        self.join()
        self.far_end.pauseProducing()
        self.near_end.write(bytes(100_000))
        self.pump()
        self.near_pipe.right.loseConnection()
        self.pump()
        self.splice.left.connectionLost(Failure(ConnectionLost()))
        self.far_end.resumeProducing()
        self.pump()
        self.assertEqual(self.far.received, bytes(100_000))
        self.assertEqual(read_ends(self.far), 1)

    def test_data_for_a_lost_side_is_discarded(self) -> None:
        written: list[bytes] = []
        self.patch(self.far_pipe.left, "write", written.append)
        self.join()
        self.far_end.abortConnection()
        self.pump()
        self.splice.left.dataReceived(b"late")
        self.assertEqual(written, [])

    def test_protocol_without_half_close_closes_with_the_first_end(self) -> None:
        self.near, self.far = RecordingProtocol(), RecordingProtocol()
        self.join()
        self.far_end.write(b"bye")
        self.far_end.loseConnection()
        self.pump()
        self.assertEqual(self.near.received, b"bye")
        self.assert_over(0, 3)

    # Without half-close

    def test_transport_without_half_close_closes_after_the_last_byte(self) -> None:
        directlyProvides(self.far_pipe.left, ISSLTransport)
        self.join()
        self.near_end.write(MUCH)
        self.near_end.loseWriteConnection()
        self.far_end.loseWriteConnection()
        self.pump()
        self.assertEqual(self.far.received, MUCH)
        self.far_end.loseConnection()
        self.near_end.loseConnection()
        self.pump()
        self.assert_over(len(MUCH), 0)

    def test_tls_connection_cannot_half_close(self) -> None:
        transport = MemoryPipe().left
        self.assertTrue(can_half_close(transport))
        directlyProvides(transport, ISSLTransport)
        self.assertFalse(can_half_close(transport))

        self.assertTrue(ISSLTransport.implementedBy(TLSMemoryBIOProtocol))

        class Plain:
            pass

        directlyProvides(plain := Plain(), ITransport)
        self.assertFalse(can_half_close(plain))

    # Breaks

    def test_broken_side_breaks_the_other(self) -> None:
        for broken in (0, 1):
            self.setUp()
            self.join()
            (self.near_end, self.far_end)[broken].abortConnection()
            self.pump()
            self.assertEqual((self.far.lost, self.near.lost)[broken], ConnectionLost)
            self.assert_over(0, 0)

    def test_break_discards_queued_data(self) -> None:
        self.join()
        self.far_end.pauseProducing()
        self.near_end.write(MUCH)
        self.pump()
        self.far_end.abortConnection()
        self.pump()
        self.assertEqual(self.near.lost, ConnectionLost)
        self.assertEqual(len(self.ended), 1)

    def test_break_after_half_close_breaks_the_other_side(self) -> None:
        self.join()
        self.near_end.loseWriteConnection()
        self.pump()
        self.near_end.abortConnection()
        self.far_end.write(b"discarded")
        self.pump()
        self.far_end.write(b"discarded")
        self.pump()
        self.assertEqual(self.far.lost, ConnectionLost)
        self.assertEqual(len(self.ended), 1)

    def test_side_lost_early_ends_the_other_in_the_same_way(self) -> None:
        for end, reason, received in (
            ("loseConnection", ConnectionDone, b"early"),
            ("abortConnection", ConnectionLost, b""),
        ):
            self.setUp()
            self.far = RecordingProtocol()
            self.connect_near()
            self.splice.left.dataReceived(b"early")
            getattr(self.near_pipe.right, end)()
            self.pump()
            self.near_end.abortConnection()
            self.pump()
            self.assertEqual(self.ended, [])
            self.connect_far()
            self.pump()
            self.assertEqual((self.far.lost, self.far.received), (reason, received))
            self.assertEqual(len(self.ended), 1)

    def test_abort_breaks_both_sides(self) -> None:
        self.join()
        self.near_end.write(b"x")
        self.pump()
        self.splice.abort()
        self.splice.abort()
        self.pump()
        self.assertEqual((self.near.lost, self.far.lost), (ConnectionLost, ConnectionLost))
        self.assert_over(1, 0)
        self.splice.abort()
        self.assert_over(1, 0)

    def test_abort_before_both_sides_are_connected_breaks_a_late_one(self) -> None:
        self.connect_near()
        self.splice.abort()
        self.assertEqual(self.ended, [])
        self.pump()
        self.assertEqual(self.near.lost, ConnectionLost)
        self.assertEqual(self.ended, [(0, 0)])
        self.connect_far()
        self.pump()
        self.assertEqual(self.far.lost, ConnectionLost)
        self.assertEqual(self.ended, [(0, 0)])

    def test_abort_before_any_side_is_connected_ends_the_splice(self) -> None:
        self.splice.abort()
        self.assertEqual(self.ended, [(0, 0)])

    def test_protocol_may_forward_its_calls_to_an_end(self) -> None:
        left = self.splice.left

        class Switched(Protocol):
            def makeConnection(self, transport: ITransport) -> None:
                left.makeConnection(transport)

            def dataReceived(self, data: bytes) -> None:
                left.dataReceived(data)

            def readConnectionLost(self) -> None:
                left.readConnectionLost()

            def writeConnectionLost(self) -> None:
                left.writeConnectionLost()

            def connectionLost(self, reason: Failure = connectionDone) -> None:
                left.connectionLost(reason)

        switched = Switched()
        directlyProvides(switched, IHalfCloseableProtocol)
        self.near_pipe.connect(self.near, switched)
        self.connect_far()
        self.near_end.write(MUCH)
        self.near_end.loseWriteConnection()
        self.pump()
        self.assertEqual((self.far.received, read_ends(self.far)), (MUCH, 1))
        self.far_end.loseWriteConnection()
        self.pump()
        self.near_end.loseConnection()
        self.far_end.loseConnection()
        self.pump()
        self.assert_over(len(MUCH), 0)

    def test_splice_knows_which_side_received_last(self) -> None:
        self.join()
        self.assertIsNone(self.splice.last)
        for end, expected in (
            (self.near_end, self.splice.left),
            (self.far_end, self.splice.right),
            (self.near_end, self.splice.left),
        ):
            end.write(b"x")
            self.pump()
            self.assertIs(self.splice.last, expected)

    def test_callback_may_handle_the_other_side_of_a_break(self) -> None:
        calls: list[tuple[object, bool]] = []

        def broken(answer: bool, end: object, reason: Failure) -> bool:
            calls.append((end, reason.check(ConnectionLost) is not None))
            return answer

        for seen_to in (True, False):
            self.setUp()
            calls.clear()
            self.splice = Splice(lambda left, right: self.ended.append((left, right)), partial(broken, seen_to))
            self.join()
            self.far_end.abortConnection()
            self.pump()
            self.assertEqual(calls, [(self.splice.right, True)])
            self.assertIs(self.near.lost, None if seen_to else ConnectionLost)
            if seen_to:
                self.assertEqual(self.ended, [])
                self.near_end.write(b"into the void")
                self.near_end.loseConnection()
                self.pump()
            self.assertEqual(len(self.ended), 1)
            self.assertEqual(len(calls), 1)
            self.setUp()

    def test_orderly_close_is_not_reported_as_a_break(self) -> None:
        calls: list[object] = []

        def broken(end: object, reason: Failure) -> bool:
            calls.append(end)
            return True

        self.splice = Splice(lambda left, right: self.ended.append((left, right)), broken)
        self.join()
        for end in (self.far_end, self.near_end):
            end.loseConnection()
        self.pump()
        self.assertEqual((calls, len(self.ended)), ([], 1))

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(
        st.lists(
            st.tuples(
                st.sampled_from(["near", "far"]),
                st.sampled_from(["write", "write", "write", "end", "pause", "resume", "pump", "close", "abort"]),
            ),
            max_size=20,
        )
    )
    def test_any_sequence_delivers_in_order_and_ends_once(self, steps: list[tuple[str, str]]) -> None:
        self.setUp()
        self.join()
        ends = {"near": self.near_end, "far": self.far_end}
        protocols = {"near": self.near, "far": self.far}
        sent = {"near": b"", "far": b""}
        for number, (side, action) in enumerate(steps):
            end = ends[side]
            if action == "write":
                data = bytes([number]) * 50_000
                if end.connected and not write_ends(protocols[side]):
                    sent[side] += data
                end.write(data)
            elif action == "end":
                end.loseWriteConnection()
            elif action == "pause":
                end.pauseProducing()
            elif action == "resume":
                end.resumeProducing()
            elif action == "close":
                end.loseConnection()
            elif action == "abort":
                end.abortConnection()
            else:
                self.pump()
        for end in ends.values():
            end.resumeProducing()
        self.pump()
        self.assertTrue(sent["near"].startswith(self.far.received))
        self.assertTrue(sent["far"].startswith(self.near.received))
        if not any(action in ("close", "abort") for _, action in steps):
            self.assertEqual((self.near.received, self.far.received), (sent["far"], sent["near"]))
        for end in ends.values():
            end.abortConnection()
        self.pump()
        for end in (self.near_pipe.right, self.far_pipe.left):
            if end.connected:
                self.assertFalse(end.reading)
        self.splice.abort()
        self.pump()
        self.assertEqual(len(self.ended), 1)
