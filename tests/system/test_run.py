"""``pico run`` under load, and programs that serve an endpoint with asyncio."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path

from tests.system.crowd import Crowd
from tests.system.processes import PICO, Program, eventually
from tests.system.two_nodes import TwoNodesTestCase

#: Responds like the program with the SDK. VERSION is replaced.
APP = """
async def app(scope, receive, send):
    if scope["type"] != "http":
        return
    body, more = b"", True
    while more:
        message = await receive()
        body += message.get("body", b"")
        more = message.get("more_body", False)
    if scope["method"] == "GET":
        body = b"VERSION: GET " + scope["raw_path"] + b"\\n"
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})
"""


class RunTests(TwoNodesTestCase):
    def run_app(self, *arguments: str) -> Program:
        """Start ``pico run`` for the endpoint "e"."""
        self.directory = Path(self.testbed.directory) / "app"
        self.directory.mkdir()
        self.write("1")
        urls = ",".join(f"http://127.0.0.1:{node.upstream}" for node in self.nodes)
        command = [*PICO, "run", "main:app", "--name=e", f"--connect.url={urls}", *arguments]
        program = self.testbed.start("run", command, cwd=self.directory, environment={"PYTHONDONTWRITEBYTECODE": "1"})
        self.wait_until_served()
        return program

    def write(self, version: str) -> None:
        """Change the application."""
        new = self.directory / "main.new"
        new.write_text(APP.replace("VERSION", version), encoding="utf-8")
        os.replace(new, self.directory / "main.py")

    def wait_for_version(self, version: str) -> None:
        for node in self.nodes:
            eventually(
                lambda node=node: node.fetch("/x").body.startswith(version.encode()),
                f"version {version}",
            )

    def test_changed_code_replaces_the_old_one_without_a_failed_request(self) -> None:
        program = self.run_app("--reload")
        loads = [Crowd.of_requests(node.proxy, 8) for node in self.nodes]

        async def plan() -> None:
            for version in ("2", "3"):
                await self.wait_for_responses(loads)
                await asyncio.to_thread(self.write, version)
                await asyncio.to_thread(self.wait_for_version, version)
            (self.directory / "main.py").write_text("def app(:", encoding="utf-8")
            await asyncio.to_thread(program.wait_for_log, "the old one keeps serving")
            await self.wait_for_responses(loads)

        self.drive(plan, loads, "2 versions of an application")
        self.wait_for_version("3")
        program.terminate()
        self.assertEqual(program.wait(), 0)

    def test_application_ends_with_the_process_that_reloads_it(self) -> None:
        program = self.run_app("--reload")
        program.kill()
        for node in self.nodes:
            node.wait_for_tunnels("e", 0)

    def test_tunnel_moves_from_a_node_that_restarts_without_a_failed_request(self) -> None:
        self.run_app()
        first, second = self.nodes
        load = Crowd.of_requests(second.proxy, 8)

        async def plan() -> None:
            for _ in range(2):
                await asyncio.to_thread(self.command, second, "drain")
                await asyncio.to_thread(first.wait_for_tunnels, "e", 1)
                await asyncio.to_thread(self.command, second, "undrain")
                await self.wait_for_responses([load])
                first.program.terminate()
                await asyncio.to_thread(first.program.wait)
                await asyncio.to_thread(first.restart)
                await self.wait_for_responses([load])

        self.drive(plan, [load], "2 restarts of the node with the tunnel")

    def test_process_listens_on_no_port(self) -> None:
        program = self.run_app()
        found = subprocess.run(["ss", "-Hltnup"], capture_output=True, text=True, check=True).stdout
        self.assertIn(f"pid={self.nodes[0].program.pid},", found)
        self.assertNotIn(f"pid={program.pid},", found)
