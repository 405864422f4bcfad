"""Tests for :mod:`pico.net.websocket`."""

from __future__ import annotations

from os import urandom

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IConsumer, IHalfCloseableDescriptor, IProtocol, IPushProducer, ITransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.errors import RemoteProtocolError
from pico.net.splice import can_half_close
from pico.net.websocket import HalfCloseableWebSocket, WebSocketTransport
from pico.testing import HalfCloseRecordingProtocol, MemoryPipe, RecordingProducer, RecordingProtocol
from pico.wire.websocket.connection import ByteStream, Side

MUCH = bytes(range(256)) * 2048

#: Unmasked frames of a server, RFC 6455 section 5.2.
BINARY_HI = b"\x82\x02hi"
TEXT_HI = b"\x81\x02hi"
PING_X = b"\x89\x01x"

#: A masked ping of a client, with a mask of zeros, and its answer.
PING_Y = b"\x89\x81\0\0\0\0y"
PONG_Y = b"\x8a\x01y"

CLOSE_1000 = b"\x88\x02\x03\xe8"
CLOSE_1001 = b"\x88\x02\x03\xe9"
RESERVED = b"\x83\x00"


class Talker(RecordingProtocol):
    transport: WebSocketTransport


class Pausing(Talker):
    """Pauses after each delivery, unless ``untiring`` is set."""

    untiring = False

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        if not self.untiring:
            self.transport.pauseProducing()


