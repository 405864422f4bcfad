"""Keeps web pages from using a forwarder, which adds its token to whatever it gets. Pure.

Any page in a browser can send requests to this machine, including the page of another customer's device. Browsers say
where a request comes from in ``Sec-Fetch-Site``. For a WebSocket they send only ``Origin``, and old browsers only
``Origin`` or ``Referer``. A request with none of these headers comes from a program, or from the user.

``Sec-Fetch-Site: none`` should mean that the user has typed the address. But browsers keep that value across redirects,
which a cache or a service worker can make without any request, and Firefox also sends it when a page reloads itself. So
such a request opens only ``/``, what ``/`` has redirected to, and a page that is being reloaded.
"""

from __future__ import annotations

import posixpath
import re
from base64 import b64encode
from collections.abc import Callable
from hashlib import sha256
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes, urljoin, urlsplit

from pico.access.page import PAGE_LINES, PageLink, link_page
from pico.base.bounded import BoundedDict
from pico.net.http.responses import Response, error_response, wants_page
from pico.wire.http1.events import RequestHead

#: The header lines of a forwarder's own pages. A page that has opened such a window can no longer control it. The
#: referrer lets the user reload the page that a link has opened.
OWN_PAGE_LINES: Final = (
    *(line for line in PAGE_LINES if not line.startswith(b"Referrer-Policy:")),
    b"Referrer-Policy: same-origin",
    b"Cross-Origin-Opener-Policy: same-origin",
)

# Only the browser knows the fragment of a typed address. Going to the current address with a fragment would only
# scroll, so the script changes the current address first.
_KEEP_FRAGMENT: Final = b"""document.links[0].onclick = event => {
  if (!location.hash) return
  event.preventDefault()
  const url = location.href
  history.replaceState(null, "", "?pico-continue")
  location.replace(url)
}"""
_SCRIPT_POLICY: Final = b"; script-src 'sha256-%b'" % b64encode(sha256(_KEEP_FRAGMENT).digest())

#: The number of pages of each kind that a forwarder remembers.
_MAX_PAGES: Final = 4096

#: The paths at which a node itself would respond, with the rights of the forwarder's token.
_NODE_PATHS: Final = (b"/_pico/", b"/_piko/", b"/pico/v1/", b"/piko/v1/")

#: The host and port of an origin or a URL on this machine.
_LOCAL_URL: Final = re.compile(rb"http://([^/?#@\\]+)(?:[/?#]|\Z)")

#: A URL that certainly stays at its origin. Browsers ignore tabs, and read a backslash as a slash.
_RELATIVE_URL: Final = re.compile(rb"/(?![/\\\t])|(?![/\\\t])[^:/?#\\]*(?:[/?#]|\Z)")

#: The characters of a URL whose escaped form may mean something else.
_UNESCAPED: Final = "/?&=%+;:@,$"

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


def is_webkit(head: RequestHead) -> bool:
    """Return whether a request comes from Safari's engine, which drops a ``Secure`` cookie even at localhost."""
    agent = head.fields.value(b"user-agent")
    return b" AppleWebKit/" in agent and b"Chrome/" not in agent


def without_secure(line: bytes) -> bytes:
    """Remove the attribute ``Secure`` from a header line, if that sets a cookie."""
    if not line.lower().startswith(b"set-cookie:"):
        return line
    pair, *attributes = line.split(b";")
    return b";".join([pair, *(each for each in attributes if each.strip().lower() != b"secure")])


