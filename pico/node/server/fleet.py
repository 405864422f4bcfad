"""The part of a node that runs the fleet: its database, and the routes for agents."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from pico import __version__
from pico.base.exposition import Samples
from pico.base.names import EndpointKey, TenantId, is_public_host
from pico.config.addresses import is_local, parse_address, parse_node_url, parse_public_url
from pico.config.fleet import parse_database
from pico.config.server import ServerConfig
from pico.errors import ConfigError, RemoteProtocolError, RequestError
from pico.net.deadlines import Deadlines
from pico.net.http.server import HTTPServerProtocol, RequestHandler
from pico.net.pages.site import Site
from pico.net.waiters import wait_until
from pico.node.cluster.member_table import EndpointChanges
from pico.node.cluster.published import NodeProperty
from pico.node.facts import FactKey, FactKind
from pico.node.fleet.api.inviting import Terms
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.events import record_membership
from pico.node.fleet.history.presence import track_membership
from pico.node.fleet.membership.dialed import DialedHosts
from pico.node.fleet.membership.evidence import apply_tokens
from pico.node.fleet.membership.joining import Destination, Joining
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import CapitalizedTenants, inherit_marks
from pico.node.fleet.membership.presented import PresentedTokens
from pico.node.fleet.membership.records import AgentRecord
from pico.node.fleet.membership.tokens import AgentTokens
from pico.node.fleet.model import DatabaseHealth, PublicSettings, Reach
from pico.node.fleet.releases.copies import ReleaseCopies, make_release_site
from pico.node.fleet.releases.downloads import Downloads
from pico.node.fleet.releases.rollouts import advance_all, forget_removed, note_report
from pico.node.fleet.releases.store import ReleaseStore, check_location
from pico.node.fleet.remote.announcer import Announcer
from pico.node.fleet.remote.check_in import check_in
from pico.node.fleet.remote.instructions import NameIndexRepair, close_expired
from pico.node.proxy.access import find_rules, make_tables
from pico.node.server.cluster import ClusterPart
from pico.node.server.own_keys import cluster_keys
from pico.node.server.part import Part
from pico.node.server.shared import Node
from pico.node.server.upstream import UpstreamPart
from pico.node.server.verifiers import PortVerifiers
from pico.node.upstream.tunnel import TunnelUpstream
from pico.wire.check_in import CHECK_IN, Instructions, Report
from pico.wire.fleet import MAX_SIZE
from pico.wire.http1.events import RequestHead
from pico.wire.link_handshake import Purpose
from pico.wire.releases import RELEASES_PATH, BadRelease, signers

#: Seconds for which a node that starts alone waits for the database before it accepts agents.
FIRST_CHECK_TIMEOUT = 2.0

#: The maximum number of hosts for which a node reports stranded agents.
_MAX_STRANDED = 3


class _AgentRoutes(Site):
    """The fleet's routes on the port for agents."""

    def __init__(self, joining: Joining, downloads: Downloads, deadlines: Deadlines) -> None:
        super().__init__(joining, deadlines, kept_body=MAX_SIZE)
        self._downloads = downloads

    def request_received(self, server: HTTPServerProtocol, head: RequestHead) -> RequestHandler | None:
        if head.path.startswith(RELEASES_PATH.encode()):
            return self._downloads.request_received(server, head)
        return super().request_received(server, head)


