"""Several processes of one node, of which one replaces another: see :mod:`pico.node.cluster.processes`.

Both are on the host "a", and the first one has its port for gossip.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.protocol import ClientFactory, DatagramProtocol, Factory, Protocol
from twisted.logger import capturedLogs, formatEvent

from pico.config.cluster import Gossip
from pico.config.proxy import Proxy, ProxyHTTP
from pico.config.server import Admin, Upstream
from pico.node.cluster.membership import JoinFailed
from pico.node.parent.messages import Briefing
from pico.node.server.cluster import FOLLOW_TIMEOUT
from tests.unit.node.server.clusters import ClusterTestCase, GossipNode
from tests.unit.node.server.network import GOSSIP, Service


class Upload(Protocol):
    """A client whose request never ends."""

    def connectionMade(self) -> None:
        self.transport.write(b"POST / HTTP/1.1\r\nHost: e.example.com\r\nContent-Length: 100\r\n\r\nx")


class ProcessesTests(ClusterTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.first = self.net.start("a1", host="a", briefing=self.briefing())
        self.net.start("b", "a")
        self.service = Service()
        self.net.agent(self.service, node="a")
        self.net.advance(2)

    def briefing(self, join: int = 0, replaces: bool = True) -> Briefing:
        return Briefing("", 0, "secret of the node", str(join) if join else "", replaces=replaces)

    def start_second(self, replaces: bool = True, **settings: object) -> GossipNode:
        address = self.first.host.address
        return self.net.start(
            "a2",
            host="a",
            proxy=Proxy(bind_addr=":9000", timeout=3600, http=ProxyHTTP(read_timeout=3600, write_timeout=3600)),
            upstream=Upstream(bind_addr=":9001"),
            admin=Admin(bind_addr=":9002"),
            gossip=Gossip(bind_addr=f"{address}:9003", advertise_addr=f"{address}:{GOSSIP}"),
            briefing=self.briefing(self.first.service.process_port, replaces),
            **settings,
        )

    def test_new_process_knows_the_cluster_when_it_is_ready(self) -> None:
        second = self.start_second()
        self.assertTrue(second.ready)
        self.assertEqual([each.id for each in second.service.view.nodes()], ["a2", "b"])
        self.assertEqual([each.peer.id for each in self.net.locations("a2", "e")], ["a1"])

    def test_process_without_the_port_receives_what_is_for_it(self) -> None:
        self.start_second()
        self.net.advance(30)
        self.assert_knows("b", a1="active", a2="active")

    def test_serving_process_relays_to_tunnels_of_an_earlier_one(self) -> None:
        second = self.start_second()
        second.service.take_over()
        self.net.advance(1)
        self.assertEqual({each.peer.id for each in self.net.locations("b", "e")}, {"a1", "a2"})
        ports = self.first.host.ports
        ports[GOSSIP] = ports[9003]
        self.assertEqual(self.fetch("b"), b"hello")
        self.net.agents[0].stopService()
        self.net.advance(1)
        self.assertEqual(self.net.locations("b", "e"), ())

    def test_new_process_is_drained_only_if_the_previous_one_was(self) -> None:
        second = self.start_second().service
        second.take_over()
        self.assertTrue(second.view.ready)
        self.first.service.drain_manager.drain()
        self.net.advance(1)
        second.take_over()
        self.assertFalse(second.view.ready)

    def test_process_with_another_secret_starts_only_if_no_other_serves(self) -> None:
        another = ("another secret, long and random",)
        second = self.start_second(secret_keys=another)
        self.assertFalse(second.ready)
        error = self.successResultOf(second.service.when_failed())
        self.assertIsInstance(error, JoinFailed)
        self.assertIn("restart the node if you have changed which nodes may join it", str(error))
        second.service.stopService()
        self.net.advance(5)
        self.assertTrue(self.start_second(replaces=False, secret_keys=another).ready)

    def test_new_process_waits_for_a_previous_process_that_is_slow(self) -> None:
        resume = self.stall_first()
        second = self.start_second()
        self.net.advance(20)
        self.assertFalse(second.ready)
        resume()
        self.net.advance(5)
        self.assertTrue(second.ready)

    def test_previous_process_that_never_responds_is_no_reason_for_a_restart(self) -> None:
        self.stall_first()
        second = self.start_second()
        self.net.advance(FOLLOW_TIMEOUT + 5)
        error = self.successResultOf(second.service.when_failed())
        self.assertIn("check the machine's load and reload again", str(error))
        self.assertNotIn("restart", str(error))

    def stall_first(self) -> Callable[[], None]:
        """Let the first process accept connections without responding, until the returned function is called."""
        host, number = self.first.host, self.first.service.process_port
        working = host.ports.pop(number)
        host.listenTCP(number, Factory.forProtocol(Protocol), interface="127.0.0.1")
        return lambda: host.ports.update({number: working})

    def test_process_that_is_cut_short_tells_the_cluster_that_it_leaves(self) -> None:
        second = self.start_second().service
        self.net.advance(2)
        client = self.net.host("a").connectTCP(self.first.host.address, 9000, ClientFactory.forProtocol(Upload))
        self.addCleanup(client.disconnect)
        self.net.advance(1)
        second.retire()
        stopped = second.stopService()
        self.net.advance(5)
        self.assertNoResult(stopped)
        with capturedLogs() as events:
            second.shorten_shutdown()
            self.net.advance(second.reloader.in_use.grace_period + 3)
        self.successResultOf(stopped)
        logged = [formatEvent(event) for event in events]
        self.assertIn("grace period over: 1 connection cut", logged)
        self.assertEqual(logged.count("node a2 left"), 2)

    def test_foreign_datagrams_are_ignored(self) -> None:
        (port,) = (port for port in self.first.host.datagram_ports if port != GOSSIP)
        client = self.net.host("a").listenUDP(0, DatagramProtocol())
        for datagram in (b"", b"\n", b"10.0.0.9\n", b"10.0.0.9 65536\n", b"b 1\n", b"\xff \xff\n", b"10.0.0.9 1\n\1"):
            client.write(datagram, ("127.0.0.1", port))
        self.net.advance(1)
        self.assert_knows("b", a1="active")
