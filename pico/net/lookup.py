"""Resolves hostnames."""

from __future__ import annotations

from weakref import WeakValueDictionary

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import DNSLookupError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IAddress, IHostnameResolver, IHostResolution, IResolutionReceiver
from zope.interface import implementer

from pico.net.waiters import Waiters

IPAddress = IPv4Address | IPv6Address


def is_address(host: str) -> bool:
    """Whether a host is an IPv4 or IPv6 address, which needs no lookup."""
    return isIPAddress(host) or isIPv6Address(host)


def look_up(resolver: IHostnameResolver, name: str, port: int = 0, transport: str = "TCP") -> Deferred[list[IPAddress]]:
    """Look up a name.

    Calls share a lookup that is in progress, so a slow name occupies only one of the resolver's threads.

    :param transport: ``TCP`` or ``UDP``.
    :return: fires with at least one address, or fails with :class:`~twisted.internet.error.DNSLookupError`. If it is
        cancelled, the lookup continues, because Twisted cannot cancel it, and the result is ignored.
    """
    try:
        name.encode("idna")
    except UnicodeError:
        return fail(DNSLookupError(f"not a name: {name}"))
    key = (id(resolver), name, port, transport)
    if (lookup := _LOOKUPS.get(key)) is not None and not lookup.is_complete:
        return lookup.wait()
    lookup = _Lookup(resolver, name)
    found = lookup.wait()
    resolver.resolveHostName(lookup, name, port, transportSemantics=transport)
    _LOOKUPS[key] = lookup
    return found


class LookupTimeout(ConnectTimeout):
    """A connection has timed out before its name was resolved."""

    def __init__(self) -> None:
        super().__init__(string="DNS has not resolved the name")  # type: ignore[no-untyped-call]  # Twisted's


@implementer(IResolutionReceiver)
class _Lookup:
    def __init__(self, resolver: IHostnameResolver, name: str) -> None:
        self.is_complete = False
        self._resolver = resolver  # Its ID must not be reused.
        self._name = name
        self._found: list[IPAddress] = []
        self._completed: Waiters[None] = Waiters()

    def wait(self) -> Deferred[list[IPAddress]]:
        return self._completed.wait().addCallback(self._result)

    def _result(self, _: None) -> list[IPAddress]:
        if not self._found:
            raise DNSLookupError(f"no address for the name {self._name}")
        return list(self._found)

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:  # noqa: N802, N803 - Twisted's names
        pass

    def addressResolved(self, address: IAddress) -> None:  # noqa: N802 - Twisted's name
        if isinstance(address, IPv4Address | IPv6Address):
            self._found.append(address)

    def resolutionComplete(self) -> None:  # noqa: N802 - Twisted's name
        self.is_complete = True
        self._completed.notify(None)


#: The lookups that a resolver is working on.
_LOOKUPS: WeakValueDictionary[tuple[int, str, int, str], _Lookup] = WeakValueDictionary()
