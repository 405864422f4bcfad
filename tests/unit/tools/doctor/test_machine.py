from __future__ import annotations

import os
import socket

from msgspec.structs import replace
from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.listener import HTTPClient, ListenerConfig
from pico.config.load import load
from pico.config.proxy import Proxy, ProxyHTTP
from pico.config.secret_files import SecretFile
from pico.config.server import Admin, ServerConfig, Upstream
from pico.tools.doctor.finding import Level
from pico.tools.doctor.machine import (
    Unit,
    check_files,
    check_supervisor,
    compare_clocks,
    files_of,
    files_of_node,
    fit_connections,
    judge_clock,
    judge_congestion_control,
    limits_on_connections,
    parse_unit,
)
from pico.tools.doctor.open_files import OTHER_FILES, OpenFiles, files_of_agent, judge_open_files

OK, WARN, FAIL = Level.OK, Level.WARN, Level.FAIL


class OpenFilesTests(SynchronousTestCase):
    def test_connections_that_the_operator_has_chosen_count(self) -> None:
        config = ServerConfig(
            proxy=Proxy(http=ProxyHTTP(max_connections=1000)),
            upstream=Upstream(max_tunnels=200, max_handshakes=30),
            admin=Admin(max_connections=4),
        )
        self.assertEqual(files_of_node(config).count, 1234 + OTHER_FILES)
        self.assertEqual(judge_open_files(1024, files_of_node(ServerConfig())).level, OK)

    def test_limits_of_a_node_are_lowered_to_the_limit_of_open_files(self) -> None:
        config = ServerConfig()
        self.assertIs(fit_connections(config, 40_000), config)
        chosen = replace(config, proxy=Proxy(http=ProxyHTTP(max_connections=15_000)))
        few = ServerConfig(
            proxy=Proxy(http=ProxyHTTP(max_connections=1)),
            upstream=Upstream(max_tunnels=2, max_handshakes=3),
            admin=Admin(max_connections=4),
        )
        for given, limit, expected in (
            (config, 20_000, (6358, 12714, 638, 256)),
            (config, 256, (69, 130, 14, 9)),
            (config, 20, (8, 8, 8, 8)),
            (few, 20, (1, 2, 3, 4)),
            (chosen, 20_000, (15000, 4482, 229, 256)),
            (chosen, 10_000, (4120, 5491, 280, 76)),
        ):
            fitted = fit_connections(given, limit)
            self.assertEqual(limits_on_connections(fitted), expected)
            self.assertLessEqual(sum(expected) + OTHER_FILES, max(limit, 2 * OTHER_FILES))

    def test_tunnels_and_idle_connections_of_an_agent_count(self) -> None:
        listeners = tuple(ListenerConfig(endpoint_id=name, http_client=HTTPClient(max_idle_conns=10)) for name in "ab")
        self.assertEqual(files_of_agent(AgentConfig(listeners=listeners)).count, 22 + OTHER_FILES)

    def test_low_limit_is_a_warning_and_a_very_low_one_a_failure(self) -> None:
        for limit, level, text, advice in (
            (1000, OK, "the limit is 1,000", ""),
            (float("inf"), OK, "the limit is unlimited", ""),
            (999, WARN, "the open-file limit is 999; the current settings may need 1,000", "as root: ulimit -n 1000"),
            (20, FAIL, "the open-file limit is 20", "or lower a.b"),
        ):
            finding = judge_open_files(limit, OpenFiles(1000, "a.b"))
            self.assertEqual(finding.level, level)
            self.assertIn(text, finding.text)
            self.assertIn(advice, finding.advice)


class ClockTests(SynchronousTestCase):
    def test_clock_that_was_never_set(self) -> None:
        self.assertEqual(judge_clock(1_800_000_000).level, OK)
        finding = judge_clock(86_400)
        self.assertEqual((finding.level, finding.text), (FAIL, "not set: 1970-01-02 00:00:00 UTC"))

    def test_clock_that_differs_from_the_nodes(self) -> None:
        node = 1_795_658_400.0
        for now, text in (
            (node + 59, ""),
            (node - 59, ""),
            (node + 3600, "3,600s ahead of the node's clock"),
            (node - 120, "120s behind the node's clock"),
        ):
            found = compare_clocks(now, "Thu, 26 Nov 2026 02:00:00 GMT")
            self.assertEqual([(each.level, each.text) for each in found], [(WARN, text)] if text else [], now)
        for date in ("", "yesterday"):
            self.assertEqual(compare_clocks(0, date), [])


