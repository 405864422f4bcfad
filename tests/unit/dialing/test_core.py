from __future__ import annotations

from math import inf

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.dialing.core import (
    MAX_NOTICES,
    MAX_SEARCH_INTERVAL,
    NoticeFilter,
    Placement,
    Serving,
    TokenPlan,
    TunnelPlan,
    TunnelState,
)
from pico.wire.backoff import Backoff, ReconnectPolicy
from tests.unit.dialing.unsigned_tokens import NOW, token

_SERVING = {Serving.NOTHING: "", Serving.TUNNEL: ", tunnel", Serving.OLD_TUNNEL: ", old tunnel"}

#: Events, and what the plan wants after them: its state, seconds until the deadline, and what serves meanwhile; empty
#: if another case shows it. An event may begin with the seconds since the last one. Each case begins with "start", and
#: has a jitter of 0.5.
CASES = {
    "failed attempts back off": (
        ("refused", "waiting 0.15"),
        ("timer", "dialling"),
        ("refused 503", "waiting 0.25"),
        ("timer", "dialling"),
        ("refused 502", "waiting 0.5"),
        ("timer", "dialling"),
        ("at a", "connected"),
    ),
    "permanent refusal is retried after a minute": (
        ("refused 401", "waiting 67.5"),
        ("timer", "dialling"),
        ("refused 401", "waiting 67.5"),
    ),
    "Retry-After is honoured": (("refused 503 4", "waiting 4.5"),),
    "lost tunnel is replaced after a short delay": (
        *(("refused", ""), ("timer", "")) * 9,
        ("at a", "connected"),
        ("10 lost", "waiting 0.15"),
        ("timer", "dialling"),
    ),
    "delay grows if tunnels are lost at once": (
        *(("at a", "connected"), ("lost", "waiting 0.15"), ("timer", "dialling")),
        *(("at a", "connected"), ("lost", "waiting 0.25"), ("timer", "dialling")),
        *(("at a", "connected"), ("lost", "waiting 0.5"), ("timer", "dialling")),
    ),
    "GOAWAY: the old tunnel serves until another one is connected": (
        ("at a", "connected"),
        ("goaway", "waiting 0.25, old tunnel"),
        ("timer", "dialling, old tunnel"),
        ("refused 503", "waiting 0.15, old tunnel"),
        ("timer", "dialling, old tunnel"),
        ("at b", "connected"),
    ),
    "GOAWAY, then the loss of the tunnel: the attempt goes on": (
        *(("at a", ""), ("goaway", ""), ("timer", "dialling, old tunnel")),
        ("lost", "dialling"),
        ("at b", "connected"),
    ),
    "GOAWAY, then the loss of the tunnel: a long wait is shortened": (
        *(("at a", ""), ("10 goaway", ""), ("timer", "")),
        *(("refused 503", ""), ("timer", "")) * 8,
        ("refused 503", "waiting 9.375, old tunnel"),
        ("lost", "waiting 0.15"),
    ),
    "node that restarts repeatedly is reconnected to quickly": (
        *(
            *(("at a", "connected"), ("1 goaway", "waiting 0.25, old tunnel"), ("timer", "")),
            *(("refused 503 1", "waiting 1.125, old tunnel"), ("timer", "dialling, old tunnel")),
            *(("refused 503 1", "waiting 1.125, old tunnel"), ("lost", "waiting 0.15"), ("timer", "dialling")),
            *(("refused", "waiting 0.25"), ("timer", "dialling")),
        )
        * 3,
    ),
    "new token: the old tunnel serves until another one is connected": (
        ("at a", "connected"),
        ("token", "waiting 0.25, old tunnel"),
        ("timer", "dialling, old tunnel"),
        ("refused 401", "waiting 67.5, old tunnel"),
        ("token", "waiting 0.25, old tunnel"),
        ("timer", "dialling, old tunnel"),
        ("at a", "connected"),
    ),
    "new token: an attempt with the old one is repeated": (
        ("token", "waiting 0.25"),
        ("timer", "dialling"),
        ("at a", "connected"),
    ),
    "shared node: the search goes on until the tunnel has a node of its own": (
        ("at shared", "waiting 0.15, tunnel, shared"),
        ("timer", "dialling, tunnel"),
        ("at shared", "waiting 0.25, tunnel, redundant"),
        ("timer", "dialling, tunnel"),
        ("refused", "waiting 0.5, tunnel"),
        ("timer", "dialling, tunnel"),
        ("at a", "connected"),
    ),
    "shared node: the search ends once the other tunnel has moved": (
        ("at shared", "waiting 0.15, tunnel, shared"),
        ("moved", "waiting 0.15, tunnel"),
        ("timer", "connected"),
    ),
    "shared node: the tunnel is reconnected if lost": (
        ("at shared", ""),
        ("lost", "waiting 0.15"),
        ("timer", "dialling"),
    ),
    "shared node: after GOAWAY, any other node is accepted, and then the search begins again": (
        *(("at shared", ""), ("timer", "")),
        *(("at shared", ""), ("timer", "")) * 8,
        ("at shared", "waiting 37.5, tunnel, redundant"),
        ("goaway", "waiting 0.25, old tunnel"),
        ("timer", "dialling, old tunnel"),
        ("at shared", "waiting 0.15, tunnel, shared"),
    ),
    "shared node: GOAWAY during an attempt": (
        *(("at shared", ""), ("timer", "dialling, tunnel")),
        ("goaway", "dialling, old tunnel"),
        ("at shared", "waiting 0.15, tunnel, shared"),
    ),
    "Piko servers have no ID, and count as different": (("at ", "connected"),),
    "nothing follows a stop": (
        *(("stop", "stopped"), ("token", "stopped"), ("start", "dialling")),
        *(("refused", ""), ("stop", "stopped"), ("start", "dialling")),
        *(("at a", ""), ("goaway", ""), ("start", "waiting 0.25, old tunnel"), ("stop", "stopped")),
    ),
}