class FleetPart(Part):
    """Lets agents join and renew their tokens, and delivers their instructions.

    :ivar ledger: the way to the database.
    :ivar presented: compares the tokens of agents with the records.
    :ivar releases: the releases that agents download.
    :ivar copies: exchanges them with other nodes.
    :ivar agent_routes: responds to the requests of agents on the upstream port.
    """

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        cluster: ClusterPart,
        upstream: UpstreamPart,
        tokens: AgentTokens,
    ) -> None:
        """:raises pico.errors.PicoError: a setting cannot be used, or the state directory cannot be read."""
        self._config = config = node.config
        self._node = node
        self._upstream = upstream
        self.tokens = tokens
        self._cluster = cluster
        try:
            address = parse_database(config.database.url, config.state_dir)
        except ValueError as error:
            raise ConfigError(f"database.url: {error}") from None
        self.capitalized = CapitalizedTenants()
        self._dialed = DialedHosts()
        self.ledger = ledger = Ledger(
            address,
            node.removals,
            is_default=not config.database.url,
            state_dir=config.state_dir,
            triggers=[forget_removed, track_membership, record_membership, inherit_marks],
            chores=[
                apply_tokens,
                close_expired,
                advance_all,
                self.capitalized.refresh,
                NameIndexRepair().advance,
                self._dialed.refresh,
            ],
            publish=self._database_changed,
            deadlines=node.deadlines,
            time_of_day=node.time_of_day,
        )
        self._announcer = Announcer(ledger, node.clock)
        self.presented = PresentedTokens(ledger, node.removals, node.deadlines)
        tokens.presented.subscribe(self.presented.add)
        self._joining = Joining(
            ledger,
            tokens,
            node.removals,
            destination=load_destination(config),
            check_in=self._check_in,
            presented=self.presented.waiting,
            is_ready=lambda: cluster.joined,
            clock=node.clock,
            metrics=node.metrics,
        )
        self.releases = ReleaseStore(check_location(config.fleet.releases), config.state_dir, node.reactor, node.clock)
        self.copies = ReleaseCopies(
            self.releases,
            node.reactor,
            node.deadlines,
            partial(cluster.endpoint_of, Purpose.RELEASES),
            partial(cluster.publish, NodeProperty.RELEASES),
        )
        if cluster.has_secret:
            cluster.accept(Purpose.RELEASES, make_release_site(self.releases, node.clock))
        self._downloads = Downloads(self.releases, ledger, tokens, node.clock, config.fleet.release_bandwidth)
        self.agent_routes = _AgentRoutes(self._joining, self._downloads, node.deadlines)
        upstream.port.open_tunnels.changed.subscribe(self._tunnel_changed)
        node.facts.changed.subscribe(self._facts_changed)
        cluster.others_changed.subscribe(self._others_changed)
        self.use_verifiers(verifiers)
        self._watch(
            "pico_database_up",
            {DatabaseHealth.UNREACHABLE, DatabaseHealth.FAILING},
            "0 while the node cannot use the fleet's database, or some of its work there keeps failing, else 1.",
        )
        self._watch(
            "pico_database_complete",
            {DatabaseHealth.RESTORED},
            "0 if the fleet's database has lost changes and no operator has accepted that yet, else 1.",
        )

        node.metrics.gauge(
            "pico_fleet_unknown_agents",
            "Agents that have a token but no record, because a restored backup lacks them.",
            lambda: self.presented.unknown,
        )
        node.metrics.gauges(
            "pico_fleet_stranded_agents",
            "Joined agents that dial a host which is neither domain nor in former_domains, and are all offline.",
            ["host"],
            self._stranded,
        )

    def _stranded(self) -> Samples:
        config = self._node.config
        hosts = self._dialed.deserted(_public_port(config)) if config.domain else {}
        foreign = [host for host in hosts if host not in config.own_domains and is_public_host(host)]
        return [((host,), hosts[host]) for host in foreign[:_MAX_STRANDED]]

    def check_domains(self, config: ServerConfig) -> None:
        """Refuse a changed configuration that drops a domain which joined agents still dial.

        :raises ConfigError: with the line that keeps the domain.
        """
        current = self._node.config
        dropped = [each for each in current.own_domains if each not in config.own_domains]
        counts = {each: self._dialed.count(each, _public_port(current)) for each in dropped}
        needed = [each for each in dropped if counts[each]]
        if not needed:
            return
        total = sum(counts.values())
        agents = "1 joined agent dials" if total == 1 else f"{total:,} joined agents dial"
        if config.domain:
            line = f"former_domains: [{', '.join([*config.former_domains, *needed])}]"
        else:
            line = f"domain: {needed[0]}"
        raise ConfigError(
            f"{agents} {' or '.join(needed)}, and would be cut off; write '{line}' until 'pico fleet list --dials "
            f"{needed[0]}' shows none, and remove the agents that will not come back"
        )

    def _watch(self, name: str, bad: set[DatabaseHealth], description: str) -> None:
        def samples() -> Samples:
            if self.ledger.health is DatabaseHealth.UNUSED:
                return []
            return [((), float(self.ledger.health not in bad))]

        self._node.metrics.gauges(name, f"{description} Only nodes with a fleet have this metric.", [], samples)

    def _database_changed(self, text: str) -> None:
        """Pass on a new count of changes, whether this node has made the change or has heard of it."""
        self._cluster.publish(NodeProperty.DATABASE, text)
        self._announcer.database_changed()

    def _check_in(
        self, transaction: Transaction, agent: AgentRecord, report: Report, is_new: bool
    ) -> Instructions | None:
        instructions = check_in(self._node.removals, note_report, transaction, agent, report, is_new)
        names = _own_names(self._config)
        return instructions and replace(instructions, node_names=names, proxy_port=self._node.advertised.http)

    def _facts_changed(self, keys: Sequence[FactKey]) -> None:
        if any(key.kind is FactKind.RESTRICTED_AGENT for key in keys):
            self._upstream.port.open_tunnels.managed.check()

    def _tunnel_changed(self, tunnel: TunnelUpstream) -> None:
        if CHECK_IN in tunnel.capabilities and tunnel.agent.joined_id:
            change = self._announcer.remove if tunnel.session is None else self._announcer.add
            change(tunnel.agent.joined_id, tunnel.notify)

    def _others_changed(self, changes: EndpointChanges) -> None:
        if changes.nodes:
            others = [entry for entry in self._node.table.entries if entry.serves and not entry.udp_port]
            self.ledger.use_others({entry.peer.id: entry.properties.get(NodeProperty.DATABASE, "") for entry in others})
            if self._cluster.has_secret:  # Without one, anyone can be a node.
                offers = {entry.peer.id: entry.properties.get(NodeProperty.RELEASES, "") for entry in others}
                self.copies.use_others(offers)

    def is_cluster(self) -> bool:
        return bool(self._config.cluster.join) or len(self._node.view.statuses()) > 1

    def terms_of(self, tenant: str, endpoints: Sequence[str], url: str, private: bool) -> Terms:
        """Return what the node's settings mean for an invitation, or refuse it; see :class:`.Inviting`."""
        config = self._config
        destination = self._joining.destination
        # Agents without a token have no tenant, so a node on a laptop, such as the demo's, can have both kinds.
        is_trial = tenant and is_local(parse_address(config.upstream.bind_addr).host)
        requires_tokens = config.upstream.auth.required or any(each.auth.required for each in config.tenants)
        if not requires_tokens and not is_trial:
            detail = "any agent can connect to this node without an invitation; set domain or upstream.auth"
            raise RemoteProtocolError(409, "no tokens required", detail)
        if self.is_cluster() and not self._node.config.cluster.secret_keys:
            detail = "the nodes of a cluster need a common key for the agents' tokens; set cluster.secret_keys"
            raise RemoteProtocolError(409, "no cluster secret", detail)
        try:
            url = parse_node_url(url).text if url else destination.url or self._own_url()
        except ConfigError as error:
            raise RemoteProtocolError(409, "unusable address", str(error)) from None
        if not url:
            detail = "this node does not know the address at which agents reach it; add --url, or set fleet.url"
            raise RemoteProtocolError(409, "unknown address", detail)
        return Terms(url, destination.ca, *_reach_of(config, tenant, endpoints, private))

    async def _release_keys(self) -> list[str]:
        """Return the keys that have signed this version in the node's own folder. A web server could name any key."""
        if not self.releases.is_remote:
            with suppress(RequestError, BadRelease):
                release = await self.releases.release(__version__)
                return [key.format() for key in signers(release.data, await self.releases.signature(release))]
        return []

    async def public_settings(self) -> PublicSettings:
        config = self._config
        ssh = self._node.config.ssh
        port = parse_address(ssh.bind_addr).port if ssh.bind_addr else 0
        return PublicSettings(
            releases=bool(self.releases.location),
            update_keys=list(config.fleet.update_keys),
            release_keys=await self._release_keys(),
            ssh=f"{config.domain}:{port or self._node.advertised.http}" if ssh.active and config.domain else "",
        )

    def _own_url(self) -> str:
        config = self._config
        bound = self._upstream.listener.host
        if config.domain:
            return _url_of_domain(config)
        is_specific = not parse_address(config.upstream.bind_addr).is_everywhere
        if bound is None or not (config.upstream.advertise_addr or is_specific):
            return ""
        return f"{'https' if config.upstream.tls.enabled else 'http'}://{self._upstream.listener.advertised}"

    # Part

    async def start(self) -> None:
        self.ledger.start()
        self.presented.start()
        if self._config.database.url and not self._node.view.has_active_others:
            # No other node has told this one which agents were removed while it was down.
            end = self._node.clock.seconds() + FIRST_CHECK_TIMEOUT
            await wait_until(lambda: not self.ledger.is_checking or self._node.clock.seconds() >= end, self._node.clock)

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        destination = load_destination(config)
        releases = check_location(config.fleet.releases)

        def commit() -> None:
            self.releases.setting = releases
            self._downloads.bandwidth = config.fleet.release_bandwidth
            self._config = config
            self._joining.destination = destination

        return commit

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        cluster = self._node.config.cluster
        secrets = verifiers.config.cluster.secret_keys
        if cluster.secret_keys and secrets:
            self.tokens.use_cluster_keys(
                cluster_keys(secrets, cluster.name), verifiers.config.cluster.former_keys.fleet
            )
        self.tokens.listed = frozenset(verifiers.config.revoked_tokens)

    async def close(self) -> None:
        self._joining.stop()
        self._downloads.stop()
        self.copies.stop()
        self.releases.close()
        self._announcer.stop()
        self.presented.stop()
        self.ledger.stop()


