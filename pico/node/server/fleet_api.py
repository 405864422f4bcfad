"""The part of a node that assembles the fleet's API. The admin port serves it, and the proxy port can serve it to staff
and to backends.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from pico.config.exposure import staff_hosts
from pico.config.server import ServerConfig
from pico.node.fleet.api.adoption import Adoption
from pico.node.fleet.api.callers import Callers
from pico.node.fleet.api.connections import Connections
from pico.node.fleet.api.erasing import Erasing
from pico.node.fleet.api.inviting import Inviting
from pico.node.fleet.api.keys import KeyRoutes
from pico.node.fleet.api.listing import AgentListing
from pico.node.fleet.api.management import Management
from pico.node.fleet.api.releases import Releases
from pico.node.fleet.api.replicas import ReplicaRoutes
from pico.node.fleet.api.reports import ReportRoutes
from pico.node.fleet.api.routes import API
from pico.node.fleet.api.services import Services
from pico.node.fleet.api.summary import SummaryRoutes
from pico.node.fleet.api.updating import Updating
from pico.node.fleet.model import KeysInUse
from pico.node.server.backups import Backups
from pico.node.server.cluster import ClusterPart
from pico.node.server.database_check import DatabaseCheck
from pico.node.server.facts import SharedFacts
from pico.node.server.fleet import FleetPart
from pico.node.server.history import HistoryPart
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.settings import settings_in_use
from pico.node.server.shared import Node
from pico.node.server.used_tokens import UsedTokens
from pico.node.server.verifiers import PortVerifiers
from pico.node.staff.api_site import BackendSite


class FleetAPI(Part):
    """Registers all routes under ``/fleet``.

    :ivar api: responds to their requests.
    :ivar callers: authenticates these requests on the admin port.
    """

    def __init__(
        self,
        node: Node,
        verifiers: PortVerifiers,
        cluster: ClusterPart,
        facts: SharedFacts,
        fleet: FleetPart,
        history: HistoryPart,
        proxy_part: ProxyPart,
        backups: Backups,
        used_tokens: UsedTokens,
    ) -> None:
        self._config = node.config
        self._cluster = cluster
        ledger = fleet.ledger
        flush = history.flush
        self.callers = Callers(node.config.state_dir, verifiers.status, verifiers.fleet, node.time_of_day)
        adoption = Adoption(ledger, node.removals, fleet.presented)
        routes = [
            *Inviting(ledger, fleet.tokens, fleet.terms_of, fleet.releases).routes,
            *Management(ledger, node.removals, facts.order, adoption, backups.describe).routes,
            *adoption.routes,
            *KeyRoutes(ledger, self._describe_node, used_tokens.issued_before).routes,
            *DatabaseCheck(node.config.state_dir, node.clock).routes,
            *Erasing(ledger, node.removals, node.facts, facts.order, flush).routes,
            *Updating(ledger, fleet.releases).routes,
            *Releases(fleet.releases, fleet.is_cluster, fleet.copies.look_soon).routes,
            *AgentListing(ledger, flush).routes,
            *SummaryRoutes(ledger, flush, fleet.public_settings).routes,
            *Services(ledger, node.removals, flush, node.clock).routes,
            *ReplicaRoutes(ledger, flush).routes,
            *ReportRoutes(ledger, flush, history.couriers, node.time_of_day).routes,
            *Connections(ledger, flush).routes,
        ]
        self.api = API(self.callers, routes)
        self._proxy_part = proxy_part
        self._site = BackendSite(
            node.config.own_domains, self.api, client_of=proxy_part.client_of, answer=proxy_part.port.decided
        )
        self.use_verifiers(verifiers)

    def _describe_node(self) -> KeysInUse:
        """Return what a command on this machine needs to know that it works on the right files."""
        described = self._cluster.describe_keys()
        described.settings = list(settings_in_use(self._config))
        if state_dir := self._config.state_dir:
            described.state_dir = os.path.abspath(state_dir)
            with suppress(OSError):
                described.state_inode = str(os.stat(state_dir).st_ino)
        return described

    def prepare(self, config: ServerConfig) -> Callable[[], None]:
        def commit() -> None:
            self._config = config

        return commit

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        self.callers.status = verifiers.status
        self.callers.fleet = verifiers.fleet
        if verifiers.backends:
            self._site.verifiers = verifiers.backends
        self._site.staff_hosts = staff_hosts(verifiers.config) if verifiers.staff is not None else ()
        self._proxy_part.use_backend_site(self._site if verifiers.backends else None)
