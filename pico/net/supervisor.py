"""Takes sockets from the supervisor that started this process, and reports the process's state to it.

The protocols are systemd's: socket activation (sd_listen_fds(3)) and notifications (sd_notify(3),
sd_watchdog_enabled(3)). Other supervisors use them too. They have no effect without their environment variables.
"""

from __future__ import annotations

import os
import socket
import stat
from collections.abc import Callable, Collection, Sequence

from twisted.application.service import Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from pico.base.systemd import InheritedDescriptor, message_of, notification_socket, socket_address
from pico.errors import ListenError
from pico.net.waiters import background

#: Seconds between checks for a new status, while running and while stopping.
STATUS_INTERVAL = 5.0

STOPPING_INTERVAL = 0.5

#: Seconds to wait for room in the supervisor's queue, for notifications that are sent only once.
_SEND_TIMEOUT = 1.0


def inherited_sockets(
    descriptors: Sequence[InheritedDescriptor], known: Collection[str]
) -> dict[str, list[socket.socket]]:
    """Turn inherited descriptors into sockets, by name. Several may share a name.

    :param known: the valid names.
    :raises ListenError: a name is unknown, or a descriptor is not a listening TCP socket. All sockets are closed then.
    """
    taken: dict[str, list[socket.socket]] = {}
    try:
        for descriptor in descriptors:
            if descriptor.name not in known:
                raise ListenError(
                    f'unknown name "{descriptor.name}" of an inherited socket: '
                    f"FileDescriptorName= must be one of {', '.join(known)}"
                )
            taken.setdefault(descriptor.name, []).append(_listening_socket(descriptor))
    except ListenError:
        for sockets in taken.values():
            for each in sockets:
                each.close()
        raise
    return taken


def _listening_socket(descriptor: InheritedDescriptor) -> socket.socket:
    what = f'the inherited descriptor {descriptor.number} ("{descriptor.name}")'
    try:
        if not stat.S_ISSOCK(os.fstat(descriptor.number).st_mode):
            raise ListenError(f"{what} is not a socket")
        made = socket.socket(fileno=descriptor.number)
    except OSError as error:
        raise ListenError(f"{what} cannot be used: {error.strerror}") from error
    if made.type != socket.SOCK_STREAM or made.family not in (socket.AF_INET, socket.AF_INET6):
        made.close()
        raise ListenError(f"{what} is not a TCP socket: set ListenStream= to a port")
    if not made.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
        made.close()
        raise ListenError(f"{what} does not listen: set Accept=no")
    made.set_inheritable(False)
    made.setblocking(False)
    return made


def take_socket(descriptor: InheritedDescriptor) -> socket.socket:
    """Wrap an inherited file descriptor in a non-blocking socket object."""
    made = socket.socket(fileno=descriptor.number)
    made.set_inheritable(False)
    made.setblocking(False)
    return made


class SupervisorSocket:
    """Sends sd_notify(3) messages to the supervisor. Only the first failure is logged."""

    _log = Logger(namespace="systemd")

    def __init__(self, address: str) -> None:
        self._address = socket_address(address)
        self._socket = notification_socket()
        self._failed = False

    def send(self, *, timeout: float = 0.0, **fields: str) -> None:
        """Send a notification.

        :param timeout: seconds to block the process until the receiver's queue has room.
        """
        self._socket.settimeout(timeout)
        try:
            self._socket.sendto(message_of(fields), self._address)
        except OSError as error:
            if not self._failed:
                self._log.warn("cannot notify the supervisor: {error}", error=error)
            self._failed = True

    def close(self) -> None:
        self._socket.close()


class Supervised(Service):
    """Runs a service and notifies the supervisor: READY=1 and STOPPING=1 once, STATUS= whenever it has changed, and
    WATCHDOG=1 twice per interval.
    """

    _log = Logger(namespace="systemd")

    def __init__(
        self,
        service: Service,
        notifier: SupervisorSocket,
        *,
        clock: IReactorTime,
        status: Callable[[], str],
        when_ready: Callable[[], Deferred[None]],
        watchdog: float = 0.0,
    ) -> None:
        """:param status: returns the current status as one line.
        :param when_ready: called once after the start. READY=1 is sent when its Deferred fires.
        :param watchdog: the supervisor's watchdog timeout in seconds; 0 for none.
        """
        self._service = service
        self._notifier = notifier
        self._clock = clock
        self._status = status
        self._when_ready = when_ready
        self._watchdog = watchdog
        self._last_status = ""
        self._watchdog_loop = self._loop(lambda: notifier.send(WATCHDOG="1"))
        self._status_loop = self._loop(self._send_status)

    def privilegedStartService(self) -> None:
        self._service.privilegedStartService()

    def startService(self) -> None:
        Service.startService(self)
        self._service.startService()
        # After READY=1 the supervisor may send a signal at once, so the reactor must be running.
        self._clock.callLater(0, self._begin)

    def stopService(self) -> Deferred[object]:
        Service.stopService(self)
        self._notifier.send(timeout=_SEND_TIMEOUT, STOPPING="1")
        stopping: Deferred[object] = maybeDeferred(self._service.stopService)
        if self._status_loop.running:
            self._status_loop.stop()
            self._start(self._status_loop, STOPPING_INTERVAL)
        return stopping.addBoth(self._ended)

    def _begin(self) -> None:
        if not self.running:
            return
        if self._watchdog:
            self._start(self._watchdog_loop, self._watchdog / 2)
        self._start(self._status_loop, STATUS_INTERVAL)
        background(self._when_ready().addCallback(self._ready), self._log, "notifying the supervisor")

    def _ready(self, _: None) -> None:
        if self.running:
            self._last_status = self._status()
            self._notifier.send(timeout=_SEND_TIMEOUT, READY="1", STATUS=self._last_status)

    def _send_status(self) -> None:
        status = self._status()
        if status != self._last_status:
            self._last_status = status
            self._notifier.send(STATUS=status)

    def _ended(self, result: object) -> object:
        for loop in (self._watchdog_loop, self._status_loop):
            if loop.running:
                loop.stop()
        self._notifier.close()
        return result

    def _loop(self, call: Callable[[], None]) -> LoopingCall:
        loop = LoopingCall(call)
        loop.clock = self._clock
        return loop

    def _start(self, loop: LoopingCall, interval: float) -> None:
        background(loop.start(interval), self._log, "notifying the supervisor")
