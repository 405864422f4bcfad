"""Signs and verifies the tokens of joined agents, and the challenges with which agents prove who they are.

These tokens have a key of their own, and only the port for agents knows that key. Whatever they claim, they can
therefore never be used as a client's or an operator's token. Verifying one needs no database.

The signature of a private agent's token covers an additional prefix. Nodes of 0.2.0, which would ignore the claim
``private``, therefore refuse the token whatever their settings are.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Final

import msgspec
from zope.interface import implementer

from pico.base.names import TenantId, authorization_of, tenant_header
from pico.base.notifier import Notifier
from pico.base.state_files import StateFile
from pico.errors import RemoteProtocolError, TokenExpired, TokenOutdated, Unavailable
from pico.node.fleet.membership.records import TOKEN_LIFETIME, AgentRecord, stored_as
from pico.node.fleet.membership.removals import Removals
from pico.node.interfaces import Identity, IVerifier, JoinedAgentClaims, SeenToken
from pico.node.tokens.revocations import Revocations, Subject
from pico.node.tokens.seen import SeenTokens
from pico.node.tokens.verify import MAX_TOKEN, Endpoints
from pico.wire.fleet import encode
from pico.wire.jwt import decode_segment

#: The file in ``state_dir`` with the key of a node that has no cluster secret.
TOKEN_KEY: Final = "fleet/token.key"

#: Seconds for which a challenge is accepted. This also allows for nodes whose clocks differ.
CHALLENGE_LIFETIME: Final = 600

#: The first segment of every token, by which the port tells these tokens from all others.
_HEADER: Final = encode(b'{"alg":"HS256","kid":"pico-fleet","typ":"JWT"}')
_PREFIX: Final = f"Bearer {_HEADER}.".encode()

_PRIVATE: Final = "private "

REMOVED: Final = "an operator has removed this agent from the fleet, or replaced its machine; it needs a new invitation"


class AgentClaims(msgspec.Struct, frozen=True, omit_defaults=True):
    """The claims of a token. There is no ``iat``, so a revocation of the subject covers every token.

    :ivar key: the agent's public key, with which an operator can adopt an agent that a restored backup lacks. Tokens
        from 0.4.0 and earlier have none.
    """

    sub: str
    exp: int
    tenant: str
    name: str
    endpoints: list[str]
    ports: bool
    ephemeral: bool
    generation: int
    revision: int
    private: bool = False
    key: str = ""

    @property
    def id(self) -> str:
        return ""

    @property
    def subject(self) -> str:
        return self.sub

    @property
    def permissions(self) -> tuple[frozenset[str], bool, bool]:
        """See :attr:`.AgentRecord.permissions`."""
        return frozenset(self.endpoints), self.ports, self.private


class AgentTokens:
    """The keys of the fleet's tokens, and what else decides whether a token is valid.

    :ivar listed: the subjects in the setting ``revoked_tokens``.
    :ivar presented: reports each genuine token of an agent that is neither removed nor revoked, even if the token has
        expired or is outdated.
    """

    def __init__(
        self,
        state_dir: str,
        removals: Removals,
        revocations: Revocations,
        seen: SeenTokens,
        *,
        now: Callable[[], float],
        time_of_day: Callable[[], float],
    ) -> None:
        """:param now: returns the time of the reactor's clock."""
        self.listed: Collection[str] = ()
        self.presented: Notifier[[AgentClaims]] = Notifier()
        self._file = key_file(Path(state_dir) / TOKEN_KEY) if state_dir else None
        self._derived: Sequence[bytes] = ()
        self._removals = removals
        self._revocations = revocations
        self._seen = seen
        self._now = now
        self._time_of_day = time_of_day

    def use_cluster_keys(self, keys: Sequence[bytes], former: str = "") -> None:
        """Derive the keys from the cluster's secrets. The first key signs, and all of them verify.

        :param former: the key that the node had before it got a secret, in hexadecimal. It only verifies.
        """
        derived = [hmac.digest(key, b"pico fleet tokens 1", "sha256") for key in keys]
        self._derived = [*derived, bytes.fromhex(former)] if former else derived

    def _keys(self, *, create: bool = False) -> Sequence[bytes]:
        if self._derived:
            return self._derived
        if self._file is None:
            raise Unavailable("no key", "this node has no key for the fleet's tokens; set its state_dir")
        try:
            key = read_or_create(self._file) if create else self._file.read()
        except OSError as error:
            key = self._file.content
            if key is None:
                detail = f"the node cannot use the key of the fleet's tokens: {error.strerror}; check its state_dir"
                raise Unavailable("no key", detail) from None
        return [bytes.fromhex(key)] if key else []

    def _sign(self, text: str) -> str:
        return f"{text}.{_signature(self._keys(create=True)[0], text)}"

    def _signer_of(self, signed: str) -> int | None:
        """Return the position of the key that has signed a text; ``None`` if no key has."""
        text, _, signature = signed.rpartition(".")
        matches = [hmac.compare_digest(_signature(key, text).encode(), signature.encode()) for key in self._keys()]
        return matches.index(True) if any(matches) else None

    def derive_secrets(self, text: str) -> list[str]:
        """Return a secret that only the nodes can derive from a text, and the secrets that their former keys give."""
        return [_signature(key, f"secret {text}")[:32] for key in self._keys(create=True)]

    def make_challenge(self) -> str:
        """Return a challenge, which any node can check without having stored it."""
        return self._sign(f"challenge.{int(self._time_of_day())}")

    def check_challenge(self, challenge: str) -> None:
        """:raises RequestError: no node has made this challenge recently."""
        is_ours = challenge.startswith("challenge.") and self._signer_of(challenge) is not None
        if not is_ours or abs(int(challenge.split(".")[1]) - self._time_of_day()) > CHALLENGE_LIFETIME:
            raise RemoteProtocolError(401, "invalid challenge", "the challenge is unknown or too old; get a new one")

    def issue(self, agent: AgentRecord) -> str:
        """Sign a token for an agent in the database.

        :raises RequestError: the agent has been removed or revoked.
        """
        claims = AgentClaims(
            sub=agent.id,
            exp=int(self._time_of_day()) + agent.token_lifetime,
            tenant=agent.tenant,
            name=agent.name,
            endpoints=agent.endpoints,
            ports=agent.ports,
            ephemeral=agent.ephemeral,
            generation=agent.generation,
            revision=max(agent.revision, self._removals.lowest_revision),
            private=agent.private,
            key=stored_as(agent.key or "", private=False),
        )
        if agent.removed is not None or self._is_removed(claims):
            raise RemoteProtocolError(410, "agent removed", REMOVED, claims)
        self._check_revocation(claims, 403)
        text = f"{_HEADER}.{encode(msgspec.json.encode(claims))}"
        if not agent.private:
            return self._sign(text)
        # The signature covers the mark, but the token does not contain it.
        return self._sign(_PRIVATE + text).removeprefix(_PRIVATE)

    def _is_removed(self, claims: AgentClaims) -> bool:
        return claims.generation < self._removals.generation_of(claims.tenant, claims.name)

    def _check_revocation(self, claims: AgentClaims, status: int) -> None:
        if claims.sub in self.listed or self._revocations.covers(Subject(claims.tenant, claims.sub), None):
            raise RemoteProtocolError(status, "invalid token", "an operator has revoked this agent's ID", claims)

    def verify(self, authorization: bytes) -> Identity:
        """Identify the agent that has sent one of these tokens.

        :raises RequestError: with status 401, or 503 if the key cannot be read.
        """
        token = authorization.removeprefix(b"Bearer ")
        is_ours = authorization.startswith(_PREFIX) and len(token) <= MAX_TOKEN
        texts = (prefix + token.decode("latin-1") for prefix in ("", _PRIVATE) if is_ours)
        signer = next((each for each in map(self._signer_of, texts) if each is not None), None)
        if signer is None:
            raise TokenOutdated(401, "invalid token", "no key of this fleet has signed it; get a new token")
        claims = msgspec.json.decode(decode_segment(token.split(b".")[1]), type=AgentClaims)
        now = self._time_of_day()
        if self._is_removed(claims):
            raise RemoteProtocolError(401, "agent removed", REMOVED, claims)
        self._check_revocation(claims, 401)
        self.presented.notify(claims)
        if claims.revision < self._removals.revision_of(claims.tenant, claims.sub):
            raise TokenOutdated(401, "invalid token", "the agent's record has changed; get a new token", claims)
        if claims.exp <= now:
            raise TokenExpired(401, "expired token", "get a new token, or correct the node's clock", claims)
        if claims.exp > now + TOKEN_LIFETIME + 86_400:
            # Such a token could outlast the record of its agent's removal.
            raise TokenOutdated(401, "invalid token", "it was issued in the future; correct the nodes' clocks", claims)
        seen = self._seen.add(SeenToken(claims.tenant, claims.sub, "", tuple(claims.endpoints), None, claims.exp))
        seen.last_used = now
        return Identity(
            TenantId(claims.tenant),
            Endpoints(claims.endpoints),
            self._now() + claims.exp - now,
            authorization,
            claims.sub,
            ports=claims.ports,
            token=seen,
            joined=JoinedAgentClaims(claims.name, claims.ephemeral, has_former_key=signer > 0, private=claims.private),
        )


