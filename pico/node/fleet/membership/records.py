"""The agents in the database: how they are stored, changed, removed and forgotten.

Every function takes a transaction, and runs in the database's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from pico.node.fleet.database.transaction import Row, Transaction
from pico.node.fleet.model import full_name

#: Seconds for which an agent's token is valid. An ephemeral agent is forgotten when its last token has expired.
TOKEN_LIFETIME: Final = 7 * 86_400
EPHEMERAL_LIFETIME: Final = 86_400

#: Seconds for which removed agents, and invitations that have expired, stay in the database.
RETENTION: Final = 90 * 86_400

#: The maximum number of rows that one call of :func:`forget_old` deletes from each table.
_MAX_FORGOTTEN: Final = 5000

#: Precedes the key of a private agent and the hash of a private invitation in the database. Nodes of 0.2.0 would issue
#: an ordinary token for such a record, and this keeps them from finding it.
_PRIVATE: Final = "private:"

#: The columns of agents and invitations that have times, and those that have whole numbers.
_TIMES: Final = frozenset({"joined", "renewed", "restricted", "removed", "created", "expires", "withdrawn"})
_COUNTS: Final = frozenset({"generation", "revision", "uses", "used", "ports", "ephemeral"})

#: Stands in for damaged text. An empty ID or name would stand for all agents in a fact.
_DAMAGED: Final = "\N{REPLACEMENT CHARACTER}"


class AgentRecord(msgspec.Struct, frozen=True):
    """A row of the table ``agents``.

    :ivar id: a random ID, which is the subject of the agent's tokens and is never reused.
    :ivar key: the agent's public key, as :func:`stored_as` returns it;
        ``None`` if the agent was removed and its key has joined again.
    :ivar invitation: the ID of the invitation with which the agent has joined.
    :ivar renewed: when an ephemeral agent last got a token. Other agents cause no write when they renew.
    :ivar generation: tells the agents apart that have had this name; see :mod:`.removals`. For a removed
        agent, this is the generation at which the name is free again.
    :ivar revision: the database's count of changes when the agent was removed, or its permissions last changed.
    :ivar restricted: when that happened; ``None`` if it never has.
    """

    id: str
    tenant: str
    name: str
    key: str | None
    invitation: str
    endpoints: list[str]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    host: str
    system: str
    version: str
    joined: float
    renewed: float
    generation: int = 0
    revision: int = 0
    restricted: float | None = None
    removed: float | None = None

    @property
    def full_name(self) -> str:
        return full_name(self.tenant, self.name)

    @property
    def private(self) -> bool:
        """Whether only clients with a token can reach the agent's endpoints."""
        return is_private(self.key or "")

    @property
    def permissions(self) -> tuple[frozenset[str], bool, bool]:
        """What the agent's token says about its endpoints."""
        return frozenset(self.endpoints), self.ports, self.private

    @property
    def token_lifetime(self) -> int:
        return EPHEMERAL_LIFETIME if self.ephemeral else TOKEN_LIFETIME


def stored_as(text: str, *, private: bool) -> str:
    """Return an agent's key or an invitation's hash as the database has it for a private or a public record."""
    text = text.removeprefix(_PRIVATE)
    return _PRIVATE + text if private else text


def is_private(stored: str) -> bool:
    return stored.startswith(_PRIVATE)


#: Is called within the transaction in which an agent joins or is removed. ``removed`` tells the two apart.
Trigger = Callable[[Transaction, AgentRecord], object]


def to_column(value: object) -> object:
    """Convert a field of a record to the value of its column. Lists and mappings are stored as JSON."""
    if isinstance(value, list | dict):
        return msgspec.json.encode(value, order="sorted").decode()
    return int(value) if isinstance(value, bool) else value


def from_columns(transaction: Transaction, what: str, names: Sequence[str], row: Row) -> dict[str, Any]:
    """Convert some columns of a row to the fields of a record, which have the same names.

    :param what: the kind of record, for the message about a damaged value.
    """
    fields = {name: getattr(row, name) for name in names}
    where = f"of the {what} {full_name(fields['tenant'], fields['name'])} (ID {row.id})"
    for name in fields.keys() & _TIMES:
        fields[name] = None if fields[name] is None else transaction.time(fields[name], f"the column {name} {where}")
    for name, value in fields.items():
        if isinstance(value, bytes) or (name in _COUNTS and not isinstance(value, int)):
            transaction.problems.append(f"the column {name} {where} is damaged")
            fields[name] = 0 if name in _COUNTS else _DAMAGED
    for name, kind in (("endpoints", list[str]), ("labels", dict[str, str])):
        fields[name] = transaction.decode(fields[name], kind, f"the column {name} {where}")
    return fields | {name: bool(fields[name]) for name in ("ports", "ephemeral")}


