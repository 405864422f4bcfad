from __future__ import annotations

import os
import pty
import socket
from collections.abc import Callable
from pathlib import Path

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.base.log.descriptor import Descriptor, open_file
from pico.base.log.outlet import RETRY, Outlet
from pico.errors import ConfigError


class SlowTarget:
    """Takes as many bytes as it is told to.

    :ivar room: bytes that it will take.
    :ivar offered: what it was offered, piece by piece.
    """

    piece = 20

    def __init__(self, room: int = 1_000_000) -> None:
        self.room = room
        self.taken = b""
        self.offered: list[bytes] = []
        self.broken = False
        self.closed = False
        self.waited: list[float] = []
        self.on_wait: Callable[[], None] | None = None

    def write(self, data: bytes) -> int:
        self.offered.append(data)
        assert len(data) <= self.piece
        assert not self.closed
        if self.broken:
            raise OSError("disk full")
        taken = min(self.room, len(data))
        self.room -= taken
        self.taken += data[:taken]
        return taken

    def wait(self, seconds: float) -> bool:
        self.waited.append(seconds)
        if self.on_wait is not None:
            self.on_wait()
        return self.room > 0

    def close(self) -> None:
        self.closed = True


class OutletTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.target = SlowTarget()
        self.outlet = self._outlet(100)

    def _outlet(self, limit: int) -> Outlet:
        return Outlet(
            self.target,
            clock=self.clock,
            limit=limit,
            note=lambda count: f"{count} dropped",
        )

    def test_lines_are_written_together_at_once(self) -> None:
        self.outlet.write(["one", "zoë"])
        self.assertEqual(self.target.offered, ["one\nzoë\n".encode()])
        self.outlet.write(["three"])
        self.assertEqual(self.target.offered[1:], [b"three\n"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_full_target_is_retried_after_a_delay(self) -> None:
        self.target.room = 0
        for _ in range(10):
            self.outlet.write(["one"])
        self.assertEqual(len(self.target.offered), 1)
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.clock.advance(RETRY)
        self.assertEqual(len(self.target.offered), 2)

    def test_whole_lines_are_written_as_far_as_they_fit(self) -> None:
        self.outlet.write(["123456789", "123456789", "12345", "x" * 30, "y"])
        self.assertEqual(
            self.target.offered,
            [b"123456789\n123456789\n", b"12345\n", b"x" * 20, b"x" * 10 + b"\ny\n"],
        )

    def test_rest_is_written_with_later_lines(self) -> None:
        self.target.room = 5
        self.outlet.write(["one", "two"])
        self.assertEqual(self.target.taken, b"one\nt")
        self.clock.advance(RETRY / 2)
        self.assertEqual(len(self.target.offered), 1)
        self.target.room = 1
        self.clock.advance(RETRY)
        self.assertEqual(self.target.taken, b"one\ntw")
        self.target.room = 100
        self.outlet.write(["three"])
        self.clock.advance(RETRY)
        self.assertEqual(self.target.taken, b"one\ntwo\nthree\n")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_lines_beyond_the_limit_are_dropped_and_reported(self) -> None:
        self.target.room = 0
        for number in range(100):
            self.outlet.write([f"line {number:04}"])
        self.assertEqual(self.outlet.dropped, 90)
        self.target.room = 40
        self.clock.advance(RETRY)
        self.outlet.write(["too early"])
        self.assertEqual(self.outlet.dropped, 91)
        self.target.room = 20
        self.clock.advance(RETRY)
        self.outlet.write(["in time"])
        self.target.room = 1000
        self.clock.advance(RETRY)
        lines = self.target.taken.decode().splitlines()
        self.assertEqual(lines, [*(f"line {number:04}" for number in range(10)), "91 dropped", "in time"])

    def test_dropped_lines_are_reported_without_a_further_line(self) -> None:
        self.target.room = 0
        for number in range(11):
            self.outlet.write([f"line {number:04}"])
        self.target.room = 1000
        self.clock.advance(RETRY)
        self.assertTrue(self.target.taken.endswith(b"line 0009\n1 dropped\n"))
        self.assertEqual(self.outlet.dropped, 0)

    def test_broken_target_is_retried(self) -> None:
        self.target.broken = True
        self.outlet.write(["one"])
        self.target.broken = False
        self.clock.advance(RETRY)
        self.assertEqual(self.target.taken, b"one\n")

    def test_broken_target_and_dropped_lines_are_visible(self) -> None:
        self.target.broken = True
        for _ in range(3):
            self.outlet.write(["x" * 49])
        self.assertTrue(self.outlet.broken)
        self.target.broken = False
        self.clock.advance(RETRY)
        self.assertFalse(self.outlet.broken)
        self.assertEqual((self.outlet.dropped, self.outlet.total_dropped), (0, 1))

    def test_new_target_receives_what_the_old_one_did_not_accept(self) -> None:
        old = self.target
        old.room = 4
        self.outlet.write(["one", "two"])
        self.target = SlowTarget()
        self.outlet.replace(self.target)
        self.outlet.write(["three"])
        self.assertEqual((old.taken, old.closed), (b"one\n", True))
        self.assertEqual(self.target.taken, b"two\nthree\n")

    def test_close_waits_for_a_slow_reader(self) -> None:
        self.target.room = 4
        self.outlet.write(["one", "two"])
        self.target.on_wait = lambda: setattr(self.target, "room", 100)
        self.outlet.close()
        self.assertEqual(self.target.taken, b"one\ntwo\n")
        self.outlet.write(["late"])
        self.assertEqual(self.target.taken, b"one\ntwo\nlate\n")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_close_gives_up_on_a_reader_that_is_stuck_or_gone(self) -> None:
        self.target.room = 0
        self.outlet.write(["one"])
        self.outlet.close(0.5)
        self.assertEqual(len(self.target.waited), 1)
        self.assertLessEqual(self.target.waited[0], 0.5)
        self.target.broken = True
        self.outlet.close()
        self.assertEqual(len(self.target.waited), 1)


class DescriptorTests(SynchronousTestCase):
    def _fill(self, target: Descriptor) -> int:
        total = 0
        for _ in range(100_000):
            taken = target.write(b"x" * target.piece)
            if not taken:
                return total
            total += taken
        raise AssertionError("it never filled up")

    def _check(self, writing: int, reading: int) -> None:
        blocking = os.get_blocking(writing)
        target = Descriptor(writing, owned=False)
        self.addCleanup(target.close)
        self.assertGreater(self._fill(target), 0)
        # The kernel carries what a terminal has taken on to its reader's side when it finds the time.
        while target.wait(0.1):
            self._fill(target)
        # Others who hold the descriptor find it as it was.
        self.assertEqual(os.get_blocking(writing), blocking)
        while os.read(reading, 65_536) and not target.wait(0):
            pass
        self.assertTrue(target.wait(0))
        self.assertGreater(target.write(b"again\n"), 0)

    def test_pipe_never_blocks(self) -> None:
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        self.addCleanup(os.close, writing)
        self._check(writing, reading)

    def test_terminal_never_blocks(self) -> None:
        reading, writing = pty.openpty()
        self.addCleanup(os.close, reading)
        self.addCleanup(os.close, writing)
        self._check(writing, reading)

    def test_terminal_of_another_user_never_blocks(self) -> None:
        def refuse(*arguments: object) -> int:
            raise PermissionError

        self.patch(os, "open", refuse)
        self.test_terminal_never_blocks()

    def test_socket_never_blocks(self) -> None:
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        self._check(ours.fileno(), theirs.fileno())

    def test_missing_reader_is_an_error_not_a_signal(self) -> None:
        reading, writing = os.pipe()
        self.addCleanup(os.close, writing)
        os.close(reading)
        target = Descriptor(writing, owned=False)
        with self.assertRaises(OSError):
            target.write(b"x\n")
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        theirs.close()
        target = Descriptor(ours.fileno(), owned=False)
        self.addCleanup(target.close)
        with self.assertRaises(OSError):
            target.write(b"x\n")

    def test_only_owned_descriptor_is_closed(self) -> None:
        reading, writing = os.pipe()
        self.addCleanup(os.close, reading)
        Descriptor(writing, owned=False).close()
        os.fstat(writing)
        Descriptor(writing, owned=True).close()
        with self.assertRaises(OSError):
            os.fstat(writing)


class OpenFileTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = Path(self.mktemp())
        self.directory.mkdir()
        self.path = self.directory / "log"

    def test_new_file_is_private(self) -> None:
        target = open_file(str(self.path))
        target.write(b"a\n")
        target.close()
        self.assertEqual(self.path.read_bytes(), b"a\n")
        self.assertEqual(self.path.stat().st_mode & 0o137, 0)

    def test_existing_file_is_appended_to(self) -> None:
        self.path.write_bytes(b"a\n")
        target = open_file(str(self.path))
        target.write(b"b\n")
        with self.path.open("ab") as other:
            other.write(b"c\n")
        target.write(b"d\n")
        target.close()
        self.assertEqual(self.path.read_bytes(), b"a\nb\nc\nd\n")

    def test_terminal_is_written_to(self) -> None:
        reading, writing = pty.openpty()
        self.addCleanup(os.close, reading)
        self.addCleanup(os.close, writing)
        name = os.ttyname(writing)
        target = open_file(name)
        self.assertEqual(target.write(b"one"), 3)
        self.assertEqual(os.read(reading, 100), b"one")
        target.close()
        open_files = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]
        self.assertEqual(open_files.count(name), 1)

    def test_unusable_path_is_an_error(self) -> None:
        os.mkfifo(self.directory / "fifo")
        for path, reason in (
            (self.directory, "is a directory"),
            (self.directory / "no" / "log", "no such file or directory"),
            (self.directory / "fifo", "it is a socket, or a pipe without a reader"),
        ):
            with self.assertRaises(ConfigError) as caught:
                open_file(str(path))
            self.assertEqual(str(caught.exception), f"log.path: cannot open {path}: {reason}")
