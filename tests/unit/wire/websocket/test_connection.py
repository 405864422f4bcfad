from __future__ import annotations

import logging
import tracemalloc
from itertools import pairwise
from os import urandom

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import LocalProtocolError
from pico.wire.events import Failed
from pico.wire.websocket.connection import MASKED_FRAME, Bytes, ByteStream, Side, no_masks
from tests.unit.wire.splits import every_split
from tests.unit.wire.websocket.frames import (
    BINARY,
    CLOSE,
    CONT,
    PING,
    PONG,
    TEXT,
    Plain,
    close,
    feed,
    frame,
    frames,
    plain,
)

#: What comes in as (opcode, payload, fin), what is reported, and what is replied as (opcode, payload).
Case = tuple[list[tuple[int, bytes, bool]], list[Plain], list[tuple[int, bytes]]]

CASES: dict[str, Case] = {
    "one message": ([(BINARY, b"abc", True)], [("bytes", b"abc")], []),
    "an empty message": ([(BINARY, b"", True)], [], []),
    "length in 16 bits": ([(BINARY, b"x" * 126, True)], [("bytes", b"x" * 126)], []),
    "several messages": (
        [(BINARY, b"a", True), (BINARY, b"bc", True)],
        [("bytes", b"abc")],
        [],
    ),
    "continuations": (
        [(BINARY, b"a", False), (CONT, b"b", False), (CONT, b"", False), (CONT, b"c", True)],
        [("bytes", b"abc")],
        [],
    ),
    "a message without its end": ([(BINARY, b"a", False)], [("bytes", b"a")], []),
    "an empty beginning": ([(BINARY, b"", False), (CONT, b"a", True)], [("bytes", b"a")], []),
    "a ping": ([(PING, b"why", True)], [], [(PONG, b"why")]),
    "an unsolicited pong": ([(PONG, b"so", True)], [], []),
    "a text for the log": (
        [(PING, b"notice: why", True)],
        [("notice", b"why")],
        [(PONG, b"notice: why")],
    ),
    "a ping within a message": (
        [(BINARY, b"a", False), (PING, b"", True), (CONT, b"b", True)],
        [("bytes", b"ab")],
        [(PONG, b"")],
    ),
    "a Close": (
        [(BINARY, b"a", True), (CLOSE, close(1000), True)],
        [("bytes", b"a"), ("closed", 1000)],
        [(CLOSE, close(1000))],
    ),
    "a Close with a reason": (
        [(CLOSE, close(1001, b"bye"), True)],
        [("closed", 1001)],
        [(CLOSE, close(1001, b"bye"))],
    ),
    "a Close of our own kind": ([(CLOSE, close(4321), True)], [("closed", 4321)], [(CLOSE, close(4321))]),
    "a Close without a code": ([(CLOSE, b"", True)], [("closed", 1005)], [(CLOSE, b"")]),
    "what follows a Close": (
        [(CLOSE, close(1000), True), (BINARY, b"a", True), (PING, b"", True), (TEXT, b"t", True)],
        [("closed", 1000)],
        [(CLOSE, close(1000))],
    ),
    "text": (
        [(BINARY, b"a", True), (TEXT, b"t", True), (BINARY, b"b", True)],
        [("bytes", b"a"), ("failed", 1003)],
        [(CLOSE, close(1003, b"only binary messages are expected"))],
    ),
    "text among pings": (
        [(PING, b"1", True), (TEXT, b"t", True), (PING, b"2", True)],
        [("failed", 1003)],
        [(PONG, b"1"), (CLOSE, close(1003, b"only binary messages are expected"))],
    ),
    "text before a Close": (
        [(TEXT, b"t", True), (CLOSE, close(1000), True)],
        [("failed", 1003)],
        [(CLOSE, close(1003, b"only binary messages are expected"))],
    ),
    "text in pieces": (
        [(TEXT, b"t", False), (CONT, b"t", True)],
        [("failed", 1003)],
        [(CLOSE, close(1003, b"only binary messages are expected"))],
    ),
    "a continuation of nothing": (
        [(BINARY, b"a", True), (CONT, b"b", True), (BINARY, b"c", True)],
        [("bytes", b"a"), ("failed", 1002)],
        [(CLOSE, close(1002, b"unexpected continuation frame"))],
    ),
    "a message within a message": (
        [(BINARY, b"a", False), (BINARY, b"b", True)],
        [("bytes", b"a"), ("failed", 1002)],
        [(CLOSE, close(1002, b"expected a continuation frame"))],
    ),
    "a Close within a message": (
        [(BINARY, b"a", False), (CLOSE, close(1000), True)],
        [("bytes", b"a"), ("failed", 1002)],
        [(CLOSE, close(1002, b"incomplete fragmented message"))],
    ),
    "a Close cut short": (
        [(CLOSE, b"\x03", True)],
        [("failed", 1002)],
        [(CLOSE, close(1002, b"close frame too short"))],
    ),
    "a Close with a code that must not be sent": (
        [(CLOSE, close(1006), True)],
        [("failed", 1002)],
        [(CLOSE, close(1002, b"invalid status code"))],
    ),
    "a Close whose reason is no text": (
        [(CLOSE, close(1000, b"\xff"), True)],
        [("failed", 1007)],
        [(CLOSE, close(1007, b"close reason is not UTF-8"))],
    ),
    "a ping that is too long": (
        [(PING, b"x" * 126, True)],
        [("failed", 1002)],
        [(CLOSE, close(1002, b"control frame too long"))],
    ),
    "a ping in pieces": (
        [(PING, b"x", False)],
        [("failed", 1002)],
        [(CLOSE, close(1002, b"fragmented control frame"))],
    ),
    "an unknown kind of frame": (
        [(3, b"x", True)],
        [("failed", 1002)],
        [(CLOSE, close(1002, b"invalid opcode"))],
    ),
    "a reserved bit": (
        [(0x40 | BINARY, b"x", True)],
        [("failed", 1002)],
        [(CLOSE, close(1002, b"reserved bits must be 0"))],
    ),
}


