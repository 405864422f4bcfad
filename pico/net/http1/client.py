"""The client side of an HTTP/1.1 connection."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, cast

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol, IPushProducer, ITransport
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure
from zope.interface import classImplements

from pico.net.http.client import Backend, FailureKind, HTTPClientProtocol, Requester, Use
from pico.net.http.transport import JOINED, IStreamTransport, hand_over, write_all
from pico.net.transport import quick_acknowledger
from pico.wire.events import Failed
from pico.wire.http1.client import ClientConnection, Reading
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache

#: The kernel acknowledges this many bytes without delay, because they fill at least two segments even on loopback.
_ACKNOWLEDGED: Final = 131_072

_IDLE: Final[Use] = Use.IDLE
_BUSY: Final[Use] = Use.BUSY
_CLOSED: Final[Use] = Use.CLOSED


class HTTP1ClientProtocol(HTTPClientProtocol):
    """Sends the requests of one connection in order."""

    __slots__ = ("_acknowledge", "_core", "_out")

    def __init__(self, backend: Backend, *, cache: HeaderCache, limits: HTTP1Limits) -> None:
        super().__init__(backend)
        self._acknowledge: Callable[[], None] | None = None
        self._core = ClientConnection(cache, limits)
        self._out: list[bytes] = []

    @property
    def unanswered(self) -> bool:
        return self._core.reading is Reading.HEAD

    @property
    def reusable(self) -> bool:
        return self.use is _IDLE and self._core.reusable and not self._retired

    # IProtocol and IHalfCloseableProtocol

    def makeConnection(self, transport: ITransport) -> None:
        self.transport = cast(IStreamTransport, transport)
        self.transport.registerProducer(self, True)
        self._acknowledge = quick_acknowledger(transport)

    def connectionMade(self) -> None:
        pass

    def dataReceived(self, data: bytes) -> None:
        use = self.use
        if use is _BUSY:
            self.events_received(self._core.receive_data(data))
            if self.use is _BUSY and self._acknowledge is not None and len(data) < _ACKNOWLEDGED:
                # The service may hold back the rest of the response until this part is acknowledged.
                self._acknowledge()
        elif use is _IDLE:
            # Unsolicited data must not be taken for the response to the next request.
            self.backend.idle_lost(self)
            self.abort()

    def readConnectionLost(self) -> None:
        use = self.use
        if use is _BUSY:
            events = self._core.receive_eof()
            if not any(isinstance(event, Failed) for event in events):
                self.events_received(events)
            if self.use is _BUSY:
                self._fail(FailureKind.LOST, False)
        elif use is _IDLE:
            self.backend.idle_lost(self)
        self.close()

    def writeConnectionLost(self) -> None:
        pass

    def connectionLost(self, reason: Failure) -> None:
        # TLS reports no half-close. A reset, or a missing close_notify alert, has another reason than ConnectionDone.
        unframed = self._core.reading is Reading.EOF
        if unframed and isinstance(self.transport, ProtocolWrapper) and isinstance(reason.value, ConnectionDone):
            self.events_received(self._core.receive_eof())
        super().connectionLost(reason)
        self._out.clear()

    def stopProducing(self) -> None:
        pass  # connectionLost follows

    # For the requester

    def send_request(
        self, requester: Requester, method: bytes, target: bytes, lines: Sequence[bytes], *, length: int | None
    ) -> None:
        self._requester = requester
        self.use = _BUSY
        self.carried += 1
        upgrade = requester.head.upgrade
        self._out.append(self._core.send_request(method, target, lines, length=length, upgrade=upgrade))

    def send_data(self, data: bytes) -> None:
        framed = self._core.send_data(data)
        if framed:
            self._out.append(framed)

    def send_end(self, trailers: Sequence[bytes] = ()) -> None:
        data = self._core.send_end(trailers)
        if data:
            self._out.append(data)

    def flush(self) -> None:
        out = self._out
        if out and self.use is not _CLOSED:
            self._out = []
            if len(out) == 1:
                self.transport.write(out[0])
            elif len(out) == 2 and len(out[1]) < JOINED:
                # A head with a small body travels through a tunnel as one piece.
                self.transport.write(out[0] + out[1])
            else:
                write_all(self.transport, out)

    def switch(self, protocol: IProtocol) -> bytes:
        self.flush()
        self._requester = None
        self.use = Use.SWITCHED
        leftover = self._core.take_leftover()
        hand_over(self.transport, protocol)
        self.resume_reading()
        return leftover


classImplements(HTTP1ClientProtocol, IProtocol, IHalfCloseableProtocol, IPushProducer)
