"""Keeps words that do not belong in technical English out of code, manual and configurations."""

from __future__ import annotations

import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

ROOT = Path(__file__).parent.parent
PLACES = ("pico", "docs", "etc", "dev", "tests", "CHANGELOG.md", "README.md", "CONTRIBUTING.md")

WORDS = (
    *("whoever", "whomever", "somebody", "nobody", "anybody", "everybody"),
    *("a moment ago", "for ever", "under way", "by and by"),
)

#: These files record what was released, and stay as they are.
RELEASED = ("pico.yaml", "surface.json")


class LanguageTests(SynchronousTestCase):
    def test_no_file_contains_a_word_to_avoid(self) -> None:
        # "user nobody" is the Unix user, and so is the name in quotes.
        pattern = re.compile(rf"(?<!user )(?<!\")\b({'|'.join(WORDS)})\b", re.IGNORECASE)
        paths = {path for place in PLACES for path in (ROOT / place, *(ROOT / place).rglob("*")) if path.is_file()}
        found = [
            f"{path.relative_to(ROOT)}: {match[0]}"
            for path in paths - {Path(__file__), *(ROOT / "tests/released" / name for name in RELEASED)}
            if path.suffix not in (".db", ".gz", ".png", ".pyc", ".so") and "_build" not in path.parts
            for match in pattern.finditer(path.read_text(encoding="utf-8"))
        ]
        self.assertEqual(sorted(found), [])
