"""Tests for :mod:`pico.wire.proxy_protocol`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.proxy_protocol import Malformed, ProxyHeader, ProxyHeaderReader, encode_header, make_header
from tests.unit.wire.proxy_headers import ADDRESSES, HEADERS, MALFORMED, TCP4, TCP6, v2
from tests.unit.wire.splits import every_split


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
