"""Sessions in memory: alone with a test that plays the peer, or in pairs. And protocols that record what happens."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol, ITransport
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.net.turn import Turn
from pico.testing import MemoryPipe, RecordingProducer, RecordingProtocol
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.yamux.session import Role

_UNLIMITED = 1 << 30


@implementer(IProtocol)
class Recorder:
    """A protocol that records all calls, and fails on those that must not happen.

    :ivar log: the calls in order; consecutive data counts once.
    :ivar on_data: called with each piece of data.
    """

    def __init__(self, on_data: Callable[[bytes], None] | None = None) -> None:
        self.log: list[str] = []
        self.on_data = on_data
        self.lost: Failure | None = None
        self.received = b""
        self.transport: TunnelStream | None = None

    @property
    def stream(self) -> TunnelStream:
        assert self.transport is not None, "not connected"
        return self.transport

    @property
    def reason(self) -> type[BaseException] | None:
        """Why the connection was lost."""
        return self.lost.type if self.lost is not None else None

    def makeConnection(self, transport: ITransport) -> None:
        assert isinstance(transport, TunnelStream), transport
        self.transport = transport
        self.connectionMade()

    def connectionMade(self) -> None:
        self.record("made")

    def dataReceived(self, data: bytes) -> None:
        self.record("data")
        self.received += data
        if self.on_data is not None:
            self.on_data(data)

    def connectionLost(self, reason: Failure) -> None:
        self.record("lost")
        self.lost = reason

    def record(self, call: str) -> None:
        assert self.lost is None, f"{call} after connectionLost"
        if call != "data" or self.log[-1:] != ["data"]:
            self.log.append(call)


@implementer(IHalfCloseableProtocol)
class HalfCloser(Recorder):
    """A protocol that supports half-closed connections."""

    def readConnectionLost(self) -> None:
        self.record("read lost")

    def writeConnectionLost(self) -> None:
        self.record("write lost")


class Producer(RecordingProducer):
    """:param on_resume: called when it is resumed."""

    def __init__(self, on_resume: Callable[[], None]) -> None:
        super().__init__()
        self._on_resume = on_resume

    def resumeProducing(self) -> None:
        super().resumeProducing()
        self._on_resume()


class Side:
    """One session, and the calls of its callbacks.

    :ivar offered: streams of the peer, to be attached by the test unless ``serve`` makes their protocols.
    :ivar served: the protocols made by ``serve``.
    :ivar goodbyes: how often the peer's GOAWAY was reported.
    :ivar room: how often room for more streams was reported.
    :ivar closed: why the session was closed; at most one reason.
    """

    def __init__(
        self,
        role: Role = Role.SERVER,
        settings: TunnelSettings | None = None,
        *,
        clock: Clock,
        turn: Turn | None = None,
        serve: Callable[[], Recorder] | None = None,
        takes_streams: bool = True,
    ) -> None:
        self.serve = serve
        self.offered: list[TunnelStream] = []
        self.served: list[Recorder] = []
        self.goodbyes = 0
        self.room = 0
        self.closed: list[Failure] = []
        self.session = TunnelSession(
            role,
            clock=clock,
            turn=turn or Turn(clock),
            settings=settings or TunnelSettings(),
            on_stream=self.stream_offered if takes_streams else None,
            on_going_away=self.peer_goes_away,
            on_closed=self.session_closed,
            on_room=self.has_room,
        )

    def stream_offered(self, stream: TunnelStream) -> None:
        self.offered.append(stream)
        if self.serve is not None:
            self.served.append(self.serve())
            stream.attach(self.served[-1])

    def peer_goes_away(self) -> None:
        self.goodbyes += 1

    def has_room(self) -> None:
        self.room += 1

    def session_closed(self, reason: Failure) -> None:
        self.closed.append(reason)

    def open(self, protocol: Recorder | None = None) -> Recorder:
        """Open a stream."""
        protocol = protocol or HalfCloser()
        self.session.open_stream().attach(protocol)
        return protocol


class LoneSession(Side):
    """A session whose peer is the test, which exchanges bytes with it.

    :ivar transport: of the session.
    """

    def __init__(
        self,
        role: Role = Role.SERVER,
        settings: TunnelSettings | None = None,
        *,
        capacity: int = _UNLIMITED,
        serve: Callable[[], Recorder] | None = None,
        takes_streams: bool = True,
    ) -> None:
        """:param capacity: of the connection in bytes. If it is given, the peer reads nothing before :meth:`sent`."""
        self.clock = Clock()
        super().__init__(role, settings, clock=self.clock, serve=serve, takes_streams=takes_streams)
        full = capacity if capacity == _UNLIMITED else 0
        self._pipe = MemoryPipe(clock=self.clock, capacity=capacity, high_water=full, read_size=_UNLIMITED)
        self._peer = RecordingProtocol()
        self._pipe.connect(self.session, self._peer)
        self.transport = self._pipe.left
        if capacity != _UNLIMITED:
            self._pipe.right.pauseProducing()

    def turn(self) -> None:
        """Run everything that is due."""
        self._pipe.pump()

    def advance(self, seconds: float) -> None:
        """Let time pass, and run everything that is due."""
        self.clock.advance(seconds)
        self.turn()

    def receive(self, data: bytes) -> None:
        """Have the session receive data from its peer."""
        self._pipe.right.write(data)
        self.turn()

    def sent(self) -> bytes:
        """Return what the session has sent since the last call."""
        self._pipe.right.resumeProducing()
        self.turn()
        data = self._peer.received
        self._peer.pieces.clear()
        return data

    def accepted(self, protocol: Recorder | None = None) -> Recorder:
        """Open a stream, and have the peer accept it."""
        protocol = self.open(protocol)
        self.sent()
        self.receive(b"\x00\x01\x00\x02%b\x00\x00\x00\x00" % protocol.stream.id.to_bytes(4, "big"))
        return protocol

    def end(self) -> None:
        """Have the peer close the connection, and check that no timer is left."""
        self._pipe.right.loseConnection()
        self.turn()
        assert not self.clock.getDelayedCalls(), self.clock.getDelayedCalls()


class SessionPair:
    """The sessions of a node and an agent, connected.

    :ivar pipe: between them.
    """

    def __init__(
        self,
        *,
        capacity: int = _UNLIMITED,
        settings: TunnelSettings | None = None,
        serve: Callable[[], Recorder] | None = HalfCloser,
        clock: Clock | None = None,
    ) -> None:
        """:param serve: makes the protocols of the agent's streams."""
        self.clock = clock or Clock()
        turn = Turn(self.clock)
        self.node = Side(Role.SERVER, settings, clock=self.clock, turn=turn)
        self.agent = Side(Role.CLIENT, settings, clock=self.clock, turn=turn, serve=serve)
        self.pipe = MemoryPipe(clock=self.clock, capacity=capacity, high_water=0, read_size=_UNLIMITED)
        self.pipe.connect(self.node.session, self.agent.session)

    def step(self) -> bool:
        """Run one turn, and return whether anything happened."""
        return self.pipe.pump_once()

    def settle(self) -> None:
        """Run turns until nothing happens."""
        self.pipe.pump()

    def open(self, protocol: Recorder | None = None) -> tuple[Recorder, Recorder]:
        """Open a stream from the node, and return its two protocols."""
        ours = self.node.open(protocol)
        self.settle()
        return ours, self.agent.served[-1]

    def end(self) -> None:
        """Close the node's session, and check that no timer is left."""
        self.node.session.close()
        self.settle()
        assert not self.clock.getDelayedCalls(), self.clock.getDelayedCalls()


class StreamTestCase(SynchronousTestCase):
    """A stream that the session has opened, and the peer accepted. Its ID is 2.

    :ivar tunnel: after the test, its connection is closed, and no timer may be left.
    """

    def setUp(self) -> None:
        self.connect()

    def tearDown(self) -> None:
        self.tunnel.end()

    def connect(self, protocol: Recorder | None = None, settings: TunnelSettings | None = None) -> None:
        """Begin again, with a protocol that supports half-closed connections unless another one is given."""
        self.tunnel = LoneSession(settings=settings)
        self.protocol = self.tunnel.accepted(protocol)
        self.stream = self.protocol.stream
