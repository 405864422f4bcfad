"""Measures what a node's other traffic suffers when a fleet of agents connects at once.

``agents.go`` plays the agents, because Pico's own would need more CPU time than the node.
"""

from __future__ import annotations

import json
import re
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPException
from tempfile import TemporaryDirectory
from typing import cast

import jwt

from dev.benchmark.programs import HERE, Bench
from pico.errors import PicoError
from pico.tools.bench.comparison import QUICK
from pico.tools.bench.figures import Samples, format_table, show
from pico.tools.bench.processes import cpu_seconds, resident_bytes
from pico.tools.bench.programs import Node, start_nginx, start_node, wait_for
from pico.wire.fleet import InvitationText
from tests.executables import tool
from tests.home import USER_ENVIRONMENT
from tests.system.processes import Program
from tests.unit.net.tls import Authority

#: Seconds between two requests of a visitor.
_INTERVAL = 0.02

_SECRET = "the secret for the tokens of the benchmark"

Add = Callable[[str, float], None]


def prepare(bench: Bench) -> None:
    """Build the load generator, and start the service."""
    directory = bench.testbed.directory
    if not (directory / "agents").exists():
        subprocess.run(
            [tool("go", "golang"), "build", "-o", directory / "agents", HERE / "agents.go"],
            env=USER_ENVIRONMENT,
            check=True,
        )
        Authority().write_files(directory, "fleet")
        bench.origin = bench.origin or start_nginx(bench, "service", "location / { return 200; }").port


def adder(bench: Bench, column: str) -> Callable[[str, str, float], None]:
    """Return a function that adds the value of a scenario's figure to the table."""

    def add(scenario: str, figure: str, value: float) -> None:
        bench.fleet_samples.setdefault(f"{scenario}: {figure}", {}).setdefault(column, []).append(value)

    return add


