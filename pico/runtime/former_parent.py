"""Replaces a node's process under a parent of version 0.4.0 or earlier, whose Python lacks ``os.memfd_create``.

If a new process reports that it is ready while another process serves, such a parent crashes, which kills both. If no
other process is left, it only adopts the new process. So the new process retires its predecessor by itself, and serves
clients at once, but reports that it is ready only when the predecessor has ended.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from pico.base.standalone import RUNTIME
from pico.errors import PicoError
from pico.node.parent.messages import AFTER_0_4

assert sys.platform == "linux"  # see pico.cli.nodes.server

_log = Logger(namespace="main")

#: The signals for the previous process, each with the seconds to wait for its end: retire, finish within the grace
#: period, and end now. The parent waits 120 seconds for a new process.
_SIGNALS = ((signal.SIGUSR2, 10.0), (signal.SIGTERM, 70.0), (signal.SIGKILL, 10.0))

_POLL_INTERVAL = 0.05


def would_crash(environment: Mapping[str, str]) -> bool:
    """Return whether the parent that has passed this environment would crash at the end of a replacement."""
    lacks_function = RUNTIME is not None or not hasattr(os, "memfd_create")
    return lacks_function and AFTER_0_4 not in environment


class FormerParent:
    """Does the part of a replacement that the parent cannot do."""

    def __init__(self, pid: int, clock: IReactorTime) -> None:
        """:raises PicoError: the previous process cannot be found."""
        self._children = Path(f"/proc/{pid}/task/{pid}/children")
        self._clock = clock
        if not self._children.exists():
            raise PicoError("the node was started with version 0.4.0 or earlier, and cannot be upgraded; restart it")

    async def retire_previous_process(self) -> None:
        """Retire the process that has served so far, and wait until the parent has noticed its end."""
        _log.warn(
            "the node was started with version 0.4.0 or earlier, so the previous process has only the grace period "
            "for its connections; restart the node once, so that later reloads keep them"
        )
        for number, seconds in _SIGNALS:
            for pid in self._other_processes():
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
            deadline = self._clock.seconds() + seconds
            while self._other_processes() and self._clock.seconds() < deadline:
                await deferLater(self._clock, _POLL_INTERVAL)

    def _other_processes(self) -> set[int]:
        children = self._children.read_text(encoding="ascii").split()
        return {int(pid) for pid in children} - {os.getpid()}