def other(side: Side) -> Side:
    return Side.SERVER if side is Side.CLIENT else Side.CLIENT


class ReceiveTests(SynchronousTestCase):
    def test_frames_are_reported_and_answered_the_same_however_they_are_split(self) -> None:
        for name, (received, events, replies) in CASES.items():
            for side in Side:
                data = b"".join(frame(opcode, payload, fin=fin, to=side) for opcode, payload, fin in received)
                for pieces in every_split(data):
                    got, replied = feed(ByteStream(side, masks=urandom), pieces)
                    self.assertEqual(got, events, (name, side, pieces))
                    self.assertEqual([(kind, payload) for kind, _, payload in replied], replies, name)

    def test_data_is_reported_as_bytes(self) -> None:
        for side in Side:
            event = ByteStream(side, masks=urandom).receive_data(frame(BINARY, b"abc", to=side))[0]
            assert isinstance(event, Bytes)
            self.assertIs(type(event.data), bytes)

    def test_payload_is_reported_as_it_arrives(self) -> None:
        payload = bytes(range(256)) * 40
        for side in Side:
            for cuts in ([3, 10], [5000, 5001, 5002, 5003], [2, 4096, 8195]):
                stream = ByteStream(side, masks=urandom)
                data = frame(BINARY, payload, to=side)
                head = len(data) - len(payload)
                edges = [0, *(head + cut for cut in cuts), len(data)]
                for start, end in pairwise(edges):
                    (event,) = stream.receive_data(data[start:end])
                    self.assertEqual(event, Bytes(payload[max(0, start - head) : end - head]))

    def test_client_frames_must_be_masked_and_server_frames_must_not(self) -> None:
        for side in Side:
            events, _ = feed(ByteStream(side, masks=urandom), [frame(BINARY, b"abc", to=other(side))])
            self.assertEqual(events, [("failed", 1002)])

    def test_frame_size_is_limited_but_not_message_size(self) -> None:
        for side in Side:
            whole = frame(BINARY, b"x" * 127, to=side)
            self.assertEqual(feed(ByteStream(side, 127, masks=urandom), [whole])[0], [("bytes", b"x" * 127)])
            for pieces in every_split(whole):
                events, replies = feed(ByteStream(side, 126, masks=urandom), pieces)
                self.assertEqual(events, [("failed", 1009)])
                self.assertEqual(replies[0][2][:2], close(1009))
            self.assertEqual(feed(ByteStream(side, 126, masks=urandom), [whole[:4]])[0], [("failed", 1009)])
            first, more = (frame(kind, b"x" * 126, fin=False, to=side) for kind in (BINARY, CONT))
            events, _ = feed(ByteStream(side, 126, masks=urandom), [first + more * 9])
            self.assertEqual(events, [("bytes", b"x" * 1260)])

    def test_end_of_the_connection_ends_the_stream(self) -> None:
        for received in (b"", frame(BINARY, b"abc")[:3], frame(BINARY, b"abc", fin=False)):
            stream = ByteStream(Side.CLIENT, masks=urandom)
            stream.receive_data(received)
            self.assertFalse(stream.closed)
            self.assertEqual(plain(stream.receive_eof()), [("closed", 1006)])
            self.assertTrue(stream.closed)
            self.assertEqual(stream.receive_eof(), [])
            self.assertEqual(stream.receive_data(frame(BINARY, b"abc")), [])
            self.assertEqual(stream.data_to_send(), b"")

    def test_input_after_the_end_is_ignored(self) -> None:
        for last in (frame(CLOSE, close(1000)), frame(TEXT, b"t"), frame(CONT, b"c")):
            stream = ByteStream(Side.CLIENT, masks=urandom)
            feed(stream, [last])
            self.assertTrue(stream.closed)
            rest = [frame(PING), frame(BINARY, b"a"), frame(CLOSE, close(1000)), frame(TEXT)]
            self.assertEqual(feed(stream, rest), ([], []))
            self.assertEqual(stream.receive_eof(), [])

    def test_error_has_a_reason(self) -> None:
        event = ByteStream(Side.CLIENT, masks=urandom).receive_data(frame(CONT, b"c"))[0]
        assert isinstance(event, Failed)
        self.assertEqual(event.error.reason, "unexpected continuation frame")


