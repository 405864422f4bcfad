"""Tests for :mod:`pico.wire.link_handshake`."""

from __future__ import annotations

import hmac
import struct
from collections.abc import Iterable, Sequence
from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from pico.base.names import NodeId
from pico.errors import LocalProtocolError
from pico.wire.events import Failed
from pico.wire.link_handshake import (
    MAX_BODY,
    MAX_ID,
    MAX_KEYS,
    Authenticated,
    Event,
    Handshake,
    HandshakeFailure,
    NodeInstance,
    Purpose,
    Role,
    State,
)

A = NodeInstance(NodeId("a"), 11)
B = NodeInstance(NodeId("b"), 22)
OLD, NEW, OTHER = b"the old key", b"the new key", b"another key"

HELLO, PROOF, REFUSAL = 1, 2, 3

#: What a client reports of "b".
FOUND_B = Authenticated(B, Purpose.LINK)


def dialler(
    keys: Sequence[bytes] = (OLD,),
    own: NodeInstance = A,
    nonce: bytes = b"d" * 32,
    purpose: Purpose = Purpose.LINK,
    expected: NodeInstance | None = None,
) -> Handshake:
    return Handshake(Role.CLIENT, own, keys, nonce, deadline=10.0, purpose=purpose, expected=expected)


def acceptor(keys: Sequence[bytes] = (OLD,), own: NodeInstance = B, nonce: bytes = b"a" * 32) -> Handshake:
    return Handshake(Role.SERVER, own, keys, nonce, deadline=10.0)


def message(kind: int, body: bytes) -> bytes:
    return struct.pack("!BH", kind, len(body)) + body


def hello(
    own: NodeInstance = A, *, magic: bytes = b"PICO", version: int = 1, mode: int = 1, nonce: bytes = b"x" * 32
) -> bytes:
    return message(HELLO, magic + struct.pack("!BB32sQ", version, mode, nonce, own.generation) + own.id.encode())


def run(one: Handshake, other: Handshake, *, size: int = 1 << 20) -> tuple[list[Event], list[Event]]:
    """Let a dialler and an acceptor speak until nothing is left to say; the acceptor accepts.

    :param size: bytes delivered at a time.
    :return: what each reported.
    """
    events: tuple[list[Event], list[Event]] = ([], [])
    moved = True
    while moved:
        moved = False
        for source, target, heard in ((one, other, events[1]), (other, one, events[0])):
            data = source.data_to_send()
            for pos in range(0, len(data), size):
                moved = True
                new = target.receive_data(data[pos : pos + size])
                heard += new
                if target.state is State.DECIDING:
                    target.accept()
    return events


def refusals(events: Iterable[Event]) -> list[int]:
    return [event.error.code for event in events if isinstance(event, Failed)]


def recorded(one: Handshake, other: Handshake) -> tuple[list[bytes], list[bytes]]:
    first = one.data_to_send()
    other.receive_data(first)
    second = other.data_to_send()
    one.receive_data(second)
    third = one.data_to_send()
    other.receive_data(third)
    other.accept()
    fourth = other.data_to_send()
    one.receive_data(fourth)
    assert one.state is State.AGREED and other.state is State.AGREED
    return [first, third], [second, fourth]


