"""Shared code for tests of programs that use TCP and UDP ports of three nodes while these restart one after another."""

from __future__ import annotations

import shlex
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Mapping

import attrs

from tests.system.case import Node, SystemTestCase, flags
from tests.system.processes import DEADLINE, PICO, clean_environment, eventually, free_port

#: Settings of each node, in seconds.
DRAIN_DELAY = 1
GRACE_PERIOD = 60

#: Seconds between two connections of the same kind, which leave CPU time to other tests.
PAUSE = 0.2


@attrs.frozen
class Client:
    """A program that connects to a service, and sends it what it reads.

    :ivar service: the service's address, such as ``tcp://127.0.0.1:5432``.
    :ivar command: with ``{port}`` for the port to connect to.
    :ivar start: what it reads at first.
    :ivar rest: what it reads in the end.
    :ivar output: what it must print.
    """

    service: str
    command: str
    start: str = ""
    rest: str = ""
    output: str = ""


class Session:
    """A running client that has read the start of its input."""

    def __init__(self, client: Client, port: int) -> None:
        self._client = client
        self._process = subprocess.Popen(
            shlex.split(client.command.format(port=port)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=clean_environment(),
            text=True,
        )
        assert self._process.stdin is not None
        self._process.stdin.write(client.start)
        self._process.stdin.flush()

    def finish(self) -> str:
        """Let the client read the rest, and return what went wrong, or an empty string."""
        output, errors = self._process.communicate(self._client.rest, DEADLINE)
        if (self._process.returncode, output) == (0, self._client.output):
            return ""
        return f"exited with {self._process.returncode}, printed {output[:200]!r} and {errors[-500:]!r}"


class RollingPortsTestCase(SystemTestCase):
    """A test with three nodes, a load balancer for their TCP ports, and an agent."""

    def assert_restarts_go_unnoticed(self, clients: Mapping[str, Client]) -> None:
        """Restart each node while all clients have a connection to it, and others connect all the time.

        :param clients: by the endpoint to create for their service.
        """
        self._clients = clients
        self._served: Counter[str] = Counter()
        self._failures: list[str] = []
        self._start(clients)
        over = threading.Event()
        threads = [threading.Thread(target=self._connect, args=(name, over)) for name in clients]
        for thread in threads:
            thread.start()
        try:
            for number in range(len(self._nodes)):
                self._restart(number)
            self._wait_for_new_clients(*clients)
        finally:
            over.set()
            for thread in threads:
                thread.join()
        print(f"\n{dict(self._served)} connections, {len(self._failures)} failed")
        self.assertEqual(self._failures, [])

    def _start(self, clients: Mapping[str, Client]) -> None:
        self._ports = [{name: free_port() for name in clients} for _ in range(3)]
        self._nodes: list[Node] = []
        for ports in self._ports:
            settings: dict[str, object] = {"drain_delay": f"{DRAIN_DELAY}s", "grace_period": f"{GRACE_PERIOD}s"}
            for protocol in ("tcp", "udp"):
                names = [name for name, client in clients.items() if client.service.startswith(protocol)]
                if names:
                    settings[f"proxy.{protocol}_ports"] = ",".join(f"{ports[name]}/{name}" for name in names)
            if self._nodes:
                settings["cluster.join"] = ",".join(f"127.0.0.1:{node.gossip}" for node in self._nodes)
            self._nodes.append(self.testbed.node(settings))
        # After its restart, the first node must find the others.
        self._join = ",".join(f"127.0.0.1:{node.gossip}" for node in self._nodes)
        self._balanced = {name: free_port() for name in clients}
        routes = [
            f"{port}={','.join(f'127.0.0.1:{ports[name]}' for ports in self._ports)}"
            for name, port in self._balanced.items()
        ]
        self.testbed.start("balancer", [sys.executable, "-m", "pico.demo.balancer", *routes])
        settings = {
            "endpoints": ",".join(f"{name}/{client.service}" for name, client in clients.items()),
            "connect.url": ",".join(f"http://127.0.0.1:{node.upstream}" for node in self._nodes),
            "connections": 2,
        }
        self.testbed.start("agent", [*PICO, "agent", *flags(settings)])
        self._next = 0
        for name, client in clients.items():
            eventually(lambda: not Session(client, self._port(name)).finish(), f"{name} to be served")  # noqa: B023

    def _port(self, name: str) -> int:
        """Return the port for new clients of an endpoint.

        A load balancer would not notice that a node has closed a UDP port, so these clients use the next node.
        """
        return self._balanced[name] if self._is_tcp(name) else self._ports[self._next][name]

    def _is_tcp(self, name: str) -> bool:
        return self._clients[name].service.startswith("tcp")

    def _connect(self, name: str, over: threading.Event) -> None:
        while not over.wait(PAUSE):
            failure = Session(self._clients[name], self._port(name)).finish()
            if failure:
                self._failures.append(f"{name}: {failure}")
            self._served[name] += 1

    def _wait_for_new_clients(self, *names: str) -> None:
        """Wait until a client of each endpoint has connected and finished."""
        before = self._served.copy()
        # The first one to finish may have connected before.
        eventually(lambda: all(self._served[name] > before[name] + 1 for name in names), "new clients")

    def _restart(self, number: int) -> None:
        node, ports = self._nodes[number], self._ports[number]
        self._next = (number + 1) % len(self._nodes)
        self._wait_for_new_clients(*(name for name in self._clients if not self._is_tcp(name)))
        sessions = {name: Session(self._clients[name], ports[name]) for name in self._clients if self._is_tcp(name)}
        eventually(lambda: self._connected(node) >= sessions.keys(), "all clients to be connected")
        node.program.terminate()
        eventually(lambda: self._refuses(ports[next(iter(sessions))]), "the ports to be closed")
        self._wait_for_new_clients(*self._clients)
        for name, session in sessions.items():
            self.assertEqual(session.finish(), "", name)
        self.assertEqual(node.program.wait(), 0)
        self.assertNotIn(" cut", node.program.log)
        node.restart({"cluster.join": self._join})

    def _connected(self, node: Node) -> set[str]:
        """Return the endpoints that have clients at a node."""
        ports = node.status("/status/proxy/ports")
        assert isinstance(ports, list)
        return {port["endpoint"] for port in ports if port["clients"]}

    def _refuses(self, port: int) -> bool:
        try:
            socket.create_connection(("127.0.0.1", port)).close()
        except ConnectionRefusedError:
            return True
        return False
