"""Forward authentication: an external service, such as Authelia, decides whether each request is allowed."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from twisted.internet.defer import Deferred, DeferredSemaphore
from twisted.internet.defer import TimeoutError as DeferredTimeoutError
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.logger import Logger
from twisted.web.http_headers import Headers

from pico.access.auth_methods import CheckAuth
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit
from pico.access.authenticators.forward_auth_headers import answer_lines, identity_lines, question
from pico.access.gate_responses import make_error
from pico.errors import PicoError
from pico.net.http.responses import Response

if TYPE_CHECKING:
    from pico.net.web_client import Document, WebClient

_log: Final = Logger(namespace="access")

#: The timeout in seconds and the maximum size in bytes of the authentication service's response.
TIMEOUT: Final = 5.0
MAX_ANSWER: Final = 65_536

#: How long an idle connection to the authentication service is kept, in seconds.
IDLE_TIMEOUT: Final = 60

#: The maximum number of concurrent requests to one authentication service. Waiting counts towards the timeout.
MAX_ASKED: Final = 50


class ForwardAuth(Authenticator[CheckAuth]):
    """Allows the requests that an authentication service accepts. If the service does not respond, requests are
    denied.
    """

    def __init__(self, reactor: IReactorTCP, clock: IReactorTime) -> None:
        self._client: WebClient | None = None
        self._clock = clock
        self._reactor = reactor
        #: One semaphore per URL, so that a slow service delays only its own endpoints.
        self._semaphores: defaultdict[str, DeferredSemaphore] = defaultdict(lambda: DeferredSemaphore(MAX_ASKED))

    async def verify(
        self, visit: Visit, auth_method: CheckAuth, body: bytes | None
    ) -> Admission | Response | Challenge | None:
        if not visit.visitor.routed_host:
            detail = "access to this endpoint is decided by its host; use a host that routes to it, not x-pico-endpoint"
            return make_error(visit.exchange, 421, "unknown host", detail)
        try:
            document = (
                await self._semaphores[auth_method.url]
                .run(self._ask, visit, auth_method)
                .addTimeout(TIMEOUT, self._clock)
            )
        except (PicoError, DeferredTimeoutError) as error:
            if isinstance(error, PicoError):
                reason = str(error)
            else:
                reason = f"no answer in {TIMEOUT:g} s"
            _log.warn("{rule}: check: {reason}", rule=str(visit.decision), reason=reason)
            detail = "the service that decides about it does not answer; try again later"
            return make_error(visit.exchange, 503, "request not verified", detail)
        headers = [(name, value) for name, values in document.headers.getAllRawHeaders() for value in values]
        if 200 <= document.status < 300:
            renewed = [line for line in answer_lines(headers) if line.lower().startswith(b"set-cookie:")]
            return Admission(added=[*identity_lines(headers)], answered=renewed)
        return Response(document.status, document.body, [*answer_lines(headers)])

    def challenge(self, visit: Visit, auth_method: CheckAuth) -> Challenge:
        return Challenge("access denied", "another service decides about it", status=403)

    def _ask(self, visit: Visit, auth_method: CheckAuth) -> Deferred[Document]:
        head = visit.exchange.head
        visitor = visit.visitor
        origin = f"{visitor.origin.partition('://')[0]}://{visitor.routed_host}".encode("latin-1")
        asked = Headers()
        for name, value in question(
            head.method,
            origin,
            head.path,
            visitor.client,
            ((header.name, header.value) for header in head.headers),
        ):
            asked.addRawHeader(name, value)
        return Deferred.fromCoroutine(self._connect().request("GET", auth_method.url, asked))

    def _connect(self) -> WebClient:
        if self._client is None:
            from pico.net.web_client import WebClient  # takes long to import, and few need it

            self._client = WebClient(
                self._reactor, connect_timeout=TIMEOUT, max_body=MAX_ANSWER, idle_timeout=IDLE_TIMEOUT
            )
        return self._client
