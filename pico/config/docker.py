"""The settings of ``pico agent docker``, which exposes containers by their labels."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.addresses import Address, parse_address, without_secrets
from pico.config.kinds import Bool, Kind, Name, Text
from pico.config.text import quoted

#: Where Docker listens, unless a setting or a variable names another address.
DEFAULT_HOST = "unix:///var/run/docker.sock"


class DockerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The container engine whose containers pico agent docker exposes."""

    host: Annotated[
        Text,
        "Address of Docker, Podman or a socket proxy: unix:///PATH or tcp://HOST:PORT. The default is DOCKER_HOST or "
        "unix:///var/run/docker.sock.",
    ] = ""
    network: Annotated[
        Name,
        "Network on which the agent reaches containers. By default, the agent uses the first network of each "
        "container.",
    ] = ""
    password_dir: Annotated[
        str,
        Kind.DIRECTORY,
        "Folder with the passwords for containers that have the label pico.password. Each file has the name of its "
        "endpoint.",
    ] = ""
    allow_host_network: Annotated[
        Bool,
        "Also expose containers that use the host's network. The labels of such a container can expose any port of "
        "this machine.",
    ] = False
    trust_addresses: Annotated[
        Bool,
        "Use the containers' addresses even if the engine is remote or rootless. Set this only if those addresses are "
        "routed from the agent to the containers.",
    ] = False


def parse_engine(text: str) -> Address | str:
    """Return the TCP address of a container engine, or the path of its Unix socket.

    :raises ValueError: the text is neither of the two.
    """
    if text.startswith("unix:///"):
        return text.removeprefix("unix://")
    try:
        address = parse_address(text.removeprefix("tcp://")) if text.startswith("tcp://") else None
    except ValueError:
        address = None
    if address is None or not address.host or not address.port:
        raise ValueError(
            f"{quoted(without_secrets(text))} is not the address of a container engine; write unix:///PATH or "
            "tcp://HOST:PORT"
        )
    return address
