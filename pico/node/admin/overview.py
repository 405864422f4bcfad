"""Combines the status reports of all nodes into the cluster overview for the dashboard. The module performs no I/O.

Every node knows by gossip which nodes and tunnels exist. All other information comes from each node's report.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import islice

import attrs
import msgspec

from pico.node.admin.problems import problems_of
from pico.node.admin.traffic import INTERVAL, MAX_INTERVALS, MAX_SHOWN, MINUTES, EndpointTraffic, FailedRequest
from pico.node.interfaces import NodeStatus

#: The maximum number of problems that are listed of each kind: certificates, services and failing endpoints.
_MAX_PROBLEMS = 10

#: The number of endpoints from which idle endpoints get no row of their own.
MAX_ROWS = 5000

#: An endpoint is listed as a problem if, in the last ``_RECENT`` minutes, at least the fraction ``_FAILING`` of its
#: requests and at least ``_MIN_ERRORS`` requests failed.
_RECENT = 5
_FAILING = 0.2
_MIN_ERRORS = 3

#: The maximum number of tunnels of an endpoint whose speed is shown.
_MAX_SPEEDS = 4

#: The number of sampling intervals in a minute.
_PER_MINUTE = 60 // INTERVAL


class Certificate(msgspec.Struct, frozen=True):
    """The status of an automatic certificate. Its times are in RFC 3339 format, and empty until it has been issued.

    :ivar problem: the reason why the certificate could not be obtained or renewed.
    """

    name: str
    expires: str = ""
    renewal: str = ""
    problem: str = ""


class DownService(msgspec.Struct, frozen=True):
    """A service that its agent reports as down.

    :ivar agent: the agent's name, or else the address from which its tunnel is connected.
    :ivar problem: the agent's description of the failure.
    """

    endpoint: str
    agent: str
    problem: str


class TunnelSpeed(msgspec.Struct, frozen=True):
    """The round-trip time and the peak transfer rates of a tunnel, as the dashboard shows them.

    :ivar agent: the address from which the tunnel is connected.
    :ivar rtt_ms: the round-trip time in milliseconds.
    :ivar peak_received: the highest recent rate from the agent, in bytes per second; ``peak_sent`` is the rate to it.
    """

    agent: str
    rtt_ms: float
    peak_received: int
    peak_sent: int


def slowest(speeds: Iterable[TunnelSpeed]) -> list[TunnelSpeed]:
    """Return the tunnels with the longest round-trip times, as many as the dashboard shows for an endpoint."""
    return sorted(speeds, key=lambda speed: -speed.rtt_ms)[:_MAX_SPEEDS]


class NodeOverview(msgspec.Struct, frozen=True):
    """A node's report about itself (``GET /status/overview``). A tenant sees only its own endpoints and errors.

    :ivar now: when the report was created, in seconds since the epoch.
    :ivar since: when the node started.
    :ivar problems: see :func:`pico.node.admin.problems.problems_in`.
    :ivar requests: the number of client requests in each interval of :data:`pico.node.admin.traffic.INTERVAL` seconds,
        newest last.
    :ivar errors: the number of failed requests in the same intervals.
    :ivar last_errors: the most recent failed requests, newest first.
    :ivar agents: for each endpoint, the agent ID of each of its tunnels. Tunnels without an ID are left out.
    :ivar speeds: for each endpoint, the speeds of its :func:`slowest` tunnels.
    :ivar staff_rules: see :attr:`pico.config.login.Login.staff_hash`; empty if the node does not report it.
    """

    id: str
    now: float
    since: float
    problems: Sequence[str] = ()
    requests: Sequence[int] = ()
    errors: Sequence[int] = ()
    endpoints: Mapping[str, EndpointTraffic] = {}
    last_errors: Sequence[FailedRequest] = ()
    down: Sequence[DownService] = ()
    certificates: Sequence[Certificate] = ()
    agents: Mapping[str, Sequence[str]] = {}
    speeds: Mapping[str, Sequence[TunnelSpeed]] = {}
    staff_rules: str = ""


@attrs.frozen
class NodeRow:
    """A node's row in the dashboard.

    :ivar seconds: the node's uptime, or how long it has been unresponsive; ``None`` if unknown.
    :ivar rate: requests per second; ``None`` without a report.
    :ivar requests: the number of requests in each minute.
    :ivar problem: the reason why the node's report is missing.
    """

    id: str
    status: str
    seconds: float | None
    rate: float | None
    requests: Sequence[int]
    errors: Sequence[int]
    problem: str = ""


@attrs.frozen
class EndpointRow:
    """An endpoint's row in the dashboard. Figures are computed on demand, because a page shows few of thousands of
    rows.

    :ivar nodes: the number of its tunnels at each node.
    :ivar traffic: the endpoint's traffic as reported by each node.
    :ivar totals: the numbers of requests and errors in the last hour.
    :ivar down: the agents that report their service as down.
    :ivar offline: the seconds since the endpoint last had a tunnel to any node; ``None`` if it has a tunnel now.
    :ivar agents: the IDs of its agents; ``None`` if the agent of some tunnel is unknown.
    :ivar speeds: the speeds of its tunnels, as reported by all nodes.
    """

    name: str
    nodes: Mapping[str, int]
    traffic: Sequence[EndpointTraffic]
    totals: tuple[int, int] = (0, 0)
    down: Sequence[DownService] = ()
    offline: float | None = None
    agents: frozenset[str] | None = None
    speeds: Sequence[TunnelSpeed] = ()

    @property
    def tunnels(self) -> int:
        return sum(self.nodes.values())

    @property
    def rate(self) -> float:
        """The endpoint's requests per second across all nodes."""
        return sum(each.rate for each in self.traffic)

    @property
    def requests(self) -> Sequence[int]:
        """The endpoint's number of requests in each minute, across all nodes."""
        return sums([each.requests for each in self.traffic])

    @property
    def errors(self) -> Sequence[int]:
        """The endpoint's number of failed requests in each minute, across all nodes."""
        return sums([each.errors for each in self.traffic])

    @property
    def failing(self) -> float:
        """The share of requests that failed in the last hour."""
        return share(*self.totals)


