"""Tests for :mod:`pico.net.transport`, with the behaviour of Twisted's own transports as reference."""

from __future__ import annotations

import errno
import os
import socket
from typing import cast

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet import tcp
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import Factory, Protocol
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.net.http1.client import HTTP1ClientProtocol
from pico.net.transport import (
    DirectClient,
    DirectServer,
    address_of,
    limit_unacknowledged,
    quick_acknowledger,
    reset_on_exit,
    unmapped,
)
from pico.testing import HalfCloseRecordingProtocol, RecordingProducer, RecordingProtocol
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache
from tests.unit.net.http.intermediary import MemoryIntermediary, Service
from tests.unit.net.http.requester import QuietRequester
from tests.unit.net.poll_reactor import OnSockets, PollReactor
from tests.unit.testing.transports import TransportTests

_NAME = ("192.0.2.1", 4000)


class OptionTests(SynchronousTestCase):
    def connect(self, *, wrapped: bool = False) -> tuple[DirectServer, socket.socket]:
        """Make a transport on one end of a TCP connection that is reset on exit."""
        with socket.create_server(("127.0.0.1", 0)) as listening:
            peer = socket.create_connection(listening.getsockname())
            accepted, _ = listening.accept()
        self.addCleanup(peer.close)
        reactor = PollReactor()
        made = DirectServer(accepted, RecordingProtocol(), _NAME, cast(tcp.Port, None), 0, reactor)
        made.protocol.makeConnection(made)
        wrapper = ProtocolWrapper(WrappingFactory(Factory()), made.protocol)
        wrapper.makeConnection(made)
        reset_on_exit(wrapper if wrapped else made)
        return made, peer

    def test_connection_of_a_killed_process_is_reset(self) -> None:
        for wrapped in (False, True):
            made, peer = self.connect(wrapped=wrapped)
            made.socket.close()
            self.assertRaises(ConnectionResetError, peer.recv, 1)

    def test_connection_that_is_closed_still_ends_in_order(self) -> None:
        made, peer = self.connect()
        made.write(b"last")
        made.connectionLost(Failure(ConnectionDone()))
        self.assertEqual((peer.recv(10), peer.recv(10)), (b"last", b""))

    def test_partial_response_is_acknowledged_at_once_and_a_whole_one_is_not(self) -> None:
        for body, quick in ((b"", 1), (b"ok", 0)):
            made, _ = self.connect()
            self.addCleanup(made.socket.close)
            client = HTTP1ClientProtocol(Service(MemoryIntermediary(), "a"), cache=HeaderCache(), limits=HTTP1Limits())
            client.makeConnection(made)
            client.send_request(QuietRequester(), b"GET", b"/", [b"Host: h"], length=0)
            made.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            client.dataReceived(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n" + body)
            self.assertEqual(made.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK), quick)

    def test_only_tcp_connections_acknowledge_quickly(self) -> None:
        left, right = socket.socketpair()
        with left, right:
            made = DirectServer(left, RecordingProtocol(), _NAME, cast(tcp.Port, None), 0, PollReactor())
            self.assertIsNone(quick_acknowledger(made))

    def test_system_drops_a_connection_whose_peer_acknowledges_nothing(self) -> None:
        made, _ = self.connect()
        limit_unacknowledged(made, 1.5)
        self.assertEqual(made.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT), 1500)


class StockTransportTests(OnSockets, TransportTests, SynchronousTestCase):
    kind = tcp.Server


class DirectTransportTests(OnSockets, TransportTests, SynchronousTestCase):
    kind = DirectServer


class ScriptedSocket:
    """A fake socket.

    :ivar room: the results of the next sends: numbers of bytes, or errors. After that everything is sent.
    :ivar arriving: the results of the next receives: data, or errors. After that all reads are filled.
    """

    def __init__(self, *room: int | OSError) -> None:
        self.room: list[int | OSError] = list(room)
        self.arriving: list[bytes | OSError] = []
        self.sent = b""
        self.sends = 0
        self.asked: list[int] = []

    def send(self, data: bytes) -> int:
        self.sends += 1
        room = self.room.pop(0) if self.room else len(data)
        if isinstance(room, OSError):
            raise room
        taken = bytes(data[:room])
        self.sent += taken
        return len(taken)

    def sendmsg(self, chunks: list[bytes]) -> int:
        if len(chunks) > 1024:
            raise failure(errno.EMSGSIZE)
        return self.send(b"".join(chunks))

    def recv(self, size: int, flags: int = 0) -> bytes:
        if flags & socket.MSG_PEEK:
            return cast(bytes, self.arriving[0])[:size] if self.arriving else b""
        self.asked.append(size)
        data = self.arriving.pop(0) if self.arriving else bytes(size)
        if isinstance(data, OSError):
            raise data
        return data

    def fileno(self) -> int:
        return 99

    def setblocking(self, flag: bool) -> None:
        pass

    def shutdown(self, how: int) -> None:
        pass

    def close(self) -> None:
        pass


