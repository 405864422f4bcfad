"""Reads the recorded connections in ``tests/captures``."""

from __future__ import annotations

import gzip
import json
import random
from collections.abc import Iterator
from functools import cache
from itertools import pairwise
from pathlib import Path

import attrs
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage

CAPTURES = Path(__file__).parents[2] / "captures"

#: More bytes than these are split at random places only.
SMALL = 5_000


@attrs.define
class Direction:
    """What one side of a connection sent.

    :ivar ended: whether it closed the connection.
    """

    pieces: list[bytes] = attrs.field(factory=list)
    ended: bool = False

    def content(self, side: ConnectionType) -> bytes:
        """The bytes inside the WebSocket, as wsproto reads them."""
        connection = Connection(side)
        connection.receive_data(b"".join(self.pieces).partition(b"\r\n\r\n")[2])
        messages = list(connection.events())
        return b"".join(bytes(message.data) for message in messages if isinstance(message, BytesMessage))

    def splits(self) -> Iterator[list[bytes]]:
        """As it was received, whole, byte by byte and in two at every place, or at many random places if it is long."""
        data = b"".join(self.pieces)
        yield self.pieces
        yield [data]
        if len(data) <= SMALL:
            yield [data[i : i + 1] for i in range(len(data))]
            yield from ([data[:place], data[place:]] for place in range(1, len(data)))
            return
        for seed in range(3):
            places = sorted(random.Random(seed).sample(range(1, len(data)), 400))
            yield [data[start:end] for start, end in pairwise([0, *places, len(data)])]


@cache
def connections() -> dict[str, tuple[Direction, Direction]]:
    """The recorded connections: what the agent or forwarder sent, and what the node sent."""
    found: dict[str, tuple[Direction, Direction]] = {}
    for path in sorted(CAPTURES.glob("*.jsonl.gz")):
        with gzip.open(path, "rt") as lines:
            for entry in map(json.loads, lines):
                name = f"{path.name.partition('.')[0]}/{entry['conn']}"
                direction = found.setdefault(name, (Direction(), Direction()))[entry["dir"] == "n>a"]
                if entry.get("eof"):
                    direction.ended = True
                else:
                    direction.pieces.append(bytes.fromhex(entry["hex"]))
    return found
