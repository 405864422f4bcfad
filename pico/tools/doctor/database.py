"""Checks whether a node can use the fleet's database."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial

from pico.config.fleet import DatabaseAddress, parse_database
from pico.config.server import ServerConfig
from pico.errors import PicoError
from pico.node.fleet.database.connection import NoRecords, make_connection
from pico.tools.doctor.finding import Check, Finding, fail, ok

_SUBJECT = "database"


def checks_of_database(config: ServerConfig) -> Sequence[Check]:
    """Return a check if the node has a database. The default file exists only after the first invitation."""
    address = parse_database(config.database.url, config.state_dir)
    if address is None or not (config.database.url or os.path.lexists(address.path)):
        return []
    return [Check(_SUBJECT, partial(_check, address))]


def _check(address: DatabaseAddress) -> list[Finding]:
    try:
        with closing(make_connection(address, time.time)) as connection, connection.transaction(read_only=True) as read:
            agents = read.execute("SELECT count(*) FROM agents WHERE removed IS NULL")[0][0]
    except NoRecords:
        return [ok(_SUBJECT, f"{address!r} has no records yet; a node creates its tables")]
    except PicoError as error:
        advice = "check the database and database.url; until then, agents cannot join or renew their tokens"
        return [fail(_SUBJECT, f"cannot use {address!r}: {error}", advice)]
    return [ok(_SUBJECT, f"{address!r} responds, and has {agents} agent{'' if agents == 1 else 's'}")]
