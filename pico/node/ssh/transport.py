"""The SSH server's protocol factory, and the encrypted transport to each client (RFC 4253).

Conch encrypts and verifies packets. This module restricts Conch to algorithms without known weaknesses and to small
messages, and adds timeouts. Conch's services are replaced; see ``userauth.py`` and ``connection.py``.
"""

# Most of conch has no types.
# mypy: disallow-untyped-calls = False

from __future__ import annotations

import enum
import warnings
from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final, cast

from cryptography.exceptions import UnsupportedAlgorithm
from twisted.conch.ssh.keys import Key
from twisted.conch.ssh.transport import SSHServerTransport
from twisted.internet.interfaces import IAddress, IProducer, IProtocol, IProtocolFactory, ITransport
from twisted.internet.main import CONNECTION_LOST
from twisted.logger import ILogObserver, Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.errors import RemoteProtocolError
from pico.net.deadlines import Deadline, Deadlines
from pico.net.http.server import host_of
from pico.net.http.transport import IStreamTransport, write_all
from pico.node.fair_table import FairTable
from pico.node.ssh.agents import AgentMaker
from pico.node.ssh.client import BY_APPLICATION, Client, ClientTools, ClientTransport
from pico.node.ssh.connection import WindowBudget
from pico.node.ssh.direct import Connector
from pico.node.ssh.interfaces import SSHLimits, SSHLogin, SSHUser
from pico.node.ssh.messages import PROTOCOL_ERROR, Fields, number, string
from pico.node.ssh.packets import MAX_MESSAGE, PacketReader
from pico.node.ssh.userauth import LoginMessage, LoginTransport, UserAuth
from pico.tunnel.session import STALL

_log: Final = Logger(namespace="ssh")

# conch names a kind of key that is hardly used any more. That would be a warning on the node's standard error.
warnings.filterwarnings("ignore", "DSA is deprecated")

#: The number of bytes that are passed to Conch at a time, because it copies the rest of its buffer for each message.
_PIECE: Final = 16_384

#: The maximum number of messages before the login is complete. A client with many keys needs about forty.
_MAX_LOGIN_MESSAGES: Final = 200

#: The maximum number of messages that are queued for a client that is not reading.
_MAX_UNREAD: Final = 10_000

#: Disconnect reason codes (RFC 4253 section 11.1).
SERVICE_NOT_AVAILABLE: Final = 7
TOO_MANY_CONNECTIONS: Final = 12

#: Message numbers of the transport layer (RFC 4253 section 12).
_DISCONNECT: Final = 1
_IGNORE: Final = 2
_SERVICE_ACCEPT: Final = 6

#: The lowest message number of the key exchange methods. Each such message costs the server a signature.
_KEY_EXCHANGE: Final = 30

#: Seconds for which a disconnected client may read the remaining output before the connection is aborted.
_CLOSE_TIMEOUT: Final = 5.0

#: The prefixes of the version strings of clients that wait for the server's algorithms before they send their own.
_WAITING_CLIENTS: Final = (b"SSH-2.0-libssh_", b"SSH-2.0-libssh-", b"SSH-2.0-Renci.SshNet")

#: Seconds to wait for the algorithms of any other client. After that, the server offers only its first host key.
_OFFER_DELAY: Final = 8.0

#: The number of silent keepalive intervals after which a client is considered dead.
_MAX_SILENCES: Final = 3

#: The signature algorithms that clients may use. Conch would announce only the algorithms of the host keys.
_SIGNATURES: Final = (
    b"ssh-ed25519,sk-ssh-ed25519@openssh.com,ecdsa-sha2-nistp256,ecdsa-sha2-nistp384,ecdsa-sha2-nistp521,"
    b"sk-ecdsa-sha2-nistp256@openssh.com,rsa-sha2-512,rsa-sha2-256"
)


#: Methods of key exchange without known weaknesses, the preferred one first.
_KEY_EXCHANGES: Final = (
    b"mlkem768x25519-sha256",
    b"curve25519-sha256",
    b"curve25519-sha256@libssh.org",
    b"ecdh-sha2-nistp256",
    b"ecdh-sha2-nistp384",
    b"ecdh-sha2-nistp521",
)


def usable_key_exchanges(available: Sequence[bytes]) -> list[bytes]:
    """Choose the methods of key exchange to offer.

    :param available: the methods that conch lists.
    """
    return [name for name in _KEY_EXCHANGES if name in available and (b"mlkem" not in name or _has_mlkem())]


