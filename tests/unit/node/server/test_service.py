"""Tests for :mod:`pico.node.server.service`: a node's life from its first second to its last."""

from __future__ import annotations

import json
import socket

from twisted.internet.address import IPv4Address
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from pico.config.proxy import Proxy
from pico.config.server import Admin, ServerConfig, Upstream
from pico.errors import ListenError
from pico.net.supervisor import STATUS_INTERVAL, STOPPING_INTERVAL, Supervised
from pico.node.server.cluster import StaticCluster
from pico.node.server.node import make_server
from pico.node.server.service import NodeService
from pico.testing import MemoryPipe, StaticMembers
from tests.unit.net.fakes import FakeNotifier
from tests.unit.node.server.network import OK, PROXY, UPGRADE, Client, NodeTestCase, Service


class ReadinessTests(NodeTestCase):
    def test_node_is_ready_after_its_start(self) -> None:
        node = self.net.make_node()
        before = node.when_ready()
        node.privilegedStartService()
        self.assertNoResult(before)
        self.assertEqual(self.net.admin("/ready").status, 503)
        node.startService()
        self.successResultOf(before)
        self.successResultOf(node.when_ready())
        self.assertEqual(self.net.admin("/ready").status, 200)

    def test_stopped_node_cannot_be_started_again(self) -> None:
        node = self.net.start_node()
        node.stopService()
        self.net.advance(1)
        self.assertEqual(self.net.host("node").ports, {})
        for start in (node.privilegedStartService, node.startService):
            with self.assertRaisesRegex(RuntimeError, "make another one"):
                start()
        self.assertFalse(node.running)
        self.assertEqual(self.net.host("node").ports, {})

    def test_node_whose_port_was_taken_can_be_started_later(self) -> None:
        taken = self.net.host("node").listenTCP(PROXY, Service())
        node = self.net.make_node()
        self.assertRaises(ListenError, node.startService)
        taken.stopListening()
        node.startService()
        self.net.agent(Service())
        idle = self.net.get()
        self.assertEqual(idle.status, 200)
        stopped = self.stop(node)
        self.net.advance(5)
        self.successResultOf(stopped)
        self.assertIsNotNone(idle.lost)

    def test_waiting_for_readiness_can_be_cancelled(self) -> None:
        node = self.net.make_node()
        ready = node.when_ready()
        ready.addErrback(lambda _: None)
        ready.cancel()
        node.startService()
        self.successResultOf(node.when_ready())

    def test_status_is_one_line(self) -> None:
        node = self.begin(Service(b""), drain_delay=1)
        self.assertEqual(node.status, "1 tunnel, 1 endpoint")
        self.net.agent(Service(), "f")
        self.net.agent(Service(), "f")
        self.assertEqual(node.status, "3 tunnels, 2 endpoints")
        self.net.get()
        self.net.get()
        self.stop(node)
        self.assertEqual(node.status, "draining: 2 requests left")

    def test_node_that_does_not_run_stops_at_once(self) -> None:
        node = self.net.make_node()
        self.assertIsNone(node.stopService())
        node = self.begin()
        self.agent.stopService()
        self.net.advance(1)
        self.successResultOf(self.stop(node))
        self.assertIsNone(node.stopService())


class SupervisedTests(NodeTestCase):
    def test_supervisor_is_notified_from_start_to_stop(self) -> None:
        node = self.net.make_node(ServerConfig())
        notifier = FakeNotifier()
        supervised = Supervised(
            node,
            notifier,
            clock=self.net.clock,
            status=lambda: node.status,
            when_ready=node.when_ready,
            watchdog=8.0,
        )
        supervised.privilegedStartService()
        supervised.startService()
        self.net.pump()
        self.assertIn({"READY": "1", "STATUS": "0 tunnels, 0 endpoints"}, notifier.take())

        self.service = Service(b"")
        self.agent = self.net.agent(self.service)
        self.net.get()
        self.net.advance(STATUS_INTERVAL)
        said = notifier.take()
        self.assertIn({"STATUS": "1 tunnel, 1 endpoint"}, said)
        self.assertIn({"WATCHDOG": "1"}, said)

        stopped = supervised.stopService()
        self.net.advance(STOPPING_INTERVAL)
        self.assertEqual(notifier.take(), [{"STOPPING": "1"}, {"STATUS": "draining: 1 request left"}])
        self.net.advance(10)
        self.assertIn({"WATCHDOG": "1"}, notifier.take())
        self.assertNoResult(stopped)
        self.net.send(self.service.connections[0], OK)
        self.successResultOf(stopped)
        self.assertTrue(notifier.closed)
        self.agent.stopService()
        self.net.advance(1)
        self.assertEqual(self.net.clock.getDelayedCalls(), [])


class InheritedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()

    def node(self, *names: str, admin: str = "127.0.0.1:8002") -> NodeService:
        """Start a node that inherits sockets for some ports."""
        self.sockets = {name: socket.create_server(("127.0.0.1", 0)) for name in names}
        self.ports = {name: made.getsockname()[1] for name, made in self.sockets.items()}
        for each in self.sockets.values():
            self.addCleanup(each.close)
        config = ServerConfig(
            proxy=Proxy(bind_addr="127.0.0.1:8000"),
            upstream=Upstream(bind_addr="127.0.0.1:8001"),
            admin=Admin(bind_addr=admin),
        )
        inherited = {name: [made] for name, made in self.sockets.items()}
        # Twisted's reactor in memory has no UDP.
        alone = StaticCluster(StaticMembers())
        node = make_server(config, self.reactor, clock=self.reactor, inherited=inherited, static_cluster=alone)
        node.privilegedStartService()
        node.startService()
        return node

    def tunnel(self, endpoint: bytes) -> MemoryPipe:
        factory = self.reactor.adoptedPorts[0][2]
        server = factory.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1234))
        pipe = MemoryPipe(clock=self.reactor)
        agent = Client()
        pipe.connect(agent, server)
        agent.transport.write(UPGRADE % endpoint)
        pipe.pump()
        self.assertIn(b" 101 ", agent.received)
        return pipe

    @property
    def bound(self) -> list[int]:
        return [port for port, *_ in self.reactor.tcpServers]

    def test_missing_sockets_are_bound(self) -> None:
        node = self.node("upstream", "admin")
        self.assertEqual(sorted(self.bound), [8000, 8003])
        self.assertEqual(len(self.reactor.adoptedPorts), 2)
        self.successResultOf(node.when_ready())

    def test_clients_are_accepted_when_no_more_agents_connect(self) -> None:
        node = self.node("upstream", "proxy")
        self.assertEqual(self.bound, [8002, 8003])
        ready = node.when_ready()
        self.assertEqual(len(self.reactor.adoptedPorts), 1)
        for number in range(5):
            self.reactor.pump([0.1] * 4)
            self.tunnel(b"e%d" % number)
        self.assertNoResult(ready)
        self.reactor.pump([0.1] * 7)
        self.successResultOf(ready)
        self.assertEqual(len(self.reactor.adoptedPorts), 2)
        self.assertEqual(node.status, "5 tunnels, 5 endpoints")

    def test_clients_do_not_wait_long_without_agents(self) -> None:
        node = self.node("upstream", "proxy")
        self.reactor.pump([0.1] * 6)
        self.successResultOf(node.when_ready())

    def test_clients_do_not_wait_for_further_tunnels_of_an_endpoint(self) -> None:
        ready = self.node("upstream", "proxy").when_ready()
        for _ in range(2):
            self.assertNoResult(ready)
            self.tunnel(b"e")
            self.reactor.pump([0.1] * 4)
        self.successResultOf(ready)

    def test_clients_wait_five_seconds_at_most(self) -> None:
        node = self.node("upstream", "proxy")
        for number in range(17):
            self.reactor.pump([0.1] * 3)
            self.tunnel(b"e%d" % number)
        self.successResultOf(node.when_ready())

    def test_addresses_of_inherited_sockets_are_advertised(self) -> None:
        self.node("upstream", "proxy", "admin")
        self.reactor.pump([0.1] * 6)
        site = self.reactor.adoptedPorts[0][2]
        server = site.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
        pipe = MemoryPipe(clock=self.reactor)
        operator = Client()
        pipe.connect(operator, server)
        operator.transport.write(b"GET /status/cluster/nodes HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        pipe.pump()
        (status,) = json.loads(operator.received.partition(b"\r\n\r\n")[2])
        self.assertEqual(status["proxy_addr"], f"127.0.0.1:{self.ports['proxy']}")
        self.assertEqual(status["admin_addr"], f"127.0.0.1:{self.ports['admin']}")

    def test_agents_are_told_the_number_of_the_inherited_proxy_port(self) -> None:
        self.node("upstream", "proxy")
        server = self.reactor.adoptedPorts[0][2].buildProtocol(IPv4Address("TCP", "127.0.0.1", 1))
        pipe = MemoryPipe(clock=self.reactor)
        agent = Client()
        pipe.connect(agent, server)
        agent.transport.write(
            b"GET /piko/v1/upstream/a HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
            b"x-pico-capabilities: goaway\r\n\r\n"
        )
        pipe.pump()
        self.assertIn(b"x-pico-proxy-port: %d\r\n" % self.ports["proxy"], agent.received)

    def test_node_stopped_early_never_accepts_clients(self) -> None:
        node = self.node("upstream", "proxy")
        ready = node.when_ready()
        self.successResultOf(node.stopService())
        self.reactor.pump([0.1] * 10)
        self.assertNoResult(ready)
        self.assertEqual(len(self.reactor.adoptedPorts), 1)
