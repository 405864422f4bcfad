"""The only way to the fleet's database on a node. It notices restores and failures, whatever work runs into them.

Each transaction that may change access runs in this order, under the database's lock:

1. It is refused if the database lacks changes that the nodes remember; see :mod:`.mark`.
2. It writes the removals and restrictions that only the nodes have, so that its work sees them.
3. It does its work.
4. It reads the removals and restrictions that only the database has, which become facts after the commit.

So no caller has to finish a change. If a commit's result is lost, the periodic check performs the last step.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from typing import Final, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from pico.base.notifier import Notifier
from pico.config.fleet import DatabaseAddress
from pico.config.text import format_duration
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.net.deadlines import Deadlines
from pico.net.waiters import background
from pico.node.fleet.database.backup import LOST_CHANGES, time_of_backup
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.runner import TIMEOUT, Database
from pico.node.fleet.database.transaction import (
    ALL_TENANTS,
    DamagedRecord,
    DatabaseUnavailable,
    Mode,
    NoRecords,
    TenantScope,
    Transaction,
)
from pico.node.fleet.membership.evidence import apply_tokens, awaited_agents
from pico.node.fleet.membership.failures import Failures
from pico.node.fleet.membership.invitations import withdraw_invitations
from pico.node.fleet.membership.mark import ACCEPT, NOTHING, Mark, MarkFile
from pico.node.fleet.membership.records import AgentRecord, Trigger, forget_old
from pico.node.fleet.membership.removals import (
    Removals,
    changes_since,
    keep_successors_private,
    record_facts,
    record_restore,
)
from pico.node.fleet.membership.unknown import select_unknown
from pico.node.fleet.model import Acceptance, DatabaseHealth, full_name

_log: Final = Logger(namespace="fleet")

_T = TypeVar("_T")

#: Seconds between two checks of the database.
CHECK_INTERVAL: Final = 5.0

#: Seconds between two deletions of old records. Ephemeral agents get this long to renew after an outage.
TIDY_INTERVAL: Final = 3600.0

#: The seconds by which the database's clock may differ from this node's. Tokens must not outlast a removal's fact.
MAX_CLOCK_DIFFERENCE: Final = 6 * 3600

#: What a node publishes instead of an ID if it has not reached its database yet.
_UNKNOWN: Final = "?"

_SET_URL: Final = "set database.url on every node to the same PostgreSQL database"


class DatabaseProblem(Unavailable):
    """The database cannot be used. The detail may name its address, so it is only for operators, not for tenants."""


class Distrusted(DatabaseProblem):
    """The database responds, but has lost changes."""

    def __init__(self, detail: str) -> None:
        super().__init__("database restored", detail)


class Ledger:
    """Runs the transactions of a node. Its methods raise :class:`Unavailable` if the database
    cannot be used.

    :ivar address: where the database is; ``None`` if the node has none.
    :ivar problem: what is wrong with the database and what to do about it; empty if nothing is.
    :ivar restored: reports that the database has turned out to be an earlier copy.
    """

    def __init__(
        self,
        address: DatabaseAddress | None,
        removals: Removals,
        *,
        is_default: bool,
        state_dir: str,
        triggers: Sequence[Trigger],
        chores: Sequence[Callable[[Transaction], object]],
        publish: Callable[[str], object],
        deadlines: Deadlines,
        time_of_day: Callable[[], float],
    ) -> None:
        """:param is_default: whether ``database.url`` is not set, so that the first invitation creates the database.
        :param triggers: are called within the transaction of each join and each removal, in the database's thread.
        :param chores: are called within the transaction of each periodic check, and write only if something is due.
        :param publish: is called with the text that this node has to publish by gossip.
        :raises pico.errors.PicoError: the address cannot be used, or the state directory cannot be read.
        """
        self.address = address
        self.health = DatabaseHealth.UNUSED
        self.problem = ""
        self.restored: Notifier[[]] = Notifier()
        self._triggers = triggers
        self._chores = chores
        self._publish_text = publish
        self._clock = deadlines.clock
        self._database = Database(make_connection(address, time_of_day), self._clock) if address else None
        self._removals = removals
        self._is_default = is_default
        self._time_of_day = time_of_day
        self._file = MarkFile(state_dir, self._clock)
        self._failures = Failures()
        #: The ID of the database that this node reaches.
        self._reached = _UNKNOWN if address is not None and not is_default else NOTHING
        #: What the other nodes publish, by their IDs.
        self._others: Mapping[str, str] = {}
        self._published = ""
        #: The state of the database up to which its removals and restrictions have become facts.
        self._learned = Mark()
        self._next_tidy = inf
        #: Whether a transaction has failed, so that the next check has to prove that the database can be written.
        self._has_failed = False
        self._timer = deadlines.watch(self._check_due)
        self._checking: Deferred[None] | None = None
        self._is_running = False

    @property
    def mark(self) -> Mark:
        """What the nodes remember of the database."""
        return self._file.mark

    @property
    def is_used(self) -> bool:
        """Whether this cluster has a fleet, or this node has a database for one."""
        return self.mark.id != NOTHING or self._reached != NOTHING

    @property
    def keeps_records(self) -> bool:
        """Whether there is a fleet, and this node has a database for it."""
        return self.address is not None and self.is_used

    def start(self) -> None:
        self._is_running = True
        self._publish()
        self._check_due()

    @property
    def is_checking(self) -> bool:
        """Whether a check is in progress, from which the node learns the removals that it has missed."""
        return self._checking is not None and not self._checking.called

    def stop(self) -> None:
        self._is_running = False
        self._timer.cancel()
        if self._database is not None:
            self._database.close()
        self._file.save(wait=True)

    def run_triggers(self, transaction: Transaction, agent: AgentRecord) -> None:
        """Update the tables that depend on an agent that has just joined or was just removed."""
        for trigger in self._triggers:
            trigger(transaction, agent)

    def note_outcome(self, work: str, error: Exception | None) -> None:
        """Report the result of a part of a transaction, which can fail while the transaction goes on."""
        if error is None:
            self._failures.succeeded(work)
        else:
            self._failed(work, error)

    def note_repair(self, record_id: str) -> None:
        """Stop reporting a damaged record, because it was rewritten or removed."""
        self._failures.forget(record_id)

    # Transactions

    async def read(self, tenant: TenantScope, work: Callable[[Transaction], _T], *, timeout: float = TIMEOUT) -> _T:
        """Read a snapshot of the records of a tenant, of several, or of ``ALL_TENANTS``. The database may be a restored
        backup, so the result must not decide about access.
        """
        return await self._run(_name_of(work), partial(_confined, tenant, work), Mode.READ, timeout)

    async def record(self, work: Callable[[Transaction], _T], *, timeout: float = TIMEOUT) -> _T:
        """Write the history of all tenants. It grants no access, so this also works on a restored database."""
        return await self._run(_name_of(work), work, Mode.RECORD, timeout)

    async def change(
        self, tenant: str, work: Callable[[Transaction], _T], *, timeout: float = TIMEOUT, create: bool = False
    ) -> _T:
        """Change the records of a tenant or of ``ALL_TENANTS``, or grant access on the basis of the records.

        :param create: whether to create the default database if the cluster has never had one.
        """

        def checked(transaction: Transaction, known: Mark) -> _T:
            if problem := known.why_distrusted(transaction):
                raise Distrusted(problem)
            self._check_clock(transaction)
            record_facts(transaction, facts, self._time_of_day(), self.run_triggers)
            return _confined(tenant, work, transaction)

        facts = self._removals.unrecorded()
        create = (create or not self._is_default) and not self.mark.changes
        result = await self._change(_name_of(work), checked, timeout, create)
        self._removals.recorded(facts)
        return result

    async def accept(self, complete: Callable[[Transaction], list[str]]) -> Acceptance:
        """Trust the database as it is. Open invitations are withdrawn, known removals and restrictions are applied
        again, and all agents have to get a new token.

        :param complete: adds the agents that the operator has adopted, and returns their names.
        """

        def accept(transaction: Transaction, known: Mark) -> Acceptance:
            lost = known.lost_changes(transaction)
            if not lost:
                detail = "the database has all changes that the nodes remember"
                raise RemoteProtocolError(409, "nothing to accept", detail)
            self._check_clock(transaction)
            if time_of_backup(transaction):
                lost = max(known.changes - transaction.changes, 0)  # There may have been more.
            record_restore(transaction, known.changes, facts)
            if known.changes and transaction.id != known.id:
                transaction.execute("UPDATE fleet SET replaces = ?", known.id)
            withdrawn = withdraw_invitations(transaction, "1 = 1")
            adopted = complete(transaction)
            removed, restricted = record_facts(transaction, facts, self._time_of_day(), self.run_triggers)
            restricted = list(dict.fromkeys([*restricted, *apply_tokens(transaction)]))
            unknown = [each.claims for each in select_unknown(transaction, self._removals, "1 = 1")]
            return Acceptance(
                lost_changes=lost if lost < LOST_CHANGES else 0,
                withdrawn_invitations=len(withdrawn),
                removed_agents=removed,
                restricted_agents=restricted,
                adopted_agents=adopted,
                unknown_agents=[full_name(each.tenant, each.name) for each in unknown],
                awaited_agents=awaited_agents(transaction),
            )

        facts = self._removals.all()
        result = await self._change(_name_of(accept), accept, 3 * TIMEOUT, create=True)
        self._report(DatabaseHealth.OK)
        return result

    async def compact(self) -> None:
        """Remove what is left of deleted rows from the database's files; see :meth:`.Connection.compact`."""
        try:
            if self._database is not None:
                await self._database.compact()
        except DatabaseUnavailable as error:
            raise DatabaseProblem("database unavailable", f"cannot compact {self.address!r}: {error}") from None

    async def _change(self, name: str, work: Callable[[Transaction, Mark], _T], timeout: float, create: bool) -> _T:
        def run(transaction: Transaction) -> tuple[_T, Mark, Mark, tuple[list[AgentRecord], list[tuple[int, float]]]]:
            # Nodes hear of a count only after its commit, and this transaction has the lock. So the database must have
            # every count that is known by now.
            known = self.mark
            learned = self._learned
            result = work(transaction, known)
            since = learned.changes if learned.id == transaction.id else 0
            changes = changes_since(transaction, since)
            if keep_successors_private(transaction, changes[0]):
                changes = changes_since(transaction, since)
            return result, known, Mark(transaction.id, transaction.changes), changes

        result, known, mark, changes = await self._run(name, run, Mode.CHANGE, timeout, create)
        self._removals.learn(*changes)
        self._learned = mark
        if self.mark.id in (known.id, mark.id):
            self._remember(mark)
        return result

    def _check_clock(self, transaction: Transaction) -> None:
        difference = abs(transaction.now - self._time_of_day())
        if difference > MAX_CLOCK_DIFFERENCE:
            detail = f"the clocks of this node and of the database differ by {format_duration(int(difference))}"
            raise Unavailable("wrong clock", f"{detail}; correct them")

    async def _run(
        self, name: str, work: Callable[[Transaction], _T], mode: Mode, timeout: float, create: bool = False
    ) -> _T:
        """:param name: tells this kind of work from others, whose success says nothing about it."""
        if self._database is None:
            raise RequestError(409, "no database", f"this node has no database; set state_dir, or {_SET_URL}")

        def run(transaction: Transaction) -> _T:
            self._reached = transaction.id
            try:
                return work(transaction)
            finally:
                problems.extend(transaction.problems)
                failures.update(transaction.failures)

        problems: list[str] = []
        failures: dict[str, Exception] = {}
        try:
            result = await self._database.run(run, mode, timeout=timeout, create=create)
        except (RequestError, CancelledError):
            raise
        except Exception as error:
            raise self._failed(name, error) from None
        finally:
            for problem in problems:
                self._note_lasting(problem, DamagedRecord(problem))
            for part, failure in failures.items():
                self._note_lasting(part, failure)
            self._publish()
        self._failures.succeeded(name)
        return result

    def _failed(self, name: str, error: Exception) -> DatabaseProblem:
        """Note that a transaction has failed, and return the error for its caller."""
        self._has_failed = True
        if isinstance(error, NoRecords):
            # The next check creates the tables in a new database that the operator has configured.
            self._reached = NOTHING if self._is_default or self.mark.changes else _UNKNOWN
            if self.mark.changes:
                return Distrusted(self._lost(f"cannot be used: {error}"))
        # While the periodic check fails, its message stands for all other failures.
        is_own = self._is_running and self.health is not DatabaseHealth.UNREACHABLE and name != _name_of(_probe)
        problem = self._diagnose(name, error)
        if is_own:
            self._failures.failed(name, problem.detail, self._clock.seconds())
        return problem

    def _note_lasting(self, name: str, error: Exception) -> None:
        self._failures.failed(name, self._diagnose(name, error).detail, self._clock.seconds(), is_lasting=True)

    def _diagnose(self, name: str, error: Exception) -> DatabaseProblem:
        """Blame a record, the database or Pico for an error, and log the traceback if it is a bug in Pico."""
        if isinstance(error, DamagedRecord):
            detail = f"in the database {self.address!r}, {error}; correct or remove that record"
            return DatabaseProblem("database unavailable", detail)
        if isinstance(error, DatabaseUnavailable):
            advice = "check state_dir" if self._is_default else "check the database and database.url"
            detail = f"cannot use the database {self.address!r}: {error}; {advice}"
            return DatabaseProblem("database unavailable", detail)
        self._failures.log_bug(name, error)
        detail = f"a bug in Pico has raised {type(error).__name__}; please report it, with the node's log"
        return DatabaseProblem("internal error", detail)

    def _lost(self, reason: str) -> str:
        advice = f"copy the fleet's records into it with 'pico database copy', or start again with {ACCEPT}"
        return f"the database {self.address!r} {reason}; {_SET_URL if self._is_default and self._others else advice}"

    # The periodic check

    def _check_due(self) -> None:
        if not self._is_running or self.is_checking:
            return
        self._timer.set(CHECK_INTERVAL)
        self._file.save()
        # Another process of this node may create the default database at any time.
        if self.address is not None and (self.is_used or os.path.exists(self.address.path)):
            self._checking = Deferred.fromCoroutine(self._check())
            background(self._checking, _log, "checking the database")

    async def _check(self) -> None:
        now = self._clock.seconds()
        tidies = now >= self._next_tidy
        must_write = self._has_failed
        self._has_failed = False
        try:
            await self.change(ALL_TENANTS, partial(_probe, must_write, self._chores))
        except RequestError as error:
            self._next_tidy = inf
            self._failures.clear()
            if self._is_running:
                self._removals.prolong()
                self._report(
                    DatabaseHealth.RESTORED if isinstance(error, Distrusted) else DatabaseHealth.UNREACHABLE,
                    error.detail,
                )
        else:
            if tidies or self._next_tidy == inf:
                self._next_tidy = now + TIDY_INTERVAL
            if tidies:
                await self._tidy()
            problem = self._failures.lasting(now)
            self._report(DatabaseHealth.FAILING if problem else DatabaseHealth.OK, problem)
        if self._is_running:
            self._timer.set(CHECK_INTERVAL)

    async def _tidy(self) -> None:
        try:
            await self.change(ALL_TENANTS, forget_old)
        except RequestError:
            self._next_tidy = self._clock.seconds()

    def _report(self, health: DatabaseHealth, problem: str = "") -> None:
        if problem and health not in (self.health, DatabaseHealth.FAILING):
            _log.warn("{problem}; until then, agents cannot join or renew their tokens", problem=problem)
        elif self.problem and not problem:
            _log.info("the database can be used again")
        is_news = health is not self.health
        self.health = health
        self.problem = problem
        if is_news and health is DatabaseHealth.RESTORED:
            self.restored.notify()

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

        :raises RequestError: with status 409.
        """
        for node, text in sorted(self._others.items()):
            reached = [*text.split(" "), NOTHING, NOTHING, NOTHING][2] if text else NOTHING
            ids = {reached, self._reached} - {_UNKNOWN}
            if NOTHING in ids or len(ids) > 1:
                detail = f"this node and node {node} do not share a database; {_SET_URL}"
                if self.health is DatabaseHealth.RESTORED:
                    raise Distrusted(self.problem)
                raise RequestError(409, "no shared database", detail)

    def _remember(self, mark: Mark) -> None:
        if mark.id != self.mark.id or mark.changes > self.mark.changes:
            self._file.mark = mark
            self._publish()
            self._file.save()

    def _publish(self) -> None:
        text = f"{self.mark.id} {self.mark.changes} {self._reached}" if self.is_used else ""
        if text != self._published and self._is_running:
            self._published = text
            self._publish_text(text)


def _name_of(work: Callable[..., object]) -> str:
    function = work.func if isinstance(work, partial) else work
    return f"{function.__module__}.{function.__qualname__}"


def _confined(tenant: TenantScope, work: Callable[[Transaction], _T], transaction: Transaction) -> _T:
    with transaction.of_tenant(tenant):
        return work(transaction)


def _probe(must_write: bool, chores: Sequence[Callable[[Transaction], object]], transaction: Transaction) -> None:
    if must_write:
        with transaction.uncounted():
            # SQLite would skip a write that changes nothing.
            transaction.execute_many("UPDATE fleet SET changes = changes + ?", [(1,), (-1,)])
    for chore in chores:
        outcome = transaction.attempt(partial(chore, transaction))
        if isinstance(outcome, Exception):
            transaction.failures[_name_of(chore)] = outcome
