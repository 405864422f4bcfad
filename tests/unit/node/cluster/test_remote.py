"""Tests for :mod:`pico.node.cluster.remote`: endpoints of other nodes as seen by node "a"."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

import attrs

from pico.base.names import DEFAULT_TENANT, EndpointKey, NodeId
from pico.net.http.client import FailureKind, HTTPClientProtocol
from pico.node.cluster.handshake import Credentials, NodeDialer
from pico.node.cluster.link_client import LinkSettings
from pico.node.cluster.member_table import EndpointLocation
from pico.node.cluster.remote import MAX_NODES, SLICE, RemoteUpstream, RemoteUpstreams
from pico.node.proxy.headers import header_rule
from pico.testing import StaticMembers
from pico.tunnel.stream_pool import StreamPoolSettings
from pico.wire.http1.headers import Header, HeaderCache
from pico.wire.link_handshake import NodeInstance
from pico.wire.link_streams import (
    MAX_FAILED,
    MAX_REQUEST_ID,
    Answer,
    Notice,
    NoticeType,
    Preamble,
    Verdict,
    encode_answer,
    encode_notice,
)
from tests.unit.node.cluster.links import PORT, SECRET, ByHand, E, LinkFixtureTestCase
from tests.unit.node.upstream.tunnels import Waiter

F = EndpointKey(DEFAULT_TENANT, "f")

_OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
_LAST = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok"


class Request(Waiter):
    """A request that is sent on a new stream, and releases it after the response.

    :ivar on_failure: called when there is no stream.
    """

    def __init__(self, upstream: RemoteUpstream, request_id: bytes = b"", client: str = "192.0.2.9") -> None:
        super().__init__(peer_host=client, request_id=request_id)
        self.unprocessed = False
        self.upstream = upstream
        self.kind: FailureKind | None = None
        self.on_failure: Callable[[], object] = lambda: None
        self.ended = False
        upstream.acquire(self, False)

    def connected(self, client: HTTPClientProtocol) -> None:
        super().connected(client)
        client.send_request(self, b"GET", b"/", [], length=0)
        client.send_end()
        client.flush()

    def unreachable(self, kind: FailureKind) -> None:
        super().unreachable(kind)
        self.on_failure()

    def response_end(self, trailers: Sequence[Header]) -> None:
        self.ended = True
        self.give_back()

    def response_failed(self, kind: FailureKind, unprocessed: bool) -> None:
        self.kind = kind
        self.unprocessed = unprocessed
        self.give_back()
        self.upstream.failed()

    def give_back(self) -> None:
        assert self.client is not None
        self.upstream.release(self.client)


class RemotesTestCase(LinkFixtureTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.members = StaticMembers()
        host = self.fixture.network.host("a")
        credentials = Credentials(NodeInstance(NodeId("a"), 1), (SECRET,))
        self.remotes = RemoteUpstreams(
            self.members,
            dialer=NodeDialer(credentials, reactor=host, clock=host, timeout=3.0),
            deadlines=self.fixture.deadlines,
            rng=random.Random(1),
            cache=HeaderCache(header_rule),
            links=LinkSettings(),
            stream_pool=StreamPoolSettings(),
            bandwidth_of=lambda tenant: None,
        )
        self.tunnel, self.agent = self.fixture.tunnel()

    def tearDown(self) -> None:
        self.remotes.stop()
        super().tearDown()

    def location(self, generation: int = 1, host: str = "b", name: str = "b") -> EndpointLocation:
        return EndpointLocation(NodeInstance(NodeId(name), generation), host, PORT)

    def hold(self, *locations: EndpointLocation, key: EndpointKey = E) -> list[RemoteUpstream]:
        """Publish the locations of an endpoint.

        :return: its upstreams.
        """
        self.members.hold(key, *locations)
        return list(self.remotes.of(key))

    def ask(self, upstream: RemoteUpstream, request_id: bytes = b"", client: str = "192.0.2.9") -> Request:
        request = Request(upstream, request_id, client)
        self.fixture.network.pump()
        return request

    def answer(self) -> None:
        """Answer the newest stream's request."""
        self.agent.offered[-1].stream.write(_OK)
        self.fixture.network.pump()

    @property
    def streams(self) -> int:
        """The number of streams over all links."""
        return sum(link.streams for link in self.remotes.links)


