"""The commands ``pico fleet expose``, ``unexpose`` and ``check``."""

from __future__ import annotations

import re
import shlex
import sys
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from math import ceil
from typing import BinaryIO

import click
import msgspec

from pico.agent.managed.timed import allow_command
from pico.base.names import OWN_NAME
from pico.cli.admin_client import AdminURL, route
from pico.cli.command import Decorated, argument, option, output_flag, read_duration, refuse_empty
from pico.cli.fleet.client import APIRefusal, FleetCommand, call, print_json, split_name, table
from pico.cli.fleet.listing import fetch_agents
from pico.cli.fleet.replicas import can_ask, is_unknown_to_node, strict_flag, wants_replicas
from pico.cli.options import warn
from pico.config.addresses import Address, parse_service
from pico.config.text import format_time
from pico.errors import PicoError
from pico.node.fleet.model import SHARED_NAME, ServiceOutcome, ServiceOutcomes, ServiceStatus, full_name
from pico.node.fleet.sentences import describe_terms, duration
from pico.runtime.terminal import is_terminal, printable
from pico.wire.check_in import MAX_SERVICES_BYTES, CheckResult, Diagnosis
from pico.wire.throughput import format_round_trip

#: The number of agents in one request, which leaves room for long names.
_BATCH = 50

#: The seconds from which the error of an agent's clock is worth showing.
_CLOCK_TOLERANCE = 2.0


def _selection_flags(command: Decorated) -> Decorated:
    flags = (
        option(
            "--tenant",
            metavar="NAME",
            callback=refuse_empty,
            help="Tenant of the agents. [default: the token's tenant]",
        ),
        option(
            "--label",
            "labels",
            metavar="NAME[=VALUE]",
            multiple=True,
            help="Change all agents that have this label, in place of AGENT; the flag can be repeated.",
        ),
        option("--yes", is_flag=True, help="Do not ask before changing the agents with a label."),
        output_flag(["text", "json"], "Output format."),
    )
    for flag in reversed(flags):
        command = flag(command)
    return command


def as_url(address: str) -> str:
    """Complete the address of an HTTP service that is given as a port, or as a host and a port."""
    if "://" in address:
        return address
    if address.isdecimal():
        return f"http://localhost:{address}"
    return f"http://{address}"


@click.command("expose", cls=FleetCommand)
@argument(
    "words",
    metavar="[AGENT] ENDPOINT ADDRESS",
    nargs=-1,
    explanation="The agent as NAME or TENANT/NAME, an endpoint that may contain {name}, and an http, https, tcp or udp "
    "URL that the agent dials.",
)
@option("--public", is_flag=True, help="Let clients without a token reach the service.")
@option(
    "--for",
    "seconds",
    metavar="DURATION",
    callback=lambda ctx, param, text: None if text is None else read_duration(ctx, param, text),
    help="Close the service and its connections after this time. [default: never]",
)
@option(
    "--host-header",
    metavar="HOST",
    default="",
    help="Host that an HTTP service gets: rewrite for its own address, preserve for the client's. A host that "
    "only names the node is rewritten without this flag. [default: the client's host]",
)
@option(
    "--response-timeout",
    common=False,
    metavar="DURATION",
    default="0",
    callback=read_duration,
    help="How long an HTTP service may take to begin a response. [default: the node's proxy.timeout]",
)
@option(
    "--tls.root-cas",
    "--tls-ca",
    "ca",
    type=click.File("rb"),
    metavar="FILE",
    help="PEM file of the certificates to trust for an HTTPS service, instead of those of the agent's system.",
)
@option("--tls.insecure-skip-verify", "insecure", is_flag=True, help="Accept any certificate of an HTTPS service.")
@option(
    "--tls.legacy",
    "legacy",
    is_flag=True,
    common=False,
    help="Accept the obsolete TLS versions and ciphers of old devices.",
)
@option(
    "--http-client.max-conns",
    "max_conns",
    common=False,
    type=click.IntRange(min=0),
    metavar="NUMBER",
    default=0,
    help="Maximum number of connections to an HTTP service, behind which requests wait. [default: no limit]",
)
@option("--replica", is_flag=True, help="Share the endpoint with other agents that serve copies of this service.")
@strict_flag
@_selection_flags
def expose(
    words: Sequence[str],
    public: bool,
    seconds: float | None,
    host_header: str,
    response_timeout: float,
    ca: BinaryIO | None,
    insecure: bool,
    legacy: bool,
    max_conns: int,
    replica: bool,
    strict: bool,
    tenant: str,
    labels: Sequence[str],
    yes: bool,
    url: AdminURL,
    output: str,
) -> None:
    """Have a managed agent expose a service within the targets that the customer allows.

    Only clients with a token can reach the service, unless it is public. A token needs the right expose.

    \b
    Examples:
      pico fleet expose acme/headquarters "{name}-db" tcp://10.0.5.7:5432
      pico fleet expose acme/headquarters ssh tcp://localhost:22 --for 1h
      pico fleet expose --label model=cam2 "{name}" http://localhost:80
    """
    if len(words) != (2 if labels else 3):
        raise click.UsageError("give an AGENT or --label, and then an ENDPOINT and an ADDRESS")
    if seconds is not None and seconds < 1:
        raise click.UsageError("--for: must be at least 1s")
    terms = {"address": as_url(words[-1]), "public": public, "expires_in": seconds and int(seconds)}
    terms |= {
        "host_header": host_header,
        "insecure_skip_verify": insecure,
        "legacy_tls": legacy,
        "max_conns": max_conns,
    }
    # Nodes of 0.3.0 refuse these two.
    terms |= {"response_timeout": ceil(response_timeout)} if response_timeout else {}
    terms |= {"ca": _read_ca(ca)} if ca is not None else {}
    terms |= {name: True for name, is_set in (("replica", replica), ("strict", strict)) if is_set}
    agents = _select(url, words[0], tenant, labels, yes)
    endpoint = words[-2]
    if not (replica or strict or yes) and can_ask(output):
        outcomes = _expose_asking(url, agents, endpoint, terms)
    else:
        outcomes = _change(url, agents, endpoint, terms)
    _report(url, outcomes, endpoint, output, is_single=not labels)


