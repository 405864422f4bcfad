from __future__ import annotations

import json
import logging
import os
import warnings
from pathlib import Path

from twisted.internet.task import Clock
from twisted.logger import Logger, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from pico.base.log.observer import GATHER
from pico.base.log.start import Log, LogSettings, StandardHandler, is_journal, make_log, publish_standard_logging
from pico.errors import ConfigError
from tests.log_events import LogEvents, keep_log_events


class LogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.path = Path(self.mktemp())

    def _log(self, as_json: bool = False, max_buffered: int = 100_000) -> tuple[Log, Logger]:
        settings = LogSettings(
            path=str(self.path), as_json=as_json, color=True, max_buffered=max_buffered, repeat_limit=0
        )
        log = Log(settings, clock=self.clock, at_turn_end=lambda call: self.clock.callLater(0, call), journal=True)
        self.addCleanup(log.close)
        return log, Logger(namespace="p", observer=log.observer)

    def test_file_has_no_colours_or_priorities(self) -> None:
        _, logger = self._log()
        logger.warn("one")
        logger.debug("too quiet")
        self.assertEqual(self.path.read_text(), "")
        self.clock.advance(GATHER)
        self.assertRegex(self.path.read_text(), r"\A\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} warn  p:            one\n\Z")

    def test_level_can_be_changed(self) -> None:
        log, logger = self._log()
        for level, written in (("error", 0), ("debug", 1), ("info", 1)):
            log.configure(level, (), 0)
            logger.debug("one")
            log.flush()
            self.assertEqual(self.path.read_text().count("\n"), written, level)

    def test_json_is_written(self) -> None:
        log, logger = self._log(as_json=True)
        logger.info("one")
        log.flush()
        self.assertEqual(json.loads(self.path.read_text())["message"], "one")

    def test_no_line_is_lost_when_the_file_is_reopened(self) -> None:
        log, logger = self._log()
        moved = self.path.with_suffix(".1")
        for number in range(10):
            logger.info("{number}", number=number)
            if number == 3:
                self.clock.advance(GATHER)
                self.path.rename(moved)
            if number == 6:
                log.reopen()
        log.close()
        lines = [path.read_text().splitlines() for path in (moved, self.path)]
        self.assertEqual([len(each) for each in lines], [7, 3])
        self.assertEqual([line[-1] for each in lines for line in each], list("0123456789"))

    def test_old_file_is_kept_if_reopening_fails(self) -> None:
        log, _ = self._log()
        globalLogPublisher.addObserver(log.observer)
        self.addCleanup(globalLogPublisher.removeObserver, log.observer)
        moved = self.path.with_suffix(".1")
        self.path.rename(moved)
        self.path.mkdir()
        log.reopen()
        log.flush()
        self.assertIn(f"cannot open {self.path}: is a directory; continuing with the old file", moved.read_text())

    def test_dropped_lines_are_reported_in_the_same_format(self) -> None:
        log, logger = self._log(as_json=True, max_buffered=1000)
        for _ in range(100):
            logger.info("x" * 100)
        log.close()
        last = json.loads(self.path.read_text().splitlines()[-1])
        self.assertEqual((last["level"], last["subsystem"], last["dropped"] > 90), ("warn", "log", True))

    def test_file_that_cannot_be_opened_is_an_error(self) -> None:
        self.path.mkdir()
        with self.assertRaisesRegex(ConfigError, "^log.path: cannot open .*: is a directory$"):
            self._log()


class StandardErrorTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.path = Path(self.mktemp())
        saved = os.dup(2)
        self.addCleanup(os.close, saved)
        self.addCleanup(os.dup2, saved, 2)
        with self.path.open("wb") as file:
            os.dup2(file.fileno(), 2)

    def test_journal_gets_priorities_and_remains_when_files_are_reopened(self) -> None:
        clock = Clock()
        events = keep_log_events(self)
        status = self.path.stat()
        for stream, line in (("", r"\d{4}-.* warn  p: +one\n"), (f"{status.st_dev}:{status.st_ino}", r"<4>p: +one\n")):
            log = make_log(
                LogSettings(),
                clock=clock,
                at_turn_end=lambda call: clock.callLater(0, call),
                environment={"JOURNAL_STREAM": stream},
            )
            log.reopen()
            Logger(namespace="p", observer=log.observer).warn("one")
            log.close()
            self.assertRegex(self.path.read_text(), rf"\A{line}\Z")
            os.truncate(self.path, 0)
            os.lseek(2, 0, os.SEEK_SET)
        self.assertEqual(events.messages("main"), [])


class JournalTests(SynchronousTestCase):
    def test_journal_is_recognized_by_device_and_inode(self) -> None:
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        self.addCleanup(os.close, writing)
        status = os.fstat(writing)
        for stream, expected in (
            (f"{status.st_dev}:{status.st_ino}", True),
            (f"{status.st_dev}:{status.st_ino + 1}", False),
            ("", False),
            ("nonsense", False),
        ):
            self.assertEqual(is_journal(stream, writing), expected, stream)


class StandardHandlerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.log = LogEvents()
        self.logger = logging.Logger("library")
        self.logger.addHandler(StandardHandler(self.log))

    def test_warnings_and_errors_become_events(self) -> None:
        for say in (self.logger.debug, self.logger.info, self.logger.warning, self.logger.error, self.logger.critical):
            say("%s and {braces}", "arguments")
        said = "arguments and {braces}"
        self.assertEqual(self.log.messages("library"), [f"warn: {said}", f"error: {said}", f"critical: {said}"])

    def test_every_library_is_heard(self) -> None:
        self.patch(logging.getLogger(), "handlers", [])
        self.addCleanup(logging.captureWarnings, False)
        publish_standard_logging(self.log)
        logging.getLogger("library").warning("one")
        warnings.warn("two", stacklevel=1)
        self.assertEqual(self.log.messages("library"), ["warn: one"])
        (told,) = self.log.messages("py.warnings")
        self.assertIn("UserWarning: two", told)

    def test_exception_keeps_its_traceback(self) -> None:
        try:
            raise KeyError("k")
        except KeyError:
            self.logger.exception("broken")
        self.assertIn("KeyError", self.log.events[0]["log_failure"].getTraceback())

    def test_message_with_wrong_arguments_is_reported(self) -> None:
        self.logger.warning("%d", "x")
        self.assertEqual(self.log.messages("library"), ["warn: cannot format '%d'"])
