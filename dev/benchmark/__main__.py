"""Compares Pico with nginx: the driver behind `make bench`.

It adds measurements, and other builds of Pico, to :mod:`pico.tools.bench.comparison`.
"""

from __future__ import annotations

import argparse
import json
import resource
import signal
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from itertools import zip_longest
from pathlib import Path
from subprocess import PIPE, STDOUT
from unittest import SkipTest

from dev.benchmark.access import start_access
from dev.benchmark.applications import start_applications
from dev.benchmark.clients import Clients
from dev.benchmark.fleet import make_fleet_table, measure_fleet
from dev.benchmark.handshakes import connect
from dev.benchmark.history import measure_history, measure_instructions
from dev.benchmark.lines import make_lines_table, measure_lines
from dev.benchmark.managed import measure_managed
from dev.benchmark.programs import Bench, start_inspected, start_tls
from dev.benchmark.round_trips import measure_round_trips
from dev.benchmark.scale import measure_cluster, measure_idle, measure_overload, measure_sizes
from dev.benchmark.services import measure_neighbours, measure_services
from dev.benchmark.streams import measure_passthrough, measure_tcp, start_streams
from pico.errors import PicoError
from pico.tools.bench.comparison import (
    FULL,
    QUICK,
    describe_machine,
    measure_bodies,
    measure_load,
    measure_requests,
    measure_transfers,
    measure_tunnels,
    measure_two_nodes,
    measure_variants,
    run_rounds,
    say,
    wrk,
)
from pico.tools.bench.figures import make_table, parse_h2load
from pico.tools.bench.programs import NGINX, start_origin, start_routes
from tests.executables import tool
from tests.system.case import Testbed
from tests.system.processes import ROOT

RESULTS = ROOT / "bench-results" / "latest.json"

# Measurements: each takes one sample of every figure


def measure_tls(bench: Bench) -> None:
    """Repeat some measurements with TLS between the client and the first program, and make new connections."""
    measure_load(bench, bench.tls, 50, "TLS: ")
    measure_transfers(bench, bench.tls, "TLS: ")
    for resume, kind in ((False, "new"), (True, "resumed")):
        for route in bench.in_turn(bench.tls):
            cpu = route.cpu_seconds()
            count = connect(route.port, resume=resume, seconds=bench.seconds)
            cpu = route.cpu_seconds() - cpu
            bench.add(f"TLS: {kind} connections per second", route.name, count / bench.seconds)
            bench.add(f"TLS: CPU per {kind} connection, µs", route.name, cpu * 1e6 / count)


def measure_http2(bench: Bench) -> None:
    """Send small requests by HTTP/2, ten at a time on each of five connections."""
    flags = (
        "--clients=5",
        "--max-concurrent-streams=10",
        f"--duration={bench.seconds}",
        "--header=x-pico-endpoint: bench",
    )
    for route in bench.in_turn(bench.tls):
        cpu = route.cpu_seconds()
        command = [tool("h2load", "nghttp2-client"), *flags, f"https://127.0.0.1:{route.port}/"]
        requests, rate = parse_h2load(subprocess.run(command, stdout=PIPE, stderr=STDOUT, text=True).stdout)
        cpu = route.cpu_seconds() - cpu
        bench.add("HTTP/2: requests/s, 5 connections", route.name, rate)
        bench.add("HTTP/2: CPU per request, 5 connections, µs", route.name, cpu * 1e6 / requests)


def measure_embedded(bench: Bench) -> None:
    """Send small requests to an application in `pico run`, and to the same one behind an agent."""
    for name, routes in bench.in_turn(bench.embedded.items()):
        loads = {route.name: wrk(bench, route, 50) for route in bench.in_turn(routes)}
        for kind, load in loads.items():
            bench.add(f"ASGI, {kind}: requests/s, 50 connections", name, load.rate)
            bench.add(f"ASGI, {kind}: CPU per request, 50 connections, µs", name, load.cpu * 1e6 / load.requests)
        embedded, behind = (loads[route.name].rate for route in routes)
        bench.add("ASGI: requests/s, embedded ÷ behind an agent", name, embedded / behind)


def measure_inspector(bench: Bench) -> None:
    """Send small requests through agents that keep them, and through others."""
    for name, routes in bench.in_turn(bench.inspected.items()):
        loads = {route.name: wrk(bench, route, 50) for route in bench.in_turn(routes)}
        without, inspected = (loads[route.name] for route in routes)
        bench.add("cost of the inspector, % of requests/s", name, 100 - 100 * inspected.rate / without.rate)
        # The same in CPU time, which other programs on the machine disturb less.
        for load, kind in ((without, "without"), (inspected, "with")):
            bench.add(f"CPU per request {kind} inspector, µs", name, load.cpu * 1e6 / load.requests)


