"""The gateway: one local port for the web pages of all endpoints, and for requests that open addresses.

``ENDPOINT.TENANT.localhost`` is an endpoint's page, and ``localhost`` has the start page and ``/addresses``. For a
browser, each tenant is a site of its own. Any other ``Host`` is refused, which stops DNS rebinding. A program that
cannot choose its ``Host`` names the endpoint in headers at ``localhost``, as it would at a node.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from hashlib import sha256
from html import escape
from pathlib import Path
from typing import Final
from urllib.parse import unquote_to_bytes

import attrs
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IListeningPort, IReactorTCP
from twisted.internet.task import deferLater

from pico.access.page import entry_page
from pico.base.names import (
    CAPITALS_HEADER,
    EndpointKey,
    has_capitals_in_tenant,
    host_of_key,
    key_of_host,
    tenant_header,
)
from pico.config.addresses import Address
from pico.config.forward import GatewayConfig
from pico.config.kinds import parse_full_name
from pico.errors import ListenError, RemoteProtocolError, RequestError
from pico.forwarder.addresses import AddressBook
from pico.forwarder.browsers import OWN_PAGE_LINES, is_from_browser, split_host
from pico.forwarder.ports import Forwarder, LocalPort, errno_of
from pico.forwarder.web import Nodes, WebForwarder, no_token_response
from pico.net.http.exchange import Exchange
from pico.net.http.responses import Response, error_response, wants_page
from pico.net.listening import listen_tcp
from pico.net.pages.routes import json_page
from pico.wire.http1.events import RequestHead

_OWN_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_SUFFIX: Final = ".localhost"
_ADDRESSES: Final = b"/addresses"

#: The readiness check. Its path is reserved, so the response cannot be mistaken for that of a customer's service.
_READY: Final = b"/_pico/ready"

#: Seconds between the checks whether a stopping gateway still has connections.
_DRAIN_INTERVAL: Final = 0.1

_ENDPOINT_HEADER: Final = b"x-pico-endpoint"
_NO_ENDPOINT: Final = "send ENDPOINT.TENANT.localhost as Host, or else the header x-pico-endpoint: TENANT/ENDPOINT"

_START_PAGE: Final = """<h1>Gateway</h1>
<p>This gateway leads to the endpoints at {urls} that its token covers. Every user of this machine can use it.</p>
<h2>Web pages</h2>
<p>The endpoint <code>admin</code> of the tenant <code>acme</code> is at
<code>http://admin.acme.localhost:{port}</code>.</p>
<h2>Databases and other programs</h2>
<p>Ask for an address before each new connection. The answer stays the same.</p>
<p><code>curl -X PUT localhost:{port}/addresses/acme/db</code></p>
<p><code>DELETE</code> closes an address, and <code>GET /addresses</code> lists those that are open.</p>"""


class _GatewayPort(WebForwarder):
    """The gateway's port; see :class:`.LocalPort`."""

    def __init__(self, nodes: Nodes, port: int, book: AddressBook) -> None:
        super().__init__(nodes)
        self.address = Address("localhost", port)
        self.name = " or ".join(nodes.urls)
        self.is_stopping = False
        self._book = book

    def listen(self, reactor: IReactorTCP, host: str = "") -> IListeningPort:
        return listen_tcp(reactor, host or "127.0.0.1", self.address.port, self, setting="gateway.port")

    def endpoint_for(self, head: RequestHead) -> EndpointKey | Response:
        host = split_host(head.host)
        if host in _OWN_HOSTS:
            return self._endpoint_in_headers(head) if head.fields.value(_ENDPOINT_HEADER) else self._own_page(head)
        named = _key_of(host)
        if named is None:
            detail = f"use ENDPOINT.TENANT.localhost, or open http://{self.address} to see how this gateway is used"
            return error_response(421, "unknown host", detail, headers=head.headers)
        key = self.nodes.complete(named)
        port = (head.host or b"")[len(host) :]

        def is_same_site(other: bytes) -> bool:
            return other.endswith(port) and _is_of_tenant(other, named)

        if refusal := self.nodes.browsers.check_request(head, is_same_site):
            return refusal
        if not key.tenant and self.nodes.awaits_token():
            return no_token_response(head)
        if key != named and is_from_browser(head) and host_of_key(key):
            # The token may later be another tenant's, whose service must not get this host's cookies.
            location = b"http://%b%b%b" % ((host_of_key(key) + _SUFFIX).encode(), port, head.path)
            return Response(307, lines=(b"Location: " + location, b"Cache-Control: no-store"))
        return key

    def _endpoint_in_headers(self, head: RequestHead) -> EndpointKey | Response:
        if is_from_browser(head):
            # All customers would share one origin, with its cookies.
            return error_response(403, "not for browsers", "use ENDPOINT.TENANT.localhost in place of x-pico-endpoint")
        try:
            parts = (tenant_header(head.fields.value), head.fields.value(_ENDPOINT_HEADER))
            name = parse_full_name(b"/".join(filter(None, parts)).decode())
        except ValueError as error:
            return error_response(400, "invalid name", str(error))
        key = self.nodes.read_name(name)
        if refusal := self.nodes.browsers.check_request(head, lambda other: False):
            return refusal
        return no_token_response(head) if not key.tenant and self.nodes.awaits_token() else key

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        path, lines = super().rewrite_request(exchange)
        host = exchange.head.host or b""
        if not host.islower() and has_capitals_in_tenant(host.decode("latin-1").rpartition(".")[0]):
            lines.append(CAPITALS_HEADER + b": 1")
        return path, lines

    def _own_page(self, head: RequestHead) -> Response:
        path = head.path.partition(b"?")[0]
        if path == b"/" and head.method in (b"GET", b"HEAD"):
            if not wants_page(head.headers):
                # A program whose Host was dropped would take the page for its service's answer.
                return error_response(400, "missing endpoint id", _NO_ENDPOINT)
            content = _START_PAGE.format(urls=escape(self.name), port=self.address.port)
            return Response(200, entry_page("localhost", "Pico gateway", [content]), OWN_PAGE_LINES)
        if path == _READY:
            # Nodes do not count, because a pod should not lose its own traffic while they are down.
            if self.is_stopping or self.nodes.awaits_token():
                return error_response(503, "not ready", "the gateway is stopping, or has no token yet")
            return json_page({"status": "ready"})
        try:
            return self._answer(head, path)
        except RequestError as error:
            response = error_response(error.code, error.reason, error.detail)
            allow = b"Allow: GET" if path == _ADDRESSES else b"Allow: PUT, DELETE"
            if error.code != 405:
                return response
            return attrs.evolve(response, lines=(*response.lines, allow))

    def _answer(self, head: RequestHead, path: bytes) -> Response:
        if not (path + b"/").startswith(_ADDRESSES + b"/"):
            raise RemoteProtocolError(404, "not found", f"http://{self.address} says how this gateway is used")
        if is_from_browser(head):
            raise RemoteProtocolError(403, "not for browsers", "only programs such as curl can use /addresses")
        if (head.method, path) == (b"GET", _ADDRESSES):
            return json_page({name: _describe(address) for name, address in sorted(self._book.addresses.items())})
        if path == _ADDRESSES or head.method not in (b"PUT", b"DELETE"):
            raise RemoteProtocolError(405, "method not allowed", "use PUT or DELETE with /addresses/TENANT/ENDPOINT")
        try:
            name = parse_full_name(unquote_to_bytes(path[len(_ADDRESSES) + 1 :]).decode())
        except ValueError as error:
            raise RemoteProtocolError(400, "invalid name", str(error)) from None
        key = self.nodes.read_name(name)
        if not key.tenant and self.nodes.awaits_token():
            return no_token_response(head)
        if head.method == b"DELETE" and not self._book.close(key):
            raise RemoteProtocolError(404, "no such address", f"{key.name} has no open address")
        if head.method == b"PUT":
            return json_page(_describe(self._book.open(key)))
        return Response(204)


