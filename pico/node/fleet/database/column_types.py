"""Checks the rows that SQLite returns, because its columns can hold values of any type."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from types import NoneType
from typing import Final

from pico.node.fleet.database.schema import JSON_COLUMNS, MIGRATIONS, types_of
from pico.node.fleet.database.transaction import DamagedRecord

_DECLARED: Final = types_of(len(MIGRATIONS))

_ALLOWED: Final[dict[str, set[type]]] = {"TEXT": {str}, "BIGINT": {int}, "DOUBLE": {int, float}}

#: The results of SQLite's function typeof().
_TYPEOF: Final[dict[type, str]] = {str: "text", int: "integer", float: "real", bytes: "blob"}

#: SQLite names a result after its expression. These functions return a value of the column that they take first.
_FUNCTIONS: Final = re.compile(r"(?:(?:coalesce|min|max)\()*(\w*)")


def check_types(sql: str, names: Sequence[str], rows: Sequence[tuple[object, ...]]) -> None:
    """Check that each result of a query that is named after a column has that column's type.

    :raises DamagedRecord: a value has another type.
    """
    for name, values in zip(names, zip(*rows, strict=True), strict=False):
        column, tables = _origin(sql, name)
        if not tables:
            continue
        found = set(map(type, values)) - {NoneType}
        for table in tables:
            found -= _ALLOWED[_DECLARED[table][column]]
        if found:
            where = f"typeof({column}) = '{_TYPEOF[found.pop()]}'"
            raise DamagedRecord(f"the column {column} of the table {' or '.join(tables)} is damaged where {where}")


@lru_cache(maxsize=2000)
def _origin(sql: str, name: str) -> tuple[str, list[str]]:
    """Return the column of a result, and the query's tables that have it; no tables if it needs no check."""
    column = _FUNCTIONS.findall(name)[0]
    words = set(re.findall(r"\w+", sql))
    tables = [table for table, types in _DECLARED.items() if table in words and column in types]
    return column, [table for table in tables if f"{table}.{column}" not in JSON_COLUMNS]
