"""An agent's download through a proxy that interrupts or changes the node's responses."""

from __future__ import annotations

import random

from twisted.internet.defer import Deferred, succeed

from pico.agent.update.download import PIECE_BYTES, PIECE_TIMEOUT, Downloader
from pico.config.connect import Connect
from pico.dialing.dialer import make_agent_token
from pico.tunnel.handshake import DialError
from pico.wire.releases import BadRelease
from tests.unit.agent.agent_network import Service
from tests.unit.node.fleet.download_responses import chunked, ranged, response
from tests.unit.node.fleet.memory_fleet import FleetTestCase
from tests.unit.node.server.network import UPSTREAM

CONTENT = random.Random(0).randbytes(2 * PIECE_BYTES + 5)
SIZE = len(CONTENT)


class ResumingTests(FleetTestCase):
    def setUp(self):
        self.fleet = fleet = self.make_fleet()
        fleet.power_on("hq", fleet.invite("hq")).stopService()
        host = fleet.host("device-hq")
        connect = Connect(url=(f"http://a:{UPSTREAM}",), identity=str(fleet.directory / "hq.json"))
        token = make_agent_token(connect, "", {}, reactor=host, clock=host)
        # The agent gets a token from the node, and then reaches the proxy in the node's place.
        getting = Deferred.fromCoroutine(token.get())
        fleet.advance(1)
        self.successResultOf(getting)
        token.joined.connect = Connect(url=("http://proxy:80",))
        self.proxy, self.downloader = Service(fleet.host("proxy"), 80), Downloader(token, host, host)
        self.stored = bytearray()

    def attempt(self, data, *, closes=True):
        """Continue the download, and respond with these bytes."""

        def store(piece):
            return succeed(self.stored.extend(piece))

        attempt = Deferred.fromCoroutine(self.downloader.stream("1.0.0", "archive", len(self.stored), SIZE, store))
        self.fleet.advance(0.1)
        self.assertEqual(b"Range: bytes=%d-\r\n" % len(self.stored) in self.proxy.last.received, bool(self.stored))
        self.proxy.last.transport.write(data)
        if closes:
            self.proxy.last.transport.loseConnection()
        self.fleet.advance(0.1 if closes else PIECE_TIMEOUT + 1)
        return attempt

    def assert_interrupted(self, attempt, stored):
        self.failureResultOf(attempt, DialError)
        self.assertEqual(len(self.stored), stored)
        self.assertTrue(self.stored == CONTENT[:stored])

    def assert_completed_by(self, data):
        self.successResultOf(self.attempt(data))
        self.assertTrue(self.stored == CONTENT)

    def test_every_byte_that_has_arrived_is_kept_whether_the_connection_ends_or_stalls(self):
        for closes in (True, False):
            self.stored.clear()
            for end in (0, 1, 1000, PIECE_BYTES + 1000, SIZE - 1):
                data = ranged(CONTENT, len(self.stored), SIZE)
                self.assert_interrupted(self.attempt(data[: end - SIZE], closes=closes), end)
            self.assert_completed_by(ranged(CONTENT, SIZE - 1, SIZE))

    def test_proxy_may_ignore_the_range_begin_earlier_or_send_chunks(self):
        for data in (response(200, CONTENT), ranged(CONTENT, 500, SIZE), chunked(CONTENT, 1000, SIZE)):
            self.stored[:] = CONTENT[:1000]
            self.assert_completed_by(data)

    def test_complete_response_with_a_shorter_range_is_an_interruption(self):
        self.assert_interrupted(self.attempt(ranged(CONTENT, 0, 999)), 1000)

    def test_response_that_cannot_continue_the_file_changes_nothing(self):
        self.stored[:] = CONTENT[:10]
        for data in (response(200, b"<p>Log in to this network first."), ranged(CONTENT, 11, SIZE), response(502)):
            self.assert_interrupted(self.attempt(data), 10)

    def test_file_that_is_larger_than_its_signed_size_is_refused(self):
        self.failureResultOf(self.attempt(response(200, CONTENT + b"x")), BadRelease)
        self.assertLessEqual(len(self.stored), SIZE)
