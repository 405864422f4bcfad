"""Single decisions of the authorizer. :mod:`.test_decisions` has the combinations of entry points and credentials."""

from __future__ import annotations

import json
from pathlib import Path

from msgspec.structs import replace

from pico.config.access import AccessRule, EndpointRules
from pico.config.auth import ClientAuth, KeySet
from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, ProtectedEndpoint
from pico.config.tenants import Tenant
from tests.unit.node.server.network import DOWNLOAD, OK, Service, request_bytes
from tests.unit.node.server.private_case import (
    LISTENERS,
    PASSTHROUGH,
    PROXY,
    SSH,
    SWITCHING,
    PrivateTestCase,
    bearer,
    get,
)
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, jwk_of, sign
from tests.unit.wire.client_hellos import openssl_hello

HOST = "web.acme.example.com"
PREVIEW = "main.previews.acme.example.com"
REQUIRED = replace(PROXY, auth=ClientAuth(hmac_secret_key=SECRET))


def token_for(tenant, *endpoints):
    return bearer(pico={"tenant": tenant, "endpoints": endpoints, "rights": ["connect"]})


class AuthorizerTestCase(PrivateTestCase):
    def start(self, proxy=PROXY, listeners=LISTENERS, **terms):
        """Start one node, and an agent whose service leaves it to the test to respond."""
        self.net = self.make_fleet(proxy=proxy, tenants=(Tenant(id="acme", domains=("*.acme.example.com",)),))
        self.service = Service(b"")
        self.agent = self.start_agent("hq", self.service, listeners, **terms)

    def send(self, host, *lines, path="/"):
        return self.net.request(get(host, *lines, path=path), node="a")

    def reload(self, **settings):
        self.net.machines["a"].reload(**settings)
        self.net.advance(1)

    def respond(self, response=OK):
        self.net.send(self.service.connections[-1], response)

    def refusals(self):
        """Return the endpoint and the reason of each refusal in the audit log."""
        return [(each["endpoint"], each["reason"]) for each in self.log.events if each.get("event") == "refused"]


class ReviewTests(AuthorizerTestCase):
    def upload(self, *lines):
        request = request_bytes("PUT", "/", "x-pico-endpoint: web", *lines, "Content-Length: 9")
        return self.net.request(request + b"early", node="a")

    def test_upload_ends_when_its_token_begins_to_select_another_tenant(self):
        self.start(tenant="")
        key = "a key that the node does not know at first"
        clients = {}
        for tenant in ("", "acme"):
            token = sign({"pico": {"tenant": tenant, "endpoints": ["*"]}}, key=key).decode()
            clients[tenant] = self.upload(f"Authorization: Bearer {token}")
        self.assertEqual(self.service.requests, 2)
        self.reload(proxy=replace(PROXY, auth=ClientAuth(hmac_secret_key=key)))
        self.assertFalse(clients[""].lost)
        self.assertTrue(clients["acme"].lost)

    def test_revocation_ends_a_request_that_waits_for_a_private_service(self):
        self.start(private=True)
        client = self.send(HOST, bearer())
        self.reload(revoked_tokens=("other",))
        self.assertFalse(client.lost)
        self.reload(revoked_tokens=("t1",))
        self.assertTrue(client.lost)

    def test_request_that_a_public_service_has_got_is_answered_after_a_revocation(self):
        self.start(REQUIRED)
        client = self.send(HOST, bearer())
        self.reload(revoked_tokens=("t1",))
        self.respond()
        self.assertEqual(client.status, 200)

    def test_new_rule_replaces_the_response_that_a_client_of_a_public_service_waits_for(self):
        self.start(REQUIRED)
        client = self.send(HOST, bearer())
        self.reload(access=(EndpointRules(endpoint_id="*", rules=(AccessRule(allow=("192.0.2.0/24",)),)),))
        self.assertFalse(client.lost)
        self.respond()
        self.assertEqual(client.status, 403)

    def test_revocation_ends_an_upload_to_a_public_service(self):
        self.start(REQUIRED)
        client = self.upload(bearer())
        self.reload(revoked_tokens=("t1",))
        self.assertTrue(client.lost)

    def test_revocation_ends_a_request_that_waits_for_an_agent(self):
        self.start(replace(REQUIRED, wait_for_upstream=30))
        self.agent.stopService()
        self.net.abort_connections("device-hq")
        self.net.advance(1)
        client = self.send(HOST, bearer())
        self.assertEqual(client.status, 0)
        self.reload(revoked_tokens=("t1",))
        self.assertTrue(client.lost)

    def test_request_without_a_token_gets_no_response_once_the_endpoint_is_private(self):
        self.start()
        client = self.send(HOST)
        self.change(private=True)
        self.respond()
        self.assertNotEqual(client.status, 200)

    def test_upload_outlasts_a_token_that_has_expired_before_a_reload(self):
        self.start(replace(REQUIRED, timeout=600))
        client = self.upload(bearer(exp=NOW + self.net.clock.seconds() + 2))
        self.net.advance(3)
        self.reload(revoked_tokens=("other",))
        self.assertFalse(client.lost)


