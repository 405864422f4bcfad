"""TCP ports of three nodes on hosts of their own, through restarts."""

from __future__ import annotations

import contextlib
import socket
from functools import partial

from tests.system.case import Node, SystemTestCase, flags
from tests.system.processes import DEADLINE, PICO, Program, eventually
from tests.system.raw_services import SortingService

#: Settings of each node, in seconds.
DRAIN_DELAY = 3
GRACE_PERIOD = 6

FIXED = 5432


class TCPClient:
    """A client that has been greeted."""

    def __init__(self, host: str, port: int) -> None:
        """:raises OSError: the connection was refused or reset."""
        self._socket = socket.create_connection((host, port), timeout=DEADLINE)
        self._file = self._socket.makefile("rwb")
        if self._file.readline() != b"hello\n":
            self.close()
            raise ConnectionResetError("no greeting")

    def works(self) -> bool:
        """Whether the service still answers."""
        try:
            self._file.write(b"echo\n")
            self._file.flush()
            return self._file.readline() == b"echo\n"
        except OSError:
            return False

    def sort(self, lines: bytes) -> bytes:
        """Send lines, end the sending side, and return the rest of what the service sends."""
        self._file.write(lines)
        self._file.flush()
        self._socket.shutdown(socket.SHUT_WR)
        return self._file.read()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._file.close()
        self._socket.close()


class TCPPortTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        network = self.testbed.network()
        self.hosts = [network.host() for _ in range(3)]
        self.service = self.testbed.run(SortingService(network.gateway))
        self.address = f"{network.gateway}:{self.service.port}"
        self.allowed = f"{network.gateway}/32"
        self.nodes: list[Node] = []
        for number in range(3):
            self.nodes.append(self.testbed.node(self.settings(number), on=self.hosts[number]))

    def settings(self, number: int) -> dict[str, object]:
        own = self.hosts[number]
        file = self.testbed.directory / f"node-{number}.yaml"
        file.write_text(
            "proxy:\n"
            "  tcp_ports:\n"
            f"    - {{port: {FIXED}, endpoint_id: sort, allow: [{self.allowed}]}}\n"
            f"    - {{port: 5433, endpoint_id: sort, allow: [192.0.2.0/24]}}\n"
            f"    - {{port: 20000-20099, allow: [private]}}\n"
        )
        others = [host.address for host in self.hosts[: len(self.nodes)] if host is not own]
        return {
            "config.path": file,
            "cluster.node_id": f"n{number}",
            "cluster.gossip.bind_addr": f"{own.address}:8003",
            "upstream.bind_addr": f"{own.address}:8001",
            "drain_delay": f"{DRAIN_DELAY}s",
            "grace_period": f"{GRACE_PERIOD}s",
            **({"cluster.join": ",".join(others)} if others else {}),
        }

    def agent(self, endpoint: str, connections: int = 1) -> tuple[Program, int]:
        """Start an agent that knows all nodes, and return it with the port that it prints."""
        urls = ",".join(f"http://{host.address}:8001" for host in self.hosts)
        settings = {"connect.url": urls, "connections": connections, "grace_period": "10s"}
        agent = self.testbed.start("agent", [*PICO, "agent", "tcp", endpoint, self.address, *flags(settings)])
        found = agent.wait_for_log(r"tcp://[\d.]+:(\d+) ")
        for node in self.nodes:
            eventually(partial(self.reaches, node.host, int(found[1])), f"{endpoint} at {node.host}")
        return agent, int(found[1])

    def reaches(self, host: str, port: int) -> bool:
        with contextlib.closing(TCPClient(host, port)) as client:
            return client.works()

    def test_all_nodes_lead_to_the_service_at_the_same_ports(self) -> None:
        _, fixed = self.agent("sort")
        agent, port = self.agent("other")
        self.assertEqual(fixed, FIXED)
        self.assertIn(port, range(20_000, 20_100))
        for host in self.hosts:
            for each in (fixed, port):
                with contextlib.closing(TCPClient(host.address, each)) as client:
                    self.assertEqual(client.sort(b"b\na\n"), b"a\nb\n")
            with self.assertRaises(ConnectionError):
                TCPClient(host.address, 5433)
        self.nodes[0].program.wait_for_log(r"port 5433: [\d.]+ refused: not allowed: to allow this client")
        # The port is that of the endpoint, whatever agent serves it.
        agent.terminate()
        agent.wait()
        self.assertEqual(self.agent("other")[1], port)

    def test_rolling_restart_refuses_no_connection_and_keeps_the_ports(self) -> None:
        ports = self.agent("sort", 2)[1], self.agent("other")[1]
        failures: list[str] = []
        served = 0
        for number, node in enumerate(self.nodes):
            others = [other for other in self.nodes if other is not node]
            old = [TCPClient(node.host, port) for port in ports]
            program = node.program
            program.terminate()
            program.wait_for_log("draining: ")
            accepts = True
            while program.running:
                for other in others:
                    for port in ports:
                        served += 1
                        try:
                            if not self.reaches(other.host, port):
                                failures.append(f"{other.host}:{port} does not answer while {node.host} stops")
                        except OSError as error:
                            failures.append(f"{other.host}:{port}: {error} while {node.host} stops")
                accepts = accepts and self._accepts(node, ports[0])
                if not accepts and old:
                    # The ports are closed, and connections stay.
                    self.assertEqual([client.works() for client in old], [True, True])
                    for client in old:
                        client.close()
                    old = []
            self.assertEqual(program.wait(), 0)
            self.assertNotIn(" cut", program.log)
            node.restart(self.settings(number))
            for port in ports:
                eventually(partial(self.reaches, node.host, port), f"port {port} of {node.host}")
        print(f"{served} connections to other nodes, {len(failures)} failed")
        self.assertEqual(failures, [])
        self.assertGreater(served, 100)

    def _accepts(self, node: Node, port: int) -> bool:
        """Whether a node that stops still accepts connections. If so, they work."""
        try:
            client = TCPClient(node.host, port)
        except ConnectionRefusedError:
            return False
        except ConnectionResetError:
            # Linux resets a connection that still waits to be accepted when its port closes.
            self.assertRaises(ConnectionRefusedError, TCPClient, node.host, port)
            return False
        with contextlib.closing(client):
            self.assertTrue(client.works())
        return True

    def test_open_connection_lasts_until_the_grace_period_ends(self) -> None:
        _, port = self.agent("sort")
        with contextlib.closing(TCPClient(self.nodes[0].host, port)) as client:
            program = self.nodes[0].program
            program.terminate()
            program.wait_for_log("grace period over: 1 connection cut")
            self.assertFalse(client.works())
            self.assertEqual(program.wait(), 0)
