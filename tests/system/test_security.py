"""A node with TLS, client certificates and tokens on all ports, attacked from outside."""

from __future__ import annotations

import http.client
import json
import ssl
from collections.abc import Callable
from typing import ClassVar

from tests.system.case import SharedTestbedTestCase, Testbed, flags, pico
from tests.system.processes import PICO, Program, eventually
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

PORTS = ("proxy", "upstream", "admin")


class SecuredNodeTests(SharedTestbedTestCase):
    node: ClassVar[Program]
    ports: ClassVar[dict[str, int]]
    service: ClassVar[HTTPService]
    authorities: ClassVar[dict[str, Authority]]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        folder = testbed.directory
        cls.authorities = {name: Authority() for name in ("ours", "theirs")}
        for name, authority in cls.authorities.items():
            (folder / f"{name}.pem").write_bytes(authority.certificate)
            (folder / name).mkdir()
            authority.write_files(folder / name, "localhost")
            authority.write_files(folder / name, "elsewhere.test")
        pico("token", "keys", f"{folder}/token")
        settings: dict[str, object] = {
            "cluster.gossip.bind_addr": "127.0.0.1:0",
            "log.format": "json",
            "log.repeat_limit": 0,
        }
        for port in PORTS:
            settings |= {
                f"{port}.bind_addr": "127.0.0.1:0",
                f"{port}.tls.cert": folder / "ours" / "localhost.pem",
                f"{port}.tls.key": folder / "ours" / "localhost.key",
                f"{port}.tls.client_cas": folder / "ours.pem",
                f"{port}.auth.ecdsa_public_key_file": folder / "token.pub",
            }
        cls.node = testbed.start("node", [*PICO, "server", *flags(settings)])
        ready = cls.node.wait_for_log(r"ready: proxy \S*:(\d+), upstream \S*:(\d+), admin \S*:(\d+)")
        cls.ports = dict(zip(PORTS, map(int, ready.groups()), strict=True))
        cls.service = testbed.run(HTTPService("s"))

    def issue(self, *arguments: str) -> str:
        issued = pico("token", "issue", f"--key={self.testbed.directory}/token.key", *arguments)
        self.assertEqual(issued.returncode, 0, issued.stderr)
        return issued.stdout.strip()

    def context(self, identity: str = "ours") -> ssl.SSLContext:
        """A client that trusts our authority.

        :param identity: the authority of its certificate; empty for none.
        """
        folder = self.testbed.directory
        context = ssl.create_default_context(cafile=str(folder / "ours.pem"))
        if identity:
            context.load_cert_chain(folder / identity / "localhost.pem", folder / identity / "localhost.key")
        return context

    def ask(self, port: str, path: str, context: ssl.SSLContext, **headers: str) -> tuple[int, bytes]:
        """Send a request, and return status and body. Underscores in names of headers stand for hyphens."""
        connection = http.client.HTTPSConnection("localhost", self.ports[port], timeout=20, context=context)
        try:
            connection.request("GET", path, headers={name.replace("_", "-"): text for name, text in headers.items()})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def agent(self, endpoint: str, identity: str = "ours", trust: str = "ours", host: str = "localhost") -> Program:
        folder = self.testbed.directory
        settings = {
            "connect.url": f"https://{host}:{self.ports['upstream']}",
            "connect.token": self.issue("--endpoint=e-*", "--subject=customer"),
            "connect.tls.root_cas": folder / f"{trust}.pem",
            "connect.tls.cert": folder / identity / "localhost.pem",
            "connect.tls.key": folder / identity / "localhost.key",
        }
        return self.testbed.start("agent", [*PICO, "agent", "http", endpoint, str(self.service.port), *flags(settings)])

    def audited(self, event: str) -> list[dict[str, object]]:
        lines = [json.loads(line) for line in self.node.log.splitlines()]
        return [line for line in lines if line["subsystem"] == "audit" and line["event"] == event]

    def wait_for_refusal(self, port: str, reason: str, detail: str = "") -> None:
        """Wait until the audit log has a refusal."""

        def found() -> bool:
            return any(
                (each["port"], each["reason"]) == (port, reason) and detail in str(each["detail"])
                for each in self.audited("refused")
            )

        eventually(found, f"{reason} at the port {port}")

    def test_only_current_tls_with_a_certificate_of_our_authority_is_accepted(self) -> None:
        def old(context: ssl.SSLContext) -> None:
            context.set_ciphers("ALL:@SECLEVEL=0")
            context.minimum_version = ssl.TLSVersion.TLSv1
            context.maximum_version = ssl.TLSVersion.TLSv1_1

        def weak(context: ssl.SSLContext) -> None:
            context.set_ciphers("AES128-SHA")
            context.maximum_version = ssl.TLSVersion.TLSv1_2

        def current(context: ssl.SSLContext) -> None:
            pass

        cases: list[tuple[str, Callable[[ssl.SSLContext], None], str]] = [
            ("ours", old, "alert protocol version"),
            ("ours", weak, "alert handshake failure"),
            ("theirs", current, "alert unknown ca"),
            ("", current, "alert certificate required"),
        ]
        for port in PORTS:
            self.assertIn(self.ask(port, "/", self.context())[0], (303, 400, 401, 404))
            for identity, change, alert in cases:
                context = self.context(identity)
                change(context)
                with self.assertRaisesRegex(ssl.SSLError, alert):
                    self.ask(port, "/", context)
            for reason in ("peer did not return a certificate", "certificate verify failed", "unsupported protocol"):
                self.wait_for_refusal(port, "TLS handshake failed", reason)

    def test_agent_refuses_a_server_that_it_cannot_verify(self) -> None:
        for trust, host, reason in (
            ("theirs", "localhost", "certificate"),
            ("ours", "127.0.0.1", "localhost"),
        ):
            self.agent("e-1", trust=trust, host=host).wait_for_log(f"cannot connect to https://{host}:.*{reason}")
        self.assertEqual(self.audited("connected"), [])

    def test_token_is_needed_behind_the_certificate(self) -> None:
        context = self.context()
        foreign = self.issue("--endpoint=other")
        for port, path, token, status in (
            ("proxy", "/", "", 401),
            ("proxy", "/", foreign, 401),
            ("upstream", "/pico/v1/upstream/e-1", "", 401),
            ("upstream", "/pico/v1/upstream/e-1", foreign, 401),
            ("admin", "/health", "", 200),
            ("admin", "/status/cluster/nodes", "", 401),
            ("admin", "/metrics", foreign, 401),
            ("admin", "/debug/stacks", foreign, 401),
        ):
            headers = {"Authorization": f"Bearer {token}"} if token else {}
            found, _ = self.ask(port, path, context, x_pico_endpoint="e-1", **headers)
            self.assertEqual(found, status, (port, path))
        self.wait_for_refusal("proxy", "endpoint not permitted")
        self.wait_for_refusal("admin", "missing authorization")
        self.assertNotIn(foreign, self.node.log)

    def test_forged_identity_does_not_reach_the_service(self) -> None:
        agent = self.agent("e-2")
        agent.wait_for_log("connected to")
        eventually(lambda: self.audited("connected") != [], "the audit log")
        connected = self.audited("connected")[-1]
        self.assertEqual((connected["endpoint"], connected["subject"]), ("e-2", "customer"))
        self.assertTrue(connected["token_id"])
        forged = {
            "X_Forwarded_For": "10.9.9.9",
            "X_Real_IP": "10.9.9.9",
            "Forwarded": "for=10.9.9.9",
            "X_Pico_Tenant_Id": "",
            "X_Pico_Subject": "admin",
            "X_Piko_Forward": "true",
        }
        token = self.issue("--endpoint=e-*")
        status, received = self.ask(
            "proxy", "/describe", self.context(), x_pico_endpoint="e-2", Authorization=f"Bearer {token}", **forged
        )
        self.assertEqual(status, 200)
        for text in ("10.9.9.9", "x-pi", token.lower()):
            self.assertNotIn(text, received.decode().lower())
