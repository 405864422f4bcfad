"""Each agent's instructions and latest report in the database.

Every function takes a transaction, and runs in the database's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from pico.config.text import format_time
from pico.errors import RemoteProtocolError
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.events import NewEvent, make_id, record_events
from pico.node.fleet.membership.names import Source, forget_names, record_names
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.model import EventData
from pico.wire.check_in import (
    CHECK_LIFETIME,
    MAX_REVISION,
    MAX_SERVICES,
    MAX_SERVICES_BYTES,
    CheckRequest,
    Instructions,
    ManagedService,
    Report,
)

#: Bytes that are left for the field ``since`` of new services.
_LATER: Final = 25 * MAX_SERVICES

#: The maximum number of agents whose expired services one transaction closes.
_MAX_EXPIRED: Final = 200

#: The maximum number of agents whose services one transaction compares with the index of names.
_MAX_INDEXED: Final = 1000


class Stored(msgspec.Struct, frozen=True, omit_defaults=True):
    """An agent's instructions, and what is needed to tell which of them a restored backup has brought back.

    :ivar instructions: their field ``now`` is the time of the last change.
    :ivar trusted: the count of changes up to which restores have been dealt with.
    :ivar worked: the endpoints whose services were seen to work before the agent's latest update.
    """

    instructions: Instructions = Instructions(revision=0)
    trusted: int = 0
    worked: tuple[str, ...] = ()


def read_stored(transaction: Transaction, agent: str) -> Stored | None:
    """Return what is stored for an agent's ID; ``None`` if it has never had instructions."""
    rows = transaction.execute("SELECT data FROM agent_instructions WHERE agent = ?", agent)
    if not rows:
        return None
    return transaction.decode(rows[0].data, Stored, f"the row of {agent} in agent_instructions")


def read_instructions(transaction: Transaction, agent: str) -> Instructions:
    """Return the instructions for an agent's ID, without the services that have expired."""
    instructions = (read_stored(transaction, agent) or Stored()).instructions
    return replace(instructions, services=unexpired(instructions.services, transaction.now))


def read_report(transaction: Transaction, agent: str) -> Report:
    """Return the latest report for an agent's ID; an empty report if it has sent none."""
    rows = transaction.execute("SELECT data FROM agent_reports WHERE agent = ?", agent)
    if rows:
        return transaction.decode(rows[0].data, Report, f"the row of {agent} in agent_reports")
    return Report()


def write_report(transaction: Transaction, agent: AgentRecord, report: Report) -> None:
    row = (agent.id, agent.tenant, report.url, msgspec.json.encode(report).decode())
    update = "(agent) DO UPDATE SET url = excluded.url, data = excluded.data"
    transaction.insert("agent_reports", "agent, tenant, url, data", [row], update)


def check_before(attempt: str) -> CheckRequest:
    """Return the check that shows which services work before an attempt to update."""
    return CheckRequest(id=f"before-{attempt}", connect_only=True)


def has_check_before_update(instructions: Instructions) -> bool:
    return instructions.update is not None and instructions.check == check_before(instructions.update.attempt)


def last_restore(transaction: Transaction) -> int:
    """Return the count of changes with which a restored backup was last accepted; 0 if none ever was."""
    ((changes,),) = transaction.execute("SELECT coalesce(max(changes), 0) FROM restores WHERE accepted > 0")
    return int(changes)


def unexpired(services: Sequence[ManagedService], now: float) -> tuple[ManagedService, ...]:
    return tuple(each for each in services if not each.expires or each.expires > now)


def check_size(services: Sequence[ManagedService]) -> None:
    """Refuse a list of services that would not fit into the agent's report."""
    if len(services) > MAX_SERVICES or len(msgspec.json.encode(services)) > MAX_SERVICES_BYTES - _LATER:
        detail = f"an agent can have {MAX_SERVICES} managed services, or fewer with long names or CAs; close one first"
        raise RemoteProtocolError(409, "too many services", detail)


