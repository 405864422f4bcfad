from __future__ import annotations

import hmac
from base64 import b64encode
from hashlib import sha256

from pico.access.authenticators.base import Visitor
from pico.access.authenticators.webhook import MAX_BODY, Webhooks
from pico.access.authenticators.webhook_schemes import MAX_AGE, SCHEMES, Delivery
from pico.access.rules import make_rule
from pico.config.access import AccessRule
from tests.unit.access.gates import FORM, START, Door, GateCase, status
from tests.unit.net.http2.clients import HTTP2Intermediary

RULES = [
    AccessRule(webhook=name, secret=("c2VjcmV0", "bmV3"), path=(f"/{name}",), origin=f"a.yaml:{line}")
    for line, name in enumerate(SCHEMES, 1)
]


class HTTP2Door(Door, HTTP2Intermediary):
    """A gate whose visitors use HTTP/2."""


class WebhookTests(GateCase):
    def setUp(self) -> None:
        self.door = Door(
            [make_rule(rule) for rule in RULES], False, Webhooks(lambda: START + self.door.clock.seconds())
        )
        self.door.visitor = Visitor("192.0.2.1", "shop.example.com", True, "https://shop.example.com:8443")

    def sign(self, name: str, body: bytes, secret: str = "bmV3", **headers: str) -> list[bytes]:
        """Return the header lines of a signature that is made now."""
        found = {key.replace("_", "-").encode(): value.encode() for key, value in headers.items()}
        delivery = Delivery(f"https://shop.example.com:8443/{name}", lambda key: found.get(key, b""), body)
        found |= SCHEMES[name][0].sign(delivery, secret, START + self.door.clock.seconds())
        return [key + b": " + value for key, value in found.items()]

    def test_signed_requests_reach_the_service_with_their_bodies(self) -> None:
        form = {"content_type": "application/x-www-form-urlencoded"}
        for name in SCHEMES:
            body = b"To=%2B1&From=2" if name == "twilio" else b"x" * 200_000
            lines = self.sign(name, body, **(form if name == "twilio" else {}))
            self.assertEqual(status(self.ask(f"POST /{name}", *lines, body=body)), 200, name)
            self.assertTrue(self.requested.endswith(b"\r\n\r\n" + body))

    def test_signature_covers_a_body_of_unknown_length(self) -> None:
        """HTTP/2 needs neither Content-Length nor chunks."""
        self.door = HTTP2Door([make_rule(rule) for rule in RULES], False, Webhooks(lambda: START))
        client = self.door.http2_client()
        for signed, expected in ((b"", 403), (b"forged", 0)):
            name, _, value = self.sign("github", signed)[0].partition(b": ")
            answer = client.ask(b"/github", (name, value), method=b"POST", body=b"forged")
            self.door.pump()
            self.assertEqual(int(answer.status or 0), expected)
        (forwarded,) = self.door.services[0].peers
        self.assertIn(b"forged", forwarded.received)

    def test_signature_of_twilio_covers_the_body_that_its_url_announces(self) -> None:
        path = f"/twilio?bodySHA256={sha256(b'{}').hexdigest()}"
        signed = SCHEMES["twilio"][0].sign(Delivery(self.door.visitor.origin + path, lambda key: b"", b"{}"), "bmV3", 0)
        line = b"X-Twilio-Signature: " + signed[b"x-twilio-signature"]
        for lines, body, expected in (([], b"{}", 200), ([], b"", 403), ([FORM], b"&", 403)):
            self.assertEqual(status(self.ask(f"POST {path}", line, *lines, body=body)), expected, body)

    def test_twilio_signs_the_url_of_a_websocket_with_its_own_scheme(self) -> None:
        line = b"X-Twilio-Signature: " + b64encode(hmac.digest(b"bmV3", b"wss://shop.example.com/twilio", "sha1"))
        for lines, expected in (([b"Connection: Upgrade", b"Upgrade: websocket"], 200), ([], 403)):
            self.assertEqual(status(self.ask("GET /twilio", line, *lines)), expected)

    def test_other_requests_are_refused_with_the_reason(self) -> None:
        late = self.sign("stripe", b"{}")
        self.door.advance(MAX_AGE + 100)
        for lines, body, reason in (
            (self.sign("stripe", b"{}"), b"{ }", b"another secret, or for another body"),
            (self.sign("stripe", b"{}", "other"), b"{}", b"another secret, or for another body"),
            ([], b"{}", b"no signature in stripe-signature"),
            (late, b"{}", b"compare the clocks"),
        ):
            answer = self.ask("POST /stripe", *lines, body=body)
            self.assertEqual(status(answer), 403)
            self.assertIn(reason, answer)
        self.assertEqual(set(self.door.refused), {"a.yaml:5"})
        self.assertEqual(self.door.services[0].peers, [])

    def test_body_that_cannot_be_valid_is_not_read(self) -> None:
        head = b"POST /github HTTP/1.1\r\nHost: h\r\nContent-Length: 1000000\r\n"
        signed = b"X-Hub-Signature-256: sha256=00\r\n"
        for lines, expected in ((b"", 403), (signed, 0)):
            client = self.door.client()
            self.door.say(client, head + lines + b"\r\n")
            self.assertEqual(status(client.take()), expected)

    def test_larger_bodies_are_refused(self) -> None:
        signed = b"X-Hub-Signature-256: sha256=00"
        client = self.send("POST /github", signed, b"Content-Length: %d" % (MAX_BODY + 1))
        self.assertEqual(status(client.take()), 413)
        client = self.send("POST /github", signed, b"Transfer-Encoding: chunked")
        part = b"100000\r\n" + b"x" * 0x100000 + b"\r\n"
        for _ in range(MAX_BODY // 0x100000):
            self.door.say(client, part)
        self.assertEqual(client.take(), b"")
        self.door.say(client, part)
        self.assertEqual(status(client.take()), 413)

    def test_clients_together_cannot_fill_the_memory(self) -> None:
        part = b"x" * (MAX_BODY // 5)
        clients = [
            self.send("POST /github", b"X-Hub-Signature-256: sha256=00", b"Content-Length: %d" % MAX_BODY)
            for _ in range(6)
        ]
        answers = []
        for _ in range(4):
            for client in clients:
                self.door.say(client, part)
            answers.append([status(client.take()) for client in clients])
        # Of 100 MiB, the first ones have 5 each in the first turn.
        self.assertEqual(answers, [[0] * 6, [0] * 6, [0] * 6, [503, 0, 0, 0, 0, 0]])

    def test_question_of_slack_is_answered_only_if_it_is_signed(self) -> None:
        body = b'{"type": "url_verification", "challenge": "3eZbrw1a"}'
        answer = self.ask("POST /slack", *self.sign("slack", body), body=body)
        self.assertTrue(answer.endswith(b"\r\n\r\n3eZbrw1a"), answer)
        self.assertEqual(status(self.ask("POST /slack", *self.sign("slack", b""), body=body)), 403)
        self.assertEqual(self.door.services[0].peers, [])
