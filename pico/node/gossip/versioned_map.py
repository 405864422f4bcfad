"""A replicated map of keys to values, in which every change has a version.

Entries are ordered by version, so the changes after a given version are the end of the map. Deleted keys are kept as
tombstones until the *floor* has passed them. Invariants:

- A copy at version *v* reflects every change up to *v*, except for outdated entries (see below).
- No current entry is at or below the floor. Only the owner raises it: when there are more tombstones than live keys, it
  drops the oldest entry if that is a tombstone, and republishes it otherwise. This needs no clock, and no copy can
  bring a deleted key back, however old it is.
- Entries of a copy at or below the floor are *outdated*: the key was deleted or has changed since. They remain visible
  until the copy has received everything that its source knows (``complete``), so that a key that was only republished
  does not disappear in between.
- Copies behind the floor receive changes from the floor on.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from pico.errors import PicoError
from pico.node.gossip.config import GossipLimits
from pico.node.gossip.messages import MAX_VERSION, Delta, Record

#: Prefix of keys that are set by gossip itself.
INTERNAL = b"\0"

#: Tombstones that are kept even if there are fewer live keys.
MIN_TOMBSTONES = 128

#: Entries that one deletion may drop or republish. Since most of the entries are tombstones at that point, there is
#: less than one republished key per deletion on average.
_MAX_COMPACTED = 8

#: A key and its new value, or None if it was deleted.
Change = tuple[bytes, bytes | None]


class VersionedMapFull(PicoError):
    """A key or value is too long, or the member publishes too many keys or bytes."""


class VersionedMap:
    """The keys of one member: either the local member's original, or a replica of another member's keys.

    :ivar version: the version of the last change.
    :ivar floor: the version up to which tombstones have been dropped; see the module's docstring.
    :ivar size: bytes of all keys and values.
    :ivar deleted: number of tombstones.
    :ivar internal: number of internal entries, and of their tombstones in ``deleted_internal``.
    :ivar refused: the number of replicated changes that were refused because they exceeded the limits.
    :ivar complete: whether there are no outdated entries.
    """

    __slots__ = (
        "_entries",
        "_limits",
        "complete",
        "deleted",
        "deleted_internal",
        "floor",
        "internal",
        "refused",
        "size",
        "version",
    )

    def __init__(self, limits: GossipLimits) -> None:
        self._limits = limits
        # In ascending order of versions.
        self._entries: dict[bytes, Record] = {}
        self.complete = True
        self.version = 0
        self.floor = 0
        self.size = 0
        self.deleted = 0
        self.internal = 0
        self.deleted_internal = 0
        self.refused = 0

    def __len__(self) -> int:
        """Number of entries, including tombstones."""
        return len(self._entries)

    def __iter__(self) -> Iterator[Record]:
        """All entries in ascending order of versions, including tombstones."""
        return iter(self._entries.values())

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """All live keys and their values."""
        return ((key, value) for key, _, value in self if value is not None)

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a live key."""
        record = self._entries.get(key)
        return None if record is None else record[2]

    def since(self, version: int) -> list[Record]:
        """Return the entries after a version, in ascending order."""
        records = []
        for record in reversed(self._entries.values()):
            if record[1] <= version:
                break
            records.append(record)
        records.reverse()
        return records

    # The original

    def put(self, key: bytes, value: bytes) -> bool:
        """Set a key.

        :return: whether it changed.
        :raises VersionedMapFull: a limit is exceeded.
        """
        old = self.get(key)
        if old == value:
            return False
        limits = self._limits
        if len(key) > limits.max_key or len(value) > limits.max_value:
            raise VersionedMapFull(f"keys are limited to {limits.max_key} bytes and values to {limits.max_value} bytes")
        if old is None and len(self) - self.deleted >= limits.max_keys:
            raise VersionedMapFull(f"a member can publish at most {limits.max_keys} keys")
        growth = len(value) - len(old or b"") + (0 if key in self._entries else len(key))
        if self.size + growth > limits.max_bytes:
            raise VersionedMapFull(f"a member can publish at most {limits.max_bytes} bytes")
        self._change(key, value)
        return True

    def put_internal(self, key: bytes, value: bytes) -> None:
        """Set a key-value pair that the gossip protocol itself uses. Such pairs are exempt from the limits on number
        and size.
        """
        if self.get(key) != value:
            self._change(key, value)

    def delete(self, key: bytes) -> bool:
        """Delete a key.

        :return: whether it existed.
        """
        if self.get(key) is None:
            return False
        self._change(key, None)
        self._compact()
        return True

    def _change(self, key: bytes, value: bytes | None) -> None:
        if self.version >= MAX_VERSION:
            raise VersionedMapFull("this member has reached the highest version")
        self._remove(key)
        self.version += 1
        self._append((key, self.version, value))

    def _compact(self) -> None:
        for _ in range(_MAX_COMPACTED):
            if self.deleted <= max(MIN_TOMBSTONES, len(self) - self.deleted):
                return
            key, version, value = next(iter(self))
            if value is None:
                self._remove(key)
            else:
                self._change(key, value)
            self.floor = version

    # A copy

    def apply(self, delta: Delta) -> list[Change] | None:
        """Apply the changes in a delta that this replica does not have yet.

        :return: the keys that changed, or None if changes before the delta are missing.
        """
        known = self.version
        if delta.after > max(known, delta.floor):
            return None
        if delta.floor > self.floor:
            self.floor = delta.floor
            self.complete = False
        changes: list[Change] = []
        if delta.up_to > known:
            self.version = delta.up_to
            for record in delta.records:
                if record[1] > known:
                    self._replace(record, changes)
        # A sender with an older floor may be complete and still have entries that are outdated by now.
        if delta.complete and not self.complete and delta.floor == self.floor:
            self.complete = True
            for key, _, value in list(takewhile(lambda record: record[1] <= self.floor, self)):
                self._remove(key)
                if value is not None:
                    changes.append((key, None))
        return changes

    def _replace(self, record: Record, changes: list[Change]) -> None:
        key, _, value = record
        old = self._remove(key)
        limits = self._limits
        length = 0 if value is None else len(value)
        # There may be as many tombstones as live keys. Records that are too long could not be sent to other members.
        if (
            len(self._entries) < 2 * limits.max_keys + MIN_TOMBSTONES
            and self.size + len(key) + length <= 2 * limits.max_bytes
            and len(key) <= limits.max_key
            and length <= limits.max_value
        ):
            self._append(record)
        else:
            self.refused += 1
            value = None
        if value != old:
            changes.append((key, value))

    def _remove(self, key: bytes) -> bytes | None:
        record = self._entries.pop(key, None)
        if record is None:
            return None
        self._count(record, -1)
        return record[2]

    def _append(self, record: Record) -> None:
        self._entries[record[0]] = record
        self._count(record, 1)

    def _count(self, record: Record, sign: int) -> None:
        key, _, value = record
        self.size += sign * (len(key) + len(value or b""))
        if value is None:
            self.deleted += sign
        if key.startswith(INTERNAL):
            self.internal += sign
            if value is None:
                self.deleted_internal += sign