def _key_of(host: str) -> EndpointKey | None:
    return key_of_host(host.removesuffix(_SUFFIX)) if host.endswith(_SUFFIX) else None


def _is_of_tenant(host: bytes, key: EndpointKey) -> bool:
    other = _key_of(split_host(host))
    return other is not None and bool(key.tenant) and other.tenant == key.tenant


def _describe(address: Address) -> dict[str, object]:
    return {"host": address.host, "port": address.port}


class GatewayService(Forwarder):
    """Runs the gateway."""

    def __init__(
        self,
        nodes: Nodes,
        config: GatewayConfig,
        state_directory: str,
        reactor: IReactorTCP,
        on_open: Callable[[LocalPort], object],
        *,
        fallback_port: int = 0,
    ) -> None:
        """:param state_directory: where the open addresses are remembered; empty for nowhere.
        :param fallback_port: the port to use if another program has the configured one; 0 to fail instead.
        """
        self._fallback_port = fallback_port
        name = sha256(repr((sorted(nodes.urls), config.port)).encode()).hexdigest()[:8]
        stem = Path(state_directory, f"gateway-{name}") if state_directory else None
        self._book = AddressBook(nodes, config.max_addresses, stem, reactor)
        self._port = _GatewayPort(nodes, config.port, self._book)
        self._nodes = nodes
        self._clock = nodes.deadlines.clock
        self._grace_period = config.grace_period
        super().__init__([self._port], reactor, on_open)

    def taken_on_ipv6(self, error: ListenError) -> None:
        raise error  # That program would get the cookies and passwords of all devices.

    def privilegedStartService(self) -> None:
        try:
            super().privilegedStartService()
        except ListenError as error:
            if not self._fallback_port or errno_of(error) != errno.EADDRINUSE:
                raise
            while self._listening:
                self._listening.pop().stopListening()
            self._port.address = Address("localhost", self._fallback_port)
            super().privilegedStartService()
        self._book.start()

    def stopService(self) -> Deferred[None]:
        """Stop when the last connection has closed, or after the grace period.

        New connections are still accepted until then, because the application beside a sidecar stops at the same time,
        and may need them to finish its work.
        """
        self._port.is_stopping = True
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        end = self._clock.seconds() + self._grace_period
        while self._clock.seconds() < end and self._port.close_idle() + self._book.close_idle():
            await deferLater(self._clock, _DRAIN_INTERVAL, lambda: None)
        if self._clock.seconds() < end:
            await self._nodes.flush()
        await gatherResults([Forwarder.stopService(self), self._book.stop()])
