"""The programs that the benchmark compares, and the routes through them."""

from __future__ import annotations

import sys
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TypeVar

import attrs

from tests.benchmark.bodies import MEBIBYTE
from tests.benchmark.figures import Samples
from tests.benchmark.handshakes import make_context
from tests.executables import tool
from tests.net.tls import Authority
from tests.system.case import Testbed
from tests.system.http_client import Client, request_bytes
from tests.system.processes import Program, eventually, free_port

T = TypeVar("T")

HERE = Path(__file__).parent

NGINX = "nginx → nginx"

_ORIGIN = 'location / { return 200 "Hello from the origin, 33 bytes.\\n"; } location = /body { root .; }'
_RELAY = "location / { proxy_pass http://next; } location = /sink { proxy_pass http://sink; }"

_AGENT = """
connect: {url: "http://127.0.0.1:%(node)d"}
listeners:
  - {endpoint_id: bench, addr: "127.0.0.1:%(origin)d", timeout: 30s, access_log: {disable: %(quiet)s}}
  - {endpoint_id: sink, addr: "127.0.0.1:%(sink)d", timeout: 30s, access_log: {disable: %(quiet)s}}
"""


@attrs.frozen
class Route:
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
    gossip: int
    seconds: float


@attrs.define
class Bench:
    """What to measure, and the samples so far.

    :ivar builds: ``pico`` programs by the name of their column.
    :ivar seconds: duration of a load sample.
    :ivar bodies: number of large bodies per sample.
    :ivar size: their size, in MiB.
    :ivar tunnels: number of tunnels to open.
    :ivar one: routes over nginx → nginx, and over one node of each build.
    :ivar two: the same over two nodes.
    :ivar tls: the routes of ``one``, with TLS between the client and the first program.
    :ivar variants: routes over one node of the first build: unchanged, without metrics, with access logs.
    :ivar streams: routes to services that do not speak HTTP, by service.
    :ivar embedded: routes to an application in `pico run`, and to the same behind an agent, by build.
    :ivar inspected: routes over an agent without and with its inspector, by build.
    :ivar frp: the folder that contains frps and frpc, if slow lines are compared with frp.
    :ivar line_samples: the samples of slow lines, which are compared with a direct connection instead of nginx.
    :ivar round: the number of the current round, from 0.
    """

    testbed: Testbed
    builds: Mapping[str, str]
    seconds: int
    bodies: int
    size: int
    tunnels: int
    origin: int = 0
    sink: int = 0
    one: list[Route] = attrs.field(factory=list)
    two: list[Route] = attrs.field(factory=list)
    tls: list[Route] = attrs.field(factory=list)
    variants: list[Route] = attrs.field(factory=list)
    streams: dict[str, list[Route]] = attrs.field(factory=dict)
    embedded: dict[str, tuple[Route, Route]] = attrs.field(factory=dict)
    inspected: dict[str, tuple[Route, Route]] = attrs.field(factory=dict)
    access: dict[str, tuple[Route, Route]] = attrs.field(factory=dict)
    frp: Path | None = None
    line_samples: Samples = attrs.field(factory=dict)
    round: int = 0
    samples: Samples = attrs.field(factory=dict)

    def add(self, figure: str, column: str, value: float) -> None:
        self.samples.setdefault(figure, {}).setdefault(column, []).append(value)

    def in_turn(self, items: Iterable[T]) -> Sequence[T]:
        """Return the items in an order that changes with each round."""
        items = list(items)
        first = self.round % len(items)
        return [*items[first:], *items[:first]]


