"""The load generators of ``pico bench``: agents with one tunnel each, an echo service, and clients that check
echoes.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import cast

import attrs
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint, ITCPTransport
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from pico.client import Dialer, Listener, Tunnel
from pico.errors import PicoError, describe_error
from pico.net.deadlines import Deadlines
from pico.tunnel.stream import TunnelStream
from pico.wire.events import Failed
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Data, EndOfMessage, Event, Framing, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import Reading, ServerConnection

_PERCENTILES = (50.0, 90.0, 99.0, 99.9)

#: The maximum number of kinds of errors that are counted separately, and how many of them the text output shows.
_MAX_KINDS = 100
_SHOWN_KINDS = 10


@attrs.define
class Tally:
    """Counts successful attempts by duration, and failed attempts by kind of error.

    :ivar durations: a histogram of durations in seconds, rounded to three significant digits to bound its size.
    :ivar began: when the first attempt began.
    :ivar ended: when the last attempt ended.
    """

    durations: Counter[float] = attrs.field(factory=Counter)
    errors: Counter[str] = attrs.field(factory=Counter)
    succeeded: int = 0
    began: float = 0.0
    ended: float = 0.0

    @property
    def failed(self) -> int:
        return self.errors.total()

    @property
    def done(self) -> int:
        return self.succeeded + self.failed

    @property
    def seconds(self) -> float:
        return max(0.0, self.ended - self.began)

    @property
    def rate(self) -> float:
        """Successes per second."""
        return self.succeeded / self.seconds if self.seconds else 0.0

    def succeed(self, since: float, now: float) -> None:
        self.durations[float(f"{now - since:.2e}")] += 1
        self.succeeded += 1
        self.ended = now

    def fail(self, kind: str, now: float) -> None:
        self.errors[kind if kind in self.errors or len(self.errors) < _MAX_KINDS else "other"] += 1
        self.ended = now

    def milliseconds(self) -> dict[str, float]:
        """Minimum, mean, percentiles and maximum of the durations; zeros if there are none."""
        durations = sorted(self.durations.items()) or [(0.0, 1)]
        total = sum(count for _, count in durations)
        found = {"min": durations[0][0], "mean": sum(value * count for value, count in durations) / total}
        seen = 0
        left = list(_PERCENTILES)
        for value, count in durations:
            seen += count
            while left and seen >= total * left[0] / 100:
                found[f"p{left.pop(0):g}"] = value
        found["max"] = durations[-1][0]
        return {name: round(value * 1000, 3) for name, value in found.items()}


def show_progress(done: int, count: int, interrupted: bool) -> str:
    return f"{done:,} of {count:,}{' (interrupted)' if interrupted else ''}"


def show_durations(tally: Tally) -> str:
    shown = tally.milliseconds().items()
    return "  ".join(f"{name} {value:.0f}ms" if value >= 100 else f"{name} {value:.3g}ms" for name, value in shown)


def show_errors(tally: Tally, title: str) -> list[str]:
    lines = [f"{title:12}{tally.failed:,}"]
    lines += [f"{count:>12,}  {kind}" for kind, count in tally.errors.most_common(_SHOWN_KINDS)]
    more = len(tally.errors) - _SHOWN_KINDS
    return [*lines, f"              and {more} kinds more"] if more > 0 else lines


#: The number of tunnels that are dialled concurrently. More could overflow the port's backlog and wait for TCP retries.
AT_ONCE = 64


class BenchError(PicoError):
    """A benchmark cannot start or continue."""


def endpoint_name(number: int) -> str:
    return f"bench-{number}"


class UpstreamLoad:
    """Opens tunnels and keeps them open.

    :ivar endpoints: the number of endpoints over which the tunnels are spread evenly.
    :ivar tally: how long each tunnel took from its first attempt, and why attempts failed.
    :ivar lost: the number of times that a connected tunnel was lost. Lost tunnels are dialled again.
    :ivar progressed: when the last tunnel was opened.
    """

    def __init__(self, count: int, endpoints: int, *, dialer: Dialer, clock: IReactorTime, rng: random.Random) -> None:
        self.count = count
        self.endpoints = endpoints
        self.tally = Tally()
        self.lost = 0
        self.progressed = clock.seconds()
        self.dialer = dialer
        self.clock = clock
        self.rng = rng
        self._cache = HeaderCache(size=256)
        self._agents: list[_Agent] = []
        self._opened: Deferred[None] = Deferred()

    @property
    def connected(self) -> int:
        """The number of tunnels that are currently connected."""
        return sum(agent.listener.connected for agent in self._agents)

    def data(self, *, interrupted: bool) -> dict[str, object]:
        """Return the tunnel benchmark's counts, rate, connect times and errors as a dictionary for JSON output."""
        return {
            "kind": "upstreams",
            "interrupted": interrupted,
            "upstreams": self.count,
            "endpoints": self.endpoints,
            "opened": self.tally.succeeded,
            "connected": self.connected,
            "lost": self.lost,
            "failed_tries": self.tally.failed,
            "seconds": round(self.tally.seconds, 3),
            "tunnels_per_second": round(self.tally.rate, 1),
            "dial_ms": self.tally.milliseconds(),
            "errors": dict(self.tally.errors.most_common()),
        }

    def lines(self, *, interrupted: bool) -> list[str]:
        """Return the tunnel benchmark's count, rate, connect times and errors as lines for the terminal."""
        tally = self.tally
        done = show_progress(tally.succeeded, self.count, interrupted)
        return [
            f"tunnels     {done} in {tally.seconds:.2f}s, {tally.rate:,.0f}/s",
            f"dial        {show_durations(tally)}",
            *show_errors(tally, "failures"),
        ]

    def open(self) -> Deferred[None]:
        """Open all tunnels.

        :return: a Deferred that fires when every tunnel has been connected once.
        """
        self.tally.began = self.tally.ended = self.clock.seconds()
        for _ in range(AT_ONCE):
            self._start_next()
        return self._opened

    def close(self, grace: float) -> Deferred[list[None]]:
        """Close all tunnels.

        :param grace: the seconds that requests in progress get to finish.
        """
        return gatherResults([agent.listener.stop(grace) for agent in self._agents], consumeErrors=True)

    def serve(self, stream: TunnelStream) -> None:
        """Attach the echo service to a stream from the node."""
        stream.attach(Echo(self._cache))

    def connected_once(self, since: float) -> None:
        self.progressed = self.clock.seconds()
        self.tally.succeed(since, self.progressed)
        if self.tally.succeeded == self.count and not self._opened.called:
            self._opened.callback(None)
        self._start_next()

    def refused(self, reason: str) -> None:
        """Count a refusal, and give up if the node has not accepted any tunnel, because it will refuse the others
        too.
        """
        self.tally.fail(f"refused: {reason}", self.clock.seconds())
        if not self.tally.succeeded and not self._opened.called:
            self._opened.errback(BenchError(f"the node refuses tunnels: {reason}"))

    def _start_next(self) -> None:
        number = len(self._agents)
        if number < self.count:
            agent = _Agent(self, endpoint_name(number % self.endpoints))
            self._agents.append(agent)
            agent.listener.start()


