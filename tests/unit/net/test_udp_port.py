"""Tests for :mod:`pico.net.udp_port` and :mod:`pico.net.datagrams`."""

from __future__ import annotations

from collections import Counter
from typing import cast

from twisted.internet.interfaces import IProtocol
from twisted.trial.unittest import SynchronousTestCase

from pico.net.datagrams import DatagramStream
from pico.net.deadlines import Deadlines
from pico.net.udp_port import (
    BRIEF,
    FULL,
    IN_USE,
    MAX_EARLY,
    MAX_OPENING,
    MAX_SIZE,
    NO_STREAM,
    SESSIONS,
    UDPPort,
    UDPSession,
    UDPSettings,
    network_of,
)
from pico.testing import MemoryNetwork, MemoryPipe

PORT = 5300


class Opening:
    """A stream for a session, whose other end the test controls.

    :ivar datagrams: received at the other end.
    """

    def __init__(self, fixture: UDPPortFixture, session: UDPSession) -> None:
        self.canceled = False
        self.datagrams: list[bytes] = []
        self.session = session
        self.lost = False
        self._fixture = fixture
        self.stream = DatagramStream(session.respond, self._lost, on_retire=lambda: session.stream_leaves(self.stream))
        self.other = DatagramStream(self.datagrams.append, lambda _: None, on_end=lambda: None)

    def start(self) -> None:
        self._fixture.openings.append(self)

    def cancel(self) -> None:
        self.canceled = True

    def accept(self) -> None:
        self.pipe = MemoryPipe()
        self._fixture.network.pipes.append(self.pipe)
        self.pipe.connect(cast(IProtocol, self.stream), cast(IProtocol, self.other))
        self.session.opened(self.stream)
        self._fixture.network.pump()

    def answer(self, datagram: bytes) -> None:
        self.other.send(datagram)
        self._fixture.network.advance(0.01)

    def _lost(self, _: object) -> None:
        self.lost = True
        self.session.stream_lost(self.stream)


class UDPPortFixture:
    """A port, and clients.

    :ivar openings: all so far.
    :ivar received: what clients have received, with their addresses.
    """

    def __init__(self, settings: UDPSettings = UDPSettings()) -> None:  # noqa: B008 - it is frozen
        self.dropped: Counter[str] = Counter()
        self.network = MemoryNetwork()
        self.openings: list[Opening] = []
        self.received: list[tuple[str, bytes]] = []
        self.node = self.network.host("node")
        self.port = UDPPort(
            lambda session: Opening(self, session),
            settings=settings,
            deadlines=Deadlines(self.node),
            dropped=lambda reason: self.dropped.update([reason]),
            admits=lambda host: True,
        )
        self.listening = self.node.listenUDP(PORT, self.port, "", MAX_SIZE)

    def send(self, datagram: bytes, client: str = "192.0.2.1", port: int = 4000) -> None:
        """Send a datagram from any address, which also receives answers from now on."""
        address = (client, port)
        try:
            self.network.datagrams.open(address, lambda data, _: self.received.append((client, data)))
        except ValueError:
            pass  # it receives already
        self.network.datagrams.send(address, datagram, (self.node.address, PORT))
        self.network.advance(0.01)

    @property
    def last(self) -> Opening:
        return self.openings[-1]


