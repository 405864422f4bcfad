"""An application in `pico run`, and the same one in uvicorn behind an agent."""

from __future__ import annotations

from pathlib import Path

import attrs

from dev.benchmark.programs import HERE, Bench
from pico.tools.bench.processes import free_port
from pico.tools.bench.programs import MeasuredRoute, start_agent, start_node, wait_for

_APP = "application:app"


def start_applications(bench: Bench) -> None:
    """Start both for each build, with a node of its own for each."""
    for name, program in bench.builds.items():
        node = start_node(bench, [program])
        command = [program, "run", _APP, "--name=bench", f"--connect.url=http://127.0.0.1:{node.upstream}"]
        embedded = MeasuredRoute("embedded", node.proxy, [node.program, bench.testbed.start("run", command, cwd=HERE)])
        wait_for(node.proxy)

        port = free_port()
        flags = [f"--port={port}", "--no-access-log", "--log-level=warning"]
        command = [str(Path(program).with_name("python")), "-m", "uvicorn", _APP, *flags]
        uvicorn = bench.testbed.start("uvicorn", command, cwd=HERE)
        node = start_node(bench, [program])
        agent = start_agent(attrs.evolve(bench, origin=port), program, node)
        bench.embedded[name] = (embedded, MeasuredRoute("behind an agent", node.proxy, [node.program, agent, uvicorn]))
