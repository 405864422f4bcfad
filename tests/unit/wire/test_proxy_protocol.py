"""Tests for :mod:`pico.wire.proxy_protocol`."""

from __future__ import annotations

import struct

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.proxy_protocol import MAX_LINE, Malformed, ProxyHeader, ProxyHeaderReader, encode_header, make_header
from tests.unit.wire.splits import every_split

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


class ReaderTests(SynchronousTestCase):
    def test_headers_are_read_however_they_are_split(self) -> None:
        for name, (data, expected) in HEADERS.items():
            for pieces in every_split(data + b"first"):
                reader, outcome, rest = ProxyHeaderReader(), None, b""
                for piece in pieces:
                    if outcome is None:
                        outcome = reader.receive_data(piece)
                        rest = reader.take_leftover() if outcome is not None else b""
                    else:
                        rest += piece
                self.assertEqual((outcome, rest), (expected, b"first"), name)

    def test_anything_else_is_malformed_however_it_is_split(self) -> None:
        for name, (data, reason) in MALFORMED.items():
            for pieces in every_split(data):
                reader = ProxyHeaderReader()
                outcome = next((each for piece in pieces if (each := reader.receive_data(piece)) is not None), None)
                self.assertEqual(outcome, Malformed(reason, missing=reason == "no PROXY header"), name)

    def test_bytes_without_a_header_can_be_taken_back(self) -> None:
        for data, reason in MALFORMED.values():
            if reason == "no PROXY header":
                reader = ProxyHeaderReader()
                reader.receive_data(data)
                self.assertEqual(reader.take_leftover(), data)

    def test_skipped_fields_are_not_kept(self) -> None:
        reader = ProxyHeaderReader()
        self.assertIsNone(reader.receive_data(v2(0x21, 0x11, ADDRESSES, length=65_535)))
        for _ in range(65_535 - len(ADDRESSES) - 1):
            self.assertIsNone(reader.receive_data(b"x"))
        self.assertEqual(reader.receive_data(b"x"), TCP4)
        self.assertEqual(reader.take_leftover(), b"")


class EncodingTests(SynchronousTestCase):
    def test_encoded_headers_are_read_as_they_were(self) -> None:
        for version in (1, 2):
            for header in (TCP4, TCP6, ProxyHeader()):
                data = encode_header(version, header)
                self.assertEqual(ProxyHeaderReader().receive_data(data), header)

    def test_bytes_are_those_of_the_specification(self) -> None:
        self.assertEqual(encode_header(1, TCP4), HEADERS["v1 IPv4"][0])
        self.assertEqual(encode_header(2, TCP6), HEADERS["v2 IPv6"][0])
        self.assertEqual(encode_header(1, ProxyHeader()), HEADERS["v1 unknown"][0])

    def test_headers_are_made_from_addresses_with_ports(self) -> None:
        for client, server, header in [
            ("192.0.2.7:56324", "198.51.100.1:443", TCP4),
            ("[2001:db8::7]:56324", "[2001:db8::1]:443", TCP6),
            ("[fe80::1%eth0]:5", "[fe80::2%eth0]:6", ProxyHeader(("fe80::1", 5), ("fe80::2", 6))),
            ("192.0.2.7:5", "", ProxyHeader(("192.0.2.7", 5), ("0.0.0.0", 0))),
            ("", "", ProxyHeader()),
        ]:
            self.assertEqual(make_header(client, server), header)

    def test_addresses_of_different_families_are_both_sent_as_ipv6(self) -> None:
        header = ProxyHeader(("192.0.2.7", 1), ("2001:db8::1", 2))
        self.assertTrue(encode_header(1, header).startswith(b"PROXY TCP6 ::ffff:"))
        for version in (1, 2):
            self.assertEqual(ProxyHeaderReader().receive_data(encode_header(version, header)), header)