@attrs.frozen
class Problem:
    """A problem that the dashboard shows to the operator, with advice on what to do about it.

    :ivar link: the text and the path of a link, which the dashboard shows instead of the advice.
    :ivar unserved: endpoints whose requests fail because of this problem, if they have no tunnel.
    :ivar down: the endpoint whose service is down, which a node may report too.
    """

    what: str
    advice: str
    urgent: bool = True
    link: tuple[str, str] | None = None
    unserved: frozenset[str] = frozenset()
    down: str = ""

    def __str__(self) -> str:
        return f"{self.what}; {self.advice}"


@attrs.frozen
class Overview:
    """The state of the whole cluster, or a tenant's part of it, which omits nodes, node-wide traffic and certificates.

    :ivar node: the ID of the node that serves the dashboard.
    :ivar now: when the overview was created, in seconds since the epoch.
    :ivar unlisted: the idle endpoints beyond :data:`MAX_ROWS`, which only a search shows. It has each node's ID and the
        number of the node's tunnels for each endpoint.
    :ivar unlisted_totals: the numbers of the endpoints and of the tunnels in ``unlisted``.
    :ivar fleet_problems: the problems of the agents that have joined the fleet.
    """

    node: str
    now: float
    problems: Sequence[str]
    nodes: Sequence[NodeRow]
    endpoints: Sequence[EndpointRow]
    certificates: Sequence[Certificate]
    last_errors: Sequence[FailedRequest]
    requests: Sequence[int]
    errors: Sequence[int]
    fleet_problems: Sequence[Problem] = ()
    unlisted: Mapping[str, Mapping[str, int]] = attrs.field(factory=dict)
    unlisted_totals: tuple[int, int] = (0, 0)

    def search(self, text: str) -> list[EndpointRow]:
        """Return the endpoints whose name contains a lowercase text."""
        found: dict[str, dict[str, int]] = {}
        for node, endpoints in self.unlisted.items() if text else ():
            for name in islice((name for name in endpoints if text in name.lower()), MAX_ROWS - len(found)):
                found.setdefault(name, {})[node] = endpoints[name]
        listed = [row for row in self.endpoints if text in row.name.lower()]
        return [*listed, *(EndpointRow(name, nodes, ()) for name, nodes in found.items())]


