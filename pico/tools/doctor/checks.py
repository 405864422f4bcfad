"""Lists the checks that ``pico doctor`` runs for a node and for an agent."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Sequence
from functools import partial

from pico.config.addresses import Address, parse_address
from pico.config.agent import AgentConfig
from pico.config.cluster import GOSSIP_PORT
from pico.config.exposure import OpenPort, open_client_ports, open_ports, with_addresses
from pico.config.server import ServerConfig
from pico.net.congestion import algorithm_for_tunnels
from pico.net.process import max_open_files
from pico.tools.doctor.database import checks_of_database
from pico.tools.doctor.finding import Check, Finding, Level, ok, warn
from pico.tools.doctor.identity import IdentityChecks
from pico.tools.doctor.machine import check_supervisor, files_of_node, judge_clock, judge_congestion_control
from pico.tools.doctor.open_files import OpenFiles, files_of_agent, judge_open_files
from pico.tools.doctor.ports import (
    CertificateFile,
    Port,
    ask_name_server,
    check_certificates,
    check_dns_records,
    check_domains,
    check_ports,
    files_of_server,
    find_running_node,
    name_servers,
    needs_dns_records,
)
from pico.tools.doctor.remote import check_endpoint, check_node, check_seeds, check_service, nodes_of

#: The endpoint to ask for if none is configured.
_NO_ENDPOINT = "pico-doctor"


def checks_of_server(config: ServerConfig, limit: float) -> Sequence[Check]:
    """Return the checks for a node.

    :param limit: timeout for each check, in seconds.
    """
    config = with_addresses(config)
    # The steps of one check follow each other, and must fit into its timeout.
    step = limit / 5
    proxy = config.proxy
    upstream = config.upstream
    admin = config.admin
    cluster = config.cluster
    gossip = parse_address(cluster.gossip.bind_addr)
    advertise = cluster.gossip.advertise_addr
    ports = [
        Port("proxy", parse_address(proxy.bind_addr), proxy.advertise_addr),
        Port(
            "upstream",
            parse_address(upstream.bind_addr),
            upstream.advertise_addr,
            announced=bool(upstream.advertise_addr),
        ),
        Port("admin", parse_address(admin.bind_addr), admin.advertise_addr),
        *(
            [Port("proxy.tls_passthrough", parse_address(proxy.tls_passthrough.bind_addr), announced=False)]
            if proxy.tls_passthrough.bind_addr
            else []
        ),
        *([Port("ssh", parse_address(config.ssh.bind_addr), announced=False)] if config.ssh.bind_addr else []),
        Port("cluster.gossip", gossip, advertise, announced=bool(advertise or cluster.join)),
        Port("cluster.gossip", gossip, announced=False, udp=True),
        *(
            Port(
                protocol,
                Address(each.host, number),
                announced=False,
                udp=protocol == "UDP",
                given_by=f"proxy.{protocol.lower()}_ports",
            )
            for protocol, each in proxy.client_ports
            # Of a range, both ends: other programs usually have a range of their own, or one port.
            for number in sorted({each.numbers[0], each.numbers[-1]})
        ),
    ]
    running = partial(find_running_node, parse_address(admin.bind_addr), step)
    seeds = partial(
        check_seeds,
        cluster.join,
        gossip.port or GOSSIP_PORT,
        must_join=cluster.abort_if_join_fails,
        limit=step,
    )
    certificates = files_of_server(config)
    look_up = partial(ask_name_server, name_servers()[0], step)
    return [
        Check("ports", partial(check_ports, ports, limit=step, running=running)),
        Check("access", lambda: [*map(judge_access, open_ports(config)), *_access_to_client_ports(config)]),
        *([Check("certificates", partial(check_certificates, certificates))] if certificates else []),
        Check("domains", partial(check_domains, config)),
        *([Check("DNS records", partial(check_dns_records, config, look_up))] if needs_dns_records(config) else []),
        *([Check("other nodes", seeds)] if cluster.join else []),
        *checks_of_database(config),
        *_checks_of_machine(files_of_node(config), bbr=config.upstream.bbr),
    ]


def checks_of_agent(
    config: AgentConfig, limit: float, *, is_installed: bool = False
) -> tuple[Sequence[Check], Sequence[Check]]:
    """Return the checks for an agent.

    :param limit: timeout for each check, in seconds.
    :param is_installed: whether a service runs with these settings. A renewal would replace what that service has
        reported about its version.
    :return: the checks to run first, and the checks to run afterwards only if a node was reached.
    :raises pico.errors.ConfigError: the node's URL, the token or the tenant is invalid.
    """
    nodes = nodes_of(config.connect)
    step = limit / 3
    identity = IdentityChecks(config.connect, step) if config.connect.identity else None
    any_endpoint = identity.permitted_endpoint(_NO_ENDPOINT) if identity is not None else _NO_ENDPOINT
    listeners = identity.named(config.listeners) if identity is not None else config.listeners
    endpoints = list(dict.fromkeys(listener.endpoint_id for listener in listeners)) or [any_endpoint]
    check = identity.check_endpoint if identity is not None else partial(check_endpoint, limit=step)
    own = [Port("server", parse_address(config.server.bind_addr), announced=False)] if config.server.enabled else []
    nothing = warn("listeners", "no endpoints configured", "add them to listeners, or use --endpoints")
    cert = config.connect.tls.cert
    own_certificate = [CertificateFile("connect.tls.cert", cert, named=False)] if cert else []
    first = [
        *(Check("node", partial(check_node, node, step)) for node in nodes),
        *([Check("identity", identity.check_renewal)] if identity is not None and not is_installed else []),
        *(
            Check(f"service of {each.endpoint_id}", partial(check_service, each, step))
            for listener in config.listeners
            for each in listener.services
        ),
        *([] if config.listeners or config.targets or is_installed else [Check("listeners", lambda: [nothing])]),
        *([Check("ports", partial(check_ports, own, limit=step))] if own else []),
        *([Check("certificates", partial(check_certificates, own_certificate))] if own_certificate else []),
        *_checks_of_machine(files_of_agent(config), bbr=config.connect.bbr),
    ]
    second = [Check(f"endpoint {endpoint}", partial(check, node, endpoint)) for node in nodes for endpoint in endpoints]
    return first, second


def node_was_reached(findings: Iterable[Finding]) -> bool:
    return any(finding.subject == "node" and finding.level is Level.OK for finding in findings)


def judge_access(port: OpenPort) -> Finding:
    """Return a finding about who can reach a port, which is a warning if the port is unsafe."""
    if port.risk:
        return warn("access", port.warning, port.advice)
    return ok("access", f"{port.address} ({port.port}) is open to {port.open_to}")


def _access_to_client_ports(config: ServerConfig) -> Iterable[Finding]:
    return (ok("access", f"{name} is open to {open_to}") for name, open_to in open_client_ports(config))


def _checks_of_machine(needed: OpenFiles, *, bbr: bool) -> list[Check]:
    return [
        Check("open files", lambda: [judge_open_files(max_open_files(), needed)]),
        Check("clock", lambda: [judge_clock(time.time())]),
        Check("congestion control", lambda: judge_congestion_control(algorithm_for_tunnels(bbr=bbr), bbr=bbr)),
        Check("supervisor", partial(check_supervisor, os.environ)),
    ]
