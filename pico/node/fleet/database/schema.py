"""The tables of the fleet's database, as numbered migrations that run on both SQLite and PostgreSQL.

Nodes of different versions share a database during an upgrade, so a migration only adds tables and indexes. It never
adds a column to a table of the first two migrations, because nodes of 0.2.0 insert their values by position. A released
migration never changes.

Times are seconds since the epoch on the database's clock. Each table has a primary key, which logical replication
needs. Tables have no generated columns or sequences, so that ``pico database copy`` can copy them row by row.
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


class OnlyPostgreSQL(str):
    """A statement of a migration that SQLite skips."""

    __slots__ = ()


# The tables may exist already, because loading an earlier version's dump over a database leaves later tables in place.
_RESTORES: Final = (
    OnlyPostgreSQL("ALTER TABLE history ADD PRIMARY KEY (last_event)"),
    # The count of changes with which a restored backup was last accepted, and when. Until that happens, a row whose
    # time is 0 has the count that "pico database copy" has overwritten, and a negative time says when the backup of
    # "pico restore" was made.
    "CREATE TABLE IF NOT EXISTS restores (changes BIGINT PRIMARY KEY, accepted DOUBLE PRECISION NOT NULL)",
    "CREATE INDEX IF NOT EXISTS invitations_by_name ON invitations (tenant, name)",
    # One row for each receiver whose last attempts have all failed in a way that concerns every event.
    """CREATE TABLE IF NOT EXISTS paused_receivers (
        id TEXT PRIMARY KEY, failures BIGINT NOT NULL, resumes DOUBLE PRECISION NOT NULL)""",
)

_CONNECTIONS: Final = (
    # pico.node.fleet.history.connections describes the columns, and bounds the rows.
    """CREATE TABLE IF NOT EXISTS client_connections (
        id TEXT PRIMARY KEY, revision BIGINT NOT NULL, tenant TEXT NOT NULL, protocol TEXT NOT NULL,
        started DOUBLE PRECISION NOT NULL, seen DOUBLE PRECISION NOT NULL, endpoint TEXT NOT NULL,
        agent_id TEXT NOT NULL, agent TEXT NOT NULL, subject TEXT NOT NULL, token_id TEXT NOT NULL,
        client TEXT NOT NULL, reporter TEXT NOT NULL, requests BIGINT NOT NULL, bytes_in BIGINT NOT NULL,
        bytes_out BIGINT NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS connections_by_age ON client_connections (started, id)",
    "CREATE INDEX IF NOT EXISTS connections_of_tenant ON client_connections (tenant, started, id)",
    "CREATE INDEX IF NOT EXISTS connections_of_agent ON client_connections (tenant, agent, started, id)",
    "CREATE INDEX IF NOT EXISTS dropped_connections ON client_connections (tenant) WHERE protocol = 'dropped'",
)

