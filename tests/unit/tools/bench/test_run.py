"""Tests for :mod:`pico.tools.bench.run`: a node and all load for it, in memory and on one clock."""

from __future__ import annotations

import io
import random
from collections.abc import Coroutine
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.protocol import ServerFactory
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.config.server import ServerConfig, Upstream
from pico.node.server.node import make_server
from pico.node.server.service import NodeService
from pico.testing import MemoryNetwork, RecordingProtocol
from pico.tools.bench.load import BenchError, Requests
from pico.tools.bench.run import Bar, Node, Run

T = TypeVar("T")

NODE = Node("http://node:8000", "http://node:8001", timeout=5.0)

EMPTY = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


class RunTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.out = io.StringIO()
        self.set_up_network()

    def set_up_network(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.host = self.network.host("node")
        load = self.network.host("load")
        self.run_ = Run(load, load, random.Random(1), Bar(self.out, terminal=True, columns=80))

    def node(self, max_tunnels: int = 100) -> NodeService:
        config = ServerConfig(upstream=Upstream(max_tunnels=max_tunnels), protected_mode=False)
        node = make_server(config, self.host, clock=self.host, rng=random.Random(1))
        node.privilegedStartService()
        node.startService()
        return node

    def answer(self, port: int, answer: bytes, *, close: bool = False) -> None:
        """Listen instead of a node, and give each piece of data the same answer."""

        class Answers(RecordingProtocol):
            def dataReceived(self, data: bytes) -> None:
                assert self.transport is not None
                self.transport.write(answer)
                if close:
                    self.transport.loseConnection()

        factory = ServerFactory()
        factory.protocol = Answers
        self.host.listenTCP(port, factory)

    def begin(self, running: Coroutine[Any, Any, T], seconds: float = 0.0) -> Deferred[T]:
        done = Deferred.fromCoroutine(running)
        self.network.pump()
        for _ in range(round(seconds * 10)):
            self.network.advance(0.1)
        return done

    def finish(self, running: Coroutine[Any, Any, T], seconds: float = 0.0) -> T:
        return self.successResultOf(self.begin(running, seconds))

    def test_all_requests_come_back_and_all_tunnels_are_closed(self) -> None:
        node = self.node()
        tunnels = self.finish(self.run_.open(6, 3, NODE))
        self.assertEqual((tunnels.connected, tunnels.tally.succeeded, tunnels.tally.failed), (6, 6, 0))
        self.assertEqual(node.view.upstream_endpoints(), {"bench-0": 2, "bench-1": 2, "bench-2": 2})
        for size in (0, 1, 100_000):
            load = self.finish(self.run_.request(Requests(50, 4, 3, size), NODE))
            self.assertEqual((load.tally.succeeded, dict(load.tally.errors)), (50, {}), size)
        self.finish(self.run_.close(tunnels), 2.0)
        self.assertEqual((tunnels.connected, tunnels.lost, node.view.upstream_endpoints()), (0, 0, {}))
        self.assertIn(f"\r\x1b[K[{'.' * 30}]   0%  0 of 6 tunnels", self.out.getvalue())
        self.assertTrue(self.out.getvalue().endswith("\r\x1b[K"))

    def test_each_kind_of_error_is_counted(self) -> None:
        for answer, close, size, kind in (
            (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nxx", False, 2, "wrong echo"),
            (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nxxx", False, 2, "wrong echo"),
            (EMPTY, False, 2, "wrong echo"),
            (EMPTY, False, 0, ""),
            (b"HTTP/1.1 200 OK\r\n\r\n", True, 0, ""),
            (b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n", False, 0, "status 503"),
            (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nx", True, 2, "connection lost"),
            (b"", True, 2, "connection lost"),
            (b"SSH-2.0\r\n\r\n", False, 2, "malformed answer"),
            (b"", False, 2, "no answer in time"),
        ):
            self.set_up_network()
            self.answer(8000, answer, close=close)
            load = self.finish(self.run_.request(Requests(2, 1, 1, size, timeout=1.0), NODE), 4.0)
            self.assertEqual(dict(load.tally.errors), {kind: 2} if kind else {}, answer)

    def test_latency_includes_the_time_that_a_request_was_sent_late(self) -> None:
        self.answer(8000, EMPTY)
        running = self.begin(self.run_.request(Requests(11, 2, 1, 0, rate=10.0), NODE), 0.9)
        self.assertNoResult(running)
        self.network.advance(0.2)
        tally = self.successResultOf(running).tally
        self.assertEqual(tally.succeeded, 11)
        self.assertAlmostEqual(tally.seconds, 1.0, places=1)
        late = self.begin(self.run_.request(Requests(5, 1, 1, 0, rate=10.0), NODE))
        self.clock.advance(1.0)
        self.network.pump()
        self.assertGreater(self.successResultOf(late).tally.milliseconds()["max"], 500)

    def test_requests_in_progress_are_not_counted_after_a_stop(self) -> None:
        self.answer(8000, b"")
        running = self.begin(self.run_.request(Requests(10, 2, 1, 0), NODE))
        self.assertNoResult(running)
        self.run_.stop()
        self.network.pump()
        load = self.successResultOf(running)
        self.assertEqual((load.tally.done, load.data(interrupted=True)["interrupted"]), (0, True))
        self.assertIn("requests    0 of 10 (interrupted) in 0.0s by 2 clients", load.lines(interrupted=True))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_everything_after_a_stop_ends_at_once(self) -> None:
        self.node()
        tunnels = self.finish(self.run_.open(2, 1, NODE))
        self.run_.stop()
        self.finish(self.run_.hold(tunnels, 0))
        self.assertEqual(self.finish(self.run_.request(Requests(10, 2, 1, 0), NODE)).tally.done, 0)

    def test_an_unreachable_node_is_one_error(self) -> None:
        for running, seconds, message in (
            (self.run_.request(Requests(10, 2, 1, 0), NODE), 0, "cannot connect to http://node:8000: connection"),
            (self.run_.open(2, 1, NODE), 6, "0 of 2 tunnels, and no other within 5s: cannot connect to http://node:80"),
        ):
            error = self.failureResultOf(self.begin(running, seconds), BenchError).value
            self.assertTrue(str(error).startswith(message), error)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_a_node_that_refuses_tunnels_is_not_asked_again(self) -> None:
        self.answer(8001, b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n", close=True)
        error = self.failureResultOf(self.begin(self.run_.open(2, 1, NODE)), BenchError).value
        self.assertEqual(str(error), "the node refuses tunnels: 401: Unauthorized")

    def test_a_node_that_accepts_only_some_tunnels_is_an_error(self) -> None:
        self.node(max_tunnels=2)
        error = self.failureResultOf(self.begin(self.run_.open(3, 1, NODE), 6.0), BenchError).value
        self.assertEqual(str(error), "2 of 3 tunnels, and no other within 5s: 503: too many tunnels")

    def test_lost_tunnels_are_counted_and_opened_again(self) -> None:
        node = self.node()
        tunnels = self.finish(self.run_.open(2, 2, NODE))
        holding = self.begin(self.run_.hold(tunnels, 60.0))
        for pipe in self.network.pipes:
            pipe.left.abortConnection()
        self.network.pump()
        self.assertEqual((tunnels.connected, tunnels.lost), (0, 2))
        for _ in range(100):
            self.network.advance(0.1)
        self.assertEqual((tunnels.connected, tunnels.lost), (2, 2))
        self.assertNoResult(holding)
        self.network.advance(60.0)
        self.successResultOf(holding)
        self.assertEqual(sum(node.view.upstream_endpoints().values()), 2)

    def test_a_wrong_proxy_url_is_an_error(self) -> None:
        for url in ("http://", "ftp://node", "http://node/path", "http://node:port", "http://u@node"):
            running = self.begin(self.run_.request(Requests(1, 1, 1, 0), Node(url)))
            self.assertIn(f"--connect.proxy-url {url}: ", str(self.failureResultOf(running, BenchError).value))


class BarTests(SynchronousTestCase):
    def test_the_line_fits_a_terminal_and_is_cleared(self) -> None:
        for terminal, expected in ((True, f"\r\x1b[K[{'#' * 15}{'.' * 15}]  50%  ha\r\x1b[K"), (False, "")):
            out = io.StringIO()
            bar = Bar(out, terminal=terminal, columns=42)
            bar.show(1, 2, "half")
            bar.clear()
            self.assertEqual(out.getvalue(), expected)
