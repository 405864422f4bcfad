"""Tests for :mod:`pico.net.http2`, with real services of HTTP/1.1 behind the intermediary."""

from __future__ import annotations

from pico.net.http.client import FailureKind
from pico.net.http.exchange import Exchange
from pico.net.http.server import ServerSettings
from pico.net.http2.connection import HTTP2Settings
from pico.net.http2.server import LINGER, MAX_HEAD_BYTES, UnreadBodies
from tests.unit.net.http2.clients import HEAD, HTTP2Client, HTTP2TestCase, frame


class RequestTests(HTTP2TestCase):
    def test_request_is_sent_to_the_service_and_its_response_to_the_client(self) -> None:
        answer = self.client.ask()
        self.intermediary.pump()
        self.assertEqual(self.peer().take(), b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        self.respond(b"HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 2\r\n\r\nok")
        self.assertEqual(answer.head, {b":status": b"200", b"x-a": b"b", b"content-length": b"2"})
        self.assertEqual((answer.body, answer.ended, answer.reset), (b"ok", True, None))
        exchange = self.intermediary.finished_exchanges[0]
        self.assertEqual((exchange.status, exchange.failure, exchange.bytes_out), (200, None, 2))

    def test_what_a_rule_takes_from_a_path_stays_in_the_next_request(self) -> None:
        # From the second one on, the headers are known.
        for _ in range(4):
            self.client.ask(b"/?key=1")
            self.intermediary.pump()
            self.assertEqual(self.peer().take(), b"GET /?key=1 HTTP/1.1\r\nHost: h\r\n\r\n")
            self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            self.intermediary.finished_exchanges[-1].head.path = b"/"

    def test_requests_of_a_connection_are_served_side_by_side(self) -> None:
        first = self.client.ask(b"/1")
        second = self.client.ask(b"/2")
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n2", 1)
        self.assertEqual((first.status, second.body, second.ended), (b"", b"2", True))
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n1", 0)
        self.assertEqual((first.body, first.ended), (b"1", True))

    def test_body_keeps_its_length(self) -> None:
        self.client.ask(b"/", (b"content-length", b"4"), method=b"PUT", body=b"body")
        self.intermediary.pump()
        self.assertEqual(self.peer().take(), b"PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\n\r\nbody")

    def test_body_without_a_length_is_chunked_and_may_have_trailers(self) -> None:
        answer = self.client.ask(method=b"POST", body=b"one", more=True)
        self.intermediary.pump()
        head = b"POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"
        self.assertEqual(self.peer().take(), head + b"3\r\none\r\n")
        self.client.h2.send_headers(self.client.last, [(b"x-sum", b"1")], end_stream=True)
        self.client.flush()
        self.intermediary.pump()
        self.assertEqual(self.peer().take(), b"0\r\nx-sum: 1\r\n\r\n")
        self.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nGrpc-Status: 0\r\n\r\n")
        self.assertEqual((answer.body, answer.trailers, answer.ended), (b"ok", [(b"grpc-status", b"0")], True))

    def test_both_sides_stream_at_the_same_time(self) -> None:
        answer = self.client.ask(method=b"POST", more=True)
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        self.assertEqual(answer.status, b"200")
        for piece in (b"a", b"b", b"c"):
            self.peer().take()
            self.client.h2.send_data(self.client.last, piece)
            self.client.flush()
            self.intermediary.pump()
            self.assertEqual(self.peer().take(), b"1\r\n" + piece + b"\r\n")
            self.respond(b"1\r\n" + piece + b"\r\n")
            self.assertEqual(answer.body[-1:], piece)
        self.assertFalse(answer.ended)

    def test_client_that_resets_a_stream_cancels_only_its_request(self) -> None:
        answer = self.client.ask(b"/other")
        self.client.ask(b"/cancelled")
        self.intermediary.pump()
        self.client.h2.reset_stream(self.client.last, 8)
        self.client.flush()
        self.intermediary.pump()
        self.assertTrue(self.peer(1).over)
        self.assertEqual(
            [exchange.failure for exchange in self.intermediary.finished_exchanges], [FailureKind.CLIENT_GONE]
        )
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n", 0)
        self.assertEqual((answer.status, answer.ended), (b"204", True))

    def test_client_that_disconnects_cancels_all_its_requests(self) -> None:
        self.client.ask()
        self.client.ask()
        self.intermediary.pump()
        self.client.transport.abortConnection()
        self.intermediary.pump()
        self.assertTrue(self.peer(0).over)
        self.assertTrue(self.peer(1).over)
        self.assertEqual(len(self.intermediary.finished_exchanges), 2)

    def test_interim_responses_precede_the_final_one(self) -> None:
        answer = self.client.ask(b"/", (b"expect", b"100-continue"), method=b"PUT", more=True)
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n")
        self.assertEqual(answer.interim, [b"100", b"103"])
        self.client.h2.end_stream(self.client.last)
        self.client.flush()
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        self.assertEqual((answer.status, answer.ended), (b"200", True))

    def test_response_to_head_has_a_length_and_no_body(self) -> None:
        answer = self.client.ask(method=b"HEAD")
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")
        self.assertEqual((answer.head[b"content-length"], answer.body, answer.ended), (b"5", b"", True))

    def test_response_that_breaks_off_ends_with_a_reset(self) -> None:
        answers = [self.client.ask(), self.client.ask()]
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", 0)
        self.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n", 1)
        for peer, answer in enumerate(answers):
            self.peer(peer).transport.loseConnection()
            self.intermediary.pump()
            self.assertEqual((answer.body, answer.ended, answer.reset), (b"ab", False, 2))

    def test_port_can_end_one_of_several_responses(self) -> None:
        answers = [self.client.ask(), self.client.ask()]
        self.intermediary.pump()
        for peer in (0, 1):
            self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", peer)
        (connection,) = self.intermediary.open
        first, _ = connection.handlers
        assert isinstance(first, Exchange)
        first.server.abort()
        self.intermediary.pump()
        self.respond(b"cde", 1)
        self.assertEqual([(answer.ended, answer.reset is None) for answer in answers], [(False, False), (True, True)])
        self.assertEqual([*connection.handlers], [])

    def test_client_need_not_send_the_rest_of_a_request_that_was_answered(self) -> None:
        answer = self.client.ask(method=b"POST", body=b"one", more=True)
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno")
        self.assertEqual((answer.status, answer.body, answer.ended, answer.reset), (b"403", b"no", True, 0))
        self.assertTrue(self.peer().over)

    def test_clients_that_must_log_in_their_connection_are_sent_to_http1(self) -> None:
        answer = self.client.ask()
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: NTLM\r\nContent-Length: 0\r\n\r\n")
        self.assertEqual((answer.status, answer.reset), (b"", 13))

    def test_malformed_request_ends_only_its_stream(self) -> None:
        other = self.client.ask()
        pseudo = [(b":method", b"GET"), (b":scheme", b"https"), (b":path", b"/"), (b":authority", b"h")]
        broken = self.client.ask_with([*pseudo, (b"connection", b"close")])
        refused = self.client.ask_with([*pseudo[:2], (b":path", b"/a b"), pseudo[3]])
        self.intermediary.pump()
        self.assertEqual((broken.reset, refused.status), (1, b"400"))
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n", 0)
        self.assertEqual(other.status, b"204")

    def test_body_of_another_length_ends_only_its_stream(self) -> None:
        other = self.client.ask()
        for length, body in ((b"5", b"four"), (b"3", b"four"), (b"x", b"four")):
            broken = self.client.ask(b"/", (b"content-length", length), method=b"POST", body=body)
            self.intermediary.pump()
            self.assertEqual(broken.reset, 1)
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n", 0)
        self.assertEqual(other.status, b"204")


class FlowControlTests(HTTP2TestCase):
    http2 = HTTP2Settings(stream_window=100_000, connection_window=1_000_000)

    def test_stream_that_the_client_does_not_read_holds_a_window_and_others_continue(self) -> None:
        # The client's window for the connection is not the subject.
        self.client.h2.increment_flow_control_window(10_000_000)
        slow = self.client.ask(b"/slow")
        self.client.stalled.add(self.client.last)
        self.intermediary.pump()
        size = 5_000_000
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size)
        sent = b"x" * size
        self.respond(sent)
        self.assertEqual(len(slow.body), 65_535)
        # What the service could send is held in the two pipes, a read, and the stream's queue.
        self.assertLess(size - self.peer().transport.queued, 65_535 + 4 * 65_536)
        quick = self.client.ask(b"/quick")
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n" + bytes(1_000_000))
        self.assertEqual((len(quick.body), quick.ended), (1_000_000, True))
        self.client.stalled.clear()
        self.client.h2.acknowledge_received_data(65_535, 1)
        self.client.flush()
        self.intermediary.pump()
        self.assertEqual((slow.body, slow.ended), (sent, True))

    def test_service_that_does_not_read_holds_a_window_and_others_continue(self) -> None:
        slow = self.client.ask(b"/slow", method=b"POST", more=True)
        number = self.client.last
        self.intermediary.pump()
        self.peer().transport.pauseProducing()
        sent = 0
        while room := min(self.client.h2.local_flow_control_window(number), 16_384):
            self.client.h2.send_data(number, bytes(room))
            self.client.flush()
            self.intermediary.pump()
            sent += room
        self.assertLess(sent, 100_000 + 5 * 65_536)
        quick = self.client.ask(b"/quick", method=b"POST", body=b"small")
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        self.assertEqual(quick.status, b"200")
        self.peer(0).transport.resumeProducing()
        self.client.h2.end_stream(number)
        self.client.flush()
        self.intermediary.pump()
        self.assertTrue(self.peer(0).received.endswith(b"\r\n0\r\n\r\n"))
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", 0)
        self.assertEqual(slow.status, b"200")

    def test_clients_cannot_fill_the_memory_with_bodies_that_no_service_reads(self) -> None:
        self.intermediary.unread = UnreadBodies(250_000)
        clients = [self.intermediary.http2_client() for _ in range(4)]
        for client in clients:
            client.ask(method=b"POST", more=True)
            self.intermediary.pump()
            self.peer().transport.pauseProducing()
            while client.lost is None and (room := min(client.h2.local_flow_control_window(client.last), 16_384)):
                client.h2.send_data(client.last, bytes(room))
                client.flush()
                self.intermediary.pump()
        # Each holds 100,000 bytes.
        left = [client for client in clients if client.lost is None]
        self.assertEqual(len(left), 2)
        # What clients have cancelled does not count.
        for client in left:
            client.h2.reset_stream(client.last)
            client.flush()
            self.intermediary.pump()
        self.intermediary.unread.update(self.intermediary.http2_server(), 250_000)
        self.assertEqual([client.lost for client in left], [None, None])

    def test_client_that_does_not_read_at_all_stops_the_services(self) -> None:
        self.client.h2.increment_flow_control_window(100_000_000)
        self.client.h2.update_settings({4: 100_000_000})
        for _ in range(3):
            self.client.ask()
        self.intermediary.pump()
        self.client.transport.pauseProducing()
        size = 5_000_000
        for number in range(3):
            self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % size + bytes(size), number)
            self.assertGreater(self.peer(number).transport.queued, size - 10 * 65_536)
        self.client.transport.resumeProducing()
        self.intermediary.pump()
        self.assertEqual([len(answer.body) for answer in self.client.answers.values()], [size] * 3)


