from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from pico.node.admin.problems import problems_in, problems_of


class ProblemsTests(SynchronousTestCase):
    def test_metrics_show_problems_of_the_node(self) -> None:
        expiry = 'pico_tls_certificate_expiry_timestamp_seconds{port="proxy"}'
        for line, problems in (
            ("pico_log_writable 1.0", []),
            ("pico_log_writable 0.0", ["the log cannot be written; free some disk space"]),
            (f"{expiry} 1.8e+09", []),
            (f"{expiry} 100000.0", ["the certificate of the proxy port expires in 1d03h; renew it"]),
            (
                "pico_certificates_failing 2.0",
                ["2 certificates could not be obtained or renewed; 'pico status proxy certificates' says why"],
            ),
            ("pico_certificates_failing 0.0", []),
            (
                "pico_upstreams_down_services 1.0",
                ["the service of 1 agent is down; 'pico status upstream tunnels' says why"],
            ),
            (
                "pico_upstreams_down_services 12.0",
                ["the services of 12 agents are down; 'pico status upstream tunnels' says why"],
            ),
            ("pico_upstreams_down_services 0.0", []),
            (f"{expiry} 9.0", ["the certificate of the proxy port has expired; renew it"]),
        ):
            self.assertEqual(problems_in(f"# HELP x\n{line}\nx 0.0\n", 100.0), problems)

    def test_problems_come_with_the_next_step(self) -> None:
        for ready, statuses, own, problems in (
            (True, {"a": "active", "b": "left"}, {}, []),
            (
                True,
                {"a": "active", "b": "unreachable"},
                {},
                ["node b is unreachable; check that it runs, and the network between the nodes"],
            ),
            (False, {"a": "leaving"}, {}, ["node a is leaving; it drains; 'pico undrain' cancels that"]),
            (False, {"a": "active"}, {}, ["node a is not ready; its log says why"]),
            (True, {"a": "active"}, {"b": ["it is full; empty it"]}, ["node b: it is full; empty it"]),
        ):
            self.assertEqual(problems_of("a", statuses, ready=ready, own=own), problems)
