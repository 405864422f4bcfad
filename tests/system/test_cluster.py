"""Clusters of several processes: nodes join, serve each other's endpoints, fail and return."""

from __future__ import annotations

import signal
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from twisted.trial.unittest import SkipTest

from tests.system.case import Node, flags, pico
from tests.system.cluster_case import KEY, ClusterTestCase
from tests.system.processes import PICO, TWISTD, eventually, free_port
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

OTHER_KEY = "a-secret-of-some-other-cluster-as-long"

#: Time limit for detecting a failed node, in seconds. Generous, because the machine may be busy.
NOTICED = 3.0
SLACK = 3.0


class ServeTests(ClusterTestCase):
    def test_endpoint_is_served_by_every_node(self) -> None:
        first = free_port()
        seeds = f"localhost:{first}"
        nodes = [
            self.node("", seeds, node_id_prefix="pico-1-", gossip__bind_addr=f"127.0.0.1:{first}"),
            *(self.node("", seeds, node_id_prefix=f"pico-{number}-") for number in (2, 3)),
        ]
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(nodes[2], "e", service.port)
        self.wait_until_served(*nodes)
        said = pico("status", "cluster", "nodes", f"--server.url=http://127.0.0.1:{nodes[0].admin}").stdout
        entry = (
            r"- id: pico-{}-[a-z0-9]{{7}}\n  status: active\n  proxy_addr: 127.0.0.1:{}\n  admin_addr: 127.0.0.1:{}\n"
            r"  endpoints: {}\n  upstreams: {}\n"
        )
        expected = "".join(
            entry.format(number, node.proxy, node.admin, number == 3, number == 3)
            for number, node in enumerate(nodes, 1)
        )
        self.assertRegex(said, "^nodes:\n" + expected.replace("True", "1").replace("False", "0") + "$")

    def test_agents_of_one_endpoint_on_two_machines_learn_of_each_other(self) -> None:
        nodes = self.cluster()
        agents = {}
        for node, machine in zip(nodes, ("laptop", "desktop"), strict=False):
            command = [*PICO, "agent", "http", "e", "4000", f"--connect.url=http://127.0.0.1:{node.upstream}"]
            rename = ["unshare", "--uts", "sh", "-ec", 'hostname "$0"; exec "$@"', machine]
            agents[machine] = self.testbed.start(machine, [*rename, *command])
            agents[machine].wait_for_log("e: connected")
        for machine, other in (("laptop", "desktop"), ("desktop", "laptop")):
            agents[machine].wait_for_log(f"e: the node says: another agent serves this endpoint, too: {other}:4000")

    def test_tls_is_turned_on_node_by_node(self) -> None:
        folder, authority = self.testbed.directory, Authority()
        (folder / "ca.pem").write_bytes(authority.certificate)
        files = dict(zip(("cert", "key"), authority.write_files(folder, "node"), strict=True))
        files["root_cas"] = str(folder / "ca.pem")
        tls = {f"tls__{name}": path for name, path in files.items()}

        def handshakes(node: Node) -> float:
            return sum(
                value
                for name, value in node.metrics().items()
                if name.startswith("pico_tls_handshakes_total{") and 'port="gossip"' in name
            )

        new = self.node("a", **tls, tls__optional="true")
        old = self.node("b", f"127.0.0.1:{new.gossip}")
        self.testbed.agent(old, "e", self.testbed.run(HTTPService("s")).port)
        self.wait_until_served(new, old)
        self.assertEqual(handshakes(new), 0)
        strict = self.node("c", f"127.0.0.1:{new.gossip}", **tls)
        self.wait_until_known(strict, a="active", b="active", c="active")
        self.assertGreater(handshakes(new), 0)
        # Only the node that does not use TLS yet cannot be reached from there.
        self.assertEqual((self.is_served(new), self.is_served(strict)), (True, False))
        old.program.terminate()
        old.program.wait()
        old.restart({"cluster.join": f"127.0.0.1:{new.gossip}", **{f"cluster.tls.{k}": v for k, v in files.items()}})
        self.wait_until_served(new, old, strict)
        self.assertGreater(handshakes(old), 0)

    def test_killed_node_is_detected_and_rejoins_with_the_same_id(self) -> None:
        a, b, c = self.cluster()
        service = self.testbed.run(HTTPService("s"))
        agent = self.testbed.agent(c, "e", service.port)
        self.wait_until_served(a, b, c)
        agent.kill()
        begin = time.monotonic()
        c.program.kill()
        self.wait_until_known(a, a="active", b="active", c="unreachable")
        self.assertLess(time.monotonic() - begin, NOTICED + SLACK)
        self.assertFalse(self.is_served(a))
        c.restart()
        self.wait_until_known(a, a="active", b="active", c="active")
        self.assertFalse(self.is_served(a))
        self.testbed.agent(c, "e", service.port)
        self.wait_until_served(a, b, c)

    def test_killed_node_fails_no_request_when_another_has_a_tunnel(self) -> None:
        a, b, c = self.cluster()
        service = self.testbed.run(HTTPService("s"))
        for node in (b, c):
            self.testbed.agent(node, "e", service.port)
        self.wait_until_served(a)
        killed = threading.Event()

        def ask() -> list[int]:
            statuses: list[int] = []
            with a.client() as client:
                while not killed.is_set() or len(statuses) < 200:
                    statuses.append(client.get("/").status)
                for _ in range(200):
                    statuses.append(client.get("/").status)
            return statuses

        with ThreadPoolExecutor(8) as pool:
            asking = [pool.submit(ask) for _ in range(8)]
            try:
                eventually(lambda: service.counts["/"] > 200, "some requests")
                c.program.kill()
                self.wait_until_known(a, a="active", b="active", c="unreachable")
            finally:
                killed.set()
            statuses = [status for each in asking for status in each.result()]
        self.assertEqual(set(statuses), {200})

    def test_stopping_node_finishes_its_requests_and_is_seen_to_leave(self) -> None:
        a, b, c = self.cluster()
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(c, "e", service.port)
        self.wait_until_served(a)
        with a.client() as client:
            client.send(b"GET /gate/g HTTP/1.1\r\nHost: h\r\nx-pico-endpoint: e\r\n\r\n")
            eventually(lambda: service.waiting["/gate/g"], "the request at the gate")
            c.program.terminate()
            self.wait_until_known(a, a="active", b="active", c="leaving")
            service.open_gate("g")
            self.assertEqual(client.response().status, 200)
        self.assertEqual(c.program.wait(), 0)
        self.wait_until_known(b, a="active", b="active", c="left")

    def test_second_node_with_the_same_id_exits_and_names_the_first(self) -> None:
        a, b, c = self.cluster()
        settings = {
            **{f"{name}.bind_addr": "127.0.0.1:0" for name in ("proxy", "upstream", "admin", "cluster.gossip")},
            "cluster.join": f"127.0.0.1:{a.gossip}",
            "cluster.secret_keys_file": self.secret(KEY),
            "cluster.node_id": "c",
        }
        for command in ((*PICO, "server"), TWISTD):
            program = self.testbed.start("twin", [*command, *flags(settings)])
            self.assertEqual(program.wait(), 1)
            self.assertIn(f"the node at 127.0.0.1:{c.gossip} already has the ID c", program.log)
        for node in (a, b, c):
            self.wait_until_known(node, a="active", b="active", c="active")

    def test_node_is_not_ready_before_it_has_joined(self) -> None:
        # Without it, this node would be the first of the cluster.
        other = socket.create_server(("127.0.0.1", 0))
        port = other.getsockname()[1]
        settings = {
            "proxy.bind_addr": "127.0.0.1:0",
            "upstream.bind_addr": "127.0.0.1:0",
            "admin.bind_addr": f"127.0.0.1:{free_port()}",
            "cluster.gossip.bind_addr": "127.0.0.1:0",
            "cluster.join": f"127.0.0.1:{port}",
            "cluster.secret_keys_file": self.secret(KEY),
            "cluster.node_id": "b",
        }
        program = self.testbed.start("waiting", [*PICO, "server", *flags(settings)])
        url = str(settings["admin.bind_addr"])
        eventually(lambda: pico("status", "cluster", "nodes", f"--server.url=http://{url}").returncode == 0, "its port")
        self.assertNotIn("ready:", program.log)
        other.close()
        self.node("a", gossip__bind_addr=f"127.0.0.1:{port}")
        program.wait_for_log("ready:")


