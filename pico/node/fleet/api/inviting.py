"""The routes that create, list and withdraw invitations."""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import chain, permutations, product
from typing import Final, NamedTuple

import msgspec

from pico import __version__
from pico.base.names import OWN_NAME
from pico.config.targets import split_targets
from pico.errors import RemoteProtocolError, RequestError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.listing import contains, get_agent
from pico.node.fleet.api.replicas import claim_name
from pico.node.fleet.api.routes import APIRoute, NameConflict
from pico.node.fleet.api.service_states import check_rights, list_services, make_service
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.invitations import (
    InvitationRecord,
    add_invitation,
    base_of,
    check_pattern,
    hash_of,
    random_text,
    select_invitations,
)
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import Holder, Source, record_names, similar_tenants
from pico.node.fleet.membership.records import find_agent, stored_as
from pico.node.fleet.membership.tokens import AgentTokens
from pico.node.fleet.model import (
    SIMILAR_TENANT,
    CreatedInvitation,
    InstallLines,
    InstallRequest,
    Invitation,
    InvitationFilter,
    InvitationID,
    InvitationPage,
    InvitationRequest,
    InvitedService,
    Reach,
    Retry,
    full_name,
    time_of,
)
from pico.node.fleet.releases.downloads import tickets_of
from pico.node.fleet.releases.lines import LineContents
from pico.node.fleet.releases.store import Release, ReleaseStore
from pico.node.fleet.remote.instructions import add_invitation_services, check_size
from pico.node.tokens.verify import Endpoints
from pico.wire.check_in import MAX_SERVICES, ManagedService
from pico.wire.fleet import InvitationText, encode
from pico.wire.releases import ReleaseKey

#: Holds for an invitation that is open at a time.
IS_OPEN: Final = "used < uses AND withdrawn IS NULL AND expires > ?"

#: The length of the ID of an invitation whose secret is derived from the nodes' key. Other IDs are shorter.
DERIVED_ID_LENGTH: Final = 20

#: Holds for an invitation whose author's subject contains a text.
_HAS_AUTHOR: Final = (
    "id IN (SELECT invitation FROM invitation_authors WHERE replace(lower(subject), lower(?), '') <> lower(subject))"
)


class Terms(NamedTuple):
    """What a node's settings mean for an invitation.

    :ivar url: the address at which agents reach the node; empty if the node does not know it.
    :ivar reach: who can reach the agent's endpoints; ``explanation`` says the same in a sentence.
    """

    url: str
    ca: list[bytes]
    reach: Reach
    explanation: str


