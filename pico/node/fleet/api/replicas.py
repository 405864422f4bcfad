"""Makes sharing an endpoint a choice: the warning about a second agent, and the routes that mark replicas."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from pico.base.names import OWN_NAME
from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import APIRoute, NameConflict
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import Holder, holders_of, mark_replicas, unmark_replicas
from pico.node.fleet.model import SHARED_NAME, NamedEndpoint, Replicas, full_name

#: The number of other agents that a warning names.
_NAMED: Final = 3


def claim_name(
    transaction: Transaction, claimant: Holder, tenant: str, endpoint: str, *, is_replica: bool, is_strict: bool
) -> str:
    """Decide about an endpoint that an agent or an invitation is about to get, and mark it if it is a replica.

    :param claimant: has no name if it is an invitation for several agents, which share the endpoint among themselves.
    :return: a warning if the endpoint will be shared; otherwise an empty string.
    :raises NameConflict: instead of that warning, if ``is_strict`` is set.
    """
    holders = holders_of(transaction, tenant, endpoint)
    # Of an agent and the invitations for its name, only one can be in the fleet.
    own = [each for each in holders if each.id == claimant.id or (each.name and each.name == claimant.name)]
    others = [each for each in holders if each not in own]
    if is_replica:
        mark_replicas(transaction, tenant, endpoint, [claimant.id, *(each.id for each in others)])
        return ""
    is_marked = any(each.is_marked for each in own) and all(each.is_marked for each in others)
    if is_marked or (claimant.name and not others):
        return ""
    if others:
        problem = f"{_list(tenant, others)} a service {endpoint} too"
    else:
        problem = f"all agents of this invitation get a service {endpoint}"
    separate = f"{claimant.name or OWN_NAME}-{endpoint}"
    warning = (
        f"{problem}, so requests alternate between them; use a name such as {separate}, or mark them as replicas of "
        "one service"
    )
    if is_strict:
        raise NameConflict(SHARED_NAME, warning, endpoint)
    return warning


def _list(tenant: str, holders: Sequence[Holder]) -> str:
    """Return the beginning of a sentence, such as ``acme/hq and acme/plant have``."""
    names = [_describe(tenant, each) for each in holders[:_NAMED]]
    if len(holders) > _NAMED:
        names.append(f"{len(holders) - _NAMED:,} more")
    *others, last = names
    return f"{', '.join(others)} and {last} have" if others else f"{last} has"


def _describe(tenant: str, holder: Holder) -> str:
    if not holder.is_invitation:
        return full_name(tenant, holder.name)
    return f"the invitation for {full_name(tenant, holder.name)}" if holder.name else f"the invitation {holder.id}"


class ReplicaRoutes:
    """Handles the API routes that mark the services of an endpoint as replicas, and take that back."""

    def __init__(self, ledger: Ledger, prepare: Callable[[], Awaitable[None]]) -> None:
        """:param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`."""
        self._ledger = ledger
        self._prepare = prepare
        path = "/fleet/replicas/{endpoint}"
        self.routes = [
            APIRoute("PUT", path, self.mark_replicas, Replicas, NamedEndpoint, right="expose"),
            APIRoute("DELETE", path, self.unmark_replicas, Replicas, NamedEndpoint, right="expose"),
        ]

    async def mark_replicas(self, caller: APICaller, named: NamedEndpoint) -> Replicas:
        """Mark the services that have this endpoint now as replicas of each other. Later ones need their own mark."""
        return await self._change(caller, named, is_replica=True)

    async def unmark_replicas(self, caller: APICaller, named: NamedEndpoint) -> Replicas:
        """Remove these marks. Requests still alternate, and the agents need attention until only one is left."""
        return await self._change(caller, named, is_replica=False)

    async def _change(self, caller: APICaller, named: NamedEndpoint, *, is_replica: bool) -> Replicas:
        tenant = caller.tenant_for(named.tenant)
        caller.check(tenant, [named.endpoint])

        def change(transaction: Transaction) -> Replicas:
            holders = holders_of(transaction, tenant, named.endpoint)
            if not holders:
                detail = f"no agent has {full_name(tenant, named.endpoint)}; 'pico fleet list' shows the endpoints"
                raise RemoteProtocolError(404, "no such service", detail)
            if is_replica:
                mark_replicas(transaction, tenant, named.endpoint, [each.id for each in holders])
            else:
                unmark_replicas(transaction, tenant, named.endpoint)
            return Replicas(tenant, named.endpoint, [each.name for each in holders if not each.is_invitation])

        await self._prepare()
        return await self._ledger.change(tenant, change)
