"""Compares Pico with nginx: the driver behind `make bench`.

Requests reach the same origin on several routes: through two more nginx, and through a node and an agent of each build
of Pico. Because all share one machine, disturbances affect every figure. Routes therefore take turns within each round,
in changing order, and figures are only compared with those of the same round.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import resource
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import zip_longest
from pathlib import Path
from subprocess import PIPE, STDOUT
from unittest import SkipTest

import attrs

from tests.benchmark.access import start_access
from tests.benchmark.applications import start_applications
from tests.benchmark.bodies import transfer
from tests.benchmark.figures import Load, make_table, parse_h2load, parse_wrk
from tests.benchmark.handshakes import connect
from tests.benchmark.lines import make_lines_table, measure_lines
from tests.benchmark.programs import HERE, NGINX, Bench, Route, cpu_seconds, start_all, start_inspected, start_node
from tests.benchmark.streams import measure_passthrough, measure_tcp, start_streams
from tests.executables import tool
from tests.system.case import Testbed
from tests.system.processes import ROOT

RESULTS = ROOT / "bench-results" / "latest.json"

_UPGRADE = (
    "GET /pico/v1/upstream/idle-{} HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


# Measurements: each takes one sample of every figure


def measure_requests(bench: Bench) -> None:
    for connections in (1, 50, 200):
        measure_load(bench, bench.one, connections)
    measure_load(bench, bench.one, 50, "POST 1 KiB: ", "--script=post.lua")


def measure_bodies(bench: Bench) -> None:
    measure_transfers(bench, bench.one)


def measure_two_nodes(bench: Bench) -> None:
    for connections in (1, 50, 200):
        measure_load(bench, bench.two, connections, "two nodes: ")
    measure_transfers(bench, bench.two, "two nodes: ")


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


def measure_variants(bench: Bench) -> None:
    """Compare the first build with itself: without metrics, and with access logs."""
    rates = {route.name: wrk(bench, route, 50).rate for route in bench.in_turn(bench.variants)}
    name = bench.variants[0].name
    bench.add("cost of metrics, %", name, 100 - 100 * rates[name] / rates["without metrics"])
    bench.add("cost of access logs, %", name, 100 - 100 * rates["with access logs"] / rates[name])


def measure_tunnels(bench: Bench) -> None:
    """Start a node of each build, and open many idle tunnels to it."""
    for name, program in bench.in_turn(bench.builds.items()):
        node = start_node(bench, [program])
        bench.add("from start to ready, s", name, node.seconds)
        memory, cpu, began = node.program.rss, cpu_seconds(node.program), time.perf_counter()
        tunnels = open_tunnels(node.upstream, bench.tunnels)
        bench.add("tunnels accepted per second", name, bench.tunnels / (time.perf_counter() - began))
        bench.add("CPU per accepted tunnel, µs", name, (cpu_seconds(node.program) - cpu) * 1e6 / bench.tunnels)
        time.sleep(1)  # the node may still have work to do for them
        bench.add("memory per idle tunnel, KiB", name, (node.program.rss - memory) / 1024 / bench.tunnels)
        node.program.kill()
        for tunnel in tunnels:
            tunnel.close()


def measure_load(bench: Bench, routes: Sequence[Route], connections: int, label: str = "", *flags: str) -> None:
    """Send small requests."""
    at = f"{connections} connection{'s' * (connections > 1)}"
    for route in bench.in_turn(routes):
        load = wrk(bench, route, connections, *flags)
        bench.add(f"{label}requests/s, {at}", route.name, load.rate)
        bench.add(f"{label}latency p50, {at}, µs", route.name, load.p50)
        bench.add(f"{label}latency p99, {at}, µs", route.name, load.p99)
        bench.add(f"{label}CPU per request, {at}, µs", route.name, load.cpu * 1e6 / load.requests)


def measure_transfers(bench: Bench, routes: Sequence[Route], label: str = "") -> None:
    """Transfer large bodies: one at a time, and eight at once."""
    for up, direction in ((False, "down"), (True, "up")):
        for at_once in (1, 8):
            for route in bench.in_turn(routes):
                count = max(1, bench.bodies // at_once)
                rate = transfer(route.port, bench.size, up=up, at_once=at_once, count=count, tls=route.tls)
                bench.add(f"{label}{bench.size} MiB {direction}, {at_once} at once, GB/s", route.name, rate)


def wrk(bench: Bench, route: Route, connections: int, *flags: str, seconds: int = 0) -> Load:
    """Send small requests from a single thread, because the client shares the machine with what it measures.

    If the machine is too busy to complete any, repeat the sample and take longer.

    :param seconds: duration, instead of that of the benchmark.
    """
    seconds = seconds or bench.seconds
    flags = (*flags, "-t1", f"-c{connections}", "--latency", "--timeout=60s")
    url = f"{'https' if route.tls else 'http'}://127.0.0.1:{route.port}/"
    command = [tool("wrk"), *flags, *(f"--header={header}" for header in route.headers)]
    for duration in (seconds, seconds + 5, seconds + 30):
        cpu = route.cpu_seconds()
        ended = subprocess.run([*command, f"-d{duration}s", url], cwd=HERE, stdout=PIPE, stderr=STDOUT, text=True)
        cpu = route.cpu_seconds() - cpu
        load = parse_wrk(ended.stdout)
        if load.requests:
            return attrs.evolve(load, cpu=cpu)
    raise TimeoutError(f"{route.name} completed no request in {duration} s; is the machine busy?")


def open_tunnels(port: int, count: int) -> list[socket.socket]:
    """Open tunnels, each for an endpoint of its own, with 64 handshakes in progress at a time."""
    tunnels: list[socket.socket] = []
    for number in range(count + 64):
        if number < count:
            tunnels.append(socket.create_connection(("127.0.0.1", port), timeout=60))
            tunnels[-1].sendall(_UPGRADE.format(number).encode())
        if number >= 64 and not tunnels[number - 64].recv(4096).startswith(b"HTTP/1.1 101 "):
            raise ConnectionError(f"tunnel {number - 64} was refused")
    return tunnels


MEASUREMENTS = {
    "requests": measure_requests,
    "bodies": measure_bodies,
    "tls": measure_tls,
    "http2": measure_http2,
    "tcp": measure_tcp,
    "passthrough": measure_passthrough,
    "embedded": measure_embedded,
    "inspector": measure_inspector,
    "access": measure_access,
    "variants": measure_variants,
    "nodes": measure_two_nodes,
    "tunnels": measure_tunnels,
    "lines": measure_lines,
}


# Main program


def run(bench: Bench, rounds: int, measurements: Sequence[str]) -> None:
    say("starting all programs")
    if set(measurements) != {"lines"}:  # which starts its programs for each sample
        start_all(bench, measurements)
    if not {"tcp", "passthrough"}.isdisjoint(measurements):
        start_streams(bench)
    if "embedded" in measurements:
        start_applications(bench)
    if "inspector" in measurements:
        start_inspected(bench)
    if "access" in measurements:
        start_access(bench)
    for route in {route.port: route for route in (*bench.one, *bench.two, *bench.tls, *bench.variants)}.values():
        wrk(bench, route, 200, seconds=1)  # warm up: open connections, fill caches
    for bench.round in range(rounds):
        for name in measurements:
            say(f"round {bench.round + 1} of {rounds}: {name}")
            MEASUREMENTS[name](bench)


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def describe_machine() -> str:
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return (
        f"{time.strftime('%Y-%m-%d')}: {cpu[1] if cpu else 'unknown CPU'}, {os.cpu_count()} CPUs, {memory:.0f} GiB,"
        f" Linux {platform.release()}, Python {platform.python_version()}, load before {os.getloadavg()[0]:.1f}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="make bench", description="Measure Pico beside nginx on this machine.")
    parser.add_argument(
        "builds", nargs="+", metavar="NAME=PROGRAM", help="a build of Pico: plain=.venv/bin/pico; or Piko"
    )
    parser.add_argument("--base", nargs="*", default=[], metavar="PROGRAM", help="compare with these builds, in order")
    parser.add_argument("--only", nargs="*", default=[], choices=MEASUREMENTS, help="measure nothing else")
    parser.add_argument("--frp", type=Path, metavar="FOLDER", help="compare slow lines with its frps and frpc")
    parser.add_argument("--rounds", type=int, help="the number of rounds (5, or 3 with --only lines)")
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
        bench = Bench(testbed, builds, *((1, 2, 8, 300) if options.quick else (4, 8, 64, 3000)))
        bench.frp = options.frp and options.frp.absolute()
        rounds = options.rounds or (1 if options.quick else 3 if options.only == ["lines"] else 5)
        run(bench, rounds, options.only or list(MEASUREMENTS))
    except SkipTest as missing:
        sys.exit(f"make bench: {missing}")
    except Exception:
        testbed.show()
        raise
    finally:
        testbed.close()

    print(machine)
    if bench.samples:
        print(f"\n{make_table(bench.samples, tables)}")
    if bench.line_samples:
        print(f"\n{make_lines_table(bench.line_samples)}")
    options.results.parent.mkdir(exist_ok=True)
    options.results.write_text(
        json.dumps({"machine": machine, "samples": bench.samples | bench.line_samples}, indent=2, ensure_ascii=False),
        "utf-8",
    )


if __name__ == "__main__":
    main()
