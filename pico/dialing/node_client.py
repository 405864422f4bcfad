"""Makes single attempts to reach one node: WebSocket connections, and the requests of a fleet's agent."""

from __future__ import annotations

import os
from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import cache
from typing import Any, TypeVar, cast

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
    IProtocolFactory,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico import __version__
from pico.base.names import ACCESS, CALLERS, UNPROTECTED
from pico.base.renamed import accept_former_order
from pico.config.addresses import UPSTREAM_PORT, NodeURL, parse_node_url
from pico.config.connect import NodeConnection
from pico.config.sections import ClientTLS
from pico.dialing.joined_agent import try_with_token
from pico.dialing.post import NodeRequest, Post
from pico.dialing.token import FleetToken, RenewingToken
from pico.errors import ConfigError, PicoError, describe_error
from pico.net.attempts import AddressOrder, DialAttempt, check_segment_size
from pico.net.congestion import prefer_bbr, rely_on_pings
from pico.net.connecting import make_client_endpoint
from pico.net.early_data import EarlyData
from pico.net.find_proxy import Proxy, find_proxy
from pico.net.first_message import FirstReply
from pico.net.http.client import never_processed
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.proxy import ProxyEndpoint
from pico.net.tls_advice import with_advice
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, Trust, make_trust, system_trust
from pico.net.transport import socket_of
from pico.net.waiters import SingleProtocolFactory
from pico.tunnel.handshake import (
    NOT_IN_HEADER,
    OFFERED,
    STALLED,
    Accepted,
    DialError,
    Refused,
    Stalled,
    Unreachable,
    Upgrade,
    head_lines,
    is_valid_header_value,
)
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.check_in import SERVICE_STATE
from pico.wire.fleet import RENEW
from pico.wire.http1.headers import HeaderCache
from pico.wire.websocket.connection import ByteStream, Side, no_masks
from pico.wire.websocket.handshake import KEY_SIZE, make_key

_log = Logger(namespace="client")

_T = TypeVar("_T")

#: Is called after an upgrade, and returns the request's result and the protocol that takes over the connection.
Starter = Callable[[Accepted, ByteStream], tuple[_T, IProtocol]]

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
    :ivar token: sent as ``Authorization: Bearer``. A :class:`~pico.dialing.token.RenewingToken` can change.
    :ivar protocol: the protocol of the services: one of :data:`pico.base.names.PROTOCOLS`, or empty for HTTP. If the
        node accepts the protocol as a capability, each stream begins with a preamble.
    :ivar version: the version of this program, which is shown to the node's operators.
    :ivar machine: the name under which other agents of the endpoint see this machine; empty to use its address.
    :ivar proxy: the outbound proxy to connect through; see :func:`pico.net.find_proxy.parse_proxy`.
    :ivar trust: the TLS settings for an ``https`` URL; ``None`` trusts the system's certificate authorities.
    :ivar tls: an alternative to ``trust``: the result of :func:`twisted.internet.ssl.optionsForClientTLS`.
    :ivar access: whether the endpoints have access rules, or need their clients' addresses for another reason.
    :ivar unprotected: whether the endpoints allow every client although ``access`` is set.
    :ivar segment_size: see :class:`pico.net.attempts.DialAttempt`.
    :ivar order: is shared by all connections with these settings, and with copies of them.
    :ivar service_state: whether the agent can say if its services work.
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
    segment_size: int = 0
    order: AddressOrder = attrs.field(factory=AddressOrder, eq=False, repr=False)
    service_state: bool = False

    @property
    def offered(self) -> frozenset[str]:
        """The capabilities that are offered to the node."""
        access = {ACCESS, UNPROTECTED} if self.unprotected else {ACCESS}
        renew = RENEW if isinstance(self.token, FleetToken) else ""
        callers = "" if self.protocol else CALLERS
        state = SERVICE_STATE if self.service_state else ""
        return OFFERED | ({self.protocol, renew, callers, state} - {""}) | (access if self.access else frozenset())


@cache
def process_agent_id(process: int) -> str:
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
    check_segment_size(connect.max_segment_size)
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
            segment_size=connect.max_segment_size,
        )
        for url in urls
    ]


