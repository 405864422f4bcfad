from __future__ import annotations

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase
from websockets.datastructures import Headers
from websockets.http11 import Request, Response
from websockets.server import ServerProtocol

from pico.errors import RemoteProtocolError
from pico.wire.http1.client import ClientConnection
from pico.wire.http1.events import RequestHead, ResponseHead
from pico.wire.http1.headers import HeaderCache
from pico.wire.http1.server import ServerConnection
from pico.wire.websocket.handshake import (
    KEY_SIZE,
    accept_key,
    check_request,
    check_response,
    make_key,
    refusal_lines,
    request_lines,
    response_lines,
)

#: The key and its answer in RFC 6455 section 1.3.
KEY = b"dGhlIHNhbXBsZSBub25jZQ=="
ACCEPT = b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="

GOOD = (
    b"Host: node:8001",
    b"Connection: Upgrade",
    b"Upgrade: websocket",
    b"Sec-WebSocket-Version: 13",
    b"Sec-WebSocket-Key: " + KEY,
)


def request(lines: Sequence[bytes], line: bytes = b"GET /t HTTP/1.1") -> RequestHead:
    head = ServerConnection(HeaderCache()).receive_data(b"\r\n".join([line, *lines, b"", b""]))[0]
    if not isinstance(head, RequestHead):
        raise AssertionError(head)
    return head


def response(lines: Sequence[bytes], line: bytes = b"HTTP/1.1 101 Switching Protocols") -> ResponseHead:
    client = ClientConnection(HeaderCache())
    client.send_request(b"GET", b"/t", [], upgrade=b"websocket")
    client.send_end()
    head = client.receive_data(b"\r\n".join([line, *lines, b"", b""]))[0]
    if not isinstance(head, ResponseHead):
        raise AssertionError(head)
    return head


def without(*names: bytes) -> list[bytes]:
    return [line for line in GOOD if line.partition(b":")[0].lower() not in names]


class KeyTests(SynchronousTestCase):
    def test_accept_key_matches_the_example_of_rfc_6455(self) -> None:
        self.assertEqual(accept_key(KEY), ACCEPT)

    def test_key_is_16_bytes_in_base64(self) -> None:
        self.assertEqual(make_key(b"the sample nonce"), KEY)
        self.assertEqual(16, KEY_SIZE)