def measure_fleet(bench: Bench) -> None:
    prepare(bench)
    agents = 300 if bench.seconds == QUICK[0] else 10_000
    for name, program in bench.in_turn(bench.builds.items()):
        add = adder(bench, name)
        _measure_one_node(bench, program, agents, partial(add, "one node"))
        if name.startswith("Pico"):
            _measure_renewal(bench, program, agents, partial(add, "new tokens first"))
        if name != "Piko":  # whose log says nothing about unreachable nodes
            _measure_failure(bench, program, agents // 2, partial(add, "a node is killed"))


def make_fleet_table(samples: Samples) -> str:
    columns = list(dict.fromkeys(column for sides in samples.values() for column in sides))
    rows = [
        [name, *(show(sides[each]) if each in sides else "" for each in columns)] for name, sides in samples.items()
    ]
    return format_table([["", *columns], *rows])


def _measure_one_node(bench: Bench, program: str, agents: int, add: Add) -> None:
    with ExitStack() as stack:
        node = start_fleet_node(bench, stack, [program], "old")
        cpu = cpu_seconds(node.program)
        memory = resident_bytes(node.program)
        with visit(node, "old") as visitor:
            report = next_report(start_agents(bench, stack, "device", agents, [node]))
        add("longest wait of a request, ms", max(visitor.waits) * 1000)
        add("failed requests", visitor.failed)
        add("failed attempts to connect", report["failed"])
        add("time until all agents are connected, s", report["seconds"])
        add("CPU time of the node, s", cpu_seconds(node.program) - cpu)
        add("memory per tunnel, KiB", (resident_bytes(node.program) - memory) / 1024 / agents)


def _measure_renewal(bench: Bench, program: str, agents: int, add: Add) -> None:
    """Let joined agents connect whose tokens have all expired."""
    with ExitStack() as stack:
        state = stack.enter_context(TemporaryDirectory())
        flags = [f"--state-dir={state}", f"--upstream.auth.hmac-secret-key={_SECRET}"]
        node = start_fleet_node(
            bench, stack, [program], "old", *flags, token=jwt.encode({"piko": {"endpoints": ["old"]}}, _SECRET)
        )
        invite = [program, "fleet", "invite", "device", f"--uses={agents}", "--endpoint={name}", "-o", "json"]
        printed = subprocess.check_output([*invite, f"--server.url=127.0.0.1:{node.admin}"], cwd=state)
        invitation = InvitationText.parse(json.loads(printed)["invitation"])
        process = start_agents(bench, stack, "", agents, [node], DATABASE=invitation.database, SECRET=invitation.secret)
        next_report(process)
        assert process.stdin is not None
        with visit(node, "old") as visitor:
            process.stdin.close()
            report = next_report(process)
        add("longest wait of a request, ms", max(visitor.waits) * 1000)
        add("failed requests", visitor.failed)
        add("failed attempts to connect", report["failed"])
        add("time until all agents are connected, s", report["seconds"])


def _measure_failure(bench: Bench, program: str, agents: int, add: Add) -> None:
    """Kill one of three nodes, each of which has ``agents`` agents. Its agents move to the other two."""
    with ExitStack() as stack:
        first = start_fleet_node(bench, stack, [program], "first", "--cluster.node-id=first")
        join = f"--cluster.join=127.0.0.1:{first.gossip}"
        second, killed = (
            start_fleet_node(bench, stack, [program], n, f"--cluster.node-id={n}", join) for n in ("second", "x")
        )
        for prefix, node in (("a", first), ("b", second)):
            next_report(start_agents(bench, stack, prefix, agents, [node]))
        moving = start_agents(bench, stack, "c", agents, [killed, first, second])
        next_report(moving)
        wait_for(first.proxy, endpoint="second")
        wait_for(second.proxy, endpoint="first")
        with visit(first, "second") as one, visit(second, "first") as other:
            killed.program.kill()
            report = next_report(moving)
            time.sleep(3)  # A node is declared unreachable about two seconds after it has fallen silent.
        log = "".join(cast(Program, node.program).log for node in (first, second))
        add("longest wait of a request, ms", max(*one.waits, *other.waits) * 1000)
        add("failed requests", one.failed + other.failed)
        add("other nodes that seemed unreachable", len(re.findall(r"node (?:first|second)\b.*unreachable", log)))
        add("time until its agents are connected again, s", report["seconds"])


def start_fleet_node(
    bench: Bench, stack: ExitStack, command: Sequence[str], endpoint: str, *flags: str, token: str = ""
) -> Node:
    """Start a node with TLS for agents, and a real agent for one endpoint.

    :param command: ends with the program.
    """
    directory = bench.testbed.directory
    program = command[-1]
    tls = [f"--upstream.tls.{kind}={directory}/fleet{suffix}" for kind, suffix in (("cert", ".pem"), ("key", ".key"))]
    # Pico reserves file descriptors for its clients.
    clients = [] if "piko" in program.rpartition("/")[2] else ["--proxy.http.max-connections=1000"]
    node = start_node(bench, command, *tls, *clients, "--log.level=warn", *flags)
    stack.callback(node.program.kill)
    connect = [f"--connect.url=https://127.0.0.1:{node.upstream}", "--connect.tls.insecure-skip-verify"]
    connect += [f"--connect.token={token}"] if token else []
    agent = [program, "agent", "http", endpoint, str(bench.origin), *connect, "--log.level=warn"]
    stack.callback(bench.testbed.start("agent", agent, cwd=directory).kill)
    wait_for(node.proxy, endpoint=endpoint)
    return node


def start_agents(
    bench: Bench, stack: ExitStack, prefix: str, count: int, nodes: Sequence[Node], *more: str, **variables: str
) -> subprocess.Popen[bytes]:
    """Start agents that connect to the first node, and to one of the others once they have lost a tunnel."""
    command = [f"{bench.testbed.directory}/agents", prefix, str(count), *(f"127.0.0.1:{n.upstream}" for n in nodes)]
    command += more
    process = stack.enter_context(
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables)
    )
    stack.callback(process.kill)
    return process


def next_report(agents: subprocess.Popen[bytes]) -> dict[str, float]:
    """Wait until all agents have connected (again), and return their report."""
    assert agents.stdout is not None
    if not (line := agents.stdout.readline()):
        raise PicoError("the load generator has given up, because its agents did not all connect in time")
    return dict(json.loads(line))


class Visitor(threading.Thread):
    """Sends one request after another.

    :ivar running: for each wait, by how much the result of ``running`` has grown.
    """

    def __init__(self, port: int, endpoint: str, running: Callable[[], float]) -> None:
        """:param endpoint: empty to request ``/ready``, with a new connection each time."""
        super().__init__()
        self._path = "/" if endpoint else "/ready"
        self._running = running
        self.running: list[float] = []
        self._connection = HTTPConnection("127.0.0.1", port, timeout=30)
        self._headers = {"x-piko-endpoint": endpoint} if endpoint else {"Connection": "close"}
        self.done = threading.Event()
        self.failed = 0
        self.waits: list[float] = []

    def run(self) -> None:
        while not self.done.wait(_INTERVAL):
            began = time.perf_counter()
            ran = self._running()
            try:
                self._connection.request("GET", self._path, headers=self._headers)
                response = self._connection.getresponse()
                response.read()
                self.failed += response.status != 200
            except (OSError, HTTPException):
                self.failed += 1
                self._connection.close()
            self.waits.append(time.perf_counter() - began)
            self.running.append(self._running() - ran)
        self._connection.close()


@contextmanager
def visit(node: Node, endpoint: str, running: Callable[[], float] = float) -> Iterator[Visitor]:
    visitor = Visitor(node.proxy if endpoint else node.admin, endpoint, running)
    visitor.start()
    try:
        yield visitor
    finally:
        visitor.done.set()
        visitor.join()
