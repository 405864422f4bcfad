"""The state and flow control of one SSH channel (RFC 4254 section 5). This module does no I/O.

- The receive window is replenished as data is consumed, in steps of at least half a window. The window doubles, up to a
  limit, whenever it is used up in less than four round trips.
- Our side ends with EOF, then CLOSE, both after all queued data. A channel is over when both sides have sent CLOSE.
"""

from __future__ import annotations

import enum
import struct
from collections import deque
from typing import Final

from pico.errors import RemoteProtocolError
from pico.node.ssh.messages import PROTOCOL_ERROR, Message, number

#: The initial receive window of a channel in bytes, while memory is plentiful.
INITIAL_WINDOW: Final = 262_144

#: The maximum size of a data message from the peer, in bytes. Common clients send messages of this size.
MAX_DATA: Final = 32_768

#: The smallest maximum packet size that a peer may announce. Each message costs about the same, whatever its size.
_MIN_DATA: Final = 256

#: A window that is used up within this many round trips is too small, and grows.
_GROW_WITHIN: Final = 4

#: The largest window that a peer can grant.
_MAX_WINDOW: Final = 2**32 - 1

_DATA_HEAD: Final = struct.Struct(">II")


def check_max_data(size: int) -> None:
    """Raise :class:`RemoteProtocolError` if the maximum packet size that a peer announces is too small."""
    if size < _MIN_DATA:
        raise RemoteProtocolError(PROTOCOL_ERROR, "a channel that takes no data, or only a little at a time")


class Side(enum.Enum):
    """The state of one direction of a channel."""

    OPEN = "sends data"
    ENDING = "sends EOF after the queued data"
    ENDED = "has sent EOF"
    FINISHING = "sends EOF and CLOSE after the queued data"
    CLOSING = "sends CLOSE after the queued data"
    CLOSED = "has sent CLOSE"


class Channel:
    """The state of one SSH channel.

    :ivar id: our number for the channel, which the peer puts in its messages.
    :ivar peer_id: the peer's number for the channel, which we put in our messages; set once the channel is open.
    :ivar ours: the state of our sending side.
    :ivar peer: the state of the peer's sending side, which is ``OPEN``, ``ENDED`` or ``CLOSED``.
    :ivar queued: the number of bytes that are waiting to be sent.
    :ivar window: the size of our receive window.
    :ivar unused: the number of bytes that were received but not yet passed to :meth:`use`.
    """

    __slots__ = (
        "_credited_at",
        "_max_data",
        "_max_window",
        "_queue",
        "_receive_window",
        "_send_window",
        "id",
        "ours",
        "peer",
        "peer_id",
        "queued",
        "unused",
        "window",
    )

    def __init__(self, channel_id: int, window: int, max_window: int, now: float) -> None:
        self.id = channel_id
        self.peer_id = 0
        self.ours = Side.OPEN
        self.peer = Side.OPEN
        self.queued = 0
        self.window = min(window, max_window)
        self._receive_window = self.window
        self.unused = 0
        self._credited_at = now
        self._max_data = 0
        self._max_window = max_window
        self._queue: deque[bytes | memoryview] = deque()
        self._send_window = 0

    @property
    def over(self) -> bool:
        """Whether both sides have sent CLOSE, so that the channel's number can be reused."""
        return self.ours is Side.CLOSED and self.peer is Side.CLOSED

    def opened(self, peer_id: int, window: int, max_data: int) -> None:
        """Record the parameters with which the peer has opened or confirmed the channel."""
        check_max_data(max_data)
        self.peer_id = peer_id
        self._max_data = min(max_data, MAX_DATA)
        self._send_window = window

    # Sending

    def send(self, data: bytes) -> None:
        """Queue data, unless our side has ended."""
        if self.ours is Side.OPEN and data:
            self._queue.append(data)
            self.queued += len(data)

    def end(self) -> None:
        """Send EOF after the queued data."""
        if self.ours is Side.OPEN:
            self.ours = Side.ENDING

    def finish(self) -> None:
        """Send EOF and CLOSE after the queued data. Only the EOF tells the peer that it has all data."""
        if self.ours is Side.OPEN or self.ours is Side.ENDING:
            self.ours = Side.FINISHING
        elif self.ours is Side.ENDED:
            self.ours = Side.CLOSING

    def close(self) -> None:
        """Send CLOSE after the queued data."""
        if self.ours is not Side.CLOSED:
            self.ours = Side.CLOSING

    def reset(self) -> None:
        """Send CLOSE, and drop the queued data."""
        self._queue.clear()
        self.queued = 0
        self.close()

    def give_room(self, size: int) -> None:
        """Enlarge the send window by ``size`` bytes, as the peer's WINDOW_ADJUST message asks."""
        self._send_window += size
        if self._send_window > _MAX_WINDOW:
            raise RemoteProtocolError(PROTOCOL_ERROR, "a window is too large")

    def take(self) -> tuple[Message, bytes] | None:
        """Remove and return the next message to send; ``None`` if there is none or the send window is exhausted."""
        if self.queued:
            size = min(self.queued, self._send_window, self._max_data)
            if not size:
                return None
            self._send_window -= size
            return Message.CHANNEL_DATA, _DATA_HEAD.pack(self.peer_id, size) + self._take_data(size)
        if self.ours is Side.ENDING:
            self.ours = Side.ENDED
            return Message.CHANNEL_EOF, number(self.peer_id)
        if self.ours is Side.FINISHING:
            self.ours = Side.CLOSING
            return Message.CHANNEL_EOF, number(self.peer_id)
        if self.ours is Side.CLOSING:
            self.ours = Side.CLOSED
            return Message.CHANNEL_CLOSE, number(self.peer_id)
        return None

    def _take_data(self, size: int) -> bytes:
        self.queued -= size
        queue = self._queue
        taken: list[bytes | memoryview] = []
        while size:
            data = queue.popleft()
            if len(data) > size:
                view = memoryview(data)
                queue.appendleft(view[size:])
                data = view[:size]
            taken.append(data)
            size -= len(data)
        return b"".join(taken)

    # Receiving

    def receive(self, size: int) -> None:
        """Account for received data, which counts as unconsumed until it is passed to :meth:`use`."""
        if self.peer is not Side.OPEN:
            raise RemoteProtocolError(PROTOCOL_ERROR, "data after the end of a channel")
        if size > self._receive_window or size > MAX_DATA:
            raise RemoteProtocolError(PROTOCOL_ERROR, "more data than the window allows")
        self._receive_window -= size
        self.unused += size

    def use(self, size: int, now: float, round_trip: float, *, affordable: int) -> int:
        """Record that ``size`` bytes were consumed, and return the window credit to send to the peer now, if any.

        :param round_trip: the shortest measured round-trip time to the peer, in seconds.
        :param affordable: the size to which the window may grow now.
        """
        self.unused -= size
        credit = self.window - self.unused - self._receive_window
        if 2 * credit < self.window or self.peer is not Side.OPEN or self.ours is Side.CLOSED:
            return 0
        if (now - self._credited_at) * self.window < _GROW_WITHIN * round_trip * credit:
            larger = max(min(2 * self.window, affordable, self._max_window), self.window)
            credit += larger - self.window
            self.window = larger
        self._credited_at = now
        self._receive_window += credit
        return credit
