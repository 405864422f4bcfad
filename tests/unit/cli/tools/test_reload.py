import json
import os
import socket
import sys
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase, TestCase

from pico.cli.tools.reload import Outcome, ask, name_processes
from pico.config.server import ServerConfig
from pico.runtime.node_reload import make_reload
from pico.runtime.sources import gather
from tests.unit.cli.invoking import invoke
from tests.unit.node.server.network import Network
from tests.unit.node.ssh.clients import make_key


class OutcomeTests(SynchronousTestCase):
    def test_answers_of_several_nodes_say_whose_they_are(self) -> None:
        good, bad = Outcome(True, "reloaded"), Outcome(False, "not reloaded")
        self.assertEqual(name_processes({}), [])
        self.assertEqual(name_processes({7: good}), [good])
        named = [Outcome(True, "process 7: reloaded"), Outcome(False, "process 8: not reloaded")]
        self.assertEqual(name_processes({7: good, 8: bad}), named)


class IssuerTests(SynchronousTestCase):
    def test_answer_and_metric_say_that_a_configuration_waits_for_keys(self) -> None:
        net = Network()
        reload = make_reload({"upstream.auth.jwks.endpoint": "https://issuer/keys"}, net.start_node().reloader, None)
        for _ in range(2):
            self.assertIn("it applies only once the keys of its issuers are fetched", reload().text)
            net.advance(30)
            self.assertEqual(net.metric("pico_config_last_reload_successful"), 0)

    def test_other_configurations_apply_at_once(self) -> None:
        net = Network()
        reload = make_reload({"proxy.attempts": "2"}, net.start_node().reloader, None)
        self.assertNotIn("only once", reload().text)
        self.assertEqual(net.metric("pico_config_last_reload_successful"), 1)


class WarningTests(SynchronousTestCase):
    def answer_to(self, settings):
        file = Path(self.mktemp())
        file.write_text(json.dumps(settings), encoding="utf-8")
        outcome = make_reload({"config.path": str(file)}, Network().start_node().reloader, None)()
        self.assertTrue(outcome.applied, outcome.text)
        return outcome.text

    def answer_to_tenants(self, *names):
        return self.answer_to({"tenants": [{"id": each, "auth": {"hmac_secret_key": "k" * 32}} for each in names]})

    def test_answer_has_the_warnings_about_the_configuration(self):
        self.assertNotIn("warning", self.answer_to_tenants("acme"))
        self.assertRegex(self.answer_to_tenants("*"), r"; warning: .*'\*'")

    def test_answer_has_only_the_first_of_many_warnings(self):
        answer = self.answer_to_tenants(*(f"{letter}*" for letter in "abcdefg"))
        self.assertEqual(answer.count("; warning: "), 5)
        self.assertIn("'pico config check' shows all 7 warnings", answer)

    def test_answer_names_a_rule_for_staff_that_matches_nothing(self):
        rule = {"allow": ["group:support"], "tenants": ["*"], "endpoints": "all", "rights": ["connect"]}
        login = {"issuer": "https://id", "client_id": "a", "client_secret": "b", "url": "https://login.example.com"}
        tokens = {"auth": {"hmac_secret_key": "k" * 32}}
        answer = self.answer_to({"upstream": tokens, "login": {**login, "staff": [rule]}})
        self.assertIn("login.staff[0].tenants: '*' is not a pattern", answer)
        self.assertIn("login.staff[0].endpoints: 'all' matches only an endpoint with that name", answer)

    def test_answer_names_the_mistakes_in_the_authorized_keys(self):
        keys = Path(self.mktemp()).absolute()
        key = make_key().public().toString("openssh").decode()
        keys.write_text(f'connect="db.acme" {key}\nrubbish\n', encoding="utf-8")
        keys.chmod(0o600)
        answer = self.answer_to({"ssh": {"enabled": True, "authorized_keys": str(keys)}})
        self.assertIn("the authorized keys were read again", answer)
        self.assertIn("line 1: connect: 'db.acme' is an endpoint without a tenant", answer)
        self.assertIn("line 2: 'rubbish' is not valid", answer)


class EmptyFileTests(SynchronousTestCase):
    def test_file_that_has_become_empty_removes_no_access_rules(self) -> None:
        file = Path(self.mktemp())
        flags = {"config.path": str(file)}
        file.write_text("access: {e: [{deny: everyone}]}\n", encoding="utf-8")
        node = Network().start_node(gather(flags).load(ServerConfig).config)
        reload = make_reload(flags, node.reloader, None)
        for text in ("", " \n", "---\n# Written by a script.\n", "\ufeff", "\ufeff# Notepad\r\n", "---\n...\n"):
            file.write_text(text, encoding="utf-8")
            outcome = reload()
            self.assertFalse(outcome.applied, text)
            self.assertIn("nothing has changed: " + str(file) + " has no settings any more", outcome.text)
            self.assertTrue(node.reloader.config.access)
        file.write_text("{}", encoding="utf-8")
        self.assertTrue(reload().applied)
        self.assertFalse(node.reloader.config.access)
        file.write_text("# No settings.\n", encoding="utf-8")
        self.assertTrue(reload().applied, "nothing is lost")

    def test_node_that_starts_with_an_empty_file_warns(self) -> None:
        file = Path(self.mktemp())
        for text, count in (("\n", 1), ("# All settings have their defaults.\n", 0), ("{}", 0)):
            file.write_text(text, encoding="utf-8")
            warnings = gather({"config.path": str(file)}, {}).load(ServerConfig).warnings
            self.assertEqual(sum("is empty, so it sets no access rules" in each for each in warnings), count, text)

    def test_nor_does_it_remove_tokens_and_tenants(self) -> None:
        file = Path(self.mktemp())
        flags = {"config.path": str(file)}
        auth = "auth: {hmac_secret_key: 0123456789abcdef0123456789abcdef}"
        for text in (
            f"proxy: {{{auth}}}",
            f"upstream: {{{auth}}}",
            f"admin: {{{auth}}}",
            f"tenants: [{{id: t, {auth}}}]",
        ):
            file.write_text(text, encoding="utf-8")
            node = Network().start_node(gather(flags).load(ServerConfig).config)
            reload = make_reload(flags, node.reloader, None)
            file.write_text("", encoding="utf-8")
            self.assertFalse(reload().applied, text)


@skipUnless(sys.platform == "linux", "other systems have no abstract sockets")
class ReloadTests(TestCase):
    def test_a_program_that_listens_in_the_name_of_another_process_is_not_read(self) -> None:
        other = Popen([sys.executable, "-c", "input()"], stdin=PIPE, stderr=DEVNULL)
        self.addCleanup(other.communicate)
        listening = socket.socket(socket.AF_UNIX)
        self.addCleanup(listening.close)
        listening.bind(f"\0pico-reload-{other.pid}")
        listening.listen()
        self.assertIsNone(ask(other.pid))

    def test_agents_have_to_be_restarted(self) -> None:
        # This process is no node either.
        result = invoke("reload", str(os.getpid()))
        self.assertEqual((result.status, result.stdout), (1, ""))
        self.assertIn("if it is an agent, restart it", result.stderr)
        self.assertNotIn("kill", result.stderr)
