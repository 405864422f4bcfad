"""Measures a service behind a slow line: directly, as with a forwarded port, and through tunnels.

:mod:`dev.benchmark.link` emulates the line, and :mod:`dev.benchmark.visitor` takes the figures. Each sample has a
new line and new programs, so that nothing that TCP or a tunnel has learned carries over.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from unittest import SkipTest

import jwt

from dev.benchmark.link import CLOUD, HOME, Line, open_link
from dev.benchmark.programs import HERE, Bench
from dev.benchmark.visitor import SCRIPTS
from pico.tools.bench.figures import Samples, format_table, show
from tests.executables import tool

DIRECT = "no tunnel"

_HOME_LINE = Line(up=10e6, down=50e6, rtt=0.04)

#: Each line with the visitor's scenarios on it.
LINES = {
    "home": (_HOME_LINE, ("downloads", "uploads")),
    "lossy": (Line(up=10e6, down=50e6, rtt=0.04, loss=0.01), ("downloads",)),
    "far": (Line(up=100e6, down=100e6, rtt=0.15), ("downloads",)),
    "slowed to a tenth": (_HOME_LINE, ("slowdown",)),
}

_SCRIPT_BYTES = 15_000
_SECRET = "a secret for the benchmark, which protects nothing"

_NGINX = """
user root; daemon off; pid nginx.pid; error_log stderr crit;
events {}
http {
    access_log off; keepalive_requests 100000; client_max_body_size 0; client_body_temp_path uploads;
    types { text/javascript js; }
    default_type application/octet-stream;
    server { listen 3000; root .; dav_methods PUT; }
}
"""

_FRP_SERVER = "bindPort = 7000\nquicBindPort = 7000\nvhostHTTPPort = 8000\n"
_FRP_CLIENT = """
serverAddr = "%(server)s"
serverPort = 7000
loginFailExit = false
transport = { protocol = "%(protocol)s", poolCount = 5 }
[[proxies]]
name = "app"
type = "http"
localPort = 3000
customDomains = ["app.example.com"]
transport.useCompression = %(compress)s
"""

#: The commands of a tunnel's two ends: the server in the cloud, and the client at home.
Commands = tuple[Sequence[str], Sequence[str]]


def measure_lines(bench: Bench) -> None:
    if os.geteuid() != 0:
        raise SkipTest("emulating slow lines needs root")
    site = make_site(bench.testbed.directory / "site")
    for name, (line, scenarios) in LINES.items():
        for column, tunnel in bench.in_turn(_routes(bench, site, line).items()):
            try:
                figures = visit_through(bench, site, line, scenarios, tunnel)
            except subprocess.CalledProcessError:
                if not column.startswith(("Piko", "frp")):
                    raise
                print(f"{name}: {column} did not complete the scenario, and has no figures", file=sys.stderr)
                continue
            for figure, value in figures.items():
                bench.line_samples.setdefault(f"{name}: {figure}", {}).setdefault(column, []).append(value)


def make_lines_table(samples: Samples) -> str:
    columns = list(dict.fromkeys([DIRECT, *(column for sides in samples.values() for column in sides)]))
    rows = [
        [name, *(show(sides[each]) if each in sides else "" for each in columns)] for name, sides in samples.items()
    ]
    return format_table([["", *columns], *rows])


def _routes(bench: Bench, site: Path, line: Line) -> dict[str, Callable[[], Commands] | None]:
    """Return the routes to compare by their column. The line limits all builds alike, so only one is measured."""
    name, program = next(iter(bench.builds.items()))
    routes: dict[str, Callable[[], Commands] | None] = {DIRECT: None, name: partial(_pico, program)}
    if line.loss:
        routes[f"{name}, without BBR"] = partial(_pico, program, ["--upstream.bbr=false"], ["--connect.bbr=false"])
    routes |= {
        other: partial(_pico, each) for other, each in bench.builds.items() if other.startswith(("base", "Piko"))
    }
    if bench.frp is not None:
        routes["frp, compressed"] = partial(_frp, bench.frp, site, "tcp", compress=True)
        routes["frp, QUIC"] = partial(_frp, bench.frp, site, "quic", compress=False)
    return routes


def _pico(program: str, node_flags: Sequence[str] = (), agent_flags: Sequence[str] = ()) -> Commands:
    """Return the commands of Pico or Piko, which have these flags in common."""
    token = jwt.encode({"piko": {"endpoints": ["app"]}}, _SECRET)
    node = [f"--upstream.bind-addr={CLOUD}:8001", f"--upstream.auth.hmac-secret-key={_SECRET}", *node_flags]
    # Piko would end every transfer after ten seconds.
    agent = [f"--connect.url=http://{CLOUD}:8001", f"--connect.token={token}", "--timeout=5m", *agent_flags]
    return [program, "server", "--proxy.timeout=5m", *node], [program, "agent", "http", "app", "3000", *agent]


def _frp(folder: Path, site: Path, protocol: str, *, compress: bool) -> Commands:
    (site / "frps.toml").write_text(_FRP_SERVER, "utf-8")
    values = {"server": CLOUD, "protocol": protocol, "compress": json.dumps(compress)}
    (site / "frpc.toml").write_text(_FRP_CLIENT % values, "utf-8")
    return [str(folder / "frps"), "-c", "frps.toml"], [str(folder / "frpc"), "-c", "frpc.toml"]


def visit_through(
    bench: Bench, site: Path, line: Line, scenarios: Sequence[str], tunnel: Callable[[], Commands] | None
) -> dict[str, float]:
    """Start a line, the service and a tunnel, and return the visitor's figures."""
    start = partial(bench.testbed.start, cwd=site, environment={"HOME": str(site)})
    with open_link(line) as link:
        nginx = [tool("nginx", "nginx-light"), "-p", f"{site}/", "-c", "nginx.conf"]
        programs = [start("service", nginx, namespace=link.home)]
        try:
            if tunnel is not None:
                server, client = tunnel()
                programs += [
                    start("server", server, namespace=link.cloud),
                    start("client", client, namespace=link.home),
                ]
            target = (HOME, "3000") if tunnel is None else ("127.0.0.1", "8000")
            visitor = [sys.executable, str(HERE / "visitor.py"), *target, str(link.pid), str(2 * bench.seconds)]
            return dict(json.loads(subprocess.check_output(["ip", "netns", "exec", link.cloud, *visitor, *scenarios])))
        finally:
            for program in programs:
                program.kill()


def make_site(site: Path) -> Path:
    """Write the service's files. The scripts are pieces of Python's standard library, which compress like source."""
    if not site.exists():
        site.mkdir()
        source = b"".join(path.read_bytes() for path in sorted(Path(sysconfig.get_path("stdlib")).glob("*.py")))
        for number in range(SCRIPTS):
            (site / f"{number}.js").write_bytes(source[number * _SCRIPT_BYTES : (number + 1) * _SCRIPT_BYTES])
        (site / "small").write_bytes(b"hello\n")
        (site / "large").write_bytes(os.urandom(120 << 20))
        (site / "nginx.conf").write_text(_NGINX, "utf-8")
    return site
