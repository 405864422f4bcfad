"""Decides when this node's gossip keys change, within their limits. Pure.

:mod:`pico.node.cluster.published` defines the keys and values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import attrs

from pico.base.names import EndpointKey, TenantId
from pico.node.cluster.published import (
    MAX_ENDPOINTS,
    NodeProperty,
    Served,
    may_be_published,
    write_down_key,
    write_fact,
    write_key,
    write_served,
)
from pico.node.facts import FactKey, Period
from pico.node.fair_table import FairTable
from pico.node.gossip.versioned_map import Change

#: A load below this value is published as 0. It equals the penalty for an extra hop when two nodes are compared.
LEAST_LOAD = 4

#: Seconds between two calls of :meth:`LocalState.sample_loads`.
LOAD_SAMPLE_INTERVAL = 1.0

#: The maximum number of endpoints whose load one call of ``sample_loads`` reads, and of changes that it publishes.
MAX_SAMPLED = 5000
MAX_LOAD_UPDATES = 500


def round_load(load: int, told: int) -> int:
    """Round a load down to a power of two.

    :param told: the load that was last published. It is kept until the load is clearly lower, to avoid flapping.
    """
    rounded = 0 if load < LEAST_LOAD else 1 << (load.bit_length() - 1)
    return told if rounded < told and 4 * load >= 3 * told else rounded


class LocalState:
    """The state that this node publishes through gossip.

    An endpoint's number of tunnels is published whenever it changes. Load only decides between nodes that could both
    serve a request, so it is rounded and sampled: at most once a second per endpoint, and in batches if there are very
    many endpoints.

    If there are too many endpoints, the tenant with the most endpoints has some left unpublished. This node still
    serves them, but other nodes cannot find them until capacity is free.
    """

    def __init__(self, max_endpoints: int = MAX_ENDPOINTS) -> None:
        self._max_endpoints = max_endpoints
        self._published: FairTable[EndpointKey, Served] = FairTable()
        #: All endpoints of this node, without load, including unpublished endpoints.
        self._served: dict[EndpointKey, Served] = {}
        #: Endpoints that are still to be sampled in this round.
        self._to_sample: list[EndpointKey] = []
        #: The endpoints whose published load is not 0.
        self._loaded: dict[EndpointKey, None] = {}
        self._changes: dict[bytes, bytes | None] = {}

    @property
    def left_out(self) -> int:
        """Endpoints that are not published, because there are too many or their names are too long."""
        return len(self._served) - len(self._published)

    def set_property(self, key: NodeProperty, text: str) -> None:
        """Publish a property of this node, such as its version or proxy address."""
        self._changes[key.value] = text.encode("ascii", "replace")

    def set_served(self, key: EndpointKey, served: Served | None) -> None:
        """Publish an endpoint, or withdraw it if ``served`` is ``None``.

        :param served: the endpoint's information. Its load is maintained separately by :meth:`sample_loads`.
        """
        if served is not None:
            self._served[key] = served
            self._publish(key, served)
            return
        self._served.pop(key, None)
        self._withdraw(key)

    def set_down(self, key: EndpointKey, down: bool) -> None:
        """Publish whether an agent says that its service is down."""
        if may_be_published(key):
            self._changes[write_down_key(key)] = b"down" if down else None

    def set_fact(self, key: FactKey, period: Period | None, stored: bool = False) -> None:
        """Publish a fact, such as a logout, or withdraw it if ``period`` is ``None``.

        :param stored: whether to confirm that this node has written the fact to its state directory.
        """
        self._changes.update(write_fact(key, period, stored))

    def sample_loads(self, loads: Mapping[EndpointKey, int]) -> None:
        """Publish changed loads for the next batch of endpoints, and retry the batch's unpublished endpoints. Call this
        method every :data:`LOAD_SAMPLE_INTERVAL` seconds.

        :param loads: the load of each endpoint that has any. Idle endpoints cost nothing here.
        """
        if not self._to_sample:
            unpublished = [key for key in self._served if key not in self._published] if self.left_out else []
            self._to_sample = list(dict.fromkeys([*unpublished, *self._loaded, *loads]))
        told = 0
        for _ in range(min(MAX_SAMPLED, len(self._to_sample))):
            if told >= MAX_LOAD_UPDATES:
                break
            key = self._to_sample.pop()
            served = self._published.get(key)
            if served is None:
                told += key in self._served and self._publish(key, self._served[key])
                continue
            load = round_load(loads.get(key, 0), served.load)
            if load != served.load:
                told += 1
                self._set(key, attrs.evolve(served, load=load))

    def take_changes(self) -> Iterable[Change]:
        """Return and clear the changes since the last call. A value of ``None`` means that the key must be deleted."""
        changes = self._changes
        self._changes = {}
        return changes.items()

    def _publish(self, key: EndpointKey, served: Served) -> bool:
        former = self._published.get(key)
        if former is None and not (may_be_published(key) and self._make_room(key.tenant)):
            return False
        self._set(key, attrs.evolve(served, load=former.load) if former is not None else served)
        return True

    def _make_room(self, tenant: TenantId) -> bool:
        if len(self._published) < self._max_endpoints:
            return True
        displaced = self._published.displaced_by(tenant)
        if displaced == tenant:
            return False
        self._withdraw(self._published.oldest(displaced))
        return True

    def _withdraw(self, key: EndpointKey) -> None:
        if self._published.pop(key) is not None:
            self._loaded.pop(key, None)
            self._changes[write_key(key)] = None

    def _set(self, key: EndpointKey, served: Served) -> None:
        self._published.put(key.tenant, key, served)
        if served.load:
            self._loaded[key] = None
        else:
            self._loaded.pop(key, None)
        self._changes[write_key(key)] = write_served(served)
