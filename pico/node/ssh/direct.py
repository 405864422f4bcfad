"""Connects the ``direct-tcpip`` channels of an SSH client to endpoints: ``ssh -L``, ``-J``, ``-W`` and ``-D``.

The host that the client asks for is the name of an endpoint, and the port is ignored. The node never dials an address.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, cast

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory

from pico.base.names import (
    CAPITALS_HEADER,
    DEFAULT_TENANT,
    TOKEN_HEADERS,
    EndpointKey,
    TenantId,
    has_capitals_in_tenant,
    is_tenant,
    key_of_host,
    split_name,
    tenant_header_value,
)
from pico.config.text import quoted
from pico.net.addresses import format_address
from pico.net.http.client import FailureKind
from pico.net.http.headers import RequestIds
from pico.net.waiters import SingleProtocolFactory
from pico.node.interfaces import IVerifier
from pico.node.proxy.attempt import Attempt
from pico.node.proxy.domains import HostRoute
from pico.node.proxy.port import ProxyPort
from pico.node.proxy.responses import describe_stream_failure
from pico.node.proxy.streams import ConnectedClients, RawStreams, TCPClient
from pico.node.ssh.connection import ChannelRefused, ChannelRequest
from pico.node.ssh.interfaces import SSHUser
from pico.node.ssh.messages import OpenFailure
from pico.node.ssh.stream import ChannelStream
from pico.node.ssh.web import WebChannel
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Kind, Preamble

#: The origin that OpenSSH names for a channel that leads to its standard input and output.
_STDIO_ORIGIN: Final = ("127.0.0.1", 65535)


class Connector(ConnectedClients):
    """Opens and tracks the ``direct-tcpip`` channels of all clients.

    :ivar verifier: verifies the token of a user, or the secret that stands for its key.
    :ivar max_connections: the limit on these channels, which the users share fairly.
    """

    def __init__(
        self,
        port: ProxyPort,
        verifier: IVerifier,
        ids: RequestIds,
        max_connections: int,
        *,
        serves_only_http: Callable[[EndpointKey], bool],
    ) -> None:
        """:param serves_only_http: returns whether an endpoint's agent takes requests, but no TCP connections."""
        super().__init__()
        self._port = port
        self._serves_only_http = serves_only_http
        self.streams = port.streams
        self.verifier = verifier
        self.ids = ids
        self.max_connections = max_connections

    def connect(
        self,
        request: ChannelRequest,
        user: SSHUser,
        peer: IAddress,
        host: IAddress,
        own: dict[DirectChannel, None],
        on_stdio_cut: Callable[[], None],
    ) -> None:
        """Answer a request for a channel, now or later.

        :param own: holds the connections of this SSH client until they end.
        :param on_stdio_cut: called before the channel of an ``ssh -W`` is closed without all of its data.
        :raises ChannelRefused: the request names no endpoint, or there are too many channels.
        """

        def ended(client: object) -> None:
            client = cast(DirectChannel, client)
            del own[client]
            self._remove(client)

        name = request.fields.text()
        request.fields.number()  # the port, which is ignored
        is_stdio = (request.fields.text(), request.fields.number()) == _STDIO_ORIGIN
        key = _endpoint_of(name)
        owner = TenantId(user.tenant or user.name)
        if not self._reserve_slot(owner, self.max_connections):
            limit = f"too many connections: {self.max_connections} (proxy.http.max_connections)"
            raise ChannelRefused(limit, OpenFailure.SHORTAGE)
        headers = _headers_for(name, key, user)
        route = HostRoute(DEFAULT_TENANT, [key.endpoint])
        attempt = Attempt(Kind.TCP, route, "ssh", user.address, lambda header: headers.get(header, b""))
        attempt.verifier = self.verifier
        make_channel = partial(
            ChannelStream,
            peer=peer,
            host=host,
            deadlines=self.streams.deadlines,
            close_timeout=0,  # The reader is the client's own program, which may pause for as long as it likes.
            on_abort=on_stdio_cut if is_stdio else lambda: None,
        )

        def open_channel(protocol: IProtocol) -> None:
            factory = cast(IProtocolFactory, SingleProtocolFactory(protocol))
            request.accept(partial(make_channel, factory=factory, connected=Deferred[IProtocol]())).opened()

        if self._leads_to_http(attempt, key.endpoint):
            web = WebChannel(self._port, name, headers, ended)
            protocol = web.make_protocol(peer, self.verifier)
            if protocol is None:
                raise ChannelRefused("too many connections (proxy.http.max_connections)", OpenFailure.SHORTAGE)
            own[web] = None
            self._add(owner, web)
            open_channel(protocol)
            return
        preamble = Preamble(key, Kind.TCP, format_address(peer), self.ids.make(), server=format_address(host))
        client = DirectClient(self.streams, request, attempt, preamble, open_channel=open_channel, on_ended=ended)
        own[client] = None
        self._add(owner, client)
        client.start()

    def _leads_to_http(self, attempt: Attempt, endpoint: str) -> bool:
        """Return whether the user's credentials cover an endpoint, and the endpoint takes only HTTP requests."""
        is_refused = self.streams.authorizer.authenticate(attempt) is not None
        return not is_refused and self._serves_only_http(EndpointKey(attempt.tenant, endpoint))