def _has_mlkem() -> bool:
    """Whether ML-KEM works. conch only checks that its module exists, as it does in cryptography 47."""
    try:
        from cryptography.hazmat.primitives.asymmetric.mlkem import MLKEM768PrivateKey

        MLKEM768PrivateKey.generate()
    except (ImportError, UnsupportedAlgorithm):
        return False
    return True


class _Output:
    """Collects the data that is written during one reactor iteration, in order to send it with one system call."""

    def __init__(self, transport: IStreamTransport, deadlines: Deadlines) -> None:
        self.below = transport
        self._turn = deadlines.turn
        self._pieces: list[bytes] = []

    def write(self, data: bytes) -> None:
        self._pieces.append(data)
        if len(self._pieces) == 1:
            self._turn.at_end(self.flush)

    def flush(self) -> None:
        pieces = self._pieces
        self._pieces = []
        if pieces:
            write_all(self.below, pieces)

    # What else conch uses

    def loseConnection(self) -> None:
        self.flush()
        self.below.loseConnection()

    def getPeer(self) -> IAddress:
        return self.below.getPeer()

    def getHost(self) -> IAddress:
        return self.below.getHost()


class _Stage(enum.Enum):
    HANDSHAKE = "keys are exchanged"
    LOGIN = "the client logs in"
    OPEN = "the client may forward ports"
    OVER = "disconnected, or about to be"


