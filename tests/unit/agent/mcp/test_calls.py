"""Tests for :mod:`pico.agent.mcp.calls`."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from pico.agent.mcp import calls as mcp_calls
from pico.agent.mcp.calls import MAX_CALLS, MAX_MESSAGE, Calls, Message, NoMessage, Received, encode, parse
from tests.unit.agent.mcp.messages import message, notification, response

SUBSCRIPTION = "io.modelcontextprotocol/subscriptionId"


def request(number: object, method: str = "tools/call", **metadata: object) -> Message:
    return message(id=number, method=method, params={"_meta": metadata})


class SharedTests(SynchronousTestCase):
    """A server whose clients have no sessions."""

    def setUp(self) -> None:
        self.calls: Calls[str] = Calls(shared=True)

    def begin(self, stream: str, call: Message) -> dict[str, Any]:
        begun: dict[str, Any] = json.loads(self.calls.begin(stream, call))
        return begun

    def test_clients_with_the_same_ids_get_their_own_responses(self) -> None:
        first = self.begin("a", request(1, progressToken=1))
        second = self.begin("b", request(1, progressToken=1))
        self.assertNotEqual(first["id"], second["id"])
        token = second["params"]["_meta"]["progressToken"]
        written = [notification("notifications/progress", progressToken=token), response(second["id"])]
        data = b"".join(map(encode, [*written, response(first["id"])]))
        expected = [
            Received("b", notification("notifications/progress", progressToken=1), False),
            Received("b", response(1), True),
            Received("a", response(1), True),
        ]
        self.assertEqual(self.calls.receive_data(data), expected)
        self.assertEqual(len(self.calls), 0)

    def test_messages_may_be_split_anywhere(self) -> None:
        data = encode(response(1)) + b"\r\n" + encode(response(2))
        for cut in range(len(data) + 1):
            calls: Calls[str] = Calls(shared=True)
            calls.begin("a", request("x"))
            calls.begin("b", request("y"))
            events = calls.receive_data(data[:cut]) + calls.receive_data(data[cut:])
            self.assertEqual(events, [Received("a", response("x"), True), Received("b", response("y"), True)])

    def test_subscriptions_get_their_own_notifications(self) -> None:
        numbers = [self.begin(stream, request("s", "subscriptions/listen"))["id"] for stream in "ab"]
        changed = notification("notifications/tools/list_changed", _meta={SUBSCRIPTION: numbers[1]})
        expected = notification("notifications/tools/list_changed", _meta={SUBSCRIPTION: "s"})
        self.assertEqual(self.calls.receive_data(encode(changed)), [Received("b", expected, False)])

    def test_no_client_gets_what_may_be_for_another(self) -> None:
        private = notification("notifications/message", data="private")
        self.assertEqual(self.calls.receive_data(encode(private)), [])
        self.calls.begin("a", request(1))
        self.assertEqual(self.calls.receive_data(encode(private)), [Received("a", private, False)])
        self.calls.begin("b", request(1))
        self.assertEqual(self.calls.receive_data(encode(private)), [])

    def test_cancelled_call_gets_no_response(self) -> None:
        number = self.begin("a", request(1))["id"]
        cancelled = json.loads(self.calls.cancel("a"))
        self.assertEqual((cancelled["method"], cancelled["params"]["requestId"]), ("notifications/cancelled", number))
        self.assertEqual(self.calls.cancel("a"), b"")
        self.assertEqual(self.calls.receive_data(encode(response(number))), [])


class SessionTests(SynchronousTestCase):
    """A server with one client."""

    def setUp(self) -> None:
        self.calls: Calls[str] = Calls(shared=False)

    def test_messages_pass_unchanged(self) -> None:
        sent = request("x", progressToken="t")
        self.assertEqual(parse(self.calls.begin("a", sent)), sent)
        asked = message(id=7, method="sampling/createMessage")
        progress = notification("notifications/progress", progressToken="t")
        for each, final in ((progress, False), (asked, False), (response("x"), True)):
            self.assertEqual(self.calls.receive_data(encode(each)), [Received("a", each, final)])
        self.assertEqual(self.calls.receive_data(encode(asked)), [Received(None, asked, False)])

    def test_client_cancels_by_a_message(self) -> None:
        self.calls.begin("a", request(1))
        self.assertIsNone(self.calls.cancelled(notification("notifications/cancelled", requestId=2)))
        self.assertEqual(self.calls.cancelled(notification("notifications/cancelled", requestId=1)), "a")
        self.assertEqual(len(self.calls), 0)

    def test_calls_that_cannot_be_told_apart_are_refused(self) -> None:
        self.calls.begin("a", request(1))
        numbers: Sequence[object] = (1, None, True, 1.5, [], {})
        for number in numbers:
            with self.assertRaises(ValueError):
                self.calls.begin("b", request(number))

    def test_call_goes_on_when_its_client_is_lost(self) -> None:
        self.calls.begin("a", request(1, progressToken=1))
        self.calls.abandon("a")
        self.assertEqual((len(self.calls), self.calls.streams), (1, []))
        asked = message(id=7, method="elicitation/create")
        # Another stream of the session may still reach the client.
        self.assertEqual(self.calls.receive_data(encode(asked)), [Received(None, asked, False)])
        self.assertEqual(self.calls.receive_data(encode(response(1))), [])
        self.assertEqual(len(self.calls), 0)

    def test_number_of_calls_is_limited(self) -> None:
        for number in range(MAX_CALLS):
            self.calls.begin("a", request(number))
        with self.assertRaisesRegex(ValueError, "calls are in progress"):
            self.calls.begin("a", request("more"))

    def test_text_that_is_no_message_is_reported(self) -> None:
        for line in (b"Hello\x1b!", b"[]", b"{}", b"1", b"\xff", b"[" * 100_000):
            (event,) = self.calls.receive_data(line + b"\n")
            assert isinstance(event, NoMessage)
            self.assertFalse(event.fatal)
            self.assertTrue(event.text.isprintable())
            self.assertLessEqual(len(event.text), 100)

    def test_line_without_an_end_is_given_up(self) -> None:
        events = [event for _ in range(17) for event in self.calls.receive_data(b"x" * (MAX_MESSAGE // 16))]
        self.assertEqual(events, [NoMessage("x" * 100, fatal=True)])


class MessageTests(SynchronousTestCase):
    def test_message_becomes_one_line_with_the_same_content(self) -> None:
        text = b'{"jsonrpc": "2.0",\r\n"id": 1,\n"method": "m",\n"params": {\n"a": [1e400,\r\n"\\n\xc3\xa9"]}}'
        line = encode(parse(text))
        self.assertEqual(line.count(b"\n"), 1)
        self.assertNotIn(b"\r", line)
        self.assertEqual(json.loads(line), json.loads(text))

    def test_slightly_malformed_messages_are_corrected(self) -> None:
        for value, corrected in ((b"NaN", None), (b'"\\ud83d!"', "?!"), (b'"\\udc00"', "?")):
            found = parse(b'{"jsonrpc":"2.0","id":1,"result":{"a":%b}}' % value)
            self.assertEqual(json.loads(encode(found))["result"], {"a": corrected})

    def test_text_that_cannot_be_passed_on_is_refused(self) -> None:
        for value in (b'"\xff"', b"[" * 500_000 + b"]" * 500_000, b"[NaN," + b"[" * 2000, b"{a:1}", b'"\n"'):
            with self.assertRaises(ValueError):
                parse(b'{"jsonrpc":"2.0","method":"m","params":{"a":%b}}' % value)

    def test_parameters_that_would_take_much_memory_are_refused(self) -> None:
        self.patch(mcp_calls, "MAX_MEMBERS", 10)
        calls: Calls[str] = Calls(shared=True)
        many = {str(number): 0 for number in range(10)}
        calls.begin("a", message(id=1, method="m", params=many))
        with self.assertRaisesRegex(ValueError, "more than 10 members"):
            calls.begin("a", message(id=1, method="m", params={**many, "_meta": {"progressToken": 1}}))
