"""The outgoing link to another node: one yamux session, shared by all endpoints that the node serves.

The link is dialled when the first stream is needed, and closed after it has been idle. If the other node sends GOAWAY,
or stream IDs run out, new streams use a new session. The old session stays open until its last stream has ended.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Protocol

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.config.cluster import Links
from pico.errors import TunnelBusy, TunnelError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.client import HTTPClientProtocol
from pico.node.cluster.handshake import LinkError, NodeDialer
from pico.tunnel.errors import StreamRefused, TunnelTimedOut, describe_disconnect
from pico.tunnel.session import MIN_STREAM_IDS, STALL, STALL_CHECK_INTERVAL, TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import RequestStream, offer_requests
from pico.wire.backoff import Backoff, ReconnectPolicy
from pico.wire.link_handshake import NodeInstance, Purpose
from pico.wire.link_streams import NoticeReader, NoticeType
from pico.wire.yamux.session import Role
from pico.wire.yamux.stream import YamuxLimits

_log = Logger(namespace="cluster")

#: The maximum number of endpoints that are asked to close an idle stream when a link is full. The next attempt
#: continues with other endpoints.
MAX_ASKED = 256

#: The longest backoff after a node could not be reached, in seconds. Requests need the link, so it is short.
MAX_BACKOFF = 2.0

#: A lost link is redialled at once, unless two consecutive connections lasted less than this many seconds.
STABLE = 1.0


@attrs.frozen
class LinkSettings:
    """The ``cluster.links`` section of the configuration, and the yamux session settings that are derived from it."""

    section: Links = Links()  # noqa: RUF009 - it cannot be changed
    tunnel: TunnelSettings = attrs.field()

    @tunnel.default
    def _tunnel_of_section(self) -> TunnelSettings:
        links = self.section
        # Room for streams that are being closed.
        streams = links.max_streams + links.max_streams // 5
        return TunnelSettings(
            keepalive_interval=links.keepalive_interval,
            keepalive_timeout=links.keepalive_timeout,
            limits=YamuxLimits(max_window=links.max_window, max_streams=streams, max_buffered=links.max_buffered),
        )


class LinkUser(Protocol):
    """The interface of an object that opens streams over a link, the multiplexed connection to another node. In
    practice it is the stream pool for one endpoint at that node.
    """

    def open_waiting(self) -> None:
        """Retry opening streams, after an earlier attempt raised ``TunnelBusy``."""

    def link_failed(self) -> None:
        """The node cannot be reached: send waiting requests elsewhere."""

    def offer_waiting(self) -> None:
        """The node does not respond for now: send waiting requests elsewhere if possible."""

    def link_replaced(self) -> None:
        """Stop reusing existing streams, because the link's session has been replaced."""

    def drop_oldest(self) -> bool:
        """Close the stream that has been idle the longest.

        :return: whether there was one.
        """


class _LinkSession(TwistedProtocol):
    """One yamux session to another node. It is also the Twisted protocol of the only stream that the other node opens,
    on which that node reports events such as a stalled or draining tunnel.
    """

    def __init__(self, link: Link) -> None:
        self._notices: TunnelStream | None = None
        self._reader = NoticeReader()
        self.session = TunnelSession(
            Role.CLIENT,
            clock=link.clock,
            turn=link.turn,
            settings=link.settings.tunnel,
            on_stream=self._accept_stream,
            on_going_away=lambda: link.session_drains(self),
            on_closed=lambda reason: link.session_lost(self, reason),
            on_room=link.go_on,
        )

    @property
    def idle(self) -> bool:
        """Whether this node has no stream open in this session to the other node."""
        return self.session.streams <= (self._notices is not None)

    def clients(self) -> list[HTTPClientProtocol]:
        """Return the HTTP client protocol of each stream in this session that carries HTTP requests."""
        clients = [_client_of(protocol) for protocol in self.session.protocols()]
        return [client for client in clients if client is not None]

    def awaits_response(self) -> bool:
        """Return whether any HTTP request in this session is still waiting for the other node's response."""
        return any(client.awaits_response for client in self.clients())

    def _accept_stream(self, stream: TunnelStream) -> None:
        if self._notices is not None:
            stream.abortConnection()
            return
        self._notices = stream
        self._reader = NoticeReader()
        stream.attach(self)

    def dataReceived(self, data: bytes) -> None:
        for notice in self._reader.receive_data(data):
            stream = self.session.find(notice.stream)
            if stream is None:
                continue
            client = _client_of(stream.protocol)
            if notice.type is NoticeType.UNPROCESSED:
                stream.abort_because(Failure(StreamRefused()))
            elif client is None:
                if notice.type is NoticeType.RETIRE and stream.on_retire is not None:
                    stream.on_retire()
            elif notice.type is NoticeType.STALLED:
                client.stalled()
            else:
                client.retire()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._notices = None


