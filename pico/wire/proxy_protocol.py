"""The PROXY protocol, in which a load balancer sends the original client's address at the start of a connection.

Versions 1 (text) and 2 (binary) of https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt.
"""

from __future__ import annotations

import re
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

import attrs

#: Bytes of a version 1 header with its line end.
MAX_LINE: Final = 107

_V1: Final = b"PROXY "
_V2: Final = b"\r\n\r\n\0\r\nQUIT\n"

_PORT: Final = "(0|[1-9][0-9]{0,4})"
_LINE: Final = re.compile(rf"PROXY (TCP[46]) ([0-9A-Fa-f:.]+) ([0-9A-Fa-f:.]+) {_PORT} {_PORT}\r\n")
_UNKNOWN: Final = re.compile(rb"PROXY UNKNOWN( [ -~]*)?\r\n")

#: Version and command, address family and transport, length of the rest.
_HEAD: Final = struct.Struct("!BBH")
_LOCAL: Final = 0x20
_PROXY: Final = 0x21
_FAMILIES: Final = (0, 1, 2, 3)
_TRANSPORTS: Final = (0, 1, 2)
_UNSPECIFIED: Final = 0x00
_TCP4: Final = 0x11
_TCP6: Final = 0x21
#: Client, server, their ports.
_ADDRESSES: Final = {_TCP4: struct.Struct("!4s4sHH"), _TCP6: struct.Struct("!16s16sHH")}


@attrs.frozen
class ProxyHeader:
    """The address and port of a client, and of the server that the client connected to.

    Both are ``None`` if the load balancer does not know them, or connects on its own behalf, as for a health check.
    """

    client: tuple[str, int] | None = None
    server: tuple[str, int] | None = None


@attrs.frozen
class Malformed:
    """The received bytes are not a valid PROXY header.

    :ivar missing: whether the bytes do not even start like a PROXY header.
    """

    reason: str
    missing: bool = False


class ProxyHeaderReader:
    """Incrementally parses the PROXY protocol header at the start of a connection."""

    __slots__ = ("_header", "_received", "_skip")

    def __init__(self) -> None:
        self._received = b""
        self._header: ProxyHeader | None = None
        #: The number of header bytes that are still to arrive and will be ignored.
        self._skip = 0

    def receive_data(self, data: bytes) -> ProxyHeader | Malformed | None:
        """Process bytes, split anywhere. Must not be called again after it has returned the outcome."""
        self._received += data
        if self._header is None:
            outcome = self._read()
            if not isinstance(outcome, ProxyHeader):
                return outcome
            self._header = outcome
        skipped = min(self._skip, len(self._received))
        self._skip -= skipped
        self._received = self._received[skipped:]
        return None if self._skip else self._header

    def take_leftover(self) -> bytes:
        """Remove and return the bytes after the header, or all received bytes if there was no header."""
        leftover = self._received
        self._received = b""
        return leftover

    def _read(self) -> ProxyHeader | Malformed | None:
        received = self._received
        # Fail on the first wrong byte instead of waiting for the rest.
        if received.startswith(_V1):
            return self._read_line()
        if received.startswith(_V2):
            return self._read_binary()
        if _V1.startswith(received) or _V2.startswith(received):
            return None
        return Malformed("no PROXY header", missing=True)

    def _read_line(self) -> ProxyHeader | Malformed | None:
        end = self._received.find(b"\n", 0, MAX_LINE) + 1
        if not end:
            return Malformed("the line is too long") if len(self._received) >= MAX_LINE else None
        line = self._received[:end]
        self._received = self._received[end:]
        if _UNKNOWN.fullmatch(line):
            return ProxyHeader()
        fields = _LINE.fullmatch(line.decode("latin-1"))
        if fields is None:
            return Malformed("the line is invalid")
        family, client, server, client_port, server_port = fields.groups()
        kind = IPv4Address if family == "TCP4" else IPv6Address
        try:
            ends = (_text(kind(client)), int(client_port)), (_text(kind(server)), int(server_port))
        except ValueError:
            return Malformed("an address is invalid")
        if max(ends[0][1], ends[1][1]) < 65536:
            return ProxyHeader(*ends)
        return Malformed("a port is invalid")

    def _read_binary(self) -> ProxyHeader | Malformed | None:
        received = self._received
        begin = len(_V2) + _HEAD.size
        if len(received) < begin:
            return None
        command, kind, length = _HEAD.unpack_from(received, len(_V2))
        if command not in (_LOCAL, _PROXY):
            return Malformed("unknown version or command")
        if kind >> 4 not in _FAMILIES or kind & 0xF not in _TRANSPORTS:
            return Malformed("unknown family or transport")
        addresses = _ADDRESSES.get(kind) if command == _PROXY else None
        size = addresses.size if addresses is not None else 0
        if length < size:
            return Malformed("the addresses are truncated")
        if len(received) < begin + size:
            return None
        self._received = received[begin + size :]
        self._skip = length - size
        if addresses is None:
            return ProxyHeader()
        client, server, client_port, server_port = addresses.unpack_from(received, begin)
        return ProxyHeader((_text(ip_address(client)), client_port), (_text(ip_address(server)), server_port))


def make_header(client: str, server: str) -> ProxyHeader:
    """Create a PROXY protocol header from the client's and the server's ``host:port``. If the client's address is
    empty, or either is invalid, the header says that the addresses are unknown.
    """
    try:
        return ProxyHeader(_end(client), _end(server or "0.0.0.0:0"))
    except ValueError:
        return ProxyHeader()


def _end(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    # A link-local address may name an interface.
    return _text(ip_address(host.strip("[]").partition("%")[0])), int(port)


def encode_header(version: int, header: ProxyHeader) -> bytes:
    """Return the bytes of a PROXY protocol header in version 1 (text) or 2 (binary)."""
    if header.client is None or header.server is None:
        return b"PROXY UNKNOWN\r\n" if version == 1 else _V2 + _HEAD.pack(_PROXY, _UNSPECIFIED, 0)
    (client, client_port) = header.client
    (server, server_port) = header.server
    ends = ip_address(client), ip_address(server)
    if ends[0].version != ends[1].version:
        # A header has one family.
        ends = _mapped(ends[0]), _mapped(ends[1])
    if version == 1:
        return f"PROXY TCP{ends[0].version} {ends[0]} {ends[1]} {client_port} {server_port}\r\n".encode("ascii")
    kind = _TCP4 if ends[0].version == 4 else _TCP6
    addresses = _ADDRESSES[kind].pack(ends[0].packed, ends[1].packed, client_port, server_port)
    return _V2 + _HEAD.pack(_PROXY, kind, len(addresses)) + addresses


def _text(address: IPv4Address | IPv6Address) -> str:
    """Format an address as a node's listeners do: an IPv4-mapped IPv6 address is shown as an IPv4 address."""
    return str(getattr(address, "ipv4_mapped", None) or address)


def _mapped(address: IPv4Address | IPv6Address) -> IPv6Address:
    return address if isinstance(address, IPv6Address) else IPv6Address(f"::ffff:{address}")
