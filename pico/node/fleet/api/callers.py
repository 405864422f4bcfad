"""Authenticates the clients of the fleet's API, and bounds what each of them may do.

Reading needs what the rest of the admin port needs for reading. A change needs a token with the route's right, which
is signed either with a key of ``admin.auth`` or with the operator's key in the node's state directory. Being on the
node's machine proves nothing, because an invitation is as good as a token.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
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
    :ivar full_subject: the subject by which the client's tokens are revoked.
    :ivar is_confined: whether the client sees only the endpoints that its grants cover. That holds for staff and for
        tokens for several tenants, while other tokens see all endpoints of their tenant.
    :ivar is_staff: whether the client is a person who has signed in.
    :ivar is_on_admin_port: false for staff and backends that use the proxy port.
    """

    grants: Sequence[Grant] = ()
    needs: frozenset[str] = READING
    tenant: str = DEFAULT_TENANT
    full_subject: str = ""
    is_confined: bool = False
    is_staff: bool = False
    is_on_admin_port: bool = True

    @classmethod
    def of(cls, identity: Identity, rights: Collection[str] = ()) -> APICaller:
        """:param rights: those of an identity that has no grants."""
        if identity.grants is not None:
            return cls(identity.grants, full_subject=identity.subject, is_confined=True)
        tenants = Tenants(frozenset([identity.tenant])) if identity.tenant else EVERY_TENANT
        granted = {*rights, "status"} - {"connect"}
        if identity.ports:
            granted.add("ports")
        grants = [Grant(tenants, identity.endpoints, frozenset(granted))]
        if "connect" in rights:
            # A token without a tenant manages all tenants, but connects to none of them.
            reached = tenants if identity.tenant else Tenants(frozenset(), untenanted=True)
            grants.append(Grant(reached, identity.endpoints, frozenset({"connect"})))
        return cls(grants, tenant=identity.tenant, full_subject=identity.subject)

    @property
    def subject(self) -> str:
        """The name of the client in events and in the logs of agents."""
        return self.full_subject[:_MAX_SUBJECT]

    def needing(self, *rights: str) -> APICaller:
        """Return the same client for a request that needs any of these rights."""
        return attrs.evolve(self, needs=frozenset(rights))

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
            right = "status" if self.needs == READING else max(self.needs)
            detail = f"you do not have the right {right} for the tenant {named!r}"
        else:
            detail = "name the tenant, as in acme/hq, or with --tenant"
        raise RemoteProtocolError(403, "not permitted", detail)

    def scope(self, named: str = "") -> TenantScope:
        """Return whose records a list shows: those of the named tenant, or else of all tenants that the client has."""
        return self.tenant_for(named) if named or self.tenant else self.tenants

    def sees(self, tenant: str, endpoint: str) -> bool:
        """Return whether to show something about an endpoint, within :meth:`scope`."""
        if not self.is_confined:
            return True
        rights = self.needs | READING
        return any(grant.rights & rights and grant.covers(tenant, [endpoint]) for grant in self.grants)

    def sees_all(self, tenant: str, endpoints: Iterable[str]) -> bool:
        """Return whether nothing is hidden about an agent that may serve these endpoints."""
        return all(self.sees(tenant, each) for each in endpoints)

    def covers(self, tenant: str, endpoints: Sequence[str], ports: bool = False, connect: bool = False) -> bool:
        """Return whether a single grant has these endpoints of a tenant, and the further rights that are required."""
        further = {name for name, is_required in (("ports", ports), ("connect", connect)) if is_required}
        return any(grant.covers(tenant, endpoints) and further <= grant.rights for grant in self.usable)

    def check(self, tenant: str, endpoints: Sequence[str], ports: bool = False) -> None:
        """Refuse a request about an agent or invitation that has permissions which the client lacks."""
        if self.covers(tenant, endpoints, ports):
            return
        if ports and (self.covers(tenant, endpoints) or not self.covers(tenant, (), ports)):
            raise RemoteProtocolError(403, "not permitted", "this concerns public ports, so it needs the right ports")
        where = "your rules or token do" if self.is_confined else "pico.endpoints of the token does"
        raise RemoteProtocolError(403, "not permitted", f"this concerns endpoints that {where} not contain")


def check_operator(caller: APICaller) -> None:
    """Refuse a request about the whole fleet, unless it has come to the admin port with an unbounded token."""
    if not caller.is_on_admin_port:
        raise RemoteProtocolError(403, "not permitted", "only the admin port has this route; run the command on a node")
    if caller.is_confined or not caller.covers("", ["*"], ports=True):
        detail = "this needs a token without a tenant, for the endpoint * and with the rights fleet and ports"
        raise RemoteProtocolError(403, "not permitted", detail)


def verify_rights(
    verifiers: Mapping[str, IVerifier], header: Callable[[bytes], bytes]
) -> tuple[Mapping[str, Identity], Mapping[str, RequestError]]:
    """Return the identity for each right that a token has, and the refusal for each other right."""
    granted: dict[str, Identity] = {}
    refusals: dict[str, RequestError] = {}
    for name, verifier in verifiers.items():
        try:
            granted[name] = _identity_of(verifier, header)
        except RequestError as error:
            refusals[name] = error
    return granted, refusals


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

    def identify(self, request: PageRequest, *, changes: bool, rights: Sequence[str] = ("fleet",)) -> APICaller:
        """:param rights: a change needs any of them. Any of the fleet's rights allows reading.
        :raises RequestError: the request is refused.
        """
        try:
            identity, granted = self._verify(request, rights if changes else ())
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
        return APICaller.of(identity, granted)

    def has_token(self, request: PageRequest) -> bool:
        """Return whether a client has a valid token, and does not only read a port that requires none.

        :raises RequestError: the client may not read.
        """
        self.identify(request, changes=False)
        return bool(self._verify(request, ())[0].authorization)

    def _verify(self, request: PageRequest, rights: Sequence[str]) -> tuple[Identity, Collection[str]]:
        def header(name: bytes) -> bytes:
            return request.header(name.decode()).encode("latin-1", "replace")

        authorization = authorization_of(header)
        account = self._operator_in(authorization)
        if account is not None:
            return Identity(DEFAULT_TENANT, authorization=authorization, subject=account), READING
        # The right connect allows no reading, so it counts only where a route asks for it.
        verifiers = {name: verifier for name, verifier in self.fleet.items() if name in READING or name in rights}
        granted, refusals = verify_rights(verifiers, header)
        advice = _NEEDS.format(right=" or ".join(rights))
        if rights and granted.keys().isdisjoint(rights):
            refusal = refusals[rights[0]]
            raise refusal if authorization else RemoteProtocolError(401, refusal.reason, advice)
        identity = next(iter(granted.values()), None) or _identity_of(self.status, header)
        if rights and not identity.authorization:
            raise RemoteProtocolError(401, "missing authorization", advice)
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
