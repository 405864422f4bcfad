"""The choice of a congestion control algorithm."""

from __future__ import annotations

import errno
import socket

from twisted.trial.unittest import SynchronousTestCase

from pico.net.congestion import algorithm_for_tunnels, prefer_bbr, round_trip_of


class RecordingSocket:
    def __init__(self, peer, error=None):
        self.peer, self.error, self.values = peer, error, []

    def getpeername(self):
        return self.peer

    def setsockopt(self, level, option, value):
        self.values.append(value)
        if self.error:
            raise self.error


class CongestionTests(SynchronousTestCase):
    if not hasattr(socket, "TCP_CONGESTION"):
        skip = "only Linux lets a program choose"

    def test_round_trip_is_known_only_while_a_socket_is_connected(self):
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
            self.assertTrue(0 < round_trip_of(client) < 10)
        self.assertEqual((round_trip_of(client), round_trip_of(None)), (0, 0))

    def test_only_connections_to_other_machines_ask_for_bbr(self):
        for peer, values in (
            (("203.0.113.7", 443), [b"bbr"]),
            (("2001:db8::7", 443, 0, 0), [b"bbr"]),
            (("127.0.0.1", 8001), []),
            (("::ffff:127.0.0.1", 8001, 0, 0), []),
            ("/run/pico.sock", []),
        ):
            connected = RecordingSocket(peer)
            prefer_bbr(connected)
            self.assertEqual(connected.values, values, peer)

    def test_refusal_of_the_system_is_no_error(self):
        connected = RecordingSocket(("203.0.113.7", 443), OSError(errno.EPERM, "Operation not permitted"))
        prefer_bbr(connected)
        self.assertEqual(connected.values, [b"bbr"])

    def test_without_bbr_tunnels_use_the_systems_default(self):
        with socket.socket() as plain:
            default = plain.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0").decode()
        self.assertEqual(algorithm_for_tunnels(bbr=False), default)
        self.assertIn(algorithm_for_tunnels(bbr=True), (default, "bbr"))
