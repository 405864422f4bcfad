"""Reports connections whose token has expired or is no longer accepted."""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import islice
from math import inf
from typing import Generic, TypeVar

import attrs

from pico.base.names import EndpointKey
from pico.errors import RequestError, TokenExpired, TokenOutdated
from pico.net.deadlines import Deadline, Deadlines
from pico.node.interfaces import Identity

#: The number of connections that are checked again in one reactor iteration. Each check may verify a signature.
MAX_CHECKS = 50

#: Seconds between checks of all connections: an issuer may have withdrawn a key.
CHECK_INTERVAL = 600.0

#: Seconds until the next attempt if the issuer's keys are not available.
RETRY_INTERVAL = 1.0

#: Seconds between comparisons of the wall clock with the reactor's clock. A forward jump of the wall clock is ignored
#: unless it is larger than this.
CLOCK_INTERVAL = 1.0

#: Seconds that a joined agent gets to replace a token that is outdated.
RENEWAL_TIMEOUT = 5.0

_Connection = TypeVar("_Connection")


def is_withdrawal(error: RequestError) -> bool:
    """Return whether the refusal of a token that was valid before ends the uploads that use the token.

    An upload may outlast a short-lived token, or continue while the keys of an issuer are not available.
    """
    return not isinstance(error, TokenExpired) and error.code != 503


