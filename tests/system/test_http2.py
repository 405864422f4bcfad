"""HTTP/2 on the proxy port, with independent clients."""

from __future__ import annotations

import re
import socket
import ssl
import threading
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar, cast
from unittest import SkipTest

from twisted.internet.interfaces import ITransport
from websockets.sync.client import connect

from tests.system.case import Node, SharedTestbedTestCase, SystemTestCase, Testbed, run
from tests.system.pattern import pattern
from tests.system.processes import DEADLINE, ROOT, eventually
from tests.system.services import HTTPService, WebSocketEcho
from tests.system.tls_node import start
from tests.unit.net.http2.clients import Answer, HTTP2Client

_H2SPEC = ROOT / ".venv" / "bin" / "h2spec"

HOST = "web.example.com"

#: Names that services may take for the identity of a user, or for another path or method.
FORGED = (
    *("Remote-User", "remote_user", "Remote.Email", "REMOTE-GROUPS", "X-Remote_User", "x-pico-user", "x-pico-client"),
    *("X-Original-URL", "X_Rewrite_URL", "X-HTTP-Method-Override"),
)


class Connection:
    """A connection of a client that knows HTTP/2, driven by a blocking socket."""

    def __init__(self, node: Node, ca: Path) -> None:
        context = ssl.create_default_context(cafile=str(ca))
        context.set_alpn_protocols(["h2", "http/1.1"])
        self._socket = context.wrap_socket(
            socket.create_connection((node.host, node.proxy), DEADLINE), server_hostname=HOST
        )
        assert self._socket.selected_alpn_protocol() == "h2"
        self.client = HTTP2Client()
        self.client.makeConnection(cast(ITransport, self))

    def write(self, data: bytes) -> None:
        self._socket.sendall(data)

    def ask(self, path: str, **request: object) -> Answer:
        """Send a request."""
        headers = [(b":method", b"GET"), (b":scheme", b"https"), (b":authority", HOST.encode())]
        return self.client.ask_with([*headers, (b":path", path.encode())], **request)

    def wait(self, condition: Callable[[], object]) -> None:
        """Receive until a condition holds."""
        while not condition():
            data = self._socket.recv(65_536)
            if not data:
                raise AssertionError("the connection was closed")
            self.client.dataReceived(data)

    def close(self) -> None:
        self._socket.close()


