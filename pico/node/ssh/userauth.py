"""The service ``ssh-userauth``: logins by key, or by a token at the prompt or as a password (RFC 4252, RFC 4256)."""

from __future__ import annotations

import enum
from abc import ABCMeta, abstractmethod
from collections import deque
from hashlib import sha256
from typing import Final

from twisted.conch.ssh.keys import BadKeyError, Key
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from pico.base.log.text import printable
from pico.errors import RemoteProtocolError, Sender
from pico.net.waiters import background
from pico.node.ssh.interfaces import LoginRefused, SSHLogin, SSHUser
from pico.node.ssh.messages import PROTOCOL_ERROR, Fields, number, string
from pico.node.tokens.audit import log_refusal

_log: Final = Logger(namespace="ssh")

#: The only service that a client may request after its login.
_SERVICE: Final = b"ssh-connection"

#: The prompt that clients show when they ask the user for the token.
PROMPT: Final = "Pico token: "

#: The authentication methods that are offered, in the order in which most clients try them.
_METHODS: Final = b"publickey,keyboard-interactive,password"

#: The maximum number of keys that a client may offer. Some clients have many keys, and try them all.
_MAX_KEYS: Final = 50

#: The disconnect reason code for "no more authentication methods" (RFC 4253 section 11.1).
_NO_MORE_METHODS: Final = 14

#: Names of signatures with SHA-1, which are not accepted.
_WEAK: Final = (b"ssh-rsa", b"ssh-dss")

#: The "user present" flag in a security key's (FIDO) signature, which says that the owner has touched the key.
_TOUCHED: Final = 1

#: The number of characters of a password that OpenSSH reads.
_OPENSSH_MAX_PASSWORD: Final = 1023
_CUT_OFF: Final = "the token is too long for ssh, which sends only 1,023 characters; use a key, or pico forward"


class LoginMessage(enum.IntEnum):
    """The message numbers of SSH user authentication (RFC 4252, RFC 4256). The meaning of 60 depends on the
    authentication method.
    """

    REQUEST = 50
    FAILURE = 51
    SUCCESS = 52
    BANNER = 53
    KEY_ACCEPTED = 60
    INFO_REQUEST = 60
    INFO_RESPONSE = 61


class LoginTransport(metaclass=ABCMeta):
    """The connection that a client logs in on.

    :ivar peer_host: the client's address.
    """

    peer_host: str

    @property
    @abstractmethod
    def session(self) -> bytes:
        """The SSH session identifier, which clients include in the data that they sign."""

    @abstractmethod
    def send(self, message: int, payload: bytes) -> None: ...

    @abstractmethod
    def end(self, code: int, reason: str) -> None:
        """Disconnect the client for a reason."""

    @abstractmethod
    def logged_in(self, name: str, user: SSHUser) -> None:
        """Called when the login is complete. Later messages are for ``ssh-connection``.

        :param name: the SSH user name, as in ``name@host``.
        """