# pico.node.fleet.remote.instructions describes the JSON in "data". Rows stay as long as their agent or invitation.
_REMOTE: Final = (
    # "changed" is the count of changes when the row was written, and "expires" the first expiry among its services.
    """CREATE TABLE IF NOT EXISTS agent_instructions (
        agent TEXT PRIMARY KEY, tenant TEXT NOT NULL, revision BIGINT NOT NULL, changed BIGINT NOT NULL,
        expires DOUBLE PRECISION, data TEXT NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS changed_instructions ON agent_instructions (changed)",
    "CREATE INDEX IF NOT EXISTS expiring_instructions ON agent_instructions (expires) WHERE expires IS NOT NULL",
    """CREATE TABLE IF NOT EXISTS agent_reports (
        agent TEXT PRIMARY KEY, tenant TEXT NOT NULL, url TEXT NOT NULL, data TEXT NOT NULL)""",
    """CREATE TABLE IF NOT EXISTS invitation_services (
        invitation TEXT PRIMARY KEY, tenant TEXT NOT NULL, data TEXT NOT NULL)""",
)

# pico.node.fleet.releases.rollouts describes the columns. An update stays as long as its agent, and a rollout until
# another starts after its last update has gone.
_ROLLOUTS: Final = (
    """CREATE TABLE IF NOT EXISTS rollouts (
        id BIGINT PRIMARY KEY, tenant TEXT NOT NULL, version TEXT NOT NULL, back BIGINT NOT NULL, scope TEXT NOT NULL,
        subject TEXT NOT NULL, created DOUBLE PRECISION NOT NULL, size BIGINT NOT NULL, settle BIGINT NOT NULL,
        state TEXT NOT NULL, reason TEXT NOT NULL, resumed BIGINT NOT NULL, successes BIGINT NOT NULL,
        strikes BIGINT NOT NULL, busy BIGINT NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS busy_rollouts ON rollouts (id) WHERE busy = 1",
    """CREATE TABLE IF NOT EXISTS agent_updates (
        agent TEXT PRIMARY KEY, tenant TEXT NOT NULL, rollout BIGINT NOT NULL, version TEXT NOT NULL,
        state TEXT NOT NULL, problem TEXT NOT NULL, former TEXT NOT NULL, attempt TEXT NOT NULL,
        due DOUBLE PRECISION NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS updates_by_state ON agent_updates (rollout, state, due)",
    "CREATE INDEX IF NOT EXISTS updates_of_rollout ON agent_updates (rollout, agent)",
    "CREATE INDEX IF NOT EXISTS agents_of_invitation ON agents (invitation) WHERE removed IS NULL",
)

# pico.node.fleet.membership.names describes the columns. Rows stay as long as their agent or invitation.
_NAMES: Final = (
    """CREATE TABLE IF NOT EXISTS endpoint_names (
        owner TEXT NOT NULL, source TEXT NOT NULL, tenant TEXT NOT NULL, endpoint TEXT NOT NULL,
        PRIMARY KEY (owner, source, endpoint))""",
    "CREATE INDEX IF NOT EXISTS owners_of_names ON endpoint_names (tenant, endpoint, owner)",
    """CREATE TABLE IF NOT EXISTS replica_marks (
        owner TEXT NOT NULL, tenant TEXT NOT NULL, endpoint TEXT NOT NULL, PRIMARY KEY (owner, endpoint))""",
    "CREATE INDEX IF NOT EXISTS marks_of_names ON replica_marks (tenant, endpoint)",
    "CREATE INDEX IF NOT EXISTS agents_by_folded_tenant ON agents (lower(tenant))",
    "CREATE INDEX IF NOT EXISTS invitations_by_folded_tenant ON invitations (lower(tenant))",
)

_YEARS: Final = (
    # pico.node.fleet.membership.unknown describes the columns, and bounds the rows.
    """CREATE TABLE IF NOT EXISTS unknown_agents (
        id TEXT PRIMARY KEY, tenant TEXT NOT NULL, name TEXT NOT NULL, key TEXT NOT NULL, expires BIGINT NOT NULL,
        claims TEXT NOT NULL, seen DOUBLE PRECISION NOT NULL, adopted BIGINT NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS unknown_by_key ON unknown_agents (key)",
    # "subject" and "subject_tenant" identify whose token has created the invitation. Rows stay as long as it does.
    """CREATE TABLE IF NOT EXISTS invitation_authors (
        invitation TEXT PRIMARY KEY, tenant TEXT NOT NULL, subject TEXT NOT NULL, subject_tenant TEXT NOT NULL)""",
)

_EVIDENCE: Final = (
    # pico.node.fleet.membership.evidence describes the columns. An agent has at most one row.
    """CREATE TABLE IF NOT EXISTS awaited_tokens (
        agent TEXT PRIMARY KEY, tenant TEXT NOT NULL, presented BIGINT NOT NULL, asked DOUBLE PRECISION NOT NULL,
        baseline BIGINT NOT NULL, decided TEXT NOT NULL, revision BIGINT NOT NULL, permissions TEXT NOT NULL)""",
    "CREATE INDEX IF NOT EXISTS unapplied_tokens ON awaited_tokens (revision) WHERE revision > 0",
)

#: The statements of each migration. A database's version is the number of migrations that it has had.
MIGRATIONS: Final[tuple[tuple[str, ...], ...]] = (
    _RECORDS,
    HISTORY,
    _RESTORES,
    _CONNECTIONS,
    _REMOTE,
    _ROLLOUTS,
    _NAMES,
    _YEARS,
    _EVIDENCE,
)


def types_of(version: int) -> dict[str, dict[str, str]]:
    """Return the type of each column of each table that a database of some version has, in the order of creation."""
    statements = [statement for migration in MIGRATIONS[:version] for statement in migration]
    tables = [re.match(r"CREATE TABLE (?:IF NOT EXISTS )?(\w+)(.*)", each, re.DOTALL) for each in statements]
    return {each[1]: dict(re.findall(r"(\w+) (TEXT|BIGINT|DOUBLE)\b", each[2])) for each in tables if each}


def columns_of(version: int) -> dict[str, list[str]]:
    """Return the names of the columns of each table that a database of some version has, in the order of creation."""
    return {table: list(types) for table, types in types_of(version).items()}


TABLES: Final = columns_of(len(MIGRATIONS))

#: The columns that hold JSON, which :meth:`.Transaction.decode` checks.
JSON_COLUMNS: Final = frozenset(
    {
        "agents.endpoints", "agents.labels", "invitations.endpoints", "invitations.labels", "rollouts.scope",
        "presence.serves", "presence.state", "visits.tunnels", "events.data",
        "agent_instructions.data", "agent_reports.data", "invitation_services.data", "unknown_agents.claims",
    }
)  # fmt: skip

#: The tables that grant no access, and so may be written while a restored backup waits to be accepted.
HISTORY_TABLES: Final = frozenset(
    {
        "history", "reporters", "visits", "presence", "events", "daily_usage",
        "receivers", "paused_receivers", "deliveries", "client_connections", "agent_reports", "endpoint_names",
        "unknown_agents", "awaited_tokens",
    }
)  # fmt: skip

#: The condition that selects a tenant's rows, for each table that a tenant's transaction may use. The braces stand for
#: a test such as "= ?".
TENANT_FILTERS: Final = {
    **{table: "tenant {}" for table, columns in TABLES.items() if "tenant" in columns},
    "visits": "EXISTS (SELECT 1 FROM presence WHERE presence.agent = visits.agent AND presence.tenant {})",
    # These have nothing about any tenant.
    "history": "",
    "reporters": "",
    "restores": "",
}

#: The same for a set of tenants. A rollout without a tenant may have agents of any tenant, and an event without a
#: tenant and an agent may be about any tenant.
SET_FILTERS: Final = {
    **TENANT_FILTERS,
    "rollouts": "EXISTS (SELECT 1 FROM agent_updates WHERE rollout = rollouts.id AND agent_updates.tenant {})",
    "events": "tenant {} AND (tenant <> '' OR agent <> '')",
}
