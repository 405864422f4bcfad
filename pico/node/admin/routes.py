"""The table of the admin port's routes. The port serves only these, and the manual's list is generated from them.

Names and formats are those of Piko where Piko has them.
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple


class Needs(enum.Enum):
    """What the token of a request must grant, if the admin port requires tokens."""

    NOTHING = "none"
    #: The right to read the status. A tenant's token is accepted, and sees only what belongs to the tenant.
    TENANT = "`status`, also of a tenant"
    STATUS = "`status`"
    OPERATE = "`operate`"


class AdminRoute(NamedTuple):
    """One route of the admin port.

    :ivar path: a final segment ``*`` stands for the ID of a node.
    :ivar summary: what the route returns or does, in Markdown; empty for the files of the dashboard.
    """

    method: str
    path: str
    needs: Needs
    summary: str = ""


ROUTES: Final = (
    AdminRoute("GET", "/health", Needs.NOTHING, "200 while the process responds, for liveness probes"),
    AdminRoute("GET", "/ready", Needs.NOTHING, "200 while the node accepts traffic; 503 while it starts or drains"),
    AdminRoute("GET", "/metrics", Needs.TENANT, "[metrics](metrics.md)"),
    AdminRoute("GET", "/status/cluster/nodes", Needs.STATUS, "all known nodes"),
    AdminRoute(
        "GET", "/status/cluster/nodes/*", Needs.STATUS, "one node and its endpoints; `local` is the node you ask"
    ),
    AdminRoute(
        "GET", "/status/cluster/problems", Needs.STATUS, "the problems that need attention, each with the next step"
    ),
    AdminRoute("GET", "/status/gossip/nodes", Needs.STATUS, "the nodes as [gossip](#gossip) sees them"),
    AdminRoute("GET", "/status/gossip/nodes/*", Needs.STATUS, "one node, with the entries that it publishes"),
    AdminRoute(
        "GET", "/status/upstream/endpoints", Needs.TENANT, "the number of tunnels of each endpoint at this node"
    ),
    AdminRoute("GET", "/status/upstream/tunnels", Needs.TENANT, "the [tunnels](#tunnels) of this node"),
    AdminRoute("GET", "/status/proxy/endpoints", Needs.TENANT, "the agents' addresses for each endpoint"),
    AdminRoute(
        "GET", "/status/proxy/certificates", Needs.STATUS, "the automatic certificates, and why any are missing"
    ),
    AdminRoute("GET", "/status/proxy/ports", Needs.STATUS, "the ports of TCP and UDP endpoints"),
    AdminRoute("GET", "/status/tokens", Needs.STATUS, "the tokens that this node has seen, and the revoked subjects"),
    AdminRoute("GET", "/status/overview", Needs.TENANT, "the dashboard's data for this node"),
    AdminRoute("GET", "/dashboard", Needs.TENANT, "[the dashboard](#dashboard)"),
    AdminRoute("GET", "/dashboard/agents", Needs.TENANT),
    AdminRoute("GET", "/dashboard/agent", Needs.TENANT),
    AdminRoute("GET", "/dashboard/sign-in", Needs.NOTHING),
    AdminRoute("GET", "/dashboard/events", Needs.TENANT),
    AdminRoute("GET", "/dashboard/style.css", Needs.NOTHING),
    AdminRoute("GET", "/dashboard/dashboard.js", Needs.NOTHING),
    AdminRoute("GET", "/", Needs.NOTHING),
    AdminRoute("POST", "/dashboard", Needs.NOTHING),
    AdminRoute("POST", "/drain", Needs.OPERATE, "[drains the node](#draining-a-node)"),
    AdminRoute("POST", "/undrain", Needs.OPERATE, "cancels the drain"),
    AdminRoute("POST", "/tokens/revoke", Needs.OPERATE, "[revokes tokens](#revoking-tokens) on all nodes"),
    AdminRoute(
        "GET", "/tokens/match", Needs.OPERATE, "this node's clock, and the tokens that a revocation would match"
    ),
    AdminRoute("POST", "/debug/profile", Needs.OPERATE, "a [CPU profile](#debugging-a-node)"),
    AdminRoute("POST", "/debug/objects", Needs.OPERATE, "the number of objects by type"),
    AdminRoute("POST", "/debug/stacks", Needs.OPERATE, "the stacks of threads and coroutines"),
)
