"""Tenants with the same endpoint name at one node."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.agent.events import AgentConnected, AgentRefused
from pico.agent.service import AgentService
from pico.base.names import DEFAULT_TENANT, EndpointKey, TenantId
from pico.config.server import ServerConfig, Upstream
from pico.node.interfaces import Identity, IVerifier
from pico.node.server.verifiers import AllowAll
from pico.node.tokens.verify import Endpoints
from tests.unit.node.server.header_verifier import ByHeader
from tests.unit.node.server.network import Client, Network, Service, request_bytes


class SeamTests(SynchronousTestCase):
    def test_verifier_provides_the_interface(self) -> None:
        verifyObject(IVerifier, ByHeader())

    def test_identity_allows_listed_endpoints_or_all(self) -> None:
        granted = ByHeader().verify(lambda name: b"ours")
        self.assertEqual((granted.may_use("e"), granted.may_use("g")), (True, False))
        self.assertTrue(Identity(granted.tenant).may_use("g"))
        self.assertNotEqual(EndpointKey(granted.tenant, "e"), EndpointKey(DEFAULT_TENANT, "e"))

    def test_owner_is_the_tenant_or_the_subject_or_who_may_serve_the_same_endpoints(self) -> None:
        def owner(*endpoints: str, tenant: str = DEFAULT_TENANT, subject: str = "") -> str:
            return Identity(TenantId(tenant), Endpoints(endpoints), subject=subject).owner

        self.assertEqual(owner("*", tenant="acme", subject="anna"), "acme")
        self.assertEqual((owner("*", subject="anna"), Identity(DEFAULT_TENANT).owner), ("", ""))
        self.assertEqual(owner("a", subject="anna"), owner("b", subject="anna"))
        self.assertEqual(owner("a-*"), owner("a-*"))
        self.assertEqual(len({owner("a-*"), owner("b-*"), owner("a-*", subject="anna"), ""}), 4)


class TenantsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = Network()
        self.node = self.net.start_node(verifier=ByHeader())
        self.services = {name: Service(name.encode()) for name in ("ours", "theirs")}
        self.agents = {name: self.agent(name) for name in self.services}

    def agent(self, tenant: str, endpoint: str = "e") -> AgentService:
        return self.net.agent(self.services[tenant], endpoint, tenant=tenant)

    def get(self, tenant: str, *lines: str, endpoint: str = "e") -> Client:
        return self.net.get("/", f"x-piko-tenant-id: {tenant}", *lines, endpoint=endpoint)

    def stop(self, tenant: str) -> None:
        self.agents[tenant].stopService()
        self.net.advance(1)

    @property
    def served(self) -> tuple[int, int]:
        """The number of requests that each service received."""
        return self.services["ours"].requests, self.services["theirs"].requests

    def test_requests_reach_the_service_of_their_tenant(self) -> None:
        for number, tenant in enumerate(("ours", "theirs", "theirs", "ours", "theirs")):
            client = self.get(tenant)
            self.assertEqual((client.status, client.body), (200, tenant.encode()), number)
        self.assertEqual(self.served, (2, 3))

    def test_pipelined_requests_of_different_tenants_are_separate(self) -> None:
        requests = [
            request_bytes("GET", "/", "x-pico-endpoint: e", f"x-piko-tenant-id: {tenant}")
            for tenant in ("ours", "theirs", "ours", "ours", "theirs")
        ]
        client = self.net.request(b"".join(requests))
        bodies = [each.partition(b"\r\n\r\n")[2] for each in client.received.split(b"HTTP/1.1 ")[1:]]
        self.assertEqual(bodies, [b"ours", b"theirs", b"ours", b"ours", b"theirs"])
        self.assertEqual(self.served, (3, 2))

    def test_tenants_are_separate_if_the_host_names_the_endpoint(self) -> None:
        for tenant in ("ours", "theirs", "ours"):
            client = self.net.request(f"GET / HTTP/1.1\r\nHost: e.h\r\nx-piko-tenant-id: {tenant}\r\n\r\n".encode())
            self.assertEqual(client.body, tenant.encode())
        client = self.net.request(b"GET / HTTP/1.1\r\nHost: e.h\r\nx-piko-tenant-id: others\r\n\r\n")
        self.assertEqual(client.error, "no available upstreams")

    def test_tenant_without_agent_reaches_no_service(self) -> None:
        self.assertEqual((self.get("others").status, self.get("others").error), (502, "no available upstreams"))
        self.assertEqual((self.get("strangers").status, self.get("strangers").error), (403, "unknown tenant"))
        anonymous = self.net.get()
        self.assertEqual((anonymous.status, anonymous.error), (401, "missing authorization"))
        denied = self.get("ours", endpoint="g")
        self.assertEqual((denied.status, denied.error), (401, "endpoint not permitted"))
        self.assertEqual(self.served, (0, 0))

    def test_tenant_whose_agent_leaves_does_not_affect_others(self) -> None:
        for gone, stays in (("ours", "theirs"), ("theirs", "ours")):
            self.stop(gone)
            self.assertEqual(self.get(gone).error, "no available upstreams")
            self.assertEqual(self.get(stays).body, stays.encode())
            self.assertEqual(self.net.status("/status/upstream/endpoints"), {f"{stays}/e": 1})
            self.agents[gone] = self.agent(gone)
        self.assertEqual(self.get("ours").body, b"ours")

    def test_failed_request_is_not_retried_at_another_tenant(self) -> None:
        self.stop("ours")
        self.net.agent(None, tenant="ours")
        self.net.agent(None, tenant="ours")
        client = self.get("ours")
        self.assertEqual((client.status, client.error), (502, "upstream unreachable"))
        self.assertEqual(self.net.metric("pico_proxy_retries_total"), 1)
        self.assertEqual(self.served, (0, 0))

    def test_agents_of_a_tenant_share_its_requests(self) -> None:
        self.services["ours 2"] = Service(b"ours 2")
        self.net.agent(self.services["ours 2"], tenant="ours")
        bodies = [self.get(tenant).body for tenant in ("ours", "theirs") * 4]
        self.assertEqual(bodies.count(b"theirs"), 4)
        self.assertEqual((bodies.count(b"ours"), bodies.count(b"ours 2")), (2, 2))

    def test_upgraded_connection_belongs_to_its_tenant(self) -> None:
        for service in self.services.values():
            service.response = b""
        clients = {name: self.get(name, "Connection: Upgrade", "Upgrade: x") for name in self.services}
        for name, service in self.services.items():
            (connection,) = service.connections
            switch = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
            self.net.send(connection, switch + name.encode())
        for name, client in clients.items():
            self.assertEqual((client.status, client.body), (101, name.encode()))

    def test_credentials_are_not_passed_to_the_service(self) -> None:
        self.get("ours")
        self.assertNotIn(b"tenant", self.services["ours"].received.lower())

    def test_agent_without_permission_is_refused(self) -> None:
        for tenant, endpoint, reason in [
            ("", "e", "401: missing authorization"),
            ("strangers", "e", "403: unknown tenant"),
            ("ours", "g", "401: endpoint not permitted"),
        ]:
            self.net.events.clear()
            self.net.agent(Service(), endpoint, tenant=tenant)
            (refused,) = self.net.events
            assert isinstance(refused, AgentRefused)
            self.assertEqual((refused.endpoint, refused.reason.partition(": pico.endpoints")[0]), (endpoint, reason))
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"ours/e": 1, "theirs/e": 1})

    def test_status_lists_tenants_separately(self) -> None:
        self.agent("ours")
        self.agent("ours", "f")
        self.assertEqual(self.net.status("/status/upstream/endpoints"), {"ours/e": 2, "ours/f": 1, "theirs/e": 1})
        addresses = self.net.status("/status/proxy/endpoints")
        assert isinstance(addresses, dict)
        hosts = {name: sorted(each.partition(":")[0] for each in found) for name, found in addresses.items()}
        first, second, third, fourth = (self.net.host(f"agent-{number}").address for number in range(1, 5))
        self.assertEqual(hosts, {"ours/e": sorted([first, third]), "ours/f": [fourth], "theirs/e": [second]})
        node = self.net.node_status()
        self.assertEqual((node["endpoints"], node["upstreams"]), (3, 4))
        self.assertEqual(self.net.metric("pico_upstreams_registered_endpoints"), 3)
        self.assertEqual(self.net.metric("pico_upstreams_connected_upstreams"), 4)
        self.assertEqual(self.node.status, "4 tunnels, 3 endpoints")

    def test_draining_node_serves_all_tenants(self) -> None:
        for service in self.services.values():
            service.response = b""
        clients = {name: self.get(name) for name in self.services}
        stopped = self.node.stopService()
        assert stopped is not None
        self.net.advance(1)
        for name, service in self.services.items():
            answer = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(name), name.encode())
            self.net.send(service.connections[0], answer)
        self.assertEqual(
            {name: client.body for name, client in clients.items()}, {"ours": b"ours", "theirs": b"theirs"}
        )
        self.successResultOf(stopped)


class LimitTests(SynchronousTestCase):
    def test_tunnel_limit_is_shared_by_all_tenants(self) -> None:
        net = Network()
        net.start_node(ServerConfig(upstream=Upstream(max_tunnels=1)), verifier=ByHeader())
        net.agent(Service(), tenant="ours")
        net.agent(Service(), tenant="theirs")
        self.assertEqual([type(event) for event in net.events].count(AgentConnected), 1)
        self.assertEqual(net.status("/status/upstream/endpoints"), {"ours/e": 1})


class AllowAllTests(SynchronousTestCase):
    def test_verifier_provides_the_interface(self) -> None:
        verifyObject(IVerifier, AllowAll())

    def test_every_endpoint_of_the_default_tenant_is_allowed(self) -> None:
        identity = AllowAll().verify(lambda name: b"Bearer token")
        self.assertEqual(identity.tenant, DEFAULT_TENANT)
        self.assertTrue(identity.may_use("e") and identity.may_use("anything/else"))

    def test_no_header_is_read(self) -> None:
        AllowAll().verify(lambda name: self.fail(f"{name!r} was read"))
