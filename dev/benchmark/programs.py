"""The programs that only `make bench` compares; see :mod:`pico.tools.bench.programs` for the others."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from pico.tools.bench import programs
from pico.tools.bench.figures import Samples
from pico.tools.bench.processes import free_port
from pico.tools.bench.programs import NGINX, RELAY, MeasuredRoute, start_agent, start_nginx, start_node
from tests.system.case import Testbed
from tests.unit.net.tls import Authority

if TYPE_CHECKING:
    from dev.benchmark.clients import Clients

HERE = Path(__file__).parent


@attrs.define
class Bench(programs.Bench):
    """What to measure, and the samples so far.

    :ivar streams: routes to services that do not speak HTTP, by service.
    :ivar embedded: routes to an application in `pico run`, and to the same behind an agent, by build.
    :ivar inspected: routes over an agent without and with its inspector, by build.
    :ivar joined: routes over agents that have joined a fleet.
    :ivar clients: the gateways and SSH clients, once they have been started.
    :ivar frp: the folder that contains frps and frpc, if slow lines are compared with frp.
    :ivar agents: the number of agents in the large cluster, if the user has chosen it.
    :ivar line_samples: the samples of slow lines, which are compared with a direct connection instead of nginx.
    :ivar fleet_samples: the samples of reconnecting agents, which are compared only between builds.
    """

    if TYPE_CHECKING:
        testbed: Testbed

    streams: dict[str, list[MeasuredRoute]] = attrs.field(factory=dict)
    embedded: dict[str, tuple[MeasuredRoute, MeasuredRoute]] = attrs.field(factory=dict)
    inspected: dict[str, tuple[MeasuredRoute, MeasuredRoute]] = attrs.field(factory=dict)
    access: dict[str, tuple[MeasuredRoute, MeasuredRoute]] = attrs.field(factory=dict)
    joined: list[MeasuredRoute] = attrs.field(factory=list)
    clients: Clients | None = None
    frp: Path | None = None
    agents: int | None = None
    line_samples: Samples = attrs.field(factory=dict)
    fleet_samples: Samples = attrs.field(factory=dict)


def start_tls(bench: Bench, second: MeasuredRoute) -> None:
    """Start the routes whose clients use TLS, which older builds do not support."""
    cert, key = Authority().write_files(bench.testbed.directory, "bench")
    tls = f"ssl http2; ssl_certificate {cert}; ssl_certificate_key {key}; ssl_protocols TLSv1.2 TLSv1.3"
    secured = start_nginx(bench, "secured", RELAY, following=second.port, sink=second.port, tls=tls)
    bench.tls = [MeasuredRoute(NGINX, secured.port, [*secured.hops, *second.hops], tls=True)]
    for name, program in bench.builds.items():
        node = start_node(bench, [program], f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}")
        agent = start_agent(bench, program, node, tls=True)
        bench.tls.append(MeasuredRoute(name, node.proxy, [node.program, agent], tls=True))


def start_inspected(bench: Bench) -> None:
    """Start a node of each build with an agent, and another one whose agent keeps the requests."""
    for name, program in bench.builds.items():
        routes = []
        for kind, address in (("without", "none"), ("with", str(free_port()))):
            node = start_node(bench, [program])
            agent = start_agent(bench, program, node, f"--inspect.bind-addr={address}")
            routes.append(MeasuredRoute(f"{kind} inspector", node.proxy, [node.program, agent]))
        bench.inspected[name] = routes[0], routes[1]
