"""Gossip over real UDP sockets."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import SystemRandom

from twisted.internet import reactor as _reactor
from twisted.internet.base import ReactorBase
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IAddress, IListeningPort, IReactorUDP
from twisted.trial.unittest import TestCase

from pico.net.addresses import port_of
from pico.node.gossip.member import Member
from pico.node.gossip.sessions import Keyring
from pico.node.gossip.state import Event, PeerStatus
from pico.node.gossip.udp import MAX_DATAGRAM, Gossip

assert isinstance(_reactor, ReactorBase)
reactor = _reactor

SECRET = b"the secret of this group"


class RealTests(TestCase):
    timeout = 30

    def setUp(self) -> None:
        self.waiting: list[tuple[Callable[[], bool], Deferred[None]]] = []

    def start(self, name: str, interface: str, host: str, seeds: Sequence[str] = ()) -> tuple[Gossip, IListeningPort]:
        """Start a member.

        :param interface: the address to bind.
        :param host: the address to advertise.
        """

        def make(bound: IAddress) -> Member:
            return Member(
                id=name,
                generation=1,
                address=(host, port_of(bound)),
                keyring=Keyring([SECRET]),
                random=SystemRandom(),
                now=reactor.seconds(),
            )

        gossip = Gossip(reactor, reactor.nameResolver, make, on_events=self.look, seeds=seeds)
        port = IReactorUDP(reactor).listenUDP(0, gossip, interface=interface, maxPacketSize=MAX_DATAGRAM)
        self.addCleanup(port.stopListening)
        return gossip, port

    def look(self, events: Sequence[Event]) -> None:
        for condition, waiting in list(self.waiting):
            if condition() and not waiting.called:
                waiting.callback(None)

    def until(self, condition: Callable[[], bool]) -> Deferred[None]:
        """Wait for an event after which a condition is true."""
        waiting: Deferred[None] = Deferred()
        self.waiting.append((condition, waiting))
        self.look([])
        return waiting

    def status(self, gossip: Gossip, of: Gossip) -> PeerStatus | None:
        """Return the status of a member, as another one sees it."""
        peer = gossip.member.peers.find(of.member.local.id)
        return None if peer is None else peer.status

    async def meet(self, places: Sequence[tuple[str, str]]) -> None:
        """Members join, exchange state, and detect one that fails and one that leaves.

        :param places: interface and advertised host of each member.
        """
        interface, host = places[0]
        first, port = self.start("m0", interface, host)
        bracketed = f"[{host}]" if ":" in host else host
        seed = f"{bracketed}:{port_of(port.getHost())}"
        started = [(first, port)]
        started += [self.start(f"m{number}", *place, [seed]) for number, place in enumerate(places[1:], 1)]
        gossips = [gossip for gossip, _ in started]
        for gossip in gossips:
            gossip.put(b"key", gossip.member.local.id.encode())
        everything = {gossip.member.local.id: {b"key": gossip.member.local.id.encode()} for gossip in gossips}
        await self.until(
            lambda: all(
                {peer.id: dict(peer.keys.items()) for peer in gossip.member.peers} == everything for gossip in gossips
            )
        )
        leaver, leaver_port = started.pop()
        self.assertEqual(await leaver.leave(), len(started))
        await self.until(lambda: all(self.status(gossip, leaver) is PeerStatus.LEFT for gossip, _ in started))
        leaver_port.stopListening()
        victim, victim_port = started.pop()
        victim_port.stopListening()
        await self.until(lambda: all(self.status(gossip, victim) is PeerStatus.UNREACHABLE for gossip, _ in started))
        for gossip, _ in started:
            self.assertEqual(gossip.member.counters.unverified, 0)

    def test_members_meet_over_ipv4(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self.meet([("127.0.0.1", "127.0.0.1")] * 4))

    def test_members_meet_over_ipv6(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self.meet([("::1", "::1")] * 4))

    def test_port_of_all_interfaces_takes_both_address_families(self) -> Deferred[None]:
        return Deferred.fromCoroutine(
            self.meet([("::", "127.0.0.1"), ("127.0.0.1", "127.0.0.1"), ("::", "::1"), ("::", "127.0.0.1")])
        )
