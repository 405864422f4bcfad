"""An OpenID provider in memory."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qs, parse_qsl, urlsplit

from twisted.internet.protocol import Protocol

from pico.node.login.flow import PendingLogin
from pico.testing import MemoryNetwork
from tests.unit.agent.agent_network import Service
from tests.unit.net.http.intermediary import Peer
from tests.unit.node.tokens.signed_tokens import NOW, PRIVATE, jwk_of, sign

ISSUER = "http://id.example.com"
CLIENT = "pico"


class Provider(Service):
    """Knows one person. Tests change what it says.

    :ivar metadata: of its discovery, as are ``claims`` of the ID token and ``userinfo``.
    :ivar others: documents at further paths.
    :ivar pages: of lists at further paths.
    :ivar forms: sent to its token endpoint.
    :ivar paths: of all requests.
    :ivar headers: of the last request to each path.
    :ivar signer: signs tokens, if not the published one.
    :ivar silent: whether it does not answer.
    """

    silent = False

    def __init__(self, network: MemoryNetwork) -> None:
        super().__init__(network.host("id.example.com"), 80)
        self.metadata: dict[str, Any] = {
            "issuer": ISSUER,
            "authorization_endpoint": f"{ISSUER}/authorize?tenant=1",
            "token_endpoint": f"{ISSUER}/token",
            "jwks_uri": f"{ISSUER}/jwks",
        }
        self.key, self.kid = "ES256", "1"
        #: The algorithm of the published key, if the tokens use another algorithm.
        self.published = ""
        self.signer: object = None
        self.claims: dict[str, Any] = {
            "iss": ISSUER,
            "aud": CLIENT,
            "sub": "1",
            "exp": NOW + 300,
            "iat": NOW,
            "email": "ada@example.com",
            "email_verified": True,
        }
        self.userinfo: dict[str, Any] = {}
        self.others: dict[str, Any] = {}
        self.pages: dict[str, list[object]] = {}
        self.forms: list[dict[str, str]] = []
        self.paths: list[str] = []
        self.headers: dict[str, dict[str, str]] = {}
        self.refusal: dict[str, str] = {}

    def buildProtocol(self, addr: object) -> Protocol:
        return _Connection(self)

    def expect(self, login: PendingLogin) -> None:
        """Issue a token for this login."""
        self.claims["nonce"] = login.nonce

    def respond(self, path: str, body: str) -> object:
        """Return the JSON for a path; ``None`` for 404."""
        self.paths.append(path)
        if path == "/token":
            self.forms.append(dict(parse_qsl(body)))
            token = sign(self.claims, self.key, self.signer or PRIVATE[self.key], kid=self.kid).decode()
            return self.refusal or {"id_token": token, "access_token": "a", "token_type": "Bearer"}
        documents = {
            "/.well-known/openid-configuration": self.metadata,
            "/jwks": {"keys": [jwk_of(self.published or self.key, kid=self.kid)]},
            "/userinfo": self.userinfo,
        }
        return {**documents, **self.others}.get(path)


class _Connection(Peer):
    def __init__(self, provider: Provider) -> None:
        super().__init__()
        self._provider = provider

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        head, _, body = self.received.decode().partition("\r\n\r\n")
        line, *lines = head.split("\r\n")
        headers = dict(each.lower().split(": ", 1) for each in lines)
        if self._provider.silent or len(body) < int(headers.get("content-length", 0)):
            return
        path = urlsplit(line.split(" ")[1]).path
        self._provider.headers[path] = headers
        found = self._provider.respond(path, body)
        link = ""
        if pages := self._provider.pages.get(path):
            number = int(parameters(line.split(" ")[1])["page"])
            found = pages[number - 1]
            link = 'Link: <http://other.example.com/>; rel="next"\r\n' if number < len(pages) else ""
        status = (
            "404 Not Found" if found is None else "400 Bad Request" if found is self._provider.refusal else "200 OK"
        )
        answer = json.dumps(found)
        self.transport.write(f"HTTP/1.1 {status}\r\n{link}Content-Length: {len(answer)}\r\n\r\n{answer}".encode())


def parameters(url: str) -> dict[str, str]:
    """The parameters in a URL."""
    return {name: values[0] for name, values in parse_qs(urlsplit(url).query).items()}
