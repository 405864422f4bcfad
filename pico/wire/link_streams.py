"""The wire format of streams between two nodes: their opening messages, and the notifications about open streams.

The node that opens a stream sends a preamble, and the request at once behind it. The other node sends an answer before
anything else. Raw streams between a node and an agent begin in the same way. Numbers are big-endian, texts UTF-8::

    preamble   0     1         2 3      4      5       6
               0x50  version   length   kind   flags   fields
                               of the
                               rest
    fields     tenant, endpoint, client, request ID: each preceded by its length (2 bytes)
               failed tunnels: their number (1 byte), then 4 bytes each
               server, replica and caller, each preceded by its length (2 bytes); may be missing
               anything behind that is from a later version, and ignored

    answer     0         1 2 3 4
               verdict   tunnel; the highest bit says that its agent keeps idle streams open

If the preamble has a caller, the highest bit of the verdict may be set. Then the agent follows, preceded by its length
(2 bytes).

The accepting node also opens one stream of its own, for notices about the other streams::

    notice     0      1 2 3 4
               type   stream

On a stream of kind UDP, each datagram is preceded by its length (2 bytes).

See ``docs/internals/node-links.md``.
"""

from __future__ import annotations

import enum
import struct
from urllib.parse import quote, unquote

import attrs

from pico.base.names import MAX_NAME, EndpointKey, TenantId
from pico.errors import LocalProtocolError

#: A preamble's first byte.
MAGIC = 0x50
VERSION = 1

#: Magic, version, length of the rest.
_HEADER = struct.Struct("!BBH")
_KIND_AND_FLAGS = struct.Struct("!BB")
_LENGTH = struct.Struct("!H")
_COUNT = struct.Struct("!B")
_ANSWER = struct.Struct("!BI")
_NOTICE = struct.Struct("!BI")

#: The maximum length in bytes of a client's address, and of the address that the client connected to.
MAX_CLIENT = 64
#: The maximum length of a request ID in bytes.
MAX_REQUEST_ID = 128
#: The highest tunnel number on the wire. Larger numbers are truncated to their low 31 bits.
MAX_TUNNEL = 0x7FFFFFFF
#: The maximum number of failed tunnels that a preamble can list.
MAX_FAILED = 8
#: The maximum length of a preamble in bytes, without its header.
MAX_LENGTH = 4096

#: A caller's subject and token ID are each truncated to this many bytes.
MAX_CLAIM = 256

_AGENT_FOLLOWS = 0x80

ANSWER_SIZE = _ANSWER.size


class Kind(enum.IntEnum):
    """The kind of traffic, such as HTTP, TCP or UDP, that a stream to another node or an agent carries."""

    #: HTTP/1.1 requests, one after the other, possibly ending in an upgrade.
    HTTP = 1
    #: Raw bytes.
    TCP = 2
    #: Datagrams, each preceded by its length (2 bytes).
    UDP = 3


class Verdict(enum.IntEnum):
    """Whether a stream was accepted, and if not, why.

    After a refusal, none of the data that followed the preamble has been processed, so it can be retried elsewhere.
    """

    #: The stream has been connected to a stream of a tunnel.
    ACCEPTED = 0
    #: The endpoint has no tunnel here (any more).
    NO_ENDPOINT = 1
    #: The node is shutting down.
    DRAINING = 2
    #: The endpoint's tunnels have no room for another stream.
    OVERLOADED = 3
    BAD_PREAMBLE = 4
    #: The node does not serve this tenant.
    UNAUTHORISED = 5
    #: Any other reason, including verdicts that only a later version knows.
    FAILED = 6
    #: The agent could not reach its service.
    NO_SERVICE = 7
    #: The service does not speak the protocol of the stream.
    WRONG_PROTOCOL = 8


class NoticeType(enum.IntEnum):
    """The events that the accepting node can report about a stream to the node that opened the stream."""

    #: The stream's tunnel is draining, so no further request should be sent over the stream.
    RETIRE = 1
    #: The tunnel refused the stream, so nothing that was sent on it has been processed.
    UNPROCESSED = 2
    #: The stream's agent is currently unresponsive, so a request that is safe to repeat should be retried elsewhere.
    STALLED = 3


