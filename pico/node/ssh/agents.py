"""Creates the in-process agents that serve an SSH client's forwarded ports, and connects them to node and service."""

from __future__ import annotations

import socket
from collections.abc import Callable
from hashlib import sha256
from typing import Final, cast

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IAddress,
    IProtocol,
    IProtocolFactory,
    IReactorSocket,
    IReactorTCP,
    IStreamClientEndpoint,
)
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.access.store import AccessStore, store_in
from pico.agent.assembly import make_agent
from pico.agent.endpoints.endpoint_set import LocalService
from pico.agent.events import AgentConnected, AgentEvent, AgentRefused
from pico.agent.options import DialOptions, Observers, Runtime
from pico.agent.service import AgentService
from pico.config.agent import AgentConfig
from pico.config.connect import Connect
from pico.config.listener import ListenerConfig
from pico.dialing.dialer import LocalNode
from pico.net.deadlines import Deadlines
from pico.net.listening import adopt
from pico.net.waiters import Waiters
from pico.node.ssh.channel import Channel
from pico.node.ssh.connection import ChannelRefused, Connection
from pico.node.ssh.interfaces import SSHUser
from pico.node.ssh.messages import number, string
from pico.node.ssh.stream import ChannelStream
from pico.tunnel.endpoint import explain_whole_host, readable_name
from pico.tunnel.handshake import is_valid_header_value

#: Seconds that requests in flight have to finish when an SSH client leaves or the node shuts down.
GRACE_PERIOD: Final = 30.0

#: The timeout in seconds for an SSH client to connect to its service.
_CONNECT_TIMEOUT: Final = 30.0


@implementer(IStreamClientEndpoint)
class OwnNodeEndpoint:
    """A Twisted client endpoint that connects to this process's own upstream port through a socket pair."""

    def __init__(self, reactor: IReactorSocket, port: IProtocolFactory, peer: IAddress) -> None:
        """:param peer: the SSH client's address, which the upstream port sees as the agent's address."""
        self._reactor = reactor
        self._port = port
        self._peer = peer

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        server = self._port.buildProtocol(self._peer)
        client = protocolFactory.buildProtocol(self._peer)
        if server is None or client is None:
            return fail(ConnectError(string="the node accepts no more connections"))
        ours, theirs = socket.socketpair()
        with ours, theirs:
            adopt(self._reactor, theirs, server, self._peer)
            adopt(self._reactor, ours, client)
        return succeed(client)


@implementer(IStreamClientEndpoint)
class ForwardedService:
    """A Twisted client endpoint for the service behind a forwarded port. Each connection is an SSH channel."""

    name = "the service of this SSH client"

    def __init__(
        self,
        connection: Connection,
        address: bytes,
        port: int,
        *,
        peer: IAddress,
        host: IAddress,
        deadlines: Deadlines,
        held: bool = False,
    ) -> None:
        """:param address: the bind address of the client's forwarding request, by which, with ``port``, the client
            finds the service.
        :param peer: the SSH client's address.
        :param host: the node's address.
        :param held: whether connections wait until :meth:`release` is called.
        """
        self.held = held
        self._refused = False
        self._released: Waiters[None] = Waiters()
        self._connection = connection
        self._deadlines = deadlines
        self._peer = peer
        self._host = host
        # The last two fields are the originator's address, which is not known yet.
        self._details = string(address) + number(port) + string("127.0.0.1") + number(0)

    def release(self) -> None:
        """Open the connections that are waiting, and open later connections without delay."""
        self.held = False
        self._released.notify(None)

    def refuse(self) -> None:
        """Fail the connections that have waited, and all later ones."""
        self._refused = True
        self.release()

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        if self.held:
            return self._released.wait().addCallback(lambda _: self.connect(protocolFactory))
        if self._refused:
            return fail(ConnectError(string="the port is not forwarded any more"))
        opening: list[ChannelStream] = []
        connected: Deferred[IProtocol] = Deferred(lambda _: opening[0].cancel())

        def make_stream(channel: Channel) -> ChannelStream:
            opening.append(
                ChannelStream(
                    self._connection,
                    channel,
                    protocolFactory,
                    connected,
                    peer=self._peer,
                    host=self._host,
                    deadlines=self._deadlines,
                )
            )
            return opening[0]

        try:
            self._connection.open(b"forwarded-tcpip", self._details, make_stream)
        except ChannelRefused as error:
            return fail(ConnectError(string=str(error)))
        return connected.addTimeout(_CONNECT_TIMEOUT, self._deadlines.clock, _timed_out)

    def drain(self) -> None:
        """Refuse the connections that are still waiting for :meth:`release`, and all later ones, because the SSH client
        is being disconnected. This does nothing after a release.
        """
        if self.held:
            self.refuse()

    def stop(self) -> Deferred[None]:
        return succeed(None)


