"""TLS on top of a transport, and an endpoint that connects with it."""

from __future__ import annotations

import functools
import os
import ssl
import sys
import warnings
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import cast

import attrs
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.x509 import (
    Certificate,
    DNSName,
    DuplicateExtension,
    ExtensionNotFound,
    InvalidVersion,
    IPAddress,
    SubjectAlternativeName,
    UnsupportedGeneralNameType,
    load_der_x509_certificate,
)
from cryptography.x509.oid import NameOID
from OpenSSL.crypto import FILETYPE_ASN1, X509, X509Store, X509StoreFlags, dump_certificate
from OpenSSL.SSL import OP_LEGACY_SERVER_CONNECT, Connection, Error, WantReadError, ZeroReturnError
from service_identity import CertificateError, VerificationError
from service_identity.cryptography import verify_certificate_hostname, verify_certificate_ip_address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionLost
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IConsumer,
    IHandshakeListener,
    IOpenSSLClientConnectionCreator,
    IProtocol,
    IProtocolFactory,
    IPushProducer,
    IReactorTime,
    IStreamClientEndpoint,
    ITCPTransport,
    ITransport,
)
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.ssl import Certificate as TLSCertificate
from twisted.internet.ssl import CertificateOptions, TLSVersion, platformTrust, trustRootFromCertificates
from twisted.logger import Logger
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.base.log.text import printable as printable_text
from pico.config.sections import ClientTLS
from pico.errors import ConfigError, PicoError, describe_error
from pico.net.blocking_tls import BAD_FLEET_CA, LEGACY_CIPHERS, load_system_authorities, overlooked_bundle
from pico.net.certificate_files import name_in, printable, read_certificates, read_key_pair, reason_of
from pico.net.http.transport import IStreamTransport, hand_over
from pico.net.lookup import is_address
from pico.net.pinned_keys import explain_mismatch
from pico.net.tls_advice import OTHER_REASONS, UNKNOWN_ISSUER, trust_advice
from pico.net.waiters import SingleProtocolFactory

#: The largest piece of data that OpenSSL decrypts at a time (RFC 8446 section 5.1).
_RECORD = 16384

#: The size of a record's header, which ends with the length of the rest.
_HEADER = 5

#: Bytes by which encrypting a record enlarges it, at most, and what may precede it, such as session tickets.
_OVERHEAD = 1024


