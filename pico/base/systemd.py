"""systemd's protocols for services: sd_listen_fds(3), sd_notify(3) and sd_watchdog_enabled(3)."""

from __future__ import annotations

import array
import errno
import socket
import sys
from collections.abc import Mapping, MutableMapping, Sequence

import attrs

from pico.errors import ListenError

_VARIABLES = (
    "NOTIFY_SOCKET",
    "WATCHDOG_USEC",
    "WATCHDOG_PID",
    "LISTEN_FDS",
    "LISTEN_PID",
    "LISTEN_FDNAMES",
)

#: The first inherited file descriptor (SD_LISTEN_FDS_START).
FIRST = 3


@attrs.frozen
class InheritedDescriptor:
    """An inherited file descriptor.

    :ivar name: ``FileDescriptorName=`` of its socket unit.
    """

    name: str
    number: int


@attrs.frozen
class Supervision:
    """Where and how often systemd expects sd_notify(3) messages from this process.

    :ivar address: the path of a socket, or an abstract name after ``@``; empty for no notifications.
    :ivar watchdog: seconds after which systemd considers a silent service dead; 0 for no limit.
    """

    address: str = ""
    watchdog: float = 0.0


def take_variables(environ: MutableMapping[str, str]) -> dict[str, str]:
    """Remove systemd's variables from the environment and return them, so that child processes do not inherit them."""
    return {name: environ.pop(name) for name in _VARIABLES if name in environ}


def parse_supervision(variables: Mapping[str, str], pid: int) -> Supervision:
    """Parse the notification address and watchdog timeout from systemd's environment variables.

    :param pid: the ID of this process. A watchdog that is meant for another process is ignored.
    """
    address = variables.get("NOTIFY_SOCKET", "")
    usec = variables.get("WATCHDOG_USEC", "")
    is_ours = variables.get("WATCHDOG_PID", str(pid)) == str(pid)
    return Supervision(address, int(usec) / 1e6 if address and is_ours and _is_number(usec) else 0.0)


def parse_descriptors(variables: Mapping[str, str], pid: int) -> Sequence[InheritedDescriptor]:
    """Return the sockets that systemd has passed (sd_listen_fds(3))."""
    count = variables.get("LISTEN_FDS")
    if count is None or variables.get("LISTEN_PID") != str(pid):
        return ()
    if not _is_number(count):
        raise ListenError(f"LISTEN_FDS={count} is not a number of sockets")
    names = variables["LISTEN_FDNAMES"].split(":") if variables.get("LISTEN_FDNAMES") else []
    if names and len(names) != int(count):
        raise ListenError(f"LISTEN_FDNAMES has {len(names)} names for {count} sockets")
    names = names or ["unknown"] * int(count)
    return [InheritedDescriptor(name, FIRST + index) for index, name in enumerate(names)]


def message_of(fields: Mapping[str, str]) -> bytes:
    """Encode fields as an sd_notify(3) message for the supervisor."""
    return "\n".join(f"{name}={' '.join(value.split())}" for name, value in fields.items()).encode()


def fields_of(message: bytes) -> dict[str, str]:
    """Decode an sd_notify(3) message into its fields."""
    pairs = (line.partition("=") for line in message.decode(errors="replace").split("\n"))
    return {name: value for name, _, value in pairs}


def socket_address(address: str) -> str:
    """Convert a ``NOTIFY_SOCKET`` value to a socket address. A leading ``@`` denotes the abstract namespace."""
    return "\0" + address[1:] if address.startswith("@") else address


def notification_socket() -> socket.socket:
    """Create a Unix datagram socket for notifications. This raises :class:`OSError` on Windows, where none is
    needed.
    """
    if sys.platform != "win32":
        return socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    raise OSError(errno.EAFNOSUPPORT, "no Unix sockets")


def notify(address: str, fields: Mapping[str, str], descriptors: Sequence[int] = (), timeout: float = 1.0) -> None:
    """Send an sd_notify(3) message to the supervisor.

    :param address: the value of ``NOTIFY_SOCKET``.
    :param timeout: the maximum seconds to block while the receiver's queue is full.
    :raises OSError: if the notification could not be sent.
    """
    with notification_socket() as sender:
        sender.settimeout(timeout)
        if sys.platform != "win32":
            rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
            sender.sendmsg([message_of(fields)], rights, 0, socket_address(address))


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 20
