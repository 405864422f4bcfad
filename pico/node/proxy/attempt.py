"""How an entry point describes a client to :mod:`pico.node.proxy.authorizer`, and the refusal that it may get back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, cast

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.errors import RequestError, Sender
from pico.net.http.exchange import Exchange
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.domains import HostRoute
from pico.node.proxy.headers import TrustedProxies
from pico.wire.http1.events import RequestHead
from pico.wire.link_streams import Kind

#: Returns the value of a header by its lower-case name, or nothing. Verifiers read credentials in this form.
HeaderLookup = Callable[[bytes], bytes]

_NO_ENDPOINT: Final = EndpointKey(DEFAULT_TENANT, "")
_HTTP: Final[Kind] = Kind.HTTP


class AllowList(NamedTuple):
    """The IP addresses that may use a public port, and what the log advises about other addresses."""

    allows: Callable[[str], bool]
    advice: str


class Attempt:
    """A client that asks for an endpoint. The entry point gives the arguments, and the authorizer sets the rest.

    :ivar route: the candidate endpoints, and the tenant that the client's host or port belongs to.
    :ivar port: the name of the port, for the audit log.
    :ivar credentials: the client's credentials, or the allow list of a public port, whose clients cannot send any.
    :ivar verifier: set by an entry point whose clients always need credentials, whatever the proxy port requires.
    :ivar is_authenticated: whether the client has passed :meth:`Authorizer.authenticate`.
    :ivar token: the identity in the client's token, if the node has accepted the token for this endpoint.
    :ivar oauth_key: the endpoint whose OAuth settings apply to that token; ``None`` if it is one of Pico's tokens.
    :ivar tenant: the tenant whose endpoints the client reaches.
    :ivar key: the endpoint that was last decided about.
    :ivar is_logged: whether the audit log has the reason of a refusal.
    :ivar is_watched: whether the client's connection is long-lived; see :meth:`Authorizer.watch`.
    """

    def __init__(
        self, kind: Kind, route: HostRoute, port: str, address: str, credentials: HeaderLookup | AllowList | None
    ) -> None:
        """:param address: the client's IP address."""
        self.kind = kind
        self.route = route
        self.port = port
        self.credentials = credentials
        self.verifier: IVerifier | None = None
        self.is_authenticated = False
        self.token: Identity | None = None
        self.oauth_key: EndpointKey | None = None
        self.tenant = route.tenant
        self.key = _NO_ENDPOINT
        self.is_logged = False
        self.is_watched = False
        self._address = address

    @property
    def client(self) -> str:
        """The client's IP address."""
        return self._address

    @property
    def header(self) -> HeaderLookup:
        """The client's credentials, as a verifier reads them."""
        return self.credentials if callable(self.credentials) else _no_header


class RequestAttempt(Attempt):
    """An HTTP request. Its credentials and its client's address are read only if a check needs them.

    :ivar by_host: the route of the request's host. It differs from ``route`` if a header names the endpoint.
    """

    def __init__(self, exchange: Exchange, route: HostRoute, by_host: HostRoute, trusted: TrustedProxies) -> None:
        Attempt.__init__(self, _HTTP, route, "proxy", exchange.peer_host, None)
        self.head: RequestHead = exchange.head
        self.by_host = by_host
        self._trusted = trusted

    @property
    def client(self) -> str:
        return self._trusted.client_of(self._address, self.head.headers)

    @property
    def header(self) -> HeaderLookup:
        return self.head.fields.value


def attempt_of(exchange: Exchange) -> RequestAttempt:
    """Return the description of a request that has been routed to an endpoint."""
    return cast(RequestAttempt, exchange.attempt)


def _no_header(name: bytes) -> bytes:
    return b""


class Refusal:
    """Why a client may not reach an endpoint. The client may be told the status, the reason and the detail.

    :ivar sender: the identity in the client's token, if the token's signature is valid.
    :ivar rule: the access rule or the setting that refuses the client's address or protocol, for logs.
    :ivar challenge: the ``WWW-Authenticate`` line of an endpoint with OAuth.
    """

    def __init__(self, status: int, reason: str, detail: str, sender: Sender | None = None, rule: str = "") -> None:
        self.status = status
        self.reason = reason
        self.detail = detail
        self.sender = sender
        self.rule = rule
        self.challenge = b""


def refusal_for(error: RequestError) -> Refusal:
    return Refusal(error.code, error.reason, error.detail, error.sender)


#: The client must get the same answer as if no agent served the endpoint.
HIDDEN: Final = Refusal(502, "no available upstreams", "")

#: The error for a request whose header names one endpoint while its host belongs to another endpoint, which the client
#: may not be allowed to use. A web server with virtual hosts chooses the site by the host, whichever endpoint the
#: request comes through.
OTHER_HOST: Final = "another endpoint's host"

PROTECTED_HOST: Final = Refusal(
    421, OTHER_HOST, "it has access rules; leave out x-pico-endpoint to reach it, or send the host of the other one"
)
