from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.messages import FrameReader
from pico.agent.inspector.store import MAX_ENTRIES, Store
from pico.wire.websocket.connection import FIN, TEXT, make_header
from tests.heads import request_head
from tests.unit.agent.inspector.entries import add_entry, make_store

HEAD = request_head(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")


def text(size: int) -> bytes:
    return make_header(FIN | TEXT, size, 0) + b"x" * size


class StoreTests(SynchronousTestCase):
    def test_entries_are_found_by_number(self) -> None:
        store = make_store()
        entries = [add_entry(store) for _ in range(3)]
        self.assertEqual([store.find(number) for number in range(5)], [None, *entries, None])

    def test_oldest_entries_make_room(self) -> None:
        store = make_store(max_memory=100_000)
        entries = [add_entry(store, answer=b"x" * 20_000) for _ in range(10)]
        self.assertEqual([each.kept for each in entries], [False] * 6 + [True] * 4)
        self.assertEqual((store.first, store.find(6), store.find(7)), (7, None, entries[6]))
        self.assertEqual(store.used, sum(each.cost for each in store.entries))
        self.assertEqual(entries[0].response.data, b"")

    def test_request_that_does_not_fit_alone_is_forgotten(self) -> None:
        store = make_store(max_memory=10_000)
        entry = add_entry(store, b"GET /", b"A: " + b"x" * 20_000)
        self.assertEqual((entry.kept, store.used, len(store.entries), store.first), (False, 0, 0, 2))
        store.add_data(entry, True, b"more")
        store.touch(entry)
        self.assertEqual((store.used, entry.request.data, store.changes_after(0, 9)), (0, b"", []))

    def test_beginning_of_a_body_is_kept(self) -> None:
        store = make_store(max_body=10)
        entry = add_entry(store)
        for _ in range(5):
            store.add_data(entry, True, b"abcd")
        self.assertEqual((bytes(entry.request.data), entry.request.size), (b"abcdabcdab", 20))

    def test_body_in_many_pieces_is_counted_like_one(self) -> None:
        store = make_store()
        one, many = add_entry(store), add_entry(store)
        store.add_data(one, True, b"x" * 50_000)
        for _ in range(25_000):
            store.add_data(many, True, b"xx")
        self.assertEqual(many.request.data, one.request.data)
        self.assertLess(many.cost, 1.05 * one.cost)

    def test_unfinished_messages_are_counted_and_given_up_with_their_request(self) -> None:
        store = make_store(max_memory=100_000)
        readers = [FrameReader(True, store.max_body) for _ in range(10)]
        for reader in readers:
            entry = add_entry(store)
            store.read_messages(entry, reader)
            store.add_messages(entry, reader, make_header(FIN | TEXT, 90_000, 0) + b"x" * 30_000, 0.5)
        self.assertLess(store.used, 100_000)
        self.assertEqual([reader.held() for reader in readers], [0] * 7 + [30_000] * 3)

    def test_number_of_entries_is_limited(self) -> None:
        store = make_store(max_memory=100_000_000)
        for _ in range(MAX_ENTRIES + 5):
            store.begin("e", HEAD, 0)
        self.assertEqual((len(store.entries), store.first), (MAX_ENTRIES, 6))

    def test_newest_messages_are_kept(self) -> None:
        store = make_store(max_body=3000)
        entry, reader = add_entry(store), FrameReader(True, store.max_body)
        before = store.used
        for size in range(10):
            store.add_messages(entry, reader, text(500 + size), 0.5)
        assert entry.messages is not None
        self.assertEqual([each.size for each in entry.messages], [506, 507, 508, 509])
        self.assertEqual((entry.counts, entry.left_out), ((10, 0), 6))
        self.assertLess(store.used - before, 3000)

    def test_changes_come_in_their_order_each_entry_once(self) -> None:
        store = make_store()
        one, two, three = (add_entry(store) for _ in range(3))
        seen = store.version
        store.touch(two)
        store.touch(one)
        store.touch(two)
        self.assertEqual(store.changes_after(seen, 9), [one, two])
        self.assertEqual(store.changes_after(0, 2), [three, one])
        self.assertEqual(store.changes_after(store.version, 9), [])

    def test_watcher_learns_of_each_change_and_of_the_end_of_all(self) -> None:
        store, calls = Store(100_000, 1000), []
        store.changed.subscribe(lambda: calls.append(store.version))
        add_entry(store)
        self.assertEqual(len(calls), 2)
        store.clear()
        self.assertEqual((len(calls), store.first, store.used, store.changes_after(0, 9)), (3, 2, 0, []))
