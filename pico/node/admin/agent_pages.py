"""The dashboard's pages about the fleet: the list of agents, and a page for each agent."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from html import escape
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
from twisted.internet.defer import Deferred

from pico.errors import RemoteProtocolError
from pico.net.http.responses import Response
from pico.net.pages.routes import Handler
from pico.net.pages.site import PageRequest
from pico.node.admin.overview import Problem
from pico.node.admin.page import PAGE_SIZE, agents_document, html_page, icon, table_section
from pico.node.admin.sessions import AGENT, AGENTS, cookies_of
from pico.node.fleet.api.connections import ClientConnection, ConnectionFilter, ConnectionPage, select_connections
from pico.node.fleet.api.listing import (
    AgentDetails,
    AgentFilter,
    AgentPage,
    ListedAgent,
    Summary,
    Tunnel,
    get_details,
    select_page,
    summarize,
)
from pico.node.fleet.api.updating import Rollout, latest_rollouts
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.events import Event
from pico.node.fleet.history.sentences import (
    SERVICE_COLUMNS,
    describe_duration,
    describe_event,
    describe_progress,
    describe_service,
    describe_state,
    format_bytes,
)
from pico.node.fleet.history.usage import Usage, day_of, select_usage
from pico.node.fleet.membership.ledger import DatabaseHealth, Ledger
from pico.node.fleet.membership.records import full_name
from pico.wire.throughput import format_round_trip

#: The number of days for which an agent's page shows usage.
_USAGE_DAYS: Final = 30

#: The maximum number of an agent's endpoints that the list names, and whose usage the agent's page adds up.
_MAX_NAMED: Final = 5
_MAX_SUMMED: Final = 100

#: The number of connections that an agent's page shows.
_MAX_CONNECTIONS: Final = 50

#: The number of rollouts that the list of agents shows.
_MAX_ROLLOUTS: Final = 3

#: Seconds for which the overview waits for the database.
_TIMEOUT: Final = 2.0

_BAD_NEWS: Final = ("agent.offline", "service.down", "service.refused", "agent.update_failed")
_NONE: Final = "\N{EN DASH}"
_NO_AGENTS: Final = 'None yet. Invite one: <code>pico fleet invite laptop --endpoint "*"</code>'

_Renderer = Callable[[PageRequest], Coroutine[Any, Any, tuple[str, str]]]


class AgentPages:
    """Reads the database, and renders the pages."""

    def __init__(self, ledger: Ledger, prepare: Callable[[], Awaitable[None]]) -> None:
        """:param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`."""
        self._ledger = ledger
        self._prepare = prepare

    def handlers(self, cluster: str) -> Mapping[str, Handler]:
        """Return the handlers by path.

        :param cluster: the name that the pages show for the cluster.
        """

        async def respond(render: _Renderer, request: PageRequest) -> Response:
            status: int = HTTPStatus.OK
            try:
                title, main = await render(request)
            except RemoteProtocolError as error:
                # The details of an outage name the database's host.
                detail = "" if request.tenant and error.code != HTTPStatus.NOT_FOUND else error.detail
                status, title = error.code, error.reason.capitalize()
                main = f'<section class="state"><h1>{escape(title)}</h1></section><p class="none">{escape(detail)}</p>'
            return html_page(agents_document(title, cluster, main, signed_in=bool(cookies_of(request))), status)

        return {
            AGENTS: lambda request: Deferred.fromCoroutine(respond(self._list, request)),
            AGENT: lambda request: Deferred.fromCoroutine(respond(self._agent, request)),
        }

    async def problems(self, tenant: str) -> Sequence[Problem]:
        """Return the problems of a tenant's agents, or of all agents if ``tenant`` is empty."""
        if not self._ledger.is_used:
            return []
        unknown = "the state of the agents is unknown"
        if self._ledger.health is DatabaseHealth.UNREACHABLE:
            # The node's own problems, which tenants do not see, say more.
            return [Problem(unknown, "the database is unavailable", urgent=False)] if tenant else []
        try:
            summary = await self._ledger.read(tenant, summarize, timeout=_TIMEOUT)
        except RemoteProtocolError:
            return [Problem(unknown, "the database has not responded", urgent=False)]
        return _problems(summary)

    async def _list(self, request: PageRequest) -> tuple[str, str]:
        search, after = _argument(request, "q"), _argument(request, "after")
        wanted = AgentFilter(search=search, after=after, limit=PAGE_SIZE)

        def select(transaction: Transaction) -> tuple[AgentPage, Summary, list[Rollout], float]:
            rollouts = [] if search or after else latest_rollouts(transaction, _MAX_ROLLOUTS)
            return select_page(transaction, wanted), summarize(transaction), rollouts, transaction.now

        await self._prepare()
        return "Agents", _list(*await self._ledger.read(request.tenant, select), wanted)

    async def _agent(self, request: PageRequest) -> tuple[str, str]:
        def select(transaction: Transaction) -> tuple[AgentDetails, list[Usage], ConnectionPage, float]:
            agent = get_details(transaction, _argument(request, "id"))
            with transaction.of_tenant(agent.tenant):
                wanted = ConnectionFilter(agent=agent.name, agent_id=agent.id, limit=_MAX_CONNECTIONS)
                return agent, _usage_of(transaction, agent), select_connections(transaction, wanted), transaction.now

        await self._prepare()
        agent, usage, connections, now = await self._ledger.read(request.tenant, select)
        return full_name(agent.tenant, agent.name), _agent(agent, usage, connections, now)


def _argument(request: PageRequest, name: str) -> str:
    return "".join(filter(str.isprintable, request.arguments.get(name, "")[:1000])).strip()


def _usage_of(transaction: Transaction, agent: AgentDetails) -> list[Usage]:
    endpoints = agent.serves[:_MAX_SUMMED]
    if not endpoints:
        return []
    condition = f"tenant = ? AND endpoint IN ({', '.join('?' * len(endpoints))}) AND day > ?"
    first = day_of(transaction.now - _USAGE_DAYS * 86_400)
    return select_usage(transaction, condition, agent.tenant, *endpoints, first, limit=_MAX_SUMMED * (_USAGE_DAYS + 1))


def _problems(summary: Summary) -> list[Problem]:
    found = [
        Problem(f"agent {name} is connected from several machines", "let each copy join by itself", urgent=False)
        for name in summary.copied
    ]
    if summary.offline == 1:
        link = "Check its machine and its network, or see the list of agents", AGENTS
        found.insert(0, Problem(f"agent {summary.names[0]} is offline", "check its machine and its network", link=link))
    elif summary.offline:
        what = f"{summary.offline:,} agents are offline: {_some(summary.names, summary.offline)}"
        link = "See the list of agents", AGENTS
        found.insert(0, Problem(what, "'pico fleet list --state offline' lists them", link=link))
    return found


def _some(names: Sequence[str], total: int) -> str:
    return ", ".join(names) + (f" and {total - len(names):,} more" if total > len(names) else "")


def _list(page: AgentPage, summary: Summary, rollouts: Sequence[Rollout], now: float, wanted: AgentFilter) -> str:
    count = f"{summary.offline:,} agent{' is' if summary.offline == 1 else 's are'}"
    headline = f'<span class="bad">{icon("fail")}</span> {count}' if summary.offline else f"{icon('ok')} No agent is"
    wide = "".join(f'<th scope="col" class="wide">{each}</th>' for each in ("Version", "System", "Address", "Labels"))
    table = (
        '<table class="agents"><caption class="vh">Agents, offline ones first</caption><thead><tr>'
        f'<th scope="col">Agent</th><th scope="col">State</th>{wide}<th scope="col">Endpoints</th></tr></thead>'
        f"<tbody>{''.join(_row(agent, now) for agent in page.agents)}</tbody></table>"
    )
    if not page.agents:
        none = f"No agent matches “{escape(wanted.search)}”." if wanted.search else _NO_AGENTS
        table = f'<p class="none dim">{none}</p>'
    columns = ("Version", "State", "Agents")
    progress = table_section("updates", "Updates", columns, map(_rollout, rollouts)) if rollouts else ""
    links = "".join(
        f'<a href="?{escape(urlencode({"q": wanted.search, "after": after}))}">{text}</a>'
        for text, after, is_shown in (("First page", "", wanted.after), ("Next", page.next, page.next))
        if is_shown
    )
    return (
        f'<section class="state"><h1>{headline} offline</h1><form class="search" role="search">'
        '<label class="vh" for="q">Search agents</label><input id="q" name="q" type="search" '
        f'placeholder="Name, host, endpoint or label" value="{escape(wanted.search)}"></form></section>'
        f'<div class="fleet">{progress}{table}</div>'
        + (f'<nav class="pages" aria-label="Pages of agents">{links}</nav>' if links else "")
    )


def _rollout(rollout: Rollout) -> str:
    state = escape(f"{rollout.state}: {rollout.reason}" if rollout.reason else rollout.state)
    if rollout.state == "stopped":
        state = f'<span class="bad">{icon("fail")} {state}</span>'
    return f"<tr><td>{escape(rollout.title)}</td><td>{state}</td><td>{describe_progress(rollout.agents)}</td></tr>"


def _row(agent: ListedAgent, now: float) -> str:
    name = escape(full_name(agent.tenant, agent.name))
    wide = (agent.progress, agent.system, agent.address, _labels(agent))
    return (
        f'<tr><td><a href="{AGENT}?{escape(urlencode({"id": agent.id}))}">{name}</a>{_kind(agent)}</td>'
        f'<td class="whole">{_state(agent, now)}</td>'
        + "".join(f'<td class="wide">{escape(each) or _NONE}</td>' for each in wide)
        + f"<td>{escape(_some(agent.serves[:_MAX_NAMED], len(agent.serves))) or _NONE}</td></tr>"
    )


def _kind(agent: ListedAgent) -> str:
    """Render the note that follows the name of an agent which is not a permanent member of the fleet."""
    kind = "not joined" if agent.joined is None else "ephemeral" * agent.ephemeral
    return f' <small class="kind">({kind})</small>' if kind else ""


def _labels(agent: ListedAgent) -> str:
    text = ", ".join(f"{name}={value}" for name, value in agent.labels.items())
    return "".join(char if char.isprintable() else "\N{REPLACEMENT CHARACTER}" for char in text)


def _state(agent: ListedAgent, now: float) -> str:
    text = describe_state(agent.state, agent.since, now)
    if agent.state == "offline":
        is_expected = agent.ephemeral or agent.since is None
        return f"{icon('off')} {text}" if is_expected else f'<span class="bad">{icon("fail")} {text}</span>'
    if agent.is_copied:
        return f'<span class="warn">{icon("warn")} {text}, on {agent.machines} machines</span>'
    if agent.failing:
        failing = escape(_some(agent.failing[:_MAX_NAMED], len(agent.failing)))
        return f'<span class="warn">{icon("warn")} {text}; failing: {failing}</span>'
    return f"{icon('ok')} {text}"


def _agent(agent: AgentDetails, usage: Sequence[Usage], connections: ConnectionPage, now: float) -> str:
    facts = {
        "Host": agent.host,
        "Address": agent.address,
        "Dials": agent.dials,
        "System": agent.system,
        "Version": agent.version,
        "Update": agent.update.describe() if agent.update else "",
        "Joined": f"{agent.joined:%Y-%m-%d}" if agent.joined is not None else "",
        "May serve": ", ".join(agent.endpoints),
        "Reachable by": "clients with a token" * agent.private,
        "Targets": ", ".join(agent.targets),
        "Labels": _labels(agent),
    }
    listed = "".join(f"<div><dt>{name}</dt><dd>{escape(value)}</dd></div>" for name, value in facts.items() if value)
    columns = ("Endpoint", "Service", "From", "Node", "#Round trip")
    services = [_service(each) for each in msgspec.to_builtins(agent.services)]
    amounts = ("Day, UTC", "#Requests", "#Connections", "#From clients", "#To clients")
    return (
        f'<section class="state"><h1>{escape(full_name(agent.tenant, agent.name))}{_kind(agent)}</h1>'
        f'<p>{_state(agent, now)}</p></section><dl class="totals about">{listed}</dl><div class="fleet">'
        + (table_section("services", "Managed services", SERVICE_COLUMNS, services) if services else "")
        + table_section("tunnels", "Tunnels", columns, map(_tunnel, agent.tunnels))
        + (_connections(connections, now) if agent.private or connections.connections else "")
        + table_section("timeline", "Timeline", ("Time, UTC", "Event"), map(_event, agent.events))
        + table_section("usage", f"Usage of its endpoints in the last {_USAGE_DAYS} days", amounts, _days(usage))
        + "</div>"
    )


def _service(service: Mapping[str, Any]) -> str:
    cells = [escape(each) or _NONE for each in describe_service(service)]
    if service["problem"]:
        cells[2] = f'<span class="bad">{icon("fail")} {cells[2]}</span>'
    return f"<tr>{''.join(f'<td>{each}</td>' for each in cells)}</tr>"


def _tunnel(tunnel: Tunnel) -> str:
    health = f"{icon('ok' if tunnel.service == 'up' else 'off')} {tunnel.service}"
    if tunnel.last_error:
        health = f'<span class="bad">{icon("fail")} {escape(tunnel.last_error)}</span>'
    return (
        f"<tr><td>{escape(tunnel.endpoint)}</td><td>{health}</td>"
        f'<td>{escape(tunnel.host)} <span class="dim">{escape(tunnel.address)}</span></td>'
        f"<td>{escape(tunnel.node)}</td>"
        f'<td class="n">{_NONE if tunnel.rtt_ms is None else format_round_trip(tunnel.rtt_ms)}</td></tr>'
    )


def _connections(page: ConnectionPage, now: float) -> str:
    columns = ("Started, UTC", "Who", "Endpoint", "Duration", "#Sent", "#Received")
    table = table_section(
        "connections", "Who connected", columns, (_connection(each, now) for each in page.connections)
    )
    more = "<code>pico fleet connections</code> lists earlier connections. " if page.next else ""
    dropped = f"{page.dropped:,} of this tenant's connections or requests exceeded the limits, and have no record."
    return table + (f'<p class="none dim">{more}{dropped * bool(page.dropped)}</p>' if more or page.dropped else "")


def _connection(each: ClientConnection, now: float) -> str:
    lasted = describe_duration(each.started, each.ended, each.state, each.requests, now)
    return (
        f'<tr><td class="dim whole">{each.started:%Y-%m-%d %H:%M:%S}</td>'
        f'<td>{escape(each.subject) or _NONE} <span class="dim">{escape(each.client)}</span></td>'
        f"<td>{escape(each.endpoint)}</td><td>{lasted}</td>"
        f'<td class="n">{format_bytes(each.bytes_in)}</td><td class="n">{format_bytes(each.bytes_out)}</td></tr>'
    )


def _event(event: Event) -> str:
    text = escape(describe_event(event.type, event.timestamp, msgspec.to_builtins(event.data)))
    cell = f'<td class="bad">{icon("fail")}' if event.type in _BAD_NEWS else f"<td>{icon('ok')}"
    time = f"<span>{event.timestamp:%Y-%m-%d}</span> {event.timestamp:%H:%M:%S}"
    return f'<tr><td class="dim whole">{time}</td>{cell} {text}</td></tr>'


def _days(usage: Sequence[Usage]) -> Iterable[str]:
    for day in sorted({each.day for each in usage}, reverse=True):
        rows = [(each.requests, each.connections, each.bytes_in, each.bytes_out) for each in usage if each.day == day]
        requests, connections, *sizes = map(sum, zip(*rows, strict=True))
        cells = (f"{requests:,}", f"{connections:,}", *map(format_bytes, sizes))
        yield f'<tr><td class="whole">{day}</td>' + "".join(f'<td class="n">{each}</td>' for each in cells) + "</tr>"
