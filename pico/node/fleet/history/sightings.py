"""Keeps track of which agents have tunnels to this process, and of what the database does not know yet. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from typing import Final, Generic, Literal, NamedTuple, TypeVar

import msgspec

_Tunnel = TypeVar("_Tunnel", bound=Hashable)

#: Seconds after which a new tunnel counts as healthy. An agent whose service is down says so right after connecting.
SETTLING: Final = 3.0

#: Seconds for which a new tunnel is watched for its first round-trip time. Later measurements cause no write.
_MEASURING: Final = 30.0

#: The maximum number of tunnels that are described for each agent.
_MAX_TUNNELS: Final = 200

#: The maximum number of an agent's visits that are remembered while the database cannot be reached.
_MAX_ENDED: Final = 20


class Who(NamedTuple):
    """An agent, as its token identifies it.

    :ivar joined: whether the agent has joined the fleet. Any other agent is a *guest*, whose ID is derived from its
        tunnels and which is forgotten with its last tunnel.
    """

    id: str
    joined: bool
    tenant: str
    name: str


class TunnelDetails(msgspec.Struct, frozen=True, omit_defaults=True):
    """A tunnel as the database stores it.

    :ivar endpoint: empty for a control tunnel.
    :ivar address: the agent's IP address.
    :ivar boot: tells machines apart; see :class:`pico.node.upstream.admission.ConnectingAgent`.
    :ivar problem: why the service is down; empty if it is not, and ``None`` if the tunnel is too new to tell.
    :ivar seen: what the agent has last seen of the service. With ``failure``, the problem does not come from a health
        check, so the tunnel still gets requests. It is empty for an agent that never says.
    :ivar follows: whether the agent's process follows instructions.
    """

    endpoint: str
    node: str
    address: str
    host: str = ""
    system: str = ""
    version: str = ""
    boot: str = ""
    problem: str | None = None
    rtt_ms: float | None = None
    seen: Literal["", "nothing", "success", "failure"] = ""
    follows: bool = False


class Sighting(NamedTuple):
    """A visit of an agent to this process, with times on this process's clock."""

    who: Who
    number: int
    opened: float
    closed: float | None
    tunnels: list[TunnelDetails]


class _Visit(Generic[_Tunnel]):
    """An agent's current visit.

    :ivar tunnels: when each tunnel opened.
    :ivar sent: the tunnels in the last report; ``None`` if the visit has never been in a report.
    """

    __slots__ = ("number", "opened", "sent", "tunnels")

    def __init__(self, number: int, opened: float) -> None:
        self.number = number
        self.opened = opened
        self.tunnels: dict[_Tunnel, float] = {}
        self.sent: list[TunnelDetails] | None = None


class Sightings(Generic[_Tunnel]):
    """The visits of all agents to this process."""

    def __init__(self, describe: Callable[[_Tunnel], TunnelDetails]) -> None:
        self._describe = describe
        self._visits: dict[Who, _Visit[_Tunnel]] = {}
        self._agents: dict[_Tunnel, Who] = {}
        #: The agents whose visits may differ from the last report.
        self._changed: set[Who] = set()
        #: The visits that have ended, until the database has them.
        self._ended: dict[Who, deque[Sighting]] = {}
        #: The agents whose open visits were in the last report, until the database has committed it.
        self._unconfirmed: set[Who] = set()
        self._count = 0

    @property
    def has_news(self) -> bool:
        """Whether the next report may contain a visit."""
        return bool(self._changed or self._ended or self._unconfirmed)

    def tunnel_changed(self, tunnel: _Tunnel, who: Who, now: float) -> None:
        """Record a tunnel that has opened, or whose description has changed."""
        who = self._agents.setdefault(tunnel, who)
        if who not in self._visits:
            self._count += 1
            self._visits[who] = _Visit(self._count, now)
        self._visits[who].tunnels.setdefault(tunnel, now)
        self._changed.add(who)

    def tunnel_closed(self, tunnel: _Tunnel, now: float) -> None:
        who = self._agents.pop(tunnel, None)
        if who is None:
            return
        visit = self._visits[who]
        del visit.tunnels[tunnel]
        self._changed.add(who)
        if not visit.tunnels:
            del self._visits[who]
            self._changed.remove(who)
            if who.joined or visit.sent is not None:
                ended = self._ended.setdefault(who, deque())
                ended.append(Sighting(who, visit.number, visit.opened, now, [self._describe(tunnel)]))
                if len(ended) > _MAX_ENDED:
                    # Dropping a visit would invent an absence, so the two oldest become one.
                    first = ended.popleft()
                    second = ended.popleft()
                    ended.appendleft(first._replace(closed=second.closed))

    def close_all(self, now: float) -> None:
        """End all visits, because the process is stopping."""
        for tunnel in list(self._agents):
            self.tunnel_closed(tunnel, now)

    def report(self, now: float, *, complete: bool) -> list[Sighting]:
        """Return the visits to write to the database. If that write fails, the next call returns them again.

        :param complete: whether to include the visits that have not changed since the last report.
        """
        found = [each for ended in self._ended.values() for each in ended]
        repeated = {who for who in self._unconfirmed if who in self._visits}
        self._unconfirmed = set()
        for who in self._visits if complete else self._changed | repeated:
            visit = self._visits[who]
            tunnels, is_final = self._describe_visit(visit, now)
            if complete or who in repeated or tunnels != visit.sent:
                self._unconfirmed.add(who)
                found.append(Sighting(who, visit.number, visit.opened, None, tunnels))
            visit.sent = tunnels
            if is_final:
                self._changed.discard(who)
        return found

    def written(self, report: list[Sighting]) -> None:
        """Call this after the database has committed the last report, so that its visits are not sent again."""
        self._unconfirmed.clear()
        for each in report:
            ended = self._ended.get(each.who)
            if ended is not None and each in ended:
                ended.remove(each)
                if not ended:
                    del self._ended[each.who]

    def _describe_visit(self, visit: _Visit[_Tunnel], now: float) -> tuple[list[TunnelDetails], bool]:
        """Return the details of an agent's open tunnels, and whether those details are final. They are not final while
        a new tunnel's health or round-trip time is still unknown.
        """
        tunnels = []
        is_final = True
        for tunnel, opened in visit.tunnels.items():
            details = self._describe(tunnel)
            if not details.problem and now < opened + SETTLING:
                details = msgspec.structs.replace(details, problem=None)
            if details.problem is None or (details.rtt_ms is None and now < opened + _MEASURING):
                is_final = False
            tunnels.append(details)
        return sorted(tunnels, key=lambda each: (not each.problem, each.endpoint))[:_MAX_TUNNELS], is_final
