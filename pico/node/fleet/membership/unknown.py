"""The agents that have a genuine token but no record, because they joined after the backup that was restored.

Nodes list them from their tokens, in a table that grants no access. Only an operator can adopt one, because the agent
may have been removed after the backup. Adoption writes a record with exactly the key and the permissions of the token.

A row of ``unknown_agents`` has the ``claims`` of the agent's latest token, which ``expires`` then, when a node has last
``seen`` it, and whether it is ``adopted`` as soon as the database may be changed. A row stays until the agent is
adopted, or has not been seen for :data:`.records.RETENTION`. A removal is a fact, which hides the row. In a row
from a restored backup, ``expires`` is 0, because the agent may have a later token.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.evidence import MAX_REVISION, await_token
from pico.node.fleet.membership.records import (
    TOKEN_LIFETIME,
    AgentRecord,
    Trigger,
    find_agent,
    find_by_key,
    insert,
    remove_agent,
    stored_as,
    update_agent,
)
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.membership.tokens import AgentClaims

#: Seconds for which an expired token still lists its agent. The record of a removed agent lasts longer than that.
_MAX_AGE: Final = 60 * 86_400

#: The maximum number of rows.
_MAX_ROWS: Final = 100_000

_UPDATE: Final = """(id) DO UPDATE SET key = excluded.key, expires = excluded.expires, claims = excluded.claims,
    seen = excluded.seen WHERE excluded.expires >= unknown_agents.expires AND unknown_agents.adopted = 0"""


class Sighting(NamedTuple):
    """A row of the table."""

    claims: AgentClaims
    seen: float
    adopted: bool

    def as_record(self, now: float) -> AgentRecord:
        """Return the record that the token stands for. The agent reports the rest when it next renews its token."""
        claims = self.claims
        return AgentRecord(
            id=claims.sub,
            tenant=claims.tenant,
            name=claims.name,
            key=stored_as(claims.key, private=claims.private),
            invitation="",
            endpoints=claims.endpoints,
            labels={},
            ports=claims.ports,
            ephemeral=False,
            host="",
            system="",
            version="",
            joined=now,
            renewed=now,
            generation=claims.generation,
            revision=min(claims.revision, MAX_REVISION),
        )


def select_unknown(transaction: Transaction, removals: Removals, condition: str, *values: object) -> list[Sighting]:
    """Return the unknown agents that an SQL condition selects, unless they are removed. Of several machines that have
    had one name, only the last one counts.
    """
    query = f"SELECT id, claims, seen, adopted FROM unknown_agents WHERE {condition} ORDER BY tenant, name"
    found: dict[tuple[str, str], Sighting] = {}
    for row in transaction.execute(query, *values):
        try:
            claims = msgspec.json.decode(row.claims, type=AgentClaims)
        except msgspec.MsgspecError:
            continue  # The agent's next token repairs the row.
        if claims.generation < removals.generation_of(claims.tenant, claims.name):
            continue
        other = found.get((claims.tenant, claims.name))
        if other is None or (other.claims.generation, other.claims.exp) < (claims.generation, claims.exp):
            found[claims.tenant, claims.name] = Sighting(claims, row.seen, bool(row.adopted))
    return list(found.values())


def adopt(transaction: Transaction, sighting: Sighting, trigger: Trigger) -> AgentRecord:
    """Give an unknown agent a record, and remove the records that it has replaced after the backup."""
    agent = sighting.as_record(transaction.now)
    namesake = find_agent(transaction, agent.tenant, agent.name)
    if namesake is not None:
        removed = remove_agent(transaction, namesake, agent.generation, trigger)
        agent = msgspec.structs.replace(agent, generation=removed.generation)
    same_key = find_by_key(transaction, sighting.claims.key)
    if same_key is not None and same_key.removed is None:
        remove_agent(transaction, same_key, 0, trigger)
    transaction.count_change(at_least=agent.revision)
    if same_key is not None:
        update_agent(transaction, same_key, key=None)
    insert(transaction, "agents", agent)
    if transaction.execute("SELECT 1 FROM unknown_agents WHERE id = ? AND expires = 0", agent.id):
        await_token(transaction, agent)
    transaction.execute("DELETE FROM unknown_agents WHERE id = ?", agent.id)
    trigger(transaction, agent)
    return agent


def note_unknown(transaction: Transaction, removals: Removals, tokens: Sequence[AgentClaims]) -> list[AgentRecord]:
    """Add or renew the rows for some tokens whose agents have no record.

    :return: the agents whose tokens prove that they have replaced earlier machines with their name.
    """
    # An agent may have been removed while its token has waited, and its whole tenant may have been erased. An ephemeral
    # agent is forgotten on purpose, and joins again by itself.
    listed = [
        each
        for each in tokens
        if each.generation >= removals.generation_of(each.tenant, each.name)
        and each.revision >= removals.last_restriction_of(each.tenant, each.sub)
        and each.exp > transaction.now - _MAX_AGE
        and not each.ephemeral
    ]
    if not listed or transaction.execute("SELECT count(*) AS total FROM unknown_agents")[0].total >= _MAX_ROWS:
        return []
    rows = [
        (each.sub, each.tenant, each.name, each.key, each.exp, msgspec.json.encode(each).decode(), transaction.now, 0)
        for each in listed
    ]
    transaction.insert("unknown_agents", "id, tenant, name, key, expires, claims, seen, adopted", rows, _UPDATE)
    successors = [each for each in listed if each.generation and _is_latest(transaction, each)]
    return [Sighting(each, transaction.now, adopted=False).as_record(transaction.now) for each in successors]


def _is_latest(transaction: Transaction, claims: AgentClaims) -> bool:
    """Return whether no machine has joined with a token's name after the token was issued. After a restore, such a
    machine may have a lower generation. An adopted agent has no invitation, and is older than its record.
    """
    namesake = find_agent(transaction, claims.tenant, claims.name)
    return namesake is None or not namesake.invitation or int(namesake.joined) <= claims.exp - TOKEN_LIFETIME