class WebSocketTransportTests(SynchronousTestCase):
    def begin(self, node: Talker | None = None, read_size: int = 65536) -> None:
        self.pipe = MemoryPipe(read_size=read_size)
        self.agent = Talker()
        self.node = node if node is not None else Talker()
        self.agent_side = WebSocketTransport(self.agent, ByteStream(Side.CLIENT, masks=urandom))
        self.node_side = WebSocketTransport(self.node, ByteStream(Side.SERVER))
        self.pipe.connect(self.agent_side, self.node_side)

    def test_transport_provides_the_interfaces(self) -> None:
        self.begin()
        for interface in (IProtocol, ITransport, IConsumer, IPushProducer):
            verifyObject(interface, self.node_side)
        self.assertIs(self.node.transport, self.node_side)

    def test_data_flows_both_ways(self) -> None:
        self.begin()
        self.agent.transport.write(b"hello ")
        self.agent.transport.writeSequence([b"no", b"de"])
        self.node.transport.write(b"hello agent")
        self.pipe.pump()
        self.assertEqual((self.node.received, self.agent.received), (b"hello node", b"hello agent"))

    def test_each_write_is_one_message(self) -> None:
        peer = RecordingProtocol()
        pipe = MemoryPipe()
        pipe.connect(peer, WebSocketTransport(node := Talker(), ByteStream(Side.SERVER)))
        node.transport.write(b"hi")
        node.transport.writeSequence([b"h", b"i"])
        node.transport.write(b"")
        pipe.pump()
        self.assertEqual(peer.received, BINARY_HI * 2)

    def test_addresses_are_those_of_the_connection(self) -> None:
        self.begin()
        self.assertEqual(self.node_side.getPeer(), self.pipe.left.getHost())
        self.assertEqual(self.node_side.getHost(), self.pipe.right.getHost())

    @settings(derandomize=True, deadline=None, max_examples=50)
    @given(st.lists(st.binary(max_size=300)), st.integers(1, 50))
    def test_messages_may_be_fragmented_anywhere(self, messages: list[bytes], size: int) -> None:
        self.begin(read_size=size)
        for message in messages:
            self.agent.transport.write(message)
            self.node.transport.write(message)
        self.pipe.pump()
        self.assertEqual(self.node.received, b"".join(messages))
        self.assertEqual(self.agent.received, b"".join(messages))

    # Back-pressure

    def test_producer_follows_the_connection(self) -> None:
        self.begin()
        producer = RecordingProducer()
        self.agent.transport.registerProducer(producer, True)
        self.node.transport.pauseProducing()
        self.agent.transport.write(MUCH)
        self.pipe.pump()
        self.assertEqual((producer.calls, self.node.received), (["pause"], b""))
        self.node.transport.resumeProducing()
        self.pipe.pump()
        self.assertEqual((producer.calls, self.node.received), (["pause", "resume"], MUCH))
        self.agent.transport.unregisterProducer()
        self.agent.transport.registerProducer(producer, True)

    def test_pings_of_a_peer_that_does_not_read_are_answered_once_it_reads(self) -> None:
        peer = RecordingProtocol()
        pipe = MemoryPipe()
        pipe.connect(peer, WebSocketTransport(node := Talker(), ByteStream(Side.SERVER)))
        pipe.left.pauseProducing()
        node.transport.write(MUCH)
        pipe.pump()
        for _ in range(100):
            pipe.left.write(PING_Y)
            pipe.pump()
        pipe.left.resumeProducing()
        pipe.pump()
        self.assertEqual((peer.received.count(PONG_Y), peer.received[-3:]), (1, PONG_Y))

    def test_paused_protocol_receives_nothing(self) -> None:
        self.begin(node=Pausing())
        for number in range(5):
            self.agent.transport.write(b"%d" % number)
        self.pipe.pump()
        for number in range(5):
            self.assertEqual(self.node.received, b"01234"[: number + 1])
            self.assertFalse(self.pipe.right.reading)
            self.node.transport.resumeProducing()
            self.pipe.pump()
        self.assertTrue(self.pipe.right.reading)

    def test_repeated_pause_loses_nothing(self) -> None:
        node = Pausing()
        self.begin(node=node)
        for data in (b"a", b"b"):
            self.agent.transport.write(data)
        self.pipe.pump()
        self.node.transport.pauseProducing()
        node.untiring = True
        self.node.transport.resumeProducing()
        self.node.transport.resumeProducing()
        self.assertEqual(self.node.received, b"ab")

    def test_end_waits_for_a_paused_protocol(self) -> None:
        self.begin(node=Pausing())
        stream = ByteStream(Side.CLIENT, masks=urandom)
        self.pipe.left.write(stream.send(b"a") + stream.send(b"b") + stream.close())
        self.pipe.pump()
        self.assertEqual((self.node.received, self.node.lost), (b"a", None))
        self.node.transport.resumeProducing()
        self.pipe.pump()
        self.assertEqual((self.node.received, self.node.lost), (b"ab", None))
        self.node.transport.resumeProducing()
        self.pipe.pump()
        self.assertEqual(self.node.lost, ConnectionDone)

    # Ends

    def test_closing_sends_what_was_written_first(self) -> None:
        self.begin()
        self.agent.transport.write(MUCH)
        self.agent.transport.loseConnection()
        self.agent.transport.write(b"too late")
        self.pipe.pump()
        self.assertEqual(self.node.received, MUCH)
        self.assertEqual((self.agent.lost, self.node.lost), (ConnectionDone, ConnectionDone))
        self.assertEqual((len(self.agent.reasons), len(self.node.reasons)), (1, 1))

    def test_close_frame_is_sent_once(self) -> None:
        peer = RecordingProtocol()
        pipe = MemoryPipe()
        pipe.connect(peer, WebSocketTransport(node := Talker(), ByteStream(Side.SERVER)))
        node.transport.write(b"hi")
        node.transport.stopProducing()
        node.transport.loseConnection()
        pipe.pump()
        received = BINARY_HI + CLOSE_1001
        self.assertEqual((peer.received, peer.lost, node.lost), (received, ConnectionDone, ConnectionDone))

    def test_paused_producer_does_not_delay_closing(self) -> None:
        self.begin()
        self.node.transport.pauseProducing()
        self.agent.transport.registerProducer(RecordingProducer(), True)
        self.agent.transport.write(MUCH)
        self.agent.transport.loseConnection()
        self.pipe.pump()
        self.node.transport.resumeProducing()
        self.pipe.pump()
        self.assertEqual((self.node.received, self.agent.lost), (MUCH, ConnectionDone))

    def test_abort_stops_delivery(self) -> None:
        self.begin()
        self.agent.transport.write(b"not heard")
        self.node.transport.abortConnection()
        self.node.transport.write(b"not sent")
        self.pipe.pump()
        self.assertEqual((self.node.lost, self.agent.lost), (ConnectionAborted, ConnectionLost))
        self.assertEqual((self.node.received, self.agent.received), (b"", b""))

    def test_break_discards_data_for_a_paused_protocol(self) -> None:
        self.begin(node=Pausing())
        for data in (b"a", b"b"):
            self.agent.transport.write(data)
        self.pipe.pump()
        self.node.transport.abortConnection()
        self.pipe.pump()
        self.node.transport.resumeProducing()
        self.pipe.pump()
        self.assertEqual((self.node.received, self.node.lost), (b"a", ConnectionAborted))

    def test_write_after_the_connection_is_lost_does_nothing(self) -> None:
        self.begin()
        self.agent.transport.abortConnection()
        self.pipe.pump()
        self.assertEqual(self.node.lost, ConnectionLost)
        written: list[bytes] = []
        self.patch(self.pipe.right, "write", written.append)
        self.node.transport.write(b"too late")
        self.assertEqual(written, [])

    def test_protocol_may_close_while_it_receives(self) -> None:
        for end in ("loseConnection", "abortConnection"):

            class Closing(Talker):
                def dataReceived(self, data: bytes, end: str = end) -> None:
                    super().dataReceived(data)
                    getattr(self.transport, end)()

            self.begin(node=Closing())
            for data in (b"a", b"b"):
                self.agent.transport.write(data)
            self.pipe.pump()
            self.assertEqual(self.node.received, b"a")
            self.assertEqual(len(self.node.reasons), 1)

    def test_half_close_by_the_peer_ends_the_connection(self) -> None:
        self.begin()
        self.pipe.left.loseWriteConnection()
        self.pipe.pump()
        self.assertEqual(self.node.lost, ConnectionDone)

    # With raw frames

    def raw(self, data: bytes) -> HalfCloseRecordingProtocol:
        """Send bytes to the client's side of a WebSocket."""
        peer = HalfCloseRecordingProtocol()
        self.pipe = MemoryPipe()
        self.agent = Talker()
        self.pipe.connect(WebSocketTransport(self.agent, ByteStream(Side.CLIENT, masks=urandom)), peer)
        self.pipe.right.write(data)
        self.pipe.pump()
        return peer

    def test_ping_is_answered(self) -> None:
        peer = self.raw(PING_X + BINARY_HI)
        self.assertEqual((self.agent.received, peer.received[:2]), (b"hi", b"\x8a\x81"))

    def test_close_frame_is_answered_and_ends_in_order(self) -> None:
        peer = self.raw(BINARY_HI + CLOSE_1000 + BINARY_HI)
        self.assertEqual((self.agent.received, self.agent.lost), (b"hi", ConnectionDone))
        self.assertEqual((peer.received[:2], peer.read_ends), (b"\x88\x82", 1))

    def test_reset_after_a_close_frame_is_orderly(self) -> None:
        self.pipe = MemoryPipe()
        self.agent = Talker()
        side, peer = WebSocketTransport(self.agent, ByteStream(Side.CLIENT, masks=urandom)), RecordingProtocol()
        self.pipe.connect(side, peer)
        self.pipe.right.pauseProducing()
        self.agent.transport.write(bytes(10_000_000))
        self.pipe.right.write(CLOSE_1000)
        self.pipe.pump()
        self.assertEqual(self.agent.reasons, [])
        self.pipe.right.abortConnection()
        self.pipe.pump()
        self.assertEqual([reason.type for reason in self.agent.reasons], [ConnectionDone])

    def test_peer_that_violates_the_protocol_gets_a_close_frame(self) -> None:
        for fault, code in ((TEXT_HI, 1003), (RESERVED, 1002)):
            peer = self.raw(BINARY_HI + fault + BINARY_HI)
            self.assertEqual((self.agent.received, self.agent.lost), (b"hi", RemoteProtocolError))
            reason = self.agent.reasons[0].value
            assert isinstance(reason, RemoteProtocolError)
            self.assertEqual(reason.code, code)
            self.assertEqual((peer.received[:1], peer.read_ends), (b"\x88", 1))
            self.assertEqual(len(self.agent.reasons), 1)

    def test_transport_has_no_dictionary(self) -> None:
        self.begin()
        self.assertFalse(hasattr(self.node_side, "__dict__"))


