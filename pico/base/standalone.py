"""Recognizes the standalone program, which brings a Python of its own. ``dev/release/standalone.py`` builds it."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

#: The name of the directory in which the standalone program has Pico and its dependencies.
PACKAGES: Final = "pico-packages"

#: The name of the JSON file beside that directory with the version of each library that the program contains.
VERSIONS: Final = "versions.json"

#: The variable with the pipes to the launcher; see :mod:`pico.agent.update.contract`.
PIPES: Final = "_PICO_LAUNCHER"

#: The variable with the folder of the installation that an agent belongs to; see :mod:`pico.installer.fleets`.
INSTALLATION: Final = "_PICO_INSTALLATION"

_packages = Path(__file__).parents[2]

#: The directory with this version's Python and packages; ``None`` if Pico was installed in another way.
RUNTIME: Final = _packages.parent if _packages.name == PACKAGES else None


def why_not_standalone() -> str:
    """Return how else Pico was installed, as the end of a sentence about an agent; empty for the standalone program."""
    if RUNTIME is not None:
        return ""
    if "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, ("/.dockerenv", "/run/.containerenv"))):
        return "runs in a container"
    if sys.prefix == "/opt/pico":
        return "was installed from the Debian package"
    return "was installed with pip"


def lasting_command() -> Sequence[str]:
    """Return a command that runs this installation of Pico, and that still does so after an upgrade."""
    if RUNTIME is not None and sys.platform == "win32":
        return (str(RUNTIME.with_name("pico.exe")),)
    # With -P, Python imports nothing from the working directory.
    return (sys.executable, "-P", "-m", "pico")
