"""Tests for :mod:`dev.lowest`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from dev.lowest import constraints, pin


class LowestTests(SynchronousTestCase):
    def test_lower_bound_becomes_the_only_version(self) -> None:
        for requirement, expected in (
            ("zope.interface >= 8", "zope.interface==8"),
            ("twisted[tls] >= 26.10, < 27", "twisted==26.10"),
            ('a >= 1.0, < 2; python_version < "3.14"', 'a==1.0; python_version < "3.14"'),
        ):
            self.assertEqual(pin(requirement), expected)

    def test_requirement_without_a_lower_bound_is_an_error(self) -> None:
        self.assertRaises(ValueError, pin, "attrs")

    def test_constraints_cover_the_package_and_its_extra(self) -> None:
        self.assertLessEqual({"twisted", "uvicorn"}, {each.partition("==")[0] for each in constraints()})
