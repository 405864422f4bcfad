"""The gateway behind an emulated line: its round trips, and a small request beside downloads and stalled connections.

The node is in the cloud. The gateway and the agents are at the other end of the line, so a request crosses it twice.
The client runs there too: ``python -m dev.benchmark.round_trips SECONDS SCENARIO...``.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from threading import Thread
from unittest import SkipTest

from dev.benchmark.link import CLOUD, Line, Link, open_link
from dev.benchmark.programs import Bench
from tests.executables import tool
from tests.system.customers import token
from tests.system.postgres import PASSWORD, PostgreSQL
from tests.system.processes import Program, eventually
from tests.unit.net.tls import Authority
from tests.unit.node.tokens.signed_tokens import SECRET

#: The round trip of the line on which round trips are counted. It is so long that CPU time does not change the count.
_COUNTED_RTT = 0.2

#: Each line with the client's scenarios on it. Downloads cross the line in both directions, so ``up`` limits them.
_LINES = {
    "round trips": (Line(up=100e6, down=100e6, rtt=_COUNTED_RTT), ("round_trips",)),
    "home": (Line(up=10e6, down=50e6, rtt=0.04), ("downloads",)),
    "lossy": (Line(up=10e6, down=50e6, rtt=0.04, loss=0.01), ("downloads",)),
    "local": (Line(up=1e9, down=1e9, rtt=0.002), ("stalled",)),
}

_GATEWAY = 7000
_SERVICE = 3000
_FILES = 40
_STALLED = 200

#: Seconds after which a gateway has closed its idle HTTP connections.
_PAUSE = 35

_NGINX = f"""
user root; daemon off; pid nginx.pid; error_log stderr crit;
events {{ worker_connections 1024; }}
http {{ access_log off; keepalive_requests 100000; server {{ listen {_SERVICE} sndbuf=16k; root .; }} }}
"""


def measure_round_trips(bench: Bench) -> None:
    if os.geteuid() != 0:
        raise SkipTest("emulating slow lines needs root")
    site = _make_site(bench.testbed.directory / "gateway-site")
    for name, (line, scenarios) in _LINES.items():
        if bench.round and "round_trips" in scenarios:
            continue
        for column, program in bench.in_turn(bench.builds.items()):
            with open_link(line) as link, ExitStack() as stack:
                figures = _visit(bench, stack, site, link, program, scenarios)
            for figure, value in figures.items():
                bench.fleet_samples.setdefault(f"gateway, {name}: {figure}", {}).setdefault(column, []).append(value)


def _make_site(site: Path) -> Path:
    if not site.exists():
        site.mkdir()
        (site / "small").write_bytes(os.urandom(2000))
        (site / "large").write_bytes(os.urandom(64 << 20))
        (site / "nginx.conf").write_text(_NGINX, "utf-8")
        authority = Authority()
        (site / "ca.pem").write_bytes(authority.certificate)
        cert, key = authority.write_files(site, CLOUD)
        Path(cert).rename(site / "cert.pem")
        Path(key).rename(site / "key.pem")
    return site


def _visit(
    bench: Bench, stack: ExitStack, site: Path, link: Link, program: str, scenarios: Sequence[str]
) -> dict[str, float]:
    def start(name: str, command: Sequence[str], namespace: str = link.home) -> Program:
        started = bench.testbed.start(name, command, cwd=site, environment={"HOME": str(site)}, namespace=namespace)
        stack.callback(started.kill)
        return started

    start("service", [tool("nginx", "nginx-light"), "-p", f"{site}/", "-c", "nginx.conf"])
    node = [f"--proxy.bind-addr={CLOUD}:8000", f"--upstream.bind-addr={CLOUD}:8001", "--proxy.access-log.disable"]
    node += ["--proxy.tls.cert=cert.pem", "--proxy.tls.key=key.pem", f"--upstream.auth.hmac-secret-key={SECRET}"]
    start("node", [program, "server", *node], link.cloud).wait_for_log("ready: ")
    services = [("acme", "http", "web", _SERVICE), ("acme", "tcp", "raw", _SERVICE), ("globex", "tcp", "raw", _SERVICE)]
    if "round_trips" in scenarios:
        database = PostgreSQL(namespace=link.home)
        stack.callback(database.close)
        database.start()
        services.append(("acme", "tcp", "db", database.port))
    agents = []
    for tenant, protocol, endpoint, port in services:
        connect = [f"--connect.url=http://{CLOUD}:8001", f"--connect.token={token(tenant, 'serve')}"]
        agents.append(start("agent", [program, "agent", protocol, endpoint, str(port), *connect]))
    connect = [f"--connect.url=https://{CLOUD}:8000", f"--connect.token={token()}", "--connect.tls.root-cas=ca.pem"]
    start("gateway", [program, "forward", "gateway", *connect]).wait_for_log(f"localhost:{_GATEWAY}")
    for agent in agents:
        agent.wait_for_log("connected to")
    client = [sys.executable, "-m", __name__, str(2 * bench.seconds), *scenarios]
    return dict(json.loads(subprocess.check_output(["ip", "netns", "exec", link.home, *client])))


class Client:
    """Each public method is a scenario, and returns its figures by name."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._acme = _address_of("acme/raw")
        self._globex = _address_of("globex/raw")
        eventually(self._new_connection, "a response through the gateway")

    def round_trips(self) -> dict[str, float]:
        import psycopg

        host, port = _address_of("acme/db")

        def query() -> None:
            with psycopg.connect(host=host, port=port, user="pico", password=PASSWORD, dbname="postgres") as database:
                database.autocommit = True
                database.execute("SELECT 1")

        figures = {
            "new connection and its first response": min(_count(self._new_connection) for _ in range(3)),
            "PostgreSQL, login with a password and one query": min(_count(query) for _ in range(3)),
        }
        _load_page()
        time.sleep(_PAUSE)
        return {**figures, f"page with {_FILES} files, after a pause": _count(_load_page)}

    def downloads(self) -> dict[str, float]:
        with ExitStack() as stack:
            for _ in range(4):
                Thread(target=_discard, args=(self._begin_download(stack),), daemon=True).start()
            time.sleep(4)
            return {"small request beside four downloads, ms": self._small_requests()}

    def stalled(self) -> dict[str, float]:
        alone = self._small_requests()
        with ExitStack() as stack:
            for _ in range(_STALLED):
                self._begin_download(stack)
            _wait_for_quiet_line()
            beside = self._small_requests()
        return {
            "small request, ms": alone,
            f"small request beside {_STALLED} stalled downloads, ms": beside,
            "beside stalled downloads ÷ alone": beside / alone,
        }

    def _new_connection(self) -> bool:
        with closing(HTTPConnection(*self._acme, timeout=60)) as connection:
            _get(connection)
        return True

    def _begin_download(self, stack: ExitStack) -> socket.socket:
        connection = stack.enter_context(socket.socket())
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        connection.connect(self._acme)
        connection.sendall(b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
        return connection

    def _small_requests(self) -> float:
        """Return the median duration of requests to the other customer, in milliseconds."""
        end = time.monotonic() + self._seconds
        with closing(HTTPConnection(*self._globex, timeout=60)) as connection:
            _get(connection)
            durations = [_seconds_of(partial(_get, connection))]
            while time.monotonic() < end:
                time.sleep(0.05)
                durations.append(_seconds_of(partial(_get, connection)))
        return 1000 * median(durations)


def _address_of(name: str) -> tuple[str, int]:
    with closing(HTTPConnection("127.0.0.1", _GATEWAY, timeout=60)) as connection:
        connection.request("PUT", f"/addresses/{name}")
        address = json.load(connection.getresponse())
    return address["host"], address["port"]


def _get(connection: HTTPConnection) -> None:
    connection.request("GET", "/small", headers={"Host": f"web.acme.localhost:{_GATEWAY}"})
    response = connection.getresponse()
    response.read()
    if response.status != 200:
        raise ConnectionError(f"status {response.status}")


def _load_page() -> None:
    """Load a page and then its files over six connections, as a browser does."""
    files = iter(range(_FILES))

    def load_files(connection: HTTPConnection) -> None:
        with closing(connection):
            for _ in files:
                _get(connection)

    connections = [HTTPConnection("127.0.0.1", _GATEWAY, timeout=60) for _ in range(6)]
    _get(connections[0])
    with ThreadPoolExecutor(len(connections)) as pool:
        list(pool.map(load_files, connections))


def _discard(connection: socket.socket) -> None:
    with suppress(OSError):
        while connection.recv(1 << 20):
            pass


def _wait_for_quiet_line() -> None:
    """Wait until all buffers are full, so that the line carries little more than pings."""

    def received() -> int:
        return sum(int(line.split()[1]) for line in Path("/proc/net/dev").read_text().splitlines() if "pico" in line)

    before = -1_000_000
    while received() - before > 50_000:
        before = received()
        time.sleep(2)


def _seconds_of(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def _count(action: Callable[[], object]) -> int:
    return round(_seconds_of(action) / _COUNTED_RTT)


if __name__ == "__main__":
    _client = Client(float(sys.argv[1]))
    print(json.dumps({name: value for each in sys.argv[2:] for name, value in getattr(_client, each)().items()}))
