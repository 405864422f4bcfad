"""The routes that create, list and withdraw invitations."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import Caller
from pico.node.fleet.api.listing import get_agent
from pico.node.fleet.api.routes import AgentName, Arguments, Limit, Route, TenantName
from pico.node.fleet.database.connection import Transaction
from pico.node.fleet.membership.invitations import (
    NAME,
    InvitationRecord,
    State,
    add_invitation,
    base_of,
    check_pattern,
    hash_of,
    random_text,
    select_invitations,
)
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import Time, find_agent, full_name, time_of
from pico.wire.fleet import Invitation as InvitationText

#: The bounds keep a token below the size that nodes accept.
EndpointList = Annotated[
    list[Annotated[str, msgspec.Meta(pattern=r"^([A-Za-z0-9_.*-]|\{name\}){1,100}\Z", max_length=100)]],
    msgspec.Meta(
        min_length=1,
        max_length=20,
        description="Names and patterns of endpoints. `*` matches any text, and `{name}` is the agent's name.",
    ),
]
LabelName = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}\Z")]
LabelValue = Annotated[str, msgspec.Meta(max_length=255)]
MAX_LABELS: Final = 20

#: The default and the maximum number of seconds for which an invitation is open.
DEFAULT_LIFETIME: Final = 7 * 86_400
_MAX_LIFETIME: Final = 3650 * 86_400

Reach = Literal["everyone", "token", "rules", "nobody"]


class Terms(NamedTuple):
    """What a node's settings mean for an invitation.

    :ivar url: the address at which agents reach the node; empty if the node does not know it.
    :ivar reach: who can reach the agent's endpoints; ``explanation`` says the same in a sentence.
    """

    url: str
    ca: list[bytes]
    reach: Reach
    explanation: str


class InvitationRequest(Arguments, frozen=True):
    """An invitation to create."""

    endpoints: EndpointList
    name: Annotated[
        AgentName | None,
        msgspec.Meta(description="By default, the machine's hostname. Unless used once, it gets a random suffix."),
    ] = None
    tenant: TenantName = ""
    labels: Annotated[dict[LabelName, LabelValue], msgspec.Meta(max_length=MAX_LABELS)] = {}
    ports: Annotated[bool, msgspec.Meta(description="Whether the agent may get public TCP and UDP ports.")] = False
    uses: Annotated[int, msgspec.Meta(ge=1, le=1_000_000, description="How many agents may join.")] = 1
    expires_in: Annotated[int, msgspec.Meta(ge=1, le=_MAX_LIFETIME, description="In seconds.")] = DEFAULT_LIFETIME
    ephemeral: Annotated[bool, msgspec.Meta(description="Whether to forget an agent after a day offline.")] = False
    replace: Annotated[bool, msgspec.Meta(description="Whether to replace the agent that has this name.")] = False
    url: Annotated[
        str,
        msgspec.Meta(
            pattern=r"^(https?://([A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(:[0-9]{1,5})?(/[A-Za-z0-9_.~/-]{0,99})?)?\Z",
            description="The address at which the agent reaches the nodes, if they do not know it.",
        ),
    ] = ""


class Invitation(msgspec.Struct):
    """An invitation, without its secret."""

    id: str
    state: State
    tenant: str
    name: str
    endpoints: list[str]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    replace: bool
    uses: int
    used: int
    created: Time
    expires: Time


class NewInvitation(Invitation):
    """An invitation that has just been created."""

    invitation: Annotated[str, msgspec.Meta(description="The argument of `pico join`. It cannot be shown again.")]
    url: str
    reachable_by: Annotated[Reach, msgspec.Meta(description="Who will be able to reach the agent's endpoints.")]
    explanation: str


class InvitationPage(msgspec.Struct):
    """A page of invitations, ordered by ID."""

    invitations: list[Invitation]
    next: Annotated[str | None, msgspec.Meta(description="The value of `after` for the next page, if there is one.")]


class InvitationFilter(Arguments, frozen=True):
    tenant: TenantName = ""
    after: Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9]{0,32}\Z")] = ""
    limit: Limit = 100


class InvitationID(Arguments, frozen=True):
    id: Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9]{1,32}\Z")]


class Inviting:
    """Handles the API routes that create, list and withdraw invitations."""

    def __init__(self, ledger: Ledger, terms_of: Callable[[str, Sequence[str], str], Terms]) -> None:
        """:param terms_of: takes an invitation's tenant, endpoints and URL. It raises :class:`RemoteProtocolError` if
        the node's settings do not allow the invitation.
        """
        self._ledger = ledger
        self._terms_of = terms_of
        self.routes = [
            Route("POST", "/fleet/invitations", self.invite, NewInvitation, body=InvitationRequest, status=201),
            Route("GET", "/fleet/invitations", self.list_invitations, InvitationPage, InvitationFilter),
            Route("DELETE", "/fleet/invitations/{id}", self.withdraw, Invitation, InvitationID),
        ]

    async def invite(self, caller: Caller, _: Arguments, wanted: InvitationRequest) -> NewInvitation:
        """Create an invitation."""
        tenant, name, secret = caller.tenant_for(wanted.tenant), wanted.name or "", secrets.token_urlsafe(24)
        is_named = bool(name) and wanted.uses == 1
        for pattern in wanted.endpoints:
            check_pattern(pattern)
        widest = _widest(wanted.endpoints, name, wanted.uses)
        caller.check(widest, wanted.ports)
        if wanted.replace and not is_named:
            raise RemoteProtocolError(409, "nothing to replace", "replacing needs the agent's name, and a single use")
        terms = self._terms_of(tenant, widest, wanted.url)
        self._ledger.check_shared()

        def add(transaction: Transaction) -> tuple[Invitation, str]:
            replaced = get_agent(transaction, tenant, name) if wanted.replace else None
            if replaced is not None:
                caller.check(replaced.endpoints, replaced.ports)
            elif is_named and find_agent(transaction, tenant, name) is not None:
                detail = f"{full_name(tenant, name)} has joined already; choose another name, or use --replace"
                raise RemoteProtocolError(409, "name taken", detail)
            record = InvitationRecord(
                id=random_text(12),
                hash=hash_of(secret),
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
            return _describe(record, transaction.now), transaction.id

        invitation, database = await self._ledger.change(add, create=True)
        return NewInvitation(
            **msgspec.structs.asdict(invitation),
            invitation=InvitationText(terms.url, database, secret, terms.ca).format(),
            url=terms.url,
            reachable_by=terms.reach,
            explanation=terms.explanation,
        )

    async def list_invitations(self, caller: Caller, wanted: InvitationFilter) -> InvitationPage:
        """List the invitations, without their secrets."""
        tenant = caller.tenant_for(wanted.tenant)
        self._ledger.check_shared()
        condition, values = ("tenant = ? AND ", [tenant]) if tenant else ("", [])

        def select(transaction: Transaction) -> list[Invitation]:
            page = f"{condition}id > ? ORDER BY id LIMIT ?"
            found = select_invitations(transaction, page, *values, wanted.after, wanted.limit + 1)
            return [_describe(each, transaction.now) for each in found]

        found = await self._ledger.run(select, read_only=True) if self._ledger.is_used else []
        return InvitationPage(found[: wanted.limit], found[-2].id if len(found) > wanted.limit else None)

    async def withdraw(self, caller: Caller, named: InvitationID) -> Invitation:
        """Withdraw an invitation. Agents that have joined with it stay in the fleet."""
        self._ledger.check_shared()
        missing = RemoteProtocolError(404, "no such invitation", "'pico fleet invitations' shows the IDs")
        if not self._ledger.is_used:
            raise missing

        def withdraw(transaction: Transaction) -> Invitation:
            transaction.lock()
            record = next(iter(select_invitations(transaction, "id = ?", named.id)), None)
            if record is None or caller.tenant not in ("", record.tenant):
                raise missing
            caller.check(_widest(record.endpoints, record.name, record.uses), record.ports)
            if record.state(transaction.now) == "open":
                transaction.execute("UPDATE invitations SET withdrawn = ? WHERE id = ?", transaction.now, record.id)
                transaction.count_change()
                record = msgspec.structs.replace(record, withdrawn=transaction.now)
            return _describe(record, transaction.now)

        return await self._ledger.change(withdraw)


def _widest(endpoints: Sequence[str], name: str, uses: int) -> list[str]:
    """Return patterns that cover an invitation's endpoints, whichever names its agents get."""
    names = "*" if not name else name if uses == 1 else f"{base_of(name)}-*"
    return [each.replace(NAME, names) for each in endpoints]


def _describe(record: InvitationRecord, now: float) -> Invitation:
    return Invitation(
        id=record.id,
        state=record.state(now),
        tenant=record.tenant,
        name=record.name,
        endpoints=record.endpoints,
        labels=record.labels,
        ports=record.ports,
        ephemeral=record.ephemeral,
        replace=bool(record.replaces),
        uses=record.uses,
        used=record.used,
        created=time_of(record.created),
        expires=time_of(record.expires),
    )
