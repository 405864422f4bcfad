"""The ``proxy`` section of a node's configuration: the ports for clients."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.config.addresses import parse_address
from pico.config.auth import ClientAuth, KeySet
from pico.config.fields import Traits
from pico.config.kinds import (
    Bool,
    Count,
    Duration,
    Endpoint,
    File,
    Header,
    Kind,
    ListenAddress,
    Networks,
    OwnAddress,
    Size,
    Text,
    Words,
    parse_endpoint,
    parse_port,
)
from pico.config.sections import TLS, AccessLog


class ProxyHTTP(msgspec.Struct, frozen=True, kw_only=True):
    """Limits for client connections."""

    read_header_timeout: Annotated[Duration, "Timeout for reading a request's headers (0 = unlimited)."] = 10.0
    read_timeout: Annotated[
        Duration, "Idle timeout while reading a request body (0 = unlimited).", Traits(aliases=("proxy.read_timeout",))
    ] = 60.0
    write_timeout: Annotated[
        Duration,
        "How long a client may stall while receiving a response (0 = unlimited).",
        Traits(aliases=("proxy.write_timeout",)),
    ] = 0.0
    idle_timeout: Annotated[Duration, "How long to keep an idle client connection open (0 = unlimited)."] = 300.0
    half_close_timeout: Annotated[
        Duration, "How long a response may pause after its client has closed its sending side (0 = unlimited)."
    ] = 1.0
    max_header_bytes: Annotated[
        Size,
        "Maximum size of the headers of a request or response. A request with larger headers gets status 431.",
        Traits(least=1024),
    ] = 1_048_576
    max_headers: Annotated[
        Count,
        "Maximum number of headers in a request. A request with more headers gets status 431. A response may "
        "have four times this number of headers.",
        Traits(least=1),
    ] = 256
    max_connections: Annotated[
        Count,
        "Maximum number of client connections. At the limit, the connection that has been idle longest is closed.",
        Traits(least=1),
    ] = 10_000
    max_requests: Annotated[Count, "Maximum number of requests per connection (0 = unlimited)."] = 0
    max_body_bytes: Annotated[
        Size, "Maximum size of a request body (0 = unlimited). A request with a larger body gets status 413."
    ] = 0
    max_unsent_bytes: Annotated[Size, "How much response data the kernel may queue for one client (0 = unlimited)."] = (
        1_048_576
    )


class Pages(msgspec.Struct, frozen=True, kw_only=True):
    """Error pages for browsers. ``{{endpoint}}``, ``{{status}}``, ``{{error}}`` and ``{{request_id}}`` are replaced."""

    offline: Annotated[File, "HTML error page for endpoints without an agent."] = ""
    maintenance: Annotated[File, "HTML error page for endpoints whose agent cannot reach the service."] = ""
    error: Annotated[File, "HTML error page for all other errors of the node."] = ""


class ClientPort(msgspec.Struct, frozen=True, kw_only=True):
    """A TCP or UDP port for the clients of one endpoint, or a range of ports that are assigned to agents' endpoints."""

    port: Annotated[
        str, Kind.PORT, "Port to listen on. Use the same port on all nodes.", Traits(required=True, unique=True)
    ] = ""
    endpoint_id: Annotated[
        Endpoint,
        "Endpoint to which the node forwards the port's traffic. By default, the node assigns the port to an "
        "agent that needs a port.",
    ] = ""
    tenant_id: Annotated[Header, "Tenant that owns the endpoint."] = ""
    allow: Annotated[
        tuple[str, ...],
        Kind.CLIENTS,
        "Clients that may connect. The value private means this machine and private networks.",
    ] = ("private",)
    host: Annotated[
        str, Kind.HOST, "IP address to listen on. By default, the node listens on all addresses of this machine."
    ] = ""
    max_connections: Annotated[Count, "Maximum number of connections to each port.", Traits(least=1)] = 1000
    idle_timeout: Annotated[
        Duration, "Close a connection after this time without data (0 = never for TCP, and one minute for UDP)."
    ] = 0.0

    @property
    def numbers(self) -> range:
        """The port numbers in the configured range."""
        first, _, last = self.port.partition("-")
        return range(int(first), int(last or first) + 1)


def parse_client_port(text: str) -> ClientPort:
    """Parse an entry of ``tcp_ports`` or ``udp_ports``: ``[HOST:]PORT/ENDPOINT`` for a fixed endpoint, or
    ``[HOST:]PORT`` or a port range from which the node assigns ports to agents.

    :raises ValueError: for any other text.
    """
    address, slash, endpoint = text.strip().partition("/")
    host, _, port = address.rpartition(":")
    if slash:
        endpoint = parse_endpoint(endpoint)
    return ClientPort(port=parse_port(port), host=parse_address(f"{host}:1").host, endpoint_id=endpoint)


