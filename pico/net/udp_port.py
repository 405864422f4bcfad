"""A UDP port that gives each client a session, whose datagrams travel over a stream.

UDP has no end of connection, and source addresses can be forged. So losing a session is cheap: the client's next
datagram starts a new session. The number of sessions is limited in total and per network, and the oldest sessions are
evicted first. Datagrams are dropped instead of queued, except for a few that wait for a new session's stream.

The port differs from Twisted's UDP port in two ways:

- It reads a limited number of datagrams per reactor iteration. Twisted limits only their bytes, so a flood of empty
  datagrams would stop everything else.
- If it listens on all addresses, :meth:`DatagramPort.answer` replies from the address that the client sent to.
  Otherwise the system would choose the source address, and clients ignore replies from an unexpected address.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable
from errno import ECONNREFUSED, ECONNRESET, EINTR, EWOULDBLOCK
from ipaddress import IPv4Address, ip_address
from itertools import islice
from typing import Final, Protocol

import attrs
from twisted.internet import udp
from twisted.internet.error import MessageLengthError
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger

from pico.net.addresses import connection_id, format_host_port
from pico.net.datagrams import DatagramStream
from pico.net.deadlines import Deadlines
from pico.net.kept_ports import allow_overlap
from pico.net.transport import unmapped

_log: Final = Logger(namespace="net")

#: Datagrams read in one turn.
MAX_READS: Final = 64

#: The size of ``in6_pktinfo``, which holds an address and an interface index.
_PKTINFO_SIZE: Final = 20
_LINK_LOCAL: Final = b"\xfe\x80"


class DatagramPort(udp.Port):
    """A UDP port that can reply from the local address to which a datagram was sent.

    :ivar asked: the destination address of the datagram that is being delivered, to be passed to :meth:`answer`; empty
        if the port has only one address.
    :ivar overlaps: see :class:`pico.net.listening.DirectPort`.
    """

    asked = b""
    overlaps = False

    def createInternetSocket(self) -> socket.socket:
        made: socket.socket = udp.Port.createInternetSocket(self)
        if self.overlaps:
            allow_overlap(made)
        if self.interface == "::":
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            if sys.platform == "linux":  # others do not accept IPv4 addresses here
                made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        return made

    def doRead(self) -> None:
        """Read a limited number of datagrams and pass each to the protocol, recording in :attr:`asked` the local
        address to which it was sent.
        """
        if sys.platform == "win32":  # has no recvmsg
            udp.Port.doRead(self)
            return
        receive = self.socket.recvmsg
        size = self.maxPacketSize
        space = socket.CMSG_SPACE(_PKTINFO_SIZE)
        for _ in range(MAX_READS):
            try:
                datagram, ancillary, _, address = receive(size, space)
            except OSError as error:
                if error.errno not in (EWOULDBLOCK, EINTR, ECONNREFUSED, ECONNRESET):
                    raise
                return
            self.asked = ancillary[0][2] if ancillary else b""
            try:
                self.protocol.datagramReceived(datagram, address[:2])
            except Exception:
                _log.failure("a protocol failed to process a datagram")

    def answer(self, datagram: bytes, address: tuple[str, int], asked: bytes) -> None:
        """Send a datagram from the local address to which the client has sent.

        :param asked: the value of :attr:`asked` when the client's datagram was received.
        :raises OSError: the datagram cannot be sent.
        """
        if sys.platform == "win32" or not asked:
            self.socket.sendto(datagram, address)
            return
        # Only link-local addresses need the interface; other answers may take another way.
        source = asked if asked.startswith(_LINK_LOCAL) else asked[:16] + bytes(4)
        self.socket.sendmsg([datagram], [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, source)], 0, address)


#: The size of the read buffer in bytes, which is enough for any datagram.
MAX_SIZE: Final = 65_536

#: The idle timeout in seconds of a session that has received at most one response, such as a DNS query.
BRIEF: Final = 15.0

#: The maximum number and total size of a client's datagrams that are queued until its stream is open.
MAX_EARLY: Final = 16
MAX_EARLY_BYTES: Final = 65_536

#: Sessions that wait for their stream at a time.
MAX_OPENING: Final = 512

#: A session with several responses is not evicted for this many seconds after its last datagram. If this time were
#: long, a few forged addresses could lock out all other clients.
IN_USE: Final = 1.0

#: The maximum number of sessions that are examined to find a session to evict.
_MAX_SKIPPED: Final = 16

#: Seconds between checks for idle sessions.
_SWEEP_INTERVAL: Final = 1.0

#: Reasons for dropping a datagram.
FULL: Final = "full"
NOT_ALLOWED: Final = "not allowed"
NO_STREAM: Final = "no stream"
SESSIONS: Final = "too many sessions"
UNSENT: Final = "unsent"
REASONS: Final = (FULL, NOT_ALLOWED, NO_STREAM, SESSIONS, UNSENT)


@attrs.frozen
class UDPSettings:
    """The limits of a UDP port's sessions.

    :ivar idle_timeout: seconds without a datagram after which a session ends.
    :ivar max_sessions: the maximum number of concurrent sessions.
    :ivar network_share: the fraction of the sessions that one network may use. A network is a /24 in IPv4, and in IPv6
        a /56, which many providers assign to one customer.
    """

    idle_timeout: float = 60.0
    max_sessions: int = 10_000
    network_share: float = 0.25


class Opening(Protocol):
    """An attempt to open the stream that will carry a UDP client's datagrams."""

    def start(self) -> None:
        """Start the attempt. It calls :meth:`UDPSession.opened` or :meth:`UDPSession.failed` once, maybe
        synchronously.
        """

    def cancel(self) -> None:
        """Cancel the attempt, because the stream is no longer needed."""


