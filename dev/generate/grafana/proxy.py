"""The Proxy dashboard: responses, latency, and endpoints."""

from __future__ import annotations

from dev.generate.grafana.parts import (
    ENDPOINT,
    NODE,
    NONE_WANTED,
    RED,
    YELLOW,
    Dashboard,
    Panel,
    Query,
    Row,
    Variable,
    bars,
    lines,
    number,
)

_VARIABLES: tuple[Variable, ...] = (NODE, ENDPOINT)


def _quantile(share: float, name: str, labels: str = "") -> str:
    return (
        f'histogram_quantile({share}, sum by (le) (rate({name}_bucket{{instance=~"$node"{labels}}}[$__rate_interval])))'
    )


def _endpoints(name: str) -> str:
    return f'sum by (tenant, endpoint) (rate({name}{{instance=~"$node", endpoint=~"$endpoint"}}[$__rate_interval]))'


_CLIENTS = (
    number(
        "Requests per second",
        "Completed requests, including failed ones.",
        'sum(rate(pico_proxy_requests_total{instance=~"$node"}[$__rate_interval]))',
        unit="reqps",
    ),
    number(
        "5xx responses",
        "Fraction of all responses, whether from services or from Pico. The next panel shows only Pico's failures.",
        'sum(rate(pico_proxy_requests_total{instance=~"$node", status=~"5.."}[$__rate_interval]) or '
        'pico_proxy_requests_in_flight{instance=~"$node"} * 0) '
        '/ clamp_min(sum(rate(pico_proxy_requests_total{instance=~"$node"}[$__rate_interval])), 1e-9)',
        unit="percentunit",
        thresholds=((0.01, YELLOW), (0.05, RED)),
    ),
    number(
        "Failed requests",
        "Fraction of requests without a complete response from the service.",
        'sum(rate(pico_proxy_failures_total{instance=~"$node", reason!~"client gone|refused"}[$__rate_interval])) '
        '/ clamp_min(sum(rate(pico_proxy_requests_total{instance=~"$node"}[$__rate_interval])), 1e-9)',
        unit="percentunit",
        thresholds=((0.001, YELLOW), (0.01, RED)),
        see="cluster",
    ),
    number(
        "99th percentile latency",
        "Up to the last byte of the response. Includes downloads and event streams, but not WebSockets.",
        _quantile(0.99, "pico_proxy_request_latency_seconds", ', status!="101"'),
        unit="s",
        thresholds=((1, YELLOW), (5, RED)),
    ),
    number(
        "Endpoints without a tunnel",
        "Endpoints that recently lost their last tunnel. Their clients get a 502.",
        'count(sum by (tenant, endpoint) (pico_upstreams_endpoint_tunnels{endpoint=~"$endpoint"}) == 0) or vector(0)',
        thresholds=NONE_WANTED,
        see="agents",
    ),
    number(
        "Refused connections",
        "Client connections per second above proxy.http.max_connections.",
        'sum(rate(pico_proxy_connections_refused_total{instance=~"$node"}[$__rate_interval]))',
        unit="ops",
        thresholds=((1e-9, RED),),
    ),
)

_ANSWERS = (
    Panel(
        "Responses by status",
        "From services and from Pico.",
        [Query('sum by (status) (rate(pico_proxy_requests_total{instance=~"$node"}[$__rate_interval]))', "{{status}}")],
        unit="reqps",
        stacked=True,
    ),
    lines(
        "Latency",
        "Excludes WebSockets. If the percentiles are far apart, only some endpoints or nodes are slow.",
        (_quantile(0.5, "pico_proxy_request_latency_seconds", ', status!="101"'), "50 %"),
        (_quantile(0.9, "pico_proxy_request_latency_seconds", ', status!="101"'), "90 %"),
        (_quantile(0.99, "pico_proxy_request_latency_seconds", ', status!="101"'), "99 %"),
        unit="s",
    ),
    Panel(
        "Failed requests by reason",
        "declined: the service is down. no backend: no agent is connected. lost, unreachable: the tunnel failed. "
        "overloaded: no free stream.",
        [Query('sum by (reason) (rate(pico_proxy_failures_total{instance=~"$node"}[$__rate_interval]))', "{{reason}}")],
        unit="reqps",
        stacked=True,
    ),
    lines(
        "Latency by node, 99th percentile",
        "If one node is slower than the others, it or its network is overloaded.",
        (
            "histogram_quantile(0.99, sum by (instance, le) (rate(pico_proxy_request_latency_seconds_bucket"
            '{instance=~"$node", status!="101"}[$__rate_interval])))',
            "{{instance}}",
        ),
        unit="s",
    ),
    lines(
        "Retries",
        "Requests sent to another upstream after the first one failed. Clients do not notice; the log has the reason.",
        ('sum by (instance) (rate(pico_proxy_retries_total{instance=~"$node"}[$__rate_interval]))', "{{instance}}"),
        unit="reqps",
    ),
    lines(
        "Pending requests",
        "Requests that waited because their endpoint had just lost its last upstream, by outcome.",
        (
            'sum by (outcome) (rate(pico_proxy_waits_total{instance=~"$node"}[$__rate_interval]))',
            "{{outcome}} per second",
        ),
        ('sum(pico_proxy_waiting_requests{instance=~"$node"})', "waiting now"),
    ),
    lines(
        "Refused requests",
        "Requests that name no endpoint, are not allowed, or are malformed. Usually from scanners or broken clients.",
        (
            'sum by (reason) (rate(pico_proxy_refused_requests_total{instance=~"$node"}[$__rate_interval]))',
            "{{reason}}",
        ),
        (
            'sum by (status) (rate(pico_proxy_malformed_requests_total{instance=~"$node"}[$__rate_interval]))',
            "malformed {{status}}",
        ),
        unit="reqps",
    ),
)

