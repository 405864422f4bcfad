"""Errors that all packages may raise or catch. Their texts are for the user who has to act on them."""

from __future__ import annotations

import os
from typing import Final, Protocol

#: The errors of Windows sockets, which ``os.strerror`` does not know, in the words of other systems.
_WINSOCK_ERRORS: Final = {
    10013: "permission denied",
    10024: "too many open files",
    10048: "address already in use",
    10049: "cannot assign requested address",
    10050: "network is down",
    10051: "network is unreachable",
    10053: "software caused connection abort",
    10054: "connection reset by peer",
    10055: "no buffer space available",
    10060: "connection timed out",
    10061: "connection refused",
    10064: "host is down",
    10065: "no route to host",
    11001: "name or service not known",
}

#: Error numbers from here on belong to Windows sockets.
_FIRST_WINSOCK_ERROR: Final = 10_000


class PicoError(Exception):
    """The base class of Pico's errors."""


class ConfigError(PicoError):
    """A setting cannot be used. The text names it and says what is valid."""


class NeedsRestart(ConfigError):
    """A setting is valid, but cannot be applied to a running node without a restart."""


class StateUnavailable(PicoError):
    """A file in the state directory cannot be read right now. Unlike after a :class:`ConfigError`, trying again may
    help.
    """


class ListenError(PicoError):
    """A port cannot be bound. The text names the address, the setting and the reason."""


class ProtocolError(PicoError):
    """One side of a connection has violated its protocol."""


class LocalProtocolError(ProtocolError):
    """Pico misused a protocol implementation. This is a bug, so it is never caught."""


class Sender(Protocol):
    """The identity claims of a token whose signature is valid. Each claim may be empty."""

    @property
    def tenant(self) -> str: ...
    @property
    def subject(self) -> str: ...
    @property
    def id(self) -> str: ...


class RequestError(PicoError):
    """A peer's request is not fulfilled, whichever side is to blame. The error has what the peer is told.

    :param code: the HTTP status, WebSocket close code or yamux go-away code to respond with.
    :param detail: an explanation or the next step.
    :param sender: the peer, if its token identifies it; for the audit log.
    """

    def __init__(self, code: int, reason: str, detail: str = "", sender: Sender | None = None) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason
        self.detail = detail
        self.sender = sender


class RemoteProtocolError(RequestError, ProtocolError):
    """The peer is to blame: it has violated the protocol, or has asked for something that it cannot have."""


class Unavailable(RequestError):
    """This side cannot serve a request at the moment, for example because its database is down. The status is 503."""

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(503, reason, detail)


class TokenExpired(RemoteProtocolError):
    """A token has expired."""


class TokenRevoked(RemoteProtocolError):
    """An operator has revoked a token."""


class TenantNotCovered(RemoteProtocolError):
    """A valid token for several tenants has come without the name of one of them."""


class TokenOutdated(RemoteProtocolError):
    """A joined agent's token is no longer accepted, but the agent can get a new one."""


class TunnelError(PicoError):
    """A tunnel cannot open a stream: it is closed, going away, full or out of stream IDs."""


class TunnelBusy(TunnelError):
    """A tunnel cannot open another stream until its peer has accepted some of the pending ones."""


def describe_errno(number: int, text: str = "") -> str:
    """Describe an error number of the operating system.

    :param text: the system's own description, which is used for rare errors of Windows sockets.
    """
    if number < _FIRST_WINSOCK_ERROR:
        return _lower_first(os.strerror(number))
    return _WINSOCK_ERRORS.get(number) or _lower_first(text.rstrip(". \r\n")) or f"socket error {number}"


def describe_error(error: BaseException | None) -> str:
    """Describe an error in a few words. Twisted's own texts repeat the description of the error's class."""
    number = getattr(error, "osError", None)
    if error is not None and isinstance(number, int):
        return describe_errno(number, str(error.args[0]) if error.args else "")
    if error is not None and error.args and isinstance(error.args[0], list):
        # From OpenSSL: (library, function, reason). From service-identity: objects such as DNSMismatch.
        reasons = [str(each[-1]) if isinstance(each, tuple) else type(each).__name__ for each in error.args[0]]
        return "TLS: " + ", ".join(reasons)
    if error is not None and not isinstance(error, OSError) and [type(each) for each in error.args] == [int, str]:
        # An error of the connection below TLS, as OpenSSL reports it.
        return _lower_first(error.args[1])
    return _lower_first(str(error).rstrip(".") or type(error).__name__)


def _lower_first(text: str) -> str:
    return text if text[1:2].isupper() else text[:1].lower() + text[1:]  # not that of an acronym such as DNS
