"""Helpers with which a gate reads credentials from requests and builds the responses to denied requests."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Container, Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl

import attrs

from pico.access.authenticators.base import Challenge, Visit
from pico.access.page import MARK, NOT_RECEIVED, PAGE_LINES, entry_page, notice_page
from pico.base.names import AGENT_COOKIE, PASSWORD_HEADER
from pico.net.http.exchange import Exchange
from pico.net.http.headers import REQUEST_ID_LINE, received_id
from pico.net.http.origins import OTHER_ORIGIN, parse_origin
from pico.net.http.responses import Response, error_response, wants_page
from pico.wire.http1.events import RequestHead

#: The maximum size of a submitted password form, in bytes.
MAX_FORM: Final = 4096

#: The prefix of the names of Pico's cookies.
OWN_COOKIES: Final = b"__Host-pico"

#: The headers in which clients of Anthropic's, Azure's and Google's APIs send their key.
API_KEY_HEADERS: Final = (b"x-api-key", b"api-key", b"x-goog-api-key")

#: How the User-Agent of a browser begins. Some programs, such as Java's HttpURLConnection, also accept HTML.
#: curl accepts HTML only when its user asks for a page.
_BROWSERS: Final = (b"Mozilla/", b"Opera/", b"Lynx/", b"Links", b"ELinks", b"w3m/", b"curl/")


def cookies_in(head: RequestHead, name: str) -> Sequence[str]:
    """Return the values of a cookie."""
    pairs = [pair for header in head.headers if header.name == b"cookie" for pair in header.value.split(b";")]
    prefix = name.encode("ascii") + b"="
    return [pair.strip()[len(prefix) :].decode("latin-1") for pair in pairs if pair.strip().startswith(prefix)]


def without_parameter(target: bytes, name: bytes) -> bytes:
    """Return a request target without the query parameter of the given name."""
    path, _, query = target.partition(b"?")
    kept = b"&".join(each for each in query.split(b"&") if each.partition(b"=")[0] != name)
    return path + b"?" + kept if kept else path


def take_parameter(head: RequestHead, name: bytes) -> bytes:
    """Remove a parameter from a request, and return its first value; empty if there is none."""
    query = head.path.partition(b"?")[2]
    values = [each.partition(b"=")[2] for each in query.split(b"&") if each.partition(b"=")[0] == name]
    if values:
        head.path = without_parameter(head.path, name)
    return values[0] if values else b""


def without_node_cookies(line: bytes, keep: bytes = AGENT_COOKIE.encode("ascii")) -> bytes:
    """Return a Cookie header line without the nodes' cookies, which services must not see; empty if none remain.

    :param keep: the name of the only cookie of Pico that stays.
    """
    if line.find(OWN_COOKIES) < 0:
        return line
    pairs = [(pair.partition(b"=")[0].strip(), pair.strip()) for pair in line.partition(b":")[2].split(b";")]
    kept = [pair for name, pair in pairs if pair and (name == keep or not name.startswith(OWN_COOKIES))]
    return b"Cookie: " + b"; ".join(kept) if kept else b""


def basic_password(head: RequestHead) -> str | None:
    """Return the password of HTTP basic authentication (RFC 7617), or ``None``. The user name is ignored."""
    scheme, _, encoded = head.fields.value(b"authorization").partition(b" ")
    if scheme.lower() != b"basic":
        return None
    try:
        password = b64decode(encoded.strip()).partition(b":")[2]
    except ValueError:
        return ""
    return _decode_password(password)


def bearer_password(head: RequestHead) -> str | None:
    """Return the value of ``Authorization: Bearer``, or ``None`` if there is no such value or it is a JSON Web Token.

    A JSON Web Token is meant for a node or for the service, and must not count as a wrong password.
    """
    scheme, _, value = head.fields.value(b"authorization").partition(b" ")
    return _key_password(value.strip()) if scheme.lower() == b"bearer" else None


def api_key_passwords(head: RequestHead) -> Mapping[bytes, str]:
    """Return the values of a request's :data:`API_KEY_HEADERS` by their names, except for JSON Web Tokens."""
    return {name: key for name in API_KEY_HEADERS if (key := _key_password(head.fields.value(name)))}


def _key_password(value: bytes) -> str | None:
    if not value or (value.startswith(b"eyJ") and value.count(b".") == 2):
        return None
    return _decode_password(value)


def header_password(head: RequestHead) -> str | None:
    """Return the value of ``x-pico-password``, or ``None`` if the header is missing or empty."""
    return _decode_password(head.fields.value(PASSWORD_HEADER)) or None


def _decode_password(password: bytes) -> str:
    try:
        return password.decode("utf-8")
    except UnicodeDecodeError:
        return password.decode("latin-1")  # as Python's requests and older programs send it


def is_from_elsewhere(head: RequestHead) -> bool:
    """Whether a browser says that a page of another host has caused a request."""
    return head.fields.value(b"sec-fetch-site") in OTHER_ORIGIN


