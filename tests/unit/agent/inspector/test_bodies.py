from __future__ import annotations

import gzip
import zlib

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.bodies import MAX_DECOMPRESSED, compress, decode

ENCODINGS = ("gzip", "deflate", "br", "zstd", "gzip, br")

TEXT = b"".join(b"line %d\n" % number for number in range(40_000))


class DecodeTests(SynchronousTestCase):
    def test_whole_body_is_decompressed(self) -> None:
        bodies = [(compress(TEXT, encoding), encoding) for encoding in ENCODINGS]
        bodies += [
            (zlib.compress(TEXT, wbits=-15), "deflate"),
            (gzip.compress(TEXT[:9]) + gzip.compress(TEXT[9:]), "GZIP"),
        ]
        for data, encoding in bodies:
            content = decode(data, encoding, "")
            self.assertEqual((content.data == TEXT, content.note), (True, ""), encoding)

    def test_decompression_ends_at_the_limit_and_says_so(self) -> None:
        for encoding in ENCODINGS:
            content = decode(compress(b"a" * 2 * MAX_DECOMPRESSED, encoding), encoding, "")
            self.assertEqual(len(content.data), MAX_DECOMPRESSED)
            self.assertEqual(content.note, "only the first 4194304 bytes were decompressed")

    def test_truncated_or_invalid_compression_is_marked(self) -> None:
        for encoding in ENCODINGS:
            for data in (compress(TEXT, encoding)[:-5], b"not compressed at all"):
                self.assertIn("the body is not valid", decode(data, encoding, "").note, encoding)

    def test_character_sets_are_decoded_and_encoded_to_the_same_bytes(self) -> None:
        for data, content_type, text in [
            ("Zürich".encode("latin-1"), "text/plain; charset=ISO-8859-1", "Zürich"),
            ("\ufeffZürich".encode("utf-16-be"), "application/json", "\ufeffZürich"),
            ("Zürich".encode(), "text/plain; charset=rot13", "Zürich"),
            (b"\xff\x00", "", None),
        ]:
            content = decode(data, "", content_type)
            self.assertEqual((content.text, content.data), (text, data))
