"""TLS on a listening port: certificates chosen by server name, and reloaded when their files change."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, cast

import attrs
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509 import load_pem_x509_certificates
from OpenSSL.crypto import FILETYPE_ASN1, X509, dump_certificate
from OpenSSL.SSL import (
    MODE_RELEASE_BUFFERS,
    NO_OVERLAPPING_PROTOCOLS,
    OP_CIPHER_SERVER_PREFERENCE,
    OP_NO_COMPRESSION,
    OP_NO_RENEGOTIATION,
    SESS_CACHE_OFF,
    TLS1_2_VERSION,
    TLS_SERVER_METHOD,
    VERIFY_FAIL_IF_NO_PEER_CERT,
    VERIFY_PEER,
    Connection,
    Context,
    Error,
)
from twisted.internet.interfaces import (
    IAddress,
    IOpenSSLServerConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
    ITransport,
)
from twisted.internet.protocol import Protocol, ServerFactory
from twisted.internet.task import LoopingCall
from twisted.logger import Logger
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.base.metrics import Metrics
from pico.config.sections import TLS
from pico.errors import ConfigError, describe_error
from pico.net.certificate_files import (
    KeyPair,
    explain_gap,
    name_in,
    printable,
    read_certificates,
    read_key_pair,
    reason_of,
)
from pico.net.http.transport import IStreamTransport
from pico.net.ssh_clients import begins_with_ssh, hand_to_ssh
from pico.net.tls_endpoint import DirectTLSProtocol, FileStates, explain_refusal, hosts_of, states_of
from pico.net.waiters import background

_log = Logger(namespace="tls")

#: Seconds between two checks whether files have changed.
CHECK_INTERVAL = 10.0

#: For TLS 1.2 only; forward secrecy and authenticated encryption, as TLS 1.3 always has.
_CIPHERS = b"ECDHE+AESGCM:ECDHE+CHACHA20"

#: The ALPN protocol with which a CA validates a tls-alpn-01 challenge (RFC 8737).
ACME_PROTOCOL = b"acme-tls/1"

#: The ALPN protocols that clients can negotiate (RFC 7301).
_HTTP1 = b"http/1.1"
_HTTP2 = b"h2"

#: The first byte of a client that uses TLS (RFC 8446 section 5.1).
_HANDSHAKE = b"\x16"

_PLAIN_REQUEST = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: application/json\r\nContent-Length: 56\r\nConnection: close\r\n\r\n"
    b'{"error": "this port needs TLS; use https:// or wss://"}'
)


#: The paths of a certificate, its private key, and the CA file for client certificates.
_Paths = tuple[str, str, str]


@attrs.frozen(eq=False)
class _File:
    """A certificate that was loaded from a file.

    :ivar names: its hostnames in lowercase. A wildcard name is stored without the ``*``, as ``.example.com``.
    :ivar states: the states of the files when they were read.
    :ivar outdated: whether the files have since changed, and their new content is unusable.
    """

    context: Context
    expires: datetime
    names: Sequence[str]
    states: FileStates
    outdated: bool = False


@attrs.frozen
class _Refusal:
    """The reason why a client certificate failed verification, which is stored with the OpenSSL connection."""

    reason: str


@attrs.frozen
class _Loaded:
    """A port's loaded certificates, and the states of their files.

    :ivar authorities: the state of the CA file for client certificates.
    :ivar others: see :attr:`ServerCertificates.contexts`.
    """

    default: Context
    files: Mapping[_Paths, _File] = attrs.field(factory=dict)
    by_name: Mapping[str, Context] = attrs.field(factory=dict)
    authorities: FileStates = attrs.field(factory=list)
    others: OrderedDict[bytes, Context] = attrs.field(factory=OrderedDict)


@implementer(IOpenSSLServerConnectionCreator)
class ServerCertificates:
    """The certificates of one port. Established connections keep the certificate that they began with.

    :ivar http2: whether clients may choose HTTP/2.
    :ivar expires: when the first of the certificates expires; ``None`` without files.
    """

    def __init__(self, files: TLS, clock: IReactorTime, *, setting: str, optional: bool = False) -> None:
        """:param setting: the section of the configuration, for messages.
        :param optional: whether there may be no files, because the port gets certificates elsewhere.
        :raises ConfigError: a file cannot be used.
        """
        self.http2 = False
        self._files = files
        self._optional = optional
        self._setting = setting
        self._checking = LoopingCall(self.reload_if_changed)
        self._checking.clock = clock
        self._loaded = _Loaded(self._new_context())
        self._loaded = self._load(files)

    @property
    def expires(self) -> datetime | None:
        return min((each.expires for each in self._loaded.files.values()), default=None)

    @property
    def contexts(self) -> OrderedDict[bytes, Context]:
        """A cache that maps certificate chains to the OpenSSL contexts from :meth:`make_context`. It is reset when the
        CAs for client certificates change.
        """
        return self._loaded.others

    @property
    def default(self) -> Context | None:
        """The first certificate, for clients that ask for another name or none; ``None`` without files."""
        return self._loaded.default if self._loaded.files else None

    def start(self) -> None:
        """Begin to watch the files."""
        background(self._checking.start(CHECK_INTERVAL, now=False), _log, "watching certificates")

    def stop(self) -> None:
        if self._checking.running:
            self._checking.stop()

    def reload_if_changed(self) -> None:
        """Reload the certificate files that have changed. On an error, keep the current certificate and log it."""
        before = self._loaded.files
        if all(states_of(*paths) == file.states for paths, file in before.items()):
            return
        self._loaded = self._load(self._files, keep=True)
        if any(file.context is not before[paths].context for paths, file in self._loaded.files.items()):
            _log.info("{setting}: certificates reloaded", setting=self._setting)

    def prepare(self, files: TLS) -> Callable[[], None]:
        """Load the certificates of new settings without using them yet.

        :return: a function that switches to the new certificates.
        :raises ConfigError: a file cannot be used.
        """
        loaded = self._load(files)

        def use() -> None:
            self._files = files
            self._loaded = loaded

        return use

    def serverConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> Connection:  # noqa: N802, N803 - Twisted's
        return Connection(self._loaded.default, None)

    def find(self, name: str) -> Context | None:
        """Find the certificate for a hostname in lower case."""
        by_name = self._loaded.by_name
        return by_name.get(name) or by_name.get(name[name.find(".") :] if "." in name else name)

    def make_context(self, chain: bytes, key: bytes, protocol: bytes = b"") -> Context:
        """Create a context for a certificate that is not from a file, with this port's TLS settings.

        :param chain: the certificate chain. Like the key, it is in PEM format.
        :param protocol: the only ALPN protocol to offer, instead of HTTP.
        """
        context = self._new_context(protocol)
        # The key may be of any type that OpenSSL can sign with.
        KeyPair(load_pem_x509_certificates(chain), load_pem_private_key(key, None)).use_in(context)
        # An authority that checks a challenge has no client certificate.
        if self._files.client_cas and protocol != ACME_PROTOCOL:
            self._require_client_certificates(context, self._files.client_cas)
        return context

    def _load(self, files: TLS, *, keep: bool = False) -> _Loaded:
        """Read the files that have changed.

        :param keep: whether to keep a certificate in use if its changed files cannot be used.
        """
        before = self._loaded
        authorities = states_of(files.client_cas)
        others = before.others if before.authorities == authorities else OrderedDict[bytes, Context]()
        if self._optional and not files.cert and not files.key:
            return _Loaded(self._new_context(), authorities=authorities, others=others)
        if not files.cert or len(files.cert) != len(files.key):
            missing = "key" if len(files.cert) > len(files.key) else "cert"
            raise ConfigError(f"{self._setting}.{missing}: missing; TLS needs certificates and their keys")
        problems: list[str] = []
        loaded: dict[_Paths, _File] = {}
        by_name: dict[str, Context] = {}
        for cert, key in zip(files.cert, files.key, strict=True):
            paths = (cert, key, files.client_cas)
            file = before.files.get(paths)
            states = states_of(*paths)
            if file is None or file.states != states or (file.outdated and not keep):
                try:
                    file = self._read(paths, states, problems)
                except ConfigError as error:
                    if file is None or not keep:
                        raise
                    _log.error("{error}; the certificate in use is kept", error=str(error))
                    file = attrs.evolve(file, states=states, outdated=True)
            loaded[paths] = file
            for name in file.names:
                by_name.setdefault(name, file.context)
        if problems:
            more = f" ({len(problems) - 1} more problems like this)" if len(problems) > 1 else ""
            _log.warn("{setting}.cert: {problem}{more}", setting=self._setting, problem=problems[0], more=more)
        return _Loaded(next(iter(loaded.values())).context, loaded, by_name, authorities, others)

    def _read(self, paths: _Paths, states: FileStates, problems: list[str]) -> _File:
        """Load a certificate and its key.

        :param problems: a list to which the reasons why clients will reject the certificate are appended.
        """
        cert, key, client_cas = paths
        pair = read_key_pair(cert, key, self._setting)
        context = self._new_context()
        context.set_tlsext_servername_callback(self._choose)
        if client_cas:
            self._require_client_certificates(context, client_cas)
        try:
            pair.use_in(context)
            names = [host.lower() for host in hosts_of(pair.chain[0])]
            expires = pair.chain[0].not_valid_after_utc
            gap = explain_gap(pair.chain, cert, client_cas)
        except (Error, ValueError) as error:
            raise ConfigError(f"{self._setting}.cert: {cert} cannot be used: {reason_of(error)}") from None
        if gap is not None:
            problems.append("; ".join(gap))
        if expires < datetime.now(UTC):
            problems.append(f"{cert} expired on {expires:%Y-%m-%d}; renew it")
        by_name = [name.removeprefix("*") if name.startswith("*.") else name for name in names]
        return _File(context, expires, by_name, states)

    def _require_client_certificates(self, context: Context, path: str) -> None:
        try:
            context.load_verify_locations(path)
        except Error as error:
            read_certificates(path, f"{self._setting}.client_cas")
            raise ConfigError(f"{self._setting}.client_cas: {path} cannot be used: {reason_of(error)}") from None

        def checked(connection: Connection, certificate: X509, error: int, depth: int, accepted: int) -> bool:
            """Return OpenSSL's verification result unchanged, and record the reason for a rejection, which OpenSSL's
            own error omits.
            """
            if not accepted:
                found = dump_certificate(FILETYPE_ASN1, certificate)
                name = printable(name_in(found, "subject"))
                reason = explain_refusal(error, found, path)
                connection.set_app_data(_Refusal(f"certificate of {name}: {reason}"))
            return bool(accepted)

        context.set_verify(VERIFY_PEER | VERIFY_FAIL_IF_NO_PEER_CERT, checked)
        # A session may only be resumed where its client certificate was checked.
        context.set_session_id(self._setting.encode("ascii"))

    def _choose(self, connection: Connection) -> None:
        """Choose the certificate for the server name that the client has sent (RFC 6066 section 3)."""
        context = self.find((connection.get_servername() or b"").decode("ascii", "replace").lower())
        if context is not None:
            connection.set_context(context)

    def _new_context(self, protocol: bytes = b"") -> Context:
        """Create a server TLS context whose ALPN accepts only ``protocol`` or, if that is empty, HTTP/2 (if enabled) or
        HTTP/1.1.
        """

        def select(_: Connection, offered: list[bytes]) -> Any:
            if self.http2 and not protocol and _HTTP2 in offered:
                return _HTTP2
            wanted = protocol or _HTTP1
            return wanted if wanted in offered else NO_OVERLAPPING_PROTOCOLS

        return _make_context(select)


def _make_context(select: Callable[[Connection, list[bytes]], Any]) -> Context:
    """Create a server context with the protocol versions, ciphers and options that all ports use.

    :param select: chooses one of the ALPN protocols that the client offers.
    """
    context = Context(TLS_SERVER_METHOD)
    context.set_min_proto_version(TLS1_2_VERSION)
    context.set_cipher_list(_CIPHERS)
    context.set_options(OP_NO_COMPRESSION | OP_NO_RENEGOTIATION | OP_CIPHER_SERVER_PREFERENCE)
    # An idle connection then needs 14 KiB less.
    context.set_mode(MODE_RELEASE_BUFFERS)
    # Sessions are resumed by tickets, which need no memory.
    context.set_session_cache_mode(SESS_CACHE_OFF)
    context.set_alpn_select_callback(select)
    return context


def load_certificates(tls: TLS, clock: IReactorTime, *, setting: str) -> ServerCertificates | None:
    """Load the certificates of a port, or return ``None`` if the port does not use TLS.

    :param setting: the name of the TLS section, for messages.
    :raises ConfigError: a file cannot be used.
    """
    if not (tls.auto or tls.cert or tls.key or tls.client_cas):
        return None
    return ServerCertificates(tls, clock, setting=setting, optional=tls.auto)


class TLSServerProtocol(DirectTLSProtocol):
    """A server-side TLS protocol that answers plain HTTP with an explanation, and does not wait for close_notify."""

    factory: TLSPortFactory
    _began = False
    #: The first received bytes, while they could still be the beginning of SSH.
    _first = b""
    _uses_tls = True

    def dataReceived(self, data: bytes) -> None:
        if not self._began:
            self._uses_tls = data[:1] == _HANDSHAKE
            if not self._uses_tls and self.factory.ssh is not None:
                data = self._first + data
                uses_ssh = begins_with_ssh(data)
                if uses_ssh:
                    self._continue_with_ssh(self.factory.ssh, data)
                if uses_ssh is not False:
                    self._first = data
                    return
            self._began = True
            if not self._uses_tls and self.factory.accepts_plain:
                self._continue_without_tls(data)
                return
            if data[:1].isalpha():
                transport = cast(ITransport, self.transport)
                transport.write(_PLAIN_REQUEST)
                transport.loseConnection()
                return
        super().dataReceived(data)

    def _continue_with_ssh(self, ssh: IProtocolFactory, data: bytes) -> None:
        if hand_to_ssh(ssh, cast(IStreamTransport, self.transport), data, self.wrappedProtocol):
            self.factory.unregisterProtocol(self)  # type: ignore[no-untyped-call]

    def _continue_without_tls(self, data: bytes) -> None:
        transport = cast(IStreamTransport, self.transport)
        protocol = cast(Protocol, self.wrappedProtocol)
        self.factory.unregisterProtocol(self)  # type: ignore[no-untyped-call]
        transport.protocol = protocol
        protocol.transport = transport
        protocol.dataReceived(data)

    def loseConnection(self) -> None:
        if self._handshakeDone:
            super().loseConnection()  # type: ignore[no-untyped-call]
        else:
            # Twisted would wait for the handshake if something was written.
            self.abortConnection()  # type: ignore[no-untyped-call]

    def loseWriteConnection(self) -> None:
        """End only the TLS stream to the client, which tells it that it has received everything."""
        with suppress(Error):
            cast(Connection, self.getHandle()).shutdown()  # type: ignore[no-untyped-call]
        self._flushSendBIO()

    def _shutdownTLS(self) -> None:  # noqa: N802 - Twisted's name
        # The alert close_notify would tell the client of an aborted connection that it has received everything.
        if not (self._aborted and self._handshakeDone):
            super()._shutdownTLS()  # type: ignore[no-untyped-call]
        # Twisted would wait for the client's alert, which an idle client may not send for minutes. That is not
        # necessary (RFC 8446 section 6.1).
        self._lostTLSConnection = True
        cast(ITransport, self.transport).loseConnection()

    def _tlsShutdownFinished(self, reason: Failure | None) -> None:  # noqa: N802 - Twisted's name
        report = self.factory.on_refused
        if report is not None and reason is not None and not self._handshakeDone and not self._lostTLSConnection:
            client = getattr(cast(ITransport, self.transport).getPeer(), "host", "")
            refusal = self._tlsConnection.get_app_data()
            detail = describe_error(reason.value)
            if isinstance(refusal, _Refusal):
                detail += f": {refusal.reason}"
            elif not self._uses_tls:
                detail += ": the client does not use TLS"
            report(client, "TLS handshake failed", detail)
        super()._tlsShutdownFinished(reason)  # type: ignore[no-untyped-call]

    def _checkHandshakeStatus(self) -> None:  # noqa: N802 - Twisted's name
        if not self._began:  # The client begins.
            return
        super()._checkHandshakeStatus()  # type: ignore[no-untyped-call]
        if self._handshakeDone:
            connection = cast(Connection, self.getHandle())  # type: ignore[no-untyped-call]
            self.factory.handshakes[connection.get_group_name() or "none"] += 1
            if connection.get_alpn_proto_negotiated() == _HTTP2 and self.factory.use_http2 is not None:
                self.factory.use_http2(self.wrappedProtocol)


class TLSPortFactory(TLSMemoryBIOFactory):
    """Wraps a protocol factory in server-side TLS.

    :ivar certificates: the certificates of the port.
    :ivar handshakes: the number of completed handshakes, by key exchange group.
    :ivar accepts_plain: whether clients that do not begin with a TLS handshake are served without TLS.
    :ivar ssh: the factory for clients that begin with SSH; ``None`` if SSH is not accepted.
    :ivar use_http2: replaces the protocol of a connection whose client has negotiated HTTP/2.
    """

    noisy = False

    def __init__(
        self,
        certificates: ServerCertificates,
        factory: IProtocolFactory,
        clock: IReactorTime,
        *,
        accepts_plain: bool = False,
        ssh: IProtocolFactory | None = None,
        use_http2: Callable[[IProtocol], None] | None = None,
        on_refused: Callable[[str, str, str], None] | None = None,
    ) -> None:
        """:param on_refused: is given the address of a client whose handshake fails, a fixed text, and the reason."""
        super().__init__(certificates, False, cast(ServerFactory, factory), clock)
        self.certificates = certificates
        self.handshakes = Counter[str]()
        self.accepts_plain = accepts_plain
        self.ssh = ssh
        self.use_http2 = use_http2
        self.on_refused = on_refused

    def buildProtocol(self, addr: IAddress | None) -> TLSMemoryBIOProtocol | None:  # type: ignore[override]
        # Twisted's own method does not expect that a factory refuses a connection.
        protocol = self.wrappedFactory.buildProtocol(addr)
        return None if protocol is None else TLSServerProtocol(self, protocol)  # type: ignore[no-untyped-call]

    @property
    def expires(self) -> datetime | None:
        """When the first certificate expires; ``None`` without any."""
        return self.certificates.expires


def watch_tls(metrics: Metrics, ports: Mapping[str, TLSPortFactory | None]) -> None:
    """Export metrics for certificate expiry and TLS handshakes.

    :param ports: the TLS factory of each port by name; ``None`` for a port without TLS.
    """
    secured = {name: port for name, port in ports.items() if port is not None}
    metrics.gauges(
        "pico_tls_certificate_expiry_timestamp_seconds",
        "Earliest expiry time among the certificates of a port, in seconds since the epoch.",
        ["port"],
        lambda: [
            ((name,), expires.timestamp()) for name, port in secured.items() if (expires := port.expires) is not None
        ],
    )
    metrics.totals(
        "pico_tls_handshakes",
        "TLS handshakes by key exchange. X25519MLKEM768 resists quantum computers.",
        ["port", "group"],
        lambda: [((name, group), count) for name, port in secured.items() for group, count in port.handshakes.items()],
    )
