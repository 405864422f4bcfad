"""``pico status`` with a real node, with valid and invalid arguments."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import re
import signal
import socket
import struct
import termios
import threading
from collections.abc import Callable
from typing import ClassVar

import yaml

from pico.cli.admin_client import MAX_ANSWER, fetch, parse_admin_url
from pico.errors import PicoError
from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed, pico, run
from tests.system.http_client import Response
from tests.system.processes import PICO, Program, eventually, free_port
from tests.system.services import HTTPService

COMMANDS = (
    ("cluster", "nodes"),
    ("cluster", "node"),
    ("upstream", "endpoints"),
    ("upstream", "tunnels"),
    ("proxy", "endpoints"),
)


class StatusTests(SharedTestbedTestCase):
    node: ClassVar[Node]
    service: ClassVar[HTTPService]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.node = testbed.node({"cluster.node-id-prefix": "pico-1-"})
        testbed.agent(cls.node, "my-endpoint", cls.service.port)
        testbed.agent(cls.node, "my-endpoint", cls.service.port, connected=2)
        testbed.agent(cls.node, "other", cls.service.port)
        for _ in range(4):
            response: Response = cls.node.fetch("/x", endpoint="other")
            assert response.status == 200

    def ask(self, *arguments: str) -> str:
        """Run a command that must succeed without messages, and return its output."""
        result = pico("status", *arguments, f"--server.url=http://localhost:{self.node.admin}")
        self.assertEqual((result.returncode, result.stderr), (0, ""), arguments)
        return result.stdout

    def refused(self, *arguments: str, status: int, url: str = "") -> str:
        """Run a command that must fail without output, and return its error."""
        result = pico("status", *arguments, f"--server.url={url or f'http://localhost:{self.node.admin}'}")
        self.assertEqual((result.returncode, result.stdout), (status, ""), (arguments, result.stderr))
        self.assertNotIn("Traceback", result.stderr)
        return result.stderr

    def test_nodes_are_listed_as_yaml(self) -> None:
        self.assertRegex(
            self.ask("cluster", "nodes"),
            r"^nodes:\n- id: pico-1-[a-z0-9]{7}\n  status: active\n"
            rf"  proxy_addr: 127\.0\.0\.1:{self.node.proxy}\n  admin_addr: 127\.0\.0\.1:{self.node.admin}\n"
            r"  endpoints: 2\n  upstreams: 3\n$",
        )

    def test_one_node_is_shown_by_its_id(self) -> None:
        text = self.ask("cluster", "node")
        self.assertRegex(text, r"^id: pico-1-[a-z0-9]{7}\nstatus: active\nproxy_addr: ")
        self.assertTrue(text.endswith("endpoints:\n  my-endpoint: 2\n  other: 1\n"), text)
        self.assertEqual(self.ask("cluster", "node", "local"), text)
        self.assertEqual(self.ask("cluster", "node", yaml.safe_load(text)["id"]), text)
        message = self.refused("cluster", "node", "pico-2/..", status=1)
        self.assertIn("no node pico-2/.. is known here", message)
        self.assertEqual(message.count("\n"), 1)

    def test_endpoints_are_listed_as_yaml(self) -> None:
        self.assertEqual(self.ask("upstream", "endpoints"), "my-endpoint: 2\nother: 1\n")
        address = r"  - 127\.0\.0\.1:\d+\n"
        self.assertRegex(
            self.ask("proxy", "endpoints"),
            rf"^endpoints:\n  my-endpoint:\n{address}{address}  other:\n{address}$",
        )

    def test_tunnels_are_listed_by_endpoint(self) -> None:
        told = yaml.safe_load(self.ask("upstream", "tunnels"))
        self.assertEqual((told["total"], [each["id"] for each in told["tunnels"]]), (3, [1, 2, 3]))
        told = yaml.safe_load(self.ask("upstream", "tunnels", "--endpoint", "other"))
        (tunnel,) = told["tunnels"]
        self.assertEqual((tunnel["endpoint"], tunnel["status"], tunnel["requests"]), ("other", "active", 4))
        self.assertRegex(tunnel["since"], r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$")
        self.assertGreater(tunnel["bytes_received"], 0)
        result = pico("status", "upstream", "tunnels", "--limit=1", f"--server.url=http://localhost:{self.node.admin}")
        self.assertEqual(len(yaml.safe_load(result.stdout)["tunnels"]), 1)
        self.assertIn("1 of 3 tunnels", result.stderr)

    def test_yaml_json_and_tables_say_the_same(self) -> None:
        for command in COMMANDS:
            document = yaml.safe_load(self.ask(*command))
            self.assertEqual(yaml.safe_load(self.ask(*command, "-o", "yaml")).keys(), document.keys())
            self.assertEqual(json.loads(self.ask(*command, "--output=json")).keys(), document.keys())
            table = self.ask(*command, "-o", "table")
            self.assertNotIn("\x1b", table)
            self.assertRegex(table, r"(?m)^[A-Z/ ]+$")
        self.assertRegex(
            self.ask("upstream", "endpoints", "-o", "table"),
            r"^ENDPOINT +UPSTREAMS\nmy-endpoint +2\nother +1\n$",
        )

    def test_wrong_usage_exits_with_status_2_and_a_hint(self) -> None:
        for arguments, text in [
            (["cluser"], "Did you mean 'cluster'?"),
            (["cluster", "nods"], "Did you mean 'nodes'?"),
            (["upstream", "xyz"], "Must be endpoints or tunnels."),
            (["cluster", "node", "a", "b"], "unexpected extra argument"),
            (["cluster", "nodes", "-o", "xml"], "'yaml', 'json', 'table'"),
            (["cluster", "nodes", "--watch=5"], "500ms"),
            (["cluster", "nodes", "--watch=1ms"], "100ms"),
            (["upstream", "tunnels", "--limit=0"], "1<=x<=10000"),
            (["upstream", "tunnels", "--limits=1"], "--limit"),
        ]:
            result = pico("status", *arguments)
            self.assertEqual((result.returncode, result.stdout), (2, ""), arguments)
            self.assertIn(text, result.stderr, arguments)
        for url in ("ftp://localhost", "http://localhost:x", "http://u:secret@localhost", "http://localhost?forward=x"):
            message = self.refused("cluster", "nodes", status=2, url=url)
            self.assertIn("--server.url", message)
            self.assertNotIn("secret", message)

    def test_unreachable_admin_port_is_reported_with_advice(self) -> None:
        port = free_port()
        for command in COMMANDS:
            message = self.refused(*command, status=1, url=f"http://127.0.0.1:{port}")
            self.assertEqual(
                message,
                f"pico: cannot reach http://127.0.0.1:{port}: connection refused; check that a node is running and "
                "that this is its admin port, or choose another with --server.url\n",
            )
        message = self.refused("cluster", "nodes", status=1, url="http://missing.invalid:8002")
        self.assertIn("cannot reach http://missing.invalid:8002: ", message)

    def test_other_ports_are_not_taken_for_the_admin_port(self) -> None:
        for port in (self.node.proxy, self.node.upstream):
            message = self.refused("cluster", "nodes", status=1, url=f"http://127.0.0.1:{port}")
            self.assertIn("the admin port", message)
            self.assertEqual(message.count("\n"), 1)

    def test_closed_pipe_ends_a_watch_silently(self) -> None:
        command = f"{' '.join(PICO)} status upstream endpoints -w 100ms --server.url=http://localhost:{self.node.admin}"
        result = run(["sh", "-c", f"{command} | head -2"])
        self.assertEqual((result.stdout, result.stderr), ("my-endpoint: 2\nother: 1\n", ""))


class StrangeAnswerTests(SystemTestCase):
    def ask(self, answer: bytes, *, end: bool = True) -> str:
        """Run a command that must fail, and return its error."""
        with socket.create_server(("127.0.0.1", 0)) as listening:

            def serve() -> None:
                connection, _ = listening.accept()
                with connection:
                    connection.recv(65_536)
                    connection.sendall(answer)
                    if not end:
                        connection.recv(65_536)

            thread = threading.Thread(target=serve, daemon=True)
            thread.start()
            url = parse_admin_url(f"127.0.0.1:{listening.getsockname()[1]}")
            error = self.assertRaises(PicoError, fetch, url, "/x", 0.5)
            thread.join()
        return str(error)

    def test_invalid_responses_are_reported_in_one_line(self) -> None:
        head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s"
        for answer, text in [
            (b"SSH-2.0-x\r\n", "the response is not HTTP"),
            (b"", "closed connection without response"),
            (head % (9, b"<html>x\n\n"), "not JSON"),
            (head % (100_000, b"[" * 100_000), "not JSON"),
            (head % (10, b"{}"), "is incomplete"),
            (b"HTTP/1.1 302 Found\r\nLocation: http://elsewhere/\r\nContent-Length: 0\r\n\r\n", "status 302"),
            (b'HTTP/1.1 500 x\r\nContent-Length: 22\r\n\r\n{"error":"x\\u001b[2J"}', "status 500 (x\ufffd[2J)"),
        ]:
            error = self.ask(answer)
            self.assertIn(text, error)
            self.assertNotIn("\x1b", error)
            self.assertNotIn("\n", error)

    def test_silent_server_is_given_up_after_the_timeout(self) -> None:
        self.assertIn("no response within 500ms", self.ask(b"HTTP/1.1 200 OK\r\n", end=False))

    def test_endless_response_is_not_read_to_its_end(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:

            def serve() -> None:
                connection, _ = listening.accept()
                with connection:
                    connection.recv(65_536)
                    try:
                        connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                        while True:
                            connection.sendall(b" " * 1_000_000)
                    except OSError:
                        return

            thread = threading.Thread(target=serve, daemon=True)
            thread.start()
            url = parse_admin_url(f"127.0.0.1:{listening.getsockname()[1]}")
            error = self.assertRaises(PicoError, fetch, url, "/x", 30.0)
            thread.join()
        self.assertIn(f"larger than {MAX_ANSWER} bytes", str(error))


class WatchTests(SystemTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.service = self.testbed.run(HTTPService("s"))
        self.node = self.testbed.node()
        self.testbed.agent(self.node, "my-endpoint", self.service.port)

    def watch(self, *arguments: str, terminal: int | None = None, environment: dict[str, str] | None = None) -> Program:
        """Start watching tunnels."""
        url = f"--server.url=http://127.0.0.1:{self.node.admin}"
        command = [*PICO, "status", "upstream", "tunnels", "--watch=200ms", url, *arguments]
        return self.testbed.start("watch", command, stdout=terminal, environment=environment)

    def terminal(self) -> tuple[int, Callable[[], str], Callable[[], object]]:
        """Create a terminal of 24 lines and 120 columns.

        :return: the program's end, a function that returns the output, and the terminal's settings.
        """
        master, slave = pty.openpty()
        fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 120, 0, 0))
        self.addCleanup(os.close, master)
        self.addCleanup(os.close, slave)
        written = bytearray()

        def read() -> None:
            while True:
                try:
                    written.extend(os.read(master, 65_536))
                except OSError:
                    return

        threading.Thread(target=read, daemon=True).start()
        return slave, lambda: written.decode("utf-8", "replace"), lambda: termios.tcgetattr(slave)

    def test_table_is_redrawn_and_survives_a_restart_of_the_node(self) -> None:
        slave, written, settings = self.terminal()
        before = settings()
        program = self.watch(terminal=slave, environment={"TERM": "xterm-256color"})

        def shows(text: str) -> Callable[[], bool]:
            return lambda: text in _last_picture(written())

        eventually(shows("my-endpoint"), "the table")
        self.assertIn("REQ/S", _last_picture(written()))

        def busy() -> bool:
            self.node.fetch("/x", endpoint="my-endpoint")
            return re.search(r"active .* [1-9]\d*\.\d ", _last_picture(written())) is not None

        eventually(busy, "a rate")
        self.node.program.kill()
        eventually(shows("connection refused"), "the error to be shown")
        self.assertIn("my-endpoint", _last_picture(written()))
        self.node.restart()
        self.node.wait_for_tunnels("my-endpoint")
        eventually(
            lambda: "refused" not in _last_picture(written()) and "my-endpoint" in _last_picture(written()),
            "the table again",
        )
        program.signal(signal.SIGINT)
        self.assertEqual(program.wait(), 0)
        self.assert_clean(written)
        self.assertEqual(settings(), before)
        self.assertNotRegex(written(), r"\x1b\[[0-9]*[JK]")
        self.assertNotIn("Traceback", written())

    def test_terminated_watch_restores_the_terminal(self) -> None:
        slave, written, _ = self.terminal()
        program = self.watch(terminal=slave, environment={"TERM": "xterm", "NO_COLOR": "1"})
        eventually(lambda: "my-endpoint" in _last_picture(written()), "the table")
        program.terminate()
        self.assertEqual(program.wait(), 128 + signal.SIGTERM)
        self.assert_clean(written)
        self.assertNotRegex(written(), r"\x1b\[[0-9;]*3[0-9]m")

    def test_dumb_terminal_gets_documents(self) -> None:
        slave, written, _ = self.terminal()
        program = self.watch(terminal=slave, environment={"TERM": "dumb"})
        eventually(lambda: written().count("total: 1") >= 2, "two documents")
        program.signal(signal.SIGINT)
        self.assertEqual(program.wait(), 0)
        self.assertNotIn("\x1b", written())

    def test_output_to_a_pipe_is_documents(self) -> None:
        program = self.watch("-o", "json")
        eventually(lambda: program.log.count("\n") >= 2, "two lines")
        self.node.program.kill()
        eventually(lambda: "connection refused" in program.log, "the error to be shown")
        self.node.restart()
        self.node.wait_for_tunnels("my-endpoint")
        seen = program.log.count("\n")
        eventually(lambda: program.log.count("\n") >= seen + 2, "further lines")
        program.signal(signal.SIGINT)
        self.assertEqual(program.wait(), 0)
        documents = [json.loads(line) for line in program.log.splitlines() if not line.startswith("pico: ")]
        self.assertEqual(documents[-1]["tunnels"][0]["endpoint"], "my-endpoint")
        self.assertEqual(program.log.count("connection refused"), 1)

    def assert_clean(self, written: Callable[[], str]) -> None:
        """Check that the program left the alternate screen and restored the cursor."""
        text = eventually(lambda: written() if "\x1b[?1049l" in written() else "", "the terminal to be restored")
        for begin, end in (("\x1b[?1049h", "\x1b[?1049l"), ("\x1b[?25l", "\x1b[?25h")):
            self.assertLess(text.rindex(begin), text.rindex(end))


def _last_picture(text: str) -> str:
    """Return the content of the screen after the last complete update."""
    pictures = text.split("\x1b[H")
    return re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", pictures[-1] if len(pictures) < 3 else pictures[-2])