class BrowserGuard:
    """Decides which requests of browsers a forwarder passes on."""

    def __init__(self, *, trust_address_bar: bool = False) -> None:
        """:param trust_address_bar: whether to pass on every request with ``Sec-Fetch-Site: none``."""
        self._trusts_address_bar = trust_address_bar
        #: The pages that ``/`` has redirected to. A request that may open ``/`` gets there anyway.
        self._start_pages: BoundedDict[bytes, None] = BoundedDict(_MAX_PAGES)
        #: The pages that the user has reached from their own site.
        self._visited: BoundedDict[bytes, None] = BoundedDict(_MAX_PAGES)

    def check_request(self, head: RequestHead, is_same_site: Callable[[bytes], bool]) -> Response | None:
        """Return the response to a request that a foreign page may have caused, or that would reach the node itself.

        :param is_same_site: returns whether pages at another host and port may send requests to this one.
        """
        value = head.fields.value
        site = value(b"sec-fetch-site")
        source = value(b"origin") or value(b"referer")
        found = _LOCAL_URL.match(source.lower())
        is_own_source = found is not None and (found[1] == _own_host(head) or is_same_site(found[1]))
        if site == b"none":
            is_allowed = self._allows_typed(head, is_own_source)
        elif site:
            is_allowed = site == b"same-origin" or (site == b"same-site" and is_own_source)
        else:
            is_allowed = is_own_source or not source
        if not is_allowed:
            return _refusal(head)
        path = posixpath.normpath(b"/" + unquote_to_bytes(head.path.partition(b"?")[0]).lower().lstrip(b"/"))
        if (path + b"/").startswith(_NODE_PATHS) or head.path.startswith(_NODE_PATHS):
            return error_response(403, "path not permitted", "this path belongs to the node, not to the service")
        if is_own_source and value(b"sec-fetch-dest") == b"document":
            self._visited.put(_page_id(head, head.path), None)
        return None

    def _allows_typed(self, head: RequestHead, is_own_source: bool) -> bool:
        if head.fields.value(b"sec-purpose"):  # A page has let the browser prefetch this.
            return False
        # Reloading a page, or going back to it, repeats the referrer with which it was opened.
        is_repeated = is_own_source and _page_id(head, head.path) in self._visited
        return self._trusts_address_bar or self._is_start_page(head) or is_repeated

    def _is_start_page(self, head: RequestHead) -> bool:
        is_known = head.path == b"/" or _page_id(head, head.path) in self._start_pages
        return is_known and head.method in (b"GET", b"HEAD")

    def check_redirect(self, head: RequestHead, location: bytes) -> Response | None:
        """Return a page in place of a redirect to another origin, if the browser would pass it off as the user's
        request. A redirect within the origin is remembered, so that the browser can follow it.
        """
        if head.fields.value(b"sec-fetch-site") != b"none":
            return None
        found = _LOCAL_URL.match(location.lower())
        stays = _RELATIVE_URL.match(location) or (found is not None and found[1] == _own_host(head))
        if not stays:
            return _link_page(head, 200, "Leave this site?", "This page redirects to another site.", location)
        pages = self._start_pages if self._is_start_page(head) else self._visited
        pages.put(_page_id(head, _path_after(head.path, location)), None)
        return None


def _own_host(head: RequestHead) -> bytes:
    return (head.host or b"").lower()


def _page_id(head: RequestHead, path: bytes) -> bytes:
    """Return a short key for a page, which does not depend on the characters that browsers escape."""
    return sha256(_own_host(head) + b" " + quote_from_bytes(path, _UNESCAPED).encode()).digest()


def _path_after(path: bytes, location: bytes) -> bytes:
    """Return the path and the query string that a browser requests after a redirect within the origin."""
    url = urljoin("http://localhost" + path.decode("latin-1"), location.decode("latin-1").partition("#")[0])
    parts = urlsplit(url)
    query = f"?{parts.query}" if parts.query or location.endswith(b"?") else ""
    return f"{parts.path or '/'}{query}".encode("latin-1")


def _refusal(head: RequestHead) -> Response:
    destination = head.fields.value(b"sec-fetch-dest")
    is_navigation = destination == b"document" or (not destination and wants_page(head.headers))
    if not is_navigation or head.upgrade is not None:
        return error_response(403, "foreign page", "a page of another site cannot use this forwarder")
    if head.method not in (b"GET", b"HEAD"):
        # A link to continue would reach the device without the form.
        text = "Another site has sent a form here, which has not reached the device. Use the device's own page instead."
        return Response(403, link_page(split_host(head.host), "The form was not sent", text), OWN_PAGE_LINES)
    if head.fields.value(b"sec-fetch-site") != b"none":
        return _question(head, "Another site has sent you here.")
    question = _question(head, "Your browser does not say whether you have chosen this address, or another site has.")
    page = question.body.replace(b"</body>", b"<script>%b</script></body>" % _KEEP_FRAGMENT)
    lines = (line + _SCRIPT_POLICY if line.startswith(b"Content-Security-Policy:") else line for line in question.lines)
    return Response(question.status, page, tuple(lines))


def _question(head: RequestHead, cause: str) -> Response:
    text = f"{cause} Even a link can change a device, so continue only if you expected this."
    return _link_page(head, 403, "Open this page?", text, b"http://%b%b" % (head.host or b"", head.path))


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
