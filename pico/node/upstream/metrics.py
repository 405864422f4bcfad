"""Metrics of this node's tunnels, in total and by endpoint.

Each tunnel keeps its own counters, and the sums are computed when metrics are scraped, so requests incur no extra cost.
An endpoint has its own series from its first tunnel until some time after its last tunnel has closed. Requests for
endpoints without a tunnel at any node create no series.

A request is counted by the node that received it from the client. If that node forwards the request, the node with the
tunnel relays bytes and cannot tell requests apart.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping

import attrs
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from pico.base.exposition import Description, Kind, Samples
from pico.base.metrics import OTHER, Metrics
from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.config.server import AdminMetrics
from pico.errors import RemoteProtocolError
from pico.node.cluster.remote import RemoteUpstream
from pico.node.fair_table import FairTable
from pico.node.upstream.tunnel import TunnelUpstream
from pico.tunnel.errors import TunnelTimedOut

#: The minimum number of seconds between scans for expired endpoints while the table of endpoints is full.
_FORGET_INTERVAL = 1.0


@attrs.define
class Sums:
    """Totals of several tunnels."""

    requests: int = 0
    streams_opened: int = 0
    pool_hits: int = 0
    bytes_received: int = 0
    bytes_sent: int = 0

    def add(self, upstream: TunnelUpstream, sign: int = 1) -> None:
        """Add the counters of an upstream, or subtract them if ``sign`` is -1."""
        self.requests += sign * upstream.requests
        self.streams_opened += sign * upstream.streams_opened
        self.pool_hits += sign * upstream.pool_hits
        self.bytes_received += sign * upstream.bytes_received
        self.bytes_sent += sign * upstream.bytes_sent


@attrs.define(eq=False)
class EndpointAccount:
    """The metrics of one endpoint.

    :ivar labels: the values of the labels ``tenant`` and ``endpoint``.
    :ivar owner: whose share of the series the endpoint uses.
    :ivar tunnels: the connected tunnels.
    :ivar had_tunnels: whether the endpoint has had a tunnel to this node. If not, only its requests are reported.
    :ivar remotes: the upstreams through which requests are forwarded to other nodes.
    :ivar ended: the totals of the tunnels and remote upstreams that have closed.
    :ivar unused_since: when the last of those closed, on the reactor's clock.
    """

    labels: tuple[str, str]
    owner: str = ""
    tunnels: set[TunnelUpstream] = attrs.field(factory=set)
    had_tunnels: bool = False
    remotes: set[RemoteUpstream] = attrs.field(factory=set)
    ended: Sums = attrs.field(factory=Sums)
    unused_since: float = 0.0


class TunnelTraffic:
    def __init__(
        self,
        metrics: Metrics,
        upstreams: Collection[TunnelUpstream],
        clock: IReactorTime,
        settings: AdminMetrics,
        limit_of: Callable[[str], int],
        of_other_processes: Callable[[], Mapping[EndpointKey, int]],
    ) -> None:
        """:param upstreams: a view of all connected tunnels.
        :param limit_of: see :class:`~pico.node.fair_table.FairTable`.
        :param of_other_processes: counts the tunnels that other processes of this node still hold.
        """
        self._upstreams = upstreams
        self._clock = clock
        self.settings = settings
        self._of_other_processes = of_other_processes
        self._accounts: FairTable[EndpointKey, EndpointAccount] = FairTable(limit_of)
        #: The accounts without tunnels, so that a new tunnel need not search for them.
        self._unused: FairTable[EndpointKey, None] = FairTable()
        self._other = EndpointAccount((DEFAULT_TENANT, OTHER))
        self._of: dict[TunnelUpstream, EndpointAccount] = {}
        self._of_remote: dict[RemoteUpstream, EndpointAccount] = {}
        self._ended = Sums()
        #: The earliest time for the next scan for expired endpoints. Scans are slow, so they are rate-limited.
        self._next_scan = 0.0
        self._accepted = metrics.counter("pico_upstreams_accepted", "Accepted tunnels.")
        self._closed = metrics.counters(
            "pico_upstreams_closed",
            "Closed tunnels by reason: closed (orderly, by either side), lost, silent (timed out), protocol error.",
            ["reason"],
            [("closed",), ("lost",), ("silent",), ("protocol error",)],
        )
        by_endpoint = ("tenant", "endpoint")
        metrics.group(
            [
                Description("pico_upstreams_streams", Kind.GAUGE, "Open streams, including idle ones."),
                Description("pico_upstreams_idle_streams", Kind.GAUGE, "Idle streams kept for the next request."),
                Description("pico_upstreams_streams_opened_total", Kind.COUNTER, "Opened streams."),
                Description(
                    "pico_upstreams_pool_hits_total",
                    Kind.COUNTER,
                    "Requests that were sent over an idle stream.",
                ),
                Description(
                    "pico_upstreams_bytes_received_total", Kind.COUNTER, "Bytes received from agents, including frames."
                ),
                Description("pico_upstreams_bytes_sent_total", Kind.COUNTER, "Bytes sent to agents, including frames."),
                Description("pico_upstreams_endpoint_tunnels", Kind.GAUGE, "Connected tunnels.", by_endpoint),
                Description(
                    "pico_upstreams_endpoint_requests_total",
                    Kind.COUNTER,
                    "Requests that this node received from clients and sent to a tunnel at any node, counting each "
                    "attempt.",
                    by_endpoint,
                ),
                Description(
                    "pico_upstreams_endpoint_bytes_received_total",
                    Kind.COUNTER,
                    "Bytes received from agents.",
                    by_endpoint,
                ),
                Description(
                    "pico_upstreams_endpoint_bytes_sent_total",
                    Kind.COUNTER,
                    "Bytes sent to agents.",
                    by_endpoint,
                ),
            ],
            lambda: list(self._read()),
        )

    def opened(self, upstream: TunnelUpstream) -> None:
        self._accepted.value += 1
        account = self._of[upstream] = self._account(upstream.key, upstream.owner)
        account.tunnels.add(upstream)
        account.had_tunnels = True
        self._unused.pop(upstream.key)

    def closed(self, upstream: TunnelUpstream, reason: Failure) -> None:
        """Add a closed tunnel's counters to the totals. Call this while the counters are still readable."""
        self._closed[(end_of(reason),)].value += 1
        self._ended.add(upstream)
        account = self._of.pop(upstream)
        account.ended.add(upstream)
        account.tunnels.remove(upstream)
        if not account.tunnels and account is not self._other:
            self._unused.put(account.owner, upstream.key, None)
        account.unused_since = self._clock.seconds()

    def remote_opened(self, remote: RemoteUpstream) -> None:
        """Begin to count the requests that are forwarded to another node. They never take another endpoint's series."""
        account = self._account(remote.key, remote.key.tenant or remote.location.owner, evict=False)
        account.remotes.add(remote)
        self._of_remote[remote] = account

    def remote_closed(self, remote: RemoteUpstream) -> None:
        account = self._of_remote.pop(remote)
        account.remotes.remove(remote)
        account.ended.requests += remote.requests
        account.unused_since = self._clock.seconds()

    def _account(self, key: EndpointKey, owner: str, *, evict: bool = True) -> EndpointAccount:
        account = self._accounts.get(key)
        if account is not None:
            return account
        labels = (key.tenant, key.endpoint)
        if labels == self._other.labels or not (self._has_room() or (evict and self._evict_for(owner))):
            return self._other
        account = EndpointAccount(labels, owner)
        self._accounts.put(owner, key, account)
        self._unused.put(owner, key, None)
        return account

    def _has_room(self) -> bool:
        """Return whether another endpoint can have its own series without an eviction."""
        if len(self._accounts) < self.settings.max_endpoints:
            return True
        now = self._clock.seconds()
        if now >= self._next_scan:
            self._next_scan = now + _FORGET_INTERVAL
            self._forget()
        return len(self._accounts) < self.settings.max_endpoints

    def _evict_for(self, owner: str) -> bool:
        """Evict an endpoint for an owner's new endpoint; return whether that was possible."""
        displaced = self._accounts.displaced_by(owner)
        unused = next(iter(self._unused.of(displaced)), None)
        if unused is not None:
            self._merge(unused)
        elif displaced != owner:
            self._merge(self._accounts.oldest(displaced))
        else:
            return False
        return True

    def _merge(self, key: EndpointKey) -> None:
        """Remove an endpoint's own series, and count its traffic under the catch-all label from now on."""
        account = self._accounts[key]
        self._accounts.pop(key)
        self._unused.pop(key)
        for remote in account.remotes:
            self._of_remote[remote] = self._other
            self._other.remotes.add(remote)
            self._other.ended.requests -= remote.requests
        if not account.tunnels:
            return
        self._other.had_tunnels = True
        for upstream in account.tunnels:
            self._of[upstream] = self._other
            self._other.tunnels.add(upstream)
            self._other.ended.add(upstream, -1)

    def _forget(self) -> None:
        limit = self._clock.seconds() - self.settings.retention
        for key, account in list(self._accounts.items()):
            if not account.tunnels and not account.remotes and account.unused_since <= limit:
                self._accounts.pop(key)
                self._unused.pop(key)

    def _count_tunnels(self, accounts: Collection[EndpointAccount]) -> Mapping[tuple[str, str], int]:
        """Return a mapping from tenant and endpoint to the number of tunnels in all processes of this node. Endpoints
        beyond the limit on metric series are counted under a catch-all label.
        """
        counts = {account.labels: len(account.tunnels) for account in accounts}
        for key, tunnels in self._of_other_processes().items():
            labels: tuple[str, str] = (key.tenant, key.endpoint)
            if labels not in counts and len(counts) >= self.settings.max_endpoints:
                labels = self._other.labels
            counts[labels] = counts.get(labels, 0) + tunnels
        return counts

    def _read(self) -> Iterator[Samples]:
        self._forget()
        streams = idle = 0
        whole = attrs.evolve(self._ended)
        shown = {account: attrs.evolve(account.ended) for account in self._accounts.values()}
        if self._other.tunnels or self._other.remotes or self._other.unused_since:
            shown[self._other] = attrs.evolve(self._other.ended)
        for upstream in self._upstreams:
            streams += upstream.streams
            idle += upstream.idle
            whole.add(upstream)
            shown[self._of[upstream]].add(upstream)
        for remote, account in self._of_remote.items():
            shown[account].requests += remote.requests
        local = {account: sums for account, sums in shown.items() if account.had_tunnels}
        for number in (
            streams,
            idle,
            whole.streams_opened,
            whole.pool_hits,
            whole.bytes_received,
            whole.bytes_sent,
        ):
            yield [((), number)]
        yield list(self._count_tunnels(local).items())
        yield [(account.labels, sums.requests) for account, sums in shown.items()]
        yield [(account.labels, sums.bytes_received) for account, sums in local.items()]
        yield [(account.labels, sums.bytes_sent) for account, sums in local.items()]


def end_of(reason: Failure) -> str:
    """Return the metric label for why a tunnel ended: ``closed``, ``protocol error``, ``silent`` (ping timeout) or
    ``lost``.
    """
    if reason.check(ConnectionDone):
        return "closed"
    if reason.check(RemoteProtocolError):
        return "protocol error"
    return "silent" if reason.check(TunnelTimedOut) else "lost"