class ClosingTests(HTTP2TestCase):
    settings = ServerSettings(head_timeout=10, idle_timeout=60, max_requests=3)

    def assert_closes(self) -> None:
        """The client has time to close the connection itself."""
        self.assertIsNone(self.client.lost)
        self.intermediary.advance(LINGER + 0.4)
        self.assertIsNotNone(self.client.lost)

    def test_connection_without_a_request_is_closed(self) -> None:
        self.intermediary.advance(9)
        self.client.h2.ping(b"12345678")
        self.client.flush()
        self.assertEqual(self.client.goodbyes, [])
        self.intermediary.advance(1.4)
        self.assertEqual(self.client.goodbyes, [(0, 0)])
        self.assert_closes()

    def test_idle_connection_is_closed_and_one_with_a_request_is_not(self) -> None:
        self.intermediary.response_timeout = 0
        self.client.ask()
        self.intermediary.advance(100)
        self.assertEqual(self.intermediary.idle, set())
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual(self.intermediary.idle, self.intermediary.open)
        self.intermediary.advance(59)
        self.assertEqual(self.client.goodbyes, [])
        self.intermediary.advance(1.4)
        self.assertEqual(self.client.goodbyes, [(0, 1)])
        late = self.client.ask()  # was in transit
        self.intermediary.pump()
        self.assertEqual(late.reset, 7)
        self.assert_closes()

    def test_draining_connection_finishes_its_requests_and_refuses_new_ones(self) -> None:
        answer = self.client.ask()
        self.intermediary.pump()
        [connection] = self.intermediary.open
        connection.close_when_idle()
        late = self.client.ask()
        self.intermediary.pump()
        self.assertEqual((self.client.goodbyes, late.reset), ([(0, 1)], 7))
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual((answer.status, answer.ended), (b"204", True))
        self.assert_closes()
        self.assertEqual(len(self.intermediary.finished_exchanges), 1)

    def test_client_is_asked_to_connect_elsewhere_before_the_port_closes(self) -> None:
        [connection] = self.intermediary.open
        connection.close_after_next_response()
        self.intermediary.pump()
        self.assertEqual(self.client.goodbyes, [(0, 2**31 - 1)])
        answer = self.client.ask()  # the client did not know
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual(answer.status, b"204")
        self.assertEqual(self.client.goodbyes[1:], [(0, 1)])
        self.assert_closes()

    def test_connection_closes_after_its_last_permitted_request(self) -> None:
        answers = [self.client.ask() for _ in range(3)]
        self.intermediary.pump()
        self.assertEqual(self.client.goodbyes, [(0, 2**31 - 1)])
        for number in range(3):
            self.respond(b"HTTP/1.1 204 No Content\r\n\r\n", number)
        self.assertEqual([answer.status for answer in answers], [b"204"] * 3)
        self.assert_closes()

    def test_idle_connection_makes_room_and_one_with_a_request_does_not(self) -> None:
        [connection] = self.intermediary.open
        self.client.ask()
        self.intermediary.pump()
        self.assertFalse(connection.close_if_idle())
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertTrue(connection.close_if_idle())
        self.intermediary.pump()
        self.assertEqual(self.client.goodbyes, [(0, 1)])
        self.assertIsNotNone(self.client.lost)

    def test_client_that_says_goodbye_gets_its_responses(self) -> None:
        answer = self.client.ask()
        self.client.h2.close_connection()
        self.client.flush()
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 204 No Content\r\n\r\n")
        self.assertEqual(answer.status, b"204")
        self.assert_closes()


