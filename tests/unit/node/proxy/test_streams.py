"""Tests for :mod:`pico.node.proxy.streams`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import cast

from twisted.internet.interfaces import IProtocol
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from pico.base.log.records import AccessRecord
from pico.base.metrics import Metrics
from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId, TenantId
from pico.config.proxy import Proxy
from pico.config.sections import AccessLog, Log
from pico.net.deadlines import Deadlines
from pico.net.http.access_log import AccessLogger
from pico.node.interfaces import ISelector
from pico.node.proxy.attempt import Attempt
from pico.node.proxy.domains import route_to
from pico.node.proxy.metrics import ProxyMetrics
from pico.node.proxy.middleware import RequestLimits
from pico.node.proxy.pending import PendingRequests
from pico.node.proxy.streams import RawStreams, TCPClient
from pico.node.upstream.tunnel import TunnelUpstream
from pico.testing import HalfCloseRecordingProtocol, MemoryPipe, pump
from pico.wire.link_streams import Answer, Kind, Preamble, PreambleReader, Verdict, encode_answer
from tests.log_events import keep_log_events
from tests.scrape import value_of
from tests.unit.node.proxy.intermediary import make_authorizer
from tests.unit.node.upstream.tunnels import make_upstream
from tests.unit.tunnel.sessions import HalfCloser, SessionPair

TENANT = TenantId("t")
KEY = EndpointKey(TENANT, "e")


class AgentStream(HalfCloser):
    """The agent's end of a stream: answers the preamble, and records what follows."""

    def __init__(self, verdict: Verdict | None) -> None:
        """:param verdict: ``None`` for an agent whose service does not respond."""
        super().__init__(self._read)
        self._reader = PreambleReader()
        self._verdict = verdict
        self.preamble: Preamble | None = None

    def _read(self, data: bytes) -> None:
        if self.preamble is not None:
            return
        found = self._reader.receive_data(data)
        if isinstance(found, Preamble):
            self.preamble = found
            self.received = self._reader.take_leftover()
            if self._verdict is not None:
                self.stream.write(encode_answer(Answer(self._verdict)))


class Agent:
    """An agent for TCP and its tunnel.

    :ivar streams: of clients, the latest one last.
    """

    def __init__(self, clock: Clock, verdict: Verdict | None, protocol: str) -> None:
        self.pair = SessionPair(serve=self._serve, clock=clock)
        self.streams: list[AgentStream] = []
        self.verdict = verdict
        self.upstream = make_upstream(self.pair.node.session, capabilities=(protocol,), clock=clock)

    def _serve(self) -> AgentStream:
        self.streams.append(AgentStream(self.verdict))
        return self.streams[-1]


@implementer(ISelector)
class Upstreams:
    """Selects the first tunnel that was not tried."""

    def __init__(self) -> None:
        self.tunnels: list[TunnelUpstream] = []

    def choose(self, key: EndpointKey, tried: Sequence[object]) -> TunnelUpstream | None:
        return next((each for each in self.tunnels if each not in tried), None) if key == KEY else None


