"""Counts what each endpoint's clients use. ``docs/fleet-events.md`` defines the amounts.

Only the node to which a client is connected counts, so a request that crosses two nodes is counted once. A request or
connection is added when it ends. What is still in progress is measured at each collection, and subtracted from the next
collection, so that long transfers need no work for each piece of data.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from pico.net.http.client import FailureKind
from pico.net.http.exchange import Exchange, Stage

#: Requests that ended like this count although they got no response, because the service has worked on them.
_UNANSWERED: Final = (FailureKind.CLIENT_GONE, FailureKind.TIMEOUT)


class _Amounts:
    __slots__ = ("bytes_in", "bytes_out", "connections", "requests")

    def __init__(self) -> None:
        self.requests = 0
        self.connections = 0
        self.bytes_in = 0
        self.bytes_out = 0


class UsageMeter:
    """The usage at this node since the last collection, by the endpoint's name including its tenant."""

    __slots__ = ("_amounts",)

    def __init__(self) -> None:
        self._amounts: dict[str, _Amounts] = {}

    def add_exchange(self, exchange: Exchange) -> None:
        """Count a request or an upgraded connection that has ended."""
        if exchange.response is not None:
            name = exchange.endpoint.name
            amounts = self._amounts.get(name) or self._of(name)
            if exchange.status == 101:
                amounts.connections += 1
            else:
                amounts.requests += 1
            amounts.bytes_in += exchange.bytes_in
            amounts.bytes_out += exchange.bytes_out
        elif exchange.attempts and exchange.failure in _UNANSWERED:
            amounts = self._of(exchange.endpoint.name)
            amounts.requests += 1
            amounts.bytes_in += exchange.bytes_in

    def add_stream(self, name: str, received: int, sent: int) -> None:
        """Count a TCP connection or UDP session that has ended."""
        amounts = self._of(name)
        amounts.connections += 1
        amounts.bytes_in += received
        amounts.bytes_out += sent

    def collect(
        self, exchanges: Iterable[Exchange], streams: Iterable[tuple[str, int, int]]
    ) -> dict[str, tuple[int, int, int, int]]:
        """Return the requests, connections, bytes in and bytes out of each endpoint since the last call.

        :param exchanges: the exchanges in progress.
        :param streams: the endpoint and the bytes so far of each open TCP connection and UDP session.
        """
        in_progress = UsageMeter()
        for exchange in exchanges:
            in_progress._add_progress(exchange)
        for name, received, sent in streams:
            in_progress.add_stream(name, received, sent)
        ended = self._amounts
        self._amounts = {}
        for name, part in in_progress._amounts.items():
            _add(ended.setdefault(name, _Amounts()), part, 1)
            _add(self._of(name), part, -1)
        found = {name: (each.requests, each.connections, each.bytes_in, each.bytes_out) for name, each in ended.items()}
        return {name: each for name, each in found.items() if any(each)}

    def _add_progress(self, exchange: Exchange) -> None:
        if exchange.stage is Stage.WAITING:
            self._of(exchange.endpoint.name).bytes_in += exchange.bytes_in
        elif exchange.stage is Stage.RESPONDING:
            self.add_exchange(exchange)
        elif exchange.stage is Stage.SWITCHED and exchange.splice is not None:
            received = exchange.splice.left.received
            sent = exchange.splice.right.received
            self.add_stream(exchange.endpoint.name, exchange.bytes_in + received, sent)

    def _of(self, name: str) -> _Amounts:
        amounts = self._amounts.get(name)
        if amounts is None:
            amounts = self._amounts[name] = _Amounts()
        return amounts


def _add(total: _Amounts, part: _Amounts, sign: int) -> None:
    total.requests += sign * part.requests
    total.connections += sign * part.connections
    total.bytes_in += sign * part.bytes_in
    total.bytes_out += sign * part.bytes_out
