"""The pings of a yamux session, which measure the round-trip time."""

from __future__ import annotations

from typing import Final

#: The opaque value of the ping that follows a GOAWAY. All other pings have smaller values.
GO_AWAY_PING: Final = 0xFFFF_FFFF

#: The pings of :mod:`pico.wire.yamux.pacer` have values from this one up.
FIRST_PACER_PING: Final = 0x8000_0000


class Pings:
    """Tracks our single outstanding ping, and rate-limits the peer's pings.

    :ivar rtt: the round-trip time in seconds, once measured. It falls at once and rises slowly, because a pong that
        waited behind data says little about the path.
    :ivar latest: the most recent measurement in seconds; 0 before the first.
    """

    __slots__ = ("_allowed", "_count", "_second", "_sent_at", "_value", "latest", "rtt")

    def __init__(self, allowed: int) -> None:
        """:param allowed: the maximum number of pings per second that the peer may send."""
        self._allowed = allowed
        self._count = 0
        self._second = 0.0
        self._sent_at: float | None = None
        self._value = 0
        self.latest = 0.0
        self.rtt: float | None = None

    def send(self, now: float) -> int | None:
        """Start a ping and return its opaque value, or return ``None`` if a ping is already outstanding."""
        if self._sent_at is not None:
            return None
        self._sent_at = now
        return self._value

    def pong_received(self, value: int, now: float) -> float | None:
        """Record a pong and return its round-trip time in seconds, or ``None`` if it does not match the outstanding
        ping.
        """
        if self._sent_at is None or value != self._value:
            return None
        rtt = max(0.0, now - self._sent_at)
        self._sent_at = None
        self._value = (value + 1) % FIRST_PACER_PING
        self.record(rtt)
        return rtt

    def record(self, rtt: float) -> None:
        """Update the smoothed round-trip time, ``self.rtt``, with a new measurement in seconds."""
        self.latest = rtt
        if self.rtt is None or rtt < self.rtt:
            self.rtt = rtt
        else:
            self.rtt += (rtt - self.rtt) / 8

    def allow(self, now: float) -> bool:
        """Count a ping of the peer, and say whether it is within the limit."""
        if now - self._second >= 1.0:
            self._second = now
            self._count = 0
        self._count += 1
        return self._count <= self._allowed
