"""A bounded set of endpoints that a node remembers after they have lost their last tunnel, even across a restart."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from pico.base.names import EndpointKey, TenantId
from pico.base.state_files import Saver, json_file
from pico.node.fair_table import FairTable

#: The maximum number of endpoints in a set. At the limit, the owner with the most endpoints loses the endpoint to which
#: an agent connected least recently.
MAX_KNOWN: Final = 10_000

#: Seconds for which changes are batched before the file is written.
_DELAY: Final = 1.0


class KnownEndpoints:
    """The endpoints that have some property, each with an optional note. They are stored in a file."""

    def __init__(
        self,
        path: Path | None,
        clock: IReactorTime,
        owner_of: Callable[[EndpointKey], str] = lambda key: key.tenant,
        limit_of: Callable[[str], int] = lambda owner: 0,
        saver: Saver | None = None,
        *,
        which: str = "it has known",
    ) -> None:
        """:param path: the file; ``None`` to keep the endpoints only in memory.
        :param owner_of: returns the owner of an endpoint, usually its tenant.
        :param limit_of: see :class:`~pico.node.fair_table.FairTable`.
        :param which: the property, for the warning that the file cannot be written.
        :raises pico.errors.StateUnavailable: the file cannot be read right now.
        """
        self._clock = clock
        self._keys: FairTable[EndpointKey, str] = FairTable(limit_of)
        self._owner_of = owner_of
        self._file = json_file(path, list[list[str]]) if path is not None else None
        self._saver = saver or Saver(clock)
        self._which = which
        self._writing: IDelayedCall | None = None
        for row in (self._file.load() if self._file is not None else None) or ():
            # Rows of earlier versions are shorter.
            tenant, endpoint, note = [*row, "", "", ""][:3]
            key = EndpointKey(TenantId(tenant), endpoint)
            self._keys.put(owner_of(key), key, note)

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[EndpointKey]:
        return iter(self._keys)

    def __contains__(self, key: EndpointKey) -> bool:
        return key in self._keys

    def note_of(self, key: EndpointKey) -> str | None:
        return self._keys.get(key)

    def add(self, key: EndpointKey, note: str = "") -> EndpointKey | None:
        """Remember an endpoint, and return the endpoint that was evicted for it, if any."""
        owner = self._owner_of(key)
        evicted = None
        if self._keys.get(key) != note:
            self._write_soon()
        if key not in self._keys and len(self._keys) >= MAX_KNOWN:
            self._keys.pop(evicted := self._keys.oldest(self._keys.displaced_by(owner)))
        self._keys.put(owner, key, note)
        return evicted

    def discard(self, key: EndpointKey) -> None:
        if key in self._keys:
            self._keys.pop(key)
            self._write_soon()

    def forget_tenant(self, tenant: str) -> None:
        for key in [key for key in self if key.tenant == tenant]:
            self.discard(key)

    def flush(self) -> None:
        """Write the changes that have not been written yet."""
        writing = self._writing
        self._writing = None
        if writing is None or self._file is None:
            return
        if writing.active():
            writing.cancel()
        rows = [[key.tenant, key.endpoint, *filter(None, [note])] for key, note in self._keys.items()]
        self._saver.save(self._file, rows, f"a restart makes this node forget which endpoints {self._which}")

    def _write_soon(self) -> None:
        if self._file is not None and self._writing is None:
            self._writing = self._clock.callLater(_DELAY, self.flush)
