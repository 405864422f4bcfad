"""Manifests, versions, and signatures from the real ``ssh-keygen``."""

from __future__ import annotations

import hashlib
import json
import tempfile
from base64 import b64decode, b64encode
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.releases import BadRelease, Manifest, ReleaseFile, ReleaseKey, signers, verify, version_key
from tests.signing import Signer, ssh_keygen

RELEASE = Manifest("0.3.1", {"pico-linux-amd64.tar.gz": ReleaseFile(5, "a" * 64)})
DATA = RELEASE.format()


def strings(*items):
    return b"".join(len(each).to_bytes(4) + each for each in items)


def armored(blob):
    return b"-----BEGIN SSH SIGNATURE-----\n" + b64encode(blob) + b"\n-----END SSH SIGNATURE-----\n"


def sign_like_hardware(kind):
    """Return a public key, and the signature of ``DATA`` that a security key would make with it."""
    fields = (b"pico-release", b"", b"sha512")
    message = b"SSHSIG" + strings(*fields, hashlib.sha512(DATA).digest())
    flags_and_counter = b"\x01\x00\x00\x00\x07"
    signed = hashlib.sha256(b"ssh:").digest() + flags_and_counter + hashlib.sha256(message).digest()
    if b"ed25519" in kind:
        key = ed25519.Ed25519PrivateKey.generate()
        public, value = [key.public_key().public_bytes_raw()], key.sign(signed)
    else:
        key = ec.generate_private_key(ec.SECP256R1())
        public = [b"nistp256", key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)]
        numbers = decode_dss_signature(key.sign(signed, ec.ECDSA(SHA256())))
        value = strings(*(each.to_bytes(each.bit_length() // 8 + 1) for each in numbers))
    blob = strings(kind, *public, b"ssh:")
    signature = b"SSHSIG\0\0\0\1" + strings(blob, *fields, strings(kind, value) + flags_and_counter)
    return f"{kind.decode()} {b64encode(blob).decode()}", armored(signature)


class SignatureTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.signer = Signer(self.directory / "key")
        self.key = ReleaseKey.parse(self.signer.public)

    def test_signature_of_each_kind_of_key_is_accepted_and_has_the_fingerprint_that_ssh_keygen_shows(self):
        for signer in (self.signer, Signer(self.directory / "other", "ecdsa")):
            key = ReleaseKey.parse(signer.public)
            self.assertEqual(verify(DATA, signer.sign(DATA), [self.key, key]), RELEASE)
            self.assertIn(f" {key.fingerprint} ", ssh_keygen("-l", "-f", signer.path).decode())
            self.assertEqual(f"{key.format()} release key", signer.public)

    def test_signature_of_a_hardware_key_that_ssh_keygen_accepts_is_accepted(self):
        for kind in (b"sk-ssh-ed25519@openssh.com", b"sk-ecdsa-sha2-nistp256@openssh.com"):
            public, signature = sign_like_hardware(kind)
            (path := self.directory / "signature").write_bytes(signature)
            ssh_keygen("-Y", "check-novalidate", "-n", "pico-release", "-s", path, data=DATA)
            self.assertEqual(verify(DATA, signature, [ReleaseKey.parse(public)]), RELEASE)
            self.assertRaises(BadRelease, signers, DATA + b" ", signature)

    def test_one_of_several_signatures_is_enough(self):
        others = Signer(self.directory / "other"), Signer(self.directory / "unsupported", "rsa")
        signatures = b"".join(each.sign(DATA) for each in (*others, self.signer))
        self.assertEqual(verify(DATA, signatures, [self.key]), RELEASE)

    def test_other_signatures_are_refused_with_the_reason(self):
        for signature, reason in (
            (b"", "is not a signature"),
            (self.signer.sign(DATA + b" "), "was changed after it was signed"),
            (self.signer.sign(DATA, "git"), "for another purpose"),
            (Signer(self.directory / "other").sign(DATA), "not among the update keys"),
            (Signer(self.directory / "rsa", "rsa").sign(DATA), "unsupported type of key"),
        ):
            self.assertIn(reason, str(self.assertRaises(BadRelease, verify, DATA, signature, [self.key])))

    def test_every_changed_or_missing_byte_of_a_signature_is_noticed(self):
        blob = b64decode(b"".join(self.signer.sign(DATA).splitlines()[1:-1]))
        for place in range(len(blob)):
            for changed in (blob[:place], blob[:place] + bytes([blob[place] ^ 1]) + blob[place + 1 :]):
                self.assertRaises(BadRelease, verify, DATA, armored(changed), [self.key])

    def test_text_that_is_not_one_public_key_is_refused_and_not_repeated(self):
        kind, encoded, *_ = self.signer.public.split()
        private, twice = self.signer.path.read_text(), f"{self.signer.public}\n{self.signer.public}"
        for text in ("", encoded, f"{kind} {encoded[:-4]}", f"ssh-rsa {encoded}", private, twice):
            self.assertNotIn(encoded[:20], str(self.assertRaises(ValueError, ReleaseKey.parse, text)))


class ManifestTests(SynchronousTestCase):
    def test_versions_are_ordered_by_their_numbers_and_stages(self):
        versions = ["0.2.0", "0.3.0.dev1", "0.3.0a1", "0.3.0rc1.dev2", "0.3.0rc1", "0.3.0", "0.10.0", "1.0.0"]
        self.assertEqual(sorted(set(versions), key=version_key), versions)

    def test_other_spellings_of_a_version_are_refused(self):
        for text in ("", "0.3", "0.03.1", "v0.3.1", "0.3.1\n", "0.3.1/..", "\N{ARABIC-INDIC DIGIT ONE}.0.0"):
            self.assertRaises(BadRelease, version_key, text)

    def test_unknown_fields_are_ignored(self):
        self.assertEqual(Manifest.parse(json.dumps({**json.loads(DATA), "new": 1}).encode()), RELEASE)

    def test_byte_order_mark_is_accepted(self):
        self.assertEqual(Manifest.parse(b"\xef\xbb\xbf" + DATA), RELEASE)

    def test_damaged_manifests_are_refused(self):
        changes = ((b"0.3.1", b".."), (b"pico-", b"../"), (b" 5", b" -5"), (b"aa", b"A"), (b"\n", b" " * 20_000))
        for old, new in (*changes, (DATA, b"\xff")):
            self.assertRaises(BadRelease, Manifest.parse, DATA.replace(old, new, 1))
