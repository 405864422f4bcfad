"""Everything that is wrong with a configuration, at once, and each in words that help."""

from __future__ import annotations

import msgspec
from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.faults import Fault, InvalidConfig, nearest
from pico.config.load import load
from pico.config.server import ServerConfig
from tests.unit.config.faults import faults_of
from tests.unit.config.planted import AGENT_FAULTS, AGENT_FILE, NODE_FAULTS, NODE_FILE, Planted


class PlantedTests(SynchronousTestCase):
    def _check(self, tree: type[msgspec.Struct], text: str, planted: list[Planted]) -> None:
        with self.assertRaises(InvalidConfig) as caught:
            load(tree, yaml_text=text, yaml_source="f")
        self.assertEqual(len(planted), 10)
        found = [(fault.line, fault.path) for fault in caught.exception.faults]
        self.assertEqual(found, [(each.line, each.path) for each in planted])
        for fault, each in zip(caught.exception.faults, planted, strict=True):
            self.assertIn(each.problem, fault.problem)

    def test_every_fault_of_a_nodes_file_is_reported_with_line_and_path(self) -> None:
        self._check(ServerConfig, NODE_FILE, NODE_FAULTS)

    def test_every_fault_of_an_agents_file_is_reported_with_line_and_path(self) -> None:
        self._check(AgentConfig, AGENT_FILE, AGENT_FAULTS)


class UsageErrorTests(SynchronousTestCase):
    def test_only_faults_of_flags_are_usage_errors(self) -> None:
        bad = {"grace_period": "soon"}
        missing = {"connect.token_file": "/missing"}
        for text, environment, flags, expected in (
            ("grace_period: soon", {}, {}, False),
            (None, {"PICO_GRACE_PERIOD": "soon"}, {}, False),
            (None, {}, bad, True),
            ("grace_period: soon", {"PICO_GRACE_PERIOD": "soon"}, bad, True),
            (None, {}, missing, False),
            (None, {}, {**missing, "connect.token": "t"}, True),
        ):
            with self.assertRaises(InvalidConfig) as caught:
                load(AgentConfig, yaml_text=text, yaml_source="f", environment=environment, flags=flags)
            self.assertEqual(caught.exception.in_flags, expected, (text, environment, flags))


