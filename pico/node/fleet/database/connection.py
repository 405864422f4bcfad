"""A blocking connection to the fleet's database, which hides the differences between SQLite and PostgreSQL."""

from __future__ import annotations

import codecs
import os
import secrets
import shutil
import socket
import sqlite3
from collections import namedtuple
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final, cast

from pico.base.state_files import is_missing, locked, write_private
from pico.config.fleet import DatabaseAddress
from pico.errors import ConfigError, LocalProtocolError
from pico.net.blocking_tls import system_bundle
from pico.node.fleet.database.column_types import check_types
from pico.node.fleet.database.schema import MIGRATIONS, TABLES, OnlyPostgreSQL
from pico.node.fleet.database.transaction import DatabaseMoved, DatabaseUnavailable, Mode, NoRecords, Row, Transaction

#: Seconds to wait for a new connection, and for another process to finish its transaction.
_TIMEOUT: Final = 5

#: The number of PostgreSQL's advisory lock for migrations, which is "pico" in ASCII.
_MIGRATION_LOCK: Final = 0x7069636F

#: The SQLSTATE of a statement that has waited too long for a lock.
_LOCK_TIMEOUT: Final = "55P03"

#: How the names of SQLite's errors begin if it cannot create or write a file.
_FILE_ERRORS: Final = ("SQLITE_IOERR", "SQLITE_CANTOPEN", "SQLITE_FULL")

#: The free bytes below which a disk counts as full.
_FULL_DISK_BYTES: Final = 1024 * 1024

#: What to do about some errors of PostgreSQL, by their SQLSTATE.
_ADVICE: Final = {
    "25006": "it is a standby or read-only, so name the primary server",
    "3F000": "the search_path of Pico's user must name a schema that exists",
    "42501": "Pico's user must own its tables, and needs the right CREATE on their schema",
    _LOCK_TIMEOUT: "another session holds a lock, which the view pg_locks shows",
}


