from __future__ import annotations

from collections.abc import Mapping

from twisted.trial.unittest import SynchronousTestCase

from pico.config.agent import AgentConfig
from pico.config.connect import OperatorConfig
from pico.config.faults import InvalidConfig
from pico.config.load import Profiles, load

FILE = """\
default:
  connect: {url: https://one.example, token: one}
work:
  connect: {url: https://two.example, token: two}
  server: {url: two.internal, token: operator}
wrong:
  conect: {}
  connect: {urls: x}
text: x
"""


class ProfileTests(SynchronousTestCase):
    def test_address_and_token_come_from_the_source_that_sets_the_address(self) -> None:
        flags = {"connect.url": "flag"}
        variables = {"PICO_CONNECT__URL": "variable"}
        yaml = "connect: {url: file}"
        cases: list[tuple[str, Mapping[str, str], Mapping[str, str], str | None, str, str]] = [
            ("", {}, {}, None, "https://one.example", "one"),
            ("work", {}, {}, None, "https://two.example", "two"),
            # Only a profile that is named overrides the file.
            ("", {}, {}, yaml, "file", ""),
            ("work", {}, {}, yaml, "https://two.example", "two"),
            # A token never travels to another address.
            ("", flags, {}, None, "flag", ""),
            ("work", flags, {}, None, "flag", ""),
            ("work", {}, variables, None, "variable", ""),
            ("", {**flags, "connect.token": "mine"}, {}, None, "flag", "mine"),
            # But the same address may stand in several places.
            ("", {"connect.url": "https://one.example"}, {}, None, "https://one.example", "one"),
            ("", {}, {}, "connect: {url: one.example}", "one.example", "one"),
            ("", {}, {}, "connect: {url: http://one.example}", "http://one.example", ""),
            ("", {}, {}, "connect: {url: one.example, token: file}", "one.example", "file"),
            ("", {"connect.token": "mine"}, {}, "connect: {url: one.example}", "one.example", "mine"),
            # One that is given beside the profile is meant for its address.
            ("work", {"connect.token": "mine"}, {}, None, "https://two.example", "mine"),
        ]
        for name, given, environment, text, url, token in cases:
            profiles = Profiles("p", FILE, name)
            loaded = load(AgentConfig, flags=given, environment=environment, yaml_text=text, profiles=profiles)
            connect = loaded.config.connect
            self.assertEqual((connect.url, connect.token), ((url,), token), (name, given, environment, text))
            unused = [warning for warning in loaded.warnings if "is not used, because" in warning]
            self.assertEqual(bool(unused), bool(name) and not url.startswith("https:"))

    def test_default_profile_needs_no_name(self) -> None:
        text = "connect: {url: https://one.example, token: one}\nserver: {connect: {url: https://two.example}}\n"
        for name, url, token in (("", "https://one.example", "one"), ("server", "https://two.example", "")):
            connect = load(AgentConfig, profiles=Profiles("p", text, name)).config.connect
            self.assertEqual((connect.url, connect.token), ((url,), token))
        error = self.assertRaises(InvalidConfig, load, AgentConfig, profiles=Profiles("p", "connect: {urls: x}"))
        self.assertEqual(str(error), "connect.urls: unknown key; did you mean url? (p:1)")

    def test_operators_have_a_section_of_their_own(self) -> None:
        loaded = load(OperatorConfig, profiles=Profiles("p", FILE, "work"))
        self.assertEqual((loaded.config.server.url, loaded.config.server.token), ("two.internal", "operator"))
        self.assertEqual(loaded.origins["server.url"], "p:5")
        self.assertEqual(load(OperatorConfig, profiles=Profiles("p", FILE)).config, OperatorConfig())

    def test_file_that_others_can_read_is_reported_if_it_is_used(self) -> None:
        warning = "other users can read p; run: chmod 600 p"
        self.assertEqual(load(AgentConfig, profiles=Profiles("p", FILE, exposed=True)).warnings, [warning])
        self.assertEqual(load(OperatorConfig, profiles=Profiles("p", FILE, exposed=True)).warnings, [])

    def test_faults_name_the_line_and_what_is_allowed(self) -> None:
        for name, faults in (
            ("home", ["p: no profile 'home'; must be default or work or wrong or text"]),
            ("text", ["text: must be a section with connect (for agents), forward or server (for operators) (p:9)"]),
            (
                "wrong",
                [
                    "wrong.conect: unknown key; must be connect, forward or server (p:7)",
                    "connect.urls: unknown key; did you mean url? (p:8)",
                ],
            ),
        ):
            error = self.assertRaises(InvalidConfig, load, AgentConfig, profiles=Profiles("p", FILE, name))
            self.assertEqual([str(fault) for fault in error.faults], faults)
