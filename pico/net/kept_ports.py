"""Keeps listening sockets open across a process replacement, by storing them in the parent process.

The new process inherits the same sockets. It accepts no connections until it is ready, and the previous process accepts
them until then. :mod:`pico.net.listening` uses this module for every port, so other modules need not know about it.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from errno import EADDRINUSE
from typing import Protocol

from twisted.internet import udp
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort
from zope.interface import implementer

from pico.net.addresses import port_of


class Port(Protocol):
    """The interface that Twisted's listening ports for TCP and UDP share.

    :ivar overlaps: whether to bind with ``SO_REUSEPORT``, because the process that this one replaces listens on an
        overlapping address.
    """

    interface: str
    port: int
    overlaps: bool

    def startListening(self) -> None: ...
    def stopListening(self) -> Deferred[None] | None: ...
    def startReading(self) -> None: ...
    def stopReading(self) -> None: ...
    def getHost(self) -> IAddress: ...
    def fileno(self) -> int: ...


#: The prefixes of the socket names that this module assigns.
_KINDS = ("tcp/", "udp/")


def is_kept(name: str) -> bool:
    """Return whether the name of an inherited socket shows that a previous Pico process has stored it."""
    return name.startswith(_KINDS)


#: Sends a notification with descriptors to the parent.
Notify = Callable[[Mapping[str, str], Sequence[int]], None]


def allow_overlap(made: socket.socket) -> None:
    """Set SO_REUSEPORT, so that the socket can bind an address that overlaps with that of the previous process."""
    if sys.platform != "win32":
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


class KeptPorts:
    """Opens the ports of a process, and shares their sockets with the parent."""

    def __init__(self, notify: Notify, inherited: Mapping[str, socket.socket], *, takes_over: bool) -> None:
        """:param inherited: the sockets of the previous process, by name.
        :param takes_over: whether to wait for :meth:`accept` before accepting connections on the inherited sockets.
        """
        self._notify = notify
        self._inherited = dict(inherited)
        self._takes_over = takes_over
        self._paused: list[Port] = []
        self._open: list[Port] = []
        #: The names of the ports that were opened during the takeover, by number.
        self._claimed: dict[int, set[str]] = {}
        self._own = {0}
        self._is_leaving = False

    def start(self, port: Port) -> IListeningPort:
        """Start listening, and reuse the previous process's socket if it has the same address.

        An ephemeral port (0) is not shared with the parent, nor is the port of the other protocol with the same number.

        :raises CannotListenError: the address is in use.
        """
        is_adopted = getattr(port, "_preexistingSocket", None) is not None
        if self._is_leaving:
            # The next process has them.
            return _KeptPort(port, lambda: None)
        if port.port in self._own and not is_adopted:
            port.startListening()
            self._own.add(port_of(port.getHost()))
            return _as_listening(port)
        kind = "udp" if _is_udp(port) else "tcp"
        # systemd allows no colon in a name.
        name = "" if is_adopted else f"{kind}/{port.interface.replace(':', '_')}/{port.port}"
        if name and any(_overlap(name, other) for other in self._claimed.get(port.port, ())):
            # The system would allow this during a takeover, but refuse it at the next start.
            raise CannotListenError(port.interface, port.port, OSError(EADDRINUSE, os.strerror(EADDRINUSE)))
        inherited = self._inherited.pop(name, None)
        # Any other address that is in use belongs to another program, and must be refused.
        is_new = bool(name) and inherited is None
        port.overlaps = self._takes_over and is_new and any(_overlap(name, other) for other in self._inherited)
        if inherited is not None:
            # As in Twisted's adoptStreamPort, which would make one of its own ports.
            port._preexistingSocket = inherited  # type: ignore[attr-defined]
        port.startListening()
        # Twisted would end the socket for all processes.
        port._shouldShutdown = False  # type: ignore[attr-defined]
        self._open.append(port)
        if name and self._takes_over:
            self._claimed.setdefault(port.port, set()).add(name)
        if is_new:
            self._notify({"FDSTORE": "1", "FDNAME": name}, [port.fileno()])
        elif self._takes_over:
            port.stopReading()
            self._paused.append(port)
        return _KeptPort(port, lambda: self._closed(port, name))

    def accept(self) -> None:
        """Start accepting on all sockets, and close the inherited sockets that no port of this process has claimed."""
        self._takes_over = False
        for port in self._paused:
            port.startReading()
        self._paused.clear()
        self._claimed.clear()
        for name, inherited in self._inherited.items():
            self._notify({"FDSTOREREMOVE": "1", "FDNAME": name}, [])
            inherited.close()
        self._inherited.clear()

    def leave(self) -> None:
        """Prepare for replacement: from now on, the parent keeps every socket, even if its port is closed here."""
        self._is_leaving = True

    async def retire(self) -> None:
        """Stop accepting, because another process has taken over. UDP ports stay open to send the last responses."""
        self.leave()
        stopping: list[Deferred[None]] = []
        for port in list(self._open):
            if _is_udp(port):
                port.stopReading()
            elif (stopped := port.stopListening()) is not None:
                stopping.append(stopped)
        await DeferredList(stopping, consumeErrors=True)

    def read_datagrams(self) -> None:
        """Receive datagrams again after :meth:`retire`, because the next process is about to end, too."""
        for port in self._open:
            if _is_udp(port):
                port.startReading()

    def _closed(self, port: Port, name: str) -> None:
        if port in self._open:
            self._claimed.get(port.port, set()).discard(name)
            self._open.remove(port)
            if name and not self._is_leaving:
                self._notify({"FDSTOREREMOVE": "1", "FDNAME": name}, [])


def _overlap(name: str, other: str) -> bool:
    """Whether two sockets with these names would compete for the same clients."""
    if name.rpartition("/")[2] != other.rpartition("/")[2]:
        return False
    (kind, host, _) = name.split("/")
    (other_kind, other_host, _) = other.split("/")
    hosts = {host, other_host}
    # "__" is "::", which includes IPv4.
    has_wildcard = "__" in hosts or ("0.0.0.0" in hosts and not any("_" in each for each in hosts))
    return kind == other_kind and (len(hosts) == 1 or has_wildcard)


def _is_udp(port: Port) -> bool:
    return isinstance(port, udp.Port)


def _as_listening(port: Port) -> IListeningPort:
    return port  # type: ignore[return-value]  # declared by Twisted


@implementer(IListeningPort)
class _KeptPort:
    """Wraps a listening port, and runs a callback when the port is stopped."""

    def __init__(self, port: Port, on_stop: Callable[[], None]) -> None:
        self._port = port
        self._on_stop = on_stop

    def startListening(self) -> None:
        """Required by the interface. The port listens already."""

    def stopListening(self) -> Deferred[None] | None:
        self._on_stop()
        return self._port.stopListening()

    def getHost(self) -> IAddress:
        return self._port.getHost()