def attention(overview: Overview) -> Sequence[Problem]:
    """Return the problems in an overview that need the operator's attention, the most urgent first."""
    found = [
        Problem(what, advice, urgent="leaving" not in what)
        for what, _, advice in (problem.partition("; ") for problem in overview.problems)
    ]
    reported = [row for row in overview.endpoints if row.down][:_MAX_PROBLEMS]
    found += [each for each in overview.fleet_problems if each.down not in {row.name for row in reported}]
    unserved = frozenset().union(*(each.unserved for each in overview.fleet_problems))
    unexplained = [row for row in overview.endpoints if row.tunnels or row.name not in unserved]
    found += [
        Problem(f"node {node.id} has not reported its state", node.problem, urgent=False)
        for node in overview.nodes
        if node.problem and node.status == "active"
    ]
    found += [
        Problem(f"the certificate of {each.name} {_failing_since(each)}", each.problem, urgent=not each.expires)
        for each in overview.certificates
        if each.problem
    ][:_MAX_PROBLEMS]
    found += [
        Problem(
            f"the service of {row.name} is down: {row.down[0].problem}",
            f"start it, where the agent {row.down[0].agent} runs",
            urgent=not row.tunnels,
        )
        for row in reported
    ]
    found += [
        _failing(row, overview.last_errors)
        for row in sorted(unexplained, key=_recent)[:_MAX_PROBLEMS]
        if _recent(row) <= -_FAILING
    ]
    return sorted(found, key=lambda problem: not problem.urgent)


def _failing_since(certificate: Certificate) -> str:
    if not certificate.expires:
        return "could not be obtained"
    return f"could not be renewed, and ends on {certificate.expires[:10]}"


def _recent(row: EndpointRow) -> float:
    """Return the negated fraction of recent requests that failed, as a sort key; 0 if there were only a few errors."""
    if row.totals[1] < _MIN_ERRORS:
        return 0.0
    errors = sum(row.errors[-_RECENT:])
    return -share(sum(row.requests[-_RECENT:]), errors) if errors >= _MIN_ERRORS else 0.0


def _failing(row: EndpointRow, errors: Sequence[FailedRequest]) -> Problem:
    reason = next((each.reason for each in errors if each.endpoint == row.name), "")
    failed = -_recent(row)
    return Problem(
        f"{'all' if failed == 1 else f'{failed * 100:.0f} % of the'} requests for {row.name} failed in the last "
        f"{_RECENT} minutes",
        f"{reason}; its log says why" if reason else "the last errors say why",
        urgent=failed >= 0.5,
    )


def share(requests: int, errors: int) -> float:
    """The share of requests that failed."""
    # Requests that reached no tunnel are errors, but no tunnel has counted them.
    return errors / max(requests, errors) if errors else 0.0


def combine(
    nodes: Sequence[NodeStatus],
    reports: Mapping[str, NodeOverview | str],
    silent: Mapping[str, float],
    *,
    now: float,
    ready: bool,
    tenant: str = "",
) -> Overview:
    """Combine the nodes' reports into an overview.

    :param nodes: all known nodes, beginning with this node.
    :param reports: each node's report, or the reason why the report is missing.
    :param silent: for each unresponsive node, the seconds since it last responded.
    :param tenant: the tenant to whose endpoints the overview is restricted; empty for the whole cluster.
    """
    own = nodes[0].id
    found = {node: report for node, report in reports.items() if isinstance(report, NodeOverview)}
    requests, errors = (sums([getattr(each, name) for each in found.values()]) for name in ("requests", "errors"))
    last_errors = sorted(
        (each for report in found.values() for each in report.last_errors), key=lambda each: -each.time
    )
    endpoints, unlisted = _endpoints(nodes, found, silent, now, f"{tenant}/" if tenant else "")
    return Overview(
        node=own,
        now=now,
        problems=[]
        if tenant
        else problems_of(
            own,
            {node.id: node.status for node in nodes},
            ready=ready,
            own={node: report.problems for node, report in found.items()},
            staff_rules={node: report.staff_rules for node, report in found.items() if report.staff_rules},
        ),
        nodes=[]
        if tenant
        else [
            _node(node, reports.get(node.id, ""), silent.get(node.id), now)
            for node in sorted(nodes, key=lambda node: node.id)
        ],
        endpoints=endpoints,
        unlisted=unlisted,
        unlisted_totals=(len(set().union(*unlisted.values())), sum(sum(each.values()) for each in unlisted.values())),
        certificates=_certificates(found.values()),
        last_errors=last_errors[:MAX_SHOWN],
        requests=requests[-MAX_INTERVALS:],
        errors=errors[-MAX_INTERVALS:],
    )


def sums(series: Sequence[Sequence[int]]) -> Sequence[int]:
    """Add time series element by element, aligning them at their last elements."""
    length = max(map(len, series), default=0)
    return [sum(each[n] for each in series if len(each) >= -n) for n in range(-length, 0)]


