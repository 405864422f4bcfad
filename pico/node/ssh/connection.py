"""The ``ssh-connection`` service: channels in both directions, and global requests (RFC 4254).

This replaces Conch's implementation, which replenishes windows before data is consumed, answers global requests
immediately, and logs every channel.
"""

from __future__ import annotations

from abc import ABCMeta, abstractmethod
from collections.abc import Callable, Sequence
from math import inf
from typing import Final, TypeVar

import attrs
from twisted.python.failure import Failure

from pico.errors import PicoError, RemoteProtocolError
from pico.net.deadlines import Deadlines
from pico.node.ssh.channel import INITIAL_WINDOW, MAX_DATA, Channel, Side, check_max_data
from pico.node.ssh.messages import PROTOCOL_ERROR, Fields, Message, OpenFailure, number, string

#: The maximum number of bytes that are sent to a client in one reactor iteration.
_BURST: Final = 262_144

#: The maximum number of a client's unanswered global requests. Clients send one for each port, and for keepalives.
_MAX_REQUESTS: Final = 64

#: The window of a new channel when the budget is used up. The limits on connections bound the sum of these.
_MIN_WINDOW: Final = 16_384

#: A window grows to at most this fraction of the free budget, which leaves room for later channels.
_GROWTH_SHARE: Final = 1 / 8

_CLOSING: Final = (Side.FINISHING, Side.CLOSING, Side.CLOSED)

#: The global request that is used as a ping. Every client answers it, most with a failure.
_PING: Final = string(b"keepalive@openssh.com") + b"\1"


class ChannelRefused(PicoError):
    """A channel could not be opened, because the client or the node refused it. The text gives the reason."""

    def __init__(self, reason: str, code: int = OpenFailure.PROHIBITED) -> None:
        super().__init__(reason)
        self.code = code


class ChannelUser(metaclass=ABCMeta):
    """Receives the events of one channel. It gets no more data once it has closed or reset the channel.

    :ivar channel: the channel's state.
    """

    channel: Channel

    @abstractmethod
    def data_received(self, data: bytes) -> None:
        """Handle or buffer received data, and call :meth:`Connection.used` once the data has been consumed."""

    @abstractmethod
    def ended(self) -> None:
        """Called when the client has sent EOF."""

    @abstractmethod
    def closed(self, reason: Failure | None) -> None:
        """Called when the client has closed the channel (``reason`` is ``None``), or the connection is lost.

        Buffered data may still be consumed if the client had sent EOF.
        """

    def request_received(self, request: bytes, fields: Fields) -> bool:
        """Called for an SSH channel request, such as ``exec`` or ``shell``. Return whether it is granted; by default it
        is not.
        """
        return False

    @abstractmethod
    def data_sent(self) -> None:
        """Called when some of the channel's queued data has been sent."""


_User = TypeVar("_User", bound=ChannelUser)


class OwnChannelUser(ChannelUser):
    """Receives the events of a channel that the node opens, rather than the client."""

    @abstractmethod
    def opened(self) -> None:
        """Called when the client has confirmed the channel."""

    @abstractmethod
    def refused(self, error: ChannelRefused) -> None:
        """Called when the client has refused the channel. No further calls follow."""


class PacketTransport(metaclass=ABCMeta):
    """The encrypted SSH transport over which a :class:`Connection` sends its messages."""

    @property
    @abstractmethod
    def ready(self) -> bool:
        """Whether data may be sent now. It may not during a key exchange, or while the client is not reading."""

    @abstractmethod
    def send(self, message: int, payload: bytes) -> None:
        """Send a message at the end of this reactor iteration."""

    @abstractmethod
    def flush(self) -> None:
        """Send messages now."""


@attrs.define(eq=False)
class WindowBudget:
    """Bounds the sum of some receive windows. SSH cannot take a window back, so each counts in full until its channel
    is gone, and whatever a client may send can be held.

    :ivar granted: the sum in bytes.
    """

    limit: int
    granted: int = 0

    @property
    def free(self) -> int:
        return max(self.limit - self.granted, 0)


