from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.approval_requests import WAIT, Reply
from pico.agent.access.approvals import MAX_WAITING, ApprovalPrompts
from pico.agent.events import AccessRequested

GRACE = AccessRequested("demo", 47, "Grace", "Safari on iPhone", "203.0.113.9")
ADA = AccessRequested("demo", 48, "Ada", "a browser", "")


class QuestionTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.questions = ApprovalPrompts()

    def test_visitors_are_asked_about_one_after_another(self) -> None:
        self.questions.add(GRACE, 0)
        self.assertEqual(
            self.questions.next(0),
            "  Grace requests access, number 47, Safari on iPhone, 203.0.113.9\n"
            "  let in?  [y] for today   [a] always   [n] no",
        )
        self.questions.add(ADA, 0)
        self.assertEqual(self.questions.next(0), "")
        self.assertEqual(self.questions.answer("yes", 0), (GRACE, Reply.TODAY))
        self.assertIn("Ada requests access, number 48, a browser\n", self.questions.next(0))
        self.assertEqual(self.questions.answer(" N\r", 0), (ADA, Reply.NO))
        self.assertEqual(self.questions.next(0), "")
        self.assertFalse(self.questions.open)

    def test_only_offered_replies_are_answers(self) -> None:
        self.questions = ApprovalPrompts((Reply.TODAY, Reply.NO))
        self.questions.add(GRACE, 0)
        self.assertNotIn("always", self.questions.next(0))
        for text in ("a", "", "what?", "\x1b[A", "\0"):
            self.assertIsNone(self.questions.answer(text, 0), text)
        self.assertTrue(self.questions.open)

    def test_other_words_with_the_same_first_letter_are_no_answers(self) -> None:
        self.questions.add(GRACE, 0)
        self.questions.next(0)
        for text in ("abort", "you?", "next"):
            self.assertIsNone(self.questions.answer(text, 0), text)
        self.assertEqual(self.questions.answer("Always", 0), (GRACE, Reply.ALWAYS))

    def test_answer_to_a_visitor_who_has_given_up_does_not_count(self) -> None:
        self.questions.add(GRACE, 0)
        self.questions.next(0)
        self.questions.add(ADA, WAIT / 2)
        self.assertEqual(self.questions.answer("y", WAIT), (GRACE, None))
        self.assertIn("Ada requests access", self.questions.next(WAIT))

    def test_visitor_who_comes_later_is_asked_about_if_an_earlier_one_got_no_answer(self) -> None:
        self.questions.add(GRACE, 0)
        self.questions.next(0)
        self.questions.add(ADA, WAIT)
        self.assertIn("Ada requests access", self.questions.next(WAIT))
        self.assertEqual(self.questions.answer("y", WAIT), (ADA, Reply.TODAY))

    def test_only_so_many_visitors_wait(self) -> None:
        for number in range(MAX_WAITING + 5):
            self.questions.add(AccessRequested("demo", number, "Grace", "", ""), 0)
        asked = 0
        while self.questions.next(0):
            self.questions.answer("n", 0)
            asked += 1
        self.assertEqual(asked, MAX_WAITING)
