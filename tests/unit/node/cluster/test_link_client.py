"""Tests for :mod:`pico.node.cluster.link_client`: the link of node "a" to node "b"."""

from __future__ import annotations

import random

from twisted.internet.interfaces import IAddress, IProtocol
from twisted.internet.protocol import ServerFactory

from pico.base.names import NodeId
from pico.config.cluster import Links
from pico.errors import TunnelBusy, TunnelError
from pico.net.deadlines import Deadlines
from pico.net.listening import listen_tcp
from pico.node.cluster.handshake import Credentials, NodeDialer
from pico.node.cluster.link_client import Link, LinkSettings
from pico.node.cluster.link_server import MAX_LINKS_PER_NODE
from pico.tunnel.session import MIN_STREAM_IDS, STALL, TunnelSettings
from pico.tunnel.stream import TunnelStream
from pico.wire.link_handshake import NodeInstance
from pico.wire.link_streams import Preamble, encode_preamble
from pico.wire.yamux.stream import YamuxLimits
from tests.unit.node.cluster.links import PORT, SECRET, ByHand, E, LinkFixture, LinkFixtureTestCase
from tests.unit.tunnel.sessions import HalfCloser


class User:
    """Opens a stream as soon as it can.

    :ivar heard: the calls it got, and the outcomes of its own.
    :ivar parts: a user to remove from the link when this one gets a call.
    """

    def __init__(self, link: Link) -> None:
        self.heard: list[str] = []
        self.idle: list[TunnelStream] = []
        self.link = link
        self.parts: dict[str, User] = {}
        self.protocols: list[HalfCloser] = []
        self.streams: list[TunnelStream] = []

    def want(self) -> None:
        try:
            stream = self.link.open_stream(self)
        except TunnelBusy:
            self.heard.append("busy")
        except TunnelError:
            self.heard.append("error")
        else:
            self.protocols.append(HalfCloser())
            stream.attach(self.protocols[-1])
            stream.write(encode_preamble(Preamble(E)))
            self.streams.append(stream)

    def open_waiting(self) -> None:
        self._hear("room")
        self.want()

    def offer_waiting(self) -> None:
        self._hear("offer")

    def link_failed(self) -> None:
        self._hear("failed")

    def link_replaced(self) -> None:
        self._hear("replaced")

    def drop_oldest(self) -> bool:
        if not self.idle:
            return False
        self.heard.append("drop")
        self.idle.pop(0).abortConnection()
        return True

    def _hear(self, what: str) -> None:
        self.heard.append(what)
        if what in self.parts:
            self.link.part(self.parts[what])


class SuspendedPort(ServerFactory):
    """The port of a suspended process: the kernel accepts connections, but nothing is read until they are thawed."""

    def __init__(self, fixture: LinkFixture) -> None:
        self._fixture = fixture

    def buildProtocol(self, addr: IAddress | None) -> IProtocol | None:
        self._fixture.network.pipes[-1].frozen = True
        return self._fixture.port.buildProtocol(addr)


