"""The routes that start, list, pause, resume and undo rollouts."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Final

import msgspec

from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.listing import get_agent
from pico.node.fleet.api.routes import Arguments, Limit, PlainText, Route, TenantName
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import AgentRecord, Time, full_name, insert, select_agents, time_of, to_column
from pico.node.fleet.releases.rollouts import (
    LOST,
    MAX_GROUP,
    OFFLINE,
    PENDING,
    RolloutRecord,
    RolloutState,
    advance,
    change_rollout,
    enrol,
    select_rollouts,
    select_updates,
)
from pico.node.fleet.releases.store import ReleaseStore
from pico.node.tokens.verify import Endpoints
from pico.wire.check_in import FAILED, REFUSED

#: The number of agents that one transaction looks at when a rollout starts.
_PAGE: Final = 500

#: The number of agents with a problem that a rollout's description names.
_NAMED: Final = 5

DEFAULT_GROUP: Final = 50
DEFAULT_SETTLE: Final = 600

#: Enrols the agents whose IDs follow an ID, and returns the last ID; empty when there are no more.
_Chooser = Callable[[RolloutRecord, str, Transaction], str]


class RolloutRequest(Arguments, frozen=True):
    """A rollout to start. It chooses the agents that meet all conditions now, and that the token covers."""

    version: Annotated[str, msgspec.Meta(max_length=40, description="A signed release in `fleet.releases`.")]
    tenant: TenantName = ""
    agents: Annotated[list[PlainText], msgspec.Meta(max_length=100, description="`NAME` or `TENANT/NAME`.")] = []
    labels: Annotated[
        list[PlainText], msgspec.Meta(max_length=20, description="`NAME=VALUE`, or `NAME` for any value.")
    ] = []
    percent: Annotated[
        int, msgspec.Meta(ge=1, le=100, description="A larger percentage includes the agents of a smaller one.")
    ] = 100
    group: Annotated[int, msgspec.Meta(ge=1, le=MAX_GROUP, description="How many update at once.")] = DEFAULT_GROUP
    settle: Annotated[
        int, msgspec.Meta(ge=0, le=86_400, description="Seconds for which an agent has to run the new version.")
    ] = DEFAULT_SETTLE


class UpdateProblem(msgspec.Struct):
    """An agent that was not updated."""

    agent: str
    state: str
    problem: str


class Rollout(msgspec.Struct, kw_only=True):
    """A rollout and its progress."""

    id: int
    tenant: str
    version: str
    back: Annotated[bool, msgspec.Meta(description="Whether agents go back from `version` to their previous one.")]
    state: Annotated[RolloutState, msgspec.Meta(description="A rollout keeps running for agents that return.")]
    reason: Annotated[str, msgspec.Meta(description="Why the rollout is not running.")]
    by: str
    created: Time
    agents: Annotated[dict[str, int], msgspec.Meta(description="The number of agents in each state of an update.")]
    problems: Annotated[list[UpdateProblem], msgspec.Meta(description="Some of the agents that failed or refused.")]

    @property
    def title(self) -> str:
        return f"back from {self.version}" if self.back else self.version


class RolloutPage(msgspec.Struct):
    """A page of rollouts, the newest first."""

    rollouts: list[Rollout]
    next: Annotated[int | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class RolloutFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    after: Annotated[int, msgspec.Meta(ge=0, le=2**53)] = 0
    limit: Limit = 100


class RolloutID(Arguments, frozen=True):
    id: Annotated[int, msgspec.Meta(ge=0, le=2**53)]


class Updating:
    """Handles the API routes for rollouts."""

    def __init__(self, ledger: Ledger, store: ReleaseStore) -> None:
        self._ledger = ledger
        self._store = store
        path, change = "/fleet/rollouts", partial(Route, "POST", result=Rollout, arguments=RolloutID, right="update")
        self.routes = [
            change(path, self.start_rollout, arguments=Arguments, body=RolloutRequest, status=201),
            Route("GET", path, self.list_rollouts, RolloutPage, RolloutFilter),
            change(f"{path}/{{id}}/pause", self.pause_rollout),
            change(f"{path}/{{id}}/resume", self.resume_rollout),
            change(f"{path}/{{id}}/back", self.undo_rollout, status=201),
        ]

    async def start_rollout(self, caller: APICaller, _: Arguments, wanted: RolloutRequest) -> Rollout:
        """Update agents to a version, a few at a time. They leave the rollouts that have chosen them before."""
        tenant = caller.tenant_for(wanted.tenant)
        self._check_fleet()
        await self._store.verify(wanted.version)

        def add(transaction: Transaction) -> tuple[RolloutRecord, _Chooser]:
            names = [each.rpartition("/") for each in wanted.agents]
            named = [get_agent(transaction, caller.tenant_for(each[0] or tenant), each[2]) for each in names]
            for agent in named:
                caller.check(agent.endpoints, ports=False)
            rollout = _add(transaction, caller, tenant, wanted.version, wanted.group, wanted.settle, back=False)
            return rollout, partial(_choose, caller, wanted, [agent.id for agent in named])

        return await self._start(*await self._ledger.change(tenant, add))

    async def _start(self, rollout: RolloutRecord, choose: _Chooser) -> Rollout:
        """Choose the agents in short transactions. If that is interrupted, the rollout asks none of them."""

        def choose_page(after: str, transaction: Transaction) -> str:
            return choose(_get(transaction, APICaller(), rollout.id), after, transaction)

        after = ""
        while after := await self._ledger.change(rollout.tenant, partial(choose_page, after)):
            pass
        if not await self._ledger.change(rollout.tenant, partial(_begin, rollout.id)):
            raise RemoteProtocolError(404, "no such agent", "no agent matches; 'pico fleet list' shows the agents")
        return await self._ledger.read(rollout.tenant, partial(_describe_one, rollout.id))

    async def list_rollouts(self, caller: APICaller, wanted: RolloutFilter) -> RolloutPage:
        """List the rollouts that still have agents, with their progress."""
        tenant = caller.tenant_for(wanted.tenant)
        self._ledger.check_shared()

        select = partial(latest_rollouts, limit=wanted.limit + 1, before=wanted.after)
        found = await self._ledger.read(tenant, select) if self._ledger.is_used else []
        return RolloutPage(found[: wanted.limit], found[-2].id if len(found) > wanted.limit else None)

    async def pause_rollout(self, caller: APICaller, named: RolloutID) -> Rollout:
        """Ask no more agents, and withdraw the requests of those that have not begun their trial."""
        return await self._steer(caller, named.id, "paused")

    async def resume_rollout(self, caller: APICaller, named: RolloutID) -> Rollout:
        """Continue a rollout that was paused or has stopped. Only a new rollout asks agents that have failed again."""
        return await self._steer(caller, named.id, "running")

    async def _steer(self, caller: APICaller, rollout_id: int, state: RolloutState) -> Rollout:
        def steer(transaction: Transaction) -> None:
            rollout = _get(transaction, caller, rollout_id)
            if state == "running" and rollout.state in ("undone", "choosing"):
                raise RemoteProtocolError(
                    409, "cannot resume", "this rollout was undone or is incomplete; start another"
                )
            if state == "running" or rollout.state in ("running", "choosing"):
                _set_state(transaction, rollout_id, state)

        self._check_fleet()
        await self._ledger.change(caller.tenant, steer)
        return await self._ledger.read(caller.tenant, partial(_describe_one, rollout_id))

    async def undo_rollout(self, caller: APICaller, named: RolloutID) -> Rollout:
        """End a rollout, and start another that sends its agents back to their previous versions."""

        def undo(transaction: Transaction) -> tuple[RolloutRecord, bool]:
            old = _get(transaction, caller, named.id)
            if old.back:
                raise RemoteProtocolError(
                    409, "cannot go back", "this rollout goes back itself; name a version instead"
                )
            _set_state(transaction, old.id, "undone")
            if not select_updates(transaction, f"{_TOUCHED} LIMIT 1", old.id):
                return old, False
            return _add(transaction, caller, old.tenant, old.version, old.size, 0, back=True), True

        self._check_fleet()
        rollout, is_new = await self._ledger.change(caller.tenant, undo)
        if is_new:
            return await self._start(rollout, partial(_choose_back, named.id))
        return await self._ledger.read(caller.tenant, partial(_describe_one, rollout.id))

    def _check_fleet(self) -> None:
        self._ledger.check_shared()
        if not self._ledger.is_used:
            raise RemoteProtocolError(404, "no such agent", "no agent has joined yet; see 'pico fleet invite'")


#: Selects the updates of a rollout that were requested, and that the agent has not given up by itself.
_TOUCHED: Final = f"rollout = ? AND former <> '' AND state NOT IN ('{FAILED}', '{REFUSED}')"


def _add(
    transaction: Transaction, caller: APICaller, tenant: str, version: str, size: int, settle: int, *, back: bool
) -> RolloutRecord:
    scope = str(to_column(list(caller.endpoints.names) if isinstance(caller.endpoints, Endpoints) else ["*"]))
    number, now = transaction.count_change(), transaction.now
    rollout = RolloutRecord(number, tenant, version, int(back), scope, caller.subject, now, size, settle)
    insert(transaction, "rollouts", rollout)
    return rollout


def _get(transaction: Transaction, caller: APICaller, rollout_id: int) -> RolloutRecord:
    for rollout in select_rollouts(transaction, "id = ?", rollout_id):
        caller.check(transaction.decode(rollout.scope, list[str], f"the rollout {rollout_id}") or ["*"], ports=False)
        return rollout
    raise RemoteProtocolError(404, "no such rollout", "'pico fleet updates' shows the IDs")


def _choose(
    caller: APICaller,
    wanted: RolloutRequest,
    named: Sequence[str],
    rollout: RolloutRecord,
    after: str,
    transaction: Transaction,
) -> str:
    only = f"AND id IN ({', '.join('?' * len(named))})" if named else ""
    page = select_agents(transaction, f"id > ? AND removed IS NULL {only} ORDER BY id LIMIT {_PAGE}", after, *named)
    chosen = [agent for agent in page if caller.covers(agent.endpoints, ports=False) and _matches(agent, wanted)]
    enrol(transaction, rollout, [(agent, wanted.version) for agent in chosen])
    return page[-1].id if len(page) == _PAGE else ""


def _matches(agent: AgentRecord, wanted: RolloutRequest) -> bool:
    labels = {*agent.labels, *(f"{name}={value}" for name, value in agent.labels.items())}
    return labels.issuperset(wanted.labels) and zlib.crc32(agent.id.encode()) % 100 < wanted.percent


def _choose_back(undone: int, rollout: RolloutRecord, after: str, transaction: Transaction) -> str:
    page = select_updates(transaction, f"{_TOUCHED} AND agent > ? ORDER BY agent LIMIT {_PAGE}", undone, after)
    former = {each.agent: each.former for each in page}
    agents = select_agents(transaction, f"id IN ({', '.join('?' * len(former))})", *former) if former else []
    enrol(transaction, rollout, [(agent, former[agent.id]) for agent in agents])
    return page[-1].agent if len(page) == _PAGE else ""


def _begin(rollout_id: int, transaction: Transaction) -> bool:
    """Let a rollout run unless it was paused meanwhile, forget those without agents, and return whether it has any."""
    is_empty = "NOT EXISTS (SELECT 1 FROM agent_updates WHERE rollout = rollouts.id)"
    is_settled = "(state <> 'choosing' OR id = ? OR created < ?)"
    transaction.execute(f"DELETE FROM rollouts WHERE {is_settled} AND {is_empty}", rollout_id, transaction.now - 3600)
    found = select_rollouts(transaction, "id = ?", rollout_id)
    if found and found[0].state == "choosing":
        _set_state(transaction, rollout_id, "running")
    return bool(found)


def _set_state(transaction: Transaction, rollout_id: int, state: RolloutState) -> None:
    change_rollout(transaction, rollout_id, state=state, reason="", strikes=0, resumed=transaction.count_change())
    advance(transaction, rollout_id)


def latest_rollouts(transaction: Transaction, limit: int, before: int = 0) -> list[Rollout]:
    """Describe the newest rollouts, or those before an ID."""
    found = select_rollouts(transaction, "id < ? ORDER BY id DESC LIMIT ?", before or 2**53, limit)
    return [_describe(transaction, each) for each in found]


def _describe_one(rollout_id: int, transaction: Transaction) -> Rollout:
    return _describe(transaction, _get(transaction, APICaller(), rollout_id))


def _describe(transaction: Transaction, rollout: RolloutRecord) -> Rollout:
    joined = "FROM agent_updates JOIN presence ON presence.agent = agent_updates.agent WHERE rollout = ?"
    counts: Counter[str] = Counter()
    grouped = f"SELECT agent_updates.state, online, count(*) {joined} GROUP BY agent_updates.state, online"
    for state, is_online, count in transaction.execute(grouped, rollout.id):
        counts[OFFLINE if state == PENDING and not is_online else state] += count
    problems = transaction.execute(
        f"""SELECT presence.tenant, name, agent_updates.state, problem {joined} AND agent_updates.state IN (?, ?, ?)
        ORDER BY agent_updates.state LIMIT {_NAMED}""",
        *(rollout.id, FAILED, LOST, REFUSED),
    )
    return Rollout(
        **{name: getattr(rollout, name) for name in ("id", "tenant", "version", "state", "reason")},
        back=bool(rollout.back),
        by=rollout.subject,
        created=time_of(transaction.time(rollout.created, f"the rollout {rollout.id}")),
        agents=dict(counts),
        problems=[UpdateProblem(full_name(tenant, name), *rest) for tenant, name, *rest in problems],
    )
