"""Decides when an agent dials a node, which tunnel it keeps, and when it reads its token again.

The module performs no I/O. The time is passed in as ``now``, and randomness as ``jitter``, a number from 0 up to 1.

:mod:`pico.dialing.listener` drives these classes on Twisted, and :mod:`pico.aio.endpoint` on asyncio. Both report
each event and then act on the resulting state. Any decision that both must make belongs here.
"""

from __future__ import annotations

import enum
from collections.abc import Collection
from math import inf
from typing import NamedTuple

from pico.config.text import format_duration
from pico.tunnel.handshake import USUAL_KEEPALIVE
from pico.wire.backoff import Backoff, ReconnectPolicy, is_permanent
from pico.wire.jwt import lifetime_of, notice_of

#: Seconds for which a replaced tunnel still accepts streams. The old node drops the tunnel on the agent's GOAWAY and
#: learns of the new tunnel by gossip, which takes some tenths of a second in a large cluster.
OVERLAP = 1.0

#: Seconds to wait for a node that does not respond if there are others.
SLOW_NODE_TIMEOUT = 5.0

#: The longest time between two attempts to find a different node, in seconds.
MAX_SEARCH_INTERVAL = 60.0

#: The message of an agent without access rules that stops serving because a node says that its endpoint is protected.
#: The agent cannot rely on nodes to keep it out: they lift the protection five minutes after the last protected agent
#: left.
PROTECTED = (
    "this agent serves nothing until it is restarted, because it has no access rules, and another agent of the "
    "endpoint has some or had some in the last five minutes; restart it with the same rules, or with --allow everyone "
    "to make the endpoint public"
)

#: The seconds that open requests and connections get to finish after a node says that the endpoint is protected.
PROTECTED_GRACE = 5.0

#: The maximum number of distinct notices from nodes that are logged.
MAX_NOTICES = 1000

#: A token is replaced when this fraction of its lifetime remains, but no earlier than ``_LONGEST_MARGIN`` seconds
#: before it expires.
_LAST_PART = 0.2
_LONGEST_MARGIN = 86_400.0

#: The minimum and maximum seconds between attempts to get a replacement token.
MIN_RETRY = 2.0
_MAX_RETRY = 300.0

#: Seconds that reading a token may take.
TOKEN_TIMEOUT = 30.0

#: Seconds between reads of a token file.
FILE_INTERVAL = 5.0

#: The seconds over which agents spread the renewal at their start, and the least time between two renewals.
_RENEWAL_GAP = 1.0

#: Seconds to wait after a node has asked for a renewal, because the agent's other tunnels bring the same request.
_GATHER = 0.1

_HOUR = 3600.0
_DAY = 86_400.0


class RefusalDelays(NamedTuple):
    """The first and the longest delay between the attempts of an agent that is refused, in seconds."""

    first: float = 0.0
    longest: float = 0.0


def refusal_delays(keepalive_interval: float, *, joined: bool) -> RefusalDelays:
    """Return delays with which a refused agent uses less data than an idle agent does for its pings.

    A connection with its TLS handshake costs as much as 30 to 45 pings. An attempt of an agent that has joined a fleet
    takes four connections, because the agent also renews its token.
    """
    interval = max(keepalive_interval, USUAL_KEEPALIVE)
    return RefusalDelays(min(12 * interval, _HOUR), min((180 if joined else 60) * interval, _DAY))


class TunnelState(enum.Enum):
    """The progress of connecting a tunnel. An earlier tunnel may still be serving in the meantime."""

    STOPPED = "no tunnel is wanted"
    CONNECTED = "the tunnel needs no replacement"
    WAITING = "the next attempt is due at the deadline"
    DIALLING = "an attempt is in progress; cancel it if the state changes"


class Serving(enum.Enum):
    """Which kind of tunnel, if any, currently serves the endpoint."""

    NOTHING = "there is no tunnel"
    TUNNEL = "a tunnel that can stay"
    OLD_TUNNEL = "a tunnel that has to be replaced: its node has sent GOAWAY, or there is a new token"


class Placement(enum.Enum):
    """What to do with a newly connected tunnel, depending on whether its node already has a tunnel of the endpoint."""

    DISTINCT = "it replaces the former one; no other tunnel leads to its node, as far as is known"
    SHARED = "the same, but another tunnel leads to its node, so the search for a different one goes on"
    REDUNDANT = "it is no better than the one that it would replace: close it"


