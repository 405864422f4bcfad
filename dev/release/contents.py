"""Finds the versions of the libraries in a built program, and checks that their makers still support them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import date
from importlib.metadata import distributions
from pathlib import Path

from dev.release.steps import ReleaseError

#: The day until which each series gets security fixes at least, by the release policies of Python and OpenSSL.
SUPPORTED_UNTIL = {
    "python 3.13": date(2029, 10, 31),
    "openssl 3.5": date(2030, 4, 8),
    "openssl 4.1": date(2027, 10, 31),
}

#: The libraries that ``make release`` names beside each file. The file itself lists all of them.
_PROMINENT = ("python", "openssl", "cryptography", "twisted", "libsqlite")

#: How each build of OpenSSL names itself, as in "OpenSSL 3.5.9 29 Sep 2026".
_OPENSSL = re.compile(rb"OpenSSL (\d+\.\d+\.\d+[a-z]*) +(?:FIPS +)?\d+ [A-Z][a-z]{2} \d{4}")


def find_packages(packages: Path) -> dict[str, str]:
    """Return the versions of the Python packages in a folder, and of each copy of OpenSSL that they bring."""
    versions = {each.name.lower(): each.version for each in distributions(path=[str(packages)])}
    for folder in packages.iterdir():
        if version := find_openssl(folder):
            owner = folder.name.removesuffix(".libs")
            versions[f"openssl ({owner})"] = version
    return versions


def find_openssl(folder: Path) -> str:
    """Return the oldest version of OpenSSL in the shared libraries below a folder; empty if there is none."""
    libraries = [path for pattern in ("*.so*", "*.dll", "*.pyd", "*.dylib") for path in folder.rglob(pattern)]
    found = {version.decode() for path in libraries for version in _OPENSSL.findall(path.read_bytes())}
    return min(found, key=lambda version: [int(number) for number in re.findall(r"\d+", version)], default="")


def require_support(name: str, versions: Mapping[str, str], today: date) -> None:
    """Check that the Python and each OpenSSL in the file ``name`` still get security fixes."""
    for library, version in versions.items():
        project = library.partition(" ")[0]
        if project not in ("python", "openssl"):
            continue
        major, minor, *_ = version.split(".")
        if today > SUPPORTED_UNTIL.get(f"{project} {major}.{minor}", date.min):
            raise ReleaseError(
                f"{name} contains {library} {version}, whose support has ended or is not known; bundle a supported "
                "version, or add the end of its support to SUPPORTED_UNTIL in dev/release/contents.py"
            )


def summarize(versions: Mapping[str, str]) -> str:
    """Return the versions that matter most for security, as one line."""
    prominent = [name for name in sorted(versions) if name.partition(" ")[0] in _PROMINENT]
    return ", ".join(f"{name} {versions[name]}" for name in prominent)
