"""Notifies agents when other agents serve the same endpoint, in case that is a mistake."""

from __future__ import annotations

from collections.abc import Iterable

from twisted.logger import Logger

from pico.base.names import NO_REQUESTS, EndpointKey
from pico.net.turn import Turn
from pico.node.cluster.member_table import Members
from pico.node.upstream.registry import Registry

_log = Logger(namespace="upstream")

#: How many of an endpoint's newest tunnels are compared. With more tunnels, the sharing is clearly intended.
_COMPARED = 8


class SharingNotices:
    """Notifies an agent when an agent with a different machine or service serves its endpoint, at any node.

    Several agents may be intended, so each tunnel gets at most one notice, and an agent logs only the first notice.
    """

    def __init__(self, registry: Registry, members: Members, turn: Turn) -> None:
        """:param members: the other nodes, which publish the machine of one agent of each endpoint."""
        self._registry = registry
        self._members = members
        self._turn = turn
        self._changed: set[EndpointKey] = set()

    def check(self, keys: Iterable[EndpointKey]) -> None:
        """Schedule a check of whether different agents serve each of these endpoints, and notify the agents if so. The
        check runs at the end of this reactor iteration, when new tunnels can send.
        """
        changed = [key for key in keys if self._registry.count(key) or self._registry.without_rules(key)]
        if changed and not self._changed:
            self._turn.at_end(self._send)
        self._changed.update(changed)

    def _send(self) -> None:
        keys = self._changed
        self._changed = set()
        for key in keys:
            self._explain_protection(key)
            tunnels = self._registry.tunnels(key)[-_COMPARED:]
            here = [tunnel.machine for tunnel in tunnels]
            machines = [*here, *(node.machine for node in self._members.locations(key))]
            for tunnel in tunnels:
                other = next((machine for machine in machines if machine not in ("", tunnel.machine)), "")
                if other and not tunnel.notified and not tunnel.replica:
                    tunnel.notified = True
                    tunnel.notify(f"another agent serves this endpoint, too: {other}")

    def _explain_protection(self, key: EndpointKey) -> None:
        """Tell agents without access rules that they get no requests."""
        for tunnel in self._registry.without_rules(key):
            if not tunnel.warned:
                tunnel.warned = True
                # A notice has room for 123 bytes.
                tunnel.notify(
                    f"{NO_REQUESTS}: the endpoint had access rules until now; use them here, or --allow everyone"
                )
                _log.warn(
                    "{endpoint}: the agent from {peer} gets no requests, because only others have access rules",
                    endpoint=key.name,
                    peer=tunnel.address,
                )
