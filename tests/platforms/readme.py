"""Reads the README's path from an empty server to a customer's service, and runs the part that needs package indexes.

``python -m tests.platforms.readme BASE DISK`` unpacks a fresh system, gives it a user with a clone, follows the
README's prerequisites, and runs its first command. It saves the result as the tar file DISK, from which
:mod:`tests.platforms.test_readme` boots the server.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from dev.release.steps import announce
from tests.deploy.clean_root import Root
from tests.system.processes import ROOT

USER, HOME = "ada", "/home/ada"

#: The variables with which this machine reaches package indexes.
_INDEX_VARIABLES = ("PIP_CERT", "PIP_INDEX_URL", "SSL_CERT_FILE", "http_proxy", "https_proxy", "no_proxy")


def read_path() -> tuple[str, list[tuple[str, str]]]:
    """Return the command among the prerequisites, and the machine and the text of each further command."""
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    section = readme.partition("\n## From an empty server")[2].partition("\n## ")[0]
    before, block, *_ = section.split("```")
    (prerequisites,) = re.findall(r"`(sudo [^`]+)`", before)
    lines = re.split(r"(?<!\\)\n", block.removeprefix("console\n").rstrip())
    return prerequisites, [(machine, text.strip()) for machine, _, text in (line.partition("$") for line in lines)]


def add_user(root: Root) -> None:
    """Create the account that a cloud provider's image has."""
    root.run(["useradd", "--create-home", "--shell=/bin/bash", USER])
    root.inside("/etc/sudoers.d/cloud").write_text(f"{USER} ALL=(ALL) NOPASSWD:ALL\n")


def _clone(target: Path) -> None:
    """Copy the files that a clone would have if the working tree were committed."""
    listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.run(listed, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\0"):
        if name and os.path.lexists(ROOT / name):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name, follow_symlinks=False)


def build(base: Path, disk: Path) -> None:
    prerequisites, ((_, first), *_) = read_path()
    micromamba = shutil.which("micromamba") or sys.exit("micromamba is missing; see mamba.readthedocs.io")
    with tempfile.TemporaryDirectory(prefix="pico-readme-") as scratch:
        root = Root.unpacked(base, Path(scratch, "root"))
        add_user(root)
        _clone(root.inside(f"{HOME}/pico"))
        root.run(["chown", "--recursive", f"{USER}:", HOME])
        shutil.copy(micromamba, root.inside("/usr/local/bin"))
        root.variables.update({name: os.environ[name] for name in _INDEX_VARIABLES if name in os.environ})
        root.directory = f"{HOME}/pico"
        for command in (prerequisites, first):
            announce(command)
            root.run(["runuser", "-u", USER, "--", "bash", "-c", command])
        caches = [f"--exclude=.{HOME}/{name}" for name in (".cache", ".local/share/mamba", "micromamba", ".mamba")]
        subprocess.run(["tar", "--numeric-owner", *caches, "-cf", f"{disk}.part", "-C", root.path, "."], check=True)
    os.replace(f"{disk}.part", disk)
    announce(f"saved {disk}")


if __name__ == "__main__":
    build(*map(Path, sys.argv[1:]))