class Run:
    """Drives a plan as shells do."""

    def __init__(self, jitter: float = 0.5) -> None:
        self.jitter = jitter
        self.now = 0.0
        self.others = {"", "shared"}
        self.plan = TunnelPlan(ReconnectPolicy(Backoff()))
        self.plan.start()

    @property
    def wait(self) -> float:
        return -1.0 if self.plan.deadline is None else round(self.plan.deadline - self.now, 6)

    def handle(self, event: str) -> str:
        """Pass on an event, and return what the plan wants."""
        plan, when = self.plan, {"now": self.now, "jitter": self.jitter}
        told: float | Placement | None = None
        match event.split(" "):
            case ["start"]:
                plan.start()
            case ["stop"]:
                plan.stop()
            case ["token"]:
                plan.replace(**when)
            case ["timer"]:
                self.now = plan.deadline or self.now
                plan.handle_timer(self.others)
            case ["goaway"]:
                plan.node_leaves(**when)
            case ["moved"]:
                self.others.clear()
            case ["lost"]:
                told = plan.lost(**when)
            case ["at", node]:
                told = plan.connected(node, self.others, **when)
            case ["refused", *more]:
                status, retry_after = [int(each) for each in (*more, "0", "0")[:2]]
                told = plan.failed(status or None, retry_after, **when)
            case [seconds, *rest]:
                self.now += float(seconds)
                return self.handle(" ".join(rest))
        wants = plan.state.name.lower()
        if plan.state is not TunnelState.CONNECTED:
            wants += f" {self.wait:g}" * (plan.deadline is not None) + _SERVING[plan.serving]
        if isinstance(told, Placement) and told is not Placement.DISTINCT:
            wants += f", {told.name.lower()}"
        elif isinstance(told, float):
            assert round(told, 6) == max(0.0, self.wait), (event, told)
        return wants


