"""Shared by the tests of links: node "b" with a link server, and other nodes that connect to it, in memory."""

from __future__ import annotations

import attrs
from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId
from pico.net.connecting import make_client_endpoint
from pico.net.deadlines import Deadlines
from pico.net.listening import listen_tcp
from pico.net.tls_endpoint import Trust
from pico.net.turn import Turn
from pico.net.waiters import SingleProtocolFactory
from pico.node.cluster.handshake import Credentials, HandshakeProtocol, LinkError, NodeDialer
from pico.node.cluster.link_client import LinkSettings
from pico.node.cluster.link_server import LinkServer
from pico.node.cluster.member_table import EndpointLocation
from pico.node.proxy.headers import header_rule
from pico.node.upstream.admission import ConnectingAgent
from pico.node.upstream.registry import Registry
from pico.node.upstream.tunnel import TunnelUpstream
from pico.testing import MemoryHost, MemoryNetwork, MemoryTransport, RecordingProtocol, StaticMembers
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_handshake import HandshakeFailure, NodeInstance, Purpose
from pico.wire.link_streams import (
    ANSWER_SIZE,
    Answer,
    AnswerReader,
    Malformed,
    Preamble,
    PreambleReader,
    encode_preamble,
)
from pico.wire.yamux.session import Role
from tests.unit.tunnel.sessions import HalfCloser

PORT = 8003

SECRET = b"the secret of this cluster"

E = EndpointKey(DEFAULT_TENANT, "e")


class Raw(RecordingProtocol):
    """A connection to the port on which the test writes the bytes."""

    transport: MemoryTransport


class Session:
    """One side of a session.

    :ivar offered: streams that the other side opened.
    :ivar closed: the reason, once it is closed.
    """

    def __init__(self, role: Role, host: MemoryHost, turn: Turn, *, refuses: bool = False) -> None:
        self.closed: list[Failure] = []
        self.goes_away = 0
        self.offered: list[HalfCloser] = []
        self.session = TunnelSession(
            role,
            clock=host,
            turn=turn,
            settings=TunnelSettings(),
            on_stream=None if refuses else self._take,
            on_going_away=self._goes,
            on_closed=self.closed.append,
        )

    def _take(self, stream: TunnelStream) -> None:
        self.offered.append(HalfCloser())
        stream.attach(self.offered[-1])

    def _goes(self) -> None:
        self.goes_away += 1


@attrs.define
class Stream:
    """A stream over a link, on the side that opened it."""

    protocol: HalfCloser

    @property
    def answer(self) -> Answer | None:
        return AnswerReader().receive_data(self.protocol.received)

    @property
    def behind(self) -> bytes:
        """The bytes behind the answer."""
        return self.protocol.received[ANSWER_SIZE:]


class Dialler(Session):
    """A node that dials "b".

    :ivar error: if that failed.
    """

    def __init__(self, fixture: LinkFixture, name: str) -> None:
        super().__init__(Role.CLIENT, fixture.network.host(name), fixture.deadlines.turn)
        self.error: LinkError | None = None
        self.peer: NodeInstance | None = None
        self._network = fixture.network

    def dialled(self, peer: NodeInstance) -> None:
        self.peer = peer

    def failed(self, reason: Failure) -> None:
        assert isinstance(reason.value, LinkError), reason
        self.error = reason.value

    def open(self, first: bytes) -> Stream:
        stream = self.session.open_stream()
        protocol = HalfCloser()
        stream.attach(protocol)
        stream.write(first)
        self._network.pump()
        return Stream(protocol)

    def ask(self, preamble: Preamble | None = None, behind: bytes = b"") -> Stream:
        """Open a stream with a preamble."""
        return self.open(encode_preamble(preamble or Preamble(E)) + behind)


class ByHand(Session):
    """A node that accepts one link, on whose streams the test writes the bytes."""

    def __init__(self, fixture: LinkFixture, name: str) -> None:
        host = fixture.network.host(name)
        super().__init__(Role.SERVER, host, fixture.deadlines.turn)
        self._network = fixture.network
        handshake = HandshakeProtocol(
            Credentials(NodeInstance(NodeId(name), 1), (SECRET,)).make_server(host.seconds() + 5.0),
            clock=host,
            decide=lambda peer, purpose: self.session,
        )
        host.ports.pop(PORT, None)
        listen_tcp(host, "", PORT, SingleProtocolFactory(handshake), setting="")

    @property
    def preamble(self) -> Preamble | Malformed | None:
        return PreambleReader().receive_data(self.offered[-1].received)

    def say(self, data: bytes) -> None:
        """Write on the newest stream."""
        self.offered[-1].stream.write(data)
        self._network.pump()

    def open(self) -> HalfCloser:
        protocol = HalfCloser()
        self.session.open_stream().attach(protocol)
        self._network.pump()
        return protocol


