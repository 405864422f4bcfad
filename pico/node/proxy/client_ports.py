"""The public TCP and UDP ports: which endpoint each port leads to, and which client addresses may connect.

The clients of these ports cannot send a token. The ports of a list are opened together, and a reload can change the
list. Every port is open while the node serves clients, even if no endpoint has claimed it. A conflict with another
program is therefore noticed at startup, and the clients of a reconnecting agent wait instead of being refused.
"""

from __future__ import annotations

from abc import ABCMeta, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final, cast

import attrs
from twisted.internet.defer import DeferredList
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IAddress, IListeningPort, IProtocol, IReactorTCP, IReactorUDP
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from pico.base.log.text import COMPLETE
from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.config.proxy import ClientPort
from pico.errors import ConfigError
from pico.net.addresses import format_address, format_host_port
from pico.net.datagrams import DatagramStream
from pico.net.http.client import FailureKind
from pico.net.http.headers import RequestIds
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.listening import listen_tcp, listen_udp
from pico.net.proxied import LoadBalancers, ProxiedPort
from pico.net.udp_port import MAX_SIZE, REASONS, UDPPort, UDPSession, UDPSettings, host_of
from pico.node.proxy.attempt import AllowList, Attempt
from pico.node.proxy.domains import route_to
from pico.node.proxy.streams import ClientStream, ConnectedClients, RawStreams, TCPClient
from pico.node.tokens.audit import log_refusal
from pico.node.upstream.assigned_ports import AssignedPorts
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Kind, Preamble

#: The keywords that can be used in an allow list in addition to addresses and networks.
WORDS: Final = {
    "all": ("0.0.0.0/0", "::/0"),
    # Loopback, private and link-local addresses (RFC 6890). The internet routes none of them.
    "private": (
        "127.0.0.0/8",
        "::1/128",
        "10.0.0.0/8",
        "172.16.0.0/12",
        "192.168.0.0/16",
        "169.254.0.0/16",
        "fc00::/7",
        "fe80::/10",
    ),
}


def parse_allowed(entries: Iterable[str]) -> Sequence[IPv4Network | IPv6Network]:
    """Parse an allow list of IP addresses, networks and keywords such as ``private``.

    :raises ValueError: an entry is none of these.
    """
    return [ip_network(each, strict=False) for entry in entries for each in WORDS.get(entry, (entry,))]


@attrs.frozen
class PortRule:
    """The settings of one public TCP or UDP port.

    :ivar key: the endpoint that clients reach; ``None`` if the port is assigned to whichever endpoint claims it.
    :ivar allowed: the networks from which clients may connect.
    :ivar host: the address to listen on; empty for all addresses.
    :ivar idle_timeout: seconds without data after which a connection is closed (0 = never).
    """

    key: EndpointKey | None
    allowed: Sequence[IPv4Network | IPv6Network]
    host: str = ""
    max_connections: int = 1000
    idle_timeout: float = 0.0

    def allows(self, host: str) -> bool:
        """Whether a client may connect."""
        try:
            address = ip_address(host)
        except ValueError:
            return False  # The client is on a Unix socket.
        return any(address in network for network in self.allowed)

    def attempt(self, key: EndpointKey, kind: Kind, port: str, client: str) -> Attempt:
        """Describe a client of this port to the authorizer."""
        setting = UDP_SETTING if kind is Kind.UDP else TCP_SETTING
        advice = f"to allow this client, add its address or network to the port's allow list in {setting}"
        return Attempt(kind, route_to(key.tenant, key.endpoint), port, client, AllowList(self.allows, advice))