class SendTests(SynchronousTestCase):
    def test_each_call_sends_one_binary_message(self) -> None:
        self.assertEqual(ByteStream(Side.SERVER).send(b"abc"), frame(BINARY, b"abc"))
        client = ByteStream(Side.CLIENT, masks=urandom)
        first, second = client.send(b"abc"), client.send(b"abc")
        self.assertEqual(frames(first), [(BINARY, True, b"abc")])
        self.assertNotEqual(first, second)
        self.assertEqual(first[1] & 0x80, 0x80)

    def test_client_fragments_large_messages(self) -> None:
        for size in (MASKED_FRAME - 1, MASKED_FRAME, MASKED_FRAME + 1, 3 * MASKED_FRAME):
            data = bytes(range(256)) * (size // 256) + b"x" * (size % 256)
            self.assertEqual(frames(ByteStream(Side.SERVER).send(data)), [(BINARY, True, data)])
            sent = frames(ByteStream(Side.CLIENT, masks=urandom).send(data))
            self.assertEqual(b"".join(payload for _, _, payload in sent), data)
            self.assertLessEqual(max(len(payload) for _, _, payload in sent), MASKED_FRAME)
            self.assertEqual([kind for kind, _, _ in sent], [BINARY] + [CONT] * (len(sent) - 1))
            self.assertEqual([fin for _, fin, _ in sent], [False] * (len(sent) - 1) + [True])

    def test_message_in_several_buffers_is_not_copied_by_a_server(self) -> None:
        pieces: list[bytes | memoryview] = [b"head", memoryview(bytes(70_000))[5:], b"x" * 70_000]
        whole = b"".join(pieces)
        sent = ByteStream(Side.SERVER).send_pieces(pieces)
        self.assertEqual(b"".join(sent), frame(BINARY, whole))
        for piece, given_piece in zip(sent[1:], pieces, strict=True):
            self.assertIs(piece, given_piece)
        for some in (pieces, pieces[:1], [b""]):
            made = frames(b"".join(ByteStream(Side.CLIENT, masks=urandom).send_pieces(some)))
            self.assertEqual(b"".join(payload for _, _, payload in made), b"".join(some))

    def test_every_client_frame_has_its_own_mask(self) -> None:
        self.assertRaises(LocalProtocolError, ByteStream, Side.CLIENT)
        asked = []

        def numbers(size: int) -> bytes:
            asked.append(size)
            return b"".join((len(asked) * 1000 + n).to_bytes(4, "big") for n in range(size // 4))

        stream = ByteStream(Side.CLIENT, masks=numbers)
        self.assertEqual(asked, [])
        count = 300
        sent = [stream.send(b"abc") for _ in range(count)]
        self.assertEqual(frames(b"".join(sent)), [(BINARY, True, b"abc")] * count)
        self.assertEqual(len({data[2:6] for data in sent}), count)
        self.assertLess(len(asked), count // 50)

    def test_client_without_masks_copies_nothing_and_is_understood(self) -> None:
        client, server = ByteStream(Side.CLIENT, masks=no_masks), ByteStream(Side.SERVER)
        pieces: list[bytes | memoryview] = [b"head", memoryview(b"x" * 300_000)]
        made = client.send_pieces(pieces)
        self.assertIs(pieces[1], made[-1])
        for message in (b"".join(made), client.send(b"y" * 600_000), client.notify(b"text")):
            events = server.receive_data(message)
            self.assertFalse([event for event in events if isinstance(event, Failed)])
            received = b"".join(event.data for event in events if isinstance(event, Bytes))
            self.assertIn(received, (b"head" + b"x" * 300_000, b"y" * 600_000, b""))

    def test_replies_are_sent_before_the_next_message(self) -> None:
        stream = ByteStream(Side.SERVER)
        stream.receive_data(frame(PING, b"why", to=Side.SERVER))
        self.assertEqual(stream.send(b"abc"), frame(PONG, b"why") + frame(BINARY, b"abc"))
        self.assertEqual(stream.data_to_send(), b"")

    def test_only_the_last_of_several_pings_is_answered(self) -> None:
        for side in Side:
            pings = b"".join(frame(PING, b"%d" % number, to=side) for number in range(1000))
            self.assertEqual(feed(ByteStream(side, masks=urandom), [pings]), ([], [(PONG, True, b"999")]))

    def test_close_frame_is_sent_once(self) -> None:
        stream = ByteStream(Side.SERVER)
        self.assertEqual(stream.close(), frame(CLOSE, close(1000)))
        self.assertEqual(stream.close(), b"")
        self.assertRaises(LocalProtocolError, stream.send, b"abc")
        self.assertEqual(ByteStream(Side.SERVER).close(1001), frame(CLOSE, close(1001)))

    def test_peer_may_finish_sending_after_our_close_frame(self) -> None:
        for side in Side:
            stream = ByteStream(side, masks=urandom)
            stream.close()
            data = frame(BINARY, b"late", to=side) + frame(PING, b"?", to=side)
            events, replies = feed(stream, [data, frame(CLOSE, close(1000), to=side)])
            self.assertEqual(events, [("bytes", b"late"), ("closed", 1000)])
            self.assertEqual(replies, [(PONG, True, b"?")])
            self.assertEqual(stream.send(b"x"), b"")

    def test_errors_after_our_close_frame_are_ignored(self) -> None:
        for side in Side:
            for fault in (frame(TEXT, b"t", to=side), frame(CONT, b"c", to=side)):
                stream = ByteStream(side, masks=urandom)
                stream.close()
                result = feed(stream, [frame(PING, b"1", to=side) + fault, frame(BINARY, b"b", to=side)])
                self.assertEqual(result, ([], [(PONG, True, b"1")]))
                self.assertEqual(plain(stream.receive_eof()), [("closed", 1006)])

    def test_sending_after_the_end_does_nothing(self) -> None:
        for last in (frame(CLOSE, close(1000)), frame(TEXT, b"t"), frame(CONT, b"c")):
            stream = ByteStream(Side.CLIENT, masks=urandom)
            feed(stream, [last])
            self.assertEqual(stream.send(b"abc"), b"")
            self.assertEqual(stream.close(), b"")
        stream = ByteStream(Side.CLIENT, masks=urandom)
        stream.receive_eof()
        self.assertEqual(stream.send(b"abc"), b"")
        self.assertEqual(stream.close(), b"")


class FootprintTests(SynchronousTestCase):
    def test_idle_stream_uses_little_memory(self) -> None:
        large = frame(BINARY, bytes(65_536))
        ByteStream(Side.CLIENT, masks=urandom).receive_data(large)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        before = tracemalloc.get_traced_memory()[0]
        idle = [ByteStream(Side.CLIENT, masks=urandom) for _ in range(100)]
        self.assertLess((tracemalloc.get_traced_memory()[0] - before) / len(idle), 1536)
        for stream in idle:
            stream.receive_data(large)
            stream.send(b"x" * 100)
        self.assertLess((tracemalloc.get_traced_memory()[0] - before) / len(idle), 1536)

    def test_payloads_are_not_logged(self) -> None:
        with self.assertNoLogs(level=logging.DEBUG):
            feed(ByteStream(Side.SERVER), [frame(BINARY, b"secret", to=Side.SERVER)])


class LanguageTests(SynchronousTestCase):
    messages = st.lists(
        st.tuples(
            st.sampled_from([BINARY, BINARY, CONT, PING, PONG, CLOSE, TEXT]),
            st.sampled_from([b"", b"a", b"\x03\xe8", b"x" * 125, b"y" * 130]),
            st.booleans(),
        ),
        max_size=8,
    )

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(messages, st.sampled_from(Side), st.data())
    def test_random_frames_are_read_the_same_however_they_are_split(
        self, received: list[tuple[int, bytes, bool]], side: Side, draw: st.DataObject
    ) -> None:
        data = b"".join(frame(opcode, payload, fin=fin, to=side) for opcode, payload, fin in received)
        places = draw.draw(st.lists(st.integers(0, len(data)), max_size=6))
        edges = [0, *sorted(places), len(data)]
        pieces = [data[a:b] for a, b in pairwise(edges)]
        self.assertEqual(feed(ByteStream(side, masks=urandom), [data]), feed(ByteStream(side, masks=urandom), pieces))

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(st.binary(max_size=200), st.sampled_from(Side), st.integers(0, 200))
    def test_random_bytes_raise_nothing(self, noise: bytes, side: Side, place: int) -> None:
        stream = ByteStream(side, masks=urandom)
        events, _ = feed(stream, [noise])
        again, _ = feed(ByteStream(side, masks=urandom), [noise[:place], noise[place:]])
        self.assertEqual(events, again)
        events += plain(stream.receive_eof())
        ends = [event for event in events if event[0] != "bytes"]
        self.assertEqual(events[-1:], ends)

    @settings(derandomize=True, deadline=None, max_examples=50)
    @given(st.lists(st.binary(max_size=300), max_size=10), st.sampled_from(Side), st.integers(1, 50))
    def test_each_side_receives_what_the_other_sends(self, sent: list[bytes], side: Side, step: int) -> None:
        sender, receiver = ByteStream(side, masks=urandom), ByteStream(other(side), masks=urandom)
        data = b"".join(map(sender.send, sent)) + sender.close(1001)
        events, replies = feed(receiver, [data[i : i + step] for i in range(0, len(data), step)])
        self.assertEqual(b"".join(what for kind, what in events if isinstance(what, bytes)), b"".join(sent))
        self.assertEqual(events[-1], ("closed", 1001))
        self.assertEqual(replies, [(CLOSE, True, close(1001))])
