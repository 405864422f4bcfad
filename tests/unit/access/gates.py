"""A gate in front of a service, with visitors and an owner that the test describes."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Callable, Sequence
from typing import Literal
from urllib.parse import urlencode

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock, deferLater
from twisted.trial.unittest import SynchronousTestCase

from pico.access.auth_methods import ApprovalAuth, LoginAuth, PasswordAuth, WebhookAuth
from pico.access.authenticators.approval import OwnerApproval
from pico.access.authenticators.approval_requests import AccessRequest
from pico.access.authenticators.base import Admission, Authenticator, Challenge, Visit, Visitor
from pico.access.authenticators.login import Accounts, login_required
from pico.access.authenticators.password import Passwords, PasswordThreads
from pico.access.authenticators.password_check import PasswordCheck
from pico.access.gate import Gate, GateSettings
from pico.access.page import MARK
from pico.access.rules import Rule, Rules, make_rule
from pico.access.sealed import Sealer
from pico.access.sessions import Sessions
from pico.config.access import AccessRule
from pico.net.http.client import Backend
from pico.net.http.exchange import Exchange, Stage
from pico.net.http.responses import Response
from pico.wire.http1.events import ResponseHead
from tests.unit.net.http.intermediary import MemoryIntermediary, Peer

SHOP = (
    AccessRule(allow=("everyone",), path=("/open",), origin="a.yaml:1"),
    AccessRule(deny=("everyone",), path=("/closed",), origin="a.yaml:2"),
    AccessRule(password="heron", path=("/other/*",), origin="a.yaml:3"),
    AccessRule(password="otter", origin="a.yaml:4"),
)

START = 1_800_000_000
COOKIE = "__Host-test"
SEALER = Sealer(b"k" * 32)

#: The origin of other pages that may use the endpoint.
ALLOWED = b"https://app.example.com"

#: What browsers send when a person opens a page, and when a page loads something.
BROWSER = (b"Accept: text/html", b"Sec-Fetch-Mode: navigate", b"Sec-Fetch-Site: none")
SCRIPT = (b"Accept: */*", b"Sec-Fetch-Mode: cors", b"Sec-Fetch-Site: same-origin")

FORM = b"Content-Type: application/x-www-form-urlencoded"

#: Seconds that a password takes in the pretended threads.
SLOW = 0.1


class Threads:
    """Threads that need time on the test's clock.

    :ivar busy: how many there are, and ``most`` there were at once.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.busy = self.most = self.calls = 0

    def run(self, function: Callable[[], bool]) -> Deferred[bool]:
        self.busy += 1
        self.calls += 1
        self.most = max(self.most, self.busy)

        def call() -> bool:
            self.busy -= 1
            return function()

        return deferLater(self._clock, SLOW, call)


class Signatures(Authenticator[WebhookAuth]):
    """Lets requests in whose body ends with the secret, which it replaces by the name of the scheme."""

    def body_size(self, visit: Visit, auth_method: WebhookAuth) -> int:
        return 200_000

    async def verify(self, visit: Visit, auth_method: WebhookAuth, body: bytes) -> Admission | None:
        right = body is not None and body.endswith(auth_method.secrets[0].encode())
        return (
            Admission(removed=[b"x-signature"], added=[b"Remote-User: " + auth_method.scheme.encode()])
            if right
            else None
        )

    def challenge(self, visit: Visit, auth_method: WebhookAuth) -> Challenge:
        return Challenge("signature required", "sign it", status=403)


