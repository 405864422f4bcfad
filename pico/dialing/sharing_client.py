"""Carries a forwarder's connections to a node as streams of a few shared connections.

That saves the handshakes of TCP and TLS, and the pings of a shared connection show whether the node is alive.
``docs/internals/tunnel.md`` describes the protocol. Without a token, and at a node that refuses to share, each
connection is a TCP connection of its own.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from math import inf
from typing import Final, cast

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as DeferredTimeout
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTCP
from twisted.logger import Logger
from twisted.python.failure import Failure

from pico.dialing.node_client import DialSettings, NodeClient
from pico.errors import PicoError
from pico.net.attempts import DialAttempt
from pico.net.deadlines import Deadlines
from pico.net.waiters import Waiters, background, wait_until
from pico.net.websocket import CUT, WebSocketTransport
from pico.tunnel.errors import TunnelTimedOut
from pico.tunnel.handshake import SHARED_PATH, Accepted, DialError, Unreachable
from pico.tunnel.session import MIN_STREAM_IDS, SHARED_LIMITS, TunnelSession, TunnelSettings
from pico.wire.jwt import only_tenant
from pico.wire.websocket.connection import ByteStream
from pico.wire.yamux.session import Role

_log: Final = Logger(namespace="forwarder")

#: A client may pause for as long as it could on a TCP connection, so closing a stream has no timeout.
_SETTINGS: Final = TunnelSettings(
    keepalive_interval=5.0, keepalive_timeout=5.0, close_timeout=0.0, limits=SHARED_LIMITS, pacing=True
)

#: Another connection is opened when each has this many streams, because one connection has one congestion window.
_BUSY_STREAMS: Final = 16

#: A connection gets only half of the streams that the node allows, because the node may close a stream later.
_MAX_STREAMS: Final = SHARED_LIMITS.max_streams // 2

#: Seconds that clients wait for a new shared connection if there is another node, and if the node has just been silent.
_TIMEOUT_WITH_OTHERS: Final = 10.0
_TIMEOUT_AFTER_SILENCE: Final = 3.0

#: Seconds until a node is asked again: after it has refused to share, and after a failure that may be temporary.
_RETRY_AFTER_REFUSAL: Final = 60.0
_RETRY_AFTER_FAILURE: Final = 5.0

#: Piko's servers do not reserve the path. No endpoint has this name, so they forward the request to no service.
_NO_ENDPOINT: Final = b"x-piko-endpoint: -/-"

_CUT_STREAM: Final = re.compile(re.escape(CUT) + rb"([0-9]{1,10}) (.*)")


class SharingClient(NodeClient):
    """A client of one node's proxy port, whose connections are streams of shared connections where possible."""

    def __init__(
        self,
        settings: DialSettings,
        *,
        limit: int,
        use_next_node: Callable[[], None] | None,
        reactor: IReactorTCP,
        deadlines: Deadlines,
    ) -> None:
        """:param limit: the maximum number of shared connections; 0 for none.
        :param use_next_node: called when this node is silent or draining; ``None`` if there is no other node.
        """
        super().__init__(settings, reactor=reactor, clock=deadlines.clock)
        self._direct = NodeClient(settings, reactor=reactor, clock=deadlines.clock)
        # A proxy removes the prefix of a path, and would not see the requests inside a shared connection.
        self._limit = 0 if settings.url.path else limit
        self._use_next_node = use_next_node
        self._turn = deadlines.turn
        #: The connections that take new streams, and those that only finish their streams.
        self._sessions: list[TunnelSession] = []
        self._leaving: set[TunnelSession] = set()
        self._is_opening = False
        self._opened: Waiters[Unreachable | None] = Waiters()
        self._next_attempt = -inf
        #: Why the node has refused the latest attempt; empty if it has not.
        self._refusal = ""
        self._logged_refusal = ""
        self._was_silent = False

    async def connect(self, factory: IProtocolFactory, attempt: DialAttempt) -> IProtocol:
        session = await self._choose_session()
        if session is None:
            return await super().connect(factory, attempt)
        stream = session.open_stream()
        if session.ids_left < MIN_STREAM_IDS:
            self._leave(session)
        protocol = cast(IProtocol, factory.buildProtocol(stream.getPeer()))
        stream.attach(protocol)
        return protocol

    async def flush(self) -> None:
        """Wait until the node has received all that was sent, or is dead. Call this before the process exits."""
        for session in [*self._sessions, *self._leaving]:
            await self._confirm(session)

    async def _choose_session(self) -> TunnelSession | None:
        """Return the connection with the fewest streams; ``None`` if the client needs a connection of its own."""
        token = self.settings.token
        if not self._limit or not (token if isinstance(token, str) else token.text):
            return None
        usable = self._usable()
        if not usable and self._refusal:
            self._log_refusal()
        elif not usable:
            await self._wait_for_session()
            usable = self._usable()
        wants_another = len(usable) < self._limit and all(each.streams >= _BUSY_STREAMS for each in usable)
        if wants_another and self._clock.seconds() >= self._next_attempt:
            self._open_in_background()
        session = min(usable, key=lambda each: each.streams, default=None)
        return session if session is not None and session.streams < _MAX_STREAMS else None

    def _log_refusal(self) -> None:
        """Say once why clients do not share. This waits for the second client, because one client loses nothing."""
        if self._refusal != self._logged_refusal:
            self._logged_refusal = self._refusal
            _log.info(
                "each client gets its own connection, because {url} does not share one: {refusal}",
                url=self.settings.url.text,
                refusal=self._refusal,
            )

    def _usable(self) -> list[TunnelSession]:
        return [session for session in self._sessions if session.open]

    async def _wait_for_session(self) -> None:
        """Open a connection, and wait for the node's answer. After a timeout, the attempt goes on for later clients.

        :raises DialError: the node cannot be reached.
        """
        timeout = self.settings.timeout
        if self._was_silent:
            timeout = min(timeout, _TIMEOUT_AFTER_SILENCE)
        elif self._use_next_node is not None:
            timeout = min(timeout, _TIMEOUT_WITH_OTHERS)
        opened = self._opened.wait()
        self._open_in_background()
        try:
            error = await opened.addTimeout(timeout, self._clock)
        except DeferredTimeout:
            self._was_silent = True
            raise Unreachable(f"cannot connect to {self.settings.url.text}: no answer within {timeout:g}s") from None
        if error is not None:
            raise Unreachable(str(error))

    def _open_in_background(self) -> None:
        if not self._is_opening:
            self._is_opening = True
            background(Deferred.fromCoroutine(self._open()), _log, "opening a shared connection")

    async def _open(self) -> None:
        unreachable: Unreachable | None = None
        try:
            await self._direct.request(
                SHARED_PATH, frozenset(), self._start, with_detail=True, lines=[_NO_ENDPOINT], tenant=self._tenant_of
            )
        except Unreachable as error:
            unreachable = error
            self._next_attempt = self._clock.seconds() + _RETRY_AFTER_FAILURE
        except DialError as error:
            self._refused(error)
        finally:
            self._is_opening = False
            self._opened.notify(unreachable)

    def _tenant_of(self, token: str) -> str:
        """Return the tenant whose own keys may have signed a token."""
        return self.settings.tenant_id or only_tenant(token)

    def _refused(self, error: DialError) -> None:
        is_temporary = error.status is None or error.status >= 500
        self._next_attempt = self._clock.seconds() + (_RETRY_AFTER_FAILURE if is_temporary else _RETRY_AFTER_REFUSAL)
        self._was_silent = False
        self._refusal = str(error)
        if error.status == 503 and self._use_next_node is not None:
            self._use_next_node()

    def _start(self, accepted: Accepted, stream: ByteStream) -> tuple[None, WebSocketTransport]:
        def node_leaves() -> None:
            self._leave(session)

        def closed(reason: Failure) -> None:
            self._closed(session, reason)

        def noticed(text: bytes) -> None:
            cut = _CUT_STREAM.fullmatch(text)
            if cut and (found := session.find(int(cut[1]))):
                found.abort_because(Failure(PicoError(cut[2].decode("utf-8", "replace"))))

        session = TunnelSession(
            Role.CLIENT,
            clock=self._clock,
            turn=self._turn,
            settings=_SETTINGS,
            on_stream=None,
            on_going_away=node_leaves,
            on_closed=closed,
        )
        carrier = WebSocketTransport(session, stream)
        carrier.on_notice = noticed
        self._sessions.append(session)
        self._refusal = ""
        self._was_silent = False
        return None, carrier

    def _leave(self, session: TunnelSession) -> None:
        """Open no more streams on a connection, and close it after its last stream."""
        if session in self._sessions:
            self._sessions.remove(session)
            self._leaving.add(session)
            background(Deferred.fromCoroutine(self._close_when_unused(session)), _log, "closing a shared connection")

    async def _close_when_unused(self, session: TunnelSession) -> None:
        await wait_until(lambda: not session.streams, self._clock)
        await self._confirm(session)
        session.close()

    async def _confirm(self, session: TunnelSession) -> None:
        """Wait for the answer to a GOAWAY. Closing earlier could reset the connection while data is in flight."""
        session.go_away()
        await wait_until(lambda: session.go_away_received or not session.open, self._clock)

    def _closed(self, session: TunnelSession, reason: Failure) -> None:
        self._leaving.discard(session)
        if session not in self._sessions:
            return
        self._sessions.remove(session)
        if reason.check(TunnelTimedOut):
            _log.warn("{url} does not respond any more", url=self.settings.url.text)
            self._was_silent = True
            if self._use_next_node is not None:
                self._use_next_node()
