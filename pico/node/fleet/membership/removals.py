"""Takes access away from joined agents through facts, which reach all nodes without the database.

Invariants:

- A removal is recorded under the agent's name, because only the database knows which ID has that name. It refuses the
  tokens whose *generation* is lower than the fact's. An agent that takes the name later starts at that generation. No
  token's time of issue is involved, so a renewal that races with the removal gains nothing.
- When an agent loses a permission, a second kind of fact refuses its tokens with a lower *revision*. After a
  restore, such a fact covers all agents, so that agents which the database no longer has cannot keep their tokens.
- Facts and database complete each other. Whichever of them has a removal passes it to the other, so a node that is
  killed between the two steps loses nothing.
- A fact outlasts every token that it covers, and does not expire while the database lacks the removal.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from pico.errors import RemoteProtocolError
from pico.node.facts import MAX_AGENT_FACTS, FactKey, FactKind, Facts, Period
from pico.node.fleet.database.connection import Transaction
from pico.node.fleet.membership.records import (
    TOKEN_LIFETIME,
    AgentRecord,
    Observer,
    find_agent,
    remove_agent,
    select_agents,
    update_agent,
)

_KINDS: Final = (FactKind.REMOVED_AGENT, FactKind.RESTRICTED_AGENT)

#: The fact that outdates the tokens of all agents. No agent has such an ID.
_ALL_AGENTS: Final = FactKey(FactKind.RESTRICTED_AGENT, "", "all agents")

#: Seconds for which a fact lasts at least. This allows for clocks that differ by days.
LIFETIME: Final = 2 * TOKEN_LIFETIME

#: Seconds for which a removal lasts while there are few facts, so that it survives the restore of an old backup.
LONG_LIFETIME: Final = 400 * 86_400

#: The maximum number of removals that one transaction writes to the database.
_BATCH: Final = 500


class Removals:
    """The facts about joined agents.

    :ivar on_change: is called after new facts apply, to close the tunnels that they cover.
    """

    def __init__(self, facts: Facts, time_of_day: Callable[[], float]) -> None:
        self.on_change: Callable[[], object] = lambda: None
        self._facts = facts
        self._time_of_day = time_of_day
        #: The removals that this process has not found in the database yet.
        self._unrecorded = dict.fromkeys(key for key, _ in facts.items([FactKind.REMOVED_AGENT]))
        facts.observers.append(self._facts_changed)

    def generation_of(self, tenant: str, name: str) -> int:
        """Return the lowest generation that is accepted for a name. Any thread may call this."""
        return self._recorded(FactKey(FactKind.REMOVED_AGENT, tenant, name))

    def revision_of(self, tenant: str, agent_id: str) -> int:
        """Return the lowest revision that is accepted for an agent."""
        return max(self._recorded(FactKey(FactKind.RESTRICTED_AGENT, tenant, agent_id)), self.lowest_revision)

    @property
    def lowest_revision(self) -> int:
        """The lowest revision that is accepted for any agent."""
        return self._recorded(_ALL_AGENTS)

    def plan_renewal(self, changes: int) -> tuple[FactKey, Period]:
        """Return the fact that makes all agents get a new token, given the database's count of changes."""
        return _ALL_AGENTS, Period(changes, int(self._time_of_day()) + LIFETIME)

    def _recorded(self, key: FactKey) -> int:
        period = self._facts.get(key)
        return period.recorded if period is not None else 0

    def plan(self, tenant: str, name: str) -> tuple[FactKey, Period]:
        """Return the fact that removes whichever agent has this name, without consulting the database.

        :raises RemoteProtocolError: there are too many facts.
        """
        now = int(self._time_of_day())
        lifetime = LONG_LIFETIME if self.check_room(tenant) < MAX_AGENT_FACTS // 4 else LIFETIME
        # Generations come from earlier facts, which may have expired. The time is higher than those.
        generation = max(now, self.generation_of(tenant, name) + 1)
        return FactKey(FactKind.REMOVED_AGENT, tenant, name), Period(generation, now + lifetime)

    def check_room(self, tenant: str) -> int:
        """Check that a tenant may add a fact, and return the number of facts of all tenants."""
        counts = Counter(key.tenant for key, _ in self._facts.items(_KINDS))
        if counts.total() >= MAX_AGENT_FACTS or counts[tenant] >= MAX_AGENT_FACTS * 3 // 4:
            detail = "too many agents were removed or restricted in the last two weeks; use 'pico token revoke ID'"
            raise RemoteProtocolError(409, "too many removals", detail)
        return counts.total()

    def learn(self, agents: Iterable[AgentRecord]) -> None:
        """Add the facts for agents that the database has as removed or restricted."""
        found: dict[FactKey, Period] = {}
        for key, period in map(fact_of, agents):
            found[key] = period.merge(found.get(key))
        self._facts.learn(found)

    def unrecorded(self) -> dict[FactKey, Period]:
        """Return some removals that the database may lack."""
        found = {key: self._facts.get(key) for key in islice(self._unrecorded, _BATCH)}
        for key in [key for key, period in found.items() if period is None]:
            del self._unrecorded[key]
        return {key: period for key, period in found.items() if period is not None}

    def recorded(self, facts: Mapping[FactKey, Period]) -> None:
        """Note that the database has these removals."""
        for key, period in facts.items():
            if self._recorded(key) == period.recorded:
                self._unrecorded.pop(key, None)

    def all(self) -> dict[FactKey, Period]:
        return dict(self._facts.items(_KINDS))

    def prolong(self) -> None:
        """Keep the removals from expiring that the database may lack, because it cannot be used."""
        now = int(self._time_of_day())
        periods = {key: self._facts.get(key) for key in self._unrecorded}
        ending = {key: each for key, each in periods.items() if each and each.expires < now + TOKEN_LIFETIME}
        self._facts.learn({key: each._replace(expires=now + LIFETIME) for key, each in ending.items()})

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        self._unrecorded.update(dict.fromkeys(key for key in keys if key.kind is FactKind.REMOVED_AGENT))
        if any(key.kind in _KINDS for key in keys):
            self.on_change()


