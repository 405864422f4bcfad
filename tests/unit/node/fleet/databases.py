"""The databases on which a fleet in memory can run, and a way to make their transactions take simulated time."""

from __future__ import annotations

import queue
import random
import sqlite3
import sys
import threading
from contextlib import closing
from functools import partial
from weakref import WeakSet

from twisted.internet.interfaces import IReactorFromThreads
from zope.interface import implementer

from pico.config.fleet import DatabaseAddress
from pico.node.fleet.database import runner
from tests.unit.node.server import machines
from tests.unit.node.server.machines import Process

#: The marked test cases of all imported modules.
ON_BOTH_DATABASES = []


def on_both_databases(case):
    """Mark a test case that ``tests/system/test_fleet_postgresql.py`` repeats with a real PostgreSQL server."""
    ON_BOTH_DATABASES.append(case)
    return case


class SQLiteFile:
    """A file that each node reaches through a link of its own, which can lead nowhere.

    :ivar address: the way to the database that always works.
    """

    def __init__(self, directory):
        self._directory = directory
        (directory / "working").mkdir(parents=True)
        (directory / "broken/fleet.db").mkdir(parents=True)
        self.address = DatabaseAddress(path=str(directory / "working/fleet.db"))

    def url_for(self, node):
        if sys.platform == "win32":
            # Links need a privilege there, and the URL has no place for a drive.
            return "sqlite:///" + "/".join((*self._directory.parts[1:], "working/fleet.db"))
        self.set_link(node, works=True)
        return f"sqlite://{self._directory}/database-{node}/fleet.db"

    def set_link(self, node, *, works):
        (self._directory / f"database-{node}").unlink(missing_ok=True)
        (self._directory / f"database-{node}").symlink_to("working" if works else "broken")

    def is_waiting(self, connection):
        return False

    def execute(self, *statements):
        """Run statements as an administrator would, and return the rows of the last."""
        with closing(sqlite3.connect(self.address.path)) as database, database:
            return [database.execute(statement).fetchall() for statement in statements][-1]


class NodeConnection(sqlite3.Connection):
    """Unlike its base class, it can be patched and referenced weakly."""


def close_connections_after(case):
    """Close the nodes' connections to SQLite when a test ends. Full garbage collections are rare in tests, so the
    files would otherwise stay open until the process has no file descriptors left.
    """
    connections = WeakSet()

    def connect(*arguments, **options):
        connection = sqlite3.dbapi2.connect(*arguments, factory=NodeConnection, **options)
        connections.add(connection)
        return connection

    def close():
        for each in list(connections):
            each.close()

    case.patch(sqlite3, "connect", connect)
    case.addCleanup(close)


class _Turns:
    """The state of one thread: it may run after ``go``, and signals ``paused`` when it has stopped again."""

    def __init__(self, process):
        self.process = process
        self.go, self.paused = threading.Semaphore(0), threading.Semaphore(0)
        self.connection = None
        self.is_idle = False
        self.is_done = False


class Interleaving:
    """Gives each node a real database thread, in which every statement takes a random amount of simulated time.

    Only one thread runs at a time, so a seed determines the order. The transactions of several nodes overlap, and
    requests, timeouts and crashes happen while they are open.
    """

    def __init__(self, case, seed=0, max_seconds=0.002):
        self.fleet = None
        self.max_seconds = max_seconds
        self._rng = random.Random(seed)
        self._local = threading.local()
        self._threads = []
        interleaving = self

        @implementer(IReactorFromThreads)
        class ThreadedProcess(Process):
            def callFromThread(self, function, *arguments):  # noqa: N802
                self.callLater(0, function, *arguments)

            def crash(self):
                super().crash()
                interleaving._kill(self)

        class Thread:
            def __init__(self, target, **options):
                self.start = partial(interleaving._start, target, target.args[0].__self__)

        class Queue(queue.Queue):
            owner = None

            def get(self):
                self.owner = interleaving._local.turns
                while self.empty():
                    interleaving._pause(is_idle=True)
                return super().get()

            def put(self, job):
                super().put(job)
                if self.owner is not None and self.owner.is_idle:
                    interleaving._schedule(self.owner)

        class Connection(sqlite3.Connection):
            def execute(self, *arguments):
                while True:
                    interleaving.before_statement(self)
                    try:
                        return super().execute(*arguments)
                    except sqlite3.OperationalError as error:
                        if "locked" not in str(error):
                            raise

        def connect(path, *, timeout=0, **options):
            return sqlite3.dbapi2.connect(path, timeout=0, factory=Connection, **options)

        case.patch(sqlite3, "connect", connect)
        case.patch(machines, "Process", ThreadedProcess)
        case.patch(runner, "Thread", Thread)
        case.patch(runner, "SimpleQueue", Queue)
        case.addCleanup(self._kill)

    def start(self, function):
        """Run a blocking function beside the nodes. The returned list gets its result, or its exception."""

        def run():
            try:
                outcome.append(function())
            except Exception as error:
                outcome.append(error)

        outcome = []
        self._start(run, None)
        return outcome

    def before_statement(self, connection):
        """Let simulated time pass."""
        turns = getattr(self._local, "turns", None)
        if turns is None:
            self.fleet.advance(self.max_seconds)
        else:
            turns.connection = connection
            self._pause()

    def after_statement(self):
        """Stop a thread that the server has kept waiting, and that is therefore running out of turn."""
        if getattr(self._local, "turns", None) is not None:
            self._pause()

    def _start(self, function, process):
        def run():
            self._local.turns = turns
            try:
                turns.go.acquire()
                function()
            except SystemExit:
                pass
            finally:
                turns.is_done = True
                turns.paused.release()

        turns = _Turns(process)
        self._threads.append(turns)
        threading.Thread(target=run, daemon=True).start()
        self._schedule(turns)

    def _pause(self, *, is_idle=False):
        turns = self._local.turns
        if turns in self._threads:
            turns.is_idle = is_idle
            turns.paused.release()
            turns.go.acquire()
        if turns not in self._threads:
            # The process was killed, so the database sees its connection close.
            if turns.connection is not None:
                turns.connection.close()
            raise SystemExit

    def _schedule(self, turns, *, is_running=False):
        turns.is_idle = False
        self.fleet.clock.callLater(self._rng.uniform(0.1, 1) * self.max_seconds, self._step, turns, is_running)

    def _step(self, turns, is_running):
        if turns not in self._threads:
            return
        if not is_running:
            turns.go.release()
        while not turns.paused.acquire(timeout=0.005):
            if self.fleet.store.is_waiting(turns.connection):
                self._schedule(turns, is_running=True)
                return
        if not (turns.is_idle or turns.is_done):
            self._schedule(turns)

    def _kill(self, process=None):
        for turns in [each for each in self._threads if process in (None, each.process)]:
            self._threads.remove(turns)
            turns.go.release()
            while not (turns.is_done or self.fleet.store.is_waiting(turns.connection)):
                turns.paused.acquire(timeout=0.005)
