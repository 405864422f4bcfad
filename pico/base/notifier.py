"""The one way in which a long-lived object tells other objects that something has happened."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, ParamSpec

_Arguments = ParamSpec("_Arguments")


class Notifier(Generic[_Arguments]):
    """Calls its subscribers, in the order in which they have subscribed.

    The sender owns the notifier, and each receiver subscribes in its own constructor. So the sender can be created
    first, and no third object has to connect the two.

    :ivar subscribers: lets a sender on a hot path skip :meth:`notify` while there are none.
    """

    __slots__ = ("subscribers",)

    def __init__(self) -> None:
        self.subscribers: dict[Callable[_Arguments, object], None] = {}

    def subscribe(self, subscriber: Callable[_Arguments, object]) -> None:
        """Add a subscriber, unless it has subscribed already."""
        self.subscribers[subscriber] = None

    def unsubscribe(self, subscriber: Callable[_Arguments, object]) -> None:
        """Remove a subscriber, if it has subscribed."""
        self.subscribers.pop(subscriber, None)

    def notify(self, *args: _Arguments.args, **kwargs: _Arguments.kwargs) -> None:
        """Call the present subscribers. An exception reaches the sender, and the later subscribers are not called."""
        for subscriber in list(self.subscribers):
            subscriber(*args, **kwargs)
