"""Builds the first message of a TLS client."""

from __future__ import annotations

import contextlib
import struct

from OpenSSL.SSL import TLS_CLIENT_METHOD, Connection, Context, WantReadError


def vector(size: int, content: bytes) -> bytes:
    return len(content).to_bytes(size, "big") + content


def extension(kind: int, content: bytes) -> bytes:
    return struct.pack("!H", kind) + vector(2, content)


def server_name(name: bytes, kind: int = 0) -> bytes:
    return extension(0, vector(2, bytes([kind]) + vector(2, name)))


def alpn(*protocols: bytes) -> bytes:
    return extension(16, vector(2, b"".join(vector(1, each) for each in protocols)))


def hello(extensions: bytes | None, *, session: bytes = b"", ciphers: bytes = b"\x13\x01") -> bytes:
    body = b"\x03\x03" + bytes(32) + vector(1, session) + vector(2, ciphers) + b"\x01\x00"
    return b"\x01" + vector(3, body + (vector(2, extensions) if extensions is not None else b""))


def records(message: bytes, size: int = 16_384) -> bytes:
    """A message in records of a size."""
    parts = (message[start : start + size] for start in range(0, len(message), size))
    return b"".join(b"\x16\x03\x01" + vector(2, part) for part in parts)


def openssl_hello(name: bytes, protocols: list[bytes]) -> bytes:
    context = Context(TLS_CLIENT_METHOD)
    context.set_alpn_protos(protocols)
    client = Connection(context, None)
    client.set_connect_state()
    client.set_tlsext_host_name(name)
    with contextlib.suppress(WantReadError):
        client.do_handshake()
    return client.bio_read(65_536)


NAME = server_name(b"a.example")
