"""Builds the files of former releases for the upgrade tests: ``python -m dev.release.former COMMIT KIND``.

These files never change, so all clones share them in the folder that the Makefile names in ``FORMER_BUILDS``. They are
neither compiled nor strongly compressed, which would take minutes.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
from pathlib import Path

from dev.release.kept import keep
from dev.release.steps import ReleaseError, announce, find_interpreters, run
from tests.system.processes import ROOT

_QUICKLY = {"PICO_COMPILE": "0", "DPKG_DEB_COMPRESSOR_TYPE": "gzip", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}


def former_build(commit: str, kind: str, python: str = sys.executable) -> Path:
    """Return the folder with a commit's ``wheel``, Debian ``package`` or ``standalone`` program.

    :param python: the interpreter for which the Debian package is built.
    """
    folder = ROOT / (os.environ.get("FORMER_BUILDS") or ".clean-root/former") / commit / kind
    commands: dict[str, list[str | Path]] = {
        "wheel": [sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", folder, "."],
        "package": ["etc/debian/build", folder, python],
        "standalone": [sys.executable, "-m", "dev.release.standalone", "--plain", folder, "linux-amd64"],
    }

    def describe_inputs() -> str:
        return find_interpreters([python])[0].version if kind == "package" else commit

    def build(target: Path) -> None:
        announce(f"building {target}")
        with tempfile.TemporaryDirectory(prefix="pico-former-") as source:
            run("git", "archive", f"--output={source}/source.tar", commit, cwd=ROOT)
            run("tar", "-xf", "source.tar", cwd=Path(source))
            run(*commands[kind], cwd=Path(source), variables=_QUICKLY)

    keep(folder, describe_inputs, build)
    return folder


def main() -> None:
    """Link ``.clean-root/COMMIT/KIND`` to the build."""
    parser = argparse.ArgumentParser(prog="python -m dev.release.former", description=__doc__)
    parser.add_argument("--python", default=sys.executable, help="the interpreter for the Debian package")
    parser.add_argument("commit")
    parser.add_argument("kind", choices=("package", "standalone"))
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    link = ROOT / ".clean-root" / options.commit / options.kind
    link.parent.mkdir(parents=True, exist_ok=True)
    try:
        folder = former_build(options.commit, options.kind, options.python)
        if link.resolve() != folder.resolve():
            run("rm", "-rf", link)
            link.symlink_to(folder)
    except ReleaseError as error:
        sys.exit(f"cannot build the {options.kind} of {options.commit}: {error}")


if __name__ == "__main__":
    main()
