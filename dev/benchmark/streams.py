"""TCP, and TLS that only the service decrypts: through Pico, and through two nginx that relay connections."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from subprocess import PIPE
from unittest import SkipTest

from dev.benchmark.programs import HERE, Bench
from pico.tools.bench.bodies import MEBIBYTE, make_context, transfer
from pico.tools.bench.figures import parse_redis_benchmark
from pico.tools.bench.processes import Program, free_port
from pico.tools.bench.programs import NGINX, MeasuredRoute, start_node
from tests.executables import tool
from tests.system.processes import eventually
from tests.unit.net.tls import Authority

_NGINX_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")

_SERVICES = ("sink", "redis", "sink-tls", "redis-tls")

_AGENT = """
connect: {url: "http://127.0.0.1:%(node)d"}
listeners:
  - {endpoint_id: sink, addr: "tcp://127.0.0.1:%(sink)d"}
  - {endpoint_id: redis, addr: "tcp://127.0.0.1:%(redis)d"}
  - {endpoint_id: sink-tls, addr: "tls://127.0.0.1:%(sink-tls)d"}
  - {endpoint_id: redis-tls, addr: "tls://127.0.0.1:%(redis-tls)d"}
"""


def start_streams(bench: Bench) -> None:
    """Start two services with and without TLS, and all routes to them."""
    services = _start_services(bench)
    second, after = _start_nginx(bench, "relay-2", services)
    first, ports = _start_nginx(bench, "relay-1", after)
    _add_routes(bench, NGINX, ports, first, second)
    for name, program in bench.builds.items():
        ports = _make_ports()
        node = start_node(
            bench,
            [program],
            f"--proxy.tcp-ports={ports['sink']}/sink,{ports['redis']}/redis",
            f"--proxy.tls-passthrough.bind-addr=127.0.0.1:{ports['sink-tls']}",
        )
        config = bench.testbed.directory / f"streams-{node.proxy}.yaml"
        config.write_text(_AGENT % {"node": node.upstream, **services}, "utf-8")
        command = [program, "agent", "start", f"--config.path={config}"]
        agent = bench.testbed.start("agent", command, cwd=bench.testbed.directory)
        _add_routes(bench, name, ports, node.program, agent)


def measure_tcp(bench: Bench) -> None:
    _measure(bench, "TCP", "")


def measure_passthrough(bench: Bench) -> None:
    _measure(bench, "TLS end to end", "-tls")


def _measure(bench: Bench, label: str, suffix: str) -> None:
    """Transfer much over one connection, and send small requests over several."""
    size = 16 * bench.size
    for up, direction in ((False, "down"), (True, "up")):
        for route in bench.in_turn(bench.streams["sink" + suffix]):
            cpu = route.cpu_seconds()
            rate = transfer(route.port, size, up=up, tls=route.tls, host=route.host)
            cpu = route.cpu_seconds() - cpu
            bench.add(f"{label}: {size} MiB {direction}, GB/s", route.name, rate)
            bench.add(f"{label}: CPU per MB {direction}, µs", route.name, cpu * 1e12 / (size * MEBIBYTE))
    for connections, per_second in ((1, 5_000), (50, 25_000)):
        at = f"{connections} connection{'s' * (connections > 1)}"
        for route in bench.in_turn(bench.streams["redis" + suffix]):
            cpu = route.cpu_seconds()
            rate = _redis_benchmark(route, connections, per_second * bench.seconds)
            cpu = route.cpu_seconds() - cpu
            bench.add(f"{label}: Redis requests/s, {at}", route.name, rate)
            bench.add(f"{label}: CPU per request, {at}, µs", route.name, cpu * 1e6 / (per_second * bench.seconds))


def _redis_benchmark(route: MeasuredRoute, connections: int, requests: int) -> float:
    flags = ["-p", str(route.port), "-c", str(connections), "-n", str(requests), "-t", "get", "--csv"]
    if route.host is not None:
        flags += ["--tls", "--insecure", "--sni", route.host]
    return parse_redis_benchmark(
        subprocess.run([tool("redis-benchmark", "redis-tools"), *flags], stdout=PIPE, text=True, check=True).stdout
    )


def _start_services(bench: Bench) -> Mapping[str, int]:
    ports = {service: free_port() for service in _SERVICES}
    cert, key = Authority().write_files(bench.testbed.directory, "streams")
    for service, files in (("sink", ()), ("sink-tls", (cert, key))):
        command = [sys.executable, "-m", "pico.tools.bench.bodies", str(ports[service]), *files]
        bench.testbed.start(service, command)
    flags = {
        "port": ports["redis"],
        "tls-port": ports["redis-tls"],
        "tls-cert-file": cert,
        "tls-key-file": key,
        "tls-ca-cert-file": cert,
        "tls-auth-clients": "no",
        "save": "",
    }
    words = [word for name, value in flags.items() for word in (f"--{name}", str(value))]
    bench.testbed.start("redis", [tool("redis-server"), *words], cwd=bench.testbed.directory)
    return ports


def _start_nginx(bench: Bench, name: str, following: Mapping[str, int]) -> tuple[Program, Mapping[str, int]]:
    """Start an nginx with a single worker that relays connections to other ports."""
    if not _NGINX_MODULE.exists():
        raise SkipTest("nginx cannot relay connections: apt-get install libnginx-mod-stream")
    directory = bench.testbed.directory / name
    directory.mkdir()
    ports = _make_ports()
    values: dict[str, object] = {f"next_{service.replace('-', '_')}": port for service, port in following.items()}
    values |= {"module": _NGINX_MODULE, "sink": ports["sink"], "redis": ports["redis"], "tls": ports["sink-tls"]}
    (directory / "nginx.conf").write_text((HERE / "streams.conf").read_text("utf-8") % values, "utf-8")
    return bench.testbed.start(name, [tool("nginx", "nginx-light"), "-p", f"{directory}/", "-c", "nginx.conf"]), ports


def _make_ports() -> Mapping[str, int]:
    """Choose ports of a route. Services with TLS share one."""
    tls = free_port()
    return {"sink": free_port(), "redis": free_port(), "sink-tls": tls, "redis-tls": tls}


def _add_routes(bench: Bench, name: str, ports: Mapping[str, int], *hops: Program) -> None:
    for service in _SERVICES:
        tls = service.endswith("-tls")
        route = MeasuredRoute(name, ports[service], hops, tls=tls, host=f"{service}.test" if tls else None)
        eventually(partial(_answers, route), f"an answer of {service} through {name}")
        bench.streams.setdefault(service, []).append(route)


def _answers(route: MeasuredRoute) -> bool:
    """Whether the service answers; Redis does with an error."""
    with socket.create_connection(("127.0.0.1", route.port), timeout=10) as plain:
        connection = make_context().wrap_socket(plain, server_hostname=route.host) if route.tls else plain
        connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
        return bool(connection.recv(1))
