"""The Agents dashboard: tunnels, and the services behind them.

The last row uses metrics of nodes, so it also covers agents that Prometheus does not scrape.
"""

from __future__ import annotations

from dev.generate.grafana.parts import (
    AGENT,
    AGENT_ENDPOINT,
    NONE_WANTED,
    RED,
    YELLOW,
    Dashboard,
    Panel,
    Query,
    Row,
    lines,
    number,
)

_CHOSEN = '{instance=~"$agent", endpoint=~"$endpoint"}'


def _by_endpoint(name: str) -> str:
    return f"sum by (endpoint) (rate({name}{_CHOSEN}[$__rate_interval]))"


def _quantile(share: float, name: str, labels: str = "") -> str:
    return (
        f"histogram_quantile({share}, sum by (endpoint, le) (rate({name}_bucket"
        f'{{instance=~"$agent", endpoint=~"$endpoint"{labels}}}[$__rate_interval])))'
    )


_SERVED = (
    number(
        "Endpoints without a tunnel",
        "As reported by agents. Their log and /ready show the reason.",
        f"count(pico_agent_tunnels{_CHOSEN} == 0) or vector(0)",
        thresholds=NONE_WANTED,
    ),
    number(
        "Missing tunnels",
        "Difference between the number of tunnels that agents are configured to keep and those connected.",
        f"sum(clamp_min(pico_agent_tunnels_wanted{_CHOSEN} - pico_agent_tunnels, 0))",
        thresholds=((1, YELLOW),),
    ),
    number(
        "Endpoints on one node only",
        "All tunnels of an agent lead to the same node. There is only one, or the load balancer always picks it.",
        f"count(pico_agent_nodes{_CHOSEN} < 2 and pico_agent_tunnels_wanted > 1) or vector(0)",
        thresholds=((1, YELLOW),),
    ),
    number(
        "Failed requests",
        "Fraction of requests without a complete response from the service.",
        'sum(rate(pico_agent_failures_total{instance=~"$agent", endpoint=~"$endpoint", '
        'reason!~"client gone|refused"}[$__rate_interval])) '
        f"/ clamp_min(sum(rate(pico_agent_requests_total{_CHOSEN}[$__rate_interval])), 1e-9)",
        unit="percentunit",
        thresholds=((0.001, YELLOW), (0.01, RED)),
    ),
    number(
        "Rejected by nodes",
        "Permanent rejections in the last hour: an invalid token, or an endpoint that the agent may not serve.",
        f"sum(increase(pico_agent_refusals_total{_CHOSEN}[1h]))",
        thresholds=((0.5, RED),),
    ),
    number(
        "Agents down",
        "Targets of the job pico-agent that Prometheus cannot scrape.",
        'count(up{job="pico-agent"} == 0) or vector(0)',
        thresholds=NONE_WANTED,
    ),
)

_TUNNELS = (
    lines(
        "Tunnels",
        "Connected tunnels by endpoint, and the number that the selected agents should keep.",
        (f"sum by (endpoint) (pico_agent_tunnels{_CHOSEN})", "{{endpoint}}"),
        (f"sum by (endpoint) (pico_agent_tunnels_wanted{_CHOSEN})", "{{endpoint}} wanted"),
    ),
    lines(
        "Reconnects and disconnects",
        "If all endpoints are affected, check nodes and load balancer; if one agent is, check its network.",
        (_by_endpoint("pico_agent_reconnects_total"), "{{endpoint}} reconnected"),
        (_by_endpoint("pico_agent_disconnects_total"), "{{endpoint}} disconnected"),
        unit="ops",
    ),
    lines(
        "Failed connection attempts",
        "connect.url is unreachable, or the node rejects the agent temporarily.",
        (_by_endpoint("pico_agent_failed_dials_total"), "{{endpoint}}"),
        unit="ops",
    ),
    lines(
        "Connected nodes",
        "By agent and endpoint. With only one node, the endpoint is unavailable while that node restarts.",
        (f"pico_agent_nodes{_CHOSEN}", "{{instance}} {{endpoint}}"),
    ),
    lines(
        "Streams",
        "Open streams in tunnels, including idle ones.",
        (f"sum by (endpoint) (pico_agent_streams{_CHOSEN})", "{{endpoint}}"),
    ),
    lines(
        "Tunnel traffic",
        "Bytes, including framing. Requests are received, responses are sent.",
        (_by_endpoint("pico_agent_bytes_sent_total"), "{{endpoint}} sent"),
        (_by_endpoint("pico_agent_bytes_received_total"), "{{endpoint}} received"),
        unit="Bps",
    ),
)

