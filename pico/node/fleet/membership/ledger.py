"""Decides whether this node's database can be trusted with the fleet, and keeps it in step with the nodes' facts.

The database counts the changes that must never be undone. Nodes remember its ID and the highest count, in ``state_dir``
and by gossip. A database with another ID or a lower count has been replaced or restored, however that was done. It may
list removed agents and used invitations as valid, so no agent joins or renews until an operator accepts it.
"""

from __future__ import annotations

import enum
import os
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from pico.base.state_files import Saver, json_file
from pico.config.fleet import DatabaseAddress
from pico.config.text import format_duration
from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadlines
from pico.net.waiters import background
from pico.node.facts import FactKey, Period
from pico.node.fleet.database.connection import DatabaseUnavailable, NoRecords, Transaction, make_connection
from pico.node.fleet.database.runner import TIMEOUT, Database
from pico.node.fleet.membership.records import AgentRecord, Observer, forget_old
from pico.node.fleet.membership.removals import Removals, record_facts, restricted_since

_log: Final = Logger(namespace="fleet")

_T = TypeVar("_T")

#: The file in ``state_dir`` with the database's ID and highest count.
MARK_FILE: Final = "fleet/database.json"

#: Seconds between two checks of the database.
CHECK_INTERVAL: Final = 5.0

#: Seconds between two deletions of old records. Ephemeral agents get this long to renew after an outage.
TIDY_INTERVAL: Final = 3600.0

#: The seconds by which the database's clock may differ from this node's. Tokens must not outlast a removal's fact.
MAX_CLOCK_DIFFERENCE: Final = 6 * 3600

#: What a node publishes instead of an ID if it has not reached its database yet, and if it has none.
_UNKNOWN: Final = "?"
_NOTHING: Final = "-"

_SET_URL: Final = "set database.url on every node to the same PostgreSQL database"
_ACCEPT: Final = "'pico database accept'"


class Mark(msgspec.Struct, frozen=True):
    """The ID of the fleet's database, and the highest count of changes that it has had."""

    id: str = _NOTHING
    changes: int = 0

    @property
    def is_lost(self) -> bool:
        """Whether the file was damaged. It may have had any count, so the mark stands for a database that is gone."""
        return self.id.startswith("lost-")


class Health(enum.Enum):
    """What a node has last found out about its database."""

    UNUSED = "unused"
    OK = "ok"
    UNREACHABLE = "unreachable"
    RESTORED = "restored"


class DatabaseProblem(RemoteProtocolError):
    """The database cannot be used. The detail may name its address, so it is only for operators, not for tenants."""


class Distrusted(DatabaseProblem):
    """The database responds, but has lost changes."""

    def __init__(self, detail: str) -> None:
        super().__init__(503, "database restored", detail)


class Accepted(NamedTuple):
    """What accepting a restored database has done."""

    lost_changes: int
    withdrawn_invitations: int
    removed_agents: list[str]


