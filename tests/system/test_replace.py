"""A single node whose process is replaced under load, with TLS and tokens: no request is lost, and none sent twice.

``make compat`` replaces it ten times, at 300 requests per second.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
import ssl
import sys
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from http.client import HTTPResponse
from pathlib import Path

import grpc

from pico.base.systemd import notify
from tests.system.case import Node, Settings, SystemTestCase, flags, pico
from tests.system.crowd import IS_LARGE, Crowd
from tests.system.grpc_service import LONG, GRPCClient, GRPCService
from tests.system.http_client import Client, fetch
from tests.system.parent_case import ParentTestCase, children
from tests.system.processes import PICO, ROOT, Program, eventually, free_port
from tests.system.raw_services import EchoService
from tests.system.ssh_clients import SSHFiles
from tests.unit.net.tls import Authority

#: Number of replacements, and of requests per second.
REPLACEMENTS, RATE = (10, 300) if IS_LARGE else (2, 50)

#: Seconds between two requests of the clients that do not belong to a crowd.
_PAUSE = 0.02 if IS_LARGE else 0.1


#: Begins a statement that runs only in a parent that has been executed again.
_IN_NEW_PARENT = "if os.environ.get('_PICO_PARENT')"

#: An endpoint at each node of a cluster.
_ENDPOINTS = ("a", "b", "c")

#: Settings of its nodes. Members that fail are forgotten soon, and the links to them closed.
_CLUSTER = {
    "cluster.secret_keys": "a-secret-of-this-cluster-long-and-random",
    "cluster.node_expiry": "2s",
    "proxy.access_log.disable": "true",
}


class Others:
    """Clients that send one request after another in threads, and never again.

    :ivar served: successful requests by name.
    :ivar failures: what went wrong.
    """

    def __init__(self) -> None:
        self.served: Counter[str] = Counter()
        self.failures: list[str] = []
        self._over = threading.Event()
        self._threads: list[threading.Thread] = []

    def add(self, name: str, request: Callable[[], bool]) -> None:
        """Start a client.

        :param request: returns whether it was successful.
        """

        def run() -> None:
            while not self._over.wait(_PAUSE):
                try:
                    succeeded = request()
                except (OSError, grpc.RpcError) as error:
                    self.failures.append(f"{name}: {error!r}")
                else:
                    self.served[name] += succeeded
                    if not succeeded:
                        self.failures.append(f"{name}: another response")

        self._threads.append(threading.Thread(target=run, daemon=True))
        self._threads[-1].start()

    def finish(self) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()


class ReplacedNode:
    """A node with TLS, tokens and ports for all protocols, and an agent of its services."""

    def __init__(self, case: SystemTestCase) -> None:
        testbed = case.testbed
        folder = testbed.directory
        authority = Authority()
        self.ca = folder / "ca.pem"
        self.ca.write_bytes(authority.certificate)
        self.tls = ssl.create_default_context(cafile=str(self.ca))
        certificate, key = authority.write_files(folder, "127.0.0.1", "e.example.com", "localhost")
        case.assertEqual(pico("token", "keys", str(folder / "token")).returncode, 0)
        issued = pico("token", "issue", f"--key={folder / 'token.key'}", "--endpoint=*")
        self.authorization = f"Bearer {issued.stdout.strip()}"
        (folder / "agent.token").write_text(issued.stdout)
        (folder / "agent.token").chmod(0o600)
        self._testbed = testbed
        self._ssh_files = SSHFiles(folder / "ssh")
        (folder / "authorized_keys").write_text(f"{self._ssh_files.public}\n")
        names = ("proxy", "upstream", "admin")
        self.proxy, upstream, admin, self.tcp, self.udp, self.ssh = (free_port() for _ in range(6))
        self.config = folder / "pico.yaml"
        self.configure(60)
        port = {"tls.cert": certificate, "tls.key": key, "auth.ecdsa_public_key_file": folder / "token.pub"}
        settings = {
            "config.path": self.config,
            "workers": 1,
            **{f"{name}.{setting}": value for name in names[:2] for setting, value in port.items()},
            **{
                f"{name}.bind_addr": f"127.0.0.1:{n}"
                for name, n in zip(names, (self.proxy, upstream, admin), strict=True)
            },
            "proxy.tcp_ports": f"127.0.0.1:{self.tcp}/raw",
            "proxy.udp_ports": f"127.0.0.1:{self.udp}/datagrams",
            "proxy.access_log.disable": "true",
            "ssh.enabled": "true",
            "ssh.bind_addr": f"127.0.0.1:{self.ssh}",
            "ssh.authorized_keys": folder / "authorized_keys",
            "state_dir": folder / "state",
        }
        self.node = Node(testbed, settings, command=[*PICO, "server"])
        self._http = http = free_port()
        websocket = free_port()
        testbed.start(
            "service", [sys.executable, "-m", "tests.system.lean_service", "service", str(http), str(websocket)]
        ).wait_for_log("listening on")
        echo = testbed.run(EchoService())
        endpoints = (
            f"e/127.0.0.1:{http},e-ws/127.0.0.1:{websocket},raw/tcp://127.0.0.1:{http},"
            f"datagrams/udp://127.0.0.1:{echo.port}"
        )
        connection = {
            "connect.url": f"https://127.0.0.1:{upstream}",
            "connect.tls.root_cas": self.ca,
            "connect.token_file": folder / "agent.token",
        }
        testbed.start("agent", [*PICO, "agent", *flags({"endpoints": endpoints, **connection})])
        grpc_service = testbed.run(GRPCService())
        testbed.agent(self.node, "grpc", f"http://127.0.0.1:{grpc_service.port}", {"http2": None, **connection})
        eventually(lambda: len(self.endpoints()) == 5, "all endpoints")

    def endpoints(self) -> dict[str, int]:
        found = self.node.status("/status/upstream/endpoints")
        assert isinstance(found, dict)
        return found

    def configure(self, node_expiry: int) -> None:
        """Change a setting that only a new process can apply."""
        self.config.write_text(f"cluster: {{node_expiry: {node_expiry}s}}\n")

    def start_ssh(self) -> Program:
        """Expose the service by an SSH client, too."""
        command = self._ssh_files.openssh(self.ssh, f"by-ssh:80:localhost:{self._http}")
        client = self._testbed.start("ssh", command.words, environment=command.environment)
        eventually(self.ask_ssh, "the service behind the SSH client")
        return client

    def ask_ssh(self) -> bool:
        """Whether the SSH client's endpoint responds."""
        with Client(self.proxy, tls=self.tls) as client:
            response = client.get("/ssh", endpoint="by-ssh", headers=[("Authorization", self.authorization)])
        return response.body == b"GET /ssh\n"

    def ask_by_tcp(self) -> bool:
        with socket.create_connection(("127.0.0.1", self.tcp), timeout=LONG) as connection:
            connection.sendall(b"GET /raw HTTP/1.1\r\n\r\n")
            received = b""
            while not received.endswith(b"GET /raw\n"):
                data = connection.recv(1000)
                if not data:
                    return False
                received += data
        return True

    def ask_by_udp(self) -> bool:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(LONG)
            client.connect(("127.0.0.1", self.udp))
            client.send(b"datagram")
            return client.recv(100) == b"datagram"


