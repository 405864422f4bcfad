"""The checks that an HTTP request passes on its way to an agent, in their order.

1. A request for the OAuth metadata of an endpoint is answered, because clients need that document to get a token.
2. :meth:`Authorizer.authenticate` verifies the client's token, which decides the tenant.
3. :meth:`Middleware.request` applies logouts, access rules, logins and the tenant's limits.
4. The request goes to the first of its candidate endpoints that is not hidden from the client, and that has an upstream
   or is about to have one.
5. :meth:`Authorizer.authorize` decides about that endpoint.
6. :meth:`Middleware.reached` applies the access rules of that endpoint, which may not be the first candidate.

A middleware may postpone its decision in step 3 or 6. The checks then go on with the next middleware, or from step 4.
If a token, a rule or an endpoint changes later, :meth:`Authorizer.review` decides again.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from pico.net.http.client import Backend, FailureKind
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response
from pico.node.proxy.attempt import HIDDEN, Refusal, RequestAttempt, attempt_of
from pico.node.proxy.authorizer import Authorizer
from pico.node.proxy.domains import NO_ROUTE, HostRoute
from pico.node.proxy.middleware import Middleware
from pico.node.proxy.oauth import METADATA_PATH
from pico.node.proxy.routing import RequestRouter
from pico.wire.http1.parser import REASONS

#: The upstream of a request that is allowed, a response of the node, the authorizer's refusal, or that the request has
#: to wait. An endpoint without an upstream has the same refusal as a hidden endpoint.
Decision = Backend | Response | Refusal | Literal[Stage.PENDING]


class RequestChecks:
    """Runs the checks of requests, and keeps the requests on which a middleware has postponed its decision."""

    def __init__(self, authorizer: Authorizer, router: RequestRouter) -> None:
        self._authorizer = authorizer
        self._router = router
        #: The postponed requests, each with its route and the middleware that is still to run.
        self._undecided: dict[Exchange, tuple[HostRoute, Iterator[Middleware]]] = {}

    def admit(self, exchange: Exchange, attempt: RequestAttempt) -> Decision:
        """Run all checks of a new request to an endpoint."""
        head = exchange.head
        route = attempt.route
        policy = self._authorizer.policy
        if policy.resources and head.path.startswith(METADATA_PATH) and head.method in (b"GET", b"HEAD"):
            key = policy.oauth_key_of(route)
            if key is not None:
                return policy.resources[key].metadata()
        refusal = self._authorizer.authenticate(attempt)
        if refusal is not None:
            return refusal
        if attempt.token is not None:
            exchange.caller = attempt.token.caller
        if not policy.middleware:
            return self._find_endpoint(exchange, route)
        attempt.key = route.keys_in(attempt.tenant)[0]
        exchange.endpoint = attempt.key
        return self._run_middleware(exchange, route, iter(policy.middleware))

    def _run_middleware(self, exchange: Exchange, route: HostRoute, middleware: Iterator[Middleware]) -> Decision:
        for step in middleware:
            response = step.request(exchange, route)
            if response is Stage.PENDING:
                self._undecided[exchange] = route, middleware
                exchange.set_deadline(exchange.response_timeout)
            if response is not None:
                return response
        return self._find_endpoint(exchange, route)

    def _find_endpoint(self, exchange: Exchange, route: HostRoute) -> Decision:
        attempt = attempt_of(exchange)
        for key in route.keys_in(attempt.tenant):
            exchange.endpoint = key
            if self._authorizer.hides(attempt, key):
                continue
            upstream = self._router.choose(exchange)
            if upstream is None:
                continue
            # An agent for TCP passes requests on like any other bytes. A pending request may still get such an agent.
            as_bytes = bool(getattr(upstream, "protocol", True))
            objection = self._check_endpoint(exchange, attempt, route, as_bytes)
            if objection is None:
                return upstream
            if upstream is Stage.PENDING:
                self._router.stop_waiting(exchange)
            return objection
        return HIDDEN

    def _check_endpoint(
        self, exchange: Exchange, attempt: RequestAttempt, route: HostRoute, as_bytes: bool
    ) -> Response | Refusal | Literal[Stage.PENDING] | None:
        refusal = self._authorizer.authorize(attempt, exchange.endpoint, as_bytes=as_bytes)
        if refusal is not None:
            return refusal
        for step in self._authorizer.policy.middleware:
            response = step.reached(exchange, route)
            if response is Stage.PENDING:
                self._undecided[exchange] = route, iter(())
            if response is not None:
                return response
        return None

    def own_path(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        """Let the middleware answer a request for one of Pico's reserved paths; ``None`` if none of them does."""
        policy = self._authorizer.policy
        for step in (*policy.middleware, *policy.sites):
            response = step.own_path(exchange)
            if response is Stage.PENDING:
                self._undecided[exchange] = NO_ROUTE, iter(())
                exchange.set_deadline(exchange.response_timeout)
            if response is not None:
                return response
        return None

    def finished(self, exchange: Exchange) -> None:
        """Forget a request that has ended, and write to the audit log if a middleware has refused it."""
        for step in self._authorizer.policy.middleware:
            step.finished(exchange)
        attempt = exchange.attempt
        if not isinstance(attempt, RequestAttempt):
            for site in self._authorizer.policy.sites:
                site.finished(exchange)
            return
        if attempt.is_watched:
            self._authorizer.release(exchange)
        if exchange.failure is FailureKind.REFUSED:
            # This has no effect if the authorizer has logged a reason already.
            reason = "access denied" if exchange.rule else REASONS.get(exchange.status, b"").decode().lower()
            self._authorizer.note_refusal(attempt, Refusal(exchange.status, reason, "", rule=exchange.rule))

    # Postponed decisions

    def is_undecided(self, exchange: Exchange) -> bool:
        return exchange in self._undecided

    def resume(self, exchange: Exchange, response: Response | None) -> Decision | None:
        """Continue the checks, unless the middleware has a response. Return ``None`` if the client has disconnected."""
        undecided = self._undecided.pop(exchange, None)
        if undecided is None:
            return None
        route, middleware = undecided
        return response or self._run_middleware(exchange, route, middleware)

    def body_received(self, exchange: Exchange) -> None:
        if exchange in self._undecided:
            policy = self._authorizer.policy
            for step in (*policy.middleware, *policy.sites):
                step.pending_received(exchange)

    def timed_out(self, exchange: Exchange) -> None:
        """Give the middleware a last chance to decide, and let the request fail if none of them does."""
        for step in self._authorizer.policy.middleware:
            step.pending_timed_out(exchange)
        if self._undecided.pop(exchange, None) is not None:
            exchange.fail(FailureKind.TIMEOUT)

    def cancel(self, exchange: Exchange) -> None:
        """Forget a request whose client has disconnected."""
        del self._undecided[exchange]
