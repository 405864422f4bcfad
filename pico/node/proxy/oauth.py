"""Protects endpoints with OAuth 2.1, with the node acting as the resource server.

A request without a valid token gets a 401 that points to the endpoint's metadata (RFC 9728), which in turn names the
authorization server. A token's audience must be the endpoint's own URL, so a service cannot replay the token at another
endpoint (RFC 8707).
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

import attrs

from pico.base.names import EndpointKey
from pico.errors import ConfigError, RemoteProtocolError
from pico.net.http.exchange import Exchange
from pico.net.http.responses import SHARED_LINES, Response
from pico.node.interfaces import Identity, IVerifier
from pico.node.proxy.domains import HostRoute, key_of
from pico.node.proxy.middleware import ErrorResponses, Middleware
from pico.node.proxy.tokens import Tokens, has_lost_token
from pico.wire.http1.events import RequestHead

#: Where clients look for the metadata of a resource; its own path may follow.
METADATA_PATH: Final = b"/.well-known/oauth-protected-resource"

#: The challenge in the 401 responses of endpoints without OAuth.
_PLAIN_CHALLENGE: Final = b"WWW-Authenticate: Bearer"

#: The syntax of an OAuth scope (RFC 6749 section 3.3).
_SCOPE: Final = re.compile(r"[!#-\[\]-~]+")


@attrs.frozen
class ProtectedResource:
    """An endpoint that requires tokens from an OAuth authorization server.

    :ivar url: the endpoint's URL, which tokens must have as their audience.
    :ivar scopes: the OAuth scopes that clients should request; empty if the authorization server needs none.
    """

    url: str
    issuer: str
    verifier: IVerifier
    scopes: Sequence[str] = ()

    @classmethod
    def make(
        cls, setting: str, url: str, issuer: str, verifier: IVerifier, scopes: Sequence[str] = ()
    ) -> ProtectedResource:
        """Validate the settings and create the resource. Raise :class:`ConfigError` if a setting is invalid."""
        for name, value in (("resource", url), ("issuer", issuer)):
            parts = urlsplit(value)
            if parts.scheme not in ("http", "https") or not parts.netloc or parts.query or set(value) & set('"\\# '):
                raise ConfigError(f"{setting}.{name}: {value!r} must be a URL such as https://example.com/path")
        for scope in scopes:
            if _SCOPE.fullmatch(scope) is None:
                raise ConfigError(f"{setting}.scopes: {scope!r} must be visible ASCII without quotes and backslashes")
        return cls(url, issuer, verifier, scopes)

    @property
    def metadata_url(self) -> str:
        """The URL of the resource's metadata document (RFC 9728 section 3.1)."""
        parts = urlsplit(self.url)
        return f"{parts.scheme}://{parts.netloc}{METADATA_PATH.decode()}{parts.path.rstrip('/')}"

    def metadata(self) -> Response:
        """Return the response with the metadata document, which tells clients where to get a token."""
        found = {
            "resource": self.url,
            "authorization_servers": [self.issuer],
            "bearer_methods_supported": ["header"],
        }
        if self.scopes:
            found["scopes_supported"] = [*self.scopes]
        return Response(200, json.dumps(found).encode(), (b"Content-Type: application/json", *SHARED_LINES))

    def challenge(self, head: RequestHead) -> bytes:
        """Return the ``WWW-Authenticate`` line for a 401 response to this request."""
        parameters = {"error": "invalid_token"} if head.fields.value(b"authorization") else {}
        parameters["resource_metadata"] = self.metadata_url
        if self.scopes:
            parameters["scope"] = " ".join(self.scopes)
        return _PLAIN_CHALLENGE + b" " + ", ".join(f'{name}="{value}"' for name, value in parameters.items()).encode()

    def identify(self, head: RequestHead) -> Identity:
        """Verify the token of a request.

        :raises RemoteProtocolError: the client is refused.
        """
        return self.verifier.verify(_authorization_in(head))


def _authorization_in(head: RequestHead) -> Callable[[bytes], bytes]:
    """Return a header lookup function that sees only the request's ``Authorization`` header.

    Pico's own token headers are hidden because they never reach the service, which then could not tell whose token was
    verified.

    :raises RemoteProtocolError: the request has several ``Authorization`` headers.
    """
    if sum(header.name == b"authorization" for header in head.headers) > 1:
        # The service gets the header, too, and could read another one than this node.
        raise RemoteProtocolError(401, "invalid authorization", "send one Authorization header")
    return lambda name: head.fields.value(name) if name == b"authorization" else b""


class OAuth(Middleware):
    """The middleware that requires an OAuth token for a protected endpoint, instead of the proxy port's token."""

    __slots__ = ("_errors", "_private", "_resources", "_tokens")

    def __init__(
        self,
        resources: Mapping[EndpointKey, ProtectedResource],
        tokens: Tokens,
        errors: ErrorResponses,
        private: Container[EndpointKey] = (),
    ) -> None:
        self._private = private
        self._errors = errors
        self._resources = resources
        self._tokens = tokens

    def request(self, exchange: Exchange, route: HostRoute) -> Response | None:
        head, resource = exchange.head, self._resource_of(route)
        if resource is None:
            return None
        if head.path.startswith(METADATA_PATH) and head.method in (b"GET", b"HEAD"):
            return resource.metadata()
        try:
            self._tokens.permit(exchange, route, resource.identify(head), alone=self._tokens.required)
        except RemoteProtocolError as error:
            return self._refuse(exchange, error, route.endpoints[0], resource)
        return None

    def reached(self, exchange: Exchange, route: HostRoute) -> Response | None:
        resource = self._resources.get(exchange.endpoint)
        needs_token = self._tokens.required or exchange.endpoint in self._private
        if resource is self._resource_of(route) or (resource is None and not needs_token):
            return None
        # A token of another tenant or for a more specific endpoint has led here. It is not valid for this endpoint.
        issuer = "Pico" if resource is None else "its authorization server"
        error = RemoteProtocolError(401, "invalid token", f"the endpoint needs a token of {issuer}")
        return self._refuse(exchange, error, exchange.endpoint.endpoint, resource)

    def refuses(self, exchange: Exchange, route: HostRoute) -> bool:
        resource = self._resource_of(route)
        return resource is not None and has_lost_token(exchange, route, resource.identify)

    def _resource_of(self, route: HostRoute) -> ProtectedResource | None:
        """Return the OAuth settings of the first of a host's candidate endpoints that requires OAuth; ``None`` if none
        does.
        """
        keys = (key_of(route.tenant, endpoint) for endpoint in route.endpoints)
        return next((self._resources[key] for key in keys if key in self._resources), None)

    def _refuse(
        self, exchange: Exchange, error: RemoteProtocolError, endpoint: str, resource: ProtectedResource | None
    ) -> Response:
        response = self._errors.unauthorized(exchange, error, endpoint)
        if resource is None:
            return response
        challenge = resource.challenge(exchange.head)
        lines = [challenge if line == _PLAIN_CHALLENGE else line for line in response.lines]
        return attrs.evolve(response, lines=lines)
