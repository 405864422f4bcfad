"""Authenticates the clients of the fleet's API, and bounds what each of them may do.

Reading needs what the rest of the admin port needs for reading. A change needs a token with the route's right, which
is signed either with a key of ``admin.auth`` or with the operator's key in the node's state directory. Being on the
node's machine proves nothing, because an invitation is as good as a token.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, cast

import attrs

from pico.base.names import DEFAULT_TENANT, TENANT_RULE, authorization_of, is_tenant
from pico.config.addresses import is_local
from pico.errors import RemoteProtocolError, RequestError, TenantNotCovered
from pico.net.pages.routes import REBOUND, is_rebound
from pico.net.pages.site import PageRequest
from pico.node.fleet.database.transaction import TenantScope
from pico.node.fleet.membership.tokens import key_file, read_or_create
from pico.node.fleet.operator_key import OPERATOR_KEY
from pico.node.grants import EVERY_TENANT, Grant, Tenants
from pico.node.interfaces import Identity, IVerifier
from pico.node.tokens.audit import log_command, log_refusal
from pico.node.tokens.keys import secret_key
from pico.node.tokens.verify import TokenPolicy, verify_token

#: Each of these rights allows reading.
READING: Final = frozenset({"status", "fleet", "expose", "update"})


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

    def __init__(self, refusal: RequestError, key_file: str) -> None:
        super().__init__(refusal.code, refusal.reason, refusal.detail)
        self.key_file = key_file


@attrs.frozen
class APICaller:
    """What a client of the API may see and do.

    :ivar grants: everything that the client's credential permits.
    :ivar needs: a grant counts only if it has one of these rights.
    :ivar tenant: the tenant of a token for one tenant, which is the default for its requests; otherwise empty.
    :ivar subject: names the client in events and in the logs of agents.
    :ivar is_confined: whether the client sees only the endpoints that its grants cover. That holds for staff and for
        tokens for several tenants, while other tokens see all endpoints of their tenant.
    """

    grants: Sequence[Grant] = ()
    needs: frozenset[str] = READING
    tenant: str = DEFAULT_TENANT
    subject: str = ""
    is_confined: bool = False

    @classmethod
    def of(cls, identity: Identity, rights: Iterable[str] = ()) -> APICaller:
        """:param rights: those of an identity that has no grants."""
        subject = identity.subject[:_MAX_SUBJECT]
        if identity.grants is not None:
            return cls(identity.grants, subject=subject, is_confined=True)
        tenants = Tenants(frozenset([identity.tenant])) if identity.tenant else EVERY_TENANT
        granted = {*rights, "status"}
        if identity.ports:
            granted.add("ports")
        grant = Grant(tenants, identity.endpoints, frozenset(granted))
        return cls((grant,), tenant=identity.tenant, subject=subject)

    def needing(self, right: str) -> APICaller:
        """Return the same client for a request that needs this right."""
        return attrs.evolve(self, needs=frozenset([right]))

    @property
    def usable(self) -> Sequence[Grant]:
        """The grants that count for this request."""
        return [grant for grant in self.grants if grant.rights & self.needs]

    @property
    def tenants(self) -> Tenants:
        return Tenants.union([grant.tenants for grant in self.usable])

    @property
    def has_all_tenants(self) -> bool:
        """Whether the client may learn what concerns the whole node, such as the problems of its database."""
        return self.tenants.names is None

    def tenant_for(self, named: str) -> str:
        """Return the tenant of the one agent or invitation that a request is about, by default the token's tenant."""
        if not is_tenant(named):
            raise RemoteProtocolError(409, "invalid tenant", f"tenant: must be {TENANT_RULE}")
        if (named or self.tenant) in self.tenants:
            return named or self.tenant
        if self.tenant:
            detail = f"the token is only for the tenant {self.tenant!r}"
        elif named:
            right = "status" if self.needs == READING else min(self.needs)
            detail = f"you do not have the right {right} for the tenant {named!r}"
        else:
            detail = "name the tenant, as in acme/hq, or with --tenant"
        raise RemoteProtocolError(403, "not permitted", detail)

    def scope(self, named: str = "") -> TenantScope:
        """Return whose records a list shows: those of the named tenant, or else of all tenants that the client has."""
        return self.tenant_for(named) if named or self.tenant else self.tenants

    def sees(self, tenant: str, endpoint: str) -> bool:
        """Return whether to show something about an endpoint, within :meth:`scope`."""
        return not self.is_confined or self.covers(tenant, [endpoint])

    def covers(self, tenant: str, endpoints: Sequence[str], ports: bool = False) -> bool:
        """Return whether a single grant has these endpoints of a tenant and, if required, the right ``ports``."""
        return any(
            grant.rights & self.needs and grant.covers(tenant, endpoints) and (not ports or "ports" in grant.rights)
            for grant in self.grants
        )

    def check(self, tenant: str, endpoints: Sequence[str], ports: bool = False) -> None:
        """Refuse a request about an agent or invitation that has permissions which the client lacks."""
        if ports and not self.covers(tenant, (), ports):
            raise RemoteProtocolError(403, "not permitted", "this concerns public ports, so it needs the right ports")
        if not self.covers(tenant, endpoints, ports):
            where = "your rules or token do" if self.is_confined else "pico.endpoints of the token does"
            raise RemoteProtocolError(403, "not permitted", f"this concerns endpoints that {where} not contain")


