"""Assembles a node from its parts, which are created in dependency order.

- :class:`~.cluster.ClusterPart`: gossip and links, which tell what other nodes serve and how to reach them.
- :class:`~.facts.SharedFacts`: the records that all nodes must remember, in files and in gossip.
- :class:`~.certificates.Certificates`: automatic certificates for the ports below.
- :class:`~.upstream.UpstreamPart`: the upstream port, and the agents' tunnels.
- :class:`~.fleet.FleetPart`: invitations, the agents that have joined with one, and their database.
- :class:`~.proxy.ProxyPart`: the routing of requests to endpoints, and the middleware that requests must pass.
- :class:`~.history.HistoryPart`: which agents are online, their events, and the usage of endpoints.
- :class:`~.backups.Backups`: when the last backup was made, and whether it is outdated.
- :class:`~.fleet_api.FleetAPI`: the routes with which operators, backends and staff manage the fleet.
- :class:`~.logins.Logins`: the logins of visitors and staff, if an identity provider is configured.
- :class:`~.raw_ports.RawPortsPart`: the ports for TCP, UDP and TLS passthrough clients.
- :class:`~.ssh.SSHPart`: tunnels that are opened with a plain SSH client.
- :class:`~.ClientListeners`: the ports for HTTP clients, and the decision when all client ports open.
- :class:`~.admin.AdminPart`: the admin port, with status, metrics and drain.

Each part is constructed from the configuration and from earlier parts. The node starts, reloads, drains and stops by
calling the methods of :class:`pico.node.server.part.Part` on all parts. A part's ``prepare`` method shows which
settings a reload can change.
"""

from __future__ import annotations

import os
import random
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from pathlib import Path

from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTCP, IReactorTime

from pico.base.metrics import Metrics
from pico.base.state_files import FORMAT_FILE, is_missing, record_format
from pico.config.exposure import with_addresses
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.net.tls_server import watch_tls
from pico.node.acme.messages import IAuthorities
from pico.node.admin.port import drain_actions
from pico.node.fleet.membership.tokens import AgentTokens, WithJoinedAgents
from pico.node.interfaces import IVerifier
from pico.node.parent.messages import Briefing
from pico.node.server.admin import AdminPart
from pico.node.server.backups import Backups
from pico.node.server.certificates import Certificates
from pico.node.server.client_listeners import ClientListeners
from pico.node.server.cluster import ClusterPart, StaticCluster
from pico.node.server.conflicts import check_domain, check_tokens
from pico.node.server.erasures import Erasures
from pico.node.server.facts import SharedFacts
from pico.node.server.fleet import FleetPart
from pico.node.server.fleet_api import FleetAPI
from pico.node.server.history import HistoryPart
from pico.node.server.key_history import SSH_HOST_KEY, with_former_keys
from pico.node.server.listener import check_ports
from pico.node.server.logins import Logins, StaffSettings
from pico.node.server.own_keys import with_own_keys, write_agent_command
from pico.node.server.part import Part
from pico.node.server.parts import Parts
from pico.node.server.proxy import ProxyPart
from pico.node.server.raw_ports import RawPortsPart
from pico.node.server.reload import Reloader
from pico.node.server.service import DrainManager, NodeService
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart
from pico.node.server.used_tokens import UsedTokens
from pico.node.server.verifiers import make_port_verifiers

#: The ports that can use inherited sockets, by the names of their sections in the configuration.
PORTS = ("proxy", "upstream", "admin", "redirect")

#: The file that is in ``state_dir`` while ``pico restore`` writes there.
UNFINISHED_RESTORE = "restoring"


def with_ssh(config: ServerConfig, is_new: bool = False) -> ServerConfig:
    """Return the configuration with ``ssh.active`` set to whether the node accepts SSH.

    :param is_new: whether this is the node's first start with a domain.
    """
    ssh = config.ssh
    active = ssh.wanted
    if ssh.enabled is None and not active and config.domain:
        # A replaced node of a cluster has no files, either, but the others may not accept SSH.
        is_new = is_new and not config.cluster.secret_keys and is_missing(f"{config.state_dir}/{FORMAT_FILE}")
        active = is_new or os.path.exists(f"{config.state_dir}/{SSH_HOST_KEY}")
    return replace(config, ssh=replace(ssh, active=active))


def _complete(config: ServerConfig) -> tuple[ServerConfig, bool]:
    """Validate a configuration, and fill in derived settings and stored keys.

    :return: the completed configuration, and whether a new key for agents' tokens was generated.
    """
    if config.workers > 1:
        raise ConfigError("workers: must be 0 or 1: a node serves with one process; for more, run several nodes")
    check_domain(config)
    if config.state_dir and os.path.exists(os.path.join(config.state_dir, UNFINISHED_RESTORE)):
        raise ConfigError(f"state_dir: a restore into {config.state_dir} was interrupted; repeat that command")
    config, new_key = with_own_keys(config)
    config = with_former_keys(config)
    config = with_addresses(with_ssh(config, is_new=new_key))
    if config.state_dir:
        record_format(Path(config.state_dir))
    check_tokens(config)
    return config, new_key


