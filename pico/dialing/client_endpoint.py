"""Connects a client to a TCP or UDP service, through the proxy port of a node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar, cast
from urllib.parse import quote

from twisted.internet.address import HostnameAddress
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from zope.interface import implementer

from pico.base.names import HALF_CLOSE, RAW
from pico.dialing.bound_name import NO_ENDPOINT, BoundName
from pico.dialing.node_client import NodeClient, Starter
from pico.net.addresses import connection_id
from pico.net.early_data import EarlyData
from pico.net.websocket import HalfCloseableWebSocket, WebSocketTransport
from pico.tunnel.handshake import TCP_PATH, Accepted, DialError
from pico.wire.websocket.connection import ByteStream

#: The statuses after which the next node is tried: no response at all, or a node that is draining or overloaded.
_TRY_ANOTHER: Final = (None, 503)

_T = TypeVar("_T")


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
                if str(error).startswith(NO_ENDPOINT):
                    hint = "if the endpoint is private or belongs to a tenant, connect.token must be valid for it"
                    raise DialError(f"{error}; {hint}", error.status, error.retry_after) from None
                if error.status not in _TRY_ANOTHER or attempt == count - 1:
                    raise
        raise AssertionError("there is no node")
