"""Carries the tunnels of all endpoints of a joined agent over one connection, or one for each of several nodes.

The shared connections are control tunnels, which an ordinary :class:`~pico.dialing.listener.Listener` keeps connected
while any endpoint is served. An endpoint's listener dials through a :class:`SharingDialer`, which registers the
endpoint on a shared connection, or else opens a separate tunnel. Separate tunnels are used in three cases:

- The nodes refuse a shared connection, for example because they are too old. If only some of them are, an endpoint with
  several tunnels uses separate ones to reach as many nodes as before.
- Attempts to connect keep failing, but a separate tunnel works. Only one endpoint tries that after each failure, so
  that nodes which return from an outage do not get a handshake for each endpoint.
- Shared connections are established, but keep breaking. Sharing then pauses for an hour.
"""

from __future__ import annotations

import enum
import random
from collections.abc import Callable, Collection, Sequence
from math import inf
from typing import Any, Final, cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.dialing.core import RefusalDelays
from pico.dialing.dialer import RoundRobinDialer, Tunnel, TunnelDialer, TunnelUser
from pico.dialing.listener import Listener
from pico.dialing.token import RenewingToken
from pico.net.waiters import Waiters
from pico.tunnel.handshake import DialError
from pico.tunnel.registration import MAX_REGISTRATIONS, Registration
from pico.tunnel.session import TunnelSession
from pico.wire.backoff import is_permanent
from pico.wire.fleet import SHARED

_log: Final = Logger(namespace="client")

#: A connection that is lost within this many seconds counts as a failure of sharing.
_STEADY: Final = 30.0

#: After this many failures in a row, the endpoints get tunnels of their own for this many seconds.
_MAX_FAILURES: Final = 4
_PAUSE: Final = 3600.0

#: The statuses of an attempt at a node that does not share connections.
_TOO_OLD: Final = (404, 501)


class _Separate(enum.Enum):
    """What is known about separate tunnels since the last shared connection was established."""

    UNTRIED = "no endpoint has a reason to try one"
    WORTH_TRYING = "the next endpoint should try one"
    WORKING = "one has connected"
    REPORTED = "one has connected, and the log says why the endpoints do not share"


