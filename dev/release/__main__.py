"""Puts the files of a release into ``dist``, installs each of them, and serves a request through it.

``SHA256SUMS`` is written last, so a ``dist`` without that file must not be published.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
from collections.abc import Mapping, Sequence
from datetime import date
from pathlib import Path
from unittest import SkipTest

from dev.release import build, checks, install
from dev.release.bill_of_materials import write_bill_of_materials
from dev.release.checksums import write_checksums
from dev.release.contents import require_support, summarize
from dev.release.kept import fingerprint
from dev.release.standalone import PLATFORMS, RELEASED, read_versions
from dev.release.steps import Interpreter, ReleaseError, announce, find_interpreters, run
from pico import __version__
from tests.system.processes import ROOT

DIST = ROOT / "dist"


def release(
    interpreters: Sequence[Interpreter], debian_python: Interpreter, helm: str, pull: bool
) -> Mapping[str, Mapping[str, str]]:
    """Put each file into ``dist``, and try it there. Cheap steps come first, so that a mistake shows early.

    :return: for each file that bundles libraries, by its name, the versions of those libraries.
    """
    sources = fingerprint(ROOT, ["."])
    nodes_chart, agents_chart = _package_charts(helm)
    install.try_python_package(_ship(build.source_archive()), interpreters[0], compiled=False)
    install.try_python_package(_ship(build.wheel(interpreters[0], compiled=False)), interpreters[-1], compiled=False)
    for interpreter in interpreters:
        install.try_python_package(_ship(build.wheel(interpreter)), interpreter, compiled=True)

    package = _ship(build.debian_package(debian_python))
    install.try_debian_package(package, build.CLEAN_ROOT)
    announce("writing the software bill of materials")
    contents = {package.name: write_bill_of_materials(package, debian_python, DIST / f"pico-{__version__}.cdx.json")}

    programs = build.standalone_programs()
    announce("trying the standalone program")
    shutil.copytree(programs, DIST, ignore=shutil.ignore_patterns("SHA256SUMS"), dirs_exist_ok=True)
    install.try_standalone(DIST / PLATFORMS["linux-amd64"].archive)
    for platform in RELEASED:
        archive = DIST / PLATFORMS[platform].archive
        contents[archive.name] = read_versions(archive)
    for name, versions in contents.items():
        require_support(name, versions, date.today())

    image = _ship(build.image(pull=pull))
    install.try_image(image)
    announce(f"trying {nodes_chart.name} and {agents_chart.name} in Kubernetes")
    install.try_charts(nodes_chart, agents_chart, image)

    if fingerprint(ROOT, ["."]) != sources:
        raise ReleaseError("the sources have changed during the release; commit the change, and run make release again")
    write_checksums(DIST)
    # The image installs the same locked packages as the Debian package.
    return {**contents, image.name: contents[package.name]}


def _ship(built: Path) -> Path:
    """Copy a file to ``dist``, and return the copy, which the caller tries."""
    announce(f"trying {built.name}")
    return Path(shutil.copy(built, DIST))


def _package_charts(helm: str) -> list[Path]:
    """Return the chart of nodes and the chart of agents."""
    names = ("pico", "pico-agent")
    with build.unpacked_source() as source:
        for name in names:
            run(helm, "package", f"--destination={DIST}", source / "etc" / "helm" / name)
    return [DIST / f"{name}-{__version__}.tgz" for name in names]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m dev.release", description=__doc__)
    parser.add_argument("--helm", default="helm", help="the helm command")
    parser.add_argument("--pull", action="store_true", help="pull the real base image, as a published image requires")
    parser.add_argument("--tag", help="the Git tag that is being published, which must match the version")
    parser.add_argument("pythons", nargs="+", metavar="PYTHON", help="a command or a path")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        checks.require_clean_tree(ROOT)
        checks.require_version(ROOT, __version__, options.tag)
        roots = (build.CLEAN_ROOT, build.BARE_ROOT)
        checks.require_programs(options.pythons, options.helm, has_clean_root=all(map(Path.exists, roots)))
        interpreters = find_interpreters(options.pythons)
        debian_python = checks.find_debian_python(options.pythons)
        run("make", *(each.relative_to(ROOT) for each in roots), cwd=ROOT)
        shutil.rmtree(DIST, ignore_errors=True)
        DIST.mkdir()
        contents = release(interpreters, debian_python, options.helm, options.pull)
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