def is_foreign(head: RequestHead, host: str, origins: Container[bytes] = ()) -> bool:
    """Return whether a page on another host may have sent a request without the visitor's intent (CSRF).

    Browsers treat all endpoints below a domain as one site, so SameSite cookies are sent with such requests too.

    :param origins: the other origins whose scripts are allowed to send requests.
    """
    value = head.fields.value
    origin = value(b"origin")
    if head.upgrade is not None and origin:
        page = parse_origin(origin.decode("latin-1"))
        return page is None or (page.host != host and origin not in origins)
    if not is_from_elsewhere(head):
        return False
    mode = value(b"sec-fetch-mode")
    if mode == b"cors":
        return origin not in origins
    # A person who follows a link has caused it. A form may be sent by a script.
    return not (mode == b"navigate" and head.method in (b"GET", b"HEAD"))


def may_be_form(visit: Visit) -> bool:
    """Return whether a request could be the submission of one of Pico's forms.

    Cross-origin requests never qualify, because other pages could request access or guess passwords through their
    visitors' browsers.
    """
    head = visit.exchange.head
    kind = head.fields.value(b"content-type").partition(b";")[0].strip().lower()
    return (
        head.method == b"POST"
        and not visit.foreign
        and kind == b"application/x-www-form-urlencoded"
        and 0 < head.fields.content_length <= MAX_FORM
    )


def navigates(head: RequestHead) -> bool:
    """Return whether a request is a browser navigation. Programs and scripts must not be sent an HTML form."""
    mode = head.fields.value(b"sec-fetch-mode")
    if mode:
        return mode == b"navigate"
    agent = head.fields.value(b"user-agent")
    is_program = bool(agent) and not agent.startswith(_BROWSERS)
    return head.method in (b"GET", b"HEAD", b"POST") and not is_program and wants_page(head.headers)


def is_from_browser(head: RequestHead) -> bool:
    """Whether a request has the fetch metadata of a browser. The ``fetch`` of Node.js sends only Sec-Fetch-Mode."""
    return bool(head.fields.value(b"sec-fetch-site") or head.fields.value(b"sec-fetch-dest"))


def own_form(visit: Visit, body: bytes | None) -> Mapping[str, str]:
    """Return the fields, by name, of a submitted form that Pico itself has shown, such as the password form. The result
    is empty for any other request.

    :param body: the request's body, or ``None`` if it was not read. Its size and origin are checked here.
    """
    if body is None or not may_be_form(visit):
        return {}
    fields = dict(parse_qsl(body.decode("utf-8", "replace"), keep_blank_values=True))
    return fields if MARK in fields else {}


def challenge_response(
    exchange: Exchange, host: str, challenges: Sequence[Challenge], first: Challenge, *, lost: bool = False
) -> Response:
    """Return the response that tells a client how to authenticate.

    :param first: the challenge whose status and error programs get. Browsers are shown all challenges.
    :param lost: whether the visitor has submitted data to the service, and has to send it again afterwards.
    """
    head = exchange.head
    if len(challenges) == 1 and first.location and navigates(head):
        return Response(303, b"", (b"Location: " + first.location, *first.lines, *PAGE_LINES[2:4]))
    parts = [challenge.html for challenge in challenges if challenge.html]
    if not parts:
        response = refusal(exchange, host, first.status, first.error, first.detail)
    else:
        page = entry_page(host, first.title, [parts[0], NOT_RECEIVED, *parts[1:]] if lost else parts)
        response = make_answer(exchange, first.status, first.error, first.detail, page)
    lines = [line for line in response.lines if not line.startswith(b"WWW-Authenticate:")]
    if first.status == 401:
        # Browsers would show a dialog of their own for Basic, and ignore schemes that they do not know.
        person = navigates(head) or is_from_browser(head)
        schemes = dict.fromkeys(challenge.scheme for challenge in challenges if challenge.scheme)
        lines += [b"WWW-Authenticate: " + scheme for scheme in ([b"Form"] if person or not schemes else schemes)]
    return attrs.evolve(response, lines=[*lines, *(line for challenge in challenges for line in challenge.lines)])


def id_of(exchange: Exchange) -> bytes:
    """Return the ID of a request. On agents, it is read from the headers on first use."""
    if not exchange.request_id:
        exchange.request_id = received_id(exchange.head)
    return exchange.request_id


def refusal(exchange: Exchange, host: str, status: int, error: str, detail: str) -> Response:
    """Return the response to a denied request for which no authentication method is available."""
    text = "If you should have, send the owner this number:" if id_of(exchange) else "Ask the owner of this page."
    page = notice_page(host, "You have no access", text, id_of(exchange).decode("ascii"))
    return make_answer(exchange, status, error, detail, page)


def ambiguous(exchange: Exchange) -> Response:
    detail = "services read this path in different ways; check its letter case, and remove .., //, ; and extra escapes"
    return make_error(exchange, 400, "ambiguous path", detail)


def make_answer(exchange: Exchange, status: int, error: str, detail: str, page: bytes) -> Response:
    """Return an error response: the HTML ``page`` for a browser navigation, or JSON with ``error`` and ``detail`` for
    any other client.
    """
    if not navigates(exchange.head):
        return make_error(exchange, status, error, detail)
    named = (REQUEST_ID_LINE + id_of(exchange),) if id_of(exchange) else ()
    return Response(status, page, (*named, *PAGE_LINES))


def make_error(exchange: Exchange, status: int, error: str, detail: str, *, close: bool = False) -> Response:
    return error_response(status, error, detail, headers=exchange.head.headers, request_id=id_of(exchange), close=close)
