"""Authenticates the clients of the fleet's API, and bounds what each of them may do.

Reading needs what the rest of the admin port needs for reading. A change needs a token with the route's right, which
is signed either with a key of ``admin.auth`` or with the operator's key in the node's state directory. Being on the
node's machine proves nothing, because an invitation is as good as a token.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping
from pathlib import Path
from typing import Final

import attrs

from pico.base.account import account_name
from pico.base.names import DEFAULT_TENANT, TENANT_RULE, authorization_of, is_tenant
from pico.config.addresses import is_local
from pico.errors import RemoteProtocolError
from pico.net.pages.routes import REBOUND, is_rebound
from pico.net.pages.site import PageRequest
from pico.node.fleet.membership.tokens import key_file, read_or_create
from pico.node.interfaces import Identity, IVerifier
from pico.node.tokens.audit import log_command, log_refusal
from pico.node.tokens.keys import secret_key, sign_token
from pico.node.tokens.verify import Policy, verify_token

#: The file in ``state_dir`` with which ``pico fleet`` signs its tokens on the node's machine.
OPERATOR_KEY: Final = "fleet/operator.key"

#: The seconds for which such tokens are valid.
_VALID: Final = 60

#: The maximum number of characters of a subject that agents and events get.
_MAX_SUBJECT: Final = 64

_NEEDS: Final = (
    "run the command on the node's machine as a user who can read its state_dir, for example with sudo, or set "
    "admin.auth and send a token with the right {right}"
)


class KeyNeeded(RemoteProtocolError):
    """A client on the node's machine has no credentials.

    :ivar key_file: the path of the operator's key, which the client may be able to read.
    """

    def __init__(self, refusal: RemoteProtocolError, key_file: str) -> None:
        super().__init__(refusal.code, refusal.reason, refusal.detail)
        self.key_file = key_file


@attrs.frozen
class APICaller:
    """The bounds of a client's token.

    :ivar tenant: the only tenant that the client may see; empty for all tenants.
    :ivar endpoints: the endpoints that the client may grant; ``None`` for all.
    :ivar ports: whether the client may grant public ports.
    :ivar rights: those of the rights for the fleet's routes that the client has.
    :ivar subject: names the client in events and in the logs of agents.
    """

    tenant: str = DEFAULT_TENANT
    endpoints: Container[str] | None = None
    ports: bool = True
    rights: Container[str] = ()
    subject: str = ""

    def tenant_for(self, named: str) -> str:
        """Return the tenant that a request is about, which by default is the token's tenant."""
        if not is_tenant(named):
            raise RemoteProtocolError(409, "invalid tenant", f"tenant: must be {TENANT_RULE}")
        if self.tenant and named not in ("", self.tenant):
            raise RemoteProtocolError(403, "not permitted", f"the token is only for the tenant {self.tenant!r}")
        return named or self.tenant

    def covers(self, endpoints: Iterable[str], ports: bool) -> bool:
        """Return whether the token has these permissions. Only a wildcard in the token matches a wildcard here."""
        return (self.ports or not ports) and all(self.endpoints is None or each in self.endpoints for each in endpoints)

    def check(self, endpoints: Iterable[str], ports: bool) -> None:
        """Refuse a request about an agent or invitation that has permissions which the token lacks."""
        if not self.covers((), ports):
            raise RemoteProtocolError(
                403, "not permitted", "this concerns public ports; add the right ports to the token"
            )
        if not self.covers(endpoints, ports):
            detail = "this concerns endpoints that pico.endpoints of the token does not contain"
            raise RemoteProtocolError(403, "not permitted", detail)


def operator_token(key: str, port: int, now: float) -> str:
    """Sign a token with the operator's key. It is only valid for a moment and for one port, so that another program
    that listens on this machine gains nothing by receiving it. Its subject is the account that runs this process.
    """
    return sign_token({"sub": account_name(), "aud": f"admin:{port}", "exp": int(now) + _VALID}, key)


class Callers:
    """Finds the :class:`APICaller` of each request.

    :ivar port: the number of the admin port.
    :ivar status: the verifier for the right ``status``, which accepts everyone if ``admin.auth`` is not set.
    :ivar fleet: the verifier for each right that a route can need, which does the same.
    """

    def __init__(
        self, state_dir: str, status: IVerifier, fleet: Mapping[str, IVerifier], time_of_day: Callable[[], float]
    ) -> None:
        self.port = 0
        self.status = status
        self.fleet = fleet
        self._key = key_file(Path(state_dir).absolute() / OPERATOR_KEY) if state_dir else None
        self._time_of_day = time_of_day

    def identify(self, request: PageRequest, *, changes: bool, right: str = "fleet") -> APICaller:
        """:param right: what a change needs. Any of the fleet's rights allows reading.
        :raises RemoteProtocolError: the request is refused.
        """
        try:
            identity, rights = self._verify(request, right if changes else "")
            if changes and request.header("origin"):
                raise RemoteProtocolError(403, "not permitted", "nodes do not accept this from web pages", identity)
            if not identity.authorization and is_rebound(request):
                raise RemoteProtocolError(403, "host not permitted", REBOUND)
        except RemoteProtocolError as error:
            offered = self._offer_key(request) if error.code == 401 else ""
            if not offered or request.header("authorization"):
                log_refusal("admin", request.peer, error.reason, error.detail, sender=error.sender)
            raise KeyNeeded(error, offered) from None
        if changes:
            log_command(f"{request.method} {request.path[:100]}", request.peer, identity)
        return APICaller(identity.tenant, identity.endpoints, identity.ports, rights, identity.subject[:_MAX_SUBJECT])

    def _verify(self, request: PageRequest, right: str) -> tuple[Identity, Container[str]]:
        def header(name: bytes) -> bytes:
            return request.header(name.decode()).encode("latin-1", "replace")

        authorization = authorization_of(header)
        account = self._operator_in(authorization)
        if account is not None:
            return Identity(DEFAULT_TENANT, authorization=authorization, subject=account), self.fleet
        granted: dict[str, Identity] = {}
        for name, verifier in self.fleet.items():
            try:
                granted[name] = verifier.verify(header)
            except RemoteProtocolError as error:
                if name == right:
                    needs = RemoteProtocolError(401, error.reason, _NEEDS.format(right=right))
                    raise (error if authorization else needs) from None
        identity = next(iter(granted.values()), None) or self.status.verify(header)
        if right and not identity.authorization:
            raise RemoteProtocolError(401, "missing authorization", _NEEDS.format(right=right))
        return identity, granted

    def _operator_in(self, authorization: bytes) -> str | None:
        """Return the subject of a token that the operator's key has signed, or ``None`` for any other token."""
        try:
            key = self._key.read() if self._key is not None and authorization else None
            token, policy = authorization.removeprefix(b"Bearer "), Policy(audience=f"admin:{self.port}")
            return None if key is None else verify_token(token, [secret_key(key)], policy, self._time_of_day()).subject
        except (OSError, RemoteProtocolError):
            return None

    def _offer_key(self, request: PageRequest) -> str:
        """Return the path of the operator's key if the client is on this machine, and make sure that the key exists."""
        is_direct = not (request.header("x-forwarded-for") or request.header("forwarded") or request.header("origin"))
        if self._key is None or not is_direct or not (request.own or is_local(request.peer)) or is_rebound(request):
            return ""
        try:
            read_or_create(self._key)
        except OSError as error:
            detail = f"the node cannot write {self._key.path}: {error.strerror}; correct that, or use a token"
            raise RemoteProtocolError(401, "missing authorization", detail) from None
        return str(self._key.path)
