"""Tests for :mod:`pico.net.listening`. System tests use it with real sockets."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionRefusedError as Refused
from twisted.internet.error import DNSLookupError
from twisted.internet.error import TimeoutError as ConnectTimeout
from twisted.internet.interfaces import (
    IAddress,
    IHostnameResolver,
    IHostResolution,
    IProtocol,
    IResolutionReceiver,
    IStreamClientEndpoint,
)
from twisted.internet.protocol import Factory, ServerFactory
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer
from zope.interface.verify import verifyObject

from pico.errors import ListenError
from pico.net.connecting import make_client_endpoint
from pico.net.listening import DirectPort, listen_tcp
from pico.testing import MemoryNetwork, MemoryTransport, RecordingProtocol


class Speaker(RecordingProtocol):
    transport: MemoryTransport


class Accepting(ServerFactory):
    def __init__(self) -> None:
        self.made: list[Speaker] = []

    def buildProtocol(self, addr: IAddress | None) -> Speaker:
        self.made.append(Speaker())
        return self.made[-1]


@implementer(IHostResolution)
class Resolution:
    def __init__(self, name: str) -> None:
        self.name = name

    def cancel(self) -> None:
        pass


@implementer(IHostnameResolver)
class Resolver:
    def __init__(self, *addresses: str) -> None:
        self.addresses = addresses

    def resolveHostName(  # noqa: N802
        self,
        resolutionReceiver: IResolutionReceiver,  # noqa: N803
        hostName: str,  # noqa: N803
        portNumber: int = 0,  # noqa: N803
        addressTypes: Sequence[type[IAddress]] | None = None,  # noqa: N803
        transportSemantics: str = "TCP",  # noqa: N803
    ) -> IHostResolution:
        resolution = Resolution(hostName)
        resolutionReceiver.resolutionBegan(resolution)
        for address in self.addresses:
            kind = IPv6Address if ":" in address else IPv4Address
            resolutionReceiver.addressResolved(kind("TCP", address, portNumber))
        resolutionReceiver.resolutionComplete()
        return resolution


@implementer(IHostnameResolver)
class SilentResolver:
    """A resolver that never finishes."""

    def resolveHostName(  # noqa: N802
        self,
        resolutionReceiver: IResolutionReceiver,  # noqa: N803
        hostName: str,  # noqa: N803
        portNumber: int = 0,  # noqa: N803
        addressTypes: Sequence[type[IAddress]] | None = None,  # noqa: N803
        transportSemantics: str = "TCP",  # noqa: N803
    ) -> IHostResolution:
        return Resolution(hostName)


class PortsTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.here = self.network.host("here")
        self.there = self.network.host("there")
        self.factory = Accepting()

    def test_connects_by_name_and_address(self) -> None:
        accepting = Accepting()
        listen_tcp(self.there, "", 8000, accepting, setting="proxy.bind_addr")
        for host in ("there", self.there.address):
            endpoint = make_client_endpoint(self.here, host, 8000)
            verifyObject(IStreamClientEndpoint, endpoint)
            d = endpoint.connect(Factory.forProtocol(Speaker))
            self.network.pump()
            cast(Speaker, self.successResultOf(d)).transport.write(b"hello")
            self.network.pump()
            self.assertEqual(accepting.made[-1].received, b"hello")
        self.assertEqual(len(accepting.made), 2)

    def test_error_names_the_port_and_its_setting(self) -> None:
        for host, name in (
            ("127.0.0.1", "127.0.0.1:8000"),
            ("", ":8000"),
            ("::1", "[::1]:8000"),
            ("localhost", "localhost:8000"),
        ):
            port = listen_tcp(self.there, "", 8000, self.factory, setting="proxy.bind_addr")
            with self.assertRaises(ListenError) as caught:
                listen_tcp(self.there, host, 8000, self.factory, setting="proxy.bind_addr")
            self.assertEqual(
                str(caught.exception),
                f"cannot listen on {name} (proxy.bind_addr): address already in use"
                "; stop the program that uses it, or choose another address",
            )
            port.stopListening()

    def test_connecting_to_a_closed_port_fails(self) -> None:
        d = make_client_endpoint(self.here, "there", 8000).connect(self.factory)
        self.network.pump()
        self.failureResultOf(d, Refused)
        self.assertEqual(self.here.getDelayedCalls(), [])

    def test_unknown_name_fails(self) -> None:
        d = make_client_endpoint(self.here, "nowhere", 8000).connect(self.factory)
        self.network.pump()
        self.failureResultOf(d, DNSLookupError)

    def test_connecting_fails_after_the_timeout(self) -> None:
        listen_tcp(self.there, "", 8000, self.factory, setting="x")
        self.network.cut(self.here, self.there)
        for host in ("there", self.there.address):
            d = make_client_endpoint(self.here, host, 8000, 5.0).connect(self.factory)
            self.network.advance(4.9)
            self.assertNoResult(d)
            self.network.advance(0.2)
            self.failureResultOf(d, ConnectTimeout)
            self.assertEqual(self.here.getDelayedCalls(), [])

    def test_timeout_includes_name_resolution(self) -> None:
        self.here.installNameResolver(SilentResolver())
        d = make_client_endpoint(self.here, "there", 8000, 5.0).connect(self.factory)
        self.network.advance(4.9)
        self.assertNoResult(d)
        self.network.advance(0.2)
        self.failureResultOf(d, ConnectTimeout)

    def test_cancelled_connect_leaves_nothing_behind(self) -> None:
        self.network.cut(self.here, self.there)
        for host in ("there", self.there.address):
            d = make_client_endpoint(self.here, host, 8000, 5.0).connect(self.factory)
            self.network.pump()
            d.cancel()
            self.failureResultOf(d)
            self.assertEqual(self.here.getDelayedCalls(), [])

    def test_invalid_name_fails_at_once(self) -> None:
        for name in ("a..b", "x" * 64 + ".example"):
            self.failureResultOf(make_client_endpoint(self.here, name, 80).connect(self.factory), DNSLookupError)

    def test_ipv4_peer_of_a_dual_stack_port_has_an_ipv4_address(self) -> None:
        port = DirectPort(0, self.factory, interface="::", reactor=self.here)
        self.assertEqual(port._buildAddr(("::ffff:192.0.2.7", 80, 0, 0)).host, "192.0.2.7")  # noqa: SLF001


class RaceTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = MemoryNetwork()
        self.here = self.network.host("here")
        self.hosts = [self.network.host(name) for name in ("one", "two", "three")]
        self.here.installNameResolver(Resolver(*(host.address for host in self.hosts)))
        self.factory = Accepting()

    def dial(self) -> Deferred[IProtocol]:
        d = make_client_endpoint(self.here, "name", 80, 5.0).connect(Factory.forProtocol(Speaker))
        self.network.pump()
        return d

    def peer(self, d: Deferred[IProtocol]) -> str:
        return cast(Speaker, self.successResultOf(d)).transport.getPeer().host

    def test_next_address_is_tried_at_once_after_a_failure(self) -> None:
        self.hosts[2].listenTCP(80, self.factory)
        self.assertEqual(self.peer(self.dial()), self.hosts[2].address)
        self.assertEqual(self.here.getDelayedCalls(), [])

    def test_connecting_fails_at_once_when_all_addresses_fail(self) -> None:
        self.failureResultOf(self.dial(), Refused)
        self.assertEqual(self.here.getDelayedCalls(), [])

    def test_connections_begin_with_random_addresses_if_wanted(self) -> None:
        for host in self.hosts:
            host.listenTCP(80, self.factory)
        numbers = iter(b"\x03\x01\x02\x02\x03\x01")
        endpoint = make_client_endpoint(self.here, "name", 80, 5.0, lambda size: bytes([next(numbers)]) * size)
        for expected in (1, 2):
            d = endpoint.connect(Factory.forProtocol(Speaker))
            self.network.pump()
            self.assertEqual(self.peer(d), self.hosts[expected].address)

    def test_unreachable_address_family_causes_no_delay(self) -> None:
        self.here.installNameResolver(Resolver("2001:db8::1", self.hosts[0].address))
        self.hosts[0].listenTCP(80, self.factory)
        self.assertEqual(self.peer(self.dial()), self.hosts[0].address)

    def test_next_address_is_tried_when_one_is_slow(self) -> None:
        for host in self.hosts[1:]:
            host.listenTCP(80, self.factory)
        self.network.cut(self.here, self.hosts[0])
        d = self.dial()
        self.network.advance(0.2)
        self.assertNoResult(d)
        self.network.advance(0.1)
        self.assertEqual(self.peer(d), self.hosts[1].address)
        self.network.heal(self.here, self.hosts[0])
        self.assertEqual(self.here.getDelayedCalls(), [])

    def test_slow_address_keeps_its_time_after_others_failed(self) -> None:
        self.network.cut(self.here, self.hosts[0])
        d = self.dial()
        self.network.advance(1)
        self.assertNoResult(d)
        self.network.advance(4.1)
        self.failureResultOf(d, ConnectTimeout)
        self.assertEqual(self.here.getDelayedCalls(), [])

    def test_cancelling_cancels_all_attempts(self) -> None:
        for host in self.hosts:
            self.network.cut(self.here, host)
        d = self.dial()
        self.network.advance(0.3)
        d.cancel()
        self.failureResultOf(d, CancelledError)
        self.assertEqual(self.here.getDelayedCalls(), [])
