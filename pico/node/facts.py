"""Facts that all nodes must remember: logouts, protected endpoints, revoked tokens and removed agents.

A fact only ever restricts access, so forgetting a fact would grant access. The module performs no I/O. Invariants:

- A fact is removed only when it expires. Two versions of a fact merge into the later time and the later expiry, so the
  order in which nodes and files report them does not matter.
- Each tenant has its own table for each kind. When a table is full, its oldest fact is folded into the tenant's
  *catch-all*, which applies to every name. A full table therefore denies too much, and only to its own tenant.
- Facts that an operator has ordered are never folded. The command that adds them enforces a limit instead, because a
  fact that any node has accepted must hold on all nodes.
"""

from __future__ import annotations

import enum
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import ceil
from typing import Final, NamedTuple

from pico.base.notifier import Notifier

#: The maximum number of facts of one kind for each tenant.
MAX_FACTS: Final = 10_000

#: The maximum number of facts without a tenant. They come from earlier versions, which had one table for all tenants.
MAX_WITHOUT_TENANT: Final = 100_000

#: The maximum number of facts about joined agents, of all tenants together.
MAX_AGENT_FACTS: Final = 20_000

#: The name of a catch-all.
CATCH_ALL: Final = ""

#: The expiry of a fact that never expires, in seconds since the epoch.
NEVER: Final = 10**12


class FactKind(enum.Enum):
    """The kind of a fact (a cluster-wide record), such as "this session has ended" or "this endpoint is protected". The
    value is the name of the file that stores this kind.
    """

    #: The name is the ID of a session whose visitor has logged out.
    ENDED_SESSION = "ended-sessions"
    #: The name is an endpoint that agents without access rules must not serve.
    PROTECTED_ENDPOINT = "protected-endpoints"
    #: The name is a subject whose tokens are revoked if they were issued before the time of recording.
    REVOKED_SUBJECT = "revocations"
    #: The name is that of a joined agent. Instead of a time of recording, the fact has the lowest valid generation.
    REMOVED_AGENT = "removed-agents"
    #: The name is the ID of a joined agent. Instead of a time of recording, the fact has the lowest valid revision.
    RESTRICTED_AGENT = "restricted-agents"

    @property
    def is_ordered(self) -> bool:
        """Whether facts of this kind come from an operator's command. Every node publishes each such fact and says
        whether it has stored the fact, so that the command can report which nodes have confirmed it.
        """
        return self not in (FactKind.ENDED_SESSION, FactKind.PROTECTED_ENDPOINT)


class FactKey(NamedTuple):
    """The key of a fact (a cluster-wide record such as a logout): its kind, its tenant, and the session or endpoint
    that it is about.

    :ivar tenant: ``None`` if the fact applies to all tenants.
    """

    kind: FactKind
    tenant: str | None
    name: str


class Period(NamedTuple):
    """When a fact (a cluster-wide record such as a logout) was recorded and when it expires, in seconds since the
    epoch.
    """

    recorded: int
    expires: int

    def merge(self, other: Period | None) -> Period:
        """Combine two periods of the same record into a period with the later recording time and the later expiry."""
        if other is None:
            return self
        return Period(max(self.recorded, other.recorded), max(self.expires, other.expires))


