"""Copies requests and responses into the inspector's store as they are forwarded, without delaying or changing them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from secrets import token_bytes
from typing import Final

from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol, ITransport
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.agent.inspector.messages import EventReader, FrameReader
from pico.agent.inspector.store import Sender, Store
from pico.net.http.client import Backend, HTTPClientProtocol
from pico.net.http.exchange import Exchange, Intermediary, Stage
from pico.net.http.responses import Response
from pico.net.http.server import HTTPServerProtocol
from pico.net.splice import SpliceEnd
from pico.wire.http1.events import Framing, RequestHead, ResponseHead
from pico.wire.http1.headers import Header
from pico.wire.websocket.connection import FIN, MASKED, TEXT, make_header, masker

_LENGTH: Final[Framing] = Framing.LENGTH
_NO_BODY: Final[Framing] = Framing.NONE

#: Seconds after which the offset to the wall clock is measured again, because it can jump when a computer wakes up.
_COMPARED: Final = 0.1


def has_readable_events(head: ResponseHead) -> bool:
    """Whether a response is an event stream that is not compressed. A compressed stream is shown as one body."""
    fields = head.fields
    return fields.value(b"content-type").startswith(b"text/event-stream") and not fields.value(b"content-encoding")


class Tap:
    """Records an endpoint's traffic for the inspector, by creating exchanges that copy each request and response into
    the store.
    """

    def __init__(
        self,
        store: Store,
        endpoint: str,
        seconds: Callable[[], float],
        time_of_day: Callable[[], float],
        route: str = "",
    ) -> None:
        """:param seconds: returns the time of the reactor's clock, which the exchanges use.
        :param time_of_day: returns the seconds since the epoch.
        """
        self.endpoint = endpoint
        self.route = route
        self.seconds = seconds
        self.store = store
        self._time_of_day = time_of_day
        #: The offset from the reactor's clock to the wall clock, and the time at which it was measured.
        self._offset = 0.0
        self._compared = -inf

    def epoch(self, now: float) -> float:
        """Convert a recent time of the reactor's clock to seconds since the epoch."""
        if now - self._compared > _COMPARED:
            self._compared = now
            self._offset = self._time_of_day() - now
        return now + self._offset

    def make_exchange(
        self, intermediary: Intermediary, server: HTTPServerProtocol, head: RequestHead, now: float
    ) -> Exchange:
        return InspectedExchange(intermediary, server, head, now, self)