class Reply:
    """The answer to a global request, which may come later. Answers are sent in the order of the requests."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.message: tuple[Message, bytes] | None = None

    def accept(self, data: bytes = b"") -> None:
        self._settle(Message.REQUEST_SUCCESS, data)

    def refuse(self) -> None:
        self._settle(Message.REQUEST_FAILURE, b"")

    def _settle(self, message: Message, data: bytes) -> None:
        if self.message is None:
            self.message = message, data
            self._connection.send_replies()


class ChannelRequest:
    """A client's request for a channel, which is answered once: now or later.

    :ivar fields: the rest of the message, which depends on the kind of channel.
    """

    def __init__(self, connection: Connection, fields: Fields) -> None:
        self._connection = connection
        self.kind = fields.string()
        self.peer_id = fields.number()
        self.window = fields.number()
        self.max_data = fields.number()
        self.fields = fields
        check_max_data(self.max_data)

    def accept(self, make_user: Callable[[Connection, Channel], _User]) -> _User:
        """Confirm the channel, and return its new handler."""
        return self._connection.accept(self, make_user)

    def refuse(self, error: ChannelRefused) -> None:
        self._connection.refuse(self, error)


class ConnectionUser(metaclass=ABCMeta):
    """Handles the channel openings and global requests of a client."""

    @abstractmethod
    def channel_requested(self, request: ChannelRequest) -> None:
        """Accept or refuse a channel that the client wants to open, now or later.

        :raises ChannelRefused: the client may not open such a channel.
        """

    @abstractmethod
    def global_request(self, request: bytes, fields: Fields, reply: Reply) -> None:
        """Called for an SSH global request, such as ``tcpip-forward``. The implementation must accept or refuse
        ``reply``, now or later.
        """


class _NoUser(ConnectionUser):
    """Replaces the user of a lost connection, so that the two form no reference cycle."""

    def channel_requested(self, request: ChannelRequest) -> None:
        raise ChannelRefused("the connection was lost", OpenFailure.CONNECT_FAILED)

    def global_request(self, request: bytes, fields: Fields, reply: Reply) -> None:
        reply.refuse()


class Connection:
    """Multiplexes the channels of one SSH client.

    :ivar round_trip: the shortest measured round-trip time to the client, in seconds; 0 if unknown.
    """

    def __init__(
        self,
        transport: PacketTransport,
        user: ConnectionUser,
        budgets: Sequence[WindowBudget],
        deadlines: Deadlines,
        *,
        max_channels: int,
        max_window: int,
    ) -> None:
        """:param budgets: each counts the windows of this client's channels."""
        self._transport = transport
        self._user = user
        self._budgets = budgets
        self._clock = deadlines.clock
        self._turn = deadlines.turn
        self._max_channels = max_channels
        self._max_window = max_window
        self._channels: dict[int, ChannelUser] = {}
        #: Channels that the client has not confirmed yet.
        self._opening: dict[int, OwnChannelUser] = {}
        #: The client's requests for channels that have no answer yet. They count as channels.
        self._requested: set[ChannelRequest] = set()
        self._lost = False
        self._next_id = 0
        #: Channels that may have something to send, the next one first.
        self._busy: dict[ChannelUser, None] = {}
        self._flush_due = False
        self._replies: list[Reply] = []
        #: When each unanswered ping was sent, and what to call after its answer.
        self._pings: list[tuple[float, Callable[[], None]]] = []
        self.round_trip = 0.0

    @property
    def channels(self) -> int:
        """The number of channels."""
        return len(self._channels)

    @property
    def is_sending(self) -> bool:
        """Whether a channel that has ended on this side still has data for the client."""
        return any(user.channel.queued and user.channel.ours in _CLOSING for user in self._channels.values())

    @property
    def unanswered(self) -> float:
        """When the oldest ping without an answer was sent; infinity if there is none."""
        return self._pings[0][0] if self._pings else inf

    # For the users of channels

    def open(self, kind: bytes, data: bytes, make_user: Callable[[Channel], OwnChannelUser]) -> None:
        """Ask the client for a channel.

        :raises ChannelRefused: there are too many, or the client is gone.
        """
        if self._lost:
            raise ChannelRefused("the connection was lost", OpenFailure.CONNECT_FAILED)
        self._check_room()
        channel = self._make_channel()
        self._channels[channel.id] = self._opening[channel.id] = make_user(channel)
        details = string(kind) + number(channel.id) + number(channel.window) + number(MAX_DATA) + data
        self._transport.send(Message.CHANNEL_OPEN, details)

    def accept(self, request: ChannelRequest, make_user: Callable[[Connection, Channel], _User]) -> _User:
        """Confirm a channel that the client has asked for."""
        self._requested.remove(request)
        channel = self._make_channel()
        channel.opened(request.peer_id, request.window, request.max_data)
        details = number(request.peer_id) + number(channel.id) + number(channel.window) + number(MAX_DATA)
        self._transport.send(Message.CHANNEL_OPEN_CONFIRMATION, details)
        user = self._channels[channel.id] = make_user(self, channel)
        return user

    def refuse(self, request: ChannelRequest, error: ChannelRefused) -> None:
        """Tell the client why it does not get a channel."""
        self._requested.discard(request)
        details = number(request.peer_id) + number(error.code) + string(str(error)) + string(b"en")
        self._transport.send(Message.CHANNEL_OPEN_FAILURE, details)

    def send_soon(self, user: ChannelUser) -> None:
        """Send a channel's queued data at the end of this reactor iteration."""
        if self._lost or user.channel.id in self._opening:
            return  # later, once it is open
        self._busy[user] = None
        self._flush_soon()

    def used(self, channel: Channel, size: int) -> None:
        """Record that ``size`` bytes of a channel were consumed or dropped, so that the client may send more."""
        if self._lost:
            channel.unused -= size
            self._forget_if_read(channel)
            return
        before = channel.window
        affordable = int(min(each.free for each in self._budgets) * _GROWTH_SHARE)
        credit = channel.use(size, self._clock.seconds(), self.round_trip, affordable=affordable)
        self._count_granted(channel.window - before)
        if credit:
            self._transport.send(Message.CHANNEL_WINDOW_ADJUST, number(channel.peer_id) + number(credit))
        elif channel.over:
            self._forget_if_read(channel)

    def request(self, channel: Channel, request: bytes, data: bytes = b"") -> None:
        """Send an ``SSH_MSG_CHANNEL_REQUEST`` of the type ``request`` that asks for no reply."""
        self._transport.send(Message.CHANNEL_REQUEST, number(channel.peer_id) + string(request) + b"\0" + data)

    def ping(self, answered: Callable[[], None] = lambda: None) -> None:
        """Ping the client, and call ``answered`` on its reply, by which time all its earlier messages have arrived."""
        if self._lost:
            return
        self._pings.append((self._clock.seconds(), answered))
        self._transport.send(Message.GLOBAL_REQUEST, _PING)

    def send_replies(self) -> None:
        """Send the replies to the client's SSH global requests in request order, stopping at the first request that has
        not been accepted or refused yet.
        """
        while self._replies and (message := self._replies[0].message) is not None:
            del self._replies[0]
            self._transport.send(*message)

    def resume(self) -> None:
        """Resume sending, because the transport is ready again."""
        if self._busy:
            self._flush_soon()

    def lost(self, reason: Failure) -> None:
        """Close all channels after the connection was lost. Buffered data counts toward the limits until consumed."""
        self._lost = True
        self._user = _NoUser()
        self._busy.clear()
        self._pings.clear()
        self._replies.clear()
        self._requested.clear()
        for user in list(self._channels.values()):
            opening = self._opening.pop(user.channel.id, None)
            if opening is not None:
                opening.refused(ChannelRefused("the connection was lost", OpenFailure.CONNECT_FAILED))
            else:
                user.closed(reason)
            self._forget_if_read(user.channel)

    # Messages

    def receive(self, message: int, payload: bytes) -> bool:
        """Handle a message; return whether it is known.

        :raises RemoteProtocolError: the client violates the protocol.
        """
        handler = _HANDLERS.get(message)
        if handler is None:
            return False
        handler(self, Fields(payload))
        return True

    def _global_request(self, fields: Fields) -> None:
        request = fields.string()
        wants_reply = fields.flag()
        reply = Reply(self)
        if wants_reply:
            if len(self._replies) >= _MAX_REQUESTS:
                raise RemoteProtocolError(PROTOCOL_ERROR, "too many requests at a time")
            self._replies.append(reply)
        self._user.global_request(request, fields, reply)

    def _request_answered(self, fields: Fields) -> None:
        if not self._pings:
            raise RemoteProtocolError(PROTOCOL_ERROR, "an answer without a request")
        sent, answered = self._pings.pop(0)
        taken = self._clock.seconds() - sent
        self.round_trip = min(self.round_trip or taken, taken)
        answered()

    def _open_requested(self, fields: Fields) -> None:
        request = ChannelRequest(self, fields)
        try:
            self._check_room()
            self._requested.add(request)
            self._user.channel_requested(request)
        except ChannelRefused as error:
            self.refuse(request, error)

    def _open_confirmed(self, fields: Fields) -> None:
        user = self._take_opening(fields)
        user.channel.opened(fields.number(), fields.number(), fields.number())
        user.opened()
        self.send_soon(user)

    def _open_failed(self, fields: Fields) -> None:
        user = self._take_opening(fields)
        self._forget_if_read(user.channel)
        code = fields.number()
        reason = fields.text()
        user.refused(ChannelRefused(reason, code))

    def _take_opening(self, fields: Fields) -> OwnChannelUser:
        user = self._opening.pop(fields.number(), None)
        if user is None:
            raise RemoteProtocolError(PROTOCOL_ERROR, "an answer for a channel that was not asked for")
        return user

    def _window_adjusted(self, fields: Fields) -> None:
        user = self._find(fields)
        user.channel.give_room(fields.number())
        if user.channel.queued:
            self.send_soon(user)

    def _data_received(self, fields: Fields) -> None:
        self._receive_data(self._find(fields), fields)

    def _extended_data_received(self, fields: Fields) -> None:
        user = self._find(fields)
        fields.number()  # what kind of data it is
        self._receive_data(user, fields)

    def _receive_data(self, user: ChannelUser, fields: Fields) -> None:
        data = fields.string()
        user.channel.receive(len(data))
        if user.channel.ours in _CLOSING:
            self.used(user.channel, len(data))
            return
        user.data_received(data)

    def _ended(self, fields: Fields) -> None:
        user = self._find(fields)
        if user.channel.peer is Side.OPEN:
            user.channel.peer = Side.ENDED
            if user.channel.ours not in _CLOSING:
                user.ended()

    def _closed(self, fields: Fields) -> None:
        user = self._find(fields)
        channel = user.channel
        if channel.peer is not Side.CLOSED:
            user.closed(None)
            channel.peer = Side.CLOSED
            channel.reset()
            self.send_soon(user)

    def _channel_requested(self, fields: Fields) -> None:
        user = self._find(fields)
        request = fields.string()
        wants_reply = fields.flag()
        granted = user.request_received(request, fields)
        if wants_reply:
            message = Message.CHANNEL_SUCCESS if granted else Message.CHANNEL_FAILURE
            self._transport.send(message, number(user.channel.peer_id))

    def _request_settled(self, fields: Fields) -> None:
        """Treat a reply to a channel request as a protocol error, because the node never asks for such replies."""
        raise RemoteProtocolError(PROTOCOL_ERROR, "an answer without a request")

    def _find(self, fields: Fields) -> ChannelUser:
        channel_id = fields.number()
        user = self._channels.get(channel_id)
        if user is None or channel_id in self._opening:
            raise RemoteProtocolError(PROTOCOL_ERROR, "a message for a channel that is not open")
        return user

    # Internal

    def _forget_if_read(self, channel: Channel) -> None:
        """Release a channel that has ended, unless some of its received data is still unconsumed."""
        if not channel.unused and self._channels.pop(channel.id, None) is not None:
            self._count_granted(-channel.window)

    def _count_granted(self, size: int) -> None:
        for budget in self._budgets:
            budget.granted += size

    def _check_room(self) -> None:
        if len(self._channels) + len(self._requested) >= self._max_channels:
            raise ChannelRefused(f"more than {self._max_channels} channels at a time", OpenFailure.SHORTAGE)

    def _make_channel(self) -> Channel:
        while self._next_id in self._channels:
            self._next_id += 1
        free_part = min(each.free / each.limit for each in self._budgets)
        window = max(int(INITIAL_WINDOW * free_part), _MIN_WINDOW)
        channel = Channel(self._next_id, window, self._max_window, self._clock.seconds())
        self._count_granted(channel.window)
        self._next_id = (self._next_id + 1) % 2**31
        return channel

    def _flush_soon(self) -> None:
        if not self._flush_due:
            self._flush_due = True
            self._turn.at_end(self._flush)

    def _flush(self) -> None:
        """Send queued messages, one from each channel in round-robin order, up to the limit for one iteration."""
        self._flush_due = False
        sent = 0
        while self._busy and self._transport.ready and sent < _BURST:
            user = next(iter(self._busy))
            del self._busy[user]
            message = user.channel.take()
            if message is not None:
                self._transport.send(*message)
                sent += len(message[1])
                self._busy[user] = None
                user.data_sent()
            elif user.channel.over:
                self._forget_if_read(user.channel)
        self._transport.flush()
        if self._busy and self._transport.ready:
            self._flush_soon()


_HANDLERS: Final[dict[int, Callable[[Connection, Fields], None]]] = {
    Message.GLOBAL_REQUEST: Connection._global_request,
    Message.REQUEST_SUCCESS: Connection._request_answered,
    Message.REQUEST_FAILURE: Connection._request_answered,
    Message.CHANNEL_OPEN: Connection._open_requested,
    Message.CHANNEL_OPEN_CONFIRMATION: Connection._open_confirmed,
    Message.CHANNEL_OPEN_FAILURE: Connection._open_failed,
    Message.CHANNEL_WINDOW_ADJUST: Connection._window_adjusted,
    Message.CHANNEL_DATA: Connection._data_received,
    Message.CHANNEL_EXTENDED_DATA: Connection._extended_data_received,
    Message.CHANNEL_EOF: Connection._ended,
    Message.CHANNEL_CLOSE: Connection._closed,
    Message.CHANNEL_REQUEST: Connection._channel_requested,
    Message.CHANNEL_SUCCESS: Connection._request_settled,
    Message.CHANNEL_FAILURE: Connection._request_settled,
}
