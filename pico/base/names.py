"""Identifiers, hostname rules, header names and capabilities that several packages share."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable
from typing import NewType
from urllib.parse import quote, unquote_to_bytes

TenantId = NewType("TenantId", str)
NodeId = NewType("NodeId", str)

#: Stands for the name of an agent that has joined a fleet, in the names of its endpoints.
OWN_NAME = "{name}"

#: The maximum length of the name of an endpoint or a tenant, in bytes of UTF-8. Both together fit into a gossip key.
MAX_NAME = 255

#: The maximum length of the name of an agent's machine.
MAX_MACHINE = 64

#: The length of the hash that stands for the owner of an endpoint without a tenant.
OWNER_DIGITS = 8

#: The only tenant if no tenants are configured.
DEFAULT_TENANT = TenantId("")


class EndpointKey:
    """An immutable key that identifies an endpoint by its tenant and its name.

    Two tenants may use the same endpoint name; their keys are different.

    :ivar name: the display name ``tenant/endpoint``, or only the endpoint's name for the default tenant.
    """

    __slots__ = ("_hash", "endpoint", "name", "tenant")

    def __init__(self, tenant: TenantId, endpoint: str) -> None:
        self.tenant = tenant
        self.endpoint = endpoint
        self.name = f"{tenant}/{endpoint}" if tenant else endpoint
        # Each request needs it several times.
        self._hash = hash((tenant, endpoint))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, EndpointKey):
            return NotImplemented
        return self.endpoint == other.endpoint and self.tenant == other.tenant

    def __hash__(self) -> int:
        return self._hash

    def __repr__(self) -> str:
        return f"EndpointKey(tenant={self.tenant!r}, endpoint={self.endpoint!r})"


#: The maximum lengths of a DNS label (RFC 1035 section 2.3.4) and of a whole hostname.
MAX_LABEL = 63
MAX_HOST = 253

#: Patterns for hostnames that browsers accept, and for names that are also valid in DNS (RFC 1123 section 2.1) and in
#: certificates.
_HOST = re.compile(rf"[a-z0-9_-]{{1,{MAX_LABEL}}}(?:\.[a-z0-9_-]{{1,{MAX_LABEL}}})*")
_PUBLIC_HOST = re.compile(r"(?:[a-z0-9](?:[a-z0-9-]*[a-z0-9])?\.)+[a-z0-9](?:[a-z0-9-]*[a-z0-9])?")


def is_host(name: str) -> bool:
    """Return whether a name is a host that browsers can request. It must be lowercase, as browsers send it."""
    return len(name) <= MAX_HOST and _HOST.fullmatch(name) is not None


def is_public_host(name: str) -> bool:
    """Whether a host, in lower case, can have a DNS record and a certificate."""
    return is_host(name) and _PUBLIC_HOST.fullmatch(name) is not None


#: Begins a label that stands for a name which is no label itself. Each other byte follows as a hyphen and two digits.
_ENCODED = "x--"


def _is_plain(name: str) -> bool:
    return is_host(name) and not any(label.startswith(("-", "xn--", _ENCODED)) for label in name.split("."))


def _encode_label(name: str) -> str:
    return _ENCODED + re.sub(b"[^a-z0-9]", lambda found: b"-%02x" % found[0][0], name.encode()).decode()


def _decode_label(label: str) -> str:
    if not label.startswith(_ENCODED):
        return label
    encoded = label.removeprefix(_ENCODED).encode()
    return re.sub(b"-([0-9a-f]{2})", lambda found: bytes.fromhex(found[1].decode()), encoded).decode(errors="replace")


def host_of_key(key: EndpointKey) -> str:
    """Return an endpoint's name for places where only a hostname fits: ``db.acme`` for ``acme/db``.

    The last of several labels is always the tenant. The result is empty if the names are too long for a hostname.
    """
    has_plain_endpoint = _is_plain(key.endpoint) and (key.tenant or "." not in key.endpoint)
    host = key.endpoint if has_plain_endpoint else _encode_label(key.endpoint)
    if key.tenant:
        host += "." + (key.tenant if _is_plain(key.tenant) and "." not in key.tenant else _encode_label(key.tenant))
    return host if is_host(host) else ""


def key_of_host(host: str) -> EndpointKey | None:
    """Return the endpoint for which :func:`host_of_key` returns a hostname; ``None`` if there is none."""
    host = host.lower().removesuffix(".") if host.isascii() else ""
    endpoint, _, tenant = host.rpartition(".") if "." in host else (host, "", "")
    key = EndpointKey(TenantId(_decode_label(tenant)), _decode_label(endpoint))
    if key.endpoint and host_of_key(key) == host and is_tenant(key.tenant) and is_tenant(key.endpoint):
        return key
    return None


def has_capitals_in_tenant(host: str) -> bool:
    """Return whether a hostname such as ``db.Acme`` may be meant for another tenant than :func:`key_of_host` finds."""
    _, dot, tenant = host.removesuffix(".").rpartition(".")
    return bool(dot) and tenant != tenant.lower() and not tenant.lower().startswith(_ENCODED)


def split_name(name: str) -> EndpointKey:
    """Split ``TENANT/ENDPOINT``, or take ``ENDPOINT`` without a tenant. The names are not checked."""
    tenant, _, endpoint = name.rpartition("/")
    return EndpointKey(TenantId(tenant), endpoint)


def similar_label(name: str) -> str:
    """Convert a name into a similar string that is a valid DNS label."""
    plain = unicodedata.normalize("NFKD", name).encode("ascii", "ignore").decode("ascii").lower()
    return re.sub(r"[^a-z0-9]+", "-", plain).strip("-")[:MAX_LABEL].strip("-") or "app"


#: Characters that are easy to read out and to type. There are 32, so that each stands for five bits.
READABLE = "abcdefghjkmnpqrstuvwxyz234567890"

#: The length of the key in a device address, such as ``photos--k7m2q9xw4tn3hc5vd8.example.com``, which gives 90 bits.
DEVICE_KEY_LENGTH = 18

#: Matches the key of a device address in a host or URL.
_DEVICE_KEY = re.compile(rf"--([{READABLE}]{{{DEVICE_KEY_LENGTH}}})(?=\.)", re.IGNORECASE)


def split_device_host(host: str) -> tuple[str, str]:
    """Split a lower-case hostname with a secret key, such as ``photos--KEY.example.com``, into ``photos.example.com``
    and ``KEY``. Any other host is returned with an empty key.
    """
    found = _DEVICE_KEY.search(host, 0, host.find(".") + 1)
    # Labels that begin with "xn--" have letters beyond ASCII (RFC 5890).
    if found is None or host[: found.start()] in ("", "xn"):
        return host, ""
    return host[: found.start()] + host[found.end() :], found[1]


def device_host(host: str, key: str) -> str:
    """Insert a secret key into a hostname: ``photos.example.com`` becomes ``photos--KEY.example.com``."""
    label, _, rest = host.partition(".")
    return f"{label}--{key}.{rest}"


#: The path prefixes at which agents open tunnels. The endpoint's name follows the prefix.
TUNNEL_PATHS = (b"/pico/v1/upstream/", b"/piko/v1/upstream/")

#: The prefix of the paths that nodes handle themselves instead of forwarding them.
OWN_PATH = b"/_pico/"

#: The path at which visitors of any endpoint log out.
LOGOUT_PATH = "/_pico/logout"

#: The token that each node adds to CDN-Loop (RFC 8586), and how often a request may contain it. Services may call each
#: other through the same node and forward their headers, so only the count indicates a loop. Agents apply the same
#: limit to connections that loop back to them.
PASSED = b"pico"
MAX_PASSED = 10

#: Prefixes of Pico's own headers, which are neither trusted from clients nor sent to services.
OWN_HEADERS = (b"x-pico-", b"x-piko-")

#: The prefixes of the identity headers that authenticating proxies set: Authelia, oauth2-proxy and authentik.
IDENTITY_HEADERS = (b"remote-", b"x-remote-", b"x-auth-request-", b"x-authentik-")

#: The names of the session cookies for an agent's rules, and for the operator's and tenants' rules on a node. Because
#: of the ``__Host-`` prefix, browsers bind each cookie to the host that sets it.
AGENT_COOKIE = "__Host-pico-agent"
NODE_COOKIES = ("__Host-pico-node", "__Host-pico-tenant")

#: The headers for tokens. They take precedence over Authorization, which may be meant for the service.
TOKEN_HEADERS = (b"x-pico-authorization", b"x-piko-authorization")

#: The header in which a client can send an endpoint's password, if ``Authorization`` is meant for the service.
PASSWORD_HEADER = b"x-pico-password"

#: The header with which ``pico forward`` says that it is no browser. A web page cannot set a header with this prefix.
FORWARDER_HEADER = b"sec-pico-forwarder"

#: The headers that name a tenant.
TENANT_HEADERS = (b"x-pico-tenant-id", b"x-piko-tenant-id")

#: The header with which a client says that its user has written the tenant's name with capital letters.
CAPITALS_HEADER = b"x-pico-tenant-capitals"

#: The rule that :func:`is_tenant` checks, for error messages.
TENANT_RULE = f"at most {MAX_NAME} bytes of printable text, without a slash"


def is_tenant(text: str) -> bool:
    """Return whether a text can be the name of a tenant, in a token, a setting or the API."""
    return text.isprintable() and "/" not in text and len(text.encode()) <= MAX_NAME


#: The header in which a command tells the admin port which account runs it, percent-encoded.
ACCOUNT_HEADER = "x-pico-account"


def tenant_header(header: Callable[[bytes], bytes]) -> bytes:
    """Return the unverified tenant name in a request's headers, or an empty value.

    :param header: returns the value of a header by its lowercase name; empty if the header is missing.
    """
    value = header(TENANT_HEADERS[0]) or header(TENANT_HEADERS[1])
    return (unquote_to_bytes(value[1:]) or value) if value.startswith(b"/") else value


def tenant_header_value(tenant: str) -> str:
    """Return a tenant's name for its header. A name that is not plain ASCII is percent-encoded, behind a slash."""
    is_plain = tenant.isascii() and tenant.isprintable() and tenant == tenant.strip()
    return tenant if is_plain else "/" + quote(tenant, safe="")