class InspectedExchange(Exchange):
    """An exchange that records its request and response.

    :ivar entry: the store's entry for this request.
    """

    __slots__ = ("_events", "_tap", "entry")

    def __init__(
        self, intermediary: Intermediary, server: HTTPServerProtocol, head: RequestHead, now: float, tap: Tap
    ) -> None:
        super().__init__(intermediary, server, head, now)
        self._events: EventReader | None = None
        self._tap = tap
        self.entry = tap.store.begin(tap.endpoint, head, tap.epoch(now))
        self.entry.route = tap.route

    def body_received(self, data: bytes) -> None:
        self._tap.store.add_data(self.entry, True, data)
        super().body_received(data)

    def _send_to(self, backend: Backend, fresh: bool, private: HTTPClientProtocol | None = None) -> None:
        self.entry.forwarded = True
        super()._send_to(backend, fresh, private)

    def connected(self, client: HTTPClientProtocol) -> None:
        super().connected(client)
        rewritten = self._rewritten
        if rewritten is not None:
            self._tap.store.set_sent(self.entry, rewritten[0], rewritten[1])

    def response_head(self, head: ResponseHead) -> None:
        if not head.informational:
            store = self._tap.store
            store.set_response(self.entry, head)
            # An event stream has no length.
            if head.framing is not _LENGTH and has_readable_events(head):
                self._events = EventReader(store.max_body)
                store.read_messages(self.entry, self._events)
        super().response_head(head)

    def response_data(self, data: bytes) -> None:
        tap = self._tap
        entry = self.entry
        tap.store.add_data(entry, False, data)
        if self._events is not None:
            tap.store.add_messages(entry, self._events, data, tap.seconds() - self.started)
        super().response_data(data)

    def response_end(self, trailers: Sequence[Header]) -> None:
        if trailers:
            self._tap.store.set_trailers(self.entry, trailers)
        super().response_end(trailers)

    def _respond(self, response: Response) -> None:
        self._tap.store.set_own_response(self.entry, response.status, response.lines, response.body)
        super()._respond(response)

    def _protocol_for(self, end: SpliceEnd, from_client: bool) -> IProtocol:
        upgrade = self.head.upgrade
        store = self._tap.store
        reader: FrameReader | None = None
        if upgrade is not None and upgrade.lower() == b"websocket":
            reader = FrameReader(from_client, store.max_body)
            store.read_messages(self.entry, reader)
        inspected = _InspectedEnd(end, self, from_client, reader)
        if reader is not None and self.entry.kept:
            self.entry.senders = [*self.entry.senders, inspected]
        return inspected

    def _end(self) -> None:
        if self.stage is Stage.ENDED:
            return
        super()._end()
        entry = self.entry
        entry.status = self.status
        entry.rule = self.rule
        if not self._request_ended and self.head.framing is not _NO_BODY:
            entry.interrupted = entry.request.size != entry.length or not entry.length
        if self.failure is not None:
            entry.failure = self.failure.value
        self._tap.store.end(entry, self.ended - self.started)

    def switched_data(self, data: bytes, from_client: bool, reader: FrameReader | None) -> None:
        """Count the bytes that were forwarded after a protocol upgrade, and record the WebSocket messages in them."""
        tap = self._tap
        tap.store.count(self.entry, from_client, len(data))
        if reader is not None:
            tap.store.add_messages(self.entry, reader, data, tap.seconds() - self.started)


class _InspectedEnd(Sender):
    """Wraps one end of an upgraded connection, to record the data that it receives and to inject messages."""

    __slots__ = ("_end", "_exchange", "_from_client", "_reader", "_waiting")

    def __init__(
        self, end: SpliceEnd, exchange: InspectedExchange, from_client: bool, reader: FrameReader | None
    ) -> None:
        self._end = end
        self._exchange = exchange
        self._from_client = from_client
        self._reader = reader
        #: An injected frame that waits until the message that is currently being forwarded has ended.
        self._waiting = b""

    def send(self, text: str) -> None:
        if self._waiting:
            raise ValueError("the last message still waits for the end of another one")
        data = text.encode("utf-8", "replace")
        if self._from_client:
            mask = token_bytes(4)
            self._waiting = make_header(FIN | TEXT, len(data), MASKED) + mask + masker()(data, mask)
        else:
            self._waiting = make_header(FIN | TEXT, len(data), 0) + data
        self._send_waiting()

    def _send_waiting(self) -> None:
        reader = self._reader
        frame = self._waiting
        if frame and reader is not None and reader.between_messages:
            self._waiting = b""
            reader.own = True
            self._exchange.switched_data(frame, self._from_client, reader)
            reader.own = False
            self._end.dataReceived(frame)

    def makeConnection(self, transport: ITransport) -> None:
        self._end.makeConnection(transport)

    def connectionMade(self) -> None:
        self._end.connectionMade()

    def dataReceived(self, data: bytes) -> None:
        self._exchange.switched_data(data, self._from_client, self._reader)
        self._end.dataReceived(data)
        if self._waiting:
            self._send_waiting()

    def readConnectionLost(self) -> None:
        self._end.readConnectionLost()

    def writeConnectionLost(self) -> None:
        self._end.writeConnectionLost()

    def connectionLost(self, reason: Failure) -> None:
        self._end.connectionLost(reason)


classImplements(_InspectedEnd, IProtocol, IHalfCloseableProtocol)