class HandshakeTests(SynchronousTestCase):
    def test_nodes_with_the_same_keys_agree_on_identity_and_purpose(self) -> None:
        for keys in ((OLD,), ()):
            for purpose in Purpose:
                one, other = dialler(keys, purpose=purpose), acceptor(keys)
                self.assertEqual(run(one, other), ([Authenticated(B, purpose)], [Authenticated(A, purpose)]))
                self.assertEqual((one.state, other.state), (State.AGREED, State.AGREED))

    def test_handshake_works_byte_by_byte(self) -> None:
        self.assertEqual(run(dialler(), acceptor(), size=1), ([FOUND_B], [Authenticated(A, Purpose.LINK)]))

    def test_messages_may_be_split_anywhere(self) -> None:
        from_one, from_other = recorded(dialler(), acceptor())
        for cut in range(len(from_other[1]) + 4):
            one = dialler()
            one.receive_data(from_other[0])
            data = from_other[1] + b"more"
            events = one.receive_data(data[:cut]) + one.receive_data(data[cut:])
            self.assertEqual(events, [FOUND_B])
            self.assertEqual(one.take_leftover(), b"more")
        for cut in range(len(from_one[0])):
            other = acceptor()
            self.assertEqual(other.receive_data(from_one[0][:cut]), [])
            self.assertEqual(other.data_to_send(), b"")
            self.assertEqual(other.receive_data(from_one[0][cut:]), [])
            self.assertEqual(other.data_to_send(), from_other[0])

    def test_message_encoding(self) -> None:
        (first, third), (second, fourth) = recorded(dialler(), acceptor())
        self.assertEqual(first, hello(A, nonce=b"d" * 32))
        self.assertEqual(second, hello(B, nonce=b"a" * 32))
        key = hmac.digest(OLD, b"pico node link 1", "sha256")
        proof = hmac.digest(key, b"dialler\0" + first + second + b"\x02", "sha256")
        self.assertEqual(third, message(PROOF, b"\x02" + proof))
        self.assertEqual(fourth, message(PROOF, hmac.digest(key, b"acceptor\0" + first + second + b"\x02", "sha256")))

    def test_keys_are_rotated_without_a_gap(self) -> None:
        steps: list[tuple[bytes, ...]] = [(OLD,), (OLD, NEW), (NEW, OLD), (NEW,)]
        for before, after in pairwise(steps):
            for one, other in ((before, after), (after, before), (after, after)):
                self.assertEqual(run(dialler(one), acceptor(other))[0], [FOUND_B])

    def test_client_refuses_another_node_than_expected(self) -> None:
        self.assertEqual(run(dialler(expected=B), acceptor())[0], [FOUND_B])
        for expected, words in (
            (NodeInstance(NodeId("c"), 22), "it is b, not c"),
            (NodeInstance(NodeId("b"), 23), "b has been restarted"),
        ):
            one, other = run(dialler(expected=expected), acceptor())
            self.assertEqual(
                (refusals(one), refusals(other)), ([HandshakeFailure.WRONG_NODE], [HandshakeFailure.WRONG_NODE])
            )
            assert isinstance(one[0], Failed)
            self.assertEqual(str(one[0].error), words)

    def test_server_may_refuse_with_any_reason(self) -> None:
        for refusal in HandshakeFailure:
            one, other = dialler(), acceptor()
            other.receive_data(one.data_to_send())
            one.receive_data(other.data_to_send())
            other.receive_data(one.data_to_send())
            other.refuse(refusal)
            self.assertEqual(refusals(one.receive_data(other.data_to_send())), [refusal])
            self.assertEqual((one.state, other.state), (State.FAILED, State.FAILED))

    def test_unknown_refusal_is_a_refusal(self) -> None:
        for body in (b"\xff", b""):
            self.assertEqual(refusals(dialler().receive_data(message(REFUSAL, body))), [HandshakeFailure.MALFORMED])


