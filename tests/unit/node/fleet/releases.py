"""Releases for tests, which the real ``ssh-keygen`` signs."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from dev.release.checksums import write_manifest
from tests.signing import Signer, ssh_keygen

ARCHIVE = "pico-linux-amd64.tar.gz"


def publish(releases: Path, version: str, files: Mapping[str, bytes] | None = None) -> Path:
    """Write and sign a release, and return its folder. The public key is ``key.pub`` beside it."""
    folder, key = releases / version, releases / "key"
    folder.mkdir(parents=True)
    for name, content in (files or {ARCHIVE: b"program", "install.sh": b"script"}).items():
        (folder / name).write_bytes(content)
    write_manifest(folder, version)
    if not key.exists():
        Signer(key)
    ssh_keygen("-Y", "sign", "-n", "pico-release", "-f", key, folder / "release.json")
    return folder
