"""Which headers pass between a tunnel's streams and the local service, and how they are rewritten.

``X-Forwarded-*`` headers from the node pass, unless the host is rewritten. Hop-by-hop headers and Pico's own end here.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence
from typing import Final

from pico.agent.http.rewriter import FORWARDED_HEADERS, REQUEST_HEADERS, RESPONSE_HEADERS, HostRewriter
from pico.base.names import AGENT_COOKIE, OWN_HEADERS
from pico.net.http.headers import HOP_BY_HOP, is_forged, is_misleading
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import Header


class HeaderRule(enum.IntEnum):
    """Whether the agent forwards, drops or rewrites a header. The value is cached in the ``tag`` of a parsed
    :class:`pico.wire.http1.headers.Header`.
    """

    PASS = 0
    DROP = 1
    #: The Host header, which is regenerated in requests and forwarded unchanged in responses.
    HOST = 2
    #: The TE header, of which only the value ``trailers`` is forwarded.
    TE = 3
    #: Names a URL in requests; see :meth:`HostRewriter.request_value`.
    ORIGIN = 4
    #: Names a URL, domain or path in responses; see :meth:`HostRewriter.response_value`.
    LOCATION = 5
    #: In requests, the host or scheme in the client's URL; see :meth:`HostRewriter.forwarded_value`.
    FORWARDED = 6
    #: A header that could mislead the service. It is dropped from requests and forwarded in responses.
    MISLEADING = 7
    #: In requests, passes without the agent's own cookie.
    COOKIE = 8


_DROP: Final[HeaderRule] = HeaderRule.DROP
_TE: Final[HeaderRule] = HeaderRule.TE
_ORIGIN: Final[HeaderRule] = HeaderRule.ORIGIN
_LOCATION: Final[HeaderRule] = HeaderRule.LOCATION
_FORWARDED: Final[HeaderRule] = HeaderRule.FORWARDED
_COOKIE: Final[HeaderRule] = HeaderRule.COOKIE

#: The rules whose headers are forwarded in responses.
PASSING: Final[frozenset[int]] = frozenset(HeaderRule) - {HeaderRule.DROP, HeaderRule.TE}

_RULES: Final = {
    b"host": HeaderRule.HOST,
    b"te": HeaderRule.TE,
    **dict.fromkeys(REQUEST_HEADERS, HeaderRule.ORIGIN),
    **dict.fromkeys(RESPONSE_HEADERS, HeaderRule.LOCATION),
    **dict.fromkeys(FORWARDED_HEADERS, HeaderRule.FORWARDED),
}

#: The usual spelling of request headers. HTTP/2 and some proxies send all names in lower case, but many devices
#: recognize only this spelling.
_USUAL_NAMES: Final = {
    name.lower(): name
    for name in (
        b"Accept Accept-Charset Accept-Encoding Accept-Language Access-Control-Request-Headers "
        b"Access-Control-Request-Method Authorization Cache-Control Content-Disposition Content-Encoding "
        b"Content-Language Content-MD5 Content-Range Content-Type Cookie Date Depth Destination DNT Expect If If-Match "
        b"If-Modified-Since If-None-Match If-Range If-Unmodified-Since Last-Event-ID Lock-Token Origin Overwrite "
        b"Pragma Range Referer Sec-WebSocket-Extensions Sec-WebSocket-Key Sec-WebSocket-Protocol Sec-WebSocket-Version "
        b"SOAPAction Timeout Upgrade-Insecure-Requests User-Agent X-CSRF-Token X-Requested-With X-XSRF-TOKEN"
    ).split()
}

_PREFIX: Final = b"x-forwarded-prefix:"
_PLAIN_PATH: Final = re.compile(rb"(?:/[\w.~%@-]++)++")

_OWN_PAIR: Final = re.compile(rb"(?:\A|(?<=;))[ \t]*%b=[^;]*(?:;|\Z)" % re.escape(AGENT_COOKIE.encode("ascii")))


def header_rule(name: bytes) -> int:
    """Return whether the agent forwards, drops or rewrites the header with this lower-case name, as a
    :class:`HeaderRule`.
    """
    rule = _RULES.get(name)
    if rule is not None:
        return rule
    if name in HOP_BY_HOP or name.startswith(OWN_HEADERS) or is_forged(name):
        return HeaderRule.DROP
    return HeaderRule.PASS


def protected_header_rule(name: bytes) -> int:
    """Return the :class:`HeaderRule` for a header name on an endpoint with access rules.

    The service of such an endpoint may trust identity headers, so clients must not be able to send them.
    """
    if is_misleading(name):
        return HeaderRule.MISLEADING
    return HeaderRule.COOKIE if name == b"cookie" else header_rule(name)


# Rewritten lines are kept with a section that comes again (``Fields.note``): as a tuple for requests, as a list for
# responses. That is correct because a cache serves only one service, and with it only one rewriter. Routes share
# the cache for requests with the main service, so they do not use the notes.


def request_lines(head: RequestHead, rewriter: HostRewriter | None) -> list[bytes]:
    """Return the header lines of a request to the service.

    :param rewriter: translates the host and the base path, if given.
    """
    options = head.connection_options or ()
    section = head.fields.rest or head.fields
    lines = section.note
    if not isinstance(lines, tuple) or head.host != section.host:
        lines = tuple(_rewrite_lines(head, section.headers, rewriter))
        if head.host == section.host:
            section.note = lines
    if section is not head.fields:
        first = head.fields.headers[0]
        if first.name not in options:
            return [first.line, *lines]
    return [*lines]


def uncached_request_lines(head: RequestHead, rewriter: HostRewriter | None) -> list[bytes]:
    """Return the header lines of a request without the cache, for a route or a rewriter that applies only sometimes."""
    return _rewrite_lines(head, head.headers, rewriter)


def with_prefix(lines: Sequence[bytes], prefix: bytes, *, trusted: bool) -> list[bytes]:
    """Return the header lines of a request with ``X-Forwarded-Prefix`` for a route that has removed a prefix.

    :param trusted: whether an existing value comes from a trusted proxy, which has removed a prefix of its own.
    """
    given = [line for line in lines if line[: len(_PREFIX)].lower() == _PREFIX]
    outer = b""
    if trusted and len(given) == 1:
        outer = given[0][len(_PREFIX) :].strip().removesuffix(b"/")
    whole = outer.removesuffix(prefix) + prefix if _PLAIN_PATH.fullmatch(outer) else prefix
    return [*(line for line in lines if line[: len(_PREFIX)].lower() != _PREFIX), b"X-Forwarded-Prefix: " + whole]


def _rewrite_lines(head: RequestHead, headers: Sequence[Header], rewriter: HostRewriter | None) -> list[bytes]:
    """Return the header lines to send to the service: ``headers`` without those that must be dropped, with URLs
    rewritten to the service's address, and with a Host header. No cache is used or changed.
    """
    options = head.connection_options or ()
    made = []
    for header in headers:
        if header.name in options:
            continue
        tag = header.tag
        if not tag or tag == _LOCATION:
            line = header.line
            made.append(line if line[0] < 0x61 else _respelled(header, line))
        elif tag == _ORIGIN:
            value = header.value if rewriter is None else rewriter.request_value(header.name, header.value, head)
            line = _with_value(header, value)
            made.append(line if line[0] < 0x61 else _respelled(header, line))
        elif tag == _FORWARDED:
            value = header.value if rewriter is None else rewriter.forwarded_value(header.name, header.value)
            made.append(_with_value(header, value))
        elif tag == _TE and b"trailers" in header.value.lower():
            made.append(b"TE: trailers")
        elif tag == _COOKIE:
            made += _without_own_cookie(_respelled(header, header.line), header.value)
    host = rewriter.host if rewriter is not None and rewriter.host else head.host
    if host is not None:
        made.append(b"Host: " + host)
    return made


def _respelled(header: Header, line: bytes) -> bytes:
    """Return a header's line with the usual spelling of its name, if the name is well known and in lower case."""
    usual = _USUAL_NAMES.get(header.name)
    if usual is None or not line.startswith(header.name):
        return line
    return usual + line[len(usual) :]


