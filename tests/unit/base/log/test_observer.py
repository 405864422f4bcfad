from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.task import Clock
from twisted.logger import ILogObserver, LogEvent, Logger, LogLevel
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from pico.base.log.observer import (
    FAMILY,
    GATHER,
    LEVELS,
    MANY,
    RECORD,
    WINDOW,
    Form,
    LogWriter,
    RepeatLimiter,
    Threshold,
    message_of,
    subsystem_of,
)


class ThresholdTests(SynchronousTestCase):
    def _passing(self, threshold: Threshold, subsystem: str) -> list[str]:
        return [level for level in LEVELS if threshold.passes(level, subsystem)]

    def test_level_and_higher_ones_pass(self) -> None:
        for number, level in enumerate(LEVELS):
            self.assertEqual(self._passing(Threshold(level), "proxy"), list(LEVELS[number:]))

    def test_named_subsystem_passes_completely(self) -> None:
        threshold = Threshold("error", ["proxy"])
        self.assertEqual(self._passing(threshold, "proxy"), list(LEVELS))
        self.assertEqual(self._passing(threshold, "proxy.access"), ["error", "critical"])

    def test_events_of_twisted_must_be_warnings_unless_named(self) -> None:
        for subsystem in ("twisted.internet.protocol", "-", "log_legacy"):
            self.assertEqual(self._passing(Threshold("debug"), subsystem), ["warn", "error", "critical"])
            self.assertEqual(self._passing(Threshold("error"), subsystem), ["error", "critical"])
        self.assertTrue(Threshold("info", ["log_legacy"]).passes("debug", "log_legacy"))

    def test_unknown_level_counts_as_info(self) -> None:
        self.assertTrue(Threshold("info").passes("notice", "x"))
        self.assertFalse(Threshold("warn").passes("notice", "x"))


class SubsystemTests(SynchronousTestCase):
    def test_subsystem_is_the_loggers_name_or_the_package_of_its_class(self) -> None:
        for namespace, subsystem in (
            ("proxy.access", "proxy.access"),
            ("pico.tunnel.session.TunnelSession", "tunnel"),
            ("pico.log", "log"),
            ("pico", "pico"),
            ("picolo.a.b", "picolo.a.b"),
            ("twisted.internet.protocol.Factory", "twisted.internet.protocol.Factory"),
            ("", "-"),
            (None, "-"),
        ):
            self.assertEqual(subsystem_of(namespace), subsystem)


class PlainForm:
    def line(self, event: LogEvent, level: str, subsystem: str) -> str:
        return f"{level} {subsystem}: {message_of(event)}"


class BrokenForm:
    def line(self, event: LogEvent, level: str, subsystem: str) -> str:
        raise ValueError("secret")


class Ended:
    def __init__(self, text: str) -> None:
        self.text = text

    def __str__(self) -> str:
        return self.text


class LogWriterTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.batches: list[list[str]] = []

    def _writer(
        self,
        level: str = "debug",
        subsystems: tuple[str, ...] = (),
        repeat_limit: int = 0,
        form: Form | None = None,
    ) -> LogWriter:
        writer = LogWriter(
            self._wrote,
            form or PlainForm(),
            threshold=Threshold(level, subsystems),
            clock=self.clock,
            at_turn_end=lambda call: self.clock.callLater(0, call),
            repeat_limit=repeat_limit,
        )
        verifyObject(ILogObserver, writer)
        return writer

    def _wrote(self, lines: Sequence[str]) -> None:
        self.batches.append(list(lines))

    @property
    def lines(self) -> list[str]:
        self.clock.advance(GATHER)
        return [line for batch in self.batches for line in batch]

    def test_events_below_the_threshold_are_omitted(self) -> None:
        for level, subsystems, expected in (
            ("debug", (), ["debug p: a", "info p: b", "error p: c"]),
            ("info", (), ["info p: b", "error p: c"]),
            ("error", (), ["error p: c"]),
            ("error", ("p",), ["debug p: a", "info p: b", "error p: c"]),
        ):
            self.batches.clear()
            log = Logger(namespace="p", observer=self._writer(level, subsystems))
            log.debug("a")
            log.info("b")
            log.error("c")
            self.assertEqual(self.lines, expected)

    def test_threshold_and_repeat_limit_can_change(self) -> None:
        writer = self._writer("info", repeat_limit=1)
        log = Logger(namespace="p", observer=writer)
        for _ in range(3):
            log.info("a")
        writer.configure(Threshold("debug"), 0)
        log.debug("b")
        for _ in range(2):
            log.info("a")
        writer.close()
        self.assertEqual(
            self.lines,
            ["info p: a", "info p: a ... repeated 2 times in the last 10 s", "debug p: b", "info p: a", "info p: a"],
        )

    def test_lines_are_written_in_batches(self) -> None:
        log = Logger(namespace="p", observer=self._writer())
        log.info("a")
        self.clock.advance(GATHER / 2)
        log.info("b")
        self.assertEqual(self.batches, [])
        self.clock.advance(GATHER / 2)
        self.assertEqual(self.batches, [["info p: a", "info p: b"]])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_warnings_and_earlier_lines_are_written_at_the_end_of_the_turn(self) -> None:
        log = Logger(namespace="p", observer=self._writer())
        for say in (log.warn, log.error, log.critical):
            log.debug("a")
            say("b")
            say("c")
            log.info("d")
            self.assertEqual(self.batches, [])
            self.clock.advance(0)
            self.assertEqual([[line[-1] for line in batch] for batch in self.batches], [["a", "b", "c", "d"]])
            self.assertEqual(self.clock.getDelayedCalls(), [])
            self.batches.clear()

    def test_many_lines_are_written_at_the_end_of_the_turn(self) -> None:
        log = Logger(namespace="p", observer=self._writer())
        for _ in range(MANY - 1):
            log.info("a")
        self.clock.advance(0)
        self.assertEqual(self.batches, [])
        log.info("a")
        self.clock.advance(0)
        self.assertEqual([len(batch) for batch in self.batches], [MANY])

    def test_only_requests_are_formatted_when_they_are_written(self) -> None:
        ended = Ended("before")
        log = Logger(namespace="p", observer=self._writer())
        log.emit(LogLevel.info, "{log_record}", **{RECORD: ended})
        log.info("{ended}", ended=ended)
        ended.text = "after"
        self.assertEqual(self.lines, ["info p: after", "info p: before"])

    def test_event_that_cannot_be_formatted_is_reported_without_its_content(self) -> None:
        writer = self._writer(form=BrokenForm())
        Logger(namespace="p", observer=writer).info("x")
        self.assertEqual(self.lines, ["cannot format an event of p: ValueError"])

    def test_event_without_fields_is_treated_as_foreign(self) -> None:
        self._writer()({})
        self.assertEqual(self.lines, [])
        self._writer(subsystems=("-",))({})
        self.assertEqual(self.lines, ["info -: "])

    def test_repeated_messages_of_an_endpoint_are_counted(self) -> None:
        log = Logger(namespace="p", observer=self._writer(repeat_limit=2))
        for number in range(1003):
            log.warn("{endpoint}: down ({number})", endpoint="a", number=number)
        log.warn("{endpoint}: down", endpoint="b")
        log.warn("other", endpoint="a")
        expected = ["warn p: a: down (0)", "warn p: a: down (1)", "warn p: b: down", "warn p: other"]
        self.assertEqual(self.lines, expected)
        self.clock.advance(WINDOW)
        self.assertEqual(self.lines[4:], ["warn p: a: down (2) ... repeated 1,001 times in the last 10 s"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_repeated_messages_without_an_endpoint_are_counted_by_client(self) -> None:
        log = Logger(namespace="p", observer=self._writer(repeat_limit=1))
        for client in ("a", "b", "a"):
            log.info("refused {client}", client=client)
        self.clock.advance(WINDOW)
        told = "info p: refused a ... repeated 1 times in the last 10 s"
        self.assertEqual(self.lines, ["info p: refused a", "info p: refused b", told])

    def test_continuous_repetition_gives_one_count_per_window(self) -> None:
        log = Logger(namespace="p", observer=self._writer(repeat_limit=1))
        for _ in range(200):
            log.warn("down")
            self.clock.advance(0.125)
            self.assertLessEqual(len(self.clock.getDelayedCalls()), 1)
        told = "warn p: down ... repeated {} times in the last 10 s"
        self.assertEqual(self.lines[:4], ["warn p: down", told.format(79), "warn p: down", told.format(79)])
        self.assertLessEqual(len(self.lines), 6)

    def test_messages_about_many_endpoints_are_limited_together(self) -> None:
        log = Logger(namespace="p", observer=self._writer(repeat_limit=3))
        for number in range(1000):
            log.info("{endpoint}: lost", endpoint=str(number))
        self.assertEqual(len(self.lines), 3 * FAMILY)

    def test_events_can_name_their_cause_or_be_written_always(self) -> None:
        log = Logger(namespace="p", observer=self._writer(repeat_limit=1))
        for endpoint in "abc":
            log.info("{endpoint} refused", endpoint=endpoint, log_repeat_key="client")
            log.info("changed", log_always=True)
        self.assertEqual(self.lines, ["info p: a refused", *["info p: changed"] * 3])

    def test_requests_and_debug_messages_are_never_limited(self) -> None:
        log = Logger(namespace="p", observer=self._writer(repeat_limit=1))
        for _ in range(5):
            log.debug("tick")
            log.emit(LogLevel.warn, "{log_record}", **{RECORD: "request"})
        self.assertEqual(len(self.lines), 10)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_close_reports_counts_and_leaves_no_timer(self) -> None:
        writer = self._writer(repeat_limit=1)
        log = Logger(namespace="p", observer=writer)
        for _ in range(3):
            log.warn("down")
        writer.close()
        log.info("late")
        self.assertEqual(self.batches[1:], [["info p: late"]])
        self.assertEqual(self.lines[1:2], ["warn p: down ... repeated 2 times in the last 10 s"])
        self.assertEqual(self.clock.getDelayedCalls(), [])


class RepeatLimiterTests(SynchronousTestCase):
    def admit(self, limiter: RepeatLimiter, family: str, key: str, number: int, now: float = 0.0) -> bool:
        return limiter.admit(family, key, {"n": number}, now)

    def held(self, limiter: RepeatLimiter, now: float) -> list[tuple[int, int]]:
        return [(event["n"], count) for event, count in limiter.handle_timer(now)]

    def test_messages_beyond_the_limit_are_counted_until_the_window_ends(self) -> None:
        limiter = RepeatLimiter(3)
        passed = [self.admit(limiter, "f", "k", n, 100.0 + n) for n in range(5)]
        self.assertEqual(passed, [True, True, True, False, False])
        self.assertEqual(limiter.next_deadline(), 100.0 + WINDOW)
        self.assertEqual(self.held(limiter, 100.0 + WINDOW - 0.001), [])
        self.assertEqual(self.held(limiter, 100.0 + WINDOW), [(3, 2)])
        self.assertIsNone(limiter.next_deadline())

    def test_each_window_starts_anew(self) -> None:
        limiter = RepeatLimiter(1)
        for window in range(3):
            self.assertEqual(len(self.held(limiter, window * WINDOW)), min(window, 1))
            passed = [self.admit(limiter, "f", "k", n, window * WINDOW) for n in range(3)]
            self.assertEqual(passed, [True, False, False])

    def test_keys_and_families_are_counted_separately(self) -> None:
        limiter = RepeatLimiter(1)
        for number, (family, key) in enumerate((("f", "k"), ("f", "l"), ("g", "k"))):
            self.assertTrue(self.admit(limiter, family, key, -1))
            self.assertFalse(self.admit(limiter, family, key, number))
        self.assertEqual(self.held(limiter, WINDOW), [(0, 1), (1, 1), (2, 1)])

    def test_keys_of_a_family_are_limited_together(self) -> None:
        limiter = RepeatLimiter(2)
        passed = [self.admit(limiter, "f", f"k{n}", n) for n in range(1000)]
        self.assertEqual(passed.count(True), 2 * FAMILY)
        self.assertTrue(self.admit(limiter, "g", "k0", 0))
        self.assertEqual(self.held(limiter, WINDOW), [(2 * FAMILY, 1000 - 2 * FAMILY)])

    def test_flood_of_keys_leaves_room_for_other_families(self) -> None:
        limiter = RepeatLimiter(1, size=2 * FAMILY)
        for number in range(1000):
            self.admit(limiter, "f", f"k{number}", number)
        passed = [self.admit(limiter, "g", f"k{number}", number) for number in range(5)]
        self.assertEqual(passed, [True] * 5)
        self.assertEqual([self.admit(limiter, "h", "k", number) for number in range(2)], [True, False])

    def test_table_is_bounded(self) -> None:
        limiter = RepeatLimiter(1, size=10)
        passed = [self.admit(limiter, f"f{n}", f"k{n}", n) for n in range(1000)]
        self.assertEqual(len(limiter), 10 + 1)
        self.assertEqual(passed.count(True), 5 + FAMILY)
        self.assertEqual(sum(count for _, count in self.held(limiter, WINDOW)), 1000 - passed.count(True))
        self.assertEqual(len(limiter), 0)

    def test_windows_of_keys_may_overlap(self) -> None:
        limiter = RepeatLimiter(1)
        for number, now in enumerate((0.0, 4.0)):
            self.admit(limiter, str(number), "k", -1, now)
            self.admit(limiter, str(number), "k", number, now)
        self.assertEqual(self.held(limiter, WINDOW), [(0, 1)])
        self.assertEqual(limiter.next_deadline(), 4.0 + WINDOW)
        self.assertEqual(self.held(limiter, 4.0 + WINDOW), [(1, 1)])