class UnknownTests(SynchronousTestCase):
    def test_unknown_key_suggests_a_similar_one(self) -> None:
        for text, hint in [
            ("proxy: {bind_adr: x}", "proxy.bind_adr: unknown key; did you mean bind_addr?"),
            ("proxy: {bind-addr: x}", "proxy.bind-addr: unknown key; did you mean bind_addr?"),
            ("Proxy: {}", "Proxy: unknown key; did you mean proxy?"),
            ("graceperiod: 1s", "graceperiod: unknown key; did you mean grace_period?"),
            ("max_tunnels: 1", "max_tunnels: unknown key; did you mean upstream.max_tunnels?"),
            ("proxy.bind_addr: x", "proxy.bind_addr: unknown key; write bind_addr below proxy:"),
            (
                "proxy: {http.max-headers: 1}",
                "proxy.http.max-headers: unknown key; write max_headers below proxy: http:",
            ),
            ("proxy: {max_headers: 1}", "proxy.max_headers: unknown key; did you mean proxy.http.max_headers?"),
            ("xyzzy: 1", "xyzzy: unknown key"),
        ]:
            self.assertEqual(faults_of(ServerConfig, text), [f"{hint} (f:1)"])

    def test_key_in_the_wrong_section_suggests_its_path(self) -> None:
        for text, meant in [("url: x", "connect.url"), ("log: {token: x}", "connect.token")]:
            self.assertIn(f"; did you mean {meant}?", faults_of(AgentConfig, text)[0])

    def test_settings_that_cannot_be_combined_are_one_fault(self) -> None:
        text = "proxy:\n  access_log:\n    request_headers:\n      block_list: [a]\n      allow_list: [b]\n"
        self.assertEqual(
            faults_of(ServerConfig, text),
            ["proxy.access_log.request_headers.block_list: conflicts with allow_list, set by f:5 (f:4)"],
        )
        variable = "PICO_PROXY__ACCESS_LOG__REQUEST_HEADERS__BLOCK_LIST"
        allowed = {"proxy.access_log.request_headers.allow_list": "b"}
        problem = "conflicts with allow_list, set by --proxy.access-log.request-headers.allow-list"
        found = faults_of(ServerConfig, environment={variable: "a"}, flags=allowed)
        self.assertEqual(found, [f"{variable}: {problem}"])
        self.assertEqual(faults_of(ServerConfig, text, environment={variable: ""}), [])
        listeners = (
            "listeners:\n- endpoint_id: e\n  addr: 1\n  access_log:\n    response_headers:\n"
            "      allow_list: [a]\n      block_list: [b]\n"
        )
        name = "listeners[0].access_log.response_headers.block_list"
        found = faults_of(AgentConfig, listeners)
        self.assertEqual(found, [f"{name}: conflicts with allow_list, set by f:6 (f:7)"])

    def test_setting_of_the_other_program_is_explained(self) -> None:
        self.assertEqual(
            faults_of(ServerConfig, "listeners: []"),
            ["listeners: unknown key: this is a setting of an agent (pico agent), not of a node (f:1)"],
        )
        self.assertEqual(
            faults_of(AgentConfig, "proxy: {bind_addr: x}"),
            ["proxy: unknown key: this is a setting of a node (pico server), not of an agent (f:1)"],
        )

    def test_removed_setting_is_explained(self) -> None:
        table: list[tuple[type[msgspec.Struct], str, str, str]] = [
            (
                ServerConfig,
                "proxy: {tls: {client: {cert: a}}}",
                "proxy.tls.client",
                "nodes use their own links, not this port",
            ),
            (ServerConfig, "proxy: {gateway_timeout: 5s}", "proxy.gateway_timeout", "renamed to proxy.timeout"),
            (
                AgentConfig,
                "server: {heartbeat_timeout: 5s}",
                "server.heartbeat_timeout",
                "renamed to connect.keepalive_timeout",
            ),
        ]
        for tree, text, path, sentence in table:
            faults = faults_of(tree, text)
            self.assertEqual(len(faults), 1, text)
            self.assertTrue(faults[0].startswith(f"{path}: unknown key: "), faults)
            self.assertIn(sentence, faults[0])
            self.assertNotIn("did you mean", faults[0])

    def test_settings_of_piko_without_effect_are_warnings(self) -> None:
        node = """\
proxy: {tls: {cert: "", key: "", client: {insecure_skip_verify: false}}, auth: {jwks: {cache_ttl: 0}}}
admin: {auth: {disable_disconnect_on_expiry: false}}
upstream:
  auth:
  tenants: []
usage: {disable: true}
"""
        listener = """\
listeners:
- endpoint_id: e
  addr: 1
  http_client:
    keep_alive_timeout: 30s
    disable_compression: false
    max_idle_conns: -1
  tls: {}
"""
        self.assertEqual(
            load(ServerConfig, yaml_text=node, yaml_source="f").warnings,
            [
                "proxy.tls.client: ignored, because it is empty (f:1)",
                "admin.auth.disable_disconnect_on_expiry: ignored, because each request is checked (f:2)",
                "usage: ignored, because Pico sends no usage reports (f:6)",
            ],
        )
        loaded = load(AgentConfig, yaml_text=listener, yaml_source="f")
        self.assertEqual(
            loaded.warnings,
            [
                "listeners[0].http_client.keep_alive_timeout: ignored, because Pico does not probe connections to a "
                "service (f:5)",
                "listeners[0].http_client.disable_compression: ignored, because Pico never compresses bodies (f:6)",
                "listeners[0].http_client.max_idle_conns: ignored, because Pico always limits idle connections (f:7)",
            ],
        )
        self.assertEqual(loaded.config.listeners[0].http_client.max_idle_conns, 256)

    def test_invalid_listeners_are_explained(self) -> None:
        for text, expected in [
            (
                "listeners: [{endpoint_id: e, addr: 1, protocol: sctp}]",
                "listeners[0].protocol: 'sctp' is not valid; must be http, tcp, tls or udp (f:1)",
            ),
            (
                "listeners: [{endpoint_id: e, addr: 'http://h:1', protocol: tcp}]",
                "listeners[0].addr: 'http://h:1' must be a port or host:port, because it speaks tcp (f:1)",
            ),
            (
                "listeners: [{endpoint_id: e, addr: 'tcp://h:1', protocol: http}]",
                "listeners[0].addr: 'tcp://h:1' must be a port, host:port, or an http or https URL (f:1)",
            ),
            ("listeners: [e/tcp://h]", "listeners[0]: 'h' has no port; write host:port, such as localhost:4000 (f:1)"),
            ("listeners: {e: localhost:4000}", "listeners: must be a list of endpoint_id and addr (f:1)"),
        ]:
            self.assertEqual(faults_of(AgentConfig, text), [expected])

    def test_key_without_a_blank_after_its_colon_is_reported_in_its_own_line(self) -> None:
        expected = "proxy: must be a section with keys and values, such as key: value (f:2)"
        self.assertEqual(faults_of(ServerConfig, "proxy:\n  timeout:30s\n"), [expected])

    def test_invalid_tenants_are_explained(self) -> None:
        for text, expected in [
            ("tenants: acme", "tenants: must be a list of sections, each with the key id (f:1)"),
            ("tenants: [acme]", "tenants[0]: must be a section with keys and values (f:1)"),
            ("upstream: {tenants: [{auth: {issuer: x}}]}", "upstream.tenants[0]: missing id (f:1)"),
            (
                "tenants: [{id: a/b}]",
                "tenants[0].id: 'a/b' is not a valid tenant; must be at most 255 bytes of printable text, without a "
                "slash (f:1)",
            ),
            ("tenants: [{id: a}, {id: b}, {id: a}]", "tenants[2].id: 'a' belongs to tenants[0] (f:1)"),
            ("tenants: [{id: a, keys: x}]", "tenants[0].keys: unknown key (f:1)"),
            (
                "proxy: {tcp_ports: [{port: 1, alow: all}]}",
                "proxy.tcp_ports[0].alow: unknown key; did you mean allow? (f:1)",
            ),
            ("tenant: []", "tenant: unknown key; did you mean tenants? (f:1)"),
        ]:
            self.assertEqual(faults_of(ServerConfig, text), [expected])

    def test_unknown_variable_is_a_warning_with_a_suggestion(self) -> None:
        table: list[tuple[type[msgspec.Struct], str, str]] = [
            (ServerConfig, "PICO_PROXY_BIND_ADDR", "; did you mean PICO_PROXY__BIND_ADDR?"),
            (ServerConfig, "PICO_CONFIG_PATH", "; did you mean PICO_CONFIG__PATH?"),
            (ServerConfig, "PICO_SERVICE_HOST", ""),
            (ServerConfig, "PICO_TENANTS", ": only the configuration file can set this"),
            (ServerConfig, "PICO_UPSTREAM__TENANTS", ": only the configuration file can set this"),
            (
                ServerConfig,
                "PICO_PROXY__TLS__CLIENT__CERT",
                ": nodes use their own links, not this port; remove it, and protect links with cluster.secret_keys and "
                "cluster.tls",
            ),
            (AgentConfig, "PICO_PROXY__BIND_ADDR", ": this is a setting of a node (pico server), not of an agent"),
            (AgentConfig, "PICO_CONNECT__TOKENFILE", "; did you mean PICO_CONNECT__TOKEN_FILE?"),
        ]
        for tree, name, text in table:
            loaded = load(tree, environment={name: "x", "OTHER": "y"})
            self.assertEqual(loaded.warnings, [f"unknown environment variable {name}{text}"])

    def test_known_variables_are_no_warning(self) -> None:
        environment = {
            "PICO_PROXY__TIMEOUT": "1s",
            "PICO_CONFIG__PATH": "x",
            "PICO_CONFIG__EXPAND_ENV": "true",
            "PICO_SERVER__TOKEN": "of an operator",
        }
        self.assertEqual(load(ServerConfig, environment=environment).warnings, [])
        # The container image sets it, whatever the container runs.
        self.assertEqual(load(AgentConfig, environment={"PICO_PROTECTED_MODE": "false"}).warnings, [])

    def test_suggestions_ignore_case_and_dashes(self) -> None:
        self.assertEqual(nearest("Bind-Addr", ["bind_addr", "timeout"]), "bind_addr")
        self.assertEqual(nearest("xyzzy", ["bind_addr", "timeout"]), "")


