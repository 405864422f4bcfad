from __future__ import annotations

import threading
from collections.abc import Iterator

from twisted.trial.unittest import SynchronousTestCase

from pico.tools.doctor.finding import (
    CONCURRENCY,
    Check,
    Finding,
    Level,
    as_data,
    fail,
    format_finding,
    ok,
    run_checks,
    summarize,
    warn,
)

FINDINGS = [ok("clock", "2026"), warn("a", "b", "c"), warn("a", "b", "c"), fail("proxy port", "taken", "stop it")]


class RunChecksTests(SynchronousTestCase):
    def test_findings_are_in_the_order_of_the_checks(self) -> None:
        second = threading.Event()

        def slow() -> Iterator[Finding]:
            second.wait(60)
            yield ok("a", "1")
            yield ok("a", "2")

        def fast() -> list[Finding]:
            second.set()
            return [ok("b", "3")]

        begun: list[str] = []
        found = run_checks([Check("a", slow), Check("b", fast)], limit=60, begin=begun.append)
        self.assertEqual([finding.text for finding in found], ["1", "2", "3"])
        self.assertEqual(begun, ["a", "b"])

    def test_check_times_out(self) -> None:
        never = threading.Event()
        self.addCleanup(never.set)
        now = 0.0

        def clock() -> float:
            nonlocal now
            now += 10.0
            return now

        def stuck() -> list[Finding]:
            never.wait(60)
            return []

        (finding,) = run_checks([Check("stuck", stuck)], limit=5, clock=clock)
        self.assertEqual((finding.level, finding.subject, finding.text), (Level.FAIL, "stuck", "no result within 5s"))
        self.assertIn("--timeout", finding.advice)

    def test_number_of_concurrent_checks_is_limited(self) -> None:
        started = 0
        at_first: list[int] = []

        def clock() -> float:
            # Called at the start of each check, and by nothing else before the first result.
            nonlocal started
            started += 1
            return 0.0

        checks = [Check("x", lambda: [ok("x", "y")])] * 100
        found = run_checks(checks, limit=60, begin=lambda subject: at_first.append(started), clock=clock)
        self.assertEqual(len(list(found)), 100)
        self.assertEqual(at_first[0], CONCURRENCY)

    def test_exception_in_a_check_is_raised(self) -> None:
        def broken() -> list[Finding]:
            raise ZeroDivisionError

        self.assertRaises(ZeroDivisionError, list, run_checks([Check("x", broken)], limit=60))


class FormatTests(SynchronousTestCase):
    def test_advice_is_below_the_text(self) -> None:
        indent = " " * 32
        self.assertEqual(
            "\n".join(format_finding(finding, width=0, color=False) for finding in FINDINGS).splitlines(),
            [
                "ok    clock                     2026",
                "warn  a                         b",
                f"{indent}-> c",
                "warn  a                         b",
                f"{indent}-> c",
                "fail  proxy port                taken",
                f"{indent}-> stop it",
            ],
        )

    def test_only_the_level_is_coloured(self) -> None:
        text = format_finding(FINDINGS[0], width=0, color=True)
        self.assertEqual(text, "\x1b[32mok  \x1b[0m  clock                     2026")

    def test_long_texts_are_wrapped_within_their_column(self) -> None:
        finding = fail("service of my-endpoint", "word " * 30, "advice " * 20)
        lines = format_finding(finding, width=80, color=False).splitlines()
        self.assertGreater(len(lines), 5)
        self.assertLessEqual(max(map(len, lines)), 80)
        for line in lines[1:]:
            self.assertTrue(line.startswith(" " * 32), line)
        self.assertEqual(" ".join(lines).count("word"), 30)

    def test_summary_counts_findings_by_level(self) -> None:
        self.assertEqual(summarize(FINDINGS), "1 ok, 2 warnings, 1 failed")
        self.assertEqual(summarize(FINDINGS[:2]), "1 ok, 1 warning")

    def test_data_for_json(self) -> None:
        data = as_data("agent", "x.yaml", FINDINGS)
        self.assertEqual((data["kind"], data["file"], data["healthy"]), ("agent", "x.yaml", False))
        self.assertEqual(data["counts"], {"ok": 1, "warn": 2, "fail": 1})
        findings = data["findings"]
        assert isinstance(findings, list)
        self.assertEqual(findings[3], {"level": "fail", "subject": "proxy port", "text": "taken", "advice": "stop it"})
        self.assertEqual(as_data("server", "", FINDINGS[:3])["healthy"], True)
