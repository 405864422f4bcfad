"""The Gossip dashboard: convergence, failure detection, and traffic."""

from __future__ import annotations

from dev.generate.grafana.parts import NODE, NONE_WANTED, RED, YELLOW, Dashboard, Panel, Query, Row, bars, lines, number

#: Compares what the most advanced node knew two minutes ago with what the others know now. Without the offset the
#: versions would always differ, because nodes are not scraped simultaneously.
BEHIND = (
    "clamp_min(max by (node_id) (pico_gossip_version offset 2m) - on (node_id) "
    'min by (node_id) (pico_gossip_version{instance=~"$node"}), 0)'
)

_CONVERGED = (
    number(
        "Missing updates",
        "Updates older than two minutes that some nodes do not have. Gossip normally takes about a second.",
        f"sum({BEHIND})",
        thresholds=NONE_WANTED,
    ),
    number(
        "Disagreement on cluster size",
        "Difference between the highest and the lowest number of active nodes that any node reports.",
        'max(pico_cluster_nodes{instance=~"$node", status="active"}) '
        '- min(pico_cluster_nodes{instance=~"$node", status="active"})',
        thresholds=NONE_WANTED,
        see="cluster",
    ),
    number(
        "Nodes unreachable",
        "The largest number that any node reports.",
        'max(pico_cluster_nodes{instance=~"$node", status="unreachable"})',
        thresholds=NONE_WANTED,
    ),
    number(
        "Unverified packets",
        "Per second, at all nodes. A node has a different secret, or an unknown machine can reach the gossip port.",
        'sum(rate(pico_gossip_packets_dropped_total{instance=~"$node", reason="unverified"}[$__rate_interval]))',
        unit="ops",
        thresholds=((0.01, RED),),
    ),
    number(
        "Failed probes",
        "Fraction of all probes. More than a few percent means packet loss or overloaded nodes.",
        'sum(rate(pico_gossip_failed_probes_total{instance=~"$node"}[$__rate_interval])) '
        '/ clamp_min(sum(rate(pico_gossip_probes_total{instance=~"$node"}[$__rate_interval])), 1e-9)',
        unit="percentunit",
        thresholds=((0.01, YELLOW), (0.05, RED)),
    ),
    number(
        "Unpublished endpoints",
        "Endpoints above the number that a node can publish. Clients of other nodes get a 502 for them.",
        'sum(pico_cluster_unpublished_endpoints{instance=~"$node"})',
        thresholds=NONE_WANTED,
    ),
)

_KNOWN = (
    bars(
        "Missing updates by node",
        "By the node that published the updates.",
        BEHIND,
        "{{node_id}}",
        thresholds=NONE_WANTED,
    ),
    lines(
        "State versions",
        "The newest and the oldest version of each node's state that any node has. Both lines should rise together.",
        ('max by (node_id) (pico_gossip_version{instance=~"$node"})', "{{node_id}} newest"),
        ('min by (node_id) (pico_gossip_version{instance=~"$node"})', "{{node_id}} oldest"),
    ),
    lines(
        "Age of the last update",
        "By the node that published it. It keeps growing while nothing changes there, which is normal.",
        ('max by (node_id) (pico_gossip_newest_change_age_seconds{instance=~"$node"})', "{{node_id}}"),
        unit="s",
    ),
    lines(
        "Keys of each node",
        "Mostly endpoints. Deleted keys are kept for a while as tombstones.",
        (
            'max by (node_id, deleted) (pico_gossip_entries{instance=~"$node", internal="false"})',
            "{{node_id}} deleted={{deleted}}",
        ),
    ),
    lines(
        "Updates received and sent",
        "Caused by tunnels that open and close, and by load reports. Received updates include known ones.",
        ('sum(rate(pico_gossip_delta_entries_inbound_total{instance=~"$node"}[$__rate_interval]))', "received"),
        ('sum(rate(pico_gossip_delta_entries_outbound_total{instance=~"$node"}[$__rate_interval]))', "sent"),
        unit="ops",
    ),
    lines(
        "Ignored keys and nodes",
        "Unknown keys come from nodes with a newer version. Nodes above cluster.gossip.max_members are refused.",
        ('sum(rate(pico_cluster_unknown_entries_total{instance=~"$node"}[$__rate_interval]))', "unknown keys"),
        ('sum(rate(pico_gossip_refused_nodes_total{instance=~"$node"}[$__rate_interval]))', "refused nodes"),
        unit="ops",
    ),
)

