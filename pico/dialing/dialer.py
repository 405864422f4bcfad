"""Makes single attempts to connect a tunnel, to one node or to the first of several that accepts it."""

from __future__ import annotations

import copy
import os
import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import Protocol as TypingProtocol
from typing import cast, runtime_checkable
from urllib.parse import quote

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTCP, IReactorTime, IStreamClientEndpoint
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.names import NO_REQUESTS, REPLICA_HEADER, STANDBY, STANDBY_SUFFIX, STICKY, UDP
from pico.base.renamed import accept_former_attributes, accept_proxy_port
from pico.config.addresses import NodeURL, parse_node_url
from pico.config.connect import Connect
from pico.dialing.core import SLOW_NODE_TIMEOUT, NoticeFilter
from pico.dialing.joined_agent import JoinedAgent, JoinLog
from pico.dialing.machine import machine_lines
from pico.dialing.node_client import DialSettings, NodeClient, make_dial_settings, process_agent_id
from pico.dialing.token import FleetToken, RenewingToken, make_token
from pico.errors import TunnelError
from pico.net.attempts import AddressOrder, DialAttempt
from pico.net.connecting import Race
from pico.net.deadlines import Deadlines
from pico.net.turn import Turn
from pico.net.websocket import WebSocketTransport
from pico.tunnel.handshake import TUNNEL_PATH, Accepted, DialError, ProxyAddress, keepalive_lines, shown
from pico.tunnel.registration import Registration, settings_for_sharing
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.check_in import (
    CHECK_IN,
    EXPIRES_HEADER,
    PRIVATE,
    RESTRICTED_SUFFIX,
    REVISION,
    SINCE_HEADER,
    ManagedService,
)
from pico.wire.fleet import RENEW_NOW, SHARED, WAIT
from pico.wire.websocket.connection import ByteStream
from pico.wire.yamux.session import Role

_log = Logger(namespace="client")


#: The URL paths for opening a tunnel. Pico nodes accept both; Piko servers and their load balancers only the first.
PATHS = (TUNNEL_PATH, "/pico/v1/upstream/")

#: Seconds without a response from a node after which the next node is tried in parallel.
ATTEMPT_DELAY = 1.5

_NOT_PERMITTED = "401: endpoint not permitted"

_NO_STANDBY = "this node is too old for standby agents, or is a Piko server; update it"
_NO_CONTROL = "this node is too old to manage agents; update it"

_REVISION = re.compile(REVISION + "([0-9]{1,16})")


@accept_former_attributes
@accept_proxy_port(ProxyAddress)
@attrs.frozen(eq=False)
class Tunnel:
    """A connected tunnel.

    :ivar node: the node's ID; empty for a Piko server.
    :ivar capabilities: the protocol extensions that the agent and the node have agreed on.
    :ivar url: the node's URL, without its query.
    :ivar proxy: the address at which clients reach the endpoint.
    :ivar notify: sends a text message to the node. Piko servers do not understand such messages.
    """

    session: TunnelSession
    node: str
    capabilities: frozenset[str]
    url: str = ""
    proxy: ProxyAddress = attrs.field(factory=ProxyAddress)
    notify: Callable[[bytes], object] = lambda text: None


class TunnelUser(TypingProtocol):
    """The callbacks through which a connected tunnel reports new streams, the node's GOAWAY and its own end."""

    def stream_opened(self, stream: TunnelStream) -> None:
        """Handle a stream that the node has opened, by attaching a protocol to the stream or aborting it."""

    def node_leaves(self) -> None:
        """Handle the node's GOAWAY: the node opens no more streams, and the agent should connect to another node."""

    def tunnel_closed(self, reason: Failure) -> None:
        """Handle the end of the tunnel. This is called before the tunnel's streams are notified."""


@runtime_checkable
class ProtectionObserver(TypingProtocol):
    """A :class:`TunnelUser` that is also told when its endpoint turns out to be protected, meaning that only agents
    with access rules may serve it.
    """

    def endpoint_protected(self) -> None:
        """Handle the node's message that this agent gets no requests, because it lacks the access rules that the
        endpoint's other agents have.
        """


@attrs.frozen
class LocalNode:
    """A node that runs in the same program as the agent.

    :ivar endpoint: a Twisted client endpoint that connects to the node's upstream port.
    :ivar on_notice: called with the endpoint's name and each notice from the node. Notices from remote nodes are
        logged.
    """

    endpoint: IStreamClientEndpoint
    on_notice: Callable[[str, str], None]


def log_name(endpoint: str) -> str:
    """Return how the log names the tunnels of an endpoint. A control tunnel has no endpoint."""
    return endpoint or "(control)"


def _log_notice(endpoint: str, notice: str) -> None:
    log = _log.warn if notice.startswith(NO_REQUESTS) else _log.info
    log("{endpoint}: the node says: {notice}", endpoint=log_name(endpoint), notice=notice)


