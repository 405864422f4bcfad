"""The node's side of a connection that an agent shares among its endpoints; see :mod:`pico.tunnel.registration`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler
from pico.net.http1.server import HTTP1ServerProtocol
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.registration import MAX_REGISTRATIONS
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.events import RequestHead

#: An agent keeps to :data:`MAX_REGISTRATIONS`, but the node may see a registration end later than the agent does.
_MAX_STREAMS: Final = 2 * MAX_REGISTRATIONS


class Registrar(Application):
    """Reads the requests for tunnels that arrive in the streams of one shared connection.

    :ivar control: the control tunnel that is the shared connection.
    :ivar host: the agent's IP address, which its requests cannot change.
    """

    def __init__(
        self,
        control: TunnelUpstream,
        host: str,
        *,
        make_server: Callable[[Application], HTTP1ServerProtocol],
        register: Callable[[HTTPServerProtocol, RequestHead, Registrar], None],
    ) -> None:
        self.control = control
        self.host = host
        self._make_server = make_server
        self._register = register
        self._streams = 0

    def stream_opened(self, stream: TunnelStream) -> None:
        if self._streams < _MAX_STREAMS:
            stream.attach(self._make_server(self))
        else:
            stream.abortConnection()

    def open_waiting(self) -> None:
        """Let each endpoint open its waiting streams, because the connection has room again."""
        for each in list(self.control.companions):
            each.open_waiting()

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self._streams += 1

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._streams -= 1

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return error_response(status, reason)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        self._register(server, head, self)
        return None
