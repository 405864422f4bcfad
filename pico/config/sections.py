"""The configuration sections that nodes and agents have in common, such as those for TLS and logging."""

# No postponed annotations: msgspec would have to compile hundreds of them whenever a command starts.
from typing import Annotated

import msgspec

from pico.base.secret_patterns import HIDDEN_IN_LOGS
from pico.config.fields import Traits
from pico.config.kinds import Bool, Count, File, Kind, Name, Size, Words


class HeaderLists(msgspec.Struct, frozen=True, kw_only=True):
    """Headers to include in the access log. ``*`` matches any text; if both lists are empty, no header is logged."""

    allow_list: Annotated[Words, "Log only these headers."] = ()
    block_list: Annotated[Words, "Log all headers except these.", Traits(excludes="allow_list")] = ()


class AccessLog(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the access log, which has one line per request."""

    level: Annotated[
        str,
        Kind.LEVEL,
        "Level at which requests are logged. Requests with status 500 or higher are logged at least as warnings.",
    ] = "info"
    disable: Annotated[Bool, "Disable the access log."] = False
    request_headers: HeaderLists = HeaderLists()
    response_headers: HeaderLists = HeaderLists()


class TLS(msgspec.Struct, frozen=True, kw_only=True):
    """TLS settings of a listening port. TLS is used if a certificate is set. Changed files are reloaded within
    seconds.
    """

    auto: Annotated[
        Bool,
        "Obtain certificates automatically (see acme). Certificates that you list in the setting cert take precedence.",
    ] = False
    cert: Annotated[
        tuple[str, ...],
        Kind.PATHS,
        "Certificate chains in PEM format. The client's server name (SNI) selects the certificate.",
    ] = ()
    key: Annotated[tuple[str, ...], Kind.PATHS, "Private keys of the certificates, in the same order."] = ()
    client_cas: Annotated[
        File, "PEM file of the CAs for client certificates. If set, clients must present a certificate."
    ] = ""

    @property
    def enabled(self) -> bool:
        """Whether the port uses TLS."""
        return bool(self.cert) or self.auto


class ClientTLS(msgspec.Struct, frozen=True, kw_only=True):
    """TLS settings for connecting to a server."""

    root_cas: Annotated[File, "PEM file of the certificates to trust, instead of the system's."] = ""
    cert: Annotated[File, "Client certificate in PEM format, if the server asks for one."] = ""
    key: Annotated[File, "Private key of the client certificate."] = ""
    server_name: Annotated[Name, "Hostname to expect in the server's certificate, instead of the host in the URL."] = ""
    pinned_keys: Annotated[
        tuple[str, ...],
        Kind.PUBLIC_KEY_HASHES,
        "Accept only servers with one of these public keys, whatever their certificates say. Give each key as a "
        "hash, as for curl --pinnedpubkey.",
        Traits(excludes="root_cas"),
    ] = ()
    insecure_skip_verify: Annotated[
        Bool, "Accept any certificate, which lets anyone on the network path read and change the traffic."
    ] = False
    #: The DER certificates of a fleet's private CAs, which are trusted unless ``root_cas`` is set. This is no setting.
    authorities: tuple[bytes, ...] = ()


class Log(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for the program's log."""

    level: Annotated[str, Kind.LEVEL, "Lowest level to log."] = "info"
    format: Annotated[str, Kind.FORMAT, "Log format."] = "text"
    subsystems: Annotated[
        Words, "Subsystems whose messages are all logged regardless of the setting level, such as proxy.access."
    ] = ()
    path: Annotated[
        File, "File to write the log to. By default, Pico logs to standard error. SIGUSR1 reopens the file."
    ] = ""
    repeat_limit: Annotated[
        Count,
        "Log the same message at most this many times in 10 seconds, and only count further repetitions (0 = no "
        "limit).",
    ] = 10
    redact: Annotated[Words, "Headers and query parameters whose values are hidden in logs; * matches any text."] = (
        HIDDEN_IN_LOGS
    )
    max_buffered: Annotated[
        Size, "How much log output to buffer while standard error is blocked. Further lines are dropped."
    ] = 1_048_576