class LinkFixture:
    """A network, and node "b" with a link server."""

    def __init__(
        self,
        settings: LinkSettings | None = None,
        *,
        keys: tuple[bytes, ...] = (SECRET,),
        exchange: IProtocol | HandshakeFailure | None = None,
    ) -> None:
        self.network = MemoryNetwork()
        self.clock = self.network.clock
        self.host = self.network.host("b")
        self.deadlines = Deadlines(self.host)
        self.members = StaticMembers()
        self.registry = Registry(self.host)
        self.port = LinkServer(
            Credentials(NodeInstance(NodeId("b"), 1), keys),
            upstreams=self.registry,
            members=self.members,
            settings=settings or LinkSettings(),
            deadlines=self.deadlines,
            accept={Purpose.PUSH_PULL: lambda _: exchange} if exchange is not None else None,
        )
        listen_tcp(self.host, "", PORT, self.port, setting="")
        self.upstreams: list[TunnelUpstream] = []

    def tunnel(
        self, key: EndpointKey = E, *, refuses: bool = False, settings: TunnelSettings | None = None
    ) -> tuple[TunnelUpstream, Session]:
        """Connect an agent to "b".

        :param settings: for the node's side.
        :return: both sides of the tunnel.
        """
        upstream = TunnelUpstream(
            key,
            ConnectingAgent("192.0.2.1:1"),
            cache=HeaderCache(header_rule),
            deadlines=self.deadlines,
            settings=StreamPoolSettings(),
            number=len(self.upstreams) + 1,
        )

        def gone(_: Failure | None = None) -> None:
            self.registry.remove(upstream)
            upstream.stop()

        def leaves() -> None:
            self.registry.remove(upstream)
            upstream.leave()

        upstream.session = TunnelSession(
            Role.SERVER,
            clock=self.host,
            turn=self.deadlines.turn,
            settings=settings or TunnelSettings(),
            on_stream=None,
            on_going_away=leaves,
            on_closed=gone,
            on_room=upstream.open_waiting,
        )
        agent = Session(Role.CLIENT, self.host, self.deadlines.turn, refuses=refuses)
        number = self.host.free_port()
        listening = listen_tcp(self.host, "", number, SingleProtocolFactory(upstream.session), setting="")
        self._connect("b", number, agent.session)
        listening.stopListening()
        self.registry.add(upstream)
        self.upstreams.append(upstream)
        return upstream, agent

    def dial(
        self,
        name: str = "a",
        generation: int = 1,
        *,
        keys: tuple[bytes, ...] = (SECRET,),
        purpose: Purpose = Purpose.LINK,
        expected: NodeInstance | None = None,
        port: int = PORT,
        trust: Trust | None = None,
        tls_optional: bool = False,
    ) -> Dialler:
        host = self.network.host(name)
        dialler = Dialler(self, name)
        credentials = Credentials(NodeInstance(NodeId(name), generation), keys)
        dialling = NodeDialer(
            credentials, reactor=host, clock=host, timeout=3.0, trust=trust, tls_optional=tls_optional
        )
        dialling.dial("b", port, purpose, lambda _: dialler.session, expected).addCallbacks(
            dialler.dialled, dialler.failed
        )
        self.network.pump()
        return dialler

    def connect(self, host: str = "client") -> Raw:
        raw = Raw()
        self._connect(host, PORT, raw)
        return raw

    def know(self, name: str) -> None:
        """Have "b" know a host as that of a node."""
        address = self.network.host(name).address
        self.members.hold(E, EndpointLocation(NodeInstance(NodeId(name), 1), address, PORT))

    def say(self, raw: Raw, data: bytes) -> None:
        raw.transport.write(data)
        self.network.pump()

    def end(self) -> None:
        """Stop, and check that no timer is left."""
        self.port.abort()
        for upstream in self.upstreams:
            if upstream.session is not None:
                upstream.session.abort()
        self.network.advance(5)
        left = self.clock.getDelayedCalls()
        if left:
            raise AssertionError(f"left behind: {[str(call) for call in left]}")

    def _connect(self, host: str, port: int, protocol: IProtocol) -> None:
        make_client_endpoint(self.network.host(host), "b", port).connect(SingleProtocolFactory(protocol))
        self.network.pump()


class LinkFixtureTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.fixture = LinkFixture()

    def tearDown(self) -> None:
        self.fixture.end()
