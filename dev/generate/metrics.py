"""Generates the tables of ``docs/metrics.md``. The text around them is written by hand."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from twisted.internet.task import Clock

from pico.agent.assembly import make_agent
from pico.agent.options import Runtime
from pico.base.exposition import Description, Kind
from pico.base.former_names import REASONS
from pico.base.log.start import LogSettings, make_log
from pico.base.metrics import Metrics
from pico.config.agent import AgentConfig, AgentServer
from pico.config.listener import ListenerConfig
from pico.config.server import ServerConfig
from pico.net.process import watch_log
from pico.node.server.node import make_server
from pico.testing import MemoryNetwork

_TABLE = re.compile(r"<!-- table: (\w+) -->\n.*?<!-- end -->\n", re.DOTALL)


def node_metrics() -> list[Description]:
    """Return the metrics of a node."""
    host = MemoryNetwork().host("node")
    metrics = _of_program()
    make_server(ServerConfig(), host, clock=host, metrics=metrics)
    return metrics.descriptions()


def agent_metrics() -> list[Description]:
    """Return the metrics of an agent."""
    host = MemoryNetwork().host("agent")
    metrics = _of_program()
    config = AgentConfig(listeners=(ListenerConfig(endpoint_id="e", addr="4000"),), server=AgentServer(enabled=True))
    make_agent(config, Runtime(host, host, metrics=metrics))
    return metrics.descriptions()


def _of_program() -> Metrics:
    """Return the metrics that the commands add."""
    metrics = Metrics()
    watch_log(metrics, make_log(LogSettings(), clock=Clock(), at_turn_end=lambda call: None, environment={}))
    return metrics


def tables() -> Mapping[str, str]:
    """Return the tables by their name on the page. Metrics of nodes and agents have their own table.

    Those that every Python program has are left out.
    """
    node = node_metrics()
    agent = agent_metrics()
    both = [description for description in node if description in agent]
    return {
        "node": _table(description for description in node if description not in both),
        "agent": _table(description for description in agent if description not in both),
        "process": _table(description for description in both if description.name.startswith("pico_")),
    }


def page(text: str) -> str:
    """Return the page with updated tables."""
    made = tables()
    return _TABLE.sub(lambda found: f"<!-- table: {found[1]} -->\n{made[found[1]]}<!-- end -->\n", text)


def _table(descriptions: Iterable[Description]) -> str:
    lines = ["| metric | meaning |", "|---|---|"]
    for each in sorted(descriptions, key=lambda each: each.name):
        labels = f"{{{','.join(each.labels)}}}" if each.labels else ""
        meaning = each.help.rstrip(".").replace("|", r"\|")
        for present, former in REASONS.get(each.name, {}).items():
            meaning += f". The reason `{former}` is an alias of `{present}`, so leave it out of sums"
        kind = " (histogram)" if each.kind is Kind.HISTOGRAM else ""
        lines.append(f"| `{each.name}{labels}` | {meaning}{kind} |")
    return "\n".join(lines) + "\n"
