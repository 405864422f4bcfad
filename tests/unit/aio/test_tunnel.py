"""The pacing timer of a tunnel."""

from __future__ import annotations

import asyncio

from pico.aio.tunnel import AsyncioTunnel
from pico.config.addresses import parse_node_url
from pico.dialing.core import NoticeFilter
from pico.tunnel.handshake import Accepted
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.yamux.pings import FIRST_PACER_PING
from tests.unit.aio.event_loop import AsyncTestCase, turns
from tests.unit.wire.yamux.sessions import pong, syn

SIZE = 250_000


class Line(asyncio.Transport):
    """A tunnel's connection, which counts the bytes that the tunnel sends."""

    def __init__(self):
        super().__init__()
        self._node = ByteStream(Side.SERVER)
        self.sent = 0
        self.streams = []
        url = parse_node_url("http://localhost:8001")
        self.tunnel = AsyncioTunnel(Accepted("n", frozenset()), url, self._accept, (10, 10), NoticeFilter(), bbr=False)
        self.tunnel.connection_made(self)

    def _accept(self, stream):
        stream.accept(asyncio.Protocol())
        self.streams.append(stream)

    def write(self, data):
        self.sent += len(data)

    async def receive(self, frames):
        self.tunnel.data_received(b"".join(self._node.send_pieces([frames])))
        await turns()


class PacingTests(AsyncTestCase):
    def test_timer_sends_more_although_nothing_arrives(self):
        async def run():
            line = Line()
            await line.receive(b"".join(syn(number) for number in (2, 4, 6, 8)))
            await asyncio.sleep(0.1)
            await line.receive(pong(FIRST_PACER_PING))
            for stream in line.streams:
                stream.write(bytes(SIZE))
            await asyncio.sleep(0.2)
            self.assertLess(line.sent, 2 * SIZE)
            await line.receive(pong(FIRST_PACER_PING + 5))
            before = line.sent
            await asyncio.sleep(0.03)
            self.assertGreater(line.sent, before + 10_000)
            line.tunnel.connection_lost(None)

        self.run_async(run())
