"""The routes that list and show the fleet's agents, with their presence. All nodes answer from the same database."""

from __future__ import annotations

import unicodedata
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Final, Literal

import msgspec

from pico.base.names import EndpointKey, TenantId, host_of_key
from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.hiding import hide_in_agent, take_visible
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.api.service_states import list_services
from pico.node.fleet.database.transaction import Row, Transaction
from pico.node.fleet.history.absences import AgentState
from pico.node.fleet.history.events import select_events
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.history.sightings import TunnelDetails
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import REPEATED_NAMES, find_shared, marks_of
from pico.node.fleet.membership.records import AgentRecord, find_agent, from_columns, is_private, to_column
from pico.node.fleet.model import (
    Agent,
    AgentDetails,
    AgentFields,
    AgentFilter,
    AgentID,
    AgentPage,
    AgentUpdate,
    ListedAgent,
    NamedAgent,
    Tunnel,
    full_name,
    time_of,
)
from pico.node.fleet.releases.progress import UNPROVEN, UpdateState
from pico.node.fleet.remote.instructions import read_report
from pico.wire.check_in import REFUSED, Report

#: The number of events that are shown with an agent.
_RECENT_EVENTS: Final = 50

#: Holds for the column "state" of an agent that has a failing service, and for a report that has a refused service.
#: Quotes within JSON strings are escaped, so no text of an agent can match.
HAS_FAILING: Final = """state LIKE '%"failing":[%'"""
HAS_REFUSED: Final = """data LIKE '%},"state":"refused"%'"""

#: Selects the agents that may be offline without being missed.
EPHEMERAL: Final = "SELECT id FROM agents WHERE ephemeral = 1"

#: The joined agents and the connected guests, with the columns of :class:`ListedAgent`.
_LISTED: Final = f"""(
    SELECT presence.agent AS id, presence.tenant, presence.name, coalesce(endpoints, '[]') AS endpoints,
        coalesce(labels, '{{}}') AS labels, coalesce(ports, 0) AS ports, coalesce(ephemeral, 0) AS ephemeral,
        presence.host, presence.system, presence.version, coalesce(key, '') AS key, agents.joined,
        online, since, address, serves, machines, presence.state,
        coalesce(url, '') AS url, CASE WHEN {HAS_REFUSED} THEN data END AS refusals,
        rollout, agent_updates.version AS wanted, agent_updates.state AS progress, problem
    FROM presence LEFT JOIN agents ON agents.id = presence.agent
        LEFT JOIN agent_reports ON agent_reports.agent = presence.agent
        LEFT JOIN agent_updates ON agent_updates.agent = presence.agent
    WHERE removed IS NULL AND (agents.id IS NOT NULL OR (presence.joined = 0 AND online = 1))
) AS listed"""

#: The columns of that query that are converted like those of the table ``agents``.
_RECORD_COLUMNS: Final = ("key", *(name for name in AgentFields.__struct_fields__ if name != "private"))

#: The states of an update that has begun and not succeeded.
_UNFINISHED: Final = (*UNPROVEN, UpdateState.FAILED, UpdateState.LOST, UpdateState.REFUSED)

#: The number of different letters beyond A to Z whose case a search ignores. SQLite limits the depth of expressions.
_MAX_FOLDED: Final = 20

#: A condition in SQL, followed by its values.
_Condition = tuple[str, *tuple[object, ...]]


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


def _listed(transaction: Transaction, row: Row) -> ListedAgent:
    fields = from_columns(transaction, "agent", _RECORD_COLUMNS, row)
    fields["private"] = is_private(fields.pop("key"))
    where = f"the record of the agent {full_name(fields['tenant'], fields['name'])} (ID {row.id})"
    agent = ListedAgent(
        **fields,
        joined=None if row.joined is None else time_of(transaction.time(row.joined, where)),
        state="online" if row.online else "offline",
        since=None if row.since is None else time_of(transaction.time(row.since, where)),
        address=row.address,
        serves=transaction.decode(row.serves, list[str], where),
        machines=row.machines,
        dials=row.url,
    )
    if row.online:
        agent.failing = transaction.decode(row.state, AgentState, where).failing
    if row.online and row.refusals:
        agent.refused = refused_in(transaction.decode(row.refusals, Report, where))
    if row.rollout is not None:
        agent.update = AgentUpdate(rollout=row.rollout, version=row.wanted, state=row.progress, problem=row.problem)
    return agent


def refused_in(report: Report) -> list[str]:
    return sorted(each.service.endpoint for each in report.services if each.state == REFUSED)


def _join(operator: str, conditions: Sequence[_Condition]) -> _Condition:
    return operator.join(each[0] for each in conditions), *(value for each in conditions for value in each[1:])