class SourceTests(SynchronousTestCase):
    def test_faults_name_the_variable_or_flag(self) -> None:
        faults = faults_of(
            ServerConfig, environment={"PICO_GRACE_PERIOD": "5"}, flags={"log.level": "loud", "log.nonsense": "x"}
        )
        self.assertEqual(
            faults,
            [
                "--log.level: 'loud' is not valid; must be debug, info, warn or error",
                "--log.nonsense: unknown flag",
                "PICO_GRACE_PERIOD: '5' is not a duration such as 500ms, 10s or 1m30s; did you mean 5s?",
            ],
        )

    def test_faults_of_all_sources_are_reported_together(self) -> None:
        faults = faults_of(ServerConfig, "x: 1\n", environment={"PICO_GRACE_PERIOD": "5"}, flags={"drain_delay": "5"})
        self.assertEqual([fault.partition(":")[0] for fault in faults], ["x", "--drain-delay", "PICO_GRACE_PERIOD"])

    def test_setting_given_under_two_names_is_a_fault(self) -> None:
        self.assertEqual(
            faults_of(AgentConfig, "server: {url: 'http://a'}\nconnect: {url: 'http://b'}\n"),
            ["connect.url: already set in line 1 under another name (f:2)"],
        )
        faults = faults_of(AgentConfig, environment={"PICO_SERVER__URL": "http://a", "PICO_CONNECT__URL": "http://b"})
        self.assertEqual(faults, ["PICO_SERVER__URL: sets the same setting as PICO_CONNECT__URL; remove one of them"])

    def test_variable_that_is_not_set_is_one_fault(self) -> None:
        for text in (
            "grace_period: ${NONE}",
            "connect: {url: '${NONE}'}",
            "log: {subsystems: [a, '${NONE}']}",
            "listeners: [{endpoint_id: e, addr: '${NONE}'}]",
            "listeners: ['${NONE}']",
            "listeners: ${NONE}",
            "connect: ${NONE}",
        ):
            self.assertEqual(len(faults_of(AgentConfig, text, expand_env=True)), 1, text)

    def test_expanded_values_are_validated(self) -> None:
        faults = faults_of(AgentConfig, "grace_period: ${A}", environment={"A": "x"}, expand_env=True)
        self.assertEqual(len(faults), 1)
        self.assertTrue(faults[0].startswith("grace_period: 'x' is not a duration"), faults)

    def test_further_checks_are_reported_like_other_faults(self) -> None:
        def check(text: str) -> None:
            raise ValueError(f"{text} is ugly")

        for sources, expected in [
            ({"yaml_text": "connect:\n  url: http://a\n", "yaml_source": "f"}, "connect.url: http://a is ugly (f:2)"),
            ({"flags": {"connect.url": "http://a"}}, "--connect.url: http://a is ugly"),
        ]:
            with self.assertRaises(InvalidConfig) as caught:
                load(AgentConfig, checks={"connect.url": check}, **sources)
            self.assertEqual(str(caught.exception), expected)
        self.assertEqual(load(AgentConfig, checks={"connect.url": check}).config, AgentConfig())

    def test_faults_are_printable_lines(self) -> None:
        for text in ('"a\\nb\\e[31m": 1\n', 'log: {level: "a\\nb\\e[31m"}\n'):
            for fault in faults_of(ServerConfig, text):
                self.assertTrue(fault.isprintable(), fault)
        self.assertEqual(str(Fault("f", 1, "a\x1bb", "ü")), "a\\x1bb: ü (f:1)")

    def test_faults_never_contain_secrets(self) -> None:
        for text in (
            "connect: {token: hunter2-ü}",
            "connect: {token: [hunter2]}",
            "connect: {token: hunter2}\nauth: {api_key: hunter2}",
            "connect: {tokn: hunter2}",
            "listeners: [{endpoint_id: e, addr: 'http://u:hunter2@h'}]",
            "listeners: [{endpoint_id: e, addr: 'http://h?k=hunter2'}]",
            "listeners: [{endpoint_id: e, addr: 'u:hunter2@h:80'}]",
            "listeners: [{endpoint_id: e, addr: 'http://u:hunter2@h:port'}]",
        ):
            faults = faults_of(AgentConfig, text)
            self.assertTrue(faults, text)
            self.assertNotIn("hunter2", "".join(faults))