_KINDS = {kind.value: kind for kind in Kind}
_VERDICTS = {verdict.value: verdict for verdict in Verdict}
_NOTICE_TYPES = {kind.value: kind for kind in NoticeType}


def _claim(text: str) -> str:
    return text.encode("utf-8", "replace")[:MAX_CLAIM].decode("utf-8", "ignore")


@attrs.frozen
class Caller:
    """A client whose identity a node has verified.

    :ivar subject: the ``sub`` claim of the client's token, or the visitor who has logged in.
    :ivar token_id: the token's ``jti`` claim.
    :ivar has_token: whether the client's token covers the endpoint. Only such a client reaches a private endpoint.
    :ivar encoded: the subject and the ID, percent-encoded and separated by a comma.
    """

    subject: str = attrs.field(default="", converter=_claim)
    token_id: str = attrs.field(default="", converter=_claim)
    has_token: bool = True
    encoded: bytes = attrs.field(init=False, eq=False, repr=False)

    @encoded.default
    def _encode(self) -> bytes:
        return f"{quote(self.subject, safe='@')},{quote(self.token_id, safe='')}".encode()

    @classmethod
    def decode(cls, encoded: bytes) -> Caller:
        subject, _, token_id = encoded.decode("ascii", "replace").partition(",")
        return cls(unquote(subject), unquote(token_id))


@attrs.frozen
class Preamble:
    """The first message on a stream, which says what the stream carries and for which endpoint.

    :ivar client: the client's address, or empty if unknown. It includes the port for a raw stream. On an HTTP stream,
        the address and the request ID belong to the first request.
    :ivar failed: the endpoint's tunnels, by the numbers in earlier answers, that recently failed to reach their
        service, so that others are preferred.
    :ivar server: the address and port that the client of a raw stream connected to; empty if unknown.
    :ivar replica: which of the endpoint's tunnels may serve the stream; see :mod:`pico.node.cluster.replicas`.
    :ivar caller: the client of a raw stream, if it has a token. On an HTTP stream, an empty caller promises that the
        client of every request has a token. Nodes that do not know private endpoints never send this field.
    """

    key: EndpointKey
    kind: Kind = Kind.HTTP
    client: str = ""
    request_id: bytes = b""
    failed: tuple[int, ...] = ()
    server: str = ""
    replica: str = ""
    caller: Caller | None = None


@attrs.frozen
class Malformed:
    """The received bytes are not a valid preamble, the first message on a stream. The receiver should answer with
    ``BAD_PREAMBLE``.

    :ivar missing: whether the bytes do not even start like a preamble.
    """

    reason: str
    missing: bool = False


@attrs.frozen
class Answer:
    """The reply to a stream's first message (the preamble), which says whether the stream was accepted.

    :ivar tunnel: the chosen tunnel's number at the other node; 0 if the stream was not accepted.
    :ivar keeps_streams: whether the tunnel's agent leaves it to the node to close idle streams.
    :ivar agent: the ID and the name of that agent, separated by a space, if it has joined the fleet and the preamble
        has a caller.
    """

    verdict: Verdict
    tunnel: int = 0
    keeps_streams: bool = False
    agent: str = ""


@attrs.frozen
class Notice:
    """A message in which the accepting node reports an event on a stream, such as a stalled tunnel, to the node that
    opened the stream.

    :ivar stream: the yamux ID of the stream.
    """

    type: NoticeType
    stream: int


def encode_preamble(preamble: Preamble) -> bytes:
    """Encode the first message of a stream, which names the endpoint and the kind of traffic.

    :raises LocalProtocolError: a field is too long.
    """
    key = preamble.key
    fields = _KIND_AND_FLAGS.pack(preamble.kind, 0)
    for name, value, limit in (
        ("tenant", key.tenant.encode(), MAX_NAME),
        ("endpoint", key.endpoint.encode(), MAX_NAME),
        ("client", preamble.client.encode(), MAX_CLIENT),
        ("request ID", preamble.request_id, MAX_REQUEST_ID),
    ):
        fields += _encode_field(name, value, limit)
    if len(preamble.failed) > MAX_FAILED:
        raise LocalProtocolError(f"more than {MAX_FAILED} failed tunnels")
    fields += _COUNT.pack(len(preamble.failed)) + struct.pack(f"!{len(preamble.failed)}I", *preamble.failed)
    if preamble.server or preamble.replica or preamble.caller:
        fields += _encode_field("server", preamble.server.encode(), MAX_CLIENT)
    if preamble.replica or preamble.caller:
        fields += _encode_field("replica", preamble.replica.encode(), MAX_CLIENT)
    if preamble.caller:
        fields += _encode_field("caller", preamble.caller.encoded, MAX_LENGTH)
    return _HEADER.pack(MAGIC, VERSION, len(fields)) + fields


