"""Graceful shutdown of a tunnel session: send GOAWAY, wait for its streams to end, then close it.

A Pico node retries a stream that was refused after GOAWAY. A Piko server instead fails that request, and also the first
request for which it tries to open a stream after receiving GOAWAY. A session with a Piko server is therefore closed
without GOAWAY as soon as it is idle. If it does not become idle soon, GOAWAY is sent, and the streams that the server
has already opened are accepted.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from math import inf
from typing import Protocol

#: The minimum seconds for which a session stays open after GOAWAY if its round-trip time is unknown. A stream that the
#: peer opened before it received the GOAWAY can then still be refused unread, so that its request can be retried.
LINGER = 1.0
#: If the round-trip time is known, the session lingers for this many round trips, between ``LEAST_LINGER`` and
#: ``LINGER``.
LINGER_ROUND_TRIPS = 8
LEAST_LINGER = 0.25

#: Seconds that the peer has to show that it has received the GOAWAY. A busy or suspended process may take long.
CONFIRMATION = 10.0

#: Seconds to wait for a moment without streams before GOAWAY, if the peer does not retry.
IDLE_WAIT = 2.0

#: Seconds between two checks of how many streams are left.
DRAIN_CHECK_INTERVAL = 0.1

#: Seconds for an orderly close; then the connection is aborted.
CLOSING = 2.0


class DrainableSession(Protocol):
    """The part of :class:`pico.tunnel.session.TunnelSession` that is needed here."""

    @property
    def streams(self) -> int: ...
    @property
    def rtt(self) -> float | None: ...
    @property
    def go_away_received(self) -> bool: ...
    def go_away(self, *, refuse: bool) -> None: ...
    def close(self) -> None: ...
    def abort(self) -> None: ...


class Timer(Protocol):
    """A delayed call."""

    def cancel(self) -> object: ...


class Clock(Protocol):
    """The interface for scheduling delayed calls, which Twisted's reactor or an adapter for the asyncio event loop
    provides.
    """

    def seconds(self) -> float: ...
    def callLater(self, delay: float, call: Callable[[], object], /) -> Timer: ...


class _State(enum.Enum):
    SERVING = "the drain has not started"
    WAITING = "the session is closed at the first moment without streams"
    DRAINING = "GOAWAY has been sent; streams end"
    CLOSED = "the session is closed or closing"


class SessionDrain:
    """Drains one session. The owner must call :meth:`closed` when the session has closed, and may do so reentrantly."""

    def __init__(
        self,
        session: DrainableSession,
        *,
        clock: Clock,
        grace: float,
        peer_retries: bool = True,
        is_shared: bool = False,
    ) -> None:
        """:param grace: seconds that streams have to end; may be infinite.
        :param peer_retries: whether the peer sends refused requests elsewhere.
        :param is_shared: whether the session carries the tunnels of endpoints, each of which sends its own GOAWAY.
        """
        self._idle_wait = 0.0 if peer_retries else IDLE_WAIT
        if is_shared:
            self._idle_wait = inf
        self._session = session
        self._clock = clock
        self._grace = grace
        self._peer_retries = peer_retries
        rtt = session.rtt
        self._linger = LINGER if rtt is None else min(LINGER, max(LEAST_LINGER, rtt * LINGER_ROUND_TRIPS))
        self._confirmation_end = 0.0
        self._idle_end = 0.0
        self._linger_end = 0.0
        self._grace_end = 0.0
        self._state = _State.SERVING
        self._timer: Timer | None = None

    def start(self, after: float = 0.0) -> None:
        """Start draining after a delay of ``after`` seconds."""
        if after:
            self._call_in(after, self._begin)
        else:
            self._begin()

    def shorten(self, grace: float) -> None:
        """Start draining now if necessary, and end the grace period within ``grace`` seconds."""
        if self._state is _State.SERVING:
            self._begin()
        if self._state is not _State.CLOSED:
            self._grace_end = min(self._grace_end, self._clock.seconds() + grace)
            self._check()

    def closed(self) -> None:
        """Record that the session has closed, and cancel the timer."""
        self._state = _State.CLOSED
        self._stop_timer()

    def _begin(self) -> None:
        self._state = _State.WAITING
        now = self._clock.seconds()
        self._grace_end = now + self._grace
        self._idle_end = now + self._idle_wait
        self._check()

    def _check(self) -> None:
        self._stop_timer()
        if self._state is _State.CLOSED:
            return
        now = self._clock.seconds()
        if self._state is _State.WAITING and now >= min(self._idle_end, self._grace_end):
            self._state = _State.DRAINING
            self._confirmation_end = now + CONFIRMATION
            self._linger_end = now + self._linger
            self._session.go_away(refuse=self._peer_retries)
            self._check()
            return
        if self._state is _State.DRAINING and not self._session.go_away_received and now < self._confirmation_end:
            self._linger_end = max(self._linger_end, now + LEAST_LINGER)
        end = self._grace_end if self._session.streams else min(self._linger_end, self._grace_end)
        if now < end:
            self._call_in(DRAIN_CHECK_INTERVAL, self._check)
        else:
            self._state = _State.CLOSED
            self._call_in(CLOSING, self._session.abort)
            self._session.close()

    def _call_in(self, seconds: float, call: Callable[[], None]) -> None:
        def due() -> None:
            self._timer = None
            call()

        self._timer = self._clock.callLater(seconds, due)

    def _stop_timer(self) -> None:
        timer = self._timer
        self._timer = None
        if timer is not None:
            timer.cancel()
