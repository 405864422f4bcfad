"""Tests for :mod:`pico.wire.link_streams`."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import pairwise

import attrs
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import DEFAULT_TENANT, MAX_NAME, EndpointKey, TenantId
from pico.errors import LocalProtocolError
from pico.wire.link_streams import (
    ANSWER_SIZE,
    MAX_CLIENT,
    MAX_DATAGRAM,
    MAX_FAILED,
    MAX_LENGTH,
    MAX_REQUEST_ID,
    Answer,
    AnswerReader,
    Caller,
    DatagramReader,
    Kind,
    Malformed,
    Notice,
    NoticeReader,
    NoticeType,
    Preamble,
    PreambleReader,
    Verdict,
    encode_answer,
    encode_datagram,
    encode_notice,
    encode_preamble,
    split_client,
)
from tests.characters import ANY_CHARACTER
from tests.unit.wire.splits import every_split

FULL = Preamble(
    EndpointKey(TenantId("acme"), "büro"),
    Kind.TCP,
    client="2001:db8::7",
    request_id=b"r-1",
    failed=(7, 0xFFFFFFFE),
)

#: Preambles and their bytes.
TABLE: list[tuple[Preamble, bytes]] = [
    (
        Preamble(EndpointKey(DEFAULT_TENANT, "e")),
        b"\x50\x01\x00\x0c\x01\x00\x00\x00\x00\x01e\x00\x00\x00\x00\x00",
    ),
    (
        FULL,
        b"\x50\x01\x00\x2a"
        b"\x02\x00"
        b"\x00\x04acme"
        b"\x00\x05b\xc3\xbcro"
        b"\x00\x0b2001:db8::7"
        b"\x00\x03r-1"
        b"\x02\x00\x00\x00\x07\xff\xff\xff\xfe",
    ),
]


def framed(fields: bytes) -> bytes:
    return struct.pack("!BBH", 0x50, 1, len(fields)) + fields


def field(value: bytes) -> bytes:
    return struct.pack("!H", len(value)) + value


#: What a reader must refuse, and what it says.
MALFORMED: list[tuple[bytes, str]] = [
    (b"G", "not a preamble"),
    (b"\x00", "not a preamble"),
    (b"\x50\x02", "unknown preamble version 2"),
    (b"\x50\x00", "unknown preamble version 0"),
    (b"\x50\x01\x10\x01", "a preamble of 4097 bytes is too long"),
    (framed(b""), "a field is missing"),
    (framed(b"\x01"), "a field is missing"),
    (framed(b"\x01\x00"), "a field is missing"),
    (framed(b"\x01\x00" + field(b"") * 4), "a field is missing"),
    (framed(b"\x01\x00" + field(b"") * 4 + b"\x01\x00\x00\x00"), "a field is missing"),
    (framed(b"\x01\x00" + b"\x00\x05abc"), "a field is truncated"),
    (framed(b"\x00\x00" + field(b"") * 4 + b"\x00"), "unknown kind 0"),
    (framed(b"\x04\x00" + field(b"") * 4 + b"\x00"), "unknown kind 4"),
    (framed(b"\x01\x00" + field(b"a" * (MAX_NAME + 1)) + field(b"") * 3 + b"\x00"), "a field is too long"),
    (framed(b"\x01\x00\xff\xff"), "a field is too long"),
    (
        framed(b"\x01\x00" + field(b"") * 2 + field(b"1" * (MAX_CLIENT + 1)) + field(b"") + b"\x00"),
        "a field is too long",
    ),
    (framed(b"\x01\x00" + field(b"") * 3 + field(b"1" * (MAX_REQUEST_ID + 1)) + b"\x00"), "a field is too long"),
    (framed(b"\x01\x00" + field(b"") * 4 + b"\x09" + bytes(36)), "too many failed tunnels"),
    (framed(b"\x02\x00" + field(b"") * 4 + b"\x00" + field(b"1" * (MAX_CLIENT + 1))), "a field is too long"),
    (framed(b"\x02\x00" + field(b"") * 4 + b"\x00" + b"\x00\x02a"), "a field is truncated"),
    (framed(b"\x01\x00" + field(b"\xff") + field(b"") * 3 + b"\x00"), "a field is not UTF-8"),
    (framed(b"\x01\x00" + field(b"") + field(b"\xc3") + field(b"") * 2 + b"\x00"), "a field is not UTF-8"),
    (framed(b"\x01\x00" + field(b"") * 2 + field(b"\x80") + field(b"") + b"\x00"), "a field is not UTF-8"),
]


def cuts(data: bytes) -> Iterator[list[bytes]]:
    yield [data]
    yield [data[i : i + 1] for i in range(len(data))]
    for cut in range(len(data) + 1):
        yield [data[:cut], data[cut:]]


def read(pieces: Iterable[bytes]) -> tuple[Preamble | Malformed | None, bytes]:
    reader = PreambleReader()
    outcome: Preamble | Malformed | None = None
    for piece in pieces:
        outcome = reader.receive_data(piece)
    return outcome, reader.take_leftover()


class PreambleTests(SynchronousTestCase):
    def test_preamble_encoding(self) -> None:
        for preamble, data in TABLE:
            self.assertEqual(encode_preamble(preamble), data)

    def test_preamble_is_read_however_it_is_split(self) -> None:
        for preamble, data in TABLE:
            for behind in (b"", b"GET / HTTP/1.1\r\n"):
                for pieces in cuts(data + behind):
                    self.assertEqual(read(pieces), (preamble, behind))

    def test_incomplete_preamble_has_no_outcome(self) -> None:
        for _, data in TABLE:
            for end in range(len(data)):
                self.assertIsNone(read([data[:end]])[0])

    def test_fields_and_flags_of_later_versions_are_ignored(self) -> None:
        preamble, data = TABLE[1]
        longer = bytearray(framed(data[4:] + field(b"192.0.2.1:443") + field(b"") * 2 + b"more of it"))
        longer[5] = 0xFF
        self.assertEqual(read([bytes(longer) + b"x"]), (attrs.evolve(preamble, server="192.0.2.1:443"), b"x"))

    def test_caller_arrives_as_text_of_bounded_length(self) -> None:
        for caller in (Caller(), Caller("a,b %41\r\n", "ü"), Caller("ü" * 5000, "\0" * 5000)):
            preamble = attrs.evolve(TABLE[1][0], caller=caller)
            self.assertEqual(read([encode_preamble(preamble)]), (preamble, b""))
            self.assertRegex(caller.encoded, rb"\A[!-~]{1,1537}\Z")

    def test_malformed_preamble_is_refused_as_soon_as_possible(self) -> None:
        for data, reason in MALFORMED:
            for pieces in cuts(data):
                outcome, _ = read(pieces)
                assert isinstance(outcome, Malformed)
                self.assertEqual(outcome.reason, reason, data)

    def test_outcome_does_not_change_with_further_bytes(self) -> None:
        reader = PreambleReader()
        outcome = reader.receive_data(TABLE[0][1])
        self.assertIs(reader.receive_data(TABLE[1][1]), outcome)
        self.assertEqual(reader.take_leftover(), TABLE[1][1])

    def test_field_lengths_are_limited(self) -> None:
        longest = Preamble(
            EndpointKey(TenantId("t" * MAX_NAME), "e" * MAX_NAME),
            client="c" * MAX_CLIENT,
            request_id=b"r" * MAX_REQUEST_ID,
            failed=tuple(range(MAX_FAILED)),
        )
        data = encode_preamble(longest)
        self.assertLess(len(data), MAX_LENGTH)
        self.assertEqual(read([data]), (longest, b""))
        for name, longer in (
            ("tenant", Preamble(EndpointKey(TenantId("t" * (MAX_NAME + 1)), "e"))),
            ("endpoint", Preamble(EndpointKey(DEFAULT_TENANT, "e" * (MAX_NAME + 1)))),
            ("client", Preamble(EndpointKey(DEFAULT_TENANT, "e"), client="c" * (MAX_CLIENT + 1))),
            ("request ID", Preamble(EndpointKey(DEFAULT_TENANT, "e"), request_id=b"r" * (MAX_REQUEST_ID + 1))),
            ("failed", Preamble(EndpointKey(DEFAULT_TENANT, "e"), failed=(1,) * (MAX_FAILED + 1))),
        ):
            error = self.assertRaises(LocalProtocolError, encode_preamble, longer)
            self.assertIn(name, str(error))

    @settings(derandomize=True, max_examples=60, deadline=None)
    @given(st.data())
    def test_every_preamble_survives_a_round_trip(self, data: st.DataObject) -> None:
        text = st.text(ANY_CHARACTER, max_size=20)
        preamble = Preamble(
            EndpointKey(TenantId(data.draw(text)), data.draw(text)),
            data.draw(st.sampled_from(Kind)),
            data.draw(st.text(ANY_CHARACTER, max_size=16)),
            data.draw(st.binary(max_size=MAX_REQUEST_ID)),
            tuple(data.draw(st.lists(st.integers(0, 2**32 - 1), max_size=MAX_FAILED))),
        )
        encoded = encode_preamble(preamble)
        at = data.draw(st.integers(0, len(encoded)))
        self.assertEqual(read([encoded[:at], encoded[at:] + b"!"]), (preamble, b"!"))

    @settings(derandomize=True, max_examples=100, deadline=None)
    @given(st.binary(max_size=80), st.booleans(), st.integers(0, 80))
    def test_outcome_does_not_depend_on_how_bytes_are_split(self, data: bytes, headed: bool, at: int) -> None:
        data = framed(data) if headed else data
        self.assertEqual(read([data])[0], read([data[:at], data[at:]])[0])


class ClientTests(SynchronousTestCase):
    def test_client_has_a_host_and_perhaps_a_port(self) -> None:
        for text, expected in (
            ("192.0.2.1", ("192.0.2.1", 0)),
            ("192.0.2.1:80", ("192.0.2.1", 80)),
            ("2001:db8::1", ("2001:db8::1", 0)),
            ("[2001:db8::1]:80", ("2001:db8::1", 80)),
            ("", ("", 0)),
        ):
            self.assertEqual(split_client(text), expected)


class AnswerTests(SynchronousTestCase):
    def test_answer_is_read_however_it_is_split(self) -> None:
        for verdict in Verdict:
            answer = Answer(verdict, 0x01020304, True) if verdict is Verdict.ACCEPTED else Answer(verdict)
            data = encode_answer(answer)
            self.assertEqual(len(data), ANSWER_SIZE)
            for pieces in cuts(data + b"HTTP"):
                reader = AnswerReader()
                found = None
                leftover = b""
                for piece in pieces:
                    if found is None:
                        found = reader.receive_data(piece)
                        leftover = reader.take_leftover() if found is not None else b""
                    else:
                        leftover += piece
                self.assertEqual((found, leftover), (answer, b"HTTP"))

    def test_answer_encoding(self) -> None:
        self.assertEqual(encode_answer(Answer(Verdict.ACCEPTED, 258)), b"\x00\x00\x00\x01\x02")
        self.assertEqual(encode_answer(Answer(Verdict.ACCEPTED, 258, True)), b"\x00\x80\x00\x01\x02")
        self.assertEqual([verdict.value for verdict in Verdict], list(range(9)))

    def test_answer_may_name_the_agent(self) -> None:
        answer = Answer(Verdict.ACCEPTED, 3, True, "a1 büro")
        data, reader = encode_answer(answer), AnswerReader()
        self.assertEqual({reader.receive_data(bytes([byte])) for byte in data[:-1]}, {None})
        self.assertEqual((reader.receive_data(data[-1:] + b"HTTP"), reader.take_leftover()), (answer, b"HTTP"))

    def test_unknown_verdict_is_a_refusal(self) -> None:
        for number in {*range(9, 256)} - {0x80}:
            answer = AnswerReader().receive_data(bytes((number, 0, 0, 0, 0)))
            self.assertEqual(answer, Answer(Verdict.FAILED))


class NoticeTests(SynchronousTestCase):
    def test_notice_encoding(self) -> None:
        self.assertEqual(encode_notice(Notice(NoticeType.RETIRE, 0x01020304)), b"\x01\x01\x02\x03\x04")
        self.assertEqual(encode_notice(Notice(NoticeType.UNPROCESSED, 7)), b"\x02\0\0\0\x07")

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(st.lists(st.integers(0, 2**32 - 1), max_size=5), st.lists(st.integers(0, 30), max_size=4))
    def test_notices_are_read_however_they_are_split(self, streams: list[int], cuts: list[int]) -> None:
        notices = [Notice(NoticeType.RETIRE, stream) for stream in streams]
        data = b"".join(map(encode_notice, notices))
        reader = NoticeReader()
        found: list[Notice] = []
        places = [0, *sorted(cuts), len(data)]
        for start, end in pairwise(places):
            found += reader.receive_data(data[start:end])
        self.assertEqual(found, notices)

    def test_unknown_notices_are_skipped(self) -> None:
        reader = NoticeReader()
        self.assertEqual(
            reader.receive_data(b"\x63\0\0\0\7" + b"\x01\0\0\0\x09" + b"\0\0\0\0\0"), [Notice(NoticeType.RETIRE, 9)]
        )


#: Datagrams and their bytes.
DATAGRAMS: list[tuple[list[bytes], bytes]] = [
    ([], b""),
    ([b""], b"\0\0"),
    ([b"a"], b"\0\1a"),
    ([b"", b"", b"ab", b""], b"\0\0\0\0\0\2ab\0\0"),
    ([b"\0\1", b"x" * 300], b"\0\2\0\1\x01\x2c" + b"x" * 300),
]


class DatagramTests(SynchronousTestCase):
    def test_datagrams_are_read_however_the_bytes_are_split(self) -> None:
        for datagrams, encoded in DATAGRAMS:
            self.assertEqual(encoded, b"".join(map(encode_datagram, datagrams)))
            for pieces in every_split(encoded):
                reader = DatagramReader()
                found = [datagram for piece in pieces for datagram in reader.receive_data(piece)]
                self.assertEqual(datagrams, found, pieces)

    def test_incomplete_datagram_is_kept_until_its_rest_arrives(self) -> None:
        reader = DatagramReader()
        encoded = encode_datagram(b"x" * MAX_DATAGRAM)
        self.assertEqual(reader.receive_data(encoded[:-1]), [])
        self.assertEqual(reader.receive_data(encoded[-1:] + encode_datagram(b"y")), [b"x" * MAX_DATAGRAM, b"y"])
