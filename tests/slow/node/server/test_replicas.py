"""Sticky and standby agents, in a cluster of three nodes."""

from __future__ import annotations

import re

import attrs
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentRefused
from pico.config.access import AccessRule
from pico.config.listener import HealthConfig, ListenerConfig
from pico.errors import ConfigError
from pico.node.cluster.published import Served, read_served, write_served
from pico.node.cluster.replicas import count_replicas, replica_name
from pico.node.gossip.config import GossipLimits
from pico.node.proxy.sticky import ANNOUNCE_TIMEOUT, RECONNECT_TIMEOUT
from tests.unit.node.server.clusters import GossipCluster
from tests.unit.node.server.network import UPGRADE, UPSTREAM, Service, request_bytes

PRIVATE = (AccessRule(allow=("0.0.0.0/0",), path=("/",)),)


class ReplicasTestCase(SynchronousTestCase):
    def setUp(self):
        self.net = GossipCluster()
        self.net.start_all("a", "b", "c")
        self.agents, self.services = {}, {}

    def serve(self, name, nodes, **settings):
        """Start an agent on its own host, whose service responds with the name."""
        host = self.net.host(name)
        self.services[name] = Service(name.encode())
        host.listenTCP(4000, self.services[name])
        listener = ListenerConfig(endpoint_id="e", addr=f"{name}:4000", **settings)
        self.agents[name] = self.net.start_agent(host, nodes, listener)
        self.net.advance(1)

    def stop_service(self, name):
        self.net.host(name).ports[4000].stopListening()
        for connection in self.services[name].connections:
            connection.transport.loseConnection()
        self.net.pump()

    def answers(self, *lines, nodes="abc"):
        """Return the services that answer several requests at each node."""
        return {self.net.get("/", *lines, node=node).body.decode() for node in nodes for _ in range(4)}


def cookie_of(client):
    found = re.search(rb"\r\nSet-Cookie: (pico-sticky-[^;]*)", client.head)
    return f"Cookie: other=1; {found[1].decode()}; last=2" if found else ""


