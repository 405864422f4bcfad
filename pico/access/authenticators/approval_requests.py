"""Tracks the access requests of visitors until the endpoint's owner replies. This module does no I/O."""

from __future__ import annotations

import enum
import re
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Final

import attrs

from pico.access.sealed import Scope
from pico.net.addresses import network_of

#: Seconds in which the owner can answer, and for which the answer is remembered.
WAIT: Final = 300.0
KEPT: Final = 900.0

#: The maximum numbers of pending requests and of remembered requests.
MAX_WAITING: Final = 20
MAX_KEPT: Final = 100

#: The maximum length of a visitor's name, in characters.
MAX_NAME: Final = 40

#: Visitors say their number to the owner, so it is short. It is used again only after all others.
_NUMBERS: Final = range(10, 100)

#: User-Agent patterns with the names of browsers and devices, the most specific pattern first.
_BROWSERS: Final = {
    "Edg": "Edge",
    "OPR/": "Opera",
    "Firefox/|FxiOS/": "Firefox",
    "Chrome/|CriOS/": "Chrome",
    "Safari/": "Safari",
}
_DEVICES: Final = {
    "iPhone": "iPhone",
    "iPad": "iPad",
    "Android": "Android",
    "Windows": "Windows",
    "Mac OS": "Mac",
    "CrOS": "Chromebook",
    "Linux": "Linux",
}


class Reply(enum.Enum):
    """The answer of an endpoint's owner to a visitor who asks for access: allow for today, allow always, or deny."""

    TODAY = "yes"
    ALWAYS = "always"
    NO = "no"


#: The owner's replies by request number, each with its time in seconds since the epoch.
Replies = Mapping[str, tuple[str, float]]


@attrs.frozen
class AccessRequest:
    """A visitor's request for access to an endpoint.

    :ivar browser: the visitor's browser and device.
    :ivar client: the visitor's address; empty if unknown.
    :ivar began: the time of the request, in seconds since the epoch.
    """

    scope: Scope
    number: int
    name: str
    browser: str
    client: str
    began: float

    def reply_in(self, replies: Replies) -> Reply | None:
        """Return the endpoint owner's reply to this visitor's access request, or ``None`` if there is no reply yet.

        :param replies: maps request numbers to the text and time of a reply. Numbers are reused, so a reply counts only
            if it was given while this request was waiting.
        """
        text, given = replies.get(str(self.number), ("", 0.0))
        return Reply(text) if text and self.began <= given < self.began + WAIT else None


class AccessRequests:
    """The recent access requests to the endpoints of an agent."""

    def __init__(self, first: int, replies_of: Callable[[Scope], Replies]) -> None:
        """:param first: an arbitrary number that determines the first request number.
        :param replies_of: returns the replies of an endpoint's owner.
        """
        self._replies_of = replies_of
        self._next = first
        #: The requests by the key in each browser's cookie, the oldest first.
        self._requests: OrderedDict[str, AccessRequest] = OrderedDict()

    def add(self, key: str, scope: Scope, name: str, browser: str, client: str, now: float) -> AccessRequest | None:
        """Register and return a new access request.

        :param key: an unpredictable string by which the browser finds its request again.
        :return: ``None`` if too many requests are pending, or if one from the same address is pending.
        """
        while self._requests and next(iter(self._requests.values())).began <= now - KEPT:
            self._requests.popitem(last=False)
        recent = [request for request in self._requests.values() if now < request.began + WAIT]
        replies = {each: self._replies_of(each) for each in {request.scope for request in recent}}
        waiting = [request for request in recent if request.reply_in(replies[request.scope]) is None]
        own = network_of(client)
        client_waits_already = bool(own) and any(network_of(request.client) == own for request in waiting)
        if len(waiting) >= MAX_WAITING or client_waits_already:
            return None
        if len(self._requests) >= MAX_KEPT:
            self._requests.popitem(last=False)
        number = _NUMBERS[self._next % len(_NUMBERS)]
        self._next += 1
        # An answer names only the number, so it must not reach an earlier visitor who had the same number.
        for earlier in [each for each, request in self._requests.items() if request.number == number]:
            del self._requests[earlier]
        request = self._requests[key] = AccessRequest(scope, number, name, browser, client, now)
        return request

    def find(self, key: str, scope: Scope) -> AccessRequest | None:
        """Return the access request that the random string ``key`` from a visitor's cookie identifies. Return ``None``
        if there is none, or if it was made for another tenant, endpoint or host than ``scope``.
        """
        request = self._requests.get(key)
        return request if request is not None and request.scope == scope else None


def readable_text(text: str) -> str:
    """Shorten a visitor's name, and remove unprintable characters, such as the escape character of terminals."""
    return " ".join("".join(each if each.isprintable() else " " for each in text).split())[:MAX_NAME]


def describe_browser(user_agent: str) -> str:
    """Return a description such as ``Firefox on Linux``. It never contains text that the client has chosen."""
    browser, device = (
        next((name for pattern, name in names.items() if re.search(pattern, user_agent)), "")
        for names in (_BROWSERS, _DEVICES)
    )
    return " on ".join(filter(None, (browser or "a browser", device)))
