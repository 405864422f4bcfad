"""Signs releases with the real ``ssh-keygen``."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Mapping
from pathlib import Path

from pico.wire.releases import MANIFEST, NAMESPACE, SIGNATURE, Manifest, ReleaseFile
from tests.executables import tool


def ssh_keygen(*arguments: str | Path, data: bytes = b"") -> bytes:
    command = [tool("ssh-keygen", "openssh-client"), *arguments]
    return subprocess.run(command, input=data, capture_output=True, check=True).stdout


class Signer:
    """A new key, whose private half is the file at ``path``."""

    def __init__(self, path: Path, kind: str = "ed25519") -> None:
        self.path = path
        ssh_keygen("-t", kind, "-N", "", "-C", "release key", "-f", path)
        self.public = path.with_name(f"{path.name}.pub").read_text().strip()

    def sign(self, data: bytes, namespace: str = NAMESPACE) -> bytes:
        return ssh_keygen("-Y", "sign", "-n", namespace, "-f", self.path, data=data)

    def release(self, version: str, files: Mapping[str, bytes], namespace: str = NAMESPACE) -> dict[str, bytes]:
        """Return the files together with their manifest and its signature."""
        listed = {name: ReleaseFile(len(data), hashlib.sha256(data).hexdigest()) for name, data in files.items()}
        manifest = Manifest(version, listed).format()
        return {**files, MANIFEST: manifest, SIGNATURE: self.sign(manifest, namespace)}
