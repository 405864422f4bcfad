"""Prompts the SSH user to approve visitors' access requests, and reads the answers from the terminal."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from twisted.internet.interfaces import IReactorTime

from pico.access.authenticators.approval_requests import Reply
from pico.access.store import AccessStore
from pico.agent.access.approvals import ApprovalPrompts, describe_visitor, too_late
from pico.agent.events import AccessRequested

#: The answers that are offered. Longer approvals are not, because SSH users have no way to revoke them.
_REPLIES: Final = (Reply.TODAY, Reply.NO)

#: The maximum length of an answer in bytes.
_MAX_ANSWER: Final = 16

#: Input is ignored until no key has been pressed for this many seconds after a prompt. Earlier keys were probably meant
#: for the previous visitor, are auto-repeated, or belong to an escape sequence.
PAUSE: Final = 0.5

_NO_INPUT: Final = (
    "you cannot answer access requests: the input of ssh has ended; start it in a terminal, without -n and -f"
)


class SessionPrompts:
    """Shows the approval prompts for all forwarded ports of one SSH client.

    :ivar store: the store in which the ports' agents find the answers.
    """

    def __init__(
        self,
        tenant: str,
        write: Callable[[str], None],
        clock: IReactorTime,
        time_of_day: Callable[[], float] = time.time,
    ) -> None:
        """:param write: shows lines to the user, with control characters escaped."""
        self.store = AccessStore()
        self._clock = clock
        self._ended = False
        self._line = b""
        self._prompts = ApprovalPrompts(_REPLIES)
        self._ready_at = 0.0
        self._tenant = tenant
        self._time_of_day = time_of_day
        self._write = write

    def access_requested(self, visitor: AccessRequested) -> None:
        """Queue a prompt for a visitor who has requested access."""
        if self._ended:
            self._write(f"  {describe_visitor(visitor)}\n{_NO_INPUT}")
            return
        self._prompts.add(visitor, self._clock.seconds())
        self._ask()

    def typed(self, data: bytes, *, lines: bool) -> None:
        """Handle input from the client as an answer to the current prompt.

        :param lines: whether an answer ends with a newline. Otherwise, a single key is an answer.
        """
        now = self._clock.seconds()
        if not data or not self._prompts.open:
            return
        if now < self._ready_at:
            self._ready_at = now + PAUSE
            return
        if lines:
            data, end, _ = (self._line + data).partition(b"\n")
            self._line = b"" if end else data[:_MAX_ANSWER]
            if not end:
                return
        answer = self._prompts.answer(data[: _MAX_ANSWER if lines else 1].decode("utf-8", "replace"), now)
        if answer is None:
            self._ready_at = now + PAUSE
            self._write(self._prompts.choices)
            return
        visitor, reply = answer
        if reply is None:
            self._write(too_late(visitor))
        else:
            self.store.reply(self._tenant, visitor.endpoint, visitor.number, reply.value, self._time_of_day())
            self._write(f"  number {visitor.number} is {'not ' if reply is Reply.NO else ''}let in")
        self._ask()

    def input_ended(self) -> None:
        """Tell the user that prompts cannot be answered, because the client's input has ended."""
        self._ended = True
        self._write(_NO_INPUT)

    def _ask(self) -> None:
        prompt = self._prompts.next(self._clock.seconds())
        if prompt:
            self._line = b""
            self._ready_at = self._clock.seconds() + PAUSE
            self._write(prompt)
