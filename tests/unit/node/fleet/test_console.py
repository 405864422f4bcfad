"""Who may read and change the fleet through the console's paths on the admin port."""

from __future__ import annotations

import hmac
import os
import re
from urllib.parse import urlencode

import msgspec

from pico.access.sealed import NONCE_SIZE, Sealer
from pico.config.server import Admin
from pico.node.fleet.membership.tokens import key_file, read_or_create
from pico.node.fleet.operator_key import OPERATOR_KEY, operator_token
from pico.node.server.own_keys import cluster_keys
from tests.unit.node.fleet.memory_fleet import OPERATOR, FleetTestCase, admin_token, json_of
from tests.unit.node.fleet.tokens import token_for
from tests.unit.node.server.clusters import KEY
from tests.unit.node.server.network import ADMIN
from tests.unit.node.tokens.signed_tokens import NOW

OWN = ("Origin: https://admin.test", "Sec-Fetch-Site: same-origin")
WITH_KEY = "x-pico-console: k"


class FormerSession(msgspec.Struct):
    """The content of a cookie of 0.3.0."""

    token: str


class DoorTests(FleetTestCase):
    def setUp(self):
        self.fleet = self.make_fleet(secret_keys=(KEY.decode(),))

    def send(self, method, path, *lines, body=None):
        return self.fleet.api(method, path, body, *lines, token="")

    def post_form(self, token, **fields):
        return self.send("POST", "/dashboard", *OWN, body=urlencode({"token": token, "key": "k", **fields}).encode())

    def sign_in(self, token=OPERATOR, **fields):
        return "Cookie: " + re.search(rb"pico-dashboard=[^;]+", self.post_form(token, **fields).received)[0].decode()

    def invite(self, *lines, tenant="acme"):
        return self.send(
            "POST", "/dashboard/fleet/invitations", *lines, body={"endpoints": ["*"], "tenant": tenant}
        ).status

    def assert_only_reads(self, *lines):
        self.assertEqual(self.send("GET", "/dashboard/fleet/agents", *lines, WITH_KEY).status, 200)
        self.assertIn(b'data-read-only="True"', self.send("GET", "/dashboard/agents", *lines).body)
        self.assertEqual([self.invite(*lines, *OWN, key) for key in (WITH_KEY, "x-pico-console: ")], [401, 403])

    def test_change_needs_the_cookie_its_key_and_the_own_origin(self):
        cookie = self.sign_in()
        for lines, status in [
            ((cookie, WITH_KEY, *OWN), 201),
            ((WITH_KEY, *OWN), 401),
            ((cookie, "x-pico-console: other", *OWN), 401),
            ((cookie, *OWN), 403),
            ((cookie, WITH_KEY, "Origin: https://shop.admin.test", "Sec-Fetch-Site: same-site"), 403),
            ((cookie, WITH_KEY, "Origin: http://elsewhere.test"), 403),
            ((cookie, WITH_KEY, "Origin: null"), 403),
        ]:
            self.assertEqual(self.invite(*lines), status, lines[1:])
        self.assertEqual(len(json_of(self.fleet.api("GET", "/fleet/invitations"))["invitations"]), 1)

    def test_cookie_opens_neither_the_api_itself_nor_anything_to_other_pages(self):
        cookie = self.sign_in()
        for method, path, lines, status in [
            ("GET", "/fleet/agents", (WITH_KEY,), 401),
            ("GET", "/dashboard/fleet/agents", (), 403),
            ("GET", "/dashboard/fleet/agents", (WITH_KEY, "Sec-Fetch-Site: same-site"), 403),
            ("OPTIONS", "/dashboard/fleet/agents", ("Origin: http://elsewhere.test",), 403),
            ("GET", "/dashboard/fleet/../../status/tokens", (WITH_KEY,), 404),
            ("GET", "/dashboard/console/mount.py", (), 404),
        ]:
            self.assertEqual(self.send(method, path, cookie, *lines).status, status, path)

    def test_session_has_only_the_rights_of_its_token(self):
        for token, status in ((admin_token("status"), 401), (admin_token("fleet", endpoints=("*",), tenant="b"), 403)):
            self.assertEqual(self.invite(self.sign_in(token), WITH_KEY, *OWN), status)

    def test_former_cookie_and_a_token_that_a_proxy_adds_only_read(self):
        (key,) = cluster_keys([KEY.decode()], self.fleet.machines["a"].processes[-1].config.cluster.name)
        sealer = Sealer(hmac.digest(key, b"pico dashboard 1", "sha256"))
        former = sealer.seal_text("pico-dashboard", FormerSession(OPERATOR), os.urandom(NONCE_SIZE))
        for line in (f"Cookie: pico-dashboard={former}", self.sign_in(key=""), f"Authorization: Bearer {OPERATOR}"):
            self.assert_only_reads(line)

    def test_port_without_tokens_only_reads_until_the_operators_link_is_used(self):
        self.fleet = self.make_fleet(admin=Admin())
        self.assert_only_reads()
        self.assertEqual([self.post_form(token).status for token in ("", OPERATOR)], [401, 401])
        key = read_or_create(key_file(self.fleet.directory / "a" / OPERATOR_KEY))
        cookie = self.sign_in(operator_token(key, ADMIN, NOW + self.fleet.clock.seconds(), 600))
        self.assertEqual(self.invite(cookie, WITH_KEY, *OWN), 201)
        self.fleet.advance(900)
        self.assert_only_reads(cookie)

    def test_token_for_several_tenants_gets_the_console_and_nothing_else(self):
        cookie = self.sign_in(token_for(["acme", "globex"]))
        self.assertEqual([self.invite(cookie, WITH_KEY, *OWN, tenant=each) for each in ("acme", "x")], [201, 403])
        self.assertIn(b'data-overview=""', self.send("GET", "/dashboard/agents", cookie).body)
        self.assertIn(b"Location: /dashboard/agents\r\n", self.send("GET", "/dashboard", cookie).received)
        for path in ("/dashboard/events", "/status/overview"):
            self.assertEqual(self.send("GET", path, cookie).status, 401)

    def test_signing_in_leads_only_to_a_page_of_the_dashboard(self):
        page = "/dashboard/agent?id=x"
        for target in (page, "//elsewhere.test", "/dashboard/../drain", f"{page}\r\nX: y", f"{page}\n"):
            expected = page if target == page else "/dashboard"
            self.assertIn(f"Location: {expected}\r\n".encode(), self.post_form(OPERATOR, next=target).received)

    def test_page_cannot_be_framed_or_read_by_other_sites(self):
        head = self.send("GET", "/dashboard/agents", self.sign_in()).received.decode()
        for text in ("default-src 'none'", "frame-ancestors 'none'", "Opener-Policy: same-", "Resource-Policy: same-"):
            self.assertIn(text, head)
