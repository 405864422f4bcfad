"""The second migration: the tables for presence, events and usage. :mod:`.schema` has the rules."""

from __future__ import annotations

from typing import Final

HISTORY: Final = (
    # The only row has the number of the last event, and the last time at which agents may have had no node to report
    # them.
    "CREATE TABLE history (last_event BIGINT NOT NULL, resumed DOUBLE PRECISION NOT NULL)",
    "INSERT INTO history VALUES (0, 0)",
    # One row for each running process of a node.
    """CREATE TABLE reporters (
        id TEXT PRIMARY KEY, node TEXT NOT NULL, heartbeat DOUBLE PRECISION NOT NULL, reports BIGINT NOT NULL)""",
    # One row for each period in which a process has had tunnels of an agent, until the closed period has been judged.
    """CREATE TABLE visits (
        reporter TEXT NOT NULL, number BIGINT NOT NULL, agent TEXT NOT NULL, opened DOUBLE PRECISION NOT NULL,
        closed DOUBLE PRECISION, tunnels TEXT NOT NULL, PRIMARY KEY (reporter, number))""",
    "CREATE INDEX visits_of_agent ON visits (agent)",
    # One row for each joined agent, and for each other agent while it is connected. "due" is the time at which the
    # agent has to be judged again.
    """CREATE TABLE presence (
        agent TEXT PRIMARY KEY, joined BIGINT NOT NULL, tenant TEXT NOT NULL, name TEXT NOT NULL,
        online BIGINT NOT NULL DEFAULT 0, since DOUBLE PRECISION, address TEXT NOT NULL DEFAULT '',
        host TEXT NOT NULL DEFAULT '', system TEXT NOT NULL DEFAULT '', version TEXT NOT NULL DEFAULT '',
        serves TEXT NOT NULL DEFAULT '[]', machines BIGINT NOT NULL DEFAULT 0, state TEXT NOT NULL DEFAULT '{}',
        due DOUBLE PRECISION)""",
    "CREATE INDEX presence_due ON presence (due) WHERE due IS NOT NULL",
    "CREATE INDEX presence_in_order ON presence (online, tenant, name, agent)",
    "CREATE INDEX presence_of_tenant ON presence (tenant, online, name, agent)",
    "CREATE INDEX presence_of_copies ON presence (tenant, name) WHERE machines > 1",
    # Rows stay for pico.node.fleet.history.events.RETENTION.
    """CREATE TABLE events (
        number BIGINT PRIMARY KEY, id TEXT NOT NULL UNIQUE, type TEXT NOT NULL, tenant TEXT NOT NULL,
        agent TEXT NOT NULL, happened DOUBLE PRECISION NOT NULL, recorded DOUBLE PRECISION NOT NULL,
        data TEXT NOT NULL)""",
    "CREATE INDEX events_of_agent ON events (agent, number)",
    "CREATE INDEX events_of_tenant ON events (tenant, number)",
    "CREATE INDEX events_by_age ON events (recorded)",
    # "id" is a hash of the receiver's URL, and "last_event" the last event that was considered for the receiver. Rows
    # stay until no node has used them for pico.node.fleet.history.delivery.RETRY_PERIOD.
    "CREATE TABLE receivers (id TEXT PRIMARY KEY, last_event BIGINT NOT NULL, used DOUBLE PRECISION NOT NULL)",
    # Rows stay until they are delivered, and at most for that period.
    """CREATE TABLE deliveries (
        receiver TEXT NOT NULL, event BIGINT NOT NULL, agent TEXT NOT NULL, queued DOUBLE PRECISION NOT NULL,
        attempts BIGINT NOT NULL, due DOUBLE PRECISION NOT NULL, PRIMARY KEY (receiver, event))""",
    "CREATE INDEX deliveries_of_agent ON deliveries (receiver, agent, event)",
    "CREATE INDEX deliveries_due ON deliveries (receiver, due, event)",
    # Rows stay for pico.node.fleet.history.usage.RETENTION_DAYS.
    """CREATE TABLE daily_usage (
        day TEXT NOT NULL, tenant TEXT NOT NULL, endpoint TEXT NOT NULL, writer TEXT NOT NULL,
        revision BIGINT NOT NULL, requests BIGINT NOT NULL, connections BIGINT NOT NULL, bytes_in BIGINT NOT NULL,
        bytes_out BIGINT NOT NULL, PRIMARY KEY (day, tenant, endpoint, writer))""",
    "CREATE INDEX usage_of_tenant ON daily_usage (tenant, endpoint, day)",
)