def make_transport(
    scripted: ScriptedSocket,
    protocol: Protocol,
    reactor: PollReactor,
    peer: tuple[object, ...] = _NAME,
) -> tcp.Server:
    return DirectServer(cast(socket.socket, scripted), protocol, peer, cast(tcp.Port, None), 1, reactor)


class DialledTransport(DirectClient):
    """A connected one."""

    def __init__(self, scripted: ScriptedSocket, protocol: Protocol, reactor: PollReactor) -> None:
        self.init_attributes()
        tcp.Connection.__init__(self, cast(socket.socket, scripted), protocol, reactor)
        self.connected = True


def failure(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class SendingAtOnceTests(SynchronousTestCase):
    def begin(self, *room: int | OSError) -> None:
        self.reactor = PollReactor()
        self.socket = ScriptedSocket(*room)
        self.protocol = HalfCloseRecordingProtocol()
        self.transport = make_transport(self.socket, self.protocol, self.reactor)
        IProtocol(self.protocol).makeConnection(self.transport)

    def waiting(self) -> bool:
        """Whether the transport waits for room in the socket."""
        return self.transport in self.reactor.getWriters()

    def test_write_sends_immediately(self) -> None:
        self.begin()
        self.transport.write(b"hello")
        self.assertEqual((self.socket.sent, self.socket.sends), (b"hello", 1))
        self.assertFalse(self.waiting())

    def test_sequence_is_sent_in_one_call(self) -> None:
        view = memoryview(bytes(30_000))
        cases: list[list[bytes | memoryview]] = [
            [b"hello", b"world"],
            [bytes(20_000), b"x", bytes(20_000)],
            [bytes(20)] * 2000,
            [view[:5], view],
        ]
        for pieces in cases:
            self.begin()
            self.transport.writeSequence(iter(pieces))
            self.assertEqual((self.socket.sent, self.socket.sends), (b"".join(pieces), 1))
            self.assertFalse(self.waiting())

    def test_empty_write_makes_no_call(self) -> None:
        self.begin()
        self.transport.write(b"")
        self.transport.writeSequence([b"", b""])
        self.assertEqual(self.socket.sends, 0)

    def test_what_the_socket_does_not_accept_is_queued(self) -> None:
        self.begin(3)
        self.transport.write(b"hello")
        self.assertTrue(self.waiting())
        self.transport.write(b" world")
        self.transport.writeSequence([b"!", memoryview(bytes(20_000))])
        self.assertEqual((self.socket.sent, self.socket.sends), (b"hel", 1))
        self.assertIsNone(self.transport.doWrite())
        self.assertEqual(self.socket.sent, b"hello world!" + bytes(20_000))
        self.assertFalse(self.waiting())
        self.transport.write(b"at once again")
        self.assertTrue(self.socket.sent.endswith(b"at once again"))
        self.assertFalse(self.waiting())

    def test_full_socket_is_retried(self) -> None:
        for error in (errno.EWOULDBLOCK, errno.ENOBUFS):
            self.begin(failure(error), failure(error), 2)
            self.transport.write(b"hello")
            self.assertIsNone(self.transport.doWrite())
            self.assertIsNone(self.transport.doWrite())
            self.assertIsNone(self.transport.doWrite())
            self.assertEqual(self.socket.sent, b"hello")

    def test_sequence_for_a_full_socket_is_queued(self) -> None:
        self.begin(failure(errno.EWOULDBLOCK))
        self.transport.writeSequence([bytes(20_000), b"end"])
        self.assertTrue(self.waiting())
        self.assertIsNone(self.transport.doWrite())
        self.assertEqual(self.socket.sent, bytes(20_000) + b"end")

    def test_write_to_a_broken_connection_does_not_raise(self) -> None:
        for error in (errno.EPIPE, errno.ECONNRESET, errno.ETIMEDOUT):
            for data in ([b"hello"], [bytes(20_000), b"x"]):
                self.begin(failure(error), failure(error))
                self.transport.writeSequence(data)
                self.assertEqual(self.protocol.reasons, [])
                self.assertTrue(self.waiting())
                self.assertIsInstance(self.transport.doWrite(), ConnectionLost)

    def test_end_after_a_failed_write_is_a_loss(self) -> None:
        for data in ([b"hello"], [bytes(20_000), b"x"]):
            self.begin(failure(errno.ECONNRESET))
            self.socket.arriving = [b"before", b""]
            self.transport.writeSequence(data)
            self.assertIsNone(self.transport.doRead())
            self.assertEqual(self.protocol.received, b"before")
            self.assertIsInstance(self.transport.doRead(), ConnectionLost)

    def test_response_that_arrived_before_a_reset_is_read(self) -> None:
        self.begin(failure(errno.ECONNRESET), failure(errno.EPIPE))
        self.socket.arriving = [b"too ", b"large", b""]
        transport = DialledTransport(self.socket, self.protocol, self.reactor)
        transport.write(b"upload")
        self.assertIsNone(transport.doRead())
        self.assertIsNone(transport.doWrite())
        self.assertIsNone(transport.doRead())
        self.assertEqual(self.protocol.received, b"too large")
        self.assertIsInstance(transport.doRead(), ConnectionLost)

    def test_end_after_a_full_socket_is_orderly(self) -> None:
        self.begin(failure(errno.EWOULDBLOCK))
        self.socket.arriving = [b""]
        self.transport.write(b"hello")
        self.assertNotIsInstance(self.transport.doRead(), ConnectionLost)

    def test_producer_is_paused_by_unsent_bytes_only(self) -> None:
        size = self.transport_buffer()
        for room, calls in ((0, ["pause"]), (1, []), (size, [])):
            self.begin(room)
            producer = RecordingProducer()
            self.transport.registerProducer(producer, True)
            self.transport.write(bytes(size + 1))
            self.assertEqual(producer.calls, calls)
            self.transport.doWrite()
            self.assertEqual(producer.calls, calls and ["pause", "resume"])

    def transport_buffer(self) -> int:
        return DirectServer.bufferSize

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(
        st.lists(
            st.one_of(
                st.binary(max_size=40),
                st.lists(st.binary(max_size=20), max_size=4),
                st.lists(st.just(bytes(8192)), min_size=2, max_size=3),
                st.none(),
            )
        ),
        st.lists(st.one_of(st.integers(0, 30), st.integers(0, 30_000), st.just(errno.EWOULDBLOCK))),
    )
    def test_everything_is_sent_once_and_in_order(
        self, writes: list[bytes | list[bytes] | None], room: list[int]
    ) -> None:
        self.begin(*(failure(size) if size == errno.EWOULDBLOCK else size for size in room))
        written = b""
        for data in writes:
            if data is None:
                # The socket becomes writable.
                if self.waiting():
                    self.assertIsNone(self.transport.doWrite())
            elif isinstance(data, list):
                self.transport.writeSequence(data)
                written += b"".join(data)
            else:
                self.transport.write(data)
                written += data
        while self.waiting():
            self.assertIsNone(self.transport.doWrite())
        self.assertEqual(self.socket.sent, written)


class ReceivingTests(SynchronousTestCase):
    def test_reads_grow_while_they_are_filled(self) -> None:
        protocol = RecordingProtocol()
        reactor = PollReactor()
        scripted = ScriptedSocket()
        transport = make_transport(scripted, protocol, reactor)
        small, large = DirectServer.read_size, DirectServer.bulk_read_size
        scripted.arriving = [b"x", bytes(small), bytes(large), b"x", b"x", failure(errno.EWOULDBLOCK)]
        for _ in range(6):
            self.assertIsNone(transport.doRead())
        self.assertEqual(scripted.asked, [small, small, large, large, small, small])
        self.assertEqual(len(protocol.received), 3 + small + large)

    def test_reads_shrink_while_the_protocol_needs_long_for_them(self) -> None:
        reactor = PollReactor()
        seconds = [0.01, 0.01, 0.01, 0.01, 0.001, 0.001, 0.0]

        class Slow(RecordingProtocol):
            def dataReceived(self, data: bytes) -> None:
                reactor.advance(seconds.pop(0))

        scripted = ScriptedSocket()
        transport = make_transport(scripted, Slow(), reactor)
        for _ in range(len(seconds)):
            self.assertIsNone(transport.doRead())
        self.assertEqual(scripted.asked, [size * 1024 for size in (64, 16, 4, 4, 4, 16, 64)])

    def test_failed_read_is_a_loss(self) -> None:
        scripted = ScriptedSocket()
        scripted.arriving = [failure(errno.ECONNRESET)]
        transport = make_transport(scripted, RecordingProtocol(), PollReactor())
        self.assertIsInstance(transport.doRead(), ConnectionLost)


class AddressTests(SynchronousTestCase):
    def test_ipv4_mapped_address_is_converted(self) -> None:
        self.assertEqual(unmapped(("::ffff:192.0.2.7", 80, 0, 0)), ("192.0.2.7", 80))
        for name in (("192.0.2.7", 80), ("2001:db8::1", 80, 0, 0), ("::ffff:c000:207", 80, 0, 0)):
            self.assertEqual(unmapped(name), name)

    def test_address_has_the_right_family(self) -> None:
        self.assertEqual(address_of(("::ffff:192.0.2.7", 80, 0, 0)).host, "192.0.2.7")
        self.assertEqual(type(address_of(("::ffff:192.0.2.7", 80, 0, 0))).__name__, "IPv4Address")
        self.assertEqual(type(address_of(("2001:db8::1", 80, 0, 0))).__name__, "IPv6Address")

    def test_peer_address_is_converted(self) -> None:
        scripted = ScriptedSocket()
        peer = ("::ffff:192.0.2.7", 80, 0, 0)
        transport = make_transport(scripted, RecordingProtocol(), PollReactor(), peer)
        self.assertEqual((transport.getPeer().host, transport.getPeer().port), ("192.0.2.7", 80))
