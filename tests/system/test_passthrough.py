"""TLS between real clients and real services, through two nodes that cannot read it."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections import Counter
from pathlib import Path

from tests.executables import tool
from tests.system.balancers import HAProxy
from tests.system.case import SharedTestbedTestCase, Testbed, run
from tests.system.grpc_service import LONG, GRPCClient, GRPCService
from tests.system.nginx import Nginx
from tests.system.processes import PICO, eventually, free_port
from tests.system.rolling import RollingTestCase
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

#: Both services need a certificate of the client, and the PROXY protocol, and say what they know about the client.
_NGINX = """
    server {{
        listen 127.0.0.1:{port} ssl http2 proxy_protocol;
        ssl_certificate {folder}/web.example.com.pem;
        ssl_certificate_key {folder}/web.example.com.key;
        ssl_client_certificate {folder}/theirs.pem;
        ssl_verify_client on;
        location / {{ return 200 "$server_protocol $ssl_client_verify $proxy_protocol_addr $request_uri"; }}
    }}
"""
_HAPROXY = """
defaults
    mode http
    timeout client 1m
frontend api
    bind 127.0.0.1:{port} accept-proxy ssl crt {folder}/api.pem ca-file {folder}/theirs.pem verify required alpn h2
    http-request return status 200 content-type text/plain lf-string "HTTP/%[req.ver] %[ssl_c_used] %[src] %[path]"
"""


_HELLO = """
    server {{
        listen 127.0.0.1:{port} ssl;
        location / {{ return 200 hello; }}
    }}
