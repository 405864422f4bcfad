"""More agents connect at once than a node has file descriptors for."""

from __future__ import annotations

import contextlib
import socket

from tests.executables import tool
from tests.system.case import Node, SystemTestCase
from tests.system.http_client import fetch
from tests.system.processes import DEADLINE, PICO
from tests.unit.node.server.network import UPGRADE

FILES, AGENTS = 500, 900


class OverloadTests(SystemTestCase):
    def test_node_fills_up_refuses_the_rest_and_keeps_answering_probes(self):
        node = Node(self.testbed, {}, command=[tool("prlimit", "util-linux"), f"--nofile={FILES}", *PICO, "server"])
        with contextlib.ExitStack() as stack:
            statuses = []
            while b"503" not in statuses:
                crowd = [self.ask(stack, node, len(statuses) + number) for number in range(AGENTS)]
                self.assertEqual(fetch(node.admin, "/ready", endpoint=None).status, 200)
                statuses += map(self.status_of, crowd)
            tunnels = node.metrics()["pico_upstreams_connected_upstreams"]
            self.assertEqual(statuses.count(b"101"), tunnels)
            node.program.wait_for_log(f"this node is full with {tunnels:.0f} tunnels")

    def ask(self, stack, node, number):
        agent = stack.enter_context(socket.create_connection(("127.0.0.1", node.upstream), DEADLINE))
        with contextlib.suppress(ConnectionError):
            agent.sendall(UPGRADE % b"e%d" % number)
        return agent

    def status_of(self, agent):
        """Return the status of the response; nothing if the connection was shed."""
        status = b""
        with contextlib.suppress(ConnectionError):
            status = agent.recv(1000)[9:12]
        if status != b"101":
            agent.close()
        return status
