"""Managed services as the API's clients write and see them."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from pico.config.addresses import parse_service_of
from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.api.routes import Arguments, matching
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.invitations import InvitationRecord
from pico.node.fleet.membership.records import AgentRecord, Time, select_agents, time_of
from pico.node.fleet.remote.instructions import read_instructions, read_report
from pico.wire.check_in import ManagedService

ServiceEndpoint = Annotated[
    str,
    matching(
        r"([A-Za-z0-9]|\{name\})([A-Za-z0-9_.-]|\{name\}){0,99}",
        "up to 100 letters, digits and the characters _ . -, and may contain {name}",
        max_length=100,
    ),
]
ServiceAddressText = Annotated[
    str,
    matching(
        r"(https?|tcp|udp)://[A-Za-z0-9_.:\[\]-]+(/[A-Za-z0-9_.~%/-]*)?",
        "an http, https, tcp or udp URL without user or query, such as tcp://10.0.5.7:5432",
        max_length=200,
    ),
]

#: The maximum length of an endpoint after the agent's name has been put in.
_MAX_ENDPOINT: Final = 200

_TOO_OLD: Final = "the CA and the response timeout have no effect while the agent or its node has version 0.3.0"

_State = Literal["requested", "applied", "refused", "failed", "closing", "cannot be managed"]

_STATES: Final = (
    "Only the agent's report moves a service on from `requested` and `closing`. A service is `refused` if the "
    "customer's limits or listeners forbid it, and has `failed` if a node has refused its tunnel."
)


class ServiceTerms(Arguments, frozen=True):
    """A service that an agent should expose."""

    address: ServiceAddressText
    public: Annotated[bool, msgspec.Meta(description="Whether clients need no token.")] = False
    expires_in: Annotated[int, msgspec.Meta(ge=1, le=3650 * 86_400, description="In seconds.")] | None = None
    host_header: Annotated[
        str,
        matching(
            r"[A-Za-z0-9_.:\[\]-]{0,100}",
            "a host with an optional port, rewrite or preserve",
            description="The `Host` that an HTTP service gets: `rewrite` for its own address, `preserve` for the "
            "client's. By default, it gets its own address only in place of the node's name.",
        ),
    ] = ""
    response_timeout: Annotated[
        int, msgspec.Meta(ge=0, le=86_400, description="Seconds for an HTTP response to begin; 0 for `proxy.timeout`.")
    ] = 0
    ca: Annotated[str, msgspec.Meta(description="PEM certificates to trust for HTTPS, instead of the system's.")] = ""
    insecure_skip_verify: Annotated[bool, msgspec.Meta(description="Whether to accept any certificate.")] = False
    legacy_tls: Annotated[bool, msgspec.Meta(description="Whether to accept obsolete TLS versions.")] = False
    max_conns: Annotated[int, msgspec.Meta(ge=0, le=10_000, description="Limits connections to an HTTP service.")] = 0


class InvitedService(ServiceTerms, frozen=True, kw_only=True):
    """A service with which each agent of an invitation starts. `expires_in` counts from the agent's join."""

    endpoint: ServiceEndpoint


class ServiceStatus(msgspec.Struct, kw_only=True):
    """A service that an operator has requested."""

    endpoint: str
    address: str
    public: bool
    expires: Time | None
    host_header: str
    response_timeout: int = 0
    has_ca: bool = False
    insecure_skip_verify: bool
    legacy_tls: bool
    max_conns: int
    by: Annotated[str, msgspec.Meta(description="The subject of the operator who has requested it.")]
    state: Annotated[_State, msgspec.Meta(description=_STATES)]
    problem: str


Installed = Annotated[
    bool, msgspec.Meta(description="Whether the line has installed the agent, so that it has `pico service allow`.")
]


class ServiceList(msgspec.Struct, kw_only=True):
    """An agent's limits and managed services."""

    online: bool
    managed: Annotated[bool, msgspec.Meta(description="Also true for an agent that has never connected.")]
    targets: Annotated[list[str], msgspec.Meta(description="The addresses that the agent's owner allows.")]
    services: list[ServiceStatus]
    installed: Installed = False


def check_address(address: str) -> str:
    """Return an address that matches :data:`ServiceAddressText`, unless its host or port is not valid."""
    scheme = address.partition(":")[0]
    try:
        parse_service_of("http" if scheme == "https" else scheme, address)
    except ValueError as error:
        raise RemoteProtocolError(409, "unusable address", str(error)) from None
    return address


