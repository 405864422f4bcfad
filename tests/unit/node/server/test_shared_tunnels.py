"""A joined agent carries all of its services over one connection, with complete nodes and agents."""

from __future__ import annotations

import random
from collections import Counter
from itertools import pairwise

from msgspec.structs import replace
from twisted.internet.protocol import DatagramProtocol, Protocol, ServerFactory
from twisted.protocols.policies import ProtocolWrapper, WrappingFactory

from pico.agent.assembly import make_agent
from pico.agent.options import Observers, Runtime
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.config.proxy import Proxy
from pico.config.tenants import Tenant
from tests.unit.node.fleet.support import DAY, FleetTestCase, json_of
from tests.unit.node.server.support import DOWNLOAD, UPSTREAM, Service
from tests.unit.node.server.test_private import DNS, LISTENERS, PASSTHROUGH, PROXY, SSH, get
from tests.unit.node.server.test_udp import Echo
from tests.unit.wire.test_client_hello import openssl_hello

FIVE = tuple(ListenerConfig(endpoint_id=f"s{number}", addr="4000") for number in range(5))
NAMES = [each.endpoint_id for each in FIVE]
HTTP_ONLY = Proxy(wait_for_upstream=0)
ACME = Tenant(id="acme", domains=("*.acme.example.com",))


class Flood(ServerFactory):
    """An HTTP service whose responses never end, and are sent as fast as they are read."""

    noisy = False

    def buildProtocol(self, addr):
        return _Flood()


class _Flood(Protocol):
    def dataReceived(self, data):
        self.transport.write(b"HTTP/1.1 200 OK\r\n\r\n")
        self.transport.registerProducer(self, True)
        self.resumeProducing()

    def resumeProducing(self):
        self.is_paused = False
        while not self.is_paused:
            self.transport.write(bytes(65_536))

    def pauseProducing(self):
        self.is_paused = True

    stopProducing = pauseProducing


class Firewall(WrappingFactory):
    """Resets the connections whose request contains ``forbidden``: by default, a tunnel's path without an endpoint.

    :ivar resets: the first line of each such request.
    :ivar status: if it is set, such a request gets a response with this status instead.
    """

    noisy = False
    forbidden = b"/upstream/ "
    status = None

    def __init__(self, port):
        super().__init__(port.factory)
        port.factory = self
        self.resets = []

    class protocol(ProtocolWrapper):  # noqa: N801 - Twisted's name
        def dataReceived(self, data):
            if self.factory.forbidden not in data:
                super().dataReceived(data)
            elif self.factory.status:
                self.transport.write(b"HTTP/1.1 %d Refused\r\nContent-Length: 0\r\n\r\n" % self.factory.status)
            else:
                self.factory.resets.append(data.partition(b"\r")[0])
                self.transport.abortConnection()


