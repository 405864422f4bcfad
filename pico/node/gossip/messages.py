"""Gossip messages and their encoding.

A datagram and a frame of a push-pull contain any number of messages. Messages are read-only. Each begins with its type.
Numbers are unsigned and big-endian, and sizes are in bytes::

     1  Cookie         cookie 8; the receiver must return it
     2  Echo           cookie 8
     3  Intro          a member: the sender
     4  Ping           number 4
     5  Ack            number 4, incarnation 4 of the probed member; number 0 responds to Suspect
     6  PingRequest    number 4, token 8: request for an indirect probe
     7  Nack           number 4: the indirect probe has failed so far
     8  StateHash      hash 8: BLAKE2b-64 over the entries of all live members, sorted by token
     9  Digest         first token 8, last token 8, count 2, entries: all members known in that range
    10  DeltaRequest   count 2, entries: request for newer changes
    11  Delta          token 8, flags 1, floor 5, after 5, up to 5, count 2, a member if flags & 1, records;
                       flags & 2: it is complete
    12  Suspect        incarnation 4: the sender suspects the receiver
    13  Leave          number 4; the receiver responds with an Ack
    14  ReplacedBy     generation 8: the receiver was replaced by this generation
    15  IdInUse        a member: it is alive and has the receiver's ID, so the receiver has to stop

    entry    token 8, version 5; the top bit of the version is set if the member is not alive
    member   generation 8, incarnation 4, length of ID 1, length of host 1, port 2, ID, host
    record   version 5, length of key 2, length of value 2, key, value; the top bit of the value's length marks a
             deleted key
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from struct import Struct
from typing import NamedTuple

from pico.errors import ProtocolError

#: Host and port.
Address = tuple[str, int]

#: Key, version and value; the value of a deleted key is None.
Record = tuple[bytes, int, bytes | None]


class Cookie(NamedTuple):
    """A message with a value that the receiver must return in an :class:`Echo`, to prove that its address is real."""

    cookie: bytes


class Echo(NamedTuple):
    """A message that returns the value of a :class:`Cookie`, which proves that the sender's address is real."""

    cookie: bytes


class Intro(NamedTuple):
    """Describes a member. As a message it describes the sender; inside a delta, the member whose keys have changed."""

    generation: int
    incarnation: int
    id: str
    address: Address


class Ping(NamedTuple):
    """Requests an :class:`Ack`."""

    number: int


class Ack(NamedTuple):
    """Acknowledges the message with the same sequence number, and carries the probed member's incarnation."""

    number: int
    incarnation: int


class PingRequest(NamedTuple):
    """A message that asks the receiver to ping a third member on the sender's behalf (an indirect probe)."""

    number: int
    token: bytes


class Nack(NamedTuple):
    """A message saying that a third member, which the sender was asked to ping on the receiver's behalf, has not
    responded so far.
    """

    number: int


class StateHash(NamedTuple):
    """A message with a hash of the sender's view of the cluster. A receiver whose own hash differs responds with a
    :class:`Digest`, its list of members and their versions.
    """

    hash: bytes


class Digest(NamedTuple):
    """A message that lists, for each member known to the sender, the version of that member's keys. It covers the
    members whose random IDs (tokens) lie between ``first`` and ``last``.

    :ivar entries: the encoded entries, which :func:`read_entries` decodes.
    """

    first: bytes
    last: bytes
    entries: bytes


class DeltaRequest(NamedTuple):
    """Requests all changes that are newer than the versions in ``entries``."""

    entries: bytes


class Delta(NamedTuple):
    """Changes of one member's keys between two versions.

    :ivar floor: see :mod:`pico.node.gossip.versioned_map`.
    :ivar after: the version that the receiver must know already.
    :ivar up_to: the version that the receiver knows after applying the delta.
    :ivar complete: whether the delta reaches the newest state that the sender knows.
    :ivar intro: the member's description, included if the receiver does not know the member.
    :ivar records: the changed keys, in ascending order of version.
    """

    token: bytes
    floor: int
    after: int
    up_to: int
    complete: bool
    intro: Intro | None
    records: list[Record]


class Suspect(NamedTuple):
    """A message saying that the sender suspects the receiver of having failed. The receiver refutes this by raising its
    incarnation number, as in SWIM.
    """

    incarnation: int


class Leave(NamedTuple):
    """The sender leaves the cluster. The receiver responds with an :class:`Ack`."""

    number: int


class ReplacedBy(NamedTuple):
    """A message saying that a newer process, with the higher start number ``generation``, has taken over the receiver's
    member ID.
    """

    generation: int


class IdInUse(NamedTuple):
    """A message saying that the receiver cannot join, because the member that it describes is alive and has the same
    ID.
    """

    member: Intro


Message = (
    Cookie
    | Echo
    | Intro
    | Ping
    | Ack
    | PingRequest
    | Nack
    | StateHash
    | Digest
    | DeltaRequest
    | Delta
    | Suspect
    | Leave
    | ReplacedBy
    | IdInUse
)


