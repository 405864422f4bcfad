"""The endpoints of a running agent, which a reload, a container or a fleet's operator can add, change and remove.

A listener whose settings have changed gets a new :class:`Endpoint` with new tunnels. The previous endpoint is retired:
nodes send it no more requests, and its open connections continue unless the new access rules deny them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from math import inf
from typing import TYPE_CHECKING, Final
from typing import Protocol as TypingProtocol

import attrs
from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTCP

from pico.agent.endpoints.service_state import ServiceState
from pico.agent.endpoints.status import EndpointStatus
from pico.agent.events import AgentEvent
from pico.agent.http.backend import ServiceBackend
from pico.agent.raw.tcp import TCPListener
from pico.agent.raw.udp import UDPListener
from pico.base.notifier import Notifier
from pico.config.listener import ListenerConfig
from pico.dialing.listener import Listener
from pico.errors import PicoError
from pico.net.connecting import Permit
from pico.net.deadlines import Deadline, Deadlines
from pico.tunnel.stream import TunnelStream
from pico.wire.check_in import ManagedService

if TYPE_CHECKING:
    from pico.access.gate import Gate
    from pico.agent.http.http2 import HTTP2Backend
    from pico.agent.local.health import HealthCheck


#: Seconds for which a retired endpoint keeps its open connections, such as WebSockets.
RETIRED_TIMEOUT: Final = 4 * 3600.0

#: How many retired endpoints of one name may keep their connections. Older ones get the grace period.
MAX_RETIRED: Final = 3

#: Seconds for which a retired endpoint still accepts requests while its successor connects, if their rules are equal.
HANDOVER_TIMEOUT: Final = 10.0

#: Seconds between checks of the retired endpoints.
CHECK_INTERVAL: Final = 0.25


class LocalService(TypingProtocol):
    """An IStreamClientEndpoint for a service that runs inside this program instead of at a network address.

    :ivar name: the name of the service in messages.
    """

    name: str

    def connect(self, protocolFactory: IProtocolFactory, /) -> Deferred[IProtocol]: ...  # noqa: N803 - Twisted's name

    def drain(self) -> None:
        """Prepare for shutdown. This is called when the agent stops accepting requests."""

    def stop(self) -> Deferred[None]:
        """Stop the service. This is called after the agent's last request has ended."""


class StreamServer(TypingProtocol):
    """Serves the streams that nodes open for one endpoint: as HTTP, TCP or UDP."""

    def serve(self, stream: TunnelStream) -> None:
        """Accept a new stream."""

    def abort_denied(self, gate: Gate) -> None:
        """Abort the open connections that are denied by ``gate``, which enforces the access rules of a reloaded
        configuration.
        """

    def close(self) -> None:
        """Break reference cycles after the last stream has ended."""


@attrs.frozen
class ManagedTerms:
    """What the endpoint of a managed service has besides a listener's settings.

    :ivar permit: decides about every address that is dialled.
    :ivar on_event: gets the events of the endpoint's tunnels, instead of the agent's observers.
    :ivar wants_own_host: returns whether an HTTP service gets its own name in place of this ``Host`` header.
    """

    permit: Permit
    service: ManagedService
    on_event: Callable[[AgentEvent], None]
    wants_own_host: Callable[[bytes], bool]


@attrs.frozen(eq=False, kw_only=True)
class Endpoint:
    """The running parts of one configured listener.

    :ivar served: holds the connections to the service.
    :ivar gate: enforces the access rules, if there are any.
    :ivar local: the service, if it runs inside this program.
    :ivar check: the health check of the service, if one is configured.
    """

    config: ListenerConfig
    status: EndpointStatus
    state: ServiceState
    listener: Listener
    server: StreamServer
    served: ServiceBackend | HTTP2Backend | TCPListener | UDPListener
    gate: Gate | None = None
    local: LocalService | None = None
    check: HealthCheck | None = None

    @property
    def backend(self) -> ServiceBackend | HTTP2Backend | None:
        """The pool of HTTP connections to the service; ``None`` if the service does not speak HTTP."""
        return None if isinstance(self.served, TCPListener | UDPListener) else self.served

    def start(self) -> None:
        """Connect to nodes, and begin to check the service."""
        self.listener.start()
        if self.check is not None:
            self.check.start()

    def drain(self, grace: float) -> Deferred[None]:
        """Accept no more requests, and close the tunnels when the open ones have ended. Call again to shorten
        ``grace``.
        """
        if self.check is not None:
            self.check.stop()
        self.state.close()
        return self.listener.stop(grace)

    def close(self) -> None:
        """Close the idle connections to the service, and break reference cycles. Call this after the last request."""
        if self.backend is not None:
            self.backend.stop()
        self.state.close()
        self.listener.close()
        self.server.close()


