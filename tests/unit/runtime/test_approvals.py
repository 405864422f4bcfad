from __future__ import annotations

import os
import select
import sys
from pathlib import Path

from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.approval_requests import WAIT
from pico.access.store import AccessStore
from pico.agent.events import AccessRequested
from pico.runtime.approvals import TerminalPrompts
from tests.log_events import keep_log_events

GRACE = AccessRequested("demo", 47, "Grace", "Safari on iPhone", "203.0.113.9")
ADA = AccessRequested("demo", 48, "Ada", "a browser", "")


class Readers:
    """A reactor that watches files for the test."""

    def __init__(self) -> None:
        self.open: set[IReadDescriptor] = set()
        self.addReader = self.open.add
        self.removeReader = self.open.discard


class QuestionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.log = keep_log_events(self)
        self.readers = Readers()
        self.store = AccessStore(Path(self.mktemp()))

    def make(self, *, terminal: bool) -> None:
        """Make questions for a terminal whose other end is ``self.user``."""
        self.user, end = os.openpty() if terminal else os.pipe()
        for name, mode in (("stdin", "r"), ("stdout", "w")):
            stream = os.fdopen(os.dup(end), mode, encoding="utf-8")
            self.addCleanup(stream.close)
            self.patch(sys, name, stream)
        self.addCleanup(os.close, self.user)
        self.addCleanup(os.close, end)
        self.questions = TerminalPrompts(self.store, "", self.readers, self.clock)

    def type(self, line: str) -> None:
        os.write(self.user, line.encode() + b"\n")
        (reader,) = self.readers.open
        select.select([reader], [], [], 30)  # The kernel passes input to a terminal asynchronously.
        reader.doRead()

    def shown(self, end: str) -> str:
        """Return what is new on the terminal, up to a text. The system may pass it on in pieces."""
        text = ""
        while end not in text:
            text += os.read(self.user, 4096).decode()
        return text

    @property
    def replies(self) -> dict[str, str]:
        notes = self.store.find("", "demo")
        return {number: reply for number, (reply, _) in notes.replies.items()} if notes is not None else {}

    def test_owner_is_asked_about_one_visitor_after_another(self) -> None:
        self.make(terminal=True)
        self.questions.event(GRACE)
        self.questions.event(ADA)
        shown = self.shown("[n] no")
        self.assertIn("Grace requests access, number 47, Safari on iPhone, 203.0.113.9\r\n", shown)
        self.assertNotIn("Ada", shown)
        self.type("what?")
        self.assertEqual(self.replies, {})
        self.type("y")
        self.shown("Ada requests access, number 48, a browser\r\n")
        self.type("No")
        self.assertEqual(self.replies, {"47": "yes", "48": "no"})
        self.assertEqual(self.readers.open, set())

    def test_what_was_typed_before_a_question_does_not_answer_it(self) -> None:
        self.make(terminal=True)
        self.questions.event(GRACE)
        self.questions.event(ADA)
        self.type("y\ny")
        self.assertEqual(select.select(list(self.readers.open), [], [], 0)[0], [])
        self.assertEqual(self.replies, {"47": "yes"})

    def test_owner_is_not_asked_about_visitors_who_have_given_up(self) -> None:
        self.make(terminal=True)
        self.questions.event(GRACE)
        self.clock.advance(WAIT / 2)
        self.questions.event(ADA)
        self.clock.advance(WAIT / 2)
        self.type("y")
        self.shown("number 47 has given up, but can request access again\r\n  Ada requests access")
        self.assertEqual(self.replies, {})
        self.clock.advance(WAIT)
        self.questions.event(GRACE)
        self.shown("Grace requests access")

    def test_without_a_terminal_the_log_names_the_command(self) -> None:
        self.make(terminal=False)
        self.questions.event(GRACE)
        (line,) = self.log.messages("access")
        self.assertTrue(line.endswith("run: pico access answer demo 47 yes"), line)
