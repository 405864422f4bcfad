"""Tests for :mod:`pico.node.tokens.verify`."""

from __future__ import annotations

import hmac
import json
from collections.abc import Sequence
from math import inf
from typing import Any

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st
from jwt import get_algorithm_by_name
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import RemoteProtocolError
from pico.node.tokens.keys import Key, parse_key_set, public_key, secret_key
from pico.node.tokens.verify import (
    DEFAULT_RIGHTS,
    LEEWAY,
    MAX_TOKEN,
    Endpoints,
    Right,
    Token,
    TokenPolicy,
    UnknownKey,
    verify_token,
)
from tests.unit.node.tokens.signed_tokens import CLAIMS, NOW, PRIVATE, SECRET, jwk_of, pem_of, segment, sign

KEYS = [secret_key(SECRET), public_key(pem_of("RS"))]
ANY = TokenPolicy()


class VerifyCase(SynchronousTestCase):
    def verify(self, token: bytes, keys: Sequence[Key] = KEYS, policy: TokenPolicy = ANY) -> Token:
        return verify_token(token, keys, policy, NOW)

    def grant(self, claims: object, policy: TokenPolicy = ANY) -> Token:
        return self.verify(sign(claims), policy=policy)

    def refusal(self, token: bytes, keys: Sequence[Key] = KEYS, policy: TokenPolicy = ANY) -> RemoteProtocolError:
        refused: RemoteProtocolError = self.assertRaises(RemoteProtocolError, self.verify, token, keys, policy)
        return refused


