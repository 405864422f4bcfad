"""The part of a node that finishes the erasure of a tenant; see :mod:`pico.node.fleet.history.erasure`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from pico.errors import RequestError
from pico.net.waiters import background
from pico.node.facts import FactKey, FactKind
from pico.node.fleet.history.erasure import ERASED, delete_late_rows
from pico.node.fleet.membership.ledger import Ledger
from pico.node.server.history import HistoryPart
from pico.node.server.part import Part
from pico.node.server.shared import Node

_log: Final = Logger(namespace="fleet")

#: The number of times that a node cleans up after it has learned of an erasure, and the seconds between them. Together
#: they outlast the interval at which nodes write their usage.
ROUNDS: Final = 5
INTERVAL: Final = 10.0

#: Seconds after an erasure for which a node that starts cleans up again, because it may have been stopped too early.
_RECENT: Final = 86_400


class Erasures(Part):
    """Deletes the rows that nodes write while an erased tenant's tunnels close, and forgets the tenant's endpoints.

    The endpoints are forgotten only while no node has a tunnel of the tenant, so no tunnel becomes public.
    """

    def __init__(
        self, node: Node, ledger: Ledger, history: HistoryPart, forgetters: Sequence[Callable[[str], None]]
    ) -> None:
        """:param forgetters: each makes this node forget something about the endpoints of a tenant."""
        self._node = node
        self._ledger = ledger
        self._history = history
        self._forgetters = forgetters
        #: For each unfinished erasure, the tenant, the time of the erasure and the number of rounds that are left.
        self._pending: dict[str, tuple[int, int]] = {}
        self._timer = node.deadlines.watch(self._round_due)
        self._working: Deferred[None] | None = None
        self._is_running = False
        recent = node.time_of_day() - _RECENT
        stored = node.facts.items([FactKind.REMOVED_AGENT])
        self._facts_changed([key for key, period in stored if period.recorded > recent])
        node.facts.changed.subscribe(self._facts_changed)

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        for key in keys:
            period = self._node.facts.get(key)
            if key.kind is FactKind.REMOVED_AGENT and key.name == ERASED and key.tenant and period is not None:
                if self._is_running:
                    self._history.forget_usage(key.tenant, period.recorded)
                    self._timer.set(INTERVAL)
                self._pending[key.tenant] = (period.recorded, ROUNDS)

    def _round_due(self) -> None:
        if self._pending:
            self._timer.set(INTERVAL)
            if self._ledger.keeps_records and (self._working is None or self._working.called):
                self._working = Deferred.fromCoroutine(self._clean_up())
                background(self._working, _log, "erasing a tenant")

    async def _clean_up(self) -> None:
        with suppress(RequestError):  # The ledger reports the problem, and the round is repeated.
            for tenant, (erased, rounds) in list(self._pending.items()):
                if await self._ledger.record(partial(delete_late_rows, tenant, erased)):
                    for forget in self._forgetters:
                        forget(tenant)
                if self._pending[tenant] == (erased, rounds):
                    self._pending[tenant] = (erased, rounds - 1)
            finished = [tenant for tenant, (_, rounds) in self._pending.items() if rounds <= 0]
            for tenant in finished:
                del self._pending[tenant]
            if finished:
                await self._compact()

    async def _compact(self) -> None:
        try:
            await self._ledger.compact()
        except RequestError as error:
            _log.warn("{problem}; run 'pico fleet erase' again", problem=error.detail)

    # Part

    async def start(self) -> None:
        self._is_running = True
        self._timer.set(INTERVAL)

    async def close(self) -> None:
        self._is_running = False
        self._timer.cancel()
        if self._working is not None:
            self._working.cancel()
