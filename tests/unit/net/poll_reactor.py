"""A reactor for real sockets that tests run turn by turn."""

from __future__ import annotations

import fcntl
import select
import socket
import struct
import termios
from typing import cast

from twisted.internet import tcp
from twisted.internet.interfaces import IReactorFDSet, IReadDescriptor, IWriteDescriptor
from twisted.internet.posixbase import _DisconnectSelectableMixin, _PollLikeMixin
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from zope.interface import implementer

from tests.mixin import Mixin
from tests.unit.testing.transports import Pair


@implementer(IReactorFDSet)
class PollReactor(Clock, _PollLikeMixin, _DisconnectSelectableMixin):
    """Twisted's own reactor code, run one turn at a time and with a simulated clock."""

    _POLL_IN = select.POLLIN
    _POLL_OUT = select.POLLOUT
    _POLL_DISCONNECTED = select.POLLHUP | select.POLLERR | select.POLLNVAL

    def __init__(self) -> None:
        super().__init__()
        self._reads: dict[int, IReadDescriptor] = {}
        self._writes: dict[int, IWriteDescriptor] = {}

    def addReader(self, reader: IReadDescriptor) -> None:  # noqa: N802
        self._reads[reader.fileno()] = reader

    def addWriter(self, writer: IWriteDescriptor) -> None:  # noqa: N802
        self._writes[writer.fileno()] = writer

    def removeReader(self, reader: IReadDescriptor) -> None:  # noqa: N802
        self._reads = {fd: each for fd, each in self._reads.items() if each is not reader}

    def removeWriter(self, writer: IWriteDescriptor) -> None:  # noqa: N802
        self._writes = {fd: each for fd, each in self._writes.items() if each is not writer}

    def removeAll(self) -> list[IReadDescriptor | IWriteDescriptor]:  # noqa: N802
        everything: list[IReadDescriptor | IWriteDescriptor] = [*self._reads.values(), *self._writes.values()]
        self._reads.clear()
        self._writes.clear()
        return everything

    def getReaders(self) -> list[IReadDescriptor]:  # noqa: N802
        return list(self._reads.values())

    def getWriters(self) -> list[IWriteDescriptor]:  # noqa: N802
        return list(self._writes.values())

    def turn(self, wait: int = 0) -> bool:
        """Run one turn, and return whether anything happened.

        :param wait: for how many milliseconds at most to wait for the kernel.
        """
        happened = any(call.getTime() <= self.seconds() for call in self.getDelayedCalls())
        self.advance(0)
        poller = select.poll()
        for fd in {*self._reads, *self._writes}:
            poller.register(
                fd,
                (select.POLLIN if fd in self._reads else 0) | (select.POLLOUT if fd in self._writes else 0),
            )
        for fd, event in poller.poll(wait):
            happened = True
            selectable = self._reads.get(fd) or self._writes.get(fd)
            if selectable is not None:
                self._doReadOrWrite(selectable, fd, event)
        return happened

    def settle(self, limit: int = 100_000) -> None:
        """Run turns until nothing happens."""
        for _ in range(limit):
            if not self.turn():
                return
        raise AssertionError(f"not at rest after {limit} turns")


def unread(sock: socket.socket) -> int:
    """Return how many sent bytes of this socket the other side has yet to take from the kernel, its end included."""
    size: int = struct.unpack("i", fcntl.ioctl(sock, termios.TIOCOUTQ, bytes(4)))[0]
    return size


class SocketPair:
    """Two transports on connected sockets, which tests advance."""

    def __init__(
        self, kind: type[tcp.Server], sockets: tuple[socket.socket, socket.socket], left: Protocol, right: Protocol
    ) -> None:
        self.reactor = PollReactor()
        self.sockets = sockets
        # No port has accepted them.
        self.left, self.right = (
            kind(each, protocol, ("192.0.2.1", 4000), cast(tcp.Port, None), number, self.reactor)
            for number, (each, protocol) in enumerate(zip(sockets, (left, right), strict=True))
        )
        left.makeConnection(self.left)
        right.makeConnection(self.right)

    def pump(self) -> None:
        """Run until nothing happens, and nothing is on its way to a side that reads."""
        self.reactor.settle()
        for _ in range(10_000):
            if not self._is_under_way():
                return
            if self.reactor.turn(wait=1):
                self.reactor.settle()
        raise AssertionError("the kernel keeps what was sent")

    def _is_under_way(self) -> bool:
        # On a busy machine the kernel passes bytes on later, even between two sockets of one process.
        reading = {descriptor.fileno() for descriptor in self.reactor.getReaders()}
        return any(
            reader.fileno() in reading and (writer.fileno() < 0 or unread(writer) > 0)
            for writer, reader in (self.sockets, self.sockets[::-1])
        )

    def close(self) -> None:
        for each in self.sockets:
            each.close()


class OnSockets(Mixin):
    """Runs tests for all transports on sockets with small buffers."""

    kind: type[tcp.Server]

    def make_sockets(self) -> tuple[socket.socket, socket.socket]:
        sockets = socket.socketpair()
        for each in sockets:
            each.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        return sockets

    def make_pair(self, left: Protocol, right: Protocol) -> Pair:
        pair = SocketPair(self.kind, self.make_sockets(), left, right)
        self.addCleanup(pair.close)
        return pair
