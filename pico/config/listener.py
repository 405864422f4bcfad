"""The settings of a listener, which connects one endpoint of an agent with its services."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from collections.abc import Iterator, Sequence
from typing import Annotated

import msgspec

from pico.config.access import AccessRule
from pico.config.addresses import ServiceAddress, is_folder, is_ip, parse_service_of, protocol_in, without_secrets
from pico.config.conditions import parse_rule_path
from pico.config.fields import Traits
from pico.config.kinds import Bool, Count, Duration, Endpoint, File, Kind, parse_endpoint
from pico.config.sections import AccessLog, ClientTLS
from pico.config.text import quoted

#: More than a few tunnels per endpoint only cost memory.
MAX_CONNECTIONS = 64

#: A rule that allows every client whose address is known.
_ANY_ADDRESS = AccessRule(allow=("0.0.0.0/0", "::/0"), origin="limits")


class HTTPClient(msgspec.Struct, frozen=True, kw_only=True):
    """Connections to the service."""

    idle_conn_timeout: Annotated[
        Duration, "How long the agent keeps an idle connection to the service open (0 = unlimited)."
    ] = 90.0
    max_idle_conns: Annotated[Count, "Maximum number of idle connections to the service."] = 256
    max_conns: Annotated[
        Count,
        "Maximum number of HTTP/1.1 connections to the service (0 = unlimited). Further requests wait. Devices such as "
        "routers and cameras often need 6 or fewer.",
    ] = 0


class ServiceTLS(ClientTLS, frozen=True, kw_only=True):
    """TLS towards an https:// service."""

    root_cas: Annotated[
        File, "PEM file of the certificates to trust, instead of the system's.", Traits(aliases=("tls_ca",))
    ] = ""
    insecure_skip_verify: Annotated[
        Bool, "Accept any certificate, such as a self-signed one.", Traits(aliases=("tls_skip_verify",))
    ] = False
    legacy: Annotated[
        Bool,
        "Allow the outdated TLS of old devices: TLS 1.0 and 1.1, weak ciphers, keys and signatures, no secure "
        "renegotiation, and no close_notify alert. This never applies to the tunnel.",
        Traits(aliases=("tls_legacy",)),
    ] = False


class HealthConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Checks whether the service works. While it does not, nodes send no requests to this agent."""

    path: Annotated[
        str,
        Kind.CHECKED_PATH,
        "Path that the agent requests to check the service's health, such as /ready. Without a path, the service "
        "only has to accept a connection.",
    ] = ""
    status: Annotated[
        tuple[str, ...],
        Kind.STATUSES,
        "Status codes that count as healthy, such as 200,401. The default is 200-399.",
    ] = ()
    interval: Annotated[
        Duration, "Interval between health checks (0 = every 10 seconds if health.path is set, otherwise never)."
    ] = 0.0

    @property
    def seconds(self) -> float:
        """Seconds between checks; 0 for none."""
        return self.interval or (10.0 if self.path else 0.0)


class HeaderChanges(msgspec.Struct, frozen=True, kw_only=True):
    """The headers to set and to remove in requests or in responses."""

    set: Annotated[
        tuple[str, ...], Kind.HEADERS, "Headers to set. They replace existing headers with the same name."
    ] = ()
    remove: Annotated[tuple[str, ...], Kind.HEADER_NAMES, "Headers to remove."] = ()


class Headers(msgspec.Struct, frozen=True, kw_only=True):
    """Headers that the agent changes."""

    request: HeaderChanges = HeaderChanges()
    response: HeaderChanges = HeaderChanges()


class Redirect(msgspec.Struct, frozen=True, kw_only=True):
    """A path that has moved."""

    path: Annotated[
        str,
        Kind.URL_PATH,
        "Path to redirect, such as /old, or /old/* for everything below /old.",
        Traits(required=True),
    ] = ""
    to: Annotated[
        str,
        Kind.TARGET,
        "New path or URL. If this value ends in /*, the * is replaced by the part of the request's path that the"
        " * in the key path matched.",
        Traits(required=True),
    ] = ""
    permanent: Annotated[Bool, "Make the redirect permanent (status 308 instead of 307)."] = False

    @property
    def problem(self) -> str:
        """The reason why the redirect is invalid; empty if it is valid."""
        if self.to.endswith("/*") and not self.path.endswith("/*"):
            return f"to: {self.to} needs a path that ends in /*, too"
        below = self.path.removesuffix("/*")
        target = self.to.removesuffix("/*")
        if target == below or (self.path.endswith("/*") and target.startswith(f"{below}/")):
            return f"{self.path} leads to itself again and again; choose a new path that is not below it"
        return ""


class RequestLimit(msgspec.Struct, frozen=True, kw_only=True):
    """The rate limit of an endpoint. Requests above the limit get status 429."""

    requests: Annotated[
        str, Kind.RATE, "Rate limit: the maximum number of requests per second, minute or hour, such as 100/m."
    ] = ""
    per: Annotated[
        str, Kind.COUNTED, "Whether the rate limit applies to each client address or to the whole endpoint."
    ] = "address"


# The settings that a listener and each of its routes have for their own service.
_ConnectTimeout = Annotated[Duration, "Timeout for connecting to the service.", Traits(least=0.001)]
_HTTP2 = Annotated[
    Bool,
    "Speak HTTP/2 to the service, as gRPC requires. Without TLS, the agent uses HTTP/2 with prior knowledge (h2c).",
]
_ResponseTimeout = Annotated[
    Duration,
    "How long the service may take to begin a response, up to the node's proxy.max_timeout (0 = the node's "
    "proxy.timeout).",
]
_RewriteHost = Annotated[
    Bool,
    "Send the service's own address as Host. The agent also puts that address in request headers such as Origin, and "
    "restores the client's host in response headers such as Location.",
]
_HostHeader = Annotated[
    str,
    Kind.HOST,
    "Send this host as Host. The agent also puts this host in request headers such as Origin, and restores the "
    "client's host in response headers such as Location. The value rewrite means the service's own address, and "
    "preserve means the client's host.",
    Traits(excludes="rewrite_host"),
]
_SPA = Annotated[Bool, "For a folder, answer requests for missing pages with its index.html (single-page application)."]
_List = Annotated[Bool, "For a folder, list the files of each directory that has no index.html."]
_StaticSite = Annotated[
    Bool,
    "For a folder that a site generator has built, serve about.html at /about, 404.html for missing files, and "
    "pre-compressed copies (.br, .zst, .gz) to clients that accept them.",
]


class RouteConfig(msgspec.Struct, frozen=True, kw_only=True):
    """A path of an endpoint that has a service of its own."""

    path: Annotated[
        str,
        Kind.ROUTE_PATH,
        "Path to match, such as /graphql, or /api/* for everything below /api.",
        Traits(required=True),
    ] = ""
    addr: Annotated[
        str,
        Kind.SERVICE,
        "Address of the service, such as 8080, ./public or unix:/run/app.sock.",
        Traits(required=True),
    ] = ""
    strip_prefix: Annotated[
        bool | None,
        Kind.BOOL,
        "Remove the route's path from requests, so that the service gets /api/users as /users. By default, this is "
        "done only if the route serves a folder and its path ends in /*.",
    ] = None
    timeout: _ConnectTimeout = 10.0
    http2: _HTTP2 = False
    response_timeout: _ResponseTimeout = 0.0
    rewrite_host: _RewriteHost = False
    host_header: _HostHeader = ""
    spa: _SPA = False
    list: _List = False
    static_site: _StaticSite = False
    headers: Headers = Headers()
    tls: ServiceTLS = ServiceTLS()
    http_client: HTTPClient = HTTPClient()

    @property
    def strips_prefix(self) -> bool:
        """Whether the route's path is removed from requests."""
        if self.strip_prefix is None:
            return is_folder(self.addr) and self.path.endswith("/*")
        return self.strip_prefix

    @property
    def problem(self) -> str:
        """The reason why the route is invalid; empty if it is valid."""
        try:
            parse_rule_path(self.path)
            parse_service_of("http", self.addr)
        except ValueError as error:
            return str(error)
        return ""


