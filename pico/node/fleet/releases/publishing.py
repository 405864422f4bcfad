"""Checks the files of a release, and writes them into a node's directory of releases. This blocks, so only commands
use it.

A node serves nothing from a folder without ``release.json``. That file is written last, so an interrupted run publishes
nothing. It is replaced only if it is damaged and its folder shows what it was, so a published version does not change.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, chdir, contextmanager, suppress
from pathlib import Path
from typing import Final

import attrs

from pico.base.state_files import locked, sync_directory
from pico.errors import PicoError
from pico.wire.releases import MANIFEST, SIGNATURE, BadRelease, Manifest, ReleaseFile, ReleaseKey, signers

#: The maximum number of changed bytes in a manifest that still count as damage. In the manifest of another build, most
#: of the 64 digits of some checksum differ.
_MAX_FLIPPED_BYTES: Final = 8

#: The name of a file while it is being written.
_PARTIAL: Final = ".partial"


@attrs.frozen
class CheckedRelease:
    """A complete release. It is kept in memory, so that exactly the bytes that were checked are published.

    :ivar signature: empty if the release is not signed.
    """

    version: str
    manifest: bytes
    signature: bytes
    files: Mapping[str, bytes] = attrs.field(repr=False)

    @classmethod
    def read(cls, folder: Path) -> CheckedRelease:
        """:raises PicoError: a file is missing or damaged."""
        try:
            manifest = Manifest.parse(data := (folder / MANIFEST).read_bytes())
            files = {name: (folder / name).read_bytes() for name in manifest.files}
            for name, content in files.items():
                if manifest.files[name] != _entry_of(content):
                    raise BadRelease(f"{name} does not have the checksum in {MANIFEST}; build or copy it again")
            signature = _read(folder / SIGNATURE)
        except OSError as error:
            advice = "name a folder with all the files that 'make standalone' has written"
            raise PicoError(f"cannot read {error.filename or folder}: {error.strerror}; {advice}") from None
        except BadRelease as error:
            raise PicoError(f"cannot publish {folder}: {error}") from None
        try:
            if signature is not None:
                signers(data, signature)
        except BadRelease as error:
            raise PicoError(f"cannot publish {folder}: {error}; remove that signature, and sign again") from None
        return cls(manifest.version, data, signature or b"", files)

    def keys_of(self, signature: bytes) -> set[ReleaseKey]:
        """Return the keys that have made a signature of this release; none if it is damaged or for another release."""
        return _keys_of(self.manifest, signature)

    def signature_with(self, other: bytes) -> bytes:
        """Combine the release's signature with another, so that the agents of no key lose their updates."""
        own = self.keys_of(self.signature)
        others = self.keys_of(other)
        if others and own <= others:
            combined = other
        elif others <= own:
            combined = self.signature
        else:
            combined = other + self.signature
        if self.keys_of(combined) != own | others:
            raise PicoError(f"{self.version} would have too many signatures; remove its {SIGNATURE}, and sign it again")
        return combined

    def save_signature(self, folder: Path) -> None:
        with _as_owner_of(folder):
            _replace(Path(SIGNATURE), self.signature)

    def conflict(self) -> PicoError:
        """Return the error for a version that is published with another manifest."""
        return PicoError(
            f"{self.version} is already published with other files, and cannot change, as install commands contain "
            "its checksums; build the release with a new version number"
        )

    def publish(self, directory: Path) -> bool:
        """Write whatever the release's folder in a directory lacks, and return whether it has lacked anything.

        :raises PicoError: the version is or may be published with other files, or the directory cannot be written.
        """
        try:
            base = directory if directory.exists() else directory.parent
            with _as_owner_of(base):
                (folder := directory.relative_to(base) / self.version).mkdir(parents=True, exist_ok=True)
                for parent in folder.parents:
                    sync_directory(parent)
                with locked(folder):
                    if not self._may_write(folder):
                        raise self._undecidable(directory / self.version)
                    signature = self.signature_with(_read(folder / SIGNATURE) or b"")
                    wanted = {**self.files, SIGNATURE: signature or None, MANIFEST: self.manifest}
                    lacking = [name for name, content in wanted.items() if _read(folder / name) != content]
                    for name in lacking:
                        _replace(folder / name, wanted[name])
                    return bool(lacking)
        except OSError as error:
            advice = {
                FileNotFoundError: f"run this command on the node's machine or in its container, or create {directory}",
                PermissionError: f"use sudo, and check that everything in {directory} has the same owner",
            }.get(type(error), "correct that, and run this command again")
            raise PicoError(f"cannot write {directory / self.version}: {error.strerror}; {advice}") from None

    def _may_write(self, folder: Path) -> bool:
        """Return whether nothing is published in a folder, or certainly this build, even if its manifest is damaged.

        :raises PicoError: another build is published there.
        """
        stored = _read(folder / MANIFEST)
        if stored is None or stored == self.manifest:
            return True
        signature = _read(folder / SIGNATURE) or b""
        listed = _files_in(stored, self.version)
        found = {path.name: _entry_of(path.read_bytes()) for path in _stored_files(folder)}
        may_be_intact = False
        if listed is not None:
            may_be_intact = not _is_almost_equal(stored, self.manifest)
            has_its_files = listed.items() <= found.items()
            if _keys_of(stored, signature) or (may_be_intact and has_its_files):
                raise self.conflict()
        if signature:
            return bool(self.keys_of(signature))
        return not may_be_intact and found == _files_in(self.manifest, self.version)

    def _undecidable(self, folder: Path) -> PicoError:
        return PicoError(
            f"{folder / MANIFEST} or a file beside it is damaged, and the rest does not prove that this build was "
            f"published as {self.version}; publish the original build, or delete the folder {folder} and publish "
            "again, after which the install commands of a different build fail"
        )


