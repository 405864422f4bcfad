"""The configuration of a node."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
import sys
from collections.abc import Callable
from typing import Annotated

import msgspec

from pico.config.access import EndpointRules
from pico.config.auth import AdminAuth, TunnelAuth
from pico.config.cluster import Cluster
from pico.config.fields import Traits
from pico.config.fleet import DatabaseSettings, FleetSettings
from pico.config.kinds import (
    Bool,
    Count,
    Duration,
    Factor,
    File,
    Header,
    Kind,
    ListenAddress,
    Networks,
    OwnAddress,
    Size,
    URLs,
    Words,
)
from pico.config.login import Login
from pico.config.notify import Receiver
from pico.config.proxy import Proxy
from pico.config.sections import TLS, Log
from pico.config.ssh import SSH
from pico.config.tenants import Tenant, TenantDefaults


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
    max_keepalive_interval: Annotated[
        Duration,
        "Longest inactivity before a probe, for agents that have raised their connect.keepalive_interval to save "
        "data (0 = always use upstream.keepalive_interval).",
    ] = 300.0
    keepalive_timeout: Annotated[
        Duration, "Close a tunnel if a probe is not answered within this time.", Traits(least=0.001)
    ] = 8.0
    pacing: Annotated[
        Bool,
        "Send data to an agent no faster than the network can carry it, so that small requests are not queued "
        "behind large uploads.",
    ] = True
    bbr: Annotated[Bool, "Use BBR congestion control for tunnels if the system allows it (Linux)."] = True
    shared_tunnels: Annotated[
        Bool,
        "Let an agent that has joined the fleet carry the tunnels of all its services over one connection. A change "
        "reaches an agent when it reconnects, or up to 15 minutes after sharing is turned on.",
    ] = True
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
        "closed. If none is idle, the oldest request gets status 503.",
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


class ACME(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for obtaining TLS certificates automatically (ACME)."""

    email: Annotated[Header, "Email address to which certificate authorities report problems."] = ""
    directory: Annotated[
        URLs, "ACME directory URLs of certificate authorities. If one CA fails, the next is tried."
    ] = ("https://acme-v02.api.letsencrypt.org/directory",)
    staging: Annotated[
        Bool,
        "Use the staging environment of Let's Encrypt instead of acme.directory. No browser trusts its certificates.",
    ] = False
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


class ServerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a node."""

    domain: Annotated[
        str,
        Kind.DOMAIN,
        "Make this a public node: clients reach endpoints at https://NAME.DOMAIN, and agents connect to "
        "https://DOMAIN with a token.",
    ] = ""
    former_domains: Annotated[
        tuple[str, ...],
        Kind.OWN_DOMAINS,
        "Earlier values of domain, at which the node keeps working and for which it renews certificates. Joined agents "
        "move to domain when they next renew their token, unless fleet.url is set.",
    ] = ()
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

    @property
    def own_domains(self) -> tuple[str, ...]:
        """The hosts at which agents reach the proxy port, beginning with ``domain``; none without that setting."""
        return tuple(dict.fromkeys((self.domain, *self.former_domains))) if self.domain else ()


#: Settings, and sections of them, that a running node cannot change. It applies all others on SIGHUP.
FIXED = (
    "domain",
    "former_domains",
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
