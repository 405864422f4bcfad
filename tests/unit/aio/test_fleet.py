"""The listener of a program that has joined a fleet."""

from __future__ import annotations

import asyncio
import itertools
import time
from pathlib import Path

import msgspec

from pico.aio.fleet import FleetListener
from pico.config.connect import Connect
from pico.dialing.identity import Identity
from tests.unit.agent.managed.support import PlayedNode
from tests.unit.aio.support import AsyncTestCase
from tests.unit.dialing.support import PORT


class RenewalTests(AsyncTestCase):
    def test_refused_renewal_is_repeated_when_a_tunnel_connects(self):
        readings = itertools.count()  # A clock that stands still would never pass a deadline that was rounded down.
        self.patch(time, "monotonic", lambda: self.loop.time() + next(readings) / 10**6)
        node = PlayedNode(self.network.host("node"), self.network.clock)
        node.refuses_renewals = True
        file = Path(self.mktemp()).absolute()
        identity = Identity(id="id", name="a", database="d", url=f"http://node:{PORT}", key=b"k" * 32, token="token0")
        file.write_bytes(msgspec.json.encode(identity))
        connect = Connect(url=(identity.url,), identity=str(file), keepalive_interval=0)

        async def run():
            async with FleetListener("e", connect, grace=0):
                await asyncio.sleep(60)
                node.refuses_renewals = False
                await asyncio.sleep(60)
                self.assertEqual(len(node.reports), 0)
                node.tunnels[-1].session.abort()
                await asyncio.sleep(5)
                self.assertEqual(len(node.reports), 1)

        self.run_async(asyncio.wait_for(run(), 200))
