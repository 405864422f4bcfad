"""When to ping a silent peer, and when to declare it dead."""

from __future__ import annotations

import enum
from typing import Final

#: A timer that fires this many seconds late shows that this process was not running.
_LATE: Final = 1.0

#: How many round trips a slow line gets in addition to the timeout. TCP needs that many to replace a packet that was
#: lost twice. The extra time is at most ``MAX_EXTRA`` seconds.
_ROUND_TRIPS: Final = 6
MAX_EXTRA: Final = 60.0

#: An early ping may be this many seconds earlier still, so that the time of a pong does not postpone the next ping.
_EARLY_SLACK: Final = 0.5


class Action(enum.Enum):
    """The action that the owner of a :class:`KeepAlive` must take when its timer fires."""

    NONE = "nothing"
    PING = "send a ping"
    DEAD = "the peer is dead"


class KeepAlive:
    """Pings a peer after ``interval`` seconds of silence, and declares it dead after another ``timeout``.

    Any byte is a sign of life. :meth:`received` only notes the time, so it may be called for each read; the owner keeps
    one timer for :meth:`next_deadline`.

    If a timer fires a second late, this process was stalled, and what the peer sent meanwhile has not been read yet.
    The peer is then pinged once more.
    """

    __slots__ = ("_early", "_extra", "_heard", "_interval", "_pinged", "_pinged_early", "_timeout")

    def __init__(self, interval: float = 30.0, timeout: float = 10.0, early: float = 0.0) -> None:
        """:param interval: the seconds of silence before a ping. With 0, only :meth:`probe` causes pings.
        :param timeout: the seconds to wait for the response to a ping.
        :param early: the seconds of silence before an additional ping, which starts no timeout and only keeps the peer
            from sending its own ping; 0 for none.
        """
        self._early = early
        self._pinged_early = 0.0
        self._interval = interval
        self._timeout = timeout
        self._heard = 0.0
        #: The seconds that the unanswered ping gets in addition to the timeout.
        self._extra = 0.0
        #: When the ping was sent that has not been answered yet.
        self._pinged: float | None = None

    @property
    def ping_sent(self) -> bool:
        """Whether a ping is unanswered."""
        return self._pinged is not None

    def silence(self, now: float) -> float:
        """Return the seconds since the unanswered ping was sent or, without such a ping, since data was last
        received.
        """
        return now - (self._heard if self._pinged is None else self._pinged)

    def received(self, now: float) -> None:
        """Note that the connection was made, or that something was received."""
        self._heard = now
        self._pinged = None

    def probe(self, now: float) -> bool:
        """Check the peer now instead of after the interval.

        :return: whether to send a ping. If an earlier ping is unanswered, its deadline still applies.
        """
        if self._pinged is not None:
            return False
        self._pinged = now
        self._extra = 0.0
        return True

    def extend(self, now: float, round_trip: float) -> bool:
        """Give a peer that seems dead more time if its line has been slow, and return whether there is time left.

        :param round_trip: how long a round trip has recently taken, in seconds.
        """
        # One second at a time, so that the owner's timer is not late for the next ping if the peer responds.
        self._extra = min(_ROUND_TRIPS * round_trip, MAX_EXTRA, self.silence(now) - self._timeout + 1.0)
        return now < (self.next_deadline() or 0.0)

    def next_deadline(self) -> float | None:
        """When to call :meth:`handle_timer`."""
        if self._pinged is not None:
            return self._pinged + self._timeout + self._extra
        if self._interval <= 0:
            return None
        deadline = self._heard + self._interval
        if self._early:
            return min(deadline, max(self._heard, self._pinged_early) + self._early)
        return deadline

    def handle_timer(self, now: float) -> Action:
        """Return the action that is due. Calling this method before the deadline is harmless."""
        deadline = self.next_deadline()
        if deadline is None:
            return Action.NONE
        if self._early and self._pinged is None and now < self._heard + self._interval:
            if now < max(self._heard, self._pinged_early) + self._early - _EARLY_SLACK:
                return Action.NONE
            self._pinged_early = now
            return Action.PING
        if now < deadline:
            return Action.NONE
        if self._pinged is not None and now < deadline + min(self._timeout, _LATE):
            return Action.DEAD
        self._pinged = now
        self._extra = 0.0
        return Action.PING
