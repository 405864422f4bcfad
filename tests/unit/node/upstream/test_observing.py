"""What the port for agents logs and counts."""

from __future__ import annotations

import re

import attrs

from pico.testing import RecordingProtocol
from pico.tunnel.session import TunnelSettings
from tests.log_events import keep_log_events
from tests.unit.node.upstream.port import DEFAULTS, PortTestCase
from tests.unit.node.upstream.tunnels import load


class LogTests(PortTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.log = keep_log_events(self)

    def assert_logged(self, *expected: str) -> None:
        """Check what is logged about the only tunnel, which has closed."""
        self.network.advance(0.1)
        lines = self.log.messages("audit", "upstream")
        found = [re.sub(r"^info: ((?:tunnel|agent) .*): e from 10\.0\.0\.\d+:\d+", r"\1", line) for line in lines]
        self.assertEqual(found, ["tunnel connected", *expected, "agent disconnected"])

    def test_agent_closes_its_tunnel(self) -> None:
        self.close(self.tunnel(b"Authorization: Bearer secret"))
        self.assert_logged("tunnel closed: the agent closed it")
        self.assertNotIn("secret", repr(self.log.events))

    def test_agent_leaves_first(self) -> None:
        tunnel = self.dial()
        tunnel.session.go_away()
        self.network.pump()
        tunnel.session.close()
        self.assert_logged("tunnel leaving", "tunnel closed: the agent closed it")

    def test_node_closes_the_tunnel(self) -> None:
        self.dial()
        self.port.open_tunnels.close()
        self.assert_logged("tunnel closed: this node closed it")

    def test_connection_is_lost(self) -> None:
        self.tunnel()
        self.network.pipes[-1].left.abortConnection()
        self.assert_logged("tunnel closed: the connection was lost")

    def test_agent_does_not_respond(self) -> None:
        self.replace_port(attrs.evolve(DEFAULTS, tunnel=TunnelSettings(keepalive_interval=30, keepalive_timeout=10)))
        self.tunnel()
        self.network.advance(40)
        self.assert_logged("tunnel closed: the other end of the tunnel did not respond")

    def test_agent_violates_the_protocol(self) -> None:
        self.send(self.tunnel(), bytes.fromhex("8180 00000000"))  # an empty text message
        self.assert_logged("tunnel closed: only binary messages are expected")


class MetricsTests(PortTestCase):
    def test_gauges_follow_the_tunnels(self) -> None:
        tunnel, _, other = self.dial(), self.dial("f"), self.dial("f")
        self.assertEqual(self.metric("pico_upstreams_connected_upstreams"), 3)
        self.assertEqual(self.metric("pico_upstreams_registered_endpoints"), 2)
        tunnel.session.close()
        other.session.go_away()
        self.network.advance(0.1)
        self.assertEqual(self.metric("pico_upstreams_connected_upstreams"), 2)
        self.assertEqual(self.metric("pico_upstreams_registered_endpoints"), 1)

    def test_bytes_of_closed_tunnels_still_count(self) -> None:
        tunnel = self.dial()
        (upstream,) = self.registry
        stream = upstream.session.open_stream()
        stream.attach(RecordingProtocol())
        stream.write(b"x" * 1000)
        self.network.pump()
        self.assertEqual(self.metric("pico_upstreams_streams"), 1)
        # The agent echoes what it receives.
        sent, received = (self.metric(f"pico_upstreams_bytes_{name}_total") for name in ("sent", "received"))
        self.assertGreater(min(sent, received), 1000)
        tunnel.session.close()
        self.network.advance(0.1)
        self.assertEqual(self.metric("pico_upstreams_streams"), 0)
        self.assertGreaterEqual(self.metric("pico_upstreams_bytes_sent_total"), sent)
        self.assertGreaterEqual(self.metric("pico_upstreams_bytes_received_total"), received)

    def test_in_flight_is_the_sum_over_all_tunnels(self) -> None:
        self.dial()
        self.dial("f")
        for number, upstream in enumerate(self.registry, 1):
            load(upstream, number)
        self.assertEqual((self.port.open_tunnels.in_flight, self.port.open_tunnels.count), (3, 2))
