"""An HTTP client for Pico's own requests for small documents, built on Twisted's client. Proxied requests use
:mod:`pico.net.http` instead.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from string import punctuation
from typing import Final, cast
from urllib.parse import quote, urljoin, urlsplit

import attrs
from treq.client import HTTPClient
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IConsumer, IReactorTCP, IReactorTime, IStreamClientEndpoint, ITransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import URI, Agent, HTTPConnectionPool, ResponseDone
from twisted.web.http import PotentialDataLoss
from twisted.web.http_headers import Headers
from twisted.web.iweb import IAgentEndpointFactory, IBodyProducer, IResponse
from zope.interface import implementer

from pico.config.addresses import NodeURL
from pico.errors import PicoError, describe_error
from pico.net.connecting import make_client_endpoint
from pico.net.find_proxy import find_proxy
from pico.net.proxy import ProxyEndpoint
from pico.net.tls_endpoint import TLSEndpoint, Trust, system_trust

#: Redirects that are usually followed.
MAX_REDIRECTS: Final = 5

_REDIRECTS: Final = (301, 302, 303, 307, 308)


@attrs.frozen
class Document:
    """A complete HTTP response with its body in memory."""

    status: int
    headers: Headers
    body: bytes

    @property
    def content_type(self) -> bytes:
        return self.header("content-type").encode("latin-1") or b"application/octet-stream"

    def header(self, name: str) -> str:
        """Return the first value of a header, or an empty string."""
        return (self.headers.getRawHeaders(name) or [""])[0]


class WebClient:
    """A small HTTP client. It never follows a redirect for a request with a body, or from ``https`` to ``http``."""

    def __init__(
        self,
        reactor: IReactorTCP,
        *,
        connect_timeout: float,
        max_body: int,
        endpoint: IStreamClientEndpoint | None = None,
        trust: Trust | None = None,
        idle_timeout: int = 0,
        max_redirects: int = 0,
        environment: Mapping[str, str] = os.environ,
        decompress: bool = True,
    ) -> None:
        """:param connect_timeout: the connect timeout in seconds. The caller must limit the time of the whole request.
        :param endpoint: where to connect, instead of the host in the URL.
        :param trust: the CAs to trust, instead of the system's CAs.
        :param idle_timeout: how long to keep a connection for further requests, in seconds.
        :param max_redirects: the maximum number of redirects per request. Allow redirects only for trusted servers,
            because they can lead to internal addresses.
        :param environment: may name a proxy; see :func:`pico.net.find_proxy.find_proxy`.
        :param decompress: whether to ask for gzip and to decompress it. Otherwise bodies stay as they were sent.
        """
        self._reactor = reactor
        endpoints = _Endpoints(reactor, connect_timeout, endpoint, trust, environment)
        self._connections = HTTPConnectionPool(reactor, persistent=idle_timeout > 0)
        self._connections.cachedConnectionTimeout = idle_timeout
        self._agent = Agent.usingEndpointFactory(reactor, endpoints, self._connections)
        self._max_body = max_body
        self._max_redirects = max_redirects
        self._decompress = decompress

    def close(self) -> None:
        """Close idle connections."""
        self._connections.closeCachedConnections()

    async def request(
        self, method: str, url: str, headers: Headers | None = None, body: bytes | None = None
    ) -> Document:
        """Send a request and read the whole response. Cancelling closes the connection.

        :param url: ``http`` or ``https``.
        :raises PicoError: there is no complete response; the text is the reason.
        """
        followed = self._max_redirects if body is None else 0
        for _ in range(followed + 1):
            document = await self._request(method, url, headers, body)
            if not followed or document.status not in _REDIRECTS or not document.headers.hasHeader("location"):
                return document
            url = _redirected(url, document)
        raise PicoError(f"it redirects more than {followed} times")

    async def _request(self, method: str, url: str, headers: Headers | None, body: bytes | None) -> Document:
        try:
            response = await self._send(method, url, headers, None if body is None else _Content(body))
            receiver = _Body(self._max_body)
            response.deliverBody(receiver)
            content = await receiver.received
        except CancelledError:
            raise
        except Exception as error:
            # Twisted's client wraps the reasons of a failure.
            reasons = getattr(error, "reasons", None)
            reason = reasons[0].value if reasons else error
            if isinstance(reason, CancelledError | PicoError):
                raise reason from None
            raise PicoError(describe_error(reason)) from None
        return Document(response.code, response.headers, content)

    async def _send(self, method: str, url: str, headers: Headers | None, body: _Content | None) -> IResponse:
        if not self._decompress:  # treq always adds gzip to Accept-Encoding.
            target = quote(url, safe=punctuation).encode()
            return cast(IResponse, await self._agent.request(method.encode(), target, headers, body))
        # This client keeps cookies, which the next request must not get: it may be for another person.
        response = await HTTPClient(self._agent).request(
            method,
            url,
            headers=headers,
            data=body,
            allow_redirects=False,
            unbuffered=True,
            reactor=self._reactor,  # type: ignore[arg-type]  # treq wants a class, this is an interface
        )
        return cast(IResponse, response)


def _redirected(url: str, document: Document) -> str:
    """Return the URL that a redirect leads to; raise :class:`PicoError` if it cannot be used."""
    try:
        found = urljoin(url, document.header("location"))
        former = urlsplit(url).scheme
        scheme = urlsplit(found).scheme
    except ValueError:
        raise PicoError("it redirects to a malformed URL") from None
    if scheme not in ("https", former):
        raise PicoError(f"it redirects from {former} to {scheme}")
    return found


@implementer(IAgentEndpointFactory)
@attrs.frozen
class _Endpoints:
    _reactor: IReactorTCP
    _timeout: float
    _fixed: IStreamClientEndpoint | None
    _trust: Trust | None
    _environment: Mapping[str, str]

    def endpointForURI(self, uri: URI) -> IStreamClientEndpoint:  # noqa: N802 - Twisted's name
        if self._fixed is not None:
            return self._fixed
        host = uri.host.decode("ascii")
        secure = uri.scheme == b"https"
        clock = IReactorTime(self._reactor)
        proxy = find_proxy(NodeURL(secure, host, uri.port), "", self._environment)
        if proxy is None:
            endpoint = make_client_endpoint(self._reactor, host, uri.port, self._timeout)
        else:
            endpoint = ProxyEndpoint(proxy, host, uri.port, self._reactor, clock, self._timeout)
        if secure:
            return TLSEndpoint(endpoint, host, clock, self._timeout, self._trust or system_trust())
        return endpoint


@implementer(IBodyProducer)
class _Content:
    """Sends the body of a request at once. Twisted's own producer would use the global reactor."""

    def __init__(self, content: bytes) -> None:
        self.length = len(content)
        self._content = content

    def startProducing(self, consumer: IConsumer) -> Deferred[None]:  # noqa: N802 - Twisted's name
        consumer.write(self._content)
        return succeed(None)

    def pauseProducing(self) -> None:
        pass

    def resumeProducing(self) -> None:
        pass

    def stopProducing(self) -> None:
        pass


class _Body(Protocol):
    """Receives the body of a response.

    :ivar received: fires with the body; cancelling it closes the connection.
    """

    def __init__(self, limit: int) -> None:
        self.received: Deferred[bytes] = Deferred(lambda _: self._close())
        self._limit = limit
        self._data = bytearray()

    def dataReceived(self, data: bytes) -> None:
        self._data += data
        if len(self._data) > self._limit and not self.received.called:
            self.received.errback(PicoError(f"its response is larger than {self._limit} bytes"))
            self._close()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.received.called:
            self.received.callback(bytes(self._data) if reason.check(ResponseDone, PotentialDataLoss) else reason)

    def _close(self) -> None:
        cast(ITransport, self.transport).loseConnection()
