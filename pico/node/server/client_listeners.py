"""The ports on which clients connect.

The plain HTTP port redirects to ``https://``, but only for hosts that the node serves, so that it is not an open
redirect. It also answers HTTP-01 challenges, in which a certificate authority requests a path below
``/.well-known/acme-challenge/`` to validate a hostname (RFC 8555 section 8.3).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, cast

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTime
from twisted.internet.main import CONNECTION_DONE
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.names import is_host
from pico.config.addresses import parse_address
from pico.config.exposure import HTTPS_PORT
from pico.config.server import ServerConfig
from pico.errors import ListenError
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response
from pico.net.http.server import Application, HTTPServerProtocol, ServerSettings
from pico.net.http.transport import hand_over
from pico.net.pages.site import PageRequest, Site
from pico.node.cluster.published import NodeProperty
from pico.node.proxy.domains import name_of_host
from pico.node.proxy.port import ProxyPort
from pico.node.server.certificates import Certificates
from pico.node.server.cluster import ClusterPart
from pico.node.server.listener import PortListener, SharedPort, behind_balancers, make_listener
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.raw_ports import RawPortsPart
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart
from pico.node.server.verifiers import PortVerifiers

if TYPE_CHECKING:
    from pico.net.http2.server import UnreadBodies
    from pico.net.http2.shares import ClientShares


_log = Logger(namespace="server")

#: With inherited sockets, clients are accepted once the number of endpoints has been stable for this many seconds.
_QUIET = 0.5
#: The maximum number of seconds to wait for the number of endpoints to become stable.
_SETTLE_TIMEOUT = 5.0


class ClientListeners(Part):
    """Opens the ports for clients, in two cases later than the node's other ports.

    - With inherited sockets, clients and agents may already be waiting in the backlogs. Agents are accepted first.
    - A node that is joining a cluster does not know the other nodes' endpoints yet. Its client ports stay closed
      meanwhile so that load balancers choose another node, unless binding the ports requires root.

    :ivar proxy: the listener of the proxy port.
    """

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        cluster: ClusterPart,
        certificates: Certificates,
        upstream: UpstreamPart,
        proxy_part: ProxyPart,
        raw: RawPortsPart,
        *,
        ssh: IProtocolFactory | None = None,
    ) -> None:
        """:param ssh: the factory for SSH connections that arrive on the proxy port."""
        self._node = node
        self._keys = verifiers.sources
        self._cluster = cluster
        self._upstream = upstream.port
        self._proxy_part = proxy_part
        self._raw = raw
        self.proxy = self._make_listener(certificates, ssh)
        self._issued = certificates.issued
        self._redirect = self._make_redirect(certificates)

    def _make_listener(self, certificates: Certificates, ssh: IProtocolFactory | None) -> PortListener:
        node = self._node
        config = self._node.config
        port = self._proxy_part.port
        shared: ProxyPort | SharedPort = port
        if config.domain:
            shared = SharedPort(config.own_domains, port, self._upstream, self._proxy_part.pending.expect_agents)
        max_unsent = config.proxy.http.max_unsent_bytes
        http2 = HTTP2Clients(port, shared, deadlines=node.deadlines, tunnel_streams=config.upstream.max_streams)
        listener = make_listener(
            node,
            "proxy",
            config.proxy,
            shared,
            certificates.issued,
            max_unsent=max_unsent,
            passthrough=self._raw.passthrough,
            ssh=ssh,
            use_http2=http2.add,
        )
        if listener.tls is not None:
            listener.tls.certificates.http2 = config.proxy.http2
        return listener

    def _make_redirect(self, certificates: Certificates) -> PortListener | None:
        """Create the listener that redirects plain HTTP to HTTPS, or return ``None`` if the node needs none."""
        node = self._node
        proxy = self._node.config.proxy
        is_usual = proxy.tls.auto or parse_address(proxy.bind_addr).port == HTTPS_PORT
        address = proxy.redirect_addr or (":80" if is_usual else "")
        if not address or not proxy.tls.enabled:
            return None
        site = make_redirect_site(
            certificates.issued.find_challenges if certificates.issued else None,
            self._is_served,
            lambda: node.advertised.public or getattr(self.proxy.host, "port", HTTPS_PORT),
            node.clock,
        )
        factory = behind_balancers(node, "proxy", site)
        return PortListener(node, factory, "proxy.redirect_addr", address, inherited="redirect")

    def _is_served(self, host: str) -> bool:
        """Whether clients can reach a host by HTTPS."""
        if self._proxy_part.port.domains:
            return host in self._node.config.own_domains or self._proxy_part.port.domains.owns(host)
        tls = self.proxy.tls
        return tls is not None and tls.certificates.find(host) is not None

    def has_certificate(self, host: str) -> bool:
        """Return whether the node has or can obtain a certificate for a host.

        The result is also true if the port has no TLS, because certificates are then the job of a proxy in front.
        """
        tls = self.proxy.tls
        if tls is None or tls.certificates.find(host) is not None:
            return True
        return self._issued is not None and self._issued.permits(host)

    def open(self) -> None:
        if not self._opens_late:
            self._open_ports()
        if self.proxy.host is not None:
            self._publish_address()
        if self._redirect is not None:
            try:
                self._redirect.open()
            except ListenError as error:
                _log.warn(
                    "{reason}; clients are not redirected from http://, and automatic certificates need port 443",
                    reason=str(error),
                )

    async def start(self) -> None:
        for loaded in [source.when_loaded() for source in self._keys]:
            await loaded
        # With a domain, agents connect to the same port, and clients wait for them there.
        if self.proxy.inherited and not self._node.config.domain:
            await self._wait_for_agents()
        if self._opens_late:
            self._open_ports()
            self._publish_address()

    @property
    def _opens_late(self) -> bool:
        membership = self._cluster.membership
        privileged = any(each is not None and each.privileged for each in (self.proxy, self._raw.listener))
        return self.proxy.inherited or (membership is not None and membership.seeks and not privileged)

    def _open_ports(self) -> None:
        self.proxy.open()
        self._raw.open_ports()

    def _publish_address(self) -> None:
        """Tell agents and other nodes where clients connect."""
        view = self._node.view
        view.proxy_addr = self.proxy.advertised
        passthrough = None
        if self.proxy.tls is None:
            passthrough = self._raw.listener.number if self._raw.listener is not None else 0
        self._node.advertised.bound(self.proxy.number, passthrough)
        self._cluster.publish(NodeProperty.PROXY_ADDR, view.proxy_addr)

    async def _wait_for_agents(self) -> None:
        clock = self._node.clock
        view = self._node.view
        endpoints = 0
        began = changed = now = clock.seconds()
        while now - changed < _QUIET and now - began < _SETTLE_TIMEOUT:
            await deferLater(clock, _QUIET / 5)
            now = clock.seconds()
            # Further tunnels of an endpoint may come and go, while its agent looks for another node.
            if len(view.upstream_endpoints()) != endpoints:
                endpoints = len(view.upstream_endpoints())
                changed = now

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        use_certificates = self.proxy.prepare(config.proxy.tls)

        def commit() -> None:
            use_certificates()
            if self.proxy.tls is not None:
                self.proxy.tls.certificates.http2 = config.proxy.http2

        return commit

    async def close(self) -> None:
        """Accept no more clients."""
        await self.proxy.close()
        if self._redirect is not None:
            await self._redirect.close()
        await self._raw.close_ports()


#: The timeout of the redirect port in seconds: for reading a request, for writing, and for idle connections.
_TIMEOUT = 10.0

#: The connection limit of the redirect port. At the limit, the connection that has been idle longest is closed.
_MAX_CONNECTIONS = 1000

_CHALLENGE = "/.well-known/acme-challenge/"

#: A function that returns the pending ACME challenges of a hostname, as pairs of token and key authorization.
FindChallenges = Callable[[str], Awaitable[Sequence[tuple[str, str]]]]


def make_redirect_site(
    find: FindChallenges | None, serves: Callable[[str], bool], port: Callable[[], int], clock: IReactorTime
) -> Site:
    """Create the protocol factory of the port that redirects plain HTTP to HTTPS.

    :param find: looks up ACME challenges; ``None`` if the node orders no certificates.
    :param serves: returns whether this node serves a host, which is given in lower case.
    :param port: returns the HTTPS port to redirect to.
    """

    def answer(request: PageRequest) -> Response | Deferred[Response]:
        host = name_of_host(request.host)
        if find is not None and request.decoded_path.startswith(_CHALLENGE):
            return Deferred.fromCoroutine(_answer_challenge(request, find(host)))
        if not (is_host(host) and serves(host)):
            text = b"This node does not serve this host. Check proxy.domains, or else the names in proxy.tls.cert.\n"
            return Response(HTTPStatus.BAD_REQUEST, text, [b"Content-Type: text/plain; charset=utf-8"])
        number = port()
        path = request.target
        target = b"https://" + host.encode("ascii") + (b"" if number == HTTPS_PORT else b":%d" % number)
        # Old programs know only 301, but after it they repeat every request as GET.
        status = HTTPStatus.MOVED_PERMANENTLY if request.method in ("GET", "HEAD") else HTTPStatus.PERMANENT_REDIRECT
        return Response(status, lines=[b"Location: " + target + (path if path.startswith(b"/") else b"/")])

    settings = ServerSettings(
        head_timeout=_TIMEOUT, idle_timeout=_TIMEOUT, write_timeout=_TIMEOUT, allow_half_close=False
    )
    return Site(answer, Deadlines(clock), settings, max_connections=_MAX_CONNECTIONS, kept_body=0)


async def _answer_challenge(request: PageRequest, found: Awaitable[Sequence[tuple[str, str]]]) -> Response:
    authorization = dict(await found).get(request.decoded_path.removeprefix(_CHALLENGE), "")
    status = HTTPStatus.OK if authorization else HTTPStatus.NOT_FOUND
    return Response(status, authorization.encode("ascii"), [b"Content-Type: application/octet-stream"])


class HTTP2Clients:
    """Switches connections to HTTP/2 after the TLS handshake.

    Every connection starts with the HTTP/1.1 protocol, whose limits apply during the handshake.
    """

    def __init__(self, port: ProxyPort, application: Application, *, deadlines: Deadlines, tunnel_streams: int) -> None:
        """:param application: handles the requests, while ``port`` keeps track of the connections.
        :param tunnel_streams: the maximum number of streams per tunnel. One client may use half of them.
        """
        self._shares: ClientShares | None = None
        self._tunnel_streams = tunnel_streams
        self._port = port
        self._application = application
        self._deadlines = deadlines
        self._unread: UnreadBodies | None = None

    def add(self, protocol: IProtocol) -> None:
        """Replace the HTTP/1.1 protocol of a connection with HTTP/2. No data may have been received yet."""
        # Most of what is imported here is needed by no other client.
        from pico.net.http2.server import HTTP2ServerConnection, UnreadBodies
        from pico.net.http2.shares import ClientShares
        from pico.wire.http2.events import HTTP2Settings

        if self._unread is None:
            self._unread = UnreadBodies()
        server = cast(HTTPServerProtocol, protocol)
        limits = self._port.server_settings
        settings = HTTP2Settings()
        if self._shares is None:
            max_streams = max(self._tunnel_streams // 2, settings.max_streams)
            self._shares = ClientShares(self._deadlines, max_streams, lambda host: host in self._port.errors.trusted)
        connection = HTTP2ServerConnection(
            self._application,
            self._port.clients,
            peer_host=server.peer_host,
            cache=self._port.make_cache(),
            unread=self._unread,
            shares=self._shares,
            server_settings=limits,
            settings=attrs.evolve(
                settings, max_header_bytes=min(settings.max_header_bytes, limits.limits.header_bytes)
            ),
            deadlines=self._deadlines,
        )
        hand_over(server.transport, connection)
        server.connectionLost(Failure(CONNECTION_DONE))
