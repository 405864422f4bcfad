"""A node's ACME certificates, which are obtained when a client first requests a name and renewed while it is served.

In a cluster, the certificates of a domain are ordered by one node: the first in the order of
:func:`~pico.node.acme.peers.ranked`. The other nodes fetch their copies from that node. If it fails, the next node
takes over. Each certificate is therefore ordered once. Every node also keeps a copy of the certificates that no client
has asked it for; see :mod:`pico.node.acme.copies`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from datetime import datetime
from math import inf

import attrs
from twisted.internet.defer import Deferred, DeferredList, succeed
from twisted.internet.interfaces import IDelayedCall, IListeningPort, IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.bounded import BoundedDict
from pico.base.names import NodeId
from pico.errors import ListenError, PicoError
from pico.net.tls_on_demand import PEMPair
from pico.net.waiters import Waiters, background
from pico.node.acme.copies import Copier
from pico.node.acme.dns import FindChallenges as FindProofs
from pico.node.acme.limits import OrderLimits, registered_domain
from pico.node.acme.messages import CertificateFiles, Fault, IAuthorities, OrderFailed, leaf_of, renewal_time
from pico.node.acme.peers import (
    MAX_LISTED,
    AnyAnswer,
    CertificateAnswer,
    CertificateQuestion,
    ChallengeAnswer,
    ChallengeQuestion,
    Challenges,
    ListAnswer,
    ListQuestion,
    Question,
    ranked,
)
from pico.node.acme.retirement import FIRST_RETRY, RetiredCertificates
from pico.node.acme.store import CertificateStore, Issued, read_issued

_log = Logger(namespace="acme")


#: The maximum number of certificates that are obtained concurrently, and of failures that are remembered.
MAX_OBTAINING = 100
MAX_PROBLEMS = 1000

#: Seconds after which another node that waits for an order is told to ask again.
_BUSY = 4.0

#: The seconds after which a node stops waiting for another node to order a certificate.
_PEER_TIMEOUT = 600.0

#: The maximum number of other nodes that are asked for a copy before a certificate is ordered.
_ASKED = 16

#: The maximum seconds between two checks of a certificate. The CA may ask for an earlier renewal (RFC 9773).
_CHECK_INTERVAL = 6 * 3600.0

#: The maximum number of certificates that are checked in one batch. After a restart, all certificates are due.
_CHECKED = 20

#: The minimum and maximum seconds between two batches of checks.
_LEAST_PAUSE = 1.0
_MOST_PAUSE = 60.0

#: Seconds after which a failure is forgotten if no client has asked for the name again.
_FORGOTTEN = 3600.0

#: The seconds after a failure during which client handshakes do not trigger another attempt for the name.
_QUIET = 5.0

#: The seconds after which a renewal that failed on another node is retried.
_RETRY = 3600.0

#: Seconds after which a retired certificate is given up if no agent serves its name.
UNUSED_AFTER = 600.0


@attrs.frozen
class Permission:
    """The decision that a hostname may get a certificate.

    :ivar certificate: the first name of that certificate: the hostname itself, or the wildcard that covers it.
    :ivar invented: whether clients can choose such names freely; see :mod:`pico.node.acme.limits`.
    """

    certificate: str
    invented: bool = False


@attrs.frozen
class Problem:
    """The reason why a certificate could not be obtained.

    :ivar since: the time of the last attempt, in seconds since the epoch.
    """

    reason: str
    since: float


@attrs.define
class Held:
    """A certificate that this node holds, with its renewal schedule.

    :ivar renew_at: when to renew the certificate, in seconds since the epoch.
    :ivar check_at: when to check next whether the certificate is still needed and due for renewal.
    :ivar needed: whether the certificate's names were still served at the last check.
    :ivar unneeded_since: since when no check of a retired certificate has found its names served.
    """

    issued: Issued
    renew_at: float
    check_at: float = 0.0
    needed: bool = True
    unneeded_since: float = inf

    @property
    def lifetime(self) -> float:
        return (self.issued.expires - self.issued.begins).total_seconds()


class AutomaticCertificates:
    """Obtains, stores and renews a node's certificates. Implements :class:`pico.net.tls_on_demand.IssuedCertificates`.

    :ivar orders: the number of finished orders, under the keys ``issued`` and ``failed``.
    """

    def __init__(
        self,
        authorities: IAuthorities,
        store: CertificateStore,
        challenges: Challenges,
        limits: OrderLimits,
        *,
        permitted: Callable[[str], Permission | None],
        clock: IReactorTime,
        time_of_day: Callable[[], float],
        listen_dns: Callable[[FindProofs], Sequence[IListeningPort]] | None = None,
        retired: RetiredCertificates,
    ) -> None:
        """:param challenges: answers challenges, and provides the list of other nodes and the client for them.
        :param permitted: decides whether a hostname may get a certificate.
        :param listen_dns: opens the ports of the DNS server, if challenges need it.
        :param retired: the certificates whose keys may have leaked, which are replaced early.
        """
        self._authorities = authorities
        self._store = store
        self.retired = retired
        self._revoking: Deferred[None] = succeed(None)
        self._challenges = challenges
        self._limits = limits
        self._permitted = permitted
        self._own = challenges.own
        self._others = challenges.others
        self._peers = challenges.peers
        self._clock = clock
        self._time_of_day = time_of_day
        self._held: dict[str, Held] = {}
        self._problems: BoundedDict[str, Problem] = BoundedDict(MAX_PROBLEMS)
        #: The tasks in progress by certificate name: obtaining it for this node by any means, and ordering it for the
        #: cluster.
        self._obtaining: dict[str, Waiters[None]] = {}
        self._ordering: dict[str, Waiters[None]] = {}
        self._tasks: set[Deferred[None]] = set()
        self._timer: IDelayedCall | None = None
        self._listen_dns = listen_dns
        self._dns_ports: Sequence[IListeningPort] = ()
        self.orders = Counter[str]({"issued": 0, "failed": 0})

    def open(self) -> None:
        """Load the stored certificates, and open the ports of the DNS server that answers ``dns-01`` challenges, if
        needed.
        """
        stored = list(self._store.load())
        for issued in stored:
            self._hold(issued)
        self.retired.open(stored)
        self._limits.orders = self._store.load_orders()
        if self._listen_dns is not None:
            try:
                self._dns_ports = self._listen_dns(self._find_proofs)
            except ListenError as error:
                _log.error("{reason}; only other nodes can prove control of a domain", reason=str(error))

    def start(self) -> None:
        """Begin to obtain, copy and renew certificates, now that the other nodes are known."""
        self._run(self._check_accounts(), "checking the keys of accounts")
        self._check()
        self._revoke()
        if self._peers is not None:
            copier = Copier(
                self._peers, self._others, self._clock, is_wanted=self._is_newer, keep=self._keep, retire=self._retire
            )
            self._run(copier.run(), "copying certificates")

    def _run(self, work: Coroutine[Deferred[None], object, None], description: str) -> Deferred[None]:
        task = Deferred.fromCoroutine(work)
        self._tasks.add(task)
        background(task, _log, description)
        return task

    def stop(self) -> None:
        for port in self._dns_ports:
            port.stopListening()
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        for task in list(self._tasks):
            task.cancel()

    # IssuedCertificates

    def find(self, name: str) -> PEMPair | None:
        held = self._find(name)
        return held.issued if held is not None and not self._expired(held) else None

    def obtain(self, name: str) -> Deferred[PEMPair | None] | None:
        permission = self._permitted(name)
        if permission is None:
            return None
        problem = self._problems.get(permission.certificate)
        quiet = problem is not None and self._time_of_day() < problem.since + _QUIET
        if self._timer is None:
            quiet = True  # The other nodes are not known yet.
        obtained = None if quiet else self._join(self._obtaining, permission, self._obtain)
        if obtained is None:
            return succeed(self._last(name))
        return obtained.addCallback(lambda _: self._last(name))

    def permits(self, name: str) -> bool:
        """Whether clients can get a certificate for a name."""
        return self._permitted(name) is not None

    def answer(self, name: str) -> Deferred[PEMPair | None]:
        return Deferred.fromCoroutine(self._challenges.certificate(name))

    def first_expiry(self) -> datetime | None:
        return min((held.issued.expires for held in self._held.values() if held.needed), default=None)

    async def find_challenges(self, name: str) -> Sequence[tuple[str, str]]:
        """Return the pending ACME HTTP-01 challenges for a hostname on any node, as pairs of token and key
        authorization.
        """
        return await self._challenges.find("http-01", name)

    async def _find_proofs(self, domain: str) -> Sequence[str]:
        return [authorization for _, authorization in await self._challenges.find("dns-01", domain)]

    # For operators

    def held(self) -> Iterable[Held]:
        """All certificates of this node."""
        return self._held.values()

    def problems(self) -> Mapping[str, Problem]:
        """Certificates that could not be obtained or renewed when that was tried last."""
        return self._problems

    def try_again(self) -> None:
        """Reset the backoff of names that have failed, because the operator may have fixed the cause."""
        self._limits.forget_failures(self._time_of_day())
        self._store.save_orders(self._limits.orders)
        for name in self._problems.keys() & self._held.keys():
            self._held[name].check_at = 0.0

    # Requests from other nodes

    async def respond(self, question: Question) -> AnyAnswer:
        """Answer another node's request for a certificate, a list of certificates, or a challenge."""
        if isinstance(question, ListQuestion):
            names = sorted(name for name in self._held if name > question.after)[:MAX_LISTED]
            listed = tuple((name, self._held[name].issued.expires.timestamp()) for name in names)
            return ListAnswer(listed, tuple(self.retired.fingerprints)[-MAX_LISTED:])
        if isinstance(question, ChallengeQuestion):
            return ChallengeAnswer(tuple(await self._challenges.of_this_node(question)))
        name = question.name
        if question.retired:
            self._retire([question.retired])
        if question.order and self._due(name):
            ordered = self._join(self._ordering, Permission(name, question.invented), self._order)
            if ordered is not None:
                await ordered.addTimeout(_BUSY, self._clock, lambda *_: None)
            if name in self._ordering:
                return CertificateAnswer(busy=True)
        held = self._held.get(name)
        problem = self._problems.get(name)
        reason = problem.reason if problem is not None else ""
        if retired := self._retired_key(name):
            return CertificateAnswer(reason=reason, retired=retired)
        if held is not None and not self._expired(held):
            return CertificateAnswer(held.issued.chain, held.issued.key, reason=reason)
        return CertificateAnswer(reason=reason or "too many certificate orders are in progress")

    # Certificates

    def _find(self, name: str) -> Held | None:
        held = self._held
        return held.get(name) or held.get(f"*.{name.partition('.')[2]}") or held.get(f"*.{name}")

    def _last(self, name: str) -> PEMPair | None:
        """Return the certificate for a name even if it has expired. Some clients accept that, and none can connect
        without it.
        """
        held = self._find(name)
        return held.issued if held is not None else None

    def _expired(self, held: Held) -> bool:
        return held.issued.expires.timestamp() <= self._time_of_day()

    def _due(self, name: str) -> bool:
        held = self._held.get(name)
        return held is None or self._time_of_day() >= held.renew_at or held.issued in self.retired

    def _is_newer(self, name: str, expires: float) -> bool:
        """Return whether a certificate is still valid, and would take the place of this node's certificate."""
        return expires > max(self._time_of_day(), self._usable_until(name))

    def _usable_until(self, name: str) -> float:
        held = self._held.get(name)
        return 0.0 if held is None or held.issued in self.retired else held.issued.expires.timestamp()

    def _hold(self, issued: Issued) -> None:
        self._held[issued.name] = Held(issued, renewal_time(leaf_of(issued.chain), None))
        self._problems.pop(issued.name, None)

    def _keep(self, issued: Issued) -> None:
        """Start using a certificate, unless it is retired, or the current certificate can be used as long."""
        if issued in self.retired or issued.expires.timestamp() <= self._usable_until(issued.name):
            return
        if issued.name in self._held:
            self._set_aside(self._held[issued.name].issued)
        self._hold(issued)
        self._store.save(issued)
        self._check_soon()  # That asks when to renew it.

    def _check_soon(self) -> None:
        if self._timer is not None and self._timer.active():
            left = self._timer.getTime() - self._clock.seconds()
            self._timer.reset(min(max(left, 0), _LEAST_PAUSE))

    def _failed(self, name: str, reason: str, delay: float = _RETRY) -> None:
        """Remember why a certificate could not be obtained, and when to try again.

        :param delay: seconds until the next attempt to renew the certificate.
        """
        now = self._time_of_day()
        held = self._held.get(name)
        if held is not None:
            held.check_at = min(held.check_at, now + delay)
        self._problems.put(name, Problem(reason, now))

    def _join(
        self,
        tasks: dict[str, Waiters[None]],
        permission: Permission,
        work: Callable[[Permission], Coroutine[Deferred[None], object, None]],
    ) -> Deferred[None] | None:
        """Run ``work`` for the certificate that ``permission`` names, unless it is already running for that certificate
        (single flight).

        :param tasks: maps the name of each certificate with work in progress to those who wait for it.
        :return: a Deferred that fires when the work has ended; ``None`` if too many tasks are running.
        """
        name = permission.certificate
        waiters = tasks.get(name)
        if waiters is not None:
            return waiters.wait()
        if len(tasks) >= MAX_OBTAINING:
            return None
        waiters = tasks[name] = Waiters()
        done = waiters.wait()
        task = Deferred.fromCoroutine(work(permission))
        self._tasks.add(task)

        def ended(result: Failure | None) -> Failure | None:
            del tasks[name]
            self._tasks.discard(task)
            waiters.notify(None)
            return result

        background(task.addBoth(ended), _log, f"getting the certificate for {name}")
        return done

    async def _obtain(self, permission: Permission) -> None:
        """Get a certificate from the node that is responsible for it, or order it if this node is responsible."""
        name = permission.certificate
        question = CertificateQuestion(name, order=True, invented=permission.invented, retired=self._retired_key(name))
        until = self._clock.seconds() + _PEER_TIMEOUT
        while self._clock.seconds() < until:
            answer = await self._ask_responsible(question)
            if answer is None:
                ordered = self._join(self._ordering, permission, self._order)
                if ordered is not None:
                    await ordered
                return
            if answer.chain:
                self._keep(read_issued(name, CertificateFiles(answer.chain, answer.key)))
            if answer.reason:
                self._failed(name, answer.reason)
            if not answer.busy:
                return

    async def _ask_responsible(self, question: CertificateQuestion) -> CertificateAnswer | None:
        """Ask the nodes in order of responsibility until one responds. Return ``None`` on reaching this node itself."""
        for node in self._ranked(question.name):
            if node == self._own or self._peers is None:
                return None
            try:
                return await self._peers.ask(node, question, CertificateAnswer)
            except PicoError as error:
                _log.info("cannot get the certificate for {name}: {reason}", name=question.name, reason=str(error))
        return None

    async def _order(self, permission: Permission) -> None:
        """Order a certificate on behalf of the cluster, unless another node already has a current copy."""
        name = permission.certificate
        invented = permission.invented
        refusal = self._limits.refusal(name, self._time_of_day(), new=name not in self._held, invented=invented)
        if refusal and invented:
            # Requests to other nodes cost much more than the client's handshake.
            self._failed(name, refusal)
            return
        await self._collect(name)
        if not self._due(name):
            return
        now = self._time_of_day()
        held = self._held.get(name)
        refusal = self._limits.refusal(name, now, new=held is None, invented=invented)
        if refusal:
            known = self._problems.get(name)
            self._failed(name, refusal)
            if known is None or known.reason != refusal:
                _log.info("no certificate for {name} is ordered now: {reason}", name=name, reason=refusal)
            return
        self._limits.ordered(name, now, new=held is None, invented=invented)
        self._store.save_orders(self._limits.orders)
        names = [name, name.removeprefix("*.")] if name.startswith("*.") else [name]
        replaces = held.issued.chain if held is not None else b""
        try:
            issued = read_issued(name, await self._authorities.order(names, self._challenges, replaces))
        except PicoError as error:
            self.orders["failed"] += 1
            failure = error if isinstance(error, OrderFailed) else OrderFailed(str(error))
            delay = self._remember_failure(permission, held, failure)
            reason = self._limits.reason(name)
            self._failed(name, reason, delay)
            _log.warn("{reason}; trying again in {delay:.0f}s", reason=reason, delay=delay)
        else:
            self.orders["issued"] += 1
            self._limits.succeeded(name)
            self._keep(issued)
            _log.info("got a certificate for {name}, valid until {expires:%Y-%m-%d}", name=name, expires=issued.expires)
        self._store.save_orders(self._limits.orders)

    def _remember_failure(self, permission: Permission, held: Held | None, failure: OrderFailed) -> float:
        """Remember why an order failed; return the seconds until the next attempt.

        :param held: the certificate that was to be renewed.
        """
        name = permission.certificate
        invented = permission.invented
        now = self._time_of_day()
        wait = failure.retry_after
        if failure.fault is Fault.AUTHORITY:
            self._limits.postponed(name, now, str(failure), wait, new=held is None, invented=invented)
            return wait
        most = inf if held is None else _interval(held)
        explained = failure.fault is Fault.NAME
        return self._limits.failed(name, now, str(failure), retry_after=wait, most=most, explained=explained)

    async def _collect(self, name: str) -> None:
        """Ask the other nodes for their copies of a certificate, and keep the newest."""
        peers = self._peers
        if peers is None:
            return
        others = [node for node in self._ranked(name) if node != self._own][:_ASKED]
        question = CertificateQuestion(name, retired=self._retired_key(name))
        asked = [Deferred.fromCoroutine(peers.ask(node, question, CertificateAnswer)) for node in others]
        for succeeded, answer in await DeferredList(asked, consumeErrors=True):
            if succeeded and answer.chain:
                self._keep(read_issued(name, CertificateFiles(answer.chain, answer.key)))

    def _ranked(self, name: str) -> Sequence[NodeId]:
        return ranked([self._own, *self._others()], registered_domain(name))

    # Retired keys

    def unreplaced(self) -> int:
        """Return the number of retired certificates that this node still serves."""
        return sum(held.issued in self.retired for held in self._held.values())

    async def _check_accounts(self) -> None:
        stored = [held.issued.fingerprint for held in self._held.values()]
        if await self.retired.check_accounts():
            self._retire(stored)  # The lost node has probably revoked them.

    def _retired_key(self, name: str) -> str:
        """Return the fingerprint of this node's certificate for a name if it is retired, and otherwise nothing."""
        held = self._held.get(name)
        return held.issued.fingerprint if held is not None and held.issued in self.retired else ""

    def _retire(self, fingerprints: Sequence[str]) -> None:
        """Retire those of this node's certificates that were retired elsewhere."""
        if news := set(fingerprints).difference(self.retired.fingerprints):
            for held in self._held.values():
                if held.issued.fingerprint in news:
                    self.retired.add(held.issued)
                    held.check_at = 0.0
                    self._check_soon()

    def _set_aside(self, issued: Issued) -> None:
        self.retired.keep_replaced(issued)
        if issued in self.retired:
            self._revoke()

    def _revoke(self) -> None:
        if self._revoking.called:
            self._tasks.discard(self._revoking)
            self._revoking = self._run(self.retired.revoke_all(), "revoking certificates")

    # Renewal

    def _check(self) -> None:
        """Check a batch of the certificates that are due for a check, and schedule the next batch."""
        now = self._time_of_day()
        for name, problem in list(self._problems.items()):
            if name not in self._held and now >= problem.since + _FORGOTTEN:
                del self._problems[name]
        due = sorted((held for held in self._held.values() if now >= held.check_at), key=lambda held: held.check_at)
        for held in due[:_CHECKED]:
            self._review(held, now)
        next_check = min((held.check_at for held in self._held.values()), default=inf)
        pause = min(max(next_check - now, _LEAST_PAUSE), _MOST_PAUSE)
        self._timer = self._clock.callLater(pause, self._check)

    def _review(self, held: Held, now: float) -> None:
        name = held.issued.name
        # Any name below a wildcard stands for it.
        permission = self._permitted(name.replace("*", "any"))
        held.needed = permission is not None and permission.certificate == name
        held.check_at = now + _interval(held)
        is_retired = held.issued in self.retired
        if is_retired:
            held.check_at = now + (_MOST_PAUSE if name in self._problems else FIRST_RETRY)
            held.unneeded_since = inf if held.needed else min(held.unneeded_since, now)
        if permission is None or not held.needed:
            if self._expired(held) or now >= held.unneeded_since + UNUSED_AFTER:
                self._set_aside(held.issued)
                del self._held[name]
                self._store.remove(name)
        elif now >= held.renew_at or (is_retired and self.retired.is_settled()):
            self._join(self._obtaining, permission, self._obtain)
        elif not is_retired:
            background(Deferred.fromCoroutine(self._plan(held)), _log, "planning a renewal")

    async def _plan(self, held: Held) -> None:
        held.renew_at = await self._authorities.renew_at(held.issued.chain)
        held.check_at = min(held.check_at, held.renew_at)


def _interval(held: Held) -> float:
    """Return the seconds between two checks of a certificate, which also limits the delay between renewal attempts."""
    return min(_CHECK_INTERVAL, held.lifetime / 50)