class RequestTests(SynchronousTestCase):
    def assert_refused(self, status: int, head: RequestHead) -> None:
        error = self.assertRaises(RemoteProtocolError, check_request, head)
        self.assertEqual(error.code, status)

    def test_request_of_our_client_is_accepted(self) -> None:
        client = ClientConnection(HeaderCache())
        lines = [b"Host: node", *request_lines(KEY)]
        sent = client.send_request(b"GET", b"/t", lines, upgrade=b"websocket") + client.send_end()
        head = ServerConnection(HeaderCache()).receive_data(sent)[0]
        assert isinstance(head, RequestHead)
        self.assertEqual(check_request(head), KEY)

    def test_request_of_piko_agent_is_accepted(self) -> None:
        lines = [
            b"Host: 127.0.0.1:8001",
            b"User-Agent: Go-http-client/1.1",
            b"Connection: Upgrade",
            b"Sec-WebSocket-Key: " + KEY,
            b"Sec-WebSocket-Version: 13",
            b"Upgrade: websocket",
        ]
        self.assertEqual(check_request(request(lines)), KEY)

    def test_upgrade_header_is_a_case_insensitive_list(self) -> None:
        for value in (b"WebSocket", b"h2c, websocket", b"websocket ,other"):
            self.assertEqual(check_request(request([*without(b"upgrade"), b"Upgrade: " + value])), KEY)

    def test_method_must_be_get(self) -> None:
        self.assert_refused(405, request(GOOD, b"POST /t HTTP/1.1"))
        self.assert_refused(405, request(GOOD, b"HEAD /t HTTP/1.1"))

    def test_upgrade_to_websocket_is_required(self) -> None:
        for lines in (
            without(b"upgrade"),
            without(b"connection"),
            [*without(b"upgrade"), b"Upgrade: h2c"],
            [*without(b"upgrade"), b"Upgrade: websockets"],
            [*without(b"connection"), b"Connection: keep-alive"],
        ):
            self.assert_refused(426, request(lines))
        self.assert_refused(426, request(GOOD, b"GET /t HTTP/1.0"))

    def test_version_must_be_13(self) -> None:
        rest = without(b"sec-websocket-version")
        for lines in (
            rest,
            [*rest, b"Sec-WebSocket-Version: 8"],
            [*rest, b"Sec-WebSocket-Version: 13, 8"],
            [*GOOD, b"Sec-WebSocket-Version: 13"],
        ):
            self.assert_refused(426, request(lines))

    def test_malformed_keys_are_rejected(self) -> None:
        rest = without(b"sec-websocket-key")
        short = (b"", b"x", KEY[:-1], KEY[:-4])
        for key in (*short, KEY + b"=", b"!" * 24, b"A" * 24, KEY[:12] + b" " + KEY[12:]):
            self.assert_refused(400, request([*rest, b"Sec-WebSocket-Key: " + key]))
        self.assert_refused(400, request(rest))
        self.assert_refused(400, request([*GOOD, b"Sec-WebSocket-Key: " + KEY]))

    def test_body_is_rejected(self) -> None:
        self.assert_refused(400, request([*GOOD, b"Content-Length: 3"]))
        self.assert_refused(400, request([*GOOD, b"Transfer-Encoding: chunked"]))
        self.assertEqual(check_request(request([*GOOD, b"Content-Length: 0"])), KEY)

    def test_pages_of_other_sites_are_rejected(self) -> None:
        for origin in (b"http://node:8001", b"https://NODE:8001"):
            self.assertEqual(check_request(request([*GOOD, b"Origin: " + origin])), KEY)
        others = (b"http://node", b"http://other:8001", b"http://node:8001.evil")
        for origin in (*others, b"null", b"", b"node:8001"):
            self.assert_refused(403, request([*GOOD, b"Origin: " + origin]))
        both = [b"Origin: http://node:8001", b"Origin: http://evil"]
        self.assert_refused(403, request([*GOOD, *both]))

    def test_empty_host_matches_no_origin(self) -> None:
        lines = [*without(b"host"), b"Host:"]
        self.assert_refused(403, request([*lines, b"Origin: null"]))
        self.assertEqual(check_request(request(lines)), KEY)

    def test_rejections_have_the_required_headers(self) -> None:
        self.assertEqual(refusal_lines(405), [b"Allow: GET"])
        self.assertIn(b"Sec-WebSocket-Version: 13", refusal_lines(400))
        self.assertEqual(refusal_lines(426), [b"Upgrade: websocket", b"Sec-WebSocket-Version: 13"])
        self.assertEqual(refusal_lines(403), [])
        refusal_lines(405).append(b"mine")
        self.assertEqual(refusal_lines(405), [b"Allow: GET"])

    def test_websockets_library_agrees_except_for_known_differences(self) -> None:
        cases: list[tuple[list[bytes], bool, bool]] = [
            (list(GOOD), True, True),
            (without(b"upgrade"), False, False),
            (without(b"connection"), False, False),
            (without(b"sec-websocket-key"), False, False),
            (without(b"sec-websocket-version"), False, False),
            ([*without(b"sec-websocket-key"), b"Sec-WebSocket-Key: x"], False, False),
            ([*GOOD, b"Sec-WebSocket-Key: " + KEY], False, False),
            # It wants Upgrade to name nothing else; the standard asks that it include the word.
            ([*without(b"upgrade"), b"Upgrade: h2c, websocket"], True, False),
        ]
        for lines, ours, theirs in cases:
            head = request(lines)
            try:
                check_request(head)
                self.assertTrue(ours, lines)
            except RemoteProtocolError:
                self.assertFalse(ours, lines)
            headers = Headers()
            for name, value in (line.decode().split(":", 1) for line in lines):
                headers[name.strip()] = value.strip()
            answer: Response = ServerProtocol().accept(Request("/t", headers))
            self.assertEqual(answer.status_code == 101, theirs, lines)


class ResponseTests(SynchronousTestCase):
    good = (b"Upgrade: websocket", b"Connection: Upgrade", b"Sec-WebSocket-Accept: " + ACCEPT)

    def assert_refused(self, head: ResponseHead) -> None:
        error = self.assertRaises(RemoteProtocolError, check_response, head, KEY)
        self.assertEqual(error.code, 502)

    def test_response_of_our_server_is_accepted(self) -> None:
        lines = [b"Upgrade: websocket", b"Connection: Upgrade", *response_lines(KEY)]
        check_response(response(lines), KEY)

    def test_header_names_and_values_are_case_insensitive(self) -> None:
        check_response(response([b"upgrade: WebSocket", b"connection: upgrade", *self.good[2:]]), KEY)

    def test_response_must_switch_to_websocket(self) -> None:
        self.assert_refused(response(self.good, b"HTTP/1.1 200 OK"))
        self.assert_refused(response([b"Upgrade: foo", *self.good[1:]]))

    def test_accept_key_must_match(self) -> None:
        rest = self.good[:2]
        for lines in (
            rest,
            [*rest, b"Sec-WebSocket-Accept: " + KEY],
            [*rest, b"Sec-WebSocket-Accept: " + ACCEPT.lower()],
            [*rest, b"Sec-WebSocket-Accept:"],
            [*self.good, self.good[2]],
        ):
            self.assert_refused(response(lines))

    def test_extensions_and_subprotocols_are_rejected(self) -> None:
        self.assert_refused(response([*self.good, b"Sec-WebSocket-Extensions: permessage-deflate"]))
        self.assert_refused(response([*self.good, b"Sec-WebSocket-Protocol: chat"]))
