"""Both sides of the byte stream against wsproto, an independent implementation."""

from __future__ import annotations

from os import urandom

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, Pong, TextMessage

from pico.wire.websocket.connection import MASKED_FRAME, ByteStream, Side
from tests.unit.wire.websocket.frames import feed, plain


def joined(side: Side) -> tuple[ByteStream, Connection]:
    theirs = ConnectionType.SERVER if side is Side.CLIENT else ConnectionType.CLIENT
    return ByteStream(side, masks=urandom), Connection(theirs)


def content(connection: Connection) -> bytes:
    return b"".join(bytes(event.data) for event in connection.events() if isinstance(event, BytesMessage))


class OracleTests(SynchronousTestCase):
    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(
        st.sampled_from(Side),
        st.lists(st.tuples(st.binary(max_size=400), st.booleans()), max_size=8),
        st.integers(1, 60),
    )
    def test_we_read_what_wsproto_sends(self, side: Side, sent: list[tuple[bytes, bool]], step: int) -> None:
        ours, theirs = joined(side)
        data = b"".join(theirs.send(BytesMessage(payload, message_finished=fin)) for payload, fin in sent)
        events, replies = feed(ours, [data[i : i + step] for i in range(0, len(data), step)])
        content = b"".join(payload for payload, _ in sent)
        self.assertEqual(events, [("bytes", content)] if content else [])
        self.assertEqual(replies, [])

    @settings(derandomize=True, deadline=None, max_examples=60)
    @given(st.sampled_from(Side), st.lists(st.binary(max_size=400), max_size=8), st.integers(1, 60))
    def test_wsproto_reads_what_we_send(self, side: Side, sent: list[bytes], step: int) -> None:
        ours, theirs = joined(side)
        data = b"".join(map(ours.send, sent))
        received = b""
        for start in range(0, len(data), step):
            theirs.receive_data(data[start : start + step])
            received += content(theirs)
        self.assertEqual(received, b"".join(sent))

    def test_messages_of_every_length_form_arrive_both_ways(self) -> None:
        for side in Side:
            for size in (0, 1, 125, 126, 127, 65_535, 65_536, MASKED_FRAME + 1, 3 * MASKED_FRAME + 7):
                data = (b"0123456789abcdef" * (size // 16 + 1))[:size]
                ours, theirs = joined(side)
                theirs.receive_data(ours.send(data))
                self.assertEqual(content(theirs), data)
                events, _ = feed(ours, [theirs.send(BytesMessage(data))])
                self.assertEqual(events, [("bytes", data)] if data else [])

    def test_wsproto_gets_its_pongs(self) -> None:
        for side in Side:
            ours, theirs = joined(side)
            ours.receive_data(theirs.send(Ping(b"why")))
            theirs.receive_data(ours.data_to_send())
            self.assertEqual(list(theirs.events()), [Pong(b"why")])

    def test_close_frame_of_wsproto_is_answered(self) -> None:
        for side in Side:
            ours, theirs = joined(side)
            events = ours.receive_data(theirs.send(CloseConnection(1001, "bye")))
            self.assertEqual(plain(events), [("closed", 1001)])
            theirs.receive_data(ours.data_to_send())
            self.assertEqual(list(theirs.events()), [CloseConnection(1001, "bye")])

    def test_wsproto_answers_our_close_frame(self) -> None:
        for side in Side:
            ours, theirs = joined(side)
            theirs.receive_data(ours.close(1000))
            (event,) = theirs.events()
            assert isinstance(event, CloseConnection)
            self.assertEqual(event.code, 1000)
            self.assertEqual(plain(ours.receive_data(theirs.send(event.response()))), [("closed", 1000)])

    def test_text_message_of_wsproto_is_rejected(self) -> None:
        for side in Side:
            ours, theirs = joined(side)
            self.assertEqual(plain(ours.receive_data(theirs.send(TextMessage("hello")))), [("failed", 1003)])
            theirs.receive_data(ours.data_to_send())
            (event,) = theirs.events()
            assert isinstance(event, CloseConnection)
            self.assertEqual(event.code, 1003)
