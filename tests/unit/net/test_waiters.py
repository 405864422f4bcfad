"""Tests for :mod:`pico.net.waiters`."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import ILogObserver, LogEvent, Logger
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.net.waiters import Waiters, background


class WaitersTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.waiters: Waiters[str] = Waiters()
        self.heard: list[str] = []

    def wait(self, name: str) -> Deferred[str]:
        def fired(what: str) -> str:
            self.heard.append(f"{name}: {what}")
            return what

        return self.waiters.wait().addCallback(fired)

    def test_all_waiters_are_fired_once_in_order(self) -> None:
        self.waiters.notify("too early")
        self.wait("a")
        self.wait("b")
        self.assertEqual(len(self.waiters), 2)
        self.waiters.notify("now")
        self.assertEqual(len(self.waiters), 0)
        self.wait("c")
        self.waiters.notify("again")
        self.assertEqual(self.heard, ["a: now", "b: now", "c: again"])

    def test_cancelled_waiter_is_not_fired(self) -> None:
        given_up = self.wait("a")
        self.wait("b")
        given_up.cancel()
        self.failureResultOf(given_up, CancelledError)
        self.assertEqual(len(self.waiters), 1)
        self.waiters.notify("now")
        self.assertEqual(self.heard, ["b: now"])

    def test_callbacks_may_cancel_and_add_waiters(self) -> None:
        first = self.wait("a")
        second = self.wait("b")

        def fired(what: str) -> str:
            second.cancel()
            self.wait("c")
            return what

        first.addCallback(fired)
        self.waiters.notify("now")
        self.failureResultOf(second, CancelledError)
        self.assertEqual((self.heard, len(self.waiters)), (["a: now"], 1))
        self.waiters.notify("again")
        self.assertEqual(self.heard, ["a: now", "c: again"])


@implementer(ILogObserver)
class Events:
    def __init__(self) -> None:
        self.seen: list[LogEvent] = []

    def __call__(self, event: LogEvent) -> None:
        self.seen.append(event)


class BackgroundTests(SynchronousTestCase):
    def test_failure_is_logged(self) -> None:
        events = Events()
        d: Deferred[None] = Deferred()
        background(d, Logger(observer=events), "counting sheep")
        d.errback(ZeroDivisionError())
        self.assertEqual([event["what"] for event in events.seen], ["counting sheep"])
        self.assertTrue(events.seen[0]["log_failure"].check(ZeroDivisionError))

    def test_success_and_cancellation_are_not_logged(self) -> None:
        events = Events()
        ends: list[Callable[[Deferred[str]], None]] = [lambda d: d.callback("done"), lambda d: d.cancel()]
        for end in ends:
            d: Deferred[str] = Deferred()
            background(d, Logger(observer=events))
            end(d)
        self.assertEqual(events.seen, [])
