"""TCP services through ``pico agent tcp`` and ``pico forward``, as processes."""

from __future__ import annotations

import socket
import socketserver
import subprocess
import threading

from tests.system.case import Node, SystemTestCase
from tests.system.processes import DEADLINE, PICO, Program, clean_environment, eventually
from tests.system.raw_services import exchange

BIG = b"".join(b"%08d\n" % (number * 7919 % 1_000_000) for number in range(200_000))


class SortService:
    """Sends the sorted lines of a client when it has received all, like the program ``sort``."""

    def __init__(self) -> None:
        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                self.wfile.write(b"".join(sorted(self.rfile.readlines())))

        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.port = int(self._server.server_address[1])

    def start(self) -> None:
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


class ForwardTests(SystemTestCase):
    def start(self, node: Node, endpoint: str) -> tuple[Program, int]:
        """Forward a free port to an endpoint."""
        command = [*PICO, "forward", "tcp", "0", endpoint, f"--connect.url=http://localhost:{node.proxy}"]
        program = self.testbed.start("forward", command)
        return program, int(program.wait_for_log(rf"localhost:(\d+) \S+ {endpoint}").group(1))

    def test_service_answers_when_the_client_has_ended_its_side(self) -> None:
        service = self.testbed.run(SortService())
        node = self.testbed.node()
        url = f"--connect.url=http://localhost:{node.upstream}"
        agent = self.testbed.start("agent", [*PICO, "agent", "tcp", "sort", str(service.port), url])
        agent.wait_for_log(rf"sort \S+ tcp://localhost:{service.port}   \(pico forward tcp \d+ sort")
        forward, port = self.start(node, "sort")
        self.assertEqual(exchange(port, b"b\na\n"), b"a\nb\n")
        self.assertEqual(exchange(port, BIG), b"".join(sorted(BIG.splitlines(keepends=True))))
        eventually(lambda: "TCP - 200 sort 127.0.0.1" in agent.log, "the access log")
        with socket.create_connection(("127.0.0.1", port), DEADLINE) as client:
            client.sendall(b"1\n")
            eventually(lambda: node.metrics()["pico_proxy_streams_open"] == 1, "the connection")
            agent.terminate()
            agent.wait_for_log("finishing 1 connection; waiting at most 1m")
            client.shutdown(socket.SHUT_WR)
            self.assertEqual(client.recv(10), b"1\n")
        self.assertEqual(agent.wait(), 0)
        forward.terminate()
        self.assertEqual(forward.wait(), 0)

    def test_standard_input_and_output_are_a_connection(self) -> None:
        service = self.testbed.run(SortService())
        node = self.testbed.node()
        url = f"--connect.url=http://localhost:{node.upstream}"
        self.testbed.start("agent", [*PICO, "agent", "tcp", "sort", str(service.port), url])
        node.wait_for_tunnels("sort")

        def run(endpoint: str, data: bytes) -> subprocess.CompletedProcess[bytes]:
            command = [*PICO, "forward", "tcp", "-", endpoint, f"--connect.url=http://localhost:{node.proxy}"]
            return subprocess.run(
                command, input=data, capture_output=True, timeout=DEADLINE, check=False, env=clean_environment()
            )

        sorted_ = run("sort", BIG)
        self.assertEqual((sorted_.returncode, sorted_.stderr), (0, b""))
        self.assertEqual(sorted_.stdout, b"".join(sorted(BIG.splitlines(keepends=True))))
        refused = run("missing", b"x")
        self.assertEqual((refused.returncode, refused.stdout), (1, b""))
        self.assertIn(b"missing: 502: no available upstreams: ", refused.stderr)

    def test_file_may_name_several_ports(self) -> None:
        service = self.testbed.run(SortService())
        node = self.testbed.node()
        url = f"--connect.url=http://localhost:{node.upstream}"
        self.testbed.start("agent", [*PICO, "agent", f"--endpoints=sort/tcp://localhost:{service.port}", url])
        node.wait_for_tunnels("sort")
        path = self.testbed.directory / "forward.yaml"
        path.write_text(f"ports: {{0: sort, 127.0.0.1:0: other}}\nconnect: {{url: localhost:{node.proxy}}}\n")
        program = self.testbed.start("forward", [*PICO, "forward", "start", f"--config.path={path}"])
        program.wait_for_log(r"127.0.0.1:\d+ \S+ other")
        port = int(program.wait_for_log(r"localhost:(\d+) \S+ sort").group(1))
        self.assertEqual(exchange(port, b"b\na\n"), b"a\nb\n")

    def test_reason_is_logged_if_there_is_no_connection(self) -> None:
        node = self.testbed.node()
        forward, port = self.start(node, "missing")
        with self.assertRaises(ConnectionResetError):
            exchange(port, b"hello")
        forward.wait_for_log("missing: 502: no available upstreams: no agent serves this endpoint now")
