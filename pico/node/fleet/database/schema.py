"""The tables of the fleet's database, as numbered migrations that run on both SQLite and PostgreSQL.

Nodes of different versions share a database during an upgrade, so a migration only adds tables, columns and indexes. A
released migration never changes. Times are seconds since the epoch on the database's clock. Tables have no generated
columns or sequences, so that ``pico database copy`` can copy them row by row.
"""

from __future__ import annotations

import re
from typing import Final

from pico.node.fleet.database.history_schema import HISTORY

_RECORDS: Final = (
    # The only row has the database's ID, its last migration, and the number of changes that a restore must not undo.
    # "replaces" is the ID of a lost database, which an operator has given up for this one.
    """CREATE TABLE fleet (
        id TEXT PRIMARY KEY, version BIGINT NOT NULL, changes BIGINT NOT NULL, replaces TEXT NOT NULL)""",
    # "replaces" is the ID of the agent whose machine the invitation replaces.
    """CREATE TABLE invitations (
        id TEXT PRIMARY KEY, hash TEXT NOT NULL UNIQUE, tenant TEXT NOT NULL, name TEXT NOT NULL,
        endpoints TEXT NOT NULL, labels TEXT NOT NULL, ports BIGINT NOT NULL, ephemeral BIGINT NOT NULL,
        replaces TEXT NOT NULL, uses BIGINT NOT NULL, used BIGINT NOT NULL, created DOUBLE PRECISION NOT NULL,
        expires DOUBLE PRECISION NOT NULL, withdrawn DOUBLE PRECISION)""",
    "CREATE INDEX invitations_of_tenant ON invitations (tenant, id)",
    # pico.node.fleet.membership.records.AgentRecord describes the columns.
    """CREATE TABLE agents (
        id TEXT PRIMARY KEY, tenant TEXT NOT NULL, name TEXT NOT NULL, key TEXT UNIQUE, invitation TEXT NOT NULL,
        endpoints TEXT NOT NULL, labels TEXT NOT NULL, ports BIGINT NOT NULL, ephemeral BIGINT NOT NULL,
        host TEXT NOT NULL, system TEXT NOT NULL, version TEXT NOT NULL, joined DOUBLE PRECISION NOT NULL,
        renewed DOUBLE PRECISION NOT NULL, generation BIGINT NOT NULL, revision BIGINT NOT NULL,
        restricted DOUBLE PRECISION, removed DOUBLE PRECISION)""",
    "CREATE UNIQUE INDEX agents_by_name ON agents (tenant, name) WHERE removed IS NULL",
    "CREATE INDEX removed_agents ON agents (tenant, name) WHERE removed IS NOT NULL",
    "CREATE INDEX restricted_agents ON agents (revision) WHERE restricted IS NOT NULL",
    "CREATE INDEX ephemeral_agents ON agents (renewed) WHERE ephemeral = 1",
)

#: The statements of each migration. A database's version is the number of migrations that it has had.
MIGRATIONS: Final[tuple[tuple[str, ...], ...]] = (_RECORDS, HISTORY)

#: The names of all tables, in the order of their creation.
TABLES: Final = tuple(name for each in MIGRATIONS for name in re.findall(r"CREATE TABLE (\w+)", " ".join(each)))