class TunnelPlan:
    """The state machine that keeps one tunnel of an endpoint connected, and spreads the endpoint's tunnels over nodes.

    A tunnel is replaced before it is closed. If its node sends GOAWAY, or has another tunnel of the endpoint, the
    tunnel keeps serving until a tunnel to a different node is connected. After a token change, the node may be the
    same.

    The first attempts to find a different node follow each other quickly, because behind a load balancer the next
    connection often reaches another node. Later attempts back off.

    :ivar deadline: when to call :meth:`handle_timer`; ``None`` for never.
    :ivar is_barred: whether :meth:`bar` was called.
    """

    def __init__(self, policy: ReconnectPolicy, refusals: RefusalDelays | None = None) -> None:
        """:param refusals: prolongs the delays of ``policy``."""
        self._policy = policy
        self._refusals = refusals or RefusalDelays()
        #: When the current series of refusals began.
        self._refused_since = inf
        self._search = Backoff(maximum=MAX_SEARCH_INTERVAL)
        #: The node ID of the serving tunnel (empty for a Piko server), and the time at which the tunnel was connected.
        self._node = ""
        self._since = 0.0
        self.deadline: float | None = None
        self.is_barred = False
        self.serving = Serving.NOTHING
        self.state = TunnelState.STOPPED

    @property
    def is_waiting_to_reconnect(self) -> bool:
        """Whether the tunnel is missing or has to be replaced, and the next attempt has not begun yet."""
        return self.state is TunnelState.WAITING and self.serving is not Serving.TUNNEL

    def start(self) -> None:
        """Keep a tunnel connected from now on."""
        if self.state is TunnelState.STOPPED:
            self._enter(TunnelState.DIALLING)

    def stop(self) -> None:
        """Stop wanting a tunnel. The caller must close the tunnel that is serving."""
        self.serving = Serving.NOTHING
        self._enter(TunnelState.STOPPED)

    def bar(self) -> None:
        """Stop reconnecting permanently, because the endpoint is protected by access rules that this agent lacks; see
        :data:`PROTECTED`.
        """
        self.is_barred = True
        self.stop()

    def replace(self, now: float, jitter: float) -> None:
        """Schedule a replacement tunnel because the token has changed, and cancel any attempt that uses the old
        token.
        """
        if self.state is TunnelState.STOPPED:
            return
        if self.serving is Serving.TUNNEL:
            self.serving = Serving.OLD_TUNNEL
        self._enter(TunnelState.WAITING, now + self._policy.after_go_away(jitter))

    def renew(self) -> None:
        """Replace the tunnel at once, because its node no longer routes requests to it."""
        if self.serving is Serving.TUNNEL:
            self.serving = Serving.OLD_TUNNEL
        self._enter(TunnelState.DIALLING)

    def handle_timer(self, others: Collection[str]) -> None:
        """Handle the deadline by dialling, unless the serving tunnel no longer needs a replacement.

        :param others: the IDs of the nodes to which the endpoint's other tunnels lead.
        """
        needed = self.serving is not Serving.TUNNEL or self._is_shared(self._node, others)
        self._enter(TunnelState.DIALLING if needed else TunnelState.CONNECTED)

    def connected(self, node: str, others: Collection[str], now: float, jitter: float) -> Placement:
        """Record that a new tunnel to ``node`` has connected. Return ``DISTINCT`` to keep it, ``SHARED`` to keep it
        while still looking for a node that has no other tunnel of this endpoint, or ``REDUNDANT`` to close it.

        :param others: the IDs of the nodes to which the endpoint's other tunnels lead.
        """
        self._refused_since = inf
        shared = self._is_shared(node, others)
        if shared and self.serving is Serving.TUNNEL:
            self._enter(TunnelState.WAITING, now + self._search.next_delay(jitter))
            return Placement.REDUNDANT
        self._node = node
        self._since = now
        self._search.reset()
        self.serving = Serving.TUNNEL
        if not shared:
            self._enter(TunnelState.CONNECTED)
            return Placement.DISTINCT
        self._enter(TunnelState.WAITING, now + self._search.next_delay(jitter))
        return Placement.SHARED

    def failed(
        self, status: int | None, retry_after: float, now: float, jitter: float, *, is_from_node: bool = True
    ) -> float:
        """Record that the attempt to connect has failed, and schedule the next attempt.

        :param status: the status of the HTTP response, if there was a response.
        :param retry_after: see :func:`pico.wire.backoff.retry_after`.
        :param is_from_node: false for the page of a portal or filter, which may be gone at any moment.
        :return: the seconds until the next attempt.
        """
        delay = self._policy.after_refusal(status, retry_after, jitter)
        if is_from_node and (is_permanent(status) or status == 429):
            # Waiting as long as the refusals have lasted doubles the delay. A limit may be reached only briefly.
            self._refused_since = min(self._refused_since, now)
            least = max(now - self._refused_since, 0.0 if status == 429 else self._refusals.first)
            delay = max(delay, min(least, self._refusals.longest) * (1 + jitter / 4))
        else:
            self._refused_since = inf
        if self.serving is Serving.TUNNEL:
            delay = max(delay, self._search.next_delay(jitter))
        self._enter(TunnelState.WAITING, now + delay)
        return delay

    def node_leaves(self, now: float, jitter: float) -> None:
        """Schedule a replacement, because the node of the serving tunnel has sent GOAWAY."""
        self.serving = Serving.OLD_TUNNEL
        delay = self._policy.after_go_away(jitter)
        if self.state is not TunnelState.DIALLING:
            self._enter(TunnelState.WAITING, now + delay)

    def lost(self, now: float, jitter: float) -> float:
        """Record that the serving tunnel was lost, and schedule a reconnect.

        :return: the seconds until the next attempt; 0 if an attempt is in progress.
        """
        self.serving = Serving.NOTHING
        delay = self._policy.after_loss(now - self._since, jitter)
        if self.state is TunnelState.DIALLING:
            return 0.0
        self._enter(TunnelState.WAITING, now + delay)
        return delay

    def _enter(self, state: TunnelState, deadline: float | None = None) -> None:
        if self.is_barred:
            self.state = TunnelState.STOPPED
            self.deadline = None
        else:
            self.state = state
            self.deadline = deadline

    @staticmethod
    def _is_shared(node: str, others: Collection[str]) -> bool:
        return bool(node) and node in others


