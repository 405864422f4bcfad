"""Which CAs are trusted without any setting."""

from __future__ import annotations

import os
import ssl

from twisted.trial.unittest import SynchronousTestCase

from pico.net.blocking_tls import overlooked_bundle


class WindowsTests(SynchronousTestCase):
    def test_root_of_lets_encrypt_is_trusted_unless_the_user_has_chosen_the_cas(self):
        self.patch(os, "environ", {})
        context = ssl.create_default_context(cafile=overlooked_bundle("win32") or "none")
        self.assertIn("ISRG Root X1", str(context.get_ca_certs()))
        self.patch(os, "environ", {"SSL_CERT_FILE": "own.pem"})
        self.assertEqual(overlooked_bundle("win32"), "")
