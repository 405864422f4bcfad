"""Tests for :mod:`pico.net.handshakes`, with real sockets and a clock that only the tests advance."""

from __future__ import annotations

import contextlib
import select
import socket
import ssl

from twisted.internet.protocol import Protocol, ServerFactory
from twisted.trial.unittest import SynchronousTestCase

from pico.net.handshakes import HANDSHAKE_READS, LONG_TURN, LONG_WAIT, MAX_SHARE, MAX_WAIT, SHARE, HandshakeQueue
from pico.net.listening import listen_tcp
from pico.net.reactor import ShortEPollReactor
from pico.net.transport import end_handshake
from tests.log_events import keep_log_events

#: The seconds that each read takes, so that three of them use up the share of a turn.
COST = SHARE * 0.4


def client_hello(name):
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    return sent.read()


class Costly(Protocol):
    def connectionMade(self):
        self.factory.test.now += COST
        self.factory.test.connections.append(self)

    def dataReceived(self, data):
        self.factory.test.now += COST
        self.factory.test.reads.append(data)
        if data == b"fail":
            raise ValueError(data)


class HandshakeTests(SynchronousTestCase):
    def setUp(self):
        self.now, self.reads, self.connections = 0.0, [], []
        self.reactor = ShortEPollReactor()
        self.reactor.seconds = lambda: self.now
        self.addCleanup(self.close)
        self.port = self.listen()

    def close(self):
        self.reactor.disconnectAll()
        self.reactor.waker.connectionLost(None)
        self.reactor._poller.close()  # noqa: SLF001 - reactors have no public way to close

    def listen(self):
        factory = ServerFactory.forProtocol(Costly)
        factory.test, factory.noisy = self, False
        return listen_tcp(self.reactor, "127.0.0.1", 0, factory, setting="test")

    def connect(self, data, port=None):
        client = socket.create_connection(("127.0.0.1", (port or self.port).getHost().port))
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.addCleanup(client.close)
        client.sendall(data)
        return client

    def turn(self, count=1):
        """Run turns of the reactor, and return the time of the longest."""
        longest = 0.0
        for _ in range(count):
            began = self.now
            self.reactor.runUntilCurrent()
            self.reactor.doPoll(0)
            longest = max(longest, self.now - began)
        return longest

    def test_crowd_is_served_in_order_and_in_short_turns(self):
        for number in range(100):
            self.connect(b"%d" % number)
        self.assertLess(self.turn(), LONG_TURN + 2 * COST)
        self.assertLess(self.turn(50), SHARE + COST)
        self.turn(50)
        self.assertEqual(sorted(map(int, self.reads)), list(range(100)))
        self.assertLess(self.reads.index(b"10"), self.reads.index(b"90"))

    def test_newest_client_goes_first_after_a_long_wait_and_the_oldest_is_shed(self):
        log = keep_log_events(self)
        clients = [self.connect(b"%d" % number) for number in range(200)]
        self.turn()
        self.now += LONG_WAIT + 1
        self.turn(15)
        self.assertEqual((b"199" in self.reads, b"20" in self.reads), (True, False))
        self.now += MAX_WAIT
        self.turn(15)
        queue = self.reactor.handshakes
        self.assertEqual((queue.waiting, queue.shed + len(self.reads)), (0, 200))
        self.assertRaises(ConnectionResetError, clients[20].recv, 1)
        self.assertEqual(len([each for each in log.events if "overloaded" in each["log_format"]]), 1)

    def test_few_clients_in_each_turn_never_wait(self):
        for turn in range(1, 20):
            for _ in range(4):
                self.connect(b"x")
            self.turn()
            self.assertEqual((len(self.connections), len(self.reads)), (4 * turn, 4 * turn - 4))

    def test_established_connections_are_read_in_the_next_turn(self):
        tunnel, busy = self.connect(b"x"), self.connect(b"x")
        self.turn(3)
        end_handshake(self.connections[0].transport)
        for _ in range(HANDSHAKE_READS):
            busy.sendall(b"x")
            self.turn(2)
        for _ in range(100):
            self.connect(b"crowd")
        self.turn(5)
        tunnel.sendall(b"tunnel"), busy.sendall(b"busy")
        self.turn()
        self.assertLessEqual({b"tunnel", b"busy"}, set(self.reads))

    def test_other_ports_and_server_names_do_not_wait_behind_a_crowd(self):
        agent, visitor = client_hello("example.com"), client_hello("app.example.com")
        for _ in range(100):
            self.connect(agent)
        self.connect(visitor)
        self.connect(b"probe", self.listen())
        self.turn(6)
        self.assertLessEqual({visitor, b"probe"}, set(self.reads))
        self.assertLess(len(self.reads), 20)

    def test_clients_that_have_given_up_cost_nothing_but_half_closed_requests_are_served(self):
        for _ in range(20):
            self.connect(b"crowd")
        for first in (client_hello("example.com"), b"GET /pico/v1/upstream/e HTTP/1.1\r\n", b"GET / HTTP/1.0\r\n\r\n"):
            self.connect(first).shutdown(socket.SHUT_WR)
        self.turn(20)
        self.assertEqual((len(self.connections), self.reads[20:]), (21, [b"GET / HTTP/1.0\r\n\r\n"]))

    def test_queued_read_respects_a_pause_and_an_abort(self):
        clients = [self.connect(b"") for _ in range(20)]
        self.turn(20)
        for client in clients:
            client.sendall(b"x")
        self.turn()
        paused, aborted = (each.transport for each in self.connections[-2:])
        paused.pauseProducing(), aborted.abortConnection()
        self.turn(20)
        self.assertEqual(len(self.reads), 18)
        paused.resumeProducing()
        self.turn(2)
        self.assertEqual(len(self.reads), 19)

    def test_protocol_that_fails_in_a_queued_read_loses_only_its_connection(self):
        clients = [self.connect(b"fail" if number == 18 else b"x") for number in range(20)]
        self.turn(20)
        self.assertEqual((len(self.flushLoggedErrors(ValueError)), len(self.reads)), (1, 20))
        self.assertEqual(select.select(clients, [], [], 0)[0], [clients[18]])

    def test_closing_port_serves_the_clients_that_it_has_accepted(self):
        for _ in range(20):
            self.connect(b"x")
        self.turn()
        self.port.stopListening()
        self.turn(20)
        self.assertEqual((len(self.connections), len(self.reads)), (20, 20))

    def test_largest_crowd_is_shed_when_there_is_no_room_and_other_ports_still_accept(self):
        for limits in ({"max_waiting": 50}, {"max_files": 1}):
            self.reactor.handshakes = queue = HandshakeQueue(self.reactor, **limits)
            self.reads.clear()
            for _ in range(150):
                self.connect(b"x")
            self.turn()
            self.connect(b"probe", self.listen())
            self.turn(6)
            self.assertLessEqual(queue.waiting, 50)
            self.assertIn(b"probe", self.reads)
            self.turn(60)
            self.assertEqual((len(self.reads) + queue.shed, queue.waiting, queue.shed > 50), (151, 0, True))

    def test_share_grows_with_the_rest_of_the_turn_up_to_a_limit(self):
        for _ in range(100):
            self.connect(b"x")
        self.turn()
        for rest, share in ((0.04, 0.02), (1, MAX_SHARE)):
            self.now += rest
            self.assertApproximates(self.turn(), share, 1.1 * COST)
