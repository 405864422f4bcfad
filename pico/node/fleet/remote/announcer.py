"""Tells the agents that are connected to this node the revision of their instructions, so that they check in.

Each change of instructions raises the database's count of changes, which the nodes gossip anyway. A node that hears a
new count asks the database which instructions have changed. The revisions of agents that have just connected are looked
up in batches, so a reconnecting fleet causes few queries, and an idle fleet none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.errors import RequestError
from pico.net.waiters import background
from pico.node.fleet.database.transaction import ALL_TENANTS, Row, Transaction
from pico.node.fleet.membership.ledger import CHECK_INTERVAL, Ledger
from pico.wire.check_in import REVISION

_log: Final = Logger(namespace="fleet")

#: The maximum number of agents in one query, and the seconds before each query.
_BATCH: Final = 500
_PAUSE: Final = 0.1

#: Sends a notice over one tunnel.
Notify = Callable[[str], object]


class Announcer:
    """Knows the tunnels of the agents that follow instructions."""

    def __init__(self, ledger: Ledger, clock: IReactorTime) -> None:
        self._ledger = ledger
        self._clock = clock
        #: The tunnels of each agent, by its ID.
        self._tunnels: dict[str, set[Notify]] = {}
        #: The agents with a tunnel that has not heard their revision yet.
        self._new: dict[str, None] = {}
        #: The count of changes up to which revisions have been announced; ``None`` before the first query.
        self._announced: int | None = None
        self._has_changes = False
        self._working: Deferred[None] | None = None

    def add(self, agent: str, notify: Notify) -> None:
        """Register a tunnel, unless it is known."""
        tunnels = self._tunnels.setdefault(agent, set())
        if notify not in tunnels:
            tunnels.add(notify)
            self._new[agent] = None
            self._wake()

    def remove(self, agent: str, notify: Notify) -> None:
        self._tunnels.get(agent, set()).discard(notify)
        if not self._tunnels.get(agent):
            self._tunnels.pop(agent, None)
            self._new.pop(agent, None)

    def database_changed(self) -> None:
        self._has_changes = True
        self._wake()

    def stop(self) -> None:
        self._tunnels.clear()
        if self._working is not None:
            self._working.cancel()

    def _wake(self) -> None:
        if not self._tunnels:
            self._announced = None
        elif self._ledger.keeps_records and (self._working is None or self._working.called):
            self._working = Deferred.fromCoroutine(self._work())
            background(self._working, _log, "announcing instructions")

    async def _work(self) -> None:
        while self._tunnels and (self._new or self._has_changes):
            await deferLater(self._clock, _PAUSE)
            agents = list(islice(self._new, _BATCH))
            self._has_changes = False
            for agent in agents:
                del self._new[agent]
            try:
                rows, self._announced, has_more = await self._ledger.read(
                    ALL_TENANTS, partial(_find_revisions, agents, self._announced)
                )
            except RequestError:
                rows = []
                has_more = True
                self._new |= dict.fromkeys(agent for agent in agents if agent in self._tunnels)
                await deferLater(self._clock, CHECK_INTERVAL)
            self._has_changes |= has_more
            for agent, revision in {row.agent: row.revision for row in rows}.items():
                for notify in list(self._tunnels.get(agent, ())):
                    notify(f"{REVISION}{revision}")


def _find_revisions(agents: Sequence[str], since: int | None, transaction: Transaction) -> tuple[list[Row], int, bool]:
    """Return the revisions of some agents and of those with a change after ``since``, the count up to which all changes
    are included, and whether there are more.
    """
    select = "SELECT agent, revision, changed FROM agent_instructions WHERE"
    named = transaction.execute(f"{select} agent IN ({', '.join('?' * len(agents))})", *agents) if agents else []
    if since is None:
        return named, transaction.changes, False
    changed = transaction.execute(f"{select} changed > ? ORDER BY changed LIMIT {_BATCH}", since)
    has_more = len(changed) == _BATCH
    return [*named, *changed], changed[-1].changed if has_more else transaction.changes, has_more
