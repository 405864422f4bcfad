"""Signs and verifies the tokens of staff, and applies the rules in ``login.staff``. This module does no I/O.

A token says only who someone is. What it permits is decided at each use, from the rules that the node has at that
moment, without the identity provider or the database. The tokens have a key of their own, which neither the port for
agents nor the admin port knows, so they can never serve an endpoint or operate a node.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Collection, Sequence
from hashlib import sha256
from math import inf
from typing import Final, NamedTuple
from urllib.parse import quote

import attrs
import msgspec
from zope.interface import implementer

from pico.access.authenticators.login_accounts import AllowedAccounts, Person, fold_case, is_address
from pico.base.bounded import BoundedDict
from pico.base.names import DEFAULT_TENANT, authorization_of, tenant_header
from pico.config.kinds import ALL
from pico.config.login import Login, StaffRule
from pico.errors import RemoteProtocolError, TokenExpired, TokenRevoked
from pico.node.facts import FactKind, Facts
from pico.node.grants import Grant, Tenants
from pico.node.interfaces import Identity, IVerifier, SeenToken
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens
from pico.node.tokens.verifier import MAX_REMEMBERED, in_tenant
from pico.node.tokens.verify import LEEWAY, MAX_TOKEN, Endpoints
from pico.wire.fleet import encode
from pico.wire.jwt import decode_segment
from pico.wire.staff import TOKEN_HEADER

_PREFIX: Final = f"Bearer {TOKEN_HEADER}.".encode()

#: The sender of a token that only looks like one of staff. It covers nothing, but is told why.
_STRANGER: Final = Identity(DEFAULT_TENANT, endpoints=(), grants=())


#: Begins the subject of a person without a verified address. The rest is percent-encoded, so it never has an ``@``.
_ACCOUNT: Final = "id:"

#: The longest account ID that a subject contains in place of its hash, and the longest name that records show.
_MAX_ACCOUNT: Final = 100
_MAX_SHOWN_NAME: Final = 48


class StaffClaims(msgspec.Struct, frozen=True):
    """Who a member of staff is. Times are in seconds since the epoch.

    :ivar sub: the verified email address in lower case, or else :func:`_subject_for` the account.
    :ivar account: the provider's ID of the account, which ``revoked_tokens`` may list.
    :ivar groups: the person's groups among those that the rules mentioned when the person signed in.
    :ivar pico: makes clients and nodes treat the token like one for several tenants, which never reaches a service.
    :ivar name: the unverified address or user name of a person without a verified address. It never grants access.
    """

    sub: str
    jti: str
    iat: int
    exp: int
    account: str
    groups: tuple[str, ...]
    pico: dict[str, list[str]] = msgspec.field(default_factory=lambda: {"tenant": []})
    name: str = ""

    @property
    def address(self) -> str:
        """The verified email address; empty if there is none."""
        return self.sub if is_address(self.sub) else ""

    @property
    def label(self) -> str:
        """What records and pages show. People may choose their own name, so the mark follows it closely."""
        return self.address or f"{self.name[:_MAX_SHOWN_NAME]} (unverified, {self.sub})".lstrip()

    @property
    def names(self) -> tuple[str, ...]:
        """Everything by which an operator may know the person, in lower case."""
        return tuple(each.lower() for each in dict.fromkeys((self.sub, self.name, self.label)) if each)


class Verified(NamedTuple):
    """A token whose signature is valid.

    :ivar client: the same as ``identity``, with only the grants that have the right ``connect``.
    :ivar names: :attr:`StaffClaims.names`, which each use of the token needs.
    """

    claims: StaffClaims
    identity: Identity
    client: Identity
    names: Sequence[str]


class StaffTokens:
    """The rules and keys of one configuration.

    :ivar groups: the groups that the rules mention.
    """

    def __init__(
        self,
        login: Login,
        address: str,
        secrets: Sequence[bytes],
        revoked: Collection[str],
        *,
        facts: Facts,
        revocations: Revocations,
        seen: SeenTokens,
        now: Callable[[], float],
        time_of_day: Callable[[], float],
    ) -> None:
        """:param address: the login host, for messages.
        :param secrets: the first signs, and all of them verify.
        :param revoked: the setting ``revoked_tokens``.
        :param now: returns the time of the reactor's clock.
        """
        self._rules = [(AllowedAccounts.parse(rule.allow), _grant_of(rule)) for rule in login.staff]
        self.groups = tuple(sorted({group for accounts, _ in self._rules for group in accounts.groups}))
        # The same address at another provider may be another person.
        label = f"pico staff tokens 1 {login.issuer.rstrip('/')}".encode()
        self._keys = [hmac.digest(secret, label, "sha256") for secret in secrets]
        self._command = f"'pico login {address} --browser'"
        self._again = f"sign in again, with {self._command}"
        self._lifetime = int(login.staff_time)
        self._revoked = {*revoked, *map(str.lower, revoked)}
        self._facts = facts
        self._revocations = revocations
        self._seen = seen
        self._now = now
        self._time_of_day = time_of_day
        self._known: BoundedDict[bytes, Verified] = BoundedDict(MAX_REMEMBERED)

    def claims_of(self, person: Person, token_id: str, began: float) -> StaffClaims:
        """Describe a person who has logged in at the provider at the time ``began``."""
        groups = tuple(group for group in self.groups if person.groups.get(group))
        address = fold_case(person.email).decode("utf-8", "replace")
        subject = address or _subject_for(person.subject)
        ends = int(began) + self._lifetime
        return StaffClaims(subject, token_id, int(began), ends, person.subject, groups, name=person.name)

    def sign(self, claims: StaffClaims) -> str:
        text = f"{TOKEN_HEADER}.{encode(msgspec.json.encode(claims))}"
        return f"{text}.{_signature(self._keys[0], text.encode())}"

    def identify(self, claims: StaffClaims) -> Identity:
        """Return what the rules permit a person now.

        :raises RemoteProtocolError: the person's sign-in has ended (401), or no rule matches (403).
        """
        return self._checked(self._apply_rules(claims, b"")).identity

    def verify(self, authorization: bytes) -> Verified:
        """Identify the sender of a token.

        :raises RemoteProtocolError: as :meth:`identify`, or if this is not a token of staff.
        """
        found = self._known.get(authorization)
        if found is None:
            found = self._apply_rules(self._read(authorization), authorization)
            self._known.put(authorization, found)
        return self._checked(found)

    def end(self, authorization: bytes) -> StaffClaims:
        """End one token on all nodes, even if no rule matches it at the moment.

        :raises RemoteProtocolError: this is not a token of staff.
        """
        claims = self._read(authorization)
        if not self._facts.applies(FactKind.ENDED_SESSION, DEFAULT_TENANT, claims.jti, inf):
            self._facts.add(FactKind.ENDED_SESSION, DEFAULT_TENANT, claims.jti, claims.exp)
        return claims

    def beside(self, others: IVerifier) -> IVerifier:
        """Return a verifier of clients that accepts staff, in addition to what the port's settings accept."""
        return _WithStaff(self, others)

    def has_seen(self, token_ids: Collection[str]) -> bool:
        """Return whether one of these tokens has been used at this node recently."""
        return any(each.claims.jti in token_ids for each in self._known.values())

    def _read(self, authorization: bytes) -> StaffClaims:
        text, _, signature = authorization.removeprefix(b"Bearer ").rpartition(b".")
        if not authorization.startswith(_PREFIX) or len(authorization) > MAX_TOKEN:
            detail = f"sign in as staff, with {self._command}; other tokens work only on the admin port"
            raise RemoteProtocolError(401, "invalid token" if authorization else "missing authorization", detail)
        if not any(hmac.compare_digest(_signature(key, text).encode(), signature) for key in self._keys):
            problem = "no key of this cluster has signed it" if signature else "you have signed out"
            raise RemoteProtocolError(401, "invalid token", f"{problem}; {self._again}", _STRANGER)
        return msgspec.json.decode(decode_segment(text.partition(b".")[2]), type=StaffClaims)

    def _apply_rules(self, claims: StaffClaims, authorization: bytes) -> Verified:
        person = Person(claims.address, claims.account, dict.fromkeys(claims.groups, True))
        grants = [grant for accounts, grant in self._rules if accounts.matches(person)]
        patterns = tuple(dict.fromkeys(pattern for grant in grants for pattern in grant.patterns))[:10]
        token = SeenToken("", claims.label, claims.jti, patterns, claims.iat, claims.exp, "staff", names=claims.names)
        seen = self._seen.add(token)
        expires = self._now() + self._end_of(claims) - self._time_of_day()
        identity = Identity(DEFAULT_TENANT, None, expires, authorization, claims.label, claims.jti, False, seen)
        connecting = [grant for grant in grants if "connect" in grant.rights]
        client = attrs.evolve(identity, grants=connecting)
        return Verified(claims, attrs.evolve(identity, grants=grants), client, token.names)

    def _end_of(self, claims: StaffClaims) -> int:
        return min(claims.exp, claims.iat + self._lifetime)

    def _checked(self, found: Verified) -> Verified:
        claims = found.claims
        sender = found.identity
        now = self._time_of_day()
        if self._revoked and not self._revoked.isdisjoint((*found.names, claims.account, claims.jti)):
            raise TokenRevoked(401, "invalid token", "revoked_tokens of the node lists you or this token", sender)
        if self._revocations.covers_person(found.names, claims.iat):
            raise TokenRevoked(401, "invalid token", f"an operator has revoked it; {self._again}", sender)
        if self._facts.applies(FactKind.ENDED_SESSION, DEFAULT_TENANT, claims.jti, claims.iat):
            raise TokenRevoked(401, "invalid token", f"you have signed out; {self._again}", sender)
        if not sender.grants:
            raise RemoteProtocolError(403, "not permitted", _no_rule_for(claims), sender)
        if now >= self._end_of(claims):
            raise TokenExpired(401, "expired token", self._again, sender)
        if claims.iat > now + LEEWAY:
            raise RemoteProtocolError(401, "invalid token", "it is from the future; correct the nodes' clocks", sender)
        if sender.token is not None:
            sender.token.last_used = now
        return found