class TunnelDialer(TypingProtocol):
    """Connects tunnels: a :class:`Dialer` or a :class:`RoundRobinDialer`."""

    @property
    def clock(self) -> IReactorTime: ...

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]: ...

    def tokens(self) -> Collection[RenewingToken]:
        """Return the authentication tokens of this dialer that are read again before they expire."""


class RoundRobinDialer:
    """Uses several dialers in turn, for agents that know the URLs of several nodes.

    If a node refuses a tunnel or does not respond within :data:`ATTEMPT_DELAY`, the next node is tried.
    """

    def __init__(
        self,
        dialers: Sequence[TunnelDialer],
        first: int = 0,
        *,
        clock: IReactorTime | None = None,
        on_error: Callable[[DialError], None] | None = None,
    ) -> None:
        """:param first: index of the dialer to begin with.
        :param clock: the clock for timeouts; by default, the clock of the first dialer.
        :param on_error: gets the error of each dialer at once, while others may still succeed.
        """
        self._dialers = dialers
        self._on_error = on_error
        self.clock: IReactorTime = clock or dialers[0].clock
        self._next = first % len(dialers)

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        """Connect a tunnel, beginning with the next dialer.

        :return: fails with the last :class:`DialError` once all dialers have failed.
        """
        errors: list[Failure] = []
        count = len(self._dialers)
        untried = set(range(count))

        def dial(_: TunnelDialer) -> Deferred[Tunnel]:
            # Tunnels that are connected at the same time share the turns, so that they reach different nodes.
            number = min(untried, key=lambda number: (number - self._next) % count)
            untried.remove(number)
            self._next = (number + 1) % count
            return self._dialers[number].dial(endpoint, user).addErrback(failed)

        def failed(error: Failure) -> Failure:
            errors.append(error)
            if self._on_error is not None and isinstance(error.value, DialError):
                self._on_error(error.value)
            return error

        def connected(tunnel: Tunnel) -> Tunnel:
            for error in errors:
                if error.check(DialError):
                    _log.info("{endpoint}: {reason}", endpoint=log_name(endpoint), reason=error.getErrorMessage())
            return tunnel

        won = Race(dial, self._dialers, self.clock, delay=ATTEMPT_DELAY, slow_timeout=SLOW_NODE_TIMEOUT).won
        return won.addCallback(connected)

    def tokens(self) -> Collection[RenewingToken]:
        return {token for dialer in self._dialers for token in dialer.tokens()}


class _RegisteringClient(NodeClient):
    """Sends each request in a new stream of a shared connection.

    :ivar stream: the stream of the latest request.
    """

    def __init__(self, client: NodeClient, connection: Tunnel) -> None:
        # No proxy stands between the ends of a stream, so the path has no prefix.
        url = attrs.evolve(parse_node_url(connection.url), path="", query="")
        settings = attrs.evolve(client.settings, url=url)
        super().__init__(settings, reactor=client._reactor, clock=client._clock, random_bytes=client._random_bytes)
        self.connection = connection
        self.stream: TunnelStream | None = None

    def _follow(self, token: FleetToken) -> None:
        """Do nothing, because the shared connection follows the fleet's address."""

    async def connect(self, factory: IProtocolFactory, attempt: DialAttempt) -> IProtocol:
        try:
            self.stream = self.connection.session.open_stream()
        except TunnelError as error:
            raise DialError(f"{self.connection.url}: {error}") from None
        protocol = cast(IProtocol, factory.buildProtocol(self.stream.getPeer()))
        self.stream.attach(protocol)
        return protocol


