"""Tests for :mod:`pico.node.gossip.udp` and :mod:`pico.node.gossip.push_pull`."""

from __future__ import annotations

from random import Random

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IUDPTransport
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer
from zope.interface.verify import verifyObject

from pico.net.addresses import port_of
from pico.node.gossip.member import Member
from pico.node.gossip.messages import Address
from pico.node.gossip.push_pull import PushPullFailed
from pico.node.gossip.sessions import Keyring
from pico.node.gossip.state import BecameUnreachable, Changed, IdTaken, Joined, Left, Unresponsive
from pico.node.gossip.udp import Gossip
from pico.testing import MemoryNetwork, MemoryPipe
from tests.unit.node.gossip.running_member import Running


class GossipTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.running: list[Running] = []

    def tearDown(self) -> None:
        for each in self.running:
            each.port.stopListening()
        self.network.advance(0.01)
        self.assertEqual(self.network.clock.getDelayedCalls(), [])

    def start(self, name: str, *seeds: str, generation: int = 1) -> Running:
        made = Running(self.network.host(name), *seeds, generation=generation)
        self.running.append(made)
        return made

    def test_memory_port_provides_the_interface(self) -> None:
        self.assertTrue(verifyObject(IUDPTransport, self.start("one").port))

    def test_members_join_by_name_and_exchange_keys(self) -> None:
        one = self.start("one")
        other = self.start("other", "one")
        joined = other.gossip.when_joined()
        self.assertNoResult(joined)
        other.gossip.put(b"key", b"value")
        self.network.advance(1)
        self.assertIsNone(self.successResultOf(joined))
        self.assertIsNone(self.successResultOf(other.gossip.when_joined()))
        self.assertEqual(one.kinds(), [Joined, Changed])
        self.assertEqual(one.view("other"), {b"key": b"value"})
        other.gossip.delete(b"key")
        self.network.advance(1)
        self.assertEqual(one.view("other"), {})

    def test_member_publishes_the_bound_port(self) -> None:
        one = self.start("one")
        made = Running(self.network.host("two"), "one", port=0)
        self.running.append(made)
        self.network.advance(1)
        peer = one.gossip.member.peers.find("two")
        assert peer is not None
        self.assertEqual(peer.address, (self.network.host("two").address, made.port.getHost().port))

    def test_events_of_one_turn_are_reported_together(self) -> None:
        one = self.start("one")
        self.start("two", "one")
        self.network.advance(1)
        for number in range(3):
            self.start(f"more {number}", "one").gossip.put(b"key", b"value")
        one.batches.clear()
        self.network.advance(1)
        self.assertGreater(max(one.batches), 1)
        self.assertEqual(len(one.events), 7)

    def test_failing_observer_is_logged_and_affects_nothing_else(self) -> None:
        one = self.start("one")
        one.is_broken = True
        self.start("two", "one")
        self.network.advance(1)
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
        self.assertEqual(len(one.events), 1)
        self.running.pop().port.stopListening()
        self.network.advance(5)
        self.assertTrue(self.flushLoggedErrors(RuntimeError))
        self.assertEqual(
            [type(event) for event in one.events if not isinstance(event, Unresponsive)], [Joined, BecameUnreachable]
        )

    def test_leave_reports_the_number_of_acknowledgements(self) -> None:
        one = self.start("one")
        two = self.start("two", "one")
        self.network.advance(1)
        leaving = two.gossip.leave()
        self.assertNoResult(leaving)
        self.network.advance(0.1)
        self.assertEqual(self.successResultOf(leaving), 1)
        self.assertEqual(one.kinds(), [Joined, Left])
        self.assertEqual(self.successResultOf(two.gossip.leave()), 1)

    def test_leave_times_out_after_a_second(self) -> None:
        self.start("one")
        two = self.start("two", "one")
        self.network.advance(1)
        self.network.cut(self.network.host("one"), self.network.host("two"))
        leaving = two.gossip.leave()
        self.network.advance(0.9)
        self.assertNoResult(leaving)
        self.network.advance(0.2)
        self.assertEqual(self.successResultOf(leaving), 0)

    def test_closing_the_port_completes_the_leave(self) -> None:
        self.start("one")
        two = self.start("two", "one")
        self.network.advance(1)
        leaving = two.gossip.leave()
        two.port.stopListening()
        self.assertEqual(self.successResultOf(leaving), 0)
        self.assertEqual(self.successResultOf(two.gossip.leave()), 0)

    def test_member_with_the_id_of_another_one_stops(self) -> None:
        self.start("one")
        self.start("two", "one")
        self.network.advance(1)
        host = self.network.host("three")
        host.name = "one"
        later = Running(host, "two", generation=2)
        self.running.append(later)
        self.network.advance(1)
        self.assertEqual(later.kinds(), [IdTaken])
        self.assertEqual(self.successResultOf(later.gossip.leave()), 0)

    def test_waiting_for_others_can_be_cancelled(self) -> None:
        one = self.start("one")
        joined = one.gossip.when_joined()
        joined.cancel()
        self.failureResultOf(joined)
        self.start("two", "one")
        self.network.advance(1)

    def test_invalid_seed_is_refused(self) -> None:
        host = self.network.host("one")
        self.assertRaises(
            ValueError, Gossip, host, host.nameResolver, lambda bound: None, on_events=self.fail, seeds=["a:b:c"]
        )

    def test_seed_that_resolves_later_is_found(self) -> None:
        one = self.start("one", "seed")
        self.network.advance(5)
        self.assertEqual(len(one.gossip.member.peers), 1)
        self.start("seed")
        self.network.advance(3)
        self.assertEqual(len(one.gossip.member.peers), 2)

    def test_seeds_are_reported_as_unresolved_until_they_have_an_address(self) -> None:
        gossip = self.start("one", "later").gossip
        self.network.advance(1)
        self.assertEqual(gossip.unresolved_seeds, ["later"])
        self.assertFalse(gossip.is_only_seed)
        self.network.host("later")
        self.network.advance(3)
        self.assertEqual(gossip.unresolved_seeds, [])
        self.assertFalse(gossip.is_only_seed)
        self.assertTrue(self.start("two", "two").gossip.is_only_seed)

    def test_push_pull_transfers_everything_and_closes_the_connection(self) -> None:
        one, two = self.start("one"), self.start("two")
        for number in range(3000):
            one.gossip.put(b"%d" % number, b"value")
        here, there = one.gossip.push_pull(), two.gossip.push_pull()
        pipe = MemoryPipe(capacity=10_000)
        pipe.connect(here, there)
        while pipe.pump_once():
            self.network.advance(0)
        for each in (here, there):
            self.assertIsNone(self.successResultOf(each.done))
        self.assertEqual(len(two.view("one")), 3000)
        self.assertEqual(two.kinds()[0], Joined)
        self.assertTrue(pipe.closed)

    def test_silent_push_pull_times_out(self) -> None:
        one = self.start("one")
        here = one.gossip.push_pull(timeout=5)
        pipe = MemoryPipe()
        there = one.gossip.push_pull(timeout=50)
        pipe.connect(here, there)
        self.network.advance(5.1)
        pipe.pump()
        for each in (here, there):
            self.failureResultOf(each.done, PushPullFailed)

    def test_invalid_push_pull_is_aborted(self) -> None:
        one = self.start("one")
        here = one.gossip.push_pull()
        pipe = MemoryPipe()
        there = one.gossip.push_pull()
        pipe.connect(here, there)
        here.dataReceived(b"\xff" * 100)
        pipe.pump()
        error = self.failureResultOf(here.done, PushPullFailed)
        self.failureResultOf(there.done, PushPullFailed)
        self.assertIn("a frame is too long", error.getErrorMessage())

    def test_cancelled_push_pull_closes_the_connection(self) -> None:
        one = self.start("one")
        here, there = one.gossip.push_pull(), one.gossip.push_pull()
        pipe = MemoryPipe()
        pipe.connect(here, there)
        here.done.cancel()
        pipe.pump()
        self.failureResultOf(here.done)
        self.failureResultOf(there.done, PushPullFailed)


