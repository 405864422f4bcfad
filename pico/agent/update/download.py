"""Downloads the files of a release from the nodes, with the address, proxy and TLS settings of the tunnels."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from pico import __version__
from pico.config.addresses import NodeURL
from pico.dialing.joined_agent import try_with_token
from pico.dialing.node_client import NodeClient, make_dial_settings
from pico.dialing.token import FleetToken
from pico.net.http.headers import header_value
from pico.net.http.transport import hand_over
from pico.net.waiters import Waiters
from pico.tunnel.handshake import STALLED, DialError, Refused
from pico.wire.backoff import retry_after
from pico.wire.events import Failed
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Data, EndOfMessage, Event, Framing, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.releases import MAX_MANIFEST_BYTES, BadRelease, download_path

#: A download is interrupted unless this many bytes arrive within this many seconds.
PIECE_BYTES: Final = 65_536
PIECE_TIMEOUT: Final = 120.0

#: Stores the next piece of a file. The connection is paused meanwhile.
Sink = Callable[[bytes], Awaitable[object]]


class _Get(Protocol):
    """A :class:`~pico.dialing.post.NodeRequest` until the head of the response, and then the body's protocol."""

    def __init__(self, url: NodeURL, path: str, token: str, start: int) -> None:
        self._core = core = ClientConnection(HeaderCache(size=16))
        lines = [f"User-Agent: pico/{__version__}", f"Authorization: Bearer {token}", "Accept-Encoding: identity"]
        lines += [f"Range: bytes={start}-"] if start else []
        head = [b"Host: " + url.authority, *(line.encode("ascii") for line in lines)]
        self.request = core.send_request(b"GET", url.target(path), head, length=0, close=True) + core.send_end()
        self.body = bytearray()
        self.has_ended = self.is_complete = self.is_lost = False
        self._head: ResponseHead | None = None
        self._arrived: Waiters[None] = Waiters()

    def receive_data(self, data: bytes) -> ResponseHead | Refused | None:
        self._take(self._core.receive_data(data))
        head = self._head
        if head is None:
            return Refused("its response is not valid") if self.has_ended else None
        if head.status in (200, 206):
            return head
        delay = retry_after(head.status, header_value(head.headers, b"retry-after"))
        reason = {404: "does not have the file", 429: "is busy", 503: "is busy"}.get(
            head.status, "refuses the download"
        )
        return Refused(f"{head.status}: the node {reason}", head.status, delay)

    def receive_eof(self) -> Refused:
        return Refused("it closed the connection without a response")

    def give_up(self) -> Refused:
        return STALLED

    def take_leftover(self) -> bytes:
        return b""

    def dataReceived(self, data: bytes) -> None:
        if not self.has_ended:
            self._take(self._core.receive_data(data))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.has_ended = self.is_lost = True
        self._arrived.notify(None)

    def _take(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, ResponseHead) and not event.informational:
                self._head = event
            elif isinstance(event, Data):
                self.body += event.data
            elif isinstance(event, EndOfMessage | Failed):
                self.has_ended = True
                self.is_complete = isinstance(event, EndOfMessage)
        if self.has_piece:
            self._arrived.notify(None)

    @property
    def has_piece(self) -> bool:
        return self.has_ended or len(self.body) >= PIECE_BYTES

    def when_piece(self) -> Deferred[None]:
        return self._arrived.wait()


class Downloader:
    """Makes single attempts, each at the next of the agent's nodes."""

    def __init__(self, token: FleetToken, reactor: IReactorTCP, clock: IReactorTime) -> None:
        self._token = token
        self._reactor = reactor
        self._clock = clock
        self._attempts = 0

    @property
    def node_count(self) -> int:
        return len(make_dial_settings(self._token.joined.connect, "", self._token.environment))

    def use_next_node(self) -> None:
        self._attempts += 1

    async def read(self, version: str, name: str) -> bytes:
        """Return a small file; otherwise like :meth:`stream`."""
        content = bytearray()

        async def store(piece: bytes) -> None:
            content.extend(piece)

        await self._download(version, name, 0, None, store)
        return bytes(content)

    async def stream(self, version: str, name: str, start: int, size: int, store: Sink) -> None:
        """Pass a file to ``store``, from the byte ``start`` on.

        :raises BadRelease: the file is larger than ``size``.
        :raises PicoError: the download has failed, and may be continued after the bytes that ``store`` has got.
        """
        await self._download(version, name, start, size, store)

    async def _download(self, version: str, name: str, start: int, size: int | None, store: Sink) -> None:
        try:
            await try_with_token(self._token.get, partial(self._get, version, name, start, size, store))
        except DialError:
            self.use_next_node()
            raise

    async def _get(self, version: str, name: str, start: int, size: int | None, store: Sink, token: str) -> None:
        nodes = make_dial_settings(self._token.joined.connect, "", self._token.environment)
        node = nodes[self._attempts % len(nodes)]
        get = _Get(node.url, download_path(version, name), token, start)
        head, transport = await NodeClient(node, reactor=self._reactor, clock=self._clock).exchange(get)
        hand_over(transport, get)
        limit = MAX_MANIFEST_BYTES if size is None else size
        is_slow = False
        try:
            position = _position_of(head, name, start, size)
            while not is_slow and (get.body or not get.has_ended):
                if not get.has_piece:
                    arrived = get.when_piece().addTimeout(PIECE_TIMEOUT, self._clock)
                    transport.resumeProducing()
                    try:
                        await arrived
                    except DeferredTimeout:
                        is_slow = True  # What has arrived is still stored, so that every attempt makes progress.
                piece = bytes(get.body)
                get.body = bytearray()
                if position + len(piece) > limit:
                    raise BadRelease(f"the node sends more than the {limit} bytes that {name} may have")
                if not get.has_ended:
                    transport.pauseProducing()
                await store(piece[max(start - position, 0) :])
                position += len(piece)
        finally:
            if not get.is_lost:  # A TLS connection cannot be aborted after its end.
                transport.abortConnection()
        if is_slow or not get.is_complete or position < (size or 0):
            raise DialError(f"the download of {name} {'is too slow' if is_slow else 'was interrupted'}")


def _position_of(head: ResponseHead, name: str, start: int, size: int | None) -> int:
    """Return where in the file a response begins. A proxy may ignore the range, or respond with a page of its own.

    :raises DialError: the response cannot continue the file.
    """
    if head.status == 206:
        sent = re.match(rb"bytes ([0-9]{1,15})-", header_value(head.headers, b"content-range"))
        if (position := int(sent[1]) if sent else start) <= start:
            return position
    elif size is None or head.framing in (Framing.CHUNKED, Framing.EOF) or head.content_length >= size:
        return 0
    raise DialError(f"the response does not have the requested part of {name}; check the proxies before the node")
