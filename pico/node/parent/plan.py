"""The state machine that decides which process of a node runs, and when a new process takes over.

Each method receives an event and returns the steps to carry out. Processes are numbered in the order of their start.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from math import inf

import attrs

#: The timeouts in seconds for a new process to become ready, and for a running process to reload its configuration.
START_TIMEOUT = 120.0
RELOAD_TIMEOUT = 30.0

#: The uptime in seconds after which an exit no longer counts as a crash loop, and the longest delay before a restart.
_PROVEN = 60.0
_LONGEST_PAUSE = 30.0

#: The maximum number of replaced processes that may drain at the same time. Each of them uses memory.
MAX_RETIRED = 3

#: What the operator is told after a reload that has replaced the process.
REPLACED = "a new process serves, with the present configuration and program"

#: Exit status for an error in the configuration.
_BAD_CONFIG = 2


class Do(enum.Enum):
    """The kinds of action that the state machine can ask the parent process to carry out."""

    START = "start the process"
    RELOAD = "let the process read its configuration again"
    RETIRE = "let the process finish its requests: another one has its ports"
    STOP = "let the process finish its requests within its grace period"
    CUT = "end the process now, except that it may write its log"
    KILL = "end the process now"
    CONFIRM = "report that the reload has succeeded"
    REFUSE = "report that the reload has failed"
    SAY = "write the text to the log"
    EXECUTE = "execute the parent's program again, which then reports the result of the reload"
    EXIT = "exit with the number as status"


@attrs.frozen
class Step:
    """An action that the parent must carry out.

    :ivar number: the number of the affected process, or the exit status for ``Do.EXIT``.
    :ivar text: a message for the operator.
    """

    do: Do
    number: int = 0
    text: str = ""


class Reloaded(enum.Enum):
    """The result of asking a process to reload its configuration."""

    APPLIED = "applied"
    REFUSED = "refused"
    NEEDS_START = "needs-start"


class _State(enum.Enum):
    STARTING = "a process starts; another one may serve meanwhile"
    SERVING = "a process serves"
    RELOADING = "the process reads its configuration again"
    PAUSING = "the process has ended; another one starts soon"
    STOPPING = "all processes are to end"


class Plan:
    """The state machine for the processes of one node.

    :ivar serving: the number of the process that serves new clients; 0 if no process does.
    :ivar deadline: when to call :meth:`handle_timer`.
    """

    def __init__(self, serving: int = 0, retired: Sequence[int] = ()) -> None:
        """:param serving: the number of a process that is already serving, or 0.
        :param retired: the numbers of replaced processes that are still draining.
        """
        self._state = _State.SERVING if serving else _State.STARTING
        self.serving = serving
        self.deadline = inf
        self._retired = list(retired)
        self._starting = 0
        self._last = max(serving, *retired, 0)
        self._is_proven = bool(serving)
        self._is_reload = False
        self._was_refused = False
        self._since = -inf
        self._failures = 0
        self._reason = ""
        self._status = 0

    @property
    def is_idle(self) -> bool:
        """Whether :meth:`reload` may be called."""
        return self._state in (_State.SERVING, _State.PAUSING)

    @property
    def is_stopping(self) -> bool:
        return self._state is _State.STOPPING

    def start(self) -> Sequence[Step]:
        """Start the first process. If it exits before it is ready, the parent exits with the same status."""
        return self._start(inf)

    def reload(self, is_new: bool, now: float) -> Sequence[Step]:
        """Reload the configuration, in a new process if the program has changed or no process is serving.

        :param is_new: whether the installed program has changed since the serving process started.
        """
        self._is_reload = True
        if is_new or not self.serving:
            return self._start(now + START_TIMEOUT)
        self._state = _State.RELOADING
        self.deadline = now + RELOAD_TIMEOUT
        return [Step(Do.RELOAD, self.serving)]

    def reloaded(self, number: int, result: Reloaded, text: str, now: float) -> Sequence[Step]:
        """Return the actions to take after the serving process has reported the result of a configuration reload: start
        a new process if the change needs one, or else report success or failure to the operator.
        """
        if self._state is not _State.RELOADING or number != self.serving:
            return []
        if result is Reloaded.NEEDS_START:
            return self._start(now + START_TIMEOUT)
        return self._serve(Do.CONFIRM if result is Reloaded.APPLIED else Do.REFUSE, text)

    def ready(self, number: int, now: float) -> Sequence[Step]:
        """Handle a process becoming ready: it starts to serve, and the previous process is retired."""
        if self._state is not _State.STARTING or number != self._starting:
            return []
        previous = self.serving
        self.serving = number
        self._starting = 0
        self._is_proven = True
        self._since = now
        confirmation = self._serve(Do.CONFIRM, REPLACED)
        if not previous:
            return confirmation
        self._retired.append(previous)
        surplus = self._retired[:-MAX_RETIRED]
        return [Step(Do.RETIRE, previous), *(Step(Do.STOP, each) for each in surplus), Step(Do.EXECUTE)]

    def ended(self, number: int, status: int, reason: str, now: float) -> Sequence[Step]:
        """Handle the exit of a process.

        :param status: the exit status; negative for a signal.
        :param reason: the failure reason that the process reported; may be empty.
        """
        has_retired = number in self._retired
        if has_retired:
            self._retired.remove(number)
        elif number == self.serving or not self._is_proven:
            self._status = status
        self.serving = 0 if number == self.serving else self.serving
        self._starting = 0 if number == self._starting else self._starting
        if self._state is _State.STOPPING:
            return [] if self._left else [Step(Do.EXIT, self._status)]
        if has_retired or self._starting:
            return []
        if self.serving:
            return self._serve(Do.REFUSE, f"nothing has changed, because {self._explain(status, reason)}")
        return self._pause(status, reason, now)

    def stop(self) -> Sequence[Step]:
        """Stop all processes gracefully. A second call stops them immediately."""
        again = self.is_stopping
        self._state = _State.STOPPING
        self.deadline = inf
        return [Step(Do.CUT if again else Do.STOP, each) for each in self._left] or [Step(Do.EXIT, 0)]

    def handle_timer(self, now: float) -> Sequence[Step]:
        """Handle the deadline: restart after a pause, or fail a reload or start that has timed out."""
        self.deadline = inf
        if self._state is _State.PAUSING:
            return self._start(inf)
        if self._state is _State.RELOADING:
            return self._serve(Do.REFUSE, f"the process has not answered for {RELOAD_TIMEOUT:g}s")
        if self._state is _State.STARTING:
            self._reason = f"it was not ready after {START_TIMEOUT:g}s"
            return [Step(Do.KILL, self._starting)]
        return []

    @property
    def _left(self) -> Sequence[int]:
        return [each for each in (self.serving, self._starting, *self._retired) if each]

    def _start(self, deadline: float) -> Sequence[Step]:
        self._last += 1
        self._state = _State.STARTING
        self._starting = self._last
        self._reason = ""
        self.deadline = deadline
        return [Step(Do.START, self._last)]

    def _serve(self, report: Do, text: str) -> list[Step]:
        self._state = _State.SERVING
        self.deadline = inf
        self._was_refused = report is Do.REFUSE
        reported = self._is_reload
        self._is_reload = False
        return [Step(report, text=text)] if reported else []

    def _explain(self, status: int, reason: str) -> str:
        how = f"signal {-status}" if status < 0 else f"status {status}"
        return f"the new process did not start: {self._reason or reason or f'it ended with {how}; see the log'}"

    def _pause(self, status: int, reason: str, now: float) -> Sequence[Step]:
        """Handle the loss of the last serving process: schedule a restart, or stop if a restart would fail in the same
        way.
        """
        # The configuration that was refused is still in the file. Clients would wait while one start follows another.
        fails_again = self._was_refused and self._state is _State.STARTING and status > 0
        if not self._is_proven or status == _BAD_CONFIG or fails_again:
            self._state = _State.STOPPING
            self.deadline = inf
            self._status = status
            text = (
                f"the node stops, because its last reload was refused and {self._explain(status, reason)}; "
                "correct the configuration and start the node again"
            )
            ending = [Step(Do.STOP, each) for each in self._left] or [Step(Do.EXIT, status)]
            return [Step(Do.SAY, text=text), *ending] if fails_again else ending
        is_reloading = self._state is _State.RELOADING
        self._failures = 0 if now - self._since > _PROVEN else self._failures + 1
        self._state = _State.PAUSING
        self._since = inf
        self.deadline = now + (min(_LONGEST_PAUSE, 2.0 ** (self._failures - 1)) if self._failures else 0.0)
        reported = self._is_reload
        self._is_reload = False
        text = "the process has ended; another one starts" if is_reloading else self._explain(status, reason)
        return [Step(Do.REFUSE, text=text)] if reported else []
