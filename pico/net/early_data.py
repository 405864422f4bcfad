"""Sends a client's first bytes towards its service before the service has accepted the connection.

That saves a round trip on each line. An agent accepts a connection and delivers its bytes in one step, so without an
answer it is unknown whether the service has got them. They may be sent a second time only after an explicit refusal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.errors import LocalProtocolError
from pico.net.http.transport import IStreamTransport, hand_over

#: The number of bytes that are sent early. Reading pauses once that many have arrived.
MAX_EARLY: Final = 16_384


@implementer(IHalfCloseableProtocol)
class EarlyData(Protocol):
    """The protocol of a client's connection while the connection to its service is being opened.

    :ivar sent: the number of bytes that may have reached a service.
    """

    transport: IStreamTransport

    def __init__(
        self, on_lost: Callable[[Failure], object], may_send: Callable[[bytes], bool] = lambda received: True
    ) -> None:
        """:param on_lost: called if the client's connection is lost before :meth:`hand_over`.
        :param may_send: returns whether a connection that begins with these bytes may reach the service.
        """
        self.sent = 0
        self._on_lost = on_lost
        self._may_send = may_send
        self._received = b""
        self._has_ended = False
        self._write: Callable[[bytes], object] | None = None

    def send_with(self, write: Callable[[bytes], object]) -> None:
        """Write what has arrived, and what still arrives, behind a request for the connection to the service."""
        if self.sent:
            raise LocalProtocolError("early bytes would be sent twice")
        self._write = write
        self._send()

    def take_back(self) -> None:
        """Note that the request was refused explicitly, so that no service has got the bytes."""
        self._write = None
        self.sent = 0

    def hand_over(self, protocol: IProtocol) -> None:
        """Give the connection to another protocol, with the bytes that have not been sent, and the client's end."""
        self._write = None
        if not self._has_ended:
            self.transport.resumeProducing()
        hand_over(self.transport, protocol)
        if len(self._received) > self.sent:
            protocol.dataReceived(self._received[self.sent :])
        self._received = b""
        if self._has_ended:
            # The data may have made the protocol hand the connection on.
            cast(IHalfCloseableProtocol, self.transport.protocol).readConnectionLost()

    def _send(self) -> None:
        unsent = self._received[self.sent : MAX_EARLY]
        if unsent and self._write is not None and self._may_send(self._received):
            self.sent += len(unsent)
            self._write(unsent)

    # IProtocol and IHalfCloseableProtocol

    def dataReceived(self, data: bytes) -> None:
        self._received += data
        if len(self._received) >= MAX_EARLY:
            self.transport.pauseProducing()
        self._send()

    def readConnectionLost(self) -> None:
        self._has_ended = True

    def writeConnectionLost(self) -> None:
        """Required by the interface."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._write = None
        self._on_lost(reason)
