"""The configuration of a node."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
import string
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

import msgspec

from pico.base.names import NodeId
from pico.config.access import EndpointRules
from pico.config.addresses import parse_address
from pico.config.fields import Traits
from pico.config.fleet import DatabaseSettings, FleetSettings
from pico.config.kinds import (
    Bool,
    Count,
    Duration,
    Endpoint,
    Factor,
    File,
    Header,
    Kind,
    ListenAddress,
    Name,
    Networks,
    OwnAddress,
    Size,
    Text,
    URLs,
    Words,
    parse_endpoint,
    parse_port,
)
from pico.config.login import Login
from pico.config.notify import Receiver
from pico.config.sections import TLS, AccessLog, Log
from pico.config.ssh import SSH

if TYPE_CHECKING:
    from random import Random

#: Port of seeds that name none, unless ``cluster.gossip.bind_addr`` names another.
GOSSIP_PORT = 8003


class KeySet(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for verifying tokens with the keys that an issuer publishes as a JSON Web Key Set."""

    endpoint: Annotated[
        str,
        Kind.KEY_SET,
        "URL of the issuer's JSON Web Key Set, instead of configured keys. Use https:// so that the keys cannot be "
        "forged.",
    ] = ""
    cache_ttl: Annotated[
        Duration,
        "How long to cache the issuer's keys (0 = 1h). A token that names an unknown key also causes a refresh.",
    ] = 0.0
    timeout: Annotated[Duration, "Timeout for fetching the issuer's keys (0 = 10s)."] = 0.0