class SharedTunnels:
    """Keeps the shared connections of one agent open, and chooses the connection for each tunnel of an endpoint.

    A :class:`Listener` does the reconnecting. It dials through this object and reports to it, so that this object sees
    every attempt and every loss, and can decide when to fall back to separate tunnels.
    """

    def __init__(
        self, nodes: Sequence[TunnelDialer], *, connections: int, refusals: RefusalDelays, rng: random.Random
    ) -> None:
        """:param nodes: one dialer for each node's address, which asks that node for a shared connection."""
        self.clock = nodes[0].clock
        self.connections = connections
        #: How many shared connections have been established so far.
        self.established = 0
        self._nodes = RoundRobinDialer(nodes, rng.randrange(len(nodes)), on_error=self._node_failed)
        #: Whether a node has refused to share since enough other nodes last did.
        self._has_old_node = False
        self._refusals = refusals
        self._rng = rng
        self._listener: Listener | None = None
        #: The listeners of the endpoints that are served, or that still finish their requests.
        self._endpoints: dict[Listener, None] = {}
        #: Reports each attempt to connect, with its error.
        self._attempted: Waiters[DialError | None] = Waiters()
        self._error: DialError | None = None
        #: The attempts to connect that have failed in a row, and the connections that have broken early in a row.
        self._failed_attempts = 0
        self._failures = 0
        self._separate = _Separate.UNTRIED
        self._connected_at = -inf
        self._resuming: IDelayedCall | None = None

    # For the endpoints

    def add(self, endpoint: Listener) -> None:
        self._endpoints[endpoint] = None
        if self._resuming is None:
            self._start()

    def remove(self, endpoint: Listener) -> Deferred[None]:
        """Forget an endpoint whose last tunnel has closed. After the last endpoint, close the shared connections."""
        self._endpoints.pop(endpoint, None)
        if self._endpoints:
            return succeed(None)
        if self._resuming is not None:
            self._resuming.cancel()
            self._resuming = None
        return self._stop(0.0)

    async def choose(self, used: Callable[[TunnelSession], int]) -> Tunnel | None:
        """Return the shared connection for a new tunnel; ``None`` if the endpoint needs a connection of its own.

        :param used: returns the number of the endpoint's tunnels on a connection.
        :raises DialError: no node can be reached.
        """
        if self._should_await_attempt(used):
            await self._await_attempt()
        usable = [each for each in self._usable() if each.session.groups < MAX_REGISTRATIONS]
        reached = {each.node for each in usable if used(each.session)}
        if self._has_old_node and all(each.node in reached for each in usable):
            return None  # The endpoint is looking for a further node, which may be an old one.
        return min(usable, key=lambda each: used(each.session), default=None)

    def _should_await_attempt(self, used: Callable[[TunnelSession], int]) -> bool:
        """Return whether the next attempt to connect may bring a better connection for the endpoint's tunnel."""
        usable = self._usable()
        if self._listener is None or len(usable) >= self.connections:
            return False
        if any(not used(each.session) for each in usable):
            return False
        if self._error is None:
            return True
        return not usable and not self._only_sharing_fails

    async def _await_attempt(self) -> None:
        """:raises DialError: the attempt has failed, and a separate tunnel would probably fail too."""
        error = await self._attempted.wait()
        if error is None or self._usable():
            return
        if self._separate is _Separate.WORTH_TRYING:
            self._separate = _Separate.UNTRIED  # This endpoint tries a separate tunnel, and the others do not.
        elif not self._only_sharing_fails:
            raise DialError(str(error), error.status, error.retry_after)

    def registration_failed(self, connection: Tunnel, error: DialError) -> None:
        if error.status is None and connection in self._usable():
            self._count_failure(str(error))

    def separate_connected(self, tunnel: Tunnel, established: int) -> None:
        """Note that a separate tunnel works, and try a shared connection soon if the tunnel's node offers that.

        :param established: the value of :attr:`established` when the attempt began.
        """
        if established != self.established:
            self.clock.callLater(0, self._move_endpoints)
        if self._listener is None or self._usable():
            return
        if self._separate is not _Separate.REPORTED:
            self._separate = _Separate.WORKING
        if SHARED in tunnel.capabilities:
            self._listener.replace()

    @property
    def _only_sharing_fails(self) -> bool:
        """Whether separate tunnels may work although the latest attempt to open a shared connection has failed.

        That is so if a node has responded with a refusal, or if a separate tunnel has connected since.
        """
        error = self._error
        if error is None:
            return False
        separate_works = self._separate in (_Separate.WORKING, _Separate.REPORTED)
        return self._has_old_node or separate_works or is_permanent(error.status) or error.status == 429

    def _usable(self) -> list[Tunnel]:
        tunnels = self._listener.tunnels if self._listener is not None else []
        return [each for each in tunnels if each.session.open and not each.session.peer_leaves]

    # Starting and stopping

    def _start(self) -> None:
        self._resuming = None
        if self._listener is None:
            self._error = None
            self._failures = 0
            self._listener = Listener(
                "",
                dialer=self,
                clock=self.clock,
                on_stream=lambda stream: stream.abortConnection(),
                watcher=self,
                rng=self._rng,
                connections=self.connections,
                refusals=self._refusals,
            )
            self._listener.start()

    def _stop(self, grace: float) -> Deferred[None]:
        listener = self._listener
        self._listener = None
        if listener is None:
            return succeed(None)
        return listener.stop(grace).addCallback(lambda _: listener.close())

    def _count_failure(self, reason: str) -> None:
        self._failures += 1
        if self._failures < _MAX_FAILURES or self._listener is None:
            return
        _log.warn(
            "the shared connection keeps failing ({reason}); each service gets its own connection for an hour",
            reason=reason,
        )
        self._resuming = self.clock.callLater(_PAUSE, self._start)
        self._stop(inf)
        self._move_endpoints()

    def _move_endpoints(self) -> None:
        """Let the tunnels that are missing, or are not where they belong, be dialled now."""
        self._attempted.notify(None)
        current = [each.session for each in self._usable()]
        nodes = {each.node for each in self._usable()}

        def stays(tunnel: Tunnel) -> bool:
            if isinstance(tunnel.session, Registration):
                return tunnel.session.connection in current
            return tunnel.node not in nodes and len(nodes) < self.connections

        for endpoint in list(self._endpoints):
            endpoint.redial(stays)

    # TunnelDialer and Watcher

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        return self._nodes.dial(endpoint, user).addErrback(self._failed)

    def tokens(self) -> Collection[RenewingToken]:
        return self._nodes.tokens()

    def _node_failed(self, error: DialError) -> None:
        """Let the endpoints use an old node at once, because the attempt at another node may take long to fail."""
        if error.status in _TOO_OLD:
            self._has_old_node = True
            self._error = error
            self.clock.callLater(0, self._attempted.notify, error)

    def _failed(self, failure: Failure) -> Failure:
        error = failure.value
        if isinstance(error, DialError):
            self._error = error
            self._count_failed_attempt(error)
            # The listener has to see the failure first, because an endpoint's watcher may stop it.
            self.clock.callLater(0, self._attempted.notify, error)
        return failure

    def _count_failed_attempt(self, error: DialError) -> None:
        self._failed_attempts += 1
        if self._separate is _Separate.WORKING:
            self._separate = _Separate.REPORTED
            if self._has_old_node:
                _log.info(
                    "each service gets its own connection, because a node is too old to share one, or is set not to"
                )
            else:
                _log.warn(
                    "each service gets its own connection, because a shared one fails: {reason}", reason=str(error)
                )
        elif self._separate is _Separate.UNTRIED and self._failed_attempts >= _MAX_FAILURES:
            self._separate = _Separate.WORTH_TRYING

    def connected(self, endpoint: str, tunnel: Tunnel) -> None:
        if self._separate is _Separate.REPORTED:
            _log.info("the services share a connection again")
        if len({each.node for each in self._usable()}) >= self.connections:
            self._has_old_node = False
        self.established += 1
        self._error = None
        self._failed_attempts = 0
        self._separate = _Separate.UNTRIED
        self._connected_at = self.clock.seconds()
        self._move_endpoints()

    def refused(self, endpoint: str, reason: str) -> None:
        """Do nothing, because the endpoints report their own refusals."""

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        connected_at = self._connected_at
        self._connected_at = -inf
        if self.clock.seconds() < connected_at + _STEADY:
            self._count_failure(reason)
        elif connected_at > -inf:
            self._failures = 0


