"""Tests for :mod:`pico.node.ssh.login`."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.base.names import TenantId
from pico.config.exposure import SSHAccess
from pico.errors import RemoteProtocolError, TokenExpired
from pico.node.interfaces import Identity, IVerifier
from pico.node.ssh.authorized_keys import parse_keys
from pico.node.ssh.interfaces import LoginRefused, SSHUser
from pico.node.ssh.login import AgentVerifier, CredentialChecker, KeyRing, LoginRules
from pico.node.tokens.key_set import FixedKeys
from pico.node.tokens.keys import secret_key
from pico.node.tokens.verifier import TenantVerifier, TokenVerifier
from pico.node.tokens.verify import Right, TokenPolicy
from tests.unit.node.ssh.keys import ECDSA, ED25519
from tests.unit.node.tokens.signed_tokens import NOW, SECRET, sign

CLIENT = "203.0.113.9"
ACME = TenantId("acme")
ACME_SECRET = "acme" * 8


class LoginCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.keys = KeyRing(self.clock, self.time_of_day)
        others = TenantVerifier({ACME: self.verifier(ACME_SECRET, ACME)}, self.verifier(SECRET), Right.SERVE)
        self.verify = AgentVerifier(self.keys, others)
        self.login = CredentialChecker(
            LoginRules(SSHAccess.TOKEN, tenants=[ACME]), self.keys, self.verify, None, self.clock
        )

    def verifier(self, secret: str, tenant: TenantId | None = None) -> TokenVerifier:
        source = FixedKeys([secret_key(secret)])
        policy = TokenPolicy(tenant=tenant)
        return TokenVerifier(source, policy, Right.SERVE, clock=self.clock, time_of_day=self.time_of_day)

    def time_of_day(self) -> float:
        return NOW + self.clock.seconds()

    def use_keys(self, text: str) -> None:
        keys, problems = parse_keys(text)
        self.assertEqual(problems, [])
        self.keys.use(keys)

    def log_in(self, token: str = "", user: str = "ada", client: str = CLIENT) -> SSHUser:
        return self.successResultOf(Deferred.fromCoroutine(self.login.check_token(user, token, client)))

    def refusal(self, token: str = "", user: str = "ada", client: str = CLIENT) -> str:
        checked = Deferred.fromCoroutine(self.login.check_token(user, token, client))
        return self.failureResultOf(checked, LoginRefused).getErrorMessage()

    def offer(self, key: str = ED25519, client: str = CLIENT) -> SSHUser | None:
        blob = parse_keys(key)[0][0].blob
        return self.successResultOf(Deferred.fromCoroutine(self.login.check_key("ada", blob, client)))

    def identify(self, user: SSHUser) -> Identity:
        """Verify what the agent of a user sends."""
        return self.verify.verify(header_of(user))


def header_of(user: SSHUser) -> Callable[[bytes], bytes]:
    headers = {b"authorization": b"Bearer " + user.token.encode(), b"x-pico-tenant-id": user.tenant.encode()}
    return lambda name: headers.get(name, b"")


class TokenTests(LoginCase):
    def test_a_token_allows_what_it_allows_agents(self) -> None:
        user = self.log_in(sign({"sub": "ada", "exp": NOW + 60, "pico": {"endpoints": ["shop-*"]}}).decode() + "\n")
        self.assertEqual((user.name, user.tenant, user.expires), ("ada", "", 60.0))
        self.assertTrue(user.allows("shop-1", 80))
        self.assertFalse(user.allows("blog", 80))
        self.assertEqual(self.identify(user).subject, "ada")

    def test_tokens_that_agents_cannot_use_are_refused_with_the_reason(self) -> None:
        for claims, reason in (
            ({"exp": NOW - 60}, "expired token: exp was 1m ago"),
            ({"pico": {"endpoints": ["a"], "rights": ["connect"]}}, "not permitted: pico.rights does not contain"),
        ):
            self.assertIn(reason, self.refusal(sign(claims).decode()))
        self.assertIn("it is not a JSON Web Token", self.refusal("password"))
        self.assertIn("it is not a JSON Web Token", self.refusal("\ud83d\ude00"))

    def test_refusal_names_the_owner_of_a_token_with_a_good_signature(self) -> None:
        for key, owner in ((SECRET, "eve"), ("wrong" * 8, None)):
            token = sign({"sub": "eve", "exp": NOW - 60}, key=key).decode()
            checked = Deferred.fromCoroutine(self.login.check_token("ada", token, CLIENT))
            refused = self.failureResultOf(checked, LoginRefused).value
            self.assertEqual(getattr(refused.sender, "subject", None), owner)

    def test_the_user_name_says_which_tenant_has_signed_the_token(self) -> None:
        token = sign({"pico": {"endpoints": ["a"]}}, key=ACME_SECRET).decode()
        user = self.log_in(token, user="acme")
        self.assertEqual(user.tenant, "acme")
        self.assertEqual(self.identify(user).tenant, "acme")
        self.assertIn("with SSH, that is the user name", self.refusal(token))

    def test_connections_may_outlive_their_token(self) -> None:
        self.login.rules = LoginRules(SSHAccess.TOKEN, ends_with_token=lambda tenant: False)
        self.assertEqual(self.log_in(sign({"exp": NOW + 60, "pico": {"endpoints": ["a"]}}).decode()).expires, inf)

    def test_an_address_has_ten_wrong_attempts_per_minute(self) -> None:
        token = sign({"pico": {"endpoints": ["a"]}}).decode()
        for _ in range(20):
            self.log_in(token)
            self.assertEqual(self.refusal(" \n"), "no token was typed")
        for _ in range(10):
            self.assertIn("invalid token", self.refusal("wrong"))
        self.assertEqual(self.refusal(token), "too many attempts; try again in 60 s")
        self.log_in(token, client="203.0.113.10")
        self.clock.advance(60)
        self.log_in(token)


class OpenTests(LoginCase):
    """Nodes where other agents need no token."""

    def free(self, client: str) -> SSHUser | None:
        return self.successResultOf(Deferred.fromCoroutine(self.login.check_none("ada", client)))

    def test_clients_have_to_offer_their_key_if_a_key_has_a_command(self) -> None:
        self.use_keys(f'command="password" {ED25519}')
        for access in (SSHAccess.THIS_MACHINE, SSHAccess.ANYONE):
            self.login.rules = LoginRules(access)
            self.assertIsNone(self.free("127.0.0.1"))
            self.assertIn("need an authorized key", self.refusal("anything"))
            self.assertEqual(self.offer().command, "password")

    def test_key_with_a_misspelled_command_does_not_get_in_without_a_login(self) -> None:
        keys, problems = parse_keys(f'comand="password" {ED25519}')
        self.keys.use(keys, bool(problems))
        self.login.rules = LoginRules(SSHAccess.ANYONE)
        self.assertEqual((self.free("127.0.0.1"), self.offer()), (None, None))
        self.assertIn("an invalid line", self.refusal("anything"))

    def test_who_needs_no_login(self) -> None:
        for access, client, expected in (
            (SSHAccess.TOKEN, "127.0.0.1", False),
            (SSHAccess.KEY, "127.0.0.1", False),
            (SSHAccess.THIS_MACHINE, "127.0.0.1", True),
            (SSHAccess.THIS_MACHINE, "::1", True),
            (SSHAccess.THIS_MACHINE, CLIENT, False),
            (SSHAccess.THIS_MACHINE, "", False),
            (SSHAccess.ANYONE, CLIENT, True),
        ):
            self.login.rules = LoginRules(access)
            self.assertEqual(self.free(client) is not None, expected, (access, client))

    def test_client_without_a_login_is_outdated_once_it_needs_one(self) -> None:
        self.login.rules = LoginRules(SSHAccess.ANYONE)
        users = [self.free(CLIENT), self.free("127.0.0.1")]
        for access, expected in ((SSHAccess.THIS_MACHINE, [True, False]), (SSHAccess.TOKEN, [True, True])):
            self.login.rules = LoginRules(access)
            self.assertEqual([self.login.is_outdated(user) for user in users], expected)

    def test_where_no_token_can_help_the_refusal_says_what_can(self) -> None:
        token = sign({"pico": {"endpoints": ["a"]}}).decode()
        for access, reason in ((SSHAccess.THIS_MACHINE, "only its own machine"), (SSHAccess.KEY, "client certificate")):
            self.login.rules = LoginRules(access)
            self.assertIn(reason, self.refusal(token))


class KeyTests(LoginCase):
    def test_a_key_allows_what_its_line_says(self) -> None:
        verifyObject(IVerifier, self.verify)
        self.use_keys(f'tenant="acme",permitlisten="shop-*:80",expiry-time="20270115080100Z" {ED25519} ada@laptop')
        user = self.offer()
        assert user is not None
        self.assertEqual((user.name, user.tenant, user.expires), ("ada@laptop", "acme", 60.0))
        self.assertEqual([user.allows("shop-1", port) for port in (80, 81)], [True, False])
        identity = self.identify(user)
        self.assertEqual((identity.subject, identity.tenant, identity.expires), ("ada@laptop", "acme", 60.0))
        self.assertEqual([identity.may_use(name) for name in ("shop-1", "blog", "*")], [True, False, False])
        self.assertIsNone(self.offer(ECDSA))

    def test_a_key_without_permitlisten_may_serve_every_endpoint(self) -> None:
        self.use_keys(ED25519)
        user = self.offer()
        assert user is not None
        self.assertTrue(user.name.startswith("SHA256:"))
        self.assertTrue(self.identify(user).may_use("*"))

    def test_the_first_line_that_lets_the_client_in_counts(self) -> None:
        self.use_keys(f'expiry-time="20200101" {ED25519}\nfrom="10.*" {ED25519} a\n{ED25519} b')
        self.assertEqual([self.offer(client=client).name for client in ("10.0.0.1", CLIENT)], ["a", "b"])

    def test_a_key_that_cannot_be_used_now_is_refused_with_the_reason(self) -> None:
        for options, reason in (
            ('expiry-time="20200101"', "has expired"),
            ('from="10.*"', f"may not be used from {CLIENT}"),
        ):
            self.use_keys(f"{options} {ED25519}")
            checked = Deferred.fromCoroutine(self.login.check_key("ada", parse_keys(ED25519)[0][0].blob, CLIENT))
            self.assertIn(reason, self.failureResultOf(checked, LoginRefused).getErrorMessage())

    def test_agents_of_a_key_end_with_it(self) -> None:
        self.use_keys(f'{ED25519}\nexpiry-time="20270115080100Z" {ECDSA}')
        user, other = self.offer(), self.offer(ECDSA)
        assert user is not None
        assert other is not None
        self.use_keys(f'# changed\nexpiry-time="20270115080100Z" {ECDSA}')
        self.assertEqual([self.keys.has_lost(each) for each in (user, other)], [True, False])
        self.assertRaises(RemoteProtocolError, self.identify, user)
        self.identify(other)
        self.clock.advance(60)
        self.assertRaises(TokenExpired, self.identify, other)

    def test_a_key_gets_public_ports_only_if_its_line_grants_them(self) -> None:
        for options, granted in (("", False), ("ports ", True), ("ports,no-ports ", False)):
            self.use_keys(options + ED25519)
            self.assertEqual(self.identify(self.offer()).ports, granted, options)

    def test_a_key_with_another_comment_is_the_same_one(self) -> None:
        self.use_keys(f"{ED25519} ada")
        user = self.offer()
        self.use_keys(f"{ED25519} ada@laptop")
        self.assertFalse(self.keys.has_lost(user))

    def test_a_key_with_other_options_is_another_one(self) -> None:
        self.use_keys(ED25519)
        user = self.offer()
        assert user is not None
        self.use_keys(f'permitlisten="shop:80" {ED25519}')
        self.assertTrue(self.keys.has_lost(user))

    def test_clients_with_a_token_do_not_depend_on_keys(self) -> None:
        self.assertFalse(self.keys.has_lost(self.log_in(sign({"pico": {"endpoints": ["a"]}}).decode())))
