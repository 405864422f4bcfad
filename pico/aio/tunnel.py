"""A tunnel to a node: a yamux session in a WebSocket, as an asyncio protocol."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from math import inf
from typing import cast

from pico.aio.transport import StreamHost, StreamTransport
from pico.base.names import CLIENTS, NO_REQUESTS
from pico.base.notifier import Notifier
from pico.config.addresses import NodeURL
from pico.dialing.core import NoticeFilter
from pico.net.congestion import prefer_bbr, rely_on_pings, round_trip_of
from pico.tunnel.handshake import Accepted, shown
from pico.wire.events import Failed
from pico.wire.keepalive import Action, KeepAlive
from pico.wire.websocket.connection import GOING_AWAY, Bytes, ByteStream, Notice, Side, no_masks
from pico.wire.yamux import stream as yamux
from pico.wire.yamux.session import Role, YamuxSession

_log = logging.getLogger("pico")

#: Approximate size of one write to the connection, in bytes.
FLUSH_SIZE = 65_536


class AsyncioTunnel(asyncio.Protocol, StreamHost):
    """A connected tunnel. It is a :class:`pico.tunnel.drain.DrainableSession`.

    :ivar accepted: the node's handshake response, with its ID and capabilities.
    :ivar leaving: set when the node opens no more streams, and when the tunnel is lost.
    :ivar ended: set when the tunnel is lost; ``lost`` then holds the reason.
    :ivar closed: set once the connection is gone.
    :ivar is_protected: whether the node has said that only agents with access rules may serve the endpoint.
    :ivar on_protected: called when the node reports that the endpoint is protected.
    :ivar handlers: the function to call for each notice that is not meant for the log.
    :ivar url: the URL of the node.
    """

    def __init__(
        self,
        accepted: Accepted,
        url: NodeURL,
        on_stream: Callable[[StreamTransport], None],
        keepalive: tuple[float, float],
        notices: NoticeFilter,
        *,
        pacing: bool = True,
        bbr: bool = True,
    ) -> None:
        """:param keepalive: the seconds of silence before a ping is sent, and the seconds to wait for its answer.
        :param pacing: whether to limit the data in flight; see :mod:`pico.wire.yamux.pacer`.
        :param bbr: whether to ask for BBR; see :mod:`pico.net.congestion`.
        """
        self._bbr = bbr
        self._flush_due = False
        self._keepalive = KeepAlive(*keepalive)
        self._ping_interval = keepalive[0]
        self._notices = notices
        self._on_stream = on_stream
        self._pace_timer: asyncio.TimerHandle | None = None
        self._paused = False
        self._timer: asyncio.TimerHandle | None = None
        self._websocket = ByteStream(Side.CLIENT, masks=no_masks if url.is_private else os.urandom)
        self.accepted = accepted
        self.closed = asyncio.Event()
        self.core = YamuxSession(Role.CLIENT, pacing=pacing)
        self.ended = asyncio.Event()
        self.handlers: dict[str, Callable[[], None]] = {}
        self.is_protected = False
        self.leaving = asyncio.Event()
        self.loop = asyncio.get_running_loop()
        self.lost: str | None = None
        self.became_protected: Notifier[[]] = Notifier()
        self.url = url.text

    @property
    def streams(self) -> int:
        """The number of open streams."""
        return len(self.core.streams)

    @property
    def rtt(self) -> float | None:
        """The round-trip time in seconds, once measured."""
        return self.core.rtt

    @property
    def go_away_received(self) -> bool:
        """Whether the node has read our GOAWAY, and the streams that it opened before have arrived."""
        return self.core.go_away_received

    def go_away(self, *, refuse: bool) -> None:
        """Tell the node to open no more streams."""
        self.core.go_away(refuse=refuse, confirm=True)
        self.flush_soon()

    def notify(self, text: bytes) -> None:
        """Send a short text message to the node."""
        if self.lost is None:
            self._transport.write(self._websocket.notify(text))

    def close(self) -> None:
        """Send what is queued, then close. Open streams are lost."""
        self._end("it was closed")
        # With TLS, Python 3.11.2 cannot abort what was closed twice.
        if not self._transport.is_closing():
            self._transport.close()

    def abort(self) -> None:
        """Drop the connection."""
        self._transport.abort()

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._bbr:
            prefer_bbr(transport.get_extra_info("socket"))
        rely_on_pings(transport.get_extra_info("socket"), self._ping_interval)
        self._keepalive.received(self.loop.time())
        self._set_timer()

    def data_received(self, data: bytes) -> None:
        now = self.loop.time()
        self._keepalive.received(now)
        for part in self._websocket.receive_data(data):
            if isinstance(part, Bytes):
                for event in self.core.receive_data(part.data, now):
                    self._handle(event)
            elif isinstance(part, Notice):
                notice = part.text.decode("utf-8", "replace")
                if notice.startswith(NO_REQUESTS):
                    self.is_protected = True
                    self.became_protected.notify()
                elif notice in self.handlers:
                    self.handlers[notice]()
                elif self._notices.is_new("", notice):
                    _log.info("the node says: %s", shown(notice))
            else:
                self._end("the node closed the tunnel")
                self._transport.close()
        replies = self._websocket.data_to_send()
        if replies:
            self._transport.write(replies)
        if self.core.wants_to_send:
            self.flush_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        for timer in (self._timer, self._pace_timer):
            if timer is not None:
                timer.cancel()
        self._end(str(exc) if exc is not None else "the node closed the tunnel")
        self.closed.set()

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        self._flush()

    # StreamHost

    def flush_soon(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            self.loop.call_soon(self._flush)

    def _flush(self, *, paced: bool = True) -> None:
        self._flush_due = False
        if self.lost is not None:
            return
        now = self.loop.time() if paced and self.core.pacer is not None else None
        while not self._paused:
            pieces = self.core.pieces_to_send(FLUSH_SIZE, now)
            if not pieces:
                break
            self._transport.write(b"".join(self._websocket.send_pieces(pieces)))
        pacer = self.core.pacer
        if pacer is not None and pacer.resume_at != inf and paced and not self._paused and self._pace_timer is None:
            self._pace_timer = self.loop.call_at(pacer.resume_at, self._resume_pacing)
        for event in self.core.take_sent():
            stream = cast(StreamTransport, event.stream.owner)
            if isinstance(event, yamux.FinishSent):
                stream.finish_sent()
            else:
                stream.queue_drained()

    def _resume_pacing(self) -> None:
        self._pace_timer = None
        self._flush()

    def _handle(self, event: yamux.Event) -> None:
        if isinstance(event, yamux.DataReceived):
            _owner(event.stream).data_received(event.data)
        elif isinstance(event, yamux.StreamOpened):
            extra = {name: self._transport.get_extra_info(name) for name in ("peername", "sockname")}
            stream = event.stream.owner = StreamTransport(self, event.stream, extra)
            if CLIENTS in self.accepted.capabilities:
                stream.read_preamble(self._on_stream)
            else:
                self._on_stream(stream)
        elif isinstance(event, yamux.StreamFinished):
            _owner(event.stream).peer_finished()
        elif isinstance(event, yamux.YamuxStreamReset):
            _owner(event.stream).connection_lost(ConnectionResetError("the client closed the connection"))
        elif isinstance(event, yamux.GoAwayReceived):
            self.leaving.set()
        elif isinstance(event, Failed):
            self._end(event.error.reason)
            self._transport.close()

    def _end(self, reason: str) -> None:
        if self.lost is not None:
            return
        self._flush(paced=False)
        self.lost = reason
        self.leaving.set()
        self.ended.set()
        for stream in list(self.core.streams.values()):
            if stream.owner is not None:
                _owner(stream).connection_lost(ConnectionResetError("the tunnel is gone"))
        self.core.receive_eof()
        closing = self._websocket.close(GOING_AWAY)
        if closing:
            self._transport.write(closing)

    def _set_timer(self) -> None:
        due = self._keepalive.next_deadline()
        if due is not None:
            self._timer = self.loop.call_at(due, self._timed)

    def _recent_round_trip(self) -> float:
        return max(self.core.latest_rtt, round_trip_of(self._transport.get_extra_info("socket")))

    def _timed(self) -> None:
        now = self.loop.time()
        action = self._keepalive.handle_timer(now)
        if action is Action.DEAD and not self._keepalive.extend(now, self._recent_round_trip()):
            self._end("the node does not respond")
            self.abort()
            return
        if action is Action.PING:
            self.core.ping(now)
            self.flush_soon()
        self._set_timer()


def _owner(stream: yamux.Stream) -> StreamTransport:
    return cast(StreamTransport, stream.owner)
