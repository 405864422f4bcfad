"""Installs the compiled wheel for each given interpreter, serves a request with it, and runs the quick tests."""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys

from dev.release.build import unpacked_source, wheel
from dev.release.smoke import smoke_test
from dev.release.steps import Interpreter, ReleaseError, announce, find_interpreters, run
from tests.recorded import FAILURES
from tests.system.processes import ROOT


def _passes(interpreter: Interpreter, trial_options: list[str]) -> bool:
    with unpacked_source() as tree:
        # Python would import the source instead of the installed wheel.
        for package in ("pico", "twisted"):
            shutil.rmtree(tree / package)
        FAILURES.mkdir(exist_ok=True)
        (tree / FAILURES).symlink_to(FAILURES.absolute())
        environment = tree / ".venv"
        try:
            announce(f"Python {interpreter.version}: installing the wheel and the packages for tests")
            run(interpreter.path, "-m", "venv", environment)
            run(ROOT / "dev/install-packages", environment, f"{wheel(interpreter)}[test]")
            announce(f"Python {interpreter.version}: serving a request")
            smoke_test(environment / "bin/pico")
        except ReleaseError as error:
            print(error, flush=True)
            return False
        announce(f"Python {interpreter.version}: running the quick tests")
        trial = [str(environment / "bin/python"), "-m", "tests.recorded", "test-pythons", *trial_options]
        return subprocess.run([*trial, "--jobs=auto", "--reporter=text", "tests.unit"], cwd=tree).returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m dev.release.pythons", description=__doc__)
    parser.add_argument("--no-skips", action="store_true", help="fail if a test is skipped")
    parser.add_argument("pythons", nargs="+", metavar="PYTHON", help="a command or a path")
    options = parser.parse_args()
    try:
        interpreters = find_interpreters(options.pythons)
    except ReleaseError as error:
        sys.exit(str(error))
    results = {each: _passes(each, ["--no-skips"] if options.no_skips else []) for each in interpreters}
    for interpreter, passed in results.items():
        print(f"Python {interpreter.version}: {'passed' if passed else 'FAILED'}")
    return 0 if all(results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
