"""Converts recorded entries into the structures that the inspector's page and the commands display.

Every view and export gets its bodies from :func:`content_of`, which decodes and masks them.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from typing import Literal

import attrs
import msgspec

from pico.agent.inspector.bodies import Content, decode, encodings_in
from pico.agent.inspector.grpc import grpc_error, web_trailers
from pico.agent.inspector.masking import mask_header, mask_target, mask_text
from pico.agent.inspector.messages import Message
from pico.agent.inspector.store import Body, Entry, client_in
from pico.base.names import OWN_HEADERS
from pico.wire.http1.headers import Fields
from pico.wire.http1.parser import REASONS

Headers = Sequence[tuple[str, str]]
Side = Literal["request", "response"]


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of a recorded request, shown as one row in the list of requests.

    :ivar at: when the request arrived, in seconds since the epoch.
    :ivar target: the path and query string.
    :ivar status: the response status; 0 until there is a response.
    :ivar took: the duration in seconds; ``None`` while the request is in progress.
    :ivar type: a short name for the response's media type, such as ``json``.
    :ivar size: the size of the response body in bytes.
    :ivar messages: the numbers of messages from the client and from the service; ``None`` for an ordinary request.
    :ivar own: whether Pico has answered, and not the service.
    :ivar grpc_error: the status and message of a gRPC call that has failed.
    :ivar route: the path of the route that the request matched; empty for the main service.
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
    grpc_error: str = ""
    route: str = ""


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """The headers and body size of a request or a response.

    :ivar headers: each header's name and value, and whether the value contains a secret.
    :ivar size: the size of the whole body in bytes.
    :ivar kept: the number of body bytes that are stored.
    :ivar trailers: the trailers, in the same form as the headers.
    """

    headers: Sequence[tuple[str, str, bool]]
    type: str
    size: int
    kept: int
    trailers: Sequence[tuple[str, str, bool]] = ()


class Detail(Summary, frozen=True, kw_only=True):
    """All details of a recorded request except its bodies and messages.

    :ivar client: the client's address.
    :ivar seen: whether the service has got the request.
    :ivar replays: the numbers of its replays.
    :ivar access: where the access rule that allowed the request is defined; empty if no rule did.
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
    """Return a recorded request's HTTP method, or ``WS`` for a WebSocket."""
    upgrade = entry.upgrade
    if upgrade is not None and upgrade.lower() == b"websocket":
        return "WS"
    return entry.method.decode("latin-1")


def target_of(entry: Entry) -> str:
    return entry.path.decode("latin-1")


def header(headers: Headers, name: str) -> str:
    """Return the first value of a header, given its lower-case name; empty if there is no such header."""
    return next((value for key, value in headers if key == name), "")


def split_headers(lines: Sequence[bytes]) -> Headers:
    """Return the names, in lower case, and the values of header lines."""
    pairs = (line.partition(b":") for line in lines)
    return [(name.decode("latin-1").lower(), _text(value.strip())) for name, _, value in pairs]


def _text(value: bytes) -> str:
    try:
        return value.decode("utf-8")
    except UnicodeDecodeError:
        return value.decode("latin-1")


def request_lines(entry: Entry) -> Sequence[bytes]:
    """Return a recorded request's header lines as the service received them, or as the agent received them if the
    request never reached the service.
    """
    if entry.asked is None:
        parsed = entry.head.headers if entry.head is not None else ()
        return [each.line for each in parsed if not each.name.startswith(OWN_HEADERS)]
    if entry.length > 0:
        return [*entry.asked, b"content-length: %d" % entry.length]
    return entry.asked


def request_headers(entry: Entry) -> Headers:
    """Return :func:`request_lines` as pairs of a lower-case name and a value."""
    return split_headers(request_lines(entry))


def response_headers(entry: Entry) -> Headers:
    answered = entry.answered
    return split_headers([each.line for each in answered.headers] if isinstance(answered, Fields) else answered or ())


def headers_of(entry: Entry, side: Side) -> Headers:
    return request_headers(entry) if side == "request" else response_headers(entry)


def body_of(entry: Entry, side: Side) -> Body:
    return entry.request if side == "request" else entry.response


def encoding_of(headers: Headers) -> str:
    """Return all content encodings of a message, as one header value; empty if there are none."""
    return ", ".join(encodings_in(",".join(value for name, value in headers if name == "content-encoding")))


def shown_target(target: str, secrets: bool) -> str:
    return target if secrets else mask_target(target)


def missing_from(entry: Entry, side: Side) -> str:
    """Return why the store has only the beginning of a body; empty if it has the whole body."""
    body = body_of(entry, side)
    if entry.status == 101:
        return ""
    if body.kept < body.size:
        return f"only {body.kept} of {body.size} bytes of its body were kept; set inspect.max_body"
    if side == "response":
        if entry.took < 0:
            return "the response has not ended yet"
        if entry.failure and not entry.own:
            return f"the response broke off: {entry.failure}"
        return ""
    if entry.interrupted or body.size < entry.length:
        arrived = f"only {body.size} bytes of its body have arrived"
        if entry.own:
            return f"{arrived}, because the agent answered without reading the rest; export it, and add the body"
        return arrived
    return ""


def content_of(entry: Entry, side: Side, *, secrets: bool) -> Content:
    """Return the recorded request or response body, as ``side`` selects, decompressed and decoded. Secrets in it are
    masked unless ``secrets`` is true.
    """
    headers = headers_of(entry, side)
    kind = header(headers, "content-type")
    content = decode(body_of(entry, side).data, encoding_of(headers), kind, missing_from(entry, side))
    if secrets:
        return content
    masked = mask_text(content.characters, kind)
    return attrs.evolve(content, characters=masked, masked=masked != content.characters)


