"""Formats recorded requests and their responses as an HTTP Archive (HAR 1.2)."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Final
from urllib.parse import parse_qsl

import msgspec

from pico.agent.inspector.store import Entry
from pico.agent.inspector.views import Headers, content_of, describe, header, sendable_body, shown_target

_LOG: Final = {"version": "1.2", "creator": {"name": "Pico", "version": "1"}}


def make_har(entries: Sequence[object]) -> dict[str, object]:
    """Wrap entries from :func:`make_har_entry` in the top-level ``log`` object of an HTTP Archive (HAR)."""
    return {"log": {**_LOG, "entries": entries}}


def write_har(entries: Iterable[dict[str, object] | None]) -> Iterator[bytes]:
    """Yield a HAR document in chunks, so that only one entry is in memory at a time.

    :param entries: the HAR entries; ``None`` stands for a request that was evicted from the store during the export.
    """
    yield b'{"log":%b,"entries":[' % msgspec.json.encode(_LOG)[:-1]
    separator = b""
    evicted = 0
    for entry in entries:
        if entry is None:
            evicted += 1
        else:
            yield separator + msgspec.json.encode(entry)
            separator = b","
    comment = b',"comment":"requests that were evicted during the export: %d"' % evicted if evicted else b""
    yield b"]%b}}\n" % comment


def make_har_entry(entry: Entry, service: str, *, secrets: bool = False) -> dict[str, object]:
    """Return a recorded request and its response as an entry of an HTTP Archive (HAR).

    :param service: the service's URL without a path.
    """
    shown = describe(entry, secrets=secrets)
    asked = [(name, value) for name, value, _ in shown.request.headers]
    answered = [(name, value) for name, value, _ in shown.response.headers] if shown.response is not None else []
    took = max(round(entry.took * 1000, 3), 0)
    problem = shown.failure or (shown.grpc_error and f"gRPC {shown.grpc_error}")
    return {
        "startedDateTime": datetime.fromtimestamp(entry.began, UTC).isoformat(timespec="milliseconds"),
        "time": took,
        "request": _request(entry, service, asked, secrets),
        "response": {
            "status": entry.status,
            "statusText": shown.reason,
            "httpVersion": "HTTP/1.1",
            "cookies": _cookies(value.partition(";")[0] for name, value in answered if name == "set-cookie"),
            "headers": _pairs(answered),
            "content": _content(entry, answered, secrets),
            "redirectURL": header(answered, "location"),
            "headersSize": -1,
            "bodySize": shown.response.size if shown.response is not None else -1,
            **_comment(problem),
        },
        "cache": {},
        "timings": {"send": 0, "wait": took, "receive": 0},
    }


def _request(entry: Entry, service: str, headers: Headers, secrets: bool) -> dict[str, object]:
    target = shown_target((entry.target or entry.path).decode("latin-1"), secrets)
    body = sendable_body(entry, secrets=secrets)
    if body.changed:
        headers = [pair for pair in headers if pair[0] not in ("content-encoding", "content-length")]
    request: dict[str, object] = {
        "method": entry.method.decode("latin-1"),
        "url": service + (target if target.startswith("/") else ""),
        "httpVersion": "HTTP/1.1",
        "cookies": _cookies(pair for name, value in headers if name == "cookie" for pair in value.split(";")),
        "headers": _pairs(headers),
        "queryString": _pairs(parse_qsl(target.partition("?")[2], keep_blank_values=True)),
        "headersSize": -1,
        "bodySize": entry.request.size,
    }
    if body.data or body.note:
        try:
            text = {"text": body.data.decode("utf-8"), **_comment(body.note)}
        except UnicodeDecodeError:
            # Only the content of a response has a field "encoding". Custom fields must begin with an underscore.
            comment = _comment("the text is in base64", body.note)
            text = {"text": b64encode(body.data).decode(), "_encoding": "base64", **comment}
        request["postData"] = {"mimeType": header(headers, "content-type"), **text}
    return request


def _content(entry: Entry, headers: Headers, secrets: bool) -> dict[str, object]:
    content = content_of(entry, "response", secrets=secrets)
    size = len((content_of(entry, "response", secrets=True) if content.masked else content).data)
    made: dict[str, object] = {"size": size, "mimeType": header(headers, "content-type")}
    if not header(headers, "content-encoding"):
        made["size"] = entry.response.size if entry.status != 101 else 0
    elif not content.note:
        made["compression"] = size - entry.response.size
    text = content.text
    made |= {"text": text} if text is not None else {"text": b64encode(content.data).decode(), "encoding": "base64"}
    return {**made, **_comment(content.note)}


def _pairs(pairs: Headers) -> list[dict[str, str]]:
    return [{"name": name, "value": value} for name, value in pairs]


def _cookies(pairs: Iterable[str]) -> list[dict[str, str]]:
    return _pairs([(name.strip(), value) for name, _, value in (pair.partition("=") for pair in pairs if pair.strip())])


def _comment(*notes: str) -> dict[str, str]:
    return {"comment": "; ".join(filter(None, notes))} if any(notes) else {}