class ProtectedEndpoint(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for an endpoint whose clients must present a token from an OAuth authorization server."""

    endpoint_id: Annotated[Endpoint, "Name of the endpoint.", Traits(required=True)] = ""
    tenant_id: Annotated[Header, "Tenant that owns the endpoint."] = ""
    resource: Annotated[
        Text,
        "URL of the endpoint as its clients use it, such as https://my-tools.example.com/mcp. Tokens must name this "
        "URL as their audience (aud).",
        Traits(required=True),
    ] = ""
    issuer: Annotated[
        Text, "URL of the authorization server, which is the issuer of tokens (iss).", Traits(required=True)
    ] = ""
    scopes: Annotated[
        Words,
        "Scopes that clients must request, if the authorization server derives a token's audience from its scopes.",
    ] = ()
    jwks: KeySet = KeySet()


class TLSPassthrough(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for TLS passthrough, which forwards encrypted connections to services that terminate TLS themselves
    (``pico agent tls``).
    """

    bind_addr: Annotated[
        ListenAddress,
        "Address of a dedicated port for TLS passthrough, in which the node forwards TLS connections without "
        "decrypting them and so needs no certificate. Passthrough also works on the proxy port if that port has "
        "TLS.",
    ] = ""
    allow: Annotated[
        tuple[str, ...],
        Kind.CLIENTS,
        "Clients that may use TLS passthrough, in the same form as in tcp_ports. By default, all clients are "
        "allowed. If the proxy port requires a token or certificate, the default is to allow no client.",
    ] = ()
    idle_timeout: Annotated[Duration, "Close a connection after this time without data (0 = never)."] = 0.0


class Proxy(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the proxy port, to which clients connect."""

    bind_addr: Annotated[
        ListenAddress,
        "Address to listen on for clients. The default is :8000 if clients need a token or certificate, and "
        "127.0.0.1:8000 otherwise.",
    ] = ""
    advertise_addr: Annotated[
        OwnAddress, "Address that the node advertises for this port. By default, the node detects its address."
    ] = ""
    timeout: Annotated[Duration, "How long to wait for a service to start its response (0 = unlimited)."] = 30.0
    max_timeout: Annotated[
        Duration,
        "Highest response_timeout that an agent may set for its service in place of proxy.timeout (0 = unlimited).",
    ] = 600.0
    attempts: Annotated[
        Count, "Maximum number of attempts to send a request through a tunnel or to another node.", Traits(least=1)
    ] = 3
    retry_buffer: Annotated[Size, "How much of a request body to buffer for a retry."] = 65_536
    wait_for_upstream: Annotated[
        Duration,
        "How long requests wait for an agent to reconnect after an endpoint loses its last tunnel (0 = no wait).",
    ] = 1.0
    max_pending: Annotated[
        Count, "Maximum number of requests that wait for an agent to reconnect. Further requests get status 502."
    ] = 1024
    trusted_proxies: Annotated[Networks, "Proxies whose X-Forwarded-* headers are trusted."] = ()
    shared_connections: Annotated[
        str,
        Kind.SHARING,
        "Whether pico forward may carry its clients over a few shared connections. The rules of a proxy in front of "
        "the node do not see the requests inside, so auto refuses if trusted_proxies is set or the connection has "
        "forwarding headers.",
    ] = "auto"
    redirect_addr: Annotated[
        ListenAddress,
        "Address on which the node redirects HTTP clients to https:// and answers ACME challenges. The default "
        "is :80 if the proxy port is 443 or proxy.tls.auto is set; otherwise, the node opens no port for "
        "redirects.",
    ] = ""
    http2: Annotated[Bool, "Offer HTTP/2 to clients that connect with TLS."] = True
    hsts_max_age: Annotated[
        Duration,
        "How long browsers insist on https:// for a host that they have visited (HSTS; 0 = off). Browsers remember "
        "this even if you turn the setting off. Requires proxy.tls.",
    ] = 0.0
    domains: Annotated[
        tuple[str, ...],
        Kind.DOMAINS,
        "Hostnames at which clients reach endpoints, such as *.example.com and app.customer.com=my-endpoint. If"
        " set, other hosts are not routed to any endpoint.",
    ] = ()
    public_url: Annotated[
        str,
        Kind.PUBLIC_URL,
        "Public URL of the endpoints if it differs from bind_addr, for example behind a load balancer that "
        "terminates TLS. Agents show this URL to their users. If this is set, endpoint names must be valid in a "
        "hostname.",
    ] = ""
    tcp_ports: Annotated[
        tuple[ClientPort, ...],
        Kind.CLIENT_PORTS,
        "Ports for clients of TCP endpoints, such as 5432/my-postgres.",
        Traits(items=ClientPort, short_form=parse_client_port),
    ] = ()
    udp_ports: Annotated[
        tuple[ClientPort, ...],
        Kind.CLIENT_PORTS,
        "Ports for clients of UDP endpoints, such as 53/my-dns.",
        Traits(items=ClientPort, short_form=parse_client_port),
    ] = ()
    oauth: Annotated[
        tuple[ProtectedEndpoint, ...],
        Kind.SECTIONS,
        "Endpoints whose clients log in at an OAuth authorization server.",
        Traits(items=ProtectedEndpoint),
    ] = ()
    pages: Pages = Pages()
    access_log: AccessLog = AccessLog()
    http: ProxyHTTP = ProxyHTTP()
    auth: ClientAuth = ClientAuth()
    tls: TLS = TLS()
    tls_passthrough: TLSPassthrough = TLSPassthrough()

    @property
    def client_ports(self) -> list[tuple[str, ClientPort]]:
        """The entries of ``tcp_ports`` and ``udp_ports``, each paired with its protocol, ``TCP`` or ``UDP``."""
        return [*(("TCP", each) for each in self.tcp_ports), *(("UDP", each) for each in self.udp_ports)]

    @property
    def passes_tls_for(self) -> tuple[str, ...]:
        """The allow list of clients that may use TLS passthrough. If none is configured, it is ``all``, or empty if the
        proxy port requires tokens or client certificates.
        """
        protected = self.auth.for_everyone or bool(self.tls.client_cas)
        return self.tls_passthrough.allow or (() if protected else ("all",))