_ENDPOINTS = (
    bars(
        "Busiest endpoints",
        "Requests per second sent to tunnels, including retries.",
        f"topk(10, {_endpoints('pico_upstreams_endpoint_requests_total')})",
        "{{tenant}} {{endpoint}}",
        unit="reqps",
    ),
    bars(
        "Endpoints with the fewest tunnels",
        "At all nodes. An endpoint with only one tunnel is unavailable while its node or agent restarts.",
        'bottomk(10, sum by (tenant, endpoint) (pico_upstreams_endpoint_tunnels{endpoint=~"$endpoint"}))',
        "{{tenant}} {{endpoint}}",
    ),
    lines(
        "Requests by endpoint",
        "The ten busiest of the selected endpoints.",
        (f"topk(10, {_endpoints('pico_upstreams_endpoint_requests_total')})", "{{tenant}} {{endpoint}}"),
        unit="reqps",
    ),
    lines(
        "Bytes received from services",
        "The ten endpoints with the most traffic, including framing.",
        (f"topk(10, {_endpoints('pico_upstreams_endpoint_bytes_received_total')})", "{{tenant}} {{endpoint}}"),
        unit="Bps",
    ),
    lines(
        "Bytes sent to services",
        "The ten endpoints with the most traffic, including framing.",
        (f"topk(10, {_endpoints('pico_upstreams_endpoint_bytes_sent_total')})", "{{tenant}} {{endpoint}}"),
        unit="Bps",
    ),
    lines(
        "Tunnels by node",
        "Tunnels of the selected endpoints.",
        (
            'sum by (instance) (pico_upstreams_endpoint_tunnels{instance=~"$node", endpoint=~"$endpoint"})',
            "{{instance}}",
        ),
    ),
)

_INSIDE = (
    lines(
        "Clients and requests in flight",
        "Most client connections are usually idle. At proxy.http.max_connections, idle ones are closed for new ones.",
        ('sum(pico_proxy_connections{instance=~"$node"})', "clients"),
        ('sum(pico_proxy_shared_connections{instance=~"$node"})', "shared by forwarders"),
        ('sum(pico_proxy_requests_in_flight{instance=~"$node"})', "in flight"),
        (
            'sum(rate(pico_proxy_idle_connections_closed_total{instance=~"$node"}[$__rate_interval]))',
            "closed for new ones, a second",
        ),
    ),
    lines(
        "Streams",
        "Open streams in tunnels. Idle ones are reused for the next request.",
        ('sum(pico_upstreams_streams{instance=~"$node"})', "open"),
        ('sum(pico_upstreams_idle_streams{instance=~"$node"})', "idle"),
    ),
    lines(
        "Reused streams",
        "Fraction of requests sent over an idle stream. If it is low, raise upstream.idle_streams.",
        (
            'sum(rate(pico_upstreams_pool_hits_total{instance=~"$node"}[$__rate_interval])) / '
            'clamp_min(sum(rate(pico_upstreams_upstream_requests_total{instance=~"$node"}[$__rate_interval])), 1e-9)',
            "reused",
        ),
        unit="percentunit",
    ),
    lines(
        "Streams opened",
        "New streams per second.",
        ('sum(rate(pico_upstreams_streams_opened_total{instance=~"$node"}[$__rate_interval]))', "opened"),
        unit="ops",
    ),
    lines(
        "Request body size",
        "Median and 99th percentile.",
        (_quantile(0.5, "pico_proxy_request_size_bytes"), "50 %"),
        (_quantile(0.99, "pico_proxy_request_size_bytes"), "99 %"),
        unit="bytes",
    ),
    lines(
        "Response body size",
        "Median and 99th percentile.",
        (_quantile(0.5, "pico_proxy_response_size_bytes"), "50 %"),
        (_quantile(0.99, "pico_proxy_response_size_bytes"), "99 %"),
        unit="bytes",
    ),
)

_RAW = (
    lines(
        "Open TCP connections and UDP sessions",
        "Of clients, in whatever way they reach the node.",
        ('pico_proxy_streams_open{instance=~"$node"}', "{{instance}}"),
    ),
    lines(
        "Finished TCP connections and UDP sessions",
        "By reason of the failure; complete if there was none.",
        (
            'sum by (protocol, reason) (rate(pico_proxy_streams_total{instance=~"$node"}[$__rate_interval]))',
            "{{protocol}} {{reason}}",
        ),
        unit="ops",
    ),
    lines(
        "Bytes by TCP and UDP",
        "Of connections and sessions when they finish: in from clients, and out to them.",
        (
            'sum by (protocol, direction) (rate(pico_proxy_stream_bytes_total{instance=~"$node"}[$__rate_interval]))',
            "{{protocol}} {{direction}}",
        ),
        unit="Bps",
    ),
    lines(
        "Dropped datagrams",
        "full: the tunnel has no room. no stream: no agent serves the endpoint, or its service failed. too many "
        "sessions: see max_connections of the port. not allowed: see allow. unsent: the system did not accept it.",
        (
            'sum by (reason) (rate(pico_proxy_datagrams_dropped_total{instance=~"$node"}[$__rate_interval]))',
            "{{reason}}",
        ),
        unit="ops",
    ),
)

PROXY = Dashboard(
    "proxy",
    "Proxy",
    "Shows what clients get, how fast, and which endpoints are affected.",
    _VARIABLES,
    [
        Row("Are clients served?", _CLIENTS),
        Row("Responses", _ANSWERS),
        Row("Endpoints", _ENDPOINTS),
        Row("Connections and streams", _INSIDE),
        Row("TCP and UDP", _RAW),
    ],
)
