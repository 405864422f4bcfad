"""The line that installs an agent, with real shells, curl and a private CA. The program in the release only records how
it was called; ``tests/platforms`` tries the line and updates with real programs.
"""

from __future__ import annotations

import io
import json
import re
import shutil
import ssl
import subprocess
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from pico import __version__
from pico.wire.releases import ReleaseKey
from tests.system.case import Node, SystemTestCase, pico
from tests.system.processes import PICO, ROOT
from tests.unit.net.tls import Authority
from tests.unit.node.fleet.releases import ARCHIVE, publish

#: Records its arguments and its standard input.
PROGRAM = b"""#!/bin/sh
if [ "$1" != --version ]; then printf '%s\\n' "$@" >>"$HOME/calls"; fi
if [ "$2" = prepare ]; then cat >>"$HOME/calls"; mkdir -p "$HOME/fleet"; echo "$HOME/fleet"; fi
"""

_TOOLS = (
    "sh base64 basename cat chmod curl cut diff grep gzip head ls mkdir mktemp mv rm rmdir sha256sum sync tail tar tr "
    "uname"
)


def _archive() -> bytes:
    files = {"pico": PROGRAM, "python": b"", "runtime-1/library": bytes(2_000_000)}
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w:gz", compresslevel=0) as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(f"pico/{name}")
            member.size, member.mode = len(content), 0o755
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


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


class LineTests(LineTestCase):
    def paste(self, line: str) -> subprocess.CompletedProcess[str]:
        environment = {"PATH": str(self.home / "bin"), "HOME": str(self.home)}
        return subprocess.run(["/bin/sh"], input=line, env=environment, capture_output=True, text=True, check=False)

    def test_line_installs_repairs_and_runs_nothing_else_and_its_agent_can_be_updated(self):
        self.serve({ARCHIVE: _archive(), "install.sh": (ROOT / "etc/standalone/install.sh").read_bytes()})
        (tools := self.home / "bin").mkdir()
        for name in _TOOLS.split():
            (tools / name).symlink_to(shutil.which(name))
        # An ordinary user without sudo installs into the home directory.
        (tools / "id").write_text("#!/bin/sh\necho 1000\n")
        (tools / "id").chmod(0o755)
        made, expected = self.invite()
        line, library = made["install"]["linux"], Path(self.home, "fleet/runtime-1/library")
        self.assertEqual((self.paste(line[:-20]).returncode, self.calls()), (2, []))
        self.assertEqual((self.paste(line).stderr, self.calls()), ("", expected))

        self.assertEqual(pico("join", made["invitation"], f"--connect.identity={self.home}/id.json").returncode, 0)
        library.write_bytes(b"damaged")
        # With sudo, nothing is downloaded or created before that command runs.
        record = 'ls "$TMPDIR" >>"$HOME/calls"; echo sudo >>"$HOME/calls"'
        (tools / "sudo").write_text(f'#!/bin/sh\n[ "$1" = -H ] || exit 0; {record}; shift 2; "$@"')
        (tools / "sudo").chmod(0o755)
        (self.home / "tmp").mkdir()
        self.assertEqual(
            (self.paste(f"export TMPDIR=$HOME/tmp; {line}").stderr, self.calls()), ("", ["sudo", *expected])
        )
        (tools / "sudo").unlink()
        self.assertEqual(library.stat().st_size, 2_000_000)
        self.assertRegex(self.operate("update", __version__, "plant").stdout, f"^{__version__}: 1 offline\n")
        self.assertIn(", paused", self.operate("update", __version__, "--pause").stdout)

        for name in (ARCHIVE, "install.sh"):
            (self.release / name).write_bytes((self.release / name).read_bytes().swapcase())
            done = self.paste(line)
            self.assertEqual((done.returncode, "checksum" in done.stderr, self.calls()), (1, True, []))
        self.assertNotIn(re.search(r"Bearer ([^']+)", line)[1], self.node.program.log)
