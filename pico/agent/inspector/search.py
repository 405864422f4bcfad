"""Searches recorded requests with queries such as ``status:5xx path:/hooks stripe``. Every term must match.

The search sees only masked text unless secrets are shown. Otherwise, it could be used to confirm guesses of a secret.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from functools import partial

import attrs

from pico.agent.inspector.masking import mask_header, mask_text
from pico.agent.inspector.store import ENTRY_COST, Entry
from pico.agent.inspector.views import (
    client_of,
    content_of,
    grpc_error_of,
    header,
    method_of,
    request_headers,
    response_headers,
    shown_target,
    split_headers,
    target_of,
)

_STATUS = re.compile(r"[1-5](xx|\d\d)", re.IGNORECASE)
_TOOK = re.compile(r"([<>])?(\d+(?:\.\d+)?)(ms|s)?")

#: The values that the filter ``is:`` accepts, each with its test.
_STATES: dict[str, Callable[[Entry], bool]] = {
    "failed": lambda entry: entry.status >= 500 or bool(entry.failure or grpc_error_of(entry, response_headers(entry))),
    "refused": lambda entry: bool(entry.rule),
    "unsent": lambda entry: not entry.forwarded,
    "replay": lambda entry: entry.replay_of > 0,
    "open": lambda entry: entry.took < 0,
}


@attrs.frozen
class Word:
    """One term of a search query.

    :ivar name: the name of the filter before the colon; empty for text that may occur anywhere in an entry.
    :ivar excludes: whether the term is negated, so that entries must not match it.
    """

    name: str
    value: str
    excludes: bool = False

    def matches(self, entry: Entry, search: Search) -> bool:
        return self._is_found(entry, search) is not self.excludes

    def _is_found(self, entry: Entry, search: Search) -> bool:
        value = self.value
        match self.name:
            case "status":
                return str(entry.status).startswith(value.lower().rstrip("x"))
            case "method":
                return value.lower() in (method_of(entry).lower(), entry.method.decode("latin-1").lower())
            case "path":
                return value.lower() in shown_target(target_of(entry), search.secrets).lower()
            case "endpoint":
                return entry.endpoint == value
            case "type":
                return value.lower() in header(response_headers(entry), "content-type").lower()
            case "from":
                return client_of(entry).startswith(value)
            case "is":
                return _STATES[value](entry)
            case "took":
                return _took(entry, value)
        return search.contains(entry, value)


def _took(entry: Entry, value: str) -> bool:
    found = _TOOK.fullmatch(value)
    if found is None or entry.took < 0:
        return False
    limit = float(found[2]) * (1 if found[3] == "s" else 0.001)
    return entry.took < limit if found[1] == "<" else entry.took >= limit


def _texts(entry: Entry) -> Iterator[tuple[str, Callable[[], str]]]:
    """Return each searchable text of a recorded request, and a function that returns the same text with secrets
    masked.
    """
    asked = request_headers(entry)
    answered = response_headers(entry)

    def first_line(secrets: bool) -> str:
        target = shown_target(target_of(entry), secrets)
        error = grpc_error_of(entry, answered, secrets=secrets)
        return f"{method_of(entry)} {target} {entry.rule} {entry.failure} {error}"

    def masked_line(name: str, value: str) -> str:
        return f"{name}: {mask_header(name, value)}"

    yield first_line(True), partial(first_line, False)
    for name, value in (*asked, *answered, *split_headers(entry.trailers)):
        yield f"{name}: {value}", partial(masked_line, name, value)
    yield _maskable(content_of(entry, "request", secrets=True).characters, header(asked, "content-type"))
    yield _maskable(content_of(entry, "response", secrets=True).characters, header(answered, "content-type"))
    for message in entry.messages or ():
        yield _maskable(message.data.decode("utf-8", "replace"), "")


def _maskable(text: str, content_type: str) -> tuple[str, Callable[[], str]]:
    return text, partial(mask_text, text, content_type)


def parse_query(text: str) -> list[Word]:
    """Parse a search query. No input is an error, because most queries are incomplete while the user is typing."""
    try:
        parts = shlex.split(text)
    except ValueError:
        parts = text.split()
    return [_parse_word(part) for part in parts if part not in ("-", "")]


def no_filter_in(query: str) -> str:
    """Return the first term that looks like a filter but is not a valid filter; empty if there is no such term."""
    return next((word.value for word in parse_query(query) if not word.name and ":" in word.value), "")


def _parse_word(text: str) -> Word:
    excludes = text.startswith("-")
    word = text.removeprefix("-")
    name, colon, value = word.partition(":")
    name = name.lower()
    known = {
        "status": _STATUS.fullmatch(value) or value.isdecimal(),
        "is": value in _STATES,
        "took": _TOOK.fullmatch(value),
    }
    plain = ("method", "path", "endpoint", "type", "from")
    if colon and (known.get(name) or (name in plain and value)):
        return Word(name, value, excludes)
    return Word("", word, excludes)


class Search:
    """Finds the recorded requests that match a query, a few at a time, because bodies may be large.

    :ivar secrets: whether secrets are searched, too.
    :ivar work: the bytes that were searched so far, after decompression.
    """

    #: The number of bytes that are searched before the reactor gets a turn.
    PIECE = 1_048_576

    #: How many times longer masking a text takes than searching it.
    _MASKING = 16

    def __init__(self, query: str, endpoint: str = "", *, secrets: bool = False) -> None:
        """:param endpoint: the endpoint to which the search is restricted; empty for all endpoints."""
        self._words = [Word("endpoint", endpoint)] if endpoint else []
        self._words += parse_query(query)
        self.secrets = secrets
        self.work = 0

    def matches(self, entry: Entry) -> bool:
        self.work += ENTRY_COST
        return all(word.matches(entry, self) for word in self._words)

    def contains(self, entry: Entry, value: str) -> bool:
        """Return whether any part of a recorded request or its response contains a text, ignoring case. To save time,
        secrets are masked only in the parts that match.
        """
        wanted = value.lower()
        for text, masked in _texts(entry):
            self.work += len(text)
            if wanted in text.lower():
                self.work += self._MASKING * len(text)
                if self.secrets or wanted in masked().lower():
                    return True
        return False

    def split(self, entries: list[Entry]) -> tuple[list[Entry], list[Entry], int]:
        """Search as many recorded requests as one step allows. Return the matches, the non-matches, and the number of
        requests searched.
        """
        if not self._words:
            return entries, [], len(entries)
        found: list[Entry] = []
        others: list[Entry] = []
        limit = self.work + self.PIECE
        for position, entry in enumerate(entries):
            if self.work >= limit:
                return found, others, position
            (found if self.matches(entry) else others).append(entry)
        return found, others, len(entries)
