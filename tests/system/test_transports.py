"""Transports, ports, connections and splices on real sockets.

The tests for all transports also run on TCP here, advanced manually; the others run in the reactor.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import cast

import trustme
from twisted.internet import reactor, tcp
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import wrapClientTLS
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.interfaces import (
    IHalfCloseableProtocol,
    IListeningPort,
    IOpenSSLClientConnectionCreator,
    IProtocolFactory,
    IReactorTime,
)
from twisted.internet.protocol import Factory, Protocol, ServerFactory, connectionDone
from twisted.internet.ssl import (
    Certificate,
    CertificateOptions,
    PrivateCertificate,
    optionsForClientTLS,
    trustRootFromCertificates,
)
from twisted.internet.task import deferLater
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase, TestCase
from zope.interface import implementer

from pico.errors import ListenError
from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler, ServerSettings
from pico.net.http1.server import HTTP1ServerProtocol
from pico.net.listening import adopt_tcp, listen_tcp
from pico.net.splice import Splice
from pico.net.transport import DirectClient, DirectServer, Hangup, hangup_of, has_unread
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import HeaderCache
from tests.unit.net.poll_reactor import OnSockets
from tests.unit.testing.transports import BreakingTests

#: More than the socket buffers between two programs hold initially.
MUCH = bytes(range(256)) * 16384


def connected_sockets() -> tuple[socket.socket, socket.socket]:
    """Create a TCP connection with small buffers."""
    with socket.socket() as listening:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        dialled = socket.socket()
        dialled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        dialled.connect(listening.getsockname())
        accepted, _ = listening.accept()
    for each in (dialled, accepted):
        each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return dialled, accepted


class OnTCP(OnSockets):
    """Runs them on TCP connections."""

    def make_sockets(self) -> tuple[socket.socket, socket.socket]:
        return connected_sockets()


class StockTCPTests(OnTCP, BreakingTests, SynchronousTestCase):
    """Twisted's transports, as a reference."""

    kind = tcp.Server


class DirectTCPTests(OnTCP, BreakingTests, SynchronousTestCase):
    kind = DirectServer


@implementer(IHalfCloseableProtocol)
class Peer(Protocol):
    """One side of a connection.

    :ivar received: all received bytes.
    """

    transport: tcp.Connection

    def __init__(self) -> None:
        self.received = bytearray()
        self._made: Deferred[Peer] = Deferred()
        self._read_end: Deferred[Peer] = Deferred()
        self._lost: Deferred[type[BaseException] | None] = Deferred()
        self._wanted: list[tuple[int, Deferred[Peer]]] = []

    def when_made(self) -> Deferred[Peer]:
        """Fires when connected."""
        return self._made

    def when_received(self, size: int) -> Deferred[Peer]:
        """Fires when this many bytes have been received."""
        d: Deferred[Peer] = Deferred()
        self._wanted.append((size, d))
        self.dataReceived(b"")
        return d

    def when_read_end(self) -> Deferred[Peer]:
        """Fires when the other side has half-closed the connection."""
        return self._read_end

    def when_lost(self) -> Deferred[type[BaseException] | None]:
        """Fires with the type of the reason when the connection is lost."""
        return self._lost

    def connectionMade(self) -> None:
        self._made.callback(self)

    def dataReceived(self, data: bytes) -> None:
        self.received += data
        for wanted in list(self._wanted):
            if len(self.received) >= wanted[0]:
                self._wanted.remove(wanted)
                wanted[1].callback(self)

    def readConnectionLost(self) -> None:
        self._read_end.callback(self)

    def writeConnectionLost(self) -> None:
        pass

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._lost.callback(reason.type)


class Peers(ServerFactory):
    """Creates peers, and returns them as they connect."""

    noisy = False

    def __init__(self) -> None:
        self._waiting: list[Deferred[Peer]] = []
        self._made: list[Peer] = []
        self.addresses: list[object] = []

    def buildProtocol(self, addr: object) -> Peer:
        self.addresses.append(addr)
        peer = Peer()
        if self._waiting:
            peer.when_made().chainDeferred(self._waiting.pop(0))
        else:
            self._made.append(peer)
        return peer

    def next_peer(self) -> Deferred[Peer]:
        """Fires with the next peer."""
        if self._made:
            return self._made.pop(0).when_made()
        d: Deferred[Peer] = Deferred()
        self._waiting.append(d)
        return d


