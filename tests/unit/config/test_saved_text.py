from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.text import bare, decode_secret, encode_secret, readings

#: Not UTF-8, and with bytes that would be removed from a text.
BINARY = b"\xff \x00\xfe key\xe4 "


class SavedTextTests(SynchronousTestCase):
    def test_files_are_read_as_their_programs_save_them(self) -> None:
        for data in (
            b"hunter2",
            b"hunter2\r\n",
            b"\xef\xbb\xbfhunter2\r\n",
            "hunter2\r\n".encode("utf-16"),
            "\ufeffhunter2\n".encode("utf-16-be"),
            b" hunter2 \n",
            b'"hunter2"\n',
            "“hunter2”".encode(),
            "\u00a0hunter2\u200b".encode(),
        ):
            self.assertEqual(bare(decode_secret(data)), "hunter2", data)

    def test_quotes_and_blanks_within_a_secret_belong_to_it(self) -> None:
        for text in ("a b", "'a", "it's", '"', "a''", "\"a'", "ü"):
            self.assertEqual(bare(text), text)

    def test_bytes_that_are_no_text_stay_as_they_are(self) -> None:
        for data in (BINARY, b"\xff\xfe\xff\xfe", BINARY + b"\n", bytes(range(256))):
            self.assertEqual(encode_secret(decode_secret(data)), data)
        self.assertEqual(bare(decode_secret(BINARY)), decode_secret(BINARY))

    def test_a_secret_can_be_meant_with_and_without_what_is_around_it(self) -> None:
        self.assertEqual(readings("hunter2"), ("hunter2",))
        self.assertEqual(readings("\ufeffhunter2 "), ("\ufeffhunter2 ", "hunter2"))
        self.assertEqual(
            readings(decode_secret(BINARY + b"\n")), (decode_secret(BINARY + b"\n"), decode_secret(BINARY))
        )

    def test_nothing_is_no_secret(self) -> None:
        self.assertEqual(readings(""), ())
        self.assertEqual(readings('""'), ('""',))
