"""Describes events and states in words, for chats, the terminal and the dashboard. Pure, and quick to import."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from pico.node.fleet.model import UPDATE_STATES

#: The type of the event that ``pico fleet notify --test`` sends. It is not recorded.
TEST: Final = "notify.test"

SERVICE_COLUMNS: Final = ("Managed service", "Address", "State", "Access", "By")

_SENTENCES: Final = {
    "agent.joined": "Agent {agent} has joined.",
    "agent.removed": "Agent {agent} was removed{by}.",
    "agent.copied": "Agent {agent} is connected from several machines, so its identity was copied.",
    "agent.offline": "Agent {agent} has been offline since {time}.",
    "agent.online": "Agent {agent} is back online after {absence}.",
    "agent.updated": "Agent {agent} now runs version {version}.",
    "agent.update_failed": "The update of agent {agent} to {version} has failed: {problem}",
    "rollout.stopped": "The rollout of {version} has stopped, because of {problem}",
    "service.down": "The service {endpoint} of agent {agent} is down: {problem}",
    "service.up": "The service {endpoint} of agent {agent} is up again.",
    "service.exposed": "Agent {agent} was asked{by} to expose {address} as {endpoint}, {terms}.",
    "service.unexposed": "The service {endpoint} of agent {agent} ({address}) was closed{by}.",
    "service.refused": "Agent {agent} {problem}, and so does not expose {endpoint}.",
    "target.allowed": "Agent {agent} reports that the customer has allowed {target} until {until}.",
    "target.ended": "Agent {agent} reports that its timed target {target} has ended ({reason}).",
    "certificate.failed": "The certificate for {certificate} cannot be renewed, and expires on {expires}: {problem}",
    "token.expiring": "The token of {token} is in use, and expires on {expires}.",
    "fleet.restored": "The fleet was restored from a backup, so earlier reports about its agents may no longer hold.",
    TEST: "This is a test of Pico's notifications.",
}


def describe_event(kind: str, time: datetime, data: Mapping[str, object]) -> str:
    """Return a sentence of plain text, without control characters.

    :param data: the event's details as they appear in JSON.
    """
    names = ("tenant", "name", "endpoint", "problem", "certificate", "address", "version", "target", "reason", "token")
    texts = {name: str(data.get(name, "")) for name in names}
    since = data.get("offline_since")
    sentence = _SENTENCES.get(kind, "{kind} {agent}").format(
        kind=kind,
        agent="/".join(filter(None, (texts["tenant"], texts["name"]))),
        time=f"{time:%Y-%m-%d %H:%M:%S} UTC",
        absence=duration((time - datetime.fromisoformat(str(since))).total_seconds()) if since else "",
        expires=str(data.get("expires", ""))[:10],
        until=data.get("expires", ""),
        by=f" by {data['by']}" if data.get("by") else "",
        terms=describe_terms(bool(data.get("public")), str(data.get("expires", ""))),
        **texts,
    )
    return "".join(char if char.isprintable() else " " for char in sentence)


def describe_terms(public: bool, expires: str) -> str:
    """Say who can reach a managed service, and until when."""
    return ("public" if public else "for clients with a token") + (f" until {expires}" if expires else "")


def describe_service(service: Mapping[str, Any]) -> list[str]:
    """Return the cells of :data:`SERVICE_COLUMNS` for a managed service as it appears in JSON."""
    state = ": ".join(filter(None, (service["state"], service["problem"])))
    terms = describe_terms(service["public"], service["expires"] or "")
    return [service["endpoint"], service["address"], state, terms, service["by"]]


def describe_progress(agents: Mapping[str, int]) -> str:
    """Return a text such as ``187 updated, 9 offline``, given the number of a rollout's agents in each state."""
    return (
        ", ".join(f"{agents[state]:,} {text}" for state, text in UPDATE_STATES.items() if state in agents)
        or "no agents"
    )


def describe_state(state: str, since: datetime | None, now: float) -> str:
    """Return a text such as ``offline for 3 h``."""
    if since is None:
        return "never connected"
    return f"{state} for {duration(now - since.timestamp())}"


def describe_duration(started: datetime, ended: datetime | None, state: str, requests: int, now: float) -> str:
    """Say how long a client's connection has lasted, such as ``3 min, open`` or ``40 s, 12 requests``."""
    text = duration((now if ended is None else ended.timestamp()) - started.timestamp())
    if requests and state == "closed":
        noun = "requests" if requests > 1 else "request"
        return f"{text}, {requests:,} {noun}"
    return text if state == "closed" else f"{text}, {state}"


def duration(seconds: float) -> str:
    """Format a duration in its largest unit of which it has at least two."""
    for unit, size in (("d", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{int(seconds // size)} {unit}"
    return f"{max(0, int(seconds))} s"


def format_bytes(count: int) -> str:
    """Format a number of bytes with a decimal unit."""
    for unit, size in (("TB", 10**12), ("GB", 10**9), ("MB", 10**6), ("kB", 10**3)):
        if count >= size:
            return f"{count / size:,.1f} {unit}"
    return f"{count} B"
