"""Runs a command of Pico, and kills it before the first step at which no earlier run was killed.

``python -m tests.system.killing FILE ARGUMENTS...`` notes the steps in FILE. A step renames, deletes or gives away a
file, commits to SQLite, connects to something, or starts a program.
"""

from __future__ import annotations

import os
import re
import signal
import sqlite3
import sys
from collections import Counter
from functools import partial
from pathlib import Path

#: The audit events that are steps, each with the position of the argument that tells steps apart.
_EVENTS = {"os.rename": 1, "os.remove": 0, "os.chown": 0, "socket.connect": 1, "subprocess.Popen": 1}

#: What differs between the runs of one step: random names, and the numbers of processes and descriptors.
_CHANGING = re.compile(r"[0-9a-f]{8,}|\d+|/tmp/\w{8}$")

#: A command may wait for something in a loop, so a step that is repeated more often than this is not new.
_MAX_REPETITIONS = 6


class Killer:
    def __init__(self, file):
        self._file = file
        self._earlier = set(file.read_text().splitlines()) if file.exists() else set()
        self._counts = Counter()

    def step(self, description):
        kind = _CHANGING.sub("#", " ".join(description.split()))
        self._counts[kind] = min(self._counts[kind] + 1, _MAX_REPETITIONS)
        name = f"{kind} ({self._counts[kind]})"
        if name not in self._earlier:
            with self._file.open("a") as notes:
                notes.write(f"{name}\n")
            os.kill(os.getpid(), signal.SIGKILL)

    def audit(self, event, arguments):
        if event in _EVENTS and "__pycache__" not in str(arguments):
            self.step(f"{event} {arguments[_EVENTS[event]]}")

    def connect(self, connect, *arguments, **options):
        connection = connect(*arguments, **options)
        connection.set_trace_callback(self._statement)
        return connection

    def _statement(self, text):
        if text.startswith(("COMMIT", "ALTER TABLE fleet ")):
            self.step(text)


if __name__ == "__main__":
    from pico.__main__ import main

    killer = Killer(Path(sys.argv.pop(1)))
    sqlite3.connect = partial(killer.connect, sqlite3.connect)
    sys.addaudithook(killer.audit)
    main()
