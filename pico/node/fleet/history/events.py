"""The fleet's events: how they are recorded, and how they are read from a cursor.

Events are numbered under the database's lock, so they become visible in the order of their numbers, and a reader that
continues after the last number that it has seen misses none.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec

from pico.node.fleet.database.transaction import DamagedRecord, Transaction
from pico.node.fleet.history.absences import Change
from pico.node.fleet.membership.records import AgentRecord
from pico.node.fleet.model import Event, EventData, time_of

#: Seconds for which events are kept.
RETENTION: Final = 90 * 86_400

#: The maximum number of events that are deleted in one transaction.
_MAX_FORGOTTEN: Final = 20_000


class NewEvent(NamedTuple):
    """An event that has no number yet."""

    id: str
    type: str
    time: float
    data: EventData


def make_id() -> str:
    return f"evt_{secrets.token_hex(12)}"


def agent_event(agent: AgentRecord, change: Change, by: str = "") -> NewEvent:
    """Describe a change of an agent or of one of its services."""
    data = EventData(
        agent.id,
        agent.tenant,
        agent.name,
        agent.labels,
        offline_since=None if change.since is None else time_of(change.since),
        endpoint=change.endpoint or None,
        problem=change.problem or None,
        by=by or None,
    )
    return NewEvent(make_id(), change.type, change.time, data)


def record_events(transaction: Transaction, events: Sequence[NewEvent]) -> None:
    """Number events, and store them."""
    if not events:
        return
    # Numbers follow the clock, so that a restored backup does not use a number again that a reader has as its cursor.
    last = max(last_event(transaction), int(transaction.now * 1000)) + len(events)
    transaction.execute("UPDATE history SET last_event = ?", last)
    transaction.insert(
        "events",
        "number, id, type, tenant, agent, happened, recorded, data",
        [
            (
                number,
                each.id,
                each.type,
                each.data.tenant or "",
                each.data.agent_id or "",
                each.time,
                transaction.now,
                msgspec.json.encode(each.data).decode(),
            )
            for number, each in enumerate(events, last - len(events) + 1)
        ],
    )


def record_membership(transaction: Transaction, agent: AgentRecord) -> None:
    """Record that an agent has joined or was removed; see :data:`pico.node.fleet.membership.records.Trigger`."""
    if not agent.ephemeral:
        change = Change("agent.joined" if agent.removed is None else "agent.removed", transaction.now)
        record_events(transaction, [agent_event(agent, change, transaction.author)])


def record_failed_renewal(transaction: Transaction, name: str, expires: str, problem: str) -> None:
    """Record that a certificate cannot be renewed, unless a node has already done so for this certificate."""
    data = EventData(certificate=name, expires=expires, problem=problem)
    _record_once(transaction, f"{name} {expires}", "certificate.failed", data)


def record_expiring_token(transaction: Transaction, tenant: str, name: str, expires: str) -> None:
    """Record that a token is about to expire, unless a node has already done so for this token."""
    data = EventData(tenant=tenant or None, token=name, expires=expires)
    _record_once(transaction, f"token {name} {expires}", "token.expiring", data)


def record_rebuild(transaction: Transaction) -> None:
    """Record that the events after a backup are lost, so that receivers may get no good news after bad news."""
    _record_once(transaction, f"restore {transaction.now}", "fleet.restored", EventData())


def _record_once(transaction: Transaction, subject: str, kind: str, data: EventData) -> None:
    event_id = "evt_" + sha256(subject.encode()).hexdigest()[:24]
    if not transaction.execute("SELECT 1 FROM events WHERE id = ?", event_id):
        record_events(transaction, [NewEvent(event_id, kind, transaction.now, data)])


def select_events(transaction: Transaction, condition: str, *values: object) -> list[Event]:
    """Return the events that an SQL condition selects."""
    query = f"SELECT id, number, type, happened, data FROM events WHERE {condition}"
    rows = transaction.select_unchecked(query, *values)
    events = []
    for event_id, number, kind, happened, data in rows:
        where = f"the event {event_id}"
        timestamp = time_of(transaction.time(happened, where))
        events.append(Event(event_id, number, kind, timestamp, transaction.decode(data, EventData, where)))
    return events


def last_event(transaction: Transaction) -> int:
    """Return the number of the newest event; 0 if there has been none."""
    return int(read_history(transaction, "last_event"))


def read_history(transaction: Transaction, column: str) -> float:
    """Return a value from the only row of the table ``history``."""
    rows = transaction.execute(f"SELECT {column} FROM history")
    if len(rows) != 1:
        raise DamagedRecord(f"the table history has {len(rows)} rows instead of 1")
    value: float = getattr(rows[0], column)
    return value


def forget_old_events(transaction: Transaction) -> bool:
    """Delete some of the events whose retention has ended, and return whether there may be more."""
    old = f"SELECT number FROM events WHERE recorded < ? LIMIT {_MAX_FORGOTTEN}"
    ((deleted,),) = transaction.execute(f"DELETE FROM events WHERE number IN ({old})", transaction.now - RETENTION)
    return bool(deleted == _MAX_FORGOTTEN)
