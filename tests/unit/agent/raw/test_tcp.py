"""TCP endpoints of an agent: the test is the node, and the service."""

from __future__ import annotations

from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Protocol
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import ConnectionServed
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.config.listener import ListenerConfig
from pico.net.addresses import format_address
from pico.testing import HalfCloseRecordingProtocol, MemoryTransport
from pico.wire.link_streams import Answer, Kind, Preamble, Verdict, encode_answer, encode_preamble
from tests.log_events import keep_log_events
from tests.unit.agent.agent_network import SERVICE_PORT, AgentNetwork, Service, request

#: Agrees with an agent for TCP that streams begin with a preamble.
PICO = [b"x-pico-capabilities: go-away, tcp"]

KEY = EndpointKey(DEFAULT_TENANT, "e")
PREAMBLE = encode_preamble(Preamble(KEY, Kind.TCP, "192.0.2.7:999", b"id-1", server="192.0.2.1:5432"))
ACCEPTED = encode_answer(Answer(Verdict.ACCEPTED))


class Connection(HalfCloseRecordingProtocol):
    """A connection to the service."""

    transport: MemoryTransport


class TCPService(Service):
    def __init__(self, net: AgentNetwork) -> None:
        self.connections: list[Connection] = []
        super().__init__(net.service_host)

    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        self.connections.append(Connection())
        return self.connections[-1]


