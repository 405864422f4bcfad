"""Connections between Piko programs (``tests/captures``), read by our HTTP and WebSocket cores in both roles.

The bytes inside the WebSocket are compared with what wsproto reads. ``tests/unit/wire/yamux/test_captures.py`` tests
what they mean.
"""

from __future__ import annotations

import gzip
import json
import random
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import chain, pairwise
from os import urandom
from pathlib import Path

import attrs
from twisted.trial.unittest import SynchronousTestCase
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage

from pico.wire.http1.client import ClientConnection, Reading
from pico.wire.http1.events import Data, EndOfMessage, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from pico.wire.websocket.connection import Bytes, ByteStream, Closed, Side
from pico.wire.websocket.handshake import check_request, check_response, response_lines

CAPTURES = Path(__file__).parents[2] / "captures"

#: More bytes than these are split at random places only.
SMALL = 5_000


@attrs.define
class Direction:
    """What one side of a connection sent.

    :ivar ended: whether it closed the connection.
    """

    pieces: list[bytes] = attrs.field(factory=list)
    ended: bool = False

    def content(self, side: ConnectionType) -> bytes:
        """The bytes inside the WebSocket, as wsproto reads them."""
        connection = Connection(side)
        connection.receive_data(b"".join(self.pieces).partition(b"\r\n\r\n")[2])
        messages = list(connection.events())
        return b"".join(bytes(message.data) for message in messages if isinstance(message, BytesMessage))

    def splits(self) -> Iterator[list[bytes]]:
        """As it was received, whole, byte by byte and in two at every place, or at many random places if it is long."""
        data = b"".join(self.pieces)
        yield self.pieces
        yield [data]
        if len(data) <= SMALL:
            yield [data[i : i + 1] for i in range(len(data))]
            yield from ([data[:place], data[place:]] for place in range(1, len(data)))
            return
        for seed in range(3):
            places = sorted(random.Random(seed).sample(range(1, len(data)), 400))
            yield [data[start:end] for start, end in pairwise([0, *places, len(data)])]


@cache
def connections() -> dict[str, tuple[Direction, Direction]]:
    """The recorded connections: what the agent or forwarder sent, and what the node sent."""
    found: dict[str, tuple[Direction, Direction]] = {}
    for path in sorted(CAPTURES.glob("*.jsonl.gz")):
        with gzip.open(path, "rt") as lines:
            for entry in map(json.loads, lines):
                name = f"{path.name.partition('.')[0]}/{entry['conn']}"
                direction = found.setdefault(name, (Direction(), Direction()))[entry["dir"] == "n>a"]
                if entry.get("eof"):
                    direction.ended = True
                else:
                    direction.pieces.append(bytes.fromhex(entry["hex"]))
    return found


def read_stream(stream: ByteStream, leftover: bytes, pieces: Iterable[bytes], ended: bool) -> tuple[bytes, int]:
    """The content of a WebSocket, and the code with which it was closed; 0 if it was not."""
    content = b""
    for piece in chain([leftover] if leftover else [], pieces):
        for event in stream.receive_data(piece):
            assert isinstance(event, Bytes), event
            content += event.data
    assert not stream.data_to_send()
    if not ended:
        return content, 0
    (end,) = stream.receive_eof()
    assert isinstance(end, Closed), end
    return content, end.code


def read_as_node(pieces: Iterable[bytes], ended: bool) -> tuple[bytes, tuple[bytes, int]]:
    """The request's target, and the WebSocket."""
    arriving = iter(pieces)
    server = ServerConnection(HeaderCache())
    head, end = next(events for events in map(server.receive_data, arriving) if events)
    assert isinstance(head, RequestHead) and end == EndOfMessage([]), (head, end)
    server.send_head(101, b"", response_lines(check_request(head)), length=None)
    return head.target, read_stream(ByteStream(Side.SERVER), server.take_leftover(), arriving, ended)


def read_as_agent(pieces: Iterable[bytes], key: bytes, ended: bool) -> tuple[int, tuple[bytes, int]]:
    """The response's status, and the WebSocket or the body."""
    status, body = 0, b""
    arriving = iter(pieces)
    client = ClientConnection(HeaderCache())
    client.send_request(b"GET", b"/", [b"Host: node"], upgrade=b"websocket")
    client.send_end()
    for piece in arriving:
        for event in client.receive_data(piece):
            if isinstance(event, ResponseHead):
                status = event.status
                if status == 101:
                    check_response(event, key)
            elif isinstance(event, Data):
                body += event.data
            else:
                assert isinstance(event, EndOfMessage), event
        if client.reading is Reading.SWITCHED:
            stream = ByteStream(Side.CLIENT, masks=urandom)
            return status, read_stream(stream, client.take_leftover(), arriving, ended)
    assert not client.receive_eof(), "the response was truncated"
    return status, (body, 0)


class CaptureTests(SynchronousTestCase):
    def test_all_captures_are_there(self) -> None:
        self.assertEqual(len(connections()), 11)

    def test_node_reads_what_agents_and_forwarders_sent(self) -> None:
        for name, (sent, _) in connections().items():
            target = sent.pieces[0].split(b" ")[1]
            expected = target, (sent.content(ConnectionType.SERVER), 1006 if sent.ended else 0)
            for pieces in sent.splits():
                self.assertEqual(read_as_node(pieces, sent.ended), expected, name)

    def test_agent_reads_what_nodes_sent(self) -> None:
        refused = []
        for name, (request, sent) in connections().items():
            key = request.pieces[0].partition(b"Sec-WebSocket-Key: ")[2].partition(b"\r\n")[0]
            expected = 101, (sent.content(ConnectionType.CLIENT), 1006 if sent.ended else 0)
            if not sent.pieces[0].startswith(b"HTTP/1.1 101"):
                refused.append(name)
                expected = 502, (b'{"error":"no available upstreams"}\n', 0)
            for pieces in sent.splits():
                self.assertEqual(read_as_agent(pieces, key, sent.ended), expected, name)
        self.assertEqual(refused, ["forward-tcp/1"])