class Facts:
    """This process's table of facts: the expiring records that all nodes must remember, such as logouts and protected
    endpoints.

    :ivar changed: reports the keys of facts that are new or last longer, wherever they come from.
    :ivar added: reports the facts that this process has added itself, which it has to publish.
    """

    def __init__(self, time_of_day: Callable[[], float], max_facts: int = MAX_FACTS) -> None:
        self.changed: Notifier[[Sequence[FactKey]]] = Notifier()
        self.added: Notifier[[Sequence[FactKey]]] = Notifier()
        self._time_of_day = time_of_day
        self._max_facts = max_facts
        self._tables: dict[tuple[FactKind, str | None], OrderedDict[str, Period]] = {}
        self._catch_alls: dict[tuple[FactKind, str | None], Period] = {}

    def add(self, kind: FactKind, tenant: str, name: str, expires: float) -> None:
        """Add a record that all nodes must remember, such as that the session ``name`` has ended, and publish it.

        :param expires: when the record expires, in seconds since the epoch.
        """
        period = Period(ceil(self._time_of_day()), ceil(expires))
        self.add_all({FactKey(kind, tenant, name): period})

    def add_all(self, facts: Mapping[FactKey, Period]) -> None:
        """Add and publish several records."""
        self.added.notify(self.learn(facts))

    def learn(self, facts: Mapping[FactKey, Period]) -> Sequence[FactKey]:
        """Merge records from another node or a file into this table, and return the keys of the records that
        changed.
        """
        now = self._time_of_day()
        changed = [each for key, period in facts.items() if period.expires > now for each in self._merge(key, period)]
        if changed:
            self.changed.notify(changed)
        return changed

    def applies(self, kind: FactKind, tenant: str, name: str, began: float) -> bool:
        """Return whether there is a record of this kind, such as a logout, for a name. The result is also true if the
        record may have been evicted from a full table, which leaves a catch-all record for all of the tenant's names.

        :param began: when the subject, such as a session, was created. A catch-all that was recorded earlier does not
            apply.
        """
        if not self._tables and not self._catch_alls:
            return False
        for scope in ((kind, tenant), (kind, None)):
            if name in self._tables.get(scope, ()):
                return True
            catch_all = self._catch_alls.get(scope)
            if catch_all is not None and began <= catch_all.recorded:
                return True
        return False

    def get(self, key: FactKey) -> Period | None:
        """Return when the record with exactly this key was made and when it expires, or ``None`` if there is no such
        record.
        """
        scope = key.kind, key.tenant
        if key.name == CATCH_ALL:
            return self._catch_alls.get(scope)
        table = self._tables.get(scope)
        return table.get(key.name) if table is not None else None

    def items(self, kinds: Iterable[FactKind] = FactKind) -> Iterator[tuple[FactKey, Period]]:
        """Iterate over the records of the given kinds, including the catch-all records that stand for evicted
        records.
        """
        wanted = set(kinds)
        for (kind, tenant), period in self._catch_alls.items():
            if kind in wanted:
                yield FactKey(kind, tenant, CATCH_ALL), period
        for (kind, tenant), table in self._tables.items():
            if kind in wanted:
                yield from ((FactKey(kind, tenant, name), period) for name, period in table.items())

    def expire(self) -> Sequence[FactKey]:
        """Remove the records, such as logouts, that have expired, and return their keys."""
        now = self._time_of_day()
        expired = [key for key, period in self.items() if period.expires <= now]
        for kind, tenant, name in expired:
            if name == CATCH_ALL:
                del self._catch_alls[kind, tenant]
                continue
            table = self._tables[kind, tenant]
            del table[name]
            if not table:
                del self._tables[kind, tenant]
        return expired

    def _merge(self, key: FactKey, period: Period) -> Sequence[FactKey]:
        scope = (key.kind, key.tenant)
        known = self.get(key)
        if known is not None and key.tenant is None and key.name != CATCH_ALL:
            # Earlier versions do not say when they recorded a fact, so the first estimate stays.
            period = Period(known.recorded, period.expires)
        merged = period.merge(known)
        if merged == known:
            return ()
        if key.name == CATCH_ALL:
            self._catch_alls[scope] = merged
            return (key,)
        table = self._tables.setdefault(scope, OrderedDict())
        limit = MAX_WITHOUT_TENANT if key.tenant is None else self._max_facts
        is_full = known is None and len(table) >= limit and not key.kind.is_ordered
        catch_all = self._catch_alls.get(scope)
        if is_full and merged.merge(catch_all) == catch_all:
            return ()  # It was folded before, and another node still publishes it.
        table[key.name] = merged
        table.move_to_end(key.name)
        if not is_full:
            return (key,)
        _, oldest = table.popitem(last=False)
        return (*self._merge(key._replace(name=CATCH_ALL), oldest), key)
