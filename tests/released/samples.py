"""The layout of the recorded samples. Each version has a folder in ``samples``, with several installations.

``single`` is a node on its own, and ``cluster`` is a node with a cluster secret and a neighbour. Both contain:

- ``node.yaml``, ``agent.yaml``, and the signing keys ``token.key`` and ``token.pub``;
- ``node``, the node's state directory, and ``home``, with the agent's state directory and the saved login;
- ``observed.json``, which is an :class:`Observed`.

``public`` is the state directory of a node with a domain and automatic certificates.

``fleet``, from version 0.2.0 on, is a node with joined agents. It contains:

- ``node``, the node's state directory, with the database as an SQLite file and with usage that the database lacks;
- ``postgresql.sql``, the same database as pg_dump writes it;
- ``kept.json`` and ``removed.json``, the identities of two agents of the tenant ``acme``;
- ``observed.json``, which is an :class:`ObservedFleet`.

``managed``, from version 0.3.0 on, is a node whose agent has a private managed service. It contains:

- ``node``, the node's state directory, with one connection in the database, and another one that the database lacks;
- ``plant.json`` and ``plant.json.instructions``, the agent's identity and its services;
- ``observed.json``, which is an :class:`ObservedFleet` without an invitation and a former token.

``installation``, from version 0.4.0 on, is a node with a domain and other keys for clients, the installation of a line,
and a gateway. It contains:

- ``node``, the node's state directory, with the database;
- ``home``, with a user's installation, which has a permanent, a timed and a withdrawn target, and the agent's status;
- ``gateway``, the state directory of a gateway with an address for the endpoint ``web``;
- ``observed.json``, which is an :class:`ObservedFleet` with the events and that address.
"""

from __future__ import annotations

from pathlib import Path

import jwt
import msgspec

from tests.unit.node.tokens.signed_tokens import SECRET

SAMPLES = Path(__file__).with_name("samples")

#: The paths of the agent's files in an installation.
AGENT_STATE = "home/state/pico"
PROFILES = "home/config/pico/profiles.yaml"

#: The domain of the public node, and the URL of its certificate authority.
DOMAIN = "example.test"
AUTHORITY_PORT = 14000
AUTHORITY = f"https://127.0.0.1:{AUTHORITY_PORT}/dir"

#: The receiver of the fleet's events, which does not exist while they are recorded.
RECEIVER = "http://127.0.0.1:4999/"

#: The targets of the sample ``installation``, and the port of its gateway.
PERMANENT_TARGET, TIMED_TARGET = "127.0.0.1:4001", "127.0.0.1:4000"
GATEWAY_PORT = 7000


def client_token(subject: str) -> str:
    """Return a token for the private endpoint of the samples ``managed`` and ``installation``."""
    return jwt.encode({"sub": subject, "piko": {"endpoints": ["web"]}}, SECRET)


class Probe(msgspec.Struct, frozen=True):
    """A request that carries a credential, and the status with which the recorded version has answered it."""

    port: int
    request: str
    status: int


class Observed(msgspec.Struct, frozen=True):
    """What users of the recorded installation have seen.

    :ivar time: when the recording ended, in seconds since the epoch. Cookies and links expire soon afterwards.
    :ivar probes: by a description of the credential.
    :ivar generated_password: the password that the agent has generated for the endpoint ``notes``.
    :ivar ssh_host_key: the node's public key, in OpenSSH's format.
    """

    time: float
    probes: dict[str, Probe]
    generated_password: str
    ssh_host_key: str


class ObservedFleet(msgspec.Struct, frozen=True):
    """What the operator of the recorded fleet has seen.

    :ivar time: when the recording ended, in seconds since the epoch.
    :ivar records: the items of each list of the API, such as ``agents``.
    :ivar invitation: an invitation that is still unused.
    :ivar former_token: a token of the agent ``kept``, from before it lost the endpoint ``lost``.
    """

    time: float
    records: dict[str, list[dict[str, object]]]
    invitation: str = ""
    former_token: str = ""


def contents(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}
