"""The clients of the soak test. Each operation has a unique number, and its client compares every byte."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import hashlib
import itertools
import socket
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from websockets.asyncio.client import connect

from tests.soak import bodies
from tests.soak.cluster import USER, Cluster
from tests.soak.connections import HTTP1Client, HTTP2Client, Reply, Request
from tests.soak.customers import SERVICES
from tests.soak.login import log_in
from tests.soak.managed import PRIVATE
from tests.soak.verdict import Ledger

#: The timeout of an operation. It is long, because a slow machine is not a failure.
_TIMEOUT_SECONDS = 60.0
_DATAGRAM_TIMEOUT_SECONDS = 5.0

#: The test ends early after this many failures.
_MAX_FAILURES = 50

_HTTPClient = HTTP1Client | HTTP2Client
_Operation = Callable[[int], Awaitable[None]]


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"wrong {what}: {found!r:.200} instead of {expected!r:.60}")


class Traffic:
    """Clients that start ``rate`` operations per second in total. A client that has fallen behind catches up.

    :ivar ledger: the outcome of each operation.
    :ivar counts: the successful operations by kind.
    :ivar slowest: the longest duration of each kind of operation, in seconds.
    """

    def __init__(self, cluster: Cluster, rate: float) -> None:
        self._cluster = cluster
        self._rate = rate
        self._tls = ssl.create_default_context(cafile=cluster.ca_file)
        http2_tls = ssl.create_default_context(cafile=cluster.ca_file)
        http2_tls.set_alpn_protocols(["h2"])
        self._http2 = [HTTP2Client(cluster.port, http2_tls) for _ in range(3)]
        self._http1 = [HTTP1Client(cluster.port, self._tls) for _ in range(21)]
        self._to_gateway = {name: HTTP1Client(cluster.customers.gateway_port, None) for name in SERVICES}
        self._cookie = ""
        self._stopping = asyncio.Event()
        self.ledger = Ledger()
        self.counts: Counter[str] = Counter()
        self.slowest: dict[str, float] = {}

    @property
    def resent(self) -> int:
        """The number of HTTP/2 requests that a node declared unprocessed, and that were sent again."""
        return sum(client.resent for client in self._http2)

    async def run(self) -> None:
        """Send operations until :meth:`stop` is called or too many have failed, and wait for the last responses."""
        await self._log_in(0)
        clients = list(self._clients())
        total = sum(weight for weight, _ in clients)
        async with asyncio.TaskGroup() as tasks:
            for index, (weight, operations) in enumerate(clients):
                interval = total / weight / self._rate
                tasks.create_task(self._repeat(operations, interval, delay=interval * index / len(clients)))
        for client in (*self._http1, *self._http2, *self._to_gateway.values()):
            client.close()

    def stop(self) -> None:
        self._stopping.set()

    def _clients(self) -> Iterator[tuple[float, list[tuple[str, _Operation]]]]:
        """Yield each client's operations per second at a total rate of about 200, and the operations it repeats."""
        for version, clients in (("HTTP/1.1", self._http1[5:]), ("HTTP/2", self._http2 * 4)):
            for index, client in enumerate(clients):
                mix = [(f"{version} {kind}", partial(operation, client)) for kind, operation in self._http_mix()]
                start = index * len(mix) // len(clients)
                yield 6.0, mix[start:] + mix[:start]
        for client in (*self._http1[:2], *self._http2[:2]):
            yield 0.25, [("event stream", partial(self._events, client))]
        for _ in range(6):
            yield 0.3, [("WebSocket", self._websocket)]
        for client in (*self._http1[2:4], *self._http2[:2]):
            yield 4.5, [("private request", partial(self._upload, 10_000, client, endpoint=PRIVATE))]
        for _ in range(3):
            yield 0.3, [("private WebSocket", partial(self._websocket, endpoint=PRIVATE))]
        yield 1.0, [("temporary services", partial(self._temporary_services, self._http1[4]))]
        for port in self._cluster.tcp_ports:
            yield 3.0, [("TCP", partial(self._tcp, port))]
        customers = self._cluster.customers
        for name, client in self._to_gateway.items():
            address = customers.addresses[name]
            yield 4.0, [("request through the gateway", partial(self._of_customer, name, client))]
            yield 2.0, [("TCP through the gateway", partial(self._raw, name, address["host"], address["port"]))]
            yield 2.0, [("TCP through ssh -L", partial(self._raw, name, "127.0.0.1", customers.ssh_ports[name]))]
        yield 2.0, [("UDP", self._udp)]
        yield 0.2, [("login", self._log_in)]

    def _http_mix(self) -> list[tuple[str, Callable[[_HTTPClient, int], Awaitable[None]]]]:
        small = [
            ("GET", partial(self._download, 2_000)),
            ("POST", partial(self._upload, 10_000)),
            ("GET with a route", self._routed),
            ("GET with a session", self._with_session),
            ("GET", partial(self._download, 20_000)),
            ("POST through SSH", partial(self._upload, 10_000, endpoint="by-ssh")),
            ("compressed GET", self._compressed),
        ]
        download = ("large download", partial(self._download, bodies.LARGEST))
        upload = ("large upload", partial(self._upload, bodies.LARGEST))
        return [*small * 14, download, *small * 14, upload]

    async def _repeat(self, operations: list[tuple[str, _Operation]], interval: float, delay: float) -> None:
        began = time.monotonic() + delay
        for count, (kind, operation) in enumerate(itertools.cycle(operations)):
            await asyncio.sleep(began + count * interval - time.monotonic())
            if self._stopping.is_set() or len(self.ledger.failures) >= _MAX_FAILURES:
                return
            await self._perform(kind, operation)

    async def _perform(self, kind: str, operation: _Operation) -> None:
        number = self.ledger.begin()
        began = time.monotonic()
        try:
            async with asyncio.timeout(_TIMEOUT_SECONDS):
                await operation(number)
        except Exception as error:
            self.ledger.fail(number, f"{kind}: {error!r}")
            print(f"{time.strftime('%T')} FAILED: operation {number}, {kind}: {error!r}", flush=True)
        else:
            self.counts[kind] += 1
            self.slowest[kind] = max(self.slowest.get(kind, 0.0), time.monotonic() - began)

    def _host(self, endpoint: str) -> str:
        return f"{endpoint}.localhost:{self._cluster.port}"

    def _authorization(self) -> dict[str, str]:
        return {"authorization": f"Bearer {self._cluster.token}"}

    async def _send(
        self, client: _HTTPClient, target: str, headers: dict[str, str], body: bytes = b"", endpoint: str = "shop"
    ) -> Reply:
        reply = await client.send(Request("POST" if body else "GET", self._host(endpoint), target, headers, body))
        if reply.status != 200:
            raise AssertionError(f"status {reply.status}: {reply.body[:300]!r}")
        return reply

    async def _download(self, max_size: int, client: _HTTPClient, number: int) -> None:
        size = number * 977 % max_size
        reply = await self._send(client, f"/download/{number}?size={size}", self._authorization())
        _expect("body", reply.body, bodies.binary(number, size))
        _expect("service", reply.header("served-by"), "main")

    async def _upload(self, max_size: int, client: _HTTPClient, number: int, endpoint: str = "shop") -> None:
        body = bodies.binary(number, number * 977 % max_size)
        reply = await self._send(client, f"/upload/{number}", self._authorization(), body, endpoint)
        _expect("digest", reply.body, hashlib.sha256(body).digest())

    async def _routed(self, client: _HTTPClient, number: int) -> None:
        reply = await self._send(client, f"/api/download/{number}?size=100", self._authorization())
        _expect("body", reply.body, bodies.binary(number, 100))
        _expect("service", reply.header("served-by"), "api")

    async def _with_session(self, client: _HTTPClient, number: int) -> None:
        reply = await self._send(client, f"/download/{number}?size=100", {"cookie": self._cookie}, endpoint="wiki")
        _expect("body", reply.body, bodies.binary(number, 100))
        _expect("user", reply.header("served-for"), USER)

    async def _compressed(self, client: _HTTPClient, number: int) -> None:
        headers = {**self._authorization(), "accept-encoding": "gzip"}
        reply = await self._send(client, f"/script/{number}?size=8000", headers)
        _expect("encoding", reply.header("content-encoding"), "gzip")
        _expect("body", gzip.decompress(reply.body), bodies.text(number, 8000))

    async def _events(self, client: _HTTPClient, number: int) -> None:
        reply = await self._send(client, f"/events/{number}?size=1500", self._authorization())
        _expect("events", reply.body, bodies.text(number, 1500))

    async def _temporary_services(self, client: _HTTPClient, number: int) -> None:
        """Use the open service, and try the service that was closed last and an earlier one."""
        managed = self._cluster.managed
        endpoint = managed.temporary
        reply = await client.send(Request("GET", self._host(endpoint), "/", self._authorization()))
        if endpoint == managed.temporary:
            _expect(f"status of {endpoint}", reply.status, 200)
        for endpoint in {managed.closed[-1], managed.closed[number % len(managed.closed)]} if managed.closed else ():
            reply = await client.send(Request("GET", self._host(endpoint), "/", self._authorization()))
            _expect(f"status of the closed service {endpoint}", reply.status, 502)
        await self._download(100, client, number)

    async def _log_in(self, number: int) -> None:
        with contextlib.closing(HTTP1Client(self._cluster.port, self._tls)) as client:
            self._cookie = await log_in(client, f"https://{self._host('wiki')}/")
            if number:
                await self._with_session(client, number)

    async def _websocket(self, number: int, endpoint: str = "shop") -> None:
        async with connect(
            f"wss://127.0.0.1:{self._cluster.port}/websocket/{number}",
            ssl=self._tls,
            additional_headers={**self._authorization(), "x-pico-endpoint": endpoint},
            proxy=None,
            open_timeout=None,
            close_timeout=None,
        ) as websocket:
            for size in range(0, 10_000, 1000):
                await websocket.send(bodies.binary(number, size))
                _expect("message", await websocket.recv(), bodies.binary(number, size))
                await asyncio.sleep(0.25)
        _expect("close code", websocket.close_code, 1000)

    async def _tcp(self, port: int, number: int) -> None:
        body = bodies.binary(number, number * 977 % 50_000)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer):
            writer.write(body)
            writer.write_eof()
            _expect("echo", await reader.read(), body)

    async def _of_customer(self, name: str, client: HTTP1Client, number: int) -> None:
        """Upload or download something at a customer's service."""
        body, host = bodies.binary(number, number * 977 % 50_000), f"web.{name}.localhost"
        host += f":{self._cluster.customers.gateway_port}"
        if number % 2:
            request, expected = Request("POST", host, f"/upload/{number}", {}, body), hashlib.sha256(body).digest()
        else:
            request, expected = Request("GET", host, f"/download/{number}?size={number * 977 % 50_000}", {}), body
        reply = await client.send(request)
        _expect("response", (reply.status, reply.body), (200, expected))
        _expect("customer's service", reply.header("served-by"), SERVICES[name])

    async def _raw(self, name: str, host: str, port: int, number: int) -> None:
        with contextlib.closing(HTTP1Client(port, None, host)) as client:
            await self._of_customer(name, client, number)

    async def _udp(self, number: int) -> None:
        loop = asyncio.get_running_loop()
        body = bodies.binary(number, number % 1200)
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.setblocking(False)
            client.connect(("127.0.0.1", self._cluster.udp_port))
            client.send(body)
            try:
                echo = await asyncio.wait_for(loop.sock_recv(client, 2000), _DATAGRAM_TIMEOUT_SECONDS)
            except TimeoutError:
                self.ledger.drop(number)
            else:
                _expect("datagram", echo, body)
