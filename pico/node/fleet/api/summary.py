"""The routes with which a page about the fleet begins: the numbers of agents by state, and the node's settings."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cache, partial
from typing import Final

from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.hiding import hide_in_agent
from pico.node.fleet.api.inviting import IS_OPEN
from pico.node.fleet.api.listing import (
    EPHEMERAL,
    HAS_FAILING,
    HAS_REFUSED,
    is_among,
    refused_in,
    select_listed,
)
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.absences import AgentState
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import find_shared
from pico.node.fleet.model import FEW_PROBLEMS, SHOWN_PROBLEMS, Arguments, FleetSummary, PublicSettings, SummaryFilter
from pico.node.fleet.releases.progress import UNPROVEN
from pico.wire.check_in import Report

#: Holds for the presence of a listed agent. The row of a removed agent stays until it is judged. Joining all rows with
#: their agents would take several times as long.
_IS_LISTED: Final = """(joined = 1 OR online = 1) AND presence.agent NOT IN (
    SELECT id FROM presence CROSS JOIN agents WHERE due = 0 AND id = presence.agent AND removed IS NOT NULL)"""

#: The agents that have each kind of problem. "+ 0" and the cross join make SQLite read a table in one pass, which is
#: several times faster than along an index.
_ABSENT: Final = f"FROM presence WHERE online + 0 = 0 AND {_IS_LISTED} AND agent NOT IN ({EPHEMERAL})"
MISSED: Final = f"{_ABSENT} AND since IS NOT NULL"
FAILING: Final = f"FROM presence WHERE {HAS_FAILING} AND online + 0 = 1 AND {_IS_LISTED} ORDER BY tenant || '/' || name"
COPIED: Final = f"FROM presence WHERE machines > 1 AND joined = 1 AND {_IS_LISTED} ORDER BY tenant, name"
_REFUSED: Final = f"""FROM agent_reports CROSS JOIN presence
    WHERE {HAS_REFUSED} AND presence.agent = agent_reports.agent AND online = 1 AND {_IS_LISTED}
    ORDER BY presence.tenant, name"""


def _summarize(caller: APICaller, transaction: Transaction) -> FleetSummary:
    @cache
    def sees_all(tenant: str) -> bool:
        return caller.sees(tenant, "*")

    def ids(source: str, column: str, endpoints_in: Callable[[str], list[str]]) -> list[str]:
        """Select the agents whose problem concerns an endpoint that the client sees."""
        columns = f"presence.agent, presence.tenant, {column if caller.is_confined else 'NULL'}"
        return [
            agent
            for agent, tenant, text in transaction.execute(f"SELECT {columns} {source}")
            if sees_all(tenant) or any(caller.sees(tenant, each) for each in endpoints_in(text))
        ]

    def count(source: str, *values: object) -> int:
        ((number,),) = transaction.execute(f"SELECT count(*) {source}", *values)
        return int(number)

    failing = ids(FAILING, "state", lambda text: transaction.decode(text, AgentState, "an agent's state").failing)
    refused = ids(_REFUSED, "data", lambda text: refused_in(transaction.decode(text, Report, "an agent's report")))
    copied = [agent for (agent,) in transaction.execute(f"SELECT agent {COPIED}")]
    shared = [agent for agent, names in find_shared(transaction).items() if any(caller.sees(*each) for each in names)]
    latest = f"SELECT agent {_ABSENT} ORDER BY coalesce(since, 0) DESC LIMIT {FEW_PROBLEMS}"
    absent = [agent for (agent,) in transaction.execute(latest)]
    totals = "count(*), count(DISTINCT nullif(tenant, '')), coalesce(sum(online), 0)"
    ((agents, tenants, online),) = transaction.execute(f"SELECT {totals} FROM presence WHERE {_IS_LISTED}")
    # An agent can share a name while it is offline, too.
    is_absent = f"SELECT agent {_ABSENT} AND agent IN (SELECT owner FROM endpoint_names)"
    counted = {agent for (agent,) in transaction.execute(is_absent)} if shared else set()
    attention = count(_ABSENT) + len({*failing, *refused, *shared, *copied} - counted)
    shown = FEW_PROBLEMS if attention <= FEW_PROBLEMS else SHOWN_PROBLEMS
    kinds = (absent, failing, refused, shared, copied)
    problems = select_listed(transaction, [*dict.fromkeys(agent for kind in kinds for agent in kind[:shown])])
    for agent in problems:
        hide_in_agent(transaction, caller, agent)
    return FleetSummary(
        agents=agents,
        tenants=tenants,
        offline=agents - int(online),
        failing=len(failing),
        refused=len(refused),
        updating=count(f"FROM agent_updates WHERE {is_among('state', UNPROVEN)}"),
        invited=count(f"FROM invitations WHERE {IS_OPEN}", transaction.now),
        shared=len(shared),
        attention=attention,
        problems=problems,
    )


class SummaryRoutes:
    """Handles the API routes for the numbers of agents and for the node's settings."""

    def __init__(
        self, ledger: Ledger, prepare: Callable[[], Awaitable[None]], settings: Callable[[], Awaitable[PublicSettings]]
    ) -> None:
        """:param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`."""
        self._ledger = ledger
        self._prepare = prepare
        self._settings = settings
        self.routes = [
            APIRoute("GET", "/fleet/summary", self.summarize, FleetSummary, SummaryFilter),
            APIRoute("GET", "/fleet/settings", self.show_settings, PublicSettings),
        ]

    async def summarize(self, caller: APICaller, wanted: SummaryFilter) -> FleetSummary:
        """Count the agents in each state, and show some of those that need attention."""
        scope = caller.scope(wanted.tenant)
        await self._prepare()
        return await self._ledger.read(scope, partial(_summarize, caller))

    async def show_settings(self, caller: APICaller, _: Arguments) -> PublicSettings:
        """Show the settings that a client needs to invite agents and to reach their services."""
        return await self._settings()
