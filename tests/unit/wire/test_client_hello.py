"""Tests for :mod:`pico.wire.client_hello`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.client_hello import MAX_HELLO, MAX_RECORDS, ClientHello, ClientHelloReader, Malformed
from tests.unit.wire.client_hellos import NAME, alpn, extension, hello, openssl_hello, records, server_name, vector
from tests.unit.wire.splits import every_split


def read(pieces: list[bytes]) -> ClientHello | Malformed | None:
    reader = ClientHelloReader()
    outcome = None
    for piece in pieces:
        outcome = reader.receive_data(piece)
    return outcome


HELLOS: dict[str, tuple[bytes, ClientHello]] = {
    "name and protocols": (hello(NAME + alpn(b"h2", b"http/1.1")), ClientHello("a.example", (b"h2", b"http/1.1"))),
    "capital letters and last dot": (hello(server_name(b"App.Example.")), ClientHello("app.example")),
    "unknown extensions": (hello(extension(0x0A0A, b"") + NAME + extension(51, bytes(99))), ClientHello("a.example")),
    "no extensions": (hello(None), ClientHello()),
    "empty extensions": (hello(b""), ClientHello()),
}

MALFORMED: dict[str, tuple[bytes, str]] = {
    "HTTP": (b"GET / HTTP/1.1\r\n\r\n", "not TLS"),
    "alert": (b"\x15\x03\x01\x00\x02\x02\x28", "not TLS"),
    "SSL 2": (b"\x80\x2e\x01\x00\x02", "not TLS"),
    "many records": (records(b"\x01" + vector(3, bytes(MAX_HELLO)), 1)[: 6 * MAX_RECORDS + 5], "too many records"),
    "empty record": (b"\x16\x03\x01\x00\x00", "a record is empty or too long"),
    "long record": (b"\x16\x03\x01\x40\x01", "a record is empty or too long"),
    "other message": (records(b"\x02\x00\x00\x00"), "not a ClientHello"),
    "long message": (
        records(b"\x01" + vector(3, bytes(MAX_HELLO + 1))[:40]),
        "a ClientHello of 16385 bytes is too long",
    ),
    "truncated": (records(b"\x01" + vector(3, bytes(20))), "a field is truncated"),
    "long session": (records(hello(NAME, session=bytes(33))), "the session ID is too long"),
    "no cipher": (records(hello(NAME, ciphers=b"")), "a field is too short"),
    "half a cipher": (records(hello(NAME, ciphers=bytes(3))), "half a cipher suite"),
    "two names": (records(hello(NAME + server_name(b"b.example"))), "extension 0 is repeated"),
    "list of two names": (
        records(hello(extension(0, vector(2, (b"\x00" + vector(2, b"a.example")) * 2)))),
        "the server name is not one DNS name",
    ),
    "other type of name": (records(hello(server_name(b"a", 1))), "unknown type of server name"),
    "empty name": (records(hello(server_name(b""))), "a field is too short"),
    "empty label": (records(hello(server_name(b"a..example"))), "the server name is not one DNS name"),
    "line in a name": (records(hello(server_name(b"a.example\n"))), "the server name is not one DNS name"),
    "long name": (records(hello(server_name(b"a." * 127 + b"a"))), "the server name is not one DNS name"),
    "empty protocol": (records(hello(alpn(b""))), "a field is too short"),
    "after a list": (records(hello(extension(16, vector(2, b"\x01a") + b"b"))), "something follows a list"),
}


class ClientHelloTests(SynchronousTestCase):
    def test_name_and_protocols_are_read_however_the_message_is_cut(self) -> None:
        for case, (message, expected) in HELLOS.items():
            for size in (16_384, 100, 7, 1):
                for pieces in every_split(records(message, size)):
                    self.assertEqual(read(pieces), expected, msg=f"{case}, records of {size}")

    def test_malformed_messages_are_refused_however_they_are_cut(self) -> None:
        for case, (data, reason) in MALFORMED.items():
            for pieces in every_split(data) if len(data) < 1000 else [[data]]:
                self.assertEqual(read(pieces), Malformed(reason), msg=case)

    def test_the_hello_of_openssl_is_read(self) -> None:
        data = openssl_hello(b"App.example.com", [b"h2", b"http/1.1"])
        for pieces in every_split(data):
            self.assertEqual(read(pieces), ClientHello("app.example.com", (b"h2", b"http/1.1")))
        self.assertIsNone(read([data[:-1]]))

    def test_the_first_wrong_byte_is_enough(self) -> None:
        for data in (b"G", b"\x16\x02", b"\x16\x03\x01\x00\x05\x02"):
            self.assertIsInstance(read([data]), Malformed)