def _public_port(config: ServerConfig) -> int:
    return parse_public_url(config.proxy.public_url).port


def _url_of_domain(config: ServerConfig) -> str:
    return parse_node_url(f"https://{config.domain}:{_public_port(config)}").text


def load_destination(config: ServerConfig) -> Destination:
    """Read ``fleet.url`` and ``fleet.ca_file``. A node that has former domains sends agents to its current domain.

    :raises ConfigError: a setting cannot be used.
    """
    settings = config.fleet
    try:
        url = parse_node_url(settings.url).text if settings.url else ""
    except ConfigError as error:
        raise ConfigError(f"fleet.url: {error}") from None
    if config.former_domains and not url:
        url = _url_of_domain(config)
    try:
        found = x509.load_pem_x509_certificates(Path(settings.ca_file).read_bytes()) if settings.ca_file else []
    except OSError as error:
        raise ConfigError(f"fleet.ca_file: cannot read {settings.ca_file}: {error.strerror}") from None
    except ValueError:
        raise ConfigError(f"fleet.ca_file: {settings.ca_file} has no certificate in PEM format") from None
    certificates = [each.public_bytes(Encoding.DER) for each in found]
    if sum(map(len, certificates)) > MAX_SIZE // 3:
        raise ConfigError("fleet.ca_file: too large for an invitation; list only the CAs of the nodes' certificates")
    return Destination(url, certificates)


