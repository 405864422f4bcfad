"""Decrypts SSH packets (RFC 4253 section 6). Unlike Conch, this does not copy the whole buffer for each packet."""

from __future__ import annotations

import hmac
import struct
from typing import Any, Final

from pico.errors import RemoteProtocolError
from pico.node.ssh.messages import PROTOCOL_ERROR

#: The maximum size of a packet in bytes. Clients must not send larger packets (RFC 4253 section 6.1).
MAX_MESSAGE: Final = 40_000

#: The disconnect reason code for an invalid MAC (RFC 4253 section 11.1).
_MAC_ERROR: Final = 5

#: The packet header: the length of the rest of the packet, and the length of its padding.
_HEAD: Final = struct.Struct(">IB")
_SEQUENCE: Final = struct.Struct(">I")


class PacketReader:
    """Splits received bytes into packets, and decrypts and verifies each packet."""

    __slots__ = ("_data", "_first", "_position")

    def __init__(self, data: bytes, first: bytes) -> None:
        """:param data: the bytes that Conch has received but not yet parsed.
        :param first: the first block of ``data`` if Conch has already decrypted it; otherwise empty.
        """
        self._data = data
        #: The first block of the next message, decrypted; empty if it was not received yet.
        self._first = first
        self._position = len(first)

    def receive(self, data: bytes) -> None:
        """Add received data. Call this only after :meth:`take` has returned all complete messages."""
        rest = self._data[self._position :]
        self._data = rest + data if rest else data
        self._position = 0

    def take(self, ciphers: Any, sequence: int) -> tuple[int, bytes] | None:
        """Return the type and payload of the next message, or ``None`` if it is not complete yet.

        :param ciphers: Conch's current SSHCiphers, which may change between messages.
        :param sequence: the packet's sequence number.
        :raises RemoteProtocolError: the packet is malformed, or its MAC is invalid.
        """
        block = ciphers.decBlockSize
        with memoryview(self._data) as data:
            if not self._first:
                if len(data) < self._position + block:
                    return None
                self._first = ciphers.decrypt(data[self._position : self._position + block])
                self._position += block
            length, padding = _HEAD.unpack_from(self._first)
            if length > MAX_MESSAGE or not 4 <= padding <= length - 2 or (length + 4) % block:
                raise RemoteProtocolError(PROTOCOL_ERROR, "a message has an invalid length")
            end = self._position + 4 + length - block
            if len(data) < end + ciphers.verifyDigestSize:
                return None
            first = self._first
            self._first = b""
            rest = ciphers.decrypt(data[self._position : end])
            self._position = end + ciphers.verifyDigestSize
            mac = hmac.new(ciphers.inMAC.key, _SEQUENCE.pack(sequence % 2**32), ciphers.inMAC[0])
            mac.update(first)
            mac.update(rest)
            if not hmac.compare_digest(mac.digest(), data[end : self._position]):
                raise RemoteProtocolError(_MAC_ERROR, "a message was changed on its way")
        if not rest:
            return first[5], first[6:-padding]
        if padding >= len(rest):
            return first[5], (first + rest)[6:-padding]
        return first[5], b"".join((first[6:], memoryview(rest)[:-padding]))
