"""Aborts uploads, long responses and upgraded connections when the permission that admitted their request ends."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.exchange import Exchange

#: Seconds between checks of all exchanges in progress.
CHECK_INTERVAL: Final = 5.0

P = TypeVar("P")


class OpenExchanges(dict[Exchange, P]):
    """The exchanges in progress, each with the permission that it depends on, such as a visit or a login session.

    The owner removes an exchange when it has finished. No timer runs while the table is empty.
    """

    def __init__(self, deadlines: Deadlines, must_abort: Callable[[Exchange, P], bool]) -> None:
        """:param must_abort: returns whether the permission of an exchange has ended, and logs the reason if it has."""
        super().__init__()
        self._must_abort = must_abort
        self._timer: Deadline = deadlines.watch(self._check_regularly)
        self._timer_runs = False

    def add(self, exchange: Exchange, permission: P) -> None:
        """Start checking periodically whether the permission that admitted a request is still valid, until the request
        is removed from this table.
        """
        self[exchange] = permission
        if not self._timer_runs:
            self._timer_runs = True
            self._timer.set(CHECK_INTERVAL)

    def check(self) -> None:
        """Abort the uploads, responses and upgraded connections whose permission has ended."""
        for exchange, permission in list(self.items()):
            if exchange.in_transit and self._must_abort(exchange, permission):
                exchange.server.abort()
                # After a reload, the owner may no longer be told that the exchange has finished.
                self.pop(exchange, None)

    def close(self) -> None:
        """Cancel the timer that periodically checks the permissions of open requests."""
        self._timer.cancel()

    def _check_regularly(self) -> None:
        self.check()
        self._timer_runs = bool(self)
        if self._timer_runs:
            self._timer.set(CHECK_INTERVAL)
