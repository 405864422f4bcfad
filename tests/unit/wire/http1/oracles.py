"""h11 and httptools (llhttp) with the interface of our parser, so that results can be compared."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import attrs
import h11
import httptools

from pico.wire.events import Failed
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Data, EndOfMessage, Event, HTTP1Limits, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import Reading, ServerConnection, Writing

Lines = list[tuple[bytes, bytes]]

HOST = b"Host: a"
CHUNKED = b"Transfer-Encoding: chunked"


class Refused(Exception):
    """The parser rejects the input, or waits for more."""


@attrs.define
class Message:
    """What all parsers can report about a message. ``start`` is method and target, or status and reason."""

    start: tuple[object, bytes]
    headers: Lines
    body: bytes = b""
    trailers: Lines = attrs.Factory(list)


def _lines(lines: Iterable[tuple[bytes, bytes]]) -> Lines:
    """Normalize header lines: httptools keeps white space after a value, h11 lower-cases transfer codings."""
    told = []
    for name, value in lines:
        name, value = bytes(name).lower(), bytes(value).rstrip(b" \t")
        told.append((name, value.lower() if name == b"transfer-encoding" else value))
    return told


def _told(events: Iterable[Event]) -> list[Message]:
    messages: list[Message] = []
    for event in events:
        match event:
            case RequestHead():
                headers = _lines((header.name, header.value) for header in event.headers)
                messages.append(Message((event.method, event.target), headers))
            case ResponseHead():
                headers = _lines((header.name, header.value) for header in event.headers)
                messages.append(Message((event.status, event.reason), headers))
            case Data():
                messages[-1].body += event.data
            case EndOfMessage():
                messages[-1].trailers = _lines((header.name, header.value) for header in event.trailers)
            case Failed():
                raise Refused(event.error.reason)
    return messages


def failure(events: Iterable[Event]) -> int:
    """Return the status of a failure, or 0."""
    return next((event.error.code for event in events if isinstance(event, Failed)), 0)


def serve(pieces: Iterable[bytes], connection: ServerConnection | None = None) -> list[Event]:
    """Read requests with our parser, responding to each as soon as it has ended."""
    connection = connection or ServerConnection(HeaderCache())
    events: list[Event] = []
    for piece in pieces:
        events += connection.receive_data(piece)
        while connection.reading is Reading.ENDED and connection.writing is Writing.HEAD:
            connection.send_head(400, b"", [], length=0)
            connection.send_end()
            if connection.keep_alive:
                events += connection.next_request()
    return events


def requests(data: bytes) -> list[Message]:
    """Read complete requests with our parser."""
    connection = ServerConnection(HeaderCache())
    events = serve([data], connection)
    messages = _told(events)
    if not events or not isinstance(events[-1], EndOfMessage) or (connection.keep_alive and connection.held):
        raise Refused("incomplete")
    return messages


def requests_h11(data: bytes) -> list[Message]:
    """Read complete requests with h11."""
    connection = h11.Connection(h11.SERVER)
    messages: list[Message] = []
    try:
        connection.receive_data(data)
        while True:
            head = connection.next_event()
            if not isinstance(head, h11.Request):
                if messages and not connection.trailing_data[0]:
                    return messages
                raise Refused("incomplete")
            message = Message((head.method, head.target), _lines(head.headers))
            messages.append(message)
            while isinstance(event := connection.next_event(), h11.Data):
                message.body += bytes(event.data)
            if not isinstance(event, h11.EndOfMessage):
                raise Refused("incomplete")
            message.trailers = _lines(event.headers)
            connection.send(h11.Response(status_code=400, headers=[("Content-Length", "0")]))
            connection.send(h11.EndOfMessage())
            if connection.our_state is not h11.DONE or connection.their_state is not h11.DONE:
                return messages
            connection.start_next_cycle()
    except h11.RemoteProtocolError as error:
        raise Refused(str(error)) from error


class _Heard:
    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.ended = False
        self._start: bytes = b""
        self._headers: Lines = []
        self._lines: Lines = []

    def start(self) -> object:
        raise NotImplementedError

    def on_message_begin(self) -> None:
        self.ended = False
        self._start = b""
        self._lines = []

    def on_url(self, url: bytes) -> None:
        self._start += url

    def on_status(self, status: bytes) -> None:
        self._start += status

    def on_header(self, name: bytes, value: bytes) -> None:
        self._lines.append((name, value))

    def on_headers_complete(self) -> None:
        self.messages.append(Message((self.start(), self._start), _lines(self._lines)))
        self._lines = []

    def on_body(self, body: bytes) -> None:
        self.messages[-1].body += body

    def on_message_complete(self) -> None:
        self.messages[-1].trailers = _lines(self._lines)
        self.ended = True


class _HeardRequests(_Heard):
    def __init__(self) -> None:
        super().__init__()
        self.parser = httptools.HttpRequestParser(self)

    def start(self) -> object:
        return self.parser.get_method()


class _HeardResponses(_Heard):
    def __init__(self) -> None:
        super().__init__()
        self.parser = httptools.HttpResponseParser(self)

    def start(self) -> object:
        return self.parser.get_status_code()


def _feed(heard: _HeardRequests | _HeardResponses, data: bytes) -> None:
    try:
        heard.parser.feed_data(data)
    except httptools.HttpParserUpgrade:
        pass  # what follows belongs to another protocol
    except httptools.HttpParserError as error:
        raise Refused(str(error)) from error


def requests_httptools(data: bytes) -> list[Message]:
    """Read complete requests with httptools."""
    heard = _HeardRequests()
    _feed(heard, data)
    if not heard.ended:
        raise Refused("incomplete")
    return heard.messages


def fetch(
    pieces: Iterable[bytes], method: bytes = b"GET", *, ended: bool = False, lenient: bool = False
) -> list[Event]:
    """Read the response to a request, which asks for an upgrade if it is a GET."""
    connection = ClientConnection(HeaderCache(), HTTP1Limits(lenient=lenient))
    upgrade = b"x" if method == b"GET" else None
    connection.send_request(method, b"/", [b"Host: a"], upgrade=upgrade)
    connection.send_end()
    events = [event for piece in pieces for event in connection.receive_data(piece)]
    if ended:
        events += connection.receive_eof()
    return events


def responses(data: bytes, method: bytes = b"GET", *, ended: bool = False) -> list[Message]:
    """Read a complete response, and the interim ones before it, with our parser."""
    events = fetch([data], method, ended=ended)
    messages = _told(events)
    if not messages or not (isinstance(events[-1], EndOfMessage) or messages[-1].start[0] == 101):
        raise Refused("incomplete")
    return messages


def responses_h11(data: bytes, method: bytes = b"GET", *, ended: bool = False) -> list[Message]:
    """Read a complete response with h11."""
    connection = h11.Connection(h11.CLIENT)
    asked = [("Host", "a"), *([("Connection", "upgrade"), ("Upgrade", "x")] if method == b"GET" else [])]
    connection.send(h11.Request(method=method, target="/", headers=asked))
    connection.send(h11.EndOfMessage())
    messages: list[Message] = []
    try:
        connection.receive_data(data)
        if ended:
            connection.receive_data(b"")
        while True:
            event = connection.next_event()
            if isinstance(event, (h11.InformationalResponse, h11.Response)):
                messages.append(Message((event.status_code, bytes(event.reason)), _lines(event.headers)))
            elif isinstance(event, h11.Data):
                messages[-1].body += bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                messages[-1].trailers = _lines(event.headers)
                if connection.trailing_data[0]:
                    raise Refused("bytes behind the response")
                return messages
            elif event is h11.PAUSED:
                return messages
            else:
                raise Refused("incomplete")
    except h11.RemoteProtocolError as error:
        raise Refused(str(error)) from error


def responses_httptools(data: bytes, method: bytes = b"GET", *, ended: bool = False) -> list[Message]:
    """Read a complete response with httptools, which is not told the request's method."""
    heard = _HeardResponses()
    _feed(heard, data)
    if not heard.ended and not (ended and heard.messages):
        raise Refused("incomplete")
    return heard.messages


def read(parse: Callable[..., list[Message]], data: bytes, *method: bytes, **ended: bool) -> list[Message] | None:
    """Return what a parser reads, or ``None`` if it rejects the input."""
    try:
        return parse(data, *method, **ended)
    except Refused:
        return None


def head(*lines: bytes) -> bytes:
    """Join lines, and end the head."""
    return b"\r\n".join([*lines, b"", b""])


#: Our parser, h11 and httptools.
REQUEST_PARSERS = (requests, requests_h11, requests_httptools)
RESPONSE_PARSERS = (responses, responses_h11, responses_httptools)