_DEATHS = (
    lines(
        "Failure detection",
        "Refuted suspicions are caused by packet loss, or by nodes that were too busy to respond.",
        ('sum(rate(pico_gossip_suspicions_total{instance=~"$node"}[$__rate_interval]))', "suspicions"),
        ('sum(rate(pico_gossip_refutations_total{instance=~"$node"}[$__rate_interval]))', "refutations"),
        ('sum(rate(pico_gossip_deaths_total{instance=~"$node"}[$__rate_interval]))', "unreachable"),
        ('sum(rate(pico_gossip_tcp_responses_total{instance=~"$node"}[$__rate_interval]))', "responses over TCP only"),
        unit="ops",
    ),
    lines(
        "Health score",
        "0 is healthy. If only one node is above 0, its machine or network is the cause.",
        ('pico_gossip_health_score{instance=~"$node"}', "{{instance}}"),
    ),
    lines(
        "Probes",
        "Probes sent by each node, and those without a response.",
        ('sum by (instance) (rate(pico_gossip_probes_total{instance=~"$node"}[$__rate_interval]))', "{{instance}}"),
        (
            'sum by (instance) (rate(pico_gossip_failed_probes_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} failed",
        ),
        unit="ops",
    ),
)

_COST = (
    lines(
        "Packet traffic",
        "Bytes. It grows with the number of tunnels that open and close, not with the number of tunnels.",
        (
            'sum by (instance) (rate(pico_gossip_packet_bytes_inbound_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} in",
        ),
        (
            'sum by (instance) (rate(pico_gossip_packet_bytes_outbound_total{instance=~"$node"}[$__rate_interval]))',
            "{{instance}} out",
        ),
        unit="Bps",
    ),
    lines(
        "Packets and digests",
        "Packets per second, and the digest entries in them.",
        ('sum(rate(pico_gossip_packets_inbound_total{instance=~"$node"}[$__rate_interval]))', "in"),
        ('sum(rate(pico_gossip_packets_outbound_total{instance=~"$node"}[$__rate_interval]))', "out"),
        ('sum(rate(pico_gossip_digest_entries_inbound_total{instance=~"$node"}[$__rate_interval]))', "digests in"),
        (
            'sum(rate(pico_gossip_digest_entries_outbound_total{instance=~"$node"}[$__rate_interval]))',
            "digests out",
        ),
        unit="ops",
    ),
    Panel(
        "Dropped and unsent packets",
        "unverified: different secret. old generation: the sender was restarted. unsent: sending failed.",
        [
            Query(
                'sum by (reason) (rate(pico_gossip_packets_dropped_total{instance=~"$node", reason!="former life"}'
                "[$__rate_interval]))",
                "{{reason}}",
            ),
            Query('sum(rate(pico_gossip_packets_unsent_total{instance=~"$node"}[$__rate_interval]))', "unsent"),
        ],
        unit="ops",
    ),
    lines(
        "Push-pull exchanges",
        "Push-pulls over TCP: when a node joins, and periodically.",
        (
            'sum(rate(pico_gossip_connections_outbound_total{instance=~"$node"}[$__rate_interval]))',
            "started by this node",
        ),
        ('sum(rate(pico_gossip_connections_inbound_total{instance=~"$node"}[$__rate_interval]))', "started by others"),
        unit="ops",
    ),
    lines(
        "Push-pull traffic",
        "Bytes. Constantly high values mean that a node joins repeatedly.",
        ('sum(rate(pico_gossip_stream_bytes_inbound_total{instance=~"$node"}[$__rate_interval]))', "in"),
        ('sum(rate(pico_gossip_stream_bytes_outbound_total{instance=~"$node"}[$__rate_interval]))', "out"),
        unit="Bps",
    ),
)

GOSSIP = Dashboard(
    "gossip",
    "Gossip",
    "Shows whether nodes have the same state, and which ones they consider unreachable.",
    [NODE],
    [
        Row("Has gossip converged?", _CONVERGED),
        Row("State", _KNOWN),
        Row("Failures", _DEATHS),
        Row("Traffic", _COST),
    ],
)
