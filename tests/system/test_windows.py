"""Agents and the SDK as on Windows, as far as Linux can show it; see :mod:`tests.system.windows`."""

from __future__ import annotations

import signal
import ssl
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from tests.system.case import Node, SharedTestbedTestCase, Testbed, run
from tests.system.http_client import fetch
from tests.system.processes import ROOT, Program, eventually, free_port
from tests.system.services import HTTPService

APP = """
def app(environ, start_response):
    start_response("200 OK", [])
    return [b"from an application"]
"""


def command(*arguments: str, function: str = "pico.__main__:main") -> Sequence[str]:
    return [sys.executable, "-m", "tests.system.windows", function, *arguments]


class WindowsTests(SharedTestbedTestCase):
    node: Node
    service: HTTPService

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.node = testbed.node()

    def setUp(self) -> None:
        super().setUp()
        self.files = Path(self.mktemp()).absolute()
        self.environment = {
            "APPDATA": str(self.files / "Roaming"),
            "LOCALAPPDATA": str(self.files / "Local"),
            "PICO_CONNECT__URL": f"http://127.0.0.1:{self.node.upstream}",
            # Of a file or pipe, which has no arrows.
            "PYTHONIOENCODING": "cp1252",
            "XDG_CONFIG_HOME": "",
        }

    def start(self, *arguments: str, cwd: Path = ROOT) -> Program:
        return self.testbed.start("pico", command(*arguments), environment=self.environment, cwd=cwd)

    def pico(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return run(command(*arguments), environment=self.environment)

    def test_agent_serves_requests_shows_them_and_ends_at_ctrl_c(self) -> None:
        agent = self.start(
            "agent", "http", "web", str(self.service.port), f"--inspect.bind-addr=127.0.0.1:{free_port()}"
        )
        self.node.wait_for_tunnels("web")
        self.assertEqual(self.node.fetch("/hello", endpoint="web").status, 200)
        self.assertIn("/hello", self.pico("requests").stdout)
        agent.signal(signal.SIGINT)
        self.assertEqual(agent.wait(), 0)
        self.assertIn("->", agent.log)

    def test_application_runs_on_an_endpoint(self) -> None:
        folder = self.files / "app"
        folder.mkdir(parents=True)
        (folder / "main.py").write_text(APP, encoding="utf-8")
        self.environment["PYTHONPATH"] = str(ROOT)
        self.environment["PYTHONDONTWRITEBYTECODE"] = "1"
        program = self.start("run", "main:app", "--name=app", cwd=folder)
        self.node.wait_for_tunnels("app")
        self.assertEqual(self.node.fetch(endpoint="app").body, b"from an application")
        program.terminate()
        self.assertEqual(program.wait(), 0)
        program = self.start("run", "main:app", "--name=app", "--reload", cwd=folder)
        program.wait_for_log("connected to")
        (folder / "main.py").write_text(APP.replace("an application", "changed code"), encoding="utf-8")
        eventually(lambda: program.log.count("connected to") == 2, "the new application")
        self.assertEqual(self.node.fetch(endpoint="app").body, b"from changed code")

    def test_tcp_service_is_forwarded_with_a_saved_profile(self) -> None:
        url = self.environment.pop("PICO_CONNECT__URL")
        self.assertIn("saved in", self.pico("login", url).stdout)
        self.start("agent", "tcp", "db", str(self.service.port))
        self.node.wait_for_tunnels("db")
        port = free_port()
        forwarder = self.start("forward", "tcp", str(port), "db", f"--connect.url=http://127.0.0.1:{self.node.proxy}")
        forwarder.wait_for_log("-> db")
        self.assertEqual(fetch(port).status, 200)

    def test_agent_trusts_the_authorities_of_the_system(self) -> None:
        authority, folder = trustme.CA(), self.testbed.directory
        issued = authority.issue_cert("localhost")
        issued.cert_chain_pems[0].write_to_path(str(folder / "cert.pem"))
        issued.private_key_pem.write_to_path(str(folder / "key.pem"))
        authority.cert_pem.write_to_path(str(folder / "authorities.pem"))
        # Systems also trust old authorities whose serial number is not positive.
        old = x509.load_pem_x509_certificate(trustme.CA().cert_pem.bytes())
        serial = old.serial_number.to_bytes(old.serial_number.bit_length() // 8 + 1, "big")
        negative = old.public_bytes(Encoding.DER).replace(serial, b"\x80" + serial[1:])
        with (folder / "authorities.pem").open("a") as file:
            file.write(ssl.DER_cert_to_PEM_cert(negative))
        files = {"upstream.tls.cert": folder / "cert.pem", "upstream.tls.key": folder / "key.pem"}
        node = self.testbed.node(files)
        self.environment["PICO_CONNECT__URL"] = f"https://localhost:{node.upstream}"
        self.environment["SSL_CERT_FILE"] = str(folder / "authorities.pem")
        agent = self.start("agent", "http", "web", str(self.service.port))
        node.wait_for_tunnels("web")
        self.assertNotIn("Warning", agent.log)

    def test_sdk_needs_no_readers_or_signal_handlers_of_its_loop(self) -> None:
        program = command(f"http://127.0.0.1:{self.node.proxy}", function="tests.system.windows_program:main")
        done = run(program, environment=self.environment)
        self.assertEqual(done.stdout, "asyncio works\nrules work\nexpose works\n", done.stderr)

    def test_node_says_what_it_needs(self) -> None:
        done = self.pico("server")
        self.assertEqual(done.returncode, 1)
        self.assertIn("'pico server' needs Linux or macOS", done.stderr)
