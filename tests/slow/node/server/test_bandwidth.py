"""The limits that apply to every tenant, and the limit on bandwidth."""

from __future__ import annotations

from msgspec.structs import replace
from twisted.internet.protocol import DatagramProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentLost
from pico.config.auth import TunnelAuth
from pico.config.cluster import Cluster
from pico.config.listener import ListenerConfig
from pico.config.load import load
from pico.config.proxy import ClientPort, Proxy
from pico.config.server import ServerConfig, tenant_limits
from pico.config.tenants import Tenant, TenantDefaults
from tests.unit.node.server.clusters import LinkedNodes
from tests.unit.node.server.header_verifier import ByHeader
from tests.unit.node.server.network import HalfClosingClient, Service, request_bytes
from tests.unit.node.server.udp_echo import Echo

RATE = 200_000
KEY = TunnelAuth(hmac_secret_key="a secret that is long enough for HS256")
PORTS = Proxy(
    tcp_ports=(ClientPort(port="5432", endpoint_id="f", tenant_id="ours"),),
    udp_ports=(ClientPort(port="5353", endpoint_id="f", tenant_id="ours"),),
)


class OursByDefault(ByHeader):
    """Also accepts an upgraded connection when the node verifies it again, without the request's headers."""

    def verify(self, header):
        return super().verify(lambda name: header(name) or b"ours")


class LimitsTestCase(SynchronousTestCase):
    def start(self, *tenants, **defaults):
        self.net = LinkedNodes()
        self.addCleanup(self.assert_no_timers_are_left)
        self.start_node("node", ServerConfig(proxy=PORTS, tenants=tenants, tenant_defaults=TenantDefaults(**defaults)))

    def start_node(self, name, config):
        self.net.start(name, config=replace(config, cluster=Cluster(node_id=name)), verifier=OursByDefault())

    def assert_no_timers_are_left(self):
        self.net.stop_all()
        self.assertEqual([str(call) for call in self.net.clock.getDelayedCalls()], [])

    def reload(self, **changes):
        reloader = self.net.nodes["node"].service.reloader
        self.assertEqual(reloader.apply(replace(reloader.config, **changes)).needs_restart, [])

    def serve(self, body=b"hello", tenant="ours", endpoint="e"):
        service = Service(body)
        self.net.agent(service, endpoint, tenant=tenant)
        return service

    def get(self, *lines, tenant="ours", endpoint="e", node="node"):
        return self.net.get("/", f"x-piko-tenant-id: {tenant}", *lines, endpoint=endpoint, node=node)

    def assert_rate(self, count, seconds=4, rate=RATE):
        """Check by how much ``count()`` grows in each second."""
        before = count()
        self.net.advance(seconds)
        self.assertApproximates((count() - before) / seconds, rate, rate * 0.02)


class DefaultsTests(LimitsTestCase):
    def test_tenant_overrides_single_limits_and_zero_removes_one(self):
        text = (
            "tenant_defaults: {max_tunnels: 5, max_endpoints: 2, max_bytes_per_second: 1MB}\n"
            "tenants: [{id: acme, max_tunnels: 0, max_endpoints: '', max_bytes_per_second: 2KiB}]"
        )
        limits_of = tenant_limits(load(ServerConfig, yaml_text=text).config)
        self.assertEqual(limits_of("acme"), TenantDefaults(max_endpoints=2, max_bytes_per_second=2048))
        self.assertEqual(limits_of("other"), TenantDefaults(max_tunnels=5, max_endpoints=2, max_bytes_per_second=10**6))
        self.assertEqual(limits_of(""), TenantDefaults())

    def test_id_that_looks_like_a_pattern_causes_a_warning(self):
        loaded = load(ServerConfig, yaml_text='tenants:\n- id: acme\n- id: "*"\n', yaml_source="pico.yaml")
        (warning,) = loaded.warnings
        self.assertRegex(warning, r"^pico.yaml:3: the ID '\*' is not a pattern.* use tenant_defaults$")

    def test_each_tenant_has_its_own_count_of_requests(self):
        self.start(Tenant(id="others", auth=KEY, max_requests_per_second=0), max_requests_per_second=2)
        for tenant, statuses in (("ours", [200, 200, 429]), ("theirs", [200, 200, 429]), ("others", [200] * 3)):
            self.serve(tenant=tenant)
            self.assertEqual([self.get(tenant=tenant).status for _ in range(3)], statuses)
        self.reload(tenant_defaults=TenantDefaults())
        self.assertEqual(self.get().status, 200)

    def test_each_tenant_has_its_own_count_of_tunnels(self):
        self.start(max_tunnels=1)
        for tenant in ("ours", "theirs", "ours"):
            self.serve(tenant=tenant)
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"ours/e": 1, "theirs/e": 1})
        (refused,) = (event for event in self.net.events if isinstance(event, AgentLost))
        self.assertIn("too many tunnels of this tenant", refused.reason)


