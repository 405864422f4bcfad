"""Generates default endpoint names, gives advice on names that users choose, and builds the URLs of endpoints."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path
from urllib.parse import urlsplit

import attrs

from pico.base.names import MAX_PASSED, PASSED, READABLE, is_host, similar_label
from pico.config.addresses import PROXY_PORT, Address, ServiceAddress, is_local
from pico.tunnel.handshake import ProxyAddress

#: 64 of each, so that a byte selects one without bias.
_QUALITIES = (
    "able agile amber autumn azure bold brave breezy bright brisk calm cheery clear clever cosy crisp daring dapper "
    "eager early fair fancy fine fresh gentle glad golden grand green happy hidden humble jolly keen kind lively lucky "
    "mellow merry mild misty modest neat nimble noble polite proud quick quiet rapid ready silent silver smart snowy "
    "steady summer sunny swift tidy vivid warm wise witty"
)
_THINGS = (
    "acorn anchor badger beacon birch breeze bridge brook canyon cedar cliff cloud comet coral crane creek dolphin "
    "dune eagle ember falcon fern field finch fjord forest fox garden glacier harbor hare hawk heron hill island "
    "lagoon lake lark lemur lynx maple meadow moon otter owl panda pebble pine planet pond puffin raven reef ridge "
    "river robin seal spruce star stone swan tiger valley willow"
)


def readable_name(seed: str) -> str:
    """Return a name such as ``quiet-otter-7k2m``, derived from ``seed`` so that the same input always gives the same
    name.
    """
    digest = sha256(seed.encode("utf-8", "surrogateescape")).digest()
    end = "".join(READABLE[byte % 32] for byte in digest[2:6])
    return f"{_QUALITIES.split()[digest[0] % 64]}-{_THINGS.split()[digest[1] % 64]}-{end}"


def default_name(service: ServiceAddress) -> str:
    """Return the name for a service that is exposed from the current directory of this machine.

    Two services have different names, because agents with the same name share its requests.
    """
    # Containers of one image may have the same ID, but not the same name.
    host = socket.gethostname().partition(".")[0]
    return readable_name("\0".join([_machine(), host, _directory(), str(service)]))


def machine_name() -> str:
    """Return the name by which this machine is shown to other agents; empty if the name is not valid in an HTTP
    header.
    """
    name = socket.gethostname()
    return name if name.isascii() and name.isprintable() and " " not in name else ""


def _directory() -> str:
    try:
        return os.getcwd()
    except OSError:
        return ""  # it was deleted


def _machine() -> str:
    try:
        return Path("/etc/machine-id").read_text(encoding="ascii").strip()
    except (OSError, ValueError):
        from uuid import getnode  # takes long to import, and is rarely needed

        return str(getnode())


def name_for_browsers(name: str) -> str:
    """If an endpoint name cannot be part of a hostname, return a similar name that can; otherwise return an empty
    string.

    A name with dots may be a whole host, which only the node knows.
    """
    return "" if is_host(name.removeprefix("*.")) else similar_label(name)


def explain_whole_host(endpoint: str, proxy: ProxyAddress) -> str:
    """Return a warning if an endpoint's name already ends with the domain that the node appends to it; otherwise return
    an empty string.

    :param proxy: how clients reach the endpoint, as the node reported it in the tunnel handshake.
    """
    domain = proxy.host.removeprefix(f"{endpoint}.")
    if domain == proxy.host or not f".{endpoint}".endswith(f".{domain}"):
        return ""
    name = endpoint.removesuffix(domain).removesuffix(".")
    advice = f"use the name {name!r} to get the host {endpoint}" if name else "use a name without it, such as 'www'"
    return f"the node appends .{domain} to the name of an endpoint, so the domain would appear twice; {advice}"


@attrs.frozen
class Link:
    """The URL and headers with which clients reach an endpoint.

    :ivar url: the URL for browsers. If the endpoint has no hostname of its own, this is the node's URL.
    :ivar headers: the headers that clients must send.
    :ivar problem: why no client can reach the endpoint; empty if clients can.
    """

    url: str
    headers: Mapping[str, str] = attrs.field(factory=dict)
    problem: str = ""


def has_tls(node_url: str, proxy: ProxyAddress) -> bool:
    """Return whether a node's port for clients uses TLS. A Piko server does not describe that port, so it is assumed to
    be like the port for agents.
    """
    return proxy.secure or (not proxy.port and urlsplit(node_url).scheme in ("https", "wss"))


def link_to(endpoint: str, node_url: str, proxy: ProxyAddress, tenant: str = "") -> Link:
    """Return the URL and headers with which clients reach an endpoint.

    :param node_url: the URL of the node's upstream port, to which agents connect.
    :param proxy: how clients reach the endpoint, as the node reported it in the tunnel handshake.
    """
    node = urlsplit(node_url).hostname or "localhost"
    host = proxy.host
    if proxy.protocol:
        return Link(f"{proxy.protocol}://{Address(host or node, proxy.port)}")
    is_label = is_host(endpoint) and "." not in endpoint
    if not host and is_local(node) and is_label and proxy.needs not in ("host", "header"):
        # Browsers look up names below localhost on this machine (RFC 6761 section 6.3).
        host = f"{endpoint}.localhost"
    secure = has_tls(node_url, proxy)
    scheme = "https" if secure else "http"
    port = proxy.port or PROXY_PORT
    address = str(Address(host or node, port)).removesuffix(":443" if secure else ":80")
    headers = {} if host else {"x-pico-endpoint": endpoint}
    if proxy.needs == "token":
        headers["Authorization"] = "Bearer TOKEN"
        if tenant and not host:
            headers["x-pico-tenant-id"] = tenant
    problem = "no host leads to it; set tenants[].domains on the node" if proxy.needs == "host" else ""
    return Link(f"{scheme}://{address}", headers, problem)


#: Seconds for the service to answer.
PROBE_TIMEOUT = 5.0


def loop_probe(service: ServiceAddress, url: str) -> bytes:
    """Build an HTTP request that tests whether the service's address is really the node itself, a forwarding loop.

    In a loop, the request passes through the node twice more and is then refused, which :func:`shows_loop` recognizes.
    If the service is a different node, that node forwards the request normally.

    :param url: the public URL of the endpoint.
    :return: the request; empty if the service is certainly not the node, because its port or machine differs from the
        URL's.
    """
    link = urlsplit(url)
    if link.port != service.port or not is_local(service.host) or not (link.hostname or "").endswith(".localhost"):
        return b""
    passed = b", ".join([PASSED] * (MAX_PASSED - 2))
    head = b"OPTIONS * HTTP/1.1\r\nHost: %b\r\nCDN-Loop: %b\r\nConnection: close\r\n\r\n"
    return head % (link.netloc.encode("ascii"), passed)


def shows_loop(answer: bytes) -> bool:
    """Return whether the response to :func:`loop_probe`, or its first line, shows that the service is the node
    itself.
    """
    return answer.startswith(b"HTTP/1.1 508 ")
