"""Tests for :mod:`pico.node.gossip.member`, one datagram at a time."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip import messages
from pico.node.gossip.config import GossipLimits
from pico.node.gossip.failure_detector import INCARNATION
from pico.node.gossip.member import Member
from pico.node.gossip.messages import (
    Ack,
    Address,
    Cookie,
    Delta,
    Digest,
    Echo,
    Intro,
    Leave,
    Message,
    Nack,
    Ping,
    PingRequest,
    ReplacedBy,
    StateHash,
    Suspect,
)
from pico.node.gossip.sessions import ANY_RECEIVER, HEADER_SIZE, Encryptor, Keyring, read_header
from pico.node.gossip.state import Event, FarBehind, PeerStatus
from pico.testing import DatagramNetwork, DatagramSocket, MemoryGroup

KEYS = Keyring()
HERE = ("10.0.0.1", 8003)
THERE = ("10.0.0.2", 8003)


def make(
    name: str = "here", address: Address = HERE, generation: int = 5, limits: GossipLimits | None = None
) -> Member:
    return Member(
        id=name,
        generation=generation,
        address=address,
        keyring=KEYS,
        random=Random(name),
        now=0.0,
        limits=limits or GossipLimits(),
    )


class Other:
    """Another member, controlled by the test."""

    def __init__(self, member: Member, name: str = "there", number: int = 1, generation: int = 1) -> None:
        self.member = member
        self.address: Address = ("10.0.1.1", number)
        self.token = b"other %02d" % number
        self.intro = Intro(generation, 0, name, self.address)
        self.events: list[Event] = []
        self._encryptor: Encryptor = KEYS.encryptor(self.token)

    def ask(self, *sent: Message, now: float = 0.0, to: bytes | None = None) -> list[Message]:
        self.send(*sent, now=now, to=to)
        return self.receive()

    def send(self, *sent: Message, now: float = 0.0, to: bytes | None = None) -> None:
        payload = b"".join(map(messages.write, sent))
        data = self._encryptor.encrypt(self.member.local.token if to is None else to, payload)
        self.events += self.member.receive_datagram(data, self.address, now)

    def receive(self) -> list[Message]:
        found: list[Message] = []
        for data, address in self.member.datagrams_to_send():
            if address == self.address:
                found += messages.read(data[HEADER_SIZE:])
        return found

    def join(self, now: float = 0.0) -> list[Message]:
        first = self.ask(Cookie(b"whatever"), self.intro, to=ANY_RECEIVER, now=now)
        cookie = next(message.cookie for message in first if isinstance(message, Cookie))
        return self.ask(Echo(cookie), self.intro, now=now)


def kinds(messages: list[Message]) -> list[type]:
    return [type(message) for message in messages]


class ConstructionTests(SynchronousTestCase):
    def test_invalid_ids_addresses_and_keys_are_refused(self) -> None:
        for name in ("", "x" * 129, "a\nb"):
            self.assertRaises(ValueError, make, name)
        for address in (("", 1), ("x" * 129, 1), ("host", 0), ("host", 65536)):
            self.assertRaises(ValueError, make, "here", address)
        for key in (b"", b"\0i"):
            self.assertRaises(ValueError, make().put, key, b"", 0.0)


class MeetingTests(SynchronousTestCase):
    def test_two_members_join_in_four_datagrams(self) -> None:
        here, there = make(), make("there", THERE)
        there.join([HERE], 0.0)
        there.handle_timer(0.0)
        seen = []
        members, addresses = {HERE: here, THERE: there}, {HERE: THERE, THERE: HERE}
        outgoing = there.datagrams_to_send()
        while outgoing:
            data, to = outgoing.pop(0)
            header = read_header(data)
            assert header is not None
            seen.append((header.receiver == ANY_RECEIVER, kinds(messages.read(data[HEADER_SIZE:]))))
            members[to].receive_datagram(data, addresses[to], 0.0)
            outgoing += members[to].datagrams_to_send()
        self.assertEqual(
            seen[:4],
            [
                (True, [Cookie, Intro]),
                (False, [Echo, Cookie]),
                (False, [Cookie, Echo, Intro]),
                (False, [Echo, Intro, Digest]),
            ],
        )
        self.assertEqual(seen[4:], [])
        self.assertIs(here.peers.find("there").status, PeerStatus.ALIVE)

    def test_unknown_instance_is_asked_for_an_introduction(self) -> None:
        other = Other(make())
        # The response would be longer than the request.
        self.assertEqual(other.ask(Cookie(b"whatever"), Ping(1), to=ANY_RECEIVER), [])
        _, cookie = other.ask(Cookie(b"whatever"), Ping(1), Ping(2), to=ANY_RECEIVER)
        assert isinstance(cookie, Cookie)
        answer = other.ask(Echo(cookie.cookie), Ping(1))
        self.assertEqual(kinds(answer), [Cookie])
        self.assertEqual(other.ask(Ping(2)), [])
        self.assertEqual(kinds(other.ask(Ping(2), now=0.1)), [Cookie])
        self.assertEqual(len(other.member.peers), 1)

    def test_member_that_responds_from_another_address_joins(self) -> None:
        network = DatagramNetwork()
        here, there = make(), make("there", THERE)
        elsewhere = ("10.9.9.9", 8003)
        sockets: dict[Member, DatagramSocket] = {}

        def carry(member: Member, data: bytes, source: Address) -> None:
            member.receive_datagram(data, source, network.now)
            for answer, to in member.datagrams_to_send():
                sockets[member].send(answer, to)

        sockets[here] = network.open(elsewhere, lambda data, source: carry(here, data, source))
        sockets[there] = network.open(THERE, lambda data, source: carry(there, data, source))
        there.join([HERE], 0.0)
        there.handle_timer(0.0)
        for data, to in there.datagrams_to_send():
            self.assertEqual(to, HERE)
            network.send(THERE, data, elsewhere)
        network.deliver(0.1)
        self.assertIsNotNone(here.peers.find("there"))
        self.assertIsNotNone(there.peers.find("here"))

    def test_earlier_instance_is_told_that_it_was_replaced(self) -> None:
        member = make()
        former, later = Other(member, number=1), Other(member, number=2, generation=2)
        later.intro = later.intro._replace(address=former.address)
        former.join()
        later.join()
        self.assertEqual(former.ask(Ping(1)), [ReplacedBy(2)])
        unverified = Other(member, number=3, generation=1)
        response = unverified.ask(Cookie(b"whatever"), unverified.intro, to=ANY_RECEIVER)
        self.assertEqual(response, [Echo(b"whatever"), ReplacedBy(2)])
        self.assertEqual(member.counters.retired, 2)

    def test_stale_message_of_an_unverified_sender_is_ignored(self) -> None:
        other = Other(make())
        other.ask(ReplacedBy(9))
        self.assertFalse(other.member.is_stopped)
        self.assertEqual(other.member.local.generation, 5)
        other.join()
        other.ask(ReplacedBy(9))
        self.assertEqual(other.member.local.generation, 10)

    def test_instance_that_left_and_was_removed_gets_no_response(self) -> None:
        other = Other(make())
        other.join()
        other.ask(Leave(1))
        # First its session still exists, and then it has expired, too.
        for now in (61.0, 100.0):
            other.member.handle_timer(now)
            other.member.datagrams_to_send()
            self.assertEqual(other.ask(Cookie(b"whatever"), other.intro, now=now), [])
        self.assertEqual(other.member.counters.retired, 2)

    def test_member_that_reaches_only_itself_is_the_only_seed(self) -> None:
        member = make()
        elsewhere = ("10.0.0.9", 8003)
        member.join([elsewhere], 0.0)
        self.assertFalse(member.is_only_seed)
        member.handle_timer(0.0)
        ((data, address),) = member.datagrams_to_send()
        self.assertEqual(address, elsewhere)
        member.receive_datagram(data, elsewhere, 0.0)
        self.assertTrue(member.is_only_seed)

    def test_replaced_member_joins_again_twice_and_then_stops(self) -> None:
        other = Other(make())
        other.join(now=100.0)
        for replaced_by, generation in ((4, 5), (9, 10), (20, 21)):
            other.ask(ReplacedBy(replaced_by), now=100.0)
            self.assertEqual((other.member.is_stopped, other.member.local.generation), (False, generation))
        other.ask(ReplacedBy(30), now=100.0)
        self.assertTrue(other.member.is_stopped)
        self.assertEqual(other.ask(Ping(1), now=100.0), [])
        self.assertEqual(other.member.handle_timer(200.0), [])


class ActingTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = make()
        self.one, self.two = Other(self.member, "one", 1), Other(self.member, "two", 2)
        self.one.join()
        self.two.join()

    def test_ping_is_acknowledged(self) -> None:
        self.assertEqual(self.one.ask(Ping(7)), [Ack(7, 0)])

    def test_only_a_different_state_hash_is_answered_with_a_digest(self) -> None:
        self.assertEqual(self.one.ask(StateHash(self.member.peers.state_hash())), [])
        self.assertEqual(kinds(self.one.ask(StateHash(b"12345678"))), [Digest])

    def test_indirect_probe_forwards_the_ack(self) -> None:
        self.one.send(PingRequest(8, self.two.token))
        (ping,) = self.two.receive()
        assert isinstance(ping, Ping)
        self.two.send(Ack(ping.number, 3), now=0.1)
        self.assertEqual(self.one.receive(), [Ack(8, 3)])

    def test_indirect_probe_that_fails_is_answered_with_a_nack(self) -> None:
        self.assertEqual(self.one.ask(PingRequest(7, b"unknown.")), [Nack(7)])
        self.one.ask(PingRequest(8, self.two.token))
        self.member.handle_timer(0.2)
        self.member.datagrams_to_send()
        self.member.handle_timer(0.31)
        nacks = [message for message in self.one.receive() if isinstance(message, Nack)]
        self.assertEqual([nack.number for nack in nacks], [8])
        member = make(limits=GossipLimits(max_indirect_probes=2))
        one, two = Other(member, "one", 1), Other(member, "two", 2)
        one.join()
        two.join()
        answers = [one.ask(PingRequest(number, two.token)) for number in (1, 2, 3)]
        self.assertEqual([kinds(answer) for answer in answers], [[], [], [Nack]])

    def test_suspicion_is_refuted_once_per_incarnation(self) -> None:
        for accused, after in ((0, 1), (0, 1), (1, 2), (7, 8)):
            self.assertEqual(self.one.ask(Suspect(accused)), [Ack(0, after)])
        self.assertEqual(self.member.counters.refutations, 3)
        self.one.ask(Suspect(messages.MAX_INCARNATION))
        self.assertEqual(self.member.local.incarnation, 8)

    def test_suspected_member_is_notified_and_can_refute(self) -> None:
        peer = self.member.peers.find("two")
        assert peer is not None
        suspicion = (b"\0s" + self.two.token, 1, bytes(4))
        self.one.ask(Delta(self.one.token, 0, 0, 1, True, None, [suspicion]), now=1.0)
        self.assertIs(peer.status, PeerStatus.SUSPECT)
        self.assertEqual(self.two.ask(Ping(1), now=1.0), [Ack(1, 0), Suspect(0)])
        self.assertEqual(kinds(self.two.ask(Ping(1), now=1.001)), [Ack])
        self.two.ask(Ack(0, 1), now=1.1)
        self.assertIs(peer.status, PeerStatus.ALIVE)

    def test_suspected_member_is_notified_before_it_is_pinged(self) -> None:
        peer = self.member.peers.find("two")
        assert peer is not None
        now = 10.0
        while peer.status is not PeerStatus.SUSPECT:
            now += 0.02
            self.member.handle_timer(now)
            found = self.two.receive()
            self.assertLess(now, 12.0)
        self.assertEqual(kinds(found)[:2], [Suspect, Ping])

    def test_push_pull_is_suggested_when_many_changes_are_missing(self) -> None:
        for now, version in ((1.0, 6000), (2.0, 6000), (7.0, 6000), (20.0, 10)):
            self.one.ask(Digest(bytes(8), b"\xff" * 8, messages.write_entry(b"unknown.", version)), now=now)
        found = [event for event in self.one.events if isinstance(event, FarBehind)]
        self.assertEqual([(event.peer.id, event.missing) for event in found], [("one", 6000)] * 2)

    def test_all_deltas_are_sent_eventually_if_they_do_not_fit(self) -> None:
        member = make(limits=GossipLimits(max_datagrams=1))
        others = [Other(member, f"other {number}", number) for number in range(10, 20)]
        for other in others:
            other.join()
            peer = member.peers.find(other.intro.id)
            assert peer is not None
            for number in range(30):
                peer.keys.put(b"%d" % number, bytes(40))
        given: set[bytes] = set()
        for _ in range(100):
            response = others[0].ask(Digest(bytes(8), b"\xff" * 8, b""))
            given.update(message.token for message in response if isinstance(message, Delta))
        self.assertEqual(len(given), 11)

    def test_deltas_after_a_lost_one_are_ignored(self) -> None:
        record = (b"key", 7, b"value")
        for token in (self.two.token, b"unknown."):
            self.one.ask(Delta(token, 0, 5, 7, True, None, [record]))
        self.assertEqual((len(self.member.peers.up[self.two.token].keys), self.member.counters.records_in), (0, 0))

    def test_member_restarts_with_its_keys_and_suspicions_if_a_delta_introduces_a_rival(self) -> None:
        member = self.member
        member.put(b"key", b"value", 0.0)
        self.one.ask(Suspect(0))
        now = 0.0
        while not member.counters.failed_probes:
            now += 0.02
            member.handle_timer(now)
        published = dict(member.local.keys.items())
        self.assertEqual(len(published), 3)
        rival = Intro(8, 0, "here", THERE)
        self.one.ask(Delta(b"rival...", 0, 0, 0, True, rival, []), now=now)
        self.assertEqual((member.local.generation, member.local.incarnation), (9, 0))
        del published[INCARNATION]
        self.assertEqual(dict(member.local.keys.items()), published)
        self.assertIn(member.local.token, {token for peer in member.peers for token in peer.accusers})

    def test_early_timer_does_nothing(self) -> None:
        self.member.handle_timer(1.0)
        self.member.datagrams_to_send()
        deadline = self.member.next_deadline()
        assert deadline is not None
        self.assertGreater(deadline, 1.0)
        self.member.handle_timer(deadline - 0.0001)
        self.assertEqual(self.member.datagrams_to_send(), [])
        self.assertEqual(self.member.next_deadline(), deadline)


class RepeatabilityTests(SynchronousTestCase):
    def test_same_seed_leads_to_the_same_run(self) -> None:
        runs = []
        for seed in (1, 1, 2):
            group = MemoryGroup(seed=seed, loss=0.1)
            members = group.start_many(5)
            members[0].put("key", "value")
            members[4].kill()
            group.advance(5)
            times = [[time for time, _ in member.events] for member in members]
            runs.append((times, [(member.socket.sent, member.socket.received) for member in members]))
        self.assertEqual(runs[0], runs[1])
        self.assertNotEqual(runs[0], runs[2])

    def test_one_of_two_members_with_the_same_id_and_generation_survives(self) -> None:
        group = MemoryGroup()
        members = group.start_many(3)
        twins = [
            group.start("twin", seeds=[members[number]], host=f"10.9.9.{number + 1}", generation=7) for number in (0, 1)
        ]
        group.advance(3)
        self.assertEqual(sorted(twin.core.is_stopped for twin in twins), [False, True])
        (left,) = [twin for twin in twins if not twin.core.is_stopped]
        for member in members:
            peer = member.core.peers.find("twin")
            assert peer is not None
            self.assertEqual(peer.address, left.address)
        sent = group.network.delivered
        group.advance(5)
        self.assertLess(group.network.delivered - sent, 5 * 4 * 30)
