"""Tests for :mod:`pico.net.certificate_files`."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import cast

import trustme
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
    pkcs7,
    pkcs12,
)
from cryptography.x509 import load_pem_x509_certificates
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from pico.errors import ConfigError
from pico.net.certificate_files import explain_gap, read_certificates, read_key_pair
from tests.unit.net.tls import Authority


class CertificateFileTests(SynchronousTestCase):
    authority = trustme.CA()
    issued = authority.create_child_ca().issue_cert("a.org")

    def setUp(self) -> None:
        self.folder = Path(self.mktemp())
        self.folder.mkdir()
        self.pems = [each.bytes() for each in self.issued.cert_chain_pems]
        self.chain = load_pem_x509_certificates(b"".join(self.pems))
        self.key = cast(EllipticCurvePrivateKey, load_pem_private_key(self.issued.private_key_pem.bytes(), None))
        self.cert_path = self.write("a.crt", b"".join(self.pems))
        self.key_path = self.write("a.key", self.issued.private_key_pem.bytes())

    def write(self, name: str, data: bytes) -> str:
        (self.folder / name).write_bytes(data)
        return str(self.folder / name)

    def test_files_that_cannot_be_used_are_repaired_by_the_command_in_the_message(self) -> None:
        openssl = shutil.which("openssl")
        if openssl is None:
            raise SkipTest("needs openssl")
        cert, key, der, pkcs8 = self.cert_path, self.key_path, Encoding.DER, PrivateFormat.PKCS8
        both = pkcs12.serialize_key_and_certificates(None, self.key, self.chain[0], self.chain[1:], NoEncryption())
        locked = self.key.private_bytes(Encoding.PEM, pkcs8, BestAvailableEncryption(b"secret"))
        bare = self.key.private_bytes(der, pkcs8, NoEncryption())
        for setting, name, data, problem in (
            ("cert", "der", self.chain[0].public_bytes(der), "is in DER format"),
            ("cert", "p7b", pkcs7.serialize_certificates(self.chain[:1], Encoding.PEM), "is in PKCS#7 format"),
            ("cert", "pfx", both, "is in PKCS#12 format"),
            ("cert", "order.pem", b"".join(self.pems[::-1]), "begins with another certificate than"),
            ("key", "key.der", bare, "is in DER format"),
            ("key", "pfx", both, "is in PKCS#12 format"),
            ("key", "locked.key", locked, "is protected by a password"),
        ):
            path = self.write(name, data)
            files = (path, key) if setting == "cert" else (cert, path)
            message = str(self.assertRaises(ConfigError, read_key_pair, *files, "tls"))
            self.assertTrue(message.startswith(f"tls.{setting}: {path} {problem}"), message)
            command = f"openssl{message.partition(': openssl')[2]}"
            made = command.rpartition(" ")[2]
            # Without a terminal, openssl cannot ask for a password.
            command = command.replace("pkey -in", "pkey -passin pass:secret -in")
            if name == "pfx":
                command = command.replace("-in", "-passin pass: -in")
            done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 0, f"{command}: {done.stderr}")
            pair = read_key_pair(*((made, key) if setting == "cert" else (cert, made)), "tls")
            self.assertEqual(pair.chain[0], self.chain[0])

    def test_files_with_something_else_are_refused(self) -> None:
        other = self.write("b.key", self.authority.issue_cert("b.org").private_key_pem.bytes())
        for cert, key, message in (
            (self.key_path, self.key_path, f"tls.cert: {self.key_path} has no certificate in PEM format"),
            (self.cert_path, self.cert_path, f"tls.key: {self.cert_path} has no private key in PEM format"),
            (self.cert_path, other, f"tls.key: {other} is not the private key of {self.cert_path}; "),
            (self.cert_path, "", "tls.key: missing; "),
        ):
            error = self.assertRaises(ConfigError, read_key_pair, cert, key, "tls")
            self.assertTrue(str(error).startswith(message), str(error))

    def test_missing_and_misplaced_issuers_are_named(self) -> None:
        leaf, issuer = self.chain
        root = read_certificates(self.write("root", self.authority.cert_pem.bytes()), "tls")[0]
        for complete in ([leaf, issuer], [leaf, issuer, root], [root]):
            self.assertIsNone(explain_gap(complete, "a.pem"))
        self.assertIsNone(explain_gap([leaf], "a.pem", self.write("known", self.pems[1])))
        unreadable = read_certificates(self.write("old", Authority.make_unreadable(self.pems[0])), "tls")
        self.assertIsNone(explain_gap(unreadable, "a.pem"))
        for chain, problem in (
            ([leaf], f"a.pem lacks the certificate of its issuer, {issuer.subject.rfc4514_string()}; "),
            ([leaf, root], "a.pem lacks the certificate of its issuer, "),
            ([leaf, root, issuer], "a.pem has its certificates in the wrong order"),
        ):
            gap = explain_gap(chain, "a.pem")
            assert gap is not None
            self.assertTrue(gap[0].startswith(problem), gap[0])
