from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.webhook_schemes import (
    LEEWAY,
    MAX_AGE,
    MAX_FORM,
    MAX_SIGNATURES,
    SCHEMES,
    Answer,
    Delivery,
    answer,
    answer_challenge,
    scheme_of,
)

SLACK = (
    b"token=xyzz0WbapA4vBCDEFasx0q6G&team_id=T1DC2JH3J&team_domain=testteamnow&channel_id=G8PSS9T3V&"
    b"channel_name=foobar&user_id=U2CERLKJA&user_name=roadrunner&command=%2Fwebhook-collect&text=&"
    b"response_url=https%3A%2F%2Fhooks.slack.com%2Fcommands%2FT1DC2JH3J%2F397700885554%2F96rGlfmibIGlgcZRskXaIFfN&"
    b"trigger_id=398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c"
)
STANDARD = b'{"test": 2432232314}'
FORM = {b"content-type": b"application/x-www-form-urlencoded"}
CALL = b"CallSid=CA1234567890ABCDE&Caller=%2B14158675309&Digits=1234&From=%2B14158675309&To=%2B18005551212"
TWILIO = "https://mycompany.com/myapp.php?foo=1&bar=2"

#: Published examples: scheme, secret, URL, headers, body and time.
EXAMPLES = {
    # https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries
    "GitHub's manual": (
        "github",
        "It's a Secret to Every" + "body",
        "",
        {b"x-hub-signature-256": b"sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"},
        b"Hello, World!",
        0,
    ),
    # https://docs.slack.dev/authentication/verifying-requests-from-slack
    "Slack's manual": (
        "slack",
        "8f742231b10e8888abcd99yyyzzz85a5",
        "",
        {
            b"x-slack-signature": b"v0=a2114d57b48eac39b9ad189dd8316235a7b4a8d21a10bd27519666489c69b503",
            b"x-slack-request-timestamp": b"1531420618",
        },
        SLACK,
        1531420618,
    ),
    # https://github.com/standard-webhooks/standard-webhooks, tests of the libraries
    "Standard Webhooks": (
        "standard",
        "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
        "",
        {
            b"webhook-id": b"msg_p5jXN8AQM9LWM0D4loKWxJek",
            b"webhook-timestamp": b"1614265330",
            b"webhook-signature": b"v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
        },
        STANDARD,
        1614265330,
    ),
    # https://github.com/twilio/twilio-python, tests/unit/test_request_validator.py
    "Twilio, form": (
        "twilio",
        "12345",
        TWILIO,
        {**FORM, b"x-twilio-signature": b"RSOYDt4T1cUTdK1PDd93/VVr8B8="},
        CALL,
        0,
    ),
    "Twilio, repeated fields": (
        "twilio",
        "12345",
        TWILIO,
        {**FORM, b"x-twilio-signature": b"IK+Dwps556ElfBT0I3Rgjkr1wJU="},
        b"Sid=CA123&SidAccount=AC123&Digits=5678&Digits=1234",
        0,
    ),
    "Twilio, JSON": (
        "twilio",
        "12345",
        f"{TWILIO}&bodySHA256=0a1ff7634d9ab3b95db5c9a2dfe9416e41502b283a80c7cf19632632f96e6620",
        {b"x-twilio-signature": b"a9nBmqA0ju/hNViExpshrM61xv4="},
        b'{"property": "value", "boolean": true}',
        0,
    ),
}

#: Other spellings of Twilio's URL, with signatures from the same source.
SPELLINGS = [
    ("https://mycompany.com:1234/myapp.php?foo=1&bar=2", b"RSOYDt4T1cUTdK1PDd93/VVr8B8="),
    ("http://mycompany.com:1234/myapp.php?foo=1&bar=2", b"Zmvh+3yNM1Phv2jhDCwEM3q5ebU="),
    ("https://mycompany.com/myapp.php?foo=1&bar=2", b"kvajT1Ptam85bY51eRf/AJRuM3w="),
    ("http://mycompany.com/myapp.php?foo=1&bar=2", b"0ZXoZLH/DfblKGATFgpif+LLRf4="),
    # Piko does not say which scheme the client has used.
    ("http://mycompany.com/myapp.php?foo=1&bar=2", b"RSOYDt4T1cUTdK1PDd93/VVr8B8="),
]

