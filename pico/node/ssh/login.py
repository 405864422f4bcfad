"""Authenticates SSH clients by a Pico token or by an authorized key.

A token is verified as if an agent had sent it. The in-process agent sends the token again for each endpoint, so all
checks that apply to other agents apply to this agent too.

A token that only lets its holder connect to endpoints is verified as on the proxy port, and again for each channel.

A client that logs in with a key has no token. Its agent sends a secret instead, which only this process knows. The
secret is valid for the key's endpoints as long as the key is in ``authorized_keys``.
"""

from __future__ import annotations

import os
import secrets
import stat
from base64 import b64encode
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from hashlib import sha256
from math import inf
from pathlib import Path
from typing import cast

import attrs
from twisted.internet.interfaces import IReactorTime
from zope.interface import implementer

from pico.access.authenticators.password_check import Attempts
from pico.base.names import DEFAULT_TENANT, TenantId, authorization_of, tenant_header, tenant_header_value
from pico.config.addresses import is_local
from pico.config.exposure import SSHAccess
from pico.dialing.settings import MAX_CONFIG, read_text
from pico.errors import ConfigError, RemoteProtocolError, RequestError, TenantNotCovered, TokenExpired
from pico.node.interfaces import Identity, IVerifier
from pico.node.ssh.authorized_keys import AuthorizedKey, find_doubts, parse_keys
from pico.node.ssh.interfaces import LoginRefused, SSHLogin, SSHUser
from pico.node.tokens.authorized_connections import is_withdrawal
from pico.node.tokens.verify import Endpoints


def fingerprint(key: bytes) -> str:
    """Return the SHA-256 fingerprint of a public key, as ``ssh`` shows it.

    :param key: the public key in the format of RFC 4253 section 6.6.
    """
    return "SHA256:" + b64encode(sha256(key).digest()).decode().rstrip("=")


#: The prefix of the secrets that stand in for tokens. No real token has this prefix.
_PREFIX = "ssh-key:"


def read_keys(path: str) -> tuple[Sequence[AuthorizedKey], Sequence[str]]:
    """Read the file that ``ssh.authorized_keys`` names, if the setting is not empty.

    :return: the valid keys, and an error message for each line that cannot be used.
    :raises ConfigError: the file cannot be read, or is world-writable.
    """
    if not path:
        return (), ()
    try:
        keys, problems = parse_keys(_read_saved_text(path))
        if os.stat(path).st_mode & stat.S_IWOTH:
            raise ConfigError(f"ssh.authorized_keys: every user of this machine can write to {path}; run chmod o-w")
    except OSError as error:
        raise ConfigError(f"ssh.authorized_keys: cannot read {path}: {(error.strerror or '').lower()}") from None
    return keys, [f"ssh.authorized_keys: {path}, {problem}; this key cannot log in" for problem in problems]


def describe_mistakes(path: str) -> list[str]:
    """Return a message for each line of the authorized keys that cannot be used, or probably has no effect."""
    try:
        keys, problems = read_keys(path)
    except ConfigError as error:
        return [str(error)]
    return [*problems, *describe_doubts(path, keys)]


def describe_doubts(path: str, keys: Sequence[AuthorizedKey]) -> list[str]:
    return [f"ssh.authorized_keys: {path}, {doubt}" for doubt in find_doubts(keys)]


def _read_saved_text(path: str) -> str:
    """Read a file like a configuration file, but also accept a large one, and comments in another encoding."""
    try:
        return read_text(path, MAX_CONFIG)[0]
    except ValueError:
        return Path(path).read_text(encoding="utf-8", errors="replace")


@attrs.frozen
class _Endpoints:
    """Supports ``name in endpoints``, which tests whether an authorized SSH key may serve the endpoint with that
    name.
    """

    key: AuthorizedKey

    def __contains__(self, endpoint: object) -> bool:
        return isinstance(endpoint, str) and self.key.allows(endpoint)


