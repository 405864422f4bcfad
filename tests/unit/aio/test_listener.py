from __future__ import annotations

import asyncio
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from pico.aio import listen
from pico.errors import ConfigError

PROGRAM = """
import sys
import pico.aio
pico.aio.listen("e", server="localhost")
sys.exit("twisted" in sys.modules)
"""


class ListenTests(SynchronousTestCase):
    def test_twisted_is_not_loaded_without_access_rules(self) -> None:
        self.assertEqual(subprocess.run([sys.executable, "-c", PROGRAM], check=False).returncode, 0)

    def test_rules_that_cannot_be_used_are_refused(self) -> None:
        for rules, reason in (({"allow": "anyone"}, "'anyone' is not an IP address"), ({"login": "ada"}, "'ada'")):
            with self.assertRaises(ConfigError) as caught:
                listen("e", server="localhost", **rules)
            self.assertIn(reason, str(caught.exception))

    def test_error_of_the_function_for_tokens_is_raised(self) -> None:
        def fail() -> str:
            raise LookupError("no token")

        with self.assertRaises(LookupError):
            asyncio.run(listen("e", server="localhost", token=fail, password="otter").start())
