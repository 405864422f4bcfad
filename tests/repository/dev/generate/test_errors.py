"""The manual explains every error text."""

from __future__ import annotations

import re

from twisted.trial.unittest import SynchronousTestCase

from dev.generate.errors import ROOT, ErrorText, texts
from pico.node.proxy.tokens import NOT_PERMITTED

_DOCS = ROOT / "docs"

#: Pages that explain error texts.
_EXPLAINING = ("troubleshooting.md", "http.md", "internals/tunnel.md", "admin.md")


class ErrorTextTests(SynchronousTestCase):
    def test_error_texts_are_found_in_the_code(self) -> None:
        found = texts()
        for place, text in (
            ("Proxy port", ErrorText(504, "upstream timeout", "no response began in time (proxy.timeout)")),
            ("Proxy port", ErrorText(404, "not found", "paths below /_pico/ and /_piko/ are reserved")),
            ("Proxy port", ErrorText(413, "request body larger than … bytes")),
            ("Proxy port, invalid HTTP/1.1", ErrorText(400, "more than one Host header")),
            ("Proxy port, invalid HTTP/1.1", ErrorText(400, "folded header line")),
            ("Proxy port, invalid HTTP/1.1", ErrorText(414, "request line too long")),
            ("Proxy port, invalid HTTP/1.1", ErrorText(431, "trailers too large")),
            ("Agent", ErrorText(504, "upstream timeout", "the service did not accept a connection in time")),
            ("Agent", ErrorText(502, "upstream unreachable", "the service sent a response that is not valid HTTP/1.1")),
            ("Upstream port", ErrorText(503, "node is draining", "connect to another node")),
            ("Proxy port", ErrorText(401, "endpoint not permitted", NOT_PERMITTED)),
        ):
            self.assertIn(text, found[place])

    def test_manual_explains_every_error(self) -> None:
        manual = " ".join(" ".join((_DOCS / name).read_text(encoding="utf-8").split()) for name in _EXPLAINING)
        for text in (text for found in texts().values() for text in found):
            self.assertTrue(
                any(wording in manual for wording in (text.error, text.error.replace("…", "N"), _cut(text.error))),
                f"{text} is explained nowhere",
            )

    def test_errors_in_the_manual_are_in_the_code(self) -> None:
        known = {text.error.replace("…", "N") for found in texts().values() for text in found}
        manual = (_DOCS / "troubleshooting.md").read_text(encoding="utf-8")
        answers = manual[manual.index("## Responses to clients") : manual.index("## Agent log messages")]
        for entry in re.findall(r"^(?:###|\|) (`[^|\n]*)", answers, re.MULTILINE):
            for text in re.findall(r"`([^`]+)`", entry):
                self.assertTrue(any(each == text or _cut(each) == text for each in known), f"{text} is not in the code")


def _cut(text: str) -> str:
    """Return a text up to its first colon or semicolon, as in headings and tables."""
    return re.sub(r"(?<=[:;]).*", " …", text, count=1)