class Inviting:
    """Handles the API routes that create, list and withdraw invitations."""

    def __init__(
        self,
        ledger: Ledger,
        tokens: AgentTokens,
        terms_of: Callable[[str, Sequence[str], str, bool], Terms],
        store: ReleaseStore,
    ) -> None:
        """:param terms_of: takes an invitation's tenant, endpoints, URL and whether it is private. It raises
        :class:`RequestError` if the node's settings do not allow the invitation.
        """
        self._ledger = ledger
        self._tokens = tokens
        self._store = store
        self._terms_of = terms_of
        key = {"idempotency_key": "Idempotency-Key"}
        self.routes = [
            APIRoute("POST", "/fleet/invitations", self.invite, CreatedInvitation, Retry, InvitationRequest, 201, key),
            APIRoute("GET", "/fleet/invitations", self.list_invitations, InvitationPage, InvitationFilter),
            APIRoute("DELETE", "/fleet/invitations/{id}", self.withdraw, Invitation, InvitationID),
        ]

    async def invite(self, caller: APICaller, retry: Retry, wanted: InvitationRequest) -> CreatedInvitation:
        """Create an invitation."""
        tenant = caller.tenant_for(wanted.tenant)
        name = wanted.name or ""
        is_named = bool(name) and wanted.uses == 1
        for pattern in wanted.endpoints:
            check_pattern(pattern)
        widest = _widest(wanted.endpoints, name, wanted.uses)
        caller.check(tenant, widest, wanted.ports)
        if wanted.replace and not is_named:
            raise RemoteProtocolError(409, "nothing to replace", "replacing needs the agent's name, and a single use")
        self._terms_of(tenant, widest, wanted.url, wanted.private)
        self._ledger.check_shared()
        install = wanted.install or InstallRequest()
        if wanted.replace and not install.targets and self._ledger.is_used:
            targets = await self._ledger.read(tenant, partial(_targets_of, name))
            install = msgspec.structs.replace(install, targets=targets)
        flags = _install_flags(install)
        release, no_release = await self._release_for(wanted)
        key = retry.idempotency_key
        if key:
            invitation_id = sha256(f"{tenant}/{key}".encode()).hexdigest()[:DERIVED_ID_LENGTH]
        else:
            invitation_id = random_text(12)
        # The database has only the hash of a secret, so a secret that must be shown again is derived. It depends on the
        # time of creation, so that a key cannot revive an invitation that was used, and then deleted or lost.
        essential = msgspec.structs.replace(wanted, tenant=tenant, strict=msgspec.UNSET)
        request = msgspec.json.encode(essential, order="sorted").decode()
        if key:
            seeds = self._tokens.derive_secrets(f"{invitation_id} {request}")
        else:
            seeds = [secrets.token_hex(32)]

        warnings: list[str] = []

        def add(transaction: Transaction) -> tuple[Invitation, str, str, list[str]]:
            found = select_invitations(transaction, "id = ?", invitation_id)
            if found:
                record = found[0]
            else:
                similar = [each for each in similar_tenants(transaction, tenant) if each in caller.tenants]
                record = _add(transaction, caller, wanted, invitation_id, seeds[0])
                warnings[:] = _claim_names(transaction, record, wanted)
                warnings.extend(_warn_of_tenant(tenant, each, bool(wanted.strict)) for each in similar[:1])
            for secret in (_secret(seed, record.created) for seed in seeds):
                if stored_as(hash_of(secret), private=record.private) == record.hash:
                    overlaps = list(_overlaps(transaction, record)) if is_named else []
                    return _describe(transaction, record), transaction.id, secret, overlaps
            detail = f"the invitation {record.id} was created with this Idempotency-Key by another request"
            raise RemoteProtocolError(409, "idempotency key reused", f"{detail}; use a new key")

        invitation, database, secret, overlaps = await self._ledger.change(tenant, add, create=True)
        terms = self._terms_of(tenant, widest, wanted.url, invitation.private)
        text = InvitationText(terms.url, database, secret, terms.ca).format()
        lines = None
        if release is not None:
            plan = LineContents(release, terms.url, terms.ca, text, tickets_of(self._tokens, invitation.id)[0], flags)
            lines = InstallLines(release.manifest.version, plan.for_linux(), plan.for_windows())
        return CreatedInvitation(
            **msgspec.structs.asdict(invitation),
            invitation=text,
            url=terms.url,
            reachable_by=terms.reach,
            explanation=" ".join([terms.explanation, *overlaps[:1], *no_release]),
            install=lines,
            warnings=warnings,
        )

    async def _release_for(self, wanted: InvitationRequest) -> tuple[Release | None, list[str]]:
        """Return the release to install, or a sentence about its absence. Only a request for the lines is refused."""
        try:
            return await self._store.release((wanted.install or InstallRequest()).release or __version__), []
        except RequestError as error:
            if wanted.install:
                advice = (
                    "targets and update keys go into the install command, which needs a release, so if the machine has "
                    "Pico already, give --target and --update-key to its agent instead"
                )
                raise RequestError(error.code, error.reason, f"{error.detail}; {advice}") from None
            if not self._store.location:
                return None, []
            return None, [f"There is no install command: {error.detail}."]

    async def list_invitations(self, caller: APICaller, wanted: InvitationFilter) -> InvitationPage:
        """List the invitations, without their secrets."""
        scope = caller.scope(wanted.tenant)
        self._ledger.check_shared()

        def select(transaction: Transaction) -> list[Invitation]:
            conditions = {
                "id = ?": wanted.id,
                f"id IN (SELECT id FROM invitations WHERE {IS_OPEN})": wanted.open and transaction.now,
                _HAS_AUTHOR: wanted.by,
            }
            given = {condition: value for condition, value in conditions.items() if value}
            search, *values = contains("tenant || '/' || name", wanted.search)
            query = " AND ".join([*given, search, "id > ? ORDER BY id LIMIT ?"])
            found = select_invitations(transaction, query, *given.values(), *values, wanted.after, wanted.limit + 1)
            return [_describe(transaction, each) for each in found]

        found = await self._ledger.read(scope, select) if self._ledger.is_used else []
        for invitation in found:
            names = invitation.endpoints
            invitation.endpoints = [each for each in names if each == "*" or caller.sees(invitation.tenant, each)]
        return InvitationPage(found[: wanted.limit], found[-2].id if len(found) > wanted.limit else None)

    async def withdraw(self, caller: APICaller, named: InvitationID) -> Invitation:
        """Withdraw an invitation. Agents that have joined with it stay in the fleet."""
        self._ledger.check_shared()
        missing = RemoteProtocolError(404, "no such invitation", "'pico fleet invitations' shows the IDs")
        if not self._ledger.is_used:
            raise missing

        def withdraw(transaction: Transaction) -> Invitation:
            record = next(iter(select_invitations(transaction, "id = ?", named.id)), None)
            if record is None or record.tenant not in caller.tenants:
                raise missing
            check_invitation(caller, record)
            if record.withdrawn is None:
                # An invitation that is used up or has expired may still have a line that downloads releases.
                transaction.execute("UPDATE invitations SET withdrawn = ? WHERE id = ?", transaction.now, record.id)
                record = msgspec.structs.replace(record, withdrawn=transaction.now)
            return _describe(transaction, record)

        return await self._ledger.change(caller.tenant, withdraw)