class CongestionControlTests(SynchronousTestCase):
    def test_algorithm_is_named_with_advice_only_if_bbr_is_wanted_and_missing(self):
        for algorithm, bbr, advises in (("bbr", True, False), ("cubic", False, False), ("cubic", True, True)):
            (finding,) = judge_congestion_control(algorithm, bbr=bbr)
            self.assertIn(f"tunnels use {algorithm}", finding.text)
            self.assertEqual("modprobe tcp_bbr" in finding.text, advises)

    def test_nothing_is_reported_if_the_system_does_not_say(self):
        self.assertEqual(judge_congestion_control(None, bbr=True), [])


class SupervisorTests(SynchronousTestCase):
    def test_supervisor_must_accept_notifications(self) -> None:
        self.assertEqual(check_supervisor({}), [])
        path = os.path.join(self.mktemp(), "notify")
        (finding,) = check_supervisor({"NOTIFY_SOCKET": path})
        self.assertEqual((finding.level, finding.subject), (FAIL, "supervisor"))
        self.assertIn(path, finding.text)
        os.mkdir(os.path.dirname(path))
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
            receiver.bind(path)
            (finding,) = check_supervisor({"NOTIFY_SOCKET": path, "WATCHDOG_USEC": "30000000"})
            receiver.setblocking(False)
            self.assertRaises(BlockingIOError, receiver.recv, 100)
        text = f"accepts notifications at {path}, with a watchdog timeout of 30s"
        self.assertEqual((finding.level, finding.text), (OK, text))


_UNIT = """\
# /lib/systemd/system/pico.service
[Service]
ExecStart=/opt/pico/bin/pico server --config.path /etc/pico/pico.yaml
DynamicUser=yes
ProtectHome=yes
LoadCredential=secret:/etc/pico/secret
SetCredential=secret:

# /etc/systemd/system/pico.service.d/override.conf
[Service]
"""


class ParseTests(SynchronousTestCase):
    def test_overrides_add_to_the_unit_or_replace_its_settings(self) -> None:
        for override, user, copied in (
            ("", "pico", {"/etc/pico/secret"}),
            ("LoadCredential=key.pem:/etc/pico/key.pem", "pico", {"/etc/pico/secret", "/etc/pico/key.pem"}),
            ("LoadCredential=\nLoadCredential=a:/a", "pico", {"/a"}),
            ("DynamicUser=no", "root", {"/etc/pico/secret"}),
            ("User=www", "www", {"/etc/pico/secret"}),
        ):
            unit = parse_unit("pico.service", _UNIT + override, "/etc/pico/pico.yaml")
            self.assertEqual(unit, Unit("pico.service", user, frozenset(copied), sees_homes=False))

    def test_unit_of_an_agent_contains_its_name(self) -> None:
        text = "ExecStart=pico agent start --config.path /etc/pico/agents/%i.yaml\nLoadCredential=token:/etc/%i.token\n"
        unit = parse_unit("pico-agent@a.service", text, "/etc/pico/agents/a.yaml")
        self.assertEqual(unit, Unit("pico-agent@a.service", "root", frozenset({"/etc/a.token"})))

    def test_unit_with_another_file_is_ignored(self) -> None:
        for path in ("/tmp/pico.yaml", "/etc/pico/pico.yam"):
            self.assertIsNone(parse_unit("pico.service", _UNIT, path))
        self.assertIsNone(parse_unit("pico.service", "", "/etc/pico/pico.yaml"))


class FilesTests(SynchronousTestCase):
    def test_secrets_and_certificates_are_read_but_the_log_is_not(self) -> None:
        text = """
            cluster: {secret_keys_file: /secret, tls: {cert: /node.pem, key: /node.key, root_cas: /ca.pem}}
            proxy: {tls: {cert: [/a.pem, /b.pem], key: [/a.key, /b.key]}}
            log: {path: /var/log/pico/pico.log}
        """
        loaded = load(ServerConfig, yaml_text=text, yaml_source="f", read_secret=lambda path: SecretFile("x" * 32))
        paths = [path for _, path in files_of(loaded)]
        expected = ["/secret", "/a.pem", "/b.pem", "/a.key", "/b.key", "/node.pem", "/node.key", "/ca.pem"]
        self.assertEqual(sorted(paths), sorted(expected))

    def test_private_file_without_a_copy_is_a_failure(self) -> None:
        unit = Unit("pico.service", "pico", frozenset({"/copied"}), sees_homes=False)
        files = [("a", "/copied"), ("b", "/public"), ("c", "/etc/private"), ("d", "/home/me/public")]
        found = list(check_files(unit, files, lambda user, path: "public" in path))
        self.assertEqual([each.subject for each in found], ["c", "d"])
        self.assertEqual((found[0].level, found[0].text), (Level.FAIL, "pico.service cannot read /etc/private"))
        self.assertIn("LoadCredential=private:/etc/private", found[0].advice)
