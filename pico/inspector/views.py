"""What the page and the commands see of an entry."""

from __future__ import annotations

import zlib
from collections.abc import Sequence

import msgspec

from pico.inspector.masking import mask_header, mask_target, mask_text
from pico.inspector.messages import Message
from pico.inspector.store import Body, Entry, client_in
from pico.names import OWN_HEADERS
from pico.wire.http1.headers import Fields
from pico.wire.http1.parser import REASONS

Headers = Sequence[tuple[str, str]]


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """A line of the list.

    :ivar at: in seconds since the epoch.
    :ivar target: with the query.
    :ivar status: 0 before the response.
    :ivar took: seconds; ``None`` while it goes on.
    :ivar type: short, such as ``json``.
    :ivar size: of the response body.
    :ivar messages: from the client and from the service; ``None`` if it has none.
    :ivar own: whether Pico has answered, and not the service.
    """

    number: int
    at: float
    endpoint: str
    method: str
    target: str
    status: int
    took: float | None
    type: str
    size: int
    messages: tuple[int, int] | None = None
    own: bool = False
    rule: str = ""
    failure: str = ""
    replay_of: int = 0
    edited: bool = False


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """A request or a response.

    :ivar headers: each with name, value, and whether something in it is hidden.
    :ivar size: of the whole body.
    :ivar kept: how much of it is here.
    """

    headers: Sequence[tuple[str, str, bool]]
    type: str
    size: int
    kept: int


class Detail(Summary, frozen=True, kw_only=True):
    """All about an entry but its bodies and messages.

    :ivar client: its address.
    :ivar seen: whether the service has got the request.
    :ivar replays: the numbers of its replays.
    :ivar access: where the access rule is that has let it in; empty if none has.
    """

    client: str
    host: str
    reason: str
    request: Part
    response: Part | None
    seen: bool
    replays: Sequence[int] = ()
    access: str = ""


def method_of(entry: Entry) -> str:
    """The method, or ``WS`` for a WebSocket."""
    upgrade = entry.upgrade
    return "WS" if upgrade is not None and upgrade.lower() == b"websocket" else entry.method.decode("latin-1")


def target_of(entry: Entry) -> str:
    return entry.path.decode("latin-1")


def header(headers: Headers, name: str) -> str:
    """The first value of a header by its name in lower case; empty without."""
    return next((value for key, value in headers if key == name), "")


def _split(lines: Sequence[bytes]) -> Headers:
    pairs = (line.partition(b":") for line in lines)
    return [(name.decode("latin-1").lower(), _text(value.strip())) for name, _, value in pairs]


def _text(value: bytes) -> str:
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError:
        return value.decode("latin-1")


def request_headers(entry: Entry) -> Headers:
    """The headers that the service got, or else those that the agent got."""
    if entry.asked is None:
        parsed = entry.head.headers if entry.head is not None else ()
        return _split([each.line for each in parsed if not each.name.startswith(OWN_HEADERS)])
    headers = list(_split(entry.asked))
    if entry.length:
        headers.append(("content-length", str(entry.length)))
    return headers


def response_headers(entry: Entry) -> Headers:
    answered = entry.answered
    return _split([each.line for each in answered.headers] if isinstance(answered, Fields) else answered or ())


def text_of(body: Body, headers: Headers) -> str | None:
    """Return a body as text; ``None`` if it is none, or compressed in a way that Python cannot unpack."""
    data = body.data
    encoding = header(headers, "content-encoding").lower()
    if encoding in ("gzip", "x-gzip", "deflate"):
        try:
            data = zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(data, 4 * len(data) + 65_536)
        except zlib.error:
            return None
    elif encoding not in ("", "identity"):
        return None
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError as error:
        # The last character may have been cut.
        cut = body.kept < body.size and error.start >= len(data) - 3
        return data[: error.start].decode("utf-8") if cut else None


_SHORT = {
    "javascript": "js",
    "x-javascript": "js",
    "ecmascript": "js",
    "plain": "text",
    "x-www-form-urlencoded": "form",
    "form-data": "form",
    "svg+xml": "svg",
    "event-stream": "events",
    "octet-stream": "binary",
}


