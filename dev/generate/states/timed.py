"""Policies that depend on time: reconnecting and keep-alive."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from dev.generate.states.explore import Input, Machine, NotNow
from pico.wire.backoff import Backoff, ReconnectPolicy
from pico.wire.keepalive import Action, KeepAlive

Call = Callable[[ReconnectPolicy, float], float]

#: The real backoff continues to 15 s in the same way.
_BOUNDS = ("0.2 s", "0.4 s", "0.8 s", "1.6 s")


class Reconnecting:
    """Copies the policy for each call, so that calls with different jitter do not affect each other."""

    def __init__(self) -> None:
        self._calls: list[Call] = []

    def ask(self, call: Call, jitter: float) -> float:
        policy = ReconnectPolicy(Backoff(maximum=1.6))
        for earlier in self._calls:
            earlier(policy, 0.5)
        return call(policy, jitter)

    def input(self, call: Call) -> str:
        shortest = self.ask(call, 0.0)
        longest = self.ask(call, 1.0)
        self._calls.append(call)
        return f"{shortest:g} s to {longest:g} s"

    def state(self) -> tuple[str, str]:
        refusal = self.ask(lambda policy, jitter: policy.after_refusal(None, 0, jitter), 1.0)
        return f"{refusal:g} s", f"{self.ask(lambda policy, jitter: policy.after_loss(0, jitter), 1.0):g} s"


def _input(name: str, meaning: str, call: Call) -> Input[Reconnecting]:
    return Input(name, meaning, lambda reconnecting: reconnecting.input(call))


RECONNECT: Machine[Reconnecting] = Machine(
    "Reconnect backoff",
    "How long an agent waits before it reconnects: `ReconnectPolicy` in `pico/wire/backoff.py`. "
    "The state is the longest delay after the next failure, which depends on its kind. The table shows the shortest "
    "and the longest delay. Here the backoff ends at 1.6 s instead of 15 s.",
    {
        "If the next attempt fails": {bound: f"the delay is up to {bound}" for bound in _BOUNDS},
        "If the next tunnel is lost at once": {bound: f"the delay is up to {bound}" for bound in _BOUNDS},
    },
    (Reconnecting,),
    Reconnecting.state,
    (
        _input("no response", "`after_refusal(None, 0)`", lambda policy, jitter: policy.after_refusal(None, 0, jitter)),
        _input("502", "a transient error", lambda policy, jitter: policy.after_refusal(502, 0, jitter)),
        _input("503", "with Retry-After: 30", lambda policy, jitter: policy.after_refusal(503, 30, jitter)),
        _input("401", "a permanent error", lambda policy, jitter: policy.after_refusal(401, 0, jitter)),
        _input("lost soon", "`after_loss(4.9)`", lambda policy, jitter: policy.after_loss(4.9, jitter)),
        _input("lost", "`after_loss(5)`: it was stable", lambda policy, jitter: policy.after_loss(5, jitter)),
        _input("GOAWAY", "`after_go_away()`", lambda policy, jitter: policy.after_go_away(jitter)),
    ),
    str,
)


@attrs.define
class Watched:
    """A keep-alive and its clock."""

    interval: float
    keepalive: KeepAlive = attrs.field(init=False)
    now: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.keepalive = KeepAlive(self.interval, 10)
        self.keepalive.received(0)

    def receive(self) -> None:
        self.now += 1
        self.keepalive.received(self.now)

    def state(self) -> tuple[str]:
        if self.keepalive.ping_sent:
            return ("PINGED" if self.interval else "PROBED",)
        return ("SILENT" if self.interval else "OFF",)


def _timer(late: float) -> Callable[[Watched], Action]:
    def fire(watched: Watched) -> Action:
        deadline = watched.keepalive.next_deadline()
        if deadline is None:
            raise NotNow
        watched.now = max(watched.now, deadline + late)
        return watched.keepalive.handle_timer(watched.now)

    return fire


def _action(result: object) -> str:
    if isinstance(result, Action):
        return f"**{result.name}**" if result is not Action.NONE else ""
    return "**PING**" if result else ""


KEEPALIVE: Machine[Watched] = Machine(
    "Keep-alive",
    "Watches a silent peer: `KeepAlive` in `pico/wire/keepalive.py`.",
    {
        "State": {
            "OFF": "the interval is 0",
            "SILENT": "waiting for the end of the interval",
            "PINGED": "waiting for any byte",
            "PROBED": "the same, with an interval of 0",
        },
    },
    (lambda: Watched(30), lambda: Watched(0)),
    Watched.state,
    (
        Input("received", "any byte", Watched.receive),
        Input("probe", "`probe(now)`", lambda watched: watched.keepalive.probe(watched.now)),
        Input("timer, early", "before the deadline", _timer(-0.5)),
        Input("timer", "at the deadline", _timer(0)),
        Input("timer, late", "less than a second after the deadline", _timer(0.9)),
        Input("timer, very late", "later, because this process was stalled", _timer(1)),
    ),
    _action,
)
