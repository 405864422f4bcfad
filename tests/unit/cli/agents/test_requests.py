"""Commands that ask a node, with a node that is made up."""

from __future__ import annotations

import json
import socket
import ssl
import threading
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.unit.cli.invoking import Outcome, invoke
from tests.unit.net.tls import Authority

ANSWERS: Mapping[str, tuple[int, object]] = {
    "GET /health": (200, {}),
    "GET /ready": (503, {"status": "not ready"}),
    "GET /status/upstream/endpoints": (200, {"e": 2}),
    "GET /status/upstream/endpoints?forward=n2": (404, {"error": "not found", "detail": "no node n2"}),
    "GET /status/upstream/tunnels?limit=1": (200, {"total": 3, "tunnels": [{"id": 1, "endpoint": "e"}]}),
    "GET /metrics": (200, "pico_log_writable 1.0"),
    "GET /status/cluster/nodes": (200, [{"id": "n1", "status": "active"}]),
    "GET /status/cluster/nodes/local": (200, {"id": "n1", "endpoints": {"e": 2}}),
    "GET /status/proxy/endpoints": (500, {"error": "\x1b[2J"}),
    "POST /drain": (200, {"id": "n1", "status": "leaving", "changed": True, "upstreams": 2}),
    "POST /undrain": (200, {"id": "n1", "status": "active", "upstreams": 1}),
}


