"""The upstream that sends requests and streams through one of this node's tunnels."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pico.base.names import CALLERS, CLIENTS, GO_AWAY, PROTOCOLS, UDP, EndpointKey
from pico.errors import TunnelBusy, TunnelError
from pico.net.deadlines import Deadlines
from pico.net.http.client import FailureKind, HTTPClientProtocol
from pico.net.websocket import WebSocketTransport
from pico.node.upstream.admission import ConnectingAgent
from pico.tunnel.session import MIN_STREAM_IDS, TunnelSession
from pico.tunnel.stream import TunnelStream
from pico.tunnel.stream_pool import StreamClient, StreamPool, StreamPoolSettings, offer_requests
from pico.wire.http1.headers import HeaderCache
from pico.wire.link_streams import Kind
from pico.wire.yamux.stream import GO_AWAY_REASONS, GoAwayCode

#: Returns whether the peer behind an internal agent has stopped responding. It takes the same argument as
#: :meth:`pico.tunnel.session.TunnelSession.is_stalled`.
StallCheck = Callable[[Callable[[], bool]], bool]


#: The companions of all tunnels that have a connection of their own. It stays empty.
_NO_COMPANIONS: Final[dict[TunnelUpstream, None]] = {}


class TunnelUpstream(StreamPool):
    """One agent's tunnel for one endpoint, or a control tunnel, whose key has no endpoint and which gets no streams.

    :ivar capabilities: the capabilities that both the agent and this node support.
    :ivar carrier: the WebSocket under the session, which carries notices; ``None`` for Piko agents, which get none.
    :ivar companions: the tunnels that one shared connection carries. They and its control tunnel have the same object.
    :ivar control: the control tunnel that carries this tunnel; ``None`` if it has a connection of its own.
    :ivar end: the reason why this node has closed the tunnel; empty if it has not.
    :ivar failure: why the agent's last use of the service failed; empty if it worked, and ``None`` if that is unknown.
    :ivar left_out: whether the agent gets no requests, because it has no access rules and the endpoint is protected.
    :ivar machine: the name that the agent gave for its machine and service, or else the agent's IP address.
    :ivar notified: whether the agent has been told that another agent serves the endpoint too.
    :ivar outdated: whether the agent's token is being replaced. New clients wait, as the new token may refuse them.
    :ivar owner: the owner of the endpoint, see :attr:`pico.node.interfaces.Identity.owner`.
    :ivar problem: the agent's explanation of why its service is down; empty if the service is not reported as down.
    :ivar session: the multiplexed session; ``None`` once the tunnel has closed.
    :ivar stall_check: replaces the session's stall check for an in-process agent, which always answers pings.
    :ivar stalled: whether the agent was unresponsive at the last :meth:`check`.
    :ivar was_private: whether the tunnel has ever had a token that makes its endpoint private.
    :ivar warned: whether the agent has been told that it is left out.
    """

    __slots__ = (
        "_closes_when_unused",
        "agent",
        "capabilities",
        "carrier",
        "companions",
        "control",
        "end",
        "failure",
        "left_out",
        "machine",
        "notified",
        "outdated",
        "owner",
        "problem",
        "session",
        "stall_check",
        "stalled",
        "warned",
        "was_private",
    )

    def __init__(
        self,
        key: EndpointKey,
        agent: ConnectingAgent,
        *,
        cache: HeaderCache,
        deadlines: Deadlines,
        settings: StreamPoolSettings,
        number: int = 0,
    ) -> None:
        super().__init__(key, agent.address, cache=cache, deadlines=deadlines, settings=settings)
        self._closes_when_unused = False
        self.agent = agent
        self.capabilities = agent.capabilities
        self.carrier: WebSocketTransport | None = None
        self.companions: dict[TunnelUpstream, None] = _NO_COMPANIONS
        self.control: TunnelUpstream | None = None
        self.end = ""
        self.failure: str | None = None
        self.left_out = False
        self.machine = agent.machine or agent.address.rpartition(":")[0]
        self.notified = False
        self.number = number
        self.outdated = False
        self.private = self.was_private = agent.is_private
        self.owner = agent.owner
        self.protocol = next((each for each in (*PROTOCOLS, CLIENTS) if each in agent.capabilities), "")
        # Behind an agent for TCP, each stream holds a connection to the service.
        self.keeps_streams = GO_AWAY in agent.capabilities and self.protocol in ("", CLIENTS)
        self.logs_callers = CALLERS in agent.capabilities and not self.protocol
        self.problem = ""
        self.replica = agent.replica
        self.session: TunnelSession | None = None
        self.stall_check: StallCheck | None = None
        self.stalled = False
        self.warned = False

    def notify(self, text: str) -> None:
        """Send the agent a text message, which the agent writes to its log."""
        if self.carrier is not None:
            self.carrier.notify(text.encode())

    def ask_to_move(self) -> None:
        """Send GOAWAY, so that the agent connects to another node. A shared connection moves as a whole."""
        for each in (self.control or self, *self.companions):
            if each.session is not None and not each.session.going_away:
                each.session.go_away()

    @property
    def has_rules(self) -> bool:
        """Whether the agent has access rules that restrict who may use the endpoint."""
        return self.agent.has_rules

    @property
    def movable(self) -> bool:
        """Whether the agent can be asked to connect to another node without interrupting requests."""
        return GO_AWAY in self.capabilities or not self.in_flight

    @property
    def streams(self) -> int:
        """Open streams, idle ones included."""
        return self.session.streams if self.session is not None else 0

    @property
    def bytes_received(self) -> int:
        """Bytes from the agent; 0 once the tunnel is gone."""
        return self.session.bytes_received if self.session is not None else 0

    @property
    def bytes_sent(self) -> int:
        """Bytes to the agent; 0 once the tunnel is gone."""
        return self.session.bytes_sent if self.session is not None else 0

    def leave_out(self, left_out: bool) -> None:
        """Set whether this tunnel is excluded because agents with access rules have taken over its endpoint.

        Once it is excluded, other nodes and authenticated clients must not reuse their streams to this tunnel.
        """
        if left_out and not self.left_out:
            self._retire_streams()
        self.left_out = left_out

    def set_outdated(self, outdated: bool) -> None:
        """Let new clients wait, or serve the clients that have waited."""
        self.outdated = outdated
        if outdated:
            self._retire_streams()
        else:
            self.open_waiting()

    def set_private(self, private: bool) -> None:
        """Set whether clients need a token; see :meth:`make_private`."""
        if private and not self.private:
            self.make_private()
        self.private = private

    def agent_of(self, tunnel: int = 0) -> str:
        identity = self.agent.identity
        if identity is not None and identity.joined:
            return f"{identity.subject} {identity.joined.name}"
        return ""

    def _retire_streams(self) -> None:
        self._pool.clear()
        for consumer in list(self._consumers):
            consumer.upstream_leaves()

    def release(self, client: HTTPClientProtocol) -> None:
        if self.left_out or self.outdated:
            client.retire()
        super().release(client)
        if not self.in_flight:
            self._close_if_unused()

    def release_stream(self, consumer: StreamClient) -> None:
        super().release_stream(consumer)
        self._close_if_unused()

    def check(self) -> bool:
        """Check whether the agent is unresponsive. If so, avoid this tunnel and offer its requests to other upstreams.

        :return: whether the agent has stopped responding since the previous check.
        """
        session = self.session
        before = self.stalled
        self.stalled = session is not None and (self.stall_check or session.is_stalled)(self._awaits_response)
        if session is None or not self.stalled:
            return False
        self.failed()
        self.offer_waiting()
        offer_requests(self._clients())
        for consumer in list(self._consumers):
            consumer.upstream_stalled()
        return not before

    def accepts(self, kind: Kind) -> bool:
        # Behind an agent for HTTP, a client with a raw stream could write what only nodes may: X-Forwarded-For, say.
        only_http = not self.protocol and GO_AWAY in self.capabilities
        return (kind is Kind.UDP) == (self.protocol == UDP) and not (kind is Kind.TCP and only_http)

    def has_preamble(self, kind: Kind) -> bool:
        return self.protocol == CLIENTS or (bool(self.protocol) and kind is not Kind.HTTP)

    def open(self, consumer: StreamClient) -> None:
        super().open(consumer)
        if self.stalled and consumer in self._consumers:
            consumer.upstream_stalled()

    def close(self, code: GoAwayCode = GoAwayCode.NORMAL, detail: str = "") -> None:
        """Close the tunnel immediately, aborting its streams.

        Piko agents exit after a graceful close, so they get a GOAWAY with an error code, which makes them reconnect.

        :param code: the reason that is sent to Pico agents.
        :param detail: more about the reason, for the log.
        """
        if self.session is not None and self.session.open:
            reason = GO_AWAY_REASONS.get(code, "this node closed it")
            self.end = f"{reason}: {detail}" if detail else reason
            self.session.close(code if GO_AWAY in self.capabilities else GoAwayCode.INTERNAL_ERROR)

    def close_when_unused(self) -> None:
        """Accept no new requests, and close the tunnel when it has no streams of other nodes any more."""
        self._closes_when_unused = True
        self.leave()
        self._close_if_unused()

    def open_stream(self) -> TunnelStream:
        session = self.session
        if session is None:
            raise TunnelError("the tunnel is gone")
        if self.outdated and self.available:
            raise TunnelBusy("the agent's token is being replaced")
        stream = session.open_stream()
        if session.ids_left < MIN_STREAM_IDS and not session.going_away:
            # Stream ids run out. An agent of Pico's now connects another tunnel before it closes this one.
            self.ask_to_move()
        return stream

    def refusal(self) -> FailureKind:
        available = self.session is not None and self.session.open and self.available
        return FailureKind.OVERLOADED if available else FailureKind.UNREACHABLE

    def stop(self) -> None:
        self.companions.pop(self, None)
        self.session = self.carrier = self.stall_check = self.control = None
        super().stop()

    def _awaits_response(self) -> bool:
        waits = bool(self._waiting) or any(stream.busy for stream in self._consumers.values())
        return waits or any(client.awaits_response for client in self._clients())

    def _clients(self) -> list[HTTPClientProtocol]:
        protocols = self.session.protocols() if self.session is not None else ()
        return [each for each in protocols if isinstance(each, HTTPClientProtocol)]

    def _close_if_unused(self) -> None:
        session = self.session
        if session is None or self.in_flight:
            return
        # If no stream can be opened any more, an agent that ignores go-away reconnects once the tunnel is closed.
        if (self._closes_when_unused and not self._consumers) or (session.going_away and not session.ids_left):
            self.close()
