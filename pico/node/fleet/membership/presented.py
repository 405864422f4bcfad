"""Compares the tokens that agents present with the records, which may come from a restored backup.

A token may belong to an agent without a record (:mod:`.unknown`), or know a later restriction (:mod:`.evidence`).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from pico.errors import RequestError
from pico.net.deadlines import Deadlines
from pico.net.waiters import background
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.evidence import note_tokens
from pico.node.fleet.membership.ledger import CHECK_INTERVAL, Ledger
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.membership.tokens import AgentClaims
from pico.node.fleet.membership.unknown import note_unknown, select_unknown

_log: Final = Logger(namespace="fleet")

#: The maximum numbers of tokens that wait to be looked up, and of tokens in one transaction.
_MAX_WAITING: Final = 50_000
_BATCH: Final = 500

#: Seconds between two transactions.
_PAUSE: Final = 1.0


class PresentedTokens:
    """Looks up the tokens in batches.

    :ivar unknown: the number of unknown agents about which the operator has to decide, as of the last look.
    :ivar waiting: the newest token of each agent that has not been looked up yet. Any thread may read an item.
    """

    def __init__(self, ledger: Ledger, removals: Removals, deadlines: Deadlines) -> None:
        self.unknown = 0
        self.waiting: dict[str, AgentClaims] = {}
        self._ledger = ledger
        self._removals = removals
        self._timer = deadlines.watch(self._look_up_due)
        self._is_due = False
        self._is_running = False

    def start(self) -> None:
        self._is_running = True
        self._schedule(_PAUSE)

    def stop(self) -> None:
        self._is_running = False
        self._timer.cancel()

    def add(self, claims: AgentClaims) -> None:
        if len(self.waiting) < _MAX_WAITING and claims.revision >= self.waiting.get(claims.sub, claims).revision:
            self.waiting[claims.sub] = claims
            self._schedule(_PAUSE)

    async def flush(self) -> None:
        """Compare all queued tokens with the records now. If the database fails, the rest stay queued."""
        for _ in range(0, len(self.waiting), _BATCH):
            if not await self._look_up_batch():
                return

    def _schedule(self, delay: float) -> None:
        if self._is_running and not self._is_due:
            self._is_due = True
            self._timer.set(delay)

    def _look_up_due(self) -> None:
        background(Deferred.fromCoroutine(self._look_up()), _log, "looking up the tokens of agents")

    async def _look_up(self) -> None:
        has_worked = await self._look_up_batch()
        self._is_due = False
        if self.waiting and has_worked:
            self._schedule(_PAUSE)
        elif self.waiting or self.unknown:
            self._schedule(CHECK_INTERVAL)  # An operator may decide at any node.

    async def _look_up_batch(self) -> bool:
        batch = list(islice(self.waiting.values(), _BATCH))
        successors: Sequence[AgentRecord] = ()
        try:
            if self._ledger.keeps_records:
                self.unknown, successors = await self._ledger.record(partial(self._record, batch))
        except RequestError:
            return False  # The ledger reports the problem.
        for claims in batch:
            if self.waiting.get(claims.sub) == claims:
                del self.waiting[claims.sub]
        for agent in successors:
            self._removals.remember_succession(agent)
        return True

    def _record(self, batch: Sequence[AgentClaims], transaction: Transaction) -> tuple[int, list[AgentRecord]]:
        """Return the number of undecided agents, and the result of :func:`.note_unknown`."""
        tokens = {claims.sub: claims for claims in batch}
        known = select_agents(transaction, f"id IN ({', '.join('?' * len(tokens))})", *tokens) if tokens else []
        note_tokens(transaction, [(agent, tokens.pop(agent.id)) for agent in known])
        successors = note_unknown(transaction, self._removals, list(tokens.values()))
        return len(select_unknown(transaction, self._removals, "adopted = 0")), successors