@implementer(ITCPTransport, IConsumer, IPushProducer)
class DirectTLSProtocol(TLSMemoryBIOProtocol):
    """A faster equivalent of Twisted's ``TLSMemoryBIOProtocol``.

    It sends all records of a write together, and delivers all records of a read together, where Twisted makes several
    calls per 16 KiB. Its interfaces are declared on the class instead of on each connection.
    """

    #: Bytes until the next record begins; infinite if that is not known.
    _next_record: float = 0

    #: Called with the description of a fatal alert that the peer sends after the handshake.
    on_alert: Callable[[str], None] | None = None

    #: Whether the peer may close the connection between two records without a close_notify alert.
    alert_optional = False

    _reason: Failure | None
    _tlsConnection: Connection  # noqa: N815 - Twisted's name

    def makeConnection(self, transport: ITransport) -> None:
        self._tlsConnection = self.factory._creatorCallable(self)
        self._appSendBuffer: list[bytes] = []
        Protocol.makeConnection(self, transport)
        self.factory.registerProtocol(self)
        self.wrappedProtocol.makeConnection(self)
        self._checkHandshakeStatus()  # type: ignore[no-untyped-call]  # Twisted's methods have no types

    def dataReceived(self, data: bytes) -> None:
        single = self._is_single_record(data)
        if self._handshakeDone and not self._appSendBuffer:
            self._tlsConnection.bio_write(data)
            self._flushReceiveBIO(single)
        else:
            super().dataReceived(data)  # type: ignore[no-untyped-call]

    def _is_single_record(self, data: bytes) -> bool:
        """Whether received bytes are exactly one record (RFC 8446 section 5.1)."""
        begin = self._next_record
        size = len(data)
        if not begin and size > _HEADER and int.from_bytes(data[3:_HEADER], "big") + _HEADER == size:
            return True
        while begin + _HEADER <= size:
            at = int(begin)
            begin += int.from_bytes(data[at + 3 : at + _HEADER], "big") + _HEADER
        # If the header of a record is incomplete, its length is not known.
        self._next_record = begin - size if begin >= size else inf
        return False

    def _flushReceiveBIO(self, single: bool = False) -> None:  # noqa: N802 - Twisted's name
        """Decrypt and deliver the received data, and handle the end of the stream.

        :param single: whether exactly one record was received. If it contains data, there is nothing else to do.
        """
        if self._lostTLSConnection:
            return
        connection = self._tlsConnection
        records: list[bytes] = []
        failure: Failure | None = None
        try:
            records.append(connection.recv(_RECORD))
            while not single:
                records.append(connection.recv(_RECORD))
            ended = False
        except WantReadError:
            ended = False
        except ZeroReturnError:
            ended = True
        except Error as error:
            ended = True
            # A traceback refers to this frame, whose variable refers to the failure.
            failure = Failure(error.with_traceback(None))
            if self.on_alert is not None and "alert" in (reason := describe_error(error)):
                self.on_alert(reason)
        if records and not self._aborted:
            self.wrappedProtocol.dataReceived(records[0] if len(records) == 1 else b"".join(records))
        if ended:
            if failure is None:
                self._shutdownTLS()  # type: ignore[no-untyped-call]
            self._tlsShutdownFinished(failure)  # type: ignore[no-untyped-call]
        elif not single or not records:
            self._flushSendBIO()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self.alert_optional and not 0 < self._next_record < inf:
            # Twisted would replace the transport's reason with ConnectionLost.
            self._reason = self._reason or reason
        super().connectionLost(reason)  # type: ignore[no-untyped-call]
        # It is the application's protocol, whose transport this is.
        self._producer = None

    def _write(self, data: bytes) -> None:
        if not self._handshakeDone or self._lostTLSConnection:
            super()._write(data)  # type: ignore[no-untyped-call]
            return
        try:
            self._tlsConnection.sendall(data)
        except WantReadError:
            # The server renegotiates (TLS 1.2), so the data has to wait.
            self._bufferedWrite(data)  # type: ignore[no-untyped-call]
        except Error:
            self._tlsShutdownFinished(Failure())  # type: ignore[no-untyped-call]
        else:
            self._flushSendBIO(len(data) + len(data) // 64 + _OVERHEAD)

    def _flushSendBIO(self, size: int = 2 * _RECORD) -> None:  # noqa: N802 - Twisted's name
        """Send what OpenSSL has encrypted.

        :param size: number of bytes that is probably enough for all of it.
        """
        transport = cast(ITransport, self.transport)
        try:
            while True:
                data = self._tlsConnection.bio_read(size)
                transport.write(data)
                if len(data) < size:
                    return
        except WantReadError:
            pass


_log = Logger(namespace="tls")


MALFORMED_CERTIFICATE = "its certificate is malformed, and cannot be verified"


class TLSFailed(PicoError):
    """The handshake failed, or the certificate is not for the host."""


#: The inode, size and modification time of each of several files; ``None`` for a missing file.
FileStates = list[tuple[int, int, int] | None]


def states_of(*paths: str) -> FileStates:
    """Return the inode, size and modification time of each file, or ``None`` for a missing file. The result changes
    when a file is modified or replaced, as when a renewal tool swaps a symlink.
    """
    states: FileStates = []
    for path in paths:
        try:
            found = os.stat(path)
        except OSError:
            states.append(None)
        else:
            states.append((found.st_ino, found.st_size, found.st_mtime_ns))
    return states


@attrs.define(eq=False)
class Trust:
    """The trusted CAs and the client certificate for outgoing TLS connections.

    :ivar tls: the settings from which this object was created.
    :ivar any_name: whether to accept a certificate for any host, as long as its CA is trusted.
    :ivar legacy: whether to allow outdated versions and ciphers of TLS. Only connections to services do.
    :ivar advice: what to do about an unknown issuer, if trusting it is not the answer.
    """

    options: CertificateOptions
    tls: ClientTLS = attrs.field(factory=ClientTLS)
    any_name: bool = False
    _setting: str = "tls"
    _seen: FileStates = attrs.field(factory=list)
    legacy: bool = False
    advice: str = ""

    def explain_refusal(self, error: int, certificate: bytes) -> str:
        """Say why a certificate was refused, and what to do.

        :param error: OpenSSL's reason.
        :param certificate: the refused certificate in DER format.
        """
        if self.tls.root_cas or error not in UNKNOWN_ISSUER:
            return explain_refusal(error, certificate, self.tls.root_cas)
        # The name of a listener's section begins with its endpoint, which messages about requests name already.
        advice = self.advice or trust_advice(self._setting.rpartition(": ")[2])
        return f"its issuer, {issuer_of(certificate)}, is unknown; {advice}"

    def reload_if_changed(self) -> None:
        """Reload the certificate files if they have changed. On an error, keep the current certificates and log it."""
        tls = self.tls
        if not (tls.root_cas or tls.cert):
            return
        seen = states_of(tls.root_cas, tls.cert, tls.key)
        if seen != self._seen:
            self._seen = seen
            try:
                self.options = _load_options(tls, self._setting, self.legacy)
            except ConfigError as error:
                _log.error("{error}; the certificates in use are kept", error=str(error))


def make_trust(tls: ClientTLS, setting: str = "tls", *, any_name: bool = False, legacy: bool = False) -> Trust:
    """Create a :class:`Trust` by loading the files that TLS settings name.

    :param setting: the name of the TLS section, for messages.
    :param any_name: see :class:`Trust`.
    :param legacy: see :class:`Trust`.
    :raises ConfigError: a file cannot be used.
    """
    if tls.insecure_skip_verify:
        _log.warn("{setting}.insecure_skip_verify: servers need not prove their identity", setting=setting)
    seen = states_of(tls.root_cas, tls.cert, tls.key)
    return Trust(_load_options(tls, setting, legacy), tls, any_name, setting, seen, legacy)


def _load_options(tls: ClientTLS, setting: str, legacy: bool) -> CertificateOptions:
    make = functools.partial(CertificateOptions, insecurelyLowerMinimumTo=TLSVersion.TLSv1_0 if legacy else None)
    unverified = tls.insecure_skip_verify or tls.pinned_keys
    if unverified:
        options = make()
    elif tls.root_cas:
        options = make(trustRoot=trustRootFromCertificates([]))
        _trust_file(options, tls.root_cas, f"{setting}.root_cas")
    elif tls.authorities:
        options = _trust_certificates(tls.authorities)
    else:
        known = [TLSCertificate(X509.from_cryptography(each)) for each in _system_authorities()]
        options = make(trustRoot=trustRootFromCertificates(known) if known else platformTrust())
    if legacy:
        options.getContext().set_cipher_list(LEGACY_CIPHERS.encode())
        options.getContext().set_options(OP_LEGACY_SERVER_CONNECT)
    if tls.cert or tls.key:
        try:
            read_key_pair(tls.cert, tls.key, setting).use_in(options.getContext())
        except Error as error:
            raise ConfigError(f"{setting}.cert: {tls.cert} cannot be used: {reason_of(error)}") from None
    return options


def _trust_file(options: CertificateOptions, path: str, setting: str) -> None:
    """Trust every certificate in a file, as ``curl --cacert`` does: a root, an intermediate, or the server's own."""
    context = options.getContext()
    try:
        context.load_verify_locations(Path(path))
    except Error as error:
        read_certificates(path, setting)  # explains the usual mistakes
        raise ConfigError(f"{setting}: {path} cannot be used: {reason_of(error)}") from None
    cast(X509Store, context.get_cert_store()).set_flags(X509StoreFlags.PARTIAL_CHAIN)


def _trust_certificates(certificates: Sequence[bytes]) -> CertificateOptions:
    """Trust DER certificates like the certificates in a file."""
    try:
        known = [TLSCertificate(X509.from_cryptography(load_der_x509_certificate(each))) for each in certificates]
    except ValueError:
        raise ConfigError(BAD_FLEET_CA) from None
    options = CertificateOptions(trustRoot=trustRootFromCertificates(known))
    cast(X509Store, options.getContext().get_cert_store()).set_flags(X509StoreFlags.PARTIAL_CHAIN)
    return options


def _system_authorities() -> Sequence[Certificate]:
    """Return the system's trusted CAs. The list is empty on Linux if OpenSSL finds them itself."""
    found: list[Certificate] = []
    if sys.platform != "linux" or overlooked_bundle():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        load_system_authorities(context)
        with warnings.catch_warnings():
            # Old authorities have the serial number 0, which users cannot change.
            warnings.simplefilter("ignore")
            for each in context.get_ca_certs(binary_form=True):
                with suppress(ValueError):  # one that is malformed is no reason to trust none
                    found.append(load_der_x509_certificate(each))
    return found


@functools.cache
def system_trust() -> Trust:
    """Return the default :class:`Trust`, which uses the system's CAs."""
    return make_trust(ClientTLS(), "")


@implementer(IOpenSSLClientConnectionCreator)
class _Connections:
    def __init__(self, host: str, trust: Trust, protocols: Sequence[bytes]) -> None:
        # The server may select a certificate by it (RFC 6066 section 3).
        self._server_name = None if is_address(host) else host.encode("idna")
        self._trust = trust
        self._protocols = list(protocols)

    def clientConnectionForTLS(self, tlsProtocol: TLSMemoryBIOProtocol) -> Connection:  # noqa: N803 - Twisted's name
        connection = Connection(self._trust.options.getContext(), None)
        if self._server_name is not None:
            connection.set_tlsext_host_name(self._server_name)
        if self._protocols:
            connection.set_alpn_protos(self._protocols)
        return connection


def explain_refusal(error: int, certificate: bytes, authorities: str) -> str:
    """Describe why a certificate failed verification.

    :param error: OpenSSL's verification error code.
    :param certificate: the certificate in DER format.
    :param authorities: the path of the file with the trusted CAs.
    """
    if error in UNKNOWN_ISSUER:
        return f"{authorities} does not have the certificate of its issuer, {issuer_of(certificate)}"
    return OTHER_REASONS.get(error, f"OpenSSL's reason is {error}")


def issuer_of(certificate: bytes) -> str:
    """Return the name of the issuer of a certificate in DER format, safe for a terminal."""
    return printable(name_in(certificate, "issuer"))


def check_server(certificate: Certificate, trust: Trust, host: str, aliases: Sequence[str] = ()) -> None:
    """Check that a server's certificate has a pinned key or a matching name. Its chain is verified elsewhere.

    :param aliases: other names of the server that the certificate may be for.
    :raises TLSFailed: the key or the name does not match.
    """
    if trust.tls.pinned_keys:
        problem = explain_mismatch(certificate, trust.tls.pinned_keys)
        if problem:
            raise TLSFailed(problem)
    elif not trust.any_name and not trust.tls.insecure_skip_verify:
        if trust.tls.root_cas or trust.tls.authorities:
            _check_private_names(certificate, (host, *aliases))
        elif not any(_is_for(certificate, name) for name in aliases):
            check_host(certificate, host)


def _check_private_names(certificate: Certificate, hosts: Sequence[str]) -> None:
    """Check the hostname of a certificate that was verified against the user's own CA file, as leniently as curl."""
    names = hosts_of(certificate) or _common_name(certificate)
    if not any(_is_named(names, host) or _is_for(certificate, host) for host in hosts):
        raise TLSFailed(f"the certificate is for {printable_text(', '.join(names)) or 'no host'}, not for {hosts[0]}")


def _is_named(names: Sequence[str], host: str) -> bool:
    """Return whether a certificate's names match a host. Like curl, ignore unusable names such as ``*.localhost``."""
    host = host.lower().removesuffix(".")
    parent = host.partition(".")[2]
    if "." in parent and not is_address(host):
        accepted = {host, f"*.{parent}"}
    else:
        accepted = {host}
    return any(name.lower().removesuffix(".") in accepted for name in names)


def _common_name(certificate: Certificate) -> list[str]:
    """Return the last common name, which curl uses if a certificate has no alternative names."""
    subject = name_in(certificate, "subject")
    found = subject.get_attributes_for_oid(NameOID.COMMON_NAME) if subject is not None else []
    return [str(each.value) for each in found[-1:]]


def check_host(certificate: Certificate, host: str) -> None:
    """Check that a certificate is for a host.

    Twisted's own check accepts a certificate without any hostname or address: it does not expect service-identity's
    :class:`CertificateError`.

    :raises TLSFailed: with the hosts that the certificate is for.
    """
    if not _is_for(certificate, host):
        names = ", ".join(hosts_of(certificate)) or "no host"
        raise TLSFailed(f"the certificate is for {names}, not for {host}")


def _is_for(certificate: Certificate, host: str) -> bool:
    try:
        (verify_certificate_ip_address if is_address(host) else verify_certificate_hostname)(certificate, host)
    except (CertificateError, VerificationError):
        return False
    return True


def hosts_of(certificate: Certificate) -> list[str]:
    """Return the hostnames and addresses that a certificate is for."""
    try:
        names = certificate.extensions.get_extension_for_class(SubjectAlternativeName).value
    except ExtensionNotFound:
        return []
    return [*names.get_values_for_type(DNSName), *map(str, names.get_values_for_type(IPAddress))]


@implementer(IStreamClientEndpoint)
@attrs.frozen
class TLSEndpoint:
    """Connects through another endpoint and performs the TLS handshake.

    Unlike Twisted's ``wrapClientTLS``, this connects the protocol after the handshake. So the server's identity is
    verified by then, and after a :class:`TLSFailed` no application data was sent.

    :param below: makes the connection.
    :param host: the name or address that the certificate must be for, unless the settings have another.
    :param timeout: seconds for connection and handshake, after which the attempt fails with
        :class:`twisted.internet.error.TimeoutError`.
    :param protocols: offered to the server by ALPN (RFC 7301).
    :param aliases: other names that the certificate may be for.
    :param on_alert: is told why the server ends a connection after the handshake. With TLS 1.3, a server refuses a
        client certificate only then.
    :param alert_optional: whether the server may close the connection without a close_notify alert.
    """

    _below: IStreamClientEndpoint
    _host: str
    _clock: IReactorTime
    _timeout: float = 30.0
    _trust: Trust = attrs.field(factory=system_trust)
    _protocols: Sequence[bytes] = ()
    _aliases: Sequence[str] = ()
    _on_alert: Callable[[str], None] | None = None
    _alert_optional: bool = False

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[IProtocol]:  # noqa: N803 - Twisted's name
        self._trust.reload_if_changed()
        host = self._trust.tls.server_name or self._host
        handshake = _Handshake(host, self._trust, self._aliases, self._on_alert, self._alert_optional)
        factory = cast(IProtocolFactory, SingleProtocolFactory(handshake))
        secured = TLSMemoryBIOFactory(_Connections(host, self._trust, self._protocols), True, factory, self._clock)
        secured.protocol = DirectTLSProtocol
        below = self._below.connect(cast(IProtocolFactory, secured))
        dialled = below.addCallback(lambda _: handshake.completed).addCallback(_hand_over, protocolFactory)
        dialled.addTimeout(self._timeout, self._clock, _timed_out)
        return dialled


def _hand_over(stream: IStreamTransport, factory: IProtocolFactory) -> IProtocol:
    protocol = factory.buildProtocol(stream.getPeer())
    if protocol is None:
        stream.abortConnection()
        raise TLSFailed("the connection was rejected")
    hand_over(stream, protocol)
    return protocol


def _timed_out(_: object, seconds: float) -> Failure:
    return Failure(ConnectTimeout(string=f"no TLS connection within {seconds:g}s"))


@implementer(IHandshakeListener)
class _Handshake(Protocol):
    """The connection's protocol during the handshake.

    :ivar completed: fires with the transport, for the next protocol; cancelling it aborts the connection.
    """

    transport: IStreamTransport
    completed: Deferred[IStreamTransport]

    def __init__(
        self,
        host: str,
        trust: Trust,
        aliases: Sequence[str],
        on_alert: Callable[[str], None] | None,
        alert_optional: bool,
    ) -> None:
        self._alert_optional = alert_optional
        self._aliases = aliases
        self._on_alert = on_alert
        self._host = host
        self._trust = trust
        self._refusal = ""

    def connectionMade(self) -> None:
        transport = self.transport  # not self, which would be a reference cycle
        self.completed = Deferred(lambda _: transport.abortConnection())
        connection = self._connection()
        mode = connection.get_verify_mode()
        if mode:
            connection.set_verify(mode, self._certificate_checked)

    def handshakeCompleted(self) -> None:
        try:
            self._check(self._connection().get_peer_certificate())
        except TLSFailed as error:
            self.transport.abortConnection()
            self.completed.errback(error)
        else:
            secured = cast(DirectTLSProtocol, self.transport)
            secured.on_alert = self._on_alert
            secured.alert_optional = self._alert_optional
            self.completed.callback(self.transport)

    def _check(self, certificate: X509 | None) -> None:
        if certificate is None:
            raise TLSFailed("the server has no certificate")
        if self._trust.tls.insecure_skip_verify and not self._trust.tls.pinned_keys:
            return  # Many devices have certificates that OpenSSL can parse, but cryptography cannot.
        try:
            check_server(certificate.to_cryptography(), self._trust, self._host, self._aliases)
        except (ValueError, InvalidVersion, DuplicateExtension, UnsupportedGeneralNameType, UnsupportedAlgorithm):
            raise TLSFailed(MALFORMED_CERTIFICATE) from None

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if not self.completed.called:
            closed = reason.check(ConnectionDone, ConnectionLost)
            problem = "it closed the connection" if closed else describe_error(reason.value)
            self.completed.errback(TLSFailed(problem + self._refusal))

    def _certificate_checked(self, _: Connection, certificate: X509, error: int, depth: int, accepted: int) -> bool:
        """Return OpenSSL's verification result unchanged, and record the reason for a rejection, which OpenSSL's own
        error omits.
        """
        if not accepted:
            encoded = dump_certificate(FILETYPE_ASN1, certificate)
            self._refusal = f": {self._trust.explain_refusal(error, encoded)}"
        return bool(accepted)

    def _connection(self) -> Connection:
        return cast(Connection, cast(TLSMemoryBIOProtocol, self.transport).getHandle())