class Auth(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that a port requires. If no key is set, the port requires no token."""

    hmac_secret_key: Annotated[str, Kind.SECRET, "Secret that signs tokens (HS256, HS384, HS512)."] = ""
    rsa_public_key: Annotated[str, Kind.PUBLIC_KEY, "Key that verifies tokens (RS256, RS384, RS512)."] = ""
    ecdsa_public_key: Annotated[str, Kind.PUBLIC_KEY, "Key that verifies tokens (ES256, ES384, ES512, EdDSA)."] = ""
    audience: Annotated[Text, "Accept only tokens for this audience (aud)."] = ""
    issuer: Annotated[Text, "Accept only tokens from this issuer (iss)."] = ""
    allow_unscoped_tokens: Annotated[
        Bool, "Treat a token that names no endpoints as valid for all endpoints, as the reverse proxy Piko does."
    ] = False
    jwks: KeySet = KeySet()

    #: The secrets that the node generates if ``domain`` is set. This field is not a setting.
    own_keys: tuple[str, ...] = ()

    @property
    def keys(self) -> bool:
        """Whether a verification key is configured directly, rather than through a JWKS URL."""
        return bool(self.hmac_secret_key or self.rsa_public_key or self.ecdsa_public_key or self.own_keys)

    @property
    def required(self) -> bool:
        """Whether the port requires a token."""
        return self.keys or bool(self.jwks.endpoint)


class AdminAuth(Auth, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that the admin port requires, except for health checks. If no key is set, it
    requires no token.
    """

    public_metrics: Annotated[Bool, "Serve metrics without a token."] = False


class TunnelAuth(Auth, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that agents must present. If no key is set, agents need no token."""

    disable_disconnect_on_expiry: Annotated[Bool, "Keep tunnels open after their token has expired."] = False


class ClientAuth(Auth, frozen=True, kw_only=True):
    """Settings for the tokens (JWT) that clients must present. If no key is set, clients need no token."""

    disable_disconnect_on_expiry: Annotated[
        Bool, "Keep WebSockets and other upgraded connections open after their token has expired."
    ] = False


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
        "Host names at which clients reach endpoints, such as *.example.com and app.customer.com=my-endpoint. If"
        " set, other hosts are not routed to any endpoint.",
    ] = ()
    public_url: Annotated[
        str,
        Kind.PUBLIC_URL,
        "Public URL of the endpoints if it differs from bind_addr, for example behind a load balancer that "
        "terminates TLS. Agents show this URL to their users. If this is set, endpoint names must be valid in a "
        "host name.",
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
        protected = self.auth.required or bool(self.tls.client_cas)
        return self.tls_passthrough.allow or (() if protected else ("all",))


class Rebalance(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for rebalancing, in which a node with too many tunnels asks agents to connect to another node."""

    threshold: Annotated[
        Factor,
        "Move tunnels to other nodes when this node's number of tunnels exceeds the average per node by this "
        "fraction (0.1 = 10 %; 0 = never).",
    ] = 0.0
    shed_rate: Annotated[
        Factor,
        "How many tunnels to move to other nodes per second, as a fraction of the average number of tunnels per node.",
        Traits(most=1),
    ] = 0.03
    min_conns: Annotated[Count, "A node that has fewer tunnels than this does not move tunnels to other nodes."] = 50


class Upstream(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the upstream port, to which agents connect, and for their tunnels."""

    bind_addr: Annotated[
        ListenAddress,
        "Address to listen on for agents. The default is :8001 if agents need a token or certificate, and "
        "127.0.0.1:8001 otherwise.",
    ] = ""
    advertise_addr: Annotated[OwnAddress, "Address at which agents reach this port (informational)."] = ""
    handshake_timeout: Annotated[
        Duration, "Timeout for the WebSocket upgrade request with which an agent opens a tunnel (0 = unlimited)."
    ] = 10.0
    keepalive_interval: Annotated[Duration, "Probe a tunnel after this much inactivity (0 = never)."] = 10.0
    keepalive_timeout: Annotated[
        Duration, "Close a tunnel if a probe is not answered within this time.", Traits(least=0.001)
    ] = 8.0
    pacing: Annotated[
        Bool,
        "Send data to an agent no faster than the network can carry it, so that small requests are not queued "
        "behind large uploads.",
    ] = True
    bbr: Annotated[Bool, "Use BBR congestion control for tunnels if the system allows it (Linux)."] = True
    max_tunnels: Annotated[
        Count, "Maximum number of tunnels. Further agents get status 503 and try again.", Traits(least=1)
    ] = 20_000
    max_handshakes: Annotated[
        Count,
        "Maximum number of concurrent handshakes with agents. At the limit, the node closes a connection from "
        "the IP address that has the most unfinished handshakes.",
        Traits(least=1),
    ] = 1000
    max_streams: Annotated[
        Count,
        "Maximum number of streams per tunnel. Further requests use another tunnel of the endpoint, and get status "
        "503 if no other tunnel can take them.",
        Traits(least=1),
    ] = 10_000
    max_pending: Annotated[
        Count,
        "Maximum number of requests per tunnel that wait for the agent to accept their stream. Further requests get "
        "status 503.",
    ] = 1024
    idle_streams: Annotated[Count, "Maximum number of idle streams per tunnel."] = 256
    idle_stream_timeout: Annotated[Duration, "How long to keep an idle stream open (0 = unlimited)."] = 60.0
    max_window: Annotated[
        Size, "Maximum receive window of a stream. The window starts at 256KiB and grows as needed."
    ] = 4 * 1024 * 1024
    max_buffered: Annotated[
        Size,
        "Maximum amount of data that is buffered per tunnel for slow clients. Above this limit, the stream with the "
        "most buffered data is reset.",
        Traits(least=262_144),
    ] = 256 * 1024 * 1024
    rebalance: Rebalance = Rebalance()
    auth: TunnelAuth = TunnelAuth()
    tls: TLS = TLS()


class AdminMetrics(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the metrics that are kept for each endpoint."""

    max_endpoints: Annotated[
        Count,
        "Maximum number of endpoints that have their own metrics. Further endpoints are counted together under "
        "the label value other.",
    ] = 1000
    retention: Annotated[Duration, "How long to keep an endpoint's metrics after its last tunnel closes."] = 600.0


class Admin(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the admin port, which serves health checks, metrics and status to operators."""

    bind_addr: Annotated[
        ListenAddress,
        "Address to listen on for operators. The default is :8002 if operators need a token or certificate, and "
        "127.0.0.1:8002 otherwise.",
    ] = ""
    advertise_addr: Annotated[
        OwnAddress, "Address that the node advertises for this port. By default, the node detects its address."
    ] = ""
    max_connections: Annotated[
        Count,
        "Maximum number of connections to the admin port. At the limit, the connection that has been idle longest is "
        "closed.",
        Traits(least=1),
    ] = 256
    allow_control_from: Annotated[
        Networks, "Addresses that may drain and debug the node, and revoke tokens. An empty list allows no one."
    ] = (
        "127.0.0.0/8",
        "::1/128",
    )
    metrics: AdminMetrics = AdminMetrics()
    auth: AdminAuth = AdminAuth()
    tls: TLS = TLS()


class Gossip(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the gossip protocol, by which nodes discover each other and share their state."""

    bind_addr: Annotated[
        ListenAddress,
        "Address to listen on for other nodes (UDP and TCP). The default is :8003 if secret_keys or join is set, and "
        "127.0.0.1:8003 otherwise.",
    ] = ""
    advertise_addr: Annotated[
        OwnAddress, "Address at which other nodes reach this node. By default, the node detects its address."
    ] = ""
    interval: Annotated[Duration, "Interval between gossip rounds.", Traits(least=0.01)] = 0.1
    max_packet_size: Annotated[Size, "Maximum size of a gossip datagram.", Traits(least=1200)] = 1400
    max_members: Annotated[
        Count, "Maximum number of nodes in the cluster. Further nodes are ignored.", Traits(least=2)
    ] = 1000


class Links(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the connections that carry requests between nodes."""

    dial_timeout: Annotated[Duration, "Timeout for connecting to another node.", Traits(least=0.001)] = 3.0
    idle_timeout: Annotated[
        Duration,
        "Close a link (a connection that carries requests between two nodes) after this time without traffic.",
        Traits(least=1),
    ] = 300.0
    keepalive_interval: Annotated[Duration, "Probe a link to another node after this much inactivity (0 = never)."] = (
        10.0
    )
    keepalive_timeout: Annotated[
        Duration, "Close a link if a probe is not answered within this time.", Traits(least=0.001)
    ] = 5.0
    handshake_timeout: Annotated[
        Duration, "How long a connecting node may take to authenticate.", Traits(least=0.001)
    ] = 2.0
    max_handshakes: Annotated[
        Count,
        "Maximum number of concurrent handshakes with other nodes. At the limit, the node closes a connection "
        "from the IP address that has the most unfinished handshakes.",
        Traits(least=1),
    ] = 512
    max_links: Annotated[
        Count, "Maximum number of links from other nodes. Nodes that are refused try again later.", Traits(least=1)
    ] = 1024
    max_streams: Annotated[
        Count,
        "Maximum number of streams per link. At the limit, the node closes idle streams. If no stream is idle, "
        "further requests go to another node.",
        Traits(least=1),
    ] = 10_000
    max_window: Annotated[
        Size, "Maximum receive window of a stream. The window starts at 256KiB and grows as needed."
    ] = 4 * 1024 * 1024
    max_buffered: Annotated[
        Size,
        "Maximum amount of data that is buffered per link for slow receivers. Above this limit, the stream with the "
        "most buffered data is reset.",
        Traits(least=262_144),
    ] = 256 * 1024 * 1024


class NodeTLS(msgspec.Struct, frozen=True, kw_only=True):
    """TLS settings for connections between nodes. TLS is used if a certificate is set. Changed files are used for new
    connections.
    """

    cert: Annotated[
        File, "Certificate of the node in PEM format. The host names in the certificate are not checked."
    ] = ""
    key: Annotated[File, "Private key of the certificate."] = ""
    root_cas: Annotated[File, "PEM file of the CAs that sign the certificates of other nodes."] = ""
    optional: Annotated[Bool, "Also allow connections between nodes without TLS."] = False


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for joining other nodes in a cluster."""

    name: Annotated[Name, "Name of the cluster. Nodes with a different cluster.name cannot join."] = ""
    node_id: Annotated[Name, "Unique name of the node. By default, a name is generated."] = ""
    node_id_prefix: Annotated[Name, "Prefix for a generated node name."] = ""
    join: Annotated[
        tuple[str, ...],
        Kind.SEEDS,
        "Nodes to join. A host name may resolve to several nodes. If the list is empty, this node waits for other "
        "nodes to join it.",
    ] = ()
    join_timeout: Annotated[Duration, "How long to try to join the cluster.", Traits(least=1)] = 60.0
    abort_if_join_fails: Annotated[
        Bool, "Exit if the node cannot join the cluster. If false, the node runs alone and keeps trying."
    ] = True
    secret_keys: Annotated[
        tuple[str, ...],
        Kind.SECRETS,
        "Secrets that all nodes of the cluster share. A node encrypts with the first secret, and accepts any of the "
        "secrets.",
        Traits(least=16),
    ] = ()
    node_expiry: Annotated[Duration, "Forget unreachable nodes after this time.", Traits(least=1)] = 60.0
    local_preference: Annotated[
        Factor,
        "Prefer an endpoint's tunnel on this node to forwarding requests to another node, until the local tunnel"
        " is this many times as busy as the endpoint's tunnels on the other node.",
        Traits(least=1),
    ] = 2.0
    gossip: Gossip = Gossip()
    links: Links = Links()
    tls: NodeTLS = NodeTLS()


class ACME(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for obtaining TLS certificates automatically (ACME)."""

    email: Annotated[Header, "Email address to which certificate authorities report problems."] = ""
    directory: Annotated[
        URLs, "ACME directory URLs of certificate authorities. If one CA fails, the next is tried."
    ] = ("https://acme-v02.api.letsencrypt.org/directory",)
    staging: Annotated[Bool, "Use the staging environment of Let's Encrypt, whose certificates no browser trusts."] = (
        False
    )
    ca_file: Annotated[File, "PEM file of the certificates to trust when connecting to the ACME server."] = ""
    eab_key_id: Annotated[Header, "Key ID for external account binding, which some CAs require (ZeroSSL, Google)."] = ""
    eab_key: Annotated[str, Kind.SECRET, "HMAC key that belongs to eab_key_id, in base64url."] = ""
    challenge: Annotated[
        str,
        Kind.CHALLENGE,
        "ACME challenge type. auto chooses http-01 or tls-alpn-01; wildcard certificates need a DNS challenge.",
    ] = "auto"
    max_orders: Annotated[
        Count,
        "Maximum number of new certificates per week for each registered domain (example.com and its subdomains).",
        Traits(least=1),
    ] = 50
    dns_bind_addr: Annotated[
        ListenAddress, "Address on which the node answers DNS queries (UDP and TCP) if the challenge is dns-01."
    ] = ":53"


class TenantDefaults(msgspec.Struct, frozen=True, kw_only=True):
    """The limits of every tenant that does not set its own, whether or not it is listed in ``tenants``. Each node
    applies them separately. They do not apply to endpoints without a tenant.
    """

    max_tunnels: Annotated[Count, "Maximum number of tunnels that a tenant may open (0 = unlimited)."] = 0
    max_endpoints: Annotated[Count, "Maximum number of a tenant's endpoints (0 = unlimited)."] = 0
    max_requests_in_flight: Annotated[
        Count, "Maximum number of a tenant's requests in progress and upgraded connections (0 = unlimited)."
    ] = 0
    max_requests_per_second: Annotated[Count, "Maximum number of requests per second for a tenant (0 = unlimited)."] = 0
    max_bytes_per_second: Annotated[
        Size,
        "Maximum bandwidth of a tenant in each direction (0 = unlimited). Transfers are slowed down, and UDP datagrams "
        "above the limit are dropped.",
    ] = 0


_OR_DEFAULT = "on each node (0 = unlimited). The default is the value in tenant_defaults."


class Tenant(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for a tenant: a customer or team with endpoints of its own."""

    id: Annotated[str, Kind.TENANT, "Name of the tenant.", Traits(required=True, unique=True)] = ""
    domains: Annotated[tuple[str, ...], Kind.DOMAINS, "Hosts of the tenant's endpoints, as in proxy.domains."] = ()
    max_tunnels: Annotated[int | None, Kind.COUNT, f"Maximum number of the tenant's tunnels {_OR_DEFAULT}"] = None
    max_endpoints: Annotated[int | None, Kind.COUNT, f"Maximum number of the tenant's endpoints {_OR_DEFAULT}"] = None
    max_requests_in_flight: Annotated[
        int | None,
        Kind.COUNT,
        f"Maximum number of the tenant's requests in progress and upgraded connections {_OR_DEFAULT}",
    ] = None
    max_requests_per_second: Annotated[
        int | None, Kind.COUNT, f"Maximum number of requests per second for the tenant {_OR_DEFAULT}"
    ] = None
    max_bytes_per_second: Annotated[
        int | None, Kind.SIZE, f"Maximum bandwidth of the tenant in each direction {_OR_DEFAULT}"
    ] = None
    access: Annotated[
        tuple[EndpointRules, ...],
        Kind.SECTIONS,
        "Access rules for the tenant's endpoints, in the same form as access.",
        Traits(items=EndpointRules),
    ] = ()
    auth: TunnelAuth = TunnelAuth()

    def limits(self, defaults: TenantDefaults) -> TenantDefaults:
        """Return the limits that apply to this tenant."""
        own = {name: getattr(self, name) for name in defaults.__struct_fields__}
        return msgspec.structs.replace(defaults, **{name: value for name, value in own.items() if value is not None})


class ServerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a node."""

    domain: Annotated[
        str,
        Kind.DOMAIN,
        "Make this a public node: clients reach endpoints at https://NAME.DOMAIN, and agents connect to "
        "https://DOMAIN with a token.",
    ] = ""
    proxy: Proxy = Proxy()
    upstream: Upstream = Upstream()
    admin: Admin = Admin()
    cluster: Cluster = Cluster()
    acme: ACME = ACME()
    tenants: Annotated[
        tuple[Tenant, ...],
        Kind.SECTIONS,
        "Customers or teams with endpoints of their own.",
        Traits(aliases=("upstream.tenants",), items=Tenant),
    ] = ()
    tenant_defaults: TenantDefaults = TenantDefaults()
    access: Annotated[
        tuple[EndpointRules, ...],
        Kind.SECTIONS,
        "Who may use endpoints: a list of rules for each name or pattern. The rules of agents apply, too.",
        Traits(items=EndpointRules),
    ] = ()
    notify: Annotated[
        tuple[Receiver, ...],
        Kind.SECTIONS,
        "Webhooks and chats that are told about the fleet's events.",
        Traits(items=Receiver),
    ] = ()
    login: Login = Login()
    ssh: SSH = SSH()
    fleet: FleetSettings = FleetSettings()
    database: DatabaseSettings = DatabaseSettings()
    proxy_protocol_from: Annotated[
        Networks,
        "Load balancers that send the client's address with the PROXY protocol, on every port for clients and agents.",
    ] = ()
    revoked_tokens: Annotated[
        Words,
        "IDs (jti) and subjects (sub) of tokens to refuse, on all ports and for all tenants. To end a visitor's "
        "login, list that person's email address or subject.",
    ] = ()
    log: Log = Log()
    state_dir: Annotated[
        str,
        Kind.DIRECTORY,
        "Directory for the node's state. The default is the state directory that systemd provides, or else "
        "/var/lib/pico for root and a directory such as ~/.local/state/pico for other users.",
    ] = ""
    protected_mode: Annotated[
        Bool,
        "If a port requires no credentials, accept only connections from this machine, unless the port's bind_addr "
        "is set.",
    ] = True
    workers: Annotated[
        Count,
        "With 1, a reload starts a new worker process if needed, so that you can change almost any setting or upgrade "
        "Pico without closing connections. With 0, a reload applies only the settings that the running process "
        "can change.",
    ] = 0
    drain_delay: Annotated[
        Duration, "On shutdown, how long to keep accepting clients after the node's readiness check starts to fail."
    ] = 0.0
    grace_period: Annotated[Duration, "On shutdown, how long to wait for requests in flight."] = 60.0

    #: The ports that protected mode has closed to other machines; not a setting.
    closed_ports: tuple[str, ...] = ()


#: Settings, and sections of them, that a running node cannot change. It applies all others on SIGHUP.
FIXED = (
    "domain",
    "proxy.bind_addr",
    "proxy.advertise_addr",
    "proxy.redirect_addr",
    "proxy.public_url",
    "proxy.tls_passthrough.bind_addr",
    "proxy.http.max_unsent_bytes",
    "upstream.bind_addr",
    "upstream.advertise_addr",
    "admin.bind_addr",
    "admin.advertise_addr",
    "cluster.name",
    "cluster.node_id",
    "cluster.node_id_prefix",
    "cluster.join",
    "cluster.join_timeout",
    "cluster.abort_if_join_fails",
    "cluster.node_expiry",
    "cluster.local_preference",
    "cluster.gossip",
    "cluster.links",
    "cluster.tls",
    "acme",
    "database",
    "ssh.enabled",
    "ssh.bind_addr",
    "state_dir",
    "workers",
    "log.format",
    "log.path",
    "log.max_buffered",
)


def tenant_limits(config: ServerConfig) -> Callable[[str], TenantDefaults]:
    """Return a function that returns the limits of any tenant. Endpoints without a tenant have no limits."""
    defaults = config.tenant_defaults
    listed = {tenant.id: tenant.limits(defaults) for tenant in config.tenants} | {"": TenantDefaults()}
    return lambda tenant: listed.get(tenant, defaults)


def why_alone(config: ServerConfig) -> str:
    """Return why a node with this configuration cannot hand its ports over to a new process for a zero-downtime
    restart, or an empty string if it can.
    """
    if sys.platform != "linux":
        return "it needs Linux"
    if config.cluster.node_id:
        return "processes cannot share a cluster.node_id; set cluster.node_id_prefix instead"
    return ""


def make_node_id(node_id: str, prefix: str, rng: "Random") -> NodeId:
    """Return the node's ID: ``node_id`` if it is set, or else ``prefix`` followed by seven random characters."""
    return NodeId(node_id or prefix + "".join(rng.choices(string.ascii_lowercase + string.digits, k=7)))
