"""A transaction, which applies the fleet's rules to every statement, so that no caller can forget them.

- Every transaction that may write holds the database's lock from its start. Writes therefore happen one after the other
  on all nodes, and what a transaction has read stays true until it ends.
- A tenant's transaction sees and changes only the rows of that tenant. One for a set of tenants only reads theirs.
- Only a transaction in :attr:`Mode.CHANGE` may write a table that decides about access. Such a write counts as a
  change, which is how nodes notice that a restored backup lacks it.
- ``INSERT`` names its columns, so that a later version can add a column.

A statement that breaks a rule is a bug, and raises :class:`~pico.errors.LocalProtocolError`.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import msgspec

from pico.errors import LocalProtocolError, PicoError
from pico.node.fleet.database.schema import HISTORY_TABLES, SET_FILTERS, TABLES, TENANT_FILTERS
from pico.node.grants import EVERY_TENANT, Tenants

_T = TypeVar("_T")

#: The tenant of a transaction that sees the rows of all tenants.
ALL_TENANTS: Final = ""

#: Whose rows a transaction reaches: a tenant, :data:`ALL_TENANTS`, or a set of tenants.
TenantScope = str | Tenants

#: The name of a table, the keyword before it, and whether an alias follows.
_TABLE: Final = re.compile(
    rf"(?:\b(DELETE FROM|FROM|JOIN|INTO|UPDATE)\s+)?\b({'|'.join(TABLES)})\b(?!\.)(?=(\s+AS\b)?)"
)
#: The seconds from the epoch to the year 9000, after which dates soon cannot be formatted.
_END_OF_TIME: Final = 2.2e11

_WRITES: Final = ("DELETE FROM", "INTO", "UPDATE")


class Row(Protocol):
    """A row of a query: a tuple whose values are also attributes, with the names of the query's columns."""

    def __getattr__(self, column: str) -> Any: ...
    def __iter__(self) -> Iterator[Any]: ...


class DatabaseUnavailable(PicoError):
    """The database cannot be used right now. The message never contains its password."""


class NoRecords(DatabaseUnavailable):
    """The database has none of Pico's tables, or its file does not exist."""


class DatabaseMoved(DatabaseUnavailable):
    """``pico cluster init`` has moved the records of an SQLite file to PostgreSQL.

    :ivar url: the address of the new database, with its password.
    """

    def __init__(self, url: str) -> None:
        super().__init__("its records have moved to PostgreSQL; finish that by repeating 'pico cluster init'")
        self.url = url


class DamagedRecord(DatabaseUnavailable):
    """A stored value was examined, and is invalid. The message says where it is."""


class Mode(enum.Enum):
    """What a transaction may do."""

    #: Read one snapshot, without making any writer wait.
    READ = "read"
    #: Write the tables of the fleet's history, which grant no access.
    RECORD = "record"
    #: Write any table.
    CHANGE = "change"


class Driver(Protocol):
    """What a transaction needs of :class:`.Connection`."""

    errors: tuple[type[Exception], ...]

    def execute(self, sql: str, values: Sequence[object] = (), *, checked: bool = False) -> list[Row]: ...
    def execute_many(self, sql: str, rows: Iterable[Sequence[object]]) -> None: ...
    def prefer_index_order(self) -> None: ...
    def describe(self, error: Exception) -> str: ...