def _targets_of(name: str, transaction: Transaction) -> list[str]:
    """Return the targets that an agent has last reported, except those that are timed or cannot be read."""
    agent = find_agent(transaction, transaction.tenant, name)
    if agent is None:
        return []
    listed = list_services(transaction, agent.id)
    targets: list[str] = []
    for each in listed.targets:
        with suppress(ValueError):
            if each not in listed.timed_targets:
                targets += split_targets(each)
    return targets


def _install_flags(wanted: InstallRequest) -> list[str]:
    """Return the flags with which the lines install the agent."""
    try:
        targets = [split_targets(each) for each in wanted.targets or ["localhost"]]
        if not all(targets):
            raise ValueError("a target is empty; name a host, an address or a network")
        keys = [ReleaseKey.parse(each).format() for each in wanted.update_keys]
    except ValueError as error:
        raise RemoteProtocolError(409, "invalid target or key", str(error)) from None
    pairs = [*product(["--target"], chain(*targets)), *product(["--update-key"], keys)]
    return [word for pair in pairs for word in pair]


def _add(
    transaction: Transaction, caller: APICaller, wanted: InvitationRequest, invitation_id: str, seed: str
) -> InvitationRecord:
    tenant = transaction.tenant
    name = wanted.name or ""
    replaced = get_agent(transaction, tenant, name) if wanted.replace else None
    if replaced is not None:
        caller.check(tenant, replaced.endpoints, replaced.ports)
    elif name and wanted.uses == 1 and find_agent(transaction, tenant, name) is not None:
        detail = f"{full_name(tenant, name)} has joined already; choose another name, or use --replace"
        raise RemoteProtocolError(409, "name taken", detail)
    private = wanted.private or (replaced is not None and replaced.private)
    record = InvitationRecord(
        id=invitation_id,
        hash=stored_as(hash_of(_secret(seed, transaction.now)), private=private),
        tenant=tenant,
        name=name,
        endpoints=wanted.endpoints,
        labels=wanted.labels or (replaced.labels if replaced is not None else {}),
        ports=wanted.ports,
        ephemeral=wanted.ephemeral,
        replaces=replaced.id if replaced is not None else "",
        uses=wanted.uses,
        used=0,
        created=transaction.now,
        expires=transaction.now + wanted.expires_in,
    )
    add_invitation(transaction, record)
    with transaction.uncounted():
        # A node of 0.4.0 deletes an old invitation without this row, and an Idempotency-Key may bring its ID back.
        transaction.execute("DELETE FROM invitation_authors WHERE invitation = ?", record.id)
        author = (record.id, tenant, caller.full_subject, caller.tenant)
        transaction.insert("invitation_authors", "invitation, tenant, subject, subject_tenant", [author])
    if wanted.services:
        add_invitation_services(transaction, record.id, _first_services(caller, record, wanted.services))
    return record


def _claim_names(transaction: Transaction, record: InvitationRecord, wanted: InvitationRequest) -> list[str]:
    """Index the endpoints of an invitation's services, mark its replicas, and return warnings about shared names."""
    name = record.name if record.uses == 1 else ""
    services = {each.endpoint.replace(OWN_NAME, name or OWN_NAME): each for each in wanted.services or ()}
    services = {endpoint: terms for endpoint, terms in services.items() if OWN_NAME not in endpoint}
    record_names(transaction, Source.REQUESTED, {(record.id, record.tenant): services.keys()})
    # One agent without a name shares nothing with itself.
    claimant = Holder(record.id, OWN_NAME if record.uses == 1 and not name else name, is_marked=False)
    claim = partial(claim_name, transaction, claimant, record.tenant)
    warnings = [
        claim(endpoint, is_replica=bool(wanted.replica or terms.replica), is_strict=bool(wanted.strict or terms.strict))
        for endpoint, terms in services.items()
    ]
    if wanted.replica:
        fixed = [each for each in record.endpoints if "*" not in each and OWN_NAME not in each]
        if not (fixed or services):
            detail = f"replicas need a service or an endpoint whose name has neither * nor {OWN_NAME}"
            raise RemoteProtocolError(409, "nothing to mark", detail)
        for endpoint in fixed:
            claim(endpoint, is_replica=True, is_strict=False)
    return [each for each in warnings if each]


