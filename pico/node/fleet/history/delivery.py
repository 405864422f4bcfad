"""Delivers the fleet's events to one receiver, at least once, and in order for each agent.

The table ``deliveries`` is an outbox that all nodes with this receiver share. A node claims a delivery by moving its
``due`` time into the future, and deletes it after a 2xx response. So if the node dies, another node repeats the
delivery with the same ID. Only an agent's oldest delivery can be claimed. No transaction is open during a request.

A failure that concerns every event, such as status 429 or a refused connection, pauses the receiver for all nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from functools import partial
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.logger import Logger
from twisted.web.http_headers import Headers

from pico import __version__
from pico.errors import PicoError, RequestError
from pico.net.waiters import background
from pico.net.web_client import Document, WebClient
from pico.node.fleet.database.backup import time_of_backup
from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.history.events import last_event, select_events
from pico.node.fleet.history.messages import CheckedReceiver
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.model import Event

_log: Final = Logger(namespace="fleet")

#: Seconds for which a delivery is retried.
RETRY_PERIOD: Final = 3 * 86_400

#: The seconds before the first retry, which double with each attempt, and their maximum.
FIRST_RETRY: Final = 5.0
MAX_RETRY: Final = 300.0

#: The maximum seconds for which ``Retry-After`` pauses a receiver, and the pause of a receiver that no longer exists.
MAX_PAUSE: Final = 86_400.0
GONE_PAUSE: Final = 3600.0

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


class DeliveryAttempt(NamedTuple):
    """The result of sending an event.

    :ivar problem: what went wrong; empty if the receiver has accepted the event.
    :ivar pause: the seconds for which the receiver wants no event; 0 if it has failed as a whole without naming a time,
        and ``None`` if other events may succeed.
    """

    problem: str = ""
    pause: float | None = None


class Courier:
    """Sends events to one receiver.

    :ivar destination: the receiver's settings, which a reload may replace.
    :ivar problem: why an attempt of this node has failed; empty once no failed delivery is left.
    """

    def __init__(
        self,
        destination: CheckedReceiver,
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

    async def test(self, event: Event) -> str:
        """Send an event that is not recorded, and return what went wrong. A success ends the receiver's pause."""
        problem = (await self._send(event)).problem
        if not problem and self._ledger.keeps_records:
            with suppress(RequestError):
                await self._ledger.record(partial(_resume, self.destination.id))
        return problem

    async def _send(self, event: Event) -> DeliveryAttempt:
        headers, body = self.destination.request(event, self._time_of_day())
        lines = Headers({name: [value] for name, value in {**headers, "User-Agent": f"pico/{__version__}"}.items()})
        request = Deferred.fromCoroutine(self._client.request("POST", self.destination.target, lines, body))
        try:
            response = await request.addTimeout(TIMEOUT, self._clock)
        except TimedOut:
            return DeliveryAttempt(f"no response within {TIMEOUT:g}s", 0)
        except PicoError as error:
            return DeliveryAttempt(str(error) or "the request failed", 0)
        if 200 <= response.status < 300:
            return DeliveryAttempt()
        return DeliveryAttempt(
            f"status {response.status}", _pause_after(response, self.destination, self._time_of_day())
        )

    async def _deliver(self) -> None:
        try:
            while await self._deliver_batch():
                pass
        except RequestError:
            pass  # The ledger reports the database's problems, and the claims expire.

    async def _deliver_batch(self) -> bool:
        """Send some deliveries, and return whether the receiver has accepted any."""
        receiver = self.destination
        claims = await self._ledger.record(partial(_claim, receiver, self._clock.seconds() - self._created))
        if not claims:
            # Another node may have made the attempt that succeeded.
            if self.problem and not await self._ledger.read(ALL_TENANTS, partial(_has_failed, receiver.id)):
                _log.info("{receiver} has no failed deliveries any more", receiver=receiver.name)
                self.problem = ""
            return False
        sending = [Deferred.fromCoroutine(self._send(claim.event)) for claim in claims]
        try:
            attempts = await gatherResults(sending, consumeErrors=True)
        except FirstError as error:
            error.subFailure.raiseException()
        self._report(next((each.problem for each in attempts if each.problem), ""))
        await self._ledger.record(partial(_settle, receiver.id, list(zip(claims, attempts, strict=True))))
        return not all(each.problem for each in attempts)

    def _report(self, problem: str) -> None:
        if problem and not self.problem:
            _log.warn(
                "{receiver}: cannot deliver an event: {problem}; it is retried for three days, at growing "
                "intervals; 'pico fleet notify --test' tries the receiver now",
                receiver=self.destination.name,
                problem=problem,
            )
        self.problem = problem or self.problem


def _pause_after(response: Document, receiver: CheckedReceiver, now: float) -> float | None:
    """Return :attr:`DeliveryAttempt.pause` for a response that is not a success."""
    # A chat's URL is its credential, so these statuses mean that it was deleted. A webhook may be in a deployment.
    if response.status == 410 or (receiver.format != "webhook" and response.status in (401, 403, 404)):
        return GONE_PAUSE
    text = response.header("retry-after").strip()[:40]
    with suppress(ValueError, OverflowError):
        date = parsedate_tz(text)
        seconds = mktime_tz(date) - now if date is not None else float(text)
        if seconds > 0:
            return min(seconds, MAX_PAUSE)
    return 0 if response.status == 429 else None


