"""A node that serves releases, for tests of the command that installs an agent."""

from __future__ import annotations

import json
import re
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from pico import __version__
from pico.wire.releases import ReleaseKey
from tests.system.case import Node, SystemTestCase, pico
from tests.system.processes import PICO
from tests.unit.net.tls import Authority
from tests.unit.node.fleet.releases import publish

#: Records its arguments and its standard input.
PROGRAM = b"""#!/bin/sh
if [ "$1" != --version ]; then printf '%s\\n' "$@" >>"$HOME/calls"; fi
if [ "$2" = prepare ]; then cat >>"$HOME/calls"; mkdir -p "$HOME/fleet"; echo "$HOME/fleet"; fi
"""


class _RangeHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, (first, last) = self.server.directory / self.path[1:], map(int, re.findall(r"\d+", self.headers["Range"]))
        content = path.read_bytes()[first : last + 1] if path.exists() else b""
        self.send_response(206 if content else 404)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *arguments):
        pass


class LineTestCase(SystemTestCase):
    """A node that gets its releases from a web server."""

    def serve(self, files: dict[str, bytes]) -> None:
        self.home, authority = self.testbed.directory, Authority()
        self.release = publish(self.home / "releases", __version__, files)
        (ca := self.home / "ca.pem").write_bytes(authority.certificate)
        certificate, key = authority.write_files(self.home, "localhost", "127.0.0.1")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        server = ThreadingHTTPServer(("127.0.0.1", 0), _RangeHandler)
        server.socket, server.directory = context.wrap_socket(server.socket, server_side=True), self.release.parent
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        tls = {"upstream.tls.cert": certificate, "upstream.tls.key": key, "upstream.auth.hmac_secret_key": "k" * 40}
        fleet = {"fleet.ca_file": ca, "fleet.releases": f"https://127.0.0.1:{server.server_port}"}
        self.node = Node(self.testbed, {**tls, **fleet}, command=["env", f"SSL_CERT_FILE={ca}", *PICO, "server"])

    def operate(self, *words: str) -> subprocess.CompletedProcess[str]:
        return pico("fleet", *words, f"--server.url=http://127.0.0.1:{self.node.admin}")

    def invite(self) -> tuple[dict, list[str]]:
        """Return an invitation, and what the program should record."""
        key = (self.release.parent / "key.pub").read_text()
        flags = ["--target", "[fd00::]/8", "--target", "db:22,80", "--update-key"]
        made = json.loads(self.operate("invite", "plant", "--endpoint=*", *flags, key, "-o", "json").stdout)
        prepare = ["service", "prepare", *flags, ReleaseKey.parse(key).format(), made["invitation"]]
        return made, [*prepare, "service", "activate", f"{self.home}/fleet"]

    def calls(self) -> list[str]:
        """Return what the program has recorded since the last call."""
        (path := self.home / "calls").touch()
        lines = path.read_text().splitlines()
        path.unlink()
        return lines