class ReactorTestCase(TestCase):
    """Tests that listen and connect in the reactor."""

    timeout = 20

    def listen(self, host: str = "127.0.0.1", factory: IProtocolFactory | None = None) -> tuple[IListeningPort, Peers]:
        """Listen on a free port."""
        peers = Peers()
        port = listen_tcp(reactor, host, 0, factory or peers, setting="test.bind_addr")
        self.addCleanup(port.stopListening)
        return port, peers

    def number_of(self, port: IListeningPort) -> int:
        """Return the number of a TCP port."""
        return cast(IPv4Address | IPv6Address, port.getHost()).port

    async def dial(self, host: str, port: IListeningPort) -> Peer:
        """Connect to a port, and close the connection after the test."""
        endpoint = make_client_endpoint(reactor, host, self.number_of(port), 10.0)
        peer = cast(Peer, await endpoint.connect(Factory.forProtocol(Peer)))
        self.addCleanup(self.drop, peer)
        return peer

    async def pair(self, host: str = "127.0.0.1") -> tuple[Peer, Peer]:
        """Create a connection, and return the connecting and the accepting side."""
        port, peers = self.listen(host)
        dialled = await self.dial(host, port)
        accepted = await peers.next_peer()
        self.addCleanup(self.drop, accepted)
        return dialled, accepted

    async def drop(self, peer: Peer) -> None:
        """Abort a connection if it is still open."""
        peer.transport.abortConnection()
        await peer.when_lost()


