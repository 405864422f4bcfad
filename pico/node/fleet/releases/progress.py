"""The state machine of one agent's update. Pure: a record and an event go in, and a record and effects come out.

Nodes of 0.3.0 read and write the same records, so the set of states cannot grow. Invariants:

- An update is *applied* or *updated* only while the agent's latest report says that it runs the version. A report may
  be late, or come from another process, so a contradicting report also makes the agent check in again.
- The deadline of a request is set by its first answer, and is never extended. At the deadline, the request gives up its
  place.
- Only a version that has run is blamed. The blame for a lost agent is taken back when the agent returns.
"""

from __future__ import annotations

import enum
from collections.abc import Collection
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from pico.wire import check_in
from pico.wire.check_in import OUTSIDE_WINDOW, UpdateReport


class UpdateState(enum.StrEnum):
    """``docs/fleet-releases.md`` explains the states."""

    PENDING = "pending"
    OFFLINE = "offline"
    UNABLE = "unable"
    REQUESTED = "requested"
    WAITING = check_in.WAITING
    DOWNLOADING = check_in.DOWNLOADING
    ON_TRIAL = check_in.ON_TRIAL
    APPLIED = check_in.APPLIED
    UPDATED = "updated"
    REFUSED = check_in.REFUSED
    FAILED = check_in.FAILED
    LOST = "lost"

    @classmethod
    def _missing_(cls, value: object) -> UpdateState:
        return cls.PENDING  # The next report corrects a damaged record.


#: The states in which a request can be withdrawn without interrupting a trial, the states of a request that is in
#: progress, and the states that take a place in a rollout's group.
_EARLY: Final = (UpdateState.REQUESTED, UpdateState.WAITING, UpdateState.DOWNLOADING)
_IN_PROGRESS: Final = (*_EARLY, UpdateState.ON_TRIAL)
UNPROVEN: Final = (*_IN_PROGRESS, UpdateState.APPLIED)

#: The states that only a new rollout changes.
_FINAL: Final = (UpdateState.REFUSED, UpdateState.FAILED)

#: Seconds within which an agent has to answer a request, and then to apply it. An update window opens once a day.
ANSWER_TIMEOUT: Final = 1800
UPDATE_TIMEOUT: Final = 6 * 3600
WINDOW_TIMEOUT: Final = 25 * 3600

#: Seconds for which an agent may be offline during or after its trial.
MAX_ABSENCE: Final = 120

#: Seconds for which a service that fails at the end of the settling time has to keep failing.
SECOND_LOOK: Final = 30

NOT_BACK: Final = "has not come back after the update"


class UpdateRecord(msgspec.Struct, frozen=True):
    """A row of the table ``agent_updates``.

    :ivar former: the version that the agent ran when it was asked; empty before that.
    :ivar attempt: the ID of the latest request; empty if no request has to be proven.
    :ivar due: when a request gives up its place, or an applied update has settled. Pending agents are asked in this
        order. For a lost agent, it is 0 if the loss does not count against the rollout.
    """

    agent: str
    tenant: str
    rollout: int = 0
    version: str = ""
    state: UpdateState = UpdateState.PENDING
    problem: str = ""
    former: str = ""
    attempt: str = ""
    due: float = 0.0


class Statement(NamedTuple):
    """What a process of the agent has said in one check-in.

    :ivar version: the version of that process.
    """

    version: str
    update: UpdateReport

    @property
    def running(self) -> str:
        """The version that serves; empty during a trial, in which two versions check in."""
        if self.update.state == UpdateState.APPLIED:
            return self.update.version
        if self.update.state == UpdateState.ON_TRIAL or self.update.version == self.version:
            return ""
        return self.version


class Chosen(NamedTuple):
    """A new rollout wants the agent to run a version."""

    rollout: int
    version: str
    said: Statement
    is_online: bool


class TurnCame(NamedTuple):
    """The rollout has room for this pending agent.

    :ivar attempt: an ID for the request.
    """

    attempt: str
    said: Statement
    is_online: bool


class Reported(NamedTuple):
    """The agent has checked in."""

    said: Statement


