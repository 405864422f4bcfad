"""The routes that list and show the fleet's agents."""

from __future__ import annotations

from typing import Annotated

import msgspec

from pico.errors import RemoteProtocolError
from pico.node.fleet.callers import Caller
from pico.node.fleet.connection import Transaction
from pico.node.fleet.ledger import Ledger
from pico.node.fleet.records import AgentRecord, find_agent, full_name, select_agents
from pico.node.fleet.routes import AgentName, Arguments, Limit, Route, TenantName, Time, time_of


class Agent(msgspec.Struct):
    """An agent that has joined the fleet."""

    id: Annotated[str, msgspec.Meta(description="The subject of the agent's tokens, which is never reused.")]
    tenant: str
    name: str
    endpoints: list[str]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    host: str
    system: str
    version: str
    joined: Time


class AgentPage(msgspec.Struct):
    """A page of agents, ordered by tenant and name."""

    agents: list[Agent]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class AgentFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    after: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_.@/-]{0,127}\Z")] = ""
    limit: Limit = 100


class NamedAgent(Arguments, frozen=True):
    name: AgentName
    tenant: TenantName = ""


def describe_agent(agent: AgentRecord) -> Agent:
    fields = {name: getattr(agent, name) for name in Agent.__struct_fields__}
    return Agent(**{**fields, "joined": time_of(agent.joined)})


def get_agent(transaction: Transaction, tenant: str, name: str) -> AgentRecord:
    """Return the agent that has this name, or refuse the request with 404."""
    agent = find_agent(transaction, tenant, name)
    if agent is None:
        detail = f"the fleet has no agent {full_name(tenant, name)}; 'pico fleet list' shows the names, as TENANT/NAME"
        raise RemoteProtocolError(404, "no such agent", detail)
    return agent


class Listing:
    """The handlers of the routes."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.routes = [
            Route("GET", "/fleet/agents", self.list_agents, AgentPage, AgentFilter),
            Route("GET", "/fleet/agents/{name}", self.show_agent, Agent, NamedAgent),
        ]

    async def list_agents(self, caller: Caller, wanted: AgentFilter) -> AgentPage:
        """List the agents."""
        tenant, (last_tenant, _, last_name) = caller.tenant_for(wanted.tenant), wanted.after.rpartition("/")
        self._ledger.check_shared()
        if not self._ledger.is_used:
            return AgentPage([], None)
        condition = "removed IS NULL AND ? IN ('', tenant) AND (tenant, name) > (?, ?) ORDER BY tenant, name LIMIT ?"
        found = await self._ledger.run(
            lambda transaction: select_agents(transaction, condition, tenant, last_tenant, last_name, wanted.limit + 1),
            read_only=True,
        )
        page = found[: wanted.limit]
        return AgentPage(list(map(describe_agent, page)), page[-1].full_name if len(found) > len(page) else None)

    async def show_agent(self, caller: Caller, named: NamedAgent) -> Agent:
        """Show one agent."""
        tenant = caller.tenant_for(named.tenant)
        self._ledger.check_shared()
        found = await self._ledger.run(lambda transaction: get_agent(transaction, tenant, named.name), read_only=True)
        return describe_agent(found)
