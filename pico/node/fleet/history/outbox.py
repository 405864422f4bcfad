"""Carries rows to the database, and keeps them in ``state_dir`` while the database cannot be reached.

Each row has a revision, and replaces the stored row only if that revision is higher. So a write whose outcome is
unknown can be repeated, and any process may upload the file that another process has left behind.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from pico.base.state_files import StateFile, json_file, locked
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.ledger import Ledger

_Row = TypeVar("_Row", bound=msgspec.Struct)

#: The maximum number of rows that one transaction writes.
_MAX_ROWS: Final = 5000


class OutboxTable(NamedTuple, Generic[_Row]):
    """A table that an outbox writes.

    :ivar row: the type whose fields are named after the columns. One of them is ``revision``.
    :ivar key: the columns of the primary key.
    :ivar directory: where its files are, relative to ``state_dir``.
    """

    name: str
    row: type[_Row]
    key: tuple[str, ...]
    directory: str


class Outbox(Generic[_Row]):
    """The rows of one table that this process has to write.

    :ivar unwritten: the newest revision of each row that the database does not have yet.
    """

    def __init__(
        self, table: OutboxTable[_Row], ledger: Ledger, state_dir: str, time_of_day: Callable[[], float]
    ) -> None:
        self.unwritten: dict[Hashable, _Row] = {}
        self._table = table
        self._ledger = ledger
        self._time_of_day = time_of_day
        #: The seconds by which the database's clock was last ahead of this node's.
        self._offset = 0.0
        self._directory = Path(state_dir) / table.directory if state_dir else None
        self._file = self._open(self._directory / f"{secrets.token_hex(8)}.json") if self._directory else None
        self._damaged: set[Path] = set()

    def now(self) -> float:
        """Return the time on the database's clock, as far as it is known."""
        return self._time_of_day() + self._offset

    def spool(self) -> None:
        """Save in ``state_dir`` what the database does not have yet."""
        rows = list(self.unwritten.values())
        if self._file is not None and rows and self._ledger.keeps_records:
            self._file.save(lambda _: rows, "a restart loses the records that the database does not have yet")

    async def write(self) -> None:
        """Write this process's rows to the database, and then the files that any process has left in ``state_dir``.

        :raises pico.errors.RequestError: the database cannot be used. Nothing is lost.
        """
        rows = dict(self.unwritten)
        await self._write(list(rows.values()))
        for key, row in rows.items():
            if self.unwritten.get(key) is row:
                del self.unwritten[key]
        for path in self._spooled():
            with suppress(OSError):  # The next call tries again.
                await self._upload(self._open(path))

    def forget_files(self, is_old: Callable[[_Row], bool]) -> None:
        """Delete the files that no database has taken within the time for which their rows are kept."""
        for path in self._spooled():
            with suppress(OSError):
                file = self._open(path)
                if all(map(is_old, file.read() or ())) and not file.damage:
                    path.unlink()

    def _open(self, path: Path) -> StateFile[list[_Row]]:
        return json_file(path, list[self._table.row])  # type: ignore[name-defined]  # a type that is built at run time

    def _spooled(self) -> list[Path]:
        with suppress(OSError):
            return sorted(set(self._directory.glob("*.json")) - self._damaged) if self._directory else []
        return []

    async def _upload(self, file: StateFile[list[_Row]]) -> None:
        rows = file.read()
        if file.damage:
            self._damaged.add(file.path)
        if rows is not None:
            await self._write(rows)
            with locked(file.path.parent):
                if self._open(file.path).read() == rows:
                    file.path.unlink()

    async def _write(self, rows: Sequence[_Row]) -> None:
        table = self._table.name
        columns = self._table.row.__struct_fields__
        changes = ", ".join(f"{name} = excluded.{name}" for name in columns if name not in self._table.key)
        update = f"({', '.join(self._table.key)}) DO UPDATE SET {changes} WHERE excluded.revision > {table}.revision"

        def store(transaction: Transaction) -> float:
            offset = transaction.now - self._time_of_day()
            transaction.insert(table, ", ".join(columns), list(map(msgspec.structs.astuple, batch)), update)
            return offset

        store.__qualname__ += f".{table}"  # The ledger tells failures apart by this name.
        for start in range(0, len(rows), _MAX_ROWS):
            batch = rows[start : start + _MAX_ROWS]
            self._offset = await self._ledger.record(store)
