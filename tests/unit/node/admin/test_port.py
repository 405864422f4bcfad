"""Tests for :mod:`pico.node.admin.port`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.base.metrics import Metrics
from pico.base.names import EndpointKey, TenantId
from pico.node.admin.port import DEFAULT_TUNNELS, MAX_KEYS, MAX_TUNNELS, make_admin_site
from pico.node.interfaces import IGossipView, INodeView, ITunnels
from pico.testing import MemoryNetwork
from tests.unit.node.admin.fake_node import FakeNode, Response, fetch, serve, tunnel

ROUTES = (
    "/health",
    "/ready",
    "/metrics",
    "/status/cluster/nodes",
    "/status/cluster/nodes/local",
    "/status/cluster/nodes/n2",
    "/status/gossip/nodes",
    "/status/gossip/nodes/n1",
    "/status/upstream/endpoints",
    "/status/upstream/tunnels",
    "/status/proxy/endpoints",
)


class AdminPortTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.node = FakeNode()
        self.metrics = Metrics()
        self.metrics.counter("pico_a", "A.").value += 1
        site = make_admin_site(
            self.node, self.node, self.node, self.metrics, clock=self.network.clock, time_of_day=lambda: 1_000_000_000.0
        )
        serve(self.network, site)

    def fetch(self, path: str, method: str = "GET", *headers: str) -> Response:
        return fetch(self.network, path, method, *headers)

    def test_fake_node_implements_the_interfaces(self) -> None:
        verifyObject(INodeView, self.node)
        verifyObject(ITunnels, self.node)
        verifyObject(IGossipView, self.node)

    def test_ready_depends_on_the_node_and_health_does_not(self) -> None:
        self.assertEqual((self.fetch("/health").status, self.fetch("/ready").status), (200, 200))
        self.node.ready = False
        self.assertEqual((self.fetch("/health").status, self.fetch("/ready").status), (200, 503))

    def test_nodes_are_listed_with_counts(self) -> None:
        response = self.fetch("/status/cluster/nodes")
        self.assertEqual(
            response.body,
            b'[{"id":"n1","status":"active","proxy_addr":"10.0.0.9:8000","admin_addr":"10.0.0.9:8002",'
            b'"endpoints":2,"upstreams":3},'
            b'{"id":"n2","status":"unreachable","proxy_addr":"10.0.0.8:8000","admin_addr":"10.0.0.8:8002",'
            b'"endpoints":0,"upstreams":0}]\n',
        )

    def test_node_is_found_by_id_and_as_local(self) -> None:
        local = (
            b'{"id":"n1","status":"active","proxy_addr":"10.0.0.9:8000","admin_addr":"10.0.0.9:8002",'
            b'"endpoints":{"e":2,"f":1}}\n'
        )
        self.assertEqual(self.fetch("/status/cluster/nodes/local").body, local)
        self.assertEqual(self.fetch("/status/cluster/nodes/n1").body, local)
        other = self.fetch("/status/cluster/nodes/n2").json
        self.assertEqual(other["id"] if isinstance(other, dict) else other, "n2")

    def test_unknown_node_is_not_found(self) -> None:
        response = self.fetch("/status/cluster/nodes/n3")
        detail = "no node n3 is known here; /status/cluster/nodes lists them"
        self.assertEqual((response.status, response.json), (404, {"error": "not found", "detail": detail}))
        long = self.fetch("/status/cluster/nodes/" + "x" * 5000)
        self.assertEqual(long.status, 404)
        self.assertLess(len(long.body), 300)

    def test_gossip_nodes_are_sorted_by_id(self) -> None:
        self.assertEqual(
            self.fetch("/status/gossip/nodes").body,
            b'[{"id":"n1","addr":"10.0.0.9:8003","version":7,"left":false,"unreachable":false,'
            b'"expiry":"0001-01-01T00:00:00Z"},'
            b'{"id":"n2","addr":"10.0.0.8:8003","version":9,"left":false,"unreachable":true,'
            b'"expiry":"2001-09-09T01:47:10Z"},'
            b'{"id":"n3","addr":"10.0.0.7:8003","version":9,"left":true,"unreachable":false,'
            b'"expiry":"2001-09-09T01:47:40Z"}]\n',
        )

    def test_gossip_node_lists_its_keys(self) -> None:
        local = (
            b'{"id":"n1","addr":"10.0.0.9:8003","version":7,"left":false,"unreachable":false,'
            b'"expiry":"0001-01-01T00:00:00Z","Entries":['
            b'{"key":"proxy_addr","value":"10.0.0.9:8000","version":3,"internal":false,"deleted":false},'
            b'{"key":"endpoint:e","value":"","version":7,"internal":false,"deleted":true}]}\n'
        )
        for name in ("local", "n1"):
            self.assertEqual(self.fetch(f"/status/gossip/nodes/{name}").body, local)
        unknown = self.fetch("/status/gossip/nodes/n4")
        detail = "no node n4 is known here; /status/gossip/nodes lists them"
        self.assertEqual((unknown.status, unknown.json), (404, {"error": "not found", "detail": detail}))

    def test_keys_are_paged(self) -> None:
        for query, versions, total in (
            ("limit=1", [3], 2),
            ("after=2", [3, 7], None),
            ("after=3", [7], 2),
            ("after=3&limit=1", [7], 2),
            ("after=7", [], 2),
        ):
            found = self.fetch(f"/status/gossip/nodes/n2?{query}").json
            assert isinstance(found, dict)
            self.assertEqual(([each["version"] for each in found["Entries"]], found.get("Total")), (versions, total))
        for query in ("limit=x", "limit=0", f"limit={MAX_KEYS + 1}", "after=-1"):
            self.assertEqual(self.fetch(f"/status/gossip/nodes/n2?{query}").status, 400)

    def test_endpoints_have_counts_and_addresses(self) -> None:
        self.assertEqual(self.fetch("/status/upstream/endpoints").body, b'{"e":2,"f":1}\n')
        self.assertEqual(self.fetch("/status/proxy/endpoints").body, b'{"e":["10.0.0.1:1","10.0.0.1:2"]}\n')

    def test_tunnels_are_paged_and_filtered(self) -> None:
        response = self.fetch("/status/upstream/tunnels").json
        assert isinstance(response, dict)
        self.assertEqual((response["total"], [tunnel["id"] for tunnel in response["tunnels"]]), (12, [1, 2]))
        self.fetch("/status/upstream/tunnels?endpoint=my%20e&limit=2&after=17")
        self.assertEqual(self.node.asked, [(None, 0, DEFAULT_TUNNELS), ("my e", 17, 2)])

    def test_tunnel_has_all_its_details(self) -> None:
        details = (
            b'"endpoint":"e",%s"agent_addr":"10.0.0.1:4","agent_version":"0.1.0","capabilities":["go-away"],'
            b'"since":"2001-09-09T01:45:10Z","rtt_ms":%s,"streams":3,"idle_streams":2,"in_flight":1,"requests":7,'
            b'"bytes_received":100,"bytes_sent":200,"peak_bytes_received_per_second":0,"peak_bytes_sent_per_second":0}'
        )
        for status, expected in (
            (tunnel(4), details % (b'"status":"active",', b"12.5")),
            (
                tunnel(4, key=EndpointKey(TenantId("t"), "e"), leaving=True, rtt=None),
                details % (b'"tenant":"t","status":"leaving",', b"null"),
            ),
        ):
            self.node.found = [status]
            self.assertIn(expected, self.fetch("/status/upstream/tunnels").body)

    def test_invalid_argument_is_a_bad_request(self) -> None:
        limit = f"limit must be a number from 1 to {MAX_TUNNELS}"
        for query, detail in [
            ("limit=0", limit),
            (f"limit={MAX_TUNNELS + 1}", limit),
            ("limit=-1", limit),
            ("limit=x", limit),
            ("limit=", limit),
            ("limit=%D9%A1", limit),
            ("limit=" + "9" * 5000, limit),
            ("after=-1", f"after must be a number from 0 to {2**63}"),
        ]:
            response = self.fetch(f"/status/upstream/tunnels?{query}")
            self.assertEqual((response.status, response.json), (400, {"error": "invalid argument", "detail": detail}))
        self.assertEqual(self.node.asked, [])

    def test_largest_response_is_small_when_compressed(self) -> None:
        self.node.found = [tunnel(number, "e" * 255) for number in range(MAX_TUNNELS)]
        response = self.fetch(f"/status/upstream/tunnels?limit={MAX_TUNNELS}", "GET", "Accept-Encoding: gzip")
        self.assertEqual((response.status, response.headers["content-encoding"]), (200, "gzip"))
        self.assertLess(len(response.body), 300_000)

    def test_metrics_have_two_formats(self) -> None:
        response = self.fetch("/metrics")
        self.assertEqual(response.headers["content-type"], "text/plain; version=0.0.4; charset=utf-8")
        self.assertIn(b"pico_a_total 1.0\n", response.body)
        response = self.fetch("/metrics", "GET", "Accept: application/openmetrics-text; version=1.0.0")
        self.assertEqual(response.headers["content-type"], "application/openmetrics-text; version=1.0.0; charset=utf-8")
        self.assertTrue(response.body.endswith(b"pico_a_total 1.0\n# EOF\n"))

    def test_every_route_answers_head_like_get(self) -> None:
        for path in ROUTES:
            asked, headed = self.fetch(path), self.fetch(path, "HEAD")
            self.assertEqual((headed.status, headed.body), (200, b""), path)
            self.assertEqual(headed.headers["content-length"], str(len(asked.body)), path)
            self.assertEqual(headed.headers["content-type"], asked.headers["content-type"], path)

    def test_every_route_refuses_post(self) -> None:
        for path in ROUTES:
            response = self.fetch(path, "POST")
            self.assertEqual((response.status, response.headers["allow"]), (405, "GET, HEAD"), path)

    def test_unknown_path_is_not_found_with_a_hint(self) -> None:
        response = self.fetch("/status/upstream/tunnel")
        self.assertEqual(
            (response.status, response.json),
            (404, {"error": "not found", "detail": "did you mean /status/upstream/tunnels?"}),
        )
