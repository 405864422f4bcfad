"""What the calls of both sides of a connection return: first in conversations, then in every state."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from twisted.trial.unittest import SynchronousTestCase

from pico.errors import LocalProtocolError
from pico.wire.events import Failed
from pico.wire.http1 import client as http1_client
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import Data, EndOfMessage, Event, RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import Reading, ServerConnection, Writing

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
PUT = b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\n"


def make_client() -> ClientConnection:
    return ClientConnection(HeaderCache())


def make_server(received: bytes = GET) -> ServerConnection:
    server = ServerConnection(HeaderCache())
    server.receive_data(received)
    return server


def kinds(events: list[Event]) -> list[type]:
    return [type(event) for event in events]


class ServerConversationTests(SynchronousTestCase):
    def test_response_with_a_length(self) -> None:
        server = make_server(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        self.assertEqual(
            server.send_head(200, b"", [b"A: b", b"C: d"], length=5),
            b"HTTP/1.1 200 OK\r\nA: b\r\nC: d\r\nContent-Length: 5\r\n\r\n",
        )
        self.assertIsNot(server.writing, Writing.NOTHING)
        self.assertEqual(server.send_data(b"hel"), b"hel")
        self.assertEqual(server.send_data(b"lo"), b"lo")
        self.assertEqual(server.send_end([b"X: dropped"]), b"")
        self.assertEqual(server.next_request(), [])

    def test_response_of_unknown_length_is_chunked(self) -> None:
        server = make_server(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        self.assertEqual(
            server.send_head(404, b"Gone Fishing", [], length=None),
            b"HTTP/1.1 404 Gone Fishing\r\nTransfer-Encoding: chunked\r\n\r\n",
        )
        self.assertEqual(server.send_data(b"hello"), b"5\r\nhello\r\n")
        self.assertEqual(server.send_data(b""), b"")
        self.assertEqual(server.send_end([b"X: y", b"Z: 0"]), b"0\r\nX: y\r\nZ: 0\r\n\r\n")
        self.assertEqual(server.next_request(), [])

    def test_response_of_unknown_length_to_http_1_0_ends_with_the_connection(self) -> None:
        server = make_server(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
        self.assertEqual(server.send_head(200, b"", [], length=None), b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
        self.assertIs(server.writing, Writing.EOF)
        self.assertEqual(server.send_data(b"hello"), b"hello")
        self.assertEqual(server.send_end([b"X: dropped"]), b"")
        self.assertRaises(LocalProtocolError, server.next_request)

    def test_response_to_head_has_the_length_of_a_body_and_none(self) -> None:
        for length, line in ((5, b"Content-Length: 5\r\n"), (None, b"")):
            server = make_server(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n")
            self.assertEqual(server.send_head(200, b"", [], length=length), b"HTTP/1.1 200 OK\r\n" + line + b"\r\n")
            self.assertIs(server.writing, Writing.NOTHING)
            self.assertRaises(LocalProtocolError, server.send_data, b"hello")
            self.assertEqual(server.send_data(b"") + server.send_end([b"X: dropped"]), b"")
            self.assertEqual(server.next_request(), [])

    def test_204_and_304_have_no_body(self) -> None:
        for status, length, head in (
            (204, None, b"HTTP/1.1 204 No Content\r\n\r\n"),
            (204, 0, b"HTTP/1.1 204 No Content\r\n\r\n"),
            (304, 9, b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n\r\n"),
        ):
            server = make_server()
            self.assertEqual(server.send_head(status, b"", [], length=length), head)
            self.assertIs(server.writing, Writing.NOTHING)
            self.assertEqual(server.send_end(), b"")

    def test_interim_responses_come_first(self) -> None:
        server = make_server()
        self.assertEqual(server.send_informational(100, b"", []), b"HTTP/1.1 100 Continue\r\n\r\n")
        self.assertEqual(
            server.send_informational(103, b"", [b"Link: x"]), b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n"
        )
        self.assertIs(server.writing, Writing.HEAD)
        for status in (99, 101, 200, 500):
            self.assertRaises(LocalProtocolError, server.send_informational, status, b"", [])
        self.assertRaises(LocalProtocolError, server.send_head, 150, b"", [], length=None)
        server.send_head(200, b"", [], length=0)
        self.assertIsNot(server.writing, Writing.HEAD)

    def test_interim_responses_are_only_for_requests_of_http_1_1(self) -> None:
        for received in (b"GET / HTTP/1.0\r\n\r\n", b"GET / HT", b"\x16\x03\x01", b""):
            self.assertEqual(make_server(received).send_informational(100, b"", []), b"")

    def test_bytes_behind_an_upgrade_are_returned_once(self) -> None:
        server = make_server(GET + b"other pro")
        self.assertEqual(
            server.send_head(101, b"", [b"Connection: upgrade", b"Upgrade: x"], length=None),
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
        )
        self.assertFalse(server.keep_alive)
        self.assertEqual(server.receive_data(b"tocol"), [])
        self.assertEqual(server.take_leftover(), b"other protocol")
        self.assertEqual(server.take_leftover(), b"")
        self.assertEqual(server.receive_data(b"x") + server.receive_eof(), [])

    def test_pipelined_requests_are_read_one_by_one(self) -> None:
        server = make_server(b"GET /1 HTTP/1.1\r\nHost: a\r\n\r\nGET /2 HTTP/1.1\r\nHost: a\r\n\r\nGET /3 HT")
        self.assertEqual(server.receive_data(b"TP/1.1\r\nHost: a\r\n\r\n"), [])
        for target, held in ((b"/2", 28), (b"/3", 0)):
            server.send_head(204, b"", [], length=None)
            server.send_end()
            head, end = server.next_request()
            assert isinstance(head, RequestHead), head
            self.assertEqual((head.target, type(end), server.held), (target, EndOfMessage, held))

    def test_pipelined_requests_of_all_sizes_are_read_one_by_one(self) -> None:
        sizes = [0, 0, 1, 5000, 0, 4096, 20_000, *[0] * 500]
        request = b"POST /%d HTTP/1.1\r\nHost: a\r\nX: %b\r\nContent-Length: %d\r\n\r\n%b"
        server = make_server(b"".join(request % (size, b"x" * size, size, b"y" * size) for size in sizes))
        for size in sizes[1:]:
            server.send_head(204, b"", [], length=None)
            server.send_end()
            head, *body, end = server.next_request()
            assert isinstance(head, RequestHead), head
            self.assertEqual((head.method, head.target), (b"POST", b"/%d" % size))
            self.assertEqual(sum(len(event.data) for event in body if isinstance(event, Data)), size)
            self.assertIsInstance(end, EndOfMessage)
        self.assertEqual(server.held, 0)

    def test_connection_closes_if_the_response_begins_before_the_request_has_ended(self) -> None:
        for rest_comes_first in (True, False):
            server = make_server(PUT + b"ab")
            self.assertIn(b"\r\nConnection: close\r\n", server.send_head(200, b"", [], length=0))
            if rest_comes_first:
                self.assertEqual(kinds(server.receive_data(b"c")), [Data, EndOfMessage])
            server.send_end()
            if not rest_comes_first:
                self.assertRaises(LocalProtocolError, server.next_request)
                self.assertEqual(kinds(server.receive_data(b"c")), [Data, EndOfMessage])
            self.assertIs(server.reading, Reading.ENDED)
            self.assertRaises(LocalProtocolError, server.next_request)

    def test_nothing_is_read_after_an_error(self) -> None:
        server = make_server(b"")
        self.assertEqual(kinds(server.receive_data(b"\x16\x03\x01\r\n\r\n")), [Failed])
        self.assertEqual(server.receive_data(GET), [])
        self.assertEqual(
            server.send_head(400, b"", [], length=0),
            b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        )

    def test_end_of_input_is_an_error_within_a_request(self) -> None:
        chunked = b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab"
        for received, expected in (
            (b"", []),
            (GET, []),
            (b"\x16\x03\x01", []),
            (b"GET / HT", [Failed]),
            (PUT + b"ab", [Failed]),
            (chunked, [Failed]),
        ):
            server = make_server(received)
            self.assertEqual(kinds(server.receive_eof()), expected, received)
            self.assertEqual(server.receive_eof(), [])
            self.assertIn(b"HTTP/1.1 400 Bad Request\r\n", server.send_head(400, b"", [], length=0))


class CloseAfterResponseTests(SynchronousTestCase):
    def test_next_head_announces_the_close(self) -> None:
        server = make_server(GET + GET)
        self.assertEqual(server.send_head(204, b"", [], length=None), b"HTTP/1.1 204 No Content\r\n\r\n")
        server.send_end()
        server.next_request()
        server.close_after_response()
        self.assertEqual(server.send_informational(100, b"", []), b"HTTP/1.1 100 Continue\r\n\r\n")
        self.assertEqual(
            server.send_head(204, b"", [], length=None), b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"
        )
        server.send_end()
        self.assertRaises(LocalProtocolError, server.next_request)

    def test_response_that_has_begun_is_completed(self) -> None:
        server = make_server()
        server.send_head(200, b"", [], length=None)
        server.close_after_response()
        self.assertFalse(server.keep_alive)
        self.assertEqual(server.send_data(b"ab") + server.send_end(), b"2\r\nab\r\n0\r\n\r\n")
        self.assertRaises(LocalProtocolError, server.next_request)

    def test_connection_may_close_between_two_requests(self) -> None:
        server = make_server()
        server.send_head(204, b"", [], length=None)
        server.send_end()
        server.close_after_response()
        self.assertRaises(LocalProtocolError, server.next_request)

    def test_close_may_be_requested_at_any_point_of_a_request(self) -> None:
        for received in RESPONSE_LINES:
            for cut in range(len(received) + 1):
                server = make_server(received[:cut])
                server.close_after_response()
                server.receive_data(received[cut:])
                for line in server.send_head(200, b"", [], length=0).split(b"\r\n"):
                    self.assertNotEqual(line, b"Connection: keep-alive", (received, cut))
                self.assertFalse(server.keep_alive, (received, cut))


class ClientConversationTests(SynchronousTestCase):
    def test_request_without_a_body(self) -> None:
        client = make_client()
        self.assertEqual(client.send_request(b"GET", b"/", [b"Host: a"]), b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        self.assertEqual(client.send_end(), b"")
        self.assertFalse(client.reusable)
        self.assertEqual(
            kinds(client.receive_data(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")), [ResponseHead, Data]
        )
        self.assertFalse(client.reusable)
        self.assertEqual(kinds(client.receive_data(b"b")), [Data, EndOfMessage])
        self.assertTrue(client.reusable)

    def test_request_with_a_length(self) -> None:
        client = make_client()
        self.assertEqual(
            client.send_request(b"PUT", b"/x?y", [b"Host: a"], length=5),
            b"PUT /x?y HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n",
        )
        self.assertEqual(client.send_data(b"hel"), b"hel")
        self.assertEqual(client.send_data(b"lo"), b"lo")
        self.assertEqual(client.send_end([b"X: dropped"]), b"")

    def test_methods_that_usually_have_a_body_always_have_a_length(self) -> None:
        for method, line in ((b"POST", b"Content-Length: 0\r\n"), (b"DELETE", b"")):
            self.assertEqual(make_client().send_request(method, b"*", []), method + b" * HTTP/1.1\r\n" + line + b"\r\n")

    def test_request_of_unknown_length_is_chunked(self) -> None:
        client = make_client()
        self.assertEqual(
            client.send_request(b"PUT", b"/", [b"Host: a"], length=None),
            b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n",
        )
        self.assertEqual(client.send_data(b"hello"), b"5\r\nhello\r\n")
        self.assertEqual(client.send_data(b""), b"")
        self.assertEqual(client.send_end([b"X: y", b"Z: 0"]), b"0\r\nX: y\r\nZ: 0\r\n\r\n")

    def test_client_may_announce_the_close(self) -> None:
        client = make_client()
        self.assertEqual(
            client.send_request(b"GET", b"/", [], close=True), b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n"
        )
        client.send_end()
        client.receive_data(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertFalse(client.reusable)

    def test_bytes_behind_an_upgrade_are_returned_once(self) -> None:
        client = make_client()
        self.assertEqual(
            client.send_request(b"POST", b"/", [], length=2, upgrade=b"x"),
            b"POST / HTTP/1.1\r\nContent-Length: 2\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n",
        )
        (head,) = client.receive_data(
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\nother pro"
        )
        assert isinstance(head, ResponseHead), head
        self.assertEqual((head.status, head.upgrade, client.reading), (101, b"x", http1_client.Reading.SWITCHED))
        self.assertEqual(client.send_data(b"ab") + client.send_end(), b"ab")
        self.assertEqual(client.receive_data(b"tocol") + client.receive_eof(), [])
        self.assertEqual(client.take_leftover(), b"other protocol")
        self.assertEqual(client.take_leftover(), b"")
        self.assertFalse(client.reusable)

    def test_request_may_end_after_its_response(self) -> None:
        client = make_client()
        client.send_request(b"PUT", b"/", [], length=2)
        client.receive_data(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertFalse(client.reusable)
        self.assertEqual(client.send_data(b"ab") + client.send_end(), b"ab")
        self.assertTrue(client.reusable)

    def test_end_of_input_ends_some_responses_and_is_an_error_within_others(self) -> None:
        for received, expected in (
            (b"HTTP/1.1 200 OK\r\n\r\nab", [EndOfMessage]),
            (b"HTTP/1.1 2", [Failed]),
            (b"HTTP/1.1 100 Continue\r\n\r\n", [Failed]),
            (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab", [Failed]),
            (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab", [Failed]),
            (b"HTTP/1.1 204 No Content\r\n\r\n", []),
            (b"SSH-2.0-x\r\n\r\n", []),
        ):
            client = make_client()
            client.send_request(b"GET", b"/", [])
            client.send_end()
            client.receive_data(received)
            self.assertEqual(kinds(client.receive_eof()), expected, received)
            self.assertFalse(client.reusable)
            self.assertEqual(client.receive_data(b"x") + client.receive_eof(), [])


# Every state

CLOSE = b"Connection: close\r\n"
KEEP = b"Connection: keep-alive\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n"

#: What a server can have received, the line about the connection in a response with a length, and the lines about both
#: in one without.
RESPONSE_LINES = {
    b"GET / HTTP/1.1\r\nHost: a\r\n\r\n": (b"", CHUNKED),
    b"GET / HTTP/1.1\r\nHost: a\r\n\r\nGET /2 HT": (b"", CHUNKED),
    b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n": (CLOSE, CHUNKED + CLOSE),
    b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab": (b"", CHUNKED),
    b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n": (b"", CHUNKED),
    b"GET / HTTP/1.0\r\n\r\n": (CLOSE, CLOSE),
    b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n": (KEEP, CLOSE),
    # No complete request.
    b"": (CLOSE, CHUNKED + CLOSE),
    b"GET / HT": (CLOSE, CHUNKED + CLOSE),
    b"\x16\x03\x01": (CLOSE, CHUNKED + CLOSE),
    b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nab": (CLOSE, CHUNKED + CLOSE),
    b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab": (CLOSE, CHUNKED + CLOSE),
    b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\ng\r\n": (CLOSE, CHUNKED + CLOSE),
    b"PUT / HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 3\r\n\r\nab": (CLOSE, CLOSE),
}

SERVER_CALLS: Mapping[str, Callable[[ServerConnection], object]] = {
    "interim": lambda server: server.send_informational(103, b"", []),
    "200": lambda server: server.send_head(200, b"", [], length=2),
    "200, no length": lambda server: server.send_head(200, b"", [], length=None),
    "204": lambda server: server.send_head(204, b"", [], length=None),
    "101": lambda server: server.send_head(101, b"", [], length=None),
    "data": lambda server: server.send_data(b"ab"),
    "no data": lambda server: server.send_data(b""),
    "end": lambda server: server.send_end(),
    "next": lambda server: server.next_request(),
    "leftover": lambda server: server.take_leftover(),
}

#: Which calls are allowed after others. The next request can only be read if the connection stays open.
SERVER_MAY: Mapping[tuple[str, ...], set[str]] = {
    (): {"interim", "200", "200, no length", "204", "101"},
    ("200",): {"data", "no data"},
    ("200", "data"): {"no data", "end"},
    ("200", "data", "end"): {"next"},
    ("200, no length",): {"data", "no data", "end"},
    ("200, no length", "data", "end"): {"next"},
    ("204",): {"no data", "end"},
    ("204", "end"): {"next"},
    ("101",): {"leftover"},
}

CLIENT_CALLS: Mapping[str, Callable[[ClientConnection], object]] = {
    "GET": lambda client: client.send_request(b"GET", b"/", []),
    "PUT": lambda client: client.send_request(b"PUT", b"/", [], length=2),
    "PUT, no length": lambda client: client.send_request(b"PUT", b"/", [], length=None, upgrade=b"x"),
    "data": lambda client: client.send_data(b"ab"),
    "no data": lambda client: client.send_data(b""),
    "end": lambda client: client.send_end(),
    "leftover": lambda client: client.take_leftover(),
}

#: Which calls are allowed after others, whatever was received.
CLIENT_MAY: Mapping[tuple[str, ...], set[str]] = {
    ("GET",): {"no data", "end"},
    ("PUT",): {"data", "no data"},
    ("PUT", "data"): {"no data", "end"},
    ("PUT, no length",): {"data", "no data", "end"},
}

#: What a client can have received, and whether it may then send another request.
REUSABLE = {
    b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc": True,
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n": True,
    b"HTTP/1.1 204 No Content\r\n\r\n": True,
    b"HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nContent-Length: 0\r\n\r\n": True,
    b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n": False,
    b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n": False,
    b"HTTP/1.1 204 No Content\r\n\r\nH": False,
    b"SSH-2.0-x\r\n\r\n": False,
    # No complete response.
    b"": False,
    b"HTTP/1.1 2": False,
    b"HTTP/1.1 100 Continue\r\n\r\n": False,
    b"HTTP/1.1 200 OK\r\n\r\nab": False,
    b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab": False,
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nab": False,
}


class StateTests(SynchronousTestCase):
    def test_head_of_a_response_says_where_it_ends_and_whether_the_connection_stays_open(self) -> None:
        for received, (connection, both) in RESPONSE_LINES.items():
            for status, length, head in (
                (200, 2, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n" + connection),
                (200, None, b"HTTP/1.1 200 OK\r\n" + both),
                (204, None, b"HTTP/1.1 204 No Content\r\n" + connection),
                (304, 9, b"HTTP/1.1 304 Not Modified\r\nContent-Length: 9\r\n" + connection),
            ):
                server = make_server(received)
                self.assertEqual(server.send_head(status, b"", [], length=length), head + b"\r\n", received)
                self.assertEqual(server.keep_alive, CLOSE not in head, received)
            last = make_server(received).send_head(499, b"", [], length=0, close=True)
            self.assertEqual(last, b"HTTP/1.1 499 \r\nContent-Length: 0\r\nConnection: close\r\n\r\n", received)

    def test_server_refuses_calls_out_of_order(self) -> None:
        for received in RESPONSE_LINES:
            for before, allowed in SERVER_MAY.items():
                server = make_server(received)
                for name in before:
                    SERVER_CALLS[name](server)
                expected = allowed if server.keep_alive else allowed - {"next"}
                found = self.allowed(SERVER_CALLS, lambda: make_server(received), before)  # noqa: B023
                self.assertEqual(found, expected, (received, before))

    def test_client_refuses_calls_out_of_order(self) -> None:
        self.assertEqual(self.allowed(CLIENT_CALLS, make_client), {"GET", "PUT", "PUT, no length"})
        for received in REUSABLE:
            for before, allowed in CLIENT_MAY.items():
                found = self.allowed(CLIENT_CALLS, make_client, before, received)
                self.assertEqual(found, allowed, (received, before))

    def test_client_may_send_another_request_after_a_complete_response(self) -> None:
        for received, reusable in REUSABLE.items():
            expected = {"GET", "PUT", "PUT, no length"} if reusable else set()
            found = self.allowed(CLIENT_CALLS, make_client, ("GET", "end"), received)
            self.assertEqual(found, expected, received)

    def allowed(
        self,
        calls: Mapping[str, Callable[..., object]],
        make: Callable[[], ServerConnection | ClientConnection],
        before: Collection[str] = (),
        received: bytes = b"",
    ) -> set[str]:
        """Try each call on a connection of its own, after others, and return those that are not refused."""
        names = set()
        for name, call in calls.items():
            connection = make()
            for each in before:
                calls[each](connection)
            connection.receive_data(received)
            try:
                call(connection)
            except LocalProtocolError:
                continue
            names.add(name)
        return names
