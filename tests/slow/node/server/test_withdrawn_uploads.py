"""A request whose body is still arriving ends when its permission is withdrawn."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.access import AccessRule
from pico.config.listener import ListenerConfig
from pico.node.server.node import make_server
from pico.node.tokens.keys import sign_token
from tests.unit.node.server.credentials import KEY, basic, token
from tests.unit.node.server.network import DOWNLOAD, Client, Network, Service, load_node
from tests.unit.node.tokens.signed_tokens import NOW

AUTH = f"auth: {{hmac_secret_key: {KEY}}}"
HTTPS = "proxy: {public_url: 'https://*.example.com'}"

#: The settings that ask clients for a token.
WITH_TOKENS = (f"proxy: {{{AUTH}}}", f"upstream: {{{AUTH}}}\naccess: {{e: [{{token: true}}]}}")


class UploadTests(SynchronousTestCase):
    def begin(self, text: str = "", *rules: AccessRule) -> None:
        self.net, self.service = Network(), Service(b"")
        self.config = replace(load_node(text), protected_mode=False)
        host = self.net.host("node")
        self.node = make_server(self.config, host, clock=host, wall_time=lambda: NOW + host.seconds())
        self.node.privilegedStartService()
        self.node.startService()
        self.listener = ListenerConfig(endpoint_id="e", addr="4000", access=rules)
        self.agent = self.net.agent(self.service, listener=self.listener, token=token("e"))

    def upload(self, *lines: str) -> Client:
        head = ["POST / HTTP/1.1", "Host: e.localhost", "x-pico-endpoint: e", "Content-Length: 9", *lines, "", "early"]
        client = self.net.request("\r\n".join(head).encode())
        self.net.advance(1)
        return client

    def bearer(self, subject: str, **claims: object) -> str:
        return "Authorization: Bearer " + sign_token({"sub": subject, "pico": {"endpoints": ["e"]}, **claims}, KEY)

    def arrives(self, client: Client) -> bool:
        """Send the rest of a body, and return whether the service gets it."""
        before = self.service.received.count(b"late")
        self.net.pump()
        self.net.send(client, b"late")
        return self.service.received.count(b"late") > before

    def test_reload_of_a_node_ends_only_the_uploads_that_it_denies(self) -> None:
        for after, kept in (
            ("access: {e: [{deny: everyone, path: /admin}, {password: otter}]}", True),
            ("access: {e: [{password: heron}]}", False),
            ("access: {e: [{deny: everyone}]}", False),
            (f"proxy: {{{AUTH}}}", False),
        ):
            self.begin("access: {e: [{password: otter}]}")
            client = self.upload(basic("otter"))
            self.node.reloader.apply(replace(load_node(after), protected_mode=False))
            self.assertEqual(self.arrives(client), kept, after)

    def test_reload_of_an_agent_ends_only_the_uploads_that_it_denies(self) -> None:
        otter = AccessRule(password="otter")
        for after, kept in (
            ((AccessRule(deny=("everyone",), path=("/admin",)), otter), True),
            ((AccessRule(password="heron"),), False),
            ((AccessRule(deny=("everyone",)),), False),
        ):
            self.begin(HTTPS, otter)
            client = self.upload(basic("otter"))
            self.agent.endpoints.use([replace(self.listener, access=after)])
            self.assertEqual(self.arrives(client), kept, after)

    def test_webhook_that_is_being_received_outlasts_a_reload_that_keeps_its_rule(self) -> None:
        hook = AccessRule(webhook="github", secret=("s3cret",))
        for after, kept in (((AccessRule(ask=True, path=("/x",)), hook), True), ((AccessRule(ask=True),), False)):
            self.begin(HTTPS, hook)
            client = self.upload("X-Hub-Signature-256: sha256=" + "0" * 64)
            self.agent.endpoints.use([replace(self.listener, access=after)])
            self.net.pump()
            self.assertEqual(client.status == 0, kept, client.received)

    def test_revocation_ends_only_the_uploads_of_its_token(self) -> None:
        for text in WITH_TOKENS:
            for answered in (False, True):
                self.begin(text)
                clients = [self.upload(self.bearer(subject)) for subject in ("ada", "bolt")]
                for connection in self.service.connections if answered else ():
                    self.net.send(connection, DOWNLOAD)
                self.node.reloader.apply(replace(self.config, revoked_tokens=("bolt",)))
                self.assertEqual(list(map(self.arrives, clients)), [True, False], (text, answered))

    def test_upload_outlasts_the_expiry_of_its_token_unless_the_token_is_revoked(self) -> None:
        for text in WITH_TOKENS:
            self.begin(text)
            expires = NOW + self.net.clock.seconds() + 3
            clients = [self.upload(self.bearer(subject, exp=expires)) for subject in ("ada", "bolt")]
            self.net.advance(6)
            self.node.reloader.apply(replace(self.config, revoked_tokens=("bolt",)))
            self.assertEqual(list(map(self.arrives, clients)), [True, False], text)
