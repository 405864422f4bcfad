"""Measures a joined agent with several services, which share one connection: on one machine, and over slow lines."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Sequence
from functools import partial
from tempfile import mkdtemp
from unittest import SkipTest

from dev.benchmark.lines import LINES, Commands, make_site, visit_through
from dev.benchmark.link import CLOUD
from dev.benchmark.programs import Bench
from dev.benchmark.scale import metric_of
from pico.tools.bench.comparison import measure_load, measure_transfers
from pico.tools.bench.processes import resident_bytes
from pico.tools.bench.programs import MeasuredRoute, Node, start_agent, start_node
from tests.system.processes import eventually

_SECRET = "a secret for the benchmark, which protects nothing"


def measure_services(bench: Bench) -> None:
    if not bench.joined:
        for name, program in bench.builds.items():
            node, _, identity = _join(bench, program)
            agent = start_agent(bench, program, node, identity)
            bench.joined.append(MeasuredRoute(name, node.proxy, [node.program, agent]))
    for connections in (1, 50):
        measure_load(bench, bench.joined, connections, "joined agent: ")
    measure_transfers(bench, bench.joined, "joined agent: ")
    for name, program in bench.builds.items():
        bench.add("joined agent: the node's memory for each of 500 services, KiB", name, _memory(bench, program, 500))


def _memory(bench: Bench, program: str, services: int) -> float:
    node, _, identity = _join(bench, program)
    first = start_agent(bench, program, node, identity)
    before = resident_bytes(node.program)
    endpoints = ",".join(f"s{number}/{bench.origin}" for number in range(services))
    command = [program, "agent", f"--endpoints={endpoints}", identity]
    agent = bench.testbed.start("agent", command, cwd=bench.testbed.directory)
    eventually(lambda: metric_of(node, "connected_upstreams") > services + 1, "the services", interval=0.5)
    growth = resident_bytes(node.program) - before
    for each in (agent, first, node.program):
        each.kill()
    return growth / 1024 / services


def measure_neighbours(bench: Bench) -> None:
    if os.geteuid() != 0:
        raise SkipTest("emulating slow lines needs root")
    site = make_site(bench.testbed.directory / "site")
    for line in ("home", "lossy"):
        for name, program in bench.in_turn(bench.builds.items()):
            figures = visit_through(bench, site, LINES[line][0], ["neighbours"], partial(_commands, bench, program))
            for figure, value in figures.items():
                bench.line_samples.setdefault(f"{line}, joined agent: {figure}", {}).setdefault(name, []).append(value)


def _commands(bench: Bench, program: str) -> Commands:
    node, node_flags, identity = _join(bench, program)
    node.program.kill()
    server = [program, "server", f"--upstream.bind-addr={CLOUD}:8001", *node_flags]
    return server, [program, "agent", "--endpoints=app/3000,other/3000", f"--connect.url=http://{CLOUD}:8001", identity]


def _join(bench: Bench, program: str) -> tuple[Node, Sequence[str], str]:
    """Start a node, and let an agent join. Return the node, its flags, and the flag for the agent's identity."""
    state = mkdtemp(dir=bench.testbed.directory)
    flags = [f"--state-dir={state}", f"--upstream.auth.hmac-secret-key={_SECRET}"]
    node = start_node(bench, [program], *flags)
    invite = [program, "fleet", "invite", "home", "--endpoint=*", "-o", "json", f"--server.url=127.0.0.1:{node.admin}"]
    invitation = json.loads(subprocess.check_output(invite, cwd=state))["invitation"]
    identity = f"--connect.identity={state}/identity.json"
    subprocess.run([program, "join", invitation, identity], cwd=state, check=True, capture_output=True)
    return node, flags, identity
