"""Targets: the hosts, networks and ports to which the customer lets a fleet's operator open services. Pure.

A decision is about the address that is dialled. The name that led to it only counts if it is a target itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

import attrs

from pico.config.addresses import is_ip
from pico.config.text import quoted

IP = IPv4Address | IPv6Address

#: A hostname. Resolvers read a last label that is a number as part of an address, as in ``127.1`` and ``0x7f000001``.
_NAME: Final = re.compile(r"(?:[\w-]{1,63}\.)*(?!(?:[0-9]+|0x[0-9a-f]*)\.?\Z)[\w-]{1,63}\.?", re.ASCII)
_PORTS: Final = re.compile("([0-9]{1,5})(?:-([0-9]{1,5}))?")

#: What people write for several addresses, such as ``10.0.5.1-20`` and ``10.0.5.x``. Some of these are valid hostnames.
_SEVERAL: Final = re.compile(r"(?:[0-9]+\.){3}[0-9]+ *-[ 0-9.]+|[0-9]+(?:\.[0-9x*-]+){2}\.(?![0-9]+\Z)[0-9x*-]+", re.I)

#: The forms of a target with ports: in brackets, a network, and a name or an IPv4 address.
_WITH_PORTS: Final = re.compile(r"(\[.*\](?:/[0-9]+)?|.*/[0-9]+|[^:]*):([^:/]*)")

#: The address of a service, as an operator writes it, and the ports that its scheme implies.
_SERVICE: Final = re.compile(r"(https?|tcp|udp)://(\[[^\]]*\]|[^:/@]+)(?::([0-9]+))?/?")
_DEFAULT_PORTS: Final = {"http": "80", "https": "443"}

#: Addresses that stand for this machine or for many machines. Nothing permits them.
_NEVER: Final = tuple(map(ip_network, ("0.0.0.0/8", "224.0.0.0/4", "255.255.255.255", "::", "ff00::/8")))

#: Link-local addresses, also behind NAT64, and the other addresses at which clouds hand out a machine's credentials.
_SENSITIVE: Final = tuple(
    map(
        ip_network,
        ("169.254.0.0/16", "fe80::/10", "64:ff9b::a9fe:0/112", "fd00:ec2::/32", "100.100.100.200", "168.63.129.16"),
    )
)

_LOCALHOST: Final = (ip_network("127.0.0.1"), ip_network("::1"))


@attrs.frozen
class Target:
    """One target.

    :ivar name: the hostname in lowercase; empty for an address or a network.
    :ivar ports: empty for all ports.
    """

    name: str
    networks: Sequence[IPv4Network | IPv6Network]
    ports: Sequence[range]

    def has_port(self, port: int) -> bool:
        return not self.ports or any(port in each for each in self.ports)

    def permits(self, host: str, address: IP, port: int, is_own_port: bool) -> bool:
        networks = [each for each in self.networks if address in each]
        is_exact = any(each.num_addresses == 1 for each in networks)
        if is_own_port:
            return is_exact and range(port, port + 1) in self.ports
        if any(address in each for each in _SENSITIVE):
            return is_exact and self.has_port(port)
        return (bool(networks) or host.lower() == self.name) and self.has_port(port)


def is_host(text: str) -> bool:
    """Return whether a text is a hostname, or an IP address in its usual form and without a zone."""
    return "%" not in text and (is_ip(text) or (len(text) < 254 and _NAME.fullmatch(text.lower()) is not None))


def plain_address(text: str) -> IP:
    """Parse an IP address. An IPv4 address in the form of IPv6 becomes an IPv4 address."""
    address = ip_address(text.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def parse_target(text: str) -> Target:
    """Read a host, an address or a network, with optional ports, as in ``10.0.5.0/24:22,8000-8099``.

    :raises ValueError: for any other text.
    """
    found = _WITH_PORTS.fullmatch(text)
    if found:
        host = found[1]
        ports = [_parse_ports(each, text) for each in found[2].split(",")]
    else:
        host = text
        ports = []
    ports.sort(key=lambda each: (each.start, each.stop))
    if len(text) > 255:
        raise ValueError(f"{quoted(text)} is longer than 255 characters; split it into several targets")
    if _SEVERAL.fullmatch(host):
        raise ValueError(
            f"{quoted(text)} is a range of addresses; write a network such as 10.0.5.0/27, or one target for each "
            "address"
        )
    if is_host(host) and host.isascii() and not is_ip(host):
        return Target(host.lower(), _LOCALHOST if host.lower() == "localhost" else (), ports)
    try:
        network = ip_network(re.sub(r"^\[(.*:.*)\]", r"\1", host))
    except ValueError as error:
        if "host bits" in str(error):
            start = ip_network(host.replace("[", "").replace("]", ""), strict=False)
            problem = f"{quoted(text)} is not the start of a network; write {start}, or only an address"
            raise ValueError(problem) from None
        raise ValueError(
            f"{quoted(text)} is not a host, an address or a network with optional ports, such as localhost, "
            "db:5432 or 10.0.5.0/24:80,443"
        ) from None
    first = network.network_address
    if "%" in host or plain_address(str(first)) != first:
        raise ValueError(f"{quoted(text)}: write the address as {plain_address(str(first))}")
    if any(first in each and network.broadcast_address in each for each in _NEVER):
        raise ValueError(f"{quoted(text)} is not the address of one machine; for this machine, write localhost")
    return Target("", (network,), ports)


def overlap(one: str, other: str) -> bool:
    """Return whether two targets have a name or an address, and a port, in common."""
    a = parse_target(one)
    b = parse_target(other)
    networks = any(x.version == y.version and x.overlaps(y) for x in a.networks for y in b.networks)
    ports = not (a.ports and b.ports) or any(x.start < y.stop and y.start < x.stop for x in a.ports for y in b.ports)
    return ports and (networks or (bool(a.name) and a.name == b.name))


def _parse_ports(word: str, whole: str) -> range:
    found = _PORTS.fullmatch(word)
    if found is None or not 0 < int(found[1]) <= int(found[2] or found[1]) < 65_536:
        raise ValueError(f"{quoted(whole)}: {quoted(word)} is not a port from 1 to 65535, or a range such as 8000-8099")
    return range(int(found[1]), int(found[2] or found[1]) + 1)


def without_scheme(text: str) -> str:
    """Turn a service's address, such as ``tcp://10.0.7.5:22``, into its target. Any other text stays as it is."""
    found = _SERVICE.fullmatch(text)
    if found is None:
        return text
    scheme, host, port = found.groups()
    port = port or _DEFAULT_PORTS.get(scheme)
    return f"{host}:{port}" if port else text


