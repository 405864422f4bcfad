"""The routes that read the fleet's events and usage, and that test the receivers of events."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from functools import partial

from twisted.internet.defer import Deferred, gatherResults

from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.hiding import hide_in_event, take_visible
from pico.node.fleet.api.listing import select_listed
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.delivery import Courier
from pico.node.fleet.history.events import last_event, make_id, select_events
from pico.node.fleet.history.usage import day_of, select_usage
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.model import (
    Arguments,
    Event,
    EventData,
    EventFilter,
    EventPage,
    ReceiverTest,
    ReceiverTests,
    Usage,
    UsageFilter,
    UsagePage,
    time_of,
)
from pico.node.fleet.sentences import TEST


class ReportRoutes:
    """Handles the API routes that read events and usage, and that test the receivers of events."""

    def __init__(
        self,
        ledger: Ledger,
        prepare: Callable[[], Awaitable[None]],
        couriers: Collection[Courier],
        time_of_day: Callable[[], float],
    ) -> None:
        """:param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`.
        :param couriers: a live view of the node's receivers.
        """
        self._ledger = ledger
        self._prepare = prepare
        self._couriers = couriers
        self._time_of_day = time_of_day
        self.routes = [
            APIRoute("GET", "/fleet/events", self.list_events, EventPage, EventFilter),
            APIRoute("GET", "/fleet/usage", self.list_usage, UsagePage, UsageFilter),
            APIRoute("POST", "/fleet/notify/test", self.test_receivers, ReceiverTests),
        ]

    async def list_events(self, caller: APICaller, wanted: EventFilter) -> EventPage:
        """Read the events from a cursor."""
        scope = caller.scope(wanted.tenant)
        condition = "number > ? AND number < ? ORDER BY number"
        if wanted.agent_id:
            condition = f"agent = ? AND {condition}"

        def select(transaction: Transaction) -> EventPage:
            def fetch(last: Event | None, size: int) -> list[Event]:
                after = wanted.after
                before = wanted.before or 2**62
                if last is not None and wanted.newest:
                    before = last.cursor
                elif last is not None:
                    after = last.cursor
                order = " DESC" if wanted.newest else ""
                values = [*filter(None, [wanted.agent_id]), after, before, size]
                return select_events(transaction, f"{condition}{order} LIMIT ?", *values)

            found = take_visible(fetch, partial(hide_in_event, transaction, caller), wanted.limit + 1)
            cut = found[-2].cursor if len(found) > wanted.limit else None
            end = min(last_event(transaction), (wanted.before or 2**62) - 1)
            if wanted.newest:
                return EventPage(found[: wanted.limit][::-1], end, more=False, earlier=cut)
            return EventPage(found[: wanted.limit], cut or end, more=cut is not None)

        await self._prepare()
        return await self._ledger.read(scope, select)

    async def list_usage(self, caller: APICaller, wanted: UsageFilter) -> UsagePage:
        """List a month's usage by day, tenant and endpoint."""
        scope = caller.scope(wanted.tenant)

        def select(transaction: Transaction) -> list[Usage]:
            condition = "day <= ? AND (day, tenant, endpoint) > (?, ?, ?)"
            if wanted.endpoint:
                condition = f"endpoint = ? AND {condition}"
            month = wanted.month or day_of(transaction.now)[:7]
            after = max([*wanted.after.split("/", 2), "", ""][:3], [f"{month}-00", "", ""])
            values = [*filter(None, [wanted.endpoint]), f"{month}-31"]
            if wanted.agent_id:
                agent = next(iter(select_listed(transaction, [wanted.agent_id])), None)
                if agent is None or not agent.serves:
                    return []
                condition = f"tenant = ? AND endpoint IN ({', '.join('?' * len(agent.serves))}) AND {condition}"
                values = [agent.tenant, *agent.serves, *values]

            def fetch(last: Usage | None, size: int) -> list[Usage]:
                position = after if last is None else [last.day, last.tenant, last.endpoint]
                return select_usage(transaction, condition, *values, *position, limit=size)

            return take_visible(fetch, lambda each: caller.sees(each.tenant, each.endpoint), wanted.limit + 1)

        await self._prepare()
        found = await self._ledger.read(scope, select)
        if len(found) <= wanted.limit:
            return UsagePage(found, None)
        return UsagePage(found[:-1], f"{found[-2].day}/{found[-2].tenant}/{found[-2].endpoint}")

    async def test_receivers(self, caller: APICaller, _: Arguments) -> ReceiverTests:
        """Send a test event to each receiver of this node, without recording it."""
        if not caller.has_all_tenants:
            raise RemoteProtocolError(403, "not permitted", "this concerns all tenants; get a token without a tenant")
        couriers = list(self._couriers)
        event = Event(make_id(), 0, TEST, time_of(self._time_of_day()), EventData())
        sending = [Deferred.fromCoroutine(courier.test(event)) for courier in couriers]
        results = zip(couriers, await gatherResults(sending, consumeErrors=True), strict=True)
        return ReceiverTests(
            [ReceiverTest(each.destination.name, each.destination.format, why) for each, why in results]
        )
