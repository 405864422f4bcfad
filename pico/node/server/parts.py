"""The container that holds all components (parts) of a node."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import attrs

from pico.node.proxy.client_connections import ClientConnections
from pico.node.proxy.streams import ConnectedClients
from pico.node.server.admin import AdminPart
from pico.node.server.backups import Backups
from pico.node.server.certificates import Certificates
from pico.node.server.client_listeners import ClientListeners
from pico.node.server.cluster import ClusterPart
from pico.node.server.erasures import Erasures
from pico.node.server.facts import SharedFacts
from pico.node.server.fleet import FleetPart
from pico.node.server.fleet_api import FleetAPI
from pico.node.server.history import HistoryPart
from pico.node.server.listener import PortListener
from pico.node.server.logins import Logins
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.raw_ports import RawPortsPart
from pico.node.server.upstream import UpstreamPart
from pico.node.server.used_tokens import UsedTokens


@attrs.frozen
class Parts:
    """The components of a node, in the order in which they open, start and prepare a reload. They close in reverse
    order.

    The admin port comes first, so that operators can watch the startup. The client ports follow the parts they need.
    """

    admin: AdminPart
    cluster: ClusterPart
    facts: SharedFacts
    fleet: FleetPart
    history: HistoryPart
    backups: Backups
    used_tokens: UsedTokens
    fleet_api: FleetAPI
    upstream: UpstreamPart
    certificates: Certificates
    logins: Logins
    proxy: ProxyPart
    client_listeners: ClientListeners
    raw_ports: RawPortsPart
    erasures: Erasures
    ssh: Part

    def __iter__(self) -> Iterator[Part]:
        return iter(getattr(self, field.name) for field in attrs.fields(Parts))

    @property
    def listeners(self) -> Mapping[str, PortListener]:
        """The listeners of the four main ports, by the port names that logs and metrics use."""
        return {
            "proxy": self.client_listeners.proxy,
            "upstream": self.upstream.listener,
            "admin": self.admin.listener,
            "gossip": self.cluster.listener,
        }

    @property
    def addresses(self) -> Mapping[str, str]:
        """The bound addresses of the main ports, for the log."""
        return {name: listener.shown for name, listener in self.listeners.items()}

    @property
    def connected(self) -> Sequence[ClientConnections | ConnectedClients]:
        """The objects that track client connections, for every protocol except UDP."""
        return [self.proxy.port.clients, self.raw_ports.tcp, self.raw_ports.passthrough, *self.ssh.connected]
