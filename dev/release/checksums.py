"""Writes the files that describe the other files of a release."""

from __future__ import annotations

import hashlib
from pathlib import Path

from pico.wire.releases import MANIFEST, SIGNATURE, Manifest, ReleaseFile

#: The files that nodes forward to agents.
_FOR_AGENTS = ("install.*", "pico-linux-*.tar.gz", "pico-macos-*.tar.gz", "pico-windows-*.zip")


def write_manifest(folder: Path, version: str) -> None:
    """Write ``release.json``, which names the standalone programs and their scripts, and remove its old signature."""
    paths = [path for pattern in _FOR_AGENTS for path in folder.glob(pattern)]
    files = {path.name: ReleaseFile(path.stat().st_size, _digest(path)) for path in paths}
    (folder / MANIFEST).write_bytes(Manifest(version, files).format())
    (folder / SIGNATURE).unlink(missing_ok=True)


def write_checksums(folder: Path) -> None:
    """Write ``SHA256SUMS``, which ``sha256sum --check`` reads."""
    target = folder / "SHA256SUMS"
    lines = [f"{_digest(path)}  {path.name}\n" for path in sorted(set(folder.iterdir()) - {target})]
    target.write_text("".join(lines), encoding="utf-8")


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
