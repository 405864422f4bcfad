"""A DNS server for the names ``_acme-challenge.DOMAIN``, which an NS record delegates to the nodes.

The server refuses all other names, so only queries for a served domain cause any work. A response is at most 200 bytes
larger than its query, so the server is of no use for amplification attacks.
"""

from __future__ import annotations

import struct
from collections.abc import Awaitable, Callable, Sequence
from hashlib import sha256
from io import BytesIO
from typing import cast

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IAddress,
    IDelayedCall,
    IListeningPort,
    IReactorTCP,
    IReactorTime,
    IReactorUDP,
    ITCPTransport,
)
from twisted.internet.protocol import DatagramProtocol, Factory, connectionDone
from twisted.logger import Logger
from twisted.names import dns
from twisted.protocols.basic import Int16StringReceiver
from twisted.python.failure import Failure

from pico.errors import ListenError, PicoError
from pico.net.addresses import is_wildcard, outbound_host
from pico.net.listening import listen_tcp, listen_udp
from pico.net.waiters import background
from pico.node.acme.messages import encode

#: Returns the key authorizations of the pending challenges for a domain.
FindChallenges = Callable[[str], Awaitable[Sequence[str]]]

_PREFIX = "_acme-challenge."

#: The TTL of answers in seconds. It is short because the next challenge has a different answer.
_TTL = 1

#: Maximum size of a query, and of a response over UDP, in bytes (RFC 1035 section 4.2.1).
_MAX_SIZE = 512

#: The maximum number of TXT values in a response. An order for a domain and its wildcard needs two.
_MAX_VALUES = 3

#: The maximum number of concurrent queries. Further queries are ignored, and resolvers will retry them.
_MAX_PENDING = 256

#: The timeout in seconds for finding a challenge in the cluster.
_FIND_TIMEOUT = 3.0

#: The limits for TCP: the number of connections, the queries per connection, and a connection's lifetime in seconds.
_MAX_CONNECTIONS = 128
_MAX_QUERIES = 8
_MAX_DURATION = 10

#: Masks for the header flags: the QR and opcode bits, which must be zero in a standard query, and the RD bit, which the
#: response echoes.
_NO_QUERY = 0xF800
_RECURSION = 0x0100

_log = Logger(namespace="acme")


class ChallengeServer:
    """Answers DNS queries for ``dns-01`` challenges, independently of the transport."""

    def __init__(self, serves: Callable[[str], bool], find: FindChallenges, clock: IReactorTime) -> None:
        """:param serves: returns whether the nodes order certificates for a domain, which is given in lower case."""
        self._serves = serves
        self._find = find
        self._clock = clock
        self._pending = 0

    def answer(self, data: bytes, send: Callable[[bytes], object], max_size: int) -> None:
        """Answer a query, unless it is malformed.

        :param send: is called with the response at most once, possibly synchronously.
        :param max_size: the maximum size of the response in bytes; 0 for no limit.
        """
        response = _begin_response(data, max_size)
        if response is None or self._pending >= _MAX_PENDING:
            return
        query = response.queries[0]
        below, _, domain = query.name.name.decode("latin-1").lower().partition(_PREFIX)
        if query.cls != dns.IN or (below and not below.endswith(".")) or not domain or not self._serves(domain):
            response.rCode = dns.EREFUSED
            send(response.toStr())
        elif query.type == dns.TXT and not below:
            self._pending += 1
            found = Deferred.fromCoroutine(self._answer_challenge(response, domain, send))
            background(found.addBoth(self._answered), _log)
        else:
            _answer(response, domain, [_ZONE[query.type](domain)] if query.type in _ZONE and not below else [])
            response.rCode = dns.ENAME if below else dns.OK
            send(response.toStr())

    async def _answer_challenge(self, response: dns.Message, domain: str, send: Callable[[bytes], object]) -> None:
        async def find() -> Sequence[str]:
            return await self._find(domain)

        try:
            found = await Deferred.fromCoroutine(find()).addTimeout(_FIND_TIMEOUT, self._clock, _timed_out)
        except PicoError as error:
            _log.info("cannot answer the DNS query for {domain}: {reason}", domain=domain, reason=str(error))
            response.rCode = dns.ESERVER
        else:
            values = (encode(sha256(each.encode()).digest()) for each in found[:_MAX_VALUES])
            _answer(response, domain, [dns.Record_TXT(value.encode(), ttl=_TTL) for value in values])
        send(response.toStr())

    def _answered(self, result: object) -> object:
        self._pending -= 1
        return result


