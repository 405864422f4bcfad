"""Opens asyncio connections to nodes, and through nodes to the services of endpoints."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Sequence
from math import inf
from typing import Any, Generic, TypeVar, cast
from urllib.parse import quote

import attrs

from pico import __version__
from pico.base.names import HALF_CLOSE, TENANT_RULE, is_tenant
from pico.config.addresses import NodeURL
from pico.config.sections import ClientTLS
from pico.dialing.core import SLOW_NODE_TIMEOUT, TOKEN_TIMEOUT, TokenPlan
from pico.dialing.post import NodeRequest
from pico.errors import ConfigError, PicoError, describe_errno
from pico.net.attempts import AddressOrder, DialAttempt, limit_segments
from pico.net.blocking_tls import advice_for, default_context, describe_tls_error
from pico.net.find_proxy import Proxy, ProxyResponseReader
from pico.tunnel.endpoint import machine_name
from pico.tunnel.handshake import (
    NOT_IN_HEADER,
    STALLED,
    TCP_PATH,
    Accepted,
    DialError,
    Refused,
    Stalled,
    Upgrade,
    head_lines,
    is_valid_header_value,
)
from pico.wire.http1.headers import HeaderCache
from pico.wire.jwt import only_tenant
from pico.wire.websocket.connection import END, GOING_AWAY, Bytes, ByteStream, Notice, Side
from pico.wire.websocket.handshake import KEY_SIZE, make_key

_log = logging.getLogger("pico")

#: Seconds after which the next address of a name is tried as well (RFC 8305 section 5).
_ATTEMPT_DELAY = 0.25

#: The maximum number of a name's addresses at which one request tries a handshake.
_MAX_HANDSHAKES = 4

_Message = TypeVar("_Message")
_Opened = TypeVar("_Opened", bound=asyncio.Protocol)


@attrs.frozen
class DialSettings:
    """How to connect to nodes.

    :ivar urls: the URLs of the nodes, which are used in turn.
    :ivar token: the token, or a function or coroutine function that returns the newest token.
    :ivar token_interval: seconds after which to read the token again, however long it is valid.
    :ivar timeout: the timeout for one attempt to connect, in seconds.
    :ivar keepalive: see :class:`pico.aio.tunnel.AsyncioTunnel`.
    :ivar tls: makes the context for ``https`` URLs.
    :ivar find_proxy: returns the HTTP proxy for a node.
    :ivar tls_settings: the settings that ``tls`` uses, for error messages.
    :ivar pacing: see :class:`pico.aio.tunnel.AsyncioTunnel`, like ``bbr``.
    :ivar segment_size: see :class:`pico.net.attempts.DialAttempt`.
    """

    urls: Sequence[NodeURL]
    token: str | Callable[[], str | Awaitable[str]] = attrs.field(default="", repr=False)
    tenant: str = ""
    timeout: float = 30.0
    keepalive: tuple[float, float] = (5.0, 5.0)
    tls: Callable[[], ssl.SSLContext] = default_context
    find_proxy: Callable[[NodeURL], Proxy | None] = lambda url: None
    token_interval: float = inf
    tls_settings: ClientTLS = attrs.field(factory=ClientTLS)
    pacing: bool = True
    bbr: bool = True
    segment_size: int = 0


def describe(error: Exception) -> str:
    """Return the message of a Pico error, but only the type of any other error, whose message might contain a
    secret.
    """
    return str(error) if isinstance(error, PicoError) else type(error).__name__


def _describe(error: OSError, tls: ClientTLS, setting: str) -> str:
    """Describe why connecting failed, more briefly than asyncio, which lists an error number for each address it tried.

    :param setting: the name of the TLS section; empty if the connection has no settings.
    """
    if isinstance(error, ssl.SSLError):
        verified = "certificate verify failed: " if isinstance(error, ssl.SSLCertVerificationError) else ""
        return "; ".join(filter(None, (f"TLS: {verified}{describe_tls_error(error)}", advice_for(error, tls, setting))))
    # The numbers of failed name lookups mean something else than those of other errors.
    numbers = [] if isinstance(error, socket.gaierror) else re.findall(r"\[(?:Errno|WinError) (\d+)\]", str(error))
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if numbers:
        return describe_errno(int(numbers[-1]), error.strerror or "")
    return error.strerror or str(error)


class TokenSource:
    """Provides a program's current token, and reads the token again before it expires."""

    def __init__(self, read: str | Callable[[], str | Awaitable[str]], interval: float) -> None:
        """:param interval: the seconds after which the token is read again, however long it is valid."""
        self._changed = asyncio.Event()
        self._plan = TokenPlan(interval)
        self._read = read

    async def get(self) -> str:
        """Read the token.

        :raises ConfigError: the token is not valid in an HTTP header.
        """
        answer = self._read if isinstance(self._read, str) else self._read()
        if not isinstance(answer, str):
            async with asyncio.timeout(TOKEN_TIMEOUT):
                answer = await answer
        if not is_valid_header_value(answer):
            raise ConfigError(f"the token {NOT_IN_HEADER}")
        if self._plan.use(answer, asyncio.get_running_loop().time(), time.time()):
            self._changed.set()
        return answer

    async def watch(self, renewed: Callable[[], None]) -> None:
        """Read the token again whenever that is due, and call ``renewed`` each time the token has changed."""
        now = asyncio.get_running_loop().time
        while True:
            self._changed.clear()
            delay = self._plan.next_read(now())
            try:
                async with asyncio.timeout(delay if delay < inf else None):
                    await self._changed.wait()
            except TimeoutError:
                await self._read_again(renewed)

    async def _read_again(self, renewed: Callable[[], None]) -> None:
        former = self._plan.text
        problem = ""
        try:
            if await self.get() != former and former:
                renewed()
        except Exception as error:
            problem = f", and there is no new one: {describe(error)}"
        warning = self._plan.warning(asyncio.get_running_loop().time())
        if warning:
            _log.warning("%s%s", warning, problem)