class StrangerTests(SynchronousTestCase):
    def test_wrong_key_is_refused_by_both_sides(self) -> None:
        one, other = dialler((OTHER,)), acceptor((OLD, NEW))
        one_heard, other_heard = run(one, other)
        self.assertEqual(
            (refusals(one_heard), refusals(other_heard)), ([HandshakeFailure.PROOF], [HandshakeFailure.PROOF])
        )
        for proof in (b"", b"p" * 32, b"p" * 33):
            one = dialler()
            one.receive_data(hello(B))
            self.assertEqual(refusals(one.receive_data(message(PROOF, proof))), [HandshakeFailure.PROOF])

    def test_node_with_keys_refuses_one_without(self) -> None:
        for one_keys, other_keys in (((), (OLD,)), ((OLD,), ())):
            one, other = run(dialler(one_keys), acceptor(other_keys))
            self.assertEqual((refusals(one), refusals(other)), ([HandshakeFailure.MODE], [HandshakeFailure.MODE]))

    def test_proof_must_match_the_mode(self) -> None:
        for keys, mode, proof in (((OLD,), 1, b""), ((), 0, b"p" * 32)):
            other = acceptor(keys)
            other.receive_data(hello(A, mode=mode))
            self.assertEqual(refusals(other.receive_data(message(PROOF, b"\x02" + proof))), [HandshakeFailure.PROOF])

    def test_recording_proves_nothing(self) -> None:
        from_one, from_other = recorded(dialler(), acceptor())
        other = acceptor(nonce=b"n" * 32)
        self.assertEqual(refusals(other.receive_data(b"".join(from_one))), [HandshakeFailure.PROOF])
        one = dialler(nonce=b"n" * 32)
        self.assertEqual(refusals(one.receive_data(b"".join(from_other))), [HandshakeFailure.PROOF])

    def test_reflected_messages_prove_nothing(self) -> None:
        one = dialler()
        self.assertEqual(refusals(one.receive_data(one.data_to_send())), [HandshakeFailure.ITSELF])
        one = dialler()
        one.receive_data(hello(B, nonce=b"d" * 32))
        _, _, proof = one.data_to_send().partition(message(PROOF, b"\x02" + bytes(32))[:4])
        self.assertEqual(len(proof), 32)
        self.assertEqual(refusals(one.receive_data(message(PROOF, proof))), [HandshakeFailure.PROOF])

    def test_relayed_messages_under_another_name_prove_nothing(self) -> None:
        one, other = dialler(), acceptor()
        mallory = NodeInstance(NodeId("m"), 1)
        one.data_to_send()
        other.receive_data(hello(mallory, nonce=b"d" * 32))
        one.receive_data(hello(mallory, nonce=b"a" * 32))
        self.assertEqual(refusals(other.receive_data(one.data_to_send())), [HandshakeFailure.PROOF])

    def test_node_with_the_same_id_is_refused(self) -> None:
        for generation, refusal in ((11, HandshakeFailure.ITSELF), (12, HandshakeFailure.SAME_ID)):
            one, other = run(dialler(), acceptor(own=NodeInstance(A.id, generation)))
            self.assertEqual((refusals(one), refusals(other)), ([refusal], [refusal]))

    @settings(derandomize=True, deadline=None, max_examples=100)
    @given(st.integers(0, 3), st.integers(0, 400), st.integers(0, 7))
    def test_any_changed_bit_prevents_agreement(self, which: int, at: int, bit: int) -> None:
        one, other = dialler(), acceptor()
        sources = (one, other)
        for turn in range(4):
            source, target = sources[turn % 2], sources[1 - turn % 2]
            data = bytearray(source.data_to_send())
            if turn == which and data:
                data[at % len(data)] ^= 1 << bit
            target.receive_data(bytes(data))
            if target.state is State.DECIDING:
                target.accept()
        self.assertFalse(one.state is State.AGREED and other.state is State.AGREED)
        self.assertIsNot(one.state, State.AGREED)