class FloodTests(HTTP2TestCase):
    def test_floods_end_the_connection(self) -> None:
        table = {
            "pings": frame(6, payload=bytes(8)),
            "settings": frame(4),
            "unknown settings": 2 * frame(4, payload=b"".join(b"\1%c\0\0\0\1" % (n % 256) for n in range(2700))),
            "priorities": frame(2, stream=1, payload=bytes(5)),
            "window updates": frame(8, payload=b"\0\0\0\1"),
            "unknown frames": frame(99),
            "empty data": frame(1, 4, 1, HEAD) + 5100 * frame(0, stream=1),
            "resets": b"".join(frame(1, 5, n, HEAD) + frame(3, stream=n, payload=bytes(4)) for n in range(1, 1999, 2)),
            "large continuation": frame(1, 0, 1, HEAD) + 5 * frame(9, 0, 1, bytes(16_000)),
        }
        for name, frames in table.items():
            client = self.intermediary.http2_client()
            client.transport.write(frames if len(frames) > 5000 else frames * 5100)
            self.intermediary.pump()
            self.assertEqual([code for code, _ in client.goodbyes], [11], name)
            self.assertIsNotNone(client.lost, name)
        self.assertLess(len(self.intermediary.finished_exchanges), 50)

    def test_header_section_in_very_many_frames_ends_the_connection(self) -> None:
        self.client.transport.write(frame(1, 0, 1, HEAD) + 100 * frame(9, 0, 1))
        self.intermediary.pump()
        self.assertEqual([code for code, _ in self.client.goodbyes], [1])
        self.assertIsNotNone(self.client.lost)

    def test_requests_that_arrive_together_do_not_delay_other_clients(self) -> None:
        other = self.intermediary.http2_client("192.0.2.2")
        self.client.transport.write(b"".join(frame(1, 5, number, HEAD) for number in range(1, 200, 2)))
        other.transport.write(frame(1, 5, 1, HEAD))
        for pipe in self.intermediary.pipes:
            pipe.pump_once()
        self.assertEqual(sorted(len(connection.streams) for connection in self.intermediary.open), [1, 11])
        self.intermediary.pump()
        self.assertEqual(len(self.intermediary.services[0].peers), 101)

    def test_requests_of_a_client_that_has_disconnected_do_not_begin(self) -> None:
        self.client.transport.write(b"".join(frame(1, 5, number, HEAD) for number in range(1, 200, 2)))
        self.intermediary.pipes[0].pump_once()
        self.client.transport.loseConnection()
        self.intermediary.pump()
        self.assertEqual(len(self.intermediary.services[0].peers), 11)
        self.assertEqual(self.intermediary.open, set())

    def test_client_may_respond_to_each_message_with_control_frames(self) -> None:
        """gRPC does so to measure the connection."""
        self.client.ask(method=b"POST", more=True)
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        for _ in range(2000):
            self.respond(b"1\r\na\r\n")
            self.client.h2.ping(bytes(8))
            self.client.h2.increment_flow_control_window(1, 1)
            self.client.h2.increment_flow_control_window(1)
            self.client.flush()
        self.intermediary.pump()
        self.assertEqual(self.client.goodbyes, [])

    def test_client_may_cancel_as_many_requests_as_it_completes(self) -> None:
        for _ in range(250):
            self.client.ask(b"/local")
            self.client.ask(b"/pending")
            self.client.h2.reset_stream(self.client.last, 8)
            self.client.flush()
            self.intermediary.pump()
        self.assertEqual(self.client.goodbyes, [])

    def test_pings_may_go_on_for_days(self) -> None:
        self.intermediary.response_timeout = 0
        self.client.ask()
        self.intermediary.pump()
        for _ in range(3000):
            self.client.h2.ping(bytes(8))
            self.client.flush()
            self.intermediary.pump()
            self.intermediary.clock.advance(1)
        self.assertEqual(self.client.goodbyes, [])

    def test_client_that_sends_pings_and_does_not_read_is_disconnected(self) -> None:
        self.client.transport.pauseProducing()
        for _ in range(300):
            self.client.transport.write(frame(6, payload=bytes(8)) * 50)
            self.intermediary.pump()
            self.intermediary.clock.advance(1)
            if self.client.lost is not None or not self.intermediary.open:
                break
        self.assertEqual(self.intermediary.open, set())

    def test_headers_that_expand_enormously_end_the_connection(self) -> None:
        # One header of 4,000 bytes is stored in the table, and then used a thousand times.
        bomb = HEAD + b"\x40\x01a\x7f" + bytes([(4000 - 127) % 128 + 128, (4000 - 127) // 128]) + b"x" * 4000
        self.client.transport.write(frame(1, 5, 1, bomb + b"\xbe" * 1000))
        self.intermediary.pump()
        self.assertEqual([code for code, _ in self.client.goodbyes], [11])
        self.assertEqual(self.intermediary.finished_exchanges, [])

    def test_headers_of_all_requests_in_progress_are_limited(self) -> None:
        # Each request repeats a stored header 15 times, with a byte for each.
        answers = [self.client.ask(b"/", *[(b"a", b"x" * 4000)] * 15) for _ in range(50)]
        self.intermediary.pump()
        accepted = len(self.intermediary.services[0].peers)
        self.assertEqual(accepted, MAX_HEAD_BYTES // 60_000)
        self.assertEqual([answer.reset for answer in answers], [None] * accepted + [7] * (50 - accepted))

    def test_client_may_have_a_smaller_table_of_response_headers(self) -> None:
        for size in (4096, 60, 0, 4096):
            # Its library fails if the size does not change with the next response.
            self.client.h2.update_settings({1: size})
            self.client.flush()
            for number in (1, 1, 2, 1, 1, 2, 2):
                answer = self.client.ask()
                self.intermediary.pump()
                self.respond(b"HTTP/1.1 200 OK\r\nX-N: %d\r\nContent-Length: 0\r\n\r\n" % number)
                self.assertEqual((answer.head[b"x-n"], answer.ended), (b"%d" % number, True))

    def test_more_streams_than_permitted_are_refused(self) -> None:
        client = HTTP2Client()
        self.intermediary.connect(client, self.intermediary.http2_server())
        answers = [client.ask() for _ in range(101)]  # before it knows the limit
        self.intermediary.pump()
        self.assertEqual([answer.reset for answer in answers], [None] * 100 + [7])
        self.assertEqual(client.goodbyes, [])

    def test_client_that_opens_its_window_by_single_bytes_is_disconnected(self) -> None:
        self.client.h2.update_settings({4: 0})
        self.client.ask()
        self.intermediary.pump()
        self.respond(b"HTTP/1.1 200 OK\r\nContent-Length: 50000\r\n\r\n" + bytes(50_000))
        for _ in range(6000):
            self.client.h2.increment_flow_control_window(1, 1)
            self.client.flush()
            self.intermediary.pump()
            if self.client.lost is not None:
                break
        self.assertEqual([code for code, _ in self.client.goodbyes], [11])