class ShownBody(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A body as the API represents it in JSON.

    :ivar encoding: ``base64`` for a binary body; otherwise empty.
    :ivar note: why this is not the whole body.
    """

    text: str
    encoding: str = ""
    note: str = ""


def describe_body(entry: Entry, side: Side, *, secrets: bool) -> ShownBody:
    content = content_of(entry, side, secrets=secrets)
    text = content.text
    if text is None:
        return ShownBody(text=b64encode(content.data).decode(), encoding="base64", note=content.note)
    return ShownBody(text=text, note=content.note)


@attrs.frozen
class SendableBody:
    """The body of an exported request.

    :ivar changed: whether the body differs from the original. A changed body is not compressed.
    :ivar note: why this is not the whole body.
    """

    data: bytes
    changed: bool
    note: str


def sendable_body(entry: Entry, *, secrets: bool) -> SendableBody:
    """Return a request body for export: the original bytes, or the masked content if the body may contain secrets."""
    if not secrets:
        content = content_of(entry, "request", secrets=False)
        if content.masked or (content.note and encoding_of(request_headers(entry))):
            return SendableBody(content.data, True, content.note)
    return SendableBody(entry.request.data, False, missing_from(entry, "request"))


def grpc_error_of(entry: Entry, answered: Headers, *, secrets: bool = False) -> str:
    """Return the status and message of a gRPC call that has failed; otherwise empty."""
    kind = header(answered, "content-type")
    if not kind.startswith("application/grpc"):
        return ""
    trailers = web_trailers(entry.response.data) if kind.startswith("application/grpc-web") else ()
    error = grpc_error(dict([*answered, *split_headers([*entry.trailers, *trailers])]))
    return error if secrets else mask_text(error, "")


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


def summarize(entry: Entry, *, secrets: bool = False) -> Summary:
    method = method_of(entry)
    answered = response_headers(entry)
    switched = method == "WS" and entry.status == 101
    return Summary(
        number=entry.number,
        at=entry.began,
        endpoint=entry.endpoint,
        method=method,
        target=shown_target(target_of(entry), secrets),
        status=entry.status,
        took=entry.took if entry.took >= 0 else None,
        type="websocket" if switched else short_type(header(answered, "content-type")),
        size=entry.response.size,
        messages=entry.counts if switched or entry.messages is not None else None,
        own=entry.own,
        rule=entry.rule,
        route=entry.route,
        failure=entry.failure,
        replay_of=entry.replay_of,
        edited=entry.edited,
        grpc_error=grpc_error_of(entry, answered, secrets=secrets),
    )


def describe(entry: Entry, replays: Sequence[int] = (), *, access: str = "", secrets: bool = False) -> Detail:
    """Return the inspector's detail view of a recorded request: its summary, client, and request and response headers,
    but no bodies.

    :param replays: the numbers of the recorded replays of this request.
    :param access: where the access rule that allowed the request is defined.
    :param secrets: whether to show secrets instead of masking them.
    """
    asked = request_headers(entry)
    switched = entry.status == 101
    summary = msgspec.structs.asdict(summarize(entry, secrets=secrets))
    response = _part(response_headers(entry), entry.response, secrets, switched, split_headers(entry.trailers))
    return Detail(
        **summary,
        client=client_of(entry),
        host=header(asked, "host") if secrets else mask_header("host", header(asked, "host")),
        reason=(entry.reason or REASONS.get(entry.status, b"")).decode("latin-1"),
        request=_part(asked, entry.request, secrets, switched),
        response=response if entry.status else None,
        seen=bool(entry.target),
        replays=replays,
        access=access,
    )


def client_of(entry: Entry) -> str:
    """Return the client's address as reported by the node; empty if the node did not report it."""
    client = client_in(entry.head.fields) if entry.head is not None else entry.client
    return client.decode("latin-1")


def _shown_headers(headers: Headers, secrets: bool) -> list[tuple[str, str, bool]]:
    shown = []
    for name, value in headers:
        masked = mask_header(name, value)
        shown.append((name, value if secrets else masked, masked != value))
    return shown


def _part(headers: Headers, body: Body, secrets: bool, switched: bool, trailers: Headers = ()) -> Part:
    return Part(
        headers=_shown_headers(headers, secrets),
        trailers=_shown_headers(trailers, secrets),
        type=header(headers, "content-type"),
        # After an upgrade, there are only messages.
        size=0 if switched else body.size,
        kept=body.kept,
    )


class ShownMessage(msgspec.Struct, frozen=True, kw_only=True):
    """A recorded WebSocket message or server-sent event, prepared for display in the inspector.

    :ivar number: the position of the message within its connection, starting at 1.
    :ivar text: the text of the message; ``None`` if the message is not text.
    :ivar own: whether the inspector injected the message.
    :ivar cut: whether only the beginning of the message was kept.
    """

    number: int
    from_client: bool
    after: float
    kind: str
    text: str | None
    size: int
    own: bool = False
    cut: bool = False


def describe_messages(entry: Entry, after: int, *, secrets: bool = False) -> Sequence[ShownMessage]:
    """Return a recorded request's WebSocket messages or server-sent events whose numbers are above ``after``, for
    display.
    """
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
        text = mask_text(text, "")
    return ShownMessage(
        number=number,
        from_client=message.from_client,
        after=message.after,
        kind=message.kind,
        text=text,
        size=message.size,
        own=message.own,
        # The size of an event includes the blank line after it.
        cut=text is not None and message.size > len(message.data) + (4 if message.kind == "event" else 0),
    )