def instruct(transaction: Transaction, agent: AgentRecord, **changes: Any) -> Instructions:
    """Give an agent a new revision of its instructions. After the commit, :class:`.announcer.Announcer` on the node
    that holds its tunnel tells it to check in; :mod:`pico.node.fleet.remote` lists all steps.

    :param changes: new values for fields of :class:`Instructions`. Each change of ``services`` is recorded as an event,
        in the name of ``by``. The new revision is above ``revision``.
    """
    stored = read_stored(transaction, agent.id) or Stored(trusted=transaction.changes)
    former = stored.instructions
    count = transaction.count_change()
    revision = min(max(count, former.revision + 1, changes.pop("revision", 0) + 1), MAX_REVISION)
    # A check does not outlive the next change, unless an update is waiting for it.
    if not (has_check_before_update(former) and transaction.now < former.now + CHECK_LIFETIME):
        changes.setdefault("check", None)
    new = replace(former, **changes, revision=revision, now=transaction.now)
    new = replace(new, services=tuple(each if each.since else replace(each, since=count) for each in new.services))
    added = [each for each in new.services if each not in former.services]
    closed = [each for each in former.services if each.endpoint not in {each.endpoint for each in new.services}]
    write_stored(transaction, agent, replace(stored, instructions=new))
    if added or closed:
        forget_names(transaction, agent.id, [each.endpoint for each in closed])
        requested = [each.endpoint for each in new.services]
        record_names(transaction, Source.REQUESTED, {(agent.id, agent.tenant): requested})
    current = unexpired(closed, transaction.now)
    events = []
    for each in closed:
        by = new.by if each in current else ""  # A service that has expired was not closed by anyone.
        events.append(service_event("service.unexposed", agent, each, by, new.now))
    events += [service_event("service.exposed", agent, each, each.by, new.now) for each in added]
    record_events(transaction, events)
    return new


def write_stored(transaction: Transaction, agent: AgentRecord, stored: Stored) -> None:
    instructions = stored.instructions
    expires = min((each.expires for each in instructions.services if each.expires), default=None)
    transaction.insert(
        "agent_instructions",
        "agent, tenant, revision, changed, expires, data",
        [(agent.id, agent.tenant, instructions.revision, transaction.changes, expires, _encode(stored))],
        """(agent) DO UPDATE SET
        revision = excluded.revision, changed = excluded.changed, expires = excluded.expires, data = excluded.data""",
    )


def service_event(
    kind: str, agent: AgentRecord, service: ManagedService, by: str, now: float, problem: str = ""
) -> NewEvent:
    data = EventData(
        agent.id,
        agent.tenant,
        agent.name,
        agent.labels,
        endpoint=service.endpoint,
        address=service.address,
        public=service.public,
        expires=format_time(service.expires) if service.expires else None,
        by=by or None,
        problem=problem or None,
    )
    return NewEvent(make_id(), kind, now, data)


def close_expired(transaction: Transaction) -> None:
    """Record the end of services that have expired. Agents and nodes close them on time without this."""
    due = f"SELECT agent FROM agent_instructions WHERE expires <= ? ORDER BY expires LIMIT {_MAX_EXPIRED}"
    for (agent_id,) in transaction.execute(due, transaction.now):
        if found := select_agents(transaction, "id = ? AND removed IS NULL", agent_id):
            instruct(transaction, found[0], services=read_instructions(transaction, agent_id).services)
        else:
            with transaction.uncounted():
                transaction.execute("UPDATE agent_instructions SET expires = NULL WHERE agent = ?", agent_id)


class NameIndexRepair:
    """Corrects the index of names once after the node's start, because nodes of 0.4.0 open and close services without
    updating the index. Each periodic check takes a batch of agents.
    """

    def __init__(self) -> None:
        #: The ID of the last agent that is known to be indexed; ``None`` when all agents are.
        self._after: str | None = ""

    def advance(self, transaction: Transaction) -> None:
        if self._after is None:
            return
        query = "SELECT agent, tenant, data FROM agent_instructions WHERE agent > ? ORDER BY agent LIMIT ?"
        rows = transaction.select_unchecked(query, self._after, _MAX_INDEXED)
        requested = {}
        for row in rows:
            with suppress(msgspec.DecodeError, TypeError, UnicodeError, RecursionError):  # Other readers report damage.
                services = msgspec.json.decode(row.data, type=Stored).instructions.services
                requested[row.agent, row.tenant] = [each.endpoint for each in services]
        if record_names(transaction, Source.REQUESTED, requested):
            return  # The transaction may still fail, so the next check takes this batch again.
        if len(rows) < _MAX_INDEXED:
            self._after = None
        else:
            self._after = rows[-1].agent


def add_invitation_services(transaction: Transaction, invitation: str, services: Sequence[ManagedService]) -> None:
    """Store the services with which the agents of an invitation start. Their ``expires`` counts from the join."""
    with transaction.uncounted():
        row = (invitation, transaction.tenant, _encode(services))
        transaction.insert("invitation_services", "invitation, tenant, data", [row])


def read_invitation_services(transaction: Transaction, invitation: str) -> list[ManagedService]:
    rows = transaction.execute("SELECT data FROM invitation_services WHERE invitation = ?", invitation)
    where = f"the row of {invitation} in invitation_services"
    return transaction.decode(rows[0].data, list[ManagedService], where) if rows else []


def _encode(value: object) -> str:
    return msgspec.json.encode(value).decode()