def _conditions(tenant: str, wanted: AgentFilter, hides_endpoints: bool) -> Iterator[_Condition]:
    """Yield conditions that each concern one row, so that a page costs only the rows up to its end."""
    has_fixed_state = wanted.state not in ("", "shared", "updating")
    if has_fixed_state:
        yield "online = ?", int(wanted.state != "offline")
    if wanted.state == "failing":
        yield (HAS_FAILING,)
    if wanted.state == "refused":
        yield (f"id IN (SELECT agent FROM agent_reports WHERE {HAS_REFUSED})",)
    if wanted.state == "shared":
        yield (f"id IN (SELECT owner FROM endpoint_names WHERE (tenant, endpoint) IN ({REPEATED_NAMES}))",)
    if wanted.state == "updating":
        yield (f"id IN (SELECT agent FROM agent_updates WHERE {is_among('state', _UNFINISHED)})",)
    if wanted.healthy:
        yield (f"(online = 1 OR id IN ({EPHEMERAL}))",)
    if wanted.dials:
        yield "replace(lower(url), ?, '') <> lower(url)", wanted.dials.lower()
    if wanted.version:
        yield "version = ?", wanted.version
    yield from map(_has_label, wanted.label)
    if search := wanted.search.strip():
        texts = """tenant || '/' || name || ' ' || host || ' ' || address || replace(labels, '":"', '=')"""
        texts += "" if hides_endpoints else " || serves"
        yield contains(texts, search)
    if wanted.after:
        online, last_tenant, last_id, last_name = [*wanted.after.split("/", 3), "", "", ""][:4]
        last = {"online": int(online == "1"), "tenant": last_tenant, "name": last_name, "id": last_id}
        # An index can continue at the cursor only if the comparison leaves out the columns that have a fixed value.
        columns = [name for name in last if not {"online": has_fixed_state, "tenant": tenant}.get(name)]
        yield f"({', '.join(columns)}) > ({', '.join('?' * len(columns))})", *(last[name] for name in columns)


def contains(expression: str, search: str) -> _Condition:
    """Return the condition that an expression in SQL contains a text, in any case and with accents in either form."""
    conditions: list[_Condition] = []
    for text in {unicodedata.normalize(form, search).lower() for form in ("NFC", "NFD")}:
        # The function lower() of SQLite knows only A to Z, and so does that of PostgreSQL in some locales.
        letters = [each for each in dict.fromkeys(text) if not each.isascii() and each.upper().lower() == each]
        folded = f"lower({expression})"
        values: list[str] = []
        for letter in letters[:_MAX_FOLDED]:
            folded = f"replace({folded}, ?, ?)"
            values += [letter.upper(), letter]
        pattern = "%" + text.replace("!", "!!").replace("%", "!%").replace("_", "!_") + "%"
        values.append(pattern)
        conditions.append((f"{folded} LIKE ? ESCAPE '!'", *values))
    condition, *arguments = _join(" OR ", conditions)
    return f"({condition})", *arguments


def is_among(column: str, states: Sequence[UpdateState]) -> str:
    return f"{column} IN ({', '.join(repr(each.value) for each in states)})"


def _has_label(label: str) -> _Condition:
    # Quotes within JSON strings are escaped, so only the label itself can match. LIKE would ignore case in SQLite.
    name, has_value, value = label.partition("=")
    text = str(to_column({name: value}))[1:-1]
    return "replace(labels, ?, '') <> labels", text if has_value else text[:-1]


def _select_rows(transaction: Transaction, wanted: AgentFilter, hides_endpoints: bool, size: int) -> list[ListedAgent]:
    """:param hides_endpoints: whether a search has to ignore the names of endpoints."""
    condition, *values = _join(" AND ", [("1 = 1",), *_conditions(transaction.tenant, wanted, hides_endpoints)])
    if wanted.state not in ("refused", "shared", "updating"):  # These are few, and so are faster to sort.
        transaction.prefer_index_order()
    query = f"SELECT * FROM {_LISTED} WHERE {condition} ORDER BY online, tenant, name, id LIMIT ?"
    return _describe_rows(transaction, transaction.select_unchecked(query, *values, size))


def select_page(transaction: Transaction, caller: APICaller, wanted: AgentFilter) -> AgentPage:
    """Return a page of agents, as a client sees them."""

    def fetch(last: ListedAgent | None, size: int) -> list[ListedAgent]:
        rest = wanted if last is None else msgspec.structs.replace(wanted, after=_cursor_of(last))
        return _select_rows(transaction, rest, caller.is_confined, size)

    def matches(agent: ListedAgent) -> bool:
        hide_in_agent(transaction, caller, agent)
        if wanted.healthy and (agent.failing or agent.refused or agent.shared or agent.is_copied):
            return False
        return wanted.state not in ("failing", "refused", "shared") or bool(getattr(agent, wanted.state))

    found = take_visible(fetch, matches, wanted.limit + 1)
    return AgentPage(found[: wanted.limit], _cursor_of(found[-2]) if len(found) > wanted.limit else None)


