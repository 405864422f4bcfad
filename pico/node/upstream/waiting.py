"""Keeps the connections of joined agents that wait for permission to serve an endpoint.

Such an agent may have no tunnel over which a node could tell it to renew its token. So its request for a tunnel is
accepted, but the connection belongs to no endpoint and carries only pings and that one notice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from pico.base.names import EndpointKey
from pico.net.deadlines import Deadlines
from pico.net.http.server import HTTPServerProtocol
from pico.net.transport import end_handshake
from pico.net.websocket import WebSocketTransport
from pico.node.interfaces import Identity, IVerifier
from pico.node.tokens.authorized_connections import AuthorizedConnections
from pico.tunnel.session import TunnelSession, TunnelSettings
from pico.wire.fleet import RENEW_NOW
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.yamux.session import Role

#: The maximum number of one agent's connections that wait at a node. Each process of the agent needs one.
MAX_PER_AGENT: Final = 4


class WaitingAgents:
    """The connections that wait."""

    def __init__(self, verifier: IVerifier, deadlines: Deadlines) -> None:
        self._deadlines = deadlines
        self._carriers: dict[TunnelSession, WebSocketTransport] = {}
        self._counts: Counter[str] = Counter()
        self._authorized = AuthorizedConnections[TunnelSession](
            verifier,
            lambda session: session.close(),
            lambda session, reason: session.close(),
            deadlines=deadlines,
            ask_to_renew=lambda session: self._carriers[session].notify(RENEW_NOW.encode()),
        )
        self.use_verifier = self._authorized.use_verifier

    def __len__(self) -> int:
        return len(self._carriers)

    def has_room_for(self, identity: Identity) -> bool:
        return identity.member is not None and self._counts[identity.subject] < MAX_PER_AGENT

    def accept(
        self, server: HTTPServerProtocol, identity: Identity, lines: Sequence[bytes], settings: TunnelSettings
    ) -> None:
        """Send the 101 response with these header lines, and keep the connection until the token is no longer valid."""

        def closed(reason: object) -> None:
            del self._carriers[session]
            self._counts[identity.subject] -= 1
            if not self._counts[identity.subject]:
                del self._counts[identity.subject]
            self._authorized.remove(session)
            server.switched_lost()

        session = TunnelSession(
            Role.SERVER,
            clock=self._deadlines.clock,
            turn=self._deadlines.turn,
            settings=settings,
            on_stream=None,
            on_going_away=lambda: None,
            on_closed=closed,
        )
        carrier = self._carriers[session] = WebSocketTransport(session, ByteStream(Side.SERVER))
        self._counts[identity.subject] += 1
        self._authorized.add(session, EndpointKey(identity.tenant, ""), identity)
        end_handshake(server.transport)
        server.send_head(101, b"", lines, length=None)
        if leftover := server.switch(carrier):
            carrier.dataReceived(leftover)

    def close(self) -> None:
        for session in list(self._carriers):
            session.close()
