"""Links into the manual from outside of it lead to a page and a heading. ``make docs`` checks the links inside."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.config.foreign import explain_foreign_file
from pico.errors import PicoError
from pico.installer.systemd import require_systemd
from tests.unit.cli.invoking import commands, invoke

_ROOT = Path(__file__).parent.parent.parent

#: A page with an optional anchor. The braces match the placeholders of an f-string.
_LINK = re.compile(r"\bdocs/[\w/{}-]+\.md(?:#[\w{}-]+)?")

#: Links that the program completes at run time. Each has a test of its own below.
_COMPUTED = {"docs/howto/coming-from-{program}.md", "docs/howto/start-at-boot.md#{section}"}


def _anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as GitHub and the built site derive them."""
    text = re.sub(r"(?ms)^```.*?^```", "", page.read_text(encoding="utf-8"))
    return {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in re.findall(r"(?m)^#{1,4} (.+)", text)}


def _broken(links: Iterable[str]) -> list[str]:
    """Return the links, relative to the repository's root, whose file or heading does not exist."""
    parts = {link: link.partition("#") for link in links}
    return sorted(
        link
        for link, (name, _, anchor) in parts.items()
        if not (_ROOT / name).exists() or (anchor and anchor not in _anchors(_ROOT / name))
    )


def _text_below(folder: str) -> str:
    paths = (path for path in (_ROOT / folder).rglob("*") if path.is_file() and path.suffix not in (".pyc", ".so"))
    return "\n".join(path.read_text(encoding="utf-8", errors="replace") for path in paths)


class LinkTests(SynchronousTestCase):
    def assert_resolve(self, links: Iterable[str]) -> None:
        found = set(links)
        self.assertTrue(found)
        self.assertEqual(_broken(found), [])

    def test_missing_pages_and_headings_are_noticed(self) -> None:
        missing = ["docs/commands.md#no-such-heading", "docs/no-such-page.md"]
        self.assertEqual(_broken(["docs/commands.md", "docs/commands.md#pico-agent", *missing]), missing)

    def test_links_in_messages_docstrings_and_example_files_resolve(self) -> None:
        links = set(_LINK.findall(_text_below("pico") + _text_below("etc")))
        self.assert_resolve(links - _COMPUTED)

    def test_links_in_help_texts_resolve(self) -> None:
        texts = (invoke(*path, "--help", width=200).stdout for path, _ in commands())
        self.assert_resolve(_LINK.findall("\n".join(texts)))

    def test_the_file_of_another_program_is_answered_with_an_existing_guide(self) -> None:
        for text in ("ingress:", "version: 2\ntunnels:", "[common]"):
            self.assert_resolve(_LINK.findall(explain_foreign_file("config", text)))

    def test_a_system_without_systemd_is_answered_with_an_existing_section(self) -> None:
        for platform in ("linux", "darwin", "win32"):
            patches = [self.patch(os.path, "isdir", lambda path: False), self.patch(sys, "platform", platform)]
            error = self.assertRaises(PicoError, require_systemd)
            for patch in patches:
                patch.restore()
            self.assert_resolve(_LINK.findall(str(error)))

    def test_the_runbook_links_of_alerts_resolve(self) -> None:
        links = re.findall(r"https://pico\.example/(\S+)\.html(#[\w-]+)?", _text_below("etc"))
        self.assert_resolve(f"docs/{page}.md{anchor}" for page, anchor in links)

    def test_links_in_the_readme_and_the_pages_beside_it_resolve(self) -> None:
        self.assert_resolve(
            f"{page}{link}" if link.startswith("#") else f"{page.parent}/{link}"
            for page in (*_ROOT.glob("*.md"), *_ROOT.glob("dev/*.md"))
            for link in re.findall(r"\]\(([^):\s]+)\)", page.read_text(encoding="utf-8"))
        )

    def test_former_addresses_redirect_to_existing_headings(self) -> None:
        lines = (_ROOT / "docs" / "moved.txt").read_text(encoding="utf-8").splitlines()
        self.assert_resolve(f"docs/{line.split()[1]}" for line in lines if not line.startswith("#"))