def _encode_field(name: str, value: bytes, limit: int) -> bytes:
    if len(value) > limit:
        raise LocalProtocolError(f"the {name} is longer than {limit} bytes")
    return _LENGTH.pack(len(value)) + value


def split_client(client: str) -> tuple[str, int]:
    """Split the client address from a stream's first message into host and port. The port is 0 if the address has
    none.
    """
    host, colon, port = client.rpartition(":")
    if colon and port.isdecimal() and (":" not in host or host.startswith("[")):
        return host.strip("[]"), int(port[:5])
    return client, 0


def encode_answer(answer: Answer) -> bytes:
    tunnel = (answer.tunnel & MAX_TUNNEL) | (answer.keeps_streams << 31)
    if not answer.agent:
        return _ANSWER.pack(answer.verdict, tunnel)
    agent = _encode_field("agent", answer.agent.encode(), MAX_LENGTH)
    return _ANSWER.pack(answer.verdict | _AGENT_FOLLOWS, tunnel) + agent


def encode_notice(notice: Notice) -> bytes:
    return _NOTICE.pack(notice.type, notice.stream)


class PreambleReader:
    """Incrementally parses a :class:`Preamble`, the first message on a stream, which names the endpoint."""

    __slots__ = ("_outcome", "_received")

    def __init__(self) -> None:
        self._received = b""
        self._outcome: Preamble | Malformed | None = None

    def receive_data(self, data: bytes) -> Preamble | Malformed | None:
        """Process bytes, split anywhere.

        :return: the result, or ``None`` if more bytes are needed.
        """
        self._received += data
        if self._outcome is None:
            self._outcome = self._read()
        return self._outcome

    def take_leftover(self) -> bytes:
        """Remove and return the bytes after the stream's first message (the preamble), or all received bytes if that
        message was not valid.
        """
        leftover = self._received
        self._received = b""
        return leftover

    def _read(self) -> Preamble | Malformed | None:
        received = self._received
        # Fail on the first wrong byte instead of waiting for the rest.
        if received and received[0] != MAGIC:
            return Malformed("not a preamble", missing=True)
        if len(received) > 1 and received[1] != VERSION:
            return Malformed(f"unknown preamble version {received[1]}", missing=True)
        if len(received) < _HEADER.size:
            return None
        _, _, length = _HEADER.unpack_from(received)
        if length > MAX_LENGTH:
            return Malformed(f"a preamble of {length} bytes is too long")
        end = _HEADER.size + length
        if len(received) < end:
            return None
        outcome = _decode(received[_HEADER.size : end])
        if isinstance(outcome, Preamble):
            self._received = received[end:]
        return outcome


def _decode(fields: bytes) -> Preamble | Malformed:
    try:
        number, _ = _KIND_AND_FLAGS.unpack_from(fields)
        kind = _KINDS.get(number)
        if kind is None:
            return Malformed(f"unknown kind {number}")
        pos = _KIND_AND_FLAGS.size
        values = []
        for limit in (MAX_NAME, MAX_NAME, MAX_CLIENT, MAX_REQUEST_ID):
            value, pos = _decode_field(fields, pos, limit)
            values.append(value)
        (count,) = _COUNT.unpack_from(fields, pos)
        if count > MAX_FAILED:
            return Malformed("too many failed tunnels")
        failed = struct.unpack_from(f"!{count}I", fields, pos + _COUNT.size)
        pos += _COUNT.size + 4 * count
        server = b""
        if pos < len(fields):
            server, pos = _decode_field(fields, pos, MAX_CLIENT)
        replica = b""
        if pos < len(fields):
            replica, pos = _decode_field(fields, pos, MAX_CLIENT)
        encoded = _decode_field(fields, pos, MAX_LENGTH)[0] if pos < len(fields) else b""
        caller = Caller.decode(encoded) if encoded else None
        tenant, endpoint, client, request_id = values
        key = EndpointKey(TenantId(tenant.decode()), endpoint.decode())
        return Preamble(key, kind, client.decode(), request_id, failed, server.decode(), replica.decode(), caller)
    except _Invalid as error:
        return Malformed(str(error))
    except UnicodeDecodeError:
        return Malformed("a field is not UTF-8")
    except struct.error:
        return Malformed("a field is missing")