"""


class Tap:
    """A port that passes connections on, and keeps what it sees."""

    def __init__(self, target: int) -> None:
        self.seen = bytearray()
        self._listening = socket.create_server(("127.0.0.1", 0))
        self._target = target
        self.port: int = self._listening.getsockname()[1]

    def start(self) -> None:
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listening.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                ends = self._listening.accept()[0], socket.create_connection(("127.0.0.1", self._target))
                for source, sink in (ends, ends[::-1]):
                    threading.Thread(target=self._pass, args=(source, sink), daemon=True).start()

    def _pass(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                self.seen += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


class PassthroughTests(SharedTestbedTestCase):
    """The first node has a certificate for HTTPS and shares that port. The second one has none."""

    folder: Path
    ports: tuple[int, int]
    taps: dict[str, Tap]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.folder = folder = testbed.directory
        ours, theirs = Authority(), Authority()
        (folder / "ours.pem").write_bytes(ours.certificate)
        (folder / "theirs.pem").write_bytes(theirs.certificate)
        cert, key = ours.write_files(folder, "*.example.com")
        for name in ("client", "web.example.com", "api.example.com"):
            files = theirs.write_files(folder, name)
        (folder / "api.pem").write_bytes(b"".join(Path(file).read_bytes() for file in files))
        web, api, passthrough = (free_port() for _ in range(3))
        Nginx(testbed, _NGINX.format(port=web, folder=folder), web)
        (folder / "haproxy.cfg").write_text(_HAPROXY.format(port=api, folder=folder))
        testbed.start("haproxy", [tool("haproxy"), "-db", "-f", str(folder / "haproxy.cfg")])
        first = testbed.node({"proxy.tls.cert": cert, "proxy.tls.key": key, "state_dir": folder / "state"})
        join = {"cluster.join": f"127.0.0.1:{first.gossip}"}
        second = testbed.node({"proxy.tls_passthrough.bind_addr": f"127.0.0.1:{passthrough}", **join})
        cls.ports = (first.proxy, passthrough)
        cls.taps = {}
        for protocol, name, port, node, *more in (
            ("tls", "web", web, first, "--proxy-protocol=2"),
            ("tls", "api", api, second, "--proxy-protocol=1"),
            ("http", "plain", testbed.run(HTTPService("s")).port, second),
            (
                "tls",
                "e",
                testbed.run(GRPCService(certificate=theirs.write_files(folder, "e.example.com"))).port,
                second,
            ),
        ):
            tap = cls.taps[name] = testbed.run(Tap(node.upstream))
            url = f"--connect.url=http://127.0.0.1:{tap.port}"
            agent = testbed.start("agent", [*PICO, "agent", protocol, name, str(port), url, *more])
            agent.wait_for_log(f"{name}: connected")
        for port, name in ((cls.ports[0], "api"), (cls.ports[1], "web")):
            eventually(lambda port=port, name=name: cls.curl(port, name, "/"), f"{name} at port {port}")

    @classmethod
    def curl(cls, port: int, name: str, path: str, authority: str = "theirs") -> str:
        """Send a request by HTTP/2 if possible, with a certificate; return the body, or nothing if that fails."""
        host, folder = f"{name}.example.com", cls.folder
        command = [tool("curl"), "-sS", "--http2", "--cacert", f"{folder}/{authority}.pem"]
        command += ["--cert", f"{folder}/client.pem", "--key", f"{folder}/client.key"]
        return run([*command, "--connect-to", f"{host}:443:127.0.0.1:{port}", f"https://{host}{path}"]).stdout

    def test_services_speak_http2_and_check_certificates_through_each_node(self) -> None:
        for port in self.ports:
            self.assertEqual(self.curl(port, "web", "/a"), "HTTP/2.0 SUCCESS 127.0.0.1 /a")
            self.assertEqual(self.curl(port, "api", "/b"), "HTTP/2.0 1 127.0.0.1 /b")

    def test_grpc_calls_pass_through_each_node(self) -> None:
        for port in self.ports:
            client = GRPCClient(self.folder / "theirs.pem", port)
            self.addCleanup(client.close)
            self.assertEqual(client.unary("Greet")(b"you", timeout=LONG), b"hello you")
            self.assertEqual(list(client.echo(iter([b"a", b"b"]))), [b"a", b"b"])

    def test_nothing_readable_passes_through_a_node(self) -> None:
        paths = {"web": "/secret-of-web", "api": "/secret-of-api", "plain": "/not-secret"}
        for name, path in paths.items():
            self.assertIn(path, self.curl(self.ports[0], name, path, "ours" if name == "plain" else "theirs"))
        seen = {name: path.encode() in self.taps[name].seen for name, path in paths.items()}
        self.assertEqual(seen, {"web": False, "api": False, "plain": True})

    def test_port_for_services_with_tls_serves_nothing_else(self) -> None:
        self.assertEqual(self.curl(self.ports[1], "plain", "/", "ours"), "")

    def test_openssl_sees_the_certificate_of_the_service(self) -> None:
        for port in self.ports:
            command = [tool("openssl"), "s_client", "-connect", f"127.0.0.1:{port}", "-servername", "web.example.com"]
            shown = run([*command, "-CAfile", f"{self.folder}/theirs.pem", "-verify_return_error"])
            self.assertIn("Verify return code: 0 (ok)", shown.stdout)


class RollingRestartTests(RollingTestCase):
    def test_new_connections_succeed_while_all_nodes_restart(self) -> None:
        folder, ours, theirs = self.testbed.directory, Authority(), Authority()
        (folder / "theirs.pem").write_bytes(theirs.certificate)
        cert, key = ours.write_files(folder, "*.example.com")
        self.node_settings = {"proxy.tls.cert": cert, "proxy.tls.key": key, "state_dir": folder / "state"}
        port = free_port()
        cert, key = theirs.write_files(folder, "e.example.com")
        Nginx(self.testbed, f"ssl_certificate {cert}; ssl_certificate_key {key}; {_HELLO.format(port=port)}", port)
        places = self.places[:3]
        for place in places:
            self.start(place)
        balancer = HAProxy(self.testbed, places, mode="tcp")
        url = f"--connect.url=http://127.0.0.1:{balancer.agents}"
        agent = self.testbed.start("agent", [*PICO, "agent", "tls", "e", str(port), url, "--connections=2"])
        eventually(lambda: agent.log.count("e: connected to") >= 2, "two tunnels")
        context = ssl.create_default_context(cafile=str(folder / "theirs.pem"))
        outcomes: Counter[str] = Counter()
        done = threading.Event()

        def connect() -> str:
            plain = socket.create_connection(("127.0.0.1", balancer.clients), 20)
            with plain, context.wrap_socket(plain, server_hostname="e.example.com") as client:
                client.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return b"".join(iter(lambda: client.recv(4096), b"")).decode()[-5:]

        def use() -> None:
            while not done.wait(0.01):
                try:
                    outcomes[connect()] += 1
                except OSError as error:
                    outcomes[repr(error)] += 1

        clients = [threading.Thread(target=use) for _ in range(4)]
        for client in clients:
            client.start()
        try:
            for place in places:
                before = outcomes["hello"]
                eventually(lambda before=before: outcomes["hello"] > before + 50, "50 connections")
                self.stop(place.name)
                self.restart(place.name)
        finally:
            done.set()
            for client in clients:
                client.join()
        print(f"{outcomes.total()} connections while three nodes restarted: {dict(outcomes)}")
        self.assertEqual(list(outcomes), ["hello"])
