"""Measures large fleets: an overloaded node, the cost of idle agents, and a cluster with up to 100,000 joined agents.

Each takes minutes and varies little, so it runs only in the first round. The load generator shares the machine with the
nodes, so for the longest wait of a request, the table also says how long a node was running meanwhile.
"""

from __future__ import annotations

import math
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import cast
from urllib.request import urlopen

import jwt
from msgspec.structs import astuple, replace

from dev.benchmark.fleet import Add, Visitor, adder, next_report, prepare, start_agents, start_fleet_node, visit
from dev.benchmark.history import make_record
from dev.benchmark.programs import Bench
from pico.config.fleet import parse_database
from pico.node.facts import Facts
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.schema import TABLES
from pico.node.fleet.database.transaction import Mode
from pico.node.fleet.membership.records import to_column
from pico.node.fleet.membership.removals import Removals
from pico.node.fleet.membership.tokens import AgentTokens
from pico.node.server.own_keys import cluster_keys
from pico.node.tokens.revocations import Revocations
from pico.node.tokens.seen import SeenTokens
from pico.tools.bench.comparison import QUICK, say
from pico.tools.bench.processes import cpu_seconds, resident_bytes
from pico.tools.bench.programs import Node, wait_for
from tests.system.postgres import PostgreSQL
from tests.system.processes import Program, eventually

_SECRET = "0123456789abcdef" * 4

#: With more agents, the nodes and the load generator leave the machine no CPU time for the events that are measured.
_AGENTS_PER_CPU = 15_000


def measure_overload(bench: Bench) -> None:
    """Let more agents connect at once than a node with 20,000 file descriptors can hold."""
    files, crowds = (2000, (3000,)) if bench.seconds == QUICK[0] else (20_000, (16_700, 30_000))
    for name, program in _builds(bench)[:1]:
        for agents in crowds:
            add = partial(adder(bench, name), f"{agents:,} agents, {files:,} descriptors")
            with ExitStack() as stack:
                node = start_fleet_node(bench, stack, ["prlimit", f"--nofile={files}", program], "old")
                _overload(bench, stack, node, agents, add)


