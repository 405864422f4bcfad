"""Tests for :mod:`pico.wire.http2.session`."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.wire.events import Failed
from pico.wire.http2.events import (
    DataReceived,
    ErrorCode,
    Event,
    GoAwayReceived,
    HeadersReceived,
    HTTP2Settings,
    HTTP2StreamReset,
    SettingsReceived,
    WindowEnlarged,
)
from pico.wire.http2.frames import Budget
from pico.wire.http2.session import HTTP2Session
from tests.unit.wire.http2.oracle import frame
from tests.unit.wire.splits import every_split

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
GET = b"\x82\x87\x84\x41\x01h"
PING = frame(6, payload=bytes(8))

#: What a session must be told before anything else.
START = PREFACE + frame(4)


def server(settings: HTTP2Settings | None = None) -> HTTP2Session:
    session = HTTP2Session(client=False, settings=settings or HTTP2Settings())
    session.receive_data(START, 0.0)
    session.data_to_send()
    return session


def client() -> HTTP2Session:
    """Make a client with an open stream."""
    session = HTTP2Session(client=True, settings=HTTP2Settings())
    session.receive_data(frame(4), 0.0)
    session.send_headers(session.open(), [(b":method", b"GET")], ended=False)
    session.data_to_send()
    return session


def receive(session: HTTP2Session, *pieces: bytes) -> list[Event]:
    """Process everything, in as many turns as it takes."""
    events: list[Event] = []
    for piece in pieces:
        events += session.receive_data(piece, 0.0)
        while session.held:
            events += session.receive_data(b"", 0.0)
    return events


def show(event: Event) -> object:
    """Show an event such that those of different sessions can be compared."""
    return event.section.headers if isinstance(event, HeadersReceived) else event


class ReceivingTests(SynchronousTestCase):
    def test_request_and_response_pass(self) -> None:
        session = server()
        [head, body] = receive(session, frame(1, 4, 1, b"\x83" + GET[1:]) + frame(0, 1, 1, b"body"))
        assert isinstance(head, HeadersReceived), head
        self.assertEqual(head.section.headers[0], (b":method", b"POST"))
        self.assertEqual((head.stream, head.ended, head.trailers), (1, False, False))
        self.assertEqual(body, DataReceived(1, b"body", 4, ended=True))
        session.send_headers(1, [(b":status", b"200")], ended=False)
        session.send_data(1, b"ok", ended=True)
        self.assertEqual(session.data_to_send(), frame(1, 4, 1, b"\x88") + frame(0, 1, 1, b"ok"))

    def test_events_do_not_depend_on_where_the_bytes_were_cut(self) -> None:
        sent = (
            START
            + frame(1, 0, 1, GET[:2])
            + frame(9, 4, 1, GET[2:])
            + frame(99, 0, 1, b"unknown")
            + frame(0, 8, 1, b"\x02hello\0\0")
            + frame(8, 0, 1, b"\0\0\0\1")
            + frame(1, 5, 1, b"\x40\x01a\x01b")
            + frame(1, 5, 3, GET)
            + frame(3, 0, 3, b"\0\0\0\x08")
            + frame(7, payload=bytes(8))
            + frame(0)
            + PING
        )
        request = [(b":method", b"GET"), (b":scheme", b"https"), (b":path", b"/"), (b":authority", b"h")]
        for pieces in every_split(sent):
            events = receive(HTTP2Session(client=False, settings=HTTP2Settings()), *pieces)
            failed = events.pop()
            expected = [
                SettingsReceived(),
                request,
                DataReceived(1, b"hello", 8, ended=False),
                WindowEnlarged(1),
                [(b"a", b"b")],
                request,
                HTTP2StreamReset(3, ErrorCode.CANCEL, by_peer=True),
                GoAwayReceived(0),
            ]
            self.assertEqual([show(event) for event in events], expected)
            assert isinstance(failed, Failed), failed
            self.assertEqual(failed.error.code, ErrorCode.PROTOCOL_ERROR)

    def test_violations_end_the_connection(self) -> None:
        get, rest = frame(1, 5, 1, GET), ErrorCode.PROTOCOL_ERROR
        table = [
            (frame(0, 0, 1, b"a"), rest),
            (frame(1, 5, 2, GET), rest),
            (frame(1, 5, 0, GET), rest),
            (frame(1, 5, 5, GET) + frame(1, 5, 3, GET), rest),
            (frame(1, 0, 1, GET) + PING, rest),
            (frame(1, 0, 1, GET) + frame(9, 4, 3), rest),
            (frame(9, 4, 1, GET), rest),
            (frame(1, 13, 1, b"\x05" + GET[:4]), rest),
            (frame(1, 0x25, 1, b"\0\0\0\1\0" + GET), rest),
            (frame(2, 0, 1, b"\0\0\0\1\0"), rest),
            (frame(3, 0, 1, bytes(4)), rest),
            (frame(5, 4, 1, bytes(4) + GET), rest),
            (frame(6, 0, 1, bytes(8)), rest),
            (frame(8, 0, 0, bytes(4)), rest),
            (frame(4, 0, 0, b"\0\2\0\0\0\2"), rest),
            (frame(4, 0, 0, b"\0\5\0\0\0\1"), rest),
            (frame(2, 0, 1, bytes(4)), ErrorCode.FRAME_SIZE_ERROR),
            (frame(4, 1, 0, bytes(6)), ErrorCode.FRAME_SIZE_ERROR),
            (frame(4, 0, 0, bytes(5)), ErrorCode.FRAME_SIZE_ERROR),
            (frame(7, 0, 0, bytes(7)), ErrorCode.FRAME_SIZE_ERROR),
            (b"\0\x40\x01\0\0\0\0\0\1", ErrorCode.FRAME_SIZE_ERROR),  # before it has arrived
            (frame(4, 0, 0, b"\0\4\x80\0\0\0"), ErrorCode.FLOW_CONTROL_ERROR),
            (frame(8, 0, 0, b"\x7f\xff\xff\xff"), ErrorCode.FLOW_CONTROL_ERROR),
            (get + frame(8, 0, 1, b"\x7f\xff\0\0") + frame(4, 0, 0, b"\0\4\x7f\xff\xff\xff"), 3),
            (frame(1, 5, 1, b"\xff"), ErrorCode.COMPRESSION_ERROR),
            (frame(1, 5, 1, b"\x3f\xff\xff\x1f"), ErrorCode.COMPRESSION_ERROR),
        ]
        for sent, code in table:
            session = server()
            failed = receive(session, sent, get)[-1]
            assert isinstance(failed, Failed), (sent, failed)
            self.assertEqual(failed.error.code, code, sent)
            self.assertEqual(session.data_to_send()[-4:], code.to_bytes(4, "big"), sent)
            self.assertEqual(receive(session, get), [])

    def test_connection_must_begin_with_its_preface_and_settings(self) -> None:
        for sent in (b"GET / HTTP/1.1\r\n", PREFACE + PING, PREFACE + frame(4, 1)):
            session = HTTP2Session(client=False, settings=HTTP2Settings())
            self.assertIsInstance(receive(session, sent)[-1], Failed, sent)

    def test_some_errors_end_only_their_stream(self) -> None:
        ended, begun = frame(1, 5, 1, GET), frame(1, 4, 1, GET)
        table = [
            (ended + frame(0, 0, 1, b"a"), ErrorCode.STREAM_CLOSED),
            (ended + frame(1, 5, 1, GET), ErrorCode.STREAM_CLOSED),
            (begun + frame(1, 4, 1, GET), ErrorCode.PROTOCOL_ERROR),
            (begun + frame(8, 0, 1, b"\x7f\xff\xff\xff"), ErrorCode.FLOW_CONTROL_ERROR),
        ]
        for sent, code in table:
            session = server()
            self.assertEqual(receive(session, sent)[-1], HTTP2StreamReset(1, code, by_peer=False), sent)
            self.assertEqual(session.data_to_send(), frame(3, 0, 1, code.to_bytes(4, "big")), sent)

    def test_frames_in_transit_to_a_stream_that_was_reset_are_ignored(self) -> None:
        session = server()
        receive(session, frame(1, 4, 1, GET))
        session.reset(1, 0)
        session.data_to_send()
        late = frame(0, 0, 1, b"a") + frame(8, 0, 1, b"\0\0\0\1") + frame(1, 5, 1, b"\x40\x01a\x01b")
        self.assertEqual(receive(session, late), [])
        self.assertEqual(session.data_to_send(), b"")
        # The headers have changed the table.
        self.assertEqual(show(receive(session, frame(1, 5, 3, b"\xbe"))[0]), [(b"a", b"b")])

    def test_interim_responses_precede_the_final_one(self) -> None:
        interim = frame(1, 4, 1, b"\x08\x03103")
        events = receive(client(), interim + interim + frame(1, 4, 1, b"\x88") + frame(1, 5, 1, b"\x40\x01a\x01b"))
        shown = [(event.trailers, event.ended) for event in events if isinstance(event, HeadersReceived)]
        self.assertEqual(shown, [(False, False), (False, False), (False, False), (True, True)])
        reset = HTTP2StreamReset(1, ErrorCode.PROTOCOL_ERROR, by_peer=False)
        self.assertEqual(receive(client(), frame(1, 5, 1, b"\x08\x03103")), [reset])
        self.assertEqual(receive(client(), interim + frame(0, 1, 1))[-1], reset)


class WindowTests(SynchronousTestCase):
    settings = HTTP2Settings(stream_window=100_000, connection_window=200_000)

    def fill(self, session: HTTP2Session, stream: int, size: int) -> None:
        """Receive data, without consuming it."""
        while size:
            piece = min(size, 10_000)
            self.assertEqual(len(receive(session, frame(0, 0, stream, bytes(piece)))), 1)
            size -= piece

    def test_peer_may_not_send_more_than_was_consumed(self) -> None:
        session = server(self.settings)
        receive(session, frame(1, 4, 1, GET) + frame(1, 4, 3, GET) + frame(1, 4, 5, GET))
        self.fill(session, 1, 100_000)
        self.fill(session, 3, 50_000)
        session.consume(3, 50_000)
        self.fill(session, 3, 50_000)
        self.assertEqual(session.unread, 150_000)
        [failed] = receive(session, frame(0, 0, 1, b"a"))
        assert isinstance(failed, Failed), failed
        self.assertEqual(failed.error.code, ErrorCode.FLOW_CONTROL_ERROR)

    def test_streams_that_are_not_read_leave_room_for_others(self) -> None:
        session = server(self.settings)
        receive(session, frame(1, 4, 1, GET) + frame(1, 4, 3, GET) + frame(1, 4, 5, GET))
        self.fill(session, 1, 100_000)
        self.fill(session, 3, 90_000)
        for _ in range(1000):
            self.fill(session, 5, 1000)
            session.consume(5, 1000)

    def test_peer_decides_how_much_is_sent(self) -> None:
        session = server()
        receive(session, frame(1, 5, 1, GET) + frame(1, 5, 3, GET))
        self.assertEqual(session.room(1), 16_384)
        receive(session, frame(4, payload=b"\0\4\0\0\0\x0a"))
        self.assertEqual(session.room(1), 10)
        session.send_data(1, bytes(10), ended=False)
        receive(session, frame(4, payload=b"\0\4\0\0\0\x05"))
        self.assertEqual((session.room(1), session.room(3)), (-5, 5))
        receive(session, frame(8, 0, 1, b"\0\0\0\x08"))
        self.assertEqual(session.room(1), 3)


class BudgetTests(SynchronousTestCase):
    def test_frames_are_counted_wherever_they_are_cut(self) -> None:
        data = frame(0, 0, 1, b"hello")
        sent = (PING + data) * 90
        for size in (1, 2, 9, 10, 17, 31, 1000, 10_000):
            session = server()
            receive(session, frame(1, 4, 1, GET))
            before = session.budget.left
            receive(session, *[sent[at : at + size] for at in range(0, len(sent), size)])
            self.assertEqual(session.budget.left, before - 90, size)

    def test_settings_cost_more_with_more_open_streams(self) -> None:
        session = server()
        receive(session, *[frame(1, 5, number, GET) for number in range(1, 200, 2)])
        before = session.budget.left
        self.assertEqual(len(session.receive_data(frame(4) * 10, 0.0)), 3)
        self.assertEqual(session.budget.left, before - 3 * 26)

    def test_window_update_costs_more_only_if_it_wakes_all_streams_for_little_data(self) -> None:
        for closed, increment, cost in ((False, 1, 1), (True, 1, 26), (True, 16_384, 1)):
            session = server()
            receive(session, *[frame(1, 5, number, GET) for number in range(1, 200, 2)])
            while closed and session.accepts_data:
                session.send_data(1, bytes(session.room(1)), False)
            before = session.budget.left
            receive(session, frame(8, payload=increment.to_bytes(4, "big")))
            self.assertEqual(before - session.budget.left, cost)

    def test_turn_processes_few_frames_and_fewer_requests(self) -> None:
        def requests(block: bytes) -> bytes:
            return b"".join(frame(1, 5, number, block) for number in range(1, 200, 2))

        table = [
            (frame(8, payload=b"\0\0\0\1") * 100, Budget.TURN),
            (requests(GET), 11),
            (requests(GET + b"\x82" * 1000), 4),
        ]
        for sent, expected in table:
            session = server()
            self.assertEqual(len(session.receive_data(sent, 0.0)), expected)
            self.assertTrue(session.held)
            session.hold(PING)
            self.assertEqual(len(receive(session, b"")), 100 - expected)
