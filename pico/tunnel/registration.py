"""The tunnel of one endpoint inside a connection that an agent shares among its endpoints.

The agent opens a stream on the shared connection, and sends an ordinary request for a tunnel in it. That stream then
carries a tunnel without streams of its own: only its notices, its GOAWAY and its end. The node opens the endpoint's
streams on the shared connection itself, tagged with the ID of the registration's stream, so one pacer sees them all.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final, cast

import attrs
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IProtocol, IReactorTime
from twisted.python.failure import Failure

from pico.errors import TunnelError
from pico.net.deadlines import Deadlines
from pico.net.turn import Turn
from pico.tunnel.errors import StreamRefused
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.yamux.session import Role
from pico.wire.yamux.stream import State

#: The maximum number of registrations on one connection. Further endpoints get tunnels of their own.
MAX_REGISTRATIONS: Final = 1000

#: A registration sends no pings, because the shared connection does. The timeout only limits how long closing may take.
_SETTINGS: Final = TunnelSettings(keepalive_interval=0.0, keepalive_timeout=30.0)


def settings_for_sharing(settings: TunnelSettings, role: Role) -> TunnelSettings:
    """Return the settings of a shared connection.

    Each endpoint has the limits on streams for itself. The queue is half as long as usual, because one endpoint's
    downloads now delay the responses of all others.
    """
    limits = replace(
        settings.limits,
        max_streams=2**30,
        max_unaccepted=10 * MAX_REGISTRATIONS,
        max_queue_seconds=settings.limits.max_queue_seconds / 2,
    )
    if role is Role.CLIENT:
        limits = replace(limits, max_unacked=MAX_REGISTRATIONS)
    return attrs.evolve(settings, limits=limits)


class Registration(TunnelSession):
    """A tunnel whose streams and pings are those of a shared connection.

    :ivar connection: the shared connection.
    """

    __slots__ = ("_accept", "_group", "_max_streams", "_refuses", "connection")

    def __init__(
        self,
        role: Role,
        stream: TunnelStream,
        *,
        clock: IReactorTime,
        turn: Turn,
        on_stream: Callable[[TunnelStream], None] | None,
        on_going_away: Callable[[], None],
        on_closed: Callable[[Failure], None],
        max_streams: int,
        timers: Deadlines | None = None,
    ) -> None:
        """:param stream: the stream of the shared connection in which the tunnel was requested.
        :param max_streams: the maximum number of the endpoint's streams.
        """
        super().__init__(
            role,
            clock=clock,
            turn=turn,
            settings=_SETTINGS,
            on_stream=None,
            on_going_away=on_going_away,
            on_closed=on_closed,
            timers=timers,
        )
        self.connection = cast(TunnelSession, stream.session)
        self._accept = on_stream
        self._group = self.connection.claim_group(stream.id, self._stream_opened)
        self._max_streams = max_streams
        self._refuses = False
        if self._group.streams:
            turn.at_end(self._accept_waiting)

    def _accept_waiting(self) -> None:
        for core in list(self._group.streams):
            stream = cast("TunnelStream | None", core.owner)
            if stream is not None and stream.session is not self:
                self._stream_opened(stream)

    def _stream_opened(self, stream: TunnelStream) -> None:
        """Serve or refuse a stream that the node has opened for this registration."""
        if self._accept is None or self._refuses or not self.open or self.streams > self._max_streams:
            stream.abortConnection()
            return
        stream.session = self
        self._accept(stream)

    def open_stream(self) -> TunnelStream:
        if not self.open or self.peer_leaves:
            raise TunnelError("the tunnel takes no new streams")
        if self.streams >= self._max_streams:
            raise TunnelError("the tunnel has too many streams")
        stream = self.connection.open_in_group(self._group)
        stream.session = self
        return stream

    def go_away(self, *, refuse: bool = True) -> None:
        self._refuses = refuse
        super().go_away(refuse=refuse)

    def connectionLost(self, reason: Failure) -> None:
        was_leaving = self.peer_leaves
        super().connectionLost(self.connection.reason or reason)
        self._accept = None
        for core in list(self._group.streams):
            stream = cast("TunnelStream | None", core.owner)
            if stream is not None:
                # As in a tunnel of its own, an agent accepts no stream after its GOAWAY.
                is_refused = was_leaving and not core.acked and core.state is not State.HALF_CLOSED_LOCAL
                stream.abort_because(Failure(StreamRefused() if is_refused else ConnectionLost("the tunnel is gone")))
        self.connection.drop_group(self._group)

    def protocols(self) -> list[IProtocol]:
        streams = [cast("TunnelStream | None", core.owner) for core in self._group.streams]
        return [stream.protocol for stream in streams if stream is not None and stream.protocol is not None]

    @property
    def streams(self) -> int:
        return 0 if self.closed else len(self._group.streams)

    @property
    def bytes_received(self) -> int:
        return self._group.received

    @property
    def bytes_sent(self) -> int:
        return self._group.sent

    @property
    def rtt(self) -> float | None:
        return self.connection.rtt

    @property
    def ids_left(self) -> int:
        return self.connection.ids_left

    def peak_rates(self) -> tuple[float, float]:
        return self.connection.peak_rates()

    def probe(self) -> None:
        self.connection.probe()

    def is_stalled(self, awaits_response: Callable[[], bool]) -> bool:
        return self.connection.is_stalled(awaits_response)
