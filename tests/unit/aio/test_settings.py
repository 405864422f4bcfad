from __future__ import annotations

import asyncio
import logging
import sys
from pathlib import Path

from pico.aio.settings import dial_settings
from pico.config.connect import Connect
from pico.errors import PicoError
from tests.unit.aio.event_loop import AsyncTestCase


class TokenTests(AsyncTestCase):
    def token(self, connect: Connect, file: str = "") -> str:
        async def get() -> str:
            source = dial_settings(connect, token_file=file).token
            token = source if isinstance(source, str) else source()
            return token if isinstance(token, str) else await token

        return self.run_async(get())

    def test_token_comes_from_its_newest_source(self) -> None:
        file = Path(self.mktemp())
        for text in ("first\n", "second\n"):
            file.write_text(text, encoding="ascii")
            self.assertEqual(self.token(Connect(token="old"), str(file)), text.strip())
        self.assertEqual(self.token(Connect(token="fixed")), "fixed")

    def test_token_that_others_can_read_is_warned_of(self) -> None:
        self.patch(logging.getLogger("pico"), "disabled", False)
        urls = ("http://node.example.com", "https://node.example.com", "http://localhost")
        with self.assertLogs("pico") as logs:
            dial_settings(Connect(url=urls, token="secret"))
        (record,) = logs.records
        self.assertEqual(
            record.getMessage(), "the token is not encrypted on its way to http://node.example.com; use https://"
        )


class CommandTests(AsyncTestCase):
    def test_command_prints_the_token(self) -> None:
        async def get(code: str) -> str:
            source = dial_settings(Connect(token_command=f'"{sys.executable}" -c "{code}"')).token
            assert not isinstance(source, str)
            token = source()
            assert not isinstance(token, str)
            return await token

        self.assertEqual(asyncio.run(get("print(123)")), "123")
        with self.assertRaises(PicoError) as caught:
            asyncio.run(get("raise SystemExit(3)"))
        self.assertEqual(str(caught.exception), f"{sys.executable} failed with status 3")
