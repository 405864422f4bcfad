"""Reads the README's path from an empty server to a customer's service, and runs the part that needs package indexes.

That part builds the standalone programs of a release; :mod:`tests.platforms.test_readme` runs the rest.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from dev.release.kept import copy_sources
from dev.release.steps import announce
from tests.deploy.clean_root import Root
from tests.system.processes import ROOT

USER, HOME = "ada", "/home/ada"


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


def build_server(base: Path, folder: Path) -> None:
    """Unpack a fresh system, give it a user with a clone, follow the README's prerequisites, and run its first command.

    :param folder: receives the built programs as ``dist``, and the whole system as ``server.tar``.
    """
    prerequisites, ((_, first), *_) = read_path()
    micromamba = shutil.which("micromamba") or sys.exit("micromamba is missing; see mamba.readthedocs.io")
    with tempfile.TemporaryDirectory(prefix="pico-readme-") as scratch:
        root = Root.unpacked(base, Path(scratch, "root"))
        add_user(root)
        copy_sources(ROOT, root.inside(f"{HOME}/pico"))
        root.run(["chown", "--recursive", f"{USER}:", HOME])
        shutil.copy(micromamba, root.inside("/usr/local/bin"))
        root.use_package_indexes()
        root.directory = f"{HOME}/pico"
        for command in (prerequisites, first):
            announce(command)
            root.run(["runuser", "-u", USER, "--", "bash", "-c", command])
        caches = [f"--exclude=.{HOME}/{name}" for name in (".cache", ".local/share/mamba", "micromamba", ".mamba")]
        subprocess.run(
            ["tar", "--numeric-owner", *caches, "-cf", folder / "server.tar", "-C", root.path, "."], check=True
        )
        shutil.copytree(root.inside("dist"), folder / "dist")
