"""Tests for :mod:`pico.base.bounded`."""

from twisted.trial.unittest import SynchronousTestCase

from pico.base.bounded import BoundedDict


class BoundedDictTests(SynchronousTestCase):
    def test_entry_that_was_stored_longest_ago_is_evicted(self):
        table = BoundedDict(2)
        table.put("a", 1)
        table.put("b", 2)
        table.put("a", 3)
        self.assertEqual(table.get("b"), 2)
        table.put("c", 4)
        self.assertEqual(list(table.items()), [("a", 3), ("c", 4)])
