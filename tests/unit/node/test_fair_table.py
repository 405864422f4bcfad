"""Tests for :mod:`pico.node.fair_table`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.node.fair_table import FairTable


class FairTableTests(SynchronousTestCase):
    def fill(self, names: str, *, limit: int = 0) -> FairTable[str, int]:
        """Make a table, whose entries are called by their owner and a number."""
        table: FairTable[str, int] = FairTable(lambda owner: limit)
        for number, owner in enumerate(names):
            table.put(owner, f"{owner}{number}", number)
        return table

    def test_oldest_entry_of_the_owner_with_the_most_makes_room(self) -> None:
        for names, owner, oldest in [
            ("abbb", "a", "b1"),
            ("abbb", "b", "b1"),
            ("abbb", "new", "b1"),
            # With its new entry, an owner has as many as the one with the most.
            ("abab", "b", "b1"),
            ("baabb", "a", "a1"),
            # Each has one, and this one none yet.
            ("abc", "new", "a0"),
        ]:
            table = self.fill(names)
            self.assertEqual(table.oldest(table.displaced_by(owner)), oldest, (names, owner))
        self.assertEqual((self.fill("").displaced_by("a"), self.fill("abb").displaced_by()), ("a", "b"))

    def test_owner_that_has_reached_its_limit_displaces_only_its_own(self) -> None:
        self.assertEqual(self.fill("aabbbb", limit=2).displaced_by("a"), "a")
        self.assertEqual(self.fill("abbbb", limit=2).displaced_by("a"), "b")

    def test_entry_that_is_added_again_is_the_newest(self) -> None:
        table = self.fill("aba")
        table.put("a", "a0", 7)
        self.assertEqual((dict(table), list(table)), ({"b1": 1, "a2": 2, "a0": 7}, ["b1", "a2", "a0"]))
        self.assertEqual(list(table.of("a")), ["a2", "a0"])

    def test_entries_can_change_their_owner_and_be_removed(self) -> None:
        table = self.fill("ab")
        table.put("b", "a0", 2)
        self.assertEqual((list(table.of("a")), list(table.of("b"))), ([], ["b1", "a0"]))
        self.assertEqual((table.pop("a0"), table.pop("a0"), len(table)), (2, None, 1))
