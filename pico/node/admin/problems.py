"""Finds the problems in a cluster that ``pico status`` and the dashboard report. The module performs no I/O.

Each problem is a string that says what is wrong and, after a semicolon, what to do about it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from pico.config.text import format_age

#: What to do about nodes that are not active.
_ADVICE = {
    "unreachable": "check that it runs, and the network between the nodes",
    "leaving": "it drains; 'pico undrain' cancels that",
}

#: Gauges of a node that are 0 if something is wrong.
_GAUGES = {
    "pico_config_last_reload_successful": "the changed configuration was not applied; 'pico config check' says why",
    "pico_log_writable": "the log cannot be written; free some disk space",
    "pico_database_up": "it cannot use the database, or some work there keeps failing; 'pico database status' says why",
    "pico_database_complete": (
        "the database was restored or has lost changes, so agents cannot renew their tokens; "
        "'pico database status' says how to accept it"
    ),
}

_NEW_BACKUP = "make a new one with 'pico backup', or with 'pico service restart backup' if you have the timer"

#: Samples of a node's gauges that are not 0 if something is wrong.
_WARNINGS = {
    'pico_backup_outdated{reason="age"}': (
        "the last backup is more than 36 hours old; 'pico service logs backup' or the log of your own job says why"
    ),
    'pico_backup_outdated{reason="secret"}': f"the secrets have changed since the last backup; {_NEW_BACKUP}",
    'pico_backup_outdated{reason="domain"}': f"the domain has changed since the last backup; {_NEW_BACKUP}",
    'pico_backup_outdated{reason="database"}': f"the database has moved since the last backup; {_NEW_BACKUP}",
    'pico_retired_keys_pending{step="account"}': (
        "a retired key still works for the ACME account; the node keeps trying to change it, and its log says more"
    ),
    'pico_retired_keys_pending{step="lost_account"}': (
        "the former ACME account has a key that this node lacks, and may still order certificates; unless a restore "
        "explains that, tell the CA; when all else is done, delete accounts/*.retired in state_dir to end this warning"
    ),
    'pico_retired_keys_pending{step="replacement"}': (
        "a certificate with a retired key is still in use; its replacement needs 'pico keys retire' on all nodes, and "
        "then a successful order"
    ),
    'pico_retired_keys_pending{step="revocation"}': (
        "a certificate with a retired key is not revoked yet; the log says why; if the node no longer uses its CA, "
        "revoke its file in certificates/replaced in state_dir with another program, delete it, and restart the node"
    ),
}

_EXPIRY = re.compile(r'pico_tls_certificate_expiry_timestamp_seconds\{port="(\w+)"\} (\S+)')

_FAILING = re.compile(r"^pico_certificates_failing ([1-9]\d*)", re.MULTILINE)

_REFUSING = re.compile(r"^pico_notify_failing_receivers [1-9]", re.MULTILINE)

_DOWN = re.compile(r"^pico_upstreams_down_services ([1-9]\d*)", re.MULTILINE)

_STRANDED = re.compile(r'^pico_fleet_stranded_agents\{host="([a-z0-9._-]+)"\} (\d+)', re.MULTILINE)

_UNKNOWN = re.compile(r"^pico_fleet_unknown_agents ([1-9]\d*)", re.MULTILINE)

_TOKEN = re.compile(r'^pico_token_expiry_timestamp_seconds\{token="([\w/@.+-]+)"\} (\S+)', re.MULTILINE)

#: The metrics that show problems of a node, except for those that an overview lists one by one: automatic certificates,
#: and services that are down.
METRICS = frozenset(
    {
        *_GAUGES,
        *(sample.partition("{")[0] for sample in _WARNINGS),
        "pico_fleet_stranded_agents",
        "pico_fleet_unknown_agents",
        "pico_notify_failing_receivers",
        "pico_tls_certificate_expiry_timestamp_seconds",
        "pico_token_expiry_timestamp_seconds",
    }
)

#: A certificate is a problem if it expires within this many seconds. The alerting rule uses the same threshold.
EXPIRES_SOON = 3 * 86_400


def problems_of(
    node: str,
    statuses: Mapping[str, str],
    *,
    ready: bool,
    own: Mapping[str, Sequence[str]],
    staff_rules: Mapping[str, str] | None = None,
) -> Sequence[str]:
    """List the problems of a cluster.

    :param node: the ID of the node that was queried.
    :param statuses: the status of every node, keyed by ID.
    :param ready: whether ``node`` accepts traffic.
    :param own: the problems that each node reports about itself; see :func:`problems_in`.
    :param staff_rules: the hash of each node's rules for staff, if it has reported one.
    """
    found = [f"node {each} is {status}; {_ADVICE[status]}" for each, status in statuses.items() if status in _ADVICE]
    if not ready and statuses.get(node) not in _ADVICE:
        found.insert(0, f"node {node} is not ready; its log says why")
    hashes = staff_rules or {}
    if others := sorted(each for each in hashes if hashes[each] != hashes.get(node, hashes[each])):
        found.append(
            f"login.staff of node {node} differs from that of {', '.join(others)}, so people's rights depend on the "
            "node that they reach; give all nodes the same rules, and reload them"
        )
    return found + [f"node {each}: {problem}" for each, problems in own.items() for problem in problems]


def problems_in(metrics: str, now: float) -> Sequence[str]:
    """Find the problems that a node reports in its metrics.

    :param now: the node's current time, in seconds since the epoch.
    """
    found = [problem for name, problem in _GAUGES.items() if f"\n{name} 0.0\n" in metrics]
    found += [problem for sample, problem in _WARNINGS.items() if re.search(f"\n{re.escape(sample)} [1-9]", metrics)]
    failing = _FAILING.search(metrics)
    if failing is not None:
        what = "1 certificate" if failing[1] == "1" else f"{failing[1]} certificates"
        found.append(f"{what} could not be obtained or renewed; 'pico status proxy certificates' says why")
    if _REFUSING.search(metrics):
        found.append("events cannot be delivered to a receiver; 'pico fleet notify --test' says why")
    for host, count in _STRANDED.findall(metrics):
        what = "1 offline agent dials" if count == "1" else f"{count} offline agents dial"
        found.append(f"{what} {host}, which is not a domain of this node; if it was one, add it to former_domains")
    unknown = _UNKNOWN.search(metrics)
    if unknown is not None:
        what = "1 agent has" if unknown[1] == "1" else f"{unknown[1]} agents have"
        found.append(f"{what} a token but no record since a restore; see 'pico fleet unknown'")
    down = _DOWN.search(metrics)
    if down is not None:
        what = "the service of 1 agent is" if down[1] == "1" else f"the services of {down[1]} agents are"
        found.append(f"{what} down; 'pico status upstream tunnels' says why")
    for name, end in _TOKEN.findall(metrics):
        found.append(f"the token of {name} is in use, and expires in {format_age(float(end) - now)}; issue a new one")
    for port, end in _EXPIRY.findall(metrics):
        left = float(end) - now
        if left < EXPIRES_SOON:
            when = f"expires in {format_age(left)}" if left > 0 else "has expired"
            found.append(f"the certificate of the {port} port {when}; renew it")
    return found
