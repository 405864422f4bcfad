"""A node that requires tokens."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentRefused
from pico.config.auth import AdminAuth, ClientAuth, KeySet, TunnelAuth
from pico.config.proxy import Proxy
from pico.config.server import Admin, ServerConfig, Upstream
from pico.config.tenants import Tenant
from pico.config.text import decode_secret
from pico.errors import ConfigError
from pico.node.server.node import make_server
from pico.node.tokens.keys import sign_token
from tests.log_events import keep_log_events
from tests.scrape import value_of
from tests.unit.node.server.network import ADMIN, Client, Network, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import CLAIMS, NOW, SECRET, jwk_of, pem_of, sign

TOKEN = sign({"pico": {"endpoints": ["e", "f-*"]}}).decode()


class TokensTests(SynchronousTestCase):
    def start(
        self,
        upstream: TunnelAuth = TunnelAuth(),  # noqa: B008 - they are frozen
        proxy: ClientAuth = ClientAuth(),  # noqa: B008
        admin: AdminAuth = AdminAuth(),  # noqa: B008
        tenants: Sequence[Tenant] = (),
    ) -> None:
        self.net = Network()
        self.service = Service()
        host = self.net.host("node")
        config = ServerConfig(
            upstream=Upstream(auth=upstream),
            proxy=Proxy(auth=proxy),
            admin=Admin(auth=admin),
            protected_mode=False,
            tenants=tuple(tenants),
        )
        self.node = make_server(config, host, clock=host, wall_time=lambda: NOW + host.seconds())
        self.node.privilegedStartService()
        self.node.startService()
        self.net.pump()

    def reload(self, config: ServerConfig) -> None:
        self.assertEqual(self.node.reloader.apply(replace(config, protected_mode=False)).needs_restart, [])
        self.net.pump()

    def connect(self, token: str = "", endpoint: str = "e", tenant: str = "") -> str:
        """Start an agent, and return why it was refused."""
        self.net.events.clear()
        self.net.agent(self.service, endpoint, token=token, tenant=tenant)
        refused = [event for event in self.net.events if isinstance(event, AgentRefused)]
        return refused[0].reason if refused else ""

    def get(self, *headers: str, endpoint: str = "e") -> Client:
        return self.net.get("/", *headers, endpoint=endpoint)

    def test_agents_need_a_token_for_their_endpoint(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET))
        for token, endpoint, reason in [
            ("", "e", "401: missing authorization"),
            ("nonsense", "e", "401: invalid token"),
            (sign(key="x" * 32).decode(), "e", "401: invalid token"),
            (sign({"exp": NOW - 1}).decode(), "e", "401: expired token"),
            (sign({"sub": "no endpoints"}).decode(), "e", "401: endpoint not permitted"),
            (sign({"pico": {"rights": ["connect"], "endpoints": ["e"]}}).decode(), "e", "401: not permitted"),
            (TOKEN, "f", "401: endpoint not permitted"),
            (TOKEN, "e", ""),
            (TOKEN, "f-1", ""),
        ]:
            self.assertTrue(self.connect(token, endpoint).startswith(reason), (token, endpoint))
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 1, "f-1": 1})
        self.assertEqual(self.get().body, b"hello")
        self.assertEqual(self.net.metric('pico_upstreams_refused_total{reason="endpoint",status="401"}'), 2)

    def test_secret_is_accepted_with_and_without_what_was_saved_around_it(self) -> None:
        for secret in (f"{SECRET}\n", f"{SECRET} ", f"\ufeff{SECRET}", f'"{SECRET}"'):
            self.start(TunnelAuth(hmac_secret_key=secret))
            for key in (secret, SECRET):
                self.assertEqual(self.connect(sign(key=key).decode()), "", (secret, key))

    def test_secret_need_not_be_text(self) -> None:
        key = bytes(range(128, 160))
        self.start(TunnelAuth(hmac_secret_key=decode_secret(key)))
        self.assertEqual(self.connect(sign(key=key).decode()), "")
        self.assertEqual(self.connect(sign_token(CLAIMS, decode_secret(key))), "")

    def test_tunnel_ends_with_its_token(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET))
        self.assertEqual(self.connect(sign({**CLAIMS, "exp": NOW + 60}).decode()), "")
        self.net.advance(59)
        self.assertEqual(self.get().status, 200)
        self.net.advance(2)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})
        (refused,) = [event for event in self.net.events if isinstance(event, AgentRefused)]
        self.assertTrue(refused.reason.startswith("401: expired token"), refused.reason)

    def test_tunnel_can_outlive_its_token(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET, disable_disconnect_on_expiry=True))
        self.connect(sign({**CLAIMS, "exp": NOW + 60}).decode())
        self.net.advance(61)
        self.assertEqual(self.get().status, 200)

    def test_tenant_with_its_own_keys_decides_whether_tunnels_outlive_their_token(self) -> None:
        theirs = "their-own-secret" * 2
        for stays in (False, True):
            self.start(
                TunnelAuth(hmac_secret_key=SECRET, disable_disconnect_on_expiry=not stays),
                tenants=[
                    Tenant(id="own", auth=TunnelAuth(hmac_secret_key=theirs, disable_disconnect_on_expiry=stays)),
                    Tenant(id="shared"),
                ],
            )
            for tenant, key in ("own", theirs), ("shared", SECRET):
                claims = {"exp": NOW + 60, "pico": {"tenant": tenant, "endpoints": ["e"]}}
                self.assertEqual(self.connect(sign(claims, key=key).decode(), tenant=tenant), "")
            self.net.advance(61)
            self.assertEqual(self.net.status("/status/upstream/endpoints"), {"own/e" if stays else "shared/e": 1})

    def ask_for_upgrade(self, token: bytes, *lines: str) -> Client:
        """Ask for a WebSocket, which the service does not accept yet."""
        self.service.response = b""
        return self.get("Connection: Upgrade", "Upgrade: websocket", f"Authorization: Bearer {token.decode()}", *lines)

    def accept_upgrade(self, client: Client) -> None:
        (connection,) = self.service.connections
        self.net.send(connection, b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        self.assertEqual(client.status, 101)

    def upgrade(self, token: bytes) -> Client:
        """Connect a WebSocket."""
        self.connect()
        client = self.ask_for_upgrade(token)
        self.accept_upgrade(client)
        return client

    def test_websocket_whose_token_becomes_invalid_before_the_service_accepts_it(self) -> None:
        token = sign({**CLAIMS, "exp": NOW + 20})
        for stays, revoked, open_after in [(True, False, True), (False, False, False), (True, True, False)]:
            auth = ClientAuth(hmac_secret_key=SECRET, disable_disconnect_on_expiry=stays)
            self.start(proxy=auth)
            self.connect()
            client = self.ask_for_upgrade(token)
            if revoked:
                self.reload(ServerConfig(proxy=Proxy(auth=auth), revoked_tokens=(str(CLAIMS["sub"]),)))
            else:
                self.net.advance(21)
            self.accept_upgrade(client)
            self.net.advance(1)
            self.assertEqual(client.lost is None, open_after, (stays, revoked))
            # A reload checks all connections again.
            self.reload(ServerConfig(proxy=Proxy(auth=replace(auth, allow_unscoped_tokens=True))))
            self.assertEqual(client.lost is None, open_after, (stays, revoked))

    def test_websocket_of_a_tenant_ends_with_its_token_even_if_tunnels_do_not(self) -> None:
        theirs = TunnelAuth(hmac_secret_key="their-own-secret" * 2, disable_disconnect_on_expiry=True)
        self.start(proxy=ClientAuth(hmac_secret_key=SECRET), tenants=[Tenant(id="own", auth=theirs)])
        token = sign({**CLAIMS, "exp": NOW + 60}, key=theirs.hmac_secret_key)
        self.assertEqual(self.connect(token.decode(), tenant="own"), "")
        client = self.ask_for_upgrade(token, "x-pico-tenant-id: own")
        self.accept_upgrade(client)
        self.net.advance(59)
        self.assertIsNone(client.lost)
        self.net.advance(2)
        self.assertIsNotNone(client.lost)

    def test_websocket_ends_with_its_token(self) -> None:
        for ends in (True, False):
            self.start(proxy=ClientAuth(hmac_secret_key=SECRET, disable_disconnect_on_expiry=not ends))
            client = self.upgrade(sign({**CLAIMS, "exp": NOW + 60}))
            self.net.advance(59)
            self.assertIsNone(client.lost)
            self.net.advance(2)
            self.assertEqual(client.lost is not None, ends)
            self.assertEqual(self.service.connections[0].lost is not None, ends)
            self.assertEqual(self.net.metric("pico_proxy_connections"), 0 if ends else 1)

    def test_clients_need_a_token_for_the_endpoint(self) -> None:
        self.start(proxy=ClientAuth(rsa_public_key=pem_of("RS")))
        self.connect()
        token = sign(CLAIMS, "RS256", "RS").decode()
        for headers, endpoint, status, error in [
            ((), "e", 401, "missing authorization"),
            ((f"Authorization: Bearer {TOKEN}",), "e", 401, "invalid token"),
            ((f"Authorization: Bearer {token}",), "f", 401, "endpoint not permitted"),
        ]:
            client = self.get(*headers, endpoint=endpoint)
            self.assertEqual((client.status, client.error), (status, error))
            self.assertIn(b"\r\nWWW-Authenticate: Bearer\r\n", client.received)
        self.assertIn("alg in its header", json.loads(self.get(f"Authorization: Bearer {TOKEN}").body)["detail"])
        self.assertEqual(self.service.requests, 0)
        self.assertEqual(self.get(f"Authorization: Bearer {token}").body, b"hello")

    def test_token_opens_no_other_site_of_a_web_server_by_its_host(self) -> None:
        """A web server with several sites chooses one by the host, whichever endpoint a header names."""
        own = TunnelAuth(hmac_secret_key="their-own-secret" * 2)
        self.start(
            TunnelAuth(hmac_secret_key=SECRET),
            ClientAuth(hmac_secret_key=SECRET),
            tenants=[Tenant(id="acme", auth=own)],
        )
        everything = sign({"pico": {"endpoints": ["*"]}}).decode()
        for endpoint in ("e", "f-1", "hidden"):
            self.assertEqual(self.connect(everything, endpoint), "")
        of_acme = sign({"pico": {"endpoints": ["e"]}}, key=own.hmac_secret_key).decode()
        for endpoint in ("e", "theirs"):
            token = sign({"pico": {"endpoints": ["*"]}}, key=own.hmac_secret_key).decode()
            self.assertEqual(self.connect(token, endpoint, "acme"), "")
        for host, endpoint, token, tenant, status in (
            ("hidden.example.com", "e", TOKEN, "", 421),
            ("HIDDEN.example.com:80", "e", TOKEN, "", 421),
            ("hidden.example.com", "e", everything, "", 200),
            ("f-1.example.com", "e", TOKEN, "", 200),
            # It names no endpoint that any agent serves, as that of a node.
            ("node.example.com", "e", TOKEN, "", 200),
            ("localhost", "e", TOKEN, "", 200),
            ("theirs.example.com", "e", TOKEN, "", 200),
            ("theirs.example.com", "e", of_acme, "acme", 421),
        ):
            lines = [f"Host: {host}", f"x-pico-endpoint: {endpoint}", f"Authorization: Bearer {token}"]
            lines += [f"x-pico-tenant-id: {tenant}"] if tenant else []
            request = "\r\n".join(["GET / HTTP/1.1", *lines, "", ""])
            self.assertEqual(self.net.request(request.encode()).status, status, (host, endpoint, tenant))

    def test_host_of_an_endpoint_that_is_gone_is_free_again(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET), ClientAuth(hmac_secret_key=SECRET))
        everything = sign({"pico": {"endpoints": ["*"]}}).decode()
        for endpoint in ("e", "former"):
            self.assertEqual(self.connect(everything, endpoint), "")
        lines = "Host: former.example.com", "x-pico-endpoint: e", f"Authorization: Bearer {TOKEN}"
        request = "\r\n".join(["GET / HTTP/1.1", *lines, "", ""]).encode()
        self.assertEqual(self.net.request(request).status, 421)
        self.net.agents[-1].stopService()
        self.net.pump()
        # Its agent may return.
        self.assertEqual(self.net.request(request).status, 421)
        self.net.advance(60)
        self.assertEqual(self.net.request(request).status, 200)

    def test_web_pages_can_send_a_token(self) -> None:
        self.start(proxy=ClientAuth(hmac_secret_key=SECRET))
        self.connect()
        asked = ("x-pico-endpoint: e", "Access-Control-Request-Method: GET", "Access-Control-Request-Headers: a")
        preflight = self.net.request(request_bytes("OPTIONS", "/", *asked))
        self.assertEqual(preflight.status, 204)
        self.assertEqual(self.service.requests, 0)
        refused, answered = self.get(), self.get(f"Authorization: Bearer {TOKEN}")
        self.assertEqual((refused.status, answered.status), (401, 200))
        for each in (preflight, refused, answered):
            self.assertIn(b"\r\nAccess-Control-Allow-Origin: *\r\n", each.received)

    def test_service_does_not_get_the_token(self) -> None:
        self.start(proxy=ClientAuth(hmac_secret_key=SECRET))
        self.connect()
        for name in ("x-pico-authorization", "X-Piko-Authorization"):
            self.get(f"{name}: Bearer {TOKEN}", "Authorization: Basic of-the-service", "X-First: 1")
        self.get(f"Authorization: Bearer {TOKEN}", "X-Second: 1")
        self.assertEqual(self.service.received.count(b"Basic of-the-service"), 2)
        self.assertIn(b"X-Second: 1", self.service.received)
        self.assertNotIn(TOKEN.encode(), self.service.received)

    def test_authorization_passes_if_no_token_is_needed(self) -> None:
        self.start()
        self.connect()
        self.get(f"Authorization: Bearer {TOKEN}")
        self.assertIn(TOKEN.encode(), self.service.received)

    def ask(self, path: str, rights: list[str] | None = None, method: str = "GET") -> int:
        """Send a request to the admin port, with a token unless ``rights`` is missing; return the status."""
        token = sign({"pico": {"rights": rights}}).decode()
        lines = [f"Authorization: Bearer {token}"] if rights is not None else []
        return self.net.request(request_bytes(method, path, *lines), ADMIN).status

    def test_operators_need_a_token_with_the_right(self) -> None:
        self.start(admin=AdminAuth(hmac_secret_key=SECRET))
        for path, rights, status in [
            ("/health", None, 200),
            ("/ready", None, 200),
            ("/ready?x=1", None, 200),
            ("/health?forward=x", None, 401),
            ("/health?forward=x", ["status"], 404),
            ("/metrics", None, 401),
            ("/metrics", ["status"], 200),
            ("/status/cluster/nodes", None, 401),
            ("/status/cluster/nodes", ["serve", "connect", "operate"], 401),
            ("/status/cluster/nodes", ["status"], 200),
            ("/status/cluster/nodes?forward=x", None, 401),
            ("/health/../status/cluster/nodes", None, 401),
            ("/nonsense", None, 401),
        ]:
            self.assertEqual(self.ask(path, rights), status, (path, rights))
        refused = self.net.request(request_bytes("GET", "/metrics", "Authorization: ?").replace(b"?", b"\xff"), ADMIN)
        self.assertEqual(refused.status, 401)
        self.assertIn(b"\r\nWWW-Authenticate: Bearer\r\n", refused.received)
        self.assertEqual(self.ask("/drain", None, "POST"), 401)
        self.assertEqual(self.ask("/health", None, "POST"), 401)
        for path in ("/drain", "/debug/stacks"):
            self.assertEqual(self.ask(path, ["status"], "POST"), 401)
        # The address is checked as well.
        self.assertEqual(self.ask("/drain", ["operate"], "POST"), 403)

    def test_tenant_sees_only_its_own_endpoints_on_the_admin_port(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET), admin=AdminAuth(hmac_secret_key=SECRET))
        for tenant in ("", "acme", "acme2"):
            self.connect(sign({"pico": {"tenant": tenant, "endpoints": ["e", "f"]}}).decode())
        self.connect(sign({"pico": {"tenant": "acme2", "endpoints": ["e", "f"]}}).decode(), "f")

        def ask(path: str, tenant: str, method: str = "GET") -> Client:
            token = sign({"pico": {"tenant": tenant, "rights": ["status", "operate"]}}).decode()
            return self.net.request(request_bytes(method, path, f"Authorization: Bearer {token}"), ADMIN)

        for tenant, endpoints in [
            ("", {"e": 1, "acme/e": 1, "acme2/e": 1, "acme2/f": 1}),
            ("acme", {"acme/e": 1}),
            ("acme2", {"acme2/e": 1, "acme2/f": 1}),
            ("others", {}),
        ]:
            self.assertEqual(json.loads(ask("/status/upstream/endpoints", tenant).body), endpoints)
            self.assertEqual(list(json.loads(ask("/status/proxy/endpoints", tenant).body)), list(endpoints))
            found = json.loads(ask("/status/upstream/tunnels", tenant).body)
            names = ["/".join(filter(None, (each.get("tenant"), each["endpoint"]))) for each in found["tunnels"]]
            self.assertEqual((names, found["total"]), (list(endpoints), len(endpoints)))
        text = ask("/metrics", "acme").body.decode()
        self.assertEqual(value_of(text, 'pico_upstreams_endpoint_tunnels{tenant="acme",endpoint="e"}'), 1)
        samples = [line for line in text.splitlines() if not line.startswith("#")]
        self.assertEqual([line for line in samples if 'tenant="acme"' not in line], [])
        for path, method in [
            ("/status/cluster/nodes", "GET"),
            ("/status/cluster/nodes/local", "GET"),
            ("/status/gossip/nodes/local", "GET"),
            ("/status/upstream/endpoints/", "GET"),
            ("/status/upstream/endpoints?forward=b", "GET"),
            ("/metrics?forward=local", "GET"),
            ("/drain", "POST"),
            ("/debug/stacks", "POST"),
            ("/metrics", "POST"),
        ]:
            self.assertEqual(ask(path, "acme", method).status, 401, path)

    def test_metrics_can_be_public(self) -> None:
        self.start(admin=AdminAuth(hmac_secret_key=SECRET, public_metrics=True))
        self.assertEqual((self.ask("/metrics"), self.ask("/status/cluster/nodes")), (200, 401))

    def test_tokens_of_piko_may_read_the_status_if_they_are_accepted(self) -> None:
        self.start(admin=AdminAuth(hmac_secret_key=SECRET, allow_unscoped_tokens=True))
        request = request_bytes("GET", "/status/cluster/nodes", f"Authorization: Bearer {sign({}).decode()}")
        self.assertEqual(self.net.request(request, ADMIN).status, 200)

    def test_tenant_comes_from_the_token(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET), ClientAuth(hmac_secret_key=SECRET))
        tokens = {
            tenant: sign({"pico": {"tenant": tenant, "endpoints": ["e"]}}).decode() for tenant in ("ours", "theirs")
        }
        self.assertEqual(self.connect(tokens["ours"], tenant="ours"), "")
        self.assertTrue(self.connect(tokens["theirs"], tenant="ours").startswith("401: unknown tenant"))
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"ours/e": 1})
        self.assertEqual(self.get(f"Authorization: Bearer {tokens['ours']}").status, 200)
        self.assertEqual(self.get(f"Authorization: Bearer {tokens['theirs']}").status, 502)

    def test_tenants_have_keys_of_their_own(self) -> None:
        keys = {"ours": "ours" * 10, "theirs": "theirs" * 10}
        tenants = [Tenant(id=name, auth=TunnelAuth(hmac_secret_key=key)) for name, key in keys.items()]
        self.start(proxy=ClientAuth(hmac_secret_key=SECRET), tenants=tenants)
        tokens = {name: sign(key=key).decode() for name, key in keys.items()}
        for tenant, token, reason in [
            ("", tokens["ours"], "401: unknown tenant"),
            ("others", tokens["ours"], "401: unknown tenant"),
            ("theirs", tokens["ours"], "401: invalid token"),
            ("ours", tokens["ours"], ""),
        ]:
            self.assertTrue(self.connect(token, tenant=tenant).startswith(reason), (tenant, reason))
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"ours/e": 1})
        for tenant, token, status in [
            ("ours", tokens["ours"], 200),
            ("theirs", tokens["theirs"], 502),
            ("ours", tokens["theirs"], 401),
            ("", tokens["ours"], 401),
            ("", TOKEN, 502),
        ]:
            client = self.get(f"x-piko-tenant-id: {tenant}", f"Authorization: Bearer {token}")
            self.assertEqual(client.status, status, (tenant, status))

    def test_keys_of_an_issuer_are_fetched(self) -> None:
        self.start(TunnelAuth(jwks=KeySet(endpoint="http://issuer/keys")))
        token = sign(CLAIMS, "ES256", "ES256", kid="a").decode()
        self.assertEqual(self.connect(token), "")
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})
        keys = json.dumps({"keys": [jwk_of("ES256", kid="a")]}).encode()
        self.net.host("issuer").listenTCP(80, Service(keys))
        self.net.advance(30)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 1})

    def test_reload_ends_tunnels_with_revoked_tokens(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET))
        for subject, endpoint in [("one", "e"), ("two", "f")]:
            token = sign({"sub": subject, "pico": {"endpoints": [endpoint]}}).decode()
            self.assertEqual(self.connect(token, endpoint), "")
        self.reload(ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)), revoked_tokens=("one",)))
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"f": 1})

    def test_revoked_subject_is_refused_on_every_port_and_for_every_tenant(self) -> None:
        theirs = "their-own-secret" * 2
        config = ServerConfig(
            upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET)),
            proxy=Proxy(auth=ClientAuth(hmac_secret_key=SECRET)),
            admin=Admin(auth=AdminAuth(hmac_secret_key=SECRET)),
            tenants=(Tenant(id="acme", auth=TunnelAuth(hmac_secret_key=theirs)),),
        )
        self.start(config.upstream.auth, config.proxy.auth, config.admin.auth, config.tenants)
        rights = ["serve", "connect", "status"]
        claims = {"sub": "bolt", "pico": {"endpoints": ["e"], "rights": rights}}
        tokens = [("", sign(claims).decode()), ("acme", sign(claims, key=theirs).decode())]

        def statuses() -> list[int]:
            answers = [
                self.get(f"x-pico-tenant-id: {tenant}", f"Authorization: Bearer {token}") for tenant, token in tokens
            ]
            metrics = request_bytes("GET", "/metrics", f"Authorization: Bearer {tokens[0][1]}")
            return [*(answer.status for answer in answers), self.net.request(metrics, ADMIN).status]

        for tenant, token in tokens:
            self.assertEqual(self.connect(token, tenant=tenant), "")
        self.assertEqual(statuses(), [200, 200, 200])
        self.net.events.clear()
        self.reload(replace(config, revoked_tokens=("bolt",)))
        self.assertEqual(statuses(), [401, 401, 401])
        self.net.advance(2)
        reasons = [event.reason for event in self.net.events if isinstance(event, AgentRefused)]
        self.assertEqual([("is revoked" in reason) for reason in reasons], [True, True], reasons)

    def test_reload_ends_tunnels_that_may_outlive_their_token_only_if_it_is_revoked(self) -> None:
        auth = TunnelAuth(hmac_secret_key=SECRET, disable_disconnect_on_expiry=True)
        self.start(auth)
        self.connect(sign({**CLAIMS, "exp": NOW + 60}).decode())
        self.net.advance(61)
        for revoked, tunnels in ("another", {"e": 1}), (str(CLAIMS["sub"]), {}):
            self.reload(ServerConfig(upstream=Upstream(auth=auth), revoked_tokens=(revoked,)))
            self.assertEqual(self.net.status("/status/upstream/endpoints"), tunnels)

    def test_reload_can_require_tokens_and_stop_that_again(self) -> None:
        self.start()
        self.assertEqual(self.connect(), "")
        self.assertEqual((self.get().status, self.net.admin("/metrics").status), (200, 200))
        secured = ServerConfig(
            proxy=Proxy(auth=ClientAuth(hmac_secret_key=SECRET)),
            admin=Admin(auth=AdminAuth(hmac_secret_key=SECRET)),
            tenants=(Tenant(id="t", auth=TunnelAuth(hmac_secret_key=SECRET)),),
        )
        self.reload(secured)
        self.assertEqual((self.get().status, self.net.admin("/metrics").status), (401, 401))
        self.assertTrue(self.connect().startswith("401: missing authorization"))
        self.reload(ServerConfig())
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})
        self.assertEqual(self.connect(), "")
        self.assertEqual((self.get().status, self.net.admin("/metrics").status), (200, 200))

    def test_reload_keeps_the_keys_of_an_issuer_that_is_down(self) -> None:
        jwks = KeySet(endpoint="http://issuer/keys")
        token = sign(CLAIMS, "ES256", "ES256", kid="a").decode()
        self.start(TunnelAuth(jwks=jwks))
        self.net.host("issuer").listenTCP(80, Service(json.dumps({"keys": [jwk_of("ES256", kid="a")]}).encode()))
        self.connect(token)
        self.net.advance(30)
        self.net.kill("issuer")
        self.reload(ServerConfig(upstream=Upstream(auth=TunnelAuth(jwks=jwks)), revoked_tokens=("x",)))
        self.net.advance(30)
        self.connect(token)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 2})

    def test_reload_uses_another_issuer_once_its_keys_are_known(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET))
        self.assertEqual(self.connect(TOKEN), "")
        self.reload(ServerConfig(upstream=Upstream(auth=TunnelAuth(jwks=KeySet(endpoint="http://issuer/keys")))))
        for _ in range(3):
            self.net.advance(10)
            self.assertEqual(self.connect(TOKEN, "f-1"), "")
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"e": 1, "f-1": 3})
        keys = json.dumps({"keys": [jwk_of("ES256", kid="a")]}).encode()
        self.net.host("issuer").listenTCP(80, Service(keys))
        self.net.advance(30)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})
        self.assertEqual(self.connect(sign(CLAIMS, "ES256", "ES256", kid="a").decode()), "")

    def test_reload_reads_a_key_set_again(self) -> None:
        path = Path(self.mktemp()).absolute()
        keys = [jwk_of("ES256", kid="a"), jwk_of("RS", kid="b")]
        path.write_text(json.dumps({"keys": keys}))
        config = ServerConfig(upstream=Upstream(auth=TunnelAuth(jwks=KeySet(endpoint=f"file://{path}"))))
        self.start(config.upstream.auth)
        for endpoint, name, algorithm, kid in ("e", "ES256", "ES256", "a"), ("f", "RS", "RS256", "b"):
            claims = {"pico": {"endpoints": [endpoint]}}
            self.assertEqual(self.connect(sign(claims, algorithm, name, kid=kid).decode(), endpoint), "")
        path.write_text(json.dumps({"keys": keys[1:]}))
        self.reload(config)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"f": 1})

    def test_revocation_does_not_wait_for_an_issuer(self) -> None:
        down = TunnelAuth(jwks=KeySet(endpoint="http://issuer/keys"))
        own = Tenant(id="own", auth=TunnelAuth(hmac_secret_key=SECRET))
        for before in (TunnelAuth(hmac_secret_key="x" * 32), down):
            self.start(before, tenants=[own])
            for subject, endpoint in [("one", "e"), ("two", "f")]:
                token = sign({"sub": subject, "pico": {"endpoints": [endpoint]}}).decode()
                self.assertEqual(self.connect(token, endpoint, "own"), "")
            self.reload(ServerConfig(upstream=Upstream(auth=down), tenants=(own,), revoked_tokens=("one",)))
            self.assertEqual(self.net.status("/status/upstream/endpoints"), {"own/f": 1})

    def test_reload_replaces_settings_that_wait_for_an_issuer(self) -> None:
        self.start(TunnelAuth(hmac_secret_key=SECRET))
        self.assertEqual(self.connect(TOKEN), "")
        self.reload(ServerConfig(upstream=Upstream(auth=TunnelAuth(jwks=KeySet(endpoint="http://issuer/keys")))))
        self.reload(ServerConfig(upstream=Upstream(auth=TunnelAuth(hmac_secret_key=SECRET, issuer="us"))))
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {})
        self.net.advance(30)
        self.assertTrue(self.connect(TOKEN).startswith("401: invalid token"))

    def test_unusable_settings_are_refused(self) -> None:
        for auth, problem in [
            (ClientAuth(issuer="https://issuer"), "proxy.auth: has no key"),
            (ClientAuth(rsa_public_key="key"), "proxy.auth.rsa_public_key: not a public key"),
            (ClientAuth(hmac_secret_key="s", jwks=KeySet(endpoint="file:///x")), "cannot be combined"),
        ]:
            with self.assertRaisesRegex(ConfigError, problem):
                self.start(proxy=auth)
        with self.assertRaisesRegex(ConfigError, r"tenants\[0\].auth: has no key, so no agent can prove"):
            self.start(tenants=[Tenant(id="a")])
        self.start()
        with self.assertRaisesRegex(ConfigError, "revoked_tokens: has no effect, because no port requires tokens"):
            self.reload(ServerConfig(revoked_tokens=("x",)))

    def test_weak_settings_are_reported(self) -> None:
        log = keep_log_events(self)
        self.start(TunnelAuth(jwks=KeySet(endpoint="http://issuer/keys")), ClientAuth(hmac_secret_key="x" * 31))
        messages = log.messages("auth")
        self.assertTrue(any("proxy.auth.hmac_secret_key has 31 bytes" in message for message in messages), messages)
        self.assertTrue(any("upstream.auth.jwks.endpoint has no TLS" in message for message in messages), messages)