class HTTP2Tests(SharedTestbedTestCase):
    node: ClassVar[Node]
    ca: ClassVar[Path]
    service: ClassVar[HTTPService]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        cls.service = testbed.run(HTTPService("s"))
        cls.node, cls.ca = start(testbed, cls.service)

    def connect(self) -> Connection:
        connection = Connection(self.node, self.ca)
        self.addCleanup(connection.close)
        return connection

    def curl(self, path: str, *options: object) -> str:
        where = f"{HOST}:{self.node.proxy}"
        command = ["curl", "-sS", "--cacert", self.ca, "--resolve", f"{where}:127.0.0.1", f"https://{where}{path}"]
        done = run([*map(str, command), *map(str, options)])
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def test_curl_gets_the_same_with_both_versions(self) -> None:
        sent, received = self.testbed.directory / "sent", self.testbed.directory / "received"
        sent.write_bytes(pattern(0, 3_000_000))
        for option, version in (("--http1.1", "1.1"), ("--http2", "2")):
            shown = self.curl("/echo", option, "-T", sent, "-X", "POST", "-o", received, "-w", "%{http_version}")
            self.assertEqual(shown, version)
            self.assertEqual(received.read_bytes(), sent.read_bytes())

    def test_headers_that_could_deceive_a_service_behind_access_rules_pass_in_no_version(self) -> None:
        self.testbed.agent(self.node, "guarded", self.service.port, {"allow": "everyone"})
        forged = [each for name in FORGED for each in ("-H", f"{name}: forged")]
        for version in ("--http1.0", "--http1.1", "--http2"):
            options = [version, "-H", "x-pico-endpoint: guarded", *forged]
            if version != "--http2":
                # Hop-by-hop rules must not make room for what a client says.
                options += ["-H", "Connection: keep-alive, remote-user, x-pico-client"]
            seen = self.curl("/describe", *options, "-H", "Remote: kept")
            self.assertNotIn("forged", seen, version)
            self.assertIn("kept", seen)

    def test_many_event_streams_share_a_connection_with_requests(self) -> None:
        connection = self.connect()
        streams = [connection.ask(f"/sse/{number}") for number in range(50)]
        connection.wait(lambda: all(stream.status for stream in streams))
        for number in range(50):
            self.service.push(str(number), f"event {number}")
        other = connection.ask("/bytes?n=2000000")
        connection.wait(lambda: other.ended and all(stream.body for stream in streams))
        self.assertEqual(other.body, pattern(0, 2_000_000))
        self.assertEqual([stream.body for stream in streams], [b"data: event %d\n\n" % n for n in range(50)])
        self.assertEqual(self.node.metrics()["pico_proxy_connections"], 1)

    def test_trailers_pass_in_both_directions(self) -> None:
        connection = self.connect()
        answer = connection.ask("/trailers", body=b"!", more=True)
        connection.client.h2.send_headers(connection.client.last, [(b"x-sum", b"1")], end_stream=True)
        connection.client.flush()
        connection.wait(lambda: answer.ended)
        self.assertEqual(answer.body, b"with trailers!")
        self.assertEqual(answer.trailers, [(b"x-digest", b"abc"), (b"x-got", b"x-sum=1")])

    def test_cancelled_request_ends_at_the_service(self) -> None:
        connection = self.connect()
        connection.ask("/silent")
        eventually(lambda: self.service.waiting["/silent"] == 1, "the request to arrive")
        connection.client.h2.reset_stream(connection.client.last, 8)
        connection.client.flush()
        eventually(lambda: self.service.waiting["/silent"] == 0, "the service to learn of it")
        answer = connection.ask("/x")
        connection.wait(lambda: answer.ended)
        self.assertEqual(answer.body, b"s: GET /x\n")

    def test_websockets_use_http1(self) -> None:
        echo = self.testbed.run(WebSocketEcho())
        self.testbed.agent(self.node, "echo", echo.port)
        context = ssl.create_default_context(cafile=str(self.ca))
        context.set_alpn_protocols(["http/1.1"])
        with connect(
            "wss://echo.example.com/", sock=socket.create_connection(("127.0.0.1", self.node.proxy)), ssl=context
        ) as client:
            client.send("hello")
            self.assertEqual(client.recv(DEADLINE), "hello")


class DrainTests(SystemTestCase):
    def test_node_that_stops_finishes_requests_and_sends_clients_away(self) -> None:
        service = self.testbed.run(HTTPService("s"))
        node, ca = start(self.testbed, service)
        connection = Connection(node, ca)
        self.addCleanup(connection.close)
        answer = connection.ask("/gate/a")
        eventually(lambda: service.waiting["/gate/a"], "the request to arrive")
        stopping = threading.Thread(target=node.program.terminate)
        stopping.start()
        connection.wait(lambda: connection.client.goodbyes)
        service.open_gate("a")
        connection.wait(lambda: answer.ended)
        self.assertEqual((answer.status, answer.body), (b"200", b"opened"))
        stopping.join()
        self.assertEqual(node.program.wait(), 0)


class SpecificationTests(SystemTestCase):
    #: None so far. Add the title of a test that cannot pass, and why.
    EXPECTED: ClassVar[set[str]] = set()

    def test_h2spec_finds_no_further_deviation(self) -> None:
        if not _H2SPEC.exists():
            raise SkipTest("h2spec is not installed: make h2spec (needs Go)")
        node, _ = start(self.testbed, self.testbed.run(HTTPService("s")))
        # h2spec looks the host up, and sends its name.
        hosts = self.testbed.directory / "hosts"
        hosts.write_text(f"127.0.0.1 {HOST}\n")
        script = 'mount --bind "$0" /etc/hosts && exec "$@"'
        test = [_H2SPEC, "--host", HOST, "--port", node.proxy, "--tls", "--insecure"]
        command = ["unshare", "--mount", "sh", "-c", script, hosts, *test]
        shown = run([str(word) for word in command], timeout=300).stdout
        found = re.search(r"(\d+) tests, (\d+) passed", shown)
        assert found is not None, shown
        self.assertEqual(found[1], "145")
        failed = set(re.findall(r"\S \d+: (.*)", shown.partition("Failures:")[2]))
        self.assertEqual(failed, self.EXPECTED, shown[-3000:])
