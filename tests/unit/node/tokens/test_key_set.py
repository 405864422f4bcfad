"""Tests for :mod:`pico.node.tokens.key_set`."""

from __future__ import annotations

import json
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.errors import PicoError
from pico.net.web_client import WebClient
from pico.node.tokens.key_set import MAX_KEY_SET, MIN_INTERVAL, PublishedKeys, fetch_key_set, read_key_set
from pico.testing import MemoryNetwork
from tests.log_events import keep_log_events
from tests.unit.node.server.network import Service
from tests.unit.node.tokens.signed_tokens import jwk_of


def key_set(*ids: str) -> bytes:
    return json.dumps({"keys": [jwk_of("ES256", kid=kid) for kid in ids]}).encode()


class PublishedKeysTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.reads: list[Deferred[bytes]] = []
        self.log = keep_log_events(self)
        self.source = PublishedKeys("https://issuer/keys", self.read, clock=self.clock, max_age=3600, timeout=5)

    def read(self) -> Deferred[bytes]:
        self.reads.append(Deferred())
        return self.reads[-1]

    @property
    def ids(self) -> list[str]:
        return [key.id for key in self.source.keys]

    def load(self, *ids: str) -> None:
        self.assertTrue(self.source.refresh())
        self.reads[-1].callback(key_set(*ids))

    def test_keys_are_read_once_at_a_time(self) -> None:
        self.assertEqual((self.ids, self.reads), ([], []))
        self.assertTrue(self.source.refresh())
        self.clock.advance(4)
        self.assertTrue(self.source.refresh())
        (read,) = self.reads
        read.callback(key_set("a"))
        self.assertEqual(self.ids, ["a"])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_keys_are_not_read_more_often_than_allowed(self) -> None:
        self.load("a")
        self.clock.advance(MIN_INTERVAL - 1)
        self.assertFalse(self.source.refresh())
        self.clock.advance(1)
        self.load("a", "b")
        self.assertEqual(self.ids, ["a", "b"])

    def test_keys_are_due_when_they_are_old(self) -> None:
        self.assertLess(self.source.due, self.clock.seconds())
        self.load("a")
        self.assertEqual(self.source.due, 3600)

    def test_unchanged_keys_are_not_replaced(self) -> None:
        self.load("a")
        keys = self.source.keys
        self.clock.advance(3600)
        self.load("a")
        self.assertIs(self.source.keys, keys)

    def test_old_keys_remain_valid_while_the_issuer_fails(self) -> None:
        self.load("a")
        answers: list[tuple[PicoError | bytes | None, str]] = [
            (PicoError("connection refused"), "connection refused"),
            (b"<html>", "not a JSON Web Key Set"),
            (b'{"keys": []}', "no usable key"),
            (None, "no answer within 5s"),
        ]
        for answer, reason in answers:
            self.clock.advance(MIN_INTERVAL)
            self.source.refresh()
            if isinstance(answer, PicoError):
                self.reads[-1].errback(answer)
            elif answer is not None:
                self.reads[-1].callback(answer)
            self.clock.advance(5)
            self.assertEqual(self.ids, ["a"])
            message = self.log.messages("auth")[-1]
            self.assertIn(reason, message)
            self.assertTrue(message.endswith("; the old ones remain valid"), message)
            self.assertLessEqual(self.source.due, self.clock.seconds() + MIN_INTERVAL)

    def test_start_waits_for_the_first_answer(self) -> None:
        waiting = self.source.when_loaded()
        self.assertNoResult(waiting)
        self.reads[0].errback(PicoError("no route"))
        self.successResultOf(waiting)
        self.assertIn("tokens cannot be verified", self.log.messages("auth")[-1])

    def test_reload_gets_the_keys_even_if_that_was_done_recently(self) -> None:
        self.load("a")
        waiting = self.source.when_loaded()
        self.reads[-1].callback(key_set("b"))
        self.successResultOf(waiting)
        self.assertEqual(self.ids, ["b"])


class ReadTests(SynchronousTestCase):
    def test_keys_are_fetched_over_http(self) -> None:
        network = MemoryNetwork()
        host = network.host("node")
        client = WebClient(host, connect_timeout=3, max_body=2000)

        def fetch(path: str) -> Deferred[bytes]:
            fetching = Deferred.fromCoroutine(fetch_key_set(client, f"http://issuer{path}"))
            network.pump()
            return fetching

        self.assertIn("no address", str(self.failureResultOf(fetch("/keys"), PicoError).value))
        service = Service(key_set("a"))
        network.host("issuer").listenTCP(80, service)
        self.assertEqual(self.successResultOf(fetch("/keys?x=1")), key_set("a"))
        self.assertTrue(service.received.startswith(b"GET /keys?x=1 HTTP/1.1\r\n"))
        for response, reason in [
            (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", "status 404"),
            (b"HTTP/1.1 200 OK\r\nContent-Length: 2001\r\n\r\n" + bytes(2001), "larger than 2000 bytes"),
        ]:
            service.response = response
            self.assertIn(reason, str(self.failureResultOf(fetch("/keys"), PicoError).value))

    def test_keys_are_read_from_a_file(self) -> None:
        path = Path(self.mktemp())
        self.failureResultOf(Deferred.fromCoroutine(read_key_set(str(path))), OSError)
        path.write_bytes(key_set("a"))
        self.assertEqual(self.successResultOf(Deferred.fromCoroutine(read_key_set(str(path)))), key_set("a"))
        path.write_bytes(bytes(MAX_KEY_SET + 1))
        self.failureResultOf(Deferred.fromCoroutine(read_key_set(str(path))), ValueError)
