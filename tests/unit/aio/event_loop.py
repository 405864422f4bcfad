"""An event loop whose time and connections are those of a network in memory, with the same nodes as for agents."""

from __future__ import annotations

import asyncio
import errno
import logging
import selectors
import socket
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import ConnectError, ConnectionAborted, ConnectionDone
from twisted.internet.interfaces import IAddress, IHalfCloseableProtocol, IPushProducer
from twisted.internet.protocol import Protocol, ServerFactory, connectionDone
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.net.waiters import SingleProtocolFactory
from pico.testing import HalfCloseRecordingProtocol, MemoryHost, MemoryNetwork, MemoryPort, MemoryTransport
from pico.tunnel.stream import TunnelStream
from tests.unit.dialing.memory_node import Node

_Result = TypeVar("_Result")


class _Selector(selectors.DefaultSelector):
    """Lets the network work and time pass, instead of waiting."""

    network: MemoryNetwork

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        found = super().select(0)
        if found or self.network.pump() or timeout == 0:
            return found
        now = self.network.clock.seconds()
        waits = [call.getTime() - now for call in self.network.clock.getDelayedCalls()]
        if timeout is not None:
            waits.append(timeout)
        if not waits:
            raise AssertionError("the test waits for something that never happens")
        self.network.clock.advance(min(waits))
        return []


class Loop(asyncio.SelectorEventLoop):
    """The loop of a program on a host. The names "localhost" and those of other hosts lead to their ports."""

    def __init__(self, host: MemoryHost) -> None:
        selector = _Selector()
        selector.network = host.network
        super().__init__(selector)
        self._host = host
        self._ends: dict[socket.socket, End] = {}
        #: The hosts that a name leads to, if there are several.
        self.names: dict[str, list[str]] = {}

    def time(self) -> float:
        return self._host.seconds()

    async def getaddrinfo(self, host: str, port: int, **options: object) -> list[tuple[object, ...]]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (each, port)) for each in self.names.get(host, [host])]

    async def sock_connect(self, sock: socket.socket, address: tuple[str, int]) -> None:
        end = End(asyncio.Protocol)
        try:
            await TCP4ClientEndpoint(self._host, *address).connect(SingleProtocolFactory(end)).asFuture(self)
        except ConnectError as error:
            raise OSError(errno.ECONNREFUSED, f"Connect call failed {address}") from error
        self._ends[sock] = end

    async def create_connection(
        self, protocol_factory: Callable[[], asyncio.Protocol], *, sock: socket.socket, **options: object
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        sock.close()
        end, protocol = self._ends.pop(sock), protocol_factory()
        end.set_protocol(protocol)
        protocol.connection_made(end)
        return end, protocol


@implementer(IHalfCloseableProtocol, IPushProducer)
class End(asyncio.Transport, Protocol):
    """One end of a connection: a transport of asyncio, and the protocol of one in memory."""

    transport: MemoryTransport

    def __init__(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        super().__init__({"peername": ("192.0.2.1", 80), "sockname": ("192.0.2.2", 40_000)})
        self._make_protocol = make_protocol
        self._protocol = asyncio.Protocol()

    # asyncio.Transport

    def get_protocol(self) -> asyncio.Protocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.transport.write(bytes(data))

    def write_eof(self) -> None:
        self.transport.loseWriteConnection()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def pause_reading(self) -> None:
        self.transport.pauseProducing()

    def resume_reading(self) -> None:
        self.transport.resumeProducing()

    def is_closing(self) -> bool:
        return self.transport.disconnecting or not self.transport.connected

    def close(self) -> None:
        self.transport.unregisterProducer()
        self.transport.loseConnection()

    def abort(self) -> None:
        self.transport.abortConnection()

    # Twisted's protocol and producer

    def connectionMade(self) -> None:
        self.transport.registerProducer(self, True)
        self._protocol = self._make_protocol()
        self._protocol.connection_made(self)

    def dataReceived(self, data: bytes) -> None:
        self._protocol.data_received(data)

    def readConnectionLost(self) -> None:
        if not self._protocol.eof_received():
            self.close()

    def writeConnectionLost(self) -> None:
        pass

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        in_order = reason.check(ConnectionDone, ConnectionAborted)
        self._protocol.connection_lost(None if in_order else ConnectionResetError(reason.getErrorMessage()))

    def pauseProducing(self) -> None:
        self._protocol.pause_writing()

    def resumeProducing(self) -> None:
        self._protocol.resume_writing()

    def stopProducing(self) -> None:
        pass


class _Port(ServerFactory):
    noisy = False

    def __init__(self, make_protocol: Callable[[], asyncio.Protocol]) -> None:
        self._make_protocol = make_protocol

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        return End(self._make_protocol)


class Client(HalfCloseRecordingProtocol):
    """A client of the endpoint: the node's end of a stream."""

    transport: TunnelStream


class AsyncTestCase(SynchronousTestCase):
    """Runs coroutines in a :class:`Loop`."""

    def setUp(self) -> None:
        self.patch(logging.getLogger("pico"), "disabled", True)
        self.network = MemoryNetwork()
        self.loop = Loop(self.network.host("program"))
        self.addCleanup(self.loop.close)

    def run_async(self, coroutine: Coroutine[Any, Any, _Result]) -> _Result:
        return self.loop.run_until_complete(coroutine)

    def node(self, host: str = "program", *, lines: list[bytes] | None = None) -> Node:
        """Start a node.

        :param lines: see :class:`tests.unit.dialing.memory_node.Node`.
        """
        lines = [b"x-pico-capabilities: go-away", b"x-pico-node: n"] if lines is None else lines
        return Node(self.network.host(host), self.network.clock, usual=lines)

    def listen(self, port: int, protocol: Callable[[], asyncio.Protocol], host: str = "program") -> MemoryPort:
        """Start a server."""
        return self.network.host(host).listenTCP(port, _Port(protocol))


def open_stream(node: Node) -> Client:
    """Open a stream of a node's newest tunnel."""
    client = Client()
    node.tunnels[-1].session.open_stream().attach(client)
    return client


async def turns(count: int = 20) -> None:
    """Let the loop do what is due."""
    for _ in range(count):
        await asyncio.sleep(0)
