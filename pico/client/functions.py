"""The functions that most Twisted programs need: :func:`listen` and :func:`connect`.

Settings that are not passed as arguments come from the environment (``PICO_CONNECT__URL`` …) and the user's profile, as
for ``pico agent`` and ``pico forward``. Invalid settings raise an error at once. If a node refuses, the Deferred fails.
"""

from __future__ import annotations

import os
import time
from abc import abstractmethod
from typing import Protocol, cast
from urllib.parse import urlsplit

import attrs
from twisted.internet.address import HostnameAddress
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IAddress,
    IListeningPort,
    IProtocol,
    IProtocolFactory,
    IReactorTCP,
    IReactorTime,
    IStreamServerEndpoint,
)
from twisted.logger import Logger
from zope.interface import implementer

from pico.base.names import CLIENTS
from pico.config.addresses import PROXY_PORT
from pico.config.connect import Connect
from pico.dialing.client_endpoint import ClientEndpoint
from pico.dialing.core import PROTECTED, refusal_delays
from pico.dialing.dialer import RoundRobinDialer, make_agent_token, make_dialers
from pico.dialing.listener import Listener
from pico.dialing.node_client import NodeClient, make_dial_settings
from pico.dialing.settings import TOKEN_FILE, load_agent, load_forward
from pico.dialing.token import make_token
from pico.errors import PicoError
from pico.net.deadlines import Deadlines
from pico.tunnel.endpoint import explain_whole_host, link_to, machine_name
from pico.tunnel.handshake import DialError, ProxyAddress
from pico.tunnel.opening import IncomingStream
from pico.tunnel.stream import TunnelStream
from pico.wire.link_streams import Preamble

_log = Logger(namespace="client")


@implementer(IStreamServerEndpoint)
@attrs.frozen
class ServerEndpoint:
    """A Twisted server endpoint that accepts the connections of a Pico endpoint instead of listening on a port.

    :ivar grace: the seconds that open connections get to finish after ``stopListening``.
    :ivar token_file: the file from which the token was read, which is watched for a new token.
    """

    reactor: IReactorTCP
    name: str
    connect: Connect
    grace: float = 30.0
    token_file: str = ""

    def listen(self, protocolFactory: IProtocolFactory) -> Deferred[IListeningPort]:  # noqa: N803 - Twisted's
        """Serve the endpoint.

        :return: a Deferred that fires when clients can reach the endpoint, or fails with
            :class:`~pico.tunnel.handshake.DialError` if a node refuses the tunnel.
        """
        port = EndpointPort(self, protocolFactory)
        return cast("Deferred[IListeningPort]", port.start())


@implementer(IListeningPort)
class ServedEndpoint:
    """An endpoint that this program serves, presented as a Twisted listening port.

    :ivar url: the public URL of the endpoint.
    """

    def __init__(self, tenant: str, grace: float) -> None:
        """:param grace: the seconds that open connections get to finish after :meth:`stopListening`."""
        self._connected: Deferred[ServedEndpoint] | None = None
        self._grace = grace
        self._tenant = tenant
        self.url = ""

    def start(self) -> Deferred[ServedEndpoint]:
        """Connect to a node and start serving the endpoint.

        :return: a Deferred that fires when clients can reach the endpoint, or fails with
            :class:`~pico.tunnel.handshake.DialError` if a node refuses the tunnel.
        """
        connected = self._connected = Deferred[ServedEndpoint](self._cancelled)
        self.startListening()
        return connected

    @abstractmethod
    def startListening(self) -> None:
        """Start connecting to a node."""

    def stopListening(self) -> Deferred[None]:
        """Stop accepting connections, and wait for open connections to finish."""
        return self.stop(self._grace)

    @abstractmethod
    def stop(self, grace: float) -> Deferred[None]:
        """Stop accepting connections, and give open connections ``grace`` seconds to finish."""

    def getHost(self) -> IAddress:
        """Return the public host and port at which clients reach the endpoint."""
        link = urlsplit(self.url)
        port = link.port or (443 if link.scheme == "https" else 80)
        return cast(IAddress, HostnameAddress((link.hostname or "").encode("ascii"), port))

    def _cancelled(self, connected: Deferred[ServedEndpoint]) -> None:
        self._connected = None
        self.stop(0.0)

    def give_up(self, error: PicoError) -> bool:
        """Stop and fail :meth:`start` with the error, unless the endpoint has been connected. Return whether it
        stopped.
        """
        waiting = self._connected
        self._connected = None
        if waiting is None:
            return False
        self.stop(0.0)
        waiting.errback(error)
        return True

    # Watcher

    def connected(self, endpoint: str, tunnel: HasAddress) -> None:
        """Record and log the endpoint's public URL if it has changed, and fire the Deferred of :meth:`start`."""
        link = link_to(endpoint, tunnel.url, tunnel.proxy, self._tenant)
        if link.url != self.url:
            self.url = link.url
            _log.info("{endpoint}: {url}", endpoint=endpoint, url=link.url)
            if problem := explain_whole_host(endpoint, tunnel.proxy):
                _log.warn("{endpoint}: {problem}", endpoint=endpoint, problem=problem)
        waiting = self._connected
        self._connected = None
        if waiting is not None:
            waiting.callback(self)

    def refused(self, endpoint: str, reason: str) -> None:
        """Fail :meth:`start` if the endpoint has never been connected; otherwise log the node's refusal."""
        if not self.give_up(DialError(f"{endpoint}: {reason}")):
            retry = "" if reason == PROTECTED else "; retrying at growing intervals"
            _log.error("{endpoint}: {reason}{retry}", endpoint=endpoint, reason=reason, retry=retry)

    def lost(self, endpoint: str, reason: str, retry_in: float) -> None:
        """Log that a tunnel was lost and when the next attempt to connect is due."""
        _log.warn("{endpoint}: {reason}; reconnecting in {wait:.1f}s", endpoint=endpoint, reason=reason, wait=retry_in)