class TokenPlan:
    """Holds the newest token, and decides when to read the token again.

    :ivar text: the token; empty until a token has been read.
    """

    def __init__(self, interval: float = inf) -> None:
        """:param interval: seconds after which to read the token again, however long it is valid."""
        self._interval = interval
        self._expires = inf
        #: How many seconds before its expiry the token should be replaced.
        self._margin = 0.0
        self._warned = False
        #: How many seconds before the expiry of a long-lived token to give an early warning; 0 once that is done.
        self._notice = 0.0
        self.text = ""

    def use(self, text: str, now: float, time_of_day: float) -> bool:
        """Record a token that was just read.

        If the token is unchanged, only its expiry is corrected, because the clock behind ``now`` stands still while the
        machine is suspended.

        :return: whether the result of :meth:`next_read` has changed.
        """
        lifetime = lifetime_of(text, time_of_day)
        expires = inf if lifetime is None else now + lifetime
        if text != self.text:
            self._margin = 0.0 if lifetime is None else min(lifetime * _LAST_PART, _LONGEST_MARGIN)
            self._warned = False
            self._notice = notice_of(text)
            self.text = text
        elif expires >= self._expires - 1:
            return False
        self._expires = expires
        return True

    def is_usable(self, now: float) -> bool:
        """Whether there is a token that has not expired."""
        return bool(self.text) and now < self._expires

    def next_read(self, now: float) -> float:
        """Seconds until the token should be read again; may be infinite."""
        left = self._expires - now
        delay = left - max(self._margin, self._notice)
        if delay <= 0:
            delay = min(left / 30, _MAX_RETRY) if left > 0 else _MAX_RETRY
        return min(max(delay, MIN_RETRY), self._interval)

    def warning(self, now: float) -> str:
        """Return a warning if the token is about to expire without a replacement; else an empty string. There is one
        warning for each token, and an earlier one for a token that was issued for weeks.
        """
        left = self._expires - now
        if self._warned or left > max(self._margin / 2, self._notice) or left == inf:
            return ""
        self._warned = left <= self._margin / 2
        self._notice = 0.0
        if left >= 1:
            return f"the token expires in {format_duration(int(left))}"
        return "the token has expired"


