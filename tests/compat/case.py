"""Installs programs, exposes them, and connects to them like a browser."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import httpx
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Origin, Subprotocol

from tests.executables import tool
from tests.home import USER_ENVIRONMENT
from tests.system.case import Settings, SystemTestCase
from tests.system.processes import DEADLINE, ROOT


class InstallingTestCase(SystemTestCase):
    """A test of programs that it installs.

    :ivar directory: for the programs and their files; removed after the test.
    """

    def setUp(self) -> None:
        super().setUp()
        self.directory = self.testbed.directory

    def pip_install(self, *packages: str) -> Path:
        """Install Python packages, and return the directory of their commands."""
        self.run_command([sys.executable, "-m", "venv", "venv"])
        self.run_command([ROOT / "dev/install-packages", "venv", *packages])
        return self.directory / "venv" / "bin"

    def npm_install(self, *packages: str) -> Path:
        """Install Node.js packages, and return the directory of their commands."""
        tool("node", "nodejs")
        self.run_command([tool("npm"), "install", "--no-audit", "--no-fund", *packages])
        return self.directory / "node_modules" / ".bin"

    def run_command(self, command: Sequence[str | Path], **environment: str) -> None:
        """Run a command in the directory. If it fails, so does the test."""
        done = subprocess.run(
            command,
            cwd=self.directory,
            env={**USER_ENVIRONMENT, **environment},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}")


class ProgramTestCase(InstallingTestCase):
    """A test of one program, which clients know as ``http://app.example.com``.

    :ivar url: the program's public URL. The name does not resolve; only :meth:`browser` and :meth:`websocket` reach it.
    """

    def setUp(self) -> None:
        super().setUp()
        self.node = self.testbed.node()
        self.url = f"http://app.example.com:{self.node.proxy}"

    def expose(self, port: int, settings: Settings | None = None) -> None:
        """Start an agent for the program.

        :param settings: additional flags of the agent.
        """
        self.testbed.agent(self.node, "app", port, settings)

    def browser(self) -> httpx.Client:
        """Return a client that keeps cookies, and sends the headers of a page of the program."""
        client = httpx.Client(
            base_url=f"http://127.0.0.1:{self.node.proxy}",
            headers={"Host": self.url.removeprefix("http://"), "Origin": self.url, "Referer": f"{self.url}/"},
            timeout=DEADLINE,
            trust_env=False,
        )
        self.addCleanup(client.close)
        return client

    def websocket(self, path: str, browser: httpx.Client, subprotocol: str | None = None) -> ClientConnection:
        """Open a WebSocket from a page of the program."""
        connection: ClientConnection = connect(
            self.url.replace("http", "ws", 1) + path,
            sock=socket.create_connection(("127.0.0.1", self.node.proxy)),
            origin=Origin(self.url),
            additional_headers={"Cookie": "; ".join(f"{name}={value}" for name, value in browser.cookies.items())},
            subprotocols=[Subprotocol(subprotocol)] if subprotocol else None,
            proxy=None,
        )
        self.addCleanup(connection.close)
        return connection
