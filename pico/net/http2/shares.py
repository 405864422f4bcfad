"""Limits the share of a node's streams and memory that one client can take with all its HTTP/2 connections.

A request holds one of its client's :data:`MAX_SLOTS` slots while it is new, and while the client has not read what has
arrived of its response. Further requests wait for a slot, and are not forwarded meanwhile. Event streams and long polls
give up their slot after one or two intervals of :data:`REVIEW`, so only the limit on open streams applies to them.

The requests of a connection that is lost keep their slots for one interval. Otherwise a client could make services
begin any number of requests without waiting for a response, by reconnecting instead of cancelling them.

Many people may share one address. So a connection can always have one request in progress, as with HTTP/1.1, whatever
the other connections of its address do.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pico.base.bounded import BoundedDict
from pico.net.addresses import network_of
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http2.stream import HTTP2Stream

#: The number of new requests and unread responses per client, which is as many as one connection may have open. An
#: unread response costs about 500 KiB.
MAX_SLOTS: Final = 100

#: Seconds between checks which requests still need their slots, while other requests are waiting.
REVIEW: Final = 1.0

#: The number of clients without connections whose abandoned slots are remembered.
_MAX_DEPARTED: Final = 1024


class ClientShares:
    """The shares of all clients that have HTTP/2 connections."""

    def __init__(
        self, deadlines: Deadlines, max_streams: int, is_proxy: Callable[[str], bool], slots: int = MAX_SLOTS
    ) -> None:
        """:param max_streams: the maximum number of open streams of one client.
        :param is_proxy: returns whether a host is a trusted proxy. Its connections are limited one by one.
        """
        self._clients: dict[object, _Client] = {}
        #: The number of abandoned slots of each client that has left, and when the slots become free.
        self._departed: BoundedDict[object, tuple[int, float]] = BoundedDict(_MAX_DEPARTED)
        self._is_proxy = is_proxy
        self.deadlines = deadlines
        self.max_streams = max_streams
        self.slots = slots

    def join(self, host: str) -> Share:
        """Return the share of a new connection, which must call :meth:`Share.close` when it is lost."""
        key: object = object() if self._is_proxy(host) else network_of(host)
        client = self._clients.get(key)
        if client is None:
            client = self._clients[key] = _Client(self, key)
            client.abandoned, client.abandoned_until = self._departed.pop(key, (0, 0.0))
            client.free_slots -= client.abandoned
        client.connections += 1
        return Share(client)

    def forget(self, key: object) -> None:
        """Forget a client whose last connection is lost."""
        client = self._clients.pop(key)
        if client.abandoned:
            self._departed.put(key, (client.abandoned, client.abandoned_until))


class _Client:
    """What all connections of one IPv4 address or IPv6 /64 network use together.

    :ivar abandoned: the slots of lost connections, which become free at the time ``abandoned_until``.
    :ivar busy: the shares that have open streams.
    :ivar queue: the shares that have waiting streams, in the order of their turns.
    """

    def __init__(self, owner: ClientShares, key: object) -> None:
        self.owner = owner
        self.key = key
        self.abandoned = 0
        self.abandoned_until = 0.0
        self.busy: set[Share] = set()
        self.connections = 0
        self.free_slots = owner.slots
        self.queue: dict[Share, None] = {}
        self.streams = 0
        self.review_deadline: Deadline = owner.deadlines.watch(self._review)

    def admit_waiting(self) -> None:
        """Give the free slots to waiting streams. The connections take turns."""
        while self.queue and self.free_slots > 0:
            next(iter(self.queue)).admit_next()

    def free_abandoned(self) -> bool:
        """Free the abandoned slots if their time is over, and return whether a new stream may have a slot."""
        if self.abandoned and self.owner.deadlines.now >= self.abandoned_until:
            self.free_slots += self.abandoned
            self.abandoned = 0
            self.admit_waiting()
        return self.free_slots > 0

    def _review(self) -> None:
        self.free_abandoned()
        for share in self.busy:
            share.review()
        self.admit_waiting()
        if self.queue:
            self.review_deadline.set(REVIEW)


class Share:
    """The streams of one connection, as a part of its client's share."""

    def __init__(self, client: _Client) -> None:
        self._client = client
        self._admitted: set[HTTP2Stream] = set()
        #: The streams that hold a slot, and whether each was admitted after the last review.
        self._slots: dict[HTTP2Stream, bool] = {}
        self._waiting: dict[HTTP2Stream, None] = {}

    @property
    def exhausted(self) -> bool:
        """Whether another stream must be refused."""
        return self._client.streams >= self._client.owner.max_streams and bool(self._admitted)

    def add(self, stream: HTTP2Stream) -> None:
        """Admit a new stream, or pause it until there is a slot for it."""
        client = self._client
        client.streams += 1
        client.busy.add(self)
        if client.free_slots > 0 or not self._slots or client.free_abandoned():
            self._admit(stream)
            return
        stream.pauseProducing()
        self._waiting[stream] = None
        if not client.queue:
            client.review_deadline.set(REVIEW)
        client.queue[self] = None

    def remove(self, stream: HTTP2Stream) -> None:
        """Forget a stream that has closed, and pass its slot on."""
        client = self._client
        client.streams -= 1
        self._admitted.discard(stream)
        if self._slots.pop(stream, None) is not None:
            client.free_slots += 1
        self._waiting.pop(stream, None)
        if not self._waiting:
            client.queue.pop(self, None)
        elif not self._slots:
            self.admit_next()
        if not self._admitted:
            client.busy.discard(self)
        if client.queue:
            client.admit_waiting()

    def admit_next(self) -> None:
        """Admit the stream that has waited longest, and go to the end of the client's queue."""
        stream = next(iter(self._waiting))
        del self._waiting[stream]
        del self._client.queue[self]
        if self._waiting:
            self._client.queue[self] = None
        self._admit(stream)
        stream.resumeProducing()

    def review(self) -> None:
        """Keep slots only for the streams that are new, or whose responses are waiting to be read."""
        slots = {each: False for each in self._admitted if each.pending or self._slots.get(each, False)}
        self._client.free_slots += len(self._slots) - len(slots)
        self._slots = slots
        if self._waiting and not slots:
            self.admit_next()

    def abandon(self) -> None:
        """Admit no more streams, and keep the slots occupied, because the connection is about to lose its streams."""
        client = self._client
        self._waiting.clear()
        client.queue.pop(self, None)
        if self._slots:
            client.free_abandoned()
            if not client.abandoned:
                client.abandoned_until = client.owner.deadlines.now + REVIEW
            client.abandoned += len(self._slots)
            self._slots.clear()

    def close(self) -> None:
        """Leave the client's share, after all streams have been removed."""
        client = self._client
        client.connections -= 1
        if not client.connections:
            client.review_deadline.cancel()
            client.owner.forget(client.key)

    def _admit(self, stream: HTTP2Stream) -> None:
        self._admitted.add(stream)
        self._slots[stream] = True
        self._client.free_slots -= 1