def listen(
    reactor: IReactorTCP,
    clock: IReactorTime,
    address: tuple[str, int],
    server: ChallengeServer,
    find_host: Callable[[], str] = outbound_host,
) -> Sequence[IListeningPort]:
    """Listen on UDP and TCP.

    :param find_host: returns this machine's outward-facing address. It is the fallback if the wildcard address cannot
        be bound, typically because systemd-resolved uses port 53 of ``127.0.0.53``.
    :raises ListenError: a port cannot be bound.
    """
    host, port = address
    try:
        return _listen(reactor, clock, host, port, server)
    except ListenError:
        host = find_host() if is_wildcard(host) else ""
        if not host:
            raise
    ports = _listen(reactor, clock, host, port, server)
    _log.info("answering DNS queries at {host}; another program has port {port} elsewhere", host=host, port=port)
    return ports


def _listen(
    reactor: IReactorTCP, clock: IReactorTime, host: str, port: int, server: ChallengeServer
) -> Sequence[IListeningPort]:
    setting = "acme.dns_bind_addr"
    streams = listen_tcp(reactor, host, port, _Connections(server, clock), setting=setting)
    try:
        # Both have the same port, also if the system has chosen it.
        bound = cast(IPv4Address, streams.getHost()).port
        udp = IReactorUDP(reactor)
        datagrams = _Datagrams(server)
        # Longer datagrams are truncated, and must not look valid then.
        return listen_udp(udp, host, bound, datagrams, setting=setting, max_size=_MAX_SIZE + 1), streams
    except PicoError:
        streams.stopListening()
        raise


def _begin_response(data: bytes, max_size: int) -> dns.Message | None:
    """Parse a query and return an empty response to it, or ``None`` if the query is malformed.

    Only the question is read. Additional records, such as those of EDNS, are ignored.
    """
    if not dns.Message.headerSize < len(data) <= _MAX_SIZE:
        return None
    number, flags, questions, *others = struct.unpack_from("!6H", data)
    if flags & _NO_QUERY or questions != 1 or others[:2] != [0, 0]:
        return None
    text = BytesIO(data)
    text.seek(dns.Message.headerSize)
    query = dns.Query()
    try:
        query.decode(text)
    except (EOFError, ValueError):
        return None
    recursion = bool(flags & _RECURSION)
    response = dns.Message(number, answer=1, recDes=recursion, auth=True, maxSize=max_size)
    response.queries = [query]
    return response


def _soa(domain: str) -> dns.Record_SOA:
    return dns.Record_SOA(domain, f"hostmaster.{domain}", 1, 3600, 600, 86_400, _TTL, ttl=_TTL)


def _ns(domain: str) -> dns.Record_NS:
    return dns.Record_NS(domain, ttl=_TTL)


#: Functions that create the zone's records other than challenges, by record type.
_ZONE = {dns.SOA: _soa, dns.NS: _ns}


def _answer(response: dns.Message, domain: str, records: Sequence[dns.IEncodableRecord]) -> None:
    """Add answer records to a response. If there are none, add the SOA record for negative caching (RFC 2308)."""
    query = response.queries[0]
    response.answers = [dns.RRHeader(query.name.name, record.TYPE, ttl=_TTL, payload=record) for record in records]
    if not records:
        response.authority = [dns.RRHeader(_PREFIX + domain, dns.SOA, ttl=_TTL, payload=_soa(domain))]


def _timed_out(_: object, seconds: float) -> Sequence[str]:
    raise PicoError(f"no node has answered within {seconds:g}s")


class _Datagrams(DatagramProtocol):
    def __init__(self, server: ChallengeServer) -> None:
        self._server = server

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        self._server.answer(datagram, lambda response: self._send(response, addr), _MAX_SIZE)

    def _send(self, response: bytes, addr: tuple[str, int]) -> None:
        # The port may have been closed in the meantime.
        if self.transport is not None:
            self.transport.write(response, addr)


class _Connections(Factory):
    """Accepts a limited number of connections.

    :ivar count: open connections.
    """

    noisy = False

    def __init__(self, server: ChallengeServer, clock: IReactorTime) -> None:
        self.server = server
        self.clock = clock
        self.count = 0

    def buildProtocol(self, addr: IAddress | None) -> _Connection | None:
        return _Connection(self) if self.count < _MAX_CONNECTIONS else None


class _Connection(Int16StringReceiver):
    """A TCP connection for DNS queries. Its lifetime is limited, whatever the client does."""

    MAX_LENGTH = _MAX_SIZE

    def __init__(self, connections: _Connections) -> None:
        self._connections = connections
        self._queries = 0
        self._end: IDelayedCall | None = None

    def connectionMade(self) -> None:
        self._connections.count += 1
        self._end = self._connections.clock.callLater(_MAX_DURATION, self._transport.abortConnection)

    def stringReceived(self, string: bytes) -> None:  # noqa: N802 - Twisted's name
        self._queries += 1
        if self._queries > _MAX_QUERIES:
            self._transport.loseConnection()
        else:
            self._connections.server.answer(string, self.sendString, 0)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._connections.count -= 1
        if self._end is not None and self._end.active():
            self._end.cancel()

    @property
    def _transport(self) -> ITCPTransport:
        return cast(ITCPTransport, self.transport)
