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
from pico.wire.fleet import RENEW_NOW
from tests.unit.agent.managed.played_node import PlayedNode
from tests.unit.aio.event_loop import AsyncTestCase
from tests.unit.dialing.memory_node import PORT, refusal


class RenewalTests(AsyncTestCase):
    def setUp(self):
        super().setUp()
        readings = itertools.count()  # A clock that stands still would never pass a deadline that was rounded down.
        self.patch(time, "monotonic", lambda: self.loop.time() + next(readings) / 10**6)
        self.node = PlayedNode(self.network.host("node"), self.network.clock)
        self.file = Path(self.mktemp()).absolute()
        identity = Identity(id="id", name="a", database="d", url=f"http://node:{PORT}", key=b"k" * 32, token="token0")
        self.file.write_bytes(msgspec.json.encode(identity))
        self.connect = Connect(url=(identity.url,), follows_fleet=True, identity=str(self.file), keepalive_interval=0)

    def test_refused_renewal_is_repeated_when_a_tunnel_connects(self):
        node = self.node
        node.refuses_renewals = True

        async def run():
            async with FleetListener("e", self.connect, grace=0):
                await asyncio.sleep(60)
                node.refuses_renewals = False
                await asyncio.sleep(60)
                self.assertEqual(len(node.reports), 0)
                node.tunnels[-1].session.abort()
                await asyncio.sleep(5)
                self.assertEqual(len(node.reports), 1)

        self.run_async(asyncio.wait_for(run(), 200))

    def test_refused_replacement_is_dialled_again_with_the_next_token(self):
        node = self.node

        async def run():
            async with FleetListener("e", self.connect, grace=0):
                await asyncio.sleep(5)
                node.refusals["e"] = refusal(b"401 Unauthorized", b"invalid token")
                node.tunnels[0].session.go_away()
                await asyncio.sleep(10)
                self.assertEqual(len(node.tunnels), 1)
                self.assertLessEqual(len(node.requests), 6)
                node.refusals.clear()
                node.tunnels[0].carrier.notify(RENEW_NOW.encode())
                await asyncio.sleep(5)
                self.assertEqual(len(node.tunnels), 2)

        self.run_async(asyncio.wait_for(run(), 200))

    def test_tunnel_moves_to_the_address_that_another_process_has_stored(self):
        other = PlayedNode(self.network.host("other"), self.network.clock)
        other.reports = self.node.reports  # Both nodes number their tokens in one sequence.

        async def run():
            async with FleetListener("e", self.connect, grace=0):
                await asyncio.sleep(5)
                self.file.write_text(self.file.read_text().replace("//node:", "//other:"))
                self.node.tunnels[0].carrier.notify(RENEW_NOW.encode())
                await asyncio.sleep(5)
                self.assertEqual(len(other.live), 1)

        self.run_async(asyncio.wait_for(run(), 200))
