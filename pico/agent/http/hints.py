"""Recognizes services that need a setting, such as the web servers of devices, and says which setting helps. Pure."""

from __future__ import annotations

import re
from typing import Final

from pico.agent.http.rewriter import client_host, is_lan_address, origins_of
from pico.config.addresses import ServiceAddress
from pico.config.listener import ListenerConfig, ServiceTLS
from pico.wire.http1.events import RequestHead

#: The origin of a URL. The groups are the scheme, the host and the port. The rest of the URL may contain secrets.
_ORIGIN: Final = re.compile(r"(https?)://([\w.-]{1,253}|\[[0-9a-f:.]{2,45}\])(?::(\d{1,5}))?(?=[/?#]|\Z)", re.ASCII)

#: A single lost connection has many other explanations.
_MIN_DROPPED: Final = 2


def needs_close_notify(tls: ServiceTLS) -> bool:
    """Return whether a response that ends with its TLS connection is complete only after a close_notify alert.

    The alert protects against truncation by an attacker, who could replace an unverified service anyway.
    """
    return not tls.legacy and (not tls.insecure_skip_verify or bool(tls.pinned_keys))


class ServiceHints:
    """Watches the responses and failures of one service. Each hint continues a sentence that begins with the service's
    URL.
    """

    def __init__(self, config: ListenerConfig, service: ServiceAddress, is_route: bool) -> None:
        self._config = config
        self._service = service
        self._origins = origins_of(service)
        self._where = " for its route" if is_route else ""
        self._watches_connections = not config.http2
        self._watches_redirects = service.is_on_network
        self._dropped = 0
        self._dropped_at = 0.0

    def dropped(self, now: float) -> None:
        """Note that the service has refused a connection, or closed it without a response."""
        self._dropped += 1
        self._dropped_at = now

    def recovered(self, started: float) -> str:
        """Return a hint, once, if the service has dropped connections while it was serving another request.

        :param started: when the request began that got the first response after a failure.
        """
        dropped = self._dropped
        self._dropped = 0
        if not self._watches_connections or dropped < _MIN_DROPPED or started > self._dropped_at:
            return ""
        self._watches_connections = False
        limit = self._config.http_client.max_conns
        return (
            "dropped some connections while it served others; if it accepts only a few at a time, set "
            f"{self._setting('http_client.max_conns')} to {f'less than {limit}' if limit else '6 or less'}"
        )

    def cut_short(self) -> str:
        """Return the advice for a response without a length whose connection has not ended properly."""
        if self._service.scheme != "https" or self._config.http2 or not needs_close_notify(self._config.tls):
            return ""
        return (
            "; if the response was complete, the service omits the close_notify alert of TLS; allow that with "
            f"{self._setting('tls.legacy')}"
        )

    def redirected(self, location: bytes, request: RequestHead) -> str:
        """Return a hint, once, if a redirect that the agent has not translated leads to the service's own address."""
        match = _ORIGIN.match(location.decode("latin-1").lower()) if self._watches_redirects else None
        advice = self._advise(match, client_host(request).decode("latin-1").lower()) if match is not None else ""
        if match is None or not advice:
            return ""
        self._watches_redirects = False
        return f"redirects visitors to {match[0]}, which they may be unable to reach; {advice}"

    def _advise(self, match: re.Match[str], public: str) -> str:
        origin = match[0]
        scheme = match[1]
        host = match[2]
        port = match[3] or ""
        if origin.partition("://")[2] == public:
            return ""
        rewrites = bool(self._config.host_for(self._service))
        own_port = port == str(self._service.port) and host in (self._service.host, public.rsplit(":", 1)[0])
        if own_port or origin.encode() in self._origins:
            if rewrites:
                return ""
            return f"set {self._setting('rewrite_host')}, which keeps them at the public address"
        if not is_lan_address(host.strip("[]")):
            return ""
        what = "the service's HTTPS port" if scheme != self._service.scheme == "http" else "the same service"
        advice = f"if that is {what}, give the agent that address"
        return advice if rewrites else f"{advice}, and set {self._setting('rewrite_host')}"

    def _setting(self, name: str) -> str:
        if self._where:
            return name + self._where
        return f"--{name.replace('_', '-').replace('tls.', 'tls-')} ({name})"