def _overload(bench: Bench, stack: ExitStack, node: Node, agents: int, add: Add) -> None:
    def is_filled() -> bool:
        time.sleep(1)
        return "is full" in cast(Program, node.program).log or metric_of(node, "connected_upstreams") > agents

    began = time.perf_counter()
    with visit(node, "old") as visitor, visit(node, "") as probe:
        for prefix in "ab":  # A process has too few descriptors for all of them.
            start_agents(bench, stack, prefix, agents // 2, [node])
        eventually(is_filled, "the node to fill", timeout=300)
        add("time until the node is full or has all, s", time.perf_counter() - began)
        time.sleep(2 if bench.seconds == QUICK[0] else 20)
    add("tunnels", metric_of(node, "connected_upstreams"))
    add("connections shed", metric_of(node, "connections_shed_total"))
    add("longest wait of /ready on a new connection, ms", max(probe.waits) * 1000)
    add("longest wait of a request, ms", max(visitor.waits) * 1000)
    add("failed requests", visitor.failed + probe.failed)


def measure_idle(bench: Bench) -> None:
    """Measure a node's CPU time for agents that only answer its pings, and for agents that ping as Pico's do."""
    agents, seconds = (300, 1) if bench.seconds == QUICK[0] else (10_000, 30)
    for name, program in _builds(bench):
        for kind, ping in (("the node pings", ""), ("the agents ping every 5 s", "5s")):
            with ExitStack() as stack:
                node = start_fleet_node(bench, stack, [program], "old")
                next_report(start_agents(bench, stack, "device", agents, [node], PING=ping))
                time.sleep(seconds / 2)
                adder(bench, name)(f"{agents:,} idle agents", f"{kind}, % of a core", _load([node], seconds))


def measure_sizes(bench: Bench) -> None:
    """Measure what three nodes need for agents that have five services each, and that ping as Pico's do."""
    sizes, seconds = ((30,), 1) if bench.seconds == QUICK[0] else ((1_000, 5_000, 10_000), 15)
    for name, program in _builds(bench):
        settings = subprocess.check_output([program, "server", "--help-all"], text=True)
        shared = "yes" if "upstream.shared-tunnels" in settings else ""
        for agents in sizes:
            connections = agents if shared else 5 * agents
            if connections > _AGENTS_PER_CPU * len(os.sched_getaffinity(0)):
                continue
            with ExitStack() as stack:
                add = partial(adder(bench, name), f"{agents:,} agents with five services")
                cluster = _Cluster(bench, stack, program, add)
                cluster.fill(3, math.ceil(agents / 3), SERVICES="5", SHARED=shared, PING="5s")
                cluster.idle(seconds)


def measure_cluster(bench: Bench) -> None:
    """Fill the nodes of a cluster one after the other. Then an operator looks, a node joins, and a node is killed."""
    agents = bench.agents or min(100_000, _AGENTS_PER_CPU * len(os.sched_getaffinity(0)))
    count, each, seconds = (3, 100, 1) if bench.seconds == QUICK[0] else (6, math.ceil(agents / 6), 20)
    for name, program in _builds(bench)[:1]:
        with ExitStack() as stack:
            cluster = _Cluster(bench, stack, program, partial(adder(bench, name), f"{count * each:,} joined agents"))
            cluster.fill(count, each)
            cluster.idle(seconds)
            cluster.look()
            with cluster.phase("a node joins"):
                cluster.add_node()
                time.sleep(seconds / 2)
            cluster.lose_node()


class _Cluster:
    """Nodes on PostgreSQL. A visitor of the first node requests an endpoint whose agent is at the second."""

    def __init__(self, bench: Bench, stack: ExitStack, program: str, add: Add) -> None:
        self.add = add
        self.nodes: list[Node] = []
        self._bench = bench
        self._stack = stack
        self._program = program
        self._database = bench.testbed.run(PostgreSQL()).url
        self._agents: list[subprocess.Popen[bytes]] = []
        self._directory = Path(mkdtemp(dir=bench.testbed.directory))

    def add_node(self) -> None:
        name = f"node-{len(self.nodes)}"
        flags = [f"--cluster.node-id={name}", f"--state-dir={self._directory / name}"]
        flags += [f"--cluster.secret-keys={_SECRET}", f"--upstream.auth.hmac-secret-key={_SECRET}"]
        flags += [f"--database.url={self._database}", *(f"--cluster.join=127.0.0.1:{n.gossip}" for n in self.nodes[:1])]
        token = jwt.encode({"piko": {"endpoints": [name]}}, _SECRET)
        self.nodes.append(start_fleet_node(self._bench, self._stack, [self._program], name, *flags, token=token))

    def fill(self, count: int, each: int, **variables: str) -> None:
        """:param variables: for the load generator."""
        lines = self._record_agents(count * each)
        for _ in range(count):
            self.add_node()
        wait_for(self.nodes[0].proxy, endpoint="node-1")
        with self.phase("all connect"):
            for number, node in enumerate(self.nodes):
                tokens = self._directory / f"tokens-{number}"
                tokens.write_text("\n".join(lines[number * each :][:each]))
                # The last node will be killed, and its agents then move to the node that has joined.
                spare = [f"@{tokens}.next"] if node is self.nodes[-1] else []
                self._agents.append(
                    start_agents(self._bench, self._stack, "", each, [node], *spare, TOKENS=str(tokens), **variables)
                )
                next_report(self._agents[-1])

    def _record_agents(self, count: int) -> list[str]:
        """Write the agents to the database, and return the endpoint and the token of each."""
        address = parse_database(self._database)
        facts = Facts(time.time)
        assert address is not None
        records = [make_record(number, 1000, time.time()) for number in range(count)]
        records = [replace(each, endpoints=[f"{each.name}*"]) for each in records]
        connection = make_connection(address, time.time)
        with connection.transaction(Mode.CHANGE, create=True) as transaction:
            transaction.insert("agents", ", ".join(TABLES["agents"]), [[*map(to_column, astuple(r))] for r in records])
            connection.execute("ANALYZE")
        connection.close()
        removals = Removals(facts, time.time)
        tokens = AgentTokens("", removals, Revocations(facts), SeenTokens(), now=time.time, time_of_day=time.time)
        tokens.use_cluster_keys(cluster_keys([_SECRET], ""))
        return [f"{each.name} {tokens.issue(each)}" for each in records]

    def idle(self, seconds: float) -> None:
        with self.phase("idle"):
            time.sleep(seconds)
            self.add("CPU time of all nodes, % of a core", _load(self.nodes, seconds))
            self.add("memory of the largest node, MiB", max(resident_bytes(n.program) for n in self.nodes) >> 20)

    def look(self) -> None:
        admin = self.nodes[0].admin
        for words in (
            ["status"],
            ["status", "proxy", "endpoints"],
            ["fleet", "list", "--state=online", "--tenant=customer-1"],
        ):
            with self.phase(f"pico {' '.join(words[:3])}"):
                subprocess.run(
                    [self._program, *words, f"--server.url=127.0.0.1:{admin}"], check=True, capture_output=True
                )
        for path in ("/metrics", "/dashboard", "/fleet/summary"):
            time.sleep(0 if self._bench.seconds == QUICK[0] else 6 * (path == "/dashboard"))  # It caches the overview.
            with self.phase(path), urlopen(f"http://127.0.0.1:{admin}{path}", timeout=60) as response:
                response.read()

    def lose_node(self) -> None:
        *_, lost, spare = self.nodes
        (self._directory / f"tokens-{len(self._agents) - 1}.next").write_text(f"127.0.0.1:{spare.upstream}")
        with self.phase("a node is killed, and its agents move"):
            lost.program.kill()
            next_report(self._agents[-1])
        with self.phase("the others forget that node"):
            time.sleep(1 if self._bench.seconds == QUICK[0] else 50)
        logs = "".join(cast(Program, node.program).log for node in self.nodes)
        unreachable = set(re.findall(r"node (\S+) is unreachable", logs)) - {f"node-{len(self.nodes) - 2}"}
        self.add("other nodes that seemed unreachable", len(unreachable))

    @contextmanager
    def phase(self, name: str) -> Iterator[None]:
        began = time.perf_counter()
        with visit(self.nodes[0], "node-1", running=partial(_running, self.nodes[:2])) as visitor:
            yield
            self.add(f"{name}: duration, s", time.perf_counter() - began)
            time.sleep(0.1)
        say(f"{name}: the longest wait was {max(visitor.waits):.2f} s, and {visitor.failed} requests failed")
        _add_waits(visitor, lambda figure, value: self.add(f"{name}: {figure}", value))


def _add_waits(visitor: Visitor, add: Callable[[str, float], None]) -> None:
    add("longest wait of a request, ms", max(visitor.waits) * 1000)
    add("most CPU time of the two nodes during one wait, ms", max(visitor.running) * 1000)
    add("failed requests", visitor.failed)


def _running(nodes: Sequence[Node]) -> float:
    """Return the seconds for which the main threads of some nodes have had a CPU."""
    return sum(int(Path(f"/proc/{node.program.pid}/schedstat").read_text().split()[0]) for node in nodes) / 1e9


def _builds(bench: Bench) -> list[tuple[str, str]]:
    prepare(bench)
    return [] if bench.round else list(bench.builds.items())


def _load(nodes: Sequence[Node], seconds: float) -> float:
    before = sum(cpu_seconds(node.program) for node in nodes)
    time.sleep(seconds)
    return (sum(cpu_seconds(node.program) for node in nodes) - before) / seconds * 100


def metric_of(node: Node, name: str) -> float:
    with urlopen(f"http://127.0.0.1:{node.admin}/metrics", timeout=60) as response:
        found = re.search(rf"^pico_\w*{name} (\S+)", response.read().decode(), re.MULTILINE)
    return float(found[1]) if found else 0.0
