"""Requests in the forms of other programs: curl, httpx, pytest, HAR and JSON.

They go to the service itself, with the headers that it got from the node.
"""

from __future__ import annotations

import json
import re
import shlex
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from pico.inspector.compare import is_noise
from pico.inspector.masking import mask_header, mask_target, mask_text
from pico.inspector.store import Body, Entry
from pico.inspector.views import (
    Headers,
    describe,
    describe_messages,
    header,
    request_headers,
    response_headers,
    target_of,
    text_of,
)

#: Headers that each client or node makes itself.
_OWN = frozenset({"cdn-loop", "connection", "content-length", "transfer-encoding", "x-request-id"})

_CONTROLS = re.compile(r"[\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]")

#: Text bodies from this many characters on do not belong into a test.
_LONG = 2000


class Exported(msgspec.Struct, frozen=True, kw_only=True):
    """A request as it is sent again.

    :ivar url: of the service.
    :ivar masked: whether secrets are missing.
    :ivar cut: whether the body is incomplete.
    """

    method: str
    url: str
    headers: Headers
    body: bytes
    masked: bool
    cut: bool


def export_request(entry: Entry, service: str, *, secrets: bool) -> Exported:
    """Return a request as other programs can send it.

    :param service: its URL without a path.
    """
    target = entry.target.decode("latin-1") or target_of(entry)
    headers = [pair for pair in request_headers(entry) if pair[0] not in _OWN]
    body = entry.request.data
    shown_target, shown_headers, shown_body = target, headers, body
    if not secrets:
        shown_target = mask_target(target)
        shown_headers = [(name, mask_header(name, value)) for name, value in headers]
        text = text_of(entry.request, headers) if not header(headers, "content-encoding") else None
        if text is not None:
            shown_body = mask_text(text, header(headers, "content-type")).encode()
    return Exported(
        method=entry.method.decode("latin-1"),
        url=service + shown_target,
        headers=shown_headers,
        body=shown_body,
        masked=(shown_target, shown_headers, shown_body) != (target, headers, body),
        cut=entry.request.size > len(body),
    )


def _as_curl(entry: Entry, request: Exported) -> str:
    words = ["curl"]
    if request.method != ("POST" if request.body else "GET"):
        words.append("--head" if request.method == "HEAD" else f"--request {shlex.quote(request.method)}")
    words.append(_quote(request.url))
    # Without a value, curl would leave the header out.
    words += [f"--header {_quote(f'{name}: {value}' if value else f'{name};')}" for name, value in request.headers]
    if header(request.headers, "accept-encoding"):
        words.append("--compressed")
    before = ""
    if request.body:
        names = {name for name, _ in request.headers}
        if "content-type" not in names:
            words.append("--header 'content-type:'")
        if "expect" not in names and len(request.body) > 1_000_000:
            words.append("--header 'expect:'")
        try:
            text = request.body.decode("utf-8")
        except UnicodeDecodeError:
            text = "\0"
        if "\0" in text:
            before = f"echo {b64encode(request.body).decode()} | base64 -d | "
            words.append("--data-binary @-")
        else:
            # --data would send a local file if the body begins with @.
            words.append(f"--data-raw {_quote(text)}")
    return before + " \\\n  ".join(words)


def _quote(text: str) -> str:
    """Quote a word for a shell. Control characters stay visible, so that a terminal does not obey them."""
    if all(each.isprintable() or each in "\n\t" for each in text):
        return "'" + text.replace("'", "'\\''") + "'"
    escaped = text.replace("\\", "\\\\").replace("'", "\\'")
    return "$'" + "".join(each if each.isprintable() else _escape(each) for each in escaped) + "'"


def _escape(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))


def _literal(value: object) -> str:
    """Write a value as Python, with the quotes that formatters prefer."""
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str) and value.isprintable() else repr(value)


def _call(request: Exported, indent: str) -> str:
    """The call of httpx that sends a request."""
    lines = [f"{indent}    {_literal(request.method)},", f"{indent}    {_literal(request.url)},"]
    if request.headers:
        pairs = "".join(f"{indent}        ({_literal(name)}, {_literal(value)}),\n" for name, value in request.headers)
        lines.append(f"{indent}    headers=[\n{pairs}{indent}    ],")
    if request.body:
        try:
            body = _literal(request.body.decode("utf-8"))
        except UnicodeDecodeError:
            body = repr(request.body)
        lines.append(f"{indent}    content={body},")
    return "\n".join(["httpx.request(", *lines, f"{indent})"])


def _as_httpx(entry: Entry, request: Exported) -> str:
    return f"import httpx\n\nresponse = {_call(request, '')}\nprint(response.status_code, response.text)"


def _as_pytest(entry: Entry, request: Exported) -> str:
    words = re.sub(r"[^a-z0-9]+", "_", f"{request.method} {target_of(entry).partition('?')[0]}".lower()).strip("_")
    checks = [f"assert response.status_code == {entry.status}", *_checks(entry)]
    body = "".join(f"    {line}\n" for check in checks for line in check.splitlines())
    return f"import httpx\n\n\ndef test_{words}() -> None:\n    response = {_call(request, '    ')}\n{body}".rstrip()


