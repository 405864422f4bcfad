"""What counts as a proof of a person's address."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.login_accounts import AllowedAccounts, Person, read_person, write_person
from pico.node.login.claims import LEEWAY, LoginFailed, check_claims, make_person, parse_claims
from pico.node.login.groups import groups_problem, read_groups

NOW = 1_800_000_000.0
ISSUER = "https://id.example.com"
CLAIMS = {"iss": ISSUER, "aud": "pico", "nonce": "n", "exp": NOW + 300, "iat": NOW}
ADA = {"sub": "1", "email": "ada@example.com", "email_verified": True}
MICROSOFT = "https://login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0"
TENANT = "https://login.microsoftonline.com/11111111-2222-3333-4444-555555555555/v2.0"
GOOGLE = "https://accounts.google.com"


class ClaimsTests(SynchronousTestCase):
    def check(self, now: float = NOW, **changes: object) -> None:
        check_claims({**CLAIMS, **changes}, ISSUER, "pico", "n", now)

    def test_token_must_be_for_this_login(self) -> None:
        self.check()
        self.check(aud=["other", "pico"], azp="pico")
        for reason, changes in [
            ("not from 'https://id.example.com'", {"iss": "https://evil.test"}),
            ("not for 'pico'", {"aud": "other"}),
            ("not for 'pico'", {"aud": ["other"]}),
            ("not for 'pico'", {"aud": ["other", "pico"], "azp": "other"}),
            ("another login", {"nonce": "m"}),
            ("another login", {"nonce": None}),
            ("no valid times", {"exp": "tomorrow"}),
            ("no valid times", {"iat": None}),
        ]:
            with self.subTest(changes=changes):
                self.assertIn(reason, str(self.assertRaises(LoginFailed, self.check, **changes)))

    def test_clocks_may_differ_by_a_minute_and_the_error_names_both_times(self) -> None:
        self.check(NOW - LEEWAY)
        self.check(NOW + 299 + LEEWAY)
        for now, here in ((NOW - LEEWAY - 1, "07:58:59"), (NOW + 300 + LEEWAY, "08:06:00")):
            text = str(self.assertRaises(LoginFailed, self.check, now))
            self.assertIn(
                f"valid from 2027-01-15 08:00:00 to 2027-01-15 08:05:00, but here it is 2027-01-15 {here}", text
            )

    def test_payload_is_a_json_object(self) -> None:
        self.assertEqual(parse_claims(b'{"a": 1}'), {"a": 1})
        for payload in (b"", b"[]", b"\xff", b"[" * 100_000):
            self.assertRaises(LoginFailed, parse_claims, payload)


class PersonTests(SynchronousTestCase):
    def test_groups_are_those_that_rules_ask_for(self) -> None:
        claims = {**ADA, "groups": ["shop", "secret"], "role": "admin"}
        person = make_person(claims, ISSUER, "groups", ["shop", "admin"])
        self.assertEqual(person, Person("ada@example.com", "1", {"shop": True, "admin": False}))
        self.assertEqual(make_person(claims, ISSUER, "role", ["admin"]).groups, {"admin": True})
        self.assertEqual(make_person(claims, ISSUER, "nothing", ["admin"]).groups, {"admin": False})

    def test_address_must_be_verified(self) -> None:
        for issuer, verified, accepted in [
            (ISSUER, True, True),
            (ISSUER, "true", True),
            (ISSUER, False, False),
            (ISSUER, "false", False),
            (ISSUER, 0, False),
            (ISSUER, None, False),
            (TENANT, None, True),
            (TENANT, False, False),
            (TENANT.replace(".com/", ".com.example.net/"), None, False),
            (MICROSOFT, None, False),
        ]:
            claims = {**ADA, "email_verified": verified}
            with self.subTest(issuer=issuer, verified=verified):
                if accepted:
                    self.assertEqual(make_person(claims, issuer, "groups", []).email, "ada@example.com")
                else:
                    failed = self.assertRaises(LoginFailed, make_person, claims, issuer, "groups", [])
                    self.assertIn("has not verified the address ada@example.com", str(failed))

    def refusal(self, issuer: str, *trusted: str, **claims: object) -> str:
        return str(self.assertRaises(LoginFailed, make_person, {**ADA, **claims}, issuer, "groups", [], trusted))

    def address(self, issuer: str, *trusted: str, **claims: object) -> str:
        return make_person({**ADA, **claims}, issuer, "groups", [], trusted).email

    def test_google_vouches_only_for_gmail_and_for_organizations(self) -> None:
        self.assertIn("private Google account", self.refusal(GOOGLE))
        self.assertIn("private Google account", self.refusal(GOOGLE, email="ada@notgmail.com"))
        self.assertIn("is not true", self.refusal(GOOGLE, hd="example.com", email_verified=False))
        self.assertEqual(self.address(GOOGLE, hd="example.com"), "ada@example.com")
        self.assertEqual(self.address(GOOGLE, email="ada@Gmail.com"), "ada@Gmail.com")

    def test_operator_can_trust_domains(self) -> None:
        for trusted in ("*", "Example.com"):
            self.assertEqual(self.address(ISSUER, trusted, email_verified=False), "ada@example.com")
        for other in ("example.org", "com", "ample.com"):
            refusal = self.refusal(ISSUER, other, email_verified=False)
            self.assertIn("add example.com to login.trusted_email_domains", refusal)

    def test_entra_tenant_is_trusted_only_until_something_more_is_known(self) -> None:
        self.assertIn("Entra does not verify", self.refusal(TENANT, "example.org", email_verified=None))
        self.assertIn("xms_edov", self.refusal(TENANT, email_verified=None, xms_edov=False))
        self.assertEqual(self.address(TENANT, "example.org", email_verified=None, xms_edov=True), "ada@example.com")

    def test_member_of_a_group_needs_no_address(self) -> None:
        claims = {"sub": "a@b\r\n", "preferred_username": "ada@example.com", "groups": ["shop"]}
        person = make_person(claims, ISSUER, "groups", ["shop"])
        self.assertEqual(read_person(write_person(person)), person)
        # Older nodes and agents reject a person without this field.
        self.assertNotIn(b'"email"', write_person(person))
        self.assertEqual(person.header_lines, [b"Remote-User: a%40b%0D%0A", b"Remote-Groups: shop"])
        self.assertTrue(AllowedAccounts.parse(["group:shop"]).matches(person))
        self.assertFalse(
            AllowedAccounts.parse(["ada@example.com", "*@example.com", "a@b", "group:other"]).matches(person)
        )
        self.assertRaises(LoginFailed, make_person, claims, ISSUER, "groups", ["other"])

    def test_person_has_one_address_and_a_subject(self) -> None:
        for claims in ({"email": ""}, {"email": "a@b@c"}, {"email": ["a@b"]}, {"sub": ""}, {"sub": 1}):
            with self.subTest(claims=claims):
                self.assertRaises(LoginFailed, make_person, {**ADA, **claims}, ISSUER, "groups", [])


class GroupTests(SynchronousTestCase):
    def test_groups_are_read_in_every_shape(self) -> None:
        for name, claims, groups in [
            ("g", {"g": []}, set()),
            ("g", {"g": "former admins,x"}, {"former admins,x"}),
            ("g", {"g": ["a", 7, None, True]}, {"a", "7"}),
            ("g", {"g": [{"name": "a", "id": 7}, {"value": "b"}]}, {"a", "7", "b"}),
            ("g", {"g": {"a": {"1": "example.com"}, "b": False, "c": {}, "d": "false"}}, {"a"}),
            ("realm_access.roles", {"realm_access": {"roles": ["a"]}}, {"a"}),
            ("access.my.app.roles", {"access": {"my.app": {"roles": ["a"]}}}, {"a"}),
            ("https://example.com/groups", {"https://example.com/groups": ["a"]}, {"a"}),
        ]:
            with self.subTest(claims=claims):
                self.assertEqual((read_groups(claims, name), groups_problem(claims, name)), (groups, ""))

    def test_claim_without_groups_is_explained_with_the_setting(self) -> None:
        for claims, reason in [
            ({"roles": ["a"]}, "no claim 'groups' with groups, only roles"),
            ({"_claim_names": {"groups": "src1"}}, "too many groups"),
            ({"hasgroups": True}, "too many groups"),
            ({"groups": [{"title": "a"}]}, "contains no names"),
        ]:
            with self.subTest(claims=claims):
                self.assertIn(reason, groups_problem(claims, "groups"))
                self.assertIn("login.groups_claim", groups_problem(claims, "groups"))
