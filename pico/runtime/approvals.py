"""Asks the owner of an endpoint to approve visitors' access requests, in the agent's terminal or in its log."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

from twisted.internet.interfaces import IReactorFDSet, IReactorTCP, IReactorTime, IReadDescriptor
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from pico.access.store import AccessStore, store_in
from pico.agent.access.approvals import ApprovalPrompts, describe_visitor, too_late
from pico.agent.events import AccessRequested, AgentEvent
from pico.config.agent import AgentConfig
from pico.dialing.settings import state_directory
from pico.errors import ConfigError, PicoError
from pico.runtime.agent_output import write_line

if sys.platform != "win32":
    import termios

_log: Final = Logger(namespace="access")


class TerminalPrompts:
    """Prompts the owner for each access request. Without a terminal, it logs the command that approves the request."""

    def __init__(self, store: AccessStore, tenant: str, reactor: IReactorFDSet, clock: IReactorTime) -> None:
        self._clock = clock
        self._store = store
        self._tenant = tenant
        # On Windows, the reactor cannot read a terminal.
        asks = sys.platform != "win32" and sys.stdin.isatty() and sys.stdout.isatty()
        self._terminal = _Terminal(reactor, self._answered) if asks else None
        self._prompts = ApprovalPrompts()

    def event(self, event: AgentEvent) -> None:
        if not isinstance(event, AccessRequested):
            return
        if self._terminal is None:
            _log.warn(
                "{endpoint}: {visitor}; to let them in, run: pico access answer {endpoint} {number} yes",
                endpoint=event.endpoint,
                visitor=describe_visitor(event),
                number=event.number,
            )
            return
        self._prompts.add(event, self._clock.seconds())
        self._ask()

    def _ask(self) -> None:
        assert self._terminal is not None
        prompt = self._prompts.next(self._clock.seconds())
        if prompt:
            self._terminal.read(True)
            write_line(sys.stdout, prompt)
        elif not self._prompts.open:
            self._terminal.read(False)

    def _answered(self, line: str) -> None:
        answer = self._prompts.answer(line, self._clock.seconds())
        if answer is None:
            write_line(sys.stdout, self._prompts.choices)
            return
        visitor, reply = answer
        if reply is not None:
            try:
                self._store.reply(self._tenant, visitor.endpoint, visitor.number, reply.value, time.time())
            except PicoError as error:
                write_line(sys.stdout, str(error))
        else:
            write_line(sys.stdout, too_late(visitor))
        self._ask()


def make_prompts(config: AgentConfig, reactor: IReactorTCP, clock: IReactorTime) -> TerminalPrompts:
    """Create the prompts that ask an agent's owner to approve access requests.

    :raises ConfigError: there is no state directory, so the owner's answers could not reach the agent.
    """
    directory = state_directory()
    if not directory:
        raise ConfigError("access: ask needs a directory for the owner's answers; set HOME or XDG_STATE_HOME")
    return TerminalPrompts(store_in(directory), config.connect.tenant_id, cast(IReactorFDSet, reactor), clock)


@implementer(IReadDescriptor)
class _Terminal:
    """Reads lines from standard input without changing the terminal's mode, because the shell shares the terminal."""

    def __init__(self, reactor: IReactorFDSet, on_line: Callable[[str], None]) -> None:
        self._on_line = on_line
        self._reactor = reactor

    def read(self, wanted: bool) -> None:
        """Start reading and discard earlier input if ``wanted`` is true; otherwise stop reading."""
        if sys.platform != "win32" and wanted and not self._in_background():
            # A key that was pressed twice must not let the next visitor in.
            termios.tcflush(self.fileno(), termios.TCIFLUSH)
        (self._reactor.addReader if wanted else self._reactor.removeReader)(self)

    def fileno(self) -> int:
        return sys.stdin.fileno()

    def logPrefix(self) -> str:
        return "terminal"

    def doRead(self) -> None:
        data = b"" if self._in_background() else os.read(self.fileno(), 1024)
        if data:
            self._on_line(data.decode("utf-8", "replace"))
        else:
            self.read(False)

    def connectionLost(self, reason: Failure) -> None:
        pass

    def _in_background(self) -> bool:
        """Return whether this process is a background job, which would be suspended if it read from the terminal."""
        if sys.platform != "win32":
            with suppress(OSError):  # no shell does
                return os.tcgetpgrp(self.fileno()) != os.getpgrp()
        return False