def _client_of(protocol: object) -> HTTPClientProtocol | None:
    """Return the HTTP client behind a stream's protocol, or ``None`` if the stream does not carry HTTP requests."""
    if isinstance(protocol, RequestStream):
        return protocol.client
    return protocol if isinstance(protocol, HTTPClientProtocol) else None


class Link:
    """The outgoing link to one instance of another node. A restarted node gets a new link.

    :ivar address: host and port for the next dial.
    :ivar stalled: whether the node is currently unresponsive. Other nodes are then preferred, and the node is redialled
        until it responds.
    :ivar users: endpoints that may open streams.
    """

    def __init__(
        self,
        peer: NodeInstance,
        host: str,
        port: int,
        *,
        dialer: NodeDialer,
        deadlines: Deadlines,
        rng: random.Random,
        settings: LinkSettings,
    ) -> None:
        """:param rng: the source of the backoff's jitter."""
        self._dialer = dialer
        self._rng = rng
        self._policy = ReconnectPolicy(Backoff(maximum=MAX_BACKOFF), stable=STABLE)
        self._attempt: Deferred[NodeInstance] | None = None
        #: When the last attempt began.
        self._dialled_at = 0.0
        self._backoff: IDelayedCall | None = None
        #: Whether the last attempt succeeded, so that users wait during a backoff instead of failing.
        self._reached = False
        #: Whether the last link that was lost had not been stable.
        self._lost_early = False
        self._stopped = False
        #: The session for new streams, and replaced sessions whose streams have not ended yet.
        self._current: _LinkSession | None = None
        self._old: dict[_LinkSession, None] = {}
        #: Users that are told when they can open a stream.
        self._waiting: dict[LinkUser, None] = {}
        #: Whether a stream was opened since the last check.
        self._used = False
        self._idle_check: Deadline = deadlines.watch(self._check_idle)
        self._stall_check: Deadline = deadlines.watch(self._check_stalled)
        self.address = (host, port)
        self.clock = deadlines.clock
        self.peer = peer
        self.settings = settings
        self.stalled = False
        self.turn = deadlines.turn
        self.users: dict[LinkUser, None] = {}

    @property
    def session(self) -> TunnelSession | None:
        """The session for new streams, while connected."""
        return self._current.session if self._current is not None else None

    @property
    def backing_off(self) -> bool:
        """Whether the node could not be reached, and is not dialled for now."""
        return self._backoff is not None and not self._reached

    @property
    def unused(self) -> bool:
        """Whether no endpoint uses this link to another node and no connection is open, so that the link can be
        discarded.
        """
        return not self.users and not self._sessions()

    @property
    def streams(self) -> int:
        """Streams to the other node, including idle ones."""
        return sum(each.session.streams for each in self._sessions())

    def join(self, user: LinkUser) -> None:
        """Register an endpoint's stream pool as a user of this link, the shared connection to another node."""
        self.users[user] = None

    def part(self, user: LinkUser) -> None:
        """Unregister a stream pool from this link to another node. The pool's open streams continue until they end."""
        self.users.pop(user, None)
        self._waiting.pop(user, None)

    def open_stream(self, user: LinkUser) -> TunnelStream:
        """Open a stream to the other node. The caller must attach a protocol to it.

        :raises TunnelBusy: none can be opened yet; ``user`` is told when to try again, or that the link failed.
        :raises TunnelError: the node could not be reached recently, or the link is full or stopped.
        """
        if self._current is not None and not self._current.session.open:
            self._lose_session(self._current, "it is closing")
        if self._current is None:
            if self._attempt is None and self._backoff is None and not self._stopped:
                self._dial()
            if self._attempt is None and not (self._backoff is not None and self._reached):
                raise TunnelError(f"node {self.peer.id} could not be reached recently")
            self._waiting[user] = None
            raise TunnelBusy(f"connecting to node {self.peer.id}")
        session = self._current.session
        self._used = True
        if session.streams >= self.settings.section.max_streams and not self._make_room():
            raise TunnelError(f"the link to node {self.peer.id} has too many streams")
        try:
            stream = session.open_stream()
        except TunnelBusy:
            self._waiting[user] = None
            raise
        if session.ids_left < MIN_STREAM_IDS:
            self._replace_session()
        return stream

    def probe(self) -> None:
        """Ping the node on every session. Sessions that get no response are lost, with their streams."""
        for each in self._sessions():
            each.session.probe()

    def stop(self) -> None:
        """Permanently close this link to another node, with all its connections and streams."""
        if self._stopped:
            return
        self._stopped = True
        self._idle_check.cancel()
        self._stall_check.cancel()
        if self._attempt is not None:
            self._attempt.cancel()
        if self._backoff is not None:
            self._backoff.cancel()
            self._backoff = None
        self._replace_session()
        for each in list(self._old):
            each.session.close()
        self._fail()

    # Events of the sessions

    def session_drains(self, ended: _LinkSession) -> None:
        """Handle a GOAWAY from the other node on the session ``ended``: stop using it for new streams, and back off."""
        _log.info("node {node} accepts no new streams", node=self.peer.id)
        if ended is self._current:
            self._reached = False
            self._back_off(self._policy.after_refusal(None, 0.0, self._rng.random()))
            self._replace_session()
            self._fail()

    def session_lost(self, ended: _LinkSession, reason: Failure) -> None:
        """Handle the loss of a session's connection. Its streams are notified next, and may retry over a new
        session.
        """
        if ended is self._current:
            self.stalled = reason.check(TunnelTimedOut) is not None
            self._lose_session(ended, describe_disconnect(reason, "the node closed it"))
            self._dial_stalled()
        self._old.pop(ended, None)
        self.go_on()

    def go_on(self) -> None:
        """Tell the stream pools that are waiting for a stream to the other node to try opening one again."""
        for user in self._take_waiting():
            user.open_waiting()

    def _lose_session(self, lost: _LinkSession, reason: str) -> None:
        _log.info("link to node {node} lost: {reason}", node=self.peer.id, reason=reason)
        connected_for = self.clock.seconds() - lost.session.opened_at
        delay = self._policy.after_loss(connected_for, self._rng.random())
        lost_early = self._lost_early
        self._lost_early = connected_for < STABLE
        if lost_early and self._lost_early:
            self._back_off(delay)
        self._replace_session()

    # Connecting

    def _dial_stalled(self) -> None:
        """Redial a stalled node to detect its recovery. Requests would not trigger a dial while other nodes can serve
        them.
        """
        if self.stalled and self._attempt is None and self._backoff is None:
            self._dial()

    def _dial(self) -> None:
        dialled = _LinkSession(self)
        self._dialled_at = self.clock.seconds()
        self._stall_check.set(STALL)

        def succeeded(_: NodeInstance) -> None:
            self._attempt = None
            self._reached = True
            self.stalled = False
            if self._responds():
                # The node accepts only a few links, so a new one for each stall would displace long-lived streams.
                self._old[dialled] = None
                dialled.session.close()
            else:
                _log.info("link to node {node}", node=self.peer.id)
                self._replace_session(dialled)
            self._used = True
            self._idle_check.set(self.settings.section.idle_timeout)
            self._stall_check.set(STALL_CHECK_INTERVAL)
            self.go_on()

        def failed(reason: Failure) -> None:
            self._attempt = None
            self._reached = False
            if reason.check(CancelledError):
                return
            if not reason.check(LinkError):
                _log.failure("dialling node {node} failed", reason, node=self.peer.id)
            delay = self._policy.after_refusal(None, 0.0, self._rng.random())
            _log.warn(
                "no link to node {node}, next attempt in {delay:.1f}s: {reason}",
                node=self.peer.id,
                delay=delay,
                reason=reason.getErrorMessage(),
            )
            self._back_off(delay)
            if self._current is None:
                self._fail()

        host, port = self.address
        self._attempt = attempt = self._dialer.dial(host, port, Purpose.LINK, lambda _: dialled.session, self.peer)
        attempt.addCallbacks(succeeded, failed)

    def _back_off(self, delay: float) -> None:
        def over() -> None:
            self._backoff = None
            if self._waiting:
                self._dial()
            else:
                self._dial_stalled()

        if self._backoff is not None:
            self._backoff.cancel()
        self._backoff = self.clock.callLater(delay, over)

    def _fail(self) -> None:
        for user in self._take_waiting():
            user.link_failed()

    def _take_waiting(self) -> Iterator[LinkUser]:
        # Telling one user may remove another, or make it wait again.
        for user in list(self._waiting):
            if user in self._waiting:
                del self._waiting[user]
                yield user

    # Sessions

    def _sessions(self) -> list[_LinkSession]:
        return [*self._old, *([self._current] if self._current is not None else [])]

    def _responds(self) -> bool:
        """Return whether there is a session for new streams, and it is not stalled."""
        current = self._current
        return current is not None and current.session.open and not current.session.is_stalled(current.awaits_response)

    def _replace_session(self, new: _LinkSession | None = None) -> None:
        """Open no more streams over the current session, and leave its streams to end."""
        replaced = self._current
        self._current = new
        if replaced is not None:
            self._old[replaced] = None
            for user in list(self.users):
                if user in self.users:  # Telling one user may remove another.
                    user.link_replaced()

    def _make_room(self) -> bool:
        """Close one idle stream to free capacity, asking the users in turn. Return whether a stream was closed."""
        for _ in range(min(len(self.users), MAX_ASKED)):
            user = next(iter(self.users))
            if user.drop_oldest():
                return True
            del self.users[user]
            self.users[user] = None
        return False

    def _check_stalled(self) -> None:
        """Check whether the node is unresponsive, and if so, let its requests fail over to other nodes."""
        if self._current is not None:
            self.stalled = False
        elif self._attempt is not None and self.clock.seconds() - self._dialled_at >= STALL:
            self.stalled = True
        for each in self._sessions():
            if each.session.is_stalled(each.awaits_response):
                self.stalled = self.stalled or each is self._current
                offer_requests(each.clients())
        if self.stalled:
            for user in list(self._waiting):
                user.offer_waiting()
            self._dial_stalled()
        if self._sessions() or self._attempt is not None:
            self._stall_check.set(STALL_CHECK_INTERVAL)

    def _check_idle(self) -> None:
        if self._current is not None and self._current.idle and not self._used:
            self._replace_session()
        self._used = False
        for each in list(self._old):
            if each.idle:
                each.session.close()
        if self._sessions():
            self._idle_check.set(self.settings.section.idle_timeout)
