"""Assembles an agent from a configuration."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, cast

from twisted.internet.error import DNSLookupError
from twisted.internet.interfaces import IProtocolFactory, IReactorTCP, IReactorTime
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.agent.endpoints.endpoint_set import Endpoint, EndpointSet, LocalService, ManagedTerms
from pico.agent.endpoints.factory import EndpointFactory, checked_service
from pico.agent.local.connector import make_service_endpoint
from pico.agent.options import DialOptions, Observers, Runtime
from pico.agent.service import AgentService
from pico.config.addresses import ServiceAddress, parse_address
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.dialing.token import FleetToken
from pico.errors import ConfigError
from pico.net.process import watch_process

if TYPE_CHECKING:
    from pico.access.store import AccessStore
    from pico.agent.inspector.service import Inspector
    from pico.agent.managed.services import ManagedServices
    from pico.config.targets import Targets

_log = Logger(namespace="client")


def make_agent(
    config: AgentConfig,
    runtime: Runtime,
    observers: Observers | None = None,
    dial: DialOptions | None = None,
    *,
    local: Mapping[str, LocalService] | None = None,
    mcp: Collection[str] = (),
    state: AccessStore | str = "",
    allow_empty: bool = False,
    wait_for_folders: bool = False,
) -> AgentService:
    """Create an agent.

    :param local: by endpoint, the parts of this program that replace the service at ``addr``.
    :param mcp: the endpoints that are MCP servers.
    :param state: the store with the key of cookies and links, or its directory. Without one, sessions end with the
        agent.
    :param allow_empty: whether the agent may start without listeners, because they are added later.
    :param wait_for_folders: whether a missing folder is served once it appears, instead of being an error.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    if not (config.listeners or config.targets or allow_empty):
        raise ConfigError("no listeners configured: name an endpoint and its service")
    observers = observers or Observers()
    local = local or {}
    factory = EndpointFactory(config, runtime, observers, dial or DialOptions(), mcp, state, wait_for_folders)

    def make(listener: ListenerConfig) -> Endpoint:
        return factory.make(listener, local.get(listener.endpoint_id))

    endpoints = EndpointSet([*map(make, config.listeners)], make, runtime.deadlines, config.grace_period)
    check_in = None
    make_managed = None
    if isinstance(factory.token, FleetToken):
        from pico.agent.check_in import CheckIn  # Only agents of a fleet need it.

        check_in = CheckIn(factory.token, factory.make_control, runtime.clock, runtime.time_of_day)
        make_managed = partial(_make_managed, factory, runtime)
    agent = AgentService(endpoints, inspector=observers.inspector, check_in=check_in, make_managed=make_managed)
    prepare_targets(agent, config.targets)()
    if observers.inspector is not None:
        _inspect(endpoints, observers.inspector, config.connect.tenant_id)
    if config.server.enabled:
        _add_port(agent, config, runtime)
    return agent


def prepare_targets(agent: AgentService, written: Sequence[str], *, always: bool = False) -> Callable[[], None]:
    """Return a function that makes these an agent's targets, before or after its start.

    :param always: whether the agent follows its fleet's instructions even without targets.
    :raises ConfigError: the targets cannot be used.
    """
    if not (written or always) and agent.managed is None:
        return lambda: None
    from pico.agent.managed.limits import make_targets  # Most agents do not need it.

    make = agent.make_managed
    targets = make_targets(written)
    if make is None:
        raise ConfigError(
            "targets: only an agent that has joined a fleet can be managed; get an invitation from the fleet's "
            "operator, and give it to pico join or set connect.invitation"
        )

    def use() -> None:
        if agent.managed is None:
            agent.managed = make(agent, targets)
        else:
            agent.managed.use_targets(targets)

    return use


def _make_managed(factory: EndpointFactory, runtime: Runtime, agent: AgentService, targets: Targets) -> ManagedServices:
    """Let the fleet's operator open and check services within the targets."""
    from pico.agent.managed.checks import Checks  # Most agents do not need these.
    from pico.agent.managed.limits import DialLimits
    from pico.agent.managed.services import ManagedServices

    def make(config: ListenerConfig, terms: ManagedTerms) -> Endpoint:
        return factory.make(config, terms=terms)

    check_in = agent.check_in
    limits = DialLimits(targets, lambda: agent.own_ports)
    assert check_in is not None
    services = ManagedServices(limits, check_in, agent.endpoints, make, runtime.reactor, runtime.clock)
    check_in.add(services)
    check_in.add(Checks(limits, check_in, agent.endpoints, runtime.reactor, runtime.clock))
    return services


def _inspect(endpoints: EndpointSet, inspector: Inspector, tenant: str) -> None:
    """Let the inspector show the endpoints, now and after each change."""
    from pico.agent.endpoints.inspection import describe_endpoint  # services run without it

    def show(current: Sequence[Endpoint]) -> None:
        names = {each.config.endpoint_id for each in current}
        backends = {each.backend for each in current}
        inspector.use_endpoints(
            [partial(describe_endpoint, each.status, str(checked_service(each.config)), tenant) for each in current],
            lambda target: target.endpoint in names if target.route else target.backend in backends,
        )

    show(endpoints.serving)
    endpoints.changed.subscribe(show)


def _add_port(agent: AgentService, config: AgentConfig, runtime: Runtime) -> None:
    """Add the port that serves the agent's health, readiness and metrics."""
    from pico.agent.port import AgentPort, add_metrics, make_agent_site  # takes long to import

    metrics = runtime.metrics
    add_metrics(metrics, lambda: [(each.status, each.served) for each in agent.endpoints.serving])
    watch_process(metrics)
    try:
        address = parse_address(config.server.bind_addr)
    except ValueError as error:
        raise ConfigError(f"server.bind_addr: {error}") from None
    site = make_agent_site(
        lambda: [each.status for each in agent.endpoints.current],
        metrics,
        clock=runtime.clock,
        is_ready=lambda: agent.ready,
    )
    agent.port = AgentPort(runtime.reactor, address, site)


def warn_if_down(config: AgentConfig, reactor: IReactorTCP) -> None:
    """Log a warning for each HTTP service that does not accept connections.

    Other services are not probed, because they may serve only one client, or log connections that send no data.
    """
    for each in (service for listener in config.listeners for service in listener.services):
        service = checked_service(each)
        if each.protocol != "http" or each.health.seconds or service.folder:
            continue

        def failed(reason: Failure, endpoint: str = each.endpoint_id, service: ServiceAddress = service) -> None:
            problem = "does not accept connections yet; start it, or correct its address"
            if reason.check(DNSLookupError):
                problem = f"cannot be reached: no address for the name {service.host}; correct it"
            _log.warn("{endpoint}: {service} {problem}", endpoint=endpoint, service=str(service), problem=problem)

        connecting = make_service_endpoint(reactor, cast(IReactorTime, reactor), service, each.timeout).connect(
            cast(IProtocolFactory, Factory.forProtocol(Protocol))
        )
        connecting.addCallbacks(lambda protocol: protocol.transport.loseConnection(), failed)
