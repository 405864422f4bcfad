"""Rollouts, which ask a few agents at a time to update, and stop when agents fail.

:mod:`.progress` decides about each agent's update; this module reads its inputs and carries out its effects. Every
function takes a transaction, and runs in the database's thread. There is no leader: each node calls :func:`advance_all`
under the database's lock, which writes nothing unless a step is due. Invariants:

- An agent belongs to the latest rollout that has chosen it.
- A rollout asks no more agents at once than have proven the version, apart from the first group.
- A rollout that goes back leads to versions that are proven, so it begins with a whole group, and never stops.
- Rollouts and requests are identified by the database's count of changes. Those from before an accepted restore are
  void, because the backup may lack the decision to stop them.
- An offline agent costs no work. It gets a new revision of its instructions, and so checks in when it returns.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.history.events import NewEvent, make_id, record_events
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.model import MAX_GROUP, EventData, RolloutState
from pico.node.fleet.releases.progress import (
    NOT_BACK,
    UNPROVEN,
    Chosen,
    Effect,
    Reported,
    Settled,
    Statement,
    TimePassed,
    Transition,
    TurnCame,
    UpdateEvent,
    UpdateRecord,
    UpdateState,
    decide,
    way_back,
)
from pico.node.fleet.remote.instructions import (
    Stored,
    check_before,
    instruct,
    last_restore,
    read_instructions,
    read_report,
    read_stored,
    write_stored,
)
from pico.node.tokens.verify import Endpoints
from pico.wire.check_in import (
    CHECK_LIFETIME,
    CLOSED_UDP_PORT,
    NO_ADDRESS,
    CheckRequest,
    Report,
    UpdateReport,
    UpdateRequest,
)

FIRST_GROUP: Final = 3

#: A failure adds this many strikes, and a success removes one. A rollout stops when it has more strikes than successes,
#: or more than the maximum. So it tolerates no early failure, and later about one in ten.
_STRIKES: Final = 10
_MAX_STRIKES: Final = 50

#: The maximum numbers of rollouts that one transaction looks at, and of agents whose state it changes.
_MAX_ROLLOUTS: Final = 20
_MAX_STEPS: Final = 200

#: The value of ``back`` for a rollout that also takes the agents that only later report running its version, for
#: example because they were offline while a backup was restored.
ALL_GO_BACK: Final = 2


#: Returns the version that an agent should run, given its record and its report; empty to leave the agent alone.
Target = Callable[[UpdateRecord, Statement], str]


class RolloutRecord(msgspec.Struct, frozen=True):
    """A row of the table ``rollouts``.

    :ivar back: not 0 if the agents go back from ``version`` to the version that each of them had before. See
        :data:`ALL_GO_BACK`.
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

    @property
    def has_too_many_strikes(self) -> bool:
        return not self.back and self.strikes > min(self.successes, _MAX_STRIKES)


def select_rollouts(transaction: Transaction, condition: str, *values: object) -> list[RolloutRecord]:
    """Return the rollouts that an SQL condition selects. Those that ran before a restore count as paused."""
    columns = ", ".join(RolloutRecord.__struct_fields__)
    found = [
        RolloutRecord(*row) for row in transaction.execute(f"SELECT {columns} FROM rollouts WHERE {condition}", *values)
    ]
    restore = last_restore(transaction) if found else 0
    reason = "the database was restored from a backup"
    return [
        replace(each, state="paused", reason=reason) if each.state == "running" and each.resumed < restore else each
        for each in found
    ]


def _select_updates(transaction: Transaction, condition: str, *values: object) -> list[UpdateRecord]:
    columns = ", ".join(UpdateRecord.__struct_fields__)
    rows = transaction.execute(f"SELECT {columns} FROM agent_updates WHERE {condition}", *values)
    return [replace(each, state=UpdateState(each.state)) for each in (UpdateRecord(*row) for row in rows)]


