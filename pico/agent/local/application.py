"""Connects an agent to a service inside its own process, or to an ASGI or WSGI application that it runs; see
:mod:`pico.agent.apps`.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable
from typing import cast
from weakref import WeakSet

from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectionRefusedError as ConnectionRefused
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IReactorFromThreads,
    IReactorSocket,
    IStreamClientEndpoint,
)
from zope.interface import implementer

from pico.agent.apps.worker import Worker
from pico.net.http.client import HTTPClientProtocol
from pico.net.http.transport import IStreamTransport
from pico.net.listening import adopt
from pico.net.waiters import Waiters


@implementer(IStreamClientEndpoint)
class ProgramPart:
    """A client endpoint for a service inside this program. Each connection is one end of a socket pair.

    :ivar name: the name of the service in messages.
    """

    def __init__(
        self, take: Callable[[socket.socket], object], *, reactor: IReactorSocket, name: str = "the program"
    ) -> None:
        """:param take: receives the service's end of each pair and must duplicate it. An ``OSError`` refuses the
        connection.
        """
        self._reactor = reactor
        self._take = take
        self.name = name

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        ours, theirs = socket.socketpair()
        with ours, theirs:
            try:
                self._take(theirs)
            except OSError:
                return fail(ConnectionRefused())
            client = protocolFactory.buildProtocol(UNIXAddress(None))
            assert client is not None  # the agent's factory refuses nothing
            adopt(self._reactor, ours, client)
        return succeed(client)

    def drain(self) -> None:
        """Do nothing, because requests in flight finish without help."""

    def stop(self) -> Deferred[None]:
        """Do nothing, because the connections close when the agent stops."""
        return succeed(None)


class LocalApplication(ProgramPart):
    """An application as the service of an endpoint. It can be replaced without losing a request."""

    def __init__(
        self,
        name: str,
        worker: Worker,
        *,
        reactor: IReactorSocket,
        on_end: Callable[[int], object] = lambda status: None,
    ) -> None:
        """:param worker: the worker that runs the application. It must be ready for connections.
        :param on_end: called with the exit status if the application exits before it is stopped.
        """
        super().__init__(self._pass_on, reactor=reactor, name=name)
        #: Transports, because compiled protocols have no weak references.
        self._connections: WeakSet[IStreamTransport] = WeakSet()
        self._on_end = on_end
        self._running: set[Worker] = set()
        self._stopped: Waiters[None] = Waiters()
        self._worker: Worker | None = worker
        self._watch(worker)

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return super().connect(protocolFactory).addCallback(self._remember)

    def _pass_on(self, connection: socket.socket) -> None:
        if self._worker is None:
            raise ConnectionRefusedError
        self._worker.take(connection)

    def _remember(self, client: IProtocol) -> IProtocol:
        if isinstance(client, HTTPClientProtocol):  # not a health check
            self._connections.add(client.transport)
        return client

    def replace(self, worker: Worker) -> None:
        """Send new requests to another worker, which must be ready. The old worker finishes its requests in flight."""
        self._finish()
        self._worker = worker
        self._watch(worker)

    def stop(self) -> Deferred[None]:
        """Stop the application once its connections are closed."""
        self._finish()
        return self._stopped.wait() if self._running else succeed(None)

    def _finish(self) -> None:
        worker = self._worker
        self._worker = None
        for connection in list(self._connections):
            client = getattr(connection, "protocol", None)
            if isinstance(client, HTTPClientProtocol):  # not upgraded meanwhile
                client.retire()
        self._connections.clear()
        if worker is not None:
            worker.finish()

    def _watch(self, worker: Worker) -> None:
        def wait() -> None:
            status = worker.wait()
            cast(IReactorFromThreads, self._reactor).callFromThread(self._ended, worker, status)

        self._running.add(worker)
        threading.Thread(target=wait, name="pico waits", daemon=True).start()

    def _ended(self, worker: Worker, status: int) -> None:
        self._running.discard(worker)
        if worker is self._worker:
            self._worker = None
            self._on_end(status)
        if not self._running:
            self._stopped.notify(None)