class SharedTestCase(FleetTestCase):
    """The agents belong to the tenant acme. Their services listen on port 4000."""

    def begin(self, names="a", tenant=ACME, proxy=HTTP_ONLY, **upstream):
        self.net = self.make_fleet(names, proxy=proxy, tenants=(tenant,))
        self.service = Service()
        for name in names if upstream else ():
            self.restart(name, **upstream)

    def restart(self, name, **upstream):
        machine = self.net.machines[name]
        machine.config = replace(machine.config, upstream=replace(machine.config.upstream, **upstream))
        self.net.restart(name)

    def upgrade(self, name, **upstream):
        """Replace a node's process, as a reload does."""
        machine = self.net.machines[name]
        machine.config = replace(machine.config, upstream=replace(machine.config.upstream, **upstream))
        machine.replace()

    def start_agent(
        self, name="hq", listeners=FIVE, *, nodes="a", connections=1, terms=(), targets=(), settle=3, **connect
    ):
        host = self.net.host(f"device-{name}")
        host.listenTCP(4000, self.service)
        settings = Connect(
            url=tuple(f"http://{node}:{UPSTREAM}" for node in nodes),
            identity=str(self.net.directory / f"{name}.json"),
            invitation=self.net.invite(name, tenant="acme", **dict(terms)),
            **{"keepalive_interval": 0, **connect},
        )
        config = AgentConfig(connect=settings, listeners=listeners, connections=connections, targets=targets)
        agent = make_agent(config, Runtime(host, host, rng=random.Random(name)), Observers(self.net.events.append))
        agent.startService()
        self.net.advance(settle)
        return agent

    def pipes(self, name="hq"):
        """Return the agent's ends of its open connections to the nodes."""
        address = self.net.host(f"device-{name}").address
        ends = [end for pipe in self.net.pipes for end in (pipe.left, pipe.right)]
        return [end for end in ends if end.getHost().host == address and end.getPeer().port == UPSTREAM]

    def nodes_of(self, name="hq"):
        names = {self.net.host(node).address: node for node in self.net.machines}
        return sorted(names[end.getPeer().host] for end in self.pipes(name))

    def get(self, endpoint, node="a", path="/"):
        return self.net.request(get(f"{endpoint}.acme.example.com", path=path), node=node)

    def assert_served(self, names=NAMES, node="a"):
        self.assertEqual({name: self.get(name, node).status for name in names}, dict.fromkeys(names, 200))

    def assert_served_for(self, seconds, node="a"):
        for _ in range(int(seconds * 4)):
            self.assert_served(node=node)
            self.net.advance(0.25)

    def metric(self, name, node="a"):
        text = self.net.api("GET", "/metrics", node=node).body.decode()
        return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith(f"pico_upstreams_{name}"))

    def tunnels(self):
        return json_of(self.net.api("GET", "/status/upstream/tunnels"))["tunnels"]

    def expose(self, endpoint, port=4000):
        terms = {"address": f"http://127.0.0.1:{port}", "public": True}
        response = self.net.api("PUT", f"/fleet/agents/hq/services/{endpoint}?tenant=acme", terms)
        self.assertEqual(response.status, 200, response.body)
        self.net.advance(2)

    def close(self, endpoint):
        self.assertEqual(self.net.api("DELETE", f"/fleet/agents/hq/services/{endpoint}?tenant=acme").status, 200)
        self.net.advance(2)

    def begin_download(self, endpoint):
        """Return a client whose response has begun, and the service's connection."""
        response = self.service.response
        self.service.response = DOWNLOAD
        client = self.get(endpoint, path=f"/download-{endpoint}")
        self.service.response = response
        return client, next(each for each in self.service.connections if b"-" + endpoint.encode() in each.received)

    def assert_continues(self, client, connection):
        self.net.send(connection, b"more")
        self.assertTrue(client.received.endswith(b"more"))
        self.assertFalse(client.lost)