def _identity_of(verifier: IVerifier, header: Callable[[bytes], bytes]) -> Identity:
    """Verify a token. A token for several tenants need not name one in a header, because the routes take a tenant."""
    try:
        return verifier.verify(header)
    except TenantNotCovered as error:
        return cast(Identity, error.sender)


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
        :raises RequestError: the request is refused.
        """
        try:
            identity, rights = self._verify(request, right if changes else "")
            if changes and request.header("origin"):
                raise RemoteProtocolError(403, "not permitted", "nodes do not accept this from web pages", identity)
            if not identity.authorization and is_rebound(request):
                raise RemoteProtocolError(403, "host not permitted", REBOUND)
        except RequestError as error:
            offered = self._offer_key(request) if error.code == 401 else ""
            if not offered or request.header("authorization"):
                log_refusal("admin", request.peer, error.reason, error.detail, sender=error.sender)
            raise KeyNeeded(error, offered) from None
        if changes:
            log_command(f"{request.method} {request.path[:100]}", request.peer, identity)
        return APICaller.of(identity, rights)

    def has_token(self, request: PageRequest) -> bool:
        """Return whether a client has a valid token, and does not only read a port that requires none.

        :raises RequestError: the client may not read.
        """
        self.identify(request, changes=False)
        return bool(self._verify(request, "")[0].authorization)

    def _verify(self, request: PageRequest, right: str) -> tuple[Identity, Iterable[str]]:
        def header(name: bytes) -> bytes:
            return request.header(name.decode()).encode("latin-1", "replace")

        authorization = authorization_of(header)
        account = self._operator_in(authorization)
        if account is not None:
            return Identity(DEFAULT_TENANT, authorization=authorization, subject=account), self.fleet
        granted: dict[str, Identity] = {}
        for name, verifier in self.fleet.items():
            try:
                granted[name] = _identity_of(verifier, header)
            except RequestError as error:
                if name == right:
                    needs = RemoteProtocolError(401, error.reason, _NEEDS.format(right=right))
                    raise (error if authorization else needs) from None
        identity = next(iter(granted.values()), None) or _identity_of(self.status, header)
        if right and not identity.authorization:
            raise RemoteProtocolError(401, "missing authorization", _NEEDS.format(right=right))
        return identity, granted

    def _operator_in(self, authorization: bytes) -> str | None:
        """Return the subject of a token that the operator's key has signed, or ``None`` for any other token."""
        try:
            key = self._key.read() if self._key is not None and authorization else None
            if key is None:
                return None
            token = authorization.removeprefix(b"Bearer ")
            policy = TokenPolicy(audience=f"admin:{self.port}")
            return verify_token(token, [secret_key(key)], policy, self._time_of_day()).subject
        except (OSError, RequestError):
            return None

    def _offer_key(self, request: PageRequest) -> str:
        """Return the path of the operator's key if the client is on this machine, and make sure that the key exists."""
        is_direct = not (request.header("x-forwarded-for") or request.header("forwarded") or request.header("origin"))
        is_on_this_machine = is_direct and (request.own or is_local(request.peer))
        if self._key is None or not is_on_this_machine or is_rebound(request):
            return ""
        try:
            read_or_create(self._key)
        except OSError as error:
            detail = f"the node cannot write {self._key.path}: {error.strerror}; correct that, or use a token"
            raise RemoteProtocolError(401, "missing authorization", detail) from None
        return str(self._key.path)
