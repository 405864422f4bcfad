"""Removes the endpoints that a client may not see from lists, from their cursors, and from the reasons of failures."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeVar

from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.records import find_agent
from pico.node.fleet.model import AgentDetails, Event, ListedAgent, Rollout

_T = TypeVar("_T")

#: The number of rows that are read at once, after the first rows have not filled a page.
_BATCH: Final = 1000

_HIDDEN_REASON: Final = "the reason is hidden, because it may concern a service that you cannot see"

#: The agent's name at the beginning of the reason why a rollout has stopped.
_BLAMED: Final = re.compile(r"(?:([^/]*)/)?([a-z0-9-]+): ")


def take_visible(
    fetch: Callable[[_T | None, int], Sequence[_T]], is_visible: Callable[[_T], bool], count: int
) -> list[_T]:
    """Return the first items that a client sees, so that no cursor depends on a hidden item.

    :param fetch: takes the item after which to continue, and the number of items to return.
    """
    found: list[_T] = []
    last = None
    size = count
    while len(found) < count:
        items = fetch(last, size)
        found += filter(is_visible, items)
        if len(items) < size:
            break
        last = items[-1]
        size = _BATCH
    return found[:count]


def _sees_agent(transaction: Transaction, caller: APICaller, tenant: str, name: str) -> bool:
    """Return whether a client sees all endpoints that an agent may serve, which its problems may name."""
    if caller.sees(tenant, "*"):
        return True
    agent = find_agent(transaction, tenant, name)
    return agent is not None and caller.sees_all(tenant, agent.endpoints)


def _shown_reason(transaction: Transaction, caller: APICaller, reason: str) -> str:
    blamed = _BLAMED.match(reason)
    if blamed is None or _sees_agent(transaction, caller, blamed[1] or "", blamed[2]):
        return reason
    return _HIDDEN_REASON


def hide_in_event(transaction: Transaction, caller: APICaller, event: Event) -> bool:
    """Remove what a client may not see from an event, and return whether it sees the event at all."""
    data = event.data
    if data.endpoint:
        return caller.sees(data.tenant or "", data.endpoint)
    if caller.is_confined and data.problem and data.name is None:
        data.problem = _shown_reason(transaction, caller, data.problem)
    elif data.problem and data.name is not None and not _sees_agent(transaction, caller, data.tenant or "", data.name):
        data.problem = _HIDDEN_REASON
    return True


def hide_in_rollout(transaction: Transaction, caller: APICaller, rollout: Rollout) -> None:
    if not (rollout.tenant or caller.has_all_tenants):
        rollout.reason = ""  # It may name an agent of another tenant.
    if caller.is_confined:
        rollout.reason = _shown_reason(transaction, caller, rollout.reason)
        for each in (*rollout.problems, *rollout.delays):
            tenant, _, name = each.agent.rpartition("/")
            if not _sees_agent(transaction, caller, tenant, name):
                each.problem = _HIDDEN_REASON


def hide_in_agent(transaction: Transaction, caller: APICaller, agent: ListedAgent) -> None:
    if not caller.is_confined:
        return
    sees = partial(caller.sees, agent.tenant)
    if agent.update is not None and agent.update.problem and not caller.sees_all(agent.tenant, agent.endpoints):
        agent.update.problem = _HIDDEN_REASON
    agent.hidden = not caller.sees_all(agent.tenant, [*agent.serves, *agent.refused])
    agent.endpoints = [each for each in agent.endpoints if each == "*" or sees(each)]
    agent.serves = list(filter(sees, agent.serves))
    agent.failing = list(filter(sees, agent.failing))
    agent.refused = list(filter(sees, agent.refused))
    agent.shared = list(filter(sees, agent.shared))
    if isinstance(agent, AgentDetails):
        agent.hidden = agent.hidden or not all(sees(each.endpoint) for each in agent.services)
        agent.hostnames = {name: host for name, host in agent.hostnames.items() if sees(name)}
        agent.replicas = list(filter(sees, agent.replicas))
        agent.tunnels = [each for each in agent.tunnels if sees(each.endpoint)]
        agent.services = [each for each in agent.services if sees(each.endpoint)]
        agent.events = [each for each in agent.events if hide_in_event(transaction, caller, each)]
