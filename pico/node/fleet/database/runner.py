"""Runs transactions in a thread, one after the other, so that the reactor never waits for the database."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final, NamedTuple, NoReturn, TypeVar

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IDelayedCall, IReactorFromThreads, IReactorTime
from twisted.python.failure import Failure

from pico.config.fleet import DatabaseAddress
from pico.node.fleet.database.connection import Connection, make_connection
from pico.node.fleet.database.transaction import DatabaseMoved, DatabaseUnavailable, Mode, Transaction

_T = TypeVar("_T")

#: Seconds for which a caller waits for a transaction by default.
TIMEOUT: Final = 5.0

#: Seconds after which a transaction is interrupted, so that a server that has vanished cannot block all others.
MAX_DURATION: Final = 15.0

#: The maximum number of transactions that wait for their turn.
MAX_WAITING: Final = 200


class _Job(NamedTuple):
    run: Callable[[], Any]
    result: Deferred[Any]


class Database:
    """The fleet's database, as the reactor's thread sees it."""

    def __init__(self, connection: Connection, clock: IReactorTime) -> None:
        """:param clock: normally the reactor. A simulated clock has no threads, so transactions then run at once."""
        self._connection = connection
        connection.max_seconds = MAX_DURATION
        self._clock = clock
        threads = IReactorFromThreads(clock, None)
        self._call_from_thread: Callable[..., None] | None = threads.callFromThread if threads is not None else None
        self._waiting: deque[_Job] = deque()
        self._running: _Job | None = None
        self._watchdog: IDelayedCall | None = None
        self._queue: SimpleQueue[_Job | None] = SimpleQueue()
        self._thread: Thread | None = None
        self._is_closed = False

    def run(
        self, work: Callable[[Transaction], _T], mode: Mode, *, timeout: float = TIMEOUT, create: bool = False
    ) -> Deferred[_T]:
        """Call ``work`` in another thread with a transaction; see :meth:`.Connection.transaction` for ``create``.

        The result fails with :class:`DatabaseUnavailable`, or with what ``work`` raises. After a timeout or a
        cancellation, a transaction that has not begun is dropped, but one that has begun may still be committed.
        """

        def attempt() -> _T:
            with self._connection.transaction(mode, create=create) as transaction:
                return work(transaction)

        def run() -> _T:
            try:
                return attempt()
            except DatabaseMoved as moved:
                # Every process switches by itself, including one that was replaced and reads no new address.
                self._connection = make_connection(DatabaseAddress(url=moved.url), self._clock.seconds)
                self._connection.max_seconds = MAX_DURATION
                return attempt()

        return self._submit(run, timeout)

    def compact(self) -> Deferred[None]:
        """Call :meth:`.Connection.compact` between two transactions."""
        return self._submit(self._connection.compact, 2 * MAX_DURATION)

    def _submit(self, run: Callable[[], _T], timeout: float) -> Deferred[_T]:
        self._waiting = deque(job for job in self._waiting if not job.result.called)
        if self._is_closed or len(self._waiting) >= MAX_WAITING:
            return fail(DatabaseUnavailable("the node is stopping" if self._is_closed else "it is overloaded"))
        result: Deferred[_T] = Deferred()
        result.addTimeout(timeout, self._clock, _timed_out)
        self._waiting.append(_Job(run, result))
        self._start_next()
        return result

    def close(self) -> None:
        """Fail all transactions, and close the connection without waiting for the server."""
        self._is_closed = True
        if self._running is not None:
            self._connection.interrupt()
        jobs = [*filter(None, [self._running]), *self._waiting]
        self._waiting.clear()
        self._stop_watchdog()
        for job in jobs:
            if not job.result.called:
                job.result.errback(DatabaseUnavailable("the node is stopping"))
        if self._thread is None:
            self._connection.close()
        self._queue.put(None)

    def _start_next(self) -> None:
        while self._running is None and self._waiting:
            job = self._waiting.popleft()
            if job.result.called:
                continue
            self._running = job
            if self._call_from_thread is None:
                self._finished(job, _outcome(job))
                continue
            self._watchdog = self._clock.callLater(MAX_DURATION, self._interrupt)
            if self._thread is None:
                # A daemon thread, because a server that does not respond must not keep the process from ending.
                self._thread = Thread(target=partial(self._work, self._call_from_thread), name="database", daemon=True)
                self._thread.start()
            self._queue.put(job)

    def _work(self, call_from_thread: Callable[..., None]) -> None:
        for job in iter(self._queue.get, None):
            call_from_thread(self._finished, job, _outcome(job))
        self._connection.close()

    def _finished(self, job: _Job, outcome: object) -> None:
        self._running = None
        self._stop_watchdog()
        if not job.result.called:
            job.result.callback(outcome)
        self._start_next()

    def _interrupt(self) -> None:
        # The transaction may go on with a new connection, which can hang too.
        self._watchdog = self._clock.callLater(MAX_DURATION, self._interrupt)
        self._connection.interrupt()

    def _stop_watchdog(self) -> None:
        if self._watchdog is not None and self._watchdog.active():
            self._watchdog.cancel()


def _outcome(job: _Job) -> object:
    try:
        return job.run()
    except Exception:
        return Failure()


def _timed_out(_: object, seconds: float) -> NoReturn:
    raise DatabaseUnavailable(f"it has not responded within {seconds:g}s")
