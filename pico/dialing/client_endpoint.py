"""Connects a client to a TCP or UDP service, through the proxy port of a node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar, cast
from urllib.parse import quote

from twisted.internet.address import HostnameAddress
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from zope.interface import implementer

from pico.base.names import HALF_CLOSE, RAW, has_capitals_in_tenant, key_of_host, split_name
from pico.config.text import quoted
from pico.dialing.node_client import NodeClient, Starter
from pico.net.addresses import connection_id
from pico.net.early_data import EarlyData
from pico.net.websocket import HalfCloseableWebSocket, WebSocketTransport
from pico.tunnel.handshake import TCP_PATH, Accepted, DialError
from pico.wire.jwt import only_tenant
from pico.wire.websocket.connection import ByteStream

#: The statuses after which the next node is tried: no response at all, or a node that is draining or overloaded.
_TRY_ANOTHER: Final = (None, 503)

#: A node's response for an endpoint that does not exist, and for a private endpoint without a valid token.
_NO_ENDPOINT: Final = "502: no available upstreams"

#: Its responses to a token for several tenants if none is named, and to a token that lacks the endpoint.
_NO_TENANT: Final = "401: unknown tenant"
_NOT_PERMITTED: Final = "401: endpoint not permitted"


_T = TypeVar("_T")


class BoundName:
    """The name of an endpoint, which never comes to mean another tenant's endpoint.

    A name without a tenant gets the tenant of the first token that it is used with. Every request names that tenant, so
    a node that refuses the token does not offer a public endpoint of the same name instead.

    :ivar may_be_host: whether :meth:`read_as_host` may still change the name's meaning.
    """

    def __init__(self, name: str, default_tenant: str = "", *, is_complete: bool = False) -> None:
        """:param is_complete: whether a name without a tenant means the endpoint that has no tenant."""
        key = split_name(name)
        self.name = name
        self.endpoint = key.endpoint
        self.may_be_host = not (key.tenant or is_complete)
        self._is_named = bool(key.tenant or default_tenant)
        self._tenant = (key.tenant or default_tenant) if self._is_named or is_complete else None

    def tenant_for(self, token: str) -> str:
        """Return the tenant to name beside a token.

        :raises DialError: the token is for another tenant than the name has meant so far.
        """
        claimed = only_tenant(token)
        if self._tenant is None:
            self._tenant = claimed
        if claimed and claimed != self._tenant and not self._is_named:
            former = f"the tenant {quoted(self._tenant)}" if self._tenant else "the endpoint without a tenant"
            raise DialError(
                f"this address leads to {former}, but the token is now for the tenant {quoted(claimed)}; restore the "
                "token, or open another address",
                409,
            )
        return self._tenant

    def read_as_host(self, refusal: DialError) -> bool:
        """Take a name such as ``db.acme`` for ``acme/db`` from now on, if a node has refused it as it stands, and the
        token either needs a tenant to be named or belongs to that one. Return whether the name has changed.
        """
        key = key_of_host(self.endpoint)
        if not self.may_be_host or key is None or not key.tenant or has_capitals_in_tenant(self.endpoint):
            return False
        needs_tenant = not self._tenant and str(refusal).startswith(_NO_TENANT)
        names_own_tenant = self._tenant == key.tenant and str(refusal).startswith((_NO_ENDPOINT, _NOT_PERMITTED))
        if not (needs_tenant or names_own_tenant):
            return False
        self.endpoint = key.endpoint
        self.may_be_host = False
        self._tenant = key.tenant
        self._is_named = True
        return True


class NodeChoice:
    """:ivar index: the position of the node that is tried first."""

    index = 0

    def avoid(self, index: int, count: int) -> None:
        """Begin with the next of ``count`` nodes, if the node at this position would be tried first."""
        if self.index == index:
            self.index = (index + 1) % count


@implementer(IStreamClientEndpoint)
class ClientEndpoint:
    """A Twisted client endpoint that connects through a node to the TCP service of a Pico endpoint.

    If a node is unreachable or overloaded, the next node is tried, and is used from then on.
    """

    def __init__(self, name: str | BoundName, nodes: Sequence[NodeClient], choice: NodeChoice | None = None) -> None:
        """:param name: ``ENDPOINT`` or ``TENANT/ENDPOINT``.
        :param nodes: clients for the proxy ports of the nodes of one cluster.
        :param choice: is shared by the endpoints of one process, so that only one of them waits for a failed node.
        """
        self._bound = BoundName(name, nodes[0].settings.tenant_id) if isinstance(name, str) else name
        self.name = self._bound.name
        self._nodes = nodes
        self._choice = choice or NodeChoice()

    def connect(
        self,
        protocolFactory: IProtocolFactory,  # noqa: N803 - Twisted's name
        client: str = "",
        early: EarlyData | None = None,
    ) -> Deferred[IProtocol]:
        """Connect to the service.

        :param client: the address of the original client, if the connection is made on behalf of another program.
        :param early: the first bytes of that client.
        :return: a Deferred that fires with the protocol or fails with :class:`~pico.tunnel.handshake.DialError`.
            Cancelling the Deferred drops the connection.
        """
        return Deferred.fromCoroutine(self._connect(protocolFactory, client, early))

    async def _connect(self, factory: IProtocolFactory, client: str, early: EarlyData | None) -> IProtocol:
        def start(accepted: Accepted, stream: ByteStream) -> tuple[IProtocol, IProtocol]:
            protocol = cast(IProtocol, factory.buildProtocol(HostnameAddress(self.name.encode(), 0)))
            if RAW in accepted.capabilities:
                return protocol, protocol
            kind = HalfCloseableWebSocket if HALF_CLOSE in accepted.capabilities else WebSocketTransport
            return protocol, kind(protocol, stream)

        lines = [b"x-request-id: " + connection_id(client)] if client else []
        return await self.request(TCP_PATH, start, lines, early)

    async def request(
        self, path: str, start: Starter[_T], lines: Sequence[bytes] = (), early: EarlyData | None = None
    ) -> _T:
        """Open a WebSocket to the endpoint through the first node that accepts it; see
        :meth:`~pico.dialing.node_client.NodeClient.request`.

        :param path: the URL path to which the name of the endpoint is appended.
        """
        asked = self._bound.endpoint
        try:
            result = await self._ask_nodes(path, start, lines, early)
        except DialError as error:
            # Another request may have changed the name while this one was waiting.
            is_renamed = self._bound.read_as_host(error) or self._bound.endpoint != asked
            if not is_renamed or (early is not None and early.sent):
                raise
            result = await self._ask_nodes(path, start, lines, early)
        self._bound.may_be_host = False
        return result

    async def _ask_nodes(self, path: str, start: Starter[_T], lines: Sequence[bytes], early: EarlyData | None) -> _T:
        first = self._choice.index
        count = len(self._nodes)
        for attempt in range(count):
            self._choice.index = (first + attempt) % count
            try:
                return await self._nodes[self._choice.index].request(
                    path + quote(self._bound.endpoint, safe=""),
                    frozenset({HALF_CLOSE, RAW}),
                    start,
                    with_detail=True,
                    lines=lines,
                    tenant=self._bound.tenant_for,
                    early=early,
                )
            except DialError as error:
                if str(error).startswith(_NO_ENDPOINT):
                    hint = "if the endpoint is private or belongs to a tenant, connect.token must be valid for it"
                    raise DialError(f"{error}; {hint}", error.status, error.retry_after) from None
                if error.status not in _TRY_ANOTHER or attempt == count - 1:
                    raise
        raise AssertionError("there is no node")