def _write_updates(transaction: Transaction, updates: Sequence[UpdateRecord]) -> None:
    names = UpdateRecord.__struct_fields__
    assignments = ", ".join(f"{name} = excluded.{name}" for name in names[2:])
    rows = [msgspec.to_builtins(msgspec.structs.astuple(each)) for each in updates]
    transaction.insert("agent_updates", ", ".join(names), rows, f"(agent) DO UPDATE SET {assignments}")


def _change_rollout(transaction: Transaction, rollout_id: int, **fields: object) -> None:
    assignments = ", ".join(f"{name} = ?" for name in fields)
    transaction.execute(f"UPDATE rollouts SET {assignments} WHERE id = ?", *fields.values(), rollout_id)


def _statement(agent: AgentRecord, report: Report) -> Statement:
    return Statement(agent.version, report.update or UpdateReport(unable="runs a version that cannot update itself"))


def _offline_since(transaction: Transaction, agents: Sequence[str]) -> Mapping[str, float | None]:
    """Return since when each of some agents has been offline; ``None`` for those that are online."""
    query = f"SELECT agent, online, since FROM presence WHERE {_among(agents)}"
    rows = transaction.execute(query, *agents) if agents else []
    return dict.fromkeys(agents, 0.0) | {agent: None if online else since or 0.0 for agent, online, since in rows}


def _among(agents: Sequence[str]) -> str:
    return f"agent IN ({', '.join('?' * len(agents))})"


def _in(*states: UpdateState) -> str:
    return f"rollout = ? AND state IN ({', '.join(repr(each.value) for each in states)})"


# The operators' commands


def enrol(transaction: Transaction, rollout: RolloutRecord, agents: Sequence[AgentRecord], target: Target) -> None:
    """Take agents into a rollout. An update to the same version keeps its progress."""
    if not agents:
        return
    ids = [agent.id for agent in agents]
    updates = []
    earlier = {each.agent: each for each in _select_updates(transaction, _among(ids), *ids)}
    rows = transaction.execute(f"SELECT agent, data FROM agent_reports WHERE {_among(ids)}", *ids)
    reports: dict[str, str] = {row.agent: row.data for row in rows}
    offline_since = _offline_since(transaction, ids)
    for agent in agents:
        old = earlier.get(agent.id) or UpdateRecord(agent.id, agent.tenant)
        said = _statement(agent, transaction.decode(reports.get(agent.id, "{}"), Report, f"the report of {agent.id}"))
        if version := target(old, said):
            event = Chosen(rollout.id, version, said, offline_since[agent.id] is None)
            update, effects = decide(old, event, transaction.now, rollout.settle)
            updates.append(update)
            if Effect.WITHDRAW in effects and read_instructions(transaction, agent.id).update is not None:
                instruct(transaction, agent, update=None)
    _write_updates(transaction, updates)


def back_from(transaction: Transaction, version: str, only: int | None = None) -> Target:
    """Return the target for going back from a version.

    :param only: the ID of the rollout whose agents go back; by default, all agents that run the version do.
    """
    with transaction.of_tenant(ALL_TENANTS):
        states = {each.id: each.state for each in select_rollouts(transaction, "version = ? AND back = 0", version)}

    def target(update: UpdateRecord, said: Statement) -> str:
        if only not in (None, update.rollout):
            return ""
        # A rollout for all tenants continues when one tenant goes back, so that tenant's pending agents leave it.
        staying = said.running if states.get(update.rollout, "undone") != "undone" else ""
        return way_back(update, said, version, is_of_version=update.rollout in states) or staying

    return target


def begin(rollout_id: int, transaction: Transaction) -> bool:
    """Let a rollout run unless it was paused meanwhile, forget those without agents, and return whether it has any."""
    is_empty = "NOT EXISTS (SELECT 1 FROM agent_updates WHERE rollout = rollouts.id)"
    is_settled = "(state <> 'choosing' OR id = ? OR created < ?)"
    transaction.execute(f"DELETE FROM rollouts WHERE {is_settled} AND {is_empty}", rollout_id, transaction.now - 3600)
    found = select_rollouts(transaction, "id = ?", rollout_id)
    if found and found[0].state == "choosing":
        set_state(transaction, rollout_id, "running")
    return bool(found)


