"""A node whose configuration is changed while it runs."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import cast

from msgspec.structs import replace
from twisted.internet.protocol import Factory
from twisted.protocols.tls import TLSMemoryBIOProtocol

from pico.config.auth import AdminAuth, ClientAuth, KeySet, TunnelAuth
from pico.config.cluster import Cluster, NodeTLS
from pico.config.proxy import ProtectedEndpoint, Proxy, ProxyHTTP
from pico.config.sections import TLS, AccessLog
from pico.config.server import Admin, ServerConfig, Upstream
from pico.config.tenants import Tenant
from pico.errors import ConfigError
from pico.net.connecting import make_client_endpoint
from pico.net.tls_endpoint import TLSEndpoint
from pico.node.server.node import make_server
from pico.node.server.reload import Reloaded, Reloader, fixed_changes
from tests.log_events import keep_log_events
from tests.unit.net.tls import Authority
from tests.unit.node.server.network import ADMIN, GET, PROXY, Client, NodeTestCase, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import jwk_of, sign

_KEY = "0123456789abcdef0123456789abcdef"

#: The keys of an issuer that is down at first.
_PUBLISHED = KeySet(endpoint="http://issuer/keys")


class ReloadTests(NodeTestCase):
    def start(self, config: ServerConfig | None = None) -> None:
        self.node = self.net.start_node(config)
        self.service = Service()
        self.net.agent(self.service)

    def apply(self, config: ServerConfig) -> Sequence[str]:
        return self.node.reloader.apply(replace(config, protected_mode=False)).needs_restart

    def test_limits_apply_to_new_requests_and_connections(self) -> None:
        self.start()
        client = self.net.get()
        self.assertEqual(self.apply(ServerConfig(proxy=Proxy(http=ProxyHTTP(max_body_bytes=3)))), [])
        self.net.send(client, request_bytes("POST", "/", "x-pico-endpoint: e", body=b"four"))
        self.assertIn(b"HTTP/1.1 413", client.received)
        self.apply(ServerConfig(proxy=Proxy(http=ProxyHTTP(max_headers=3))))
        self.assertEqual(self.net.get("/", *["x: y"] * 3).status, 431)

    def test_limit_of_tunnels_applies_to_new_ones(self) -> None:
        self.start()
        self.apply(ServerConfig(upstream=Upstream(max_tunnels=1)))
        self.net.agent(self.service, "f")
        self.assertEqual((self.net.get().status, self.net.get(endpoint="f").status), (200, 502))

    def test_trusted_proxies_and_access_log_change(self) -> None:
        self.start()
        self.apply(ServerConfig(proxy=Proxy(trusted_proxies=("10.0.0.0/8",))))
        self.net.get("/", "X-Forwarded-For: 203.0.113.9")
        self.assertIn(b"203.0.113.9", self.service.received)
        self.apply(ServerConfig(proxy=Proxy(access_log=AccessLog(disable=True))))
        events = keep_log_events(self)
        self.net.get()
        self.assertEqual([record for record in events.records() if record.node], [])

    def test_domains_of_two_endpoints_conflict(self) -> None:
        self.start()
        with self.assertRaisesRegex(ConfigError, "already in proxy.domains"):
            self.apply(ServerConfig(proxy=Proxy(domains=("app.example=e", "app.example=f"))))

    def test_tenants_are_turned_on_and_off(self) -> None:
        without = ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY)))
        acme = Tenant(id="acme", domains=("shop.example=e",), max_requests_per_second=1)
        self.node = self.net.start_node(without)
        self.net.agent(Service(b"ours"), token=sign(key=_KEY).decode())
        self.net.agent(
            Service(b"acme's"), token=sign({"pico": {"tenant": "acme", "endpoints": ["e"]}}, key=_KEY).decode()
        )
        client = self.net.client()
        for config, answers in [
            (without, [(502, b""), (502, b"")]),
            (replace(without, tenants=(acme,)), [(200, b"acme's"), (429, b"")]),
            # The headers are known from requests that the domain has led to an endpoint.
            (without, [(502, b""), (502, b"")]),
        ]:
            self.assertEqual(self.apply(config), [])
            for status, body in answers:
                client.take()
                self.net.send(client, b"GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n")
                self.assertEqual((client.status, client.body if status == 200 else b""), (status, body))

    def test_oauth_is_turned_on_and_off(self) -> None:
        self.start()
        self.start_issuer()
        tools = ProtectedEndpoint(
            endpoint_id="e", resource="https://e.example/mcp", issuer="http://issuer", jwks=_PUBLISHED
        )
        client = self.net.client()
        for oauth, status in (((), 200), ((tools,), 401), ((), 200)):
            self.assertEqual(self.apply(ServerConfig(proxy=Proxy(oauth=oauth))), [])
            self.net.advance(1)  # The keys are fetched.
            client.take()
            self.net.send(client, b"GET / HTTP/1.1\r\nHost: e.example\r\n\r\n")
            self.assertEqual(client.status, status)
            self.assertEqual(b"/.well-known/oauth-protected-resource/mcp" in client.head, bool(oauth))

    def test_hsts_is_turned_on_and_off(self) -> None:
        authority, tls = self.make_certificate()
        self.start(ServerConfig(proxy=Proxy(tls=tls)))
        client = self.connect(authority, PROXY)
        for max_age in (0.0, 60.0, 0.0):
            self.assertEqual(self.apply(ServerConfig(proxy=Proxy(tls=tls, hsts_max_age=max_age))), [])
            for request, status in ((GET, 200), (request_bytes("GET", "/", "x-pico-endpoint: offline"), 502)):
                client.take()
                self.net.send(client, request)
                self.assertEqual(client.status, status)
                self.assertEqual(b"Strict-Transport-Security: max-age=60\r\n" in client.received, bool(max_age))

    def test_hsts_needs_tls(self) -> None:
        self.start()
        tls = self.make_certificate()[1]
        self.assertEqual(self.apply(ServerConfig(proxy=Proxy(tls=tls, hsts_max_age=60.0))), ["proxy.tls"])
        self.assertNotIn(b"Strict-Transport-Security", self.net.get().head)

    def make_certificate(self) -> tuple[Authority, TLS]:
        folder = Path(self.mktemp())
        folder.mkdir()
        authority = Authority()
        cert, key = authority.write_files(folder, "node")
        return authority, TLS(cert=(cert,), key=(key,))

    def connect(self, authority: Authority, port: int, *protocols: bytes) -> Client:
        """Connect to the node by TLS."""
        host = self.net.host("client")
        below = make_client_endpoint(host, "node", port)
        endpoint = TLSEndpoint(below, "node", host, trust=authority.trust, protocols=protocols)
        connected = endpoint.connect(Factory.forProtocol(Client))
        self.net.pump()
        client = self.successResultOf(connected)
        assert isinstance(client, Client)
        return client

    def test_domain_needs_a_restart_and_agents_stay_connected(self) -> None:
        self.start()
        config = ServerConfig(domain="example.com", state_dir=self.mktemp())
        self.assertEqual(self.apply(config), ["domain", "state_dir"])
        self.assertEqual(self.net.get().status, 200)
        self.net.agent(Service(b"new"), "f")
        self.assertEqual(self.net.get(endpoint="f").body, b"new")

    def test_wait_for_an_upstream_changes(self) -> None:
        self.start()
        self.apply(ServerConfig(proxy=Proxy(wait_for_upstream=0.0)))
        self.net.agents[0].stopService()
        self.net.pump()
        self.assertEqual(self.net.get().status, 502)

    def test_admin_connections_are_limited_anew(self) -> None:
        self.start()
        first, _ = self.net.client(8002), self.net.client(8002)
        self.apply(ServerConfig(admin=Admin(max_connections=1)))
        self.net.client(8002)
        self.assertIsNotNone(first.lost)

    def test_operators_that_may_drain_change(self) -> None:
        self.start()
        self.apply(ServerConfig(admin=Admin(allow_control_from=("10.0.0.0/8",))))
        self.assertEqual(self.net.request(request_bytes("POST", "/drain"), port=8002).status, 200)

    def test_faulty_configuration_changes_nothing(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        cert, key = Authority().write_files(folder, "a.example")
        self.start(ServerConfig(admin=Admin(tls=TLS(cert=(cert,), key=(key,)))))
        limited = ProxyHTTP(max_body_bytes=3)
        for config, reason in [
            (ServerConfig(proxy=Proxy(http=limited, trusted_proxies=("nowhere",))), "proxy.trusted_proxies: 'nowhere'"),
            (ServerConfig(proxy=Proxy(http=limited), admin=Admin(allow_control_from=("x",))), "admin.allow_control"),
            (ServerConfig(proxy=Proxy(http=limited), admin=Admin(tls=TLS(cert=(cert,)))), "admin.tls.key: missing"),
            (ServerConfig(proxy=Proxy(http=limited), admin=Admin(tls=TLS(client_cas=cert))), "admin.tls.cert: missing"),
        ]:
            error = self.assertRaises(ConfigError, self.apply, config)
            self.assertIn(reason, str(error))
            sent = self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", body=b"four"))
            self.assertNotEqual(sent.status, 413, reason)

    def test_settings_that_need_a_restart_are_named_until_then(self) -> None:
        self.start()
        changed = ServerConfig(proxy=Proxy(bind_addr=":80"), cluster=Cluster(node_id="other"), grace_period=1.0)
        for _ in range(2):
            self.assertEqual(self.apply(changed), ["proxy.bind_addr", "cluster.node_id"])
        self.assertEqual(self.apply(ServerConfig()), [])
        self.assertEqual(self.net.request(GET).status, 200)

    def start_issuer(self) -> None:
        """Start the issuer of ``_PUBLISHED``, for which a node has waited."""
        self.net.host("issuer").listenTCP(80, Service(json.dumps({"keys": [jwk_of("ES256", kid="a")]}).encode()))
        self.net.advance(10)

    def test_nothing_becomes_reachable_before_the_keys_that_protect_it_are_known(self) -> None:
        tenant = Tenant(id="own", auth=TunnelAuth(hmac_secret_key=_KEY))
        self.start(ServerConfig(tenants=(tenant,)))
        self.net.agent(self.service, tenant="own", token=sign(key=_KEY).decode())

        def statuses() -> tuple[int, int]:
            """Send requests without a token to the tenant's host and the admin port."""
            proxied = self.net.request(b"GET / HTTP/1.1\r\nHost: e.own.example\r\n\r\n")
            return proxied.status, self.net.request(request_bytes("POST", "/drain"), ADMIN).status

        before = statuses()
        self.assertEqual(before, (502, 403))
        changed = ServerConfig(
            proxy=Proxy(auth=ClientAuth(jwks=_PUBLISHED)),
            admin=Admin(auth=AdminAuth(jwks=_PUBLISHED), allow_control_from=("10.0.0.0/8",)),
            tenants=(replace(tenant, domains=("*.own.example",)),),
        )
        self.assertEqual(self.apply(changed), [])
        for _ in range(2):
            self.assertEqual(statuses(), before)
            self.net.advance(10)
        self.start_issuer()
        self.assertEqual(statuses(), (401, 401))

    def test_http2_can_be_turned_off(self) -> None:
        authority, tls = self.make_certificate()
        self.start(ServerConfig(proxy=Proxy(tls=tls)))

        def negotiated() -> bytes | None:
            client = self.connect(authority, PROXY, b"h2", b"http/1.1")
            return cast(TLSMemoryBIOProtocol, client.transport).negotiatedProtocol

        self.assertEqual(negotiated(), b"h2")
        self.assertEqual(self.apply(ServerConfig(proxy=Proxy(tls=tls, http2=False))), [])
        self.assertEqual(negotiated(), b"http/1.1")

    def test_client_certificates_are_required_until_the_keys_of_tokens_are_known(self) -> None:
        authority, tls = self.make_certificate()
        before = ServerConfig(admin=Admin(tls=replace(tls, client_cas=tls.cert[0])))
        self.start(before)

        def status() -> int:
            """Send a request without a certificate or token."""
            client = self.connect(authority, ADMIN)
            self.net.send(client, request_bytes("GET", "/metrics"))
            return client.status

        # While it waits, the change can be taken back.
        for config in (before, ServerConfig(admin=Admin(tls=tls, auth=AdminAuth(jwks=_PUBLISHED)))) * 2:
            self.assertEqual(self.apply(config), [])
            self.assertEqual(status(), 0)
        self.start_issuer()
        self.assertEqual(status(), 401)

    def test_revocations_end_only_when_the_keys_of_new_tokens_are_known(self) -> None:
        before = ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY)), revoked_tokens=("customer",))
        self.start(before)
        self.apply(ServerConfig(upstream=Upstream(auth=TunnelAuth(jwks=_PUBLISHED)), revoked_tokens=("another",)))
        self.net.agent(self.service, token=sign(key=_KEY).decode())
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})

    def start_protected(self, config: ServerConfig) -> Reloader:
        """Start a node whose ports are open to other machines only if they require credentials."""
        self.setUp()
        host = self.net.host("node")
        node = make_server(config, host, clock=host)
        node.privilegedStartService()
        node.startService()
        return node.reloader

    def test_port_that_is_open_to_other_machines_cannot_lose_its_credentials(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        cert, key = Authority().write_files(folder, "a.example")
        tls = TLS(cert=(cert,), key=(key,))
        secured = {
            "proxy": ServerConfig(proxy=Proxy(auth=ClientAuth(hmac_secret_key=_KEY))),
            "upstream": ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY))),
            "admin": ServerConfig(admin=Admin(auth=AdminAuth(hmac_secret_key=_KEY))),
        }
        for port, config, after in [
            *((port, config, ServerConfig()) for port, config in secured.items()),
            (
                "upstream",
                ServerConfig(tenants=(Tenant(id="t", auth=TunnelAuth(hmac_secret_key=_KEY)),)),
                ServerConfig(),
            ),
            (
                "admin",
                ServerConfig(admin=Admin(tls=replace(tls, client_cas=cert))),
                ServerConfig(admin=Admin(tls=tls)),
            ),
        ]:
            reloader = self.start_protected(config)
            error = self.assertRaises(ConfigError, reloader.apply, after)
            self.assertIn(f"{port}: requires no credentials any more, but other machines can reach :800", str(error))
            self.assertEqual(reloader.apply(config), Reloaded([], []))

    def test_client_certificates_cannot_replace_tokens(self) -> None:
        tls = TLS(cert=("c",), key=("k",), client_cas="ca")
        secured = ServerConfig(
            proxy=Proxy(auth=ClientAuth(hmac_secret_key=_KEY)),
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY)),
            admin=Admin(auth=AdminAuth(hmac_secret_key=_KEY)),
        )
        for port, both, after in [
            ("proxy", replace(secured, proxy=replace(secured.proxy, tls=tls)), replace(secured, proxy=Proxy(tls=tls))),
            (
                "upstream",
                replace(secured, upstream=replace(secured.upstream, tls=tls)),
                replace(secured, upstream=Upstream(tls=tls)),
            ),
            ("admin", replace(secured, admin=replace(secured.admin, tls=tls)), replace(secured, admin=Admin(tls=tls))),
        ]:
            reloader = self.start_protected(secured)
            for _ in range(2):
                error = self.assertRaises(ConfigError, reloader.apply, after)
                self.assertIn(f"{port}.tls.client_cas: client certificates cannot replace tokens", str(error))
                # The port still uses no TLS afterwards.
                self.assertEqual(reloader.apply(both).needs_restart, [f"{port}.tls"])

    def test_port_can_lose_its_credentials_if_its_address_is_set(self) -> None:
        reloader = self.start_protected(ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY))))
        events = keep_log_events(self)
        applied = reloader.apply(ServerConfig(upstream=Upstream(bind_addr=":8001")))
        self.assertEqual(applied.needs_restart, [])
        (warning,) = events.messages("server")
        self.assertIn("warn: anyone who can reach :8001 (upstream) can serve any endpoint; require tokens", warning)

    def test_changes_are_those_since_the_last_configuration(self) -> None:
        reloader = self.start_protected(ServerConfig())
        changed = ServerConfig(
            grace_period=1.0,
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=_KEY)),
            tenants=(Tenant(id="t", domains=("*.example",)),),
        )
        for _ in range(2):
            applied = reloader.apply(changed)
            self.assertEqual(applied.needs_restart, ["upstream.bind_addr"])
        self.assertEqual(applied.changed, [])
        self.assertEqual(
            reloader.apply(ServerConfig()).changed,
            ["upstream.bind_addr", "upstream.auth.hmac_secret_key", "grace_period", "tenants"],
        )

    def test_broken_certificate_for_connections_between_nodes_changes_nothing(self) -> None:
        folder = Path(self.mktemp())
        folder.mkdir()
        authority = Authority()
        cert, key = authority.write_files(folder, "a.example")
        (folder / "ca.pem").write_bytes(authority.certificate)
        config = ServerConfig(cluster=Cluster(tls=NodeTLS(cert=cert, key=key, root_cas=str(folder / "ca.pem"))))
        reloader = self.start_protected(config)
        Path(cert).write_text("broken")
        error = self.assertRaises(ConfigError, reloader.apply, replace(config, grace_period=1.0))
        self.assertIn("cluster.tls.cert: ", str(error))
        self.assertEqual(reloader.config.grace_period, 60)

    def test_tls_cannot_be_switched_on_or_off(self) -> None:
        secure = ServerConfig(admin=Admin(tls=TLS(cert=("c",), key=("k",))))
        self.assertEqual(fixed_changes(ServerConfig(), secure), ["admin.tls"])
        self.assertEqual(fixed_changes(secure, ServerConfig()), ["admin.tls"])
