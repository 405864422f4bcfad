"""A TLS port that gets certificates when clients ask for them.

The port reads a client's first message before TLS begins. If the certificate for its name is known, TLS begins at once.
Else the connection is paused until there is one, for a few seconds at most. Connections for other names never wait.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from datetime import datetime
from typing import Protocol, cast

from OpenSSL.SSL import Connection, Context
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IAddress, IProtocol, IProtocolFactory, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.logger import Logger
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python.failure import Failure

from pico.base.log.text import without_device_key
from pico.net.http.transport import IStreamTransport
from pico.net.tls_server import ACME_PROTOCOL, ServerCertificates, TLSPortFactory, TLSServerProtocol
from pico.wire.client_hello import ClientHello, ClientHelloReader

_log = Logger(namespace="tls")

#: Seconds that a connection waits for a certificate.
MAX_WAIT = 9.0

#: The maximum number of connections that wait for a certificate. One name can take at most half of the slots that other
#: names leave free.
MAX_WAITING = 1000

#: The maximum number of cached OpenSSL contexts, each of which needs about 30 KiB.
MAX_READY = 1000

#: Fatal alerts (RFC 8446 section 6): internal_error, and unrecognized_name, which browsers and curl show.
_UNAVAILABLE = b"\x15\x03\x03\x00\x02\x02\x50"
UNKNOWN_NAME = b"\x15\x03\x03\x00\x02\x02\x70"


class PEMPair(Protocol):
    """A certificate and its private key, both in PEM format."""

    @property
    def chain(self) -> bytes: ...
    @property
    def key(self) -> bytes: ...


class IssuedCertificates(Protocol):
    """A source of automatically issued certificates."""

    def find(self, name: str) -> PEMPair | None:
        """Return a valid certificate for a server name, if one is available now.

        :param name: the name in lowercase; empty if the client has sent none.
        """

    def obtain(self, name: str) -> Deferred[PEMPair | None] | None:
        """Request a certificate that :meth:`find` did not have.

        :return: ``None`` if the name is not eligible. Otherwise a Deferred, which fires with ``None`` if no certificate
            is available now. Cancelling it only stops the waiting.
        """

    def answer(self, name: str) -> Deferred[PEMPair | None]:
        """Return the certificate that answers a CA's tls-alpn-01 challenge for a name (RFC 8737)."""

    def first_expiry(self) -> datetime | None:
        """Return the earliest expiry time among the certificates that should be renewed before they expire."""


class _Protocol(TLSServerProtocol):
    factory: OnDemandTLSPort
    _waiting: Deferred[Context | None] | None = None

    def makeConnection(self, transport: IStreamTransport) -> None:  # type: ignore[override]
        self._reader: ClientHelloReader | None = ClientHelloReader()
        self._received = bytearray()
        super().makeConnection(transport)

    def dataReceived(self, data: bytes) -> None:
        if self._reader is None:
            super().dataReceived(data)
            return
        self._received += data
        if self._waiting is not None:
            return
        hello = self._reader.receive_data(data)
        if isinstance(hello, ClientHello):
            self._choose(hello)
        elif hello is not None:
            self._begin(None)  # OpenSSL says what is wrong.

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        waiting = self._waiting
        self._waiting = None
        if waiting is not None:
            waiting.cancel()
        super().connectionLost(reason)

    def _choose(self, hello: ClientHello) -> None:
        chosen = self.factory.choose(hello)
        if not isinstance(chosen, Deferred):
            self._continue(hello, chosen, UNKNOWN_NAME)
            return
        self._waiting = chosen
        transport = cast(IStreamTransport, self.transport)
        transport.pauseProducing()

        def chose(result: Context | Failure | None) -> None:
            if isinstance(result, Failure) and not result.check(CancelledError):
                _log.failure("cannot use the certificate for {name}", result, name=without_device_key(hello.name))
            if self._waiting is not None:
                self._waiting = None
                transport.resumeProducing()
                self._continue(hello, None if isinstance(result, Failure) else result, _UNAVAILABLE)

        chosen.addBoth(chose)

    def _continue(self, hello: ClientHello, context: Context | None, alert: bytes) -> None:
        if context is not None:
            self._begin(context)
            return
        self.factory.refused += 1
        transport = cast(IStreamTransport, self.transport)
        if self.factory.on_refused is not None:
            client = getattr(transport.getPeer(), "host", "")
            name = without_device_key(hello.name)
            self.factory.on_refused(client, "no certificate", name or "the client sent no server name")
        # TLS has not begun, so its end is no other failure.
        self._lostTLSConnection = True
        transport.write(alert)
        transport.loseConnection()

    def _begin(self, context: Context | None) -> None:
        if context is not None:
            self._tlsConnection = Connection(context, None)
            self._tlsConnection.set_accept_state()
        self._reader = None
        received = bytes(self._received)
        self._received = bytearray()
        super().dataReceived(received)


