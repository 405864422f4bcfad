"""Keeps the number of sockets below what ``select()`` accepts, which Twisted uses on Windows and macOS.

With one socket too many, every call of ``select()`` fails, and the program serves nothing any more. So connections
beyond the limit are refused. Other reactors have no such limit.
"""

from __future__ import annotations

import errno
import functools
import sys
from typing import Final

import attrs
from twisted.internet.defer import Deferred, fail
from twisted.internet.error import ConnectError
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IStreamClientEndpoint
from twisted.internet.selectreactor import SelectReactor
from zope.interface import implementer

#: FD_SETSIZE in CPython on each system.
SELECT_LIMIT: Final = 1024 if sys.platform == "darwin" else 512

#: Sockets that are left for tunnels, and for the agent's own ports.
RESERVE: Final = 48


class SocketLimit:
    """Counts the sockets of one reactor."""

    def __init__(self, reactor: SelectReactor, limit: int) -> None:
        self._reactor = reactor
        self._limit = limit
        self._connecting = 0
        #: The open transports. They are tracked here because the reactor does not list a socket while it is paused.
        self._transports: set[object] = set()

    def check(self, accepted: object = None) -> None:
        """Check that there is room for another socket.

        :param accepted: the transport of a client, which counts from now on.
        :raises OSError: there is no room.
        """
        self._transports.add(accepted)
        self._transports = {each for each in self._transports if getattr(each, "connected", False)}
        readers = self._reactor.getReaders()
        # An attempt may use one socket for IPv6 and one for IPv4.
        if len(self._transports.union(readers)) + 2 * self._connecting >= self._limit:
            raise OSError(
                errno.EMFILE,
                f"this system allows about {self._limit} connections for each process; start more processes, or use "
                "Linux",
            )

    def connect(self, endpoint: IStreamClientEndpoint, factory: IProtocolFactory) -> Deferred[IProtocol]:
        """Connect through ``endpoint`` and count the new socket, or fail with :class:`TooManySockets` if the reactor's
        socket limit is reached.
        """
        try:
            self.check()
        except OSError as error:
            return fail(TooManySockets(error.strerror))
        self._connecting += 1
        return endpoint.connect(factory).addBoth(self._attempt_ended)

    def _attempt_ended(self, result: IProtocol) -> IProtocol:
        self._connecting -= 1
        self._transports.add(getattr(result, "transport", None))
        return result


class TooManySockets(ConnectError):
    """No connection was attempted, because the process has as many sockets as it can handle."""

    def __init__(self, reason: str | None) -> None:
        super().__init__(string=reason)  # type: ignore[no-untyped-call]  # Twisted's

    def __str__(self) -> str:
        return str(self.args[0])


@implementer(IStreamClientEndpoint)
@attrs.frozen
class _LimitedEndpoint:
    _endpoint: IStreamClientEndpoint
    _limit: SocketLimit

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return self._limit.connect(self._endpoint, protocolFactory)


@functools.cache
def _limit_of(reactor: SelectReactor) -> SocketLimit:
    return SocketLimit(reactor, SELECT_LIMIT - RESERVE)


def limit_sockets(endpoint: IStreamClientEndpoint, reactor: object) -> IStreamClientEndpoint:
    """Return an endpoint that fails with :class:`TooManySockets` when its reactor can handle no more."""
    if not isinstance(reactor, SelectReactor):
        return endpoint
    return _LimitedEndpoint(endpoint, _limit_of(reactor))


def check_room(reactor: object, accepted: object = None) -> None:
    """Check that a reactor can handle another socket.

    :param accepted: the transport of a newly accepted client, which is counted from now on.
    :raises OSError: the socket limit has been reached.
    """
    if isinstance(reactor, SelectReactor):
        _limit_of(reactor).check(accepted)
