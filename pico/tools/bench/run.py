"""Runs a benchmark from opening the first tunnel to the last response, and shows a progress bar."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, TextIO

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from twisted.internet.task import LoopingCall, deferLater

from pico import __version__
from pico.client import Dialer, DialSettings, NodeURL, parse_node_url
from pico.errors import ConfigError
from pico.net.connecting import make_client_endpoint
from pico.net.tls_endpoint import TLSEndpoint
from pico.net.turn import Turn
from pico.tools.bench.load import BenchError, RequestFailed, RequestLoad, Requests, UpstreamLoad

#: Seconds between two updates of the progress bar.
_INTERVAL = 0.2

#: Seconds that requests in progress get when tunnels are closed.
_GRACE = 5.0

_BAR_WIDTH = 30


@attrs.frozen
class Node:
    """The URLs and token of the node that a benchmark tests.

    :ivar timeout: the timeout for connecting to the node, in seconds.
    """

    proxy_url: str = ""
    upstream_url: str = ""
    timeout: float = 5.0
    token: str = attrs.field(default="", repr=False)


class Bar:
    """A progress bar that is rewritten in place. Without a terminal nothing is written."""

    def __init__(self, out: TextIO, *, terminal: bool, columns: int) -> None:
        self._out = out
        self._terminal = terminal
        self._columns = columns

    def show(self, done: int, total: int, text: str) -> None:
        share = min(1.0, done / total)
        full = int(share * _BAR_WIDTH)
        self._write(f"[{'#' * full}{'.' * (_BAR_WIDTH - full)}] {share:4.0%}  {text}"[: max(0, self._columns - 1)])

    def clear(self) -> None:
        self._write("")

    def _write(self, line: str) -> None:
        if self._terminal:
            self._out.write(f"\r\x1b[K{line}")
            self._out.flush()


@attrs.define
class Run:
    """One run of a benchmark, which can be stopped early.

    :ivar interrupted: whether the run was stopped early.
    """

    reactor: IReactorTCP
    clock: IReactorTime
    rng: random.Random
    bar: Bar
    interrupted: bool = False
    _current: Deferred[Any] | None = None

    def stop(self) -> None:
        """Stop as soon as possible. Results so far are kept."""
        self.interrupted = True
        if self._current is not None:
            self._current.cancel()

    async def open(self, count: int, endpoints: int, node: Node) -> UpstreamLoad:
        """Open all tunnels, or as many as possible until :meth:`stop`.

        :raises BenchError: the node refuses tunnels, or no further tunnel was opened within the time limit.
        """
        settings = DialSettings(
            url=parse_node_url(node.upstream_url), timeout=node.timeout, token=node.token, version=__version__
        )
        dialer = Dialer(settings, reactor=self.reactor, clock=self.clock, turn=Turn(self.clock))
        load = UpstreamLoad(count, endpoints, dialer=dialer, clock=self.clock, rng=self.rng)
        tally = load.tally
        opened = load.open()

        def show() -> None:
            self.bar.show(tally.succeeded, count, f"{tally.succeeded:,} of {count:,} tunnels")
            if self.clock.seconds() - load.progressed > node.timeout + _INTERVAL and not opened.called:
                opened.errback(BenchError(_describe_stall(load, node.timeout)))

        try:
            await self._wait(opened, show)
        except BenchError:
            await load.close(0)
            raise
        return load

    async def request(self, plan: Requests, node: Node) -> RequestLoad:
        """Send all requests, or as many as possible until :meth:`stop`.

        :raises BenchError: the proxy port cannot be reached.
        """
        url = _parse_proxy_url(node.proxy_url)
        proxy = make_client_endpoint(self.reactor, url.host, url.port, node.timeout)
        if url.secure:
            proxy = TLSEndpoint(proxy, url.host, self.clock, node.timeout)
        load = RequestLoad(plan, proxy=proxy, host=url.authority, clock=self.clock, rng=self.rng)
        # Report an unreachable node once instead of thousands of failed requests.
        try:
            (await load.connect()).abort()
        except RequestFailed as error:
            reason = str(error).partition(": ")[2]
            raise BenchError(
                f"cannot connect to {node.proxy_url}: {reason}; is a node running, and is this its proxy port?"
            ) from None
        tally = load.tally

        def show() -> None:
            seconds = self.clock.seconds() - tally.began
            rate = tally.done / seconds if seconds else 0.0
            text = f"{tally.done:,} of {plan.count:,} requests, {rate:,.0f}/s, {tally.failed:,} failed"
            self.bar.show(tally.done, plan.count, text)

        await self._wait(load.run(), show)
        return load

    async def hold(self, load: UpstreamLoad, seconds: float) -> None:
        """Keep tunnels open.

        :param seconds: how long to keep the tunnels open; 0 to keep them until :meth:`stop`.
        """

        def show() -> None:
            text = f"{load.connected:,} of {load.count:,} tunnels connected, {load.lost:,} lost"
            self.bar.show(load.connected, load.count, text)

        await self._wait(deferLater(self.clock, seconds) if seconds else Deferred[None](), show)

    async def close(self, load: UpstreamLoad) -> None:
        """Close all tunnels."""
        self.bar.show(1, 1, "closing tunnels")
        await load.close(_GRACE)
        self.bar.clear()

    async def _wait(self, done: Deferred[Any], show: Callable[[], None]) -> None:
        """Wait for a phase of the benchmark to finish or be stopped, and update the progress bar meanwhile."""
        self._current = done
        if self.interrupted:
            done.cancel()
        showing = LoopingCall(show)
        showing.clock = self.clock
        showing.start(_INTERVAL)
        try:
            await done
        except CancelledError:
            pass
        finally:
            showing.stop()
            self.bar.clear()
            self._current = None


def _parse_proxy_url(text: str) -> NodeURL:
    try:
        url = parse_node_url(text)
    except ConfigError:
        url = None
    if url is None or url.path or url.query:
        raise BenchError(f"--connect.proxy-url {text}: write scheme, host and port, such as http://localhost:8000")
    return url


def _describe_stall(load: UpstreamLoad, timeout: float) -> str:
    text = f"{load.tally.succeeded:,} of {load.count:,} tunnels, and no other within {timeout:g}s"
    text += "".join(f": {kind}" for kind, _ in load.tally.errors.most_common(1))
    if load.tally.succeeded:
        return text
    return f"{text}; is a node running, and is this its upstream port?"
