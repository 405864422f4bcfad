"""Tests for :mod:`pico.node.gossip.versioned_map`."""

from __future__ import annotations

import attrs
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.config import GossipLimits
from pico.node.gossip.messages import MAX_VERSION, Delta, Record
from pico.node.gossip.versioned_map import MIN_TOMBSTONES, Change, VersionedMap, VersionedMapFull

LIMITS = GossipLimits()


def delta_from(source: VersionedMap, after: int = 0, limit: int | None = None) -> Delta:
    """What a member that knows the changes up to ``after`` receives; at most ``limit`` records."""
    after = max(after, source.floor)
    records = source.since(after)
    if limit is None or len(records) <= limit:
        return Delta(b"", source.floor, after, source.version, source.complete, None, records)
    records = records[:limit]
    return Delta(b"", source.floor, after, records[-1][1] if records else after, False, None, records)


class OwnTests(SynchronousTestCase):
    def test_each_change_has_the_next_version(self) -> None:
        keys = VersionedMap(LIMITS)
        done = [
            keys.put(b"a", b"1"),
            keys.put(b"b", b"1"),
            keys.put(b"a", b"1"),
            keys.delete(b"c"),
            keys.put(b"a", b"2"),
            keys.delete(b"b"),
            keys.delete(b"b"),
        ]
        self.assertEqual(done, [True, True, False, False, True, True, False])
        self.assertEqual(list(keys), [(b"a", 3, b"2"), (b"b", 4, None)])
        self.assertEqual((keys.version, keys.floor, keys.deleted, keys.size), (4, 0, 1, 3))
        self.assertEqual((keys.get(b"a"), keys.get(b"b"), keys.get(b"c")), (b"2", None, None))

    def test_internal_entries_are_counted(self) -> None:
        keys = VersionedMap(LIMITS)
        for key in (b"a", b"\0i", b"\0s1", b"\0s2"):
            keys.put_internal(key, b"1")
        keys.put_internal(b"\0i", b"2")
        keys.delete(b"\0s1")
        self.assertEqual((len(keys), keys.internal, keys.deleted, keys.deleted_internal), (4, 3, 1, 1))

    def test_changes_after_a_version_are_in_order(self) -> None:
        keys = VersionedMap(LIMITS)
        for key in (b"a", b"b", b"c", b"a"):
            keys.put(key, b"%d" % keys.version)
        self.assertEqual(keys.since(0), [(b"b", 2, b"1"), (b"c", 3, b"2"), (b"a", 4, b"3")])
        self.assertEqual(keys.since(3), [(b"a", 4, b"3")])
        self.assertEqual(keys.since(4), [])

    def test_changes_above_the_limits_are_refused(self) -> None:
        keys = VersionedMap(attrs.evolve(LIMITS, max_keys=2, max_bytes=10))
        keys.put(b"a", b"1")
        keys.put(b"b", b"1")
        with self.assertRaisesRegex(VersionedMapFull, "2 keys"):
            keys.put(b"c", b"1")
        with self.assertRaisesRegex(VersionedMapFull, "10 bytes"):
            keys.put(b"a", b"12345678")
        keys.put(b"a", b"1234567")
        keys.delete(b"b")
        keys.put(b"c", b"")
        with self.assertRaisesRegex(VersionedMapFull, "2 keys"):
            keys.put(b"b", b"1")
        for key, value in ((bytes(513), b""), (b"a", bytes(513))):
            with self.assertRaisesRegex(VersionedMapFull, "512 bytes and values to 512"):
                VersionedMap(LIMITS).put(key, value)
        keys = VersionedMap(LIMITS)
        keys.version = MAX_VERSION
        self.assertRaises(VersionedMapFull, keys.put, b"a", b"1")

    def test_internal_keys_are_exempt_from_the_limits(self) -> None:
        keys = VersionedMap(attrs.evolve(LIMITS, max_keys=1, max_bytes=2))
        keys.put(b"a", b"1")
        keys.put_internal(b"mark", b"value")
        keys.put_internal(b"mark", b"value")
        self.assertEqual(keys.version, 2)
        self.assertEqual(keys.get(b"mark"), b"value")

    def test_limits_that_do_not_fit_into_a_datagram_are_refused(self) -> None:
        with self.assertRaisesRegex(ValueError, "keys of 512 and values of 1000 need 1859"):
            GossipLimits(max_value=1000)
        GossipLimits(max_value=1000, max_packet_size=1859)

    def test_number_of_tombstones_is_limited(self) -> None:
        for kept in (0, 10, 500):
            keys = VersionedMap(LIMITS)
            for number in range(kept):
                keys.put(b"kept %d" % number, b"")
            for number in range(3000):
                keys.put(b"%d" % number, b"")
                keys.delete(b"%d" % number)
                self.assertLessEqual(keys.deleted, max(MIN_TOMBSTONES, kept) * 1.2)
            self.assertEqual(len(dict(keys.items())), kept)
            self.assertEqual(keys.size, sum(len(key) + len(value or b"") for key, _, value in keys))
            self.assertTrue(all(version > keys.floor for _, version, _ in keys))
            # On average, a deletion republishes less than one key.
            self.assertLess(keys.version, 2 * 3000 + kept + 3000)

    def test_few_tombstones_remain_when_everything_is_deleted(self) -> None:
        keys = VersionedMap(LIMITS)
        for number in range(1000):
            keys.put(b"%d" % number, b"")
        for number in range(1000):
            keys.delete(b"%d" % number)
        self.assertEqual(len(keys), MIN_TOMBSTONES)


class ApplyTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.keys = VersionedMap(LIMITS)

    def apply(
        self, after: int, up_to: int, *records: Record, floor: int = 0, complete: bool = True
    ) -> list[Change] | None:
        return self.keys.apply(Delta(b"", floor, after, up_to, complete, None, list(records)))

    def test_only_new_values_are_reported(self) -> None:
        changes = self.apply(0, 3, (b"a", 1, b"1"), (b"b", 2, b"2"), (b"c", 3, None))
        self.assertEqual(changes, [(b"a", b"1"), (b"b", b"2")])
        changes = self.apply(3, 6, (b"a", 4, b"1"), (b"b", 5, None), (b"d", 6, b""))
        self.assertEqual(changes, [(b"b", None), (b"d", b"")])
        self.assertEqual(dict(self.keys.items()), {b"a": b"1", b"d": b""})
        self.assertEqual((self.keys.version, self.keys.deleted), (6, 2))

    def test_repeated_and_late_deltas_change_nothing(self) -> None:
        self.apply(0, 2, (b"a", 1, b"1"), (b"b", 2, b"2"))
        self.apply(2, 4, (b"a", 3, None), (b"b", 4, b"3"))
        self.assertEqual(self.apply(0, 2, (b"a", 1, b"1"), (b"b", 2, b"2")), [])
        self.assertEqual(self.apply(1, 3, (b"b", 2, b"2"), (b"a", 3, None)), [])
        self.assertEqual((self.keys.version, dict(self.keys.items())), (4, {b"b": b"3"}))

    def test_overlapping_delta_is_applied_from_the_known_version_on(self) -> None:
        self.apply(0, 2, (b"a", 1, b"1"), (b"b", 2, b"2"))
        self.assertEqual(self.apply(1, 3, (b"b", 2, b"2"), (b"c", 3, b"3")), [(b"c", b"3")])

    def test_delta_after_a_gap_is_refused(self) -> None:
        self.apply(0, 2, (b"a", 1, b"1"), (b"b", 2, b"2"))
        self.assertIsNone(self.apply(3, 4, (b"a", 4, b"3")))
        self.assertEqual((self.keys.version, dict(self.keys.items())), (2, {b"a": b"1", b"b": b"2"}))

    def test_keys_deleted_below_the_floor_are_dropped(self) -> None:
        self.apply(0, 3, (b"a", 1, b"1"), (b"b", 2, b"2"), (b"c", 3, b"3"))
        changes = self.apply(10, 12, (b"a", 11, b"1"), (b"c", 12, b"4"), floor=10)
        self.assertEqual(changes, [(b"c", b"4"), (b"b", None)])
        self.assertEqual(dict(self.keys.items()), {b"a": b"1", b"c": b"4"})

    def test_outdated_entries_remain_until_the_copy_is_complete(self) -> None:
        self.apply(0, 3, (b"a", 1, b"1"), (b"b", 2, b"2"), (b"c", 3, b"3"))
        self.assertEqual(self.apply(10, 11, (b"a", 11, b"1"), floor=10, complete=False), [])
        self.assertFalse(self.keys.complete)
        self.assertEqual({key for key, _ in self.keys.items()}, {b"a", b"b", b"c"})
        # The next sender is complete, but has an older floor.
        self.assertEqual(self.apply(5, 11, (b"a", 11, b"1"), floor=5), [])
        self.assertFalse(self.keys.complete)
        self.assertEqual(self.apply(11, 12, (b"c", 12, b"3"), floor=10), [(b"b", None)])
        self.assertTrue(self.keys.complete)

    def test_changes_above_the_limits_are_counted_and_ignored(self) -> None:
        self.keys = VersionedMap(attrs.evolve(LIMITS, max_keys=2, max_bytes=400))
        self.apply(0, 1000, *((b"%d" % number, number, b"") for number in range(1, 1001)))
        self.assertEqual((len(self.keys), self.keys.refused, self.keys.version), (132, 868, 1000))
        self.assertEqual(self.apply(1000, 1001, (b"1", 1001, bytes(800))), [(b"1", None)])
        self.assertEqual(len(self.keys), 131)


