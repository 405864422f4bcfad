from __future__ import annotations

import json
from pathlib import Path

import trustme
from twisted.trial.unittest import SynchronousTestCase

from pico.config.show import reference
from tests.unit.cli.invoking import Outcome
from tests.unit.cli.invoking import invoke as run_pico
from tests.unit.config.planted import AGENT_FAULTS, AGENT_FILE, NODE_FAULTS, NODE_FILE


def invoke(*arguments: str, environment: dict[str, str] | None = None) -> Outcome:
    return run_pico("config", *arguments, environment=environment)


class CheckTests(SynchronousTestCase):
    def _file(self, text: str) -> str:
        path = Path(self.mktemp())
        path.write_text(text, encoding="utf-8")
        return str(path)

    def test_valid_configuration_of_a_detected_or_named_program(self) -> None:
        node, agent = self._file("proxy: {timeout: 1s}\n"), self._file("endpoints: [e/4000]\n")
        for arguments, environment, text in [
            ([node], {}, f"{node}: valid configuration of a node\n"),
            ([agent], {}, f"{agent}: valid configuration of an agent\n"),
            (["--config.path", agent], {}, f"{agent}: valid configuration of an agent\n"),
            ([], {"PICO_CONFIG__PATH": agent}, f"{agent}: valid configuration of an agent\n"),
            (["--endpoints=e/4000,f/5000"], {}, "environment and flags: valid configuration of an agent\n"),
            (["server"], {}, "environment and flags: valid configuration of a node\n"),
            (["agent"], {}, "environment and flags: valid configuration of an agent\n"),
            (["agent", agent], {}, f"{agent}: valid configuration of an agent\n"),
            ([agent, "agent"], {}, f"{agent}: valid configuration of an agent\n"),
            ([], {}, "environment and flags: valid configuration of a node\n"),
        ]:
            result = invoke("check", *arguments, environment=environment)
            self.assertEqual((result.status, result.stdout, result.stderr), (0, text, ""), arguments)

    def test_checking_creates_no_file(self) -> None:
        home = Path(self.mktemp()).absolute()
        home.mkdir()
        password = "[{password: a long enough password}]"
        for text in [
            "domain: example.com",
            f"{{domain: example.com, cluster: {{secret_keys: [{'k' * 40}]}}}}",
            f"access: [{{endpoint_id: a, rules: {password}}}]",
            f"{{ssh: {{enabled: true}}, log: {{path: {home}/log}}, database: {{url: 'sqlite://{home}/fleet.db'}}}}",
            f"listeners: [{{endpoint_id: a, addr: 80, access: {password}}}]",
            "ports: [80/a]",
        ]:
            result = invoke("check", self._file(text), environment={"HOME": str(home)})
            self.assertEqual(result.status, 0, result.stderr)
            self.assertEqual(list(home.iterdir()), [], text)

    def test_tenants_of_piko_are_checked_like_a_node_does(self) -> None:
        key = f"auth: {{hmac_secret_key: {'x' * 32}}}"
        for text, status, problem in [
            (f"{{id: acme, {key}}}", 0, ""),
            ("{id: acme}", 2, "tenants[0].auth: has no key"),
            (f"{{id: a, {key}, domains: ['*', '*.x.com']}}", 2, "tenants[0].domains: '*' cannot be combined"),
        ]:
            result = invoke("check", self._file(f"upstream: {{tenants: [{text}]}}\n"))
            self.assertEqual(result.status, status, text)
            self.assertIn(problem, result.stderr)

    def test_whatever_stops_an_agent_or_forwarder_is_found(self) -> None:
        for text, problem in [
            ("listeners: [{endpoint_id: a, addr: 80, proxy_protocol: 2}]", "a: proxy_protocol is for tcp"),
            ("{connect: {token_command: ' '}, listeners: [a/80]}", "connect.token_command: names no program"),
            ("{connect: {token_command: ' '}, ports: [80/a]}", "connect.token_command: names no program"),
        ]:
            result = invoke("check", self._file(text))
            self.assertEqual((result.status, result.stdout), (2, ""))
            self.assertTrue(result.stderr.startswith(problem), result.stderr)

    def test_access_rules_that_never_apply_are_warnings(self) -> None:
        everyone = "[{allow: everyone}]"
        node = self._file(f'access:\n  "*": {everyone}\n  "*-internal": {everyone}\n')
        tenant = self._file(
            f"tenants:\n- id: acme\n  domains: [a.org=e]\n  auth: {{hmac_secret_key: {'x' * 32}}}\n"
            f"  access:\n    a-*: {everyone}\n    a-b: {everyone}\n"
        )
        agent = self._file(
            "listeners:\n- endpoint_id: e\n  addr: 80\n  access:\n"
            "  - allow: everyone\n  - deny: everyone\n    path: /admin/*\n"
        )
        for file, warning in (
            (node, f"{node}:3: the access rules of '*-internal' never apply, because '*' in {node}:2 "),
            (tenant, f"{tenant}:7: the access rules of 'a-b' never apply, because 'a-*' in {tenant}:6 "),
            (agent, f"{agent}:6: this access rule never applies, because the one in {agent}:5 "),
        ):
            result = invoke("check", file)
            self.assertEqual((result.status, result.stderr.count("\n")), (0, 1), result.stderr)
            self.assertIn(warning, result.stderr)

    def test_access_rules_that_may_apply_are_no_warnings(self) -> None:
        names = ("a-*", "*-b", "c", "*")
        file = self._file("access:\n" + "".join(f'  "{name}": [{{allow: everyone}}]\n' for name in names))
        self.assertEqual(invoke("check", file).stderr, "")

    def test_settings_that_cannot_work_together_are_warnings(self) -> None:
        key = f"hmac_secret_key: {'k' * 32}"
        login = "login: {issuer: 'https://id.example.net', client_id: p, url: 'https://in.example.com'}\n"
        oauth = (
            "oauth: [{endpoint_id: e, resource: 'https://%s', issuer: 'https://i', jwks: {endpoint: 'https://i'}%s}]"
        )
        plain, acme = oauth % ("e.example.com", ""), f"upstream: {{auth: {{{key}}}}}\ntenants: [{{id: acme, %s}}]\n"
        by_login, hook = (
            "access: {e: [{login: ['*@example.com']}]}",
            "access: {'*': [{webhook: github, secret: s3cret}]}",
        )
        for text, warning in (
            (login + "proxy: {domains: [in.example.com=site]}", "visitors log in at in.example.com, so no endpoint"),
            (login + f"proxy: {{{oauth % ('in.example.com/mcp', '')}}}", "visitors log in at in.example.com"),
            (login + "proxy: {domains: ['*.example.com']}", ""),
            (
                f"proxy: {{tcp_ports: {{2222: e}}, {plain}}}",
                "tcp_ports: port 2222 refuses every client, because proxy.oauth",
            ),
            (
                "proxy: {udp_ports: {5353: e}}\n" + hook,
                "udp_ports: port 5353 refuses every client, because the rule in",
            ),
            ("proxy: {udp_ports: {5353: e}}\naccess: {e: [{allow: 10.0.0.0/8}]}", ""),
            (login + f"proxy: {{auth: {{{key}}}}}\n" + by_login, "proxy.auth refuses browsers and webhooks"),
            (login + f"proxy: {{auth: {{{key}, required: false}}}}\n" + by_login, ""),
            (f"proxy: {{{plain}}}\n" + hook, "proxy.oauth refuses browsers and webhooks"),
            (f"proxy: {{{plain}}}\n" + hook.replace("{'*'", "{e: [{allow: everyone}], '*'"), ""),
            (acme % "" + f"proxy: {{{oauth % ('e.example.com', ', tenant_id: acme')}}}", "no host leads to acme/e"),
            (login + acme % by_login, "no host leads browsers and webhooks to 'acme'"),
            (login + acme % f"domains: ['*.acme.com'], {by_login}", ""),
        ):
            result = invoke("check", "server", self._file(text), f"--state-dir={self.mktemp()}")
            found = [line for line in result.stderr.splitlines() if "can be read" not in line]
            self.assertEqual(
                (result.status, [warning in line for line in found]), (0, [True] * bool(warning)), (text, found)
            )

    def test_ssh_keys_that_cannot_log_in_are_warnings(self) -> None:
        keys = self._file("# keys\nssh-ed25519 AAAA ada\n")
        result = invoke("check", "server", f"--ssh.authorized-keys={keys}")
        self.assertEqual(result.status, 0)
        self.assertIn(f"pico: ssh.authorized_keys: {keys}, line 2: the key after ssh-ed25519 is damaged", result.stderr)

    def test_certificates_that_clients_refuse_are_warnings(self) -> None:
        cert, key = self.mktemp(), self.mktemp()
        issued = trustme.CA().issue_cert("*.example.com")
        issued.cert_chain_pems[0].write_to_path(cert)
        issued.private_key_pem.write_to_path(key)
        arguments = [f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}", "--proxy.domains=*.example.com,a.org=e"]
        result = invoke("check", "server", *arguments)
        self.assertEqual(result.status, 0)
        domain, issuer = result.stderr.splitlines()
        self.assertEqual(domain, "pico: no certificate is for a.org; add one to proxy.tls.cert")
        self.assertIn(f"pico: proxy.tls.cert: {cert} lacks the certificate of its issuer, ", issuer)

    def test_production_needs_ports_that_not_everyone_can_use(self) -> None:
        secured = [f"--{port}.auth.hmac-secret-key={'x' * 32}" for port in ("upstream", "admin")]
        for arguments, status, problems in [
            ([], 0, []),
            (["--proxy.bind-addr=:80"], 0, []),
            (
                ["--proxy.bind-addr=:80", "--upstream.bind-addr=:81"],
                1,
                ["anyone who can reach :81 (upstream) can serve any endpoint"],
            ),
            (
                [secured[1], "--admin.auth.public-metrics"],
                1,
                ["anyone who can reach :8002 (admin) can read the metrics", "admin: tokens are not encrypted"],
            ),
            (
                ["--no-protected-mode", *secured, "--cluster.join=a"],
                1,
                ["upstream: tokens are", "admin: tokens"],
            ),
        ]:
            result = invoke("check", "server", "--production", *arguments)
            self.assertEqual(result.status, status, result)
            self.assertEqual(len(result.stdout.splitlines()), 5)
            for problem in problems:
                self.assertIn(problem, result.stderr)
            if not problems:
                self.assertEqual(result.stderr, "")

    def test_ports_are_shown_as_json(self) -> None:
        result = invoke("check", "server", "-o", "json", "--upstream.bind-addr=:81")
        shown = json.loads(result.stdout)
        self.assertEqual((result.status, shown["program"]), (0, "server"))
        upstream = shown["ports"][1]
        self.assertEqual((upstream["port"], upstream["address"], upstream["open_to"]), ("upstream", ":81", "anyone"))
        self.assertEqual(upstream["risk"], "serve any endpoint")

    def test_every_fault_is_one_line_on_standard_error(self) -> None:
        for text, planted in [(NODE_FILE, NODE_FAULTS), (AGENT_FILE, AGENT_FAULTS)]:
            path = self._file(text)
            result = invoke("check", path)
            self.assertEqual((result.status, result.stdout), (2, ""))
            lines = result.stderr.splitlines()
            self.assertEqual(len(lines), 10)
            for line, each in zip(lines, planted, strict=True):
                self.assertTrue(line.startswith(f"{each.path}: "), line)
                self.assertTrue(line.endswith(f" ({path}:{each.line})"), line)
                self.assertIn(each.problem, line)

    def test_file_of_the_other_program_is_invalid(self) -> None:
        result = invoke("check", "server", self._file("endpoints: [e/4000]\n"))
        self.assertEqual(result.status, 2)
        self.assertIn("this is a setting of an agent", result.stderr)

    def test_flags_and_variables_are_checked(self) -> None:
        for arguments, environment, status, text in [
            (["--proxy.timeout=5"], {}, 2, "--proxy.timeout: '5' is not a duration"),
            (["--connect.timeout=5"], {}, 2, "--connect.timeout: '5' is not a duration"),
            (["--endpoints=x"], {}, 2, "--endpoints: 'x' is not ENDPOINT/ADDR"),
            (
                ["server", "--connect.timeout=5s"],
                {},
                2,
                "--connect.timeout: unknown flag: this is a setting of",
            ),
            ([], {"PICO_LOG__LEVEL": "x"}, 2, "PICO_LOG__LEVEL: 'x' is not valid"),
            ([], {"PICO_LOG__LEVL": "x"}, 0, "pico: unknown environment variable PICO_LOG__LEVL; did you mean"),
            (["--connect.proxy-url=ftp://x"], {}, 2, "--connect.proxy-url: the URL of the proxy is invalid"),
            (["--upstream.tls.client.cert=x"], {}, 2, "nodes use their own links"),
            (["--proxy.tls.cert=/no", "--proxy.tls.key=/no"], {}, 2, "proxy.tls.cert: cannot read /no: No such file"),
            (["--proxy.tls.cert=/no", "--admin.tls.key=/no"], {}, 2, "proxy.tls.key: missing; TLS needs certificates"),
            (["--proxy.tls.cert=/no", "--admin.tls.key=/no"], {}, 2, "admin.tls.cert: missing; TLS needs certificates"),
            (["agent", "--connect.tls.root-cas=/no"], {}, 2, "connect.tls.root_cas: cannot read /no: No such file"),
        ]:
            result = invoke("check", *arguments, environment=environment)
            self.assertEqual(result.status, status, arguments)
            self.assertIn(text, result.stderr)

    def test_missing_file_and_extra_arguments_are_usage_errors(self) -> None:
        for arguments, text in [
            (["/nonexistent.yaml"], "pico: cannot read /nonexistent.yaml: no such file or directory"),
            (["a.yaml", "b.yaml"], "too many arguments"),
            (["server", "agent"], "too many arguments"),
            (["a.yaml", "--config.path=b.yaml"], "two files given: a.yaml and b.yaml"),
            (["--no-such-flag"], "--no-such-flag"),
            (["--conect.url=x"], "No such option '--conect.url'. Did you mean '--connect.url'?"),
            (
                ["--proxy.access-log.disable=maybe"],
                "pico config check: --proxy.access-log.disable: 'maybe' is not",
            ),
        ]:
            result = invoke("check", *arguments)
            self.assertEqual((result.status, result.stdout), (2, ""), arguments)
            self.assertIn(text, result.stderr)


