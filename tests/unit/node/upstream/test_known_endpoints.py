"""Tests for :mod:`pico.node.proxy.passthrough`."""

from __future__ import annotations

from pathlib import Path

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.node.upstream.known_endpoints import MAX_KNOWN, KnownEndpoints
from tests.log_events import keep_log_events

A, B = EndpointKey(DEFAULT_TENANT, "a"), EndpointKey(TenantId("acme"), "*.b")


class KnownEndpointsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.path = Path(self.mktemp()) / "known.json"

    def test_endpoints_are_known_after_a_restart(self) -> None:
        known = KnownEndpoints(self.path, self.clock)
        for key in (A, B, A):
            known.add(key)
        self.clock.advance(2)
        again = KnownEndpoints(self.path, self.clock)
        self.assertEqual((A in again, B in again, len(again)), (True, True, 2))
        again.discard(A)
        again.discard(A)
        self.clock.advance(2)
        last = KnownEndpoints(self.path, self.clock)
        self.assertEqual((A in last, B in last), (False, True))
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_number_of_endpoints_is_limited(self) -> None:
        known = KnownEndpoints(None, self.clock)
        for number in range(MAX_KNOWN):
            known.add(EndpointKey(DEFAULT_TENANT, str(number)))
        known.add(EndpointKey(DEFAULT_TENANT, "0"))
        known.add(A)
        self.assertEqual(len(known), MAX_KNOWN)
        self.assertIn(EndpointKey(DEFAULT_TENANT, "0"), known)
        self.assertNotIn(EndpointKey(DEFAULT_TENANT, "1"), known)

    def test_tenant_that_comes_and_goes_makes_nodes_forget_no_other(self) -> None:
        known = KnownEndpoints(None, self.clock)
        known.add(B)
        for number in range(MAX_KNOWN + 5):
            known.add(EndpointKey(TenantId("other"), str(number)))
        self.assertEqual((B in known, len(known)), (True, MAX_KNOWN))
        self.assertNotIn(EndpointKey(TenantId("other"), "5"), known)

    def test_file_that_cannot_be_used_is_kept(self) -> None:
        events = keep_log_events(self)
        self.path.parent.mkdir()
        self.path.write_bytes(b"[1")
        known = KnownEndpoints(self.path, self.clock)
        self.assertEqual(len(known), 0)
        known.add(A)
        self.clock.advance(2)
        self.assertIn(A, KnownEndpoints(self.path, self.clock))
        warning, _ = events.messages("server")
        self.assertIn(f"warn: cannot use {self.path}: ", warning)