class PausedLossTests(SynchronousTestCase):
    """TLS connections report their loss also while they are paused."""

    def setUp(self) -> None:
        self.pipe = MemoryPipe()
        self.agent, self.node = RecordingProtocol(), Pausing()
        self.node_side = WebSocketTransport(self.node, ByteStream(Side.SERVER))
        self.pipe.connect(WebSocketTransport(self.agent, ByteStream(Side.CLIENT, masks=urandom)), self.node_side)
        sender = ByteStream(Side.CLIENT, masks=urandom)
        self.node_side.dataReceived(sender.send(b"a") + sender.send(b"b") + sender.send(b"c"))
        self.node_side.connectionLost(Failure(ConnectionLost()))

    def test_data_is_delivered_before_the_loss(self) -> None:
        received = []
        for _ in range(3):
            received.append((self.node.received, self.node.lost))
            self.node_side.resumeProducing()
        self.assertEqual(received, [(b"a", None), (b"ab", None), (b"abc", ConnectionLost)])
        self.assertEqual(len(self.node.reasons), 1)

    def test_protocol_that_closes_does_not_wait_for_the_data(self) -> None:
        for close in ("loseConnection", "abortConnection"):
            self.setUp()
            getattr(self.node_side, close)()
            self.node_side.resumeProducing()
            self.assertEqual((self.node.received, self.node.lost, len(self.node.reasons)), (b"a", ConnectionLost, 1))


