"""Keeps the tests away from the login, the settings and the state of the person who runs them.

Importing :mod:`tests` gives the process an empty home directory, whichever program runs the tests. For root, that also
moves the default state directory away from ``/var/lib/pico``.
"""

from __future__ import annotations

import atexit
import os
import shutil
import site
import tempfile

#: The environment with which the tests were started. Package managers and Git need it to find their settings.
USER_ENVIRONMENT = dict(os.environ)

#: Marks the processes that tests start. They keep the environment which the test has chosen for them.
ISOLATED = "TESTS_ARE_ISOLATED"

_HOMES = ("HOME", "USERPROFILE", "APPDATA", "LOCALAPPDATA")

#: Besides those that begin with ``PICO_``, these variables lead Pico to a user's files.
_PLACES = ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "STATE_DIRECTORY", "CREDENTIALS_DIRECTORY", "SUDO_USER")


def use_empty_home() -> None:
    """Replace the home directory with a temporary one, and remove Pico's settings from the environment."""
    if ISOLATED in os.environ:
        return
    home = tempfile.mkdtemp(prefix="pico-home-")
    atexit.register(shutil.rmtree, home, ignore_errors=True)
    for name in list(os.environ):
        if name.startswith("PICO_") or name in _PLACES:
            del os.environ[name]
    # Child processes still need the packages from "pip install --user".
    os.environ["PYTHONUSERBASE"] = site.getuserbase()
    os.environ.update(dict.fromkeys(_HOMES, home))
    os.environ[ISOLATED] = "1"