class SecretTests(ClusterTestCase):
    def test_node_with_another_secret_is_rejected_and_exits_with_a_hint(self) -> None:
        a = self.node("a")
        settings = {
            **{f"{name}.bind_addr": "127.0.0.1:0" for name in ("proxy", "upstream", "admin", "cluster.gossip")},
            "cluster.join": f"localhost:{a.gossip}",
            "cluster.join_timeout": "2s",
            "cluster.secret_keys_file": self.secret(OTHER_KEY),
        }
        program = self.testbed.start("outsider", [*PICO, "server", *flags(settings)])
        self.assertEqual(program.wait(), 1)
        self.assertRegex(program.log, r"error .*no other node was found within 2s at localhost:\d+ \(cluster.join\)")
        self.assertNotIn(OTHER_KEY, program.log)
        self.assertEqual(self.known(a), {"a": "active"})

    def test_secret_is_rotated_without_losing_a_member(self) -> None:
        a = self.node("a")
        b = self.node("b", f"localhost:{a.gossip}")
        for keys in ((KEY, OTHER_KEY), (OTHER_KEY, KEY), (OTHER_KEY,)):
            for node, other in ((a, b), (b, a)):
                node.program.terminate()
                self.assertEqual(node.program.wait(), 0)
                node.restart(
                    {"cluster.secret_keys_file": self.secret(*keys), "cluster.join": f"localhost:{other.gossip}"}
                )
                self.wait_until_known(node, a="active", b="active")
                self.wait_until_known(other, a="active", b="active")

    def test_short_secret_is_refused_with_advice(self) -> None:
        path = self.secret("short")
        result = pico("server", f"--cluster.secret-keys-file={path}")
        self.assertEqual(result.returncode, 1)
        self.assertIn("must have at least 16 (openssl rand -hex 32 makes one)", result.stderr)


class IPv6Tests(ClusterTestCase):
    def test_nodes_serve_each_others_endpoints_over_ipv6(self) -> None:
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            raise SkipTest("there is no IPv6 here") from None
        a = self.node("a", gossip__bind_addr="[::1]:0")
        b = self.node("b", f"[::1]:{a.gossip}", gossip__bind_addr="[::1]:0")
        service = self.testbed.run(HTTPService("s"))
        self.testbed.agent(b, "e", service.port)
        self.wait_until_served(a, b)
        b.program.signal(signal.SIGTERM)
        self.assertEqual(b.program.wait(), 0)
        self.wait_until_known(a, a="active", b="left")