class FaultTests(SynchronousTestCase):
    #: What comes first, and why it is refused.
    TABLE: tuple[tuple[bytes, HandshakeFailure], ...] = (
        (b"GET / HTTP/1.1\r\n", HandshakeFailure.MALFORMED),
        (b"\x00\x00\x00", HandshakeFailure.MALFORMED),
        (struct.pack("!BH", HELLO, MAX_BODY + 1), HandshakeFailure.MALFORMED),
        (message(4, b""), HandshakeFailure.MALFORMED),
        (message(HELLO, b""), HandshakeFailure.MALFORMED),
        (hello(magic=b"PIKO"), HandshakeFailure.MALFORMED),
        (hello(NodeInstance(NodeId(""), 1)), HandshakeFailure.MALFORMED),
        (hello(NodeInstance(NodeId("i" * (MAX_ID + 1)), 1)), HandshakeFailure.MALFORMED),
        (hello(NodeInstance(NodeId("two\nlines"), 1)), HandshakeFailure.MALFORMED),
        (
            hello()[:1] + struct.pack("!H", 49) + hello(NodeInstance(NodeId(""), 1))[3:] + b"\xff\xff\xff",
            HandshakeFailure.MALFORMED,
        ),
        (hello(version=2), HandshakeFailure.VERSION),
        (hello(mode=2), HandshakeFailure.MODE),
        (message(PROOF, b"\x02" + bytes(32)), HandshakeFailure.MALFORMED),
    )

    def test_invalid_first_message_is_refused_however_it_is_split(self) -> None:
        for data, refusal in self.TABLE:
            for cut in range(len(data)):
                other = acceptor()
                events = other.receive_data(data[:cut]) + other.receive_data(data[cut:])
                self.assertEqual(refusals(events), [refusal], data)
                self.assertEqual(other.data_to_send(), message(REFUSAL, bytes((refusal,))))
                self.assertEqual(other.receive_data(hello()), [])
                self.assertEqual(other.receive_eof(), [])
                self.assertIsNone(other.next_deadline())

    def test_invalid_second_message_is_refused(self) -> None:
        for data, refusal in (
            (hello(), HandshakeFailure.MALFORMED),
            (message(PROOF, b""), HandshakeFailure.MALFORMED),
            (message(PROOF, b"\x09" + bytes(32)), HandshakeFailure.PURPOSE),
            (message(REFUSAL, b"\x04"), HandshakeFailure.PROOF),
        ):
            other = acceptor()
            other.receive_data(hello())
            self.assertEqual(refusals(other.receive_data(data)), [refusal])

    def test_connection_closed_before_agreement_is_a_failure(self) -> None:
        for side in (dialler(), acceptor()):
            side.data_to_send()
            self.assertEqual(refusals(side.receive_eof()), [HandshakeFailure.CLOSED])
            self.assertEqual(side.data_to_send(), b"")
        one, other = dialler(), acceptor()
        run(one, other)
        self.assertEqual((one.receive_eof(), other.receive_eof()), ([], []))

    def test_handshake_times_out(self) -> None:
        for side in (dialler(), acceptor()):
            side.data_to_send()
            self.assertEqual(side.next_deadline(), 10.0)
            self.assertEqual(side.handle_timer(9.9), [])
            self.assertEqual(refusals(side.handle_timer(10.0)), [HandshakeFailure.TIMEOUT])
            self.assertEqual(side.data_to_send(), message(REFUSAL, bytes((HandshakeFailure.TIMEOUT,))))
            self.assertEqual(side.handle_timer(11.0), [])
        one, other = dialler(), acceptor()
        run(one, other)
        self.assertEqual((one.next_deadline(), other.next_deadline()), (None, None))

    def test_invalid_arguments_and_calls_raise(self) -> None:
        for own, keys, nonce in (
            (NodeInstance(NodeId(""), 1), (OLD,), b"n" * 32),
            (NodeInstance(NodeId("i" * 256), 1), (OLD,), b"n" * 32),
            (A, (OLD,), b"short"),
            (A, (OLD, b""), b"n" * 32),
            (A, (OLD,) * (MAX_KEYS + 1), b"n" * 32),
        ):
            self.assertRaises(LocalProtocolError, acceptor, keys, own, nonce)
        for side in (dialler(), acceptor()):
            self.assertRaises(LocalProtocolError, side.accept)
            self.assertRaises(LocalProtocolError, side.refuse, HandshakeFailure.DRAINING)

    def test_no_secret_is_sent_or_shown(self) -> None:
        one, other = dialler((OTHER,)), acceptor()
        said = str(run(one, other)) + repr(one) + repr(other)
        from_one, from_other = recorded(dialler(), acceptor())
        sent = b"".join(from_one + from_other)
        for key in (OLD, NEW, OTHER):
            self.assertNotIn(key, sent)
            self.assertNotIn(key.decode(), said)
