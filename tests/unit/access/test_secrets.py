"""Passwords, attempts, and the texts that visitors keep."""

from __future__ import annotations

from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.password_check import (
    INTERVAL,
    LIMIT,
    SHARED_LIMIT,
    Attempts,
    PasswordCheck,
    hash_password,
)
from pico.access.sealed import LINK, SESSION, Scope, SealedAccess, Sealer
from pico.config.passwords import MAX_PASSWORD, parse_password
from pico.config.text import decode_secret

SHOP = Scope("acme", "shop", "shop.example.com")
SECRET = b"k" * 32
NONCE = b"n" * 12
GRANT = SealedAccess(began=100, ends=200)


class SealedTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.sealer = Sealer(SECRET)
        self.text = self.sealer.seal(SESSION, GRANT, SHOP, "otter", NONCE)

    def test_grant_is_valid_only_where_it_was_made_for(self) -> None:
        self.assertEqual(self.sealer.open(SESSION, self.text, SHOP, "otter", 199.9), GRANT)
        others = [
            (Scope("", "shop", SHOP.host), "otter"),
            (Scope("acme", "blog", SHOP.host), "otter"),
            (Scope("acme", "shop", "blog.example.com"), "otter"),
            # The same letters, cut elsewhere.
            (Scope("acmes", "hop", SHOP.host), "otter"),
            (SHOP, "heron"),
            (SHOP, ""),
        ]
        for scope, password in others:
            self.assertIsNone(self.sealer.open(SESSION, self.text, scope, password, 150), (scope, password))

    def test_grant_ends(self) -> None:
        self.assertIsNone(self.sealer.open(SESSION, self.text, SHOP, "otter", 200))

    def test_cookie_is_no_link(self) -> None:
        self.assertIsNone(self.sealer.open(LINK, self.text, SHOP, "otter", 150))

    def test_another_key_opens_nothing(self) -> None:
        self.assertIsNone(Sealer(b"x" * 32).open(SESSION, self.text, SHOP, "otter", 150))

    def test_no_changed_or_invented_text_is_valid(self) -> None:
        changed = [
            self.text[:at] + ("A" if self.text[at] != "A" else "B") + self.text[at + 1 :]
            for at in range(len(self.text) - 1)
        ]
        invented = ["", "A", "=", "é", "A" * 15, "A" * 16, "A" * 17, "A" * 28, "A" * 5000, self.text + "AAAA", "!!!!"]
        for text in changed + invented:
            self.assertIsNone(self.sealer.open(SESSION, text, SHOP, "otter", 150), text)

    def test_secret_can_be_replaced(self) -> None:
        both = Sealer(b"new", SECRET)
        self.assertEqual(both.open(SESSION, self.text, SHOP, "otter", 150), GRANT)
        renewed = both.seal(SESSION, GRANT, SHOP, "otter", NONCE)
        self.assertEqual(Sealer(b"new").open(SESSION, renewed, SHOP, "otter", 150), GRANT)

    def test_text_shows_nothing_of_its_content(self) -> None:
        self.assertNotIn("otter", self.text)
        self.assertLess(len(self.text), 100)


class PasswordTests(SynchronousTestCase):
    def test_password_is_compared_with_a_plain_or_hashed_one(self) -> None:
        hashed = Argon2id(salt=b"s" * 16, length=16, iterations=1, lanes=1, memory_cost=8).derive_phc_encoded(b"otter")
        check = PasswordCheck(b"s" * 16)
        for password in ("otter", hashed):
            given = ["otter", "Otter", "ot ter", "", hashed[:-1], "otter" + "x" * MAX_PASSWORD]
            self.assertEqual([check.is_right(password, each) for each in given], [True, *[False] * 5])

    def test_password_matches_however_it_was_saved_and_typed(self) -> None:
        check = PasswordCheck(b"s" * 16)
        composed, decomposed = "Gr\u00fc\u00dfe 2026", "Gru\u0308\u00dfe 2026"
        utf_16 = decode_secret(f"{composed}\r\n".encode("utf-16"))
        hashed = hash_password(decomposed, b"t" * 16)
        for saved in (f"\ufeff{composed}", f"{composed} \r\n  \n", decomposed, utf_16, f"{hashed}\n"):
            given = (composed, decomposed, "Grusse 2026")
            self.assertEqual([check.is_right(parse_password(saved), each) for each in given], [True, True, False])


class AttemptsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.attempts = Attempts(max_clients=3)

    def exhaust(self, client: str, now: float = 0.0) -> int:
        """Make attempts until the client has to wait."""
        made = 0
        while not self.attempts.begin(client, now):
            made += 1
        return made

    def test_client_has_some_attempts_a_minute(self) -> None:
        self.assertEqual(self.exhaust("192.0.2.1", 100), LIMIT)
        self.assertEqual(self.attempts.begin("192.0.2.1", 120.5), 40)
        self.assertEqual(self.attempts.begin("192.0.2.2", 120.5), 0)
        self.assertEqual(self.exhaust("192.0.2.1", 100 + INTERVAL), LIMIT)

    def test_addresses_of_one_ipv6_network_are_one_client(self) -> None:
        self.assertEqual(self.exhaust("2001:db8::1"), LIMIT)
        self.assertGreater(self.attempts.begin("2001:db8::ffff:2", 1), 0)
        self.assertEqual(self.attempts.begin("2001:db8:0:1::1", 1), 0)

    def test_clients_without_address_share_a_higher_limit(self) -> None:
        self.assertEqual(self.exhaust(""), SHARED_LIMIT)

    def test_right_password_does_not_count(self) -> None:
        for _ in range(2 * LIMIT):
            self.assertEqual(self.attempts.begin("192.0.2.1", 0), 0)
            self.attempts.succeeded("192.0.2.1")

    def test_memory_is_bounded(self) -> None:
        for last in range(1, 6):
            self.exhaust(f"192.0.2.{last}")
        self.assertEqual(self.attempts.begin("192.0.2.1", 0), 0)
        self.assertGreater(self.attempts.begin("192.0.2.5", 0), 0)
