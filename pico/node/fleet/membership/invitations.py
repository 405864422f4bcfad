"""The invitations in the database, and the transaction in which an agent joins with one.

Every function that takes a transaction runs in the database's thread. Refusals are :class:`RequestError` with
an HTTP status.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable
from hashlib import sha256
from math import inf
from typing import Final

import msgspec

from pico.base.bounded import BoundedDict
from pico.base.names import OWN_NAME, READABLE, similar_label
from pico.errors import RemoteProtocolError
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.records import (
    AgentRecord,
    Trigger,
    find_agent,
    find_by_key,
    from_columns,
    insert,
    is_private,
    remove_agent,
    stored_as,
    update_agent,
)
from pico.node.fleet.model import InvitationState, full_name
from pico.wire.fleet import Proof

#: The maximum numbers of one tenant's invitations and agents in the database.
MAX_INVITATIONS: Final = 100_000
MAX_AGENTS: Final = 250_000

#: A generated name has at most this many characters of the hostname, a hyphen, and this many random characters.
_MAX_BASE: Final = 40
_SUFFIX: Final = 6

#: The patterns that give each name endpoints of its own. A wildcard may only stand for whole labels before the name.
_CONFINED: Final = re.compile(rf"(\*\.)?[^*{{}}]*{re.escape(OWN_NAME)}[^*{{}}]*|[^{{}}]*")

_ASK: Final = "ask the fleet's operator for a new invitation"


class InvitationRecord(msgspec.Struct, frozen=True):
    """A row of the table ``invitations``.

    :ivar hash: the SHA-256 hash of the invitation's secret, as :func:`.stored_as` returns it.
    :ivar name: the agent's name. If the invitation has several uses or no name, each agent gets a generated name.
    :ivar replaces: the ID of the agent whose machine is replaced; may be empty.
    """

    id: str
    hash: str
    tenant: str
    name: str
    endpoints: list[str]
    labels: dict[str, str]
    ports: bool
    ephemeral: bool
    replaces: str
    uses: int
    used: int
    created: float
    expires: float
    withdrawn: float | None = None

    @property
    def private(self) -> bool:
        return is_private(self.hash)

    def state(self, now: float) -> InvitationState:
        if self.used >= self.uses:
            return "used"
        if self.withdrawn is not None and self.withdrawn < self.expires:
            return "withdrawn"
        if self.withdrawn is not None or self.expires <= now:
            return "expired"
        return "open"


def hash_of(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()


def random_text(length: int) -> str:
    return "".join(secrets.choice(READABLE) for _ in range(length))


def base_of(text: str) -> str:
    """Return the part of a generated name that precedes its random suffix."""
    return similar_label(text)[:_MAX_BASE].rstrip("-")


def check_pattern(pattern: str) -> None:
    """Refuse a pattern of endpoints that does not keep agents with different names apart."""
    if not _CONFINED.fullmatch(pattern):
        detail = (
            f"with {pattern!r}, two agents could get the same endpoint; use {OWN_NAME} once, either without a "
            f"wildcard, as in {OWN_NAME}-api, or as *.{OWN_NAME}"
        )
        raise RemoteProtocolError(409, "endpoints may overlap", detail)


def select_invitations(transaction: Transaction, condition: str, *values: object) -> list[InvitationRecord]:
    """Return the invitations that an SQL condition selects."""
    names = InvitationRecord.__struct_fields__
    rows = transaction.select_unchecked(f"SELECT {', '.join(names)} FROM invitations WHERE {condition}", *values)
    return [InvitationRecord(**from_columns(transaction, "invitation", names, row)) for row in rows]


def add_invitation(transaction: Transaction, invitation: InvitationRecord) -> None:
    ((count,),) = transaction.execute("SELECT count(*) FROM invitations WHERE tenant = ?", invitation.tenant)
    _check_room("invitations", count, MAX_INVITATIONS)
    with transaction.uncounted():
        insert(transaction, "invitations", invitation)


def withdraw_invitations(transaction: Transaction, condition: str, *values: object) -> list[InvitationRecord]:
    """Withdraw the open invitations that an SQL condition selects, and return them as they were."""
    now = transaction.now
    found = select_invitations(
        transaction, f"{condition} AND withdrawn IS NULL AND used < uses AND expires > ?", *values, now
    )
    transaction.execute_many("UPDATE invitations SET withdrawn = ? WHERE id = ?", [(now, each.id) for each in found])
    return found


def withdraw_name(
    transaction: Transaction, tenant: str, name: str, created_before: float = inf
) -> list[InvitationRecord]:
    """Withdraw the open invitations with which an agent would get exactly this name."""
    return withdraw_invitations(
        transaction, "tenant = ? AND name = ? AND uses = 1 AND created < ?", tenant, name, created_before
    )


def _check_room(what: str, count: int, limit: int) -> None:
    if count >= limit:
        raise RemoteProtocolError(409, f"too many {what}", f"a tenant can have at most {limit} {what} on record")


class Headcount:
    """Enforces the limit on each tenant's agents without counting them for every join.

    Each join is a change. So since the last count, a tenant has gained at most as many agents as the database has
    gained changes.
    """

    def __init__(self) -> None:
        #: For some tenants, the number of agents and the database's count of changes at that time.
        self._counted: BoundedDict[str, tuple[int, int]] = BoundedDict(10_000)

    def check(self, transaction: Transaction, tenant: str) -> None:
        count, changes = self._counted.get(tenant, (0, 0))
        if changes != transaction.changes and count + abs(transaction.changes - changes) >= MAX_AGENTS:
            ((count,),) = transaction.execute(
                "SELECT count(*) FROM agents WHERE tenant = ? AND removed IS NULL", tenant
            )
            self._counted.put(tenant, (count, transaction.changes))
        _check_room("agents", count, MAX_AGENTS)


def join(
    transaction: Transaction,
    proof: Proof,
    generation_of: Callable[[str, str], int],
    headcount: Headcount,
    trigger: Trigger,
) -> tuple[AgentRecord, bool]:
    """Add the agent that has sent a proof, unless it has joined with this invitation before.

    :param generation_of: returns the lowest generation that nodes accept for a tenant and a name.
    :return: the agent, and whether it is new.
    """
    digest = hash_of(proof.secret)
    found = select_invitations(transaction, "hash IN (?, ?)", digest, stored_as(digest, private=True))
    if not found:
        raise RemoteProtocolError(403, "unknown invitation", f"this fleet has no such invitation; {_ASK}")
    invitation = found[0]
    known = find_by_key(transaction, proof.key)
    if known is not None and known.invitation == invitation.id:
        return known, False
    if known is not None and known.removed is None:
        raise RemoteProtocolError(409, "already joined", f"this key belongs to the agent {known.full_name}")
    state = invitation.state(transaction.now)
    if state != "open":
        reason = {"used": "has been used up", "expired": "has expired", "withdrawn": "was withdrawn"}[state]
        raise RemoteProtocolError(403, f"invitation {state}", f"the invitation {reason}; {_ASK}")
    headcount.check(transaction, invitation.tenant)
    name, replaced = _choose_name(transaction, invitation, proof.host)
    if replaced is not None:
        remove_agent(transaction, replaced, 0, trigger)
    transaction.count_change()
    if known is not None:
        update_agent(transaction, known, key=None)
    tenant = invitation.tenant
    now = transaction.now
    former = "SELECT max(generation) FROM agents WHERE tenant = ? AND name = ? AND removed IS NOT NULL"
    ((removed_generation,),) = transaction.execute(former, tenant, name)
    generation = max(generation_of(tenant, name), removed_generation or 0)
    if name == invitation.name and replaced is None and transaction.execute("SELECT 1 FROM restores"):
        generation += 1  # The restore may have lost an agent with this name, which another backup still has.
    agent = AgentRecord(
        id=random_text(20),
        tenant=tenant,
        name=name,
        key=stored_as(proof.key, private=invitation.private or (replaced is not None and replaced.private)),
        invitation=invitation.id,
        endpoints=[each.replace(OWN_NAME, name) for each in invitation.endpoints],
        labels=invitation.labels,
        ports=invitation.ports,
        ephemeral=invitation.ephemeral,
        host=proof.host,
        system=proof.system,
        version=proof.version,
        joined=now,
        renewed=now,
        generation=generation,
    )
    insert(transaction, "agents", agent)
    transaction.execute("UPDATE invitations SET used = used + 1 WHERE id = ?", invitation.id)
    trigger(transaction, agent)
    return agent, True


def _choose_name(transaction: Transaction, invitation: InvitationRecord, host: str) -> tuple[str, AgentRecord | None]:
    """Return the name for a new agent, and the agent that it replaces."""
    tenant = invitation.tenant
    name = invitation.name
    if invitation.uses > 1 or not name:
        base = base_of(name or host.partition(".")[0])
        while True:
            name = f"{base}-{random_text(_SUFFIX)}"
            if find_agent(transaction, tenant, name) is None:
                return name, None
    present = find_agent(transaction, tenant, name)
    replaces_present = present is not None and present.id == invitation.replaces
    if invitation.replaces and not replaces_present:
        detail = f"the agent that the invitation replaces has been removed or replaced meanwhile; {_ASK}"
        raise RemoteProtocolError(403, "invitation withdrawn", detail)
    if present is not None and not invitation.replaces:
        detail = f"another machine has joined as {full_name(tenant, name)} meanwhile; {_ASK}"
        raise RemoteProtocolError(409, "name taken", detail)
    return name, present
