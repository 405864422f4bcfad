"""Records the starts and ends of the timed targets in an agent's report.

The report is only the agent's word. So the events name no person, and have the node's time and no free text.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Final

from pico.config.targets import parse_target
from pico.config.text import format_time
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.absences import DAMPING_INTERVAL
from pico.node.fleet.history.events import NewEvent, record_events
from pico.node.fleet.membership.records import AgentRecord
from pico.node.fleet.model import EventData
from pico.wire.check_in import ENDINGS, WITHDRAWN, Report

#: The maximum number of one agent's events about targets within ``DAMPING_INTERVAL``.
MAX_EVENTS: Final = 32


def record_timed_targets(transaction: Transaction, agent: AgentRecord, report: Report) -> None:
    """Record each event once. An event beyond the limit is recorded at a later check-in, if it is still reported."""
    events = {each.id: each for each in _events_of(agent, report, transaction.now)}
    if not events:
        return
    for (known,) in transaction.execute(f"SELECT id FROM events WHERE id IN ({','.join('?' * len(events))})", *events):
        del events[known]
    if events:
        recent = "SELECT count(*) FROM events WHERE agent = ? AND type IN (?, ?) AND recorded > ?"
        since = transaction.now - DAMPING_INTERVAL
        ((count,),) = transaction.execute(recent, agent.id, "target.allowed", "target.ended", since)
        record_events(transaction, [*events.values()][: max(0, MAX_EVENTS - count)])


def _events_of(agent: AgentRecord, report: Report, now: float) -> Iterator[NewEvent]:
    for position, each in enumerate(report.timed_targets):
        # A target that the customer has given another end, or none, stays allowed.
        successors = [*report.targets, *(later.target for later in report.timed_targets[position + 1 :])]
        is_replaced = each.ended == WITHDRAWN and each.target in successors
        with suppress(ValueError):
            parse_target(each.target)
            reasons: dict[str, str | None] = {"target.allowed": None}
            if each.ended and not is_replaced:
                reasons["target.ended"] = each.ended if each.ended in ENDINGS else "unknown"
            for kind, reason in reasons.items():
                names = (agent.id, agent.tenant, agent.name, agent.labels)
                data = EventData(*names, target=each.target, expires=format_time(each.end), reason=reason)
                yield NewEvent(
                    "evt_" + sha256(f"{agent.id} {kind} {each.id}".encode()).hexdigest()[:24], kind, now, data
                )
