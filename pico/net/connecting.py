"""Opens TCP connections, with the transports of :mod:`pico.net.transport`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

import attrs
from twisted.internet import tcp
from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.endpoints import TCP4ClientEndpoint, TCP6ClientEndpoint
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IAddress,
    IConnector,
    IDelayedCall,
    IProtocol,
    IProtocolFactory,
    IReactorPluggableNameResolver,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
)
from twisted.internet.posixbase import PosixReactorBase
from twisted.internet.protocol import ClientFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.net.attempts import DialAttempt, limit_segments
from pico.net.lookup import IPAddress, LookupTimeout, look_up
from pico.net.transport import DirectClient

#: Returns those addresses of a host that may be dialled, or raises :class:`OSError` if there is none.
Permit = Callable[[list[IPAddress]], list[IPAddress]]

#: Seconds after which the next address of a name is tried as well (RFC 8305 section 5).
ATTEMPT_DELAY = 0.25


def make_client_endpoint(
    reactor: IReactorTCP,
    host: str,
    port: int,
    timeout: float = 30.0,
    random_bytes: Callable[[int], bytes] | None = None,
    attempt: DialAttempt | None = None,
    permit: Permit | None = None,
) -> IStreamClientEndpoint:
    """Make an endpoint that connects to an address or name. All addresses of a name are tried in parallel (RFC 8305).

    :param timeout: seconds, including name resolution, after which the attempt fails with
        :class:`twisted.internet.error.TimeoutError`.
    :param random_bytes: if given, each connection begins with a random one of the name's addresses. Otherwise it is the
        one that the system prefers, often always the same.
    :param attempt: for an endpoint that is used once, to reach a node.
    """
    return _DirectEndpoint(reactor, host, port, timeout, random_bytes, attempt, permit)


class _DirectConnector(tcp.Connector):
    """A connector that uses :class:`~pico.net.transport.DirectClient` as its transport.

    :ivar built: the protocol that the factory has built.
    """

    built: IProtocol | None = None
    segment_size = 0

    def _makeTransport(self) -> DirectClient:
        # Its constructor is Twisted's, which has no types.
        made = DirectClient(  # type: ignore[no-untyped-call]
            self.host, self.port, self.bindAddress, self, self.reactor
        )
        # The socket connects in the reactor's next iteration. It is missing if the process has too many.
        if self.segment_size and getattr(made, "socket", None) is not None:
            limit_segments(made.socket, self.segment_size)
        return made

    def buildProtocol(self, addr: IAddress) -> IProtocol | None:
        self.built = tcp.Connector.buildProtocol(self, addr)
        return self.built

    def connectionFailed(self, reason: Failure) -> None:  # noqa: N802 - Twisted's name
        tcp.Connector.connectionFailed(self, reason)
        self._release()

    def connectionLost(self, reason: Failure) -> None:
        tcp.Connector.connectionLost(self, reason)
        self._release()

    def _release(self) -> None:
        """Break reference cycles: Twisted's factory and transport refer to this connector."""
        self.transport = self.built = None
        del self.factory


@attrs.frozen
class _DirectReactor:
    """The part of a reactor that Twisted's client endpoints need, with our own connector."""

    _reactor: PosixReactorBase
    _segment_size: int

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: ClientFactory,
        timeout: float = 30.0,
        bindAddress: tuple[str, int] | None = None,  # noqa: N803 - Twisted's name
    ) -> IConnector:
        connector = _DirectConnector(host, port, factory, timeout, bindAddress, self._reactor)
        connector.segment_size = self._segment_size
        connector.connect()
        return connector