def make_service(
    caller: APICaller, agent: AgentRecord | InvitationRecord, endpoint: str, terms: ServiceTerms, now: float
) -> ManagedService:
    """Check what a client has requested for an agent, or for the agents of an invitation."""
    scheme = check_address(terms.address).partition(":")[0]
    if terms.public and scheme in ("tcp", "udp"):
        caller.check(agent.tenant, [endpoint] if caller.is_confined else [], ports=True)
    if len(endpoint) > _MAX_ENDPOINT:
        raise RemoteProtocolError(409, "name too long", f"an endpoint has at most {_MAX_ENDPOINT} characters")
    if terms.public and agent.private:
        detail = "all endpoints of a private agent need a token; run 'pico fleet change --no-private' first"
        raise RemoteProtocolError(409, "agent is private", detail)
    if not scheme.startswith("http") and (terms.host_header or terms.max_conns or terms.response_timeout):
        detail = "the Host header, the response timeout and the limit on connections need HTTP"
        raise RemoteProtocolError(409, "unusable option", detail)
    if scheme != "https" and (terms.insecure_skip_verify or terms.legacy_tls or terms.ca):
        raise RemoteProtocolError(409, "unusable option", "the options for TLS need an https address")
    if terms.ca and terms.insecure_skip_verify:
        raise RemoteProtocolError(409, "unusable option", "a CA has no effect if any certificate is accepted")
    return ManagedService(
        endpoint=endpoint,
        address=terms.address,
        public=terms.public,
        expires=round(now) + terms.expires_in if terms.expires_in else 0,
        host=terms.host_header,
        own_host=scheme.startswith("http") and not terms.host_header,
        timeout=terms.response_timeout,
        ca=_read_certificates(terms.ca) if terms.ca else (),
        insecure=terms.insecure_skip_verify,
        legacy_tls=terms.legacy_tls,
        max_conns=terms.max_conns,
        by=caller.subject,
    )


def _read_certificates(text: str) -> tuple[bytes, ...]:
    try:
        return tuple(each.public_bytes(Encoding.DER) for each in x509.load_pem_x509_certificates(text.encode()))
    except ValueError:
        raise RemoteProtocolError(409, "unusable option", "the CA must be a certificate in PEM format") from None


def list_services(transaction: Transaction, agent: str) -> ServiceList:
    """Compare the instructions for an agent's ID with its report."""
    report = read_report(transaction, agent)
    tunnels = open_tunnels(transaction, agent)
    is_new = not (tunnels or transaction.execute("SELECT 1 FROM presence WHERE agent = ? AND since > 0", agent))
    # The report stays when the owner starts the agent without targets, or goes back to an earlier version.
    follows = not tunnels or any(each.follows for each in tunnels)
    managed = follows and (bool(report.targets) or report.takes_requests or (is_new and report.revision is None))
    is_private = any(each.private for each in select_agents(transaction, "id = ?", agent))
    reported = {each.service.id: each for each in report.services}
    states: dict[str, _State] = {"applied": "applied", "refused": "refused", "failed": "failed"}
    services = []
    for service in read_instructions(transaction, agent).services:
        found = reported.get(service.id)
        state = states.get(found.state if found else "", "requested")
        if not managed:
            state = "cannot be managed"
        service = service.completed_from([found.service] if found else [])
        shown = msgspec.structs.replace(service, public=service.public and not is_private)
        problem = ""
        if found and managed:
            problem = found.problem
            is_ignored = (found.service.ca, found.service.timeout) != (service.ca, service.timeout)
            if is_ignored and not problem:
                problem = _TOO_OLD
        services.append(_status(shown, state, problem))
    requested = {each.endpoint for each in services}
    for service in (each.service for each in report.services if managed):
        if service.endpoint not in requested and not 0 < service.expires <= transaction.now:
            services.append(_status(service, "closing", ""))
    return ServiceList(
        online=bool(tunnels),
        managed=managed,
        targets=list(report.targets) if managed else [],
        installed=report.takes_requests,
        services=sorted(services, key=lambda each: each.endpoint),
    )


def _status(service: ManagedService, state: _State, problem: str) -> ServiceStatus:
    return ServiceStatus(
        endpoint=service.endpoint,
        address=service.address,
        public=service.public,
        expires=time_of(service.expires) if service.expires else None,
        host_header=service.host,
        response_timeout=service.timeout,
        has_ca=bool(service.ca),
        insecure_skip_verify=service.insecure,
        legacy_tls=service.legacy_tls,
        max_conns=service.max_conns,
        by=service.by,
        state=state,
        problem=problem,
    )