NOW = 1_800_000_000


def delivery(body, headers=(), url="https://shop.example.com/hook"):
    found = dict(headers)
    return Delivery(url, lambda name: found.get(name, b""), body)


def is_signed(name, request, *secrets):
    return scheme_of(name, request.header).is_signed(request, secrets)


class PublishedExampleTests(SynchronousTestCase):
    def test_signature_is_valid_only_for_its_secret_and_body(self) -> None:
        for source, (name, secret, url, headers, body, now) in EXAMPLES.items():
            request = delivery(body, headers, url)
            self.assertEqual(scheme_of(name, request.header).refuses(request.header, now), "", source)
            self.assertTrue(is_signed(name, request, secret), source)
            self.assertFalse(is_signed(name, request, f"{secret}aaaa"), source)
            self.assertFalse(is_signed(name, delivery(body + b"&x=1", headers, url), secret), source)

    def test_new_signature_is_the_published_one(self) -> None:
        for source, (name, secret, url, headers, body, now) in EXAMPLES.items():
            request = delivery(body, headers, url)
            made = scheme_of(name, request.header).sign(request, secret, now)
            self.assertEqual({**headers, **made}, headers, source)

    def test_twilio_signs_the_url_with_any_port(self) -> None:
        for url, signature in SPELLINGS:
            headers = {**FORM, b"x-twilio-signature": signature}
            self.assertTrue(is_signed("twilio", delivery(CALL, headers, url), "12345"), url)
        self.assertFalse(is_signed("twilio", delivery(CALL, headers, "https://other.example/myapp.php"), "12345"))


