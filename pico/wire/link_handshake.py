"""Mutual authentication of two nodes, at the beginning of each connection between them.

Both prove that they know one of the cluster's secret keys. The client proves it first, so that a stranger who connects
gets nothing to guess a key from::

    message    0      1 2       3
               type   length    body

    client                                   server
      │ HELLO   ──────────────────────────────▶ │
      │ ◀──────────────────────────────   HELLO │
      │ PROOF   purpose, proof ───────────────▶ │   accept() or refuse()
      │ ◀──────────────────────────────   PROOF │   proof
      ╎  what follows belongs to the owners     ╎

    HELLO      "PICO", version (1 byte), mode (1), nonce (32), generation (8), ID (the rest)
    PROOF      from the client: purpose (1), proof; from the server: proof
    REFUSAL    code (1); from either side, in place of any message; the connection ends

Invariants:

- A proof is an HMAC-SHA256 over the sender's role, both HELLO messages as they were sent, and the purpose. So it cannot
  be replayed (nonces), reflected (role), or used for another node or generation.
- The client uses its first key; the server accepts any of its own and responds with the same. So keys are rotated
  without a gap: add the new key behind the old one on all nodes, put it first, then remove the old one.
- Without keys, the mode says so and proofs are empty. A node with keys never agrees with a node without.
- What follows the handshake is neither encrypted nor authenticated.
"""

from __future__ import annotations

import enum
import hmac
import struct
from collections.abc import Sequence

import attrs

from pico.base.names import NodeId
from pico.errors import LocalProtocolError, RemoteProtocolError
from pico.wire.events import Failed

VERSION = 1

_MAGIC = b"PICO"
_HEADER = struct.Struct("!BH")
_HELLO = struct.Struct("!4sBB32sQ")

NONCE_SIZE = 32
#: The maximum length of a node ID in bytes.
MAX_ID = 255
#: The maximum length of a message body in bytes. A HELLO with the longest ID has 301.
MAX_BODY = 512
#: The maximum number of secret keys. It is limited because every key is tried for every proof.
MAX_KEYS = 16

#: The label from which, together with a cluster secret, this protocol's key is derived.
_DERIVE = b"pico node link 1"


class Role(enum.Enum):
    """The side that connects, and the side that listens. The value is part of a proof."""

    CLIENT = b"dialler\0"
    SERVER = b"acceptor\0"


class Purpose(enum.IntEnum):
    """The purpose that a node states when it connects to another node, such as carrying requests or exchanging gossip
    state.
    """

    #: One push-pull of gossip.
    PUSH_PULL = 1
    #: A yamux session whose streams carry traffic.
    LINK = 2
    #: HTTP requests to the node's admin port.
    ADMIN = 3
    #: Requests between nodes about ACME certificates.
    CERTIFICATES = 4
    #: HTTP requests for the files of releases.
    RELEASES = 5


class HandshakeFailure(enum.IntEnum):
    """Why a handshake failed."""

    MALFORMED = 1
    VERSION = 2
    MODE = 3
    PROOF = 4
    SAME_ID = 5
    WRONG_NODE = 6
    PURPOSE = 7
    OVERLOADED = 8
    DRAINING = 9
    OLD_GENERATION = 10
    TIMEOUT = 11
    CLOSED = 12
    ITSELF = 13


#: The explanation of each refusal code when the other node sends it. "It" is the other node.
_REFUSED = {
    HandshakeFailure.MALFORMED: "it cannot parse this node's messages",
    HandshakeFailure.VERSION: "it uses a different version of the handshake",
    HandshakeFailure.MODE: "only one of the two nodes has cluster secret keys or a cluster name",
    HandshakeFailure.PROOF: "it has another cluster name, or not this node's first cluster secret key",
    HandshakeFailure.SAME_ID: "it has the same node ID",
    HandshakeFailure.WRONG_NODE: "it expected another node at this address",
    HandshakeFailure.PURPOSE: "it does not accept connections for this purpose",
    HandshakeFailure.OVERLOADED: "it has too many connections",
    HandshakeFailure.DRAINING: "it is draining",
    HandshakeFailure.OLD_GENERATION: "it knows a later start of this node",
    HandshakeFailure.TIMEOUT: "it waited too long for this node",
    HandshakeFailure.CLOSED: "it closed the connection",
    HandshakeFailure.ITSELF: "it is this node itself",
}


class State(enum.Enum):
    """The progress of a handshake."""

    HELLO = "waiting for the other side's HELLO"
    PROOF = "waiting for its PROOF"
    DECIDING = "a server's owner decides whether to accept the client"
    AGREED = "done; further bytes belong to the owner"
    FAILED = "failed"


class _Type(enum.IntEnum):
    HELLO = 1
    PROOF = 2
    REFUSAL = 3


