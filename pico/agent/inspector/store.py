"""Keeps the latest requests of an agent in a bounded amount of memory. The oldest entries are evicted first.

This code runs for every request, so an entry only references objects that exist anyway, and the memory of most entries
is counted once, when they end. :mod:`pico.agent.inspector.views` interprets the data only when it is displayed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from pico.agent.inspector.messages import Message, MessageReader
from pico.base.names import CLIENT_HEADER
from pico.base.notifier import Notifier
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import Fields, Header

#: The memory overhead, in bytes beyond the text itself, of an entry with its response, a header line, an additional
#: chunk of a body, a parsed header, and a message.
ENTRY_COST: Final = 832
LINE_COST: Final = 40
PIECE_COST: Final = 56
HEADER_COST: Final = 250
MESSAGE_COST: Final = 176

#: The maximum number of entries. More could not be browsed, or searched while requests are being served.
MAX_ENTRIES: Final = 10_000

#: Body chunks are merged up to this size, and the memory of a request is counted in steps of this size.
_PIECE: Final = 4096


class Body:
    """The recorded beginning of a request or response body.

    :ivar kept: the number of bytes that are stored.
    :ivar size: the number of bytes of the body that have been forwarded so far.
    """

    __slots__ = ("_last", "_pieces", "kept", "size")

    def __init__(self) -> None:
        self._pieces: list[bytes] | None = None
        self._last = b""
        self.kept = 0
        self.size = 0

    @property
    def data(self) -> bytes:
        return self._last if self._pieces is None else b"".join([*self._pieces, self._last])

    def add(self, piece: bytes) -> int:
        """Store a chunk of the body, and return the bytes of memory that it takes."""
        size = len(piece)
        self.kept += size
        if not self._last or len(self._last) + size <= _PIECE:
            self._last += piece
            return size
        if self._pieces is None:
            self._pieces = []
        self._pieces.append(self._last)
        self._last = piece
        return size + PIECE_COST


#: A shared empty body, for all entries that have no body and no messages.
NO_BODY: Final = Body()
_NO_READERS: Final[list[MessageReader]] = []


class Sender:
    """Injects messages into one direction of a WebSocket."""

    __slots__ = ()

    def send(self, text: str) -> None:
        """Send a text message as soon as the message that is currently being forwarded has ended.

        :raises ValueError: the message cannot be sent; the error gives the reason.
        """
        raise NotImplementedError


_NO_SENDERS: Final[list[Sender]] = []


class Entry:
    """One recorded request and its response.

    :ivar number: the sequence number of the entry, starting at 1.
    :ivar endpoint: the name of the endpoint.
    :ivar began: when the request arrived, in seconds since the epoch.
    :ivar took: the seconds until the response ended; negative while the request is in progress.
    :ivar head: the request head from the node; ``None`` after the end of a request that reached the service.
    :ivar client: the client's address as reported by the node, which is set when the request ends.
    :ivar target: the request target that the service received; empty if the request has not reached the service.
    :ivar asked: the header lines that the service received, without Content-Length; ``None`` if the request has not
        reached the service.
    :ivar length: the length of the request body, if the head declares it.
    :ivar forwarded: whether the agent has admitted the request and tried to send it to the service.
    :ivar interrupted: whether the exchange ended before the whole request body had arrived.
    :ivar trailers: the trailer lines of the response.
    :ivar status: the response status; 0 until there is a response.
    :ivar reason: the reason phrase of the response.
    :ivar answered: the parsed response headers, which are reduced to lines when the request ends; ``None`` until there
        is a response.
    :ivar own: whether Pico has made the response itself.
    :ivar failure: the reason why the service's response is missing or incomplete; empty if it is complete.
    :ivar route: the path of the route that the request matched; empty for the main service.
    :ivar rule: the access rule that refused the request.
    :ivar replay_of: the number of the entry that this request replays; 0 if it is not a replay.
    :ivar edited: whether the request was edited before it was replayed.
    :ivar messages: the newest messages of a WebSocket or an event stream.
    :ivar left_out: the number of older messages that were evicted.
    :ivar counts: the numbers of messages from the client and from the service.
    :ivar senders: the objects that inject messages into an open WebSocket, towards the service and towards the client.
    :ivar changed: the version of the store at the entry's last change.
    :ivar cost: the bytes of memory that are counted for the entry.
    :ivar kept: whether the entry is still in the store.
    """

    __slots__ = (
        "_due",
        "_messages_cost",
        "_readers",
        "answered",
        "asked",
        "began",
        "changed",
        "client",
        "cost",
        "counts",
        "edited",
        "endpoint",
        "failure",
        "forwarded",
        "head",
        "interrupted",
        "kept",
        "left_out",
        "length",
        "messages",
        "method",
        "number",
        "own",
        "path",
        "reason",
        "replay_of",
        "request",
        "response",
        "route",
        "rule",
        "senders",
        "status",
        "target",
        "took",
        "trailers",
        "upgrade",
    )

    def __init__(self, number: int, endpoint: str, head: RequestHead, began: float) -> None:
        self.number = number
        self.endpoint = endpoint
        self.head: RequestHead | None = head
        self.method = head.method
        self.path = head.path
        self.upgrade = head.upgrade
        self.length = head.content_length
        self.client = b""
        self.began = began
        self.took = -1.0
        self.target = b""
        self.asked: Sequence[bytes] | None = None
        self.answered: Fields | Sequence[bytes] | None = None
        self.request = NO_BODY
        self.forwarded = False
        self.interrupted = False
        self.trailers: Sequence[bytes] = ()
        self.status = 0
        self.reason = b""
        self.own = False
        self.response = NO_BODY
        self.failure = ""
        self.route = ""
        self.rule = ""
        self.replay_of = 0
        self.edited = False
        self.messages: deque[Message] | None = None
        self._messages_cost = 0
        self._readers: list[MessageReader] = _NO_READERS
        self.left_out = 0
        self.counts: tuple[int, int] = (0, 0)
        self.senders: list[Sender] = _NO_SENDERS
        self.changed = 0
        self.cost = 0
        #: Bytes of memory that the entry uses but that have not been added to the store's total yet.
        self._due = ENTRY_COST
        self.kept = True


def _measure(lines: Sequence[bytes]) -> int:
    cost = 0
    for line in lines:
        cost += LINE_COST + len(line)
    return cost


def client_in(section: Fields) -> bytes:
    """Return the client's address from the headers that the node has added; empty if they do not name it."""
    forwarded = b""
    for header in section.headers:
        if header.name == CLIENT_HEADER:
            return header.value
        if header.name == b"x-forwarded-for":
            forwarded = header.value
    return forwarded.rpartition(b",")[2].strip()