def set_state(transaction: Transaction, rollout_id: int, state: RolloutState) -> None:
    """Carry out an operator's decision about a rollout. Earlier failures no longer count against it."""
    _change_rollout(transaction, rollout_id, state=state, reason="", strikes=0, resumed=transaction.count_change())
    transaction.execute(f"UPDATE agent_updates SET due = 0 WHERE {_in(UpdateState.LOST)}", rollout_id)
    _advance(transaction, rollout_id, _MAX_STEPS)


# What happens by itself


def forget_removed(transaction: Transaction, agent: AgentRecord) -> None:
    """Take a removed agent out of its rollout; see :data:`pico.node.fleet.membership.records.Trigger`."""
    if agent.removed is not None:
        transaction.execute("DELETE FROM agent_updates WHERE agent = ?", agent.id)


def note_report(transaction: Transaction, agent: AgentRecord, report: Report) -> None:
    """Move an agent's update on during a check-in, and withdraw a request that is void."""
    request = read_instructions(transaction, agent.id).update
    if request is not None and int(request.attempt) < last_restore(transaction):
        instruct(transaction, agent, update=None)
    event = Reported(_statement(agent, report))
    updates = _select_updates(transaction, "agent = ?", agent.id)
    record = updates[0] if updates else UpdateRecord(agent.id, agent.tenant)
    if event.said.update.previous and _catch_up(transaction, agent, event.said, record):
        updates = _select_updates(transaction, "agent = ?", agent.id)  # The report applies to the new record too.
    for update in updates:
        if decide(update, event, transaction.now, settle=0).update != update:  # Most check-ins need no rollout.
            step = _Step(transaction, update.rollout, budget=1)
            step.apply(update, event)
            step.save(busy=1)


def _catch_up(transaction: Transaction, agent: AgentRecord, said: Statement, record: UpdateRecord) -> bool:
    """Take an agent into a rollout that goes back from its version, unless a later rollout has chosen the agent.

    An agent that is in such a rollout already is taken in again if outdated records have given it a wrong target.
    """
    has_right_target = record.version == said.update.previous
    first = record.rollout + 1 if has_right_target else record.rollout
    takes_agent = f"(back = {ALL_GO_BACK} OR (back <> 0 AND id = ?))"
    condition = f"{takes_agent} AND id >= ? AND version = ? AND tenant IN ('', ?) AND state <> 'choosing'"
    values = (record.rollout, first, said.running, agent.tenant)
    for rollout in select_rollouts(transaction, f"{condition} ORDER BY id DESC", *values):
        scope = Endpoints(transaction.decode(rollout.scope, list[str], f"the rollout {rollout.id}"))
        if all(each in scope for each in agent.endpoints):
            enrol(transaction, rollout, [agent], lambda update, _: said.update.previous)
            _change_rollout(transaction, rollout.id, busy=1)
            return True
    return False


def advance_all(transaction: Transaction) -> None:
    """Advance the rollouts that are in progress, by at most :data:`_MAX_STEPS` steps in total."""
    budget = _MAX_STEPS
    for (rollout_id,) in transaction.execute(
        f"SELECT id FROM rollouts WHERE busy = 1 ORDER BY random() LIMIT {_MAX_ROLLOUTS}"
    ):
        if budget > 0:
            budget = _advance(transaction, rollout_id, budget)


def _advance(transaction: Transaction, rollout_id: int, budget: int) -> int:
    """Take up to ``budget`` steps of one rollout, and return the rest of the budget."""
    step = _Step(transaction, rollout_id, budget)
    step.judge()
    step.ask()
    states = (*UNPROVEN, UpdateState.PENDING) if step.is_running else UNPROVEN
    step.save(busy=int(bool(_select_updates(transaction, f"{_in(*states)} LIMIT 1", rollout_id))))
    return step.budget