class _Agent:
    """A simulated agent with one tunnel, which reports the tunnel's events to the load generator."""

    def __init__(self, load: UpstreamLoad, endpoint: str) -> None:
        self._load = load
        self._since = load.clock.seconds()
        self._connected = False
        self.listener = Listener(
            endpoint, dialer=load.dialer, clock=load.clock, on_stream=load.serve, watcher=self, rng=load.rng
        )

    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        if not self._connected:
            self._connected = True
            self._load.connected_once(self._since)

    def refused(self, endpoint: str, reason: str) -> None:
        self._load.refused(reason)

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        if self._connected:
            self._load.lost += 1
        else:
            self._load.tally.fail(reason, self._load.clock.seconds())


class Echo(Protocol):
    """An HTTP service that streams the body of each request back as the response."""

    def __init__(self, cache: HeaderCache) -> None:
        self._core = ServerConnection(cache)

    def connectionMade(self) -> None:
        # The transport is both ends of the echo: it stops reading while the node does not accept more.
        transport = cast(TunnelStream, self.transport)
        transport.registerProducer(transport, True)

    def dataReceived(self, data: bytes) -> None:
        core = self._core
        transport = cast(TunnelStream, self.transport)
        out = []
        events = core.receive_data(data)
        for event in events:
            if isinstance(event, RequestHead):
                length = None if event.framing is Framing.CHUNKED else event.content_length
                out.append(core.send_head(200, b"OK", [b"Content-Type: application/octet-stream"], length=length))
            elif isinstance(event, Data):
                out.append(core.send_data(event.data))
            elif isinstance(event, EndOfMessage):
                out.append(core.send_end())
                if core.keep_alive:
                    events += core.next_request()
            elif isinstance(event, Failed):
                transport.abortConnection()
        transport.write(b"".join(out))
        if core.reading is Reading.ENDED and not core.keep_alive:
            transport.unregisterProducer()
            transport.loseConnection()


