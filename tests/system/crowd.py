"""Many clients that never retry, and compare every byte: short requests, event streams and WebSockets.

The service has to echo the body of ``POST /echo``, and to answer a GET with ``NAME: GET TARGET`` or ``GET TARGET``.
Event streams and WebSockets need :mod:`tests.system.lean_service`.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import attrs
from websockets.asyncio.client import connect
from websockets.exceptions import WebSocketException

from tests.system.http_client import AsyncClient, Broken, Malformed, Response

#: Minimum number of requests in tests of rolling upgrades. ``make compat`` sends 100,000.
REQUESTS = int(os.environ.get("ROLLING_REQUESTS", "1000"))
IS_LARGE = REQUESTS >= 100_000

#: Requests per second of each crowd; 0 = unlimited. Small tests leave CPU time to those that run at the same time.
RATE = 0 if IS_LARGE else 100

#: Number of responses to each crowd between two steps of a plan.
RESPONSES = 200 if IS_LARGE else 50

#: Number and interval (in seconds) of the events of a stream, and of the messages of a WebSocket.
TICKS = 30
EVERY = 0.15

#: Timeout for a response, in seconds.
_TIMEOUT = 60.0

#: Request bodies are parts of this.
_RANDOM = os.urandom(40_000)


class Failed(Exception):
    """Raised for an incomplete or unexpected response."""


@attrs.frozen
class Failure:
    """A failed request.

    :ivar began: when it started, by :func:`time.monotonic`.
    :ivar ended: when it failed.
    """

    what: str
    began: float
    ended: float


async def _ask(connection: AsyncClient, request: bytes) -> Response:
    """Send a request, and return its response.

    :raises Failed: the status is not 200, or further bytes follow the response.
    """
    await connection.send(request)
    response = await connection.response()
    surplus = len(connection.incoming.buffer)
    if response.status != 200 or surplus:
        raise Failed(f"status {response.status}, {surplus} bytes too many: {response.body[:200]!r}")
    return response


class Crowd:
    """Clients that send requests until they are stopped.

    :ivar counts: successful requests by kind: get, post, stream, websocket.
    :ivar failures: failed requests.
    """

    def __init__(
        self,
        port: int,
        *,
        host: str = "127.0.0.1",
        clients: int = 32,
        streams: int = 8,
        websockets: int = 8,
        endpoints: Sequence[str] = ("e",),
        keep_alive: bool = True,
        is_strict: bool = False,
        methods: Sequence[str] = ("GET", "GET", "POST"),
        max_failures: int = 20,
        rate: float = 0.0,
        tls: ssl.SSLContext | None = None,
        authorization: Callable[[], str] | None = None,
        name: str = "",
    ) -> None:
        """:param endpoints: used in turn. Each has a counterpart for WebSockets, whose name ends with ``-ws``.
        :param keep_alive: whether clients reuse connections.
        :param is_strict: whether it is a failure if an idle connection ends without ``Connection: close``.
        :param methods: used in turn. Nodes and load balancers may repeat a GET if a connection fails, but no POST.
        :param max_failures: stop after this many failures.
        :param rate: GET and POST requests per second; 0 = unlimited.
        :param authorization: returns the header for the next request.
        :param name: begins the targets of requests, so that a service can tell several crowds apart.
        """
        self._host = host
        self._port = port
        self._sizes = (clients, streams, websockets)
        self._endpoints = endpoints
        self._keep_alive = keep_alive
        self._is_strict = is_strict
        self._methods = methods
        self._max_failures = max_failures
        self._interval = clients / rate if rate else 0.0
        self._tls = tls
        self._authorization = authorization
        self._name = name
        self._stopping = False
        self.counts: Counter[str] = Counter()
        self.failures: list[Failure] = []
        self.seconds = 0.0
        #: The seconds that the slowest GET or POST has taken.
        self.slowest = 0.0
        #: The longest time without a successful GET or POST, in seconds.
        self.gap = 0.0
        self._last_success = 0.0

    @classmethod
    def of_requests(cls, port: int, clients: int, rate: float = RATE, **options: Any) -> Crowd:
        """Return a strict crowd without event streams and WebSockets."""
        return cls(port, clients=clients, streams=0, websockets=0, is_strict=True, rate=rate, **options)

    @property
    def wrong(self) -> list[str]:
        """The failed requests, each with its reason."""
        return [failure.what for failure in self.failures]

    @property
    def size(self) -> int:
        """Number of clients."""
        return sum(self._sizes)

    @property
    def served(self) -> int:
        """Successful GET and POST requests."""
        return self.counts["get"] + self.counts["post"]

    @property
    def has_given_up(self) -> bool:
        """Whether there were too many failures to continue."""
        return len(self.failures) >= self._max_failures

    async def run(self, plan: Callable[[], Awaitable[None]], at_least: int) -> None:
        """Send requests while ``plan`` runs, and then until ``at_least`` have succeeded."""
        began = time.monotonic()
        self._last_success = began
        clients, streams, websockets = self._sizes
        tasks = [
            *(asyncio.create_task(self._client(number)) for number in range(clients)),
            *(asyncio.create_task(self._again("stream", self._stream, number)) for number in range(streams)),
            *(asyncio.create_task(self._again("websocket", self._websocket, number)) for number in range(websockets)),
        ]
        try:
            await plan()
            while self.served < at_least and not self.has_given_up:
                await asyncio.sleep(0.02)
        finally:
            self._stopping = True
            await asyncio.gather(*tasks)
            self.seconds = time.monotonic() - began

    async def until(self, served: int) -> None:
        """Wait for a number of further successful requests, or too many failures."""
        wanted = self.served + served
        while self.served < wanted and not self.has_given_up:
            await asyncio.sleep(0.02)

    def summary(self, what: str) -> str:
        """Format the results."""
        counts = self.counts
        return (
            f"{what}: {counts['get']} GETs, {counts['post']} POSTs, {counts['stream']} event streams, "
            f"{counts['websocket']} WebSockets served in {self.seconds:.0f} s, {self.served / self.seconds:.0f} "
            f"requests/s, the slowest in {self.slowest:.2f} s, {len(self.failures)} failed"
        )

    async def _again(self, kind: str, once: Callable[[str], Awaitable[None]], number: int) -> None:
        endpoint = self._endpoints[number % len(self._endpoints)]
        while not self._stopping and not self.has_given_up:
            await self._try(kind, f"{kind} of {endpoint}", lambda: once(endpoint))

    async def _try(self, kind: str, what: str, call: Callable[[], Awaitable[None]]) -> bool:
        began = time.monotonic()
        try:
            async with asyncio.timeout(_TIMEOUT):
                await call()
        except (Failed, Broken, Malformed, OSError, TimeoutError, WebSocketException) as error:
            self.failures.append(Failure(f"{what}: {error!r}", began, time.monotonic()))
            # Limits the rate of failures if no connection can be made.
            await asyncio.sleep(0.02)
            return False
        self.counts[kind] += 1
        if kind in ("get", "post"):
            now = time.monotonic()
            self.slowest = max(self.slowest, now - began)
            self.gap = max(self.gap, now - self._last_success)
            self._last_success = now
        return True

    async def _connect(self) -> AsyncClient:
        return AsyncClient(*await asyncio.open_connection(self._host, self._port, ssl=self._tls))

    def _headers(self, endpoint: str) -> dict[str, str]:
        authorization = {"Authorization": self._authorization()} if self._authorization is not None else {}
        return {"x-pico-endpoint": endpoint, **authorization}

    def _head(self, target: str, endpoint: str) -> str:
        """The part of a request behind its method, without the empty line."""
        lines = "".join(f"{name}: {value}\r\n" for name, value in self._headers(endpoint).items())
        return f"{target} HTTP/1.1\r\nHost: h\r\n{lines}"

    async def _client(self, number: int) -> None:
        connection: AsyncClient | None = None

        def disconnect() -> None:
            nonlocal connection
            if connection is not None:
                connection.close()
            connection = None

        count = 0
        # The clients take turns, so that requests are in flight at all times.
        began = time.monotonic() + self._interval * number / self._sizes[0]
        while not self._stopping and not self.has_given_up:
            await asyncio.sleep(max(0.0, began + count * self._interval - time.monotonic()))
            method = self._methods[count % len(self._methods)]
            count += 1
            endpoint = self._endpoints[(number + count) % len(self._endpoints)]
            name = f"{self._name}{number}-{count}"
            head = self._head(f"/{name}" if method == "GET" else f"/echo?{name}", endpoint)
            if not self._keep_alive:
                head += "Connection: close\r\n"
            if method == "GET":
                kind = "get"
                request = f"GET {head}\r\n".encode()
                expected = f"GET /{name}\n".encode()
            else:
                kind = "post"
                size = 1 + (count * 977) % 30_000 if count % 9 else 10
                expected = _RANDOM[number : number + size]
                request = f"POST {head}Content-Length: {size}\r\n\r\n".encode() + expected

            async def once(request: bytes = request, expected: bytes = expected, kind: str = kind) -> None:
                nonlocal connection
                if connection is not None and connection.has_ended and not self._is_strict:
                    disconnect()
                if connection is None:
                    connection = await self._connect()
                response = await _ask(connection, request)
                body = response.body.split(b": ", 1)[-1] if kind == "get" else response.body
                if body != expected:
                    raise Failed("unexpected body")
                if not (response.keep_alive and self._keep_alive):
                    disconnect()

            if not await self._try(kind, f"{method} {name} of {endpoint}", once):
                disconnect()
        disconnect()

    async def _stream(self, endpoint: str) -> None:
        connection = await self._connect()
        try:
            target = f"/ticks?n={TICKS}&every={round(EVERY * 1000)}"
            response = await _ask(connection, f"GET {self._head(target, endpoint)}\r\n".encode())
            if response.body != b"".join(b"data: %d\n\n" % number for number in range(TICKS)):
                raise Failed(f"events are missing: {response.body!r}")
        finally:
            connection.close()

    async def _websocket(self, endpoint: str) -> None:
        async with connect(
            f"{'ws' if self._tls is None else 'wss'}://{self._host}:{self._port}/",
            ssl=self._tls,
            additional_headers=self._headers(f"{endpoint}-ws"),
            compression=None,
            ping_interval=None,
            proxy=None,
            open_timeout=_TIMEOUT,
        ) as websocket:
            for number in range(TICKS):
                message = _RANDOM[number : number + 500]
                await websocket.send(message)
                if await websocket.recv() != message:
                    raise Failed("unexpected message")
                await asyncio.sleep(EVERY)


def under_load(plan: Callable[[], Awaitable[None]], *crowds: Crowd) -> None:
    """Run all crowds while ``plan`` runs."""

    async def run() -> None:
        ended = asyncio.Event()

        async def wait() -> None:
            await ended.wait()

        running = [asyncio.create_task(crowd.run(wait, at_least=0)) for crowd in crowds]
        try:
            await plan()
        finally:
            ended.set()
            await asyncio.gather(*running)

    asyncio.run(run())
