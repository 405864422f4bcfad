"""Connects to a service that listens on a Unix socket."""

from __future__ import annotations

import errno
import socket
from typing import Final

import attrs
from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError as ConnectRefused
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorSocket, IReactorTime, IStreamClientEndpoint
from twisted.internet.task import deferLater
from zope.interface import implementer

from pico.net.listening import adopt

#: Seconds between attempts while the service's backlog is full. The system does not report when there is room again.
_RETRY_INTERVAL: Final = 0.02


def unix_socket() -> socket.socket:
    """Create a Unix stream socket.

    :raises OSError: the system has none.
    """
    family: int | None = getattr(socket, "AF_UNIX", None)
    if family is None:
        raise OSError(errno.EAFNOSUPPORT, "Unix sockets need Linux or macOS")
    return socket.socket(family)


@implementer(IStreamClientEndpoint)
@attrs.frozen
class UnixEndpoint:
    """A client endpoint for a Unix socket, whose connections use the same transport as TCP connections."""

    _reactor: IReactorSocket
    _clock: IReactorTime
    _path: str
    _timeout: float

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        deadline = self._clock.seconds() + self._timeout
        while (protocol := self._attempt(factory)) is None:
            if self._clock.seconds() >= deadline:
                raise ConnectTimeout
            await deferLater(self._clock, _RETRY_INTERVAL)
        return protocol

    def _attempt(self, factory: IProtocolFactory) -> IProtocol | None:
        """Connect without waiting. Return ``None`` if the backlog is full."""
        address = UNIXAddress(self._path)
        with unix_socket() as connection:
            connection.setblocking(False)
            try:
                connection.connect(self._path)
            except BlockingIOError:
                return None
            except ConnectionRefusedError:
                raise ConnectRefused from None
            protocol = factory.buildProtocol(address)
            assert protocol is not None  # The agent's factories refuse nothing.
            adopt(self._reactor, connection, protocol)
        return protocol
