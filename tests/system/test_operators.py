"""Status commands in a cluster of three processes, with requests forwarded between them."""

from __future__ import annotations

import json
import re
import signal
from collections.abc import Mapping
from typing import Any

import yaml

from pico.tunnel.endpoint import machine_name
from tests.system.case import Node, flags, pico, run
from tests.system.cluster_case import KEY, ClusterTestCase
from tests.system.http_client import fetch
from tests.system.processes import PICO, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority


class OperatorsTests(ClusterTestCase):
    def start(self) -> list[Node]:
        nodes = self.cluster()
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(nodes[2], "e", service.port)
        return nodes

    def ask(self, node: Node, *command: str, status: int = 0) -> str:
        """Return the output of ``pico status``, or its error."""
        result = pico("status", *command, f"--server.url=http://127.0.0.1:{node.admin}")
        self.assertEqual(result.returncode, status, result.stderr)
        return result.stderr if status else result.stdout

    def test_every_node_answers_for_every_other(self) -> None:
        a, _, c = self.start()
        self.assertEqual(self.ask(a, "upstream", "endpoints"), "{}\n")
        self.assertEqual(self.ask(a, "upstream", "endpoints", "--forward=c"), "e: 1\n")
        node = self.ask(a, "cluster", "node", "--forward=c")
        self.assertEqual(yaml.safe_load(node)["endpoints"], {"e": 1})
        self.assertTrue(node.startswith("id: c\nstatus: active\n"), node)
        tunnels = json.loads(self.ask(a, "upstream", "tunnels", "--forward=c", "-o", "json"))
        self.assertEqual(tunnels["total"], 1)
        self.assertIn("e:\n", self.ask(a, "proxy", "endpoints", "--forward=c"))
        nodes = self.ask(a, "cluster", "nodes", "--forward=b")
        self.assertEqual([each["id"] for each in yaml.safe_load(nodes)["nodes"]], ["a", "b", "c"])
        self.assertEqual(self.ask(c, "cluster", "node", "--forward=c"), node)

    def test_commands_use_tls_and_tokens(self) -> None:
        folder, authority = self.testbed.directory, Authority()
        (folder / "ca.pem").write_bytes(authority.certificate)
        cert, key = authority.write_files(folder, "localhost")
        pico("token", "keys", f"{folder}/token")
        issued = pico("token", "issue", f"--key={folder}/token.key", "--right=status", "--right=operate")
        gossip = [free_port(), free_port()]
        ports = []
        for name, port in zip("ab", gossip, strict=True):
            settings = {
                "proxy.bind_addr": "127.0.0.1:0",
                "upstream.bind_addr": "127.0.0.1:0",
                "admin.bind_addr": "127.0.0.1:0",
                "admin.tls.cert": cert,
                "admin.tls.key": key,
                "admin.tls.client_cas": folder / "ca.pem",
                "admin.auth.ecdsa_public_key_file": folder / "token.pub",
                "cluster.node_id": name,
                "cluster.secret_keys_file": self.secret(KEY),
                "cluster.gossip.bind_addr": f"127.0.0.1:{port}",
                "cluster.join": f"127.0.0.1:{gossip[0]}",
                "cluster.abort_if_join_fails": "false",
            }
            program = self.testbed.start("node", [*PICO, "server", *flags(settings)])
            ports.append(program.wait_for_log(r"ready: .*, admin \S*:(\d+),")[1])

        identity = {"PICO_SERVER__TLS__CERT": cert, "PICO_SERVER__TLS__KEY": key}
        variables = {"PICO_SERVER__TLS__ROOT_CAS": f"{folder}/ca.pem", "PICO_SERVER__TOKEN": issued.stdout.strip()}

        def ask(*command: str, scheme: str = "https", environment: Mapping[str, str]) -> str:
            result = pico(*command, f"--server.url={scheme}://localhost:{ports[0]}", environment=environment)
            return result.stdout + result.stderr

        # The certificate is for localhost.
        named = {**variables, **identity, "PICO_SERVER__TLS__SERVER_NAME": "another"}
        self.assertIn("not valid for 'another'", ask("health", environment=named))
        hashing = "openssl pkey -pubin -outform der | openssl sha256 -binary | openssl base64"
        pinned = "sha256//" + run(["sh", "-c", f"openssl x509 -in {cert} -noout -pubkey | {hashing}"]).stdout.strip()
        for pin, expected in ((pinned, "healthy"), (f"sha256//{'A' * 43}=", f"than the pinned one: {pinned}")):
            self.assertIn(expected, ask("health", environment={**identity, "PICO_SERVER__TLS__PINNED_KEYS": pin}))
        everything = {**variables, **identity}
        eventually(lambda: "id: b" in ask("status", "cluster", "nodes", environment=everything), "b to be known")
        for command, expected in (
            (("health", "--ready"), "^ready\n$"),
            (("status", "cluster", "node", "--forward=b"), "^id: b\n"),
            (("drain", "--forward=b"), "^node b is leaving; it has 0 tunnels\n$"),
            (("undrain", "--forward=b"), "^node b is active; it has 0 tunnels\n$"),
        ):
            self.assertRegex(ask(*command, environment=everything), expected)
        self.assertIn("this port needs TLS; use https://", ask("health", scheme="http", environment=everything))
        self.assertRegex(ask("health", environment=variables), "^pico: cannot reach https://localhost:")
        self.assertIn("name its authority with --server.tls.root-cas", ask("health", environment=identity))

    def test_gossip_status_lists_members_and_keys(self) -> None:
        a, _, c = self.start()
        text = self.ask(a, "gossip", "nodes")
        entry = (
            r"- id: {}\n  addr: 127\.0\.0\.1:{}\n  version: \d+\n  left: false\n  unreachable: false\n"
            r"  expiry: 0001-01-01T00:00:00Z\n"
        )
        expected = "".join(entry.format(name, node.gossip) for name, node in zip("abc", (a, _, c), strict=True))
        self.assertRegex(text, f"^nodes:\n{expected}\n$")

        def entries(node: Node) -> list[dict[str, Any]]:
            found = yaml.safe_load(self.ask(node, "gossip", "node", "c"))
            self.assertEqual(found["nodemetadata"]["id"], "c")
            return list(found["entries"])

        eventually(lambda: entries(a) == entries(c), "a to know what c knows of itself")
        keys = {entry["key"]: entry["value"] for entry in entries(a)}
        self.assertEqual(keys["admin_addr"], f"127.0.0.1:{c.admin}")
        machine = machine_name()
        self.assertRegex(
            keys["endpoint:e"], rf"^1 0 {re.escape(machine)}:\d+ +callers$" if machine else "^1 0 +callers$"
        )

    def test_nodes_are_listed_by_status(self) -> None:
        a, b, c = self.start()
        c.program.kill()
        eventually(lambda: self.known(a).get("c") == "unreachable", "the failure to be detected")
        for status, expected in (("active", ["a", "b"]), ("unreachable", ["c"]), ("left", [])):
            found = yaml.safe_load(self.ask(a, "cluster", "nodes", f"--status={status}"))
            self.assertEqual([each["id"] for each in found["nodes"]], expected)
        said = self.ask(a, "upstream", "endpoints", "--forward=c", status=1)
        self.assertRegex(
            said, rf"^pico: http://\S+: upstream unreachable: node c: cannot connect to 127\.0\.0\.1:{c.gossip}: .*\n$"
        )
        said = self.ask(a, "upstream", "endpoints", "--forward=d", status=1)
        self.assertRegex(said, r"^pico: http://\S+: not found: no node d is known here; .*\n$")
        b.program.signal(signal.SIGTERM)
        eventually(lambda: self.known(a).get("b") == "left", "the node to be marked as left")
        member = yaml.safe_load(self.ask(a, "gossip", "nodes", "-o", "json"))["nodes"][1]
        self.assertEqual((member["id"], member["left"], member["unreachable"]), ("b", True, False))
        self.assertRegex(member["expiry"], r"^20\d\d-")

    def test_hanging_node_is_given_up_in_bounded_time(self) -> None:
        a, b, _ = self.start()
        b.program.signal(signal.SIGSTOP)
        try:
            said = self.ask(a, "upstream", "endpoints", "--forward=b", status=1)
        finally:
            b.program.signal(signal.SIGCONT)
        self.assertRegex(said, r"^pico: http://\S+: upstream unreachable: node b: handshake with \S+ .* failed: .*\n$")

    def test_metrics_of_gossip_can_be_forwarded(self) -> None:
        a, _, _ = self.start()
        for query, owner in (("", "a"), ("?forward=b", "b")):
            text = fetch(a.admin, f"/metrics{query}").body.decode()
            self.assertRegex(text, r'(?m)^pico_cluster_nodes\{status="active"\} 3\.0$')
            for name in ("packets_inbound", "packet_bytes_outbound", "delta_entries_inbound", "probes"):
                value = re.search(rf"(?m)^pico_gossip_{name}_total (\S+)$", text)
                assert value is not None, name
                self.assertGreater(float(value[1]), 0, (owner, name))
            for node in "abc":
                self.assertRegex(text, rf'(?m)^pico_gossip_version\{{node_id="{node}"\}} [1-9]')

    def test_watch_writes_one_document_after_another(self) -> None:
        a, _, _ = self.start()
        url = f"http://127.0.0.1:{a.admin}"
        program = self.testbed.start(
            "watch",
            [
                *PICO,
                "status",
                "gossip",
                "nodes",
                *flags({"forward": "b", "watch": "200ms", "output": "json", "server.url": url}),
            ],
        )
        eventually(lambda: program.log.count("\n") >= 3, "three documents")
        program.signal(signal.SIGINT)
        program.wait()
        for line in program.log.splitlines()[:3]:
            self.assertEqual([each["id"] for each in json.loads(line)["nodes"]], ["a", "b", "c"])


