"""What the nodes remember of the fleet's database, and the check that a database has not fallen behind it.

The database counts the changes that must never be undone. Nodes remember its ID and the highest count, in ``state_dir``
and by gossip. A database with another ID or a lower count has been replaced or restored, however that was done. It may
list removed agents and used invitations as valid, so no agent joins or renews until an operator accepts it.
"""

from __future__ import annotations

from pathlib import Path
from threading import Lock
from typing import Final

import msgspec
from twisted.internet.interfaces import IReactorThreads, IReactorTime
from twisted.logger import Logger

from pico.base.state_files import json_file
from pico.config.text import format_time
from pico.node.fleet.database.backup import LOST_CHANGES, time_of_backup
from pico.node.fleet.database.transaction import Transaction

_log: Final = Logger(namespace="fleet")

#: The file in ``state_dir`` with the database's ID and highest count.
MARK_FILE: Final = "fleet/database.json"

#: Stands for the ID of a database where there is none.
NOTHING: Final = "-"

ACCEPT: Final = "'pico database accept'"


class Mark(msgspec.Struct, frozen=True):
    """The ID of the fleet's database, and the highest count of changes that it has had."""

    id: str = NOTHING
    changes: int = 0

    @property
    def is_lost(self) -> bool:
        """Whether the file was damaged. It may have had any count, so the mark stands for a database that is gone."""
        return self.id.startswith("lost-")

    def lost_changes(self, transaction: Transaction) -> int:
        """Return the number of changes that a database lacks."""
        # 'pico database copy' notes the count that it overwrites, of which not every node may have heard.
        ((noted,),) = transaction.execute("SELECT coalesce(max(changes), 0) FROM restores")
        overwritten = max(int(noted) - transaction.changes, 0)
        if transaction.id == self.id:
            return max(self.changes - transaction.changes, overwritten)
        return max(0 if transaction.replaces == self.id else self.changes, overwritten)

    def why_distrusted(self, transaction: Transaction) -> str:
        """Say why a database cannot be trusted, and what to do about it; return an empty string if it can."""
        lost = self.lost_changes(transaction)
        if not lost:
            return ""
        if saved := time_of_backup(transaction):
            return (
                f"the fleet was restored from a backup of {format_time(saved)}, and may lack later removals and "
                f"revocations; check 'pico fleet list' and 'pico fleet unknown', and run {ACCEPT}"
            )
        if self.is_lost and transaction.replaces != self.id:
            return (
                f"{MARK_FILE} in state_dir was damaged, so the node cannot tell whether an old backup was restored; "
                f"check 'pico fleet list', and run {ACCEPT}"
            )
        if self.changes and self.id not in (transaction.id, transaction.replaces):
            return (
                "the database is not the one that the nodes remember; correct database.url, copy the fleet's records "
                f"into it with 'pico database copy', or run {ACCEPT}"
            )
        # An earlier restore has made the count jump.
        which = f"the last {lost}" if lost < LOST_CHANGES else "later"
        return (
            f"the database lacks {which} joins, removals or other changes, so a backup was restored; restore a "
            f"newer backup, or check 'pico fleet list' and run {ACCEPT}"
        )


class MarkFile:
    """Keeps a mark in ``state_dir``. Each join changes the mark, so the file is written and synced in a thread.

    :ivar mark: the mark that the file has, or is about to get.
    """

    def __init__(self, state_dir: str, clock: IReactorTime) -> None:
        """:param clock: normally the reactor. A simulated clock has no threads, so the file is then written at once.
        :raises pico.errors.PicoError: the state directory cannot be read.
        """
        path = Path(state_dir) / MARK_FILE
        self._file = json_file(path, Mark, lambda modified: Mark(f"lost-{modified:.0f}", 1)) if state_dir else None
        self._threads = IReactorThreads(clock, None)
        self._lock = Lock()
        self._is_writing = False
        self._problem = ""
        self.mark = self._saved = (self._file.load() if self._file is not None else None) or Mark()

    def save(self, *, wait: bool = False) -> None:
        """Write the mark unless the file has it. After a failure, the next call tries again."""
        threads = self._threads
        if self.mark == self._saved:
            return
        if wait or threads is None:
            self._written(*self._write())
        elif not self._is_writing:
            self._is_writing = True
            threads.callInThread(lambda: threads.callFromThread(self._written, *self._write()))

    def _write(self) -> tuple[Mark, str]:
        def merge(stored: Mark | None) -> Mark | None:
            if stored is not None and stored.id == mark.id and stored.changes > mark.changes:
                return None
            return mark

        with self._lock:
            mark = self.mark
            try:
                if self._file is not None:
                    self._file.update(merge)
            except OSError as error:
                return mark, f"cannot write {self._file and self._file.path}: {error.strerror}"
        return mark, ""

    def _written(self, mark: Mark, problem: str) -> None:
        if problem and not self._problem:
            consequence = "until that works, a restart may make this node overlook a restored database"
            _log.warn("{problem}; {consequence}; check state_dir", problem=problem, consequence=consequence)
        self._is_writing = False
        self._problem = problem
        if not problem:
            self._saved = mark
            self.save()