class Model:
    """The original of a map and some copies."""

    def __init__(self, others: int) -> None:
        self.owner = VersionedMap(LIMITS)
        self.others = [VersionedMap(LIMITS) for _ in range(others)]
        #: Deltas that may arrive at any time, repeatedly.
        self.pending: list[Delta] = []
        #: Versions and values of each key.
        self.history: dict[bytes, list[tuple[int, bytes | None]]] = {}

    def change(self, key: bytes, value: bytes | None) -> None:
        if value is None:
            self.owner.delete(key)
        else:
            self.owner.put(key, value)
        for each, version, now in self.owner:
            versions = self.history.setdefault(each, [])
            if not versions or versions[-1][0] != version:
                versions.append((version, now))

    def check(self, keys: VersionedMap) -> None:
        for key, version, value in keys:
            versions = self.history[key]
            assert (version, value) in versions, "the owner never published this"
            outdated = version <= keys.floor and not keys.complete
            for later, then in versions:
                if version < later <= keys.version and then is None:
                    assert outdated, f"{key!r} reappeared"


KEYS = [b"%d" % number for number in range(6)]
steps = st.one_of(
    st.tuples(st.just("change"), st.sampled_from(KEYS), st.sampled_from([b"1", b"2", None, None])),
    st.tuples(st.just("churn"), st.integers(1, 200), st.just(None)),
    st.tuples(st.just("send"), st.integers(0, 3), st.integers(0, 3)),
    st.tuples(st.just("cut"), st.integers(0, 3), st.integers(0, 3)),
    st.tuples(st.just("arrive"), st.integers(0, 100), st.integers(0, 2)),
)


class ConvergenceTests(SynchronousTestCase):
    @settings(derandomize=True, deadline=None, max_examples=80)
    @given(st.lists(steps, max_size=60))
    def test_copies_converge_in_any_order_of_deltas(self, done: list[tuple[str, object, object]]) -> None:
        model = Model(3)
        maps = [model.owner, *model.others]
        for what, first, second in done:
            match what, first, second:
                case "change", bytes(key), (bytes() | None) as value:
                    model.change(key, value)
                case "churn", int(count), _:
                    for number in range(count):
                        model.change(b"churn %d" % number, b"")
                        model.change(b"churn %d" % number, None)
                case (("send" | "cut"), int(source), int(receiver)):
                    made = delta_from(maps[source], maps[receiver].version, 2 if what == "cut" else None)
                    model.pending.append(made)
                case "arrive", int(which), int(receiver) if model.pending:
                    keys = model.others[receiver]
                    before, version = dict(keys.items()), keys.version
                    changes = keys.apply(model.pending[which % len(model.pending)])
                    for key, value in changes or []:
                        if value is None:
                            del before[key]
                        else:
                            before[key] = value
                    self.assertEqual(dict(keys.items()), before)
                    self.assertGreaterEqual(keys.version, version)
                    model.check(keys)
        for keys in model.others:
            keys.apply(delta_from(model.owner, keys.version))
            self.assertEqual(dict(keys.items()), dict(model.owner.items()))
            self.assertEqual(keys.version, model.owner.version)
            self.assertEqual([version for _, version, _ in keys], [version for _, version, _ in model.owner])
