"""The routes that start, list, pause, resume and undo rollouts."""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from pico.errors import RemoteProtocolError, RequestError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.hiding import hide_in_rollout
from pico.node.fleet.api.listing import get_agent
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import AgentRecord, insert, select_agents, to_column
from pico.node.fleet.model import (
    DEFAULT_GROUP,
    Arguments,
    Rollout,
    RolloutFilter,
    RolloutID,
    RolloutPage,
    RolloutRequest,
    RolloutState,
    UpdateProblem,
    WayBack,
    full_name,
    time_of,
)
from pico.node.fleet.releases.progress import UpdateState
from pico.node.fleet.releases.rollouts import (
    ALL_GO_BACK,
    RolloutRecord,
    back_from,
    begin,
    enrol,
    select_rollouts,
    set_state,
)
from pico.node.fleet.releases.store import ReleaseStore

#: The number of agents that one transaction looks at when a rollout starts.
_PAGE: Final = 500

#: The number of agents with a problem that a rollout's description names.
_NAMED: Final = 5


#: Enrols those of a page of agents that belong into a rollout.
_Chooser = Callable[[Transaction, RolloutRecord, Sequence[AgentRecord]], None]


class Updating:
    """Handles the API routes for rollouts."""

    def __init__(self, ledger: Ledger, store: ReleaseStore) -> None:
        self._ledger = ledger
        self._store = store
        path = "/fleet/rollouts"
        change = partial(APIRoute, "POST", result=Rollout, arguments=RolloutID, right="update")
        self.routes = [
            change(path, self.start_rollout, arguments=Arguments, body=RolloutRequest, status=201),
            APIRoute("GET", path, self.list_rollouts, RolloutPage, RolloutFilter),
            change(f"{path}/{{id}}/pause", self.pause_rollout),
            change(f"{path}/{{id}}/resume", self.resume_rollout),
            change(f"{path}/{{id}}/back", self.undo_rollout, status=201),
            change(
                f"{path}/back", self.undo_version, result=RolloutPage, arguments=Arguments, body=WayBack, status=201
            ),
        ]

    async def start_rollout(self, caller: APICaller, _: Arguments, wanted: RolloutRequest) -> Rollout:
        """Update agents to a version, a few at a time. They leave the rollouts that have chosen them before."""
        tenant = _tenant_of(caller, wanted.tenant)
        self._check_fleet()
        await self._store.verify(wanted.version)

        def choose(transaction: Transaction, rollout: RolloutRecord, page: Sequence[AgentRecord]) -> None:
            chosen = [each for each in page if caller.covers(each.tenant, each.endpoints) and _matches(each, wanted)]
            enrol(transaction, rollout, chosen, lambda update, said: wanted.version)

        def add(transaction: Transaction) -> tuple[RolloutRecord, _Chooser, list[str]]:
            names = [each.rpartition("/") for each in wanted.agents]
            named = [get_agent(transaction, caller.tenant_for(owner or tenant), name) for owner, _, name in names]
            for agent in named:
                caller.check(agent.tenant, agent.endpoints)
            rollout = _add(transaction, caller, tenant, wanted.version, wanted.group, wanted.settle)
            return rollout, choose, [agent.id for agent in named]

        for rollout in await self._start(caller, *await self._ledger.change(tenant, add)):
            return rollout
        raise RemoteProtocolError(404, "no such agent", "no agent matches; 'pico fleet list' shows the agents")

    async def _start(
        self, caller: APICaller, rollout: RolloutRecord, choose: _Chooser, named: Sequence[str] = ()
    ) -> list[Rollout]:
        """Choose the agents in short transactions. If that is interrupted, the rollout asks none of them.

        :param named: the IDs of the only agents to consider.
        :return: the rollout, unless it has no agents.
        """

        def choose_page(after: str, transaction: Transaction) -> str:
            only = f"AND id IN ({', '.join('?' * len(named))})" if named else ""
            condition = f"id > ? AND removed IS NULL {only} ORDER BY id LIMIT {_PAGE}"
            page = select_agents(transaction, condition, after, *named)
            choose(transaction, _get(transaction, rollout.id), page)
            return page[-1].id if len(page) == _PAGE else ""

        after = ""
        while after := await self._ledger.change(rollout.tenant, partial(choose_page, after)):
            pass
        await self._ledger.change(rollout.tenant, partial(begin, rollout.id))
        return await self._describe(caller, [rollout.id], rollout.tenant)

    async def _describe(self, caller: APICaller, ids: Sequence[int], tenant: str = "") -> list[Rollout]:
        """Describe those of some rollouts that still exist."""
        return await self._ledger.read(caller.scope(tenant), partial(_describe_some, caller, ids))

    async def _describe_one(self, caller: APICaller, rollout_id: int) -> Rollout:
        for rollout in await self._describe(caller, [rollout_id]):
            return rollout
        raise _no_such_rollout()

    async def list_rollouts(self, caller: APICaller, wanted: RolloutFilter) -> RolloutPage:
        """List the rollouts that still have agents, with their progress."""
        scope = caller.scope(wanted.tenant)
        self._ledger.check_shared()

        def select(transaction: Transaction) -> list[Rollout]:
            return _censored(transaction, caller, latest_rollouts(transaction, wanted.limit + 1, wanted.after))

        found = await self._ledger.read(scope, select) if self._ledger.is_used else []
        return RolloutPage(found[: wanted.limit], found[-2].id if len(found) > wanted.limit else None)

    async def pause_rollout(self, caller: APICaller, named: RolloutID) -> Rollout:
        """Ask no more agents, and withdraw the requests of those that have not begun their trial."""
        return await self._steer(caller, named.id, "paused")

    async def resume_rollout(self, caller: APICaller, named: RolloutID) -> Rollout:
        """Continue a rollout that was paused or has stopped. Only a new rollout asks agents that have failed again."""
        return await self._steer(caller, named.id, "running")

    async def _steer(self, caller: APICaller, rollout_id: int, state: RolloutState) -> Rollout:
        def steer(transaction: Transaction) -> None:
            rollout = _get_own(transaction, caller, rollout_id)
            if state == "running" and rollout.state in ("undone", "choosing"):
                raise RemoteProtocolError(
                    409, "cannot resume", "this rollout was undone or is incomplete; start another"
                )
            if state == "running" or rollout.state in ("running", "choosing", "stopped"):
                set_state(transaction, rollout_id, state)

        self._check_fleet()
        await self._ledger.change(caller.tenant, steer)
        return await self._describe_one(caller, rollout_id)

    async def undo_rollout(self, caller: APICaller, named: RolloutID) -> Rollout:
        """End a rollout, and start another that sends its agents back to their previous versions."""

        def undo(transaction: Transaction) -> tuple[RolloutRecord, _Chooser]:
            old = _get_own(transaction, caller, named.id)
            if old.back:
                raise RemoteProtocolError(
                    409, "cannot go back", "this rollout goes back itself; name a version instead"
                )
            return _undo(transaction, caller, old.tenant, old.version, [old], only=old.id)

        self._check_fleet()
        found = await self._start(caller, *await self._ledger.change(caller.tenant, undo))
        return found[0] if found else await self._describe_one(caller, named.id)

    async def undo_version(self, caller: APICaller, _: Arguments, wanted: WayBack) -> RolloutPage:
        """End the rollouts of a version, and send all agents that run it back to their previous versions. The response
        has the new rollout, or the ended ones if no agent has to go back.
        """
        tenant = _tenant_of(caller, wanted.tenant)
        ended = list[RolloutRecord]()

        def undo(transaction: Transaction) -> tuple[RolloutRecord, _Chooser]:
            found = select_rollouts(transaction, "version = ? AND back = 0", wanted.version)
            ended[:] = [
                _get_own(transaction, caller, each.id) for each in found if _concerns(transaction, caller, each)
            ]
            return _undo(transaction, caller, tenant, wanted.version, ended)

        self._check_fleet()
        found = await self._start(caller, *await self._ledger.change(tenant, undo))
        found = found or await self._describe(caller, [each.id for each in ended], tenant)
        if not found:
            detail = f"no agent has to go back from {wanted.version}; 'pico fleet list' shows the agents' versions"
            raise RemoteProtocolError(404, "no such agent", detail)
        return RolloutPage(found, None)

    def _check_fleet(self) -> None:
        self._ledger.check_shared()
        if not self._ledger.is_used:
            raise RemoteProtocolError(404, "no such agent", "no agent has joined yet; see 'pico fleet invite'")


