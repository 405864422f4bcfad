"""The SDK for Twisted: serve an endpoint from any Twisted program, without a separate agent, or connect to an endpoint.

Most programs need only :func:`listen`, :func:`connect` and :func:`forward`. Below them, :class:`Listener` keeps the
tunnels of one endpoint connected through a :class:`Dialer`. Each name is imported when it is first used, so that a
program loads only the parts that it needs.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from pico.base.former_names import CLIENT as FORMER_NAMES

if TYPE_CHECKING:
    from pico.client.embedded import forward, listen
    from pico.client.functions import connect
    from pico.config.addresses import NodeURL, parse_node_url
    from pico.config.sections import ClientTLS
    from pico.dialing.client_endpoint import ClientEndpoint
    from pico.dialing.dialer import Dialer, RoundRobinDialer, Tunnel, TunnelUser
    from pico.dialing.listener import Listener, Watcher
    from pico.dialing.node_client import DialSettings, NodeClient
    from pico.dialing.token import RenewingToken
    from pico.net.find_proxy import Proxy, parse_proxy
    from pico.net.tls_endpoint import make_trust
    from pico.tunnel.handshake import DialError
    from pico.wire.backoff import Backoff, ReconnectPolicy

_MODULES = {
    "pico.dialing.dialer": ("Dialer", "RoundRobinDialer", "Tunnel", "TunnelUser"),
    "pico.dialing.node_client": ("DialSettings", "NodeClient"),
    "pico.dialing.client_endpoint": ("ClientEndpoint",),
    "pico.client.functions": ("connect",),
    "pico.tunnel.handshake": ("DialError",),
    "pico.dialing.listener": ("Listener", "Watcher"),
    "pico.dialing.token": ("RenewingToken",),
    "pico.client.embedded": ("forward", "listen"),
    "pico.config.addresses": ("NodeURL", "parse_node_url"),
    "pico.config.sections": ("ClientTLS",),
    "pico.net.find_proxy": ("Proxy", "parse_proxy"),
    "pico.net.tls_endpoint": ("make_trust",),
    "pico.wire.backoff": ("Backoff", "ReconnectPolicy"),
}

__all__ = [
    "Backoff",
    "ClientEndpoint",
    "ClientTLS",
    "DialError",
    "DialSettings",
    "Dialer",
    "Listener",
    "NodeClient",
    "NodeURL",
    "Proxy",
    "ReconnectPolicy",
    "RenewingToken",
    "RoundRobinDialer",
    "Tunnel",
    "TunnelUser",
    "Watcher",
    "connect",
    "forward",
    "listen",
    "make_trust",
    "parse_node_url",
    "parse_proxy",
]


def __getattr__(name: str) -> object:
    name = FORMER_NAMES.get(name, name)
    for module, names in _MODULES.items():
        if name in names:
            return getattr(import_module(module), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
