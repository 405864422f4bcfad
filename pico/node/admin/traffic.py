"""Keeps a node's recent traffic statistics: requests and errors per endpoint, and the latest failed requests.

Tunnels count their requests anyway, so the statistics add no cost per request; the counters are sampled every
:data:`INTERVAL` seconds. Only failed requests are recorded individually. All memory is bounded, and one tenant cannot
evict the data of other tenants. The module performs no I/O.
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Iterable, Mapping, Sequence, Set
from itertools import islice

import msgspec

from pico.base.names import EndpointKey
from pico.node.fair_table import FairTable

#: Seconds between two samples of the counters.
INTERVAL = 12

#: How many intervals of the whole node are kept: two hours.
MAX_INTERVALS = 600

#: The number of minutes of history that are kept for each endpoint.
MINUTES = 60

#: The maximum numbers of endpoints and of failed requests that are kept.
MAX_ENDPOINTS = 10_000
MAX_ERRORS = 500

#: The maximum number of failed requests in a report.
MAX_SHOWN = 100


class FailedRequest(msgspec.Struct, frozen=True):
    """A request that failed or ended with a server error.

    :ivar time: when the request failed, in seconds since the epoch.
    :ivar endpoint: the endpoint's name, prefixed with its tenant as in all status routes.
    :ivar path: the path without the query string, which may contain secrets.
    :ivar status: the status that the client received.
    """

    time: float
    endpoint: str
    method: str
    path: str
    status: int
    reason: str
    request_id: str


class EndpointTraffic(msgspec.Struct, frozen=True):
    """The traffic of an endpoint at one node.

    :ivar rate: requests per second.
    :ivar requests: the number of requests in each minute, the current minute last; empty if there were no requests.
    :ivar errors: the number of failed requests, in the same form.
    :ivar offline_since: when its last tunnel to this node closed, in seconds since the epoch; 0 if it has one, or never
        had any.
    """

    rate: float
    requests: Sequence[int]
    errors: Sequence[int] = ()
    offline_since: float = 0.0


class _History:
    """An endpoint's requests and errors per minute, in ring buffers that are indexed by the minute modulo their
    length.
    """

    __slots__ = ("errors", "minute", "offline_since", "rate", "requests")

    def __init__(self, minute: int) -> None:
        self.errors = array("I")
        self.minute = minute
        self.offline_since = 0.0
        self.rate = 0.0
        self.requests = array("I", [0]) * MINUTES

    def move_to(self, minute: int) -> None:
        for past in range(self.minute + 1, min(minute, self.minute + MINUTES) + 1):
            self.requests[past % MINUTES] = 0
            if self.errors:
                self.errors[past % MINUTES] = 0
        self.minute = max(self.minute, minute)

    def failed(self) -> None:
        if not self.errors:
            self.errors = array("I", [0]) * MINUTES
        self.errors[self.minute % MINUTES] += 1

    def report(self, minute: int) -> EndpointTraffic:
        self.move_to(minute)
        first = (self.minute + 1) % MINUTES
        requests, errors = ([*each[first:], *each[:first]] for each in (self.requests, self.errors))
        return EndpointTraffic(
            self.rate, requests if any(requests) else (), errors if any(errors) else (), self.offline_since
        )


class Traffic:
    """The recent traffic statistics of a node.

    :ivar intervals: the numbers of requests and errors of the whole node in each interval, oldest first.
    """

    def __init__(self) -> None:
        self.intervals: deque[tuple[int, int]] = deque(maxlen=MAX_INTERVALS)
        self._before: Mapping[object, int] = {}
        self._endpoints: FairTable[EndpointKey, _History] = FairTable()
        self._errors: FairTable[int, tuple[EndpointKey, FailedRequest]] = FairTable()
        self._recorded = 0
        #: The minute of the last sample, the endpoints that had a tunnel then, and those that had requests.
        self._minute = 0
        self._served: Set[EndpointKey] = frozenset()
        self._active: Iterable[EndpointKey] = ()
        self._totals = (0, 0)

    def sample(
        self,
        now: float,
        upstreams: Iterable[tuple[object, EndpointKey, int]],
        served: Set[EndpointKey],
        totals: tuple[int, int],
    ) -> None:
        """Record a sample of the request counters. Call this every :data:`INTERVAL` seconds.

        :param now: the current time, in seconds since the epoch.
        :param upstreams: each upstream to which requests are sent, with its endpoint and its cumulative request count.
        :param served: endpoints with a tunnel to this node.
        :param totals: the node's cumulative numbers of client requests and errors.
        """
        self.intervals.append((totals[0] - self._totals[0], totals[1] - self._totals[1]))
        self._totals = totals
        self._minute = int(now // 60)
        counted = {}
        sent = dict.fromkeys(self._active, 0)
        for upstream, key, requests in upstreams:
            counted[upstream] = requests
            if new := requests - self._before.get(upstream, 0):
                sent[key] = sent.get(key, 0) + new
        self._active = [key for key, requests in sent.items() if requests]
        self._before = counted
        # Only endpoints for which something has happened are touched, because most of a large fleet is idle.
        for key, requests in sent.items():
            history = self._history(key)
            history.requests[self._minute % MINUTES] += requests
            history.rate = requests / INTERVAL
        for key in islice(self._served - served, MAX_ENDPOINTS):
            self._history(key).offline_since = now
        for key in served - self._served:
            if key in self._endpoints:
                self._endpoints[key].offline_since = 0.0
        self._served = served

    def failed(self, key: EndpointKey, request: FailedRequest) -> None:
        """Record a failed request. Do not call this for unknown endpoints, whose names a client may have invented."""
        self._minute = max(self._minute, int(request.time // 60))
        self._history(key).failed()
        if len(self._errors) >= MAX_ERRORS:
            self._errors.pop(self._errors.oldest(self._errors.displaced_by(key.tenant)))
        self._recorded += 1
        self._errors.put(key.tenant, self._recorded, (key, request))

    def __contains__(self, key: EndpointKey) -> bool:
        """Whether the node remembers an endpoint."""
        return key in self._endpoints or key in self._served

    def endpoints(self, tenant: str = "") -> Mapping[str, EndpointTraffic]:
        """Return the recent traffic of each endpoint that has had a request or lost its tunnels, by its name.

        :param tenant: the tenant whose endpoints to return; empty for all tenants.
        """
        return {
            key.name: history.report(self._minute)
            for key, history in self._endpoints.items()
            if not tenant or key.tenant == tenant
        }

    def errors(self, tenant: str = "") -> Sequence[FailedRequest]:
        """Return the most recent failed requests, the newest first."""
        found = [request for key, request in self._errors.values() if not tenant or key.tenant == tenant]
        return found[: -MAX_SHOWN - 1 : -1]

    def _history(self, key: EndpointKey) -> _History:
        history = self._endpoints.get(key)
        if history is None:
            if len(self._endpoints) >= MAX_ENDPOINTS:
                self._endpoints.pop(self._endpoints.oldest(self._endpoints.displaced_by(key.tenant)))
            history = _History(self._minute)
            self._endpoints.put(key.tenant, key, history)
        history.move_to(self._minute)
        return history
