"""The container that holds all components (parts) of a node."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import attrs

from pico.node.proxy.client_connections import ClientConnections
from pico.node.proxy.streams import ConnectedClients
from pico.node.server.agents import Agents
from pico.node.server.base import Part
from pico.node.server.certificates import Certificates
from pico.node.server.client_listeners import ClientListeners
from pico.node.server.clients import Clients
from pico.node.server.cluster import Cluster
from pico.node.server.facts import SharedFacts
from pico.node.server.fleet import Fleet
from pico.node.server.fleet_api import FleetAPI
from pico.node.server.listener import PortListener
from pico.node.server.logins import Logins
from pico.node.server.monitoring import Monitoring
from pico.node.server.operators import Operators
from pico.node.server.raw_clients import RawClients


@attrs.frozen
class Parts:
    """The components of a node, in the order in which they open, start and prepare a reload. They close in reverse
    order.

    The admin port comes first, so that operators can watch the startup. The client ports follow the parts they need.
    """

    operators: Operators
    cluster: Cluster
    facts: SharedFacts
    fleet: Fleet
    monitoring: Monitoring
    fleet_api: FleetAPI
    agents: Agents
    certificates: Certificates
    logins: Logins
    clients: Clients
    client_listeners: ClientListeners
    raw_clients: RawClients
    ssh: Part

    def __iter__(self) -> Iterator[Part]:
        return iter(getattr(self, field.name) for field in attrs.fields(Parts))

    @property
    def listeners(self) -> Mapping[str, PortListener]:
        """The listeners of the four main ports, by the port names that logs and metrics use."""
        return {
            "proxy": self.client_listeners.proxy,
            "upstream": self.agents.listener,
            "admin": self.operators.listener,
            "gossip": self.cluster.listener,
        }

    @property
    def addresses(self) -> Mapping[str, str]:
        """The bound addresses of the main ports, for the log."""
        return {name: listener.shown for name, listener in self.listeners.items()}

    @property
    def connected(self) -> Sequence[ClientConnections | ConnectedClients]:
        """The objects that track client connections, for every protocol except UDP."""
        return [self.clients.port.clients, self.raw_clients.tcp, self.raw_clients.passthrough, *self.ssh.connected]
