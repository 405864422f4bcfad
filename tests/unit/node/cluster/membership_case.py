"""The base class for tests of nodes that find each other by gossip, in memory."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from twisted.internet.address import IPv4Address
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import EndpointKey, NodeId
from pico.config.cluster import Cluster, Gossip
from pico.node.cluster.handshake import Credentials, NodeDialer
from pico.node.cluster.member_table import MemberTable
from pico.node.cluster.membership import Membership
from pico.testing import MemoryNetwork
from pico.wire.link_handshake import NodeInstance

PORT = 8003


class MembershipTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.over: list[tuple[str, int]] = []
        self.silent: list[tuple[str, int]] = []
        self.loads: dict[EndpointKey, int] = {}

    def make(
        self,
        name: str = "a",
        *,
        seeds: Sequence[str] = (),
        advertise: str = "",
        generation: int = 1,
    ) -> Membership:
        host = self.network.host(name)
        credentials = Credentials(NodeInstance(NodeId(name), generation))
        return Membership(
            Cluster(join=tuple(seeds), gossip=Gossip(advertise_addr=advertise)),
            NodeDialer(credentials, reactor=host, clock=host, timeout=3),
            table=MemberTable(),
            loads=lambda: self.loads,
            reactor=host,
            random=Random(f"{name} {generation}"),
            remotes=self,
        )

    def forget(self, node: NodeId, before: int) -> None:
        self.over.append((node, before))

    def probe(self, node: NodeId, generation: int) -> None:
        self.silent.append((node, generation))

    def open(self, membership: Membership, host: str = "", found: str = "") -> list[str]:
        with capturedLogs() as events:
            membership.open(host, IPv4Address("TCP", host or "0.0.0.0", PORT), lambda bound: found)
        return [formatEvent(event) for event in events if event["log_level"].name == "warn"]