class SignatureTests(VerifyCase):
    def test_every_algorithm_is_verified(self) -> None:
        for algorithm, name in [
            *((each, SECRET) for each in ("HS256", "HS384", "HS512")),
            *((each, "RS") for each in ("RS256", "RS384", "RS512")),
            *((each, each) for each in ("ES256", "ES384", "ES512", "EdDSA")),
        ]:
            key = secret_key(SECRET) if name == SECRET else public_key(pem_of(name))
            token = sign(CLAIMS, algorithm, name)
            self.assertEqual(self.verify(token, [key]).subject, "customer", algorithm)
            head, _, signature = token.rpartition(b".")
            swapped = head + b"." + segment(bytes(len(signature) * 3 // 4))
            for forged in (swapped, swapped[:-4], head + b".", head + b".AA"):
                self.assertIn("its signature is not from", self.refusal(forged, [key]).detail, algorithm)

    def test_ed25519_has_two_names(self) -> None:
        # PyJWT signs only with the older one.
        signed = segment(b'{"alg":"Ed25519","kid":null}') + b"." + segment(json.dumps(CLAIMS).encode())
        token = signed + b"." + segment(get_algorithm_by_name("EdDSA").sign(signed, PRIVATE["EdDSA"]))
        self.assertEqual(self.verify(token, [public_key(pem_of("EdDSA"))]).subject, "customer")

    def test_each_configured_key_is_tried(self) -> None:
        keys = [secret_key("other" * 10), secret_key(SECRET), public_key(pem_of("RS"))]
        self.assertEqual(self.verify(sign(), keys).subject, "customer")
        self.assertEqual(self.verify(sign(CLAIMS, "RS256", "RS", kid="any"), keys).subject, "customer")

    def test_public_key_is_never_used_as_a_secret(self) -> None:
        # PyJWT refuses to sign such a token.
        header = segment(b'{"alg":"HS256"}') + b"." + segment(json.dumps(CLAIMS).encode())
        forged = header + b"." + segment(hmac.digest(pem_of("RS").encode(), header, "sha256"))
        self.assertIn("alg in its header is 'HS256'", self.refusal(forged, [public_key(pem_of("RS"))]).detail)
        self.assertIn("signature", self.refusal(forged).detail)

    def test_other_algorithms_are_refused(self) -> None:
        payload = segment(json.dumps(CLAIMS).encode())
        algorithms: list[object] = [None, 5, [], {}, ["HS256"]]
        for algorithm in ("none", "None", "", "hs256", "PS256", "ES256K", *algorithms):
            token = segment(json.dumps({"alg": algorithm}).encode()) + b"." + payload + b"."
            detail = "alg in its header" if isinstance(algorithm, str) else "at `$.alg`"
            self.assertIn(detail, self.refusal(token).detail)
        self.assertIn("alg", self.refusal(segment(b"{}") + b"." + payload + b".").detail)

    def test_key_of_a_set_is_chosen_by_its_id(self) -> None:
        entries = [jwk_of("RS", kid="a"), jwk_of("ES256", kid="b")]
        keys = parse_key_set(json.dumps({"keys": entries}).encode())
        self.assertEqual(self.verify(sign(CLAIMS, "RS256", "RS", kid="a"), keys).subject, "customer")
        self.assertEqual(self.verify(sign(CLAIMS, "RS256", "RS"), keys[:1]).subject, "customer")
        for token, detail in [
            (sign(CLAIMS, "RS256", "RS", kid="b"), "alg in its header is 'RS256'; must be ES256"),
            (sign(CLAIMS, "RS256", "RS"), "no kid"),
            (sign(CLAIMS, "HS256", SECRET, kid="a"), "must be RS256 or RS384 or RS512"),
        ]:
            self.assertIn(detail, self.refusal(token, keys).detail)
        for kid in ("c", "../../dev/null", "a' OR 1=1", "\0", "k" * 1000):
            refused = self.refusal(sign(CLAIMS, "RS256", "RS", kid=kid), keys)
            self.assertIsInstance(refused, UnknownKey)
            self.assertLess(len(refused.detail), 600)

    def test_malformed_tokens_are_refused(self) -> None:
        good = sign()
        header, payload, signature = good.split(b".")
        deep = b"[" * 4000
        for token in (
            b"",
            b".",
            b"..",
            b"....",
            b"\xff\x00",
            "ü.ü.ü".encode(),
            header,
            header + b"." + payload,
            good + b".x",
            good + b"\n",
            b" " + good,
            header + b".." + signature,
            segment(deep) + b"." + payload + b"." + signature,
            segment(b'{"alg":"HS256","x":' + deep) + b"." + payload + b"." + signature,
            segment(b"[]") + b"." + payload + b"." + signature,
            segment(b'{"alg":"HS256","kid":5}') + b"." + payload + b"." + signature,
            segment(b'{"alg":"HS256","crit":["exp"],"exp":1}') + b"." + payload + b"." + signature,
            segment(b'{"alg":"HS256","crit":["b64"],"b64":false}') + b".." + signature,
        ):
            refused = self.refusal(token)
            self.assertEqual((refused.code, refused.reason), (401, "invalid token"), token)

    def test_large_tokens_are_refused_unread(self) -> None:
        pico = {"endpoints": ["e" * 100 for _ in range(58)]}
        self.assertLess(len(sign({"pico": pico})), MAX_TOKEN)
        self.verify(sign({"pico": pico}))
        self.assertIn("must have at most 8192", self.refusal(sign({"pico": pico, "x": "x" * 300})).detail)

    @settings(derandomize=True, deadline=None)
    @given(st.binary(max_size=200))
    def test_any_bytes_are_refused(self, data: bytes) -> None:
        self.refusal(data)


class ClaimTests(VerifyCase):
    def test_token_is_read(self) -> None:
        claims = {
            "sub": "customer-1",
            "jti": "42",
            "exp": NOW + 60,
            "pico": {"endpoints": ["a", "b-*"], "tenant": "t", "rights": ["serve", "later"]},
        }
        token = self.grant(claims)
        self.assertEqual((token.subject, token.id, token.expires), ("customer-1", "42", NOW + 60))
        self.assertEqual((token.tenant, token.rights), ("t", frozenset({Right.SERVE})))
        assert token.endpoints is not None
        self.assertEqual(token.endpoints.names, ("a", "b-*"))

    def test_token_without_rights_may_serve_and_connect(self) -> None:
        self.assertEqual(self.grant(CLAIMS).rights, {Right.SERVE, Right.CONNECT})
        self.assertEqual(self.grant(CLAIMS).rights, DEFAULT_RIGHTS)
        self.assertEqual(self.grant({"pico": {"rights": []}}).rights, frozenset())
        self.assertEqual(self.grant({}, TokenPolicy(allow_unscoped=True)).rights, {*DEFAULT_RIGHTS, Right.STATUS})

    def test_endpoints_come_from_either_claim(self) -> None:
        unscoped = TokenPolicy(allow_unscoped=True)
        for claims, strict, lenient in [
            ({"pico": {"endpoints": ["a"]}}, ("a",), ("a",)),
            ({"piko": {"endpoints": ["a"]}}, ("a",), ("a",)),
            ({"pico": {"endpoints": ["a"]}, "piko": {"endpoints": ["b"]}}, ("a",), ("a",)),
            ({"pico": {"tenant": "t"}, "piko": {"endpoints": ["b"]}}, ("b",), ("b",)),
            ({"pico": {"endpoints": []}, "piko": {"endpoints": ["b"]}}, (), ()),
            ({"pico": {"endpoints": []}}, (), ()),
            ({"piko": {"endpoints": []}}, (), None),
            ({"piko": {"endpoints": None}}, (), None),
            ({"piko": {}}, (), None),
            ({}, (), None),
        ]:
            found = [self.grant(claims, policy).endpoints for policy in (ANY, unscoped)]
            self.assertEqual([each and each.names for each in found], [strict, lenient], claims)

    def test_times_are_checked(self) -> None:
        for claims, reason, detail in [
            ({"exp": NOW}, "expired token", "exp was 1s ago"),
            ({"exp": NOW - 3600}, "expired token", "exp was 1h ago"),
            ({"exp": -1e300}, "expired token", "exp"),
            ({"nbf": NOW + LEEWAY + 1}, "invalid token", "nbf is 31s in the future"),
            ({"iat": NOW + 3600}, "invalid token", "iat is 1h in the future"),
        ]:
            refused = self.refusal(sign(claims))
            self.assertEqual(refused.reason, reason, claims)
            self.assertIn(detail, refused.detail)
        for name, time in (("exp", NOW + 0.5), ("exp", 1e300), ("exp", None), ("nbf", NOW + LEEWAY), ("iat", NOW)):
            self.grant({name: time})

    def test_audience_and_issuer_are_checked_if_required(self) -> None:
        policy = TokenPolicy(audience="pico", issuer="https://issuer")
        for claims, detail in [
            ({"iss": "https://issuer"}, "aud must contain 'pico'"),
            ({"iss": "https://issuer", "aud": "pico2"}, "aud must contain 'pico'"),
            ({"iss": "https://issuer", "aud": []}, "aud must contain 'pico'"),
            ({"aud": "pico"}, "iss must be 'https://issuer'"),
            ({"aud": "pico", "iss": "https://issuer/"}, "iss must be 'https://issuer'"),
        ]:
            self.assertIn(detail, self.refusal(sign(claims), policy=policy).detail)
            self.grant(claims)
        for audience in ("pico", ["other", "pico"]):
            self.grant({"aud": audience, "iss": "https://issuer"}, policy)

    def test_slash_after_a_host_is_no_other_audience(self) -> None:
        for required in ("https://a", "https://a/"):
            for audience in ("https://a", "https://a/"):
                self.grant({"aud": audience}, TokenPolicy(audience=required))
            for audience in ("https://a/b", "https://a//", "https://a/?", "https://b/"):
                self.refusal(sign({"aud": audience}), policy=TokenPolicy(audience=required))
        self.refusal(sign({"aud": "https://a/b/"}), policy=TokenPolicy(audience="https://a/b"))

    def test_revoked_tokens_are_refused(self) -> None:
        policy = TokenPolicy(revoked=frozenset({"42", "customer-2"}))
        for claims in ({"jti": "42"}, {"sub": "customer-2", "jti": "1"}):
            self.assertIn("revoked", self.refusal(sign(claims), policy=policy).detail)
        self.grant({"sub": "customer-1"}, policy)
        self.grant({}, policy)

    def test_malformed_claims_are_named(self) -> None:
        cases: list[tuple[Any, str]] = [
            ([], "object"),
            ({"exp": "tomorrow"}, "$.exp"),
            ({"exp": True}, "$.exp"),
            ({"exp": inf}, "malformed"),
            ({"sub": 5}, "$.sub"),
            ({"pico": []}, "$.pico"),
            ({"pico": {"endpoints": "e"}}, "$.pico.endpoints"),
            ({"piko": {"endpoints": [5]}}, "$.piko.endpoints[0]"),
            ({"pico": {"rights": "serve"}}, "$.pico.rights"),
            ({"pico": {"tenant": "a/b"}}, "pico.tenant"),
            ({"pico": {"tenant": "a\n"}}, "pico.tenant"),
            ({"pico": {"tenant": "\N{SNOWMAN}" * 86}}, "pico.tenant"),
        ]
        for claims, detail in cases:
            refused = self.refusal(sign(claims))
            self.assertEqual(refused.reason, "invalid token")
            self.assertIn(detail, refused.detail)

    def test_deeply_nested_claims_are_refused(self) -> None:
        # The depth that Python can decode depends on its version and its build.
        nested = b'{"x":' + b"[" * 2500 + b"]" * 2500 + b"}"
        try:
            readable = bool(msgspec.json.decode(nested))
        except RecursionError:
            readable = False
        for text, accepted in (
            (b'{"x":' + b"[" * 5000, False),
            (nested, readable),
        ):
            signed = segment(b'{"alg":"HS256"}') + b"." + segment(text)
            token = signed + b"." + segment(hmac.digest(SECRET.encode(), signed, "sha256"))
            self.assertLess(len(token), MAX_TOKEN)
            if accepted:
                self.verify(token)
            else:
                self.assertIn("its claims are malformed", self.refusal(token).detail)

    def test_only_signed_tokens_are_explained(self) -> None:
        expired = sign({"exp": 1}, key="x" * 32)
        self.assertEqual(self.refusal(expired).reason, "invalid token")


class EndpointsTests(SynchronousTestCase):
    def test_names_and_patterns(self) -> None:
        endpoints = Endpoints(["a", "customer1-*", "*.x.*", "E"])
        for name in ("a", "customer1-", "customer1-api", ".x.", "b.x.c", "E", "customer1-*"):
            self.assertIn(name, endpoints)
        for name in ("", "A", "ab", "customer1", "customer10-api", "customer2-api", "xcustomer1-a", "x.", "e"):
            self.assertNotIn(name, endpoints)
        self.assertIn("line\nbreak", Endpoints(["*"]))
        self.assertNotIn("", Endpoints([]))

    def test_other_characters_match_themselves(self) -> None:
        endpoints = Endpoints(["[ab]?.+*"])
        self.assertIn("[ab]?.+", endpoints)
        self.assertNotIn("a?.+", endpoints)

    def test_many_stars_take_linear_time(self) -> None:
        self.assertNotIn("a" * 255, Endpoints(["a*" * 100 + "b"]))