def authorization_of(header: Callable[[bytes], bytes]) -> bytes:
    """Return the value of the header that carries a request's token, or an empty value."""
    return header(TOKEN_HEADERS[0]) or header(TOKEN_HEADERS[1]) or header(b"authorization")


#: The header in which an agent offers extensions of Piko's protocol, and a node confirms them.
CAPABILITIES_HEADER = b"x-pico-capabilities"

#: The capability of an agent to replace its tunnel before closing the old one when a node goes away.
GO_AWAY = "go-away"

#: The service protocols other than HTTP, which agents also announce as capabilities. Streams for such a service begin
#: with a preamble (see :mod:`pico.tunnel.opening`), unless they carry HTTP requests.
TCP = "tcp"
TLS = "tls"
UDP = "udp"
PROTOCOLS = (TCP, TLS, UDP)

#: The capability that SDK programs announce instead of a protocol. Each stream then carries one client's connection,
#: and begins with a preamble that has the client's address.
CLIENTS = "clients"

#: The capability of an agent whose endpoint has access rules. Nodes route the endpoint only to agents with this
#: capability, and send them each client's address and identity.
ACCESS = "access"

#: The capability that an agent announces together with :data:`ACCESS` if it needs client addresses but denies no one,
#: because it has only rate limits or a dry run. Such an agent does not count as protected.
UNPROTECTED = "unprotected"

