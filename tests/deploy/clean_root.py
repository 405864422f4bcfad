"""Runs commands in a minimal system with ``chroot``. Needs root."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import attrs

#: Files that programs need to access the network.
_BORROWED = ("etc/resolv.conf", "etc/hosts", "etc/pip.conf", "etc/ssl/certs/ca-certificates.crt")

#: The variables with which this machine reaches package indexes.
_INDEX_VARIABLES = (
    "PIP_CERT",
    "PIP_INDEX_URL",
    "UV_INDEX_URL",
    "SSL_CERT_FILE",
    "http_proxy",
    "https_proxy",
    "no_proxy",
)

#: The environment of a container's first process.
_ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}

#: The mounts disappear when the process exits.
_ENTER = """
for name in proc dev sys; do mount --rbind /$name "$0/$name"; done
exec chroot --userspec="$1" "$0" /usr/bin/env --chdir="$2" "${@:3}"
"""


class StepFailed(AssertionError):
    """A command failed."""


@attrs.define
class Root:
    """A root directory for commands.

    :ivar variables: their whole environment.
    :ivar directory: their working directory.
    :ivar user: numeric user and group.
    """

    path: Path
    variables: dict[str, str] = attrs.Factory(lambda: dict(_ENVIRONMENT))
    directory: str = "/"
    user: str = "0:0"

    @classmethod
    def unpacked(cls, base: Path, path: Path) -> Root:
        """Create a root from a tar file."""
        path.mkdir()
        subprocess.run(["tar", "-xf", base, "-C", path, "--exclude=./dev/*"], check=True)
        for name in _BORROWED:
            if Path("/", name).exists():
                (path / name).parent.mkdir(parents=True, exist_ok=True)
                (path / name).unlink(missing_ok=True)
                shutil.copy(Path("/", name), path / name)
        return cls(path)

    def use_package_indexes(self) -> None:
        """Let the commands reach package indexes in the same way as this machine does."""
        self.variables.update({name: os.environ[name] for name in _INDEX_VARIABLES if name in os.environ})

    def command(self, words: Sequence[str]) -> list[str]:
        """Wrap a command so that it runs in this root."""
        settings = [f"{name}={value}" for name, value in self.variables.items()]
        inside = ["-i", *settings, *words]
        return [
            *("unshare", "--mount", "bash", "-ec", _ENTER),
            *(str(self.path), self.user, self.directory, *inside),
        ]

    def run(self, words: Sequence[str]) -> str:
        """Run a command in this root, and return its output.

        :raises StepFailed: if its status is not 0.
        """
        return self.checked(self.command(words))

    @staticmethod
    def checked(command: Sequence[str]) -> str:
        """Run a command on this machine, and return its output.

        :raises StepFailed: if its status is not 0.
        """
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            said = f"{done.stdout[-3000:]}{done.stderr[-3000:]}"
            raise StepFailed(f"{shlex.join(command)}: status {done.returncode}\n{said}")
        return done.stdout

    def owned_by(self, user: int) -> list[str]:
        """Return the files that belong to a user."""
        return [str(path) for path in self.path.rglob("*") if path.lstat().st_uid == user]

    def inside(self, name: str) -> Path:
        """Return the path of a file on this machine. Relative names start in the working directory."""
        return self.path / os.path.join(self.directory, name).lstrip("/")