class RenewalPlan:
    """Decides when an agent that has joined a fleet asks for a new token.

    Renewals that follow a failure or a refused token back off together. If the replacement of a refused token is
    refused too, it is renewed only at the next attempt to connect. An agent with an endpoint that it may not serve
    therefore asks as rarely as :class:`TunnelPlan` dials.

    A refused renewal is repeated after a long delay, because the operator may correct a mistake or restore a backup. A
    tunnel that connects ends that delay, but not the backoff.

    :ivar deadline: when the next renewal is due; infinite during a renewal, unless another has to follow.
    """

    def __init__(self, now: float, jitter: float, after_refusal: float) -> None:
        """:param after_refusal: the seconds to wait after a node has refused a renewal."""
        self._after_refusal = after_refusal
        self._backoff = Backoff(_RENEWAL_GAP, _MAX_RETRY)
        self._began = -inf
        #: Whether a refusal is the reason for the next renewal, and whether one was the reason for the last renewal.
        self._is_refused = self._follows_refusal = False
        #: The time before which a refused token causes no renewal.
        self._not_before = -inf
        #: When the backoff after a refused renewal ends; infinite if the latest renewal was not refused.
        self._backoff_end = inf
        self.deadline = now + _RENEWAL_GAP * jitter

    def token_refused(self, now: float) -> bool:
        """Record that a node has refused the token, and return whether the backoff allows a renewal now."""
        if now >= self._not_before or not self._follows_refusal:
            self._is_refused = True
            self.deadline = min(self.deadline, max(now, self._not_before))
        return now >= self.deadline

    def renew_now(self, now: float) -> None:
        """Record that a node has asked for a renewal."""
        self._backoff.reset()
        self.deadline = min(self.deadline, max(now + _GATHER, self._began + _RENEWAL_GAP))

    def tunnel_connected(self, now: float) -> None:
        """Record that a node has accepted a tunnel, so the reason for a refused renewal is probably gone."""
        retry = max(now, self._backoff_end)
        self._not_before = min(self._not_before, retry)
        self.deadline = min(self.deadline, retry)

    def begin(self, now: float) -> None:
        """Record that a renewal begins."""
        if now > self._not_before + _MAX_RETRY:
            self._backoff.reset()
        self._began = now
        self._follows_refusal = self._is_refused
        self._is_refused = False
        self._not_before = self._backoff_end = self.deadline = inf

    def renewed(self, renew_after: float, now: float, jitter: float) -> None:
        """Record that the renewal has succeeded; see :attr:`pico.wire.fleet.JoinResponse.renew_after`."""
        if not self._follows_refusal:
            self._backoff.reset()
        self._not_before = now + self._backoff.next_delay(jitter)
        self.deadline = min(self.deadline, now + max(renew_after * (1 + jitter) / 2, _RENEWAL_GAP))

    def failed(self, status: int | None, retry_after: float, now: float, jitter: float) -> None:
        """Record that the renewal has failed; see :meth:`TunnelPlan.failed`."""
        delay = self._backoff.next_delay(jitter)
        least = retry_after
        if is_permanent(status):
            least = self._after_refusal
            self._backoff_end = now + delay
        self._not_before = now + max(delay, least * (1 + jitter / 4))
        self.deadline = min(self.deadline, self._not_before)


class NoticeFilter:
    """Suppresses repeats of the text messages (notices) that nodes send for the agent's log, because any node may send
    the same message whenever a tunnel connects.

    Notices that differ only after a colon count as the same, and are logged once per endpoint.
    """

    def __init__(self) -> None:
        self._logged: set[tuple[str, str]] = set()

    def is_new(self, endpoint: str, notice: str) -> bool:
        """Return whether a node's text message about an endpoint should be logged, and remember it so that it is not
        logged again.
        """
        known = (endpoint, notice.partition(":")[0])
        if known in self._logged or len(self._logged) == MAX_NOTICES:
            return False
        self._logged.add(known)
        return True