class SSHTransport(SSHServerTransport, ClientTransport, LoginTransport):
    """The SSH transport of one client.

    :ivar user: the user that has logged in; ``None`` before the login.
    """

    ourVersionString = b"SSH-2.0-Pico"  # noqa: N815 - Twisted's names, as below
    supportedCiphers = [b"aes128-ctr", b"aes256-ctr", b"aes192-ctr"]  # noqa: N815
    supportedMACs = [b"hmac-sha2-256", b"hmac-sha2-512"]  # noqa: N815
    supportedKeyExchanges = usable_key_exchanges(SSHServerTransport.supportedKeyExchanges)  # noqa: N815
    supportedCompressions = [b"none"]  # noqa: N815
    #: Conch's log is discarded, because it is verbose and reports a normal disconnect as an error.
    _log = Logger(namespace="ssh.conch", observer=cast(ILogObserver, lambda event: None))

    user: SSHUser | None = None

    def __init__(self, port: SSHServerFactory) -> None:
        self.factory = cast(Any, port)  # conch takes its host keys from there
        self.supportedPublicKeys = port.algorithms[:1]
        #: Whether the host keys that this client is offered have been chosen.
        self._has_offer = len(port.algorithms) == 1
        self._offer_timer: Deadline = port.deadlines.watch(self._offer)
        self._port = port
        self._stage = _Stage.HANDSHAKE
        self._blocked = False
        self._heard = True
        self._clock = port.deadlines.clock
        self._heard_at = self._clock.seconds()
        self._silences = 0
        self._messages = 0
        self._unread = 0
        self._auth: UserAuth | None = UserAuth(self, port.login, port.limits.max_attempts)
        self._client: Client | None = None
        #: Reads messages after the login.
        self._reader: PacketReader | None = None
        self._timer: Deadline = port.deadlines.watch(self._timed)
        self._expiry: Deadline = port.deadlines.watch(self._expired)

    def makeConnection(self, transport: ITransport) -> None:
        self._below = cast(IStreamTransport, transport)
        self._peer = transport.getPeer()
        self.peer_host = host_of(self._peer)
        self._below.registerProducer(cast(IProducer, self), True)
        self._timer.set(self._port.limits.handshake_timeout)
        self._port.connected(self)
        super().makeConnection(cast(ITransport, _Output(self._below, self._port.deadlines)))

    def connectionLost(self, reason: Failure | None = None) -> None:
        self._stage = _Stage.OVER
        self._timer.cancel()
        self._offer_timer.cancel()
        self._expiry.cancel()
        self._port.disconnected(self)
        # Both refer back to this object, and the garbage collector runs rarely in a node.
        auth = self._auth
        client = self._client
        self._auth = None
        self._client = None
        if auth is not None:
            auth.stop()
        if client is not None:
            client.lost(reason or Failure(CONNECTION_LOST))

    # The producer of the connection

    def pauseProducing(self) -> None:
        self._blocked = True

    def resumeProducing(self) -> None:
        self._blocked = False
        self._resume()

    def stopProducing(self) -> None:
        """Required by the interface."""

    # PacketTransport, LoginTransport

    @property
    def ready(self) -> bool:
        return self._stage is _Stage.OPEN and not self._is_waiting

    @property
    def session(self) -> bytes:
        return self.sessionID or b""

    @property
    def _is_waiting(self) -> bool:
        """Whether output is blocked, because the client is not reading or a key exchange is in progress."""
        return self._blocked or self._keyExchangeState != self._KEY_EXCHANGE_NONE

    @property
    def _expects_key(self) -> bool:
        """Whether a key exchange message from the client is expected now. Conch would accept one at any time."""
        return self._keyExchangeState != self._KEY_EXCHANGE_NONE and not self.nextEncryptions.encBlockSize

    def send(self, message: int, payload: bytes) -> None:
        if self._stage is not _Stage.OVER:
            self.sendPacket(message, payload)

    def sendPacket(self, messageType: int, payload: bytes) -> None:  # noqa: N802, N803 - Twisted's names
        self._unread = self._unread + 1 if self._is_waiting else 0
        if self._unread > _MAX_UNREAD:
            self._below.abortConnection()
        else:
            super().sendPacket(messageType, payload)

    def flush(self) -> None:
        cast(_Output, self.transport).flush()

    def end(self, code: int, reason: str) -> None:
        if self._stage is _Stage.OVER:
            return
        _log.info("{client} is disconnected: {reason}", client=self.peer_host, reason=reason)
        self._port.disconnected(self)
        self.send(_DISCONNECT, number(code) + string(reason) + string(""))
        self._stage = _Stage.OVER
        self._below.unregisterProducer()
        cast(_Output, self.transport).loseConnection()
        self._timer.set(_CLOSE_TIMEOUT)

    @property
    def peer(self) -> IAddress:
        return self._peer

    @property
    def host(self) -> IAddress:
        return self._below.getHost()

    def logged_in(self, name: str, user: SSHUser) -> None:
        if not self._port.logged_in(self, user.tenant or user.name):
            self.end(TOO_MANY_CONNECTIONS, "too many clients are connected; try again later")
            return
        self._stage = _Stage.OPEN
        self.user = user
        self._timer.set(self._port.limits.keepalive)
        if user.expires < inf:
            self._expiry.set(max(user.expires - self._port.deadlines.now, 0.001))
        self._client = Client(self, name, user, self._port.tools)

    def drain(self) -> None:
        """Let the client finish its requests, then disconnect it."""
        if self._client is not None and self._stage is _Stage.OPEN:
            self._client.drain()
        else:
            self.end(BY_APPLICATION, "the server is shutting down; connect again")

    # Time

    def _timed(self) -> None:
        if self._stage is _Stage.OVER:
            self._below.abortConnection()
        elif self._client is None:
            self.end(BY_APPLICATION, "the login took too long")
        else:
            self._check_silence(self._client)

    def _check_silence(self, client: Client) -> None:
        """Ping a silent client that serves endpoints, and abort its connection after several unanswered intervals.

        Any other client may stop reading for as long as it likes, as with OpenSSH's server. It only gets a message
        without content, by which the kernel notices a machine that is gone.
        """
        self._silences = 0 if self._heard else self._silences + 1
        self._heard = False
        if not client.serves_endpoints:
            if self._silences and not self._is_waiting:
                self.send(_IGNORE, string(b""))
        elif self._silences > _MAX_SILENCES:
            _log.info("{client} does not answer any more", client=self.peer_host)
            self._below.abortConnection()
            return
        elif self._silences:
            client.connection.ping()
        self._timer.set(self._port.limits.keepalive)

    def is_stalled(self, awaits_response: Callable[[], bool]) -> bool:
        """Return whether a ping has gone unanswered for :data:`STALL` seconds, like the stall check of a tunnel.

        If the client has been silent for that long while a request is waiting, this method sends the ping.

        :param awaits_response: returns whether a request is waiting for the client.
        """
        overdue = self._clock.seconds() - STALL
        if self._client is None or self._heard_at > overdue:
            return False
        connection = self._client.connection
        # While the connection is full, a ping would arrive late, so a slow client gets the usual time.
        if connection.unanswered == inf and not self._blocked and awaits_response():
            connection.ping()
        return connection.unanswered <= overdue

    def _expired(self) -> None:
        self.end(BY_APPLICATION, "your login has expired; log in again with a new token or key")

    # What conch receives

    def dataReceived(self, data: bytes) -> None:
        self._heard = True
        self._heard_at = self._clock.seconds()
        try:
            if self._client is not None:
                self._read_messages(data)
                return
            if not self.gotVersion:
                # conch limits the length of the lines until then, and all that came with them.
                line, end, data = data.partition(b"\n")
                super().dataReceived(line + end)
                if not self._has_offer and getattr(self, "otherVersionString", b"").startswith(_WAITING_CLIENTS):
                    self._offer()
            for start in range(0, len(data), _PIECE):
                super().dataReceived(data[start : start + _PIECE])
                if len(self.buf) > MAX_MESSAGE + _PIECE:
                    raise RemoteProtocolError(PROTOCOL_ERROR, "a message is too large")
        except RemoteProtocolError as error:
            self.end(error.code, error.reason)
        except Exception as error:
            # conch checks little of what it reads during the key exchange.
            self.end(PROTOCOL_ERROR, f"a message is malformed ({type(error).__name__})")

    def _read_messages(self, data: bytes) -> None:
        if self._reader is None:
            self._reader = PacketReader(self.buf, self.__dict__.pop("first", b""))
            self.buf = b""
        self._reader.receive(data)
        while self._stage is _Stage.OPEN:
            message = self._reader.take(self.currentEncryptions, self.incomingPacketSequence)
            if message is None:
                return
            self.incomingPacketSequence += 1
            self.dispatchMessage(*message)

    def getPacket(self) -> bytes | None:  # noqa: N802 - Twisted's name, as below
        if self._stage is _Stage.OVER:
            self.buf = b""
            return None
        return cast("bytes | None", super().getPacket())

    def dispatchMessage(self, messageNum: int, payload: bytes) -> None:  # noqa: N802, N803
        if self._client is None:
            self._messages += 1
            if self._messages > _MAX_LOGIN_MESSAGES:
                raise RemoteProtocolError(PROTOCOL_ERROR, "too many messages before the login")
        if messageNum < LoginMessage.REQUEST:
            if messageNum >= _KEY_EXCHANGE and not self._expects_key:
                raise RemoteProtocolError(PROTOCOL_ERROR, "no key is exchanged now")
            super().dispatchMessage(messageNum, payload)
        elif self._client is not None:
            self._dispatch_to_client(self._client, messageNum, payload)
        elif self._stage is _Stage.LOGIN and self._auth is not None:
            self._auth.receive(messageNum, payload)
        else:
            raise RemoteProtocolError(PROTOCOL_ERROR, "log in first")

    def _dispatch_to_client(self, client: Client, message: int, payload: bytes) -> None:
        try:
            if not client.connection.receive(message, payload):
                self.sendUnimplemented()
        except RemoteProtocolError:
            raise
        except Exception:
            _log.failure("a message of an SSH client could not be handled")
            self._below.abortConnection()

    def sendKexInit(self) -> None:  # noqa: N802
        if self._has_offer:
            super().sendKexInit()
        else:
            self._offer_timer.set(_OFFER_DELAY)

    def ssh_KEXINIT(self, packet: bytes) -> None:  # noqa: N802
        """Offer further host keys only to a client that lacks the algorithm of the first. Clients that know the first
        key might prefer another kind, and would then take it for a changed key.
        """
        if not self._has_offer:
            fields = Fields(packet[16:])
            _ = fields.string()
            algorithms = fields.string().split(b",")
            if self._port.algorithms[0] not in algorithms:
                self.supportedPublicKeys = self._port.algorithms
            self._offer()
        super().ssh_KEXINIT(packet)

    def _offer(self) -> None:
        self._has_offer = True
        self._offer_timer.cancel()
        self.sendKexInit()

    def ssh_SERVICE_REQUEST(self, packet: bytes) -> None:  # noqa: N802
        service = Fields(packet).string()
        if service != b"ssh-userauth" or not self.isEncrypted("both") or self._client is not None:
            self.end(SERVICE_NOT_AVAILABLE, "this service is not available")
            return
        if self._stage is _Stage.HANDSHAKE:
            self._stage = _Stage.LOGIN
            self._timer.set(self._port.limits.login_timeout)
        self.send(_SERVICE_ACCEPT, string(service))

    def ssh_NEWKEYS(self, packet: bytes) -> None:  # noqa: N802
        if not self.nextEncryptions.encBlockSize:
            raise RemoteProtocolError(PROTOCOL_ERROR, "there are no new keys yet")
        super().ssh_NEWKEYS(packet)
        self._resume()

    def sendExtInfo(self, extensions: object) -> None:  # noqa: N802
        super().sendExtInfo([(b"server-sig-algs", _SIGNATURES)])

    def receiveError(self, reasonCode: int, description: bytes) -> None:  # noqa: N802, N803
        """Ignore the client's disconnect message, which most clients also send when they exit normally."""

    def _resume(self) -> None:
        if self._client is not None:
            self._client.connection.resume()


