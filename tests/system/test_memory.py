"""Tests for :mod:`pico.net.process` in processes with a fresh heap."""

from __future__ import annotations

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

_PROGRAM = """
import resource
from pico.net.process import keep_large_buffers

def use_buffers(times):
    for _ in range(times):
        buffers = [bytes(3 * 1024 * 1024) for _ in range(4)]
        del buffers

keep_large_buffers()
use_buffers(2)
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
use_buffers(10)
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""

_FRAGMENTING_PROGRAM = """
from pathlib import Path
from twisted.internet.task import Clock
from pico.net.process import TRIM_INTERVAL, return_free_memory_regularly

def resident_pages():
    return int(Path("/proc/self/statm").read_text().split()[1])

clock = Clock()
return_free_memory_regularly(clock)
for _ in range(2):
    buffers = [b"x" * 65_536 for _ in range(1000)]
    kept = buffers[9::10]
    del buffers
    before = resident_pages()
    clock.advance(TRIM_INTERVAL)
    print(before - resident_pages())
"""


class MemoryTests(SynchronousTestCase):
    def test_freed_buffers_are_reused(self) -> None:
        ended = subprocess.run([sys.executable, "-c", _PROGRAM], capture_output=True, text=True, timeout=60)
        self.assertEqual(ended.stderr, "")
        # With glibc's defaults there would be more than a thousand.
        self.assertLess(int(ended.stdout), 100)

    def test_free_pages_between_live_objects_are_returned_after_each_burst(self) -> None:
        ended = subprocess.run([sys.executable, "-c", _FRAGMENTING_PROGRAM], capture_output=True, text=True, timeout=60)
        self.assertEqual(ended.stderr, "")
        # 900 buffers of 16 pages each were freed.
        self.assertEqual([int(pages) > 10_000 for pages in ended.stdout.split()], [True, True], ended.stdout)
