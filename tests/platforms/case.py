"""A node on Linux with a private CA, for an agent on another platform."""

from __future__ import annotations

import json
import os
import shutil
import ssl
import subprocess
import threading
from collections.abc import Sequence
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.system.case import SystemTestCase, pico
from tests.system.processes import ROOT, Program
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

FILES = ROOT / ".clean-root"
STANDALONE = FILES / "release/standalone/dist"

#: Seconds for each step. On a busy machine, Wine takes 20 seconds to start Pico, and one step may start it four times.
TIMEOUT = 180


class PlatformTestCase(SystemTestCase):
    """Subclasses define :meth:`command`."""

    if not os.environ.get("PLATFORM_TESTS"):
        skip = "needs the standalone programs and clean roots; see tests/platforms/__init__.py"

    def command(self, arguments: Sequence[str]) -> Sequence[str]:
        """Return the command that runs the platform's ``pico``."""
        raise NotImplementedError

    def start_node(self, **settings: object) -> None:
        self.service, self.authority = self.testbed.run(HTTPService("s")), Authority()
        certificate, key = self.authority.write_files(self.testbed.directory, "localhost", "127.0.0.1")
        (self.testbed.directory / "ca.pem").write_bytes(self.authority.certificate)
        tls = {"upstream.tls.cert": certificate, "upstream.tls.key": key, "upstream.auth.hmac_secret_key": "k" * 40}
        self.node = self.testbed.node({**tls, "fleet.ca_file": self.testbed.directory / "ca.pem", **settings})

    def fleet(self, *arguments: str) -> dict:
        done = pico("fleet", *arguments, "-o", "json", f"--server.url=http://127.0.0.1:{self.node.admin}")
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def join(self) -> None:
        invitation = self.fleet("invite", "device", "--endpoint=*")["invitation"]
        self.assertRegex(self.pico("join", invitation), "^joined .* as device")

    def execute(self, command: Sequence[str], status: int = 0, timeout: float = TIMEOUT) -> str:
        """Run a command, and return both of its outputs."""
        with (self.testbed.directory / "output").open("w+b") as output:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, timeout=timeout)
            output.seek(0)
            text = output.read().decode("utf-8", "replace").replace("\r\n", "\n")
        self.assertEqual(done.returncode, status, text)
        return text

    def pico(self, *arguments: str, status: int = 0) -> str:
        return self.execute(self.command(arguments), status)

    def start(self, *arguments: str) -> Program:
        return self.testbed.start(arguments[0], self.command(arguments))

    def assert_echoes(self, endpoint: str, size: int = 300_000) -> None:
        self.node.wait_for_tunnels(endpoint, timeout=TIMEOUT)
        body = os.urandom(size)
        self.assertTrue(self.node.fetch("/echo", "POST", endpoint=endpoint, body=body).body == body)


class Downloads:
    """Serves a directory with the files of a release over HTTPS, for :meth:`~tests.system.case.Testbed.run`."""

    def __init__(self, directory: Path, authority: Authority, *names: str) -> None:
        self.directory = directory
        directory.mkdir()
        for name in ("SHA256SUMS", *names):
            shutil.copy(STANDALONE / name, directory)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.write_files(directory, "localhost"))
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), partial(_QuietHandler, directory=str(directory)))
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"https://localhost:{self._server.server_port}"

    def start(self) -> None:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *arguments: object) -> None:
        pass