def _timed_out(result: object, timeout: float) -> Failure:
    return Failure(ConnectTimeout())


def _refuse_whole_host(event: AgentEvent) -> AgentEvent:
    """Turn a "connected" event into a refusal, which ends the forward, if the endpoint's name is a full hostname."""
    problem = explain_whole_host(event.endpoint, event.proxy) if isinstance(event, AgentConnected) else ""
    return AgentRefused(event.endpoint, problem) if problem else event


class AgentMaker:
    """Creates in-process agents, which connect to the node that they run in."""

    def __init__(
        self,
        reactor: IReactorTCP,
        dial: Callable[[IAddress], IStreamClientEndpoint],
        *,
        secret: bytes,
        deadlines: Deadlines,
    ) -> None:
        """:param dial: returns an endpoint for the node, such as :class:`OwnNodeEndpoint`, for an SSH client's address.
        :param secret: a secret that all nodes share, so that visitors' passwords and sessions survive a reconnect.
        """
        self._reactor = reactor
        self._dial = dial
        self._deadlines = deadlines
        self._access_key = sha256(b"visitors of ssh clients\0" + secret).hexdigest()

    def password_for(self, user: SSHUser, endpoint: str) -> str:
        """Return a visitor password that is easy to read aloud. The same user and endpoint always get the same one."""
        sealer = store_in("").sealer(self._access_key)
        return readable_name(sealer.digest("password", user.tenant, user.name, endpoint).hex())

    def _key_of(self, user: SSHUser) -> str:
        """Return the key for a user's visitor sessions, so that they are invalid for the endpoint's next user."""
        return store_in("").sealer(self._access_key).digest("visitors", user.tenant, user.name).hex()

    def make(
        self,
        user: SSHUser,
        peer: IAddress,
        listener: ListenerConfig,
        service: ForwardedService,
        on_event: Callable[[AgentEvent], None],
        on_notice: Callable[[str], None],
        *,
        requests: bool,
        access_store: AccessStore | None = None,
    ) -> AgentService:
        """Create the agent for a forwarded port.

        :param on_notice: called with each notice that the node sends about the endpoint.
        :param requests: whether to report each request as an event.
        :param access_store: the store in which the agent finds the answers to visitors' access requests.
        :raises pico.errors.ConfigError: a setting cannot be used.
        """
        config = AgentConfig(
            listeners=(listener,),
            connect=Connect(
                token=user.token,
                tenant_id=user.tenant if is_valid_header_value(user.tenant) else "",
                keepalive_interval=0.0,
            ),
            access_key=self._key_of(user) if listener.access else "",
            grace_period=GRACE_PERIOD,
        )
        return make_agent(
            config,
            Runtime(self._reactor, self._deadlines.clock, deadlines=self._deadlines),
            Observers(lambda event: on_event(_refuse_whole_host(event)), requests=requests),
            DialOptions(node=LocalNode(self._dial(peer), lambda _, notice: on_notice(notice))),
            state=access_store or "",
            local={listener.endpoint_id: cast(LocalService, service)},
        )
