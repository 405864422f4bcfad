"""Keeps web pages from using a forwarder, which adds its token to whatever it gets. Pure.

Any page in a browser can send requests to this machine, including the page of another customer's device. Browsers say
where a request comes from in ``Sec-Fetch-Site``. For a WebSocket they send only ``Origin``, and old browsers only
``Origin`` or ``Referer``. A request with none of these headers comes from a program, or from the user.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable
from typing import Final
from urllib.parse import unquote_to_bytes

from pico.access.page import PAGE_LINES, PageLink, link_page
from pico.net.http.responses import Response, error_response, wants_page
from pico.wire.http1.events import RequestHead

#: The header lines of a forwarder's own pages. A page that has opened such a window can no longer control it.
OWN_PAGE_LINES: Final = (*PAGE_LINES, b"Cross-Origin-Opener-Policy: same-origin")

#: The paths at which a node itself would respond, with the rights of the forwarder's token.
_NODE_PATHS: Final = (b"/_pico/", b"/_piko/", b"/pico/v1/", b"/piko/v1/")

#: The host and port of an origin or a URL on this machine.
_LOCAL_URL: Final = re.compile(rb"http://([^/?#@\\]+)(?:[/?#]|\Z)")

#: A URL that certainly stays at its origin. Browsers ignore tabs, and read a backslash as a slash.
_RELATIVE_URL: Final = re.compile(rb"/(?![/\\\t])|(?![/\\\t])[^:/?#\\]*(?:[/?#]|\Z)")

_REQUEST_LINE: Final = re.compile(rb"[A-Z]{3,7} /[^\n]*(?:\Z| HTTP/1\.1\r\n)")
_OF_BROWSERS: Final = re.compile(
    rb"\r\n(?:origin|sec-fetch-site):|\r\nuser-agent: mozilla/.*\r\naccept-language:", re.S
)

#: The number of bytes after which a request head that has not ended counts as a browser's.
_MAX_HEAD: Final = 65_536


def split_host(host: bytes | None) -> str:
    """Return the lower-case name or address in a ``Host`` header, without the port."""
    return re.sub(r":[0-9]*\Z", "", (host or b"").decode("latin-1").lower()).strip("[]")


def is_from_browser(head: RequestHead) -> bool:
    return bool(head.fields.value(b"sec-fetch-site") or head.fields.value(b"origin"))


def refuse_foreign(head: RequestHead, is_same_site: Callable[[bytes], bool]) -> Response | None:
    """Return the response to a request that a foreign page has caused, or that would reach the node itself.

    :param is_same_site: returns whether pages at another host and port may send requests to this one.
    """
    value = head.fields.value
    own = (head.host or b"").lower()
    site = value(b"sec-fetch-site")
    source = value(b"origin") or value(b"referer")
    found = _LOCAL_URL.match(source.lower())
    is_own_source = found is not None and (found[1] == own or is_same_site(found[1]))
    if site == b"none":  # Some browsers also say that for what a page lets them prefetch.
        is_allowed = not value(b"sec-purpose")
    elif site:
        is_allowed = site == b"same-origin" or (site == b"same-site" and is_own_source)
    else:
        is_allowed = is_own_source or not source
    if not is_allowed:
        return _refusal(head)
    path = posixpath.normpath(b"/" + unquote_to_bytes(head.path.partition(b"?")[0]).lower().lstrip(b"/"))
    if (path + b"/").startswith(_NODE_PATHS) or head.path.startswith(_NODE_PATHS):
        return error_response(403, "path not permitted", "this path belongs to the node, not to the service")
    return None


def _refusal(head: RequestHead) -> Response:
    destination = head.fields.value(b"sec-fetch-dest")
    is_navigation = destination == b"document" or (not destination and wants_page(head.headers))
    if not is_navigation or head.upgrade is not None:
        return error_response(403, "foreign page", "a page of another site cannot use this forwarder")
    text = "Another site has sent you here. Even a link can change a device, so continue only if you expected this."
    return _link_page(head, 403, "Open this page?", text, b"http://%b%b" % (head.host or b"", head.path))


def hold_redirect(head: RequestHead, location: bytes) -> Response | None:
    """Return a page in place of a redirect to another origin, if the browser would pass it off as the user's request.

    After the user has typed an address, the redirects that follow it say ``Sec-Fetch-Site: none`` too.
    """
    found = _LOCAL_URL.match(location.lower())
    stays = _RELATIVE_URL.match(location) or (found is not None and found[1] == (head.host or b"").lower())
    if stays or head.fields.value(b"sec-fetch-site") != b"none":
        return None
    return _link_page(head, 200, "Leave this site?", "This page redirects to another site.", location)


def _link_page(head: RequestHead, status: int, heading: str, text: str, url: bytes) -> Response:
    address = url.decode("utf-8", "replace")
    page = link_page(
        split_host(head.host), heading, f"{text} The address is {address}", [PageLink("Continue", address)]
    )
    return Response(status, page, OWN_PAGE_LINES)


def is_browser_stream(start: bytes) -> bool | None:
    """Return whether the first bytes of a TCP connection are a browser's request; ``None`` until that is clear."""
    if _REQUEST_LINE.match(start) is None:
        return False
    head, end, _ = start.partition(b"\r\n\r\n")
    if not end:
        return True if len(start) > _MAX_HEAD else None
    return _OF_BROWSERS.search(head.lower()) is not None
