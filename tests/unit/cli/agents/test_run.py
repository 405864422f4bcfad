from __future__ import annotations

import sys
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from pico.client.embedded import expose
from pico.errors import ConfigError
from tests.unit.cli.invoking import invoke

ADVICE = "further packages; in the directory with Pico's source, run: pip install '.[run]'"


class NameTests(SynchronousTestCase):
    def test_name_that_does_not_fit_into_a_link_is_refused(self) -> None:
        outcome = invoke("run", "main:app", "--name", "My_API")
        self.assertEqual(outcome.status, 2)
        self.assertIn("--name: 'My_API' does not fit into a web address; use 'my-api'", outcome.stderr)


class MissingPackageTests(SynchronousTestCase):
    def test_command_says_how_to_install_each_missing_package(self) -> None:
        for package, flags in (("uvicorn", []), ("a2wsgi", []), ("watchfiles", ["--reload"])):
            with mock.patch.dict(sys.modules, {package: None}):
                outcome = invoke("run", "main:app", *flags)
            self.assertEqual((outcome.status, outcome.stdout), (1, ""), package)
            self.assertIn(ADVICE, outcome.stderr)

    def test_function_says_how_to_install_a_missing_package(self) -> None:
        with mock.patch.dict(sys.modules, {"uvicorn": None}):
            sys.modules.pop("pico.agent.apps.asgi", None)
            with self.assertRaises(ConfigError) as caught, expose(lambda scope: None, server="localhost"):
                pass
        self.assertIn(ADVICE, str(caught.exception))