class TimePassed(NamedTuple):
    """The rollout looks after an unproven update.

    :ivar offline_since: ``None`` if the agent is online.
    """

    is_running: bool
    offline_since: float | None


class Settled(NamedTuple):
    """The settling time of an applied update is over.

    :ivar versions: the versions of the agent's open tunnels.
    :ivar broken: describes a service that worked before the update, and fails now; empty if there is none.
    """

    versions: Collection[str]
    broken: str


UpdateEvent = Chosen | TurnCame | Reported | TimePassed | Settled


class Effect(enum.Enum):
    """What has to happen besides storing the new record."""

    ASK = "give the agent the request"
    WITHDRAW = "give the agent new instructions without a request, which also makes it check in"
    NOTE_SERVICES = "remember which services work before the update"
    CHECK_SERVICES = "ask the agent to test its services"
    SUCCEED = "count a success, and record the event"
    RECORD_FAILURE = "record the event"
    BLAME = "count a failure against the rollout"
    PARDON = "take back that count"


class Transition(NamedTuple):
    update: UpdateRecord
    effects: tuple[Effect, ...] = ()


def decide(update: UpdateRecord, event: UpdateEvent, now: float, settle: float) -> Transition:
    """Return what an event makes of an update.

    :param settle: the seconds for which an agent has to run the version before it counts as a success.
    """
    match event:
        case Chosen():
            return _chosen(update, event)
        case TurnCame():
            new = _turn_came(update, event)
        case Reported():
            new = _reported(update, event.said)
        case TimePassed():
            new = _time_passed(update, event, now, settle)
        case Settled():
            new = _settled(update, event, now)
    if new.state is update.state:
        is_doubted = new.state is UpdateState.APPLIED and new != update
        return Transition(new, (Effect.CHECK_SERVICES,) if is_doubted else ())
    return Transition(replace(new, due=_deadline(update, new, now, settle)), _effects(update, new.state))


def way_back(update: UpdateRecord, said: Statement, version: str, *, is_of_version: bool) -> str:
    """Return the version to which an agent goes back from ``version``; empty if it neither runs that, nor is about to.

    An agent that cannot go back gets its installed version, and then says why it refuses.

    :param is_of_version: whether the record belongs to a rollout of ``version``, and not to one that goes back to it.
    """
    report = said.update
    former = update.former if is_of_version else ""
    serving = said.running or update.former
    if serving == version:
        return next((each for each in (report.previous, former, report.installed) if each not in ("", version)), "")
    if (report.version, report.state) == (version, UpdateState.ON_TRIAL):
        return serving
    return "" if update.state in _FINAL else former


def _chosen(old: UpdateRecord, event: Chosen) -> Transition:
    said = event.said
    is_same = old.version == event.version
    is_running = said.running == event.version
    if is_same and old.state not in _FINAL and (is_running or old.state is not UpdateState.UPDATED):
        return Transition(replace(old, rollout=event.rollout, due=0.0 if old.state is UpdateState.LOST else old.due))
    new = UpdateRecord(old.agent, old.tenant, event.rollout, event.version, former="" if said.running else old.former)
    if is_same and is_running:  # It has broken the agent's services, so it has to settle again.
        new = replace(new, former=old.former, attempt=old.attempt)
    elif is_running and event.is_online:
        new = _become(new, UpdateState.UPDATED)
    elif said.update.unable and not is_running:
        new = _become(new, UpdateState.UNABLE, said.update.unable)
    return Transition(new, (Effect.WITHDRAW,) if old.former else ())


def _turn_came(update: UpdateRecord, event: TurnCame) -> UpdateRecord:
    said = event.said
    if said.update.unable and said.running != update.version:
        return _become(update, UpdateState.UNABLE, said.update.unable)
    if not event.is_online:
        return _become(update, UpdateState.OFFLINE)
    if said.running == update.version:
        return _runs_version(update)
    return _become(replace(update, attempt=event.attempt, former=said.running or update.former), UpdateState.REQUESTED)


