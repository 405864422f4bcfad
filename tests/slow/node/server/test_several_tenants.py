"""One credential for several tenants, over HTTP, WebSockets and SSH, with complete nodes."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.config.agent import AgentConfig
from pico.config.auth import TunnelAuth
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.ssh import SSH
from pico.config.tenants import Tenant
from pico.node.grants import EVERY_TENANT, Grant
from tests.unit.node.server.network import UPSTREAM, Service
from tests.unit.node.server.private_case import PROXY, PrivateTestCase, Uses, bearer, get
from tests.unit.node.server.udp_echo import UPGRADE
from tests.unit.node.ssh import clients as ssh
from tests.unit.node.tokens.signed_tokens import sign

ALL, PORT, OWN_KEY = {"all": True}, 22, "the key with which initech signs its own tokens"
TENANTS = ("acme", "globex", "Müller GmbH", "")


def token(tenant=ALL, rights="connect", **claims):
    return bearer(tenant, rights, **claims).rpartition(" ")[2]


class SeveralTenantsTestCase(PrivateTestCase):
    """Each tenant serves web and db on the node a, and so does an agent without a tenant."""

    def setUp(self):
        super().setUp()
        self.keys = Path(self.mktemp()).absolute()
        self.keys.write_text("")
        self.keys.chmod(0o600)
        tenants = (
            Tenant(id="acme", domains=("*.acme.example.com",)),
            Tenant(id="initech", auth=TunnelAuth(hmac_secret_key=OWN_KEY)),
        )
        server = SSH(bind_addr=f":{PORT}", authorized_keys=str(self.keys))
        self.net = self.make_fleet("ab", proxy=replace(PROXY, tcp_ports=(), udp_ports=()), tenants=tenants, ssh=server)
        self.services = {tenant: Service() for tenant in TENANTS}
        for number, (tenant, service) in enumerate(self.services.items()):
            host = self.net.host(f"device-{number}")
            host.listenTCP(4000, service)
            connect = Connect(url=(f"http://a:{UPSTREAM}",), token=token(tenant, "serve", sub="agent"))
            listeners = (
                ListenerConfig(endpoint_id="web", addr="4000"),
                ListenerConfig(endpoint_id="db", addr="4000", protocol="tcp"),
            )
            config = AgentConfig(connect=connect, listeners=listeners)
            make_agent(config, Runtime(host, host), Observers(self.net.events.append)).startService()
        self.net.advance(3)

    def reached(self):
        """Return the tenants whose services have received something since the last call."""
        sizes = {tenant: len(service.received) for tenant, service in self.services.items()}
        before, self.sizes = getattr(self, "sizes", dict.fromkeys(TENANTS, 0)), sizes
        return [tenant for tenant in TENANTS if sizes[tenant] > before[tenant]]

    def call(self, *lines, host="node"):
        return self.net.request(get(host, "x-pico-endpoint: web", *lines), node="b")


class TokenTests(SeveralTenantsTestCase):
    def test_token_reaches_the_tenant_that_is_named_and_no_other(self):
        for tenant, name in (("acme", "acme"), ("globex", "globex"), ("Müller GmbH", "/M%C3%BCller%20GmbH")):
            self.assertEqual(self.call(bearer(ALL), f"x-pico-tenant-id: {name}").status, 200)
            self.assertEqual(self.reached(), [tenant])

    def test_missing_or_wrong_name_reaches_no_service(self):
        for name in ("", "Acme", "*", "unknown", "/", "/%FF", "/acme%2F"):
            for claim in (ALL, ["acme", "globex", ""], {"all": False}, []):
                self.assertIn(self.call(bearer(claim), f"x-pico-tenant-id: {name}").status, (401, 502))
                self.assertEqual(self.reached(), [], (name, claim))

    def test_request_that_names_a_tenant_never_falls_back_to_another(self):
        forged = bearer(ALL)[:-4] + "AAAA"
        for lines in ([], [forged], ["Authorization: Basic eDp5"], [bearer("")], [bearer("acme")]):
            self.assertEqual(self.call(*lines, "x-pico-tenant-id: globex").status, 502)
        self.call(bearer(ALL), "x-pico-tenant-id: globex", host="web.acme.example.com")
        self.assertEqual(self.reached(), [])

    def test_service_never_gets_the_token_even_if_it_is_not_needed_or_has_expired(self):
        for claims in ({}, {"exp": 1}):
            line = bearer(ALL, **claims)
            for lines in ([line], [f"x-pico-{line}"], [line, "x-pico-authorization: Bearer other"]):
                self.assertEqual(self.call(*lines, host="web.acme.example.com").status, 200)
        self.assertNotIn(b"Bearer", self.services["acme"].received)

    def test_service_gets_its_own_token_beside_it(self):
        self.call(f"x-pico-{bearer(ALL)}", "x-pico-tenant-id: globex", "Authorization: Bearer a.b.c")
        self.assertEqual(self.services["globex"].received.count(b"Bearer"), 1)
        self.assertIn(b"Authorization: Bearer a.b.c", self.services["globex"].received)

    def test_token_neither_serves_nor_operates(self):
        lines = [bearer(ALL, "serve connect status operate fleet"), "x-pico-tenant-id: acme"]
        tunnel = self.net.request(get("a", *lines, *UPGRADE, path="/piko/v1/upstream/web"), UPSTREAM, node="a")
        self.assertEqual(tunnel.status, 401)
        self.assertIn(b"can never serve", tunnel.received)
        for method, path in (("GET", "/status/tokens"), ("GET", "/metrics"), ("POST", "/tokens/revoke?subject=x")):
            self.assertEqual(self.net.api(method, path, None, *lines, token="").status, 401)

    def test_key_of_a_tenant_cannot_sign_one(self):
        signed = sign({"pico": {"tenant": ALL, "endpoints": ["*"]}}, key=OWN_KEY).decode()
        for name in ("acme", "initech"):
            self.call(f"Authorization: Bearer {signed}", f"x-pico-tenant-id: {name}")
        self.assertEqual(self.reached(), [])

    def test_revoking_its_subject_without_a_tenant_closes_its_connections_and_says_why(self):
        lines = [bearer(ALL), *UPGRADE, "x-pico-capabilities: half-close"]
        clients = [
            self.net.request(get("node", *lines, f"x-pico-tenant-id: {name}", path="/_pico/v1/tcp/db"), node="b")
            for name in ("acme", "globex")
        ]
        self.net.api("POST", "/tokens/revoke?subject=support-7&tenant=acme")
        self.net.advance(3)
        self.assertEqual([(client.status, bool(client.lost)) for client in clients], [(101, False)] * 2)
        self.net.api("POST", "/tokens/revoke?subject=support-7")
        self.net.advance(3)
        for client in clients:
            self.assertTrue(client.lost)
            self.assertIn(b"cut: invalid token: an operator has revoked it", client.received)


class SSHTests(SeveralTenantsTestCase):
    def log_in(self, password="", *, options="", **more):
        keys = []
        if options:
            keys = [ssh.make_key()]
            self.authorize(f"{options} {keys[0].public().toString('openssh').decode()} analyst")
        client = ssh.Client(keys=keys, passwords=[password.encode()] if password else [], **more)
        return ssh.log_in(self.net, client, "b", PORT)

    def authorize(self, line):
        self.keys.write_text(line)
        self.net.machines["b"].reload()
        self.net.pump()

    def reach(self, client, host):
        """Return the tenants that data for a host arrives at, or why the channel is refused."""
        channel = ssh.open_direct(self.net, client, host)
        if channel.is_open:
            channel.write(b"x")
            self.net.pump()
        return self.reached() or channel.refusal

    def test_last_label_is_always_the_tenant(self):
        client = self.log_in(token())
        for host, tenant in (("db.acme", "acme"), ("DB.Globex.", "globex"), ("Müller GmbH/db", "Müller GmbH")):
            self.assertEqual(self.reach(client, host), [tenant])
        self.assertIn("the token is for several tenants; name one", self.reach(client, "db"))
        self.assertIn("no available upstreams", self.reach(client, "db.acme.globex"))

    def test_capitals_do_not_lead_to_a_tenant_while_its_namesake_exists(self):
        self.net.member("idle", tenant="Globex")
        self.net.advance(7)
        client = self.log_in(token())
        self.assertIn("ambiguous tenant", self.reach(client, "db.Globex"))
        self.assertEqual([self.reach(client, host) for host in ("DB.globex", "globex/db")], [["globex"]] * 2)

    def test_node_dials_no_address(self):
        client = self.log_in(token())
        for host in ("device-0", self.net.host("device-0").address, "localhost", "::1", "", "/run/x", "a/b/c", "\x1b"):
            self.assertIsInstance(self.reach(client, host), str)
        self.assertFalse(client.lost)

    def test_single_label_is_an_endpoint_of_the_only_tenant(self):
        for tenant in TENANTS:
            self.assertEqual(self.reach(self.log_in(token(tenant)), "db"), [tenant])
        self.assertIn("unknown tenant", self.reach(self.log_in(token("acme")), "db.globex"))
        self.assertEqual(self.reach(self.log_in(options='connect="globex/d*"'), "db"), ["globex"])
        client = self.log_in(options='connect="acme/db",connect="globex/web"')
        self.assertIn("unknown tenant", self.reach(client, "db"))
        self.assertIn("endpoint not permitted", self.reach(client, "db.globex"))
        self.assertEqual(self.reach(client, "db.acme"), ["acme"])

    def test_credentials_that_serve_gain_nothing(self):
        self.assertIn("does not contain 'connect'", self.reach(self.log_in(token("acme", "serve")), "db.acme"))
        self.assertIn("your key has no", self.reach(self.log_in(options='tenant="acme",permitopen="db:22"'), "db.acme"))

    def test_credentials_that_connect_serve_only_with_permitlisten(self):
        for arguments, serves in (
            ({"password": token()}, False),
            ({"options": 'restrict,connect="acme/db"'}, False),
            ({"options": 'connect="acme/db",permitlisten="shop:80"'}, True),
        ):
            client = self.log_in(**arguments, forwards=[("shop", 80)])
            self.net.advance(3)
            self.assertEqual(client.forwarded == [b""], serves, arguments)

    def test_removing_a_key_or_revoking_a_token_closes_the_channels(self):
        clients = [self.log_in(token()), self.log_in(options='connect="acme/db"')]
        channels = [ssh.open_direct(self.net, client, "db.acme") for client in clients]
        self.authorize("")
        self.assertEqual([each.is_open for each in channels], [True, False])
        self.net.api("POST", "/tokens/revoke?subject=support-7")
        self.net.advance(3)
        self.assertEqual([each.lost for each in clients], [True, True])
        self.assertTrue(all(each.lost for each in self.services["acme"].connections))

    def test_channel_that_is_not_read_does_not_hold_up_the_others(self):
        client = self.log_in(token())
        slow, fast = (ssh.open_direct(self.net, client, "db.acme") for _ in "12")
        slow.reads = False
        for connection in self.services["acme"].connections[-2:]:
            self.net.send(connection, b"x" * 3_000_000)
        self.assertEqual((len(slow.received) < 1_000_000, len(fast.received)), (True, 3_000_000))

    def test_end_of_a_response_waits_for_its_reader(self):
        client = self.log_in(token())
        channel = ssh.open_direct(self.net, client, "db.acme")
        channel.reads = False
        service = self.services["acme"].connections[-1]
        self.net.send(service, b"x" * 150_000)
        client.connection.sendEOF(channel)
        service.transport.loseConnection()
        self.net.advance(300)
        self.assertLess(len(channel.received), 150_000)
        channel.reads = True
        client.connection.adjustWindow(channel, 1_000_000)
        self.net.advance(1)
        self.assertEqual((len(channel.received), channel.events[-1]), (150_000, "closed"))

    def test_client_that_only_connects_may_stop_reading_its_connection(self):
        client = self.log_in(token())
        client.transport.pauseProducing()
        self.net.advance(300)
        client.transport.resumeProducing()
        self.assertEqual(self.reach(client, "db.acme"), ["acme"])

    def test_client_is_disconnected_if_its_only_channel_leads_to_its_standard_streams_and_is_cut(self):
        for origins, is_disconnected in (([65535], True), ([1], False), ([1, 65535], False)):
            client = self.log_in(token())
            channels = [ssh.open_direct(self.net, client, "db.acme", origin) for origin in origins]
            self.services["acme"].connections[-1].transport.abortConnection()
            self.net.advance(1)
            self.assertEqual(("was cut" in client.reason, channels[-1].is_open), (is_disconnected, False))

    def test_password_that_openssh_has_cut_off_is_explained(self):
        client = self.log_in(token(padding="x" * 1000)[:1023])
        self.assertIn("too long for ssh", client.banners[0])

    def test_session_of_a_client_that_only_connects_stays_open(self):
        client = self.log_in(token(), session=ssh.Session("", True))
        self.net.advance(30)
        self.assertIn("ssh -N -L", client.session.shown)
        self.assertEqual(self.reach(client, "db.acme"), ["acme"])

    def test_node_that_drains_waits_for_the_channels(self):
        client = self.log_in(token())
        channel = ssh.open_direct(self.net, client, "db.acme")
        self.net.machines["b"].processes[-1].service.stopService()
        self.net.advance(3)
        self.assertTrue(channel.is_open)
        channel.loseConnection()
        self.net.advance(1)
        self.assertIn("shutting down", client.reason)

    def test_use_of_a_private_endpoint_is_recorded_for_the_tenant_that_was_reached(self):
        listeners = (ListenerConfig(endpoint_id="erp", addr="4000", protocol="tcp"),)
        self.start_agent("hq", Service(), listeners, private=True)
        uses = Uses(self.net.machines["b"].processes[-1].service.private_uses)
        for client in (self.log_in(token()), self.log_in(options='connect="acme/erp"')):
            ssh.open_direct(self.net, client, "erp.acme")
        self.assertEqual(
            [(use.key.name, use.subject) for _, use in uses.seen], [("acme/erp", "support-7"), ("acme/erp", "analyst")]
        )

    def test_ecdsa_host_key_is_only_for_clients_without_ed25519(self):
        for algorithms, kind in (
            ([b"ecdsa-sha2-nistp256", b"ssh-ed25519"], "Ed25519"),
            ([b"ssh-rsa", b"ecdsa-sha2-nistp256"], "EC"),
        ):
            client = ssh.Client(passwords=[token().encode()])
            client.supportedPublicKeys = algorithms
            self.assertTrue(ssh.log_in(self.net, client, "b", PORT).logged_in)
            self.assertEqual(client.host_key_type, kind)


class TenantSetTests(SynchronousTestCase):
    def test_grant_covers_endpoints_only_if_it_has_all_of_them(self):
        grant = Grant(EVERY_TENANT, ("db", "web"), frozenset())
        self.assertEqual([grant.covers("acme", each) for each in (["db", "web"], ["db", "ssh"])], [True, False])

    def test_all_tenants_include_no_text_that_cannot_be_a_tenant(self):
        self.assertEqual([each for each in ("acme", "a/b", "a\nb", "a" * 300) if each in EVERY_TENANT], ["acme"])
