from __future__ import annotations

import gzip

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.inspector.bodies import MAX_DECOMPRESSED
from pico.agent.inspector.compare import Row, compare
from tests.unit.agent.inspector.entries import add_entry, make_store

JSON = (b"Content-Type: application/json",)

CART = b"""{"cart": "c_8812", "updated": "14:02:20", "lines": [{"sku": "lamp", "price": 7.00}],
    "total": 12.00, "request": "01JFX3TB0A"}"""
LATER = CART.replace(b"14:02:20", b"14:03:02").replace(b"12.00", b"13.00").replace(b"01JFX3TB0A", b"01JFX3VK4C")

CASES = [
    ("the same", b"hello", b"hello", [], 0),
    ("one number", CART, LATER, [("total", "12.00", "13.00")], 2),
    ("a name says that it is an id", b'{"id": 17}', b'{"id": 18}', [], 1),
    ("no id, but a number", b'{"count": 17}', b'{"count": 18}', [("count", "17", "18")], 0),
    ("a member more", b'{"a": 1}', b'{"a": 1, "b": 2}', [("b", "", "2")], 0),
    ("an item more", b'{"a": [1, 2]}', b'{"a": [1, 2, 3]}', [("a[2]", "", "3")], 0),
    ("headers of the replay", b'{"headers": {"A": 1}}', b'{"headers": {"A": 1, "X-Pico-Replay": "5"}}', [], 1),
    ("text", b"a\nb\nc", b"a\nx\nc", [("line 2", "b", "x")], 0),
    ("dates in text", b"it is 2026-12-24T14:02:09Z", b"it is 2026-12-25T09:00:00Z", [], 1),
    ("no text", b"\xff\xfe", b"\xff\xfd\x00", [("body", "2 bytes", "3 bytes")], 0),
    ("secrets stay hidden", b'{"token": "a"}', b'{"token": "b"}', [], 1),
    ("an id that is gone", b'{"id": 17}', b'{"id": null}', [("id", "17", "null")], 0),
]

#: A response, one from a minute later, and its repetition; the places that differ, and those that are ignored.
REPEATED = [
    ((b'{"n": 1}', b'{"n": 2}', b'{"n": 3}'), [], ["n"]),
    ((b'{"user_id": 1}', b'{"user_id": 2}', b'{"user_id": 2}'), ["user_id"], []),
    ((b"sku AB12CD34E", b"sku XY98ZW76V", b"sku XY98ZW76V"), ["line 1"], []),
    ((b'[{"id": 1, "price": 7}]', b'[{"id": 2, "price": 8}]', b'[{"id": 3, "price": 8}]'), ["[0]"], []),
    ((b'{"at": "14:02:11"}', b'{"at": "14:03:11"}', b'{"at": "14:03:11"}'), [], ["at"]),
    ((b'{"exp": 1798120000}', b'{"exp": 1798120060}', b'{"exp": 1798120060}'), [], ["exp"]),
    ((b'{"due_at": "2026-01-01T10:00:00Z"}', *[b'{"due_at": "2026-02-01T10:00:00Z"}'] * 2), ["due_at"], []),
]


class CompareTests(SynchronousTestCase):
    def test_bodies(self) -> None:
        for name, was, now, differences, noise in CASES:
            with self.subTest(name):
                store = make_store()
                found = compare(add_entry(store, answer=was), add_entry(store, answer=now))
                self.assertEqual([(each.where, each.was, each.now) for each in found.differences], differences)
                self.assertEqual(found.noise, noise)

    def test_status_and_headers(self) -> None:
        store = make_store()
        one = add_entry(store, answer_lines=(b"Date: Thu, 24 Dec 2026 14:02:11 GMT", b"X-A: 1", b"Server: x"))
        two = add_entry(
            store, status=b"500 No", answer_lines=(b"Date: Thu, 24 Dec 2026 14:03:11 GMT", b"X-A: 2", b"Server: x")
        )
        found = compare(one, two)
        self.assertEqual([each.where for each in found.differences], ["status", "header x-a"])
        self.assertEqual(found.noise, 0)

    def test_with_a_repetition_only_what_varies_or_follows_the_clock_is_ignored(self) -> None:
        for answers, differences, ignored in REPEATED:
            with self.subTest(answers):
                store = make_store()
                was, now, again = (add_entry(store, answer=answer) for answer in answers)
                was.began -= 60
                found = compare(was, now, again)
                self.assertEqual([each.where for each in found.differences], differences)
                self.assertEqual([each.where for each in found.ignored], ignored)

    def test_end_of_a_compressed_body_is_compared(self) -> None:
        for padding, where, incomplete in ((300_000, "total", False), (MAX_DECOMPRESSED, "body", True)):
            store, lines = make_store(), (b"Content-Encoding: gzip",)
            answers = (b'{"a": "%b", "total": %d}' % (b"x" * padding, total) for total in (12, 13))
            found = compare(*(add_entry(store, answer=gzip.compress(each), answer_lines=lines) for each in answers))
            self.assertEqual(
                ([each.where for each in found.differences], bool(found.incomplete)), ([where], incomplete)
            )

    def test_bodies_that_were_cut_are_not_called_the_same(self) -> None:
        store = make_store(max_body=3)
        found = compare(add_entry(store, answer=b"abcd"), add_entry(store, answer=b"abce"))
        self.assertEqual(found.incomplete, "only 3 of 4 bytes of its body were kept; set inspect.max_body")

    def test_repeated_header_is_compared_in_full(self) -> None:
        store = make_store()
        one, two = (add_entry(store, answer_lines=(first, b"Vary: z")) for first in (b"Vary: a", b"Vary: b"))
        self.assertEqual([each.where for each in compare(one, two).differences], ["header vary"])

    def test_rows_show_what_has_changed_within_a_line(self) -> None:
        store = make_store()
        found = compare(
            add_entry(store, answer=b'{"a": 12.00, "b": 1}'), add_entry(store, answer=b'{"a": 13.00, "b": 1}')
        )
        self.assertEqual(
            found.rows,
            [
                Row("same", 1, ("{", "", ""), 1, ("{", "", "")),
                Row("change", 2, ('  "a": ', "12.00", ","), 2, ('  "a": ', "13.00", ",")),
                Row("same", 3, ('  "b": 1', "", ""), 3, ('  "b": 1', "", "")),
                Row("same", 4, ("}", "", ""), 4, ("}", "", "")),
            ],
        )

    def test_large_bodies_are_compared_line_by_line(self) -> None:
        store = make_store()
        one, two = (b"\n".join(b"%d" % (number * factor) for number in range(3000)) for factor in (1, 2))
        self.assertEqual(len(compare(add_entry(store, answer=one), add_entry(store, answer=two)).differences), 2999)
