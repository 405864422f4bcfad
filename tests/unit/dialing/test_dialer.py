"""Tests for :mod:`pico.dialing.dialer`."""

from __future__ import annotations

from collections.abc import Collection

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from pico.config.addresses import parse_node_url
from pico.dialing.core import SLOW_NODE_TIMEOUT
from pico.dialing.dialer import ATTEMPT_DELAY, RoundRobinDialer, Tunnel, TunnelUser
from pico.dialing.node_client import DialSettings, NodeClient
from pico.dialing.token import RenewingToken
from pico.errors import ConfigError
from pico.net.websocket import WebSocketTransport
from pico.testing import MemoryNetwork
from pico.tunnel.handshake import DialError
from pico.wire.http1.events import RequestHead
from pico.wire.websocket.connection import ByteStream, Side
from pico.wire.websocket.handshake import check_request, response_lines
from pico.wire.yamux.session import Role, YamuxSession
from tests.unit.dialing.memory_node import PORT, Node, RecordingUser, Speaker, make_dialer, refusal

NOT_FOUND = refusal(b"404 Not Found", b"not found")


class DialerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.host = self.network.host("node")
        self.user = RecordingUser()

    def tearDown(self) -> None:
        self.network.pump()
        calls = [call for call in self.clock.getDelayedCalls() if "Deadlines" not in str(call)]  # of open sessions
        self.assertEqual(calls, [])

    def dial(self, endpoint: str = "e", **settings: object) -> Deferred[Tunnel]:
        """Connect with a new dialer."""
        dialer, _ = make_dialer(self.network, **settings)
        dialled = dialer.dial(endpoint, self.user)
        self.network.pump()
        return dialled

    def failure(self, dialled: Deferred[Tunnel]) -> DialError:
        error = self.failureResultOf(dialled).value
        assert isinstance(error, DialError), error
        return error

    def test_tunnel_carries_streams_of_the_node(self) -> None:
        node = Node(self.host, self.clock, [b"x-pico-node: node-1", b"x-pico-capabilities: go-away, teleport"])
        tunnel = self.successResultOf(self.dial())
        self.assertEqual((tunnel.node, tunnel.capabilities), ("node-1", frozenset({"go-away"})))
        here = Speaker()
        node.tunnels[0].session.open_stream().attach(here)
        here.transport.write(b"hello")
        self.network.pump()
        self.assertEqual(here.received, b"hello")
        self.assertEqual(self.user.told, ["stream"])

    def test_piko_server_has_no_id_and_no_capabilities(self) -> None:
        Node(self.host, self.clock, usual=())
        tunnel = self.successResultOf(self.dial())
        self.assertEqual((tunnel.node, tunnel.capabilities), ("", frozenset()))

    def test_refused_token_is_replaced_if_there_is_a_newer_one(self) -> None:
        node = Node(self.host, self.clock, refusal(b"401 Unauthorized"))
        texts = iter(["new"])
        token = RenewingToken(lambda: next(texts), clock=self.clock, text="old")
        self.successResultOf(self.dial(token=token))
        sent = [request.fields.value(b"authorization") for request in node.requests]
        self.assertEqual(sent, [b"Bearer old", b"Bearer new"])

    def test_missing_token_is_explained(self) -> None:
        token = RenewingToken(lambda: "", clock=self.clock)
        error = self.failureResultOf(self.dial(token=token), DialError).value
        self.assertEqual((str(error), error.status), ("cannot get a token: it is empty", None))

    def test_request_has_all_configured_headers(self) -> None:
        node = Node(self.host, self.clock)
        self.dial(
            "my/endpoint ü",
            token="secret",
            tenant_id="t1",
            version="1.2",
            machine="pc",
            url=f"http://node:{PORT}/base?k=v",
        )
        (head,) = node.requests
        self.assertEqual(head.target, b"/base/piko/v1/upstream/my%2Fendpoint%20%C3%BC?k=v")
        headers = {header.name: header.value for header in head.headers}
        self.assertEqual(len(headers.pop(b"sec-websocket-key")), 24)
        self.assertEqual(len(headers.pop(b"x-pico-agent")), 16)
        self.assertEqual(len(headers.pop(b"x-pico-boot")), 16)
        self.assertRegex(headers.pop(b"x-pico-system"), rb"^\w+-\w+$")
        self.assertRegex(headers.pop(b"x-pico-host"), rb"^[\w.%~-]+$")
        self.assertEqual(
            headers,
            {
                b"host": b"node:8001",
                b"connection": b"Upgrade",
                b"upgrade": b"websocket",
                b"sec-websocket-version": b"13",
                b"authorization": b"Bearer secret",
                b"x-piko-tenant-id": b"t1",
                b"x-pico-capabilities": b"callers, go-away",
                b"x-pico-version": b"1.2",
                b"x-pico-machine": b"pc",
                b"user-agent": b"pico/1.2",
            },
        )

    def test_headers_that_are_not_configured_are_not_sent(self) -> None:
        node = Node(self.host, self.clock)
        self.dial()
        names = {header.name for header in node.requests[0].headers}
        self.assertFalse(names & {b"authorization", b"x-piko-tenant-id", b"user-agent", b"x-pico-version"})

    def test_each_attempt_has_its_own_key(self) -> None:
        node = Node(self.host, self.clock)
        dialer, _ = make_dialer(self.network)
        for _ in range(3):
            dialer.dial("e", self.user)
            self.network.pump()
        keys = {h.value for head in node.requests for h in head.headers if h.name == b"sec-websocket-key"}
        self.assertEqual(len(keys), 3)

    def test_refusal_has_the_nodes_error_and_closes_the_connection(self) -> None:
        Node(self.host, self.clock, refusal(b"401 Unauthorized", b"invalid token"))
        error = self.failure(self.dial())
        self.assertEqual((str(error), error.status, error.retry_after), ("401: invalid token", 401, 0.0))
        self.assertEqual(self.network.pipes, [])

    def test_retry_after_is_passed_on(self) -> None:
        Node(self.host, self.clock, refusal(b"503 Service Unavailable", b"draining", b"Retry-After: 3"))
        error = self.failure(self.dial())
        self.assertEqual((error.status, error.retry_after), (503, 3.0))

    def test_refused_connection_has_advice(self) -> None:
        dialled = self.dial()
        self.network.advance(1)
        error = self.failure(dialled)
        refused = "cannot connect to http://node:8001: connection was refused by other side; start a node there"
        self.assertIn(refused, str(error))
        self.assertIsNone(error.status)

    def test_unknown_host_name_fails(self) -> None:
        error = self.failure(self.dial(url="http://nowhere:8001"))
        self.assertIn("cannot connect to http://nowhere:8001: ", str(error))
        self.assertIsNone(error.status)

    def test_timeout_while_connecting(self) -> None:
        Node(self.host, self.clock)
        self.network.cut(self.network.host("agent"), self.host)
        dialled = self.dial(timeout=3.0)
        self.network.advance(2.9)
        self.assertNoResult(dialled)
        self.network.advance(0.2)
        self.assertEqual(str(self.failure(dialled)), "cannot connect to http://node:8001: no answer within 3s")

    def test_timeout_while_waiting_for_the_response(self) -> None:
        Node(self.host, self.clock, None)
        dialled = self.dial(timeout=3.0)
        self.network.advance(2.9)
        self.assertNoResult(dialled)
        self.network.advance(0.2)
        self.assertEqual(str(self.failure(dialled)), "http://node:8001: it did not respond in time")
        self.assertEqual(self.network.pipes, [])

    def test_incomplete_refusal_is_used_at_the_timeout(self) -> None:
        Node(self.host, self.clock, refusal(b"403 Forbidden", b"no")[:-3])
        dialled = self.dial(timeout=3.0)
        self.network.advance(3.1)
        error = self.failure(dialled)
        self.assertEqual((str(error), error.status), ("403: Forbidden", 403))

    def test_connection_closed_without_a_response(self) -> None:
        Node(self.host, self.clock, None)
        dialled = self.dial()
        self.network.pipes[0].right.loseConnection()
        self.network.pump()
        error = self.failure(dialled)
        self.assertEqual(str(error), "http://node:8001: it closed the connection without a response")

    def test_picos_path_is_tried_after_404_and_then_remembered(self) -> None:
        node = Node(self.host, self.clock, NOT_FOUND)
        dialer, _ = make_dialer(self.network)
        for _ in range(2):
            dialled = dialer.dial("e", self.user)
            self.network.pump()
            self.successResultOf(dialled)
        ours, theirs = b"/piko/v1/upstream/e", b"/pico/v1/upstream/e"
        self.assertEqual([head.target for head in node.requests], [ours, theirs, theirs])

    def test_refusal_on_picos_path_shows_that_the_path_is_known(self) -> None:
        node = Node(self.host, self.clock, NOT_FOUND, refusal(b"401 Unauthorized", b"invalid token"))
        dialer, _ = make_dialer(self.network)
        dialled = dialer.dial("e", self.user)
        self.network.pump()
        self.assertEqual(str(self.failure(dialled)), "401: invalid token")
        dialer.dial("e", self.user)
        self.network.pump()
        self.assertEqual(node.requests[-1].target, b"/pico/v1/upstream/e")

    def test_pikos_path_is_tried_first_if_neither_is_known(self) -> None:
        node = Node(self.host, self.clock, NOT_FOUND, refusal(b"404 Not Found"))
        dialer, _ = make_dialer(self.network)
        dialled = dialer.dial("e", self.user)
        self.network.pump()
        self.assertEqual(str(self.failure(dialled)), "404: not found")
        dialer.dial("e", self.user)
        self.network.pump()
        self.assertEqual(node.requests[-1].target, b"/piko/v1/upstream/e")

    def test_pikos_path_is_found_again_after_an_upgrade(self) -> None:
        node = Node(self.host, self.clock, NOT_FOUND, [], NOT_FOUND, [])
        dialer, _ = make_dialer(self.network)
        for _ in range(2):
            dialled = dialer.dial("e", self.user)
            self.network.pump()
            self.successResultOf(dialled)
        self.assertEqual(node.requests[-1].target, b"/piko/v1/upstream/e")

    def test_cancelling_stops_the_connection_attempt(self) -> None:
        self.network.cut(self.network.host("agent"), self.host)
        dialled = self.dial()
        dialled.cancel()
        self.failureResultOf(dialled, CancelledError)
        self.network.pump()
        self.assertEqual(self.network.pipes, [])

    def test_cancelling_drops_the_connection(self) -> None:
        Node(self.host, self.clock, None)
        dialled = self.dial()
        self.assertEqual(len(self.network.pipes), 1)
        dialled.cancel()
        self.failureResultOf(dialled, CancelledError)
        self.network.pump()
        self.assertEqual(self.network.pipes, [])

    def test_connection_is_dropped_if_the_program_cannot_use_it(self) -> None:
        def fail(*_: object) -> tuple[None, WebSocketTransport]:
            raise ZeroDivisionError

        Node(self.host, self.clock)
        agent = self.network.host("agent")
        client = NodeClient(DialSettings(parse_node_url(f"http://node:{PORT}")), reactor=agent, clock=agent)
        asking = Deferred.fromCoroutine(client.request("/", frozenset(), fail))
        self.network.pump()
        self.failureResultOf(asking, ZeroDivisionError)
        self.assertEqual(self.network.pipes, [])

    def test_tunnel_is_returned_before_its_first_events(self) -> None:
        frames = YamuxSession(Role.SERVER)
        frames.open()
        frames.go_away()

        def answer(head: RequestHead) -> bytes:
            lines = [b"HTTP/1.1 101 ", b"Upgrade: websocket", b"Connection: Upgrade"]
            head_lines = [*lines, *response_lines(check_request(head)), b"", b""]
            return b"\r\n".join(head_lines) + ByteStream(Side.SERVER).send(frames.data_to_send())

        Node(self.host, self.clock, answer)
        dialer, _ = make_dialer(self.network)
        dialer.dial("e", self.user).addCallback(lambda _: self.user.told.append("tunnel"))
        self.network.pump()
        self.assertEqual(self.user.told, ["tunnel", "stream", "leaves"])

    def test_user_is_told_once_that_the_tunnel_is_closed(self) -> None:
        node = Node(self.host, self.clock)
        self.successResultOf(self.dial())
        node.tunnels[0].session.close()
        self.network.pump()
        self.assertEqual(self.user.told, ["closed"])