class PortList(metaclass=ABCMeta):
    """The base class that listens on all ports of ``proxy.tcp_ports`` or ``proxy.udp_ports``."""

    def __init__(self, rules: Mapping[int, PortRule], endpoints: AssignedPorts) -> None:
        """:param rules: the settings of each port, by port number.
        :param endpoints: assigns the ports that have no configured endpoint to agents.
        """
        self._endpoints = endpoints
        self._is_open = False
        self._listening: dict[tuple[str, int], IListeningPort] = {}
        self._use(rules)

    @abstractmethod
    def _listen(self, host: str, port: int) -> IListeningPort:
        """Open a port.

        :raises pico.errors.ListenError: it cannot be bound.
        """

    @abstractmethod
    def clients(self, port: int) -> int:
        """The number of a port's clients."""

    def endpoints(self) -> Mapping[int, EndpointKey]:
        """Return the endpoint of each port that currently has an endpoint."""
        found = {port: self._endpoint_of(port) for port in self._rules}
        return {port: key for port, key in found.items() if key is not None}

    def refuses(self, key: EndpointKey, client: str) -> bool:
        """Return whether an endpoint has ports, and the allow list of each refuses a client's IP address."""
        ports = self._endpoints.ports_of(key) if self._rules else ()
        return bool(ports) and not any(self._rules[port].allows(client) for port in ports if port in self._rules)

    def _endpoint_of(self, port: int) -> EndpointKey | None:
        rule = self._rules.get(port)
        return rule.key or self._endpoints.owner(port) if rule is not None else None

    def open(self) -> None:
        """Start listening.

        :return: the host and number of each port that was bound.
        :raises pico.errors.ListenError: a port cannot be bound. In that case no port stays bound.
        """
        self._is_open = True
        self.listen(self._rules)

    def listen(self, rules: Mapping[int, PortRule]) -> Collection[tuple[str, int]]:
        """Bind the ports that are not bound yet. Their clients are refused until :meth:`configure` is called.

        This does nothing before :meth:`open`.

        :raises pico.errors.ListenError: a port cannot be bound. In that case nothing has changed.
        """
        if self._is_open:
            wanted = {(rule.host, port) for port, rule in rules.items()}
        else:
            wanted = set()
        opened: dict[tuple[str, int], IListeningPort] = {}
        try:
            for host, port in sorted(wanted - self._listening.keys()):
                opened[host, port] = self._listen(host, port)
        except BaseException:
            for listening in opened.values():
                listening.stopListening()
            raise
        self._listening.update(opened)
        return opened.keys()

    def unlisten(self, addresses: Collection[tuple[str, int]]) -> None:
        """Close the ports with the given hosts and numbers, such as the ports that :meth:`listen` has returned."""
        for each in addresses:
            self._listening.pop(each).stopListening()

    def configure(self, rules: Mapping[int, PortRule]) -> None:
        """Apply new port settings to new clients, and close the ports that are no longer listed."""
        self._use(rules)
        wanted = {(rule.host, port) for port, rule in rules.items()}
        self.unlisten(self._listening.keys() - wanted)

    def _use(self, rules: Mapping[int, PortRule]) -> None:
        self._rules = rules
        self._endpoints.use_ports({port: rule.key for port, rule in rules.items()})

    async def close(self) -> None:
        """Accept no more clients."""
        self._is_open = False
        listening = self._listening
        self._listening = {}
        stopping = [port.stopListening() for port in listening.values()]
        await DeferredList([stopped for stopped in stopping if stopped is not None], consumeErrors=True)


def port_rules(ports: Sequence[ClientPort], setting: str) -> Mapping[int, PortRule]:
    """Expand a configured list of ports and port ranges into the settings for each port number.

    :param setting: the name of the list, for error messages.
    :raises ConfigError: a port is listed twice, or a range has an endpoint.
    """
    rules: dict[int, PortRule] = {}
    for number, each in enumerate(ports):
        if each.endpoint_id and len(each.numbers) > 1:
            raise ConfigError(
                f"{setting}[{number}]: a range cannot have an endpoint_id; remove it, so that agents get the ports"
            )
        rule = PortRule(
            EndpointKey(TenantId(each.tenant_id), each.endpoint_id) if each.endpoint_id else None,
            parse_allowed(each.allow),
            each.host,
            each.max_connections,
            each.idle_timeout,
        )
        for port in each.numbers:
            if port in rules:
                raise ConfigError(f"{setting}[{number}]: port {port} is in another item, too; remove one of them")
            rules[port] = rule
    return rules


TCP_SETTING: Final = "proxy.tcp_ports"


