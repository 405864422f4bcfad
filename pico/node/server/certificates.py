"""Sets up a node's automatic certificates (ACME)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs
from twisted.internet.interfaces import IListeningPort

from pico.base.exposition import Samples
from pico.base.metrics import Metrics
from pico.base.names import TLS, EndpointKey, NodeId, is_public_host
from pico.base.state_files import is_missing
from pico.config.addresses import parse_setting
from pico.config.server import ServerConfig
from pico.config.text import format_time
from pico.errors import ConfigError, PicoError
from pico.net.http.responses import Response
from pico.net.pages.routes import json_page
from pico.net.pages.site import PageRequest
from pico.node.acme.account_files import AccountFiles
from pico.node.acme.authority import STAGING, directories, make_authorities
from pico.node.acme.dns import ChallengeServer, FindChallenges, listen
from pico.node.acme.limits import OrderLimits, registered_domain
from pico.node.acme.messages import IAuthorities
from pico.node.acme.peers import Challenges, Peers, answer_without_certificates, make_peer_site
from pico.node.acme.retirement import RetiredCertificates
from pico.node.acme.service import AutomaticCertificates, Permission
from pico.node.acme.store import CertificateStore
from pico.node.admin.overview import Certificate
from pico.node.cluster.member_table import Status
from pico.node.proxy.domains import Domains
from pico.node.server.backup_record import RESTORED
from pico.node.server.cluster import ClusterPart
from pico.node.server.key_history import KeyHistory, history_file, read_history
from pico.node.server.part import Part
from pico.node.server.settings import make_domains
from pico.node.server.shared import Node
from pico.wire.link_handshake import Purpose

#: The maximum number of certificates that the status lists.
_MAX_LISTED = 1000

#: Challenges that prove control of everything below a domain.
WILDCARD_CHALLENGES = ("dns-01", "dns-persist-01")


def uses_automatic_certificates(config: ServerConfig) -> bool:
    """Return whether any port uses automatic certificates.

    :raises ConfigError: a setting that automatic certificates require is missing.
    """
    ports = {"proxy": config.proxy.tls, "upstream": config.upstream.tls, "admin": config.admin.tls}
    name = next((name for name, tls in ports.items() if tls.auto), "")
    if not name:
        return False
    if not config.proxy.domains and not any(tenant.domains for tenant in config.tenants):
        raise ConfigError(f"{name}.tls.auto: needs proxy.domains, which say for which hosts to get certificates")
    if not config.state_dir:
        raise ConfigError(f"{name}.tls.auto: needs state_dir, a directory where certificates survive restarts")
    if config.cluster.join and not config.cluster.secret_keys:
        raise ConfigError(
            f"{name}.tls.auto: needs cluster.secret_keys, by which nodes recognise each other; without them, none can "
            "answer for another one when an authority connects to it"
        )
    return True


@attrs.frozen
class Permissions:
    """Decides which hosts may get a certificate: the hosts of endpoints that the cluster currently serves.

    :ivar domains: returns the currently configured domains.
    :ivar is_served: returns whether any node has a tunnel for an endpoint.
    :ivar owner_of: returns the owner of an endpoint, see :meth:`pico.node.upstream.registry.Selector.owner`.
    :ivar own_hosts: the node's own hosts. Like the login host, they get certificates without having an endpoint.
    :ivar wildcards: whether to order wildcard certificates. A host that a wildcard covers need not be served.
    """

    domains: Callable[[], Domains]
    is_served: Callable[[EndpointKey], bool]
    own_hosts: Sequence[str] = ()
    wildcards: bool = False
    owner_of: Callable[[EndpointKey], str | None] = lambda key: ""

    def __call__(self, name: str) -> Permission | None:
        if not is_public_host(name):
            return None
        domains = self.domains()
        if self.wildcards:
            for domain in (name.partition(".")[2], name):
                if domains.has_wildcard(domain):
                    return Permission(f"*.{domain}")
        if name in (*self.own_hosts, domains.login_host):
            return Permission(name)
        route = domains.find(name.encode("ascii"))
        # Certificates are published, so device addresses get none of their own.
        endpoints = route.endpoints if route.literal is None else [route.literal]
        served = [self.is_served(EndpointKey(route.tenant, each)) for each in endpoints]
        # A wildcard endpoint serves all names below it, so anyone can invent another one.
        return Permission(name, invented=route.any_host or not served[0]) if any(served) else None

    def owner(self, name: str) -> str:
        """Return the owner of a host's endpoint, against whose quota a certificate order counts.

        The result is empty if no one else shares the CA's rate limits for the host's domain.
        """
        domains = self.domains()
        is_own = name in (*self.own_hosts, domains.login_host)
        route = None
        if is_public_host(name) and not is_own:
            route = domains.find(name.encode("ascii"))
        if route is None or (route.tenant and not domains.is_shared(registered_domain(name))):
            return ""
        owners = (self.owner_of(EndpointKey(route.tenant, each)) for each in route.endpoints)
        # Unknown owners share one quota: this node may not have learned of the endpoint yet.
        return next((owner for owner in owners if owner is not None), "?")


class Certificates(Part):
    """The part of a node that obtains and renews automatic certificates.

    :ivar issued: the certificates; ``None`` if no port uses automatic certificates.
    """

    issued: AutomaticCertificates | None = None

    def __init__(self, node: Node, cluster: ClusterPart, authorities: IAuthorities | None) -> None:
        """:param authorities: the certificate authorities to use instead of the configured ones."""
        config = node.config
        self._domains = make_domains(config)
        self._node = node
        self._cluster = cluster
        self._accounts = AccountFiles(
            Path(config.state_dir), lambda: cluster.credentials.keys if config.cluster.secret_keys else ()
        )
        if uses_automatic_certificates(config):
            selector = cluster.selector
            permissions = Permissions(
                lambda: self._domains,
                # Services that use TLS themselves have their own certificates.
                lambda key: selector.protocol(key) not in (None, TLS),
                own_hosts=config.own_domains,
                wildcards=config.acme.challenge in WILDCARD_CHALLENGES,
                owner_of=selector.owner,
            )
            self.issued = self._make(permissions, authorities)
        elif cluster.has_secret:
            site = make_peer_site(cluster.credentials, node.clock, answer_without_certificates)
            cluster.accept(Purpose.CERTIFICATES, site)
        watch_certificates(node.metrics, self.issued)
        node.metrics.gauges(
            "pico_retired_keys_pending",
            "What is left to do after 'pico keys retire': ACME accounts to change, accounts whose key is lost, and "
            "certificates to replace or to revoke. Only nodes with automatic certificates have this metric.",
            ["step"],
            self._pending,
        )

    def _make(self, permissions: Permissions, authorities: IAuthorities | None) -> AutomaticCertificates:
        node = self._node
        config = self._node.config
        credentials = self._cluster.credentials
        state = Path(config.state_dir)

        def others() -> Sequence[NodeId]:
            return [entry.peer.id for entry in node.table.entries if entry.status is Status.ACTIVE]

        def processes() -> Sequence[NodeId]:
            return [entry.peer.id for entry in node.table.entries if entry.udp_port and entry.serves]

        def listen_dns(find: FindChallenges) -> Sequence[IListeningPort]:
            address = parse_setting("acme.dns_bind_addr", config.acme.dns_bind_addr)
            server = ChallengeServer(lambda name: permissions(name) is not None, find, node.clock)
            return listen(node.reactor, node.clock, (address.host, address.port), server)

        def is_expected(name: str) -> bool:
            permission = permissions(name)
            return permission is not None and permission.certificate.removeprefix("*.") == name

        # Without secrets, anyone can be a node, and would get all private keys.
        endpoint_of = partial(self._cluster.endpoint_of, Purpose.CERTIFICATES)
        trusts = self._cluster.has_secret
        staging = STAGING in directories(config.acme)
        peers = Peers(credentials, node.reactor, node.clock, endpoint_of, staging=staging) if trusts else None
        authorities = authorities or make_authorities(node.reactor, node.clock, config.acme, self._accounts)
        # Browsers do not trust staging certificates, so these must not be used once staging is turned off.
        store = CertificateStore(state / ("test-certificates" if config.acme.staging else "certificates"), node.saver)
        retired = RetiredCertificates(
            fingerprints=dict.fromkeys(read_history(config.state_dir).certificates),
            is_settled=self._is_settled,
            remember=self._remember_retired,
            nodes=lambda: [NodeId(each.node) for each in self._cluster.describe_keys().nodes[1:]],
            is_restored=not is_missing(state / RESTORED),
            authorities=authorities,
            store=store,
            peers=peers,
            clock=node.clock,
            time_of_day=node.time_of_day,
        )
        issued = AutomaticCertificates(
            authorities,
            store,
            Challenges(node.id, others, peers, is_expected, processes),
            OrderLimits(config.acme.max_orders, permissions.owner),
            permitted=permissions,
            clock=node.clock,
            time_of_day=node.time_of_day,
            listen_dns=listen_dns if config.acme.challenge == "dns-01" else None,
            retired=retired,
        )
        if trusts:
            self._cluster.accept(Purpose.CERTIFICATES, make_peer_site(credentials, node.clock, issued.respond))
        return issued

    def _is_settled(self) -> bool:
        """Return whether all nodes have the same secrets, and no other process of this node has its ports."""
        own, *others = self._cluster.describe_keys().nodes
        is_serving = not any(entry.udp_port and entry.status is Status.ACTIVE for entry in self._node.table.entries)
        return is_serving and all(each.secrets in ([], own.secrets) for each in others)

    def _remember_retired(self, fingerprints: Sequence[str]) -> None:
        history_file(self._node.config.state_dir).save(
            lambda stored: (stored or KeyHistory()).with_certificates(fingerprints),
            "after a restart, this node may keep serving a retired certificate",
        )

    def _pending(self) -> Samples:
        if self.issued is None:
            return []
        steps = {"replacement": self.issued.unreplaced(), "revocation": len(self.issued.retired.unrevoked())}
        with suppress(PicoError):
            accounts = list(map(self._accounts.load_retired, directories(self._node.config.acme)))
            steps["account"] = sum(bool(each.keys) for each in accounts)
            steps["lost_account"] = sum(bool(each.lost) for each in accounts)
        return [((step,), count) for step, count in steps.items()]

    def open(self) -> None:
        if self.issued is not None:
            self.issued.open()

    async def start(self) -> None:
        """Start obtaining certificates. This waits for the cluster join, because other nodes may already have them."""
        if self.issued is not None:
            self.issued.start()

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        domains = make_domains(config)

        def commit() -> None:
            self._domains = domains
            if self.issued is not None:
                self.issued.try_again()

        return commit

    async def close(self) -> None:
        if self.issued is not None:
            self.issued.stop()

    def page(self, request: PageRequest) -> Response:
        return json_page(self.listed())

    def listed(self) -> Sequence[Certificate]:
        """Return the status of the certificates, starting with those that have a problem."""
        if self.issued is None:
            return []
        problems = self.issued.problems()
        held = {each.issued.name: each for each in self.issued.held()}
        listed = []
        for name in sorted({*problems, *held}, key=lambda name: (name not in problems, name)):
            certificate = held.get(name)
            listed.append(
                Certificate(
                    name,
                    format_time(certificate.issued.expires.timestamp()) if certificate else "",
                    format_time(certificate.renew_at) if certificate else "",
                    problems[name].reason if name in problems else "",
                )
            )
        return listed[:_MAX_LISTED]


def watch_certificates(metrics: Metrics, certificates: AutomaticCertificates | None) -> None:
    """Export metrics about certificate orders. Expiry is exported with the metrics of each TLS port."""
    metrics.gauge(
        "pico_certificates_failing",
        "Automatic certificates whose latest order or renewal failed.",
        lambda: len(certificates.problems()) if certificates is not None else 0,
    )
    metrics.totals(
        "pico_certificate_orders",
        "Orders of automatic certificates, counted on the node that places the cluster's orders.",
        ["result"],
        lambda: [
            ((result,), certificates.orders[result] if certificates is not None else 0)
            for result in ("issued", "failed")
        ],
    )
