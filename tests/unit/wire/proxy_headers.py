"""Valid and malformed headers of the PROXY protocol."""

from __future__ import annotations

import struct

from pico.wire.proxy_protocol import MAX_LINE, ProxyHeader

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
TCP4 = ProxyHeader(("192.0.2.7", 56324), ("198.51.100.1", 443))
TCP6 = ProxyHeader(("2001:db8::7", 56324), ("2001:db8::1", 443))
ADDRESSES = bytes([192, 0, 2, 7, 198, 51, 100, 1]) + struct.pack("!HH", 56324, 443)
ADDRESSES6 = bytes.fromhex("20010db8000000000000000000000007 20010db8000000000000000000000001") + ADDRESSES[-4:]


def v2(command: int, kind: int, rest: bytes, length: int | None = None) -> bytes:
    return SIGNATURE + struct.pack("!BBH", command, kind, len(rest) if length is None else length) + rest


HEADERS: dict[str, tuple[bytes, ProxyHeader]] = {
    "v1 IPv4": (b"PROXY TCP4 192.0.2.7 198.51.100.1 56324 443\r\n", TCP4),
    "v1 IPv6": (b"PROXY TCP6 2001:db8::7 2001:DB8:0:0:0:0:0:1 56324 443\r\n", TCP6),
    "v1 unknown": (b"PROXY UNKNOWN\r\n", ProxyHeader()),
    "v1 unknown with the longest rest": (b"PROXY UNKNOWN ffff:f" + b"f" * (MAX_LINE - 22) + b"\r\n", ProxyHeader()),
    "v2 IPv4": (v2(0x21, 0x11, ADDRESSES), TCP4),
    "v2 IPv6": (v2(0x21, 0x21, ADDRESSES6), TCP6),
    "v2 with further fields": (v2(0x21, 0x11, ADDRESSES + b"\x04\x00\x03abc"), TCP4),
    "v2 for itself": (v2(0x20, 0x00, b""), ProxyHeader()),
    "v2 for itself with addresses": (v2(0x20, 0x11, ADDRESSES), ProxyHeader()),
    "v2 unspecified": (v2(0x21, 0x00, b"\x04\x00\x03abc"), ProxyHeader()),
    "v2 Unix socket": (v2(0x21, 0x31, bytes(216)), ProxyHeader()),
    "v2 UDP": (v2(0x21, 0x12, ADDRESSES), ProxyHeader()),
}

MALFORMED: dict[str, tuple[bytes, str]] = {
    "HTTP": (b"GET / HTTP/1.1\r\n\r\n", "no PROXY header"),
    "almost version 1": (b"PROPFIND / HTTP/1.1\r\n\r\n", "no PROXY header"),
    "almost version 2": (b"\r\n\r\nGET / HTTP/1.1\r\n\r\n", "no PROXY header"),
    "TLS": (b"\x16\x03\x01\x02\x00", "no PROXY header"),
    "lower case": (b"proxy TCP4 192.0.2.7 198.51.100.1 1 2\r\n", "no PROXY header"),
    "long line": (b"PROXY UNKNOWN " + bytes(MAX_LINE), "the line is too long"),
    "bare line feed": (b"PROXY TCP4 192.0.2.7 198.51.100.1 1 2\n", "the line is invalid"),
    "two spaces": (b"PROXY  TCP4 192.0.2.7 198.51.100.1 1 2\r\n", "the line is invalid"),
    "missing port": (b"PROXY TCP4 192.0.2.7 198.51.100.1 1\r\n", "the line is invalid"),
    "leading zero": (b"PROXY TCP4 192.0.2.7 198.51.100.1 01 2\r\n", "the line is invalid"),
    "other protocol": (b"PROXY UDP4 192.0.2.7 198.51.100.1 1 2\r\n", "the line is invalid"),
    "scope": (b"PROXY TCP6 fe80::1%eth0 fe80::2 1 2\r\n", "the line is invalid"),
    "other family": (b"PROXY TCP4 2001:db8::7 2001:db8::1 1 2\r\n", "an address is invalid"),
    "octal address": (b"PROXY TCP4 192.0.2.07 198.51.100.1 1 2\r\n", "an address is invalid"),
    "large port": (b"PROXY TCP4 192.0.2.7 198.51.100.1 65536 2\r\n", "a port is invalid"),
    "version 3": (v2(0x31, 0x11, ADDRESSES), "unknown version or command"),
    "other command": (v2(0x22, 0x11, ADDRESSES), "unknown version or command"),
    "v2 other family": (v2(0x21, 0x41, ADDRESSES), "unknown family or transport"),
    "v2 other transport": (v2(0x21, 0x13, ADDRESSES), "unknown family or transport"),
    "v2 truncated": (v2(0x21, 0x21, ADDRESSES), "the addresses are truncated"),
}
