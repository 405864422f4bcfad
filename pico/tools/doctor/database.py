"""Checks whether a node can use the fleet's database."""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

import msgspec

from pico.config.addresses import parse_address
from pico.config.fleet import DatabaseAddress, parse_database
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.transaction import DatabaseUnavailable, Mode, NoRecords
from pico.node.fleet.membership.records import select_agents
from pico.node.fleet.model import DatabaseStatus, Problem
from pico.node.fleet.operator_key import OPERATOR_KEY, operator_token
from pico.tools.doctor.finding import Check, Finding, fail, ok

_SUBJECT = "database"

#: Seconds to wait for a running node, and the maximum size of its response in bytes.
_TIMEOUT = 2
_MAX_BODY = 65_536


def checks_of_database(config: ServerConfig) -> Sequence[Check]:
    """Return the checks if the node has a database. The default file exists only after the first invitation."""
    address = parse_database(config.database.url, config.state_dir)
    if address is None or not (config.database.url or os.path.lexists(address.path)):
        return []
    return [Check(_SUBJECT, partial(_check, address)), Check(_SUBJECT, partial(_ask_node, config))]


def _check(address: DatabaseAddress) -> list[Finding]:
    try:
        with closing(make_connection(address, time.time)) as connection:
            connection.rehearse()
            with connection.transaction(Mode.READ, migrate=False) as transaction:
                agents = len(select_agents(transaction, "removed IS NULL"))
    except NoRecords:
        return [ok(_SUBJECT, f"{address!r} has no records yet; a node creates its tables")]
    except (ConfigError, DatabaseUnavailable) as error:
        advice = "check the database and database.url; until then, agents cannot join or renew their tokens"
        return [fail(_SUBJECT, f"cannot use {address!r}: {error}", advice)]
    if transaction.problems:
        return [fail(_SUBJECT, f"in {address!r}, {transaction.problems[0]}", "correct or remove that record")]
    return [ok(_SUBJECT, f"{address!r} responds, and has {agents} agent{'' if agents == 1 else 's'}")]


def _ask_node(config: ServerConfig) -> list[Finding]:
    """Report what only a running node knows: that a backup was restored, or that some of its work keeps failing."""
    admin = parse_address(config.admin.bind_addr)
    headers = {"Connection": "close"}
    # The node is on this machine, where its certificate has another name. The token is only valid for a moment.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    kind = partial(HTTPSConnection, context=context) if config.admin.tls.enabled else HTTPConnection
    with closing(kind(admin.local_host, admin.port, timeout=_TIMEOUT)) as connection:
        try:
            connection.request("GET", "/fleet/database", headers=headers)
            response = connection.getresponse()
            body = response.read(_MAX_BODY)
            if response.status == 401:
                key = msgspec.json.decode(body, type=Problem).key_file
                if not Path(key).match(OPERATOR_KEY):
                    return []
                token = operator_token(Path(key).read_text().strip(), admin.port, time.time())
                connection.request("GET", "/fleet/database", headers={**headers, "Authorization": f"Bearer {token}"})
                body = connection.getresponse().read(_MAX_BODY)
            status = msgspec.json.decode(body, type=DatabaseStatus)
        except (OSError, HTTPException, ValueError):
            return []  # No node runs, or this user may not ask it.
    problem, _, advice = "".join(filter(str.isprintable, status.problem)).rpartition("; ")
    return [fail(_SUBJECT, f"the running node says: {problem}", advice)] if problem else []
