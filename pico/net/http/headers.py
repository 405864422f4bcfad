"""Header rules that nodes and agents share: hop-by-hop headers, forged ones, and the request id.

Request ids connect the log lines of all programs that a request passes through. They travel in ``X-Request-Id``. An id
that a client or a proxy in front has set is kept if it is harmless; otherwise Pico makes one. Ids are predictable.
"""

from __future__ import annotations

import random
import re
from collections.abc import Sequence
from typing import Final

from pico.base.names import IDENTITY_HEADERS, OWN_HEADERS
from pico.wire.http1.events import RequestHead
from pico.wire.http1.headers import Header

#: Headers that concern one connection, or that are written with a message's framing.
HOP_BY_HOP: Final = frozenset(
    {
        b"connection",
        b"content-length",
        b"http2-settings",
        b"keep-alive",
        b"proxy-authenticate",
        b"proxy-authorization",
        b"proxy-connection",
        b"transfer-encoding",
        b"upgrade",
    }
)

#: Other headers that only a proxy may set, by name and by prefix.
_SET_BY_PROXIES: Final = frozenset({b"forwarded", b"host", b"te", b"x-real-ip", b"x-request-id"})
_PREFIXES_SET_BY_PROXIES: Final = (*OWN_HEADERS, b"remote-", b"x-forwarded-", b"x-remote-")

#: Matches the characters in header names that CGI-style servers treat like hyphens.
_REPLACED: Final = re.compile(rb"[^0-9a-z-]")

#: Headers that make some services use a different path, method or user than the access rules have checked.
_OVERRIDES: Final = frozenset(
    {
        b"x-forwarded-email",
        b"x-forwarded-groups",
        b"x-forwarded-preferred-username",
        b"x-forwarded-user",
        b"x-http-method",
        b"x-http-method-override",
        b"x-method-override",
        b"x-original-uri",
        b"x-original-url",
        b"x-rewrite-url",
    }
)

#: The request id's header in lower case, and the beginning of its line. The line comes first in a forwarded request,
#: because a :class:`pico.wire.http1.headers.HeaderCache` can then recognise the rest.
REQUEST_ID: Final = b"x-request-id"
REQUEST_ID_LINE: Final = b"X-Request-Id: "

_VALID_ID: Final = re.compile(rb"[0-9A-Za-z._~:+/=@-]{1,128}")
_LAST_DIGITS: Final = [b"%02x" % number for number in range(256)]


def is_forged(name: bytes) -> bool:
    """Return whether a service could mistake a header for a proxy-only header, or for its own configuration.

    CGI, WSGI and PHP map ``X_Real_IP``, ``X.Real.IP`` and ``X-Real-IP`` to one variable (RFC 9110 section 17.10). They
    also map ``Proxy`` to ``HTTP_PROXY``, which programs then use as their proxy (CVE-2016-5385).

    :param name: the header name in lowercase.
    """
    folded = _REPLACED.sub(b"-", name)
    if folded == name:
        return name == b"proxy"
    return folded in HOP_BY_HOP or folded in _SET_BY_PROXIES or folded.startswith(_PREFIXES_SET_BY_PROXIES)


def is_misleading(name: bytes) -> bool:
    """Return whether a header would let clients bypass an endpoint's access rules or impersonate another user.

    Endpoints without access rules forward such headers, because an authenticating proxy in front may set them.

    :param name: the header name in lowercase.
    """
    plain = _REPLACED.sub(b"-", name)
    return plain in _OVERRIDES or plain.startswith(IDENTITY_HEADERS)


def header_value(headers: Sequence[Header], name: bytes) -> bytes:
    """The value of the first header with a name in lower case; empty if there is none."""
    for header in headers:
        if header.name == name:
            return header.value
    return b""


def client_scheme(headers: Sequence[Header]) -> bytes:
    """Return the scheme of the client's URL as the first proxy has set it: ``http`` or ``https``; empty without one.

    Some load balancers write ``ws`` and ``wss`` for WebSockets.
    """
    scheme = header_value(headers, b"x-forwarded-proto").partition(b",")[0].strip().lower()
    return {b"ws": b"http", b"wss": b"https"}.get(scheme, scheme)


def received_id(head: RequestHead) -> bytes:
    """The id that a request came with; empty if there is none, more than one, or an invalid one."""
    first = head.headers[0] if head.headers else None
    rest = head.fields.rest
    if first is not None and first.name == REQUEST_ID and rest is not None and not rest.value(REQUEST_ID):
        found = [first.value]  # usually; the other headers come again and again
    else:
        found = [header.value for header in head.headers if header.name == REQUEST_ID]
    if len(found) == 1 and _VALID_ID.fullmatch(found[0]) is not None:
        return found[0]
    return b""


class RequestIds:
    """Makes request ids of 32 hexadecimal digits: 64 random bits for the process, and a counter."""

    def __init__(self, rng: random.Random) -> None:
        self._process = b"%016x" % rng.getrandbits(64)
        self._number = 0
        self._prefix = b""

    def make(self) -> bytes:
        """Make a unique id."""
        number = self._number
        self._number = number + 1
        if not number & 255:
            # Formatting is slow, so 256 ids share their first digits.
            self._prefix = b"%b%014x" % (self._process, number >> 8)
        return self._prefix + _LAST_DIGITS[number & 255]
