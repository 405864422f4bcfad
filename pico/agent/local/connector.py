"""Connects to the service of an endpoint, with TLS if its URL says so, and remembers why that has failed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectingCancelledError, DNSLookupError
from twisted.internet.error import ConnectionRefusedError as ConnectRefused
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IProtocol,
    IProtocolFactory,
    IReactorSocket,
    IReactorTCP,
    IReactorTime,
    IStreamClientEndpoint,
    ITransport,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.agent.http.hints import needs_close_notify
from pico.agent.local.unix import UnixEndpoint
from pico.config.addresses import ServiceAddress
from pico.config.listener import ListenerConfig
from pico.errors import describe_error
from pico.net.connecting import Permit, make_client_endpoint
from pico.net.lookup import LookupTimeout
from pico.net.socket_limit import limit_sockets
from pico.net.tls_advice import with_advice
from pico.net.tls_endpoint import MALFORMED_CERTIFICATE, TLSEndpoint, TLSFailed, make_trust

#: Parts of the errors that ``tls.legacy`` may remedy. Some old servers just hang up if they share no cipher with us.
_OF_OLD_TLS: Final = (
    "unsupported protocol",
    "alert protocol version",
    "legacy",
    "too small",
    "too short",
    "too weak",
    "wrong signature type",
    "wrong cipher",
    "alert handshake failure",
    "alert insufficient security",
    "it closed the connection",
)


def make_service_endpoint(
    reactor: IReactorTCP, clock: IReactorTime, service: ServiceAddress, timeout: float, permit: Permit | None = None
) -> IStreamClientEndpoint:
    """Return the client endpoint for the Unix socket or the port of a service, without TLS."""
    if service.socket:
        return UnixEndpoint(cast(IReactorSocket, reactor), clock, service.socket, timeout)
    return make_client_endpoint(reactor, service.host, service.port, timeout, permit=permit)


class _HangUp(Protocol):
    def connectionMade(self) -> None:
        cast(ITransport, self.transport).loseConnection()


@implementer(IStreamClientEndpoint)
class ServiceConnector:
    """Connects to one service.

    A TLS service is asked for each of :meth:`ListenerConfig.server_names` in turn, until a handshake succeeds. No
    request is sent before that, so none is sent twice.

    :ivar problem: why the latest connection has failed, with the next step; empty if it has not failed, or if it was
        only refused or timed out.
    """

    def __init__(
        self,
        config: ListenerConfig,
        service: ServiceAddress,
        reactor: IReactorTCP,
        clock: IReactorTime,
        *,
        on_result: Callable[[BaseException | None], None],
        permit: Permit | None = None,
    ) -> None:
        """:param on_result: is called with the error of each connection that fails, and with ``None`` for each other.
        :raises pico.errors.ConfigError: a file of the TLS settings cannot be used.
        """
        self.problem = ""
        self._on_result = on_result
        self._config = config
        self._service = service
        plain = limit_sockets(make_service_endpoint(reactor, clock, service, config.timeout, permit), reactor)
        self._endpoints = [plain]
        if service.scheme == "https":
            trust = make_trust(config.tls, f"{config.endpoint_id}: tls", legacy=config.tls.legacy)
            names = config.server_names(service)
            protocols = (b"h2",) if config.http2 else ()
            optional = not needs_close_notify(config.tls)
            self._endpoints = [
                TLSEndpoint(plain, name, clock, config.timeout, trust, protocols, names, self._tls_failed, optional)
                for name in names
            ]

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        first, *others = self._endpoints
        connecting = first.connect(protocolFactory)
        for endpoint in others:
            connecting.addErrback(self._try_next, endpoint, protocolFactory)
        return connecting.addCallbacks(self._connected, self._failed)

    def test(self) -> Deferred[IProtocol]:
        """Connect and disconnect at once, to give ``on_result`` a result."""
        return self.connect(cast(IProtocolFactory, Factory.forProtocol(_HangUp)))

    def _try_next(
        self, reason: Failure, endpoint: IStreamClientEndpoint, factory: IProtocolFactory
    ) -> Deferred[IProtocol] | Failure:
        if not reason.check(TLSFailed):
            return reason
        # The failure for the preferred name is the one to report.
        return endpoint.connect(factory).addErrback(lambda later: reason if later.check(TLSFailed) else later)

    def _connected(self, protocol: IProtocol) -> IProtocol:
        self.problem = ""
        self._on_result(None)
        return protocol

    def _failed(self, reason: Failure) -> Failure:
        if reason.check(TLSFailed):
            self._tls_failed(reason.getErrorMessage())
            return Failure(TLSFailed(self.problem))
        if not reason.check(CancelledError, ConnectingCancelledError):
            self._on_result(reason.value)
        if reason.check(DNSLookupError):
            self.problem = f"there is no address for the name {self._service.host}; correct it"
        elif reason.check(LookupTimeout):
            self.problem = f"DNS has not resolved the name {self._service.host} in time; check the name servers"
        elif self._service.socket and reason.check(FileNotFoundError):
            self.problem = "the socket does not exist; start the service, or correct the path"
        elif self._service.socket and reason.check(PermissionError):
            self.problem = "permission denied; let the agent's user write to the socket, for example through its group"
        elif reason.check(ConnectRefused, ConnectTimeout):
            self.problem = ""
        elif not reason.check(CancelledError, ConnectingCancelledError):
            self.problem = describe_error(reason.value)
        return reason

    def _tls_failed(self, reason: str) -> None:
        self._on_result(TLSFailed(reason))
        if "alert internal error" in reason:
            # Servers that are written in Go, such as Caddy, send this alert for an unknown name.
            name = self._config.server_names(self._service)[0]
            self.problem = f"{reason}; it may have no certificate for {name}; name its site with --host-header"
        elif "no application protocol" in reason:
            self.problem = f"{reason}; it does not speak HTTP/2; remove --http2 (http2)"
        elif reason == MALFORMED_CERTIFICATE:
            self.problem = f"{reason}; replace it, or accept any certificate with --tls-skip-verify"
        else:
            self.problem = with_advice(reason, self._config.tls, "tls")
            if not self._config.tls.legacy and any(words in reason for words in _OF_OLD_TLS):
                self.problem += "; if the service only has outdated TLS, allow that with --tls-legacy (tls.legacy)"
