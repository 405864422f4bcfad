"""Exports recorded requests as curl commands, httpx calls, pytest tests, HAR and JSON.

An exported request is addressed directly to the service, and has the headers that the service originally received.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from pico.agent.inspector import shell
from pico.agent.inspector.compare import is_noise
from pico.agent.inspector.har import make_har, make_har_entry
from pico.agent.inspector.masking import MASK, mask_header, mask_target
from pico.agent.inspector.store import Entry
from pico.agent.inspector.views import (
    content_of,
    describe,
    describe_body,
    describe_messages,
    header,
    request_lines,
    response_headers,
    sendable_body,
    target_of,
)

#: Headers that are left out of exports, because the client or node that sends a request generates them.
_OWN = frozenset({"cdn-loop", "connection", "content-length", "transfer-encoding", "x-request-id"})

_CONTROLS = re.compile(r"[\x7f-\x9f\u200e\u200f\u202a-\u202e\u2066-\u2069]")

#: Response bodies longer than this many characters are not checked by an exported test.
_LONG = 2000


#: Bodies of at least this many bytes are piped to curl, because systems limit the length of an argument.
_MAX_ARGUMENT = 32_768

#: Targets that curl and httpx send unchanged: no dot segments, and nothing that they expand or escape.
_PLAIN_TARGET = re.compile(rb"(?!.*/\.\.?(?:[/?]|$))/[A-Za-z0-9/?&=%+,:;@._~-]*(?<!\?)")


class Exported(msgspec.Struct, frozen=True, kw_only=True):
    """A recorded request, prepared for being sent by another program.

    :ivar service: the service's URL without a path.
    :ivar headers: the header names, in lower case, and their values.
    :ivar note: why the body is incomplete; empty if it is whole.
    :ivar secrets: whether the export shows secrets.
    """

    method: str
    service: str
    target: bytes
    headers: Sequence[tuple[str, bytes]]
    body: bytes
    note: str
    secrets: bool

    @property
    def is_plain(self) -> bool:
        """Whether the request target (path and query) can be appended to the service's URL as it is."""
        return _PLAIN_TARGET.fullmatch(self.target.replace(MASK.encode(), b"x")) is not None

    @property
    def url(self) -> str:
        return self.service + (self.target.decode() if self.is_plain else "/")


def export_request(entry: Entry, service: str, *, secrets: bool) -> Exported:
    """Prepare a recorded request for being sent by another program.

    :param service: the service's URL without a path.
    """
    body = sendable_body(entry, secrets=secrets)
    dropped = _OWN | {"content-encoding"} if body.changed else _OWN
    target = (entry.target or entry.path).decode("utf-8", "surrogateescape")
    pairs = (line.partition(b":") for line in request_lines(entry))
    headers = [(name.decode().lower(), value.strip().decode("utf-8", "surrogateescape")) for name, _, value in pairs]
    if not secrets:
        target = mask_target(target)
        headers = [(name, mask_header(name, value)) for name, value in headers]
    return Exported(
        method=entry.method.decode("latin-1"),
        service=service,
        target=target.encode("utf-8", "surrogateescape"),
        headers=[(name, value.encode("utf-8", "surrogateescape")) for name, value in headers if name not in dropped],
        body=body.data,
        note=body.note,
        secrets=secrets,
    )


def _as_curl(entry: Entry, request: Exported) -> str:
    words = ["curl"]
    if request.method == "HEAD" and not request.body:
        words.append("--head")
    elif request.method != ("POST" if request.body else "GET"):
        method = request.method if request.method.isalpha() else shell.quote(request.method.encode())
        words.append(f"--request {method}")
    words.append(shell.quote(request.url.encode()))
    if not request.is_plain:
        words.append(f"--request-target {shell.quote(request.target)}")
    # With a semicolon, curl sends an empty header. With a colon and no value, it omits a header that it would add.
    lines = [name.encode() + (b": " + value if value else b";") for name, value in request.headers]
    names = {name for name, _ in request.headers}
    added = ["accept", "user-agent"]
    if request.body:
        added.append("content-type")
    if len(request.body) > 10**6:
        added.append("expect")
    lines += [f"{name}:".encode() for name in added if name not in names]
    if not request.body and request.method in ("POST", "PUT", "PATCH"):
        lines.append(b"content-length: 0")
    words += [f"--header {shell.quote(line)}" for line in lines]
    if "accept-encoding" in names:
        words.append("--compressed")
    if len(request.body) >= _MAX_ARGUMENT or not shell.is_literal(request.body):
        return f"{shell.printf(request.body)} | " + " \\\n  ".join([*words, "--data-binary @-"])
    if request.body:
        # --data would send a local file if the body begins with @.
        words.append(f"--data-raw {shell.quote(request.body)}")
    return " \\\n  ".join(words)


def _literal(value: object) -> str:
    """Format a value as a Python literal, with the double quotes that code formatters prefer."""
    if isinstance(value, str) and value.isprintable():
        return json.dumps(value, ensure_ascii=False)
    return repr(value)