class TunnelPlanTests(SynchronousTestCase):
    def test_each_event_leads_to_the_expected_steps(self) -> None:
        for name, steps in CASES.items():
            run = Run()
            found = [(event, run.handle(event), expected) for event, expected in steps]
            self.assertEqual([each for each in found if each[2] not in ("", each[1])], [], name)

    def test_only_a_missing_or_old_tunnel_waits_to_reconnect(self) -> None:
        for events, expected in (
            (["refused 401"], True),
            (["at a", "goaway", "timer", "refused 401"], True),
            (["at a", "goaway", "timer"], False),
            (["at a"], False),
            (["at shared"], False),
            (["stop"], False),
        ):
            run = Run()
            for event in events:
                run.handle(event)
            self.assertEqual(run.plan.is_waiting_to_reconnect, expected, events)

    def test_searches_for_a_different_node_become_rare(self) -> None:
        run = Run(jitter=1 - 2**-53)
        waits = []
        for outcome in ("at shared", "at shared", "refused") * 4:
            run.handle(outcome)
            waits.append(round(run.wait, 1))
            run.handle("timer")
        self.assertEqual(waits, [0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 51.2, *[MAX_SEARCH_INTERVAL] * 3])

    def test_attempts_of_many_clients_are_spread(self) -> None:
        for event, most in (("lost", 0.2), ("goaway", 0.5), ("token", 0.5)):
            waits = set()
            for jitter in range(10):
                run = Run(jitter / 10)
                run.handle("at a")
                run.handle(event)
                waits.add(run.wait)
            self.assertEqual((len(waits), max(waits) < most), (10, True), event)

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(st.lists(st.integers(0, 11), max_size=60))
    def test_a_tunnel_is_always_there_or_on_its_way(self, choices: list[int]) -> None:
        run = Run()
        for choice in choices:
            plan = run.plan
            events = ["token", "stop", "start"]
            if plan.state is TunnelState.WAITING:
                events.append("timer")
            if plan.state is TunnelState.DIALLING:
                events += ["at a", "at shared", "refused 503"]
            if plan.serving is not Serving.NOTHING:
                events += ["goaway", "lost"]
            run.handle(events[choice % len(events)])
            self.assertEqual(plan.deadline is not None, plan.state is TunnelState.WAITING)
            if plan.state is TunnelState.CONNECTED:
                self.assertIs(plan.serving, Serving.TUNNEL)
            if plan.state is TunnelState.STOPPED:
                self.assertIs(plan.serving, Serving.NOTHING)


class TokenPlanTests(SynchronousTestCase):
    def test_token_is_read_again_before_it_expires_and_then_in_growing_intervals(self) -> None:
        for lifetime, reads in (
            (100, {0: 80, 77: 3, 79: 2, 80: 2, 99: 2, 100: 300, 1000: 300}),
            (36_000, {0: 28_800, 28_800: 240, 35_000: 1000 / 30}),
            (864_000, {0: 777_600, 777_600: 300}),
            (None, {0: inf, 1e9: inf}),
        ):
            plan = TokenPlan()
            self.assertTrue(plan.use(token("a", lifetime), 0, NOW))
            self.assertEqual({now: plan.next_read(now) for now in reads}, reads)
            self.assertEqual([plan.is_usable(now) for now in (0, 99, 1e9)], [True, True, lifetime is None])

    def test_interval_limits_every_wait(self) -> None:
        for lifetime in (100, None):
            plan = TokenPlan(interval=5)
            plan.use(token("a", lifetime), 0, NOW)
            self.assertEqual([plan.next_read(now) for now in (0, 78, 200)], [5, 2 if lifetime else 5, 5])

    def test_reading_the_same_token_changes_nothing_unless_the_machine_was_suspended(self) -> None:
        for lifetime in (100, None):
            text, plan = token("a", lifetime), TokenPlan()
            plan.use(text, 0, NOW)
            self.assertFalse(plan.use(text, 10, NOW + 10))
            self.assertEqual(plan.use(text, 10, NOW + 50), lifetime is not None)
            self.assertEqual(plan.next_read(10), 30 if lifetime else inf)

    def test_each_token_is_warned_of_once(self) -> None:
        plan = TokenPlan()
        for text in (token("a", 100), token("b", 100)):
            plan.use(text, 0, NOW)
            warnings = [plan.warning(now) for now in (0, 89, 91, 100)]
            self.assertEqual(warnings, ["", "", "the token expires in 9s", ""])
        plan.use(token("c", 0), 0, NOW)
        self.assertEqual(plan.warning(0), "the token has expired")


class NoticeFilterTests(SynchronousTestCase):
    def test_each_kind_of_notice_is_logged_once_for_an_endpoint(self) -> None:
        notices = NoticeFilter()
        found = [notices.is_new(*each) for each in (("e", "a: 1"), ("e", "a: 2"), ("e", "b"), ("f", "a: 1"))]
        self.assertEqual(found, [True, False, True, True])
        self.assertEqual(sum(notices.is_new("e", f"c{number}") for number in range(2000)), MAX_NOTICES - 3)
