"""Tests for :mod:`pico.node.admin.debug`."""

from __future__ import annotations

import gc
import signal

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.metrics import Metrics
from pico.net.http import responses
from pico.net.pages.site import PageRequest
from pico.node.admin.debug import Profiler, debug_actions
from pico.node.admin.port import make_admin_site
from pico.testing import MemoryNetwork
from tests.unit.node.admin.fake_node import FakeNode, Request, Response, fetch, serve


class Found:
    """A type of which there are as many objects as the test makes."""


class DebugTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        node, host = FakeNode(), self.network.host("node")
        serve(self.network, make_admin_site(node, node, node, Metrics(), clock=host, actions=debug_actions(host)))

    def ask(self, path: str) -> Response:
        return fetch(self.network, f"/debug/{path}", "POST")

    def test_objects_are_counted_by_type(self) -> None:
        made = [Found() for _ in range(10_000)]
        body = self.ask("objects").body.decode()
        self.assertIn(f"\n{len(made)} {__name__}.Found\n", body)

    def test_stacks_of_threads_and_waiting_coroutines_are_listed(self) -> None:
        async def inner() -> None:
            await Deferred[None]()

        async def outer() -> None:
            await inner()

        waiting = [Deferred.fromCoroutine(outer()) for _ in range(3)]
        body = self.ask("stacks").body.decode()
        self.assertRegex(body, r"(?m)^thread MainThread:\n(  .*\n)*  .*test_debug.py:\d+ DebugTests.ask\n")
        self.assertRegex(body, r"\n3 waiting:\n  .*:\d+ .*outer\n  .*:\d+ .*inner\n")
        for each in waiting:
            each.cancel()
            self.failureResultOf(each)

    def test_only_one_scan_of_all_objects_runs_at_a_time(self) -> None:
        clock = Clock()
        actions = debug_actions(clock)
        scan = actions["/debug/objects"](PageRequest())
        for path in ("/debug/objects", "/debug/stacks"):
            refused = actions[path](PageRequest())
            assert isinstance(refused, responses.Response)
            self.assertEqual(refused.status, 409)
        assert isinstance(scan, Deferred)
        while clock.getDelayedCalls():
            clock.advance(0)
        self.assertEqual(self.successResultOf(scan).status, 200)
        self.assertEqual(self.ask("stacks").status, 200)

    def test_scan_ends_with_its_request(self) -> None:
        clock = Clock()
        actions = debug_actions(clock)
        scan = actions["/debug/objects"](PageRequest())
        assert isinstance(scan, Deferred)
        scan.cancel()
        self.failureResultOf(scan, CancelledError)
        scans: list[list[object]] = []

        def get_objects() -> list[object]:
            scans.append([])
            return scans[-1]

        self.patch(gc, "get_objects", get_objects)
        clock.advance(0)
        self.assertEqual(scans, [])
        self.assertIsInstance(actions["/debug/stacks"](PageRequest()), Deferred)

    def test_profile_counts_the_stacks_in_which_time_is_spent(self) -> None:
        request = Request(self.network, "/debug/profile?seconds=7", "POST")
        signal.raise_signal(signal.SIGPROF)
        self.network.advance(6.9)
        self.assertFalse(request.answered)
        self.assertEqual(self.ask("profile").status, 409)
        self.network.advance(0.2)
        self.assertRegex(
            request.response.body.decode(), rf"(^|\n).*;{__name__}.DebugTests.test_profile_counts\w* \d+\n"
        )
        # Signals that come late are ignored.
        signal.raise_signal(signal.SIGPROF)

    def test_number_of_stacks_in_a_profile_is_limited(self) -> None:
        def other() -> None:
            signal.raise_signal(signal.SIGPROF)

        profiler = Profiler(max_stacks=1)
        self.assertTrue(profiler.start())
        self.addCleanup(profiler.stop)
        for _ in range(2):
            signal.raise_signal(signal.SIGPROF)
            other()
        self.assertEqual(len(profiler.report().splitlines()), 1)

    def test_profile_ends_with_its_request(self) -> None:
        Request(self.network, "/debug/profile", "POST").disconnect()
        again = Request(self.network, "/debug/profile?seconds=1", "POST")
        self.network.advance(1)
        self.assertEqual(again.response.status, 200)

    def test_length_of_a_profile_is_limited(self) -> None:
        for seconds in ("0", "61", "x"):
            self.assertEqual(self.ask(f"profile?seconds={seconds}").status, 400)