#: Seconds that a client waits after a failure, so that it does not flood a node that fails at once.
PAUSE = 0.1


@attrs.frozen
class Requests:
    """The parameters of an HTTP benchmark, which sends requests to randomly chosen endpoints.

    :ivar clients: the number of connections, each with one request at a time.
    :ivar size: the size of each request body in bytes; 0 for GET requests without a body.
    :ivar rate: requests per second of all clients together; 0 for no limit.
    :ivar timeout: seconds for one response; 0 for no limit.
    """

    count: int
    clients: int
    endpoints: int
    size: int
    rate: float = 0.0
    timeout: float = 30.0


class RequestFailed(Exception):
    """A request did not get the expected response. The message names the kind of error."""


class RequestLoad:
    """Runs all clients and counts their requests.

    :param proxy: connects to the proxy port, within a time limit of its own.
    :param host: value of the Host header.
    """

    def __init__(
        self, plan: Requests, *, proxy: IStreamClientEndpoint, host: bytes, clock: IReactorTime, rng: random.Random
    ) -> None:
        self.tally = Tally()
        self._plan = plan
        self._proxy = proxy
        self._host = b"Host: " + host
        self._clock = clock
        self._rng = rng
        self._left = plan.count
        cache = HeaderCache(size=256)
        deadlines = Deadlines(clock)
        self._factory = Factory.forProtocol(lambda: _Connection(cache, deadlines, plan.timeout))
        self._factory.noisy = False

    def run(self) -> Deferred[list[None]]:
        """Send all requests. If the Deferred is cancelled, requests in progress are not counted."""
        self.tally.began = self.tally.ended = self._clock.seconds()
        clients = range(min(self._plan.clients, self._plan.count))
        return gatherResults([Deferred.fromCoroutine(self._client(number)) for number in clients])

    def data(self, *, interrupted: bool) -> dict[str, object]:
        """Return the HTTP benchmark's parameters, throughput, latency and errors as a dictionary for JSON output."""
        plan = self._plan
        tally = self.tally
        return {
            "kind": "http",
            "interrupted": interrupted,
            "clients": plan.clients,
            "endpoints": plan.endpoints,
            "size": plan.size,
            "rate": plan.rate,
            "requests": tally.done,
            "succeeded": tally.succeeded,
            "failed": tally.failed,
            "seconds": round(tally.seconds, 3),
            "requests_per_second": round(tally.rate, 1),
            "latency_ms": tally.milliseconds(),
            "errors": dict(tally.errors.most_common()),
        }

    def lines(self, *, interrupted: bool) -> list[str]:
        """Return the HTTP benchmark's request count, throughput, latency and errors as lines for the terminal."""
        plan = self._plan
        tally = self.tally
        volume = f", {tally.rate * plan.size / 1e6:,.1f} MB/s each way" if plan.size else ""
        done = show_progress(tally.done, plan.count, interrupted)
        return [
            f"requests    {done} in {tally.seconds:.1f}s by {plan.clients:,} clients",
            f"throughput  {tally.rate:,.0f} requests/s{volume}",
            f"latency     {show_durations(tally)}",
            *show_errors(tally, "errors"),
        ]

    async def connect(self) -> _Connection:
        """Connect to the proxy port.

        :raises RequestFailed: the port cannot be reached.
        """
        try:
            return cast(_Connection, await self._proxy.connect(self._factory))
        except (CancelledError, ConnectingCancelledError):
            raise CancelledError from None
        except Exception as error:
            raise RequestFailed(f"no connection: {describe_error(error)}") from None

    async def _client(self, number: int) -> None:
        """Run one simulated client, which sends requests one at a time over a keep-alive connection until none are
        left.

        :param number: the client's index, which staggers the clients when the rate is limited.
        """
        plan = self._plan
        clock = self._clock
        tally = self.tally
        rng = self._rng
        connection: _Connection | None = None
        turn = number
        try:
            while self._left > 0:
                self._left -= 1
                now = clock.seconds()
                # Latency is measured from when a request was due. Otherwise a node that hangs for a second would delay
                # one request of each client, and not all that should have been sent in that second.
                due = tally.began + turn / plan.rate if plan.rate else now
                turn += plan.clients
                if due > now:
                    await deferLater(clock, due - now)
                try:
                    if connection is None or not connection.reusable:
                        connection = await self.connect()
                    endpoint = endpoint_name(rng.randrange(plan.endpoints)).encode("ascii")
                    lines = [self._host, b"x-piko-endpoint: " + endpoint]  # Piko knows only this name
                    await connection.exchange(lines, rng.randbytes(plan.size))
                except RequestFailed as error:
                    tally.fail(str(error), clock.seconds())
                    await deferLater(clock, PAUSE)
                else:
                    tally.succeed(due, clock.seconds())
        except CancelledError:
            pass
        finally:
            if connection is not None:
                connection.abort()


