"""Rollouts, which ask a few agents at a time to update, and stop when agents fail.

Every function takes a transaction, and runs in the database's thread. There is no leader: each node calls
:func:`advance_all` under the database's lock, which writes nothing unless a step is due. Invariants:

- An agent belongs to the latest rollout that has chosen it, and only its own report makes it count as updated.
- No more agents have an unproven update than have proven it, apart from the first group.
- A rollout that is not running withdraws every request that has not reached its trial.
- Rollouts and requests are identified by the database's count of changes. Those from before an accepted restore are
  void, because the backup may lack the decision to stop them.
- An offline agent costs no work. It gets a new revision of its instructions, and so checks in when it returns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.events import EventData, NewEvent, make_id, record_events
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.remote.instructions import instruct, last_restore, read_instructions, read_report
from pico.wire.check_in import (
    APPLIED,
    DOWNLOADING,
    FAILED,
    ON_TRIAL,
    REFUSED,
    WAITING,
    Instructions,
    Report,
    UpdateReport,
    UpdateRequest,
)

#: The states of an agent's update, besides those that the agent reports. An *applied* update counts as *updated* once
#: it has settled. An agent is *lost* if it has not come back or has stopped responding.
PENDING: Final = "pending"
OFFLINE: Final = "offline"
UNABLE: Final = "unable"
REQUESTED: Final = "requested"
UPDATED: Final = "updated"
LOST: Final = "lost"

#: The states in which a request can be withdrawn without interrupting a trial, and all states of an unproven update.
_EARLY: Final = (REQUESTED, WAITING, DOWNLOADING)
UNPROVEN: Final = (*_EARLY, ON_TRIAL, APPLIED)

#: The seconds for which an agent may stay in a state. An update window opens at least once a day.
_TIMEOUTS: Final = {REQUESTED: 1800, WAITING: 25 * 3600, DOWNLOADING: 6 * 3600, ON_TRIAL: 1800}

#: Seconds for which an agent may be offline during or after its trial.
MAX_ABSENCE: Final = 120

FIRST_GROUP: Final = 3
MAX_GROUP: Final = 1000

#: A failure adds this many strikes, and a success removes one. A rollout stops when it has more strikes than successes,
#: or more than the maximum. So it tolerates no early failure, and later about one in ten.
_STRIKES: Final = 10
_MAX_STRIKES: Final = 50

#: The maximum numbers of rollouts that one transaction looks at, and of agents whose state it changes.
_MAX_ROLLOUTS: Final = 20
_MAX_STEPS: Final = 200

RolloutState = Literal["choosing", "running", "paused", "stopped", "undone"]


class RolloutRecord(msgspec.Struct, frozen=True):
    """A row of the table ``rollouts``.

    :ivar back: 1 if the agents go back from ``version`` to the version that each of them had before.
    :ivar scope: as JSON, the endpoints of the token that has started the rollout.
    :ivar size: the maximum number of agents that update at the same time.
    :ivar settle: the seconds for which an agent has to run the version before it counts as a success.
    :ivar resumed: the count of changes when the rollout was last started or resumed.
    :ivar busy: 0 if no step can become due by itself.
    """

    id: int
    tenant: str
    version: str
    back: int
    scope: str
    subject: str
    created: float
    size: int
    settle: int
    state: RolloutState = "choosing"
    reason: str = ""
    resumed: int = 0
    successes: int = 0
    strikes: int = 0
    busy: int = 0


class UpdateRecord(msgspec.Struct, frozen=True):
    """A row of the table ``agent_updates``.

    :ivar former: the version that the agent ran when it was asked; empty before that.
    :ivar attempt: the ID of the latest request.
    :ivar due: when the state times out, or the update has settled.
    """

    agent: str
    tenant: str
    rollout: int
    version: str
    state: str = PENDING
    problem: str = ""
    former: str = ""
    attempt: str = ""
    due: float = 0.0


def select_rollouts(transaction: Transaction, condition: str, *values: object) -> list[RolloutRecord]:
    """Return the rollouts that an SQL condition selects. Those that ran before a restore count as paused."""
    columns = ", ".join(RolloutRecord.__struct_fields__)
    found = [
        RolloutRecord(*row) for row in transaction.execute(f"SELECT {columns} FROM rollouts WHERE {condition}", *values)
    ]
    restore, reason = last_restore(transaction) if found else 0, "the database was restored from a backup"
    return [
        replace(each, state="paused", reason=reason) if each.state == "running" and each.resumed < restore else each
        for each in found
    ]


def select_updates(transaction: Transaction, condition: str, *values: object) -> list[UpdateRecord]:
    columns = ", ".join(UpdateRecord.__struct_fields__)
    rows = transaction.execute(f"SELECT {columns} FROM agent_updates WHERE {condition}", *values)
    return [UpdateRecord(*row) for row in rows]


def change_rollout(transaction: Transaction, rollout_id: int, **fields: object) -> None:
    assignments = ", ".join(f"{name} = ?" for name in fields)
    transaction.execute(f"UPDATE rollouts SET {assignments} WHERE id = ?", *fields.values(), rollout_id)


def why_unable(report: Report) -> str:
    """Say why an agent cannot update itself; empty if it can."""
    return "runs a version that cannot update itself" if report.update is None else report.update.unable


def enrol(transaction: Transaction, rollout: RolloutRecord, chosen: Sequence[tuple[AgentRecord, str]]) -> None:
    """Take agents into a rollout, each with the version that it should run. An update to that version keeps its
    progress.
    """
    if not chosen:
        return
    ids = [agent.id for agent, _ in chosen]
    among, rows = f"agent IN ({', '.join('?' * len(ids))})", []
    earlier = {each.agent: each for each in select_updates(transaction, among, *ids)}
    reports: dict[str, str] = dict(transaction.execute(f"SELECT agent, data FROM agent_reports WHERE {among}", *ids))
    for agent, version in chosen:
        update = UpdateRecord(agent.id, agent.tenant, rollout.id, version)
        old, is_done = earlier.get(agent.id, update), agent.version == version
        if old.version == version and (old.state in UNPROVEN or (old.state == UPDATED and is_done)):
            update = replace(old, rollout=rollout.id)
        elif is_done:
            update = replace(update, state=UPDATED)
        elif problem := why_unable(
            transaction.decode(reports.get(agent.id, "{}"), Report, f"the report of {agent.id}")
        ):
            update = replace(update, state=UNABLE, problem=problem)
        if old.attempt != update.attempt:
            _withdraw(transaction, agent)
        rows.append(msgspec.structs.astuple(update))
    transaction.execute(f"DELETE FROM agent_updates WHERE {among}", *ids)
    transaction.insert("agent_updates", ", ".join(UpdateRecord.__struct_fields__), rows)


def forget_removed(transaction: Transaction, agent: AgentRecord) -> None:
    """Take a removed agent out of its rollout; see :data:`pico.node.fleet.membership.records.Observer`."""
    if agent.removed is not None:
        transaction.execute("DELETE FROM agent_updates WHERE agent = ?", agent.id)


def note_report(
    transaction: Transaction, agent: AgentRecord, report: Report, instructions: Instructions
) -> Instructions:
    """Move an agent's update on during a check-in, and return its instructions without a request that is void."""
    if instructions.update is not None and int(instructions.update.attempt) < last_restore(transaction):
        instructions = instruct(transaction, agent, update=None)
    said = report.update or UpdateReport(unable=why_unable(report))
    for update in select_updates(transaction, "agent = ?", agent.id):
        is_answer = bool(update.attempt) and (said.attempt, said.version) == (update.attempt, update.version)
        is_silent = not update.attempt or said.unable  # No report will say that the agent has left the version.
        has_moved = update.state in (APPLIED, UPDATED) and is_silent and agent.version != update.version
        if is_answer and said.state in _next_states(update.state):
            state, problem = said.state, said.problem
        elif has_moved or update.state == OFFLINE or (update.state == UNABLE and not said.unable):
            state, problem = PENDING, ""
        else:
            continue
        step = _Step(transaction, update.rollout)
        step.move(agent, update, state, problem)
        step.save(busy=1)
    return instructions


