"""``pico doctor`` with real ports, and with the problems that it detects."""

from __future__ import annotations

import json
import socket
import ssl
import threading
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

import trustme

from tests.system.case import SystemTestCase, pico
from tests.system.processes import free_port
from tests.system.services import HTTPService


class Answering:
    """A server that sends the same response to every client.

    :ivar heard: the last request.
    """

    def __init__(self, answer: bytes | None, tls: ssl.SSLContext | None = None) -> None:
        """:param answer: ``None`` to stay silent and keep connections open.
        :param tls: the context to use for TLS, if any.
        """
        self._answer = answer
        self._tls = tls
        self._listening = socket.create_server(("127.0.0.1", 0))
        self._kept: list[socket.socket] = []
        self.port: int = self._listening.getsockname()[1]
        self.heard = b""
        threading.Thread(target=self._serve, daemon=True).start()

    def close(self) -> None:
        self._listening.close()
        for each in self._kept:
            each.close()

    def _serve(self) -> None:
        try:
            while True:
                connection = self._listening.accept()[0]
                if self._answer is None:
                    self._kept.append(connection)
                    continue
                if self._tls is not None:
                    try:
                        connection = self._tls.wrap_socket(connection, server_side=True)
                    except OSError:
                        # The client does not trust the certificate.
                        continue
                with closing(connection):
                    data = heard = connection.recv(65_536)
                    while data and b"\r\n\r\n" not in heard:
                        data = connection.recv(65_536)
                        heard += data
                    self.heard = heard or self.heard
                    connection.sendall(self._answer if heard else b"")
        except OSError:
            pass


def refusal(status: str, error: str, *lines: str) -> bytes:
    """Format an error response like that of a node."""
    body = json.dumps({"error": error})
    head = [f"HTTP/1.1 {status}", "Content-Type: application/json", f"Content-Length: {len(body)}", *lines]
    return "\r\n".join([*head, "", body]).encode()


