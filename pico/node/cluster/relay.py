"""Relays each stream from another node to a stream of a local tunnel, without parsing the data.

A relay uses only the tunnels of this node, including the tunnels of its earlier processes. A request therefore takes at
most one hop between machines.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final, Protocol, cast

from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from pico.base.names import DEFAULT_TENANT, EndpointKey
from pico.net.early_data import EarlyData
from pico.net.http.client import FailureKind, never_processed
from pico.net.http.transport import hand_over
from pico.net.splice import Splice, SpliceEnd
from pico.node.tokens.audit import log_refusal
from pico.tunnel.opening import AcceptedStream
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import StreamPool
from pico.wire.link_streams import (
    MAX_TUNNEL,
    Answer,
    Kind,
    Malformed,
    NoticeType,
    Preamble,
    Verdict,
    encode_answer,
    split_client,
)

#: The maximum number of tunnels that are tried for one stream. The other node may then retry.
ATTEMPTS: Final = 4


#: What the other node is told about the last tunnel that refused a stream.
_VERDICTS: Final = {
    FailureKind.NO_BACKEND: Verdict.NO_ENDPOINT,
    FailureKind.OVERLOADED: Verdict.OVERLOADED,
    FailureKind.DECLINED: Verdict.NO_SERVICE,
    FailureKind.WRONG_PROTOCOL: Verdict.WRONG_PROTOCOL,
}

_NOTHING: Final = Preamble(EndpointKey(DEFAULT_TENANT, ""))


class LocalUpstreams(Protocol):
    """The tunnels of this node."""

    def choose(self, key: EndpointKey, tried: Sequence[object], replica: str = "") -> StreamPool | None:
        """Choose a tunnel of an endpoint that was not tried yet, and that matches the replica name."""

    def report_failed(self, key: EndpointKey, numbers: Sequence[int]) -> None:
        """Avoid the tunnels with these numbers for a short time, because they failed to serve a request."""


class RelayHost(Protocol):
    """The connection from another node, as seen by the :class:`Relay` that handles one of its streams."""

    @property
    def draining(self) -> bool:
        """Whether new streams are refused."""

    def answered(self, verdict: Verdict) -> None:
        """Count, for metrics, whether a stream from the other node was accepted or why it was refused."""

    def notify(self, kind: NoticeType, stream: int) -> bool:
        """Tell the other node about an event on one of its streams, such as that the stream's tunnel has stalled.

        :return: false if the message cannot be sent.
        """

    def ended(self, relay: Relay, received: int, sent: int) -> None:
        """Record that a stream from the other node, which ``relay`` handled, has ended.

        :param received: the number of bytes received from the other node.
        :param sent: the number of bytes sent to the other node.
        """


class Stage(enum.Enum):
    """How far a stream from another node has got in being connected to a local tunnel."""

    READING = "waiting for the preamble"
    OPENING = "waiting for a stream of a tunnel"
    JOINED = "joined to a tunnel's stream"
    RETURNED = "refused by the agent; the other node has been notified and will reset the stream"
    ENDED = "over"


class Relay(AcceptedStream):
    """The protocol of a stream from another node, until that stream is spliced to a stream of a local tunnel.

    :ivar preamble: the preamble that the other node sent. For a raw stream, it is also forwarded to the tunnel.
    :ivar since: when the stream was opened, on the link's clock.
    """

    __slots__ = (
        "_early",
        "_host",
        "_seen",
        "_splice",
        "_tried",
        "_upstream",
        "_upstreams",
        "_verdict",
        "preamble",
        "since",
        "stage",
    )

    def __init__(self, host: RelayHost, upstreams: LocalUpstreams, now: float) -> None:
        super().__init__()
        #: What the other node has sent behind the preamble of a TCP connection.
        self._early: EarlyData | None = None
        self._host = host
        #: Bytes that had passed at the last call of :meth:`update_load`.
        self._seen = 0
        self._splice: Splice | None = None
        self._tried: list[StreamPool] = []
        self._upstream: StreamPool | None = None
        self._upstreams = upstreams
        self._verdict = Verdict.NO_ENDPOINT
        self.preamble = _NOTHING
        self.since = now
        self.stage = Stage.READING

    @property
    def passed(self) -> tuple[int, int]:
        """The bytes received from the other node and sent to it on this stream, excluding the stream's opening
        handshake.
        """
        splice = self._splice
        if splice is not None:
            return (splice.left.received, splice.right.received)
        return (0, 0)

    def update_load(self) -> bool:
        """Count the stream towards its tunnel's load if it is in use.

        :return: whether the stream is in use. A stream that is only kept open for the next HTTP request is idle.
        """
        busy = True
        splice = self._splice
        if splice is not None:
            passed = splice.left.received + splice.right.received
            busy = passed != self._seen or splice.last is not splice.right or self.preamble.kind is not Kind.HTTP
            self._seen = passed
        if self.stage is Stage.JOINED and self._upstream is not None:
            self._upstream.set_busy(self, busy)
        return busy

    def drop_gone(self) -> None:
        """End a TCP connection whose client has probably disconnected; see :meth:`Splice.drop_gone`."""
        if self._splice is not None and self.preamble.kind is Kind.TCP:
            self._splice.drop_gone()

    def time_out(self) -> None:
        """End the stream because the other node took too long, either to send the opening message that names the
        endpoint, or to reset the stream after being told that the agent had refused it.
        """
        if self.stage is Stage.READING:
            self.refuse(Verdict.BAD_PREAMBLE)
        else:
            self.stream.abortConnection()

    # AcceptedStream, for the other node's stream

    def message_received(self, message: Preamble | Malformed) -> None:
        if isinstance(message, Malformed):
            self.refuse(Verdict.BAD_PREAMBLE)
            return
        if self._host.draining:
            self.refuse(Verdict.DRAINING)
            return
        self.preamble = message
        if message.failed:
            # Earlier versions return the whole field of the answer.
            self._upstreams.report_failed(message.key, [number & MAX_TUNNEL for number in message.failed])
        self.stage = Stage.OPENING
        if message.kind is Kind.TCP:
            self._early = EarlyData(self.connectionLost)
            hand_over(self.transport, self._early)
            self.pass_leftover()
        self._try_next()
        if self.stage is Stage.OPENING and self._early is None:
            # Hold back what follows, including the end, until there is a tunnel's stream.
            self.stream.pauseProducing()

    def refuse(self, verdict: Verdict) -> None:
        self.stage = Stage.ENDED
        self._host.answered(verdict)
        super().refuse(verdict)

    def connectionLost(self, reason: Failure) -> None:
        """Clean up after the other node's stream was lost before it was connected to a tunnel's stream."""
        if self._upstream is not None:
            self._upstream.release_stream(self)
        self._end(0, 0)

    # StreamClient, for the tunnel

    def early_data(self) -> EarlyData | None:
        return self._early  # The other node sends bytes early only if it knows no other agent.

    def stream_opened(self, stream: TunnelStream) -> None:
        """Accept the other node's stream, and splice it to the tunnel's stream."""
        upstream = self._upstream
        if upstream is None:
            stream.abortConnection()
            return
        self.stage = Stage.JOINED
        self._host.answered(Verdict.ACCEPTED)
        splice = self._splice = Splice(self._over, self._broken)
        agent = upstream.agent_of() if self.preamble.caller is not None else ""
        early = self._early
        if early is None:
            self.accept(splice.left, upstream.number, upstream.keeps_streams, agent)
        else:
            self._early = None
            answer = Answer(Verdict.ACCEPTED, upstream.number, upstream.keeps_streams, agent)
            self.transport.write(encode_answer(answer))
            splice.left.received = early.sent
            early.hand_over(cast(IProtocol, splice.left))
        stream.attach(cast(IProtocol, splice.right))

    def stream_refused(self, kind: FailureKind) -> None:
        """Try another tunnel of the endpoint, because the chosen tunnel could not open a stream."""
        if self._upstream is None:
            return
        if self._upstream.private and self.preamble.caller is None and not self._tried:
            client = split_client(self.preamble.client)[0]
            detail = "another node has taken the endpoint for public"
            log_refusal("gossip", client, "token required", detail, endpoint=self.preamble.key.name)
        self._tried.append(self._upstream)
        self._verdict = _VERDICTS.get(kind, Verdict.FAILED)
        if kind is FailureKind.LOST:
            self._upstream = None
            self.refuse(Verdict.FAILED)
        else:
            self._try_next()

    def upstream_leaves(self) -> None:
        """Tell the other node that this stream's tunnel is draining, so that it uses a new stream for further requests
        or datagrams. TCP streams are left alone.
        """
        if self.preamble.kind is not Kind.TCP:
            self._host.notify(NoticeType.RETIRE, self.stream.id)

    def upstream_stalled(self) -> None:
        """Notify the other node that the tunnel has stalled, so that it can retry an HTTP request elsewhere."""
        if self.preamble.kind is Kind.HTTP:
            self._host.notify(NoticeType.STALLED, self.stream.id)

    def _try_next(self) -> None:
        preamble = self.preamble
        tried = self._tried
        upstream = self._upstreams.choose(preamble.key, tried, preamble.replica) if len(tried) < ATTEMPTS else None
        self._upstream = upstream
        if upstream is None:
            self.refuse(self._verdict)
        else:
            upstream.open(self)

    def _broken(self, end: SpliceEnd, reason: Failure) -> bool:
        splice = self._splice
        if splice is None or end is not splice.right or end.received or not never_processed(reason):
            return False
        # The agent refused the stream unread, so the other node can retry the request if it still has it. It resets the
        # stream when it receives the notice; a reset from here could arrive first.
        if not self._host.notify(NoticeType.UNPROCESSED, self.stream.id):
            return False
        self.stage = Stage.RETURNED
        return True

    def _over(self, received: int, sent: int) -> None:
        if self._upstream is not None:
            self._upstream.release_stream(self)
        self._end(received, sent)

    def _end(self, received: int, sent: int) -> None:
        self.stage = Stage.ENDED
        self._upstream = None
        self._early = None
        self._host.ended(self, received, sent)
