"""Checks the files of a release, and writes them into a node's directory of releases. This blocks, so only commands
use it.

A node serves nothing from a folder without ``release.json``. That file is written last and is never replaced, so an
interrupted run publishes nothing, and a published version does not change.
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, chdir, contextmanager, suppress
from pathlib import Path

import attrs

from pico.base.state_files import locked, sync_directory
from pico.errors import PicoError
from pico.wire.releases import MANIFEST, SIGNATURE, BadRelease, Manifest, ReleaseFile, ReleaseKey, signers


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
                if manifest.files[name] != ReleaseFile(len(content), hashlib.sha256(content).hexdigest()):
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
        with suppress(BadRelease):
            return set(signers(self.manifest, signature))
        return set()

    def signature_with(self, other: bytes) -> bytes:
        """Combine the release's signature with another, so that the agents of no key lose their updates."""
        own, others = self.keys_of(self.signature), self.keys_of(other)
        combined = other if others and own <= others else self.signature if others <= own else other + self.signature
        if self.keys_of(combined) != own | others:
            raise PicoError(f"{self.version} would have too many signatures; remove its {SIGNATURE}, and sign it again")
        return combined

    def save_signature(self, folder: Path) -> None:
        with _as_owner_of(folder):
            _replace(Path(SIGNATURE), self.signature)

    def conflict(self) -> PicoError:
        """Return the error for a version that is published with another manifest."""
        return PicoError(
            f"{self.version} is already published with other files, and cannot change, because install lines contain "
            "its checksums; build the release with a new version number"
        )

    def publish(self, directory: Path) -> bool:
        """Write whatever the release's folder in a directory lacks, and return whether it has lacked anything.

        :raises PicoError: the version is published with other files, or the directory cannot be written.
        """
        try:
            base = directory if directory.exists() else directory.parent
            with _as_owner_of(base):
                (folder := directory.relative_to(base) / self.version).mkdir(parents=True, exist_ok=True)
                for parent in folder.parents:
                    sync_directory(parent)
                with locked(folder):
                    if _read(folder / MANIFEST) not in (None, self.manifest):
                        raise self.conflict()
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


def _read(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def _replace(path: Path, content: bytes | None) -> None:
    """Replace a file atomically, or remove it if the content is ``None``."""
    (partial := path.with_name(".partial")).unlink(missing_ok=True)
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
