from __future__ import annotations

import asyncio

import attrs

from pico.aio.dialer import DialSettings, NodeClient, open_connection
from pico.config.addresses import parse_node_url
from pico.net.find_proxy import parse_proxy
from pico.tunnel.handshake import DialError
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from pico.wire.websocket.connection import END, Bytes, ByteStream, Notice, Side
from pico.wire.websocket.handshake import check_request, response_lines
from tests.unit.aio.event_loop import AsyncTestCase

REFUSED = b"HTTP/1.1 502 Bad Gateway\r\nContent-Type: application/json\r\nContent-Length: 50\r\n\r\n"
REFUSED += b'{"error":"upstream unreachable","detail":"no way"}'


class Shouter(asyncio.Protocol):
    """A node whose service answers in capitals once it has everything."""

    capabilities = b"x-pico-capabilities: half-close"

    def __init__(self) -> None:
        self._http: ServerConnection | None = ServerConnection(HeaderCache(size=8))
        self._stream = ByteStream(Side.SERVER)
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        if self._http is not None:
            for event in self._http.receive_data(data):
                if isinstance(event, RequestHead):
                    assert event.path == b"/_piko/v1/tcp/my%20e", event.path
                    lines = [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(check_request(event))]
                    head = self._http.send_head(101, b"", [*lines, self.capabilities], length=None)
                    self._transport.write(head)
            self._http = None
            return
        for part in self._stream.receive_data(data):
            if isinstance(part, Bytes):
                self._received += part.data
            elif isinstance(part, Notice) and part.text == END:
                self._transport.write(self._stream.send(self._received.upper()))
                self._transport.write(self._stream.close(1000))


class Refuser(asyncio.Protocol):
    """A node that refuses."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._transport.write(REFUSED)


class Proxy(asyncio.Protocol):
    """An HTTP proxy that leads to a :class:`Shouter`, or refuses."""

    def __init__(self, response: bytes) -> None:
        self._response = response

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        assert data.startswith(b"CONNECT node:8000 HTTP/1.1\r\n"), data
        node = Shouter()
        self._transport.set_protocol(node)
        node.connection_made(self._transport)
        self._transport.write(self._response[:20])
        self._transport.write(self._response[20:])


class ConnectionTests(AsyncTestCase):
    def settings(self, *hosts: str) -> DialSettings:
        return DialSettings([parse_node_url(f"http://{host}:8000") for host in hosts])

    def test_each_direction_ends_by_itself(self) -> None:
        async def run() -> bytes:
            self.listen(8000, Shouter, "node")
            reader, writer = await open_connection(NodeClient(self.settings("node")), "my e")
            writer.write(b"some ")
            writer.write(b"text")
            writer.write_eof()
            answer = await reader.read()
            writer.close()
            await writer.wait_closed()
            return answer

        self.assertEqual(self.run_async(run()), b"SOME TEXT")

    def test_refusal_of_the_last_node_is_raised(self) -> None:
        async def run() -> None:
            self.listen(8000, Refuser, "b")
            await open_connection(NodeClient(self.settings("a", "b")), "e")

        with self.assertRaises(DialError) as caught:
            self.run_async(run())
        self.assertEqual(str(caught.exception), "502: upstream unreachable: no way")

    def test_refused_connection_at_a_public_port_has_no_advice_about_settings(self) -> None:
        advice = parse_node_url("https://example.com").advice_if_refused
        self.assertEqual(advice, "check the address, and that a node runs there")

    def test_refused_connection_comes_with_the_next_step(self) -> None:
        for host, advice in (
            ("localhost", "start a node there, or correct connect.url"),
            ("example.com", "start a node there; one without proxy.auth or proxy.bind_addr accepts"),
        ):
            with self.assertRaises(DialError) as caught:
                self.run_async(open_connection(NodeClient(self.settings(host)), "e"))
            reason = f"cannot connect to http://{host}:8000: connection refused; {advice}"
            self.assertTrue(str(caught.exception).startswith(reason), caught.exception)

    def test_http_proxy_leads_to_the_node_or_says_why_not(self) -> None:
        settings = attrs.evolve(self.settings("node"), find_proxy=lambda url: parse_proxy("http://proxy:3128"))

        responses: list[bytes] = []
        self.listen(3128, lambda: Proxy(responses.pop()), "proxy")

        async def run(response: bytes) -> bytes:
            responses.append(response)
            reader, writer = await open_connection(NodeClient(settings), "my e")
            writer.write(b"text")
            writer.write_eof()
            return await reader.read()

        self.assertEqual(self.run_async(run(b"HTTP/1.1 200 Connection established\r\n\r\n")), b"TEXT")
        for response, reason in (
            (
                b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n",
                "407 Proxy Authentication Required; write its URL as http://user:password@host:port",
            ),
            (b"220 mail.example.com ready\r\n\r\n", "it does not speak HTTP"),
        ):
            with self.assertRaises(DialError) as caught:
                self.run_async(run(response))
            self.assertIn(f"proxy http://proxy:3128: {reason}", str(caught.exception))

    def test_refusal_of_the_http_proxy_is_not_that_of_the_node(self) -> None:
        settings = attrs.evolve(self.settings("node"), find_proxy=lambda url: parse_proxy("http://proxy:3128"))
        with self.assertRaises(DialError) as caught:
            self.run_async(open_connection(NodeClient(settings), "e"))
        self.assertEqual(str(caught.exception), "proxy http://proxy:3128: connection refused")
