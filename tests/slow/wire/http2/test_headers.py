"""Tests for :mod:`pico.wire.http2.headers`."""

from __future__ import annotations

import random

from hpack import Decoder, Encoder
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.http2.events import HTTP2Settings
from pico.wire.http2.headers import HeaderDecoder, HeaderEncoder
from pico.wire.http2.session import HTTP2Session
from tests.unit.wire.http2.oracle import frame

#: Table sizes. The smaller ones forget headers.
SIZES = (4096, 200, 60, 0)


def random_headers(rng: random.Random) -> list[tuple[bytes, bytes]]:
    values = (b"1", b"2", b"3", b"x" * (5000 if rng.random() < 0.02 else 50))
    names = (b"a", b"b", b":status", b"cookie", b"content-length")
    return [(rng.choice(names), rng.choice(values)) for _ in range(rng.choice((1, 1, 2, 40)))]


class HeaderEncoderTests(SynchronousTestCase):
    def test_headers_are_decoded_as_they_were_whatever_the_table_forgets(self) -> None:
        rng = random.Random(1)
        for size in SIZES:
            encoder, decoder = HeaderEncoder(), Decoder(max_header_list_size=1_000_000)
            encoder.resize_table(size)
            for _ in range(500):
                if rng.random() < 0.01:
                    encoder.resize_table(rng.choice(SIZES))
                headers = random_headers(rng)
                self.assertEqual(decoder.decode(encoder.encode(headers), raw=True), headers)

    def test_repeated_headers_are_encoded_alike(self) -> None:
        encoder = HeaderEncoder()
        first, second, third = (encoder.encode([(b":status", b"200"), (b"a", b"b")]) for _ in range(3))
        self.assertNotEqual(first, second)
        self.assertIs(second, third)

    def test_headers_that_are_secret_or_unique_are_not_stored(self) -> None:
        encoder, decoder = HeaderEncoder(), Decoder()
        for headers in ([(b"authorization", b"a")], [(b"set-cookie", b"a=1")], [(b"content-length", b"17")]):
            decoder.decode(encoder.encode(headers), raw=True)
        self.assertEqual(len(decoder.header_table.dynamic_entries), 0)

    def test_only_the_smallest_and_the_final_table_size_are_signalled(self) -> None:
        for sizes, signalled in (
            ([20, 0], [0]),
            ([0, 20], [0, 20]),
            ([20, 5, 30, 10], [5, 10]),
            ([20, 10] * 1000, [10]),
            ([20, 20], [20]),
        ):
            encoder = HeaderEncoder()
            for size in sizes:
                encoder.resize_table(size)
            self.assertEqual(encoder.encode([(b":status", b"200")]), bytes(0x20 | each for each in signalled) + b"\x88")
            self.assertEqual(encoder.encode([(b":status", b"200")]), b"\x88")

    def test_smallest_table_size_within_one_settings_frame_is_signalled(self) -> None:
        session = HTTP2Session(True, HTTP2Settings())
        session.receive_data(frame(4, 0, 0, b"".join(b"\0\1" + size.to_bytes(4) for size in (20, 5, 10))), 0.0)
        self.assertEqual(session.encoder.encode([(b":method", b"GET")]), b"\x25\x2a\x82")

    def test_peer_cannot_enlarge_the_table(self) -> None:
        encoder = HeaderEncoder()
        encoder.resize_table(2**31)
        self.assertEqual(encoder.table_size, 4096)


class HeaderDecoderTests(SynchronousTestCase):
    def test_sections_mean_what_the_library_reads_whatever_the_table_forgets(self) -> None:
        rng = random.Random(1)
        encoder, decoder, library = Encoder(), HeaderDecoder(1_000_000), Decoder(max_header_list_size=1_000_000)
        for _ in range(1000):
            if rng.random() < 0.01:
                encoder.header_table_size = rng.choice(SIZES)
            block = encoder.encode(random_headers(rng), huffman=rng.random() < 0.5)
            self.assertEqual(decoder.decode(block).headers, library.decode(block, raw=True))

    def test_repeated_sections_are_decoded_once_until_the_table_changes(self) -> None:
        decoder = HeaderDecoder(1000)
        stored, other = b"\x40\x01a\x01b", b"\x40\x01c\x01d"
        decoder.decode(stored)
        first = decoder.decode(b"\xbe")
        self.assertIs(decoder.decode(b"\xbe"), first)
        decoder.decode(other)
        self.assertEqual([first.headers, decoder.decode(b"\xbe").headers], [[(b"a", b"b")], [(b"c", b"d")]])

    def test_section_that_resizes_the_table_does_so_each_time(self) -> None:
        decoder = HeaderDecoder(1000)
        for _ in range(2):
            for size in (b"\x20", b"\x3f\xe1\x1f"):  # 0 and 4096
                self.assertEqual(decoder.decode(size + b"\x82").headers, [(b":method", b"GET")])
            decoder.decode(b"\x40\x01a\x01b")
            self.assertEqual(decoder.decode(b"\xbe").headers, [(b"a", b"b")])

    def test_section_that_did_not_fit_into_the_table_does_once_that_is_larger(self) -> None:
        decoder = HeaderDecoder(1000)
        stored = b"\x40\x01a\x01b"
        for block in (b"\x20\x82", stored, b"\x3f\xe1\x1f\x82", stored):  # resized to 0, and to 4096
            decoder.decode(block)
        self.assertEqual(decoder.decode(b"\xbe").headers, [(b"a", b"b")])
