"""Accepts the shared connections of forwarders, each stream of which is a new connection to the proxy port.

A shared connection grants nothing: every request inside it has its own token, decision, limits and record. It needs a
valid token only because streams cost a client less than TCP connections do.

- A request inside has the address and the forwarding headers of the shared connection, and never its own.
- It can reach endpoints only: no tunnel, login or API, and no further shared connection.
- When the node drains or the token ends, the node sends GOAWAY. The forwarder then opens another connection, and closes
  this one after its last stream.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final, Protocol, cast

from twisted.internet.interfaces import IAddress, IProtocol
from twisted.python.failure import Failure

from pico.base.names import RAW, EndpointKey, tenant_header
from pico.errors import RemoteProtocolError, RequestError, TenantNotCovered, Unavailable
from pico.net.congestion import prefer_bbr
from pico.net.deadlines import Deadlines
from pico.net.http.responses import Response, error_response
from pico.net.http.server import Application, HTTPServerProtocol, RequestHandler
from pico.net.transport import end_handshake, socket_of
from pico.net.websocket import CUT, WebSocketTransport
from pico.node.interfaces import Identity
from pico.node.proxy.attempt import HeaderLookup
from pico.node.proxy.authorizer import Authorizer
from pico.node.proxy.client_connections import DRAIN_IDLE, ClientConnections
from pico.node.proxy.headers import HeaderRule
from pico.node.proxy.logout import LOGOUT_TARGET
from pico.node.proxy.tcp_over_websocket import (
    OWN_PATHS,
    STREAM_PATHS,
    TCP_PATHS,
    ClientFactory,
    UnframedClient,
    WebSocketClient,
    offers,
)
from pico.node.tokens.audit import log_refusal
from pico.node.tokens.authorized_connections import AuthorizedConnections
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Fields, Header
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.websocket.handshake import check_request, refusal_lines, response_lines
from pico.wire.yamux.session import Role

_BEHIND_PROXY: Final = (
    "a proxy in front of this node would not see the requests inside; set proxy.shared_connections to always"
)


class ClientPort(Protocol):
    """The part of :class:`pico.node.proxy.port.ProxyPort` that shared connections use."""

    clients: ClientConnections

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None: ...
    def connection_made(self, server: HTTPServerProtocol) -> None: ...
    def connection_lost(self, server: HTTPServerProtocol) -> None: ...
    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None: ...
    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response: ...
    def client_of(self, peer: str, headers: Sequence[Header]) -> str: ...

    def stream_requested(
        self, server: HTTPServerProtocol, head: RequestHead, make_client: ClientFactory
    ) -> RequestHandler | None: ...


class SharedConnections:
    """Decides who may open a shared connection, and follows the tokens of those that are open."""

    def __init__(self, port: ClientPort, authorizer: Authorizer, deadlines: Deadlines) -> None:
        self._port = port
        self._authorizer = authorizer
        self._deadlines = deadlines
        self._mode = "never"
        self._trusts_proxies = True
        self._settings = TunnelSettings()
        self._open = AuthorizedConnections[SharedConnection](
            self._verify_again,
            SharedConnection.close_after_next_response,
            lambda connection, reason: connection.close_after_next_response(),
            deadlines=deadlines,
        )

    @property
    def count(self) -> int:
        return len(self._open.identities())

    def configure(self, mode: str, settings: TunnelSettings, *, trusts_proxies: bool) -> None:
        """:param mode: the value of ``proxy.shared_connections``."""
        self._mode = mode
        self._settings = settings
        self._trusts_proxies = trusts_proxies

    def review(self) -> None:
        """End the connections that would now be refused, because a token or a setting has changed."""
        self._open.check_all()

    def requested(self, server: HTTPServerProtocol, head: RequestHead) -> None:
        """Respond to a request for a shared connection."""
        forwarding = [header for header in head.headers if header.tag == HeaderRule.FORWARDED]
        try:
            key = check_request(head)
            self._check_mode(forwarding)
            identity = self._identify(head.fields.value)
            if self._port.clients.is_draining:
                raise Unavailable("node is draining", "connect to another node")
        except RequestError as error:
            if error.code == 401:
                client = self._port.client_of(server.peer_host, head.headers)
                log_refusal("proxy", client, error.reason, error.detail, sender=error.sender)
            lines = refusal_lines(error.code)
            server.respond(error_response(error.code, error.reason, error.detail, lines=lines, close=True))
            return
        server.send_head(101, b"", [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(key)], length=None)
        connection = SharedConnection(self._port, forwarding, self._settings, self._deadlines, self._open)
        expires = self._authorizer.policy.ends_with_token
        self._open.add(connection, EndpointKey(identity.tenant, ""), identity, expires=expires)
        connection.take_over(server)

    def _check_mode(self, forwarding: Sequence[Header]) -> None:
        if self._mode == "never":
            raise RemoteProtocolError(403, "not shared", "proxy.shared_connections is never")
        if self._mode != "always" and (self._trusts_proxies or forwarding):
            raise RemoteProtocolError(403, "not shared", _BEHIND_PROXY)

    def _identify(self, header: HeaderLookup) -> Identity:
        """Verify that a token lets its holder connect to some endpoint.

        :raises RequestError: it does not.
        """
        policy = self._authorizer.policy
        verifier = policy.verifier if policy.optional is None else policy.optional.verifier
        identity = None
        try:
            if verifier is not None:
                identity = verifier.verify(header)
        except TenantNotCovered as error:
            if tenant_header(header):
                raise
            identity = cast(Identity, error.sender)  # Each request will name its tenant.
        if identity is None or not identity.authorization:
            raise RemoteProtocolError(403, "not shared", "this node has no key to verify the tokens of clients")
        return identity

    def _verify_again(self, connection: SharedConnection, identity: Identity) -> Identity:
        self._check_mode(connection.forwarding)
        return self._identify(identity.header)


class SharedConnection(Application):
    """One shared connection, and the HTTP application of its streams.

    It counts as one of the port's connections, in addition to its streams; see :class:`.HTTPConnection`.

    :ivar forwarding: the forwarding headers with which the connection was opened.
    """

    requests = 0
    handlers: Sequence[RequestHandler] = ()

    def __init__(
        self,
        port: ClientPort,
        forwarding: Sequence[Header],
        settings: TunnelSettings,
        deadlines: Deadlines,
        authorized: AuthorizedConnections[SharedConnection],
    ) -> None:
        self.forwarding = forwarding
        self._port = port
        self._authorized = authorized
        self._bbr = settings.bbr
        self._servers: set[HTTPServerProtocol] = set()
        self._leaving_check = deadlines.watch(self._check_leaving)
        self._accepts_streams = True
        self._was_unused = False
        self._session = TunnelSession(
            Role.SERVER,
            clock=deadlines.clock,
            turn=deadlines.turn,
            timers=deadlines,
            settings=settings,
            on_stream=self._stream_opened,
            on_going_away=lambda: None,
            on_closed=self._closed,
        )
        self._carrier = WebSocketTransport(self._session, ByteStream(Side.SERVER))

    def take_over(self, server: HTTPServerProtocol) -> None:
        """Take the place of an HTTP connection that has sent its 101."""
        end_handshake(server.transport)
        if self._bbr:
            prefer_bbr(socket_of(server.transport))
        leftover = server.switch(self._carrier)
        server.switched_lost()
        self._port.clients.connection_idle(self)
        if leftover:
            self._carrier.dataReceived(leftover)

    def _stream_opened(self, stream: TunnelStream) -> None:
        self._port.clients.connection_busy(self)
        protocol = self._port.buildProtocol(stream.getPeer()) if self._accepts_streams else None
        if protocol is None:
            stream.abortConnection()
            self._note_if_idle()
            return
        cast(HTTPServerProtocol, protocol).use_application(self)
        stream.attach(protocol)

    def _note_if_idle(self) -> None:
        if not self._servers and self._session.open:
            self._port.clients.connection_idle(self)

    def _closed(self, reason: Failure) -> None:
        self._leaving_check.cancel()
        self._authorized.remove(self)
        self._port.clients.connection_closed(self)

    # Application

    def connection_made(self, server: HTTPServerProtocol) -> None:
        self._servers.add(server)
        self._port.connection_made(server)
        if self._session.going_away:
            server.close_after_next_response()

    def connection_lost(self, server: HTTPServerProtocol) -> None:
        self._servers.discard(server)
        self._port.connection_lost(server)
        self._note_if_idle()

    def request_malformed(self, server: HTTPServerProtocol, status: int, reason: str) -> Response:
        return self._port.request_malformed(server, status, reason)

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        head = self._with_own_forwarding(head)
        if head.upgrade is not None and head.path.startswith(STREAM_PATHS):
            if head.path.startswith(TCP_PATHS) and offers(head, RAW):
                on_cut = partial(self._announce_cut, cast(TunnelStream, server.transport).id)
                return self._port.stream_requested(server, head, partial(UnframedClient, on_cut=on_cut))
            return self._port.stream_requested(server, head, WebSocketClient)
        if head.path.startswith(OWN_PATHS) and head.path != LOGOUT_TARGET:
            server.respond(error_response(404, "not found", "paths below /_pico/ and /_piko/ are reserved", close=True))
            return None
        return self._port.request_received(server, head)

    def _with_own_forwarding(self, head: RequestHead) -> RequestHead:
        """Replace the forwarding headers of a request, which no proxy has checked, with those of this connection."""
        others = [header for header in head.headers if header.tag != HeaderRule.FORWARDED]
        if len(others) == len(head.headers) and not self.forwarding:
            return head
        fields = Fields([*others, *self.forwarding])
        if fields.connection_options:
            # The proxy port drops the headers that Connection names.
            fields.connection_options -= {header.name for header in self.forwarding}
        return RequestHead(head.method, head.target, head.path, head.version, head.host, fields)

    def _announce_cut(self, stream_id: int, reason: str) -> None:
        self._carrier.notify(b"%b%d %b" % (CUT, stream_id, reason.encode()))

    # HTTPConnection

    def close_after_next_response(self) -> None:
        """Send GOAWAY. The streams that are already on their way are still accepted, so that no request fails."""
        if self._session.going_away or not self._session.open:
            return
        self._session.go_away(refuse=False)
        self._leaving_check.set(DRAIN_IDLE)
        for server in self._servers:
            server.close_after_next_response()

    def close_when_idle(self) -> None:
        self.close_after_next_response()

    def close_if_idle(self) -> bool:
        if self._session.streams:
            return False
        self._session.close()
        return True

    def abort(self) -> None:
        self._session.abort()

    def _check_leaving(self) -> None:
        """Close what the forwarder has left open after the GOAWAY."""
        self._accepts_streams = False
        for server in list(self._servers):
            server.close_when_idle()
        # Data may still be in flight when the last stream ends, so the connection has until the next check.
        if self._was_unused:
            self._session.close()
        self._was_unused = not self._session.streams
        self._leaving_check.set(DRAIN_IDLE)