class HalfCloseTests(SynchronousTestCase):
    def begin(self, left: RecordingProtocol, right: RecordingProtocol) -> None:
        self.pipe = MemoryPipe()
        self.left = HalfCloseableWebSocket(left, ByteStream(Side.CLIENT, masks=urandom))
        self.right = HalfCloseableWebSocket(right, ByteStream(Side.SERVER))
        self.pipe.connect(self.left, self.right)

    def test_transport_can_be_half_closed(self) -> None:
        self.begin(RecordingProtocol(), RecordingProtocol())
        verifyObject(IHalfCloseableDescriptor, self.left)
        self.assertEqual((can_half_close(self.left), can_half_close(WebSocketTransport)), (True, False))

    def test_each_direction_ends_after_its_data(self) -> None:
        left, right = HalfCloseRecordingProtocol(), HalfCloseRecordingProtocol()
        self.begin(left, right)
        self.right.pauseProducing()
        self.left.write(b"request")
        self.left.loseWriteConnection()
        self.pipe.pump()
        self.assertEqual((right.received, right.read_ends), (b"", 0))
        self.right.resumeProducing()
        self.pipe.pump()
        self.assertEqual((right.received, right.read_ends), (b"request", 1))
        self.right.write(b"response")
        self.right.loseWriteConnection()
        self.pipe.pump()
        self.assertEqual((left.received, left.read_ends, left.reasons), (b"response", 1, []))
        self.left.loseConnection()
        self.pipe.pump()
        self.assertEqual((left.lost, right.lost), (ConnectionDone, ConnectionDone))

    def test_protocol_without_half_close_loses_its_connection(self) -> None:
        left, right = HalfCloseRecordingProtocol(), RecordingProtocol()
        self.begin(left, right)
        self.left.loseWriteConnection()
        self.pipe.pump()
        self.assertEqual((left.lost, right.lost), (ConnectionDone, ConnectionDone))
