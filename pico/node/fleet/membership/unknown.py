"""The agents that have a genuine token but no record, because they joined after the backup that was restored.

Nodes list them from their tokens, in a table that grants no access. Only an operator can adopt one, because the agent
may have been removed after the backup. Adoption writes a record with exactly the key and the permissions of the token.

A row of ``unknown_agents`` has the ``claims`` of the agent's latest token, which ``expires`` then, when a node has last
``seen`` it, and whether it is ``adopted`` as soon as the database may be changed. A row stays until the agent is
adopted, or has not been seen for :data:`.records.RETENTION`. A removal is a fact, which hides the row.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from pico.errors import RequestError
from pico.net.deadlines import Deadlines
from pico.net.waiters import background
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.ledger import CHECK_INTERVAL, Ledger
from pico.node.fleet.membership.records import (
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

_log: Final = Logger(namespace="fleet")

#: Seconds for which an expired token still lists its agent. The record of a removed agent lasts longer than that.
_MAX_AGE: Final = 60 * 86_400

#: The maximum numbers of tokens that wait to be looked up, of tokens in one transaction, and of rows.
_MAX_WAITING: Final = 50_000
_BATCH: Final = 500
_MAX_ROWS: Final = 100_000

#: Seconds between two transactions.
_PAUSE: Final = 1.0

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
    transaction.count_change()
    if same_key is not None:
        update_agent(transaction, same_key, key=None)
    insert(transaction, "agents", agent)
    transaction.execute("DELETE FROM unknown_agents WHERE id = ?", agent.id)
    trigger(transaction, agent)
    return agent


class UnknownAgents:
    """Looks up the tokens that agents present, in batches, and records those that the database does not know.

    :ivar count: the number of unknown agents about which the operator has to decide, as of the last look.
    """

    def __init__(self, ledger: Ledger, removals: Removals, deadlines: Deadlines) -> None:
        self.count = 0
        self._ledger = ledger
        self._removals = removals
        self._waiting: dict[str, AgentClaims] = {}
        self._timer = deadlines.watch(self._look_up_due)
        self._is_due = False
        self._is_running = False

    def start(self) -> None:
        self._is_running = True
        self._schedule(_PAUSE)

    def stop(self) -> None:
        self._is_running = False
        self._timer.cancel()

    def token_presented(self, claims: AgentClaims) -> None:
        # An ephemeral agent is forgotten on purpose, and joins again by itself.
        if not claims.ephemeral and len(self._waiting) < _MAX_WAITING:
            self._waiting[claims.sub] = claims
            self._schedule(_PAUSE)

    def _schedule(self, delay: float) -> None:
        if self._is_running and not self._is_due:
            self._is_due = True
            self._timer.set(delay)

    def _look_up_due(self) -> None:
        background(Deferred.fromCoroutine(self._look_up()), _log, "looking for unknown agents")

    async def _look_up(self) -> None:
        batch = dict(islice(self._waiting.items(), _BATCH))
        delay = _PAUSE
        try:
            if self._ledger.keeps_records:
                self.count = await self._ledger.record(partial(self._record, list(batch.values())))
            for agent_id in batch:
                del self._waiting[agent_id]
        except RequestError:
            delay = CHECK_INTERVAL  # The ledger reports the problem.
        self._is_due = False
        if self._waiting:
            self._schedule(delay)
        elif self.count:
            self._schedule(CHECK_INTERVAL)  # An operator may decide at any node.

    def _record(self, batch: Sequence[AgentClaims], transaction: Transaction) -> int:
        """Add or renew the rows for some tokens, and return the number of undecided agents."""
        # An agent may have been removed while its token has waited, and its whole tenant may have been erased.
        members = [each for each in batch if each.generation >= self._removals.generation_of(each.tenant, each.name)]
        recent = {claims.sub: claims for claims in members if claims.exp > transaction.now - _MAX_AGE}
        if recent:
            query = f"SELECT id FROM agents WHERE id IN ({', '.join('?' * len(recent))})"
            for row in transaction.execute(query, *recent):
                del recent[row.id]
        ((total,),) = transaction.execute("SELECT count(*) FROM unknown_agents")
        rows = [
            (
                each.sub,
                each.tenant,
                each.name,
                each.key,
                each.exp,
                msgspec.json.encode(each).decode(),
                transaction.now,
                0,
            )
            for each in recent.values()
        ]
        if rows and total < _MAX_ROWS:
            transaction.insert("unknown_agents", "id, tenant, name, key, expires, claims, seen, adopted", rows, _UPDATE)
        return len(select_unknown(transaction, self._removals, "adopted = 0"))
