"""The agent as a Twisted service, which starts and stops its endpoints."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from twisted.application.service import Service
from twisted.internet.defer import Deferred, gatherResults, maybeDeferred

from pico.agent.endpoints.endpoint_set import EndpointSet

if TYPE_CHECKING:
    from pico.agent.check_in import CheckIn
    from pico.agent.inspector.service import Inspector
    from pico.agent.managed.services import ManagedServices
    from pico.agent.port import AgentPort
    from pico.config.targets import Targets


class AgentService(Service):
    """Keeps the tunnels of every endpoint while it runs. It can be started only once."""

    def __init__(
        self,
        endpoints: EndpointSet,
        *,
        inspector: Inspector | None,
        check_in: CheckIn | None,
        make_managed: Callable[[AgentService, Targets], ManagedServices] | None,
    ) -> None:
        #: Call its method ``use`` to change the listeners while the agent runs.
        self.endpoints = endpoints
        self._stopped = False
        #: Opened before the agent connects, and closed last.
        self.port: AgentPort | None = None
        self.inspector = inspector
        #: The own ports of the process that this process is about to replace.
        self.other_ports: Sequence[int] = ()
        #: Changes the listeners while the agent runs. It is started after the endpoints, and stopped before them.
        self.source: Service | None = None
        #: Follows the fleet's instructions once it has a handler; ``None`` for an agent without an identity.
        self.check_in = check_in
        #: The services of the fleet's operator; ``None`` while the agent has never had targets.
        self.managed: ManagedServices | None = None
        #: Creates :attr:`managed`; ``None`` for an agent without an identity.
        self.make_managed = make_managed

    @property
    def own_ports(self) -> Sequence[int]:
        """The numbers of the inspector's port and the health port, which managed services must not reach."""
        ports = [each for each in (self.port, self.inspector) if each is not None]
        return [*self.other_ports, *(number for each in ports for number in each.numbers)]

    @property
    def ready(self) -> bool:
        """Whether every endpoint is reachable through all nodes."""
        return not self._stopped and all(endpoint.status.ready for endpoint in self.endpoints.current)

    @property
    def ready_endpoints(self) -> frozenset[str]:
        """The endpoints that are reachable through all nodes, including the managed services."""
        return frozenset(each.config.endpoint_id for each in self.endpoints.serving if each.status.ready)

    @property
    def unresolved_endpoints(self) -> frozenset[str]:
        """The managed services that are closed because their names have no permitted address."""
        if self.managed is None:
            return frozenset()
        return self.managed.unresolved

    async def find_stale_endpoints(self) -> frozenset[str]:
        """Return the open managed services whose names would keep a new process from opening them."""
        if self.managed is None:
            return frozenset()
        return await self.managed.find_stale()

    def has_dead_service(self) -> Deferred[bool]:
        """Test the services that were last seen to work, and return whether any of them fails now."""
        return gatherResults([each.state.has_died() for each in self.endpoints.serving]).addCallback(any)

    @property
    def requests(self) -> int:
        """Requests in flight, and upgraded connections."""
        return sum(each.status.requests for each in self.endpoints.all if each.backend is not None)

    @property
    def connections(self) -> int:
        """Open connections to services that do not speak HTTP."""
        return sum(each.status.requests for each in self.endpoints.all if each.backend is None)

    def privilegedStartService(self) -> None:
        self._open_port()
        Service.privilegedStartService(self)

    def startService(self) -> None:
        self._open_port()
        Service.startService(self)
        if self.check_in is not None:
            self.check_in.startService()
        self.endpoints.start()
        if self.source is not None:
            self.source.startService()

    def _open_port(self) -> None:
        if self._stopped:
            raise RuntimeError("an agent cannot be started again after it was stopped; make a new one")
        for port in (self.port, self.inspector):
            if port is not None:
                port.open()

    def stopService(self) -> Deferred[None]:
        """Stop accepting requests, finish those in flight, then close everything."""
        Service.stopService(self)
        self._stopped = True
        services = [endpoint.local for endpoint in self.endpoints.all if endpoint.local is not None]
        for service in services:
            service.drain()

        def stopped(_: object) -> Deferred[None]:
            closing = [self.port.close()] if self.port is not None else []
            return gatherResults([*closing, *(service.stop() for service in services)]).addCallback(lambda _: None)

        stopping = [maybeDeferred(each.stopService) for each in (self.source, self.check_in) if each is not None]
        stopping.append(self.endpoints.stop())
        if self.inspector is not None:
            # An agent that takes the place of this one needs the port.
            stopping.append(self.inspector.close())
        return gatherResults(stopping, consumeErrors=True).addBoth(stopped)
