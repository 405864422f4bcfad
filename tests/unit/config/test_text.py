"""Tests for :mod:`pico.config.text`."""

from __future__ import annotations

from datetime import UTC, datetime

from twisted.trial.unittest import SynchronousTestCase

from pico.config.text import decode_config, format_time, parse_duration, token_in


class TextTests(SynchronousTestCase):
    def test_units_may_be_capitals_except_for_one_that_could_mean_months(self) -> None:
        self.assertEqual([parse_duration(text) for text in ("5S", "1H30Min", "500MS")], [5, 5400, 0.5])
        self.assertRaises(ValueError, parse_duration, "5M")

    def test_times_are_in_utc_and_have_whole_seconds(self) -> None:
        for moment in (1e9 + 0.9, datetime(2001, 9, 9, 1, 46, 40, 900, UTC)):
            self.assertEqual(format_time(moment), "2001-09-09T01:46:40Z")

    def test_a_token_is_found_among_comments_and_line_breaks(self) -> None:
        for text, token in [
            ("# for the shop\r\n'a.b.c'\r\n", "a.b.c"),
            ("aa.b\r\n  bb.c\ncc\n", "aa.bbb.ccc"),
            ("# paste here\n", ""),
            ("#opaque", "#opaque"),
            ("a.b.c\nd.e.f", "a.b.c\nd.e.f"),
        ]:
            self.assertEqual(token_in(text), token)

    def test_only_comments_may_be_in_windows_1252(self) -> None:
        text = "# Büro\r\na: 'x' # Jürgen's\n"
        for encoding in ("cp1252", "utf-8", "utf-16"):
            self.assertEqual(decode_config(text.encode(encoding)), text)
        for value in ("a: ü", "a: ü # x", "a: x#ü", 'a: "x #ü"'):
            self.assertRaises(UnicodeDecodeError, decode_config, value.encode("cp1252"))
