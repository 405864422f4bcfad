"""Tests for the output of ``pico agent``."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import re
import socket
import ssl
import subprocess
import sys
import threading
from base64 import b64encode

import trustme

from tests.system.case import SystemTestCase, pico, run
from tests.system.processes import PICO, Program, clean_environment, eventually, free_port
from tests.system.services import PIECE, HTTPService


class CompanyProxy(HTTPService):
    """An HTTP proxy with a password, which leads to a node whatever host it is asked for. It adds TLS to the port.

    :ivar requested: the first line of each request.
    """

    def __init__(self, port: int, certificate: trustme.LeafCert) -> None:
        super().__init__()
        self._node = port
        self._context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        certificate.configure_cert(self._context)
        self.requested: list[str] = []

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        self.requested.append(head.partition("\r\n")[0])
        if f"Proxy-Authorization: Basic {b64encode(b'me:hunter2').decode()}\r\n" not in head:
            writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
            writer.close()
            return
        writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
        await writer.start_tls(self._context)
        from_node, to_node = await asyncio.open_connection("127.0.0.1", self._node)
        await asyncio.gather(_copy(reader, to_node), _copy(from_node, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(PIECE):
            writer.write(data)
            await writer.drain()
    except OSError:
        pass
    writer.close()


class AgentTests(SystemTestCase):
    def test_agent_exposes_several_services(self) -> None:
        services = {name: self.testbed.run(HTTPService(name)) for name in ("one", "two")}
        node = self.testbed.node()
        endpoints = ",".join(f"{name}/localhost:{service.port}" for name, service in services.items())
        self._agent("--endpoints", endpoints, "--server.url", f"http://localhost:{node.upstream}")
        for name in services:
            node.wait_for_tunnels(name)
            self.assertEqual(node.fetch("/x", endpoint=name).body, f"{name}: GET /x\n".encode())
        self.assertEqual(node.status("/status/upstream/endpoints"), {"one": 1, "two": 1})

    def test_agent_reads_listeners_from_a_file(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        path = self.testbed.directory / "agent.yaml"
        path.write_text(
            f"connect:\n  url: http://127.0.0.1:{node.upstream}\nlisteners:\n"
            f"  - endpoint_id: plain\n    addr: {service.port}\n    timeout: 5s\n"
            f"  - endpoint_id: below\n    addr: http://127.0.0.1:{service.port}/base/\n    rewrite_host: true\n"
        )
        self._agent("start", "--config.path", str(path))
        node.wait_for_tunnels("plain")
        node.wait_for_tunnels("below")
        self.assertEqual(node.fetch("/x", endpoint="plain").body, b"s: GET /x\n")
        self.assertEqual(node.fetch("/x?y", endpoint="below").body, b"s: GET /base/x?y\n")

    def test_agent_started_before_its_node_waits_for_it(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        port = free_port()
        agent = self.testbed.agent(port, "e", service.port)
        agent.wait_for_log("connection refused")
        node = self.testbed.node({"upstream.bind_addr": f"127.0.0.1:{port}"})
        node.wait_for_tunnels("e")
        self.assertEqual(node.fetch("/x").status, 200)
        # Only the node knows the port for clients.
        self.assertEqual(re.findall(r"(http:\S+) → ", agent.log), [f"http://e.localhost:{node.proxy}"])
        node.program.terminate()
        agent.wait_for_log(r"e: the node closed the tunnel; reconnecting in [\d.]+s\n")

    def test_agent_at_the_wrong_port_names_the_right_one(self) -> None:
        node = self.testbed.node()
        for port, name in ((node.proxy, "the proxy port, for clients"), (node.admin, "an admin port")):
            agent = self.testbed.agent(port, "e", 4000, connected=None)
            agent.wait_for_log(f"400: this is {name}; set connect.url to the upstream port, usually 8001")

    def test_agent_names_the_issuer_and_the_file_that_does_not_have_it(self) -> None:
        other, pair = self.testbed.directory / "other.pem", self.testbed.directory / "pair.pem"
        trustme.CA().cert_pem.write_to_path(str(other))
        trustme.CA().issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(str(pair))
        node = self.testbed.node({"upstream.tls.cert": pair, "upstream.tls.key": pair})
        settings = {"connect.url": f"https://localhost:{node.upstream}", "connect.tls.root_cas": other}
        agent = self.testbed.agent(node, "e", 4000, settings, connected=None)
        agent.wait_for_log(f"verify failed: {other} does not have the certificate of its issuer, OU=")

    def test_agent_connects_through_a_proxy_with_a_password(self) -> None:
        authority = trustme.CA()
        ca = self.testbed.directory / "ca.pem"
        authority.cert_pem.write_to_path(str(ca))
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        proxy = CompanyProxy(node.upstream, authority.issue_cert("node.test"))
        self.testbed.run(proxy)
        for environment, words in (
            ({"HTTPS_PROXY": f"http://127.0.0.1:{proxy.port}"}, "407 Proxy Authentication Required"),
            ({"HTTPS_PROXY": f"http://me:hunter2@127.0.0.1:{proxy.port}"}, "connected to https://node.test"),
            ({"PICO_CONNECT__PROXY_URL": f"me:hunter2@127.0.0.1:{proxy.port}"}, "connected to https://node.test"),
        ):
            environment["SSL_CERT_FILE"] = str(ca)
            command = [*PICO, "agent", "http", "e", str(service.port), "--connect.url=https://node.test"]
            agent = self.testbed.start("agent", [*command, "--log.level=debug"], environment=environment)
            agent.wait_for_log(words)
            if "connected" in words:
                self.assertEqual(node.fetch("/x").body, b"s: GET /x\n")
            agent.terminate()
            agent.wait()
            checked = pico("doctor", "agent", "--all", "--connect.url=https://node.test", environment=environment)
            self.assertIn("407" if "407" in words else "through the proxy", checked.stdout)
            self.assertNotIn("hunter2", agent.log + checked.stdout + checked.stderr)
        self.assertEqual(set(proxy.requested), {"CONNECT node.test:443 HTTP/1.1"})

    def test_operator_reaches_a_node_through_a_proxy_with_a_password(self) -> None:
        authority = trustme.CA()
        ca = self.testbed.directory / "ca.pem"
        authority.cert_pem.write_to_path(str(ca))
        proxy = CompanyProxy(self.testbed.node().admin, authority.issue_cert("node.test"))
        self.testbed.run(proxy)
        for user, status, words in (("", 1, "through the proxy"), ("me:hunter2@", 0, "")):
            environment = {"HTTPS_PROXY": f"http://{user}127.0.0.1:{proxy.port}", "SSL_CERT_FILE": str(ca)}
            done = pico("health", "--server.url=https://node.test", environment=environment)
            self.assertEqual((done.returncode, words in done.stderr), (status, True), done.stderr)

    def test_permanent_refusal_is_logged_once_and_not_retried(self) -> None:
        asked = []
        with socket.create_server(("127.0.0.1", 0)) as listener:

            def refuse() -> None:
                while True:
                    try:
                        connection, _ = listener.accept()
                    except OSError:
                        return
                    with connection:
                        asked.append(connection.recv(65_536))
                        connection.sendall(
                            b"HTTP/1.1 401 Unauthorized\r\nContent-Type: application/json; charset=utf-8\r\n"
                            b'Content-Length: 25\r\n\r\n{"error":"invalid token"}'
                        )

            thread = threading.Thread(target=refuse, daemon=True)
            thread.start()
            agent = self.testbed.agent(
                listener.getsockname()[1], "e", 1, {"connect.token": "secret-token", "connect.tenant-id": "t"}
            )
            agent.wait_for_log("invalid token")
            self.assertIn(b"\r\nAuthorization: Bearer secret-token\r\n", asked[0])
            self.assertIn(b"\r\nx-piko-tenant-id: t\r\n", asked[0].replace(b"X-Piko-Tenant-Id", b"x-piko-tenant-id"))
            self.assertEqual(len(asked), 1)
            self.assertTrue(agent.running)
            self.assertEqual(agent.log.count("invalid token"), 1)
            self.assertNotIn("secret-token", agent.log)
            agent.terminate()
            self.assertEqual(agent.wait(), 0)
            listener.shutdown(socket.SHUT_RDWR)
        thread.join()

    def test_agent_logs_its_endpoints_and_a_line_per_request(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        master, slave = pty.openpty()
        self.addCleanup(os.close, master)
        output = bytearray()

        def read() -> None:
            while True:
                try:
                    data = os.read(master, 65_536)
                except OSError:
                    return
                output.extend(data)

        command = [
            *PICO,
            "agent",
            "http",
            "my-endpoint",
            str(service.port),
            f"--connect.url=http://127.0.0.1:{node.upstream}",
        ]
        agent = self.testbed.start("agent", command, stdout=slave, environment={"TERM": "xterm"})
        os.close(slave)
        threading.Thread(target=read, daemon=True).start()
        node.wait_for_tunnels("my-endpoint")
        for target in ("/first?secret=1", "/status/404", "/second"):
            node.fetch(target, endpoint="my-endpoint")
        eventually(lambda: b"/second" in output, "the line of the last request")
        agent.terminate()
        self.assertEqual(agent.wait(), 0)
        text = re.sub(r"\x1b\[[0-9;]*m", "", output.decode())
        lines = text.splitlines()
        self.assertTrue(
            any("my-endpoint" in line and "http://" in line and str(service.port) in line for line in lines), text
        )
        for status, target in (("200", "/first"), ("404", "/status/404"), ("200", "/second")):
            found = [line for line in lines if "GET" in line and target in line]
            self.assertEqual(len(found), 1, text)
            self.assertIn(status, found[0])
        self.assertNotIn("secret", text)

    def test_printed_link_works_for_an_endpoint_without_a_name(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        links = set()
        for address in (str(service.port), f"localhost:{service.port}"):
            agent = self._agent("http", address, f"--connect.url=localhost:{node.upstream}")
            found = agent.wait_for_log(r"  http://([a-z0-9-]+\.localhost:\d+) → http://localhost:(\d+)\n")
            self.assertEqual(found[2], str(service.port))
            # curl looks such names up on this machine, as browsers do.
            answer = run(["curl", "--silent", "--show-error", f"http://{found[1]}/x"])
            self.assertEqual(answer.stdout, "s: GET /x\n", answer.stderr)
            links.add(found[1])
        self.assertEqual(len(links), 1)

    def test_scripts_get_an_object_per_event(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        agent = self._agent("-o", "json", "http", "e", str(service.port), f"--connect.url=localhost:{node.upstream}")
        found = json.loads(agent.wait_for_log(r'(?m)^\{"event": "connected".*\}$')[0])
        self.assertEqual(found["url"], f"http://e.localhost:{node.proxy}")
        node.fetch("/x")
        found = json.loads(agent.wait_for_log(r'(?m)^\{"event": "request".*\}$')[0])
        self.assertEqual((found["endpoint"], found["target"], found["status"]), ("e", "/x", 200))

    def test_agent_and_operator_use_the_same_profile(self) -> None:
        node = self.testbed.node()
        path = self.testbed.directory / "pico" / "profiles.yaml"
        path.parent.mkdir()
        path.write_text(
            f"default:\n  connect: {{url: localhost:{node.upstream}}}\n  server: {{url: localhost:{node.admin}}}\n"
        )
        path.chmod(0o644)
        environment = {"XDG_CONFIG_HOME": str(self.testbed.directory)}
        agent = self.testbed.start("agent", [*PICO, "agent", "http", "e", "4000"], environment=environment)
        agent.wait_for_log(f"connected to http://localhost:{node.upstream}")
        self.assertIn(f"other users can read {path}; run: chmod 600 {path}", agent.log)
        status = pico("status", environment=environment)
        self.assertIn("is ready: 1 endpoint, 1 tunnel\n", status.stdout, status.stderr)

    def test_agent_needs_only_some_packages(self) -> None:
        others = ("h2", "hpack", "jwt", "multipart", "prometheus_client", "pygments", "rich", "segno", "treq")
        missing = f"import sys\nsys.modules.update(dict.fromkeys({others}))\n"
        (self.testbed.directory / "sitecustomize.py").write_text(missing)
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        self.testbed.start(
            "agent",
            [*PICO, "agent", "http", "e", str(service.port), f"--connect.url=localhost:{node.upstream}"],
            environment={"PYTHONPATH": str(self.testbed.directory)},
        ).wait_for_log("e: connected to")
        self.assertEqual(node.fetch("/x", endpoint="e").status, 200)

    def test_login_saves_address_and_token(self) -> None:
        folder = self.testbed.directory
        environment = {"XDG_CONFIG_HOME": str(folder)}
        pico("token", "keys", f"{folder}/token")
        token = pico("token", "issue", f"--key={folder}/token.key", "--endpoint=e-*").stdout.strip()
        node = self.testbed.node({"upstream.auth.ecdsa_public_key_file": folder / "token.pub"})
        command = [*PICO, "login", f"localhost:{node.upstream}"]
        path = folder / "pico" / "profiles.yaml"
        for text, status in (("", 1), (token[:-4], 1), (f"{token}\n", 0)):
            self.assertFalse(path.exists())
            done = subprocess.run(
                command, input=text, env=clean_environment(environment), capture_output=True, text=True, check=False
            )
            self.assertEqual(done.returncode, status, done.stderr)
        self.assertEqual(done.stdout, f"saved in {path}; now run: pico agent http e-app 3000\n")
        self.assertEqual(path.stat().st_mode & 0o777, 0o600)
        # The token also counts if the address stands elsewhere, such as in the agent's file.
        for more in ([], [f"--connect.url=localhost:{node.upstream}"]):
            command = [*PICO, "agent", "http", "e-1", "4000", *more]
            agent = self.testbed.start("agent", command, environment=environment)
            agent.wait_for_log(f"connected to http://localhost:{node.upstream}")

    def test_agent_stops_after_its_ttl(self) -> None:
        node = self.testbed.node()
        agent = self._agent("http", "e", "4000", "--ttl=1s", f"--connect.url=localhost:{node.upstream}")
        self.assertEqual(agent.wait(), 0)
        self.assertIn("stopping after 1s, as ttl says", agent.log)

    def test_agent_that_never_connects_fails_at_its_ttl_or_start_timeout(self) -> None:
        for flag in ("--ttl=1s", "--start-timeout=1s"):
            agent = self._agent("http", "e", "4000", flag, f"--connect.url=localhost:{free_port()}")
            self.assertEqual(agent.wait(), 1)
            self.assertIn("not connected after 1s", agent.log)

    def test_stopped_agent_finishes_requests_and_says_so(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node = self.testbed.node()
        agent = self.testbed.agent(node, "e", service.port)
        with node.client() as client:
            client.send(b"GET /gate/x HTTP/1.1\r\nHost: e.localhost\r\n\r\n")
            eventually(lambda: service.waiting["/gate/x"] == 1, "the request")
            node.fetch("/done")  # leaves an idle stream, which does not count
            agent.terminate()
            agent.wait_for_log("finishing 1 request; waiting at most 1m")
            service.open_gate("x")
            self.assertEqual(client.response().status, 200)
        self.assertEqual(agent.wait(), 0)

    def _agent(self, *arguments: str) -> Program:
        return self.testbed.start("agent", [*PICO, "agent", *arguments])


class ModuleTests(SystemTestCase):
    def test_python_m_pico_is_the_same_command(self) -> None:
        program = self.testbed.start("pico", [sys.executable, "-m", "pico", "agent", "-h"])
        self.assertEqual(program.wait(), 0)
        self.assertIn("--endpoints", program.log)