class TCPPorts(PortList, ConnectedClients):
    """Accepts TCP clients, and connects each client to the endpoint of its port.

    :ivar max_connections: the maximum number of connections to all ports together.
    """

    def __init__(
        self,
        rules: Mapping[int, PortRule],
        endpoints: AssignedPorts,
        *,
        reactor: IReactorTCP,
        streams: RawStreams,
        ids: RequestIds,
        max_unsent: int,
        max_connections: int,
        balancers: LoadBalancers,
    ) -> None:
        """See also :class:`PortList`.

        :param ids: generates the IDs that identify connections in logs.
        :param max_unsent: see :func:`pico.net.listening.limit_unsent`.
        :param balancers: the trusted load balancers, which send a PROXY protocol header.
        """
        PortList.__init__(self, rules, endpoints)
        ConnectedClients.__init__(self)
        self._balancers = balancers
        self._by_port = Counter[int]()
        self._ids = ids
        self._max_unsent = max_unsent
        self.max_connections = max_connections
        self._reactor = reactor
        self._streams = streams

    def _listen(self, host: str, port: int) -> IListeningPort:
        factory = ProxiedPort(
            _Factory(partial(self._accept, port)), self._balancers, partial(log_refusal, f"port {port}")
        )
        return listen_tcp(self._reactor, host, port, factory, setting=TCP_SETTING, max_unsent=self._max_unsent)

    def clients(self, port: int) -> int:
        return self._by_port[port]

    def _accept(self, port: int, transport: IStreamTransport) -> None:
        """Connect a new client to the port's endpoint, or reset the connection if the client is refused."""
        client = transport.getPeer()
        key = self._endpoint_of(port)
        rule = self._rules.get(port)
        host = str(getattr(client, "host", ""))
        if rule is None or key is None:
            reason = "no endpoint"
            detail = "no agent has this port"
        elif self._streams.authorizer.authenticate(attempt := rule.attempt(key, Kind.TCP, f"port {port}", host)):
            transport.abortConnection()
            return
        elif self._by_port[port] >= rule.max_connections:
            reason = "too many connections"
            detail = f"{rule.max_connections} (max_connections in {TCP_SETTING})"
        elif not self._reserve_slot(key.tenant, self.max_connections):
            reason = "too many connections"
            detail = f"{self.max_connections} (proxy.http.max_connections)"
        else:
            connection = TCPClient(
                self._streams,
                attempt,
                Preamble(
                    key, Kind.TCP, format_address(client), self._ids.make(), server=format_address(transport.getHost())
                ),
                via=f"port {port}",
                idle_timeout=rule.idle_timeout,
                on_ended=partial(self._ended, port),
            )
            self._by_port[port] += 1
            self._add(key.tenant, connection)
            hand_over(transport, connection.protocol)
            connection.start()
            return
        log_refusal(f"port {port}", host, reason, detail, endpoint=key.name if key is not None else None)
        transport.abortConnection()

    def _ended(self, port: int, connection: TCPClient) -> None:
        self._by_port[port] -= 1
        self._remove(connection)


class _Factory(Factory):
    """Accepts the clients of a port."""

    noisy = False

    def __init__(self, accept: Callable[[IStreamTransport], None]) -> None:
        self._accept = accept

    def buildProtocol(self, addr: IAddress | None) -> _Accepted:
        return _Accepted(self._accept)


class _Accepted(Protocol):
    """The initial protocol of a connection. It is replaced once the client is connected to an endpoint."""

    def __init__(self, accept: Callable[[IStreamTransport], None]) -> None:
        self._accept = accept

    def connectionMade(self) -> None:
        self._accept(cast(IStreamTransport, self.transport))


UDP_SETTING: Final = "proxy.udp_ports"

#: The maximum number of seconds for which a closing port waits for outstanding responses, and the polling interval.
LAST_RESPONSES: Final = 1.0
_CHECK_INTERVAL: Final = 0.05

#: The reason for dropping a datagram that exceeds its tenant's ``max_bytes_per_second``.
_LIMIT: Final = "limit"

#: An endpoint without upstreams for a session whose port has lost its endpoint, and the settings of a removed port.
_NONE: Final = EndpointKey(DEFAULT_TENANT, "")
_CLOSED: Final = PortRule(None, ())


