"""Records who has used the private endpoints.

A TCP connection, a UDP session, an upgraded connection or a long response is one row, which is written when it opens,
while it transfers data, and when it ends. A client's other HTTP requests to an agent's endpoint are one row for
:data:`WINDOW` seconds. A connection is open if its row has no end and the process that has written it still reports.

What exceeds a limit is not lost silently: a row with the protocol :data:`DROPPED` counts it for the tenant.
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable, Hashable
from typing import Final

import msgspec

from pico.base.names import MAX_NAME
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.outbox import Outbox, OutboxTable
from pico.node.fleet.membership.ledger import Ledger
from pico.node.interfaces import PrivateUse, PrivateUseReports

#: Seconds for which requests are summed in one row. An idle connection's row is also refreshed at this interval.
WINDOW: Final = 300.0

#: The protocol of a row that stands for dropped records. Its column ``requests`` has their number.
DROPPED: Final = "dropped"

#: The maximum numbers of rows that a process holds for one tenant and for all, and that the database has for a tenant.
MAX_HELD: Final = 20_000
MAX_HELD_IN_ALL: Final = 100_000
MAX_ROWS: Final = 500_000

#: The maximum number of rows that are deleted in one transaction.
_MAX_FORGOTTEN: Final = 20_000


class ConnectionRow(msgspec.Struct, array_like=True):
    """A row of the table ``client_connections``.

    :ivar seen: the last time at which the connection was known to be open, or at which a request ended.
    :ivar reporter: the process that has the connection open, as the table ``reporters`` names it; empty after the end.
    """

    id: str
    revision: int
    tenant: str
    protocol: str
    started: float
    seen: float
    endpoint: str = ""
    agent_id: str = ""
    agent: str = ""
    subject: str = ""
    token_id: str = ""
    client: str = ""
    reporter: str = ""
    requests: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


TABLE: Final = OutboxTable("client_connections", ConnectionRow, ("id",), "fleet/connections")


class ConnectionRecorder:
    """The use of private endpoints by the clients of this process, on its way to the database."""

    def __init__(
        self,
        uses: PrivateUseReports,
        ledger: Ledger,
        reporter: str,
        state_dir: str,
        time_of_day: Callable[[], float],
        on_news: Callable[[], object],
    ) -> None:
        """:param on_news: is called when there is a new row, or a connection has ended."""
        self.outbox = Outbox(TABLE, ledger, state_dir, time_of_day)
        self._on_news = on_news
        self._ledger = ledger
        self._reporter = reporter
        self._open: dict[PrivateUse, ConnectionRow] = {}
        #: The rows that sum requests or dropped records, and those of them that have changed since the last collection.
        self._sums: dict[Hashable, ConnectionRow] = {}
        self._changed: set[Hashable] = set()
        #: The number of sums and unwritten rows by tenant. Open connections have their own limits.
        self._held: Counter[str] = Counter()
        self._total = 0
        uses.opened.subscribe(self._opened)
        uses.closed.subscribe(self._closed)
        uses.requested.subscribe(self._requested)

    def _opened(self, use: PrivateUse) -> None:
        if self._has_room(use.key.tenant):
            self._open[use] = row = self._new_row(use)
            row.requests = int(use.protocol == "http")
            row.reporter = self._reporter
            self._put(row)
            self._on_news()

    def _closed(self, use: PrivateUse) -> None:
        row = self._open.pop(use, None)
        if row is not None:
            row.seen = self.outbox.now()
            row.reporter = ""
            row.bytes_in, row.bytes_out = use.transferred()
            self._put(row)
            self._on_news()

    def _requested(self, use: PrivateUse) -> None:
        key = (use.key, use.agent_id, use.subject, use.token_id, use.client)
        row = self._sums.get(key)
        if row is None and not self._has_room(use.key.tenant):
            return
        is_new = row is None
        if row is None:
            self._sums[key] = row = self._new_row(use)
        bytes_in, bytes_out = use.transferred()
        row.requests += 1
        row.bytes_in += bytes_in
        row.bytes_out += bytes_out
        row.seen = self.outbox.now()
        if is_new:
            self._put(row)
            self._on_news()
        else:
            self._changed.add(key)

    def collect(self) -> None:
        """Pass the current counts to the outbox, and end the sums whose time is up."""
        now = self.outbox.now()
        for use, row in self._open.items():
            transferred = use.transferred()
            if transferred != (row.bytes_in, row.bytes_out) or abs(now - row.seen) >= WINDOW:
                row.seen = now
                (row.bytes_in, row.bytes_out) = transferred
                self._put(row)
        for key in self._changed:
            self._put(self._sums[key])
        self._changed.clear()
        self._sums = {key: row for key, row in self._sums.items() if abs(now - row.started) < WINDOW}
        self.count_held()

    def count_held(self) -> None:
        """Free the room of the rows that the database has taken."""
        held = {row.id: row.tenant for rows in (self._sums, self.outbox.unwritten) for row in rows.values()}
        self._held = Counter(held.values())
        self._total = len(held)

    def close_all(self) -> None:
        """End all rows, because the process is stopping."""
        for use in list(self._open):
            self._closed(use)
        self.collect()

    def _has_room(self, tenant: str) -> bool:
        """Reserve room for a new row, or count the row as dropped."""
        if not self._ledger.keeps_records:
            return False
        # A tenant that holds few rows gets room even while others have used up the rest.
        if self._held[tenant] < (MAX_HELD if self._total < MAX_HELD_IN_ALL else MAX_HELD // 1000):
            self._held[tenant] += 1
            self._total += 1
            return True
        now = self.outbox.now()
        row = self._sums.get(tenant) or ConnectionRow(secrets.token_hex(12), 0, tenant, DROPPED, now, now)
        row.requests = row.requests + 1
        row.seen = now
        self._sums[tenant] = row
        self._changed.add(tenant)
        return False

    def _new_row(self, use: PrivateUse) -> ConnectionRow:
        now = self.outbox.now()
        texts = (use.agent_id, use.agent_name, use.subject, use.token_id, use.client)
        row = ConnectionRow(
            secrets.token_hex(12), 0, use.key.tenant, use.protocol, now - use.age, now, use.key.endpoint
        )
        row.agent_id, row.agent, row.subject, row.token_id, row.client = (text[:MAX_NAME] for text in texts)
        return row

    def _put(self, row: ConnectionRow) -> None:
        row.revision += 1
        self.outbox.unwritten[row.id] = msgspec.structs.replace(row)


def find_excess(transaction: Transaction) -> dict[str, int]:
    """Return by how many rows each tenant exceeds its limit."""
    query = "SELECT tenant, count(*) FROM client_connections GROUP BY tenant HAVING count(*) > ?"
    return {tenant: count - MAX_ROWS for tenant, count in transaction.execute(query, MAX_ROWS)}


def forget_old_connections(retention: float, excess: dict[str, int], transaction: Transaction) -> bool:
    """Delete some rows whose retention has ended, or else some of a tenant's excess. Return whether there may be more.

    :param excess: the result of :func:`find_excess`.
    """
    before = transaction.now - retention
    old = f"SELECT id FROM client_connections WHERE started < ? AND seen < ? LIMIT {_MAX_FORGOTTEN}"
    ((deleted,),) = transaction.execute(f"DELETE FROM client_connections WHERE id IN ({old})", before, before)
    if deleted or not excess:
        return bool(excess or deleted == _MAX_FORGOTTEN)
    tenant, count = excess.popitem()
    rows = transaction.execute(
        """SELECT id, protocol, requests, started, seen FROM client_connections WHERE tenant = ?
        ORDER BY started, id LIMIT ?""",
        tenant,
        min(count + 1, _MAX_FORGOTTEN),
    )
    if rows:
        transaction.execute_many("DELETE FROM client_connections WHERE id = ?", [(row.id,) for row in rows])
        gap = ConnectionRow(secrets.token_hex(12), 1, tenant, DROPPED, rows[0].started, max(row.seen for row in rows))
        gap.requests = sum(row.requests if row.protocol == DROPPED else 1 for row in rows)
        transaction.insert(TABLE.name, ", ".join(gap.__struct_fields__), [msgspec.structs.astuple(gap)])
    return True
