"""Clients of a TCP endpoint: the gateway and ``ssh -L`` through a node and an agent, beside ``ssh -L`` to OpenSSH."""

from __future__ import annotations

import json
import socket
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection

from dev.benchmark.programs import Bench
from pico.tools.bench.bodies import transfer
from pico.tools.bench.processes import Program, free_port, resident_bytes
from pico.tools.bench.programs import start_node
from tests.executables import tool
from tests.system.processes import eventually
from tests.system.ssh_clients import start_sshd
from tests.unit.net.tls import Authority

OPENSSH = "ssh -L to OpenSSH"

_ADDRESSES = 5000
_CONNECTIONS = 2000
_NEW_CONNECTIONS = 200

_Address = tuple[str, int]


class Clients:
    """Starts the programs once, and takes a sample of each figure in each round."""

    def __init__(self, bench: Bench) -> None:
        self._bench = bench
        self._sink = free_port()
        bench.testbed.start("sink", [sys.executable, "-m", "pico.tools.bench.bodies", str(self._sink)])
        port, self._ssh_options = start_sshd(bench.testbed)
        self._routes = {OPENSSH: self._start_ssh(port, f"127.0.0.1:{self._sink}")}
        self._gateways: dict[str, tuple[Program, int]] = {}
        for name, program in bench.builds.items():
            self._start_pico(name, program)
        for name, address in self._routes.items():
            eventually(partial(_time_to_connect, address), f"an answer through {name}")

    def _start_ssh(self, port: int, target: str) -> _Address:
        local = free_port()
        command = [tool("ssh", "openssh-client"), *self._ssh_options.split(), "-N", f"-p{port}", f"-L{local}:{target}"]
        self._bench.testbed.start("ssh", [*command, "root@127.0.0.1"])
        return "127.0.0.1", local

    def _start_pico(self, name: str, program: str) -> None:
        testbed = self._bench.testbed
        port = free_port()
        authority = Authority()
        folder = testbed.directory / f"clients-{port}"
        folder.mkdir()
        cert, key = authority.write_files(folder, "localhost")
        (folder / "ca.pem").write_bytes(authority.certificate)
        (folder / "keys").write_text('connect="acme/db" ' + (testbed.directory / "ssh/user.pub").read_text())
        run = partial(subprocess.check_output, cwd=folder, text=True)
        run([program, "token", "keys"])
        for holder, tenants in (("agent", "--tenant=acme"), ("gateway", "--all-tenants")):
            (folder / holder).write_text(run([program, "token", "issue", "--endpoint=db", tenants]))
        node = start_node(
            self._bench,
            [program],
            *(f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}", f"--ssh.authorized-keys={folder}/keys"),
            *("--ssh.enabled", f"--upstream.auth.ecdsa-public-key-file={folder}/token.pub"),
        )
        agent = [program, "agent", "tcp", "db", str(self._sink), f"--connect.url=http://127.0.0.1:{node.upstream}"]
        testbed.start("agent", [*agent, "--connect.token-file=agent"], cwd=folder)
        flags = [f"--connect.url=https://localhost:{node.proxy}", "--connect.tls.root-cas=ca.pem"]
        command = [program, "forward", "gateway", f"--gateway.port={port}", "--connect.token-file=gateway", *flags]
        gateway = testbed.start("gateway", command, cwd=folder)
        self._gateways[f"gateway, {name}"] = gateway, port
        self._routes[f"gateway, {name}"] = eventually(lambda: _ask(port, ["acme"]), "the gateway")[0]
        self._routes[f"ssh -L, {name}"] = self._start_ssh(node.proxy, "db.acme:1")

    def measure(self) -> None:
        bench = self._bench

        def add(figure: str, column: str, value: float) -> None:
            bench.fleet_samples.setdefault(f"clients: {figure}", {}).setdefault(column, []).append(value)

        for up, direction in ((False, "down"), (True, "up")):
            routes = bench.in_turn(self._routes.items())
            size = 8 * bench.size
            rates = {name: transfer(port, size, up=up, address=host) for name, (host, port) in routes}
            for name in self._routes:
                add(f"{size} MiB {direction}, MB/s", name, 1000 * rates[name])
                add(f"{direction}, ÷ OpenSSH", name, rates[name] / rates[OPENSSH])
        for name, address in bench.in_turn(self._routes.items()):
            times = [_time_to_connect(address) for _ in range(_NEW_CONNECTIONS)]
            add("new connection and its first response, ms", name, 1000 * statistics.median(times))
        for name, (gateway, port) in self._gateways.items() if not bench.round else ():
            _ask(port, [f"customer-{number}" for number in range(_ADDRESSES - 1)])
            with ExitStack() as stack:
                for _ in range(_CONNECTIONS):
                    _exchange(stack.enter_context(socket.create_connection(self._routes[name], timeout=60)))
                figure = f"memory with {_ADDRESSES:,} addresses and {_CONNECTIONS:,} connections, MB"
                add(figure, name, resident_bytes(gateway) / 1e6)


def _ask(port: int, tenants: list[str]) -> list[_Address]:
    """Ask a gateway for the address of each tenant's database."""
    found = []
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        for tenant in tenants:
            connection.request("PUT", f"/addresses/{tenant}/db")
            address = json.load(connection.getresponse())
            found.append((address["host"], address["port"]))
    return found


def _exchange(connection: socket.socket) -> None:
    connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
    if not connection.recv(100).startswith(b"HTTP/1.1 200"):
        raise ConnectionError("the service has not responded")


def _time_to_connect(address: _Address) -> float:
    began = time.perf_counter()
    with socket.create_connection(address, timeout=60) as connection:
        _exchange(connection)
        return time.perf_counter() - began
