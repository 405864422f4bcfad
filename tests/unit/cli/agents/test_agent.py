from __future__ import annotations

from pathlib import Path

import click
from twisted.trial.unittest import SynchronousTestCase

from pico.cli.agents.agent import http
from pico.config.keys import keys_of
from pico.config.listener import ListenerConfig
from pico.runtime.agent import changing_token_file
from tests.unit.cli.invoking import invoke


class AgentTests(SynchronousTestCase):
    def test_usage_errors_name_the_argument_or_flag(self) -> None:
        for arguments, status, text in [
            (["agent"], 2, "no endpoints given"),
            (["agent", "--endpoints", "x"], 2, "'--endpoints': 'x' is not ENDPOINT/ADDR"),
            (["agent", "--endpoints", "e/4000", "start"], 2, "--endpoints cannot be combined"),
            (["agent", "http", "e", "nonsense"], 2, "ADDR: 'nonsense' has no port"),
            (["agent", "http", "e"], 2, "ADDR: 'e' has no port"),
            (["agent", "4000", "--name", "e"], 2, "not a flag; write: pico agent http NAME ADDR"),
            (["agent", "--name", "e", "4000"], 2, "not a flag; write: pico agent http NAME ADDR"),
            (["agent", "dist/"], 2, "or ./dist/ if it is a folder"),
            (["agent", "localhost:nonsense"], 2, "pico agent http: ADDR: 'localhost:nonsense'"),
            (["agent", "4000", "--timeout", "5"], 2, "pico agent http: --timeout: '5' is not a duration"),
            (["agent", "http", "4000", "e"], 2, "the name comes first: pico agent http e 4000"),
            (
                ["agent", "http", "e", "4000", "--password", "sesame"],
                2,
                "--password generates a password and takes no value",
            ),
            (["agent", "4000", "--password", "sesame", "--qr"], 2, "to choose one, write it into a file: --password-f"),
            (["agent", "http", "--password", "e", "nonsense"], 2, "ADDR: 'nonsense' has no port"),
            (["agent", "tcp", "5432", "e"], 2, "the name comes first: pico agent tcp e 5432"),
            (["agent", "http", "MyApp", "4000"], 2, "'MyApp' does not fit into a web address; use 'myapp', or --end"),
            (["agent", "http", "my app", "4000"], 2, "use 'my-app', or --endpoints 'my app/4000' if clients send"),
            (["agent", "http", "", "4000"], 2, "ENDPOINT: '' is not a valid endpoint name"),
            (["agent", "http", "e", "4000", "--timeout", "5"], 2, "--timeout: '5' is not a duration"),
            (["agent", "tcp", "e", "http://localhost:4000"], 2, "must be a port or host:port, because it speaks tcp"),
            (["agent", "tcp", "e", "5432", "--password"], 2, "--password needs HTTP, but this is a tcp endpoint"),
            (["agent", "udp", "e", "53", "--password-file=x"], 2, "--password-file needs HTTP, but this is"),
            (["agent", "http", "e", "4000", "--http-client.max-idle-conns", "-1"], 2, "must be at least 0"),
            (["agent", "http", "e", "4000", "--connect.tls.certs", "x"], 2, "--connect.tls.cert"),
            (["agent", "--server.enabled=maybe", "--endpoints=e/4000"], 2, "'maybe' is not a boolean"),
            (["agent", "http", "e", "4000", "--connect.timeout", "5"], 2, "pico: --connect.timeout: '5' is not a"),
            (["agent", "--connect.timeout", "5", "http", "e", "4000"], 2, "pico: --connect.timeout: '5' is not a"),
            (
                ["agent", "--connect.url", "8001", "http", "e", "4000"],
                2,
                "--connect.url: '8001': write",
            ),
            (["agent", "http", "e", "4000", "--connect.token-file", "/nonexistent"], 1, "cannot read /nonexistent"),
            (["agent", "start"], 1, "pico: no listeners configured; name a file that has some: --config.path FILE"),
        ]:
            # A second error prevents that an agent starts if the first one is not detected.
            environment = {} if arguments[1:] in ([], ["start"]) else {"PICO_GRACE_PERIOD": "soon"}
            outcome = invoke(*arguments, environment=environment)
            self.assertEqual((outcome.status, outcome.stdout), (status, ""), arguments)
            self.assertIn(text, outcome.stderr)

    def test_check_warns_about_files_that_probably_do_not_work(self) -> None:
        path = Path(self.mktemp())
        for text, warning in [
            ("# listeners: []", "'pico agent start' needs listeners"),
            ("listeners: [{endpoint_id: Shop, addr: 4000}]", "so it has no URL; use 'shop'"),
            ("listeners: [{endpoint_id: e, addr: 1, redirects: [{path: /a, to: /b}, {path: /b, to: /a}]}]", "a loop"),
        ]:
            path.write_text(text, encoding="utf-8")
            outcome = invoke("config", "check", str(path))
            self.assertEqual(outcome.status, 0)
            self.assertIn(warning, outcome.stderr)

    def test_all_faults_of_the_service_are_reported_at_once(self) -> None:
        outcome = invoke("agent", "http", "e", "nonsense", "--timeout=5", "--access-log.level=x")
        self.assertEqual(outcome.status, 2)
        for text in ("ADDR:", "--timeout:", "--access-log.level:"):
            self.assertIn(text, outcome.stderr)

    def test_all_faults_of_a_file_are_reported_one_per_line(self) -> None:
        path = Path(self.mktemp())
        path.write_text("listeners:\n  - addr: 4000\nlog: {level: x}\n", encoding="utf-8")
        outcome = invoke("agent", "start", "--config.path", str(path))
        self.assertEqual((outcome.status, outcome.stdout), (1, ""))
        lines = outcome.stderr.splitlines()
        self.assertEqual(len(lines), 2)
        self.assertEqual(lines[0], f"pico: listeners[0]: missing endpoint_id ({path}:2)")

    def test_endpoint_with_rules_in_the_file_is_not_exposed_without_them(self) -> None:
        path = Path(self.mktemp())
        path.write_text("listeners: [{endpoint_id: shop, addr: 4000, access: [{deny: everyone}]}]", encoding="utf-8")
        outcome = invoke("agent", "http", "shop", "4000", "-c", str(path))
        self.assertEqual(outcome.status, 1)
        self.assertIn(f"shop would be exposed without its access rules in {path}:1", outcome.stderr)

    def test_optional_settings_of_a_listener_are_flags(self) -> None:
        options = [param for param in http.params if isinstance(param, click.Option) and not param.hidden]
        flags = {flag for param in options for flag in param.opts}
        for leaf in keys_of(ListenerConfig).leaves:
            # Values of headers may have commas.
            without = leaf.dotted.startswith(("protocol", "proxy_protocol", "headers."))
            expected = not leaf.setting.required and not without
            self.assertIs(leaf.flag in flags, expected, leaf.dotted)

    def test_token_that_systemd_has_copied_is_not_read_again(self) -> None:
        files = {"connect.token_file": "/run/credentials/agent/token"}
        self.assertEqual(changing_token_file(files, {}), "/run/credentials/agent/token")
        self.assertEqual(changing_token_file(files, {"CREDENTIALS_DIRECTORY": "/run/credentials/agent"}), "")
        self.assertEqual(changing_token_file({}, {"CREDENTIALS_DIRECTORY": "/run/credentials/agent"}), "")
