from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.options import PREFIX, settings_in
from pico.config.kinds import Kind, parse_hours
from pico.wire.releases import ReleaseKey

A, B = (
    Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    for _ in range(2)
)


class UpdateKeyTests(SynchronousTestCase):
    def test_comma_separates_keys_but_not_the_words_of_a_comment(self):
        rows = {
            f"{A} Doe, Jane": (f"{A} Doe, Jane",),
            f"{A} Doe, Jane,{B}": (f"{A} Doe, Jane", B),
            f"{A}, {B},": (A, B),
            "": (),
        }
        for text, expected in rows.items():
            self.assertEqual(Kind.UPDATE_KEYS.parse(text), expected)

    def test_second_key_never_becomes_a_comment(self):
        for text in (f"{A} {B}", f"{A} ops@desk {B} spare", f"{A} ops, {B.split()[1]}"):
            self.assertIn("repeat the flag", str(self.assertRaises(ValueError, Kind.UPDATE_KEYS.parse, text)))
            self.assertRaises(ValueError, ReleaseKey.parse, text)

    def test_mistyped_value_of_a_repeated_flag_is_refused(self):
        flags = settings_in({f"{PREFIX}update_key": (f"{A} ops", "spare.pub")})
        self.assertRaises(ValueError, Kind.UPDATE_KEYS.parse, flags["update_key"])


class UpdateWindowTests(SynchronousTestCase):
    def test_window_may_end_at_24(self):
        self.assertEqual(parse_hours("22:00-24:00"), (1320, 1440))
        for text in ("22:00-24:01", "24:00-02:00", "00:00-24:00"):
            self.assertRaises(ValueError, parse_hours, text)