def _headers_for(name: str, key: EndpointKey, user: SSHUser) -> dict[bytes, bytes]:
    """Return the headers with which a client of the proxy port would ask for an endpoint."""
    headers = {
        TOKEN_HEADERS[0]: b"Bearer " + user.token.encode("utf-8", "replace"),
        b"x-pico-tenant-id": tenant_header_value(key.tenant or user.connects_to).encode(),
        b"x-pico-endpoint": key.endpoint.encode(),
    }
    if "/" not in name and has_capitals_in_tenant(name):
        headers[CAPITALS_HEADER] = b"1"
    return headers


def _endpoint_of(host: str) -> EndpointKey:
    """Read a name such as ``db.acme`` or ``acme/db``.

    :raises ChannelRefused: it names no endpoint.
    """
    key = split_name(host) if "/" in host.strip("/") else key_of_host(host)
    if key is None or not (key.endpoint and is_tenant(key.endpoint) and is_tenant(key.tenant)):
        raise ChannelRefused(f"{quoted(host)} is not the name of an endpoint; write ENDPOINT.TENANT, as in db.acme")
    return key


class DirectClient(TCPClient):
    """A request for a ``direct-tcpip`` channel, which is confirmed once the service has accepted the connection."""

    def __init__(
        self,
        streams: RawStreams,
        request: ChannelRequest,
        attempt: Attempt,
        preamble: Preamble,
        *,
        open_channel: Callable[[IProtocol], None],
        on_ended: Callable[[TCPClient], object],
    ) -> None:
        """:param open_channel: accepts the request, and connects a protocol to the channel."""
        super().__init__(streams, attempt, preamble, via="ssh", on_ended=on_ended)
        self._request: ChannelRequest | None = request
        self._open_channel = open_channel

    def stream_opened(self, stream: TunnelStream) -> None:
        self._request = None
        self._open_channel(self.protocol)
        super().stream_opened(stream)

    def stream_failed(self, kind: FailureKind) -> None:
        failure = describe_stream_failure(kind, self._stream.refusal, self._stream.attempt.header)
        code = OpenFailure.PROHIBITED if failure.status in (401, 403) else OpenFailure.CONNECT_FAILED
        self._refuse(ChannelRefused(f"{failure.error}: {failure.detail}", code))
        super().stream_failed(kind)

    def abort(self, failure: str = FailureKind.CLIENT_GONE.value) -> None:
        self._refuse(ChannelRefused(f"the node has given up connecting: {failure}", OpenFailure.CONNECT_FAILED))
        super().abort(failure)

    def _refuse(self, error: ChannelRefused) -> None:
        """Answer the request, unless that has been done."""
        if self._request is not None:
            self._request.refuse(error)
            self._request = None

    def cancel(self) -> None:
        """Give up a request that has no answer yet. An open channel learns by itself that its client is gone."""
        if self._request is not None:
            self.abort()


#: A channel to an endpoint of either kind.
DirectChannel = DirectClient | WebChannel
