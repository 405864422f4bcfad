"""The ports for clients that do not speak HTTP."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import cast

import attrs
from twisted.internet.interfaces import IReactorUDP

from pico.base.names import TCP, TLS, UDP, EndpointKey
from pico.config.server import ServerConfig
from pico.errors import ConfigError, ListenError
from pico.net.http.headers import RequestIds
from pico.net.http.responses import Response
from pico.net.pages.routes import json_page
from pico.net.pages.site import PageRequest
from pico.node.cluster.member_table import EndpointChanges
from pico.node.proxy.client_ports import TCP_SETTING, UDP_SETTING, TCPPorts, UDPPorts, port_rules
from pico.node.proxy.passthrough import SECTION as PASSTHROUGH
from pico.node.proxy.passthrough import Passthrough, PassthroughPort
from pico.node.server.cluster import ClusterPart
from pico.node.server.listener import PortListener, behind_balancers
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart
from pico.node.upstream.assigned_ports import AssignedPorts
from pico.node.upstream.known_endpoints import KnownEndpoints
from pico.node.upstream.port import UpstreamPort
from pico.node.upstream.tunnel import TunnelUpstream
from pico.wire.link_streams import Kind

#: The file in ``state_dir`` that lists the known TLS passthrough endpoints.
_TLS_ENDPOINTS = "tls-endpoints.json"


class RawPortsPart(Part):
    """Serves the clients of TCP, UDP and TLS passthrough endpoints. Each client gets a raw stream to an agent.

    :ivar tcp: the public ports of TCP endpoints.
    :ivar udp: the public ports of UDP endpoints.
    :ivar passthrough: handles the clients of services that terminate TLS themselves, on the proxy port too.
    :ivar known: the passthrough endpoints that this node remembers.
    :ivar listener: the listener of the dedicated passthrough port; ``None`` if there is no such port.
    """

    def __init__(self, node: Node, cluster: ClusterPart, upstream: UpstreamPart, proxy_part: ProxyPart) -> None:
        port = proxy_part.port
        proxy = node.config.proxy
        http = node.config.proxy.http
        self._node = node
        self._cluster = cluster
        ids = RequestIds(random.Random())
        self.known = self._known_endpoints(upstream.port)
        self.passthrough = Passthrough(
            proxy,
            endpoints_of=port.endpoints_of,
            protocol_of=cluster.selector.protocol,
            known=self.known,
            streams=port.streams,
            ids=ids,
        )
        self._assigned = {
            protocol: AssignedPorts(
                protocol,
                registry=node.registry,
                members=node.members,
                deadlines=node.deadlines,
                publish=self._publish_endpoint,
                limit_of=upstream.port.max_endpoints,
            )
            for protocol in (TCP, UDP)
        }
        self.tcp = TCPPorts(
            port_rules(proxy.tcp_ports, TCP_SETTING),
            self._assigned[TCP],
            reactor=node.reactor,
            streams=port.streams,
            ids=ids,
            max_connections=http.max_connections,
            max_unsent=http.max_unsent_bytes,
            balancers=node.balancers,
        )
        self.udp = UDPPorts(
            port_rules(proxy.udp_ports, UDP_SETTING),
            self._assigned[UDP],
            reactor=cast(IReactorUDP, node.reactor),
            streams=port.streams,
            metrics=node.metrics,
        )
        self.listener: PortListener | None = None
        if proxy.tls_passthrough.bind_addr:
            factory = behind_balancers(node, "proxy", PassthroughPort(self.passthrough))
            setting = f"{PASSTHROUGH}.bind_addr"
            address = proxy.tls_passthrough.bind_addr
            self.listener = PortListener(node, factory, setting, address, max_unsent=http.max_unsent_bytes)

        self._streams = port.streams
        node.bandwidths.dropped.subscribe(self.udp.count_over_limit)
        node.registry.endpoint_changed.subscribe(self._endpoint_changed)
        cluster.others_changed.subscribe(self._others_changed)

    def _known_endpoints(self, upstream: UpstreamPort) -> KnownEndpoints:
        config = self._node.config
        selector = self._cluster.selector
        # Without a certificate, the node cannot decrypt anything by mistake.
        remembers = config.state_dir and config.proxy.tls.enabled
        return KnownEndpoints(
            Path(config.state_dir) / _TLS_ENDPOINTS if remembers else None,
            self._node.clock,
            lambda key: selector.owner(key) or "",
            upstream.max_endpoints,
            self._node.saver,
            which="speak TLS themselves",
        )

    def open_ports(self) -> None:
        """Bind the TCP, UDP and passthrough ports.

        :raises pico.errors.ListenError: a port cannot be bound.
        """
        self.tcp.open()
        self.udp.open()
        if self.listener is not None:
            self.listener.open()

    async def close_ports(self) -> None:
        """Accept no more clients."""
        await self.tcp.close()
        if self.listener is not None:
            await self.listener.close()
        await self.udp.close()

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        """Bind newly configured TCP and UDP ports, which refuse clients until the configuration is applied.

        Binding is a side effect, so a reload prepares this part after all other parts.
        """
        tcp_ports = port_rules(config.proxy.tcp_ports, TCP_SETTING)
        udp_ports = port_rules(config.proxy.udp_ports, UDP_SETTING)
        try:
            bound = self.tcp.listen(tcp_ports)
            try:
                self.udp.listen(udp_ports)
            except ListenError:
                self.tcp.unlisten(bound)
                raise
        except ListenError as error:
            raise ConfigError(str(error)) from None

        def commit() -> None:
            self.passthrough.configure(config.proxy)
            self.tcp.configure(tcp_ports)
            self.tcp.max_connections = config.proxy.http.max_connections
            self.udp.configure(udp_ports)

        return commit

    def page(self, request: PageRequest) -> Response:
        """Respond to an admin request with a JSON list of the public TCP and UDP ports, each with its endpoint and
        number of clients.
        """
        return json_page(
            [
                {
                    "port": port,
                    "protocol": protocol,
                    "tenant": key.tenant,
                    "endpoint": key.endpoint,
                    "clients": ports.clients(port),
                }
                for protocol, ports in ((TCP, self.tcp), (UDP, self.udp))
                for port, key in ports.endpoints().items()
            ]
        )

    def port_for(self, tunnel: TunnelUpstream) -> int:
        """Return the TCP or UDP port of a new tunnel's endpoint; 0 if there is none."""
        ports = self._assigned.get(tunnel.protocol)
        return ports.port_for(tunnel) if ports is not None else 0

    def port_refusal(self, key: EndpointKey, kind: Kind, client: str) -> str:
        """Return the setting that refuses a client at all of an endpoint's public ports; empty if there is none."""
        if self._node.config.proxy.tls.client_cas:
            return ""  # A client with a certificate is no stranger.
        if kind is Kind.UDP:
            return UDP_SETTING if self.udp.refuses(key, client) else ""
        if self.tcp.refuses(key, client):
            may_reach_tcp_agent = kind is Kind.TCP or self._cluster.selector.protocol(key) in (TCP, None)
            return TCP_SETTING if may_reach_tcp_agent else ""
        if kind is Kind.TCP and self.passthrough.refuses(key, client):
            return f"{PASSTHROUGH}.allow"
        return ""

    def _close_lost_ports(self, keys: Sequence[EndpointKey]) -> None:
        """Close the connections that have come through a port to which their endpoint has lost its right."""
        if not self._streams.open:
            return
        tcp = self._assigned[TCP]
        udp = self._assigned[UDP]
        lost = {f"port {port}" for key in keys if (port := tcp.lost_by(key))}
        lost |= {f"port {port}/udp" for key in keys if (port := udp.lost_by(key))}
        for stream in [each for each in self._streams.open if each.via in lost] if lost else ():
            stream.abort()

    def _endpoint_changed(self, key: EndpointKey) -> None:
        served = self._node.registry.served(key)
        if served is not None and served.protocol == TLS:
            self.passthrough.served([key])
        for ports in self._assigned.values():
            ports.check(key)
        self._close_lost_ports([key])
        self._publish_endpoint(key)

    def _others_changed(self, changes: EndpointChanges) -> None:
        self.passthrough.served(changes.tls)
        for ports in self._assigned.values():
            ports.check_others([*changes.served, *changes.lost])
        self._close_lost_ports(changes.served)

    def _publish_endpoint(self, key: EndpointKey) -> None:
        served = self._node.registry.served(key)
        if served is not None and served.protocol in self._assigned:
            served = attrs.evolve(served, public_port=self._assigned[served.protocol].port_of(key))
        self._cluster.publish_served(key, served)
