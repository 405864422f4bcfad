"""The prompts that ask an endpoint's owner to approve visitors who request access. This module does no I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Final

from pico.access.authenticators.approval_requests import WAIT, Reply
from pico.agent.events import AccessRequested

#: What people type, and what it means.
_KEYS: Final = {text: reply for reply in Reply for text in (reply.value, reply.value[0])}

_CHOICES: Final = {Reply.TODAY: "[y] for today", Reply.ALWAYS: "[a] always", Reply.NO: "[n] no"}

#: The maximum number of queued visitors. Further visitors have to request access again.
MAX_WAITING: Final = 100


def describe_visitor(visitor: AccessRequested) -> str:
    """Return a one-line description of a visitor who requests access."""
    parts = f"{visitor.name} requests access", f"number {visitor.number}", visitor.browser, visitor.client
    return ", ".join(filter(None, parts))


def too_late(visitor: AccessRequested) -> str:
    """Return the message for an answer that came after the visitor's request had expired."""
    return f"  number {visitor.number} has given up, but can request access again"


class ApprovalPrompts:
    """Queues access requests and prompts the owner for one at a time."""

    def __init__(self, replies: Collection[Reply] = tuple(Reply)) -> None:
        """:param replies: the replies that the owner can choose from."""
        self._replies = replies
        #: The waiting visitors, each with the time at which the request expires. The prompt is about the first visitor.
        self._waiting: deque[tuple[AccessRequested, float]] = deque()
        self._asked: AccessRequested | None = None

    @property
    def open(self) -> bool:
        """Whether the owner was asked about a visitor, and has not answered."""
        return self._asked is not None

    def add(self, visitor: AccessRequested, now: float) -> None:
        """Queue a visitor's access request, unless the queue is full."""
        self._forget(now)
        if len(self._waiting) < MAX_WAITING:
            self._waiting.append((visitor, now + WAIT))

    def next(self, now: float) -> str:
        """Return the prompt that asks the owner about the next waiting visitor; empty if it was shown already, or no
        visitor waits.
        """
        self._forget(now)
        visitor = self._waiting[0][0] if self._waiting else None
        if visitor is self._asked:
            return ""
        self._asked = visitor
        return f"  {describe_visitor(visitor)}\n{self.choices}" if visitor is not None else ""

    @property
    def choices(self) -> str:
        return "  let in?  " + "   ".join(text for reply, text in _CHOICES.items() if reply in self._replies)

    def answer(self, text: str, now: float) -> tuple[AccessRequested, Reply | None] | None:
        """Parse the owner's input as the answer to the last prompt about a visitor's access request.

        :return: the visitor, and the reply unless it comes too late; ``None`` if the text is not a valid answer.
        """
        reply = _KEYS.get(text.strip().lower())
        visitor = self._asked
        if visitor is None or reply not in self._replies:
            return None
        self._forget(now)
        self._asked = None
        if not self._waiting or self._waiting[0][0] is not visitor:
            return visitor, None
        self._waiting.popleft()
        return visitor, reply

    def _forget(self, now: float) -> None:
        """Remove the access requests that have expired."""
        while self._waiting and self._waiting[0][1] <= now:
            self._waiting.popleft()
