"""Builds the large files of a release in ``.clean-root/release``: ``python -m dev.release.build KIND PYTHON...``.

``make compat`` tests these files, and ``make release`` copies them to ``dist``. Each function builds its file only if
the sources of that file have changed. The wheels and the Debian package are built from the source archive, which proves
that the archive is complete. The image and the standalone programs are built with the commands that users type.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest import SkipTest

from dev.release.checks import find_debian_python
from dev.release.kept import copy_sources, fingerprint, keep
from dev.release.steps import Interpreter, ReleaseError, announce, find_interpreters, run
from pico import __version__
from tests.containers.image import build_image
from tests.deploy.clean_root import Root
from tests.platforms.readme import build_server
from tests.system.processes import ROOT

#: Debian 12 with and without Python. The Makefile creates these archives.
CLEAN_ROOT = ROOT / ".clean-root/bookworm.tar"
BARE_ROOT = ROOT / ".clean-root/no-python.tar"

_BUILT = ROOT / ".clean-root/release"

#: The sources of each kind of file. Every file contains the Python package.
_PYTHON_PACKAGE = ("pico", "twisted", "LICENSE", "MANIFEST.in", "README.md", "pyproject.toml", "setup.cfg", "setup.py")
_WHEEL = (*_PYTHON_PACKAGE, "etc/wheels")
_DEBIAN_PACKAGE = (*_PYTHON_PACKAGE, "etc", "CHANGELOG.md")
_IMAGE = (*_PYTHON_PACKAGE, "etc/docker", "Dockerfile", ".dockerignore", "tests/containers/image.py")
_STANDALONE = (
    *_PYTHON_PACKAGE,
    "Makefile",
    "dev/make/environment.mk",
    "dev/release/checksums.py",
    "dev/release/contents.py",
    "dev/release/standalone.py",
    "dev/release/steps.py",
    "etc/docker",
    "etc/standalone",
    "tests/platforms/readme.py",
)


def source_archive() -> Path:
    def build(folder: Path) -> None:
        with tempfile.TemporaryDirectory(prefix="pico-build-") as tree:
            copy_sources(ROOT, Path(tree))
            run(sys.executable, "-P", "-m", "build", "--sdist", f"--outdir={folder}", tree, variables=_commit_time())

    return _only_file(_kept("source", ["."], build))


@contextmanager
def unpacked_source() -> Iterator[Path]:
    """Unpack the source archive into a temporary folder."""
    with tempfile.TemporaryDirectory(prefix="pico-source-") as folder:
        run("tar", "-xf", source_archive(), "--strip-components=1", cwd=Path(folder))
        yield Path(folder)


def wheel(interpreter: Interpreter, *, compiled: bool = True) -> Path:
    def build(folder: Path) -> None:
        variables = {**_commit_time(), "PICO_COMPILE": f"{compiled:d}"}
        with unpacked_source() as source:
            run(source / "etc/wheels/build", folder, interpreter.path, variables=variables)

    tag = interpreter.tag if compiled else "py3"
    return _only_file(_kept(f"wheel-{tag}", _WHEEL, build))


def debian_package(interpreter: Interpreter) -> Path:
    """Build the package in the clean root, so that it needs that system's Python and glibc, not this machine's."""

    def build(folder: Path) -> None:
        compiled = wheel(interpreter)
        with tempfile.TemporaryDirectory(prefix="pico-build-") as scratch, unpacked_source() as source:
            root = Root.unpacked(CLEAN_ROOT, Path(scratch, "root"))
            root.use_package_indexes()
            root.variables.update(_commit_time(), PICO_WHEEL=f"/tmp/{compiled.name}")
            shutil.copy(compiled, root.inside("/tmp"))
            shutil.copytree(source, root.inside("/source"))
            package = root.run(["/source/etc/debian/build", "/dist"]).splitlines()[-1]
            shutil.copy(root.inside(package), folder)

    return _only_file(_kept("package", _DEBIAN_PACKAGE, build))


def standalone_programs() -> Path:
    """Return the folder with the programs for all platforms, which the README's commands build on a fresh system."""
    return _kept("standalone", _STANDALONE, lambda folder: build_server(BARE_ROOT, folder)) / "dist"


def image(*, pull: bool) -> Path:
    """:param pull: whether to use the real base image. Its substitute contains this machine's settings for package
    indexes, so the name of the archive then warns against publishing it.
    """
    architecture = run("dpkg", "--print-architecture").strip()
    warning = "" if pull else "-do-not-publish"
    name = f"pico-image-{__version__}-{architecture}{warning}.tar"

    def build(folder: Path) -> None:
        build_image(folder / name, base_root=None if pull else CLEAN_ROOT)
        (folder / name).chmod(0o644)

    return _only_file(_kept("image", _IMAGE, build, variant=name))


def _kept(name: str, sources: Sequence[str], build: Callable[[Path], object], variant: str = "") -> Path:
    def describe_inputs() -> str:
        digest = fingerprint(ROOT, [*sources, "dev/release/build.py"])
        return f"{digest} {variant} {os.environ.get('README_LINKS', '')}"

    def announce_and_build(folder: Path) -> None:
        announce(f"building {folder.relative_to(ROOT)}")
        build(folder)

    keep(_BUILT / name, describe_inputs, announce_and_build)
    return _BUILT / name


def _only_file(folder: Path) -> Path:
    (path,) = folder.iterdir()
    return path


def _commit_time() -> dict[str, str]:
    return {"SOURCE_DATE_EPOCH": run("git", "log", "-1", "--format=%ct", cwd=ROOT).strip()}


def main() -> None:
    builders: dict[str, Callable[[], object]] = {
        "source": source_archive,
        "wheels": lambda: [wheel(each) for each in find_interpreters(options.pythons)],
        "package": lambda: debian_package(find_debian_python([*options.pythons, sys.executable])),
        "standalone": standalone_programs,
        "image": lambda: image(pull=options.pull),
    }
    parser = argparse.ArgumentParser(prog="python -m dev.release.build", description=__doc__)
    parser.add_argument("--pull", action="store_true", help="pull the real base image")
    parser.add_argument("kind", choices=builders)
    parser.add_argument("pythons", nargs="+", metavar="PYTHON", help="a command or a path")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        builders[options.kind]()
    except (ReleaseError, AssertionError, SkipTest) as error:
        sys.exit(f"cannot build the {options.kind}: {error}")


if __name__ == "__main__":
    main()