_SERVICES = (
    Panel(
        "Responses by status",
        "From the service, or from the agent on its behalf.",
        [Query(f"sum by (status) (rate(pico_agent_requests_total{_CHOSEN}[$__rate_interval]))", "{{status}}")],
        unit="reqps",
        stacked=True,
    ),
    lines(
        "Service latency, 99th percentile",
        "Measured by the agent. If it is close to the latency on the Proxy dashboard, the service is slow.",
        (_quantile(0.99, "pico_agent_request_latency_seconds", ', status!="101"'), "{{endpoint}}"),
        unit="s",
    ),
    Panel(
        "Failed requests by reason",
        "unreachable: the service refuses connections. connect timeout, response timeout: it is slow or overloaded.",
        [
            Query(
                f"sum by (endpoint, reason) (rate(pico_agent_failures_total{_CHOSEN}[$__rate_interval]))",
                "{{endpoint}} {{reason}}",
            )
        ],
        unit="reqps",
        stacked=True,
    ),
    lines(
        "Requests in flight",
        "Requests that the service has not completed.",
        (f"sum by (endpoint) (pico_agent_requests_in_flight{_CHOSEN})", "{{endpoint}}"),
    ),
    lines(
        "Reused connections",
        "Fraction of requests sent over an idle connection. Low if the service closes connections after each request.",
        (
            f"{_by_endpoint('pico_agent_service_pool_hits_total')} / "
            f"clamp_min({_by_endpoint('pico_agent_requests_total')}, 1e-9)",
            "{{endpoint}}",
        ),
        unit="percentunit",
    ),
    lines(
        "Connections to services",
        "New connections per second, and idle ones.",
        (_by_endpoint("pico_agent_service_dials_total"), "{{endpoint}} new"),
        (f"sum by (endpoint) (pico_agent_service_idle_connections{_CHOSEN})", "{{endpoint}} idle"),
    ),
    lines(
        "Working services",
        "0 while the health check of a service fails. Its requests go to other agents meanwhile.",
        (f"sum by (endpoint) (pico_agent_service_up{_CHOSEN})", "{{endpoint}}"),
    ),
    lines(
        "Dropped datagrams of UDP services",
        "Datagrams are dropped, not queued, if a tunnel or socket has no room.",
        (_by_endpoint("pico_agent_datagrams_dropped_total"), "{{endpoint}}"),
    ),
    lines(
        "Body size, 99th percentile",
        "Request and response bodies.",
        (_quantile(0.99, "pico_agent_request_size_bytes"), "{{endpoint}} requests"),
        (_quantile(0.99, "pico_agent_response_size_bytes"), "{{endpoint}} responses"),
        unit="bytes",
    ),
)

_AT_NODES = (
    lines(
        "Tunnels accepted",
        "By node. Peaks are caused by restarts; constantly high values mean that agents cannot keep their tunnels.",
        ("sum by (instance) (rate(pico_upstreams_accepted_total[$__rate_interval]))", "{{instance}}"),
        unit="ops",
    ),
    lines(
        "Tunnels refused, by reason",
        "After draining and full, agents connect to another node. Other reasons indicate a configuration error.",
        ("sum by (reason) (rate(pico_upstreams_refused_total[$__rate_interval]))", "{{reason}}"),
        ("sum(rate(pico_upstreams_connections_refused_total[$__rate_interval]))", "above upstream.max_handshakes"),
        unit="ops",
    ),
    lines(
        "New connections that wait, and that are shed",
        "By node. A node sheds the connections that it cannot serve within ten seconds, and their clients try again.",
        ("sum by (instance) (pico_connections_waiting)", "{{instance}} waiting"),
        ("sum by (instance) (rate(pico_connections_shed_total[$__rate_interval]))", "{{instance}} shed per second"),
    ),
    lines(
        "Requests to join the fleet and to renew tokens",
        "By status. 429 is a limit, 503 a problem of the database, and 410 a removed agent that still runs.",
        ("sum by (route, status) (rate(pico_fleet_requests_total[$__rate_interval]))", "{{route}} {{status}}"),
        unit="ops",
    ),
    lines(
        "Rebalanced tunnels",
        "Tunnels asked to move to another node (upstream.rebalance). If many return, check the load balancer.",
        ("sum by (instance) (rate(pico_upstreams_shed_total[$__rate_interval]))", "{{instance}} asked"),
        ("sum by (instance) (rate(pico_upstreams_shed_returned_total[$__rate_interval]))", "{{instance}} returned"),
        unit="ops",
    ),
    lines(
        "Endpoints by node",
        "Endpoints with at least one tunnel to the node.",
        ("sum by (instance) (pico_upstreams_registered_endpoints)", "{{instance}}"),
    ),
)

AGENTS = Dashboard(
    "agents",
    "Agents",
    "Shows whether every endpoint is served, whether tunnels are stable, and how services respond.",
    [AGENT, AGENT_ENDPOINT],
    [
        Row("Is every endpoint served?", _SERVED),
        Row("Tunnels", _TUNNELS),
        Row("Services", _SERVICES),
        Row("Tunnels at the nodes", _AT_NODES),
    ],
)
