from __future__ import annotations

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from pico.access.limits import HeldBodies, RequestRate


class HeldBodiesTests(SynchronousTestCase):
    def test_oldest_body_is_given_up_when_there_is_no_room(self) -> None:
        given_up: list[str] = []
        bodies = HeldBodies(10)
        for name, size, expected in (
            ("a", 4, ""),
            ("b", 4, ""),
            ("c", 2, ""),
            ("c", 3, "a"),
            ("b", 7, ""),
            ("c", 4, "b"),
            ("d", 11, "cd"),
            ("e", 10, ""),
        ):
            bodies.hold(name, size, partial(given_up.append, name))
            self.assertEqual("".join(given_up), expected, (name, size))
            given_up.clear()

    def test_decided_requests_leave_their_room(self) -> None:
        bodies = HeldBodies(10)
        for name in "abc":
            bodies.hold(name, 10, partial(self.fail, name))
            bodies.release(name)
            bodies.release(name)


class RequestRateTests(SynchronousTestCase):
    def test_client_may_send_all_at_once_and_then_at_the_rate(self) -> None:
        rate = RequestRate(4, 60)
        self.assertEqual([rate.begin("203.0.113.9", 100) for _ in range(6)], [0, 0, 0, 0, 15, 15])
        self.assertEqual([rate.begin("203.0.113.9", 114.5) for _ in range(2)], [1, 1])
        self.assertEqual([rate.begin("203.0.113.9", 115) for _ in range(2)], [0, 15])
        self.assertEqual([rate.begin("203.0.113.9", 1000) for _ in range(5)], [0, 0, 0, 0, 15])

    def test_each_client_has_its_own_limit(self) -> None:
        rate = RequestRate(1, 1)
        for client, wait in (
            ("203.0.113.9", 0),
            ("203.0.113.10", 0),
            ("::ffff:203.0.113.9", 1),
            ("2001:db8:1:2::1", 0),
            ("2001:db8:1:2:ffff::", 1),
            ("2001:db8:1:3::1", 0),
            ("", 0),
            ("", 1),
        ):
            self.assertEqual(rate.begin(client, 5), wait, client)

    def test_idle_clients_are_forgotten_first(self) -> None:
        rate = RequestRate(2, 60, max_clients=2)
        waits = [rate.begin(client, 0) for client in ("a", "b", "a", "c", "a", "b", "b", "b")]
        self.assertEqual(waits, [0, 0, 0, 0, 30, 0, 0, 30])