class Download:
    """Reads an event stream that outlives the process that serves it."""

    def __init__(self, connection: socket.socket, head: str) -> None:
        self._connection = connection
        connection.settimeout(LONG)
        connection.sendall(f"GET /ticks?n=100000&every=20 HTTP/1.1\r\nHost: h\r\n{head}\r\n".encode())
        self._response = HTTPResponse(connection)
        self._received = b""
        self._count = 0

    def read(self) -> int:
        """Read for a moment, check that the events arrive in order, and return how many have arrived so far."""
        self._response.begin()
        assert self._response.status == 200, (self._response.status, self._response.read())
        before = time.monotonic()
        while time.monotonic() < before + 0.1 or not self._count:
            # A node may split an event between two chunks.
            data = self._response.read1(65_536)
            assert data, f"the stream ended after {self._count} events"
            *events, self._received = (self._received + data).split(b"\n\n")
            for event in events:
                assert event == b"data: %d" % self._count, f"event {self._count} is {event!r}"
                self._count += 1
        return self._count

    def close(self) -> None:
        self._response.close()
        self._connection.close()


class ReplacementTests(SystemTestCase):
    def test_replaced_process_loses_no_request(self) -> None:
        replaced = ReplacedNode(self)
        node = replaced.node
        crowd = Crowd(replaced.proxy, rate=RATE, tls=replaced.tls, authorization=lambda: replaced.authorization)
        others = Others()
        others.add("TCP", replaced.ask_by_tcp)
        others.add("UDP", replaced.ask_by_udp)
        channel = GRPCClient(replaced.ca, replaced.proxy)
        self.addCleanup(channel.close)
        metadata = [("authorization", replaced.authorization), ("x-pico-endpoint", "grpc")]
        greet = channel.unary("Greet")
        others.add("gRPC", lambda: greet(b"you", timeout=LONG, metadata=metadata) == b"hello you")

        async def plan() -> None:
            for number in range(REPLACEMENTS):
                await crowd.until(2 * RATE)
                raw = socket.create_connection(("127.0.0.1", replaced.proxy))
                head = f"x-pico-endpoint: e\r\nAuthorization: {replaced.authorization}\r\n"
                download = Download(replaced.tls.wrap_socket(raw, server_hostname="127.0.0.1"), head)
                self.assertTrue(await asyncio.to_thread(download.read))
                ssh = await asyncio.to_thread(replaced.start_ssh)
                replaced.configure(61 + number)
                began = time.monotonic()
                done = await asyncio.to_thread(pico, "reload", str(node.program.pid))
                self.assertEqual((done.returncode, done.stderr), (0, ""))
                self.assertIn("a new process serves", done.stdout)
                print(f"replaced in {time.monotonic() - began:.1f} s")
                self.assertTrue(await asyncio.to_thread(download.read))
                download.close()
                self.assertTrue(await asyncio.to_thread(replaced.ask_ssh))
                ssh.terminate()
            await crowd.until(2 * RATE)

        try:
            asyncio.run(crowd.run(plan, 0))
        finally:
            others.finish()
        print(crowd.summary(f"{REPLACEMENTS} replacements"), dict(others.served))
        self.assertEqual(crowd.wrong, [])
        self.assertEqual(others.failures, [])
        self.assertEqual(others.served.keys(), {"TCP", "UDP", "gRPC"})
        self.assertEqual(self._repeated(replaced), 0)

    def test_reload_also_ends_what_earlier_processes_must_not_serve_any_more(self) -> None:
        replaced = ReplacedNode(self)
        node = replaced.node
        ssh = replaced.start_ssh()
        replaced.configure(61)
        self.assertEqual(pico("reload", str(node.program.pid)).returncode, 0)
        self.assertTrue(replaced.ask_ssh())
        (self.testbed.directory / "authorized_keys").write_text("")
        self.assertEqual(pico("reload", str(node.program.pid)).returncode, 0)
        self.assertEqual(ssh.wait(), 255)
        node.program.terminate()
        self.assertEqual(node.program.wait(), 0)

    def test_ssh_client_of_an_earlier_process_is_listed_until_the_node_is_drained(self) -> None:
        replaced = ReplacedNode(self)
        node = replaced.node
        ssh = replaced.start_ssh()
        for node_expiry in (61, 62):
            replaced.configure(node_expiry)
            self.assertEqual(pico("reload", str(node.program.pid)).returncode, 0)
        eventually(lambda: len(children(node.program)) == 2, "the second process to end")
        self.assertTrue(replaced.ask_ssh())
        self.assertEqual(replaced.endpoints()["by-ssh"], 1)
        listed = node.status("/status/upstream/tunnels?endpoint=by-ssh")
        assert isinstance(listed, dict)
        self.assertEqual([tunnel["status"] for tunnel in listed["tunnels"]], ["previous process"])
        self.assertIn(b'endpoint_tunnels{tenant="",endpoint="by-ssh"} 1', fetch(node.admin, "/metrics").body)
        self.assertEqual(fetch(node.admin, "/drain", method="POST").status, 200)
        self.assertEqual(ssh.wait(), 255)

    def test_ssh_client_of_an_earlier_process_is_told_when_the_node_stops(self) -> None:
        replaced = ReplacedNode(self)
        node = replaced.node
        ssh = replaced.start_ssh()
        replaced.config.write_text("cluster: {node_expiry: 61s}\ngrace_period: 10m\n")
        self.assertEqual(pico("reload", str(node.program.pid)).returncode, 0)
        self.assertTrue(replaced.ask_ssh())
        node.program.terminate()
        self.assertEqual((ssh.wait(), node.program.wait()), (255, 0))

    def _repeated(self, replaced: ReplacedNode) -> int:
        """Return the number of POSTs that the service has received twice."""
        with socket.create_connection(("127.0.0.1", replaced.tcp), timeout=LONG) as connection:
            connection.sendall(b"GET /repeated HTTP/1.1\r\n\r\n")
            return int(connection.recv(1000).rpartition(b"\r\n\r\n")[2])


