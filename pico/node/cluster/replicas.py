"""The names by which nodes tell the agents of one endpoint apart. Pure.

Nodes normally treat all tunnels of an endpoint alike. The tunnels of sticky and standby agents have a *replica name*,
which nodes publish by gossip, and by which a stream from another node asks for certain tunnels:

- The empty name is for agents that are neither. As a wish, it means any tunnel that is not a standby.
- A name such as ``5f0c9a71`` is for one sticky agent, and ``-5f0c9a71`` for one sticky standby agent.
- ``-`` is for standby agents that are not sticky. As a wish, it means any standby.

Nodes of earlier versions always wish for the empty name, so they never reach a standby.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

#: The prefix of the name of a standby.
STANDBY_MARK: Final = "-"

#: The maximum number of names that a node publishes for one endpoint. More would not fit into a gossip value.
MAX_REPLICAS: Final = 32

#: Each name with its number of tunnels. It is empty if no tunnel has a name.
Replicas = tuple[tuple[str, int], ...]

_ENTRY: Final = re.compile(rb"(-?(?:[0-9a-f]{8})?):([1-9])")


def replica_name(sticky_id: bytes, *, standby: bool) -> str:
    """Return the name of an agent's tunnels.

    :param sticky_id: any value that stays the same when the agent reconnects; empty if the agent is not sticky.
    """
    return (STANDBY_MARK if standby else "") + (sha256(sticky_id).hexdigest()[:8] if sticky_id else "")


def sticky_agent_of(name: str) -> str:
    """Return the part of a name that identifies a sticky agent; empty if the agent is not sticky."""
    return name.removeprefix(STANDBY_MARK)


def is_wanted(name: str, wish: str) -> bool:
    """Return whether a tunnel with this name may serve a stream that asks for ``wish``."""
    return name == wish or wish == (STANDBY_MARK if name.startswith(STANDBY_MARK) else "")


def count_replicas(names: Iterable[str]) -> Replicas:
    """Count the tunnels of each name, up to nine. If there are too many names, the newest are left out."""
    counts = Counter(names)
    if not any(counts):
        return ()
    return tuple((name, min(count, 9)) for name, count in counts.items())[:MAX_REPLICAS]


def write_replicas(replicas: Replicas) -> str:
    return ",".join(f"{name}:{count}" for name, count in replicas)


def read_replicas(word: bytes) -> Replicas:
    """Parse the result of :func:`write_replicas`. Entries that this version does not understand are skipped."""
    entries = filter(None, map(_ENTRY.fullmatch, word.split(b",")[:MAX_REPLICAS])) if word else ()
    return tuple({entry[1].decode("ascii"): int(entry[2]) for entry in entries}.items())
