"""Takes access away from joined agents through facts, which reach all nodes without the database.

Invariants:

- A removal is recorded under the agent's name, because only the database knows which ID has that name. It refuses the
  tokens whose *generation* is lower than the fact's. An agent that takes the name later starts at that generation. No
  token's time of issue is involved, so a renewal that races with the removal gains nothing.
- A restore loses agents without removing them, and their names are free again. So in a restored database, an agent that
  takes a free name starts at the next generation, and a fact removes whichever agent another backup has for that name.
- When an agent's permissions change, a second kind of fact refuses its tokens with a lower *revision*. After a
  restore, such a fact covers all agents, so that agents which the database no longer has cannot keep their tokens.
- Beside the revision, the nodes remember the permissions themselves, in the names of further facts. A restored record
  keeps only what both allow. Without those facts, it keeps nothing.
- The closing of a managed service is a fact too, for the case that the agent does not hear of it.
- Facts and database complete each other. Whichever of them has a change passes it to the other, so a node that is
  killed between the two steps loses nothing.
- A fact outlasts every token that it covers, and does not expire while the database lacks the change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from pico.base.names import MAX_NAME
from pico.base.notifier import Notifier
from pico.errors import RemoteProtocolError
from pico.node.facts import MAX_AGENT_FACTS, FactKey, FactKind, Facts, Period
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.invitations import withdraw_name
from pico.node.fleet.membership.records import (
    TOKEN_LIFETIME,
    AgentRecord,
    Trigger,
    find_agent,
    remove_agent,
    select_agents,
    stored_as,
    update_agent,
)
from pico.node.tokens.verify import Endpoints

_KINDS: Final = (FactKind.REMOVED_AGENT, FactKind.RESTRICTED_AGENT)

#: The fact that outdates the tokens of all agents. Its name cannot be the ID of a real agent.
_ALL_AGENTS: Final = FactKey(FactKind.RESTRICTED_AGENT, "", "all agents")

#: Seconds for which a fact lasts at least. This allows for clocks that differ by days.
LIFETIME: Final = 2 * TOKEN_LIFETIME

#: Seconds for which a fact lasts while there are few facts, so that it survives the restore of an old backup.
LONG_LIFETIME: Final = 400 * 86_400
_FEW: Final = MAX_AGENT_FACTS // 4

#: The maximum number of facts that one transaction writes to the database.
_BATCH: Final = 200


class Removals:
    """The facts about joined agents.

    :ivar changed: reports that new facts apply, so that the tunnels that they cover have to be closed.
    """

    def __init__(self, facts: Facts, time_of_day: Callable[[], float]) -> None:
        self.changed: Notifier[[]] = Notifier()
        self._facts = facts
        self._time_of_day = time_of_day
        #: The facts that this process has not found in the database yet.
        self._unrecorded = dict.fromkeys(key for key, _ in facts.items(_KINDS))
        facts.changed.subscribe(self._facts_changed)

    def generation_of(self, tenant: str, name: str) -> int:
        """Return the lowest generation that is accepted for a name. Any thread may call this."""
        return self._recorded(FactKey(FactKind.REMOVED_AGENT, tenant, name))

    def revision_of(self, tenant: str, agent_id: str) -> int:
        """Return the lowest revision that is accepted for an agent."""
        return max(self.last_restriction_of(tenant, agent_id), self.lowest_revision)

    def last_restriction_of(self, tenant: str, agent_id: str) -> int:
        """Return the revision at which an agent's own permissions last changed; 0 if that is not known."""
        return self._recorded(FactKey(FactKind.RESTRICTED_AGENT, tenant, agent_id))

    @property
    def lowest_revision(self) -> int:
        """The lowest revision that is accepted for any agent."""
        return self._recorded(_ALL_AGENTS)

    def closing_of(self, tenant: str, agent_id: str, endpoint: str) -> int:
        """Return the count of changes at which a managed service was last closed or changed; 0 if that is not known."""
        return self._recorded(_closing_key(tenant, agent_id, endpoint))

    def remember_closings(self, closings: Sequence[tuple[AgentRecord, str, int]]) -> None:
        """Add facts for :meth:`closing_of`."""
        self._remember([(_closing_key(agent.tenant, agent.id, name), count) for agent, name, count in closings])

    def remember_succession(self, agent: AgentRecord) -> None:
        """Add the fact that removes the earlier agents with the name of an agent that has just joined."""
        if agent.generation > self.generation_of(agent.tenant, agent.name):
            self._remember([(FactKey(FactKind.REMOVED_AGENT, agent.tenant, agent.name), agent.generation)])

    def _remember(self, facts: Sequence[tuple[FactKey, int]]) -> None:
        """Add facts that matter only after a restore, as far as that leaves the room for long-lived removals."""
        room = max(0, _FEW // 2 - sum(1 for _ in self._facts.items(_KINDS))) if facts else 0
        expires = int(self._time_of_day()) + LONG_LIFETIME
        self._facts.add_all({key: Period(count, expires) for key, count in facts[:room]})

    def _recorded(self, key: FactKey) -> int:
        period = self._facts.get(key)
        return period.recorded if period is not None else 0

    def plan(self, tenant: str, name: str) -> tuple[FactKey, Period]:
        """Return the fact that removes whichever agent has this name, without consulting the database.

        :raises RequestError: there are too many facts.
        """
        now = int(self._time_of_day())
        lifetime = LONG_LIFETIME if self.check_room(tenant) < _FEW else LIFETIME
        return FactKey(FactKind.REMOVED_AGENT, tenant, name), Period(self.next_generation(tenant, name), now + lifetime)

    def next_generation(self, tenant: str, name: str) -> int:
        """Return a generation that no agent with this name has had. Any thread may call this."""
        # Generations come from earlier facts, which may have expired. The time is higher than those. An agent that has
        # joined after a restore may be one generation ahead of the facts.
        return max(int(self._time_of_day()), self.generation_of(tenant, name) + 2)

    def check_room(self, tenant: str, more: int = 0) -> int:
        """Check that a tenant may add ``more`` + 1 facts, and return the number of facts of all tenants."""
        counts = Counter(key.tenant for key, _ in self._facts.items(_KINDS))
        room = min(MAX_AGENT_FACTS - counts.total(), MAX_AGENT_FACTS * 3 // 4 - counts[tenant])
        if 0 < room <= more:
            detail = f"the nodes have room for only {room - 1} removals; remove some agents, and wait two weeks"
            raise RemoteProtocolError(409, "too many removals", detail)
        if room <= 0:
            detail = "too many agents were removed or changed in the last two weeks; use 'pico token revoke ID'"
            raise RemoteProtocolError(409, "too many removals", detail)
        return counts.total()

    def learn(self, agents: Sequence[AgentRecord], restores: Sequence[tuple[int, float]]) -> None:
        """Add the facts for the result of :func:`changes_since`."""
        found = {_ALL_AGENTS: Period(restores[0][0], int(restores[0][1]) + LIFETIME)} if restores else {}
        if restores:  # The transaction that has accepted the restore may have lacked facts that are known here.
            self._unrecorded.update(dict.fromkeys(self.all()))
        count = sum(1 for _ in self._facts.items(_KINDS)) if agents else 0
        for agent in agents:
            key, period = fact_of(agent)
            keys = [key]
            if count + len(found) < _FEW:
                period = period._replace(expires=period.expires - LIFETIME + LONG_LIFETIME)
                keys += [key._replace(name=name) for name in _write_permissions(agent) if agent.removed is None]
            found |= {each: period.merge(found.get(each)) for each in keys}
        self._facts.learn(found)
        self.recorded(found)

    def unrecorded(self) -> dict[FactKey, Period]:
        """Return some facts that the database may lack, with the permissions that belong to them."""
        found = {key: self._facts.get(key) for key in islice(self._unrecorded, _BATCH)}
        for key in [key for key, period in found.items() if period is None]:
            del self._unrecorded[key]
        if ids := {key.name.partition(" ")[0] for key in found if key.kind is FactKind.RESTRICTED_AGENT}:
            restrictions = self._facts.items([FactKind.RESTRICTED_AGENT])
            found |= {key: period for key, period in restrictions if key.name.partition(" ")[0] in ids}
        return {key: period for key, period in found.items() if period is not None}

    def recorded(self, facts: Mapping[FactKey, Period]) -> None:
        """Note that the database has these facts."""
        for key, period in facts.items():
            if self._recorded(key) == period.recorded:
                self._unrecorded.pop(key, None)

    def all(self) -> dict[FactKey, Period]:
        return dict(self._facts.items(_KINDS))

    def prolong(self) -> None:
        """Keep the facts from expiring that the database may lack, because it cannot be used."""
        now = int(self._time_of_day())
        periods = {key: self._facts.get(key) for key in self._unrecorded}
        ending = {key: each for key, each in periods.items() if each and each.expires < now + TOKEN_LIFETIME}
        self._facts.learn({key: each._replace(expires=now + LIFETIME) for key, each in ending.items()})

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        own = dict.fromkeys(key for key in keys if key.kind in _KINDS)
        self._unrecorded.update(own)
        if own:
            self.changed.notify()


def fact_of(agent: AgentRecord) -> tuple[FactKey, Period]:
    """Return the fact that enforces the removal of an agent, or the last change of its permissions."""
    expires = int(agent.restricted or 0) + LIFETIME
    if agent.removed is not None:
        return FactKey(FactKind.REMOVED_AGENT, agent.tenant, agent.name), Period(agent.generation, expires)
    return FactKey(FactKind.RESTRICTED_AGENT, agent.tenant, agent.id), Period(agent.revision, expires)


def _closing_key(tenant: str, agent_id: str, endpoint: str) -> FactKey:
    """Return the key of the fact that closes an endpoint. Its name is not an agent's ID, so it restricts no token."""
    return FactKey(FactKind.RESTRICTED_AGENT, tenant, f"closed:{agent_id}:{endpoint}")


def describe_rights(*, ports: bool, private: bool) -> list[str]:
    """Return the two words that precede the endpoints in an agent's permissions."""
    return ["ports" if ports else "-", "-" if private else "public"]


def _write_permissions(agent: AgentRecord) -> list[str]:
    """Return the names of the facts with an agent's permissions, such as ``ID ports public api db``. The endpoints are
    spread over as many names as they need.
    """
    start = " ".join([agent.id, *describe_rights(ports=agent.ports, private=agent.private)])
    names = [start]
    for endpoint in agent.endpoints:
        if len(f"{names[-1]} {endpoint}") > MAX_NAME:
            names.append(start)
        names[-1] += f" {endpoint}"
    return [name for name in names if len(name) <= MAX_NAME]


def keep_successors_private(transaction: Transaction, agents: Sequence[AgentRecord]) -> bool:
    """Make the agents private with which a node of 0.2.0 has replaced private agents. Return whether there were any.

    :param agents: those that were recently removed or changed.
    """
    replacing = "SELECT 1 FROM invitations WHERE id = ? AND replaces = ?"
    found = [
        successor
        for agent in agents
        if agent.private and agent.removed is not None
        if (successor := find_agent(transaction, agent.tenant, agent.name)) is not None
        if not (successor.private or successor.revision)
        and transaction.execute(replacing, successor.invitation, agent.id)
    ]
    for agent in found:
        key = stored_as(agent.key or "", private=True)
        revision = transaction.count_change()
        update_agent(transaction, agent, key=key, revision=revision, restricted=transaction.now)
    return bool(found)


def changes_since(transaction: Transaction, changes: int) -> tuple[list[AgentRecord], list[tuple[int, float]]]:
    """Return what has outdated tokens after a count of changes, as far as such tokens may not have expired yet.

    :return: the agents that were removed or changed, and the count and the time of an accepted restore.
    """
    if transaction.changes <= changes:
        return [], []
    recent = (changes, transaction.now - LIFETIME)
    rows = transaction.execute("SELECT changes, accepted FROM restores WHERE changes > ? AND accepted > ?", *recent)
    restores = [(row.changes, row.accepted) for row in rows]
    return select_agents(transaction, "revision > ? AND restricted > ?", *recent), restores


def record_restore(transaction: Transaction, changes: int, facts: Mapping[FactKey, Period]) -> None:
    """Record that a restored database is accepted, which outdates all tokens.

    :param changes: the highest count of changes that the node remembers.
    """
    revisions = [period.recorded for key, period in facts.items() if key.kind is FactKind.RESTRICTED_AGENT]
    noted = [row.changes for row in transaction.execute("SELECT changes FROM restores")]
    transaction.count_change(at_least=max([changes, *revisions, *noted]))
    transaction.execute("DELETE FROM restores")
    transaction.insert("restores", "changes, accepted", [(transaction.changes, transaction.now)])


def record_facts(
    transaction: Transaction, facts: Mapping[FactKey, Period], now: float, trigger: Trigger
) -> tuple[list[str], list[str]]:
    """Write facts to the database that it lacks.

    :param now: the time on the node's clock.
    :return: the names of the agents that this has removed, and of those that have lost a permission.
    """
    removed: list[str] = []
    revisions: dict[str, int] = {}
    permissions: dict[tuple[str, int], list[str]] = {}
    for key, period in facts.items():
        if key.kind is FactKind.REMOVED_AGENT:
            removed += _remove(transaction, key, period.recorded, now, trigger)
        else:
            agent_id, *words = key.name.split(" ")
            revisions[agent_id] = max(period.recorded, revisions.get(agent_id, 0))
            if words:
                permissions.setdefault((agent_id, period.recorded), words[:2]).extend(words[2:])
    restricted = [
        agent.full_name
        for agent_id, revision in revisions.items()
        for agent in select_agents(transaction, "id = ? AND revision < ? AND removed IS NULL", agent_id, revision)
        if restrict(transaction, agent, revision, permissions.get((agent_id, revision), [])).permissions
        != agent.permissions
    ]
    return removed, restricted


def _remove(transaction: Transaction, key: FactKey, generation: int, now: float, trigger: Trigger) -> list[str]:
    tenant = key.tenant or ""
    name = key.name
    agent = find_agent(transaction, tenant, name)
    if agent is not None and agent.generation < generation:
        withdraw_name(transaction, tenant, name)
        return [remove_agent(transaction, agent, generation, trigger).full_name]
    later = "tenant = ? AND name = ? AND removed IS NOT NULL AND generation >= ?"
    if agent is None and not select_agents(transaction, later, tenant, name, generation):
        # The name was removed without the database before anyone had joined. The generation is the time of the removal.
        withdraw_name(transaction, tenant, name, created_before=generation + transaction.now - now)
    return []


def narrowed(agent: AgentRecord, permissions: Sequence[str]) -> AgentRecord:
    """Return a record with only what some permissions allow too, which are words such as ``ports public api db``."""
    allowed = permissions[2:]
    endpoints = [each for each in agent.endpoints if each in Endpoints(allowed)]
    endpoints += [each for each in allowed if each in Endpoints(agent.endpoints) and each not in Endpoints(endpoints)]
    return replace(
        agent,
        endpoints=endpoints,
        ports=agent.ports and "ports" in permissions[:1],
        key=stored_as(agent.key or "", private=agent.private or "public" not in permissions[1:2]),
    )


def restrict(transaction: Transaction, agent: AgentRecord, revision: int, permissions: Sequence[str]) -> AgentRecord:
    """Apply a change that a restored record lacks, and return the new record."""
    changed = narrowed(agent, permissions)
    return update_agent(
        transaction,
        agent,
        revision=transaction.count_change(at_least=revision),
        restricted=transaction.now,
        endpoints=changed.endpoints,
        ports=changed.ports,
        key=changed.key,
    )