class StreamTestCase(SynchronousTestCase):
    """Clients of an endpoint, whose agents the tests script."""

    def setUp(self) -> None:
        self.log = keep_log_events(self)
        self.clock = Clock()
        self.deadlines = Deadlines(self.clock)
        self.metrics = Metrics()
        self.upstreams = Upstreams()
        self.agents: list[Agent] = []
        self.pipes: list[MemoryPipe] = []
        self.ended: list[TCPClient] = []
        self.pending = PendingRequests(
            selector=self.upstreams,
            is_served=lambda _: bool(self.upstreams.tunnels),
            has_tunnel=lambda _: bool(self.upstreams.tunnels),
            take_over=lambda exchange: False,
            proxy=Proxy(wait_for_upstream=1.0, max_pending=3),
            deadlines=self.deadlines,
            proxy_metrics=ProxyMetrics(self.metrics),
        )
        self.access_log = AccessLogger(AccessLog(), Log(), "proxy.access")
        self.streams = RawStreams(
            count_tunnels=lambda key: 1,
            authorizer=make_authorizer(self.pending, self.deadlines),
            limits_of=lambda tenant, now: None,
            selector=self.upstreams,
            pending=self.pending,
            proxy=Proxy(timeout=5.0, attempts=2),
            access_log=self.access_log,
            node_id=NodeId("n1"),
            deadlines=self.deadlines,
            metrics=self.metrics,
        )

    def tearDown(self) -> None:
        self.assertEqual((len(self.pending), len(self.streams.open)), (0, 0))
        for agent in self.agents:
            self.assertEqual(agent.upstream.in_flight, 0)
            agent.pair.node.session.close()
        self.settle()
        self.assertEqual([str(call) for call in self.clock.getDelayedCalls()], [])

    def serve(self, verdict: Verdict | None = Verdict.ACCEPTED, protocol: str = "tcp") -> Agent:
        """Connect an agent.

        :param verdict: its answer to clients.
        """
        agent = Agent(self.clock, verdict, protocol)
        self.agents.append(agent)
        self.upstreams.tunnels.append(agent.upstream)
        self.pending.served([KEY])
        self.settle()
        return agent

    def lose_all(self) -> None:
        """Disconnect the agents."""
        self.upstreams.tunnels.clear()
        self.pending.lost([KEY])

    def connect(
        self, key: EndpointKey = KEY, *, idle_timeout: float = 0.0
    ) -> tuple[HalfCloseRecordingProtocol, TCPClient]:
        """Connect a client."""
        preamble = Preamble(key, Kind.TCP, "192.0.2.1:40000", b"id", server="192.0.2.2:80")
        attempt = Attempt(Kind.TCP, route_to(key.tenant, key.endpoint), "port 80", "192.0.2.1", None)
        connection = TCPClient(
            self.streams, attempt, preamble, via="port 80", idle_timeout=idle_timeout, on_ended=self.ended.append
        )
        client = HalfCloseRecordingProtocol()
        pipe = MemoryPipe()
        self.pipes.append(pipe)
        pipe.connect(cast(IProtocol, client), connection.protocol)
        connection.start()
        self.settle()
        return client, connection

    def settle(self) -> None:
        """Deliver everything."""
        while pump(self.pipes, self.clock) + sum(agent.pair.step() for agent in self.agents):
            pass

    def advance(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            self.clock.advance(0.1)
            self.settle()

    def say(self, action: Callable[[], object]) -> None:
        """Do something and deliver what follows."""
        action()
        self.settle()

    def finish(self, client: HalfCloseRecordingProtocol, agent: Agent) -> None:
        """End a connection from both sides."""
        self.say(client.transport.loseConnection)
        self.say(agent.streams[-1].stream.loseConnection)

    def number(self, name: str) -> float:
        return value_of(self.metrics.render(open_metrics=False)[0].decode(), name)

    def record(self) -> AccessRecord:
        """The only access record of the test."""
        (record,) = self.log.records()
        return record


class ConnectionTests(StreamTestCase):
    def test_client_and_service_exchange_bytes_until_both_have_ended(self) -> None:
        agent = self.serve()
        client, connection = self.connect()
        (stream,) = agent.streams
        self.assertEqual(stream.preamble, Preamble(KEY, Kind.TCP, "192.0.2.1:40000", b"id", server="192.0.2.2:80"))
        self.say(lambda: stream.stream.write(b"hello"))
        self.say(lambda: client.transport.write(b"b\na\n"))
        self.say(client.transport.loseWriteConnection)
        self.assertEqual((client.received, stream.received, stream.log[-1]), (b"hello", b"b\na\n", "read lost"))
        self.say(lambda: stream.stream.write(b"a\nb\n"))
        self.assertEqual((self.ended, self.number("pico_proxy_streams_open")), ([], 1))
        self.say(stream.stream.loseConnection)
        self.assertEqual((client.received, self.ended), (b"helloa\nb\n", [connection]))
        self.assertEqual(self.number('pico_proxy_streams_total{protocol="tcp",reason="complete"}'), 1)
        self.assertEqual(self.number('pico_proxy_stream_bytes_total{protocol="tcp",direction="in"}'), 4)
        self.assertEqual(self.number('pico_proxy_stream_bytes_total{protocol="tcp",direction="out"}'), 9)
        record = self.record()
        self.assertEqual(
            (record.client, record.method, record.path, record.status, record.endpoint, record.tunnel, record.ended),
            ("192.0.2.1:40000", "TCP", "port 80", 200, "t/e", "192.0.2.1:1", "complete"),
        )
        self.assertEqual((record.request_bytes, record.response_bytes), (4, 9))

    def test_bytes_that_follow_the_agents_answer_at_once_reach_the_client(self) -> None:
        agent = self.serve(None)
        client, _ = self.connect()
        self.say(lambda: agent.streams[0].stream.write(encode_answer(Answer(Verdict.ACCEPTED)) + b"220 ready\r\n"))
        self.assertEqual(client.received, b"220 ready\r\n")
        self.finish(client, agent)

    def test_client_is_not_read_before_the_service_is_connected(self) -> None:
        agent = self.serve(None)
        client, _ = self.connect()
        self.say(lambda: client.transport.write(b"early"))
        self.assertEqual(agent.streams[0].received, b"")
        self.say(lambda: agent.streams[0].stream.write(encode_answer(Answer(Verdict.ACCEPTED))))
        self.assertEqual(agent.streams[0].received, b"early")
        self.finish(client, agent)

    def test_broken_connection_breaks_the_other_one_and_is_logged(self) -> None:
        agent = self.serve()
        client, _ = self.connect()
        self.say(client.transport.abortConnection)
        self.assertEqual(agent.streams[0].log[-1], "lost")
        client, _ = self.connect()
        self.say(agent.streams[1].stream.abortConnection)
        self.assertFalse(client.transport.connected)
        self.assertEqual([record.ended for record in self.log.records()], ["client gone", "lost"])

    def test_idle_connection_is_closed_after_its_timeout(self) -> None:
        agent = self.serve()
        client, _ = self.connect(idle_timeout=60)
        for _ in range(3):
            self.advance(50)
            self.say(lambda: client.transport.write(b"x"))
            self.advance(5)
            self.say(lambda: agent.streams[0].stream.write(b"y"))
        self.advance(59)
        self.assertEqual(self.ended, [])
        self.advance(17)
        self.assertFalse(client.transport.connected)
        self.assertEqual(self.record().ended, "complete")


class UpstreamTests(StreamTestCase):
    def test_another_agent_is_tried_if_one_refuses_the_stream(self) -> None:
        for verdict, avoided in [
            (Verdict.NO_SERVICE, True),
            (Verdict.OVERLOADED, True),
            (Verdict.FAILED, True),
            # The agent serves its own protocol as before.
            (Verdict.WRONG_PROTOCOL, False),
        ]:
            self.upstreams.tunnels.clear()
            first, second = self.serve(verdict), self.serve()
            client, _ = self.connect()
            self.assertEqual(first.upstream.is_avoided(self.clock.seconds()), avoided, verdict)
            client.transport.write(b"x")
            self.settle()
            self.assertEqual(second.streams[-1].received, b"x", verdict)
            self.finish(client, second)
            self.assertEqual(self.log.records()[-1].retries, 1)

    def test_client_is_reset_when_all_attempts_have_failed(self) -> None:
        agents = [self.serve(Verdict.NO_SERVICE) for _ in range(3)]
        client, _ = self.connect()
        self.assertFalse(client.transport.connected)
        self.assertEqual([len(agent.streams) for agent in agents], [1, 1, 0])
        self.assertEqual((self.record().status, self.record().ended), (502, "declined"))
        self.assertEqual(
            self.log.messages("proxy"),
            ["warn: t/e: the agent could not reach its service; start the service, or see the agent's log"],
        )

    def test_endpoint_without_an_agent_is_named_in_the_log(self) -> None:
        client, connection = self.connect(EndpointKey(DEFAULT_TENANT, "unknown"))
        self.assertFalse(client.transport.connected)
        self.assertEqual(self.ended, [connection])
        (message,) = self.log.messages("proxy")
        self.assertTrue(message.startswith("info: 192.0.2.1:40000 disconnected from port 80: unknown: no agent serves"))

    def test_udp_service_refuses_a_tcp_client(self) -> None:
        self.serve(protocol="udp")
        client, _ = self.connect()
        self.assertFalse(client.transport.connected)
        self.assertEqual(self.record().ended, "wrong protocol")

    def test_lost_tunnel_before_the_answer_is_a_reason_to_try_another(self) -> None:
        first, second = self.serve(None), self.serve()
        client, _ = self.connect()
        self.say(first.pair.node.session.close)
        self.assertEqual(len(second.streams), 1)
        self.finish(client, second)

    def test_client_waits_for_an_endpoint_that_was_just_lost(self) -> None:
        self.lose_all()
        client, _ = self.connect()
        self.advance(0.6)
        self.assertTrue(client.transport.connected)
        agent = self.serve()
        self.assertEqual(len(agent.streams), 1)
        self.finish(client, agent)

    def test_client_is_reset_if_a_lost_endpoint_does_not_return(self) -> None:
        self.lose_all()
        client, _ = self.connect()
        self.advance(1.2)
        self.assertFalse(client.transport.connected)
        self.assertEqual((self.record().status, self.record().ended), (502, "no backend"))

    def test_all_attempts_together_have_one_time_limit(self) -> None:
        first, second = self.serve(None), self.serve(None)
        client, _ = self.connect()
        self.advance(3)
        self.say(first.streams[0].stream.abortConnection)
        self.assertEqual(len(second.streams), 1)
        self.advance(1.8)
        self.assertTrue(client.transport.connected)
        self.advance(0.4)
        self.assertFalse(client.transport.connected)
        self.assertEqual((self.record().status, self.record().ended), (504, "connect timeout"))
        self.assertEqual(second.streams[0].log[-1], "lost")

    def test_without_a_time_limit_the_service_may_take_any_time(self) -> None:
        self.streams.configure(Proxy(timeout=0), self.access_log)
        agent = self.serve(None)
        client, _ = self.connect()
        self.advance(100)
        self.assertTrue(client.transport.connected)
        self.say(lambda: agent.streams[0].stream.write(encode_answer(Answer(Verdict.ACCEPTED))))
        self.finish(client, agent)

    def test_client_may_be_dropped_at_any_stage(self) -> None:
        self.lose_all()
        client, waiting = self.connect()
        self.say(waiting.abort)
        agent = self.serve(None)
        client, opening = self.connect()
        self.say(opening.abort)
        self.assertEqual(agent.streams[0].log[-1], "lost")
        agent.verdict = Verdict.ACCEPTED
        client, joined = self.connect()
        self.say(joined.abort)
        self.assertEqual(agent.streams[1].log[-1], "lost")
        self.assertFalse(client.transport.connected)
        self.assertEqual(self.ended, [waiting, opening, joined])
        self.assertEqual(
            [(record.status, record.ended) for record in self.log.records()],
            [(499, "client gone"), (499, "client gone"), (200, "client gone")],
        )


class SettingsTests(StreamTestCase):
    def test_streams_count_towards_the_limits_of_their_tenant(self) -> None:
        limits = RequestLimits()
        limits.configure(1, 0)
        self.streams.limits_of = lambda tenant, now: limits if tenant == TENANT else None
        agent = self.serve()
        first, _ = self.connect()
        second, _ = self.connect()
        self.assertEqual((first.transport.connected, second.transport.connected), (True, False))
        self.assertEqual((self.record().status, self.record().ended), (429, "limit"))
        self.finish(first, agent)
        self.assertEqual(limits.requests, set())
        third, _ = self.connect()
        self.assertTrue(third.transport.connected)
        self.finish(third, agent)

    def test_changed_settings_apply_to_new_streams(self) -> None:
        agents = [self.serve(Verdict.NO_SERVICE) for _ in range(3)]
        self.streams.configure(Proxy(attempts=3), AccessLogger(AccessLog(disable=True), Log(), "proxy.access"))
        self.connect()
        self.assertEqual([len(agent.streams) for agent in agents], [1, 1, 1])
        self.assertEqual(self.log.records(), [])
