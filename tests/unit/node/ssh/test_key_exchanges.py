"""The methods of key exchange that a node offers, which depend on the installed version of cryptography."""

from __future__ import annotations

from cryptography.exceptions import UnsupportedAlgorithm
from twisted.trial.unittest import SynchronousTestCase

from pico.node.ssh.transport import SSHTransport, usable_key_exchanges


class KeyExchangeTests(SynchronousTestCase):
    def test_only_strong_methods_that_conch_lists_are_offered(self) -> None:
        listed = [b"diffie-hellman-group14-sha1", b"ecdh-sha2-nistp256", b"curve25519-sha256"]
        self.assertEqual(usable_key_exchanges(listed), [b"curve25519-sha256", b"ecdh-sha2-nistp256"])

    def test_mlkem_is_offered_exactly_if_the_library_can_perform_it(self) -> None:
        try:
            from cryptography.hazmat.primitives.asymmetric import mlkem

            mlkem.MLKEM768PrivateKey.generate().public_key().encapsulate()
            works = True
        except (ImportError, UnsupportedAlgorithm):
            works = False
        self.assertEqual(b"mlkem768x25519-sha256" in SSHTransport.supportedKeyExchanges, works)
