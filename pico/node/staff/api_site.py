"""Serves the fleet's API on the proxy port: what the sites for staff and for backends share, and the latter."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final, Literal
from urllib.parse import parse_qsl

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.names import authorization_of
from pico.errors import RemoteProtocolError, RequestError, Unavailable
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response
from pico.net.pages.routes import MAX_FORM, error_page, finish_page
from pico.net.pages.site import PageRequest
from pico.node.fleet.api.callers import READING, APICaller, verify_rights
from pico.node.fleet.api.routes import API, PREFIX
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.domains import name_of_host
from pico.node.proxy.middleware import Middleware
from pico.node.tokens.audit import log_command, log_refusal
from pico.wire.http1.events import Framing
from pico.wire.staff import ROOT, TOKEN_HEADER

_log: Final = Logger(namespace="login")

#: The start of the paths of the API.
API_PATHS: Final = f"{ROOT}{PREFIX}/"

#: The maximum number of one subject's unanswered requests to the API.
MAX_PENDING: Final = 32

#: Seconds in which a request is answered. Some routes wait for an agent.
_TIMEOUT: Final = 120.0

Handler = Callable[[Exchange, PageRequest], Response | Deferred[Response]]


@attrs.define
class _Pending:
    """A request that waits for its body, or for ``work``.

    :ivar owner: who calls the API; empty for other requests.
    """

    owner: str
    handle: Handler
    work: Deferred[None] | None = None


class APISite(Middleware):
    """Reads and answers requests, and bounds them. A subclass chooses their handlers, and authenticates clients."""

    __slots__ = ("_answer", "_api", "_client_of", "_counts", "_pending")

    def __init__(
        self, api: API, *, client_of: Callable[[Exchange], str], answer: Callable[[Exchange, Response], None]
    ) -> None:
        """:param answer: sends the response to a pending exchange, if its client is still connected."""
        self._api = api
        self._client_of = client_of
        self._answer = answer
        self._pending: dict[Exchange, _Pending] = {}
        self._counts: Counter[str] = Counter()

    def _handler_for(self, exchange: Exchange, method: str, path: str) -> Handler | None:
        """Return the handler of a request, which may be :meth:`_call_api`; ``None`` if it is not for this site."""
        raise NotImplementedError

    def _authenticate(self, exchange: Exchange) -> tuple[Identity, APICaller]:
        """:raises RequestError: the client may not use the API."""
        raise NotImplementedError

    def _call_api(self, exchange: Exchange, request: PageRequest) -> Deferred[Response]:
        identity, caller = self._authenticate(exchange)
        exchange.caller = identity.caller
        request = attrs.evolve(request, path=request.path.removeprefix(ROOT))
        if request.method not in ("GET", "HEAD"):
            log_command(f"{request.method} {request.path[:100]}", request.peer, identity, port="proxy")
        return self._api(request, attrs.evolve(caller, is_on_admin_port=False))

    # Middleware

    def own_path(self, exchange: Exchange) -> Response | Literal[Stage.PENDING] | None:
        head = exchange.head
        path = head.path.decode("ascii", "replace").partition("?")[0]
        handle = self._handler_for(exchange, head.method.decode("latin-1"), path)
        if handle is None:
            return None
        try:
            owner = self._owner_of(exchange) if handle == self._call_api else ""
        except RequestError as error:
            return self._finish(exchange, self._refuse(exchange, Failure(error)))
        exchange.response_timeout = _TIMEOUT
        self._pending[exchange] = _Pending(owner, handle)
        self._counts[owner] += 1
        has_body = head.framing is not Framing.NONE and head.fields.content_length != 0
        if has_body and not exchange.read_body(partial(_may_grow, exchange)):
            return Stage.PENDING
        responses: list[Response] = []
        work = self._work(exchange, responses.append)
        if responses:
            return responses[0]
        work.addCallback(lambda _: self._answer(exchange, responses[0]))
        return Stage.PENDING

    def _owner_of(self, exchange: Exchange) -> str:
        """Admit a request to the API before its body is read. Other requests cost no more than their connection."""
        identity, _ = self._authenticate(exchange)
        owner = f"{identity.tenant}/{identity.subject}"
        if self._counts[owner] >= MAX_PENDING:
            raise Unavailable("too many requests", "send fewer requests at the same time")
        return owner

    def pending_received(self, exchange: Exchange) -> None:
        if exchange in self._pending and self._pending[exchange].work is None:
            self._work(exchange, partial(self._answer, exchange))

    def finished(self, exchange: Exchange) -> None:
        pending = self._pending.pop(exchange, None)
        if pending is not None:
            self._counts -= Counter([pending.owner])
            if pending.work is not None:
                pending.work.cancel()

    def _work(self, exchange: Exchange, respond: Callable[[Response], None]) -> Deferred[None]:
        pending = self._pending[exchange]

        async def work() -> None:
            try:
                found = pending.handle(exchange, self._request_of(exchange))
                response = found if isinstance(found, Response) else await found
            except Exception:
                response = self._refuse(exchange, Failure())
            respond(self._finish(exchange, response))

        pending.work = Deferred.fromCoroutine(work())
        return pending.work

    def _request_of(self, exchange: Exchange) -> PageRequest:
        head = exchange.head
        path, _, query = head.path.decode("ascii", "replace").partition("?")
        return PageRequest(
            method=head.method.decode("latin-1"),
            target=head.path,
            path=path,
            arguments=dict(parse_qsl(query)),
            header=lambda name: head.fields.value(name.encode()).decode("latin-1"),
            body=exchange.held,
            peer=self._client_of(exchange),
        )

    def _refuse(self, exchange: Exchange, failure: Failure) -> Response:
        error = failure.value
        if isinstance(error, RequestError):
            log_refusal("proxy", self._client_of(exchange), error.reason, error.detail, sender=error.sender)
            return error_page(error.code, error.reason, error.detail)
        if not isinstance(error, CancelledError):
            _log.failure("a request of staff or of a backend cannot be answered", failure)
        return error_page(500, "internal error")

    def _finish(self, exchange: Exchange, response: Response) -> Response:
        own = b"Cross-Origin-Resource-Policy: same-origin"
        lines = response.lines if own in response.lines else (*response.lines, own)
        return finish_page(self._request_of(exchange), attrs.evolve(response, lines=lines))


def _may_grow(exchange: Exchange, size: int) -> bool:
    if size > MAX_FORM:
        exchange.client_failed(413, f"request body larger than {MAX_FORM} bytes")
    return size <= MAX_FORM


class BackendSite(APISite):
    """Serves the API at the node's own domains, to tokens that have a right for the fleet.

    :ivar verifiers: the verifier for each right, which a reload replaces.
    :ivar staff_hosts: the hosts at which requests without such a token are left to the site for staff.
    """

    __slots__ = ("_hosts", "staff_hosts", "verifiers")

    def __init__(
        self,
        hosts: Sequence[str],
        api: API,
        *,
        client_of: Callable[[Exchange], str],
        answer: Callable[[Exchange, Response], None],
    ) -> None:
        super().__init__(api, client_of=client_of, answer=answer)
        self.verifiers: Mapping[str, IVerifier] = {}
        self.staff_hosts: Collection[str] = ()
        self._hosts: Collection[str] = hosts

    def _handler_for(self, exchange: Exchange, method: str, path: str) -> Handler | None:
        host = name_of_host(exchange.head.host or b"")
        if host not in self._hosts or not path.startswith(API_PATHS):
            return None
        authorization = authorization_of(exchange.head.fields.value)
        may_be_staff = not authorization or authorization.startswith(f"Bearer {TOKEN_HEADER}.".encode())
        return None if may_be_staff and host in self.staff_hosts else self._call_api

    def _authenticate(self, exchange: Exchange) -> tuple[Identity, APICaller]:
        header = exchange.head.fields.value
        granted, refusals = verify_rights(self.verifiers, header)
        if READING.isdisjoint(granted):
            raise refusals["fleet"]
        identity = next(iter(granted.values()))
        if header(b"origin"):
            raise RemoteProtocolError(403, "not permitted", "nodes do not accept this from web pages", identity)
        return identity, APICaller.of(identity, granted)