def _next_states(state: str) -> Sequence[str]:
    """Return the reported states that can follow a state. A withdrawal may come too late to prevent a trial."""
    if state in (FAILED, REFUSED):
        return ()
    if state in (APPLIED, UPDATED):
        return (FAILED, REFUSED)
    early = (WAITING, DOWNLOADING, ON_TRIAL) if state in UNPROVEN else ()
    return [each for each in (*early, APPLIED, REFUSED, FAILED) if each != state]


def advance_all(transaction: Transaction) -> None:
    """Advance the rollouts that are in progress, by at most :data:`_MAX_STEPS` steps in total."""
    budget = _MAX_STEPS
    for (rollout_id,) in transaction.execute(
        f"SELECT id FROM rollouts WHERE busy = 1 ORDER BY random() LIMIT {_MAX_ROLLOUTS}"
    ):
        if budget > 0:
            budget = advance(transaction, rollout_id, budget)


def advance(transaction: Transaction, rollout_id: int, budget: int = _MAX_STEPS) -> int:
    """Take up to ``budget`` steps of one rollout, and return the rest of the budget."""
    step = _Step(transaction, rollout_id, budget)
    step.judge()
    step.ask()
    states = (*UNPROVEN, PENDING) if step.is_running else UNPROVEN
    step.save(busy=int(bool(select_updates(transaction, f"{_in(states)} LIMIT 1", rollout_id))))
    return step.budget


