"""Tests for ``pico token``."""

from __future__ import annotations

import io
import json
import stat
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.cli.nodes import token as token_commands
from pico.node.tokens.keys import ALGORITHMS
from tests.unit.cli.invoking import Outcome
from tests.unit.cli.invoking import invoke as run_pico
from tests.unit.node.tokens.signed_tokens import CLAIMS, jwk_of, pem_of, sign


def invoke(*arguments: str) -> Outcome:
    return run_pico("token", *arguments)


class TokenTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.name = str(self.folder / "token")
        self.patch(token_commands, "SYSTEM_STATE", str(self.folder / "installed"))

    def issue(self, *arguments: str, key: str = "token.key") -> str:
        result = invoke("issue", f"--key={self.folder / key}", *arguments)
        self.assertEqual((result.status, result.stderr), (0, ""))
        return result.stdout.strip()

    def test_keys_issue_and_inspect_fit_together_for_every_algorithm(self) -> None:
        for algorithm in ALGORITHMS:
            made = invoke("keys", f"{self.name}-{algorithm}", "--algorithm", algorithm)
            self.assertEqual((made.status, made.stderr), (0, ""))
            token = self.issue("--endpoint=e", key=f"token-{algorithm}.key")
            for suffix in ("key",) if algorithm == "HS256" else ("key", "pub"):
                result = invoke("inspect", token, f"--key={self.name}-{algorithm}.{suffix}")
                self.assertEqual((result.status, result.stderr), (0, ""))
                self.assertRegex(result.stdout, r"\nvalid until .* UTC; rights: connect, serve; endpoints: e\n$")

    def test_only_the_owner_can_read_the_signing_key(self) -> None:
        result = invoke("keys", self.name)
        self.assertIn("set it as ecdsa_public_key_file in ", result.stdout)
        for section in ("upstream", "proxy", "admin", "tenants[]"):
            self.assertIn(f" {section}.auth for ", result.stdout)
        self.assertEqual(stat.S_IMODE((self.folder / "token.key").stat().st_mode), 0o600)

    def test_claims_are_shown_without_a_key_but_not_as_valid(self) -> None:
        result = invoke("inspect", sign(CLAIMS, "ES256", "ES256").decode())
        self.assertEqual(json.loads(result.stdout)["claims"], CLAIMS)
        self.assertEqual(result.status, 1)
        # A node on this machine may have a key.
        self.assertRegex(
            result.stderr, "^pico: (not verified, because .*; name the key with --key|invalid token: .*)\n$"
        )

    def test_error_for_a_missing_key_says_that_the_node_must_have_the_key(self) -> None:
        result = invoke("issue", f"--key={self.name}.key", "--endpoint=e")
        self.assertEqual(result.status, 1)
        self.assertRegex(result.stderr, "cannot read .* hmac_secret_key, .* configure the node with it")

    def test_existing_keys_are_not_replaced(self) -> None:
        invoke("keys", self.name)
        before = (self.folder / "token.key").read_text()
        for algorithm in ("ES256", "HS256"):
            again = invoke("keys", self.name, f"--algorithm={algorithm}")
            self.assertEqual(again.status, 1)
            self.assertIn("exists already", again.stderr)
        self.assertEqual((self.folder / "token.key").read_text(), before)

    def test_claims_come_from_flags(self) -> None:
        invoke("keys", self.name)
        flags = ["--subject=s", "--tenant=t", "--right=serve", "--audience=a", "--issuer=i", "--kid=k", "--expires=0"]
        token = self.issue("--endpoint=a", "--endpoint=b-*", *flags)
        result = invoke("inspect", token, f"--key={self.name}.pub", "--audience=a", "--issuer=i")
        text, _, verdict = result.stdout.strip().rpartition("\n")
        found = json.loads(text)
        self.assertEqual(found["header"]["kid"], "k")
        claims = {name: found["claims"][name] for name in ("sub", "iss", "aud", "pico")}
        pico = {"endpoints": ["a", "b-*"], "tenant": "t", "rights": ["serve"]}
        self.assertEqual(claims, {"sub": "s", "iss": "i", "aud": "a", "pico": pico})
        self.assertEqual(verdict, "valid without expiry; rights: serve; endpoints: a, b-*; tenant: t")

    def test_token_for_several_tenants_can_only_connect(self):
        invoke("keys", self.name)
        for flags, claim, shown in (
            (["--tenant=b", "--tenant=a", "--tenant=b"], ["b", "a"], "a, b"),
            (["--all-tenants"], {"all": True}, "all tenants"),
        ):
            result = invoke("inspect", self.issue("--endpoint=db", *flags), f"--key={self.name}.pub")
            text, _, verdict = result.stdout.strip().rpartition("\n")
            self.assertEqual(json.loads(text)["claims"]["pico"]["tenant"], claim)
            self.assertTrue(verdict.endswith(f"rights: connect; endpoints: db; tenant: {shown}"), verdict)
        for flags, problem in (
            (["--all-tenants", "--right=serve"], "can never serve"),
            (["--all-tenants", "--tenant=a"], "use either --tenant or --all-tenants"),
            (["--tenant=a", "--tenant="], "each --tenant needs a name"),
            ([f"--tenant=customer-{number}" for number in range(500)], "name fewer tenants"),
        ):
            result = invoke("issue", f"--key={self.name}.key", "--endpoint=db", *flags)
            self.assertIn(problem, result.stderr)
            self.assertEqual(result.stdout, "")

    def test_empty_tenant_is_pointed_out(self) -> None:
        invoke("keys", self.name)
        issue = ["issue", f"--key={self.name}.key", "--endpoint=a"]
        self.assertIn("not limited to a tenant", invoke(*issue, "--tenant=").stderr)
        self.assertEqual(invoke(*issue).stderr, "")

    def test_refusal_is_explained(self) -> None:
        invoke("keys", self.name)
        token = self.issue("--endpoint=a")
        (self.folder / "other.pub").write_text(pem_of("ES256"))
        for arguments, reason in [
            ([token, f"--key={self.folder / 'other.pub'}"], "invalid token: its signature is not from a key"),
            ([token, f"--key={self.name}.pub", "--audience=x"], "invalid token: aud must contain 'x'"),
            (
                [token, f"--key={self.name}.pub", "--right=status"],
                "not permitted: pico.rights does not contain 'status'",
            ),
            ([token, f"--key={self.name}.pub", "--endpoint=b"], "endpoint not permitted: pico.endpoints does not "),
            (["a.b", f"--key={self.name}.pub"], "this is not a token; to read one from a file: "),
            (["customer1.token", f"--key={self.name}.pub"], "this is not a token; to read one from a file: "),
        ]:
            result = invoke("inspect", *arguments)
            self.assertEqual(result.status, 1)
            self.assertTrue(result.stderr.startswith(f"pico: {reason}"), result.stderr)

    def test_file_may_hold_an_old_and_a_new_key(self) -> None:
        (self.folder / "both.pub").write_text(pem_of("RS") + pem_of("ES256"))
        for name, algorithm in (("RS", "RS256"), ("ES256", "ES256")):
            result = invoke("inspect", sign(CLAIMS, algorithm, name).decode(), f"--key={self.folder / 'both.pub'}")
            self.assertEqual(result.status, 0, result.stderr)

    def test_key_set_of_an_issuer_verifies_a_token(self) -> None:
        keys = self.folder / "keys.json"
        keys.write_text(json.dumps({"keys": [jwk_of("ES256", kid="a")]}))
        for kid, status in (("a", 0), ("b", 1)):
            token = sign(CLAIMS, "ES256", "ES256", kid=kid).decode()
            result = invoke("inspect", token, f"--key={keys}", "--endpoint=e", "--right=serve")
            self.assertEqual(result.status, status, result.stderr)

    def test_token_can_come_from_standard_input(self) -> None:
        invoke("keys", self.name)
        token = self.issue("--endpoint=a")
        # Windows saves text in each of these forms.
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            self.patch(sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{token}\r\n".encode(encoding))))
            result = invoke("inspect", "-", f"--key={self.name}.pub")
            self.assertEqual((result.status, result.stderr), (0, ""), encoding)

    def test_unusable_signing_key_is_explained(self) -> None:
        for text, reason in [
            (pem_of("RS"), "this is a public key"),
            ("-----BEGIN PRIVATE KEY-----\nx\n-----END PRIVATE KEY-----", "cannot be read"),
        ]:
            (self.folder / "bad.key").write_text(text)
            result = invoke("issue", f"--key={self.folder / 'bad.key'}", "--endpoint=e")
            self.assertEqual(result.status, 1)
            self.assertIn(reason, result.stderr)
