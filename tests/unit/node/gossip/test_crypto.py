"""Tests for :mod:`pico.node.gossip.sessions`."""

from __future__ import annotations

from itertools import pairwise

from twisted.trial.unittest import SynchronousTestCase

from pico.node.gossip.sessions import ANY_RECEIVER, Encryptor, Keyring, read_header

HERE = b"\x01" * 8
THERE = b"\x02" * 8
OLD = b"an old secret of the group"
NEW = b"a new secret of the group"


def opened(keyring: Keyring, data: bytes) -> bytes | None:
    header = read_header(data)
    assert header is not None
    decryptor = keyring.find_decryptor(data, header)
    return None if decryptor is None else decryptor.decrypt(data, header)


class SealTests(SynchronousTestCase):
    def test_datagram_has_the_documented_bytes(self) -> None:
        plain = Keyring().encryptor(HERE).encrypt(THERE, b"messages")
        self.assertEqual(plain, b"\x01" + HERE + THERE + bytes.fromhex("000000000001") + b"messages")
        sealed = Keyring([OLD]).encryptor(HERE).encrypt(THERE, b"messages")
        self.assertEqual(sealed[:23], b"\x02" + plain[1:23])
        self.assertEqual(len(sealed), len(plain) + 16)
        self.assertNotIn(b"messages", sealed)
        for keys, data in ((Keyring(), plain), (Keyring([OLD]), sealed)):
            self.assertEqual(keys.overhead, len(data) - 8)

    def test_datagram_is_decrypted_with_the_secret(self) -> None:
        for secrets in ([], [OLD]):
            self.assertEqual(
                opened(Keyring(secrets), Keyring(secrets).encryptor(HERE).encrypt(ANY_RECEIVER, b"messages")),
                b"messages",
            )

    def test_modified_datagrams_are_refused(self) -> None:
        keys = Keyring([OLD])
        data = keys.encryptor(HERE).encrypt(THERE, b"messages")
        for position in range(len(data) * 8):
            changed = bytearray(data)
            changed[position // 8] ^= 1 << position % 8
            self.assertIsNone(opened(keys, bytes(changed)), position)
        for other in (data[:-1], data + b"\0", data[:23]):
            self.assertIsNone(opened(keys, other))

    def test_datagrams_with_another_secret_or_none_are_refused(self) -> None:
        for mine, theirs in (([OLD], [NEW]), ([OLD], []), ([], [OLD])):
            self.assertIsNone(
                opened(Keyring(mine), Keyring(theirs).encryptor(HERE).encrypt(ANY_RECEIVER, b"messages")),
                (mine, theirs),
            )

    def test_secret_can_be_changed_in_steps(self) -> None:
        steps = [Keyring([OLD]), Keyring([OLD, NEW]), Keyring([NEW, OLD]), Keyring([NEW])]
        for first, second in pairwise(steps):
            for one, other in ((first, second), (second, first)):
                self.assertEqual(opened(other, one.encryptor(HERE).encrypt(ANY_RECEIVER, b"messages")), b"messages")
        self.assertIsNone(opened(steps[0], steps[2].encryptor(HERE).encrypt(ANY_RECEIVER, b"messages")))

    def test_decryptor_is_bound_to_one_instance(self) -> None:
        keys = Keyring([NEW, OLD])
        encryptor = Keyring([OLD]).encryptor(HERE)
        first = encryptor.encrypt(ANY_RECEIVER, b"first")
        header = read_header(first)
        assert header is not None
        decryptor = keys.find_decryptor(first, header)
        assert decryptor is not None
        second = encryptor.encrypt(ANY_RECEIVER, b"second")
        header = read_header(second)
        assert header is not None
        self.assertEqual((header.sender, header.receiver, header.counter), (HERE, ANY_RECEIVER, 2))
        self.assertEqual(decryptor.decrypt(second, header), b"second")
        other = Keyring([OLD]).encryptor(THERE).encrypt(ANY_RECEIVER, b"third")
        header = read_header(other)
        assert header is not None
        self.assertIsNone(decryptor.decrypt(other, header))

    def test_same_messages_are_encrypted_differently_each_time(self) -> None:
        keys = Keyring([OLD])
        one, other = keys.encryptor(HERE), keys.encryptor(THERE)
        made = [encryptor.encrypt(ANY_RECEIVER, b"messages")[23:] for encryptor in (one, one, other, other)]
        self.assertEqual(len(set(made)), 4)
        self.assertEqual((one.counter, other.counter), (2, 2))

    def test_short_datagrams_and_secrets_are_refused(self) -> None:
        for length in range(23):
            self.assertIsNone(read_header(bytes(length)))
        with self.assertRaises(ValueError) as caught:
            Keyring([OLD, b"short"])
        self.assertNotIn("short", str(caught.exception).replace("shorter", ""))

    def test_counters_have_six_bytes(self) -> None:
        encryptor: Encryptor = Keyring([OLD]).encryptor(HERE)
        encryptor.counter = 2**40
        data = encryptor.encrypt(ANY_RECEIVER, b"messages")
        header = read_header(data)
        assert header is not None
        self.assertEqual(header.counter, 2**40 + 1)
        self.assertEqual(opened(Keyring([OLD]), data), b"messages")
