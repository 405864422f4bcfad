"""Channels as connections to a service: flow control, ends, and limits. Messages pass without encryption."""

from __future__ import annotations

import struct

from twisted.conch.error import ConchError
from twisted.internet.error import ConnectError, ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import RemoteProtocolError
from pico.node.ssh.connection import WindowBudget
from pico.node.ssh.messages import Message, number, string
from pico.testing import HalfCloseRecordingProtocol, RecordingProducer, RecordingProtocol
from tests.unit.node.ssh.clients import Wire


class StreamTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.wire = Wire()
        self.protocol = HalfCloseRecordingProtocol()
        self.service = self.wire.connect(self.protocol)

    def test_data_passes_in_both_directions(self) -> None:
        self.protocol.transport.write(b"question")
        self.wire.pump()
        self.service.write(b"answer")
        self.assertEqual((self.service.received, self.protocol.received), (b"question", b"answer"))

    def test_large_data_arrives_whole_and_in_order(self) -> None:
        data = bytes(range(256)) * 4096
        self.protocol.transport.writeSequence([data[:70_000], data[70_000:]])
        self.wire.pump()
        self.service.write(data)
        self.wire.pump()
        self.assertEqual((self.service.received == data, self.protocol.received == data), (True, True))

    def test_each_side_ends_on_its_own(self) -> None:
        self.protocol.transport.write(b"a")
        self.protocol.transport.loseWriteConnection()
        self.wire.pump()
        self.assertEqual((self.service.received, self.service.events), (b"a", ["eof"]))
        self.service.write(b"b")
        self.service.conn.sendEOF(self.service)
        self.assertEqual((self.protocol.received, self.protocol.read_ends, self.protocol.lost), (b"b", 1, None))

    def test_closing_sends_the_rest(self) -> None:
        self.protocol.transport.write(b"x" * 300_000)
        self.protocol.transport.loseConnection()
        self.protocol.transport.write(b"too late")
        self.wire.pump()
        self.assertEqual((len(self.service.received), self.service.events), (300_000, ["eof", "closed"]))
        self.assertIs(self.protocol.lost, ConnectionDone)

    def test_aborting_drops_the_rest(self) -> None:
        self.protocol.transport.write(b"x" * 300_000)
        self.protocol.transport.abortConnection()
        self.assertIsNone(self.protocol.lost)  # not before the call returns
        self.wire.pump()
        self.assertEqual((self.service.received, self.service.events), (b"", ["closed"]))
        self.assertIs(self.protocol.lost, ConnectionAborted)

    def test_end_of_the_service_is_orderly_only_after_eof(self) -> None:
        other = RecordingProtocol()
        service = self.wire.connect(other)
        service.conn.sendEOF(service)
        service.loseConnection()
        self.service.loseConnection()
        self.wire.pump()
        self.assertEqual((other.lost, self.protocol.lost), (ConnectionDone, ConnectionLost))
        self.assertEqual(self.wire.connection.channels, 0)

    def test_paused_protocol_gets_the_end_after_the_data(self) -> None:
        self.protocol.transport.pauseProducing()
        self.service.write(b"data")
        self.service.conn.sendEOF(self.service)
        self.service.loseConnection()
        self.wire.pump()
        self.assertEqual((self.protocol.received, self.protocol.lost), (b"", None))
        self.protocol.transport.resumeProducing()
        self.assertEqual(self.protocol.received, b"")  # not before the call returns
        self.wire.pump()
        self.assertEqual((self.protocol.received, self.protocol.lost), (b"data", ConnectionDone))

    def test_paused_protocol_gets_the_data_after_the_connection_is_lost(self) -> None:
        self.protocol.transport.pauseProducing()
        self.service.write(b"data")
        self.service.conn.sendEOF(self.service)
        self.wire.connection.lost(Failure(ConnectionLost()))
        self.protocol.transport.resumeProducing()
        self.wire.pump()
        self.assertEqual((self.protocol.received, self.protocol.lost), (b"data", ConnectionDone))

    def test_closed_protocol_with_a_paused_producer_learns_of_a_lost_connection(self) -> None:
        producer = RecordingProducer()
        self.wire.blocked = True
        self.protocol.transport.registerProducer(producer, True)
        self.protocol.transport.write(b"x" * 100_000)
        self.protocol.transport.pauseProducing()
        self.service.conn.sendEOF(self.service)
        self.wire.pump()
        self.protocol.transport.loseConnection()
        self.wire.connection.lost(Failure(ConnectionLost()))
        self.wire.pump()
        self.assertIs(self.protocol.lost, ConnectionLost)

    def test_connection_is_closed_once_both_sides_have_ended(self) -> None:
        self.service.conn.sendEOF(self.service)
        self.protocol.transport.write(b"a")
        self.protocol.transport.loseWriteConnection()
        self.wire.pump()
        self.assertEqual((self.service.received, self.service.events), (b"a", ["eof", "closed"]))
        self.assertIs(self.protocol.lost, ConnectionDone)

    def test_lost_connection_ends_all_channels(self) -> None:
        self.wire.connection.lost(Failure(ConnectionLost()))
        self.protocol.transport.write(b"x")
        self.protocol.transport.loseConnection()
        self.assertIs(self.protocol.lost, ConnectionLost)

    def test_exception_of_a_protocol_ends_only_its_channel(self) -> None:
        class Broken(RecordingProtocol):
            def dataReceived(self, data: bytes) -> None:
                raise ValueError

        broken = Broken()
        self.wire.connect(broken).write(b"x")
        self.wire.pump()
        self.assertEqual((broken.lost, self.protocol.lost), (ConnectionAborted, None))
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)