def _checks(entry: Entry) -> Iterator[str]:
    """What a test expects of the body. Times and ids may have any value."""
    headers = response_headers(entry)
    text = text_of(entry.response, headers)
    if text is None or entry.response.size > entry.response.kept or len(text) > _LONG or not text:
        return
    if "json" in header(headers, "content-type"):
        try:
            answer = json.loads(text)
        except (ValueError, RecursionError):
            answer = None
        if answer is not None:
            yield "answer = response.json()"
            yield f"assert answer == {_expected(answer, 'answer', '', '')}"
            return
    yield f"assert response.text == {_literal(text)}"


def _expected(value: object, path: str, name: str, indent: str) -> str:
    """Write a value as Python. What is noise is taken from the answer itself."""
    below = indent + "    "
    if isinstance(value, dict) and value:
        members = (
            f"{below}{_literal(key)}: {_expected(each, f'{path}[{_literal(key)}]', key, below)},\n"
            for key, each in value.items()
        )
        return "{\n" + "".join(members) + indent + "}"
    if isinstance(value, list) and value:
        items = (f"{below}{_expected(each, f'{path}[{number}]', name, below)},\n" for number, each in enumerate(value))
        return "[\n" + "".join(items) + indent + "]"
    return path if isinstance(value, str | int | float) and is_noise(name, str(value)) else _literal(value)


_AS: Mapping[str, Callable[[Entry, Exported], str]] = {"curl": _as_curl, "httpx": _as_httpx, "pytest": _as_pytest}

#: The forms in which a request can be exported.
FORMS = (*_AS, "har", "json")


def export(entry: Entry, form: str, service: str, *, secrets: bool = False) -> str:
    """Return a request in one of :data:`FORMS`.

    :raises ValueError: there is no such form.
    """
    if form == "har":
        return _dump(make_har([make_har_entry(entry, service, secrets=secrets)]))
    if form == "json":
        return _dump(make_json(entry, secrets=secrets))
    if form not in _AS:
        raise ValueError(f"{form!r} is not a form; must be {', '.join(FORMS[:-1])} or {FORMS[-1]}")
    return _AS[form](entry, export_request(entry, service, secrets=secrets))


def _dump(value: object) -> str:
    """Write JSON for people. Terminals obey some characters that it leaves as they are."""
    text = json.dumps(value, indent=2, ensure_ascii=False)
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def make_json(entry: Entry, *, secrets: bool = False) -> dict[str, object]:
    """Return all about an entry, with its bodies as text or in base64."""
    made = msgspec.to_builtins(describe(entry, secrets=secrets))
    parts = ("request", entry.request, request_headers(entry)), ("response", entry.response, response_headers(entry))
    for name, body, headers in parts:
        if made[name] is not None:
            made[name] |= _content(body, headers, secrets)
    if entry.messages is not None:
        made["messages"] = msgspec.to_builtins(describe_messages(entry, 0, secrets=secrets))
    return dict(made)


def _content(body: Body, headers: Headers, secrets: bool) -> dict[str, str]:
    text = text_of(body, headers)
    if text is None:
        return {"text": b64encode(body.data).decode(), "encoding": "base64"}
    return {"text": text if secrets else mask_text(text, header(headers, "content-type"))}


def make_har(entries: Sequence[object]) -> dict[str, object]:
    """Return an HTTP Archive (http://www.softwareishard.com/blog/har-12-spec/).

    :param entries: made by :func:`make_har_entry`.
    """
    return {"log": {"version": "1.2", "creator": {"name": "Pico", "version": "1"}, "entries": entries}}


def make_har_entry(entry: Entry, service: str, *, secrets: bool = False) -> dict[str, object]:
    """Return a request and its response as an entry of an HTTP archive.

    :param service: its URL without a path.
    """
    request = export_request(entry, service, secrets=secrets)
    answered = describe(entry, secrets=secrets)
    took = max(round(entry.took * 1000, 3), 0)
    sent: dict[str, object] = {
        "method": request.method,
        "url": request.url,
        "httpVersion": "HTTP/1.1",
        "cookies": [],
        "headers": [{"name": name, "value": value} for name, value in request.headers],
        "queryString": [],
        "headersSize": -1,
        "bodySize": entry.request.size,
    }
    if request.body:
        kind = header(request.headers, "content-type")
        sent["postData"] = {"mimeType": kind, "text": request.body.decode("utf-8", "replace")}
    headers = answered.response.headers if answered.response is not None else ()
    content = {"size": entry.response.size, "mimeType": answered.response.type if answered.response else ""}
    return {
        "startedDateTime": datetime.fromtimestamp(entry.began, UTC).isoformat(timespec="milliseconds"),
        "time": took,
        "request": sent,
        "response": {
            "status": entry.status,
            "statusText": answered.reason,
            "httpVersion": "HTTP/1.1",
            "cookies": [],
            "headers": [{"name": name, "value": value} for name, value, _ in headers],
            "content": content | _content(entry.response, response_headers(entry), secrets),
            "redirectURL": header(response_headers(entry), "location"),
            "headersSize": -1,
            "bodySize": entry.response.size,
        },
        "cache": {},
        "timings": {"send": 0, "wait": took, "receive": 0},
    }