class _Invalid(Exception):
    """A field has a wrong length."""


def _decode_field(fields: bytes, pos: int, limit: int) -> tuple[bytes, int]:
    """Read the length-prefixed field at offset ``pos``, which may have up to ``limit`` bytes. Return its content and
    the offset after it.
    """
    (length,) = _LENGTH.unpack_from(fields, pos)
    pos += _LENGTH.size + length
    if length > limit:
        raise _Invalid("a field is too long")
    if pos > len(fields):
        raise _Invalid("a field is truncated")
    return fields[pos - length : pos], pos


class AnswerReader:
    """Incrementally parses an :class:`Answer`, the reply that says whether a stream was accepted."""

    __slots__ = ("_received",)

    def __init__(self) -> None:
        self._received = b""

    def receive_data(self, data: bytes) -> Answer | None:
        """Process bytes, split anywhere. Must not be called again after it has returned the answer."""
        received = self._received + data
        self._received = received
        if len(received) < ANSWER_SIZE:
            return None
        verdict, tunnel = _ANSWER.unpack_from(received)
        end = ANSWER_SIZE
        agent = ""
        if verdict == Verdict.ACCEPTED | _AGENT_FOLLOWS:
            start = ANSWER_SIZE + _LENGTH.size
            end = start + int.from_bytes(received[ANSWER_SIZE:start])
            if len(received) < end:
                return None
            verdict = Verdict.ACCEPTED
            agent = received[start:end].decode("utf-8", "replace")
        self._received = received[end:]
        return Answer(_VERDICTS.get(verdict, Verdict.FAILED), tunnel & MAX_TUNNEL, tunnel > MAX_TUNNEL, agent)

    def take_leftover(self) -> bytes:
        """Take the bytes that followed the answer."""
        leftover = self._received
        self._received = b""
        return leftover


class NoticeReader:
    """Incrementally parses the :class:`Notice` messages in which another node reports events on streams. Messages of
    unknown types are skipped.
    """

    __slots__ = ("_received",)

    def __init__(self) -> None:
        self._received = b""

    def receive_data(self, data: bytes) -> list[Notice]:
        """Process bytes, split anywhere."""
        data = self._received + data
        end = len(data) - len(data) % _NOTICE.size
        self._received = data[end:]
        return [
            Notice(_NOTICE_TYPES[number], stream)
            for number, stream in _NOTICE.iter_unpack(data[:end])
            if number in _NOTICE_TYPES
        ]


#: The largest payload of a UDP datagram over IPv4.
MAX_DATAGRAM = 65_507


def encode_datagram(datagram: bytes) -> bytes:
    """Prefix a datagram, which may be empty, with its two-byte length, so that it can be sent on a stream."""
    return _LENGTH.pack(len(datagram)) + datagram


class DatagramReader:
    """Reads datagrams from a stream. It holds one incomplete datagram at most."""

    __slots__ = ("_needed", "_partial")

    def __init__(self) -> None:
        #: Bytes that the partial datagram needs at least to make progress.
        self._needed = 0
        self._partial = bytearray()

    def receive_data(self, data: bytes) -> list[bytes]:
        """Process bytes, split anywhere.

        :return: the datagrams that are complete.
        """
        if self._partial:
            self._partial += data
            if len(self._partial) < self._needed:
                return []
            data = bytes(self._partial)
            self._partial.clear()
        found: list[bytes] = []
        start = 0
        end = len(data)
        while True:
            body = start + _LENGTH.size
            after = body + (_LENGTH.unpack_from(data, start)[0] if body <= end else 0)
            if after > end:
                break
            found.append(data[body:after])
            start = after
        if start < end:
            self._needed = after - start
            self._partial += data[start:]
        return found
