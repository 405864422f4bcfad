"""Takes the restrictions that a restored backup lacks from the tokens that agents present.

A rebuilt node remembers nothing after its backup, but each agent has a signed token with its later permissions.

- A token with a newer revision than the backup's record narrows that record, even if the token has expired. It never
  widens the record, because a still later restriction may have been lost too.
- A permission that an operator has changed since the restore stays as it is.
- A renewal replaces the token without showing it. So an agent's first renewal after ``pico restore`` waits until the
  agent has presented its token, but for a limited time, because the token may be gone.

A row of ``awaited_tokens`` says whether an agent has ``presented`` a token, and when it first ``asked`` for a new one.
``baseline`` is its revision in the backup, and ``decided`` names the permissions that operators have changed since.
``revision`` and ``permissions`` are those of a token that has not been applied yet. The table grants no access, so it
can be written before a restore is accepted. Every function runs in the database's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from pico.node.facts import NEVER
from pico.node.fleet.database.transaction import Row, Transaction
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.membership.removals import describe_rights, narrowed, restrict
from pico.node.fleet.membership.tokens import AgentClaims
from pico.node.fleet.model import full_name
from pico.node.tokens.verify import Endpoints

#: Seconds in which an agent can present its token after a restore, from its first request for a new one.
TOKEN_GRACE: Final = 120.0

#: Seconds after which that time begins anew. A running agent asks far more often, so it was switched off meanwhile.
_INTERRUPTED: Final = 3600.0

#: The highest revision that is believed. The database continues its count from there, and gossip has to carry that.
MAX_REVISION: Final = NEVER // 2

#: The names of the items of :attr:`.AgentRecord.permissions`.
_PERMISSIONS: Final = ("endpoints", "ports", "private")

_COLUMNS: Final = "agent, tenant, presented, asked, baseline, decided, revision, permissions"

_KEEP_NEWEST: Final = """(agent) DO UPDATE SET revision = excluded.revision, permissions = excluded.permissions
    WHERE excluded.revision > awaited_tokens.revision"""


def await_tokens(transaction: Transaction) -> None:
    """Begin to wait for the tokens of all agents."""
    transaction.execute("UPDATE unknown_agents SET expires = 0")
    # The backup may itself have been waiting for a token since an earlier restore.
    is_waiting = "awaited_tokens.presented = 0 AND awaited_tokens.baseline < excluded.baseline"
    transaction.execute(
        f"""INSERT INTO awaited_tokens ({_COLUMNS})
        SELECT id, tenant, 0, 0, revision, '', 0, '' FROM agents WHERE removed IS NULL
        ON CONFLICT (agent) DO UPDATE SET presented = 0, asked = 0, decided = '',
            baseline = CASE WHEN {is_waiting} THEN awaited_tokens.baseline ELSE excluded.baseline END"""
    )


def await_token(transaction: Transaction, agent: AgentRecord) -> None:
    """Begin to wait for the token of an agent that has got its record from an earlier token in a backup."""
    row = (agent.id, agent.tenant, 0, 0, agent.revision, "", 0, "")
    transaction.insert("awaited_tokens", _COLUMNS, [row], "(agent) DO UPDATE SET presented = 0, asked = 0")


def awaited_agents(transaction: Transaction) -> list[str]:
    """Name the agents that have not presented a token since the restore."""
    awaited = "SELECT agent FROM awaited_tokens WHERE presented = 0"
    query = f"SELECT tenant, name FROM agents WHERE removed IS NULL AND id IN ({awaited}) ORDER BY tenant, name"
    return [full_name(row.tenant, row.name) for row in transaction.execute(query)]


def note_tokens(transaction: Transaction, presented: Sequence[tuple[AgentRecord, AgentClaims]]) -> None:
    """Record that some agents have presented their tokens, and what these tokens add to the records."""
    if not presented:
        return
    ids = [agent.id for agent, _ in presented]
    is_listed = f"agent IN ({', '.join('?' * len(ids))})"
    known = transaction.execute(f"SELECT agent, baseline FROM awaited_tokens WHERE {is_listed}", *ids)
    baselines = {row.agent: row.baseline for row in known}
    ((restored,),) = transaction.execute("SELECT coalesce(max(changes), 0) FROM restores")
    rows = []
    for agent, claims in presented:
        baseline = agent.revision
        if claims.revision < restored:  # A token from after the restore knows nothing that the record has lost.
            baseline = min(baseline, baselines.get(agent.id, baseline))
        if baseline < claims.revision <= MAX_REVISION and claims.permissions != agent.permissions:
            words = [*describe_rights(ports=claims.ports, private=claims.private), *claims.endpoints]
            rows.append((agent.id, agent.tenant, 1, 0, baseline, "", claims.revision, " ".join(words)))
    transaction.insert("awaited_tokens", _COLUMNS, rows, _KEEP_NEWEST)
    if known:
        transaction.execute(f"UPDATE awaited_tokens SET presented = 1 WHERE presented = 0 AND {is_listed}", *ids)


def note_decision(transaction: Transaction, agent: AgentRecord, changed: AgentRecord) -> None:
    """Record which permissions an operator has changed, so that no earlier token takes that back."""
    pairs = zip(_PERMISSIONS, agent.permissions, changed.permissions, strict=True)
    names = {name for name, before, after in pairs if before != after}
    for (decided,) in transaction.execute("SELECT decided FROM awaited_tokens WHERE agent = ?", agent.id):
        text = " ".join(sorted(names.union(decided.split())))
        transaction.execute("UPDATE awaited_tokens SET decided = ? WHERE agent = ?", text, agent.id)


def lost_endpoints(transaction: Transaction) -> dict[str, list[str]]:
    """Return the endpoints that presented tokens allow and their records do not, by the names of the agents."""
    found = {}
    for agent, row in _unapplied(transaction):
        if lost := [each for each in row.permissions.split(" ")[2:] if each not in Endpoints(agent.endpoints)]:
            found[agent.full_name] = lost
    return found


def apply_tokens(transaction: Transaction) -> list[str]:
    """Narrow the records by the presented tokens, and name the agents whose token and record have differed."""
    return [_apply(transaction, agent, row).full_name for agent, row in _unapplied(transaction)]


def _unapplied(transaction: Transaction) -> list[tuple[AgentRecord, Row]]:
    rows = transaction.execute(f"SELECT {_COLUMNS} FROM awaited_tokens WHERE revision > 0")
    return [
        (agent, row) for row in rows for agent in select_agents(transaction, "id = ? AND removed IS NULL", row.agent)
    ]


def before_renewal(transaction: Transaction, agent: AgentRecord, claims: AgentClaims | None) -> AgentRecord | None:
    """Return the record from which an agent gets its next token, or ``None`` if the agent has to wait.

    :param claims: a token that the agent has presented to this node, and that may not have been noted yet.
    """
    if claims is not None:
        note_tokens(transaction, [(agent, claims)])
    for row in transaction.execute(f"SELECT {_COLUMNS} FROM awaited_tokens WHERE agent = ?", agent.id):
        if not row.presented and _must_wait(transaction, row):
            return None
        if row.revision:
            return _apply(transaction, agent, row)
    return agent


def _must_wait(transaction: Transaction, row: Row) -> bool:
    waited = transaction.now - row.asked
    if not 0 <= waited < _INTERRUPTED:
        transaction.execute("UPDATE awaited_tokens SET asked = ? WHERE agent = ?", transaction.now, row.agent)
        return True
    if waited < TOKEN_GRACE:
        return True
    transaction.execute("UPDATE awaited_tokens SET presented = 1 WHERE agent = ?", row.agent)
    return False


def _apply(transaction: Transaction, agent: AgentRecord, row: Row) -> AgentRecord:
    transaction.execute("UPDATE awaited_tokens SET revision = 0, permissions = '' WHERE agent = ?", agent.id)
    # A token that is newer than the record is also newer than the operators' changes.
    decided = row.decided.split() if row.revision <= agent.revision else ()
    words = row.permissions.split(" ")
    ports = "ports" in decided or "ports" in words[:1]
    private = "private" not in decided and "public" not in words[1:2]
    endpoints = agent.endpoints if "endpoints" in decided else words[2:]
    allowed = [*describe_rights(ports=ports, private=private), *endpoints]
    if narrowed(agent, allowed).permissions == agent.permissions:
        return agent
    return restrict(transaction, agent, row.revision, allowed)
