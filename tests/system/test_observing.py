"""Runs every query of the dashboards and alerts on a real Prometheus that scrapes a real cluster."""

from __future__ import annotations

import math
import re
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from typing import ClassVar, Final
from urllib.parse import quote

import jwt
import yaml

from dev.generate.grafana.dashboards import DASHBOARDS
from dev.generate.grafana.parts import Dashboard
from pico.wire.fleet import CHALLENGE_PATH
from tests.prometheus.alerts import FOLDER, alerts
from tests.system.case import Node, SharedTestbedTestCase, Testbed
from tests.system.fleets import post
from tests.system.http_client import Client, NoResponse
from tests.system.processes import PICO, Program, eventually, free_port
from tests.system.prometheus import Prometheus
from tests.system.services import HTTPService
from tests.unit.net.tls import Authority

#: Replacements for Grafana's variables, and for offsets that would require the test to run for minutes.
_PUT_IN: Final = {"$node": ".*", "$agent": ".*", "$endpoint": ".*", "$__rate_interval": "30s", "offset 2m": "offset 3s"}

#: The threshold of an alert. Without it, the query always returns a value.
_COMPARISON: Final = re.compile(r"\s(?:==|<|>) [\d.]+")

_KEY: Final = "the key of the second node's tokens"
_DAY: Final = 24 * 3600

_CONFIG: Final = """
global:
  scrape_interval: 1s
  evaluation_interval: 1s
rule_files: [rules.yml]
scrape_configs:
  - job_name: pico
    static_configs: [{{targets: [{nodes}]}}]
  - job_name: pico-agent
    static_configs: [{{targets: [{agents}]}}]
"""


def _queries() -> Iterator[tuple[str, str]]:
    """Return all queries by name."""
    for dashboard in DASHBOARDS:
        for panel in dashboard.panels:
            for query in panel.queries:
                yield f"{dashboard.name}, {panel.title}", query.text
    for alert in alerts():
        yield alert.name, _COMPARISON.sub("", alert.query)


def _filled(query: str) -> str:
    for name, value in _PUT_IN.items():
        query = query.replace(name, value)
    return query


def _impatient_rules() -> str:
    """Return the alert rules without their delays."""
    rules = yaml.safe_load((FOLDER / "alerts.yaml").read_text(encoding="utf-8"))
    for group in rules["groups"]:
        for rule in group["rules"]:
            rule.pop("for", None)
    return str(yaml.safe_dump(rules))


