"""Services that use TLS themselves, with a whole node in memory. Its own certificates come from another authority."""

from __future__ import annotations

from pathlib import Path
from typing import cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import Factory

from pico.agent.events import AgentConnected
from pico.config.access import AccessRule, EndpointRules
from pico.config.auth import ClientAuth, TunnelAuth
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy, ProxyHTTP, TLSPassthrough
from pico.config.sections import TLS, ClientTLS
from pico.config.server import ServerConfig, Upstream
from pico.config.ssh import SSH
from pico.config.tenants import Tenant
from pico.net.connecting import make_client_endpoint
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, make_trust
from pico.testing import RecordingProtocol
from pico.tunnel.handshake import ProxyAddress
from pico.wire.proxy_protocol import ProxyHeader, ProxyHeaderReader
from tests.log_events import keep_log_events
from tests.unit.net.fakes import EchoFactory
from tests.unit.net.tls import Authority
from tests.unit.node.server.network import PROXY, Network, NodeTestCase, Service, request_bytes
from tests.unit.node.tokens.signed_tokens import SECRET, sign
from tests.unit.wire.client_hellos import openssl_hello

PASSTHROUGH = 8443


class PassthroughTests(NodeTestCase):
    ours, theirs = Authority(), Authority()

    def setUp(self) -> None:
        super().setUp()
        self.folder = Path(self.mktemp())
        self.folder.mkdir()

    def start(self, proxy: Proxy | None = None, **settings: object) -> None:
        """Start a node whose HTTPS port has a certificate for all names of a domain."""
        cert, key = self.ours.write_files(self.folder, "*.example.com")
        proxy = replace(proxy or Proxy(), tls=TLS(cert=(cert,), key=(key,)))
        self.config = ServerConfig(proxy=proxy, **settings)
        self.node = self.net.start_node(self.config)

    def serve(self, host: str, endpoint: str = "e", *, tenant: str = "", proxy_protocol: int = 0) -> EchoFactory:
        """Start an agent, and its service with a certificate for a host."""
        service = EchoFactory()
        listener = ListenerConfig(endpoint_id=endpoint, addr="4000", protocol="tls", proxy_protocol=proxy_protocol)
        secured = self.theirs.secured(service, host, self.net.host("node"))
        token = sign({"pico": {"endpoints": ["*"]}}).decode() if self.config.tenants else ""
        self.net.agent(secured, listener=listener, tenant=tenant, token=token)
        return service

    def dial(self, host: str, authority: Authority, port: int = PROXY) -> Deferred[IProtocol]:
        """Connect as a client that expects a certificate of an authority."""
        ca = self.folder / "ca.pem"
        ca.write_bytes(authority.certificate)
        client = self.net.host("client")
        trust = make_trust(ClientTLS(root_cas=str(ca)), "tls")
        endpoint = TLSEndpoint(make_client_endpoint(client, "node", port), host, client, trust=trust)
        dialled = endpoint.connect(Factory.forProtocol(RecordingProtocol))
        self.net.pump()
        return dialled

    def exchange(self, connected: Deferred[IProtocol], data: bytes) -> bytes:
        client = cast(RecordingProtocol, self.successResultOf(connected))
        assert client.transport is not None
        client.transport.write(data)
        self.net.pump()
        return client.received

    def assert_dropped(self, host: str, port: int = PROXY) -> None:
        self.failureResultOf(self.dial(host, self.theirs, port))

    def test_client_and_service_agree_on_tls_without_the_node(self) -> None:
        self.start()
        self.serve("e.example.com")
        self.assertEqual(self.exchange(self.dial("e.example.com", self.theirs), b"secret"), b"secret")

    def test_other_hosts_of_the_port_are_served_by_http(self) -> None:
        self.start()
        self.net.agent(Service(), "web")
        self.serve("e.example.com")
        request = b"GET / HTTP/1.1\r\nHost: web.example.com\r\n\r\n"
        self.assertIn(b" 200 OK", self.exchange(self.dial("web.example.com", self.ours), request))

    def test_port_can_also_accept_ssh(self) -> None:
        self.start(ssh=SSH(enabled=True))
        for _ in range(2):
            ssh = self.net.request(b"SSH-2.0-test\r\n", PROXY)
            self.assertTrue(ssh.received.startswith(b"SSH-2.0-Pico\r\n"))
            # From now on, the first message of each client is read before TLS.
            self.serve("e.example.com")
        self.assertEqual(self.exchange(self.dial("e.example.com", self.theirs), b"secret"), b"secret")

    def test_what_is_meant_for_a_service_is_never_decrypted_while_its_agent_is_gone(self) -> None:
        self.start()
        self.serve("e.example.com")
        self.net.agents[0].stopService()
        self.net.advance(5)
        self.failureResultOf(self.dial("e.example.com", self.ours))
        # An agent for HTTP has taken over.
        self.net.agent(Service())
        self.successResultOf(self.dial("e.example.com", self.ours))

    def test_endpoint_for_all_hosts_without_one_does_not_get_it_either(self) -> None:
        self.start(Proxy(domains=("*.com",)))
        self.serve("e.example.com", "e.example")
        self.net.agent(Service(), "*.example")
        self.net.agents[0].stopService()
        self.net.advance(5)
        self.failureResultOf(self.dial("e.example.com", self.ours))
        self.successResultOf(self.dial("other.example.com", self.ours))

    def test_nothing_is_decrypted_by_a_node_that_has_just_started_and_knows_no_agent_yet(self) -> None:
        state = str(self.folder / "state")
        self.start(state_dir=state)
        self.serve("e.example.com")
        self.net.advance(2)
        self.net.kill("node")
        self.net = Network()
        self.start(state_dir=state)
        early = self.dial("e.example.com", self.ours)
        self.net.advance(5)
        self.failureResultOf(early)
        self.successResultOf(self.dial("other.example.com", self.ours))

    def test_clients_wait_for_an_agent_that_reconnects(self) -> None:
        self.start()
        self.serve("e.example.com")
        self.net.agents[0].stopService()
        self.net.advance(0.1)
        waiting = self.dial("e.example.com", self.theirs)
        self.assertNoResult(waiting)
        self.serve("e.example.com")
        self.assertEqual(self.exchange(waiting, b"hello"), b"hello")

    def test_request_that_the_node_has_read_is_refused_with_the_reason(self) -> None:
        self.config = ServerConfig()
        self.net.start_node(self.config)
        service = self.serve("e.example.com")
        client = self.net.get()
        self.assertEqual((client.status, client.error[:28]), (421, "this service uses TLS itself"))
        self.assertEqual(service.accepted, [])

    def test_agent_learns_where_clients_reach_its_service(self) -> None:
        passthrough = TLSPassthrough(bind_addr=f":{PASSTHROUGH}")
        for proxy, address in (
            (Proxy(), ProxyAddress()),
            (Proxy(tls_passthrough=passthrough), ProxyAddress(PASSTHROUGH, secure=True, needs="nothing")),
        ):
            self.setUp()
            self.config = ServerConfig(proxy=proxy)
            self.net.start_node(self.config)
            self.serve("e.example.com")
            (connected,) = self.net.events
            assert isinstance(connected, AgentConnected)
            self.assertEqual(connected.proxy, address)

    def test_port_without_a_certificate_accepts_only_such_clients(self) -> None:
        events = keep_log_events(self)
        self.config = ServerConfig()
        self.net.start_node(ServerConfig(proxy=Proxy(tls_passthrough=TLSPassthrough(bind_addr=f":{PASSTHROUGH}"))))
        self.net.agent(Service(), "web")
        self.serve("e.example.com")
        self.assertEqual(self.exchange(self.dial("e.example.com", self.theirs, PASSTHROUGH), b"secret"), b"secret")
        for host in ("web.example.com", "nothing.example.com"):
            failure = self.failureResultOf(self.dial(host, self.ours, PASSTHROUGH), TLSFailed)
            self.assertIn("unrecognized name", failure.getErrorMessage())
        self.assertTrue(self.net.request(request_bytes("GET", "/"), PASSTHROUGH).lost)
        client = self.net.host("client").address
        self.assertEqual(
            events.messages("audit")[-3:],
            [
                f"info: proxy: {client} refused: no endpoint for TLS: web.example.com",
                f"info: proxy: {client} refused: no endpoint for TLS: nothing.example.com",
                f"info: proxy: {client} refused: TLS handshake failed: not TLS",
            ],
        )

    def test_name_has_its_rules_whichever_agent_serves_it(self) -> None:
        rules = EndpointRules(endpoint_id="b.previews", rules=(AccessRule(deny=("everyone",)),))
        self.start(Proxy(domains=("*.example.com",)), access=(rules,))
        service = self.serve("*.previews.example.com", "*.previews")
        self.successResultOf(self.dial("a.previews.example.com", self.theirs))
        self.assert_dropped("b.previews.example.com")
        self.assertEqual(len(service.accepted), 1)

    def test_hosts_of_tenants_lead_to_their_endpoints(self) -> None:
        acme = Tenant(id="acme", domains=("*.acme.com", "shop.customer.org=e"), auth=TunnelAuth(hmac_secret_key=SECRET))
        self.start(Proxy(domains=("*.example.com",)), tenants=(acme,), upstream=Upstream(auth=acme.auth))
        services = {
            "e.example.com": self.serve("e.example.com"),
            "shop.customer.org": self.serve("shop.customer.org", tenant="acme"),
            "a.previews.acme.com": self.serve("*.previews.acme.com", "*.previews", tenant="acme"),
        }
        for host in services:
            self.successResultOf(self.dial(host, self.theirs))
        self.assertEqual([len(service.accepted) for service in services.values()], [1, 1, 1])

    def test_clients_of_one_tenant_keep_out_none_of_others(self) -> None:
        acme = Tenant(id="acme", domains=("*.acme.com",), auth=TunnelAuth(hmac_secret_key=SECRET))
        proxy = Proxy(domains=("*.example.com",), http=ProxyHTTP(max_connections=2))
        self.start(proxy, tenants=(acme,), upstream=Upstream(auth=acme.auth))
        self.serve("e.example.com")
        self.serve("e.acme.com", tenant="acme")
        first, second = (self.successResultOf(self.dial("e.example.com", self.theirs)) for _ in range(2))
        self.assert_dropped("e.example.com")
        self.successResultOf(self.dial("e.acme.com", self.theirs))
        assert isinstance(first, RecordingProtocol)
        assert isinstance(second, RecordingProtocol)
        self.assertEqual((bool(first.lost), bool(second.lost)), (True, False))

    def test_endpoints_for_tls_are_closed_to_all_if_clients_need_a_token(self) -> None:
        client = self.net.host("client").address
        self.start(Proxy(auth=ClientAuth(hmac_secret_key=SECRET)))
        self.serve("e.example.com")
        self.assert_dropped("e.example.com")
        allowed = replace(self.config.proxy, tls_passthrough=TLSPassthrough(allow=(client,)))
        self.node.reloader.apply(replace(self.config, proxy=allowed, protected_mode=False))
        self.successResultOf(self.dial("e.example.com", self.theirs))

    def test_tls_leads_round_no_access_rule(self) -> None:
        self.start()
        self.serve("e.example.com")
        everyone = ("everyone",)
        for rule, refused in (
            (AccessRule(allow=everyone), False),
            (AccessRule(allow=everyone, path=("/open",)), True),
            (AccessRule(password="otter"), True),
            (AccessRule(deny=(self.net.host("client").address,)), True),
        ):
            rules = (EndpointRules(endpoint_id="e", rules=(rule, AccessRule(allow=everyone))),)
            self.node.reloader.apply(replace(self.config, access=rules, protected_mode=False))
            dialled = self.dial("e.example.com", self.theirs)
            if refused:
                self.failureResultOf(dialled)
            else:
                self.successResultOf(dialled)

    def test_service_is_told_the_client_before_tls_begins(self) -> None:
        self.start()
        service = Service(b"")
        listener = ListenerConfig(endpoint_id="e", addr="4000", protocol="tls", proxy_protocol=2)
        self.net.agent(service, listener=listener)
        self.dial("e.example.com", self.theirs)
        reader = ProxyHeaderReader()
        header = reader.receive_data(service.received)
        assert isinstance(header, ProxyHeader)
        assert header.client is not None
        self.assertEqual(header.client[0], self.net.host("client").address)
        self.assertEqual(header.server, (self.net.host("node").address, PROXY))
        self.assertEqual(reader.take_leftover()[:1], b"\x16")

    def test_load_balancer_names_the_client_before_tls_begins_and_the_service_learns_it(self) -> None:
        self.start(proxy_protocol_from=(self.net.host("client").address,))
        service = Service(b"")
        listener = ListenerConfig(endpoint_id="e", addr="4000", protocol="tls", proxy_protocol=1)
        self.net.agent(service, listener=listener)
        header = b"PROXY TCP4 203.0.113.7 198.51.100.1 5000 443\r\n"
        passed, decrypted = (openssl_hello(host, [b"http/1.1"]) for host in (b"e.example.com", b"web.example.com"))
        self.net.request(header + passed)
        self.assertEqual(service.received, header + passed)
        # The answer is a TLS handshake, too.
        self.assertEqual(self.net.request(header + decrypted).received[:1], b"\x16")

    def test_first_message_may_come_in_several_segments(self) -> None:
        self.start()
        service = Service(b"")
        self.net.agent(service, listener=ListenerConfig(endpoint_id="e", addr="4000", protocol="tls"))
        # With keys that resist quantum computers, it does not fit into one.
        hello = openssl_hello(b"e.example.com", [b"h2"])
        self.assertGreater(len(hello), 1460)
        client = self.net.client()
        for start in range(0, len(hello), 500):
            self.assertEqual(service.received, b"")
            self.net.send(client, hello[start : start + 500])
        self.assertEqual(service.received, hello)

    def test_clients_have_a_limited_time_and_number_until_their_first_message(self) -> None:
        self.start(Proxy(http=ProxyHTTP(max_connections=2, read_header_timeout=10)))
        self.serve("e.example.com")
        slow = [self.net.client() for _ in range(3)]
        self.assertEqual([bool(client.lost) for client in slow], [True, False, False])
        for _ in range(9):
            self.net.send(slow[1], b"\x16\x03\x01\x40\x00\x01"[:1])
            self.net.advance(1)
        self.net.advance(2)
        self.assertEqual([bool(client.lost) for client in slow], [True, True, True])

    def test_open_connections_end_with_the_grace_period(self) -> None:
        self.start(grace_period=10.0)
        self.serve("e.example.com")
        client = self.successResultOf(self.dial("e.example.com", self.theirs))
        assert isinstance(client, RecordingProtocol)
        stopped = self.stop(self.node)
        self.net.advance(5)
        self.assertIsNone(client.lost)
        self.net.advance(10)
        self.assertTrue(client.lost)
        self.successResultOf(stopped)