def _reported(update: UpdateRecord, said: Statement) -> UpdateRecord:
    report = said.update
    state = update.state
    is_about_attempt = state is UpdateState.UPDATED or (update.attempt and report.attempt == update.attempt)
    answer = ""
    if is_about_attempt and report.version == update.version:
        answer = report.state
    if state in _FINAL:
        return update
    if answer in _FINAL:
        return _become(update, UpdateState(answer), report.problem)
    if said.running == update.version:
        return update if state in (UpdateState.APPLIED, UpdateState.UPDATED) else _runs_version(update)
    if state is UpdateState.UPDATED:
        update = replace(update, attempt="")  # The version has been proven on this machine.
    if report.unable:
        return _become(update, UpdateState.UNABLE, report.unable)
    if state in _IN_PROGRESS:
        is_progress = answer in _IN_PROGRESS and answer != UpdateState.REQUESTED
        return _become(update, UpdateState(answer), report.problem) if is_progress else update
    return update if state is UpdateState.PENDING else _become(update, UpdateState.PENDING)


def _time_passed(update: UpdateRecord, event: TimePassed, now: float, settle: float) -> UpdateRecord:
    since = event.offline_since
    if update.state in _EARLY and not (event.is_running and since is None):
        return _become(update, UpdateState.PENDING)
    if since is not None:
        # An agent that returns may check in before its tunnel is on record.
        since = max(since, update.due - settle) if update.state is UpdateState.APPLIED else since
        return _become(update, UpdateState.LOST, NOT_BACK) if now >= since + MAX_ABSENCE else update
    if update.state in _IN_PROGRESS and now >= update.due:
        return _become(update, UpdateState.PENDING, update.problem or f"made no progress while {update.state}")
    return update


def _settled(update: UpdateRecord, event: Settled, now: float) -> UpdateRecord:
    if update.version not in event.versions:
        # An agent without a tunnel is about to be lost. Another process can keep it online forever.
        if event.versions and now >= update.due + MAX_ABSENCE:
            return _become(update, UpdateState.PENDING)
        return update
    if not event.broken:
        return _become(update, UpdateState.UPDATED)
    if update.problem:
        return _become(update, UpdateState.FAILED, event.broken)
    return replace(update, problem=event.broken, due=now + SECOND_LOOK)


def _runs_version(update: UpdateRecord) -> UpdateRecord:
    return _become(update, UpdateState.APPLIED if update.attempt else UpdateState.UPDATED)


def _become(update: UpdateRecord, state: UpdateState, problem: str = "") -> UpdateRecord:
    return replace(update, state=state, problem=problem)


def _deadline(old: UpdateRecord, new: UpdateRecord, now: float, settle: float) -> float:
    if new.state is UpdateState.REQUESTED:
        return now + ANSWER_TIMEOUT
    if new.state in _IN_PROGRESS:
        due = now + (WINDOW_TIMEOUT if new.problem.startswith(OUTSIDE_WINDOW) else UPDATE_TIMEOUT)
        return due if old.state is UpdateState.REQUESTED else min(due, old.due)
    return now + settle if new.state is UpdateState.APPLIED else now


def _effects(old: UpdateRecord, state: UpdateState) -> tuple[Effect, ...]:
    has_request = old.state in (*UNPROVEN, UpdateState.UPDATED)
    is_resting = state in (UpdateState.PENDING, UpdateState.UNABLE, UpdateState.LOST)
    conditions = {
        Effect.PARDON: old.state is UpdateState.LOST and old.due > 0,
        Effect.ASK: state is UpdateState.REQUESTED,
        Effect.WITHDRAW: state is UpdateState.OFFLINE or (has_request and is_resting),
        Effect.NOTE_SERVICES: state in _IN_PROGRESS,
        Effect.CHECK_SERVICES: state is UpdateState.DOWNLOADING and old.problem.startswith(OUTSIDE_WINDOW),
        Effect.SUCCEED: (old.state, state) == (UpdateState.APPLIED, UpdateState.UPDATED),
        Effect.RECORD_FAILURE: state in (*_FINAL, UpdateState.LOST),
        Effect.BLAME: state in (UpdateState.FAILED, UpdateState.LOST),  # An agent that refuses has run none of it.
    }
    return tuple(effect for effect, is_due in conditions.items() if is_due)