def _own_names(config: ServerConfig) -> tuple[str, ...]:
    """Return the hostnames that lead to the nodes, and to no endpoint."""
    public = parse_public_url(config.proxy.public_url).host if config.proxy.public_url else ""
    others = (urlsplit(url).hostname or "" for url in (config.login.url, config.fleet.url))
    return tuple(dict.fromkeys(name.lower() for name in (*config.own_domains, public, *others) if name))


def _reach_of(config: ServerConfig, tenant: str, endpoints: Sequence[str], private: bool) -> tuple[Reach, str]:
    """Say who can reach endpoints of a tenant, as far as the node's settings decide that."""
    has_no_host = tenant and not any(each.id == tenant and each.domains for each in config.tenants)
    has_own_key = any(each.id == tenant and each.auth.can_verify for each in config.tenants)
    can_verify_tokens = config.proxy.auth.can_verify or config.upstream.auth.can_verify or has_own_key
    needs_token = private or has_no_host
    if needs_token and not can_verify_tokens:
        return "nobody", "No one can reach them until proxy.auth has a key that verifies the clients' tokens."
    if needs_token or config.proxy.auth.for_everyone:
        return "token", f"Only clients with a token{f' of the tenant {tenant}' if tenant else ''} can reach them."
    tables = make_tables(config)
    if all(find_rules(tables, EndpointKey(TenantId(tenant), each)) for each in endpoints):
        return "rules", "The node's access rules decide who can reach them."
    where = " on the node's machine" if is_local(parse_address(config.proxy.bind_addr).host) else ""
    return "everyone", f"Everyone{where} can reach them, unless the agent has access rules."
