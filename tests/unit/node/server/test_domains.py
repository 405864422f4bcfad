"""A node whose hosts belong to tenants."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected, AgentLost
from pico.config.auth import AdminAuth, ClientAuth, TunnelAuth
from pico.config.proxy import Proxy
from pico.config.server import Admin, ServerConfig, Upstream
from pico.config.tenants import Tenant
from pico.node.server.node import make_server
from tests.log_events import keep_log_events
from tests.unit.node.server.network import Client, Network, Service
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

#: Secrets of the tenants.
KEYS = {"acme": "acme" * 10, "umbrella": "umbrella" * 5}


def tenant(name: str, *domains: str) -> Tenant:
    return Tenant(id=name, domains=domains, auth=TunnelAuth(hmac_secret_key=KEYS[name]))


class DomainsTestCase(SynchronousTestCase):
    def start(self, *tenants: Tenant, domains: Sequence[str] = (), auth: ClientAuth = ClientAuth()) -> None:  # noqa: B008
        self.net = Network()
        self.services: dict[str, Service] = {}
        host = self.net.host("node")
        self.config = config = ServerConfig(
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)),
            proxy=Proxy(domains=tuple(domains), auth=auth),
            tenants=tenants,
            protected_mode=False,
        )
        self.node = make_server(config, host, clock=host, wall_time=lambda: NOW + host.seconds())
        self.node.privilegedStartService()
        self.node.startService()
        self.net.pump()

    def serve(self, endpoint: str, tenant: str = "") -> None:
        """Start an agent whose service responds with its tenant and endpoint."""
        name = f"{tenant}/{endpoint}"
        self.services[name] = Service(name.encode())
        token = sign({"pico": {"endpoints": ["*"]}}, key=KEYS.get(tenant, SECRET)).decode()
        self.net.agent(self.services[name], endpoint, tenant=tenant, token=token)
        self.net.advance(2)  # Requests no longer wait for endpoints that were lost.

    def get(self, host: str, *lines: str) -> Client:
        return self.net.request("\r\n".join(["GET / HTTP/1.1", f"Host: {host}", *lines, "", ""]).encode())

    def answer(self, host: str, *lines: str) -> str:
        """Return the service that responded, or the error."""
        client = self.get(host, *lines)
        return client.body.decode() if client.status == 200 else f"{client.status} {client.error}"

    def assert_answers(self, expected: Mapping[str, str], *lines: str) -> None:
        self.assertEqual({host: self.answer(host, *lines) for host in expected}, dict(expected))


class HostTests(DomainsTestCase):
    def test_host_decides_the_tenant_and_the_endpoint(self) -> None:
        self.start(
            tenant("acme", "*.acme.example", "app.customer.com=shop"),
            tenant("umbrella", "*.umbrella.example"),
            domains=["*.example"],
        )
        for name in ("", *KEYS):
            self.serve("app", name)
        self.serve("shop", "acme")
        self.assert_answers(
            {
                "app.acme.example": "acme/app",
                "app.umbrella.example:8000": "umbrella/app",
                "shop.umbrella.example": "502 no available upstreams",
                "app.customer.com": "acme/shop",
                "app.example": "/app",
            }
        )

    def test_host_that_is_not_configured_leads_to_no_endpoint_as_soon_as_a_tenant_has_a_domain(self) -> None:
        self.start(tenant("acme"))
        self.serve("app")
        self.assertEqual(self.answer("app.customer.com"), "/app")
        self.node.reloader.apply(replace(self.config, tenants=(tenant("acme", "*.acme.example"),)))
        client = self.get("app.customer.com")
        self.assertEqual((client.status, client.error), (400, "missing endpoint id"))
        self.assertIn(b"add it to proxy.domains", client.body)
        self.assertEqual(self.answer("app.customer.com", "x-pico-endpoint: app"), "/app")

    def test_client_with_the_token_of_another_tenant_learns_that_the_host_is_not_its_own(self) -> None:
        self.start(tenant("acme", "*.acme.example"), auth=ClientAuth(hmac_secret_key=SECRET))
        token = sign({"pico": {"endpoints": ["*"], "tenant": "umbrella"}}).decode()
        client = self.get("app.acme.example", f"Authorization: Bearer {token}")
        self.assertEqual((client.status, client.error), (401, "unknown tenant"))
        self.assertIn(b"this host belongs to another tenant than the token", client.body)

    def test_agent_learns_how_clients_reach_its_endpoint(self) -> None:
        for auth, expected in (
            (ClientAuth(), {"": ("", "header"), "acme": ("app.acme.example", "nothing"), "umbrella": ("", "token")}),
            (
                ClientAuth(hmac_secret_key=SECRET),
                {"": ("", "token"), "acme": ("app.acme.example", "token"), "umbrella": ("", "token")},
            ),
        ):
            self.start(tenant("acme", "*.acme.example"), tenant("umbrella"), auth=auth)
            for name, access in expected.items():
                self.serve("app", name)
                connected = self.net.events[-1]
                assert isinstance(connected, AgentConnected)
                self.assertEqual((connected.proxy.host, connected.proxy.needs), access, name)

    def test_endpoint_never_gets_requests_for_the_custom_domain_of_another_one(self) -> None:
        self.start(tenant("acme", "app.customer.com=shop"))
        self.serve("app")
        self.assertEqual(self.answer("app.customer.com"), "502 no available upstreams")

    def test_header_chooses_another_endpoint_of_the_hosts_tenant_but_no_other_tenant(self) -> None:
        tenants = tenant("acme", "*.acme.example"), tenant("umbrella", "*.umbrella.example")
        self.start(*tenants, domains=["*.example"])
        self.serve("app", "acme")
        self.serve("other", "acme")
        self.serve("app", "umbrella")
        for lines, answer in [
            (["x-pico-endpoint: other"], "acme/other"),
            (["x-pico-tenant-id: acme"], "acme/app"),
            (["x-pico-tenant-id: umbrella"], "502 no available upstreams"),
            (["x-piko-tenant-id: umbrella", "x-pico-endpoint: other"], "502 no available upstreams"),
        ]:
            self.assertEqual(self.answer("app.acme.example", *lines), answer)
        # Without a host of the tenant, the header is worth nothing.
        self.assertEqual(self.answer("app.example", "x-pico-tenant-id: acme"), "502 no available upstreams")

    def test_wildcard_endpoint_serves_everything_below_it_and_sees_the_host(self) -> None:
        self.start(domains=["*.example.com"])
        self.serve("*.previews")
        self.serve("2.previews")
        self.assert_answers(
            {
                "1.previews.example.com": "/*.previews",
                "a.1.previews.example.com": "/*.previews",
                "2.previews.example.com": "/2.previews",
                "previews.example.com": "502 no available upstreams",
                "1.previews.other.com": "400 missing endpoint id",
            }
        )
        self.assertIn(b"Host: a.1.previews.example.com\r\n", self.services["/*.previews"].received)

    def test_requests_wait_for_a_lost_endpoint_before_the_wildcard_gets_them(self) -> None:
        self.start(domains=["*.example.com"])
        self.serve("*.previews")
        self.serve("2.previews")
        self.net.agents[1].stopService()
        self.net.pump()
        self.assertEqual(self.get("2.previews.example.com").status, 0)
        self.net.advance(2)
        self.assertEqual(self.answer("2.previews.example.com"), "/*.previews")

    def test_agent_serves_a_domain_that_its_token_names(self) -> None:
        self.start(Tenant(id="domains", domains=("*",)), domains=["*.example.com"])
        self.serve("customer")
        token = sign({"pico": {"tenant": "domains", "endpoints": ["app.customer.com"]}}).decode()
        for endpoint in ("app.customer.com", "www.customer.com"):
            self.net.agent(Service(endpoint.encode()), endpoint, token=token)
        self.assert_answers(
            {
                "app.customer.com": "app.customer.com",
                "www.customer.com": "502 no available upstreams",
                "customer.example.com": "/customer",
                "app.customer.com.example.com": "502 no available upstreams",
            }
        )

    def test_log_names_the_tenant(self) -> None:
        log = keep_log_events(self)
        self.start(tenant("acme", "*.acme.example"))
        self.serve("app", "acme")
        self.get("app.acme.example")
        self.assertEqual(log.records()[-1].endpoint, "acme/app")
        self.assertTrue(any("(tenant acme)" in each for each in log.messages("audit")))


class TokenTests(DomainsTestCase):
    def test_websocket_stays_if_new_keys_still_permit_it(self) -> None:
        """Whether its tenant comes from the host, or its endpoint is a wildcard."""
        token = sign({"pico": {"tenant": "acme", "endpoints": ["1.previews"]}}).decode()
        for auth in (ClientAuth(), ClientAuth(hmac_secret_key=SECRET)):
            self.start(tenant("acme", "*.acme.example"), auth=auth)
            self.serve("*.previews", "acme")
            service = self.services["acme/*.previews"]
            service.response = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
            lines = ["Connection: Upgrade", "Upgrade: x", f"Authorization: Bearer {token}"]
            client = self.get("1.previews.acme.example", *lines)
            self.assertEqual(client.status, 101)
            changed = replace(self.config, admin=Admin(auth=AdminAuth(hmac_secret_key=SECRET)))
            self.assertEqual(self.node.reloader.apply(changed).needs_restart, [])
            self.net.advance(2)
            self.assertIsNone(client.lost)
            self.node.reloader.apply(replace(changed, proxy=Proxy(auth=ClientAuth(hmac_secret_key="x" * 32))))
            self.net.advance(2)
            self.assertIsNotNone(client.lost)

    def test_websocket_opens_although_its_domain_was_removed_since_the_request(self) -> None:
        token = sign({"pico": {"tenant": "acme", "endpoints": ["1.previews"]}}).decode()
        for auth in (ClientAuth(), ClientAuth(hmac_secret_key=SECRET)):
            self.start(tenant("acme", "*.acme.example"), domains=["*.example.com"], auth=auth)
            self.serve("*.previews", "acme")
            service = self.services["acme/*.previews"]
            service.response = b""
            lines = ["Connection: Upgrade", "Upgrade: x", f"Authorization: Bearer {token}"]
            client = self.get("1.previews.acme.example", *lines)
            removed = replace(self.config, tenants=(tenant("acme"),))
            self.node.reloader.apply(removed)
            switch = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
            self.net.send(service.connections[0], switch)
            self.assertEqual(client.status, 101)
            self.node.reloader.apply(replace(removed, admin=Admin(auth=AdminAuth(hmac_secret_key=SECRET))))
            self.net.advance(2)
            self.assertIsNone(client.lost)

    def test_clients_need_a_token_of_the_hosts_tenant(self) -> None:
        self.start(
            tenant("acme", "*.acme.example"),
            tenant("umbrella", "*.umbrella.example"),
            domains=["*.example"],
            auth=ClientAuth(hmac_secret_key=SECRET),
        )
        for name in ("", *KEYS):
            self.serve("app", name)
        own = {name: sign({"pico": {"endpoints": ["app"]}}, key=key).decode() for name, key in KEYS.items()}
        node = {name: sign({"pico": {"tenant": name, "endpoints": ["app"]}}).decode() for name in ("", *KEYS)}
        for host, token, answer in [
            ("app.acme.example", own["acme"], "acme/app"),
            ("app.acme.example", node["acme"], "acme/app"),
            ("app.acme.example", own["umbrella"], "401 invalid token"),
            ("app.acme.example", node["umbrella"], "401 unknown tenant"),
            ("app.acme.example", node[""], "401 unknown tenant"),
            ("other.acme.example", own["acme"], "401 endpoint not permitted"),
            ("app.example", node[""], "/app"),
            ("app.example", node["umbrella"], "umbrella/app"),
            ("app.example", own["umbrella"], "401 invalid token"),
        ]:
            for _ in range(2):
                self.assertEqual(self.answer(host, f"Authorization: Bearer {token}"), answer, (host, token))
        named = ["x-pico-tenant-id: umbrella", f"Authorization: Bearer {own['umbrella']}"]
        self.assertEqual(self.answer("app.example", *named), "umbrella/app")
        self.assertEqual(self.answer("app.acme.example"), "401 missing authorization")


class LimitTests(DomainsTestCase):
    def test_requests_over_the_limits_of_a_tenant_are_refused(self) -> None:
        limited = replace(tenant("acme", "*.acme.example"), max_requests_in_flight=1, max_requests_per_second=3)
        self.start(limited, tenant("umbrella", "*.umbrella.example"))
        for name in KEYS:
            self.serve("app", name)
        self.services["acme/app"].response = b""
        first = self.get("app.acme.example")
        refused = self.get("app.acme.example")
        self.assertEqual((refused.status, refused.error), (429, "too many requests"))
        self.assertIn(b"\r\nRetry-After: 1\r\n", refused.received)
        self.assertEqual([self.answer("app.umbrella.example") for _ in range(5)], ["umbrella/app"] * 5)
        self.services["acme/app"].response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
        self.net.send(self.services["acme/app"].connections[0], self.services["acme/app"].response)
        self.assertEqual(first.status, 200)
        self.assertEqual([self.get("app.acme.example").status for _ in range(3)], [200, 200, 429])
        self.net.advance(1)
        self.assertEqual(self.get("app.acme.example").status, 200)
        self.assertEqual(self.net.metric('pico_proxy_refused_requests_total{reason="limit"}'), 2)

    def test_changed_limits_apply_at_once(self) -> None:
        self.start(tenant("acme", "*.acme.example"))
        self.serve("app", "acme")
        limited = replace(tenant("acme", "*.acme.example"), max_requests_per_second=1, max_tunnels=1)
        self.assertEqual(self.node.reloader.apply(replace(self.config, tenants=(limited,))).needs_restart, [])
        self.assertEqual([self.get("app.acme.example").status for _ in range(2)], [200, 429])

    def test_tunnels_over_the_limits_of_a_tenant_are_refused(self) -> None:
        self.start(replace(tenant("acme"), max_tunnels=2, max_endpoints=1), tenant("umbrella"))
        for endpoint, name in (("a", "acme"), ("b", "acme"), ("a", "acme"), ("a", "acme"), ("b", "umbrella")):
            self.serve(endpoint, name)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"acme/a": 2, "umbrella/b": 1})
        reasons = {event.reason.partition(" (")[0] for event in self.net.events if isinstance(event, AgentLost)}
        self.assertEqual(reasons, {f"429: too many {what} of this tenant" for what in ("tunnels", "endpoints")})
