"""Delivers the fleet's events to one receiver, at least once, and in order for each agent.

The table ``deliveries`` is an outbox that all nodes with this receiver share. A node claims a delivery by moving its
``due`` time into the future, and deletes it after a 2xx response. So if the node dies, another node repeats the
delivery with the same ID. Only an agent's oldest delivery can be claimed. No transaction is open during a request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.logger import Logger
from twisted.web.http_headers import Headers

from pico import __version__
from pico.errors import PicoError, RemoteProtocolError
from pico.net.waiters import background
from pico.net.web_client import WebClient
from pico.node.fleet.database.connection import Transaction
from pico.node.fleet.history.events import Event, last_event, select_events
from pico.node.fleet.history.messages import Destination
from pico.node.fleet.membership.ledger import Ledger

_log: Final = Logger(namespace="fleet")

#: Seconds for which a delivery is retried.
RETRY_PERIOD: Final = 3 * 86_400

#: The seconds before the first retry, which double with each attempt, and their maximum.
FIRST_RETRY: Final = 5.0
MAX_RETRY: Final = 300.0

#: Seconds in which a receiver must respond, and seconds after which another node may repeat a claimed delivery.
TIMEOUT: Final = 10.0
_CLAIM: Final = 3 * TIMEOUT

#: The number of events that a node sends to a webhook at the same time. Chats get one at a time.
_CONCURRENCY: Final = 8

#: The maximum number of events that one transaction adds to the outbox.
_MAX_QUEUED: Final = 5000

_MAX_RESPONSE: Final = 1024 * 1024

#: Seconds after which a receiver's row is marked as used again.
_RENEW_AFTER: Final = 3600.0


class _Claim(NamedTuple):
    event: Event
    attempts: int


class Courier:
    """Sends events to one receiver.

    :ivar destination: the receiver's settings, which a reload may replace.
    :ivar problem: why an attempt of this node has failed; empty once no failed delivery is left.
    """

    def __init__(
        self,
        destination: Destination,
        ledger: Ledger,
        reactor: IReactorTCP,
        clock: IReactorTime,
        time_of_day: Callable[[], float],
    ) -> None:
        self.destination = destination
        self.problem = ""
        self._ledger = ledger
        self._clock = clock
        self._time_of_day = time_of_day
        self._client = WebClient(reactor, connect_timeout=TIMEOUT, max_body=_MAX_RESPONSE)
        self._created = clock.seconds()
        self._running: Deferred[None] | None = None

    def wake(self) -> None:
        """Send the deliveries that are due, unless that is in progress."""
        if self._running is None or self._running.called:
            self._running = Deferred.fromCoroutine(self._deliver())
            background(self._running, _log, "delivering events")

    def stop(self) -> None:
        """Abandon the deliveries in progress, which stay in the outbox."""
        if self._running is not None:
            self._running.cancel()

    async def send(self, event: Event) -> str:
        """Send an event once, and return what went wrong; empty if the receiver has accepted the event."""
        headers, body = self.destination.request(event, self._time_of_day())
        lines = Headers({name: [value] for name, value in {**headers, "User-Agent": f"pico/{__version__}"}.items()})
        request = Deferred.fromCoroutine(self._client.request("POST", self.destination.url, lines, body))
        try:
            response = await request.addTimeout(TIMEOUT, self._clock)
        except TimedOut:
            return f"no response within {TIMEOUT:g}s"
        except PicoError as error:
            return str(error) or "the request failed"
        return "" if 200 <= response.status < 300 else f"status {response.status}"

    async def _deliver(self) -> None:
        try:
            while await self._deliver_batch():
                pass
        except RemoteProtocolError:
            pass  # The ledger reports the database's problems, and the claims expire.

    async def _deliver_batch(self) -> bool:
        """Send some deliveries, and return whether the receiver has accepted any."""
        receiver = self.destination
        claims = await self._ledger.run(partial(_claim, receiver, self._clock.seconds() - self._created))
        if not claims:
            # Another node may have made the attempt that succeeded.
            if self.problem and not await self._ledger.run(partial(_has_failed, receiver.id), read_only=True):
                _log.info("{receiver} has no failed deliveries any more", receiver=receiver.name)
                self.problem = ""
            return False
        sending = [Deferred.fromCoroutine(self.send(claim.event)) for claim in claims]
        try:
            problems = await gatherResults(sending, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        self._report(next(filter(None, problems), ""))
        await self._ledger.run(partial(_settle, receiver.id, list(zip(claims, problems, strict=True))))
        return "" in problems

    def _report(self, problem: str) -> None:
        if problem and not self.problem:
            _log.warn(
                "{receiver}: cannot deliver an event: {problem}; it is retried for three days",
                receiver=self.destination.name,
                problem=problem,
            )
        self.problem = problem or self.problem


def _has_failed(receiver: str, transaction: Transaction) -> bool:
    return bool(transaction.execute("SELECT 1 FROM deliveries WHERE receiver = ? AND attempts > 0 LIMIT 1", receiver))


def _claim(receiver: Destination, age: float, transaction: Transaction) -> list[_Claim]:
    """Add new events to a receiver's outbox, and claim some deliveries. If there are none, nothing is written.

    :param age: the seconds since this node was configured with the receiver.
    """
    now, limit = transaction.now, _CONCURRENCY if receiver.format == "webhook" else 1
    known = transaction.execute("SELECT last_event, used FROM receivers WHERE id = ?", receiver.id)
    if not known or known[0][0] < last_event(transaction) or known[0][1] < now - _RENEW_AFTER:
        _queue(transaction, receiver, now - age)
    due = f"""SELECT event, attempts FROM deliveries AS own WHERE receiver = ? AND due <= ? AND NOT EXISTS (
        SELECT 1 FROM deliveries WHERE receiver = own.receiver AND agent = own.agent AND event < own.event)
        ORDER BY due, event LIMIT {limit}"""
    if not transaction.execute(due, receiver.id, now):
        return []
    transaction.lock()
    rows = transaction.execute(due, receiver.id, now)
    transaction.execute_many(
        "UPDATE deliveries SET due = ? WHERE receiver = ? AND event = ?",
        [(now + _CLAIM, receiver.id, number) for number, _ in rows],
    )
    return [
        _Claim(event, tries) for number, tries in rows for event in select_events(transaction, "number = ?", number)
    ]


def _queue(transaction: Transaction, receiver: Destination, configured: float) -> None:
    """Queue deliveries of the new events that a receiver has subscribed to, except those from before its setup."""
    transaction.lock()
    now, newest = transaction.now, last_event(transaction)
    known = transaction.execute("SELECT last_event FROM receivers WHERE id = ?", receiver.id) or transaction.execute(
        "SELECT coalesce(min(number) - 1, ?) FROM events WHERE recorded >= ?", newest, configured
    )
    first, types = known[0][0], sorted(receiver.types)
    bound = f"SELECT number FROM events WHERE number > ? ORDER BY number LIMIT 1 OFFSET {_MAX_QUEUED}"
    ((last,),) = transaction.execute(bound, first) or [(newest,)]
    transaction.execute(
        f"""INSERT INTO deliveries SELECT ?, number, agent, ?, 0, ? FROM events
        WHERE number > ? AND number <= ? AND type IN ({", ".join("?" * len(types))})""",
        *(receiver.id, now, now, first, last, *types),
    )
    transaction.execute(
        """INSERT INTO receivers VALUES (?, ?, ?)
        ON CONFLICT (id) DO UPDATE SET last_event = excluded.last_event, used = excluded.used""",
        *(receiver.id, last, now),
    )


def _settle(receiver: str, results: Sequence[tuple[_Claim, str]], transaction: Transaction) -> None:
    transaction.lock()
    for claim, problem in results:
        key = (receiver, claim.event.cursor)
        if problem:
            due = transaction.now + min(FIRST_RETRY * 2 ** min(claim.attempts, 10), MAX_RETRY)
            transaction.execute(
                "UPDATE deliveries SET attempts = attempts + 1, due = ? WHERE receiver = ? AND event = ?", due, *key
            )
        else:
            transaction.execute("DELETE FROM deliveries WHERE receiver = ? AND event = ?", *key)


def give_up_old_deliveries(transaction: Transaction) -> int:
    """Delete the deliveries that are too old, and return their number. Receivers that no node has are deleted too."""
    before = transaction.now - RETRY_PERIOD
    transaction.execute("DELETE FROM receivers WHERE used < ?", before)
    return len(transaction.execute("DELETE FROM deliveries WHERE queued < ? RETURNING event", before))
