"""Connecting through an HTTP proxy (RFC 9110 section 9.3.6), as many companies require."""

from __future__ import annotations

from typing import cast

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectingCancelledError, ConnectionDone, ConnectionLost
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import IProtocol, IProtocolFactory, IReactorTCP, IReactorTime, IStreamClientEndpoint
from zope.interface import implementer

from pico.config.sections import ClientTLS
from pico.errors import PicoError, describe_error
from pico.net.attempts import DialAttempt
from pico.net.connecting import make_client_endpoint
from pico.net.find_proxy import Proxy, ProxyResponseReader
from pico.net.first_message import FirstReply
from pico.net.http.transport import hand_over
from pico.net.tls_advice import with_advice
from pico.net.tls_endpoint import TLSEndpoint
from pico.net.waiters import SingleProtocolFactory


class ProxyError(PicoError):
    """The proxy did not connect to the host."""


@implementer(IStreamClientEndpoint)
@attrs.frozen
class ProxyEndpoint:
    """Connects to a host and port through a proxy.

    :param timeout: seconds for the connection to the proxy. Its response has no time limit.
    """

    _proxy: Proxy
    _host: str
    _port: int
    _reactor: IReactorTCP
    _clock: IReactorTime
    _timeout: float
    _attempt: DialAttempt | None = None

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> IProtocol:
        address = self._proxy.address
        endpoint = make_client_endpoint(self._reactor, address.host, address.port, self._timeout, attempt=self._attempt)
        if address.scheme == "https":
            endpoint = TLSEndpoint(endpoint, address.host, self._clock, self._timeout)
        reply = FirstReply(ProxyResponseReader(self._proxy, self._port), self._proxy.request(self._host, self._port))
        try:
            await endpoint.connect(SingleProtocolFactory(cast(IProtocol, reply)))
            problem = await reply.received
        except (CancelledError, ConnectingCancelledError):
            raise
        except ConnectTimeout:
            problem = "no answer"
        except (ConnectionDone, ConnectionLost):
            problem = "it closed the connection without a response"
        except Exception as error:
            problem = with_advice(describe_error(error), ClientTLS(), "")
        else:
            protocol = None if problem else factory.buildProtocol(reply.transport.getPeer())
            if protocol is not None:
                hand_over(reply.transport, protocol)
                return protocol
            reply.transport.abortConnection()
        raise ProxyError(f"proxy {address}: {problem or 'the connection was rejected'}")
