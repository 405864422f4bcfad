"""Tests for :mod:`pico.node.gossip.sessions`."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import Counters, GossipLimits
from pico.node.gossip.messages import Address, Cookie, Echo, Ping, write
from pico.node.gossip.sessions import (
    ANY_RECEIVER,
    COOKIE_LIFETIME,
    MAX_UNKNOWN,
    REPLAY_WINDOW,
    Encryptor,
    GossipSession,
    Keyring,
    PacketAuthenticator,
    RateLimiter,
    ReplayWindow,
    Unverified,
    Verified,
)

HERE = b"\x01" * 8
THERE = b"\x02" * 8
ADDRESS = ("10.0.0.2", 8003)
KEYS = Keyring([b"the secret of this group"])
PING = write(Ping(1))


class PacketAuthenticatorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.known: set[bytes] = set()
        self.counters = Counters()
        self.authenticator = self.make()
        self.there = KEYS.encryptor(THERE)

    def make(self, limits: GossipLimits | None = None) -> PacketAuthenticator:
        return PacketAuthenticator(KEYS, HERE, limits or GossipLimits(), self.counters, b"secret", self.known)

    def receive(self, data: bytes, now: float = 0.0, address: Address = ADDRESS) -> Verified | Unverified | None:
        return self.authenticator.receive(data, address, now)

    def echo(self, now: float = 0.0, address: Address = ADDRESS) -> bytes:
        return write(Echo(self.authenticator.cookie(address, now)))

    def begin(self, encryptor: Encryptor | None = None, now: float = 0.0) -> GossipSession:
        found = self.receive((encryptor or self.there).encrypt(HERE, self.echo(now)), now)
        assert isinstance(found, Verified)
        return found.session

    def test_first_datagram_is_unverified(self) -> None:
        data = self.there.encrypt(ANY_RECEIVER, write(Cookie(b"12345678")) + PING)
        found = self.receive(data)
        assert isinstance(found, Unverified)
        self.assertEqual((found.token, found.address, found.size), (THERE, ADDRESS, len(data)))
        self.assertEqual(self.authenticator.sessions, {})

    def test_session_starts_when_the_cookie_is_returned(self) -> None:
        session = self.begin()
        self.assertEqual((session.token, session.address), (THERE, ADDRESS))
        found = self.receive(self.there.encrypt(HERE, PING), 5.0)
        assert isinstance(found, Verified)
        self.assertIs(found.session, session)
        self.assertEqual(session.last_received, 5.0)
        self.assertIsInstance(found.messages[0], Ping)

    def test_sender_may_change_to_another_secret_of_the_keyring(self) -> None:
        old, new = b"the secret of this group", b"the next secret of it"
        keyring = Keyring([old, new])
        self.authenticator = PacketAuthenticator(keyring, HERE, GossipLimits(), self.counters, b"secret", self.known)
        self.begin()
        after = Keyring([new]).encryptor(THERE)
        after.counter = 10
        self.assertIsInstance(self.receive(after.encrypt(HERE, PING)), Verified)
        keyring.use([new])
        self.authenticator.use_new_secrets()
        self.there.counter = 20
        self.assertIsNone(self.receive(self.there.encrypt(HERE, PING)))
        self.assertIsInstance(self.receive(after.encrypt(HERE, PING)), Verified)

    def test_datagrams_from_before_the_session_are_dropped(self) -> None:
        before = self.there.encrypt(HERE, PING)
        self.begin()
        self.assertIsNone(self.receive(before))
        self.assertEqual(self.counters.replayed, 1)

    def test_cookie_expires_after_10_to_20_seconds(self) -> None:
        for issued, used, good in ((0.0, 19.9, True), (9.9, 19.9, True), (0.0, 20.0, False), (9.9, 20.0, False)):
            self.authenticator = self.make()
            echo = write(Echo(self.authenticator.cookie(ADDRESS, issued)))
            found = self.receive(self.there.encrypt(HERE, echo), used)
            self.assertIsInstance(found, Verified if good else Unverified, f"{issued} {used}")
        self.assertEqual(10.0, COOKIE_LIFETIME)

    def test_cookie_is_bound_to_its_address_and_issuer(self) -> None:
        for address in (("10.0.0.3", 8003), ("10.0.0.2", 8004)):
            self.assertIsInstance(self.receive(self.there.encrypt(HERE, self.echo()), address=address), Unverified)
        other = PacketAuthenticator(KEYS, HERE, GossipLimits(), self.counters, b"another secret", self.known)
        echo = write(Echo(other.cookie(ADDRESS, 0.0)))
        self.assertIsInstance(self.receive(self.there.encrypt(HERE, echo)), Unverified)

    def test_session_moves_only_to_verified_addresses(self) -> None:
        session = self.begin()
        other = ("10.0.0.9", 1)
        self.assertIsInstance(self.receive(self.there.encrypt(HERE, PING), address=other), Verified)
        self.assertEqual(session.address, ADDRESS)
        self.assertIsInstance(self.receive(self.there.encrypt(HERE, self.echo(address=other)), address=other), Verified)
        self.assertEqual(session.address, other)

    def test_dropped_datagrams_are_counted_by_reason(self) -> None:
        unknown = KEYS.encryptor(b"\x03" * 8)
        wrong = Keyring([b"some other secret of some other"]).encryptor(b"\x04" * 8)
        self.begin()
        again = self.there.encrypt(HERE, PING)
        self.receive(again)
        forged = bytearray(self.there.encrypt(HERE, PING))
        forged[30] ^= 1
        for data, reason in [
            (b"", "unverified"),
            (bytes(22), "unverified"),
            (bytes(100), "unverified"),
            (wrong.encrypt(HERE, PING), "unverified"),
            (bytes(forged), "unverified"),
            (Keyring().encryptor(THERE).encrypt(HERE, PING), "unverified"),
            (again, "replayed"),
            (self.there.encrypt(b"\x09" * 8, PING), "misdirected"),
            (unknown.encrypt(b"\x09" * 8, self.echo()), "misdirected"),
            (self.there.encrypt(HERE, b"\xff"), "malformed"),
            (unknown.encrypt(HERE, b"\xff"), "malformed"),
            (KEYS.encryptor(HERE).encrypt(HERE, PING), "own"),
        ]:
            before = getattr(self.counters, reason)
            self.assertIsNone(self.receive(data), reason)
            self.assertEqual(getattr(self.counters, reason), before + 1, reason)
        self.assertEqual(len(self.authenticator.sessions), 1)

    def test_datagrams_above_the_rate_limit_are_dropped(self) -> None:
        self.authenticator = self.make(GossipLimits(max_datagrams_per_second=2))
        self.begin()
        self.assertIsInstance(self.receive(self.there.encrypt(HERE, PING)), Verified)
        self.assertIsNone(self.receive(self.there.encrypt(HERE, PING)))
        self.assertEqual(self.counters.limited, 1)

    def test_sessions_of_unknown_instances_expire_after_their_cookies(self) -> None:
        first = self.there.encrypt(HERE, self.echo(9.9))
        self.receive(first, 9.9)
        self.authenticator.expire(29.8)
        self.assertEqual(len(self.authenticator.sessions), 1)
        self.assertIsNone(self.receive(first, 29.8))
        self.authenticator.expire(30.0)
        self.assertEqual(self.authenticator.sessions, {})
        self.assertIsInstance(self.receive(first, 30.0), Unverified)
        self.begin(now=30.0)
        self.known.add(THERE)
        self.authenticator.expire(1000.0)
        self.assertEqual(len(self.authenticator.sessions), 1)

    def test_sessions_are_limited_and_members_are_kept(self) -> None:
        self.authenticator = self.make(GossipLimits(max_members=2))
        self.known.add(THERE)
        self.begin()
        for number in range(MAX_UNKNOWN + 50):
            self.begin(KEYS.encryptor(number.to_bytes(8, "big")), now=0.001 * number)
        self.assertEqual(len(self.authenticator.sessions), MAX_UNKNOWN + 2)
        self.assertIn(THERE, self.authenticator.sessions)
        self.assertIn((MAX_UNKNOWN + 49).to_bytes(8, "big"), self.authenticator.sessions)
        self.assertNotIn(bytes(8), self.authenticator.sessions)

    def test_restarted_member_keeps_sessions_but_is_unknown_to_others(self) -> None:
        session = self.begin()
        session.confirmed = True
        self.authenticator.restart(b"\x07" * 8)
        self.assertFalse(session.confirmed)
        self.assertIsNone(self.receive(self.there.encrypt(HERE, PING)))
        self.assertEqual(self.counters.misdirected, 1)
        self.assertIsInstance(self.receive(self.there.encrypt(b"\x07" * 8, PING)), Verified)


class ReplayWindowTests(SynchronousTestCase):
    def test_each_counter_is_accepted_once_in_any_order(self) -> None:
        window = ReplayWindow(10)
        taken = [window.accept(counter) for counter in (11, 12, 12, 15, 14, 13, 13, 11, 16)]
        self.assertEqual(taken, [True, True, False, True, True, True, False, False, True])

    def test_counters_before_the_first_are_refused(self) -> None:
        window = ReplayWindow(10)
        self.assertEqual([window.accept(counter) for counter in range(11)], [False] * 11)
        window.accept(20)
        self.assertFalse(window.accept(10))
        self.assertTrue(window.accept(11))

    def test_counters_below_the_window_are_refused(self) -> None:
        window = ReplayWindow(0)
        window.accept(REPLAY_WINDOW + 5)
        self.assertFalse(window.accept(5))
        self.assertTrue(window.accept(6))

    def test_jump_moves_the_window(self) -> None:
        window = ReplayWindow(0)
        for jump in (REPLAY_WINDOW - 1, REPLAY_WINDOW, REPLAY_WINDOW + 1, 2**40):
            window = ReplayWindow(0)
            self.assertTrue(window.accept(1))
            self.assertTrue(window.accept(1 + jump))
            self.assertFalse(window.accept(1 + jump))
            self.assertFalse(window.accept(1))
            self.assertTrue(window.accept(jump))

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(st.lists(st.integers(0, 3000), max_size=60))
    def test_no_counter_is_accepted_twice(self, counters: list[int]) -> None:
        window = ReplayWindow(500)
        taken: set[int] = set()
        highest = 500
        for counter in counters:
            new = counter > 500 and counter not in taken and counter > highest - REPLAY_WINDOW
            self.assertEqual(window.accept(counter), new, counter)
            if new:
                taken.add(counter)
                highest = max(highest, counter)


class RatesTests(SynchronousTestCase):
    def test_datagrams_of_an_address_are_limited_per_second(self) -> None:
        rates = RateLimiter(3, 10)
        self.assertEqual([rates.allow("a", 5.0 + each / 10) for each in range(5)], [True, True, True, False, False])
        self.assertTrue(rates.allow("b", 5.9))
        self.assertTrue(rates.allow("a", 6.0))

    def test_known_addresses_are_accepted_when_there_are_too_many(self) -> None:
        rates = RateLimiter(3, 2)
        rates.known = {"member"}
        allowed = [rates.allow(host, 5.0) for host in ("a", "b", "c", "member", "member", "a")]
        self.assertEqual(allowed, [True, True, False, True, True, True])
        self.assertTrue(rates.allow("c", 6.0))