class KeyRing:
    """The authorized keys, each with the secret that its in-process agents send instead of a token.

    :ivar has_commands: whether any key has a ``command`` option, which sets the arguments of its clients. An invalid
        line counts too, because it may have been meant to have that option.
    """

    def __init__(self, clock: IReactorTime, time_of_day: Callable[[], float]) -> None:
        """:param time_of_day: returns the seconds since the epoch."""
        self.has_commands = False
        self._clock = clock
        self._time_of_day = time_of_day
        self._keys: dict[bytes, list[AuthorizedKey]] = {}
        self._secrets: dict[AuthorizedKey, str] = {}
        self._by_secret: dict[str, AuthorizedKey] = {}

    def use(self, keys: Sequence[AuthorizedKey], has_invalid_lines: bool = False) -> None:
        """Replace all keys. Unchanged entries keep their secrets, so their agents stay connected."""
        found = defaultdict[bytes, list[AuthorizedKey]](list)
        for key in keys:
            found[key.blob].append(key)
        self._keys = found
        self.has_commands = has_invalid_lines or any(key.command for key in keys)
        self._secrets = {key: self._secrets.get(key) or _PREFIX + secrets.token_urlsafe(32) for key in keys}
        self._by_secret = {secret: key for key, secret in self._secrets.items()}

    def find(self, blob: bytes, client: str) -> SSHUser | None:
        """Return the user for the first entry that accepts this key from this client, as sshd does.

        :param client: the client's IP address.
        :return: ``None`` if the key is not listed.
        :raises LoginRefused: the key is listed, but has expired or may not be used from this address.
        """
        lines = self._keys.get(blob, ())
        allowed = [key for key in lines if key.accepts(client)]
        valid = [key for key in allowed if self._expires(key) > self._clock.seconds()]
        if lines and not valid:
            reason = "has expired" if allowed else f"may not be used from {client}"
            raise LoginRefused(f"the key {fingerprint(blob)} {reason}")
        return self._user(valid[0], client) if valid else None

    def has_lost(self, user: SSHUser) -> bool:
        """Return whether the key that a user logged in with has been removed, or now matches a different entry."""
        key = self._by_secret.get(user.token)
        if key is None:
            return user.token.startswith(_PREFIX)
        try:
            current = self.find(key.blob, user.address)
        except LoginRefused:
            return True
        return current is None or current.token != user.token

    def identify(self, secret: str) -> Identity:
        """Identify the agent that has sent a secret.

        :raises RemoteProtocolError: 401, if its key is gone or has expired.
        """
        key = self._by_secret.get(secret)
        if key is None:
            raise RemoteProtocolError(401, "unknown key", "it is not in ssh.authorized_keys any more")
        expires = self._expires(key)
        if expires <= self._clock.seconds():
            raise TokenExpired(401, "expired key", "its expiry-time in ssh.authorized_keys is over")
        endpoints = None if key.listens is None else _Endpoints(key)
        authorization = f"Bearer {secret}".encode()
        return Identity(TenantId(key.tenant), endpoints, expires, authorization, _name_of(key), ports=key.ports)

    def identify_client(self, secret: str, tenant: str) -> Identity:
        """Identify a key that connects to an endpoint of a tenant.

        :raises RemoteProtocolError: 401, if the key is gone, has expired, or has no such tenant.
        """
        identity = self.identify(secret)
        names = [each.endpoint for each in self._by_secret[secret].connects if each.tenant == tenant]
        if not names:
            detail = 'your key has no connect="TENANT/ENDPOINT" for this tenant; write ENDPOINT.TENANT, or add it'
            raise RemoteProtocolError(401, "unknown tenant", detail, identity)
        return attrs.evolve(identity, tenant=TenantId(tenant), endpoints=Endpoints(names))

    def _user(self, key: AuthorizedKey, client: str) -> SSHUser:
        tenants = {each.tenant for each in key.connects}
        return SSHUser(
            _name_of(key),
            key.tenant,
            self._secrets[key],
            key.allows,
            self._expires(key),
            address=client,
            command=key.command,
            needs_touch=key.needs_touch,
            serves=key.listens != (),
            connects=bool(tenants),
            connects_to=tenants.pop() if len(tenants) == 1 else "",
        )

    def _expires(self, key: AuthorizedKey) -> float:
        """Convert an authorized key's expiry from wall-clock time to the reactor's clock; infinity if the key never
        expires.
        """
        if key.expires is None:
            return inf
        return self._clock.seconds() + key.expires - self._time_of_day()


def _name_of(key: AuthorizedKey) -> str:
    return key.comment or fingerprint(key.blob)


@implementer(IVerifier)
class AgentVerifier:
    """Verifies agents' tokens, and also the secrets of agents whose SSH client logged in with a key."""

    def __init__(self, keys: KeyRing, others: IVerifier) -> None:
        self._keys = keys
        self._others = others

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        secret = authorization_of(header).decode("latin-1").removeprefix("Bearer ")
        if secret.startswith(_PREFIX):
            return self._keys.identify(secret)
        return self._others.verify(header)


@attrs.frozen
class LoginRules:
    """The settings that govern SSH logins.

    :ivar access: the credentials that a client without an authorized key needs.
    :ivar tenants: the tenants that have their own keys for tokens. The SSH user name selects one of these tenants.
    :ivar ends_with_token: returns whether a tenant's connections are closed when their token expires.
    :ivar clients_end_with_token: the same for users who can only connect to endpoints.
    """

    access: SSHAccess
    tenants: Collection[str] = ()
    ends_with_token: Callable[[TenantId], bool] = lambda tenant: True
    clients_end_with_token: bool = True


