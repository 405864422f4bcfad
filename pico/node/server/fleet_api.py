"""The part of a node that assembles the fleet's API. The admin port serves it, and the proxy port can serve it to staff
and to backends.
"""

from __future__ import annotations

from pico.config.exposure import staff_hosts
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
from pico.node.server.cluster import ClusterPart
from pico.node.server.facts import SharedFacts
from pico.node.server.fleet import FleetPart
from pico.node.server.history import HistoryPart
from pico.node.server.part import Part
from pico.node.server.proxy import ProxyPart
from pico.node.server.shared import Node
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
    ) -> None:
        ledger = fleet.ledger
        flush = history.flush
        self.callers = Callers(node.config.state_dir, verifiers.status, verifiers.fleet, node.time_of_day)
        adoption = Adoption(ledger, node.removals)
        routes = [
            *Inviting(ledger, fleet.tokens, fleet.terms_of, fleet.releases).routes,
            *Management(ledger, node.removals, facts.order, adoption).routes,
            *adoption.routes,
            *KeyRoutes(ledger, cluster.describe_keys, node.seen_tokens, node.time_of_day).routes,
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

    def use_verifiers(self, verifiers: PortVerifiers) -> None:
        self.callers.status = verifiers.status
        self.callers.fleet = verifiers.fleet
        if verifiers.backends:
            self._site.verifiers = verifiers.backends
        self._site.staff_hosts = staff_hosts(verifiers.config) if verifiers.staff is not None else ()
        self._proxy_part.use_backend_site(self._site if verifiers.backends else None)
