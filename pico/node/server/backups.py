"""The part of a node that reports whether the fleet's last backup is old or outdated.

One node's backup is enough for a cluster. So each node publishes and stores the newest record that it has heard of, and
goes on warning after the node that made the backups has gone.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from pico.base.exposition import Samples
from pico.config.server import ServerConfig
from pico.node.cluster.published import NodeProperty
from pico.node.fleet.model import BackupStatus, time_of
from pico.node.server.backup_record import BackupRecord, basis_of, record_file
from pico.node.server.cluster import ClusterPart
from pico.node.server.part import Part
from pico.node.server.shared import Node

#: Seconds after which a daily backup is overdue.
MAX_AGE: Final = 36 * 3600

#: Seconds between two looks at the file and at the other nodes.
INTERVAL: Final = 10.0


class Backups(Part):
    """Keeps the record of the last backup, and exports it as metrics."""

    def __init__(self, node: Node, cluster: ClusterPart) -> None:
        self._node = node
        self._cluster = cluster
        self._basis = basis_of(node.config)
        self._file = record_file(node.config.state_dir) if node.config.state_dir else None
        self._record = BackupRecord()
        self._timer = node.deadlines.watch(self._look_due)
        node.metrics.gauges(
            "pico_backup_timestamp_seconds",
            "When the last complete backup of any node was made. Missing if none is known.",
            [],
            lambda: [((), made)] if (made := self.latest().made) else [],
        )
        node.metrics.gauges(
            "pico_backup_outdated",
            "1 if a new secret, domain or database has outdated the last backup, or a daily backup is 36 hours old.",
            ["reason"],
            self._reasons,
        )

    def latest(self) -> BackupRecord:
        """Return the newest record, after storing and publishing it."""
        now = self._node.time_of_day()
        record = self._record
        if self._file is not None:
            with suppress(OSError):
                record = (self._file.read() or record).after(record, now)
        for entry in self._node.table.entries:
            with suppress(KeyError, msgspec.DecodeError):
                other = msgspec.json.decode(entry.properties[NodeProperty.BACKUP], type=BackupRecord)
                # Nodes share their database, even if each has another address for it.
                record = record.after(replace(other, basis=replace(other.basis, database=self._basis.database)), now)
        if record != self._record:
            self._record = record
            self._cluster.publish(NodeProperty.BACKUP, msgspec.json.encode(record).decode())
            if self._file is not None:
                consequence = "a restart makes this node forget the last backup"
                self._file.save(lambda stored: (stored or record).after(record, now), consequence)
        return record

    def describe(self) -> BackupStatus:
        record = self.latest()
        return BackupStatus(time_of(record.made) if record.made else None, record.is_scheduled)

    def _reasons(self) -> Samples:
        record = self.latest()
        now = self._node.time_of_day()
        reasons = {}
        if record.made:
            reasons = {name: getattr(record.basis, name) != value for name, value in asdict(self._basis).items()}
        if record.is_scheduled:
            reasons["age"] = now > record.made + MAX_AGE or not record.is_plausible(now)
        return [((reason,), float(applies)) for reason, applies in reasons.items()]

    def _look_due(self) -> None:
        self._timer.set(INTERVAL)
        self.latest()

    async def start(self) -> None:
        if self._file is not None:
            self._look_due()

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        def commit() -> None:
            # The domain and the database change only with a new process.
            self._basis = basis_of(replace(self._node.config, cluster=config.cluster))

        return commit

    async def close(self) -> None:
        self._timer.cancel()