def _with_value(header: Header, value: bytes) -> bytes:
    if value == header.value:
        return header.line
    return header.line[: len(header.name)] + b": " + value


def _without_own_cookie(line: bytes, value: bytes) -> list[bytes]:
    rest = _OWN_PAIR.sub(b"", value).strip(b"; ")
    if rest == value:
        return [line]
    return [b"Cookie: " + rest] if rest else []


def response_lines(head: ResponseHead, rewriter: HostRewriter | None, request: RequestHead) -> list[bytes]:
    """Return the header lines of a response to the node.

    :param rewriter: the one that the request was rewritten with.
    """
    lines = head.fields.note
    return lines if isinstance(lines, list) else uncached_response_lines(head, rewriter, request)


def uncached_response_lines(head: ResponseHead, rewriter: HostRewriter | None, request: RequestHead) -> list[bytes]:
    """Like :func:`response_lines`, for a rewriter that applies only to some of a service's requests."""
    options = head.connection_options or ()
    headers = [h for h in head.headers if h.tag != _DROP and h.tag != _TE and h.name not in options]
    lines = [header.line for header in headers]
    if rewriter is None or not any(header.tag == _LOCATION for header in headers):
        head.fields.note = lines
        return lines
    # These lines depend on the request.
    for number, header in enumerate(headers):
        is_redirect = header.name == b"location" and 300 <= head.status < 400
        if header.tag == _LOCATION and not (is_redirect and rewriter.is_public_redirect(header.value, request)):
            lines[number] = _with_value(header, rewriter.response_value(header.name, header.value, request))
    return lines
