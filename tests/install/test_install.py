"""Installs Pico in each documented way on a system that has only Python, and sends a request through it."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests.deploy.clean_root import Root
from tests.home import USER_ENVIRONMENT
from tests.system.case import Node, SharedTestbedTestCase, Testbed
from tests.system.processes import ROOT
from tests.system.services import HTTPService

#: Tar file of a Debian system with Python.
CLEAN_ROOT = os.environ.get("CLEAN_ROOT", "")

_PREPARE = """
apt-get update -qq && apt-get install -y -qq --no-install-recommends git >/dev/null
python3 -m venv /opt/tools && /opt/tools/bin/pip install -q uv pipx
git clone -q --bare /src/pico /src/pico.git
# An earlier build has left a module that this version no longer has.
mkdir -p /src/pico/build/lib/pico/node/proxy && echo 'raise ImportError' > /src/pico/build/lib/pico/node/proxy/moved.py
/opt/tools/bin/pip wheel -q --no-deps --wheel-dir /src/dist /src/pico
"""

_PIP = "python3 -m venv /root/env && /root/env/bin/pip install"


class InstallTests(SharedTestbedTestCase):
    if not CLEAN_ROOT:
        skip = "needs a clean root: make test-install"

    root: Root
    service: HTTPService

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.root = Root.unpacked(Path(CLEAN_ROOT), testbed.directory / "root")
        cls.root.use_package_indexes()
        cls.root.variables["HOME"] = "/root"
        cls.root.variables["PATH"] += ":/opt/tools/bin"
        cls.root.variables["SSL_CERT_FILE"] = "/etc/ssl/certs/ca-certificates.crt"
        subprocess.run(["git", "clone", "-q", ROOT, cls.root.inside("/src/pico")], env=USER_ENVIRONMENT, check=True)
        cls.root.run(["sh", "-ec", _PREPARE])

    def check(self, install: str, program: str = "/root/.local/bin/pico") -> None:
        """Install Pico, and expose a service with it."""
        self.root.run(["sh", "-ec", install])
        node = Node(self.testbed, {}, command=self.root.command([program, "server"]))
        agent = [program, "agent", "http", "web", str(self.service.port), f"--connect.url=localhost:{node.upstream}"]
        running = self.testbed.start("agent", self.root.command(agent))
        node.wait_for_tunnels("web")
        self.assertEqual(node.fetch(endpoint="web").status, 200)
        for each in (running, node.program):
            each.kill()

    def test_uv(self) -> None:
        for source in ("/src/pico", "git+file:///src/pico.git", "/src/dist/*.whl", "'/src/pico[run]' --with fastapi"):
            self.check(f"uv tool install {source}")
            self.root.run(["uv", "tool", "uninstall", "pico-proxy"])

    def test_pipx(self) -> None:
        self.check("pipx install /src/pico")
        self.root.run(["pipx", "uninstall", "pico-proxy"])

    def test_pip(self) -> None:
        self.check(f"{_PIP} /src/pico", "/root/env/bin/pico")
