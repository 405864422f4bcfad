"""An installation of Pico by pip, whose version a test can change while programs run from it."""

from __future__ import annotations

import atexit
import functools
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from pathlib import Path

from dev.release.former import former_build
from dev.release.kept import copy_sources
from dev.release.steps import run
from tests.system.processes import ROOT

#: The commit of the latest release that nodes are upgraded from.
RELEASED = "35d4b511"

#: Stands for the files of the source tree, including changes that are not committed.
CURRENT = "current"

_PIP = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check")


@functools.cache
def wheel_of(version: str) -> Path:
    """Return the wheel of a commit, or of :data:`CURRENT`. Building needs the package index."""
    if version == CURRENT:
        folder = Path(tempfile.mkdtemp(prefix="pico-wheel-"))
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        copy_sources(ROOT, folder / "source")
        run(*_PIP, "wheel", "--no-deps", "--wheel-dir", folder, folder / "source")
    else:
        folder = former_build(version, "wheel")
    (wheel,) = folder.glob("*.whl")
    return wheel


class Installation:
    """A virtual environment with its own Pico. It shares all other packages with the tests.

    :ivar pico: the command ``pico`` of the environment.
    """

    def __init__(self, folder: Path, version: str) -> None:
        venv.create(folder, symlinks=True)
        self._python = folder / "bin" / "python"
        self.pico = (str(folder / "bin" / "pico"),)
        self.install(version)
        packages = Path(sysconfig.get_path("purelib", vars={"base": str(folder)}, scheme="venv"))
        shared = [path for path in sys.path if path.endswith("site-packages")]
        (packages / "shared.pth").write_text("\n".join(shared))

    def install(self, version: str) -> None:
        """Replace the installed files, as ``pip install --upgrade`` does."""
        options = ("--no-deps", "--no-index", "--no-compile", "--force-reinstall")
        subprocess.run([*_PIP, "--python", self._python, "install", *options, wheel_of(version)], check=True)
