"""Reads the files of an installation, a gateway and a node's key from arbitrary bytes, as their owners do."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from pico.agent.managed.owner import APPROVALS_FILE, OWNER_STATUS_FILE, PROGRESS_FILE, read_approvals
from pico.agent.managed.timed import Approval, Moment, Progress, advance
from pico.base.state_files import json_file
from pico.client import DialSettings, parse_node_url
from pico.config.targets import Targets
from pico.config.text import format_time
from pico.errors import PicoError
from pico.forwarder.addresses import AddressBook
from pico.forwarder.web import Nodes
from pico.installer.fleets import FLEET_FILE, FleetInstallation, status_lines
from pico.node.server.key_history import TOKEN_KEY
from pico.node.server.own_keys import REFUSED_RIGHTS, read_refused_rights
from tests.unit.node.server.network import Network

_INSTALLATION = FleetInstallation("example-com", is_system=False)
_APPROVAL = Approval(id="a", target="db:22", start=Moment(1000, 50), end=2000)
_NOW = Moment(1500, 550)


@contextmanager
def _stored(name: str, pieces: Sequence[bytes]) -> Iterator[Path]:
    """Put a file into both folders of a temporary installation, and yield one of its paths."""
    with tempfile.TemporaryDirectory() as home, patch.dict(os.environ, HOME=home):
        for folder in (_INSTALLATION.folder, _INSTALLATION.state):
            folder.mkdir(parents=True)
            (folder / name).write_bytes(b"".join(pieces))
        yield _INSTALLATION.folder / name


def _follow(records: dict[str, Progress], approvals: Sequence[Approval]) -> object:
    timed = [each.timed for each in advance(records, approvals, _NOW).values()]
    Targets([each.target for each in timed if not each.ended])
    return [(each.target, each.ended, format_time(each.end)) for each in timed]


def timed_targets(pieces: Sequence[bytes]) -> object:
    with _stored(APPROVALS_FILE, pieces) as path:
        try:
            approvals = read_approvals(path.parent)
        except PicoError:
            return None
    return _follow({}, approvals)


def progress_of_timed_targets(pieces: Sequence[bytes]) -> object:
    with _stored(PROGRESS_FILE, pieces) as path:
        return _follow(json_file(path, dict[str, Progress]).load() or {}, [_APPROVAL])


def agent_status(pieces: Sequence[bytes]) -> object:
    """Root prints this file, which the agent's account can write."""
    with _stored(OWNER_STATUS_FILE, pieces):
        status = _INSTALLATION.status()
    lines = status_lines(status) if status is not None else []
    if not all(line.isprintable() for line in lines):
        raise AssertionError(f"the status can control a terminal: {lines!r}")
    return lines


def fleet_record(pieces: Sequence[bytes]) -> object:
    with _stored(FLEET_FILE, pieces):
        try:
            return _INSTALLATION.record()
        except PicoError:
            return None


def gateway_addresses(pieces: Sequence[bytes]) -> object:
    host = Network().host("desk")
    nodes = Nodes([DialSettings(url=parse_node_url("http://node:8000"))], host, host, shared_connections=0)
    with _stored("gateway.json", pieces) as path:
        book = AddressBook(nodes, 100, path, host)
        book.start()
    return book.addresses


def refused_rights(pieces: Sequence[bytes]) -> object:
    with _stored(REFUSED_RIGHTS, pieces) as path:
        return read_refused_rights(path.with_name(TOKEN_KEY))
