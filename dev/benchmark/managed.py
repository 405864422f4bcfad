"""How long a change of managed services takes, for one agent and for many, in a cluster on PostgreSQL.

The agents are complete, and run in one process: ``python -m dev.benchmark.managed DIRECTORY COUNT INVITATION``.
"""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any

from dev.benchmark.programs import Bench
from pico.tools.bench.comparison import QUICK
from tests.system.case import Node, run
from tests.system.http_client import fetch
from tests.system.postgres import PostgreSQL
from tests.system.processes import eventually, free_port

_SECRET = "0123456789abcdef" * 4


def measure_managed(bench: Bench) -> None:
    """Measure the first build. The agents connect to one node, and the operator and a client use the other node."""
    if bench.round:
        return
    name, program = next(iter(bench.builds.items()))
    count = 20 if bench.seconds == QUICK[0] else 1000
    directory = bench.testbed.directory
    first, second = _start_nodes(bench, program)

    def fleet(*words: str) -> str:
        done = run([program, "fleet", *words, f"--server.url=127.0.0.1:{second.admin}"], timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def status(endpoint: str) -> int:
        return fetch(second.proxy, "/health", endpoint=endpoint).status

    terms = [f"--uses={count}", "--endpoint={name}-a,{name}-b", "--label=ring=all", "--output=json"]
    invitation = json.loads(fleet("invite", "device", *terms))["invitation"]
    bench.testbed.start("agents", [sys.executable, "-m", __name__, str(directory), str(count), invitation])
    eventually(lambda: fleet("list", "--state=online").count("device-") == count, "the agents", timeout=300)
    service = f"http://127.0.0.1:{first.admin}"
    seconds = []
    for agent in json.loads(fleet("list", "--output=json"))["agents"][:9]:
        began = time.perf_counter()
        endpoint = f"{agent['name']}-a"
        fleet("expose", agent["name"], endpoint, service, "--public")
        eventually(lambda endpoint=endpoint: status(endpoint) == 200, "the service")  # type: ignore[misc]  # a default
        seconds.append(time.perf_counter() - began)
    bench.add("one agent: from starting the command to the first response, s", name, median(seconds))
    with ThreadPoolExecutor() as pool:
        began = time.perf_counter()
        statuses = []
        change = pool.submit(fleet, "expose", "--label=ring", "--yes", "{name}-b", service)
        while not change.done():
            statuses.append(status(endpoint))
            time.sleep(0.01)
        assert change.result() == f"{count:,} connected\n", change.result()
    bench.add(f"{count:,} agents: one change, s", name, time.perf_counter() - began)
    bench.add(f"{count:,} agents: other requests meanwhile", name, len(statuses))
    bench.add(f"{count:,} agents: other requests that failed", name, sum(each != 200 for each in statuses))


def _start_nodes(bench: Bench, program: str) -> tuple[Node, Node]:
    gossip = f"127.0.0.1:{free_port()}"
    agents = f"127.0.0.1:{free_port()}"
    shared = {"database.url": bench.testbed.run(PostgreSQL()).url, "cluster.secret_keys": _SECRET}
    shared |= {"upstream.auth.hmac_secret_key": _SECRET, "fleet.url": f"http://{agents}"}

    def start(name: str, own: dict[str, str]) -> Node:
        settings = {"state_dir": bench.testbed.directory / name, **shared, **own}
        return Node(bench.testbed, settings, command=[program, "server"])

    first = start("first", {"cluster.gossip.bind_addr": gossip, "upstream.bind_addr": agents})
    return first, start("second", {"cluster.join": gossip})


def _run_agents(directory: str, count: str, invitation: str) -> None:
    from twisted.internet import reactor as any_reactor

    from pico.agent.assembly import make_agent
    from pico.agent.options import Runtime
    from pico.config.agent import AgentConfig
    from pico.config.connect import Connect
    from pico.wire.fleet import InvitationText

    reactor: Any = any_reactor
    runtime = Runtime(reactor, reactor)
    url = InvitationText.parse(invitation).url
    for number in range(int(count)):
        connect = Connect(url=(url,), identity=f"{directory}/agent-{number}.json", invitation=invitation)
        agent = make_agent(AgentConfig(connect=connect, targets=("127.0.0.1",)), runtime)
        reactor.callLater(number / 100, agent.startService)
    reactor.run()


if __name__ == "__main__":
    _run_agents(*sys.argv[1:])
