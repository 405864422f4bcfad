"""Tests for :mod:`tests.home`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.home import ISOLATED
from tests.repository.source import ROOT

_PROGRAM = """
import json, os, tests
from pico.config.directories import configuration_directory, state_directory
places = [configuration_directory(os.environ, os.path.exists), state_directory(os.environ, os.path.exists)[0]]
print(json.dumps([dict(os.environ), places]))
"""

_USER = {
    "HOME": "/root",
    "XDG_CONFIG_HOME": "/real",
    "XDG_STATE_HOME": "/real",
    "STATE_DIRECTORY": "/real",
    "PICO_CONFIG__PATH": "/real",
}


def _import_tests(environment):
    return json.loads(subprocess.check_output([sys.executable, "-c", _PROGRAM], cwd=ROOT, env=environment))


class HomeTests(SynchronousTestCase):
    def test_tests_get_a_temporary_home_and_none_of_the_settings_of_the_user(self):
        environment = {**os.environ, **_USER}
        del environment[ISOLATED]
        seen, places = _import_tests(environment)
        self.assertNotIn("/real", seen.values())
        self.assertEqual([place for place in places if not Path(place).is_relative_to(seen["HOME"])], [])
        self.assertFalse(Path(seen["HOME"]).exists())

    def test_program_that_a_test_starts_keeps_its_environment(self):
        seen, _ = _import_tests({**os.environ, **_USER})
        self.assertLessEqual(_USER.items(), seen.items())