class PortTests(ReactorTestCase):
    async def test_data_is_sent_immediately_and_without_delay(self) -> None:
        dialled, accepted = await self.pair()
        self.assertIsInstance(dialled.transport, DirectClient)
        self.assertIsInstance(accepted.transport, DirectServer)
        for peer in (dialled, accepted):
            self.assertTrue(peer.transport.getTcpNoDelay())
            self.assertIs(peer.transport.protocol, peer)

    async def test_every_spelling_of_a_host_works(self) -> None:
        for host, dialled_host, family in (
            ("127.0.0.1", "127.0.0.1", "IPv4Address"),
            ("::1", "::1", "IPv6Address"),
            ("localhost", "localhost", "IPv4Address"),
            ("0.0.0.0", "127.0.0.1", "IPv4Address"),
            ("::", "::1", "IPv6Address"),
            ("::", "127.0.0.1", "IPv4Address"),
            ("", "127.0.0.1", "IPv4Address"),
            ("", "::1", "IPv6Address"),
        ):
            port, peers = self.listen(host)
            dialled = await self.dial(dialled_host, port)
            accepted = await peers.next_peer()
            for address in (
                *peers.addresses,
                accepted.transport.getPeer(),
                accepted.transport.getHost(),
                dialled.transport.getPeer(),
                dialled.transport.getHost(),
            ):
                self.assertEqual(type(address).__name__, family, (host, dialled_host))
            self.assertEqual(accepted.transport.getPeer(), dialled.transport.getHost())
            self.assertEqual(accepted.transport.getHost(), dialled.transport.getPeer())
            dialled.transport.write(b"hello")
            await accepted.when_received(5)

    async def test_busy_port_is_reported_with_its_setting(self) -> None:
        port, _ = self.listen()
        number = self.number_of(port)
        in_use = "address already in use; stop the program that uses it, or choose another address"
        for host, name, reason in (
            ("127.0.0.1", f"127.0.0.1:{number}", in_use),
            ("", f":{number}", in_use),
            ("192.0.2.1", f"192.0.2.1:{number}", "cannot assign requested address"),
        ):
            with self.assertRaises(ListenError) as caught:
                listen_tcp(reactor, host, number, Peers(), setting="proxy.bind_addr")
            self.assertEqual(str(caught.exception), f"cannot listen on {name} (proxy.bind_addr): {reason}")
        with self.assertRaises(ListenError) as caught:
            listen_tcp(reactor, "nowhere.invalid", 0, Peers(), setting="proxy.bind_addr")
        self.assertTrue(str(caught.exception).startswith("cannot listen on nowhere.invalid:0 (proxy.bind_addr): "))

    async def test_refused_connection_fails_immediately(self) -> None:
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            number = unused.getsockname()[1]

            async def dial() -> None:
                with self.assertRaises(Refused):
                    await make_client_endpoint(reactor, "localhost", number).connect(Factory.forProtocol(Peer))

            await self.assert_no_waiting(dial)

    async def test_dialling_tries_all_address_families(self) -> None:
        for *_, (host, *_) in socket.getaddrinfo("localhost", None, type=socket.SOCK_STREAM):
            assert isinstance(host, str)
            port, _ = self.listen(host)

            async def dial(host: str = host, port: IListeningPort = port) -> None:
                reached = await self.dial("localhost", port)
                self.assertEqual(reached.transport.getPeer().host, host)

            await self.assert_no_waiting(dial)

    async def assert_no_waiting(self, dial: Callable[[], Awaitable[None]]) -> None:
        """Check that connecting takes less time than the delay between attempts. One fast attempt is enough, because a
        busy machine can only make it slower.
        """
        took = float("inf")
        for _ in range(10):
            before = reactor.seconds()
            await dial()
            took = min(took, reactor.seconds() - before)
            if took < 0.2:
                return
        self.fail(f"it never took less than {took:.2f} s")

    async def test_kernel_buffer_limit_applies_to_accepted_connections(self) -> None:
        for limit in (0, 100_000):
            peers = Peers()
            listening = socket.create_server(("127.0.0.1", 0))
            listening.setblocking(False)
            ports = [
                listen_tcp(reactor, "127.0.0.1", 0, peers, setting="test.bind_addr", max_unsent=limit),
                adopt_tcp(reactor, listening, peers, max_unsent=limit),
            ]
            for port in ports:
                self.addCleanup(port.stopListening)
                dialled = await self.dial("127.0.0.1", port)
                accepted = await peers.next_peer()
                handle = cast(DirectServer, accepted.transport).getHandle()
                self.assertEqual(handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT), limit)
                accepted.transport.write(MUCH)
                await dialled.when_received(len(MUCH))
                self.assertEqual(dialled.received, MUCH)

    async def test_many_simultaneous_connections_are_accepted(self) -> None:
        port, peers = self.listen()
        dialled = await gatherResults([Deferred.fromCoroutine(self.dial("127.0.0.1", port)) for _ in range(300)])
        for _ in dialled:
            await peers.next_peer()

    async def test_connections_waiting_when_a_port_closes_are_accepted(self) -> None:
        port, peers = self.listen()
        with socket.create_connection(("127.0.0.1", self.number_of(port))) as waiting:
            port.stopListening()
            accepted = await peers.next_peer()
            self.addCleanup(self.drop, accepted)
            waiting.sendall(b"hi")
            await accepted.when_received(2)


