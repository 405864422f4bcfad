"""Builds small archives."""

from __future__ import annotations

import io
import tarfile


def tar(entries) -> bytes:
    """:param entries: by name, the content of a program, the target of a symbolic link, or a type and a target."""
    with tarfile.open(fileobj=(output := io.BytesIO()), mode="w:gz") as archive:
        for name, content in entries.items():
            entry = tarfile.TarInfo(name)
            if isinstance(content, bytes):
                entry.size, entry.mode = len(content), 0o4777
            else:
                entry.type, entry.linkname = (tarfile.SYMTYPE, content) if isinstance(content, str) else content
            archive.addfile(entry, io.BytesIO(content) if isinstance(content, bytes) else None)
    return output.getvalue()
