"""Tests for :mod:`pico.node.acme.authority`. ``tests/system/test_acme.py`` uses a real authority."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.server import Site

from pico.config.server import ACME
from pico.errors import ConfigError
from pico.net.listening import listen_tcp
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.authority import Authorities, make_authorities
from pico.node.acme.messages import CertificateFiles, Challenge, Fault, OrderFailed
from pico.testing import MemoryNetwork
from tests.unit.node.acme.memory_authority import BEGIN, MemoryAuthority

DAY = 86_400


class Responder:
    """:ivar kinds: the challenges so far.
    :ivar active: the number of those that are answered now.
    :ivar on_publish: is called for each.
    """

    def __init__(self) -> None:
        self.kinds: list[str] = []
        self.active = 0
        self.on_publish: Callable[[], object] = lambda: None

    async def publish(self, challenge: Challenge) -> None:
        self.kinds.append(challenge.kind)
        self.active += 1
        self.on_publish()

    def withdraw(self, challenge: Challenge) -> None:
        self.active -= 1


class AuthoritiesTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.responder = Responder()
        self.state = Path(self.mktemp())
        self.first, self.second = self.authority("one"), self.authority("two")
        self.authorities = self.make("one")

    def authority(self, name: str) -> MemoryAuthority:
        host, authority = self.network.host(name), MemoryAuthority(name)
        listen_tcp(host, "", 80, Site(authority, reactor=host), setting="")
        return authority

    def make(
        self, *names: str, challenge: str = "auto", email: str = "", ca_file: str = "", secret: bytes = b""
    ) -> Authorities:
        directory = tuple(f"http://{name}/directory" for name in names)
        config = ACME(directory=directory, challenge=challenge, email=email, ca_file=ca_file)
        host = self.network.host("node")
        return make_authorities(host, host, config, AccountFiles(self.state, lambda: [secret] if secret else []))

    def begin(self, replaces: bytes = b"", names: Sequence[str] = ("a.example",)) -> Deferred[CertificateFiles]:
        ordering = Deferred.fromCoroutine(self.authorities.order(names, self.responder, replaces))
        self.network.pump()
        return ordering

    def order(self, replaces: bytes = b"") -> bytes:
        """Order a certificate, and return its chain."""
        return self.successResultOf(self.begin(replaces)).chain

    def failure(self, ordering: Deferred[CertificateFiles] | None = None) -> OrderFailed:
        """Order a certificate in vain, and return the reason."""
        error = self.failureResultOf(ordering or self.begin(), OrderFailed).value
        assert isinstance(error, OrderFailed)
        self.assertEqual(self.responder.active, 0)
        return error

    def renewal(self, chain: bytes) -> float:
        """Return after how many days a certificate is renewed."""
        choosing = Deferred.fromCoroutine(self.authorities.renew_at(chain))
        self.network.pump()
        return (self.successResultOf(choosing) - BEGIN.timestamp()) / DAY

    def test_refusal_names_the_authority_the_reason_and_the_next_step(self) -> None:
        self.first.refuse("new-order", "rateLimited", "too many certificates.", 429, retry_after="60")
        error = self.failure()
        self.assertEqual(
            str(error),
            "one issued no certificate for a.example: too many certificates; wait, or add another authority to "
            "acme.directory; for tests, set acme.staging",
        )
        self.assertEqual(error.retry_after, 60)
        self.order()

    def test_retry_after_can_be_a_date(self) -> None:
        now, then = "Wed, 21 Oct 2026 07:28:00 GMT", "Wed, 21 Oct 2026 07:30:00 GMT"
        for value, seconds in ((then, 120), ("soon", 0), ("9" * 30, 7 * DAY), ("-5", 0)):
            self.first.refuse("new-order", "rateLimited", status=429, retry_after=value, date=now)
            self.assertEqual(self.failure().retry_after, seconds, value)

    def test_links_of_the_authority_are_shown_whole(self) -> None:
        link = f"https://one/unpause?jwt={'x' * 1500}"
        self.first.refuse("new-order", "rateLimited", f"Please visit: {link}", 429)
        self.assertIn(f"{link}; ", str(self.failure()))
        self.first.refuse("new-order", "rateLimited", "x" * 100_000, 429)
        self.assertLess(len(str(self.failure())), 4000)
        links = '<https://one/directory>;rel="index", <https://one/terms>;rel="terms-of-service"'
        self.first.refuse("new-order", "userActionRequired", "New terms.", 403, "https://one/agree", link=links)
        self.assertIn("New terms; visit https://one/agree; see https://one/terms", str(self.failure()))

    def test_reason_of_a_failed_proof_is_kept_if_the_next_order_is_refused(self) -> None:
        self.first.proof = "invalid"
        self.first.details = {"error": {"type": "urn:ietf:params:acme:error:dns", "detail": "no address"}}
        for status in (429, 503):
            refuse = partial(self.first.refuse, "new-order", "rateLimited", "too many", status, retry_after="720")
            self.responder.on_publish = refuse
            error = self.failure()
            self.assertRegex(str(error), "no address; create A or AAAA records .*Then: .*too many")
            self.assertEqual((error.retry_after, error.fault), (720, Fault.NAME))

    def test_busy_authority_is_asked_for_no_name_before_the_time_that_it_wants(self) -> None:
        for asked, wait in ((3600, 3600), (1, 30), (10 * DAY, DAY)):
            self.first.refuse("new-order", "rateLimited", "Service busy.", 503, retry_after=str(asked))
            error = self.failure()
            self.assertEqual((error.retry_after, error.fault), (wait, Fault.AUTHORITY))
            self.network.advance(wait - 1)
            requests = len(self.first.requests)
            other = self.failure(self.begin(names=["b.example"]))
            self.assertIn("(it responded with status 503: Service busy); the next attempt is in 1s", str(other))
            self.assertEqual(len(self.first.requests), requests)
            self.network.advance(1)
        self.order()

    def test_malformed_responses_are_failures(self) -> None:
        chain = self.order()
        for path, content, reason in (
            ("new-order", b"[]", "its response is malformed: Expected `object`, got `array`"),
            ("new-order", b"\xff", "its response is malformed"),
            ("new-order", bytes(262_145), "its response is larger than 262144 bytes"),
            ("certificate", b"", "it sent no certificate in PEM format"),
            ("certificate", chain, "it sent a certificate for another key"),
        ):
            self.authorities = self.make("one")
            self.first.responses[path].append((200, {}, content))
            self.assertIn(f"one issued no certificate for a.example: {reason}", str(self.failure()))

    def test_authority_that_fails_is_left_alone_for_longer_each_time(self) -> None:
        for wait in (15, 30, 60):
            self.first.responses["new-order"].append((503, {}, b"<html>"))
            self.assertIn("it responded with status 503", str(self.failure()))
            requests = len(self.first.requests)
            self.network.advance(wait - 1)
            self.assertIn("; the next attempt is in 1s", str(self.failure()))
            self.assertEqual(len(self.first.requests), requests)
            self.network.advance(1)
        self.order()

    def test_next_authority_is_tried_if_one_refuses(self) -> None:
        self.authorities = self.make("one", "two")
        self.first.refuse("new-order", "rejectedIdentifier", "not you")
        self.order()
        self.assertEqual((self.first.count("finalize"), self.second.count("finalize")), (0, 1))

    def test_unanswered_request_times_out(self) -> None:
        self.order()
        self.network.cut(self.network.host("node"), self.network.host("one"))
        ordering = self.begin()
        self.network.advance(31)
        self.assertIn("no response within 30s", str(self.failure(ordering)))

    def test_order_that_makes_no_progress_is_given_up(self) -> None:
        self.first.proof = "pending"
        ordering = self.begin()
        self.assertEqual(self.responder.active, 1)
        for _ in range(300):
            self.assertNoResult(ordering)
            self.network.advance(1)
        self.assertIn("the order was not completed within 300s", str(self.failure(ordering)))
        self.assertLess(self.first.count("authorization"), 40)

    def test_every_challenge_that_suits_the_name_is_tried(self) -> None:
        self.first.proof = "invalid"
        for names, setting, kinds in (
            (["a.example"], "auto", ["http-01", "tls-alpn-01"]),
            (["*.a.example"], "auto", ["dns-01"]),
            (["a.example"], "dns-01", ["dns-01"]),
            (["a.example"], "tls-alpn-01", ["tls-alpn-01"]),
        ):
            self.authorities = self.make("one", challenge=setting)
            self.responder.kinds.clear()
            self.failure(self.begin(names=names))
            self.assertEqual(self.responder.kinds, kinds)

    def test_challenge_that_is_not_offered_is_named(self) -> None:
        self.authorities = self.make("one", challenge="dns-persist-01")
        self.assertIn("it does not offer dns-persist-01 for a.example", str(self.failure()))

    def test_failed_dns_challenge_names_the_record_that_it_needs(self) -> None:
        self.first.proof = "invalid"
        self.authorities = self.make("one", challenge="dns-01")
        self.assertIn("check this DNS record: _acme-challenge.a.example. NS a.example.", str(self.failure()))

    def test_permanent_record_is_as_the_draft_of_the_authority_wants_it(self) -> None:
        self.first.proof, self.first.offered = "invalid", ["dns-persist-01"]
        for meta, details, issuer, uri in (
            ({"caaIdentities": ["one"]}, {}, "one", "http://one/account/1"),
            ({"caaIdentities": ["one"]}, {"issuer-domain-names": ["ca.one"]}, "ca.one", "http://one/account/1"),
            (
                {"caaIdentities": ["one"], "issuerDomainNames": ["ca.one"], "accountHashPrefix": "http://one/hash/"},
                {"issuerDomainNames": ["ca.one", "one"]},
                "ca.one",
                r"http://one/hash/sha-256/[\w-]{43}",
            ),
        ):
            self.first.meta, self.first.details = meta, details
            # The authority changes while its account is known.
            self.authorities = self.make("one", challenge="dns-persist-01")
            record = f'_validation-persist.a.example. TXT "{issuer}; accounturi={uri}; policy=wildcard"'
            self.assertRegex(str(self.failure()), record)
            (shown,) = AccountFiles(self.state).load("http://one/directory").records("a.example", [issuer])
            self.assertRegex(str(shown), record)
        self.assertEqual(self.first.count("new-account"), 1)

    def test_renewed_certificate_is_named_unless_the_authority_refuses_that(self) -> None:
        chain = self.order()
        self.first.refuse("new-order", "alreadyReplaced", status=409)
        self.order(chain)
        orders = [payload for path, payload in self.first.requests if path == "new-order"]
        self.first.refuse("new-order", "rateLimited", status=429)
        self.failure(self.begin(chain))
        self.assertEqual(self.first.count("new-order"), 4)
        names = {"identifiers": [{"type": "dns", "value": "a.example"}]}
        self.assertEqual(orders, [names, {**names, "replaces": "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"}, names])

    def test_certificate_is_renewed_within_the_suggested_time(self) -> None:
        chain = self.order()
        for window, earliest, latest in (
            (b'{"start": "2026-02-01T00:00:00Z", "end": "2026-02-02T00:00:00Z"}', 31, 32),
            (b'{"start": "2026-03-31T00:00:00Z", "end": "2026-05-01T00:00:00Z"}', 80, 80),
            # At once, but not for every certificate.
            (b'{"start": "2026-01-01T00:00:00Z", "end": "2026-01-01T00:00:01Z"}', 1, 1),
            # None of these can be meant.
            (b'{"start": "2026-02-02T00:00:00Z", "end": "2026-02-01T00:00:00Z"}', 65, 70),
            (b'{"start": "2026-02-01T00:00:00Z", "end": "2026-02-01T00:00:00Z"}', 65, 70),
            (b'{"start": "2025-12-31T00:00:00Z", "end": "2026-02-01T00:00:00Z"}', 65, 70),
            (b'{"start": "2027-02-01T00:00:00Z", "end": "2027-02-02T00:00:00Z"}', 65, 70),
            (b'{"start": "2026-02-01T00:00:00", "end": "2026-02-02T00:00:00"}', 65, 70),
            (b"null", 65, 70),
        ):
            answer = b'{"suggestedWindow": %b}' % window
            self.first.responses["renewal/aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"] = [(200, {}, answer)] * 2
            chosen = self.renewal(chain)
            self.assertTrue(earliest <= chosen <= latest, (window, chosen))
            self.assertEqual(self.renewal(chain), chosen)

    def test_nodes_with_the_same_secret_have_the_same_account(self) -> None:
        def saved() -> bytes:
            self.order()
            (file,) = (self.state / "accounts").iterdir()
            content = file.read_bytes()
            file.unlink()
            return content

        accounts = []
        for secret in (b"one" * 9, b"one" * 9, b"two" * 9, b"", b""):
            self.authorities = self.make("one", secret=secret)
            accounts.append(saved())
        self.assertEqual(accounts[0], accounts[1])
        self.assertEqual(len(set(accounts)), 4)

    def test_account_that_cannot_be_read_is_an_error_that_says_what_to_do(self) -> None:
        self.order()
        (file,) = (self.state / "accounts").iterdir()
        file.write_bytes(b"{")
        self.authorities = self.make("one")
        self.assertRegex(str(self.failure()), r"cannot read the account in .*; delete the file to make a new one")

    def test_contact_and_terms_are_sent_once(self) -> None:
        self.authorities = self.make("one", email="me@a.example")
        self.order()
        self.order()
        accounts = [payload for path, payload in self.first.requests if path == "new-account"]
        self.assertEqual(accounts, [{"termsOfServiceAgreed": True, "contact": ["mailto:me@a.example"]}])

    def test_unusable_file_of_authorities_is_named(self) -> None:
        with self.assertRaisesRegex(ConfigError, "^acme.ca_file: cannot read /none"):
            self.make("one", ca_file="/none")
