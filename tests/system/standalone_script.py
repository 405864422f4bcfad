"""A script that stands in for the standalone program in tests of updates."""

from __future__ import annotations

import sys

from pico import __version__
from pico.base.standalone import PACKAGES
from pico.dialing.machine import system_name
from pico.wire.releases import archive_name
from tests.system.processes import ROOT

ARCHIVE = archive_name(system_name())
INSTALLED = "5.0.0"


def standalone_program(directory, version, before="", source=ROOT):
    """Return a script that runs Pico as the standalone program of a version.

    :param source: the folder that contains the package.
    """
    package = directory / f"runtime-{version}" / PACKAGES / "pico"
    if not package.exists():
        package.mkdir(parents=True)
        for each in (source / "pico").iterdir():
            if each.name == "__init__.py":
                (package / each.name).write_text(each.read_text().replace(__version__, version))
            elif each.name != "__pycache__":
                (package / each.name).symlink_to(each)
    return f'#!/bin/sh\n{before}\nPYTHONPATH={package.parent} exec {sys.executable} "$@"\n'.encode()
