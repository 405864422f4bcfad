"""Tells the database which agents are connected to this process, and judges the agents of the whole cluster.

Each process writes the visits that have changed and its own heartbeat in one transaction, so a heartbeat says up to
when the process has reported everything. In the same transaction, and under the database's lock, the process judges the
agents that are due (see :mod:`.absences`) and records their events. So there is no leader, and each
event is recorded once.

A process whose heartbeat has stopped is dead only if gossip agrees. Otherwise it has merely lost the database, and may
still hold tunnels.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace
from twisted.internet.interfaces import IReactorTime

from pico.errors import RequestError
from pico.node.fleet.database.backup import time_of_backup
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.absences import AgentState, Change, ConnectedPeriod, Times
from pico.node.fleet.history.events import agent_event, read_history, record_events
from pico.node.fleet.history.sightings import Sighting, Sightings, TunnelDetails
from pico.node.fleet.membership.ledger import Ledger
from pico.node.fleet.membership.names import Source, record_names
from pico.node.fleet.membership.records import AgentRecord, select_agents, to_column

#: The maximum seconds between two heartbeats.
HEARTBEAT: Final = 5.0

#: Seconds without a heartbeat after which a process that gossip has lost too is dead.
DEAD_AFTER: Final = 3 * HEARTBEAT

#: Seconds for which no agent is declared offline while a running node does not report, and may hold its tunnels.
MAX_HOLD: Final = 300.0

#: The maximum number of agents that one transaction judges. All other nodes wait for its lock meanwhile.
_MAX_JUDGED: Final = 1000

#: The maximum number of an agent's failing services that the list of agents names.
_MAX_FAILING: Final = 10

#: Seconds to wait for a report, which may have the visits of thousands of agents.
_TIMEOUT: Final = 15.0


class _Report(NamedTuple):
    """What a process has to say. Its times are on the process's own clock.

    :ivar previous: the number of reports that the database must already have from this process; 0 for a complete
        report.
    :ivar peers: the other processes that gossip knows as running, by node ID, each with the time since when.
    :ivar connected: since when this process has reached the database without a failure.
    :ivar unobserved: when a peer vanished while this process could not reach the database; ``None`` if none has.
    """

    reporter: str
    node: str
    time: float
    previous: int
    sightings: Sequence[Sighting]
    peers: Mapping[str, float]
    connected: float
    unobserved: float | None
    offline_after: float
    is_first: bool
    is_last: bool


class Presence:
    """Reports the visits of agents to this process.

    :ivar offline_after: the setting ``fleet.offline_after``.
    :ivar id: identifies this process in the table ``reporters``.
    """

    def __init__(
        self,
        ledger: Ledger,
        sightings: Sightings[Any],
        node: str,
        peers: Callable[[], Collection[str]],
        clock: IReactorTime,
        offline_after: float,
    ) -> None:
        """:param peers: returns the IDs of the other nodes and processes that gossip knows as running."""
        self._sightings = sightings
        self.offline_after = offline_after
        self._ledger = ledger
        self._node = node
        self._find_peers = peers
        self._clock = clock
        self.id = secrets.token_hex(8)
        self._peers: dict[str, float] = {}
        self._reports = 0
        self._is_first = True
        self._connected: float | None = None
        self._unobserved: float | None = None

    async def report(self, *, is_last: bool = False) -> bool:
        """Write one report. Calls must not overlap.

        :param is_last: whether the process is stopping.
        :return: whether another report should follow at once.
        :raises RequestError: the database cannot be used. Nothing is lost.
        """
        report = self._make_report(is_last)
        try:
            has_more = await self._ledger.record(partial(_write, report, self._clock.seconds), timeout=_TIMEOUT)
        except RequestError:
            self._connected = None
            raise
        if has_more is None:
            # Only now is a complete report needed. After each failure, it would add to the load of a busy database.
            self._reports = 0
            return True
        self._sightings.written(list(report.sightings))
        self._connected = report.connected
        self._reports = report.previous + 1
        self._is_first = False
        self._unobserved = None
        return has_more

    def _make_report(self, is_last: bool) -> _Report:
        now = self._clock.seconds()
        peers = {peer: self._peers.get(peer, now) for peer in self._find_peers()}
        if self._connected is None and self._peers.keys() - peers.keys():
            self._unobserved = now
        self._peers = peers
        if is_last:
            self._sightings.close_all(now)
        return _Report(
            self.id,
            self._node,
            now,
            self._reports,
            self._sightings.report(now, complete=not self._reports),
            peers,
            now if self._connected is None else self._connected,
            self._unobserved,
            self.offline_after,
            self._is_first,
            is_last,
        )


def _write(report: _Report, own_clock: Callable[[], float], transaction: Transaction) -> bool | None:
    """Store a report, and judge agents.

    :return: whether more agents are due; ``None`` if nothing was stored, because the database lacks earlier reports, or
        has one that the process considers failed.
    """
    offset = transaction.now - own_clock()
    known = transaction.execute("SELECT reports FROM reporters WHERE id = ?", report.reporter)
    if report.previous and [row.reports for row in known] != [report.previous]:
        return None
    if not report.previous:
        _close_visits(transaction, report.reporter)
    _store_visits(transaction, report, offset)
    if report.is_last:
        transaction.execute("DELETE FROM reporters WHERE id = ?", report.reporter)
        return False
    transaction.insert(
        "reporters",
        "id, node, heartbeat, reports",
        [(report.reporter, report.node, report.time + offset, report.previous + 1)],
        "(id) DO UPDATE SET heartbeat = excluded.heartbeat, reports = excluded.reports",
    )
    return _judge(transaction, _check_reporters(transaction, report, offset))


def _close_visits(transaction: Transaction, reporter: str) -> None:
    """End the visits of a process now, which is the latest time at which they may really have ended."""
    condition = "reporter = ? AND closed IS NULL"
    transaction.execute(
        f"UPDATE presence SET due = 0 WHERE agent IN (SELECT agent FROM visits WHERE {condition})", reporter
    )
    transaction.execute(f"UPDATE visits SET closed = ? WHERE {condition}", transaction.now, reporter)


def _store_visits(transaction: Transaction, report: _Report, offset: float) -> None:
    transaction.execute_many(
        """INSERT INTO visits (reporter, number, agent, opened, closed, tunnels) VALUES (?, ?, ?, ?, ?, ?)
        ON CONFLICT (reporter, number) DO UPDATE SET closed = excluded.closed, tunnels = excluded.tunnels""",
        [
            (
                report.reporter,
                each.number,
                each.who.id,
                each.opened + offset,
                None if each.closed is None else each.closed + offset,
                to_column(each.tunnels),
            )
            for each in report.sightings
        ],
    )
    transaction.execute_many(
        """INSERT INTO presence (agent, joined, tenant, name, due) VALUES (?, ?, ?, ?, 0)
        ON CONFLICT (agent) DO UPDATE SET due = 0""",
        [(who.id, int(who.joined), who.tenant, who.name) for who in {each.who for each in report.sightings}],
    )


def _check_reporters(transaction: Transaction, report: _Report, offset: float) -> Times:
    """Delete the processes that have died, and find out up to when all others have reported."""
    now = transaction.now
    stored = read_history(transaction, "resumed")
    resumed = stored if report.unobserved is None else max(stored, report.unobserved + offset)
    rows = transaction.execute("SELECT id, node, heartbeat FROM reporters ORDER BY heartbeat")
    latest = {node: reporter for reporter, node, _ in rows}
    is_alone = all(row.id == report.reporter or row.heartbeat < now - DEAD_AFTER for row in rows)
    if report.is_first and is_alone:
        resumed = now
    # A node that has never reported may have had tunnels since it appeared.
    heartbeats = [since + offset for node, since in report.peers.items() if node not in latest]
    for reporter, node, heartbeat in rows:
        is_running = reporter == report.reporter or (node in report.peers and latest[node] == reporter)
        if is_running or heartbeat >= now - DEAD_AFTER:
            heartbeats.append(heartbeat)
            continue
        _close_visits(transaction, reporter)
        transaction.execute("DELETE FROM reporters WHERE id = ?", reporter)
        if heartbeat < now - 2 * DEAD_AFTER:
            resumed = now  # It may have had visits that it could not report.
    if resumed != stored:
        transaction.execute("UPDATE history SET resumed = ?", resumed)
    awaited = [each for each in heartbeats if max(each, report.connected + offset) > now - MAX_HOLD]
    return Times(now, min(awaited, default=now), resumed, report.offline_after, bool(time_of_backup(transaction)))


class _StoredVisit(NamedTuple):
    key: tuple[str, int]
    times: ConnectedPeriod
    tunnels: list[TunnelDetails]


def _judge(transaction: Transaction, times: Times) -> bool:
    """Judge the agents that are due, and return whether there are more."""
    due = f"SELECT agent FROM presence WHERE due <= ? ORDER BY due, agent LIMIT {_MAX_JUDGED}"
    rows = transaction.execute(f"SELECT agent, state FROM presence WHERE agent IN ({due})", times.horizon)
    if not rows:
        return False
    records = {
        each.id: each for each in select_agents(transaction, f"removed IS NULL AND id IN ({due})", times.horizon)
    }
    visits: dict[str, list[_StoredVisit]] = {agent: [] for agent, _ in rows}
    for agent, reporter, number, opened, closed, tunnels in transaction.execute(
        f"SELECT agent, reporter, number, opened, closed, tunnels FROM visits WHERE agent IN ({due}) ORDER BY opened",
        times.horizon,
    ):
        details = _decode_tunnels(transaction, agent, tunnels)
        visits[agent].append(_StoredVisit((reporter, number), ConnectedPeriod(opened, closed), details))
    batch = _Judgement(times)
    for agent, state in rows:
        decoded = transaction.decode(state, AgentState, f"the presence of the agent {agent}")
        batch.add(agent, records.get(agent), decoded, visits[agent])
    batch.store(transaction)
    return len(rows) == _MAX_JUDGED


def _decode_tunnels(transaction: Transaction, agent: str, text: str) -> list[TunnelDetails]:
    return transaction.decode(text, list[TunnelDetails], f"a visit of the agent {agent}")


class _Judgement:
    """Collects the results for many agents, so that they are stored with a few statements."""

    def __init__(self, times: Times) -> None:
        self._times = times
        self._states: list[tuple[object, ...]] = []
        self._details: list[tuple[object, ...]] = []
        self._forgotten: list[tuple[str]] = []
        self._used_visits: list[tuple[str, int]] = []
        self._changes: list[tuple[AgentRecord, Change]] = []
        self._served: dict[tuple[str, str], Sequence[str]] = {}

    def add(self, agent: str, record: AgentRecord | None, state: AgentState, visits: Sequence[_StoredVisit]) -> None:
        tunnels = [tunnel for visit in visits if visit.times.closed is None for tunnel in visit.tunnels]
        if record is None and not tunnels:
            self._forgotten.append((agent,))
            self._used_visits += [visit.key for visit in visits]
            return
        changes = state.judge([visit.times for visit in visits], self._times)
        # A new process, as after an update, knows nothing about a service that was down until the service is used.
        untried = {tunnel.endpoint for tunnel in tunnels} - {
            each.endpoint for each in tunnels if each.seen != "nothing"
        }
        failing = {tunnel.endpoint for tunnel in tunnels if tunnel.problem} | (untried & {*state.down})
        state.failing = sorted(failing)[:_MAX_FAILING]
        machines = len({tunnel.boot for tunnel in tunnels})
        if record is not None and not record.ephemeral:
            problems: dict[str, list[str | None]] = {}
            for tunnel in tunnels:
                is_unknown = tunnel.seen == "nothing" and not tunnel.problem
                problems.setdefault(tunnel.endpoint, []).append(None if is_unknown else tunnel.problem)
            if state.due is None:
                changes += state.judge_services(problems, self._times.now)
            changes += state.judge_machines(machines, self._times.now)
            self._changes += [(record, change) for change in changes]
        self._used_visits += [visit.key for visit in visits if not state.needs(visit.times)]
        self._states.append((int(state.online), state.since, msgspec.json.encode(state).decode(), state.due, agent))
        serves = sorted({tunnel.endpoint for tunnel in tunnels} - {""})
        if record is not None and tunnels:
            self._served[agent, record.tenant] = serves
        last = (tunnels or [tunnel for visit in visits for tunnel in visit.tunnels])[-1:]
        for each in last:
            details = (each.address, each.host, each.system, each.version, machines)
            lists = (to_column(serves) if tunnels else None, to_column([each.endpoint] if each.endpoint else []))
            self._details.append((*details, *lists, agent))

    def store(self, transaction: Transaction) -> None:
        transaction.execute_many(
            "UPDATE presence SET online = ?, since = ?, state = ?, due = ? WHERE agent = ?", self._states
        )
        transaction.execute_many(
            """UPDATE presence SET address = ?, host = coalesce(nullif(?, ''), host),
            system = coalesce(nullif(?, ''), system), version = ?, machines = ?,
            serves = coalesce(?, nullif(serves, '[]'), ?) WHERE agent = ?""",
            self._details,
        )
        transaction.execute_many("DELETE FROM presence WHERE agent = ?", self._forgotten)
        transaction.execute_many("DELETE FROM visits WHERE reporter = ? AND number = ?", self._used_visits)
        record_names(transaction, Source.SERVED, self._served)
        record_events(transaction, [agent_event(record, change) for record, change in self._changes])


def track_membership(transaction: Transaction, agent: AgentRecord) -> None:
    """Add the row of an agent that has joined, or let the next judgement delete the row of a removed agent."""
    row = (agent.id, 1, agent.tenant, agent.name, agent.host, agent.system, agent.version)
    columns = "agent, joined, tenant, name, host, system, version"
    transaction.insert("presence", columns, [row], "(agent) DO UPDATE SET due = 0")


def forget_connections(transaction: Transaction, backup_time: float) -> None:
    """Make all agents of a restored backup offline, without any event. Nodes that still run report theirs again."""
    transaction.execute("DELETE FROM reporters")
    transaction.execute("DELETE FROM visits")
    transaction.execute("DELETE FROM presence WHERE joined = 0")
    transaction.execute("UPDATE history SET resumed = ?", transaction.now)
    rows = []
    for agent, text in transaction.execute("SELECT agent, state FROM presence WHERE online = 1"):
        state = transaction.decode(text, AgentState, f"the presence of the agent {agent}")
        state = replace(state, online=False, since=backup_time, seen=backup_time, failing=[], restored=True)
        rows.append((backup_time, msgspec.json.encode(state).decode(), agent))
    transaction.execute_many(
        "UPDATE presence SET online = 0, machines = 0, due = 0, since = ?, state = ? WHERE agent = ?", rows
    )


def open_tunnels(transaction: Transaction, agent: str) -> list[TunnelDetails]:
    """Return an agent's tunnels to all nodes."""
    rows = transaction.execute("SELECT tunnels FROM visits WHERE agent = ? AND closed IS NULL", agent)
    tunnels = [tunnel for (text,) in rows for tunnel in _decode_tunnels(transaction, agent, text)]
    return sorted(tunnels, key=lambda each: (each.endpoint, each.node))