def insert(transaction: Transaction, table: str, record: msgspec.Struct) -> None:
    """Add a record whose fields are named after the table's columns."""
    transaction.insert(table, ", ".join(record.__struct_fields__), [[*map(to_column, msgspec.structs.astuple(record))]])


def select_agents(transaction: Transaction, condition: str, *values: object) -> list[AgentRecord]:
    """Return the agents that an SQL condition selects, including removed agents."""
    names = AgentRecord.__struct_fields__
    rows = transaction.select_unchecked(f"SELECT {', '.join(names)} FROM agents WHERE {condition}", *values)
    return [AgentRecord(**from_columns(transaction, "agent", names, row)) for row in rows]


def find_by_key(transaction: Transaction, key: str) -> AgentRecord | None:
    """Return the agent with a public key. If a node of 0.2.0 has let the key of a private agent join again, the private
    agent wins unless it was removed.
    """
    found = select_agents(transaction, "key IN (?, ?)", key, stored_as(key, private=True))
    return max(found, key=lambda agent: (agent.removed is None, agent.private), default=None)


def find_agent(transaction: Transaction, tenant: str, name: str) -> AgentRecord | None:
    """Return the agent that has this name now."""
    return next(iter(select_agents(transaction, "tenant = ? AND name = ? AND removed IS NULL", tenant, name)), None)


def update_agent(transaction: Transaction, agent: AgentRecord, **fields: object) -> AgentRecord:
    """Store new values for some of an agent's fields, and return the changed record."""
    assignments = ", ".join(f"{name} = ?" for name in fields)
    transaction.execute(f"UPDATE agents SET {assignments} WHERE id = ?", *map(to_column, fields.values()), agent.id)
    return msgspec.structs.replace(agent, **fields)


def remove_agent(transaction: Transaction, agent: AgentRecord, generation: int, trigger: Trigger) -> AgentRecord:
    """Mark an agent as removed.

    :param generation: the lowest generation that a later agent with this name may have.
    """
    now = transaction.now
    revision = transaction.count_change()
    generation = max(generation, agent.generation + 1)
    removed = update_agent(transaction, agent, removed=now, restricted=now, revision=revision, generation=generation)
    trigger(transaction, removed)
    return removed


def forget_old(transaction: Transaction) -> None:
    """Delete the records whose retention has ended, and the ephemeral agents whose tokens have expired."""
    for table, condition, seconds in (
        ("invitations", "expires < ?", RETENTION),
        ("agents", "removed < ?", RETENTION),
        ("unknown_agents", "seen < ?", RETENTION),
        ("agents", "ephemeral = 1 AND removed IS NULL AND renewed < ?", EPHEMERAL_LIFETIME),
    ):
        old = f"SELECT id FROM {table} WHERE {condition} LIMIT {_MAX_FORGOTTEN}"
        with transaction.uncounted():
            transaction.execute(f"DELETE FROM {table} WHERE id IN ({old})", transaction.now - seconds)
    for table, key, owners in (
        ("agent_instructions", "agent", "agents"),
        ("agent_reports", "agent", "agents"),
        ("awaited_tokens", "agent", "agents"),
        ("agent_updates", "agent", "agents"),
        ("invitation_services", "invitation", "invitations"),
        ("invitation_authors", "invitation", "invitations"),
    ):
        has_owner = f"SELECT 1 FROM {owners} WHERE {owners}.id = {table}.{key}"
        with transaction.uncounted():
            transaction.execute(f"DELETE FROM {table} WHERE NOT EXISTS ({has_owner})")
    for table in ("endpoint_names", "replica_marks"):
        has_no_agent = f"NOT EXISTS (SELECT 1 FROM agents WHERE agents.id = {table}.owner)"
        has_no_invitation = f"NOT EXISTS (SELECT 1 FROM invitations WHERE invitations.id = {table}.owner)"
        with transaction.uncounted():
            transaction.execute(f"DELETE FROM {table} WHERE {has_no_agent} AND {has_no_invitation}")
    current = "SELECT 1 FROM agents WHERE agents.id = presence.agent AND removed IS NULL"
    settled = "joined = 1 AND due IS NULL AND online = 0"
    transaction.execute(f"DELETE FROM presence WHERE {settled} AND NOT EXISTS ({current})")