class Malformed(ProtocolError):
    """The data does not consist of valid messages."""


MAX_VERSION = 2**39 - 1
MAX_INCARNATION = 2**32 - 1

#: Bytes of tokens, cookies and hashes.
TOKEN_SIZE = 8

_INTRO = 3
_DIGEST = 9
_DELTA_REQUEST = 10
_DELTA = 11
_ID_IN_USE = 15

#: Messages of fixed size: type, class and format.
_FIXED: list[tuple[int, Callable[..., Message], Struct]] = [
    (1, Cookie, Struct("!8s")),
    (2, Echo, Struct("!8s")),
    (4, Ping, Struct("!I")),
    (5, Ack, Struct("!II")),
    (6, PingRequest, Struct("!I8s")),
    (7, Nack, Struct("!I")),
    (8, StateHash, Struct("!8s")),
    (12, Suspect, Struct("!I")),
    (13, Leave, Struct("!I")),
    (14, ReplacedBy, Struct("!Q")),
]
_READERS = {kind: (make, layout) for kind, make, layout in _FIXED}
_WRITERS = {make: (kind, layout) for kind, make, layout in _FIXED}

_RANGE = Struct("!8s8sH")
_COUNT = Struct("!H")
_ENTRY = Struct("!8s5s")
_MEMBER = Struct("!QIBBH")
_DELTA_HEADER = Struct("!8sB5s5s5sH")
_RECORD = Struct("!5sHH")

#: Sizes in bytes: of an entry, and of other parts without their variable content.
ENTRY_SIZE = _ENTRY.size
DIGEST_SIZE = 1 + _RANGE.size
DELTA_REQUEST_SIZE = 1 + _COUNT.size
_DELTA_SIZE = 1 + _DELTA_HEADER.size

#: Marks the version of an entry whose member is not alive.
_NOT_ALIVE = 1 << 39
#: Marks the value length of a deleted key.
_DELETED = 1 << 15
#: Flags of a delta.
_HAS_INTRO = 1
_COMPLETE = 2