class _Step:
    """Changes one rollout and its agents within a transaction.

    :ivar budget: the number of updates that may still be changed.
    """

    def __init__(self, transaction: Transaction, rollout_id: int, budget: int) -> None:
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
            _change_rollout(self._transaction, self._stored.id, **changed)

    def judge(self) -> None:
        """Look after the unproven updates, those that are due first."""
        for update, since in self._select(UNPROVEN, MAX_GROUP):
            has_settled = update.state is UpdateState.APPLIED and since is None and update.due <= self._transaction.now
            if self.budget > 0:
                self.apply(update, self._look_at_tunnels(update) if has_settled else TimePassed(self.is_running, since))
            if update.state is UpdateState.REQUESTED:
                self._end_overdue_check(update)

    def _end_overdue_check(self, update: UpdateRecord) -> None:
        """Let an agent have its request although it has not answered the check before it."""
        instructions = read_instructions(self._transaction, update.agent)
        is_overdue = instructions.check is not None and self._transaction.now >= instructions.now + CHECK_LIFETIME
        if is_overdue and (agent := self._find(update)):
            instruct(self._transaction, agent)

    def ask(self) -> None:
        """Ask as many pending agents as there is room for. Agents that wait for their window leave room in a group."""
        transaction = self._transaction
        rollout = self._rollout
        if not self.is_running:
            return
        counted = f"SELECT state, count(*) AS total FROM agent_updates WHERE {_in(*UNPROVEN)} GROUP BY state"
        counts: dict[str, int] = {row.state: row.total for row in transaction.execute(counted, rollout.id)}
        proven = MAX_GROUP if rollout.back else max(FIRST_GROUP, rollout.successes)
        room = min(proven, rollout.size + counts.get(UpdateState.WAITING, 0)) - sum(counts.values())
        for update, since in self._select([UpdateState.PENDING], _MAX_STEPS) if room > 0 else ():
            if room > 0 and self.budget > 0 and (agent := self._find(update)):
                said = _statement(agent, read_report(transaction, agent.id))
                attempt = str(transaction.changes + 1)  # The request is the next change.
                room -= self.apply(update, TurnCame(attempt, said, since is None)).state in UNPROVEN

    def _select(self, states: Sequence[UpdateState], limit: int) -> list[tuple[UpdateRecord, float | None]]:
        """Return updates in the order in which they are due, each with since when its agent has been offline."""
        found = _select_updates(self._transaction, f"{_in(*states)} ORDER BY due LIMIT {limit}", self._rollout.id)
        offline_since = _offline_since(self._transaction, [each.agent for each in found])
        return [(each, offline_since[each.agent]) for each in found]

    def _look_at_tunnels(self, update: UpdateRecord) -> Settled:
        tunnels = open_tunnels(self._transaction, update.agent)
        worked = set((read_stored(self._transaction, update.agent) or Stored()).worked)
        own = [each for each in tunnels if each.version == update.version]
        worked -= {each.endpoint for each in own if each.seen == "success"}
        # Nothing can test a UDP port before an update, so a closed port counts against no version.
        problems = {each.endpoint: each.problem for each in own if each.problem and each.problem != CLOSED_UDP_PORT}
        for each in read_report(self._transaction, update.agent).services:
            if each.problem.startswith(NO_ADDRESS):
                problems[each.service.endpoint] = each.problem
        broken = [
            f"the service {endpoint} has been failing since the update: {problem}"
            for endpoint, problem in problems.items()
            if endpoint in worked
        ]
        return Settled({each.version for each in tunnels}, next(iter(broken), ""))

    def _find(self, update: UpdateRecord) -> AgentRecord | None:
        """Return the agent of an update, or forget the update if the agent is gone."""
        found = select_agents(self._transaction, "id = ? AND removed IS NULL", update.agent)
        if not found:
            self._transaction.execute("DELETE FROM agent_updates WHERE agent = ?", update.agent)
        return found[0] if found else None

    def apply(self, update: UpdateRecord, event: UpdateEvent) -> UpdateRecord:
        """Pass an event to the state machine, store the result and carry out its effects."""
        transition = decide(update, event, self._transaction.now, self._rollout.settle)
        if transition.update != update and (agent := self._find(update)):
            self.budget -= 1
            _write_updates(self._transaction, [transition.update])
            self._carry_out(agent, transition)
        return transition.update

    def _carry_out(self, agent: AgentRecord, transition: Transition) -> None:
        transaction = self._transaction
        update = transition.update
        about = EventData(
            agent.id, agent.tenant, agent.name, agent.labels, version=update.version, rollout=update.rollout
        )
        for effect in transition.effects:
            rollout = self._rollout
            match effect:
                case Effect.ASK:
                    self._request(agent, update)
                case Effect.WITHDRAW:
                    instruct(transaction, agent, update=None)
                case Effect.NOTE_SERVICES:
                    self._note_services(agent, update)
                case Effect.CHECK_SERVICES:
                    instruct(transaction, agent, check=CheckRequest(id=make_id()))
                case Effect.SUCCEED:
                    self._rollout = replace(
                        rollout, successes=rollout.successes + 1, strikes=max(0, rollout.strikes - 1)
                    )
                    self._record("agent.updated", about)
                case Effect.RECORD_FAILURE:
                    self._record("agent.update_failed", replace(about, problem=update.problem))
                case Effect.BLAME:
                    self._blame(f"{agent.full_name}: {update.problem}")
                case Effect.PARDON:
                    self._pardon()

    def _request(self, agent: AgentRecord, update: UpdateRecord) -> None:
        request = UpdateRequest(version=update.version, attempt=update.attempt, by=self._rollout.subject)
        check = None
        if read_report(self._transaction, agent.id).targets:  # Other agents ignore checks.
            check = check_before(update.attempt)
        instruct(self._transaction, agent, update=request, check=check)

    def _note_services(self, agent: AgentRecord, update: UpdateRecord) -> None:
        tunnels = [each for each in open_tunnels(self._transaction, agent.id) if each.version != update.version]
        working = {each.endpoint for each in tunnels if each.seen == "success"}
        diagnosis = read_report(self._transaction, agent.id).diagnosis
        if diagnosis is not None and diagnosis.id == check_before(update.attempt).id:
            working |= {each.endpoint for each in diagnosis.results}
            working -= {each.endpoint for each in diagnosis.results if each.problem}
        working -= {each.endpoint for each in tunnels if each.problem}
        worked = tuple(sorted(working))
        stored = read_stored(self._transaction, agent.id)
        if tunnels and stored is not None and stored.worked != worked:
            write_stored(self._transaction, agent, replace(stored, worked=worked))

    def _blame(self, reason: str) -> None:
        rollout = self._rollout = replace(self._rollout, strikes=self._rollout.strikes + _STRIKES)
        if self.is_running and rollout.has_too_many_strikes:
            self._rollout = replace(rollout, state="stopped", reason=reason)
            data = EventData(tenant=rollout.tenant, version=rollout.version, rollout=rollout.id, problem=reason)
            self._record("rollout.stopped", data)
        elif self._waits_for_lost_agents:
            self._rollout = replace(rollout, reason=reason)

    def _pardon(self) -> None:
        """Take back the strikes for an agent that has returned, and continue if only such agents were in the way."""
        rollout = self._rollout = replace(self._rollout, strikes=max(0, self._rollout.strikes - _STRIKES))
        if self._waits_for_lost_agents and not rollout.has_too_many_strikes:
            self._rollout = replace(rollout, state="running", reason="")
        elif self._waits_for_lost_agents:
            latest = f"{_in(UpdateState.LOST)} ORDER BY due DESC LIMIT 1"
            for agent in filter(None, map(self._find, _select_updates(self._transaction, latest, rollout.id))):
                self._rollout = replace(rollout, reason=f"{agent.full_name}: {NOT_BACK}")

    @property
    def _waits_for_lost_agents(self) -> bool:
        return self._rollout.state == "stopped" and self._rollout.reason.endswith(NOT_BACK)

    def _record(self, kind: str, data: EventData) -> None:
        record_events(self._transaction, [NewEvent(make_id(), kind, self._transaction.now, data)])
