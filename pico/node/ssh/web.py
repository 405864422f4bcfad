"""Serves a ``direct-tcpip`` channel that leads to an HTTP endpoint, as a connection to the proxy port.

An agent for HTTP trusts the headers that a node writes, so it must not get a client's raw bytes. Instead, each request
in the channel is given the channel's endpoint and the SSH user's credentials, and passes all checks of the proxy port.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, cast

from twisted.internet.interfaces import IAddress, IProtocol

from pico.base.names import FORWARDER_HEADER, OWN_HEADERS, TUNNEL_PATHS
from pico.config.addresses import is_ip
from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler
from pico.node.interfaces import IVerifier
from pico.node.proxy.domains import name_of_host
from pico.node.proxy.headers import HeaderRule, header_rule
from pico.node.proxy.port import ProxyPort
from pico.node.proxy.tcp_over_websocket import OWN_PATHS
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Fields, HeaderCache

_NODE_PATHS: Final = (*OWN_PATHS, *TUNNEL_PATHS)


class WebChannel(Application):
    """The HTTP application of one channel."""

    def __init__(
        self, port: ProxyPort, name: str, headers: Mapping[bytes, bytes], on_ended: Callable[[WebChannel], object]
    ) -> None:
        """:param name: the host that the SSH client has asked for.
        :param headers: name the endpoint, and carry the credentials.
        """
        self._port = port
        self._name = name.lower()
        cache = HeaderCache(header_rule)
        # The header of forwarders turns the redirect to a login, which could not return here, into an error.
        self._headers = [cache.header(b"%b: %b" % each) for each in {**headers, FORWARDER_HEADER: b"1"}.items()]
        self._on_ended = on_ended
        self._server: HTTPServerProtocol | None = None

    def make_protocol(self, peer: IAddress, verifier: IVerifier) -> IProtocol | None:
        """Return the protocol for the channel; ``None`` if the proxy port has too many connections."""
        protocol = self._port.buildProtocol(peer)
        if protocol is not None:
            self._server = cast(HTTPServerProtocol, protocol)
            self._server.verifier = verifier
            self._server.use_application(self)
        return protocol

    def abort(self, failure: str = "") -> None:
        if self._server is not None:
            self._server.abort()

    def cancel(self) -> None:
        """Do nothing, because an open channel learns by itself that its client is gone."""

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self._port.connection_made(server)

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._server = None
        self._port.connection_lost(server)
        self._on_ended(self)

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return self._port.request_malformed(server, status, reason)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        refusal = self._check(head)
        if refusal is not None:
            server.respond(refusal)
            return None
        # No proxy has written the forwarding headers, even if the SSH client has a trusted proxy's address.
        kept = [
            each for each in head.headers if each.tag != HeaderRule.FORWARDED and not each.name.startswith(OWN_HEADERS)
        ]
        fields = Fields([*self._headers, *kept])
        head = RequestHead(head.method, head.target, head.path, head.version, head.host, fields)
        return self._port.request_received(server, head)

    def _check(self, head: RequestHead) -> Response | None:
        """Refuse a request for the node itself, and one that a foreign page in the user's browser has caused."""
        if head.path.startswith(_NODE_PATHS):
            return error_response(404, "not found", "this path is reserved", close=True)
        host = name_of_host(head.host or b"")
        # A foreign page can point its own name at the user's machine (DNS rebinding), but that name has a dot.
        if "." in host and host != self._name and not is_ip(host):
            return error_response(421, "unknown host", "use localhost or an IP address in the URL", close=True)
        value = head.fields.value
        sources = [url.partition(b"://")[2].partition(b"/")[0] for url in (value(b"origin"), value(b"referer")) if url]
        if value(b"sec-fetch-site") in (b"cross-site", b"same-site") or any(each != head.host for each in sources):
            detail = "another site has caused this request; type the address to open it"
            return error_response(403, "foreign request", detail, headers=head.headers, close=True)
        return None
