"""From nothing to https://myapp.example.com: ``pico server --domain``, and the command that it prints."""

from __future__ import annotations

import os
import re
import shlex
import stat
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from unittest import SkipTest

from tests.system.case import SystemTestCase, run
from tests.system.pebble import Pebble, Resolver
from tests.system.processes import PICO, Program, eventually
from tests.system.services import HTTPService
from tests.system.ssh_clients import SSHFiles
from tests.unit.net.tls import Authority

_NAMES = ("example.com", "myapp.example.com", "offline.example.com")

_IN_NAMESPACES = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")

#: Gives a program a terminal, whose output goes to the log.
_ON_TERMINAL = (sys.executable, "-c", "import pty, sys; pty.spawn(sys.argv[1:])")


class PublicNodeTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        if os.geteuid() != 0:
            raise SkipTest("port 443 and names of one's own need root")
        self.folder = folder = self.testbed.directory
        authority = Authority()
        self.certificate = authority.write_files(folder, "example.com", "*.example.com")
        (folder / "ca.pem").write_bytes(authority.certificate)
        (folder / "hosts").write_text(f"127.0.0.1 localhost {' '.join(_NAMES)}\n")
        (folder / "bin").mkdir()
        (folder / "bin" / "pico").write_text(f'#!/bin/sh\nexec {shlex.join(PICO)} "$@"\n')
        (folder / "bin" / "pico").chmod(0o755)
        self.environment = {
            "HOME": str(folder),
            "PATH": f"{folder}/bin:{os.environ['PATH']}",
            "CURL_CA_BUNDLE": str(folder / "ca.pem"),
            "SSL_CERT_FILE": str(folder / "ca.pem"),
        }

    def here(self, command: Sequence[str]) -> list[str]:
        """Wrap a command so that it finds the test's names, as if they were in the DNS.

        A program on a terminal has a session of its own. With a process namespace, it ends with the wrapper.
        """
        hosts = shlex.quote(str(self.folder / "hosts"))
        return [*_IN_NAMESPACES, "sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$@"', "sh", *command]

    def start(self, name: str, *command: str) -> Program:
        return self.testbed.start(name, self.here(command), environment=self.environment)

    def server(self, *wrapper: str) -> Program:
        certificate, key = self.certificate
        tls = [f"--proxy.tls.cert={certificate}", f"--proxy.tls.key={key}"]
        server = self.start("node", *wrapper, "pico", "server", "--domain", "example.com", *tls)
        server.wait_for_log(r"ready: proxy :443, upstream 127\.0\.0\.1:8001")
        return server

    def curl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return run(self.here(["curl", "-sS", *arguments]), environment=self.environment)

    def test_command_that_the_server_prints_makes_a_service_public(self) -> None:
        self.testbed.run(HTTPService("s", 3000))
        server = self.server(*_ON_TERMINAL)
        command = server.wait_for_log(r"  (pico agent http myapp 3000 --connect\.url https://example\.com .*\S)")[1]
        agent = self.start("agent", "bash", "-c", command)
        agent.wait_for_log(r"myapp\.example\.com")
        show = ("-w", "HTTP/%{http_version} %{http_code}")
        fetched = eventually(lambda: self.curl(*show, "https://myapp.example.com/x"), "the page")
        self.assertEqual(fetched.stdout, "s: GET /x\nHTTP/2 200", fetched.stderr)
        refused = self.curl(*show, "-o", "/dev/null", "https://example.com/pico/v1/upstream/myapp")
        self.assertEqual(refused.stdout, "HTTP/2 401", refused.stderr)

        # The name that is sent in the handshake does not matter, only the host of the request.
        tunnel = [
            "--http1.1",
            "-H",
            "Connection: Upgrade",
            "-H",
            "Upgrade: websocket",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
        ]
        for host, path, expected in [
            ("myapp.example.com", "/pico/v1/upstream/myapp", "200"),
            ("EXAMPLE.com.:443", "/pico/v1/upstream/myapp", "401"),
            ("example.com", "/piko/v1/upstream/myapp", "401"),
            ("example.com", "/", "200"),
            ("example.com.evil.test", "/pico/v1/upstream/myapp", "400"),
        ]:
            for name in _NAMES[:2]:
                status = self.curl(*tunnel, "-H", f"Host: {host}", f"https://{name}{path}").stdout
                self.assertEqual(status, expected, (host, path, name))

        page = self.curl("-H", "Accept: text/html", "https://offline.example.com/").stdout
        self.assertIn("offline is offline", page)

    def test_ssh_needs_only_the_token(self) -> None:
        self.testbed.run(HTTPService("s", 3000))
        server = self.server(*_ON_TERMINAL)
        token = server.wait_for_log(r"--connect\.token (\S+)")[1]
        words = server.wait_for_log(r"  (ssh -p 443 -R myapp:80:localhost:3000 example\.com)\s")[1].split()
        command = SSHFiles(self.folder / "ssh").openssh(443, words[4], "-tt", words[5], token=token)
        self.environment |= command.environment
        self.start("ssh", *command.words).wait_for_log(r"  https://myapp\.example\.com")
        fetched = self.curl("https://myapp.example.com/x")
        self.assertEqual(fetched.stdout, "s: GET /x\n", fetched.stderr)

    def test_certificates_come_from_an_authority_if_there_are_no_files(self) -> None:
        pebble = Pebble(self.testbed, self.testbed.run(Resolver()))
        self.environment["CURL_CA_BUNDLE"] = self.environment["SSL_CERT_FILE"] = str(pebble.roots)
        self.testbed.run(HTTPService("s", 3000))
        acme = [f"--acme.directory={pebble.directory}", f"--acme.ca-file={pebble.ca_file}"]
        server = self.start("node", "pico", "server", "--domain", "example.com", *acme)
        path = Path(server.wait_for_log(r"with the command in (\S+);")[1])
        self.start("agent", *shlex.split(path.read_text())).wait_for_log(r"https://myapp\.example\.com")
        for url in ("https://myapp.example.com/x", "http://myapp.example.com/x"):
            fetched = self.curl("--location", url)
            self.assertEqual(fetched.stdout, "s: GET /x\n", fetched.stderr)
        refused = self.curl("https://offline.example.com")
        self.assertIn("unrecognized name", refused.stderr)
        refused = self.curl("-H", "Host: other.org", "http://example.com")
        self.assertIn("does not serve this host", refused.stdout)

    def test_token_is_not_logged(self) -> None:
        server = self.server()
        path = Path(server.wait_for_log(r"with the command in (\S+);")[1])
        self.assertEqual(stat.S_IMODE(path.stat().st_mode), 0o600)
        command = path.read_text()
        self.assertNotIn(re.findall(r"--connect\.token (\S+)", command)[0], server.log)

        issued = run(["pico", "token", "issue", "--endpoint=other"], environment=self.environment)
        self.assertEqual(issued.returncode, 0, issued.stderr)
        self.testbed.run(HTTPService("s", 3000))
        agent = ["agent", "http", "other", "3000", "--connect.url=https://example.com"]
        self.start("agent", "pico", *agent, f"--connect.token={issued.stdout.strip()}").wait_for_log("connected to")