class FlowControlTests(SynchronousTestCase):
    def test_service_can_send_a_window_until_data_is_used(self) -> None:
        wire = Wire()
        protocol = RecordingProtocol()
        service = wire.connect(protocol)
        protocol.transport.pauseProducing()
        service.write(b"x" * 1_000_000)
        wire.pump()
        self.assertEqual(protocol.transport.channel.unused, 262_144)
        protocol.transport.resumeProducing()
        wire.pump()
        self.assertEqual((len(protocol.received), protocol.transport.channel.unused), (1_000_000, 0))

    def test_producer_pauses_while_the_service_does_not_read(self) -> None:
        wire = Wire()
        protocol = RecordingProtocol()
        service = wire.connect(protocol)
        service.reads = False
        producer = RecordingProducer()
        protocol.transport.registerProducer(producer, True)
        protocol.transport.write(b"x" * 130_000)
        wire.pump()
        self.assertEqual(producer.calls, [])  # it fits into the window
        protocol.transport.write(b"x" * 130_000)
        self.assertEqual(producer.calls, [])  # not before the call returns
        wire.pump()
        self.assertEqual(producer.calls, ["pause"])
        service.reads = True
        wire.client.adjustWindow(service, 1_000_000)
        wire.pump()
        self.assertEqual((producer.calls, len(service.received)), (["pause", "resume"], 260_000))

    def test_nothing_is_sent_to_a_client_that_does_not_read(self) -> None:
        wire = Wire()
        protocol = RecordingProtocol()
        service = wire.connect(protocol)
        wire.blocked = True
        protocol.transport.write(b"x")
        wire.pump()
        self.assertEqual(service.received, b"")
        wire.blocked = False
        wire.connection.resume()
        wire.pump()
        self.assertEqual(service.received, b"x")

    def test_rest_for_a_service_that_never_reads_is_dropped(self) -> None:
        wire = Wire()
        protocol = RecordingProtocol()
        service = wire.connect(protocol)
        service.reads = False
        protocol.transport.write(b"x" * 200_000)
        protocol.transport.loseConnection()
        wire.pump()
        self.assertEqual(wire.connection.channels, 1)
        wire.clock.advance(61)
        wire.pump()
        self.assertEqual(wire.connection.channels, 0)

    def test_paused_producer_learns_that_a_service_never_reads(self) -> None:
        wire = Wire()
        protocol = RecordingProtocol()
        wire.connect(protocol).reads = False
        protocol.transport.registerProducer(RecordingProducer(), True)
        protocol.transport.write(b"x" * 300_000)
        wire.pump()
        protocol.transport.loseConnection()
        wire.clock.advance(59)
        self.assertIsNone(protocol.lost)
        wire.clock.advance(2)
        self.assertIs(protocol.lost, ConnectionLost)

    def test_windows_get_smaller_as_the_budget_runs_out_and_all_their_data_is_held(self) -> None:
        budget = WindowBudget(500_000)
        wires = [Wire(budget) for _ in range(5)]
        protocols = [RecordingProtocol() for _ in wires]
        for wire, protocol in zip(wires, protocols, strict=True):
            service = wire.connect(protocol)
            protocol.transport.pauseProducing()
            service.write(b"x" * 1_000_000)
            wire.pump()
        held = [each.transport.channel.unused for each in protocols]
        self.assertEqual(held, [262_144, 124_705, 59_323, 28_221, 16_384])
        for wire, protocol in zip(wires, protocols, strict=True):
            protocol.transport.resumeProducing()
            wire.pump()
            self.assertEqual((len(protocol.received), protocol.lost), (1_000_000, None))
            protocol.transport.loseConnection()
            wire.pump()
        self.assertEqual(budget.granted, 0)

    def test_window_grows_only_within_the_budget(self) -> None:
        for limit, expected in ((1 << 30, 1 << 20), (262_144, 262_144)):
            budget = WindowBudget(limit)
            wire = Wire(budget)
            wire.connection.round_trip = 1.0
            protocol = RecordingProtocol()
            wire.connect(protocol).write(b"x" * 3_000_000)
            wire.pump()
            self.assertEqual((protocol.transport.channel.window, budget.granted), (expected, expected))

    def test_window_of_a_lost_client_counts_until_its_data_is_read(self) -> None:
        budget = WindowBudget(1 << 30)
        wire = Wire(budget)
        protocol = RecordingProtocol()
        service = wire.connect(protocol)
        wire.connect(RecordingProtocol())
        wire.start(RecordingProtocol()).addErrback(lambda reason: reason.trap(ConnectError))
        protocol.transport.pauseProducing()
        service.write(b"x" * 100_000)
        service.conn.sendEOF(service)
        wire.connection.lost(Failure(ConnectionLost()))
        self.assertEqual(budget.granted, 262_144)
        protocol.transport.resumeProducing()
        wire.clock.advance(0)
        self.assertEqual((len(protocol.received), budget.granted), (100_000, 0))


