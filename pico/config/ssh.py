"""The ``ssh`` section of a node's configuration, which lets ``ssh -R`` clients open tunnels."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.fields import Traits
from pico.config.kinds import Count, File, Kind, ListenAddress


class SSH(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the node's SSH server, which lets users expose a service with plain ``ssh -R`` instead of installing
    an agent. An SSH client needs a token, as other agents do, or an authorized key.
    """

    enabled: Annotated[
        bool | None,
        Kind.BOOL,
        "Accept SSH clients, on the proxy port unless ssh.bind_addr is set. By default, SSH is on if "
        "ssh.bind_addr is set, or if, when the node was first started, the setting domain was set and "
        "cluster.secret_keys was not.",
    ] = None
    bind_addr: Annotated[
        ListenAddress, "Address of a dedicated port for SSH, which is used instead of the proxy port."
    ] = ""
    authorized_keys: Annotated[
        File,
        "File of SSH public keys that need no token, in OpenSSH's format. The permitlisten option of each key lists "
        "the endpoints that the key may serve.",
    ] = ""
    max_connections: Annotated[
        Count,
        "Maximum number of authenticated SSH connections. At the limit, the node closes a connection of the user who "
        "has the most connections.",
        Traits(least=1),
    ] = 1000

    #: Whether this node accepts SSH; not a setting.
    active: bool = False

    @property
    def wanted(self) -> bool:
        """Whether the settings explicitly enable SSH, through ``enabled`` or ``bind_addr``."""
        return bool(self.bind_addr) if self.enabled is None else self.enabled