def _is_live_stream(transport: object) -> bool:
    """Return whether a transport is a stream of a shared connection whose node is not overdue with a pong."""
    if not isinstance(transport, TunnelStream):
        return False
    return not cast(TunnelSession, transport.session).is_stalled(lambda: True)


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
        self._endpoint = endpoint

    def _make_endpoint(self, attempt: DialAttempt) -> IStreamClientEndpoint:
        settings = self.settings
        url = self.settings.url
        reactor = self._reactor
        clock = self._clock
        endpoint: IStreamClientEndpoint
        if settings.proxy is None:
            endpoint = make_client_endpoint(reactor, url.host, url.port, settings.timeout, self._random_bytes, attempt)
        else:
            endpoint = ProxyEndpoint(settings.proxy, url.host, url.port, reactor, clock, settings.timeout, attempt)
        if url.secure and settings.tls is not None:
            endpoint = wrapClientTLS(settings.tls, endpoint)
        elif url.secure:
            endpoint = TLSEndpoint(endpoint, url.host, clock, settings.timeout, settings.trust or system_trust())
        return endpoint

    def _follow(self, token: FleetToken) -> None:
        """Use the address and the CAs that a fleet has now."""
        settings = self.settings
        connect = token.joined.connect
        url = parse_node_url(connect.url[0]) if connect.follows_fleet else settings.url
        if url != settings.url or (settings.trust is not None and settings.trust.tls != connect.tls):
            proxy = find_proxy(url, connect.proxy_url, token.environment)
            self.settings = attrs.evolve(settings, url=url, proxy=proxy, trust=make_trust(connect.tls, "connect.tls"))

    async def post(self, path: str, body: bytes) -> bytes:
        """Send a JSON request without a token, and return the body of the response.

        :raises DialError: see :class:`~pico.dialing.post.Post`.
        """
        answer, transport = await self.exchange(Post(self.settings.url, path, body))
        transport.loseConnection()
        return answer.body

    async def request(
        self,
        path: str,
        offered: frozenset[str],
        start: Starter[_T],
        *,
        with_detail: bool = False,
        lines: Sequence[bytes] = (),
        tenant: str | Callable[[str], str] = "",
        early: EarlyData | None = None,
    ) -> _T:
        """Open a WebSocket. If the node rejects the token and a newer token is available, try once more.

        :param offered: the capabilities to offer to the node.
        :param with_detail: see :class:`~pico.tunnel.handshake.Upgrade`.
        :param lines: further header lines.
        :param tenant: replaces the tenant of the settings. A function gets the token that is about to be sent.
        :param early: the client's first bytes, which follow the request if it is sent over a shared connection.
        :raises DialError: the node refuses, or does not respond.
        """

        def attempt(token: str) -> Coroutine[Deferred[Any], Any, _T]:
            settings = self.settings
            named = tenant if isinstance(tenant, str) else tenant(token)
            all_lines = head_lines(
                settings.url,
                offered,
                token=token,
                tenant=named or settings.tenant_id,
                version=settings.version,
                machine=settings.machine,
                agent=process_agent_id(os.getpid()),
            )
            all_lines += lines
            key = make_key(self._random_bytes(KEY_SIZE))
            target = settings.url.target(path)
            upgrade = Upgrade(target, all_lines, key, self._cache, offered, with_detail=with_detail)
            return self._try(upgrade, start, early)

        return await try_with_token(self._token, attempt)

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

    async def exchange(self, request: NodeRequest[_T], early: EarlyData | None = None) -> tuple[_T, IStreamTransport]:
        """Connect, send a request, and return its result and the transport, which must be handed over or closed.

        :raises DialError: the node refuses, or does not respond.
        """
        attempt = DialAttempt(self.settings.order, self.settings.segment_size)
        outcome: _T | Refused = STALLED
        try:
            outcome, transport = await self._exchange(request, attempt, early)
        finally:
            attempt.end(reached_node=not isinstance(outcome, Refused) or outcome.is_from_node)
        if isinstance(outcome, Refused):
            transport.loseConnection()
            raise self._error_for(outcome, early)
        return outcome, transport

    def _error_for(self, refusal: Refused, early: EarlyData | None) -> DialError:
        """Return the error for a failed request. If early bytes may have reached the service, its status and its text
        are such that no caller tries again.
        """
        error = refusal.error(self.settings.url)
        if early is None:
            return error
        if early.sent and not refusal.verdict:
            return DialError(f"a connection failed after its first bytes were sent: {error}", 502)
        early.take_back()
        return error

    async def connect(self, factory: IProtocolFactory, attempt: DialAttempt) -> IProtocol:
        """Connect a protocol to the node.

        :raises DialError: the node cannot be reached.
        """
        settings = self.settings
        endpoint = self._endpoint if self._endpoint is not None else self._make_endpoint(attempt)
        try:
            return await endpoint.connect(factory).addTimeout(settings.timeout, self._clock)
        except (CancelledError, ConnectingCancelledError):
            raise CancelledError from None
        except Exception as error:
            reason = f"cannot connect to {settings.url.text}: {self._explain(error)}"
            if attempt.address and isinstance(error, ConnectTimeout | DeferredTimeout):
                raise Stalled(reason, attempt.address) from error
            raise Unreachable(reason) from error

    async def _exchange(
        self, request: NodeRequest[_T], attempt: DialAttempt, early: EarlyData | None
    ) -> tuple[_T | Refused, IStreamTransport]:
        settings = self.settings
        clock = self._clock
        deadline = clock.seconds() + settings.timeout
        reply: FirstReply[_T | Refused] = FirstReply(request, request.request)
        await self.connect(SingleProtocolFactory(cast(IProtocol, reply)), attempt)
        if early is not None and _is_live_stream(reply.transport):
            early.send_with(reply.transport.write)
        reply.received.addTimeout(max(0.0, deadline - clock.seconds()), clock)
        try:
            outcome = await reply.received
        except DeferredTimeout:
            outcome = request.give_up()
        except (ConnectionDone, ConnectionLost) as error:
            if early is not None and never_processed(Failure(error)):
                early.take_back()
            outcome = request.receive_eof()
        except CancelledError:
            raise
        except Exception as error:
            outcome = Refused(self._with_tls_advice(error))
        return outcome, reply.transport

    async def _try(self, upgrade: Upgrade, start: Starter[_T], early: EarlyData | None) -> _T:
        settings = self.settings
        outcome, transport = await self.exchange(upgrade, early)
        masks = no_masks if settings.url.is_private else self._random_bytes
        try:
            result, carrier = start(outcome, ByteStream(Side.CLIENT, masks=masks))
        except Exception:
            transport.abortConnection()
            raise
        if settings.tunnel.bbr:
            prefer_bbr(socket_of(transport))
        rely_on_pings(socket_of(transport), settings.tunnel.keepalive_interval)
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
        if isinstance(error, TLSFailed):
            return self._with_tls_advice(error)
        return describe_error(error)

    def _with_tls_advice(self, error: Exception) -> str:
        trust = self.settings.trust
        return with_advice(describe_error(error), trust.tls if trust is not None else ClientTLS(), "connect.tls")