def _has_failed(receiver: str, transaction: Transaction) -> bool:
    return bool(transaction.execute("SELECT 1 FROM deliveries WHERE receiver = ? AND attempts > 0 LIMIT 1", receiver))


def _claim(receiver: CheckedReceiver, age: float, transaction: Transaction) -> list[_Claim]:
    """Add new events to a receiver's outbox, and claim some deliveries. If there are none, nothing is written.

    :param age: the seconds since this node was configured with the receiver.
    """
    now = transaction.now
    limit = _CONCURRENCY if receiver.format == "webhook" else 1
    known = transaction.execute("SELECT last_event, used FROM receivers WHERE id = ?", receiver.id)
    if not known or known[0].last_event < last_event(transaction) or known[0].used < now - _RENEW_AFTER:
        _queue(transaction, receiver, now - age)
    due = f"""SELECT event, attempts FROM deliveries AS own WHERE receiver = ? AND due <= ? AND NOT EXISTS (
        SELECT 1 FROM deliveries WHERE receiver = own.receiver AND agent = own.agent AND event < own.event)
        ORDER BY due, event LIMIT {limit}"""
    if transaction.execute("SELECT 1 FROM paused_receivers WHERE id = ? AND resumes > ?", receiver.id, now):
        return []
    rows = transaction.execute(due, receiver.id, now)
    if rows and time_of_backup(transaction):
        return []  # Until it is accepted, this may be a copy on a spare machine.
    transaction.execute_many(
        "UPDATE deliveries SET due = ? WHERE receiver = ? AND event = ?",
        [(now + _CLAIM, receiver.id, number) for number, _ in rows],
    )
    return [
        _Claim(event, tries) for number, tries in rows for event in select_events(transaction, "number = ?", number)
    ]


def _queue(transaction: Transaction, receiver: CheckedReceiver, configured: float) -> None:
    """Queue deliveries of the new events that a receiver has subscribed to, except those from before its setup."""
    now = transaction.now
    newest = last_event(transaction)
    known = transaction.execute("SELECT last_event FROM receivers WHERE id = ?", receiver.id) or transaction.execute(
        "SELECT coalesce(min(number) - 1, ?) FROM events WHERE recorded >= ?", newest, configured
    )
    ((first,),) = known
    types = sorted(receiver.types)
    bound = f"SELECT number FROM events WHERE number > ? ORDER BY number LIMIT 1 OFFSET {_MAX_QUEUED}"
    beyond = transaction.execute(bound, first)
    last = beyond[0].number if beyond else newest
    transaction.execute(
        f"""INSERT INTO deliveries (receiver, event, agent, queued, attempts, due)
        SELECT ?, number, agent, ?, 0, ? FROM events
        WHERE number > ? AND number <= ? AND type IN ({", ".join("?" * len(types))})""",
        receiver.id,
        now,
        now,
        first,
        last,
        *types,
    )
    transaction.execute(
        """INSERT INTO receivers (id, last_event, used) VALUES (?, ?, ?)
        ON CONFLICT (id) DO UPDATE SET last_event = excluded.last_event, used = excluded.used""",
        receiver.id,
        last,
        now,
    )


def _backoff(failures: int) -> float:
    return min(FIRST_RETRY * (1 << min(failures, 10)), MAX_RETRY)


def _settle(receiver: str, results: Sequence[tuple[_Claim, DeliveryAttempt]], transaction: Transaction) -> None:
    for claim, attempt in results:
        key = (receiver, claim.event.cursor)
        if attempt.problem:
            due = transaction.now + _backoff(claim.attempts)
            transaction.execute(
                "UPDATE deliveries SET attempts = attempts + 1, due = ? WHERE receiver = ? AND event = ?", due, *key
            )
        else:
            transaction.execute("DELETE FROM deliveries WHERE receiver = ? AND event = ?", *key)
    pauses = [attempt.pause for _, attempt in results if attempt.pause is not None]
    known = transaction.execute("SELECT failures, resumes FROM paused_receivers WHERE id = ?", receiver)
    failures, resumes = known[0] if known else (0, 0.0)
    if any(pauses) or len(pauses) == len(results):
        resumes = max(resumes, transaction.now + (max(pauses) or _backoff(failures)))
        update = "(id) DO UPDATE SET failures = excluded.failures, resumes = excluded.resumes"
        transaction.insert("paused_receivers", "id, failures, resumes", [(receiver, failures + 1, resumes)], update)
    elif known and resumes <= transaction.now:
        _resume(receiver, transaction)


def _resume(receiver: str, transaction: Transaction) -> None:
    transaction.execute("DELETE FROM paused_receivers WHERE id = ?", receiver)


def give_up_old_deliveries(transaction: Transaction) -> int:
    """Delete the deliveries that are too old, and return their number. Receivers that no node has are deleted too."""
    before = transaction.now - RETRY_PERIOD
    transaction.execute("DELETE FROM receivers WHERE used < ?", before)
    transaction.execute("DELETE FROM paused_receivers WHERE resumes < ?", before)
    return int(transaction.execute("DELETE FROM deliveries WHERE queued < ?", before)[0].count)
