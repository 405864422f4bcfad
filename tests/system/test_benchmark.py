"""Tests for `pico bench nginx` and the driver of `make bench`."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from tests.executables import tool
from tests.system.case import SystemTestCase, run


class BenchmarkTests(SystemTestCase):
    def test_a_build_is_measured_beside_nginx(self) -> None:
        tool("wrk"), tool("nginx", "nginx-light")
        results = self.testbed.directory / "results.json"
        build = f"this={Path(sys.executable).with_name('pico')}"
        options = ["--quick", "--only", "tls", "tunnels", f"--results={results}"]
        ended = run([sys.executable, "-m", "dev.benchmark", build, *options], timeout=300)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertIn("÷ nginx → nginx", ended.stdout)
        samples = json.loads(results.read_text())["samples"]
        self.assertEqual(set(samples["TLS: 8 MiB up, 8 at once, GB/s"]), {"nginx → nginx", "Pico, this"})
        self.assertEqual(set(samples["TLS: resumed connections per second"]), {"nginx → nginx", "Pico, this"})
        self.assertEqual(set(samples["from start to ready, s"]), {"Pico, this"})

    def test_command_runs_all_stages_and_writes_its_files(self):
        tool("wrk"), tool("nginx", "nginx-light")
        results, page = (self.testbed.directory / "new" / name for name in ("results.json", "page.md"))
        options = ["--quick", f"--output={results}", f"--docs={page}"]
        ended = run([sys.executable, "-m", "pico", "bench", "nginx", *options], timeout=600)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertIn(ended.stdout, page.read_text())
        samples = json.loads(results.read_text())["samples"]
        for figure in (
            "requests/s, 50 connections",
            "8 MiB up, 8 at once, GB/s",
            "two nodes: requests/s, 1 connection",
        ):
            self.assertEqual(set(samples[figure]), {"nginx → nginx", "Pico"})
        self.assertLessEqual({"cost of metrics, %", "from start to ready, s"}, set(samples))
        self.assertGreater(samples["gossip, 10 simulated nodes, 1,000 changes/s: delay p99, ms"]["Pico"][0], 0)

    def test_slow_lines_are_measured_beside_a_direct_connection(self):
        results = self.testbed.directory / "results.json"
        build = f"this={Path(sys.executable).with_name('pico')}"
        options = ["--quick", "--only", "lines", f"--results={results}"]
        ended = run([sys.executable, "-m", "dev.benchmark", build, *options], timeout=600)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        samples = json.loads(results.read_text())["samples"]
        self.assertEqual(set(samples["home: one upload, Mbit/s"]), {"no tunnel", "Pico, this"})
        self.assertEqual(set(samples["lossy: page, s"]), {"no tunnel", "Pico, this", "Pico, this, without BBR"})

    def test_reconnecting_fleet_is_measured(self):
        results = self.testbed.directory / "results.json"
        build = f"this={Path(sys.executable).with_name('pico')}"
        options = ["--quick", "--only", "fleet", f"--results={results}"]
        ended = run([sys.executable, "-m", "dev.benchmark", build, *options], timeout=600)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        samples = json.loads(results.read_text())["samples"]
        overload = "3,000 agents, 2,000 descriptors"
        self.assertGreater(samples[f"{overload}: tunnels"]["Pico, this"][0], 800)
        for figure in (
            "one node: failed attempts to connect",
            "a node is killed: failed requests",
            f"{overload}: failed requests",
            "300 joined agents: a node is killed, and its agents move: failed requests",
        ):
            self.assertEqual(samples[figure], {"Pico, this": [0]})
