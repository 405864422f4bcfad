"""Finds the names that could lead to two places: endpoints that several agents have, and tenants that differ in case.

Nodes spread an endpoint's requests over all agents that serve it. That is right for *replicas* of one service, and
wrong for the routers of two sites. Equal addresses prove nothing, so an operator has to mark each replica. The marks
change no routing, and agents never get them. An endpoint is *shared* if it has several agents, and not all of them are
marked.

The table ``endpoint_names`` is an index of the endpoints that are stored as JSON elsewhere. The *owner* of a row there,
or of a mark, is the ID of an agent or of an invitation.

Every function takes a transaction, and runs in the database's thread.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.membership.records import AgentRecord

#: The maximum number of values in one statement.
_MAX_VALUES: Final = 1000

#: Selects the endpoints that have several owners, and so may be shared.
REPEATED_NAMES: Final = """SELECT tenant, endpoint FROM endpoint_names
    GROUP BY tenant, endpoint HAVING min(owner) <> max(owner)"""

#: Joins the rows of ``endpoint_names`` with their marks.
_MARKS: Final = """LEFT JOIN replica_marks
    ON replica_marks.owner = endpoint_names.owner AND replica_marks.endpoint = endpoint_names.endpoint"""

#: Selects the agents that have an endpoint. An ephemeral agent that is offline is not expected back.
_AGENTS: Final = f"""SELECT DISTINCT agents.id, agents.tenant, agents.name, endpoint_names.endpoint,
        replica_marks.owner AS marked
    FROM endpoint_names JOIN agents ON agents.id = endpoint_names.owner
    JOIN presence ON presence.agent = endpoint_names.owner {_MARKS}
    WHERE removed IS NULL AND (ephemeral = 0 OR online = 1)"""


class Source(enum.Enum):
    """How an owner has come to an endpoint."""

    #: The agent serves the endpoint, or did so when it was last online.
    SERVED = "served"
    #: An operator has requested it, from an agent or in an invitation.
    REQUESTED = "requested"


class Holder(NamedTuple):
    """An agent that has an endpoint, or an open invitation whose agents will have it.

    :ivar name: the agent's name; empty for an invitation that generates names.
    """

    id: str
    name: str
    is_marked: bool
    is_invitation: bool = False


def record_names(transaction: Transaction, source: Source, owners: Mapping[tuple[str, str], Collection[str]]) -> bool:
    """Replace the endpoints that some owners have from one source, and return whether that has changed anything.

    :param owners: the endpoints by each owner's ID and tenant.
    """
    wanted = {(owner, tenant, endpoint) for (owner, tenant), endpoints in owners.items() for endpoint in endpoints}
    stored: set[tuple[str, str, str]] = set()
    for ids in _batches([owner for owner, _ in owners]):
        query = (
            f"SELECT owner, tenant, endpoint FROM endpoint_names WHERE owner IN ({_placeholders(ids)}) AND source = ?"
        )
        stored |= {(row.owner, row.tenant, row.endpoint) for row in transaction.execute(query, *ids, source.value)}
    transaction.execute_many(
        "DELETE FROM endpoint_names WHERE owner = ? AND source = ? AND endpoint = ?",
        [(owner, source.value, endpoint) for owner, _, endpoint in stored - wanted],
    )
    added = [(*each, source.value) for each in wanted - stored]
    transaction.insert("endpoint_names", "owner, tenant, endpoint, source", added)
    return wanted != stored


def forget_names(transaction: Transaction, agent: str, endpoints: Iterable[str]) -> None:
    """Forget an agent's services that were closed, and their marks. The agent may be offline."""
    rows = [(agent, endpoint) for endpoint in endpoints]
    transaction.execute_many("DELETE FROM endpoint_names WHERE owner = ? AND endpoint = ?", rows)
    transaction.execute_many("DELETE FROM replica_marks WHERE owner = ? AND endpoint = ?", rows)


def holders_of(transaction: Transaction, tenant: str, endpoint: str) -> list[Holder]:
    """Return the agents that have an endpoint, and then the open invitations."""
    has_name = "endpoint_names.tenant = ? AND endpoint_names.endpoint = ?"
    agents = transaction.execute(f"{_AGENTS} AND {has_name} ORDER BY agents.name", tenant, endpoint)
    invitations = transaction.execute(
        f"""SELECT invitations.id, invitations.name, uses, replica_marks.owner AS marked
        FROM endpoint_names JOIN invitations ON invitations.id = endpoint_names.owner {_MARKS}
        WHERE {has_name} AND used < uses AND withdrawn IS NULL AND expires > ? ORDER BY invitations.name""",
        tenant,
        endpoint,
        transaction.now,
    )
    return [
        *(Holder(row.id, row.name, row.marked is not None) for row in agents),
        *(Holder(row.id, row.name if row.uses == 1 else "", row.marked is not None, True) for row in invitations),
    ]