class LinkTests(LinkFixtureTestCase):
    link: Link

    def make(self, settings: LinkSettings | None = None, *, peer: str = "b", generation: int = 1) -> Link:
        host = self.fixture.network.host("a")
        credentials = Credentials(NodeInstance(NodeId("a"), 1), (SECRET,))
        self.link = Link(
            NodeInstance(NodeId(peer), generation),
            peer,
            PORT,
            dialer=NodeDialer(credentials, reactor=host, clock=host, timeout=3.0),
            deadlines=Deadlines(host),
            rng=random.Random(1),
            settings=settings or LinkSettings(),
        )
        return self.link

    def setUp(self) -> None:
        super().setUp()
        _, self.agent = self.fixture.tunnel()

    def tearDown(self) -> None:
        self.link.stop()
        super().tearDown()

    def user(self) -> User:
        user = User(self.link)
        self.link.join(user)
        return user

    def close_port(self) -> None:
        self.fixture.host.ports.pop(PORT)

    def open_port(self) -> None:
        listen_tcp(self.fixture.host, "", PORT, self.fixture.port, setting="")

    def break_link(self) -> None:
        for pipe in self.fixture.network.pipes:
            if pipe.right.getHost().port == PORT:
                pipe.right.abortConnection()
        self.fixture.network.pump()

    def test_first_stream_dials_the_link_and_others_wait_for_it(self) -> None:
        self.make()
        one, other = self.user(), self.user()
        self.assertEqual((self.link.session, self.link.streams), (None, 0))
        for user in (one, other, one):
            user.want()
        self.assertEqual((one.streams, other.streams), ([], []))
        self.fixture.network.pump()
        self.assertEqual((len(one.streams), len(other.streams), self.link.streams), (1, 1, 2))
        self.assertEqual((self.fixture.port.links, len(self.agent.offered)), (1, 2))
        one.want()
        self.assertEqual(len(one.streams), 2)

    def test_user_removed_while_others_are_told_is_not_told(self) -> None:
        for fate in ("room", "failed", "replaced"):
            self.make()
            one, other, last = (self.user() for _ in range(3))
            one.parts[fate] = other
            if fate == "failed":
                self.close_port()
            for user in (one, other, last):
                user.want()
            self.fixture.network.pump()
            if fate == "replaced":
                self.break_link()
            self.assertEqual((fate, one.heard[-1], last.heard[-1]), (fate, fate, fate))
            self.assertNotIn(fate, other.heard)
            self.link.stop()
            if fate == "failed":
                self.open_port()

    def test_user_that_must_wait_again_is_told_once(self) -> None:
        self.make(LinkSettings(tunnel=TunnelSettings(limits=YamuxLimits(max_unacked=1))))
        users = [self.user() for _ in range(3)]
        for user in users:
            user.want()
        self.fixture.network.advance(1)
        for user in users:
            self.assertEqual((len(user.streams), user.heard[-1]), (1, "room"))

    def test_unreachable_node_is_dialled_with_backoff_up_to_two_seconds(self) -> None:
        self.make()
        user = self.user()
        self.close_port()
        rests = []
        for _ in range(12):
            user.want()
            self.fixture.network.pump()
            self.assertTrue(self.link.backing_off)
            self.assertEqual(user.heard, ["busy", "failed"])
            user.heard.clear()
            user.want()
            self.assertEqual(user.heard, ["error"])
            user.heard.clear()
            began = self.fixture.clock.seconds()
            while self.link.backing_off:
                self.fixture.network.advance(0.05)
            rests.append(self.fixture.clock.seconds() - began)
        self.assertLess(rests[0], 0.3)
        self.assertTrue(all(rest <= 2.05 for rest in rests), rests)
        self.assertGreater(max(rests), 1.0)
        self.open_port()
        user.want()
        self.fixture.network.pump()
        self.assertEqual(len(user.streams), 1)

    def test_waiting_users_fail_when_the_dial_times_out(self) -> None:
        self.make()
        user = self.user()
        self.fixture.network.cut(self.fixture.host, self.fixture.network.host("a"))
        user.want()
        self.fixture.network.advance(STALL - 0.1)
        self.assertEqual((user.heard, self.link.stalled), (["busy"], False))
        self.fixture.network.advance(0.3)
        self.assertEqual((user.heard, self.link.stalled), (["busy", "offer"], True))
        self.fixture.network.advance(2)
        self.assertEqual((user.heard[-1], self.link.stalled), ("failed", True))

    def test_node_whose_link_died_silently_is_dialled_until_it_responds(self) -> None:
        self.make()
        user = self.user()
        user.want()
        self.fixture.network.pump()
        hosts = self.fixture.host, self.fixture.network.host("a")
        self.fixture.network.cut(*hosts)
        self.fixture.network.advance(30)
        self.assertEqual((self.link.session, self.link.stalled), (None, True))
        self.fixture.network.heal(*hosts)
        self.fixture.network.advance(5)
        self.assertIsNotNone(self.link.session)
        self.assertFalse(self.link.stalled)

    def test_session_that_responds_again_after_a_stall_is_kept_with_its_streams(self) -> None:
        self.make()
        user = self.user()
        user.want()
        network = self.fixture.network
        network.pump()
        session = self.link.session
        self.close_port()
        listen_tcp(self.fixture.host, "", PORT, SuspendedPort(self.fixture), setting="")
        for _ in range(MAX_LINKS_PER_NODE + 1):
            for pipe in network.pipes:
                pipe.frozen = True
            self.link.probe()
            network.advance(2 * STALL)
            self.assertTrue(self.link.stalled)
            for pipe in network.pipes:
                pipe.frozen = False
            network.advance(3 * STALL)
        self.assertIsNone(user.protocols[0].lost)
        self.assertIs(self.link.session, session)
        self.assertEqual((self.link.stalled, self.fixture.port.links), (False, 1))

    def test_lost_link_is_dialled_again_at_once_or_after_a_wait_if_two_in_a_row_did_not_last(self) -> None:
        self.make()
        user = self.user()
        for stood, heard in [
            (0.5, ["busy", "room"]),
            (0.5, ["busy"]),
            (1.5, ["busy", "room"]),
            (0.5, ["busy", "room"]),
        ]:
            user.want()
            self.fixture.network.advance(stood)
            self.assertIsNotNone(self.link.session)
            self.break_link()
            self.assertIsNone(self.link.session)
            user.heard.clear()
            user.want()
            self.fixture.network.pump()
            self.assertEqual(user.heard, heard)
            self.assertFalse(self.link.backing_off)
            if heard == ["busy"]:
                self.fixture.network.advance(1)
                self.assertEqual(user.heard, ["busy", "room"])

    def test_closing_link_is_replaced_at_once(self) -> None:
        self.make()
        user = self.user()
        user.want()
        self.fixture.network.pump()
        assert self.link.session is not None
        self.link.session.close()
        user.want()
        self.assertEqual(user.heard[-2:], ["replaced", "busy"])
        self.fixture.network.pump()
        self.assertEqual(len(user.streams), 2)

    def test_probe_without_response_closes_all_sessions(self) -> None:
        self.make()
        user = self.user()
        self.link.probe()
        user.want()
        self.fixture.network.pump()
        self.fixture.port.leave(30.0)
        self.fixture.network.pump()
        self.assertEqual((self.link.session, self.link.streams), (None, 1))
        self.link.probe()
        self.fixture.network.advance(6)
        self.assertEqual(self.link.streams, 1)
        self.fixture.network.cut(self.fixture.host, self.fixture.network.host("a"))
        self.link.probe()
        self.fixture.network.advance(4.9)
        self.assertEqual(self.link.streams, 1)
        self.fixture.network.advance(0.2)
        self.assertEqual(self.link.streams, 0)
        self.assertEqual(user.protocols[0].log[-1], "lost")

    def test_waiting_user_continues_on_the_next_link(self) -> None:
        self.make(LinkSettings(tunnel=TunnelSettings(limits=YamuxLimits(max_unacked=1))))
        user = self.user()
        user.want()
        self.fixture.network.advance(6)
        user.want()
        user.heard.clear()
        user.want()
        self.assertEqual((user.heard, len(user.streams)), (["busy"], 2))
        self.break_link()
        self.assertEqual(user.heard, ["busy", "replaced", "room", "busy", "room"])
        self.assertEqual(len(user.streams), 3)
        self.assertTrue(user.streams[2].connected)

    def test_go_away_leaves_open_streams_to_end_and_backs_off(self) -> None:
        self.make()
        user = self.user()
        user.want()
        self.fixture.network.pump()
        left = self.fixture.port.leave(30.0)
        self.fixture.network.pump()
        self.assertEqual(
            (user.heard, self.link.session, self.link.backing_off), (["busy", "room", "replaced"], None, True)
        )
        self.agent.offered[0].stream.write(b"still")
        self.fixture.network.advance(1)
        self.assertTrue(user.protocols[0].received.endswith(b"still"))
        self.assertEqual(self.link.streams, 1)
        user.streams[0].abortConnection()
        self.fixture.network.advance(1.5)
        self.successResultOf(left)
        self.assertEqual(self.link.streams, 0)

    def test_session_is_replaced_before_stream_ids_run_out(self) -> None:
        limits = YamuxLimits(last_stream_id=2 * MIN_STREAM_IDS + 3)
        self.make(LinkSettings(Links(idle_timeout=10.0), TunnelSettings(limits=limits)))
        user = self.user()
        for _ in range(3):
            user.want()
            self.fixture.network.pump()
        self.assertEqual(len(user.streams), 3)
        self.assertEqual(self.fixture.port.links, 2)
        self.assertIsNot(user.streams[0].session, user.streams[2].session)
        for stream in user.streams[:2]:
            self.assertTrue(stream.connected)
            stream.abortConnection()
        self.fixture.network.advance(10.2)
        self.assertEqual(self.fixture.port.links, 1)
        self.assertTrue(user.streams[2].connected)

    def test_idle_link_is_closed(self) -> None:
        self.make(LinkSettings(Links(idle_timeout=10.0)))
        user = self.user()
        user.want()
        self.fixture.network.advance(35)
        self.assertEqual(self.fixture.port.links, 1)
        user.streams[0].abortConnection()
        self.fixture.network.advance(20.2)
        self.assertEqual((self.fixture.port.links, self.link.session), (0, None))
        self.assertFalse(self.link.unused)
        self.link.part(user)
        self.assertTrue(self.link.unused)

    def test_full_link_closes_idle_streams_of_each_user_in_turn(self) -> None:
        self.make(LinkSettings(Links(max_streams=4), TunnelSettings()))
        users = [self.user(), self.user(), self.user()]
        users[0].want()
        self.fixture.network.pump()
        for user in (users[0], users[1], users[1]):
            user.want()
        for user in users[:2]:
            user.idle = list(user.streams)
            user.heard.clear()
        for _ in range(4):
            users[2].want()
            self.fixture.network.pump()
            self.assertEqual(self.link.streams, 4)
        self.assertEqual([user.heard for user in users[:2]], [["drop"] * 2] * 2)
        users[2].want()
        self.assertEqual((users[2].heard, len(users[2].streams)), (["error"], 4))

    def test_other_node_may_open_one_stream_at_a_time(self) -> None:
        other = ByHand(self.fixture, "c")
        self.make(peer="c")
        user = self.user()
        user.want()
        self.fixture.network.pump()
        first, second = other.open(), other.open()
        self.assertEqual((first.lost, second.log[-1]), (None, "lost"))
        first.stream.loseConnection()
        self.fixture.network.pump()
        self.assertIsNone(other.open().lost)

    def test_link_can_be_stopped_in_every_state(self) -> None:
        for state in ("down", "dialling", "up", "backing off", "stopped"):
            self.make()
            user = self.user()
            if state == "backing off":
                self.close_port()
            if state != "down":
                user.want()
            if state not in ("down", "dialling"):
                self.fixture.network.pump()
            if state == "stopped":
                self.link.stop()
            self.link.stop()
            self.fixture.network.pump()
            self.assertEqual("failed" in user.heard, state in ("dialling", "backing off"), state)
            self.assertTrue(all(protocol.lost is not None for protocol in user.protocols), state)
            self.assertEqual((self.link.streams, self.fixture.port.links), (0, 0), state)
            user.heard.clear()
            user.want()
            self.assertEqual(user.heard, ["error"], state)
            if state == "backing off":
                self.open_port()

    def test_refused_link_backs_off(self) -> None:
        self.fixture.end()
        self.fixture = type(self.fixture)(LinkSettings(Links(max_links=0)))
        self.make()
        user = self.user()
        user.want()
        self.fixture.network.pump()
        self.assertEqual((user.heard, self.link.backing_off), (["busy", "failed"], True))

    def test_link_does_not_connect_to_a_restarted_node(self) -> None:
        self.make(generation=2)
        user = self.user()
        user.want()
        self.fixture.network.pump()
        self.assertEqual((user.heard, self.fixture.port.links), (["busy", "failed"], 0))

    def test_new_address_is_used_for_the_next_dial(self) -> None:
        self.make()
        user = self.user()
        user.want()
        self.fixture.network.advance(6)
        self.link.address = ("c", PORT)
        user.want()
        self.assertEqual(len(user.streams), 2)
        session = self.link.session
        assert session is not None
        session.abort()
        self.fixture.network.pump()
        listen_tcp(self.fixture.network.host("c"), "", PORT, self.fixture.port, setting="")
        self.close_port()
        user.want()
        self.fixture.network.pump()
        self.assertEqual(len(user.streams), 3)