def key_file(path: Path) -> StateFile[str]:
    """Return a state file with a random key. A damaged file counts as missing, because nothing depends on its key."""

    def decode(data: bytes) -> str:
        if len(bytes.fromhex(data.decode())) < 32:
            raise ValueError("the key is too short")
        return data.decode().strip()

    return StateFile(path, decode, lambda key: f"{key}\n".encode())


def read_or_create(file: StateFile[str]) -> str:
    """Return the key in a file from :func:`key_file`, after generating a key if there is none.

    :raises OSError: the file cannot be read or written right now.
    """
    if file.read() is None:
        file.update(lambda stored: stored or secrets.token_hex(32))
    return file.content or ""


def _signature(key: bytes, text: str) -> str:
    return encode(hmac.digest(key, text.encode(), "sha256"))


@implementer(IVerifier)
class WithJoinedAgents:
    """Accepts the tokens of joined agents, in addition to what the port's settings accept."""

    def __init__(self, tokens: AgentTokens, others: IVerifier) -> None:
        self._tokens = tokens
        self._others = others

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        authorization = authorization_of(header)
        if not authorization.startswith(_PREFIX):
            return self._others.verify(header)
        identity = self._tokens.verify(authorization)
        if tenant_header(header) not in (b"", identity.tenant.encode()):
            detail = f"this agent has joined for the tenant {identity.tenant!r}; remove connect.tenant_id"
            raise RemoteProtocolError(401, "unknown tenant", detail, identity)
        return identity