class BandwidthTests(LimitsTestCase):
    def setUp(self):
        self.start(max_bytes_per_second=RATE)

    def test_downloads_share_the_rate_equally(self):
        self.serve(bytes(1_200_000))
        for count in (1, 3, 100):
            clients = [self.get() for _ in range(count)]
            self.net.advance(1)
            self.assert_rate(lambda clients=clients: sum(len(each.received) for each in clients))
            self.assertGreater(min(len(each.received) for each in clients), 2 * RATE / count)
            self.net.abort_connections("client")

    def test_slowed_response_arrives_whole_even_if_the_service_closes_after_it(self):
        service, body = self.serve(b""), bytes(range(256)) * 1000
        client = self.get()
        self.net.send(service.connections[0], b"HTTP/1.0 200 OK\r\n\r\n" + body)
        service.connections[0].transport.loseConnection()
        self.net.advance(2)
        self.assertTrue(client.received.endswith(body[-100:] + b"\r\n0\r\n\r\n"))

    def test_upload_is_slowed_by_backpressure_and_outlasts_the_timeouts(self):
        service = self.serve(b"")
        self.reload(tenant_defaults=TenantDefaults(max_bytes_per_second=2000))
        head = ("x-piko-tenant-id: ours", "x-pico-endpoint: e")
        client = self.net.request(request_bytes("PUT", "/", *head, body=b"x" * 1_000_000))
        self.net.advance(1)
        self.assert_rate(lambda: len(service.received), 70, 2000)
        self.assertGreater(client.transport.queued, 600_000)
        self.reload(tenant_defaults=TenantDefaults())
        self.net.pump()
        self.net.send(service.connections[0], b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual((client.status, service.received.endswith(b"\r\n\r\n" + b"x" * 1_000_000)), (204, True))

    def test_small_request_overtakes_a_hundred_downloads(self):
        self.serve(bytes(300_000))
        self.serve(bytes(5000), endpoint="f")
        for _ in range(100):
            self.get()
        self.net.advance(1)
        self.assertEqual(len(self.get(endpoint="f").body), 5000)

    def test_many_small_responses_do_not_exceed_the_rate(self):
        self.serve(bytes(4000))
        clients = [self.get() for _ in range(300)]
        self.assert_rate(lambda: sum(len(each.received) for each in clients))

    def test_other_tenants_are_not_affected(self):
        self.reload(tenants=(Tenant(id="others", auth=KEY, max_bytes_per_second=0),))
        for tenant in ("ours", "theirs", "others"):
            self.serve(bytes(2_000_000), tenant)
        ours, theirs, others = (self.get(tenant=tenant) for tenant in ("ours", "theirs", "others"))
        self.assertEqual(len(others.body), 2_000_000)
        self.assert_rate(lambda: len(ours.received) + len(theirs.received), rate=2 * RATE)

    def test_reload_limits_a_transfer_in_progress(self):
        self.reload(tenant_defaults=TenantDefaults())
        service = self.serve(b"")
        client = self.get()
        self.net.send(service.connections[0], b"HTTP/1.1 200 OK\r\nContent-Length: 9999999\r\n\r\n")
        self.reload(tenant_defaults=TenantDefaults(max_bytes_per_second=RATE))
        self.net.send(service.connections[0], bytes(2_000_000))
        self.assert_rate(lambda: len(client.received))

    def test_each_node_on_the_path_applies_its_limit(self):
        self.serve(bytes(2_000_000))
        for name, own, expected in (("unlimited", 0, RATE), ("slower", RATE // 4, RATE // 4)):
            self.start_node(name, ServerConfig(tenant_defaults=TenantDefaults(max_bytes_per_second=own)))
            self.net.tell(name, "node", tenant="ours")
            client = self.get(node=name)
            self.net.advance(0.5)
            self.assert_rate(lambda client=client: len(client.received), rate=expected)
            self.net.abort_connections("client")

    def test_websocket_gets_the_rate_in_both_directions(self):
        service = self.serve(b"")
        client = self.get("Connection: Upgrade", "Upgrade: websocket")
        self.net.send(service.connections[0], b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        for sender in (client, service.connections[0]):
            self.net.send(sender, bytes(2_000_000))
        self.net.advance(0.1)
        self.assert_rate(lambda: len(client.received))
        self.assert_rate(lambda: len(service.received))

    def test_tcp_connection_ends_only_after_all_of_its_data(self):
        service, data = Service(b"", HalfClosingClient), bytes(range(250)) * 2000
        self.net.agent(service, tenant="ours", listener=ListenerConfig(endpoint_id="f", addr="4000", protocol="tcp"))
        ends = [self.net.client(5432, kind=HalfClosingClient), *service.connections]
        for end in ends:
            end.transport.write(data)
            end.transport.loseWriteConnection()
        self.net.advance(0.1)
        self.assert_rate(lambda: sum(len(end.received) for end in ends), 2, 2 * RATE)
        self.assertEqual([end.read_ends for end in ends], [0, 0])
        self.net.advance(1)
        self.assertEqual([(end.received == data, end.read_ends) for end in ends], [(True, 1)] * 2)
        self.assertEqual(self.net.metric("pico_proxy_streams_open"), 0)

    def test_datagrams_above_the_rate_are_dropped_instead_of_delayed(self):
        Echo(self.net.host("service"))
        listener = ListenerConfig(endpoint_id="f", addr="service:5300", protocol="udp")
        self.net.agent(None, tenant="ours", listener=listener)
        sender, answers = DatagramProtocol(), []
        sender.datagramReceived = lambda datagram, address: answers.append(datagram)
        self.net.host("client").listenUDP(0, sender)
        for _ in range(2000):
            sender.transport.write(b"x" * 998, (self.net.host("node").address, 5353))
            self.net.advance(0.002)
        self.net.advance(0.01)
        count = len(answers)
        self.assertApproximates(count * 1000, 4 * RATE, RATE * 0.2)
        self.net.advance(1)
        self.assertEqual(answers, [b"X" * 998] * count)
        self.assertEqual(self.net.metric('pico_proxy_datagrams_dropped_total{reason="limit"}'), 2000 - count)
