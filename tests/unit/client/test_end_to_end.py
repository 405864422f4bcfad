"""A listener and nodes on a network in memory: every layer of the tunnel, with nothing faked but sockets and
time.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from pico.dialing.core import OVERLAP
from pico.dialing.dialer import Dialer, Tunnel, TunnelDialer, TunnelUser
from pico.dialing.listener import Listener
from pico.dialing.token import RenewingToken
from pico.testing import MemoryNetwork
from pico.tunnel.drain import IDLE_WAIT
from pico.tunnel.errors import StreamRefused
from pico.tunnel.handshake import DialError
from pico.tunnel.session import TunnelSettings
from pico.tunnel.stream import TunnelStream
from tests.unit.dialing.memory_node import (
    PICO,
    Echo,
    Node,
    RecordingUser,
    RecordingWatcher,
    Speaker,
    make_dialer,
    refusal,
)
from tests.unit.net.tls import Authority


class EndToEndTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        self.host = self.network.host("node")
        self.watcher = RecordingWatcher()

    def listener(
        self,
        endpoint: str = "e",
        dialer: TunnelDialer | None = None,
        on_stream: Callable[[TunnelStream], None] = lambda stream: stream.attach(Echo()),
    ) -> Listener:
        """Start a listener, which echoes by default."""
        listener = Listener(
            endpoint,
            dialer=dialer or make_dialer(self.network)[0],
            clock=self.clock,
            on_stream=on_stream,
            watcher=self.watcher,
            rng=random.Random(1),
        )
        listener.start()
        self.network.pump()
        return listener

    def open(self, node: Node, index: int = -1) -> Speaker:
        """Open a stream of a tunnel, from the node's side."""
        here = Speaker()
        node.tunnels[index].session.open_stream().attach(here)
        return here

    def assert_echo(self, here: Speaker, data: bytes) -> None:
        """What is sent comes back."""
        before = len(here.received)
        here.transport.write(data)
        self.network.pump()
        self.assertEqual(here.received[before:], data)

    def test_streams_of_any_size_are_served(self) -> None:
        node = Node(self.host, self.clock, [b"x-pico-node: node-1"])
        self.listener()
        self.assertEqual(self.watcher.told, ["e connected to node-1"])
        for size in (1, 1000, 1_000_000):
            self.assert_echo(self.open(node), b"x" * size)

    def test_open_streams_finish_after_stop(self) -> None:
        node = Node(self.host, self.clock)
        listener = self.listener()
        here = self.open(node)
        self.assert_echo(here, b"before")
        stopped = listener.stop(60)
        self.network.pump()
        self.assertTrue(node.tunnels[0].went_away)
        self.assert_echo(here, b"meanwhile")
        self.network.advance(20)
        self.assert_echo(here, b"much later")
        self.assertNoResult(stopped)
        here.transport.loseConnection()
        self.network.advance(1)
        self.successResultOf(stopped)
        self.assertEqual(node.live, [])
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_piko_server_gets_no_goaway_if_the_tunnel_is_idle(self) -> None:
        node = Node(self.host, self.clock, usual=())
        listener = self.listener()
        here = self.open(node)
        self.assert_echo(here, b"a request")
        stopped = listener.stop(60)
        self.assert_echo(self.open(node), b"another")
        for stream in (here, self.open(node)):
            stream.transport.loseConnection()
        node.tunnels[0].session.find(4).loseConnection()
        self.network.advance(0.2)
        self.successResultOf(stopped)
        self.assertEqual((node.tunnels[0].went_away, self.clock.getDelayedCalls()), (False, []))

    def test_streams_that_a_piko_server_opens_before_goaway_arrives_are_served(self) -> None:
        node = Node(self.host, self.clock, usual=())
        listener = self.listener()
        here = self.open(node)
        self.assert_echo(here, b"before")
        stopped = listener.stop(60)
        self.clock.advance(IDLE_WAIT)
        self.assertFalse(node.tunnels[0].went_away)
        late = self.open(node)
        self.assert_echo(late, b"a request")
        self.assertTrue(node.tunnels[0].went_away)
        for stream in (here, late):
            self.assertNoResult(stopped)
            stream.transport.loseConnection()
        self.network.advance(1.2)
        self.successResultOf(stopped)

    def test_stream_opened_before_goaway_arrives_is_refused_unread(self) -> None:
        node = Node(self.host, self.clock)
        listener = self.listener()
        stopped = listener.stop(60)
        here = self.open(node)
        here.transport.write(b"a request")
        self.network.pump()
        self.assertEqual(here.lost, StreamRefused)
        self.network.advance(2)
        self.successResultOf(stopped)

    def test_open_streams_are_cut_at_the_end_of_the_grace_period(self) -> None:
        node = Node(self.host, self.clock)
        listener = self.listener()
        here = self.open(node)
        self.assert_echo(here, b"before")
        stopped = listener.stop(5)
        self.network.advance(4.5)
        self.assertIsNone(here.lost)
        self.network.advance(1)
        self.successResultOf(stopped)
        self.assertIsNotNone(here.lost)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_open_streams_survive_a_move_to_another_node(self) -> None:
        node = Node(self.host, self.clock, [b"x-pico-node: node-1", *PICO], [b"x-pico-node: node-2", *PICO])
        self.listener()
        here = self.open(node, 0)
        self.assert_echo(here, b"before")
        node.tunnels[0].session.go_away()
        self.network.advance(1)
        self.assertEqual(self.watcher.told, ["e connected to node-1", "e connected to node-2"])
        self.network.advance(OVERLAP)
        self.assertTrue(node.tunnels[0].went_away)
        self.assertEqual(len(node.live), 2)
        self.assert_echo(here, b"meanwhile")
        self.assert_echo(self.open(node, 1), b"on the new one")
        here.transport.loseConnection()
        self.network.advance(2)
        self.assertEqual(node.live, [node.tunnels[1]])

    def test_draining_node_serves_until_another_is_available(self) -> None:
        node = Node(self.host, self.clock, [], *[refusal(b"503 Service Unavailable", b"draining")] * 50)
        self.listener()
        node.tunnels[0].session.go_away()
        for _ in range(10):
            self.network.advance(5)
            self.assert_echo(self.open(node), b"still there")
        self.assertGreater(len(node.requests), 5)
        self.assertFalse(node.tunnels[0].went_away)
        self.assertEqual(len(self.watcher.told), 1)

    def test_tunnel_reconnects_after_the_node_restarts(self) -> None:
        node = Node(self.host, self.clock)
        self.listener()
        self.network.advance(10)
        node.stop_listening()
        node.tunnels[0].session.close()
        self.network.advance(3)
        self.assertEqual(self.watcher.told[-1], "e lost")
        again = Node(self.host, self.clock)
        self.network.advance(5)
        self.assert_echo(self.open(again), b"hello")

    def test_dead_connection_is_detected_by_keepalive_and_replaced(self) -> None:
        node = Node(self.host, self.clock)
        dialer, _ = make_dialer(self.network, tunnel=TunnelSettings(keepalive_interval=30, keepalive_timeout=10))
        listener = Listener(
            "e",
            dialer=dialer,
            clock=self.clock,
            on_stream=lambda stream: stream.abortConnection(),
            watcher=self.watcher,
            rng=random.Random(1),
        )
        listener.start()
        self.network.advance(100)
        self.assertEqual(len(self.watcher.told), 1)
        agent = self.network.host("agent")
        self.network.cut(agent, self.host)
        self.network.advance(41)
        self.assertEqual(self.watcher.told[-1], "e lost")
        self.network.heal(agent, self.host)
        self.network.advance(31)
        self.assertEqual(len(node.tunnels), 2)
        self.assertTrue(listener.connected)
        listener.stop(0)
        self.network.advance(1)

    def test_stop_during_the_overlap_drains_both_tunnels_at_once(self) -> None:
        node = Node(self.host, self.clock)
        listener = self.listener()
        node.tunnels[0].session.go_away()
        self.network.advance(0.6)
        self.assertEqual([tunnel.went_away for tunnel in node.tunnels], [False, False])
        stopped = listener.stop(10)
        self.network.pump()
        self.assertEqual([tunnel.went_away for tunnel in node.tunnels], [True, True])
        self.network.advance(2)
        self.successResultOf(stopped)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_second_stop_shortens_the_grace_period(self) -> None:
        node = Node(self.host, self.clock)
        listener = self.listener()
        here = self.open(node)
        self.assert_echo(here, b"before")
        stopping = [listener.stop(60)]
        self.network.advance(1)
        self.assertIsNone(here.lost)
        stopping.append(listener.stop(0))
        self.network.advance(0.1)
        for stopped in stopping:
            self.successResultOf(stopped)
        self.assertIsNotNone(here.lost)

    def test_loss_of_a_draining_tunnel_ends_the_stop(self) -> None:
        node = Node(self.host, self.clock)
        listener = self.listener()
        self.assert_echo(self.open(node), b"before")
        stopped = listener.stop(60)
        node.tunnels[0].session.abort()
        self.network.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_attempt_is_repeated_with_a_new_token(self) -> None:
        node = Node(self.host, self.clock, None)
        token = RenewingToken(lambda: "new", clock=self.clock, text="old", interval=5)
        self.listener(dialer=make_dialer(self.network, token=token)[0])
        self.network.advance(6)
        self.assertEqual(
            [head.fields.value(b"authorization") for head in node.requests], [b"Bearer old", b"Bearer new"]
        )
        self.assertEqual(self.watcher.told, ["e connected to "])

    def test_tunnel_that_is_connected_after_the_stop_is_closed(self) -> None:
        node = Node(self.host, self.clock)
        dialer = LateDialer(make_dialer(self.network)[0])
        stopped = self.listener(dialer=dialer).stop(60)
        self.network.pump()
        self.successResultOf(stopped)
        self.assertEqual((len(node.tunnels), node.live, self.watcher.told), (1, [], []))

    def test_errors_of_the_program_are_logged_and_cost_one_attempt_or_stream(self) -> None:
        def divide(*_: object) -> None:
            raise ZeroDivisionError

        node = Node(self.host, self.clock)
        self.watcher.connected = divide
        self.listener(dialer=FailingDialer(make_dialer(self.network)[0]), on_stream=divide)
        self.assertEqual((self.watcher.told, node.tunnels), (["e lost"], []))
        self.network.advance(1)
        here = self.open(node)
        self.network.pump()
        self.assertIsNotNone(here.lost)
        self.assertEqual(len(node.live), 1)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 3)

    def test_each_listener_has_its_own_tunnel(self) -> None:
        node = Node(self.host, self.clock)
        for endpoint in ("one", "two"):
            self.listener(endpoint)
        self.assertEqual([head.target for head in node.requests], [b"/piko/v1/upstream/one", b"/piko/v1/upstream/two"])
        self.assertEqual(len(node.live), 2)