@attrs.frozen
class NodeInstance:
    """Identifies one run of a node, by the node's ID and its generation.

    :ivar generation: a number that is higher after each start of the node.
    """

    id: NodeId
    generation: int


@attrs.frozen
class Authenticated:
    """The peer is authenticated. A server must now call :meth:`Handshake.accept` or :meth:`Handshake.refuse`."""

    peer: NodeInstance
    purpose: Purpose


#: After ``Failed``, the caller must send any pending bytes and close the connection.
Event = Authenticated | Failed


class Handshake:
    """One side of a handshake."""

    __slots__ = (
        "_deadline",
        "_expected",
        "_hello",
        "_key",
        "_keys",
        "_mode",
        "_out",
        "_own",
        "_peer",
        "_purpose",
        "_received",
        "_role",
        "_transcript",
        "state",
    )

    def __init__(
        self,
        role: Role,
        own: NodeInstance,
        keys: Sequence[bytes],
        nonce: bytes,
        *,
        deadline: float,
        purpose: Purpose = Purpose.LINK,
        expected: NodeInstance | None = None,
    ) -> None:
        """:param keys: the cluster's secrets; the first is used, all are accepted. Empty for no authentication.
        :param nonce: 32 random bytes, never used before.
        :param deadline: when the handshake times out, on the caller's clock.
        :param purpose: the purpose of the connection. Only a client sets it.
        :param expected: only for a client: the node that it wants to reach, or ``None`` for any.
        :raises LocalProtocolError: the ID, the nonce or a key is invalid.
        """
        if len(nonce) != NONCE_SIZE or not 0 < len(own.id.encode()) <= MAX_ID:
            raise LocalProtocolError(f"a nonce has {NONCE_SIZE} bytes, and an ID 1 to {MAX_ID}")
        if len(keys) > MAX_KEYS or not all(keys):
            raise LocalProtocolError(f"there may be at most {MAX_KEYS} keys, none of them empty")
        self._deadline = deadline
        self._expected = expected
        self._keys = [hmac.digest(key, _DERIVE, "sha256") for key in keys]
        #: The key in use.
        self._key = self._keys[0] if keys else b""
        self._out: list[bytes] = []
        self._own = own
        self._peer = own
        self._purpose = purpose
        self._received = b""
        self._role = role
        #: The client's HELLO, then the server's.
        self._transcript = b""
        self.state = State.HELLO
        #: The authentication mode: 0 for none, 1 for HMAC-SHA256.
        self._mode = 1 if keys else 0
        head = _HELLO.pack(_MAGIC, VERSION, self._mode, nonce, own.generation)
        self._hello = _message(_Type.HELLO, head + own.id.encode())
        if role is Role.CLIENT:
            self._out.append(self._hello)

    def receive_data(self, data: bytes) -> list[Event]:
        """Process bytes from the other side, split anywhere."""
        if self.state is State.FAILED:
            return []
        self._received += data
        events: list[Event] = []
        while self.state in (State.HELLO, State.PROOF) and len(self._received) >= _HEADER.size:
            received = self._received
            kind, length = _HEADER.unpack_from(received)
            if length > MAX_BODY or kind not in _TYPES:
                events.append(self._fail(HandshakeFailure.MALFORMED, "it sent something that is not a handshake"))
                break
            end = _HEADER.size + length
            if len(received) < end:
                break
            self._received = received[end:]
            event = self._receive_message(_TYPES[kind], received[:end])
            if event is not None:
                events.append(event)
        return events

    def receive_eof(self) -> list[Event]:
        """The other side has closed the connection."""
        if self.next_deadline() is None:
            return []
        self.state = State.FAILED
        return [Failed(RemoteProtocolError(HandshakeFailure.CLOSED, "it closed the connection during the handshake"))]

    def accept(self) -> None:
        """Accept an authenticated client."""
        self._check_deciding()
        self._out.append(_message(_Type.PROOF, self._proof(Role.SERVER, self._key)))
        self.state = State.AGREED

    def refuse(self, refusal: HandshakeFailure) -> None:
        """Refuse an authenticated client."""
        self._check_deciding()
        self._send_refusal(refusal)

    def data_to_send(self) -> bytes:
        """Take the bytes to send."""
        out = self._out
        self._out = []
        return b"".join(out)

    def take_leftover(self) -> bytes:
        """Take the bytes that followed the handshake."""
        leftover = self._received
        self._received = b""
        return leftover

    def next_deadline(self) -> float | None:
        """When to call :meth:`handle_timer`; ``None`` once the handshake is over."""
        return None if self.state in (State.AGREED, State.FAILED) else self._deadline

    def handle_timer(self, now: float) -> list[Event]:
        """Fail if the deadline has passed. Early calls are harmless."""
        deadline = self.next_deadline()
        if deadline is None or now < deadline:
            return []
        return [self._fail(HandshakeFailure.TIMEOUT, "the handshake timed out")]

    def _receive_message(self, kind: _Type, message: bytes) -> Event | None:
        body = message[_HEADER.size :]
        if kind is _Type.REFUSAL:
            self.state = State.FAILED
            refusal = _REFUSALS.get(body[0] if body else 0, HandshakeFailure.MALFORMED)
            return Failed(RemoteProtocolError(refusal, _REFUSED[refusal]))
        if kind is _Type.HELLO and self.state is State.HELLO:
            return self._receive_hello(message, body)
        if kind is _Type.PROOF and self.state is State.PROOF:
            return self._receive_proof(body)
        return self._fail(HandshakeFailure.MALFORMED, "it sent an unexpected message")

    def _receive_hello(self, message: bytes, body: bytes) -> Event | None:
        if len(body) <= _HELLO.size or not body.startswith(_MAGIC):
            return self._fail(HandshakeFailure.MALFORMED, "it sent something that is not a handshake")
        _, version, mode, _, generation = _HELLO.unpack_from(body)
        if version != VERSION:
            return self._fail(
                HandshakeFailure.VERSION, f"it uses version {version} of the handshake, and this node {VERSION}"
            )
        if mode != self._mode:
            return self._fail(HandshakeFailure.MODE, _REFUSED[HandshakeFailure.MODE])
        try:
            peer = NodeInstance(NodeId(body[_HELLO.size :].decode()), generation)
        except UnicodeDecodeError:
            return self._fail(HandshakeFailure.MALFORMED, "its ID is not UTF-8")
        if len(body) > _HELLO.size + MAX_ID or not peer.id.isprintable():
            return self._fail(HandshakeFailure.MALFORMED, "its ID is too long or not printable")
        if peer.id == self._own.id:
            refusal = HandshakeFailure.ITSELF if generation == self._own.generation else HandshakeFailure.SAME_ID
            return self._fail(refusal, _REFUSED[refusal])
        expected = self._expected
        if expected is not None and peer.id != expected.id:
            return self._fail(HandshakeFailure.WRONG_NODE, f"it is {peer.id}, not {expected.id}")
        if expected is not None and generation != expected.generation:
            return self._fail(HandshakeFailure.WRONG_NODE, f"{peer.id} has been restarted")
        self._peer = peer
        self.state = State.PROOF
        if self._role is Role.SERVER:
            self._transcript = message + self._hello
            self._out.append(self._hello)
        else:
            self._transcript = self._hello + message
            proof = self._proof(Role.CLIENT, self._key)
            self._out.append(_message(_Type.PROOF, bytes((self._purpose,)) + proof))
        return None

    def _receive_proof(self, body: bytes) -> Event:
        if self._role is Role.CLIENT:
            if not hmac.compare_digest(body, self._proof(Role.SERVER, self._key)):
                return self._fail(HandshakeFailure.PROOF, "it has another cluster name or secret key")
            self.state = State.AGREED
            return Authenticated(self._peer, self._purpose)
        if not body:
            return self._fail(HandshakeFailure.MALFORMED, "its proof is empty")
        purpose = _PURPOSES.get(body[0])
        if purpose is None:
            return self._fail(HandshakeFailure.PURPOSE, f"purpose {body[0]} is unknown to this node")
        self._purpose = purpose
        if not self._find_key(body[1:]):
            return self._fail(HandshakeFailure.PROOF, "it has another cluster name, or none of this node's secret keys")
        self.state = State.DECIDING
        return Authenticated(self._peer, purpose)

    def _find_key(self, proof: bytes) -> bool:
        """Select the key that matches a client's proof, and return whether the proof is valid. All keys are tried, so
        that timing does not reveal which key matched.
        """
        found = not self._keys and not proof
        for key in self._keys:
            if hmac.compare_digest(proof, self._proof(Role.CLIENT, key)):
                self._key = key
                found = True
        return found

    def _proof(self, role: Role, key: bytes) -> bytes:
        if not key:
            return b""
        return hmac.digest(key, role.value + self._transcript + bytes((self._purpose,)), "sha256")

    def _check_deciding(self) -> None:
        if self.state is not State.DECIDING:
            raise LocalProtocolError("only an authenticated client can be accepted or refused")

    def _fail(self, refusal: HandshakeFailure, reason: str) -> Failed:
        self._send_refusal(refusal)
        return Failed(RemoteProtocolError(refusal, reason))

    def _send_refusal(self, refusal: HandshakeFailure) -> None:
        self.state = State.FAILED
        self._received = b""
        self._out.append(_message(_Type.REFUSAL, bytes((refusal,))))


def _message(kind: _Type, body: bytes) -> bytes:
    return _HEADER.pack(kind, len(body)) + body


_TYPES = {kind.value: kind for kind in _Type}
_PURPOSES = {purpose.value: purpose for purpose in Purpose}
_REFUSALS = {refusal.value: refusal for refusal in HandshakeFailure}