class UDPSession:
    """The state of one client of a UDP port.

    :ivar address: the client's address, as the socket reports it.
    :ivar asked: the local address that the client has sent to; see :mod:`pico.net.udp_port`.
    :ivar last_datagram_at: the time of the last datagram in either direction.
    :ivar id: the unguessable request ID that all streams of the session use.
    :ivar responses: the number of datagrams for the client so far.
    :ivar waits: whether the last datagram came from the client.
    """

    __slots__ = (
        "_early",
        "_early_bytes",
        "_opening",
        "_port",
        "_stream",
        "address",
        "asked",
        "id",
        "last_datagram_at",
        "network",
        "responses",
        "waits",
    )

    def __init__(self, port: UDPPort, address: tuple[str, int], network: int) -> None:
        self._early: list[bytes] = []
        self._early_bytes = 0
        self._opening: Opening | None = None
        self._port = port
        self._stream: DatagramStream | None = None
        self.address = address
        self.asked = b""
        self.last_datagram_at = 0.0
        self.id = connection_id(format_host_port((host_of(address), address[1])))
        self.network = network
        self.responses = 0
        self.waits = False

    @property
    def lasting(self) -> bool:
        """Whether the client has got more than one response, so that it would notice the session's end."""
        return self.responses > 1

    def datagram_received(self, datagram: bytes) -> None:
        """Send a datagram of the client, or drop it."""
        self.waits = True
        if self._stream is not None:
            if not self._stream.send(datagram):
                self._port.dropped(FULL)
        elif len(self._early) >= MAX_EARLY or self._early_bytes + len(datagram) > MAX_EARLY_BYTES:
            self._port.dropped(FULL)
        else:
            self._early.append(datagram)
            self._early_bytes += len(datagram)
            if self._opening is None:
                self._open()

    def respond(self, datagram: bytes) -> None:
        """Send a datagram to the client."""
        self.responses += 1
        self.waits = False
        self._port.send(datagram, self)

    def end(self) -> None:
        """End the session, abort its stream, and remove it from the port."""
        opening = self._opening
        self._opening = None
        stream = self._stream
        self._stream = None
        if opening is not None:
            self._port.opening -= 1
            opening.cancel()
        if stream is not None:
            stream.abort()
        self._drop_early(NO_STREAM)
        self._port.forget(self)

    # The stream

    def opened(self, stream: DatagramStream) -> None:
        """Start using a newly opened stream, and send the queued datagrams."""
        self._opening = None
        self._port.opening -= 1
        self._stream = stream
        for datagram in self._early:
            stream.send(datagram)
        self._early.clear()
        self._early_bytes = 0
        if stream.retired:
            self.stream_leaves(stream)

    def failed(self) -> None:
        """Handle a failure to open a stream by dropping the queued datagrams. The next datagram tries again."""
        self._opening = None
        self._port.opening -= 1
        self._give_up(NO_STREAM)

    def stream_leaves(self, stream: DatagramStream) -> None:
        """Stop sending on a stream whose peer is shutting down. Replies can still arrive on that stream."""
        stream.finish()
        self.stream_lost(stream)

    def stream_lost(self, stream: DatagramStream) -> None:
        """Handle the loss of a stream. If the service may send more datagrams, open a new stream at once."""
        if stream is self._stream:
            self._stream = None
            if self.lasting and stream.received:
                self._open()
            else:
                self._give_up(NO_STREAM)

    def _open(self) -> None:
        port = self._port
        if port.opening >= MAX_OPENING:
            self._give_up(SESSIONS)
            return
        port.opening += 1
        self._opening = opening = port.make_opening(self)
        opening.start()

    def _give_up(self, reason: str) -> None:
        self._drop_early(reason)
        if not self.lasting:
            self._port.forget(self)

    def _drop_early(self, reason: str) -> None:
        for _ in self._early:
            self._port.dropped(reason)
        self._early.clear()
        self._early_bytes = 0


