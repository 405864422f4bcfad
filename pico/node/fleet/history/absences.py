"""Decides from an agent's visits to the nodes whether it is online, and which events that causes. Pure.

A *visit* is a period in which one node had at least one tunnel of the agent. Invariants:

- An agent is offline once no visit has covered a period of ``offline_after`` seconds.
- Nodes report late, for example after a database outage. The *horizon* is the time up to which all nodes have reported,
  and only periods before the horizon count as absences. Late reports therefore delay events, but never cause any.
- ``agent.offline`` and ``agent.online`` alternate, and so do ``service.down`` and ``service.up`` for each endpoint.
- Damping only delays or omits bad news. If the state lasts, it is reported; and good news always follows bad news.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

import msgspec

#: An agent may go offline this many times in a row with an event, and then once per ``DAMPING_INTERVAL`` seconds. Its
#: services have the same allowance together.
DAMPING_BURST: Final = 5
DAMPING_INTERVAL: Final = 600.0

#: Additional seconds for agents to reconnect after a time in which no node may have been there for them.
COMEBACK: Final = 30.0

#: Seconds for which several machines must be connected as one agent before that is reported. After a reboot, the
#: tunnels from before look like a second machine until they time out.
COPIED_AFTER: Final = 120.0

#: A node converts its times to the database's clock for each report, so a repeated report differs by up to this much.
_JITTER: Final = 0.5

#: The maximum number of an agent's services that are remembered as down.
_MAX_DOWN: Final = 100


class ConnectedPeriod(NamedTuple):
    """A period in which a node had tunnels of an agent. ``closed`` is ``None`` while it lasts."""

    opened: float
    closed: float | None


class Change(NamedTuple):
    """The reason for an event.

    :ivar since: for an agent that is back, when it went offline.
    """

    type: str
    time: float
    endpoint: str = ""
    problem: str = ""
    since: float | None = None


class Times(NamedTuple):
    """The times against which visits are judged.

    :ivar resumed: the last time at which agents may have had no node to report them.
    :ivar is_copy: whether the database is a restored backup that no one has accepted. Its agents may be connected to
        the original, so no absence is reported.
    """

    now: float
    horizon: float
    resumed: float
    offline_after: float
    is_copy: bool = False

    def deadline(self, seen: float) -> float:
        """Return when an agent that was last seen at this time counts as offline."""
        return (self.resumed + COMEBACK if seen <= self.resumed else seen) + self.offline_after


class Allowance(msgspec.Struct, array_like=True):
    """A token bucket for events, stored as the time at which it will be full again."""

    full_at: float = 0.0

    @property
    def next_time(self) -> float:
        return self.full_at - (DAMPING_BURST - 1) * DAMPING_INTERVAL

    def take(self, time: float) -> bool:
        """Use up one event, and return whether there was one."""
        if time < self.next_time:
            return False
        self.full_at = max(self.full_at, time) + DAMPING_INTERVAL
        return True


class AgentState(msgspec.Struct, omit_defaults=True):
    """What is remembered of an agent between two judgements.

    :ivar since: when the agent came online or was last connected; ``None`` if it has never connected.
    :ivar seen: the latest time at which the agent is known to have been connected.
    :ivar reported: whether the last event said that the agent is offline.
    :ivar down: the endpoints whose last event said that their service is down.
    :ivar failing: some of the endpoints that have an open tunnel, and whose service failed when it was last used.
    :ivar copied: since when several machines have been connected as the agent; ``None`` unless they are.
    :ivar copy_reported: whether an event has said so.
    :ivar restored: whether the agent was online in a restored backup, and has not connected since.
    :ivar due: when the agent has to be judged again even if no visit changes; ``None`` for never.
    """

    online: bool = False
    since: float | None = None
    seen: float = 0.0
    reported: bool = False
    down: list[str] = []
    absences: Allowance = msgspec.field(default_factory=Allowance)
    failures: Allowance = msgspec.field(default_factory=Allowance)
    due: float | None = None
    failing: list[str] = []
    copied: float | None = None
    copy_reported: bool = False
    restored: bool = False

    def judge(self, visits: Iterable[ConnectedPeriod], times: Times) -> list[Change]:
        """Update the state. Afterwards, the visits that closed by ``seen`` are no longer needed."""
        changes: list[Change] = []
        self.due = None
        is_connected = False
        for opened, closed in sorted(visits, key=lambda visit: visit.opened):
            if closed is not None and closed <= self.seen + _JITTER and not self.online:
                continue
            deadline = times.deadline(self.seen)
            if self.online and opened >= deadline:
                if times.horizon < deadline:
                    self.due = deadline  # Another node may still report a visit in between.
                    return changes
                changes += self._leave(deadline, times)
            if not self.online:
                changes += self._arrive(max(opened, self.seen))
            is_connected = is_connected or closed is None
            self.seen = max(self.seen, opened, times.horizon if closed is None else closed)
        if self.online and not is_connected:
            self.due = times.deadline(self.seen)
            if times.horizon >= self.due:
                changes += self._leave(self.due, times)
        if not self.online and self.since is not None:
            if times.is_copy and not self.reported:
                self.due = times.now + COMEBACK + times.offline_after
            elif self.restored and times.now < times.deadline(self.seen):
                self.due = times.deadline(self.seen)
            else:
                changes += self._report_absence(times.now)
                self.due = None if self.reported else self.absences.next_time
        return changes

    def needs(self, visit: ConnectedPeriod) -> bool:
        """Return whether a later judgement still needs a visit."""
        return visit.closed is None or visit.closed > self.seen + (0.0 if self.online else _JITTER)

    def judge_services(self, problems: Mapping[str, Sequence[str | None]], now: float) -> list[Change]:
        """Update the state of the agent's services. Call this after :meth:`judge`.

        :param problems: for each endpoint, the problem that each open tunnel reports: empty for none, and ``None`` if
            the tunnel is too new to tell. While the tunnels of an endpoint disagree, its state does not change.
        """
        changes = []
        for endpoint, found in sorted(problems.items()):
            problem = next(filter(None, found), "")
            is_healthy = "" in found
            if is_healthy and not problem and endpoint in self.down:
                self.down.remove(endpoint)
                changes.append(Change("service.up", now, endpoint))
            elif problem and not is_healthy and endpoint not in self.down and len(self.down) < _MAX_DOWN:
                if self.failures.take(now):
                    self.down.append(endpoint)
                    changes.append(Change("service.down", now, endpoint, problem))
                else:
                    self.due = min(self.failures.next_time, inf if self.due is None else self.due)
        return changes

    def judge_machines(self, machines: int, now: float) -> list[Change]:
        """Report once that several machines are connected as the agent. Call this after the other judgements."""
        if machines < 2:
            self.copied = None
            self.copy_reported = False
            return []
        if self.copied is None:
            self.copied = now
        if self.copy_reported:
            return []
        if now < self.copied + COPIED_AFTER:
            self.due = min(self.copied + COPIED_AFTER, inf if self.due is None else self.due)
            return []
        self.copy_reported = True
        return [Change("agent.copied", self.copied)]

    def _leave(self, time: float, times: Times) -> list[Change]:
        self.online = False
        self.since = self.seen
        return [] if times.is_copy else self._report_absence(time)

    def _report_absence(self, time: float) -> list[Change]:
        if self.reported or not self.absences.take(time):
            return []
        self.reported = True
        return [Change("agent.offline", self.seen)]

    def _arrive(self, time: float) -> list[Change]:
        changes = [Change("agent.online", time, since=self.since)] if self.reported else []
        self.online = True
        self.since = time
        self.reported = False
        self.restored = False
        return changes
