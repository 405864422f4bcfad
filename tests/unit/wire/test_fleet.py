"""Finding an invitation in the text that a customer pastes."""

from __future__ import annotations

import json
import textwrap

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.fleet import InvitationText

INVITATION = InvitationText("https://fleet.example.com", "database", "secret", [bytes(range(256))])
TEXT = INVITATION.format()
LINES = textwrap.wrap(TEXT, 60, break_on_hyphens=False)


class InvitationTests(SynchronousTestCase):
    def test_invitation_is_found_in_other_text(self):
        for text in (
            f"Hello,\n\n{TEXT}\n\nThanks\n",
            f"Your invitation is {TEXT}.",
            f"```\npico join {TEXT}\n```",
            f"\N{LEFT DOUBLE QUOTATION MARK}{TEXT}\N{RIGHT DOUBLE QUOTATION MARK}",
            json.dumps({"invitation": TEXT, "command": f"pico join {TEXT}"}),
            json.dumps("\n".join([*LINES, "Thanks"])),
            json.dumps("\n\t".join(LINES)),
            "".join(f"> > {line}\r\n" for line in (*LINES, "Thanks")),
            f"It begins with pico1_ and is {TEXT}",
            f"{TEXT[:3]}\n{TEXT[3:]}",
        ):
            self.assertEqual(InvitationText.parse(text), INVITATION, text)

    def test_text_without_exactly_one_whole_invitation_is_refused(self):
        other = InvitationText("https://fleet.example.com", "database", "other").format()
        for text, problem in (
            ("Hello", "begins with pico1_"),
            (f"{TEXT[:-2]} Thanks", "incomplete"),
            (f"{TEXT}more", "incomplete"),
            ("pico1_" + " a" * 100_000, "incomplete"),
            (f"{TEXT} or {other}", "2 different invitations"),
        ):
            self.assertIn(problem, str(self.assertRaises(ValueError, InvitationText.parse, text)))