class _Node(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, value = ANSWERS.get(f"{self.command} {self.path}", (200, None))
        body = b"<html>" if value is None else json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET  # noqa: N815

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002
        pass


class _Secured(_Node):
    def do_GET(self) -> None:
        if self.headers["Authorization"] == "Bearer secret":
            super().do_GET()
            return
        body = json.dumps({"error": "missing authorization", "detail": "use --server.token-file"}).encode()
        self.send_response(401)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class RequestTests(SynchronousTestCase):
    def setUp(self) -> None:
        server = HTTPServer(("127.0.0.1", 0), _Node)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"

    def run_command(self, line: str) -> Outcome:
        return invoke(*line.split(), f"--server.url={self.url}")

    def test_answers_are_printed_in_each_format(self) -> None:
        for line, expected in (
            ("status upstream endpoints", "e: 2\n"),
            ("status upstream endpoints -o json", '{\n  "e": 2\n}\n'),
            ("status upstream endpoints -o table", "ENDPOINT  UPSTREAMS\ne                 2\n"),
            ("status cluster nodes --status left", "nodes: []\n"),
            ("health", "healthy\n"),
            ("drain", "node n1 is leaving; it has 2 tunnels\n"),
            ("undrain", "node n1 is active (unchanged); it has 1 tunnel\n"),
            ("undrain -o json", '{"id": "n1", "status": "active", "upstreams": 1}\n'),
        ):
            self.assertEqual(self.run_command(line), Outcome(0, expected, ""), line)

    def test_summary_begins_with_problems(self) -> None:
        text = (
            "node n1 needs attention: 0 endpoints, 0 tunnels\n- node n1 is not ready; its log says why\n\n"
            "ID  STATUS  PROXY  ADMIN  ENDPOINTS  UPSTREAMS\nn1  active\n"
        )
        self.assertEqual(self.run_command("status"), Outcome(0, text, ""))
        found = json.loads(self.run_command("status -o json").stdout)
        self.assertEqual(found["problems"], ["node n1 is not ready; its log says why"])

    def test_flags_of_the_connection_can_precede_a_command_of_the_group(self) -> None:
        for flag in ("--url", "--server.url"):
            self.assertEqual(invoke("status", flag, self.url, "upstream", "endpoints"), Outcome(0, "e: 2\n", ""))

    def test_address_can_come_from_a_profile(self) -> None:
        folder = Path(self.mktemp()).absolute()
        (folder / "pico").mkdir(parents=True)
        path = folder / "pico" / "profiles.yaml"
        path.write_text(f"default: {{server: {{url: '{self.url}'}}}}\nother: {{server: {{url: 'localhost:1'}}}}\n")
        path.chmod(0o600)
        command = ("status", "upstream", "endpoints")
        environment = {"XDG_CONFIG_HOME": str(folder)}
        self.assertEqual(invoke(*command, environment=environment), Outcome(0, "e: 2\n", ""))
        for outcome in (
            invoke(*command, "--profile=other", environment=environment),
            invoke(*command, environment={**environment, "PICO_PROFILE": "other"}),
        ):
            self.assertIn("cannot reach http://localhost:1: connection refused", outcome.stderr)

    def test_url_can_come_from_a_variable(self) -> None:
        outcome = invoke("status", "upstream", "endpoints", environment={"PICO_SERVER__URL": self.url})
        self.assertEqual(outcome, Outcome(0, "e: 2\n", ""))

    def test_truncated_list_has_a_note_on_standard_error(self) -> None:
        outcome = self.run_command("status upstream tunnels --limit 1")
        self.assertEqual(outcome.status, 0)
        self.assertIn("pico: showing 1 of 3 tunnels", outcome.stderr)

    def test_errors_are_one_line_with_status_1(self) -> None:
        hint = "is this the admin port of a node?"
        for line, expected in (
            ("status upstream endpoints --forward n2", "/status/upstream/endpoints?forward=n2: not found: no node n2"),
            (
                "status proxy endpoints",
                f"/status/proxy/endpoints: status 500 (\ufffd[2J); {hint}",
            ),
            (
                "status gossip nodes",
                f"/status/gossip/nodes: the response is not JSON; {hint}",
            ),
            (
                "health --ready",
                "/ready: not ready: the node is starting, draining or stopping; its log gives the reason",
            ),
        ):
            self.assertEqual(self.run_command(line), Outcome(1, "", f"pico: {self.url}{expected}\n"), line)

    def test_node_that_does_not_listen(self) -> None:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            self.url = f"http://127.0.0.1:{closed.getsockname()[1]}"
            outcome = self.run_command("status cluster nodes")
        self.assertEqual(outcome.status, 1)
        self.assertIn(f"pico: cannot reach {self.url}: connection refused; check that", outcome.stderr)


class SecureRequestTests(SynchronousTestCase):
    """The node requires TLS, a client certificate and a token."""

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        authority = Authority()
        self.ca = self.folder / "ca.pem"
        self.ca.write_bytes(authority.certificate)
        self.cert, self.key = authority.write_files(self.folder, "operator")
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(self.ca))
        context.load_cert_chain(*authority.write_files(self.folder, "127.0.0.1"))
        context.verify_mode = ssl.CERT_REQUIRED
        # With TLS 1.3, a client learns of the refusal later, or only that the connection was reset.
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        server = HTTPServer(("127.0.0.1", 0), _Secured)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.handle_error = lambda *_: None  # it prints tracebacks
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.address = f"127.0.0.1:{server.server_port}"

    def run_command(self, *flags: str, environment: Mapping[str, str] | None = None, scheme: str = "https") -> Outcome:
        url = f"--server.url={scheme}://{self.address}"
        return invoke("status", "upstream", "endpoints", url, *flags, environment=environment)

    def test_flags_and_variables(self) -> None:
        token = self.folder / "token"
        token.write_text("secret\n")
        token.chmod(0o600)
        identity = (f"--server.tls.cert={self.cert}", f"--server.tls.key={self.key}")
        trust = f"--server.tls.root-cas={self.ca}"
        for flags in (("--server.token=secret",), (f"--server.token-file={token}",)):
            self.assertEqual(self.run_command(trust, *identity, *flags), Outcome(0, "e: 2\n", ""))
        variables = {
            "PICO_SERVER__TOKEN": "secret",
            "PICO_SERVER__TLS__ROOT_CAS": str(self.ca),
            "PICO_SERVER__TLS__CERT": self.cert,
            "PICO_SERVER__TLS__KEY": self.key,
            "PICO_CONFIG__PATH": "/of/the/node.yaml",
            "PICO_LOG__LEVEL": "info",
        }
        self.assertEqual(self.run_command(environment=variables), Outcome(0, "e: 2\n", ""))
        outcome = self.run_command("--server.tls.insecure-skip-verify", *identity, "--server.token=secret")
        self.assertEqual((outcome.status, outcome.stdout), (0, "e: 2\n"))
        self.assertIn("pico: server.tls.insecure_skip_verify: anyone on the network path can", outcome.stderr)

    def test_errors_name_the_next_step(self) -> None:
        trust = f"--server.tls.root-cas={self.ca}"
        for flags, status, expected in (
            ((), 1, "; name its authority with --server.tls.root-cas"),
            ((trust,), 1, "use --server.tls.cert and --server.tls.key"),
            ((trust, f"--server.tls.cert={self.cert}", f"--server.tls.key={self.key}"), 1, "missing authorization"),
            (("--server.tls.root-cas=/missing",), 1, "server.tls.root_cas: cannot read /missing: No such file"),
            ((f"--server.tls.root-cas={self.key}",), 1, "has no certificate in PEM format"),
            ((f"--server.tls.cert={self.cert}",), 1, f"server.tls: cannot use cert '{self.cert}' with key ''"),
            (("--server.token-file=/missing",), 1, "--server.token-file: cannot read /missing: no such file"),
            (("--server.token=a", f"--server.token-file={self.key}"), 2, "set server.token or server.token_file, not"),
            (("--server.token=a\nb",), 2, "--server.token: "),
        ):
            outcome = self.run_command(*flags)
            self.assertEqual((outcome.status, outcome.stdout), (status, ""), (flags, outcome))
            self.assertIn(expected, outcome.stderr)

    def test_port_without_tls(self) -> None:
        server = HTTPServer(("127.0.0.1", 0), _Node)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        self.address = f"127.0.0.1:{server.server_port}"
        self.assertIn("the port has no TLS; use http:// in --server.url", self.run_command().stderr)


