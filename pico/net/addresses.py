"""Formats socket addresses, and finds the address at which other machines can reach this machine."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from hashlib import sha256
from ipaddress import ip_address
from itertools import chain
from pathlib import Path
from secrets import token_hex

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.interfaces import IAddress

from pico.config.addresses import is_ip, is_local

_WILDCARDS = frozenset({"", "0.0.0.0", "::"})

#: Destinations for a routing lookup. Nothing is ever sent there.
_PROBE = ("10.255.255.255", 9)
_PROBE_IPV6 = ("2001:db8::1", 9)


def advertised(configured: str, bound: IAddress) -> str:
    """Return the ``host:port`` at which other machines reach a local port.

    :param configured: the configured address, which wins unless it is empty. A bare ``:port`` overrides only the port.
    :param bound: the listen address. A wildcard address is replaced with this machine's private address.
    """
    if configured and not configured.startswith(":"):
        return configured
    host = str(getattr(bound, "host", ""))
    if is_wildcard(host):
        host = outbound_host(host) or "127.0.0.1"
    return format_host_port((host, int(configured[1:] or port_of(bound))))


def outbound_host(bound: str = "::") -> str:
    """Return this machine's address on the default route, or an empty string if there is none.

    Without a default route, return the address that the hosts file gives to this machine's name. Docker and Kubernetes
    write a container's address there.

    :param bound: the wildcard address that a port listens on; ``0.0.0.0`` allows only IPv4.
    """
    for family, destination in chain([(socket.AF_INET, _PROBE), (socket.AF_INET6, _PROBE_IPV6)], _named_addresses()):
        host = ""
        if family == socket.AF_INET or bound != "0.0.0.0":
            host = _source(family, destination)
        if host and not (ip_address(host).is_loopback or ip_address(host).is_link_local):
            return host
    return ""


def _named_addresses() -> Iterator[tuple[socket.AddressFamily, tuple[str, int]]]:
    """Yield the addresses of this machine's name in the hosts file. Asking a resolver instead could block."""
    try:
        lines = Path("/etc/hosts").read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return
    name = socket.gethostname()
    for line in lines:
        words = line.partition("#")[0].split()
        if name in words[1:] and is_ip(words[0]):
            yield socket.AF_INET6 if ":" in words[0] else socket.AF_INET, (words[0], _PROBE[1])


def _source(family: socket.AddressFamily, destination: tuple[str, int]) -> str:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            # Connecting a UDP socket sends nothing; it only selects the source address.
            probe.connect(destination)
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def is_wildcard(host: str) -> bool:
    """Return whether a listen host stands for all interfaces."""
    return host in _WILDCARDS


def is_loopback(address: IAddress) -> bool:
    """Return whether a listen address can be reached only from this machine."""
    return is_local(str(getattr(address, "host", "")))


def is_own_name(name: str) -> bool:
    """Return whether a lowercase name is this machine's hostname or is in ``/etc/hosts``, and so does not need DNS."""
    if name == socket.gethostname().lower():
        return True
    try:
        hosts = Path("/etc/hosts").read_text("utf-8", "replace")
    except OSError:
        return False
    return any(name in line.partition("#")[0].lower().split()[1:] for line in hosts.splitlines())


def port_of(address: IAddress) -> int:
    return int(getattr(address, "port", 0))


def format_host_port(address: tuple[str, int]) -> str:
    """Format as ``host:port``, with brackets around an IPv6 address."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def format_address(address: IAddress) -> str:
    """Format an IP address as ``host:port``, and any other kind of address with ``str``."""
    if isinstance(address, IPv4Address | IPv6Address):
        return format_host_port((address.host, address.port))
    return str(address)


#: The number of leading characters of a connection ID that are derived from the client's address.
_DIGITS = 16


def connection_id(client: str) -> bytes:
    """Generate an unguessable request ID for a TCP connection or UDP session.

    The ID begins with a hash of the client's address. That lets an agent recognize its own connections when they loop
    back through ``pico forward``.
    """
    return id_prefix(client) + token_hex(8).encode()


def id_prefix(client: str | bytes) -> bytes:
    """Return the first 16 characters of a connection ID, which are the start of the SHA-256 hash of the client's
    address in hexadecimal, and so are the same for all connections of that client.

    :param client: either the client's address (``str``), which is hashed, or a whole connection ID (``bytes``), which
        is truncated.
    """
    if isinstance(client, bytes):
        return client[:_DIGITS]
    return sha256(client.encode()).hexdigest()[:_DIGITS].encode()


def network_of(host: str) -> str:
    """Return the IPv4 address of a client, or the /64 network of its IPv6 address, which one client may control."""
    try:
        address = ip_address(host) if ":" in host else None
    except ValueError:
        return host
    if address is None:
        return host
    return str(getattr(address, "ipv4_mapped", None) or address.packed[:8].hex())
