"""The soak test notices each kind of fault that it looks for."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.soak.verdict import Ledger, Sample, Trend, wrong_events, wrong_records


def _ledger(operations):
    ledger = Ledger()
    for _ in range(operations):
        ledger.begin()
    return ledger


def _hour(memory, descriptors):
    return Trend.of([Sample(60.0 * minute, memory(minute), descriptors(minute)) for minute in range(60)])


class LedgerTests(SynchronousTestCase):
    def test_each_operation_must_arrive_exactly_once(self):
        for arrivals, expected in (
            ([0, 1, 1, 1], []),
            ([0, 1, 2, 1], ["operation 2 reached the service 2 times"]),
            ([0, 1, 1], ["operation 3 was answered, but never reached the service"]),
            ([0, 1, 1, 1, 1], ["operation 4 reached the service, but no client sent it"]),
        ):
            self.assertEqual(_ledger(3).problems(bytes(arrivals), 0), expected)

    def test_failure_counts_even_if_the_operation_has_arrived(self):
        ledger = _ledger(1)
        ledger.fail(1, "wrong body")
        self.assertEqual(ledger.problems(bytes([0, 1]), 0), ["operation 1 failed: wrong body"])

    def test_few_datagrams_may_be_dropped_but_none_doubled(self):
        ledger = _ledger(2)
        ledger.drop(1)
        ledger.drop(2)
        self.assertEqual(ledger.problems(b"", 1000), [])
        self.assertEqual(ledger.problems(b"", 100), ["2 of 100 datagrams got no answer"])
        self.assertEqual(ledger.problems(bytes([0, 2]), 1000), ["operation 1 reached the service 2 times"])


class TrendTests(SynchronousTestCase):
    def test_warming_up_and_bursts_are_flat(self):
        trend = _hour(lambda minute: 60 + min(minute, 15) + 30 * (minute == 50), lambda minute: 40 + minute % 7 * 20)
        self.assertEqual(trend.problems("node"), [])

    def test_steady_leaks_are_reported_with_their_slopes(self):
        trend = _hour(lambda minute: 60 + minute / 4, lambda minute: 40 + minute)
        self.assertEqual((round(trend.mib_per_hour), round(trend.descriptors_per_hour)), (15, 60))
        self.assertEqual(
            trend.problems("node"),
            ["node has grown by 5.0 MiB; 4 MiB are allowed", "node has 20 more file descriptors; 8 are allowed"],
        )


class EventTests(SynchronousTestCase):
    def test_missing_false_and_reordered_events_are_problems(self):
        for arrived, problems in (("a1 b1 a2", 0), ("a1 b1", 1), ("a1 a2 b1 b2", 1), ("a2 a1 b1", 1), ("a1 a2 c1", 2)):
            events = [{"type": kind, "data": {"name": name}} for name, kind in arrived.split()]
            self.assertEqual(len(wrong_events(events, {"a": ["1", "2"], "b": ["1"]})), problems, arrived)


class RecordTests(SynchronousTestCase):
    def test_lost_doubled_and_unfinished_records_are_problems(self):
        rows = {
            "h": {"protocol": "http", "requests": 5, "state": "closed"},
            "w": {"protocol": "upgrade", "requests": 0, "state": "closed"},
            "i": {"protocol": "upgrade", "requests": 0, "state": "interrupted"},
        }
        for recorded, problems in (("hhw", 0), ("hw", 1), ("hhhw", 1), ("hh", 1), ("hhww", 1), ("hhi", 1), ("", 2)):
            self.assertEqual(len(wrong_records([rows[each] for each in recorded], 10, 1)), problems, recorded)
