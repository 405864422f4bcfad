"""Routes, folders and Unix sockets, with real processes."""

from __future__ import annotations

import base64
import os
import socket
from pathlib import Path

from tests.system.case import SystemTestCase
from tests.system.http_client import Broken, request_bytes
from tests.system.processes import PICO, MemorySampler, Program, eventually
from tests.system.services import HTTPService

MIB = 1024 * 1024


class UnixService(HTTPService):
    def __init__(self, path: Path) -> None:
        super().__init__("unix")
        self._unix = socket.socket(socket.AF_UNIX)
        self._unix.bind(str(path))
        self._unix.listen()

    async def listen(self, sock: socket.socket) -> None:
        sock.close()
        await super().listen(self._unix)


class RouteTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.node = self.testbed.node()
        self.site = self.testbed.directory / "site"
        (self.site / "private").mkdir(parents=True)
        for name in ("index.html", "private/index.html"):
            (self.site / name).write_text(name)

    def agent(self, *arguments: str) -> Program:
        command = [*PICO, "agent", *arguments, f"--connect.url=http://127.0.0.1:{self.node.upstream}"]
        agent = self.testbed.start("agent", command, cwd=self.site, forked=False)
        self.node.wait_for_tunnels("e")
        return agent

    def test_flags_route_to_a_port_a_socket_and_a_folder(self) -> None:
        main, api = self.testbed.run(HTTPService("main")), self.testbed.run(HTTPService("api"))
        agent = self.agent(
            "http", "e", str(main.port), f"--route=/api={api.port}", "--route=/u=unix:../s", "--route=/f=."
        )
        self.assertEqual(self.node.fetch("/u/x").status, 502)
        agent.wait_for_log("the socket does not exist")
        self.testbed.run(UnixService(self.testbed.directory / "s"))
        bodies = [self.node.fetch(target).body for target in ("/x", "/api/x", "/u/x", "/f/")]
        self.assertEqual(bodies, [b"main: GET /x\n", b"api: GET /api/x\n", b"unix: GET /u/x\n", b"index.html"])
        agent.wait_for_log(r"GET /api/x 200 .* route=/api/\*")
        agent.wait_for_log(r"/u/\* \S+ unix:\.\./s")

    def test_response_timeout_flag_applies_to_routes(self) -> None:
        service = self.testbed.run(HTTPService("api"))
        self.agent("http", "e", ".", f"--route=/gate={service.port}", "--response-timeout=1s")
        self.assertEqual(self.node.fetch("/gate/x").status, 504)

    def test_password_is_verified_for_the_service_of_a_route(self) -> None:
        main, api = self.testbed.run(HTTPService("main")), self.testbed.run(HTTPService("api"))
        (self.site / "word").write_text("otter")
        self.agent("http", "e", str(main.port), f"--route=/api={api.port}", "--route=/f=.", "--password-file=word")
        request = {
            "host": "e.localhost",
            "headers": [("Authorization", f"Basic {base64.b64encode(b':otter').decode()}")],
        }
        self.assertEqual(self.node.fetch("/api/x", host="e.localhost").status, 401)
        self.assertEqual(self.node.fetch("/api/x", "POST", body=b"a=b", **request).body, b"api: POST /api/x\n")
        self.assertEqual([self.node.fetch(each, **request).status for each in ("/f/", "/f/word")], [200, 404])

    def test_folder_hides_the_files_of_the_agent_and_protects_the_directory_of_an_index_file(self) -> None:
        (self.site / "token").write_text("abc")
        (self.site / "agent.yaml").write_text(
            "connect: {token_file: token}\n"
            "listeners: [{endpoint_id: e, addr: ., health: {path: /}, access: "
            "[{deny: everyone, path: /private/index.html}, {allow: everyone}]}]"
        )
        self.agent("start", "--config.path=agent.yaml")
        eventually(lambda: self.node.fetch("/").status == 200, "the folder to be healthy")
        statuses = {"/token": 404, "/agent.yaml": 404, "/private/": 403, "/private": 403, "/index.html": 200}
        self.assertEqual({each: self.node.fetch(each).status for each in statuses}, statuses)
        head = self.node.fetch("/", "HEAD")
        self.assertEqual(head.header("content-length"), "10")
        self.assertEqual(self.node.fetch("/", headers=[("If-None-Match", head.header("etag"))]).status, 304)
        self.assertEqual(self.node.fetch("/", headers=[("Range", "bytes=6-")]).body, b"html")
        self.assertEqual(self.node.fetch("/", "POST", body=bytes(MIB)).status, 405)

    def test_folder_hides_the_file_that_the_token_command_reads(self) -> None:
        (self.site / "my token").write_text("abc")
        self.agent("http", "e", ".", "--connect.token-command=cat 'my token'")
        self.assertEqual([self.node.fetch(each).status for each in ("/", "/my%20token")], [200, 404])

    def test_unattended_agent_serves_a_folder_once_it_appears(self) -> None:
        (self.site / "agent.yaml").write_text("listeners: [{endpoint_id: e, addr: ./disk}]")
        self.agent("start", "--config.path=agent.yaml").wait_for_log("the folder ./disk does not exist")
        self.assertEqual(self.node.fetch("/").status, 503)
        (self.site / "private").rename(self.site / "disk")
        self.assertEqual(self.node.fetch("/").body, b"private/index.html")

    def test_folder_without_an_index_page_suggests_a_listing(self) -> None:
        self.agent("http", "e", "..").wait_for_log("has no index.html.*--list")

    def test_endpoint_that_is_listed_twice_prints_both_services_and_suggests_a_route(self) -> None:
        agent = self.testbed.start(
            "agent", [*PICO, "agent", "--endpoints=e/4000,e/4001", f"--url=127.0.0.1:{self.node.upstream}"]
        )
        agent.wait_for_log(r"(?s)--route .* \S+ http://localhost:4000.* \S+ http://localhost:4001")

    def test_large_file_needs_constant_memory_and_blocks_no_other_request(self) -> None:
        large = self.site / "large"
        large.touch()
        os.truncate(large, 1024 * MIB)
        agent = self.agent("http", "e", ".")
        self.node.fetch("/")
        with MemorySampler(agent) as memory, self.node.client() as stalled, self.node.client() as reading:
            for client in (stalled, reading):
                client.send(request_bytes("GET", "/large"))
                client.wait_for_bytes(1)
            self.assertEqual(self.node.fetch("/").body, b"index.html")
            self.assertEqual(reading.response(sink=lambda data: None).size, 1024 * MIB)
            os.truncate(large, 0)
            self.assertRaises(Broken, stalled.response, sink=lambda data: None)
        self.assertLess(memory.growth(agent), 32 * MIB)

    def test_file_is_closed_when_its_client_leaves(self) -> None:
        large = self.site / "large"
        large.touch()
        os.truncate(large, 1024 * MIB)
        descriptors = Path(f"/proc/{self.agent('http', 'e', '.').pid}/fd")

        def is_open() -> bool:
            return any(os.path.realpath(each) == str(large.resolve()) for each in descriptors.iterdir())

        with self.node.client() as client:
            client.send(request_bytes("GET", "/large"))
            eventually(is_open, "the file to be opened")
        eventually(lambda: not is_open(), "the file to be closed")