class Door(MemoryIntermediary):
    """A gateway with a gate, and visitors that the test describes.

    :ivar refused: what has refused each request that has ended; empty for others.
    :ivar rings: visitors who have rung, and ``replies`` those of the owner.
    """

    def __init__(
        self, rules: Sequence[Rule], dry_run: bool, webhooks: Authenticator[WebhookAuth] | None = None
    ) -> None:
        super().__init__()
        self.visitor = Visitor("192.0.2.1", "shop.example.com", True)
        self.links_ended = 0.0
        self.refused: list[str] = []
        self.threads = Threads(self.clock)
        number = iter(range(1, 10_000))
        given = {
            "time_of_day": lambda: START + self.clock.seconds(),
            "random_bytes": lambda size: next(number).to_bytes(size, "big"),
        }
        sessions = Sessions(COOKIE, SEALER, links_ended=lambda place: self.links_ended, **given)
        self.rings: list[AccessRequest] = []
        self.replies: dict[str, tuple[str, float]] = {}
        doorbell = OwnerApproval(
            sessions, on_access_request=self.rings.append, replies_of=lambda place: self.replies, **given
        )
        threads = PasswordThreads(PasswordCheck(b"s" * 16), self.threads.run, self.clock.seconds)
        self.gate = Gate(
            GateSettings(Rules(rules), "acme", "shop", dry_run, origins=[ALLOWED]),
            visitor_of=lambda exchange: self.visitor,
            authenticators={
                LoginAuth: Accounts(lambda exchange: None, lambda exchange, groups: login_required(exchange)),
                PasswordAuth: Passwords(sessions, threads),
                WebhookAuth: webhooks or Signatures(),
                ApprovalAuth: doorbell,
            },
            sessions=sessions,
            deadlines=self.deadlines,
        )
        self.gate.decided = self.decided

    def route(self, exchange: Exchange) -> Backend | Response | Literal[Stage.PENDING]:
        return self.gate.request(exchange) or self.services[0]

    def decided(self, exchange: Exchange, response: Response | None) -> None:
        if response is None:
            exchange.resume(self.services[0])
        else:
            exchange.answer(response)

    def pending_received(self, exchange: Exchange) -> None:
        self.gate.pending_received(exchange)

    def pending_timed_out(self, exchange: Exchange) -> None:
        self.gate.pending_timed_out(exchange)

    def pending_cancelled(self, exchange: Exchange) -> None:
        pass

    def rewrite_request(self, exchange: Exchange) -> tuple[bytes, list[bytes]]:
        lines = [header.line for header in exchange.head.headers if not header.role or header.name == b"authorization"]
        return exchange.head.path, self.gate.request_lines(exchange, lines)

    def rewrite_response(self, exchange: Exchange, head: ResponseHead) -> list[bytes] | None:
        lines = super().rewrite_response(exchange, head)
        return self.gate.response_lines(exchange, head.status, lines) if lines is not None else None

    def finished(self, exchange: Exchange) -> None:
        self.gate.finished(exchange)
        self.refused.append(exchange.rule)


class GateCase(SynchronousTestCase):
    def make(self, *rules: AccessRule, dry_run: bool = False) -> None:
        self.door = Door(list(map(make_rule, rules or SHOP)), dry_run)

    def setUp(self) -> None:
        self.make()

    def send(self, line: str, *headers: bytes, body: bytes = b"") -> Peer:
        client = self.door.client()
        length = (b"Content-Length: %d" % len(body),) if body else ()
        data = b"\r\n".join([f"{line} HTTP/1.1".encode(), b"Host: h", *headers, *length, b"", body])
        self.door.say(client, data)
        return client

    def ask(self, line: str, *headers: bytes, body: bytes = b"", answer: bytes = b"") -> bytes:
        """Send a request, and return the response after passwords were checked.

        :param answer: of the service, instead of "ok".
        """
        client = self.send(line, *headers, body=body)
        self.door.advance(1)
        for peer in self.door.services[0].peers:
            if peer.received and not peer.over:
                self.requested = peer.take()
                self.door.say(peer, answer or b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
        return client.take()

    def log_in(self, password: str = "otter", path: str = "/") -> bytes:
        """Fill in the form, and return the cookie."""
        answer = self.post(password, path)
        self.assertEqual(status(answer), 303, answer)
        return cookie_in(answer)

    def post(self, password: str, path: str = "/") -> bytes:
        return self.fill_in(path, username="shop", password=password)

    def fill_in(self, path: str, **fields: str) -> bytes:
        """Send a form of ours."""
        return self.ask(f"POST {path}", *BROWSER, FORM, body=urlencode({MARK: "1", **fields}).encode())


def status(answer: bytes) -> int:
    return int(answer.split(b" ", 2)[1]) if answer else 0


def cookie_in(answer: bytes) -> bytes:
    found = re.search(rb"Set-Cookie: ([^;]+);", answer)
    assert found is not None, answer
    return b"Cookie: " + found[1]


def basic(password: str, user: str = "any") -> bytes:
    return b"Authorization: Basic " + b64encode(f"{user}:{password}".encode())
