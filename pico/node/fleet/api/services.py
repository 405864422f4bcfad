"""The routes that open, close and check the services of managed agents.

A route changes an agent's instructions, and then waits for the agent's report. The agent decides whether its limits
allow an address.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from pico.base.names import OWN_NAME
from pico.config.addresses import Address, is_ip, parse_service
from pico.config.targets import Targets
from pico.errors import RemoteProtocolError, RequestError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.listing import get_agent
from pico.node.fleet.api.replicas import claim_name
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.api.service_states import check_address, check_rights, list_services, make_service
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.invitations import random_text
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import Holder
from pico.node.fleet.membership.records import AgentRecord
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.model import (
    AgentReference,
    Arguments,
    CheckTerms,
    NamedAgent,
    NamedService,
    ServiceChange,
    ServiceList,
    ServiceOutcome,
    ServiceOutcomes,
    ServiceTerms,
)
from pico.node.fleet.remote.instructions import check_size, instruct, read_instructions, read_report
from pico.node.tokens.verify import Endpoints
from pico.wire.check_in import CheckRequest, Diagnosis, ManagedService

_T = TypeVar("_T")


#: The first and the longest pause between two looks at the agents' reports, in seconds.
_FIRST_PAUSE: Final = 0.1
_LONGEST_PAUSE: Final = 0.5

#: Seconds within which another node records the tunnel of an agent that has just connected.
_PRESENCE_DELAY: Final = 1.5

#: Seconds for which a check waits for the agent, which needs up to five of them for the services.
_CHECK_TIMEOUT: Final = 12.0


class _Changed(NamedTuple):
    """:ivar closed: the count of changes at which a former service has ended; 0 if there was none."""

    agent: AgentRecord
    endpoint: str
    closed: int
    online: bool
    warning: str = ""


class Services:
    """Handles the API routes for managed services."""

    def __init__(
        self, ledger: Ledger, removals: Removals, prepare: Callable[[], Awaitable[None]], clock: IReactorTime
    ) -> None:
        """:param prepare: see :class:`pico.node.fleet.api.listing.AgentListing`."""
        self._ledger = ledger
        self._removals = removals
        self._prepare = prepare
        self._clock = clock
        agent = "/fleet/agents/{name}"
        route = partial(APIRoute, right="expose")
        self.routes = [
            route("GET", f"{agent}/services", self.list_services, ServiceList, NamedAgent),
            route("PUT", f"{agent}/services/{{endpoint}}", self.expose, ServiceOutcome, NamedService, ServiceTerms),
            route("DELETE", f"{agent}/services/{{endpoint}}", self.unexpose, ServiceOutcome, NamedService),
            route("POST", "/fleet/services", self.change_services, ServiceOutcomes, body=ServiceChange),
            route("POST", f"{agent}/checks", self.check_agent, Diagnosis, NamedAgent, CheckTerms, admits_clients=True),
        ]

    async def list_services(self, caller: APICaller, named: NamedAgent) -> ServiceList:
        """Show an agent's limits, and the state of each service that operators have requested. A token with the
        right `expose` sees only the services whose endpoints it covers.
        """
        tenant = caller.tenant_for(named.tenant)

        def select(transaction: Transaction) -> ServiceList:
            listed = list_services(transaction, get_agent(transaction, tenant, named.name).id)
            if caller.is_confined or caller.needing("expose").usable:
                listed.services = [each for each in listed.services if caller.covers(tenant, [each.endpoint])]
            return listed

        await self._prepare()
        return await self._ledger.read(tenant, select)

    async def expose(self, caller: APICaller, named: NamedService, terms: ServiceTerms) -> ServiceOutcome:
        """Ask a managed agent to expose a service, in place of any service with this endpoint. The service's `state`
        in the response says whether the agent has done so.
        """
        return await self._change_one(caller, named, terms)

    async def unexpose(self, caller: APICaller, named: NamedService) -> ServiceOutcome:
        """Ask a managed agent to close a service and its connections."""
        return await self._change_one(caller, named, None)

    async def _change_one(self, caller: APICaller, named: NamedService, terms: ServiceTerms | None) -> ServiceOutcome:
        change = ServiceChange([AgentReference(named.name, named.tenant)], named.endpoint, terms, named.wait)
        (found,) = await self._change(caller, change)
        if isinstance(found, RequestError):
            raise found
        return found

    async def change_services(self, caller: APICaller, _: Arguments, change: ServiceChange) -> ServiceOutcomes:
        """Expose or close a service at several agents. An agent that cannot be changed does not stop the others."""
        return ServiceOutcomes(
            [
                ServiceOutcome(named.tenant or caller.tenant, named.name, each.reason, each.detail)
                if isinstance(each, RequestError)
                else each
                for named, each in zip(change.agents, await self._change(caller, change), strict=True)
            ]
        )

    async def _change(self, caller: APICaller, change: ServiceChange) -> list[ServiceOutcome | RequestError]:
        def apply(transaction: Transaction) -> list[_Changed | RequestError]:
            found: list[_Changed | RequestError] = []
            for named in change.agents:
                try:
                    agent = get_agent(transaction, caller.tenant_for(named.tenant), named.name)
                    found.append(_apply(transaction, caller, agent, change))
                except RequestError as error:
                    found.append(error)
            return found

        def is_online(transaction: Transaction) -> bool:
            return all(open_tunnels(transaction, each.agent.id) for each in changed)

        def look(transaction: Transaction) -> bool:
            for each in changed:
                if each.agent.id not in outcomes or outcomes[each.agent.id].is_awaited:
                    outcomes[each.agent.id] = _outcome(transaction, each)
            return not any(each.is_awaited for each in outcomes.values())

        await self._prepare()
        results = await self._ledger.change(caller.tenant, apply)
        changed = [each for each in results if isinstance(each, _Changed)]
        # Agents that are online remember a closing themselves within a moment. Many facts would be costly.
        unheard = [each for each in changed if each.closed and (len(results) == 1 or not each.online)]
        self._removals.remember_closings([(each.agent, each.endpoint, each.closed) for each in unheard])
        outcomes: dict[str, ServiceOutcome] = {}
        if len(results) == 1:
            await self._wait(caller.tenant, is_online, min(change.wait, _PRESENCE_DELAY))
        await self._wait(caller.tenant, look, change.wait)
        return [outcomes[each.agent.id] if isinstance(each, _Changed) else each for each in results]

    async def check_agent(self, caller: APICaller, named: NamedAgent, terms: CheckTerms) -> Diagnosis:
        """Have a managed agent test its services now, one of them, or one address within its targets. For a service,
        the right `connect` is enough.
        """
        if terms.address and terms.endpoint:
            raise RemoteProtocolError(409, "unusable option", "name an address or an endpoint, not both")
        if terms.address:
            caller = caller.needing("expose")
            if not caller.usable:
                raise RemoteProtocolError(403, "not permitted", "checking an address needs the right expose")
        tenant = caller.tenant_for(named.tenant)
        address = check_address(terms.address) if terms.address else ""
        request = CheckRequest(
            id=random_text(12),
            address=address,
            endpoint=terms.endpoint,
            connect_only=terms.connect_only,
            by=caller.subject,
        )

        def ask(transaction: Transaction) -> AgentRecord:
            agent = get_agent(transaction, tenant, named.name)
            if not (terms.endpoint or terms.address or caller.covers(tenant, agent.endpoints)):
                detail = "you may not check all services of this agent; name one, with --endpoint"
                raise RemoteProtocolError(403, "not permitted", detail)
            caller.check(tenant, [terms.endpoint] if terms.endpoint else agent.endpoints)
            listed = list_services(transaction, agent.id)
            _check_managed(agent, listed)
            if not listed.online:
                raise RemoteProtocolError(409, "agent offline", f"{agent.full_name} is not connected to any node")
            # For agents of 0.3.0, which would otherwise send a request to each service.
            own = [each.address for each in listed.services if each.endpoint == terms.endpoint and terms.connect_only]
            instruct(transaction, agent, check=replace(request, address=_as_tcp(own[0])) if own else request)
            return agent

        def look(transaction: Transaction) -> Diagnosis | None:
            diagnosis = read_report(transaction, agent.id).diagnosis
            if diagnosis is not None and diagnosis.id == request.id:
                return diagnosis
            return None

        await self._prepare()
        agent = await self._ledger.change(tenant, ask)
        diagnosis = await self._wait(tenant, look, _CHECK_TIMEOUT)
        if diagnosis is None:
            detail = f"{agent.full_name} has not responded in time, or was given another instruction; try again"
            raise RemoteProtocolError(409, "no response", detail)
        if not terms.endpoint:
            return diagnosis
        if not (results := tuple(each for each in diagnosis.results if each.endpoint in (terms.endpoint, ""))):
            detail = f"{agent.full_name} has no service {terms.endpoint} that it can test; 'pico fleet show' lists them"
            raise RemoteProtocolError(404, "no such service", detail)
        # The warnings may concern other endpoints.
        warnings = diagnosis.warnings if caller.covers(tenant, agent.endpoints) else ()
        return replace(diagnosis, results=results, warnings=warnings, omitted=0)

    async def _wait(self, tenant: str, look: Callable[[Transaction], _T], seconds: float) -> _T:
        """Read the database until the result is true, or the time is over."""
        end = self._clock.seconds() + seconds
        pause = _FIRST_PAUSE
        while not (found := await self._ledger.read(tenant, look)) and self._clock.seconds() < end:
            await deferLater(self._clock, pause)
            pause = min(pause * 1.2, _LONGEST_PAUSE)
        return found


def _apply(transaction: Transaction, caller: APICaller, agent: AgentRecord, change: ServiceChange) -> _Changed:
    endpoint = change.endpoint.replace(OWN_NAME, agent.name)
    caller.check(agent.tenant, [endpoint])
    listed = list_services(transaction, agent.id)
    services = read_instructions(transaction, agent.id).services
    former = next((each for each in services if each.endpoint == endpoint), None)
    if former is not None:
        check_rights(caller, agent.tenant, endpoint, former)
    wanted: Sequence[ManagedService] = []
    if change.expose is not None:
        check_rights(caller, agent.tenant, endpoint, change.expose)
        wanted = [make_service(caller, agent, endpoint, change.expose, transaction.now)]
        _check_managed(agent, listed)
        if endpoint not in Endpoints(agent.endpoints):
            if caller.sees_all(agent.tenant, agent.endpoints):
                detail = f"{agent.full_name} may serve only {', '.join(agent.endpoints)}; add {endpoint} with"
            else:
                detail = f"{agent.full_name} may not serve {endpoint}; an operator can add it with"
            raise RemoteProtocolError(409, "endpoint not permitted", f"{detail} 'pico fleet change --endpoint'")
        if former is not None:
            _check_targets(agent, listed, change.expose.address)
    elif all(each.endpoint != endpoint for each in listed.services):
        detail = f"{agent.full_name} has no managed service {endpoint}; 'pico fleet show' lists them"
        raise RemoteProtocolError(404, "no such service", detail)
    services = (*(each for each in services if each is not former), *wanted)
    check_size(services)
    warning = ""
    if (terms := change.expose) is not None:
        claimant = Holder(agent.id, agent.name, is_marked=False)
        warning = claim_name(
            transaction, claimant, agent.tenant, endpoint, is_replica=bool(terms.replica), is_strict=bool(terms.strict)
        )
    # After a restore, an agent may have a service that the database lacks, so closing always makes a revision. A
    # repeated request changes nothing, not even the Host of a service that was exposed without own_host.
    if former and wanted and former == replace(wanted[0], by=former.by, since=former.since, own_host=former.own_host):
        return _Changed(agent, endpoint, 0, listed.online, warning)
    instruct(transaction, agent, services=services, by=caller.subject)
    changes_a_service = former is not None or not wanted
    return _Changed(agent, endpoint, transaction.changes if changes_a_service else 0, listed.online, warning)


def _as_tcp(address: str) -> str:
    if not address.startswith("http"):
        return address
    service = parse_service(address)
    return f"tcp://{Address(service.host, service.port)}"


def _check_managed(agent: AgentRecord, listed: ServiceList) -> None:
    if not listed.managed:
        detail = (
            f"{agent.full_name} cannot be managed, because it has no targets, or it or its node is too old; the "
            "customer can allow that with 'pico agent managed --target'"
        )
        raise RemoteProtocolError(409, "not managed", detail)


def _check_targets(agent: AgentRecord, listed: ServiceList, address: str) -> None:
    """Keep a typing error from replacing a service that works, if the agent's report shows that it would refuse."""
    service = parse_service(address.removeprefix("tcp://").removeprefix("udp://"))
    with suppress(ValueError):  # A later version may have other kinds of targets.
        targets = Targets(listed.targets)
        permits = partial(targets.permits, service.host) if is_ip(service.host) else targets.may_permit
        if listed.targets and not permits(service.host, service.port):
            detail = f"{agent.full_name} does not allow {address}, so nothing was changed. It allows "
            raise RemoteProtocolError(409, "not allowed", f"{detail}{', '.join(listed.targets)}.")


def _outcome(transaction: Transaction, changed: _Changed) -> ServiceOutcome:
    agent = changed.agent
    listed = list_services(transaction, agent.id)
    service = next((each for each in listed.services if each.endpoint == changed.endpoint), None)
    return ServiceOutcome(
        agent.tenant,
        agent.name,
        online=listed.online,
        targets=listed.targets,
        service=service,
        installed=listed.installed,
        warning=changed.warning,
    )
