"""Tests for :mod:`pico.node.tokens.authorized_connections`."""

from __future__ import annotations

from collections.abc import Callable

import attrs
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.names import EndpointKey, TenantId
from pico.errors import RemoteProtocolError, TokenExpired, TokenOutdated, Unavailable
from pico.net.deadlines import Deadlines
from pico.node.interfaces import Identity, IVerifier, SeenToken
from pico.node.tokens.authorized_connections import (
    CHECK_INTERVAL,
    CLOCK_INTERVAL,
    MAX_CHECKS,
    RETRY_INTERVAL,
    AuthorizedConnections,
)

OURS = TenantId("ours")


@implementer(IVerifier)
@attrs.define(eq=False)
class Verifier:
    """Accepts the tokens that it knows.

    :ivar missing: tokens whose key is not available.
    :ivar asked: the tenants of all requests.
    """

    known: dict[bytes, Identity]
    missing: set[bytes] = attrs.field(factory=set)
    expired: bool = False
    outdated: bool = False
    asked: list[bytes] = attrs.field(factory=list)

    def verify(self, header: Callable[[bytes], bytes]) -> Identity:
        self.asked.append(header(b"x-pico-tenant-id"))
        if self.outdated:
            raise TokenOutdated(401, "invalid token")
        if self.expired:
            raise TokenExpired(401, "expired token")
        if header(b"authorization") in self.missing:
            raise Unavailable("keys not available")
        found = self.known.get(header(b"authorization"))
        if found is None:
            raise RemoteProtocolError(401, "invalid token", "it is revoked")
        return found


class AuthorizedConnectionsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.expired: list[str] = []
        self.revoked: list[tuple[str, str]] = []
        self.outdated: list[bool] = []
        self.verifier = Verifier({})
        #: How far the time of day is ahead of the clock.
        self.ahead = 1e9
        self.connections = AuthorizedConnections[str](
            lambda name, identity: self.verifier.verify(identity.header),
            self.expired.append,
            lambda name, reason: self.revoked.append((name, reason)),
            deadlines=Deadlines(self.clock),
            time_of_day=lambda: self.ahead + self.clock.seconds(),
            on_outdated=lambda name, outdated: self.outdated.append(outdated),
        )

    def use_verifier(self, verifier) -> None:
        self.verifier = verifier
        self.connections.check_all()

    def add(self, name: str, *, expires: float = float("inf"), ends: bool = True) -> Identity:
        identity = Identity(OURS, {"e"}, expires, b"Bearer " + name.encode())
        self.verifier.known[identity.authorization] = identity
        self.connections.add(name, EndpointKey(OURS, "e"), identity, expires=ends)
        return identity

    def test_outdated_token_may_become_valid_again(self) -> None:
        self.add("a")
        self.verifier.outdated = True
        self.use_verifier(self.verifier)
        self.verifier.outdated = False
        self.clock.pump([RETRY_INTERVAL] * 10)
        self.assertEqual((self.outdated, self.revoked), ([True, False], []))

    def test_token_was_last_used_when_its_connection_ended(self) -> None:
        token = SeenToken(OURS, "bob", "", (), None, None)
        self.connections.add("a", EndpointKey(OURS, "e"), Identity(OURS, token=token))
        self.clock.advance(100)
        self.connections.remove("a")
        self.assertEqual(token.last_used, self.ahead + 100)

    def test_connection_is_reported_when_its_token_expires(self) -> None:
        self.add("late", expires=20)
        self.add("soon", expires=10)
        self.add("never")
        self.add("unlimited", expires=10, ends=False)
        self.add("closed", expires=10)
        self.connections.remove("closed")
        self.clock.advance(9.9)
        self.assertEqual(self.expired, [])
        self.clock.advance(0.2)
        self.assertEqual(self.expired, ["soon"])
        self.clock.pump([5, 5.1])
        self.assertEqual(self.expired, ["soon", "late"])
        for name in ("late", "soon", "never", "unlimited"):
            self.connections.remove(name)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_tokens_expire_while_the_machine_is_suspended(self) -> None:
        self.add("soon", expires=1000)
        self.add("late", expires=9000)
        self.add("unlimited", expires=1000, ends=False)
        self.ahead += 2000
        self.clock.pump([CLOCK_INTERVAL + 0.1, 0.1])
        self.assertEqual(self.expired, ["soon"])
        self.ahead -= 2000  # a corrected clock gives no token more time
        self.clock.pump([CLOCK_INTERVAL + 0.1, 7000])
        self.assertEqual(self.expired, ["soon", "late"])

    def test_connections_that_a_new_verifier_refuses_are_reported(self) -> None:
        identities = {name: self.add(name) for name in ("good", "revoked", "other tenant", "other endpoint")}
        verifier = Verifier(
            {
                b"Bearer good": identities["good"],
                b"Bearer other tenant": Identity(TenantId("theirs")),
                b"Bearer other endpoint": Identity(OURS, {"f"}),
            }
        )
        self.use_verifier(verifier)
        self.assertEqual(
            self.revoked,
            [
                ("revoked", "invalid token: it is revoked"),
                ("other tenant", "endpoint not permitted"),
                ("other endpoint", "endpoint not permitted"),
            ],
        )
        self.assertEqual(set(verifier.asked), {b"ours"})

    def test_connection_that_another_verifier_has_permitted_is_checked_again(self) -> None:
        self.use_verifier(Verifier({}))
        self.clock.advance(10)
        for name, verified in (("before", -1.0), ("after", 1.0)):
            identity = Identity(OURS, {"e"}, authorization=b"Bearer " + name.encode())
            self.connections.add(name, EndpointKey(OURS, "e"), identity, verified=verified)
        self.clock.advance(0)
        self.assertEqual([name for name, _ in self.revoked], ["before"])

    def test_many_connections_are_checked_in_several_turns(self) -> None:
        for number in range(2 * MAX_CHECKS + 1):
            self.add(str(number))
        self.use_verifier(Verifier({}))
        self.assertEqual(len(self.revoked), MAX_CHECKS)
        self.connections.remove(str(2 * MAX_CHECKS))
        self.clock.pump([0, 0, 0])
        self.assertEqual(len(self.revoked), 2 * MAX_CHECKS)

    def test_connections_stay_until_their_keys_are_available(self) -> None:
        self.add("a")
        self.add("b")
        verifier = Verifier({}, missing={b"Bearer a"})
        self.use_verifier(verifier)
        self.clock.advance(RETRY_INTERVAL + 0.1)
        self.assertEqual([name for name, _ in self.revoked], ["b"])
        verifier.missing.clear()
        self.clock.advance(RETRY_INTERVAL + 0.1)
        self.assertEqual([name for name, _ in self.revoked], ["b", "a"])

    def test_few_connections_are_checked_again_while_their_keys_are_missing(self) -> None:
        names = [str(number) for number in range(3 * MAX_CHECKS)]
        for name in names:
            self.add(name)
        verifier = Verifier({}, missing={f"Bearer {name}".encode() for name in names})
        self.use_verifier(verifier)
        self.clock.pump([0, 0, 0])
        self.assertEqual(len(verifier.asked), len(names))
        verifier.asked.clear()
        for _ in range(2):
            self.clock.advance(RETRY_INTERVAL + 0.1)
        self.assertEqual(len(verifier.asked), 2 * MAX_CHECKS)
        # Keys of one issuer do not wait for those of another one.
        verifier.missing = {f"Bearer {name}".encode() for name in names[1:]}
        self.clock.pump([RETRY_INTERVAL + 0.1] * 3)
        self.assertEqual([name for name, _ in self.revoked], ["0"])
        verifier.missing.clear()
        self.clock.pump([RETRY_INTERVAL + 0.1, 0, 0, 0])
        self.assertEqual(len(self.revoked), len(names))

    def test_connections_whose_token_has_expired_are_not_reported_as_revoked(self) -> None:
        self.add("token", expires=10, ends=False)
        self.use_verifier(Verifier({}, expired=True))
        self.assertEqual((self.revoked, self.expired), ([], []))

    def test_connections_are_checked_regularly_because_an_issuer_may_withdraw_a_key(self) -> None:
        self.add("good")
        self.add("withdrawn")
        del self.verifier.known[b"Bearer withdrawn"]
        self.clock.advance(CHECK_INTERVAL + 0.1)
        self.assertEqual([name for name, _ in self.revoked], ["withdrawn"])