class UDPPort(DatagramProtocol):
    """The datagram protocol that manages the client sessions of a UDP port.

    :ivar dropped: called with one of :data:`REASONS` for each datagram that is dropped.
    :ivar make_opening: creates an attempt to open a stream for a session.
    :ivar opening: the number of sessions that wait for their stream.
    :ivar sessions: the sessions, by client address.
    :ivar settings: the limits of the sessions.
    """

    noisy = False

    def __init__(
        self,
        make_opening: Callable[[UDPSession], Opening],
        *,
        settings: UDPSettings,
        deadlines: Deadlines,
        dropped: Callable[[str], object],
        admits: Callable[[str], bool],
    ) -> None:
        """:param admits: whether the client at an address may have a session."""
        self._admits = admits
        self._clock = deadlines.clock
        #: The transport, unless it is one of a test.
        self._port: DatagramPort | None = None
        self._networks: dict[int, dict[tuple[str, int], UDPSession]] = {}
        self._sweep_deadline = deadlines.watch(self._sweep)
        self.dropped = dropped
        self.make_opening = make_opening
        self.opening = 0
        self.sessions: dict[tuple[str, int], UDPSession] = {}
        self.settings = settings

    @property
    def awaited(self) -> bool:
        """Whether any UDP client has sent a datagram and is still waiting for a response."""
        return any(session.waits for session in self.sessions.values())

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        session = self.sessions.get(addr)
        if session is None:
            if not self._admits(host_of(addr)):
                self.dropped(NOT_ALLOWED)
                return
            session = self._add(addr)
            if session is None:
                self.dropped(SESSIONS)
                return
        session.last_datagram_at = self._clock.seconds()
        if self._port is not None:
            session.asked = self._port.asked
        session.datagram_received(datagram)

    def send(self, datagram: bytes, session: UDPSession) -> None:
        """Send a datagram to a client, or drop it."""
        session.last_datagram_at = self._clock.seconds()
        try:
            if self._port is not None:
                self._port.answer(datagram, session.address, session.asked)
            elif self.transport is not None:
                self.transport.write(datagram, session.address)
        except (OSError, MessageLengthError):
            self.dropped(UNSENT)

    def forget(self, session: UDPSession) -> None:
        """Remove a session that has ended."""
        if self.sessions.get(session.address) is session:
            del self.sessions[session.address]
            neighbours = self._networks[session.network]
            del neighbours[session.address]
            if not neighbours:
                del self._networks[session.network]

    def startProtocol(self) -> None:
        transport: object = self.transport
        self._port = transport if isinstance(transport, DatagramPort) else None

    def stopProtocol(self) -> None:
        """End all sessions, because the port was closed."""
        self._port = None
        self._sweep_deadline.cancel()
        for session in list(self.sessions.values()):
            session.end()

    def _add(self, address: tuple[str, int]) -> UDPSession | None:
        """Create the session of a new UDP client, unless the limit on sessions leaves no room for it."""
        network = network_of(host_of(address))
        limit = self.settings.max_sessions
        neighbours = self._networks.get(network, {})
        if not self._make_room(neighbours, max(1, int(limit * self.settings.network_share))):
            return None
        if not self._make_room(self.sessions, limit):
            return None
        if not self.sessions:
            self._sweep_deadline.set(_SWEEP_INTERVAL)
        session = self.sessions[address] = UDPSession(self, address, network)
        self._networks.setdefault(network, {})[address] = session
        return session

    def _make_room(self, sessions: dict[tuple[str, int], UDPSession], limit: int) -> bool:
        """Evict the oldest session that is not in use if the limit is reached. Return whether a slot is free."""
        if len(sessions) < limit:
            return True
        now = self._clock.seconds()
        for address in list(islice(sessions, _MAX_SKIPPED)):
            session = sessions[address]
            if not session.lasting or now - session.last_datagram_at >= IN_USE:
                session.end()
                return True
            # It is considered again after all others.
            sessions[address] = sessions.pop(address)
        return False

    def _sweep(self) -> None:
        now = self._clock.seconds()
        idle = self.settings.idle_timeout
        brief = min(BRIEF, idle)
        for session in list(self.sessions.values()):
            if now - session.last_datagram_at >= (idle if session.lasting else brief):
                session.end()
        if self.sessions:
            self._sweep_deadline.set(_SWEEP_INTERVAL)


def host_of(address: tuple[str, int]) -> str:
    """Return the IP address of a client; an IPv4 one even if the socket is for IPv6."""
    return str(unmapped(address)[0])


def network_of(host: str) -> int:
    """Return the /24 prefix of an IPv4 address, or the /56 prefix of an IPv6 address, as an integer."""
    address = ip_address(host)
    return int(address) >> (8 if isinstance(address, IPv4Address) else 72)