class SchemeTests(SynchronousTestCase):
    def test_each_scheme_accepts_what_it_signs(self) -> None:
        for name in SCHEMES:
            for scheme in SCHEMES[name]:
                headers = {scheme.signature.header: b"x", scheme.number: b"msg_1"}
                request = delivery(b"{}" if name != "twilio" else b"", headers)
                signed = delivery(request.body, {**headers, **scheme.sign(request, "c2VjcmV0", NOW)})
                self.assertIs(scheme_of(name, signed.header), scheme)
                self.assertEqual(scheme.refuses(signed.header, NOW), "")
                self.assertTrue(scheme.is_signed(signed, ["bmV3", "c2VjcmV0"]), name)
                self.assertFalse(scheme.is_signed(signed, ["bmV3"]), name)

    def test_stripe_sends_time_and_signatures_in_one_header(self) -> None:
        (stripe,) = SCHEMES["stripe"]
        value = stripe.sign(delivery(b"{}"), "whsec_test", NOW)[b"stripe-signature"]
        self.assertRegex(value, rb"\At=1800000000,v1=[0-9a-f]{64}\Z")

    def test_one_of_several_signatures_is_enough(self) -> None:
        for name, others in (("stripe", b"v1=00,v0=aa,%b,v1=11"), ("standard", b"v1,AAAA v1a,BBBB %b v1,CCCC")):
            (scheme, *_) = SCHEMES[name]
            request = delivery(b"{}", {scheme.number: b"msg_1"})
            made = scheme.sign(request, "c2VjcmV0", NOW)
            header = scheme.signature.header
            headers = {scheme.number: b"msg_1", **made, header: others % made[header]}
            self.assertTrue(is_signed(name, delivery(b"{}", headers), "c2VjcmV0"), name)

    def test_number_of_signatures_is_limited(self) -> None:
        (stripe, *_) = SCHEMES["stripe"]
        value = stripe.sign(delivery(b"{}"), "s", NOW)[b"stripe-signature"]
        for others, valid in ((MAX_SIGNATURES - 2, True), (MAX_SIGNATURES, False)):
            headers = {b"stripe-signature": b"v1=00," * others + value}
            self.assertEqual(is_signed("stripe", delivery(b"{}", headers), "s"), valid)

    def test_signature_is_valid_for_five_minutes(self) -> None:
        for name in ("slack", "standard", "stripe"):
            scheme = SCHEMES[name][0]
            headers = scheme.sign(delivery(b"{}"), "c2VjcmV0", NOW)
            for later, valid in (
                (-LEEWAY - 1, False),
                (-LEEWAY, True),
                (MAX_AGE + LEEWAY, True),
                (MAX_AGE + LEEWAY + 1, False),
            ):
                problem = scheme.refuses(delivery(b"", headers).header, NOW + later)
                self.assertEqual(not problem, valid, (name, later, problem))
        self.assertEqual(problem, "signed at 1800000000, but it is 1800000361 here; compare the clocks")

    def test_missing_and_malformed_headers_are_refused(self) -> None:
        for name, headers, problem in (
            ("github", {}, "no signature in x-hub-signature-256"),
            ("github", {b"x-hub-signature-256": b"sha1=00"}, "no signature in x-hub-signature-256"),
            ("github", {b"x-hub-signature-256": b"sha256="}, "no signature in x-hub-signature-256"),
            ("slack", {b"x-slack-signature": b"v0=00"}, "no time in x-slack-request-timestamp"),
            ("stripe", {b"stripe-signature": b"v1=00"}, "no time in stripe-signature"),
            ("stripe", {b"stripe-signature": b"t=-1,v1=00"}, "no time in stripe-signature"),
            ("stripe", {b"stripe-signature": b"t=%b,v1=00" % (b"9" * 5000)}, "no time in stripe-signature"),
        ):
            request = delivery(b"", headers)
            self.assertEqual(scheme_of(name, request.header).refuses(request.header, NOW), problem)

    def test_twilio_signs_no_other_body_than_announced(self) -> None:
        # The signature of a request without a body, with which a body is sent.
        (twilio,) = SCHEMES["twilio"]
        headers = twilio.sign(delivery(b""), "12345", NOW)
        self.assertTrue(is_signed("twilio", delivery(b"", headers), "12345"))
        for body in (b"{}", b"x=1"):
            self.assertFalse(is_signed("twilio", delivery(body, headers), "12345"))
        form = delivery(b"x" * (MAX_FORM + 1), {**headers, **FORM})
        self.assertFalse(is_signed("twilio", form, "12345"))
        self.assertRaises(ValueError, twilio.sign, delivery(b"{}"), "12345", NOW)


class AnswerTests(SynchronousTestCase):
    def test_slack_gets_its_challenge(self) -> None:
        body = b'{"token": "t", "challenge": "3eZbrw1a", "type": "url_verification"}'
        found = answer("slack", delivery(body))
        self.assertEqual(found.body, b"3eZbrw1a")
        self.assertIn(b"Content-Type: text/plain", found.lines)

    def test_standard_webhooks_get_a_proof(self) -> None:
        # The example in spec/extensions/endpoint-verification.md of Standard Webhooks.
        headers = {b"webhook-challenge": b"0njH7N3kV5eXPB+/eh+eoA2Ahvz2JgNp0iC/BLOl6yM="}
        found = answer_challenge("standard", delivery(b"", headers).header, ["whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"])
        line = b"webhook-challenge-response: v1,2WoO4Z1kjgoudcvk4PX/8LDD6FNJDEUHMtYqZpNx/FA="
        self.assertEqual(found, Answer(lines=(line,)))

    def test_other_requests_go_to_the_service(self) -> None:
        for name, body in (
            ("slack", b'{"type": "event_callback", "text": "url_verification"}'),
            ("slack", b"text=url_verification"),
            ("slack", b'{"type": "url_verification", "challenge": 1}'),
            ("standard", b"{}"),
            ("github", b'{"challenge": "c", "type": "url_verification"}'),
        ):
            self.assertIsNone(answer(name, delivery(body)))