def _add(
    transaction: Transaction, caller: APICaller, tenant: str, version: str, size: int, settle: int, back: int = 0
) -> RolloutRecord:
    scope = str(to_column([pattern for grant in caller.usable for pattern in grant.patterns]))
    number = transaction.count_change()
    now = transaction.now
    rollout = RolloutRecord(number, tenant, version, back, scope, caller.subject, now, size, settle)
    insert(transaction, "rollouts", rollout)
    return rollout


def _tenant_of(caller: APICaller, named: str) -> str:
    """Return the tenant of a new rollout; empty if it may have agents of all tenants that the client covers."""
    return caller.tenant_for(named) if named else caller.tenant


def _no_such_rollout() -> RequestError:
    return RemoteProtocolError(404, "no such rollout", "a later one may have replaced it; name its version")


def _get(transaction: Transaction, rollout_id: int) -> RolloutRecord:
    for rollout in select_rollouts(transaction, "id = ?", rollout_id):
        return rollout
    raise _no_such_rollout()


def _concerns(transaction: Transaction, caller: APICaller, rollout: RolloutRecord) -> bool:
    """Return whether a client sees a rollout that the transaction has found."""
    with transaction.of_tenant(caller.scope()):
        return bool(select_rollouts(transaction, "id = ?", rollout.id))


