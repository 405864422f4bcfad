"""A proxy port between clients and services that the test plays."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from twisted.internet.address import IPv4Address
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.base.names import EndpointKey, NodeId
from pico.config.proxy import Proxy
from pico.config.sections import AccessLog, Log
from pico.net.deadlines import Deadlines
from pico.net.http.access_log import AccessLogger
from pico.net.http.headers import REQUEST_ID_LINE, RequestIds
from pico.net.http.server import ServerSettings
from pico.node.interfaces import ISelector, IVerifier
from pico.node.proxy.authorizer import Authorizer, Policy
from pico.node.proxy.domains import Domains
from pico.node.proxy.headers import TrustedProxies, header_rule
from pico.node.proxy.metrics import ProxyMetrics
from pico.node.proxy.middleware import ErrorResponses, Middleware
from pico.node.proxy.oauth import ProtectedResource
from pico.node.proxy.pending import PendingRequests
from pico.node.proxy.port import ProxyPort, ProxySettings
from pico.node.proxy.sticky import StickyVisitors
from pico.node.proxy.streams import RawStreams
from pico.node.proxy.tokens import TokenResponses
from pico.wire.http1.headers import HeaderCache
from tests.unit.net.http.intermediary import MemoryIntermediary, Peer, Service


def make_policy(
    verifier: IVerifier | None = None,
    middleware: Sequence[Middleware] = (),
    resources: Mapping[EndpointKey, ProtectedResource] = {},
) -> Policy:
    required = verifier is not None and bool(resources)
    return Policy(
        verifier=verifier,
        optional=None,
        resources=resources,
        stream_rule=lambda key, client, has_token: "",
        middleware=[TokenResponses(required, resources), *middleware] if resources else middleware,
        required=required,
        ends_with_token=True,
    )


def make_authorizer(
    pending: PendingRequests, deadlines: Deadlines, private: set[EndpointKey] | None = None
) -> Authorizer:
    """Make an authorizer that lets everyone reach everything."""
    authorizer = Authorizer(
        private=set() if private is None else private,
        with_rules=set(),
        is_known=pending.is_known,
        port_refusal=lambda key, kind, client: "",
        namesakes=(),
        deadlines=deadlines,
    )
    authorizer.policy = make_policy()
    return authorizer


def make_proxy_port(
    intermediary: MemoryIntermediary,
    selector: ISelector,
    *,
    verifier: IVerifier | None = None,
    retry_buffer: int = 65_536,
    trusted: Sequence[str] = (),
    access_log: AccessLog = AccessLog(),  # noqa: B008
    proxy_metrics: ProxyMetrics | None = None,
    pending_requests: PendingRequests | None = None,
    rules: Sequence[Middleware] = (),
    private: set[EndpointKey] | None = None,
) -> ProxyPort:
    """Make a port at which requests do not wait for an upstream, unless ``pending_requests`` is given."""
    proxy_metrics = proxy_metrics or ProxyMetrics(Metrics())
    if pending_requests is None:
        pending_requests = PendingRequests(
            selector=selector,
            is_served=lambda key: selector.choose(key, ()) is not None,
            has_tunnel=lambda _: False,
            take_over=lambda exchange: False,
            proxy=Proxy(wait_for_upstream=0),
            deadlines=intermediary.deadlines,
            proxy_metrics=proxy_metrics,
        )
    proxy, logger = Proxy(retry_buffer=retry_buffer), AccessLogger(access_log, Log(), "proxy.access")
    streams = RawStreams(
        count_tunnels=lambda key: 1,
        authorizer=make_authorizer(pending_requests, intermediary.deadlines, private),
        limits_of=lambda tenant, now: None,
        selector=selector,
        pending=pending_requests,
        proxy=proxy,
        access_log=logger,
        node_id=NodeId("n1"),
        deadlines=intermediary.deadlines,
        metrics=Metrics(),
    )
    port = ProxyPort(
        streams,
        sticky=StickyVisitors(lambda key, tried, agent: None, intermediary.deadlines),
        domains=Domains(()),
        errors=ErrorResponses(proxy_metrics),
        is_down=lambda key: False,
        logout_answered=lambda exchange, head: None,
        settings=ProxySettings(proxy, ServerSettings(idle_timeout=0), TrustedProxies(trusted), logger),
        cache=intermediary.cache,
        proxy_metrics=proxy_metrics,
        ids=RequestIds(random.Random(1)),
    )
    port.use_policy(make_policy(verifier, rules))
    return port


class ProxyIntermediary(MemoryIntermediary):
    """Clients, a proxy port and services.

    :ivar port: where clients connect. The test makes it.
    """

    port: ProxyPort

    def __init__(self) -> None:
        super().__init__()
        self.cache = HeaderCache(header_rule, skip_first=REQUEST_ID_LINE)

    def client(self, host: str = "192.0.2.7") -> Peer:
        """Connect a client, which the port must accept."""
        client, server = Peer(), self.port.buildProtocol(IPv4Address("TCP", host, 1234))
        assert server is not None
        self.connect(client, server)
        return client

    def request(self, data: bytes) -> Peer:
        """Send a request from a new client."""
        client = self.client()
        self.say(client, data)
        return client


@implementer(ISelector)
class OneUpstream:
    """Selects the same upstream for every endpoint.

    :ivar keys: the endpoints that were looked up.
    """

    def __init__(self, upstream: Service | None) -> None:
        self._upstream = upstream
        self.keys: list[EndpointKey] = []

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> Service | None:
        self.keys.append(key)
        return self._upstream


@implementer(ISelector)
class Serving:
    """Selects an upstream for one endpoint."""

    def __init__(self, upstream: Service, endpoint: str) -> None:
        self._endpoint = endpoint
        self._upstream = upstream

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> Service | None:
        return self._upstream if key.endpoint == self._endpoint else None
