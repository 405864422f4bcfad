"""Makes single attempts to connect to a node, either for a tunnel or for a client connection to a service."""

from __future__ import annotations

import copy
import os
import time
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from functools import cache
from hashlib import sha256
from typing import Any, TypeVar, cast, runtime_checkable
from typing import Protocol as TypingProtocol
from urllib.parse import quote

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.endpoints import wrapClientTLS
from twisted.internet.error import ConnectingCancelledError, ConnectionDone, ConnectionLost
from twisted.internet.error import ConnectionRefusedError as ConnectRefused
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IOpenSSLClientConnectionCreator,
    IProtocol,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico import __version__
from pico.agent.connect.core import SLOW_NODE_TIMEOUT, NoticeFilter
from pico.agent.connect.machine import machine_lines
from pico.agent.connect.member import Member, Reports, explain_refusal
from pico.agent.connect.post import NodeRequest, Post
from pico.agent.connect.token import FleetToken, RenewingToken, make_token
from pico.base.names import ACCESS, NO_REQUESTS, REPLICA_HEADER, STANDBY, STANDBY_SUFFIX, STICKY, UDP, UNPROTECTED
from pico.base.renamed import accept_former_attributes, accept_former_order, accept_proxy_port
from pico.config.addresses import UPSTREAM_PORT, NodeURL, parse_node_url
from pico.config.agent import Connect, NodeConnection
from pico.config.sections import ClientTLS
from pico.errors import ConfigError, PicoError, describe_error
from pico.net.congestion import prefer_bbr
from pico.net.deadlines import Deadlines
from pico.net.find_proxy import Proxy, find_proxy
from pico.net.first_message import FirstReply
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.ports import Race, make_client_endpoint
from pico.net.proxy import ProxyEndpoint
from pico.net.tls_advice import with_advice
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, Trust, make_trust, system_trust
from pico.net.transport import socket_of
from pico.net.turn import Turn
from pico.net.waiters import SingleProtocolFactory
from pico.net.websocket import WebSocketTransport
from pico.tunnel.handshake import (
    NOT_IN_HEADER,
    OFFERED,
    TUNNEL_PATH,
    Accepted,
    DialError,
    ProxyAddress,
    Refused,
    Upgrade,
    head_lines,
    is_valid_header_value,
    shown,
)
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.fleet import RENEW, RENEW_NOW
from pico.wire.http1.headers import HeaderCache
from pico.wire.websocket.connection import ByteStream, Side, no_masks
from pico.wire.websocket.handshake import KEY_SIZE, make_key
from pico.wire.yamux.session import Role

_log = Logger(namespace="client")

_T = TypeVar("_T")

#: The URL paths for opening a tunnel. Pico nodes accept both; Piko servers and their load balancers only the first.
PATHS = (TUNNEL_PATH, "/pico/v1/upstream/")

#: Seconds without a response from a node after which the next node is tried in parallel.
ATTEMPT_DELAY = 1.5

_NO_STANDBY = "this node is too old for standby agents, or is a Piko server; update it"

#: The default keep-alive settings. An agent must notice a dead tunnel quickly, because only the agent can reconnect.
_TUNNEL = TunnelSettings(keepalive_interval=5.0, keepalive_timeout=5.0, pacing=True, bbr=True)


def _header_value(instance: object, attribute: attrs.Attribute[Any], value: str | RenewingToken) -> None:
    if isinstance(value, str) and not is_valid_header_value(value):
        raise ConfigError(f"the {attribute.name} {NOT_IN_HEADER}")


@accept_former_order
@attrs.frozen
class DialSettings:
    """How to connect to a node.

    :ivar timeout: seconds for connecting and the upgrade together.
    :ivar token: sent as ``Authorization: Bearer``. A :class:`~pico.agent.connect.token.RenewingToken` can change.
    :ivar protocol: the protocol of the services: one of :data:`pico.base.names.PROTOCOLS`, or empty for HTTP. If the
        node accepts the protocol as a capability, each stream begins with a preamble.
    :ivar version: the version of this program, which is shown to the node's operators.
    :ivar machine: the name under which other agents of the endpoint see this machine; empty to use its address.
    :ivar proxy: the outbound proxy to connect through; see :func:`pico.net.find_proxy.parse_proxy`.
    :ivar trust: the TLS settings for an ``https`` URL; ``None`` trusts the system's certificate authorities.
    :ivar tls: an alternative to ``trust``: the result of :func:`twisted.internet.ssl.optionsForClientTLS`.
    :ivar access: whether the endpoints have access rules, or need their clients' addresses for another reason.
    :ivar unprotected: whether the endpoints allow every client although ``access`` is set.
    """

    url: NodeURL
    timeout: float = 30.0
    token: str | RenewingToken = attrs.field(default="", repr=False, validator=_header_value)
    tenant_id: str = attrs.field(default="", validator=_header_value)
    protocol: str = ""
    version: str = attrs.field(default="", validator=_header_value)
    machine: str = attrs.field(default="", validator=_header_value)
    tunnel: TunnelSettings = _TUNNEL
    trust: Trust | None = None
    proxy: Proxy | None = None
    tls: IOpenSSLClientConnectionCreator | None = None
    access: bool = False
    unprotected: bool = False

    @property
    def offered(self) -> frozenset[str]:
        """The capabilities that are offered to the node."""
        access = {ACCESS, UNPROTECTED} if self.unprotected else {ACCESS}
        renew = RENEW if isinstance(self.token, FleetToken) else ""
        return OFFERED | ({self.protocol, renew} - {""}) | (access if self.access else frozenset())


