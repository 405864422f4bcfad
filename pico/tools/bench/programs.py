"""The programs that the benchmark compares, and the routes through them."""

from __future__ import annotations

import sys
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Final, TypeVar

import attrs

from pico.tools.bench.bodies import MEBIBYTE, make_context
from pico.tools.bench.figures import Samples
from pico.tools.bench.processes import Program, ProgramStarter, cpu_seconds, find_program, free_port

T = TypeVar("T")

HERE = Path(__file__).parent

NGINX = "nginx → nginx"

_ORIGIN = 'location / { return 200 "Hello from the origin, 33 bytes.\\n"; } location = /body { root .; }'
RELAY = "location / { proxy_pass http://next; } location = /sink { proxy_pass http://sink; }"

#: Runs ``pico`` without request metrics, to measure their cost.
_UNCOUNTED: Final = """
from functools import partial
import pico.node.server.node as node
from pico.cli.main import main
node.Metrics = partial(node.Metrics, counting=False)
main()
"""

_AGENT = """
connect: {url: "http://127.0.0.1:%(node)d"}
listeners:
  - {endpoint_id: bench, addr: "127.0.0.1:%(origin)d", timeout: 30s, access_log: {disable: %(quiet)s}}
  - {endpoint_id: sink, addr: "127.0.0.1:%(sink)d", timeout: 30s, access_log: {disable: %(quiet)s}}
"""


@attrs.frozen
class MeasuredRoute:
    """A route to the origin.

    :ivar name: the column of its figures.
    :ivar port: where clients connect.
    :ivar hops: the programs between client and origin.
    :ivar tls: whether clients connect with TLS.
    :ivar host: the server name that they send in TLS.
    :ivar headers: of each request.
    """

    name: str
    port: int
    hops: Sequence[Program]
    tls: bool = False
    host: str | None = None
    headers: Sequence[str] = ("x-piko-endpoint: bench",)

    def cpu_seconds(self) -> float:
        """Return the CPU time of the hops so far."""
        return sum(map(cpu_seconds, self.hops))


@attrs.frozen
class Node:
    """A node, its ports, and the seconds that it took to become ready."""

    program: Program
    proxy: int
    upstream: int
    admin: int
    gossip: int
    seconds: float


@attrs.define
class Bench:
    """What to measure, and the samples so far.

    :ivar builds: ``pico`` programs by the name of their column; an empty path means this installation.
    :ivar seconds: duration of a load sample.
    :ivar bodies: number of large bodies per sample.
    :ivar size: their size, in MiB.
    :ivar tunnels: number of tunnels to open.
    :ivar one: routes over nginx → nginx, and over one node of each build.
    :ivar two: the same over two nodes.
    :ivar tls: the routes of ``one``, with TLS between the client and the first program.
    :ivar variants: routes over one node of the first build: unchanged, without metrics, with access logs.
    :ivar round: the number of the current round, from 0.
    """

    testbed: ProgramStarter
    builds: Mapping[str, str]
    seconds: int
    bodies: int
    size: int
    tunnels: int
    origin: int = 0
    sink: int = 0
    one: list[MeasuredRoute] = attrs.field(factory=list)
    two: list[MeasuredRoute] = attrs.field(factory=list)
    tls: list[MeasuredRoute] = attrs.field(factory=list)
    variants: list[MeasuredRoute] = attrs.field(factory=list)
    round: int = 0
    samples: Samples = attrs.field(factory=dict)

    def add(self, figure: str, column: str, value: float) -> None:
        self.samples.setdefault(figure, {}).setdefault(column, []).append(value)

    def in_turn(self, items: Iterable[T]) -> Sequence[T]:
        """Return the items in an order that changes with each round."""
        items = list(items)
        first = self.round % len(items)
        return [*items[first:], *items[:first]]


def command_of(program: str) -> Sequence[str]:
    """Return the command that runs a build."""
    return [program] if program else [sys.executable, "-P", "-m", "pico"]


def start_origin(bench: Bench) -> MeasuredRoute:
    """Start the origin and the service for uploads, and return the route through the nginx that is next to them."""
    bench.sink = free_port()
    bench.testbed.start("sink", [sys.executable, "-m", "pico.tools.bench.bodies", str(bench.sink)])
    bench.origin = start_nginx(bench, "origin", _ORIGIN).port
    (bench.testbed.directory / "origin" / "body").write_bytes(bytes(bench.size * MEBIBYTE))
    return start_nginx(bench, "second", RELAY, following=bench.origin, sink=bench.sink)


