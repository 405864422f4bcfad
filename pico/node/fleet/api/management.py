"""The routes that change and remove agents, and that look after the database."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Final

import msgspec
from msgspec import UNSET

from pico.base.names import OWN_NAME
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.node.facts import FactKey, Period
from pico.node.fleet.api.adoption import Adoption
from pico.node.fleet.api.callers import APICaller, check_operator
from pico.node.fleet.api.inviting import check_invitation
from pico.node.fleet.api.listing import describe_agent, get_agent
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.runner import TIMEOUT
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.evidence import note_decision
from pico.node.fleet.membership.invitations import InvitationRecord, check_pattern, withdraw_invitations, withdraw_name
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import (
    AgentRecord,
    find_agent,
    remove_agent,
    select_agents,
    stored_as,
    update_agent,
)
from pico.node.fleet.membership.removals import Removals, fact_of
from pico.node.fleet.membership.unknown import select_unknown
from pico.node.fleet.model import (
    MAX_LABELS,
    Acceptance,
    Agent,
    AgentChange,
    Arguments,
    BackupStatus,
    DatabaseHealth,
    DatabaseStatus,
    NamedAgent,
    Removal,
    RemovalRequest,
    Unconfirmed,
    full_name,
)

#: Seconds for which a removal waits for the database, before the nodes enforce it on their own.
REMOVAL_TIMEOUT: Final = 0.75


class Management:
    """Handles the API routes that change and remove agents, and that check and accept the database."""

    def __init__(
        self,
        ledger: Ledger,
        removals: Removals,
        order: Callable[[FactKey, Period], Awaitable[Mapping[str, str]]],
        adoption: Adoption,
        last_backup: Callable[[], BackupStatus],
    ) -> None:
        """:param order: spreads a fact, and returns why each node has not stored it."""
        self._ledger = ledger
        self._removals = removals
        self._order = order
        self._adoption = adoption
        self._last_backup = last_backup
        self.routes = [
            APIRoute("PATCH", "/fleet/agents/{name}", self.change_agent, Agent, NamedAgent, AgentChange),
            APIRoute("DELETE", "/fleet/agents/{name}", self.remove_agent, Removal, RemovalRequest),
            APIRoute("GET", "/fleet/database", self.show_database, DatabaseStatus),
            APIRoute("POST", "/fleet/database/accept", self.accept_database, Acceptance),
        ]

    async def change_agent(self, caller: APICaller, named: NamedAgent, change: AgentChange) -> Agent:
        """Change an agent's endpoints, its labels, its right to public ports, or whether it is private."""
        tenant = caller.tenant_for(named.tenant)
        fields = {name: value for name, value in msgspec.structs.asdict(change).items() if value is not UNSET}
        if change.endpoints is not UNSET:
            for pattern in change.endpoints:
                check_pattern(pattern)
            fields["endpoints"] = [each.replace(OWN_NAME, named.name) for each in change.endpoints]
        caller.check(tenant, fields.get("endpoints", ()), change.ports is True)
        self._check_fleet()
        if fields.keys() - {"labels"}:
            self._removals.check_room(tenant)

        def update(transaction: Transaction) -> tuple[AgentRecord, bool]:
            agent = get_agent(transaction, tenant, named.name)
            caller.check(tenant, agent.endpoints, agent.ports)
            labels = {name: value for name, value in {**agent.labels, **change.labels}.items() if value is not None}
            if len(labels) > MAX_LABELS:
                raise RemoteProtocolError(409, "too many labels", f"an agent can have at most {MAX_LABELS} labels")
            columns = {**fields, "labels": labels}
            columns["key"] = stored_as(agent.key or "", private=columns.pop("private", agent.private))
            changed = msgspec.structs.replace(agent, **columns)
            caller.check(tenant, changed.endpoints, changed.ports)
            if changed.permissions != agent.permissions:
                columns |= {"revision": transaction.count_change(), "restricted": transaction.now}
                note_decision(transaction, agent, changed)
            elif changed == agent and not transaction.problems:
                return agent, False
            return update_agent(transaction, agent, **columns), "revision" in columns

        agent, needs_new_token = await self._ledger.change(tenant, update)
        self._ledger.note_repair(agent.id)
        if needs_new_token:
            await self._order(*fact_of(agent))
        return describe_agent(agent)

    async def remove_agent(self, caller: APICaller, named: RemovalRequest) -> Removal:
        """Remove an agent for good, close its tunnels on all nodes, and withdraw the invitations for its name.

        Without the database, an agent cannot be checked against a token's bounds, so only an unbounded token works.
        """
        tenant = caller.tenant_for(named.tenant)
        is_unbounded = caller.covers(tenant, ["*"], ports=True)
        self._check_fleet(shared=False)
        key, period = self._removals.plan(tenant, named.name)
        if named.from_backup:
            return await self._remove_again(caller, key, period.expires)

        def remove(transaction: Transaction) -> tuple[AgentRecord | None, list[InvitationRecord]]:
            transaction.author = caller.subject
            withdrawn = withdraw_name(transaction, tenant, named.name)
            has_record = find_agent(transaction, tenant, named.name) is not None
            unknown = select_unknown(transaction, self._removals, "name = ? AND tenant = ?", named.name, tenant)
            if unknown and not has_record:
                # The fact is all that such an agent needs.
                agent = unknown[0].as_record(transaction.now)
                caller.check(tenant, agent.endpoints, agent.ports)
                return msgspec.structs.replace(agent, removed=transaction.now), withdrawn
            if withdrawn and not has_record:
                for invitation in withdrawn:
                    check_invitation(caller, invitation)
                return None, withdrawn
            agent = get_agent(transaction, tenant, named.name)
            caller.check(tenant, agent.endpoints, agent.ports)
            return remove_agent(transaction, agent, period.recorded, self._ledger.run_triggers), withdrawn

        timeout = REMOVAL_TIMEOUT if is_unbounded else TIMEOUT
        try:
            agent, withdrawn = await self._ledger.change(tenant, remove, timeout=timeout)
        except RequestError as error:
            if error.code != 503:
                raise
            if not is_unbounded:
                detail = "until it is back, removing needs a token for the endpoint * with the rights fleet and ports"
                raise Unavailable(error.reason, detail) from None
            agent = None
            withdrawn = []
        if agent is not None:
            self._ledger.note_repair(agent.id)
        elif withdrawn:
            return Removal(tenant, named.name, "", [], [], [each.id for each in withdrawn])
        problems = await self._order(key, period.merge(fact_of(agent)[1]) if agent is not None else period)
        if agent is None:
            _check_stored(problems)
        return _describe_removal(key, agent.id if agent is not None else None, problems, withdrawn)

    async def _remove_again(self, caller: APICaller, key: FactKey, expires: int) -> Removal:
        """Remove the machine that a restored backup has for a name. Each later machine has a higher generation."""
        tenant = key.tenant or ""

        def find(transaction: Transaction) -> AgentRecord:
            ((accepted,),) = transaction.execute("SELECT coalesce(max(accepted), 0) FROM restores")
            end = inf if self._ledger.mark.lost_changes(transaction) else accepted
            condition = "tenant = ? AND name = ? AND joined < ? ORDER BY joined DESC, generation DESC LIMIT 1"
            for agent in select_agents(transaction, condition, tenant, key.name, end):
                caller.check(tenant, agent.endpoints, agent.ports)
                return agent
            detail = (
                f"no restored backup has an agent {full_name(tenant, key.name)}; an agent that joined later appears in "
                "'pico fleet unknown' when it connects, and gets no new token unless you adopt it"
            )
            raise RemoteProtocolError(404, "no such agent", detail)

        def remove(transaction: Transaction) -> list[InvitationRecord]:
            transaction.author = caller.subject
            for each in select_agents(transaction, "id = ? AND removed IS NULL", agent.id):
                remove_agent(transaction, each, 0, self._ledger.run_triggers)
            return withdraw_invitations(transaction, "replaces = ?", agent.id)

        agent = await self._ledger.read(tenant, find)
        if agent.removed is not None:
            return Removal(tenant, key.name, agent.id, [], [], was_removed=True)
        withdrawn = None
        with suppress(Unavailable):  # Until the database is accepted, the fact is enough.
            withdrawn = await self._ledger.change(tenant, remove)
        problems = await self._order(key, Period(agent.generation + 1, expires))
        if withdrawn is None:
            _check_stored(problems)
        return _describe_removal(key, agent.id, problems, withdrawn or [])

    def _check_fleet(self, *, shared: bool = True) -> None:
        if shared or not self._ledger.mark.changes:
            self._ledger.check_shared()
        if not self._ledger.is_used:
            raise RemoteProtocolError(404, "no such agent", "no agent has joined yet; see 'pico fleet invite'")

    async def show_database(self, caller: APICaller, _: Arguments) -> DatabaseStatus:
        """Show whether this node can use the database, and when the last backup was made."""
        if not caller.has_all_tenants:
            return DatabaseStatus(self._ledger.health, "")
        return DatabaseStatus(self._ledger.health, self._ledger.problem, self._last_backup())

    async def accept_database(self, caller: APICaller, _: Arguments) -> Acceptance:
        """Let agents join and renew again after a backup was restored. This withdraws all open invitations, and
        disconnects the agents that the backup lacks, unless they are adopted.
        """
        check_operator(caller)
        if not (self._ledger.mark.changes or self._ledger.health is DatabaseHealth.RESTORED):
            raise RemoteProtocolError(409, "nothing to accept", "the nodes remember no changes of the fleet")
        return await self._adoption.accept_database()


def _check_stored(problems: Mapping[str, str]) -> None:
    """Refuse a removal that the database lacks, unless a node has stored it."""
    if all(problems.values()):
        detail = "neither the database nor a node could store it, so it ends when the nodes restart; try again"
        raise Unavailable("removal not stored", detail)


def _describe_removal(
    key: FactKey, agent_id: str | None, problems: Mapping[str, str], withdrawn: list[InvitationRecord]
) -> Removal:
    return Removal(
        key.tenant or "",
        key.name,
        agent_id,
        [node for node, problem in problems.items() if not problem],
        [Unconfirmed(node, problem) for node, problem in problems.items() if problem],
        [each.id for each in withdrawn],
    )
