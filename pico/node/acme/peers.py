"""Requests between nodes for certificates and challenges, over authenticated connections.

The connection may be unencrypted, so requests (questions) and responses (answers) are encrypted with a key that is
derived from the cluster secret. Each response is bound to its request, which has a nonce, so that neither can be
modified, replayed or swapped.

A CA may connect to any node to validate a challenge, but only one node has placed the order. The other nodes fetch the
challenge's response from that node.
"""

from __future__ import annotations

import binascii
import hmac
import os
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import TypeVar

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime, IStreamClientEndpoint
from twisted.logger import Logger
from twisted.web import http

from pico.base.names import NodeId
from pico.errors import PicoError
from pico.net.http.responses import Response
from pico.net.pages.routes import error_page, make_page, make_site
from pico.net.pages.site import PageRequest, Site
from pico.net.web_client import WebClient
from pico.node.acme.limits import registered_domain
from pico.node.acme.messages import CertificateFiles, Challenge, leaf_of, make_alpn_certificate
from pico.node.acme.store import read_issued
from pico.node.cluster.handshake import Credentials

#: The timeout in seconds for a request, including connecting. The response may say that the other node is still busy.
TIMEOUT = 8.0

#: The timeout in seconds for connecting to another node.
_CONNECT_TIMEOUT = 3.0

#: The maximum size of a response in bytes. A certificate with its chain and key has about 5,000.
_MAX_ANSWER = 262_144

#: The maximum number of certificates in one :class:`ListAnswer`.
MAX_LISTED = 500

#: The maximum number of connections from other nodes.
_MAX_CONNECTIONS = 256

_PATH = "/ask"
_DERIVE = b"pico certificates 1"
_NONCE = 12


class CertificateQuestion(msgspec.Struct, frozen=True, tag="certificate"):
    """A request to another node for a certificate.

    :ivar name: the certificate's first name, as in :class:`~pico.node.acme.store.Issued`.
    :ivar order: whether to order it if no node has a current one. Otherwise only the node's own copy is wanted.
    :ivar invented: see :class:`~pico.node.acme.limits.OrderLimits`.
    :ivar retired: the fingerprint of a certificate for that name whose key was retired; may be empty.
    """

    name: str
    order: bool = False
    invented: bool = False
    retired: str = ""


class ChallengeQuestion(msgspec.Struct, frozen=True, tag="challenge"):
    """A request to another node for its pending challenges for a name.

    :ivar kind: the challenge type, as in :class:`~pico.node.acme.messages.Challenge`.
    :ivar relayed: whether another process of the same node has forwarded the request.
    """

    kind: str
    name: str
    relayed: bool = False


class ListQuestion(msgspec.Struct, frozen=True, tag="list"):
    """A request to another node for the list of its certificates whose names sort after ``after``."""

    after: str = ""


class CertificateAnswer(msgspec.Struct, frozen=True):
    """The response to a request for a certificate. ``chain`` and ``key`` are empty if the node has no certificate.

    :ivar busy: whether the certificate is still being ordered, so that the request should be repeated.
    :ivar reason: why the certificate cannot be obtained or renewed now.
    :ivar retired: the fingerprint of the node's certificate if its key was retired. It is then not sent.
    """

    chain: bytes = b""
    key: bytes = b""
    busy: bool = False
    reason: str = ""
    retired: str = ""


class ChallengeAnswer(msgspec.Struct, frozen=True):
    """The response to a request for challenges: pairs of token and key authorization."""

    challenges: tuple[tuple[str, str], ...] = ()


class ListAnswer(msgspec.Struct, frozen=True):
    """The response to a request for a list: sorted pairs of a certificate's name and its expiry in seconds since the
    epoch.

    :ivar retired: the fingerprints of the most recently retired certificates, for a node that has missed that.
    """

    certificates: tuple[tuple[str, float], ...] = ()
    retired: tuple[str, ...] = ()


Question = CertificateQuestion | ChallengeQuestion | ListQuestion
AnyAnswer = CertificateAnswer | ChallengeAnswer | ListAnswer
Answer = TypeVar("Answer", bound=AnyAnswer)


def seal(secrets: Sequence[bytes], text: bytes, about: bytes) -> bytes:
    """Encrypt and authenticate a message with the first cluster secret.

    :param about: the associated data, which must be the same for decryption.
    """
    nonce = os.urandom(_NONCE)
    return nonce + _cipher(secrets[0]).encrypt(nonce, text, about)


