"""Translates the headers that name a host or a path between the public URL and the URL of the service. Pure.

Bodies are never translated. URLs of other sites are left unchanged, so that a service can still reject them.
"""

from __future__ import annotations

import re
from ipaddress import ip_address
from typing import Final

from pico.config.addresses import ServiceAddress
from pico.net.http.headers import client_scheme, header_value
from pico.wire.http1.events import RequestHead

#: Request headers that name a URL or an origin.
REQUEST_HEADERS: Final = (b"origin", b"referer", b"destination", b"if", b"hx-current-url")

#: Request headers in which proxies describe the URL that the client has used.
FORWARDED_HEADERS: Final = (b"forwarded", b"x-forwarded-host", b"x-forwarded-port", b"x-forwarded-proto")

#: Response headers that name a URL, an origin, a domain or a path.
RESPONSE_HEADERS: Final = (
    b"access-control-allow-origin",
    b"content-location",
    b"hx-location",
    b"hx-push-url",
    b"hx-redirect",
    b"hx-replace-url",
    b"link",
    b"location",
    b"refresh",
    b"service-worker-allowed",
    b"set-cookie",
    b"sourcemap",
    b"www-authenticate",
    b"x-inertia-location",
)

_DEFAULT_PORTS: Final = {b"http": b"80", b"https": b"443"}

#: An absolute URL, or one without a scheme. The groups are the scheme, the authority and the rest.
_URL: Final = re.compile(rb"(?:((?i:https?)):)?//([^/?#'\"]*+)(.*)", re.DOTALL)

#: What precedes the URL in a Refresh header, such as ``5; url=``.
_DELAY: Final = re.compile(rb"[0-9. \t]*+[;,][ \t]*+(?:(?i:url)[ \t]*+=[ \t]*+)?+['\"]?+")

# In the following patterns, a group captures a URL. The alternatives without a group skip text that only looks like a
# URL. Closing delimiters are optional, so that no text is scanned twice.

#: The resource tags of an If header (RFC 4918 section 10.4). The lock tokens in parentheses are opaque.
_IF: Final = re.compile(rb'\((?:"[^"]*+"?|<[^>]*+>?|[^)"<])*+\)?|<([^>]*+)>?')

#: The targets and anchors of a Link header (RFC 8288 section 3).
_LINK: Final = re.compile(rb'<([^>]*+)>?|\b(?i:anchor)="([^"]*+)"?|"(?:[^"\\]|\\.)*+"?')

#: The metadata URL of an OAuth challenge (RFC 9728 section 5.1). A realm is opaque, even if it looks like a URL.
_CHALLENGE: Final = re.compile(rb'\b(?i:resource_metadata)="([^"]*+)"?|"(?:[^"\\]|\\.)*+"?')

#: The host and proto parameters of a Forwarded header (RFC 7239 section 5).
_FORWARDED: Final = re.compile(rb'\b((?i:host|proto))=(?:"[^"]*+"?|[^;,]*+)|"[^"]*+"?')