def _get_own(transaction: Transaction, caller: APICaller, rollout_id: int) -> RolloutRecord:
    """Return a rollout that a client may steer, or refuse the request."""
    rollout = _get(transaction, rollout_id)
    where = f"the rollout {rollout_id}"
    if not caller.is_confined:
        caller.check(rollout.tenant, transaction.decode(rollout.scope, list[str], where) or ["*"])
        return rollout
    if not _concerns(transaction, caller, rollout):
        raise _no_such_rollout()
    agents = "agent_updates JOIN agents ON agents.id = agent_updates.agent WHERE rollout = ?"
    for tenant, endpoints in transaction.execute(f"SELECT DISTINCT agents.tenant, endpoints FROM {agents}", rollout_id):
        if not caller.covers(tenant, transaction.decode(endpoints, list[str], where) or ["*"]):
            raise RemoteProtocolError(403, "not permitted", "the rollout also has agents that you may not update")
    return rollout


def _undo(
    transaction: Transaction,
    caller: APICaller,
    tenant: str,
    version: str,
    ended: Sequence[RolloutRecord],
    only: int | None = None,
) -> tuple[RolloutRecord, _Chooser]:
    """End some rollouts of a version, and add the rollout that goes back from it; see :func:`.back_from`."""

    def choose(transaction: Transaction, rollout: RolloutRecord, page: Sequence[AgentRecord]) -> None:
        covered = [agent for agent in page if caller.covers(agent.tenant, agent.endpoints)]
        enrol(transaction, rollout, covered, back_from(transaction, version, only))

    for each in ended:
        set_state(transaction, each.id, "undone")
    size = max((each.size for each in ended), default=DEFAULT_GROUP)
    # Agents that return later are chosen by the rollout's tenant and scope, which cannot express several grants.
    takes_later = only is None and (not caller.is_confined or (bool(tenant) and caller.covers(tenant, ["*"])))
    return _add(transaction, caller, tenant, version, size, 0, ALL_GO_BACK if takes_later else 1), choose


def _matches(agent: AgentRecord, wanted: RolloutRequest) -> bool:
    labels = {*agent.labels, *(f"{name}={value}" for name, value in agent.labels.items())}
    return labels.issuperset(wanted.labels) and zlib.crc32(agent.id.encode()) % 100 < wanted.percent


def latest_rollouts(transaction: Transaction, limit: int, before: int = 0) -> list[Rollout]:
    """Describe the newest rollouts, or those before an ID."""
    found = select_rollouts(transaction, "id < ? ORDER BY id DESC LIMIT ?", before or 2**53, limit)
    return [_describe(transaction, each) for each in found]


def _describe_some(caller: APICaller, ids: Sequence[int], transaction: Transaction) -> list[Rollout]:
    found = [each for number in ids for each in select_rollouts(transaction, "id = ?", number)]
    return _censored(transaction, caller, [_describe(transaction, each) for each in found])


def _censored(transaction: Transaction, caller: APICaller, rollouts: list[Rollout]) -> list[Rollout]:
    for rollout in rollouts:
        hide_in_rollout(transaction, caller, rollout)
    return rollouts


def _describe(transaction: Transaction, rollout: RolloutRecord) -> Rollout:
    joined = "FROM agent_updates JOIN presence ON presence.agent = agent_updates.agent WHERE rollout = ?"
    grouped = "SELECT state, count(*) AS total FROM agent_updates WHERE rollout = ? GROUP BY state"
    counts = Counter[str]({row.state: row.total for row in transaction.execute(grouped, rollout.id)})
    waiting = f"SELECT count(*) {joined} AND agent_updates.state = ? AND online = 0"
    ((offline,),) = transaction.execute(waiting, rollout.id, UpdateState.PENDING.value)
    counts.update({UpdateState.OFFLINE.value: offline, UpdateState.PENDING.value: -offline})

    def problems_in(*states: UpdateState) -> list[UpdateProblem]:
        rows = transaction.execute(
            f"""SELECT presence.tenant, name, agent_updates.state, problem {joined} AND problem <> ''
            AND agent_updates.state IN (?, ?, ?) ORDER BY agent_updates.state LIMIT {_NAMED}""",
            rollout.id,
            *(each.value for each in states),
        )
        return [UpdateProblem(full_name(row.tenant, row.name), row.state, row.problem) for row in rows]

    return Rollout(
        **{name: getattr(rollout, name) for name in ("id", "tenant", "version", "state", "reason")},
        back=bool(rollout.back),
        by=rollout.subject,
        created=time_of(transaction.time(rollout.created, f"the rollout {rollout.id}")),
        agents=dict(+counts),
        problems=problems_in(UpdateState.FAILED, UpdateState.LOST, UpdateState.REFUSED),
        delays=problems_in(UpdateState.APPLIED, UpdateState.PENDING, UpdateState.WAITING),
    )
