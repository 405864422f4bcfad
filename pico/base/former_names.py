"""The former names of everything that was renamed. They keep working, but help texts and the manual show only current
names.
"""

from __future__ import annotations

from typing import Final

#: Maps the current dotted path of each renamed setting to its former path. This also covers its flag and environment
#: variable.
SETTINGS: Final = {
    "admin.allow_control_from": "admin.control_from",
    "admin.metrics.retention": "admin.metrics.keep",
    "cluster.node_expiry": "cluster.forget",
    "proxy.max_pending": "proxy.max_waiting",
    "upstream.max_pending": "upstream.max_waiting",
}

#: Maps the current name of each renamed metric to its former name.
METRICS: Final = {
    "pico_cluster_links_backing_off": "pico_cluster_links_resting",
    "pico_gossip_health_score": "pico_gossip_illness",
}

#: For each metric with the single label ``reason``, maps the current name of each renamed value to its former name.
REASONS: Final = {
    "pico_cluster_link_refusals_total": {"old_generation": "old_life"},
    "pico_gossip_packets_dropped_total": {"old generation": "former life"},
}

#: Maps former names in :mod:`pico.client` to current names.
CLIENT: Final = {"Patience": "ReconnectPolicy", "Rotation": "RoundRobinDialer"}

#: Maps former names in :mod:`pico.testing` to current names.
TESTING: Final = {"Spread": "PropagationMeasurement", "SpreadReport": "PropagationReport"}

#: For each SDK function, maps former argument names to current names.
ARGUMENTS: Final = {"Listener.__init__": {"chooser": "rng", "patience": "reconnect_policy"}}

#: The former positions of arguments of :class:`pico.client.DialSettings`, from the fifth on.
DIAL_SETTINGS: Final = ("version", "tunnel", "tls")

#: Maps the former methods of :class:`pico.client.ReconnectPolicy`, which subclasses override, to the current methods.
POLICY_METHODS: Final = {"lost": "after_loss", "refused": "after_refusal", "relieved": "after_go_away"}

#: For each SDK class, maps former attribute and method names to current names.
ATTRIBUTES: Final = {
    "MemoryGroup": {"wake": "schedule"},
    "MemoryMember": {"fire": "fire_timer", "go_on": "resume", "stop": "suspend"},
    "MemoryTransport": {"producer": "_producer"},
    "PropagationMeasurement": {"everybody_knows": "is_filled"},
    "StaticMembers": {"holders": "locations"},
    "Tunnel": {"proxy_port": "proxy.port"},
}
