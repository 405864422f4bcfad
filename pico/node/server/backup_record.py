"""What a node knows about the fleet's last complete backup. ``pico backup`` writes it, and nodes gossip it."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from pico.base.state_files import StateFile, json_file
from pico.config.fleet import parse_database
from pico.config.server import ServerConfig
from pico.node.server.own_keys import cluster_keys, fingerprint_of

#: The file in ``state_dir``.
BACKUP_RECORD: Final = "last-backup.json"

#: The file in ``state_dir`` with the checksum of the archive that was restored there.
RESTORED: Final = "restored"

#: Seconds by which a time may be ahead. A later time comes from a wrong clock, and would hide all further backups.
_MAX_AHEAD: Final = 3600


class Basis(msgspec.Struct, frozen=True):
    """Short hashes of the settings whose change outdates a backup."""

    secret: str = ""
    domain: str = ""
    database: str = ""


class BackupRecord(msgspec.Struct, frozen=True):
    """The content of the file. Times are in seconds since the epoch, and 0 stands for never.

    :ivar scheduled: when ``--into`` was last used, and ``unscheduled`` when the operator last ended daily backups.
    """

    made: int = 0
    scheduled: int = 0
    unscheduled: int = 0
    basis: Basis = Basis()

    @property
    def is_scheduled(self) -> bool:
        """Whether the operator expects a backup every day."""
        return self.scheduled > self.unscheduled

    def is_plausible(self, now: float) -> bool:
        return all(0 <= each <= now + _MAX_AHEAD for each in (self.made, self.scheduled, self.unscheduled))

    def after(self, other: BackupRecord | None, now: float) -> BackupRecord:
        """Combine two records. This one wins if both backups were made in the same second."""
        if other is None or not other.is_plausible(now):
            return self
        if not self.is_plausible(now):
            return other
        return replace(
            self if self.made >= other.made else other,
            scheduled=max(self.scheduled, other.scheduled),
            unscheduled=max(self.unscheduled, other.unscheduled),
        )


def basis_of(config: ServerConfig) -> Basis:
    keys = cluster_keys(config.cluster.secret_keys, config.cluster.name)
    database = parse_database(config.database.url, config.state_dir)
    # An SQLite file is restored into any state directory.
    place = repr(database) if database is not None and database.url else ""
    texts = (" ".join(map(fingerprint_of, keys)), config.domain, place)
    return Basis(*(sha256(text.encode()).hexdigest()[:12] for text in texts))


def record_file(state_dir: Path | str) -> StateFile[BackupRecord]:
    """Return the file. A damaged file stands for daily backups of which none is known, so that it causes a warning."""
    return json_file(Path(state_dir) / BACKUP_RECORD, BackupRecord, lambda _: BackupRecord(scheduled=1))
