"""The Cluster dashboard: what fails, which nodes are overloaded, and whether nodes can reach each other."""

from __future__ import annotations

from dev.generate.grafana.parts import (
    NODE,
    NONE_EXPECTED,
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

_FAILURES = 'pico_proxy_failures_total{instance=~"$node", reason=~"%s"}'
_OF_SERVICES = "declined|connect timeout|tls handshake|malformed response|response timeout|broken response"
_OF_TUNNELS = "no backend|unreachable|lost"
_OF_NODES = "node unreachable|overloaded"


def _rate(reasons: str) -> str:
    return f"sum(rate({_FAILURES % reasons}[$__rate_interval]))"


def _share(reasons: str) -> str:
    requests = 'sum(rate(pico_proxy_requests_total{instance=~"$node"}[$__rate_interval]))'
    # Without requests there are no failures: 0, not 0/0.
    return f"{_rate(reasons)} / clamp_min({requests}, 1e-9)"


_FAILING = (
    number(
        "Nodes not ready",
        "Running nodes that do not accept traffic: they are starting, draining, or cannot join the cluster.",
        'count(pico_node_ready{instance=~"$node"} == 0) or vector(0)',
        thresholds=NONE_WANTED,
    ),
    number(
        "Nodes down",
        "Targets of the job pico that Prometheus cannot scrape.",
        'count(up{job="pico"} == 0) or vector(0)',
        thresholds=NONE_WANTED,
    ),
    number(
        "Nodes unreachable",
        "The largest number that any node reports. Unreachable nodes are forgotten after cluster.node_expiry.",
        'max(pico_cluster_nodes{instance=~"$node", status="unreachable"})',
        thresholds=NONE_WANTED,
        see="gossip",
    ),
    number(
        "Failures: services",
        "Fraction of requests that failed because the service behind an agent is down, slow, or closed the connection.",
        _share(_OF_SERVICES),
        unit="percentunit",
        thresholds=((0.001, YELLOW), (0.01, RED)),
        see="agents",
    ),
    number(
        "Failures: tunnels",
        "Fraction of requests that failed because no agent was connected, or its tunnel was lost.",
        _share(_OF_TUNNELS),
        unit="percentunit",
        thresholds=((0.001, YELLOW), (0.01, RED)),
        see="proxy",
    ),
    number(
        "Failures: nodes",
        "Fraction of requests that failed between two nodes, or because a tunnel or link had no free stream.",
        _share(_OF_NODES),
        unit="percentunit",
        thresholds=((0.001, YELLOW), (0.01, RED)),
        see="gossip",
    ),
)

_WHERE = (
    Panel(
        "Failed requests by reason",
        "Excludes requests that the client aborted and those that Pico refused.",
        [
            Query(
                'sum by (reason) (rate(pico_proxy_failures_total{instance=~"$node", '
                'reason!~"client gone|refused"}[$__rate_interval]))',
                "{{reason}}",
            )
        ],
        unit="reqps",
        stacked=True,
        see="proxy",
    ),
    lines(
        "Failed requests by node",
        "By the node that the client connected to. If only one is affected, check that node; otherwise, the endpoints.",
        (
            'sum by (instance) (rate(pico_proxy_failures_total{instance=~"$node", '
            'reason!~"client gone|refused"}[$__rate_interval]))',
            "{{instance}}",
        ),
        unit="reqps",
    ),
    lines(
        "Closed tunnels by reason",
        "closed is normal. lost and silent mean that a network or an agent failed; protocol error indicates a bug.",
        (
            'sum by (reason) (rate(pico_upstreams_closed_total{instance=~"$node"}[$__rate_interval]))',
            "{{reason}}",
        ),
        ('sum(rate(pico_upstreams_stalled_total{instance=~"$node"}[$__rate_interval]))', "do not respond for now"),
        unit="ops",
    ),
    lines(
        "Services that are down",
        "Agents whose health check fails. 'pico status upstream tunnels' says why.",
        ('sum by (instance) (pico_upstreams_down_services{instance=~"$node"})', "{{instance}}"),
    ),
)

_LOAD = (
    Panel(
        "CPU",
        "A node uses one CPU core. At 100 % requests are delayed; add nodes.",
        [
            Query(
                'rate(process_cpu_seconds_total{instance=~"$node"}[$__rate_interval]) '
                "and on (instance, job) pico_node_ready",
                "{{instance}}",
            )
        ],
        unit="percentunit",
        thresholds=((0.8, RED),),
    ),
    lines(
        "Requests per second",
        "By the node that the client connected to. If they differ much, check the load balancer.",
        ('sum by (instance) (rate(pico_proxy_requests_total{instance=~"$node"}[$__rate_interval]))', "{{instance}}"),
        unit="reqps",
    ),
    lines(
        "Requests in flight",
        "If this grows while the request rate does not, services have become slower.",
        ('pico_proxy_requests_in_flight{instance=~"$node"}', "{{instance}}"),
    ),
    lines(
        "Tunnels",
        "Uneven after a restart, unless upstream.rebalance is enabled. Agents connect to different nodes if possible.",
        ('pico_upstreams_connected_upstreams{instance=~"$node"}', "{{instance}}"),
        ('pico_upstreams_shared_connections{instance=~"$node"}', "{{instance}} connections that agents share"),
    ),
    lines(
        "Requests forwarded to other nodes",
        "By the node that has the tunnel. Normal if clients and agents connect to different nodes.",
        (
            'sum by (node_id) (rate(pico_upstreams_remote_requests_total{instance=~"$node"}[$__rate_interval]))',
            "to {{node_id}}",
        ),
        unit="reqps",
    ),
    lines(
        "Draining nodes",
        "1 while a node is shutting down, or after pico drain.",
        ('pico_node_leaving{instance=~"$node"}', "{{instance}}"),
    ),
    lines(
        "Tunnel traffic",
        "Bytes between each node and its agents, including framing.",
        (
            'sum by (instance) (rate(pico_upstreams_bytes_received_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} received",
        ),
        (
            'sum by (instance) (rate(pico_upstreams_bytes_sent_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} sent",
        ),
        unit="Bps",
    ),
    lines(
        "Memory",
        "Resident memory. It grows with tunnels and slow clients; growth without either indicates a leak.",
        (
            'process_resident_memory_bytes{instance=~"$node"} and on (instance, job) pico_node_ready',
            "{{instance}}",
        ),
        unit="bytes",
    ),
    lines(
        "Nodes with an invalid configuration",
        "1 if a node could not apply its changed configuration. It keeps the previous one; its log says why.",
        ('1 - pico_config_last_reload_successful{instance=~"$node"}', "{{instance}}"),
    ),
    lines(
        "Nodes and agents that cannot write their log",
        "1 if the disk is full, or the reader of the log is gone. Lines are buffered, then dropped.",
        ("1 - pico_log_writable", "{{instance}}"),
        ("rate(pico_log_dropped_lines_total[$__rate_interval])", "{{instance}} dropped lines per second"),
    ),
    lines(
        "Nodes that cannot use the fleet's database",
        "1 if agents cannot join or renew their tokens. 'pico database status' says why.",
        ('1 - pico_database_up{instance=~"$node"}', "{{instance}} unreachable"),
        ('1 - pico_database_complete{instance=~"$node"}', "{{instance}} restored"),
    ),
    lines(
        "Agents that the nodes cannot serve",
        "They dial a name that is not in former_domains, or a restored backup lacks them. 'pico status' says more.",
        ('sum(max by (host) (pico_fleet_stranded_agents{instance=~"$node"})) or vector(0)', "dial another name"),
        ('pico_fleet_unknown_agents{instance=~"$node"}', "{{instance}} unknown"),
    ),
    lines(
        "Hours since the last backup",
        "Any node's backup is enough. It is outdated after 36 hours, or by a new secret, domain or database.",
        ('(time() - max(pico_backup_timestamp_seconds{instance=~"$node"})) / 3600', "hours"),
        ('max by (reason) (pico_backup_outdated{instance=~"$node"})', "outdated by {{reason}}"),
    ),
    lines(
        "Work that is left after retiring keys",
        "ACME accounts and certificates for which a retired key still works. 'pico status' says more.",
        ('max by (step) (pico_retired_keys_pending{instance=~"$node"}) or vector(0)', "{{step}}"),
    ),
    lines(
        "Days until a token expires",
        "Only long-lived tokens that are in use and near their end.",
        ('(pico_token_expiry_timestamp_seconds{instance=~"$node"} - time()) / 86400', "{{instance}} {{token}}"),
    ),
    lines(
        "Days until a certificate expires",
        "Of ports with TLS. Renewed files are loaded within seconds.",
        (
            '(pico_tls_certificate_expiry_timestamp_seconds{instance=~"$node"} - time()) / 86400',
            "{{instance}} {{port}}",
        ),
    ),
    lines(
        "Certificates that cannot be obtained or renewed",
        "Automatic certificates only. pico status proxy certificates shows the reasons.",
        ('pico_certificates_failing{instance=~"$node"}', "{{instance}}"),
        (
            'sum by (result) (increase(pico_certificate_orders_total{instance=~"$node"}[$__rate_interval]))',
            "orders {{result}}",
        ),
    ),
    lines(
        "Receivers of events that fail",
        "Webhooks and chats in the setting notify. pico fleet notify --test shows the reasons.",
        ('pico_notify_failing_receivers{instance=~"$node"}', "{{instance}}"),
    ),
    lines(
        "TLS handshakes per second, by key exchange",
        "X25519MLKEM768 resists quantum computers; clients choose it if they can.",
        ('sum by (group) (rate(pico_tls_handshakes_total{instance=~"$node"}[$__rate_interval]))', "{{group}}"),
    ),
    Panel(
        "Open files, relative to the limit",
        "At 100 % neither clients nor agents can connect. Raise LimitNOFILE, or add nodes.",
        [
            Query(
                'process_open_fds{instance=~"$node"} / process_max_fds and on (instance, job) pico_node_ready',
                "{{instance}}",
            )
        ],
        unit="percentunit",
        thresholds=((0.8, RED),),
    ),
)

_BETWEEN = (
    lines(
        "Known nodes by status",
        "As seen by each node. All nodes should report the same numbers.",
        ('pico_cluster_nodes{instance=~"$node"}', "{{instance}} {{status}}"),
    ),
    lines(
        "Link streams",
        "Streams between nodes, including idle ones.",
        ('pico_cluster_link_streams{instance=~"$node"}', "{{instance}} {{direction}}"),
    ),
    lines(
        "Link traffic",
        "Bytes that nodes forward for each other.",
        (
            'sum by (instance) (rate(pico_cluster_link_bytes_sent_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} sent",
        ),
        (
            'sum by (instance) (rate(pico_cluster_link_bytes_received_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} received",
        ),
        unit="Bps",
    ),
    lines(
        "Refused link streams by reason",
        "no_endpoint: the tunnel closed before gossip spread the news. overloaded: the link has no free stream.",
        (
            "sum by (verdict) (rate(pico_cluster_link_answers_total"
            '{instance=~"$node", direction="out", verdict!="accepted"}[$__rate_interval]))',
            "{{verdict}}",
        ),
        unit="ops",
    ),
    lines(
        "Failed link handshakes by reason",
        "proof and mode: the nodes have different secrets. wrong_node and old_generation: a node was replaced.",
        (
            'sum by (reason) (rate(pico_cluster_link_refusals_total{instance=~"$node", reason!="old_life"}'
            "[$__rate_interval]))",
            "{{reason}}",
        ),
        unit="ops",
    ),
    Panel(
        "Links backing off",
        "Nodes whose port for gossip and links (TCP) is unreachable from this node.",
        [Query('pico_cluster_links_backing_off{instance=~"$node"}', "{{instance}}")],
        thresholds=NONE_EXPECTED,
    ),
    lines(
        "Versions",
        "More than one version, except during an upgrade, means that the upgrade is incomplete.",
        (
            "count by (version) (pico_build_info and on (instance, job) pico_node_ready)",
            "{{version}}",
        ),
    ),
)

CLUSTER = Dashboard(
    "cluster",
    "Cluster",
    "Shows whether requests fail because of services, tunnels or nodes, and which nodes are overloaded.",
    [NODE],
    [
        Row("Is anything failing?", _FAILING),
        Row("Failures", _WHERE),
        Row("Load", _LOAD),
        Row("Between nodes", _BETWEEN),
    ],
)