class Ledger:
    """The way to the fleet's database for everything else on a node.

    Methods that run a transaction raise :class:`RemoteProtocolError` with status 503 if the database cannot be used.

    :ivar address: where the database is; ``None`` if the node has none.
    :ivar mark: what the nodes remember of the database.
    :ivar problem: what is wrong with the database and what to do about it; empty if nothing is.
    :ivar observers: are called within the transaction of each join and each removal, in the database's thread.
    :ivar on_published: is called with the text that this node has to publish by gossip.
    """

    def __init__(
        self,
        address: DatabaseAddress | None,
        removals: Removals,
        *,
        is_default: bool,
        state_dir: str,
        saver: Saver,
        deadlines: Deadlines,
        time_of_day: Callable[[], float],
    ) -> None:
        """:param is_default: whether ``database.url`` is not set, so that the first invitation creates the database.
        :raises pico.errors.PicoError: the address cannot be used, or the state directory cannot be read.
        """
        self.address = address
        self.health = Health.UNUSED
        self.problem = ""
        self.observers: list[Observer] = []
        self.on_published: Callable[[str], object] = lambda text: None
        self._clock = deadlines.clock
        self._database = Database(make_connection(address, time_of_day), self._clock) if address else None
        self._removals = removals
        self._is_default = is_default
        self._saver = saver
        self._time_of_day = time_of_day
        self._file = json_file(Path(state_dir) / MARK_FILE, Mark, lambda modified: Mark(f"lost-{modified:.0f}", 1))
        self._has_file = bool(state_dir)
        self.mark = (self._file.load() if state_dir else None) or Mark()
        #: The ID of the database that this node reaches.
        self._reached = _UNKNOWN if address is not None and not is_default else _NOTHING
        #: What the other nodes publish, by their IDs.
        self._others: Mapping[str, str] = {}
        self._published = ""
        #: The count up to which the database's removals have become facts.
        self._learned = 0
        self._next_tidy = inf
        #: Whether a transaction has failed, so that the next check has to prove that the database can be written.
        self._has_failed = False
        self._timer = deadlines.watch(self.check)
        self._checking: Deferred[None] | None = None
        self._is_running = False

    @property
    def is_used(self) -> bool:
        """Whether this cluster has a fleet, or this node has a database for one."""
        return self.mark.id != _NOTHING or self._reached != _NOTHING

    def start(self) -> None:
        self._is_running = True
        self._publish()
        self.check()

    def stop(self) -> None:
        self._is_running = False
        self._timer.cancel()
        if self._database is not None:
            self._database.close()

    def notify(self, transaction: Transaction, agent: AgentRecord) -> None:
        """Tell the observers that an agent has joined or was removed."""
        for observer in self.observers:
            observer(transaction, agent)

    # Transactions

    async def run(self, work: Callable[[Transaction], _T], *, timeout: float = TIMEOUT, read_only: bool = False) -> _T:
        """Run a transaction that grants no access, and so also works on a restored database."""
        return await self._run(work, timeout, create=False, read_only=read_only)

    async def change(self, work: Callable[[Transaction], _T], *, timeout: float = TIMEOUT, create: bool = False) -> _T:
        """Run a transaction that relies on the records being complete.

        :param create: whether to create the default database if the cluster has never had one.
        """
        # A count that arrives later may be newer than the transaction's view, so only this one is compared.
        known, now = self.mark, self._time_of_day()

        def checked(transaction: Transaction) -> tuple[_T, Mark]:
            _check(transaction, known, now)
            return work(transaction), Mark(transaction.id, transaction.changes)

        result, mark = await self._run(checked, timeout, create=(create or not self._is_default) and not known.changes)
        if self.mark.id in (known.id, mark.id):
            self._remember(mark)
        return result

    async def accept(self) -> Accepted:
        """Trust the database as it is. Open invitations are withdrawn, and known removals are applied again."""
        known, facts = self.mark, self._removals.all()
        result, mark = await self._run(partial(_accept, known, facts, self.notify), 3 * TIMEOUT, create=True)
        self._remember(mark)
        self._learned = 0
        self._report(Health.OK)
        return result

    async def _run(
        self, work: Callable[[Transaction], _T], timeout: float, *, create: bool, read_only: bool = False
    ) -> _T:
        if self._database is None:
            raise RemoteProtocolError(409, "no database", f"this node has no database; set state_dir, or {_SET_URL}")

        def noting_id(transaction: Transaction) -> _T:
            self._reached = transaction.id
            return work(transaction)

        try:
            return await self._database.run(noting_id, timeout=timeout, create=create, read_only=read_only)
        except DatabaseUnavailable as error:
            self._has_failed = True
            if isinstance(error, NoRecords):
                # The next check creates the tables in a new database that the operator has configured.
                self._reached = _NOTHING if self._is_default or self.mark.changes else _UNKNOWN
                if self.mark.changes:
                    raise Distrusted(self._lost(f"cannot be used: {error}")) from None
            advice = "check state_dir" if self._is_default else "check the database and database.url"
            detail = f"cannot use the database {self.address!r}: {error}; {advice}"
            raise DatabaseProblem(503, "database unavailable", detail) from None
        finally:
            self._publish()

    def _lost(self, reason: str) -> str:
        advice = f"copy the fleet's records into it with 'pico database copy', or start again with {_ACCEPT}"
        return f"the database {self.address!r} {reason}; {_SET_URL if self._is_default and self._others else advice}"

    # The periodic check

    def check(self) -> None:
        """Check the database now, and exchange removals with it."""
        if not self._is_running or (self._checking is not None and not self._checking.called):
            return
        self._timer.set(CHECK_INTERVAL)
        # Another process of this node may create the default database at any time.
        if self.address is not None and (self.is_used or os.path.exists(self.address.path)):
            self._checking = Deferred.fromCoroutine(self._check())
            background(self._checking, _log, "checking the database")

    async def _check(self) -> None:
        facts, learned, now = self._removals.unrecorded(), self._learned, self._clock.seconds()
        tidies, must_write, self._has_failed = now >= self._next_tidy, self._has_failed, False

        def exchange(transaction: Transaction) -> tuple[int, list[AgentRecord]]:
            if must_write:
                # SQLite would skip a write that changes nothing.
                transaction.execute_many("UPDATE fleet SET changes = changes + ?", [(1,), (-1,)])
            record_facts(transaction, facts, self.notify)
            if tidies:
                forget_old(transaction, ephemeral=True)
            changes = transaction.changes
            return changes, restricted_since(transaction, learned) if changes > learned else []

        try:
            self._learned, agents = await self.change(exchange)
        except RemoteProtocolError as error:
            self._next_tidy = inf
            if self._is_running:
                self._removals.prolong()
                self._report(Health.RESTORED if isinstance(error, Distrusted) else Health.UNREACHABLE, error.detail)
        else:
            if tidies or self._next_tidy == inf:
                self._next_tidy = now + TIDY_INTERVAL
            self._removals.learn(agents)
            self._removals.recorded(facts)
            self._report(Health.OK)
        if self._is_running:
            self._timer.set(CHECK_INTERVAL)

    def _report(self, health: Health, problem: str = "") -> None:
        if problem and health is not self.health:
            _log.warn("{problem}; until then, agents cannot join or renew their tokens", problem=problem)
        elif self.problem and not problem:
            _log.info("the database can be used again")
        self.health, self.problem = health, problem

    # What the nodes remember

    def use_others(self, published: Mapping[str, str]) -> None:
        """Learn what the other active nodes publish, by their IDs; an empty text for a node that publishes nothing."""
        self._others = published
        for text in published.values():
            name, changes, *_ = [*text.split(" "), ""]
            other = Mark(name, int(changes) if changes.isdigit() else 0)
            is_later = other.id == self.mark.id and other.changes > self.mark.changes
            is_better = not self.mark.changes or (self.mark.is_lost and not other.is_lost)
            if is_later or (is_better and other.changes):
                self._remember(other)

    def check_shared(self) -> None:
        """Refuse an operator's command unless all active nodes use one database.

        :raises RemoteProtocolError: with status 409.
        """
        for node, text in sorted(self._others.items()):
            reached = [*text.split(" "), _NOTHING, _NOTHING, _NOTHING][2] if text else _NOTHING
            ids = {reached, self._reached} - {_UNKNOWN}
            if _NOTHING in ids or len(ids) > 1:
                detail = f"this node and node {node} do not share a database; {_SET_URL}"
                if self.health is Health.RESTORED:
                    raise Distrusted(self.problem)
                raise RemoteProtocolError(409, "no shared database", detail)

    def _remember(self, mark: Mark) -> None:
        if mark.id == self.mark.id and mark.changes <= self.mark.changes:
            return
        if mark.id != self.mark.id:
            self._learned = 0
        self.mark = mark
        self._publish()
        if self._has_file:
            consequence = "a restart may make this node overlook a restored database"
            self._saver.attempt(self._file.path, partial(self._file.save, self._merge, consequence))

    def _merge(self, stored: Mark | None) -> Mark:
        is_later = stored is not None and stored.id == self.mark.id and stored.changes > self.mark.changes
        return stored if stored is not None and is_later else self.mark

    def _publish(self) -> None:
        text = f"{self.mark.id} {self.mark.changes} {self._reached}" if self.is_used else ""
        if text != self._published and self._is_running:
            self._published = text
            self.on_published(text)


