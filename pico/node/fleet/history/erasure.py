"""Deletes the records of a tenant from the database. Every function runs in the database's thread.

An erasure has these steps, each of which can be repeated:

1. The tenant's invitations are withdrawn and its agents removed, which causes the usual facts.
2. A further fact announces the erasure. It is the removal of a name that no agent can have, so nodes of 0.4.0 store and
   forward it without any effect.
3. Only when a node has stored these facts are the records deleted, from which the facts could otherwise be rebuilt.
4. For a while, each node deletes the history that was still on its way; see :mod:`pico.node.server.erasures`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from pico.errors import RemoteProtocolError
from pico.node.fleet.database.schema import TABLES
from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.history.events import select_events
from pico.node.fleet.history.usage import day_of
from pico.node.fleet.membership.invitations import withdraw_invitations
from pico.node.fleet.membership.records import Trigger, remove_agent, select_agents

#: The name in the fact that announces an erasure. The fact is recorded at the time of the database's clock.
ERASED: Final = "erased tenant"

#: Seconds after an erasure within which the tenant's last tunnels have closed on all nodes.
_CLOSING: Final = 60

#: The maximum number of agents that one transaction removes.
_BATCH: Final = 200

_ERASED_REASON: Final = "the failed update of an agent whose tenant was erased"


def count_agents(transaction: Transaction) -> int:
    return int(transaction.execute("SELECT count(*) AS total FROM agents WHERE removed IS NULL")[0].total)


def remove_some(generation_for: Callable[[str], int], trigger: Trigger, transaction: Transaction) -> tuple[int, float]:
    """Withdraw a tenant's invitations and remove some of its agents. Return the number of these agents, and the time.

    :param generation_for: returns the generation at which a name is free again.
    """
    withdraw_invitations(transaction, "1 = 1")
    agents = select_agents(transaction, f"removed IS NULL LIMIT {_BATCH}")
    for agent in agents:
        remove_agent(transaction, agent, generation_for(agent.name), trigger)
    return len(agents), transaction.now


def delete_records(transaction: Transaction) -> tuple[int, int]:
    """Delete a tenant's rows. Return their number, and how many agents with ordinary tokens are still connected."""
    if count_agents(transaction):
        # Its tokens would stay valid without a record.
        raise RemoteProtocolError(409, "tenant in use", "an agent has joined meanwhile; erase the tenant again")
    tenant = transaction.tenant
    with transaction.of_tenant(ALL_TENANTS):
        transaction.execute(
            "DELETE FROM deliveries WHERE event IN (SELECT number FROM events WHERE tenant = ?)", tenant
        )
        _forget_blame(transaction, tenant)
    transaction.execute("DELETE FROM visits WHERE agent IN (SELECT agent FROM presence WHERE joined = 1)")
    transaction.execute("DELETE FROM presence WHERE joined = 1")
    tables = [table for table, columns in TABLES.items() if "tenant" in columns and table != "presence"]
    deleted = sum(transaction.execute(f"DELETE FROM {table}")[0].count for table in tables)
    return deleted, transaction.execute("SELECT count(*) AS total FROM presence")[0].total


def _forget_blame(transaction: Transaction, tenant: str) -> None:
    """Remove a tenant's agents from the reasons for which the rollouts of all tenants have stopped."""
    prefix = f"{tenant}/"
    for rollout, reason in transaction.execute("SELECT id, reason FROM rollouts WHERE tenant = ''"):
        if reason.startswith(prefix):
            transaction.execute("UPDATE rollouts SET reason = ? WHERE id = ?", _ERASED_REASON, rollout)
    for event in select_events(transaction, "tenant = '' AND type = 'rollout.stopped'"):
        if (event.data.problem or "").startswith(prefix):
            event.data.problem = _ERASED_REASON
            data = msgspec.json.encode(event.data).decode()
            transaction.execute("UPDATE events SET data = ? WHERE id = ?", data, event.id)


def delete_late_rows(tenant: str, erased: int, transaction: Transaction) -> bool:
    """Delete the history from before an erasure that nodes have written after it, and return whether the tenant's name
    is unused. Otherwise the name may belong to a new customer, who keeps the usage of the erasure's day.
    """
    with transaction.of_tenant(tenant):
        tables = ("invitations", "agents", "presence")
        is_unused = not any(transaction.execute(f"SELECT 1 FROM {table} LIMIT 1") for table in tables)
        end = erased + _CLOSING if is_unused else erased
        last_day = day_of(end if is_unused else erased - 86_400)
        transaction.execute("DELETE FROM daily_usage WHERE day <= ?", last_day)
        transaction.execute("DELETE FROM client_connections WHERE started < ?", end)
    return is_unused
