from __future__ import annotations

import zlib

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.messages import EventReader, FrameReader, Message, MessageReader
from pico.wire.websocket.connection import BINARY, CLOSE, CONT, FIN, MASKED, PING, TEXT, make_header, masker

_PACKED = 0x40


def frame(first: int, payload: bytes, mask: bytes = b"") -> bytes:
    header = make_header(first, len(payload), MASKED if mask else 0) + mask
    return header + (masker()(payload, mask) if mask else payload)


def packed(*texts: bytes) -> list[bytes]:
    """Compress messages with one window, as browsers do."""
    deflater = zlib.compressobj(wbits=-15)
    return [(deflater.compress(text) + deflater.flush(zlib.Z_SYNC_FLUSH))[:-4] for text in texts]


def read(reader: MessageReader, data: bytes, size: int) -> list[tuple[str, bytes, int]]:
    found: list[Message] = []
    for start in range(0, len(data), size):
        found += reader.receive_data(data[start : start + size], 1.5)
    return [(message.kind, message.data, message.size) for message in found]


ONE, TWO = packed(b"hello hello hello", b"hello hello hello again")

FRAMES = [
    ("text", frame(FIN | TEXT, b"hi"), [("text", b"hi", 2)]),
    ("empty", frame(FIN | BINARY, b""), [("binary", b"", 0)]),
    ("masked", frame(FIN | TEXT, b"hello", b"abcd") * 2, [("text", b"hello", 5)] * 2),
    ("long", frame(FIN | BINARY, b"x" * 70_000), [("binary", b"x" * 20, 70_000)]),
    (
        "in parts, with a ping between them",
        frame(TEXT, b"a") + frame(FIN | PING, b"p") + frame(FIN | CONT, b"b"),
        [("text", b"ab", 2)],
    ),
    ("close", frame(FIN | CLOSE, b"\x03\xe8bye"), [("close", b"\x03\xe8bye", 5)]),
    (
        "compressed",
        frame(FIN | TEXT | _PACKED, ONE) + frame(FIN | TEXT | _PACKED, TWO) + frame(FIN | TEXT, b"plain"),
        [("text", b"hello hello hello", 17), ("text", b"hello hello hello ag", 23), ("text", b"plain", 5)],
    ),
    (
        "not what it says",
        frame(FIN | TEXT | _PACKED, b"\xff" * 9) + frame(FIN | TEXT, b"plain"),
        [("compressed", b"", 9), ("text", b"plain", 5)],
    ),
    ("no WebSocket", b"SSH-2.0-x\r\n" + frame(FIN | TEXT, b"hi"), []),
]

EVENTS = [
    ("one", b"data: a\n\n", [("event", b"data: a", 8)]),
    (
        "with CRLF",
        b"event: x\r\ndata: a\r\n\r\ndata: b\r\n\r\n",
        [("event", b"event: x\r\ndata: a", 20), ("event", b"data: b", 10)],
    ),
    ("comments", b": ping\n\n: x\ndata: a\n\n", [("event", b": x\ndata: a", 12)]),
    ("one letter", b"a\n\n", [("event", b"a", 2)]),
    ("too long", b"data: " + b"x" * 100 + b"\n\n", [("event", b"data: " + b"x" * 14, 107)]),
    ("incomplete", b"data: a\n", []),
]


class MessageTests(SynchronousTestCase):
    def test_frames(self) -> None:
        for name, data, expected in FRAMES:
            for size in (1, 2, 3, 7, len(data)):
                with self.subTest(name, size=size):
                    self.assertEqual(read(FrameReader(True, 20), data, size), expected)

    def test_events(self) -> None:
        for name, data, expected in EVENTS:
            for size in (1, 2, 3, 7, len(data)):
                with self.subTest(name, size=size):
                    self.assertEqual(read(EventReader(20), data, size), expected)

    def test_compressed_message_that_grows_too_much_is_not_unpacked(self) -> None:
        (bomb,) = packed(bytes(10_000_000))
        reader = FrameReader(False, 1000)
        ((kind, data, size),) = read(reader, frame(FIN | TEXT | _PACKED, bomb), 65_536)
        self.assertEqual((kind, data), ("compressed", b""))
        self.assertLess(size, 200_000)
