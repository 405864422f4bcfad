"""A member of a gossip group that runs on the in-memory network."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from twisted.internet.interfaces import IAddress

from pico.net.addresses import port_of
from pico.node.gossip.member import Member
from pico.node.gossip.sessions import Keyring
from pico.node.gossip.state import Event
from pico.node.gossip.udp import Gossip
from pico.testing import MemoryDatagramPort, MemoryHost


class Running:
    def __init__(self, host: MemoryHost, *seeds: str, generation: int = 1, port: int = 8003) -> None:
        def make(bound: IAddress) -> Member:
            return Member(
                id=host.name,
                generation=generation,
                address=(host.address, port_of(bound)),
                keyring=Keyring([b"the secret of this group"]),
                random=Random(f"{host.name} {generation}"),
                now=host.seconds(),
            )

        self.events: list[Event] = []
        self.batches: list[int] = []
        self.is_broken = False
        self.gossip = Gossip(host, host.nameResolver, make, on_events=self._take, seeds=seeds)
        self.port: MemoryDatagramPort = host.listenUDP(port, self.gossip, maxPacketSize=65535)

    def _take(self, events: Sequence[Event]) -> None:
        self.events += events
        self.batches.append(len(events))
        if self.is_broken:
            raise RuntimeError("no")

    def view(self, of: str) -> dict[bytes, bytes]:
        peer = self.gossip.member.peers.find(of)
        return {} if peer is None else dict(peer.keys.items())

    def kinds(self) -> list[type]:
        return [type(event) for event in self.events]
