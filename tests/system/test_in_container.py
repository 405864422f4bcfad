"""What nodes and agents need in containers: an address without a default route, cheap health checks, and JSON logs."""

from __future__ import annotations

import re
import sys

from tests.system.case import SystemTestCase, pico, run
from tests.system.http_client import fetch
from tests.system.processes import PICO, eventually, free_port
from tests.system.services import HTTPService

#: Gives a command a hostname and a hosts file, as container engines do.
_NAMED = ("unshare", "--mount", "--uts", "sh", "-ec", 'hostname pod-0; mount --bind "$0" /etc/hosts; exec "$@"')


class AddressTests(SystemTestCase):
    def start(self, host, hosts, *options):
        file = self.testbed.directory / f"hosts-{host.address}"
        file.write_text(f"127.0.0.1 localhost\n{hosts}\n")
        command = [*_NAMED, str(file), *PICO, "server", "--protected-mode=false", *options]
        return self.testbed.start("node", host.command(command))

    def test_nodes_without_a_default_route_advertise_the_addresses_of_their_names(self):
        network = self.testbed.network()
        hosts = [network.host(), network.host()]
        for host in hosts:
            self.assertEqual(run(host.command(["ip", "route", "show", "default"])).stdout, "")
            names = f"127.0.1.1 pod-0\nnonsense pod-0\n{host.address} pod-0.cluster.local pod-0 # a comment"
            self.start(host, names, f"--cluster.join={hosts[0].address}")

        def nodes():
            return fetch(8002, "/status/cluster/nodes", at=hosts[1].address).json()

        eventually(lambda: len([node for node in nodes() if node["proxy_addr"] and node["admin_addr"]]) == 2, "both")
        self.assertEqual(
            {(node["proxy_addr"], node["admin_addr"]) for node in nodes()},
            {(f"{host.address}:8000", f"{host.address}:8002") for host in hosts},
        )

    def test_node_whose_name_has_no_reachable_address_does_not_guess(self):
        network = self.testbed.network()
        host = network.host()
        names = f"127.0.1.1 pod-0\n198.51.100.7 pod-0\n{host.address} pod-01 # pod-0"
        node = self.start(host, names, f"--cluster.join={network.gateway}")
        self.assertNotEqual(node.wait(), 0)
        self.assertIn("cannot determine this node's address", node.log)


class HealthTests(SystemTestCase):
    def check(self, *arguments):
        """Run ``pico health``, and return its status, its output, and whether it imported the command line."""
        done = run([sys.executable, "-X", "importtime", "-m", "pico", "health", *arguments])
        return done.returncode, done.stdout, bool(re.search(r"\| +click$", done.stderr, re.MULTILINE))

    def test_successful_check_of_a_local_port_does_not_import_the_command_line(self):
        node, port = self.testbed.node(), free_port()
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(node, "e", service.port, {"server.enabled": "true", "server.bind_addr": f"127.0.0.1:{port}"})
        eventually(lambda: fetch(port, "/ready").status == 200, "the agent to be ready")
        for url in (f"http://localhost:{node.admin}", f"http://127.0.0.1:{port}"):
            self.assertEqual(self.check(f"--server.url={url}"), (0, "healthy\n", False))
            self.assertEqual(self.check("--ready", "--server.url", url), (0, "ready\n", False))

    def test_every_other_check_runs_the_full_command(self):
        node, service = self.testbed.node(), self.testbed.run(HTTPService("s"))
        url = f"--server.url=http://localhost:{node.admin}"
        self.assertEqual(self.check(url, "--timeout=1s"), (0, "healthy\n", True))
        self.assertEqual(self.check(url, "--redy"), (2, "", True))
        self.assertEqual(pico("drain", url).returncode, 0)
        self.assertEqual(self.check("--ready", url), (1, "", True))
        for port in (service.port, node.proxy, free_port()):
            self.assertEqual(self.check(f"--server.url=http://localhost:{port}"), (1, "", True))
        self.assertNotEqual(self.check("--server.url=http://localhost:99999")[0], 0)

    def test_check_of_readiness_says_that_a_node_or_an_agent_is_not_ready(self):
        node, port = self.testbed.node(), free_port()
        self.assertEqual(pico("drain", f"--server.url=http://localhost:{node.admin}").returncode, 0)
        options = [f"--connect.url=http://127.0.0.1:{free_port()}", "--server.enabled", f"--server.bind-addr=:{port}"]
        agent = self.testbed.start("agent", [*PICO, "agent", "http", "e", "4000", *options])
        agent.wait_for_log("health and metrics")
        for number, reason in ((node.admin, "the node is starting, draining"), (port, "the agent is stopping, or not")):
            done = pico("health", "--ready", f"--server.url=http://localhost:{number}")
            self.assertEqual(done.returncode, 1)
            self.assertIn(f"/ready: not ready: {reason}", done.stderr)


class OutputTests(SystemTestCase):
    def test_agent_with_a_json_log_prints_its_link_only_if_it_is_asked_for_or_needed(self):
        node, service = self.testbed.node(), self.testbed.run(HTTPService("s"))
        command = [*PICO, "agent", "http", "e", str(service.port), f"--connect.url=localhost:{node.upstream}"]
        for options, printed in (
            ([], False),
            (["--output=text"], True),
            (["--password"], True),
            ([f"--log.path={self.testbed.directory}/agent.log"], True),
        ):
            agent = self.testbed.start("agent", [*command, "--log.format=json", *options])
            agent.wait_for_log(r"e\.localhost" if printed else "connected to")
            agent.terminate()
            agent.wait()
            self.assertEqual("e.localhost" in agent.log, printed, agent.log)
            node.wait_for_tunnels("e", 0)
