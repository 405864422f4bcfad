"""Stores each endpoint's daily usage in the database.

Nothing is counted twice because nothing is ever added in the database. Each process keeps running totals under a random
*writer* ID, and a row replaces the writer's earlier row; see :mod:`.outbox`. Readers sum over the writers.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

import msgspec

from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.outbox import Outbox, OutboxTable
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.model import Usage

#: Seconds between two collections. A crash loses at most two of these intervals.
INTERVAL: Final = 15.0

#: Days for which usage is kept.
RETENTION_DAYS: Final = 800

#: The directory in ``state_dir`` for the rows that the database does not have yet.
SPOOL: Final = "fleet/usage"

#: The number of endpoints after which a process begins new totals, so that it can forget the former ones.
_MAX_TOTALS: Final = 100_000


class Totals(msgspec.Struct, frozen=True, array_like=True):
    """A row of the table ``daily_usage``."""

    day: str
    tenant: str
    endpoint: str
    writer: str
    revision: int = 0
    requests: int = 0
    connections: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


_TABLE: Final = OutboxTable("daily_usage", Totals, ("day", "tenant", "endpoint", "writer"), SPOOL)


def day_of(seconds: float) -> str:
    """Return the date in UTC, such as ``2026-12-31``."""
    return datetime.fromtimestamp(seconds, UTC).date().isoformat()


class UsageRecorder:
    """The usage at this process, on its way to the database."""

    def __init__(self, ledger: Ledger, state_dir: str, time_of_day: Callable[[], float]) -> None:
        self.outbox = Outbox(_TABLE, ledger, state_dir, time_of_day)
        self._ledger = ledger
        self._day = self._writer = ""
        self._totals: dict[str, Totals] = {}

    def add(self, amounts: Mapping[str, tuple[int, int, int, int]]) -> None:
        """Add the requests, connections, bytes in and bytes out of some endpoints to today's totals."""
        day = day_of(self.outbox.now())
        if day != self._day or len(self._totals) >= _MAX_TOTALS:
            self._day = day
            self._writer = secrets.token_hex(8)
            self._totals = {}
            if not self._ledger.keeps_records:
                self.outbox.unwritten.clear()
        for name, (requests, connections, bytes_in, bytes_out) in amounts.items():
            tenant, _, endpoint = name.rpartition("/")
            old = self._totals.get(name) or Totals(day, tenant, endpoint, self._writer)
            self._totals[name] = self.outbox.unwritten[self._writer, name] = Totals(
                day,
                tenant,
                endpoint,
                self._writer,
                old.revision + 1,
                old.requests + requests,
                old.connections + connections,
                old.bytes_in + bytes_in,
                old.bytes_out + bytes_out,
            )

    def forget_tenant(self, tenant: str, erased: float) -> None:
        """Drop an erased tenant's totals, so that a new customer with the same name starts from zero."""
        self._day = ""  # The next totals get a new writer.
        for key, row in list(self.outbox.unwritten.items()):
            if row.tenant == tenant and row.day <= day_of(erased):
                del self.outbox.unwritten[key]

    def forget_old_files(self) -> None:
        before = day_of(self.outbox.now() - RETENTION_DAYS * 86_400)
        self.outbox.forget_files(lambda row: row.day < before)


def select_usage(transaction: Transaction, condition: str, *values: object, limit: int) -> list[Usage]:
    """Return the usage that an SQL condition selects, ordered by day, tenant and endpoint."""
    rows = transaction.execute(
        f"""SELECT day, tenant, endpoint, sum(requests), sum(connections), sum(bytes_in), sum(bytes_out)
        FROM daily_usage WHERE {condition} GROUP BY day, tenant, endpoint ORDER BY day, tenant, endpoint LIMIT ?""",
        *values,
        limit,
    )
    return [Usage(day, tenant, endpoint, *map(int, amounts)) for day, tenant, endpoint, *amounts in rows]


def forget_old_usage(transaction: Transaction) -> None:
    """Delete the oldest day whose retention has ended."""
    before = day_of(transaction.now - RETENTION_DAYS * 86_400)
    transaction.execute("DELETE FROM daily_usage WHERE day < ? AND day = (SELECT min(day) FROM daily_usage)", before)
