"""The route that lists who has used the private endpoints."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated, Literal

import msgspec

from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import Arguments, Limit, PlainText, Route, TenantName, matching
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.connections import DROPPED, ConnectionRow
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import Time, time_of

_Seconds = Annotated[int, msgspec.Meta(ge=0, le=2**53, description="In seconds since the epoch; 0 for no limit.")]


class ClientConnection(msgspec.Struct):
    """A client's connection to a private endpoint, or the sum of its HTTP requests within five minutes."""

    id: str
    started: Time
    ended: Annotated[Time | None, msgspec.Meta(description="`null` while the connection is open.")]
    state: Annotated[
        Literal["open", "closed", "interrupted"],
        msgspec.Meta(description="If the node was lost, `ended` and the bytes are the last that it has reported."),
    ]
    tenant: str
    endpoint: str
    agent: Annotated[str, msgspec.Meta(description="The agent's name; empty if the agent has not joined.")]
    agent_id: str
    subject: Annotated[str, msgspec.Meta(description="The claim `sub` of the client's token.")]
    token_id: Annotated[str, msgspec.Meta(description="The claim `jti` of the client's token.")]
    client: Annotated[str, msgspec.Meta(description="The client's IP address.")]
    protocol: Annotated[str, msgspec.Meta(description="`http`, `upgrade` (such as a WebSocket), `tcp` or `udp`.")]
    requests: Annotated[int, msgspec.Meta(description="The number of requests if the protocol is `http`, else 0.")]
    bytes_in: Annotated[int, msgspec.Meta(description="Bytes from the client, without HTTP headers.")]
    bytes_out: Annotated[int, msgspec.Meta(description="Bytes to the client, without HTTP headers.")]


class ConnectionPage(msgspec.Struct):
    """A page of connections, the newest first."""

    connections: list[ClientConnection]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]
    dropped: Annotated[
        int, msgspec.Meta(description="How many of the tenant's connections and requests in that time have no record.")
    ]


class ConnectionFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    agent: PlainText = ""
    agent_id: PlainText = ""
    endpoint: PlainText = ""
    subject: PlainText = ""
    open: Annotated[bool, msgspec.Meta(description="Whether to list only the connections that are open.")] = False
    since: _Seconds = 0
    until: _Seconds = 0
    after: Annotated[str, matching(r"([0-9]{1,12}\.[0-9]{1,20}/[0-9a-f]{24})?", "the field next of a page")] = ""
    limit: Limit = 100


def select_connections(transaction: Transaction, wanted: ConnectionFilter) -> ConnectionPage:
    """Return a page of the connections that were open at some moment between ``since`` and ``until``."""
    running = {reporter for (reporter,) in transaction.execute("SELECT id FROM reporters")}
    period = "(seen >= ? OR reporter IN (SELECT id FROM reporters)) AND started < ?"
    times = (wanted.since, wanted.until or 2**53)
    ((dropped,),) = transaction.execute(
        f"SELECT coalesce(sum(requests), 0) FROM client_connections WHERE protocol = '{DROPPED}' AND {period}", *times
    )
    equal = {name: value for name in ("agent", "agent_id", "endpoint", "subject") if (value := getattr(wanted, name))}
    started, _, last_id = wanted.after.partition("/")
    only_open = "AND reporter IN (SELECT id FROM reporters)" if wanted.open else ""
    transaction.prefer_index_order()
    found = transaction.execute(
        f"""SELECT {", ".join(ConnectionRow.__struct_fields__)} FROM client_connections
        WHERE {"".join(f"{name} = ? AND " for name in equal)} protocol <> '{DROPPED}' AND {period}
        {only_open} AND (started, id) < (?, ?)
        ORDER BY started DESC, id DESC LIMIT ?""",
        *equal.values(),
        *times,
        float(started or 2**53),
        last_id,
        wanted.limit + 1,
    )
    rows = [ConnectionRow(*row) for row in found[: wanted.limit]]
    after = f"{rows[-1].started!r}/{rows[-1].id}" if len(found) > len(rows) else None
    described = [_describe(transaction, row, row.reporter in running) for row in rows]
    return ConnectionPage(described, after, int(dropped))


def _describe(transaction: Transaction, row: ConnectionRow, is_open: bool) -> ClientConnection:
    shared = set(ClientConnection.__struct_fields__) & set(ConnectionRow.__struct_fields__) - {"started"}
    where = f"the row {row.id} of the table client_connections"
    state: Literal["open", "interrupted", "closed"] = "closed"
    if is_open:
        state = "open"
    elif row.reporter:
        state = "interrupted"
    return ClientConnection(
        started=time_of(transaction.time(row.started, where)),
        ended=None if is_open else time_of(transaction.time(row.seen, where)),
        state=state,
        **{name: getattr(row, name) for name in shared},
    )


class Connections:
    """Handles the API route that lists connections."""

    def __init__(self, ledger: Ledger, prepare: Callable[[], Awaitable[None]]) -> None:
        """:param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`."""
        self._ledger = ledger
        self._prepare = prepare
        self.routes = [Route("GET", "/fleet/connections", self.list_connections, ConnectionPage, ConnectionFilter)]

    async def list_connections(self, caller: APICaller, wanted: ConnectionFilter) -> ConnectionPage:
        """List who has used the private endpoints."""
        scope = caller.scope(wanted.tenant)
        await self._prepare()
        page = await self._ledger.read(scope, lambda transaction: select_connections(transaction, wanted))
        page.connections = [each for each in page.connections if caller.sees(each.tenant, each.endpoint)]
        return page