class RemotesTests(RemotesTestCase):
    def test_endpoint_without_locations_has_no_upstreams(self) -> None:
        self.assertEqual(list(self.remotes.of(E)), [])
        self.assertEqual((list(self.remotes.links), self.fixture.clock.getDelayedCalls() != []), ([], True))

    def test_upstreams_and_links_are_kept_while_the_node_is_the_same(self) -> None:
        (upstream,) = self.hold(self.location())
        self.assertIs(self.remotes.of(E)[0], upstream)
        self.ask(upstream)
        self.answer()
        for change in (
            attrs.evolve(self.location(), load=7),
            attrs.evolve(self.location(), tunnels=3),
            attrs.evolve(self.location(), leaving=True),
            self.location(host="elsewhere"),
            self.location(),
        ):
            (again,) = self.hold(change)
            self.assertIs(again, upstream)
            self.assertEqual((again.location, again.link.address), (change, (change.host, PORT)))
            self.assertEqual((again.idle, self.streams, len(list(self.remotes.links))), (1, 1, 1))

    def test_upstreams_of_one_node_share_a_link(self) -> None:
        (one,) = self.hold(self.location(host="2001:db8::1"))
        self.assertEqual(one.address, "[2001:db8::1]:8003")
        (other,) = self.hold(self.location(), key=F)
        self.assertEqual(other.address, "b:8003")
        self.assertIs(one.link, other.link)

    def test_load_is_the_larger_of_published_and_own_requests_per_tunnel(self) -> None:
        (upstream,) = self.hold(attrs.evolve(self.location(), load=2))
        self.assertEqual(upstream.load, 2.0)
        for _ in range(3):
            Request(upstream)
        self.assertEqual(upstream.load, 3.0)
        self.hold(attrs.evolve(self.location(), load=8, tunnels=4))
        self.assertEqual((upstream.load, upstream.in_flight, upstream.requests), (2.0, 3, 3))

    def test_waiting_requests_are_refused_when_a_node_loses_its_tunnels(self) -> None:
        (upstream,) = self.hold(self.location())
        request = self.ask(upstream)
        self.hold()
        self.assertFalse(upstream.available)
        self.answer()
        self.assertEqual((request.ended, upstream.idle), (True, 0))
        self.agent.offered[-1].stream.loseConnection()
        self.fixture.network.pump()
        self.assertEqual(self.streams, 0)
        self.assertIs(self.ask(upstream).failure, FailureKind.NODE_UNREACHABLE)
        (again,) = self.hold(self.location())
        self.assertIsNot(again, upstream)
        self.ask(again)
        self.answer()
        self.assertEqual(again.idle, 1)

    def test_refused_request_may_choose_again_at_once(self) -> None:
        (upstream,) = self.hold(self.location())
        request = Request(upstream)
        found: list[RemoteUpstream] = []
        request.on_failure = lambda: found.extend(self.remotes.of(E))
        (now,) = self.hold(self.location(name="c", host="c"))
        self.assertIs(request.failure, FailureKind.UNREACHABLE)
        self.assertEqual(found, [now])
        self.assertEqual(list(now.link.users), [now])
        request = Request(now)
        request.on_failure = lambda: found.extend(self.remotes.of(E))
        self.assertEqual(self.hold(), [])
        self.assertEqual(found, [now])

    def test_links_to_earlier_generations_are_dropped(self) -> None:
        (one,), (other,) = self.hold(self.location()), self.hold(self.location(), key=F)
        waiting, _ = self.ask(one), self.ask(other)
        (new,) = self.hold(self.location(2))
        self.assertIsNot(new.link, one.link)
        self.fixture.network.pump()
        self.assertIs(waiting.kind, FailureKind.LOST)
        self.assertEqual((self.fixture.port.links, list(self.remotes.links)), (0, [new.link]))

    def test_forgotten_generation_loses_its_links_and_may_be_connected_again(self) -> None:
        (upstream,) = self.hold(self.location())
        request = self.ask(upstream)
        self.remotes.forget(NodeId("c"), before=2)
        self.remotes.forget(NodeId("b"), before=1)
        self.fixture.network.pump()
        self.assertIsNone(request.kind)
        self.remotes.forget(NodeId("b"), before=2)
        self.fixture.network.pump()
        self.assertIs(request.kind, FailureKind.LOST)
        self.assertEqual((self.fixture.port.links, list(self.remotes.links)), (0, []))
        (again,) = self.remotes.of(E)
        self.assertFalse(upstream.available)
        request = self.ask(again)
        self.answer()
        self.assertTrue(request.ended)

    def test_probe_drops_a_dead_link(self) -> None:
        (upstream,) = self.hold(self.location())
        self.ask(upstream)
        self.answer()
        self.fixture.network.cut(self.fixture.host, self.fixture.network.host("a"))
        self.remotes.probe(NodeId("b"), 2)
        self.remotes.probe(NodeId("c"), 1)
        self.fixture.network.advance(6)
        self.assertIsNotNone(upstream.link.session)
        self.remotes.probe(NodeId("b"), 1)
        self.fixture.network.advance(5.1)
        self.assertIsNone(upstream.link.session)

    def test_unused_upstreams_and_links_are_dropped(self) -> None:
        (upstream,) = self.hold(self.location())
        self.ask(upstream)
        self.fixture.network.advance(400)
        self.assertEqual((list(self.remotes.links), self.remotes.of(E)[0]), ([upstream.link], upstream))
        self.answer()
        self.fixture.network.advance(60 + 600 + 120)
        self.assertEqual(list(self.remotes.links), [])
        self.assertIsNot(self.remotes.of(E)[0], upstream)

    def test_requests_are_counted_by_node(self) -> None:
        (upstream,) = self.hold(self.location())
        self.ask(upstream)
        self.answer()
        self.fixture.network.advance(60 + 600 + 120)
        self.assertEqual(list(self.remotes.links), [])
        self.ask(self.remotes.of(E)[0])
        self.answer()
        self.assertEqual({node: number.value for node, number in self.remotes.requests.items()}, {"b": 2.0})
        for number in range(MAX_NODES + 5):
            self.hold(EndpointLocation(NodeInstance(NodeId(f"n{number}"), 1), "nowhere", 1))
        self.assertEqual((len(self.remotes.requests), "other" in self.remotes.requests), (MAX_NODES + 1, True))

    def test_sweep_covers_any_number_of_endpoints(self) -> None:
        keys = [EndpointKey(DEFAULT_TENANT, f"e{number}") for number in range(2 * SLICE + 1)]
        upstreams = [self.hold(self.location(), key=key)[0] for key in keys]
        self.fixture.network.advance(60)
        self.assertTrue(any(upstream.available for upstream in upstreams))
        self.fixture.network.advance(0.4)
        self.assertFalse(any(upstream.available for upstream in upstreams))
        self.assertEqual(list(self.remotes.links), [])

    def test_requests_find_no_upstream_after_stop(self) -> None:
        (upstream,) = self.hold(self.location())
        request = self.ask(upstream)
        (elsewhere,) = self.hold(self.location(name="c", host="c"), key=F)
        self.fixture.network.cut(self.fixture.network.host("a"), self.fixture.network.host("c"))
        waiting = self.ask(elsewhere)
        found: list[RemoteUpstream] = []
        waiting.on_failure = lambda: found.extend([*self.remotes.of(F), *self.remotes.of(E)])
        self.remotes.stop()
        self.fixture.network.pump()
        self.assertEqual((waiting.failure, found), (FailureKind.UNREACHABLE, []))
        self.assertIs(request.kind, FailureKind.LOST)
        self.assertEqual((list(self.remotes.of(E)), list(self.remotes.links)), ([], []))


