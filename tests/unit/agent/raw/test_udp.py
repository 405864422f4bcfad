"""UDP endpoints of an agent: the test is the node, and the service."""

from __future__ import annotations

from twisted.internet.protocol import DatagramProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AgentRefused
from pico.agent.raw.udp import KEPT, LAST_REPLIES
from pico.base.names import DEFAULT_TENANT, MAX_PASSED, EndpointKey
from pico.config.listener import ListenerConfig
from pico.testing import HalfCloseRecordingProtocol
from pico.wire.link_streams import Answer, Kind, Preamble, Verdict, encode_answer, encode_datagram, encode_preamble
from tests.log_events import keep_log_events
from tests.unit.agent.agent_network import AgentNetwork

#: Agrees with an agent for UDP that streams begin with a preamble.
PICO = [b"x-pico-capabilities: go-away, udp"]

KEY = EndpointKey(DEFAULT_TENANT, "e")
ACCEPTED = encode_answer(Answer(Verdict.ACCEPTED))


def preamble(session: bytes = b"id-1", kind: Kind = Kind.UDP, client: str = "192.0.2.7:999") -> bytes:
    return encode_preamble(Preamble(KEY, kind, client, session, server="192.0.2.1:53"))


class DatagramService(DatagramProtocol):
    """:ivar received: datagrams, and the ports that they came from."""

    def __init__(self) -> None:
        self.received: list[tuple[bytes, int]] = []

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        self.received.append((datagram, addr[1]))
        self.last = addr

    def answer(self, datagram: bytes, to: tuple[str, int] | None = None) -> None:
        assert self.transport is not None
        self.transport.write(datagram, to or self.last)

    @property
    def ports(self) -> list[int]:
        return [port for _, port in self.received]


class UDPListenerTests(SynchronousTestCase):
    def start(self, lines: list[bytes] = PICO, addr: str = "service:53") -> None:
        """:param lines: of the node's response."""
        self.net = AgentNetwork(ListenerConfig(endpoint_id="e", addr=addr, protocol="udp"))
        self.net.start_node(lines, lines)
        self.service = DatagramService()
        self.net.service_host.listenUDP(53, self.service)
        self.net.start_agent()

    def open(self, *pieces: bytes) -> HalfCloseRecordingProtocol:
        client = self.net.open()
        for piece in pieces:
            self.say(client, piece)
        return client

    def say(self, client: HalfCloseRecordingProtocol, data: bytes) -> None:
        self.net.send(client, data)
        self.net.advance(0.01)

    def test_each_client_has_a_socket_of_its_own(self) -> None:
        self.start()
        one = self.open(preamble(b"1") + encode_datagram(b"early"), encode_datagram(b"") + encode_datagram(b"x"))
        self.assertEqual([datagram for datagram, _ in self.service.received], [b"early", b"", b"x"])
        first = self.service.last
        two = self.open(preamble(b"2"), encode_datagram(b"two"))
        self.assertEqual(len(set(self.service.ports)), 2)
        self.service.answer(b"to one", first)
        self.service.answer(b"to two")
        self.net.advance(0.01)
        self.assertEqual(
            [one.take(), two.take()], [ACCEPTED + encode_datagram(b"to one"), ACCEPTED + encode_datagram(b"to two")]
        )

    def test_stream_that_continues_a_session_keeps_its_socket(self) -> None:
        """The old stream may be half-closed or lost with its tunnel."""
        for lose in (False, True):
            self.start()
            old = self.open(preamble(), encode_datagram(b"one"))
            if lose:
                self.net.node.tunnels[0].session.abort()
                self.net.advance(1)
            else:
                old.transport.loseWriteConnection()
                self.net.pump()
            # A client over WebSocket returns from another port.
            new = self.open(preamble(client="192.0.2.7:1000"), encode_datagram(b"two"))
            self.assertEqual(len(set(self.service.ports)), 1, lose)
            self.service.answer(b"answer")
            self.net.advance(KEPT + 1)
            self.assertEqual(new.take(), ACCEPTED + encode_datagram(b"answer"))
            self.assertTrue(old.reasons)
            self.assertEqual(len(self.net.agent_host.datagram_ports), 1)

    def test_another_client_with_the_same_id_does_not_get_the_socket(self) -> None:
        self.start()
        self.open(preamble(), encode_datagram(b"one"))
        self.open(preamble(client="192.0.2.8:999"), encode_datagram(b"two"))
        self.assertEqual(len(set(self.service.ports)), 2)

    def test_datagrams_that_come_back_are_refused(self) -> None:
        self.start()
        log = keep_log_events(self)
        client = "192.0.2.7:999"
        for number in range(MAX_PASSED):
            self.open(preamble(b"%d" % number, client=client), encode_datagram(b"one"))
            # Sockets in memory have no address of their own.
            client = f"0.0.0.0:{self.service.ports[-1]}"
        back = self.open(preamble(b"back", client=client), encode_datagram(b"one"))
        self.assertEqual(back.take(), encode_answer(Answer(Verdict.NO_SERVICE)))
        self.assertEqual(len(self.service.received), MAX_PASSED)
        self.assertIn("leads back to this endpoint", log.messages("proxy")[0])

    def test_last_answers_arrive_after_the_node_has_ended_its_side(self) -> None:
        self.start()
        client = self.open(preamble(), encode_datagram(b"one"))
        client.transport.loseWriteConnection()
        self.net.advance(LAST_REPLIES / 2)
        self.service.answer(b"late")
        self.net.advance(LAST_REPLIES)
        self.assertEqual(client.take(), ACCEPTED + encode_datagram(b"late"))
        self.assertTrue(client.reasons)
        self.assertEqual(self.net.agent_host.datagram_ports, {})

    def test_sockets_are_closed_with_their_streams(self) -> None:
        self.start()
        self.open(preamble()).transport.abortConnection()
        self.net.pump()
        self.assertEqual(self.net.agent_host.datagram_ports, {})
        self.open(preamble())
        self.net.node.tunnels[0].session.abort()
        self.net.advance(KEPT + 1)
        self.assertEqual(self.net.agent_host.datagram_ports, {})

    def test_other_streams_are_refused(self) -> None:
        self.start()
        wrong = encode_answer(Answer(Verdict.WRONG_PROTOCOL))
        self.assertEqual(self.open(preamble(kind=Kind.TCP)).take(), wrong)
        self.assertEqual(self.open(b"GET / HTTP/1.1\r\n\r\n").take(), wrong)

    def test_unknown_service_is_refused_and_logged(self) -> None:
        log = keep_log_events(self)
        self.start(addr="nowhere:53")
        self.assertEqual(self.open(preamble()).take(), encode_answer(Answer(Verdict.NO_SERVICE)))
        (message,) = log.messages("proxy.udp")
        self.assertIn("e: cannot send to udp://nowhere:53: ", message)

    def test_node_without_udp_is_reported(self) -> None:
        self.start(lines=[b"x-pico-capabilities: go-away"])
        (event,) = self.net.events
        assert isinstance(event, AgentRefused)
        self.assertIn("too old for UDP endpoints", event.reason)
