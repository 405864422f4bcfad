"""Tracks the calls in progress to an MCP server that uses standard input and output. The module performs no I/O.

Such a server reads and writes one JSON-RPC message per line. Over HTTP, each call has its own response stream, so each
message from the server must be routed to the right stream.

Only the fields that routing needs are parsed. The rest is forwarded unchanged, because parsed JSON can take thirty
times the memory of its text.
"""

from __future__ import annotations

import json
from collections.abc import Hashable
from typing import Final, Generic, Literal, TypeVar

import attrs
import msgspec
from msgspec import UNSET, Raw, UnsetType

#: The maximum size of a message in either direction, in bytes.
MAX_MESSAGE: Final = 16_777_216

#: The maximum size of a slightly malformed message that is repaired, in bytes. Repairing requires parsing all of it.
MAX_CORRECTED: Final = 1_048_576

#: The maximum number of JSON members, at all levels, in parameters that must be rewritten, as for a progress token.
MAX_MEMBERS: Final = 500_000

#: The maximum number of concurrent calls to one server.
MAX_CALLS: Final = 256

#: The metadata key by which a notification names the call that it belongs to.
_SUBSCRIPTION: Final = "io.modelcontextprotocol/subscriptionId"

_Id = str | int | None
_Stream = TypeVar("_Stream", bound=Hashable)


class Message(msgspec.Struct, frozen=True):
    """A JSON-RPC message, whose parameters, result and error are left unparsed."""

    jsonrpc: Literal["2.0"]
    id: _Id | UnsetType = UNSET
    method: str | UnsetType = UNSET
    params: Raw | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    error: Raw | UnsetType = UNSET

    @property
    def is_call(self) -> bool:
        """Whether the message is a request that expects a response."""
        return self.id is not UNSET and self.method is not UNSET

    @property
    def error_code(self) -> int:
        """The code of the message's error; 0 if there is no valid error."""
        try:
            return msgspec.json.decode(self.error, type=_Error).code if self.error is not UNSET else 0
        except msgspec.DecodeError:
            return 0

    def read_params(self) -> Params:
        """Parse the parameters that routing needs. Return defaults if the parameters are missing or have unexpected
        types.
        """
        try:
            if self.params is not UNSET:
                return msgspec.json.decode(self.params, type=Params)
            return Params()
        except msgspec.DecodeError:
            return Params()


class _Error(msgspec.Struct):
    code: int = 0


class Metadata(msgspec.Struct, frozen=True):
    """The fields of a message's ``_meta`` parameter that the bridge uses.

    :ivar version: the revision of the protocol.
    :ivar subscription: the call that a notification is for.
    """

    version: str | None = msgspec.field(name="io.modelcontextprotocol/protocolVersion", default=None)
    subscription: _Id = msgspec.field(name=_SUBSCRIPTION, default=None)
    progress_token: _Id = msgspec.field(name="progressToken", default=None)


class Params(msgspec.Struct, frozen=True):
    """The parameters of a message that the bridge uses."""

    metadata: Metadata = msgspec.field(name="_meta", default=Metadata())
    name: str = ""
    uri: str = ""
    progress_token: _Id = msgspec.field(name="progressToken", default=None)
    request_id: _Id = msgspec.field(name="requestId", default=None)


def parse(text: bytes) -> Message:
    """Parse a message.

    :raises msgspec.ValidationError: the text is JSON, but not a JSON-RPC message.
    :raises ValueError: the text is not JSON, or is nested too deeply.
    """
    try:
        return _parse(text)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _parse(text: bytes) -> Message:
    try:
        text.decode()  # what is passed on is not checked otherwise
        return _DECODER.decode(text)
    except msgspec.ValidationError:
        raise
    except ValueError:
        if len(text) > MAX_CORRECTED:
            raise
    # Some programs write NaN, or half a character.
    found = json.loads(text, parse_constant=lambda _: None)
    return _DECODER.decode(json.dumps(found, ensure_ascii=False).encode(errors="replace"))


def encode(message: Message) -> bytes:
    """Return a message as a line."""
    # Between the values, there may be line ends.
    return msgspec.json.encode(message).replace(b"\n", b" ").replace(b"\r", b" ") + b"\n"


_DECODER: Final = msgspec.json.Decoder(Message)


@attrs.frozen
class Received:
    """A message from the server that is to be sent to a client.

    :ivar stream: the stream of the call that the message belongs to; ``None`` if it belongs to no call.
    :ivar final: whether the message is the response to that call.
    """

    stream: object
    message: Message
    final: bool


@attrs.frozen
class NoMessage:
    """Output from the server that is not a JSON-RPC message.

    :ivar text: the beginning of the output.
    :ivar fatal: whether the line is so long that the start of the next message cannot be found.
    """

    text: str
    fatal: bool = False


