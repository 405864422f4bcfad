"""Connections between Piko programs (``tests/captures``), read by our HTTP and WebSocket cores in both roles.

The bytes inside the WebSocket are compared with what wsproto reads. ``tests/unit/wire/yamux/test_captures.py`` tests
what they mean.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from os import urandom

from twisted.trial.unittest import SynchronousTestCase
from wsproto.connection import ConnectionType

from pico.wire.http1.client import ClientConnection, Reading
from pico.wire.http1.events import Data, EndOfMessage, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from pico.wire.websocket.connection import Bytes, ByteStream, Closed, Side
from pico.wire.websocket.handshake import check_request, check_response, response_lines
from tests.unit.wire.captures import connections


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
