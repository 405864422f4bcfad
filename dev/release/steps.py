"""Runs the commands of a release, and finds the interpreters that it needs."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import attrs

from tests.home import USER_ENVIRONMENT

_DESCRIBE = "import sys; print('%d.%d' % sys.version_info[:2]); print(sys.executable)"


class ReleaseError(Exception):
    """A step has failed. The message is meant for the person who runs the release."""


def announce(text: str) -> None:
    print(f"{time.strftime('%T')} {text}", flush=True)


def run(*command: str | Path, cwd: Path | None = None, variables: Mapping[str, str] | None = None) -> str:
    """Run a command and return its standard output.

    :raises ReleaseError: if the command fails; the message contains the end of its output.
    """
    words = list(map(str, command))
    environment = {
        name: value for name, value in USER_ENVIRONMENT.items() if name not in ("PYTHONPATH", "PICO_COMPILE")
    }
    environment.update({"PIP_DISABLE_PIP_VERSION_CHECK": "1", **(variables or {})})
    try:
        done = subprocess.run(words, cwd=cwd, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    except OSError as error:
        raise ReleaseError(f"cannot run {words[0]}: {error.strerror}") from None
    if done.returncode:
        output = f"{done.stdout[-4000:]}{done.stderr[-4000:]}"
        raise ReleaseError(f"{shlex.join(words)} failed with status {done.returncode}:\n{output}")
    return done.stdout


def in_new_network(*command: str | Path) -> list[str]:
    """Wrap a command so that it runs in a new network namespace, where all ports are free."""
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    return [*unshare, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *map(str, command)]


@attrs.frozen
class Interpreter:
    """An installed Python.

    :ivar version: the major and minor version, such as ``3.11``.
    """

    version: str
    path: str

    @property
    def tag(self) -> str:
        """The interpreter's tag in the names of wheels."""
        return f"cp{self.version.replace('.', '')}"

    def create_environment(self, folder: Path, *pip_arguments: str | Path) -> Path:
        """Create a virtual environment, install packages into it, and return its ``bin`` directory."""
        run(self.path, "-m", "venv", folder)
        run(folder / "bin" / "pip", "install", "--quiet", *pip_arguments, cwd=folder)
        return folder / "bin"


def find_interpreters(commands: Sequence[str]) -> list[Interpreter]:
    """Find an interpreter for each command or path.

    :raises ReleaseError: naming all that are missing. A pyenv shim for a version that is not selected is missing, too.
    """
    found = []
    missing = []
    for command in commands:
        try:
            version, path = run(shutil.which(command) or command, "-c", _DESCRIBE).splitlines()
        except (ReleaseError, ValueError):
            missing.append(command)
        else:
            found.append(Interpreter(version, path))
    if missing:
        raise ReleaseError(
            f"these interpreters are missing or do not start: {', '.join(missing)}; add them to PATH, "
            'or list all interpreters, as in PYTHONS="python3.11 /opt/python3.14/bin/python3"'
        )
    if len({each.version for each in found}) < len(found):
        raise ReleaseError(f"PYTHONS names a version twice: {', '.join(each.version for each in found)}")
    return found
