from __future__ import annotations

import signal

from twisted.python.usage import UsageError
from twisted.trial.reporter import TestResult
from twisted.trial.runner import TestSuite
from twisted.trial.unittest import SynchronousTestCase

from tests.trial import Options, incomplete, interrupt_handler


class _Example(SynchronousTestCase):
    def passing(self) -> None:
        pass

    def skipped(self) -> None:
        self.skipTest("not supported")


def _result(*names: str) -> TestResult:
    result = TestResult()
    for name in names:
        _Example(name).run(result)
    return result


class IncompleteTests(SynchronousTestCase):
    def test_run_without_skips_is_complete(self) -> None:
        self.assertEqual(incomplete(_result("passing"), no_skips=True), "")

    def test_skipped_tests_are_named(self) -> None:
        result = _result("passing", "skipped")
        self.assertEqual(incomplete(result, no_skips=False), "")
        self.assertEqual(
            incomplete(result, no_skips=True),
            "skipped: tests.repository.test_trial._Example.skipped",
        )

    def test_module_without_tests_fails(self) -> None:
        self.assertEqual(incomplete(_result(), no_skips=False), "no tests found")


class InterruptTests(SynchronousTestCase):
    def test_interrupt_ends_the_run(self) -> None:
        result = TestResult()
        interrupted = interrupt_handler(result)

        class Interrupted(SynchronousTestCase):
            def test_interrupted(self) -> None:
                interrupted(signal.SIGINT, None)

            def test_not_run(self) -> None:
                pass

        TestSuite([Interrupted("test_interrupted"), Interrupted("test_not_run")]).run(result)
        self.assertEqual((result.testsRun, len(result.errors)), (1, 1))


class OptionsTests(SynchronousTestCase):
    def test_own_option_is_accepted_with_those_of_trial(self) -> None:
        options = Options()
        options.parseOptions(["--no-skips", "--random=7", "--jobs=2", "tests.some"])
        self.assertEqual(
            [options[name] for name in ("no-skips", "random", "jobs", "tests")], [True, 7, 2, ["tests.some"]]
        )
        default = Options()
        default.parseOptions([])
        self.assertFalse(default["no-skips"])

    def test_unknown_option_is_rejected(self) -> None:
        self.assertRaises(UsageError, Options().parseOptions, ["--no-sleep"])