class LateDialer:
    """Has a tunnel just when the attempt is cancelled."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self.clock = dialer.clock

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        tunnels: list[Tunnel] = []
        self._dialer.dial(endpoint, user).addCallback(tunnels.append)
        return Deferred(lambda attempt: attempt.callback(tunnels[0]))

    def tokens(self) -> Collection[RenewingToken]:
        return ()


class FailingDialer(LateDialer):
    """Fails the first time."""

    def dial(self, endpoint: str, user: TunnelUser) -> Deferred[Tunnel]:
        self.dial = self._dialer.dial
        return fail(ZeroDivisionError())


class TLSTests(SynchronousTestCase):
    authority = Authority()

    def setUp(self) -> None:
        self.clock = Clock()
        self.network = MemoryNetwork(self.clock)
        host = self.network.host("node")
        self.node = Node(host, self.clock, wrap=lambda factory: self.authority.secured(factory, "node", host))

    def dial(self, trusted: Authority) -> Deferred[Tunnel]:
        dialer, _ = make_dialer(self.network, "https://node:8001", trust=trusted.trust)
        dialled = dialer.dial("e", RecordingUser())
        self.network.pump()
        return dialled

    def test_tunnel_over_tls(self) -> None:
        self.successResultOf(self.dial(self.authority))
        here = Speaker()
        self.node.tunnels[0].session.open_stream().attach(here)
        here.transport.write(b"x" * 200_000)
        self.network.pump()
        self.assertEqual(len(here.received), 200_000)

    def test_untrusted_certificate_is_refused_with_its_reason(self) -> None:
        failure = self.failureResultOf(self.dial(Authority()), DialError)
        self.assertIn("certificate verify failed", str(failure.value))
        self.assertEqual(self.node.requests, [])