class OnDemandTLSPort(TLSPortFactory):
    """Wraps a factory in TLS, with certificates from files or issued on demand.

    :ivar waiting: the number of connections that wait for a certificate.
    :ivar refused: the number of connections closed because there was no certificate for their name.
    """

    def __init__(
        self,
        certificates: ServerCertificates,
        issued: IssuedCertificates,
        factory: IProtocolFactory,
        clock: IReactorTime,
        *,
        ssh: IProtocolFactory | None = None,
        use_http2: Callable[[IProtocol], None] | None = None,
        on_refused: Callable[[str, str, str], None] | None = None,
    ) -> None:
        """:param certificates: the certificates from files, which take precedence over issued certificates."""
        super().__init__(certificates, factory, clock, ssh=ssh, use_http2=use_http2, on_refused=on_refused)
        self._issued = issued
        self._by_name = Counter[str]()
        self.waiting = 0
        self.refused = 0

    def buildProtocol(self, addr: IAddress | None) -> TLSMemoryBIOProtocol | None:  # type: ignore[override]
        protocol = self.wrappedFactory.buildProtocol(addr)
        return None if protocol is None else _Protocol(self, protocol)  # type: ignore[no-untyped-call]

    @property
    def expires(self) -> datetime | None:
        dates = [date for date in (super().expires, self._issued.first_expiry()) if date is not None]
        return min(dates, default=None)

    def choose(self, hello: ClientHello) -> Deferred[Context | None] | Context | None:
        """Choose the certificate for the server name in a TLS ClientHello. Return ``None`` if there is none for that
        name.
        """
        name = hello.name
        if hello.protocols == (ACME_PROTOCOL,):
            return self._wait(name, self._issued.answer(name), self._make_answer)
        context = self.certificates.find(name)
        if context is not None:
            return context
        found = self._issued.find(name)
        if found is not None:
            return self._prepare(found)
        obtained = self._issued.obtain(name) if self._by_name[name] < MAX_WAITING - self.waiting else None
        if obtained is not None:
            return self._wait(name, obtained, self._prepare)
        return self.certificates.default

    def _make_answer(self, pair: PEMPair) -> Context:
        return self.certificates.make_context(pair.chain, pair.key, ACME_PROTOCOL)

    def _prepare(self, pair: PEMPair) -> Context:
        contexts = self.certificates.contexts
        # Not by name, because clients can ask for any below a wildcard.
        context = contexts.pop(pair.chain, None) or self.certificates.make_context(pair.chain, pair.key)
        contexts[pair.chain] = context
        if len(contexts) > MAX_READY:
            contexts.popitem(last=False)
        return context

    def _wait(
        self, name: str, obtained: Deferred[PEMPair | None], prepare: Callable[[PEMPair], Context]
    ) -> Deferred[Context | None]:
        self._by_name[name] += 1
        self.waiting += 1

        def ended(result: PEMPair | Failure | None) -> PEMPair | Failure | None:
            self.waiting -= 1
            self._by_name[name] -= 1
            if not self._by_name[name]:
                del self._by_name[name]
            return result

        obtained.addTimeout(MAX_WAIT, self._clock, lambda *_: None)
        return obtained.addBoth(ended).addCallback(lambda pair: None if pair is None else prepare(pair))
