from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.websocket.connection import BINARY, FIN, MASKED, PING, close_code, make_header


class HeaderTests(SynchronousTestCase):
    def test_length_uses_as_few_bytes_as_possible(self) -> None:
        for length, header in (
            (0, "8200"),
            (125, "827d"),
            (126, "827e007e"),
            (65_535, "827effff"),
            (65_536, "827f0000000000010000"),
            (2**32, "827f0000000100000000"),
        ):
            self.assertEqual(make_header(FIN | BINARY, length, 0).hex(), header)

    def test_first_bytes_hold_opcode_fin_and_mask(self) -> None:
        self.assertEqual(make_header(BINARY, 5, MASKED).hex(), "0285")
        self.assertEqual(make_header(FIN | PING, 0, 0).hex(), "8900")
        self.assertEqual(make_header(FIN | BINARY, 256, MASKED).hex(), "82fe0100")


class CloseCodeTests(SynchronousTestCase):
    def test_registered_and_application_close_codes_are_accepted(self) -> None:
        self.assertEqual(close_code(b""), 1005)
        for code in (1000, 1001, 1002, 1003, *range(1007, 1015), 3000, 3999, 4000, 4999):
            self.assertEqual(close_code(code.to_bytes(2, "big")), code)
            self.assertEqual(close_code(code.to_bytes(2, "big") + "schluß".encode()), code)

    def test_invalid_close_frames_are_rejected(self) -> None:
        for code in (0, 999, 1004, 1005, 1006, 1015, 2999, 5000, 65_535):
            self.assertRaises(ValueError, close_code, code.to_bytes(2, "big"))
        self.assertRaises(ValueError, close_code, b"\x03")
        self.assertRaises(UnicodeDecodeError, close_code, b"\x03\xe8\xff")
