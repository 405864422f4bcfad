from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.cli.fleet.invitations import is_author


class AuthorTests(SynchronousTestCase):
    def test_author_matches_the_subjects_that_revoke_it(self):
        for subject, author, expected in [
            ("sam", "sam", True),
            ("sam", "samuel", False),
            ("Sam", "sam", False),
            ("Sam@Example.com", "sam@example.com", True),
            ("sam@example.com", "not-sam@example.com", False),
            ("sam", "Sam (unverified, id:7)", True),
            ("id:7", "Sam (unverified, id:7)", True),
            ("id:7", "(unverified, id:7)", True),
            ("id:7", "Sam (unverified, id:77)", False),
            ("id:7", "x (unverified, id:7) (unverified, id:8)", False),
        ]:
            self.assertEqual(is_author(subject, author), expected, (subject, author))
