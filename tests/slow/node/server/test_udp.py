"""UDP endpoints: an agent, its service, and two nodes."""

from __future__ import annotations

from os import urandom
from typing import cast

from msgspec.structs import replace
from twisted.internet.interfaces import IProtocol
from twisted.internet.protocol import DatagramProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentConnected
from pico.config.access import AccessRule, EndpointRules
from pico.config.addresses import Address, parse_node_url
from pico.config.listener import ListenerConfig
from pico.config.proxy import ClientPort, Proxy
from pico.dialing.client_endpoint import ClientEndpoint
from pico.dialing.node_client import DialSettings, NodeClient
from pico.forwarder.ports import ForwardedUDPPort, Forwarder
from pico.net.datagrams import DatagramStream
from pico.net.websocket import WebSocketTransport
from pico.wire.websocket.connection import ByteStream, Side
from tests.log_events import keep_log_events
from tests.unit.node.server.clusters import GossipCluster, LinksTestCase
from tests.unit.node.server.network import PROXY, Client, request_bytes
from tests.unit.node.server.udp_echo import UPGRADE, Echo

#: For clients of the endpoint "u".
PORT = 5353


class UDPTests(LinksTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.echo = Echo(self.net.host("service"))
        listener = ListenerConfig(endpoint_id="u", addr="service:5300", protocol="udp")
        self.udp_agent = self.net.agent(None, node="b", listener=listener)
        self.net.tell("a", "b", "u")

    def ask(self, node: str, path: str = "/_pico/v1/udp/u") -> Client:
        return self.net.request(request_bytes("GET", path, *UPGRADE), node=node)

    def open(self, node: str) -> tuple[DatagramStream, list[bytes]]:
        """Open a session over a WebSocket."""
        client = self.ask(node)
        self.assertEqual(client.status, 101, client.received)
        received: list[bytes] = []
        datagrams = DatagramStream(received.append, lambda _: None)
        carrier = WebSocketTransport(cast(IProtocol, datagrams), ByteStream(Side.CLIENT, masks=urandom))
        client.transport.protocol = cast(IProtocol, carrier)
        carrier.makeConnection(client.transport)
        return datagrams, received

    def test_datagrams_reach_the_service_through_any_node(self) -> None:
        for node in "ab":
            datagrams, received = self.open(node)
            for datagram in (b"one", b"", b"x" * 65_507):
                datagrams.send(datagram)
            self.net.advance(0.1)
            self.assertEqual(received, [b"ONE", b"", b"X" * 65_507], node)
            datagrams.close()
            self.net.advance(3)
            name = 'pico_proxy_streams_total{protocol="udp",reason="complete"}'
            self.assertEqual(self.net.metric(name, node=node), 1)
        self.assertEqual(len(self.echo.clients), 2)

    def test_other_protocols_are_refused_with_the_reason(self) -> None:
        for node in "ab":
            for client in (self.ask(node, "/_pico/v1/tcp/u"), self.net.get(endpoint="u", node=node)):
                self.assertEqual(client.status, 502)
                self.assertIn(b"speaks another protocol: ", client.body)
            client = self.ask(node, "/_pico/v1/udp/e")
            self.assertEqual(client.status, 502)


class Asker(DatagramProtocol):
    """A client that sends numbered datagrams from one port.

    :ivar answered: when the first answer to each arrived, in seconds after it was sent.
    """

    noisy = False

    def __init__(self, net: GossipCluster) -> None:
        self._net = net
        self._sent: list[float] = []
        self.answered: dict[int, float] = {}
        net.host("client").listenUDP(0, self)

    def ask(self, node: str, port: int = PORT) -> None:
        assert self.transport is not None
        self._sent.append(self._net.clock.seconds())
        self.transport.write(b"q%d" % (len(self._sent) - 1), (self._net.host(node).address, port))

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        number = int(datagram.removeprefix(b"Q"))
        self.answered.setdefault(number, self._net.clock.seconds() - self._sent[number])

    @property
    def unanswered(self) -> list[int]:
        return [number for number in range(len(self._sent)) if number not in self.answered]


class UDPPortTests(SynchronousTestCase):
    """Nodes with a UDP port for the endpoint "u"."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.net = GossipCluster()
        self.echo = Echo(self.net.host("service"))

    def start(self, *nodes: str, allow: tuple[str, ...] = ("private",), port: str = "") -> None:
        """Start nodes, and an agent that is connected to the last one and knows them all.

        :param port: of a range from which the agent gets one.
        """
        udp_port = ClientPort(port=port or str(PORT), endpoint_id="" if port else "u", allow=allow)
        for name in nodes:
            self.net.start(name, *([nodes[0]] if name != nodes[0] else []), proxy=Proxy(udp_ports=(udp_port,)))
        self.net.advance(2)
        listener = ListenerConfig(endpoint_id="u", addr="service:5300", protocol="udp")
        self.agent = self.net.agent(None, node=" ".join(reversed(nodes)), listener=listener)
        assert isinstance(self.net.events[-1], AgentConnected)
        self.assertEqual(self.net.events[-1].node, nodes[-1])
        self.net.advance(1)
        self.asker = Asker(self.net)

    def ask(self, *nodes: str, seconds: float = 0.1, every: float = 0.1) -> None:
        """Send datagrams to these nodes for some time."""
        for _ in range(round(seconds / every)):
            for node in nodes:
                self.asker.ask(node)
            self.net.advance(every)

    def test_port_leads_to_its_endpoint_through_any_node(self) -> None:
        self.start("a", "b")
        self.ask("a", "b", seconds=1)
        self.assertEqual(self.asker.unanswered, [])
        self.assertEqual(len(self.echo.clients), 2, "one for each node")
        self.net.advance(70)
        for node in "ab":
            self.assertEqual(self.net.metric("pico_proxy_streams_open", node=node), 0)
            name = 'pico_proxy_stream_bytes_total{protocol="udp",direction="in"}'
            self.assertEqual(self.net.metric(name, node=node), 2 * 10 + 5)
        record = next(record for record in self.log.records() if record.node == "a")
        self.assertEqual(
            (record.method, record.path, record.endpoint, record.ended), ("UDP", "port 5353/udp", "u", "complete")
        )

    def test_agent_gets_a_port_of_a_range(self) -> None:
        self.start("a", "b", port="6000-6009")
        assert isinstance(self.net.events[-1], AgentConnected)
        port = self.net.events[-1].proxy.port
        self.assertIn(port, range(6000, 6010))
        for node in "ab":
            self.asker.ask(node, port)
            self.net.advance(0.1)
        self.assertEqual(self.asker.unanswered, [])

    def test_ports_change_while_the_node_runs(self) -> None:
        self.start("a")
        self.ask("a")
        reloader = self.net.nodes["a"].service.reloader
        ports = (ClientPort(port="5354", endpoint_id="u"),)
        applied = reloader.apply(replace(reloader.config, proxy=replace(reloader.config.proxy, udp_ports=ports)))
        self.assertEqual((applied.changed, applied.needs_restart), (["proxy.udp_ports"], []))
        self.asker.ask("a", 5354)
        self.net.advance(0.1)
        self.ask("a")
        self.assertEqual(self.asker.unanswered, [2])

    def test_reload_ends_sessions_that_the_access_rules_refuse_now(self) -> None:
        self.start("a")
        self.ask("a")
        reloader = self.net.nodes["a"].service.reloader
        for verb, unanswered in (("deny", [1]), ("allow", [1])):
            rules = (EndpointRules(endpoint_id="u", rules=(AccessRule(**{verb: ("everyone",)}),)),)
            reloader.apply(replace(reloader.config, access=rules))
            self.net.advance(1)
            self.ask("a")
            self.assertEqual(self.asker.unanswered, unanswered, verb)
        self.assertEqual(len(self.echo.clients), 2, "another session")

    def test_clients_that_are_not_permitted_get_no_answer(self) -> None:
        self.start("a", allow=("192.0.2.0/24",))
        self.ask("a")
        self.assertEqual(self.asker.unanswered, [0])
        self.assertEqual(self.echo.clients, [])
        (message,) = [each for each in self.log.messages("audit") if "refused" in each]
        self.assertIn("port 5353/udp: 10.0.0.", message)
        self.assertEqual(self.net.metric('pico_proxy_datagrams_dropped_total{reason="not allowed"}', node="a"), 1)

    def test_endpoint_without_an_agent_answers_nothing(self) -> None:
        self.start("a")
        self.agent.stopService()
        self.net.advance(5)
        self.ask("a", seconds=2)
        self.assertEqual(self.asker.answered, {})
        self.assertEqual(self.net.metric("pico_proxy_streams_open", node="a"), 0)

    def test_sessions_survive_that_the_node_of_the_tunnel_stops(self) -> None:
        """No datagram is lost, and the service still sees the same client."""
        self.start("a", "b")
        self.ask("a", seconds=1)
        stopped = self.net.nodes["b"].service.stopService()
        self.ask("a", seconds=15)
        self.assertEqual(self.asker.unanswered, [])
        self.assertLess(max(self.asker.answered.values()), 1)
        self.assertEqual(len(self.echo.clients), 1)
        assert stopped is not None
        self.successResultOf(stopped)

    def test_sessions_continue_soon_after_the_node_of_the_tunnel_was_killed(self) -> None:
        self.start("a", "b")
        self.ask("a", seconds=1)
        self.net.kill("b")
        self.ask("a", seconds=10)
        lost = self.asker.unanswered
        self.assertLess(len(lost), 20)
        self.assertEqual(lost, list(range(10, 10 + len(lost))))

    def test_stopping_node_answers_what_it_has_received(self) -> None:
        self.start("a", "b")
        for _ in range(3):
            self.ask("b")
        self.asker.ask("b")
        self.net.advance(0.0006)
        stopped = self.net.nodes["b"].service.stopService()
        self.net.advance(10)
        self.assertEqual(self.asker.unanswered, [])
        assert stopped is not None
        self.successResultOf(stopped)
        self.assertEqual(self.net.host("b").datagram_ports, {})

    def test_forwarded_port_continues_through_another_node(self) -> None:
        """The service sees one client all the time, and no datagram is lost."""
        self.start("a", "b")
        host = self.net.host("client")
        settings = [DialSettings(parse_node_url(f"http://{node}:{PROXY}")) for node in "ba"]
        service = ClientEndpoint("u", [NodeClient(each, reactor=host, clock=host) for each in settings])
        forwarder = Forwarder([ForwardedUDPPort(service, Address("", PORT), host)], host)
        forwarder.privilegedStartService()
        self.ask("client", seconds=1)
        stopped = self.net.nodes["b"].service.stopService()
        self.ask("client", seconds=15)
        self.assertEqual(self.asker.unanswered, [])
        self.assertEqual(len(self.echo.clients), 1)
        assert stopped is not None
        self.successResultOf(stopped)
        forwarder.stopService()
        self.net.advance(1)
        self.assertEqual(self.net.metric("pico_proxy_streams_open", node="a"), 0)

    def test_reason_is_logged_once_if_there_is_no_service(self) -> None:
        self.start("a")
        host = self.net.host("client")
        node = NodeClient(DialSettings(parse_node_url(f"http://a:{PROXY}")), reactor=host, clock=host)
        forwarder = Forwarder([ForwardedUDPPort(ClientEndpoint("missing", [node]), Address("", PORT), host)], host)
        forwarder.privilegedStartService()
        self.ask("client", seconds=1)
        (message,) = self.log.messages("forwarder")
        self.assertIn("missing: 502: no available upstreams", message)
        forwarder.stopService()