class DoctorTests(SynchronousTestCase):
    def findings(self, *arguments: str) -> tuple[int, dict[str, tuple[str, str]]]:
        outcome = invoke("doctor", *arguments, "-o", "json")
        found = json.loads(outcome.stdout)["findings"]
        return outcome.status, {each["subject"]: (each["level"], each["text"]) for each in found}

    def test_healthy_node(self) -> None:
        names = ("proxy", "upstream", "admin", "cluster.gossip")
        status, found = self.findings("server", *(f"--{name}.bind-addr=127.0.0.1:0" for name in names))
        self.assertEqual(status, 0, found)
        self.assertEqual(found["configuration"], ("ok", "valid"))
        self.assertRegex(found["admin port"][1], r"^reachable at 127\.0\.0\.1:\d+$")
        self.assertEqual(found["gossip port"], ("ok", "127.0.0.1:0 (UDP) is available"))

    def test_agent_without_a_node_and_a_service(self) -> None:
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{closed.getsockname()[1]}"
            status, found = self.findings("agent", f"--connect.url=http://{address}", f"--endpoints=e/{address}")
        self.assertEqual(status, 1)
        self.assertEqual(found["node"], ("fail", f"cannot connect to {address}: connection refused"))
        self.assertEqual(found["service of e"], ("fail", f"cannot connect to {address}: connection refused"))

    def test_invalid_configuration_is_a_finding(self) -> None:
        status, found = self.findings("server", "--log.level=loud")
        self.assertEqual((status, found["configuration"][0]), (1, "fail"))
        self.assertIn("'loud' is not valid", found["configuration"][1])

    def test_text_ends_with_a_summary(self) -> None:
        outcome = invoke("doctor", "server", "--log.level=loud")
        self.assertRegex(outcome.stdout, r"(?s)^fail  configuration .*\nnode: 0 ok, 1 failed\n$")