def _warn_of_tenant(tenant: str, existing: str, is_strict: bool) -> str:
    warning = (
        f"the tenant {existing} exists, and {tenant} is another customer; browsers and ssh ignore case, so people will "
        "reach the wrong one"
    )
    if is_strict:
        raise NameConflict(SIMILAR_TENANT, warning, existing)
    return warning


def _first_services(
    caller: APICaller, record: InvitationRecord, wanted: Sequence[InvitedService]
) -> list[ManagedService]:
    caller = caller.needing("expose")
    widest = _widest([each.endpoint for each in wanted], record.name, record.uses)
    if not caller.covers(record.tenant, widest):
        detail = "an invitation with services also needs the right expose, for the endpoints of these services"
        raise RemoteProtocolError(403, "not permitted", detail)
    for endpoint, terms in zip(widest, wanted, strict=True):
        check_rights(caller, record.tenant, endpoint, terms)
    # No pattern can contain this name, which is as long as any real name.
    if record.name and record.uses == 1:
        name = record.name
    else:
        name = "\N{SECTION SIGN}" + "x" * 62
    permitted = Endpoints(each.replace(OWN_NAME, name) for each in record.endpoints)
    services = [make_service(caller, record, each.endpoint, each, 0) for each in wanted[: MAX_SERVICES + 1]]
    named = [msgspec.structs.replace(each, endpoint=each.endpoint.replace(OWN_NAME, name)) for each in services]
    check_size(named)
    for service, own in zip(services, named, strict=True):
        if own.endpoint not in permitted or sum(each.endpoint == own.endpoint for each in named) > 1:
            detail = f"the service {service.endpoint} must be among the invitation's endpoints, and be named only once"
            raise RemoteProtocolError(409, "endpoint not permitted", detail)
    return services


def _secret(seed: str, created: float) -> str:
    return encode(hmac.digest(seed.encode(), f"{created:.3f}".encode(), "sha256"))[:32]


def _overlaps(transaction: Transaction, record: InvitationRecord) -> Iterator[str]:
    """Warn of the agents that have one of a named invitation's endpoints, as ``plant`` has ``plant-api`` if the
    patterns are ``{name}`` and ``{name}-api``.
    """
    patterns = [each for each in record.endpoints if OWN_NAME in each]
    for own, other in permutations(patterns, 2):
        endpoint = own.replace(OWN_NAME, record.name)
        before, _, after = other.partition(OWN_NAME)
        name = endpoint.removeprefix(before).removesuffix(after)
        agent = find_agent(transaction, record.tenant, name) if other.replace(OWN_NAME, name) == endpoint else None
        if agent is not None and name != record.name and endpoint in agent.endpoints:
            yield f"Warning: the agent {agent.full_name} may serve {endpoint} too, so the two would share its clients."


def check_invitation(caller: APICaller, record: InvitationRecord) -> None:
    """Refuse a request about an invitation that has permissions which the caller lacks."""
    caller.check(record.tenant, _widest(record.endpoints, record.name, record.uses), record.ports)


def _widest(endpoints: Sequence[str], name: str, uses: int) -> list[str]:
    """Return patterns that cover an invitation's endpoints, whichever names its agents get."""
    if not name:
        names = "*"
    elif uses == 1:
        names = name
    else:
        names = f"{base_of(name)}-*"
    return [each.replace(OWN_NAME, names) for each in endpoints]


def _describe(transaction: Transaction, record: InvitationRecord) -> Invitation:
    query = "SELECT subject, subject_tenant FROM invitation_authors WHERE invitation = ?"
    by, by_tenant = next(iter(transaction.execute(query, record.id)), ("", ""))
    return Invitation(
        id=record.id,
        state=record.state(transaction.now),
        tenant=record.tenant,
        name=record.name,
        endpoints=record.endpoints,
        labels=record.labels,
        ports=record.ports,
        private=record.private,
        ephemeral=record.ephemeral,
        replace=bool(record.replaces),
        uses=record.uses,
        used=record.used,
        created=time_of(record.created),
        expires=time_of(record.expires),
        by=by,
        by_tenant=by_tenant,
    )