@attrs.frozen
class ListenerChanges:
    """The names of the endpoints that a new list of listeners has affected."""

    added: Sequence[str]
    changed: Sequence[str]
    removed: Sequence[str]


class UseListeners(TypingProtocol):
    """A callback that replaces the list of listeners of a running agent; see :meth:`EndpointSet.use`. With
    ``targets``, it also replaces the agent's targets.
    """

    def __call__(
        self, listeners: Sequence[ListenerConfig], /, *, hand_over: bool = True, targets: Sequence[str] | None = None
    ) -> ListenerChanges: ...


#: Creates a service that changes an agent's listeners while the agent runs, such as the receiver of reloads.
ListenerSource = Callable[[UseListeners, IReactorTCP], Service]


class EndpointSet:
    """Keeps the endpoints of an agent in line with a list of listeners.

    :ivar current: the endpoints of the latest list, in its order.
    :ivar managed: the endpoints of the services that a fleet's operator has opened.
    """

    def __init__(
        self,
        endpoints: Sequence[Endpoint],
        make: Callable[[ListenerConfig], Endpoint],
        deadlines: Deadlines,
        grace: float,
    ) -> None:
        """:param make: creates the endpoint of a listener that is added later.
        :param grace: seconds for the requests of an endpoint that is removed or stopped.
        """
        self.current = endpoints
        self.managed: Sequence[Endpoint] = []
        #: Reports each new list of listeners.
        self.listeners_replaced: Notifier[[]] = Notifier()
        #: Reports the current and the managed endpoints after each change.
        self.changed: Notifier[[Sequence[Endpoint]]] = Notifier()
        self._clock = deadlines.clock
        self._deadlines = deadlines
        self.grace = grace
        self._make = make
        #: The retired endpoints, the oldest first, and when the handover of each ends at the latest.
        self._retired: dict[Endpoint, float] = {}
        #: The timeout that each draining endpoint was last given.
        self._draining: dict[Endpoint, float] = {}
        self._running = False
        self._timer: Deadline | None = None

    @property
    def serving(self) -> Sequence[Endpoint]:
        """The current and the managed endpoints."""
        return [*self.current, *self.managed]

    @property
    def all(self) -> Sequence[Endpoint]:
        """The serving endpoints, and the retired endpoints that still have connections."""
        return [*self.serving, *self._retired]

    def start(self) -> None:
        self._running = True
        for endpoint in self.serving:
            endpoint.start()

    def stop(self) -> Deferred[None]:
        """Drain all endpoints within the grace period, and close them."""
        self._running = False
        if self._timer is not None:
            self._timer.cancel()
        endpoints = self.all
        self._timer = None
        self._draining.clear()

        def close(_: object) -> None:
            self._retired.clear()
            for endpoint in endpoints:
                endpoint.close()

        return gatherResults([each.drain(self.grace) for each in endpoints], consumeErrors=True).addBoth(close)

    def use(self, listeners: Sequence[ListenerConfig], *, hand_over: bool = True) -> ListenerChanges:
        """Serve these listeners from now on. Listeners that are unchanged keep their tunnels and connections.

        :param hand_over: whether a replaced listener still accepts requests until its successor has connected. Turn
            this off if the address of the replaced listener may already belong to another service.
        :raises PicoError: a listener is invalid, or its state cannot be read. Then nothing has changed.
        """
        unused = list(self.current)
        kept = [_take_equal(unused, each) for each in listeners]
        made: list[Endpoint] = []
        try:
            made.extend(self._make(config) for config, found in zip(listeners, kept, strict=True) if found is None)
        except PicoError:
            for endpoint in made:
                endpoint.close()
            self.changed.notify(self.serving)
            raise
        before = _names(self.current)
        new = iter(made)
        self.current = [found or next(new) for found in kept]
        self._replace(unused, made, HANDOVER_TIMEOUT if hand_over else 0.0)
        self.listeners_replaced.notify()
        self.changed.notify(self.serving)
        after = _names(self.current)
        return ListenerChanges(
            added=[name for name in after if name not in before],
            changed=[name for name in _names([*made, *unused]) if name in before and name in after],
            removed=[name for name in before if name not in after],
        )

    def add_managed(self, endpoint: Endpoint) -> None:
        """Serve a managed service from now on."""
        self.managed = [*self.managed, endpoint]
        if self._running:
            endpoint.start()
        self.changed.notify(self.serving)

    def cut_managed(self, endpoint: Endpoint) -> None:
        """Close a managed service and its open connections at once."""
        self.managed = [each for each in self.managed if each is not endpoint]
        endpoint.status.mute()
        self._retired[endpoint] = 0.0
        self._drain(endpoint, 0.0)
        self.changed.notify(self.serving)

    def _replace(self, old: Sequence[Endpoint], new: Sequence[Endpoint], handover_seconds: float) -> None:
        if not self._running:
            for endpoint in old:
                endpoint.close()
            return
        for endpoint in old:
            endpoint.status.mute()
            self._retired[endpoint] = self._clock.seconds() + handover_seconds
        self._check_retired()
        for endpoint in new:
            endpoint.start()

    def _check_retired(self) -> None:
        """Drain the endpoints that a configuration change has replaced, once they are no longer needed, and apply the
        current access rules to their remaining connections.
        """
        newer: Counter[str] = Counter()
        for endpoint, handover_end in reversed(list(self._retired.items())):
            name = endpoint.config.endpoint_id
            successors = [each for each in self.current if each.config.endpoint_id == name]
            same_rules = [each for each in successors if _access_of(each.config) == _access_of(endpoint.config)]
            newer[name] += 1
            if not same_rules:
                for gate in filter(None, (each.gate for each in successors)):
                    endpoint.server.abort_denied(gate)
            if not successors or newer[name] > MAX_RETIRED:
                self._drain(endpoint, self.grace)
            elif (
                not same_rules
                or any(each.status.tunnels for each in same_rules)
                or self._clock.seconds() >= handover_end
            ):
                self._drain(endpoint, max(RETIRED_TIMEOUT, self.grace))
        if self._retired:
            self._timer = self._timer or self._deadlines.watch(self._check_retired)
            self._timer.set(CHECK_INTERVAL)

    def _drain(self, endpoint: Endpoint, timeout: float) -> None:
        if timeout < self._draining.get(endpoint, inf):
            self._draining[endpoint] = timeout
            endpoint.drain(timeout).addCallback(lambda _: self._drained(endpoint))

    def _drained(self, endpoint: Endpoint) -> None:
        if self._draining.pop(endpoint, None) is not None:
            self._retired.pop(endpoint, None)
            endpoint.close()


def _names(endpoints: Sequence[Endpoint]) -> Sequence[str]:
    return list(dict.fromkeys(each.config.endpoint_id for each in endpoints))


def _take_equal(endpoints: list[Endpoint], config: ListenerConfig) -> Endpoint | None:
    """Remove from ``endpoints`` and return the endpoint whose settings equal ``config``, or return ``None``. The file
    and line of the settings are not compared.
    """
    for endpoint in endpoints:
        if endpoint.config.endpoint_id == config.endpoint_id and _settings_of(endpoint.config) == _settings_of(config):
            endpoints.remove(endpoint)
            return endpoint
    return None


def _settings_of(config: ListenerConfig) -> ListenerConfig:
    return replace(config, access=tuple(replace(rule, origin="") for rule in config.access))


def _access_of(config: ListenerConfig) -> object:
    """Return the settings that decide which clients a listener allows."""
    return _settings_of(config).access, config.access_dry_run, config.cors