class NodeClient:
    """Opens WebSocket connections to nodes. If a node refuses or does not respond, the next node is tried."""

    def __init__(self, settings: DialSettings, order: AddressOrder | None = None) -> None:
        self.settings = settings
        self._order = order or AddressOrder()
        self._cache = HeaderCache(size=64)
        self._next = 0
        self._tls: ssl.SSLContext | None = None
        self.token = TokenSource(settings.token, settings.token_interval)

    async def watch(self, renewed: Callable[[], None]) -> None:
        """Keep the token up to date, and call ``renewed`` each time it has changed."""
        await self.token.watch(renewed)

    async def request(
        self,
        path: str,
        offered: frozenset[str],
        start: Callable[[Accepted, NodeURL], _Opened],
        *,
        with_detail: bool = False,
        lines: Sequence[bytes] = (),
    ) -> _Opened:
        """Open a WebSocket to the first node that accepts it.

        :param offered: the capabilities to offer to the node.
        :param start: called after the upgrade; returns the protocol that takes over the connection.
        :param with_detail: see :class:`~pico.tunnel.handshake.Upgrade`.
        :param lines: further header lines.
        :raises DialError: all nodes failed; the error is the last node's.
        :raises ConfigError: a setting cannot be used.
        """
        return await self._upgrade(await self.token.get(), path, offered, start, with_detail, lines)

    async def _upgrade(
        self,
        token: str,
        path: str,
        offered: frozenset[str],
        start: Callable[[Accepted, NodeURL], _Opened],
        with_detail: bool,
        lines: Sequence[bytes],
    ) -> _Opened:
        tenant = self.settings.tenant
        if not is_tenant(tenant):
            raise ConfigError(f"the tenant must be {TENANT_RULE}")
        if path.startswith(TCP_PATH):
            # A node that refuses the token would otherwise offer the public endpoint of the same name.
            tenant = tenant or only_tenant(token)

        async def ask(url: NodeURL, attempt: DialAttempt) -> _Opened:
            head = head_lines(url, offered, token=token, tenant=tenant, version=__version__, machine=machine_name())
            key = make_key(os.urandom(KEY_SIZE))
            upgrade = Upgrade(url.target(path), [*head, *lines], key, self._cache, offered, with_detail=with_detail)
            outcome, transport = await self.exchange(url, upgrade, attempt)
            if isinstance(outcome, Refused):
                transport.close()
                raise outcome.error(url)
            opened = start(outcome, url)
            transport.set_protocol(opened)
            opened.connection_made(transport)
            leftover = upgrade.take_leftover()
            if leftover:
                opened.data_received(leftover)
            transport.resume_reading()
            return opened

        return await self.try_each(ask)

    async def try_each(self, ask: Callable[[NodeURL, DialAttempt], Awaitable[_Message]]) -> _Message:
        """Ask one node after the other, and return the first result. After a failed handshake, the node's other
        addresses come first.

        :raises DialError: all nodes failed; the error is the last node's.
        """
        settings = self.settings
        urls = settings.urls
        error: DialError | None = None
        for left in reversed(range(len(urls))):
            url = urls[self._next % len(urls)]
            self._next += 1
            timeout = min(settings.timeout, SLOW_NODE_TIMEOUT) if left else settings.timeout
            tried: list[str] = []
            for _ in range(_MAX_HANDSHAKES):
                attempt = DialAttempt(self._order, settings.segment_size, tried)
                earlier = error
                try:
                    async with asyncio.timeout(timeout):
                        return await ask(url, attempt)
                except DialError as failed:
                    error = failed
                except TimeoutError:
                    reason = f"cannot connect to {url.text}: no answer within {timeout:g}s"
                    if attempt.address and url.secure:
                        error = Stalled(reason, attempt.address)
                    else:
                        error = DialError(reason)
                except OSError as failed:
                    reason = _describe(failed, settings.tls_settings, "connect.tls")
                    advice = f"; {url.advice_if_refused}" if reason == "connection refused" else ""
                    error = DialError(f"cannot connect to {url.text}: {reason}{advice}")
                if tried and not attempt.address:
                    error = earlier  # A failed handshake says more than an unreachable address.
                if not attempt.has_alternative:
                    break
                tried.append(attempt.address)
        raise error or DialError("there is no node to connect to")

    async def exchange(
        self, url: NodeURL, request: NodeRequest[_Message], attempt: DialAttempt
    ) -> tuple[_Message | Refused, asyncio.Transport]:
        """Connect to one node, through an HTTP proxy and TLS if needed, and send a request.

        :return: the outcome, and the paused transport, which the caller must hand over or close.
        """
        outcome: _Message | Refused = STALLED
        reply: _Reply[_Message | Refused] = _Reply(request.receive_data)
        try:
            transport = await self._connect_to(url, reply, attempt)
            outcome = await reply.ask(request.request) or request.receive_eof()
        finally:
            attempt.end(reached_node=not isinstance(outcome, Refused) or outcome.is_from_node)
        return outcome, transport

    async def _connect_to(self, url: NodeURL, reply: asyncio.Protocol, attempt: DialAttempt) -> asyncio.Transport:
        if url.secure and self._tls is None:
            self._tls = self.settings.tls()
        tls = self._tls if url.secure else None
        proxy = self.settings.find_proxy(url)
        if proxy is None:
            return await _connect(reply, url.host, url.port, tls, attempt)
        transport = await _through_proxy(proxy, url, attempt)
        transport.set_protocol(reply)
        if tls is not None:
            secure = await asyncio.get_running_loop().start_tls(transport, reply, tls, server_hostname=url.host)
            transport = cast(asyncio.Transport, secure)
        reply.connection_made(transport)
        return transport