def _in(states: Sequence[str]) -> str:
    return f"rollout = ? AND state IN ({', '.join(map(repr, states))})"


def _withdraw(transaction: Transaction, agent: AgentRecord) -> None:
    if read_instructions(transaction, agent.id).update is not None:
        instruct(transaction, agent, update=None)


class _Step:
    """Changes one rollout and its agents within a transaction."""

    def __init__(self, transaction: Transaction, rollout_id: int, budget: int = 0) -> None:
        self.budget = budget
        self._transaction = transaction
        [self._stored] = select_rollouts(transaction, "id = ?", rollout_id)
        self._rollout = self._stored

    @property
    def is_running(self) -> bool:
        return self._rollout.state == "running"

    def save(self, busy: int) -> None:
        fields = msgspec.structs.asdict(replace(self._rollout, busy=busy))
        if changed := {name: value for name, value in fields.items() if value != getattr(self._stored, name)}:
            change_rollout(self._transaction, self._stored.id, **changed)

    def judge(self) -> None:
        """Look after the unproven updates, those that time out first."""
        now = self._transaction.now
        for update, is_online, since in self._select(UNPROVEN, f"ORDER BY due LIMIT {MAX_GROUP}"):
            is_due, state, problem = update.due <= now, "", ""
            if update.state in _EARLY and not (self.is_running and is_online):
                state = PENDING
            elif not is_online:
                state, problem = LOST if since + MAX_ABSENCE <= now else "", "has not come back after the update"
            elif is_due and update.state == APPLIED:
                # An agent still counts as online for a while after its last tunnel has closed.
                state = UPDATED if open_tunnels(self._transaction, update.agent) else ""
            elif is_due and update.state == WAITING:
                state = PENDING
            elif is_due:
                state, problem = LOST, f"has made no progress since the update was {update.state}"
            if state and (agent := self._take(update)):
                self.move(agent, update, state, problem)

    def ask(self) -> None:
        """Ask as many pending agents as there is room for. Agents that wait for their window leave room in a group."""
        transaction, rollout = self._transaction, self._rollout
        if not self.is_running:
            return
        counted = f"SELECT state, count(*) FROM agent_updates WHERE {_in(UNPROVEN)} GROUP BY state"
        counts: dict[str, int] = dict(transaction.execute(counted, rollout.id))
        unproven = sum(counts.values())
        room = min(max(FIRST_GROUP, rollout.successes) - unproven, rollout.size - unproven + counts.get(WAITING, 0))
        for update, is_online, _ in self._select([PENDING], f"ORDER BY due LIMIT {_MAX_STEPS}") if room > 0 else ():
            if room <= 0 or not (agent := self._take(update)):
                continue
            if agent.version == update.version:
                self._write(update, state=UPDATED, problem="")
            elif problem := why_unable(read_report(transaction, agent.id)):
                self.move(agent, update, UNABLE, problem)
            elif not is_online:
                instruct(transaction, agent, update=None)
                self.move(agent, update, OFFLINE)
            else:
                request = UpdateRequest(version=update.version, attempt=str(transaction.changes), by=rollout.subject)
                instruct(transaction, agent, update=request)
                self.move(agent, replace(update, attempt=request.attempt, former=agent.version), REQUESTED)
                room -= 1

    def _select(self, states: Sequence[str], order: str) -> list[tuple[UpdateRecord, bool, float]]:
        """Return updates, each with whether its agent is online, and since when that has been so."""
        found = select_updates(self._transaction, f"{_in(states)} {order}", self._rollout.id)
        ids = [each.agent for each in found]
        query = f"SELECT agent, online, since FROM presence WHERE agent IN ({', '.join('?' * len(ids))})"
        seen = {row[0]: (bool(row[1]), row[2] or 0) for row in self._transaction.execute(query, *ids)} if ids else {}
        return [(each, *seen.get(each.agent, (False, 0))) for each in found]

    def _take(self, update: UpdateRecord) -> AgentRecord | None:
        """Spend a step of the budget on an agent; ``None`` if there is none left, or the agent is gone."""
        if self.budget <= 0:
            return None
        self.budget -= 1
        found = select_agents(self._transaction, "id = ? AND removed IS NULL", update.agent)
        if not found:
            self._transaction.execute("DELETE FROM agent_updates WHERE agent = ?", update.agent)
        return found[0] if found else None

    def move(self, agent: AgentRecord, update: UpdateRecord, state: str, problem: str = "") -> None:
        """Put an update into another state, with all consequences."""
        rollout = self._rollout
        self._write(
            update, state=state, problem=problem, due=self._transaction.now + _TIMEOUTS.get(state, rollout.settle)
        )
        if state in (PENDING, LOST):
            _withdraw(self._transaction, agent)
        about = EventData(agent.id, agent.tenant, agent.name, agent.labels, version=update.version, rollout=rollout.id)
        if state == UPDATED:
            self._rollout = replace(rollout, successes=rollout.successes + 1, strikes=max(0, rollout.strikes - 1))
            self._record("agent.updated", about)
        elif state in (FAILED, REFUSED, LOST):
            self._record("agent.update_failed", replace(about, problem=problem))
        # An agent that refuses a release has run none of it.
        if state in (FAILED, LOST) and update.state != LOST:
            self._strike(f"{agent.full_name}: {problem}")

    def _strike(self, reason: str) -> None:
        rollout = self._rollout = replace(self._rollout, strikes=self._rollout.strikes + _STRIKES)
        if self.is_running and rollout.strikes > min(rollout.successes, _MAX_STRIKES):
            self._rollout = replace(rollout, state="stopped", reason=reason)
            data = EventData(tenant=rollout.tenant, version=rollout.version, rollout=rollout.id, problem=reason)
            self._record("rollout.stopped", data)

    def _write(self, update: UpdateRecord, **fields: Any) -> None:
        new = replace(update, **fields)
        self._transaction.execute(
            "UPDATE agent_updates SET state = ?, problem = ?, former = ?, attempt = ?, due = ? WHERE agent = ?",
            *(new.state, new.problem, new.former, new.attempt, new.due, new.agent),
        )

    def _record(self, kind: str, data: EventData) -> None:
        record_events(self._transaction, [NewEvent(make_id(), kind, self._transaction.now, data)])