class Calls(Generic[_Stream]):
    """Routes the JSON-RPC messages that an MCP server writes to the HTTP clients whose calls they belong to."""

    def __init__(self, *, shared: bool) -> None:
        """:param shared: whether the server has several clients, which may choose the same ids."""
        self._shared = shared
        self._last_id = 0
        #: The stream, the client's request ID and the client's progress token of each call, keyed by the ID that the
        #: server sees. The stream is ``None`` if the client has disconnected.
        self._calls: dict[object, tuple[_Stream | None, _Id, _Id]] = {}
        #: The chunks of an incomplete line of output.
        self._pieces: list[bytes] = []
        self._size = 0

    def __len__(self) -> int:
        return len(self._calls)

    @property
    def streams(self) -> list[_Stream]:
        """The streams of all calls whose clients are still connected, oldest first."""
        return [stream for stream, _, _ in self._calls.values() if stream is not None]

    def begin(self, stream: _Stream, request: Message) -> bytes:
        """Register a call, and return the line to write to the server.

        :raises ValueError: the call is refused; the message gives the reason.
        """
        own = request.id
        if not isinstance(own, str | int):
            raise ValueError("id must be a string or an integer")
        if len(self._calls) >= MAX_CALLS:
            raise ValueError(f"{MAX_CALLS} calls are in progress; try again later")
        number = own
        token = request.read_params().metadata.progress_token
        if self._shared:
            self._last_id += 1
            number = self._last_id
            request = msgspec.structs.replace(request, id=number)
            if token is not None:
                request = _replace(request, number, "_meta", "progressToken")
        elif own in self._calls:
            raise ValueError(f"another call with the id {own!r} is in progress")
        self._calls[number] = (stream, own, token)
        return encode(request)

    def cancel(self, stream: _Stream) -> bytes:
        """Forget a stream's call, and return the line that tells the server to cancel it; empty if the call has
        ended.
        """
        for number, (found, _, _) in self._calls.items():
            if found is stream:
                del self._calls[number]
                params = {"requestId": number, "reason": "the client has closed the stream"}
                return encode(Message("2.0", method="notifications/cancelled", params=raw(params)))
        return b""

    def abandon(self, stream: _Stream) -> None:
        """Let a call go on without its client, which gets no response."""
        for number, (found, own, token) in self._calls.items():
            if found is stream:
                self._calls[number] = (None, own, token)

    def cancelled(self, notification: Message) -> _Stream | None:
        """Forget a call that its client has cancelled with a notification, as older clients do, and return its
        stream.
        """
        found = self._calls.pop(notification.read_params().request_id, None)
        return found[0] if found is not None else None

    def receive_data(self, data: bytes) -> list[Received | NoMessage]:
        """Process a chunk of the server's output, which may end anywhere, and return an event for each complete
        line.
        """
        events: list[Received | NoMessage] = []
        *lines, rest = data.split(b"\n")
        for line in lines:
            self._pieces.append(line)
            whole = b"".join(self._pieces).strip()
            self._pieces.clear()
            self._size = 0
            if whole:
                event = self._receive(whole)
                if event is not None:
                    events.append(event)
        if rest:
            self._pieces.append(rest)
            self._size += len(rest)
            if self._size > MAX_MESSAGE:
                events.append(NoMessage(_beginning(self._pieces[0]), fatal=True))
                self._pieces.clear()
                self._size = 0
        return events

    def _receive(self, line: bytes) -> Received | NoMessage | None:
        try:
            message = parse(line)
            if message.method is UNSET:
                return self._respond(message)
            return self._notify(message)
        except ValueError:
            return NoMessage(_beginning(line))

    def _respond(self, message: Message) -> Received | None:
        stream, own, _ = self._calls.pop(message.id, (None, None, None))
        if stream is None:
            return None  # cancelled, or its client has gone
        return Received(stream, msgspec.structs.replace(message, id=own), True)

    def _notify(self, message: Message) -> Received | None:
        """Route a notification or a request from the server to the stream of a call. Return ``None`` to drop the
        message.
        """
        params = message.read_params()
        number = params.metadata.subscription
        if number is not None:
            if number not in self._calls:
                return None
            stream, own, _ = self._calls[number]
            return Received(stream, _replace(message, own, "_meta", _SUBSCRIPTION), False)
        if message.method == "notifications/progress":
            for known, (stream, _, token) in self._calls.items():
                if token is not None and params.progress_token == (known if self._shared else token):
                    return Received(stream, _replace(message, token, "progressToken"), False)
            return None
        streams = self.streams
        if self._shared:
            # It names no call. One client must not get what is for another.
            if len(streams) == 1 and message.id is UNSET:
                return Received(streams[0], message, False)
            return None
        return Received(streams[-1] if streams else None, message, False)


def raw(value: object) -> Raw:
    """Encode a value as JSON, for use as an unparsed field of a JSON-RPC message."""
    return Raw(msgspec.json.encode(value))


def _replace(message: Message, value: _Id, *path: str) -> Message:
    """Return a message in which the parameter at ``path`` is replaced by ``value``.

    :raises ValueError: the parameters have more than :data:`MAX_MEMBERS` members.
    """
    assert message.params is not UNSET
    # Members that are not parsed take memory, too.
    if bytes(message.params).translate(None, b" \t\r\n").count(b'":') > MAX_MEMBERS:
        raise ValueError(f"params has more than {MAX_MEMBERS} members")
    return msgspec.structs.replace(message, params=_with(message.params, value, *path))


def _with(members: Raw, value: _Id, name: str, *path: str) -> Raw:
    found = msgspec.json.decode(members, type=dict[str, Raw])
    found[name] = _with(found[name], value, *path) if path else raw(value)
    return raw(found)


def _beginning(line: bytes) -> str:
    return "".join(char for char in line[:100].decode("utf-8", "replace") if char.isprintable())
