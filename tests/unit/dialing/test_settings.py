"""Tests for :mod:`pico.dialing.settings`."""

from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.dialing.settings import read_token_file
from pico.errors import PicoError


class TokenFileTests(SynchronousTestCase):
    def test_file_is_read_without_its_line_end_and_byte_order_mark(self) -> None:
        path = Path(self.mktemp())
        for content in (b"a.b.c\n", b"\xef\xbb\xbfa.b.c\r\n"):
            path.write_bytes(content)
            self.assertEqual(read_token_file(str(path)), "a.b.c")

    def test_missing_file_is_named(self) -> None:
        with self.assertRaisesRegex(PicoError, "cannot read /no/file: no such file"):
            read_token_file("/no/file")
