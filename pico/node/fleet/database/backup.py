"""Copies the fleet's database, for a backup, a restore, or a move between SQLite and PostgreSQL. This blocks."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from pico.base.state_files import json_file
from pico.config.fleet import DatabaseAddress
from pico.errors import PicoError
from pico.node.fleet.database.connection import Connection, make_connection
from pico.node.fleet.database.schema import MIGRATIONS, TABLES, columns_of
from pico.node.fleet.database.transaction import DatabaseMoved, DatabaseUnavailable, Mode, NoRecords, Transaction

_BATCH: Final = 1000

#: The number of changes that a lost server is assumed to have made after its last backup, at most: in each second, or
#: altogether if the clock is wrong.
_CHANGES_PER_SECOND: Final = 100
LOST_CHANGES: Final = 1_000_000


class HasRecords(PicoError):
    """The target of a copy has the records of a fleet."""


def copy_database(
    source: DatabaseAddress,
    target: DatabaseAddress,
    *,
    replace: bool,
    finish: Callable[[Transaction], None] | None = None,
    keep_version: bool = False,
) -> dict[str, int]:
    """Copy one snapshot of a database in one transaction, including its ID, and return the rows of each table.

    :param replace: whether the target may have records, which are then deleted.
    :param finish: makes further changes in the target, within the same transaction.
    :param keep_version: whether the version of Pico that has written the source has to be able to copy the target.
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
            # Loading another backup does not bring back the tokens that a rebuilt node still waits for.
            kept = ["awaited_tokens"] if transaction.id == database_id else []
            if "history" not in columns_of(version):
                kept.append("history")  # It must always have its one row.
            for table in counts:
                if table not in kept:
                    connection.execute(f"DELETE FROM {table}")
            # Nodes that wait for the lock must find this row afterwards, so it is not deleted.
            connection.execute("UPDATE fleet SET id = ?, changes = ?, replaces = ?", [database_id, changes, replaces])
            with transaction.uncounted():
                for table, rows in batches:
                    transaction.insert(table, ", ".join(TABLES[table]), rows, "DO NOTHING" if table in kept else "")
                    counts[table] += len(rows)
                if overwritten > changes:
                    transaction.insert("restores", "changes, accepted", [(overwritten, 0)], "DO NOTHING")
                if finish is not None:
                    finish(transaction)
            if keep_version:
                # The later tables stay empty. On SQLite, all migrations but the first two can be repeated.
                connection.execute("UPDATE fleet SET version = ?", [max(version, 2)])
    return counts


def note_backup(transaction: Transaction, backup_time: float) -> None:
    """Make a database count as restored until an operator accepts it, although no node remembers a later change.

    The count of changes then continues from a number that grows with the time. So it exceeds the revisions in all
    tokens, even if this backup has been restored and used before.
    """
    ((noted,),) = transaction.execute("SELECT coalesce(max(changes), 0) FROM restores")
    ((changes,),) = transaction.execute("SELECT changes FROM fleet")
    lost = int(transaction.now * _CHANGES_PER_SECOND)
    if lost <= max(noted, changes):
        lost = max(noted, changes) + LOST_CHANGES
    transaction.insert("restores", "changes, accepted", [(lost, -backup_time)])


def try_database(address: DatabaseAddress) -> None:
    """Try everything that a node needs, and leave the database unchanged.

    :raises PicoError: a node would fail.
    """
    with _connected(address) as connection:
        connection.rehearse()


def create_database(address: DatabaseAddress) -> None:
    """Create the tables and the ID of a fleet, unless the database has them."""
    with _connected(address) as connection, connection.transaction(Mode.READ, create=True, migrate=False):
        pass


class Summary(NamedTuple):
    """What tells the copies of a database apart.

    :ivar backup_time: see :func:`note_backup`; 0 once an operator has accepted the database.
    :ivar moved_to: the new address of an SQLite file whose records have moved. The other fields are then empty.
    """

    id: str = ""
    changes: int = 0
    backup_time: float = 0.0
    moved_to: str = ""
    replaces: str = ""
    agents: int = 0

    def __str__(self) -> str:
        return f"the records of a fleet with {self.agents:,} agent{'' if self.agents == 1 else 's'}"


def summarize(address: DatabaseAddress) -> Summary:
    """Look at a database without changing it. The result is empty if it has no records.

    :raises PicoError: the database cannot be used.
    """
    with _connected(address) as connection:
        try:
            with connection.transaction(Mode.READ, migrate=False) as transaction:
                has_table = "restores" in columns_of(transaction.version)
                backup_time = time_of_backup(transaction) if has_table else 0.0
                ((agents,),) = transaction.execute("SELECT count(*) FROM agents WHERE removed IS NULL")
                return Summary(
                    transaction.id, transaction.changes, backup_time, replaces=transaction.replaces, agents=agents
                )
        except NoRecords:
            return Summary()
        except DatabaseMoved as moved:
            return Summary(moved_to=moved.url)


def recent_heartbeats(address: DatabaseAddress, seconds: float) -> set[tuple[str, float]]:
    """Return the ID and the last heartbeat of each node that has written to a database within some seconds."""
    with _connected(address) as connection, connection.transaction(Mode.READ, migrate=False) as transaction:
        rows = transaction.execute(
            "SELECT node, heartbeat FROM reporters WHERE heartbeat > ?", transaction.now - seconds
        )
        return {(row.node, row.heartbeat) for row in rows}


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
    # The copy of an interrupted call may be overwritten. An ID and a count cannot tell that copy from the real database
    # of which the source is a restored backup, so each copy is noted in a file that no backup contains.
    attempts = json_file(Path(f"{source.path}-moving"), list[str])
    is_earlier_attempt = f"{target!r} {present.id} {present.changes}" in (attempts.load() or ())

    def note_attempt(_: Transaction) -> None:
        attempts.update(lambda noted: [*(noted or ()), f"{target!r} {transaction.id} {transaction.changes}"])

    with _connected(source) as connection, connection.transaction(Mode.CHANGE, create=True) as transaction:
        counts = copy_database(source, target, replace=replace or is_earlier_attempt, finish=note_attempt)
        connection.execute("ALTER TABLE fleet RENAME TO former_fleet")
        connection.execute("CREATE TABLE moved (url TEXT NOT NULL)")
        connection.execute("INSERT INTO moved VALUES (?)", [target.url])
    attempts.path.unlink()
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