def split_targets(text: str) -> tuple[str, ...]:
    """Check and split a comma-separated list of targets. A port after a comma belongs to the ports before it.

    :raises ValueError: a target is invalid.
    """
    targets: list[str] = []
    for word in filter(None, (without_scheme(each.strip()) for each in text.split(","))):
        if _PORTS.fullmatch(word) and targets and parse_target(targets[-1]).ports:
            word = f"{targets.pop()},{word}"
        elif _PORTS.fullmatch(word):
            raise ValueError(
                f"{quoted(word)} has no host; write HOST:{word}, and in YAML put a list of ports in quotes"
            )
        parse_target(word)
        targets.append(word)
    return tuple(targets)


class Targets:
    """All targets of an agent.

    :ivar written: the targets as the customer wrote them.
    """

    def __init__(self, written: Iterable[str]) -> None:
        self.written = tuple(written)
        self._targets = [*map(parse_target, self.written)]

    def permits(self, host: str, address: str, port: int, *, is_own_port: bool = False) -> bool:
        """Return whether the agent may dial an address.

        :param host: the name that has resolved to the address, or else the address itself.
        :param is_own_port: whether the agent itself listens there.
        """
        parsed = plain_address(address)
        if not is_host(host) or any(parsed in each for each in _NEVER):
            return False
        return any(each.permits(host, parsed, port, is_own_port) for each in self._targets)

    def names(self, host: str, port: int) -> bool:
        """Return whether a hostname is a target with this port."""
        return any(each.name == host.lower() and each.has_port(port) for each in self._targets)

    def may_permit(self, name: str, port: int) -> bool:
        """Return whether a hostname could resolve to a permitted address."""
        return self.names(name, port) or any(each.networks and each.has_port(port) for each in self._targets)