def _bytes_literal(data: bytes, *, encoded: bool = False) -> str:
    """Format bytes as a Python literal, using a string literal if the bytes are valid UTF-8.

    :param encoded: whether to append ``.encode()`` to a non-ASCII string, because httpx accepts only ASCII strings
        here.
    """
    try:
        return _literal(data.decode("utf-8")) + (".encode()" if encoded and not data.isascii() else "")
    except UnicodeDecodeError:
        return repr(data)


def _call(request: Exported, indent: str) -> str:
    """Return the source code of the httpx call that sends a request."""
    lines = [f"{indent}    {_literal(request.method)},", f"{indent}    {_literal(request.url)},"]
    if not request.is_plain:
        lines.append(f'{indent}    extensions={{"target": {request.target!r}}},')
    if request.headers:
        pairs = "".join(
            f"{indent}        ({_literal(name)}, {_bytes_literal(value, encoded=True)}),\n"
            for name, value in request.headers
        )
        lines.append(f"{indent}    headers=[\n{pairs}{indent}    ],")
    if request.body:
        lines.append(f"{indent}    content={_bytes_literal(request.body)},")
    # Only a client accepts extensions.
    return "\n".join(["httpx.request(" if request.is_plain else "httpx.Client().request(", *lines, f"{indent})"])


def _as_httpx(entry: Entry, request: Exported) -> str:
    return f"import httpx\n\nresponse = {_call(request, '')}\nprint(response.status_code, response.text)"


def _as_pytest(entry: Entry, request: Exported) -> str:
    path = mask_target(target_of(entry)).partition("?")[0]
    words = re.sub(r"[^a-z0-9]+", "_", f"{request.method} {path}".lower()).strip("_")
    checks = [f"assert response.status_code == {entry.status}", *_checks(entry, request.secrets)]
    body = "".join(f"    {line}\n" for check in checks for line in check.splitlines())
    return f"import httpx\n\n\ndef test_{words}() -> None:\n    response = {_call(request, '    ')}\n{body}".rstrip()


def _checks(entry: Entry, secrets: bool) -> Iterator[str]:
    """Yield the test's assertions about the response body. Times, IDs and masked secrets may have any value."""
    content = content_of(entry, "response", secrets=secrets)
    text = content.text
    if text is None or content.note or len(text) > _LONG:
        yield "# The body is not checked, because it is binary, incomplete or long."
        return
    if "json" in header(response_headers(entry), "content-type"):
        try:
            answer = json.loads(text)
        except (ValueError, RecursionError):
            answer = None
        if answer is not None:
            yield "answer = response.json()"
            yield f"assert answer == {_expected(answer, 'answer', '', '')}"
            return
    if content.masked:
        yield "# The body is not checked, because it has secrets."
    elif text:
        yield f"assert response.text == {_literal(text)}"


def _expected(value: object, path: str, name: str, indent: str) -> str:
    """Format an expected JSON value as Python. A value that varies is replaced by its own path in the actual
    response.
    """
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
    varies = isinstance(value, str | int | float) and (MASK in str(value) or is_noise(name, str(value)))
    return path if varies else _literal(value)


_AS: Mapping[str, Callable[[Entry, Exported], str]] = {"curl": _as_curl, "httpx": _as_httpx, "pytest": _as_pytest}

#: The forms in which a request can be exported.
FORMS = (*_AS, "har", "json")


def export(entry: Entry, form: str, service: str, *, secrets: bool = False) -> str:
    """Return a recorded request as a curl command, an httpx call, a pytest test, HAR or JSON, as ``form`` selects.

    :param service: the service's URL without a path.
    :raises ValueError: ``form`` is not in :data:`FORMS`.
    """
    if form == "har":
        return _dump(make_har([make_har_entry(entry, service, secrets=secrets)]))
    if form == "json":
        return _dump(make_json(entry, secrets=secrets))
    if form not in _AS:
        raise ValueError(f"{form!r} is not a form; must be {', '.join(FORMS[:-1])} or {FORMS[-1]}")
    request = export_request(entry, service, secrets=secrets)
    # An interactive zsh has no comments, and would run what follows a semicolon.
    warning = f"# INCOMPLETE: {request.note.replace(';', ',')}\n" if request.note else ""
    return warning + _AS[form](entry, request)


def _dump(value: object) -> str:
    """Format indented JSON, and escape the control characters that JSON allows but terminals would interpret."""
    text = json.dumps(value, indent=2, ensure_ascii=False)
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def make_json(entry: Entry, *, secrets: bool = False) -> dict[str, object]:
    """Return all details of a recorded request for JSON output, with its bodies as text or in base64."""
    made = msgspec.to_builtins(describe(entry, secrets=secrets))
    made["request"] |= msgspec.to_builtins(describe_body(entry, "request", secrets=secrets))
    if made["response"] is not None:
        made["response"] |= msgspec.to_builtins(describe_body(entry, "response", secrets=secrets))
    if entry.messages is not None:
        made["messages"] = msgspec.to_builtins(describe_messages(entry, 0, secrets=secrets))
    return dict(made)