class ObservingTests(SharedTestbedTestCase):
    nodes: ClassVar[Sequence[Node]]
    agents: ClassVar[Sequence[Program]]
    prometheus: ClassVar[Prometheus]
    #: Leads to "my-tcp".
    tcp_port: ClassVar[int]

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        service = testbed.run(HTTPService("s"))
        cls.tcp_port = free_port()
        config = testbed.directory / "pico.yaml"
        config.write_text(f"notify: [{{url: 'http://127.0.0.1:{service.port}/hook'}}]")
        database = {"database.url": f"sqlite://{testbed.directory}/fleet.db", "config.path": config}
        first = testbed.node(
            {"cluster.node_id_prefix": "one-", "proxy.tcp_ports": f"{cls.tcp_port}/my-tcp", **database}
        )
        join = {"cluster.join": f"127.0.0.1:{first.gossip}", **database}
        cert, key = Authority().write_files(testbed.directory, "localhost")
        cls.nodes = [
            first,
            testbed.node({"cluster.node_id_prefix": "two-", "upstream.auth.hmac_secret_key": _KEY, **join}),
            testbed.node(
                {"cluster.node_id_prefix": "three-", "upstream.tls.cert": cert, "upstream.tls.key": key, **join}
            ),
        ]
        ports = []
        cls.agents = []
        now = int(time.time())
        ending = jwt.encode({"iat": now - 364 * _DAY, "exp": now + _DAY, "pico": {"endpoints": ["*"]}}, _KEY)
        settings = {"server.enabled": None, "server.bind_addr": "127.0.0.1:0", "connect.token": ending}
        # The service of the second one is down.
        for node, endpoint, port in ((first, "e", service.port), (cls.nodes[1], "down", free_port())):
            agent = testbed.agent(node, endpoint, port, settings, connected=1)
            ports.append(int(agent.wait_for_log(r"health and metrics: 127\.0\.0\.1:(\d+)").group(1)))
            cls.agents = [*cls.agents, agent]
        url = f"http://localhost:{first.upstream}"
        flags = (f"--connect.url={url}", "--server.enabled", "--server.bind-addr=127.0.0.1:0")
        for protocol, port in (("udp", 1), ("tcp", service.port)):
            agent = testbed.start("agent", [*PICO, "agent", protocol, f"my-{protocol}", str(port), *flags])
            ports.append(int(agent.wait_for_log(r"health and metrics: 127\.0\.0\.1:(\d+)").group(1)))
            agent.wait_for_log(f"connected to {url}")
            cls.agents = [*cls.agents, agent]
        (testbed.directory / "rules.yml").write_text(_impatient_rules())
        targets = [", ".join(f'"127.0.0.1:{port}"' for port in each) for each in ([n.admin for n in cls.nodes], ports)]
        cls.prometheus = Prometheus(testbed, _CONFIG.format(nodes=targets[0], agents=targets[1]))

    def values(self, query: str) -> Sequence[float]:
        """Return the current values of a query."""
        result = self.prometheus.ask(f"/api/v1/query?query={quote(query)}")["result"]
        assert isinstance(result, list)
        return [float(series["value"][1]) for series in result]

    def raised(self) -> set[str]:
        """Return the names of the alerts that fire."""
        found = self.prometheus.ask("/api/v1/alerts")["alerts"]
        assert isinstance(found, list)
        return {alert["labels"]["alertname"] for alert in found}

    def make_traffic(self) -> None:
        """Send requests of every kind to every node."""
        post(self.nodes[0], CHALLENGE_PATH)
        for node in self.nodes:
            node.fetch("/x", endpoint="e")
            node.fetch("/x", "POST", endpoint="e", body=b"x" * 5000)
            node.fetch("/x", endpoint="down")
            node.fetch("/x", endpoint="missing")
            with Client(node.proxy) as client:
                client.send(b"nonsense\r\n\r\n")
                client.response()
            with Client(node.upstream) as client:
                client.send(b"GET /pico/v1/upstream/e HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
                try:
                    client.response()
                except NoResponse:
                    pass
        with Client(self.tcp_port) as client:
            client.send(b"GET /x HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            client.response()
        with socket.create_connection(("127.0.0.1", self.nodes[2].upstream)) as connection:
            context = ssl.create_default_context()
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            context.wrap_socket(connection).close()

    def test_every_query_of_the_dashboards_returns_values(self) -> None:
        self._wait_for_scrapes()
        for name, query in _queries():
            asked = _filled(query)

            def answered(asked: str = asked) -> bool:
                self.make_traffic()
                values = self.values(asked)
                return bool(values) and all(math.isfinite(value) for value in values)

            eventually(answered, f"{name}: {asked}", interval=0.3)

    def test_every_variable_has_values(self) -> None:
        self._wait_for_scrapes()
        for dashboard in DASHBOARDS:
            for variable in dashboard.variables:

                def chosen(metric: str = variable.metric, label: str = variable.label) -> bool:
                    return bool(self.values(f"count by ({label}) ({metric})"))

                eventually(chosen, f"{dashboard.name}, {variable.title}")

    def test_failed_node_is_told_from_a_failed_service(self) -> None:
        self._wait_for_scrapes()
        cluster = next(each for each in DASHBOARDS if each.name == "cluster")

        def failing() -> tuple[bool, ...]:
            self.make_traffic()
            return tuple(
                self._value(cluster, title) > 0
                for title in ("Failures: services", "Failures: tunnels", "Failures: nodes")
            )

        eventually(lambda: failing() == (True, True, False), "failures of services and tunnels, but not of nodes")
        eventually(lambda: "PicoFailures" in self.raised(), "the alert PicoFailures")

        def healthy() -> bool:
            # On an overloaded machine, nodes may miss a scrape or a probe.
            titles = ("Nodes not ready", "Nodes down", "Nodes unreachable")
            wrong = {"PicoNodeDown", "PicoNodeNotReady", "PicoClusterSplit"}
            return not any(self._value(cluster, title) for title in titles) and not self.raised() & wrong

        eventually(healthy, "all nodes to seem healthy")

        self.nodes[2].program.kill()
        try:
            wanted = {"PicoNodeDown", "PicoNodeUnreachable"}
            eventually(lambda: wanted <= self.raised(), "alerts for the failed node")
            eventually(lambda: self._value(cluster, "Nodes unreachable") == 1, "the panel of unreachable nodes")
            eventually(lambda: self._value(cluster, "Nodes down") == 1, "the panel of failed nodes")
        finally:
            self.nodes[2].restart()

    def _value(self, dashboard: Dashboard, title: str) -> float:
        (panel,) = (each for each in dashboard.panels if each.title == title)
        values = self.values(_filled(panel.queries[0].text))
        # There is no value before the second scrape.
        assert len(values) == 1, f"{title}: {values}"
        return values[0]

    def _wait_for_scrapes(self) -> None:
        def up() -> bool:
            return sorted(self.values("up")) == [1.0] * (len(self.nodes) + len(self.agents))

        eventually(up, "Prometheus to scrape all targets")