@cache
def _agent_id(process: int) -> str:
    """Return the random ID by which nodes recognize the tunnels of one process. A forked process gets a new ID."""
    return os.urandom(8).hex()


def make_dial_settings(
    connect: NodeConnection, token: str | RenewingToken, environment: Mapping[str, str], *, port: int = UPSTREAM_PORT
) -> list[DialSettings]:
    """Create the dial settings for each URL in ``connect.url``.

    :param environment: the environment variables, which may name a proxy; see :func:`pico.net.find_proxy.find_proxy`.
    :param port: the default port for URLs that have no port.
    :raises ConfigError: a setting cannot be used.
    """
    if not connect.url:
        raise ConfigError("connect.url is empty: set it to the URL of a node")
    urls = [parse_node_url(url, port) for url in connect.url]
    # To load all authorities takes long.
    needs_trust = connect.tls != ClientTLS() or any(url.secure for url in urls)
    trust = make_trust(connect.tls, "connect.tls") if needs_trust else None
    for url in urls:
        if token and not url.is_private:
            _log.warn("the token is not encrypted on its way to {url}; use https://", url=url.text)
    return [
        DialSettings(
            url=url,
            timeout=connect.timeout,
            token=token,
            tenant_id=connect.tenant_id,
            version=__version__,
            proxy=find_proxy(url, connect.proxy_url, environment),
            trust=trust,
        )
        for url in urls
    ]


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


def _log_notice(endpoint: str, notice: str) -> None:
    log = _log.warn if notice.startswith(NO_REQUESTS) else _log.info
    log("{endpoint}: the node says: {notice}", endpoint=endpoint, notice=notice)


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

    def __init__(self, dialers: Sequence[TunnelDialer], first: int = 0, *, clock: IReactorTime | None = None) -> None:
        """:param first: index of the dialer to begin with.
        :param clock: the clock for timeouts; by default, the clock of the first dialer.
        """
        self._dialers = dialers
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
            return error

        def connected(tunnel: Tunnel) -> Tunnel:
            for error in errors:
                if error.check(DialError):
                    _log.info("{endpoint}: {reason}", endpoint=endpoint, reason=error.getErrorMessage())
            return tunnel

        won = Race(dial, self._dialers, self.clock, delay=ATTEMPT_DELAY, slow_timeout=SLOW_NODE_TIMEOUT).won
        return won.addCallback(connected)

    def tokens(self) -> Collection[RenewingToken]:
        return {token for dialer in self._dialers for token in dialer.tokens()}