class StickyTests(ReplicasTestCase):
    def visitors(self, node="c", count=4):
        """Return the cookie of a new visitor of each service."""
        clients = [self.net.get(node=node) for _ in range(count)]
        return {client.body.decode(): cookie_of(client) for client in clients}

    def assert_visitors_stay(self, visitors, nodes="abc"):
        for name, cookie in visitors.items():
            self.assertEqual(self.answers(cookie, nodes=nodes), {name})

    def test_visitors_stay_with_their_agent_at_every_node_and_when_an_agent_is_added(self):
        for name, node in (("one", "a"), ("two", "a"), ("three", "b")):
            self.serve(name, node, sticky=True)
        visitors = self.visitors()
        self.assertEqual(set(visitors), {"one", "two", "three"})
        self.assert_visitors_stay(visitors)
        self.serve("four", "c", sticky=True)
        self.assert_visitors_stay(visitors)

    def test_new_visitors_alternate_whatever_the_others_request(self):
        for name in ("one", "two"):
            self.serve(name, "a", sticky=True)
        for node in "ab":
            reached = []
            for _ in range(4):
                client = self.net.get(node=node)
                reached.append(self.net.get("/", cookie_of(client), node=node).body)
            self.assertEqual(sorted(reached), [b"one", b"one", b"two", b"two"])

    def test_cookie_is_set_once_and_differs_between_visitors_and_is_not_for_shared_caches(self):
        self.serve("one", "a", sticky=True)
        self.services[
            "one"
        ].response = b"HTTP/1.1 200 OK\r\nCache-Control: public, max-age=9\r\nContent-Length: 0\r\n\r\n"
        first, second = self.net.get(node="b"), self.net.get(node="b")
        self.assertNotEqual(cookie_of(first), cookie_of(second))
        self.assertIn(b"\r\nCache-Control: max-age=9, private\r\n", first.head)
        self.assertIn(b"; Path=/; HttpOnly; SameSite=Lax", first.head)
        again = self.net.get("/", cookie_of(first), node="a")
        self.assertEqual(cookie_of(again), "")
        self.assertIn(b"\r\nCache-Control: public, max-age=9", again.head)

    def test_requests_wait_while_their_agent_reconnects(self):
        for name, node in (("one", "a"), ("two", "b")):
            self.serve(name, node, sticky=True)
        cookie = self.visitors()["one"]
        self.net.abort_connections("one")
        clients = [
            self.net.request(request_bytes(method, "/", "x-pico-endpoint: e", cookie), node=node)
            for node in "abc"
            for method in ("GET", "POST")
        ]
        self.net.advance(2)
        self.assertEqual([(client.body, cookie_of(client)) for client in clients], [(b"one", "")] * 6)

    def test_visitors_stay_when_all_agents_reconnect_at_once(self):
        for name in ("one", "two"):
            self.serve(name, "a", sticky=True)
        visitors = self.visitors()
        self.net.cut(self.net.host("two"), self.net.host("a"))
        self.net.abort_connections("a")
        clients = {name: self.net.get("/", cookie, node="a") for name, cookie in visitors.items()}
        self.net.advance(1)
        self.net.heal(self.net.host("two"), self.net.host("a"))
        self.net.advance(2)
        self.assertEqual({name: client.body.decode() for name, client in clients.items()}, {n: n for n in visitors})

    def test_visitors_stay_while_the_nodes_stop_one_after_the_other(self):
        for name in ("one", "two"):
            self.serve(name, "abc", sticky=True)
        visitors = self.visitors(count=8)
        for node, others in (("a", "bc"), ("b", "ac"), ("c", "ab")):
            self.net.stop(node)
            clients = []
            for _ in range(40):
                clients += [(name, self.net.get("/", visitors[name], node=n)) for name in visitors for n in others]
                self.net.advance(0.07)
            self.net.advance(5)
            self.assertEqual([client.body.decode() for _, client in clients], [name for name, _ in clients])
            self.net.start(node, others[0])
            self.net.advance(2)

    def test_visitor_moves_when_its_agent_is_gone(self):
        for name, node in (("one", "a"), ("two", "b")):
            self.serve(name, node, sticky=True)
        cookie = self.visitors()["one"]
        self.agents["one"].stopService()
        for seconds in (RECONNECT_TIMEOUT, ANNOUNCE_TIMEOUT):
            client = self.net.get("/", cookie, node="c")
            self.net.advance(seconds + 0.3)
            self.assertEqual(client.body, b"two")
            self.assertEqual(self.answers(cookie_of(client)), {"two"})

    def test_visitor_moves_at_once_when_its_service_is_down(self):
        for name, node in (("one", "a"), ("two", "b")):
            self.serve(name, node, sticky=True)
        cookie = self.visitors()["one"]
        self.stop_service("one")
        self.assertEqual(self.answers(cookie), {"two"})

    def test_visitor_stays_with_a_slow_agent(self):
        for name, node in (("one", "a"), ("two", "b")):
            self.serve(name, node, sticky=True)
        cookie = self.visitors()["one"]
        self.net.cut(self.net.host("one"), self.net.host("a"))
        clients = [self.net.get("/", cookie, node=node) for node in "abc"]
        self.net.advance(4)
        self.net.heal(self.net.host("one"), self.net.host("a"))
        self.net.advance(1)
        self.assertEqual([client.body for client in clients], [b"one"] * 3)

    def test_client_may_leave_while_it_waits_and_endpoint_may_lose_all_agents(self):
        self.serve("one", "a", sticky=True)
        cookie = self.visitors()["one"]
        self.agents["one"].stopService()
        self.net.advance(0.5)
        leaving, staying = (self.net.get("/", cookie, node="b") for _ in range(2))
        self.assertEqual(self.net.metric("pico_proxy_waiting_requests", node="b"), 2)
        leaving.transport.abortConnection()
        self.net.advance(2 * RECONNECT_TIMEOUT)
        self.assertEqual((staying.status, self.net.metric("pico_proxy_waiting_requests", node="b")), (502, 0))
        self.assertEqual(self.net.get("/", cookie, node="b").status, 502)

    def test_malformed_cookies_are_replaced(self):
        self.serve("one", "a", sticky=True)
        name = re.search("pico-sticky-[^=]*", self.visitors()["one"])[0]
        for value in ("", "0", "\xe4" * 28, "f" * 5000, f"1; {name}=2" * 20):
            client = self.net.get("/", f"Cookie: {name}={value}", node="b")
            self.net.advance(RECONNECT_TIMEOUT)
            self.assertEqual((client.body, bool(cookie_of(client))), (b"one", True))

    def test_cookies_that_cannot_name_an_agent_cause_no_wait(self):
        self.serve("one", "a", sticky=True)
        cookie = self.visitors()["one"]
        for line in (
            re.sub(".; last", "; last", cookie),
            re.sub("=[0-9a-f]{28}", "=", cookie),
            cookie.replace("pico-", "xpico-"),
        ):
            client = self.net.get("/", line, node="b")
            self.assertEqual((client.body, bool(cookie_of(client))), (b"one", True), line)

    def test_cookie_does_not_reach_an_agent_without_rules_at_a_protected_endpoint(self):
        self.serve("open", "a", sticky=True)
        cookie = self.visitors()["open"]
        self.serve("protected", "b", sticky=True, access=PRIVATE)
        clients = [self.net.get("/", cookie, node=node) for node in "abc"]
        self.net.advance(RECONNECT_TIMEOUT)
        self.assertEqual([client.body for client in clients], [b"protected"] * 3)

    def test_cookie_does_not_reach_a_standby_while_another_agent_works(self):
        self.serve("spare", "a", sticky=True, standby=True)
        cookie = self.visitors()["spare"]
        self.serve("main", "b", sticky=True)
        self.assertEqual(self.answers(cookie), {"main"})

    def test_other_protocols_cannot_be_sticky(self):
        error = self.assertRaises(ConfigError, self.serve, "one", "a", sticky=True, protocol="tcp")
        self.assertIn("sticky needs HTTP", str(error))


