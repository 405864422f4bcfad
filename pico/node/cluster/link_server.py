"""The port for other nodes: links, push-pulls of gossip, and requests to the admin port.

A node that drains keeps serving others until its own tunnels are gone, and only then closes its links.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.errors import RemoteProtocolError, TunnelError
from pico.net.addresses import format_address
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.server import host_of
from pico.net.waiters import wait_until
from pico.node.cluster.handshake import Credentials, HandshakeProtocol
from pico.node.cluster.link_client import LinkSettings
from pico.node.cluster.member_table import Members
from pico.node.cluster.relay import LocalUpstreams, Relay, Stage
from pico.node.tokens.audit import log_refusal
from pico.tunnel.drain import SessionDrain
from pico.tunnel.errors import describe_disconnect
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.link_handshake import HandshakeFailure, NodeInstance, Purpose
from pico.wire.link_streams import Notice, NoticeType, Verdict, encode_notice
from pico.wire.yamux.session import Role

_log = Logger(namespace="cluster")

#: The seconds that the other node has to send a stream's preamble, or to reset a stream that a local tunnel refused.
PREAMBLE_TIMEOUT = 10.0

#: Seconds between two updates of which streams are in use.
BUSY_CHECK_INTERVAL = 1.0

#: Seconds for which a refusal for the same reason is not logged again.
QUIET = 10.0

#: A node may have several links, because links are replaced and the loss of a link may go unnoticed.
MAX_LINKS_PER_NODE = 4

#: Refusals that point to a misconfiguration. Others may come from any client that connects to the port.
_LOGGED = frozenset(
    {
        HandshakeFailure.VERSION,
        HandshakeFailure.MODE,
        HandshakeFailure.PROOF,
        HandshakeFailure.SAME_ID,
        HandshakeFailure.WRONG_NODE,
    }
)


@attrs.define
class LinkCounters:
    """The cumulative counters of the port for other nodes.

    :ivar refused: the number of failed handshakes, by reason.
    :ivar answers: the number of streams, by the verdict that this node answered.
    :ivar bytes_received: the bytes received from other nodes on streams that have ended.
    :ivar bytes_sent: the bytes sent to other nodes on streams that have ended.
    """

    refused: dict[HandshakeFailure, int] = attrs.field(factory=lambda: dict.fromkeys(HandshakeFailure, 0))
    answers: dict[Verdict, int] = attrs.field(factory=lambda: dict.fromkeys(Verdict, 0))
    bytes_received: int = 0
    bytes_sent: int = 0


class AcceptedLink(Protocol):
    """A multiplexed connection that another node has opened in order to send requests to this node's tunnels.

    It is also the Twisted protocol of the stream on which this node tells the other node about events on those
    requests' streams, such as a stalled tunnel.

    :ivar relays: for each incoming stream, the object that connects the stream to a local tunnel.
    :ivar busy: how many of these streams were in use at the last call of :meth:`update`.
    """

    def __init__(self, server: LinkServer, peer: NodeInstance, deadlines: Deadlines, tunnel: TunnelSettings) -> None:
        self._server = server
        self._clock = deadlines.clock
        self._notices: TunnelStream | None = None
        self._drain: SessionDrain | None = None
        self.busy = 0
        self.peer = peer
        self.relays: dict[Relay, None] = {}
        self.session = TunnelSession(
            Role.SERVER,
            clock=deadlines.clock,
            turn=deadlines.turn,
            settings=tunnel,
            on_stream=self._accept_stream,
            on_going_away=lambda: None,
            on_closed=self._closed,
        )

    def update(self) -> None:
        """Recount the streams that are in use, and time out streams that have waited too long for the other node."""
        now = self._clock.seconds()
        busy = 0
        for relay in list(self.relays):
            if relay.stage not in (Stage.READING, Stage.RETURNED):
                relay.since = now  # The time in which a stream was in use does not count as waiting.
            elif now - relay.since >= PREAMBLE_TIMEOUT:
                relay.time_out()
            busy += relay.update_load()
        self.busy = busy

    def drain(self, grace: float) -> None:
        """Close when the last stream has ended, or after ``grace`` seconds."""
        if self._drain is not None:
            self._drain.shorten(grace)
            return
        self._drain = SessionDrain(self.session, clock=self._clock, grace=grace)
        self._drain.start()
        self._end_notices()

    # RelayHost

    @property
    def draining(self) -> bool:
        """Whether new streams are refused."""
        return self._drain is not None

    def answered(self, verdict: Verdict) -> None:
        """Count, for metrics, whether a stream from the other node was accepted or why it was refused."""
        self._server.counters.answers[verdict] += 1

    def notify(self, kind: NoticeType, stream: int) -> bool:
        """Tell the other node about an event on one of its streams, such as that the stream's tunnel has stalled.

        :return: false if the message cannot be sent, because the other node is draining the connection.
        """
        if self._notices is None:
            try:
                notices = self.session.open_stream()
            except TunnelError:
                return False
            self._notices = notices
            notices.attach(self)
        self._notices.write(encode_notice(Notice(kind, stream)))
        return True

    def ended(self, relay: Relay, received: int, sent: int) -> None:
        """Stop tracking a stream from the other node that has ended, and add its byte counts to the totals."""
        if self.relays.pop(relay, relay) is None:
            self._server.counters.bytes_received += received
            self._server.counters.bytes_sent += sent
            self._end_notices()

    # The notice stream

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._notices = None

    def _end_notices(self) -> None:
        # The notice stream must not keep a draining session open.
        if self._drain is not None and not self.relays and self._notices is not None:
            self._notices.loseConnection()

    # The session

    def _accept_stream(self, stream: TunnelStream) -> None:
        relay = Relay(self, self._server.upstreams, self._clock.seconds())
        self.relays[relay] = None
        self._server.schedule_update()
        stream.attach(relay)

    def _closed(self, reason: Failure) -> None:
        if self._drain is not None:
            self._drain.closed()
        self._server.link_closed(self, reason)


@implementer(IProtocolFactory)
class LinkServer:
    """Accepts connections from other nodes."""

    def __init__(
        self,
        credentials: Credentials,
        *,
        upstreams: LocalUpstreams,
        members: Members,
        settings: LinkSettings,
        deadlines: Deadlines,
        accept: Mapping[Purpose, Callable[[NodeInstance], IProtocol | HandshakeFailure]] | None = None,
    ) -> None:
        """:param accept: for each purpose other than a link, a function that returns the connection's protocol or a
        refusal. Connections for unlisted purposes are refused.
        """
        self._credentials = credentials
        self._members = members
        self._settings = settings
        self._clock = deadlines.clock
        self._deadlines = deadlines
        self._accept = accept if accept is not None else {}
        #: Connections in the handshake by host, the oldest first.
        self._pending: dict[str, dict[HandshakeProtocol, None]] = {}
        self._links: dict[AcceptedLink, None] = {}
        self._update_timer: Deadline = deadlines.watch(self._update)
        self._update_scheduled = False
        self._quiet_until: dict[HandshakeFailure, float] = {}
        self._draining = False
        self._drops_gone = False
        self.counters = LinkCounters()
        self.upstreams = upstreams

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        """Return the protocol that authenticates a connecting node. If too many handshakes are pending, one of them is
        dropped first.
        """
        if sum(map(len, self._pending.values())) >= self._settings.section.max_handshakes:
            self._drop_handshake()
        host = host_of(addr) if addr is not None else ""

        core = self._credentials.make_server(self._clock.seconds() + self._settings.section.handshake_timeout)
        handshake = HandshakeProtocol(core, clock=self._clock, decide=self._decide)
        self._pending.setdefault(host, {})[handshake] = None

        def ended(result: NodeInstance | Failure | None) -> None:
            del self._pending[host][handshake]
            if not self._pending[host]:
                del self._pending[host]
            if isinstance(result, Failure) and isinstance(result.value, RemoteProtocolError):
                self._refused(addr, result.value)

        handshake.done.addBoth(ended)
        return handshake

    def _drop_handshake(self) -> None:
        """Drop the oldest pending handshake of the host that has the most, preferring hosts that are not known nodes.

        Clients that connect and stay silent therefore cannot lock other nodes out. They are tolerated up to the limit,
        because they might reconnect at once.
        """
        known = self._members.hosts()
        host = max(self._pending, key=lambda each: (each not in known, len(self._pending[each])))
        next(iter(self._pending[host])).done.cancel()
        self.counters.refused[HandshakeFailure.OVERLOADED] += 1

    def doStart(self) -> None:
        """Required by the interface."""

    def doStop(self) -> None:
        """The port is closed; existing connections stay."""

    @property
    def links(self) -> int:
        """The number of links, the multiplexed connections over which other nodes send requests to this node."""
        return len(self._links)

    @property
    def streams(self) -> int:
        """The number of streams on incoming links, including idle streams."""
        return sum(len(link.relays) for link in self._links)

    @property
    def in_flight(self) -> int:
        """The number of streams from other nodes that were in use at the last periodic count."""
        return sum(link.busy for link in self._links)

    @property
    def passed(self) -> tuple[int, int]:
        """The total bytes received from other nodes for this node's tunnels, and the total bytes sent back."""
        passed = [relay.passed for link in self._links for relay in link.relays]
        received = self.counters.bytes_received + sum(each[0] for each in passed)
        return received, self.counters.bytes_sent + sum(each[1] for each in passed)

    def drop_gone(self) -> None:
        """From now on, abort relayed TCP connections that the client has half-closed and that have become idle.

        Call this only at shutdown, because a client that is still waiting for a response looks the same.
        """
        self._drops_gone = True

    def when_quiet(self) -> Deferred[None]:
        """Return a Deferred that fires once no stream from another node is in use."""
        for link in self._links:
            link.update()
        return wait_until(lambda: not self.in_flight, self._clock)

    def leave(self, grace: float) -> Deferred[None]:
        """Accept nothing new, and close each link when its last stream has ended.

        :param grace: seconds after which remaining streams are cut.
        :return: fires when all links are closed.
        """
        self._draining = True
        for link in list(self._links):
            link.drain(grace)
        return wait_until(lambda: not self._links, self._clock)

    def abort(self) -> None:
        """Drop all connections."""
        self._draining = True
        self._update_timer.cancel()
        for handshake in [each for handshakes in self._pending.values() for each in handshakes]:
            handshake.done.cancel()
        for link in list(self._links):
            link.session.abort()

    # For links

    def schedule_update(self) -> None:
        """Call :meth:`AcceptedLink.update` every second while there are streams."""
        if not self._update_scheduled:
            self._update_scheduled = True
            self._update_timer.set(BUSY_CHECK_INTERVAL)

    def link_closed(self, link: AcceptedLink, reason: Failure) -> None:
        """Forget an incoming connection from another node, which has closed."""
        self._links.pop(link, None)
        _log.info(
            "link from node {node} closed: {reason}",
            node=link.peer.id,
            reason=describe_disconnect(reason, "the node closed it"),
        )

    def _update(self) -> None:
        self._update_scheduled = False
        for link in list(self._links):
            link.update()
            if self._drops_gone:
                for relay in list(link.relays):
                    relay.drop_gone()
            if link.relays:
                self.schedule_update()

    # Handshakes

    def _decide(self, peer: NodeInstance, purpose: Purpose) -> IProtocol | HandshakeFailure:
        if self._draining:
            return HandshakeFailure.DRAINING
        if peer.generation < (self._members.generation(peer.id) or 0):
            return HandshakeFailure.OLD_GENERATION
        if purpose is not Purpose.LINK:
            accept = self._accept.get(purpose)
            return accept(peer) if accept is not None else HandshakeFailure.PURPOSE
        own = [link for link in self._links if link.peer.id == peer.id]
        if any(peer.generation < link.peer.generation for link in own):
            return HandshakeFailure.OLD_GENERATION
        for link in own:
            if link.peer.generation < peer.generation:
                link.session.abort()
            else:
                link.session.probe()  # The node may have lost it.
        same = [link for link in own if link.peer == peer]
        if len(same) >= MAX_LINKS_PER_NODE:
            # Refusing the new link would cut off the node's requests until it notices which links it has lost. Of the
            # links with the fewest streams, this closes the oldest.
            min(same, key=lambda link: len(link.relays)).session.abort()
        if len(self._links) >= self._settings.section.max_links:
            return HandshakeFailure.OVERLOADED
        link = AcceptedLink(self, peer, self._deadlines, self._settings.tunnel)
        self._links[link] = None
        _log.info("link from node {node}", node=peer.id)
        return link.session

    def _refused(self, addr: IAddress | None, error: RemoteProtocolError) -> None:
        refusal = HandshakeFailure(error.code)
        self.counters.refused[refusal] += 1
        if refusal in (HandshakeFailure.MODE, HandshakeFailure.PROOF):
            log_refusal("gossip", host_of(addr) if addr is not None else "", "not a node of this cluster", error.reason)
        now = self._clock.seconds()
        if refusal in _LOGGED and now >= self._quiet_until.get(refusal, 0.0):
            self._quiet_until[refusal] = now + QUIET
            _log.warn(
                "handshake with {peer} failed: {reason}",
                peer=format_address(addr) if addr is not None else "another node",
                reason=error.reason,
            )
