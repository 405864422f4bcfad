"""Seeds: the addresses at which a member looks for others."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Collection, Sequence
from random import Random

from pico.node.gossip.config import Timing
from pico.node.gossip.messages import Address

#: Seeds that are contacted at once.
_MAX_SEEDS = 3

_PORT = re.compile(r"[0-9]{1,5}")
_NAME = re.compile(r"[A-Za-z0-9_](?:[A-Za-z0-9._-]*[A-Za-z0-9_])?\.?")


def parse_seed(text: str, default_port: int) -> Address:
    """Parse ``host``, ``host:port``, ``10.0.0.1``, ``::1``, ``[::1]`` or ``[::1]:port``.

    :raises ValueError: it is none of these.
    """
    host = text.strip()
    port = str(default_port)
    if host.startswith("["):
        host, bracket, rest = host[1:].partition("]")
        if not bracket or not _is_ipv6(host) or (rest and not rest.startswith(":")):
            raise ValueError(f"{text!r} is not a valid address; write an IPv6 address with a port as [::1]:8003")
        port = rest[1:] if rest else port
    elif host.count(":") > 1:
        if not _is_ipv6(host):
            raise ValueError(f"{text!r} is not a valid address; write host, host:port, or [::1]:8003")
    else:
        host, colon, rest = host.partition(":")
        port = rest if colon else port
        if _NAME.fullmatch(host) is None:
            raise ValueError(f"{text!r}: {host!r} is not a valid hostname")
    if _PORT.fullmatch(port) is None or not 0 < int(port) < 65536:
        raise ValueError(f"{text!r}: the port must be a number from 1 to 65535")
    return host, int(port)


def _is_ipv6(text: str) -> bool:
    try:
        return ipaddress.ip_address(text).version == 6
    except ValueError:
        return False


class Seeds:
    """Selects the seed addresses to contact.

    Seeds are contacted even after the member has joined. After a long partition, whose sides have removed each other,
    this reunites the cluster.
    """

    def __init__(self, timing: Timing, random: Random) -> None:
        self._timing = timing
        self._random = random
        self._addresses: list[Address] = []
        self._local: set[Address] = set()
        self._next = 0.0

    def replace(self, addresses: Sequence[Address]) -> None:
        """Replace the seeds, the addresses that this member contacts to find the cluster."""
        self._addresses = list(dict.fromkeys(addresses))
        self._local.intersection_update(self._addresses)

    def add_local(self, address: Address) -> None:
        """Stop contacting a seed address, because it has turned out to lead to this member itself."""
        if address in self._addresses:
            self._local.add(address)

    def are_local(self, local: Address) -> bool:
        """Return whether seed addresses for joining the cluster are configured, and all of them lead to this member
        itself.

        :param local: the address that this member advertises.
        """
        return bool(self._addresses) and all(each == local or each in self._local for each in self._addresses)

    def is_due(self, now: float) -> bool:
        """Return whether it is time to contact the seeds, the addresses configured for joining the cluster."""
        return bool(self._addresses) and now >= self._next

    def select(self, now: float, members: Collection[Address]) -> list[Address]:
        """Choose at random some of the seed addresses to contact in order to find the cluster.

        :param members: addresses of other live members, which are excluded.
        """
        interval = self._timing.seed_interval if members else self._timing.seed_interval / 10
        self._next = now + interval * (0.75 + self._random.random() / 2)
        others = [each for each in self._addresses if each not in members and each not in self._local]
        return self._random.sample(others, min(_MAX_SEEDS, len(others)))