def _subject_for(account: str) -> str:
    """Return the subject of a person without a verified address, in a form that no node can take for an address."""
    quoted = quote(account, safe="", errors="replace")
    return _ACCOUNT + (quoted if len(quoted) <= _MAX_ACCOUNT else sha256(quoted.encode()).hexdigest())


def _no_rule_for(claims: StaffClaims) -> str:
    """Tell a person why there is no access."""
    ask = "ask the operator of this server to add one"
    if not claims.address:
        return f"your address is not verified, and no rule in login.staff matches your groups; {ask}"
    return f"no rule in login.staff matches {claims.address} or its groups; {ask}"


def _grant_of(rule: StaffRule) -> Grant:
    names = None if rule.tenants == ALL else frozenset(rule.tenants)
    return Grant(Tenants(names, untenanted=not rule.tenants), Endpoints(rule.endpoints), frozenset(rule.rights))


def _signature(key: bytes, text: bytes) -> str:
    return encode(hmac.digest(key, text, "sha256"))


@implementer(IVerifier)
class _WithStaff:
    def __init__(self, tokens: StaffTokens, others: IVerifier) -> None:
        self._tokens = tokens
        self._others = others

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        authorization = authorization_of(header)
        if not authorization.startswith(_PREFIX):
            return self._others.verify(header)
        client = self._tokens.verify(authorization).client
        if not client.grants:
            raise RemoteProtocolError(
                401, "not permitted", "no rule in login.staff gives you the right connect", client
            )
        return in_tenant(client, tenant_header(header), "no rule in login.staff lets you connect to this tenant")