class RemoteUpstreamTests(RemotesTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.node = ByHand(self.fixture, "c")
        (self.upstream,) = self.hold(self.location(name="c", host="c"))

    def tunnels(self, number: int) -> None:
        """Say how many tunnels the node has."""
        self.hold(attrs.evolve(self.location(name="c", host="c"), tunnels=number))

    def accept(self, tunnel: int = 1, response: bytes = b"") -> None:
        """Accept the newest stream and respond to its request."""
        self.node.say(encode_answer(Answer(Verdict.ACCEPTED, tunnel)) + response)

    def fail_at(self, tunnel: int) -> None:
        """Send a request that fails at a tunnel."""
        request = self.ask(self.upstream)
        self.accept(tunnel)
        assert request.client is not None
        request.client.abort()
        request.give_back()
        self.upstream.failed()

    @property
    def avoided(self) -> bool:
        """Whether others are preferred now."""
        return self.upstream.is_avoided(self.fixture.clock.seconds())

    @property
    def named(self) -> tuple[int, ...]:
        """The failed tunnels in the next preamble."""
        self.ask(self.upstream)
        assert isinstance(self.node.preamble, Preamble)
        return self.node.preamble.failed

    def test_stream_is_reused_if_both_sides_allow_it(self) -> None:
        request = self.ask(self.upstream)
        self.accept(1, _OK)
        self.assertEqual((request.ended, self.upstream.idle), (True, 1))
        request = self.ask(self.upstream)
        self.node.say(_LAST)
        self.assertEqual((request.ended, self.upstream.idle, len(self.node.offered)), (True, 0, 1))

    def test_private_stream_is_only_used_by_its_client(self) -> None:
        login = self.ask(self.upstream)
        assert login.client is not None
        login.client.private = E
        self.accept(1, _OK)
        self.ask(self.upstream)
        self.assertEqual((len(self.node.offered), self.upstream.idle), (2, 1))
        again = Waiter()
        self.upstream.reacquire(again, login.client)
        self.assertIs(again.client, login.client)
        self.assertEqual((self.upstream.idle, self.remotes.requests[NodeId("c")].value), (0, 3.0))

    def test_request_that_must_not_be_repeated_reuses_a_stream_only_if_the_agent_keeps_idle_ones(self) -> None:
        for keeps in (True, False):
            self.ask(self.upstream)
            self.node.say(encode_answer(Answer(Verdict.ACCEPTED, 1, keeps)) + _OK)
            self.assertEqual(self.upstream.idle, 1)
            self.upstream.acquire(Waiter(), True)
            self.assertEqual((self.upstream.idle, self.upstream.pool_hits), (0, 1))

    def test_answer_and_response_may_arrive_in_pieces(self) -> None:
        request = self.ask(self.upstream)
        for byte in encode_answer(Answer(Verdict.ACCEPTED, 1)) + _OK:
            self.node.say(bytes([byte]))
        self.assertTrue(request.ended)

    def test_preamble_has_endpoint_client_and_request_id(self) -> None:
        for request_id, client, preamble in [
            (b"id", "192.0.2.9", Preamble(E, client="192.0.2.9", request_id=b"id")),
            (b"x" * 500, "y" * 65, Preamble(E, request_id=b"x" * MAX_REQUEST_ID)),
            (b"", "größe", Preamble(E)),
        ]:
            self.ask(self.upstream, request_id, client)
            self.assertEqual(self.node.preamble, preamble)

    def test_refusal_is_a_failure_of_an_unprocessed_request(self) -> None:
        for verdict, kind in [
            (Verdict.NO_ENDPOINT, FailureKind.NO_BACKEND),
            (Verdict.UNAUTHORISED, FailureKind.NO_BACKEND),
            (Verdict.OVERLOADED, FailureKind.OVERLOADED),
            (Verdict.DRAINING, FailureKind.NODE_UNREACHABLE),
            (Verdict.BAD_PREAMBLE, FailureKind.NODE_UNREACHABLE),
            (Verdict.FAILED, FailureKind.UNREACHABLE),
        ]:
            request = self.ask(self.upstream)
            self.assertFalse(self.avoided)
            self.node.say(encode_answer(Answer(verdict)))
            self.assertEqual((request.kind, request.unprocessed), (kind, True), verdict)
            self.assertEqual((self.remotes.answers[verdict], self.avoided), (1, True))
            self.fixture.network.advance(1)
        self.assertEqual(self.named, ())

    def test_stream_closed_without_an_answer_may_have_been_processed(self) -> None:
        request = self.ask(self.upstream)
        self.node.offered[-1].stream.loseConnection()
        self.fixture.network.pump()
        self.assertEqual((request.kind, request.unprocessed), (FailureKind.LOST, False))
        request = self.ask(self.upstream)
        self.node.offered[-1].stream.abortConnection()
        self.fixture.network.pump()
        self.assertEqual((request.kind, request.unprocessed), (FailureKind.LOST, False))

    def test_unreachable_node_is_avoided(self) -> None:
        self.fixture.network.host("c").ports.clear()
        request = self.ask(self.upstream)
        self.assertIs(request.failure, FailureKind.NODE_UNREACHABLE)
        self.assertTrue(self.avoided)
        self.fixture.network.advance(2)
        self.assertFalse(self.avoided)

    def test_failed_tunnel_is_named_to_the_node_for_a_second(self) -> None:
        self.tunnels(3)
        self.fail_at(7)
        self.assertEqual((self.avoided, self.named), (False, (7,)))
        self.fixture.network.advance(0.5)
        self.fail_at(8)
        self.assertEqual((self.avoided, self.named), (False, (7, 8)))
        self.fixture.network.advance(0.5)
        self.assertEqual(self.named, (8,))
        self.fail_at(9)
        self.assertFalse(self.avoided)
        self.fail_at(7)
        self.assertTrue(self.avoided)

    def test_number_of_failed_tunnels_in_a_preamble_is_limited(self) -> None:
        self.tunnels(MAX_FAILED + 3)
        for number in range(MAX_FAILED + 2):
            self.fail_at(number + 1)
        self.assertEqual((self.avoided, self.named), (False, tuple(range(1, MAX_FAILED + 1))))

    def test_request_without_a_stream_blames_no_tunnel(self) -> None:
        self.tunnels(3)
        self.ask(self.upstream)
        self.accept(7, _LAST)
        self.fixture.network.advance(6)
        self.node.session.abort()
        self.fixture.network.pump()
        self.node = ByHand(self.fixture, "c")
        # So many may wait; one more is sent away at once.
        waiting = [Request(self.upstream) for _ in range(StreamPoolSettings().max_waiting)]
        request = Request(self.upstream)
        self.assertIs(request.failure, FailureKind.OVERLOADED)
        self.upstream.failed()
        self.assertTrue(self.avoided)
        for each in waiting:
            self.upstream.cancel(each)
        self.fixture.network.pump()
        self.assertEqual(self.named, ())

    def test_stream_of_a_replaced_session_is_not_reused(self) -> None:
        request = self.ask(self.upstream)
        self.node.session.go_away()
        self.accept(1, _OK)
        self.assertEqual((request.ended, self.upstream.idle), (True, 0))
        self.assertEqual(self.node.offered[0].log[-1], "read lost")

    def test_notices_retire_or_refuse_streams(self) -> None:
        self.ask(self.upstream)
        self.accept(1, _LAST)
        notices = self.node.open()
        for stage in ("idle", "busy", "opening"):
            request = self.ask(self.upstream)
            stream = self.node.offered[-1].stream
            if stage == "idle":
                self.accept(1, _OK)
            elif stage == "busy":
                self.accept(1)
            for number in (99, stream.id):
                notices.stream.write(encode_notice(Notice(NoticeType.RETIRE, number)))
            self.fixture.network.pump()
            if stage != "idle":
                self.accept(1, _OK) if stage == "opening" else self.node.say(_OK)
            self.assertEqual((request.ended, self.upstream.idle), (True, 0), stage)
        request = self.ask(self.upstream)
        self.accept(1)
        notices.stream.write(encode_notice(Notice(NoticeType.UNPROCESSED, self.node.offered[-1].stream.id)))
        self.fixture.network.pump()
        self.assertEqual((request.kind, request.unprocessed), (FailureKind.LOST, True))
        self.assertEqual(self.node.offered[-1].log[-1], "lost")
