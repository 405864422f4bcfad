from __future__ import annotations

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from pico.config.exposure import with_addresses
from pico.config.load import load
from pico.config.server import ServerConfig
from pico.errors import ConfigError
from pico.node.server.listener import check_ports
from pico.runtime.sources import check_server

SECRET = "0123456789abcdef" * 2


def read(text: str) -> ServerConfig:
    return load(ServerConfig, yaml_text=text, yaml_source="f").config


class CheckTests(SynchronousTestCase):
    def test_whatever_stops_a_node_is_found(self) -> None:
        for text, problem in [
            (
                f"upstream: {{auth: {{hmac_secret_key: {SECRET}, jwks: {{endpoint: 'file:///keys'}}}}}}",
                "upstream.auth.jwks.endpoint: cannot be combined with other keys",
            ),
            ("upstream: {auth: {audience: a}}", "upstream.auth: has no key"),
            (
                "proxy: {oauth: [{endpoint_id: a, resource: 'https://a', issuer: 'https://b'}]}",
                "proxy.oauth[0]: has no",
            ),
            ("proxy: {pages: {offline: /missing}}", "proxy.pages.offline: cannot read /missing"),
            ("proxy: {tls: {auto: true}}", "proxy.tls.auto: needs proxy.domains"),
            ("cluster: {gossip: {max_packet_size: 1MB}}", "cluster.gossip.max_packet_size: must be at most"),
            ("domain: example.com", "state_dir: missing"),
            ("log: {path: /missing/pico.log}", "log.path: cannot open /missing/pico.log: no such"),
            ("log: {path: /}", "log.path: cannot open /: is a directory"),
        ]:
            error = self.assertRaises(ConfigError, check_server, read(text))
            self.assertTrue(str(error).startswith(problem), error)

    def test_faults_of_all_sections_are_reported_once(self) -> None:
        text = "{proxy: {tls: {key: /a}, pages: {error: /b}}, admin: {tls: {cert: /c}}, upstream: {auth: {issuer: d}}}"
        error = self.assertRaises(ConfigError, check_server, read(text))
        settings = [line.partition(": ")[0] for line in str(error).splitlines()]
        self.assertEqual(sorted(settings), ["admin.tls.key", "proxy.pages.error", "proxy.tls.cert", "upstream.auth"])

    def test_nothing_is_written(self) -> None:
        state = Path(self.mktemp())
        check_server(read(f"{{domain: example.com, state_dir: {state}}}"))
        self.assertFalse(state.exists())

    def test_two_ports_with_the_same_address_are_found(self) -> None:
        for text, problem in [
            ("proxy: {tcp_ports: [8000/a]}", "proxy.tcp_ports: port 8000 is also that of proxy.bind_addr"),
            ("proxy: {tcp_ports: [8000-8010]}", "proxy.tcp_ports: port 8000 is also that of proxy.bind_addr"),
            ("proxy: {udp_ports: [8003/a]}", "proxy.udp_ports: port 8003 is also that of cluster.gossip.bind_addr"),
            ("admin: {bind_addr: '0.0.0.0:8001'}", "admin.bind_addr: port 8001 is also that of upstream.bind_addr"),
            (
                "proxy: {tls_passthrough: {bind_addr: '[::]:8002'}}",
                "proxy.tls_passthrough.bind_addr: port 8002 is also",
            ),
        ]:
            error = self.assertRaises(ConfigError, check_server, read(text))
            self.assertTrue(str(error).startswith(problem), error)
        taken = with_addresses(read("proxy: {tcp_ports: [8000/a, 8001/b]}"))
        error = self.assertRaises(ConfigError, check_ports, taken, ["proxy"])
        self.assertIn("port 8001 is also that of upstream.bind_addr", str(error))
        for text in (
            "proxy: {udp_ports: [8000/a]}",
            "proxy: {tcp_ports: ['127.0.0.2:8000/a', '[::1]:8001/b']}",
            "{proxy: {bind_addr: ':0'}, admin: {bind_addr: ':0'}}",
            "{admin: {bind_addr: '0.0.0.0:1'}, upstream: {bind_addr: '[::1]:1'}}",
        ):
            check_server(read(text))
