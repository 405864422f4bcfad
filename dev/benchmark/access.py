"""What a password costs: the same requests to an endpoint without rules, and to one that their cookie opens."""

from __future__ import annotations

import attrs

from dev.benchmark.programs import Bench
from pico.tools.bench.programs import MeasuredRoute, start_node, wait_for
from tests.system.http_client import fetch

_AGENT = """
connect: {url: "http://127.0.0.1:%(node)d"}
listeners:
  - {endpoint_id: bench, addr: "127.0.0.1:%(origin)d", access_log: {disable: true}}
  - {endpoint_id: private, addr: "127.0.0.1:%(origin)d", access_log: {disable: true}, access: [{password: otter}]}
"""


def start_access(bench: Bench) -> None:
    """Start a node and an agent of each build, and log in."""
    for name, program in bench.builds.items():
        node = start_node(bench, [program])
        config = bench.testbed.directory / f"access-{node.proxy}.yaml"
        config.write_text(_AGENT % {"node": node.upstream, "origin": bench.origin}, "utf-8")
        command = [program, "agent", "start", f"--config.path={config}"]
        agent = bench.testbed.start("agent", command, cwd=bench.testbed.directory)
        wait_for(node.proxy)
        wait_for(node.proxy, endpoint="private", status=401)
        cookie = f"Cookie: {log_in(node.proxy)}"
        route = MeasuredRoute(
            "without rules", node.proxy, [node.program, agent], headers=("x-pico-endpoint: bench", cookie)
        )
        session = attrs.evolve(route, name="with a session", headers=("x-pico-endpoint: private", cookie))
        bench.access[name] = route, session


def log_in(port: int) -> str:
    """Return the cookie that the password of the endpoint gives."""
    response = fetch(
        port,
        "/",
        "POST",
        endpoint="private",
        host="127.0.0.1",  # as for the load
        headers=[("Content-Type", "application/x-www-form-urlencoded")],
        body=b"pico-access=1&password=otter",
    )
    return response.header("set-cookie").partition(";")[0]