def _body_of(entry: Entry, from_client: bool) -> Body:
    body = entry.request if from_client else entry.response
    if body is NO_BODY:
        body = Body()
        if from_client:
            entry.request = body
        else:
            entry.response = body
    return body


class Store:
    """The latest requests of an agent.

    :ivar entries: the entries, oldest first; their numbers are consecutive.
    :ivar first: the number of the oldest entry, or of the next one if there is none.
    :ivar used: the bytes of memory that are counted for all entries.
    :ivar version: a counter that increases with each change.
    :ivar changed: reports each change. Its subscribers must not modify the store.
    """

    def __init__(self, max_memory: int, max_body: int) -> None:
        """:param max_body: bytes kept of each body, and of all messages of a connection."""
        #: The headers of the previous request, which the next request often repeats, and the client address in them.
        self._last_asked: Fields | None = None
        self._last_client = b""
        #: The headers of the previous response, and their lines.
        self._last_answered: Fields | None = None
        self._last_lines: Sequence[bytes] = ()
        self.entries: deque[Entry] = deque()
        self.first = 1
        self.max_body = max_body
        self.max_memory = max_memory
        self.used = 0
        self.version = 0
        self.changed: Notifier[[]] = Notifier()

    def find(self, number: int) -> Entry | None:
        position = number - self.first
        return self.entries[position] if 0 <= position < len(self.entries) else None

    def changes_after(self, version: int, limit: int) -> list[Entry]:
        """Return at most ``limit`` entries that have changed since a version of the store, in the order of their
        changes.
        """
        found = {entry.changed: entry for entry in self.entries if entry.changed > version}
        return [found[changed] for changed in sorted(found)[:limit]]

    def clear(self) -> None:
        """Forget all recorded requests. Their numbers are not used again."""
        while self.entries:
            self._drop_oldest()
        self.version += 1
        self.changed.notify()

    # Recording a request

    def begin(self, endpoint: str, head: RequestHead, now: float) -> Entry:
        """Start recording a request that has just arrived, and return its record. The oldest record is evicted if there
        are too many.

        :param now: the time of arrival, in seconds since the epoch.
        """
        entry = Entry(self.first + len(self.entries), endpoint, head, now)
        self.entries.append(entry)
        if len(self.entries) > MAX_ENTRIES:
            self._drop_oldest()
        self.touch(entry)
        return entry

    def set_sent(self, entry: Entry, target: bytes, lines: Sequence[bytes]) -> None:
        """Record the target and the header lines with which the request is sent to the service."""
        entry.target = target
        entry.asked = lines

    def add_data(self, entry: Entry, from_client: bool, data: bytes) -> None:
        """Record a chunk of the request or response body, storing as much as ``max_body`` allows."""
        body = _body_of(entry, from_client)
        body.size += len(data)
        room = self.max_body - body.kept
        if room > 0 and entry.kept:
            entry._due += body.add(data if len(data) <= room else data[:room])
            if entry._due > _PIECE:
                self._settle(entry)

    def set_response(self, entry: Entry, head: ResponseHead) -> None:
        """Record the status and headers of the service's response."""
        entry.status = head.status
        entry.reason = head.reason
        entry.answered = head.fields

    def set_trailers(self, entry: Entry, trailers: Sequence[Header]) -> None:
        """Keep the trailers of the response. They have the result of a gRPC call."""
        entry.trailers = [each.line for each in trailers]
        entry._due += _measure(entry.trailers)

    def set_own_response(self, entry: Entry, status: int, lines: Sequence[bytes], body: bytes) -> None:
        """Record a response that Pico has generated instead of the service."""
        entry.status = status
        entry.reason = b""
        entry.answered = lines
        entry.own = True
        if body:
            self.add_data(entry, False, body)

    def read_messages(self, entry: Entry, reader: MessageReader) -> None:
        """Register the parser of a recorded request's WebSocket messages or server-sent events, so that it is closed
        together with the record.
        """
        if entry.kept:
            entry._readers = [*entry._readers, reader]
            self.touch(entry)
        else:
            reader.close()

    def count(self, entry: Entry, from_client: bool, size: int) -> None:
        """Add bytes that were forwarded after a protocol upgrade to the entry's size, without storing them."""
        _body_of(entry, from_client).size += size

    def add_messages(self, entry: Entry, reader: MessageReader, data: bytes, after: float) -> None:
        """Feed data from a connection to a reader, and store the messages that the data completes.

        :param after: seconds since the request.
        """
        found = reader.receive_data(data, after)
        if not entry.kept:
            return
        held = reader.held()
        cost = held - reader.charged
        reader.charged = held
        if found:
            from_client, from_service = entry.counts
            if reader.from_client:
                from_client += len(found)
            else:
                from_service += len(found)
            entry.counts = (from_client, from_service)
            cost += self._keep_messages(entry, found)
            self.touch(entry)
        entry._due += cost
        if cost:
            self._settle(entry)

    def _keep_messages(self, entry: Entry, found: list[Message]) -> int:
        """Store messages, evicting old messages beyond ``max_body``, and return the change in memory use in bytes."""
        kept = entry.messages
        if kept is None:
            kept = entry.messages = deque()
        before = entry._messages_cost
        for message in found:
            kept.append(message)
            entry._messages_cost += MESSAGE_COST + len(message.data)
        while entry._messages_cost > self.max_body and len(kept) > 1:
            entry._messages_cost -= MESSAGE_COST + len(kept.popleft().data)
            entry.left_out += 1
        return entry._messages_cost - before

    def end(self, entry: Entry, took: float) -> None:
        entry.took = took
        if not entry.kept:
            return
        for reader in entry._readers:
            entry._due -= reader.charged
            reader.close()
        entry._readers = _NO_READERS
        entry.senders = _NO_SENDERS
        entry._due += self._fold_request(entry) + self._fold_response(entry)
        self._settle(entry)
        self.touch(entry)

    def _fold_request(self, entry: Entry) -> int:
        """Save memory by dropping the parsed head of a recorded request if the header lines sent to the service are
        stored anyway. Return the bytes of memory that the request's path and headers still take.
        """
        head = entry.head
        asked = entry.asked
        if head is None:
            return 0
        section = head.fields.rest or head.fields
        repeated = section is self._last_asked
        if not repeated:
            self._last_asked = section
            self._last_client = client_in(section)
        entry.client = self._last_client
        cost = len(entry.path)
        if asked is not None:
            entry.head = None
            # Repeated header lines are shared in memory, except for the first line, which has the request ID.
            return cost + (LINE_COST + len(asked[0]) if repeated and asked else _measure(asked))
        # It can still be sent to the service, with headers made from these.
        for header in head.headers:
            cost += HEADER_COST + 2 * len(header.line)
        return cost

    def _fold_response(self, entry: Entry) -> int:
        answered = entry.answered
        if not isinstance(answered, Fields):
            return _measure(answered) if answered is not None else 0
        cost = 0
        if answered is not self._last_answered:
            self._last_answered = answered
            self._last_lines = [header.line for header in answered.headers]
            cost = _measure(self._last_lines)
        entry.answered = self._last_lines
        return cost

    def touch(self, entry: Entry) -> None:
        """Mark a recorded request as changed, and report that."""
        if entry.kept:
            self.version += 1
            entry.changed = self.version
            if self.changed.subscribers:
                self.changed.notify()

    def _settle(self, entry: Entry) -> None:
        """Add the memory of a recorded request that is not counted yet to the total, and evict the oldest requests
        until the total is within the limit.
        """
        due = entry._due
        entry._due = 0
        if entry.kept:
            entry.cost += due
            self.used += due
            while self.used > self.max_memory:
                self._drop_oldest()

    def _drop_oldest(self) -> None:
        """Evict the oldest entry. If its request is still in progress, nothing more of the request is recorded."""
        entry = self.entries.popleft()
        self.first += 1
        self.used -= entry.cost
        entry.kept = False
        entry.request = entry.response = NO_BODY
        entry.messages = None
        for reader in entry._readers:
            reader.close()
        entry._readers = _NO_READERS
        entry.senders = _NO_SENDERS
