"""The types through which the SSH server authenticates and limits its users."""

from __future__ import annotations

from abc import ABCMeta, abstractmethod
from collections.abc import Callable
from math import inf

import attrs

from pico.errors import PicoError, Sender


class LoginRefused(PicoError):
    """A login is refused. The text is shown to the user before the next prompt.

    :param sender: the identity in the token, for the audit log, if the token's signature is valid.
    """

    def __init__(self, reason: str, sender: Sender | None = None) -> None:
        super().__init__(reason)
        self.sender = sender


@attrs.frozen
class SSHUser:
    """An SSH client that has logged in.

    :ivar name: the user's name for logs, such as the comment of a key or the subject of a token.
    :ivar tenant: the tenant that owns the user's endpoints; empty for the default tenant.
    :ivar token: the token with which the in-process agent authenticates; empty if agents need no token.
    :ivar allows: returns whether the client may forward the given endpoint and port; by default, none.
    :ivar expires: when the login expires and the connection is closed, on the node's clock.
    :ivar address: the address from which the client has logged in.
    :ivar command: the arguments that the client's key prescribes; empty if the client chooses them.
    :ivar needs_touch: whether a security key (FIDO) must confirm that its owner has touched it.
    :ivar serves: whether the user's credential can serve any endpoint.
    :ivar connects: whether it can connect to any endpoint.
    :ivar connects_to: the credential's only tenant, for names without a tenant; empty if it has none, or several.
    """

    name: str
    tenant: str = ""
    token: str = attrs.field(default="", repr=False)
    allows: Callable[[str, int], bool] = lambda endpoint, port: False
    expires: float = inf
    address: str = ""
    command: str = attrs.field(default="", repr=False)
    needs_touch: bool = True
    serves: bool = True
    connects: bool = False
    connects_to: str = ""


@attrs.frozen
class SSHLimits:
    """The resource limits and timeouts of the SSH server.

    :ivar max_connections: the maximum number of logged-in clients. At the limit, the user with the most clients loses
        the oldest client, or cannot add another.
    :ivar max_logins: the maximum number of connections that have not logged in yet. At the limit, one is closed.
    :ivar handshake_timeout: seconds within which a client must start to log in.
    :ivar login_timeout: seconds within which a client must then complete its login.
    :ivar max_attempts: the maximum number of wrong tokens on one connection.
    :ivar max_forwards: the maximum number of one client's forwarded ports.
    :ivar max_channels: the maximum number of one client's channels, and thus of connections to its services.
    :ivar max_window: the size in bytes to which a channel's receive window may grow.
    :ivar max_buffered: the budget in bytes for the receive windows of all channels, which get smaller windows as it
        runs out. One client may use an eighth of this.
    :ivar keepalive: seconds of silence after which a client is pinged. If it serves an endpoint, it is dropped after
        three unanswered intervals.
    """

    max_connections: int = 1000
    max_logins: int = 250
    handshake_timeout: float = 30.0
    login_timeout: float = 120.0
    max_attempts: int = 6
    max_forwards: int = 16
    max_channels: int = 1000
    max_window: int = 4 * 1024 * 1024
    max_buffered: int = 256 * 1024 * 1024
    keepalive: float = 5.0


class SSHLogin(metaclass=ABCMeta):
    """Decides who may log in. Each method may raise :class:`LoginRefused`.

    In every method, ``user`` is the SSH user name, which the client chooses freely, and ``peer`` is the client's
    address.
    """

    @abstractmethod
    async def check_none(self, user: str, peer: str) -> SSHUser | None:
        """Return the user for a client that has presented no credentials; ``None`` if credentials are required."""

    @abstractmethod
    async def check_token(self, user: str, token: str, peer: str) -> SSHUser:
        """Check a token, which was typed at the prompt or sent as a password."""

    @abstractmethod
    async def check_key(self, user: str, key: bytes, peer: str) -> SSHUser | None:
        """Return the user that a public key belongs to; ``None`` if the key is not known.

        This is called before the client proves that it has the private key, and again when it does.

        :param key: the public key in the format of RFC 4253 section 6.6.
        """