class Dialer:
    """Connects tunnels to one node, for any number of endpoints."""

    def __init__(
        self,
        settings: DialSettings,
        *,
        reactor: IReactorTCP,
        clock: IReactorTime,
        turn: Turn | None = None,
        notices: NoticeFilter | None = None,
        random_bytes: Callable[[int], bytes] = os.urandom,
        node: LocalNode | None = None,
    ) -> None:
        """:param clock: usually the reactor.
        :param turn: batches writes at the end of a reactor iteration. Share it among all dialers to save system calls.
        :param notices: the filter for repeated notices, which should also be shared among all dialers.
        :param node: a node in this process to connect to instead of the node at the URL.
        """
        self._settings = settings
        self._fleet = settings.token if isinstance(settings.token, FleetToken) else None
        self._report: Callable[[str, str], object] = node.on_notice if node is not None else _log_notice
        self._client = NodeClient(
            settings,
            reactor=reactor,
            clock=clock,
            random_bytes=random_bytes,
            endpoint=node.endpoint if node is not None else None,
        )
        self.clock = clock
        self._turn = turn or Turn(clock)
        self._notices = notices or NoticeFilter()
        #: The tunnel paths to try, beginning with the path that the node recognized last.
        self._paths = PATHS
        self._offered = settings.offered
        self._suffix = ""
        self._lines = [*machine_lines(), *keepalive_lines(settings.tunnel.keepalive_interval)] if node is None else ()

    def for_replica(self, service: str, *, sticky: bool, standby: bool) -> Dialer:
        """Return a copy of this dialer for a sticky or standby listener.

        :param service: the address of the service, which tells several listeners of one agent and endpoint apart.
        """
        dialer = copy.copy(self)
        if standby:
            dialer._offered |= {STANDBY}
            dialer._suffix = STANDBY_SUFFIX
        if sticky:
            replica = sha256(f"{process_agent_id(os.getpid())} {service}".encode(errors="replace")).hexdigest()[:16]
            dialer._offered |= {STICKY}
            dialer._lines = [*self._lines, REPLICA_HEADER + b": " + replica.encode()]
        return dialer

    def for_service(self, service: ManagedService) -> Dialer:
        """Return a copy of this dialer for a managed service, which may be private and may expire."""
        dialer = copy.copy(self)
        headers = {SINCE_HEADER: service.since, EXPIRES_HEADER: service.expires}
        dialer._lines = [*self._lines, *(b"%b: %d" % each for each in headers.items() if each[1])]
        if not service.public:
            dialer._offered |= {PRIVATE}
        if service.expires or not service.public:
            dialer._suffix = RESTRICTED_SUFFIX
        return dialer

    def for_sharing(self) -> Dialer:
        """Return a copy of this dialer that offers to share a connection among all endpoints."""
        dialer = copy.copy(self)
        dialer._offered |= {SHARED}
        return dialer

    def over(self, connection: Tunnel) -> Dialer:
        """Return a copy of this dialer for one tunnel inside a shared connection."""
        dialer = copy.copy(self)
        dialer._client = _RegisteringClient(self._client, connection)
        return dialer

    @property
    def url(self) -> NodeURL:
        """The node's URL."""
        return self._client.settings.url

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        """Connect a tunnel.

        :return: a Deferred that fires with the tunnel or fails with :class:`DialError`. Cancelling it drops the
            connection.
        """
        return Deferred.fromCoroutine(self._dial(endpoint, user))

    def tokens(self) -> Collection[RenewingToken]:
        token = self._settings.token
        return () if isinstance(token, str) else (token,)

    async def _dial(self, endpoint: str, user: TunnelUser) -> Tunnel:
        fleet = self._fleet
        if fleet is not None and fleet.waiting is not None and endpoint in fleet.refused:
            raise DialError(_NOT_PERMITTED, 401)
        first, other = self._paths
        try:
            return await self._try(first, endpoint, user)
        except DialError as error:
            if error.status != 404:
                raise
            not_found = error
        try:
            tunnel = await self._try(other, endpoint, user)
        except DialError as error:
            too_old = ""
            if STANDBY in self._offered:
                too_old = _NO_STANDBY
            elif self._suffix or not endpoint:
                too_old = _NO_CONTROL
            if error.status == 404 and too_old:
                raise DialError(f"{not_found}; if the URL is right, {too_old}", 404) from None
            if error.status == 404:
                raise not_found from None
            self._paths = (other, first)
            raise
        self._paths = (other, first)
        return tunnel

    async def _try(self, path: str, endpoint: str, user: TunnelUser) -> Tunnel:
        def start(accepted: Accepted, stream: ByteStream) -> tuple[Tunnel, WebSocketTransport]:
            return self._start_session(accepted, stream, endpoint, user)

        offered = self._offered
        fleet = self._fleet
        target = path + quote(endpoint, safe="") + self._suffix
        if fleet is not None:
            offered |= {WAIT} if fleet.can_wait and endpoint else set()
            offered |= {CHECK_IN} if fleet.follower is not None else set()
        tunnel = await self._client.request(target, offered, start, lines=self._lines)
        if WAIT in tunnel.capabilities and fleet is not None:
            fleet.wait(endpoint, tunnel.session)
            raise DialError(_NOT_PERMITTED, 401)
        if SHARED in offered - tunnel.capabilities and not endpoint:
            tunnel.session.close()
            raise DialError(f"{tunnel.url} does not share connections", 501)
        if STANDBY in offered - tunnel.capabilities:
            tunnel.session.close()
            raise DialError(_NO_STANDBY, 501)
        if PRIVATE in offered - tunnel.capabilities:
            tunnel.session.close()
            raise DialError("this node would not keep the service private; update it", 501)
        if STICKY in offered - tunnel.capabilities and self._notices.is_new(endpoint, STICKY):
            _log.warn("{endpoint}: this node ignores sticky, because it is too old or a Piko server", endpoint=endpoint)
        if self._settings.protocol == UDP and UDP not in tunnel.capabilities:
            tunnel.session.close()
            raise DialError("this node is too old for UDP endpoints, or is a Piko server; update it", 501)
        return tunnel

    def _start_session(
        self, accepted: Accepted, stream: ByteStream, endpoint: str, user: TunnelUser
    ) -> tuple[Tunnel, WebSocketTransport]:
        def waiting_ended(reason: Failure) -> None:
            if self._fleet is not None:
                self._fleet.waiting_ended(session)

        def stop_waiting() -> None:
            self.clock.callLater(0, session.close)

        waits = WAIT in accepted.capabilities
        url = self.url.text
        settings = self._settings.tunnel
        if SHARED in accepted.capabilities and not endpoint:
            settings = settings_for_sharing(settings, Role.CLIENT)
        make_session: Callable[..., TunnelSession] = partial(TunnelSession, Role.CLIENT, settings=settings)
        if isinstance(self._client, _RegisteringClient):
            url = self._client.connection.url
            request = cast(TunnelStream, self._client.stream)
            make_session = partial(Registration, Role.CLIENT, request, max_streams=settings.limits.max_streams)
        session = make_session(
            clock=self.clock,
            turn=self._turn,
            on_stream=None if waits or PRIVATE in self._offered - accepted.capabilities else user.stream_opened,
            on_going_away=stop_waiting if waits else user.node_leaves,
            on_closed=waiting_ended if waits else user.tunnel_closed,
        )
        session.capabilities = accepted.capabilities
        carrier = WebSocketTransport(session, stream)
        tunnel = Tunnel(
            session,
            accepted.node,
            accepted.capabilities,
            url,
            accepted.proxy,
            carrier.notify,
        )

        def report_notice(text: bytes) -> None:
            notice = text.decode("utf-8", "replace")
            fleet = self._fleet
            if notice.startswith(NO_REQUESTS) and isinstance(user, ProtectionObserver):
                user.endpoint_protected()
            elif notice == RENEW_NOW and fleet is not None:
                fleet.renew_now()
            elif revision := _REVISION.fullmatch(notice):
                if fleet is not None and fleet.follower is not None:
                    fleet.follower.revision_announced(int(revision[1]))
            elif self._notices.is_new(endpoint, notice):
                self._report(endpoint, shown(notice))

        carrier.on_notice = report_notice
        return tunnel, carrier


