"""Builds DNS queries."""

from __future__ import annotations

import struct

from twisted.names import dns


def query(name: str, kind: int = dns.TXT, flags: int = 0x0100, cls: int = dns.IN, count: int = 1) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split(".") if label)
    return struct.pack("!6H", 7, flags, count, 0, 0, 0) + labels + struct.pack("!BHH", 0, kind, cls)