def unseal(secrets: Sequence[bytes], sealed: bytes, about: bytes) -> bytes | None:
    """Decrypt a message with any of the cluster secrets. Return ``None`` if no secret decrypts it."""
    for secret in secrets:
        try:
            return _cipher(secret).decrypt(sealed[:_NONCE], sealed[_NONCE:], about)
        except (InvalidTag, ValueError):
            continue
    return None


def _cipher(secret: bytes) -> AESGCM:
    return AESGCM(hmac.digest(secret, _DERIVE, "sha256"))


def ranked(nodes: Sequence[NodeId], topic: str) -> Sequence[NodeId]:
    """Order nodes by their responsibility for a topic (rendezvous hashing).

    All nodes compute the same order. When a node joins or leaves, the relative order of the other nodes stays the same.
    """
    return sorted(nodes, key=lambda node: sha256(f"{topic}\0{node}".encode()).digest())


class UnusableCertificate(PicoError):
    """Another node has sent a certificate that is damaged, or that no browser trusts."""


class Peers:
    """The client that requests certificates and challenges from other nodes."""

    def __init__(
        self,
        credentials: Credentials,
        reactor: IReactorTCP,
        clock: IReactorTime,
        endpoint_of: Callable[[NodeId], IStreamClientEndpoint | None],
        *,
        staging: bool = False,
    ) -> None:
        """:param endpoint_of: returns the endpoint for authenticated connections to a node, or ``None`` if it is
        gone.
        :param staging: whether to accept certificates from Let's Encrypt's staging environment.
        """
        self._staging = staging
        self._credentials = credentials
        self._reactor = reactor
        self._clock = clock
        self._endpoint_of = endpoint_of

    async def ask(self, node: NodeId, question: Question, kind: type[Answer]) -> Answer:
        """Send a request to a node, and return its response decoded as ``kind``.

        :raises PicoError: if there is no valid response.
        """
        endpoint = self._endpoint_of(node)
        if endpoint is None:
            raise PicoError(f"node {node} is gone")
        keys = self._credentials.keys
        sealed = urlsafe_b64encode(seal(keys, msgspec.json.encode(question), b"question"))
        client = WebClient(self._reactor, connect_timeout=_CONNECT_TIMEOUT, max_body=_MAX_ANSWER, endpoint=endpoint)
        # The host only has to be one that every node accepts.
        url = f"http://localhost{_PATH}?q={sealed.decode('ascii')}"
        asking = Deferred.fromCoroutine(client.request("GET", url))
        try:
            response = await asking.addTimeout(TIMEOUT, self._clock)
        except TimeoutError:
            raise PicoError(f"node {node} has not answered within {TIMEOUT:g}s") from None
        text = unseal(keys, response.body, sealed) if response.status == http.OK else None
        if text is None:
            raise PicoError(f"node {node} refused a certificate request (status {response.status})")
        try:
            answer = msgspec.json.decode(text, type=kind)
        except msgspec.DecodeError as error:
            raise PicoError(f"node {node} has sent an invalid answer: {error}") from None
        if isinstance(question, CertificateQuestion) and isinstance(answer, CertificateAnswer) and answer.chain:
            self._check(node, question.name, CertificateFiles(answer.chain, answer.key))
        return answer

    def _check(self, node: NodeId, name: str, files: CertificateFiles) -> None:
        try:
            read_issued(name, files)
        except PicoError as error:
            raise UnusableCertificate(f"on node {node}, {error}") from None
        # Let's Encrypt marks the names of its staging CAs in this way.
        if "(STAGING)" in leaf_of(files.chain).issuer.rfc4514_string() and not self._staging:
            raise UnusableCertificate(f"node {node} has only a test certificate for {name}, from acme.staging")


def make_peer_site(
    credentials: Credentials,
    clock: IReactorTime,
    answer: Callable[[Question], Awaitable[AnyAnswer | None]],
) -> Site:
    """Create the HTTP site that answers other nodes' requests for certificates and challenges."""

    async def respond(question: Question, sealed: bytes) -> Response:
        found = await answer(question)
        if found is None:
            return error_page(http.NOT_FOUND, "no automatic certificates")
        text = msgspec.json.encode(found)
        return make_page(seal(credentials.keys, text, sealed), b"application/octet-stream")

    def ask(request: PageRequest) -> Deferred[Response] | Response:
        sealed = request.arguments.get("q", "").encode("ascii", "replace")
        try:
            text = unseal(credentials.keys, urlsafe_b64decode(sealed), b"question")
            question = msgspec.json.decode(text or b"", type=Question)
        except (binascii.Error, msgspec.DecodeError):
            return error_page(http.BAD_REQUEST, "invalid question")
        return Deferred.fromCoroutine(respond(question, sealed))

    return make_site({_PATH: ask}, clock=clock, max_connections=_MAX_CONNECTIONS)


