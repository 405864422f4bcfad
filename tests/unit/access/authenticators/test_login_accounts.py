"""Whom a rule lets in."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.login_accounts import AllowedAccounts, Person, read_person, write_person

ADA = Person("ada@example.com", "1", {"shop": True, "admin": False})


class PeopleTests(SynchronousTestCase):
    def test_rule_names_addresses_domains_and_groups(self) -> None:
        for rule, email, matches in [
            ("ada@example.com", "ada@example.com", True),
            ("Ada@Example.com", "ADA@example.COM", True),
            ("ada@example.com", "grace@example.com", False),
            ("*@example.org", "grace@example.org", True),
            ("*@example.org", "grace@mail.example.org", False),
            ("*@example.org", "grace@notexample.org", False),
            ("*@example.org", "grace@example.org.evil.test", False),
            # Two domains: which one counts would be a matter of opinion.
            ("*@example.org", "a@evil.test@example.org", False),
            ("*@example.org", "a@example.org@evil.test", False),
            ("*@example.org", "@example.org", False),
            ("*@example.org", "a b@example.org", False),
            ("*@example.org", "a\r\nRemote-Groups: admin@example.org", False),
            # The sign for kelvin, which str.lower makes a k.
            ("kim@example.org", "\u212aim@example.org", False),
            ("kim@example.org", "", False),
        ]:
            with self.subTest(rule=rule, email=email):
                self.assertIs(AllowedAccounts.parse([rule]).matches(Person(email)), matches)

    def test_group_counts_only_if_the_provider_has_confirmed_it(self) -> None:
        self.assertTrue(AllowedAccounts.parse(["group:shop"]).matches(ADA))
        self.assertFalse(AllowedAccounts.parse(["group:admin"]).matches(ADA))
        self.assertFalse(AllowedAccounts.parse(["group:Shop"]).matches(ADA))
        self.assertFalse(AllowedAccounts.parse(["group:other"]).matches(ADA))

    def test_rule_asks_for_groups_that_are_not_known_yet(self) -> None:
        self.assertFalse(AllowedAccounts.parse(["group:shop", "group:admin"]).asks_more(ADA))
        self.assertTrue(AllowedAccounts.parse(["group:shop", "group:other"]).asks_more(ADA))


class PersonTests(SynchronousTestCase):
    def test_person_passes_between_node_and_agent(self) -> None:
        person = Person("zoë@example.com", "1\r\n\0\x7f", {"Büro": True})
        self.assertTrue(write_person(person).decode().isprintable())
        self.assertEqual(read_person(write_person(person)), person)

    def test_anything_else_is_no_person(self) -> None:
        for value in (
            b"",
            b"ada@example.com",
            b"{}",
            b"[]",
            b'{"email":"a@b@c"}',
            b'{"email":1}',
            b"\xff",
            b"[" * 9999,
        ):
            with self.subTest(value=value[:20]):
                self.assertIsNone(read_person(value))

    def test_service_gets_address_and_confirmed_groups(self) -> None:
        person = Person(
            "ada@example.com", "1", {"shop": True, "admin": False, "a,admin": True, "x\r\ny": True, "b": True}
        )
        self.assertEqual(
            person.header_lines,
            [b"Remote-User: ada@example.com", b"Remote-Email: ada@example.com", b"Remote-Groups: shop,b"],
        )