def short_type(content_type: str) -> str:
    """Return a word for a media type, such as ``json`` for ``application/problem+json; charset=utf-8``."""
    subtype = content_type.partition(";")[0].strip().lower().rpartition("/")[2]
    return _SHORT.get(subtype) or subtype.rpartition("+")[2].removeprefix("x-").removeprefix("vnd.")[:12]


def summarize(entry: Entry) -> Summary:
    method = method_of(entry)
    switched = method == "WS" and entry.status == 101
    return Summary(
        number=entry.number,
        at=entry.began,
        endpoint=entry.endpoint,
        method=method,
        target=mask_target(target_of(entry)),
        status=entry.status,
        took=entry.took if entry.took >= 0 else None,
        type="websocket" if switched else short_type(header(response_headers(entry), "content-type")),
        size=entry.response.size,
        messages=entry.counts if switched or entry.messages is not None else None,
        own=entry.own,
        rule=entry.rule,
        failure=entry.failure,
        replay_of=entry.replay_of,
        edited=entry.edited,
    )


def describe(entry: Entry, replays: Sequence[int] = (), *, access: str = "", secrets: bool = False) -> Detail:
    """Return everything that is shown of one request.

    :param secrets: whether to show them.
    """
    asked, switched = request_headers(entry), entry.status == 101
    summary = msgspec.structs.asdict(summarize(entry))
    if secrets:
        summary["target"] = target_of(entry)
    return Detail(
        **summary,
        client=client_of(entry),
        host=header(asked, "host") if secrets else mask_header("host", header(asked, "host")),
        reason=(entry.reason or REASONS.get(entry.status, b"")).decode("latin-1"),
        request=_part(asked, entry.request, secrets, switched),
        response=_part(response_headers(entry), entry.response, secrets, switched) if entry.status else None,
        seen=bool(entry.target),
        replays=replays,
        access=access,
    )


def client_of(entry: Entry) -> str:
    """The client's address, as far as the node says; empty otherwise."""
    client = client_in(entry.head.fields) if entry.head is not None else entry.client
    return client.decode("latin-1")


def _part(headers: Headers, body: Body, secrets: bool, switched: bool) -> Part:
    shown = []
    for name, value in headers:
        masked = mask_header(name, value)
        shown.append((name, value if secrets else masked, masked != value))
    return Part(
        headers=shown,
        type=header(headers, "content-type"),
        # After an upgrade, there are only messages.
        size=0 if switched else body.size,
        kept=body.kept,
    )


class ShownMessage(msgspec.Struct, frozen=True, kw_only=True):
    """A message of a WebSocket, or an event.

    :ivar number: counts from 1 within its request.
    :ivar text: ``None`` if it is none.
    :ivar own: whether the inspector has sent it.
    """

    number: int
    from_client: bool
    after: float
    kind: str
    text: str | None
    size: int
    own: bool = False


def describe_messages(entry: Entry, after: int, *, secrets: bool = False) -> Sequence[ShownMessage]:
    """Return the messages with numbers above ``after``."""
    kept = entry.messages or ()
    skipped = max(after - entry.left_out, 0)
    return [
        _shown(message, entry.left_out + position + 1, secrets)
        for position, message in enumerate(kept)
        if position >= skipped
    ]


def _shown(message: Message, number: int, secrets: bool) -> ShownMessage:
    text: str | None = None
    if message.kind == "close" and len(message.data) >= 2:
        text = f"{int.from_bytes(message.data[:2], 'big')} {message.data[2:].decode('utf-8', 'replace')}".strip()
    elif message.kind not in ("binary", "compressed"):
        text = message.data.decode("utf-8", "replace")
    if text is not None and not secrets:
        text = mask_text(text, "json" if message.kind == "event" else "")
    return ShownMessage(
        number=number,
        from_client=message.from_client,
        after=message.after,
        kind=message.kind,
        text=text,
        size=message.size,
        own=message.own,
    )