class UDPPorts(PortList):
    """Accepts UDP clients, and connects each client to the endpoint of its port."""

    def __init__(
        self,
        rules: Mapping[int, PortRule],
        endpoints: AssignedPorts,
        *,
        reactor: IReactorUDP,
        streams: RawStreams,
        metrics: Metrics,
    ) -> None:
        super().__init__(rules, endpoints)
        self._dropped = metrics.counters(
            "pico_proxy_datagrams_dropped",
            "Dropped datagrams from and to UDP clients.",
            ["reason"],
            [(reason,) for reason in (*REASONS, _LIMIT)],
        )
        self._protocols: dict[int, UDPPort] = {}
        self._reactor = reactor
        self._streams = streams

    def configure(self, rules: Mapping[int, PortRule]) -> None:
        """Apply new port settings to new clients, and close unlisted ports. Sessions on other ports continue."""
        super().configure(rules)
        for port, protocol in list(self._protocols.items()):
            if port in rules:
                protocol.settings = _settings_of(rules[port])
            else:
                del self._protocols[port]

    def clients(self, port: int) -> int:
        return len(self._protocols[port].sessions) if port in self._protocols else 0

    async def close(self) -> None:
        """Close the ports as soon as no client waits for a response."""
        clock = self._streams.clock
        end = clock.seconds() + LAST_RESPONSES
        while clock.seconds() < end and any(protocol.awaited for protocol in self._protocols.values()):
            await deferLater(clock, _CHECK_INTERVAL)
        await super().close()

    def _listen(self, host: str, port: int) -> IListeningPort:
        streams = self._streams
        rule = self._rules.get(port)
        protocol = UDPPort(
            lambda session: _Opening(
                streams, self._rules.get(port) or _CLOSED, self._endpoint_of(port) or _NONE, port, protocol, session
            ),
            settings=_settings_of(rule) if rule is not None else UDPSettings(),
            deadlines=streams.deadlines,
            dropped=self._drop,
            admits=partial(self._admits, port),
        )
        listening = listen_udp(self._reactor, host, port, protocol, setting=UDP_SETTING, max_size=MAX_SIZE)
        self._protocols[port] = protocol
        return listening

    def _admits(self, port: int, host: str) -> bool:
        """Return whether a client may start a session. Refusals are silent, because the address may be spoofed."""
        key = self._endpoint_of(port)
        rule = self._rules.get(port)
        if rule is not None and key is not None:
            return self._streams.authorizer.authenticate(rule.attempt(key, Kind.UDP, f"port {port}/udp", host)) is None
        log_refusal(f"port {port}/udp", host, "no endpoint", "no agent has this port")
        return False

    def count_over_limit(self) -> None:
        """Count a datagram that was dropped because of its tenant's limit on bandwidth."""
        self._drop(_LIMIT)

    def _drop(self, reason: str) -> None:
        self._dropped[reason,].value += 1


class _Opening:
    """Opens the tunnel stream of a UDP session, and records the stream's statistics when it ends."""

    def __init__(
        self, streams: RawStreams, rule: PortRule, key: EndpointKey, port: int, protocol: UDPPort, session: UDPSession
    ) -> None:
        server = format_address(protocol.transport.getHost()) if protocol.transport is not None else ""
        client = format_host_port((host_of(session.address), session.address[1]))
        preamble = Preamble(key, Kind.UDP, client, session.id, server=server)
        self._datagrams = DatagramStream(session.respond, self._lost, on_retire=self._leave)
        self._session = session
        attempt = rule.attempt(key, Kind.UDP, f"port {port}/udp", host_of(session.address))
        self._stream = ClientStream(streams, attempt, preamble, self, via=attempt.port)
        self._stream.on_leave = self._datagrams.retire

    def start(self) -> None:
        """Start looking for an upstream that can carry this UDP session."""
        self._stream.start()

    def cancel(self) -> None:
        """Stop opening the stream, because the session has ended."""
        self._stream.cancel()

    def stream_opened(self, stream: TunnelStream) -> None:
        """Forward the datagrams that the client has sent so far over the newly opened tunnel stream."""
        stream.attach(cast(IProtocol, self._datagrams))
        self._session.opened(self._datagrams)

    def stream_failed(self, kind: FailureKind) -> None:
        """Discard the client's datagrams, because no tunnel stream could be opened. The client gets no response."""
        self._session.failed()

    def transferred(self) -> tuple[int, int]:
        return self._datagrams.bytes_sent, self._datagrams.bytes_received

    def _leave(self) -> None:
        self._session.stream_leaves(self._datagrams)

    def _lost(self, reason: Failure) -> None:
        datagrams = self._datagrams
        if datagrams.ended or reason.check(ConnectionDone):
            failure = COMPLETE
        else:
            failure = FailureKind.LOST.value
        self._stream.ended(datagrams.bytes_sent, datagrams.bytes_received, failure)
        self._session.stream_lost(datagrams)


def _settings_of(rule: PortRule) -> UDPSettings:
    return UDPSettings(rule.idle_timeout or UDPSettings().idle_timeout, rule.max_connections)