class HostRewriter:
    """Makes a service believe that clients use its own URL, and translates the URLs in its responses back.

    :ivar host: the Host header for the service; empty if the service gets the client's host, and only paths change.
    """

    __slots__ = ("_authorities", "_base_path", "_forwarded", "_name", "_origin", "_origins", "_prefix", "host")

    def __init__(
        self,
        scheme: bytes,
        host: bytes,
        base_path: bytes = b"",
        port: int = 0,
        prefix: bytes = b"",
        origins: frozenset[bytes] = frozenset(),
    ) -> None:
        """:param base_path: the path of the service's URL, without a trailing slash.
        :param port: the port of the service. Servers such as nginx add it to a host that has none.
        :param prefix: the public path that a route removes from requests, without a trailing slash.
        :param origins: other origins by which the service may refer to itself; see :func:`origins_of`.
        """
        self._origins = origins
        self._prefix = prefix
        self.host = host
        self._base_path = base_path
        self._origin = scheme + b"://" + host
        self._name, own_port = _split_port(host.lower())
        self._forwarded = {
            b"x-forwarded-host": host,
            b"x-forwarded-port": own_port or _DEFAULT_PORTS[scheme],
            b"x-forwarded-proto": scheme,
        }
        self._authorities = {host.lower()}
        if not own_port:
            self._authorities |= {b"%b:%b" % (self._name, each) for each in (_DEFAULT_PORTS[scheme], b"%d" % port)}
        elif own_port == _DEFAULT_PORTS[scheme]:
            self._authorities.add(self._name)

    def forwarded_value(self, name: bytes, value: bytes) -> bytes:
        """Rewrite a header in :data:`FORWARDED_HEADERS`, such as ``Forwarded``, to name the service's own host and
        scheme instead of the public ones. Some services reject an Origin that does not match these headers.
        """
        if not self.host:
            return value
        if name == b"forwarded":
            return _FORWARDED.sub(self._forwarded_parameter, value)
        return self._forwarded[name]

    def _forwarded_parameter(self, match: re.Match[bytes]) -> bytes:
        if match[1] is None:
            return match[0]
        value = self._forwarded[b"x-forwarded-" + match[1].lower()]
        return match[1] + (b'="%b"' % value if b":" in value else b"=" + value)

    def request_value(self, name: bytes, value: bytes, request: RequestHead) -> bytes:
        """Rewrite the public URLs in a request header, such as ``Origin``, to the service's own URL; see
        :data:`REQUEST_HEADERS`.
        """
        if name == b"if":
            return _IF.sub(lambda match: self._replace(match, request, True), value)
        return self.to_service(value, request)

    def response_value(self, name: bytes, value: bytes, request: RequestHead) -> bytes:
        """Rewrite the service's own URLs, domains and paths in a response header, such as ``Location`` or
        ``Set-Cookie``, to the public ones; see :data:`RESPONSE_HEADERS`.
        """
        if name == b"set-cookie":
            return self._cookie(value, request)
        if name in (b"link", b"www-authenticate"):
            pattern = _LINK if name == b"link" else _CHALLENGE
            return pattern.sub(lambda match: self._replace(match, request, False), value)
        if name == b"access-control-allow-origin":
            if self.host and value.lower() == self._origin.lower():
                return _client_origin(request)
            return value
        delay = _DELAY.match(value) if name == b"refresh" else None
        start = delay.end() if delay is not None else 0
        return value[:start] + self.to_client(value[start:], request)

    def is_public_redirect(self, location: bytes, request: RequestHead) -> bool:
        """Return whether the service of a route redirects to a full public URL, which needs no prefix.

        Frameworks that only add or remove a trailing slash also write a full URL, but do not know the prefix.
        """
        match = None
        if self._prefix and not self.host and not self._base_path:
            match = _URL.match(location)
        if match is None:
            return False
        asked = b"/" + b"/".join(request.path.partition(b"?")[0].split(b"/")[self._prefix.count(b"/") + 1 :])
        path = match[3].partition(b"?")[0]
        return not path or (path != asked + b"/" and path + b"/" != asked)

    def _replace(self, match: re.Match[bytes], request: RequestHead, to_service: bool) -> bytes:
        """Return the text of a regular expression match with its captured URL, if any, rewritten: from the public URL
        to the service's if ``to_service`` is true, and otherwise the other way.
        """
        group = match.lastindex
        if group is None:
            return match[0]
        if to_service:
            url = self.to_service(match[group], request)
        else:
            url = self.to_client(match[group], request)
        return match.string[match.start() : match.start(group)] + url + match.string[match.end(group) : match.end()]

    def to_service(self, url: bytes, request: RequestHead) -> bytes:
        """Rewrite a public URL, origin or absolute path to the service's own host and base path. URLs of other sites
        are returned unchanged.
        """
        match = _URL.match(url)
        if match is None:
            return self._service_path(url) if url.startswith(b"/") else url
        if not _is_client_host(match[1], match[2], request):
            return url
        origin = self._origin if self.host else url[: match.start(3)]
        return origin + self._service_path(match[3]) if match[3] else origin

    def _service_path(self, path: bytes) -> bytes:
        if not self._prefix:
            return self._base_path + path
        if not _is_below(path, self._prefix):
            return path  # It belongs to another service of the endpoint.
        return self._base_path + b"/" + path[len(self._prefix) :].lstrip(b"/")

    def _public_path(self, path: bytes, request: RequestHead) -> bytes:
        """Add the prefix of a route to a path, unless the service has been configured to add the prefix itself.

        A service that follows ``X-Forwarded-Prefix`` also adds the prefix of a proxy in front of the node.
        """
        whole = request.fields.value(b"x-forwarded-prefix").removesuffix(b"/").removesuffix(self._prefix) + self._prefix
        if _is_below(path, self._prefix) or _is_below(path, whole):
            return path
        return self._prefix + path

    def to_client(self, url: bytes, request: RequestHead) -> bytes:
        """Rewrite a URL of the service, or a path below its base path, to the public host and path. Any other URL is
        returned unchanged.
        """
        match = _URL.match(url)
        if match is None:
            if not (self._base_path or (self._prefix and url.startswith(b"/"))):
                return url
        elif not self.host:
            if not _is_client_host(match[1], match[2], request):
                return url
        elif match[2].lower() not in self._authorities and url[: match.start(3)].lower() not in self._origins:
            return url
        start = match.start(3) if match is not None else 0
        rest = url[start + len(self._base_path) :]
        if not url.startswith(self._base_path, start) or rest[:1] not in b"/?#'\"":
            return url
        path = self._public_path(rest if rest.startswith(b"/") else b"/" + rest, request)
        if self.host:
            return _client_origin(request) + path
        # Browsers would read a path that begins with two slashes as a host. They ignore tabs.
        if not start and path[1:2] in (b"/", b"\\", b"\t"):
            return b"/." + path
        return url[:start] + path

    def _cookie(self, value: bytes, request: RequestHead) -> bytes:
        """Translate the Domain and Path attributes of a Set-Cookie header (RFC 6265 section 5.2)."""
        pair, *attributes = value.split(b";")
        parts = [pair]
        for attribute in attributes:
            name, _, text = attribute.partition(b"=")
            key = name.strip().lower()
            if key == b"path" and (self._base_path or self._prefix):
                path = self._cookie_path(text.strip())
                # A cookie for the whole service stays one for the whole host, so that the front end can read it.
                is_narrow = path.startswith(b"/") and path != b"/"
                parts.append(name + b"=" + (self._public_path(path, request) if is_narrow else path))
            elif key != b"domain" or not self._is_inner_domain(text.strip().lower().removeprefix(b"."), request):
                # Without a Domain, the cookie belongs to the public host alone, and never to other endpoints.
                parts.append(attribute)
        return b";".join(parts)

    def _is_inner_domain(self, domain: bytes, request: RequestHead) -> bool:
        """Return whether a cookie's domain contains the service's host, but browsers reject it for the public host."""
        if not self.host or not (b"." + self._name).endswith(b"." + domain):
            return False
        public = _split_port(client_host(request).lower())[0]
        # Browsers do not share cookies within a top-level domain such as localhost.
        return b"." not in domain or not (b"." + public).endswith(b"." + domain)

    def _cookie_path(self, path: bytes) -> bytes:
        if path.startswith(self._base_path + b"/"):
            return path[len(self._base_path) :]
        covers_base_path = path.startswith(b"/") and (self._base_path + b"/").startswith(path.removesuffix(b"/") + b"/")
        return b"/" if covers_base_path else path


