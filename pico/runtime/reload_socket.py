"""Both ends of the socket through which ``pico reload`` reaches a node or an agent.

On Linux, that is an abstract Unix socket, and the kernel identifies both ends; see :mod:`pico.node.parent.reloads`.
Other systems use a TCP port on the loopback interface. A private file in the state directory then holds the port's
number and a key, which the command has to send.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, cast

from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort, IReactorTCP, IReactorTime, IReactorUNIX
from twisted.internet.protocol import Protocol, ServerFactory
from twisted.internet.tcp import Connection
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.base.state_files import write_private
from pico.dialing.settings import state_directory
from pico.errors import PicoError
from pico.net.addresses import port_of
from pico.node.parent.plan import RELOAD_TIMEOUT, START_TIMEOUT
from pico.node.parent.reloads import NAME, Outcome, may_ask, peer_of
from pico.runtime.agent_state import state_directories

_log = Logger(namespace="main")

#: The start of the name of an agent's socket. It differs from a node's, so that a plain ``pico reload`` skips agents.
AGENT_NAME: Final = "pico-agent-reload-"

#: The seconds to wait for a reload, including the time that the parent may need to start a new process.
_TIMEOUT: Final = START_TIMEOUT + RELOAD_TIMEOUT + 5.0

#: The subdirectory of the state directory with the files that name TCP ports.
_PORTS: Final = "reload"

#: The seconds within which a TCP client has to send the key, and the maximum number of such clients.
_KEY_TIMEOUT: Final = 5
_MAX_CLIENTS: Final = 8

#: The number of warnings in the answer to a reload, and the maximum length of each.
_SHOWN_WARNINGS: Final = 5
_MAX_WARNING: Final = 400


def describe_warnings(warnings: Sequence[str]) -> str:
    """Return the end of the answer to a reload, with the first few warnings about the configuration."""
    text = "".join(f"; warning: {each[:_MAX_WARNING]}" for each in warnings[:_SHOWN_WARNINGS])
    if len(warnings) > _SHOWN_WARNINGS:
        text += f"; 'pico config check' shows all {len(warnings)} warnings"
    return text


def listen_for_reloads(name: str, reload: Callable[[], Outcome], reactor: object) -> IListeningPort | None:
    """Call ``reload`` for each request of ``pico reload``.

    :param name: the start of the socket's name, which the process ID follows.
    """
    name = f"{name}{os.getpid()}"
    port = None
    try:
        if sys.platform == "linux":
            factory = ServerFactory.forProtocol(lambda: _UnixProtocol(reload))
            factory.noisy = False
            port = cast(IReactorUNIX, reactor).listenUNIX(f"\0{name}", cast(ServerFactory, factory))
        elif state_directory():
            port = _listen_on_loopback(Path(state_directory(), _PORTS, name), reload, reactor)
    except (CannotListenError, OSError) as error:
        _log.debug("'pico reload' cannot reach this process: {reason}", reason=str(error))
    return port


class _UnixProtocol(Protocol):
    transport: Connection  # Twisted's

    def __init__(self, reload: Callable[[], Outcome]) -> None:
        self._reload = reload

    def connectionMade(self) -> None:
        if may_ask(self.transport.getHandle()):
            self.transport.write(self._reload().encode())
        self.transport.loseConnection()


def _listen_on_loopback(path: Path, reload: Callable[[], Outcome], reactor: object) -> IListeningPort:
    key = secrets.token_hex(16)
    factory = _KeyFactory(path, partial(_KeyProtocol, key.encode(), reload, cast(IReactorTime, reactor)))
    port = cast(IReactorTCP, reactor).listenTCP(0, factory, interface="127.0.0.1")
    try:
        write_private(path, f"{port_of(port.getHost())} {key}".encode())
    except OSError:
        port.stopListening()
        raise
    return port


class _KeyFactory(ServerFactory):
    noisy = False

    def __init__(self, path: Path, make_protocol: Callable[[set[Protocol]], Protocol]) -> None:
        self._path = path
        self._make_protocol = make_protocol
        self._clients: set[Protocol] = set()

    def buildProtocol(self, address: object) -> Protocol | None:
        return self._make_protocol(self._clients) if len(self._clients) < _MAX_CLIENTS else None

    def stopFactory(self) -> None:
        with suppress(OSError):
            self._path.unlink()


class _KeyProtocol(Protocol):
    transport: Connection

    def __init__(self, key: bytes, reload: Callable[[], Outcome], clock: IReactorTime, clients: set[Protocol]) -> None:
        self._key = key
        self._reload = reload
        self._clients = clients
        self._received = b""
        self._timeout = clock.callLater(_KEY_TIMEOUT, lambda: self.transport.abortConnection())
        clients.add(self)

    def dataReceived(self, data: bytes) -> None:
        self._received += data
        if len(self._received) >= len(self._key):
            if secrets.compare_digest(self._received, self._key):
                self.transport.write(self._reload().encode())
            self.transport.loseConnection()

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._clients.discard(self)
        if self._timeout.active():
            self._timeout.cancel()


def find_processes(name: str) -> Sequence[int]:
    """Return the IDs of the processes that this user may control, and whose socket's name begins with ``name``."""
    if sys.platform == "linux":
        try:
            sockets = Path("/proc/net/unix").read_text(encoding="utf-8", errors="replace")
        except OSError:
            raise PicoError("name the process ID of the node; this system does not list them") from None
        found = {int(number) for number in re.findall(rf"@{name}([0-9]+)$", sockets, re.MULTILINE)}
        found = {process for process in found if os.geteuid() in (0, _user_of(process))}
    else:
        numbers = (path.name.removeprefix(name) for path in _port_files(f"{name}*"))
        found = {int(number) for number in numbers if number.isdecimal()}
    return sorted(found)


