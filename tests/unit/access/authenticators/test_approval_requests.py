from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.access.authenticators.approval_requests import (
    KEPT,
    MAX_KEPT,
    MAX_WAITING,
    WAIT,
    AccessRequest,
    AccessRequests,
    Reply,
    describe_browser,
    readable_text,
)
from pico.access.sealed import Scope

SHOP = Scope("acme", "shop", "shop.example.com")
SAFARI = "Mozilla/5.0 (iPhone; CPU iPhone OS 17_0 like Mac OS X) AppleWebKit/605.1 Version/17.0 Mobile/15E Safari/604.1"
EDGE = "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 Chrome/131.0 Safari/537.36 Edg/131.0"


class RingsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.replies: dict[str, tuple[str, float]] = {}
        self.rings = AccessRequests(5, lambda scope: self.replies)

    def ring(self, client: str, now: float = 0.0) -> AccessRequest | None:
        return self.rings.add(f"{client} {now}", SHOP, "Grace", "Safari", client, now)

    def test_client_rings_once_until_the_owner_had_time_to_answer(self) -> None:
        self.assertIsNotNone(self.ring("2001:db8::1"))
        self.assertIsNone(self.ring("2001:db8::2", 10))
        self.assertIsNotNone(self.ring("2001:db8::2", WAIT))

    def test_answered_request_no_longer_counts_as_waiting(self) -> None:
        for now, reply in enumerate(("yes", "no", "always") * MAX_WAITING):
            ring = self.ring("192.0.2.1", now)
            assert ring is not None
            self.assertIsNone(self.ring("192.0.2.1", now + 0.5))
            self.replies[str(ring.number)] = reply, now + 0.5

    def test_visitor_is_forgotten_when_the_number_is_used_again(self) -> None:
        first = ring = self.ring("192.0.2.1")
        for now in range(1, 91):
            assert ring is not None
            self.replies[str(ring.number)] = "no", now - 0.5
            ring = self.ring("192.0.2.2", now)
        assert first is not None and ring is not None
        self.assertEqual(ring.number, first.number)
        self.assertIsNone(self.rings.find("192.0.2.1 0.0", SHOP))

    def test_few_visitors_wait_and_are_remembered(self) -> None:
        # A Piko server does not tell their addresses.
        found = [self.ring("", now) for now in range(MAX_WAITING + 5)]
        self.assertEqual(len([ring for ring in found if ring is not None]), MAX_WAITING)
        for number in range(2 * MAX_KEPT):
            self.ring("", WAIT * 2 + number * WAIT / MAX_WAITING)
        self.assertIsNone(self.rings.find(" 0", SHOP))

    def test_ring_is_found_only_where_it_was_and_for_a_while(self) -> None:
        ring = self.ring("192.0.2.1")
        self.assertEqual(self.rings.find("192.0.2.1 0.0", SHOP), ring)
        self.assertIsNone(self.rings.find("192.0.2.1 0.0", Scope("acme", "blog", SHOP.host)))
        self.ring("192.0.2.2", KEPT)
        self.assertIsNone(self.rings.find("192.0.2.1 0.0", SHOP))

    def test_reply_counts_only_for_the_visitor_who_had_the_number_then(self) -> None:
        ring = self.ring("192.0.2.1", 100)
        assert ring is not None
        for given, expected in ((99, None), (100, Reply.TODAY), (100 + WAIT, None)):
            self.assertIs(ring.reply_in({str(ring.number): ("yes", given)}), expected)
        self.assertIsNone(ring.reply_in({"9": ("yes", 100)}))


class TextTests(SynchronousTestCase):
    def test_name_is_shown_without_what_could_deceive(self) -> None:
        for text, shown in (
            ("  Grace\tHopper ", "Grace Hopper"),
            ("\x1b[2J\x07Grace\r\nlet in? y", "[2J Grace let in? y"),
            ("\N{RIGHT-TO-LEFT OVERRIDE}ecarG", "ecarG"),
            ("ليلى حداد", "ليلى حداد"),
            ("x" * 99, "x" * 40),
            ("\x00", ""),
        ):
            self.assertEqual(readable_text(text), shown)

    def test_browser_is_described_in_our_words(self) -> None:
        for text, shown in ((SAFARI, "Safari on iPhone"), (EDGE, "Edge on Windows"), ("\x1b[31mcurl/8", "a browser")):
            self.assertEqual(describe_browser(text), shown)
