"""UDP endpoints with real programs: a DNS server with dig, and an echo, through two nodes."""

from __future__ import annotations

import socket
import sys
import time
from functools import partial

from tests.executables import tool
from tests.system.case import Node, SystemTestCase, run
from tests.system.processes import DEADLINE, PICO, Program, eventually, free_port
from tests.system.raw_services import ZONE, EchoService


class Asker:
    """A client that always uses the same port."""

    def __init__(self, port: int) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.connect(("127.0.0.1", port))
        self._socket.settimeout(0.5)

    def ask(self, datagram: bytes) -> bool:
        """Send a datagram, and return whether it comes back soon."""
        try:
            self._socket.send(datagram)
            while self._socket.recv(65_536) != datagram:
                pass
        except (TimeoutError, ConnectionRefusedError):
            return False
        return True

    def close(self) -> None:
        self._socket.close()


class UDPTests(SystemTestCase):
    def agent(self, endpoint: str, port: int, *nodes: Node) -> Program:
        urls = ",".join(f"http://localhost:{node.upstream}" for node in nodes)
        agent = self.testbed.start("agent", [*PICO, "agent", "udp", endpoint, str(port), f"--connect.url={urls}"])
        agent.wait_for_log(f"{endpoint}: connected to")
        return agent

    def nodes(self, *endpoints: str) -> tuple[list[Node], list[list[int]]]:
        """Start two nodes, each with a port for each endpoint."""
        nodes: list[Node] = []
        ports = [[free_port() for _ in endpoints] for _ in range(2)]
        for each in ports:
            settings: dict[str, object] = {
                "proxy.udp_ports": ",".join(f"{port}/{name}" for port, name in zip(each, endpoints, strict=True)),
                "drain_delay": "0s",
            }
            if nodes:
                settings["cluster.join"] = f"127.0.0.1:{nodes[0].gossip}"
            nodes.append(self.testbed.node(settings))
        return nodes, ports

    def test_dns_query_is_answered_through_every_node(self) -> None:
        zone = self.testbed.directory / "example.test"
        zone.write_text(ZONE)
        port = free_port()
        server = self.testbed.start(
            "dns",
            [sys.executable, "-m", "twisted", "dns", f"--port={port}", "--interface=127.0.0.1", f"--bindzone={zone}"],
        )
        server.wait_for_log("DNSDatagramProtocol starting on")
        nodes, ports = self.nodes("dns")
        self.agent("dns", port, *nodes)
        for (listening,) in ports:
            at = ["@127.0.0.1", "-p", str(listening)]
            query = [tool("dig", "bind9-dnsutils"), "+short", "+tries=1", "+time=1", *at, "www.example.test"]
            eventually(partial(self.is_answered, query), f"an answer at port {listening}")

    def is_answered(self, query: list[str]) -> bool:
        return run(query).stdout == "192.0.2.7\n"

    def test_forwarded_port_continues_while_all_nodes_restart(self) -> None:
        service = self.testbed.run(EchoService())
        nodes, _ = self.nodes("echo")
        self.agent("echo", service.port, *nodes)
        urls = ",".join(f"http://localhost:{node.proxy}" for node in nodes)
        forward = self.testbed.start("forward", [*PICO, "forward", "udp", "0", "echo", f"--connect.url={urls}"])
        asker = Asker(int(forward.wait_for_log(r"localhost:(\d+) \S+ echo").group(1)))
        self.addCleanup(asker.close)
        eventually(lambda: asker.ask(b"hello"), "the endpoint to be known")
        self.assertTrue(asker.ask(b"x" * 60_000))
        for node in nodes:
            self.stop(node, asker)
            node.restart()
            self.assertTrue(asker.ask(b"restarted"))
        self.assertEqual(len(service.clients), 1, "the service sees one client all the time")

    def stop(self, node: Node, asker: Asker) -> None:
        """Stop a node while the client sends datagrams, nearly all of which must be answered."""
        node.program.terminate()
        end = time.monotonic() + DEADLINE
        lost = number = 0
        while node.program.running and time.monotonic() < end:
            number += 1
            lost += not asker.ask(b"%d" % number)
            time.sleep(0.01)
        self.assertEqual(node.program.wait(), 0)
        self.assertTrue(asker.ask(b"after"))
        self.assertLessEqual(lost, 1, f"of {number}")

    def test_echo_continues_when_the_node_of_the_tunnel_is_stopped(self) -> None:
        service = self.testbed.run(EchoService())
        nodes, ports = self.nodes("echo")
        self.agent("echo", service.port, *nodes)
        eventually(lambda: any(node.tunnels("echo") for node in nodes), "a tunnel")
        holder = next(number for number, node in enumerate(nodes) if node.tunnels("echo"))
        asker = Asker(ports[1 - holder][0])
        self.addCleanup(asker.close)
        eventually(lambda: asker.ask(b"hello"), "the endpoint to be known")
        for size in (0, 1, 1400, 60_000):
            self.assertTrue(asker.ask(b"x" * size), size)
        self.stop(nodes[holder], asker)
        self.assertEqual(len(service.clients), 1, "the service sees one client all the time")