def _node(node: NodeStatus, report: NodeOverview | str, silent: float | None, now: float) -> NodeRow:
    if isinstance(report, str):
        return NodeRow(node.id, node.status, silent, None, (), (), report)
    return NodeRow(
        node.id,
        node.status,
        now - report.since if node.status == "active" else silent,
        report.requests[-1] / INTERVAL if report.requests else 0.0,
        _minutes(report.requests),
        _minutes(report.errors),
    )


def _minutes(intervals: Sequence[int]) -> Sequence[int]:
    last = intervals[-MINUTES * _PER_MINUTE :]
    return [sum(last[max(0, end - _PER_MINUTE) : end]) for end in range(len(last), 0, -_PER_MINUTE)][::-1]


def _endpoints(
    nodes: Sequence[NodeStatus],
    reports: Mapping[str, NodeOverview],
    silent: Mapping[str, float],
    now: float,
    prefix: str,
) -> tuple[Sequence[EndpointRow], Mapping[str, Mapping[str, int]]]:
    """Return :attr:`Overview.endpoints` and :attr:`Overview.unlisted`."""
    down: dict[str, list[DownService]] = {}
    for service in (each for report in reports.values() for each in report.down):
        down.setdefault(service.endpoint, []).append(service)
    tunnels = {node.id: _of_tenant(node.endpoints, prefix) for node in nodes}
    listed = set(down).union(*(report.endpoints for report in reports.values()))
    for endpoints in tunnels.values():
        listed.update(islice(endpoints, max(0, MAX_ROWS - len(listed))))
    served: dict[str, dict[str, int]] = {}
    unlisted: dict[str, Mapping[str, int]] = {}
    #: For each endpoint of an unresponsive node, the seconds since that node last responded.
    lost: dict[str, float] = {}
    for node in nodes:
        own = {name: tunnels[node.id].pop(name) for name in sorted(listed & tunnels[node.id].keys())}
        if node.status in ("active", "leaving"):
            unlisted[node.id] = tunnels[node.id]
            for name in filter(own.get, own):
                served.setdefault(name, {})[node.id] = own[name]
        elif node.id in silent:
            lost |= dict.fromkeys(filter(own.get, own), silent[node.id])
    traffic: dict[str, list[EndpointTraffic]] = {name: [] for name in (*served, *down, *lost)}
    for report in reports.values():
        for name, each in report.endpoints.items():
            traffic.setdefault(name, []).append(each)
    rows = []
    for name, found in traffic.items():
        since = max((each.offline_since for each in found), default=0.0) or (now - lost[name] if name in lost else 0.0)
        if name in served or name in down or since:
            rows.append(
                EndpointRow(
                    name=name,
                    nodes=served.get(name, {}),
                    traffic=found,
                    totals=(sum(sum(each.requests) for each in found), sum(sum(each.errors) for each in found)),
                    down=down.get(name, ()),
                    offline=None if name in served or name in down else max(0.0, now - since),
                    agents=_agents(name, served.get(name, {}), reports),
                    speeds=[each for report in reports.values() for each in report.speeds.get(name, ())],
                )
            )
    return rows, {node: endpoints for node, endpoints in unlisted.items() if endpoints}


def _of_tenant(endpoints: Mapping[str, int], prefix: str) -> dict[str, int]:
    if not prefix:
        return dict(endpoints.items())
    return {name: count for name, count in endpoints.items() if name.startswith(prefix)}


def _agents(name: str, tunnels: Mapping[str, int], reports: Mapping[str, NodeOverview]) -> frozenset[str] | None:
    """Return the IDs of an endpoint's agents, or ``None`` if some are unknown. An agent may have several tunnels.

    :param tunnels: the number of the endpoint's tunnels at each node.
    """
    found = {node: reports[node].agents.get(name, ()) if node in reports else () for node in tunnels}
    if all(len(found[node]) >= count for node, count in tunnels.items()):
        return frozenset(agent for agents in found.values() for agent in agents)
    return None


def _certificates(reports: Iterable[NodeOverview]) -> Sequence[Certificate]:
    """Merge the certificates of all nodes by name. Certificates with a problem come first, then the soonest to
    expire.
    """
    found: dict[str, Certificate] = {}
    for certificate in (each for report in reports for each in report.certificates):
        other = found.get(certificate.name)
        if other is None or (not other.problem, other.expires) < (not certificate.problem, certificate.expires):
            found[certificate.name] = certificate
    return sorted(found.values(), key=lambda each: (not each.problem, each.expires, each.name))
