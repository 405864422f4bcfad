"""A folder of dated backups, and their encryption with the program age.

Several nodes may share a folder, so each name has a random tag of its node. The tag is not part of a backup. A rebuilt
node or a copy therefore never deletes the backups from which it was made.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Final

from pico.base.state_files import make_directory, try_lock, write_private
from pico.errors import PicoError

#: The file in ``state_dir`` with the node's tag.
NODE_TAG: Final = "backup-tag"

#: The number of backups that stay however old they are, so that a long gap or a wrong clock does not empty the folder.
ALWAYS_KEPT: Final = 3


class BackupFolder:
    """One node's backups in a folder. Methods raise :class:`OSError` if a file cannot be used."""

    def __init__(self, path: Path, state_dir: Path) -> None:
        self._path = path
        self._state_dir = state_dir

    @contextmanager
    def reserved(self) -> Iterator[None]:
        """Create the folder, keep this node's other commands out of it, and delete what an interrupted one has left."""
        if not self._path.parent.is_dir():
            raise PicoError(f"{self._path.parent} does not exist; create it, or mount its disk")
        make_directory(self._path)
        lock = try_lock(self._state_dir / f"{NODE_TAG}.lock")
        if lock is None:
            raise PicoError(f"another backup of {self._state_dir} is running; wait until it has ended")
        try:
            for unfinished in self._path.glob(f".pico-*-{self._tag()}.backup.*"):
                unfinished.unlink()
            yield
        finally:
            os.close(lock)

    def path_for(self, moment: float, *, is_encrypted: bool) -> Path:
        """Return the path of a backup that is made at some time. The names sort by their time."""
        name = f"pico-{datetime.fromtimestamp(moment, UTC):%Y-%m-%dT%H%M%SZ}-{self._tag()}.backup"
        return self._path / (f"{name}.age" if is_encrypted else name)

    def backups(self) -> list[Path]:
        """Return this node's backups, the oldest first."""
        pattern = re.compile(rf"pico-[0-9-]{{10}}T[0-9]{{6}}Z-{self._tag()}\.backup(\.age)?")
        return sorted(path for path in self._path.iterdir() if pattern.fullmatch(path.name))

    def delete_before(self, moment: float) -> int:
        """Delete this node's backups from before some time, and return their number."""
        first_kept = self.path_for(max(moment, 0), is_encrypted=False)
        old = [path for path in self.backups()[:-ALWAYS_KEPT] if path < first_kept]
        for path in old:
            path.unlink()
        return len(old)

    def _tag(self) -> str:
        path = self._state_dir / NODE_TAG
        with suppress(FileNotFoundError):
            if re.fullmatch(b"[0-9a-f]{8}", stored := path.read_bytes()):
                return stored.decode()
        tag = secrets.token_hex(4)
        write_private(path, tag.encode())
        return tag


def find_age() -> str:
    """Return the path of the program age.

    :raises PicoError: it is not installed.
    """
    # The PATH of cron lacks /usr/local/bin.
    found = shutil.which("age") or shutil.which("age", path="/usr/local/bin")
    if found is None:
        raise PicoError("--encrypt-to needs the program age; install it, for example with: sudo apt install age")
    return found


@contextmanager
def encrypting(output: IO[bytes], recipients: Sequence[str]) -> Iterator[IO[bytes]]:
    """Provide a stream whose content reaches ``output`` encrypted, or unchanged if there are no recipients.

    :raises PicoError: the output is incomplete.
    """
    if not recipients:
        yield output
        return
    command = [find_age(), *(f"--recipient={each}" for each in recipients)]
    age = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=subprocess.PIPE)
    assert age.stdin is not None
    is_complete = False
    try:
        with suppress(BrokenPipeError):  # age has ended, and says why.
            yield age.stdin
            age.stdin.flush()
            is_complete = True
    finally:
        _, message = age.communicate()
    if age.returncode or not is_complete:
        reason = message.decode(errors="replace").partition("\n")[0] or f"age has ended with status {age.returncode}"
        raise PicoError(f"cannot encrypt the backup: {reason}")
