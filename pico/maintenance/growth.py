"""Prepares a single server for further nodes: its records move to PostgreSQL, and its port for nodes opens."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import attrs
import msgspec

from pico.base.state_files import replacing, write_private
from pico.config.addresses import Address, is_local, parse_address
from pico.config.exposure import with_addresses
from pico.config.fields import parse_value
from pico.config.fleet import DEFAULT_FILE, DatabaseAddress
from pico.config.keys import keys_of
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.installer.systemd import find_account, is_root
from pico.maintenance.database_url import DatabaseChoice, with_files_copied
from pico.maintenance.local_node import DATABASE_FILE, NO_SECRET, NodeSetup, rewrite
from pico.maintenance.settings_file import Value
from pico.node.fleet.database.backup import HasRecords, move_database, summarize
from pico.node.gossip.seeds import parse_seed
from pico.node.server.database_check import CANDIDATE, Candidate

assert sys.platform != "win32"  # see pico.cli.main


class Growth:
    """The steps of ``pico cluster init``. They raise :class:`PicoError` in a state in which the node keeps working."""

    def __init__(self, node: NodeSetup, ask_node: Callable[[], bool], announce: Callable[[str], object]) -> None:
        """:param ask_node: lets the running node try the database in :data:`CANDIDATE`, and returns whether it could be
            asked.
        :param announce: is told what happens to the records.
        """
        if not node.config.cluster.secret_keys:
            raise PicoError(NO_SECRET)
        self._node = node
        self._ask_node = ask_node
        self._announce = announce

    def prepare(self, choice: DatabaseChoice, address: str, *, replace: bool) -> None:
        """Move the records and change the configuration, as far as that has not been done. The node needs a reload.

        :param address: the host at which other nodes reach this node; empty to let the node detect it.
        """
        node = self._node
        settings = _port_settings(node, address)
        text = node.text_with(settings)
        source = node.database
        moved_to = summarize(source).moved_to if source is not None and source.path else ""
        current = DatabaseAddress(url=moved_to) if moved_to else source
        # The node's account owns its secret, and has to read the new files too.
        like = os.stat(node.loaded.files.get("cluster.secret_keys_file", node.path))
        file = Path(node.path).absolute().with_name(DATABASE_FILE)
        target = attrs.evolve(choice, url=with_files_copied(choice.url, file.parent, like)).applied_to(current)
        if current is None or target is None or not target.url:
            raise PicoError("the nodes of a cluster share a PostgreSQL database; name an empty one with --database")
        if current.url and repr(target) != repr(current):
            raise PicoError(f"the records are in {current!r} already; to move them, see 'pico database copy --help'")
        in_file = node.loaded.files.get("database.url_file", "") if target == source else ""
        self._try(Candidate(target.url, in_file))
        if target != source:
            text = node.text_with({**settings, "database.url": None, "database.url_file": DATABASE_FILE})
            if current.url and not summarize(target).id:
                raise PicoError(
                    f"this user does not see the fleet's records in {target!r}; name the user who owns them"
                )
            with replacing(file, like) as output:
                output.write(f"{target.url}\n".encode())
            self._try(Candidate(target.url, str(file)))
        if current.path:
            self._move(current, target, replace=replace)
        elif target != current:
            self._announce(f"this node gets the new password or parameters for {target!r}; repeat that on all nodes")
        else:
            self._announce(f"the fleet's records are in {target!r}")
        rewrite(node.path, text)

    def _move(self, source: DatabaseAddress, target: DatabaseAddress, *, replace: bool) -> None:
        present = summarize(target)
        if replace and present.id:
            self._announce(f"overwriting {present} in {target!r}")
        try:
            move_database(source, target, replace=replace)
        except HasRecords:
            advice = "name an empty database, or add --replace to overwrite them"
            if present.id == summarize(source).id:
                advice += "; to use them instead, restore this node's backup again with --database and --keep-database"
            raise PicoError(f"{target!r} has {present}; {advice}") from None
        self._announce(f"moved the fleet's records to {target!r}")

    def _try(self, candidate: Candidate) -> None:
        """Check a database with the rights of the node, which this command may exceed."""
        state = self._node.state_dir
        write_private(state / CANDIDATE, msgspec.json.encode(candidate))
        try:
            if not self._ask_node():
                candidate.check()  # This also imports modules that the node's account may not be able to read.
                with _as_owner_of(state):
                    candidate.check()
        finally:
            (state / CANDIDATE).unlink(missing_ok=True)


@contextmanager
def _as_owner_of(path: Path) -> Iterator[None]:
    """Let root act as the account that owns a file. Accounts that systemd creates for a running unit are unknown."""
    account = None
    with suppress(KeyError):
        account = find_account(path.owner())
    if account is None or not is_root() or not account.uid:
        yield
        return
    group = os.getegid()
    groups = os.getgroups()
    os.setgroups(account.groups)
    os.setegid(account.gid)
    os.seteuid(account.uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def _port_settings(node: NodeSetup, address: str) -> dict[str, Value | None]:
    bound = parse_address(with_addresses(node.config).cluster.gossip.bind_addr)
    settings: dict[str, Value | None] = {}
    if is_local(bound.host):
        settings["cluster.gossip.bind_addr"] = f":{bound.port}"
    if address:
        try:
            advertised = str(Address(*parse_seed(address, bound.port)))
            parse_value(keys_of(ServerConfig).by_path["cluster", "gossip", "advertise_addr"], advertised)
        except ValueError as error:
            raise PicoError(f"--address: {error}") from None
        settings["cluster.gossip.advertise_addr"] = advertised
    return settings


def abandoned_files(node: NodeSetup) -> list[Path]:
    """Return the files of the SQLite database whose records have moved; none if there is no such database."""
    own = node.database
    path = Path(own.path) if own is not None and own.path else node.state_dir / DEFAULT_FILE
    if not summarize(DatabaseAddress(path=str(path))).moved_to:
        return []
    # The file itself comes first, because it would have its records again if it lost its log.
    return [path, Path(f"{path}-wal"), Path(f"{path}-shm")]
