"""TCP and UDP services, and a client for TCP."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import threading

from tests.system.processes import DEADLINE, MIB
from tests.system.services import LoopThread


def exchange(port: int, data: bytes) -> bytes:
    """Send everything, end this direction, and return what comes back."""
    with socket.create_connection(("127.0.0.1", port), DEADLINE) as client:

        def send() -> None:
            client.sendall(data)
            client.shutdown(socket.SHUT_WR)

        sender = threading.Thread(target=send)
        sender.start()
        received = b"".join(iter(lambda: client.recv(65536), b""))
        sender.join()
        return received


#: More than the windows of all clients.
LARGE = random.Random(0).randbytes(24 * MIB)


class NamedEcho(LoopThread):
    """A TCP service that sends a line with its name, and then whatever it receives.

    :ivar accepted: the number of connections so far.
    """

    def __init__(self, name: str) -> None:
        super().__init__()
        self.accepted = 0
        self._name = name

    async def listen(self, sock: socket.socket) -> None:
        await asyncio.start_server(self._echo, sock=sock)

    async def _echo(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            writer.write(f"{self._name}\n".encode())
            while data := await reader.read(65_536):
                writer.write(data)
                await writer.drain()


class SortingService:
    """Greets each client with a line, and returns the lines that it has sent, sorted, once it has sent all.

    A line ``echo`` comes back at once.
    """

    def __init__(self, address: str) -> None:
        self._listening = socket.create_server((address, 0))
        self.port = int(self._listening.getsockname()[1])

    def start(self) -> None:
        threading.Thread(target=self._run, daemon=True).start()

    def close(self) -> None:
        # Wakes the thread, which a closed socket would not.
        self._listening.shutdown(socket.SHUT_RDWR)
        self._listening.close()

    def _run(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=self._listening.accept()[:1], daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection, connection.makefile("rwb") as file:
            file.write(b"hello\n")
            file.flush()
            lines = []
            for line in file:
                if line == b"echo\n":
                    file.write(line)
                    file.flush()
                else:
                    lines.append(line)
            file.writelines(sorted(lines))


ZONE = """\
$ORIGIN example.test.
$TTL 60
example.test. IN SOA ns.example.test. root.example.test. 1 60 60 60 60
www IN A 192.0.2.7
"""


class EchoService:
    """Sends each datagram back to its sender.

    :ivar clients: all senders so far.
    """

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        self.clients: set[tuple[str, int]] = set()
        self.port = int(self._socket.getsockname()[1])

    def start(self) -> None:
        threading.Thread(target=self._run, daemon=True).start()

    def close(self) -> None:
        # Wakes the thread, which a closed socket would not.
        self._socket.sendto(b"", self._socket.getsockname())

    def _run(self) -> None:
        with self._socket:
            while True:
                datagram, client = self._socket.recvfrom(65_536)
                if client == self._socket.getsockname():
                    return
                self.clients.add(client)
                self._socket.sendto(datagram, client)
