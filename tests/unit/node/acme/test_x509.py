"""Tests for :mod:`pico.node.acme.messages`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from hashlib import sha256

import trustme
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import ObjectIdentifier, UnrecognizedExtension
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.net.tls_endpoint import hosts_of
from pico.node.acme.messages import (
    Challenge,
    check_chain,
    leaf_of,
    make_alpn_certificate,
    make_key,
    make_request,
    renewal_time,
)
from tests.unit.node.acme.memory_authority import issue


class CertificateTests(SynchronousTestCase):
    def test_certificate_for_tls_alpn_has_the_digest_of_the_key_authorization(self) -> None:
        files = make_alpn_certificate(Challenge("tls-alpn-01", "a.example", "t", "t.key"))
        leaf = leaf_of(files.chain)
        extension = leaf.extensions.get_extension_for_oid(ObjectIdentifier("1.3.6.1.5.5.7.1.31"))
        assert isinstance(extension.value, UnrecognizedExtension)
        self.assertTrue(extension.critical)
        self.assertEqual(extension.value.value, b"\x04\x20" + sha256(b"t.key").digest())
        self.assertEqual(hosts_of(leaf), ["a.example"])
        self.assertEqual(load_pem_private_key(files.key, None).public_key(), leaf.public_key())

    def test_certificate_with_a_short_life_is_renewed_halfway(self) -> None:
        for days, earliest, latest in ((6, 0.45, 0.5), (47, 0.65, 0.7), (90, 0.65, 0.7)):
            begin, lifetime = datetime(2026, 1, 1, tzinfo=UTC), timedelta(days=days)
            issued = trustme.CA().issue_cert("a.example", not_before=begin, not_after=begin + lifetime)
            chosen = renewal_time(leaf_of(issued.cert_chain_pems[0].bytes()), None) - begin.timestamp()
            self.assertTrue(earliest <= chosen / lifetime.total_seconds() <= latest, (days, chosen))

    def test_chain_must_be_for_the_key_and_the_names_that_were_ordered(self) -> None:
        key = make_key()
        chain = issue(make_request(key, ["a.example", "*.B.example"]))
        check_chain(chain, key, ["*.b.example", "A.example"])
        for content, other, names, reason in (
            (chain, key, ["a.example", "c.example"], "without c.example"),
            (chain, make_key(), ["a.example"], "for another key"),
            (b"", key, [], "no certificate"),
            (b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", key, [], "no certificate"),
        ):
            with self.assertRaisesRegex(PicoError, reason):
                check_chain(content, other, names)
