"""The conditions for a release, which are checked before anything is built. Each raises ``ReleaseError``."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from unittest import SkipTest

import yaml

from dev.release.steps import Interpreter, ReleaseError, find_interpreters, run
from tests.executables import tool
from tests.kubernetes.local import PACKAGES, PROGRAMS, cni_plugins

#: The Python version of the clean root, for which the Debian package is built.
DEBIAN_PYTHON = "3.11"

#: The programs from Debian that a release needs besides those for Kubernetes, with their packages if the names differ.
_PACKAGES = {
    **dict.fromkeys(("gcc", "git", "make", "slirp4netns", "tini"), ""),
    "docker": "docker.io",
    "dockerd": "docker.io",
    "dpkg-deb": "dpkg",
    "ip": "iproute2",
    "pgrep": "procps",
}


def require_clean_tree(root: Path) -> None:
    if changes := run("git", "status", "--porcelain", cwd=root):
        raise ReleaseError(f"a release is built from a commit; commit or remove these changes:\n{changes.rstrip()}")


def require_version(root: Path, version: str, tag: str | None = None) -> None:
    """Check that the tag, the changelog and the charts name this version."""
    if tag is not None and tag != f"v{version}":
        raise ReleaseError(f"the tag is {tag!r}, but pico/__init__.py has the version {version}; tag it as v{version}")
    if f"## {version}" not in (root / "CHANGELOG.md").read_text(encoding="utf-8").splitlines():
        raise ReleaseError(f"CHANGELOG.md has no heading '## {version}'; describe the release there")
    for path in sorted(root.glob("etc/helm/*/Chart.yaml")):
        chart = yaml.safe_load(path.read_text(encoding="utf-8"))
        for key in ("version", "appVersion"):
            if chart.get(key) != version:
                raise ReleaseError(f"{path.relative_to(root)}: {key} is {chart.get(key)}; set it to {version}")


def find_debian_python(commands: Sequence[str]) -> Interpreter:
    """Return the first interpreter that works and has the version for the Debian package."""
    for command in commands:
        with suppress(ReleaseError):
            (interpreter,) = find_interpreters([command])
            if interpreter.version == DEBIAN_PYTHON:
                return interpreter
    raise ReleaseError(f"the Debian package needs the wheel for Python {DEBIAN_PYTHON}; add it to PYTHONS")


def require_programs(pythons: Sequence[str], helm: str, *, has_clean_root: bool) -> None:
    """Name everything that the steps need and this machine lacks, all at once."""
    packages = set() if (cni_plugins() / "bridge").exists() else {"containernetworking-plugins"}
    for name, package in {**PACKAGES, **_PACKAGES, **({} if has_clean_root else {"mmdebstrap": ""})}.items():
        try:
            tool(name)
        except SkipTest:
            packages.add(package or name)
    problems = [f"run: apt-get install {' '.join(sorted(packages))}"] if packages else []
    names = dict.fromkeys(("micromamba", helm, "helm", "kubectl", *PROGRAMS.split()))
    if missing := [name for name in names if not shutil.which(name)]:
        problems.append(f"add these programs to PATH, all of which conda-forge has: {', '.join(missing)}")
    try:
        find_interpreters(pythons)
    except ReleaseError as error:
        problems.append(str(error))
    if os.geteuid() != 0:
        problems.append("run the release as root, which clean roots and containers need")
    if problems:
        raise ReleaseError("\n- ".join(["this machine is not ready:", *problems]))