def fact_of(agent: AgentRecord) -> tuple[FactKey, Period]:
    """Return the fact that enforces the last removal or restriction of an agent."""
    expires = int(agent.restricted or 0) + LIFETIME
    if agent.removed is not None:
        return FactKey(FactKind.REMOVED_AGENT, agent.tenant, agent.name), Period(agent.generation, expires)
    return FactKey(FactKind.RESTRICTED_AGENT, agent.tenant, agent.id), Period(agent.revision, expires)


def restricted_since(transaction: Transaction, changes: int) -> list[AgentRecord]:
    """Return the agents that were removed or restricted after a count of changes, and whose tokens may be valid."""
    return select_agents(transaction, "revision > ? AND restricted > ?", changes, transaction.now - LIFETIME)


def record_facts(transaction: Transaction, facts: Mapping[FactKey, Period], observer: Observer) -> list[str]:
    """Write facts to the database that it lacks, and return the names of the agents that this has removed."""
    removed: list[str] = []
    for key, period in facts.items():
        tenant = key.tenant or ""
        if key.kind is FactKind.RESTRICTED_AGENT:
            # Only a restored database lacks these. Without them, the agent's new tokens would be refused.
            for agent in select_agents(transaction, "id = ? AND revision < ?", key.name, period.recorded):
                update_agent(transaction, agent, revision=period.recorded)
        elif _covered(transaction, tenant, key.name, period) is not None:
            transaction.lock()
            covered = _covered(transaction, tenant, key.name, period)
            if covered is not None:
                removed.append(remove_agent(transaction, covered, period.recorded, observer).full_name)
    return removed


def _covered(transaction: Transaction, tenant: str, name: str, period: Period) -> AgentRecord | None:
    agent = find_agent(transaction, tenant, name)
    return agent if agent is not None and agent.generation < period.recorded else None
