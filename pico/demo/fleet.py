"""The demo's small fleet: the invitations of its agents, and their command lines."""

from __future__ import annotations

import secrets
import time
from pathlib import Path
from typing import Final

from pico.config.fleet import DatabaseAddress
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.transaction import Mode
from pico.node.fleet.membership.invitations import InvitationRecord, add_invitation, hash_of
from pico.node.fleet.remote.instructions import add_invitation_services
from pico.wire.check_in import ManagedService
from pico.wire.fleet import Invitation

#: The names of the agents, which are also their endpoints, and their customers. The last is for taking offline.
MEMBERS: Final = {"headquarters": "acme", "warehouse": "acme", "plant-2": "globex"}

#: The agent whose service comes from its invitation, and can be changed with ``pico fleet expose``.
MANAGED: Final = "warehouse"

#: Seconds after which the demo's agents count as offline.
OFFLINE_AFTER: Final = 5


def node_flags(directory: Path) -> list[str]:
    """Return the flags with which the nodes keep their state, and share a database, in the demo's directory."""
    return [
        *("--state-dir", str(directory / "nodes")),
        *("--database.url", f"sqlite://{directory / 'fleet.db'}"),
        *("--fleet.offline-after", f"{OFFLINE_AFTER}s"),
    ]


def agent_arguments(directory: Path, name: str, service: int) -> list[str]:
    """Return the arguments of ``pico`` for an agent that joins the fleet, and exposes the service on a port."""
    return [
        *(
            ("agent", "managed", f"--target=localhost:{service}")
            if name == MANAGED
            else ("agent", "http", name, str(service))
        ),
        *("--connect.invitation-file", str(directory / f"{name}.invitation")),
        *("--connect.identity", str(directory / f"{name}.json")),
    ]


def write_invitations(directory: Path, url: str, service: int) -> None:
    """Create the database, and a file with an invitation for each agent.

    ``pico fleet invite`` would refuse, because the demo's nodes also accept agents without a token.
    """
    connection = make_connection(DatabaseAddress(path=str(directory / "fleet.db")), time.time)
    with connection.transaction(Mode.CHANGE, create=True) as transaction:
        for number, (name, customer) in enumerate(MEMBERS.items(), 1):
            secret = secrets.token_urlsafe(24)
            record = InvitationRecord(
                id=f"demo{number}",
                hash=hash_of(secret),
                tenant="",
                name=name,
                endpoints=[name, f"{name}-*"],
                labels={"customer": customer},
                ports=False,
                ephemeral=False,
                replaces="",
                uses=1,
                used=0,
                created=transaction.now,
                expires=transaction.now + 3600,
            )
            add_invitation(transaction, record)
            if name == MANAGED:
                web = ManagedService(endpoint=name, address=f"http://localhost:{service}", public=True, by="demo")
                add_invitation_services(transaction, record.id, [web])
            (directory / f"{name}.invitation").write_text(Invitation(url, transaction.id, secret).format())
    connection.close()
