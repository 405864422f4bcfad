from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.tools.bench.figures import Load, make_table, parse_h2load, parse_redis_benchmark, parse_wrk, ratios, show

WRK = """\
Running 2s test @ http://127.0.0.1:9001/
  1 threads and 50 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.52ms    2.01ms  35.27ms   93.90%
    Req/Sec    38.53k     5.01k   48.83k    70.00%
  Latency Distribution
     50%  985.00us
     75%    1.55ms
     90%    2.97ms
     99%   10.07ms
  76938 requests in 2.01s, 13.28MB read
Requests/sec:  38317.29
Transfer/sec:      6.61MB
"""


class WrkTests(SynchronousTestCase):
    def test_figures_are_read(self) -> None:
        self.assertEqual(parse_wrk(WRK), Load(requests=76938, rate=38317.29, p50=985, p99=10070))

    def test_latencies_of_a_busy_machine_are_read(self) -> None:
        # wrk writes a space after seconds.
        self.assertEqual(parse_wrk(WRK.replace("10.07ms", "1.36s ")).p99, 1.36e6)

    def test_failed_requests_are_an_error(self) -> None:
        for line in ("  Non-2xx or 3xx responses: 3\n", "  Socket errors: connect 0, read 1, write 0, timeout 0\n"):
            error = self.assertRaises(ValueError, parse_wrk, WRK.replace("Requests/sec", f"{line}Requests/sec"))
            self.assertIn(line, str(error))
        self.assertRaises(ValueError, parse_wrk, "unable to connect to 127.0.0.1:9001 Connection refused\n")


H2LOAD = """\
Application protocol: h2

finished in 2.00s, 896.00 req/s, 179.47KB/s
requests: 1792 total, 1842 started, 1792 done, 1792 succeeded, 0 failed, 0 errored, 0 timeout
status codes: 1792 2xx, 0 3xx, 0 4xx, 0 5xx
"""


class H2loadTests(SynchronousTestCase):
    def test_figures_are_read(self) -> None:
        self.assertEqual(parse_h2load(H2LOAD), (1792, 896.0))

    def test_failed_requests_and_other_protocols_are_an_error(self) -> None:
        for good, bad in (("1792 succeeded", "1791 succeeded"), ("col: h2", "col: http/1.1"), ("finished", "")):
            self.assertRaises(ValueError, parse_h2load, H2LOAD.replace(good, bad))


REDIS_BENCHMARK = """\
"test","rps","avg_latency_ms","min_latency_ms","p50_latency_ms","p95_latency_ms","p99_latency_ms","max_latency_ms"
"GET","24875.62","0.054","0.032","0.047","0.095","0.135","0.287"
"""


class RedisBenchmarkTests(SynchronousTestCase):
    def test_rate_is_read(self) -> None:
        self.assertEqual(parse_redis_benchmark(REDIS_BENCHMARK), 24875.62)

    def test_missing_rate_is_an_error(self) -> None:
        self.assertRaises(ValueError, parse_redis_benchmark, REDIS_BENCHMARK.partition('"GET"')[0])


class TableTests(SynchronousTestCase):
    SAMPLES = {
        "requests/s": {
            "nginx": [1000.0, 2000.0, 4000.0],
            "Pico": [500.0, 1500.0, 2000.0],
            "base": [500.0, 1000.0, 4000.0],
        },
        "memory, KiB": {"Pico": [7.911]},
        "of others": {"nginx": [1.0]},
    }

    def test_ratios_are_of_the_same_round(self) -> None:
        self.assertEqual(ratios([500.0, 1500.0], [1000.0, 2000.0]), [0.5, 0.75])
        self.assertRaises(ValueError, ratios, [1.0], [1.0, 2.0])

    def test_median_and_range_are_shown(self) -> None:
        for samples, text in (
            ([1234.5], "1,234"),
            ([0.434], "0.43"),
            ([3.0, 1.0, 2.0], "2.00 (1.00…3.00)"),
            ([99.0, 101.0, 12345.6], "101 (99…12,346)"),
            ([-2.6, 0.2, 3.9], "0.20 (-2.60…3.90)"),
        ):
            self.assertEqual(show(samples), text)

    def test_one_column_is_compared_with_others(self) -> None:
        self.assertEqual(
            make_table(self.SAMPLES, {"Pico": ["nginx"]}).splitlines(),
            [
                "|             | nginx |  Pico |          ÷ nginx |",
                "| ----------- | ----: | ----: | ---------------: |",
                "| requests/s  | 2,000 | 1,500 | 0.50 (0.50…0.75) |",
                "| memory, KiB |       |  7.91 |                  |",
            ],
        )
        head, _, row, _ = make_table(self.SAMPLES, {"Pico": ["nginx", "base"]}).splitlines()
        self.assertEqual(
            [cell.strip() for cell in head.split("|")][2:-1], ["nginx", "base", "Pico", "÷ nginx", "÷ base"]
        )
        self.assertTrue(row.endswith("| 1.00 (0.50…1.50) |"), row)
