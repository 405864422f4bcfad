"""A certificate authority in memory, which believes everything, and fails as it is told."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509 import (
    AuthorityKeyIdentifier,
    CertificateBuilder,
    Name,
    SubjectAlternativeName,
    load_der_x509_csr,
)
from jwt.utils import base64url_decode
from twisted.web.resource import Resource
from twisted.web.server import Request

from pico.node.acme.messages import make_key

#: When its certificates become valid, and for how long.
BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
LIFETIME = timedelta(days=100)


def issue(request: bytes, begin: datetime = BEGIN) -> bytes:
    """Issue a certificate, as PEM, for a request in DER format. Its identifiers are those of RFC 9773 section 4.1."""
    csr = load_der_x509_csr(request)
    names = csr.extensions.get_extension_for_class(SubjectAlternativeName).value
    issuer = AuthorityKeyIdentifier(bytes.fromhex("69885b6b87464041e1b37b847ba0ae2cde01c8d4"), None, None)
    builder = CertificateBuilder(Name([]), Name([]), csr.public_key(), 0x87654321, begin, begin + LIFETIME)
    builder = builder.add_extension(names, critical=False).add_extension(issuer, critical=False)
    return builder.sign(make_key(), SHA256()).public_bytes(Encoding.PEM)


class MemoryAuthority(Resource):
    """The authority at ``http://HOST/directory``.

    :ivar responses: replace the next ones, by path: status, headers and body.
    :ivar requests: the paths of all requests, and their payloads.
    :ivar proof: the status of an authorization after its challenge.
    :ivar offered: the kinds of challenges that it accepts.
    :ivar details: further members of its challenges.
    :ivar meta: what its directory says of it.
    :ivar begin: when the next certificate becomes valid.
    """

    isLeaf = True

    def __init__(self, host: str) -> None:
        super().__init__()
        self.responses: dict[str, list[tuple[int, dict[str, str], bytes]]] = defaultdict(list)
        self.requests: list[tuple[str, object]] = []
        self.proof = "valid"
        self.offered = ["http-01", "tls-alpn-01", "dns-01"]
        self.details: Mapping[str, object] = {}
        self.meta: Mapping[str, object] = {}
        self.begin = BEGIN
        self._url = f"http://{host}"
        self._authorization = self._order = ""
        self._certificate = b""

    def refuse(
        self, path: str, kind: str, detail: str = "", status: int = 400, instance: str | None = None, **headers: str
    ) -> None:
        """Refuse the next request for a path."""
        problem = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": detail, "instance": instance}
        self.responses[path].append((status, headers, json.dumps(problem).encode()))

    def count(self, path: str) -> int:
        """The number of requests for a path."""
        return sum(each == path for each, _ in self.requests)

    def render(self, request: Request) -> bytes:
        path = request.path.decode().strip("/")
        body = request.content.read() if request.content else b""
        payload = base64url_decode(json.loads(body)["payload"]) if body else b""
        self.requests.append((path, json.loads(payload) if payload else None))
        request.setHeader("Replay-Nonce", "nonce")
        request.setHeader("Location", f"{self._url}/{'order' if path == 'new-order' else 'account/1'}")
        if self.responses[path]:
            status, headers, content = self.responses[path].pop(0)
            request.setResponseCode(status)
            for name, value in headers.items():
                request.setHeader(name.replace("_", "-"), value)
            return content
        return self._respond(path, json.loads(payload or b"{}"))

    def _respond(self, path: str, payload: dict[str, str]) -> bytes:
        if path == "directory":
            names = {
                "newNonce": "nonce",
                "newAccount": "new-account",
                "newOrder": "new-order",
                "renewalInfo": "renewal",
            }
            urls = {name: f"{self._url}/{place}" for name, place in names.items()}
            return json.dumps({**urls, "meta": self.meta}).encode()
        if path == "certificate":
            return self._certificate
        if path == "new-order":
            self._authorization = self._order = "pending"
        elif path == "challenge":
            self._authorization, self._order = self.proof, "ready" if self.proof == "valid" else "invalid"
        elif path == "finalize":
            self._certificate, self._order = issue(base64url_decode(payload["csr"]), self.begin), "valid"
        challenge = {"url": f"{self._url}/challenge", "token": "token", **self.details}
        offers = [{"type": kind, **challenge} for kind in self.offered]
        urls = {name: f"{self._url}/{name}" for name in ("finalize", "certificate")}
        resource: dict[str, object] = {"status": self._order, "authorizations": [f"{self._url}/authorization"], **urls}
        if path == "authorization":
            resource = {"status": self._authorization, "identifier": {"value": "a.example"}, "challenges": offers}
        return json.dumps(resource).encode()