#: The capability of an agent to log whom the node has verified, and the header that says so for a request. Its value is
#: the client's address, a space, and :attr:`pico.wire.link_streams.Caller.encoded`.
CALLERS = "callers"
CALLER_HEADER = b"x-pico-caller"

#: The capability of an agent that keeps its visitors, and the header with which nodes recognize that agent again.
STICKY = "sticky"
REPLICA_HEADER = b"x-pico-replica"

#: The capability of an agent that gets requests only while no other agent can serve them. Such an agent also appends
#: the suffix to the path of its tunnel, so that a node which would ignore the capability refuses the tunnel.
STANDBY = "standby"
STANDBY_SUFFIX = "/standby"

#: The beginning of the notice that a node sends to an unprotected agent of a protected endpoint.
NO_REQUESTS = "this agent gets no requests"

#: The header in which a node sends the client's address to agents with the :data:`ACCESS` capability.
CLIENT_HEADER = b"x-pico-client"

#: The header in which a node sends agents with the :data:`ACCESS` capability a host that really routes to the endpoint.
#: Its value is ``-`` if no host does.
HOST_HEADER = b"x-pico-host"

#: The header that carries a copy of one identity header from the node's ``check`` rule. It is needed because agents
#: with access rules remove the original header.
IDENTITY_HEADER = b"x-pico-identity"

#: The header in which an agent with access rules answers a logout with the sessions that the node has to revoke.
ENDED_HEADER = b"x-pico-ended"

#: The header in which a node sends a logged-in visitor's account to agents with the :data:`ACCESS` capability.
#: :mod:`pico.access.authenticators.login_accounts` defines its format.
USER_HEADER = b"x-pico-user"

#: The response headers with which an agent asks the node to log a visitor in, and names the relevant groups as a JSON
#: list.
LOGIN_HEADER = b"x-pico-login"
GROUPS_HEADER = b"x-pico-login-groups"

#: The query parameter that starts a login if other authentication methods exist too, or switches the account.
LOGIN_PARAMETER = b"pico-login"

#: The capability to half-close a TCP connection that is carried over a WebSocket.
HALF_CLOSE = "half-close"

#: The capability to carry a TCP connection in a stream of a shared connection, without WebSocket frames.
RAW = "raw"

#: The header of a response which says that no service has got a client's TCP connection, or any of its bytes. Its value
#: is :data:`OTHER_PROTOCOL` if the endpoint exists but speaks another protocol, and otherwise ``yes``.
REFUSED_HEADER = b"x-pico-refused"
OTHER_PROTOCOL = "protocol"

#: The header of an interim response in which an agent says how many seconds its service may take to respond.
TIMEOUT_HEADER = b"x-pico-timeout"

#: The header of an interim response in which an agent reports that its service is still reading the request. It
#: restarts the node's response timeout.
READING_HEADER = b"x-pico-reading"

#: The prefix of the notice with which an agent explains its GOAWAY if its service is down. The reason follows the
#: prefix. The tunnel stays open, so that the node can report the reason.
SERVICE_DOWN = "service down: "

#: The header with which an agent marks its own response when its service is unreachable. The node removes it and
#: retries the request elsewhere.
SERVICE_HEADER = b"x-pico-service"
