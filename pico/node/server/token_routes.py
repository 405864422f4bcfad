"""The routes of the admin port behind ``pico token list`` and ``pico token revoke``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.web import http

from pico.base.names import NodeId
from pico.config.text import format_time
from pico.net.http.responses import Response
from pico.net.pages.routes import error_page, json_page, number_argument
from pico.net.pages.site import PageRequest
from pico.node.admin.forward import AdminForwarder
from pico.node.facts import NEVER, Period
from pico.node.interfaces import Identity, SeenToken
from pico.node.server.facts import SharedFacts
from pico.node.server.shared import Node
from pico.node.server.verifiers import PortVerifiers
from pico.node.tokens.revocations import Subject, agree_on_time
from pico.node.tokens.verify import LEEWAY

#: A token without open connections counts as in use for this many seconds after its last request.
RECENT: Final = 60.0

#: The last time that can be shown as a date, in seconds since the epoch. The claims of a token can name any time.
_LATEST: Final = 32_503_680_000


#: Seconds to wait for the other processes of this node to say what they have seen, and for other nodes to say so.
_PROCESS_TIMEOUT: Final = 0.75
_NODE_TIMEOUT: Final = 1.5

#: The longest wait in seconds for the time of a revocation to pass.
_MAX_WAIT: Final = 3.0

#: The argument with which a process asks another process of its node to respond only for itself.
_ALONE: Final = "alone"

#: The maximum number of similar subjects in a response.
_MAX_SIMILAR: Final = 20


class _Listing(msgspec.Struct):
    tokens: list[dict[str, object]]


class _Similar(msgspec.Struct, frozen=True, order=True):
    """A subject that an operator may have meant, because it is in another tenant or has a token with the given ID."""

    tenant: str
    subject: str


class _Matches(msgspec.Struct):
    """What a node knows about a subject before it is revoked.

    :ivar time: the node's clock, in seconds since the epoch.
    :ivar tokens: the ID and the time of issue of each token of the subject that the node has seen.
    :ivar connections: the number of open tunnels and client connections that use these tokens.
    """

    time: float
    tokens: list[tuple[str, float | None]]
    connections: int
    similar: list[_Similar]


class TokenRoutes:
    """Lists the tokens that this node has seen, and revokes tokens."""

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        facts: SharedFacts,
        forwarder: AdminForwarder,
        *,
        tunnels: Callable[[], Iterable[Identity]],
        clients: Callable[[], Iterable[Identity]],
    ) -> None:
        """:param tunnels: returns the identity of each open tunnel.
        :param clients: returns the identity of each client connection that stays open.
        """
        self._verifiers = verifiers
        self._node = node
        self._facts = facts
        self._forwarder = forwarder
        self._tunnels = tunnels
        self._clients = clients

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        """Switch to the verifiers of a new configuration."""
        self._verifiers = verifiers

    def list_tokens(self, request: PageRequest) -> Deferred[Response]:
        """Respond to ``GET /status/tokens`` with the tokens that this node's processes have seen, and the revoked
        subjects.
        """
        return Deferred.fromCoroutine(self._list_tokens(request))

    async def _list_tokens(self, request: PageRequest) -> Response:
        others = await self._forwarder.ask(
            self._processes(request), request, request.path, {_ALONE: "1"}, content=_Listing, timeout=_PROCESS_TIMEOUT
        )
        tunnels = _count(self._tunnels())
        clients = _count(self._clients())
        listed = {*self._verifiers.config.revoked_tokens}
        seen = dict.fromkeys([*self._node.seen_tokens, *tunnels, *clients])
        own = [self._describe(token, tunnels[token], clients[token], listed) for token in seen]
        return json_page(
            {
                "tokens": [*own, *(token for each in filter(None, others.values()) for token in each.tokens)],
                "revocations": [
                    {"tenant": subject.tenant, "subject": subject.name, "issued_before": _time(cutoff)}
                    for subject, cutoff in sorted(self._node.revocations.cutoffs.items())
                ],
            }
        )

    def _processes(self, request: PageRequest) -> Sequence[NodeId]:
        """Return the other processes of this node for which it has to respond, because they still hold connections."""
        entries = self._node.table.entries if _ALONE not in request.arguments else ()
        return [entry.peer.id for entry in entries if entry.udp_port and entry.serves]

    def _describe(self, token: SeenToken, tunnels: int, connections: int, listed: set[str]) -> dict[str, object]:
        """Return a token's claims, usage and status (``revoked``, ``expired``, ``in use`` or ``idle``) for JSON output.

        :param tunnels: the number of open tunnels that use the token.
        :param connections: the number of upgraded client connections that use the token.
        :param listed: the token IDs and subjects in the setting ``revoked_tokens``.
        """
        now = self._node.time_of_day()
        last_used = now if tunnels or connections else token.last_used
        revocations = self._node.revocations
        is_revoked = revocations.covers(Subject(token.tenant, token.subject), token.issued)
        is_revoked = is_revoked or revocations.covers_person(token.names, token.issued or 0)
        if is_revoked or not listed.isdisjoint((token.subject, token.id, *token.names)):
            status = "revoked"
        elif token.expires is not None and token.expires <= now and not (tunnels or connections):
            status = "expired"
        else:
            status = "in use" if now - last_used < RECENT else "idle"
        return {
            "tenant": token.tenant,
            **({"tenants": token.tenants} if token.tenants else {}),
            "subject": token.subject,
            "id": token.id,
            "endpoints": list(token.endpoints),
            "status": status,
            "issued": _time(token.issued),
            "expires": _time(token.expires),
            "last_used": _time(last_used),
            "tunnels": tunnels,
            "connections": connections,
        }

    def match(self, request: PageRequest) -> Deferred[Response]:
        """Respond to ``GET /tokens/match?subject=…&tenant=…``, which a node asks before it revokes tokens."""
        return Deferred.fromCoroutine(self._match(request, _subject_of(request))).addCallback(json_page)

    async def _match(self, request: PageRequest, subject: Subject) -> _Matches:
        now = self._node.time_of_day()
        used = _count([*self._tunnels(), *self._clients()])
        named = [each for each in {*self._node.seen_tokens, *used} if _resembles(each, subject.name)]
        own = [each for each in named if _belongs_to(each, subject)]
        similar = [_Similar(each.tenant, each.subject) for each in named if not _belongs_to(each, subject)]
        found = _Matches(now, [(each.id, each.issued) for each in own], sum(used[each] for each in own), similar)
        others = await self._ask(self._processes(request), request, subject, {_ALONE: "1"}, _PROCESS_TIMEOUT)
        return _combine([found, *filter(None, others.values())])

    async def _ask(
        self, nodes: Sequence[NodeId], request: PageRequest, subject: Subject, more: Mapping[str, str], timeout: float
    ) -> Mapping[NodeId, _Matches | None]:
        arguments = {"subject": subject.name, "tenant": subject.tenant, **more}
        return await self._forwarder.ask(nodes, request, "/tokens/match", arguments, content=_Matches, timeout=timeout)

    def revoke(self, request: PageRequest) -> Response | Deferred[Response]:
        """Revoke a subject's tokens on all nodes, for ``POST /tokens/revoke?subject=…&tenant=…&time=…``. The response
        is 400 for an invalid subject, and 409 if no port uses tokens or there are too many revocations.
        """
        subject = _subject_of(request)
        try:
            _check_subject(subject, request)
            client_time = number_argument(request, "time", 0, 1, _LATEST) or None
        except ValueError as error:
            return error_page(http.BAD_REQUEST, "invalid argument", str(error))
        if not self._verifiers.sources:
            detail = "no port of this node requires tokens; set a key, such as upstream.auth.ecdsa_public_key_file"
            return error_page(http.CONFLICT, "nothing to revoke", detail)
        limit = self._node.revocations.exceeded_limit(subject)
        if limit:
            detail = f"{limit}; list the subject in revoked_tokens on each node, or replace the key"
            return error_page(http.CONFLICT, "too many revocations", detail)
        return Deferred.fromCoroutine(self._revoke(request, subject, client_time))

    async def _revoke(self, request: PageRequest, subject: Subject, client_time: float | None) -> Response:
        node = self._node
        own = Deferred.fromCoroutine(self._match(request, subject))
        others = [entry.peer.id for entry in node.table.entries if entry.serves and not entry.udp_port]
        asked = {**await self._ask(others, request, subject, {}, _NODE_TIMEOUT), node.id: await own}
        answers = {str(name): each for name, each in asked.items() if each is not None}
        agreed = agree_on_time({name: each.time for name, each in answers.items()}, client_time, LEEWAY)
        matches = _combine(list(answers.values()))
        # The issuer's clock may be ahead, so a token that is already in use may seem to be issued in the future.
        cutoff = int(min(max([agreed.time, *(issued or 0 for _, issued in matches.tokens)]), _LATEST)) + 1
        problems = await self._facts.order(subject.key, Period(cutoff, NEVER))
        if all(problems.values()):
            detail = (
                "no node could store it, so the tokens are refused only until the nodes restart; make state_dir "
                "writable, and run the command again"
            )
            return error_page(http.SERVICE_UNAVAILABLE, "revocation not stored", detail)
        # The claim iat counts whole seconds, so a new token works only once the cutoff has passed.
        await deferLater(node.clock, min(max(cutoff - node.time_of_day(), 0), _MAX_WAIT))
        confirmed = [name for name, problem in problems.items() if not problem]
        return json_page(
            {
                "tenant": subject.tenant,
                "subject": subject.name,
                "issued_before": _time(node.revocations.cutoffs[subject]),
                "confirmed": confirmed,
                "unconfirmed": [{"node": name, "reason": reason} for name, reason in problems.items() if reason],
                "not_asked": [name for name in confirmed if name not in answers],
                "matched_tokens": len(matches.tokens),
                "closed_connections": sum(answers[name].connections for name in confirmed if name in answers),
                "similar": matches.similar,
                "other_tenants": sorted({each.tenant for each in matches.similar if each.subject == subject.name}),
                "wrong_clocks": [{"node": name, "ahead_seconds": ahead} for name, ahead in agreed.wrong.items()],
                "time_is_certain": agreed.is_certain,
            }
        )


def _resembles(token: SeenToken, name: str) -> bool:
    return name == token.id or name.lower() in (token.subject.lower(), *token.names)


def _belongs_to(token: SeenToken, subject: Subject) -> bool:
    return token.tenant == subject.tenant and (token.subject == subject.name or subject.name.lower() in token.names)


def _subject_of(request: PageRequest) -> Subject:
    return Subject(request.arguments.get("tenant", ""), request.arguments.get("subject", ""))


def _check_subject(subject: Subject, request: PageRequest) -> None:
    """Raise :class:`ValueError` if a request does not name a subject that can be revoked."""
    if request.body and not subject.name:
        raise ValueError("the body is not read; name the subject in the query string, as in /tokens/revoke?subject=bob")
    if "\N{REPLACEMENT CHARACTER}" in subject.tenant + subject.name:
        raise ValueError("the subject and the tenant must be percent-encoded UTF-8")
    if subject.problem:
        raise ValueError(subject.problem)


def _count(identities: Iterable[Identity]) -> Counter[SeenToken]:
    return Counter(each.token for each in identities if each.token is not None)


def _combine(found: Sequence[_Matches]) -> _Matches:
    """Merge what several processes know about a subject. The result has the clock of the first process."""
    return _Matches(
        found[0].time,
        list({token for each in found for token in each.tokens}),
        sum(each.connections for each in found),
        sorted({similar for each in found for similar in each.similar})[:_MAX_SIMILAR],
    )


def _time(seconds: float | None) -> str | None:
    return None if seconds is None else format_time(min(max(seconds, 0), _LATEST))
