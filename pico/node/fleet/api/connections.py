"""The route that lists who has used the private endpoints."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Literal

from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.hiding import take_visible
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.connections import DROPPED, ConnectionRow
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.model import ClientConnection, ConnectionFilter, ConnectionPage, time_of


def select_connections(transaction: Transaction, caller: APICaller, wanted: ConnectionFilter) -> ConnectionPage:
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

    def fetch(last: ConnectionRow | None, size: int) -> list[ConnectionRow]:
        position = (float(started or 2**53), last_id) if last is None else (last.started, last.id)
        found = transaction.execute(
            f"""SELECT {", ".join(ConnectionRow.__struct_fields__)} FROM client_connections
            WHERE {"".join(f"{name} = ? AND " for name in equal)} protocol <> '{DROPPED}' AND {period}
            {only_open} AND (started, id) < (?, ?)
            ORDER BY started DESC, id DESC LIMIT ?""",
            *equal.values(),
            *times,
            *position,
            size,
        )
        return [ConnectionRow(*row) for row in found]

    visible = take_visible(fetch, lambda row: caller.sees(row.tenant, row.endpoint), wanted.limit + 1)
    rows = visible[: wanted.limit]
    after = f"{rows[-1].started!r}/{rows[-1].id}" if len(visible) > len(rows) else None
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
        self.routes = [APIRoute("GET", "/fleet/connections", self.list_connections, ConnectionPage, ConnectionFilter)]

    async def list_connections(self, caller: APICaller, wanted: ConnectionFilter) -> ConnectionPage:
        """List who has used the private endpoints."""
        scope = caller.scope(wanted.tenant)
        await self._prepare()
        return await self._ledger.read(scope, lambda transaction: select_connections(transaction, caller, wanted))