def write(message: Message) -> bytes:
    if isinstance(message, Delta):
        return _write_delta(message)
    if isinstance(message, Intro):
        return bytes((_INTRO,)) + _write_member(message)
    if isinstance(message, IdInUse):
        return bytes((_ID_IN_USE,)) + _write_member(message.member)
    if isinstance(message, Digest):
        first, last, entries = message
        return bytes((_DIGEST,)) + _RANGE.pack(first, last, len(entries) // ENTRY_SIZE) + entries
    if isinstance(message, DeltaRequest):
        entries = message.entries
        return bytes((_DELTA_REQUEST,)) + _COUNT.pack(len(entries) // ENTRY_SIZE) + entries
    kind, layout = _WRITERS[type(message)]
    return bytes((kind,)) + layout.pack(*message)


def write_entry(token: bytes, version: int, *, alive: bool = True) -> bytes:
    """Encode one member's random ID (token) and the version of its keys, as an entry of a digest or a delta request.

    :param alive: false for members that must not be introduced to others.
    """
    return _ENTRY.pack(token, (version if alive else version | _NOT_ALIVE).to_bytes(5))


def record_size(record: Record) -> int:
    """Encoded size of a record in bytes."""
    key, _, value = record
    return _RECORD.size + len(key) + (0 if value is None else len(value))


def delta_size(intro: Intro | None) -> int:
    """Return the encoded size in bytes of a :class:`Delta` message without any key changes: its header, and the member
    description ``intro`` if given.
    """
    return _DELTA_SIZE + (0 if intro is None else len(_write_member(intro)))


def _write_delta(delta: Delta) -> bytes:
    token, floor, after, up_to, complete, intro, records = delta
    flags = (0 if intro is None else _HAS_INTRO) | (_COMPLETE if complete else 0)
    data = bytearray((_DELTA,))
    data += _DELTA_HEADER.pack(token, flags, floor.to_bytes(5), after.to_bytes(5), up_to.to_bytes(5), len(records))
    if intro is not None:
        data += _write_member(intro)
    for key, version, value in records:
        if value is None:
            data += _RECORD.pack(version.to_bytes(5), len(key), _DELETED) + key
        else:
            data += _RECORD.pack(version.to_bytes(5), len(key), len(value)) + key + value
    return bytes(data)


def _write_member(intro: Intro) -> bytes:
    host, port = intro.address
    id_bytes = intro.id.encode()
    host_bytes = host.encode()
    header = _MEMBER.pack(intro.generation, intro.incarnation, len(id_bytes), len(host_bytes), port)
    return header + id_bytes + host_bytes


def read(data: bytes) -> list[Message]:
    """Decode the messages of a datagram or frame.

    :raises Malformed: any of them is invalid.
    """
    messages: list[Message] = []
    pos = 0
    try:
        while pos < len(data):
            message, pos = _read_message(data[pos], data, pos + 1)
            messages.append(message)
    except struct.error:
        raise Malformed("the last message is truncated") from None
    return messages


def read_entries(entries: bytes) -> Iterator[tuple[bytes, int, bool]]:
    """Decode the entries of a digest or delta request. Each has a member's random ID (token), the version of its keys,
    and whether it is alive.
    """
    for token, data in _ENTRY.iter_unpack(entries):
        version = int.from_bytes(data)
        yield token, version & MAX_VERSION, version <= MAX_VERSION


def _read_message(kind: int, data: bytes, pos: int) -> tuple[Message, int]:
    if kind in _READERS:
        make, layout = _READERS[kind]
        return make(*layout.unpack_from(data, pos)), pos + layout.size
    if kind == _DELTA:
        return _read_delta(data, pos)
    if kind == _DIGEST:
        first, last, count = _RANGE.unpack_from(data, pos)
        if first > last:
            raise Malformed("the range of a digest is empty")
        entries, pos = _take_entries(data, pos + _RANGE.size, count)
        return Digest(first, last, entries), pos
    if kind == _DELTA_REQUEST:
        (count,) = _COUNT.unpack_from(data, pos)
        entries, pos = _take_entries(data, pos + _COUNT.size, count)
        return DeltaRequest(entries), pos
    if kind == _INTRO:
        return _read_member(data, pos)
    if kind == _ID_IN_USE:
        member, pos = _read_member(data, pos)
        return IdInUse(member), pos
    raise Malformed(f"unknown message type {kind}")


def _take_entries(data: bytes, pos: int, count: int) -> tuple[bytes, int]:
    end = pos + count * ENTRY_SIZE
    if end > len(data):
        raise Malformed("a list of entries is truncated")
    return data[pos:end], end


def _read_delta(data: bytes, pos: int) -> tuple[Delta, int]:
    token, flags, *versions, count = _DELTA_HEADER.unpack_from(data, pos)
    pos += _DELTA_HEADER.size
    intro = None
    if flags & _HAS_INTRO:
        intro, pos = _read_member(data, pos)
    floor, after, up_to = map(int.from_bytes, versions)
    if not after <= up_to <= MAX_VERSION or floor > up_to or flags > _HAS_INTRO | _COMPLETE:
        raise Malformed("the versions of a delta are out of order")
    records: list[Record] = []
    previous = after
    for _ in range(count):
        version_bytes, key_length, length = _RECORD.unpack_from(data, pos)
        version = int.from_bytes(version_bytes)
        if not previous < version <= up_to:
            raise Malformed("the records of a delta are out of order")
        previous = version
        pos += _RECORD.size
        key = data[pos : pos + key_length]
        pos += key_length
        if length > _DELETED:
            raise Malformed("a deleted key has a value")
        if length == _DELETED:
            records.append((key, version, None))
        else:
            records.append((key, version, data[pos : pos + length]))
            pos += length
    if pos > len(data):
        raise Malformed("a record is truncated")
    return Delta(token, floor, after, up_to, flags & _COMPLETE != 0, intro, records), pos


def _read_member(data: bytes, pos: int) -> tuple[Intro, int]:
    generation, incarnation, id_length, host_length, port = _MEMBER.unpack_from(data, pos)
    pos += _MEMBER.size
    middle = pos + id_length
    end = middle + host_length
    if end > len(data) or not id_length or not host_length or not port:
        raise Malformed("a member has no ID or address, or is truncated")
    try:
        id_text = data[pos:middle].decode()
        host = data[middle:end].decode()
    except UnicodeDecodeError:
        raise Malformed("an ID or a host is not UTF-8") from None
    if not id_text.isprintable() or not host.isprintable():
        raise Malformed("an ID or a host is not printable")
    return Intro(generation, incarnation, id_text, (host, port)), end


class DatagramBuilder:
    """Splits messages for one receiver into as few datagrams as possible."""

    __slots__ = ("_capacity", "_datagrams")

    def __init__(self, capacity: int) -> None:
        """:param capacity: the maximum number of message bytes in one datagram."""
        self._capacity = capacity
        self._datagrams = [bytearray()]

    def __len__(self) -> int:
        """Number of datagrams started."""
        return len(self._datagrams)

    @property
    def room(self) -> int:
        """Bytes left in the last datagram."""
        return self._capacity - len(self._datagrams[-1])

    def add(self, message: Message) -> None:
        """Append a message, which must fit into a datagram of its own."""
        data = write(message)
        if len(data) > self.room:
            self.start_datagram()
        self._datagrams[-1] += data

    def start_datagram(self) -> None:
        """Start another datagram, unless the last one is empty."""
        if self._datagrams[-1]:
            self._datagrams.append(bytearray())

    def payloads(self) -> list[bytes]:
        """Return the payload of each non-empty datagram: its encoded messages, not yet encrypted."""
        return [bytes(datagram) for datagram in self._datagrams if datagram]