@implementer(IUDPTransport)
class Sink:
    def __init__(self, host: IPv4Address | IPv6Address, error: Exception | None = None) -> None:
        self.written: list[Address] = []
        self._host = host
        self._error = error

    def write(self, packet: bytes, addr: Address | None) -> None:
        if self._error is not None:
            raise self._error
        assert addr is not None
        self.written.append(addr)

    def getHost(self) -> IPv4Address | IPv6Address:
        return self._host

    def connect(self, host: str, port: int) -> None:
        pass

    def getBroadcastAllowed(self) -> bool:  # noqa: N802 - Twisted's name
        return False

    def setBroadcastAllowed(self, enabled: bool) -> None:  # noqa: N802 - Twisted's name
        pass

    def stopListening(self) -> Deferred[None] | None:
        return None


class AddressTests(SynchronousTestCase):
    def gossip(self, transport: Sink, *seeds: str) -> tuple[Gossip, Clock]:
        network = MemoryNetwork()
        host = network.host("one")
        gossip = Gossip(
            host,
            host.nameResolver,
            lambda bound: Member(
                id="one",
                generation=1,
                address=("10.0.0.1", port_of(bound)),
                keyring=Keyring(),
                random=Random(1),
                now=0.0,
            ),
            on_events=lambda events: None,
            seeds=seeds,
        )
        gossip.makeConnection(transport)
        self.addCleanup(gossip.doStop)
        network.advance(1)
        return gossip, network.clock

    def test_ipv6_port_sends_to_both_families(self) -> None:
        transport = Sink(IPv6Address("UDP", "::", 8003))
        gossip, _ = self.gossip(transport, "10.0.0.9", "[fd00::1]:9000", "fd00::2")
        self.assertEqual(set(transport.written), {("::ffff:10.0.0.9", 8003), ("fd00::1", 9000), ("fd00::2", 8003)})
        transport.written.clear()
        other = Member(
            id="other", generation=1, address=("10.0.0.9", 8003), keyring=Keyring(), random=Random(2), now=0.0
        )
        other.join([("10.0.0.1", 8003)], 0.0)
        other.handle_timer(0.0)
        ((data, _),) = other.datagrams_to_send()
        gossip.datagramReceived(data, ("::ffff:10.0.0.9", 8003))
        self.assertEqual(transport.written, [("::ffff:10.0.0.9", 8003)])

    def test_unsent_datagrams_are_counted(self) -> None:
        for error in (OSError(1, "Operation not permitted"), OSError(101, "Network is unreachable")):
            gossip, _ = self.gossip(Sink(IPv4Address("UDP", "0.0.0.0", 8003), error), "10.0.0.9")
            self.assertGreater(gossip.unsent, 1)
            self.assertEqual(self.flushLoggedErrors(), [])
