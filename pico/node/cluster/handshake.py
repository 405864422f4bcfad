"""Authenticated connections to other nodes, and from them."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import cast

import attrs
from OpenSSL.SSL import Error as TLSError
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectingCancelledError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IDelayedCall,
    IProtocol,
    IProtocolFactory,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
    ITCPTransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.errors import PicoError, RemoteProtocolError, describe_error
from pico.net.addresses import format_host_port
from pico.net.connecting import make_client_endpoint
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.tls_endpoint import TLSEndpoint, TLSFailed, Trust
from pico.net.transport import address_of
from pico.net.waiters import SingleProtocolFactory
from pico.wire.events import Failed
from pico.wire.link_handshake import NONCE_SIZE, Event, Handshake, HandshakeFailure, NodeInstance, Purpose, Role, State

_log = Logger(namespace="cluster")


class LinkError(PicoError):
    """Connecting to another node failed.

    :ivar refusal: the reason, if the handshake failed.
    """

    def __init__(self, reason: str, refusal: HandshakeFailure | None = None) -> None:
        super().__init__(reason)
        self.refusal = refusal


@attrs.define
class Credentials:
    """This node's identity and secrets.

    :ivar own: this node's ID and generation. The generation is raised if the cluster knows a higher one from an earlier
        start.
    :ivar keys: the cluster's keys, also for gossip; the first is used, all are accepted. Empty for no authentication.
    """

    own: NodeInstance
    keys: Sequence[bytes] = attrs.field(default=(), repr=False)

    def make_client(self, purpose: Purpose, deadline: float, expected: NodeInstance | None = None) -> Handshake:
        """Return the client-side state machine of the handshake in which two nodes authenticate each other, using this
        node's ID and secrets. See :class:`Handshake` for the parameters.
        """
        nonce = os.urandom(NONCE_SIZE)
        return Handshake(Role.CLIENT, self.own, self.keys, nonce, deadline=deadline, purpose=purpose, expected=expected)

    def make_server(self, deadline: float) -> Handshake:
        """Return the server-side state machine of the handshake in which two nodes authenticate each other, using this
        node's ID and secrets.
        """
        return Handshake(Role.SERVER, self.own, self.keys, os.urandom(NONCE_SIZE), deadline=deadline)


class HandshakeProtocol(Protocol):
    """Authenticates the other node, then hands the connection over to another protocol.

    :ivar done: fires with the other node after the handover, or with ``None`` if ``decide`` refused the node. It fails
        with :class:`RemoteProtocolError`. Cancelling it drops the connection.
    """

    def __init__(
        self,
        core: Handshake,
        *,
        clock: IReactorTime,
        decide: Callable[[NodeInstance, Purpose], IProtocol | HandshakeFailure],
    ) -> None:
        """:param decide: returns the next protocol for an authenticated node. On a server, it may return a refusal
        instead.
        """
        self._core = core
        self._clock = clock
        self._decide = decide
        self._timer: IDelayedCall | None = None
        self.done: Deferred[NodeInstance | None] = Deferred(self._cancelled)

    def connectionMade(self) -> None:
        deadline = self._core.next_deadline()
        if deadline is not None:
            self._timer = self._clock.callLater(max(0.0, deadline - self._clock.seconds()), self._time_out)
        self._flush()

    def dataReceived(self, data: bytes) -> None:
        self._handle(self._core.receive_data(data))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        events = self._core.receive_eof()
        if events and reason.check(TLSError):
            # With TLS 1.3, a client learns only after its own handshake that its certificate was refused.
            why = f"it refuses the certificate of this node ({describe_error(reason.value)})"
            self._close(RemoteProtocolError(HandshakeFailure.CLOSED, why))
        else:
            self._handle(events)

    def _time_out(self) -> None:
        self._handle(self._core.handle_timer(self._clock.seconds()))

    def _handle(self, events: list[Event]) -> None:
        if not events:
            self._flush()
            return
        (event,) = events
        if isinstance(event, Failed):
            self._close(event.error)
            return
        protocol = self._decide(event.peer, event.purpose)
        if isinstance(protocol, HandshakeFailure):
            self._core.refuse(protocol)
            self._close(None)
            return
        if self._core.state is State.DECIDING:
            self._core.accept()
        self._flush()
        self._stop_timer()
        leftover = self._core.take_leftover()
        hand_over(cast(IStreamTransport, self.transport), protocol)
        self.done.callback(event.peer)
        if leftover:
            protocol.dataReceived(leftover)

    def _close(self, error: RemoteProtocolError | None) -> None:
        self._flush()
        self._stop_timer()
        if self.transport is not None:
            self.transport.loseConnection()
        if not self.done.called and error is None:
            self.done.callback(None)
        elif not self.done.called:
            self.done.errback(error)

    def _cancelled(self, _: Deferred[NodeInstance | None]) -> None:
        self._stop_timer()
        if self.transport is not None:
            cast(ITCPTransport, self.transport).abortConnection()

    def _flush(self) -> None:
        data = self._core.data_to_send()
        if data and self.transport is not None:
            self.transport.write(data)

    def _stop_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()


@implementer(IStreamClientEndpoint)
@attrs.frozen
class NodeEndpoint:
    """A Twisted client endpoint that makes authenticated connections to one node, for one purpose."""

    _dialer: NodeDialer
    _host: str
    _port: int
    _purpose: Purpose
    _expected: NodeInstance

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        protocols: list[IProtocol] = []

        def make(_: NodeInstance) -> IProtocol:
            protocols.append(cast(IProtocol, protocolFactory.buildProtocol(address_of((self._host, self._port)))))
            return protocols[0]

        dialled = self._dialer.dial(self._host, self._port, self._purpose, make, self._expected)
        return dialled.addCallback(lambda _: protocols[0])


class NodeDialer:
    """Opens authenticated connections to other nodes of the cluster."""

    def __init__(
        self,
        credentials: Credentials,
        *,
        reactor: IReactorTCP,
        clock: IReactorTime,
        timeout: float,
        trust: Trust | None = None,
        tls_optional: bool = False,
    ) -> None:
        """:param timeout: seconds for connecting and the handshake together.
        :param trust: the TLS settings, or ``None`` to connect without TLS.
        :param tls_optional: whether to fall back to plain TCP if the TLS handshake fails.
        """
        self.credentials = credentials
        self._reactor = reactor
        self._clock = clock
        self._timeout = timeout
        self._trust = trust
        self._tls_optional = tls_optional

    def dial(
        self,
        host: str,
        port: int,
        purpose: Purpose,
        make: Callable[[NodeInstance], IProtocol],
        expected: NodeInstance | None = None,
    ) -> Deferred[NodeInstance]:
        """Connect to a node.

        :param make: makes the protocol that the connection is handed over to after the handshake.
        :param expected: the node to reach, or ``None`` for any.
        :return: fires with the node after the handover; fails with :class:`LinkError`. Cancelling it drops the
            connection.
        """
        return Deferred.fromCoroutine(self._dial(host, port, purpose, make, expected))

    async def _dial(
        self,
        host: str,
        port: int,
        purpose: Purpose,
        make: Callable[[NodeInstance], IProtocol],
        expected: NodeInstance | None,
    ) -> NodeInstance:
        address = format_host_port((host, port))
        core = self.credentials.make_client(purpose, self._clock.seconds() + self._timeout, expected)
        handshake = HandshakeProtocol(core, clock=self._clock, decide=lambda peer, _: make(peer))
        try:
            await self._connect(host, port, handshake)
            return cast(NodeInstance, await handshake.done)
        except RemoteProtocolError as error:
            reason = f"handshake with the node at {address} failed: {error.reason}"
            raise LinkError(reason, HandshakeFailure(error.code)) from None
        except ConnectingCancelledError:
            raise CancelledError from None
        except ConnectTimeout:
            raise LinkError(f"cannot connect to {address}: no response within {self._timeout:g}s") from None
        except CancelledError:
            raise
        except TLSFailed as error:
            advice = "cluster.tls must be set on both nodes, with the same CA"
            raise LinkError(f"cannot connect to {address}: {describe_error(error)}; {advice}") from error
        except Exception as error:
            raise LinkError(f"cannot connect to {address}: {describe_error(error)}") from error

    async def _connect(self, host: str, port: int, protocol: IProtocol) -> None:
        endpoint = make_client_endpoint(self._reactor, host, port, self._timeout)
        if self._trust is not None:
            secured = TLSEndpoint(endpoint, host, self._clock, self._timeout, self._trust)
            try:
                await secured.connect(SingleProtocolFactory(protocol))
            except TLSFailed as error:
                if not self._tls_optional:
                    raise
                _log.warn(
                    "connecting to {address} without TLS: {reason}; do not turn off cluster.tls.optional yet",
                    address=format_host_port((host, port)),
                    reason=describe_error(error),
                )
            else:
                return
        await endpoint.connect(SingleProtocolFactory(protocol))
