"""Tests for :mod:`pico.base.renamed`: programs that were written with former names."""

from __future__ import annotations

import random
import re
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.ssl import optionsForClientTLS
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

import pico.client
import pico.testing
from pico.base.former_names import REASONS
from pico.base.metrics import Metrics
from pico.client import Backoff, Dialer, DialError, DialSettings, Listener, Tunnel, parse_node_url
from pico.testing import MemoryGroup, MemoryPipe, PropagationMeasurement
from pico.tunnel.handshake import ProxyAddress
from pico.tunnel.session import TunnelSettings
from tests.unit.dialing.memory_node import RecordingWatcher

URL = parse_node_url("https://node")

#: Type checkers know only the present names.
CLIENT: Any = pico.client
SETTINGS: Any = DialSettings


class FailingDialer:
    """Fails at once, and records when."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.times: list[float] = []

    def dial(self, endpoint: str, user: object) -> Deferred[Tunnel]:
        self.times.append(self.clock.seconds())
        failed: Deferred[Tunnel] = Deferred()
        failed.errback(DialError("no"))
        return failed

    def tokens(self) -> tuple[()]:
        return ()


class DialSettingsTests(SynchronousTestCase):
    def test_former_and_present_order_of_arguments_are_accepted(self) -> None:
        tunnel = TunnelSettings(keepalive_interval=1.0)
        tls = optionsForClientTLS("node")
        for arguments, expected in [
            ((URL, 1.0, "t", "acme"), {}),
            ((URL, 1.0, "t", "acme", "2.0"), {"version": "2.0"}),
            ((URL, 1.0, "t", "acme", "2.0", tunnel, tls), {"version": "2.0", "tunnel": tunnel, "tls": tls}),
            ((URL, 1.0, "t", "acme", "", tunnel), {"tunnel": tunnel}),
            ((URL, 1.0, "t", "acme", "tcp", "2.0"), {"protocol": "tcp", "version": "2.0"}),
            ((URL, 1.0, "t", "acme", "", "2.0", "m", tunnel), {"version": "2.0", "machine": "m", "tunnel": tunnel}),
        ]:
            present = DialSettings(url=URL, timeout=1.0, token="t", tenant_id="acme", **expected)
            self.assertEqual(SETTINGS(*arguments), present)


class ListenerTests(SynchronousTestCase):
    def test_program_chooses_when_to_reconnect(self) -> None:
        clock = Clock()
        dialer = FailingDialer(clock)
        listener: Any = Listener
        rng = random.Random(0)
        listener(
            "e",
            dialer=CLIENT.Rotation([dialer]),
            clock=clock,
            on_stream=lambda stream: None,
            watcher=RecordingWatcher(),
            chooser=rng,
            patience=lambda: CLIENT.Patience(Backoff(40.0, 40.0), final=100.0),
        ).start()
        clock.pump([39.0, 1.0])
        self.assertEqual(dialer.times, [0.0, 40.0])


class PolicyTests(SynchronousTestCase):
    def test_former_methods_give_the_same_delays(self):
        former, present = CLIENT.Patience(Backoff()), CLIENT.ReconnectPolicy(Backoff())
        self.assertEqual(
            [former.refused(503, asked=7.0, jitter=0.5), former.lost(stood=1.0, jitter=0.5), former.relieved(0.5)],
            [present.after_refusal(503, 7.0, 0.5), present.after_loss(1.0, 0.5), present.after_go_away(0.5)],
        )

    def test_subclass_that_overrides_a_former_method_decides_when_to_reconnect(self):
        class Slow(CLIENT.Patience):
            def refused(self, status, asked, jitter):
                return super().refused(status, asked, jitter) + 10

        clock = Clock()
        dialer, policy = FailingDialer(clock), Slow(Backoff(40.0, 40.0))
        watcher = RecordingWatcher()
        Listener("e", dialer=dialer, clock=clock, on_stream=print, watcher=watcher, patience=lambda: policy).start()
        clock.pump([40.0, 10.0])
        self.assertEqual(dialer.times, [0.0, 50.0])


class ReasonTests(SynchronousTestCase):
    def test_former_values_are_exported_beside_the_current_values(self):
        for name, present, former in [
            ("pico_cluster_link_refusals", "old_generation", "old_life"),
            ("pico_gossip_packets_dropped", "old generation", "former life"),
        ]:
            metrics = Metrics()
            metrics.totals(name, "Text.", ["reason"], lambda present=present: [((present,), 3), (("other",), 1)])
            found = re.findall(r'reason="(.*)"} (\d)', b"".join(metrics.render(False)).decode())
            self.assertEqual(dict(found), {present: "3", former: "3", "other": "1"})

    def test_no_dashboard_or_alert_counts_a_former_value(self):
        etc = Path(__file__).parents[3] / "etc"
        files = [*etc.glob("grafana/dashboards/*.json"), etc / "prometheus" / "alerts.yaml"]
        text = "".join(each.read_text() for each in files).replace("\\", "")
        for name, reasons in REASONS.items():
            (former,) = reasons.values()
            self.assertIn(name, text)
            for selector in re.findall(name + r"({.*?})?", text):
                self.assertRegex(selector, f'reason="|reason!="{former}"')


class AttributeTests(SynchronousTestCase):
    def test_tunnel_accepts_its_former_arguments(self):
        for tunnel in (
            Tunnel(None, "n", frozenset(), 8000, "u"),
            Tunnel(None, "n", frozenset(), 8000, url="u"),
            Tunnel(None, "n", frozenset(), proxy_port=8000, url="u"),
            Tunnel(None, "n", frozenset(), "u", ProxyAddress(8000)),
        ):
            self.assertEqual((tunnel.proxy, tunnel.url), (ProxyAddress(8000), "u"))

    def test_former_attributes_are_there(self) -> None:
        tunnel: Any = Tunnel(None, "n", frozenset(), proxy=ProxyAddress(8000))
        self.assertEqual(tunnel.proxy_port, 8000)
        clock: Any = Clock()
        self.assertEqual(Dialer(DialSettings(url=URL), reactor=clock, clock=clock).url, URL)

    def test_propagation_of_changes_is_measured_under_its_former_name(self) -> None:
        testing: Any = pico.testing
        group = MemoryGroup()
        spread = testing.Spread(group, group.start_many(3), keys=2, seed=1)
        self.assertIsInstance(spread, PropagationMeasurement)
        spread.fill()
        group.until(spread.everybody_knows, 5)
        report = spread.run(1, 10)
        self.assertGreater(report.known, 5)
        self.assertEqual(report.known, report.changes)

    def test_former_methods_of_test_doubles_work(self) -> None:
        group = MemoryGroup()
        first, second = group.start_many(2)
        member: Any = second
        member.stop()
        group.advance(30.0)
        self.assertIn("BecameUnreachable m1", first.kinds())
        member.go_on()
        transport: Any = MemoryPipe().left
        self.assertEqual(transport.producer, None)