class UDPPortTests(SynchronousTestCase):
    def connected(self, fixture: UDPPortFixture, client: str = "192.0.2.1", *, answers: int = 0) -> Opening:
        """Open a session that has got some responses."""
        fixture.send(b"first", client)
        fixture.last.accept()
        for _ in range(answers):
            fixture.last.answer(b"answer")
        return fixture.last

    def test_datagrams_travel_in_both_directions_and_clients_are_kept_apart(self) -> None:
        fixture = UDPPortFixture()
        fixture.send(b"one")
        fixture.send(b"", "192.0.2.2")
        one, two = fixture.openings
        for opening in fixture.openings:
            opening.accept()
        fixture.send(b"more")
        self.assertEqual((one.datagrams, two.datagrams), ([b"one", b"more"], [b""]))
        two.answer(b"for two")
        one.answer(b"for one")
        self.assertEqual(fixture.received, [("192.0.2.2", b"for two"), ("192.0.2.1", b"for one")])
        self.assertNotEqual(one.session.id, two.session.id)
        self.assertEqual(fixture.dropped, Counter())

    def test_few_datagrams_wait_for_the_stream(self) -> None:
        fixture = UDPPortFixture()
        for number in range(MAX_EARLY + 2):
            fixture.send(b"%d" % number)
        self.assertEqual(len(fixture.openings), 1)
        fixture.last.accept()
        self.assertEqual(fixture.last.datagrams, [b"%d" % number for number in range(MAX_EARLY)])
        self.assertEqual(fixture.dropped, {FULL: 2})

    def test_full_stream_drops_datagrams_until_it_has_room(self) -> None:
        fixture = UDPPortFixture()
        opening = self.connected(fixture)
        opening.other.transport.pauseProducing()
        for _ in range(10):
            fixture.send(b"x" * 60_000)
        dropped = fixture.dropped[FULL]
        self.assertGreater(dropped, 3)
        opening.other.transport.resumeProducing()
        fixture.network.pump()
        fixture.send(b"last")
        self.assertEqual((opening.datagrams[-1], fixture.dropped[FULL]), (b"last", dropped))
        self.assertEqual(len(opening.datagrams), 12 - dropped)

    def test_client_without_a_stream_gets_no_answer_and_its_next_datagram_tries_again(self) -> None:
        fixture = UDPPortFixture()
        fixture.send(b"one")
        fixture.last.session.failed()
        self.assertEqual((fixture.port.sessions, fixture.dropped, fixture.received), ({}, {NO_STREAM: 1}, []))
        fixture.send(b"two")
        fixture.last.accept()
        self.assertEqual(fixture.last.datagrams, [b"two"])

    def test_lost_stream_is_replaced_when_the_client_sends_again(self) -> None:
        fixture = UDPPortFixture()
        first = self.connected(fixture, answers=1)
        first.other.abort()
        fixture.network.pump()
        self.assertEqual((len(fixture.openings), fixture.port.sessions), (1, {}))
        fixture.send(b"again")
        fixture.last.accept()
        self.assertEqual(fixture.last.datagrams, [b"again"])

    def test_lost_stream_is_replaced_at_once_if_the_service_may_send_more(self) -> None:
        fixture = UDPPortFixture()
        first = self.connected(fixture, answers=2)
        first.other.abort()
        fixture.network.pump()
        second = fixture.last
        self.assertEqual((len(fixture.openings), second.session.id), (2, first.session.id))
        second.accept()
        second.answer(b"news")
        self.assertEqual(fixture.received[-1], ("192.0.2.1", b"news"))

    def test_stream_that_is_lost_unused_is_not_replaced_at_once(self) -> None:
        fixture = UDPPortFixture()
        self.connected(fixture, answers=2).other.abort()
        fixture.network.pump()
        fixture.last.accept()
        fixture.last.other.abort()
        fixture.network.pump()
        self.assertEqual(len(fixture.openings), 2)

    def test_session_leaves_a_retired_stream_and_still_gets_its_last_answers(self) -> None:
        fixture = UDPPortFixture()
        first = self.connected(fixture, answers=2)
        first.stream.retire()
        fixture.last.accept()
        fixture.send(b"more")
        first.answer(b"late")
        self.assertEqual(fixture.last.datagrams, [b"more"])
        self.assertEqual(fixture.received[-1], ("192.0.2.1", b"late"))
        first.other.close()
        fixture.network.pump()
        self.assertEqual((first.lost, len(fixture.openings), len(fixture.port.sessions)), (True, 2, 1))

    def test_idle_sessions_end(self) -> None:
        """After one response, as for a DNS query, sooner than after several."""
        for answers, seconds in ((0, BRIEF), (1, BRIEF), (2, 60.0)):
            fixture = UDPPortFixture(UDPSettings(idle_timeout=60))
            opening = self.connected(fixture, answers=answers)
            fixture.network.advance(seconds - 1)
            self.assertFalse(opening.lost, answers)
            fixture.network.advance(2)
            self.assertEqual((opening.lost, fixture.port.sessions), (True, {}), answers)
            self.assertEqual(fixture.network.clock.getDelayedCalls(), [])

    def test_oldest_session_makes_room_but_rather_not_one_in_use(self) -> None:
        fixture = UDPPortFixture(UDPSettings(max_sessions=3))
        used = self.connected(fixture, "10.1.0.1", answers=2)
        old = self.connected(fixture, "10.2.0.1", answers=1)
        self.connected(fixture, "10.3.0.1")
        self.connected(fixture, "10.4.0.1")
        self.assertEqual((used.lost, old.lost, len(fixture.port.sessions)), (False, True, 3))

    def test_sessions_in_use_are_not_ended_for_new_ones(self) -> None:
        fixture = UDPPortFixture(UDPSettings(max_sessions=2))
        for client in ("10.1.0.1", "10.2.0.1"):
            self.connected(fixture, client, answers=2)
        fixture.send(b"", "10.3.0.1")
        self.assertEqual((len(fixture.openings), fixture.dropped), (2, {SESSIONS: 1}))
        fixture.network.advance(IN_USE)
        self.connected(fixture, "10.3.0.1")
        self.assertEqual(len(fixture.port.sessions), 2)

    def test_one_network_cannot_use_up_the_sessions_of_others(self) -> None:
        fixture = UDPPortFixture(UDPSettings(max_sessions=40))
        other = self.connected(fixture, "10.9.0.1")
        for number in range(200):
            self.connected(fixture, f"10.1.0.{number}")
        self.assertFalse(other.lost)
        self.assertEqual(len(fixture.port.sessions), 1 + 10)

    def test_few_sessions_wait_for_a_stream_at_a_time(self) -> None:
        fixture = UDPPortFixture()
        for number in range(MAX_OPENING + 1):
            fixture.send(b"", f"10.{number >> 8}.{number & 255}.1")
        self.assertEqual((len(fixture.openings), fixture.dropped), (MAX_OPENING, {SESSIONS: 1}))
        fixture.openings[0].session.failed()
        fixture.send(b"", "10.100.0.1")
        self.assertEqual(len(fixture.openings), MAX_OPENING + 1)

    def test_closed_port_ends_its_sessions(self) -> None:
        fixture = UDPPortFixture()
        opening = self.connected(fixture)
        fixture.send(b"", "192.0.2.2")
        fixture.listening.stopListening()
        fixture.network.pump()
        self.assertEqual((opening.lost, fixture.last.canceled, fixture.port.opening), (True, True, 0))
        self.assertEqual(fixture.network.clock.getDelayedCalls(), [])

    def test_network_of_a_client_is_its_first_24_bits_or_56_of_ipv6(self) -> None:
        for one, other, same in (
            ("192.0.2.1", "192.0.2.200", True),
            ("192.0.2.1", "192.0.3.1", False),
            ("2001:db8:0:1::1", "2001:db8:0:2::1", True),
            ("2001:db8:0:100::1", "2001:db8:0:200::1", False),
        ):
            self.assertEqual(network_of(one) == network_of(other), same, (one, other))