class Connection:
    """The base class of both kinds of connection. A connection opens when it is needed, and again after an error.

    :ivar errors: the exceptions of the driver.
    :ivar max_seconds: how long the server may work on one statement; 0 for no limit.
    """

    def __init__(self, error: type[Exception], misuse: type[Exception]) -> None:
        """:param error: the base class of the driver's exceptions, and ``misuse`` its ``ProgrammingError``."""
        self.errors: tuple[type[Exception], ...] = (error, OSError)
        self._misuse = misuse
        self.max_seconds = 0.0
        self._driver: Any = None
        self._mode = Mode.READ
        #: The encoding in which the database stores text.
        self._encoding = "utf-8"

    @contextmanager
    def transaction(self, mode: Mode, *, create: bool = False, migrate: bool = True) -> Iterator[Transaction]:
        """Run a block in a transaction.

        :param create: whether to create the tables if the database has none.
        :param migrate: whether to bring the tables of an earlier version up to date first.
        :raises DatabaseUnavailable: the transaction has failed. If the commit has failed, it may have taken effect.
        """
        with self._closing_after_errors():
            transaction = self._start(mode, create, migrate)
            try:
                yield transaction
            except self.errors:
                raise
            except BaseException:
                self.execute("ROLLBACK")
                raise
            self.execute("COMMIT")

    def rehearse(self) -> None:
        """Try everything that a node needs, from migrating to writing each table, and leave the database unchanged.

        :raises DatabaseUnavailable: a node would fail.
        """
        with self._closing_after_errors():
            self._open(create=False)
            self._migrate(create=True)
            for table, (column, *_) in TABLES.items():
                self.execute(f"UPDATE {table} SET {column} = {column} WHERE 1 = 0")
                self.execute(f"DELETE FROM {table} WHERE 1 = 0")
                self.execute(f"INSERT INTO {table} ({column}) SELECT {column} FROM {table} WHERE 1 = 0")
            self.execute("ROLLBACK")
            self._check_pages()

    @contextmanager
    def _closing_after_errors(self) -> Iterator[None]:
        try:
            yield
        except DatabaseUnavailable:
            self.close()
            raise
        except self.errors as error:
            self.close()
            raise DatabaseUnavailable(self.describe(error)) from None

    def _start(self, mode: Mode, create: bool, migrate: bool) -> Transaction:
        # The server may have restarted since the last transaction, or an older backup may have been restored.
        if self._driver is not None and self._is_current():
            try:
                transaction = Transaction(self, mode, self._begin(mode))
                if transaction.version >= len(MIGRATIONS):
                    return transaction
            except self.errors as error:
                if getattr(error, "sqlstate", "") == _LOCK_TIMEOUT:
                    raise
        self.close()
        self._open(create)
        self._begin(Mode.READ)
        version = self._version(create)
        self.execute("COMMIT")
        if version == 0 or (migrate and version < len(MIGRATIONS)):
            self._migrate(create)
            self.execute("COMMIT")
        return Transaction(self, mode, self._begin(mode))

    def _version(self, create: bool) -> int:
        """Return the number of migrations that the database has had."""
        if self._has_tables():
            return Transaction(self, Mode.READ, 0.0).version
        if create:
            return 0
        raise NoRecords("it has no records of a fleet")

    def _migrate(self, create: bool) -> None:
        """Begin a transaction, and run the missing migrations in it."""
        self._begin_migration()
        version = self._version(create)
        for statement in (statement for migration in MIGRATIONS[version:] for statement in migration):
            if isinstance(self, _PostgreSQL) or not isinstance(statement, OnlyPostgreSQL):
                self.execute(statement)
        if not version:
            row = [secrets.token_hex(16)]
            self.execute("INSERT INTO fleet (id, version, changes, replaces) VALUES (?, 0, 0, '')", row)
        self.execute("UPDATE fleet SET version = ? WHERE version < ?", [len(MIGRATIONS)] * 2)

    def execute(self, sql: str, values: Sequence[object] = (), *, checked: bool = False) -> list[Row]:
        """:param checked: whether a value of the wrong type raises :class:`.DamagedRecord`."""
        with self._noticing_misuse():
            cursor = self._driver.execute(self._translate(sql), self._storable(values))
        if not cursor.description:
            return _named(("count",), [(cursor.rowcount,)])
        names = tuple(column[0] for column in cursor.description)
        rows = cursor.fetchall()
        if checked and isinstance(self, _SQLite):
            check_types(sql, names, rows)
        return _named(names, rows)

    def execute_many(self, sql: str, rows: Iterable[Sequence[object]]) -> None:
        with self._noticing_misuse():
            self._driver.cursor().executemany(self._translate(sql), map(self._storable, rows))

    @contextmanager
    def _noticing_misuse(self) -> Iterator[None]:
        """Do not blame the database if the driver itself refuses a statement, for example for a missing value."""
        try:
            yield
        except self._misuse as error:
            if getattr(error, "sqlstate", None):
                raise  # PostgreSQL has refused it, for example for a missing table.
            raise LocalProtocolError(str(error)) from error

    def _storable(self, values: Sequence[object]) -> list[object]:
        """Escape the characters that the database cannot store, so that one odd hostname fails no statement. A name
        that decides about access is never respelled to fit an encoding; its statement fails instead.
        """
        encoding = "utf-8" if self._mode is Mode.CHANGE else self._encoding
        return [
            value.replace("\0", "\\x00").encode(encoding, "backslashreplace").decode(encoding)
            if isinstance(value, str) and (not value.isascii() or "\0" in value)
            else value
            for value in values
        ]

    def describe(self, error: Exception) -> str:
        """Describe an error of the driver in one line."""
        if isinstance(error, OSError) and error.strerror:
            reason = error.strerror
        else:
            reason = str(error)
        # After trying several hosts, psycopg lists the error of each.
        lines = [line[2:] for line in reason.splitlines() if line.startswith("- host")] or reason.splitlines()[:1]
        advice = _ADVICE.get(getattr(error, "sqlstate", None) or "")
        return " ".join("; ".join(lines).split()) + (f" ({advice})" if advice else "")

    def close(self) -> None:
        driver = self._driver
        self._driver = None
        if driver is not None:
            with suppress(*self.errors):
                driver.close()

    def interrupt(self) -> None:
        """Make the current statement fail. This is the only method that another thread may call."""
        raise NotImplementedError

    def prefer_index_order(self) -> None:
        """See :meth:`.Transaction.prefer_index_order`."""

    def compact(self) -> None:
        """Remove what is left of deleted rows from the database's files, as far as a client can.

        :raises DatabaseUnavailable: the files may still contain deleted rows.
        """

    def batches(self, sql: str, size: int) -> Generator[list[tuple[Any, ...]], None, None]:
        """Read the rows of a query within a transaction, with at most ``size`` rows in memory."""
        cursor = self._cursor()
        cursor.execute(sql)
        yield from iter(lambda: cursor.fetchmany(size), [])
        cursor.close()

    def _cursor(self) -> Any:
        return self._driver.cursor()

    def _translate(self, sql: str) -> str:
        return sql

    def _is_current(self) -> bool:
        return True

    def _check_pages(self) -> None:
        """Raise :class:`DatabaseUnavailable` if the database's storage is damaged, as far as a client can tell."""

    def _open(self, create: bool) -> None:
        raise NotImplementedError

    def _has_tables(self) -> bool:
        raise NotImplementedError

    def _begin(self, mode: Mode) -> float:
        """Begin a transaction, wait for the lock unless it only reads, and then return the database's clock."""
        raise NotImplementedError

    def _begin_migration(self) -> None:
        """Begin a transaction that keeps other processes from writing, even if there are no tables yet."""
        raise NotImplementedError


