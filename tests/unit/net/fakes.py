"""A supervisor for tests, and a service."""

from __future__ import annotations

from twisted.internet.protocol import ServerFactory

from pico.net.supervisor import SupervisorSocket
from pico.testing import RecordingProtocol


class Echo(RecordingProtocol):
    """Sends back what it receives."""

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        self.transport.write(data)


class FakeNotifier(SupervisorSocket):
    def __init__(self) -> None:
        self.sent: list[dict[str, str]] = []
        self.closed = False

    def send(self, *, timeout: float = 0.0, **fields: str) -> None:
        assert not self.closed
        self.sent.append(fields)

    def close(self) -> None:
        self.closed = True

    def take(self) -> list[dict[str, str]]:
        """What was sent since the last call."""
        sent, self.sent = self.sent, []
        return sent


class CountedEcho(Echo):
    def connectionMade(self) -> None:
        self.factory.accepted.append(self)


class EchoFactory(ServerFactory):
    protocol = CountedEcho

    def __init__(self) -> None:
        self.accepted: list[Echo] = []
