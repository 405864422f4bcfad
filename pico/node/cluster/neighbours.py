"""Remembers where the other nodes were, so that a node can ask them after a restart.

The first node of a cluster has no ``cluster.join``, and would otherwise serve until another node finds it. It might
then open an endpoint that became protected while it was down.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from pico.base.state_files import Saver, json_file
from pico.config.cluster import Cluster
from pico.node.cluster.member_table import MemberTable
from pico.node.gossip.messages import Address

#: The file in ``state_dir``.
FILE: Final = "neighbours.json"

#: The maximum number of addresses in the file.
MAX_NEIGHBOURS: Final = 8


class _Stored(msgspec.Struct, frozen=True):
    """The content of the state file in which a node remembers other nodes' gossip addresses across a restart.

    :ivar settings: the cluster name, bind address and seeds at the time of writing. If they have changed, the addresses
        are ignored.
    """

    settings: list[str]
    addresses: list[tuple[str, int]]


def stored_neighbours(state_dir: Path) -> Sequence[Address]:
    """Return the addresses in the file, whichever settings it was written with."""
    stored = json_file(state_dir / FILE, _Stored).load()
    return stored.addresses[:MAX_NEIGHBOURS] if stored is not None else []


class Neighbours:
    """The file with the gossip addresses of some other nodes.

    :ivar addresses: the addresses in the file.
    """

    def __init__(self, state_dir: str, config: Cluster, saver: Saver) -> None:
        """:raises pico.errors.StateUnavailable: the file cannot be read right now."""
        self._file = json_file(Path(state_dir) / FILE, _Stored) if state_dir else None
        self._settings = [config.name, config.gossip.bind_addr, *config.join]
        stored = self._file.load() if self._file is not None else None
        self._saver = saver
        self.addresses: Sequence[Address] = []
        if stored is not None and stored.settings == self._settings:
            self.addresses = stored.addresses[:MAX_NEIGHBOURS]

    def update(self, table: MemberTable) -> None:
        """Store the addresses of the nodes that are currently active. If there are none, keep the previous
        addresses.
        """
        found = sorted({(entry.host, entry.port) for entry in table.entries if entry.serves and not entry.udp_port})
        if found:
            self.store(found[:MAX_NEIGHBOURS])

    def store(self, addresses: list[Address]) -> None:
        """Write these gossip addresses of other nodes to the state file, if they differ from the stored ones."""
        if addresses != self.addresses and self._file is not None:
            self.addresses = addresses
            consequence = "after a restart, this node may serve before it has asked the other nodes"
            self._saver.save(self._file, _Stored(self._settings, addresses), consequence)
