"""An agent's update, as the nodes keep track of it."""

from __future__ import annotations

from collections.abc import Callable, Collection

from dev.generate.states.explore import Input, Machine, NotNow
from pico.node.fleet.releases.progress import (
    MAX_ABSENCE,
    UNPROVEN,
    Chosen,
    Effect,
    Reported,
    Settled,
    Statement,
    TimePassed,
    TurnCame,
    UpdateEvent,
    UpdateRecord,
    UpdateState,
    decide,
)
from pico.wire.check_in import UpdateReport

_OLD = "1.0.0"
_NEW = "2.0.0"
_ATTEMPT = "7"
_SETTLE = 600.0

_RUNS_OLD = Statement(_OLD, UpdateReport())
_HAS_NO_KEY = Statement(_OLD, UpdateReport(unable="has no update key"))


class TrackedUpdate:
    """A record, the agent's latest report, and the time."""

    def __init__(self) -> None:
        self.update = UpdateRecord("agent", "", 1, _NEW)
        self.said = _RUNS_OLD
        self.now = 1.0

    def apply(self, event: UpdateEvent, only_in: Collection[UpdateState] = tuple(UpdateState)) -> tuple[Effect, ...]:
        if self.update.state not in only_in:
            raise NotNow
        self.update, effects = decide(self.update, event, self.now, _SETTLE)
        return effects

    def report(self, said: Statement) -> tuple[Effect, ...]:
        self.said = said
        return self.apply(Reported(said))

    def when_due(self, event: UpdateEvent, only_in: Collection[UpdateState]) -> tuple[Effect, ...]:
        self.now = max(self.now, self.update.due) + MAX_ABSENCE
        return self.apply(event, only_in)


def _answer(state: str) -> Input[TrackedUpdate]:
    def answer(tracked: TrackedUpdate) -> tuple[Effect, ...]:
        if not tracked.update.former:
            raise NotNow
        report = UpdateReport(version=_NEW, attempt=_ATTEMPT, state=state)
        return tracked.report(Statement(_NEW if state == UpdateState.APPLIED else _OLD, report))

    return Input(f"says {state}", "the agent's report about the request, which may be late", answer)


def _turn(*, is_online: bool) -> Callable[[TrackedUpdate], object]:
    return lambda tracked: tracked.apply(TurnCame(_ATTEMPT, tracked.said, is_online), [UpdateState.PENDING])


def _settled(version: str, broken: str = "") -> Callable[[TrackedUpdate], object]:
    return lambda tracked: tracked.when_due(Settled([version], broken), [UpdateState.APPLIED])


_MEANINGS = {
    UpdateState.PENDING: "waits for its turn",
    UpdateState.OFFLINE: "waits for the agent's return",
    UpdateState.UNABLE: "the agent cannot update itself",
    UpdateState.REQUESTED: "waits for the agent's first answer",
    UpdateState.WAITING: "the agent waits for its window, or to repeat a step",
    UpdateState.DOWNLOADING: "the agent downloads the release",
    UpdateState.ON_TRIAL: "both versions run",
    UpdateState.APPLIED: "the version serves, and settles",
    UpdateState.UPDATED: "the version has settled",
    UpdateState.REFUSED: "nothing of the version has run",
    UpdateState.FAILED: "the version was given up, or breaks a service",
    UpdateState.LOST: "the agent has been offline since its trial",
}

AGENT_UPDATE: Machine[TrackedUpdate] = Machine(
    "An agent's update",
    "What the nodes record of one agent in a rollout: `decide` in `pico/node/fleet/releases/progress.py`.",
    {"State": {state.name: meaning for state, meaning in _MEANINGS.items()}},
    (TrackedUpdate,),
    lambda tracked: (tracked.update.state.name,),
    (
        Input("turn", "the rollout has room, and the agent is online", _turn(is_online=True)),
        Input("turn, offline", "the same for an agent that is offline", _turn(is_online=False)),
        *map(_answer, ("waiting", "downloading", "on trial", "applied", "refused", "failed")),
        Input("says old version", "a report that is not about the request", lambda each: each.report(_RUNS_OLD)),
        Input("says no key", "a report of the installed version", lambda each: each.report(_HAS_NO_KEY)),
        Input("paused", "the rollout is not running", lambda each: each.apply(TimePassed(False, None), UNPROVEN)),
        Input("offline", "for two minutes", lambda each: each.when_due(TimePassed(True, 0.0), UNPROVEN)),
        Input("deadline", "of the request", lambda each: each.when_due(TimePassed(True, None), UNPROVEN)),
        Input("settled", "the version has a tunnel", _settled(_NEW)),
        Input("settled, failing", "a service that worked before fails", _settled(_NEW, "fails")),
        Input("settled, no tunnel", "only another version has a tunnel", _settled(_OLD)),
        Input(
            "chosen again",
            "by a new rollout of the same version",
            lambda tracked: tracked.apply(Chosen(1, _NEW, tracked.said, True)),
        ),
    ),
    lambda effects: " ".join(f"**{each.name}**" for each in effects) if isinstance(effects, tuple) else "",
    lambda each: (each.said, each.update.attempt, each.update.former, bool(each.update.problem), each.update.due > 0),
)