def _expose_asking(
    url: AdminURL, agents: Sequence[tuple[str, str]], endpoint: str, terms: Mapping[str, object]
) -> list[ServiceOutcome]:
    """Expose a service, and let the user decide about the agents that would share its name."""
    separate = f"{OWN_NAME}-{endpoint}"
    if OWN_NAME not in endpoint and len({tenant for tenant, _ in agents}) < len(agents):
        outcomes = []
        undecided = agents
        problem = f"several agents of one tenant would have a service {endpoint}, so requests alternate between them"
    else:
        tried = _change_with(url, agents, endpoint, terms, "strict")
        shared = [each for each in tried if each.error == SHARED_NAME]
        if not shared:
            return tried
        outcomes = [each for each in tried if each.error != SHARED_NAME]
        undecided = [(each.tenant, each.name) for each in shared]
        problem = shared[0].detail
    if outcomes:
        click.echo(f"{len(outcomes):,} agents are done, and {len(undecided):,} would share the name.", err=True)
    if wants_replicas(problem, separate.replace(OWN_NAME, undecided[0][1]) if len(undecided) == 1 else separate):
        return outcomes + _change_with(url, undecided, endpoint, terms, "replica")
    outcomes += _change(url, undecided, separate, terms)
    _warn_if_still_shared(url, undecided, endpoint)
    return outcomes


def _change_with(
    url: AdminURL, agents: Sequence[tuple[str, str]], endpoint: str, terms: Mapping[str, object], flag: str
) -> list[ServiceOutcome]:
    """Expose a service with a flag about sharing its name, or without the flag if the node is too old for it."""
    try:
        return _change(url, agents, endpoint, {**terms, flag: True})
    except APIRefusal as refusal:
        if not is_unknown_to_node(refusal):
            raise
    return _change(url, agents, endpoint, terms)


def _warn_if_still_shared(url: AdminURL, agents: Sequence[tuple[str, str]], endpoint: str) -> None:
    """Say so if agents that got a service under another name had the shared name already, because they keep it."""
    with suppress(PicoError):  # Nodes of 0.4.0 refuse this state.
        listed = fetch_agents(url, {"state": "shared"})
        sharing = {(each.tenant, each.name) for each in listed if endpoint in each.shared}
        names = [full_name(*each) for each in agents if each in sharing]
        if names:
            where = names[0] if len(names) == 1 else f"{len(names):,} agents"
            warn([printable(f"{endpoint} is still open at {where}; close it with 'pico fleet unexpose'")])


def _read_ca(file: BinaryIO) -> str:
    """Return only the certificates of a file, which may also contain a private key."""
    found = re.findall(rb"-----BEGIN CERTIFICATE-----[\s\w+/=]+-----END CERTIFICATE-----", file.read())
    if not found:
        raise PicoError(f"--tls.root-cas: {file.name} has no certificate in PEM format")
    if sum(map(len, found)) > 2 * MAX_SERVICES_BYTES:
        raise PicoError(f"--tls.root-cas: {file.name} has {len(found)} certificates; keep only the service's own CA")
    return b"\n".join(found).decode()


