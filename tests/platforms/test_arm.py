"""The program for ARM64, under QEMU."""

from __future__ import annotations

import json
import subprocess

from tests.executables import tool
from tests.platforms.case import FILES, STANDALONE, TIMEOUT, PlatformTestCase
from tests.platforms.standard_library import names_missing_in


class ARMTests(PlatformTestCase):
    def setUp(self):
        super().setUp()
        self.root = self.testbed.directory / "root"
        self.root.mkdir()
        for archive in (FILES / "arm64.tar", STANDALONE / "pico-linux-arm64.tar.gz"):
            subprocess.run(["tar", "-xf", archive, "-C", self.root, "--exclude=./dev/*"], check=True)
        qemu = [tool("qemu-aarch64-static", "qemu-user-static"), "-L", str(self.root)]
        self.python = [*qemu, f"{self.root}/pico/python"]

    def command(self, arguments):
        return ["env", f"STATE_DIRECTORY={self.root}/state", *self.python, "-m", "pico", *arguments]

    def test_python_has_every_name_of_the_standard_library_that_pico_uses(self):
        self.assertEqual(names_missing_in(self.python), set())

    def test_python_loads_the_openssl_that_the_program_names(self):
        versions = json.loads(self.pico("version", "--verbose", "-o", "json"))
        loaded = self.execute([*self.python, "-c", "import ssl, psycopg; print(ssl.OPENSSL_VERSION)"])
        self.assertEqual(versions["openssl (python)"], loaded.split()[1])

    def test_agent_joins_and_serves_a_service_and_a_folder_over_tls(self):
        self.assertEqual(json.loads(self.pico("version", "-o", "json"))["platform"], "linux-aarch64")
        self.start_node()
        self.join()
        (self.root / "site").mkdir()
        (self.root / "site/index.html").write_text("from ARM")
        agent = self.start("agent", f"--endpoints=web/{self.service.port},files/{self.root}/site")
        self.assert_echoes("web")
        self.node.wait_for_tunnels("files", timeout=TIMEOUT)
        self.assertEqual(self.node.fetch(endpoint="files").body, b"from ARM")
        self.assertEqual(self.fleet("show", "device")["system"], "linux-arm64")
        agent.terminate()
        self.assertEqual(agent.wait(), 0)
