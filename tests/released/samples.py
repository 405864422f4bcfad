"""The layout of the recorded samples. Each version has a folder in ``samples``, with three installations.

``single`` is a node on its own, and ``cluster`` is a node with a cluster secret and a neighbour. Both contain:

- ``node.yaml``, ``agent.yaml``, and the signing keys ``token.key`` and ``token.pub``;
- ``node``, the node's state directory, and ``home``, with the agent's state directory and the saved login;
- ``observed.json``, which is an :class:`Observed`.

``public`` is the state directory of a node with a domain and automatic certificates.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

SAMPLES = Path(__file__).with_name("samples")

#: The paths of the agent's files in an installation.
AGENT_STATE = "home/state/pico"
PROFILES = "home/config/pico/profiles.yaml"

#: The domain of the public node, and the URL of its certificate authority.
DOMAIN = "example.test"
AUTHORITY_PORT = 14000
AUTHORITY = f"https://127.0.0.1:{AUTHORITY_PORT}/dir"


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
