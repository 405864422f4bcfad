"""SSH channels that lead to HTTP endpoints."""

from __future__ import annotations

from msgspec.structs import replace

from pico.config.ssh import SSH
from tests.unit.forwarder.forwarder_case import ForwarderTestCase, token_of
from tests.unit.node.ssh import clients as ssh


class WebChannelTests(ForwarderTestCase):
    def setUp(self):
        super().setUp(ssh=SSH(bind_addr=":22"))
        self.add_customer("acme")
        self.add_customer("globex")

    def open(self, name="web.acme", node="b"):
        self.client = ssh.log_in(self.net, ssh.Client(passwords=[self.token.encode()]), node, 22)
        return ssh.open_direct(self.net, self.client, name)

    def get(self, channel, *lines, host="localhost:8080", path="/"):
        """Return the status and the body of a response."""
        channel.received = b""
        channel.write("\r\n".join([f"GET {path} HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode())
        self.net.advance(0.1)
        return int(channel.received[9:12]), channel.received.partition(b"\r\n\r\n")[2]

    def test_each_request_reaches_the_endpoint_of_its_channel_whatever_its_headers_say(self):
        for node in "ab":
            channel = self.open(node=node)
            for lines in ((), ("x-pico-tenant-id: globex", "x-piko-endpoint: db", "x-piko-authorization: Bearer x")):
                self.assertEqual(self.get(channel, *lines), (200, b"acme"))

    def test_service_gets_its_own_authorization_and_neither_the_token_nor_a_forged_address(self):
        peer = self.net.host("client").address
        self.reload(trusted_proxies=(peer,))
        self.get(self.open(), "Authorization: Basic YTpi", "X-Forwarded-For: 203.0.113.9")
        received = self.services["acme"].received.decode()
        self.assertIn("Authorization: Basic YTpi\r\n", received)
        self.assertIn(f"X-Forwarded-For: {peer}\r\n", received)
        self.assertNotIn(self.token, received)

    def test_token_must_cover_the_endpoint(self):
        self.token = token_of(["acme", "initech"], "db")
        self.assertIn("endpoint not permitted", self.open().refusal)
        self.assertIn("unknown tenant", self.open("web.globex").refusal)

    def test_foreign_pages_and_paths_of_the_node_are_refused(self):
        for request, lines, status in (
            ({"host": "rebound.example.net"}, (), 421),
            ({"host": "web.acme"}, ("Referer: http://web.globex/",), 403),
            ({"host": "web.acme"}, ("Referer: http://web.acme/start",), 200),
            ({"host": "127.0.0.1:8080"}, ("Origin: http://127.0.0.1:8080", "Sec-Fetch-Site: same-origin"), 200),
            ({}, ("Origin: null",), 403),
            ({}, ("Sec-Fetch-Site: cross-site",), 403),
            ({}, ("Sec-Fetch-Site: same-site",), 403),
            ({"path": "/_pico/v1/tcp/db"}, ("Connection: Upgrade", "Upgrade: websocket"), 404),
        ):
            self.assertEqual(self.get(self.open(), *lines, **request)[0], status, (request, lines))

    def test_revocation_ends_the_channel(self):
        channel = self.open()
        self.net.api("POST", "/tokens/revoke?subject=ada")
        self.net.advance(3)
        self.assertFalse(channel.is_open)

    def test_channel_of_the_busiest_tenant_is_closed_to_make_room_for_another_tenant(self):
        self.token = token_of("acme")
        channels = [self.open() for _ in range(3)]
        self.reload(http=replace(self.net.machines["b"].config.proxy.http, max_connections=3))
        self.token = token_of("globex")
        self.assertTrue(self.open("db.globex").is_open)
        self.assertEqual([each.is_open for each in channels], [False, True, True])

    def test_channels_count_against_the_limit_on_connections_until_they_close(self):
        self.reload(http=replace(self.net.machines["b"].config.proxy.http, max_connections=1))
        channel = self.open()
        self.assertIn("too many connections", self.open().refusal)
        channel.loseConnection()
        self.net.advance(1)
        self.assertTrue(self.open().is_open)
