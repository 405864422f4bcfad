"""Prepares a single server for further nodes: its records move to PostgreSQL, and its port for nodes opens."""

from __future__ import annotations

import os
from pathlib import Path
from urllib.parse import parse_qs, quote, urlsplit

from pico.base.state_files import replacing
from pico.config.addresses import is_local, parse_address
from pico.config.exposure import with_addresses
from pico.config.fleet import DEFAULT_FILE, DatabaseAddress, parse_database
from pico.errors import PicoError
from pico.maintenance.local_node import DATABASE_FILE, NO_SECRET, NodeSetup, rewrite
from pico.maintenance.settings_file import Value
from pico.node.fleet.database.backup import move_database, summarize


def database_address(url: str, password: str) -> DatabaseAddress:
    """Combine the address of a PostgreSQL database with its password, which may be empty.

    :raises ValueError: the address has another form, or contains a password.
    """
    parts = urlsplit(url)
    # The setting's own error would suggest forms that this command refuses.
    address = parse_database(url) if parts.scheme.startswith("postgres") else None
    if address is None or not address.url or not parts.hostname or not parts.username:
        raise ValueError("write postgresql://USER@HOST/DATABASE, with a host that all nodes can reach")
    if parts.password is not None or "password" in parse_qs(parts.query):
        raise ValueError("other users can see a command line; leave the password out, and add --password-file")
    if not password:
        return address
    return DatabaseAddress(url=address.url.replace("@", f":{quote(password, safe='')}@", 1))


def prepare_cluster(node: NodeSetup, target: DatabaseAddress | None, address: str, *, replace: bool) -> str:
    """Move the records and change the configuration file, as far as that has not been done. The node needs a reload.

    :param target: the new database; ``None`` if the node uses PostgreSQL already.
    :param address: the host at which other nodes reach this node; empty to let the node detect it.
    :return: what has happened to the records.
    :raises PicoError: the node keeps working, and the call can be repeated.
    """
    if not node.config.cluster.secret_keys:
        raise PicoError(NO_SECRET)
    settings = _port_settings(node, address)
    source = node.database
    if source is not None and source.url:
        if target is not None and repr(target) != repr(source):
            raise PicoError(f"the node uses {source!r} already; to move its records, see 'pico database copy --help'")
        rewrite(node.path, node.text_with(settings))
        return f"the fleet's records are in {source!r}"
    if source is None or target is None:
        raise PicoError("the nodes of a cluster share a PostgreSQL database; name an empty one with --database")
    # Everything that can be refused comes before the move.
    text = node.text_with({**settings, "database.url": None, "database.url_file": DATABASE_FILE})
    moved_to = summarize(source).moved_to
    if moved_to and repr(DatabaseAddress(url=moved_to)) != repr(target):
        raise PicoError(f"the records have moved to {DatabaseAddress(url=moved_to)!r}; repeat the command with that")
    summarize(target)
    # The node's account owns its secret, and has to read this file too.
    secret = node.loaded.files.get("cluster.secret_keys_file", node.path)
    with replacing(Path(node.path).with_name(DATABASE_FILE), os.stat(secret)) as file:
        file.write(f"{target.url}\n".encode())
    if not moved_to:
        move_database(source, target, replace=replace)
    rewrite(node.path, text)
    return f"moved the fleet's records to {target!r}"


def _port_settings(node: NodeSetup, address: str) -> dict[str, Value | None]:
    bound = parse_address(with_addresses(node.config).cluster.gossip.bind_addr)
    settings: dict[str, Value | None] = {}
    if is_local(bound.host):
        settings["cluster.gossip.bind_addr"] = f":{bound.port}"
    if address:
        host = f"[{address}]" if ":" in address else address
        settings["cluster.gossip.advertise_addr"] = f"{host}:{bound.port}"
    return settings


def abandoned_files(node: NodeSetup) -> list[Path]:
    """Return the files of the SQLite database whose records have moved; none if there is no such database."""
    own = node.database
    path = Path(own.path) if own is not None and own.path else node.state_dir / DEFAULT_FILE
    if not summarize(DatabaseAddress(path=str(path))).moved_to:
        return []
    # The file itself comes first, because it would have its records again if it lost its log.
    return [path, Path(f"{path}-wal"), Path(f"{path}-shm")]