class ConnectionTests(ReactorTestCase):
    async def test_large_transfers_arrive_whole_in_both_directions(self) -> None:
        dialled, accepted = await self.pair()
        dialled.transport.write(MUCH)
        accepted.transport.writeSequence([MUCH[:100], MUCH[100:]])
        await dialled.when_received(len(MUCH))
        await accepted.when_received(len(MUCH))
        self.assertEqual((dialled.received, accepted.received), (MUCH, MUCH))
        dialled.transport.loseWriteConnection()
        await accepted.when_read_end()
        accepted.transport.loseConnection()
        self.assertEqual(await accepted.when_lost(), ConnectionDone)
        await dialled.when_read_end()
        dialled.transport.loseConnection()
        self.assertEqual(await dialled.when_lost(), ConnectionDone)

    async def test_unread_data_is_detected(self) -> None:
        dialled, accepted = await self.pair()
        self.assertFalse(has_unread(accepted.transport))
        accepted.transport.pauseProducing()
        dialled.transport.write(b"hi")
        # On one machine, sent data has arrived.
        self.assertTrue(has_unread(accepted.transport))
        accepted.transport.resumeProducing()
        await accepted.when_received(2)
        self.assertFalse(has_unread(accepted.transport))
        accepted.transport.pauseProducing()
        dialled.transport.loseWriteConnection()
        self.assertFalse(has_unread(accepted.transport))
        self.assertFalse(has_unread(object()))

    async def test_end_of_a_connection_that_is_not_read_is_detected(self) -> None:
        dialled, accepted = await self.pair()
        accepted.transport.pauseProducing()
        dialled.transport.write(b"unread")
        self.assertIs(hangup_of(accepted.transport), Hangup.NONE)
        # The reactor would do this in a later turn.
        dialled.transport.getHandle().shutdown(socket.SHUT_WR)
        self.assertIs(hangup_of(accepted.transport), Hangup.ENDED)
        dialled.transport.abortConnection()
        await dialled.when_lost()
        self.assertIs(hangup_of(accepted.transport), Hangup.RESET)

    async def test_silent_connections_are_probed(self) -> None:
        for peer in await self.pair():
            self.assertTrue(peer.transport.getTcpKeepAlive())
            handle = peer.transport.getHandle()
            self.assertEqual(handle.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE), 60)

    async def test_abort_resets_the_connection(self) -> None:
        dialled, accepted = await self.pair()
        dialled.transport.abortConnection()
        self.assertEqual(await dialled.when_lost(), ConnectionAborted)
        self.assertEqual(await accepted.when_lost(), ConnectionLost)

    async def test_connection_is_upgraded_to_tls(self) -> None:
        dialled, accepted = await self.pair()
        dialled.transport.write(b"plain")
        await accepted.when_received(5)
        server, client = certificates()
        accepted.transport.startTLS(server)
        dialled.transport.startTLS(client)
        dialled.transport.write(b" secret")
        dialled.transport.writeSequence([MUCH[:50_000], MUCH[50_000:]])
        accepted.transport.write(MUCH)
        await accepted.when_received(12 + len(MUCH))
        await dialled.when_received(len(MUCH))
        self.assertEqual(accepted.received, b"plain secret" + MUCH)
        self.assertEqual(dialled.received, MUCH)
        dialled.transport.loseConnection()
        self.assertEqual(await accepted.when_lost(), ConnectionDone)
        self.assertEqual(await dialled.when_lost(), ConnectionDone)

    async def test_tls_works_on_ports_and_dialled_connections(self) -> None:
        server, client = certificates()
        peers = Peers()
        port, _ = self.listen(factory=TLSMemoryBIOFactory(server, False, peers))
        endpoint = wrapClientTLS(client, make_client_endpoint(reactor, "127.0.0.1", self.number_of(port), 10.0))
        dialled = cast(Peer, await endpoint.connect(Factory.forProtocol(Peer)))
        accepted = await peers.next_peer()
        dialled.transport.write(MUCH)
        accepted.transport.write(MUCH)
        await accepted.when_received(len(MUCH))
        await dialled.when_received(len(MUCH))
        self.assertEqual((dialled.received, accepted.received), (MUCH, MUCH))
        self.assertIsInstance(cast(TLSMemoryBIOProtocol, accepted.transport).transport, DirectServer)
        self.assertIsInstance(cast(TLSMemoryBIOProtocol, dialled.transport).transport, DirectClient)
        dialled.transport.loseConnection()
        self.assertEqual(await accepted.when_lost(), ConnectionDone)
        self.assertEqual(await dialled.when_lost(), ConnectionDone)


class Answering(Application):
    """Responds to each request with 200."""

    def __init__(self) -> None:
        self.servers: list[HTTPServerProtocol] = []

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self.servers.append(server)

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        pass

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        server.respond(Response(200, b"ok"))
        return None

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return Response(status)


