"""The routes for ``pico keys`` and ``pico cluster``: which secrets the nodes use, and what old keys have made."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller, check_operator
from pico.node.fleet.api.inviting import DERIVED_ID_LENGTH, IS_OPEN
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.transaction import ALL_TENANTS, Transaction
from pico.node.fleet.membership.invitations import select_invitations, withdraw_invitations
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.records import select_agents
from pico.node.fleet.model import Arguments, KeysInUse, Retirement, RetirementRequest

#: The maximum length of each list in a response.
_MAX_LISTED: Final = 1000


class KeyRoutes:
    """Handles these routes, which only the admin port has."""

    def __init__(
        self,
        ledger: Ledger,
        describe: Callable[[], KeysInUse],
        tokens_before: Callable[[float], list[str]],
    ) -> None:
        """:param tokens_before: names the tokens in use that were issued before a time."""
        self._ledger = ledger
        self._describe = describe
        self._tokens_before = tokens_before
        self.routes = [
            APIRoute("GET", "/fleet/keys", self.show_keys, KeysInUse),
            APIRoute("POST", "/fleet/keys/retire", self.retire_keys, Retirement, Arguments, RetirementRequest),
        ]

    async def show_keys(self, caller: APICaller, _: Arguments) -> KeysInUse:
        """Show the fingerprints of the secrets that each node uses."""
        if not caller.is_on_admin_port or caller.is_confined or not caller.has_all_tenants:
            raise RemoteProtocolError(403, "not permitted", "this needs the admin port, and a token without a tenant")
        return self._describe()

    async def retire_keys(self, caller: APICaller, _: Arguments, wanted: RetirementRequest) -> Retirement:
        """List what depends on the former keys, and withdraw the invitations whose secrets were derived from them."""
        check_operator(caller)
        rotated = wanted.rotated.timestamp()
        result = Retirement(tokens=self._tokens_before(rotated)[:_MAX_LISTED])

        def retire(transaction: Transaction) -> None:
            now = transaction.now
            derived = f"length(id) = {DERIVED_ID_LENGTH} AND created < ?"
            if wanted.dry_run:
                withdrawn = select_invitations(transaction, f"{derived} AND {IS_OPEN}", rotated, now)
            else:
                withdrawn = withdraw_invitations(transaction, derived, rotated)
            result.withdrawn_invitations = [each.id for each in withdrawn[:_MAX_LISTED]]
            others = f"length(id) <> {DERIVED_ID_LENGTH} AND created < ? AND {IS_OPEN} LIMIT {_MAX_LISTED}"
            result.lines = [each.id for each in select_invitations(transaction, others, rotated, now)]
            if wanted.since is not None:
                joined = f"joined >= ? AND removed IS NULL ORDER BY joined LIMIT {_MAX_LISTED}"
                result.agents = [
                    each.full_name for each in select_agents(transaction, joined, wanted.since.timestamp())
                ]

        if self._ledger.keeps_records:
            await self._ledger.change(ALL_TENANTS, retire)
        return result