@implementer(IStreamClientEndpoint)
@attrs.frozen
class _DirectEndpoint:
    _reactor: IReactorTCP
    _host: str
    _port: int
    _timeout: float
    _random_bytes: Callable[[int], bytes] | None
    _attempt: DialAttempt | None
    _permit: Permit | None

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        reactor: object = self._reactor
        attempt = self._attempt
        if isinstance(reactor, PosixReactorBase):
            reactor = _DirectReactor(reactor, attempt.segment_size if attempt is not None else 0)
        clock = IReactorTime(self._reactor)
        is_resolved = False

        def dial(address: IPAddress) -> Deferred[IProtocol]:
            endpoint: IStreamClientEndpoint
            if isinstance(address, IPv4Address):
                endpoint = TCP4ClientEndpoint(reactor, address.host, address.port, self._timeout)
            else:
                endpoint = TCP6ClientEndpoint(reactor, address.host, address.port, self._timeout)
            return endpoint.connect(protocolFactory).addCallback(connected, address)

        def connected(protocol: IProtocol, address: IPAddress) -> IProtocol:
            if attempt is not None:
                attempt.address = address.host
            return _unwrapped(protocol)

        def race(addresses: list[IPAddress]) -> Deferred[IProtocol]:
            nonlocal is_resolved
            is_resolved = True
            permitted = addresses if self._permit is None else self._permit(addresses)
            return Race(dial, self._ordered(permitted), clock, delay=ATTEMPT_DELAY).won

        def timed_out(result: object, timeout: float) -> Failure:
            return Failure(ConnectTimeout()) if is_resolved else Failure(LookupTimeout())

        return self._addresses().addCallback(race).addTimeout(self._timeout, clock, timed_out)

    def _ordered(self, addresses: list[IPAddress]) -> list[IPAddress]:
        random_bytes = self._random_bytes
        if random_bytes is not None:
            # The system knows whether IPv6 has a route.
            preferred = type(addresses[0])
            addresses = sorted(addresses, key=lambda address: (type(address) is not preferred, random_bytes(4)))
        if self._attempt is None:
            return addresses
        return self._attempt.sort(addresses, lambda address: address.host)

    def _addresses(self) -> Deferred[list[IPAddress]]:
        if isIPAddress(self._host):
            return succeed([IPv4Address("TCP", self._host, self._port)])
        if isIPv6Address(self._host):
            return succeed([IPv6Address("TCP", self._host, self._port)])
        return look_up(IReactorPluggableNameResolver(self._reactor).nameResolver, self._host, self._port)


def _unwrapped(protocol: IProtocol) -> IProtocol:
    # Twisted's endpoints put a protocol between the transport and ours, to learn when it is connected. Remove it,
    # because every read would pass through it.
    transport = getattr(protocol, "transport", None)
    if isinstance(transport, DirectClient) and transport.protocol is transport.connector.built:
        transport.protocol = protocol
    return protocol


Destination = TypeVar("Destination")
Connection = TypeVar("Connection")


class Race(Generic[Destination, Connection]):
    """Tries destinations in order, starting the next attempt when one fails or is slow (RFC 8305 section 5).

    Twisted's ``HostnameEndpoint`` also waits after a failure, which delays every connection to ``localhost`` if a
    service listens only on IPv4.

    :ivar won: fires with the first connection, or fails with the last error. Cancelling it cancels all attempts.
    """

    def __init__(
        self,
        dial: Callable[[Destination], Deferred[Connection]],
        destinations: Iterable[Destination],
        clock: IReactorTime,
        *,
        delay: float,
        slow_timeout: float = 0.0,
    ) -> None:
        """:param delay: seconds after which an attempt counts as slow. It still wins if it succeeds first.
        :param slow_timeout: seconds to wait for slow attempts after all others have failed; 0 for as long as they take.
        """
        self.won: Deferred[Connection] = Deferred(lambda d: self._stop())
        self._dial = dial
        self._left = list(destinations)
        self._clock = clock
        self._delay = delay
        self._slow_timeout = slow_timeout
        self._pending: list[Deferred[Connection]] = []
        self._timer: IDelayedCall | None = None
        self._over = False
        self._next()

    def _next(self) -> None:
        attempt = self._dial(self._left.pop(0))
        self._pending.append(attempt)
        self._timer = self._clock.callLater(self._delay, self._next) if self._left else None
        attempt.addBoth(self._ended, attempt)

    def _ended(self, result: Connection | Failure, attempt: Deferred[Connection]) -> None:
        self._pending.remove(attempt)
        if self._over:
            return
        if not isinstance(result, Failure):
            self._stop()
            self.won.callback(result)
        elif self._left:
            self._stop_timer()
            self._next()
        elif not self._pending:
            self._give_up(result)
        elif self._slow_timeout:
            self._stop_timer()
            self._timer = self._clock.callLater(self._slow_timeout, self._give_up, result)

    def _give_up(self, error: Failure) -> None:
        self._stop()
        self.won.errback(error)

    def _stop(self) -> None:
        self._over = True
        self._stop_timer()
        for attempt in list(self._pending):
            attempt.cancel()

    def _stop_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
