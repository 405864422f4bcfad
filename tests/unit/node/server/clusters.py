"""Clusters of complete nodes, which know each other from the test or from gossip."""

from __future__ import annotations

import random
from collections.abc import Sequence

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId, TenantId
from pico.config.access import EndpointRules
from pico.config.cluster import Cluster, Gossip, Links
from pico.config.login import Login
from pico.config.proxy import Proxy
from pico.config.server import ACME, Admin, ServerConfig, Upstream
from pico.node.acme.messages import IAuthorities
from pico.node.cluster.member_table import EndpointLocation
from pico.node.interfaces import IVerifier
from pico.node.parent.messages import Briefing
from pico.node.server.cluster import StaticCluster
from pico.node.server.node import make_server
from pico.node.server.service import NodeService
from pico.testing import MemoryHost, StaticMembers
from pico.wire.link_handshake import NodeInstance
from tests.unit.node.server.network import ADMIN, GOSSIP, PROXY, Client, Network, Service, request_bytes

KEY = b"the cluster's secret, long and random"


@attrs.define
class LinkedNode:
    """:ivar members: the other nodes that it knows."""

    name: str
    host: MemoryHost
    members: StaticMembers
    service: NodeService
    generation: int


class LinkedNodes(Network):
    """Nodes without gossip: the test defines what they know of each other.

    :ivar nodes: by name, which is also the name of the host.
    """

    def __init__(self) -> None:
        super().__init__()
        self.nodes: dict[str, LinkedNode] = {}
        self._replaced: list[LinkedNode] = []

    def start(
        self,
        name: str,
        *,
        config: ServerConfig | None = None,
        upstream: Upstream | None = None,
        generation: int = 1,
        keys: tuple[bytes, ...] = (KEY,),
        verifier: IVerifier | None = None,
        links: Links | None = None,
        preference: float = 2.0,
    ) -> LinkedNode:
        host = self.host(name)
        config = config or ServerConfig(
            cluster=Cluster(node_id=name),
            # Requests must not wait for changes that only the test can make.
            proxy=Proxy(wait_for_upstream=0),
            upstream=upstream or Upstream(),
        )
        secrets = tuple(key.decode() for key in keys)
        cluster = msgspec.structs.replace(
            config.cluster, secret_keys=secrets, local_preference=preference, links=links or config.cluster.links
        )
        members = StaticMembers()
        service = make_server(
            msgspec.structs.replace(config, cluster=cluster, protected_mode=False),
            host,
            clock=host,
            verifier=verifier,
            rng=random.Random(1),
            static_cluster=StaticCluster(members, generation),
        )
        service.privilegedStartService()
        service.startService()
        self.pump()
        if name in self.nodes:
            self._replaced.append(self.nodes[name])
        node = self.nodes[name] = LinkedNode(name, host, members, service, generation)
        return node

    def restart(self, name: str) -> LinkedNode:
        """Kill a node and start it again."""
        generation = self.nodes[name].generation
        self.kill(name)
        return self.start(name, generation=generation + 1)

    def tell(
        self,
        node: str,
        of: str | None,
        endpoint: str = "e",
        *,
        tenant: str = "",
        upstreams: int = 1,
        load: int = 0,
        leaving: bool = False,
    ) -> None:
        """Have a node know that only the node ``of``, or none, has tunnels of an endpoint."""
        key = EndpointKey(TenantId(tenant) if tenant else DEFAULT_TENANT, endpoint)
        locations = [self.location(of, upstreams=upstreams, load=load, leaving=leaving)] if of is not None else []
        self.nodes[node].members.hold(key, *locations)

    def location(self, name: str, *, upstreams: int = 1, load: int = 0, leaving: bool = False) -> EndpointLocation:
        peer = NodeInstance(NodeId(name), self.nodes[name].generation)
        return EndpointLocation(peer, name, GOSSIP, upstreams, load, leaving)

    def stop_all(self) -> None:
        """Stop everything at once."""
        self.abort_connections("client")
        services = [*self.agents, *(node.service for node in (*self.nodes.values(), *self._replaced))]
        for _ in range(2):
            for service in services:
                service.stopService()
            self.pump()
        self.advance(5)


class LinksTestCase(SynchronousTestCase):
    """Nodes a and b. An agent is connected to b, and a knows that. After the test everything is stopped, and no timer
    may be left.
    """

    def setUp(self) -> None:
        self.net = LinkedNodes()
        self.service = Service()
        for name in "ab":
            self.net.start(name)
        self.agent = self.net.agent(self.service, node="b")
        self.net.tell("a", "b")

    def tearDown(self) -> None:
        self.net.stop_all()
        self.assertEqual([str(call) for call in self.net.clock.getDelayedCalls()], [])

    def respond_manually(self) -> None:
        """From now on the test responds for the service."""
        self.service.response = b""

    @property
    def connection(self) -> Client:
        """The newest connection to the service."""
        return self.service.connections[-1]

    def post(self, node: str, body: bytes, *lines: str) -> Client:
        return self.net.request(request_bytes("POST", "/", "x-pico-endpoint: e", *lines, body=body), node=node)

    def verdicts(self, node: str, verdict: str, direction: str = "out") -> float:
        """How many streams got this verdict."""
        name = f'pico_cluster_link_answers_total{{direction="{direction}",verdict="{verdict}"}}'
        return self.net.metric(name, node=node)


