"""Turns the parser's events into values that tests can compare."""

from __future__ import annotations

from collections.abc import Iterable

from pico.wire.events import Failed
from pico.wire.http1.events import Data, EndOfMessage, Event, RequestHead, ResponseHead

Plain = tuple[object, ...]


def plain(events: Iterable[Event]) -> list[Plain]:
    """Turn events into values, joining consecutive data."""
    out: list[Plain] = []
    for event in events:
        if isinstance(event, RequestHead):
            out.append(("request", event.method, event.path, event.framing, event.keep_alive))
        elif isinstance(event, ResponseHead):
            out.append(("response", event.status, event.framing, event.keep_alive))
        elif isinstance(event, Data):
            if out and out[-1][0] == "data":
                out[-1] = ("data", out[-1][1] + event.data)
            else:
                out.append(("data", event.data))
        elif isinstance(event, EndOfMessage):
            out.append(("end", *(header.line for header in event.trailers)))
        elif isinstance(event, Failed):
            out.append(("failed", event.error.code, event.error.reason))
    return out
