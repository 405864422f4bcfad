"""Run a Pico node with a Go agent, and a Pico agent with a Go server: ``make interop``.

The Go program is built from the libraries that Piko uses (``main.go``). Unlike recordings, this shows that both sides
keep understanding each other. It is not part of the ordinary tests because it needs Go. With ``PIKO=/path/to/piko``,
that program is tested, too; with ``OLDER_PICO=/path/to/pico``, an older node behind access rules.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from tests.home import USER_ENVIRONMENT
from tests.interop.access import check_access
from tests.interop.piko import check_tcp
from tests.system.case import Testbed
from tests.system.http_client import fetch
from tests.system.pattern import pattern
from tests.system.processes import eventually, free_port
from tests.system.services import HTTPService

SIZE = 3_000_000


def _check(name: str, port: int) -> None:
    eventually(lambda: fetch(port).status == 200, f"{name} serves")
    for number in range(300):
        response = fetch(port, f"/{number}")
        if (response.status, response.body) != (200, b"service: GET /%d\n" % number):
            raise SystemExit(f"interop: {name}: request {number} failed: {response}")
    if fetch(port, f"/bytes?n={SIZE}").body != pattern(0, SIZE):
        raise SystemExit(f"interop: {name}: download differs")
    if fetch(port, "/echo", "POST", body=pattern(0, SIZE)).body != pattern(0, SIZE):
        raise SystemExit(f"interop: {name}: upload differs")
    print(f"{name}: 300 requests, {SIZE} bytes down and up: ok", flush=True)


def main() -> None:
    if shutil.which("go") is None:
        raise SystemExit("interop: this needs Go (https://go.dev/dl, or your distribution's golang package)")
    testbed = Testbed()
    try:
        program = str(testbed.directory / "interop")
        print("building the Go program ...", flush=True)
        subprocess.run(["go", "build", "-o", program, "."], cwd=Path(__file__).parent, env=USER_ENVIRONMENT, check=True)
        address = f"127.0.0.1:{testbed.run(HTTPService()).port}"

        node = testbed.node()
        testbed.start("go-agent", [program, "agent", f"ws://127.0.0.1:{node.upstream}/piko/v1/upstream/e", address])
        _check("Go agent at a Pico node", node.proxy)

        upstream, proxy = free_port(), free_port()
        testbed.start("go-server", [program, "server", f"127.0.0.1:{upstream}", f"127.0.0.1:{proxy}"])
        testbed.agent(upstream, "e", address)
        _check("Pico agent at a Go server", proxy)
    except BaseException:
        testbed.show()
        raise
    finally:
        testbed.close()


if __name__ == "__main__":
    main()
    if os.environ.get("PIKO"):
        check_tcp(os.environ["PIKO"])
    for variable in ("PIKO", "OLDER_PICO"):
        if os.environ.get(variable):
            check_access(variable, os.environ[variable])
