"""Lets the running node try a database before ``pico cluster init`` moves the records there.

The command may run as root and outside the node's sandbox, so its own success proves little. It names the database in a
file in ``state_dir``, because the API's clients must not be able to make the node read files or connect elsewhere.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import msgspec
from twisted.internet.interfaces import IReactorThreads, IReactorTime
from twisted.internet.threads import deferToThreadPool

from pico.base.credential_files import find_file
from pico.base.state_files import json_file
from pico.config.fleet import DatabaseAddress
from pico.config.text import decode_secret
from pico.errors import PicoError, RemoteProtocolError
from pico.node.fleet.api.callers import APICaller, check_operator
from pico.node.fleet.api.routes import APIRoute
from pico.node.fleet.database.backup import try_database
from pico.node.fleet.model import Arguments, DatabaseHealth, DatabaseStatus

#: The file in ``state_dir``. Backups leave it out, like all files whose name begins with a dot.
CANDIDATE: Final = ".next-database"


class Candidate(msgspec.Struct, frozen=True):
    """The URL of a database that the node has to be able to use.

    :ivar file: where the node has to be able to read the URL; empty if it has not been written yet.
    """

    url: str
    file: str = ""

    def check(self) -> None:
        """Raise :class:`PicoError` if this process cannot use the database or read the file. This call blocks."""
        try_database(DatabaseAddress(url=self.url))
        if self.file and self._read_file() != self.url:
            raise PicoError(f"it reads a copy of {self.file}, which a reload does not refresh; restart the node")

    def _read_file(self) -> str:
        path = Path(find_file(self.file, os.environ.get("CREDENTIALS_DIRECTORY", "")))
        try:
            return decode_secret(path.read_bytes()).strip()
        except OSError as error:
            advice = (
                f"give it to the node's account, or add LoadCredential={Path(self.file).name}:{self.file} to its unit"
            )
            raise PicoError(f"cannot read {self.file}: {error.strerror}; {advice}") from None


class DatabaseCheck:
    """Handles the route, which only the admin port has."""

    def __init__(self, state_dir: str, clock: IReactorTime) -> None:
        """:param clock: the reactor."""
        self._state_dir = state_dir
        self._clock = clock
        self.routes = [APIRoute("POST", "/fleet/database/check", self.check_database, DatabaseStatus)]

    async def check_database(self, caller: APICaller, _: Arguments) -> DatabaseStatus:
        """Try the database to which `pico cluster init` is about to move the records. Only that command needs this."""
        check_operator(caller)
        candidate = json_file(Path(self._state_dir) / CANDIDATE, Candidate).load() if self._state_dir else None
        if candidate is None:
            raise RemoteProtocolError(409, "nothing to check", "run 'pico cluster init' with this node's state_dir")
        threads = IReactorThreads(self._clock)
        try:
            await deferToThreadPool(threads, threads.getThreadPool(), candidate.check)
        except PicoError as error:
            return DatabaseStatus(DatabaseHealth.UNREACHABLE, str(error))
        return DatabaseStatus(DatabaseHealth.OK, "")