class NodeClient:
    """Opens WebSocket connections to one node."""

    def __init__(
        self,
        settings: DialSettings,
        *,
        reactor: IReactorTCP,
        clock: IReactorTime,
        random_bytes: Callable[[int], bytes] = os.urandom,
        endpoint: IStreamClientEndpoint | None = None,
    ) -> None:
        """:param clock: usually the reactor.
        :param endpoint: a Twisted client endpoint to use instead of connecting to the node's URL.
        """
        self.settings = settings
        self._reactor = reactor
        self._clock = clock
        self._random_bytes = random_bytes
        self._cache = HeaderCache(size=64)
        self._endpoint = endpoint if endpoint is not None else self._make_endpoint()

    def _make_endpoint(self) -> IStreamClientEndpoint:
        settings, url, reactor, clock = self.settings, self.settings.url, self._reactor, self._clock
        endpoint: IStreamClientEndpoint
        if settings.proxy is None:
            endpoint = make_client_endpoint(reactor, url.host, url.port, settings.timeout, self._random_bytes)
        else:
            endpoint = ProxyEndpoint(settings.proxy, url.host, url.port, reactor, clock, settings.timeout)
        if url.secure and settings.tls is not None:
            endpoint = wrapClientTLS(settings.tls, endpoint)
        elif url.secure:
            endpoint = TLSEndpoint(endpoint, url.host, clock, settings.timeout, settings.trust or system_trust())
        return endpoint

    def _follow(self, token: FleetToken) -> None:
        """Use the address and the CAs that a fleet has now."""
        settings, connect = self.settings, token.member.connect
        url = parse_node_url(connect.url[0]) if connect.follows_fleet else settings.url
        if url != settings.url or (settings.trust is not None and settings.trust.tls != connect.tls):
            proxy = find_proxy(url, connect.proxy_url, token.environment)
            self.settings = attrs.evolve(settings, url=url, proxy=proxy, trust=make_trust(connect.tls, "connect.tls"))
            self._endpoint = self._make_endpoint()

    async def post(self, path: str, body: bytes) -> bytes:
        """Send a JSON request without a token, and return the body of the response.

        :raises DialError: see :class:`~pico.agent.connect.post.Post`.
        """
        answer, transport = await self._exchange(Post(self.settings.url, path, body))
        transport.loseConnection()
        return answer.body

    async def request(
        self,
        path: str,
        offered: frozenset[str],
        start: Callable[[Accepted, ByteStream], tuple[_T, WebSocketTransport]],
        *,
        with_detail: bool = False,
        lines: Sequence[bytes] = (),
    ) -> _T:
        """Open a WebSocket. If the node rejects the token and a newer token is available, try once more.

        :param offered: the capabilities to offer to the node.
        :param start: called after the upgrade; returns this method's result and the protocol that takes over the
            connection.
        :param with_detail: see :class:`~pico.tunnel.handshake.Upgrade`.
        :param lines: further header lines.
        :raises DialError: the node refuses, or does not respond.
        """

        def attempt(token: str) -> Coroutine[Deferred[Any], Any, _T]:
            settings = self.settings
            all_lines = head_lines(
                settings.url,
                offered,
                token=token,
                tenant=settings.tenant_id,
                version=settings.version,
                machine=settings.machine,
                agent=_agent_id(os.getpid()),
            )
            all_lines += lines
            key = make_key(self._random_bytes(KEY_SIZE))
            target = settings.url.target(path)
            return self._try(Upgrade(target, all_lines, key, self._cache, offered, with_detail=with_detail), start)

        token = await self._token()
        try:
            return await attempt(token)
        except DialError as error:
            if error.status != 401:
                raise
            try:
                newer = await self._token(token)
            except DialError as failure:
                raise explain_refusal(error, failure) from None
            if newer == token:
                raise
        return await attempt(newer)

    async def _token(self, refused: str = "") -> str:
        token = self.settings.token
        if isinstance(token, str):
            return token
        try:
            text = await token.get(refused)
            if isinstance(token, FleetToken):
                self._follow(token)
        except PicoError as error:
            raise error if isinstance(error, DialError) else DialError(str(error)) from None
        return text

    async def _exchange(self, request: NodeRequest[_T]) -> tuple[_T, IStreamTransport]:
        """Connect, send a request, and return its result and the transport, which must be handed over or closed."""
        settings, clock = self.settings, self._clock
        deadline = clock.seconds() + settings.timeout
        reply: FirstReply[_T | Refused] = FirstReply(request, request.request)
        connecting = self._endpoint.connect(SingleProtocolFactory(cast(IProtocol, reply)))
        try:
            await connecting.addTimeout(settings.timeout, clock)
        except (CancelledError, ConnectingCancelledError):
            raise CancelledError from None
        except Exception as error:
            raise DialError(f"cannot connect to {settings.url.text}: {self._explain(error)}") from error
        reply.received.addTimeout(max(0.0, deadline - clock.seconds()), clock)
        try:
            outcome = await reply.received
        except DeferredTimeout:
            outcome = request.give_up()
        except (ConnectionDone, ConnectionLost):
            outcome = request.receive_eof()
        except CancelledError:
            raise
        except Exception as error:
            outcome = Refused(self._with_tls_advice(error))
        if isinstance(outcome, Refused):
            reply.transport.loseConnection()
            raise outcome.error(settings.url)
        return outcome, reply.transport

    async def _try(
        self, upgrade: Upgrade, start: Callable[[Accepted, ByteStream], tuple[_T, WebSocketTransport]]
    ) -> _T:
        settings = self.settings
        outcome, transport = await self._exchange(upgrade)
        masks = no_masks if settings.url.is_private else self._random_bytes
        try:
            result, carrier = start(outcome, ByteStream(Side.CLIENT, masks=masks))
        except Exception:
            transport.abortConnection()
            raise
        if settings.tunnel.bbr:
            prefer_bbr(socket_of(transport))
        hand_over(transport, carrier)
        return result

    def _explain(self, error: Exception) -> str:
        """Describe why connecting failed, with advice."""
        settings = self.settings
        if isinstance(error, ConnectTimeout | DeferredTimeout):
            route = f" through the proxy {settings.proxy.address}" if settings.proxy is not None else ""
            return f"no answer within {settings.timeout:g}s{route}"
        if isinstance(error, ConnectRefused):
            return f"{describe_error(error)}; {settings.url.advice_if_refused}"
        return self._with_tls_advice(error) if isinstance(error, TLSFailed) else describe_error(error)

    def _with_tls_advice(self, error: Exception) -> str:
        trust = self.settings.trust
        return with_advice(describe_error(error), trust.tls if trust is not None else ClientTLS(), "connect.tls")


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
        self._lines = machine_lines() if node is None else ()

    def for_replica(self, service: str, *, sticky: bool, standby: bool) -> Dialer:
        """Return a copy of this dialer for a sticky or standby listener.

        :param service: the address of the service, which tells several listeners of one agent and endpoint apart.
        """
        dialer = copy.copy(self)
        if standby:
            dialer._offered |= {STANDBY}
        if sticky:
            replica = sha256(f"{_agent_id(os.getpid())} {service}".encode(errors="replace")).hexdigest()[:16]
            dialer._offered |= {STICKY}
            dialer._lines = [*self._lines, REPLICA_HEADER + b": " + replica.encode()]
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
            if error.status == 404 and STANDBY in self._offered:
                raise DialError(f"{not_found}; if the URL is right, {_NO_STANDBY}", 404) from None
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
        target = path + quote(endpoint, safe="") + (STANDBY_SUFFIX if STANDBY in offered else "")
        tunnel = await self._client.request(target, offered, start, lines=self._lines)
        if STANDBY in offered - tunnel.capabilities:
            tunnel.session.close()
            raise DialError(_NO_STANDBY, 501)
        if STICKY in offered - tunnel.capabilities and self._notices.is_new(endpoint, STICKY):
            _log.warn("{endpoint}: this node ignores sticky, because it is too old or a Piko server", endpoint=endpoint)
        if self._settings.protocol == UDP and UDP not in tunnel.capabilities:
            tunnel.session.close()
            raise DialError("this node is too old for UDP endpoints, or is a Piko server; update it", 501)
        return tunnel

    def _start_session(
        self, accepted: Accepted, stream: ByteStream, endpoint: str, user: TunnelUser
    ) -> tuple[Tunnel, WebSocketTransport]:
        session = TunnelSession(
            Role.CLIENT,
            clock=self.clock,
            turn=self._turn,
            settings=self._settings.tunnel,
            on_stream=user.stream_opened,
            on_going_away=user.node_leaves,
            on_closed=user.tunnel_closed,
        )
        session.capabilities = accepted.capabilities
        carrier = WebSocketTransport(session, stream)
        tunnel = Tunnel(
            session,
            accepted.node,
            accepted.capabilities,
            self.url.text,
            accepted.proxy,
            carrier.notify,
        )

        def report_notice(text: bytes) -> None:
            notice = text.decode("utf-8", "replace")
            if notice.startswith(NO_REQUESTS) and isinstance(user, ProtectionObserver):
                user.endpoint_protected()
            elif notice == RENEW_NOW and isinstance(self._settings.token, FleetToken):
                self._settings.token.renew_now()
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

    :param file: see :func:`pico.agent.connect.token.make_token`.
    :param environment: see :func:`make_dial_settings`.
    :raises ConfigError: the identity or the command for tokens cannot be used.
    """
    if not connect.identity:
        return make_token(connect, file, clock=clock, time_of_day=time_of_day)

    async def send(node: Connect, path: str, body: bytes) -> bytes:
        [settings] = make_dial_settings(node, "", environment)
        return await NodeClient(settings, reactor=reactor, clock=clock).post(path, body)

    reports = Reports(lambda text: _log.info("{text}", text=text), lambda text: _log.warn("{text}", text=text))
    member = Member(connect, send, clock.seconds, reports)
    member.check_invitation()
    return FleetToken(member, clock, environment)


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
                settings, protocol=protocol, machine=machine, tunnel=tunnel, access=access, unprotected=unprotected
            ),
            reactor=reactor,
            clock=deadlines.clock,
            turn=deadlines.turn,
            notices=notices,
            node=node,
        )
        for settings in make_dial_settings(connect, token, environment)
    ]
