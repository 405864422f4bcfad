"""Accepts connections from load balancers that send the client's address with the PROXY protocol.

Anyone could write a PROXY header, so only trusted load balancers are believed. They must always send a header:
otherwise a client could send its own through them and claim any address. The header, of version 1 or 2, precedes
everything else, including TLS, even in protocols where the server speaks first.

The wrapped protocol sees the addresses of the client's original connection. So do address allow lists, logs and headers
such as ``X-Forwarded-For``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol, cast

import attrs
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory
from zope.interface import implementer

from pico.config.addresses import is_local
from pico.net.deadlines import Deadlines
from pico.net.first_message import FirstMessage
from pico.net.http.transport import hand_to
from pico.wire.proxy_protocol import Malformed, ProxyHeader, ProxyHeaderReader

#: The timeout for the PROXY header in seconds. Most load balancers send it at once; AWS waits for the client's data.
TIMEOUT: Final = 10.0


class Addresses(Protocol):
    """A set of IP addresses that supports the ``in`` operator."""

    def __contains__(self, host: str, /) -> bool: ...


class _Transport(Protocol):
    def use_addresses(self, peer: IAddress, host: IAddress) -> None: ...


@attrs.define(eq=False)
class LoadBalancers:
    """The load balancers that send the PROXY protocol.

    :ivar trusted: the addresses of the load balancers. The attribute may be replaced at any time.
    """

    trusted: Addresses
    deadlines: Deadlines


@implementer(IProtocolFactory)
class ProxiedPort:
    """Wraps a factory, and reads the PROXY header of each connection from a trusted load balancer first."""

    def __init__(
        self,
        factory: IProtocolFactory,
        balancers: LoadBalancers,
        on_refused: Callable[[str, str, str], None],
        *,
        optional: bool = False,
    ) -> None:
        """:param on_refused: is given the address of a load balancer without a valid header, a fixed text, and the
            reason.
        :param optional: whether load balancers may also connect without a header.
        """
        self.balancers = balancers
        self.factory = factory
        self.on_refused = on_refused
        self.optional = optional

    def buildProtocol(self, addr: IAddress) -> IProtocol | None:
        if getattr(addr, "host", "") in self.balancers.trusted:
            return cast(IProtocol, _Header(self))
        return self.factory.buildProtocol(addr)

    def doStart(self) -> None:
        self.factory.doStart()

    def doStop(self) -> None:
        self.factory.doStop()


class _Header(FirstMessage[ProxyHeader | Malformed]):
    """The protocol of a load balancer's connection until its PROXY protocol header has been read."""

    def __init__(self, port: ProxiedPort) -> None:
        super().__init__(ProxyHeaderReader(), port.balancers.deadlines, TIMEOUT)
        self._port = port

    def message_received(self, message: ProxyHeader | Malformed) -> None:
        if isinstance(message, ProxyHeader):
            self._use_addresses(message)
        elif not message.missing:
            self._refuse("invalid PROXY header", message.reason)
            return
        elif not self._port.optional:
            detail = "it is in proxy_protocol_from, so it must send one, also in health checks"
            self._refuse("no PROXY header", detail)
            return
        hand_to(self._port.factory, self.transport)

    def timed_out(self) -> None:
        self._refuse(
            "no PROXY header",
            f"it has sent none in {TIMEOUT:g} seconds; if the server speaks first, it must not wait for the client",
        )

    def _use_addresses(self, header: ProxyHeader) -> None:
        client = header.client
        server = header.server
        # If a client is on the load balancer's own machine, its address may mean this machine here: 127.0.0.1.
        if client is not None and server is not None and client[0] != server[0] and not is_local(client[0]):
            cast(_Transport, self.transport).use_addresses(_address(client), _address(server))

    def _refuse(self, reason: str, detail: str) -> None:
        self._port.on_refused(str(getattr(self.transport.getPeer(), "host", "")), reason, detail)
        self.transport.abortConnection()


def _address(end: tuple[str, int]) -> IPv4Address | IPv6Address:
    return IPv6Address("TCP", *end) if ":" in end[0] else IPv4Address("TCP", *end)
