"""Keeps a tunnel's queue in the yamux scheduler, where a new stream can go first, instead of in the kernel and on the
line.

The pacer sends pings between the data, and holds data back while a window of it is unconfirmed;
:mod:`pico.wire.yamux.path` computes the window. Pings are part of yamux, so this works with every peer, on every
system, and through proxies.

- Data is held back only while a ping is outstanding, and only if the peer has answered a ping before. A pong therefore
  always ends the wait.
- A window is spread over time, because sending it at once can overflow a router's queue. The caller's timer continues
  at ``resume_at``.
- Only data is held back, never a window update, an ACK or a reset.
- Streams with little queued data go first, even if the window is full. They get at most half of the line that way.
- A Pico peer closes a tunnel on which 100 pings arrive within a second. The limits below add up to fewer, even if all
  outstanding pings arrive at once after an interruption.
"""

from __future__ import annotations

from math import inf
from typing import Final

from pico.wire.yamux.path import QUEUE_SECONDS, PathEstimate
from pico.wire.yamux.pings import FIRST_PACER_PING, GO_AWAY_PING
from pico.wire.yamux.stream import HEADER, HEADER_SIZE, PING, SYN, Outbound, Stream

#: A path with a shorter round-trip time, in seconds, is not paced: it is loopback or a local network.
LOCAL_DELAY: Final = 0.002

#: A stream with at most this many queued bytes goes first.
SHORT_BYTES: Final = 4096

#: A ping is sent after about this many seconds of data, at the estimated rate of the path.
_PING_SPACING_SECONDS: Final = 0.02

_PINGS_PER_SECOND: Final = 60
_PINGS_AT_ONCE: Final = 12
_MAX_OUTSTANDING: Final = 20

#: How many of the most recently scheduled streams are searched for short ones.
_SEARCHED_STREAMS: Final = 32

_MIN_FRAME: Final = 1024

#: If no ping is outstanding, up to this many bytes are sent in one burst, as far as the window allows.
_IDLE_BURST: Final = 262_144

#: A tunnel without data to send postpones its probe by this many seconds, and then adds it to a keep-alive.
_IDLE_PROBE_SECONDS: Final = 30.0

#: The sending rate is limited to this multiple of ``window / window_seconds``.
_PACE_GAIN: Final = 1.25

#: The shortest wait for the caller's timer, in seconds.
_MIN_WAIT: Final = 0.005


class _Ping:
    """A ping that awaits its pong. ``offset`` is the number of bytes that the session sent before the ping."""

    __slots__ = ("offset", "probe", "sent_at", "value")

    def __init__(self, value: int, offset: int, sent_at: float, probe: bool) -> None:
        self.value = value
        self.offset = offset
        self.sent_at = sent_at
        self.probe = probe