def make_server(
    config: ServerConfig,
    reactor: IReactorTCP,
    *,
    clock: IReactorTime,
    verifier: IVerifier | None = None,
    rng: random.Random | None = None,
    inherited: Mapping[str, Sequence[socket.socket]] | None = None,
    metrics: Metrics | None = None,
    static_cluster: StaticCluster | None = None,
    wall_time: Callable[[], float] = time.time,
    authorities: IAuthorities | None = None,
    briefing: Briefing | None = None,
) -> NodeService:
    """Create a node. No port is bound until the node is started.

    :param clock: normally the reactor.
    :param verifier: decides which endpoints a client or agent may use, overriding the configured token checks.
    :param rng: generates the node's ID and the secrets for gossip, so it must be unpredictable outside tests.
    :param inherited: listening sockets to use instead of ``bind_addr``, by the names in :data:`PORTS`.
    :param static_cluster: a fixed set of other nodes; by default the node joins a cluster as configured.
    :param wall_time: returns the seconds since the epoch. The time must have advanced when the same node restarts.
    :param authorities: the certificate authorities to use instead of the configured ones.
    :param briefing: the parent process's instructions, if another process may replace this one. The processes of a node
        form a cluster with each other.
    :raises pico.errors.ConfigError: a setting cannot be used.
    """
    config, new_key = _complete(config)
    process_tag = ""
    if briefing is not None and static_cluster is None:
        process_tag = sha256(briefing.secret.encode()).hexdigest()[:16]
    node = Node(
        config,
        reactor,
        clock,
        time_of_day=wall_time,
        rng=rng or random.SystemRandom(),
        inherited=inherited or {},
        metrics=metrics or Metrics(),
        members=static_cluster.members if static_cluster is not None else None,
        process_tag=process_tag,
    )
    return _assemble(node, verifier, static_cluster, authorities, briefing, new_key=new_key)


def _assemble(
    node: Node,
    verifier: IVerifier | None,
    static_cluster: StaticCluster | None,
    authorities: IAuthorities | None,
    briefing: Briefing | None,
    *,
    new_key: bool,
) -> NodeService:
    """Create the parts of a node, and the service that runs them. See :func:`make_server` for the parameters."""
    config = node.config
    ssh_keys = None
    if config.ssh.active:
        from pico.node.server.ssh import SSHKeys  # it takes long to import

        ssh_keys = SSHKeys(node)
    agent_tokens = AgentTokens(
        config.state_dir,
        node.removals,
        node.revocations,
        node.seen_tokens,
        now=node.clock.seconds,
        time_of_day=node.time_of_day,
    )
    make_verifiers = partial(
        make_port_verifiers,
        reactor=node.reactor,
        clock=node.clock,
        time_of_day=node.time_of_day,
        issuers={},
        override=verifier,
        with_keys=ssh_keys.accept_beside if ssh_keys is not None else None,
        with_joined=partial(WithJoinedAgents, agent_tokens),
        make_staff=StaffSettings(node).make_tokens,
        revocations=node.revocations,
        seen=node.seen_tokens,
    )
    verifiers = make_verifiers(config)
    cluster = ClusterPart(node, static_cluster, briefing)
    facts = SharedFacts(node, cluster)
    certificates = Certificates(node, cluster, authorities)
    # The ports for agents and for clients need each other. The lambdas refer to parts that are created further down,
    # and none of them is called before a port is open.
    upstream: UpstreamPart = UpstreamPart(
        node,
        verifiers,
        cluster,
        certificates.issued,
        fleet=lambda server, head: fleet.agent_routes.request_received(server, head),
        access_lines=lambda key: proxy_part.access_lines(key),
        port_for=lambda tunnel: raw_ports.port_for(tunnel),
    )
    fleet: FleetPart = FleetPart(node, verifiers, cluster, upstream, agent_tokens)
    proxy_part: ProxyPart = ProxyPart(
        node,
        verifiers,
        cluster,
        upstream,
        port_refusal=lambda key, kind, client: raw_ports.port_refusal(key, kind, client),
        has_certificate=lambda host: client_listeners.has_certificate(host),
        joined_tenants=lambda: fleet.capitalized.names,
    )
    history = HistoryPart(node, fleet, certificates, upstream, proxy_part)
    backups = Backups(node, cluster)
    used_tokens = UsedTokens(node)
    fleet_api = FleetAPI(node, verifiers, cluster, facts, fleet, history, proxy_part, backups, used_tokens)
    logins = Logins(node, verifiers, proxy_part, fleet_api)
    raw_ports: RawPortsPart = RawPortsPart(node, cluster, upstream, proxy_part)
    forgetters = [upstream.privacy.forget_tenant, upstream.guarded.forget_tenant, raw_ports.known.forget_tenant]
    erasures = Erasures(node, fleet.ledger, history, [*forgetters, lambda tenant: used_tokens.save()])
    ssh = Part()
    shared_ssh = None
    if ssh_keys is not None:
        from pico.node.server.ssh import SSHPart

        ssh = SSHPart(node, ssh_keys, verifiers, upstream, proxy_part.port, cluster.selector.serves_only_http)
        shared_ssh = ssh.on_proxy_port
    client_listeners: ClientListeners = ClientListeners(
        node, verifiers, cluster, certificates, upstream, proxy_part, raw_ports, ssh=shared_ssh
    )
    drain_manager = DrainManager(node, [cluster, upstream, proxy_part, ssh, used_tokens], cluster.announce_drain)
    actions = drain_actions(node.view, drain_manager.drain, drain_manager.undrain)
    admin = AdminPart(
        node, verifiers, cluster, certificates, upstream, proxy_part, raw_ports, facts, fleet_api, history, actions
    )
    check_ports(config, node.inherited)
    parts = Parts(
        admin,
        cluster,
        facts,
        fleet,
        history,
        backups,
        used_tokens,
        fleet_api,
        upstream,
        certificates,
        logins,
        proxy_part,
        client_listeners,
        raw_ports,
        erasures,
        ssh,
    )
    watch_tls(node.metrics, {name: listener.tls for name, listener in parts.listeners.items()})
    reloader = Reloader(node, parts, make_verifiers, verifiers)
    agent_command = write_agent_command(config, node.time_of_day()) if new_key else ""
    return NodeService(node, parts, drain_manager, reloader, agent_command)
