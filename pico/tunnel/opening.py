"""The preamble exchange that starts a stream to another node, to a program that uses the SDK, or for TCP and UDP.

The side that opens the stream sends a preamble, which says what the stream carries and for which endpoint. For a TCP or
UDP client, that side waits for the answer before it sends data. No client data is therefore lost in a tunnel whose
service is unavailable, and another tunnel can be tried. :mod:`pico.wire.link_streams` defines the messages.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar, Final, TypeVar, cast

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol
from zope.interface import classImplements

from pico.base.native import mypyc_attr
from pico.net.first_message import FirstMessage
from pico.net.http.client import FailureKind
from pico.net.http.transport import hand_over
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Answer, Malformed, Preamble, PreambleReader, Verdict, encode_answer, split_client

_Message = TypeVar("_Message")

#: Maps each refusing verdict to the kind of failure that is reported for the request or raw stream.
FAILURES: Final = {
    Verdict.NO_ENDPOINT: FailureKind.NO_BACKEND,
    Verdict.UNAUTHORISED: FailureKind.NO_BACKEND,
    Verdict.OVERLOADED: FailureKind.OVERLOADED,
    Verdict.DRAINING: FailureKind.NODE_UNREACHABLE,
    Verdict.BAD_PREAMBLE: FailureKind.NODE_UNREACHABLE,
    Verdict.FAILED: FailureKind.UNREACHABLE,
    Verdict.NO_SERVICE: FailureKind.DECLINED,
    Verdict.WRONG_PROTOCOL: FailureKind.WRONG_PROTOCOL,
}


@mypyc_attr(allow_interpreted_subclasses=True)
class StreamMessage(FirstMessage[_Message]):
    """A protocol that reads the first message of a stream. It resets the stream if the peer half-closes before then."""

    __slots__ = ()

    @property
    def stream(self) -> TunnelStream:
        """The transport, typed as a tunnel stream."""
        return cast(TunnelStream, self.transport)

    def readConnectionLost(self) -> None:
        self.transport.abortConnection()

    def writeConnectionLost(self) -> None:
        """Ignore the end of the write side, which happens after a refusal."""


classImplements(StreamMessage, IHalfCloseableProtocol)


class StreamDeclined(ConnectionLost):
    """The other end refused the stream, and has processed nothing.

    :ivar kind: the kind of failure to report for the request.
    """

    #: A class variable, because compiled instances would not have it otherwise.
    never_processed: ClassVar[bool] = True

    def __init__(self, verdict: Verdict) -> None:
        super().__init__(f"the other node answered {verdict.name}")
        self.kind = FAILURES[verdict]


@mypyc_attr(allow_interpreted_subclasses=True)
class AcceptedStream(StreamMessage[Preamble | Malformed]):
    """The temporary protocol of a stream that the peer opened. It reads the stream's first message (the preamble),
    which names the endpoint and the kind of traffic, and replies whether the stream is accepted.
    """

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(PreambleReader())

    def accept(self, protocol: object, tunnel: int = 0, keeps_streams: bool = False, agent: str = "") -> None:
        """Send the answer that accepts the stream, and hand the stream over to ``protocol``.

        See :class:`~pico.wire.link_streams.Answer` for the other parameters.
        """
        self.transport.write(encode_answer(Answer(Verdict.ACCEPTED, tunnel, keeps_streams, agent)))
        hand_over(self.transport, cast(IProtocol, protocol))
        self.pass_leftover()

    def refuse(self, verdict: Verdict) -> None:
        """Tell the peer that the stream is refused, with ``verdict`` as the reason, and close the stream."""
        self._reader.take_leftover()  # it is not needed while the stream closes
        self.transport.write(encode_answer(Answer(verdict)))
        self.transport.loseConnection()


class IncomingStream(AcceptedStream):
    """Reads the first message of a stream from a node, which describes the client and the kind of traffic, and lets a
    callback choose the protocol for the stream.
    """

    __slots__ = ("_accept",)

    def __init__(self, accept: Callable[[TunnelStream, Preamble], IProtocol | None]) -> None:
        """:param accept: returns the protocol for the stream, or ``None`` to refuse the stream."""
        super().__init__()
        self._accept = accept

    def message_received(self, message: Preamble | Malformed) -> None:
        stream = self.stream
        if not isinstance(message, Preamble):
            stream.abortConnection()
            return
        host, port = split_client(message.client)
        if host:
            stream.peer = (IPv6Address if ":" in host else IPv4Address)("TCP", host, port)
        protocol = self._accept(stream, message)
        if protocol is None:
            self.refuse(Verdict.FAILED)
        else:
            self.accept(protocol)
