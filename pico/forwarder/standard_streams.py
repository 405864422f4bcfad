"""Joins standard input and output to a connection through a node, as ``ProxyCommand`` of SSH expects."""

from __future__ import annotations

from collections.abc import Callable
from typing import cast

from twisted.application.service import Service
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorFDSet
from twisted.internet.stdio import StandardIO
from twisted.python.failure import Failure

from pico.dialing.client_endpoint import ClientEndpoint
from pico.errors import PicoError
from pico.forwarder.ports import describe_cut
from pico.net.splice import Splice, SpliceEnd
from pico.net.waiters import SingleProtocolFactory


class StandardStreams(Service):
    """A Twisted service that connects standard input and output to the TCP service of an endpoint."""

    def __init__(
        self, service: ClientEndpoint, reactor: IReactorFDSet, ended: Callable[[PicoError | None], object]
    ) -> None:
        """:param ended: called once: with ``None`` when both directions have closed, or with the error if connecting
        fails or the connection is cut.
        """
        self._ended = ended
        self._reactor = reactor
        self._service = service
        self._cut: PicoError | None = None
        self._splice = Splice(lambda received, sent: self._end(self._cut), self._broken)

    def startService(self) -> None:
        Service.startService(self)
        factory = cast(IProtocolFactory, SingleProtocolFactory(cast(IProtocol, self._splice.right)))
        self._service.connect(factory).addCallbacks(self._connected, self._failed)

    def stopService(self) -> None:
        Service.stopService(self)
        self._ended = lambda _: None
        self._splice.abort()

    def _connected(self, _: IProtocol) -> None:
        # Twisted's class has no types.
        _Streams(cast(IProtocol, self._splice.left), reactor=self._reactor)  # type: ignore[no-untyped-call]

    def _failed(self, reason: Failure) -> None:
        name = self._service.name
        self._end(PicoError(f"{name}: {reason.getErrorMessage()}"))

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        if end is self._splice.right:
            self._cut = PicoError(f"{self._service.name}: {describe_cut(reason)}")
        return False

    def _end(self, error: PicoError | None) -> None:
        ended = self._ended
        self._ended = lambda _: None
        ended(error)


class _Streams(StandardIO):
    """Standard input and output as a transport that behaves like a TCP connection."""

    def loseConnection(self) -> None:
        if self._writer is None:  # type: ignore[attr-defined]  # Twisted's class has no types
            self.abortConnection()
        else:
            StandardIO.loseConnection(self)

    def abortConnection(self) -> None:
        self._lose(Failure(ConnectionDone()))

    def childConnectionLost(self, fd: str, reason: Failure) -> None:  # noqa: N802 - Twisted's name
        """Handle the end of standard input or output. If the output was closed, drop the whole connection."""
        if fd == "write" and reason.check(ConnectionLost):
            self._lose(reason)
        else:
            super().childConnectionLost(fd, reason)  # type: ignore[misc]  # as above

    def _lose(self, reason: Failure) -> None:
        if not self.disconnected:
            self.connectionLost(reason)  # type: ignore[attr-defined]  # as above