def find_shared(transaction: Transaction, agents: Sequence[str] | None = None) -> dict[str, list[tuple[str, str]]]:
    """Return the tenants and names of the shared endpoints, by the IDs of the agents that have them.

    :param agents: the IDs of up to 1,001 agents, if only their endpoints matter.
    """
    if agents is None:
        names = REPEATED_NAMES
    elif agents:
        names = f"SELECT tenant, endpoint FROM endpoint_names WHERE owner IN ({_placeholders(agents)})"
    else:
        return {}
    query = f"{_AGENTS} AND (endpoint_names.tenant, endpoint_names.endpoint) IN ({names})"
    holders: dict[tuple[str, str], list[Holder]] = defaultdict(list)
    for row in transaction.execute(query, *agents or ()):
        holders[row.tenant, row.endpoint].append(Holder(row.id, row.name, row.marked is not None))
    shared: dict[str, list[tuple[str, str]]] = defaultdict(list)
    for name, found in sorted(holders.items()):
        if len(found) > 1 and not all(each.is_marked for each in found):
            for holder in found:
                shared[holder.id].append(name)
    return dict(shared)


def mark_replicas(transaction: Transaction, tenant: str, endpoint: str, owners: Iterable[str]) -> None:
    rows = [(owner, tenant, endpoint) for owner in owners]
    with transaction.uncounted():
        transaction.insert("replica_marks", "owner, tenant, endpoint", rows, "(owner, endpoint) DO NOTHING")


def unmark_replicas(transaction: Transaction, tenant: str, endpoint: str) -> None:
    with transaction.uncounted():
        transaction.execute("DELETE FROM replica_marks WHERE tenant = ? AND endpoint = ?", tenant, endpoint)


def marks_of(transaction: Transaction, owner: str) -> list[str]:
    """Return the endpoints for which an agent or an invitation is marked as a replica."""
    rows = transaction.execute("SELECT endpoint FROM replica_marks WHERE owner = ? ORDER BY endpoint", owner)
    return [row.endpoint for row in rows]


def inherit_marks(transaction: Transaction, agent: AgentRecord) -> None:
    """Give a new agent the marks of its invitation, and of the agent whose machine it replaces. This is a
    :data:`.records.Trigger`.
    """
    if agent.removed is not None:
        return
    replaced = transaction.execute("SELECT replaces FROM invitations WHERE id = ? AND replaces <> ''", agent.invitation)
    for owner in (agent.invitation, *(row.replaces for row in replaced)):
        for endpoint in marks_of(transaction, owner):
            mark_replicas(transaction, agent.tenant, endpoint, [agent.id])


def similar_tenants(transaction: Transaction, tenant: str) -> list[str]:
    """Return the tenants whose names differ only in case from that of a tenant which has no agent or invitation yet."""
    # SQLite folds only ASCII.
    spellings = [tenant, tenant.lower(), tenant.upper(), tenant.title()]
    is_similar = f"lower(tenant) IN ({', '.join(['lower(?)'] * len(spellings))})"
    is_open = "used < uses AND withdrawn IS NULL AND expires > ?"
    with transaction.of_tenant(ALL_TENANTS):
        rows = transaction.execute(
            f"""SELECT tenant FROM agents WHERE {is_similar} AND removed IS NULL
            UNION SELECT tenant FROM invitations WHERE {is_similar} AND {is_open}""",
            *spellings,
            *spellings,
            transaction.now,
        )
    found = sorted(row.tenant for row in rows)
    return [] if tenant in found else found


class CapitalizedTenants:
    """Keeps the names of the tenants that have capital letters in memory, so that clients never wait for the database.

    :ivar names: as of the last periodic check.
    """

    def __init__(self) -> None:
        self.names: Collection[str] = ()
        self._read = ("", -1)

    def refresh(self, transaction: Transaction) -> None:
        if self._read != (transaction.id, transaction.changes):
            query = "SELECT DISTINCT tenant FROM agents WHERE removed IS NULL AND tenant <> lower(tenant)"
            self.names = [row.tenant for row in transaction.execute(query)]
            self._read = (transaction.id, transaction.changes)


def _placeholders(values: Sequence[object]) -> str:
    return ", ".join("?" * len(values))


def _batches(values: Sequence[str]) -> list[Sequence[str]]:
    return [values[start : start + _MAX_VALUES] for start in range(0, len(values), _MAX_VALUES)]