@click.command("unexpose", cls=FleetCommand)
@argument(
    "words", metavar="[AGENT] ENDPOINT", nargs=-1, explanation="The agent as NAME or TENANT/NAME, and the endpoint."
)
@_selection_flags
def unexpose(words: Sequence[str], tenant: str, labels: Sequence[str], yes: bool, url: AdminURL, output: str) -> None:
    """Have a managed agent close a service and its connections.

    \b
    Example:
      pico fleet unexpose acme/headquarters db
    """
    if len(words) != (1 if labels else 2):
        raise click.UsageError("give an AGENT or --label, and then an ENDPOINT")
    outcomes = _change(url, _select(url, words[0], tenant, labels, yes), words[-1], None)
    if labels:
        outcomes = [
            ServiceOutcome(each.tenant, each.name) if each.error == "no such service" else each for each in outcomes
        ]
    _report(url, outcomes, words[-1], output, is_single=not labels)


def _select(url: AdminURL, agent: str, tenant: str, labels: Sequence[str], yes: bool) -> list[tuple[str, str]]:
    """Return the tenant and the name of each agent to change, once the user has seen how many there are."""
    if not labels:
        return [split_name(agent, tenant)]
    found = [(each.tenant, each.name) for each in fetch_agents(url, {"tenant": tenant, "label": labels}) if each.joined]
    if not found:
        raise PicoError("no agent has these labels; 'pico fleet list -o json' shows the labels")
    count = f"{len(found):,} agent{' has' if len(found) == 1 else 's have'} these labels"
    if yes:
        click.echo(count, err=True)
    elif not is_terminal(sys.stdin):
        raise PicoError(f"{count}; add --yes to change them")
    elif not click.confirm(f"{count}. Change them?", err=True):
        raise PicoError("nothing was changed")
    return found


def _change(url: AdminURL, agents: Sequence[tuple[str, str]], endpoint: str, terms: object) -> list[ServiceOutcome]:
    outcomes: list[ServiceOutcome] = []
    for start in range(0, len(agents), _BATCH):
        batch = [{"tenant": tenant, "name": name} for tenant, name in agents[start : start + _BATCH]]
        body = {"agents": batch, "endpoint": endpoint, "expose": terms}
        try:
            outcomes += call(url, "POST", route("fleet", "services"), ServiceOutcomes, body).outcomes
        except PicoError as error:
            if not start:
                raise
            raise PicoError(
                f"{error}; at least {start:,} agents were changed before, so run the command again"
            ) from None
    return outcomes


def _report(url: AdminURL, outcomes: Sequence[ServiceOutcome], endpoint: str, output: str, *, is_single: bool) -> None:
    warnings = [printable(each.warning) for each in outcomes if each.warning]
    warn(warnings[:1])
    if len(warnings) > 1:
        warn([f"{len(warnings) - 1:,} more agents share a name; 'pico fleet list --state shared' lists them"])
    bad = [each for each in outcomes if _kind(each) not in ("connected", "closed", "offline")]
    if output == "json":
        print_json(outcomes[0] if is_single else {"outcomes": outcomes})
    elif not is_single:
        for each in bad:
            click.echo(_sentence(each, endpoint))
        click.echo(", ".join(f"{count:,} {kind}" for kind, count in Counter(map(_kind, outcomes)).most_common()))
    elif not bad:
        click.echo(_sentence(outcomes[0], endpoint))
    if bad:
        raise PicoError(_sentence(bad[0], endpoint) if is_single else f"{len(bad):,} agents have not made the change")
    if is_single and _kind(outcomes[0]) == "connected":
        _warn_if_dead(url, outcomes[0], err=output == "json")


def _warn_if_dead(url: AdminURL, outcome: ServiceOutcome, *, err: bool) -> None:
    """Have the agent connect to a new service once. The service stays exposed, whatever the result is."""
    path = route("fleet", "agents", outcome.name, "checks", tenant=outcome.tenant)
    with suppress(PicoError):
        if (service := outcome.service) is not None:
            found = call(url, "POST", path, Diagnosis, {"endpoint": service.endpoint, "connect_only": True})
            for problem in filter(None, (each.problem for each in found.results)):
                advice = "name its CA with --tls.root-cas" if "certificate" in problem else "check the address"
                text = f"warning: the agent cannot reach {service.address}: {problem}; {advice}"
                click.echo(printable(text), err=err)


def _kind(outcome: ServiceOutcome) -> str:
    if outcome.error or outcome.service is None:
        return "not changed" if outcome.error else "closed"
    if outcome.service.state in ("requested", "closing"):
        return "without a response" if outcome.online else "offline"
    return {"applied": "connected" if outcome.online else "offline"}.get(outcome.service.state, outcome.service.state)


