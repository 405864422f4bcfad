"""Limits the request rate of each client, and the memory for request bodies that wait to be authenticated."""

from __future__ import annotations

from collections.abc import Callable
from math import ceil
from typing import Final

from pico.access.authenticators.password_check import MAX_CLIENTS
from pico.base.bounded import BoundedDict
from pico.net.addresses import network_of

#: The tolerance for rounding errors, as a fraction of the interval between two requests.
_ROUNDING: Final = 0.001


#: The total bytes of request bodies that are buffered before their senders are authenticated.
MAX_HELD: Final = 100 * 1_048_576


class HeldBodies:
    """Limits the total size of the request bodies that wait to be authenticated.

    When the limit is exceeded, the oldest request is refused, because the bodies of legitimate clients arrive quickly.
    """

    def __init__(self, limit: int = MAX_HELD) -> None:
        self._held: dict[object, tuple[int, Callable[[], None]]] = {}
        self._left = limit

    def hold(self, request: object, size: int, give_up: Callable[[], None]) -> None:
        """Account for a body that has begun to arrive, or has grown.

        :param size: the number of bytes that have arrived so far.
        :param give_up: called to refuse the request if its body is evicted.
        """
        before, _ = self._held.get(request, (0, None))
        self._held[request] = size, give_up
        self._left += before - size
        while self._left < 0:
            oldest = next(iter(self._held))
            refuse = self._held[oldest][1]
            self.release(oldest)
            refuse()

    def release(self, request: object) -> None:
        """Stop accounting for a request's body. Unknown requests are ignored."""
        size, _ = self._held.pop(request, (0, None))
        self._left += size


class RequestRate:
    """A rate limit for each client, which allows a burst of ``number`` requests, and ``number`` more every
    ``seconds``.
    """

    def __init__(self, number: int, seconds: int, max_clients: int = MAX_CLIENTS) -> None:
        """:param max_clients: how many clients to track. The client that has been idle for longest is evicted first."""
        self._seconds = seconds
        self._interval = seconds / number
        #: For each client, when its latest request would have arrived if its requests had been spread evenly.
        self._due: BoundedDict[str, float] = BoundedDict(max_clients)

    def begin(self, client: str, now: float) -> int:
        """Count a request, unless it exceeds the limit.

        :param client: the client's IP address; empty to count all clients together.
        :return: the seconds that the client has to wait; 0 if the request is allowed.
        """
        network = network_of(client)
        due = max(self._due.get(network, now), now) + self._interval
        early = due - now - self._seconds
        if early > self._interval * _ROUNDING:
            return ceil(early)
        self._due.put(network, due)
        return 0
