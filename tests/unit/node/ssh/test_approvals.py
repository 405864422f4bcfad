from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.agent.events import AccessRequested
from pico.node.ssh.approvals import PAUSE, SessionPrompts

GRACE = AccessRequested("demo", 47, "Grace", "Safari on iPhone", "203.0.113.9")
ADA = AccessRequested("blog", 48, "Ada", "a browser", "")


class SessionQuestionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.shown: list[str] = []
        self.questions = SessionPrompts("acme", self.shown.append, self.clock, lambda: 5.0)

    def type(self, *data: bytes, lines: bool = False) -> None:
        """Type after the user has read what is shown."""
        self.clock.advance(PAUSE)
        for each in data:
            self.questions.typed(each, lines=lines)

    def replies(self, endpoint: str = "demo") -> dict[str, tuple[str, float]]:
        notes = self.questions.store.find("acme", endpoint)
        return dict(notes.replies) if notes is not None else {}

    def test_a_key_answers_with_a_terminal(self) -> None:
        self.questions.access_requested(GRACE)
        self.assertEqual(
            self.shown,
            ["  Grace requests access, number 47, Safari on iPhone, 203.0.113.9\n  let in?  [y] for today   [n] no"],
        )
        self.type(b"y")
        self.assertEqual(self.shown[1:], ["  number 47 is let in"])
        self.assertEqual(self.replies(), {"47": ("yes", 5.0)})

    def test_a_line_answers_without_one_however_it_is_cut(self) -> None:
        for pieces in ((b"no\n",), (b"n", b"o", b"\n"), (b"No\r\n",), (b"n" + b" " * 100_000, b"\n")):
            self.setUp()
            self.questions.access_requested(GRACE)
            self.type(*pieces[:-1], lines=True)
            if len(pieces) > 1:
                self.assertEqual(self.replies(), {})
            self.type(pieces[-1], lines=True)
            self.assertEqual(self.replies(), {"47": ("no", 5.0)})
            self.assertEqual(self.shown[1:], ["  number 47 is not let in"])

    def test_other_input_is_no_answer(self) -> None:
        for lines, *pieces in (
            (False, b"\x1b[0n"),
            (False, b"\x1b", b"[0", b"n"),
            (False, b"a"),
            (False, b"\r"),
            (True, b"\n"),
            (True, b"\xffy\n"),
            (True, b"x\n", b"y\n"),
            (True, b"x\ny\n"),
        ):
            self.setUp()
            self.questions.access_requested(GRACE)
            self.type(*pieces, lines=lines)
            self.assertEqual(self.shown[1:], ["  let in?  [y] for today   [n] no"])
            self.assertEqual(self.replies(), {})

    def test_input_for_one_visitor_does_not_let_the_next_one_in(self) -> None:
        for lines, data in ((False, b"y"), (True, b"y\n"), (True, b"y\ny\n")):
            self.setUp()
            self.questions.typed(data, lines=lines)
            self.questions.access_requested(GRACE)
            self.questions.access_requested(ADA)
            self.type(data, data, lines=lines)
            for _ in range(10):  # the key is held down
                self.clock.advance(PAUSE / 2)
                self.questions.typed(data, lines=lines)
            self.assertEqual((list(self.replies()), self.replies("blog")), (["47"], {}))
            self.type(data, lines=lines)
            self.assertEqual(list(self.replies("blog")), ["48"])

    def test_user_is_told_when_the_input_has_ended(self) -> None:
        self.questions.input_ended()
        self.assertIn("you cannot answer access requests", self.shown[0])
        self.questions.access_requested(GRACE)
        self.assertIn("Grace requests access, number 47", self.shown[1])
        self.assertNotIn("let in?", self.shown[1])
