"""Connects the ``direct-tcpip`` channels of an SSH client to TCP endpoints: ``ssh -L``, ``-J``, ``-W`` and ``-D``.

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
from pico.node.proxy.responses import describe_stream_failure
from pico.node.proxy.streams import ConnectedClients, RawStreams, TCPClient
from pico.node.ssh.connection import ChannelRefused, ChannelRequest
from pico.node.ssh.interfaces import SSHUser
from pico.node.ssh.messages import OpenFailure
from pico.node.ssh.stream import ChannelStream
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Kind, Preamble

#: The origin that OpenSSH names for a channel that leads to its standard input and output.
_STDIO_ORIGIN: Final = ("127.0.0.1", 65535)


class Connector(ConnectedClients):
    """Opens and tracks the ``direct-tcpip`` channels of all clients.

    :ivar verifier: verifies the token of a user, or the secret that stands for its key.
    :ivar max_connections: the limit on these channels, which the users share fairly.
    """

    def __init__(self, streams: RawStreams, verifier: IVerifier, ids: RequestIds, max_connections: int) -> None:
        super().__init__()
        self.streams = streams
        self.verifier = verifier
        self.ids = ids
        self.max_connections = max_connections

    def connect(
        self,
        request: ChannelRequest,
        user: SSHUser,
        peer: IAddress,
        host: IAddress,
        own: dict[TCPClient, DirectClient],
        on_stdio_cut: Callable[[], None],
    ) -> None:
        """Answer a request for a channel, now or later.

        :param own: holds the connections of this SSH client until they end.
        :param on_stdio_cut: called before the channel of an ``ssh -W`` is closed without all of its data.
        :raises ChannelRefused: the request names no endpoint, or there are too many channels.
        """

        def ended(client: TCPClient) -> None:
            del own[client]
            self._remove(client)

        name = request.fields.text()
        request.fields.number()  # the port, which is ignored
        is_stdio = (request.fields.text(), request.fields.number()) == _STDIO_ORIGIN
        key = _endpoint_of(name)
        has_capitals = "/" not in name and has_capitals_in_tenant(name)
        owner = TenantId(user.tenant or user.name)
        if not self._reserve_slot(owner, self.max_connections):
            limit = f"too many connections: {self.max_connections} (proxy.http.max_connections)"
            raise ChannelRefused(limit, OpenFailure.SHORTAGE)
        client = DirectClient(
            self,
            request,
            key,
            user,
            has_capitals=has_capitals,
            peer=peer,
            host=host,
            on_cut=on_stdio_cut if is_stdio else lambda: None,
            on_ended=ended,
        )
        own[client] = client
        self._add(owner, client)
        client.start()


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
        connector: Connector,
        request: ChannelRequest,
        key: EndpointKey,
        user: SSHUser,
        *,
        has_capitals: bool,
        peer: IAddress,
        host: IAddress,
        on_cut: Callable[[], None],
        on_ended: Callable[[TCPClient], object],
    ) -> None:
        """:param has_capitals: whether the client has written the tenant's name with capital letters.
        :param on_cut: called before the open channel is aborted.
        """
        headers = {
            b"authorization": b"Bearer " + user.token.encode("utf-8", "replace"),
            b"x-pico-tenant-id": tenant_header_value(key.tenant or user.connects_to).encode(),
        }
        if has_capitals:
            headers[CAPITALS_HEADER] = b"1"
        route = HostRoute(DEFAULT_TENANT, [key.endpoint])
        attempt = Attempt(Kind.TCP, route, "ssh", user.address, lambda name: headers.get(name, b""))
        attempt.verifier = connector.verifier
        preamble = Preamble(key, Kind.TCP, format_address(peer), connector.ids.make(), server=format_address(host))
        super().__init__(connector.streams, attempt, preamble, via="ssh", on_ended=on_ended)
        self._request: ChannelRequest | None = request
        self._make_channel = partial(
            ChannelStream,
            factory=cast(IProtocolFactory, SingleProtocolFactory(self.protocol)),
            connected=Deferred[IProtocol](),
            peer=peer,
            host=host,
            deadlines=connector.streams.deadlines,
            close_timeout=0,  # The reader is the client's own program, which may pause for as long as it likes.
            on_abort=on_cut,
        )

    def stream_opened(self, stream: TunnelStream) -> None:
        assert self._request is not None
        channel = self._request.accept(self._make_channel)
        self._request = None
        channel.opened()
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
