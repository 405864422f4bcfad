"""The base class for tests that replace the process of a node."""

from __future__ import annotations

import contextlib
import shutil
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.system.case import SystemTestCase, flags
from tests.system.http_client import fetch
from tests.system.processes import PICO, ROOT, Program, eventually, free_port


def children(program: Program) -> list[int]:
    return list(map(int, Path(f"/proc/{program.pid}/task/{program.pid}/children").read_text().split()))


class ParentTestCase(SystemTestCase):
    """A node whose process can be replaced, under a supervisor."""

    def setUp(self) -> None:
        super().setUp()
        self.config = self.testbed.directory / "pico.yaml"
        self.port = free_port()
        self.supervisor = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.addCleanup(self.supervisor.close)
        path = str(self.testbed.directory / "notify")
        self.supervisor.bind(path)
        self.supervisor.setblocking(False)
        self._environment = {"NOTIFY_SOCKET": path}
        self.configure()

    def start(self, program: Sequence[str] = PICO, cwd: Path = ROOT) -> Program:
        """Start the node, and wait until it is ready."""
        ports = {f"{name}.bind_addr": f"127.0.0.1:{free_port()}" for name in ("upstream", "admin")}
        command = [*program, "server", *flags({"config.path": self.config, "workers": 1, **ports})]
        node = self.testbed.start("node", command, environment=self._environment, cwd=cwd)
        eventually(lambda: "READY=1" in self.notifications(), "the node to be ready")
        return node

    def configure(self, host: str = "127.0.0.1", more: str = "") -> None:
        self.config.write_text(f"proxy: {{bind_addr: '{host}:{self.port}'}}\n{more}")

    def notifications(self) -> str:
        """Return what the supervisor has been told since the last call."""
        received = ""
        with contextlib.suppress(BlockingIOError):
            while True:
                received += f"{self.supervisor.recv(65_536).decode()}\n"
        return received

    def served(self) -> bool:
        """Whether a client gets a response."""
        return fetch(self.port, "/").status == 502

    def install(self, commit: str = "", code: str = "") -> Path:
        """Install a commit, or else this source tree, for a Python without ``os.memfd_create``, and return its folder.

        :param code: runs at the start of each process.
        """
        files = self.testbed.directory / "installed"
        files.mkdir(exist_ok=True)
        shutil.rmtree(files / "pico", ignore_errors=True)
        if commit:
            subprocess.run(f"git archive {commit} pico | tar -x -C {files}", shell=True, cwd=ROOT, check=True)
        else:
            shutil.copytree(ROOT / "pico", files / "pico")
        with (files / "pico/__init__.py").open("a") as module:
            module.write(f"import os\nvars(os).pop('memfd_create', None)\n{code}\n")
        return files