class ClusterTests(SystemTestCase):
    """A cluster of three nodes. The first and the second can be replaced."""

    def setUp(self) -> None:
        super().setUp()
        folder = self.testbed.directory
        self.config = folder / "pico.yaml"
        self.gossip, self.ssh = free_port(), free_port()
        self.ssh_files = SSHFiles(folder / "ssh")
        (folder / "authorized_keys").write_text(f"{self.ssh_files.public}\n")
        self.configure(10)
        self.seed = self.start(
            {
                "cluster.gossip.bind_addr": f":{self.gossip}",
                "cluster.gossip.advertise_addr": f"127.0.0.1:{self.gossip}",
                "ssh.enabled": "true",
                "ssh.bind_addr": f"127.0.0.1:{self.ssh}",
                "ssh.authorized_keys": folder / "authorized_keys",
                "state_dir": folder / "state",
            }
        )
        self.joins = {"cluster.join": f"127.0.0.1:{self.gossip}"}
        second = self.start({**self.joins, "cluster.gossip.bind_addr": f"127.0.0.1:{free_port()}"})
        self.nodes = [self.seed, second, self.join()]
        self.service, websocket = free_port(), free_port()
        command = [sys.executable, "-m", "tests.system.lean_service", "service", str(self.service), str(websocket)]
        self.testbed.start("service", command).wait_for_log("listening on")
        for node, name in zip(self.nodes, _ENDPOINTS, strict=True):
            endpoints = f"{name}/127.0.0.1:{self.service},{name}-ws/127.0.0.1:{websocket}"
            url = f"http://127.0.0.1:{node.upstream}"
            self.testbed.start("agent", [*PICO, "agent", *flags({"endpoints": endpoints, "connect.url": url})])
        self.wait_for_endpoints(self.nodes, _ENDPOINTS)

    def start(self, settings: Settings) -> Node:
        """Start a node that can be replaced."""
        ports = {f"{name}.bind_addr": f"127.0.0.1:{free_port()}" for name in ("proxy", "upstream", "admin")}
        common = {"config.path": self.config, "workers": 1, **_CLUSTER}
        return Node(self.testbed, {**common, **ports, **settings}, command=[*PICO, "server"])

    def join(self) -> Node:
        """Start a node that knows only the first one's configured address."""
        return self.testbed.node({**_CLUSTER, **self.joins})

    def configure(self, join_timeout: int) -> None:
        """Change a setting that only a new process can apply."""
        self.config.write_text(f"cluster: {{join_timeout: {join_timeout}s}}\n")

    def replace(self, node: Node, number: int) -> None:
        self.configure(11 + number)
        done = pico("reload", str(node.program.pid))
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        self.assertIn("a new process serves", done.stdout)

    def wait_for_endpoints(self, nodes: Sequence[Node], endpoints: Sequence[str]) -> None:
        for node in nodes:
            for name in endpoints:
                eventually(lambda node=node, name=name: node.fetch(endpoint=name).status == 200, f"{name} at a node")

    def download(self, node: Node, endpoint: str) -> Download:
        connection = socket.create_connection(("127.0.0.1", node.proxy))
        download = Download(connection, f"x-pico-endpoint: {endpoint}\r\n")
        self.addCleanup(download.close)
        return download

    def test_replaced_nodes_lose_no_request_and_can_be_joined(self) -> None:
        crowds = [
            Crowd(node.proxy, clients=8, streams=3, websockets=3, endpoints=_ENDPOINTS, rate=RATE / 3, name=name)
            for node, name in zip(self.nodes, _ENDPOINTS, strict=True)
        ]
        downloads: list[Download] = []

        async def plan() -> None:
            for number, node in enumerate([self.seed, self.nodes[1], self.seed, self.seed] * (REPLACEMENTS // 2)):
                # To an agent of the process that is replaced, and through that to an agent of another node.
                downloads.extend([self.download(self.nodes[2], "a"), self.download(self.seed, "c")])
                await asyncio.to_thread(self.replace, node, number)
                for crowd in crowds:
                    await crowd.until(RATE)
                for download in downloads[-6:]:
                    self.assertTrue(await asyncio.to_thread(download.read))

        def run(others: Sequence[Crowd]) -> Awaitable[None]:
            return others[0].run(lambda: run(others[1:]), 0) if others else plan()

        async def main() -> None:
            await run(crowds)

        asyncio.run(main())
        for crowd in crowds:
            print(crowd.summary("clients of a node"))
            self.assertEqual(crowd.wrong, [])
        self.assertEqual(fetch(self.service, "/repeated").body, b"0")
        joined = self.join()
        self.assertEqual([joined.fetch(endpoint=name).status for name in _ENDPOINTS], [200] * 3)

    def test_other_nodes_reach_ssh_clients_of_earlier_processes(self) -> None:
        command = self.ssh_files.openssh(self.ssh, f"by-ssh:80:localhost:{self.service}")
        self.testbed.start("ssh", command.words, environment=command.environment)
        self.wait_for_endpoints([self.seed], ["by-ssh"])
        for number in range(2):
            self.replace(self.seed, number)
            self.assertEqual(self.join().fetch(endpoint="by-ssh").status, 200)

    def test_requests_of_other_nodes_to_an_earlier_process_last_while_the_node_stops(self) -> None:
        download = self.download(self.nodes[2], "a")
        self.assertTrue(download.read())
        self.replace(self.seed, 0)
        self.seed.program.terminate()
        eventually(lambda: len(children(self.seed.program)) == 1, "the serving process to end")
        for _ in range(60):  # longer than it takes to forget a node that has failed
            self.assertTrue(download.read())
        self.assertNotIn("UDP", self.seed.program.log)

    def test_cluster_is_complete_again_after_the_serving_process_was_killed(self) -> None:
        download = self.download(self.nodes[2], "a")
        self.assertTrue(download.read())
        self.replace(self.seed, 0)
        os.kill(children(self.seed.program)[-1], signal.SIGKILL)
        self.wait_for_endpoints(self.nodes, _ENDPOINTS)
        self.assertTrue(download.read())


class ParentTests(ParentTestCase):
    def test_configuration_that_does_not_start_changes_nothing(self) -> None:
        node = self.start()
        before = children(node)
        with socket.socket() as other:
            other.bind(("127.0.0.1", 0))
            other.listen()
            taken = other.getsockname()[1]
            for more, reason in (
                ("log: {level: loud}", "log.level: 'loud' is not valid"),
                ("acme: {staging: true}\nadmin: {tls: {cert: /missing}}", "admin.tls.key: missing"),
                (f"proxy: {{bind_addr: '127.0.0.1:{taken}'}}", f"cannot listen on 127.0.0.1:{taken} (proxy.bind_addr)"),
            ):
                if more.startswith("proxy"):
                    self.config.write_text(more)
                else:
                    self.configure(more=more)
                reloaded = pico("reload", str(node.pid))
                self.assertEqual(reloaded.returncode, 1, more)
                self.assertIn("nothing has changed", reloaded.stderr)
                self.assertIn(reason, reloaded.stderr)
        self.assertEqual(children(node), before)
        self.assertTrue(self.served())

    def test_port_is_never_shared_with_another_program(self) -> None:
        node = self.start()
        with socket.create_server(("127.0.0.1", 0), reuse_port=True) as other:
            self.config.write_text(f"proxy: {{bind_addr: '127.0.0.1:{other.getsockname()[1]}'}}")
            self.assertIn("address already in use", pico("reload", str(node.pid)).stderr)
        self.configure(more="cluster: {node_expiry: 61s}")
        self.assertIn("a new process serves", pico("reload", str(node.pid)).stdout)
        self.assertRaises(OSError, socket.create_server, ("127.0.0.1", self.port), reuse_port=True)

    def test_node_stops_if_its_process_is_killed_and_the_refused_configuration_is_still_there(self) -> None:
        node = self.start()
        with socket.create_server(("127.0.0.1", 0)) as other:
            self.config.write_text(f"proxy: {{bind_addr: '127.0.0.1:{other.getsockname()[1]}'}}")
            self.assertEqual(pico("reload", str(node.pid)).returncode, 1)
            os.kill(children(node)[0], signal.SIGKILL)
            self.assertEqual(node.wait(), 1)
        self.assertIn("the node stops, because its last reload was refused", node.log)

    def test_process_that_replaces_a_killed_one_does_not_serve_with_a_file_that_was_emptied(self) -> None:
        node = self.start()
        self.configure(more="access: {'*': [{deny: everyone}]}")
        self.assertEqual(pico("reload", str(node.pid)).returncode, 0)
        self.config.write_text("")
        self.assertEqual(pico("reload", str(node.pid)).returncode, 1)
        os.kill(children(node)[0], signal.SIGKILL)
        self.assertEqual(node.wait(), 1)
        self.assertIn(f"the new process did not start: {self.config} has no settings any more", node.log)

    def test_port_opens_to_other_machines_without_closing(self) -> None:
        node = self.start()
        for host in ("", "127.0.0.1"):
            self.configure(host)
            self.assertIn("a new process serves", pico("reload", str(node.pid)).stdout)
            self.assertTrue(self.served())

    def test_turning_ssh_off_disconnects_the_clients_of_the_previous_process(self) -> None:
        files = SSHFiles(self.testbed.directory / "ssh")
        state = f"state_dir: {self.testbed.directory / 'state'}\ngrace_period: 10m\n"
        self.configure(more=f"{state}ssh: {{enabled: true}}")
        node = self.start()
        command = files.openssh(self.port, f"by-ssh:80:localhost:{free_port()}")
        ssh = self.testbed.start("ssh", command.words, environment=command.environment)
        node.wait_for_log("by-ssh")
        self.configure(more=f"{state}ssh: {{enabled: false}}")
        self.assertEqual(pico("reload", str(node.pid)).returncode, 0)
        self.assertEqual(ssh.wait(), 255)
        node.wait_for_log("within the grace period, because ssh.enabled changed")

    def test_clients_wait_while_a_process_that_was_killed_is_started_again(self) -> None:
        node = self.start()
        os.kill(children(node)[0], signal.SIGKILL)
        self.assertTrue(self.served())
        node.wait_for_log("the previous process of this node has ended: signal 9")

    def test_only_processes_of_the_node_can_notify_its_parent(self) -> None:
        node = self.start()
        environment = Path(f"/proc/{children(node)[0]}/environ").read_bytes().decode().split("\0")
        address = next(each.partition("=")[2] for each in environment if each.startswith("NOTIFY_SOCKET="))
        notify(address, {"STATUS": "forged", "READY": "1"})
        # The parent has read the notification once it answers.
        self.assertEqual(pico("reload", str(node.pid)).returncode, 0)
        self.assertNotIn("forged", self.notifications())


class InstallationTests(ParentTestCase):
    """A node whose installed files change."""

    def test_program_that_does_not_start_changes_nothing(self) -> None:
        files = self.testbed.directory / "installed"
        shutil.copytree(ROOT / "pico", files / "pico")
        node = self.start([sys.executable, "-m", "pico"], cwd=files)
        module = files / "pico/node/server/node.py"
        text = module.read_text()
        for content, status, report in (
            ("raise SystemExit(3)\n", 1, "the new process did not start: it ended with status 3; see the log"),
            (text, 0, "a new process serves"),
        ):
            module.write_text(content)
            os.utime(files / "pico/__init__.py")
            reloaded = pico("reload", str(node.pid))
            self.assertEqual((reloaded.returncode, report in reloaded.stdout + reloaded.stderr), (status, True))
            self.assertTrue(self.served())

    def test_reload_succeeds_only_once_the_parent_runs_the_new_program(self) -> None:
        node = self.start([sys.executable, "-m", "pico"], cwd=self.install())
        self.install(code=f"{_IN_NEW_PARENT}: print('the new parent starts', flush=True)")
        self.assertIn("a new process serves", pico("reload", str(node.pid)).stdout)
        self.assertIn("the new parent starts", node.log)
        self.assertTrue(self.served())

    def test_reload_fails_if_the_new_parent_crashes(self) -> None:
        node = self.start([sys.executable, "-m", "pico"], cwd=self.install())
        self.install(code=f"{_IN_NEW_PARENT}: os._exit(9)")
        reloaded = pico("reload", str(node.pid))
        self.assertEqual(reloaded.returncode, 1)
        self.assertIn("it has ended during the reload; see its log", reloaded.stderr)

    def test_reload_fails_if_the_new_process_ends_while_the_parent_is_replaced(self) -> None:
        node = self.start([sys.executable, "-m", "pico"], cwd=self.install())
        newest_child = "int(open(f'/proc/self/task/{os.getpid()}/children').read().split()[-1])"
        wait = "os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)"
        self.install(code=f"{_IN_NEW_PARENT}: child = {newest_child}; os.kill(child, 9); {wait}")
        reloaded = pico("reload", str(node.pid))
        self.assertEqual(reloaded.returncode, 1)
        self.assertIn("the new process has ended right after it took over", reloaded.stderr)
        self.assertTrue(self.served())

    def test_node_goes_on_and_reload_fails_if_the_parent_cannot_be_executed_again(self) -> None:
        in_first_parent = "if os.environ.get('_PICO_PARENT') == '': parent = os.getpid()"
        execute = "lambda *given, execute=os.execve: 1 / 0 if os.getpid() == parent else execute(*given)"
        files = self.install(code=f"{in_first_parent}; os.execve = {execute}")
        node = self.start([sys.executable, "-m", "pico"], cwd=files)
        self.configure(more="cluster: {node_expiry: 61s}")
        reloaded = pico("reload", str(node.pid))
        self.assertEqual(reloaded.returncode, 1)
        self.assertIn("its parent keeps the previous program until the next restart", reloaded.stderr)
        self.assertIn("its parent keeps the previous program", node.log)
        self.assertEqual(pico("reload", str(node.pid)).returncode, 0)
        self.assertTrue(self.served())