@implementer(IVerifier)
class CredentialChecker(SSHLogin):
    """Checks the keys and tokens of SSH clients. As a verifier, it checks those who connect to an endpoint.

    :ivar rules: the login settings. They and both verifiers may be replaced at any time.
    :ivar clients: the verifier of clients' tokens; ``None`` if a token cannot connect through SSH.
    """

    def __init__(
        self, rules: LoginRules, keys: KeyRing, verifier: IVerifier, clients: IVerifier | None, clock: IReactorTime
    ) -> None:
        """:param verifier: the verifier that the upstream port uses for agents' tokens."""
        self.rules = rules
        self.verifier = verifier
        self.clients = clients
        self._attempts = Attempts()
        self._clock = clock
        self._keys = keys

    def is_outdated(self, user: SSHUser) -> bool:
        """Whether a client without a key has logged in by a method that the current rules do not accept."""
        if user.token.startswith(_PREFIX) or self._needs_no_login(user.address):
            return False
        if user.connects and not user.serves:
            return self.clients is None
        return not user.token or self.rules.access is not SSHAccess.TOKEN

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        secret = authorization_of(header).decode("latin-1").removeprefix("Bearer ")
        if secret.startswith(_PREFIX):
            return self._keys.identify_client(secret, tenant_header(header).decode("utf-8", "replace"))
        if self.clients is None:
            raise RemoteProtocolError(401, "not permitted", "tokens cannot connect through SSH; use an authorized key")
        return self.clients.verify(header)

    def why_revoked(self, user: SSHUser) -> str:
        """Return why the token with which a client has logged in is no longer accepted; empty if it still is."""
        try:
            if user.token and not user.token.startswith(_PREFIX):
                verifier = self.verifier if user.serves else cast(IVerifier, self)
                _identify(verifier, user.token, user.tenant if user.tenant in self.rules.tenants else "")
        except RequestError as error:
            if not is_withdrawal(error):
                return ""
            return f"its token is no longer accepted: {error.detail or error.reason}"
        return ""

    def _needs_no_login(self, peer: str) -> bool:
        if self._keys.has_commands:
            return False  # A client that is accepted at once never offers its key, so the command would not apply.
        access = self.rules.access
        return access is SSHAccess.ANYONE or (access is SSHAccess.THIS_MACHINE and is_local(peer))

    async def check_none(self, user: str, peer: str) -> SSHUser | None:
        if not self._needs_no_login(peer):
            return None
        return SSHUser(user, allows=lambda endpoint, port: True, address=peer)

    async def check_key(self, user: str, key: bytes, peer: str) -> SSHUser | None:
        return self._keys.find(key, peer)

    async def check_token(self, user: str, token: str, peer: str) -> SSHUser:
        refusal = _REFUSALS.get(self.rules.access, "")
        if self._keys.has_commands and self.rules.access is not SSHAccess.TOKEN:
            refusal = "ssh.authorized_keys has a command or an invalid line, so clients need an authorized key"
        if refusal and self.clients is None:
            raise LoginRefused(refusal)
        token = token.strip()
        if not token:
            raise LoginRefused("no token was typed")  # which is no attempt to guess one
        wait = self._attempts.begin(peer, self._clock.seconds())
        if wait:
            raise LoginRefused(f"too many attempts; try again in {wait} s")
        tenant = user if user in self.rules.tenants else ""
        agent, client = self._identify_both(token, tenant, may_serve=not refusal)
        self._attempts.succeeded(peer)
        identity = cast(Identity, agent or client)
        ends = self.rules.ends_with_token(identity.tenant) if agent else self.rules.clients_end_with_token
        return SSHUser(
            identity.subject or identity.id or user,
            identity.tenant,
            token,
            lambda endpoint, port: agent is not None and agent.may_use(endpoint),
            identity.expires if ends else inf,
            address=peer,
            serves=agent is not None,
            connects=client is not None,
            connects_to=identity.tenant,
        )

    def _identify_both(self, token: str, tenant: str, *, may_serve: bool) -> tuple[Identity | None, Identity | None]:
        """Return the identities that a token has as an agent and as a client; ``None`` for a role that it lacks.

        :raises LoginRefused: it has neither.
        """
        found: list[Identity | None] = []
        errors: list[RequestError] = []
        for verifier in (self.verifier if may_serve else None, self.clients):
            try:
                found.append(_identify(verifier, token, tenant) if verifier is not None else None)
            except RequestError as error:
                found.append(None)
                errors.append(error)
        if not any(found):
            # The verifier that knows the token's key has the true reason.
            reason = max(errors, key=lambda each: each.sender is not None)
            advice = ""
            if self.rules.tenants and not tenant:
                advice = "; with SSH, that is the user name"
            raise LoginRefused(f"{reason.reason}: {reason.detail}{advice}", reason.sender)
        return found[0], found[1]


def _identify(verifier: IVerifier, token: str, tenant: str) -> Identity:
    """Verify the token of a login. A token for several tenants names one only later, with each channel."""
    headers = {
        b"authorization": b"Bearer " + token.encode("utf-8", "replace"),
        b"x-pico-tenant-id": tenant_header_value(tenant).encode(),
    }
    try:
        identity = verifier.verify(lambda name: headers.get(name, b""))
    except TenantNotCovered as error:
        return cast(Identity, error.sender)
    return identity if identity.grants is None else attrs.evolve(identity, tenant=DEFAULT_TENANT)


_REFUSALS = {
    SSHAccess.THIS_MACHINE: "agents of this node need no token, so only its own machine may log in; set upstream.auth, "
    "or use an authorized key",
    SSHAccess.KEY: "agents of this node need a client certificate, which SSH does not have; use an authorized key",
}