class ServerTests(ReactorTestCase):
    def make(self) -> tuple[IListeningPort, Answering]:
        """Listen with this protocol."""
        answering = Answering()
        clock = IReactorTime(reactor)
        factory = ServerFactory()
        factory.buildProtocol = lambda addr: cast(
            Protocol,
            HTTP1ServerProtocol(
                answering,
                cache=HeaderCache(),
                settings=ServerSettings(),
                deadlines=Deadlines(clock),
            ),
        )
        port, _ = self.listen(factory=factory)
        return port, answering

    async def test_connection_with_a_pending_request_is_not_closed_as_idle(self) -> None:
        port, answering = self.make()
        request = b"GET / HTTP/1.1\r\nHost: h\r\n\r\n"
        answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
        busy, idle = [await self.dial("127.0.0.1", port) for _ in range(2)]
        for peer in (busy, idle):
            peer.transport.write(request)
            await peer.when_received(len(answer))
        self.assertEqual(busy.received, answer)
        busy.transport.write(request)
        # On one machine, sent data has arrived, but has not been read.
        for server in answering.servers:
            server.close_when_idle()
        await busy.when_read_end()
        await idle.when_read_end()
        self.assertEqual(busy.received, answer + answer.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
        self.assertEqual(idle.received, answer)


class SpliceTests(ReactorTestCase):
    async def spliced(self) -> tuple[Peer, Peer]:
        """Create two connections that are spliced together."""
        self.ended: Deferred[tuple[int, int]] = Deferred()
        splice = Splice(lambda *counts: self.ended.callback(counts))
        port, peers = self.listen()

        # Twisted's type hints require its own Protocol, but a port accepts any IProtocol.
        class Middle(ServerFactory):
            noisy = False

            def buildProtocol(self, addr: object) -> Protocol:
                return cast(Protocol, splice.left)

        middle, _ = self.listen(factory=Middle())
        near = await self.dial("127.0.0.1", middle)
        near.transport.write(b"early")

        class Right(Factory):
            noisy = False

            def buildProtocol(self, addr: object) -> Protocol:
                return cast(Protocol, splice.right)

        await make_client_endpoint(reactor, "127.0.0.1", self.number_of(port)).connect(Right())
        far = await peers.next_peer()
        self.addCleanup(self.drop, far)
        return near, far

    async def test_splice_forwards_half_close(self) -> None:
        near, far = await self.spliced()
        near.transport.write(MUCH)
        near.transport.loseWriteConnection()
        await far.when_read_end()
        self.assertEqual(far.received, b"early" + MUCH)
        far.transport.write(MUCH)
        far.transport.loseWriteConnection()
        await near.when_read_end()
        self.assertEqual(near.received, MUCH)
        self.assertEqual(await self.ended, (5 + len(MUCH), len(MUCH)))

    async def test_splice_pauses_the_sender_of_a_slow_reader(self) -> None:
        near, far = await self.spliced()
        far.transport.pauseProducing()
        held = bytes(64 * 1024 * 1024)
        near.transport.write(held)
        await deferLater(reactor, 0.3)
        queued = len(near.transport.dataBuffer) - near.transport.offset + near.transport._tempDataLen  # noqa: SLF001
        self.assertGreater(queued, len(held) // 2)
        far.transport.resumeProducing()
        await far.when_received(5 + len(held))
        self.assertEqual(far.received[5:], held)

    async def test_splice_forwards_a_reset(self) -> None:
        near, far = await self.spliced()
        await far.when_received(5)
        far.transport.abortConnection()
        self.assertEqual(await near.when_lost(), ConnectionLost)
        self.assertEqual(await self.ended, (5, 0))


def certificates() -> tuple[CertificateOptions, IOpenSSLClientConnectionCreator]:
    """Check that connecting takes less time than the delay between attempts.

    One fast attempt is enough, because a busy machine can only make it slower.
    """
    authority = trustme.CA()
    issued = authority.issue_cert("localhost")
    chain = b"".join(blob.bytes() for blob in issued.cert_chain_pems)
    server = PrivateCertificate.loadPEM(issued.private_key_pem.bytes() + chain)
    root = Certificate.loadPEM(authority.cert_pem.bytes())
    return server.options(), optionsForClientTLS("localhost", trustRootFromCertificates([root]))
