"""Describes a tunnel for the admin port."""

from __future__ import annotations

from pico.node.interfaces import Identity, TunnelStatus
from pico.node.upstream.tunnel import TunnelUpstream


def _name_of(upstream: TunnelUpstream, identity: Identity | None) -> str:
    if identity is not None and identity.joined is not None:
        return identity.joined.name
    # The agent of an SSH client runs within this node, and would name the node's machine.
    return upstream.agent.host if upstream.stall_check is None else ""


def status_of(upstream: TunnelUpstream, identity: Identity | None, now: float) -> TunnelStatus:
    session = upstream.session
    if session is not None:
        peak_received, peak_sent = session.peak_rates()
    else:
        peak_received = 0.0
        peak_sent = 0.0
    return TunnelStatus(
        number=upstream.number,
        key=upstream.key,
        address=upstream.address,
        version=upstream.agent.version,
        capabilities=upstream.capabilities,
        leaving=not upstream.available or (session is not None and session.going_away),
        age=now - session.opened_at if session is not None else 0.0,
        streams=upstream.streams,
        idle_streams=upstream.idle,
        in_flight=upstream.in_flight,
        requests=upstream.requests,
        bytes_received=upstream.bytes_received,
        bytes_sent=upstream.bytes_sent,
        rtt=session.rtt if session is not None else None,
        problem=upstream.problem,
        agent=upstream.agent.id,
        subject=identity.subject if identity is not None else "",
        name=_name_of(upstream, identity),
        peak_received=peak_received,
        peak_sent=peak_sent,
    )