class HasAddress(Protocol):
    """An object that has a node's URL and proxy address: a tunnel, or the event that reports a connected tunnel."""

    @property
    def url(self) -> str: ...
    @property
    def proxy(self) -> ProxyAddress: ...


class EndpointPort(ServedEndpoint):
    """An endpoint whose connections go directly to a Twisted protocol factory, without access rules."""

    def __init__(self, endpoint: ServerEndpoint, factory: IProtocolFactory) -> None:
        super().__init__(endpoint.connect.tenant_id, endpoint.grace)
        clock = IReactorTime(endpoint.reactor)
        dialers = make_dialers(
            endpoint.connect,
            make_agent_token(endpoint.connect, endpoint.token_file, os.environ, reactor=endpoint.reactor, clock=clock),
            os.environ,
            protocol=CLIENTS,
            machine=machine_name(),
            reactor=endpoint.reactor,
            deadlines=Deadlines(clock),
        )
        self._factory = factory
        self._listener = Listener(
            endpoint.name,
            dialer=RoundRobinDialer(dialers, clock=clock),
            clock=clock,
            on_stream=self._accept,
            watcher=self,
            refusals=refusal_delays(endpoint.connect.keepalive_interval, joined=bool(endpoint.connect.identity)),
        )

    def startListening(self) -> None:
        self._factory.doStart()
        self._listener.start()

    def stop(self, grace: float) -> Deferred[None]:
        return self._listener.stop(grace).addCallback(lambda _: self._factory.doStop())

    def _accept(self, stream: TunnelStream) -> None:
        if CLIENTS in stream.session.capabilities:
            stream.attach(cast(IProtocol, IncomingStream(self._build_for)))
            return
        protocol = self._build(stream)
        if protocol is None:
            stream.abortConnection()
        else:
            stream.attach(protocol)

    def _build_for(self, stream: TunnelStream, preamble: Preamble) -> IProtocol | None:
        return self._build(stream)

    def _build(self, stream: TunnelStream) -> IProtocol | None:
        return self._factory.buildProtocol(stream.getPeer())


def listen(
    name: str,
    factory: IProtocolFactory,
    *,
    server: str = "",
    token: str = "",
    tenant: str = "",
    profile: str = "",
    grace: float = 30.0,
    reactor: IReactorTCP | None = None,
) -> Deferred[EndpointPort]:
    """Serve an endpoint with a protocol factory, such as a ``Site``.

    :param server: address of a node: host, host:port or URL.
    :param token: the token with which the program authenticates to the node.
    :param profile: the name of a profile that ``pico login`` has saved.
    :param grace: the seconds that open connections get to finish after ``stopListening``.
    :return: a Deferred that fires with the listening port once clients can reach the port's ``url``.
    """
    endpoint = server_endpoint(
        reactor or global_reactor(), name, grace, server=server, token=token, tenant=tenant, profile=profile
    )
    return cast("Deferred[EndpointPort]", endpoint.listen(factory))


def connect(
    name: str,
    factory: IProtocolFactory,
    *,
    server: str = "",
    token: str = "",
    tenant: str = "",
    profile: str = "",
    reactor: IReactorTCP | None = None,
) -> Deferred[IProtocol]:
    """Connect to the service of an endpoint.

    :param server: the address of a node's proxy port.
    :return: the connected protocol.
    """
    return client_endpoint(
        reactor or global_reactor(), name, server=server, token=token, tenant=tenant, profile=profile
    ).connect(factory)


def server_endpoint(reactor: IReactorTCP, name: str, grace: float, **settings: str) -> ServerEndpoint:
    """Create the Twisted server endpoint that :func:`listen` uses, from the same settings."""
    loaded = load_agent(identity=True, **settings)
    return ServerEndpoint(reactor, name, loaded.config.connect, grace, loaded.files.get(TOKEN_FILE, ""))


def client_endpoint(reactor: IReactorTCP, name: str, **settings: str) -> ClientEndpoint:
    """Create the Twisted client endpoint that :func:`connect` uses, from the same settings."""
    loaded = load_forward(**settings)
    clock = IReactorTime(reactor)
    connect = loaded.config.connect
    token = make_token(connect, loaded.files.get(TOKEN_FILE, ""), clock=clock, time_of_day=time.time)
    nodes = make_dial_settings(connect, token, os.environ, port=PROXY_PORT)
    return ClientEndpoint(name, [NodeClient(each, reactor=reactor, clock=clock) for each in nodes])


def global_reactor() -> IReactorTCP:
    from twisted.internet import reactor

    return IReactorTCP(reactor)
