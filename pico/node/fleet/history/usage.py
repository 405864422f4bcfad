"""Stores each endpoint's daily usage in the database, and in ``state_dir`` while the database cannot be reached.

Nothing is counted twice because nothing is ever added in the database. Each process keeps running totals under a random
*writer* ID, and a row replaces the writer's earlier row if its revision is higher. So a write whose outcome is unknown
can be repeated, and any process may upload the file that another process has left behind. Readers sum over the writers.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import msgspec

from pico.base.state_files import StateFile, json_file, locked
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.ledger import Ledger

#: Seconds between two collections. A crash loses at most two of these intervals.
INTERVAL: Final = 15.0

#: Days for which usage is kept.
RETENTION_DAYS: Final = 800

#: The directory in ``state_dir`` for the rows that the database does not have yet.
SPOOL: Final = "fleet/usage"

#: The number of endpoints after which a process begins new totals, so that it can forget the former ones.
_MAX_TOTALS: Final = 100_000

#: The maximum number of rows that one transaction writes.
_MAX_ROWS: Final = 5000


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


class Usage(msgspec.Struct):
    """What the clients of an endpoint have used on one day, in UTC, at all nodes together."""

    day: str
    tenant: str
    endpoint: str
    requests: Annotated[int, msgspec.Meta(description="HTTP requests.")]
    connections: Annotated[int, msgspec.Meta(description="WebSockets, TCP connections and UDP sessions.")]
    bytes_in: Annotated[int, msgspec.Meta(description="Bytes from clients, without HTTP headers.")]
    bytes_out: Annotated[int, msgspec.Meta(description="Bytes to clients, without HTTP headers.")]


def day_of(seconds: float) -> str:
    """Return the date in UTC, such as ``2026-12-31``."""
    return datetime.fromtimestamp(seconds, UTC).date().isoformat()


class UsageRecorder:
    """The usage at this process, on its way to the database."""

    def __init__(self, ledger: Ledger, state_dir: str, time_of_day: Callable[[], float]) -> None:
        self._ledger = ledger
        self._time_of_day = time_of_day
        #: The seconds by which the database's clock was last ahead of this node's.
        self._offset = 0.0
        self._directory = Path(state_dir) / SPOOL if state_dir else None
        self._file = _spool_file(self._directory / f"{secrets.token_hex(8)}.json") if self._directory else None
        self._damaged: set[Path] = set()
        self._day = self._writer = ""
        self._totals: dict[str, Totals] = {}
        #: The rows that the database does not have yet, by writer and endpoint.
        self._unwritten: dict[tuple[str, str], Totals] = {}

    @property
    def is_behind(self) -> bool:
        """Whether the database lacks some of this process's usage."""
        return bool(self._unwritten)

    def add(self, amounts: Mapping[str, tuple[int, int, int, int]]) -> None:
        """Add the requests, connections, bytes in and bytes out of some endpoints to today's totals."""
        day = day_of(self._time_of_day() + self._offset)
        if day != self._day or len(self._totals) >= _MAX_TOTALS:
            self._day, self._writer, self._totals = day, secrets.token_hex(8), {}
            if not self._ledger.keeps_records:
                self._unwritten.clear()
        for name, (requests, connections, bytes_in, bytes_out) in amounts.items():
            tenant, _, endpoint = name.rpartition("/")
            old = self._totals.get(name) or Totals(day, tenant, endpoint, self._writer)
            self._totals[name] = self._unwritten[self._writer, name] = Totals(
                *(day, tenant, endpoint, self._writer, old.revision + 1),
                *(old.requests + requests, old.connections + connections),
                *(old.bytes_in + bytes_in, old.bytes_out + bytes_out),
            )

    def spool(self) -> None:
        """Save in ``state_dir`` what the database does not have yet."""
        rows = list(self._unwritten.values())
        if self._file is not None and rows and self._ledger.keeps_records:
            self._file.save(lambda _: rows, "a restart loses the usage that the database does not have yet")

    async def write(self) -> None:
        """Write this process's rows to the database, and then the files that any process has left in ``state_dir``.

        :raises pico.errors.RemoteProtocolError: the database cannot be used. Nothing is lost.
        """
        rows = dict(self._unwritten)
        await self._write(list(rows.values()))
        for key, row in rows.items():
            if self._unwritten.get(key) is row:
                del self._unwritten[key]
        for path in self._spooled():
            with suppress(OSError):  # The next call tries again.
                await self._upload(_spool_file(path))

    def forget_old_files(self) -> None:
        """Delete the files that no database has taken within the time for which usage is kept."""
        for path in self._spooled():
            with suppress(OSError):
                days = [row.day for row in _spool_file(path).read() or ()]
                if days and max(days) < day_of(self._time_of_day() - RETENTION_DAYS * 86_400):
                    path.unlink()

    def _spooled(self) -> list[Path]:
        with suppress(OSError):
            return sorted(set(self._directory.glob("*.json")) - self._damaged) if self._directory else []
        return []

    async def _upload(self, file: StateFile[list[Totals]]) -> None:
        rows = file.read()
        if file.damage:
            self._damaged.add(file.path)
        if rows is not None:
            await self._write(rows)
            with locked(file.path.parent):
                if _spool_file(file.path).read() == rows:
                    file.path.unlink()

    async def _write(self, rows: Sequence[Totals]) -> None:
        for start in range(0, len(rows), _MAX_ROWS):
            self._offset = await self._ledger.record(
                partial(_store, rows[start : start + _MAX_ROWS], self._time_of_day)
            )


def _spool_file(path: Path) -> StateFile[list[Totals]]:
    return json_file(path, list[Totals])


def _store(rows: Sequence[Totals], time_of_day: Callable[[], float], transaction: Transaction) -> float:
    """Store rows, and return by how many seconds the database's clock is ahead."""
    offset = transaction.now - time_of_day()
    transaction.insert(
        "daily_usage",
        ", ".join(Totals.__struct_fields__),
        list(map(msgspec.structs.astuple, rows)),
        """(day, tenant, endpoint, writer)
        DO UPDATE SET revision = excluded.revision, requests = excluded.requests, connections = excluded.connections,
        bytes_in = excluded.bytes_in, bytes_out = excluded.bytes_out WHERE excluded.revision > daily_usage.revision""",
    )
    return offset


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
