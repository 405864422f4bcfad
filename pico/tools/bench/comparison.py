"""Compares Pico with nginx on this machine: ``pico bench nginx``, and the core of ``make bench``.

Requests reach the same origin on several routes: through two more nginx, and through a node and an agent of each build
of Pico. Because all share one machine, disturbances affect every figure. Routes therefore take turns within each round,
in changing order, and figures are only compared with those of the same round.
"""

from __future__ import annotations

import os
import platform
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Final

import attrs

from pico.errors import PicoError, describe_error
from pico.testing import MemoryGroup, PropagationMeasurement
from pico.tools.bench.bodies import transfer
from pico.tools.bench.figures import Load, Samples, parse_wrk
from pico.tools.bench.processes import Processes, cpu_seconds, find_program, resident_bytes
from pico.tools.bench.programs import HERE, Bench, MeasuredRoute, command_of, start_node, start_origin, start_routes

#: The name of this installation's column.
PICO: Final = "Pico"

#: The seconds of load, number of large bodies, their size in MiB, and number of tunnels in each sample.
QUICK: Final = (1, 2, 8, 300)
FULL: Final = (4, 8, 64, 3000)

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


def measure_variants(bench: Bench) -> None:
    """Compare the first build with itself: without metrics, and with access logs."""
    rates = {route.name: wrk(bench, route, 50).rate for route in bench.in_turn(bench.variants)}
    name = bench.variants[0].name
    bench.add("cost of metrics, %", name, 100 - 100 * rates[name] / rates["without metrics"])
    bench.add("cost of access logs, %", name, 100 - 100 * rates["with access logs"] / rates[name])


def measure_tunnels(bench: Bench) -> None:
    """Start a node of each build, and open many idle tunnels to it."""
    for name, program in bench.in_turn(bench.builds.items()):
        node = start_node(bench, command_of(program))
        bench.add("from start to ready, s", name, node.seconds)
        memory = resident_bytes(node.program)
        cpu = cpu_seconds(node.program)
        began = time.perf_counter()
        tunnels = open_tunnels(node.upstream, bench.tunnels)
        bench.add("tunnels accepted per second", name, bench.tunnels / (time.perf_counter() - began))
        bench.add("CPU per accepted tunnel, µs", name, (cpu_seconds(node.program) - cpu) * 1e6 / bench.tunnels)
        time.sleep(1)  # the node may still have work to do for them
        bench.add("memory per idle tunnel, KiB", name, (resident_bytes(node.program) - memory) / 1024 / bench.tunnels)
        node.program.kill()
        for tunnel in tunnels:
            tunnel.close()


def measure_load(bench: Bench, routes: Sequence[MeasuredRoute], connections: int, label: str = "", *flags: str) -> None:
    """Send small requests."""
    at = f"{connections} connections" if connections > 1 else "1 connection"
    for route in bench.in_turn(routes):
        load = wrk(bench, route, connections, *flags)
        bench.add(f"{label}requests/s, {at}", route.name, load.rate)
        bench.add(f"{label}latency p50, {at}, µs", route.name, load.p50)
        bench.add(f"{label}latency p99, {at}, µs", route.name, load.p99)
        bench.add(f"{label}CPU per request, {at}, µs", route.name, load.cpu * 1e6 / load.requests)


def measure_transfers(bench: Bench, routes: Sequence[MeasuredRoute], label: str = "") -> None:
    """Transfer large bodies: one at a time, and eight at once."""
    for up, direction in ((False, "down"), (True, "up")):
        for at_once in (1, 8):
            for route in bench.in_turn(routes):
                count = max(1, bench.bodies // at_once)
                rate = transfer(route.port, bench.size, up=up, at_once=at_once, count=count, tls=route.tls)
                bench.add(f"{label}{bench.size} MiB {direction}, {at_once} at once, GB/s", route.name, rate)


def wrk(bench: Bench, route: MeasuredRoute, connections: int, *flags: str, seconds: int = 0) -> Load:
    """Send small requests from a single thread, because the client shares the machine with what it measures.

    If the machine is too busy to complete any, repeat the sample and take longer.

    :param seconds: duration, instead of that of the benchmark.
    """
    seconds = seconds or bench.seconds
    flags = (*flags, "-t1", f"-c{connections}", "--latency", "--timeout=60s")
    url = f"{'https' if route.tls else 'http'}://127.0.0.1:{route.port}/"
    command = [find_program("wrk"), *flags, *(f"--header={header}" for header in route.headers)]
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


def measure_gossip(bench: Bench) -> None:
    """Simulate how fast changes reach all nodes. This runs only once, because the times would be the same again."""
    if bench.round:
        return
    sizes = (3, 10) if bench.seconds == QUICK[0] else (3, 10, 20, 50, 100)
    for nodes in sizes:
        group = MemoryGroup()
        measurement = PropagationMeasurement(group, group.start_many(nodes), keys=2000 // nodes)
        measurement.fill()
        group.until(measurement.is_filled, 60)
        report = measurement.run(1, 1000)
        at = f"gossip, {nodes} simulated nodes, 1,000 changes/s"
        bench.add(f"{at}: delay p50, ms", PICO, report.quantile(0.5) * 1e3)
        bench.add(f"{at}: delay p99, ms", PICO, report.quantile(0.99) * 1e3)
        bench.add(f"{at}: sent per node, kB/s", PICO, report.bytes_out / 1e3)


_MEASUREMENTS: Final = {
    "requests": measure_requests,
    "variants": measure_variants,
    "bodies": measure_bodies,
    "nodes": measure_two_nodes,
    "tunnels": measure_tunnels,
    "gossip": measure_gossip,
}


def compare(measurements: Sequence[str], *, quick: bool) -> Samples:
    """Measure this installation beside nginx.

    :raises PicoError: a program is missing, or has failed.
    """
    needs_origin = not {"tunnels", "gossip"}.issuperset(measurements)
    if needs_origin:
        find_program("nginx", "nginx-light")
        find_program("wrk")
    with tempfile.TemporaryDirectory(prefix="pico-bench-") as folder, closing(Processes(Path(folder))) as processes:
        bench = Bench(processes, {PICO: ""}, *(QUICK if quick else FULL))
        try:
            if needs_origin:
                say("starting all programs")
                start_routes(bench, start_origin(bench), measurements)
            run_rounds(bench, 1 if quick else 5, {name: partial(_MEASUREMENTS[name], bench) for name in measurements})
        except (OSError, ValueError) as error:
            raise PicoError("\n".join([describe_error(error), *processes.failures()])) from None
    return bench.samples


def run_rounds(bench: Bench, rounds: int, measurements: Mapping[str, Callable[[], None]]) -> None:
    for route in {route.port: route for route in (*bench.one, *bench.two, *bench.tls, *bench.variants)}.values():
        wrk(bench, route, 200, seconds=1)  # warm up: open connections, fill caches
    for bench.round in range(rounds):
        for name, measure in measurements.items():
            say(f"round {bench.round + 1} of {rounds}: {name}")
            measure()


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def describe_machine() -> str:
    if sys.platform == "win32":
        raise PicoError("the comparison needs Linux")
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return (
        f"{time.strftime('%Y-%m-%d')}: {cpu[1] if cpu else 'unknown CPU'}, {os.cpu_count()} CPUs, {memory:.0f} GiB,"
        f" Linux {platform.release()}, Python {platform.python_version()}, load before {os.getloadavg()[0]:.1f}"
    )
