"""How limits are written."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.config.load import load
from pico.config.server import ServerConfig
from pico.config.text import parse_bandwidth


class LimitTests(SynchronousTestCase):
    def test_bandwidth_may_be_written_per_second_but_not_in_bits(self):
        for text in ("2MB", "2 MB/s", "2MB/s", "2000000/s"):
            self.assertEqual(parse_bandwidth(text), 2_000_000)
        for text in ("2 Mb/s", "16 Mbit/s", "16Mbps"):
            self.assertIn("looks like bits", str(self.assertRaises(ValueError, parse_bandwidth, text)))
        for text in ("", "/s", "2MB/h"):
            self.assertRaises(ValueError, parse_bandwidth, text)

    def test_empty_limit_causes_a_warning(self):
        for text, path in (
            ("tenant_defaults:\n  max_bytes_per_second:\n", "tenant_defaults.max_bytes_per_second"),
            ("tenants:\n- id: a\n  max_tunnels:\n", "tenants[0].max_tunnels"),
        ):
            [warning] = load(ServerConfig, yaml_text=text, yaml_source="f").warnings
            self.assertIn(f"{path}: ignored, because it is empty", warning)
