"""Tests for :mod:`pico.node.acme.dns`."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import ITransport
from twisted.internet.protocol import DatagramProtocol, Factory, Protocol, connectionDone
from twisted.names import dns
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import ListenError, PicoError
from pico.net.connecting import make_client_endpoint
from pico.net.listening import listen_tcp
from pico.node.acme.dns import ChallengeServer, listen
from pico.testing import MemoryNetwork
from tests.log_events import keep_log_events
from tests.unit.node.acme.dns_queries import query

CHALLENGE = "_acme-challenge.example.com"

#: The SHA-256 digest of "one" in base64url.
DIGEST = b"dpLDrTVAu4A8Ags67mbNiIcSMjTqDG5xQ8Ct1z_0Me0"


def read(data: bytes) -> dns.Message:
    message = dns.Message()
    message.fromStr(data)
    return message


def texts(data: bytes) -> list[bytes]:
    """Return the values of TXT records in a response."""
    return [text for record in read(data).answers for text in cast(dns.Record_TXT, record.payload).data]


class Client(Protocol):
    closed = False

    def __init__(self) -> None:
        self.received = b""

    def send(self, data: bytes) -> None:
        cast(ITransport, self.transport).write(data)

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.closed = True


class Datagrams(DatagramProtocol):
    def __init__(self) -> None:
        self.received: list[bytes] = []

    def datagramReceived(self, datagram: bytes, addr: object) -> None:
        self.received.append(datagram)


class ChallengeServerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.host = self.network.host("node")
        self.found: Sequence[str] | None = ["one"]
        self.waiting: list[Deferred[Sequence[str]]] = []
        self.asked: list[str] = []
        self.server = ChallengeServer({"example.com"}.__contains__, self.find, self.host)

    async def find(self, domain: str) -> Sequence[str]:
        self.asked.append(domain)
        if self.found is None:
            self.waiting.append(Deferred())
            return await self.waiting[-1]
        return self.found

    def answers(self, data: bytes, max_size: int = 512) -> list[bytes]:
        sent: list[bytes] = []
        self.server.answer(data, sent.append, max_size)
        return sent

    def answer(self, data: bytes) -> dns.Message:
        (response,) = self.answers(data)
        self.assertLessEqual(len(response), len(data) + 200)
        message = read(response)
        self.assertEqual((message.id, message.answer, message.recDes, message.recAv), (7, 1, 1, 0))
        return message

    def test_challenge_is_answered_whatever_the_case_of_its_name(self) -> None:
        for name in (CHALLENGE, "_AcMe-ChAlLeNgE.eXaMpLe.CoM"):
            message = self.answer(query(name))
            # Resolvers compare the case, which forged answers would have to guess.
            self.assertEqual(message.queries[0].name.name, name.encode())
            self.assertEqual(texts(message.toStr()), [DIGEST])
            self.assertTrue(message.auth)
        self.assertEqual(self.asked, ["example.com"] * 2)

    def test_number_of_values_is_limited(self) -> None:
        self.found = ["one"] * 50
        self.assertEqual(len(self.answer(query(CHALLENGE)).answers), 3)

    def test_zone_has_name_servers_and_nothing_else(self) -> None:
        for name, kind, code, answers in (
            (CHALLENGE, dns.NS, dns.OK, 1),
            (CHALLENGE, dns.SOA, dns.OK, 1),
            (CHALLENGE, dns.A, dns.OK, 0),
            (CHALLENGE, dns.ALL_RECORDS, dns.OK, 0),
            (f"a.{CHALLENGE}", dns.TXT, dns.ENAME, 0),
            (f"a.{CHALLENGE}", dns.SOA, dns.ENAME, 0),
        ):
            message = self.answer(query(name, kind))
            self.assertEqual((message.rCode, len(message.answers)), (code, answers), (name, kind))
            # Without this record, a resolver does not know for how long there is no other answer.
            self.assertEqual([record.type for record in message.authority], [] if answers else [dns.SOA])
        self.found = []
        self.assertEqual(self.answer(query(CHALLENGE)).answers, [])
        self.assertEqual(self.asked, ["example.com"])

    def test_all_other_names_are_refused_without_looking_for_a_challenge(self) -> None:
        for data in (
            query("example.com"),
            query("_acme-challenge.example.net"),
            query(f"a{CHALLENGE}"),
            query("_acme-challenge."),
            query(""),
            query(CHALLENGE, cls=dns.CH),
            query("a" * 63 + "." + "b" * 63 + ".com", dns.ALL_RECORDS),
        ):
            message = self.answer(data)
            self.assertEqual((message.rCode, message.answers, message.authority), (dns.EREFUSED, [], []))
        self.assertEqual(self.asked, [])

    def test_malformed_queries_and_responses_are_ignored(self) -> None:
        valid = query(CHALLENGE)
        for data in (
            b"",
            valid[:12],
            valid[:-1],
            query(CHALLENGE, flags=0x8100),
            query(CHALLENGE, flags=0x2000),
            query(CHALLENGE, count=0),
            query(CHALLENGE, count=2),
            valid + bytes(512),
            # A name that refers to itself.
            valid[:12] + b"\xc0\x0c\0\x10\0\x01",
        ):
            self.assertEqual(self.answers(data), [], data)

    def test_random_queries_do_no_harm(self) -> None:
        rng, valid = random.Random(1), query(CHALLENGE)
        for _ in range(5000):
            data = bytearray(valid)
            for _ in range(rng.randrange(1, 6)):
                data[rng.randrange(len(data))] = rng.randrange(256)
            self.assertLessEqual(len(b"".join(self.answers(bytes(data)))), len(data) + 200)

    def test_challenge_that_cannot_be_looked_up_is_a_server_failure(self) -> None:
        log = keep_log_events(self)
        self.found = None
        sent = self.answers(query(CHALLENGE))
        self.network.advance(3)
        self.assertEqual(read(sent[0]).rCode, dns.ESERVER)
        sent = self.answers(query(CHALLENGE))
        self.waiting[-1].errback(PicoError("no node"))
        self.assertEqual(read(sent[0]).rCode, dns.ESERVER)
        self.assertEqual(
            log.messages("acme"),
            [
                "info: cannot answer the DNS query for example.com: no node has answered within 3s",
                "info: cannot answer the DNS query for example.com: no node",
            ],
        )

    def test_number_of_pending_queries_is_limited(self) -> None:
        self.found = None
        for _ in range(300):
            self.answers(query(CHALLENGE))
        self.assertEqual(len(self.waiting), 256)
        self.waiting[0].callback(["one"])
        self.found = ["one"]
        self.assertEqual(len(self.answers(query(CHALLENGE))), 1)


class PortTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        host = self.network.host("node")

        async def find(_: str) -> Sequence[str]:
            return ["one"]

        self.ports = listen(host, host, ("", 53), ChallengeServer({"example.com"}.__contains__, find, host))

    def connect(self) -> Client:
        connecting = make_client_endpoint(self.network.host("client"), "node", 53).connect(Factory.forProtocol(Client))
        self.network.pump()
        client = self.successResultOf(connecting)
        assert isinstance(client, Client)
        return client

    def test_queries_are_answered_over_udp(self) -> None:
        client, node = Datagrams(), self.network.host("node").address
        port = self.network.host("client").listenUDP(0, client)
        for data in (query(CHALLENGE), query(CHALLENGE) + bytes(600)):
            port.write(data, (node, 53))
            self.network.advance(1)
        self.assertEqual(list(map(texts, client.received)), [[DIGEST]])

    def test_queries_are_answered_over_tcp(self) -> None:
        client = self.connect()
        data = query(CHALLENGE)
        for part in (b"\0", bytes([len(data)]) + data[:9], data[9:]):
            client.send(part)
            self.network.pump()
        self.assertEqual(texts(client.received[2:]), [DIGEST])

    def test_connections_are_limited_in_number_duration_and_queries(self) -> None:
        clients = [self.connect() for _ in range(130)]
        self.network.pump()
        self.assertEqual(sum(client.closed for client in clients), 2)
        data = query(CHALLENGE)
        clients[0].send((bytes([0, len(data)]) + data) * 20)
        clients[1].send(b"\xff\xff")
        self.network.pump()
        self.assertEqual([client.closed for client in clients[:3]], [True, True, False])
        self.network.advance(11)
        self.assertTrue(all(client.closed for client in clients))
        self.assertFalse(self.connect().closed)

    def test_both_ports_can_be_closed_and_bound_again(self) -> None:
        for port in self.ports:
            port.stopListening()
        host = self.network.host("node")
        listen_tcp(host, "", 53, Factory.forProtocol(Client), setting="")
        server = ChallengeServer(bool, lambda _: succeed([]), host)
        self.assertRaises(ListenError, listen, host, host, ("", 53), server)
        self.assertEqual(host.datagram_ports, {})
