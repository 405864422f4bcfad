"""Connects the processes of one node while a new process replaces an old process; see :mod:`pico.node.parent`.

To other nodes, each process is a separate node, and all share one address. Only the serving process reads from the
gossip port, and it forwards datagrams that are addressed to the other processes. It cannot forward connections, because
a handshake does not say which node it is for. Each process therefore also has private loopback ports. The serving
process publishes the endpoints for which the other processes still have tunnels, and relays requests to them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import cast

from twisted.internet.defer import DeferredList, maybeDeferred
from twisted.internet.error import MessageLengthError
from twisted.internet.interfaces import IListeningPort, IProtocolFactory, IReactorTCP, IReactorUDP, IUDPTransport
from twisted.internet.protocol import DatagramProtocol

from pico.base.names import EndpointKey, NodeId
from pico.net.addresses import port_of
from pico.net.listening import listen_tcp, listen_udp
from pico.net.lookup import is_address
from pico.node.cluster.member_table import LOCAL_HOST, Entry, MemberTable
from pico.node.cluster.published import Served
from pico.node.cluster.relay import LocalUpstreams
from pico.node.cluster.remote import RemoteUpstreams
from pico.node.cluster.replicas import is_wanted
from pico.node.gossip.messages import Address
from pico.node.gossip.sessions import read_header
from pico.node.gossip.udp import MAX_DATAGRAM, Gossip
from pico.tunnel.stream_pool import StreamPool

_SETTING = "workers"


class Processes(DatagramProtocol):
    """The loopback ports on which this process receives links and forwarded gossip from the node's other processes.

    :ivar port: the TCP port for links; 0 before :meth:`open`.
    """

    noisy = False

    def __init__(self, gossip: Gossip, table: MemberTable) -> None:
        self._gossip = gossip
        self._table = table
        self._ports: list[IListeningPort] = []
        self.port = 0

    def open(self, reactor: IReactorTCP, links: IProtocolFactory) -> str:
        """Listen on a TCP port and a UDP port of the loopback interface.

        :return: the value to publish under the gossip key ``process``: the node's tag and both port numbers.
        :raises pico.errors.ListenError: there is no free port.
        """
        tcp = listen_tcp(reactor, LOCAL_HOST, 0, links, setting=_SETTING)
        self._ports.append(tcp)
        udp = listen_udp(cast(IReactorUDP, reactor), LOCAL_HOST, 0, self, setting=_SETTING, max_size=MAX_DATAGRAM)
        self._ports.append(udp)
        self.port = port_of(tcp.getHost())
        return f"{self._table.own_tag} {self.port} {port_of(udp.getHost())}"

    async def close(self) -> None:
        ports = self._ports
        self._ports = []
        await DeferredList([maybeDeferred(port.stopListening) for port in ports], consumeErrors=True)

    def pass_on(self, datagram: bytes, source: Address) -> bool:
        """Forward a datagram if it is addressed to another process of this node, and return whether it is."""
        header = read_header(datagram)
        peer = self._gossip.member.peers.get(header.receiver) if header is not None else None
        entry = self._table.find(NodeId(peer.id)) if peer is not None else None
        if entry is None or not entry.udp_port or not self._ports:
            return False
        # A datagram that becomes too long with its source address is dropped, which gossip tolerates.
        with suppress(OSError, MessageLengthError):
            cast(IUDPTransport, self.transport).write(pack(datagram, source), (LOCAL_HOST, entry.udp_port))
        return True

    def datagramReceived(self, datagram: bytes, addr: Address) -> None:
        passed = unpack(datagram)
        if passed is not None:
            self._gossip.receive(*passed)


def pack(datagram: bytes, source: Address) -> bytes:
    """Prefix a datagram with its source address, for forwarding to another process."""
    host, port = source
    return f"{host} {port}\n".encode() + datagram


def unpack(data: bytes) -> tuple[bytes, Address] | None:
    """Split a forwarded datagram into the original datagram and its source address. Return ``None`` if it is
    malformed.
    """
    source, _, datagram = data.partition(b"\n")
    host, _, port = source.decode("ascii", "replace").partition(" ")
    # Names would be looked up for a response.
    valid = is_address(host) and port.isdigit() and len(port) < 6 and 0 < int(port) < 65_536
    return (datagram, (host, int(port))) if valid else None


class NodeUpstreams:
    """Selects among the tunnels of this process and, while this process is serving, the tunnels of the node's other
    processes. Implements :class:`~pico.node.cluster.relay.LocalUpstreams`.

    :ivar is_serving: whether this process has the node's port.
    """

    def __init__(self, own: LocalUpstreams, remotes: RemoteUpstreams, table: MemberTable) -> None:
        self._own = own
        self._remotes = remotes
        self._table = table
        self.is_serving = False

    def served(self, key: EndpointKey) -> Served | None:
        """Return how another process of this node serves an endpoint, or ``None`` if none does or this process is not
        serving.
        """
        found = (entry.served.get(key) for entry in self._processes() if entry.serves) if self.is_serving else ()
        return next(filter(None, found), None)

    @property
    def has_others(self) -> bool:
        """Whether the node has other processes now."""
        return any(True for _ in self._processes())

    def endpoints(self) -> list[EndpointKey]:
        """The endpoints of the other processes."""
        return [key for entry in self._processes() for key in entry.served]

    def choose(self, key: EndpointKey, tried: Sequence[object], replica: str = "") -> StreamPool | None:
        own = self._own.choose(key, tried, replica)
        if own is not None or self.served(key) is None:
            return own
        processes = {entry.peer.id for entry in self._processes()}
        others = (each for each in self._remotes.of(key) if each.location.peer.id in processes)
        return next((each for each in others if each not in tried and is_wanted(each.replica, replica)), None)

    def report_failed(self, key: EndpointKey, numbers: Sequence[int]) -> None:
        self._own.report_failed(key, numbers)

    def _processes(self) -> Iterator[Entry]:
        return (entry for entry in self._table.entries if entry.udp_port)
