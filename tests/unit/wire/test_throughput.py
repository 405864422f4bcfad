"""Peak rates and their formats."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.throughput import REMEMBERED, PeakRate, format_rate, format_round_trip


class PeakRateTests(SynchronousTestCase):
    def test_fastest_interval_is_reported(self):
        rate = PeakRate(0.0)
        for now, count in enumerate((100, 1100, 1300), 1):
            rate.update(count, now)
        self.assertEqual(rate.read(1300, 10.0), 1000)

    def test_burst_is_spread_over_a_whole_interval(self):
        rate = PeakRate(0.0)
        self.assertEqual(rate.read(1000, 0.001), 0)
        self.assertEqual(rate.read(1000, 1.0), 1000)

    def test_peak_is_forgotten_after_some_minutes(self):
        for later, expected in ((REMEMBERED, 1000), (2 * REMEMBERED, 0)):
            rate = PeakRate(0.0)
            rate.update(1000, 1.0)
            self.assertEqual(rate.read(1000, 1.0 + later), expected)


class FormatTests(SynchronousTestCase):
    def test_rates_are_in_bits(self):
        for rate, text in ((0, "0 kbit/s"), (12_500, "100 kbit/s"), (1_200_000, "9.6 Mbit/s"), (5e8, "4.0 Gbit/s")):
            self.assertEqual(format_rate(rate), text)

    def test_short_round_trips_have_a_decimal(self):
        self.assertEqual([format_round_trip(each) for each in (None, 0.42, 41.6)], ["-", "0.4 ms", "42 ms"])
