"""The base class of the parts that a node consists of."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from pico.config.server import ServerConfig
from pico.node.proxy.streams import ConnectedClients
from pico.node.server.verifiers import PortVerifiers


class Part:
    """The base class of a node's components.

    A part is constructed from the parts that it depends on. Afterwards, the node calls each of these lifecycle methods
    on all of its parts.
    """

    def open(self) -> None:
        """Bind the part's ports and start listening.

        :raises pico.errors.ListenError: a port cannot be bound.
        """

    async def start(self) -> None:
        """Start serving. This is called after the preceding parts have started.

        :raises pico.errors.PicoError: the part cannot start, so the node has to be stopped.
        """

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        """Validate a new configuration without applying it.

        :return: a function that applies the settings that can change while the node runs.
        :raises pico.errors.ConfigError: a setting cannot be used. In that case nothing has changed.
        """
        return lambda: None

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        """Switch to new token verifiers."""

    def drain(self) -> None:
        """Ask the agents, clients or nodes that use this part to move to another node."""

    def retire(self) -> None:
        """Drain because a new process of this node has taken over. Only connections that can move without loss do
        so.
        """
        self.drain()

    @property
    def holds_connections(self) -> bool:
        """Whether the part has connections that cannot move to a new process, so that this process should wait."""
        return False

    @property
    def connected(self) -> Sequence[ConnectedClients]:
        """The TCP clients of an optional part, for which a shutdown waits."""
        return ()

    def undrain(self) -> None:
        """Cancel a drain, and accept agents, clients or nodes again."""

    async def close(self) -> None:
        """Stop listening, and close all connections."""