def parse_route(text: str) -> RouteConfig:
    """Read ``PATH=ADDR``. The route covers the path and everything below it.

    :raises ValueError: for any other text.
    """
    path, equals, addr = (part.strip() for part in text.partition("="))
    if not (path and equals and addr):
        raise ValueError(f"{quoted(without_secrets(text))} is not PATH=ADDR, such as /api=8080")
    parse_rule_path(path)
    route = RouteConfig(path=path.removesuffix("*").removesuffix("/") + "/*", addr=addr)
    if route.problem:
        raise ValueError(route.problem)
    return route


class ListenerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """One endpoint and the service behind it."""

    endpoint_id: Annotated[Endpoint, "Name of the endpoint.", Traits(required=True)] = ""
    addr: Annotated[
        str,
        Kind.SERVICE,
        "Address of the service, such as 4000, http://localhost:4000/app, ./site or unix:/run/app.sock.",
        Traits(required=True),
    ] = ""
    protocol: Annotated[
        str,
        Kind.PROTOCOL,
        "Protocol of the service. A scheme in addr, as in tcp://localhost:5432, also sets the protocol.",
    ] = "http"
    timeout: _ConnectTimeout = 10.0
    http2: _HTTP2 = False
    proxy_protocol: Annotated[
        Count,
        "Version of the PROXY protocol that sends each client's address to a TCP or TLS service (0 = off).",
        Traits(most=2),
    ] = 0
    response_timeout: _ResponseTimeout = 0.0
    rewrite_host: _RewriteHost = False
    host_header: _HostHeader = ""
    spa: _SPA = False
    list: _List = False
    static_site: _StaticSite = False
    compress: Annotated[
        str,
        Kind.COMPRESSION,
        "Which responses to compress with gzip. With auto, these are scripts, styles, SVG, WebAssembly and source "
        "maps, unless the node is on this machine. With all, the agent also compresses HTML, JSON and other text, "
        "wherever the node runs.",
    ] = "auto"
    routes: Annotated[
        tuple[RouteConfig, ...],
        Kind.SECTIONS,
        "Paths that go to other services. They are checked in order, and the first match wins.",
        Traits(items=RouteConfig),
    ] = ()
    connections: Annotated[
        Count,
        "Number of tunnels to keep open for this endpoint (0 = use the top-level setting connections).",
        Traits(most=MAX_CONNECTIONS),
    ] = 0
    sticky: Annotated[
        Bool, "Keep each visitor on one agent by means of a cookie. Set this on all agents of the endpoint."
    ] = False
    standby: Annotated[Bool, "Get requests only while no other healthy agent serves the endpoint."] = False
    access: Annotated[
        tuple[AccessRule, ...],
        Kind.SECTIONS,
        "Access rules of the endpoint. Rules are checked in order, and the first match wins.",
        Traits(items=AccessRule, filled=True),
    ] = ()
    access_dry_run: Annotated[
        Bool, "Allow all requests, and only log the requests that the access rules would have denied."
    ] = False
    cors: Annotated[
        tuple[str, ...],
        Kind.ORIGINS,
        "Origins whose web pages may send cross-origin requests to the endpoint (CORS). The agent answers "
        "preflight requests.",
    ] = ()
    redirects: Annotated[
        tuple[Redirect, ...],
        Kind.SECTIONS,
        "Redirects for paths that have moved. They are checked in order, and the first match wins.",
        Traits(items=Redirect),
    ] = ()
    headers: Headers = Headers()
    limits: RequestLimit = RequestLimit()
    health: HealthConfig = HealthConfig()
    tls: ServiceTLS = ServiceTLS()
    access_log: AccessLog = AccessLog()
    http_client: HTTPClient = HTTPClient()

    def for_route(self, route: RouteConfig) -> "ListenerConfig":
        """Return the settings that apply to the requests of a route: the route's service, and the listener's rules."""
        own = {name: getattr(route, name) for name in route.__struct_fields__ if name in self.__struct_fields__}
        return msgspec.structs.replace(self, routes=(), health=HealthConfig(), **own)

    @property
    def services(self) -> tuple["ListenerConfig", ...]:
        """The settings of the main service, followed by the settings of each route's service."""
        return (self, *map(self.for_route, self.routes))

    @property
    def custom_host(self) -> str:
        """The host that ``host_header`` names; empty if the setting is empty, or one of the keywords of ngrok."""
        return "" if self.host_header.lower() in ("rewrite", "preserve") else self.host_header

    def host_for(self, service: ServiceAddress) -> str:
        """Return the Host header for the service; empty if the service gets the client's host."""
        if self.rewrite_host or self.host_header.lower() == "rewrite":
            return service.authority
        return self.custom_host

    def server_names(self, service: ServiceAddress) -> tuple[str, ...]:
        """Return the names to ask a TLS service for, the preferred one first. Its certificate may be for any of them.

        The name in ``host_header`` comes first, because a server may select its site by the name in the handshake.
        """
        if self.tls.server_name:
            return (self.tls.server_name,)
        name = self.custom_host.partition(":")[0]
        is_name = name and self.custom_host.count(":") < 2 and not is_ip(name)
        if is_name and name.lower() != service.host.lower():
            return (name, service.host)
        return (service.host,)

    @property
    def filters(self) -> bool:
        """Whether requests or responses are changed or counted, which needs HTTP."""
        return bool(self.cors or self.limits.requests or self.redirects or self.headers != Headers())

    @property
    def counts_addresses(self) -> bool:
        """Whether the rate limit applies per client address, which requires nodes that report the address."""
        return bool(self.limits.requests) and self.limits.per == "address"

    @property
    def rules(self) -> tuple[AccessRule, ...]:
        """The effective access rules. A per-address rate limit without rules adds a rule that requires a known
        address.
        """
        return self.access or ((_ANY_ADDRESS,) if self.counts_addresses else ())

    @property
    def is_protected(self) -> bool:
        """Whether the access rules decide who may use the endpoint, so that nodes count this agent as protected.

        That includes a single ``allow: everyone``, by which an owner makes an endpoint public on purpose. It does not
        include limits, a dry run, or rules that never apply because the first one allows everything.
        """
        if not self.access or self.access_dry_run:
            return False
        first = self.access[0]
        allows_everything = bool(first.allow) and not first.conditions
        return not allows_everything or len(self.access) == 1


