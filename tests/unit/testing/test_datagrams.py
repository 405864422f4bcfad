"""Tests for :mod:`pico.testing.datagrams`, and for the UDP ports of :mod:`pico.testing.network`."""

from __future__ import annotations

from random import Random

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IReactorUDP, IUDPTransport
from twisted.internet.protocol import DatagramProtocol
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.testing import DatagramNetwork, MemoryNetwork

ONE = ("10.0.0.1", 1)
TWO = ("10.0.0.2", 2)


class DatagramNetworkTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = DatagramNetwork(random=Random(1), delay=0.1)
        self.got: list[tuple[bytes, tuple[str, int]]] = []
        self.one = self.network.open(ONE, lambda data, source: None)
        self.two = self.network.open(TWO, lambda data, source: self.got.append((data, source)))

    def test_datagram_arrives_after_the_delay(self) -> None:
        self.one.send(b"data", TWO)
        self.assertEqual(self.network.next_due(), 0.1)
        self.network.deliver(0.099)
        self.assertEqual(self.got, [])
        self.network.deliver(0.1)
        self.assertEqual(self.got, [(b"data", ONE)])
        self.assertEqual((self.one.sent, self.two.received, self.network.delivered), (4, 4, 1))
        self.assertEqual(self.network.next_due(), float("inf"))

    def test_jitter_reorders_datagrams(self) -> None:
        for jitter, kept in ((0.0, True), (0.5, False)):
            self.network.jitter = jitter
            self.got.clear()
            sent = [b"%d" % number for number in range(50)]
            for data in sent:
                self.one.send(data, TWO)
            self.network.deliver(10.0)
            arrived = [data for data, _ in self.got]
            self.assertEqual(sorted(arrived), sorted(sent))
            self.assertEqual(sent == arrived, kept)

    def test_loss_and_repetition_match_their_rates(self) -> None:
        for loss, repeat, least, most in ((0.2, 0.0, 750, 850), (0.0, 0.2, 1150, 1250), (1.0, 0.0, 0, 0)):
            self.network.loss, self.network.repeat = loss, repeat
            self.got.clear()
            for _ in range(1000):
                self.one.send(b"data", TWO)
            self.network.deliver(1.0)
            self.assertTrue(least <= len(self.got) <= most, len(self.got))

    def test_partition_separates_its_sides(self) -> None:
        self.one.send(b"early", TWO)
        self.network.partition([ONE[0]], [TWO[0]])
        self.one.send(b"cut", TWO)
        self.network.send(("10.0.0.3", 3), b"outside", TWO)
        self.network.deliver(1.0)
        self.network.heal()
        self.one.send(b"healed", TWO)
        self.network.deliver(2.0)
        self.assertEqual([data for data, _ in self.got], [b"outside", b"healed"])

    def test_address_is_free_again_after_closing(self) -> None:
        self.assertRaises(ValueError, self.network.open, TWO, print)
        self.one.send(b"data", TWO)
        self.two.close()
        self.network.deliver(1.0)
        again = self.network.open(TWO, print)
        self.two.close()
        self.assertRaises(ValueError, self.network.open, TWO, print)
        again.close()
        self.assertEqual(self.got, [])

    def test_watch_sees_every_datagram(self) -> None:
        seen = []
        self.network.watch = lambda *datagram: seen.append(datagram)
        self.network.loss = 1.0
        self.one.send(b"data", TWO)
        self.assertEqual(seen, [(ONE, b"data", TWO)])

    def test_datagrams_arrive_as_the_clock_advances(self) -> None:
        clock = Clock()
        network = DatagramNetwork(clock, delay=0.1)
        got = []
        network.open(TWO, lambda data, source: got.append((clock.seconds(), data)))
        network.send(ONE, b"first", TWO)
        clock.advance(0.05)
        network.delay = 0.01
        network.send(ONE, b"second", TWO)
        clock.pump([0.01, 0.04, 0.01])
        self.assertEqual([data for _, data in got], [b"second", b"first"])
        self.assertAlmostEqual(0.06, got[0][0])
        self.assertEqual(clock.getDelayedCalls(), [])


class Received(DatagramProtocol):
    noisy = False

    def __init__(self) -> None:
        self.got: list[tuple[bytes, tuple[str, int]]] = []
        self.ended = False

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        self.got.append((datagram, addr))

    def stopProtocol(self) -> None:
        self.ended = True


class DatagramPortTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.one, self.two = self.network.host("one"), self.network.host("two")
        self.here, self.there = Received(), Received()
        self.port = self.one.listenUDP(7, self.here)
        self.other = self.two.listenUDP(0, self.there, maxPacketSize=5)

    def test_port_provides_the_interfaces(self) -> None:
        verifyObject(IReactorUDP, self.one)
        verifyObject(IListeningPort, self.port)
        verifyObject(IUDPTransport, self.port)
        self.assertFalse(self.port.getBroadcastAllowed())

    def test_long_datagram_is_truncated(self) -> None:
        self.port.write(b"a datagram", (self.two.address, self.other.getHost().port))
        self.network.advance(0.01)
        self.assertEqual(self.there.got, [(b"a dat", (self.one.address, 7))])

    def test_host_reaches_itself(self) -> None:
        self.port.write(b"data", ("127.0.0.1", 7))
        self.network.advance(0.01)
        self.assertEqual(self.here.got, [(b"data", (self.one.address, 7))])

    def test_cut_hosts_exchange_nothing(self) -> None:
        to = (self.two.address, self.other.getHost().port)
        self.network.cut(self.one, self.two)
        self.port.write(b"data", to)
        self.network.advance(0.01)
        self.assertEqual(self.there.got, [])
        self.network.heal(self.one, self.two)
        self.port.write(b"data", to)
        self.network.advance(0.01)
        self.assertEqual(len(self.there.got), 1)

    def test_port_can_be_bound_once(self) -> None:
        self.assertRaises(CannotListenError, self.one.listenUDP, 7, Received())
        self.successResultOf(self.port.stopListening())
        self.successResultOf(self.port.stopListening())
        self.assertTrue(self.here.ended)
        self.assertRaises(RuntimeError, self.port.write, b"data", ("10.0.0.2", 1))
        self.one.listenUDP(7, Received())
