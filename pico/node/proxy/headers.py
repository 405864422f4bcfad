"""Rewrites headers at the proxy port, and finds the endpoint that a request's headers name.

Every header name has one :class:`HeaderRule`, which is looked up once and cached with the header line (``Header.tag``).
Sources: RFC 9110 section 7.6.1 (hop-by-hop headers), RFC 7239 and the de facto ``X-Forwarded-*`` headers.

Rewritten lines are cached with the header section that they came from (``Fields.note``), because clients and services
repeat their headers. All other inputs of the rewriting form the cache entry's *context*, and lines are reused only if
the context is equal. Code that makes the rewriting depend on another input must add that input to the context.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from pico.base.bounded import BoundedDict
from pico.base.names import (
    CLIENT_HEADER,
    FORWARDER_HEADER,
    HOST_HEADER,
    MAX_NAME,
    MAX_PASSED,
    OWN_HEADERS,
    PASSED,
    PASSWORD_HEADER,
    SERVICE_HEADER,
    TOKEN_HEADERS,
    EndpointKey,
)
from pico.errors import ConfigError, RemoteProtocolError
from pico.net.http.headers import HOP_BY_HOP, REQUEST_ID, header_value, is_forged
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import Header
from pico.wire.jwt import has_token_for_several_tenants

#: The maximum number of addresses for which the result of the trust check is cached.
_MAX_CACHED: Final = 4096


class TrustedProxies:
    """The addresses of trusted proxies: ``peer in trusted_proxies``."""

    def __init__(self, entries: Iterable[str], setting: str = "proxy.trusted_proxies") -> None:
        """:param entries: addresses or networks, such as ``10.0.0.0/8``.
        :param setting: the name of the setting that lists the entries, for the error message.
        :raises ConfigError: an entry is neither an address nor a network.
        """
        self._cached: BoundedDict[str, bool] = BoundedDict(_MAX_CACHED)
        self._networks: list[IPv4Network | IPv6Network] = []
        for entry in entries:
            try:
                self._networks.append(ip_network(entry, strict=False))
            except ValueError:
                raise ConfigError(
                    f"{setting}: {entry!r} is neither an address nor a network such as 10.0.0.0/8"
                ) from None

    def __contains__(self, host: str) -> bool:
        if not self._networks:
            return False
        found = self._cached.get(host)
        if found is None:
            found = self._in_networks(host)
            self._cached.put(host, found)
        return found

    def client_of(self, peer: str, headers: Sequence[Header]) -> str:
        """Return the IP address of the original client.

        This is the peer's address, unless the peer is a trusted proxy. In that case it is the last address in
        ``X-Forwarded-For`` that is not a trusted proxy.
        """
        if not self._networks or peer not in self:
            return peer
        chain = b",".join(header.value for header in headers if header.name == b"x-forwarded-for")
        client = peer
        for entry in reversed(chain.split(b",")):
            address = _address_in(entry)
            if not address:
                break
            client = address
            if address not in self:
                break
        return client

    def _in_networks(self, host: str) -> bool:
        try:
            address = ip_address(host)
        except ValueError:
            return False
        address = getattr(address, "ipv4_mapped", None) or address
        return any(address in network for network in self._networks)


def _address_in(entry: bytes) -> str:
    """The address in an entry of ``X-Forwarded-For``, to which some proxies add a port; empty if there is none."""
    text = entry.strip().decode("ascii", "replace")
    if text.startswith("["):
        text = text[1:].partition("]")[0]
    elif text.count(":") == 1:
        text = text.partition(":")[0]
    try:
        return str(ip_address(text))
    except ValueError:
        return ""


class HeaderRule(enum.IntEnum):
    """How the proxy treats a header when it forwards a message."""

    #: The header is forwarded unchanged.
    PASS = 0
    #: The header is dropped, because it is hop-by-hop, internal to Pico, or forged.
    DROP = 1
    #: The header names the endpoint, and is dropped.
    ENDPOINT = 2
    #: The header describes the original client, and is forwarded only if it comes from a trusted proxy.
    FORWARDED = 3
    #: ``Host`` is regenerated, because the request line may name another host.
    HOST = 4
    #: ``TE`` is reduced to ``trailers``.
    TE = 5
    #: In requests, the header is replaced by the request ID that this node uses.
    REQUEST_ID = 6
    #: ``Authorization`` is forwarded, unless it carried the token that this port has verified.
    AUTHORIZATION = 7
    #: In requests, this node appends itself to ``CDN-Loop``.
    LOOP = 8


_ENDPOINT: Final[HeaderRule] = HeaderRule.ENDPOINT
_AUTHORIZATION: Final[HeaderRule] = HeaderRule.AUTHORIZATION
_FORWARDED: Final[HeaderRule] = HeaderRule.FORWARDED
_LOOP: Final[HeaderRule] = HeaderRule.LOOP
_TE: Final[HeaderRule] = HeaderRule.TE

#: The header rules that apply only to requests. In responses, these headers are forwarded unchanged.
OF_REQUESTS: Final[frozenset[int]] = frozenset(
    {HeaderRule.FORWARDED, HeaderRule.HOST, HeaderRule.REQUEST_ID, HeaderRule.AUTHORIZATION, HeaderRule.LOOP}
)

_RULES: Final = {
    **dict.fromkeys(HOP_BY_HOP, HeaderRule.DROP),
    b"te": HeaderRule.TE,
    b"host": HeaderRule.HOST,
    b"x-pico-endpoint": HeaderRule.ENDPOINT,
    b"x-piko-endpoint": HeaderRule.ENDPOINT,
    b"forwarded": HeaderRule.FORWARDED,
    b"x-forwarded-for": HeaderRule.FORWARDED,
    b"x-forwarded-host": HeaderRule.FORWARDED,
    b"x-forwarded-proto": HeaderRule.FORWARDED,
    b"x-forwarded-port": HeaderRule.FORWARDED,
    b"x-forwarded-prefix": HeaderRule.FORWARDED,
    b"x-real-ip": HeaderRule.FORWARDED,
    REQUEST_ID: HeaderRule.REQUEST_ID,
    b"authorization": HeaderRule.AUTHORIZATION,
    b"cdn-loop": HeaderRule.LOOP,
    FORWARDER_HEADER: HeaderRule.DROP,
}


def header_rule(name: bytes) -> int:
    """Return whether the proxy forwards, drops or rewrites the header with this lower-case name, as a
    :class:`HeaderRule`.
    """
    rule = _RULES.get(name)
    if rule is not None:
        return rule
    if name.startswith(OWN_HEADERS) or is_forged(name):
        return HeaderRule.DROP
    return HeaderRule.PASS


class _CachedRequest:
    """The cached result of rewriting all header lines of a request for forwarding.

    :ivar named: the endpoint that ``x-pico-endpoint`` names.
    :ivar context: the other inputs of the rewriting. The lines may be reused only if these are equal.
    """

    __slots__ = ("context", "lines", "named")

    def __init__(self, named: str, context: object, lines: list[bytes]) -> None:
        self.named = named
        self.context = context
        self.lines = lines


class _CachedResponse:
    """The cached result of rewriting all header lines of a response for forwarding. It is valid for one endpoint."""

    __slots__ = ("key", "lines")

    def __init__(self, key: EndpointKey, lines: list[bytes]) -> None:
        self.key = key
        self.lines = lines


def request_lines(
    head: RequestHead,
    key: EndpointKey,
    *,
    peer: str,
    secure: bool,
    trusted_proxies: TrustedProxies,
    needs_token: bool = False,
) -> list[bytes]:
    """Return the header lines to forward to the service for a request, except for the request ID.

    :param key: the endpoint that gets the request.
    :param peer: the client's address.
    :param secure: whether the client uses TLS.
    :param needs_token: whether the port has verified a token, which must not be forwarded.
    """
    context = (key, head.host, peer, secure, trusted_proxies, needs_token)
    # The request id differs each time. If it is the first line, the rest of the section repeats.
    fields = head.fields.rest or head.fields
    cached = fields.note
    if isinstance(cached, _CachedRequest) and cached.context == context:
        return cached.lines
    lines: list[bytes] = []
    forwarded: list[Header] = []
    passed: list[bytes] = []
    trusted = peer in trusted_proxies
    named = head.connection_options
    for header in head.headers:
        tag = header.tag
        if named and header.name in named:
            continue
        if not tag:
            lines.append(header.line)
        elif tag == _FORWARDED:
            if trusted:
                forwarded.append(header)
        elif tag == _AUTHORIZATION:
            is_for_service = not needs_token or any(header_value(head.headers, name) for name in TOKEN_HEADERS)
            if is_for_service and not has_token_for_several_tenants(header.value):
                lines.append(header.line)
        elif tag == _LOOP:
            passed.append(header.value)
        elif tag == _TE and b"trailers" in header.value.lower():
            lines.append(b"TE: trailers")
    lines.append(b"CDN-Loop: " + b", ".join([*passed, PASSED]))
    # HTTP/1.0 clients may send no Host, but services need one.
    host = head.host or key.endpoint.encode("ascii", "ignore")
    if host:
        lines.append(b"Host: " + host)
    lines += _forwarded_lines(forwarded, peer.encode("ascii", "replace"), host, secure)
    fields.note = _CachedRequest(named_endpoint(head), context, lines)
    return lines


def lines_for_rules(head: RequestHead, client: str, host: bytes) -> list[bytes]:
    """Return the headers that an agent needs to check its access rules: the client's address, the verified host, and
    the client's ``x-pico-password`` if it sent one. The agent never forwards them to its service.

    :param client: the client's address.
    :param host: a host that routes to the endpoint; empty if there is none.
    """
    lines = [CLIENT_HEADER + b": " + client.encode("ascii", "replace"), HOST_HEADER + b": " + (host or b"-")]
    password = head.fields.value(PASSWORD_HEADER)
    if password:
        lines.append(PASSWORD_HEADER + b": " + password)
    return lines


def _forwarded_lines(forwarded: Sequence[Header], address: bytes, host: bytes, secure: bool) -> list[bytes]:
    """Build the ``X-Forwarded-*`` lines, extending the values from a trusted proxy and adding missing headers."""
    chain = b", ".join([*(header.value for header in forwarded if header.name == b"x-forwarded-for"), address])
    others = [header for header in forwarded if header.name != b"x-forwarded-for"]
    lines = [b"X-Forwarded-For: " + chain, *(header.line for header in others)]
    names = {header.name for header in others}
    if host and b"x-forwarded-host" not in names:
        lines.append(b"X-Forwarded-Host: " + host)
    # Many services take the port only from this header. A URL without a port has the default port of its scheme.
    _, colon, port = (header_value(others, b"x-forwarded-host") or host).partition(b",")[0].strip().rpartition(b":")
    if colon and port.isdigit() and b"x-forwarded-port" not in names:
        lines.append(b"X-Forwarded-Port: " + port)
    if b"x-forwarded-proto" not in names:
        lines.append(b"X-Forwarded-Proto: https" if secure else b"X-Forwarded-Proto: http")
    return lines


def response_lines(head: ResponseHead, key: EndpointKey) -> list[bytes] | None:
    """Return the header lines to forward to the client; ``None`` if the agent reports that its service is unreachable.

    :param key: the endpoint that the response comes from.
    """
    cached = head.fields.note
    if isinstance(cached, _CachedResponse) and cached.key is key:
        return cached.lines
    lines: list[bytes] = []
    named = head.connection_options
    for header in head.headers:
        tag = header.tag
        if not tag or tag in OF_REQUESTS:
            if not named or header.name not in named:
                lines.append(header.line)
        elif header.name == SERVICE_HEADER:
            return None
    head.fields.note = _CachedResponse(key, lines)
    return lines


def named_endpoint(head: RequestHead) -> str:
    """Return the unmodified value of ``x-pico-endpoint`` (or ``x-piko-endpoint``), or an empty string.

    :raises RemoteProtocolError: 400 if the name is too long or not UTF-8, or if two headers name different endpoints;
        508 if the request is in a forwarding loop.
    """
    cached = (head.fields.rest or head.fields).note
    if isinstance(cached, _CachedRequest):
        return cached.named
    named: bytes | None = None
    passed = 0
    for header in head.headers:
        if header.tag == _ENDPOINT and header.value:
            if named is not None and named != header.value:
                raise RemoteProtocolError(400, "conflicting endpoint ids")
            named = header.value
        elif header.tag == _LOOP:
            passed += sum(each.strip() == PASSED for each in header.value.split(b","))
    if passed >= MAX_PASSED:
        detail = "an agent sends requests back to a node; give it the address of its service, not that of the node"
        raise RemoteProtocolError(508, "loop detected", detail)
    if named is None:
        return ""
    if len(named) > MAX_NAME:
        raise RemoteProtocolError(400, "endpoint id is too long")
    try:
        return named.decode("utf-8")
    except UnicodeDecodeError:
        raise RemoteProtocolError(400, "endpoint id is not UTF-8") from None
