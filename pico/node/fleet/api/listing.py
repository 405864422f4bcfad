"""The routes that list and show the fleet's agents, with their presence. All nodes answer from the same database."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec

from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import Caller
from pico.node.fleet.api.routes import AgentName, Arguments, Limit, Route, TenantName
from pico.node.fleet.database.connection import Row, Transaction
from pico.node.fleet.history.events import Event, select_events
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import (
    AgentRecord,
    Time,
    find_agent,
    from_columns,
    full_name,
    time_of,
    to_column,
)

#: Text without control characters, which PostgreSQL cannot store and no name contains.
PlainText = Annotated[str, msgspec.Meta(pattern=r"^[^\x00-\x1f]*\Z", max_length=1000)]

#: The number of events that are shown with an agent.
_RECENT_EVENTS: Final = 50

#: The number of offline agents that a summary names.
_NAMED: Final = 3

#: The joined agents and the connected guests, with the columns of :class:`ListedAgent`.
_LISTED: Final = """(
    SELECT agent AS id, presence.tenant, presence.name, coalesce(endpoints, '[]'), coalesce(labels, '{}'),
        coalesce(ports, 0), coalesce(ephemeral, 0) AS ephemeral, presence.host, presence.system, presence.version,
        agents.joined, online, since, address, serves, machines
    FROM presence LEFT JOIN agents ON agents.id = agent
    WHERE removed IS NULL AND (agents.id IS NOT NULL OR (presence.joined = 0 AND online = 1))
) AS listed"""

#: A condition in SQL, followed by its values.
_Condition = tuple[str, *tuple[object, ...]]


class _Described(msgspec.Struct):
    id: Annotated[str, msgspec.Meta(description="The subject of the agent's tokens, which is never reused.")]
    tenant: str
    name: str
    endpoints: Annotated[list[str], msgspec.Meta(description="The names and patterns that the agent may serve.")]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    host: str
    system: str
    version: str


class Agent(_Described):
    """An agent that has joined the fleet."""

    joined: Time


class ListedAgent(_Described):
    """An agent and its state."""

    joined: Annotated[
        Time | None,
        msgspec.Meta(description="`null` for an agent with an ordinary token, which is listed only while connected."),
    ]
    state: Literal["offline", "online"]
    since: Annotated[Time | None, msgspec.Meta(description="When the state began; `null` if it never connected.")]
    address: Annotated[str, msgspec.Meta(description="The IP address from which the agent last connected.")]
    serves: Annotated[list[str], msgspec.Meta(description="The endpoints that the agent serves, or last served.")]
    machines: Annotated[int, msgspec.Meta(description="More than 1 means that the agent's identity was copied.")]

    @property
    def is_copied(self) -> bool:
        """Whether several machines are connected with the identity of an agent that has joined."""
        return self.machines > 1 and self.joined is not None


class Tunnel(msgspec.Struct):
    """An open tunnel."""

    endpoint: str
    node: str
    address: str
    host: str
    problem: Annotated[str, msgspec.Meta(description="Why the service fails its health check; empty if it does not.")]
    rtt_ms: Annotated[float | None, msgspec.Meta(description="The round-trip time soon after the tunnel opened.")]


class AgentDetails(ListedAgent):
    """An agent, its tunnels to all nodes, and its most recent events, the newest first."""

    tunnels: list[Tunnel]
    events: list[Event]


class AgentPage(msgspec.Struct):
    """A page of agents: the offline agents first, and then ordered by tenant and name."""

    agents: list[ListedAgent]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class AgentFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    label: Annotated[
        list[PlainText], msgspec.Meta(max_length=20, description="`NAME=VALUE`, or `NAME` for any value.")
    ] = []
    state: Literal["", "offline", "online"] = ""
    version: PlainText = ""
    search: Annotated[PlainText, msgspec.Meta(description="Part of a name, host, address, endpoint or label.")] = ""
    after: PlainText = ""
    limit: Limit = 100


class NamedAgent(Arguments, frozen=True):
    name: AgentName
    tenant: TenantName = ""


class Summary(NamedTuple):
    """The joined agents that need attention.

    :ivar offline: the number of agents that are offline, except for ephemeral agents. ``names`` has the most recent.
    :ivar copied: some of the agents that are connected from several machines.
    """

    offline: int = 0
    names: tuple[str, ...] = ()
    copied: tuple[str, ...] = ()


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


def _listed(row: Row) -> ListedAgent:
    *described, joined, online, since, address, serves, machines = row
    names = _Described.__struct_fields__
    fields: dict[str, Any] = dict(zip(names, from_columns(names, tuple(described)), strict=True))
    return ListedAgent(
        **fields,
        joined=None if joined is None else time_of(joined),
        state="online" if online else "offline",
        since=None if since is None else time_of(since),
        address=address,
        serves=msgspec.json.decode(serves),
        machines=machines,
    )


def _join(operator: str, conditions: Sequence[_Condition]) -> _Condition:
    return operator.join(each[0] for each in conditions), *(value for each in conditions for value in each[1:])


def _conditions(tenant: str, wanted: AgentFilter) -> Iterator[_Condition]:
    own: list[_Condition] = [("tenant = ?", tenant)] if tenant else []

    def among(*sources: tuple[str, Sequence[_Condition]]) -> _Condition:
        """Scan each table once, and keep the database from looking up each match, which would take much longer."""
        selects = [_join(" WHERE ", [(f"SELECT {table}",), _join(" AND ", [*own, *each])]) for table, each in sources]
        query, *values = _join(" UNION ALL ", selects)
        return f"id || '' IN ({query})", *values

    yield from own
    if wanted.state:
        yield "online = ?", int(wanted.state == "online")
    if wanted.version:
        yield among(("agent FROM presence", [("version = ?", wanted.version)]))
    if wanted.label:
        yield among(("id FROM agents", list(map(_has_label, wanted.label))))
    if wanted.search:
        pattern = "%" + wanted.search.replace("!", "!!").replace("%", "!%").replace("_", "!_") + "%"
        texts, like = "tenant || '/' || name || ' ' || host || ' ' || address || serves", "LIKE lower(?) ESCAPE '!'"
        yield among(
            ("agent FROM presence", [(f"lower({texts}) {like}", pattern)]),
            ("id FROM agents", [(f"""lower(replace(labels, '":"', '=')) {like}""", pattern)]),
        )
    online, last_tenant, last_id, last_name = [*wanted.after.split("/", 3), "", "", ""][:4]
    if wanted.after:
        yield "(online, tenant, name, id) > (?, ?, ?, ?)", int(online == "1"), last_tenant, last_name, last_id


def _has_label(label: str) -> _Condition:
    # Quotes within JSON strings are escaped, so only the label itself can match. LIKE would ignore case in SQLite.
    name, has_value, value = label.partition("=")
    text = str(to_column({name: value}))[1:-1]
    return "replace(labels, ?, '') <> labels", text if has_value else text[:-1]


def select_page(transaction: Transaction, tenant: str, wanted: AgentFilter) -> AgentPage:
    """Return a page of the agents of a tenant, or of all tenants if ``tenant`` is empty."""
    condition, *values = _join(" AND ", [("1 = 1",), *_conditions(tenant, wanted)])
    query = f"SELECT * FROM {_LISTED} WHERE {condition} ORDER BY online, tenant, name, id LIMIT ?"
    rows = transaction.execute(query, *values, wanted.limit + 1)
    page = list(map(_listed, rows[: wanted.limit]))
    if len(rows) == len(page):
        return AgentPage(page, None)
    last = page[-1]
    return AgentPage(page, f"{int(last.state == 'online')}/{last.tenant}/{last.id}/{last.name}")


def get_details(transaction: Transaction, tenant: str, agent_id: str) -> AgentDetails:
    """Return everything that is known about an agent, or refuse the request with 404.

    :param tenant: the tenant to which the agent must belong; empty for any.
    """
    rows = transaction.execute(f"SELECT * FROM {_LISTED} WHERE id = ? AND ? IN ('', tenant)", agent_id, tenant)
    if not rows:
        raise RemoteProtocolError(404, "no such agent", "it was removed, or it had not joined and has disconnected")
    tunnels = [
        Tunnel(each.endpoint, each.node, each.address, each.host, each.problem or "", each.rtt_ms)
        for each in open_tunnels(transaction, agent_id)
    ]
    events = select_events(transaction, f"agent = ? ORDER BY number DESC LIMIT {_RECENT_EVENTS}", agent_id)
    return AgentDetails(**msgspec.structs.asdict(_listed(rows[0])), tunnels=tunnels, events=events)


def summarize(transaction: Transaction, tenant: str, offline_after: float) -> Summary:
    """Find the agents that need attention. An agent that has just joined gets ``offline_after`` seconds to connect."""
    own, *values = ("tenant = ?", tenant) if tenant else ("1 = 1",)
    offline = transaction.execute(
        f"""SELECT tenant, name, count(*) OVER () FROM {_LISTED}
        WHERE online = 0 AND ephemeral = 0 AND (since IS NOT NULL OR joined < ?) AND {own}
        ORDER BY coalesce(since, joined) DESC LIMIT {_NAMED}""",
        *(transaction.now - offline_after, *values),
    )
    copied = transaction.execute(
        f"""SELECT tenant, name FROM presence WHERE machines > 1 AND joined = 1 AND {own}
        ORDER BY tenant, name LIMIT {_NAMED}""",
        *values,
    )
    names = tuple(full_name(each[0], each[1]) for each in offline)
    return Summary(offline[0][2] if offline else 0, names, tuple(full_name(*each) for each in copied))


class Listing:
    """Handles the API routes that list and show the fleet's agents."""

    def __init__(self, ledger: Ledger, prepare: Callable[[], Awaitable[None]]) -> None:
        """:param prepare: writes this node's news to the database; refuses the request if there is no database."""
        self._ledger = ledger
        self._prepare = prepare
        self.routes = [
            Route("GET", "/fleet/agents", self.list_agents, AgentPage, AgentFilter),
            Route("GET", "/fleet/agents/{name}", self.show_agent, AgentDetails, NamedAgent),
        ]

    async def list_agents(self, caller: Caller, wanted: AgentFilter) -> AgentPage:
        """List the agents that have joined, and all others that are connected."""
        tenant = caller.tenant_for(wanted.tenant)
        await self._prepare()
        return await self._ledger.run(lambda transaction: select_page(transaction, tenant, wanted), read_only=True)

    async def show_agent(self, caller: Caller, named: NamedAgent) -> AgentDetails:
        """Show an agent that has joined, with its tunnels and recent events."""
        tenant = caller.tenant_for(named.tenant)

        def select(transaction: Transaction) -> AgentDetails:
            return get_details(transaction, tenant, get_agent(transaction, tenant, named.name).id)

        await self._prepare()
        return await self._ledger.run(select, read_only=True)
