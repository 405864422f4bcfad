"""Computes reconnection delays. The caller supplies randomness as ``jitter``, a number from 0 up to 1."""

from __future__ import annotations

from typing import Final

from pico.base.former_names import POLICY_METHODS

#: Statuses of an upgrade request after which a retry may succeed.
_TRANSIENT: Final = frozenset({408, 425, 429, 500, 502, 503, 504})

#: Statuses that may carry Retry-After (RFC 9110 section 10.2.3).
_TIMED: Final = frozenset({429, 503})

#: The longest Retry-After that is honoured, in seconds. It may have been meant for another kind of client.
MAX_RETRY_AFTER: Final = 300.0

#: The seconds over which agents spread their reconnects after a GOAWAY, which a draining node sends to all agents at
#: once.
GO_AWAY_SPREAD: Final = 0.5

#: A repeated failure is logged once the delay before the next attempt has reached this many seconds.
WORTH_LOGGING: Final = 1.0


def is_permanent(status: int | None) -> bool:
    """Return whether a refused upgrade needs an operator's attention because retrying will not help.

    :param status: the HTTP status, or ``None`` if there was no response.
    """
    return status is not None and status not in _TRANSIENT


def retry_after(status: int, value: bytes) -> float:
    """Parse Retry-After.

    :return: seconds to wait at least; 0 if there is no such header, or it is a date.
    """
    if status not in _TIMED or not value.isdigit():
        return 0.0
    return float(min(int(value[:9]), MAX_RETRY_AFTER))


class Backoff:
    """Exponential backoff with jitter, in seconds.

    Each delay lies between a quarter of the upper bound and the bound itself, which doubles with each attempt. Clients
    that lost the same node therefore do not reconnect at the same time, even on their first attempt.

    :ivar bound: the upper bound of the last delay; initially the minimum delay.
    """

    __slots__ = ("_maximum", "_minimum", "bound")

    def __init__(self, minimum: float = 0.1, maximum: float = 15.0) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self.bound = minimum

    def next_delay(self, jitter: float) -> float:
        """Double the upper bound, up to the maximum, and return the next delay."""
        self.bound = bound = min(self.bound * 2, self._maximum)
        least = max(self._minimum, bound / 4)
        return least + (bound - least) * jitter

    def reset(self, bound: float = 0.0) -> None:
        """Restart the backoff from ``bound``, or from the minimum delay if that is larger."""
        self.bound = max(bound, self._minimum)


class ReconnectPolicy:
    """How long to wait before reconnecting: combines backoff, permanent refusals, Retry-After and GOAWAY.

    A connection that was established clears what earlier refusals added to the backoff. If it is lost at once it adds
    to the backoff itself, so that a node which accepts and drops tunnels is not dialled in a tight loop.
    """

    __slots__ = ("_backoff", "_final", "_lost_bound", "_stable")

    def __init__(self, backoff: Backoff, *, final: float = 60.0, stable: float = 5.0) -> None:
        """:param final: seconds between attempts after a permanent refusal.
        :param stable: seconds after which a connection counts as a success.
        """
        self._backoff = backoff
        #: The backoff's upper bound after the last lost connection; 0 initially and after a GOAWAY.
        self._lost_bound = 0.0
        self._final = final
        self._stable = stable

    def after_refusal(self, status: int | None, least: float, jitter: float) -> float:
        """Return the delay after a failed connection attempt.

        :param status: the status of the HTTP response, if there was a response.
        :param least: the minimum delay that the server requested, from :func:`retry_after`.
        """
        if is_permanent(status):
            return self._final * (1 + jitter / 4)
        return max(self._backoff.next_delay(jitter), least * (1 + jitter / 4))

    def after_go_away(self, jitter: float) -> float:
        """The delay after the node sent GOAWAY, however briefly it was connected."""
        self._backoff.reset()
        self._lost_bound = 0.0
        return GO_AWAY_SPREAD * jitter

    def after_loss(self, connected_for: float, jitter: float) -> float:
        """Return the delay after losing a connection that had been up for ``connected_for`` seconds."""
        self._backoff.reset(self._lost_bound if connected_for < self._stable else 0.0)
        delay = self._backoff.next_delay(jitter)
        self._lost_bound = self._backoff.bound
        return delay

    # The former methods. They name this class, because in a subclass the current methods may lead back to them.

    def refused(self, status: int | None, asked: float, jitter: float) -> float:
        return ReconnectPolicy.after_refusal(self, status, asked, jitter)

    def relieved(self, jitter: float) -> float:
        return ReconnectPolicy.after_go_away(self, jitter)

    def lost(self, stood: float, jitter: float) -> float:
        return ReconnectPolicy.after_loss(self, stood, jitter)

    def __init_subclass__(cls, **options: object) -> None:
        super().__init_subclass__(**options)
        for former, present in POLICY_METHODS.items():
            if former in vars(cls) and present not in vars(cls):
                setattr(cls, present, vars(cls)[former])
