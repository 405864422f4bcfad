"""The part of a node that talks to other nodes: gossip, links, and the port that both use."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IProtocol, IReactorTime, IStreamClientEndpoint
from twisted.logger import Logger

from pico import __version__
from pico.base.names import EndpointKey, NodeId
from pico.base.notifier import Notifier
from pico.config.addresses import Address, is_local, parse_address
from pico.config.cluster import Cluster as ClusterConfig
from pico.config.cluster import NodeTLS
from pico.config.sections import TLS, ClientTLS
from pico.config.server import ServerConfig
from pico.errors import ConfigError, ListenError
from pico.net.pages.site import Site
from pico.net.tls_endpoint import Trust, make_trust
from pico.net.tls_server import ServerCertificates, TLSPortFactory
from pico.net.waiters import background
from pico.node.cluster.handshake import Credentials, NodeDialer, NodeEndpoint
from pico.node.cluster.link_client import LinkSettings
from pico.node.cluster.link_server import LinkServer
from pico.node.cluster.member_table import EndpointChanges, Members, Status
from pico.node.cluster.membership import ALONE_AFTER, GOSSIP_BIND_SETTING, JoinFailed, Membership
from pico.node.cluster.metrics import watch_gossip, watch_links
from pico.node.cluster.neighbours import Neighbours
from pico.node.cluster.processes import NodeUpstreams, Processes
from pico.node.cluster.published import NodeProperty, Served
from pico.node.cluster.remote import RemoteUpstreams
from pico.node.facts import FactKey, Period
from pico.node.fleet.model import KeysInUse, NodeKeys
from pico.node.parent.messages import Briefing
from pico.node.parent.plan import START_TIMEOUT
from pico.node.server.derived_tls import DerivedCertificates
from pico.node.server.listener import PortListener
from pico.node.server.own_keys import cluster_keys, fingerprint_of
from pico.node.server.part import Part
from pico.node.server.settings import stream_pool_settings
from pico.node.server.shared import Node
from pico.node.tokens.audit import log_refusal
from pico.node.upstream.registry import Selector
from pico.wire.link_handshake import HandshakeFailure, NodeInstance, Purpose

_log = Logger(namespace="server")

#: Seconds to try joining the cluster through the process that this process replaces. The rest of the parent process's
#: start timeout is left for starting up.
FOLLOW_TIMEOUT = START_TIMEOUT * 0.75

#: How many ephemeral ports to try when the configured port is 0, because TCP and UDP need the same port number.
_PORT_ATTEMPTS = 16

#: The maximum number of secrets whose fingerprints a node publishes.
_MAX_FINGERPRINTS = 8


@attrs.frozen
class StaticCluster:
    """A fixed set of other nodes, used instead of discovery by gossip.

    :ivar generation: this node's generation number, which must increase with each restart.
    """

    members: Members
    generation: int = 1


class ClusterPart(Part):
    """Discovers the other nodes, connects to them, and accepts their connections.

    :ivar others_changed: reports the changes that other nodes have announced.
    :ivar facts_arrived: reports the facts among these changes beforehand, so that they apply before the endpoints that
        arrive with them are used.
    :ivar has_secret: whether other nodes must know a cluster secret to connect.
    :ivar joined: whether this node has joined the cluster, so that it can announce its tunnels.
    :ivar membership: the gossip membership; ``None`` in a static cluster.
    :ivar processes: the connection to this node's other processes; ``None`` if this process cannot be replaced.
    :ivar selector: chooses a tunnel for an endpoint, at this node or at another node.
    """

    def __init__(self, node: Node, static: StaticCluster | None, briefing: Briefing | None = None) -> None:
        self._config = config = node.config.cluster if briefing is None else _with_secret(node.config, briefing)
        self._node = node
        self.has_secret = bool(config.secret_keys)
        self._briefing = briefing
        self.others_changed: Notifier[[EndpointChanges]] = Notifier()
        self.facts_arrived: Notifier[[Mapping[FactKey, Period]]] = Notifier()
        generation = static.generation if static is not None else round(node.time_of_day() * 1000)
        self.credentials = Credentials(NodeInstance(node.id, generation), cluster_keys(config.secret_keys, config.name))
        keys = self.credentials.keys if node.config.cluster.secret_keys else ()
        certificates, trust = load_node_tls(config.tls, node.clock, keys) or (None, None)
        self._certificates = certificates
        self._dialer = NodeDialer(
            self.credentials,
            reactor=node.reactor,
            clock=node.clock,
            timeout=config.links.dial_timeout,
            trust=trust,
            tls_optional=config.tls.optional,
        )
        links = LinkSettings(config.links)
        self.remotes = RemoteUpstreams(
            node.members,
            dialer=self._dialer,
            deadlines=node.deadlines,
            rng=node.rng,
            cache=node.cache,
            links=links,
            stream_pool=stream_pool_settings(node.config),
            bandwidth_of=node.bandwidths.of,
        )
        self.selector = Selector(
            node.registry, self.remotes, clock=node.clock, local_preference=config.local_preference
        )
        self.membership = self._make_membership() if static is None else None
        self._neighbours = Neighbours(node.config.state_dir, config, node.saver)
        self.joined = self.membership is None or not (self.membership.seeks or self._neighbours.addresses)
        self.processes: Processes | None = None
        if briefing is not None and self.membership is not None:
            self.processes = Processes(self.membership.gossip, node.table)
        self._acceptors: dict[Purpose, Callable[[NodeInstance], IProtocol | HandshakeFailure]] = {}
        if self.membership is not None:
            self._acceptors[Purpose.PUSH_PULL] = self.membership.push_pulls.accept
        self._upstreams = NodeUpstreams(node.registry, self.remotes, node.table)
        self.links = LinkServer(
            self.credentials,
            upstreams=self._upstreams if self.processes is not None else node.registry,
            members=node.members,
            settings=links,
            deadlines=node.deadlines,
            accept=self._acceptors,
        )
        watch_links(node.metrics, self.links, self.remotes)
        tls: TLSPortFactory | None = None
        if certificates is not None:
            on_refused = partial(log_refusal, "gossip")
            optional = config.tls.optional
            tls = TLSPortFactory(certificates, self.links, node.clock, accepts_plain=optional, on_refused=on_refused)
        self._port = port = tls or self.links
        self.listener = PortListener(node, port, GOSSIP_BIND_SETTING, config.gossip.bind_addr, tls=tls)
        node.registry.down_changed.subscribe(self._publish_down)

    def _make_membership(self) -> Membership:
        node = self._node
        membership = Membership(
            self._config,
            self._dialer,
            table=node.table,
            loads=node.registry.loads,
            reactor=node.reactor,
            random=node.rng,
            remotes=self.remotes,
            on_changes=self._others_changed,
            pass_on=self._pass_on if self._briefing is not None else None,
        )
        watch_gossip(node.metrics, membership.gossip, node.table, membership.local_state, node.clock)
        return membership

    def _pass_on(self, datagram: bytes, source: tuple[str, int]) -> bool:
        return self.processes is not None and self.processes.pass_on(datagram, source)

    def _others_changed(self, changes: EndpointChanges) -> None:
        if changes.facts:
            self.facts_arrived.notify(changes.facts)
        if changes.nodes:
            self._neighbours.update(self._node.table)
        if self.processes is not None:
            self._publish_for_other_processes([*changes.served, *changes.lost])
        self.others_changed.notify(changes)

    def accept(self, purpose: Purpose, site: Site) -> None:
        """Let a site serve the connections that other nodes open for a purpose. Other purposes are refused."""
        self._acceptors[purpose] = lambda _: site.buildProtocol(None)

    def endpoint_of(self, purpose: Purpose, node: NodeId) -> IStreamClientEndpoint | None:
        """Return a Twisted client endpoint for authenticated connections to a node; ``None`` if the node is unknown."""
        entry = self._node.table.find(node)
        if entry is None:
            return None
        return NodeEndpoint(self._dialer, entry.host, entry.port, purpose, entry.peer)

    def publish(self, fact: NodeProperty, text: str) -> None:
        """Publish a property of this node, such as its version or proxy address, to the other nodes."""
        if self.membership is not None:
            self.membership.publish(fact, text)

    def publish_served(self, key: EndpointKey, served: Served | None) -> None:
        """Announce that this process serves an endpoint, or with ``None`` that it has no more tunnels for it."""
        if self.membership is not None:
            self.membership.publish_served(key, served or self._upstreams.served(key))

    def serve(self, is_serving: bool = True) -> None:
        """Set whether this is the node's serving process.

        The serving process also announces the endpoints whose tunnels are held only by the node's older processes.
        """
        self._upstreams.is_serving = is_serving
        self._publish_for_other_processes(self._upstreams.endpoints())

    def _publish_for_other_processes(self, keys: Sequence[EndpointKey]) -> None:
        if self._upstreams.has_others:
            for key in keys:
                if not self._node.registry.count(key):
                    self.publish_served(key, None)

    def _publish_down(self, key: EndpointKey, down: bool) -> None:
        """Publish whether an agent at this node says that its service is down."""
        if self.membership is not None:
            self.membership.publish_down(key, down)

    def publish_fact(self, key: FactKey, period: Period | None, stored: bool = False) -> None:
        """Publish a record that all nodes must remember, such as a logout, or withdraw it if ``period`` is ``None``."""
        if self.membership is not None:
            self.membership.publish_fact(key, period, stored)

    def use_secrets(self, config: ServerConfig) -> None:
        """Apply new cluster secrets to gossip and to new connections between nodes. Open connections are kept."""
        if not (config.cluster.secret_keys and self._node.config.cluster.secret_keys):
            return
        keys = cluster_keys(config.cluster.secret_keys, self._node.config.cluster.name)
        if keys != self.credentials.keys:
            self.credentials.keys = keys
            if isinstance(self._certificates, DerivedCertificates):
                self._certificates.use_keys(keys)
            if self.membership is not None:
                self.membership.use_new_keys()
            self.publish(NodeProperty.SECRETS, " ".join(self._fingerprints()))

    def _fingerprints(self) -> list[str]:
        keys = self.credentials.keys if self._node.config.cluster.secret_keys else ()
        return [fingerprint_of(key) for key in keys[:_MAX_FINGERPRINTS]]

    def describe_keys(self) -> KeysInUse:
        """Return the secrets that this node and the other nodes use, including the nodes that are unreachable."""
        address = str(self.membership.address) if self.membership is not None else ""
        nodes = [NodeKeys(self._node.id, address, self._fingerprints())]
        for entry in self._node.table.entries:
            if entry.status is not Status.LEFT and not entry.udp_port:
                secrets = entry.properties.get(NodeProperty.SECRETS, "").split()
                nodes.append(NodeKeys(entry.peer.id, str(Address(entry.host, entry.port)), secrets))
        return KeysInUse(nodes, [os.getpid(), os.getppid()])

    # Part

    def open(self) -> None:
        """Bind the TCP port for connections from other nodes and the UDP port for gossip, which have the same
        number.
        """
        self.publish(NodeProperty.VERSION, __version__)
        if fingerprints := self._fingerprints():
            self.publish(NodeProperty.SECRETS, " ".join(fingerprints))
        if self.processes is not None:
            self.publish(NodeProperty.PROCESS, self.processes.open(self._node.reactor, self._port))
        listener = self.listener
        attempts = 1 if listener.address.port else _PORT_ATTEMPTS
        while True:
            attempts -= 1
            listener.open()
            if self.membership is None:
                return
            assert listener.host is not None
            try:
                self.membership.open(listener.address.host, listener.host)
                return
            except ListenError:
                if not attempts:
                    raise
            # Another program uses the UDP port of this number.
            background(Deferred.fromCoroutine(listener.close()), _log)

    async def start(self) -> None:
        if self.membership is not None and not await self._follow(self.membership):
            # The remembered nodes come first, because cluster.join may name only servers that are gone.
            await self.membership.rejoin(self._neighbours.addresses)
            await self.membership.join()
            if not self.membership.gossip.member.peers.up:
                self._neighbours.store([])
        self.joined = True

    @property
    def replaces_drained_process(self) -> bool:
        """Whether an operator had drained the node's previous process, which this process replaces."""
        briefing = self._briefing
        if briefing is None or not briefing.replaces:
            return False
        previous = (entry for entry in self._node.table.entries if entry.udp_port and str(entry.port) == briefing.join)
        return any(entry.status is Status.LEAVING for entry in previous)

    def announce_drain(self) -> None:
        """Tell the previous processes of this node, if there are any, that an operator has drained it."""
        if self._upstreams.has_others:
            self.publish(NodeProperty.DRAINED, "1")

    @property
    def later_process_was_drained(self) -> bool:
        """Whether an operator has drained this node since another process has replaced this one."""
        own = self.credentials.own.generation
        later = (entry for entry in self._node.table.entries if entry.udp_port and entry.peer.generation > own)
        return any(NodeProperty.DRAINED in entry.properties for entry in later)

    async def _follow(self, membership: Membership) -> bool:
        """Join the cluster through the older process of this node that this process replaces. Return whether that
        succeeded; false if there is no such process.

        :raises JoinFailed: joining has failed while the older process is still serving.
        """
        briefing = self._briefing
        if briefing is None or not briefing.join:
            return False
        try:
            # If no process serves, clients are waiting, and there are other ways to join.
            await membership.follow(int(briefing.join), FOLLOW_TIMEOUT if briefing.replaces else ALONE_AFTER * 2)
        except JoinFailed as error:
            if briefing.replaces:
                raise
            _log.warn("{reason}", reason=str(error))
            return False
        return True

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        tls = config.cluster.tls
        # Changing the paths of the files needs a restart.
        return self.listener.prepare(node_port_tls(tls) if tls == self._node.config.cluster.tls else TLS())

    def drain(self) -> None:
        if self.membership is not None:
            self.membership.publish_leaving(True)

    def retire(self) -> None:
        self.serve(False)
        self.drain()

    def undrain(self) -> None:
        if self.membership is not None:
            self.membership.publish_leaving(False)

    async def close(self) -> None:
        if self.membership is not None:
            await self.membership.close()
        if self.processes is not None:
            await self.processes.close()
        await self.listener.close()


