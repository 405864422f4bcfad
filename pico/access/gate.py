"""The gate in front of an endpoint, which enforces the access rules and authenticates the clients that a rule asks for
credentials.

:mod:`pico.access.authenticators` checks the credentials. While a check takes time, the exchange is pending. The
credentials that admit a request are never forwarded to the service, and never enter cached header lines that other
requests share, because the gate always works on a list of lines that belongs to one exchange.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Mapping, Sequence
from functools import partial
from typing import Any, Final, Literal

import attrs
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.access.auth_methods import INTERACTIVE_METHODS, AuthMethod
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit, Visitor
from pico.access.devices import Devices
from pico.access.filter import Filter
from pico.access.gate_responses import (
    ambiguous,
    challenge_response,
    is_foreign,
    is_from_elsewhere,
    make_error,
    own_form,
    refusal,
    take_parameter,
)
from pico.access.limits import HeldBodies
from pico.access.links import LinkTargets, link_secret
from pico.access.open_exchanges import OpenExchanges
from pico.access.rules import Decision, Rule, Rules, Verdict
from pico.access.sealed import LINK_PARAMETER, Scope
from pico.access.session_cookies import expired_cookie, write_ended
from pico.access.sessions import Sessions
from pico.access.shared_caches import private_lines
from pico.base.names import ENDED_HEADER, LOGOUT_PATH, EndpointKey
from pico.net.deadlines import Deadlines
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response, page_response
from pico.wire.http1.events import Framing
from pico.wire.http1.headers import Fields

_log: Final = Logger(namespace="access")

#: Seconds for a request body to arrive, and again for the credentials to be verified.
VERIFY_TIMEOUT: Final = 30.0

_NOTHING: Final = Admission()
_LOGOUT: Final = LOGOUT_PATH.encode("ascii")

#: The status codes of informational responses, which need no headers for caches or cookies.
_INTERIM: Final = (100, 102, 103)

#: The resources (``Sec-Fetch-Dest``) that browsers request without cookies, and the paths that are safe to log in a
#: hint.
_WITHOUT_COOKIES: Final = (b"manifest", b"serviceworker")
_PLAIN_PATH: Final = re.compile(rb"/[\w./-]{1,100}")
MAX_HINTS: Final = 3

#: Characters in a header name that some services treat as a hyphen, as CGI does with ``X_User``.
_HYPHEN: Final = re.compile(rb"[^0-9a-z-]")


@attrs.frozen
class GateSettings:
    """The access rules of a gate, and the endpoint that they apply to.

    :ivar endpoint: the name of the protected endpoint; empty if the gate protects several, as on a node.
    :ivar dry_run: whether to allow every request, and only log which requests would have been denied.
    :ivar links: whether this is the gate of an agent, which accepts guest links and answers logouts.
    :ivar origins: the CORS origins whose pages may send requests with a visitor's credentials.
    """

    rules: Rules
    tenant: str = ""
    endpoint: str = ""
    dry_run: bool = False
    links: bool = True
    origins: Container[bytes] = ()


@attrs.frozen(eq=False)
class _Reusable:
    """The session that has admitted the last request on a connection. It saves decrypting the cookie for each request.

    Invariant: it admits a request only if checking the cookie again would admit the request, too. So the gate, the
    endpoint, the host, the matching rule and all headers (including the client's address) must be the same, the request
    must not come from a page of another host, and the session must still be valid. Only session cookies are reused.

    :ivar fields: the headers, except for the request ID.
    """

    gate: Gate
    fields: Fields
    endpoint: EndpointKey
    visit: Visit
    rule: Rule
    is_valid: Callable[[], bool]


class Gate(Filter):
    """Enforces one list of access rules, for one endpoint or for several endpoints that share the list."""

    def __init__(
        self,
        settings: GateSettings,
        *,
        visitor_of: Callable[[Exchange], Visitor],
        authenticators: Mapping[type[AuthMethod], Authenticator[Any]],
        sessions: Sessions,
        deadlines: Deadlines,
        bodies: HeldBodies | None = None,
        identity_of: Callable[[Exchange], Sequence[bytes]] = lambda exchange: (),
        devices: Devices | None = None,
    ) -> None:
        """:param authenticators: an authenticator for each authentication method that the rules use.
        :param bodies: limits the memory of the request bodies that all gates of the program hold for verification.
        :param identity_of: returns the header lines that identify a visitor to the service, whichever rule allows the
            request.
        :param devices: recognizes device addresses, if the endpoint can have any.
        """
        self._bodies = bodies or HeldBodies()
        #: The header lines of the service's last response, and the same lines marked as private. Responses often repeat
        #: them.
        self._answered: tuple[list[bytes], list[bytes]] = [], []
        self._authenticators = authenticators
        self._devices = devices
        self._sessions = sessions
        self._settings = settings
        self._identity_of = identity_of
        self._hinted: set[bytes] = set()
        self._links = LinkTargets(settings.rules.rules if settings.links else ())
        #: The exchanges that are allowed without credentials, but would not be for every client.
        self._restricted: set[Exchange] = set()
        self._visitor_of = visitor_of
        self._visits: OpenExchanges[Visit] = OpenExchanges(deadlines, _must_abort)
        #: Pending exchanges, and whether their body is being read.
        self._waiting: dict[Exchange, bool] = {}

    def close(self) -> None:
        self._visits.close()
        super().close()

    def check_connections(self) -> None:
        """Close the connections whose permission has ended now, instead of at the next regular check."""
        self._visits.check()

    def request(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        head = exchange.head
        rules = self._settings.rules
        if head.path == _LOGOUT and self._settings.links:
            return self._log_out(exchange)
        # For bytes, "in" is slow.
        has_link = head.path.find(LINK_PARAMETER) > 0
        known = None if has_link else self._reusable(exchange, head.fields)
        if known is not None:
            visit = known.visit
            decision = rules.always or rules.decide(head.method, head.path, visit.visitor.client)
            if decision.rule is known.rule:
                self._visits.add(exchange, visit)
                return None
        return self._decide(exchange, has_link)

    def _decide(self, exchange: Exchange, has_link: bool) -> Response | Literal[Stage.PENDING] | None:
        """Apply the access rules to a request. Return ``None`` to let it pass, a response such as a 403 or a password
        form to answer it, or ``PENDING`` while its credentials are being verified.

        :param has_link: whether the query string may contain the token of a guest link.
        """
        head = exchange.head
        settings = self._settings
        key = exchange.endpoint
        # Neither the service nor a log may get what opens the endpoint.
        link = b""
        if has_link and settings.links:
            link = take_parameter(head, LINK_PARAMETER)
        visitor = self._visitor_of(exchange)
        decision = settings.rules.decide(head.method, head.path, visitor.client)
        scope = Scope(settings.tenant or key.tenant, settings.endpoint or key.endpoint, visitor.host)
        former = self._visits.get(exchange)
        if former is not None and former.admission is not None and former.scope == scope:
            return None
        device = None
        if self._devices is not None and "--" in visitor.host:
            found = self._devices.find(exchange, visitor, scope)
            if isinstance(found, Response):
                exchange.rule = "device, dry run" if settings.dry_run else "device"
                return None if settings.dry_run else found
            device = found
        may_follow_link = link and not settings.dry_run and visitor.secure and head.method in (b"GET", b"HEAD")
        if may_follow_link and self._links.paths:
            # The page that it leads to may ask for nothing, but others do.
            return self._sessions.follow_link(exchange, link, scope, map(link_secret, self._links.paths))
        if decision.verdict is Verdict.ALLOW and device is None:
            self._note_allowed(exchange, decision)
            return None
        visit = Visit(exchange, visitor, decision, scope, device=device)
        self._visits.add(exchange, visit)
        if device is not None and (decision.verdict is Verdict.ALLOW or device.path in self._link_paths(visit)):
            visit.admission = device.admission
        if settings.dry_run or visit.admission is not None:
            return None
        if decision.verdict is Verdict.AMBIGUOUS:
            return ambiguous(exchange)
        if decision.rule is None or decision.verdict is not Verdict.ASK:
            detail = "the rules of this endpoint do not permit this request"
            return refusal(exchange, visitor.host, 403, "access denied", detail)
        return self._ask(visit, decision.rule)

    def _note_allowed(self, exchange: Exchange, decision: Decision) -> None:
        if not decision.is_public and not self._settings.dry_run:
            self._restricted.add(exchange)

    def is_verifying(self, exchange: Exchange) -> bool:
        """Whether a request is pending because this gate waits for its body or checks its credentials."""
        return exchange in self._waiting

    def refuses(self, exchange: Exchange, former: Sequence[Gate]) -> bool:
        """Whether this gate, created by a reload, denies a request that is already in progress.

        The request's body is gone, so nothing is verified again. Credentials that were accepted, or are being verified,
        stay valid as long as the new rule still has the same authentication methods.

        :param former: the gates that have checked the request before.
        """
        head = exchange.head
        settings = self._settings
        key = exchange.endpoint
        visitor = self._visitor_of(exchange)
        decision = settings.rules.decide(head.method, head.path, visitor.client)
        if settings.dry_run or decision.verdict is Verdict.ALLOW:
            self._note_allowed(exchange, decision)
            return False
        if decision.rule is None or decision.verdict is not Verdict.ASK:
            return True
        scope = Scope(settings.tenant or key.tenant, settings.endpoint or key.endpoint, visitor.host)
        for gate in former:
            known = gate._visits.get(exchange)
            if known is None or known.scope != scope:
                continue
            was_refused = known.admission is None and not gate.is_verifying(exchange)
            if was_refused:
                continue
            if known.device is not None and known.admission is known.device.admission:
                if known.device.path in self._links.paths_of(decision.rule):
                    return False
            elif all(auth_method in decision.rule.auth_methods for auth_method in known.auth_methods):
                return False
        visit = Visit(exchange, visitor, decision, scope)
        self._prepare(visit, decision.rule)
        if visit.admission is None:
            return True
        self._visits.add(exchange, visit)
        return False

    def _log_out(self, exchange: Exchange) -> Response:
        """Answer a logout with a header that tells the node which sessions to revoke.

        The response also deletes the cookie, because a Piko server ignores the header and forwards the response.
        """
        if is_from_elsewhere(exchange.head):
            return make_error(exchange, 403, "foreign web page", "pages of other sites cannot log visitors out")
        ended = ENDED_HEADER + b": " + write_ended(self.sessions_held(exchange, exchange.endpoint))
        page = page_response("You are logged out", "You can close this page.")
        return attrs.evolve(page, lines=[*page.lines, expired_cookie(self._sessions.cookie), ended])

    def sessions_held(self, exchange: Exchange, key: EndpointKey) -> Mapping[str, float]:
        """Return the ids of the valid sessions that a request holds for an endpoint, and when each session expires."""
        settings = self._settings
        scope = Scope(settings.tenant or key.tenant, settings.endpoint or key.endpoint, self._visitor_of(exchange).host)
        auth_methods = [auth_method for rule in settings.rules.rules for auth_method in rule.auth_methods]
        secrets = {
            secret
            for auth_method in auth_methods
            for secret in self._authenticators[type(auth_method)].session_secrets(auth_method)
        }
        return self._sessions.held(exchange.head, scope, secrets.union(map(link_secret, self._links.paths)))

    def _reusable(self, exchange: Exchange, fields: Fields) -> _Reusable | None:
        """Return the cached result of checking the session cookie of the previous request on this connection, if this
        request has the same headers and the session is still valid; otherwise ``None``.
        """
        known = exchange.server.known
        if (
            isinstance(known, _Reusable)
            and known.fields is (fields.rest or fields)
            and known.gate is self
            and (known.endpoint is exchange.endpoint or known.endpoint == exchange.endpoint)
            # An absolute target replaces the header (RFC 9112 section 3.2.2).
            and known.visit.exchange.head.host == exchange.head.host
            and known.is_valid()
        ):
            return known
        return None

    @property
    def dry_run(self) -> bool:
        """Whether the gate allows every request, and only logs what it would have denied."""
        return self._settings.dry_run

    def refusal_of(self, client: str, *, has_token: bool = False) -> str:
        """Return the rule that denies a TCP, TLS or UDP connection, as text for the log; empty if the connection is
        allowed.

        :param client: the client's IP address; empty if unknown.
        :param has_token: whether the node has verified a token of the client for the endpoint.
        """
        decision = self._settings.rules.decide_stream(client, has_token=has_token)
        return "" if decision.verdict is Verdict.ALLOW else self._describe(decision)

    def _describe(self, decision: Decision) -> str:
        return f"{decision}{', dry run' if self.dry_run else ''}"

    def _ask(self, visit: Visit, rule: Rule) -> Response | Literal[Stage.PENDING] | None:
        exchange = visit.exchange
        head = visit.exchange.head
        self._prepare(visit, rule)
        if not visit.auth_methods:
            detail = "anyone could read on its way what lets you in; open the https:// address"
            return make_error(exchange, 403, "HTTPS required", detail)
        if visit.admission is not None:
            # From other sites, only some methods count.
            is_valid = visit.admission.is_valid
            if visit.admission.is_session and is_valid is not None and not is_from_elsewhere(head):
                fields = head.fields.rest or head.fields
                exchange.server.known = _Reusable(self, fields, exchange.endpoint, visit, rule, is_valid)
            return None
        if head.framing is Framing.NONE or head.fields.content_length == 0:
            return self._verify(visit, b"")
        # The length of a body is unknown if it is chunked, or if it comes by HTTP/2 without Content-Length.
        size = max(
            self._authenticators[type(auth_method)].body_size(visit, auth_method) for auth_method in visit.auth_methods
        )
        if not size or head.fields.content_length > size:
            return self._verify(visit, None)
        if exchange.read_body(partial(self._grow, exchange, size)):
            return self._verify(visit, exchange.held)
        self._waiting[exchange] = True
        exchange.set_deadline(VERIFY_TIMEOUT)
        return Stage.PENDING

    def _prepare(self, visit: Visit, rule: Rule) -> None:
        """Record which authentication methods a visitor can use, and admit the visitor if one succeeds without
        waiting.
        """
        visit.auth_methods = [
            auth_method
            for auth_method in rule.auth_methods
            if visit.visitor.secure or not isinstance(auth_method, INTERACTIVE_METHODS)
        ]
        visit.foreign = is_foreign(visit.exchange.head, visit.scope.host, self._settings.origins)
        visit.admission = self._recognize(visit) if visit.auth_methods else None

    def _recognize(self, visit: Visit) -> Admission | None:
        for auth_method in visit.auth_methods:
            admission: Admission | None = self._authenticators[type(auth_method)].recognize(visit, auth_method)
            if admission is not None:
                return admission
        by_link = (self._sessions.find(visit, link_secret(path)) for path in self._link_paths(visit))
        return next(filter(None, by_link), None)

    def _link_paths(self, visit: Visit) -> Sequence[str]:
        """Return the paths of the guest links and device addresses that can replace the credentials of the request's
        rule.
        """
        return self._links.paths_of(visit.decision.rule) if visit.visitor.secure else ()

    # Requests that wait

    def pending_received(self, exchange: Exchange) -> None:
        """Verify the credentials of a request whose check was waiting for its body, now that the body has arrived."""
        if self._waiting.get(exchange):
            response = self._verify(self._visits[exchange], exchange.held)
            if response is not Stage.PENDING:
                self._bodies.release(exchange)
                self.decided(exchange, response)

    def _grow(self, exchange: Exchange, most: int, size: int) -> bool:
        """Record that ``size`` bytes of a request body are now buffered for authentication, and return whether to keep
        reading it. A body of more than ``most`` bytes gets status 413.
        """
        if size > most:
            exchange.client_failed(413, f"request body larger than {most} bytes")
        else:
            self._bodies.hold(exchange, size, partial(self._give_up, exchange))
        return exchange in self._waiting

    def _give_up(self, exchange: Exchange) -> None:
        detail = "other requests need the memory for their bodies; try again"
        self.decided(exchange, make_error(exchange, 503, "request not verified", detail, close=True))

    def pending_timed_out(self, exchange: Exchange) -> None:
        """Handle the timeout of a request that is still being authenticated: answer with 408 if its body has not
        arrived, or with 503 if the verification has not ended.
        """
        unread = self._waiting.pop(exchange, None)
        if unread is None:
            return
        if unread:
            response = make_error(exchange, 408, "request body not received in time", "", close=True)
        else:
            response = make_error(exchange, 503, "request not verified", "try again; this took too long")
        self.decided(exchange, response)

    def _verify(self, visit: Visit, body: bytes | None) -> Response | Literal[Stage.PENDING] | None:
        """Run the checks that may take time, such as password hashes. Unless they end at once, the request waits for
        their result.
        """
        results: list[Admission | Response] = []
        found = Deferred.fromCoroutine(self._authenticate(visit, body))

        def failed(reason: Failure) -> Response:
            _log.failure("{rule}: a request could not be verified", reason, rule=str(visit.decision))
            return make_error(visit.exchange, 503, "request not verified", "try again; the log has the reason")

        def finish(result: Admission | Response) -> None:
            exchange = visit.exchange
            if self._visits.get(exchange) is visit and self._waiting.pop(exchange, None) is not None:
                self.decided(exchange, self._conclude(visit, result))

        found.addErrback(failed).addCallback(results.append)
        if results:
            self._waiting.pop(visit.exchange, None)
            return self._conclude(visit, results[0])
        found.addCallback(lambda _: finish(results[0]))
        self._waiting[visit.exchange] = False
        visit.exchange.set_deadline(VERIFY_TIMEOUT)
        return Stage.PENDING

    async def _authenticate(self, visit: Visit, body: bytes | None) -> Admission | Response:
        challenges: dict[AuthMethod, Challenge] = {}
        response: Response | None = None
        last = [each for each in visit.auth_methods if self._authenticators[type(each)].is_last_resort(visit)]
        for auth_method in sorted(visit.auth_methods, key=last.__contains__):
            if response is not None and auth_method not in last:
                continue
            found = await self._authenticators[type(auth_method)].verify(visit, auth_method, body)
            if isinstance(found, Admission):
                return found
            if isinstance(found, Response):
                response = found
            elif found is not None:
                challenges[auth_method] = found
        self._hint(visit)
        if response is not None:
            return response
        exchange = visit.exchange
        host = visit.scope.host
        if visit.foreign and exchange.head.upgrade is not None:
            return make_error(exchange, 403, "foreign web page", "pages of other sites cannot open connections here")
        every = [
            challenges.get(auth_method) or self._authenticators[type(auth_method)].challenge(visit, auth_method)
            for auth_method in visit.auth_methods
        ]
        lost = exchange.head.method not in (b"GET", b"HEAD") and not own_form(visit, body)
        return challenge_response(exchange, host, every, next(iter(challenges.values()), every[0]), lost=lost)

    def _hint(self, visit: Visit) -> None:
        """Log which rule to add if a browser is denied a file that it always requests without cookies, such as a
        manifest.
        """
        head = visit.exchange.head
        hinted = self._hinted
        path = head.path.partition(b"?")[0]
        needless = head.fields.value(b"sec-fetch-dest") not in _WITHOUT_COOKIES or path in hinted
        if not needless and len(hinted) < MAX_HINTS and _PLAIN_PATH.fullmatch(path) is not None:
            hinted.add(path)
            _log.warn(
                "{endpoint}: browsers do not log in for {path}; to let them have it, add a rule before {rule}: "
                "{{allow: everyone, path: {path}}}",
                endpoint=visit.scope.endpoint,
                path=path.decode("ascii"),
                rule=str(visit.decision),
            )

    def _conclude(self, visit: Visit, result: Admission | Response) -> Response | None:
        if isinstance(result, Response):
            return result
        visit.admission = result
        return None

    # Exchanges that go on

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        """Remove the accepted credentials from a request's header lines, and add the visitor's identity for the
        service.
        """
        visit = self._visits.get(exchange)
        admission = _NOTHING
        if visit is not None:
            if visit.leaves_lines:
                return lines
            if visit.device is not None:
                lines = visit.device.to_service(lines)
            admission = visit.admission or admission
        # Two sources of identity must not be mixed.
        added = admission.added or self._identity_of(exchange)
        if not (admission.removed or added):
            if visit is not None:
                visit.leaves_lines = visit.device is None
            return lines
        names = {*admission.removed, *map(_plain_name, added)}
        return [*(line for line in lines if _plain_name(line) not in names), *added]

    def response_lines(self, exchange: Exchange, status: int, lines: list[bytes]) -> list[bytes]:
        """Mark a response that not every client may get as private, so that shared caches do not serve it to others."""
        visit = self._visits.get(exchange)
        admission = visit.admission if visit is not None else None
        if (admission is None and exchange not in self._restricted) or status in _INTERIM:
            return lines
        if visit is not None and visit.device is not None:
            lines = visit.device.to_client(lines)
        if self._answered[0] is not lines:
            self._answered = lines, private_lines(lines)
        answered = admission.answered if admission is not None else ()
        return [*self._answered[1], *answered] if answered else self._answered[1]

    def own_response(self, exchange: Exchange, response: Response) -> Response:
        return attrs.evolve(response, lines=self.response_lines(exchange, response.status, [*response.lines]))

    def finished(self, exchange: Exchange) -> None:
        """Forget an exchange that has ended, and record for the access log which rule denied it, or would have in a dry
        run.
        """
        if exchange.grow is not None:
            exchange.grow = None
            self._bodies.release(exchange)
        if self._waiting:
            self._waiting.pop(exchange, None)
        self._restricted.discard(exchange)
        visit = self._visits.pop(exchange, None)
        if visit is not None and visit.admission is None and (exchange.status >= 400 or self.dry_run):
            exchange.rule = self._describe(visit.decision)


def _must_abort(exchange: Exchange, visit: Visit) -> bool:
    admission = visit.admission
    if admission is None or admission.is_valid is None or admission.is_valid():
        return False
    if exchange.stage is Stage.RESPONDING and not exchange.uploading and not admission.ends_responses:
        return False
    name = visit.scope.endpoint
    client = visit.visitor.client or "a client"
    _log.info("{endpoint}: connection of {client} closed: its permission has ended", endpoint=name, client=client)
    return True


def _plain_name(line: bytes) -> bytes:
    """Return the normalized name of a header line, so that spellings that services treat as the same header compare
    equal.
    """
    return _HYPHEN.sub(b"-", line.partition(b":")[0].lower())
