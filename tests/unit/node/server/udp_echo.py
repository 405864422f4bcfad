"""A UDP service in memory, and the headers with which a client asks a node for it."""

from __future__ import annotations

from twisted.internet.protocol import DatagramProtocol

from pico.testing import MemoryHost

UPGRADE = (
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==",
)


class Echo(DatagramProtocol):
    """A service that sends each datagram back.

    :ivar clients: the addresses that it has seen.
    """

    noisy = False

    def __init__(self, host: MemoryHost) -> None:
        self.clients: list[tuple[str, int]] = []
        host.listenUDP(5300, self, "", 65_536)

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        if addr not in self.clients:
            self.clients.append(addr)
        if self.transport is not None:
            self.transport.write(datagram.upper(), addr)