class OpeningTests(SynchronousTestCase):
    def test_refusal_by_the_client_is_an_error(self) -> None:
        wire = Wire()
        wire.client.refuses = True
        connecting = wire.start(RecordingProtocol())
        wire.pump()
        self.failureResultOf(connecting, ConnectError)
        self.assertEqual(wire.connection.channels, 0)
        self.flushLoggedErrors(ConchError)  # of the client

    def test_cancelled_attempt_is_closed_once_the_client_answers(self) -> None:
        wire = Wire()
        protocol = RecordingProtocol()
        connecting = wire.start(protocol)
        connecting.addErrback(lambda failure: None)
        connecting.cancel()
        wire.pump()
        self.assertEqual((wire.client.services[0].events, protocol.lost), (["closed"], None))
        self.assertEqual(wire.connection.channels, 0)

    def test_client_that_does_not_answer_is_an_error(self) -> None:
        wire = Wire()
        connecting = wire.start(RecordingProtocol())
        wire.clock.advance(31)
        self.failureResultOf(connecting, ConnectTimeout)

    def test_lost_client_is_not_waited_for(self) -> None:
        wire = Wire()
        wire.connection.lost(Failure(ConnectionLost()))
        self.failureResultOf(wire.start(RecordingProtocol()), ConnectError)

    def test_client_has_to_take_more_than_a_few_bytes_at_once(self) -> None:
        for size, is_accepted in ((0, False), (1, False), (1024, True)):
            wire = Wire()
            wire.start(RecordingProtocol()).addErrback(lambda failure: None)
            confirmation = struct.pack(">4L", 0, 7, 1_000_000, size)
            if is_accepted:
                wire.connection.receive(Message.CHANNEL_OPEN_CONFIRMATION, confirmation)
            else:
                with self.assertRaises(RemoteProtocolError):
                    wire.connection.receive(Message.CHANNEL_OPEN_CONFIRMATION, confirmation)

    def test_channels_are_limited(self) -> None:
        wire = Wire()
        for _ in range(5):
            wire.connect(RecordingProtocol())
        self.failureResultOf(wire.start(RecordingProtocol()), ConnectError)
        wire.client.services[0].loseConnection()
        wire.pump()
        wire.connect(RecordingProtocol())


class RequestTests(SynchronousTestCase):
    def test_answers_keep_the_order_of_the_requests(self) -> None:
        wire = Wire()
        answers: list[object] = []
        for _ in range(3):
            answered = wire.client.sendGlobalRequest(b"x", b"", wantReply=1)
            answered.addCallbacks(answers.append, lambda failure: answers.append("refused"))
        first, second, third = wire.user.replies
        third.accept(b"3")
        second.refuse()
        wire.pump()
        self.assertEqual(answers, [])
        first.accept(b"1")
        wire.pump()
        self.assertEqual(answers, [b"1", "refused", b"3"])

    def test_violations_of_the_protocol_are_reported(self) -> None:
        request = string(b"x") + b"\1"
        for messages in (
            [(Message.CHANNEL_DATA, number(7) + string(b"x"))],
            [(Message.CHANNEL_DATA, b"\0")],
            [(Message.CHANNEL_DATA, number(0) + struct.pack(">L", 99) + b"x")],
            [(Message.CHANNEL_DATA, number(0) + string(b"x" * 32_769))],
            [(Message.CHANNEL_DATA, number(0) + string(b"x" * 32_768))] * 9,
            [(Message.CHANNEL_EOF, number(0)), (Message.CHANNEL_DATA, number(0) + string(b"x"))],
            [(Message.CHANNEL_CLOSE, number(0)), (Message.CHANNEL_DATA, number(0) + string(b"x"))],
            [(Message.CHANNEL_WINDOW_ADJUST, number(0) + number(2**32 - 1))],
            [(Message.CHANNEL_OPEN_CONFIRMATION, number(0) * 4)],
            [(Message.CHANNEL_OPEN_FAILURE, number(5) * 4)],
            [(Message.CHANNEL_SUCCESS, number(0))],
            [(Message.REQUEST_SUCCESS, b"")],
            [(Message.GLOBAL_REQUEST, request)] * 65,
        ):
            wire = Wire()
            protocol = RecordingProtocol()
            wire.connect(protocol)
            protocol.transport.pauseProducing()
            with self.assertRaises(RemoteProtocolError, msg=str(messages)[:80]):
                for message in messages:
                    wire.connection.receive(*message)
