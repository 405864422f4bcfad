"""The demo's small fleet: the invitations of its agents, their command lines, and the credentials of its operator."""

from __future__ import annotations

import secrets
import socket
import time
from pathlib import Path
from typing import Final

from pico.config.fleet import DatabaseAddress
from pico.node.fleet.database.connection import make_connection
from pico.node.fleet.database.transaction import Mode
from pico.node.fleet.membership.invitations import InvitationRecord, add_invitation, hash_of
from pico.node.fleet.membership.records import stored_as
from pico.node.fleet.membership.tokens import key_file, read_or_create
from pico.node.fleet.operator_key import OPERATOR_KEY, operator_token
from pico.node.fleet.remote.instructions import add_invitation_services
from pico.node.tokens.keys import sign_token
from pico.wire.check_in import ManagedService
from pico.wire.fleet import InvitationText

#: The names of the agents, and their customers. The last is for taking offline.
MEMBERS: Final = {"headquarters": "acme", "warehouse": "acme", "plant-2": "globex"}

#: The port at which the console expects the gateway, and the seconds for which the demo's tokens are valid.
GATEWAY_PORT: Final = 7000
_VALID: Final = 7 * 86_400

#: Seconds after which the demo's agents count as offline.
OFFLINE_AFTER: Final = 5


def node_flags(directory: Path) -> list[str]:
    """Return the flags with which the nodes keep their state, and share a database, in the demo's directory."""
    return [
        f"--state-dir={directory / 'nodes'}",
        f"--database.url=sqlite://{directory / 'fleet.db'}",
        f"--fleet.offline-after={OFFLINE_AFTER}s",
        f"--proxy.auth.hmac-secret-key-file={directory / 'clients.key'}",
        "--proxy.auth.required=false",
    ]


def write_credentials(directory: Path) -> None:
    """Create the key of the clients' tokens, and the gateway's token for all customers."""
    key = secrets.token_hex(32)
    permissions = {"tenant": {"all": True}, "endpoints": ["*"], "rights": ["connect"]}
    (directory / "clients.key").write_text(key)
    claims = {"sub": "you", "exp": int(time.time()) + _VALID, "pico": permissions}
    (directory / "gateway.token").write_text(sign_token(claims, key))


def free_gateway_port() -> int:
    """Return the gateway's usual port, or any free port if another program has it, as AirPlay has on macOS."""
    try:
        listening = socket.create_server(("127.0.0.1", GATEWAY_PORT))
    except OSError:
        listening = socket.create_server(("127.0.0.1", 0))
    with listening:
        return int(listening.getsockname()[1])


def gateway_arguments(directory: Path, proxy: int, port: int) -> list[str]:
    """Return the arguments of ``pico`` for the gateway."""
    return [
        "forward",
        "gateway",
        f"--gateway.port={port}",
        f"--connect.url=http://localhost:{proxy}",
        f"--connect.token-file={directory / 'gateway.token'}",
    ]


def console_link(directory: Path, admin: str) -> str:
    """Return the link that ``pico fleet console`` would print for the admin port at ``host:port``."""
    key = read_or_create(key_file(directory / "nodes" / OPERATOR_KEY))
    token = operator_token(key, int(admin.partition(":")[2]), time.time(), _VALID)
    return f"http://{admin}/dashboard/sign-in#token={token}"


def agent_arguments(directory: Path, name: str, service: int) -> list[str]:
    """Return the arguments of ``pico`` for an agent that joins the fleet, and may expose the service on a port."""
    return [
        "agent",
        "managed",
        f"--target=localhost:{service}",
        f"--connect.invitation-file={directory / name}.invitation",
        f"--connect.identity={directory / name}.json",
    ]


def write_invitations(directory: Path, url: str, service: int) -> None:
    """Create the database, and a file with an invitation for each agent, before any node runs."""
    connection = make_connection(DatabaseAddress(path=str(directory / "fleet.db")), time.time)
    with connection.transaction(Mode.CHANGE, create=True) as transaction:
        for number, (name, customer) in enumerate(MEMBERS.items(), 1):
            secret = secrets.token_urlsafe(24)
            record = InvitationRecord(
                id=f"demo{number}",
                hash=stored_as(hash_of(secret), private=True),
                tenant=customer,
                name=name,
                endpoints=["*"],
                labels={"plan": "gold" if number == 1 else "trial"},
                ports=False,
                ephemeral=False,
                replaces="",
                uses=1,
                used=0,
                created=transaction.now,
                expires=transaction.now + 3600,
            )
            add_invitation(transaction, record)
            services = [ManagedService(endpoint=name, address=f"http://localhost:{service}", own_host=True, by="demo")]
            if number == 2:  # The customer has not allowed this address.
                services.append(ManagedService(endpoint="ssh", address="tcp://localhost:22", by="demo"))
            with transaction.of_tenant(customer):
                add_invitation_services(transaction, record.id, services)
            (directory / f"{name}.invitation").write_text(InvitationText(url, transaction.id, secret).format())
    connection.close()