@implementer(IProtocolFactory)
class SSHServerFactory:
    """The protocol factory of the SSH server, which may serve any listening port.

    :ivar algorithms: the signature algorithms of the host keys. Conch also reads ``publicKeys`` and ``privateKeys``.
    """

    def __init__(
        self,
        host_keys: Sequence[Key],
        login: SSHLogin,
        agents: AgentMaker,
        *,
        deadlines: Deadlines,
        limits: SSHLimits,
        connector: Connector | None = None,
    ) -> None:
        """:param host_keys: private keys, of different types. Only clients that cannot use the first get others.
        :param connector: lets clients connect to endpoints.
        """
        self.privateKeys = {key.sshType(): key for key in host_keys}
        self.publicKeys = {kind: key.public() for kind, key in self.privateKeys.items()}
        self.algorithms = [
            name for key in host_keys for name in key.supportedSignatureAlgorithms() if name != b"ssh-rsa"
        ]
        self.login = login
        self.deadlines = deadlines
        self.limits = limits
        self.tools = ClientTools(agents, deadlines, limits, WindowBudget(limits.max_buffered), connector)
        self._logins: FairTable[SSHTransport, None] = FairTable()
        self._clients: FairTable[SSHTransport, None] = FairTable()
        self._draining = False

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        return None if self._draining else SSHTransport(self)

    def doStart(self) -> None:
        """Required by the interface."""

    def doStop(self) -> None:
        """Required by the interface."""

    def drain(self) -> None:
        """Accept no more clients, and disconnect each once its requests are finished."""
        if self._draining:
            return
        self._draining = True
        for client in [*self._logins, *self._clients]:
            client.drain()

    @property
    def connections(self) -> int:
        """The number of clients that have logged in."""
        return len(self._clients)

    def client_at(self, peer: IAddress | None) -> SSHTransport | None:
        """Return the client that has logged in from an address and port."""
        return next((client for client in self._clients if client.peer == peer), None)

    def resume(self) -> None:
        """Accept clients again."""
        self._draining = False

    async def close(self) -> None:
        """Disconnect all clients now."""
        self._draining = True
        for client in [*self._logins, *self._clients]:
            client.end(BY_APPLICATION, "the server has stopped; connect again")

    def end(self, reason: str, which: Callable[[SSHUser], bool]) -> None:
        """Disconnect the users for which ``which`` returns true, such as users whose key was removed."""
        self.end_each(lambda user: reason if which(user) else "")

    def end_each(self, reason_of: Callable[[SSHUser], str]) -> None:
        """Disconnect each user for which ``reason_of`` returns a reason."""
        for client in list(self._clients):
            if client.user is not None and (reason := reason_of(client.user)):
                client.end(BY_APPLICATION, reason)

    # For the connections

    def connected(self, client: SSHTransport) -> None:
        """Track a new connection. At the limit on logins, the address with the most loses its oldest connection."""
        if len(self._logins) >= self.limits.max_logins:
            self._logins.oldest(self._logins.displaced_by(client.peer_host)).end(
                TOO_MANY_CONNECTIONS, "too many logins"
            )
        self._logins.put(client.peer_host, client, None)

    def logged_in(self, client: SSHTransport, owner: str) -> bool:
        """Track a client that has logged in, evicting another owner's client if the server is full.

        :return: ``False`` if the server is full and this owner already has the most clients.
        """
        if len(self._clients) >= self.limits.max_connections:
            displaced = self._clients.displaced_by(owner)
            if displaced == owner:
                return False
            self._clients.oldest(displaced).end(TOO_MANY_CONNECTIONS, "you have the most clients, and others need room")
        self._logins.pop(client)
        self._clients.put(owner, client, None)
        return True

    def disconnected(self, client: SSHTransport) -> None:
        """Stop tracking a connection."""
        self._logins.pop(client)
        self._clients.pop(client)
