"""Remembers which work keeps failing although the database responds, such as a query that meets a damaged page."""

from __future__ import annotations

from traceback import extract_tb
from typing import Final, NamedTuple

from twisted.logger import Logger
from twisted.python.failure import Failure

_log: Final = Logger(namespace="fleet")

#: Seconds after which a failure is forgotten if its work was not tried again.
MEMORY: Final = 900.0

#: The maximum number of failures that are remembered and logged within that time.
_MAX_FAILURES: Final = 20


class _Failure(NamedTuple):
    problem: str
    time: float
    is_lasting: bool


class Failures:
    """The last failure of each kind of work, until that work succeeds."""

    def __init__(self) -> None:
        self._failures: dict[str, _Failure] = {}
        #: The type of each internal error that was logged, and the line that has raised it.
        self._bugs: set[tuple[type[Exception], str, int | None]] = set()

    def log_bug(self, work: str, error: Exception) -> None:
        """Log an internal error with its traceback, unless it was logged before."""
        origin = extract_tb(error.__traceback__)[-1]
        bug = (type(error), origin.filename, origin.lineno)
        if bug not in self._bugs:
            self._bugs.add(bug)
            _log.failure("internal error in {work}; please report this bug", Failure(error), work=work)

    def failed(self, work: str, problem: str, now: float, *, is_lasting: bool = False) -> None:
        """Note and log a failure. Neither a problem nor some work is logged twice.

        :param is_lasting: whether the problem is known to stay. Otherwise, that is assumed after the second failure.
        """
        self._forget_old(now)
        if work not in self._failures and len(self._failures) >= _MAX_FAILURES:
            return
        is_new = work not in self._failures and all(each.problem != problem for each in self._failures.values())
        self._failures[work] = _Failure(problem, now, is_lasting or work in self._failures)
        if is_new:
            _log.warn("{problem}", problem=problem)

    def succeeded(self, work: str) -> None:
        self._failures.pop(work, None)

    def forget(self, text: str) -> None:
        """Forget the failures whose description contains a text."""
        self._failures = {work: each for work, each in self._failures.items() if text not in each.problem}

    def clear(self) -> None:
        self._failures.clear()

    def lasting(self, now: float) -> str:
        """Return the problem of some work that keeps failing; empty if there is none."""
        self._forget_old(now)
        return next((each.problem for each in self._failures.values() if each.is_lasting), "")

    def _forget_old(self, now: float) -> None:
        self._failures = {work: each for work, each in self._failures.items() if each.time > now - MEMORY}