def dropped_rules(configured: Sequence[ListenerConfig], replacements: Sequence[ListenerConfig]) -> Iterator[str]:
    """Yield an error message for each endpoint that would lose its access rules.

    :param configured: the listeners in the configuration file.
    :param replacements: the listeners from the command line or the environment, which are used instead.
    """
    protected = {each.endpoint_id.lower(): each for each in configured if each.is_protected}
    for each in replacements:
        former = protected.get(each.endpoint_id.lower())
        if former is not None and not each.access:
            yield (
                f"{each.endpoint_id} would be exposed without its access rules in {former.access[0].origin}; to use "
                "the rules, run 'pico agent start' without other endpoints; to make it public, remove it from the file"
            )


def parse_listener(text: str) -> ListenerConfig:
    """Read ``ENDPOINT/ADDR``, split at the first slash.

    :raises ValueError: for any other text.
    """
    endpoint, slash, addr = text.strip().partition("/")
    if not slash or not endpoint or not addr:
        raise ValueError(f"{quoted(text)} is not ENDPOINT/ADDR, such as my-endpoint/localhost:4000")
    endpoint = parse_endpoint(endpoint)
    protocol = protocol_in(addr)
    parse_service_of(protocol, addr)
    return ListenerConfig(endpoint_id=endpoint, addr=addr, protocol=protocol)
