"""Forwards admin requests to another node: ``?forward=<id>`` on any route of the admin port.

The request keeps its path, query string and token. If the cluster has secret keys, the request travels over an
authenticated connection between the nodes, whatever TLS the admin port requires. Otherwise it goes over plain HTTP to
the admin address that the other node has published. That is refused if admin ports use TLS or tokens, because anyone
can publish an address in a cluster without keys. Early versions of Pico also receive the request at their published
address, but without the token, which they would not verify.

A request is forwarded at most once: a header marks it, and a node refuses a marked request that is meant for another
node. This prevents loops and detects addresses that lead to the wrong node.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar
from urllib.parse import urlencode

import attrs
import msgspec
from twisted.internet import defer
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IReactorTCP, IReactorTime, IStreamClientEndpoint
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web import http
from twisted.web.http_headers import Headers

from pico.base.names import TOKEN_HEADERS, NodeId
from pico.config.addresses import parse_address
from pico.errors import PicoError
from pico.net.http.responses import Response
from pico.net.pages.routes import error_page, make_page
from pico.net.pages.site import PageRequest
from pico.net.web_client import WebClient
from pico.node.cluster.handshake import LinkError
from pico.node.interfaces import INodeView, NodeStatus
from pico.wire.link_handshake import HandshakeFailure

#: The query parameter that names the node which should respond.
ARGUMENT = "forward"
_MARK = "x-pico-forwarded"

#: The timeouts for connecting and for the whole request, in seconds.
_CONNECT_TIMEOUT = 3.0
_TIMEOUT = 10.0

#: The maximum size of a forwarded response in bytes, which suffices for the metrics of a node with very many endpoints.
_MAX_BODY = 16 * 1024 * 1024

#: The maximum number of concurrent forwarded requests, each of which may hold a response in memory.
MAX_FORWARDED = 8

#: The maximum number of characters of client input that are repeated in an error or in the audit log.
MAX_SHOWN = 100

_log = Logger(namespace="server")

_T = TypeVar("_T")


class AdminForwarder:
    """Forwards requests to other nodes.

    :ivar in_flight: the number of requests that are waiting for another node.
    :ivar plain: whether requests may travel over plain HTTP without an authenticated connection.
    """

    def __init__(
        self,
        view: INodeView,
        reactor: IReactorTCP,
        clock: IReactorTime,
        *,
        max_body: int = _MAX_BODY,
        endpoint_of: Callable[[NodeId], IStreamClientEndpoint | None] | None = None,
        plain: bool = True,
    ) -> None:
        """:param endpoint_of: returns the Twisted endpoint for an authenticated connection to a node, or ``None``."""
        self._view = view
        self._clock = clock
        self._endpoint_of = endpoint_of
        self.plain = plain
        self._make_client = functools.partial(WebClient, reactor, connect_timeout=_CONNECT_TIMEOUT, max_body=max_body)
        self.in_flight = 0

    def __call__(self, request: PageRequest) -> Deferred[Response] | Response | None:
        """Forward a request if it is for another node.

        :return: ``None`` if this node has to respond itself. Cancelling the Deferred closes the connection.
        """
        name = request.arguments.get(ARGUMENT, "")
        own = self._view.id
        if name in ("", "local", own):
            return None
        if request.header(_MARK):
            return error_page(
                http.BAD_GATEWAY,
                "wrong node",
                f"this is node {own}; the admin address that {name[:MAX_SHOWN]} has published leads here",
            )
        node = self._view.node(NodeId(name))
        if node is None:
            return unknown_node(name)
        if self.in_flight >= MAX_FORWARDED:
            return error_page(
                http.SERVICE_UNAVAILABLE,
                "too many requests",
                "too many requests are waiting for other nodes; try again",
            )
        self.in_flight += 1

        def timed_out(_: object, seconds: float) -> Response:
            return error_page(
                http.GATEWAY_TIMEOUT,
                "upstream timeout",
                f"node {name}: no answer within {seconds:g}s",
            )

        def ended(result: Response | Failure) -> Response | Failure:
            self.in_flight -= 1
            return result

        forwarding = Deferred.fromCoroutine(self._forward(node, request))
        return forwarding.addTimeout(_TIMEOUT, self._clock, timed_out).addBoth(ended)

    async def ask(
        self,
        nodes: Sequence[NodeId],
        request: PageRequest,
        path: str,
        arguments: Mapping[str, str],
        *,
        content: type[_T],
        timeout: float,
    ) -> dict[NodeId, _T | None]:
        """Read a route of several nodes or processes at once, with the token of ``request``.

        :return: the decoded response of each node; ``None`` if it has given no such response in time.
        """

        async def ask_one(node: NodeId) -> _T | None:
            target = f"{path}?{urlencode({**arguments, ARGUMENT: node})}"
            status = self._view.node(node)
            if status is None:
                return None
            response = await self._forward(status, attrs.evolve(request, method="GET", target=target.encode("ascii")))
            try:
                return msgspec.json.decode(response.body, type=content) if response.status == http.OK else None
            except msgspec.DecodeError:
                return None

        asked = [Deferred.fromCoroutine(ask_one(node)) for node in nodes]
        for each in asked:
            each.addTimeout(timeout, self._clock).addErrback(_timed_out)
        return dict(zip(nodes, await gatherResults(asked, consumeErrors=True), strict=True))

    async def _forward(self, node: NodeStatus, request: PageRequest) -> Response:
        endpoint = self._endpoint_of(node.id) if self._endpoint_of is not None else None
        if endpoint is None and not self.plain:
            return _unreachable(
                node, "its admin port uses TLS or tokens; set cluster.secret_keys, by which nodes trust each other"
            )
        try:
            return await self._send(node, request, endpoint)
        except LinkError as error:
            if error.refusal is not HandshakeFailure.PURPOSE:
                return _unreachable(node, str(error))
        return await self._send(node, request, None, tokens=())

    async def _send(
        self,
        node: NodeStatus,
        request: PageRequest,
        endpoint: IStreamClientEndpoint | None,
        tokens: Sequence[bytes] = (b"authorization", *TOKEN_HEADERS),
    ) -> Response:
        """Send a request to another node.

        :param endpoint: the endpoint for an authenticated connection; ``None`` to use the node's published admin
            address.
        :param tokens: the names of the token headers to forward, so that the other node can check the token too.
        :raises LinkError: the authenticated connection could not be established.
        """
        try:
            # Over an authenticated connection, the host only has to be one that every node accepts.
            address = "localhost" if endpoint is not None else str(parse_address(node.admin_addr))
        except ValueError:
            return _unreachable(node, "it has not published its admin address")
        headers = Headers({_MARK: ["1"]})
        if request.accept:
            headers.addRawHeader("Accept", request.accept)
        for name in tokens:
            value = request.header(name.decode())
            if value:
                headers.addRawHeader(name, value.encode("latin-1"))
        method = "POST" if request.method == "POST" else "GET"
        # Behind this slash, no target can change the host.
        url = f"http://{address}/" + request.target.decode("ascii", "replace").removeprefix("/")
        try:
            response = await self._make_client(endpoint=endpoint).request(method, url, headers)
        except LinkError:
            raise
        except PicoError as error:
            return _unreachable(node, str(error), "" if endpoint is not None else f" at {address}")
        return make_page(response.body, response.content_type, response.status)


def _timed_out(failure: Failure) -> None:
    failure.trap(defer.TimeoutError)


def unknown_node(name: str, route: str = "/status/cluster/nodes") -> Response:
    """Return the 404 response for a request that names an unknown node.

    :param route: the route that lists the known nodes, which the error suggests.
    """
    return error_page(http.NOT_FOUND, "not found", f"no node {name[:MAX_SHOWN]} is known here; {route} lists them")


def _unreachable(node: NodeStatus, reason: str, where: str = "") -> Response:
    _log.info("cannot forward a request to node {node}: {reason}", node=node.id, reason=reason)
    return error_page(http.BAD_GATEWAY, "upstream unreachable", f"node {node.id}{where}: {reason}")
