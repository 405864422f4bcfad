"""Status and metrics of a node and an agent, as operators see them."""

from __future__ import annotations

import random
from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyClass

from pico import __version__
from pico.agent.assembly import make_agent
from pico.agent.options import Runtime
from pico.agent.service import AgentService
from pico.config.agent import AgentConfig, AgentServer
from pico.config.auth import AdminAuth
from pico.config.cluster import Cluster
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy, ProxyHTTP
from pico.config.server import Admin, AdminMetrics, ServerConfig, Upstream
from pico.errors import ListenError
from pico.node.interfaces import ITunnels
from pico.node.server.service import NodeService
from pico.node.upstream.open_tunnels import OpenTunnels
from tests.unit.node.admin.fake_node import Response, fetch
from tests.unit.node.server.clusters import KEY, GossipCluster
from tests.unit.node.server.network import ADMIN, UPSTREAM, Network, Service
from tests.unit.node.tokens.signed_tokens import SECRET, sign

_PIKO_UPGRADE = (
    b"GET /piko/v1/upstream/e HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"x-pico-version: 9\x80\x9b\xe9" + b"9" * 200 + b"\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n"
)


class StatusTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        self.net.advance(1_000_000)
        self.node = self.start_node()
        self.agent_host = self.net.host("agent")
        self.agent_host.listenTCP(4000, Service())
        self.agent = self.make_agent()
        self.agent.privilegedStartService()
        self.agent.startService()
        self.net.pump()

    def start_node(self) -> NodeService:
        return self.net.start_node(
            ServerConfig(
                cluster=Cluster(node_id="n1"),
                proxy=Proxy(http=ProxyHTTP(max_body_bytes=10)),
                upstream=Upstream(max_tunnels=3),
                admin=Admin(max_connections=2, metrics=AdminMetrics(max_endpoints=1, retention=30.0)),
            )
        )

    def make_agent(self) -> AgentService:
        return make_agent(
            AgentConfig(
                connect=Connect(url=("http://node:8001",)),
                listeners=(ListenerConfig(endpoint_id="e", addr="4000"),),
                server=AgentServer(enabled=True),
            ),
            Runtime(self.agent_host, self.agent_host, rng=random.Random(1), time_of_day=self.net.clock.seconds),
        )

    def tearDown(self) -> None:
        for service in (self.agent, self.node):
            if service.running:
                service.stopService()
        self.net.advance(100)
        self.assertEqual(self.net.clock.getDelayedCalls(), [])

    def get(self, endpoint: bytes = b"e", target: bytes = b"/") -> bytes:
        request = b"GET " + target + b" HTTP/1.1\r\nHost: " + endpoint + b".test\r\nConnection: close\r\n\r\n"
        return self.net.request(request).received

    def fetch_from_node(self, path: str) -> Response:
        return fetch(self.net, path)

    def fetch_from_agent(self, path: str) -> Response:
        return fetch(self.net, path, host="agent", port=5000)

    def numbers(self, answer: Response) -> dict[str, float]:
        lines = [line.rpartition(" ") for line in answer.body.decode().splitlines() if not line.startswith("#")]
        return {name: float(value) for name, _, value in lines}

    def test_tunnel_is_listed_with_its_traffic(self) -> None:
        for _ in range(3):
            self.assertIn(b"hello", self.get())
        self.net.clock.advance(5)
        listed = self.fetch_from_node("/status/upstream/tunnels").json
        assert isinstance(listed, dict)
        (tunnel,) = listed["tunnels"]
        self.assertEqual(listed["total"], 1)
        for name, value in {
            "id": 1,
            "endpoint": "e",
            "status": "active",
            "agent_version": __version__,
            "capabilities": ["callers", "go-away", "service-state"],
            "streams": 1,
            "idle_streams": 1,
            "in_flight": 0,
            "requests": 3,
        }.items():
            self.assertEqual(tunnel[name], value, name)
        self.assertRegex(tunnel["agent_addr"], r"^agent:\d+$|^[0-9.]+:\d+$")
        self.assertNotIn("tenant", tunnel)
        # More than the headers of frames.
        self.assertGreater(tunnel["bytes_received"], 150)
        self.assertGreater(tunnel["bytes_sent"], 150)

    def test_tunnel_of_an_unknown_program_is_listed(self) -> None:
        client = self.net.request(_PIKO_UPGRADE, UPSTREAM)
        self.assertIn(b" 101 ", client.received)
        listed = self.fetch_from_node("/status/upstream/tunnels?endpoint=e&after=1").json
        assert isinstance(listed, dict)
        (tunnel,) = listed["tunnels"]
        self.assertEqual((listed["total"], tunnel["id"], tunnel["capabilities"]), (2, 2, []))
        self.assertEqual(tunnel["agent_version"], "9\xe9" + "9" * 60)
        for query, ids in [("limit=1", [1]), ("endpoint=x", []), ("after=2", []), ("", [1, 2])]:
            listed = self.fetch_from_node(f"/status/upstream/tunnels?{query}").json
            assert isinstance(listed, dict)
            self.assertEqual([each["id"] for each in listed["tunnels"]], ids)

    def test_leaving_tunnel_is_marked(self) -> None:
        request = b"GET / HTTP/1.1\r\nHost: e.test\r\nContent-Length: 5\r\n\r\n"
        self.net.request(request)
        self.agent.stopService()
        self.net.pump()
        listed = self.fetch_from_node("/status/upstream/tunnels").json
        assert isinstance(listed, dict)
        self.assertEqual([each["status"] for each in listed["tunnels"]], ["leaving"])
        self.assertEqual(self.fetch_from_node("/status/upstream/endpoints").json, {})

    def test_node_exports_metrics(self) -> None:
        for _ in range(3):
            self.get()
        self.get(b"missing-service")
        self.get(target=b"/_pico/x")
        self.net.request(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n", UPSTREAM)
        numbers = self.numbers(self.fetch_from_node("/metrics"))
        for name, value in {
            'pico_proxy_requests_total{status="200",method="GET"}': 3,
            'pico_proxy_requests_total{status="502",method="GET"}': 1,
            'pico_proxy_failures_total{reason="no backend"}': 1,
            'pico_proxy_refused_requests_total{reason="path"}': 1,
            'pico_proxy_refused_requests_total{reason="method"}': 0,
            "pico_proxy_requests_in_flight": 0,
            "pico_proxy_connections": 0,
            "pico_upstreams_connected_upstreams": 1,
            "pico_upstreams_registered_endpoints": 1,
            "pico_upstreams_upstream_requests_total": 3,
            "pico_upstreams_accepted_total": 1,
            'pico_upstreams_refused_total{status="404",reason="path"}': 1,
            "pico_upstreams_streams": 1,
            "pico_upstreams_streams_opened_total": 1,
            "pico_upstreams_pool_hits_total": 2,
            'pico_upstreams_endpoint_requests_total{tenant="",endpoint="e"}': 3,
            'pico_cluster_nodes{status="active"}': 1,
            "pico_node_ready": 1,
            f'pico_build_info{{version="{__version__}"}}': 1,
        }.items():
            self.assertEqual(numbers.get(name), value, name)
        self.assertNotIn("missing-service", self.fetch_from_node("/metrics").body.decode())
        self.assertIn("process_resident_memory_bytes", numbers)
        self.assertIn('python_gc_collections_total{generation="0"}', numbers)

    def test_refused_bodies_are_counted_by_reason(self) -> None:
        post = b"POST / HTTP/1.1\r\nHost: e.test\r\n"
        self.net.request(post + b"Content-Length: 11\r\n\r\n")
        self.net.request(post + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n")
        numbers = self.numbers(self.fetch_from_node("/metrics"))
        for reason, count in (("too large", 1), ("malformed", 1), ("slow", 0)):
            self.assertEqual(numbers[f'pico_proxy_refused_requests_total{{reason="body {reason}"}}'], count, reason)

    def test_refused_tunnels_are_counted_by_reason(self) -> None:
        upgrade = _PIKO_UPGRADE.replace(b"x-pico-version", b"x")
        self.net.request(upgrade.replace(b"/upstream/e ", b"/upstream/e/f "), UPSTREAM)
        self.net.request(upgrade.replace(b"Version: 13", b"Version: 12"), UPSTREAM)
        self.net.request(b"\x16\x03\r\n\r\n", UPSTREAM)
        for _ in range(3):
            self.net.request(upgrade, UPSTREAM)
        numbers = self.numbers(self.fetch_from_node("/metrics"))
        for status, reason in ((404, "path"), (426, "upgrade"), (400, "malformed"), (503, "full")):
            name = f'pico_upstreams_refused_total{{status="{status}",reason="{reason}"}}'
            self.assertEqual(numbers.get(name), 1, name)

    def test_connections_to_the_admin_port_are_limited(self) -> None:
        self.net.request(_PIKO_UPGRADE.replace(b"/upstream/e ", b"/upstream/f "), UPSTREAM)
        self.assertIn(
            'endpoint_tunnels{tenant="",endpoint="other"} 1.0', self.fetch_from_node("/metrics").body.decode()
        )
        kept = [self.net.client(ADMIN) for _ in range(3)]
        self.assertEqual([client.lost is not None for client in kept], [True, False, False])
        self.agent.stopService()
        self.net.advance(60)
        self.assertNotIn('endpoint_tunnels{tenant="",endpoint="e"}', self.fetch_from_node("/metrics").body.decode())

    def test_agent_exports_metrics_by_endpoint(self) -> None:
        for _ in range(3):
            self.get()
        numbers = self.numbers(self.fetch_from_agent("/metrics"))
        for name, value in {
            'pico_agent_requests_total{status="200",method="GET",endpoint="e"}': 3,
            'pico_agent_requests_in_flight{endpoint="e"}': 0,
            'pico_agent_response_size_bytes_sum{endpoint="e"}': 15,
            'pico_agent_tunnels{endpoint="e"}': 1,
            'pico_agent_reconnects_total{endpoint="e"}': 0,
            'pico_agent_streams{endpoint="e"}': 1,
            'pico_agent_service_dials_total{endpoint="e"}': 1,
            'pico_agent_service_pool_hits_total{endpoint="e"}': 2,
            f'pico_build_info{{version="{__version__}"}}': 1,
        }.items():
            self.assertEqual(numbers.get(name), value, name)

    def test_agent_is_ready_while_its_tunnels_are_connected(self) -> None:
        self.assertEqual(self.fetch_from_agent("/ready").status, 503)
        self.net.advance(1)
        ready = self.fetch_from_agent("/ready")
        assert isinstance(ready.json, dict)
        (state,) = ready.json["endpoints"]
        self.assertEqual((ready.status, state["connected"], state["tunnels"][0]["node"]), (200, True, "n1"))
        self.assertEqual(state["since"], "1970-01-12T13:46:40Z")
        self.node.stopService()
        self.net.advance(5)
        ready = self.fetch_from_agent("/ready")
        assert isinstance(ready.json, dict)
        (state,) = ready.json["endpoints"]
        self.assertEqual((ready.status, state["connected"], state["tunnels"]), (503, False, []))
        self.assertIn("cannot connect to http://node:8001", state["last_error"])
        self.assertEqual(self.fetch_from_agent("/health").status, 200)
        numbers = self.numbers(self.fetch_from_agent("/metrics"))
        self.assertEqual(numbers['pico_agent_disconnects_total{endpoint="e"}'], 1)
        self.assertGreater(numbers['pico_agent_failed_dials_total{endpoint="e"}'], 0)
        self.node = self.start_node()
        self.net.advance(20)
        self.assertEqual(self.fetch_from_agent("/ready").status, 200)
        self.assertEqual(
            self.numbers(self.fetch_from_agent("/metrics"))['pico_agent_reconnects_total{endpoint="e"}'], 1
        )

    def test_stopping_agent_is_not_ready_and_closes_its_port_last(self) -> None:
        self.net.request(b"GET / HTTP/1.1\r\nHost: e.test\r\nContent-Length: 5\r\n\r\n")
        stopped = self.agent.stopService()
        self.net.pump()
        self.assertEqual((self.fetch_from_agent("/ready").status, self.fetch_from_agent("/health").status), (503, 200))
        self.assertNoResult(stopped)
        self.net.advance(100)
        self.successResultOf(stopped)
        self.assertNotIn(5000, self.agent_host.ports)

    def test_port_that_cannot_be_bound_names_its_setting(self) -> None:
        second = self.make_agent()
        error = self.assertRaises(ListenError, second.privilegedStartService)
        self.assertIn("server.bind_addr", str(error))

    def test_open_tunnels_provide_the_interface(self) -> None:
        verifyClass(ITunnels, OpenTunnels)


class ForwardedRequestTests(SynchronousTestCase):
    """Nodes a and b. Operators can only reach the admin port of a."""

    def start(self, admin: Admin, keys: Sequence[bytes] = (KEY,)) -> None:
        self.net = GossipCluster()
        for name, join in (("a", ()), ("b", ("a",))):
            self.net.start(name, *join, keys=keys, admin=admin)
        self.net.advance(2)
        del self.net.host("b").ports[ADMIN]

    def ask(self, path: str, method: str = "GET", *headers: str) -> Response:
        return fetch(self.net, f"{path}?forward=b", method, *headers, host="a")

    def test_request_travels_between_authenticated_nodes(self) -> None:
        self.start(Admin(allow_control_from=("0.0.0.0/0",)))
        own = self.ask("/status/cluster/nodes/local").json
        assert isinstance(own, dict)
        self.assertEqual(own["id"], "b")
        self.assertEqual(self.ask("/drain", "POST").status, 200)
        self.net.advance(1)
        self.assertEqual(self.net.known("a"), {"a": "active", "b": "leaving"})

    def test_other_node_checks_the_token(self) -> None:
        self.start(Admin(auth=AdminAuth(hmac_secret_key=SECRET)))
        token = sign({"pico": {"rights": ["status"]}}).decode()
        self.assertEqual(self.ask("/status/cluster/nodes").status, 401)
        self.assertEqual(self.ask("/status/cluster/nodes", "GET", f"Authorization: Bearer {token}").status, 200)

    def test_without_keys_the_admin_port_is_used(self) -> None:
        self.start(Admin(), keys=())
        answer = self.ask("/health")
        self.assertEqual(answer.status, 502)
        self.assertIn(b"%b:%d: connection was refused" % (self.net.host("b").address.encode(), ADMIN), answer.body)

    def test_token_is_not_sent_to_an_unauthenticated_node(self) -> None:
        self.start(Admin(auth=AdminAuth(hmac_secret_key=SECRET)), keys=())
        token = sign({"pico": {"rights": ["status"]}}).decode()
        answer = self.ask("/status/cluster/nodes", "GET", f"Authorization: Bearer {token}")
        self.assertIn(b"uses TLS or tokens; set cluster.secret_keys", answer.body)