class ExplanationTests(AuthorizerTestCase):
    def test_token_for_several_tenants_is_told_that_it_lacks_an_endpoint(self):
        self.start(private=True)
        for name in ("web", "missing"):
            client = self.send(f"{name}.acme.example.com", token_for(["acme", "globex"], "db"))
            self.assert_refused(client, 401, "endpoint not permitted")

    def test_header_that_names_another_tenant_than_the_host_hides_the_endpoint(self):
        self.start(REQUIRED)
        self.assert_refused(self.send(HOST, bearer(), "x-pico-tenant-id: globex"), 502, "no available upstreams")

    def test_token_of_a_tenant_is_refused_beside_the_name_of_another(self):
        self.start(REQUIRED)
        client = self.send("node", bearer(), "x-pico-endpoint: web", "x-pico-tenant-id: globex")
        self.assert_refused(client, 401, "unknown tenant")

    def test_log_says_that_a_new_rule_has_closed_a_connection(self):
        self.start()
        client = self.send("x.acme.example.com", *UPGRADE, path="/_pico/v1/tcp/ssh")
        self.reload(access=(EndpointRules(endpoint_id="*", rules=(AccessRule(allow=("192.0.2.0/24",)),)),))
        self.assertTrue(client.lost)
        self.assertIn("closed: the access rules refuse it now", " ".join(self.log.messages("proxy")))

    def test_audit_log_has_the_true_reason_once(self):
        self.start(private=True)
        for lines, expected in (
            ((), ("acme/web", "token required")),
            ((token_for("acme", "db"),), ("web", "endpoint not permitted")),
            ((bearer(exp=1),), ("web", "expired token")),
            ((bearer()[:-4] + "AAAA",), ("acme/web", "invalid token")),
        ):
            self.log.events.clear()
            self.send(HOST, *lines)
            self.assertEqual(self.refusals(), [expected])

    def test_audit_log_names_the_private_endpoint_that_a_request_would_have_reached(self):
        self.start(private=True)
        self.send(PREVIEW)
        self.send("node", "x-pico-endpoint: web", "x-pico-tenant-id: acme")
        self.assertEqual(self.refusals(), [("acme/*.previews", "token required"), ("acme/web", "token required")])


class AllowListTests(AuthorizerTestCase):
    def setUp(self):
        ports = tuple(
            ClientPort(port=str(port), endpoint_id=name, tenant_id="acme", allow=("192.0.2.0/24",))
            for port, name in ((SSH, "ssh"), (SSH + 1, "web"))
        )
        self.start(replace(PROXY, tcp_ports=ports))

    def test_download_from_an_http_agent_that_is_stopping_outlasts_a_reload(self):
        self.service.response = DOWNLOAD
        client = self.send(HOST)
        self.agent.stopService()
        self.net.advance(2)
        self.reload(revoked_tokens=("other",))
        self.assertFalse(client.lost)

    def test_port_that_admits_a_client_is_not_overruled_by_the_list_of_another_port(self):
        port = ClientPort(port=str(SSH), endpoint_id="vault", tenant_id="acme", allow=("192.0.2.0/24",))
        self.start(replace(PROXY, tcp_ports=(port,)))
        self.net.send(self.net.client(PASSTHROUGH, node="a"), openssl_hello(b"vault.acme.example.com", [b"h2"]))
        self.assertEqual(len(self.service.connections), 1)

    def test_allow_list_of_a_port_applies_to_its_tcp_service_but_not_to_an_http_service(self):
        self.service.response = OK
        self.assertEqual(self.send(HOST).status, 200)
        self.assert_refused(self.send("ssh.acme.example.com"), 403, "access denied")
        self.assertEqual(self.send("ssh.acme.example.com", bearer()).status, 200)


class IssuerTests(AuthorizerTestCase):
    """Endpoints that need a token from an authorization server. The agent serves ``main.previews`` and ``web``."""

    def protect(self, endpoint, proxy=PROXY, **terms):
        keys = Path(self.mktemp()).absolute()
        keys.write_text(json.dumps({"keys": [jwk_of("ES256")]}))
        claims = {"aud": "https://previews.example.com", "iss": "https://issuer.example.net"}
        protected = ProtectedEndpoint(
            endpoint_id=endpoint,
            tenant_id="acme",
            resource=claims["aud"],
            issuer=claims["iss"],
            jwks=KeySet(endpoint=keys.as_uri()),
        )
        listeners = [ListenerConfig(endpoint_id=name, addr="4000") for name in ("main.previews", "web")]
        self.start(replace(proxy, oauth=(protected,)), tuple(listeners), **terms)
        self.service.response = OK
        token = sign({**claims, "sub": "ada", "exp": NOW + 3600}, "ES256", "ES256").decode()
        self.line = f"Authorization: Bearer {token}"

    def test_token_of_the_issuer_passes_to_a_more_specific_endpoint_that_is_public(self):
        self.protect("*.previews")
        self.assertEqual(self.send(PREVIEW, self.line).status, 200)

    def test_token_of_the_issuer_does_not_open_a_more_specific_endpoint_that_is_private(self):
        self.protect("*.previews", private=True)
        self.assert_refused(self.send(PREVIEW, self.line), 401, "invalid token")

    def test_review_verifies_the_token_with_the_keys_of_the_issuer(self):
        self.protect("*.previews")
        self.service.response = SWITCHING
        client = self.send(PREVIEW, self.line, *UPGRADE)
        self.reload(revoked_tokens=("other",))
        self.assertFalse(client.lost)
        self.reload(revoked_tokens=("ada",))
        self.assertTrue(client.lost)

    def test_request_may_have_the_host_of_another_endpoint_only_if_that_needs_no_token(self):
        for proxy, status in ((PROXY, 200), (REQUIRED, 421)):
            self.protect("main.previews", proxy)
            self.assertEqual(self.send(HOST, self.line, "x-pico-endpoint: main.previews").status, status)

    def test_refusal_names_the_metadata_and_is_logged_unless_it_is_a_preflight_request(self):
        self.protect("web")
        preflight = get(HOST, "Origin: https://app.example.net", "Access-Control-Request-Method: POST")
        self.net.request(preflight.replace(b"GET", b"OPTIONS", 1), node="a")
        self.assertEqual(self.refusals(), [])
        self.assertIn(b"resource_metadata=", self.send(HOST, "Authorization: Bearer x").head)
        self.assertEqual(self.refusals(), [("web", "invalid token")])
