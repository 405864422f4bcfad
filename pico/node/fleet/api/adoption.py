"""The routes that list and adopt the agents that a restored backup lacks."""

from __future__ import annotations

from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller, check_operator
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.membership.evidence import lost_endpoints
from pico.node.fleet.membership.ledger import Distrusted, Ledger
from pico.node.fleet.membership.presented import PresentedTokens
from pico.node.fleet.membership.records import find_agent
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.membership.unknown import Sighting, adopt, select_unknown
from pico.node.fleet.model import (
    Acceptance,
    NamedAgent,
    TenantFilter,
    UnknownAgent,
    UnknownAgentList,
    full_name,
    time_of,
)
from pico.node.fleet.remote.instructions import Stored, write_stored


class Adoption:
    """Handles these routes. See :mod:`pico.node.fleet.membership.unknown`."""

    def __init__(self, ledger: Ledger, removals: Removals, presented: PresentedTokens) -> None:
        self._presented = presented
        self._ledger = ledger
        self._removals = removals
        self.routes = [
            APIRoute("GET", "/fleet/unknown", self.list_unknown, UnknownAgentList, TenantFilter),
            APIRoute("POST", "/fleet/unknown/{name}/adopt", self.adopt_agent, UnknownAgent, NamedAgent),
        ]

    async def list_unknown(self, caller: APICaller, wanted: TenantFilter) -> UnknownAgentList:
        """List the agents that have a token of this fleet but no record, because a restored backup lacks them."""

        def select(transaction: Transaction) -> UnknownAgentList:
            found = select_unknown(transaction, self._removals, "1 = 1")
            visible = [each for each in found if caller.sees_all(each.claims.tenant, each.claims.endpoints)]
            lost = {} if caller.is_confined else lost_endpoints(transaction)
            return UnknownAgentList([_describe(transaction, each) for each in visible], lost)

        scope = caller.scope(wanted.tenant)
        await self._presented.flush()
        return await self._ledger.read(scope, select) if self._ledger.is_used else UnknownAgentList([])

    async def adopt_agent(self, caller: APICaller, named: NamedAgent) -> UnknownAgent:
        """Give an unknown agent a record with the key and the permissions of its token, and remove the agent that has
        its name now. While a restored database waits to be accepted, the adoption waits with it.
        """
        check_operator(caller)
        name = full_name(named.tenant, named.name)
        missing = RemoteProtocolError(404, "no such agent", f"'pico fleet unknown' does not list {name}")
        if not self._ledger.is_used:
            raise missing

        def mark(transaction: Transaction) -> UnknownAgent:
            found = select_unknown(transaction, self._removals, "tenant = ? AND name = ?", named.tenant, named.name)
            if not found:
                raise missing
            if not found[0].claims.key:
                detail = f"an earlier version has issued the token of {name} without its key; send it a new invitation"
                raise RemoteProtocolError(409, "key unknown", detail)
            transaction.execute("UPDATE unknown_agents SET adopted = 1 WHERE id = ?", found[0].claims.sub)
            return _describe(transaction, found[0]._replace(adopted=True))

        agent = await self._ledger.record(mark)
        try:
            await self._ledger.change(ALL_TENANTS, self._complete)
        except Distrusted:
            return agent
        agent.state = "adopted"
        return agent

    async def accept_database(self) -> Acceptance:
        """Accept a restored database, with all that the presented tokens and the operator's adoptions add to it."""
        await self._presented.flush()
        return await self._ledger.accept(self._complete)

    def _complete(self, transaction: Transaction) -> list[str]:
        """Write the records of the agents that an operator has adopted, and return their names."""
        names = []
        for sighting in select_unknown(transaction, self._removals, "adopted = 1"):
            agent = adopt(transaction, sighting, self._ledger.run_triggers)
            # The backup has none of its instructions, so the agent's own copy decides at its next check-in.
            write_stored(transaction, agent, Stored(trusted=-1))
            names.append(agent.full_name)
        return names


def _describe(transaction: Transaction, sighting: Sighting) -> UnknownAgent:
    claims = sighting.claims
    namesake = find_agent(transaction, claims.tenant, claims.name)
    agent = UnknownAgent(
        id=claims.sub,
        tenant=claims.tenant,
        name=claims.name,
        state="waiting" if sighting.adopted else "unknown",
        endpoints=claims.endpoints,
        ports=claims.ports,
        private=claims.private,
        seen=time_of(sighting.seen),
        replaces=namesake.id if namesake is not None else "",
    )
    if not claims.key:
        agent.state = "keyless"
    return agent
