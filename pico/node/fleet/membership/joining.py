"""The routes on the port for agents through which agents join and renew their tokens.

Anyone can reach them, so the work that they cause is bounded in steps. A request reaches the database only if it names
the database's ID, which only invitations and identities contain, and if it is signed. Such requests wait in a queue
that all addresses share fairly, and one transaction at a time answers a batch of them.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, NoReturn

import attrs
import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.access.limits import RequestRate
from pico.base.bounded import BoundedDict
from pico.base.metrics import Metrics
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.net.addresses import network_of
from pico.net.http.responses import Response
from pico.net.pages.routes import error_page, json_page
from pico.net.pages.site import PageRequest
from pico.net.waiters import background
from pico.node.fair_table import FairTable
from pico.node.fleet.database.transaction import ALL_TENANTS, DatabaseUnavailable, Transaction
from pico.node.fleet.membership.evidence import TOKEN_GRACE, before_renewal
from pico.node.fleet.membership.invitations import Headcount, join
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import RETENTION, AgentRecord, find_by_key, update_agent
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.membership.tokens import AgentClaims, AgentTokens
from pico.node.fleet.membership.unknown import select_unknown
from pico.node.tokens.audit import log_joining, log_refusal
from pico.wire.check_in import Instructions, Report
from pico.wire.fleet import (
    CHALLENGE_PATH,
    JOIN_PATH,
    MAX_SIZE,
    TOKEN_PATH,
    UNKNOWN_AGENT,
    Challenge,
    JoinResponse,
    Proof,
    encode,
    signed_text,
)
from pico.wire.jwt import decode_segment

_log: Final = Logger(namespace="fleet")

#: The maximum number of requests that wait for the database, and of requests in one transaction.
MAX_WAITING: Final = 5000
MAX_BATCH: Final = 50

#: Seconds between two transactions, which leaves the database and the reactor to others.
PAUSE: Final = 0.02

#: The numbers of requests in a minute that one key may send, and of unknown invitations that one address may try
#: before it is told to wait. A valid invitation always works, because one broken device must not stop its neighbours.
MAX_REQUESTS: Final = 60
MAX_GUESSES: Final = 20

#: The number of times that an agent renews its token, at least, within the token's lifetime.
_RENEWALS: Final = 7

#: The maximum number of characters that are kept of what an agent says about itself.
_MAX_TEXT: Final = 100

_NAMES: Final = {CHALLENGE_PATH: "challenge", JOIN_PATH: "join", TOKEN_PATH: "token"}

_AWAITED: Final = (
    "the fleet was restored from a backup; the agent gets a new token once it has connected with its old one"
)
_NOT_ADOPTED: Final = "the fleet was restored from a backup that lacks this agent; its operator has to adopt it"
_SEE_LOG: Final = "the node's log says more; try again"
_UNKNOWN: Final = "the fleet has no record of this agent, so it was removed or forgotten; it needs a new invitation"


class Destination(NamedTuple):
    """Where agents should connect, as the settings ``fleet.url`` and ``fleet.ca_file`` say."""

    url: str
    ca: list[bytes]


class _Found(NamedTuple):
    agent: AgentRecord
    is_new: bool
    instructions: Instructions | None


@attrs.frozen(eq=False)
class _Request:
    proof: Proof
    client: str
    answer: Deferred[_Found]


#: What the database has for a request, or why the request was refused or has failed.
_Outcome = _Found | Exception

#: Takes an agent, its report and whether it has just joined, and returns its instructions.
CheckIn = Callable[[Transaction, AgentRecord, Report, bool], Instructions | None]


class Joining:
    """Responds to the requests of agents.

    :ivar destination: is sent to each agent with its token.
    """

    def __init__(
        self,
        ledger: Ledger,
        tokens: AgentTokens,
        removals: Removals,
        *,
        destination: Destination,
        check_in: CheckIn,
        presented: Mapping[str, AgentClaims],
        is_ready: Callable[[], bool],
        clock: IReactorTime,
        metrics: Metrics,
    ) -> None:
        """:param check_in: runs within the transaction of each request.
        :param presented: see :attr:`.PresentedTokens.waiting`.
        :param is_ready: returns whether this node has learned what the other nodes know.
        """
        self.destination = destination
        self._check_in = check_in
        self._presented = presented
        self._is_ready = is_ready
        self._ledger = ledger
        self._tokens = tokens
        self._removals = removals
        self._clock = clock
        self._waiting: FairTable[_Request, None] = FairTable()
        self._working: Deferred[None] | None = None
        self._key_rate = RequestRate(MAX_REQUESTS, 60)
        self._guess_rate = RequestRate(MAX_GUESSES, 60)
        self._headcount = Headcount()
        #: When some keys without a record first asked for a token. Only the database's thread uses this.
        self._first_asked: BoundedDict[str, float] = BoundedDict(MAX_WAITING)
        self._responses = metrics.counters(
            "pico_fleet_requests",
            "Requests of agents for a challenge, to join the fleet, or for a new token, by HTTP status.",
            ["route", "status"],
        )

    def stop(self) -> None:
        if self._working is not None:
            self._working.cancel()

    def __call__(self, request: PageRequest) -> Deferred[Response]:
        return Deferred.fromCoroutine(self._respond(request))

    async def _respond(self, request: PageRequest) -> Response:
        if request.path not in _NAMES:
            return attrs.evolve(error_page(404, "not found"), close=True)
        try:
            response = json_page(await self._answer(request))
        except RequestError as error:
            response = _refusal(error)
            if error.code < 429:
                log_refusal("upstream", request.peer, error.reason, error.detail, sender=error.sender)
        self._responses[(_NAMES[request.path], str(response.status))].value += 1
        # The proof follows the challenge on the same connection.
        return attrs.evolve(response, close=request.path != CHALLENGE_PATH or response.status != 200)

    async def _answer(self, request: PageRequest) -> Challenge | JoinResponse:
        if request.method != "POST":
            raise RemoteProtocolError(405, "method not allowed", "use POST")
        if not (self._ledger.keeps_records and self._is_ready()):
            raise Unavailable("no fleet", "this node is starting, or does not have the fleet's database")
        if request.path == CHALLENGE_PATH:
            return Challenge(self._tokens.make_challenge())
        agent, _, instructions = await self._enqueue(self._check(request), request.peer)
        return JoinResponse(
            id=agent.id,
            tenant=agent.tenant,
            name=agent.name,
            endpoints=agent.endpoints,
            token=self._tokens.issue(agent),
            renew_after=agent.token_lifetime / _RENEWALS,
            url=self.destination.url,
            ca=self.destination.ca,
            ephemeral=agent.ephemeral,
            instructions=instructions,
        )

    def _check(self, request: PageRequest) -> Proof:
        """Check everything that needs no database, the cheapest first."""
        proof = _parse(request)
        now = self._clock.seconds()
        if not hmac.compare_digest(proof.database.encode(), self._ledger.mark.id.encode()):
            raise Unavailable("other fleet", "this node has another fleet's database, or is not sure which")
        self._tokens.check_challenge(proof.challenge)
        _check_signature(proof)
        if self._key_rate.begin(proof.key, now):
            raise RemoteProtocolError(429, "too many attempts", "this agent has asked for too many tokens")
        return proof

    def _enqueue(self, proof: Proof, client: str) -> Deferred[_Found]:
        network = network_of(client)
        busy = RemoteProtocolError(429, "too many requests", "try again")
        if len(self._waiting) >= MAX_WAITING:
            displaced = self._waiting.displaced_by(network)
            if displaced == network:
                raise busy
            self._take(self._waiting.oldest(displaced)).answer.errback(busy)
        request: _Request = _Request(proof, client, Deferred(lambda _: self._waiting.pop(request)))
        self._waiting.put(network, request, None)
        if self._working is None or self._working.called:
            self._working = Deferred.fromCoroutine(self._work())
            background(self._working, _log, "answering agents")
        return request.answer

    def _take(self, request: _Request) -> _Request:
        self._waiting.pop(request)
        return request

    async def _work(self) -> None:
        while self._waiting:
            batch = [self._take(request) for request in list(islice(self._waiting, MAX_BATCH))]
            outcomes: Sequence[_Outcome]
            try:
                outcomes = await self._ledger.change(
                    ALL_TENANTS, partial(self._look_up, [each.proof for each in batch])
                )
            except RequestError as error:
                # Only operators get the details. The other waiting requests would fail in the same way.
                batch += [self._take(request) for request in list(self._waiting)]
                outcomes = [Unavailable(error.reason, _SEE_LOG)] * len(batch)
            for request, outcome in zip(batch, outcomes, strict=True):
                self._deliver(request, outcome)
            await deferLater(self._clock, PAUSE)

    def _look_up(self, proofs: Sequence[Proof], transaction: Transaction) -> list[_Outcome]:
        return [transaction.attempt(partial(self._find, transaction, proof)) for proof in proofs]

    def _find(self, transaction: Transaction, proof: Proof) -> _Outcome:
        problems = len(transaction.problems)
        if proof.secret:
            agent, is_new = join(
                transaction, proof, self._removals.generation_of, self._headcount, self._ledger.run_triggers
            )
        else:
            agent = _renew(transaction, proof) or self._refuse_unknown(transaction, proof.key)
            is_new = False
        if len(transaction.problems) > problems:
            raise Unavailable("database unavailable", _SEE_LOG)
        if not is_new and agent.removed is None:
            confirmed = before_renewal(transaction, agent, self._presented.get(agent.id))
            if confirmed is None:
                # Raising the error would undo the note of when the agent first asked.
                return Unavailable("token not presented", _AWAITED)
            agent = confirmed
        return _Found(agent, is_new, self._instructions(transaction, agent, proof, is_new))

    def _refuse_unknown(self, transaction: Transaction, key: str) -> NoReturn:
        """Refuse a key without a record. Status 410 would make the agent give up, so an agent that a restore may have
        lost gets 503 instead: at first so that it presents its token, and then until the operator has decided.
        """
        if select_unknown(transaction, self._removals, "key = ?", key):
            raise Unavailable("agent not adopted", _NOT_ADOPTED)
        is_decided = transaction.execute("SELECT 1 FROM unknown_agents WHERE key = ?", key)
        is_restored = transaction.execute("SELECT 1 FROM restores WHERE accepted > ?", transaction.now - RETENTION)
        if is_restored and not is_decided:
            first = self._first_asked.get(key, transaction.now)
            self._first_asked.put(key, first)
            if transaction.now < first + TOKEN_GRACE:
                raise Unavailable("agent not adopted", _NOT_ADOPTED)
        raise RemoteProtocolError(410, UNKNOWN_AGENT, _UNKNOWN)

    def _instructions(
        self, transaction: Transaction, agent: AgentRecord, proof: Proof, is_new: bool
    ) -> Instructions | None:
        """Check an agent in. If that fails, it still gets its token, and keeps the instructions that it has."""
        if agent.removed is not None or proof.report is None:
            return None
        problems = len(transaction.problems)
        outcome = transaction.attempt(partial(self._check_in, transaction, agent, proof.report, is_new))
        if isinstance(outcome, Exception):
            transaction.failures["the check-in of an agent"] = outcome
            return None
        return outcome if len(transaction.problems) == problems else None

    def _deliver(self, request: _Request, outcome: _Outcome) -> None:
        if not isinstance(outcome, RequestError):
            error = outcome if isinstance(outcome, Exception) else None
            self._ledger.note_outcome("joining" if request.proof.secret else "renewing", error)
            if isinstance(outcome, DatabaseUnavailable):
                outcome = Unavailable("database unavailable", _SEE_LOG)
            elif isinstance(outcome, Exception):
                outcome = Unavailable("internal error", _SEE_LOG)
        if isinstance(outcome, RequestError):
            if outcome.reason == "unknown invitation" and self._guess_rate.begin(request.client, self._clock.seconds()):
                outcome = RemoteProtocolError(429, "too many attempts", outcome.detail)
            if not request.answer.called:
                request.answer.errback(outcome.with_traceback(None))
            return
        agent, is_new, _ = outcome
        if is_new:
            log_joining(agent.full_name, request.client, agent.tenant, agent.id, agent.invitation)
        if request.proof.secret:
            self._removals.remember_succession(agent)
        if not request.answer.called:
            request.answer.callback(outcome)


def _parse(request: PageRequest) -> Proof:
    if len(request.body) >= MAX_SIZE:
        raise RemoteProtocolError(413, "body too large", f"it must have fewer than {MAX_SIZE} bytes")
    try:
        proof = msgspec.json.decode(request.body, type=Proof)
    except (ValueError, RecursionError) as error:
        raise RemoteProtocolError(400, "invalid request", str(error)[:200]) from None
    if bool(proof.secret) != (request.path == JOIN_PATH):
        raise RemoteProtocolError(400, "invalid request", "a request has a secret if and only if it is for joining")
    said = {name: _printable(getattr(proof, name)[:_MAX_TEXT]) for name in ("host", "system", "version")}
    # An agent of 0.2.0 sends no report, but its request shows which address it dials.
    report = proof.report or Report(url=request.host[:_MAX_TEXT].decode("latin-1"))
    return msgspec.structs.replace(proof, **said, report=_printable(report))


def _printable(value: Any) -> Any:
    """Remove the unprintable characters from a text, or from all texts within a message."""
    if isinstance(value, msgspec.Struct):
        return type(value)(**{name: _printable(each) for name, each in msgspec.structs.asdict(value).items()})
    if isinstance(value, tuple | list):
        return type(value)(map(_printable, value))
    return "".join(filter(str.isprintable, value)) if isinstance(value, str) else value


def _check_signature(proof: Proof) -> None:
    try:
        key = decode_segment(proof.key.encode())
        # A key that could be spelled in two ways would be two agents.
        if encode(key) != proof.key:
            raise ValueError
        signature = decode_segment(proof.signature.encode())
        Ed25519PublicKey.from_public_bytes(key).verify(signature, signed_text(proof.database, proof.challenge))
    except ValueError:
        raise RemoteProtocolError(
            400, "invalid request", "key and signature must be Ed25519 values in Base64"
        ) from None
    except InvalidSignature:
        raise RemoteProtocolError(401, "invalid signature", "sign the challenge with the agent's key") from None


def _renew(transaction: Transaction, proof: Proof) -> AgentRecord | None:
    agent = find_by_key(transaction, proof.key)
    if agent is None:
        return None
    said = {"host": proof.host, "system": proof.system, "version": proof.version}
    if agent.removed is None and (agent.ephemeral or any(getattr(agent, name) != said[name] for name in said)):
        with transaction.uncounted():
            return update_agent(transaction, agent, renewed=transaction.now, **said)
    return agent


def _refusal(error: RequestError) -> Response:
    response = error_page(error.code, error.reason, error.detail)
    line = {405: b"Allow: POST", 429: b"Retry-After: 5", 503: b"Retry-After: 5"}.get(error.code)
    return attrs.evolve(response, lines=(*response.lines, line)) if line else response