def origins_of(service: ServiceAddress) -> frozenset[bytes]:
    """Return the origins by which a service may refer to itself, whatever Host it was sent.

    A device omits its port if it does not know that the port is forwarded. On other hosts, such as localhost, a URL
    without the port belongs to another service.
    """
    if not service.is_on_network:
        return frozenset()
    authority = service.authority.lower().encode("ascii")
    name = _split_port(authority)[0]
    authorities = [authority, b"%b:%d" % (name, service.port)]
    scheme = service.scheme.encode("ascii")
    default_port = _DEFAULT_PORTS.get(scheme, b"0")
    if is_lan_address(service.host) or service.port == int(default_port):
        authorities += [name, b"%b:%b" % (name, default_port)]
    return frozenset(start + each for start in (scheme + b"://", b"//") for each in authorities)


def is_lan_address(host: str) -> bool:
    """Return whether a host is a private IP address of another machine."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return address.is_private and not address.is_loopback


def _is_below(url: bytes, path: bytes) -> bool:
    return url.startswith(path) and url[len(path) : len(path) + 1] in b"/?#'\""


def client_host(request: RequestHead) -> bytes:
    """Return the host in the client's URL."""
    return first_value(request, b"x-forwarded-host") or request.host or b""


def first_value(request: RequestHead, name: bytes) -> bytes:
    """Return the first item of a comma-separated request header such as ``X-Forwarded-Host``, which is the value from
    the proxy nearest to the client.
    """
    return header_value(request.headers, name).partition(b",")[0].strip()


def _client_origin(request: RequestHead) -> bytes:
    return (client_scheme(request.headers) or b"http") + b"://" + client_host(request)


def _is_client_host(scheme: bytes | None, authority: bytes, request: RequestHead) -> bool:
    """Return whether a URL names the client's host. WebDAV clients often write the default port."""
    default = b":" + _DEFAULT_PORTS[scheme.lower()] if scheme else b""
    return authority.lower().removesuffix(default) == client_host(request).lower().removesuffix(default)


def _split_port(authority: bytes) -> tuple[bytes, bytes]:
    name, colon, port = authority.rpartition(b":")
    return (name, port) if colon and port.isdigit() else (authority, b"")
