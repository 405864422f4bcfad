"""Converts between managed services as the API's clients write and see them, and agents' instructions and reports."""

from __future__ import annotations

from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from pico.config.addresses import parse_service_of
from pico.errors import RemoteProtocolError
from pico.node.fleet.api.callers import APICaller
from pico.node.fleet.database.transaction import Transaction
from pico.node.fleet.history.presence import open_tunnels
from pico.node.fleet.membership.invitations import InvitationRecord
from pico.node.fleet.membership.records import AgentRecord, select_agents
from pico.node.fleet.model import ServiceList, ServiceProgress, ServiceStatus, ServiceTerms, time_of
from pico.node.fleet.remote.instructions import read_instructions, read_report
from pico.wire.check_in import ManagedService

#: The maximum length of an endpoint after the agent's name has been put in.
_MAX_ENDPOINT: Final = 200

_TOO_OLD: Final = "the CA and the response timeout have no effect while the agent or its node has version 0.3.0"


def check_address(address: str) -> str:
    """Return an address that matches :data:`ServiceAddressText`, unless its host or port is not valid."""
    scheme = address.partition(":")[0]
    try:
        parse_service_of("http" if scheme == "https" else scheme, address)
    except ValueError as error:
        raise RemoteProtocolError(409, "unusable address", str(error)) from None
    return address


def check_rights(caller: APICaller, tenant: str, endpoint: str, service: ServiceTerms | ManagedService) -> None:
    """Refuse to open, replace or close a service unless a single grant of the client permits opening it."""
    needs_ports = service.public and service.address.startswith(("tcp:", "udp:"))
    caller.check(tenant, [endpoint], needs_ports)
    # A person could otherwise point a public service at the address of a private one, and then read it.
    if service.public and caller.is_staff and not caller.covers(tenant, [endpoint], needs_ports, connect=True):
        detail = "anyone can reach a public service, so the same rule has to give you the right connect too"
        raise RemoteProtocolError(403, "not permitted", detail)


def make_service(
    caller: APICaller, agent: AgentRecord | InvitationRecord, endpoint: str, terms: ServiceTerms, now: float
) -> ManagedService:
    """Check the terms that a client has requested for an agent, or for the agents of an invitation."""
    scheme = check_address(terms.address).partition(":")[0]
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
    # The report stays when the customer starts the agent without targets, or goes back to an earlier version.
    follows = not tunnels or any(each.follows for each in tunnels)
    managed = follows and (bool(report.targets) or report.takes_requests or (is_new and report.revision is None))
    is_private = any(each.private for each in select_agents(transaction, "id = ?", agent))
    reported = {each.service.id: each for each in report.services}
    states: dict[str, ServiceProgress] = {"applied": "applied", "refused": "refused", "failed": "failed"}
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
    timed = {each.target: time_of(each.end) for each in report.timed_targets if managed and not each.ended}
    return ServiceList(
        online=bool(tunnels),
        managed=managed,
        targets=list(report.targets) if managed else [],
        timed_targets=timed,
        installed=report.takes_requests,
        services=sorted(services, key=lambda each: each.endpoint),
    )


def _status(service: ManagedService, state: ServiceProgress, problem: str) -> ServiceStatus:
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
