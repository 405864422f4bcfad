"""How the responses to an agent's requests for a token are read."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import parse_node_url
from pico.dialing.post import MAX_RESPONSE, Answered, Post
from pico.tunnel.handshake import Refused
from tests.unit.dialing.memory_node import OTHER

_ERROR = b'{"error": "no", "detail": "a\\u001b[2Jreason"}'


def response(status, body, *lines):
    return b"\r\n".join([b"HTTP/1.1 %d Text" % status, b"Content-Length: %d" % len(body), *lines, b"", body])


class PostTests(SynchronousTestCase):
    def post(self):
        return Post(parse_node_url("https://example.com/prefix?key=1"), "/path", b"{}")

    def test_request_keeps_the_path_and_query_string_of_the_address(self):
        request = self.post().request
        self.assertTrue(request.startswith(b"POST /prefix/path?key=1 HTTP/1.1\r\nHost: example.com\r\n"), request)
        self.assertTrue(request.endswith(b"\r\n\r\n{}"), request)

    def test_only_a_node_can_refuse_for_good(self):
        for data, expected in (
            (response(200, b"{}"), Answered(b"{}")),
            (response(410, _ERROR), Refused("410: no: a [2Jreason", 410)),
            (response(503, _ERROR, b"Retry-After: 7"), Refused("503: no: a [2Jreason", 503, 7.0)),
            (response(403, b"<h1>Blocked</h1>"), Refused(f'403: Text{OTHER}; it says "Blocked"')),
            (response(200, b"<title>Log in</title>"), Refused(f'200: Text{OTHER}; it says "Log in"')),
            (response(302, b""), Refused(f"302: Text{OTHER}")),
        ):
            for cut in range(len(data)):
                post = self.post()
                self.assertEqual((post.receive_data(data[:cut]), post.receive_data(data[cut:])), (None, expected))

    def test_old_node_and_large_or_truncated_responses_are_temporary_failures(self):
        for data in (response(404, _ERROR), response(200, b"x" * (MAX_RESPONSE + 1)), response(200, b"{}")[:-1], b"x"):
            post = self.post()
            outcome = post.receive_data(data) or post.receive_eof()
            self.assertEqual((type(outcome), outcome.status), (Refused, None))
