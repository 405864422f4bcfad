"""The listening ports of a node, including the port that clients and agents share if the node has a domain."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import cast

from twisted.internet.defer import DeferredList
from twisted.internet.interfaces import IAddress, IListeningPort, IProtocol, IProtocolFactory
from zope.interface import implementer

from pico.base.names import TUNNEL_PATHS
from pico.config.addresses import Address, parse_setting
from pico.config.proxy import Proxy
from pico.config.sections import TLS
from pico.config.server import Admin, ServerConfig, Upstream
from pico.errors import ConfigError
from pico.net.addresses import advertised, format_host_port
from pico.net.http.headers import header_value
from pico.net.http.responses import Response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler
from pico.net.listening import adopt_tcp, listen_tcp
from pico.net.proxied import ProxiedPort
from pico.net.ssh_clients import PortWithSSH
from pico.net.tls_on_demand import IssuedCertificates, OnDemandTLSPort
from pico.net.tls_server import TLSPortFactory, load_certificates
from pico.net.transport import address_of
from pico.node.cluster.membership import GOSSIP_BIND_SETTING
from pico.node.proxy.domains import name_of_host
from pico.node.proxy.passthrough import Passthrough, PassthroughPort
from pico.node.proxy.port import ProxyPort
from pico.node.server.shared import Node
from pico.node.tokens.audit import log_refusal
from pico.node.upstream.port import UpstreamPort
from pico.wire.fleet import AGENT_PATHS
from pico.wire.http1.events import RequestHead

_FOR_AGENTS = (*TUNNEL_PATHS, *AGENT_PATHS)


class PortListener:
    """Listens for one protocol, either by binding an address or on inherited sockets.

    :ivar host: the bound address (the first socket's, if there are several). Unless the sockets are inherited, it is
        ``None`` before :meth:`open`.
    """

    def __init__(
        self,
        node: Node,
        factory: IProtocolFactory,
        setting: str,
        address: str,
        *,
        advertise: str = "",
        inherited: str = "",
        max_unsent: int = 0,
        tls: TLSPortFactory | None = None,
    ) -> None:
        """:param setting: the name of the setting that holds the address, for error messages.
        :param advertise: the address that others connect to; empty to derive it from the bound address.
        :param inherited: the name of the inherited sockets to use instead of binding, if any have this name.
        :param max_unsent: see :func:`pico.net.listening.limit_unsent`.
        :param tls: the TLS factory, which is either ``factory`` itself or wrapped by it.
        :raises pico.errors.ConfigError: the address is not valid.
        """
        self.address = parse_setting(setting, address)
        self.tls = tls
        self._advertise = advertise
        self._factory = factory
        self._inherited = node.inherited.get(inherited, ())
        self._max_unsent = max_unsent
        self._reactor = node.reactor
        self._setting = setting
        self.host: IAddress | None = address_of(self._inherited[0].getsockname()) if self._inherited else None
        self._ports: list[IListeningPort] = []

    @property
    def inherited(self) -> bool:
        return bool(self._inherited)

    @property
    def number(self) -> int:
        """The number of the bound port; 0 if it is not bound, or if the socket has no port."""
        return getattr(self.host, "port", 0)

    @property
    def privileged(self) -> bool:
        """Whether binding the port may need privileges that the process drops after its start."""
        return 0 < self.address.port < 1024

    @property
    def advertised(self) -> str:
        """``host:port`` for others to connect to."""
        assert self.host is not None
        return advertised(self._advertise, self.host)

    @property
    def shown(self) -> str:
        """The configured host with the port that was bound, for the log."""
        host = str(getattr(self.host, "host", "")) if self.inherited else self.address.host
        return format_host_port((host, getattr(self.host, "port", self.address.port)))

    def prepare(self, files: TLS) -> Callable[[], None]:
        """Load the certificate files for a reload, without using them yet. A reload cannot turn TLS on or off.

        :return: a function that switches to the loaded certificates.
        :raises pico.errors.ConfigError: a file cannot be used.
        """
        if self.tls is not None and files != TLS():
            return self.tls.certificates.prepare(files)
        return lambda: None

    def open(self) -> None:
        """Start listening.

        :raises pico.errors.ListenError: the port cannot be bound.
        """
        if self.tls is not None:
            self.tls.certificates.start()
        for inherited in self._inherited:
            self._ports.append(adopt_tcp(self._reactor, inherited, self._factory, max_unsent=self._max_unsent))
        if not self._inherited:
            port = listen_tcp(
                self._reactor,
                self.address.host,
                self.address.port,
                self._factory,
                setting=self._setting,
                max_unsent=self._max_unsent,
            )
            self._ports.append(port)
            self.host = port.getHost()

    async def close(self) -> None:
        """Stop listening. Accepted connections stay open."""
        if self.tls is not None:
            self.tls.certificates.stop()
        ports = self._ports
        self._ports = []
        stopping = [port.stopListening() for port in ports]
        await DeferredList([stopped for stopped in stopping if stopped is not None], consumeErrors=True)


def behind_balancers(node: Node, name: str, factory: IProtocolFactory) -> IProtocolFactory:
    """Wrap a factory so that it accepts the PROXY protocol from trusted load balancers.

    :param name: the name of the port, for the log.
    """
    # Probes and operators connect directly, possibly from the same networks.
    return ProxiedPort(factory, node.balancers, partial(log_refusal, name), optional=name == "admin")


def make_listener(
    node: Node,
    name: str,
    section: Admin | Proxy | Upstream,
    factory: IProtocolFactory,
    issued: IssuedCertificates | None,
    *,
    max_unsent: int = 0,
    passthrough: Passthrough | None = None,
    ssh: IProtocolFactory | None = None,
    use_http2: Callable[[IProtocol], None] | None = None,
) -> PortListener:
    """Create the listener for the proxy, upstream or admin port from its configuration section.

    :param name: the name of the section.
    :param issued: the automatic certificates.
    :param passthrough: takes over connections for TLS passthrough endpoints before the handshake.
    :param ssh: the factory for SSH connections that arrive on this port.
    :param use_http2: see :class:`TLSPortFactory`.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    certificates = load_certificates(section.tls, node.clock, setting=f"{name}.tls")
    tls: TLSPortFactory | None = None
    if certificates is not None:
        on_refused = partial(log_refusal, name)
        if section.tls.auto and issued is not None:
            tls = OnDemandTLSPort(
                certificates, issued, factory, node.clock, ssh=ssh, use_http2=use_http2, on_refused=on_refused
            )
        else:
            tls = TLSPortFactory(certificates, factory, node.clock, ssh=ssh, use_http2=use_http2, on_refused=on_refused)
        factory = tls if passthrough is None else PassthroughPort(passthrough, tls)
    elif ssh is not None:
        factory = PortWithSSH(factory, ssh)
    return PortListener(
        node,
        behind_balancers(node, name, factory),
        f"{name}.bind_addr",
        section.bind_addr,
        advertise=section.advertise_addr,
        inherited=name,
        max_unsent=max_unsent,
        tls=tls,
    )


def check_ports(config: ServerConfig, inherited: Collection[str] = ()) -> None:
    """Check that no two settings bind the same port.

    :param config: the configuration with default addresses filled in by :func:`~pico.config.exposure.with_addresses`.
    :param inherited: the sections whose address is not used, because a supervisor has opened their ports.
    :raises ConfigError: two settings have the same address.
    """
    taken: dict[tuple[str, int], list[tuple[str, str]]] = {}
    for setting, protocol, address in _addresses(config):
        if address.port and setting.removesuffix(".bind_addr") not in inherited:
            others = taken.setdefault((protocol, address.port), [])
            other = next((name for name, host in others if _overlap(host, address.host)), "")
            if other:
                raise ConfigError(f"{setting}: port {address.port} is also that of {other}; choose another one")
            others.append((setting, address.host))


def _addresses(config: ServerConfig) -> Iterator[tuple[str, str, Address]]:
    """Return the addresses that the node listens on, each with its setting and protocol."""
    tls = (config.proxy.tls, config.upstream.tls, config.admin.tls)
    answers_dns = config.acme.challenge == "dns-01" and any(each.auto for each in tls)
    for setting, text, protocols in (
        ("proxy.bind_addr", config.proxy.bind_addr, ["TCP"]),
        ("upstream.bind_addr", config.upstream.bind_addr, ["TCP"]),
        ("admin.bind_addr", config.admin.bind_addr, ["TCP"]),
        (GOSSIP_BIND_SETTING, config.cluster.gossip.bind_addr, ["TCP", "UDP"]),
        ("proxy.tls_passthrough.bind_addr", config.proxy.tls_passthrough.bind_addr, ["TCP"]),
        ("ssh.bind_addr", config.ssh.bind_addr, ["TCP"]),
        ("acme.dns_bind_addr", config.acme.dns_bind_addr if answers_dns else "", ["TCP", "UDP"]),
    ):
        if text:
            yield from ((setting, protocol, parse_setting(setting, text)) for protocol in protocols)
    for protocol, ports in config.proxy.client_ports:
        yield from ((f"proxy.{protocol.lower()}_ports", protocol, Address(ports.host, n)) for n in ports.numbers)


def _overlap(one: str, other: str) -> bool:
    """Return whether binding the same port number on both hosts would conflict."""
    every_ipv4 = "0.0.0.0" in (one, other) and not (":" in one or ":" in other)
    return one == other or every_ipv4 or not {"", "::"}.isdisjoint((one, other))


@implementer(IProtocolFactory)
class SharedPort(Application):
    """Lets clients and agents share one port, by dispatching each connection to the proxy port or the upstream port.

    A connection starts under the proxy port's limits. Its first request decides which port keeps the connection, so
    later requests have no dispatch overhead.
    """

    def __init__(
        self, domains: Sequence[str], proxy_port: ProxyPort, upstream_port: UpstreamPort, on_start: Callable[[], None]
    ) -> None:
        """:param on_start: called when the port opens, after which clients may arrive before the agents have."""
        self._domains = domains
        self._proxy_port = proxy_port
        self._upstream_port = upstream_port
        self._on_start = on_start

    # IProtocolFactory

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        protocol = self._proxy_port.buildProtocol(addr)
        if protocol is not None:
            cast(HTTPServerProtocol, protocol).use_application(self)
        return protocol

    def doStart(self) -> None:
        self._on_start()

    def doStop(self) -> None:
        """Required by the interface."""

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self._proxy_port.connection_made(server)

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._proxy_port.connection_lost(server)

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return self._proxy_port.request_malformed(server, status, reason)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        if head.path.startswith(_FOR_AGENTS) and name_of_host(head.host or b"") in self._domains:
            self._proxy_port.connection_lost(server)
            server.use_application(self._upstream_port)
            if head.upgrade is None and header_value(head.headers, b"x-forwarded-for"):
                server.close_when_idle()  # A load balancer would use the connection for a client next.
            return self._upstream_port.adopt(server, head)
        server.use_application(self._proxy_port)
        return self._proxy_port.request_received(server, head)
