"""Selects the outbound HTTP proxy for a URL, and implements the CONNECT handshake without I/O."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from ipaddress import ip_address, ip_network
from urllib.parse import unquote_to_bytes

import attrs

from pico.base.log.text import cut, printable, text_of
from pico.config import addresses
from pico.config.addresses import Address, NodeURL, ServiceAddress, is_ip, is_local
from pico.errors import ConfigError, RemoteProtocolError
from pico.wire.http1.events import HTTP1Limits, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.parser import HeadBuffer, parse_response

_LIMITS = HTTP1Limits(header_bytes=65_536)

#: The maximum number of characters of a proxy's reason in a message.
_MAX_SHOWN = 200

_BASIC = re.compile(r"(?:^|,) *basic\b", re.IGNORECASE)


@attrs.frozen
class Proxy:
    """An HTTP proxy.

    :ivar credentials: the value of Proxy-Authorization; empty if there is none.
    """

    address: ServiceAddress
    credentials: bytes = attrs.field(default=b"", repr=False)

    def request(self, host: str, port: int) -> bytes:
        """Return the CONNECT request for a host and port."""
        node = str(Address(host, port)).encode("ascii")
        lines = [b"Proxy-Authorization: " + self.credentials] if self.credentials else []
        return b"\r\n".join([b"CONNECT %b HTTP/1.1" % node, b"Host: " + node, *lines, b"", b""])

    def advice(self, status: int, challenges: Sequence[str], port: int) -> str:
        """Return the next step after the proxy has refused a connection; empty if none is known.

        :param challenges: the values of its Proxy-Authenticate headers.
        :param port: the port that was asked for.
        """
        if status == 407:
            if challenges and not any(_BASIC.search(each) for each in challenges):
                schemes = cut(printable(" or ".join(each.partition(" ")[0] for each in challenges)), _MAX_SHOWN)
                return f"it requires {schemes}, but Pico supports only Basic; use a local relay such as px or cntlm"
            if self.credentials:
                return "it rejects the user or password in its URL; correct them, and percent-encode special characters"
            return "write its URL as http://user:password@host:port"
        if status == 403 and port != 443:
            return f"many proxies allow only port 443, not {port}; use that port, or ask the proxy's operator"
        if status == 403:
            return "ask its operator for access to this host"
        if status in (502, 503, 504):
            return "it cannot reach this host; check the URL, or list an internal host in NO_PROXY"
        return ""


class ProxyResponseReader:
    """Reads the response to :meth:`Proxy.request`."""

    def __init__(self, proxy: Proxy, port: int) -> None:
        """:param port: the port that was asked for."""
        self._proxy = proxy
        self._port = port
        self._head = HeadBuffer(_LIMITS, of_requests=False)
        self._leftover = b""

    def receive_data(self, data: bytes) -> str | None:
        """Process the next bytes of the proxy's response.

        :return: ``None`` if the response is incomplete, an empty string on success, or else the reason for the failure.
        """
        try:
            while data:
                taken = self._head.take(data)
                if taken is None:
                    return None
                head, data = taken
                response = parse_response(head, HeaderCache(size=8), _LIMITS, b"CONNECT", upgrading=False)
                if response.status >= 300:
                    return self._describe_refusal(response)
                if response.status >= 200:
                    self._leftover = data
                    return ""
        except RemoteProtocolError as error:
            return f"it does not speak HTTP: {error.reason}"
        return None

    def _describe_refusal(self, response: ResponseHead) -> str:
        challenges = [text_of(each.value) for each in response.headers if each.name == b"proxy-authenticate"]
        status = f"{response.status} {cut(printable(text_of(response.reason)), _MAX_SHOWN)}"
        return "; ".join(filter(None, (status, self._proxy.advice(response.status, challenges, self._port))))

    def take_leftover(self) -> bytes:
        """Return and clear the bytes that followed the response, which come from the destination host."""
        leftover = self._leftover
        self._leftover = b""
        return leftover


def parse_proxy(text: str) -> Proxy:
    """Parse a URL such as ``http://user:password@proxy:3128``; the scheme may be missing.

    :raises ConfigError: if it is invalid. The message has no part of the URL, because all may be secret.
    """
    try:
        address, user = addresses.parse_proxy(text)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    return Proxy(address, b"Basic " + b64encode(unquote_to_bytes(user)) if user else b"")


def find_proxy(url: NodeURL, configured: str, environment: Mapping[str, str]) -> Proxy | None:
    """Return the configured proxy, or else the proxy in ``HTTPS_PROXY`` if the URL uses TLS, or else ``None``.

    ``HTTPS_PROXY`` does not apply to loopback addresses or to hosts in ``NO_PROXY``.
    """
    if configured:
        return parse_proxy(configured)
    text = environment.get("https_proxy") or environment.get("HTTPS_PROXY") or ""
    if not text or not url.secure or is_local(url.host):
        return None
    exceptions = environment.get("no_proxy") or environment.get("NO_PROXY") or ""
    if any(_matches(url, entry.strip().lower()) for entry in exceptions.split(",")):
        return None
    return parse_proxy(text)


def _matches(url: NodeURL, entry: str) -> bool:
    """Return whether a ``NO_PROXY`` entry matches a URL. It can be an address, a network, a domain suffix or ``*``."""
    if entry == "*":
        return True
    if is_ip(url.host):
        try:
            return ip_address(url.host) in ip_network(entry, strict=False)
        except ValueError:
            return False
    domain, colon, port = entry.removeprefix("*").removeprefix(".").partition(":")
    return bool(domain) and f".{url.host.lower()}".endswith(f".{domain}") and (not colon or port == str(url.port))