class DoctorTests(SystemTestCase):
    def look(self, *arguments: str, status: int) -> dict[str, tuple[str, str]]:
        """Run ``pico doctor``.

        :return: level and text of the last finding on each subject.
        """
        result = pico("doctor", *arguments, "-o", "json")
        self.assertEqual((result.returncode, result.stderr), (status, ""), result.stdout)
        found: dict[str, Any] = json.loads(result.stdout)
        self.assertEqual(found["healthy"], not status)
        for finding in found["findings"]:
            self.assertEqual(bool(finding["advice"]), finding["level"] != "ok", finding)
        return {finding["subject"]: (finding["level"], finding["text"]) for finding in found["findings"]}

    def server_flags(self, **ports: int) -> list[str]:
        """Return flags for a node on the loopback interface, by default on free ports."""
        names = ("proxy", "upstream", "admin", "cluster.gossip")
        return ["server", *(f"--{name}.bind-addr=127.0.0.1:{ports.get(name) or free_port()}" for name in names)]

    def test_healthy_node_has_no_findings(self) -> None:
        path = self.testbed.directory / "node.yaml"
        addresses = {name: f"127.0.0.1:{free_port()}" for name in ("proxy", "upstream", "admin")}
        gossip = f"cluster: {{gossip: {{bind_addr: '127.0.0.1:{free_port()}'}}}}\n"
        path.write_text(gossip + "".join(f"{name}: {{bind_addr: '{addr}'}}\n" for name, addr in addresses.items()))
        found = self.look(f"--config.path={path}", status=0)
        self.assertEqual(found["configuration"], ("ok", "valid"))
        self.assertEqual(found["proxy port"], ("ok", f"reachable at {addresses['proxy']}"))
        self.assertEqual(found["upstream port"], ("ok", f"{addresses['upstream']} is available"))
        self.assertEqual(found["gossip port"][0], "ok")
        self.assertEqual(found["clock"][0], "ok")

    def test_expired_certificate_of_a_node_is_found(self) -> None:
        cert, key = (str(self.testbed.directory / name) for name in ("cert.pem", "key.pem"))
        issued = trustme.CA().issue_cert("localhost", not_after=datetime(2001, 2, 3, tzinfo=UTC))
        issued.cert_chain_pems[0].write_to_path(cert)
        issued.private_key_pem.write_to_path(key)
        found = self.look(*self.server_flags(), f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}", status=1)
        self.assertEqual(found["proxy.tls.cert"], ("fail", f"{cert} expired on 2001-02-03"))

    def test_findings_are_lines_with_advice_and_a_summary(self) -> None:
        arguments = ("doctor", *self.server_flags(), "--proxy.http.max-connections=999999999")
        self.assertRegex(pico(*arguments, "--all").stdout, r"(?m)^ok    configuration +valid$")
        result = pico(*arguments)
        self.assertEqual(result.returncode, 0)
        self.assertNotRegex(result.stdout, "(?m)^ok")
        self.assertRegex(result.stdout, r"(?m)^warn  open files +.*; the current .*\n +-> raise the limit")
        self.assertRegex(result.stdout, r"\nnode: \d+ ok, 1 warning\n$")
        self.assertNotIn("\x1b", result.stdout + result.stderr)

    def test_conflicts_over_ports_are_named(self) -> None:
        _, taken = self.testbed.service_program()
        found = self.look(*self.server_flags(proxy=taken), status=1)
        level, text = found["proxy port"]
        self.assertEqual(level, "fail")
        self.assertRegex(text, rf"127\.0\.0\.1:{taken} is in use by tests\.system\.services \(pid \d+\)")
        twice = free_port()
        found = self.look(*self.server_flags(proxy=twice, admin=twice), status=1)
        problem = f"admin.bind_addr: port {twice} is also that of proxy.bind_addr; choose another one"
        self.assertEqual(found["configuration"], ("fail", problem))
        found = self.look(*self.server_flags(), "--upstream.bind-addr=192.0.2.199:1", status=1)
        self.assertEqual(found["upstream port"], ("fail", "192.0.2.199 is not an address of this machine"))

    def test_unreachable_advertised_address_is_found(self) -> None:
        elsewhere = Answering(b"")
        self.addCleanup(elsewhere.close)
        for flag, level, text in (
            (f"127.0.0.1:{elsewhere.port}", "warn", "another program answers"),
            (f"127.0.0.1:{free_port()}", "warn", "cannot be reached from here: connection refused"),
            ("no-such-name.invalid:80", "fail", "cannot look up no-such-name.invalid"),
        ):
            found = self.look(
                *self.server_flags(), f"--proxy.advertise-addr={flag}", status=1 if level == "fail" else 0
            )
            self.assertEqual(found["proxy port"][0], level)
            self.assertIn(text, found["proxy port"][1])

    def test_running_node_does_not_conflict_with_itself(self) -> None:
        node = self.testbed.node({"cluster.node-id": "n1"})
        found = self.look(*self.server_flags(proxy=node.proxy, upstream=node.upstream, admin=node.admin), status=0)
        self.assertEqual(found["proxy port"], ("warn", f"127.0.0.1:{node.proxy} is in use by the running node n1"))
        ports = {"proxy": node.proxy, "upstream": node.upstream, "admin": node.admin, "cluster.gossip": node.gossip}
        found = self.look(*self.server_flags(**ports), status=0)
        self.assertEqual(found["ports"], ("ok", "node n1 is running with these ports"))
        self.assertNotIn("proxy port", found)

    def test_configuration_errors_are_findings(self) -> None:
        path = self.testbed.directory / "faulty.yaml"
        path.write_text("proxy: {bind_adr: ':1'}\nadmin: {bind_addr: x}\n")
        result = pico("doctor", "--config.path", str(path), "-o", "json")
        self.assertEqual(result.returncode, 1)
        texts = [finding["text"] for finding in json.loads(result.stdout)["findings"]]
        self.assertEqual(len(texts), 2)
        self.assertIn("did you mean bind_addr", texts[0])
        path.write_text("log: {level: info}\n")
        result = pico("doctor", "--config.path", str(path), "-o", "json")
        self.assertEqual(json.loads(result.stdout)["kind"], "server")

    def test_configuration_is_read_from_all_sources(self) -> None:
        path, token = self.testbed.directory / "agent.yaml", self.testbed.directory / "token"
        node = Answering(refusal("401 Unauthorized", "invalid token"))
        self.addCleanup(node.close)
        path.write_text(
            f"connect: {{url: 'http://127.0.0.1:${{NO_SUCH_PORT:{node.port}}}', token_file: '{token}'}}\n", "utf-8"
        )
        token.write_text("planted\n")
        token.chmod(0o600)
        result = pico("doctor", f"--config.path={path}", "--config.expand-env", "-o", "json")
        self.assertEqual(json.loads(result.stdout)["kind"], "agent", result.stderr)
        self.assertIn("invalid token", result.stdout)
        token.chmod(0o644)
        result = pico("doctor", f"--config.path={path}", "--config.expand-env", "-o", "json")
        self.assertIn(f'"advice": "run: chmod 600 {token}"', result.stdout)
        self.assertIn(b"Authorization: Bearer planted\r\n", node.heard)

    def test_healthy_agent_has_no_findings(self) -> None:
        node = self.testbed.node()
        service = self.testbed.run(HTTPService("s"))
        path = self.testbed.directory / "agent.yaml"
        path.write_text(
            f"connect: {{url: 'http://127.0.0.1:{node.upstream}'}}\n"
            f"listeners:\n- {{endpoint_id: e, addr: '127.0.0.1:{service.port}', timeout: 10s}}\n"
        )
        found = self.look(f"--config.path={path}", status=0)
        self.assertEqual(found["node"], ("ok", f"http://127.0.0.1:{node.upstream} accepts connections"))
        self.assertEqual(found["endpoint e"], ("ok", "the node would accept it"))
        self.assertEqual(found["service of e"], ("ok", f"http://127.0.0.1:{service.port} accepts connections"))
        metrics = node.metrics()
        self.assertEqual(metrics["pico_upstreams_accepted_total"], 0)
        self.assertEqual(metrics['pico_upstreams_refused_total{status="426",reason="upgrade"}'], 1)

    def test_missing_node_and_service_are_named(self) -> None:
        node, service = free_port(), free_port()
        flags = ["agent", f"--connect.url=http://127.0.0.1:{node}", f"--endpoints=e/127.0.0.1:{service}"]
        found = self.look(*flags, status=1)
        self.assertEqual(found["node"], ("fail", f"cannot connect to 127.0.0.1:{node}: connection refused"))
        self.assertEqual(found["service of e"][0], "fail")
        self.assertEqual(
            list(found), ["configuration", "node", "service of e", "open files", "clock", "congestion control"]
        )
        self.assertEqual(pico("doctor", *flags).stdout.count("cannot connect to"), 2)

    def test_port_of_the_agent_is_checked(self) -> None:
        _, taken = self.testbed.service_program()
        flags = ["agent", f"--connect.url=http://127.0.0.1:{free_port()}", "--endpoints=e/4000"]
        found = self.look(*flags, "--server.enabled", f"--server.bind-addr=127.0.0.1:{taken}", status=1)
        self.assertEqual(found["server port"][0], "fail")
        self.assertIn(f"127.0.0.1:{taken} is in use", found["server port"][1])
        self.assertNotIn("server port", self.look(*flags, f"--server.bind-addr=127.0.0.1:{taken}", status=1))

    def test_url_of_a_port_that_takes_no_tunnels_is_found(self) -> None:
        node = self.testbed.node()
        for port, name in ((node.proxy, "the proxy port"), (node.admin, "an admin port")):
            found = self.look("agent", f"--connect.url=http://127.0.0.1:{port}", status=1)
            self.assertIn(f"this port does not accept agents: 400 this is {name}", found["endpoint pico-doctor"][1])
            self.assertEqual(found["listeners"], ("warn", "no endpoints configured"))

    def test_refusals_of_the_node_are_told_apart(self) -> None:
        for answer, text in (
            (refusal("401 Unauthorized", "invalid token"), "the node refuses the agent: 401 invalid token"),
            (
                b'HTTP/1.1 401 Unauthorized\r\nConnection: close\r\n\r\n{"error": "invalid token", "detail": "why"}',
                "the node refuses the agent: 401 invalid token: why",
            ),
            (refusal("403 Forbidden", "no\x1b[31m"), "the node refuses the agent: 403 no [31m"),
            (refusal("426 Upgrade Required", "this path is for WebSockets"), "removes the Upgrade header"),
            (refusal("503 Service Unavailable", "busy"), "no node is available at this URL: 503 busy"),
            (b"SSH-2.0-OpenSSH_9\r\n", "closed the connection or did not send HTTP"),
            (b"", "closed the connection or did not send HTTP"),
        ):
            server = Answering(answer)
            self.addCleanup(server.close)
            flags = [f"--connect.url=http://127.0.0.1:{server.port}", "--connect.token=planted", "--output=json"]
            result = pico("doctor", "agent", *flags)
            self.assertEqual(result.returncode, 1)
            self.assertNotIn("planted", result.stdout + result.stderr)
            finding = json.loads(result.stdout)["findings"][-1]
            self.assertEqual((finding["level"], finding["subject"]), ("fail", "endpoint pico-doctor"))
            self.assertIn(text, finding["text"])
            self.assertIn(b"Authorization: Bearer planted\r\n", server.heard)

    def test_invalid_token_is_found_and_not_printed(self) -> None:
        result = pico("doctor", "agent", "--connect.token=plan\nted", "--output=json")
        self.assertEqual((result.returncode, result.stderr), (1, ""))
        self.assertNotIn("plan", result.stdout)
        self.assertIn("several lines that do not form one token", json.loads(result.stdout)["findings"][0]["text"])

    def test_clock_difference_is_found(self) -> None:
        version = "Sec-WebSocket-Version: 13"
        server = Answering(refusal("400 Bad Request", "x", version, "Date: Sat, 01 Jan 2000 00:00:00 GMT"))
        self.addCleanup(server.close)
        found = self.look("agent", f"--connect.url=http://127.0.0.1:{server.port}", status=0)
        self.assertEqual(found["endpoint pico-doctor"], ("ok", "the node would accept it"))
        self.assertRegex(found["clock"][1], r"^[\d,]+s ahead of the node's clock$")

    def test_certificate_errors_are_told_apart(self) -> None:
        authority = trustme.CA()
        trusted = {"SSL_CERT_FILE": str(self.testbed.directory / "authority.pem")}
        authority.cert_pem.write_to_path(trusted["SSL_CERT_FILE"])
        past = datetime(2001, 2, 3, tzinfo=UTC)
        good = authority.issue_cert("localhost")
        itself = trustme.LeafCert(authority.private_key_pem.bytes(), authority.cert_pem.bytes(), [])
        for certificate, environment, text, advice in (
            (good, trusted, "", ""),
            (good, {}, "unable to get local issuer certificate", "set connect.tls.root_cas"),
            (itself, {}, "self-signed certificate", "set connect.tls.root_cas"),
            (authority.issue_cert("localhost", not_after=past), trusted, "certificate has expired", "renew"),
            (
                authority.issue_cert("other.test"),
                trusted,
                "not valid for 'localhost'",
                "a name that the cert",
            ),
        ):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            certificate.configure_cert(context)
            server = Answering(refusal("400 Bad Request", "x", "Sec-WebSocket-Version: 13"), context)
            self.addCleanup(server.close)
            flags = ["doctor", "agent", f"--connect.url=https://localhost:{server.port}", "--output=json"]
            result = pico(*flags, environment=environment)
            found = {each["subject"]: each for each in json.loads(result.stdout)["findings"]}
            self.assertEqual((result.returncode, result.stderr), (1 if text else 0, ""), result.stdout)
            self.assertEqual(found["node"]["level"], "fail" if text else "ok")
            self.assertIn(text, found["node"]["text"])
            self.assertIn(advice, found["node"]["advice"])
            self.assertEqual("endpoint pico-doctor" in found, not text)
        ca, pair = trusted["SSL_CERT_FILE"], str(self.testbed.directory / "pair.pem")
        good.private_key_and_cert_chain_pem.write_to_path(pair)
        strict = self.testbed.node({"upstream.tls.cert": pair, "upstream.tls.key": pair, "upstream.tls.client-cas": ca})
        url = f"--connect.url=https://localhost:{strict.upstream}"
        found = self.look("agent", url, f"--connect.tls.root-cas={ca}", status=1)
        self.assertIn("certificate required", found["endpoint pico-doctor"][1])
        other = str(self.testbed.directory / "other.pem")
        trustme.CA().cert_pem.write_to_path(other)
        found = self.look("agent", url, f"--connect.tls.root-cas={other}", status=1)
        self.assertRegex(found["node"][1], "the certificate of .* \\(issuer: .*O=trustme.*\\) is not trusted")
        plain = Answering(refusal("400 Bad Request", "x"))
        self.addCleanup(plain.close)
        found = self.look("agent", f"--connect.url=https://localhost:{plain.port}", status=1)
        self.assertIn("does not speak TLS", found["node"][1])

    def test_silent_peer_is_given_up_after_the_timeout(self) -> None:
        server = Answering(None)
        self.addCleanup(server.close)
        found = self.look("agent", f"--connect.url=http://127.0.0.1:{server.port}", "--timeout=6s", status=1)
        self.assertIn(found["endpoint pico-doctor"][1].rpartition(" ")[2], ("out", "6s"))