def make_agent_token(
    connect: Connect,
    file: str,
    environment: Mapping[str, str],
    *,
    reactor: IReactorTCP,
    clock: IReactorTime,
    time_of_day: Callable[[], float] = time.time,
) -> str | RenewingToken:
    """Make the token of an agent, which comes from its fleet if it has an identity.

    :param file: see :func:`pico.dialing.token.make_token`.
    :param environment: see :func:`make_dial_settings`.
    :raises ConfigError: the identity or the command for tokens cannot be used.
    """
    if not connect.identity:
        return make_token(connect, file, clock=clock, time_of_day=time_of_day)

    order = AddressOrder()

    async def send(node: Connect, path: str, body: bytes) -> bytes:
        [settings] = make_dial_settings(node, "", environment)
        return await NodeClient(attrs.evolve(settings, order=order), reactor=reactor, clock=clock).post(path, body)

    reports = JoinLog(lambda text: _log.info("{text}", text=text), lambda text: _log.warn("{text}", text=text))
    joined = JoinedAgent(connect, send, clock.seconds, reports)
    joined.check_invitation()
    return FleetToken(joined, clock, environment)


def make_dialers(
    connect: Connect,
    token: str | RenewingToken,
    environment: Mapping[str, str],
    *,
    protocol: str,
    machine: str,
    reactor: IReactorTCP,
    deadlines: Deadlines,
    access: bool = False,
    unprotected: bool = False,
    node: LocalNode | None = None,
) -> list[Dialer]:
    """Make a dialer for each node.

    :param environment: see :func:`make_dial_settings`.
    :param protocol: see :class:`DialSettings`, like ``machine``, ``access`` and ``unprotected``.
    :param node: see :class:`Dialer`.
    :raises ConfigError: a setting cannot be used.
    """
    notices = NoticeFilter()
    tunnel = TunnelSettings(
        connect.keepalive_interval, connect.keepalive_timeout, pacing=connect.pacing, bbr=connect.bbr
    )
    return [
        Dialer(
            attrs.evolve(
                settings,
                protocol=protocol,
                machine=machine,
                tunnel=tunnel,
                access=access,
                unprotected=unprotected,
                service_state=node is None,
            ),
            reactor=reactor,
            clock=deadlines.clock,
            turn=deadlines.turn,
            notices=notices,
            node=node,
        )
        for settings in make_dial_settings(connect, token, environment)
    ]
