"""The agent's port for operators: ``/health``, ``/ready`` and ``/metrics``.

``/ready`` describes every endpoint. It responds with 503 until each has had a tunnel for a second, so that all nodes
know it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol, TypeVar

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IListeningPort, IReactorTCP, IReactorTime
from twisted.logger import Logger

from pico.agent.endpoints.status import EndpointStatus
from pico.agent.raw.udp import UDPListener
from pico.base.exposition import Description, Kind, Samples
from pico.base.metrics import Metrics
from pico.config.addresses import Address
from pico.config.text import format_time
from pico.net.addresses import port_of
from pico.net.listening import listen_tcp
from pico.net.pages.routes import health_page, make_site, metrics_handler, ready_page
from pico.net.pages.site import Site

_log = Logger(namespace="server")


class AgentPort:
    """The TCP port on which a running agent serves its health, readiness and metrics."""

    def __init__(self, reactor: IReactorTCP, address: Address, site: Site) -> None:
        self._reactor = reactor
        self._address = address
        self._site = site
        self._port: IListeningPort | None = None

    def open(self) -> None:
        """Start listening, unless the port is already open.

        :raises pico.errors.ListenError: if the port cannot be bound.
        """
        if self._port is None:
            host = self._address.host
            number = self._address.port
            self._port = listen_tcp(self._reactor, host, number, self._site, setting="server.bind_addr")
            bound = Address(host, getattr(self._port.getHost(), "port", number))
            _log.info("health and metrics: {address}", address=str(bound))

    @property
    def numbers(self) -> Sequence[int]:
        """The number of the port, while it is open."""
        return [port_of(self._port.getHost())] if self._port is not None else []

    def close(self) -> Deferred[None]:
        port = self._port
        self._port = None
        return (port.stopListening() if port is not None else None) or succeed(None)


def make_agent_site(
    endpoints: Callable[[], Sequence[EndpointStatus]],
    metrics: Metrics,
    *,
    clock: IReactorTime,
    is_ready: Callable[[], bool],
) -> Site:
    return make_site(
        {
            "/health": health_page,
            "/ready": lambda request: ready_page(is_ready(), endpoints=[describe(status) for status in endpoints()]),
            "/metrics": metrics_handler(metrics.render),
        },
        clock=clock,
    )


def describe(status: EndpointStatus) -> dict[str, object]:
    """Return an endpoint's status for JSON."""
    return {
        "endpoint": status.endpoint,
        "connected": bool(status.tunnels),
        "since": format_time(status.since),
        "connections": status.wanted,
        "tunnels": [{"node": held.tunnel.node or None, "since": format_time(held.since)} for held in status.tunnels],
        **({} if status.service_up is None else {"service": status.service_problem or "up"}),
        "last_error": status.last_error or None,
        "last_error_at": format_time(status.last_error_at) if status.last_error else None,
    }


class HasConnections(Protocol):
    """The connection counters of a backend, which are exported as metrics."""

    dials: int
    pool_hits: int

    @property
    def idle(self) -> int: ...


_Source = TypeVar("_Source")
_Figure = tuple[str, str, str, Callable[[_Source], float]]

_ENDPOINT_FIGURES: Sequence[_Figure[EndpointStatus]] = [
    ("tunnels", Kind.GAUGE, "Established tunnels.", lambda status: len(status.tunnels)),
    ("tunnels_wanted", Kind.GAUGE, "Configured number of tunnels.", lambda status: status.wanted),
    ("nodes", Kind.GAUGE, "Number of different nodes to which the agent has tunnels.", lambda status: status.nodes),
    (
        "reconnects_total",
        Kind.COUNTER,
        "Tunnels established to replace earlier tunnels.",
        lambda status: status.reconnects,
    ),
    (
        "disconnects_total",
        Kind.COUNTER,
        "Tunnels that closed before the agent had opened a replacement.",
        lambda status: status.disconnects,
    ),
    ("failed_dials_total", Kind.COUNTER, "Failed attempts to connect to a node.", lambda status: status.failed_dials),
    (
        "refusals_total",
        Kind.COUNTER,
        "Permanent refusals of the agent's tunnels by nodes. Repeated refusals for the same reason count once, "
        "until a node accepts a tunnel.",
        lambda status: status.refusals,
    ),
    ("streams", Kind.GAUGE, "Open streams, including idle ones.", lambda status: status.streams),
    (
        "service_up",
        Kind.GAUGE,
        "1 if the endpoint's service is up, according to its health check if it has one, else 0.",
        lambda status: 0 if status.service_problem else 1,
    ),
    (
        "bytes_received_total",
        Kind.COUNTER,
        "Bytes received from nodes, including frame headers.",
        lambda status: status.bytes_received,
    ),
    (
        "bytes_sent_total",
        Kind.COUNTER,
        "Bytes sent to nodes, including frame headers.",
        lambda status: status.bytes_sent,
    ),
]

_SERVICE_FIGURES: Sequence[_Figure[HasConnections]] = [
    ("service_dials_total", Kind.COUNTER, "Connections attempted to the service.", lambda backend: backend.dials),
    (
        "service_pool_hits_total",
        Kind.COUNTER,
        "Requests that reused a connection to the service.",
        lambda backend: backend.pool_hits,
    ),
    ("service_idle_connections", Kind.GAUGE, "Idle connections to the service.", lambda backend: backend.idle),
]


_DATAGRAM_FIGURES: Sequence[_Figure[UDPListener]] = [
    (
        "datagrams_dropped_total",
        Kind.COUNTER,
        "Datagrams that were dropped because a tunnel or socket was full.",
        lambda listener: listener.dropped,
    )
]


def add_metrics(metrics: Metrics, served: Callable[[], Sequence[tuple[EndpointStatus, HasConnections | None]]]) -> None:
    """Register the agent's Prometheus metrics for tunnels, service connections and datagrams, labelled by endpoint. The
    values of listeners with the same endpoint name are summed.
    """
    _add(metrics, _ENDPOINT_FIGURES, lambda: [(status.endpoint, status) for status, _ in served()])
    _add(metrics, _SERVICE_FIGURES, lambda: [(status.endpoint, backend) for status, backend in served() if backend])
    _add(
        metrics,
        _DATAGRAM_FIGURES,
        lambda: [(status.endpoint, backend) for status, backend in served() if isinstance(backend, UDPListener)],
    )


def _add(
    metrics: Metrics, figures: Sequence[_Figure[_Source]], sources: Callable[[], Sequence[tuple[str, _Source]]]
) -> None:
    def read() -> Iterator[Samples]:
        current = sources()
        for *_, value_of in figures:
            sums: dict[str, float] = {}
            for endpoint, source in current:
                sums[endpoint] = sums.get(endpoint, 0) + value_of(source)
            yield [((endpoint,), value) for endpoint, value in sums.items()]

    metrics.group(
        [Description(f"pico_agent_{name}", kind, text, ("endpoint",)) for name, kind, text, _ in figures], read
    )
