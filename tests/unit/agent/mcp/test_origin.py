"""Tests for :mod:`pico.agent.mcp.bridge`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.mcp.rules import refuse_foreign_page
from pico.wire.http1.events import HTTP1Limits
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.parser import parse_request

LOCAL, PUBLIC = "tools.localhost:8000", "tools.example.com"


class OriginTests(SynchronousTestCase):
    def test_pages_that_may_have_been_led_to_a_server_are_refused(self) -> None:
        for host, origin, refused in (
            (LOCAL, "", False),
            (LOCAL, "http://localhost:6274", False),
            (LOCAL, "http://127.0.0.1:6274", False),
            (LOCAL, "https://[::1]", False),
            (LOCAL, "http://tools.localhost:8000", False),
            (LOCAL, "moz-extension://5ca7", False),
            (LOCAL, "https://page.example", True),
            (LOCAL, "http://page.example", True),
            (LOCAL, "http://localhost.example", True),
            (LOCAL, "null", True),
            (LOCAL, "https://[", True),
            ("tools.localhost.:8000", "https://page.example", True),
            ("127.0.0.1:8000", "https://page.example", True),
            ("[::1]:8000", "https://page.example", True),
            # The name of the page's site leads to this machine.
            ("tools.page.example:8000", "http://tools.page.example:8000", True),
            (PUBLIC, "https://page.example", False),
            (PUBLIC, f"https://{PUBLIC}", False),
            (PUBLIC, "http://page.example", True),
            (PUBLIC, "null", True),
        ):
            lines = [f"Host: {host}", *([f"Origin: {origin}"] if origin else [])]
            text = "\r\n".join(["POST /mcp HTTP/1.1", *lines]).encode()
            response = refuse_foreign_page(parse_request(text, HeaderCache(), HTTP1Limits()))
            self.assertEqual(response is not None and response.status == 403, refused, (host, origin))