def _lost_changes(transaction: Transaction, known: Mark) -> int:
    if transaction.id == known.id:
        return max(known.changes - transaction.changes, 0)
    return 0 if transaction.replaces == known.id else known.changes


def _check(transaction: Transaction, known: Mark, now: float) -> None:
    lost = _lost_changes(transaction, known)
    if lost and known.is_lost:
        raise Distrusted(
            f"{MARK_FILE} in state_dir was damaged, so the node cannot tell whether an old backup was restored; check "
            f"'pico fleet list', and run {_ACCEPT}"
        )
    if lost and transaction.id != known.id:
        raise Distrusted(
            "the database is not the one that the nodes remember; correct database.url, copy the fleet's records into "
            f"it with 'pico database copy', or run {_ACCEPT}"
        )
    if lost:
        raise Distrusted(
            f"the database lacks the last {lost} joins, removals or other changes, so a backup was restored; restore a "
            f"newer backup, or check 'pico fleet list' and run {_ACCEPT}"
        )
    if abs(transaction.now - now) > MAX_CLOCK_DIFFERENCE:
        difference = format_duration(int(abs(transaction.now - now)))
        detail = f"the clocks of this node and of the database differ by {difference}; correct them"
        raise RemoteProtocolError(503, "wrong clock", detail)


def _accept(
    known: Mark, facts: Mapping[FactKey, Period], observer: Observer, transaction: Transaction
) -> tuple[Accepted, Mark]:
    transaction.lock()
    lost = _lost_changes(transaction, known)
    if not lost:
        raise RemoteProtocolError(409, "nothing to accept", "the database has all changes that the nodes remember")
    if transaction.id != known.id:
        transaction.execute("UPDATE fleet SET replaces = ?", known.id)
    transaction.changes = max(transaction.changes, known.changes)
    transaction.count_change()
    withdrawn = transaction.execute(
        "UPDATE invitations SET withdrawn = ? WHERE withdrawn IS NULL AND used < uses AND expires > ? RETURNING id",
        transaction.now,
        transaction.now,
    )
    removed = record_facts(transaction, facts, observer)
    return Accepted(lost, len(withdrawn), removed), Mark(transaction.id, transaction.changes)
