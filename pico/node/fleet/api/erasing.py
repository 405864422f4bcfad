"""The route that erases a tenant. :mod:`pico.node.fleet.history.erasure` describes the steps."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from pico.errors import RemoteProtocolError, Unavailable
from pico.node.facts import NEVER, FactKey, Facts, Period
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.runner import MAX_DURATION
from pico.node.fleet.history.erasure import ERASED, count_agents, delete_records, remove_some
from pico.node.fleet.membership.ledger import DatabaseProblem, Ledger
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.membership.unknown import select_unknown
from pico.node.fleet.model import Erasure, NamedTenant, RemainingNames, Unconfirmed, time_of


class Erasing:
    """Handles the API route that erases a tenant."""

    def __init__(
        self,
        ledger: Ledger,
        removals: Removals,
        facts: Facts,
        order: Callable[[FactKey, Period], Awaitable[Mapping[str, str]]],
        prepare: Callable[[], Awaitable[None]],
    ) -> None:
        """:param order: spreads a fact, and returns why each node has not stored it.
        :param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`.
        """
        self._ledger = ledger
        self._removals = removals
        self._facts = facts
        self._order = order
        self._prepare = prepare
        self.routes = [APIRoute("DELETE", "/fleet/tenants/{tenant}", self.erase_tenant, Erasure, NamedTenant)]

    async def erase_tenant(self, caller: APICaller, named: NamedTenant) -> Erasure:
        """Remove all agents and invitations of a tenant, and delete its records, including its usage."""
        tenant = caller.tenant_for(named.tenant)
        if not caller.covers(tenant, ["*"], ports=True):
            detail = "erasing a tenant needs the rights fleet and ports for its endpoint *"
            raise RemoteProtocolError(403, "not permitted", detail)
        if caller.tenant:
            detail = "a tenant's own token cannot erase the usage for which the tenant may be billed"
            raise RemoteProtocolError(403, "not permitted", detail)
        await self._prepare()
        self._removals.check_room(tenant, more=await self._ledger.read(tenant, count_agents))
        key, period = self._removals.plan(tenant, ERASED)
        removed, erased = await self._remove_agents(tenant)
        # An agent that a restored backup lacks has a valid token too.
        for unknown in await self._ledger.read(tenant, lambda read: select_unknown(read, self._removals, "1 = 1")):
            await self._order(*self._removals.plan(tenant, unknown.claims.name))
        problems = await self._order(key, period._replace(recorded=int(erased)))
        if all(problems.values()):
            detail = "the agents are removed, but no node could store that, so their records stay; check state_dir"
            raise Unavailable("removal not stored", detail)
        await self._prepare()
        deleted, connected = await self._ledger.change(tenant, delete_records, timeout=MAX_DURATION)
        problem = ""
        try:
            await self._ledger.compact()
        except DatabaseProblem as error:
            problem = error.detail if caller.has_all_tenants else "ask the node's operator for the reason"
        return Erasure(
            tenant=tenant,
            removed_agents=removed,
            deleted_records=deleted,
            connected_agents=connected,
            confirmed=[node for node, reason in problems.items() if not reason],
            unconfirmed=[Unconfirmed(node, reason) for node, reason in problems.items() if reason],
            remaining=self._remaining(tenant),
            problem=problem,
        )

    async def _remove_agents(self, tenant: str) -> tuple[int, float]:
        """Return the number of agents that this has removed, and the database's time when none was left."""
        work = partial(remove_some, partial(self._removals.next_generation, tenant), self._ledger.run_triggers)
        removed = 0
        while True:
            count, now = await self._ledger.change(tenant, work, timeout=MAX_DURATION)
            if not count:
                return removed, now
            removed += count

    def _remaining(self, tenant: str) -> list[RemainingNames]:
        kinds: dict[str, dict[str, int]] = {}
        for key, period in self._facts.items():
            if key.tenant == tenant:
                kinds.setdefault(key.kind.value, {})[key.name] = period.expires
        remaining = []
        for kind, expiries in sorted(kinds.items()):
            last = max(expiries.values())
            names = sorted(expiries.keys() - {ERASED})
            remaining.append(RemainingNames(kind, names, time_of(last) if last < NEVER else None))
        return remaining
