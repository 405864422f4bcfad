"""Connects the inspector with an agent: what it shows of the endpoints, and how it reaches their services."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import urlsplit

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime, IStreamClientEndpoint

from pico.access.rules import Rules, make_rule
from pico.agent.endpoints.status import EndpointStatus
from pico.agent.http.headers import uncached_request_lines, with_prefix
from pico.agent.http.listener import ListenerSettings
from pico.agent.inspector.api import EndpointState
from pico.agent.inspector.replay import ReplayTarget
from pico.agent.inspector.service import Inspector, socket_in
from pico.agent.local.health import TIMEOUT, probe
from pico.base.names import MAX_PASSED, PASSED
from pico.config.addresses import ServiceAddress
from pico.config.agent import AgentConfig
from pico.config.listener import ListenerConfig
from pico.dialing.settings import state_directory
from pico.net.connecting import make_client_endpoint
from pico.net.http.client import Backend
from pico.net.tls_endpoint import TLSEndpoint
from pico.tunnel.endpoint import link_to
from pico.wire.http1.events import RequestHead

#: The responses that show that a node has answered: 508 for a loop, or a denial by the node's access rules.
_FROM_NODES: Final = ("status 401", "status 403", "status 508")

#: The URL in exported requests for a folder or a Unix socket. It never resolves, so they cannot reach another service.
_NO_URL: Final = "http://service.invalid"


def make_target(
    config: ListenerConfig,
    service: ServiceAddress,
    settings: ListenerSettings,
    backend: Backend,
    strip: Callable[[bytes], bytes] | None = None,
    prefix: bytes = b"",
) -> ReplayTarget:
    """Return the description of an endpoint's service that the inspector needs in order to send requests to it.

    :param strip: for a route that removes its prefix, returns the service's request target for a public target.
    :param prefix: the prefix that such a route removes.
    """

    def rewrite(head: RequestHead) -> tuple[bytes, Sequence[bytes]]:
        if strip is not None:
            target = strip(head.path)
        else:
            target = settings.base_path + head.path
        lines = uncached_request_lines(head, settings.rewriter_for(head))
        return target, with_prefix(lines, prefix, trusted=False) if prefix else lines

    return ReplayTarget(
        endpoint=config.endpoint_id,
        service=f"{service.scheme}://{service.authority}" if service.is_on_network else _NO_URL,
        backend=backend,
        rewrite=rewrite,
        rules=Rules(list(map(make_rule, config.access))) if config.access else None,
        route=settings.route,
        strip=strip,
    )


def describe_endpoint(status: EndpointStatus, service: str, tenant: str) -> EndpointState:
    """Return the current state of an endpoint for the inspector."""
    url = problem = ""
    if status.tunnels:
        tunnel = status.tunnels[0].tunnel
        link = link_to(status.endpoint, tunnel.url, tunnel.proxy, tenant)
        url = link.url
        problem = link.problem
    return EndpointState(
        name=status.endpoint,
        service=service,
        url=url,
        problem=problem or (status.last_error if not status.tunnels else ""),
        listens=status.service_up,
        service_problem=status.service_problem,
        nodes=list(dict.fromkeys(held.tunnel.node or held.tunnel.url for held in status.tunnels)),
    )


def make_inspector(config: AgentConfig, reactor: IReactorTCP, clock: IReactorTime) -> Inspector:
    """Create the inspector of an agent; see :meth:`pico.config.agent.AgentConfig.is_inspected`."""
    return Inspector(
        config.inspect,
        reactor,
        clock=clock,
        check_address=lambda url: check_address(url, reactor, clock),
        socket_path=socket_in(state_directory()),
    )


def check_address(url: str, reactor: IReactorTCP, clock: IReactorTime) -> Deferred[str]:
    """Check that an endpoint's public URL leads to the cluster.

    The request's CDN-Loop header is at the hop limit, so the first node responds and the service never sees it.

    :return: the problem, or an empty string if a node responded.
    """
    link = urlsplit(url)
    host = link.hostname or ""
    secure = link.scheme == "https"
    port = link.port or (443 if secure else 80)
    # Browsers look up names below localhost on this machine (RFC 6761 section 6.3), but not all systems do.
    name = "localhost" if host.endswith(".localhost") else host
    connector: IStreamClientEndpoint = make_client_endpoint(reactor, name, port, TIMEOUT)
    if secure:
        connector = TLSEndpoint(connector, host, clock, TIMEOUT)
    passed = b", ".join([PASSED] * MAX_PASSED)
    request = b"OPTIONS * HTTP/1.1\r\nHost: %b\r\nCDN-Loop: %b\r\nConnection: close\r\n\r\n"
    return probe(connector, clock, request % (link.netloc.encode("idna"), passed)).addCallback(_judge_address)


def _judge_address(answer: str) -> str:
    """Return what is wrong with an endpoint's public URL, judging by a test request; empty if a node answers there.

    :param answer: the status of the response, or the reason why there was no response.
    """
    if answer in _FROM_NODES:
        return ""
    if not answer or answer.startswith("status"):
        return "another server answers there"
    return answer