class ShowTests(SynchronousTestCase):
    def test_yaml_has_origins_and_hides_secrets(self) -> None:
        result = invoke("show", "agent", "--connect.token", "hunter2", "--grace-period", "5s")
        self.assertEqual((result.status, result.stderr), (0, ""))
        self.assertNotIn("hunter2", result.stdout)
        self.assertRegex(result.stdout, r'  token: "\*+" +# --connect\.token\n')
        self.assertRegex(result.stdout, r"grace_period: 5s +# --grace-period\n")
        self.assertRegex(result.stdout, r"  level: info +# default\n")

    def test_json_is_alone_on_standard_output(self) -> None:
        result = invoke("show", "-o", "json", environment={"PICO_PROXY__TIMEOUT": "5s", "PICO_X": "y"})
        self.assertEqual(result.status, 0)
        shown = json.loads(result.stdout)
        self.assertEqual(shown["proxy"]["timeout"], {"value": "5s", "origin": "PICO_PROXY__TIMEOUT"})
        self.assertIn("PICO_X", result.stderr)

    def test_invalid_configuration_is_not_shown(self) -> None:
        result = invoke("show", "--proxy.timeout=5", "-o", "json")
        self.assertEqual((result.status, result.stdout), (2, ""))
        self.assertIn("--proxy.timeout: '5' is not a duration", result.stderr)


class DocsTests(SynchronousTestCase):
    def test_docs_prints_the_reference(self) -> None:
        self.assertEqual(invoke("docs").stdout, reference())