def _with_secret(config: ServerConfig, briefing: Briefing) -> ClusterConfig:
    """Return the cluster settings, with the parent process's secret added if the node is standalone.

    This applies if no secret is configured and only this machine can reach the gossip port. The node's processes then
    trust each other and no one else.
    """
    cluster = config.cluster
    if cluster.secret_keys or cluster.join or not is_local(parse_address(cluster.gossip.bind_addr).host):
        return cluster
    return replace(cluster, secret_keys=(briefing.secret,))


def node_port_tls(tls: NodeTLS) -> TLS:
    """Return the TLS settings for connections from other nodes, which are empty if the cluster does not use TLS.

    :raises ConfigError: a required file is not configured.
    """
    if not (tls.cert or tls.key or tls.root_cas):
        return TLS()
    if tls.derived:
        raise ConfigError("cluster.tls.derived: cannot be combined with the files of certificates; remove one of them")
    for name, path, reason in (
        ("cert", tls.cert, "each node needs a certificate"),
        ("key", tls.key, "each node needs the private key of its certificate"),
        ("root_cas", tls.root_cas, "nodes verify each other's certificates"),
    ):
        if not path:
            raise ConfigError(f"cluster.tls.{name}: missing; {reason}")
    return TLS(cert=(tls.cert,), key=(tls.key,), client_cas=tls.root_cas)


def load_node_tls(
    tls: NodeTLS, clock: IReactorTime, keys: Sequence[bytes] = ()
) -> tuple[ServerCertificates, Trust] | None:
    """Load the certificates for connections from and to other nodes; ``None`` if the cluster does not use TLS.

    :param keys: the keys from the cluster's secrets; none if it has no secret.
    :raises ConfigError: a file cannot be used.
    """
    port = node_port_tls(tls)
    if tls.derived:
        if not keys:
            raise ConfigError("cluster.tls.derived: needs cluster.secret_keys, from which the certificates are derived")
        derived = DerivedCertificates(keys, clock)
        return derived, derived.trust
    if not port.cert:
        return None
    # Nodes connect to addresses that they learn from gossip, so only the CA is checked, not the hostname.
    files = ClientTLS(root_cas=tls.root_cas, cert=tls.cert, key=tls.key)
    trust = make_trust(files, "cluster.tls", any_name=True)
    return ServerCertificates(port, clock, setting="cluster.tls"), trust