class SharingDialer:
    """Connects the tunnels of one endpoint, over the shared connections if possible."""

    def __init__(self, shared: SharedTunnels, separate: TunnelDialer, over: Callable[[Tunnel], TunnelDialer]) -> None:
        """:param over: returns a dialer that registers the endpoint on a shared connection."""
        self.clock = separate.clock
        self._shared = shared
        self._separate = separate
        self._over = over
        #: The endpoint's registrations, and the connection of each attempt that is in progress.
        self._registrations: list[Registration] = []
        self._attempts: list[TunnelSession] = []

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        return Deferred.fromCoroutine(self._dial(endpoint, user))

    def tokens(self) -> Collection[RenewingToken]:
        return self._separate.tokens()

    def _count_on(self, connection: TunnelSession) -> int:
        self._registrations = [each for each in self._registrations if each.open and not each.going_away]
        return self._attempts.count(connection) + sum(each.connection is connection for each in self._registrations)

    async def _dial(self, endpoint: str, user: TunnelUser) -> Tunnel:
        connection = await self._shared.choose(self._count_on)
        if connection is None:
            established = self._shared.established
            tunnel = await self._separate.dial(endpoint, user)
            self._shared.separate_connected(tunnel, established)
            return tunnel
        self._attempts.append(connection.session)
        try:
            tunnel = await self._over(connection).dial(endpoint, user)
        except DialError as error:
            self._shared.registration_failed(connection, error)
            raise
        finally:
            self._attempts.remove(connection.session)
        self._registrations.append(cast(Registration, tunnel.session))
        return tunnel


class SharingListener(Listener):
    """The listener of an endpoint, which keeps the shared connections open while it has tunnels."""

    def __init__(self, shared: SharedTunnels, endpoint: str, **arguments: Any) -> None:
        super().__init__(endpoint, **arguments)
        self._shared = shared

    def start(self) -> None:
        self._shared.add(self)
        super().start()

    def stop(self, grace: float) -> Deferred[None]:
        return super().stop(grace).addCallback(lambda _: self._shared.remove(self))