@attrs.define
class GossipNode:
    name: str
    host: MemoryHost
    service: NodeService

    @property
    def ready(self) -> bool:
        return self.service.when_ready().called


class GossipCluster(Network):
    """Nodes that find each other by gossip.

    :ivar nodes: the latest node of each name.
    :ivar wait_for_upstream: the setting of nodes that are made from now on.
    """

    def __init__(self, gossip_interval: float = 0.1) -> None:
        """:param gossip_interval: a longer one saves time in tests of minutes."""
        super().__init__()
        self.nodes: dict[str, GossipNode] = {}
        self._gossip_interval = gossip_interval
        self.wait_for_upstream = 1.0
        self._starts = 0

    def make(
        self,
        name: str,
        /,
        *join: str,
        keys: Sequence[bytes] = (KEY,),
        host: str = "",
        generation: int | None = None,
        gossip_port: int = GOSSIP,
        max_members: int = 1000,
        verifier: IVerifier | None = None,
        upstream: Upstream | None = None,
        admin: Admin | None = None,
        proxy: Proxy | None = None,
        state_dir: str = "",
        acme: ACME | None = None,
        authorities: IAuthorities | None = None,
        epoch: float = 0.0,
        login: Login | None = None,
        access: tuple[EndpointRules, ...] = (),
        revoked: tuple[str, ...] = (),
        briefing: Briefing | None = None,
        **settings: object,
    ) -> GossipNode:
        """Make a node.

        :param join: names of hosts.
        :param host: the node's own name by default.
        :param generation: by default higher with each node.
        :param epoch: when the clock was 0, in seconds since the epoch.
        :param settings: of ``cluster``.
        """
        self._starts += 1
        there = self.host(host or name)
        cluster = Cluster(
            node_id=name,
            join=join,
            secret_keys=tuple(key.decode() for key in keys),
            gossip=Gossip(
                bind_addr=f"{there.address}:{gossip_port}", max_members=max_members, interval=self._gossip_interval
            ),
        )
        started = generation if generation is not None else self._starts
        service = make_server(
            ServerConfig(
                cluster=msgspec.structs.replace(cluster, **settings),
                proxy=msgspec.structs.replace(
                    proxy or Proxy(wait_for_upstream=self.wait_for_upstream), advertise_addr=f"{there.address}:{PROXY}"
                ),
                state_dir=state_dir,
                acme=acme or ACME(),
                login=login or Login(),
                access=access,
                revoked_tokens=revoked,
                upstream=upstream or Upstream(),
                admin=msgspec.structs.replace(admin or Admin(), advertise_addr=f"{there.address}:{ADMIN}"),
                protected_mode=False,
            ),
            there,
            clock=there,
            rng=random.Random(f"{name} {self._starts}"),
            verifier=verifier,
            wall_time=lambda: epoch + there.seconds() if epoch else started / 1000,
            authorities=authorities,
            briefing=briefing,
        )
        node = self.nodes[name] = GossipNode(name, there, service)
        return node

    def start(self, name: str, /, *join: str, **settings: object) -> GossipNode:
        """Make and start a node, see :meth:`make`."""
        node = self.make(name, *join, **settings)
        node.service.privilegedStartService()
        node.service.startService()
        self.pump()
        return node

    def start_all(self, *names: str) -> None:
        """Start nodes that join the first one, and wait until they are ready."""
        for name in names:
            self.start(name, *([names[0]] if name != names[0] else []))
        self.advance(2)
        assert all(node.ready for node in self.nodes.values())

    def stop(self, name: str) -> Deferred[None]:
        """Have a node leave."""
        stopped = self.nodes[name].service.stopService()
        assert stopped is not None
        return stopped

    def locations(self, at: str, endpoint: str) -> Sequence[EndpointLocation]:
        """Which nodes have tunnels of an endpoint, as far as one node knows."""
        membership = self.nodes[at].service.membership
        assert membership is not None
        return membership.table.locations(EndpointKey(DEFAULT_TENANT, endpoint))

    def known(self, at: str) -> dict[str, str]:
        """The nodes that one node knows, with their status."""
        found = self.status("/status/cluster/nodes", node=at)
        assert isinstance(found, list)
        return {node["id"]: node["status"] for node in found}


class ClusterTestCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.net = GossipCluster()

    def fetch(self, node: str, endpoint: str = "e", *lines: str) -> bytes | int:
        """Send a request for an endpoint to a node.

        :return: the body of the response, or the status of an error.
        """
        client = self.net.get("/", *lines, endpoint=endpoint, node=node)
        return client.body if client.status == 200 else client.status

    def assert_knows(self, node: str, **others: str) -> None:
        """Check which other nodes a node knows, and their status."""
        self.assertEqual(self.net.known(node), {node: "active", **others})