class Transaction:
    """One transaction. It is committed when its block ends, and rolled back after an exception.

    :ivar now: the database's clock when the transaction got its lock, in seconds since the epoch.
    :ivar id: the random ID of the database.
    :ivar version: the number of migrations that the database has had.
    :ivar changes: the number of joins, changes, removals and withdrawals so far.
    :ivar replaces: the ID of a lost database that this one has replaced; may be empty.
    :ivar tenant: the only tenant whose rows the statements reach; empty if there is no single such tenant.
    :ivar author: the operator who has ordered the work, for the events of removals; empty if that is not known.
    :ivar problems: describe the damaged values that the transaction has found, and has gone on without.
    :ivar failures: the errors of parts that the transaction has gone on without, by the name of their work.
    """

    def __init__(self, driver: Driver, mode: Mode, now: float) -> None:
        self._driver = driver
        self._mode = mode
        self._is_counted = False
        self.now = now
        self.tenant = ALL_TENANTS
        self.author = ""
        self._filter = _Filter()
        self.problems: list[str] = []
        self.failures: dict[str, Exception] = {}
        rows = driver.execute("SELECT id, version, changes, replaces FROM fleet")
        if [tuple(map(type, row)) for row in rows] != [(str, int, int, str)]:
            raise DatabaseUnavailable("its table fleet is malformed, so restore a backup into a new, empty database")
        (row,) = rows
        self.id: str = row.id
        self.version: int = row.version
        self.changes: int = row.changes
        self.replaces: str = row.replaces

    def execute(self, sql: str, *values: object) -> list[Row]:
        """Run a statement in which each ``?`` stands for a value, and return its rows. After ``INSERT``, ``UPDATE`` and
        ``DELETE``, the only row has the number of rows that were written, as ``count``.

        :raises DamagedRecord: a value does not have the type of its column.
        """
        statement = self._prepare(sql)
        return self._driver.execute(statement.sql, statement.values(values, self._filter.values), checked=True)

    def select_unchecked(self, sql: str, *values: object) -> list[Row]:
        """Run a query for a caller that checks each value itself, so that a damaged row does not hide the others."""
        statement = self._prepare(sql)
        return self._driver.execute(statement.sql, statement.values(values, self._filter.values))

    def execute_many(self, sql: str, rows: Sequence[Sequence[object]]) -> None:
        """Run a statement once for each row of values."""
        if rows:
            statement = self._prepare(sql)
            self._driver.execute_many(statement.sql, (statement.values(row, self._filter.values) for row in rows))

    def insert(self, table: str, columns: str, rows: Sequence[Sequence[object]], on_conflict: str = "") -> None:
        """Add rows. A tenant's transaction can add rows only with this method.

        :param columns: their names, separated by commas.
        :param on_conflict: the SQL after ``ON CONFLICT``.
        """
        names = [name.strip() for name in columns.split(",")]
        is_foreign = "tenant" not in names or any(row[names.index("tenant")] != self.tenant for row in rows)
        if self._filter.test and (is_foreign or self._filter.is_set):
            raise LocalProtocolError(f"a tenant's transaction can add only that tenant's rows to {table}")
        sql = f"INSERT INTO {table} ({columns}) VALUES ({', '.join('?' * len(names))})"
        with self.of_tenant(ALL_TENANTS):
            self.execute_many(f"{sql} ON CONFLICT {on_conflict}" if on_conflict else sql, rows)

    def _prepare(self, sql: str) -> _Statement:
        statement = _parse(sql, self._filter.test, self._filter.is_set)
        if statement.mode is not Mode.READ and self._mode not in (statement.mode, Mode.CHANGE):
            raise LocalProtocolError(f"this statement needs a transaction in {statement.mode}: {sql}")
        if statement.mode is Mode.CHANGE and not self._is_counted:
            self.count_change()
        return statement

    def count_change(self, at_least: int = 0) -> int:
        """Count a change that a restored backup must not undo, and return the new count. The writes that follow belong
        to this change.

        :param at_least: a count that the database must have had before this change.
        """
        if self._mode is not Mode.CHANGE:
            raise LocalProtocolError(f"only a transaction in {Mode.CHANGE} can count a change")
        self.changes = max(self.changes, at_least) + 1
        self._is_counted = True
        self._driver.execute("UPDATE fleet SET changes = ?", [self.changes])
        return self.changes

    @contextmanager
    def uncounted(self) -> Iterator[None]:
        """Do not count the writes of a block, because no one gains access if a restore undoes them."""
        was_counted = self._is_counted
        self._is_counted = True
        try:
            yield
        finally:
            self._is_counted = was_counted

    @contextmanager
    def of_tenant(self, scope: TenantScope) -> Iterator[None]:
        """Confine the statements of a block to the rows of one tenant, or of a set of tenants."""
        former = self.tenant, self._filter
        self._filter = _Filter.of(scope)
        self.tenant = scope if isinstance(scope, str) else ""
        try:
            yield
        finally:
            self.tenant, self._filter = former

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Run a block so that its failure undoes only its own writes, and the transaction can go on.

        :raises DatabaseUnavailable: a statement of the block has failed.
        """
        before = self.changes, self._is_counted
        self._driver.execute("SAVEPOINT part")
        try:
            yield
        except Exception as error:
            try:
                self._driver.execute("ROLLBACK TO part")
            except self._driver.errors:
                if isinstance(error, self._driver.errors):
                    raise error from None  # The whole transaction is lost, and the first error says why.
                raise
            self.changes, self._is_counted = before
            self._driver.execute("RELEASE part")
            if isinstance(error, self._driver.errors):
                raise DatabaseUnavailable(self._driver.describe(error)) from None
            raise
        self._driver.execute("RELEASE part")

    def attempt(self, work: Callable[[], _T]) -> _T | Exception:
        """Call a function within a savepoint, and return its result or its error, unless the transaction is lost."""
        try:
            with self.savepoint():
                return work()
        except self._driver.errors:
            raise
        except Exception as error:
            return error

    def decode(self, text: object, kind: type[_T], where: str) -> _T:
        """Decode the JSON in a column. A damaged value is noted in ``problems``, and counts as empty.

        :param where: names the column and the row for an operator.
        """
        if isinstance(text, str | bytes):
            with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
                return msgspec.json.decode(text, type=kind)
        self.problems.append(f"{where} is damaged")
        return kind()

    def time(self, value: object, where: str) -> float:
        """Check a time from a column, which in SQLite can hold anything. A damaged time counts as 0, like in
        :meth:`decode`.
        """
        if isinstance(value, int | float) and 0 <= value < _END_OF_TIME:
            return value
        self.problems.append(f"{where} is damaged")
        return 0.0

    def prefer_index_order(self) -> None:
        """Read the next pages of a list along an index, instead of filtering and sorting all rows for each page."""
        self._driver.prefer_index_order()


class _Filter(NamedTuple):
    """Selects the rows of some tenants.

    :ivar test: the SQL that follows the column ``tenant``, and takes ``values``; empty for all rows.
    """

    test: str = ""
    values: Sequence[str] = ()
    is_set: bool = False

    @classmethod
    def of(cls, scope: TenantScope) -> _Filter:
        if scope in (ALL_TENANTS, EVERY_TENANT):
            return cls()
        if isinstance(scope, str):
            return cls("= ?", (scope,))
        if scope.names is None:
            return cls("<> ?", ("",), is_set=True)
        # No tenant is called "/", and SQL has no empty list.
        names = [*sorted(scope.names - {""}), "" if scope.untenanted else "/"]
        return cls(f"IN ({', '.join('?' * len(names))})", names, is_set=True)


class _Statement(NamedTuple):
    """A statement that follows the rules.

    :ivar mode: the least that its transaction must be allowed to do.
    :ivar tenant_at: the positions among the caller's values at which the statement takes the tenants, the last first.
    """

    sql: str
    mode: Mode
    tenant_at: Sequence[int]

    def values(self, given: Sequence[object], tenants: Sequence[str]) -> Sequence[object]:
        values = list(given)
        for position in self.tenant_at:
            values[position:position] = tenants
        return values


@lru_cache(maxsize=500)
def _parse(sql: str, test: str, is_set: bool) -> _Statement:
    """Check a statement, and add the filters for tenants; see :class:`_Filter` for the parameters."""
    mode = Mode.READ
    replacements = []
    is_confined = bool(test)
    found = list(_TABLE.finditer(re.sub(r"'[^']*'", lambda literal: " " * len(literal[0]), sql)))
    if not (found and re.match(r"SELECT\b|UPDATE\b|DELETE FROM\b|INSERT INTO \w+ \((?!SELECT)", sql)):
        raise LocalProtocolError(f"write SELECT, UPDATE, DELETE FROM, or INSERT INTO with the columns' names: {sql}")
    for match in found:
        keyword, table, alias = match.groups()
        if keyword in _WRITES:
            mode = Mode.RECORD if table in HISTORY_TABLES else Mode.CHANGE
        template = (SET_FILTERS if is_set else TENANT_FILTERS).get(table)
        is_refused = template is None or keyword == "INTO" or (is_set and keyword in _WRITES)
        if keyword is None or (is_confined and is_refused):
            raise LocalProtocolError(f"this use of the table {table} cannot be confined to a tenant: {sql}")
        condition = (template or "").format(test)
        if is_confined and condition and keyword in _WRITES:
            replacements.append(_confine_write(sql, condition))
        elif is_confined and condition:
            name = "" if alias else f" AS {table}"
            replacements.append((*match.span(2), f"(SELECT * FROM {table} WHERE {condition}){name}"))
    replacements.sort(reverse=True)
    tenant_at = [sql.count("?", 0, start) for start, _, _ in replacements]
    closing = ""
    if is_confined and mode is not Mode.READ and TENANT_FILTERS[found[0][2]]:
        closing = ")"
    for start, end, text in replacements:
        sql = sql[:start] + text + sql[end:]
    return _Statement(sql + closing, mode, tenant_at)


def _confine_write(sql: str, condition: str) -> tuple[int, int, str]:
    """Return the replacement that puts a condition, and an opening parenthesis, before a statement's own condition."""
    for match in re.finditer(r"\bWHERE\b", sql):
        if sql.count("(", 0, match.start()) == sql.count(")", 0, match.start()):
            return *match.span(), f"WHERE {condition} AND ("
    return len(sql), len(sql), f" WHERE ({condition}"