def agents_of(process: int) -> Sequence[int]:
    """Return the agents that a launcher has started, or else the process itself. systemd knows only the launcher."""
    children: list[str] = []
    with suppress(OSError):
        children = Path(f"/proc/{process}/task/{process}/children").read_text(encoding="ascii").split()
    agents = find_processes(AGENT_NAME) if children else ()
    if process in agents:
        return [process]
    return [each for each in agents if str(each) in children] or [process]


def _port_files(pattern: str) -> list[Path]:
    return [path for directory in state_directories() if directory for path in Path(directory, _PORTS).glob(pattern)]


def _user_of(process: int) -> int | None:
    try:
        return os.stat(f"/proc/{process}").st_uid
    except OSError:
        return None


def ask(process: int, name: str = NAME, kind: str = "node") -> Outcome | None:
    """Ask the node or agent with this process ID to reload, and return the outcome; ``None`` if it has no socket."""
    which = f"the {kind} with the process ID {process}"
    try:
        if sys.platform == "linux":
            answer = _ask_unix_socket(process, name)
        else:
            answer = next(filter(None, map(_ask_port, _port_files(f"{name}{process}"))), None)
        if answer == b"":
            return Outcome(False, f"{which} belongs to another user; use sudo")
        return Outcome(**json.loads(answer)) if answer is not None else None
    except ConnectionRefusedError:
        return None
    except (OSError, ValueError, TypeError) as error:
        return Outcome(False, f"{which} does not answer: {error}")


def _read_all(connection: socket.socket) -> bytes:
    with connection.makefile("rb") as stream:
        return stream.read(1 << 20)


def _ask_port(path: Path) -> bytes | None:
    port, key = path.read_text(encoding="ascii").split()
    try:
        with socket.create_connection(("127.0.0.1", int(port)), _TIMEOUT) as connection:
            connection.sendall(key.encode())
            return _read_all(connection)
    except ConnectionRefusedError:
        path.unlink(missing_ok=True)  # of a process that was killed
        return None


if sys.platform == "linux":

    def _ask_unix_socket(process: int, name: str) -> bytes | None:
        """Any program could listen on the socket's name, so a socket that belongs to another process is not read."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_TIMEOUT)
            connection.connect(f"\0{name}{process}")
            peer_process, peer_user = peer_of(connection)
            if peer_process != process:
                return None
            answer = _read_all(connection)
        if not answer and os.geteuid() in (0, peer_user):
            raise OSError("it has ended during the reload; see its log")
        return answer
