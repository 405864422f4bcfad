from __future__ import annotations

import zlib

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.search import Search, no_filter_in
from pico.agent.inspector.store import Entry
from tests.unit.agent.inspector.entries import add_entry, make_store

STRIPE = (b"POST /hooks/stripe?x=1", b"Content-Type: application/json", b"X-Pico-Client: 203.0.113.9")

CASES = [
    ("", [1, 2, 3]),
    ("stripe", [1]),
    ("STRIPE", [1]),
    ("status:5xx", [1]),
    ("status:200", [2, 3]),
    ("status:5", [1]),
    ("status:5xx path:/hooks", [1]),
    ("status:5xx path:/cart", []),
    ("-status:5xx", [2, 3]),
    ("-status:200 -status:5xx", []),
    ("method:post", [1]),
    ("type:json", [1]),
    ("from:203.0.113", [1]),
    ("is:failed", [1]),
    ("is:replay", [3]),
    ("took:>1s", [2]),
    ("took:<1s", [1, 3]),
    ("took:500", [2]),
    ("invoice", [1]),
    ("keyerror", [1]),
    ('"two words"', [2]),
    ("two words", [2]),
    ("packed", [3]),
    ("status:", []),
    ("is:unknown", []),
    ('"open', []),
    ("-", [1, 2, 3]),
]


class SearchTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.store = make_store()
        add_entry(
            self.store,
            *STRIPE,
            body=b'{"type": "invoice"}',
            status=b"500 No",
            answer=b"KeyError",
            answer_lines=(b"Content-Type: application/json",),
        )
        add_entry(self.store, b"GET /cart", answer=b"these are two words").took = 1.5
        packed = zlib.compress(b"this is packed")
        add_entry(self.store, b"GET /", answer=packed, answer_lines=(b"Content-Encoding: deflate",)).replay_of = 2

    def found(self, query: str, endpoint: str = "") -> list[int]:
        found, others, looked = Search(query, endpoint).split([*self.store.entries])
        self.assertEqual((len(found) + len(others), looked), (3, 3))
        return [entry.number for entry in found]

    def test_words(self) -> None:
        for query, expected in CASES:
            with self.subTest(query):
                self.assertEqual(self.found(query), expected)

    def test_secrets_are_found_only_on_request(self) -> None:
        entry = add_entry(make_store(), b"POST /?token=one1", b"Cookie: a=two2", body=b'{"password": "three3"}')
        for query in ("one1", "path:one1", "two2", "three3"):
            self.assertEqual((Search(query).matches(entry), Search(query, secrets=True).matches(entry)), (False, True))
        self.assertTrue(Search("password").matches(entry))

    def test_endpoint(self) -> None:
        self.assertEqual((self.found("", "shop"), self.found("", "other")), ([1, 2, 3], []))

    def test_large_entries_are_searched_a_few_at_a_time(self) -> None:
        store = make_store(max_memory=10_000_000, max_body=1_000_000)
        entries: list[Entry] = [add_entry(store, answer=b"x" * 600_000) for _ in range(5)]
        found, others, looked = Search("xy").split(entries)
        self.assertEqual((found, others, looked), ([], entries[:2], 2))

    def test_word_that_only_looks_like_a_filter(self) -> None:
        for query, word in (("status:5xx a", ""), ("is:failed is:open", ""), ("a is:b", "is:b"), ("b:c", "b:c")):
            self.assertEqual(no_filter_in(query), word)