class Pacer:
    """Decides which of a session's queued frames are sent now.

    :ivar path: the estimates for the sending direction.
    :ivar resume_at: when to call :meth:`take` again even if nothing is received; ``inf`` if there is no need.
    """

    __slots__ = (
        "_burst",
        "_burst_at",
        "_confirmed",
        "_max_frame",
        "_next_value",
        "_out",
        "_outstanding",
        "_ping_credit",
        "_ping_offset",
        "_pinged_at",
        "_sent",
        "_short_credit",
        "_spacing",
        "path",
        "resume_at",
    )

    def __init__(self, out: Outbound, queue_seconds: float = QUEUE_SECONDS) -> None:
        self._out = out
        self._max_frame = out.max_frame
        # Offsets in the sent bytes: the end, the last ping, and the last ping that was answered.
        self._sent = 0
        self._ping_offset = 0
        self._confirmed = 0
        self._next_value = FIRST_PACER_PING
        self._outstanding: list[_Ping] = []
        self._ping_credit = float(_PINGS_AT_ONCE)
        self._pinged_at = 0.0
        #: How many more bytes of short streams may go first.
        self._short_credit = 2 * SHORT_BYTES
        #: The number of bytes between two pings.
        self._spacing = 65_536
        #: How many more bytes could be sent at once at the time ``_burst_at``.
        self._burst = 0.0
        self._burst_at = 0.0
        self.path = PathEstimate(queue_seconds)
        self.resume_at = inf

    @property
    def is_local(self) -> bool:
        """Whether the path has turned out to be so short that it needs no pacer."""
        return self.path.delay < LOCAL_DELAY

    def take(self, limit: int, now: float) -> list[bytes | memoryview]:
        """Take the frames that may be sent now. No frame is begun after ``limit`` bytes."""
        out = self._out
        pieces: list[bytes | memoryview] = []
        end = self._sent + limit
        unknown = self.path.delay == inf
        self.resume_at = inf
        if not unknown:
            self._refill_burst(now)
        wants_probe = now >= self.path.probe_at + (0.0 if out.ready else _IDLE_PROBE_SECONDS)
        if wants_probe and not self._outstanding:
            self._ping(pieces, now, probe=True)
        # A probe needs an empty path, so no data is added until the outstanding pings have been answered.
        draining = wants_probe and bool(self._outstanding) and not self._outstanding[0].probe
        out.queue_acks(every=True)
        self._take_short(pieces)
        while not draining:
            room = end - self._sent
            to_next_ping = self._ping_offset + self._spacing - self._sent
            if to_next_ping > 0:
                room = min(room, to_next_ping)
            elif not unknown and self._ping(pieces, now, probe=False):
                continue
            if self._outstanding and not unknown:
                room = min(room, self._confirmed + self.path.window - self._sent)
                if room > 0 and self._burst <= 0 and out.ready:
                    self.resume_at = now + max(_MIN_WAIT, (self._spacing / 2 - self._burst) / self._pace)
                    break
            if room <= 0 or not out.ready:
                break
            self._add(pieces, out.take(room))
        return pieces

    def pong_received(self, value: int, now: float) -> float | None:
        """Confirm the data before a ping and return its round-trip time, or return ``None`` for an unknown ping.

        A pong also confirms earlier pings, because Go peers may answer out of order.
        """
        for position, ping in enumerate(self._outstanding):
            if ping.value == value:
                del self._outstanding[: position + 1]
                self._confirm(ping, now)
                return max(0.0, now - ping.sent_at)
        return None

    def _confirm(self, ping: _Ping, now: float) -> None:
        path = self.path
        path.delivered(ping.offset, ping.sent_at, now, probe=ping.probe)
        pings = min(path.window_seconds / _PING_SPACING_SECONDS, float(_PINGS_AT_ONCE))
        self._spacing = int(path.window / pings)
        most = max(2 * SHORT_BYTES, self._spacing)
        self._short_credit = min(most, self._short_credit + (ping.offset - self._confirmed) // 2)
        self._confirmed = ping.offset
        # Four streams can take a turn between two pings.
        frame = self._max_frame if self.is_local else max(_MIN_FRAME, self._spacing // 4)
        self._out.max_frame = min(frame, self._max_frame)

    @property
    def _pace(self) -> float:
        """The highest rate of sending, in bytes per second."""
        return _PACE_GAIN * self.path.window / self.path.window_seconds

    def _refill_burst(self, now: float) -> None:
        """Refill the token bucket that limits bursts. The bucket is larger while no ping is outstanding."""
        most = 2.0 * self._spacing
        if self._outstanding:
            self._burst = max(self._burst, min(most, self._burst + (now - self._burst_at) * self._pace))
        else:
            self._burst = max(most, float(min(self.path.window, _IDLE_BURST)))
        self._burst_at = now

    def _take_short(self, pieces: list[bytes | memoryview]) -> None:
        """Append control frames to ``pieces``, and the data of streams that have at most ``SHORT_BYTES`` queued."""
        out = self._out
        others = out.ready
        recent = others[-_SEARCHED_STREAMS:]
        del others[-_SEARCHED_STREAMS:]
        short: list[Stream] = []
        for stream in recent:
            if stream.queued <= SHORT_BYTES and self._short_credit > 0:
                self._short_credit -= stream.queued + HEADER_SIZE
                short.append(stream)
            else:
                others.append(stream)
        out.ready = short
        self._add(pieces, out.take(_SEARCHED_STREAMS * 2 * SHORT_BYTES))
        out.ready = out.ready + others if out.ready else others

    def _add(self, pieces: list[bytes | memoryview], taken: list[bytes | memoryview]) -> None:
        size = 0
        for piece in taken:
            size += len(piece)
        self._sent += size
        self._burst = max(self._burst - size, -2.0 * self._spacing)
        pieces += taken

    def _ping(self, pieces: list[bytes | memoryview], now: float, *, probe: bool) -> bool:
        """Append a ping unless too many have been sent, and return whether a ping was appended."""
        earned = max(0.0, now - self._pinged_at) * _PINGS_PER_SECOND
        credit = min(float(_PINGS_AT_ONCE), self._ping_credit + earned)
        if credit < 1 or len(self._outstanding) >= _MAX_OUTSTANDING:
            return False
        self._ping_credit = credit - 1
        self._pinged_at = now
        value = self._next_value
        self._next_value = value + 1 if value + 1 < GO_AWAY_PING else FIRST_PACER_PING
        self._sent += HEADER_SIZE
        self._ping_offset = self._sent
        self._outstanding.append(_Ping(value, self._sent, now, probe))
        pieces.append(HEADER.pack(PING, SYN, 0, value))
        return True
