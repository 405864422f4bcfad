"""Serves an endpoint that has routes. Each service has a listener of its own, and all share the endpoint's filters.

An endpoint without routes uses none of these classes.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from pico.access.filter import Filter
from pico.agent.http.backend import ServiceBackend
from pico.agent.http.headers import with_prefix
from pico.agent.http.listener import AgentListener, ListenerSettings
from pico.agent.http.route_table import PathRoute, RouteTable
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.net.http.client import Backend
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response, wants_page
from pico.net.http.server import HTTPServerProtocol, RequestHandler
from pico.wire.http1.events import RequestHead

if TYPE_CHECKING:
    from pico.access.gate import Gate
    from pico.agent.http.http2 import HTTP2Backend


class StrippedPrefix(Filter):
    """Helps a service whose route removes a prefix: names the prefix in a header, and keeps relative links below it."""

    def __init__(self, route: PathRoute) -> None:
        self._route = route

    def request(self, exchange: Exchange) -> Response | None:
        """Redirect a browser from ``/app`` to ``/app/``."""
        head = exchange.head
        path, mark, query = head.path.partition(b"?")
        is_root = self._route.pattern.below and path.count(b"/") == self._route.stripped.count(b"/")
        if not (is_root and head.method in (b"GET", b"HEAD") and wants_page(head.headers)):
            return None
        if head.fields.value(b"x-forwarded-prefix"):
            path = b"./" + path.rpartition(b"/")[2]  # Only the browser is sure to know the path in front of this one.
        return Response(307, lines=(b"Location: " + path + b"/" + mark + query,))

    def request_lines(self, exchange: Exchange, lines: list[bytes]) -> list[bytes]:
        # Pico's nodes forward the header only from trusted proxies. Piko servers, which have no capabilities, do not
        # check who has sent it.
        tunnel = getattr(exchange.server.transport, "session", None)
        return with_prefix(lines, self._route.stripped, trusted=tunnel is not None and bool(tunnel.capabilities))


class RouteListener(AgentListener):
    """Forwards the requests of one route to its service, and owns the connections to that service."""

    def __init__(
        self, route: PathRoute, settings: ListenerSettings, *, backend: ServiceBackend | HTTP2Backend, **parts: Any
    ) -> None:
        super().__init__(settings, backend=backend, **parts)
        self._key = EndpointKey(DEFAULT_TENANT, settings.endpoint + settings.route)
        self._owned = backend
        self._route = route

    def close(self) -> None:
        self._owned.stop()
        super().close()

    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        # A connection that a client has authenticated, as with NTLM, is reused only for requests with the same key.
        exchange.endpoint = self._key
        return super().route(exchange)

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        target, lines = super().rewrite_request(exchange)
        return self._route.service_target(exchange.head.path) if self._route.stripped else target, lines


class Router(AgentListener):
    """The listener of an endpoint's main service, which hands the requests of routes to their listeners."""

    def __init__(
        self,
        table: RouteTable,
        listeners: Sequence[RouteListener],
        shared: Sequence[Filter],
        settings: ListenerSettings,
        **parts: Any,
    ) -> None:
        """:param listeners: the listener of each route in the table.
        :param shared: the filters with which every listener's list of filters begins.
        """
        super().__init__(settings, **parts)
        self._table = table
        self._listeners = dict(zip(table.routes, listeners, strict=True))
        for index, each in enumerate(shared):
            each.decided = partial(self._shared_filter_decided, index)

    def close(self) -> None:
        for listener in self._listeners.values():
            listener.close()
        super().close()

    def abort_denied(self, gate: Gate) -> None:
        for listener in self._listeners.values():
            listener.abort_denied(gate)
        super().abort_denied(gate)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        route = self._table.find(head.path)
        if isinstance(route, PathRoute):
            return self._listeners[route].request_received(server, head)
        return super().request_received(server, head)

    def _shared_filter_decided(self, index: int, exchange: Exchange, response: Response | None) -> None:
        owner = next((each for each in self._listeners.values() if each.handles(exchange)), self)
        owner.decided(index, exchange, response)
