"""Builds the files of a release in ``dist``, installs each of them, and serves a request through it.

``SHA256SUMS`` is written last, so a ``dist`` without that file must not be published.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from datetime import date
from pathlib import Path
from unittest import SkipTest

from dev.release import checks, install
from dev.release.build import Builder
from dev.release.checksums import write_checksums
from dev.release.contents import require_support, summarize
from dev.release.steps import Interpreter, ReleaseError, announce, find_interpreters, run
from pico import __version__
from tests.system.processes import ROOT

DIST = ROOT / "dist"


def release(
    interpreters: Sequence[Interpreter], clean_root: Path, helm: str, pull: bool, scratch: Path
) -> Mapping[str, Mapping[str, str]]:
    """Build and try each file. Cheap steps come first, so that a mistake shows early.

    :return: see :attr:`.Builder.contents`.
    """
    announce("installing the tools for building")
    builder = Builder(scratch, DIST, interpreters[0])
    announce("building the source archive")
    source = builder.source_archive()
    announce("packaging the Helm charts")
    charts = builder.charts(helm)
    announce(f"installing {source.name}")
    install.try_python_package(source, interpreters[0], compiled=False)

    announce(f"building wheels for Python {', '.join(each.version for each in interpreters)}")
    plain, compiled = builder.wheels(interpreters)
    announce(f"installing {plain.name}")
    install.try_python_package(plain, interpreters[-1], compiled=False)
    for interpreter in interpreters:
        announce(f"installing {compiled[interpreter.version].name}")
        install.try_python_package(compiled[interpreter.version], interpreter, compiled=True)

    announce("building the Debian package")
    package = builder.debian_package(compiled[checks.DEBIAN_PYTHON], clean_root)
    announce(f"installing {package.name} in a clean root")
    install.try_debian_package(package, clean_root)
    announce("writing the software bill of materials")
    builder.bill_of_materials(package)

    announce("building the standalone programs")
    install.try_standalone(builder.standalone_programs())
    for name, versions in builder.contents.items():
        require_support(name, versions, date.today())

    announce("building the image")
    image = builder.image(None if pull else clean_root)
    announce(f"running {image.name} in Docker")
    install.try_image(image)
    announce(f"installing {' and '.join(chart.name for chart in charts)} in Kubernetes")
    install.try_charts(charts[0], charts[1], image)

    checks.require_clean_tree(ROOT)
    write_checksums(DIST)
    # The image installs the same locked packages as the Debian package.
    return {**builder.contents, image.name: builder.contents[package.name]}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m dev.release", description=__doc__)
    parser.add_argument(
        "--clean-root", type=Path, required=True, help="the Makefile's archive of Debian 12 with Python"
    )
    parser.add_argument("--helm", default="helm", help="the helm command")
    parser.add_argument("--pull", action="store_true", help="pull the real base image, as a published image requires")
    parser.add_argument("--tag", help="the Git tag that is being published, which must match the version")
    parser.add_argument("pythons", nargs="+", metavar="PYTHON", help="a command or a path")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        checks.require_clean_tree(ROOT)
        checks.require_version(ROOT, __version__, options.tag)
        checks.require_programs(options.pythons, options.helm, has_clean_root=options.clean_root.exists())
        interpreters = find_interpreters(options.pythons)
        checks.require_debian_python(interpreters)
        run("make", options.clean_root, cwd=ROOT)
        shutil.rmtree(DIST, ignore_errors=True)
        DIST.mkdir()
        with tempfile.TemporaryDirectory(prefix="pico-release-") as scratch:
            contents = release(interpreters, options.clean_root.absolute(), options.helm, options.pull, Path(scratch))
    except (ReleaseError, AssertionError, SkipTest) as error:
        sys.exit(f"the release has failed: {error}")
    announce(f"Pico {__version__} is in {DIST}:")
    for path in sorted(DIST.iterdir()):
        print(f"{path.stat().st_size / 1e6:7.1f} MB  {path.name}")
        if path.name in contents:
            print(f"{'':12}{summarize(contents[path.name])}")
    if not options.pull:
        print("The image has a substitute for its base image. To build an image for publishing: make release PULL=1")


if __name__ == "__main__":
    main()
