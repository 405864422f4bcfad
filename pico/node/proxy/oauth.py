"""Protects endpoints with OAuth 2.1, with the node acting as the resource server.

A request without a valid token gets a 401 that points to the endpoint's metadata (RFC 9728), which in turn names the
authorization server. A token's audience must be the endpoint's own URL, so a service cannot replay the token at another
endpoint (RFC 8707).
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import urlsplit

import attrs

from pico.errors import ConfigError, RemoteProtocolError
from pico.net.http.responses import SHARED_LINES, Response
from pico.node.interfaces import Identity, IVerifier
from pico.wire.http1.events import RequestHead

#: Where clients look for the metadata of a resource; its own path may follow.
METADATA_PATH: Final = b"/.well-known/oauth-protected-resource"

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
        return (
            b"WWW-Authenticate: Bearer " + ", ".join(f'{name}="{value}"' for name, value in parameters.items()).encode()
        )

    def identify(self, head: RequestHead) -> Identity:
        """Verify the token of a request.

        :raises RequestError: the client is refused.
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