def _cursor_of(agent: ListedAgent) -> str:
    return f"{int(agent.state == 'online')}/{agent.tenant}/{agent.id}/{agent.name}"


def select_listed(transaction: Transaction, ids: Sequence[str]) -> list[ListedAgent]:
    """Return those of a few agents that are listed, in the order of their IDs."""
    query = f"SELECT * FROM {_LISTED} WHERE id = ?"
    return _describe_rows(transaction, [row for each in ids for row in transaction.select_unchecked(query, each)])


def _describe_rows(transaction: Transaction, rows: Sequence[Row]) -> list[ListedAgent]:
    agents = [_listed(transaction, row) for row in rows]
    shared = find_shared(transaction, [each.id for each in agents])
    for agent in agents:
        agent.shared = [endpoint for _, endpoint in shared.get(agent.id, ())]
    return agents


def get_details(transaction: Transaction, caller: APICaller, agent_id: str) -> AgentDetails:
    """Return everything that a client may know about an agent, or refuse the request with 404."""
    found = select_listed(transaction, [agent_id])
    if not found:
        raise RemoteProtocolError(404, "no such agent", "it was removed, or it had not joined and has disconnected")
    tunnels = [_tunnel(each) for each in open_tunnels(transaction, agent_id) if each.endpoint]
    events = select_events(transaction, f"agent = ? ORDER BY number DESC LIMIT {_RECENT_EVENTS}", agent_id)
    listed = list_services(transaction, agent_id)
    update = read_report(transaction, agent_id).update
    details = AgentDetails(
        **msgspec.structs.asdict(found[0]),
        tunnels=tunnels,
        events=events,
        managed=bool(listed.targets) or (listed.managed and listed.online),
        targets=listed.targets,
        timed_targets=listed.timed_targets,
        services=listed.services,
        installed=listed.installed,
        hostnames={
            each.endpoint: host_of_key(EndpointKey(TenantId(found[0].tenant), each.endpoint)) for each in tunnels
        },
        replicas=marks_of(transaction, agent_id),
        update_keys=list(update.keys) if update is not None else [],
    )
    hide_in_agent(transaction, caller, details)
    return details


def _tunnel(details: TunnelDetails) -> Tunnel:
    error = details.problem or ""
    service: Literal["up", "down", "not checked"] = "not checked"
    if error:
        service = "down"
    elif details.seen == "success":
        service = "up"
    return Tunnel(
        endpoint=details.endpoint,
        node=details.node,
        address=details.address,
        host=details.host,
        problem="" if details.seen == "failure" else error,
        rtt_ms=details.rtt_ms,
        service=service,
        last_error=error,
    )


class AgentListing:
    """Handles the API routes that list and show the fleet's agents."""

    def __init__(self, ledger: Ledger, prepare: Callable[[], Awaitable[None]]) -> None:
        """:param prepare: writes this node's news to the database; refuses the request if there is no database."""
        self._ledger = ledger
        self._prepare = prepare
        self.routes = [
            APIRoute("GET", "/fleet/agents", self.list_agents, AgentPage, AgentFilter),
            APIRoute("GET", "/fleet/agents/{name}", self.show_agent, AgentDetails, NamedAgent),
            APIRoute("GET", "/fleet/agents-by-id/{id}", self.show_agent_by_id, AgentDetails, AgentID),
        ]

    async def list_agents(self, caller: APICaller, wanted: AgentFilter) -> AgentPage:
        """List the agents that have joined, and all others that are connected."""
        scope = caller.scope(wanted.tenant)
        await self._prepare()
        return await self._ledger.read(scope, lambda transaction: select_page(transaction, caller, wanted))

    async def show_agent(self, caller: APICaller, named: NamedAgent) -> AgentDetails:
        """Show an agent that has joined, with its tunnels and recent events."""
        tenant = caller.tenant_for(named.tenant)

        def select(transaction: Transaction) -> AgentDetails:
            return get_details(transaction, caller, get_agent(transaction, tenant, named.name).id)

        await self._prepare()
        return await self._ledger.read(tenant, select)

    async def show_agent_by_id(self, caller: APICaller, named: AgentID) -> AgentDetails:
        """Show an agent of the list, which need not have joined."""
        await self._prepare()
        return await self._ledger.read(caller.scope(), partial(get_details, caller=caller, agent_id=named.id))
