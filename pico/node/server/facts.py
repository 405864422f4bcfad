"""Stores a node's facts (logouts, protected endpoints and revocations) in its state directory, and shares them with
other nodes.

The process that adds a fact publishes it by gossip. If no active node publishes a fact any more, the active node with
the lowest ID takes over, so that nodes that join later still learn the fact. A fact that an operator has ordered is
published by every node, together with whether the node has stored it, which serves as that node's confirmation.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from math import ceil, inf
from pathlib import Path
from typing import Final

from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.node.cluster.fact_files import make_fact_files
from pico.node.cluster.member_table import EndpointChanges, Entry, Status
from pico.node.cluster.published import MAX_PUBLISHED_FACTS
from pico.node.facts import CATCH_ALL, FactKey, FactKind, Period
from pico.node.fair_table import FairTable
from pico.node.server.cluster import ClusterPart
from pico.node.server.part import Part
from pico.node.server.shared import Node

_log: Final = Logger(namespace="cluster")

#: Seconds between two checks for expired facts, changed files, and facts that no node publishes.
TIDY_INTERVAL: Final = 10.0

#: The minimum number of seconds between two writes of the files, unless an operator has ordered a fact.
WRITE_INTERVAL: Final = 1.0

#: Seconds to wait for the confirmations of other nodes, and seconds between two checks for them.
CONFIRM_TIMEOUT: Final = 3.0
_POLL_INTERVAL: Final = 0.05

_ORDERED: Final = [kind for kind in FactKind if kind.is_ordered]
_UNORDERED: Final = [kind for kind in FactKind if not kind.is_ordered]

#: The warning to log when the table of facts is full, for each kind of fact.
_FULL: Final = {
    FactKind.ENDED_SESSION: "{scope} has too many logouts to remember, so its oldest sessions end early",
    FactKind.PROTECTED_ENDPOINT: "{scope} has too many protected endpoints to remember, so its agents without access "
    "rules cannot connect for now",
}


class SharedFacts(Part):
    """Synchronizes the records that all nodes must remember with the node's state files and with gossip."""

    def __init__(self, node: Node, cluster: ClusterPart) -> None:
        """:raises pico.errors.PicoError: a file cannot be read, or the file of revocations is damaged."""
        self._node = node
        self._cluster = cluster
        self._facts = facts = node.facts
        state_dir = node.config.state_dir
        self._files = make_fact_files(Path(state_dir), facts, node.time_of_day) if state_dir else []
        self._published: FairTable[FactKey, Period] = FairTable()
        #: What this node has published about each ordered fact: its period, and whether it is stored.
        self._confirmed: dict[FactKey, tuple[Period, bool]] = {}
        self._cleanup_timer = node.deadlines.watch(self._clean_up)
        self._writing = node.deadlines.watch(self._write)
        self._written_at = -inf
        self._is_write_due = False
        self._is_running = False
        #: The catch-all facts (which stand in for evicted facts) that have been logged, and whether the warning about
        #: unpublished facts has been logged.
        self._reported: set[FactKey] = set()
        self._reported_unpublished = False
        for file in self._files:
            file.load()
        facts.added.subscribe(self._publish)
        facts.changed.subscribe(self._changed)
        cluster.facts_arrived.subscribe(self._learn)
        cluster.others_changed.subscribe(self._others_changed)

    async def order(self, key: FactKey, period: Period) -> Mapping[str, str]:
        """Add a fact that an operator has ordered, and wait until the other nodes have confirmed it.

        :return: for the ID of each node, why the node has not stored the fact; empty if it has.
        """
        node = self._node
        self._facts.learn({key: period})
        self._write()
        deadline = node.clock.seconds() + CONFIRM_TIMEOUT

        def knows(entry: Entry) -> bool:
            return key in entry.facts and period.merge(entry.facts[key]) == entry.facts[key]

        while node.clock.seconds() < deadline and any(each.serves and not knows(each) for each in node.table.entries):
            await deferLater(node.clock, _POLL_INTERVAL)
        problems = {str(node.id): _problem(True, self._confirmed.get(key, (period, False))[1], Status.ACTIVE)}
        for entry in node.table.entries:
            problem = _problem(knows(entry), key in entry.stored, entry.reach)
            # A previous process of this node matters only if it still holds connections and has not confirmed.
            if not entry.udp_port or (entry.serves and problem):
                problems[entry.peer.id] = problem
        return dict(sorted(problems.items()))

    def _learn(self, facts: Mapping[FactKey, Period]) -> None:
        now = ceil(self._node.time_of_day())
        # Earlier versions do not say when they recorded a fact, nor for which tenant.
        undated = {key: each._replace(recorded=now) for key, each in facts.items() if key.tenant is None}
        self._facts.learn({**facts, **undated})

    def _others_changed(self, changes: EndpointChanges) -> None:
        if changes.nodes and self._is_running:
            self._publish_for_others()

    def _changed(self, keys: Sequence[FactKey]) -> None:
        for key in keys:
            if key.name == CATCH_ALL and key.tenant is not None and key not in self._reported:
                self._reported.add(key)
                _log.warn(_FULL[key.kind], scope=f"tenant {key.tenant}" if key.tenant else "this cluster")
        if not self._is_running or self._is_write_due:
            return
        wait = self._written_at + WRITE_INTERVAL - self._node.clock.seconds()
        if wait > 0 and not any(key.kind.is_ordered for key in keys):
            self._writing.set(wait)
        else:
            self._is_write_due = True
            self._node.deadlines.turn.at_end(self._write)

    def _write(self) -> None:
        self._writing.clear()
        self._is_write_due = True  # What is read meanwhile needs no further write.
        for file in self._files:
            file.save()
        self._written_at = self._node.clock.seconds()
        self._is_write_due = False
        self._confirm()

    def _confirm(self) -> None:
        """Publish each ordered fact that is new, or whose file has gained or lost it."""
        for key, period in self._facts.items(_ORDERED):
            state = period, any(file.holds(key, period) for file in self._files)
            if self._confirmed.get(key) != state:
                self._confirmed[key] = state
                self._cluster.publish_fact(key, *state)

    def _clean_up(self) -> None:
        self._cleanup_timer.set(TIDY_INTERVAL)
        expired = self._facts.expire()
        self._reported.difference_update(expired)
        for key in self._confirmed.keys() & expired:
            del self._confirmed[key]
            self._cluster.publish_fact(key, None)
        self._write()
        for key in [key for key in self._published if self._facts.get(key) is None]:
            self._withdraw(key)
        self._publish_for_others()

    def _publish_for_others(self) -> None:
        others = [entry for entry in self._node.table.entries if entry.status is Status.ACTIVE]
        if all(self._node.id < entry.peer.id for entry in others):
            self._publish_missing([entry.facts for entry in others])

    def _publish_missing(self, published: Sequence[dict[FactKey, Period]]) -> None:
        """Publish the records, such as logouts, that other nodes do not publish, or publish with an earlier expiry."""
        self._publish(
            key
            for key, period in self._facts.items(_UNORDERED)
            if not any(key in each and each[key].expires >= period.expires for each in published)
        )

    def _publish(self, keys: Iterable[FactKey]) -> None:
        published = self._published
        for key in keys:
            period = self._facts.get(key)
            owner = key.tenant or ""
            # A catch-all for all tenants stands for what this node has lost. Other nodes have lost nothing.
            if period is None or period == published.get(key) or (key.tenant is None and key.name == CATCH_ALL):
                continue
            if key in published or len(published) < MAX_PUBLISHED_FACTS or self._evict(owner):
                published.put(owner, key, period)
                self._cluster.publish_fact(key, period)

    def _evict(self, owner: str) -> bool:
        if not self._reported_unpublished:
            self._reported_unpublished = True
            _log.warn(
                "this node publishes only {limit} logouts and protected endpoints, so other nodes may miss some of the "
                "tenant with the most; add a node, or find out why that tenant has so many",
                limit=MAX_PUBLISHED_FACTS,
            )
        displaced = self._published.displaced_by(owner)
        if displaced != owner:
            self._withdraw(self._published.oldest(displaced))
        return displaced != owner

    def _withdraw(self, key: FactKey) -> None:
        self._published.pop(key)
        self._cluster.publish_fact(key, None)

    # Part

    def open(self) -> None:
        # Nodes that join through this one must learn at once what only its files have kept.
        self._publish_missing([])
        self._confirm()

    async def start(self) -> None:
        self._is_running = True
        self._clean_up()

    async def close(self) -> None:
        if self._is_running:
            self._is_running = False
            self._cleanup_timer.cancel()
            self._writing.cancel()
            self._write()


def _problem(is_known: bool, is_stored: bool, status: Status) -> str:
    """Return why a node does not count as having confirmed a revocation; empty if it has confirmed."""
    if is_known:
        if is_stored:
            return ""
        return "it refuses the tokens, but cannot store the revocation; check its state_dir"
    if status is Status.ACTIVE:
        return "it may run an earlier version of Pico; upgrade it, or list the subject in its revoked_tokens"
    return "it is stopped or unreachable; it learns the revocation when it joins the cluster again"
