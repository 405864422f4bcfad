"""Tests for :mod:`pico.node.gossip.messages`."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.messages import (
    MAX_VERSION,
    Ack,
    Cookie,
    DatagramBuilder,
    Delta,
    DeltaRequest,
    Digest,
    Echo,
    IdInUse,
    Intro,
    Leave,
    Malformed,
    Message,
    Nack,
    Ping,
    PingRequest,
    Record,
    ReplacedBy,
    StateHash,
    Suspect,
    delta_size,
    read,
    read_entries,
    record_size,
    write,
    write_entry,
)
from tests.characters import ANY_CHARACTER

TOKEN = b"\x01\x02\x03\x04\x05\x06\x07\x08"
INTRO = Intro(5, 7, "one", ("10.0.0.1", 8003))
INTRO_BYTES = bytes.fromhex("0000000000000005 00000007 03 08 1f43") + b"one10.0.0.1"

MESSAGES: list[tuple[Message, str]] = [
    (Cookie(TOKEN), "01 0102030405060708"),
    (Echo(TOKEN), "02 0102030405060708"),
    (INTRO, "03" + INTRO_BYTES.hex()),
    (Ping(9), "04 00000009"),
    (Ack(9, 7), "05 00000009 00000007"),
    (PingRequest(9, TOKEN), "06 00000009 0102030405060708"),
    (Nack(9), "07 00000009"),
    (StateHash(TOKEN), "08 0102030405060708"),
    (
        Digest(bytes(8), b"\xff" * 8, write_entry(TOKEN, 2**32 + 3) + write_entry(TOKEN, 1, alive=False)),
        "09 0000000000000000 ffffffffffffffff 0002 0102030405060708 01 00000003 0102030405060708 80 00000001",
    ),
    (DeltaRequest(write_entry(TOKEN, 3)), "0a 0001 0102030405060708 00 00000003"),
    (
        Delta(TOKEN, 4, 5, 9, True, None, [(b"k", 6, b"value"), (b"", 2**3, b""), (b"gone", 9, None)]),
        "0b 0102030405060708 02 0000000004 0000000005 0000000009 0003"
        + "0000000006 0001 0005 6b 76616c7565"
        + "0000000008 0000 0000"
        + "0000000009 0004 8000 676f6e65",
    ),
    (
        Delta(TOKEN, 0, 0, 2**33, False, INTRO, [(b"k", 2**32 + 1, b"v")]),
        "0b 0102030405060708 01 0000000000 0000000000 0200000000 0001"
        + INTRO_BYTES.hex()
        + "0100000001 0001 0001 6b 76",
    ),
    (Suspect(7), "0c 00000007"),
    (Leave(9), "0d 00000009"),
    (ReplacedBy(5), "0e 0000000000000005"),
    (IdInUse(INTRO), "0f" + INTRO_BYTES.hex()),
]

_DELTA = "0b 0102030405060708 "

INVALID = [
    ("00", "unknown message type 0"),
    ("10", "unknown message type 16"),
    ("04 000000", "truncated"),
    ("05 00000009", "truncated"),
    ("08 01", "truncated"),
    ("09 0000000000000000 ffffffffffffffff 0002 0102030405060708 01 00000003", "entries is truncated"),
    ("09 0000000000000001 0000000000000000 0000", "range of a digest is empty"),
    ("0a 0001 010203", "entries is truncated"),
    ("03 0000000000000005 00000007 03 08 1f43 6f6e65", "truncated"),
    ("03 0000000000000005 00000007 00 01 1f43 61", "has no ID"),
    ("03 0000000000000005 00000007 01 00 1f43 61", "no ID or address"),
    ("03 0000000000000005 00000007 01 01 0000 61 61", "no ID or address"),
    ("03 0000000000000005 00000007 01 01 1f43 ff 61", "not UTF-8"),
    ("03 0000000000000005 00000007 01 01 1f43 0a 61", "not printable"),
    (_DELTA + "02 0000000004 0000000005 0000000004 0000", "versions of a delta are out of order"),
    (_DELTA + "02 0000000006 0000000005 0000000005 0000", "versions of a delta are out of order"),
    (_DELTA + "04 0000000000 0000000005 0000000005 0000", "versions of a delta are out of order"),
    (_DELTA + "00 0000000000 0000000005 8000000000 0000", "versions of a delta are out of order"),
    (
        "0b 0102030405060708 02 0000000000 0000000005 0000000009 0001 0000000005 0001 0000 6b",
        "records of a delta are out of order",
    ),
    (
        "0b 0102030405060708 02 0000000000 0000000005 0000000009 0001 000000000a 0001 0000 6b",
        "records of a delta are out of order",
    ),
    (_DELTA + "02 0000000000 0000000005 0000000009 0001 0000000006 0001 8001 6b", "has a value"),
    (
        "0b 0102030405060708 02 0000000000 0000000005 0000000009 0001 0000000006 0001 0002 6b 76",
        "a record is truncated",
    ),
    (_DELTA + "02 0000000000 0000000005 0000000009 0002 0000000006 0001 0002 6b 76", "truncated"),
    (_DELTA + "02 0000000000 0000000005 0000000009 0001", "truncated"),
]

tokens = st.binary(min_size=8, max_size=8)
numbers = st.integers(0, 2**32 - 1)
names = st.text(ANY_CHARACTER.filter(str.isprintable), min_size=1, max_size=30)
intros = st.builds(
    Intro,
    generation=st.integers(0, 2**64 - 1),
    incarnation=numbers,
    id=names,
    address=st.tuples(names, st.integers(1, 65535)),
)
entries = st.lists(st.builds(write_entry, tokens, st.integers(0, MAX_VERSION), alive=st.booleans()), max_size=5).map(
    b"".join
)


@st.composite
def deltas(draw: st.DrawFn) -> Delta:
    versions = sorted(draw(st.sets(st.integers(1, MAX_VERSION), max_size=5)))
    after = draw(st.integers(0, versions[0] - 1 if versions else MAX_VERSION))
    up_to = draw(st.integers(versions[-1] if versions else after, MAX_VERSION))
    records: list[Record] = [
        (draw(st.binary(max_size=30)), version, draw(st.none() | st.binary(max_size=30))) for version in versions
    ]
    floor = draw(st.integers(0, up_to))
    return Delta(draw(tokens), floor, after, up_to, draw(st.booleans()), draw(st.none() | intros), records)


messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(Cookie, tokens),
    st.builds(Echo, tokens),
    intros,
    st.builds(Ping, numbers),
    st.builds(Ack, numbers, numbers),
    st.builds(PingRequest, numbers, tokens),
    st.builds(Nack, numbers),
    st.builds(StateHash, tokens),
    st.builds(lambda pair, entries: Digest(min(pair), max(pair), entries), st.tuples(tokens, tokens), entries),
    st.builds(DeltaRequest, entries),
    deltas(),
    st.builds(Suspect, numbers),
    st.builds(Leave, numbers),
    st.builds(ReplacedBy, st.integers(0, 2**64 - 1)),
)


def typed(made: list[Message]) -> list[tuple[type[Message], Message]]:
    # Messages of different types may be equal, because they are tuples.
    return [(type(message), message) for message in made]


class MessageTests(SynchronousTestCase):
    def test_messages_have_the_documented_bytes(self) -> None:
        for message, hexadecimal in MESSAGES:
            data = bytes.fromhex(hexadecimal)
            self.assertEqual(write(message), data, message)
            self.assertEqual(typed(read(data)), typed([message]))

    def test_table_contains_every_message(self) -> None:
        self.assertEqual(set(Message.__args__), {type(message) for message, _ in MESSAGES})

    def test_messages_follow_each_other(self) -> None:
        made = [message for message, _ in MESSAGES]
        self.assertEqual(typed(read(b"".join(map(write, made)))), typed(made))
        self.assertEqual(read(b""), [])

    def test_truncated_messages_are_refused(self) -> None:
        for message, hexadecimal in MESSAGES:
            data = bytes.fromhex(hexadecimal)
            for length in range(1, len(data)):
                with self.assertRaises(Malformed, msg=f"{message} truncated to {length}"):
                    read(data[:length])

    def test_invalid_messages_are_refused(self) -> None:
        for hexadecimal, reason in INVALID:
            with self.assertRaises(Malformed, msg=hexadecimal) as caught:
                read(bytes.fromhex(hexadecimal))
            self.assertIn(reason, str(caught.exception))

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(st.lists(messages, max_size=4))
    def test_written_messages_are_read_back(self, made: list[Message]) -> None:
        self.assertEqual(typed(read(b"".join(map(write, made)))), typed(made))

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(
        st.binary(max_size=100) | st.lists(messages, max_size=3).map(lambda made: b"".join(map(write, made))),
        st.data(),
    )
    def test_arbitrary_bytes_are_read_or_refused(self, data: bytes, choice: st.DataObject) -> None:
        changed = bytearray(data)
        for _ in range(choice.draw(st.integers(0, 3))):
            if changed:
                changed[choice.draw(st.integers(0, len(changed) - 1))] = choice.draw(st.integers(0, 255))
        try:
            received = read(bytes(changed))
        except Malformed:
            return
        self.assertEqual(b"".join(map(write, received)), bytes(changed))

    def test_entries_are_read_back(self) -> None:
        for version in (0, 1, 2**32 - 1, 2**32, MAX_VERSION):
            for alive in (True, False):
                entry = write_entry(TOKEN, version, alive=alive)
                self.assertEqual(list(read_entries(entry)), [(TOKEN, version, alive)])

    def test_sizes_are_known_in_advance(self) -> None:
        for message, _ in MESSAGES:
            if isinstance(message, Delta):
                size = delta_size(message.intro) + sum(map(record_size, message.records))
                self.assertEqual(size, len(write(message)))


class DatagramBuilderTests(SynchronousTestCase):
    def test_messages_that_fit_share_a_datagram(self) -> None:
        builder = DatagramBuilder(10)
        self.assertEqual(builder.payloads(), [])
        builder.add(Ping(1))
        builder.add(Nack(1))
        self.assertEqual(builder.room, 0)
        self.assertEqual(builder.payloads(), [write(Ping(1)) + write(Nack(1))])

    def test_message_that_does_not_fit_starts_another_datagram(self) -> None:
        builder = DatagramBuilder(9)
        builder.start_datagram()
        builder.add(Ping(1))
        builder.add(Ping(2))
        self.assertEqual((builder.room, len(builder)), (4, 2))
        builder.start_datagram()
        builder.start_datagram()
        self.assertEqual((builder.room, len(builder)), (9, 3))
        self.assertEqual(builder.payloads(), [write(Ping(1)), write(Ping(2))])