class TCPListenerTests(SynchronousTestCase):
    def start(self, lines: list[bytes], *, is_up: bool = True, timeout: float = 10.0) -> None:
        """:param lines: of the node's response."""
        self.log = keep_log_events(self)
        addr = f"service:{SERVICE_PORT}"
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr=addr, protocol="tcp", timeout=timeout))
        self.net.start_node(lines)
        if is_up:
            self.service = TCPService(self.net)
        self.net.start_agent()

    def open(self, *pieces: bytes) -> HalfCloseRecordingProtocol:
        client = self.net.open()
        for piece in pieces:
            self.net.send(client, piece)
        self.net.pump()
        return client

    @property
    def connection(self) -> Connection:
        (connection,) = self.service.connections
        return connection

    @property
    def served(self) -> list[tuple[str, int, int, str]]:
        events = [event for event in self.net.events if isinstance(event, ConnectionServed)]
        return [(event.client, event.bytes_in, event.bytes_out, event.failure) for event in events]

    def hang_service(self) -> None:
        """Let attempts to connect to the service time out."""
        self.net.cut(self.net.agent_host, self.net.service_host)

    # Bytes

    def test_stream_is_joined_to_the_service_wherever_its_preamble_is_cut(self) -> None:
        data = PREAMBLE + b"ping"
        for cut in range(len(data) + 1):
            self.start(PICO)
            client = self.open(data[:cut], data[cut:])
            self.assertEqual((client.received, self.connection.received), (ACCEPTED, b"ping"), cut)
            self.net.send(client, b", ping")
            self.connection.transport.write(b"pong")
            self.net.pump()
            self.assertEqual((client.received, self.connection.received), (ACCEPTED + b"pong", b"ping, ping"))
            client.transport.loseConnection()
            self.connection.transport.loseConnection()
            self.net.stop_all()

    def test_service_may_speak_first(self) -> None:
        self.start(PICO)
        client = self.open(PREAMBLE)
        self.connection.transport.write(b"220 mail\r\n")
        self.net.pump()
        self.assertEqual(client.received, ACCEPTED + b"220 mail\r\n")

    def test_streams_of_a_piko_server_have_no_preamble(self) -> None:
        self.start([])
        client = self.open()
        self.net.send(self.connection, b"first")
        self.net.send(client, b"P\x01ing")
        self.assertEqual((client.received, self.connection.received), (b"first", b"P\x01ing"))

    def test_request_without_a_preamble_reaches_the_service(self) -> None:
        self.start(PICO)
        for number, method in enumerate((b"GET", b"POST", b"PUT")):
            sent = request(method + b" /")
            client = self.open(sent[:1], sent[1:])
            self.service.connections[number].transport.write(b"HTTP/1.1 200 OK\r\n\r\n")
            self.net.pump()
            received = self.service.connections[number].received
            self.assertEqual((client.received, received), (b"HTTP/1.1 200 OK\r\n\r\n", sent))

    # The end

    def test_each_direction_ends_by_itself(self) -> None:
        self.start(PICO)
        client = self.open(PREAMBLE + b"b\na\n")
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual((self.connection.received, self.connection.read_ends), (b"b\na\n", 1))
        self.assertIsNone(self.connection.lost)
        self.connection.transport.write(b"a\nb\n")
        self.connection.transport.loseConnection()
        self.net.pump()
        self.assertEqual((client.received, client.read_ends), (ACCEPTED + b"a\nb\n", 1))
        self.assertEqual((client.lost, self.connection.lost), (ConnectionDone, ConnectionDone))
        self.assertEqual(self.served, [("192.0.2.7:999", 4, 4, "")])
        self.net.stop_all()

    def test_client_may_end_its_side_before_the_service_is_connected(self) -> None:
        self.start(PICO)
        client = self.net.open()
        client.transport.write(PREAMBLE + b"b\na\n")
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertEqual((self.connection.received, self.connection.read_ends), (b"b\na\n", 1))
        self.connection.transport.write(b"a\nb\n")
        self.net.pump()
        self.assertEqual(client.received, ACCEPTED + b"a\nb\n")

    def test_reset_of_one_connection_resets_the_other(self) -> None:
        self.start(PICO)
        client = self.open(PREAMBLE)
        self.connection.transport.abortConnection()
        self.net.pump()
        self.assertNotIn(client.lost, (None, ConnectionDone))
        client = self.open(PREAMBLE)
        client.transport.abortConnection()
        self.net.pump()
        self.assertIs(self.service.connections[1].lost, ConnectionLost)
        self.assertEqual([failure for *_, failure in self.served], ["lost", "client gone"])
        self.net.stop_all()

    def test_client_that_vanishes_while_the_service_is_being_connected_leaves_nothing_behind(self) -> None:
        self.start(PICO)
        self.hang_service()
        client = self.open(PREAMBLE)
        self.net.advance(3)
        client.transport.abortConnection()
        self.net.pump()
        self.assertEqual(self.served, [("192.0.2.7:999", 0, 0, "client gone")])
        self.net.heal(self.net.agent_host, self.net.service_host)
        self.net.advance(10)
        self.assertEqual(self.service.connections, [])
        self.assertEqual([(record.status, record.seconds) for record in self.log.records()], [(499, 3.0)])
        self.assertEqual(self.log.messages("proxy.tcp"), [])
        self.net.stop_all()

    # Refusals

    def test_node_is_told_that_the_service_is_down(self) -> None:
        self.start(PICO, is_up=False)
        client = self.open(PREAMBLE + b"ping")
        self.assertEqual((client.received, client.read_ends), (encode_answer(Answer(Verdict.NO_SERVICE)), 1))
        self.assertEqual(self.served, [("192.0.2.7:999", 0, 0, "unreachable")])
        (message,) = self.log.messages("proxy.tcp")
        self.assertEqual(message, "warn: e: cannot connect to tcp://service:4000: connection was refused by other side")

    def test_connecting_to_the_service_times_out(self) -> None:
        self.start(PICO, timeout=2.0)
        self.hang_service()
        client = self.open(PREAMBLE)
        self.net.advance(1.9)
        self.assertEqual(client.received, b"")
        self.net.advance(0.1)
        self.assertEqual(client.received, encode_answer(Answer(Verdict.NO_SERVICE)))

    def test_piko_servers_get_a_reset_if_the_service_is_down(self) -> None:
        self.start([], is_up=False)
        client = self.open()
        self.assertNotIn(client.lost, (None, ConnectionDone))

    def test_other_streams_than_tcp_are_refused(self) -> None:
        self.start(PICO)
        client = self.open(encode_preamble(Preamble(KEY, Kind.UDP)))
        self.assertEqual(client.received, encode_answer(Answer(Verdict.WRONG_PROTOCOL)))
        malformed = bytearray(PREAMBLE)
        malformed[4] = 99
        client = self.open(bytes(malformed))
        self.assertNotIn(client.lost, (None, ConnectionDone))
        client = self.open(PREAMBLE[:9])
        client.transport.loseWriteConnection()
        self.net.pump()
        self.assertNotIn(client.lost, (None, ConnectionDone))
        self.assertEqual(self.service.connections, [])

    # Bounds and stopping

    def test_service_that_does_not_read_pauses_the_client(self) -> None:
        self.start(PICO)
        client = self.open(PREAMBLE)
        self.connection.transport.pauseProducing()
        for _ in range(100):
            self.net.send(client, bytes(65536))
        session = self.net.node.tunnels[0].session
        # The window of the stream, the service's buffers, and what the agent has read and cannot send yet.
        self.assertLess(session.bytes_sent, 1_000_000)
        self.connection.transport.resumeProducing()
        self.net.pump()
        self.assertEqual(len(self.connection.received), 100 * 65536)

    def test_client_may_have_the_same_address_as_the_agent(self) -> None:
        """It may be on another machine, or connected to another port of this one."""
        self.start(PICO)
        self.open(PREAMBLE)
        own = format_address(self.connection.transport.getPeer())
        other = self.open(encode_preamble(Preamble(KEY, Kind.TCP, own, b"id-2")), b"ping")
        self.assertEqual((other.take(), bytes(self.service.connections[-1].received)), (ACCEPTED, b"ping"))

    def test_agent_waits_for_open_connections_when_it_stops(self) -> None:
        self.start(PICO)
        client = self.open(PREAMBLE)
        self.assertEqual((self.net.agent.requests, self.net.agent.connections), (0, 1))
        stopped = self.net.agent.stopService()
        self.net.advance(10)
        self.net.send(client, b"still there")
        self.assertEqual((self.connection.received, stopped.called), (b"still there", False))
        client.transport.loseConnection()
        self.connection.transport.loseConnection()
        self.net.advance(1)
        self.assertTrue(stopped.called)

    def test_open_connections_are_cut_when_the_grace_period_ends(self) -> None:
        self.start(PICO)
        self.open(PREAMBLE)
        stopped = self.net.agent.stopService()
        self.net.advance(59)
        self.assertFalse(stopped.called)
        self.net.advance(2)
        self.assertTrue(stopped.called)
        self.assertIsNotNone(self.connection.lost)
