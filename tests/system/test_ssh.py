"""``ssh -R`` as an agent, with real clients, through two nodes with TLS."""

from __future__ import annotations

import os
import pty
import signal
import socket
import ssl
import threading
from base64 import b64encode
from pathlib import Path
from urllib.parse import urlencode

import paramiko

from tests.system.case import Node, SharedTestbedTestCase, Testbed, pico
from tests.system.http_client import Client, Response, request_bytes
from tests.system.processes import MIB, MemorySampler, Program, eventually, free_port
from tests.system.services import HTTPService
from tests.system.ssh_clients import Command, SSHFiles
from tests.unit.net.tls import Authority

#: Clients that are connected and do nothing, and how many log in at the same time.
IDLE = 500
_AT_ONCE = 50


def read_terminal(terminal: int) -> bytearray:
    """Return what a terminal shows; it grows until the terminal is closed."""
    shown = bytearray()

    def read() -> None:
        while True:
            try:
                shown.extend(os.read(terminal, 65_536))
            except OSError:
                return

    threading.Thread(target=read, daemon=True).start()
    return shown


class SSHTests(SharedTestbedTestCase):
    """Clients log in at the first node, and visitors use the second one."""

    nodes: list[Node]
    files: SSHFiles
    keys: Path
    config: Path
    service: HTTPService
    trust: ssl.SSLContext
    token: str

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        folder = testbed.directory
        authority = Authority()
        cert, key = authority.write_files(folder, "example.com", "*.example.com", "127.0.0.1")
        cls.trust = ssl.create_default_context(cadata=authority.certificate.decode())
        cls.files = SSHFiles(folder / "ssh", cls.fingerprint)
        cls.keys = folder / "authorized_keys"
        cls.keys.write_text(f'restrict,permitlisten="key-*:80" {cls.files.public}\n')
        cls.config = folder / "pico.yaml"
        cls.config.write_text('tenants: [{id: acme, domains: ["*.acme.test"]}]\n')
        cls.service = testbed.run(HTTPService("s"))
        gossip = free_port()
        cls.nodes = [
            testbed.node(
                {
                    "config.path": cls.config,
                    "domain": "example.com",
                    "proxy.bind_addr": f"127.0.0.1:{free_port()}",
                    "proxy.tls.cert": cert,
                    "proxy.tls.key": key,
                    "state_dir": folder / f"state{number}",
                    "cluster.secret_keys": "0123456789abcdef" * 4,
                    "cluster.gossip.bind_addr": f"127.0.0.1:{gossip if number == 1 else 0}",
                    "cluster.join": f"127.0.0.1:{gossip}",
                    "ssh.enabled": "true",
                    "ssh.authorized_keys": cls.keys,
                }
            )
            for number in (1, 2)
        ]
        cls.token = cls.issue("--endpoint=*")

    @classmethod
    def issue(cls, *flags: str) -> str:
        assert cls.shared is not None
        issued = pico("token", "issue", f"--key={cls.shared.directory}/state1/token.key", *flags)
        assert issued.returncode == 0, issued.stderr
        return issued.stdout.strip()

    @classmethod
    def fingerprint(cls) -> str:
        return cls.nodes[0].program.wait_for_log(r"host key (SHA256:\S+)")[1]

    def start(self, command: Command, name: str = "ssh") -> Program:
        return self.testbed.start(name, command.words, environment=command.environment)

    def forward(self, endpoint: str, *more: str, node: int = 0, token: str = "") -> Program:
        """Start OpenSSH."""
        target = f"{endpoint}:80:127.0.0.1:{self.service.port}"
        return self.start(self.files.openssh(self.nodes[node].proxy, target, *more, token=token), endpoint)

    def visit(self, node: int = 1) -> Client:
        return Client(self.nodes[node].proxy, tls=self.trust)

    def get(self, endpoint: str, target: str = "/x", node: int = 1, domain: str = "example.com") -> Response:
        with self.visit(node) as client:
            return client.get(target, host=f"{endpoint}.{domain}", endpoint=None)

    def wait_until_served(self, endpoint: str) -> None:
        eventually(lambda: self.get(endpoint).body == b"s: GET /x\n", f"{endpoint} to be served", interval=0.2)

    def test_clients_log_in_with_a_token_or_a_key(self) -> None:
        port, service = self.nodes[0].proxy, f"127.0.0.1:{self.service.port}"
        started = {
            endpoint: self.start(client(port, f"{endpoint}:80:{service}", token=token), endpoint)
            for client in (self.files.openssh, self.files.dropbear, self.files.plink)
            for endpoint, token in ((f"token-{client.__name__}", self.token), (f"key-{client.__name__}", ""))
        }
        for endpoint, program in started.items():
            self.wait_until_served(endpoint)
            program.kill()

    def test_paramiko_can_forward_a_port_to_a_program(self) -> None:
        key = paramiko.Ed25519Key.from_private_key_file(str(self.files.key))
        for endpoint in ("token-paramiko", "key-paramiko"):
            with paramiko.Transport(("127.0.0.1", self.nodes[0].proxy)) as client:
                client.start_client()
                if endpoint.startswith("token"):
                    client.auth_password("ada", self.token)
                else:
                    client.auth_publickey("ada", key)
                client.request_port_forward(endpoint, 80)
                self.nodes[0].wait_for_tunnels(endpoint)
                with self.visit(0) as visitor:
                    visitor.send(f"GET / HTTP/1.1\r\nHost: {endpoint}.example.com\r\n\r\n".encode())
                    channel = client.accept(60)
                    self.assertIn(b"GET / HTTP/1.1\r\n", channel.recv(65_536))
                    channel.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
                    self.assertEqual(visitor.response().body, b"hello")

    def test_access_rules_are_a_command(self) -> None:
        passwords = []
        for node in (0, 1):
            program = self.forward("key-private", "-tt", "127.0.0.1", "password", node=node)
            passwords.append(program.wait_for_log(r"password: (\S+)")[1])
            eventually(lambda: self.get("key-private").status == 401, "the endpoint to be protected")
            login = ("Authorization", f"Basic {b64encode(f'x:{passwords[0]}'.encode()).decode()}")
            with self.visit() as client:
                response = client.get("/x", host="key-private.example.com", endpoint=None, headers=[login])
            self.assertEqual(response.body, b"s: GET /x\n")
            program.kill()
        self.assertEqual(*passwords)

    def test_visitor_who_rings_is_let_in_from_the_session(self) -> None:
        def visit(cookie: str = "", name: str = "") -> Response:
            headers = [("Accept", "text/html"), ("Cookie", cookie)]
            with self.visit() as client:
                if not name:
                    return client.get("/x", host="key-ring.example.com", endpoint=None, headers=headers)
                headers.append(("Content-Type", "application/x-www-form-urlencoded"))
                form = urlencode({"pico-access": "1", "name": name}).encode()
                host = "key-ring.example.com"
                client.send(request_bytes("POST", "/x", host=host, endpoint=None, headers=headers, body=form))
                return client.response("POST")

        def let_in(typed: bytes, *options: str) -> None:
            """Ring, and answer in a session."""
            mine, theirs = pty.openpty()
            self.addCleanup(os.close, mine)
            target = f"key-ring:80:127.0.0.1:{self.service.port}"
            command = self.files.openssh(self.nodes[0].proxy, target, *options, "127.0.0.1", "ask")
            program = self.testbed.start("ring", command.words, environment=command.environment, stdout=theirs)
            os.close(theirs)
            shown = read_terminal(mine)
            eventually(lambda: visit().status == 401, "the endpoint to be protected")
            waiting = visit(name="Gr\x1b[2Jace").header("set-cookie").partition(";")[0]
            eventually(lambda: b"let in?" in shown, "the question")
            self.assertRegex(bytes(shown), rb"  Gr \[2Jace requests access, number \d\d, a browser, 127\.0\.0\.1\r\n")
            self.assertEqual(visit(waiting).status, 202)

            def answered() -> bool:
                """Type until it counts: what comes with the question does not."""
                if b" is let in" not in shown:
                    os.write(mine, typed)
                return b" is let in" in shown

            eventually(answered, "the answer", interval=1.0)
            entered = visit(waiting)
            self.assertEqual(entered.status, 303)
            self.assertEqual(visit(entered.header("set-cookie").partition(";")[0]).body, b"s: GET /x\n")
            program.kill()

        let_in(b"y\n")  # without a terminal on the server, an answer is a line
        let_in(b"y", "-t")
        program = self.forward("key-ring", "127.0.0.1", "ask")  # without input
        program.wait_for_log("you cannot answer access requests")
        program.kill()

    def test_a_key_or_token_serves_no_other_names(self) -> None:
        token = self.issue("--endpoint=mine", "--endpoint=mine-*")
        for endpoint, used in (("blog", ""), ("keys", ""), ("yours", token)):
            program = self.forward(endpoint, token=used)
            self.assertEqual(program.wait(), 255, program.log)
            self.assertIn("remote port forwarding failed", program.log)
        refused = self.forward("mine", token=f"{token}x")
        self.assertEqual(refused.wait(), 255)
        self.assertIn("invalid token: its signature is not from a key of this port", refused.log)

    def test_a_key_serves_its_tenant(self) -> None:
        acme = SSHFiles(self.testbed.directory / "acme")
        self.change(self.keys, f'{self.keys.read_text()}tenant="acme" {acme.public}\n')
        program = self.start(acme.openssh(self.nodes[0].proxy, f"shop:80:127.0.0.1:{self.service.port}"))
        eventually(lambda: self.get("shop", domain="acme.test").status == 200, "the endpoint of the tenant")
        self.assertEqual(self.get("shop").status, 502)
        program.kill()

    def test_connections_end_with_their_token_or_key(self) -> None:
        expiring = self.forward("expiring", token=self.issue("--endpoint=expiring", "--expires=10s"))
        revoked = self.forward("revoked", token=self.issue("--endpoint=revoked", "--subject=eve"))
        removed = self.forward("key-removed")
        other = self.forward("other", token=self.token)
        for endpoint in ("revoked", "key-removed", "other"):
            self.wait_until_served(endpoint)
        self.change(self.keys, "# none\n")
        self.change(self.config, f"{self.config.read_text()}revoked_tokens: [eve]\n")
        for program, reason in (
            (removed, "your key is not authorized any more"),
            (revoked, "revoked"),
            (expiring, "expired"),
        ):
            self.assertEqual(program.wait(), 255)
            self.assertIn(reason, program.log)
        self.assertTrue(other.running)
        other.kill()

    def change(self, file: Path, text: str) -> None:
        """Change a file of the first node until the test ends."""
        self.addCleanup(self.reload)
        self.addCleanup(file.write_text, file.read_text())
        file.write_text(text)
        self.reload()

    def reload(self) -> None:
        count = self.nodes[0].program.log.count("configuration reloaded")
        self.nodes[0].program.signal(signal.SIGHUP)
        self.nodes[0].program.wait_for_log(r"(?s)" + r".*configuration reloaded" * (count + 1))

    def test_drained_node_finishes_requests_and_sends_clients_elsewhere(self) -> None:
        program = self.forward("key-drained")
        self.wait_until_served("key-drained")
        responses: list[Response] = []
        thread = threading.Thread(target=lambda: responses.append(self.get("key-drained", "/gate/drained")))
        thread.start()
        eventually(lambda: self.service.waiting["/gate/drained"], "the request")
        admin = f"--server.url=http://127.0.0.1:{self.nodes[0].admin}"
        self.assertEqual(pico("drain", admin).returncode, 0)
        self.addCleanup(pico, "undrain", admin)
        self.assertNotEqual(self.forward("key-drained").wait(), 0)
        self.assertTrue(program.running)
        self.service.open_gate("drained")
        thread.join()
        self.assertEqual(responses[0].body, b"opened")
        self.assertEqual(program.wait(), 255)
        elsewhere = self.forward("key-drained", node=1)
        self.wait_until_served("key-drained")
        elsewhere.kill()

    def test_visitor_or_client_that_does_not_read_costs_little_memory(self) -> None:
        node = self.nodes[0].program
        program = self.forward("key-slow")
        self.wait_until_served("key-slow")
        with MemorySampler(node) as memory, self.visit(0) as visitor, self.visit(0) as sender:
            visitor.send(b"GET /bytes?n=200000000 HTTP/1.1\r\nHost: key-slow.example.com\r\n\r\n")
            visitor.wait_for_bytes(1)
            self.get("key-slow")
            program.freeze()
            sender.send(
                b"POST /sink?id=slow HTTP/1.1\r\nHost: key-slow.example.com\r\nContent-Length: 200000000\r\n\r\n"
            )
            sender.socket.settimeout(1.0)
            with self.assertRaises(TimeoutError):
                for _ in range(200):
                    sender.send(bytes(1_000_000))
        self.assertLess(memory.growth(node), 64 * MIB)
        program.kill()

    def test_clients_that_do_not_log_in_keep_no_others_out(self) -> None:
        address = ("127.0.0.1", self.nodes[0].proxy)
        silent = [socket.create_connection(address) for _ in range(150)]
        for connection in silent:
            connection.sendall(b"SSH-2.0-silent\r\n")
        with socket.create_connection(address) as wrong:
            wrong.settimeout(60)
            wrong.sendall(b"SSH-2.0-wrong\r\n" + b"\xff" * 100_000)
            while wrong.recv(65_536):
                pass
        program = self.forward("key-login")
        self.wait_until_served("key-login")
        program.kill()
        for connection in silent:
            connection.close()

    def test_idle_clients(self) -> None:
        node = self.nodes[0]
        before = node.program.rss
        clients: list[Program] = []
        command = self.files.dropbear(node.proxy, f"key-idle:80:127.0.0.1:{self.service.port}")
        for count in range(0, IDLE, _AT_ONCE):
            for _ in range(_AT_ONCE):
                clients.append(self.start(command, "idle"))
            node.wait_for_tunnels("key-idle", count + _AT_ONCE)
        growth = (node.program.rss - before) / IDLE
        print(f"\nan idle client needs {growth / 1024:.0f} KiB in the node")
        self.assertLess(growth, 256 * 1024)
        self.wait_until_served("key-idle")
        for client in clients:
            client.kill()
