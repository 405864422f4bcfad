"""Takes the restrictions that a restored backup lacks from the tokens that agents present.

A rebuilt node remembers nothing after its backup, but each agent has a signed token with its later permissions.

- A token with a newer revision than its agent's record narrows that record, even if the token has expired. It never
  widens the record, because a still later restriction may have been lost too.
- A renewal replaces the token without showing it. So an agent's first renewal after ``pico restore`` waits until the
  agent has presented its token, but for a limited time, because the token may be gone.

A row of ``awaited_tokens`` says whether an agent has ``presented`` a token, when it first ``asked`` for a new one, and
the ``revision`` and the ``permissions`` of its newest token. The table grants no access, so it can be written before a
restore is accepted. A row is deleted when it is applied. Every function runs in the database's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pico.node.facts import NEVER
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.membership.removals import describe_rights, narrowed, restrict
from pico.node.fleet.membership.tokens import AgentClaims
from pico.node.fleet.model import full_name

#: Seconds in which an agent can present its token after a restore, from its first request for a new one.
TOKEN_GRACE: Final = 120.0

#: Seconds after which that time begins anew. A running agent asks far more often, so it was switched off meanwhile.
_INTERRUPTED: Final = 3600.0

#: The highest revision that is believed. The database continues its count from there, and gossip has to carry that.
MAX_REVISION: Final = NEVER // 2

_COLUMNS: Final = "agent, tenant, presented, asked, revision, permissions"

_KEEP_NEWEST: Final = """(agent) DO UPDATE SET revision = excluded.revision, permissions = excluded.permissions
    WHERE excluded.revision > awaited_tokens.revision"""


def await_tokens(transaction: Transaction) -> None:
    """Begin to wait for the tokens of all agents."""
    transaction.execute(
        f"""INSERT INTO awaited_tokens ({_COLUMNS}) SELECT id, tenant, 0, 0, 0, '' FROM agents WHERE removed IS NULL
        ON CONFLICT (agent) DO UPDATE SET presented = 0, asked = 0"""
    )


def awaited_agents(transaction: Transaction) -> list[str]:
    """Name the agents that have not presented a token since the restore."""
    awaited = "SELECT agent FROM awaited_tokens WHERE presented = 0"
    query = f"SELECT tenant, name FROM agents WHERE removed IS NULL AND id IN ({awaited}) ORDER BY tenant, name"
    return [full_name(row.tenant, row.name) for row in transaction.execute(query)]


def note_tokens(transaction: Transaction, presented: Sequence[tuple[AgentRecord, AgentClaims]]) -> None:
    """Record that some agents have presented their tokens, and what these tokens add to the records."""
    if not presented:
        return
    rows = []
    for agent, claims in presented:
        if agent.revision < claims.revision <= MAX_REVISION and claims.permissions != agent.permissions:
            words = [*describe_rights(ports=claims.ports, private=claims.private), *claims.endpoints]
            rows.append((agent.id, agent.tenant, 1, 0, claims.revision, " ".join(words)))
    transaction.insert("awaited_tokens", _COLUMNS, rows, _KEEP_NEWEST)
    ids = [agent.id for agent, _ in presented]
    condition = f"presented = 0 AND agent IN ({', '.join('?' * len(ids))})"
    transaction.execute(f"UPDATE awaited_tokens SET presented = 1 WHERE {condition}", *ids)


def apply_tokens(transaction: Transaction) -> list[str]:
    """Narrow the records by the presented tokens, and name the agents whose token and record have differed."""
    if not transaction.execute("SELECT 1 FROM awaited_tokens WHERE presented = 1 LIMIT 1"):
        return []
    names = []
    query = "SELECT agent, revision, permissions FROM awaited_tokens WHERE presented = 1 AND revision > 0"
    for row in transaction.execute(query):
        for agent in select_agents(transaction, "id = ? AND revision < ? AND removed IS NULL", row.agent, row.revision):
            names.append(_apply(transaction, agent, row.revision, row.permissions).full_name)
    transaction.execute("DELETE FROM awaited_tokens WHERE presented = 1")
    return names


def before_renewal(transaction: Transaction, agent: AgentRecord, claims: AgentClaims | None) -> AgentRecord | None:
    """Return the record from which an agent gets its next token, or ``None`` if the agent has to wait.

    :param claims: a token that the agent has presented to this node, and that may not have been noted yet.
    """
    if claims is not None:
        note_tokens(transaction, [(agent, claims)])
    query = "SELECT presented, asked, revision, permissions FROM awaited_tokens WHERE agent = ?"
    for row in transaction.execute(query, agent.id):
        waited = transaction.now - row.asked
        if not row.presented and not 0 <= waited < _INTERRUPTED:
            transaction.execute("UPDATE awaited_tokens SET asked = ? WHERE agent = ?", transaction.now, agent.id)
            return None
        if not row.presented and waited < TOKEN_GRACE:
            return None
        transaction.execute("DELETE FROM awaited_tokens WHERE agent = ?", agent.id)
        if agent.revision < row.revision:
            return _apply(transaction, agent, row.revision, row.permissions)
    return agent


def _apply(transaction: Transaction, agent: AgentRecord, revision: int, permissions: str) -> AgentRecord:
    words = permissions.split(" ")
    if narrowed(agent, words).permissions == agent.permissions:
        return agent
    return restrict(transaction, agent, revision, words)