class DialSettingsTests(SynchronousTestCase):
    def test_values_that_could_add_a_header_are_refused_and_not_repeated(self) -> None:
        url = parse_node_url("http://node")
        for value in ("s3cret\r\nb: c", "s3cret\n", " s3cret", "s3crét", "s3\x00cret"):
            for name in ("token", "tenant_id", "version"):
                error = self.assertRaises(ConfigError, DialSettings, url=url, **{name: value})
                self.assertNotIn("s3", str(error))

    def test_token_is_hidden_in_repr(self) -> None:
        self.assertNotIn("secret", repr(DialSettings(url=parse_node_url("http://node"), token="secret")))


class RoundRobinDialerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.used: list[int] = []
        self.dialled: list[Deferred[Tunnel]] = []

    def make(self, first: int = 0, nodes: int = 3) -> RoundRobinDialer:
        dialers = [NumberedDialer(number, self) for number in range(nodes)]
        return RoundRobinDialer(dialers, clock=self.clock, first=first)

    def test_dialers_are_used_in_turn(self) -> None:
        for first, order in ((0, [0, 1, 2, 0]), (2, [2, 0, 1, 2]), (7, [1, 2, 0, 1])):
            self.used.clear()
            dialer = self.make(first)
            for _ in order:
                dialer.dial("e", RecordingUser())
            self.assertEqual(self.used, order)

    def test_next_node_is_tried_if_one_does_not_respond(self) -> None:
        dialled = self.make().dial("e", RecordingUser())
        self.clock.advance(ATTEMPT_DELAY - 0.1)
        self.assertEqual(self.used, [0])
        self.clock.advance(0.1)
        self.assertEqual(self.used, [0, 1])
        tunnel = Tunnel(None, "n1", frozenset())
        self.dialled[1].callback(tunnel)
        self.assertIs(self.successResultOf(dialled), tunnel)
        self.assertTrue(self.dialled[0].called)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_tunnels_that_connect_at_the_same_time_try_different_nodes(self) -> None:
        dialer = self.make()
        for _ in range(2):
            dialer.dial("e", RecordingUser())
        self.clock.advance(ATTEMPT_DELAY)
        self.assertEqual(self.used, [0, 1, 2, 0])

    def test_each_tunnel_tries_every_node(self) -> None:
        dialer = self.make(nodes=2)
        for _ in range(2):
            dialer.dial("e", RecordingUser())
        self.dialled[1].callback(Tunnel(None, "n1", frozenset()))
        self.clock.advance(ATTEMPT_DELAY)
        self.assertEqual(self.used, [0, 1, 1])

    def test_next_node_is_tried_at_once_after_a_refusal(self) -> None:
        dialled = self.make().dial("e", RecordingUser())
        for number in range(3):
            self.dialled[number].errback(DialError(str(number)))
        self.assertEqual(str(self.failureResultOf(dialled, DialError).value), "2")
        self.assertEqual((self.used, self.clock.getDelayedCalls()), ([0, 1, 2], []))

    def test_refusal_is_logged_if_another_node_accepts(self) -> None:
        self.make().dial("e", RecordingUser())
        self.dialled[0].errback(DialError("401: invalid token"))
        with capturedLogs() as events:
            self.dialled[1].callback(Tunnel(None, "n1", frozenset()))
        self.assertEqual([formatEvent(event) for event in events], ["e: 401: invalid token"])

    def test_silent_node_does_not_hold_up_the_next_attempt_at_the_others(self) -> None:
        dialled = self.make().dial("e", RecordingUser())
        self.clock.advance(ATTEMPT_DELAY)
        for number in (1, 2):
            self.dialled[number].errback(DialError("draining"))
        self.clock.advance(SLOW_NODE_TIMEOUT - 0.1)
        self.assertNoResult(dialled)
        self.clock.advance(0.1)
        self.failureResultOf(dialled, DialError)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_dialling_fails_once_when_the_silent_node_refuses_last(self) -> None:
        dialled = self.make(nodes=2).dial("e", RecordingUser())
        self.clock.advance(ATTEMPT_DELAY)
        self.dialled[1].errback(DialError("draining"))
        self.dialled[0].errback(DialError("no answer"))
        self.assertEqual(str(self.failureResultOf(dialled, DialError).value), "no answer")
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_cancelling_cancels_all_attempts(self) -> None:
        dialled = self.make().dial("e", RecordingUser())
        self.clock.advance(ATTEMPT_DELAY)
        dialled.cancel()
        self.failureResultOf(dialled, CancelledError)
        self.assertEqual([each.called for each in self.dialled], [True, True])
        self.assertEqual(self.clock.getDelayedCalls(), [])


@attrs.define
class NumberedDialer:
    number: int
    case: RoundRobinDialerTests

    @property
    def clock(self) -> IReactorTime:
        return self.case.clock

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        self.case.used.append(self.number)
        self.case.dialled.append(Deferred())
        return self.case.dialled[-1]

    def tokens(self) -> Collection[RenewingToken]:
        return ()
