"""HTTP/1.1 and HTTP/2 clients with the same interface. Neither repeats a request that a node may have processed."""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Mapping

import attrs
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from tests.system.http_client import AsyncClient, Broken

#: A stopping node closes HTTP/1.1 connections that have been idle for three seconds. A request that is sent at that
#: moment is lost with any server, so clients do not reuse a connection that has been idle for this many seconds.
_MAX_IDLE_SECONDS = 1.0

#: Clients open a new connection after this many requests, so that restarted nodes get clients again.
_REQUESTS_PER_CONNECTION = 100

_GOAWAY = 7
_WINDOW_BYTES = 1 << 22


@attrs.frozen
class Request:
    method: str
    host: str
    target: str
    headers: Mapping[str, str]
    body: bytes = b""


@attrs.define
class Reply:
    """A complete response. The names of its headers are in lower case."""

    status: int = 0
    headers: list[tuple[str, str]] = attrs.Factory(list)
    body: bytes = b""

    def header(self, name: str) -> str:
        return dict(self.headers).get(name, "")


class HTTP1Client:
    """Sends one request at a time, and reuses its connection."""

    def __init__(self, port: int, tls: ssl.SSLContext | None, host: str = "127.0.0.1") -> None:
        self._host = host
        self._port = port
        self._tls = tls
        self._client: AsyncClient | None = None
        self._requests = 0
        self._last_used = 0.0

    async def send(self, request: Request) -> Reply:
        if time.monotonic() - self._last_used > _MAX_IDLE_SECONDS or self._requests >= _REQUESTS_PER_CONNECTION:
            self.close()
        if self._client is None:
            self._client = AsyncClient(*await asyncio.open_connection(self._host, self._port, ssl=self._tls))
        length = {"content-length": len(request.body)} if request.method == "POST" else {}
        headers = {"host": request.host, **request.headers, **length}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        try:
            await self._client.send(
                f"{request.method} {request.target} HTTP/1.1\r\n{lines}\r\n".encode() + request.body
            )
            response = await self._client.response(request.method)
        except BaseException:
            self.close()
            raise
        self._requests += 1
        self._last_used = time.monotonic()
        if not response.keep_alive:
            self.close()
        return Reply(response.status, response.headers, response.body)

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
        self._client = None
        self._requests = 0


class _Unprocessed(Exception):
    """The node has declared that it did not process a request (RFC 9113, section 8.7)."""


@attrs.define
class _Stream:
    unsent: bytes
    done: asyncio.Future[Reply]
    reply: Reply = attrs.Factory(Reply)
    pieces: list[bytes] = attrs.Factory(list)


class _HTTP2Connection(asyncio.Protocol):
    """One HTTP/2 connection, which closes itself when it is retired and its last response has arrived."""

    def __init__(self) -> None:
        self._h2 = H2Connection(H2Configuration(header_encoding="ascii"))
        self._buffer = bytearray()
        self._streams: dict[int, _Stream] = {}
        self.is_retired = False

    def connection_made(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._h2.initiate_connection()
        self._h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self._h2.increment_flow_control_window(_WINDOW_BYTES)
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_retired = True
        for stream_id in list(self._streams):
            self._end(stream_id, Broken(f"the HTTP/2 connection was closed: {exc!r}"))

    def send(self, request: Request) -> asyncio.Future[Reply]:
        stream_id = self._h2.get_next_available_stream_id()
        pseudo = {":method": request.method, ":scheme": "https", ":authority": request.host, ":path": request.target}
        self._h2.send_headers(stream_id, [*pseudo.items(), *request.headers.items()], end_stream=not request.body)
        stream = self._streams[stream_id] = _Stream(request.body, asyncio.get_running_loop().create_future())
        self.is_retired = stream_id > 20 * _REQUESTS_PER_CONNECTION
        self._flush()
        return stream.done

    def retire(self) -> None:
        self.is_retired = True
        self._flush()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= (size := 9 + int.from_bytes(self._buffer[:3])):
            frame = bytes(self._buffer[:size])
            del self._buffer[:size]
            # h2 accepts no frames after GOAWAY, although the streams that the node has accepted continue.
            if frame[3] == _GOAWAY:
                self.is_retired = True
                for stream_id in [each for each in self._streams if each > int.from_bytes(frame[9:13])]:
                    self._end(stream_id, _Unprocessed())
            else:
                for event in self._h2.receive_data(frame):
                    self._handle(event)
        self._flush()

    def _handle(self, event: events.Event) -> None:
        stream = self._streams.get(getattr(event, "stream_id", 0))
        if stream is None:
            return
        if isinstance(event, events.ResponseReceived):
            stream.reply = Reply(int(dict(event.headers)[":status"]), list(event.headers))
        elif isinstance(event, events.DataReceived):
            stream.pieces.append(event.data)
            self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, events.StreamEnded):
            stream.reply.body = b"".join(stream.pieces)
            self._end(event.stream_id, None)
        elif isinstance(event, events.StreamReset):
            is_refused = event.error_code == ErrorCodes.REFUSED_STREAM
            self._end(event.stream_id, _Unprocessed() if is_refused else Broken(f"reset: {event.error_code!r}"))

    def _end(self, stream_id: int, error: Exception | None) -> None:
        stream = self._streams.pop(stream_id)
        if stream.done.cancelled():
            return
        if error is None:
            stream.done.set_result(stream.reply)
        else:
            stream.done.set_exception(error)

    def _flush(self) -> None:
        if self._transport.is_closing():
            return
        for stream_id, stream in self._streams.items():
            while stream.unsent and (size := min(self._h2.local_flow_control_window(stream_id), 16_384)) > 0:
                piece, stream.unsent = stream.unsent[:size], stream.unsent[size:]
                self._h2.send_data(stream_id, piece, end_stream=not stream.unsent)
        self._transport.write(self._h2.data_to_send())
        if self.is_retired and not self._streams:
            self._transport.close()


class HTTP2Client:
    """Sends concurrent requests over one connection.

    Like a browser, the client sends a request again if the node declares that it has not processed the request. The
    service's counts show whether that declaration was true.

    :ivar resent: the number of such requests.
    """

    def __init__(self, port: int, tls: ssl.SSLContext) -> None:
        self._port = port
        self._tls = tls
        self._connection: _HTTP2Connection | None = None
        self._connecting = asyncio.Lock()
        self.resent = 0

    async def send(self, request: Request) -> Reply:
        while True:
            async with self._connecting:
                while self._connection is None or self._connection.is_retired:
                    _, self._connection = await asyncio.get_running_loop().create_connection(
                        _HTTP2Connection, "127.0.0.1", self._port, ssl=self._tls
                    )
                reply = self._connection.send(request)
            try:
                return await reply
            except _Unprocessed:
                self.resent += 1

    def close(self) -> None:
        if self._connection is not None:
            self._connection.retire()