async def _connect(
    protocol: asyncio.Protocol, host: str, port: int, tls: ssl.SSLContext | None, attempt: DialAttempt
) -> asyncio.Transport:
    """Connect to the first address of a name that accepts. asyncio can do that too, but not in a given order."""
    loop = asyncio.get_running_loop()
    left = attempt.sort(await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM), lambda each: str(each[4][0]))
    pending: set[asyncio.Task[None]] = set()
    winner: list[socket.socket] = []

    async def dial(family: int, address: tuple[Any, ...]) -> None:
        # asyncio turns off Nagle's algorithm only if the socket names its protocol.
        made = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            made.setblocking(False)
            limit_segments(made, attempt.segment_size)
            await loop.sock_connect(made, address)
            if not winner:
                winner.append(made)
                attempt.address = address[0]
        finally:
            if made not in winner:
                made.close()

    try:
        while not winner:
            if left:
                family, *_, address = left.pop(0)
                pending.add(loop.create_task(dial(family, address)))
            delay = _ATTEMPT_DELAY if left else None
            done, pending = await asyncio.wait(pending, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
            errors = [error for task in done if (error := task.exception())]
            if not (winner or left or pending):
                raise errors[0]
    except BaseException:
        for made in winner:
            made.close()
        raise
    finally:
        for task in pending:
            task.add_done_callback(lambda task: task.cancelled() or task.exception())  # Else asyncio logs the error.
            task.cancel()
    name = host if tls is not None else None
    return (await loop.create_connection(lambda: protocol, sock=winner[0], ssl=tls, server_hostname=name))[0]


async def _through_proxy(proxy: Proxy, url: NodeURL, attempt: DialAttempt) -> asyncio.Transport:
    """Open a connection to a node through an HTTP proxy with CONNECT. The node sends nothing until it gets a request.

    :raises DialError: the proxy is unreachable or refuses the connection.
    """
    address = proxy.address
    reply = _Reply(ProxyResponseReader(proxy, url.port).receive_data)
    try:
        tls = default_context() if address.scheme == "https" else None
        transport = await _connect(reply, address.host, address.port, tls, attempt)
        problem = await reply.ask(proxy.request(url.host, url.port))
    except OSError as error:
        raise DialError(f"proxy {address}: {_describe(error, ClientTLS(), '')}") from error
    if problem != "":
        transport.abort()
        raise DialError(f"proxy {address}: {problem or 'it closed the connection without a response'}")
    transport.resume_reading()
    return transport


class _Reply(asyncio.Protocol, Generic[_Message]):
    """A protocol that sends one request and reads the reply, then pauses the transport for another protocol to take
    over.
    """

    def __init__(self, receive_data: Callable[[bytes], _Message | None]) -> None:
        """:param receive_data: returns the reply once it is complete."""
        self._receive_data = receive_data
        #: Why the connection was lost. In the future, asyncio would log it if a failed handshake prevents :meth:`ask`.
        self._error: Exception | None = None
        self._received: asyncio.Future[_Message | None] = asyncio.get_running_loop().create_future()

    async def ask(self, request: bytes) -> _Message | None:
        """Send a request and return the reply, or ``None`` if the connection closes first. Cancelling aborts the
        connection.
        """
        try:
            self._transport.write(request)
            message = await self._received
            if self._error is not None:
                raise self._error
            return message
        except BaseException:
            self._transport.abort()
            raise

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        message = None if self._received.done() else self._receive_data(data)
        if message is not None:
            self._transport.pause_reading()
            self._received.set_result(message)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._received.done():
            self._error = exc
            self._received.set_result(None)


async def open_connection(client: NodeClient, endpoint: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to the service of an endpoint.

    :raises DialError: the node or the service cannot be reached; the message gives the reason.
    """
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(loop=loop)
    protocol = asyncio.StreamReaderProtocol(reader, loop=loop)
    socket = await client.request(
        TCP_PATH + quote(endpoint, safe=""),
        frozenset({HALF_CLOSE}),
        lambda accepted, _: WebSocket(accepted, protocol),
        with_detail=True,
    )
    return reader, asyncio.StreamWriter(socket, protocol, reader, loop)


class WebSocket(asyncio.Transport, asyncio.Protocol):
    """Carries a byte stream over a WebSocket: a protocol towards the node, and a transport for the application's
    protocol.
    """

    def __init__(self, accepted: Accepted, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._closing = False
        self._half_closes = HALF_CLOSE in accepted.capabilities
        #: Whether the node has yet to announce its end. A node that supports half-close always does.
        self._awaits_end = self._half_closes
        self._protocol = protocol
        self._stream = ByteStream(Side.CLIENT, masks=os.urandom)

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._below = cast(asyncio.Transport, transport)
        self._protocol.connection_made(self)

    def data_received(self, data: bytes) -> None:
        for event in self._stream.receive_data(data):
            if isinstance(event, Bytes):
                self._protocol.data_received(event.data)
            elif not isinstance(event, Notice):
                self._closing = True
                self._below.close()
            elif event.text == END and self._half_closes:
                self._awaits_end = False
                if not self._protocol.eof_received():
                    self.close()
        replies = self._stream.data_to_send()
        if replies:
            self._below.write(replies)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is None and self._awaits_end and not self._closing:
            exc = ConnectionResetError("the connection was cut, at the node or on the way to it")
        self._closing = True
        self._protocol.connection_lost(exc)

    # asyncio.Transport

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name not in ("peername", "sockname"):
            return default
        return self._below.get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if data and not self._closing:
            self._below.write(self._stream.send(bytes(data)))

    def can_write_eof(self) -> bool:
        return self._half_closes

    def write_eof(self) -> None:
        """Close the sending direction, or the whole connection if the node does not support half-close."""
        if not self._half_closes:
            self.close()
        elif not self._closing:
            self._below.write(self._stream.notify(END))

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        """Close after sending what was written."""
        if not self._closing:
            self._closing = True
            self._below.write(self._stream.close(GOING_AWAY))
            self._below.close()

    def abort(self) -> None:
        self._closing = True
        self._below.abort()

    def pause_reading(self) -> None:
        self._below.pause_reading()

    def resume_reading(self) -> None:
        self._below.resume_reading()

    def get_write_buffer_size(self) -> int:
        return self._below.get_write_buffer_size()