class _Connection(Protocol):
    """A connection to the proxy port with one request at a time."""

    def __init__(self, cache: HeaderCache, deadlines: Deadlines, timeout: float) -> None:
        self._core = ClientConnection(cache)
        self._deadline = deadlines.watch(self._timed_out)
        self._timeout = timeout
        self._answer: Deferred[None] | None = None
        self._body = b""
        self._echoed = 0
        self._fault = ""
        self._lost = False

    @property
    def reusable(self) -> bool:
        return self._core.reusable and not self._lost

    def exchange(self, lines: list[bytes], body: bytes) -> Deferred[None]:
        """Send a request.

        :return: a Deferred that fires when the body has been echoed, or fails with :class:`RequestFailed`.
        """
        self._answer = answer = Deferred[None]()
        self._body = body
        self._echoed = 0
        self._fault = ""
        self._deadline.set(self._timeout)
        # Both methods are idempotent, so the node may retry them.
        head = self._core.send_request(b"PUT" if body else b"GET", b"/", lines, length=len(body))
        cast(ITCPTransport, self.transport).write(head + self._core.send_data(body) + self._core.send_end())
        return answer

    def abort(self) -> None:
        self._lost = True
        self._deadline.cancel()
        cast(ITCPTransport, self.transport).abortConnection()

    def dataReceived(self, data: bytes) -> None:
        self._take(self._core.receive_data(data))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._lost = True
        self._deadline.cancel()
        self._take(self._core.receive_eof())
        self._end("connection lost")

    def _timed_out(self) -> None:
        self._end("no answer in time")

    def _take(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, ResponseHead):
                if not event.informational and event.status != 200:
                    self._fault = f"status {event.status}"
            elif isinstance(event, Data):
                if not self._body.startswith(event.data, self._echoed):
                    self._fault = self._fault or "wrong echo"
                self._echoed += len(event.data)
            elif isinstance(event, EndOfMessage):
                self._end(self._fault or ("" if self._echoed == len(self._body) else "wrong echo"))
            elif isinstance(event, Failed):
                self._end("connection lost" if self._lost else "malformed answer")

    def _end(self, fault: str) -> None:
        answer = self._answer
        self._answer = None
        if answer is None:
            return
        self._deadline.clear()
        if not self.reusable:
            self.abort()
        if fault:
            answer.errback(RequestFailed(fault))
        else:
            answer.callback(None)