class AuthorizedConnections(Generic[_Connection]):
    """Tracks the token that authorized each long-lived connection: an agent's tunnel, or a client's connection.

    A connection is tracked until :meth:`remove` is called, even after it was reported as expired or revoked.
    """

    def __init__(
        self,
        verify: Callable[[_Connection, Identity], Identity],
        on_expired: Callable[[_Connection], None],
        on_revoked: Callable[[_Connection, str], None],
        *,
        deadlines: Deadlines,
        time_of_day: Callable[[], float] = time.time,
        ask_to_renew: Callable[[_Connection], None] = lambda connection: None,
        on_outdated: Callable[[_Connection, bool], None] = lambda connection, outdated: None,
    ) -> None:
        """:param verify: verifies the credentials of a connection's identity again, like :meth:`IVerifier.verify`.
        :param on_expired: called with a connection whose token has expired.
        :param on_revoked: called with a connection that ``verify`` refuses, and the reason.
        :param time_of_day: returns the seconds since the epoch. Only this clock advances while the machine is
            suspended.
        :param ask_to_renew: called with the connection of a joined agent that should send a new token.
        :param on_outdated: called with such a connection when its present token stops being valid, or is valid again.
        """
        self._ask_to_renew = ask_to_renew
        self._on_outdated = on_outdated
        #: When each connection with an outdated token is closed, on the reactor's clock.
        self._renewing: dict[_Connection, float] = {}
        self._verify = verify
        self._changed = -inf
        self._on_expired = on_expired
        self._on_revoked = on_revoked
        self._clock = deadlines.clock
        self._deadlines = deadlines
        self._time_of_day = time_of_day
        self._connections: dict[_Connection, tuple[EndpointKey, Identity]] = {}
        #: When each connection's token expires, both as a deadline and in seconds since the epoch.
        self._ends: dict[_Connection, tuple[Deadline, float]] = {}
        #: The connections to check in the next reactor iteration, and the connections whose check is postponed because
        #: the issuer's keys are not available.
        self._unchecked: dict[_Connection, None] = {}
        self._postponed: dict[_Connection, None] = {}
        self._retry: Deadline = deadlines.watch(self._check_postponed)
        #: The timer for periodic checks. It and the next two attributes are in use only while a connection has a token.
        self._timer: Deadline | None = None
        self._next_check = 0.0
        self._ahead = 0.0

    def add(
        self,
        connection: _Connection,
        key: EndpointKey,
        identity: Identity,
        *,
        expires: bool = True,
        verified: float = inf,
    ) -> None:
        """Start tracking a connection that was authorized for the endpoint ``key``, or for no endpoint if the key
        has no name.

        :param expires: whether to report the connection when its token expires.
        :param verified: when the token was verified, on the reactor's clock, if that happened before this call. The
            token is checked again if :meth:`check_all` has been called since.
        """
        if verified <= self._changed:
            self._unchecked[connection] = None
            self._deadlines.call_soon(self._check_some)
        self._connections[connection] = (key, identity)
        if expires and identity.expires < inf:
            end = self._deadlines.watch(lambda: self._on_expired(connection))
            left = max(identity.expires - self._clock.seconds(), 0.001)
            end.set(left)
            self._ends[connection] = end, self._time_of_day() + left
        if identity.authorization and self._timer is None:
            self._timer = self._deadlines.watch(self._check_clocks)
            self._timer.set(CLOCK_INTERVAL)
            self._next_check = self._clock.seconds() + CHECK_INTERVAL
            self._ahead = self._time_of_day() - self._clock.seconds()

    def remove(self, connection: _Connection) -> None:
        """Forget a connection that has ended."""
        ended = self._connections.pop(connection, None)
        if ended is not None and ended[1].token is not None:
            ended[1].token.last_used = self._time_of_day()
        self._unchecked.pop(connection, None)
        self._postponed.pop(connection, None)
        self._renewing.pop(connection, None)
        if connection in self._ends:
            self._ends.pop(connection)[0].cancel()
        if self._timer is not None and not self._connections:
            self._timer.cancel()
            self._timer = None

    def renew(self, connection: _Connection, authorization: bytes) -> Identity | None:
        """Let a new token of the same joined agent authorize a connection. An invalid token changes nothing.

        :return: the new identity, if it authorizes the connection.
        """
        key, former = self._connections.get(connection, (None, None))
        if key is None or former is None or former.joined is None:
            return None
        try:
            found = self._verify(connection, attrs.evolve(former, authorization=authorization))
        except RequestError:
            return None
        if found.joined is None or found.subject != former.subject:
            return None
        has_lost_endpoint = key.endpoint and not found.may_use(key.endpoint)
        has_lost_ports = former.ports and not found.ports
        if has_lost_endpoint or has_lost_ports:
            self._on_revoked(connection, "endpoint not permitted")
            return None
        self._renewing.pop(connection, None)
        end, _ = self._ends.pop(connection, (None, 0.0))
        if end is not None:
            end.cancel()
        self.add(connection, key, found, expires=end is not None)
        return found

    def identities(self) -> list[Identity]:
        """Return the identity of each tracked connection."""
        return [identity for _, identity in self._connections.values()]

    def identity_of(self, connection: _Connection) -> Identity | None:
        """Return the identity of a connection, or ``None`` if the connection is not tracked."""
        found = self._connections.get(connection)
        return found[1] if found is not None else None

    def check_all(self) -> None:
        """Report the connections that are refused after a change, within a few reactor iterations."""
        self._changed = self._clock.seconds()
        self._check_all()

    def _check_clocks(self) -> None:
        """Run the periodic check if it is due, and adjust expiry deadlines if the wall clock has jumped forward."""
        assert self._timer is not None
        self._timer.set(CLOCK_INTERVAL)
        now = self._time_of_day()
        former = self._ahead
        self._ahead = now - self._clock.seconds()
        if self._ahead > former + CLOCK_INTERVAL:
            for end, expires in self._ends.values():
                end.set(max(expires - now, 0.001))
        if self._clock.seconds() >= self._next_check:
            self._check_all()

    def _check_all(self) -> None:
        self._next_check = self._clock.seconds() + CHECK_INTERVAL
        # Connections that are waiting keep their places, so that frequent changes cannot starve them.
        self._unchecked.update(dict.fromkeys(self._connections))
        self._postponed.clear()
        self._check_some()

    def _check_postponed(self) -> None:
        """Retry one batch of postponed checks, and schedule the rest if the issuer's keys are available again."""
        if self._check_first(self._postponed):
            self._unchecked.update(self._postponed)
            self._postponed.clear()
            self._check_some()

    def _check_some(self) -> None:
        self._check_first(self._unchecked)
        if self._unchecked:
            self._deadlines.call_soon(self._check_some)

    def _check_first(self, connections: dict[_Connection, None]) -> bool:
        """Check one batch of connections and remove the batch from ``connections``.

        :return: whether the issuer's keys were available for at least one of the connections.
        """
        available = False
        for connection in list(islice(connections, MAX_CHECKS)):
            # Closing one connection may have removed another.
            if connection in connections:
                del connections[connection]
                available = self._check(connection) or available
        return available

    def _check(self, connection: _Connection) -> bool:
        """Verify a connection's token again, and report the connection if the token is refused.

        :return: ``False`` if the check was postponed because the issuer's keys are not available.
        """
        key, identity = self._connections[connection]
        try:
            found = self._verify(connection, identity)
        except TokenExpired:
            self._shorten(connection, self._clock.seconds())
            return True
        except RequestError as error:
            is_temporary = error.code == 503 or (isinstance(error, TokenOutdated) and self._awaits_renewal(connection))
            if is_temporary:
                self._postponed[connection] = None
                self._retry.set(RETRY_INTERVAL)
                return error.code != 503
            reason = f"{error.reason}: {error.detail}" if error.detail else error.reason
        else:
            still_covers = found.tenant == key.tenant and (not key.endpoint or found.may_use(key.endpoint))
            if still_covers:
                self._shorten(connection, found.expires)
                if self._renewing.pop(connection, None) is not None:
                    self._on_outdated(connection, False)
                if found.joined is not None and found.joined.has_former_key:
                    self._ask_to_renew(connection)
                return True
            reason = "endpoint not permitted"
        self._on_revoked(connection, reason)
        return True

    def _shorten(self, connection: _Connection, expires: float) -> None:
        """Bring the end of a connection forward, if a setting has shortened its token's life.

        :param expires: on the reactor's clock.
        """
        left = max(expires - self._clock.seconds(), 0.001)
        end, former = self._ends.get(connection, (None, 0.0))
        if end is not None and self._time_of_day() + left < former - CLOCK_INTERVAL:
            end.set(left)
            self._ends[connection] = end, self._time_of_day() + left

    def _awaits_renewal(self, connection: _Connection) -> bool:
        """Ask for a new token unless that was done before, and return whether it may still arrive in time."""
        now = self._clock.seconds()
        if connection not in self._renewing:
            self._renewing[connection] = now + RENEWAL_TIMEOUT
            self._on_outdated(connection, True)
            self._ask_to_renew(connection)
        return now < self._renewing[connection]