def _named(columns: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> list[Row]:
    return list(map(_row_maker(columns), rows))


@lru_cache(maxsize=500)
def _row_maker(columns: tuple[str, ...]) -> Callable[[tuple[object, ...]], Row]:
    """Return a function that names the values of a row. An expression without an alias gets no usable name."""
    row_type: Any = namedtuple("row_type", columns, rename=True)  # type: ignore[misc]  # the names are not literal
    return cast(Callable[[tuple[object, ...]], Row], partial(tuple.__new__, row_type))


class _SQLite(Connection):
    def __init__(self, path: Path, time_of_day: Callable[[], float]) -> None:
        super().__init__(sqlite3.Error, sqlite3.ProgrammingError)
        self._path = path.absolute()
        self._inode = 0
        self._time_of_day = time_of_day

    def _open(self, create: bool) -> None:
        if is_missing(self._path):
            if not create:
                raise NoRecords("its file does not exist")
            with locked(self._path.parent):
                if is_missing(self._path):
                    write_private(self._path, b"")
        is_frozen = self._is_frozen()
        self._inode = 0 if is_frozen else self._path.stat().st_ino  # A frozen file is opened for each transaction.
        # To read a file in WAL mode, SQLite creates two files beside it, unless it is told that nothing writes.
        uri = f"{self._path.as_uri()}?{'immutable=1' if is_frozen else 'mode=rw'}"
        self._driver = sqlite3.connect(uri, timeout=_TIMEOUT, isolation_level=None, check_same_thread=False, uri=True)
        self._driver.text_factory = partial(str, encoding="utf-8", errors="replace")
        if create:
            # Two processes that switch the mode at the same time do not wait for each other.
            with locked(self._path.parent):
                self.execute("PRAGMA journal_mode = WAL")
        self.execute("PRAGMA synchronous = FULL")
        self.execute("PRAGMA secure_delete = ON")
        # Savepoints and sorting need temporary files, for which a container may have no writable directory.
        self.execute("PRAGMA temp_store = MEMORY")

    def compact(self) -> None:
        with self._closing_after_errors():
            self.close()
            self._open(create=False)
            # VACUUM makes a temporary copy of the database, which belongs in memory only if it has no other place.
            try:
                self.execute("PRAGMA temp_store = FILE")
                self.execute("VACUUM")
            except sqlite3.OperationalError as error:
                if not error.sqlite_errorname.startswith(_FILE_ERRORS):
                    raise
                self.execute("PRAGMA temp_store = MEMORY")
                self.execute("VACUUM")
            self.execute("PRAGMA temp_store = MEMORY")
            ((is_busy, _, _),) = self.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            if is_busy:
                raise DatabaseUnavailable("another process, such as a backup, is reading it")

    def describe(self, error: Exception) -> str:
        # If SQLite cannot create or extend the files beside the database, its error does not say why.
        if getattr(error, "sqlite_errorname", "").startswith(_FILE_ERRORS):
            with suppress(OSError):
                if shutil.disk_usage(self._path).free < _FULL_DISK_BYTES:
                    return f"its disk is full ({error})"
        return super().describe(error)

    def _is_frozen(self) -> bool:
        """Return whether the file is in a read-only folder, and has no log of further changes beside it."""
        path = self._path.resolve()
        return not os.access(path.parent, os.W_OK) and is_missing(f"{path}-wal")

    def _is_current(self) -> bool:
        return self._path.exists() and self._path.stat().st_ino == self._inode

    def _has_tables(self) -> bool:
        tables = {row.name for row in self.execute("SELECT name FROM sqlite_master WHERE name IN ('fleet', 'moved')")}
        if "moved" in tables:
            raise DatabaseMoved(self.execute("SELECT url FROM moved")[0].url)
        return bool(tables)

    def _begin(self, mode: Mode) -> float:
        self._mode = mode
        self.execute("BEGIN" if mode is Mode.READ else "BEGIN IMMEDIATE")
        return self._time_of_day()

    def _begin_migration(self) -> None:
        self._begin(Mode.CHANGE)

    def _check_pages(self) -> None:
        ((result,), *_) = self.execute("PRAGMA quick_check(1)")
        if result != "ok":
            raise DatabaseUnavailable(f"the file is damaged: {result.splitlines()[-1]}")

    def interrupt(self) -> None:
        with suppress(AttributeError, sqlite3.Error):
            self._driver.interrupt()


class _PostgreSQL(Connection):
    def __init__(self, url: str) -> None:
        try:
            import psycopg
        except ImportError:
            raise ConfigError(
                "database.url: PostgreSQL needs the package psycopg; install Pico with the extra postgres, as in "
                "pip install 'pico-proxy[postgres]'"
            ) from None
        super().__init__(psycopg.Error, psycopg.ProgrammingError)
        try:
            given = psycopg.conninfo.conninfo_to_dict(url)
        except (psycopg.Error, UnicodeError):
            # The message of libpq quotes a part of the URL.
            raise ConfigError("database.url: PostgreSQL does not understand it; check its query string") from None
        self._connect = psycopg.connect
        self._options: dict[str, Any] = {"application_name": "pico", "connect_timeout": _TIMEOUT, **given}
        self._options |= {"client_encoding": "UTF8", **_system_authorities(given)}
        if "," in str(given.get("host")):
            self._options.setdefault("target_session_attrs", os.environ.get("PGTARGETSESSIONATTRS", "read-write"))
        #: A second descriptor of the connection's socket, which stays valid until this object closes it.
        self._socket: socket.socket | None = None

    def _open(self, create: bool) -> None:
        # Connection poolers cannot keep prepared statements.
        self._driver = self._connect(autocommit=True, prepare_threshold=None, **self._options)
        self._socket = socket.socket(fileno=os.dup(self._driver.fileno()))
        self._encoding = _codec_of(self._server_encoding())

    def _server_encoding(self) -> str:
        return str(self._driver.info.parameter_status("server_encoding") or "UTF8")

    def _has_tables(self) -> bool:
        return bool(self._schema())

    def _schema(self) -> str:
        """Return the schema in which statements find the tables; empty if there is none."""
        # Unlike to_regclass(), a query sees the tables that were created while the transaction waited for its lock.
        rows = self.execute(
            """SELECT quote_ident(schemaname) AS name FROM pg_tables
            WHERE tablename = 'fleet' AND schemaname = ANY(current_schemas(false))
            ORDER BY array_position(current_schemas(false), schemaname)"""
        )
        return str(rows[0].name) if rows else ""

    def _start_transaction(self, mode: Mode) -> None:
        self._mode = mode
        # A node that freezes must not hold its locks for long. And the server goes on waiting for a lock after its
        # client has gone, so without limits, each attempt would leave a connection behind.
        self._driver.execute(
            f"""BEGIN ISOLATION LEVEL {"REPEATABLE READ READ ONLY" if mode is Mode.READ else "READ COMMITTED"};
            SET LOCAL idle_in_transaction_session_timeout = '{0 if mode is Mode.READ else 2 * _TIMEOUT}s';
            SET LOCAL lock_timeout = '{_TIMEOUT - 1}s';
            SET LOCAL statement_timeout = '{self.max_seconds:.0f}s'"""
        )

    def _begin(self, mode: Mode) -> float:
        self._start_transaction(mode)
        if mode is not Mode.READ:
            self.execute("SELECT 1 FROM fleet FOR UPDATE")
        ((now,),) = self.execute("SELECT extract(epoch FROM clock_timestamp())")
        return float(now)

    def _begin_migration(self) -> None:
        self._start_transaction(Mode.CHANGE)
        self.execute("SELECT pg_advisory_xact_lock(?)", [_MIGRATION_LOCK])
        if schema := self._schema():
            self.execute("SELECT set_config('search_path', ?, true) FROM fleet FOR UPDATE", [schema])
        elif self._encoding != "utf-8":
            raise DatabaseUnavailable(
                f"its encoding {self._server_encoding()} cannot store all names; create it again with "
                "'createdb --encoding UTF8 --locale C --template template0'"
            )

    def prefer_index_order(self) -> None:
        # The planner takes a sort that it cannot avoid for so expensive that it would compile the query.
        self._driver.execute("SET LOCAL enable_sort = off; SET LOCAL jit = off")

    def _cursor(self) -> Any:
        return self._driver.cursor("batches")

    def _translate(self, sql: str) -> str:
        return sql.replace("%", "%%").replace("?", "%s")

    def interrupt(self) -> None:
        own = self._socket
        if own is not None:
            with suppress(OSError):
                own.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        super().close()
        if self._socket is not None:
            self._socket.close()


def _codec_of(encoding: str) -> str:
    """Return Python's name for an encoding of PostgreSQL. With SQL_ASCII, the server stores whatever it gets."""
    try:
        return codecs.lookup(encoding.replace("SQL_ASCII", "UTF8").replace("WIN", "cp")).name
    except LookupError:
        return "ascii"


def _system_authorities(given: dict[str, Any]) -> dict[str, str]:
    """Return the options with which ``sslmode=verify-full`` trusts the system's CAs, unless the user has named others.
    The OpenSSL in psycopg's binary package does not find them itself.
    """
    named = given.get("sslrootcert") or os.environ.get("PGSSLROOTCERT")
    mode = given.get("sslmode") or os.environ.get("PGSSLMODE") or ("verify-full" if named == "system" else "")
    if named:
        has_own = named != "system"
    else:
        has_own = os.path.exists(os.path.expanduser("~/.postgresql/root.crt"))
    bundle = ""
    if mode == "verify-full" and not has_own and "service" not in given:
        bundle = system_bundle()
    return {"sslmode": mode, "sslrootcert": bundle} if bundle else {}


def make_connection(address: DatabaseAddress, time_of_day: Callable[[], float]) -> Connection:
    """Create a connection that is not open yet.

    :param time_of_day: the clock of an SQLite database, which has no server.
    :raises ConfigError: the address cannot be used.
    """
    if address.url:
        return _PostgreSQL(address.url)
    return _SQLite(Path(address.path), time_of_day)