class StandbyTests(ReplicasTestCase):
    def test_standby_serves_only_while_the_other_agent_is_gone(self):
        self.serve("spare", "a", standby=True)
        for name, node in (("near", "a"), ("far", "b")):
            self.assertEqual(self.answers(), {"spare"})
            self.serve(name, node)
            self.assertEqual(self.answers(), {name})
            self.agents[name].stopService()
            self.net.advance(1)

    def test_standby_serves_while_the_other_service_is_down(self):
        self.serve("spare", "a", standby=True)
        for name, health in (("unchecked", HealthConfig()), ("checked", HealthConfig(interval=1))):
            self.serve(name, "b", health=health)
            self.stop_service(name)
            for _ in range(3):
                self.assertEqual(self.answers(), {"spare"})
                self.net.advance(2)
            self.net.host(name).listenTCP(4000, self.services[name])
            self.net.advance(3)
            self.assertEqual(self.answers(), {name})
            self.agents[name].stopService()

    def test_standby_gets_nothing_from_a_busy_agent(self):
        self.serve("spare", "a", standby=True)
        self.serve("main", "b")
        self.services["main"].response = b""
        for node in "abc" * 20:
            self.net.get(node=node)
        self.net.advance(5)
        self.assertEqual([self.services[name].requests for name in ("main", "spare")], [60, 0])

    def test_standby_without_rules_never_serves_a_protected_endpoint(self):
        self.serve("spare", "a", standby=True)
        self.serve("main", "b", access=PRIVATE)
        self.agents["main"].stopService()
        for seconds in (0, 2, 400):
            self.net.advance(seconds)
            self.answers()
        self.assertEqual(self.services["spare"].requests, 0)

    def test_standby_does_not_connect_to_a_node_that_does_not_know_it(self):
        """Earlier versions treat the path as this version does without the capability."""
        old = Service()
        old.response = self.net.request(UPGRADE % b"e/standby", UPSTREAM, node="a").received
        self.net.host("old").listenTCP(UPSTREAM, old)
        self.serve("spare", ["old"], standby=True)
        self.assertEqual(re.findall(rb"GET /pi.o/v1/upstream/(\S+)", old.received), [b"e/standby"] * 2)
        (refused,) = self.net.events
        self.assertIsInstance(refused, AgentRefused)
        self.assertIn("too old for standby agents", refused.reason)


class PublishedTests(SynchronousTestCase):
    def test_most_replicas_fit_into_a_gossip_value(self):
        names = [replica_name(b"%d" % (number % 100), standby=True) for number in range(2000)]
        served = Served(20_000, 2**30, "m" * 64, "clients", 65_535, "0" * 8, addresses=True)
        for each in (served, Served(1, 0), Served(1, 0, rules=True)):
            value = write_served(each := attrs.evolve(each, replicas=count_replicas(names)))
            self.assertEqual((read_served(value), len(each.replicas)), (each, 32))
            self.assertLessEqual(len(value), GossipLimits().max_value)