async def answer_without_certificates(question: Question) -> AnyAnswer | None:
    """Answer for a node without automatic certificates, which only confirms that it serves no retired certificate."""
    if isinstance(question, CertificateQuestion) and question.retired and not question.order:
        return CertificateAnswer()
    return None


_log = Logger(namespace="acme")

#: A challenge lookup ends after ``_ANSWERS`` responses: from the ordering node, and from nodes that were responsible
#: before others joined. Up to ``_ASKED`` nodes are tried, because some may have ACME disabled.
_ANSWERS = 3
_ASKED = 16

#: The maximum number of concurrent challenge lookups at other nodes. It is limited because clients can request any
#: name.
MAX_LOOKUPS = 100


class Challenges:
    """Holds this node's pending challenges, and looks up the challenges of other nodes. Implements
    :class:`~pico.node.acme.messages.IResponder`.
    """

    def __init__(
        self,
        own: NodeId,
        others: Callable[[], Sequence[NodeId]],
        peers: Peers | None,
        is_expected: Callable[[str], bool],
        processes: Callable[[], Sequence[NodeId]] = tuple,
    ) -> None:
        """:param others: lists the other nodes that are active.
        :param processes: lists this node's other processes. They may have an order while this one has the ports.
        :param peers: ``None`` if other nodes cannot be asked.
        :param is_expected: returns whether a challenge for a name is plausible. Anyone can request any name, and a
            lookup at other nodes costs much more than that request.
        """
        self.own = own
        self.others = others
        self.peers = peers
        self._is_expected = is_expected
        self._processes = processes
        self._published: dict[Challenge, None] = {}
        self._lookups: dict[ChallengeQuestion, list[Deferred[Sequence[tuple[str, str]]]]] = {}

    async def publish(self, challenge: Challenge) -> None:
        self._published[challenge] = None

    def withdraw(self, challenge: Challenge) -> None:
        self._published.pop(challenge, None)

    def published(self, question: ChallengeQuestion) -> Sequence[tuple[str, str]]:
        """Return the tokens and key authorizations of this node's own challenges for a name."""
        return [
            (each.token, each.authorization)
            for each in self._published
            if (each.kind, each.name) == (question.kind, question.name)
        ]

    async def of_this_node(self, question: ChallengeQuestion) -> Sequence[tuple[str, str]]:
        """Like :meth:`published`, but include this node's other processes, which no other node can reach."""
        found = list(self.published(question))
        if self.peers is not None and not question.relayed:
            relayed = ChallengeQuestion(question.kind, question.name, relayed=True)
            for process in self._processes():
                with suppress(PicoError):  # It has just ended.
                    found += (await self.peers.ask(process, relayed, ChallengeAnswer)).challenges
        return found

    async def find(self, kind: str, name: str) -> Sequence[tuple[str, str]]:
        """Return the tokens and key authorizations for a name, from this node or from the node that placed the
        order.
        """
        question = ChallengeQuestion(kind, name)
        found = self.published(question)
        if found or self.peers is None or not self._is_expected(name):
            return found
        waiting = self._lookups.get(question)
        if waiting is not None:
            answer: Deferred[Sequence[tuple[str, str]]] = Deferred(waiting.remove)
            waiting.append(answer)
            return await answer
        if len(self._lookups) >= MAX_LOOKUPS:
            return ()
        waiting = self._lookups[question] = []
        try:
            found = await self.of_this_node(question) or await self._ask(question, self.peers)
        finally:
            del self._lookups[question]
            for each in list(waiting):
                each.callback(found)
        return found

    async def _ask(self, question: ChallengeQuestion, peers: Peers) -> Sequence[tuple[str, str]]:
        nodes = ranked([*self.others(), self.own], registered_domain(question.name))
        answers = 0
        for node in [node for node in nodes if node != self.own][:_ASKED]:
            try:
                answer = await peers.ask(node, question, ChallengeAnswer)
            except PicoError as error:
                _log.debug("cannot ask for a challenge: {reason}", reason=str(error))
                continue
            answers += 1
            if answer.challenges or answers == _ANSWERS:
                return answer.challenges
        return ()

    async def certificate(self, name: str) -> CertificateFiles | None:
        """Create the certificate that answers TLS-ALPN-01, or return ``None`` if the name has no pending challenge."""
        found = await self.find("tls-alpn-01", name)
        return make_alpn_certificate(Challenge("tls-alpn-01", name, *found[0])) if found else None