def _entry_of(content: bytes) -> ReleaseFile:
    return ReleaseFile(len(content), hashlib.sha256(content).hexdigest())


def _keys_of(manifest: bytes, signature: bytes) -> set[ReleaseKey]:
    with suppress(BadRelease):
        return set(signers(manifest, signature))
    return set()


def _files_in(data: bytes, version: str) -> dict[str, ReleaseFile] | None:
    """Return the files that a manifest lists; ``None`` if the data is not a manifest of this version."""
    with suppress(BadRelease):
        manifest = Manifest.parse(data)
        if manifest.version == version:
            return manifest.files
    return None


def _stored_files(folder: Path) -> list[Path]:
    """Return the files in a folder that its manifest may have listed."""
    return [path for path in folder.iterdir() if path.is_file() and path.name not in (MANIFEST, SIGNATURE, _PARTIAL)]


def _is_almost_equal(one: bytes, other: bytes) -> bool:
    if len(one) != len(other):
        return False
    flipped = [a for a, b in zip(one, other, strict=True) if a != b]
    return len(flipped) <= _MAX_FLIPPED_BYTES


def _read(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def _replace(path: Path, content: bytes | None) -> None:
    """Replace a file atomically, or remove it if the content is ``None``."""
    (partial := path.with_name(_PARTIAL)).unlink(missing_ok=True)
    if content is None:
        path.unlink()
    else:
        with partial.open("xb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(path)
    sync_directory(path.parent)


@contextmanager
def _as_owner_of(directory: Path) -> Iterator[None]:
    """Work in a directory, and create files that all accounts can read, because the node may have any account.

    Root takes on the identity of the directory's owner, so that a link in it cannot lead to files of root. Paths must
    be relative, because the account of a systemd service cannot enter ``/var/lib/private`` from outside the service.
    """
    with chdir(directory), ExitStack() as restore:
        restore.callback(os.umask, os.umask(0o022))
        if sys.platform != "win32" and os.geteuid() == 0:
            owner = os.stat(".")
            restore.callback(os.setegid, os.getegid())
            restore.callback(os.seteuid, 0)
            os.setegid(owner.st_gid)
            os.seteuid(owner.st_uid)
        yield
