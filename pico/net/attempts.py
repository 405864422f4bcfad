"""Chooses the address and the socket options of each attempt to connect to a node, on Twisted and on asyncio.

An address can accept TCP connections and still be useless, for example if its path drops large packets. So an attempt
lasts until the node has responded, and its result decides which address the next attempt begins with.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeVar

import attrs

from pico.errors import ConfigError

_T = TypeVar("_T")

#: The maximum number of failed addresses that are remembered.
_MAX_FAILED: Final = 16


def _is_ipv6(address: str) -> bool:
    return ":" in address


@attrs.define
class AddressOrder:
    """Remembers the addresses at which handshakes have failed, so that the others are tried first.

    A success clears the list, because tunnels should spread over all addresses of a name. The family of the last failed
    address stays behind the other family until a handshake fails there too.

    :ivar failed: the addresses that have failed since the last success, the oldest first.
    """

    failed: Sequence[str] = ()
    _avoids_ipv6: bool | None = None

    def rank(self, address: str) -> tuple[int, bool]:
        """Return a key that sorts the address to try first before the others."""
        position = self.failed.index(address) if address in self.failed else -1
        return position, _is_ipv6(address) is self._avoids_ipv6

    def record(self, address: str, *, worked: bool) -> None:
        if worked:
            self.failed = ()
        else:
            self.failed = [*(each for each in self.failed if each != address), address][-_MAX_FAILED:]
            self._avoids_ipv6 = _is_ipv6(address)


@attrs.define
class DialAttempt:
    """One attempt to reach a node, or its proxy. The caller reports the result with :meth:`end`.

    :ivar segment_size: the largest TCP segment in both directions, in bytes; 0 leaves that to the system.
    :ivar skipped: the addresses not to try.
    :ivar address: the address that has accepted the TCP connection; empty until then.
    """

    order: AddressOrder
    segment_size: int = 0
    skipped: Sequence[str] = ()
    address: str = ""
    _found: Sequence[str] = ()

    def sort(self, found: Iterable[_T], address_of: Callable[[_T], str]) -> list[_T]:
        """Return the results of a name lookup in the order in which to try them."""
        every = list(found)
        left = [each for each in every if address_of(each) not in self.skipped] or every
        ordered = sorted(left, key=lambda each: self.order.rank(address_of(each)))
        self._found = [*map(address_of, ordered)]
        return ordered

    def end(self, *, reached_node: bool) -> None:
        if self.address:
            self.order.record(self.address, worked=reached_node)

    @property
    def has_alternative(self) -> bool:
        """Whether the handshake has failed, and the name has another address."""
        return self.address in self.order.failed and any(each != self.address for each in self._found)


def limit_segments(made: socket.socket, size: int) -> None:
    """Limit the TCP segments of a socket that is not connected yet. Its SYN tells the peer the limit.

    :param size: bytes; 0 does nothing.
    :raises ConfigError: the system does not allow this.
    """
    try:
        if size:
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, size)
    except (AttributeError, OSError):
        raise ConfigError(
            f"connect.max_segment_size: this system does not accept {size}; remove the setting, and lower the MTU of "
            "the network interface instead"
        ) from None


def check_segment_size(size: int) -> None:
    """Raise :class:`ConfigError` now if :func:`limit_segments` would raise it for each connection."""
    if size:
        with socket.socket() as trial:
            limit_segments(trial, size)
