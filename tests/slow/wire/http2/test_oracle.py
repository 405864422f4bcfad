"""Compares :mod:`pico.wire.http2.session` with the library ``h2``."""

from __future__ import annotations

from hypothesis import example, given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.wire.http2.events import (
    DataReceived,
    Event,
    GoAwayReceived,
    HeadersReceived,
    HTTP2Settings,
    HTTP2StreamReset,
    SettingsReceived,
    WindowEnlarged,
)
from pico.wire.http2.session import HTTP2Session
from tests.unit.wire.http2.oracle import REFUSED, Oracle, Seen, frame

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

_INTERIM = b"\x08\x03103"

#: Header sections: of a request, stored headers, a stored one, two responses, an interim one, none, and a broken one.
#: None has a content length: the library compares it with the body, which Pico does above the session.
_SECTIONS = (
    b"\x82\x87\x84\x41\x01h",
    b"\x82\x40\x01a\x01b",
    b"\xbe",
    b"\x88",
    b"\x48\x03404\x0f\x06\x015",
    _INTERIM,
    b"",
    b"\xff",
)

_SETTINGS = tuple(
    name.to_bytes(2, "big") + value.to_bytes(4, "big")
    for name in (1, 2, 3, 4, 5, 6, 99)
    for value in (0, 1, 100, 70_000, 2**31 - 1, 2**31)
)

_streams = st.sampled_from((0, 1, 1, 1, 2, 3, 3, 5, 7))
_numbers = st.sampled_from((0, 1, 1000, 2**31 - 1)).map(lambda number: number.to_bytes(4, "big"))

#: The library checks only the last of those with the same name.
_settings = st.lists(st.sampled_from(_SETTINGS), unique_by=lambda setting: setting[:2]).map(b"".join)

#: A frame: type, flags, stream, payload.
_frames = st.one_of(
    st.tuples(st.just(1), st.sampled_from((0, 1, 4, 5, 5, 5, 12, 36)), _streams, st.sampled_from(_SECTIONS)),
    st.tuples(st.just(9), st.sampled_from((0, 4, 4)), _streams, st.sampled_from(_SECTIONS)),
    st.tuples(st.just(0), st.sampled_from((0, 1, 8, 9)), _streams, st.sampled_from((b"", b"\0", b"\1ab", b"x" * 9000))),
    st.tuples(st.just(3), st.just(0), _streams, _numbers),
    st.tuples(st.just(8), st.just(0), _streams, _numbers),
    st.tuples(st.just(4), st.sampled_from((0, 0, 1)), st.just(0), _settings),
    st.tuples(st.sampled_from((2, 5, 6, 7, 99)), st.just(0), _streams, st.sampled_from((bytes(5), bytes(8), b""))),
)
#: What our side does between them: it responds, or resets a stream.
_steps = st.lists(_frames | st.tuples(st.sampled_from(("respond", "reset")), st.sampled_from((1, 3, 5))), max_size=12)


def show(event: Event) -> Seen:
    """Bring an event to the form that the oracle has."""
    if isinstance(event, HeadersReceived):
        return ("headers", event.stream, [tuple(each) for each in event.section.headers], event.ended, event.trailers)
    if isinstance(event, DataReceived):
        return ("data", event.stream, event.data, event.size, event.ended)
    if isinstance(event, HTTP2StreamReset):
        return ("reset", event.stream, event.code, event.by_peer)
    if isinstance(event, WindowEnlarged):
        return ("window", event.stream)
    if isinstance(event, GoAwayReceived):
        return ("goaway", event.last)
    return ("settings",) if isinstance(event, SettingsReceived) else REFUSED


def agree(ours: list[Seen], theirs: list[Seen], kind: int, stream: int) -> bool:
    """Whether two results of one frame mean the same.

    The library refuses the connection for some errors that concern one stream, also if that was reset. And it accepts
    resets of streams that were never opened, continuations on those that were reset, and streams that a server opens.
    """
    if theirs == [REFUSED]:
        is_late = kind in (1, 9) and not ours
        return ours == [REFUSED] or is_late or (len(ours) == 1 and ours[0][0] == "reset" and ours[0][3] is False)
    return ours == theirs or (ours == [REFUSED] and (kind in (3, 9) or (kind == 1 and stream % 2 == 0)))


def has_misplaced_status(seen: Seen) -> bool:
    """Whether an interim status is in trailers, or follows other headers.

    The library treats that as an interim response. Pico refuses it later, in :mod:`pico.wire.http2.messages`.
    """
    return seen[0] == "headers" and (b":status", b"103") in seen[2][0 if seen[4] else 1 :]


class OracleTests(SynchronousTestCase):
    def compare(self, client: bool, steps: list[tuple[object, ...]]) -> None:
        session, oracle = HTTP2Session(client, HTTP2Settings()), Oracle(client)
        start = frame(4) if client else _PREFACE + frame(4)
        self.assertEqual([show(event) for event in session.receive_data(start, 0.0)], oracle.receive(start))
        if client:
            for ended in (True, False, True):
                number = session.open()
                session.send_headers(number, [(b":method", b"GET")], ended)
                oracle.h2.send_headers(number, [(b":method", b"GET")], end_stream=ended)
        for step in steps:
            if step[0] == "respond":
                session.send_headers(step[1], [(b":status", b"200")], ended=True)
                oracle.respond(step[1])
            elif step[0] == "reset":
                session.reset(step[1], 8)
                oracle.reset(step[1])
            else:
                kind, flags, stream, payload = step
                data = frame(kind, flags, stream, payload)
                ours, theirs = [show(event) for event in session.receive_data(data, 0.0)], oracle.receive(data)
                if any(map(has_misplaced_status, ours)):
                    return
                self.assertTrue(agree(ours, theirs, kind, stream), f"{step}: {ours}, not {theirs}")
                if ours != theirs or ours == [REFUSED]:
                    return

    @settings(derandomize=True, max_examples=800, deadline=None)
    @given(_steps)
    def test_server_receives_what_the_library_does(self, steps: list[tuple[object, ...]]) -> None:
        # It has an opinion on the status of a request, which is the subject of other tests.
        self.compare(client=False, steps=[step for step in steps if step[-1] != _INTERIM])

    @settings(derandomize=True, max_examples=800, deadline=None)
    @given(_steps)
    @example([(1, 4, 1, b"\x88"), (1, 5, 1, _INTERIM)])
    @example([(1, 1, 1, _SECTIONS[0]), (9, 4, 1, _INTERIM)])
    def test_client_receives_what_the_library_does(self, steps: list[tuple[object, ...]]) -> None:
        self.compare(client=True, steps=[step for step in steps if step[0] != "respond"])
