"""Detects a service address that is really the node's own port, and stops the agent in that case."""

from __future__ import annotations

from typing import cast

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTCP, IReactorTime
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from pico.agent.events import AgentConnected, AgentEvent
from pico.config.addresses import ServiceAddress, parse_service_of
from pico.config.agent import AgentConfig
from pico.errors import ConfigError, PicoError
from pico.net.connecting import make_client_endpoint
from pico.net.waiters import SingleProtocolFactory
from pico.tunnel.endpoint import PROBE_TIMEOUT, link_to, loop_probe, shows_loop


class _Probe(Protocol):
    """Sends a probe request to find out whether the address of a service is really a node.

    :ivar answered: fires with ``True`` if a node has responded.
    """

    def __init__(self, probe: bytes) -> None:
        self.answered: Deferred[bool] = Deferred()
        self._probe = probe

    def connectionMade(self) -> None:
        assert self.transport is not None
        self.transport.write(self._probe)

    def dataReceived(self, data: bytes) -> None:
        """Check the response. Its first line is assumed to arrive in one piece."""
        assert self.transport is not None
        self.transport.loseConnection()
        if not self.answered.called:
            self.answered.callback(shows_loop(data))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.answered.called:
            self.answered.callback(False)


def leads_back(service: ServiceAddress, url: str, reactor: IReactorTCP) -> Deferred[bool]:
    """Find out whether a service's address is really the node, so that requests would run in a loop.

    :param url: the public URL of the endpoint.
    """
    text = loop_probe(service, url) if service.is_on_network else b""
    if not text:
        return succeed(False)
    probe = _Probe(text)
    endpoint = make_client_endpoint(reactor, service.host, service.port, PROBE_TIMEOUT)
    connecting = endpoint.connect(cast(IProtocolFactory, SingleProtocolFactory(cast(IProtocol, probe))))
    answered = connecting.addCallback(lambda _: probe.answered).addTimeout(PROBE_TIMEOUT, IReactorTime(reactor))
    return answered.addErrback(lambda _: False)  # requests will find out


class LoopCheck:
    """Probes each HTTP service whose address might be the node's own, as soon as its endpoint is connected.

    :ivar found: fires with an error that names the first endpoint whose requests would loop.
    """

    def __init__(self, config: AgentConfig, reactor: IReactorTCP) -> None:
        self._reactor = reactor
        # With another host, the node may lead to another endpoint.
        self._unchecked = {
            each.endpoint_id: parse_service_of(each.protocol, each.addr)
            for each in config.listeners
            if each.protocol == "http" and not each.custom_host
        }
        self.found: Deferred[PicoError] = Deferred()

    def event(self, event: AgentEvent) -> None:
        service = self._unchecked.pop(event.endpoint, None) if isinstance(event, AgentConnected) else None
        if service is None or not isinstance(event, AgentConnected):
            return
        text = f"{event.endpoint}: port {service.port} is that of the node itself; give the port of your service"
        url = link_to(event.endpoint, event.url, event.proxy).url

        def checked(loop: bool) -> None:
            if loop:
                self.stop(ConfigError(text))

        leads_back(service, url, self._reactor).addCallback(checked)

    def stop(self, error: PicoError) -> None:
        """Fire :attr:`found` with an error, which stops the agent. Only the first call has an effect."""
        if not self.found.called:
            self.found.callback(error)