class UserAuth:
    """Authenticates one SSH client, handling its requests one at a time and in order."""

    def __init__(self, transport: LoginTransport, login: SSHLogin, max_attempts: int) -> None:
        """:param max_attempts: the number of wrong tokens after which the client is disconnected."""
        self._transport = transport
        self._login = login
        self._attempts = max_attempts
        self._keys = _MAX_KEYS
        self._waiting: deque[tuple[int, bytes]] = deque()
        self._checking: Deferred[None] | None = None
        #: Whether the client was asked for its token.
        self._asked = False
        #: The SSH user name in the latest request.
        self._name = ""

    def receive(self, message: int, payload: bytes) -> None:
        """Queue a message, which is handled after the earlier messages."""
        self._waiting.append((message, payload))
        if self._checking is None or self._checking.called:
            self._checking = Deferred.fromCoroutine(self._handle_all())
            background(self._checking, _log, "a login")

    def stop(self) -> None:
        """Cancel the login, because the connection is lost."""
        self._waiting.clear()
        if self._checking is not None:
            self._checking.cancel()

    async def _handle_all(self) -> None:
        try:
            while self._waiting:
                message, payload = self._waiting.popleft()
                user = await self._handle(message, Fields(payload))
                if user is not None:
                    self._waiting.clear()
                    self._transport.send(LoginMessage.SUCCESS, b"")
                    self._transport.logged_in(self._name, user)
        except RemoteProtocolError as error:
            self._transport.end(error.code, error.reason)

    async def _handle(self, message: int, fields: Fields) -> SSHUser | None:
        """Handle a message, and return the user if that completes the login."""
        asked = self._asked
        self._asked = False
        try:
            if message == LoginMessage.INFO_RESPONSE and asked:
                return await self._check_answer(fields)
            if message != LoginMessage.REQUEST:
                raise RemoteProtocolError(PROTOCOL_ERROR, "log in first")
            return await self._check_request(fields)
        except LoginRefused as error:
            self._refuse(str(error), error.sender)
            return None

    async def _check_request(self, fields: Fields) -> SSHUser | None:
        name = fields.text()
        service = fields.string()
        method = fields.string()
        self._name = name
        if service != _SERVICE:
            raise RemoteProtocolError(PROTOCOL_ERROR, "this service does not exist")
        user: SSHUser | None = None
        if method == b"none":
            user = await self._login.check_none(self._name, self._transport.peer_host)
        elif method == b"publickey":
            return await self._check_key(fields)
        elif method == b"keyboard-interactive":
            self._asked = True
            prompt = string("") + string("") + string("") + number(1) + string(PROMPT) + b"\0"
            self._transport.send(LoginMessage.INFO_REQUEST, prompt)
            return None
        elif method == b"password":
            fields.flag()
            return await self._check_token(fields.text())
        if user is None:
            self._fail()
        return user

    async def _check_answer(self, fields: Fields) -> SSHUser:
        if fields.number() != 1:
            raise RemoteProtocolError(PROTOCOL_ERROR, "one answer was expected")
        return await self._check_token(fields.text())

    async def _check_token(self, token: str) -> SSHUser:
        self._attempts -= 1
        try:
            return await self._login.check_token(self._name, token.strip(), self._transport.peer_host)
        except LoginRefused as error:
            if len(token) != _OPENSSH_MAX_PASSWORD:
                raise
            raise LoginRefused(_CUT_OFF, error.sender) from None

    async def _check_key(self, fields: Fields) -> SSHUser | None:
        """Handle a ``publickey`` authentication request. Return the user if the key is authorized and the signature is
        valid; otherwise reply to the client and return ``None``. A request without a signature only asks whether the
        key is acceptable.
        """
        signed = fields.flag()
        algorithm = fields.string()
        blob = fields.string()
        self._keys -= 1
        user = await self._login.check_key(self._name, blob, self._transport.peer_host)
        if user is not None and signed and algorithm in _WEAK:
            raise LoginRefused(f"{algorithm.decode()} uses SHA-1; update your client, or use another kind of key")
        if user is not None and not signed:
            self._transport.send(LoginMessage.KEY_ACCEPTED, string(algorithm) + string(blob))
            return None
        if user is not None:
            request = (
                string(self._name) + string(_SERVICE) + string(b"publickey") + b"\1" + string(algorithm) + string(blob)
            )
            data = string(self._transport.session) + bytes([LoginMessage.REQUEST]) + request
            if _is_signed(blob, algorithm, fields.string(), data, needs_touch=user.needs_touch):
                return user
        self._fail()
        return None

    def _refuse(self, reason: str, sender: Sender | None) -> None:
        """Say why a login is refused. Clients show this above the next prompt."""
        log_refusal("ssh", self._transport.peer_host, "login refused", reason, sender=sender)
        self._transport.send(LoginMessage.BANNER, string(printable(reason) + "\r\n") + string("en"))
        self._fail()

    def _fail(self) -> None:
        if self._attempts <= 0 or self._keys <= 0:
            self._transport.end(_NO_MORE_METHODS, "too many attempts to log in")
        else:
            self._transport.send(LoginMessage.FAILURE, string(_METHODS) + b"\0")


def _is_signed(blob: bytes, algorithm: bytes, signature: bytes, data: bytes, *, needs_touch: bool) -> bool:
    """Whether data was signed by the owner of a public key."""
    fields = Fields(signature)
    if fields.string() != algorithm:
        return False
    try:
        key = Key.fromString(blob, "blob")
        if key.isSecurityKey():
            fields.string()
            flags = fields.take(1)
            if needs_touch and not flags[0] & _TOUCHED:
                return False
            data = sha256(key.application).digest() + flags + fields.take(4) + sha256(data).digest()
        return bool(key.verify(signature, data))
    except (BadKeyError, ValueError, IndexError, KeyError, TypeError):
        return False
