"""Copies the fleet's database, for a backup, a restore, or a move between SQLite and PostgreSQL. This blocks."""

from __future__ import annotations

import os
import time
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

from pico.config.fleet import DatabaseAddress
from pico.errors import PicoError
from pico.node.fleet.database.connection import Connection, make_connection
from pico.node.fleet.database.schema import MIGRATIONS, TABLES, columns_of
from pico.node.fleet.database.transaction import DatabaseMoved, DatabaseUnavailable, Mode, NoRecords, Transaction

_BATCH: Final = 1000

#: The number of changes that a lost server is assumed to have made after its last backup, at most.
_LOST_CHANGES: Final = 1_000_000


class HasRecords(PicoError):
    """The target of a copy has the records of a fleet."""


def copy_database(
    source: DatabaseAddress, target: DatabaseAddress, *, replace: bool, backup_time: float = 0.0
) -> dict[str, int]:
    """Copy one snapshot of a database in one transaction, including its ID, and return the rows of each table.

    :param replace: whether the target may have records, which are then deleted.
    :param backup_time: when the source was saved, if no node remembers what has changed since. The target then counts
        as restored until an operator accepts it.
    :raises PicoError: nothing has been copied.
    """
    files = [each.path for each in (source, target) if os.path.exists(each.path)]
    if source == target or (len(files) == 2 and os.path.samefile(*files)):
        raise PicoError(f"{source!r} is both the source and the target; name the other one with --from or --to")
    counts = {table: 0 for table in TABLES if table != "fleet"}
    with closing(_read(source)) as batches:
        # The source is checked before anything is created.
        _, ((database_id, version, changes, replaces),) = next(batches)
        with _connected(target) as connection, connection.transaction(Mode.CHANGE, create=True) as transaction:
            _check_version(target, transaction.version)
            if not replace and (transaction.changes or transaction.execute("SELECT 1 FROM invitations LIMIT 1")):
                raise HasRecords(f"{target!r} has the records of a fleet; to overwrite them, add --replace")
            ((noted,),) = transaction.execute("SELECT coalesce(max(changes), 0) FROM restores")
            overwritten = max(transaction.changes, noted) if transaction.id == database_id else 0
            for table in counts:
                if table != "history" or table in columns_of(version):  # It must always have its one row.
                    connection.execute(f"DELETE FROM {table}")
            # Nodes that wait for the lock must find this row afterwards, so it is not deleted.
            connection.execute("UPDATE fleet SET id = ?, changes = ?, replaces = ?", [database_id, changes, replaces])
            with transaction.uncounted():
                for table, rows in batches:
                    transaction.insert(table, ", ".join(TABLES[table]), rows)
                    counts[table] += len(rows)
                if overwritten > changes:
                    transaction.insert("restores", "changes, accepted", [(overwritten, 0)], "DO NOTHING")
                if backup_time:
                    lost = max(changes, overwritten) + _LOST_CHANGES
                    transaction.insert("restores", "changes, accepted", [(lost, -backup_time)], "DO NOTHING")
    return counts


def create_database(address: DatabaseAddress) -> None:
    """Create the tables and the ID of a fleet, unless the database has them."""
    with _connected(address) as connection, connection.transaction(Mode.READ, create=True, migrate=False):
        pass


class Summary(NamedTuple):
    """What tells the copies of a database apart.

    :ivar backup_time: see :func:`copy_database`; 0 once an operator has accepted the database.
    :ivar moved_to: the new address of an SQLite file whose records have moved. The other fields are then empty.
    """

    id: str = ""
    changes: int = 0
    backup_time: float = 0.0
    moved_to: str = ""


def summarize(address: DatabaseAddress) -> Summary:
    """Look at a database without changing it. The result is empty if it has no records.

    :raises PicoError: the database cannot be used.
    """
    with _connected(address) as connection:
        try:
            with connection.transaction(Mode.READ, migrate=False) as transaction:
                has_table = "restores" in columns_of(transaction.version)
                return Summary(transaction.id, transaction.changes, time_of_backup(transaction) if has_table else 0.0)
        except NoRecords:
            return Summary()
        except DatabaseMoved as moved:
            return Summary(moved_to=moved.url)


def time_of_backup(transaction: Transaction) -> float:
    """Return when the backup was made that ``pico restore`` has unpacked; 0 if none waits to be accepted."""
    ((accepted,),) = transaction.execute("SELECT coalesce(min(accepted), 0) FROM restores")
    return max(-float(accepted), 0.0)


def move_database(source: DatabaseAddress, target: DatabaseAddress, *, replace: bool) -> dict[str, int]:
    """Move the records of an SQLite file to PostgreSQL while nodes use them, and return the rows of each table.

    Changes wait for the file's lock. One commit then hides the records and leaves their new address, so that all
    processes switch at the same point. Until that commit, the nodes stay with the file.

    :raises PicoError: the nodes stay with the file.
    """
    present = summarize(target)
    with _connected(source) as connection, connection.transaction(Mode.CHANGE, create=True) as transaction:
        is_earlier_attempt = present.id == transaction.id and present.changes <= transaction.changes
        counts = copy_database(source, target, replace=replace or is_earlier_attempt)
        connection.execute("ALTER TABLE fleet RENAME TO former_fleet")
        connection.execute("CREATE TABLE moved (url TEXT NOT NULL)")
        connection.execute("INSERT INTO moved VALUES (?)", [target.url])
    return counts


def _read(address: DatabaseAddress) -> Generator[tuple[str, list[tuple[Any, ...]]], None, None]:
    """Read all tables in batches, without changing the source even if an earlier version has written it."""
    with _connected(address) as connection, connection.transaction(Mode.READ, migrate=False) as transaction:
        _check_version(address, transaction.version)
        for table, columns in columns_of(transaction.version).items():
            with closing(connection.batches(f"SELECT {', '.join(columns)} FROM {table}", _BATCH)) as batches:
                yield from ((table, rows) for rows in batches)


@contextmanager
def _connected(address: DatabaseAddress) -> Iterator[Connection]:
    with closing(make_connection(address, time.time)) as connection:
        try:
            yield connection
        except DatabaseUnavailable as error:
            is_damaged = address.path and ("not a database" in str(error) or "malformed" in str(error))
            advice = "; to restore a backup in its place, stop the node and move the file away" if is_damaged else ""
            raise PicoError(f"cannot use the database {address!r}: {error}{advice}") from None


def _check_version(address: DatabaseAddress, version: int) -> None:
    if version > len(MIGRATIONS):
        raise PicoError(f"a newer version of Pico has written {address!r}; copy it with that version")