class RedundantAgentTests(ClusterTestCase):
    def test_tunnels_of_a_killed_node_are_replaced(self) -> None:
        nodes = self.cluster()
        service = self.testbed.run(HTTPService("s"))
        urls = ",".join(f"http://127.0.0.1:{node.upstream}" for node in nodes)
        agent = self.testbed.start(
            "agent",
            [*PICO, "agent", "http", "e", str(service.port), f"--connect.url={urls}", "--connections=2"],
        )
        agent.wait_for_log(r"connected to \S+ \(node \w\), tunnel 2 of 2")

        def holding() -> list[Node]:
            return [node for node in nodes if node.program.running and node.tunnels("e") == 1]

        eventually(lambda: len(holding()) == 2, "tunnels at two nodes")
        self.wait_until_served(*nodes)
        lost, kept = holding()
        (third,) = (node for node in nodes if node not in (lost, kept))
        lost.program.kill()
        self.assertTrue(self.is_served(kept))
        eventually(lambda: holding() in ([kept, third], [third, kept]), "the lost tunnel at the third node")
        self.wait_until_served(kept, third)
        self.assertRegex(agent.log, r"e: .*; still connected by another tunnel; reconnecting in")

    def test_two_tunnels_to_one_node_close_in_order(self) -> None:
        node = self.node("a")
        service = self.testbed.run(HTTPService("s"))
        agent = self.testbed.agent(node, "e", service.port, {"connections": 2}, connected=2)
        agent.wait_for_log("node a has another tunnel; looking for another node")
        self.assertTrue(self.is_served(node))
        agent.signal(signal.SIGTERM)
        self.assertEqual(agent.wait(), 0)
        node.wait_for_tunnels("e", 0)