def measure_access(bench: Bench) -> None:
    """Send small requests to an endpoint without rules, and with a session to one that has a password."""
    for name, routes in bench.in_turn(bench.access.items()):
        cost = {}
        for route in bench.in_turn(routes):
            load = wrk(bench, route, 50)
            cost[route.name] = load.cpu * 1e6 / load.requests
            bench.add(f"access: CPU per request {route.name}, µs", name, cost[route.name])
        without, session = (cost[route.name] for route in routes)
        bench.add("access: cost of a session, %", name, 100 * session / without - 100)


def measure_clients(bench: Bench) -> None:
    bench.clients = bench.clients or Clients(bench)
    bench.clients.measure()


MEASUREMENTS = {
    "requests": measure_requests,
    "bodies": measure_bodies,
    "tls": measure_tls,
    "http2": measure_http2,
    "tcp": measure_tcp,
    "passthrough": measure_passthrough,
    "clients": measure_clients,
    "embedded": measure_embedded,
    "inspector": measure_inspector,
    "access": measure_access,
    "variants": measure_variants,
    "nodes": measure_two_nodes,
    "tunnels": measure_tunnels,
    "history": measure_history,
    "managed": measure_managed,
    "instructions": measure_instructions,
    "services": measure_services,
    "services-lines": measure_neighbours,
    "lines": measure_lines,
    "gateway": measure_round_trips,
    "fleet": measure_fleet,
    "fleet-overload": measure_overload,
    "fleet-idle": measure_idle,
    "fleet-sizes": measure_sizes,
    "fleet-cluster": measure_cluster,
}

#: The measurements that start their own programs. Alone, they run for three rounds instead of five.
_SLOW = {"lines", "services-lines", "clients", "gateway", *(name for name in MEASUREMENTS if name.startswith("fleet"))}


# Main program


def run(bench: Bench, rounds: int, measurements: Sequence[str]) -> None:
    say("starting all programs")
    if not _SLOW.issuperset(measurements):
        second = start_origin(bench)
        start_routes(bench, second, measurements)
        if not {"tls", "http2"}.isdisjoint(measurements):
            start_tls(bench, second)
    if not {"tcp", "passthrough"}.isdisjoint(measurements):
        start_streams(bench)
    if "embedded" in measurements:
        start_applications(bench)
    if "inspector" in measurements:
        start_inspected(bench)
    if "access" in measurements:
        start_access(bench)
    run_rounds(bench, rounds, {name: partial(MEASUREMENTS[name], bench) for name in measurements})


def main() -> None:
    parser = argparse.ArgumentParser(prog="make bench", description="Measure Pico beside nginx on this machine.")
    parser.add_argument(
        "builds", nargs="+", metavar="NAME=PROGRAM", help="a build of Pico: plain=.venv/bin/pico; or Piko"
    )
    parser.add_argument("--base", nargs="*", default=[], metavar="PROGRAM", help="compare with these builds, in order")
    parser.add_argument("--only", nargs="*", default=[], choices=MEASUREMENTS, help="measure nothing else")
    parser.add_argument("--frp", type=Path, metavar="FOLDER", help="compare slow lines with its frps and frpc")
    parser.add_argument("--agents", type=int, help="the size of fleet-cluster (15,000 for each CPU, up to 100,000)")
    parser.add_argument("--rounds", type=int, help="the number of rounds (5, or 3 with --only lines or fleet)")
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--results", type=Path, default=RESULTS, help="file for all samples (%(default)s)")
    options = parser.parse_args()
    builds: dict[str, str] = {}
    tables: dict[str, list[str]] = {}
    for build, base in zip_longest(options.builds, options.base[: len(options.builds)]):
        name, _, program = build.partition("=")
        column = name if name == "Piko" else f"Pico, {name}"
        builds[column] = str(Path(program).absolute())
        tables[column] = [NGINX]
        if base:
            builds[f"base, {name}"] = str(Path(base).absolute())
            tables[column].append(f"base, {name}")

    machine = describe_machine()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    testbed = Testbed()
    try:
        bench = Bench(testbed, builds, *(QUICK if options.quick else FULL))
        bench.frp = options.frp and options.frp.absolute()
        bench.agents = options.agents
        rounds = options.rounds or (1 if options.quick else 3 if options.only and _SLOW.issuperset(options.only) else 5)
        run(bench, rounds, [n for n in MEASUREMENTS if not options.only or {n, n.partition("-")[0]} & {*options.only}])
    except (SkipTest, PicoError) as missing:
        sys.exit(f"make bench: {missing}")
    except Exception:
        testbed.show()
        raise
    finally:
        testbed.close()

    print(machine)
    if bench.samples:
        print(f"\n{make_table(bench.samples, tables)}")
    if bench.fleet_samples:
        print(f"\n{make_fleet_table(bench.fleet_samples)}")
    if bench.line_samples:
        print(f"\n{make_lines_table(bench.line_samples)}")
    options.results.parent.mkdir(exist_ok=True)
    options.results.write_text(
        json.dumps(
            {"machine": machine, "samples": bench.samples | bench.line_samples | bench.fleet_samples},
            indent=2,
            ensure_ascii=False,
        ),
        "utf-8",
    )


if __name__ == "__main__":
    main()