def start_all(bench: Bench, measurements: Collection[str]) -> None:
    """Start the programs that the measurements need."""
    with_tls = not {"tls", "http2"}.isdisjoint(measurements)  # older builds do not support it
    without_tls = not {"requests", "bodies", "variants", "nodes"}.isdisjoint(measurements)
    bench.sink = free_port()
    bench.testbed.start("sink", [sys.executable, "-m", "tests.benchmark.bodies", str(bench.sink)])
    origin = start_nginx(bench, "origin", _ORIGIN)
    (bench.testbed.directory / "origin" / "body").write_bytes(bytes(bench.size * MEBIBYTE))
    bench.origin = origin.port
    second = start_nginx(bench, "second", _RELAY, following=origin.port, sink=bench.sink)
    first = start_nginx(bench, "first", _RELAY, following=second.port, sink=second.port)
    if without_tls:
        bench.one = [Route(NGINX, first.port, [*first.hops, *second.hops])]
        bench.two = list(bench.one)
    cert, key = Authority().write_files(bench.testbed.directory, "bench")
    tls = f"ssl http2; ssl_certificate {cert}; ssl_certificate_key {key}; ssl_protocols TLSv1.2 TLSv1.3"
    if with_tls:
        secured = start_nginx(bench, "secured", _RELAY, following=second.port, sink=second.port, tls=tls)
        bench.tls = [Route(NGINX, secured.port, [*secured.hops, *second.hops], tls=True)]
    for name, program in bench.builds.items():
        if without_tls:
            node = start_node(bench, [program])
            agent = start_agent(bench, program, node)
            bench.one.append(Route(name, node.proxy, [node.program, agent]))
        if "nodes" in measurements:
            other = start_node(bench, [program], f"--cluster.join=127.0.0.1:{node.gossip}")
            wait_for(other.proxy)
            bench.two.append(Route(name, other.proxy, [other.program, node.program, agent]))
        if with_tls:
            node = start_node(bench, [program], f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}")
            agent = start_agent(bench, program, node, tls=True)
            bench.tls.append(Route(name, node.proxy, [node.program, agent], tls=True))
    if "variants" in measurements:
        start_variants(bench)


def start_variants(bench: Bench) -> None:
    program = next(iter(bench.builds.values()))
    uncounted = [str(Path(program).with_name("python")), "-P", str(HERE / "uncounted.py")]
    bench.variants = [bench.one[1]]
    for name, command, access_log in (("without metrics", uncounted, False), ("with access logs", [program], True)):
        node = start_node(bench, command, access_log=access_log)
        agent = start_agent(bench, program, node, access_log=access_log)
        bench.variants.append(Route(name, node.proxy, [node.program, agent]))


def start_nginx(bench: Bench, name: str, locations: str, *, following: int = 1, sink: int = 1, tls: str = "") -> Route:
    """Start an nginx with a single worker.

    :param following: the port to forward requests to.
    :param tls: settings of the port for TLS.
    """
    directory = bench.testbed.directory / name
    directory.mkdir()
    port = free_port()
    values = {"port": port, "next": following, "sink": sink, "tls": tls, "locations": locations}
    (directory / "nginx.conf").write_text((HERE / "nginx.conf").read_text("utf-8") % values, "utf-8")
    program = bench.testbed.start(name, [tool("nginx", "nginx-light"), "-p", f"{directory}/", "-c", "nginx.conf"])
    wait_for(port, tls=bool(tls))
    return Route(name, port, [program])


def start_node(bench: Bench, command: Sequence[str], *flags: str, access_log: bool = False) -> Node:
    ports: set[int] = set()
    while len(ports) < 4:
        ports.add(free_port())
    proxy, upstream, admin, gossip = ports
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
    return Node(program, proxy, upstream, gossip, time.perf_counter() - began)


def start_inspected(bench: Bench) -> None:
    """Start a node of each build with an agent, and another one whose agent keeps the requests."""
    for name, program in bench.builds.items():
        routes = []
        for kind, address in (("without", "none"), ("with", str(free_port()))):
            node = start_node(bench, [program])
            agent = start_agent(bench, program, node, f"--inspect.bind-addr={address}")
            routes.append(Route(f"{kind} inspector", node.proxy, [node.program, agent]))
        bench.inspected[name] = routes[0], routes[1]


def start_agent(
    bench: Bench, program: str, node: Node, *flags: str, access_log: bool = False, tls: bool = False
) -> Program:
    """Start an agent for the origin and the sink.

    :param tls: whether clients connect to the node with TLS.
    """
    config = bench.testbed.directory / f"agent-{node.proxy}.yaml"
    values = {"node": node.upstream, "origin": bench.origin, "sink": bench.sink, "quiet": not access_log}
    config.write_text(_AGENT % values, "utf-8")
    command = [program, "agent", "start", f"--config.path={config}", *flags]
    agent = bench.testbed.start("agent", command, cwd=bench.testbed.directory)
    wait_for(node.proxy, tls=tls)
    wait_for(node.proxy, endpoint="sink", tls=tls)
    return agent


def wait_for(port: int, target: str = "/", endpoint: str = "bench", *, tls: bool = False, status: int = 200) -> None:
    def ready() -> bool:
        with Client(port, tls=make_context() if tls else None) as client:
            client.send(request_bytes("GET", target, endpoint=None, headers=[("x-piko-endpoint", endpoint)]))
            return client.response("GET").status == status

    eventually(ready, f"{status} on port {port}", interval=0.002)


def cpu_seconds(program: Program) -> float:
    """Return the CPU time of a process and its threads, to the nanosecond."""
    threads = Path(f"/proc/{program.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9