class OneConnectionTests(SharedTestCase):
    def test_every_protocol_uses_the_one_connection(self):
        self.begin(proxy=PROXY)
        echo = Echo(self.net.host("device-hq"))
        self.start_agent(listeners=LISTENERS)
        self.assert_served(["web"])
        self.net.request(b"first", SSH, node="a").transport.abortConnection()
        self.net.advance(1)
        self.net.request(b"over tcp", SSH, node="a")
        self.net.request(openssl_hello(b"vault.acme.example.com", [b"h2"]), PASSTHROUGH, node="a")
        sender = DatagramProtocol()
        sender.noisy = False
        self.net.host("client").listenUDP(0, sender).write(b"x", (self.net.host("a").address, DNS))
        self.net.advance(0.1)
        self.assertIn(b"over tcp", self.service.received)
        self.assertIn(b"vault.acme.example.com", self.service.received)
        self.assertEqual(len(echo.clients), 1)
        self.assertEqual(self.nodes_of(), ["a"])

    def test_metrics_and_status_count_a_tunnel_for_each_service(self):
        self.begin()
        self.start_agent()
        self.get("s1")
        self.assertEqual(self.metric("connected_upstreams"), 5)
        self.assertEqual(self.metric("shared_connections"), 1)
        tunnels = self.tunnels()
        used = {each["endpoint"]: each["bytes_sent"] > 0 and each["bytes_received"] > 0 for each in tunnels}
        self.assertEqual(used, {name: name == "s1" for name in NAMES})

    def test_limits_count_services_and_a_refused_service_leaves_the_others_alone(self):
        for settings in ({"max_tunnels": 3}, {"tenant": replace(ACME, max_tunnels=3)}):
            self.begin(**settings)
            self.start_agent()
            [connection] = self.pipes()
            self.net.advance(120)
            self.assertEqual(sorted(self.get(name).status for name in NAMES), [200, 200, 200, 502, 502])
            self.assertEqual(self.pipes(), [connection])

    def test_each_service_has_its_own_limit_on_streams(self):
        self.begin(max_streams=2)
        self.start_agent()
        self.service.response = DOWNLOAD
        self.assertEqual([self.get(name).status for name in ("s0", "s0", "s0", "s1", "s1")], [200, 200, 503, 200, 200])

    def test_two_connections_lead_to_two_nodes_and_each_carries_all_services(self):
        self.begin("ab")
        self.start_agent(nodes="ab", connections=2)
        self.assertEqual(self.nodes_of(), ["a", "b"])
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [5, 5])
        self.net.machines["b"].crash()
        self.assert_served_for(5)
        self.net.machines["b"].start()
        self.net.advance(90)
        self.assertEqual(self.nodes_of(), ["a", "b"])
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [5, 5])

    def test_two_connections_to_a_single_node_need_no_separate_tunnels(self):
        self.begin()
        firewall = Firewall(self.net.host("a").ports[UPSTREAM])
        firewall.forbidden = b"/upstream/s"
        self.start_agent(connections=2, settle=120)
        self.assert_served()
        self.assertEqual(firewall.resets, [])

    def test_service_that_asks_for_more_connections_than_the_agent_gets_its_own(self):
        self.begin("ab")
        self.start_agent(listeners=(replace(FIVE[0], connections=2), *FIVE[1:]), nodes="ab")
        self.assertEqual(len(self.pipes()), 3)
        self.assert_served()

    def test_hundreds_of_services_register_at_once(self):
        self.begin()
        self.start_agent(
            listeners=tuple(ListenerConfig(endpoint_id=f"s{number}", addr="4000") for number in range(300))
        )
        self.assertEqual(self.metric("connected_upstreams"), 300)
        self.assertEqual(self.nodes_of(), ["a"])

    def test_lost_connection_is_replaced_by_one(self):
        self.begin()
        self.start_agent()
        self.net.advance(40)
        self.pipes()[0].abortConnection()
        self.net.advance(1)
        self.assertEqual(self.nodes_of(), ["a"])
        self.assert_served()

    def test_stopping_agent_finishes_its_requests_and_then_closes_the_connection(self):
        self.begin()
        agent = self.start_agent()
        client, connection = self.begin_download("s0")
        stopped = agent.stopService()
        self.net.advance(2)
        self.assertEqual(self.get("s1").status, 502)
        self.assert_continues(client, connection)
        client.transport.abortConnection()
        self.net.advance(2)
        self.successResultOf(stopped)
        self.assertEqual(self.pipes(), [])
        self.assertEqual(self.metric("shared_connections"), 0)

    def test_new_tokens_keep_the_connection_and_all_its_tunnels(self):
        self.begin()
        self.start_agent()
        for _ in range(60):
            self.net.skip(DAY / 2)
        self.assertEqual(sorted(each["id"] for each in self.tunnels()), [2, 3, 4, 5, 6])
        self.assert_served()

    def test_node_pings_an_idle_agent_first_and_still_gives_it_the_whole_time_to_respond(self):
        self.begin(keepalive_interval=10)
        self.start_agent(keepalive_interval=5)
        [connection] = self.pipes()
        self.net.advance(10)
        writes = []
        write = connection.write
        connection.write = lambda data: (writes.append(self.net.clock.seconds()), write(data))
        self.net.advance(20)
        self.assertEqual({round(later - earlier, 1) for earlier, later in pairwise(writes)} - {0}, {4.8})
        self.net.cut(self.net.host("a"), self.net.host("device-hq"))
        self.net.advance(writes[-1] + 17 - self.net.clock.seconds())
        self.assertEqual(self.metric("connected_upstreams"), 5)
        self.net.advance(2)
        self.assertEqual(self.metric("connected_upstreams"), 0)

    def test_removed_agent_loses_all_services(self):
        self.begin()
        self.start_agent()
        client, _ = self.begin_download("s0")
        self.net.api("DELETE", "/fleet/agents/hq?tenant=acme")
        self.net.advance(3)
        self.assertTrue(client.lost)
        self.assertEqual(self.pipes(), [])
        self.assertEqual({self.get(name).status for name in NAMES}, {502})