def start_routes(bench: Bench, second: MeasuredRoute, measurements: Collection[str]) -> None:
    """Start the routes without TLS that the measurements need.

    :param second: the result of :func:`start_origin`.
    """
    if {"requests", "bodies", "variants", "nodes"}.isdisjoint(measurements):
        return
    first = start_nginx(bench, "first", RELAY, following=second.port, sink=second.port)
    bench.one = [MeasuredRoute(NGINX, first.port, [*first.hops, *second.hops])]
    bench.two = list(bench.one)
    for name, program in bench.builds.items():
        node = start_node(bench, command_of(program))
        agent = start_agent(bench, program, node)
        bench.one.append(MeasuredRoute(name, node.proxy, [node.program, agent]))
        if "nodes" in measurements:
            other = start_node(bench, command_of(program), f"--cluster.join=127.0.0.1:{node.gossip}")
            wait_for(other.proxy)
            bench.two.append(MeasuredRoute(name, other.proxy, [other.program, node.program, agent]))
    if "variants" in measurements:
        start_variants(bench)


def start_variants(bench: Bench) -> None:
    program = next(iter(bench.builds.values()))
    uncounted = [str(Path(program).with_name("python")) if program else sys.executable, "-P", "-c", _UNCOUNTED]
    bench.variants = [bench.one[1]]
    for name, command, access_log in (
        ("without metrics", uncounted, False),
        ("with access logs", command_of(program), True),
    ):
        node = start_node(bench, command, access_log=access_log)
        agent = start_agent(bench, program, node, access_log=access_log)
        bench.variants.append(MeasuredRoute(name, node.proxy, [node.program, agent]))


def start_nginx(
    bench: Bench, name: str, locations: str, *, following: int = 1, sink: int = 1, tls: str = ""
) -> MeasuredRoute:
    """Start an nginx with a single worker.

    :param following: the port to forward requests to.
    :param tls: settings of the port for TLS.
    """
    directory = bench.testbed.directory / name
    directory.mkdir()
    port = free_port()
    values = {"port": port, "next": following, "sink": sink, "tls": tls, "locations": locations}
    (directory / "nginx.conf").write_text((HERE / "nginx.conf").read_text("utf-8") % values, "utf-8")
    program = bench.testbed.start(
        name, [find_program("nginx", "nginx-light"), "-p", f"{directory}/", "-c", "nginx.conf"]
    )
    wait_for(port, tls=bool(tls))
    return MeasuredRoute(name, port, [program])


def start_node(bench: Bench, command: Sequence[str], *flags: str, access_log: bool = False) -> Node:
    proxy, upstream, admin, gossip = (free_port() for _ in range(4))
    command = [
        *command,
        "server",
        f"--proxy.bind-addr=127.0.0.1:{proxy}",
        f"--upstream.bind-addr=127.0.0.1:{upstream}",
        f"--admin.bind-addr=127.0.0.1:{admin}",
        f"--cluster.gossip.bind-addr=127.0.0.1:{gossip}",
        f"--proxy.access-log.disable={not access_log}",
        *flags,
    ]
    began = time.perf_counter()
    # Outside of the source tree, which Python would import instead of the installed package.
    program = bench.testbed.start("node", command, cwd=bench.testbed.directory)
    wait_for(admin, "/ready")
    return Node(program, proxy, upstream, admin, gossip, time.perf_counter() - began)


def start_agent(
    bench: Bench, program: str, node: Node, *flags: str, access_log: bool = False, tls: bool = False
) -> Program:
    """Start an agent for the origin and the sink.

    :param tls: whether clients connect to the node with TLS.
    """
    config = bench.testbed.directory / f"agent-{node.proxy}.yaml"
    values = {"node": node.upstream, "origin": bench.origin, "sink": bench.sink, "quiet": not access_log}
    config.write_text(_AGENT % values, "utf-8")
    command = [*command_of(program), "agent", "start", f"--config.path={config}", *flags]
    agent = bench.testbed.start("agent", command, cwd=bench.testbed.directory)
    wait_for(node.proxy, tls=tls)
    wait_for(node.proxy, endpoint="sink", tls=tls)
    return agent


def wait_for(port: int, target: str = "/", endpoint: str = "bench", *, tls: bool = False, status: int = 200) -> None:
    """:raises TimeoutError: the port has not answered with this status within a minute."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        connection = (
            HTTPSConnection("127.0.0.1", port, timeout=60, context=make_context())
            if tls
            else HTTPConnection("127.0.0.1", port, timeout=60)
        )
        with closing(connection), suppress(OSError, HTTPException):
            connection.request("GET", target, headers={"x-piko-endpoint": endpoint})
            if connection.getresponse().status == status:
                return
        time.sleep(0.002)
    raise TimeoutError(f"port {port} has not answered with status {status} within a minute")