def _how_to_allow(outcome: ServiceOutcome, service: ServiceStatus) -> str:
    address = parse_service(service.address.removeprefix("tcp://").removeprefix("udp://"))
    target = str(Address(address.host, address.port))
    if outcome.installed:
        expires = service.expires.timestamp() if service.expires else 0
        step = f"runs 'sudo pico {allow_command(target, expires, time.time())}'"
    else:
        step = f"restarts the agent with --target {shlex.quote(target)} too"
    advice = f"The service opens once the customer {step}."
    if service.expires is not None:
        advice += f" The request ends at {format_time(service.expires)}"
        advice += "." if outcome.installed else ", but that target stays until the customer removes it."
    return advice


def _sentence(outcome: ServiceOutcome, endpoint: str) -> str:
    agent = full_name(outcome.tenant, outcome.name)
    service = outcome.service
    kind = _kind(outcome)
    if service is None:
        return printable(outcome.detail or outcome.error or f"{endpoint.replace(OWN_NAME, outcome.name)} is closed")
    terms = describe_terms(service.public, format_time(service.expires) if service.expires else "")
    allows = ""
    if "does not allow" in service.problem:
        *others, last = outcome.targets or ["nothing"]
        targets = f"{', '.join(others)} and {last}" if others else last
        allows = f" It allows {targets}. {_how_to_allow(outcome, service)}"
        allows += f" To withdraw the request, run: {shlex.join(['pico', 'fleet', 'unexpose', agent, service.endpoint])}"
    if service.public and not service.address.startswith("http"):
        terms += "; 'pico status proxy ports' shows its port, if the agent was invited with --ports"
    if service.problem:
        terms += f"; {service.problem}"
    return printable(
        {
            "connected": f"{service.endpoint} \N{RIGHTWARDS ARROW} {service.address} is connected, {terms}",
            "offline": f"{agent} is offline; the change will apply when it connects",
            "refused": f"{agent} {service.problem}.{allows}",
            "failed": f"{agent} cannot connect {service.endpoint}: {service.problem}",
        }.get(kind, f"{agent} has not responded yet; the change stays requested, see 'pico fleet show {agent}'")
    )


@click.command("check", cls=FleetCommand)
@argument("agent", explanation="The agent, as NAME or TENANT/NAME.")
@argument("address", required=False, explanation="An address within the agent's targets. [default: its services]")
@option("--endpoint", metavar="NAME", callback=refuse_empty, help="Test only this endpoint's service.")
@option("--tenant", metavar="NAME", default="", help="Tenant of the agent. [default: the token's tenant]")
@output_flag(["text", "json"], "Output format.")
def check(agent: str, address: str | None, endpoint: str, tenant: str, url: AdminURL, output: str) -> None:
    """Have a managed agent test its services now: name, connection, TLS and HTTP status.

    The exit status is 1 if a test fails. A token needs the right connect for a service, or expose for an address.

    Do not poll a MySQL server this way: it bans the agent's host after 100 connections in a row without a login.

    \b
    Examples:
      pico fleet check acme/headquarters
      pico fleet check acme/headquarters --endpoint api
      pico fleet check acme/headquarters https://10.0.5.9
    """
    tenant, name = split_name(agent, tenant)
    body = {"address": as_url(address) if address is not None else None} | ({"endpoint": endpoint} if endpoint else {})
    found = call(url, "POST", route("fleet", "agents", name, "checks", tenant=tenant), Diagnosis, body)
    if output == "json":
        print_json(msgspec.structs.asdict(found) | {"results": [*map(msgspec.structs.asdict, found.results)]})
    else:
        rows = [(each.endpoint, each.address, _result(each)) for each in found.results]
        click.echo(table(("ENDPOINT", "ADDRESS", "RESULT"), rows).rstrip() if rows else "the agent has no services")
        error = abs(found.clock_error)
        clock = f"{duration(error)} {'ahead' if found.clock_error > 0 else 'behind'}"
        facts = [
            ("omitted", f"{found.omitted} results" if found.omitted else ""),
            ("proxy", found.proxy or "none"),
            ("clock", clock if error >= _CLOCK_TOLERANCE else "correct"),
            ("round trip", "" if found.rtt_ms is None else format_round_trip(found.rtt_ms)),
            *(("warning", each) for each in found.warnings),
        ]
        click.echo("\n" + "\n".join(f"{label:<12}{printable(text)}" for label, text in facts if text))
    if any(each.problem for each in found.results):
        raise click.exceptions.Exit(1)


def _result(result: CheckResult) -> str:
    if result.problem:
        worked = "" if result.last_worked is None else f"; last worked {duration(result.last_worked)} ago"
        return result.problem + worked
    if result.status:
        what = f"HTTP {result.status}"
    else:
        what = {"name": "the name resolves"}.get(result.step, "connected")
    advice = "; it rejects the Host, which --host-header changes" if result.status == 421 else ""
    return f"{what} in {result.milliseconds} ms{advice}"