class IsolationTests(SharedTestCase):
    def setUp(self):
        self.begin()

    def test_exposing_and_closing_a_service_disturbs_no_other(self):
        self.start_agent(listeners=(), targets=("127.0.0.1",))
        self.expose("s0")
        [before] = self.pipes()
        kept = self.begin_download("s0")
        self.expose("s1")
        closed, _ = self.begin_download("s1")
        self.close("s1")
        self.assertTrue(closed.lost)
        self.assertEqual(self.get("s1").status, 502)
        self.assert_continues(*kept)
        self.assertEqual(self.pipes(), [before])

    def test_agent_without_services_still_gets_instructions(self):
        self.start_agent(listeners=(), targets=("127.0.0.1",))
        for _ in range(2):
            self.expose("s0")
            self.assert_served(["s0"])
            self.close("s0")
            self.assertEqual(self.nodes_of(), ["a"])

    def test_withdrawn_permission_ends_one_service_until_it_is_granted_again(self):
        self.start_agent(terms={"endpoints": NAMES})
        [before] = self.pipes()
        kept = self.begin_download("s0")
        ended, _ = self.begin_download("s4")
        self.net.api("PATCH", "/fleet/agents/hq?tenant=acme", {"endpoints": NAMES[:4]})
        self.net.advance(10)
        self.assertTrue(ended.lost)
        self.assertEqual(self.get("s4").status, 502)
        self.assertEqual(self.pipes(), [before])
        self.net.api("PATCH", "/fleet/agents/hq?tenant=acme", {"endpoints": NAMES})
        self.net.advance(5)
        self.assert_served()
        self.assert_continues(*kept)

    def test_service_that_is_down_fails_alone(self):
        self.start_agent(listeners=(*FIVE, ListenerConfig(endpoint_id="down", addr="4999")))
        self.assertEqual(self.get("down").status, 502)
        self.assert_served()

    def test_burst_of_clients_at_one_service_does_not_queue_the_clients_of_another(self):
        self.restart("a", max_pending=1)
        self.start_agent()
        clients = [(name, self.net.client(node="a")) for name in ["s0"] * 300 + ["s1", "s2"] * 100]
        [connection] = self.pipes()
        connection.pauseProducing()
        for name, client in clients:
            self.net.send(client, get(f"{name}.acme.example.com"))
        connection.resumeProducing()
        self.net.advance(1)
        served = Counter(name for name, client in clients if client.status == 200)
        self.assertEqual(served, {"s0": 257, "s1": 100, "s2": 100})

    def test_clients_that_do_not_read_cannot_get_the_streams_of_another_service_reset(self):
        self.restart("a", max_buffered=2**20)
        self.net.host("device-hq").listenTCP(4001, Flood())
        floods = [ListenerConfig(endpoint_id=name, addr="4001") for name in ("crowded", "quiet")]
        self.start_agent(listeners=(*FIVE, *floods))

        def stall(endpoint):
            client = self.net.client(node="a")
            client.transport.pauseProducing()
            self.net.send(client, get(f"{endpoint}.acme.example.com"))
            self.net.advance(0.1)

        stall("quiet")
        for _ in range(12):
            stall("crowded")
        self.assert_served()
        tunnels = self.tunnels()
        streams = {each["endpoint"]: each["streams"] for each in tunnels}
        self.assertEqual(streams["quiet"], 1)
        self.assertLess(streams["crowded"], 12)


class MovingTests(SharedTestCase):
    def test_connection_moves_as_a_whole_when_its_node_drains(self):
        self.begin("ab")
        self.start_agent(nodes="ab")
        [first] = self.nodes_of()
        [other] = set("ab") - {first}
        client, connection = self.begin_download("s0")
        self.assertEqual(self.net.api("POST", "/drain", node=first).status, 200)
        self.assert_served_for(4, other)
        self.assertEqual(self.metric("connected_upstreams", other), 5)
        self.assert_continues(client, connection)
        client.transport.abortConnection()
        self.net.advance(2)
        self.assertEqual(self.nodes_of(), [other])

    def test_rebalancing_moves_whole_connections(self):
        self.begin("ab")
        rebalance = replace(self.net.machines["a"].config.upstream.rebalance, threshold=0.1, min_conns=1, shed_rate=0.2)
        self.restart("a", rebalance=rebalance)
        self.net.machines["b"].crash()
        names = [f"agent{number}" for number in range(8)]
        for name in names:
            self.start_agent(name, nodes="ab")
        self.net.machines["b"].start()
        self.assert_served_for(15)
        self.net.advance(60)
        self.assertEqual([self.metric("connected_upstreams", node) for node in "ab"], [20, 20])
        self.assertEqual([len(self.pipes(name)) for name in names], [1] * 8)
