"""Tests for :mod:`pico.net.addresses`."""

from __future__ import annotations

import socket
from ipaddress import ip_address

from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress
from twisted.trial.unittest import SynchronousTestCase

from pico.net.addresses import (
    advertised,
    format_host_port,
    is_loopback,
    is_own_name,
    is_wildcard,
    outbound_host,
    port_of,
)


class AddressesTests(SynchronousTestCase):
    def test_loopback_addresses_are_recognized(self) -> None:
        for host, expected in [("127.0.0.1", True), ("127.1.2.3", True), ("10.0.0.1", False), ("0.0.0.0", False)]:
            self.assertEqual(is_loopback(IPv4Address("TCP", host, 1)), expected, host)
        for host, expected in [("::1", True), ("::", False), ("fd00::1", False)]:
            self.assertEqual(is_loopback(IPv6Address("TCP", host, 1)), expected, host)
        self.assertFalse(is_loopback(UNIXAddress(b"/x")))

    def test_own_names_are_those_that_the_machine_itself_knows(self) -> None:
        self.assertTrue(is_own_name(socket.gethostname().lower()))
        for name in ("", "127.0.0.1", "rebound.example", f"{socket.gethostname()}.rebound.example"):
            self.assertFalse(is_own_name(name), name)

    def test_wildcard_addresses_are_recognized(self) -> None:
        self.assertEqual([is_wildcard(host) for host in ("", "0.0.0.0", "::", "127.0.0.1")], [True, True, True, False])

    def test_ipv6_address_is_formatted_with_brackets(self) -> None:
        self.assertEqual(format_host_port(("h", 1)), "h:1")
        self.assertEqual(format_host_port(("::1", 2)), "[::1]:2")
        self.assertEqual(port_of(IPv4Address("UDP", "10.0.0.1", 3)), 3)

    def test_port_is_advertised_with_the_configured_address(self) -> None:
        bound = IPv4Address("TCP", "10.0.0.1", 8000)
        for configured, expected in (("", "10.0.0.1:8000"), (":9", "10.0.0.1:9"), ("a:9", "a:9")):
            self.assertEqual(advertised(configured, bound), expected)

    def test_outbound_host_can_be_reached_by_others(self) -> None:
        for bound in ("0.0.0.0", "::"):
            host = outbound_host(bound)
            if host:
                address = ip_address(host)
                self.assertFalse(address.is_loopback or address.is_link_local or address.is_unspecified)
                self.assertTrue(bound == "::" or address.version == 4)
