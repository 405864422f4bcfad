"""Limits the memory that all clients of a port can fill with request heads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from pico.net.addresses import network_of

#: The bytes that the heads of one port may take together.
MAX_HEAD_MEMORY: Final = 67_108_864

#: However large a single head may be, there is room for this many of them.
_MIN_HEADS: Final = 4


class HeadMemory:
    """Counts the bytes of request heads that connections hold, and evicts connections when there are too many.

    The connection that is evicted first is the largest connection of the client that holds the most. So a client can
    displace only clients that hold more than it does. A head of ordinary size that arrives whole is never counted.

    :ivar total: the bytes that are counted at the moment.
    """

    def __init__(self, limit: int = MAX_HEAD_MEMORY) -> None:
        #: The size, the client's network and the function that evicts it, for each connection.
        self._held: dict[object, tuple[int, str, Callable[[], None]]] = {}
        self._limit = limit
        self.total = 0

    def hold(self, connection: object, host: str, size: int, largest: int, evict: Callable[[], None]) -> None:
        """Record how many bytes a connection holds now. This may evict any connection, including the given one.

        :param host: the client's address.
        :param largest: the size that a single head may have.
        :param evict: frees the bytes, which are no longer counted when it is called.
        """
        known = self._held.get(connection)
        self._held[connection] = size, network_of(host) if known is None else known[1], evict
        self.total += size if known is None else size - known[0]
        limit = max(self._limit, _MIN_HEADS * largest)
        if self.total > limit:
            # Choosing takes a pass over all connections, so it makes room for more than the next few bytes.
            self._shrink_to(limit - limit // 8)

    def release(self, connection: object) -> None:
        """Stop counting a connection. Unknown connections are ignored."""
        known = self._held.pop(connection, None)
        if known is not None:
            self.total -= known[0]

    def _shrink_to(self, target: int) -> None:
        # A connection's rank is what its client still holds when all larger connections of that client are gone.
        by_client: Counter[str] = Counter()
        ranks: dict[object, int] = {}
        for connection, (size, client, _) in sorted(self._held.items(), key=lambda item: item[1][0]):
            by_client[client] += size
            ranks[connection] = by_client[client]
        for connection in sorted(ranks, key=ranks.__getitem__, reverse=True):
            known = self._held.get(connection)
            if self.total > target and known is not None:
                self.release(connection)
                known[2]()
